//! Compaction of a large candidate set in slices.
//!
//! A small set is compacted in one go. For a set that was enlarged for a large table, for a read of many keys, or
//! because counts keep falling, that would block everything else for milliseconds. So its compaction runs in slices,
//! with increments and reads in between:
//!
//! 1. *Gathering.* The pairs of all members are copied, one slice of members at a time, including members that are
//!    admitted meanwhile.
//! 2. *Raising.* The m-th best copy is selected, one slice of comparisons at a time. If it is above the boundary, it
//!    becomes the boundary. `certification` is raised too if it was lower. This happens before any flag is cleared.
//! 3. *Dropping.* The members whose copies were below the boundary are looked up again, one slice at a time, and those
//!    below the current `admission` are dropped. The others need no check, because keeping a member is always right.
//!
//! **Why it can be interrupted anywhere.** Gathering and selecting change nothing. The copies may be stale when the
//! boundary is selected. But raising a boundary weakens the invariants A and B, whatever pair it is raised to, so stale
//! copies only make the choice better or worse. If counts only rose, no copy is higher than the current pair of its
//! member, so at least m members are not below the boundary, as after a compaction in one go. A member is dropped only
//! while it is below `admission`, which is never above `certification`, so A and B hold after every single drop. A
//! rebuild that begins in the middle lowers `admission`, and then nothing more is dropped. If flags were cleared before
//! the boundaries are raised, a read in between would miss the dropped keys and still call its answer exact.
//!
//! **What drives it.** Every few admissions make a small slice due, which runs after their log entry
//! ([`super::upkeep`]). So the set grows meanwhile by less than a third, and by the admissions of one entry. A table
//! scan continues the compaction first. Without admissions or scans the set does not grow, so nothing has to wait for
//! the compaction. If members rise after they were copied, there may be nothing to drop. Then the set is compacted in
//! one go, or it would grow without limit.
//!
//! If several members have the same two hashes, each occurrence of the hashes in the list is looked up to all of them.
//! It counts as the lowest of them, and each occurrence drops at most one member together with itself. So the hashes
//! stay in the list as often as there are members.

use std::cmp::Ordering;

use super::arena::TableEntry;
use super::table::{EntryRef, MemberHashes, Probe, Table};
use super::top::{CandidateSet, Pairs, Quickselect};
use super::work::{COMPARISONS_PER_WORK, MEMBER_WORK, VISITED_KEYS_PER_WORK};
use dkc_mutant::mutant;

/// The progress of a compaction in slices.
pub(super) enum Compaction {
    /// The members before position `at` of the list have been copied.
    Gathering { at: usize, pairs: Pairs },
    /// The new boundary is being selected from the copies.
    Raising(Quickselect),
    /// The members before position `left` of the list still have to be checked. `pairs` has their copies, by position.
    Dropping { left: usize, pairs: Pairs },
}

impl Compaction {
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Compaction::Gathering { pairs, .. } | Compaction::Dropping { pairs, .. } => pairs.heap_bytes(),
            Compaction::Raising(search) => search.heap_bytes(),
        }
    }
}

impl CandidateSet {
    /// Continues the running compaction, if there is one, and looks at up to `members` members.
    pub(super) fn compact_slice(&mut self, table: &mut Table, members: usize) {
        match self.compaction.take() {
            None => {}

            // Step 1: copy the count and key of the next members.
            Some(Compaction::Gathering { at, mut pairs }) => {
                // Deletes may have shortened the list.
                pairs.truncate(at);
                let until = self.members.len().min(at + members);
                table.charge((until - at) * MEMBER_WORK);
                table.probe_members(&self.members[at..until], |member, probe| {
                    let lowest = with_same_hashes(table, member, probe)
                        .reduce(|a, b| if ranks(&a.1, &b.1).is_gt() { a } else { b });
                    let (_, TableEntry { count, key, .. }) = lowest.expect("every member is flagged");
                    key.with(|key| pairs.push(count, key));
                });
                self.compaction = if until < self.members.len() {
                    Some(Compaction::Gathering { at: until, pairs })
                } else {
                    self.begin_raising(pairs)
                };
            }

            // Step 2: select the new boundary. That begins again if a larger read, or the growth of the table, has
            // raised the target meanwhile.
            Some(Compaction::Raising(search)) if search.m() != self.target => {
                self.compaction = self.begin_raising(search.into_pairs());
            }
            Some(Compaction::Raising(mut search)) => {
                let comparisons = search.run_slice(members * MEMBER_WORK * COMPARISONS_PER_WORK);
                table.charge(comparisons / COMPARISONS_PER_WORK);
                self.compaction = Some(self.raise_if_found(search));
            }

            // Step 3: drop the members below the boundary, from the end of the list.
            Some(Compaction::Dropping { left, pairs }) => {
                let from = left.saturating_sub(members);
                self.drop_slice(table, &pairs, from, left);
                if from > 0 {
                    self.compaction = Some(Compaction::Dropping { left: from, pairs });
                } else {
                    self.end_compaction(table);
                }
            }
        }
    }

