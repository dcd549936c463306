//! Tests of a single store: what it answers, when, and what it refuses.

use std::rc::Rc;
use std::sync::Arc;

use crate::host::{MemoryDir, StoreHost, store_config};
use crate::sessions::registry::Registered;
use crate::sessions::window::{Attachment, RequestOutcome};
use crate::store::command::{self, Original};
use crate::store::input::Input;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, Ticket};
use crate::store::{OpenError, Store, StoreConfig};
use dkc_cluster::FoundingMap;
use dkc_counters::{Counters, CountersConfig, HashSecret, Increment, Pool};
use dkc_types::cluster::NodeDescription;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{
    FormatLevel, HashRange, Index, KeyHash, Micros, NodeId, OpeningId, Sequence, SessionEpoch, SessionId, ShardEpoch,
    ShardId, StoreId, Term,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{PAGE_KEYS_MAX, SESSION_SLACK_DIVISOR};
use dkc_types::location::StoreLocation;
use dkc_types::prng::mix;
use dkc_types::ranking::TieOrder;
use dkc_types::session::RequestSeq;
use dkc_types::update::Update;

const NOW: Micros = Micros(0);
/// Age at which sessions expire here.
const AGE: u64 = 1_000_000;
/// They may live this much longer, so that several expire together.
const SLACK: u64 = AGE / SESSION_SLACK_DIVISOR;
pub(super) const SHARD: ShardId = ShardId(1);

pub(super) fn config() -> StoreConfig {
    let location = StoreLocation { node: NodeId(1), store: StoreId(0) };
    StoreConfig {
        stores: (1..=3).map(|node| StoreLocation { node: NodeId(node), ..location }).collect(),
        session_age_micros: AGE,
        ..store_config(Arc::new(FoundingMap::even(9, NodeId(1), 1, 1)), location)
    }
}

/// A store that is alone.
pub(super) type Subject = StoreHost;

impl Subject {
    pub(super) fn open(dir: MemoryDir, config: StoreConfig) -> Subject {
        Subject::open_at(NOW, dir, config)
    }

    pub(super) fn open_at(now: Micros, dir: MemoryDir, config: StoreConfig) -> Subject {
        Subject::open_in(Pool::borrowed(), now, dir, config)
    }

    fn open_in(pool: Pool, now: Micros, dir: MemoryDir, config: StoreConfig) -> Subject {
        let mut subject = StoreHost::start(pool, config, dir, now).expect("the log can be trusted");
        subject.settle();
        assert!(subject.store.is_ready());
        subject
    }

    pub(super) fn ask(&mut self, body: PartBody) -> u32 {
        self.ask_shard(SHARD, body)
    }

    pub(super) fn increment(&mut self, items: &[(&str, i64)]) -> u32 {
        self.ask(increments(items, None))
    }

    /// Sends a request of a session, with a digest of its content.
    pub(super) fn stamped(&mut self, stamp: RequestSeq, items: &[(&str, i64)]) -> PartResult {
        self.ask(increments(items, Some(stamp)));
        self.settle().pop().expect("an answer").body
    }

    pub(super) fn refused(&mut self, stamp: RequestSeq, items: &[(&str, i64)]) -> ErrorCode {
        match self.stamped(stamp, items) {
            PartResult::Refused { code } => code,
            other => panic!("{other:?}"),
        }
    }

    fn resolve(&mut self, stamp: RequestSeq) -> RequestOutcome {
        self.ask(PartBody::Resolve(stamp));
        match self.settle().pop().expect("an answer").body {
            PartResult::Resolved(fate) => fate,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn meta(&mut self, body: PartBody) -> PartResult {
        self.ask_shard(ShardId::META, body);
        self.settle().pop().expect("an answer").body
    }

    /// Opens a session.
    pub(super) fn session(&mut self, name: &[u8]) -> (SessionId, SessionEpoch) {
        match self.meta(PartBody::OpenSession { name: name.to_vec(), opening: OpeningId(0), tracks_input: false }) {
            PartResult::Registered(Registered::Opened { session, epoch, .. }) => (session, epoch),
            other => panic!("{other:?}"),
        }
    }

    /// Lets time pass.
    pub(super) fn pass(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        self.store.step(self.now, Input::Tick);
        self.settle();
    }

    pub(super) fn restart(self) -> Subject {
        self.restart_after(0)
    }

    fn restart_after(self, micros: u64) -> Subject {
        Subject::open_at(self.now.plus(micros), self.dir, config())
    }

    pub(super) fn count(&mut self, key: &str) -> Option<i64> {
        let mut keys = PackedKeys::default();
        keys.push(key.as_bytes());
        self.ask(PartBody::get(keys, ReadConsistency::Linearizable));
        match self.settle().pop().expect("an answer").body {
            PartResult::Counts { counts, .. } => counts[0],
            other => panic!("{other:?}"),
        }
    }

    /// Runs until the log has nothing to do; returns the answers.
    pub(super) fn settle(&mut self) -> Vec<PartReply> {
        let mut replies = Vec::new();
        loop {
            let turn = self.turn();
            replies.extend(turn.output.replies);
            if !turn.had_work {
                return replies;
            }
        }
    }
}

/// A part that is a whole request.
pub(super) fn increments(items: &[(&str, i64)], stamp: Option<RequestSeq>) -> PartBody {
    updates(Update::Add, items, stamp)
}

/// The same, for another update.
pub(super) fn updates(update: Update, items: &[(&str, i64)], stamp: Option<RequestSeq>) -> PartBody {
    let count = items.len() as u32;
    let mut encoded = Vec::new();
    let digest =
        items.iter().fold(0, |hash, (key, delta)| mix(hash ^ KeyHash::of(0, key.as_bytes()).0 ^ mix(*delta as u64)));
    let original = Original { digest, want_values: true, positions: None };
    command::begin_part(&mut encoded, update, count, stamp.as_ref().map(|stamp| (stamp, original)));
    items.iter().for_each(|&(key, delta)| command::push_increment(&mut encoded, key.as_bytes(), delta));
    PartBody::Increment { count, encoded, want_values: true, stamp }
}

pub(super) fn stamp((session, epoch): (SessionId, SessionEpoch), sequence: u64, acked_up_to: u64) -> RequestSeq {
    RequestSeq { session, epoch, sequence: Sequence(sequence), acked_up_to: Sequence(acked_up_to) }
}

pub(super) fn refusals(replies: &[PartReply]) -> Vec<ErrorCode> {
    let code = |reply: &PartReply| match reply.body {
        PartResult::Refused { code } => Some(code),
        _ => None,
    };
    replies.iter().filter_map(code).collect()
}

fn others_may_be_told_of_a_write() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let before = subject.store.durable();
    subject.increment(&[("a", 5)]);
    let output = subject.store.take_output();
    assert_eq!(subject.store.durable(), before, "the write is only under way");
    subject.perform(output.disk);
    assert!(subject.store.durable() > before);
}

/// Otherwise a power failure would make a healthy store look like an old copy.
#[test]
fn others_are_told_only_what_is_durable() {
    others_may_be_told_of_a_write();
    dkc_testkit::mutant::assert_caught("positions-told-too-early", others_may_be_told_of_a_write);
}

#[test]
fn nothing_is_answered_or_visible_before_it_is_durable() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 5)]);
    let output = subject.store.take_output();
    assert!(output.replies.is_empty(), "the write is only under way");
    assert_eq!(output.disk.len(), 1);
    let mut keys = PackedKeys::default();
    keys.push(b"a");
    subject.ask(PartBody::get(keys, ReadConsistency::Linearizable));
    let early = subject.store.take_output().replies;
    assert!(matches!(&early[0].body, PartResult::Counts { counts, .. } if counts[0].is_none()));
    subject.perform(output.disk);
    let replies = subject.store.take_output().replies;
    assert!(matches!(&replies[0].body, PartResult::Incremented { values, .. } if *values == [5]));
    assert_eq!(subject.count("a"), Some(5));
}

