//! What is rising now: the keys whose counts rose most in the last minutes, hours or days.
//!
//! This is Space-Saving (Metwally, Agrawal, El Abbadi 2005) over exact totals. The table knows every count, so a member
//! of the sketch needs no updates: its rise is its present count minus the lowest count that it had in the window.
//!
//! **Slices.** Time is divided into minutes. The present minute is the *open* slice. When an entry of another minute
//! comes, the slice is closed: its best members become a sorted list. Minutes are merged into hours, and hours into
//! days ("basic windows", Golab and others 2003). Slices follow each other in the order of the log, whatever their
//! times are.
//!
//! **The open slice.** It has *members*, each with bounds of its lowest count in the slice: `low` ≤ lowest ≤ `high`. A
//! key that is no member is only looked at when its count passes a multiple of `step`, which grows with the load. So
//! most increments cost one comparison. For every key that is no member, with the lowest count L in the slice, this
//! holds:
//!
//! ```text
//! count − L ≤ boundary + (count mod step)          (a)
//! ```
//!
//! - *The count rises, but passes no multiple of `step`*: both sides grow by the same number.
//! - *It passes one*: before, it had risen by `unseen` = boundary + (old mod step) at most. If that and the new rise
//!   together are not above `boundary`, (a) holds. Otherwise the key becomes a member, with `low` = old − unseen.
//! - *It falls*: count − L shrinks by as much, and what is left of (a) does not grow. Members note the new lowest
//!   count.
//! - *There are too many members*: `boundary` becomes the middle one of their rises, and all members that rose no more
//!   leave. For those (a) holds. `boundary` never sinks. `step` is an eighth of what it will be at the end of the
//!   minute if the load goes on, and never more than half of what it is.
//!
//! So a key that is no member rose by at most `boundary` + `step` − 1. This is the *floor* of the slice. A key that
//! does not exist counts as 0, and a delete is a change to 0.
//!
//! **Merging** goes from the newest slice to the oldest. A slice that has a key can lower the bounds of its lowest
//! count. In a slice that does not have it, the key rose by at most the floor, so `low` is lowered by that. Floors add
//! up: a key in none of the slices rose by at most their sum. Because slices keep counts and not rises, it hardly
//! matters if some of them lack a key.
//!
//! **Replicas** have the same slices, because everything here depends on log entries alone, and never on the order of a
//! hash table: keys with equal rises stay or leave together. Merging and packing are done later, in steps (`deferred`),
//! but with the same result.

mod checkpoint;
mod deferred;
mod dips;
mod divide;
mod packed;
mod read;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::rc::Rc;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::table::{EntryRef, MemberHashes, Table};
use super::work::MEMBER_WORK;
use deferred::{PendingMerges, SEQUENTIAL_PER_UNIT};
use divide::Division;
use dkc_mutant::mutant;
use dkc_types::ids::{KeyHash, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::TREND_SPANS as SPANS;
#[cfg(any(test, feature = "sim"))]
pub use packed::take_members_read;
use packed::{KeyList, Members};
use read::Reader;
pub use read::{TrendRead, TrendStep};

/// An entry that is earlier than the one before by at most this many seconds counts as of the same time: leaders have
/// slightly different clocks.
const CLOCK_SKEW_SECONDS: u64 = 60;
/// A closed slice has this part of the members of an open one.
const CLOSED_DIVISOR: usize = 4;
/// Which part of the boundary at the end of a minute `step` should be.
const STEP_DIVISOR: u64 = 8;
/// No counts differ in a higher bit than this, except for the sign.
const NO_STEP: u32 = 63;

/// Windows are exact up to this many different keys in a cluster.
const EXACT_KEYS: usize = 1_024;
/// Members that a closed slice may have, however many shards there are.
const CLOSED_MEMBERS_MIN: usize = 32;

/// Members of the open slice in each of this many shards. A closed slice has room for the shard's share of
/// [`EXACT_KEYS`], and for four standard deviations more.
pub(super) fn members_per_shard(shards: usize) -> usize {
    let mean = EXACT_KEYS / shards.max(1);
    CLOSED_DIVISOR * (mean + 4 * mean.isqrt() + 2).clamp(CLOSED_MEMBERS_MIN, EXACT_KEYS)
}

/// A key with bounds of the lowest count that it had in a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SliceMember {
    key: MemberHashes,
    low: i64,
    high: i64,
}

