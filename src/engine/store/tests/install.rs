//! Tests of snapshot transfers: what happens between two chunks, restarts afterwards, and when leaders make checkpoints
//! for followers.

mod entry_cache;

use std::rc::Rc;

use super::follower::{Follower, LEADER, SHARD, STEP_MICROS, envelopes_of, quiet};
use super::store::{Subject, config, increments};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartRequest, PartResult, Ticket};
use crate::store::peer::PeerMessage;
use dkc_raft::configuration::Configuration;
use dkc_raft::snapshot_transfer::CheckpointId;
use dkc_raft::{Chunk, Envelope, Message};
use dkc_testkit::mutant;
use dkc_types::cluster::Placement;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{EntryId, Index, NodeId, ReadNumber, ReplicaId, Revision, Round, StoreId, Term};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{REQUEST_WAIT_MICROS_MAX, STORE_CACHE_PINNED_FACTOR, TRANSFER_IDLE_MICROS_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::prng::mix;
use dkc_types::warning::WarningKind;
use dkc_wal::{CheckpointFile, CheckpointRef};

/// Bytes of a chunk after the first.
const CHUNK_BYTES: usize = 8_192;
/// Bytes of the first chunk.
const FIRST_BYTES: usize = 4_096;

/// Makes one checkpoint after another.
fn eager() -> StoreConfig {
    StoreConfig { checkpoints: CheckpointConfig::new(1, u64::MAX), ..quiet() }
}

/// A checkpoint that a leader has.
struct Source {
    reference: CheckpointRef,
    bytes: Vec<u8>,
}

impl Source {
    /// Makes one in a term after this many restarts. A fuzzy one has entries between its pages.
    fn new(restarts: usize, fuzzy: bool) -> Source {
        let mut subject = Subject::open(MemoryDir::default(), quiet());
        for _ in 0..restarts {
            subject = Subject::open(subject.dir.clone(), quiet());
        }
        for batch in 0..6u64 {
            let name = |number| format!("{:016x}{:016x}", mix(batch * 100 + number), mix(7_777 + batch * 100 + number));
            let names: Vec<String> = (0..60).map(name).collect();
            let items: Vec<(&str, i64)> = names.iter().map(|name| (&name[..], 1)).collect();
            subject.increment(&items);
            subject.settle();
        }
        let mut subject = Subject::open(subject.dir.clone(), eager());
        let enough = if fuzzy { 4 } else { 2 };
        for _ in 0..5_000 {
            subject.store.step(subject.now, Input::Idle);
            subject.settle();
            if fuzzy {
                subject.increment(&[("x", 1)]);
                subject.settle();
            }
            if subject.store.status().checkpoints.completed < enough {
                continue;
            }
            let again = Subject::open(subject.dir.clone(), quiet());
            let restored = again.found.shards.iter().find(|one| one.shard == SHARD).expect("it lives here");
            if let Some(reference) = restored.checkpoint.filter(|one| (one.from != one.to) == fuzzy) {
                let file = CheckpointFile { shard: SHARD, number: reference.number };
                let bytes = subject.dir.checkpoints[&file.name()][..reference.bytes as usize].to_vec();
                assert!(bytes.len() > FIRST_BYTES + CHUNK_BYTES / 2, "several chunks, not {} bytes", bytes.len());
                return Source { reference, bytes };
            }
        }
        panic!("no such checkpoint");
    }

    /// The chunk at an offset.
    fn chunk(&self, offset: usize) -> Message {
        let most = if offset == 0 { FIRST_BYTES } else { CHUNK_BYTES };
        let end = (offset + most).min(self.bytes.len());
        let CheckpointRef { number, from, to, .. } = self.reference;
        Message::Chunk(Box::new(Chunk {
            checkpoint: CheckpointId { maker: ReplicaId(1), number },
            from,
            to,
            configuration: (Index(1), Rc::new(Configuration::initial(&[LEADER]).expect("one place"))),
            total: self.bytes.len() as u64,
            offset: offset as u64,
            bytes: Rc::new(self.bytes[offset..end].to_vec()),
        }))
    }
}

impl Follower {
    /// Increments keys that only this round uses.
    fn write(&mut self, round: u64) {
        let names: Vec<String> = (0..40).map(|number| format!("{:016x}", mix(round * 40 + number))).collect();
        let items: Vec<(&str, i64)> = names.iter().map(|name| (&name[..], 1)).collect();
        let ticket = Ticket { origin: LEADER, slot: 1, generation: 0, part: 0 };
        self.step(Input::Part(PartRequest::new(ticket, SHARD, increments(&items, None))));
        self.step(Input::RunLongReads);
    }

    /// Runs a leader for one time step. The first replica follows it, the others only answer heartbeats. All other
    /// messages are returned, with receiver and term. A replica that is not there gets none.
    fn follow_on(&mut self, is_there: impl Fn(ReplicaId) -> bool) -> Vec<(ReplicaId, Term, Message)> {
        self.now = self.now.plus(STEP_MICROS / 10);
        self.step(Input::Tick);
        self.step(Input::Idle);
        let mut rest = Vec::new();
        for Envelope { to, term, message, .. } in self.envelopes().into_iter().filter(|envelope| is_there(envelope.to))
        {
            let answer = match message {
                Message::Heartbeat { round, .. } => {
                    Message::HeartbeatReply { round, verified: Index(0), question: ReadNumber(0) }
                }
                Message::Append { previous, entries, .. } if to == ReplicaId(1) => {
                    Message::Appended { matched: entries.last().map_or(previous.index, |entry| entry.index) }
                }
                message => {
                    rest.push((to, term, message));
                    continue;
                }
            };
            self.hear_from(to, term, answer);
        }
        rest
    }

    /// Another replica sends a message to the leader here.
    fn hear_from(&mut self, from: ReplicaId, term: Term, message: Message) {
        let envelope = Envelope { shard: SHARD, from, to: ReplicaId(2), term, message };
        let location = StoreLocation { node: NodeId(from.0), store: StoreId(0) };
        self.step(Input::Peer(location, PeerMessage::Raft(envelope)));
    }

    fn hear_chunk(&mut self, source: &Source, to: u64, term: u64, offset: usize) {
        self.hear(to, term, source.chunk(offset));
    }

    /// Sends chunks from an offset on, as a leader does: the one that is asked for, or the same again if there is no
    /// answer, until the state is there.
    fn send_rest(&mut self, source: &Source, to: u64, term: u64, mut offset: usize) {
        for _ in 0..1_000 {
            self.hear_chunk(source, to, term, offset);
            for message in self.answers() {
                match message {
                    Message::ChunkReply { wanted, .. } => offset = wanted as usize,
                    Message::Appended { matched } if matched >= source.reference.from.index => return,
                    _ => {}
                }
            }
            self.now = self.now.plus(STEP_MICROS);
            self.step(Input::Tick);
        }
        panic!("the checkpoint never arrives");
    }

    /// Makes the log begin further segments without any entry, by new terms.
    fn rotate(&mut self, to: u64, mut term: u64) {
        let begun = self.store.status().segment;
        while self.store.status().segment < begun + 4 {
            term += 1;
            self.hear(
                to,
                term,
                Message::Heartbeat { round: Round(0), commit: Index(0), answered: ReadNumber(0), is_idle: false },
            );
        }
    }
}

/// The log must never name a file that a power failure could take away.
#[test]
fn a_received_checkpoint_is_durable_before_it_counts() {
    mutant::assert_caught("arrived-checkpoints-not-synced", one_file_is_synced_for_one_checkpoint);
}

#[test]
fn one_file_is_synced_for_one_checkpoint() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    follower.send_rest(&source, 2, 9, 0);
    assert_eq!(follower.dir.checkpoints_synced, 1);
}

