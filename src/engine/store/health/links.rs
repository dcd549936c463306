//! Links that stall, and peers that flap.
//!
//! **Stalls.** A heartbeat is no progress: with a wrong MTU, small packets arrive and large ones do not. The kernel
//! ends a connection on which no byte is acknowledged for seconds, so a link that is only slow never times out. One
//! timeout may mean a dead node. The link is *stalled* if a new connection opens, and soon times out too. Large probes
//! keep testing it.
//!
//! **Flapping.** A peer flaps if leaders here have missed it several times, although its process did not end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::elections::INCIDENT_MICROS;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::location::StoreLocation;

/// A connection that times out at a higher age has worked for a while.
const YOUNG_CONNECTION_MICROS: u64 = 7_000_000;
/// A link works again if no connection has timed out for this time.
const STALL_MICROS: u64 = 10_000_000;
/// To tell a fault of this node from a fault of its peer, it also probes this many other nodes.
const WITNESSES: usize = 2;
/// A store that shares a shard with this store has sent a heartbeat within this time.
const HEARD_MICROS: u64 = 5_000_000;
/// This many outages within [`FLAP_MICROS`] are flapping. It ends after that time without an outage.
const FLAP_OUTAGES: usize = 3;
const FLAP_MICROS: u64 = 300_000_000;

/// A series of timeouts on the connections to one node.
struct Timeouts {
    to: StoreLocation,
    first_at: Micros,
    last_at: Micros,
    is_stalled: bool,
}

#[derive(Default)]
struct Peer {
    heard_at: Micros,
    /// Whether its present outage is counted or explained.
    is_down: bool,
    /// When its latest outages began, oldest first.
    outages: VecDeque<Micros>,
    flaps_until: Micros,
}

/// What a store has observed about its links.
#[derive(Default)]
pub(crate) struct LinkHealth {
    timeouts: BTreeMap<NodeId, Timeouts>,
    peers: BTreeMap<StoreLocation, Peer>,
    /// When the latest pause of this store ended.
    resumed_at: Micros,
}

impl LinkHealth {
    /// A connection has timed out. Returns whether that shows a new stall.
    pub(crate) fn note_timeout(&mut self, now: Micros, to: StoreLocation, age_micros: u64) -> bool {
        self.expire(now);
        let series = Timeouts { to, first_at: now, last_at: now, is_stalled: false };
        let series = self.timeouts.entry(to.node).or_insert(series);
        series.last_at = now;
        let is_new_connection = age_micros <= YOUNG_CONNECTION_MICROS && series.first_at.plus(age_micros) <= now;
        is_new_connection && !std::mem::replace(&mut series.is_stalled, true)
    }

    /// Heartbeats, or replies to them, have arrived.
    pub(crate) fn note_heartbeats(&mut self, now: Micros, from: StoreLocation) {
        let peer = self.peers.entry(from).or_default();
        peer.heard_at = now;
        peer.is_down = false;
    }

    /// A leader has had no reply from a follower for `micros`, while its quorum has replied.
    pub(crate) fn note_silence(&mut self, now: Micros, at: StoreLocation, micros: u64) {
        // A reply that was in flight when a pause began renews the quorum, before the other followers can reply.
        if now < self.resumed_at.plus(micros) {
            return;
        }

        // If other replicas of that store reply, the follower has only ended, or not begun.
        let Some(peer) = self.peers.get_mut(&at).filter(|peer| peer.heard_at.plus(micros) < now) else { return };
        // One burst of load may cause several silences.
        let is_same_incident = peer.outages.back().is_some_and(|began| now < began.plus(INCIDENT_MICROS));
        if std::mem::replace(&mut peer.is_down, true) || is_same_incident {
            return;
        }

        peer.outages.retain(|began| now < began.plus(FLAP_MICROS));
        peer.outages.push_back(now);
        if peer.outages.len() == FLAP_OUTAGES || now < peer.flaps_until {
            peer.outages.clear();
            peer.flaps_until = now.plus(FLAP_MICROS);
        }
    }

    /// This store runs again after a pause, which is no silence of its peers.
    pub(crate) fn note_resume(&mut self, now: Micros) {
        self.resumed_at = now;
    }

    /// A node's process has ended. Restarts are no flapping: their failover needs no timeout.
    pub(crate) fn note_process_end(&mut self, node: NodeId) {
        self.peers.retain(|at, _| at.node != node);
    }

    /// The outages of these nodes have another explanation.
    pub(crate) fn forget_outages(&mut self, is_explained: impl Fn(NodeId) -> bool) {
        for (_, peer) in self.peers.iter_mut().filter(|(at, _)| is_explained(at.node)) {
            peer.outages.clear();
            peer.flaps_until = Micros(0);
        }
    }

