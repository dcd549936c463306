//! Groups with a single voter, which follow the same rules as others, and replicas that find a contradiction.

mod slow_snapshots;

use std::collections::VecDeque;
use std::rc::Rc;

use super::configuration::Configuration;
use crate::snapshot_transfer::{CheckpointId, CheckpointWork};
use crate::*;
use dkc_types::ids::CheckpointNumber;
use dkc_types::location::StoreLocation;

const ME: ReplicaId = ReplicaId(1);
const NOW: Micros = Micros(5);

fn restored(term: u64, commit: u64, entries: &[(u64, u64)]) -> RecoveredReplica {
    let entry = |&(index, term)| Entry { term: Term(term), index: Index(index), payload: Rc::new(vec![7]) };
    let entries: VecDeque<Entry> = entries.iter().map(entry).collect();
    let applied = entries.front().map_or(Index(0), |first| Index(first.index.0 - 1));
    RecoveredReplica {
        term: Term(term),
        vote: ReplicaId::NONE,
        commit: Index(commit),
        applied,
        consistent_from: Index(0),
        before: EntryId { index: applied, term: Term(if applied == Index(0) { 0 } else { 1 }) },
        configuration: (Index(0), Configuration::default()),
        entries,
    }
}

fn group(voters: u64, restored: RecoveredReplica) -> Group {
    let locations: Vec<StoreLocation> = (0..voters).map(|_| StoreLocation::default()).collect();
    let configuration = (Index(0), Configuration::initial(&locations).expect("a configuration"));
    let setup = GroupSetup { shard: ShardId(1), replica: ME, timing: Timing::default(), batch_entries_max: 9, seed: 1 };
    Group::new(&setup, RecoveredReplica { configuration, ..restored }, NOW)
}

fn alone() -> Group {
    group(1, restored(0, 0, &[]))
}

/// Everything that waits for fsync becomes durable.
fn durable(group: &mut Group, effects: &mut Effects) {
    for envelope in std::mem::take(&mut effects.send_after) {
        group.receive(NOW, envelope, effects);
    }
    group.flush(NOW, effects);
}

#[test]
fn a_lone_voter_leads_only_once_its_vote_is_durable() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    assert!(!group.is_leader());
    assert_eq!(group.propose(Vec::new(), &mut effects), Err(Refusal::NotLeader { leader: None }));
    durable(&mut group, &mut effects);
    assert!(group.is_leader() && group.deadline().is_none(), "and has nothing due");
}

#[test]
fn nothing_is_committed_before_it_is_durable() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    durable(&mut group, &mut effects);
    assert_eq!((group.commit(), group.sole_voter_read_index(), group.next_committed()), (Index(0), None, None));
    durable(&mut group, &mut effects);
    assert_eq!((group.commit(), group.sole_voter_read_index()), (Index(1), None), "committed, but not yet applied");
    assert_eq!(group.next_committed().map(|entry| entry.index), Some(Index(1)));
    assert_eq!(group.sole_voter_read_index(), Some(Index(1)));
    assert_eq!(group.before().index, Index(1), "nobody needs it any more");
}

#[test]
fn entries_of_earlier_terms_commit_with_an_entry_of_the_current_term() {
    let mut group = group(1, restored(3, 7, &[(8, 3)]));
    let mut effects = Effects::default();
    group.campaign_alone(NOW, &mut effects);
    durable(&mut group, &mut effects);
    assert_eq!((group.term(), group.commit(), group.last()), (Term(4), Index(7), Index(9)));
    durable(&mut group, &mut effects);
    assert_eq!(group.commit(), Index(9));
}

#[test]
fn late_messages_of_an_older_term_change_nothing() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    let late = effects.send_after.clone();
    group.campaign_alone(NOW, &mut effects);
    for envelope in late {
        group.receive(NOW, envelope, &mut effects);
    }
    assert!(!group.is_leader());
}

#[test]
fn votes_from_non_members_are_ignored() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    let mut vote = effects.send_after.pop().expect("the own vote");
    vote.from = ReplicaId(9);
    group.receive(NOW, vote, &mut effects);
    assert!(!group.is_leader());
}

/// Rule A15: if a leader's log contradicts a committed entry, the replica stops for good and reports it. It never
/// truncates.
#[test]
fn what_is_committed_is_never_taken_back() {
    let mut group = group(3, restored(3, 8, &[(8, 3), (9, 3)]));
    let mut effects = Effects::default();
    let entries = vec![Entry { term: Term(4), index: Index(8), payload: Rc::new(vec![1]) }];
    let previous = EntryId { index: Index(7), term: Term(1) };
    let message = Message::Append { number: dkc_types::ids::AppendNumber(1), previous, commit: Index(8), entries };
    let envelope = Envelope { shard: ShardId(1), from: ReplicaId(2), to: ME, term: Term(4), message };
    group.receive(NOW, envelope.clone(), &mut effects);
    assert!(matches!(effects.notices[..], [Notice::Faulty(_)]) && group.faulty().is_some());
    assert!(
        effects.send_after.is_empty()
            && !effects.records.iter().any(|record| matches!(record, Record::Truncate { .. }))
    );
    let mut silent = Effects::default();
    group.receive(NOW, envelope, &mut silent);
    group.tick(Micros(1 << 40), Conditions::default(), &mut silent);
    assert!(
        silent.is_empty() && group.deadline().is_none() && group.propose(vec![1], &mut silent) == Err(Refusal::Faulty)
    );
}