/// A slice that is over.
#[derive(Clone)]
struct ClosedSlice {
    start: UnixSeconds,
    /// The sum of all counts at its beginning.
    sum_before: i128,
    /// Keys that are no members rose by at most this.
    floor: u64,
    /// In ascending order.
    members: Members,
}

/// The present minute.
#[derive(Clone)]
struct OpenSlice {
    start: UnixSeconds,
    sum_before: i128,
    members: Rc<HashTable<SliceMember>>,
    boundary: u64,
}

/// Closed slices of one length, the oldest first.
#[derive(Clone, Default)]
struct Ring {
    slices: VecDeque<ClosedSlice>,
    /// How many of them, the oldest ones, are also part of a longer slice.
    merged: usize,
    /// Whether there were older ones.
    has_dropped: bool,
}

/// The keys of a shard that rose most in a window of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrendingTop {
    /// Highest rise first, ties in ascending byte order.
    pub keys: PackedKeys,
    /// By how much each rose, at least.
    pub rises: Vec<i64>,
    /// It may have risen by this much more.
    pub errors: Vec<u64>,
    /// All other keys rose by at most this.
    pub unlisted_max: u64,
    /// When the window begins. Later than asked for if less is known.
    pub since: UnixSeconds,
    /// By how much the sum of all counts changed.
    pub total: i128,
}

/// The sketch of one table of counters. A clone shares the slices, and copies them on write.
#[derive(Clone)]
pub(super) struct Trending {
    /// Members of the open slice, at most.
    members_max: usize,
    /// `None` until the first entry with a time.
    open: Option<OpenSlice>,
    /// The open slice looks at changes above this bit: log2 of `step`.
    step_bits: u32,
    rings: Rc<[Ring; SPANS.len()]>,
    /// The keys of the members in `rings`.
    keys: KeyList,
    /// Whether there were counts before the first slice.
    has_past: bool,
    /// The lowest count that any key has ever had, if below 0.
    lowest: i64,
    /// The time of the last entry.
    second: UnixSeconds,
    /// Memory of the closed slices.
    closed_bytes: usize,
    /// During the replay of a checkpoint nothing is noted, because the state at its end replaces all this.
    is_paused: bool,
    /// The merges that are not finished.
    pending: Option<Box<PendingMerges>>,
    /// The read that is under way.
    reader: Reader,
    /// Set from a split until the child has taken its share.
    division: Option<Division>,
    /// Whether `keys` may have keys of dropped slices or of other shards.
    has_unused_keys: bool,
    /// For [`Trending::take_work`].
    work: usize,
}

/// How a key changed in a window.
#[derive(Clone)]
struct Risen {
    key: MemberHashes,
    entry_ref: Option<EntryRef>,
    low: i64,
    high: i64,
    /// At least.
    rise: u64,
    /// At most.
    rise_max: u64,
}

/// When the minute of a time began.
fn minute_of(time: UnixSeconds) -> UnixSeconds {
    UnixSeconds(time.0 - time.0 % SPANS[0].0)
}

/// The difference of two counts; 0 if the second one is higher.
fn rise(count: i64, from: i64) -> u64 {
    if count > from { count.wrapping_sub(from) as u64 } else { 0 }
}

impl Trending {
    pub(super) fn new(members_max: usize) -> Trending {
        Trending {
            members_max: members_max.max(CLOSED_DIVISOR),
            open: None,
            step_bits: NO_STEP,
            rings: Default::default(),
            keys: KeyList::default(),
            has_past: false,
            lowest: 0,
            second: UnixSeconds(0),
            closed_bytes: 0,
            is_paused: false,
            pending: None,
            reader: Reader::default(),
            division: None,
            has_unused_keys: false,
            work: 0,
        }
    }

