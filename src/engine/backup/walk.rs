//! The order of the range reads that cover a cluster.
//!
//! ```text
//! range (one shard, as of its first reply)   table 0: first hash … last hash │ next table: first hash … last hash │ …
//! ```
//!
//! Each reply names the next hash, and the next table that its shard has. So empty tables cost nothing. If a shard is
//! split meanwhile, the range stays the same, and the reads go on in both halves.
//!
//! Each key is covered by one linearizable read. So it gets a count that it had at some moment during the walk.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeInclusive};

use super::content::{Block, Freshness, Range, Table};
use dkc_mutant::mutant;
use dkc_types::ids::{HashRange, KeyHash, NamespaceId};
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::session::SavedName;
use dkc_wire::calls::backups::{RangePosition, RangeReply, ReadRange};

/// A reply does not continue a backup or a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server's reply does not fit the request")]
pub struct BadReply;

/// The result of one range read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The range that begins with this read, if any. It has no time.
    pub range: Option<Range>,
    /// The keys. There may be none.
    pub block: Block,
}

/// A walk over all hashes of some tables.
#[derive(Clone, Debug)]
pub struct Walk {
    tables: RangeInclusive<TableKey>,
    request: Option<ReadRange>,
    /// The hashes of the present range. `None` before its first reply.
    range: Option<HashRange>,
    /// The lowest table after the present one that a shard of the range has reported.
    next_table: Option<TableKey>,
    /// Whether it was split: then it ends with the present range.
    is_split: bool,
    /// The table of that range with which the next walk begins.
    end_table: Option<TableKey>,
}

impl Walk {
    /// A walk over all keys of a cluster.
    #[must_use]
    pub fn everything() -> Walk {
        Walk::new(TableKey::DEFAULT..=TableKey { namespace: NamespaceId(u32::MAX), period: u64::MAX }, Vec::new())
    }

    /// A walk over the keys of these tables that begin with a prefix.
    #[must_use]
    pub fn new(tables: RangeInclusive<TableKey>, prefix: Vec<u8>) -> Walk {
        let request = Some(ReadRange {
            table: (*tables.start()).into(),
            from: RangePosition::default(),
            prefix,
            omits_held_back: true,
        });
        Walk { tables, request, range: None, next_table: None, is_split: false, end_table: None }
    }

    /// Includes the expired keys that are held back after a jump of the clock.
    #[must_use]
    pub fn with_held_back(mut self) -> Walk {
        self.request.iter_mut().for_each(|request| request.omits_held_back = false);
        self
    }

    /// The next request. `None` at the end.
    #[must_use]
    pub fn request(&self) -> Option<&ReadRange> {
        self.request.as_ref()
    }

    /// Takes the reply to [`Walk::request`].
    ///
    /// # Errors
    /// With this reply, the walk would leave out hashes or never end.
    pub fn advance(&mut self, reply: RangeReply) -> Result<Step, BadReply> {
        let request = self.request.as_mut().ok_or(BadReply)?;
        let hashes = self.range.unwrap_or(HashRange { first: request.from.hash, last: reply.last_hash });
        let HashRange { first, last } = hashes;
        let advances = (request.from.hash..=last).contains(&reply.last_hash)
            && reply.next.as_ref().is_none_or(|next| *next > request.from && next.hash <= reply.last_hash)
            && reply.next_table.is_none_or(|next| next > request.table);
        if !advances {
            return Err(BadReply);
        }

        let freshness = Freshness::of_applied(reply.applied, None);
        let is_new = self.range.replace(hashes).is_none();
        let range = is_new.then(|| Range { first, last, shard: reply.shard, freshness, ..Range::default() });
        let TableKey { namespace, period } = request.table.into();
        let scope = PartScope {
            namespace,
            periods: reply.periods,
            period,
            metering: reply.metering,
            is_one_shard: reply.is_one_shard,
        };
        let block = Block {
            table: Table { scope, cleared: reply.cleared },
            keys: reply.keys,
            counts: reply.counts,
            deadlines: reply.deadlines,
        };

        let is_own = |next: &TableKey| self.tables.contains(next) && self.end_table.is_none_or(|end| *next < end);
        let next_table = reply.next_table.map(TableKey::from).filter(is_own);
        self.next_table = self.next_table.into_iter().chain(next_table).min();

        // The next read continues this table, or begins the next table of the range, or begins the next range.
        let after = |hash: KeyHash| hash.0.checked_add(1).map(|next| RangePosition::at(KeyHash(next)));
        if let Some(next) = reply.next.or(after(reply.last_hash).filter(|next| next.hash <= last)) {
            request.from = next;
        } else if let Some(table) = self.next_table.take() {
            request.table = table.into();
            request.from = RangePosition::at(first);
        } else if let Some(next) = after(last)
            && !self.is_split
        {
            request.table = (*self.tables.start()).into();
            request.from = next;
            self.range = None;
        } else {
            self.request = None;
        }
        Ok(Step { range, block })
    }

