//! Heads: caches of the best members, so that a read of k keys looks up little more than k members.
//!
//! A head has a boundary, and lists every member that is not below it (invariant D). Reads of similar size share a
//! head. Other sizes have their own, so a small read neither pays for a large head nor shrinks it.
//!
//! **A read** looks up the head. If it finds k members that are not below the boundary, no other member is among the
//! best k. It then cuts the head back to its size, and the last member that stays becomes the boundary.
//!
//! **A new head** of a small set lists all members. For a large set it is filled in steps, with increments in between:
//!
//! 1. A sample of the members suggests a boundary. All members are listed as *unchecked*.
//! 2. Each step looks up a slice of these, and keeps those that are not below the boundary. Members that are admitted
//!    or rise past the boundary meanwhile enter as they enter any head. A head that has become too long is cut.
//!
//! D holds for any boundary, so a bad sample or falling counts can only leave the head with too few members. The next
//! head is then twice as large. So a read ends: at the latest, its head has all members.

use super::{Boundary, Pairs, Top};
use crate::arena::TableEntry;
use crate::compaction::with_same_hashes;
use crate::compression::KeyRef;
use crate::table::{MemberHashes, Table};
use crate::work::MEMBER_WORK;
use dkc_mutant::mutant;

/// The largest k that each head serves. A last head serves all larger reads.
const CLASS_KEYS_MAX: [usize; 5] = [16, 64, 256, 1_024, 4_096];
/// How many members a head keeps, at least.
const SIZE_MIN: usize = 16;
/// A head keeps half as many members again as its reads need, for counts that fall, but at most this many more.
const SPARE_MEMBERS_MAX: usize = 512;
/// A head may always grow to this many members before it is dropped, or to the usual size of the set if that is less.
const GROWN_MEMBERS_MIN: usize = 256;

/// What a read needs of the candidate set.
pub(super) struct SetView<'a> {
    pub(super) table: &'a Table,
    pub(super) members: &'a [MemberHashes],
    pub(super) certification: &'a Boundary,
    /// How many members a compaction normally keeps.
    pub(super) candidates: usize,
    /// How many members one slice of work looks at.
    pub(super) slice_members: usize,
}

impl SetView<'_> {
    /// Whether one step may look up all members.
    fn is_small(&self) -> bool {
        self.members.len() <= 4 * self.slice_members
    }

    /// The pairs of evenly spaced members, at most a slice of them.
    pub(super) fn sample(&self) -> Pairs {
        let stride = self.members.len().div_ceil(self.slice_members).max(1);
        let sampled: Vec<MemberHashes> = self.members.iter().step_by(stride).copied().collect();
        let mut pairs = Pairs::default();
        self.table.charge(sampled.len() * MEMBER_WORK);
        self.table.probe_members(&sampled, |member, probe| {
            let (_, entry) = with_same_hashes(self.table, member, probe).next().expect("every member is flagged");
            entry.key.with(|key| pairs.push(entry.count, key));
        });
        pairs
    }

    /// A boundary that very likely has `size` members above it, unless fewer are certified.
    fn estimate_boundary(&self, size: usize) -> Boundary {
        let sample = self.sample();
        let expected = size * sample.len() / self.members.len();
        // The margin is about three standard deviations.
        match sample.select(expected + 3 * expected.isqrt() + 4) {
            Some((count, key)) if !self.certification.is_above_plain(count, key) => Boundary::new(count, key.into()),
            _ => self.certification.clone(),
        }
    }
}

/// The result of one step of a read.
pub(super) enum ReadStep {
    Answered(Top),
    /// The next step continues the read.
    Unfinished,
    /// Fewer than k members are certified.
    Uncertified,
}

/// The heads of a candidate set.
#[derive(Default)]
pub(super) struct Heads {
    /// At most one for each class of reads.
    list: Vec<Head>,
    /// For each class, how many heads were begun since one had enough members.
    attempts: [u8; CLASS_KEYS_MAX.len() + 1],
}