    /// The sketch of a table that is being restored. It notes nothing until [`Trending::resume`].
    pub(super) fn paused(members_max: usize, lowest: i64) -> Trending {
        Trending { lowest, is_paused: true, ..Trending::new(members_max) }
    }

    /// Notes changes from now on. `lowest` is the lowest count that a key has had meanwhile.
    pub(super) fn resume(&mut self, lowest: i64) {
        self.is_paused = false;
        self.lowest = self.lowest.min(lowest);
    }

    /// Drops all slices, and begins a new one at the time of the last entry. A paused sketch has no slices, and the one
    /// that replaces it has seen the reset.
    pub(super) fn reset(&mut self, table: &Table) {
        if self.open.is_some() && !mutant!("windows-not-reset") {
            let second = self.second;
            *self = Trending { lowest: self.lowest, ..Trending::new(self.members_max) };
            self.begin_entry(table, second);
        }
    }

    /// The lowest count that any key has ever had, if below 0.
    pub(super) fn lowest(&self) -> i64 {
        self.lowest
    }

    /// Whether a change of a count may have to be noted. This is the check on the hot path before
    /// [`Trending::changed`].
    #[inline]
    pub(super) fn concerns(&self, old: i64, new: i64) -> bool {
        self.concerns_open_slice(old, new) || self.needs_old_counts()
    }

    /// Whether a merge or a read needs the counts of an earlier moment.
    #[inline]
    fn needs_old_counts(&self) -> bool {
        self.is_merging() | self.reader.is_set()
    }

    #[inline]
    fn concerns_open_slice(&self, old: i64, new: i64) -> bool {
        new < old || (old ^ new) >> self.step_bits != 0 && !self.is_within_boundary(new)
    }

    /// Whether a key with this count cannot have risen by more than the boundary. That holds for most keys while counts
    /// are low.
    #[inline]
    fn is_within_boundary(&self, count: i64) -> bool {
        self.open.as_ref().is_some_and(|open| rise(count, self.lowest) <= open.boundary)
    }

    /// An entry of this time begins. May close the open slice.
    pub(super) fn begin_entry(&mut self, table: &Table, time: UnixSeconds) {
        let is_skewed = time < self.second && self.second.0 - time.0 <= CLOCK_SKEW_SECONDS;
        self.second = if is_skewed { self.second } else { time };
        let start = minute_of(self.second);
        if self.is_paused || self.open.as_ref().is_some_and(|open| minute_of(open.start) == start) {
            return;
        }

        self.take_share();
        match self.open.take() {
            Some(open) => self.close(table, &open),
            None => self.has_past = table.len() > 0,
        }

        let sum_before = table.totals().sum;
        // Without knowledge of what was before, the first slice begins with its first entry.
        let is_first = self.rings[0].slices.is_empty() && self.has_past;
        let start = if is_first { self.second } else { start };
        self.open = Some(OpenSlice { start, sum_before, members: Rc::default(), boundary: 0 });
        self.step_bits = 0;
    }

    /// Like [`Trending::changed`], for a new key.
    #[cold]
    pub(super) fn created(&mut self, table: &Table, hash: KeyHash, key: &[u8], count: i64) {
        if self.reader.is_set() {
            self.save_for_read(table, table.member_hashes(hash, key), key, None);
            // A dropped read is noticed only now. Replicas without that read would not get here.
            if !self.concerns(0, count) && !mutant!("dropped-reads-change-trends") {
                return;
            }
        }
        self.changed(table, hash, key, 0, count);
    }

