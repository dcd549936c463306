//! Top-k: finds the keys with the highest counts, exactly, for one comparison per increment.
//!
//! Space-Saving (Metwally, Agrawal, El Abbadi 2005) keeps a bounded set of candidates and has to estimate the earlier
//! count of a new candidate. Here the table knows every count, so a new candidate enters with its true count and
//! nothing is estimated. The set is a materialised view that is refilled from its base table (Yi et al., "Efficient
//! Maintenance of Materialized Top-k Views", ICDE 2003). It is derived from the table alone. Replicas may hold
//! different sets and still give equal answers.
//!
//! **Order.** Keys are ranked by the *pair* (count, key): higher counts first, equal counts by ascending key bytes.
//! Keys are distinct, so the order is total and strict. "Below" always refers to this order.
//!
//! **State.**
//! - `members`: the candidates, unordered. The table entry of a member has a flag. A member is identified by its two
//!   hashes and looked up among the flagged table entries. Its [`EntryRef`] is not stored, because that changes when
//!   counts are widened and pages are repacked or split. Members with equal hashes appear in the list once each.
//! - `admission`, `certification`: two boundaries, each a pair or minus infinity.
//! - `rebuild`: during a rebuild (a full table scan), the cursor up to which it has visited the table.
//! - `heads`: caches of the best members, for reads of different sizes. Each has a boundary of its own.
//! - `last_answer`: a cache of the last answer.
//!
//! **Invariants.** They do not concern hidden keys (`table/held_back.rs`).
//! - A: every non-member is below `certification`.
//! - B: every non-member is below `admission`. During a rebuild this holds only for keys before its cursor.
//! - C: `admission` ≤ `certification`, and they are equal unless a rebuild is running. A rebuild runs only if
//!   `certification` is finite.
//! - D: every member outside a head is below that head's boundary.
//! - E: the last answer is still correct, and every non-member outside it is below its last key.
//!
//! By A, the members that are not below `certification` are the first keys of the whole table, because every other key
//! ranks after them. So if there are at least k of them, the best k of them *are* the answer. If `certification` is
//! minus infinity, all keys are members, and the same rule answers any k.
//!
//! **Rules, and why each keeps A to D.**
//! - *A count rises, or a key is created, whatever the sign of its count.* A non-member that is now not below
//!   `admission` becomes a member. So a non-member whose count changed is below `admission` (B), and `admission` ≤
//!   `certification` (A). A member that rises needs no action for A and B, because they are about non-members. A new
//!   member that is not below the head's boundary, or a member that has risen past that boundary, enters the head (D).
//! - *A count falls.* A non-member only moves further down. A member stays a member. What falls in the head stays
//!   there, even below the boundary (D).
//! - *A key is deleted.* For a non-member, nothing changes. A member leaves the list, and the last answer is dropped.
//!   The head stays: D is about fewer keys, and a lookup skips former members. Then fewer members may be certified, as
//!   after a fall.
//! - *Compaction*, when the set has twice its target size m. If the m-th best member is not below `admission`, its pair
//!   becomes `admission`, and also `certification` if that was lower. That holds during a rebuild too; otherwise the
//!   next step would drop keys for which A must hold. Only then all members below `admission` are dropped. What is
//!   dropped is below `admission` ≤ `certification` (A and B). Raising a boundary weakens A and B, and D is about fewer
//!   keys. A compaction in one go drops at least m members, so it costs O(1) per admission. An unusually large set is
//!   compacted in slices ([`super::compaction`]).
//! - *Rebuild*, when a read needs more members than are certified. `admission` falls to minus infinity, which admits
//!   everything, and the cursor goes to the start, so B says nothing. `certification` stays, so A still holds, and
//!   reads that it certifies do not have to wait. The others are not tried again before the end. Each step visits a
//!   page and admits what is not below `admission`. Compactions raise `admission` again as the set fills, and after
//!   that nearly every visited key costs one failed comparison. Pages may split or become subtables, but that does not
//!   change the page order, so every key stays on the same side of the cursor. At the end B covers the whole table, so
//!   `certification` may become `admission`.
//! - *Refill.* A read that finds fewer than half of the usual members certified starts a rebuild, but does not wait for
//!   it. A table that nobody reads is never refilled.
//! - *Growth.* When the table becomes large, m rises to the shard's share of the largest read. One rebuild finds the
//!   keys that were dropped before. Increments drive it, a slice for a few hundred of them, so it ends before the table
//!   is much larger. Background work continues it too.
//! - *A restore* offers every key to a [`Selection`], which keeps all pairs that are not below a rising boundary. They
//!   become the members, and that boundary becomes both boundaries, so A to C hold for the restored table. Its pages
//!   may be of different times: the invariants are about stored counts, and replay changes them by the rules here.
//! - *A read with k larger than the set* starts a rebuild whose target size is 1.25 k. The set keeps that size for the
//!   next million increments, so that such reads rarely need a rebuild. Then a compaction shrinks the set. Reads that
//!   arrive during a rebuild raise its target. If it ends with fewer members than they need, they start another one.
//! - *A read* looks up only a head ([`heads`]). If at least k of its members are not below its boundary, then by D no
//!   other member is among the best k. If the last of those k is not below `certification`, then by A no non-member is
//!   either. So a read of 100 keys looks up about 150 members instead of thousands, and each lookup can be three cache
//!   misses. A head that has too few members, or that too many have entered, is found again in steps.
//! - *A repeated read* of unchanged data copies the last answer. That cache is invalidated when a member rises to its
//!   last count or above, when a member falls or is deleted, when a key becomes a member, and when a boundary is
//!   raised. While none of that happens, only non-members rise otherwise, and by A they stay below `certification`,
//!   which was not above the last key of the answer and has not changed (E). This costs one comparison, and only for
//!   increments of members.
//! - *A split of the shard.* Each child takes its members and `certification`, which holds for any part of the keys
//!   (A). A rebuild begins again. The caches and a running compaction are dropped.
//! - *Counts that keep falling* would cause one rebuild after another. If a rebuild comes within a million increments
//!   of the last one, m doubles, up to a thousandth of the number of keys; it never shrinks by this rule. Then a
//!   rebuild of N keys is needed only after about N / 2,000 members have fallen, for any N, and that costs a few
//!   hundredths of a byte per key. It costs increments nothing, and reads only when the head has to be found again.
//!   After a million increments without such a rebuild, a compaction shrinks the set again. If the highest counts fall
//!   faster than a rebuild runs, so that its read is still unanswered after it, the next rebuild has twice the target,
//!   up to [`TOP_CANDIDATES_MAX`]. It takes more steps, but no longer ones, and succeeds unless that many members fall.
//!
//! **Counts that only rise** need no rebuild except for growth: a compaction or a restore leaves m members that are not
//! below `certification`, none of them falls, and the set answers every read with k ≤ m.
//!
//! **Ties.** The boundaries include the key, because a count alone would fail on a million keys with count 1: "above
//! the boundary's count" would certify nothing, and "at least the boundary's count" would certify the wrong keys.