#[test]
fn parts_of_one_turn_share_an_entry_and_keep_their_places() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 1), ("b", i64::MAX)]);
    subject.increment(&[("b", 1), ("a", 1), ("b", 0)]);
    let replies = subject.settle();
    let parts: Vec<_> = replies
        .iter()
        .map(|reply| match &reply.body {
            PartResult::Incremented { index, first_position, refused, values, .. } => {
                (*index, *first_position, refused.clone(), values.clone())
            }
            other => panic!("{other:?}"),
        })
        .collect();
    let index = parts[0].0;
    assert_eq!(parts[0], (index, 0, vec![], vec![1, i64::MAX]));
    assert_eq!(parts[1], (index, 2, vec![0], vec![0, 2, i64::MAX]), "an overflow is refused by itself");
}

#[test]
fn a_restart_finds_counts_and_goes_on() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 1), ("b", 2)]);
    subject.settle();
    let mut subject = Subject::open(subject.dir, config());
    assert_eq!((subject.count("a"), subject.count("b"), subject.count("c")), (Some(1), Some(2), None));
    subject.increment(&[("a", 1)]);
    subject.settle();
    assert_eq!(Subject::open(subject.dir, config()).count("a"), Some(2));
}

#[test]
fn full_memory_refuses_new_keys_only() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("old", 1)]);
    subject.settle();
    let mut subject = Subject::open(subject.dir, StoreConfig { memory_bytes_max: 1, ..config() });
    subject.increment(&[("old", 1)]);
    subject.increment(&[("new", 1)]);
    subject.increment(&[("old", 1), ("new", 1)]);
    let replies = subject.settle();
    assert_eq!(refusals(&replies), [ErrorCode::MemoryFull; 2]);
    assert_eq!((subject.count("old"), subject.count("new")), (Some(2), None));
}