    /// Notes that the count of a key has changed. A key without an entry counts as 0.
    #[cold]
    pub(super) fn changed(&mut self, table: &Table, hash: KeyHash, key: &[u8], old: i64, new: i64) {
        self.take_share();
        if self.needs_old_counts() {
            let hashes = table.member_hashes(hash, key);
            self.save_for_read(table, hashes, key, Some(old));
            self.save_old_count(table, hashes, old);
            if !self.concerns_open_slice(old, new) {
                return;
            }
        }

        self.lowest = self.lowest.min(new);
        let Some(open) = self.open.as_mut() else { return };
        if self.is_paused {
            return;
        }

        // A fall matters only for a member, whose lowest count may be new. For other keys (a) still holds.
        if new < old {
            let key = table.member_hashes(hash, key);
            let known = open.members_mut(&mut self.work).find_mut(key.second(), |member| member.key == key);
            if let Some(member) = known
                && !mutant!("falls-not-noted-in-slices")
            {
                member.low = member.low.min(new);
                member.high = member.high.min(new);
            }
            return;
        }

        // By (a), the key may have risen by `unseen` already. It becomes a member only if that and the new rise
        // together are above the boundary.
        let below_step = old as u64 & ((1 << self.step_bits) - 1);
        let unseen = open.boundary.saturating_add(below_step).min(rise(old, self.lowest));
        // This check comes before the key is hashed, because it ends most calls while many new keys come.
        if unseen.saturating_add(rise(new, old)) <= open.boundary {
            return;
        }

        let unseen = if mutant!("slices-forget-what-they-missed") { 0 } else { unseen };
        let key = table.member_hashes(hash, key);
        let same = |member: &SliceMember| member.key == key;
        let members = open.members_mut(&mut self.work);
        if let Entry::Vacant(place) = members.entry(key.second(), same, |member| member.key.second()) {
            place.insert(SliceMember { key, low: old.wrapping_sub(unseen as i64), high: old });
            self.work += 1;
            if open.members.len() > self.members_max {
                self.work += open.members.len() * MEMBER_WORK;
                open.drop_members(table);
                self.step_bits = self.step_bits.max(open.step_bits(self.second));
            }
        }
    }

    /// Closes a slice, and begins to merge closed ones into a longer one where that is due.
    fn close(&mut self, table: &Table, open: &OpenSlice) {
        let (members, floor) = open.best(table, self.step_bits, self.members_max / CLOSED_DIVISOR);
        let members = Members::Plain(members.into());
        let minute = ClosedSlice { start: open.start, sum_before: open.sum_before, floor, members };
        self.work += open.members.len();
        self.step_bits = NO_STEP;
        self.push_slice(0, minute);

        // The last hour has left work only if the clock has jumped, or if no background work has run.
        if self.due_merge(1).is_some() {
            while self.is_merging() || self.has_unused_keys {
                self.run_step(table);
            }
            self.has_unused_keys = true;
        }

        // The rings change now. Only the members and the floor of the longer slice come later.
        for ring in 1..SPANS.len() {
            let Some(longer) = self.due_merge(ring) else { break };
            self.begin_merge(ring);
            Rc::make_mut(&mut self.rings)[ring - 1].merge_all(SPANS[ring - 1].1);
            self.push_slice(ring, longer);
        }
        Rc::make_mut(&mut self.rings)[SPANS.len() - 1].merge_all(SPANS[SPANS.len() - 1].1);
        self.count_closed_bytes();
    }

    /// The next slice of a ring, still without members, if the shorter slices are due to be merged into it.
    fn due_merge(&self, ring: usize) -> Option<ClosedSlice> {
        let shorter = &self.rings[ring - 1];
        let &ClosedSlice { start, sum_before, .. } = shorter.slices.get(shorter.merged)?;
        let is_over = start.0 / SPANS[ring].0 != self.second.0 / SPANS[ring].0;
        // Clocks that jump make more slices than there is time.
        let is_full = shorter.slices.len() - shorter.merged >= SPANS[ring - 1].1;
        (is_over || is_full).then_some(ClosedSlice { start, sum_before, floor: 0, members: Members::Merging })
    }

    fn push_slice(&mut self, ring: usize, slice: ClosedSlice) {
        self.pack_newest(ring);
        Rc::make_mut(&mut self.rings)[ring].slices.push_back(slice);
    }

    fn count_closed_bytes(&mut self) {
        self.closed_bytes = self.keys.heap_bytes() + self.rings.iter().map(Ring::heap_bytes).sum::<usize>();
    }

