//! Which writes keep waiting at a quota, and which end early.

use super::*;
use dkc_types::limits::{CLIENT_PINNED_BYTES_MAX, CLIENT_WINDOW_BYTES_MAX};

const SECOND: u64 = 1_000_000;
/// Every refused write is retried within this time.
const RETRY: u64 = 2 * SECOND;
const LIMIT: usize = 32;
/// Half of the share for stalled calls.
const WAITING_MAX: usize = LIMIT / 4;
const BATCH_KEYS: usize = 1_000;

/// A client, and a server that replies to each write as its first key says.
struct Quota {
    script: Script,
    link: LinkId,
    patience: Patience,
    is_lifted: bool,
}

impl Quota {
    fn new(patience: Patience) -> Quota {
        let (script, link) = Script::warm();
        Quota { script, link, patience, is_lifted: false }
    }

    fn with_limit(limit: usize) -> Quota {
        Quota::new(Patience::WhileHarmless(places(limit)))
    }

    fn submit(&mut self, op: Op) -> OpId {
        let Script { client, now, .. } = &mut self.script;
        let id = client.submit(*now, op, now.plus(LONG)).expect("room");
        client.set_patience(id, self.patience);
        id
    }

    /// Submits a write, and replies to it.
    fn write(&mut self, key: &str) -> OpId {
        let id = self.submit(increment(key));
        self.serve();
        id
    }

    fn wait(&mut self, micros: u64) {
        self.script.wait(micros);
        self.serve();
    }

    fn serve(&mut self) {
        loop {
            let requests = self.script.read(self.link);
            if requests.is_empty() {
                return;
            }
            for (id, said) in requests {
                match said {
                    Said::Open => self.script.open(self.link, id),
                    Said::Increment(_, key) => self.reply(id, &key),
                    _ => self.script.write(self.link, |encoder, out| encoder.close_session_reply(out, id)),
                }
            }
        }
    }

    fn reply(&mut self, id: u64, key: &[u8]) {
        match key {
            b"new" if !self.is_lifted => self.refuse(id, ErrorCode::MemoryFull),
            b"lost" if !self.is_lifted => self.refuse(id, ErrorCode::Unavailable),
            b"known batch" | b"mixed batch" => {
                let reply = batch_reply(key == b"mixed batch" && !self.is_lifted);
                self.script.write(self.link, |encoder, out| encoder.increment_reply(out, id, &reply));
            }
            _ => self.script.acknowledge(self.link, id),
        }
    }

    fn refuse(&mut self, id: u64, code: ErrorCode) {
        self.script.write(self.link, |encoder, out| encoder.error(out, id, code, ""));
    }

    fn result(&self, id: OpId) -> Option<&Result<Answer, ClientError>> {
        self.script.done.iter().find(|(done, _)| *done == id).map(|(_, result)| result)
    }

    fn is_refused(&self, id: OpId, expected: ErrorCode) -> bool {
        matches!(self.result(id), Some(Err(ClientError::Refused { code, .. })) if *code == expected)
    }

    fn holds_back(&self, key: &str) -> bool {
        let Script { client, now, .. } = &self.script;
        client.would_wait(*now, Scope::default(), &increment(key).into())
    }

    /// Ends the fault. These writes must have waited until now, and must then succeed.
    fn assert_applied_after_lifting(&mut self, ids: &[OpId]) {
        (0..3).for_each(|_| self.wait(RETRY));
        assert!(ids.iter().all(|id| self.result(*id).is_none()));

        self.is_lifted = true;
        (0..3).for_each(|_| self.wait(RETRY));
        for id in ids {
            let result = self.result(*id);
            assert!(matches!(result, Some(Ok(Answer::Incremented(reply))) if reply.outcomes.is_empty()), "{result:?}");
        }
        assert_eq!(self.script.client.waiting(), Taken::default());
    }

    /// The outcomes that the client has not acknowledged.
    fn unacknowledged_bytes(&self) -> usize {
        self.script.client.sessions.values().map(SequenceNumbers::window_bytes).sum()
    }

    /// Sends batches, of which every tenth has a new key. Returns those, and the peak of the unacknowledged outcomes.
    fn send_mixed_batches(&mut self, batches: usize) -> (Vec<OpId>, usize) {
        let (mut mixed, mut peak_bytes) = (Vec::new(), 0);
        for number in 0..batches {
            if number % 10 == 0 {
                mixed.push(self.write("mixed batch"));
            } else {
                self.write("known batch");
            }
            self.wait(SECOND / 500);
            peak_bytes = peak_bytes.max(self.unacknowledged_bytes());
        }
        (mixed, peak_bytes)
    }
}

