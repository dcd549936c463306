//! The part of `dkc cluster set` that changes memory quotas, and points out likely mistakes.

use crate::args::UsageError;
use crate::output::nodes::name_of;
use crate::requests::quotas;
use crate::warn;
use anyhow::{bail, ensure};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Quota, QuotaChange};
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
            result => Ok(result?.unwrap_or_default()),
        };
    }

    check(changes)?;
    let Some(before) = quotas::list(client)? else {
        let text = "memory quotas need a newer format level; upgrade all nodes, and run `dkc cluster finalize`";
        bail!(ClientError::Refused { code: ErrorCode::Unsupported, text: text.to_owned() });
    };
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
    excess(&after, &status.nodes).iter().for_each(|text| warn(text));
    Ok(after)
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
    let is_covered = |inner: &Quota| quotas.iter().any(|outer| outer != inner && outer.pattern.covers(&inner.pattern));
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
