//! TopK over all shards: merges the highest counts of each.
//!
//! Every key lives in one shard, so no counts are added up: the answer is the first `k` of all lists together. With a
//! hundred shards, each has about a hundredth of the answer. So there are two passes, both within one
//! round of `rounds`:
//!
//! 1. Each shard is asked for its even share and a margin.
//! 2. A shard whose list ends above the last count of the answer may have more, and is asked for `k`.
//!
//! A list of the second pass replaces the first list of its shard, with the index at which it was read: older counts
//! may be outdated. If counts have fallen between the passes, the last count of the answer is lower than before, and
//! other shards may have to be asked again; each at most once.
//!
//! Lists of the second pass do not change any more, so only the first `k` of them together can be in the answer. The
//! rest is dropped as the lists arrive. Otherwise a client that made one shard after another hold the highest counts
//! could make the gateway store `k` keys of each.
//!
//! If a shard is split between the passes, its first list is dropped, and each child is asked for `k`.
//!
//! **Due keys.** If the request needs no exact totals, its parts have a *floor*, and shards leave out due keys below
//! it. The first pass has the highest floor, so no shard waits. A shard whose due keys reach the last count of the
//! answer is asked again, with that count as the floor. If the answer then ends lower, and its due keys reach that too,
//! all shards are asked once more, with the lowest floor.

use std::cmp::Ordering;

use dkc_cluster::ShardMap;
use dkc_mutant::mutant;
use dkc_types::ids::{Index, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::ranking::TieOrder;
use dkc_types::totals::{TopWindow, Totals};
use dkc_wire::client::{Part, TopKReply};

/// A shard's highest counts, exact. Highest count first, equal counts in the order of the round.
#[derive(Default)]
pub(super) struct ShardTop {
    pub(super) shard: ShardId,
    pub(super) index: Index,
    pub(super) keys: PackedKeys,
    pub(super) counts: Vec<i64>,
    /// Whether the shard has no more keys.
    pub(super) exhausted: bool,
    /// All of its keys.
    pub(super) totals: Totals,
    /// How many of its keys have a deadline.
    pub(super) expiring: u64,
    /// If a window of time was asked about.
    pub(super) window: Option<TopWindow>,
    /// The highest count of the due keys that were left out.
    pub(super) highest_due: Option<i64>,
}

impl ShardTop {
    /// Keeps only the first `count` keys.
    fn keep(&mut self, count: usize) {
        if count < self.counts.len() {
            let unlisted_max = self.rise_max_from(count);
            if let Some(window) = &mut self.window {
                window.unlisted_max = unlisted_max;
                window.errors.truncate(count);
            }
            self.counts.truncate(count);
            let mut keys = PackedKeys::default();
            self.keys.iter().take(count).for_each(|key| keys.push(key));
            self.keys = keys;
        }
    }

    /// If a window was asked about: by how much each key rose at most that is not listed before this position.
    fn rise_max_from(&self, position: usize) -> u64 {
        self.window.as_ref().map_or(0, |window| rise_max_from(window, &self.counts, position))
    }
}

/// By how much each key of a window rose at most that is not listed before `position`. `least` has the listed rises.
fn rise_max_from(window: &TopWindow, least: &[i64], position: usize) -> u64 {
    let rises = least.iter().zip(&window.errors).skip(position);
    rises.map(|(least, error)| least.unsigned_abs().saturating_add(*error)).fold(window.unlisted_max, u64::max)
}

/// The lists that have arrived for one TopK.
pub(super) struct TopKMerge {
    k: usize,
    ties: TieOrder,
    /// How many keys each shard is asked for in the first pass.
    asked: usize,
    lists: Vec<List>,
    /// Whether the second pass has begun.
    in_second_pass: bool,
    /// The floor of the next parts.
    floor: i64,
    /// Whether all shards are read again, with the lowest floor.
    has_restarted: bool,
    /// Local reads: the age of the oldest state that a replica has answered from; 0 if the reads were linearizable.
    age_micros: u64,
}

/// The last answer of a shard.
struct List {
    top: ShardTop,
    /// Whether the shard was asked for all `k`. A list of the first pass must also leave out no due keys.
    is_whole: bool,
}

/// A key that competes for a place in the answer.
#[derive(Clone, Copy)]
struct Ranked<'a> {
    count: i64,
    key: &'a [u8],
    /// The position of its list in `lists`.
    list: usize,
}

