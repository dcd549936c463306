//! The parts of `dkc cluster set` and `dkc cluster plan` that change memory quotas, and point out likely mistakes.

use crate::args::UsageError;
use crate::commands::operator::majority::surveyor;
use crate::output::nodes::name_of;
use crate::output::quotas::describe_use;
use crate::requests::quotas;
use crate::warn;
use anyhow::ensure;
use dkc::client::blocking::health::QUOTA_REMEDY;
use dkc::client::blocking::{Client, QuotaReport};
use dkc::client::{Quota, QuotaChange};
use dkc::types::cluster::{ClusterStatus, NodeState, NodeStatus};
use dkc::types::error::ErrorCode;
use dkc::types::limits::QUOTAS_MAX;
use indicatif::HumanBytes;
use std::collections::BTreeSet;

/// Makes all changes, or none. Returns the quotas afterwards.
///
/// # Errors
/// Those of the cluster. Also if the changes contradict each other.
pub(super) fn set(client: &mut Client, changes: &[QuotaChange], status: &ClusterStatus) -> anyhow::Result<Vec<Quota>> {
    if changes.is_empty() {
        // The operator's key changes the other settings also for a user who may not list quotas.
        return match quotas::list(client) {
            Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(Vec::new()),
            result => Ok(result?),
        };
    }

    check(changes)?;
    let before = quotas::list(client)?;
    let namespaces = client.namespaces()?;
    let after = quotas::change(client, changes).map_err(super::operator::explain_doubt)?;

    // A typo in a pattern would otherwise look like success.
    for QuotaChange { pattern, size, .. } in changes {
        let has_namespace =
            pattern.matches(None) || namespaces.iter().any(|namespace| pattern.matches(Some(&namespace.name)));
        if size.is_some() && !has_namespace {
            warn(&format!("no namespace matches {pattern} yet; the quota applies to those that are created later"));
        }
        if size.is_none() && before.iter().all(|quota| quota.pattern != *pattern) {
            warn(&format!("there was no quota for {pattern}; `dkc status` shows all quotas"));
        }
    }

    // Only the quotas that this command has set are news.
    let is_set = |quota: &Quota| changes.iter().any(|change| change.pattern == quota.pattern);
    covering(&after, is_set).iter().for_each(|text| warn(text));
    excess(&after, &status.nodes).iter().for_each(|text| warn(text));
    if after.iter().any(is_set) {
        warn_of_reached(client, |quota| is_set(quota) && after.contains(quota));
    }
    Ok(after)
}

/// Warns that moves change the use of the quotas, if there are any, and shows the fullest.
pub(super) fn warn_of_moves(client: &mut Client) {
    // A survey waits for silent nodes, so a cluster without quotas gets none.
    if quotas::list(client).is_ok_and(|quotas| quotas.is_empty()) {
        return;
    }
    let fuller =
        |one: QuotaReport, other: QuotaReport| if other.usage.is_fuller_than(&one.usage) { other } else { one };
    if let Some(fullest) = read_uses(client).into_iter().reduce(fuller) {
        warn(&format!(
            "moves change the use of memory quotas, and this plan does not check them: a node that gets more replicas \
             can reach a quota; the fullest now is {}",
            describe_use(&fullest)
        ));
    }
}

/// Warns of each new quota that is reached. Only the stores know that.
fn warn_of_reached(client: &Client, is_new: impl Fn(&Quota) -> bool) {
    for report in read_uses(client).iter().filter(|report| report.usage.is_reached() && is_new(&report.usage.quota)) {
        let usage = describe_use(report);
        warn(&format!("a quota is already exhausted, so new keys and event ids are refused: {usage}. {QUOTA_REMEDY}"));
    }
}

/// The use of each quota in its fullest store. Empty if no node replies: a warning must not fail its command.
fn read_uses(client: &Client) -> Vec<QuotaReport> {
    let mut surveyor = surveyor(client);
    surveyor.survey().map(|_| surveyor.quotas().to_vec()).unwrap_or_default()
}