#[test]
fn a_checkpoint_that_does_not_fit_is_a_warning_until_it_has_arrived() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    follower.dir.log.full = true;
    follower.hear_chunk(&source, 2, 9, 0);
    follower.answers();
    assert!(follower.store.warnings().iter().any(|warning| warning.kind == WarningKind::DiskSpace));
    assert!(follower.store.lacks_disk_for_replicas());
    follower.dir.log.full = false;
    follower.send_rest(&source, 2, 9, 0);
    assert!(follower.store.warnings().iter().all(|warning| warning.kind != WarningKind::DiskSpace));
}

/// A chunk has tens of thousands of keys. Requests must not wait for all of them.
#[test]
fn a_chunk_is_decoded_in_the_background_page_by_page() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    let message = PeerMessage::Raft(Envelope {
        shard: SHARD,
        from: ReplicaId(1),
        to: ReplicaId(2),
        term: Term(9),
        message: source.chunk(0),
    });
    follower.host.step(Input::Peer(LEADER, message));
    while !follower.store.checkpoints.transfers.is_decoding() {
        assert!(follower.host.turn().had_files, "the chunk is written");
    }
    let mut slices = 0;
    while follower.host.turn().output.has_background_work {
        assert!(follower.answers().is_empty(), "the next chunk is not asked for yet");
        follower.host.step(Input::Idle);
        slices += 1;
    }
    assert!(slices > 10, "{slices} slices");
    assert!(matches!(follower.answers()[..], [Message::ChunkReply { wanted, .. }] if wanted == FIRST_BYTES as u64));
}