    /// Bytes allocated.
    pub(super) fn memory_bytes(&self) -> usize {
        let pending_bytes = self.pending.as_ref().map_or(0, |pending| pending.heap_bytes());
        self.closed_bytes + pending_bytes + self.open.as_ref().map_or(0, |open| open.members.allocation_size())
    }
}

impl OpenSlice {
    /// Keys that are no members rose by at most this.
    fn floor(&self, step_bits: u32) -> u64 {
        self.boundary.saturating_add((1 << step_bits) - 1)
    }

    /// Log2 of the `step` that suits the boundary, if this is the time. The load will probably go on until the minute
    /// is over, so `step` is a part of the boundary at that time. Otherwise a minute would look at most increments for
    /// a while.
    fn step_bits(&self, now: UnixSeconds) -> u32 {
        let seconds = SPANS[0].0 - self.start.0 % SPANS[0].0;
        let gone = 1 + now.0.saturating_sub(self.start.0);
        let at_end = u128::from(self.boundary) * u128::from(seconds.max(gone)) / u128::from(gone);
        let step = u64::try_from(at_end / u128::from(STEP_DIVISOR)).unwrap_or(u64::MAX);
        step.clamp(1, (self.boundary / 2).max(1)).ilog2()
    }

    /// The members, to change them. They are copied first if a checkpoint shares them, which adds to `work`.
    fn members_mut(&mut self, work: &mut usize) -> &mut HashTable<SliceMember> {
        if Rc::strong_count(&self.members) > 1 {
            *work += self.members.len() / SEQUENTIAL_PER_UNIT;
        }
        Rc::make_mut(&mut self.members)
    }

    /// How each member changed, in no particular order.
    fn risen(&self, table: &Table) -> Vec<Risen> {
        let keys: Vec<MemberHashes> = self.members.iter().map(|member| member.key).collect();
        let risen = |(&SliceMember { key, low, high }, entry_ref): (&SliceMember, Option<EntryRef>)| {
            let count = entry_ref.map_or(0, |entry_ref| table.entry(entry_ref).count);
            Risen { key, entry_ref, low, high, rise: rise(count, high), rise_max: rise(count, low) }
        };
        self.members.iter().zip(table.look_up(&keys)).map(risen).collect()
    }

    /// Like [`best`]. Looks up no count if there is room for all members.
    fn best(&self, table: &Table, step_bits: u32, members_max: usize) -> (Vec<SliceMember>, u64) {
        if self.members.len() > members_max {
            return best(self.risen(table), self.floor(step_bits), members_max);
        }
        (self.sorted_members(), self.floor(step_bits))
    }

    fn sorted_members(&self) -> Vec<SliceMember> {
        let mut members: Vec<SliceMember> = self.members.iter().copied().collect();
        members.sort_unstable();
        members
    }

    /// Drops the members that rose least, about half of them.
    // `cargo xtask instructions --turns` looks for its name in profiles.
    #[inline(never)]
    fn drop_members(&mut self, table: &Table) {
        let mut risen = self.risen(table);
        let half = risen.len() / 2;
        let (_, middle, _) = risen.select_nth_unstable_by_key(half, |one| one.rise_max);
        self.boundary = self.boundary.max(middle.rise_max);

        let members = Rc::make_mut(&mut self.members);
        members.clear();
        for one in risen.iter().filter(|one| one.rise_max > self.boundary) {
            members.insert_unique(one.key.second(), one.member(), |member| member.key.second());
        }
    }
}

impl Risen {
    fn member(&self) -> SliceMember {
        SliceMember { key: self.key, low: self.low, high: self.high }
    }
}

/// Keeps the `keys_max` keys that may have risen most. Ties are broken in any way.
fn keep_highest(risen: &mut Vec<Risen>, keys_max: usize) {
    if risen.len() > keys_max {
        risen.select_nth_unstable_by_key(keys_max, |one| Reverse(one.rise_max));
        risen.truncate(keys_max);
    }
}

