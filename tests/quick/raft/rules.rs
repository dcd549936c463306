//! Direct tests for rules whose violation the core's simulator cannot tell from its own faults, or cannot produce. Each
//! also runs with the bug that it has to find. And a check that everything named in the tables of rules exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::rc::Rc;

use dkc::raft::configuration::Change;
use dkc::raft::snapshot_transfer::{CheckpointId, CheckpointWork};
use dkc::raft::{
    Chunk, Conditions, Effects, Entry, Envelope, Group, GroupSetup, Message, RecoveredReplica, Refusal, Timing,
};
use dkc::types::ids::{
    AppendNumber, CheckpointNumber, EntryId, Index, Micros, ReadNumber, ReadToken, ReplicaId, Round, ShardId, Term,
};
use dkc::types::limits::GROUP_UNCOMMITTED_BYTES_MAX;
use dkc::types::location::StoreLocation;
use dkc_testkit::mutant;

use super::cluster::configuration;

/// Runs a test, and again with an injected bug, with which it has to fail.
fn notices(name: &str, test: fn()) {
    test();
    mutant::assert_caught(name, test);
}

struct One {
    group: Group,
    effects: Effects,
    now: Micros,
}

/// The time at which replicas start.
const START: Micros = Micros(1_000_000);

/// A replica in a group with these voters, whose log has these terms.
fn replica(id: u64, voters: &[u64], terms: &[u64]) -> Group {
    let entry = |(position, &term): (usize, &u64)| Entry {
        term: Term(term),
        index: Index(position as u64 + 1),
        payload: vec![7].into(),
    };
    let restored = RecoveredReplica {
        term: Term(terms.last().copied().unwrap_or_default()),
        entries: terms.iter().enumerate().map(entry).collect(),
        configuration: (Index(0), configuration(voters, &[])),
        ..RecoveredReplica::default()
    };
    let timing = Timing::default();
    let setup = GroupSetup { shard: ShardId(1), replica: ReplicaId(id), timing, batch_entries_max: 8, seed: id };
    Group::new(&setup, restored, START)
}

impl One {
    /// Replica 1 in a group with these voters, whose log has these terms.
    fn new(voters: &[u64], terms: &[u64]) -> One {
        One { group: replica(1, voters, terms), effects: Effects::default(), now: START }
    }

    fn receive(&mut self, sender: u64, term: u64, message: Message) {
        self.group.receive(self.now, from(sender, term, message), &mut self.effects);
        self.settle();
    }

    fn tick(&mut self) {
        self.now = self.now.max(self.group.deadline().expect("something is due"));
        self.group.tick(self.now, Conditions::default(), &mut self.effects);
        self.settle();
    }

    /// Everything becomes durable and is applied.
    fn settle(&mut self) {
        loop {
            while self.group.next_committed().is_some() {}
            self.group.flush(self.now, &mut self.effects);
            let position = self.effects.send_after.iter().position(|envelope| envelope.to == envelope.from);
            let Some(position) = position else { return };
            let own = self.effects.send_after.remove(position);
            self.group.receive(self.now, own, &mut self.effects);
        }
    }

    /// Makes it the leader with the vote of replica 2.
    fn lead(&mut self) {
        self.tick();
        let campaign = self.group.term().next();
        self.receive(2, self.group.term().0, Message::PreVoteReply { campaign, granted: true });
        self.receive(2, campaign.0, Message::VoteReply { granted: true });
        assert!(self.group.is_leader(), "it leads");
    }
}

impl One {
    /// A leader whose first entry is committed.
    fn established(voters: &[u64]) -> One {
        let mut one = One::new(voters, &[]);
        one.tick();
        let others = || voters.iter().copied().filter(|voter| *voter != 1);
        others().for_each(|voter| one.receive(voter, 0, Message::PreVoteReply { campaign: Term(1), granted: true }));
        others().for_each(|voter| one.receive(voter, 1, Message::VoteReply { granted: true }));
        others().for_each(|voter| one.receive(voter, 1, appended(1)));
        assert!(one.group.has_applied_own_term());
        one
    }

    /// Appends a change of the members.
    fn change(&mut self, change: &Change) {
        let based_on = self.group.configuration().0;
        self.group.change(self.now, change, based_on, &mut self.effects).expect("the change is possible");
        self.settle();
    }