/// A store that has caught up by a checkpoint had two states for a while. The memory of the first one has to be
/// available for new keys, without a restart.
#[test]
fn memory_of_a_replaced_state_is_available_for_new_keys() {
    const MOST: u64 = 4 << 20;
    let pool = Pool::borrowed();
    let config = StoreConfig { memory_bytes_max: MOST, compression: None, ..config() };
    let mut subject = Subject::open_in(pool.clone(), NOW, MemoryDir::default(), config);
    let name = |number: u64| format!("{number:0100}");
    let setup = CountersConfig { pool, compression: None, ..CountersConfig::new(HashRange::ALL, 0, 1) };
    let mut other = Counters::new(setup);
    for number in 0..50_000 {
        let key = name(number);
        let hash = KeyHash::of(0, key.as_bytes());
        other.apply_batch(&[Increment { hash, key: key.as_bytes(), delta: 1 }], &mut Vec::new());
    }
    drop(other);
    assert!(subject.store.status().memory_bytes < MOST, "what is free is not in use");
    let mut taken = 0;
    loop {
        subject.increment(&[(&name(taken), 1)]);
        match refusals(&subject.settle())[..] {
            [] => taken += 1,
            [code] => break assert_eq!(code, ErrorCode::MemoryFull),
            _ => unreachable!("one was asked for"),
        }
    }
    assert!((20_000..50_000).contains(&taken), "{taken} keys fit");
}

#[test]
fn a_full_disk_refuses_increments_and_answers_reads() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 1)]);
    subject.settle();
    subject.dir.log.full = true;
    let mut accepted = 1;
    loop {
        subject.increment(&[("a", 1)]);
        let replies = subject.settle();
        if !refusals(&replies).is_empty() {
            assert_eq!(refusals(&replies), [ErrorCode::DiskFull]);
            break;
        }
        accepted += 1;
        assert!(accepted < 1_000, "the disk must show that it is full");
    }
    assert_eq!(subject.count("a"), Some(accepted));
    assert!(subject.store.status().disk_full);
}

#[test]
fn draining_finishes_what_was_accepted() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 1)]);
    subject.store.step(NOW, Input::Drain { until: Micros(u64::MAX) });
    // Another store of the node has accepted the first request just before the signal.
    for (node, delta) in [(subject.store.cluster.here.node, 10), (NodeId(9), 100)] {
        let ticket = Ticket { origin: StoreLocation { node, store: StoreId(1) }, slot: 0, generation: 0, part: 0 };
        let body = increments(&[("a", delta)], None);
        subject.store.step(NOW, Input::Part(PartRequest::new(ticket, SHARD, body)));
    }
    assert!(!subject.store.is_quiet());
    let replies = subject.settle();
    assert_eq!(refusals(&replies), [ErrorCode::ShuttingDown]);
    assert_eq!((subject.count("a"), subject.store.is_quiet()), (Some(11), true));
}

