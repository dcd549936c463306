//! The slow log: a line for a request that took long, with what it waited for. Keys are never logged.
//!
//! Requests carry no timeline, so a fast one costs only a comparison. The gateway notes waits for a leader and for the
//! clock. The others are inferred: the store remembers its last slow log write and its last pause, and one of them is
//! the cause if it covers half of the request's time.

use crate::gateway::{ConnectionId, ReplyFrame, RequestInfo, Wait};
use crate::types::error::ErrorCode;
use crate::types::ids::{Micros, NodeNumber, ShardId, StoreId};
use crate::wire::frame::FrameKind;

/// Shortest time between two lines of a store.
const LINE_INTERVAL_MICROS: u64 = 5_000_000;

/// A time in which something made no progress.
#[derive(Clone, Copy, Debug, Default)]
struct Stall {
    from: Micros,
    until: Micros,
}

impl Stall {
    /// Whether it covers half of the time of a request.
    fn explains(self, since: Micros, now: Micros) -> bool {
        let overlap = self.until.min(now).0.saturating_sub(self.from.max(since).0);
        2 * overlap >= now.0 - since.0
    }
}

/// A line of the slow log.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlowRequest {
    pub(super) connection: ConnectionId,
    request: RequestInfo,
    result: ErrorCode,
    micros: u64,
    waited_for: &'static str,
    /// Slow requests since the last line that got no line.
    suppressed: u64,
}

impl SlowRequest {
    /// The shard that replied last.
    pub(super) fn shard(&self) -> Option<ShardId> {
        matches!(self.request.wait, Wait::Shard | Wait::Leader).then(|| ShardId(self.request.last_shard.into()))
    }

    /// Writes the line. `leader` is the node that probably leads the shard.
    pub(super) fn log(&self, store: StoreId, leader: Option<NodeNumber>, user: Option<&str>, address: &str) {
        tracing::warn!(
            target: "slow",
            store = store.0,
            kind = FrameKind::from_u8(self.request.kind).map(tracing::field::debug),
            keys = self.request.keys,
            millis = self.micros / 1_000,
            result = ?self.result,
            waited_for = self.waited_for,
            shard = self.shard().map(|shard| shard.0),
            leader_node = leader.map(|node| node.0),
            suppressed = self.suppressed,
            user = user.unwrap_or("-"),
            address,
            "slow request"
        );
    }
}

/// Finds the slow requests of a store.
#[derive(Debug, Default)]
pub(super) struct SlowLog {
    /// `u64::MAX` if the log is off.
    threshold_micros: u64,
    log_write: Stall,
    pause: Stall,
    turn_ended: Micros,
    next_line_at: Micros,
    suppressed: u64,
}

impl SlowLog {
    /// A log of requests that take this long; 0 turns it off.
    pub(super) fn new(threshold_micros: u64) -> SlowLog {
        let threshold_micros = if threshold_micros == 0 { u64::MAX } else { threshold_micros };
        SlowLog { threshold_micros, ..SlowLog::default() }
    }

    /// Whether a request that took this long is slow.
    pub(super) fn is_slow(&self, micros: u64) -> bool {
        micros >= self.threshold_micros
    }

    /// A log write has ended, after this time.
    pub(super) fn note_log_write(&mut self, now: Micros, micros: u64) {
        if micros >= self.threshold_micros / 2 {
            self.log_write = Stall { from: Micros(now.0.saturating_sub(micros)), until: now };
        }
    }

    /// A turn has ended. `due` is when it began, or when it should have if that was earlier.
    pub(super) fn note_turn(&mut self, due: Micros, ended: Micros) {
        let turn = self.turn(due, ended);
        if ended.0 - turn.from.0 >= self.threshold_micros / 2 {
            self.pause = turn;
        }
        self.turn_ended = ended;
    }

    fn turn(&self, due: Micros, now: Micros) -> Stall {
        Stall { from: due.max(self.turn_ended), until: now }
    }