    /// Whether a follower gets a read index without any further message.
    fn answers_at_once(&mut self, follower: u64) -> bool {
        self.effects.send_now.clear();
        self.receive(follower, self.group.term().0, Message::ReadRequest { number: ReadNumber(7) });
        self.effects.send_now.iter().any(|sent| matches!(sent.message, Message::ReadReply { index: Some(_), .. }))
    }
}

/// A leader of the voters 1, 2 and 3, with the learner 4.
fn leader_with_learner() -> One {
    let mut one = One::established(&[1, 2, 3]);
    one.change(&Change::Add(super::cluster::location(4)));
    [2, 3, 4].into_iter().for_each(|replica| one.receive(replica, 1, appended(2)));
    one
}

#[test]
fn a_new_leader_gives_no_read_index_before_its_first_commit() {
    notices("requests-answered-before-the-own-term-commits", || {
        let mut one = One::new(&[1, 2, 3], &[1]);
        one.lead();
        assert!(!one.answers_at_once(2));
        one.receive(3, 2, appended(2));
        assert!(one.answers_at_once(2));
    });
}

#[test]
fn a_learner_gets_a_read_index_only_after_a_round() {
    notices("a-learner-confirms-its-read", || {
        let mut one = leader_with_learner();
        assert!(one.answers_at_once(2) && !one.answers_at_once(4));
    });
}

#[test]
fn one_of_five_voters_gets_a_read_index_only_after_a_round() {
    notices("two-of-five-confirm-a-read", || assert!(!One::established(&[1, 2, 3, 4, 5]).answers_at_once(2)));
}

#[test]
fn in_a_joint_configuration_leader_and_follower_must_be_a_quorum_of_both_halves() {
    notices("one-half-confirms-a-read", || {
        let mut one = leader_with_learner();
        one.change(&Change::Voters([1, 2, 4].map(ReplicaId).into()));
        assert_eq!([2, 3, 4].map(|follower| one.answers_at_once(follower)), [true, false, false]);
    });
}

/// A message to replica 1.
fn from(sender: u64, term: u64, message: Message) -> Envelope {
    Envelope { shard: ShardId(1), from: ReplicaId(sender), to: ReplicaId(1), term: Term(term), message }
}

fn appended(matched: u64) -> Message {
    Message::Appended { matched: Index(matched) }
}

fn entry_id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// Rule A7: an append commits only entries that it has compared, whatever commit index it names.
#[test]
fn an_append_commits_no_more_than_it_verifies() {
    notices("commit-beyond-what-was-verified", || {
        let mut one = One::new(&[1, 2, 3], &[1, 1, 1]);
        let number = AppendNumber(1);
        one.receive(2, 2, Message::Append { number, previous: entry_id(1, 1), commit: Index(3), entries: Vec::new() });
        assert_eq!(one.group.commit(), Index(1));
    });
}

/// Rule A10: an entry that was acknowledged in an earlier term may have been overwritten since.
#[test]
fn acknowledgements_of_an_earlier_term_commit_nothing() {
    notices("late-acknowledgements-count", || {
        let mut one = One::new(&[1, 2, 3], &[1, 1]);
        one.lead();
        let (last, term) = (one.group.last().0, one.group.term().0);
        one.receive(2, term - 1, appended(last));
        assert_eq!(one.group.commit(), Index(0));
        one.receive(2, term, appended(last));
        assert_eq!(one.group.commit(), Index(last));
    });
}

/// Rule R6: with a disk that is slower than elections, somebody has to win all the same.
#[test]
fn a_candidate_waits_for_a_slow_disk() {
    notices("terms-outrun-the-disk", || {
        for voters in [&[1][..], &[1, 2, 3]] {
            let mut one = One::new(voters, &[]);
            one.now = one.group.deadline().expect("an election is due");
            one.group.tick(one.now, Conditions::default(), &mut one.effects);
            if voters.len() > 1 {
                let answer = Message::PreVoteReply { campaign: Term(1), granted: true };
                one.group.receive(one.now, from(2, 0, answer), &mut one.effects);
            }
            assert_eq!((one.group.role_name(), one.group.term()), ("candidate", Term(1)));
            for _ in 0..9 {
                one.now = one.group.deadline().expect("another election would be due");
                one.group.tick(one.now, Conditions::default(), &mut one.effects);
            }
            // The disk has completed its first write.
            one.group.receive(one.now, from(1, 1, Message::VoteReply { granted: true }), &mut one.effects);
            one.group.receive(one.now, from(2, 1, Message::VoteReply { granted: true }), &mut one.effects);
            assert!(one.group.is_leader());
        }
    });
}