    /// Forgets the stalls that have ended, and the stores that are gone.
    pub(crate) fn expire(&mut self, now: Micros) {
        self.timeouts.retain(|_, series| now < series.last_at.plus(STALL_MICROS));
        self.peers.retain(|_, peer| now < peer.heard_at.plus(FLAP_MICROS));
    }

    pub(crate) fn stalled(&self) -> impl Iterator<Item = NodeId> {
        self.timeouts.iter().filter(|(_, series)| series.is_stalled).map(|(node, _)| *node)
    }

    pub(crate) fn flapping(&self, now: Micros) -> BTreeSet<NodeId> {
        self.peers.iter().filter(|(_, peer)| now < peer.flaps_until).map(|(at, _)| at.node).collect()
    }

    /// The stores that get a large probe. `is_marked` tells the nodes that are marked for stalled links: these lead
    /// nothing, so without probes their links would seem to work.
    pub(crate) fn to_probe(&self, now: Micros, here: NodeId, is_marked: impl Fn(NodeId) -> bool) -> Vec<StoreLocation> {
        let mut probed: Vec<StoreLocation> = self.timeouts.values().map(|series| series.to).collect();
        let wanted = if probed.is_empty() && !is_marked(here) { 0 } else { probed.len() + WITNESSES };
        for (at, _) in self.peers.iter().filter(|(_, peer)| now < peer.heard_at.plus(HEARD_MICROS)) {
            if (probed.len() < wanted || is_marked(at.node)) && probed.iter().all(|other| other.node != at.node) {
                probed.push(*at);
            }
        }
        probed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::fixtures::node_at;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn a_link_is_stalled_only_if_a_new_connection_times_out_too() {
        let mut links = LinkHealth::default();
        let mut time_out = |at, age| links.note_timeout(Micros(at * SECOND), node_at(2), age * SECOND);
        assert!(!time_out(100, 3) && !time_out(102, 5), "both connections are older than the fault");
        assert!(!time_out(110, 9), "it has worked for a while");
        assert!(time_out(114, 4) && !time_out(118, 4));
        assert!(links.stalled().eq([NodeId(2)]));

        links.expire(Micros(128 * SECOND));
        assert_eq!(links.stalled().count(), 0);
    }

    #[test]
    fn only_suspect_links_and_a_few_others_are_probed() {
        let now = Micros(SECOND);
        let mut links = LinkHealth::default();
        (2..9).for_each(|node| links.note_heartbeats(now, node_at(node)));
        assert_eq!(links.to_probe(now, NodeId(1), |_| false), []);
        assert_eq!(links.to_probe(now, NodeId(1), |node| node == NodeId(7)), [node_at(7)]);
        assert_eq!(links.to_probe(now, NodeId(1), |node| node == NodeId(1)), [2, 3].map(node_at));
        links.note_timeout(now, node_at(3), SECOND);
        assert_eq!(links.to_probe(now, NodeId(1), |_| false), [3, 2, 4].map(node_at));
    }

    #[test]
    fn a_burst_of_silences_is_flapping_only_if_it_goes_on() {
        let mut links = LinkHealth::default();
        let flaps_after = (0..60).step_by(2).find(|seconds| {
            let now = Micros(seconds * SECOND);
            links.note_heartbeats(now, node_at(2));
            links.note_silence(now.plus(2 * SECOND), node_at(2), SECOND);
            !links.flapping(now).is_empty()
        });
        assert_eq!(flaps_after, Some(12));
    }

    #[test]
    fn a_pause_of_this_store_is_no_outage_of_its_peer() {
        let flaps_if_silent_for = |micros| {
            let mut links = LinkHealth::default();
            for now in [10, 20, 30].map(|seconds| Micros(seconds * SECOND)) {
                links.note_heartbeats(now, node_at(2));
                links.note_resume(now.plus(2 * SECOND));
                links.note_silence(now.plus(2 * SECOND + micros), node_at(2), SECOND);
            }
            !links.flapping(Micros(40 * SECOND)).is_empty()
        };
        assert!(!flaps_if_silent_for(SECOND / 2));
        assert!(flaps_if_silent_for(SECOND), "the peer stays silent after the pause");
    }

    #[test]
    fn three_outages_are_flapping_but_restarts_and_one_long_outage_are_not() {
        let [flaps, restarts, dead] = [2, 3, 4].map(node_at);
        let mut links = LinkHealth::default();
        links.note_heartbeats(Micros(0), dead);
        for now in [10, 20, 30].map(|seconds| Micros(seconds * SECOND)) {
            assert!(links.flapping(now).is_empty());
            links.note_heartbeats(now, flaps);
            links.note_heartbeats(now, restarts);
            links.note_process_end(restarts.node);
            [flaps, restarts, dead].into_iter().for_each(|at| links.note_silence(now.plus(2 * SECOND), at, SECOND));
        }
        assert_eq!(links.flapping(Micros(331 * SECOND)), [flaps.node].into());
        assert!(links.flapping(Micros(332 * SECOND)).is_empty());
    }
}