    /// The line for the slowest of these replies, unless the rate limit forbids it. `due` is that of the current turn.
    #[cold]
    pub(super) fn line(&mut self, due: Micros, now: Micros, frames: &[ReplyFrame]) -> Option<SlowRequest> {
        let micros = |frame: &ReplyFrame| now.0.saturating_sub(frame.asked.since.0);
        let replies = frames.iter().filter(|frame| frame.answers && frame.connection != ConnectionId::PROBE);
        let slow: Vec<_> = replies.filter(|frame| self.is_slow(micros(frame))).collect();
        let slowest = *slow.iter().max_by_key(|frame| micros(frame))?;
        self.suppressed += slow.len() as u64;
        if now < self.next_line_at {
            return None;
        }
        self.next_line_at = now.plus(LINE_INTERVAL_MICROS);
        let request = slowest.asked;
        let explains = |stall: Stall| stall.explains(request.since, now);
        let waited_for = match request.wait {
            // First, because a pause also makes log writes look slow, and causes elections.
            _ if explains(self.pause) || explains(self.turn(due, now)) => "cpu",
            _ if explains(self.log_write) => "disk",
            Wait::Leader => "election",
            Wait::Clock => "clock",
            Wait::Shard | Wait::Timeout => "shard",
        };
        let result = slowest.refused.unwrap_or(ErrorCode::Ok);
        let suppressed = std::mem::take(&mut self.suppressed) - 1;
        Some(SlowRequest {
            connection: slowest.connection,
            request,
            result,
            micros: micros(slowest),
            waited_for,
            suppressed,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::driver::slow_log::*;

    const THRESHOLD_MICROS: u64 = 100_000;

    fn millis(millis: u64) -> Micros {
        Micros(millis * 1_000)
    }

    fn reply(since_millis: u64, wait: Wait) -> ReplyFrame {
        let asked = RequestInfo { last_shard: 3, wait, ..RequestInfo::new(2, 7, millis(since_millis)) };
        let connection = ConnectionId(1);
        ReplyFrame {
            connection,
            range: 0..0,
            unencoded: None,
            answers: true,
            asked,
            refused: None,
            released: 0,
            close: false,
        }
    }

    #[test]
    fn the_slowest_request_is_logged_and_the_others_are_counted() {
        let mut log = SlowLog::new(THRESHOLD_MICROS);
        let mut line = |now: u64, since: &[u64]| {
            let frames: Vec<_> = since.iter().map(|since| reply(*since, Wait::Shard)).collect();
            log.line(millis(now), millis(now), &frames).map(|line| (line.micros, line.suppressed))
        };
        assert_eq!(line(1_000, &[901]), None);
        assert_eq!(line(1_000, &[900, 700, 950]), Some((300_000, 1)));
        assert_eq!(line(5_999, &[5_000, 5_000]), None);
        assert_eq!(line(6_000, &[5_900]), Some((100_000, 2)));
        assert!(!SlowLog::new(0).is_slow(60_000_000), "it is off");
    }

    #[test]
    fn the_cause_is_what_covers_half_of_the_time() {
        // The request waits from 1,000 to 1,200 ms.
        let cause = |wait, due: u64, before: fn(&mut SlowLog)| {
            let mut log = SlowLog::new(THRESHOLD_MICROS);
            before(&mut log);
            let line = log.line(millis(due), millis(1_200), &[reply(1_000, wait)]).expect("it is slow");
            (line.waited_for, line.shard().map(|shard| shard.0))
        };
        assert_eq!(cause(Wait::Shard, 1_200, |_| {}), ("shard", Some(3)));
        assert_eq!(cause(Wait::Leader, 1_200, |_| {}), ("election", Some(3)));
        assert_eq!(cause(Wait::Clock, 1_200, |_| {}), ("clock", None));
        assert_eq!(cause(Wait::Timeout, 1_200, |_| {}), ("shard", None));
        let slow_then_fast = |log: &mut SlowLog| {
            log.note_log_write(millis(1_190), 500_000);
            log.note_log_write(millis(1_199), 100);
        };
        assert_eq!(cause(Wait::Shard, 1_200, slow_then_fast).0, "disk");
        assert_eq!(cause(Wait::Shard, 1_200, |log| log.note_log_write(millis(1_050), 900_000)).0, "shard");
        assert_eq!(cause(Wait::Shard, 1_050, slow_then_fast).0, "cpu", "the current turn is late");
        assert_eq!(cause(Wait::Shard, 1_200, |log| log.note_turn(millis(1_010), millis(1_190))).0, "cpu");
        let short_turn = |log: &mut SlowLog| log.note_turn(millis(1_198), millis(1_199));
        assert_eq!(cause(Wait::Shard, 0, short_turn).0, "shard", "a deadline in the past is no pause");
    }
}
