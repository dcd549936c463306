//! The work that a sketch defers, and does in bounded steps. All tables close a slice at the same time, so doing it at
//! once would stall the store.
//!
//! | step | deferred by | until then |
//! |---|---|---|
//! | take the child's share | a split | both children refer to the slices of their parent |
//! | pack a slice | the end of a minute or of a merge | its members are a plain list |
//! | merge a range of keys | the end of an hour or a day | the longer slice has its place in the ring, but no members |
//! | forget unused keys | a merge or a split | they stay in the list of keys |
//!
//! **No result depends on when the steps run**, so replicas need not run them at the same entries. A merge needs the
//! counts at the end of its hour. Until it is finished, the first change of each key therefore saves the old count
//! (copy-on-write). A read that needs the longer slice meanwhile does the steps of the merge first.

use std::rc::Rc;

use hashbrown::HashTable;

use super::packed::{Members, ReadPosition};
use super::{CLOSED_DIVISOR, KeyList, Merge, Risen, Trending, best, keep_highest};
use crate::table::{MemberHashes, Table};
use dkc_mutant::mutant;

/// A step of a merge reads at most this many members of each slice.
const STEP_MEMBERS_MAX: usize = 16;
/// In a small sketch, a step reads this fraction of the members of the open slice.
const STEP_MEMBERS_DIVISOR: usize = 32;
/// A merge saves this many old counts for each of those members before it does a step by itself.
const OLD_COUNTS_PER_STEP_MEMBER: usize = 16;
/// Copying, packing or comparing this many members or keys in sequence is one unit of work.
pub(super) const SEQUENTIAL_PER_UNIT: usize = 8;

/// The merges that were due at the end of one minute, and are not finished.
#[derive(Clone)]
pub(super) struct PendingMerges {
    /// The one that makes an hour, and then the one that makes a day.
    merges: Vec<PendingMerge>,
    /// [`Trending::lowest`] at that time.
    lowest: i64,
    /// The counts at that time of the keys that have changed since.
    old_counts: HashTable<(MemberHashes, i64)>,
}

/// A merge that goes through the keys in ascending order, in all slices at once.
#[derive(Clone)]
struct PendingMerge {
    /// The ring whose newest slice it makes.
    ring: usize,
    /// The newest first.
    sources: Vec<Source>,
    /// The keys that rose most so far: one more than the slice has room for, because that one decides the floor.
    highest: Vec<Risen>,
}

/// A slice that is being merged.
#[derive(Clone)]
pub(super) struct Source {
    floor: u64,
    members: Members,
    position: ReadPosition,
}

impl Source {
    pub(super) fn new(floor: u64, members: Members) -> Source {
        Source { floor, members, position: ReadPosition::default() }
    }
}

impl Trending {
    /// Whether [`Trending::run_step`] has work.
    pub(crate) fn has_deferred_work(&self) -> bool {
        self.division.is_some() || self.is_merging() || self.has_unused_keys || self.ring_to_pack().is_some()
    }

    /// Whether a merge is not finished.
    #[inline]
    pub(crate) fn is_merging(&self) -> bool {
        self.pending.is_some()
    }

    /// Does one step of the deferred work, if there is any.
    pub(crate) fn run_step(&mut self, table: &Table) {
        if self.division.is_some() {
            self.take_share();
        } else if self.is_merging() {
            self.merge_step(table);
        } else if let Some(ring) = self.ring_to_pack() {
            self.pack_newest(ring);
        } else if self.has_unused_keys {
            self.forget_unused_keys();
        }
        self.count_closed_bytes();
    }

    /// The work since the last call. A unit takes about as long as an increment in a batch.
    pub(crate) fn take_work(&mut self) -> usize {
        std::mem::take(&mut self.work)
    }

    pub(super) fn finish_merges(&mut self, table: &Table) {
        while self.is_merging() {
            self.run_step(table);
        }
    }

    /// Begins to merge the unmerged slices of the ring before `ring` into the next slice of `ring`.
    pub(super) fn begin_merge(&mut self, ring: usize) {
        let shorter = &self.rings[ring - 1];
        let unmerged = shorter.slices.range(shorter.merged..).rev();
        let sources = unmerged.map(|slice| Source::new(slice.floor, slice.members.clone()));
        let merge = PendingMerge { ring, sources: sources.collect(), highest: Vec::new() };
        self.work += merge.sources.len();

        let lowest = self.lowest;
        let begin = || Box::new(PendingMerges { merges: Vec::new(), lowest, old_counts: HashTable::new() });
        self.pending.get_or_insert_with(begin).merges.push(merge);
    }