/// Without the cluster state a node accepts no login.
#[test]
fn a_new_single_server_is_ready_only_with_its_cluster_state() {
    let description = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
    let (founders, level) = (Arc::from([description.clone()]), FormatLevel::NEWEST);
    let config = StoreConfig { founders, description, level, adopted_level: level, ..config() };
    let mut subject = StoreHost::start(Pool::borrowed(), config, MemoryDir::default(), NOW).expect("it is empty");
    let is_ready = (0..100).any(|_| {
        subject.now = subject.now.plus(1_000);
        subject.step(Input::Tick);
        subject.turn();
        subject.store.is_ready()
    });
    assert!(is_ready && !subject.store.cluster.state.is_empty());
}

#[test]
fn another_cluster_map_is_refused() {
    let subject = Subject::open(MemoryDir::default(), config());
    let other = StoreConfig { founding_map: Arc::new(FoundingMap::even(10, NodeId(1), 1, 1)), ..config() };
    // So short a log does not show yet that its map is committed. That shows when the next leader commits it.
    let (store, found) =
        Store::open(other, Pool::borrowed(), &mut subject.dir.clone(), true, NOW, &mut |_| {}).expect("not known yet");
    let mut unready =
        Subject { dir: subject.dir.clone(), store, found, now: NOW, held: None, said: Vec::new(), asked: 0 };
    unready.settle();
    assert!(!unready.store.is_ready());
    let mut subject = Subject::open(subject.dir, config());
    subject.increment(&[("a", 1)]);
    subject.settle();
    let elsewhere = StoreConfig { founding_map: Arc::new(FoundingMap::even(9, NodeId(2), 1, 1)), ..config() };
    assert!(matches!(
        Store::open(elsewhere, Pool::borrowed(), &mut subject.dir, true, NOW, &mut |_| {}),
        Err(OpenError::UnexpectedShard(_))
    ));
}

#[test]
fn the_meta_shard_writes_the_map_down_once() {
    let subject = Subject::open(MemoryDir::default(), config());
    let applied = |subject: &Subject| subject.store.status().shards[0].applied_index;
    assert_eq!(applied(&subject), Index(3), "the no-op, the format level and the map");
    let subject = Subject::open(subject.dir, config());
    assert_eq!(applied(&subject), Index(4), "only another no-op");
}

/// H1, H5: a request that is sent again, even after a crash, is answered with the original result and counts once.
#[test]
fn a_retry_is_answered_with_the_original_result_also_after_a_restart() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let session = subject.session(b"");
    let items = [("a", 5), ("b", i64::MAX), ("b", 1)];
    let original = subject.stamped(stamp(session, 1, 0), &items);
    assert!(matches!(&original, PartResult::Incremented { refused, values, .. }
        if *refused == [2] && *values == [5, i64::MAX, 0]));
    subject.stamped(stamp(session, 2, 0), &[("a", 10)]);
    assert_eq!(subject.stamped(stamp(session, 1, 0), &items), original);
    let mut subject = subject.restart();
    assert_eq!(subject.stamped(stamp(session, 1, 0), &items), original);
    assert_eq!((subject.count("a"), subject.count("b")), (Some(15), Some(i64::MAX)));
}

#[test]
fn copies_in_one_entry_count_once() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let session = subject.session(b"");
    for _ in 0..3 {
        subject.ask(increments(&[("a", 1)], Some(stamp(session, 1, 0))));
    }
    subject.ask(PartBody::Resolve(stamp(session, 1, 0)));
    subject.ask(increments(&[("a", 1)], Some(stamp(session, 2, 1))));
    let answers: Vec<PartResult> = subject.settle().into_iter().map(|reply| reply.body).collect();
    // The last part of the entry says that the client has had the answer, so the copies before it need none.
    let forgotten = PartResult::Refused { code: ErrorCode::Forgotten };
    assert!(matches!(&answers[0], PartResult::Incremented { first_position: 0, values, .. } if *values == [1]));
    assert_eq!(answers[1..3], [forgotten.clone(), forgotten]);
    assert_eq!(answers[3], PartResult::Resolved(RequestOutcome::Forgotten));
    assert!(matches!(&answers[4], PartResult::Incremented { first_position: 3, values, .. } if *values == [2]));
    assert_eq!(subject.count("a"), Some(2));
}

