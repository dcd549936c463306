//! The log line for changes of leader. A failover elects many leaders together, and a bad network does so again and
//! again, so one line covers all shards that the store has taken over since the last one.

use std::collections::BTreeSet;

use crate::types::ids::{Micros, ShardId, StoreId};

/// Shortest time between two lines of a store.
const LINE_INTERVAL_MICROS: u64 = 10_000_000;
/// How many shards a line names.
const SHARDS_NAMED_MAX: usize = 32;

/// A line about the elections that replicas of a store have won.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Elected {
    shards: String,
    /// More than the shards, if some were won several times.
    elections: u64,
}

impl Elected {
    pub(super) fn log(&self, store: StoreId) {
        let Elected { shards, elections } = self;
        tracing::info!(store = store.0, shards, elections, "this store became the leader of shards");
    }
}

/// The elections since the last line.
#[derive(Debug, Default)]
pub(super) struct LeaderLog {
    next_line_at: Micros,
    shards: BTreeSet<ShardId>,
    elections: u64,
}

impl LeaderLog {
    /// A replica here has become the leader of its shard.
    pub(super) fn note(&mut self, shard: ShardId) {
        self.shards.insert(shard);
        self.elections += 1;
    }

    /// The line for the elections so far. If the rate limit forbids it, they are kept for a later one.
    pub(super) fn take_line(&mut self, now: Micros) -> Option<Elected> {
        if self.shards.is_empty() || now < self.next_line_at {
            return None;
        }
        self.next_line_at = now.plus(LINE_INTERVAL_MICROS);

        let won = std::mem::take(&mut self.shards);
        let mut shards = won.iter().take(SHARDS_NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
        if won.len() > SHARDS_NAMED_MAX {
            shards += &format!(" and {} more", won.len() - SHARDS_NAMED_MAX);
        }
        Some(Elected { shards, elections: std::mem::take(&mut self.elections) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_election_is_in_a_line_within_the_rate_limit() {
        let mut log = LeaderLog::default();
        let mut line = |seconds: u64, won: &[u32]| {
            won.iter().for_each(|shard| log.note(ShardId(*shard)));
            log.take_line(Micros(seconds * 1_000_000)).map(|line| (line.shards, line.elections))
        };
        assert_eq!(line(1, &[]), None);
        assert_eq!(line(2, &[7, 0]), Some(("0, 7".into(), 2)));
        assert_eq!([line(3, &[7]), line(11, &[7, 3])], [None, None]);
        assert_eq!(line(12, &[]), Some(("3, 7".into(), 3)));
        assert_eq!(line(30, &[]), None);

        let (shards, elections) = line(31, &Vec::from_iter(0..1_000)).expect("it is due");
        assert!(shards.ends_with("30, 31 and 968 more") && elections == 1_000, "{shards}");
    }
}
