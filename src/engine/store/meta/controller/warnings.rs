//! The controller's warnings about the whole cluster.

use std::collections::BTreeMap;

use dkc_cluster::planner::Observed;
use dkc_cluster::state::ClusterState;
use dkc_types::cluster::{MemberLoad, ShardLoad, since};
use dkc_types::ids::Micros;
use dkc_types::warning::{Warning, WarningKind};

/// A problem becomes a warning once its kind has lasted for this number of poll intervals. Elections and late reports
/// cause shorter ones.
const WARNING_POLLS_MIN: u64 = 2;

/// What the last plan found.
#[derive(Default)]
pub(super) struct Problems {
    /// The problems of the planner.
    planned: Vec<Warning>,
    /// Shards with too few replicas, even if repair is under way.
    under_replicated: Option<Warning>,
    /// Since when each kind has been found in every plan.
    began: BTreeMap<WarningKind, Micros>,
}

impl Problems {
    /// Notes the result of a plan.
    pub(super) fn note(&mut self, now: Micros, planned: Vec<Warning>, state: &ClusterState, observed: &Observed) {
        self.planned = planned;
        self.under_replicated = under_replicated(state, observed);
        self.began = self.all().map(|one| (one.kind, self.began.get(&one.kind).copied().unwrap_or(now))).collect();
    }

    /// What the planner cannot do, and why.
    pub(super) fn lines(&self) -> Vec<String> {
        self.planned.iter().map(|problem| problem.text.clone()).collect()
    }

    /// The problems that have lasted.
    pub(crate) fn warnings(&self, now: Micros, poll_micros: u64) -> impl Iterator<Item = &Warning> {
        let has_lasted = move |began: &Micros| since(now, *began) >= WARNING_POLLS_MIN * poll_micros;
        self.all().filter(move |one| self.began.get(&one.kind).is_some_and(has_lasted))
    }

    fn all(&self) -> impl Iterator<Item = &Warning> {
        self.under_replicated.iter().chain(&self.planned)
    }
}

/// The number of shards with a leader that have fewer live replicas than the replication factor.
pub(super) fn count_under_replicated(state: &ClusterState, observed: &Observed) -> usize {
    let factor = usize::from(state.settings().copies);
    let dead_after_micros = state.settings().dead_after_micros;
    // Of two replicas only the first one votes.
    let is_live = |member: &&MemberLoad| (member.is_voter || factor == 2) && member.silent_micros < dead_after_micros;
    let lacks_one = |load: &ShardLoad| load.members.iter().filter(is_live).count() < factor;
    observed.shards.values().filter(|(_, load)| lacks_one(load)).count()
}

fn under_replicated(state: &ClusterState, observed: &Observed) -> Option<Warning> {
    let factor = state.settings().copies;
    let text = match count_under_replicated(state, observed) {
        0 => return None,
        1 => format!("1 shard is under-replicated: it has fewer than {factor} live replicas"),
        shards => format!("{shards} shards are under-replicated: they have fewer than {factor} live replicas"),
    };
    Some(Warning { kind: WarningKind::UnderReplicated, text: text + "; `dkc node list` shows the repair" })
}