/// S2: requests that the client has acknowledged are answered with `Forgotten`, and never as success.
#[test]
fn what_the_client_has_settled_is_forgotten_and_never_counted_again() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let session = subject.session(b"");
    subject.stamped(stamp(session, 1, 0), &[("a", 1)]);
    subject.stamped(stamp(session, 2, 1), &[("a", 1)]);
    assert_eq!(subject.refused(stamp(session, 1, 0), &[("a", 1)]), ErrorCode::Forgotten);
    assert_eq!(subject.refused(stamp(session, 2, 0), &[("a", 7)]), ErrorCode::OtherContent);
    let mut subject = subject.restart();
    assert_eq!(subject.refused(stamp(session, 1, 0), &[("a", 1)]), ErrorCode::Forgotten);
    assert_eq!(subject.count("a"), Some(2));
}

/// S1: sessions expire by age, in the order of their ids. A late copy of an expired one is refused, even by a shard
/// that never saw it.
#[test]
fn sessions_expire_by_age_and_their_late_copies_are_refused() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let old = subject.session(b"");
    subject.stamped(stamp(old, 1, 0), &[("a", 1)]);
    subject.pass(AGE / 2);
    let young = subject.session(b"");
    subject.stamped(stamp(young, 1, 0), &[("a", 1)]);
    subject.pass(AGE / 2 + SLACK);
    assert_eq!(subject.store.status().shards.iter().map(|shard| shard.session_mark).max(), Some(old.0));
    assert_eq!(subject.refused(stamp(old, 1, 0), &[("a", 1)]), ErrorCode::SessionExpired);
    assert_eq!(subject.refused(stamp(old, 2, 0), &[("a", 1)]), ErrorCode::SessionExpired);
    let mut subject = subject.restart();
    assert_eq!(subject.refused(stamp(old, 2, 0), &[("a", 1)]), ErrorCode::SessionExpired);
    assert!(matches!(subject.stamped(stamp(young, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    assert_eq!(subject.count("a"), Some(2));
}

/// S1: a clock that jumps ages sessions by one step at most. Time without a leader does not age them.
#[test]
fn sessions_do_not_age_while_the_node_is_down() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let session = subject.session(b"");
    subject.stamped(stamp(session, 1, 0), &[("a", 1)]);
    let mut subject = subject.restart_after(100 * AGE);
    subject.pass(AGE - 1);
    assert!(matches!(subject.stamped(stamp(session, 1, 0), &[("a", 1)]), PartResult::Incremented { .. }));
    subject.pass(1 + SLACK);
    assert_eq!(subject.refused(stamp(session, 1, 0), &[("a", 1)]), ErrorCode::SessionExpired);
}

/// S4: a request that was resolved as not applied is never applied, whatever arrives later. One that was applied is not
/// fenced.
#[test]
fn resolving_a_request_is_final() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let session = subject.session(b"");
    subject.stamped(stamp(session, 1, 0), &[("a", 1)]);
    assert!(matches!(subject.resolve(stamp(session, 1, 0)), RequestOutcome::Applied { increments: 1, refused: 0, .. }));
    assert!(matches!(subject.resolve(stamp(session, 2, 0)), RequestOutcome::Fenced(_)));
    let mut subject = subject.restart();
    assert_eq!(subject.refused(stamp(session, 2, 0), &[("a", 1)]), ErrorCode::Fenced);
    assert_eq!(subject.count("a"), Some(1));
}

#[test]
fn a_new_holder_of_a_named_session_continues_where_the_last_one_stopped() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    let first = subject.session(b"job");
    subject.stamped(stamp(first, 5, 4), &[("a", 1)]);
    let mut subject = subject.restart();
    let second = subject.session(b"job");
    assert_eq!((second.0, second.1), (first.0, SessionEpoch(2)));
    subject.ask(PartBody::Attach { session: second.0, epoch: second.1 });
    let attached = subject.settle().pop().expect("an answer").body;
    assert!(matches!(
        attached,
        PartResult::Attached { attachment: Attachment { floor: Sequence(4), reached: Sequence(5), .. }, .. }
    ));
    assert_eq!(subject.refused(stamp(first, 6, 4), &[("a", 1)]), ErrorCode::SessionTaken);
    assert!(matches!(subject.stamped(stamp(second, 5, 4), &[("a", 1)]), PartResult::Incremented { .. }));
    assert_eq!(subject.count("a"), Some(1));
    let (session, epoch) = second;
    let closed = subject.meta(PartBody::CloseSession { session, epoch, progress: Sequence(5), input: None });
    assert_eq!(closed, PartResult::Registered(Registered::Closed));
    let opened =
        subject.meta(PartBody::OpenSession { name: b"job".to_vec(), opening: OpeningId(0), tracks_input: false });
    assert!(matches!(opened, PartResult::Registered(Registered::Opened { progress: Sequence(5), resumed: false, .. })));
}

