//! A period that a restore closes has exactly the counts that the cluster had when it closed the period.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::truth::counts_of;
use super::{Drill, SalvagedNode, read_ranges};
use crate::lineage::owns;
use crate::replay::{LoggedChange, replay_shard};
use dkc_cluster::ShardMap;
use dkc_engine::backup::{Selection, SourceId};
use dkc_types::namespace::{Namespace, TableKey};

impl Drill<'_> {
    pub(super) fn check_closed_periods(
        &mut self,
        nodes: &[SalvagedNode],
        selection: &Selection<'_>,
    ) -> Result<(), String> {
        let closed = selection.namespaces.values().filter(|one| selection.closing(one.id).through.is_some());
        for namespace in closed {
            let mut restored = BTreeMap::new();
            for (file, node) in nodes.iter().enumerate() {
                let ranges = read_ranges(&node.file, |range, block| selection.filter(SourceId { file, range }, block))?;
                let counts = ranges.into_iter().flatten();
                restored.extend(counts.map(|((table, key), (state, _))| ((table.scope.table_key(), key), state.count)));
            }
            self.check_namespace(selection, namespace, &restored)?;
        }
        Ok(())
    }

    fn check_namespace(
        &mut self,
        selection: &Selection<'_>,
        namespace: &Namespace,
        restored: &BTreeMap<(TableKey, Vec<u8>), i64>,
    ) -> Result<(), String> {
        let (id, map) = (namespace.id, &self.config.founding_map);
        let (closing, deleted_below) = (selection.closing(id), selection.history(namespace).deleted_below);
        let periods = namespace.periods.ok_or("a namespace without periods is closed")?;

        for shard in ShardMap::with_splits(Arc::clone(map), self.ledger.splits()).shards().iter().map(|one| one.shard) {
            // The ledger may not have the closing yet, and a shard may have learned only of a later reopening.
            let entries = self.ledger.entries(shard);
            let whole = replay_shard(map, shard, entries)?;
            let first = whole.namespaces.iter().find(|(_, list)| list.revision >= closing.revision);
            let settings = first.and_then(|(index, list)| Some((*index, list.settings_of(id)?)));
            let Some((index, _)) = settings.filter(|(_, one)| one.closing.opened == closing.opened) else { continue };

            let changes = || whole.entries.iter().flat_map(|(_, changes)| changes);
            let is_final = |table: TableKey, key: &[u8]| {
                let is_closed = table.namespace == id && closing.covers(periods.start(table.period));
                let is_kept =
                    || table.period >= deleted_below && changes().all(|one| *one != LoggedChange::Emptied(table));
                is_closed && owns(map, shard, id, key) && is_kept()
            };
            let then = replay_shard(map, shard, &entries[..index.0 as usize])?;
            let expected =
                counts_of(map, &then).into_iter().map(|((table, key), (state, _))| (table, key, state.count));
            let expected = Vec::from_iter(expected.filter(|(table, key, _)| is_final(*table, key)));
            let found = restored.iter().map(|((table, key), count)| (*table, &key[..], *count));
            let found = Vec::from_iter(found.filter(|(table, key, _)| is_final(*table, key)));
            if found != expected {
                return Err(format!(
                    "shard {shard}: {closing:?} is restored with {found:?}, and not with {expected:?}"
                ));
            }
            self.report.closed_periods_restored += u64::from(!found.is_empty());
        }
        Ok(())
    }
}
