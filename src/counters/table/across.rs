//! Looks one key up in many tables, as a series does. The lookups overlap like those of a batch.

use super::{Lookups, Table};
use crate::Counters;
use dkc_types::ids::KeyHash;

impl Counters {
    /// The count of a key in each of the tables. Faster than calling [`Counters::count`] for each.
    #[must_use]
    pub fn count_in_each(tables: &[&Counters], hash: KeyHash, key: &[u8]) -> Vec<Option<i64>> {
        let table = |number: usize| &tables[number].table;
        let locate = |number| table(number).locate(hash, || table(number).shared.hashing.secret_hash(key));
        let mut counts = Vec::with_capacity(tables.len());
        let mut lookups = Lookups::of(tables.len());
        for step in lookups.steps() {
            if let Some(number) = Table::look_ahead_in(table, &mut lookups, step, locate) {
                let entry_ref = table(number).finish(lookups.probe(number), hash, key);
                counts.push(entry_ref.map(|entry_ref| table(number).entry(entry_ref).count));
            }
        }
        counts
    }
}