#[test]
fn a_cancelled_snapshot_transfer_starts_again() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    follower.hear_chunk(&source, 2, 9, 0);
    follower.answers();
    follower.now = follower.now.plus(TRANSFER_IDLE_MICROS_MAX + 1);
    follower.step(Input::Idle);
    follower.send_rest(&source, 2, 9, FIRST_BYTES);
}

#[test]
fn a_checkpoint_may_begin_where_another_leaders_entry_stood() {
    let source = Source::new(2, false);
    let from = source.reference.from;
    assert!(from.term > Term(1));
    let mut follower = Follower::new(quiet());
    follower.append(2, 1, EntryId::default(), 0, &vec![1; from.index.0 as usize + 3]);
    follower.answers();
    follower.send_rest(&source, 2, 9, 0);
    assert_eq!(follower.store.group(SHARD).expect("it lives here").last_entry_id(), from);
    follower.append(2, 9, from, from.index.0 + 1, &[9]);
    let next = EntryId { index: from.index.next(), term: Term(9) };
    follower.append(2, 9, next, next.index.0 + 1, &[9]);
    follower.restart();
}

#[test]
fn no_own_checkpoint_is_made_during_a_snapshot_transfer() {
    let source = Source::new(2, false);
    let mut follower = Follower::new(eager());
    follower.append(2, 9, EntryId::default(), 4, &[1, 1, 1, 1]);
    follower.answers();
    follower.hear_chunk(&source, 2, 9, 0);
    (0..100).for_each(|_| follower.step(Input::Idle));
    follower.send_rest(&source, 2, 9, FIRST_BYTES);
    follower.restart();
}

#[test]
fn a_replica_that_knows_no_configuration_does_not_campaign() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    follower.hear_chunk(&source, 2, 9, 0);
    assert_eq!(follower.term(), Term(9));
    let mut again = follower.restart();
    again.hear_chunk(&source, 2, 9, FIRST_BYTES);
    assert_eq!(again.term(), Term(9));
}

/// A follower of a large shard has to catch up even while the shard is written to.
#[test]
fn what_is_written_while_a_checkpoint_is_sent_is_kept_for_the_follower() {
    mutant::assert_caught(
        "checkpoints-outdated-under-way",
        a_follower_catches_up_despite_writes_during_its_snapshot_transfer,
    );
    mutant::assert_caught(
        "hiccups-taken-for-absence",
        a_follower_catches_up_despite_writes_during_its_snapshot_transfer,
    );
}

#[test]
fn a_follower_catches_up_despite_writes_during_its_snapshot_transfer() {
    let mut leader = Follower::new(StoreConfig { cache_bytes_max: 256, election_micros: Some(150_000), ..eager() });
    leader.lead();
    let (mut offered, mut written, mut stored, mut hiccup) = (None, 0, 0, 0..100);
    for round in 0..4_000 {
        // First a state of some size, then an entry between each two chunks.
        let is_filled = round >= 150;
        if offered.is_some() || !is_filled {
            leader.write(round);
            written += 40 * 16;
        }
        // The third replica is silent for half a second. That is no reason to drop what it needs.
        let is_silent = offered.is_some() && hiccup.next().is_some();
        for (to, term, message) in leader.follow_on(|to| to != ReplicaId(3) || (is_filled && !is_silent)) {
            let answer = match message {
                Message::Append { number, previous, .. } => {
                    let (previous, hint, last) = (previous.index, EntryId::default(), Index(0));
                    Message::Rejected { number, previous, hint, last }
                }
                Message::Chunk(probe) if probe.bytes.is_empty() => {
                    Message::ChunkReply { checkpoint: probe.checkpoint, wanted: stored, is_bad: false, window_bytes: 0 }
                }
                Message::Chunk(chunk) => {
                    let wanted = chunk.offset + chunk.bytes.len() as u64;
                    let (first, since) = *offered.get_or_insert((chunk.checkpoint, written));
                    assert_eq!(chunk.checkpoint, first, "it is not given up for a newer one");
                    if wanted == chunk.total && written > since + 4 * STORE_CACHE_PINNED_FACTOR * 256 {
                        return;
                    }
                    // The follower's disk is slow: the last chunk is asked for again until much more has been written.
                    stored = wanted.min(chunk.total - 1);
                    Message::ChunkReply { checkpoint: chunk.checkpoint, wanted: stored, is_bad: false, window_bytes: 0 }
                }
                _ => continue,
            };
            leader.hear_from(to, term, answer);
        }
    }
    panic!("no checkpoint is sent");
}