fn places(limit: usize) -> Places {
    Places::new(Some(limit), usize::MAX)
}

fn increment(key: &str) -> Op {
    let is_batch = key.ends_with("batch");
    let mut batch = Batch::new();
    for _ in 0..if is_batch { BATCH_KEYS } else { 1 } {
        batch.push(key.as_bytes(), 1).expect("fits");
    }
    Op::Increment { batch, want_values: is_batch, delivery: Delivery::ExactlyOnce }
}

fn batch_reply(is_partial: bool) -> IncrementReply {
    let mut outcomes = Vec::new();
    if is_partial {
        outcomes.resize(BATCH_KEYS - 1, ErrorCode::Ok as u8);
        outcomes.push(ErrorCode::MemoryFull as u8);
    }
    let parts = vec![Part { keys: BATCH_KEYS as u32, ..Part::default() }];
    IncrementReply { parts, outcomes, values: vec![0; BATCH_KEYS], ..IncrementReply::default() }
}

#[test]
fn only_a_limited_number_of_refused_new_keys_wait_and_the_rest_fail() {
    fn check() {
        let mut quota = Quota::with_limit(LIMIT);
        let writes: Vec<OpId> = (0..LIMIT).map(|_| quota.write("new")).collect();
        let (waiting, ended) = writes.split_at(WAITING_MAX);
        assert!(ended.iter().all(|id| quota.is_refused(*id, ErrorCode::MemoryFull)));
        quota.assert_applied_after_lifting(waiting);
        assert_eq!(quota.unacknowledged_bytes(), 0);
    }
    check();
    mutant::assert_caught("refused-writes-fill-the-share", check);
}

#[test]
fn a_refused_new_key_holds_back_no_known_key() {
    fn check() {
        // With this limit, one write takes the whole share.
        let mut quota = Quota::with_limit(2);
        quota.wait(SECOND);
        quota.write("new");
        assert!(!quota.holds_back("known"));
        let known = quota.submit(increment("known"));
        assert!(!quota.script.client.is_waiting(known));
    }
    check();
    mutant::assert_caught("refused-writes-hold-back-their-lane", check);
}

#[test]
fn a_lone_write_waits_whatever_the_limits_are() {
    for places in [Places::new(Some(1), 1), Places::new(None, usize::MAX)] {
        let mut quota = Quota::new(Patience::WhileHarmless(places));
        let write = quota.write("new");
        quota.assert_applied_after_lifting(&[write]);
    }
}

#[test]
fn refused_writes_of_a_single_caller_wait_and_hold_back_its_later_writes() {
    let mut quota = Quota::new(Patience::default());
    let writes: Vec<OpId> = (0..LIMIT).map(|_| quota.write("new")).collect();
    assert!(quota.holds_back("known"));
    quota.assert_applied_after_lifting(&writes);
}

#[test]
fn writes_for_a_lost_shard_wait_and_displace_a_refused_new_key() {
    let mut quota = Quota::with_limit(LIMIT);
    let new = quota.write("new");
    let lost: Vec<OpId> = (0..LIMIT / 2).map(|_| quota.write("lost")).collect();
    quota.wait(RETRY);
    assert!(quota.is_refused(new, ErrorCode::MemoryFull) && quota.holds_back("lost"));
    quota.assert_applied_after_lifting(&lost);
}

#[test]
fn a_refused_write_whose_retry_finds_the_shard_lost_holds_back_later_writes() {
    let mut quota = Quota::with_limit(LIMIT);
    quota.script.client.session_sizes.sessions_max = 1;
    let write = quota.write("new");
    quota.script.wait(RETRY);
    let (retry, _) = quota.script.increment(quota.link);
    quota.refuse(retry, ErrorCode::Unavailable);
    assert!(quota.holds_back("known"));
    assert_eq!(quota.script.client.waiting().requests, 1);
    quota.assert_applied_after_lifting(&[write]);
}

#[test]
fn the_writes_of_a_named_session_wait() {
    let mut quota = Quota::new(Patience::FailFast);
    quota.submit(Op::Open { name: b"job".to_vec() });
    quota.serve();
    let Op::Increment { batch, .. } = increment("new") else { unreachable!() };
    let write = quota.submit(Op::Increment { batch, want_values: false, delivery: Delivery::Numbered(Sequence(1)) });
    quota.serve();
    quota.assert_applied_after_lifting(&[write]);
}