/// A list that is empty and not exhausted. It may have more, so its shard is asked.
fn unread(shard: ShardId) -> List {
    List { top: ShardTop { shard, ..ShardTop::default() }, is_whole: false }
}

/// How many of `k` rows each of this many shards is first asked for. The margin is in standard deviations of a shard's
/// share, approximately.
pub(in crate::gateway) fn first_share(k: usize, shards: usize, margin: usize) -> usize {
    let share = k.div_ceil(shards.max(1));
    if shards <= 1 { k } else { k.min(share + margin * (share.isqrt() + 1)) }
}

impl TopKMerge {
    /// For the first `k` keys of this many shards, with the margin of [`first_share`].
    pub(super) fn new(k: usize, shards: usize, margin: usize) -> TopKMerge {
        let asked = first_share(k, shards, margin);
        TopKMerge {
            k,
            ties: TieOrder::Ascending,
            asked,
            lists: Vec::with_capacity(shards),
            in_second_pass: false,
            floor: i64::MAX,
            has_restarted: false,
            age_micros: 0,
        }
    }

    /// The same, for lists with this order of equal counts.
    pub(super) fn with_ties(self, ties: TieOrder) -> TopKMerge {
        TopKMerge { ties: if mutant!("top-merges-ties-ascending") { TieOrder::Ascending } else { ties }, ..self }
    }

    fn order(&self) -> impl Fn(&Ranked<'_>, &Ranked<'_>) -> Ordering + Copy + use<> {
        let ties = self.ties;
        move |one, other| ties.compare((one.count, one.key), (other.count, other.key))
    }

    /// How many keys to ask each shard for in the first pass.
    pub(super) fn asked(&self) -> usize {
        self.asked
    }

    /// The count from which on the shard that is asked next has to wait for due keys.
    pub(super) fn floor(&self) -> i64 {
        self.floor
    }

    /// Adds a shard's list. In the second pass it replaces the shard's first list.
    pub(super) fn add(&mut self, top: ShardTop, age_micros: u64) {
        self.age_micros = self.age_micros.max(age_micros);
        if !self.in_second_pass {
            let is_whole = self.asked == self.k && top.highest_due.is_none();
            return self.lists.push(List { top, is_whole });
        }

        let known = self.lists.iter_mut().find(|known| known.top.shard == top.shard);
        *known.expect("who is asked again has answered before") = List { top, is_whole: true };
        self.drop_excess();
    }

    /// Drops keys that cannot be in the answer, once there are more than `2 * k`.
    fn drop_excess(&mut self) {
        let whole = |lists: &[List]| -> usize {
            lists.iter().filter(|list| list.is_whole).map(|list| list.top.counts.len()).sum()
        };
        if self.k == 0 || whole(&self.lists) <= 2 * self.k {
            return;
        }

        // Of the keys in whole lists, only the first `k` can be in the answer. If such a list has to be read again,
        // `shard_with_more` restarts all lists.
        let mut ranked: Vec<Ranked<'_>> = self.ranked();
        ranked.retain(|ranked| self.lists[ranked.list].is_whole);
        ranked.select_nth_unstable_by(self.k - 1, self.order());

        let mut kept = vec![0; self.lists.len()];
        ranked[..self.k].iter().for_each(|ranked| kept[ranked.list] += 1);
        for (list, kept) in self.lists.iter_mut().zip(kept).filter(|(list, _)| list.is_whole) {
            list.top.keep(kept);
        }
    }