/// Whether one of three replicas becomes leader within a minute, if each write takes this long.
fn elects(write_micros: u64) -> bool {
    let mut groups: Vec<Group> = (1..=3).map(|id| replica(id, &[1, 2, 3], &[])).collect();
    let mut under_way: BTreeMap<(Micros, usize), Envelope> = BTreeMap::new();
    let (mut now, mut number) = (START, 0);
    while now < Micros(60_000_000) {
        let mut effects = Effects::default();
        let due = groups.iter().filter_map(Group::deadline).min().expect("somebody waits for something");
        match under_way.first_entry().filter(|first| first.key().0 <= due) {
            Some(first) => {
                now = now.max(first.key().0);
                let envelope = first.remove();
                groups[envelope.to.0 as usize - 1].receive(now, envelope, &mut effects);
            }
            None => {
                now = now.max(due);
                let late = groups.iter_mut().filter(|group| group.deadline().is_some_and(|at| at <= now));
                late.for_each(|group| group.tick(now, Conditions::default(), &mut effects));
            }
        }
        if groups.iter().any(Group::is_leader) {
            return true;
        }
        let after = effects.send_after.into_iter().map(|envelope| (now.plus(write_micros), envelope));
        for (at, envelope) in after.chain(effects.send_now.into_iter().map(|envelope| (now, envelope))) {
            number += 1;
            under_way.insert((at, number), envelope);
        }
    }
    false
}

/// Rule R6: a vote needs two writes, one by the candidate and one by the voter.
#[test]
fn slow_disks_elect_somebody_all_the_same() {
    notices("elections-never-slow-down", || {
        assert!([1_000, 100_000, 400_000, 900_000].into_iter().all(elects));
    });
}

/// Rule B10: the bytes of proposals in progress are limited.
#[test]
fn a_leader_that_cannot_commit_limits_its_proposals() {
    notices("proposals-unbounded", || {
        let mut one = One::new(&[1, 2], &[]);
        one.lead();
        let half = GROUP_UNCOMMITTED_BYTES_MAX / 2;
        one.group.propose(vec![0; half], &mut one.effects).expect("there is room");
        assert_eq!(one.group.propose(vec![0; half], &mut one.effects), Err(Refusal::Overloaded));
    });
}

/// Rule B10: committed entries free their share.
#[test]
fn committed_entries_free_capacity_for_new_proposals() {
    notices("room-never-given-back", || {
        let mut one = One::new(&[1], &[]);
        one.group.campaign_alone(one.now, &mut one.effects);
        one.settle();
        for _ in 0..3 {
            one.group.propose(vec![0; GROUP_UNCOMMITTED_BYTES_MAX / 2], &mut one.effects).expect("there is room");
            one.settle();
        }
    });
}

/// Rule E8: lost acknowledged entries are noticed.
#[test]
fn a_follower_that_has_less_than_it_acknowledged_counts_no_more() {
    notices("amnesia-accepted", || {
        let mut one = One::new(&[1, 2, 3], &[]);
        one.lead();
        one.receive(2, 1, appended(1));
        one.group.propose(vec![9], &mut one.effects).expect("it leads");
        one.settle();
        let rejected =
            Message::Rejected { number: AppendNumber(2), previous: Index(1), hint: entry_id(0, 0), last: Index(0) };
        one.receive(2, 1, rejected);
        one.receive(2, 1, appended(2));
        assert_eq!(one.group.commit(), Index(1), "replica 2 counts for nothing");
    });
}

/// Rule L3: leader stickiness.
#[test]
fn a_candidate_does_not_depose_a_leader_that_is_heard() {
    notices("candidates-depose-a-heard-leader", || {
        let mut one = One::new(&[1, 2, 3], &[]);
        one.receive(
            2,
            1,
            Message::Heartbeat { round: Round(0), commit: Index(0), answered: ReadNumber(0), is_idle: false },
        );
        one.receive(3, 5, Message::VoteRequest { last: entry_id(9, 4), transfer: false });
        assert_eq!((one.group.term(), one.group.leader()), (Term(1), Some(ReplicaId(2))));
        one.receive(3, 5, Message::VoteRequest { last: entry_id(9, 4), transfer: true });
        assert_eq!(one.group.term(), Term(5), "unless the leader has asked it to");
    });
}

