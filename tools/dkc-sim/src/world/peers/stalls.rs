//! Links of one node that stop at certain messages, as with a wrong MTU. Such a message blocks its connection until the
//! sender's kernel ends it. A new connection works until the next such message.

use std::collections::BTreeMap;

use super::wires::Packet;
use crate::world::World;
use crate::world::node::Event;
use dkc_engine::store::input::Input;
use dkc_engine::store::peer::Lane;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::location::StoreLocation;

/// Messages with more data need a full packet.
const SMALL_BYTES_MAX: usize = 1_300;
/// `TCP_USER_TIMEOUT` of a server, and the first retransmission timeout.
const TIMEOUT_MICROS: u64 = 3_200_000;

/// Which messages block their connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct StallRule {
    pub(in crate::world) node: NodeId,
    pub(in crate::world) is_outgoing: bool,
    /// All messages of this lane. Otherwise the large messages of all lanes.
    pub(in crate::world) lane: Option<Lane>,
}

/// Sender, receiver, lane, and whether the receiver has opened it.
type Connection = (StoreLocation, StoreLocation, Lane, bool);

#[derive(Default)]
pub(in crate::world) struct Stalls {
    pub(in crate::world) rule: Option<StallRule>,
    /// When each blocked connection times out.
    blocked: BTreeMap<Connection, Micros>,
    reopened_at: BTreeMap<Connection, Micros>,
}

impl Stalls {
    /// Whether a packet never arrives.
    pub(super) fn blocks(&mut self, now: Micros, Packet { from, to, content }: &Packet) -> bool {
        let connection = (*from, *to, content.lane(), content.is_reply());
        if let Some(rule) = self.rule
            && rule.node == if rule.is_outgoing { from.node } else { to.node }
            && rule.lane.map_or(content.data_bytes() > SMALL_BYTES_MAX, |lane| lane == content.lane())
        {
            self.blocked.entry(connection).or_insert(now.plus(TIMEOUT_MICROS));
        }
        self.blocked.contains_key(&connection)
    }
}

impl World {
    /// Ends the blocked connections whose time is up.
    pub(in crate::world) fn time_out_connections(&mut self) {
        let now = self.now;
        let due: Vec<_> = self.peers.stalls.blocked.extract_if(.., |_, at| *at <= now).collect();
        for (connection @ (from, to, lane, is_reply), _) in due {
            let opened_at = self.peers.stalls.reopened_at.insert(connection, now).filter(|_| !is_reply);
            let age_micros = opened_at.map_or(u64::MAX, |at| now.0 - at.0);
            if lane == Lane::Data {
                self.connection_breaks(from.node, to.node);
            }
            if let Some(core) = self.core(self.site(from)) {
                core.inbox.push_back(Event::Input(Input::LinkTimedOut { to, age_micros }));
            }
        }
    }
}