mod boundary;
mod heads;
mod members;
mod pairs;
mod quickselect;
mod selection;

use std::cmp::Reverse;

use super::CountersConfig;
use super::arena::TableEntry;
use super::compaction::Compaction;
use super::compression::{KEY_BUFFER, KeyRef};
use super::table::{Cursor, EntryRef, MemberHashes, Table};
use super::work::{MEMBER_WORK, VISITED_KEYS_PER_WORK};
use boundary::prefix;
use dkc_mutant::mutant;
use dkc_types::ids::KeyHash;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    ENTRY_KEYS_TARGET, TOP_CANDIDATES, TOP_CANDIDATES_MAX, TOP_CANDIDATES_MIN, TOP_FIRST_MARGIN, TOP_KEYS_MAX,
    TOP_LARGER_INCREMENTS, TOP_SLICE_MEMBERS,
};
use heads::{Heads, ReadStep, SetView};
use members::Members;

pub(super) use boundary::Boundary;
pub(super) use pairs::Pairs;
pub(super) use quickselect::Quickselect;
pub(super) use selection::Selection;

/// A large table certifies its share of the largest read. A table is large once it has this many keys for each of these
/// candidates. In a smaller table too many increments would replace a candidate, and a scan is quick.
const LARGE_TABLE_KEYS_PER_CANDIDATE: u64 = 64;

/// Maximum size of the last TopK answer that a shard caches until a count in it changes, bytes.
const TOP_ANSWER_BYTES_KEPT: usize = 64 << 10;
/// A growing set does this many slices of its rebuild while as many increments are applied as a page has keys.
const GROWTH_SLICES_PER_PAGE: usize = 16;
/// How many members an admission looks at while a compaction runs in slices. It adds a member, so it must look at
/// several, or the compaction would never end. With many more, a batch in which every key is admitted would take
/// milliseconds.
const ADMISSION_SLICE_MEMBERS: usize = 8;
/// Admissions pool their slices up to this many members, because the lookups of a larger slice overlap better.
const POOLED_SLICE_MEMBERS: usize = 128;
/// Admissions leave their slices to the upkeep, up to this many slices of background work. That covers a log entry of
/// the usual size. A larger entry does the rest itself, or the set would grow with the entry.
const OWED_SLICES_MAX: usize = ADMISSION_SLICE_MEMBERS * ENTRY_KEYS_TARGET / TOP_SLICE_MEMBERS;

