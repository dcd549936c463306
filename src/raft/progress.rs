//! What a leader knows of one follower and may send to it: replication state and flow control.
//!
//! ```text
//!               accepted                          next is no longer in memory
//!   ┌─ probe ◄──────────────► replicate ─┐      ┌──────────────────────────────► checkpoint
//!   │  one append, then wait    rejected │      │ probe, replicate                   │
//!   └─ for its answer or a heartbeat's   └──────┘ ◄──────────────────────────────────┘
//!                                                   any acknowledgement from which the log can continue
//!   any state ──► lost: it has lost entries that it had acknowledged
//! ```
//!
//! Entries are sent again only after a known loss. Without a reply the leader sends empty appends. They never overtake
//! the entries, so the follower's reply shows whether the entries have arrived.
//!
//! A follower that has been away for long is only probed: a checkpoint would be out of date when it returns.
//!
//! A learner catches up at a limited pace. Nothing waits for it, but the clients of its store wait while it applies
//! entries. It gets one small append at a time, or a few if the round trip is long. Besides that it gets twice the
//! bytes that the log gains. So it catches up under any load.
//!
//! `matched` never goes down, and `next` is always above it. Appends are numbered. An answer to one that was sent
//! before the present state began changes nothing.

use super::Timing;
use super::age::Questions;
use super::snapshot_transfer::CheckpointSender;
use super::window::AppendWindow;
use dkc_mutant::mutant;
use dkc_types::ids::{AppendNumber, Index, Micros, ReplicaId, Round};
use dkc_types::limits::{APPEND_ENTRIES_MAX, APPEND_WINDOW_BYTES_MAX, APPEND_WINDOW_MESSAGES_MAX};

/// Heartbeat intervals from one attempt to the next at a follower that does not answer.
const SILENT_INTERVALS: u32 = 16;
/// Heartbeat intervals after which a follower that does not answer counts as absent.
const ABSENT_INTERVALS: u32 = 40;
/// One more append may be in flight to a learner for each such part of the round-trip time.
const LEARNER_MICROS_PER_APPEND: u64 = 8_000;
/// The size of an append to a learner without credit. It is applied in about a millisecond.
const LEARNER_APPEND_BYTES_TARGET: usize = 64 << 10;
/// A learner's credit for each byte that the log gains.
const LEARNER_CREDIT_FACTOR: usize = 2;

/// How a follower is brought up to date. In etcd these states are called probe, replicate and snapshot.
#[derive(Debug)]
pub(super) enum Flow {
    /// It is not known up to where its log matches. At most one append with entries is in flight.
    Probe {
        /// The append in flight.
        sent: Option<AppendNumber>,
    },
    /// Its log matches, or probably does. Appends are sent without waiting for the answers (pipelining).
    Replicate,
    /// It needs entries that are no longer in memory, so it gets a checkpoint.
    Checkpoint(CheckpointSender),
    /// It has lost entries that it had acknowledged. Nothing is sent to it, and it does not count for quorums.
    Lost,
}