    /// Splits off walks that can run at the same time, in their order: one for the present range from each of these
    /// tables on, and one for the later ranges. `None` before the first reply of a range, and if this walk was split
    /// before.
    pub(super) fn split_off(&mut self, tables: &BTreeSet<TableKey>) -> Option<Vec<Walk>> {
        if self.is_split {
            return None;
        }
        let HashRange { first, last } = self.range?;
        let request = self.request.clone()?;
        let read = |table: TableKey, hash| {
            Some(ReadRange { table: table.into(), from: RangePosition::at(hash), ..request.clone() })
        };

        // Each walk of this range ends where the next one begins.
        let later = tables.range((Bound::Excluded(TableKey::from(request.table)), Bound::Unbounded));
        let starts: Vec<TableKey> = later.copied().filter(|table| self.tables.contains(table)).collect();
        self.is_split = true;
        self.end_table = starts.first().copied();
        self.next_table.take_if(|next| self.end_table.is_some_and(|end| *next >= end));
        let mut walks = Vec::new();
        for (position, &table) in starts.iter().enumerate() {
            let end_table = starts.get(position + 1).copied();
            walks.push(Walk { request: read(table, first), next_table: None, end_table, ..self.clone() });
        }

        if let Some(next) = last.0.checked_add(1) {
            let request = read(*self.tables.start(), KeyHash(next));
            walks.push(Walk { request, ..Walk::new(self.tables.clone(), Vec::new()) });
        }
        Some(walks)
    }
}

/// Compares the session names from before a walk with those after it, both in ascending order. A name stays closed only
/// if the same session was closed before. Any other job may have counted during the walk, which then has a part of its
/// counts.
pub fn mark_names_in_doubt(before: &[SavedName], after: &mut [SavedName]) {
    for saved in after {
        let earlier =
            before.binary_search_by(|earlier| earlier.name.cmp(&saved.name)).map(|position| &before[position]);
        let is_same = |earlier: &SavedName| {
            earlier.closed == saved.closed
                && (earlier.session == saved.session || mutant!("names-compared-by-progress"))
        };
        if !earlier.is_ok_and(is_same) && !mutant!("names-listed-only-after") {
            saved.closed = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::registry::{Registered, SessionRegistry};
    use dkc_types::ids::{FormatLevel, NameVersion, OpeningId, Sequence};

    #[test]
    fn a_reply_that_does_not_advance_is_refused() {
        let whole = RangeReply { last_hash: KeyHash(u64::MAX), ..RangeReply::default() };
        let same_hash = RangeReply { next: Some(RangePosition::default()), ..whole.clone() };
        let same_table = RangeReply { next_table: Some((NamespaceId::DEFAULT, 0)), ..whole };
        assert_eq!(
            [same_hash, same_table].map(|reply| Walk::everything().advance(reply)),
            [Err(BadReply), Err(BadReply)]
        );
    }

    #[test]
    fn a_job_that_may_have_counted_during_the_walk_is_in_doubt() {
        let mut registry = SessionRegistry::default();
        registry.raise_level(FormatLevel::NEWEST);
        let run = |registry: &mut SessionRegistry, name: &str, closes: bool| {
            let Registered::Opened { session, epoch, .. } = registry.open_named(name.as_bytes(), OpeningId(0), false)
            else {
                panic!("{name} was not opened")
            };
            if closes {
                registry.close_and_free_slot(session, epoch, Sequence(5), None);
            }
        };
        for (name, closes) in [("done", true), ("ends", false), ("open", false), ("reused", true), ("resumes", true)] {
            run(&mut registry, name, closes);
        }
        let before: Vec<SavedName> = registry.saved_names(&[]).collect();
        let Registered::NameVersion(version) = registry.forget(b"reused", NameVersion(0)) else { panic!("it exists") };
        registry.forget(b"reused", version);
        for (name, closes) in [("ends", true), ("new", true), ("reused", true), ("resumes", false)] {
            run(&mut registry, name, closes);
        }
        let mut after: Vec<SavedName> = registry.saved_names(&[]).collect();
        mark_names_in_doubt(&before, &mut after);
        let closed: Vec<&[u8]> =
            after.iter().filter(|saved| saved.closed.is_some()).map(|saved| &saved.name[..]).collect();
        assert_eq!((after.len(), closed), (6, vec![&b"done"[..]]));
    }

    #[test]
    fn jobs_that_are_wrongly_taken_for_done_are_noticed() {
        for mutant in ["names-listed-only-after", "names-compared-by-progress"] {
            dkc_testkit::mutant::assert_caught(mutant, a_job_that_may_have_counted_during_the_walk_is_in_doubt);
        }
    }
}
