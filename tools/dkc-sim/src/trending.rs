//! Checks which keys are said to have risen most in a window of time.
//!
//! The log alone says where a window begins, whatever the clocks did. Entries of one minute that follow each other are a
//! *slice*. A window has the slices at the end of the log, back to the first one that is older than was asked for. It may
//! be shorter only if the shard cannot know more, and then the answer has to say so.
//!
//! The answer of each shard is checked, and then the one that the gateway has merged from them.

use std::collections::{BTreeMap, BTreeSet};

use dkc_types::ids::UnixSeconds;
use dkc_types::namespace::TableKey;
use dkc_types::totals::TopWindow;
use dkc_wire::client::TopKReply;

/// An entry that is earlier than the one before by this many seconds at most counts as of the same time.
const SKEW_SECONDS: u64 = 60;
/// A shard keeps at least this many slices before the present one.
const SLICES_KEPT: usize = 60;
/// A window of whole hours goes back at least this many. Each may have a single slice.
const HOURS_KEPT: usize = 24;
/// A window of whole days goes back at least this many. A shard keeps 30, but a clock that jumps can use up two for a day.
const DAYS_KEPT: usize = 15;
const HOUR_SECONDS: u64 = 3_600;
const DAY_SECONDS: u64 = 86_400;

/// The present counts of a table.
type Counts<'a> = BTreeMap<&'a [u8], i64>;

/// What a gateway has asked a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowAsked {
    pub(super) table: TableKey,
    pub(super) k: usize,
    pub(super) from: UnixSeconds,
}

/// What a shard has answered.
#[derive(Debug)]
pub(super) struct ShardWindow {
    pub(super) asked: WindowAsked,
    pub(super) reply: TopKReply,
    /// The sketch has room for this many keys in every slice. If the table never had more, the answer must be exact.
    pub(super) exact_keys_max: usize,
    pub(super) checked: bool,
}

/// A change of a key's count. A key that does not exist counts as 0.
#[derive(Debug)]
struct Change<'a> {
    key: &'a [u8],
    old: i64,
    new: i64,
}

#[derive(Debug)]
struct Slice {
    /// The second at which it begins.
    start: u64,
    /// The position of its first change.
    first: usize,
}

/// Every change of a table so far.
#[derive(Debug, Default)]
pub(super) struct History<'a> {
    changes: Vec<Change<'a>>,
    second: u64,
    slices: Vec<Slice>,
    /// Whether there were keys before the first entry with a time.
    has_past: bool,
    /// The position of the first change that is in the sums of this shard. Another shard has those before it.
    first_summed: usize,
}

impl<'a> History<'a> {
    /// An entry of this time begins. One without a time belongs to the slice before it, if there is one.
    pub(super) fn begin_entry(&mut self, time: Option<UnixSeconds>, state: &Counts<'_>) {
        let Some(UnixSeconds(second)) = time else { return };
        if second >= self.second || self.second - second > SKEW_SECONDS {
            self.second = second;
        }
        let first = self.changes.len();
        if self.slices.is_empty() && !state.is_empty() {
            self.has_past = true;
            self.slices.push(Slice { start: self.second, first });
        } else if self.slices.last().is_none_or(|last| last.start / 60 != self.second / 60) {
            self.slices.push(Slice { start: self.second / 60 * 60, first });
        }
    }

    /// Windows begin again, at the time of the last entry.
    pub(super) fn reset(&mut self, state: &Counts<'_>) {
        if !self.slices.is_empty() {
            (self.slices, self.has_past) = (Vec::new(), false);
            self.begin_entry(Some(UnixSeconds(self.second)), state);
        }
    }

    /// The shard is a child of a split, and its sibling keeps all changes so far in its sums.
    pub(super) fn restart_sums(&mut self) {
        self.first_summed = self.changes.len();
    }

    pub(super) fn changed(&mut self, key: &'a [u8], old: i64, new: i64) {
        self.changes.push(Change { key, old, new });
    }

    /// The first slice of the window from a time on.
    fn first_slice(&self, from: u64) -> usize {
        self.slices.iter().rposition(|slice| slice.start < from).map_or(0, |before| before + 1)
    }

    /// Whether the clock has gone back across a time. The log alone does not say which side was wrong, so a window from this
    /// time on may begin with any slice.
    fn has_dip(&self, from: u64) -> bool {
        self.slices.iter().skip_while(|slice| slice.start < from).any(|slice| slice.start < from)
    }

    /// The changes from a slice on.
    fn changes_from(&self, slice: usize) -> &[Change<'a>] {
        self.slices.get(slice).map_or(&[], |slice| &self.changes[slice.first..])
    }

