//! Finds the sessions whose replies nobody will fetch, so that their memory is free for counts.
//!
//! A client that ends without closing its session leaves its last replies in the shards. If sessions use more than
//! their budget, a store reports the largest idle sessions to the meta shard, which evicts them. Their retries are then
//! refused.
//!
//! *Largest* is judged among all sessions, also the active ones. So a small idle session stays while large sessions
//! cause the excess. One pass over the sessions finds the size limit, and the next pass uses it.

use std::collections::{BTreeMap, VecDeque};

use crate::sessions::window::DedupTable;
use dkc_types::ids::{Index, Micros, SessionId};

/// About this many windows are visited in one slice of a pass.
const SLICE_WINDOWS: usize = 8_192;
/// The applied index is sampled this often within the idle time.
const SAMPLES: u64 = 8;

/// The applied index of a replica over the last minutes. It dates log entries, so windows need no timestamps.
#[derive(Debug, Default)]
pub(crate) struct AppliedHistory(VecDeque<(Micros, Index)>);

impl AppliedHistory {
    /// Notes the applied index. Returns an index that was applied at least `age_micros` ago.
    pub(crate) fn advance(&mut self, now: Micros, applied: Index, age_micros: u64) -> Option<Index> {
        if self.0.back().is_none_or(|(at, _)| at.plus(age_micros / SAMPLES) <= now) {
            self.0.push_back((now, applied));
        }

        let is_old = |(at, _): &&(Micros, Index)| at.plus(age_micros) <= now;
        while self.0.get(1).filter(is_old).is_some() {
            self.0.pop_front();
        }
        self.0.front().filter(is_old).map(|(_, index)| *index)
    }
}

/// The windows of one replica.
pub(crate) struct ShardWindows<'a> {
    pub(crate) windows: &'a DedupTable,
    /// A window is idle if no later log entry has used it.
    pub(crate) idle_up_to: Option<Index>,
}

/// Which sessions a store keeps.
#[derive(Clone, Copy)]
pub(crate) struct SessionBudget {
    /// No session is evicted while all of them fit into this.
    pub(crate) total_bytes: u64,
    /// Smaller sessions are not evicted.
    pub(crate) spared_bytes: u64,
}

/// A store's search for large idle sessions.
#[derive(Debug, Default)]
pub(crate) struct IdleSessions {
    /// Where the pass continues.
    next: SessionId,
    /// The bytes that the pass has seen, by size class: the binary logarithm of a session's bytes.
    class_bytes: BTreeMap<u32, u64>,
    /// The smallest class that did not fit the budget in the last pass.
    evicted_class: Option<u32>,
}

#[derive(Default)]
struct SessionUsage {
    bytes: u64,
    is_active: bool,
}

impl IdleSessions {
    /// Runs one slice of a pass, and returns the sessions to evict. A report may be lost: the next pass repeats it.
    pub(crate) fn search(&mut self, shards: &[ShardWindows<'_>], budget: SessionBudget) -> Vec<SessionId> {
        if shards.iter().map(|shard| shard.windows.memory_bytes()).sum::<u64>() <= budget.total_bytes {
            *self = IdleSessions::default();
            return Vec::new();
        }

        // The slice is a range of ids, so that it has all windows of its sessions.
        let rest = (self.next, SessionId(u64::MAX));
        let ends = shards.iter().filter_map(|shard| shard.windows.usage(rest).nth(SLICE_WINDOWS / shards.len()));
        let last = ends.map(|window| window.session).min().unwrap_or(rest.1);
        let mut sessions = BTreeMap::<SessionId, SessionUsage>::new();
        for shard in shards {
            for window in shard.windows.usage((self.next, last)) {
                let usage = sessions.entry(window.session).or_default();
                usage.bytes += window.bytes;
                usage.is_active |= shard.idle_up_to.is_none_or(|index| index < window.last_index);
            }
        }

        let mut evicted = Vec::new();
        for (session, SessionUsage { bytes, is_active }) in sessions {
            let class = bytes.max(1).ilog2();
            *self.class_bytes.entry(class).or_default() += bytes;
            if !is_active
                && bytes >= budget.spared_bytes
                && self.evicted_class.is_some_and(|smallest| smallest <= class)
            {
                evicted.push(session);
            }
        }

        match last.0.checked_add(1) {
            Some(next) => self.next = SessionId(next),
            None => self.end_pass(budget.total_bytes),
        }
        evicted
    }

    /// Gives the budget to the smallest sessions.
    fn end_pass(&mut self, budget_bytes: u64) {
        let mut total = 0;
        let evicted_class = self.class_bytes.iter().find_map(|(class, bytes)| {
            total += bytes;
            (total > budget_bytes).then_some(*class)
        });
        *self = IdleSessions { evicted_class, ..IdleSessions::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::SessionLimits;
    use dkc_types::ids::{Sequence, SessionEpoch};
    use dkc_types::session::RequestSeq;

    /// Each session has one request, in the entry with the session's number.
    fn table(sessions: impl IntoIterator<Item = u64>) -> DedupTable {
        let mut table = DedupTable::default();
        for id in sessions {
            let session = SessionId(id);
            let stamp = RequestSeq { session, epoch: SessionEpoch(1), sequence: Sequence(1), acked_up_to: Sequence(0) };
            table.decide(&stamp, 0, Index(id), 0, 1);
        }
        table
    }

    fn budget(total_bytes: u64) -> SessionBudget {
        SessionBudget { total_bytes, spared_bytes: 0 }
    }

    #[test]
    fn many_small_sessions_end_only_if_counts_need_their_memory() {
        let windows = table(1..=30_000);
        let shards = [ShardWindows { windows: &windows, idle_up_to: Some(Index(u64::MAX)) }];
        let limits = SessionLimits::default();
        assert!(windows.memory_bytes() > limits.idle_bytes_max);
        for (room_bytes, evicted) in [(1 << 30, 0), (16 << 20, 30_000)] {
            let mut search = IdleSessions::default();
            let budget = limits.budget(windows.memory_bytes(), room_bytes);
            assert_eq!((0..8).flat_map(|_| search.search(&shards, budget)).count(), evicted);
        }
    }

    #[test]
    fn a_pass_has_bounded_slices_and_reports_each_idle_session_once() {
        let windows = table(1..=20_000);
        let shards = [ShardWindows { windows: &windows, idle_up_to: Some(Index(19_000)) }];
        let mut search = IdleSessions::default();
        let slices: Vec<_> = (0..6).map(|_| search.search(&shards, budget(1_000))).collect();
        assert!(slices.iter().all(|slice| slice.len() <= SLICE_WINDOWS + 1));
        assert!(slices.concat().into_iter().eq((1..=19_000).map(SessionId)));
        assert_eq!(search.search(&shards, budget(windows.memory_bytes())), [], "they fit the budget");
    }

    #[test]
    fn a_session_that_is_active_in_one_shard_stays() {
        let windows = table([1, 2]);
        let shards = [1, 2].map(|index| ShardWindows { windows: &windows, idle_up_to: Some(Index(index)) });
        let mut search = IdleSessions::default();
        assert_eq!([search.search(&shards, budget(0)), search.search(&shards, budget(0))].concat(), [SessionId(1)]);
    }

    #[test]
    fn the_history_is_short_and_never_dates_an_entry_too_early() {
        let mut history = AppliedHistory::default();
        for now in 0..1_000 {
            let old = history.advance(Micros(now), Index(now), 80);
            assert_eq!(old, now.checked_sub(80).map(|then| Index(then / 10 * 10)));
            assert!(history.0.len() <= SAMPLES as usize + 1);
        }
    }
}