/// Leaders must not make one checkpoint after another for a node that is down.
#[test]
fn no_checkpoints_are_made_for_a_follower_that_is_down() {
    mutant::assert_caught(
        "checkpoints-for-the-absent",
        a_leader_under_load_stops_making_checkpoints_for_an_absent_follower,
    );
}

#[test]
fn a_leader_under_load_stops_making_checkpoints_for_an_absent_follower() {
    let checkpoints = CheckpointConfig::new(u64::MAX, u64::MAX);
    let mut leader = Follower::new(StoreConfig { cache_bytes_max: 256, checkpoints, ..config() });
    leader.lead();
    let mut made = Vec::new();
    for round in 0..2_000 {
        leader.write(round % 100);
        leader.follow_on(|to| to != ReplicaId(3));
        made.push(leader.store.status().checkpoints.completed);
    }
    // At first it may come back at any moment.
    assert!(made[700] > 0 && made[700] == made[1_999], "{} and {}", made[700], made[1_999]);
}

/// The record that names the checkpoint is in a segment that has been removed. The next segment's header names it as
/// well.
#[test]
fn a_checkpoint_waits_for_its_last_entries_over_many_segments() {
    let source = Source::new(0, true);
    assert!(source.reference.from.index < source.reference.to.index);
    let mut follower = Follower::new(quiet());
    follower.send_rest(&source, 2, 9, 0);
    follower.rotate(2, 9);
    follower.restart();
}

#[test]
fn a_new_replica_keeps_its_log_whatever_its_predecessor_released() {
    let source = Source::new(0, false);
    let mut follower = Follower::new(quiet());
    follower.hear_chunk(&source, 2, 9, 0);
    follower.held = Some(Vec::new());
    let mut offset = FIRST_BYTES;
    while follower.store.group(SHARD).expect("it lives here").applied() == Index(0) {
        follower.hear_chunk(&source, 2, 9, offset);
        offset += CHUNK_BYTES;
    }
    // The record of the checkpoint is still being written. Another replica is added in this one's place.
    follower.append(3, 10, EntryId::default(), 3, &[1, 1, 1, 1]);
    let held = follower.held.take().unwrap_or_default();
    follower.perform(held);
    follower.settle();
    let group = follower.store.group(SHARD).expect("it lives here");
    assert_eq!((group.replica(), group.last()), (ReplicaId(3), Index(4)));
    follower.rotate(3, 10);
    follower.restart();
}

/// The pages of a checkpoint show different moments until its last entry has been applied.
#[test]
fn an_inconsistent_state_is_not_read() {
    mutant::assert_caught(
        "unfinished-states-are-read",
        a_received_checkpoint_serves_no_reads_until_its_last_entry_is_applied,
    );
}

#[test]
fn a_received_checkpoint_serves_no_reads_until_its_last_entry_is_applied() {
    let source = Source::new(0, true);
    let mut follower = Follower::new(quiet());
    follower.send_rest(&source, 2, 9, 0);
    let mut keys = PackedKeys::default();
    keys.push(b"x");
    let ticket = Ticket { origin: LEADER, slot: 1, generation: 0, part: 0 };
    let body = PartBody::get(keys, ReadConsistency::Local);
    follower.step(Input::Part(PartRequest::new(ticket, SHARD, body)));
    assert!(!follower.replies.iter().any(|reply| matches!(reply.body, PartResult::Counts { .. })));
}

