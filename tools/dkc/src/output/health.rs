//! The health of a cluster, as `dkc status` and `dkc node list` give it to scripts.

use crate::commands::status::printable;
use dkc::client::blocking::health::{Finding, Health};
use dkc::client::blocking::{QuotaReport, Survey};
use dkc::types::warning::WarningKind;
use serde::Serialize;
use std::collections::BTreeSet;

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
    /// Lines for the text of `dkc node list`. JSON has them among the findings.
    #[serde(skip)]
    pub(crate) replica_warnings: Vec<String>,
    /// Warnings of the controller that text output replaces with the first finding.
    #[serde(skip)]
    pub(crate) superseded: Vec<String>,
}

impl HealthReport {
    pub(crate) fn of(survey: &Survey, quotas: &[QuotaReport]) -> HealthReport {
        let health = Health::with_quotas(survey, &BTreeSet::new(), quotas);
        HealthReport {
            healthy: health.is_healthy(),
            summary: health.summary,
            nodes_unreachable: survey.nodes.len() - survey.statuses().count(),
            shards_without_leader: survey.shard_leaders().values().filter(|leader| leader.is_none()).count(),
            shards_under_replicated: survey.shards_under_replicated(),
            findings: health.findings,
            replica_warnings: replica_warnings(survey),
            superseded: superseded(survey),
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

/// The warnings about replicas that differ or take no writes. The controller counts such replicas like all others.
fn replica_warnings(survey: &Survey) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &survey.nodes {
        for warning in node.status.iter().flat_map(|status| &status.stores).flat_map(|store| &store.warnings) {
            if matches!(warning.kind, WarningKind::ReplicaMismatch | WarningKind::ReadOnly) {
                lines.push(format!("WARNING from node {}: {}", node.number, printable(&warning.text)));
            }
        }
    }
    lines
}