    /// The slices with which the window of a shard's answer may begin. There are several only if the shard has
    /// forgotten slices, and the clock has shown the same minute more than once.
    fn beginnings(&self, answer: &ShardWindow, state: &Counts<'_>) -> Vec<usize> {
        let Some(window) = &answer.reply.window else { return Vec::new() };
        let (from, since) = (answer.asked.from.0, window.since.0);
        let first = self.first_slice(from);
        let known_since = match self.slices.first() {
            None if !state.is_empty() => u64::MAX,
            Some(oldest) if first == 0 && self.has_past => oldest.start,
            _ => from,
        };
        let may_be_oldest = |at: &usize| {
            let kept = &self.slices[*at..];
            let days = || kept.chunk_by(|one, next| one.start / DAY_SECONDS == next.start / DAY_SECONDS).count();
            let has_days = || !from.is_multiple_of(DAY_SECONDS) || days() > DAYS_KEPT;
            let least = if from.is_multiple_of(HOUR_SECONDS) { HOURS_KEPT } else { SLICES_KEPT };
            let may_have_forgotten = *at > 0 && self.slices.len() > SLICES_KEPT;
            may_have_forgotten && kept[0].start == since && kept.len() > least && has_days()
        };
        let whole = (since == known_since).then_some(first);
        if self.has_dip(from) {
            return (0..=self.slices.len()).collect();
        }
        whole.into_iter().chain((first..self.slices.len()).filter(may_be_oldest)).collect()
    }

    /// Checks the answer of a shard against `state`, its present counts.
    pub(super) fn check_shard(&self, answer: &ShardWindow, state: &Counts<'_>) -> Result<(), String> {
        let ShardWindow { asked, reply, exact_keys_max, .. } = answer;
        let keys: BTreeSet<&[u8]> = self.changes.iter().map(|change| change.key).collect();
        let check = |slice| {
            let changes = self.changes_from(slice);
            let summed = changes.iter().rev().take(self.changes.len() - self.first_summed);
            let sum: i128 = summed.map(|change| i128::from(change.new) - i128::from(change.old)).sum();
            if reply.totals.sum != sum {
                return Err(format!("the sum of all counts changed by {sum}"));
            }
            let rises = rises(changes, state);
            check_bounds(reply, &rises)?;
            if keys.len() <= *exact_keys_max { check_exact(reply, asked.k, &rises) } else { Ok(()) }
        };
        check_list(reply, asked.k, reply.counts.len(), state)
            .and_then(|()| check_any(self.beginnings(answer, state), check))
            .map_err(|what| format!("{what}: {answer:?}; the log has {:?}", self.slices))
    }

    /// Checks this shard's keys in a merged answer, which has `own` of them. `answers` are all that the shard has given in
    /// this state. `was_upgraded` says that some shard has entries without a time.
    pub(super) fn check_merged(
        &self,
        reply: &TopKReply,
        (k, own): (usize, usize),
        answers: &[&ShardWindow],
        was_upgraded: bool,
        state: &Counts<'_>,
    ) -> Result<(), String> {
        let since = window_of(reply)?.since;
        let beginnings: Vec<usize> = if answers.is_empty() {
            // Of real servers only the merged answer is known. If another shard knows less, this one may begin earlier.
            let first = self.first_slice(since.0 / 60 * 60);
            (if was_upgraded || self.has_dip(since.0 / 60 * 60) { 0 } else { first }..=first).rev().collect()
        } else {
            let fits = |one: &&&ShardWindow| one.reply.window.as_ref().is_some_and(|window| window.since <= since);
            answers.iter().filter(fits).flat_map(|one| self.beginnings(one, state)).collect()
        };
        check_list(reply, k, own, state)
            .and_then(|()| check_any(beginnings, |slice| check_bounds(reply, &rises(self.changes_from(slice), state))))
            .map_err(|what| format!("{what}: {reply:?}"))
    }
}

fn window_of(reply: &TopKReply) -> Result<&TopWindow, String> {
    let window = reply.window.as_ref().filter(|window| window.errors.len() == reply.counts.len());
    window.ok_or_else(|| "an answer about a window does not describe it".into())
}

/// A check must hold for one of the slices with which a window may begin.
fn check_any(beginnings: Vec<usize>, check: impl Fn(usize) -> Result<(), String>) -> Result<(), String> {
    let results = beginnings.into_iter().map(check).reduce(|first, next| next.or(first));
    results.unwrap_or_else(|| Err("the window cannot begin when the answer says".into()))
}

/// By how much each key that exists is above the lowest count that it had during these changes.
fn rises<'a>(changes: &[Change<'_>], state: &Counts<'a>) -> BTreeMap<&'a [u8], u64> {
    let mut lowest = state.clone();
    for Change { key, old, new } in changes {
        if let Some(lowest) = lowest.get_mut(*key) {
            *lowest = (*lowest).min(*old).min(*new);
        }
    }
    state.iter().map(|(key, count)| (*key, count.abs_diff(lowest[key]))).collect()
}

