//! The earlier periods of a series (`gateway/requests/series.rs`).

use crate::store::counting::CountingShard;
use crate::store::counting::namespaces::retention;
use crate::store::meta::cluster_clock::ClusterTime;
use dkc_counters::Counters;
use dkc_mutant::mutant;
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::{PartScope, TableKey};

impl CountingShard {
    /// Appends the count of each key in each of the `earlier` periods, which descend. Stops at the first period that is
    /// no longer kept. Keys have no deadlines in a namespace with periods.
    pub(crate) fn read_earlier(
        &self,
        clock: ClusterTime<'_>,
        scope: PartScope,
        keys: &PackedKeys,
        earlier: &[u64],
        counts: &mut Vec<Option<i64>>,
    ) {
        let hasher = scope.hasher(clock.cluster.map().routing_seed);
        let hashed: Vec<_> = keys.iter().map(|key| (hasher.hash(key), key)).collect();
        let periods = self.kept_periods(clock, scope, earlier);
        counts.reserve(periods.len() * keys.len());

        // Lookups are batched: those of one key across its periods, or else those of each period.
        if let [(hash, key)] = hashed[..] {
            let tables: Vec<&Counters> = periods.iter().copied().flatten().collect();
            let mut found = Counters::count_in_each(&tables, hash, key).into_iter();
            return counts.extend(periods.iter().map(|table| table.and_then(|_| found.next()?)));
        }
        for table in periods {
            match table {
                Some(counters) => counters.counts(&hashed, counts),
                None => counts.resize(counts.len() + keys.len(), None),
            }
        }
    }

    /// The counters of each period up to the first that is no longer kept. `None` where nothing was counted.
    fn kept_periods(&self, clock: ClusterTime<'_>, scope: PartScope, earlier: &[u64]) -> Vec<Option<&Counters>> {
        let (Some((periods, time)), Some(&oldest)) = (retention(clock, self, scope.namespace), earlier.last()) else {
            return Vec::new();
        };
        let mut kept = Vec::with_capacity(earlier.len());

        // One pass over the tables costs less than a search for each.
        let mut tables = self.tables.back_from(scope.table_key(), oldest).peekable();
        for &period in earlier {
            if self.tables.lacks(PartScope { period, ..scope }, periods, time) && !mutant!("series-pass-the-retention")
            {
                break;
            }
            let mut key = TableKey { namespace: scope.namespace, period };
            if mutant!("series-shifted") {
                key.period += 1;
            }
            while tables.next_if(|(newer, _)| *newer > key).is_some() {}
            kept.push(tables.next_if(|(next, _)| *next == key).map(|(_, table)| &table.counters));
        }
        kept
    }
}