struct Head {
    /// The largest k that it was asked for.
    k: usize,
    /// How many members a cut keeps.
    size: usize,
    boundary: Boundary,
    /// With `unchecked`, all members that are not below `boundary`. Also others: duplicates, members that have fallen,
    /// and former members.
    members: Vec<MemberHashes>,
    unchecked: Vec<MemberHashes>,
    /// The head is dropped when `members` grows beyond this number.
    members_max: usize,
}

impl Heads {
    /// Whether a member whose count rises from `old` to `new` may pass the boundary of a head.
    #[inline]
    pub(super) fn may_be_entered(&self, old: i64, new: i64) -> bool {
        self.list.iter().any(|head| (old..=new).contains(&head.boundary.count))
    }

    /// Adds a member to the heads whose boundaries it has reached. `old` is its last count; `None` for a new member.
    pub(super) fn enter(&mut self, old: Option<i64>, count: i64, key: KeyRef<'_>, member: impl Fn() -> MemberHashes) {
        self.list.retain_mut(|head| {
            if !head.boundary.is_above(count, key) && old.is_none_or(|old| head.boundary.is_above(old, key)) {
                head.members.push(member());
            }
            head.members.len() <= head.members_max
        });
    }

    /// Does one step of a read of `k` keys. It looks up a few slices of members besides the head.
    pub(super) fn read(&mut self, set: &SetView<'_>, k: usize) -> ReadStep {
        if let Some(position) = self.list.iter().position(|head| class_of(head.k) == class_of(k)) {
            let head = self.list.swap_remove(position);
            match self.read_from(head, set, k) {
                Some(step) => return step,
                None if set.is_small() => {}
                None => return ReadStep::Unfinished,
            }
        }

        let attempts = &mut self.attempts[class_of(k)];
        let size = size_for(k).saturating_mul(2usize.saturating_pow(u32::from(*attempts)));
        *attempts = attempts.saturating_add(1);
        self.read_from(Head::new(set, k, size), set, k).unwrap_or(ReadStep::Unfinished)
    }

    /// Does one step of a read with a head, and puts the head into the list. `None` if it has too few members, and is
    /// dropped instead.
    fn read_from(&mut self, mut head: Head, set: &SetView<'_>, k: usize) -> Option<ReadStep> {
        head.k = head.k.max(k);
        head.size = head.size.max(size_for(k));

        // Cutting on the way keeps the last step short, however many members enter.
        head.check_slice(set);
        if !head.unchecked.is_empty() {
            if head.members.len() > head.size + 2 * set.slice_members {
                let pairs = head.look_up(set.table);
                head.cut(&pairs);
            }
            self.list.push(head);
            return Some(ReadStep::Unfinished);
        }

        // A head that was enlarged after failed attempts gets its usual size once it has enough for all its reads.
        let pairs = head.look_up(set.table);
        if pairs.len() >= head.k {
            self.attempts[class_of(k)] = 0;
            head.size = size_for(head.k);
        }
        let best = head.cut(&pairs);
        head.members_max = head.size.saturating_mul(2).max(GROWN_MEMBERS_MIN.min(set.candidates));

        // By D these are the best members. By A they are the best keys if the last one is certified.
        let step = match best.get(k - 1).map(|&position| pairs.pair(position)) {
            None if head.boundary.is_above_boundary(set.certification) => return None,
            Some((count, key)) if !set.certification.is_above_plain(count, key) => {
                let mut top = Top { exhausted: k as u64 == set.table.visible_totals().keys, ..Top::default() };
                for (count, key) in best[..k].iter().map(|&position| pairs.pair(position)) {
                    top.keys.push(key);
                    top.counts.push(count);
                }
                ReadStep::Answered(top)
            }
            _ => ReadStep::Uncertified,
        };
        self.list.push(head);
        Some(step)
    }

