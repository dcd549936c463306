//! A gateway waits for an election, and refuses at once if a shard is lost.

use super::*;
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;

const WAIT: u64 = LEADER_WAIT_MICROS_MAX;
const REPLICA: StoreLocation = StoreLocation { node: NodeId(1), store: StoreId(1) };

fn send_back(subject: &mut Subject, part: PartRequest, leader: Option<StoreLocation>, members: &[StoreLocation]) {
    let body = PartResult::Redirect { leader, members: members.to_vec(), body: Box::new(part.body) };
    subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
}

/// Sends writes whose parts all come back without a leader. Returns the time until all are refused, and the attempts.
fn refusals(subject: &mut Subject, writes: u64, members: &[StoreLocation]) -> (u64, usize) {
    let (began, mut attempts) = (subject.now, 0);
    (0..writes).for_each(|id| subject.increment(id, &keys(1)));
    loop {
        let (replies, parts) = subject.output();
        assert!(replies.iter().all(|(_, reply)| matches!(reply, Reply::Error { code: ErrorCode::Unavailable, .. })));
        if subject.gateway.in_flight() == 0 {
            return (subject.now.0 - began.0, attempts);
        }
        attempts += parts.len();
        if parts.is_empty() {
            subject.now = subject.now.plus(1_000);
            subject.gateway.tick(subject.now);
        }
        parts.into_iter().for_each(|part| send_back(subject, part, None, members));
    }
}

fn with_lost_shard() -> Subject {
    let mut subject = Subject::greeted(1);
    assert!(refusals(&mut subject, 1, &[REPLICA]).0 >= WAIT, "the first request waits for an election");
    subject
}

#[test]
fn a_write_for_a_lost_shard_is_tried_once() {
    fn check() {
        let mut subject = with_lost_shard();
        assert_eq!(refusals(&mut subject, 100, &[REPLICA]), (0, 100));
        assert_eq!(refusals(&mut subject, 1, &[]), (0, 1), "the other replicas are down");
    }
    check();
    mutant::assert_caught("lost-shards-polled", check);
}

#[test]
fn stores_without_a_replica_show_no_loss() {
    fn check() {
        let mut subject = Subject::greeted(1);
        (0..3).for_each(|_| assert!(refusals(&mut subject, 1, &[]).0 >= WAIT));
    }
    check();
    mutant::assert_caught("old-routes-taken-for-losses", check);
}

#[test]
fn after_a_sign_of_a_leader_or_a_long_gap_a_request_waits_again() {
    fn answer(subject: &mut Subject, reply: impl FnOnce(&mut Subject, PartRequest)) {
        subject.increment(1, &keys(1));
        let part = subject.output().1.remove(0);
        reply(subject, part);
    }
    let ends: [fn(&mut Subject); 4] = [
        |subject| subject.gateway.leader_changed(ShardId(1), REPLICA),
        |subject| answer(subject, |subject, part| send_back(subject, part, Some(REPLICA), &[REPLICA])),
        |subject| {
            answer(subject, |subject, part| subject.gateway.on_reply(applied(&part, 1, Vec::new())));
            subject.output();
        },
        |subject| subject.now = subject.now.plus(WAIT + 1),
    ];
    for end in ends {
        let mut subject = with_lost_shard();
        end(&mut subject);
        assert!(refusals(&mut subject, 1, &[REPLICA]).0 >= WAIT);
    }
}

#[test]
fn many_parts_without_a_leader_pause_longer_and_are_refused_in_time() {
    let (_, alone) = refusals(&mut Subject::greeted(1), 1, &[]);
    let (micros, attempts) = refusals(&mut Subject::greeted(1), 500, &[]);
    assert!(alone >= 100 && attempts <= 500 * 25, "{alone}, {attempts}");
    assert!((WAIT..WAIT + 25_000).contains(&micros), "{micros}");
}