/// How many candidates each of `shards` shards certifies, so that together they answer for the top [`TOP_CANDIDATES`] /
/// 2 of all keys without a table scan. Keys are distributed over the shards at random: of the top K, one of S shards
/// holds about K / S, and hardly ever more than that plus three standard deviations. The result is twice that number,
/// to leave room for counts that fall.
#[must_use]
pub fn candidates_per_shard(shards: usize) -> usize {
    let mean = TOP_CANDIDATES / 2 / shards.max(1);
    (2 * (mean + 3 * mean.isqrt() + 2)).clamp(TOP_CANDIDATES_MIN, TOP_CANDIDATES)
}

/// How many candidates a large table of one of `shards` shards certifies: what a gateway first asks it for in the
/// largest read, and an eighth more for deletes and for the children of a split.
pub fn candidates_per_large_table(shards: usize) -> usize {
    let share = TOP_KEYS_MAX.div_ceil(shards.max(1));
    let asked = TOP_KEYS_MAX.min(share + TOP_FIRST_MARGIN * (share.isqrt() + 1));
    (asked + asked / 8).max(candidates_per_shard(shards))
}

/// The highest counters of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Top {
    /// Keys, highest count first, ties in ascending byte order.
    pub keys: PackedKeys,
    /// Their counts.
    pub counts: Vec<i64>,
    /// Whether the shard has no more keys than these.
    pub exhausted: bool,
}

impl Top {
    fn memory_bytes(&self) -> usize {
        self.keys.size_bytes() + size_of_val(self.counts.as_slice())
    }
}

/// A member that was looked up in the table.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    count: i64,
    entry_ref: EntryRef,
    member: MemberHashes,
}

/// A cache of the last answer.
struct CachedAnswer {
    top: Top,
    /// The count of its last key.
    last: i64,
}

/// The candidate set of one shard. All methods must get that shard's table.
pub(super) struct CandidateSet {
    /// How many members a compaction normally keeps.
    candidates: usize,
    /// What `candidates` becomes when the table is large.
    candidates_if_large: usize,
    /// From this size of the table on, increments do a slice of the growth. 0 during the growth, the maximum after it.
    grows_at_keys: u64,
    /// The value of `increments` from which on the next slice of the growth is due.
    growth_slice_at: u64,
    /// Keys that rebuilds for reads have visited since the store last asked.
    pub(super) scanned_keys: u64,
    /// How many members the next compaction keeps. Temporarily above `candidates`, for larger reads or counts that keep
    /// falling.
    pub(super) target: usize,
    pub(super) members: Members,
    pub(super) admission: Boundary,
    pub(super) certification: Boundary,
    /// The cursor of the running rebuild: the first position that it has not visited yet.
    pub(super) rebuild: Option<Cursor>,
    /// The running compaction, if it is done in slices.
    pub(super) compaction: Option<Compaction>,
    /// Number of members when that compaction began.
    pub(super) compacted_from: usize,
    /// How many members the admissions since the last slice of that compaction have to look at.
    owed_members: usize,
    /// How many members one slice of background work looks at.
    slice_members: usize,
    /// A set of up to this size is compacted in one go. That covers the usual set of a small table, because the copies
    /// for a compaction in slices could take more memory than such a table.
    unsliced_members_max: usize,
    /// The k of the last read that has started a rebuild; 0 once a read of that size was answered.
    waiting_k: usize,
    /// The smallest k that could not be certified since the running rebuild began. Reads of this many keys have to wait
    /// for its end, because `certification` changes only then. The maximum if no rebuild is running.
    uncertified_k: usize,
    /// An estimate of how many members have fallen below `certification`, at most. It only decides when to count them.
    fallen_max: usize,
    heads: Heads,
    last_answer: Option<CachedAnswer>,
    /// Number of increments applied so far.
    increments: u64,
    /// The value of `increments` up to which an enlarged target is kept.
    enlarged_until: u64,
    /// The value of `increments` before which another rebuild because of falling counts makes the set larger.
    grow_again_until: u64,
}