/// Says which quotas cover others, if one of the two `is_new`. In other systems, the special limit would replace the
/// general one.
fn covering(quotas: &[Quota], is_new: impl Fn(&Quota) -> bool) -> Vec<String> {
    let describe = |outer: &Quota| {
        let is_news = |inner: &&Quota| covers(outer, inner) && (is_new(outer) || is_new(inner));
        let mut covered = quotas.iter().filter(is_news);
        let first = &covered.next()?.pattern;
        let more = match covered.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "the quota of {} covers that of {first}{more}: all its namespaces share its {}, and all stop when it is \
             reached, whatever their own quotas; to keep them apart, use patterns that do not overlap",
            outer.pattern, outer.size
        ))
    };
    quotas.iter().filter_map(describe).collect()
}

/// Whether a quota includes all namespaces of another one.
fn covers(outer: &Quota, inner: &Quota) -> bool {
    outer != inner && outer.pattern.covers(&inner.pattern)
}

fn check(changes: &[QuotaChange]) -> anyhow::Result<()> {
    let mut patterns = BTreeSet::new();
    for QuotaChange { pattern, .. } in changes {
        ensure!(
            patterns.insert(pattern),
            UsageError(format!("--memory-quota names {pattern} twice; give it one size"))
        );
    }
    ensure!(changes.len() <= QUOTAS_MAX, UsageError(format!("give --memory-quota at most {QUOTAS_MAX} times")));
    Ok(())
}

/// Says which node cannot hold all quotas at once. The namespaces of a quota within another one count only once.
fn excess(quotas: &[Quota], nodes: &[NodeStatus]) -> Option<String> {
    let is_covered = |inner: &Quota| quotas.iter().any(|outer| covers(outer, inner));
    let outermost: Vec<&Quota> = quotas.iter().filter(|quota| !is_covered(quota)).collect();

    let mut present = nodes.iter().filter(|node| node.state != NodeState::Removed);
    present.find_map(|node| {
        let stores = node.description.stores;
        let store_bytes_max = node.description.memory_bytes_max;
        let parts = outermost.iter().map(|quota| quota.size.store_bytes(stores, store_bytes_max));
        let store_bytes = parts.fold(0, u64::saturating_add);
        let [sum, limit] = [store_bytes, store_bytes_max].map(|bytes| HumanBytes(bytes.saturating_mul(stores.into())));
        (store_bytes > store_bytes_max).then(|| {
            format!(
                "all quotas together allow {sum}, but {} has a limit of {limit}; its memory can be full for all \
                 namespaces before a quota is reached",
                name_of(node)
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::SetQuotas;
    use dkc::cluster::state::ClusterState;
    use dkc::types::cluster::NodeDescription;
    use dkc::types::ids::{NodeNumber, Revision};

    fn excess_of(changes: &str) -> Option<String> {
        let mut state = ClusterState::default();
        let changes = changes.split(' ').map(|text| text.parse().expect("a change")).collect();
        state.set_quotas(&SetQuotas::new(changes, Revision(0))).expect("the first quotas");

        let node = |(number, stores, state)| NodeStatus {
            number: NodeNumber(number),
            description: NodeDescription { stores, memory_bytes_max: 1 << 30, ..NodeDescription::default() },
            state,
            ..NodeStatus::default()
        };
        let nodes = [(1, 1, NodeState::Removed), (2, 8, NodeState::Active), (3, 4, NodeState::Active)];
        excess(&state.quotas().quotas, &nodes.map(node))
    }

    #[test]
    fn quotas_add_up_on_each_node_unless_one_covers_the_other() {
        for changes in ["a=2GiB b=50%", "a*=4GiB ab=4GiB ab*=9GiB", "*=75% =25% a=100%"] {
            assert_eq!(excess_of(changes), None, "{changes}");
        }
        let text = excess_of("a=3GiB b=50%").expect("too much for the smaller node");
        assert!(text.contains("allow 5.00 GiB, but node 3") && text.contains("limit of 4.00 GiB"), "{text}");
        assert!(excess_of("*=75% =26%").is_some_and(|text| text.contains("node 2")));
    }
}