    /// After every shard has answered: the next shard to ask for all `k`, if there is one. It is not split.
    pub(super) fn next_shard(&mut self, map: &ShardMap) -> Option<ShardId> {
        loop {
            let shard = self.shard_with_more()?;
            if !map.is_split(shard) {
                return Some(shard);
            }

            // The shard was split during this round, so its children replace it.
            let parent = self.lists.remove(self.lists.iter().position(|list| list.top.shard == shard)?);
            if mutant!("top-keeps-the-parent") {
                self.lists.push(List { is_whole: true, ..parent });
            }
            self.lists.extend(map.successors_of(shard).iter().map(|child| unread(child.shard)));
        }
    }

    /// A shard that has to be asked for all `k`, if there is one.
    fn shard_with_more(&mut self) -> Option<ShardId> {
        if mutant!("second-round-left-out") {
            return None;
        }

        // Only a list that was cut short, or that leaves out due keys, can lack a key of the answer.
        let partial = |list: &&List| (!list.is_whole && !list.top.exhausted) || list.top.highest_due.is_some();
        if !self.lists.iter().any(|list| partial(&list)) {
            return None;
        }

        // Such a list is enough if it reaches down to the last key of the answer so far.
        let order = self.order();
        let mut ranked = self.ranked();
        // If there are fewer than `k` keys so far, every further key belongs in the answer.
        let last = (ranked.len() >= self.k && self.k > 0).then(|| *ranked.select_nth_unstable_by(self.k - 1, order).1);
        let may_have_more = |List { top, .. }: &&List| {
            // All keys that the shard has not looked at rank below its due keys.
            if let Some(highest_due) = top.highest_due {
                return last.is_none_or(|last| highest_due >= last.count);
            }
            let Some(end) = top.counts.len().checked_sub(1) else { return self.k > 0 };
            let lowest = || Ranked { count: top.counts[end], key: top.keys.key(end), list: 0 };
            last.is_none_or(|last| order(&lowest(), &last) == Ordering::Less)
        };
        let list = self.lists.iter().filter(partial).find(may_have_more)?;
        let shard = list.top.shard;
        let last_count = last.map_or(i64::MIN, |last| last.count);

        // Whole lists were shortened in the belief that none of them would change.
        if list.is_whole {
            self.lists = self.lists.iter().map(|list| unread(list.top.shard)).collect();
            self.has_restarted = true;
        }
        self.floor = if self.has_restarted { i64::MIN } else { last_count };
        self.in_second_pass = true;
        Some(shard)
    }