    /// Begins to select the new boundary. If a larger read has raised the target to all pairs, there is nothing to
    /// drop.
    fn begin_raising(&self, pairs: Pairs) -> Option<Compaction> {
        (self.target < pairs.len()).then(|| Compaction::Raising(Quickselect::new(pairs, self.target)))
    }

    /// Raises the boundaries to the selected pair, once the search has ended. Returns the next state.
    fn raise_if_found(&mut self, search: Quickselect) -> Compaction {
        let Some((count, key)) = search.found() else { return Compaction::Raising(search) };
        let key = key.into();
        if !mutant!("flags-cleared-first") {
            self.raise(count, key);
        } else if !self.admission.is_above(count, key) {
            self.admission = super::top::Boundary::new(count, key);
        }

        // Members that were admitted during the search have no copy. They stay until the next compaction.
        let pairs = search.into_pairs();
        Compaction::Dropping { left: self.members.len().min(pairs.len()), pairs }
    }

    /// Drops the members in positions `from..to` of the list that are below the boundary. Those from `to` on were
    /// already checked, or were admitted since.
    fn drop_slice(&mut self, table: &mut Table, pairs: &Pairs, from: usize, to: usize) {
        // A delete moves another member to the position of a copy. At worst, that member stays until the next
        // compaction.
        let admission = &self.admission;
        let was_below = |(count, key)| admission.is_above_plain(count, key);
        let positions: Vec<usize> = (from..to).filter(|&at| was_below(pairs.pair(at))).collect();
        let members: Vec<MemberHashes> = positions.iter().map(|&at| self.members[at]).collect();

        // Members with equal hashes are dropped one at a time, so all lookups come before the first flag is cleared.
        let mut verdicts: Vec<Option<EntryRef>> = Vec::with_capacity(members.len());
        table.charge((to - from) / VISITED_KEYS_PER_WORK + members.len() * MEMBER_WORK);
        table.probe_members(&members, |member, probe| {
            let below = |entry: &TableEntry<'_>| admission.is_above(entry.count, entry.key);
            let dropped = with_same_hashes(table, member, probe).find(|(_, entry)| below(entry));
            verdicts.push(dropped.map(|(entry_ref, _)| entry_ref));
        });
        for (at, dropped) in positions.into_iter().zip(verdicts).rev() {
            // If two members in one slice have equal hashes, both lookups may have found the same one.
            if let Some(entry_ref) = dropped.filter(|entry_ref| table.entry(*entry_ref).member) {
                table.set_member(entry_ref, false);
                self.members.swap_remove(at);
            }
        }
    }

    fn end_compaction(&mut self, table: &mut Table) {
        if mutant!("flags-cleared-first") && self.rebuild.is_none() {
            self.certification = self.admission.clone();
        }
        // Members that have risen since they were copied stay. If the set has not shrunk, another run in slices would
        // do no better.
        if self.members.len() >= self.compacted_from.max(self.target.saturating_mul(2)) {
            return self.compact(table);
        }
        self.members.shrink();
    }
}

/// The members with the same hashes as `member`: nearly always only that one. For a former member it may be any other.
pub(super) fn with_same_hashes(
    table: &Table,
    member: MemberHashes,
    probe: Probe,
) -> impl Iterator<Item = (EntryRef, TableEntry<'_>)> {
    // Decoding and hashing a key is slow, so it is done only if the index has several members under this hash.
    let mut same = table.flagged(probe);
    let alone = match (same.next(), same.next()) {
        (one, None) => one,
        _ => None,
    };
    let all = alone.is_none().then(|| table.members(member));
    alone.into_iter().chain(all.into_iter().flatten())
}

/// The order of answers: highest count first, equal counts by ascending key.
fn ranks(a: &TableEntry<'_>, b: &TableEntry<'_>) -> Ordering {
    b.count.cmp(&a.count).then_with(|| a.key.cmp(&b.key))
}