#[derive(Debug)]
pub(super) struct Progress {
    pub(super) replica: ReplicaId,
    pub(super) flow: Flow,
    /// The index of the entry that adds it. Nothing is sent to it before that entry is committed.
    pub(super) added_at: Index,
    /// Its log is durable and matches up to here.
    matched: Index,
    /// Until it acknowledges anything or needs a checkpoint: the highest index up to which its log may match.
    may_match: Index,
    /// The next entry to send.
    next: Index,
    /// The number of the last append sent.
    number: AppendNumber,
    /// Answers to appends before this one are about an earlier state.
    flow_since: AppendNumber,
    /// The first append that was sent when `matched` was known.
    matched_since: AppendNumber,
    window: AppendWindow,
    /// For how many heartbeat intervals it has acknowledged none of the appends in flight.
    stalled_intervals: u32,
    /// As a learner it may be sent this many bytes without waiting for an answer.
    credit_bytes: usize,
    /// When it last answered, in this term.
    pub(super) last_contact: Micros,
    /// The last heartbeat round that it has answered.
    pub(super) round: Round,
    pub(super) questions: Questions,
    /// The commit index in the last append to it.
    pub(super) commit_sent: Index,
    /// An append is to be sent even without entries, to find out whether its log still matches.
    pub(super) nudge: bool,
    /// For how many checkpoints it has said that they always arrive damaged. After the first one a new one is made. If
    /// that is damaged too, the follower is the likely cause, and must not make the leader give up all its checkpoints.
    pub(super) damaged_checkpoints: u32,
    /// It is receiving a checkpoint, or the entries after one.
    is_catching_up: bool,
    /// For how many heartbeat intervals it has not answered.
    silent_intervals: u32,
    /// Since its last absence or gap, there was a moment at which the whole log had been sent to it.
    pub(super) has_caught_up: bool,
}

impl Progress {
    /// A follower of which nothing is known in this term.
    pub(super) fn new(replica: ReplicaId, added_at: Index, last: Index, window: AppendWindow, now: Micros) -> Progress {
        Progress {
            replica,
            added_at,
            flow: Flow::Probe { sent: None },
            matched: Index(0),
            may_match: last,
            next: last.next(),
            number: AppendNumber(0),
            flow_since: AppendNumber(1),
            matched_since: AppendNumber(1),
            window,
            stalled_intervals: 0,
            credit_bytes: 0,
            last_contact: now,
            round: Round(0),
            questions: Questions::default(),
            commit_sent: Index(0),
            nudge: false,
            damaged_checkpoints: 0,
            is_catching_up: false,
            silent_intervals: 0,
            has_caught_up: false,
        }
    }

    /// Up to where it counts for a quorum.
    pub(super) fn matched(&self) -> Index {
        if matches!(self.flow, Flow::Lost) { Index(0) } else { self.matched }
    }

    pub(super) fn next(&self) -> Index {
        self.next
    }

    /// Whether it makes progress, and at most one append is left to send. A long round trip alone is no lag.
    pub(super) fn keeps_up(&self, last: Index, timing: Timing) -> bool {
        let sent = if matches!(self.flow, Flow::Replicate) { self.next.0 - 1 } else { self.matched().0 };
        sent + APPEND_ENTRIES_MAX as u64 >= last.0 && self.stalled_intervals <= timing.intervals(timing.quorum_micros())
    }

    /// The log has gained an entry of this size.
    pub(super) fn note_growth(&mut self, bytes: usize) {
        self.credit_bytes = (self.credit_bytes + LEARNER_CREDIT_FACTOR * bytes).min(APPEND_WINDOW_BYTES_MAX);
    }

    /// The size of the next append with entries. `None` if none may be sent now.
    pub(super) fn append_bytes_target(&self, is_learner: bool, timing: Timing) -> Option<usize> {
        let room = match self.flow {
            Flow::Probe { sent: None } | Flow::Replicate => self.window.room(timing)?,
            Flow::Probe { .. } | Flow::Checkpoint(_) | Flow::Lost => return None,
        };
        if !is_learner {
            return Some(room);
        }
        let is_due = self.window.len() as u64 <= timing.round_trip_micros / LEARNER_MICROS_PER_APPEND;
        let free = if is_due { LEARNER_APPEND_BYTES_TARGET } else { 0 };
        Some((free + self.credit_bytes).min(room)).filter(|bytes| *bytes > 0)
    }