impl CandidateSet {
    /// An empty set that certifies `candidates` keys, for an empty table.
    fn new(candidates: usize, slice_members: usize) -> CandidateSet {
        assert!(candidates > 0, "a set of no candidates has no boundary");
        assert!(slice_members > 0, "a slice looks at something");
        CandidateSet {
            candidates,
            target: candidates,
            candidates_if_large: candidates,
            grows_at_keys: u64::MAX,
            growth_slice_at: 0,
            scanned_keys: 0,
            members: Members::default(),
            admission: Boundary::MINUS_INFINITY,
            certification: Boundary::MINUS_INFINITY,
            rebuild: None,
            compaction: None,
            compacted_from: 0,
            owed_members: 0,
            slice_members,
            unsliced_members_max: candidates.saturating_mul(2).clamp(slice_members, slice_members.saturating_mul(4)),
            waiting_k: 0,
            uncertified_k: usize::MAX,
            fallen_max: 0,
            heads: Heads::default(),
            last_answer: None,
            increments: 0,
            enlarged_until: 0,
            grow_again_until: 0,
        }
    }

    /// An empty set for an empty table. It grows when the table becomes large.
    pub(super) fn for_shard(config: &CountersConfig) -> CandidateSet {
        let candidates_if_large = config.candidates_if_large.max(config.candidates);
        let grows_at_keys = LARGE_TABLE_KEYS_PER_CANDIDATE.saturating_mul(candidates_if_large as u64);
        CandidateSet {
            candidates_if_large,
            grows_at_keys,
            ..CandidateSet::new(config.candidates, config.top_slice_members)
        }
    }

    /// Gives an empty set the size for a large table.
    fn into_large(self) -> CandidateSet {
        let large = CandidateSet::new(self.candidates_if_large, self.slice_members);
        CandidateSet { unsliced_members_max: self.unsliced_members_max, ..large }
    }

    /// The set of a child of the shard. The child's table has kept the flags of its members.
    pub(super) fn of_child(&self, config: &CountersConfig) -> CandidateSet {
        let rebuild = self.rebuild.map(|_| Cursor::START);
        let empty = CandidateSet::for_shard(config);
        let has_grown = self.grows_at_keys == u64::MAX;
        CandidateSet {
            members: self.members.iter().filter(|member| config.hashes.contains(member.hash)).copied().collect(),
            admission: if rebuild.is_some() { Boundary::MINUS_INFINITY } else { self.admission.clone() },
            certification: self.certification.clone(),
            rebuild,
            ..if has_grown { empty.into_large() } else { empty }
        }
    }

    /// Whether a non-member may have to be admitted. This is the check on the hot path before
    /// [`CandidateSet::consider`]. For most keys the first comparison decides; if all counts are equal, the second
    /// does.
    #[inline]
    pub(super) fn may_admit(&self, count: i64, key: &[u8]) -> bool {
        count > self.admission.count || count == self.admission.count && prefix(key) <= self.admission.prefix
    }

    /// Whether a member whose count rises from `old` to `new` may enter a head or change the last answer. This is the
    /// check on the hot path before [`CandidateSet::risen`].
    #[inline]
    pub(super) fn may_change_reads(&self, old: i64, new: i64) -> bool {
        self.last_answer.as_ref().is_some_and(|last_answer| new >= last_answer.last)
            || self.heads.may_be_entered(old, new)
    }

    /// Counts the increments that are about to be applied.
    #[inline]
    pub(super) fn note_increments(&mut self, increments: usize) {
        self.increments += increments as u64;
    }

    /// Whether increments have made a slice of the compaction or of the growth due.
    #[inline]
    pub(super) fn needs_upkeep(&self, table: &Table) -> bool {
        self.owes_a_slice() || self.should_grow(table)
    }

    /// Does a slice that is due.
    pub(super) fn run_upkeep_step(&mut self, table: &mut Table) {
        if self.owes_a_slice() {
            self.run_owed_slice(table);
        } else if self.should_grow(table) {
            self.grow(table);
        }
    }

    #[inline]
    fn owes_a_slice(&self) -> bool {
        self.owed_members >= self.slice_members.min(POOLED_SLICE_MEMBERS)
    }

    fn run_owed_slice(&mut self, table: &mut Table) {
        let members = self.slice_members.min(POOLED_SLICE_MEMBERS);
        self.compact_slice(table, members);
        self.owed_members = if self.compaction.is_some() { self.owed_members - members } else { 0 };
    }

    #[inline]
    fn should_grow(&self, table: &Table) -> bool {
        table.len() >= self.grows_at_keys && self.increments >= self.growth_slice_at
    }