    /// Whether invariant D holds for a member with this pair.
    pub(super) fn cover(&self, member: MemberHashes, count: i64, key: KeyRef<'_>) -> bool {
        self.list.iter().all(|head| {
            head.boundary.is_above(count, key) || head.members.contains(&member) || head.unchecked.contains(&member)
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let of_head = |head: &Head| {
            let listed = head.members.capacity() + head.unchecked.capacity();
            listed * size_of::<MemberHashes>() + head.boundary.heap_bytes()
        };
        self.list.capacity() * size_of::<Head>() + self.list.iter().map(of_head).sum::<usize>()
    }
}

impl Head {
    fn new(set: &SetView<'_>, k: usize, size: usize) -> Head {
        let all = set.members.to_vec();
        let members_max = 2 * all.len();
        if set.is_small() || all.len() <= size.saturating_add(set.slice_members) {
            return Head {
                k,
                size,
                boundary: set.certification.clone(),
                members: all,
                unchecked: Vec::new(),
                members_max,
            };
        }
        Head { k, size, boundary: set.estimate_boundary(size), members: Vec::new(), unchecked: all, members_max }
    }

    /// Looks up a slice of the unchecked members, and keeps those that are not below the boundary.
    fn check_slice(&mut self, set: &SetView<'_>) {
        let Head { boundary, members, unchecked, .. } = self;
        let left = unchecked.len().saturating_sub(set.slice_members);
        set.table.charge((unchecked.len() - left) * MEMBER_WORK);
        set.table.probe_members(&unchecked[left..], |member, probe| {
            if with_same_hashes(set.table, member, probe).any(|(_, entry)| !boundary.is_above(entry.count, entry.key)) {
                members.push(member);
            }
        });
        unchecked.truncate(left);
        if left == 0 {
            unchecked.shrink_to_fit();
        }
    }

    /// Copies the pairs of the listed members that are not below the boundary. Afterwards `members` has exactly these,
    /// in the order of the pairs.
    fn look_up(&mut self, table: &Table) -> Pairs {
        let mut listed = std::mem::take(&mut self.members);
        listed.sort_unstable();
        table.charge(listed.len() * MEMBER_WORK);

        let mut pairs = Pairs::default();
        let mut copy = |member: MemberHashes, TableEntry { count, key, .. }: TableEntry<'_>| {
            key.with(|key| {
                let is_wanted = !self.boundary.is_above_plain(count, key)
                    && (mutant!("members-told-apart-by-one-hash")
                        || table.member_hashes(table.hashing().hash(key), key) == member);
                if is_wanted {
                    self.members.push(member);
                    pairs.push(count, key);
                }
                is_wanted
            })
        };

        // In a complete head, hashes that are listed once belong to at most one wanted member: another one would be
        // listed too. So the first match is the right one.
        let mut once = Vec::with_capacity(listed.len());
        for same in listed.chunk_by(|a, b| a == b) {
            match *same {
                [member] if self.unchecked.is_empty() => once.push(member),
                _ => table.members(same[0]).for_each(|(_, entry)| _ = copy(same[0], entry)),
            }
        }
        table.probe_members(&once, |member, probe| _ = table.flagged(probe).any(|(_, entry)| copy(member, entry)));
        pairs
    }

    /// Keeps the best of the pairs that were just looked up. Returns their positions, the best first.
    fn cut(&mut self, pairs: &Pairs) -> Vec<usize> {
        let best = pairs.best(self.size);
        if let Some(&last) = best.get(self.size - 1) {
            let (count, key) = pairs.pair(last);
            self.boundary = Boundary::new(count, key.into());
        }
        self.members = best.iter().map(|&position| self.members[position]).collect();
        best
    }
}

fn class_of(k: usize) -> usize {
    CLASS_KEYS_MAX.partition_point(|&keys_max| keys_max < k)
}

/// How many members a head keeps for reads of `k` keys.
fn size_for(k: usize) -> usize {
    (k + (k / 2).min(SPARE_MEMBERS_MAX)).max(SIZE_MIN)
}