    fn ranked(&self) -> Vec<Ranked<'_>> {
        let keys = self.lists.iter().map(|list| list.top.counts.len()).sum();
        let mut ranked = Vec::with_capacity(keys);
        for (list, List { top, .. }) in self.lists.iter().enumerate() {
            ranked.extend(top.keys.iter().zip(&top.counts).map(|(key, &count)| Ranked { count, key, list }));
        }
        ranked
    }

    /// What holds for all shards of a window, if one was asked about. `own` says how many keys of each shard are in the
    /// answer.
    fn window(&self, own: &[u32]) -> Option<TopWindow> {
        let mut merged = TopWindow::default();
        for (list, own) in self.lists.iter().zip(own) {
            let window = list.top.window.as_ref()?;
            merged.since = merged.since.max(window.since);
            merged.unlisted_max = merged.unlisted_max.max(list.top.rise_max_from(*own as usize));
        }
        Some(merged)
    }

    /// The merged answer.
    pub(super) fn merge(mut self) -> MergedTop {
        // Select the first `k` keys of all lists, in order.
        self.lists.sort_by_key(|list| list.top.shard);
        let mut ranked = self.ranked();
        if ranked.len() > 2 * self.k {
            ranked.select_nth_unstable_by(self.k, self.order());
            ranked.truncate(self.k);
        }
        // The stable sort finds the sorted lists, and only merges them.
        ranked.sort_by(self.order());
        ranked.truncate(self.k);

        // The bound of a window depends on how many keys of each shard are in the answer.
        let owners: Vec<usize> = ranked.iter().map(|ranked| ranked.list).collect();
        let mut own = vec![0u32; self.lists.len()];
        owners.iter().for_each(|&position| own[position] += 1);
        let window = self.window(&own);

        // Copy the keys, with their counts and errors.
        let mut reply = TopKReply { age_micros: self.age_micros, window, ..TopKReply::default() };
        reply.keys = PackedKeys::with_capacity(ranked.len(), ranked.iter().map(|ranked| ranked.key.len()).sum());
        reply.counts.reserve_exact(ranked.len());
        own.fill(0);
        for Ranked { count, key, list: position } in ranked {
            reply.keys.push(key);
            reply.counts.push(count);
            if let (Some(window), Some(of_shard)) = (&mut reply.window, &self.lists[position].top.window) {
                window.errors.push(of_shard.errors[own[position] as usize]);
            }
            own[position] += 1;
        }

        // Add what the shards have said about themselves.
        let part =
            |List { top, .. }: &List| Part { shard: top.shard, keys: 0, applied_index: top.index, first_position: 0 };
        let parts = self.lists.iter().map(part).collect();
        reply.expiring = self.lists.iter().map(|list| list.top.expiring).fold(0, u64::saturating_add);
        reply.totals = self.lists.iter().fold(Totals::default(), |sum, list| sum + list.top.totals);
        MergedTop { reply, parts, owners }
    }
}

/// The answer of a round. The reply for a smaller `k` is cut from it.
#[derive(Debug)]
pub(super) struct MergedTop {
    /// The reply for the round's `k`, without parts.
    reply: TopKReply,
    /// The index at which each shard was read. The keys of the parts are not counted.
    parts: Vec<Part>,
    /// For each key, the position of its shard in `parts`.
    owners: Vec<usize>,
}

impl MergedTop {
    /// Bytes of its keys and counts.
    pub(super) fn bytes(&self) -> usize {
        self.reply.keys.size_bytes() + size_of_val(self.reply.counts.as_slice())
    }

