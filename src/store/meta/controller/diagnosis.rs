//! Decides from the health reports of all stores which nodes are sick.
//!
//! A node is sick only in comparison with its peers: a fault that most nodes have marks none. At most a minority is marked.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::health::{HealthReport, Mark, Sickness};
use crate::mutant::mutant;
use crate::store::health::marks::MARK_MICROS_MAX;
use crate::types::cluster::since;
use crate::types::ids::{Micros, NodeId};
use crate::types::location::StoreLocation;

/// A report counts for this time: a little more than two polls.
const REPORT_MICROS: u64 = 5_000_000;
/// A node is slow if its figure is this many times the median of its peers, and at least the minimum.
const SLOW_FACTOR: u64 = 4;
const PAUSED_PERCENT_MIN: u64 = 10;
const SYNC_MICROS_MIN: u64 = 50_000;
/// A slow node is marked after this time. If all nodes have become slow, the others have reported that by then.
const SLOW_WAIT_MICROS: u64 = 10_000_000;
/// A fault of a single link waits this long for further reports, which may show that its other end is sick.
const SINGLE_LINK_WAIT_MICROS: u64 = 3_000_000;
/// How long a mark outlasts the last report of a stalled link or of flapping.
const LINK_MARK_MICROS: u64 = 30_000_000;

/// The nodes that seem to have one sickness, and for how long each has to seem so before it is marked.
type Suspects = BTreeMap<NodeId, u64>;

/// The controller's view of the nodes' health.
#[derive(Default)]
pub(crate) struct Diagnosis {
    reports: BTreeMap<StoreLocation, (Micros, HealthReport)>,
    suspected_since: BTreeMap<(Sickness, NodeId), Micros>,
}

impl Diagnosis {
    pub(crate) fn note_report(&mut self, now: Micros, from: StoreLocation, report: HealthReport) {
        self.reports.insert(from, (now, report));
    }

    /// The marks that follow the `present` ones, in a cluster of these nodes.
    pub(crate) fn decide(&mut self, now: Micros, nodes: &BTreeSet<NodeId>, present: &[Mark]) -> Vec<Mark> {
        self.reports.retain(|from, (at, _)| since(now, *at) <= REPORT_MICROS && nodes.contains(&from.node));
        let marks_max = nodes.len().saturating_sub(1) / 2;
        let is_marked = |node, sickness| present.iter().any(|mark| (mark.node, mark.sickness) == (node, sickness));

        // Mark the nodes that have been suspects for long enough.
        let mut marks = Vec::new();
        let earlier = std::mem::take(&mut self.suspected_since);
        for (sickness, micros_left) in [
            (Sickness::StalledLinks, LINK_MARK_MICROS),
            (Sickness::Flapping, LINK_MARK_MICROS),
            (Sickness::Starved, MARK_MICROS_MAX),
            (Sickness::SlowDisk, MARK_MICROS_MAX),
        ] {
            let suspects = self.suspects(sickness, nodes, &|node| is_marked(node, sickness));
            if suspects.len() > marks_max || mutant!("sick-nodes-lead") {
                continue;
            }
            for (node, wait_micros) in suspects {
                let began = earlier.get(&(sickness, node)).copied().unwrap_or(now);
                self.suspected_since.insert((sickness, node), began);
                if since(now, began) >= wait_micros || is_marked(node, sickness) {
                    marks.push(Mark { node, sickness, micros_left });
                }
            }
        }

        // Marks that were not renewed run out, unless a sick node needs their place.
        let mut unmarked = nodes.clone();
        marks.extend(present);
        marks.retain(|mark| unmarked.remove(&mark.node));
        marks.truncate(marks_max);
        marks
    }

    fn suspects(&self, sickness: Sickness, nodes: &BTreeSet<NodeId>, is_marked: &dyn Fn(NodeId) -> bool) -> Suspects {
        let reports = self.reports.iter().map(|(from, (_, report))| (from.node, report));
        let links = |peers: fn(&HealthReport) -> &[NodeId]| {
            let links = reports.clone().flat_map(|(from, report)| peers(report).iter().map(move |to| (from, *to)));
            links.filter(|(_, to)| nodes.contains(to)).collect::<BTreeSet<_>>()
        };
        let mut slow = match sickness {
            Sickness::StalledLinks => return common_ends(links(|report| &report.stalled), is_marked),
            Sickness::Flapping => return links(|report| &report.flapping).into_iter().map(|(_, to)| (to, 0)).collect(),
            Sickness::Starved => {
                let reported = reports.map(|(node, report)| (node, report.paused_percent));
                outliers(reported.chain(nodes.iter().map(|node| (*node, 0))), PAUSED_PERCENT_MIN)
            }
            Sickness::SlowDisk => {
                outliers(reports.filter_map(|(node, report)| Some((node, report.sync_micros?))), SYNC_MICROS_MIN)
            }
        };

        // A marked node that is fast without its shards may have been slow from their load, as under a CPU quota. Their new
        // leader is slow then, and the mark must not follow them.
        if nodes.iter().any(|node| is_marked(*node) && !slow.contains_key(node)) {
            slow.retain(|node, _| is_marked(*node));
        }
        slow
    }
}