    /// Notes that an append is sent, with entries up to `last` or without any. Returns its number.
    pub(super) fn sends(&mut self, last: Option<Index>, bytes: usize, commit: Index) -> AppendNumber {
        self.number = self.number.next();
        self.commit_sent = commit;
        self.nudge = false;
        if let Some(last) = last {
            self.window.push(last, bytes);
        }
        match (&mut self.flow, last) {
            (Flow::Probe { sent }, _) => *sent = Some(self.number),
            (Flow::Replicate, Some(last)) => {
                self.credit_bytes = self.credit_bytes.saturating_sub(bytes);
                self.next = last.next();
            }
            (Flow::Replicate | Flow::Checkpoint(_) | Flow::Lost, _) => {}
        }
        self.number
    }

    /// Its log is durable and matches up to `matched`. `first` is the index of the first entry that can still be sent
    /// to it.
    pub(super) fn acknowledged(&mut self, now: Micros, timing: Timing, matched: Index, first: Index) {
        if mutant!("match-goes-back") {
            self.matched = matched;
        }
        if matched > self.matched {
            self.matched = matched;
            self.matched_since = self.number.next();
            self.may_match = Index(0);
            self.stalled_intervals = 0;
        }
        self.window.acknowledge(now, timing, self.matched);

        match self.flow {
            // Acknowledgements may arrive in any order. Only the highest counts.
            Flow::Probe { .. } => self.set_flow(Flow::Replicate, self.matched.next()),
            Flow::Checkpoint(_) if self.matched.next() >= first => {
                self.damaged_checkpoints = 0;
                self.set_flow(Flow::Replicate, self.matched.next());
            }
            Flow::Replicate | Flow::Checkpoint(_) | Flow::Lost => self.next = self.next.max(self.matched.next()),
        }
    }

    /// Whether the rejection of an append is about the present state.
    pub(super) fn is_relevant(&self, number: AppendNumber, previous: Index) -> bool {
        match self.flow {
            // All probes of this state ask the same question, and an answer may arrive after the next probe has left.
            Flow::Probe { .. } => number >= self.flow_since,
            Flow::Replicate => number >= self.flow_since && previous > self.matched,
            Flow::Checkpoint(_) | Flow::Lost => false,
        }
    }

    /// Whether the end of its log shows that it has lost acknowledged entries. That is so only if the rejected append
    /// was sent when the acknowledgement had already arrived.
    pub(super) fn has_lost(&self, number: AppendNumber, last: Index) -> bool {
        number >= self.matched_since && last < self.matched && !mutant!("amnesia-accepted")
    }

    /// Probes from `next` on, or from what is known to match.
    pub(super) fn probe_from(&mut self, next: Index) {
        self.set_flow(Flow::Probe { sent: None }, next.max(self.matched.next()));
    }

    /// Sends appends as if its log matched. A rejection starts the probing.
    pub(super) fn skip_probe(&mut self) {
        self.set_flow(Flow::Replicate, self.next);
    }

    /// The probe may be lost, or only slow. It is repeated without its entries.
    pub(super) fn repeat_probe(&mut self) {
        self.nudge = !mutant!("probe-never-repeated");
        if mutant!("probes-repeat-their-entries") {
            self.window.clear();
            self.flow = Flow::Probe { sent: None };
        }
    }

    /// It needs entries that are no longer in memory.
    pub(super) fn needs_checkpoint(&mut self) {
        // The memory for snapshot transfers is not for a follower that may be down.
        self.is_catching_up = self.silent_intervals == 0;
        self.may_match = Index(0);
        self.set_flow(Flow::Checkpoint(CheckpointSender::default()), self.next);
    }

    /// Whether the entries after this index may be enough to bring it up to date.
    pub(super) fn may_catch_up_from(&self, before: Index) -> bool {
        !matches!(self.flow, Flow::Lost) && self.matched.max(self.may_match) >= before
    }

    /// Whether it is receiving a checkpoint, or the entries after one.
    pub(super) fn follows_snapshot(&self) -> bool {
        self.is_catching_up && !self.is_absent()
    }

    /// If it has its checkpoint, it needs no more entries than the usual cache holds.
    pub(super) fn end_catch_up(&mut self) {
        self.is_catching_up &= matches!(self.flow, Flow::Checkpoint(_));
    }

