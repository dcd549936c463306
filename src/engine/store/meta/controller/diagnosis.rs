//! Decides from the health reports of all stores which nodes are sick.
//!
//! A node is sick only in comparison with its peers: a fault that most nodes have marks none. At most a minority is
//! marked. The warnings also name sick nodes without a mark, and say which marked nodes have recovered.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::health::marks::MARK_MICROS_MAX;
use dkc_cluster::health::{HealthReport, Mark, Sickness};
use dkc_cluster::state::ClusterState;
use dkc_mutant::mutant;
use dkc_types::cluster::since;
use dkc_types::ids::{Micros, NodeId};
use dkc_types::location::StoreLocation;
use dkc_types::warning::{Warning, WarningKind};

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
/// A marked node counts as recovered if its mark was not renewed for this time.
const RECOVERED_MICROS: u64 = 2 * REPORT_MICROS;

/// The nodes that seem to have one sickness, and for how long each has to seem so before it is marked.
type Suspects = BTreeMap<NodeId, u64>;

/// The controller's view of the nodes' health.
#[derive(Default)]
pub(crate) struct Diagnosis {
    reports: BTreeMap<StoreLocation, (Micros, HealthReport)>,
    suspicions: BTreeMap<(Sickness, NodeId), Suspicion>,
}

/// A node that seems to have a sickness. It counts as sick after `wait_micros`.
#[derive(Clone, Copy)]
struct Suspicion {
    began: Micros,
    wait_micros: u64,
    /// Since when nothing keeps it from being marked.
    markable_since: Option<Micros>,
}

/// What the status says about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Marked,
    /// It is still marked.
    Recovered,
    /// It is sick, and the mark of another node protects it.
    Unmarked,
}

