//! Changes of the users. The reply waits until every node has the change.
//!
//! ```text
//! gateway ── the call ──────► meta shard     decides; its leader sends the new cluster state to all nodes
//!         ── ConfirmUsers ──► every store    has it the change, and has its node saved it? Repeated until it has
//! ```
//!
//! So once a drop is answered, no store accepts the token, not even after a restart. After [`USERS_CONFIRM_MICROS_MAX`]
//! the reply names the nodes that have not confirmed. The list of stores is taken from a state that has the change: a node
//! that joins later gets the change with its admission.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::login::Login;
use crate::gateway::calls::PendingCall;
use crate::gateway::{ConnectionId, Gateway};
use crate::mutant::mutant;
use crate::store::part::{PartAnswer, PartBody, PartReply, PartRequest, Ticket};
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, ShardId};
use crate::types::limits::USERS_CONFIRM_MICROS_MAX;
use crate::types::location::StoreLocation;
use crate::wire::calls::users::{ConfirmUsers, UsersChanged};
use crate::wire::calls::{AnyCall, Payload};

/// First pause between two rounds of requests for a confirmation. It doubles with each round.
const PAUSE_MICROS_MIN: u64 = 5_000;
/// Longest pause between two rounds.
const PAUSE_MICROS_MAX: u64 = 200_000;

/// A change of the users that has no reply yet.
pub(in crate::gateway) struct UsersChange {
    /// The call to the meta shard, which is part 0.
    pub(in crate::gateway) call: PendingCall,
    /// Set once the meta shard has made the change.
    confirming: Option<Confirming>,
}

struct Confirming {
    changed: UsersChanged,
    until: Micros,
    pause_micros: u64,
    /// The stores, which are the parts from 1 on, and whether each has confirmed. Empty until this gateway has the change.
    stores: Vec<(StoreLocation, bool)>,
}

impl UsersChange {
    pub(in crate::gateway) fn new(call: PendingCall) -> UsersChange {
        UsersChange { call, confirming: None }
    }
}

impl Confirming {
    fn is_complete(&self) -> bool {
        !self.stores.is_empty() && self.stores.iter().all(|(_, has_confirmed)| *has_confirmed)
    }
}

impl Gateway {
    /// The meta shard has answered. Returns whether it has made the change, so that the reply has to wait.
    pub(in crate::gateway) fn begin_confirming(&mut self, ticket: Ticket) -> bool {
        let until = self.now.plus(USERS_CONFIRM_MICROS_MAX);
        let Some(change) = self.users_change(ticket) else { return false };
        let Some(changed) = change.call.result().ok().and_then(|reply| UsersChanged::decode(reply).ok()) else {
            return false;
        };
        change.confirming = Some(Confirming { changed, until, pause_micros: PAUSE_MICROS_MIN, stores: Vec::new() });
        self.request_confirmations(Ticket { part: 0, ..ticket });
        true
    }

    /// Starts the rounds whose pause is over.
    pub(in crate::gateway) fn repeat_confirmations(&mut self) {
        while let Some(&(due, ticket)) = self.confirmation_rounds.first()
            && due <= self.now
        {
            self.confirmation_rounds.pop_first();
            self.request_confirmations(ticket);
        }
    }

    fn request_confirmations(&mut self, ticket: Ticket) {
        let (now, state) = (self.now, Arc::clone(&self.cluster));
        let Some(confirming) = self.users_change(ticket).and_then(|change| change.confirming.as_mut()) else { return };
        if confirming.until <= now {
            return self.finish(ticket.slot);
        }
        let revision = confirming.changed.revision;
        if confirming.stores.is_empty() && !state.is_empty() && state.users().revision() >= revision {
            let is_skipped =
                |at: &StoreLocation| at.node != ticket.origin.node && mutant!("only-own-node-confirms-users");
            confirming.stores = state.stores().into_iter().map(|at| (at, is_skipped(&at))).collect();
        }
        let call = Arc::new(AnyCall::from(ConfirmUsers(revision)));
        let open = (1..).zip(&confirming.stores).filter(|(_, (_, has_confirmed))| !has_confirmed);
        let part = |part| PartRequest {
            ticket: Ticket { part, ..ticket },
            shard: ShardId::META,
            body: PartBody::Call(call.clone()),
        };
        let parts: Vec<_> = open.map(|(number, (at, _))| (*at, part(number))).collect();
        let next = now.plus(confirming.pause_micros).min(confirming.until);
        confirming.pause_micros = (2 * confirming.pause_micros).min(PAUSE_MICROS_MAX);
        self.output.parts.extend(parts);
        self.confirmation_rounds.insert((next, ticket));
    }

    /// Takes the answer of a store to [`ConfirmUsers`]. Returns false for any other answer.
    pub(in crate::gateway) fn take_confirmation(&mut self, reply: &PartReply) -> bool {
        let change = self.users_change(reply.ticket);
        let Some(confirming) = change.and_then(|change| change.confirming.as_mut()) else { return false };
        let store = usize::from(reply.ticket.part).checked_sub(1).and_then(|at| confirming.stores.get_mut(at));
        if let (Some((_, has_confirmed)), PartAnswer::Called(_)) = (store, &reply.body) {
            *has_confirmed = true;
        }
        if confirming.is_complete() {
            self.finish(reply.ticket.slot);
        }
        true
    }

    /// Sends the reply to a change of the users.
    pub(in crate::gateway) fn finish_users_change(&mut self, connection: ConnectionId, id: u64, change: UsersChange) {
        let close = matches!(self.login_of(connection), Login::Revoked(_));
        let Some(Confirming { changed, stores, .. }) = change.confirming else {
            let (code, text) = change.call.result().err().unwrap_or((ErrorCode::Unknown, ErrorCode::Unknown.advice()));
            return self.reply_error(connection, id, code, text, close);
        };
        let stores =
            if stores.is_empty() { self.cluster.stores().into_iter().map(|at| (at, false)).collect() } else { stores };
        let open = stores.iter().filter(|(_, has_confirmed)| !has_confirmed);
        let unconfirmed: BTreeSet<_> = open.filter_map(|(at, _)| Some(self.cluster.find(at.node)?.0)).collect();
        let reply = UsersChanged { unconfirmed: unconfirmed.into_iter().collect(), ..changed }.encode();
        self.reply(connection, close, |encoder, out| encoder.call_reply(out, id, &reply));
    }
}