    /// It has lost acknowledged entries, and does not count any more.
    pub(super) fn mark_lost(&mut self) {
        self.is_catching_up = false;
        self.set_flow(Flow::Lost, self.next);
    }

    fn set_flow(&mut self, flow: Flow, next: Index) {
        self.flow = flow;
        self.next = next;
        self.flow_since = self.number.next();
        self.window.clear();
        self.credit_bytes = 0;
        self.has_caught_up = false;
    }

    /// Whether it has been away for longer than a short interruption. Then no checkpoint is made for it.
    pub(super) fn is_absent(&self) -> bool {
        self.silent_intervals > if mutant!("hiccups-taken-for-absence") { 0 } else { ABSENT_INTERVALS }
    }

    /// A heartbeat interval has passed: what may be lost is asked about. A follower that does not even answer
    /// heartbeats gets something only from time to time. A replica that was just added needs that to begin, and for one
    /// that is down it costs little.
    pub(super) fn on_interval(&mut self, is_silent: bool, timing: Timing) {
        self.stalled_intervals = if self.window.len() > 0 { self.stalled_intervals.saturating_add(1) } else { 0 };
        self.silent_intervals = if is_silent { self.silent_intervals + 1 } else { 0 };
        self.has_caught_up &= !is_silent;
        if is_silent && !self.silent_intervals.is_multiple_of(SILENT_INTERVALS) {
            return;
        }
        match &mut self.flow {
            Flow::Probe { .. } => self.repeat_probe(),
            Flow::Checkpoint(sending) => {
                self.is_catching_up |= !is_silent;
                sending.on_interval(timing);
            }
            Flow::Replicate | Flow::Lost => {}
        }
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.next <= self.matched {
            return Err("the next entry for a replica is one it has");
        }
        if self.window.len() > APPEND_WINDOW_MESSAGES_MAX {
            return Err("more appends under way than the window allows");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::LinkWindows;
    use crate::progress::*;
    use dkc_types::limits::{APPEND_BYTES_TARGET, APPEND_WINDOW_MESSAGES_MIN};
    use dkc_types::location::StoreLocation;

    fn progress() -> Progress {
        Progress::new(
            ReplicaId(2),
            Index(0),
            Index(10),
            LinkWindows::default().open(StoreLocation::default()),
            Micros(0),
        )
    }

    impl Progress {
        fn ack(&mut self, matched: Index, first: Index) {
            self.acknowledged(Micros(0), Timing::default(), matched, first);
        }

        fn may_send(&self) -> bool {
            self.append_bytes_target(false, Timing::default()).is_some()
        }
    }

    #[test]
    fn a_far_follower_keeps_up_and_a_stalled_one_does_not() {
        let (mut peer, timing, last) = (progress(), Timing::default(), Index(5_000));
        peer.ack(Index(10), Index(1));
        assert!(!peer.keeps_up(last, timing));
        peer.sends(Some(last), 100, Index(0));
        assert!(peer.keeps_up(last, timing), "everything is in flight");
        (0..=timing.intervals(timing.quorum_micros())).for_each(|_| peer.on_interval(false, timing));
        assert!(!peer.keeps_up(last, timing), "it answers only heartbeats");
    }

    #[test]
    fn a_skipped_probe_counts_for_no_quorum_and_heeds_a_rejection() {
        let mut peer = progress();
        peer.skip_probe();
        let first = peer.sends(Some(Index(11)), 100, Index(0));
        assert!(peer.may_send() && peer.next() == Index(12));
        assert_eq!(peer.matched(), Index(0));
        assert!(peer.is_relevant(first, Index(10)) && !peer.has_lost(first, Index(3)));
    }

    #[test]
    fn a_probe_waits_for_its_answer() {
        let mut peer = progress();
        assert!(peer.may_send());
        peer.sends(Some(Index(11)), 100, Index(0));
        assert!(!peer.may_send(), "one at a time");
        peer.on_interval(false, Timing::default());
        assert!(peer.nudge && !peer.may_send(), "it is repeated without entries");
        peer.ack(Index(11), Index(1));
        assert!(matches!(peer.flow, Flow::Replicate) && peer.next() == Index(12));
    }

    /// A follower may report a damaged checkpoint again, long after it was helped by a new one. Otherwise the second
    /// damaged one would be sent for ever.
    #[test]
    fn catch_up_resets_damaged_checkpoint_count() {
        let mut peer = progress();
        peer.needs_checkpoint();
        peer.damaged_checkpoints = 1;
        peer.ack(Index(4), Index(9));
        assert_eq!(peer.damaged_checkpoints, 1, "it still needs one");
        peer.ack(Index(8), Index(9));
        assert!(peer.damaged_checkpoints == 0 && peer.may_send());
    }

    #[test]
    fn the_window_bounds_what_is_under_way() {
        let mut peer = progress();
        peer.ack(Index(10), Index(1));
        let mut sent = 0;
        while peer.may_send() {
            sent += 1;
            peer.sends(Some(Index(10 + sent)), 10, Index(0));
        }
        assert_eq!(sent, APPEND_WINDOW_MESSAGES_MIN as u64);
        peer.ack(Index(12), Index(1));
        assert!(peer.may_send());
        peer.sends(Some(Index(10 + sent + 1)), APPEND_WINDOW_BYTES_MAX, Index(0));
        assert!(!peer.may_send(), "bytes count too");
    }

    #[test]
    fn a_learner_is_throttled_to_one_small_append_plus_twice_the_log_growth() {
        let mut peer = progress();
        peer.note_growth(1 << 20);
        peer.ack(Index(10), Index(1));
        let send_all = |peer: &mut Progress| {
            let mut sent = 0;
            while let Some(bytes) = peer.append_bytes_target(true, Timing::default()) {
                peer.sends(Some(peer.next()), bytes, Index(0));
                sent += bytes;
            }
            sent
        };
        assert_eq!(send_all(&mut peer), LEARNER_APPEND_BYTES_TARGET, "earlier growth does not count");
        assert_eq!(
            peer.append_bytes_target(false, Timing::default()),
            Some(APPEND_BYTES_TARGET),
            "commits may wait for a voter"
        );
        peer.note_growth(200_000);
        assert_eq!(send_all(&mut peer), 400_000);
        peer.ack(Index(peer.next().0 - 1), Index(1));
        assert_eq!(send_all(&mut peer), LEARNER_APPEND_BYTES_TARGET);
    }

    #[test]
    fn late_answers_change_nothing() {
        let mut peer = progress();
        let first = peer.sends(Some(Index(11)), 10, Index(0));
        peer.on_interval(false, Timing::default());
        let second = peer.sends(Some(Index(11)), 10, Index(0));
        assert!(peer.is_relevant(first, Index(10)) && peer.is_relevant(second, Index(10)), "they say the same");
        peer.ack(Index(11), Index(1));
        peer.ack(Index(4), Index(1));
        assert_eq!((peer.matched(), peer.next()), (Index(11), Index(12)));
        assert!(!peer.is_relevant(second, Index(12)), "it was sent before the logs agreed");
        peer.probe_from(Index(3));
        assert_eq!(peer.next(), Index(12), "never below what is known to agree");
    }

    #[test]
    fn only_what_was_sent_after_an_acknowledgement_can_contradict_it() {
        let mut peer = progress();
        let before = peer.sends(Some(Index(11)), 10, Index(0));
        peer.ack(Index(11), Index(1));
        let after = peer.sends(Some(Index(12)), 10, Index(0));
        assert!(!peer.has_lost(before, Index(3)));
        assert!(peer.has_lost(after, Index(3)) && !peer.has_lost(after, Index(11)));
    }
}
