//! Changes of the users. The reply waits until every node has the change.
//!
//! ```text
//! gateway ── the call ──────► meta shard     decides; its leader sends the new cluster state to all nodes
//!         ── ConfirmUsers ──► every store    does the store have the change, and has its node saved it? Repeated
//! ```
//!
//! So once a drop is answered, no store accepts the token, not even after a restart. After [`USERS_CONFIRM_MICROS_MAX`]
//! the reply names the nodes that have not confirmed. The list of stores is taken from a state that has the change: a
//! node that joins later gets the change with its admission.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::calls::PendingCall;
use crate::gateway::connections::Responder;
use crate::gateway::routing::PartSender;
use crate::gateway::timers::{Timer, Timers};
use crate::gateway::view::GatewayView;
use crate::store::part::{PartBody, PartReply, PartResult};
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;
use dkc_types::limits::USERS_CONFIRM_MICROS_MAX;
use dkc_types::location::StoreLocation;
use dkc_wire::calls::users::{ConfirmUsers, UsersChanged};
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::frame::FrameKind;

/// First pause between two rounds of requests for a confirmation. It doubles with each round.
const PAUSE_MICROS_MIN: u64 = 5_000;
/// Longest pause between two rounds.
const PAUSE_MICROS_MAX: u64 = 200_000;

/// A change of the users that has no reply yet.
pub(crate) struct UsersChange {
    /// The call to the meta shard, which is part 0.
    pub(crate) call: PendingCall,
    /// Set once the meta shard has made the change.
    confirming: Option<Confirming>,
}

struct Confirming {
    changed: UsersChanged,
    until: Micros,
    pause_micros: u64,
    /// They are the parts from 1 on. Empty until this gateway has the change.
    stores: Vec<AskedStore>,
}

/// A store that has to confirm the change.
struct AskedStore {
    at: StoreLocation,
    has_confirmed: bool,
}

impl UsersChange {
    pub(crate) fn start(sender: &mut PartSender<'_>, view: &GatewayView, call: AnyControl) -> Self {
        UsersChange { call: PendingCall::start(sender, view, call, FrameKind::CallReply), confirming: None }
    }

    /// Sends a round of requests for confirmations, and schedules the next round. Returns false if the meta shard has
    /// not made the change, or if the time is up.
    pub(crate) fn next_step(&mut self, sender: &mut PartSender<'_>, state: &ClusterState, timers: &mut Timers) -> bool {
        let now = sender.now;
        let ticket = sender.ticket;

        // The time limit begins when the meta shard has made the change.
        if self.confirming.is_none()
            && let Ok(Ok(changed)) = self.call.result().map(UsersChanged::decode)
        {
            let until = now.plus(USERS_CONFIRM_MICROS_MAX);
            self.confirming = Some(Confirming { changed, until, pause_micros: PAUSE_MICROS_MIN, stores: Vec::new() });
        }
        let Some(confirming) = self.confirming.as_mut().filter(|confirming| now < confirming.until) else {
            return false;
        };

        // The stores come from a state that has the change, so that none is missed.
        let revision = confirming.changed.revision;
        if confirming.stores.is_empty() && !state.is_empty() && state.users().revision() >= revision {
            let is_skipped =
                |at: &StoreLocation| at.node != ticket.origin.node && mutant!("only-own-node-confirms-users");
            confirming.stores =
                state.stores().into_iter().map(|at| AskedStore { at, has_confirmed: is_skipped(&at) }).collect();
        }

        let call = Arc::new(AnyControl::from(ConfirmUsers(revision)));
        for (part, store) in (1..).zip(&confirming.stores).filter(|(_, store)| !store.has_confirmed) {
            sender.send_to_store(part, store.at, PartBody::Call(Arc::clone(&call)));
        }
        timers.set(now.plus(confirming.pause_micros).min(confirming.until), Timer::Repeat(ticket));
        confirming.pause_micros = (2 * confirming.pause_micros).min(PAUSE_MICROS_MAX);
        true
    }

    /// Takes the answer of a store to [`ConfirmUsers`]. Returns whether all stores have confirmed, or `None` while the
    /// meta shard has not made the change.
    pub(crate) fn confirm(&mut self, reply: &PartReply) -> Option<bool> {
        let stores = &mut self.confirming.as_mut()?.stores;
        let store = usize::from(reply.ticket.part).checked_sub(1).and_then(|at| stores.get_mut(at));
        if let (Some(store), PartResult::Called(_)) = (store, &reply.body) {
            store.has_confirmed = true;
        }
        Some(!stores.is_empty() && stores.iter().all(|store| store.has_confirmed))
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>, state: &ClusterState) {
        let Some(Confirming { changed, stores, .. }) = self.confirming else {
            let (code, text) = self.call.result().err().unwrap_or((ErrorCode::Unknown, ErrorCode::Unknown.advice()));
            return to.error(code, text);
        };

        // If this gateway never got the change, no store was asked, and none has confirmed.
        let stores = if stores.is_empty() {
            state.stores().into_iter().map(|at| AskedStore { at, has_confirmed: false }).collect()
        } else {
            stores
        };
        let open = stores.iter().filter(|store| !store.has_confirmed);
        let unconfirmed: BTreeSet<_> = open.filter_map(|store| Some(state.find(store.at.node)?.0)).collect();
        let reply = UsersChanged { unconfirmed: unconfirmed.into_iter().collect(), ..changed }.encode();
        to.send(|encoder, out, id| encoder.call_reply(out, id, &reply));
    }
}
