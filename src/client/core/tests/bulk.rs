//! Large batches on a slow network: how many are in flight, and when they are sent again.

use super::*;
use crate::core::pacing::WINDOW_BYTES_MIN;

const SECOND: u64 = 1_000_000;
const TIMEOUT: u64 = 15 * SECOND;
/// Two batches fill the first window.
const KEYS: usize = WINDOW_BYTES_MIN / 2 / 1_000;

fn large() -> Op {
    let mut batch = Batch::new();
    (0..KEYS).for_each(|_| batch.push(&[7; 1_000], 1).expect("fits"));
    Op::Increment { batch, want_values: false, delivery: Delivery::ExactlyOnce }
}

impl Script {
    fn submit_large(&mut self, count: usize) {
        for _ in 0..count {
            self.client.submit(self.now, large(), self.now.plus(TIMEOUT)).expect("room");
        }
    }

    fn acknowledge_large(&mut self, link: LinkId, id: u64) {
        let parts = vec![Part { keys: KEYS as u32, ..Part::default() }];
        let reply = IncrementReply { parts, ..IncrementReply::default() };
        self.write(link, |encoder, out| encoder.increment_reply(out, id, &reply));
    }
}

#[test]
fn a_slow_cluster_gets_each_batch_once_and_leaves_none_in_doubt() {
    let (mut script, first, second) = two_links();
    script.submit_large(30);
    let (mut queue, mut sent) = (VecDeque::new(), 0);
    for tenth in 1..=150 {
        for link in [first, second] {
            queue.extend(script.read(link).into_iter().map(|(id, _)| (link, id)).inspect(|_| sent += 1));
        }
        script.wait(SECOND / 10);
        if let Some((link, id)) = queue.pop_front_if(|_| tenth % 9 == 0) {
            script.acknowledge_large(link, id);
        }
    }
    let applied = script.done.iter().filter(|(_, result)| result.is_ok()).count();
    let unsent = script.done.iter().filter(|(_, result)| matches!(result, Err(ClientError::Unreachable { .. })));
    assert_eq!((sent, applied, unsent.count()), (15, 15, 15));
}

#[test]
fn a_fast_cluster_gets_more_batches_in_each_round_trip() {
    let (mut script, link) = Script::warm();
    script.submit_large(14);
    for expected in [2, 4, 8] {
        let said = script.read(link);
        assert_eq!(said.len(), expected);
        said.into_iter().for_each(|(id, _)| script.acknowledge_large(link, id));
    }
}

#[test]
fn a_batch_is_sent_again_only_after_a_time_without_progress() {
    let (mut script, link) = Script::warm();
    script.submit_large(1);
    let (_, stamp) = script.increment(link);
    for _ in 0..5 {
        script.wait(SECOND);
        script.submit("small", LONG).expect("room");
        let (id, _) = script.increment(link);
        script.acknowledge(link, id);
    }
    script.wait(3 * SECOND);
    assert_eq!(script.increment(link).1.sequence, stamp.sequence);
}

#[test]
fn an_overloaded_cluster_gets_no_attempt_just_before_the_deadline() {
    let (mut script, link) = Script::warm();
    script.submit_large(1);
    while script.done.is_empty() {
        let said = script.read(link);
        script.wait(if said.is_empty() { SECOND / 10 } else { 1_800_000 });
        for (id, _) in said {
            script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::Overloaded, "busy"));
        }
    }
    assert!(matches!(script.done[0].1, Err(ClientError::Unavailable { code: ErrorCode::Overloaded, .. })));
}

#[test]
fn a_caller_waits_for_a_slow_cluster_but_not_for_a_dead_one() {
    let (mut script, _) = Script::warm();
    script.submit_large(2);
    assert!(script.client.should_wait(script.now.plus(SECOND), &large().into(), TIMEOUT));
    assert!(!script.client.should_wait(script.now.plus(TIMEOUT / 2), &large().into(), TIMEOUT));
}