/// The keys are in order, each is there once and has risen, and `own` of them exist in this shard.
fn check_list(reply: &TopKReply, k: usize, own: usize, state: &Counts<'_>) -> Result<(), String> {
    let all: Vec<(i64, &[u8])> = reply.counts.iter().copied().zip(reply.keys.iter()).collect();
    if !all.is_sorted_by(|a, b| (b.0, a.1) < (a.0, b.1)) || all.len() > k || all.iter().any(|(rise, _)| *rise <= 0) {
        return Err("the list is out of order or too long".into());
    }
    let existing: BTreeSet<&[u8]> = reply.keys.iter().filter(|key| state.contains_key(*key)).collect();
    let of_shards: usize = reply.parts.iter().map(|part| part.keys as usize).sum();
    if existing.len() != own || of_shards != all.len() {
        return Err("a listed key does not exist, or is listed twice".into());
    }
    Ok(())
}

/// The rise of each key is within the bounds of the answer.
fn check_bounds(reply: &TopKReply, rises: &BTreeMap<&[u8], u64>) -> Result<(), String> {
    let window = window_of(reply)?;
    for (key, truth) in rises {
        let bounds = match reply.keys.iter().position(|listed| listed == *key) {
            Some(at) => {
                let least = reply.counts[at].unsigned_abs();
                least..=least.saturating_add(window.errors[at])
            }
            None => 0..=window.unlisted_max,
        };
        if !bounds.contains(truth) {
            return Err(format!("{key:?} rose by {truth}, the answer says {bounds:?}"));
        }
    }
    Ok(())
}

/// The answer lists the keys that rose most, and no bound is wider than it has to be.
fn check_exact(reply: &TopKReply, k: usize, rises: &BTreeMap<&[u8], u64>) -> Result<(), String> {
    let window = window_of(reply)?;
    let shown = |rise: u64| i64::try_from(rise).unwrap_or(i64::MAX);
    let mut risen: Vec<u64> = rises.values().copied().filter(|rise| *rise > 0).collect();
    risen.sort_by_key(|rise| std::cmp::Reverse(shown(*rise)));
    let (listed, unlisted) = risen.split_at(k.min(risen.len()));
    let expected = listed.iter().map(|rise| (shown(*rise), rise - shown(*rise).unsigned_abs()));
    let is_exact = expected.eq(reply.counts.iter().copied().zip(window.errors.iter().copied()))
        && window.unlisted_max == unlisted.iter().copied().max().unwrap_or(0);
    if is_exact { Ok(()) } else { Err(format!("the sketch has room for all keys, and they rose by {risen:?}")) }
}

#[cfg(test)]
mod tests {
    use crate::trending::*;
    use dkc_types::ids::{Index, ShardId};
    use dkc_types::namespace::TableKey;
    use dkc_types::totals::Totals;
    use dkc_wire::client::Part;

    /// Checks an answer about the time from second 600 on. The clock was set back once; `a` rose by 5,
    /// and `b` was deleted.
    fn check(listed: &[(&[u8], i64)], since: u64, unlisted_max: u64) -> Result<(), String> {
        let mut history = History::default();
        for (second, key, old, new) in
            [(30, b"a", 0, 1), (60, b"a", 1, 2), (661, b"b", 0, 3), (659, b"a", 2, 7), (720, b"b", 3, 0)]
        {
            history.begin_entry(Some(UnixSeconds(second)), &Counts::new());
            history.changed(key, old, new);
        }
        let mut reply = TopKReply {
            parts: vec![Part {
                shard: ShardId(1),
                keys: listed.len() as u32,
                applied_index: Index(5),
                first_position: 0,
            }],
            counts: listed.iter().map(|(_, rise)| *rise).collect(),
            totals: Totals { keys: 1, sum: 5 },
            window: Some(TopWindow { since: UnixSeconds(since), errors: vec![0; listed.len()], unlisted_max }),
            ..TopKReply::default()
        };
        listed.iter().for_each(|(key, _)| reply.keys.push(key));
        let asked = WindowAsked { table: TableKey::DEFAULT, k: 9, from: UnixSeconds(600) };
        let answer = ShardWindow { asked, reply, exact_keys_max: 2, checked: false };
        history.check_shard(&answer, &Counts::from([(&b"a"[..], 7)]))
    }

    #[test]
    fn the_checker_catches_wrong_replies_even_if_clocks_go_back() {
        assert_eq!(check(&[(b"a", 5)], 600, 0), Ok(()));
        assert!(check(&[], 600, 0).is_err(), "empty");
        assert!(check(&[], 600, 5).is_err(), "vague without a reason");
        assert!(check(&[(b"a", 7)], 600, 0).is_err(), "begins too early");
        assert!(check(&[(b"a", 5)], 660, 0).is_err(), "shorter without a reason");
        assert!(check(&[(b"a", 5), (b"b", 3)], 600, 0).is_err(), "lists a deleted key");
    }
}
