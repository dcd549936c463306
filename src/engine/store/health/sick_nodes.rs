//! A store's part in finding sick nodes: it watches its followers, probes its links, and reports to the controller.

use super::links::LinkHealth;
use super::marks::Marks;
use super::speed::OwnSpeed;
use crate::store::meta::cluster_view::{ClusterView, Outgoing};
use crate::store::replica::Replica;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::health::{HealthReport, Sickness};
use dkc_mutant::mutant;
use dkc_raft::Timing;
use dkc_types::ids::Micros;

/// The shortest interval of large probes.
const PROBE_MICROS: u64 = 1_000_000;

/// What a store knows about the health of its own node and of others.
#[derive(Default)]
pub(crate) struct NodeHealth {
    pub(crate) links: LinkHealth,
    pub(crate) speed: OwnSpeed,
    pub(crate) marks: Marks,
    probe_at: Micros,
}

impl NodeHealth {
    /// Notes the followers that have been silent for so long that they would have lost a leadership.
    pub(in crate::store) fn watch_followers(&mut self, now: Micros, timing: Timing, leader: &Replica) {
        // The longest election timeout. Under overload, shorter silences are common.
        let timeout_micros = 2 * timing.election_micros + leader.group.idle_slack_micros(now);
        // Compared with the quorum's last reply, so a leader that was paused or cut off blames nobody.
        let quorum_at = leader.group.last_contact(now);
        let silent = leader.group.peers().filter(|peer| peer.last_contact.plus(timeout_micros) < quorum_at);
        for at in silent.filter_map(|peer| leader.locate(peer.replica)) {
            self.links.note_silence(now, at, timeout_micros);
        }
    }

    /// The large probes that are due.
    pub(crate) fn probes(&mut self, now: Micros, cluster: &ClusterView) -> Vec<Outgoing> {
        if now < self.probe_at {
            return Vec::new();
        }
        self.probe_at = now.plus(PROBE_MICROS);
        self.links.expire(now);

        if mutant!("stalled-links-not-probed") {
            return Vec::new();
        }
        let is_marked = |node| self.marks.of(now, node) == Some(Sickness::StalledLinks);
        let stores = self.links.to_probe(now, cluster.here.node, is_marked);
        stores.into_iter().map(|to| (to, ControlMessage::LargeProbe)).collect()
    }

    /// The report for the controller, if there is anything to report.
    pub(crate) fn report(&mut self, now: Micros, cluster: &ClusterView) -> Option<Outgoing> {
        self.speed.sample(now);
        self.links.expire(now);

        // Heartbeats may get stuck on a stalled link too. That is no flapping, at either end of the link.
        let is_marked = |node| self.marks.of(now, node) == Some(Sickness::StalledLinks);
        self.links.forget_outages(|node| is_marked(node) || is_marked(cluster.here.node));

        let report = HealthReport {
            stalled: self.links.stalled().collect(),
            flapping: self.links.flapping(now).into_iter().collect(),
            paused_percent: self.speed.paused_percent(),
            sync_micros: self.speed.sync_micros(),
        };

        let (_, controller) = cluster.controller?;
        let is_wanted = !cluster.is_single_server();
        (is_wanted && report != HealthReport::default()).then(|| (controller, ControlMessage::Health(Box::new(report))))
    }
}
