//! The health of a cluster, as `dkc status` and `dkc node list` give it to scripts, and as the list of nodes shows it.

use crate::commands::status::printable;
use dkc::client::blocking::health::{Finding, Health, Severity};
use dkc::client::blocking::{NodeReport, QuotaReport, Survey};
use dkc::types::ids::NodeId;
use dkc::types::warning::WarningKind;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::{self, Write};

/// The JSON field `health`.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct HealthReport {
    /// Whether `dkc status` exits with 0.
    pub(crate) healthy: bool,
    pub(crate) summary: String,
    pub(crate) nodes_unreachable: usize,
    pub(crate) shards_without_leader: usize,
    pub(crate) shards_under_replicated: usize,
    pub(crate) findings: Vec<Finding>,
    /// Warnings of the controller that text output leaves out, because the first finding corrects them.
    #[serde(skip)]
    pub(crate) superseded: Vec<String>,
    /// The nodes that have not replied to the survey.
    #[serde(skip)]
    pub(crate) silent: BTreeSet<NodeId>,
}

impl HealthReport {
    pub(crate) fn of(survey: &Survey, quotas: &[QuotaReport]) -> HealthReport {
        let health = Health::with_quotas(survey, &BTreeSet::new(), quotas);
        // A refusal is a reply.
        let is_silent = |node: &&NodeReport| node.status.as_ref().is_err_and(|error| error.code().is_none());
        HealthReport {
            silent: survey.nodes.iter().filter(is_silent).map(|node| node.node).collect(),
            healthy: health.is_healthy(),
            summary: health.summary,
            nodes_unreachable: survey.nodes.len() - survey.statuses().count(),
            shards_without_leader: survey.shard_leaders().values().filter(|leader| leader.is_none()).count(),
            shards_under_replicated: survey.shards_under_replicated(),
            findings: health.findings,
            superseded: superseded(survey),
        }
    }

    /// Prints the warnings and critical findings, the most urgent first and at most `lines_max` of them. It leaves out
    /// those that repeat one of the controller's `problems`, which the caller prints.
    pub(crate) fn write_findings(&self, out: &mut impl Write, problems: &[String], lines_max: usize) -> io::Result<()> {
        // The finding for a warning has the names of the nodes in front of the warning's text.
        let endings: Vec<String> = problems.iter().map(|problem| format!(": {}", printable(problem))).collect();
        let is_repeated = |finding: &Finding| endings.iter().any(|ending| finding.text.ends_with(ending));
        let mut urgent = self.findings.iter().filter(|one| one.severity > Severity::Notice && !is_repeated(one));
        for Finding { severity, text, remedy } in urgent.by_ref().take(lines_max) {
            let title = if *severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
            writeln!(out, "{}", format!("{title}: {text} {remedy}").trim_end())?;
        }
        match urgent.count() {
            0 => Ok(()),
            more => writeln!(out, "and {more} more, which `dkc node list` shows"),
        }
    }
}

/// For a shard without a leader, the controller advises starting the unreachable nodes. That does not fit if all nodes
/// reply to this client: then they cannot reach each other, which the first finding says.
fn superseded(survey: &Survey) -> Vec<String> {
    if survey.statuses().count() < survey.nodes.len() || survey.leaderless_shards().is_empty() {
        return Vec::new();
    }
    let warnings = survey.statuses().flat_map(|status| &status.stores).flat_map(|store| &store.warnings);
    warnings.filter(|warning| warning.kind == WarningKind::Leaderless).map(|warning| warning.text.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::blocking::NodeReport;
    use dkc::types::ids::{NodeId, NodeNumber};
    use dkc::types::status::StoreStatus;
    use dkc::types::warning::Warning;
    use dkc::wire::client::Status;

    /// The findings about three nodes with two stores each. `change` gets the number of the node.
    fn printed(problems: &[String], lines_max: usize, change: impl Fn(u32, &mut StoreStatus)) -> String {
        let node = |number: u32| {
            let mut store = StoreStatus::default();
            change(number, &mut store);
            let status = Ok(Status { stores: vec![store; 2], ..Status::default() });
            NodeReport { number: NodeNumber(number), node: NodeId(number.into()), address: String::new(), status }
        };
        let survey = Survey { nodes: (1..=3).map(node).collect(), shards: Vec::new(), status: None };
        let mut out = Vec::new();
        HealthReport::of(&survey, &[]).write_findings(&mut out, problems, lines_max).expect("memory");
        String::from_utf8(out).expect("text")
    }

    fn warning(kind: WarningKind, text: &str) -> Warning {
        Warning { kind, text: text.to_owned() }
    }

    #[test]
    fn each_finding_is_printed_once_and_notices_are_not() {
        assert_eq!(printed(&[], usize::MAX, |_, store| store.log_in_memory = true), "");
        let text = printed(&[], usize::MAX, |node, store| {
            store.disk_full = node > 1;
            store.warnings.push(warning(WarningKind::CertificateInvalid, "it has expired\x1b"));
            store.warnings.extend((node == 3).then(|| warning(WarningKind::CommitsStalled, "nothing commits")));
        });
        let expected = "\
CRITICAL: Node 3: nothing commits
WARNING: Nodes 2 and 3: the disk is full. Free or add space.
WARNING: Nodes 1, 2 and 3: it has expired\\x1b
";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_problem_of_the_controller_is_not_repeated() {
        let problem = "zone \"a\\b\" is too large (shard 1)";
        let change = |node, store: &mut StoreStatus| {
            store.warnings.extend((node == 1).then(|| warning(WarningKind::MoveBlocked, problem)));
        };
        assert_eq!(printed(&[problem.to_owned()], usize::MAX, change), "");
        assert_eq!(printed(&["(shard 1)".to_owned()], usize::MAX, change).lines().count(), 1);
    }

    #[test]
    fn findings_beyond_the_limit_are_counted() {
        let change =
            |node, store: &mut StoreStatus| store.warnings.push(warning(WarningKind::Other, &format!("fault {node}")));
        assert_eq!(printed(&[], 1, change), "WARNING: Node 1: fault 1\nand 2 more, which `dkc node list` shows\n");
        assert!(printed(&[], 3, change).ends_with("fault 3\n"));
    }
}
