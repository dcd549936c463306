//! What a deposed leader tells the clients of its proposals.

use super::follower::{Follower, LEADER, SHARD, STEP_MICROS, quiet};
use super::store::{increments, refusals};
use crate::store::input::Input;
use crate::store::part::{PartRequest, PartResult, Ticket};
use dkc_raft::{Entry, Message, Timing};
use dkc_testkit::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{AppendNumber, EntryId, Index};
use dkc_types::limits::MAINTENANCE_MICROS;

const KEYS: [&str; 2] = ["a", "b"];

/// A leader that has proposed an entry for each key, and was then deposed.
struct Deposed {
    replica: Follower,
    previous: EntryId,
    entries: Vec<Entry>,
}

impl Deposed {
    fn new() -> Deposed {
        let mut replica = Follower::new(quiet());
        replica.lead();
        let previous = replica.store.group(SHARD).expect("it lives here").last_entry_id();
        let mut entries = Vec::new();
        for (slot, key) in (0..).zip(KEYS) {
            let ticket = Ticket { origin: LEADER, slot, generation: 0, part: 0 };
            replica.step(Input::Part(PartRequest::new(ticket, SHARD, increments(&[(key, 1)], None))));
            let group = replica.store.group(SHARD).expect("it lives here");
            entries.extend(group.entry(group.last()).cloned());
        }
        replica.hear(2, previous.term.0 + 1, Message::StaleTerm);
        assert_eq!(replica.replies, []);
        Deposed { replica, previous, entries }
    }

    /// The leader of the next term replaces the first entry with an equal one.
    fn overwrite(&mut self, commit: Index) {
        let (previous, term) = (self.previous, self.previous.term.next());
        let entries = vec![Entry { term, ..self.entries[0].clone() }];
        self.replica.hear(2, term.0, Message::Append { number: AppendNumber(1), previous, commit, entries });
    }
}

/// Figure 8 of the Raft paper.
#[test]
fn a_truncated_proposal_that_is_committed_after_all_is_answered() {
    let mut deposed = Deposed::new();
    deposed.overwrite(Index(0));
    let Deposed { mut replica, previous, entries } = deposed;
    assert_eq!(replica.replies, [], "truncation proves nothing");
    let commit = entries[1].index;
    replica.hear(2, previous.term.0 + 2, Message::Append { number: AppendNumber(1), previous, commit, entries });
    let is_counted = replica.replies.iter().map(|reply| matches!(reply.body, PartResult::Incremented { .. }));
    assert!(is_counted.eq([true, true]), "{:?}", replica.replies);
}

#[test]
fn proposals_that_a_committed_entry_rules_out_are_redirected_whole() {
    let mut deposed = Deposed::new();
    deposed.overwrite(deposed.entries[0].index);
    let returned = deposed.replica.replies.into_iter().map(|reply| match reply.body {
        PartResult::Redirect { leader: Some(LEADER), body, .. } => *body,
        other => panic!("{other:?}"),
    });
    assert!(returned.eq(KEYS.map(|key| increments(&[(key, 1)], None))));
}

#[test]
fn without_news_the_outcome_is_unknown_after_a_failover_time() {
    let mut replica = Deposed::new().replica;
    let earliest = replica.now.plus(Timing::default().failover_micros());
    while replica.replies.is_empty() && replica.now < earliest.plus(MAINTENANCE_MICROS) {
        replica.now = replica.now.plus(STEP_MICROS);
        replica.step(Input::Tick);
    }
    assert!(earliest <= replica.now);
    assert_eq!(refusals(&replica.replies), [ErrorCode::Unknown; 2]);
}

#[test]
fn wrong_and_needless_answers_are_noticed() {
    mutant::assert_caught("deposed-leaders-give-up", a_truncated_proposal_that_is_committed_after_all_is_answered);
    mutant::assert_caught(
        "answers-for-other-leaders-entries",
        proposals_that_a_committed_entry_rules_out_are_redirected_whole,
    );
}
