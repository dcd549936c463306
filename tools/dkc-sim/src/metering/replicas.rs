//! Compares the state of replicas with the model.

use std::collections::BTreeSet;

use super::logs::Logs;
use super::model::{Table, TableName};
use super::site::Site;
use dkc_counters::event_ids::IdKey;
use dkc_engine::store::Store;
use dkc_types::event::{EventDigest, EventVerdict};
use dkc_types::ids::{Index, ShardId};
use dkc_types::metering::Metering;

/// Something that a table stores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    Count { key: String, count: i64 },
    Hold { digest: EventDigest, amount: i64, deadline: u64 },
    Id { digest: EventDigest, is_counted: bool },
}

/// Each with its namespace and its period.
pub(super) type Facts = BTreeSet<(Metering, u64, Fact)>;

/// Only a stored limit of 0 differs from a missing key.
fn count_fact(role: Metering, key: &[u8], count: i64) -> Option<Fact> {
    (count != 0 || role == Metering::Limits).then(|| Fact::Count { key: key.escape_ascii().to_string(), count })
}

pub(super) fn facts_of_table((role, period): TableName, table: &Table) -> Facts {
    let counts = table.counts.iter().filter_map(|(key, count)| count_fact(role, &key.name(), *count));
    let holds = table.holds.iter().map(|((key, id), hold)| Fact::Hold {
        digest: id.digest(role, *key),
        amount: hold.amount,
        deadline: hold.deadline,
    });
    let ids = (table.ids.iter())
        .map(|((key, id), known)| Fact::Id { digest: id.digest(role, *key), is_counted: known.is_counted });
    counts.chain(holds).chain(ids).map(|fact| (role, period, fact)).collect()
}

/// What a replica stores, and its last applied entry. `None` while it is being loaded or divided.
pub(super) fn facts_of_replica(store: &Store, shard: ShardId) -> Option<(Index, Facts)> {
    let (applied, state) = store.counting_state(shard)?;
    let mut facts = Facts::new();
    for (name, table) in state.tables.iter() {
        let role = table.metering;
        let counts = table
            .counters
            .counters_in(state.tables.hashes())
            .filter_map(|one| count_fact(role, &one.key.to_vec(), one.count));
        let holds = table.holds.iter_from(IdKey::FIRST).map(|hold| Fact::Hold {
            digest: hold.id().digest,
            amount: hold.amount,
            deadline: hold.deadline.into(),
        });
        let ids = (table.ids.iter_from(IdKey::FIRST))
            .map(|id| Fact::Id { digest: id.record.digest, is_counted: id.record.verdict == EventVerdict::Counted });
        facts.extend(counts.chain(holds).chain(ids).map(|fact| (role, name.period, fact)));
    }
    Some((applied, facts))
}

pub(super) fn compare(found: &Facts, expected: &Facts) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let [extra, missing] =
        [(found, expected), (expected, found)].map(|(one, other)| Vec::from_iter(one.difference(other).take(4)));
    Err(format!("has {extra:?}, and lacks {missing:?}"))
}

/// Checks all replicas of a node. Returns their number.
pub(super) fn check_node(site: &Site, node: usize, logs: &Logs) -> Result<u64, String> {
    let (store, mut compared) = (&site.host.hosts[node].store, 0);
    for shard in store.status().shards.iter().map(|status| status.shard) {
        let Some((applied, found)) = facts_of_replica(store, shard) else { continue };
        let located = |what: String| format!("node {node}, shard {shard} at entry {applied}: the replica {what}");
        let state = logs.state_at(shard, applied).ok_or_else(|| located("is ahead of the known log".to_owned()))?;
        let expected = state.tables.iter().flat_map(|(name, table)| facts_of_table(*name, table)).collect();
        compare(&found, &expected).map_err(located)?;
        compared += 1;
    }
    Ok(compared)
}