/// Rule L7: leadership transfer.
#[test]
fn a_stale_or_invalid_timeout_now_is_ignored() {
    notices("late-timeouts-heeded", || {
        let mut one = One::new(&[1, 2, 3], &[1]);
        one.receive(
            2,
            1,
            Message::Heartbeat { round: Round(4), commit: Index(0), answered: ReadNumber(0), is_idle: false },
        );
        one.receive(2, 1, Message::TimeoutNow { last: entry_id(1, 1), round: Round(3) });
        assert!(!one.group.campaigns(), "the leader has given it up since");
        one.receive(2, 1, Message::TimeoutNow { last: entry_id(2, 1), round: Round(4) });
        assert!(!one.group.campaigns(), "the log is not the leader's");
        one.receive(3, 1, Message::TimeoutNow { last: entry_id(1, 1), round: Round(4) });
        assert!(!one.group.campaigns(), "that is not the leader");
    });
}

/// Rule L5: a replica also votes for candidates that are not in its own configuration.
#[test]
fn votes_go_by_log_and_term_and_not_by_the_own_configuration() {
    notices("only-members-get-votes", || {
        let mut one = One::new(&[1, 2, 3], &[1]);
        one.receive(7, 2, Message::VoteRequest { last: entry_id(1, 1), transfer: false });
        let granted = |envelope: &Envelope| envelope.message == Message::VoteReply { granted: true };
        assert!(one.effects.send_after.iter().any(granted));
    });
}

/// Rule D1: a configuration change may leave a round with all the answers that it needs.
#[test]
fn a_read_does_not_wait_for_removed_voters() {
    notices("rounds-not-looked-at-after-changes", || {
        let mut one = One::new(&[1, 2], &[]);
        one.lead();
        one.receive(2, 1, appended(1));
        let change = Change::Voters(vec![ReplicaId(1)]);
        one.group.change(one.now, &change, Index(1), &mut one.effects).expect("nothing else is under way");
        one.settle();
        one.group.read(ReadToken(7)).expect("it leads");
        one.settle();
        assert!(one.effects.reads.is_empty(), "replica 2 still votes");
        one.receive(2, 1, appended(2));
        one.receive(2, 1, appended(3));
        one.settle();
        assert_eq!(one.effects.reads.len(), 1);
    });
}

/// Rule R1: a new replica gets messages only when the entry that adds it is committed.
#[test]
fn a_new_replica_gets_messages_only_once_its_addition_is_committed() {
    let mut one = One::new(&[1, 2], &[]);
    one.lead();
    one.receive(2, 1, appended(1));
    one.effects = Effects::default();
    one.group
        .change(one.now, &Change::Add(StoreLocation::default()), Index(1), &mut one.effects)
        .expect("nothing is under way");
    one.settle();
    let written = |one: &One| one.effects.send_now.iter().any(|envelope| envelope.to == ReplicaId(3));
    assert!(!written(&one));
    one.receive(2, 1, appended(2));
    assert!(written(&one));
}

/// Rule F4: the checkpoint names another term for an entry that is committed.
#[test]
fn a_checkpoint_that_contradicts_what_is_committed_is_a_fault() {
    let mut one = One::new(&[1, 2, 3], &[1, 1]);
    let number = AppendNumber(1);
    one.receive(2, 2, Message::Append { number, previous: entry_id(2, 1), commit: Index(2), entries: Vec::new() });
    assert_eq!(one.group.commit(), Index(2));
    let chunk = Chunk {
        checkpoint: CheckpointId::default(),
        from: entry_id(2, 2),
        to: entry_id(2, 2),
        configuration: (Index(0), Rc::new(configuration(&[1, 2, 3], &[]))),
        total: 1,
        offset: 0,
        bytes: Rc::new(vec![1]),
    };
    one.effects = Effects::default();
    one.receive(2, 2, Message::Chunk(Box::new(chunk)));
    assert!(one.group.faulty().is_some());
    assert!(one.effects.send_now.is_empty() && one.effects.send_after.is_empty(), "it acknowledges nothing");
}

/// Appends the text of all sources in a folder and below.
fn gather(folder: &Path, text: &mut String) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            gather(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            *text += &fs::read_to_string(path).expect("a source");
        }
    }
}