/// At most `members_max` members that rose most, in ascending order, and the floor of the other keys.
fn best(mut risen: Vec<Risen>, mut floor: u64, members_max: usize) -> (Vec<SliceMember>, u64) {
    if risen.len() > members_max {
        let (_, highest_left, _) = risen.select_nth_unstable_by_key(members_max, |one| Reverse(one.rise_max));
        let highest_left = highest_left.rise_max;
        risen.retain(|one| one.rise_max > highest_left);
        floor = if mutant!("floors-without-dropped-members") { floor } else { floor.max(highest_left) };
    }
    let mut members: Vec<SliceMember> = risen.iter().map(Risen::member).collect();
    members.sort_unstable();
    (members, floor)
}

impl Ring {
    /// Marks all slices as merged into a longer one, and deletes the oldest if there are more than `kept`.
    fn merge_all(&mut self, kept: usize) {
        let dropped = self.slices.len().saturating_sub(kept);
        self.slices.drain(..dropped);
        self.has_dropped |= dropped > 0;
        self.merged = self.slices.len();
    }

    fn heap_bytes(&self) -> usize {
        let members: usize = self.slices.iter().map(|slice| slice.members.heap_bytes()).sum();
        members + self.slices.capacity() * size_of::<ClosedSlice>()
    }
}

/// Slices that are merged, from the newest to the oldest.
#[derive(Default)]
struct Merge {
    keys: HashTable<MergedKey>,
    /// The sum of the floors.
    floors: u128,
    members_added: usize,
}

struct MergedKey {
    key: MemberHashes,
    /// Bounds of its lowest count, as far as the slices that have the key tell.
    low: i128,
    high: i64,
    /// The sum of the floors of slices that do not have it.
    unseen: u128,
    /// [`Merge::floors`] when a slice last had the key, including that slice.
    floors: u128,
}

impl Merge {
    /// The work of the slices so far, and of [`Merge::finish`].
    fn work(&self) -> usize {
        1 + self.members_added / 2 + self.keys.len()
    }

    /// Adds a slice that was before all others so far.
    fn add(&mut self, floor: u64, members: impl Iterator<Item = SliceMember>) {
        let before = self.floors;
        let after = self.floors + u128::from(floor);
        for SliceMember { key, low, high } in members {
            self.members_added += 1;
            match self.keys.entry(key.second(), |known| known.key == key, |known| known.key.second()) {
                Entry::Occupied(mut known) => {
                    let known = known.get_mut();
                    known.lacks(before);
                    known.low = known.low.min(i128::from(low));
                    known.high = known.high.min(high);
                    known.floors = after;
                }
                Entry::Vacant(place) => {
                    place.insert(MergedKey { key, low: i128::from(low), high, unseen: before, floors: after });
                }
            }
        }
        self.floors = after;
    }

    /// How each key changed, in no particular order, and by how much all others rose at most. `old_count` returns the
    /// count at the end of the newest slice, if that is not the present one.
    fn finish(
        mut self,
        table: &Table,
        lowest: i64,
        old_count: impl Fn(MemberHashes) -> Option<i64>,
    ) -> (Vec<Risen>, u64) {
        self.keys.iter_mut().for_each(|known| known.lacks(self.floors));
        let merged: Vec<MergedKey> = self.keys.drain().collect();
        let keys: Vec<MemberHashes> = merged.iter().map(|known| known.key).collect();
        let found = table.look_up(&keys);
        let risen = merged.iter().zip(found).map(|(known, entry_ref)| {
            let present = entry_ref.map_or(0, |entry_ref| table.entry(entry_ref).count);
            let count = old_count(known.key).unwrap_or(present);
            let low = known.low.min(i128::from(count) - known.unseen as i128).max(i128::from(lowest)) as i64;
            let high = known.high.min(count);
            Risen { key: known.key, entry_ref, low, high, rise: rise(count, high), rise_max: rise(count, low) }
        });
        (risen.collect(), u64::try_from(self.floors).unwrap_or(u64::MAX))
    }
}

impl MergedKey {
    /// The slices that were added since the last one with the key do not have it.
    fn lacks(&mut self, floors: u128) {
        let missed = floors - self.floors;
        self.unseen += missed;
        self.low -= missed as i128;
    }
}