/// Few nodes of which each link has one at an end (a greedy vertex cover). Of a single link it is the receiver, because the
/// sender's probes reach other nodes.
fn common_ends(links: BTreeSet<(NodeId, NodeId)>, is_marked: &dyn Fn(NodeId) -> bool) -> Suspects {
    let mut peers = BTreeMap::<NodeId, BTreeSet<NodeId>>::new();
    for &(from, to) in &links {
        peers.entry(from).or_default().insert(to);
        peers.entry(to).or_default().insert(from);
    }

    let mut suspects = Suspects::new();
    for (from, to) in links {
        if !suspects.contains_key(&from) && !suspects.contains_key(&to) {
            let node = std::cmp::max_by_key(from, to, |node| (peers[node].len(), is_marked(*node)));
            suspects.insert(node, if peers[&node].len() > 1 { 0 } else { SINGLE_LINK_WAIT_MICROS });
        }
    }
    suspects
}

/// The nodes whose slowest store has a much higher figure than the median node.
fn outliers(figures: impl Iterator<Item = (NodeId, u64)>, figure_min: u64) -> Suspects {
    let mut slowest = BTreeMap::<NodeId, u64>::new();
    for (node, figure) in figures {
        slowest.entry(node).and_modify(|known| *known = figure.max(*known)).or_insert(figure);
    }

    let mut sorted: Vec<u64> = slowest.values().copied().collect();
    sorted.sort_unstable();
    let limit = sorted.get(sorted.len() / 2).map_or(0, |median| median.saturating_mul(SLOW_FACTOR)).max(figure_min);
    slowest.into_iter().filter(|(_, figure)| *figure >= limit).map(|(node, _)| (node, SLOW_WAIT_MICROS)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::health::marks::Marks;
    use crate::store::tests::fixtures::node_at;

    #[derive(Default)]
    struct Subject {
        now: Micros,
        diagnosis: Diagnosis,
        marks: Marks,
    }

    impl Subject {
        /// Each node sends its report once a second. Returns the marks at the end.
        fn run(&mut self, seconds: u64, reports: &[HealthReport]) -> Vec<(u64, Sickness)> {
            let nodes = (1..=reports.len() as u64).map(NodeId).collect();
            for _ in 0..seconds {
                self.now = self.now.plus(1_000_000);
                for (node, report) in (1..).zip(reports) {
                    self.diagnosis.note_report(self.now, node_at(node), report.clone());
                }
                let present: Vec<Mark> = self.marks.at(self.now).collect();
                self.marks = Marks::new(self.now, self.diagnosis.decide(self.now, &nodes, &present));
            }
            self.marks.at(self.now).map(|mark| (mark.node.0, mark.sickness)).collect()
        }
    }

    fn stalled(nodes: &[u64]) -> HealthReport {
        HealthReport { stalled: nodes.iter().copied().map(NodeId).collect(), ..HealthReport::default() }
    }

    fn paused(paused_percent: u64) -> HealthReport {
        HealthReport { paused_percent, ..HealthReport::default() }
    }

    #[test]
    fn the_common_end_of_stalled_links_is_marked() {
        let marked = |seconds, links: [&[u64]; 3]| Subject::default().run(seconds, &links.map(stalled));
        assert_eq!(marked(1, [&[], &[], &[1, 2]]), [(3, Sickness::StalledLinks)]);
        assert_eq!(marked(1, [&[2], &[], &[2]]), [(2, Sickness::StalledLinks)]);
        assert_eq!(marked(3, [&[], &[], &[1]]), [], "the link to node 2 may follow");
        assert_eq!(marked(4, [&[], &[], &[1]]), [(1, Sickness::StalledLinks)]);
        assert_eq!(marked(60, [&[2, 3], &[1, 3], &[1, 2]]), []);
    }

    #[test]
    fn a_disk_is_slow_only_beside_faster_disks() {
        let disk = |millis: u64| HealthReport { sync_micros: (millis > 0).then_some(millis * 1_000), ..paused(0) };
        let marked = |millis: [u64; 3]| Subject::default().run(60, &millis.map(disk));
        assert_eq!(marked([1, 200, 2]), [(2, Sickness::SlowDisk)]);
        for millis in [[200, 300, 100], [1, 200, 200], [1, 1, 40], [0, 0, 200]] {
            assert_eq!(marked(millis), [], "{millis:?}");
        }
    }

    #[test]
    fn a_mark_outlasts_its_controller_and_ends_after_the_recovery() {
        let mut subject = Subject::default();
        assert_eq!(subject.run(10, &[0, 80, 0].map(paused)), []);
        assert_eq!(subject.run(600, &[0, 80, 0].map(paused)), [(2, Sickness::Starved)]);
        subject.diagnosis = Diagnosis::default();
        assert_eq!(subject.run(120, &[0; 3].map(paused)), [(2, Sickness::Starved)]);
        assert_eq!(subject.run(1, &[0; 3].map(paused)), []);
    }

    #[test]
    fn a_mark_does_not_follow_a_busy_shard() {
        let mut subject = Subject::default();
        subject.run(20, &[50, 0, 0, 0, 0].map(paused));
        assert_eq!(subject.run(120, &[0, 50, 0, 0, 0].map(paused)), [(1, Sickness::Starved)]);
        assert_eq!(subject.run(8, &[0, 50, 0, 0, 0].map(paused)), [], "the shard has time to return");
        assert_eq!(subject.run(8, &[0, 50, 0, 0, 0].map(paused)), [(2, Sickness::Starved)], "it was not the shard");
    }

    #[test]
    fn only_a_minority_is_marked_and_the_worst_sickness_wins() {
        let mut subject = Subject::default();
        subject.run(20, &[80, 0, 0].map(paused));
        assert_eq!(subject.run(1, &[paused(80), paused(0), stalled(&[1, 2])]), [(3, Sickness::StalledLinks)]);
        assert_eq!(Subject::default().run(60, &[stalled(&[2]), paused(80)]), []);
    }
}