#[test]
fn readers_do_not_wait_for_a_checkpoint_to_arrive() {
    for reading in [ReadConsistency::Linearizable, ReadConsistency::Local] {
        let source = Source::new(0, false);
        let mut follower = Follower::new(quiet());
        let here = StoreLocation { node: NodeId(2), store: StoreId(0) };
        let ask = |follower: &mut Follower, slot| {
            let mut keys = PackedKeys::default();
            keys.push(b"a");
            let ticket = Ticket { origin: here, slot, generation: 0, part: 0 };
            follower.step(Input::Part(PartRequest::new(ticket, SHARD, PartBody::get(keys, reading))));
        };
        // One read comes before the replica knows that there is a checkpoint to wait for, and one after.
        follower.append(2, 9, EntryId { index: Index(4), term: Term(9) }, 0, &[]);
        ask(&mut follower, 1);
        for message in follower.answers() {
            if let Message::ReadRequest { number } = message {
                follower.hear(2, 9, Message::ReadReply { number, index: Some(source.reference.from.index) });
            }
        }
        follower.hear_chunk(&source, 2, 9, 0);
        ask(&mut follower, 2);
        let began = follower.now;
        while follower.replies.len() < 2 {
            follower.now = follower.now.plus(STEP_MICROS);
            assert!(follower.now < began.plus(REQUEST_WAIT_MICROS_MAX / 4), "their gateway gives them up soon");
            follower.hear(
                2,
                9,
                Message::Heartbeat { round: Round(1), commit: Index(1), answered: ReadNumber(0), is_idle: false },
            );
            follower.step(Input::Tick);
            follower.step(Input::RunLongReads);
        }
    }
}

/// A leader's checkpoint is damaged on its disk: the follower refuses it at its end, and gets another one.
#[test]
fn a_follower_that_refuses_a_damaged_checkpoint_gets_another_one() {
    let learner = StoreLocation { node: NodeId(2), store: StoreId(0) };
    for busy in [false, true] {
        let mut subject = Subject::open(MemoryDir::default(), eager());
        subject.increment(&[("a", 1)]);
        subject.settle();
        let placement = Placement { revision: Revision(1), locations: vec![LEADER, learner] };
        subject.store.step(subject.now, Input::Relocate { shard: SHARD, placement });
        let mut sent: Vec<CheckpointId> = Vec::new();
        let mut answers: Vec<Envelope> = Vec::new();
        let began = subject.now;
        while sent.len() < 2 {
            subject.now = subject.now.plus(STEP_MICROS);
            assert!(subject.now < began.plus(60_000_000), "busy: {busy}; only {sent:?} was sent in a minute");
            if busy {
                subject.increment(&[("a", 1)]);
            }
            for envelope in answers.drain(..) {
                subject.store.step(subject.now, Input::Peer(learner, PeerMessage::Raft(envelope)));
            }
            [Input::Tick, Input::RunLongReads, Input::Idle]
                .into_iter()
                .for_each(|input| subject.store.step(subject.now, input));
            loop {
                let output = subject.store.take_output();
                let is_over = output.disk.is_empty() && output.checkpoint.is_empty();
                let envelopes = output.peers.into_iter().flat_map(|(_, message)| envelopes_of(message));
                answers.extend(envelopes.filter_map(|envelope| refuse_on_the_way(envelope, &mut sent)));
                subject.perform(output.disk);
                subject.perform_files(output.checkpoint);
                if is_over {
                    break;
                }
            }
        }
    }
}

/// What a replica with an empty log answers that finds every checkpoint damaged.
fn refuse_on_the_way(envelope: Envelope, sent: &mut Vec<CheckpointId>) -> Option<Envelope> {
    let message = match envelope.message {
        Message::Heartbeat { round, .. } => {
            Message::HeartbeatReply { round, verified: Index(0), question: ReadNumber(0) }
        }
        Message::Append { number, previous, .. } => {
            Message::Rejected { number, previous: previous.index, hint: EntryId::default(), last: Index(0) }
        }
        Message::Chunk(chunk) => {
            if sent.last() != Some(&chunk.checkpoint) {
                sent.push(chunk.checkpoint);
            }
            let end = chunk.offset + chunk.bytes.len() as u64;
            let is_bad = chunk.offset > 0;
            Message::ChunkReply {
                checkpoint: chunk.checkpoint,
                wanted: if is_bad { 0 } else { end },
                is_bad,
                window_bytes: 0,
            }
        }
        _ => return None,
    };
    Some(Envelope { from: envelope.to, to: envelope.from, message, ..envelope })
}