    /// Does one slice of the growth.
    fn grow(&mut self, table: &mut Table) {
        if self.candidates < self.candidates_if_large {
            self.candidates = self.candidates_if_large;
            self.growth_slice_at = self.increments;
            self.target = self.target.max(self.candidates);
            if self.certification.is_finite() && !mutant!("set-grows-without-a-rebuild") {
                self.rewind();
            }
        }
        self.grows_at_keys = 0;
        self.run_slice(table);

        // A large entry is followed by several slices, but by no more than a page of increments earns.
        let due_since = self.growth_slice_at.max(self.increments.saturating_sub(table.page_keys_max() as u64));
        self.growth_slice_at = due_since + table.page_keys_max().div_ceil(GROWTH_SLICES_PER_PAGE) as u64;
    }

    /// Bytes allocated.
    pub(super) fn memory_bytes(&self) -> usize {
        let last_answer = self.last_answer.as_ref().map_or(0, |last_answer| last_answer.top.memory_bytes());
        self.members.heap_bytes()
            + self.admission.heap_bytes()
            + self.certification.heap_bytes()
            + self.heads.heap_bytes()
            + last_answer
            + self.compaction.as_ref().map_or(0, Compaction::heap_bytes)
    }

    /// Admits a non-member that was created or has risen, unless it is below the boundary.
    pub(super) fn consider(&mut self, table: &mut Table, entry_ref: EntryRef, hash: KeyHash, key: &[u8]) {
        if self.admit(table, entry_ref, hash, key) {
            self.limit_size(table);
        }
    }

    /// Admits a non-member unless it is below the boundary, and returns whether it did. The set may then be too large.
    /// Most callers have the plain key and its hash, which saves decoding it.
    fn admit(&mut self, table: &mut Table, entry_ref: EntryRef, hash: KeyHash, key: &[u8]) -> bool {
        let TableEntry { count, member, .. } = table.entry(entry_ref);
        debug_assert!(!member, "only a non-member can be admitted");
        if self.admission.is_above_plain(count, key) {
            return false;
        }
        self.last_answer = None;
        let member = table.member_hashes(hash, key);
        self.heads.enter(None, count, key.into(), || member);
        table.set_member(entry_ref, true);
        table.charge(1);
        self.members.push(member);
        true
    }

    /// Limits the size of the set after an admission, by starting or continuing a compaction.
    fn limit_size(&mut self, table: &mut Table) {
        if self.compaction.is_some() {
            self.owed_members += self.slice_members.clamp(4, ADMISSION_SLICE_MEMBERS);
            while self.owed_members > OWED_SLICES_MAX * self.slice_members {
                self.run_owed_slice(table);
            }
        } else if self.members.len() >= self.target.saturating_mul(2) {
            self.begin_compaction(table);
        }
    }

    /// Starts a compaction, as described at the top of this file. Unless the set is large, it also finishes it.
    fn begin_compaction(&mut self, table: &mut Table) {
        if self.rebuild.is_none() && self.increments >= self.enlarged_until {
            self.target = self.candidates;
        }
        if self.members.len() <= self.unsliced_members_max {
            self.compact(table);
        } else {
            self.compacted_from = self.members.len();
            self.compaction = Some(Compaction::Gathering { at: 0, pairs: Pairs::default() });
        }
    }

    /// Updates the caches after the count of a member has risen from `old`.
    #[cold]
    pub(super) fn risen(&mut self, table: &Table, entry_ref: EntryRef, old: i64) {
        let TableEntry { count, key, .. } = table.entry(entry_ref);
        if !mutant!("answers-kept-too-long") {
            self.last_answer.take_if(|last_answer| count >= last_answer.last);
        }
        self.heads.enter(Some(old), count, key, || table.member(entry_ref));
    }

    /// A member is about to be deleted. A compaction in slices goes on: copies that are outdated or missing do not harm
    /// it.
    pub(super) fn delete(&mut self, member: MemberHashes) {
        if !mutant!("deleted-keys-stay-candidates") {
            self.members.remove(member);
        }
        let members = self.members.len();
        if let Some(Compaction::Gathering { at: end, .. } | Compaction::Dropping { left: end, .. }) =
            &mut self.compaction
        {
            *end = members.min(*end);
        }
        if !mutant!("answers-keep-deleted-keys") {
            self.last_answer = None;
        }
    }

    /// Updates the caches after the count of a member has fallen to `count`.
    pub(super) fn lowered(&mut self, count: i64) {
        self.fallen_max += usize::from(count <= self.certification.count);
        self.last_answer = None;
    }

    /// The `k` highest keys, or all if there are fewer. Scans the table if the set cannot certify them.
    pub(super) fn top(&mut self, table: &mut Table, k: usize) -> Top {
        // Takes at most two rebuilds. One that was already running may find fewer than k keys: its target was lower, or
        // counts fell meanwhile. After a rebuild that runs completely within this call, the k best keys are certified.
        loop {
            if let Some(top) = self.top_step(table, k) {
                return top;
            }
        }
    }