    /// The reply with the first `k` keys. Without parts, its cost does not depend on the number of shards.
    pub(super) fn first(&self, k: usize, wants_parts: bool) -> TopKReply {
        let TopKReply { keys, counts, window, age_micros, totals, expiring, .. } = &self.reply;
        let k = k.min(counts.len());
        let key_bytes = k.checked_sub(1).map_or(0, |last| keys.ends[last] as usize);

        // The keys that are cut off are unlisted now.
        let window = window.as_ref().map(|window| TopWindow {
            since: window.since,
            errors: window.errors[..k].to_vec(),
            unlisted_max: rise_max_from(window, counts, k),
        });

        let mut parts = Vec::new();
        if wants_parts {
            parts.clone_from(&self.parts);
            self.owners[..k].iter().for_each(|&position| parts[position].keys += 1);
        }
        TopKReply {
            parts,
            keys: PackedKeys { bytes: keys.bytes[..key_bytes].to_vec(), ends: keys.ends[..k].to_vec() },
            counts: counts[..k].to_vec(),
            age_micros: *age_micros,
            totals: *totals,
            window,
            period: None,
            expiring: *expiring,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::ids::UnixSeconds;
    use dkc_types::prng::Prng;

    fn whole(tops: TopKMerge) -> TopKReply {
        tops.merge().first(usize::MAX, true)
    }

    /// A shard's list of its first `asked` keys.
    fn list(shard: u32, index: u64, counters: &[(String, i64)], asked: usize) -> ShardTop {
        let mut sorted = counters.to_vec();
        sorted.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        let exhausted = sorted.len() <= asked;
        let mut keys = PackedKeys::default();
        sorted.iter().take(asked).for_each(|(key, _)| keys.push(key.as_bytes()));
        let counts = sorted.iter().take(asked).map(|&(_, count)| count).collect();
        ShardTop {
            shard: ShardId(shard),
            index: Index(index),
            keys,
            counts,
            exhausted,
            highest_due: None,
            totals: Totals::default(),
            window: None,
            expiring: 0,
        }
    }

    // Shards are read at different times, and those of the second pass later still. The answer has to be exact for the
    // counts that were read.
    /// A list of keys with these counts, from which due keys were left out.
    fn without_due(shard: u32, counts: &[i64], highest_due: i64) -> ShardTop {
        let counters: Vec<_> = counts.iter().map(|count| (format!("{shard}:{count}"), *count)).collect();
        ShardTop { exhausted: false, highest_due: Some(highest_due), ..list(shard, 1, &counters, counts.len()) }
    }

    #[test]
    fn a_shard_waits_only_for_due_keys_that_reach_the_answer() {
        let mut tops = TopKMerge::new(3, 2, 4);
        tops.add(without_due(1, &[9, 7], 2), 0);
        tops.add(without_due(2, &[8, 6], 50), 0);
        assert_eq!((tops.shard_with_more(), tops.floor()), (Some(ShardId(2)), 7));
        tops.add(without_due(2, &[8, 6], 1), 0);
        assert_eq!(tops.shard_with_more(), None);
        assert_eq!(whole(tops).counts, [9, 8, 7]);
    }

    #[test]
    fn all_shards_are_read_again_if_the_answer_falls_to_a_due_key() {
        let mut tops = TopKMerge::new(3, 2, 4);
        tops.add(without_due(1, &[9, 7], 2), 0);
        tops.add(without_due(2, &[8, 6], 50), 0);
        assert_eq!(tops.shard_with_more(), Some(ShardId(2)));
        tops.add(without_due(2, &[3], 5), 0);
        for shard in [2, 1] {
            assert_eq!((tops.shard_with_more(), tops.floor()), (Some(ShardId(shard)), i64::MIN));
            tops.add(list(shard, 2, &[(shard.to_string(), shard.into())], 3), 0);
        }
        assert_eq!(tops.shard_with_more(), None);
        assert_eq!(whole(tops).counts, [2, 1]);
    }

    #[test]
    fn counts_that_change_between_the_rounds_are_merged_as_they_were_read() {
        let mut prng = Prng::new(77);
        let mut asked_again = 0;
        for _ in 0..2_000 {
            let shards = 1 + prng.below(6) as usize;
            let k = prng.below(25) as usize;
            let spread = 1 + prng.below(30);
            let mut state: Vec<Vec<(String, i64)>> = (0..shards)
                .map(|shard| {
                    (0..prng.below(20)).map(|key| (format!("{key}-{shard}"), prng.below(spread) as i64)).collect()
                })
                .collect();
            let mut read = state.clone();
            let mut tops = TopKMerge::new(k, shards, prng.below(2) as usize);
            let (mut due, mut asked) = ((0..shards).collect::<Vec<_>>(), tops.asked());
            while !due.is_empty() {
                for shard in due {
                    for (_, count) in state.iter_mut().flatten() {
                        *count += if prng.chance(1, 3) { prng.below(21) as i64 - 10 } else { 0 };
                    }
                    read[shard] = state[shard].clone();
                    tops.add(list(shard as u32, 1, &read[shard], asked), 0);
                }
                due = tops.shard_with_more().into_iter().map(|shard| shard.0 as usize).collect();
                (asked, asked_again) = (k, asked_again + due.len());
            }
            let mut all: Vec<_> = read.concat();
            all.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            all.truncate(k);
            assert_eq!(named(&whole(tops)), all);
        }
        assert!(asked_again > 100);
    }

    fn named(reply: &TopKReply) -> Vec<(String, i64)> {
        let keys = reply.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned());
        keys.zip(reply.counts.iter().copied()).collect()
    }

    #[test]
    fn a_shard_is_asked_for_its_share_and_a_margin() {
        let asked = |k, shards, margin| TopKMerge::new(k, shards, margin).asked();
        assert_eq!([asked(100, 1, 4), asked(100, 2, 4), asked(100, 16, 4), asked(100, 256, 4)], [100, 82, 19, 9]);
        assert_eq!([asked(1, 9, 4), asked(0, 9, 0), asked(10, 3, 0)], [1, 0, 4]);
    }

    // Two passes give the same answer as whole lists would, whatever the counts and the size of the first pass.
    #[test]
    fn two_rounds_give_the_same_answer_as_whole_lists() {
        let mut prng = Prng::new(7);
        let mut rounds = 0;
        for _ in 0..2_000 {
            let shards = 1 + prng.below(6) as usize;
            let spread = 1 + prng.below(30);
            let shard = |prng: &mut Prng, shard: usize| -> Vec<(String, i64)> {
                (0..prng.below(20)).map(|n| (format!("{n}-{shard}"), prng.below(spread) as i64 - 5)).collect()
            };
            let counters: Vec<_> = (0..shards).map(|number| shard(&mut prng, number)).collect();
            let k = prng.below(25) as usize;
            let mut tops = TopKMerge::new(k, shards, 0);
            for (number, own) in counters.iter().enumerate() {
                tops.add(list(number as u32, 1, own, tops.asked()), 0);
            }
            while let Some(shard) = tops.shard_with_more() {
                rounds += 1;
                tops.add(list(shard.0, 2, &counters[shard.0 as usize], k), 0);
            }
            let mut all: Vec<_> = counters.concat();
            all.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            all.truncate(k);
            assert_eq!(named(&whole(tops)), all);
        }
        assert!(rounds > 500, "{rounds}");
    }

    /// How much more than certain a key of [`recent`] rose.
    fn error(key: &[u8]) -> u64 {
        key.iter().map(|byte| u64::from(*byte)).sum::<u64>() % 9
    }

    /// A shard's answer about a window, cut after `asked` keys. No key that it does not know rose by more than `floor`.
    fn recent(shard: u32, rises: &[(String, i64)], floor: u64, asked: usize) -> ShardTop {
        let known: Vec<_> = rises.iter().filter(|(_, rise)| *rise as u64 > floor).cloned().collect();
        let mut top = list(shard, 1, &known, asked);
        let left = known.iter().filter(|(key, _)| !top.keys.iter().any(|listed| listed == key.as_bytes()));
        let unlisted_max = left.map(|(key, rise)| *rise as u64 + error(key.as_bytes())).fold(floor, u64::max);
        let errors = top.keys.iter().map(error).collect();
        top.window = Some(TopWindow { since: UnixSeconds(60), errors, unlisted_max });
        top
    }

    #[test]
    fn a_merged_trending_list_bounds_the_increase_of_omitted_keys() {
        let mut prng = Prng::new(9);
        for _ in 0..2_000 {
            let shards = 1 + prng.below(6) as usize;
            let (k, spread) = (1 + prng.below(25) as usize, 1 + prng.below(30));
            let shard = |prng: &mut Prng, shard: usize| -> (Vec<(String, i64)>, u64) {
                let rises = (0..prng.below(20)).map(|n| (format!("{n}-{shard}"), prng.below(spread) as i64)).collect();
                (rises, prng.below(4))
            };
            let rises: Vec<_> = (0..shards).map(|number| shard(&mut prng, number)).collect();
            let mut tops = TopKMerge::new(k, shards, 0);
            for (number, (own, floor)) in rises.iter().enumerate() {
                tops.add(recent(number as u32, own, *floor, tops.asked()), 0);
            }
            while let Some(shard) = tops.shard_with_more() {
                let (own, floor) = &rises[shard.0 as usize];
                tops.add(recent(shard.0, own, *floor, k), 0);
            }
            // Another request of the round has asked for more keys.
            let k = 1 + prng.below(k as u64) as usize;
            let reply = tops.merge().first(k, false);
            assert!(reply.parts.is_empty());
            let window = reply.window.as_ref().expect("it is about a window");
            assert_eq!(window.since, UnixSeconds(60));
            assert_eq!(window.errors, reply.keys.iter().map(error).collect::<Vec<_>>());
            let listed = named(&reply);
            let known_of = |(own, floor): &(Vec<(String, i64)>, u64)| -> Vec<(String, i64)> {
                own.iter().filter(|(_, rise)| *rise as u64 > *floor).cloned().collect()
            };
            let mut known: Vec<_> = rises.iter().flat_map(known_of).collect();
            known.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            assert_eq!(listed, known[..k.min(known.len())]);
            let left = known.iter().skip(k).map(|(key, rise)| *rise as u64 + error(key.as_bytes()));
            assert_eq!(window.unlisted_max, left.chain(rises.iter().map(|(_, floor)| *floor)).max().expect("a shard"));
        }
    }

    // T3: the second pass reads the counts again, and its list replaces the first one.
    #[test]
    fn a_key_that_rises_between_rounds_is_ranked_by_its_new_count() {
        let counters = |counts: &[(&str, i64)]| -> Vec<(String, i64)> {
            counts.iter().map(|&(key, count)| (key.to_owned(), count)).collect()
        };
        let before = counters(&[("a", 9), ("b", 8), ("c", 7)]);
        let after = counters(&[("a", 9), ("b", 8), ("c", 70)]);
        let mut tops = TopKMerge::new(3, 2, 0);
        assert_eq!(tops.asked(), 2);
        tops.add(list(0, 4, &before, 2), 0);
        tops.add(list(1, 5, &counters(&[("x", 1), ("y", 0), ("z", -1)]), 2), 0);
        assert_eq!(tops.shard_with_more(), Some(ShardId(0)));
        tops.add(list(0, 6, &after, 3), 0);
        assert_eq!(tops.shard_with_more(), None);
        let reply = whole(tops);
        assert_eq!(named(&reply), counters(&[("c", 70), ("a", 9), ("b", 8)]));
        let points: Vec<_> = reply.parts.iter().map(|part| (part.applied_index.0, part.keys)).collect();
        assert_eq!(points, [(6, 3), (5, 0)]);
    }

    #[test]
    fn counts_that_fall_between_the_rounds_let_other_shards_in() {
        let counters = |counts: &[(&str, i64)]| -> Vec<(String, i64)> {
            counts.iter().map(|&(key, count)| (key.to_owned(), count)).collect()
        };
        let mut tops = TopKMerge::new(4, 2, 0);
        tops.add(list(0, 1, &counters(&[("a", 9), ("b", 8), ("c", 7)]), 2), 0);
        tops.add(list(1, 1, &counters(&[("x", 6), ("y", 5), ("z", 4)]), 2), 0);
        assert_eq!(tops.shard_with_more(), Some(ShardId(0)));
        tops.add(list(0, 2, &counters(&[("a", 3), ("b", 2), ("c", 1)]), 4), 0);
        assert_eq!(tops.shard_with_more(), Some(ShardId(1)));
        tops.add(list(1, 3, &counters(&[("x", 6), ("y", 5), ("z", 4)]), 4), 0);
        assert_eq!(tops.shard_with_more(), None);
        assert_eq!(named(&whole(tops)), counters(&[("x", 6), ("y", 5), ("z", 4), ("a", 3)]));
    }

    #[test]
    fn a_large_table_keeps_enough_candidates_for_the_largest_top_k() {
        use dkc_types::limits::{SHARDS_MAX, TOP_FIRST_MARGIN, TOP_KEYS_MAX};
        for shards in 1..=SHARDS_MAX {
            let asked = TopKMerge::new(TOP_KEYS_MAX, shards, TOP_FIRST_MARGIN).asked();
            assert!(asked <= dkc_counters::candidates_per_large_table(shards), "{shards} shards");
        }
    }
}