/// How long a mark lasts without a renewal.
fn mark_micros(sickness: Sickness) -> u64 {
    match sickness {
        Sickness::StalledLinks | Sickness::Flapping => LINK_MARK_MICROS,
        Sickness::Starved | Sickness::SlowDisk => MARK_MICROS_MAX,
    }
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
        let earlier = std::mem::take(&mut self.suspicions);
        for sickness in [Sickness::StalledLinks, Sickness::Flapping, Sickness::Starved, Sickness::SlowDisk] {
            let suspects = self.suspects(sickness, nodes, &|node| is_marked(node, sickness));

            // A marked node that is fast without its shards may have been slow from their load, as under a CPU quota.
            // Their new leader is slow then, and the mark must not follow them.
            let may_follow_load = matches!(sickness, Sickness::Starved | Sickness::SlowDisk)
                && nodes.iter().any(|node| is_marked(*node, sickness) && !suspects.contains_key(node));
            if suspects.len() > marks_max || mutant!("sick-nodes-lead") {
                continue;
            }

            for (node, wait_micros) in suspects {
                let earlier = earlier.get(&(sickness, node));
                let began = earlier.map_or(now, |earlier| earlier.began);
                let markable_since =
                    (!may_follow_load).then(|| earlier.and_then(|earlier| earlier.markable_since).unwrap_or(now));
                self.suspicions.insert((sickness, node), Suspicion { began, wait_micros, markable_since });
                if markable_since.is_some_and(|at| since(now, at) >= wait_micros) || is_marked(node, sickness) {
                    marks.push(Mark { node, sickness, micros_left: mark_micros(sickness) });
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

    /// A warning for each node that is marked or sick.
    pub(crate) fn warnings(
        &self,
        now: Micros,
        marks: impl Iterator<Item = Mark>,
        state: &ClusterState,
    ) -> Vec<Warning> {
        let warning = |(node, (sickness, condition)): (NodeId, (Sickness, Condition))| {
            let (number, _) = state.find(node)?;
            let (fault, remedy) = sickness.describe();
            let text = match condition {
                Condition::Marked => format!("node {number} {fault}, so other nodes lead its shards: {remedy}"),
                Condition::Recovered => {
                    format!("node {number} was sick, and shows no fault now; its mark ends within two minutes")
                }
                Condition::Unmarked => {
                    format!("node {number} {fault}, and keeps its shards while another node counts as sick: {remedy}")
                }
            };
            Some(Warning { kind: WarningKind::SickNode, text })
        };
        self.conditions(now, marks).into_iter().filter_map(warning).collect()
    }

    fn conditions(&self, now: Micros, marks: impl Iterator<Item = Mark>) -> BTreeMap<NodeId, (Sickness, Condition)> {
        let mut conditions = BTreeMap::new();
        for Mark { node, sickness, micros_left } in marks {
            // A disk without writes may still be slow.
            let mut reports = self.reports.iter().filter(|(from, _)| from.node == node);
            let is_measured = sickness != Sickness::SlowDisk || reports.any(|(_, (_, it))| it.sync_micros.is_some());
            let has_recovered = is_measured && micros_left + RECOVERED_MICROS < mark_micros(sickness);
            conditions.insert(node, (sickness, if has_recovered { Condition::Recovered } else { Condition::Marked }));
        }

        // Without any mark, a suspect is about to get one.
        if !conditions.is_empty() {
            for (&(sickness, node), suspicion) in &self.suspicions {
                if since(now, suspicion.began) >= suspicion.wait_micros {
                    conditions.entry(node).or_insert((sickness, Condition::Unmarked));
                }
            }
        }
        conditions
    }

    fn suspects(&self, sickness: Sickness, nodes: &BTreeSet<NodeId>, is_marked: &dyn Fn(NodeId) -> bool) -> Suspects {
        let reports = self.reports.iter().map(|(from, (_, report))| (from.node, report));
        let links = |peers: fn(&HealthReport) -> &[NodeId]| {
            let links = reports.clone().flat_map(|(from, report)| peers(report).iter().map(move |to| (from, *to)));
            links.filter(|(_, to)| nodes.contains(to)).collect::<BTreeSet<_>>()
        };
        match sickness {
            Sickness::StalledLinks => common_ends(links(|report| &report.stalled), is_marked),
            Sickness::Flapping => links(|report| &report.flapping).into_iter().map(|(_, to)| (to, 0)).collect(),
            Sickness::Starved => {
                let reported = reports.map(|(node, report)| (node, report.paused_percent));
                outliers(reported.chain(nodes.iter().map(|node| (*node, 0))), PAUSED_PERCENT_MIN)
            }
            Sickness::SlowDisk => {
                outliers(reports.filter_map(|(node, report)| Some((node, report.sync_micros?))), SYNC_MICROS_MIN)
            }
        }
    }
}

/// Few nodes of which each link has one at an end (a greedy vertex cover). Of a single link it is the receiver, because
/// the sender's probes reach other nodes.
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
    fn the_node_that_stalled_links_have_in_common_is_marked_sick() {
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
    fn a_busy_shard_does_not_get_one_node_after_another_marked_sick() {
        let mut subject = Subject::default();
        subject.run(20, &[50, 0, 0, 0, 0].map(paused));
        assert_eq!(subject.run(120, &[0, 50, 0, 0, 0].map(paused)), [(1, Sickness::Starved)]);
        assert_eq!(subject.run(8, &[0, 50, 0, 0, 0].map(paused)), [], "the shard has time to return");
        assert_eq!(subject.run(8, &[0, 50, 0, 0, 0].map(paused)), [(2, Sickness::Starved)], "it was not the shard");
    }

    #[test]
    fn a_newly_sick_node_is_named_while_a_recovered_node_has_the_mark() {
        let mut subject = Subject::default();
        let mut conditions = |seconds, percents: [u64; 3]| {
            subject.run(seconds, &percents.map(paused));
            let conditions = subject.diagnosis.conditions(subject.now, subject.marks.at(subject.now));
            conditions.into_iter().map(|(node, (_, condition))| (node.0, condition)).collect::<Vec<_>>()
        };
        assert_eq!(conditions(20, [0, 0, 75]), [(3, Condition::Marked)]);
        assert_eq!(conditions(5, [0, 75, 0]), [(3, Condition::Marked)], "a short pause is no sickness");
        assert_eq!(conditions(10, [0, 75, 0]), [(2, Condition::Unmarked), (3, Condition::Recovered)]);
        assert_eq!(conditions(120, [0, 75, 0]), [(2, Condition::Marked)]);
    }

    #[test]
    fn only_a_minority_is_marked_and_the_worst_sickness_wins() {
        let mut subject = Subject::default();
        subject.run(20, &[80, 0, 0].map(paused));
        assert_eq!(subject.run(1, &[paused(80), paused(0), stalled(&[1, 2])]), [(3, Sickness::StalledLinks)]);
        assert_eq!(Subject::default().run(60, &[stalled(&[2]), paused(80)]), []);
    }
}