    /// Like [`CandidateSet::try_top`], but a read that waits for a rebuild does a slice of that instead.
    pub(super) fn top_step(&mut self, table: &mut Table, k: usize) -> Option<Top> {
        let waits = k >= self.uncertified_k;
        let top = self.try_top(table, k);
        if top.is_none() && waits {
            self.run_maintenance_slice(table);
        }
        top
    }

    /// The `k` highest keys, or all if there are fewer. `None` if the read needs more calls, or if the set cannot
    /// certify the keys. Then a rebuild that is to find them is running.
    pub(super) fn try_top(&mut self, table: &Table, k: usize) -> Option<Top> {
        table.charge(1);
        let len = table.visible_totals().keys;
        let k = usize::try_from(len).map_or(k, |len| k.min(len));
        if k == 0 {
            return Some(Top { exhausted: len == 0, ..Top::default() });
        }

        let step = self.read(table, k);
        if matches!(step, ReadStep::Uncertified) {
            self.wait_for_rebuild(table, k);
        }
        if matches!(step, ReadStep::Uncertified) || k > self.candidates {
            self.enlarged_until = self.increments + TOP_LARGER_INCREMENTS;
        }

        let ReadStep::Answered(top) = step else { return None };
        if k >= self.waiting_k {
            self.waiting_k = 0;
        }
        self.refill_if_low(table);
        Some(top)
    }

    /// Does one step of a read of `k` keys. The table has that many.
    fn read(&mut self, table: &Table, k: usize) -> ReadStep {
        if let Some(CachedAnswer { top, .. }) = self.last_answer.as_ref().filter(|last| last.top.counts.len() == k) {
            table.charge(k / VISITED_KEYS_PER_WORK);
            // New keys may have been created since.
            return ReadStep::Answered(Top { exhausted: k as u64 == table.visible_totals().keys, ..top.clone() });
        }
        if k >= self.uncertified_k || k > self.members.len() {
            return ReadStep::Uncertified;
        }

        let mut heads = std::mem::take(&mut self.heads);
        let step = heads.read(&self.view(table), k);
        self.heads = heads;
        if let ReadStep::Answered(top) = &step {
            let last = if top.memory_bytes() <= TOP_ANSWER_BYTES_KEPT { top.counts.last() } else { None };
            self.last_answer = last.map(|&last| CachedAnswer { top: top.clone(), last });
        }
        step
    }

    fn view<'a>(&'a self, table: &'a Table) -> SetView<'a> {
        let CandidateSet { members, certification, candidates, slice_members, .. } = self;
        SetView { table, members, certification, candidates: *candidates, slice_members: *slice_members }
    }

    /// Makes sure that a rebuild is running, and that it keeps enough members for a read of `k` keys.
    fn wait_for_rebuild(&mut self, table: &Table, k: usize) {
        if self.rebuild.is_none() {
            // The last rebuild was for such a read, so counts fall faster than a rebuild runs. A larger set outlasts
            // that.
            if k <= self.waiting_k && self.increments < self.enlarged_until {
                self.target = (2 * self.target).min(TOP_CANDIDATES_MAX).max(self.target);
            }
            self.waiting_k = k;
            self.begin_rebuild(table, k);
        }
        self.target = self.target.max(k + k / 4);
        self.uncertified_k = self.uncertified_k.min(k);
    }

    /// Starts a rebuild if half of the certified members are gone, so that later reads need not wait for one.
    fn refill_if_low(&mut self, table: &Table) {
        let certified_min = self.candidates / 2;
        if self.rebuild.is_some()
            || !self.certification.is_finite()
            || self.members.len().saturating_sub(self.fallen_max) >= certified_min
        {
            return;
        }

        let sample = self.view(table).sample();
        let fallen = sample.iter().filter(|&(count, key)| self.certification.is_above_plain(count, key)).count();
        self.fallen_max = fallen * self.members.len() / sample.len().max(1);
        // With a margin, or every read after a fall might have to count again.
        if self.members.len() - self.fallen_max < certified_min + certified_min / 4 {
            self.begin_rebuild(table, self.candidates);
        }
    }

    /// Does one slice of background work: a slice of the running compaction, or a page of the running rebuild. Returns
    /// whether there is more to do.
    pub(super) fn run_maintenance_slice(&mut self, table: &mut Table) -> bool {
        let is_growing = self.grows_at_keys == 0;
        let visited = self.run_slice(table);
        let is_only_growth = is_growing && self.uncertified_k == usize::MAX;
        self.scanned_keys += if is_only_growth { 0 } else { visited as u64 };
        self.needs_maintenance()
    }

