//! The health of a cluster, as `dkc status` and `dkc node list` give it to scripts.

use dkc::client::blocking::Survey;
use dkc::client::blocking::health::{Finding, Health};
use serde::Serialize;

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
}

impl HealthReport {
    pub(crate) fn of(survey: &Survey) -> HealthReport {
        let health = Health::of(survey);
        HealthReport {
            healthy: health.is_healthy(),
            summary: health.summary,
            nodes_unreachable: survey.nodes.len() - survey.statuses().count(),
            shards_without_leader: survey.shard_leaders().values().filter(|leader| leader.is_none()).count(),
            shards_under_replicated: survey.shards_under_replicated(),
            findings: health.findings,
        }
    }
}