/// Checks a table of rules: everything that it names exists, each rule has a test unless it waits, and no number is
/// missing up to these. Returns the text.
fn check_table(path: &str, letters: &[(char, u32)]) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let essay = fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut tests = String::new();
    for folder in ["src", "tests", "tools/dkc-sim"] {
        gather(&root.join(folder), &mut tests);
    }
    let mut rules = Vec::new();
    for line in essay.lines().filter_map(|line| line.strip_prefix("//! | ")) {
        let mut cells = line.split(" | ");
        let (Some(rule), Some(_), Some(proofs)) = (cells.next(), cells.next(), cells.next()) else { continue };
        if !rule.ends_with(|c: char| c.is_ascii_digit()) {
            continue;
        }
        rules.push(rule.to_owned());
        let mut named = 0;
        for proof in proofs.split('`').skip(1).step_by(2) {
            named += 1;
            let script = root.join("tests/quick/raft/scripts").join(proof);
            let is_mutant = mutant::all().any(|mutant| mutant.name == proof);
            let is_test = tests.contains(&format!("fn {proof}("));
            assert!(script.exists() || is_mutant || is_test, "{rule}: there is no {proof}");
        }
        assert!(named > 0 || proofs.contains("waits"), "{rule}: nothing shows it");
    }
    for (letter, last) in letters {
        for number in 1..=*last {
            let rule = format!("{letter}{number}");
            assert!(rules.contains(&rule), "{path} lacks {rule}");
        }
    }
    essay
}

/// The table in `src/raft/proof.rs` names scripts, tests and injected bugs that exist, and it names every script.
#[test]
fn every_proof_that_the_core_names_exists() {
    let letters = [('A', 17), ('B', 13), ('D', 8), ('E', 11), ('F', 10), ('G', 8), ('H', 7), ('I', 6), ('L', 12)];
    let essay = check_table("src/raft/proof.rs", &letters);
    let scripts =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/quick/raft/scripts")).expect("scripts");
    for script in scripts {
        let name = script.expect("an entry").file_name().into_string().expect("a plain name");
        assert!(essay.contains(&format!("`{name}`")), "the table does not name {name}");
    }
}

/// The same for the table in `src/engine/store/proof.rs`.
#[test]
fn every_proof_that_the_store_names_exists() {
    check_table("src/engine/store/proof.rs", &[('C', 7), ('W', 6), ('S', 5), ('N', 4), ('T', 4), ('M', 4), ('V', 5)]);
}

/// Rule B9: an answer may take longer than a heartbeat interval.
#[test]
fn a_reply_to_a_probe_counts_even_after_the_next_probe_was_sent() {
    let mut one = One::new(&[1, 2, 3], &[1, 1, 1]);
    one.lead();
    for number in 1..9 {
        // The answer to each probe arrives after the next one has left.
        one.tick();
        one.receive(2, 2, appended(4));
        let rejected = Message::Rejected {
            number: AppendNumber(number),
            previous: Index(3),
            hint: entry_id(0, 0),
            last: Index(0),
        };
        one.receive(3, 2, rejected);
    }
    let begins = |envelope: &Envelope| {
        let Message::Append { previous, .. } = &envelope.message else { return false };
        envelope.to == ReplicaId(3) && previous.index == Index(0)
    };
    assert!(one.effects.send_now.iter().any(begins));
}

/// Rule F7: the entries after a checkpoint are kept until its receiver has them.
#[test]
fn entries_after_a_checkpoint_are_kept_until_its_receiver_has_them() {
    const PIECE: usize = 1 << 20;
    let mut one = One::new(&[1, 2, 3], &[]);
    one.lead();
    let write = |one: &mut One, count: usize| {
        for _ in 0..count {
            let index = one.group.propose(vec![7; PIECE], &mut one.effects).expect("it leads");
            one.settle();
            one.receive(2, 1, appended(index.0));
        }
    };
    let wants = |one: &mut One| {
        let works = std::mem::take(&mut one.effects.checkpoints);
        works.iter().any(|work| matches!(work, CheckpointWork::Wanted { .. }))
    };
    write(&mut one, 12);
    assert!(wants(&mut one), "replica 3 has said nothing, and the log is short");
    let from = one.group.applied_entry_id();
    one.group.offer(CheckpointNumber(1), from, from, 1, &mut one.effects);
    one.settle();
    one.group.chunk(
        ReplicaId(3),
        CheckpointId { maker: ReplicaId(1), number: CheckpointNumber(1) },
        0,
        Some(vec![1].into()),
        &mut one.effects,
    );
    // Meanwhile more is written than the normal cache holds, and less than the larger one for a follower with a
    // checkpoint.
    write(&mut one, 20);
    one.receive(3, 1, appended(from.index.0));
    for behind in 1..20 {
        write(&mut one, 1);
        one.receive(3, 1, appended(from.index.0 + 2 * behind));
        one.tick();
        assert!(!wants(&mut one), "another checkpoint, {behind} answers later");
    }
}