    /// Whether a rebuild or a compaction is running.
    pub(super) fn needs_maintenance(&self) -> bool {
        self.rebuild.is_some() || self.compaction.is_some()
    }

    /// Continues the running compaction, or else visits the page at the cursor of the running rebuild. Returns how many
    /// keys the rebuild has visited.
    fn run_slice(&mut self, table: &mut Table) -> usize {
        let cursor = if self.compaction.is_none() { self.rebuild } else { None };
        match cursor {
            Some(cursor) => self.visit_page(table, cursor),
            None => self.compact_slice(table, self.slice_members),
        }

        // The growth ends with its last slice.
        if self.grows_at_keys == 0 && !self.needs_maintenance() {
            self.grows_at_keys = u64::MAX;
        }
        cursor.map_or(0, |cursor| table.page_at(cursor).len())
    }

    fn begin_rebuild(&mut self, table: &Table, target: usize) {
        debug_assert!(self.certification.is_finite(), "a set that holds every key needs no rebuild");
        if target <= self.candidates {
            // Counts have fallen. If that happened recently too, a set of twice the size lasts longer.
            if self.increments < self.grow_again_until {
                let candidates_max = usize::try_from(table.len() / 1_000).unwrap_or(usize::MAX).min(TOP_CANDIDATES_MAX);
                self.target = (2 * self.target).min(candidates_max).max(self.target);
                self.enlarged_until = self.increments + TOP_LARGER_INCREMENTS;
            }
            self.grow_again_until = self.increments + TOP_LARGER_INCREMENTS;
        }
        self.target = self.target.max(target);
        self.rewind();
    }

    /// Starts a rebuild at the first page, even if one is running.
    fn rewind(&mut self) {
        if matches!(self.compaction, Some(Compaction::Gathering { .. } | Compaction::Raising(_))) {
            // Its copies may be of counts that have fallen since. A boundary chosen from them might be too high for the
            // rebuild.
            self.compaction = None;
        }
        self.admission = Boundary::MINUS_INFINITY;
        self.rebuild = Some(Cursor::START);
    }

    /// Visits the page at the cursor of the running rebuild. For a large set, the compaction that this makes necessary
    /// runs in the next slices, so the set exceeds twice its target by at most one page.
    fn visit_page(&mut self, table: &mut Table, cursor: Cursor) {
        // Most keys fail by their count, so only the others are decoded.
        let visited = table.entries_at(cursor);
        let mut buffer = KEY_BUFFER;
        let mut decoded = 0;
        let found: Vec<EntryRef> = visited
            .filter(|(_, entry)| {
                entry.count >= self.admission.count && !entry.member && !table.is_hidden(entry.deadline)
            })
            .inspect(|_| decoded += 1)
            .filter(|(_, entry)| !self.admission.is_above_plain(entry.count, entry.key.decode(&mut buffer)))
            .map(|(entry_ref, _)| entry_ref)
            .collect();
        table.charge(1 + (table.page_at(cursor).len() + decoded) / VISITED_KEYS_PER_WORK + found.len());

        // A compaction may raise the boundary during the loop, so each key is checked again before it is admitted.
        for entry_ref in found {
            if table.entry(entry_ref).count >= self.admission.count {
                let length = table.key(entry_ref).with(|key| {
                    buffer[..key.len()].copy_from_slice(key);
                    key.len()
                });
                let key = &buffer[..length];
                let admitted = self.admit(table, entry_ref, table.hashing().hash(key), key);
                if admitted && self.target <= self.unsliced_members_max / 2 {
                    self.limit_size(table);
                }
            }
        }
        if self.compaction.is_none() && self.members.len() >= self.target.saturating_mul(2) {
            self.begin_compaction(table);
        }

        // After the last page, invariant B covers the whole table. So `admission` also certifies.
        self.rebuild = table.end_of(table.page_at(cursor));
        if self.rebuild.is_none() {
            self.certification = self.admission.clone();
            self.uncertified_k = usize::MAX;
        }
    }

    /// Keeps the best members and drops the others, as described at the top of this file.
    pub(super) fn compact(&mut self, table: &mut Table) {
        let gathered = look_up_members(table, &self.members);
        debug_assert_eq!(gathered.len(), self.members.len(), "every member is flagged, and nothing else");
        let mut pairs = Pairs::with_capacity(gathered.len());
        for candidate in &gathered {
            table.key(candidate.entry_ref).with(|key| pairs.push(candidate.count, key));
        }

        let positions = pairs.partition(self.target);
        let (count, key) = pairs.pair(positions[self.target - 1]);
        self.raise(count, key.into());

        // The members after that pair are below `admission`. Better ones can be below it too, if counts have fallen.
        let mut kept = Vec::with_capacity(self.target);
        for (rank, position) in positions.into_iter().enumerate() {
            let (count, key) = pairs.pair(position);
            if rank < self.target && !self.admission.is_above_plain(count, key) {
                kept.push(gathered[position].member);
            } else {
                table.set_member(gathered[position].entry_ref, false);
            }
        }
        self.members = kept.into_iter().collect();
    }