/// S3: an entry of another epoch of the shard applies nothing and uses up no request number.
#[test]
fn an_entry_of_another_epoch_uses_no_sequence_number() {
    use crate::store::machine::{EntryResults, PartOutcome, StateMachine};
    use dkc_raft::Entry;
    let range = HashRange::ALL;
    let map = FoundingMap::even(config().founding_map.routing_seed, NodeId(1), 1, 1);
    let setup = StateMachine::setup(range, &map, HashSecret::default(), PAGE_KEYS_MAX, &Pool::borrowed());
    let mut machine = StateMachine::new(SHARD, Some(setup));
    let mut effects = EntryResults::default();
    let mut apply = |epoch, index| {
        let mut payload = Vec::new();
        command::begin_batch(&mut payload, ShardEpoch(epoch), None);
        let session = (SessionId(1), SessionEpoch(1));
        let PartBody::Increment { encoded, .. } = increments(&[("a", 1)], Some(stamp(session, 1, 0))) else {
            return None;
        };
        payload.extend(encoded);
        let entry = Entry { term: Term(1), index: Index(index), payload: Rc::new(payload) };
        machine.apply(9, &entry, &mut effects).expect("a valid entry");
        effects.part_outcomes.pop()
    };
    assert_eq!(apply(2, 1), Some(PartOutcome::Refused(ErrorCode::WrongShard)));
    assert_eq!(
        apply(1, 2),
        Some(PartOutcome::Applied { outcomes: 0..1, first_position: 0, limit: None, has_no_refusals: true })
    );
}

/// Long reads stop when the budget is spent, so that nothing waits behind all of them.
#[test]
fn top_k_reads_do_not_block_other_requests() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 5), ("b", 7)]);
    subject.settle();
    let k = 10;
    for _ in 0..3 {
        subject.ask(PartBody::TopK {
            k,
            reading: ReadConsistency::Linearizable,
            floor: None,
            ties: TieOrder::Ascending,
        });
    }
    subject.increment(&[("a", 1)]);
    for left in (0..3).rev() {
        subject.store.begin_turn(1, crate::store::budget::TurnLength::Full);
        subject.store.step(subject.now, Input::RunLongReads);
        let output = subject.store.take_output();
        assert_eq!((output.replies.len(), subject.store.has_reads_waiting()), (1, left > 0));
        assert!(matches!(&output.replies[0].body, PartResult::Top { counts, .. } if *counts == [7, 5]));
        assert_eq!(output.disk.is_empty(), left < 2, "the increment does not wait for the reads");
    }
    assert!(!subject.store.is_quiet(), "the write is still under way");
}

#[test]
fn parts_that_come_during_a_log_write_become_one_entry() {
    let mut subject = Subject::open(MemoryDir::default(), config());
    subject.increment(&[("a", 1)]);
    let write = subject.store.take_output().disk;
    assert!(!write.is_empty(), "the first one is written at once");
    for _ in 0..3 {
        subject.increment(&[("a", 1)]);
        assert!(subject.store.take_output().is_empty());
    }
    subject.perform(write);
    let index = |reply: PartReply| match reply.body {
        PartResult::Incremented { index, .. } => index,
        other => panic!("{other:?}"),
    };
    let indexes: Vec<_> = subject.settle().into_iter().map(index).collect();
    assert_eq!(indexes[1..], [indexes[0].next(); 3]);
    assert_eq!(subject.count("a"), Some(4));
}