#[test]
fn a_write_with_an_attempt_in_doubt_waits_and_never_ends_as_refused() {
    fn check() {
        for patience in [Patience::WhileHarmless(places(1)), Patience::FailFast] {
            for is_lifted in [true, false] {
                let mut quota = Quota::new(patience);
                quota.write("lost");
                let write = quota.submit(increment("new"));
                let (attempt, _) = quota.script.increment(quota.link);
                quota.refuse(attempt, ErrorCode::Unknown);

                if is_lifted {
                    quota.assert_applied_after_lifting(&[write]);
                } else {
                    quota.wait(RETRY);
                    quota.script.wait(LONG);
                    let result = quota.result(write);
                    assert!(matches!(result, Some(Err(ClientError::Unknown { id: Some(_), .. }))), "{result:?}");
                }
            }
        }
    }
    check();
    mutant::assert_caught("writes-in-doubt-ended-early", check);
}

#[test]
fn a_write_with_two_attempts_in_flight_ends_only_at_the_second_refusal() {
    for code in [ErrorCode::MemoryFull, ErrorCode::DiskFull] {
        let mut quota = Quota::new(Patience::FailFast);
        let write = quota.submit(increment("new"));
        let (first, _) = quota.script.increment(quota.link);
        quota.script.wait(CLIENT_RETRY_MICROS_MAX);
        let (second, _) = quota.script.increment(quota.link);

        quota.refuse(second, code);
        assert!(quota.result(write).is_none());
        quota.refuse(first, code);
        assert!(quota.is_refused(write, code));
    }
}

#[test]
fn failing_fast_applies_only_to_full_memory_and_disks() {
    let mut quota = Quota::new(Patience::FailFast);
    let [new, mixed, lost] = ["new", "mixed batch", "lost"].map(|key| quota.write(key));
    assert!(quota.is_refused(new, ErrorCode::MemoryFull));
    assert!(matches!(quota.result(mixed), Some(Ok(Answer::Incremented(reply))) if *reply == batch_reply(true)));
    quota.assert_applied_after_lifting(&[lost]);
}

#[test]
fn a_batch_does_not_end_early_while_another_shard_has_a_passing_fault() {
    let mut quota = Quota::new(Patience::FailFast);
    let write = quota.submit(increment("mixed batch"));
    let (id, _) = quota.script.increment(quota.link);
    let mut reply = batch_reply(true);
    let applied = reply.outcomes.iter().position(|code| *code == ErrorCode::Ok as u8).expect("it is partial");
    reply.outcomes[applied] = ErrorCode::Unavailable as u8;
    quota.script.write(quota.link, |encoder, out| encoder.increment_reply(out, id, &reply));
    assert!(quota.result(write).is_none());

    // The retry meets only the quota.
    quota.wait(RETRY);
    assert_eq!(quota.result(write), Some(&Ok(Answer::Incremented(batch_reply(true)))));
}

#[test]
fn partly_applied_batches_wait_while_they_pin_few_outcomes() {
    let mut quota = Quota::with_limit(LIMIT);
    let (mixed, peak_bytes) = quota.send_mixed_batches(300);
    assert!(mixed.len() > WAITING_MAX && peak_bytes > CLIENT_WINDOW_BYTES_MAX, "{peak_bytes}");
    assert!(quota.holds_back("mixed batch"), "they cannot end early, so they get only their share");
    quota.assert_applied_after_lifting(&mixed);
}

#[test]
fn partly_applied_batches_end_when_they_pin_too_many_outcomes() {
    const BATCHES: usize = 800;
    const PEAK_BYTES_MAX: usize = CLIENT_PINNED_BYTES_MAX + 2 * CLIENT_WINDOW_BYTES_MAX;
    fn check() {
        let mut quota = Quota::with_limit(1_024);
        let (mixed, peak_bytes) = quota.send_mixed_batches(BATCHES);
        assert!(peak_bytes <= PEAK_BYTES_MAX, "{peak_bytes}");

        let ended: Vec<_> = mixed.iter().filter_map(|id| quota.result(*id)).collect();
        assert!(!ended.is_empty());
        assert!(ended.iter().all(|end| matches!(end, Ok(Answer::Incremented(reply)) if *reply == batch_reply(true))));
    }
    check();
    mutant::assert_caught("partial-batches-pin-without-limit", check);

    let mut single_caller = Quota::new(Patience::default());
    let (mixed, peak_bytes) = single_caller.send_mixed_batches(BATCHES);
    assert!(peak_bytes > PEAK_BYTES_MAX && mixed.iter().all(|id| single_caller.result(*id).is_none()));
}