    /// Raises `admission` to a pair, unless the pair is below it. Raises `certification` too if that was lower.
    pub(super) fn raise(&mut self, count: i64, key: KeyRef<'_>) {
        if !self.admission.is_above(count, key) {
            self.last_answer = None;
            self.admission = Boundary::new(count, key);
            if !self.certification.is_above(count, key) {
                self.certification = self.admission.clone();
            }
        }
    }

    /// Checks the invariants at the top of this file against every key of the table, and panics if one is violated.
    pub(super) fn invariants(&self, table: &Table) {
        assert!(self.candidates <= self.target, "no target is below the configured one");
        match (self.rebuild, &self.certification.key) {
            (None, key) => {
                let equal = self.admission.count == self.certification.count && self.admission.key == *key;
                assert!(equal, "C: the boundaries are equal unless a rebuild runs");
            }
            (Some(_), Some(key)) => {
                let ordered = !self.admission.is_above(self.certification.count, key[..].into());
                assert!(ordered, "C: admission is not above certification");
            }
            (Some(_), None) => panic!("C: a rebuild runs only if certification is finite"),
        }

        let mut flagged = Vec::new();
        let mut best = Vec::new();
        let last = self.last_answer.as_ref().map(|last_answer| {
            let Top { keys, counts, .. } = &last_answer.top;
            Boundary::new(last_answer.last, keys.key(counts.len() - 1).into())
        });
        let mut cursor = Some(Cursor::START);
        while let Some(start) = cursor {
            let visited = self.rebuild.is_none_or(|cursor| start < cursor);
            for (entry_ref, TableEntry { count, key, member, deadline, .. }) in table.entries_at(start) {
                if table.is_hidden(deadline) {
                    assert!(!member, "a hidden key is no member");
                    continue;
                }
                let below_certification = self.certification.is_above(count, key);
                best.extend(last.iter().filter(|last| !last.is_above(count, key)).map(|_| (Reverse(count), key)));
                if member {
                    let is_covered = self.heads.cover(table.member(entry_ref), count, key);
                    assert!(is_covered, "D: a member outside a head is below it");
                    flagged.push(table.member(entry_ref));
                } else {
                    assert!(below_certification, "A: a non-member is below certification");
                    assert!(
                        !visited || self.admission.is_above(count, key),
                        "B: a visited non-member is below admission"
                    );
                }
            }
            cursor = table.end_of(table.page_at(start));
        }

        if let Some(CachedAnswer { top, .. }) = &self.last_answer {
            best.sort_unstable();
            let answer = top.counts.iter().map(|&count| Reverse(count)).zip(top.keys.iter().map(KeyRef::from));
            assert!(answer.eq(best), "E: the last answer is the right one");
        }
        let mut members = self.members.to_vec();
        members.sort_unstable();
        flagged.sort_unstable();
        assert_eq!(members, flagged, "the members are the flagged keys");
    }
}

/// Looks up members in the table. The result is in no particular order.
fn look_up_members(table: &Table, members: &[MemberHashes]) -> Vec<Candidate> {
    table.charge(members.len() * MEMBER_WORK);
    let mut gathered = Vec::with_capacity(members.len());
    let mut shared = Vec::new();
    table.probe_members(members, |member, probe| {
        // Every member is flagged. So a lone flagged key is the member, and need not be decoded.
        let mut flagged = table.flagged(probe);
        match (flagged.next(), flagged.next()) {
            (Some((entry_ref, entry)), None) => gathered.push(Candidate { count: entry.count, entry_ref, member }),
            _ => shared.push(member),
        }
    });
    // Members that meet in the index are told apart by both hashes. Members with both hashes equal appear in
    // the list once each, but one lookup finds them all.
    shared.sort_unstable();
    shared.dedup();
    gathered.extend(shared.into_iter().flat_map(|member| all_of(table, member)));
    gathered
}

/// All members with the same two hashes as `member`.
fn all_of(table: &Table, member: MemberHashes) -> impl Iterator<Item = Candidate> {
    table.members(member).map(move |(entry_ref, entry)| Candidate { count: entry.count, entry_ref, member })
}

#[cfg(test)]
mod tests;