/// Rule B10: the bytes of proposals in progress are limited, and committed entries free their share.
#[test]
fn uncommitted_proposals_are_limited_in_bytes() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    durable(&mut group, &mut effects);
    let quarter = dkc_types::limits::GROUP_UNCOMMITTED_BYTES_MAX / 4;
    for _ in 0..3 {
        group.propose(vec![0; quarter], &mut effects).expect("there is room");
    }
    assert_eq!(group.propose(vec![0; quarter], &mut effects), Err(Refusal::Overloaded));
    group.flush(NOW, &mut effects);
    durable(&mut group, &mut effects);
    for _ in 0..3 {
        group.propose(vec![0; quarter], &mut effects).expect("there is room again");
    }
}

/// A learner may have applied, and shown to readers, an entry that this leader has committed but not applied.
#[test]
fn a_sole_voter_serves_reads_only_after_applying_all_committed_entries() {
    let (mut group, mut effects) = (alone(), Effects::default());
    group.campaign_alone(NOW, &mut effects);
    durable(&mut group, &mut effects);
    durable(&mut group, &mut effects);
    group.next_committed();
    group.propose(vec![7], &mut effects).expect("it leads");
    group.flush(NOW, &mut effects);
    durable(&mut group, &mut effects);
    assert_eq!((group.applied(), group.commit(), group.sole_voter_read_index()), (Index(1), Index(2), None));
}

/// Otherwise a leader could not offer the checkpoint to followers that it needs for a quorum.
#[test]
fn recovery_treats_the_last_entry_of_a_checkpoint_as_committed() {
    let restored = RecoveredReplica { consistent_from: Index(9), ..restored(3, 7, &[(8, 3), (9, 3), (10, 3)]) };
    assert_eq!(group(3, restored).commit(), Index(9));
}

/// If a new checkpoint is damaged as well, the follower itself is at fault, and an operator has to know.
#[test]
fn a_follower_that_finds_each_checkpoint_damaged_is_reported_once() {
    const OTHER: ReplicaId = ReplicaId(2);
    let (mut group, mut effects) = (group(3, restored(1, 7, &[(8, 1)])), Effects::default());
    let now = group.deadline().expect("an election timeout");
    let receive = |group: &mut Group, message, effects: &mut Effects| {
        let envelope = Envelope { shard: ShardId(1), from: OTHER, to: ME, term: group.term(), message };
        group.receive(now, envelope, effects);
    };
    group.tick(now, Conditions::default(), &mut effects);
    receive(&mut group, Message::PreVoteReply { campaign: Term(2), granted: true }, &mut effects);
    durable(&mut group, &mut effects);
    receive(&mut group, Message::VoteReply { granted: true }, &mut effects);
    group.flush(now, &mut effects);
    let (number, previous, hint) = (dkc_types::ids::AppendNumber(1), Index(8), EntryId::default());
    receive(&mut group, Message::Rejected { number, previous, hint, last: Index(0) }, &mut effects);
    for number in (1..=4).map(CheckpointNumber) {
        let checkpoint = CheckpointId { maker: ME, number };
        group.offer(number, group.before(), group.before(), 1, &mut effects);
        for _ in 0..2 {
            group.flush(now, &mut effects);
            group.chunk(OTHER, checkpoint, 0, Some(Rc::new(vec![1])), &mut effects);
            receive(
                &mut group,
                Message::ChunkReply { checkpoint, wanted: 0, is_bad: true, window_bytes: 0 },
                &mut effects,
            );
        }
    }
    let replaced = |work: &&CheckpointWork| matches!(work, CheckpointWork::MarkCorrupt { .. });
    assert_eq!(effects.checkpoints.iter().filter(replaced).count(), 1, "the first time, a new checkpoint is made");
    assert_eq!(effects.notices, [Notice::Campaigns, Notice::Leads, Notice::DamagedCheckpoints(OTHER)]);
}

/// A vote costs a write to the disk. The candidate may send its request again.
#[test]
fn a_vote_is_logged_once() {
    let (mut group, mut effects) = (group(3, restored(1, 7, &[(8, 1)])), Effects::default());
    let message = Message::VoteRequest { last: EntryId { index: Index(8), term: Term(1) }, transfer: false };
    let envelope = Envelope { shard: ShardId(1), from: ReplicaId(2), to: ME, term: Term(2), message };
    for _ in 0..2 {
        group.receive(NOW, envelope.clone(), &mut effects);
    }
    assert_eq!((effects.records.len(), effects.send_after.len()), (1, 2));
}