    /// Saves the count that a key had before a change, if a merge may need it.
    pub(super) fn save_old_count(&mut self, table: &Table, key: MemberHashes, old: i64) {
        let counts_per_step = OLD_COUNTS_PER_STEP_MEMBER * self.step_members();
        let Some(pending) = self.pending.as_mut() else { return };
        if mutant!("merges-read-later-counts") || pending.old_count(key).is_some() {
            return;
        }
        pending.old_counts.insert_unique(key.second(), (key, old), |(key, _)| key.second());
        self.work += 1;

        // A merge has a bounded number of steps, so this bounds the old counts even if no background work runs.
        if pending.old_counts.len().is_multiple_of(counts_per_step) {
            self.run_step(table);
        }
    }

    /// How many members of each slice a step of a merge reads. Small sketches take several steps, too, so that the
    /// simulator sees unfinished merges.
    fn step_members(&self) -> usize {
        (self.members_max / STEP_MEMBERS_DIVISOR).clamp(1, STEP_MEMBERS_MAX)
    }

    /// Merges the next range of keys.
    fn merge_step(&mut self, table: &Table) {
        let step_members = self.step_members();
        let members_max = self.members_max / CLOSED_DIVISOR;
        let Some(pending) = &mut self.pending else { return };

        // Each key is in one range, so its result is final. Only the highest results can become members.
        let (range, last_key) = next_range(&mut pending.merges[0].sources, &self.keys, step_members);
        self.work += range.work();
        let (mut risen, floor) = range.finish(table, pending.lowest, |key| pending.old_count(key));
        let merge = &mut pending.merges[0];
        risen.append(&mut merge.highest);
        keep_highest(&mut risen, members_max + 1);
        if last_key.is_some() {
            risen.shrink_to_fit();
            merge.highest = risen;
            return;
        }

        // The new hour is also the newest source of the day that ends with it.
        let (members, floor) = best(risen, floor, members_max);
        let members = Members::Plain(members.into());
        let ring = pending.merges.remove(0).ring;
        match pending.merges.first_mut() {
            Some(day) => day.sources[0] = Source::new(floor, members.clone()),
            None => self.pending = None,
        }
        let slice = Rc::make_mut(&mut self.rings)[ring].slices.back_mut().expect("the merge has reserved its place");
        slice.floor = floor;
        slice.members = members;
    }

    /// A ring whose newest slice is not packed. Older slices always are.
    fn ring_to_pack(&self) -> Option<usize> {
        self.rings.iter().position(|ring| ring.slices.back().is_some_and(|slice| slice.members.is_plain()))
    }

    /// Packs the newest slice of a ring, unless it is packed.
    pub(super) fn pack_newest(&mut self, ring: usize) {
        let newest = Rc::make_mut(&mut self.rings)[ring].slices.back_mut();
        let Some(slice) = newest.filter(|slice| slice.members.is_plain()) else { return };
        let members: Vec<_> = self.keys.unpack(&slice.members).collect();
        self.work += (members.len() + self.keys.len()) / SEQUENTIAL_PER_UNIT;
        slice.members = self.keys.pack(&[members]).remove(0);
    }

    /// Forgets the keys of dropped slices and of other shards. That renumbers the keys, so no merge may be under way.
    fn forget_unused_keys(&mut self) {
        let slices = Rc::make_mut(&mut self.rings).iter_mut().flat_map(|ring| &mut ring.slices);
        self.work += self.keys.compact(slices.map(|slice| &mut slice.members).collect()) / SEQUENTIAL_PER_UNIT;
        self.has_unused_keys = false;
    }
}

impl PendingMerges {
    fn old_count(&self, key: MemberHashes) -> Option<i64> {
        self.old_counts.find(key.second(), |(known, _)| *known == key).map(|(_, count)| *count)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let bytes = |merge: &PendingMerge| size_of_val(&merge.sources[..]) + size_of_val(&merge.highest[..]);
        self.old_counts.allocation_size() + self.merges.iter().map(bytes).sum::<usize>()
    }
}

/// Reads the next range of keys, which has at most `step_members` members of each slice. Also returns its last key;
/// `None` if it is the last range.
pub(super) fn next_range(sources: &mut [Source], keys: &KeyList, step_members: usize) -> (Merge, Option<MemberHashes>) {
    // The highest key is the last one. But a damaged order must not keep the merge from advancing.
    let limit = |source: &Source| {
        let mut position = source.position;
        let mut rest = std::iter::from_fn(|| keys.read(&source.members, &mut position));
        let highest = rest.by_ref().take(step_members).map(|member| member.key).max();
        rest.next().and(highest)
    };
    let last_key = sources.iter().filter_map(limit).min();

    let mut range = Merge::default();
    for Source { floor, members, position } in sources {
        let next_in_range = || {
            let mut after = *position;
            let member = keys.read(members, &mut after)?;
            last_key.is_none_or(|last_key| member.key <= last_key).then(|| {
                *position = after;
                member
            })
        };
        range.add(*floor, std::iter::from_fn(next_in_range));
    }
    (range, last_key)
}
