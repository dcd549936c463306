//! Keys that expire, from frames to state machines, in simulated time. This file has the cluster and the tests of writes.

mod buckets;
mod clocks;
mod held_back;
mod one_shard;
mod quotas;
mod reads;
mod reservations;
mod splits;
mod sweeps;

use crate::gateway::ConnectionId;
use crate::host::{ClusterHost, SECRET};
use crate::store::StoreConfig;
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, Sequence, SessionEpoch, SessionId, ShardId, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{MAINTENANCE_MICROS, REPLY_BYTES_MAX};
use dkc_types::namespace::{Namespace, NamespaceChange, Periods, Scope};
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState, Operations, Outcome, Verdict};
use dkc_types::session::Credentials;
use dkc_types::update::{Bounds, Update};
use dkc_wal::WalConfig;
use dkc_wire::client::{
    Encoder, GetReply, Hello, IncrementReply, NamespacesRequest, OperateOptions, Reply, SessionStamp, decode_reply,
};
use dkc_wire::frame::{Frame, FrameKind};

const MILLI: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const HOUR_MILLIS: u64 = 3_600_000;
/// The true time when the monotonic clock shows 0.
const BOOT: u64 = 1_800_000_000 * SECOND;
const SHARD: ShardId = ShardId(1);
const CLIENT: ConnectionId = ConnectionId(1);

/// A cluster with one client.
struct Rig {
    cluster: ClusterHost,
    /// The node that the client is connected to.
    node: usize,
    scope: Scope,
    last_id: u64,
}

fn packed(key: &str) -> PackedKeys {
    let mut keys = PackedKeys::default();
    keys.push(key.as_bytes());
    keys
}

fn always(count: CountEffect, deadline: DeadlineEffect) -> [Case; 1] {
    [Case::new(Guard::Always, count, deadline)]
}

fn one(key: &str, cases: &[Case]) -> Operations {
    let mut operations = Operations::default();
    operations.push(key.as_bytes(), cases);
    operations
}

fn numbered(sequence: u64) -> OperateOptions {
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    let credentials = Credentials { session, epoch, token: SECRET.token(session, epoch) };
    let stamp = Some(SessionStamp { credentials, sequence: Sequence(sequence), acked_up_to: Sequence(0) });
    OperateOptions { stamp, ..OperateOptions::default() }
}

fn incremented(reply: Reply) -> Result<IncrementReply, ErrorCode> {
    match reply {
        Reply::Increment(reply) => Ok(reply),
        Reply::Error { code, .. } => Err(code),
        other => panic!("{other:?}"),
    }
}

impl Rig {
    fn new(nodes: usize, shards: u32) -> Rig {
        Rig::with(nodes, shards, &|config| config)
    }

    /// The rig begins just after a maintenance tick, so no pass of the sweep runs for almost half a second.
    fn with(nodes: usize, shards: u32, tune: &dyn Fn(StoreConfig) -> StoreConfig) -> Rig {
        let addresses: Vec<String> = (0..nodes).map(|node| format!("node{node}:7400")).collect();
        let wal = WalConfig { segment_bytes: 1 << 20, write_bytes_max: 128 << 10, keeps_all: false };
        let tune = |config| tune(StoreConfig { wal, ..config });
        let cluster = ClusterHost::found(&addresses, shards, WallClock::showing(Micros(0), BOOT), tune);
        let mut rig = Rig { cluster, node: 0, scope: Scope::default(), last_id: 0 };
        let hello = Hello::new("");
        for node in (0..nodes).rev() {
            rig.node = node;
            assert!(matches!(rig.ask(|encoder, out, id| encoder.hello(out, id, &hello)), Reply::Welcome(_)));
        }
        rig.pass_tick();
        rig
    }

    fn pass(&mut self, micros: u64) {
        self.cluster.advance(micros);
    }

    /// Lets time pass until just after the next maintenance tick.
    fn pass_tick(&mut self) {
        self.pass(self.cluster.now.next_tick(MAINTENANCE_MICROS).0 - self.cluster.now.0);
        (0..10).for_each(|_| self.pass(100));
    }

    fn time(&self) -> UnixMillis {
        self.cluster.wall_clock.expect("the nodes have clocks").millis(self.cluster.now)
    }

    /// Sends a request, and returns its id.
    fn send(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> u64 {
        let mut bytes = Vec::new();
        self.last_id += 1;
        encode(Encoder::new().within(self.scope), &mut bytes, self.last_id);
        let frame = Frame::parse(&bytes, REPLY_BYTES_MAX).expect("valid").expect("whole");
        self.cluster.request(self.node, CLIENT, frame);
        self.cluster.settle();
        self.last_id
    }

    fn try_reply(&mut self, id: u64) -> Option<Reply> {
        let replies = &mut self.cluster.frames;
        let frames =
            replies.iter().map(|(_, bytes)| Frame::parse(bytes, REPLY_BYTES_MAX).expect("valid").expect("whole"));
        let (position, frame) = frames.enumerate().find(|(_, frame)| frame.request_id == id)?;
        assert_ne!(frame.kind, FrameKind::MapChanged as u8);
        let reply = decode_reply(frame.kind, frame.payload).expect("a valid reply");
        replies.remove(position);
        Some(reply)
    }

    /// Lets time pass until a reply comes, in growing steps.
    fn reply(&mut self, id: u64) -> Reply {
        for step in 1..3_000 {
            if let Some(reply) = self.try_reply(id) {
                return reply;
            }
            self.pass(5 * step);
        }
        panic!("every request is answered");
    }

    fn ask(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> Reply {
        let id = self.send(encode);
        self.reply(id)
    }

    fn operate(&mut self, operations: &Operations, options: OperateOptions) -> Result<IncrementReply, ErrorCode> {
        incremented(self.ask(|encoder, out, id| encoder.operate(out, id, operations, options)))
    }

    fn apply(&mut self, key: &str, cases: &[Case]) -> Result<Outcome, ErrorCode> {
        Ok(self.operate(&one(key, cases), OperateOptions::default())?.operation(0).expect("its part was applied"))
    }

    fn set(&mut self, key: &str, count: i64, ttl_millis: u64) {
        let outcome = self.apply(key, &always(CountEffect::Set(count), DeadlineEffect::In(ttl_millis)));
        assert_eq!(outcome.map(|outcome| outcome.verdict), Ok(Verdict::Applied(0)));
    }

    /// Sets a key for each number to 1, with the deadline that `deadline` gives for the number.
    fn fill(
        &mut self,
        numbers: std::ops::Range<u64>,
        deadline: impl Fn(u64) -> DeadlineEffect,
    ) -> Result<(), ErrorCode> {
        for first in numbers.clone().step_by(1_000) {
            let mut operations = Operations::default();
            for number in first..numbers.end.min(first + 1_000) {
                operations.push(format!("key-{number:012}").as_bytes(), &always(CountEffect::Set(1), deadline(number)));
            }
            let reply = self.operate(&operations, OperateOptions::default())?;
            (0..reply.len()).map(|nth| reply.outcome(nth)).find(|code| *code != ErrorCode::Ok).map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    fn increment(&mut self, key: &str) -> Result<i64, ErrorCode> {
        let reply = self.ask(|encoder, out, id| encoder.increment(out, id, &packed(key), &[1], true, None));
        Ok(incremented(reply)?.values[0])
    }

    fn read(&mut self, key: &str, reading: ReadConsistency) -> Result<GetReply, ErrorCode> {
        match self.ask(|encoder, out, id| encoder.get(out, id, &packed(key), reading)) {
            Reply::Get(reply) => Ok(reply),
            Reply::Error { code, .. } => Err(code),
            other => panic!("{other:?}"),
        }
    }

    fn get(&mut self, key: &str) -> Result<Option<i64>, ErrorCode> {
        Ok(self.read(key, ReadConsistency::Linearizable)?.to_vec()[0])
    }

    fn get_local(&mut self, key: &str) -> Option<i64> {
        self.read(key, ReadConsistency::Local).expect("a local read is answered").to_vec()[0]
    }

    /// Creates a namespace, and selects it.
    fn create(&mut self, mut namespace: Namespace) {
        namespace.name = "limits".into();
        let request = NamespacesRequest::Create(namespace);
        let Reply::Namespaces(all) = self.ask(|encoder, out, id| encoder.namespaces(out, id, &request)) else {
            panic!("it is created");
        };
        self.scope = all[0].scope();
        self.pass_tick();
    }

    /// The keys that the first node stores, including those that are due.
    fn stored_keys(&self) -> u64 {
        self.cluster.hosts[0].store.status().shards.iter().map(|shard| shard.keys).sum()
    }

    fn last_index(&self, shard: ShardId) -> Index {
        self.cluster.hosts[0].store.group(shard).expect("the first node has all shards").last()
    }

    fn leader(&self) -> usize {
        let leads = |node: &usize| self.cluster.hosts[*node].store.group(SHARD).is_some_and(|group| group.is_leader());
        (0..self.cluster.hosts.len()).find(leads).expect("a leader")
    }
}

fn a_due_key_is_counted() {
    for in_namespace in [false, true] {
        let mut rig = Rig::new(1, 1);
        if in_namespace {
            rig.create(Namespace::default());
        }
        ["counted", "deleted", "operated"].into_iter().for_each(|key| rig.set(key, 5, 50));
        rig.pass(49 * MILLI);
        assert_eq!(rig.increment("counted"), Ok(6));
        rig.pass(MILLI);
        assert_eq!((rig.stored_keys(), rig.increment("counted")), (3, Ok(1)));
        let deletion = rig.ask(|e, out, id| e.update(out, id, (&packed("deleted"), &[0]), Update::Delete, None));
        assert_eq!(incremented(deletion).map(|reply| reply.outcome(0)), Ok(ErrorCode::NoKey));
        assert_eq!(rig.apply("operated", &[]).map(|outcome| outcome.before), Ok(None));
        rig.pass_tick();
        assert_eq!((rig.stored_keys(), rig.get("counted")), (1, Ok(Some(1))), "the new key has no deadline");
    }
}

#[test]
fn every_write_first_deletes_its_key_if_that_is_due() {
    a_due_key_is_counted();
    assert_caught("due-keys-are-incremented", a_due_key_is_counted);
    assert_caught("namespaces-keep-due-keys", a_due_key_is_counted);
}

#[test]
fn the_operations_of_a_key_apply_in_order_in_one_entry() {
    let mut rig = Rig::new(1, 4);
    let mut operations = Operations::default();
    for cases in [
        &always(CountEffect::Add(2), DeadlineEffect::Keep)[..],
        &always(CountEffect::Keep, DeadlineEffect::In(70)),
        &[],
    ] {
        (0..20).for_each(|key| operations.push(format!("key {key}").as_bytes(), cases));
    }
    let reply = rig.operate(&operations, OperateOptions::default()).expect("applied");
    let (time, counted) = (rig.time(), KeyState::from(2));
    let expiring = KeyState { deadline: Some(UnixMillis(time.0 + 70)), ..counted };
    let steps = [(None, Verdict::Applied(0)), (Some(counted), Verdict::Applied(0)), (Some(expiring), Verdict::NoCase)];
    let expected = steps.into_iter().flat_map(|(before, verdict)| [Some(Outcome { before, time, verdict }); 20]);
    assert_eq!((reply.parts.len(), reply.operations), (4, expected.collect()));
    rig.pass(30 * MILLI);
    let read = rig.read("key 7", ReadConsistency::Linearizable).expect("read");
    assert_eq!((read.deadline(0), read.time_left(0)), (expiring.deadline, Some(40)));
}

fn an_operation_is_retried() {
    let mut rig = Rig::new(1, 1);
    let renewal = |millis| one("a", &always(CountEffect::Add(1), DeadlineEffect::In(millis)));
    let first = rig.operate(&renewal(100), numbered(1));
    rig.pass(60 * MILLI);
    assert_eq!(rig.operate(&renewal(100), numbered(1)), first);
    let read = rig.read("a", ReadConsistency::Linearizable).expect("read");
    assert_eq!((read.counts[0], read.time_left(0)), (1, Some(40)), "the retry has renewed nothing");
    assert_eq!(rig.operate(&renewal(101), numbered(1)), Err(ErrorCode::OtherContent));
    rig.pass_tick();
    assert_eq!((rig.operate(&renewal(100), numbered(1)), rig.get("a")), (first, Ok(None)));
}

#[test]
fn a_retry_gets_the_first_outcome_and_changes_nothing() {
    an_operation_is_retried();
    assert_caught("cases-not-in-the-digest", an_operation_is_retried);
}

#[test]
fn a_retry_is_refused_by_the_bounds_that_its_first_attempt_met() {
    let mut rig = Rig::new(1, 1);
    rig.create(Namespace { bounds: (..=5).into(), ..Namespace::default() });
    let six = one("a", &always(CountEffect::Set(6), DeadlineEffect::In(HOUR_MILLIS)));
    let first = rig.operate(&six, numbered(1)).expect("decided");
    assert_eq!((first.outcome(0), first.limit.map(|limit| limit.bounds.maximum)), (ErrorCode::OutOfBounds, Some(5)));
    let change = NamespaceChange { maximum: Some(9), ..NamespaceChange::default() };
    let request = NamespacesRequest::Set { id: rig.scope.namespace, change, nonce: 1 };
    assert!(matches!(rig.ask(|encoder, out, id| encoder.namespaces(out, id, &request)), Reply::Namespaces(_)));
    assert_eq!((rig.operate(&six, numbered(1)), rig.get("a")), (Ok(first), Ok(None)));
    assert_eq!(rig.operate(&six, numbered(2)).map(|reply| reply.outcome(0)), Ok(ErrorCode::Ok));
    let ten = one("a", &always(CountEffect::Add(4), DeadlineEffect::Keep));
    assert_eq!(rig.operate(&ten, numbered(3)).map(|reply| reply.outcome(0)), Ok(ErrorCode::OutOfBounds));
    rig.operate(&ten, OperateOptions { unbounded: true, ..numbered(4) }).expect("applied");
    assert_eq!(rig.get("a"), Ok(Some(10)));
}

#[test]
fn a_namespace_with_periods_takes_operations_but_no_deadlines() {
    let mut rig = Rig::new(1, 1);
    rig.create(Namespace {
        periods: Some(Periods { seconds: 86_400, kept: 1 }),
        bounds: Bounds::NONE,
        ..Namespace::default()
    });
    assert_eq!(rig.apply("a", &always(CountEffect::Set(3), DeadlineEffect::In(1))), Err(ErrorCode::Unsupported));
    rig.apply("a", &always(CountEffect::Set(3), DeadlineEffect::Clear)).expect("applied");
    assert_eq!(rig.increment("a"), Ok(4));
}

#[test]
fn across_a_split_a_retry_gets_its_first_outcomes_and_the_children_sweep() {
    let mut rig = Rig::new(1, 1);
    let mut operations = Operations::default();
    for number in 0..40 {
        let cases =
            always(CountEffect::Add(number), DeadlineEffect::In(if number % 10 < 5 { 5_000 } else { HOUR_MILLIS }));
        operations.push(format!("key {}", number % 20).as_bytes(), &cases);
    }
    let first = rig.operate(&operations, numbered(1)).expect("applied");
    rig.set("due", 1, 1);
    rig.pass(MILLI);
    let waiting = rig.send(|encoder, out, id| encoder.top_k(out, id, 1, ReadConsistency::Linearizable));
    rig.cluster.split_all();
    let retry = rig.operate(&operations, numbered(1)).expect("repeated");
    assert_eq!((retry.parts.len(), retry.operations), (2, first.operations));
    assert!(matches!(rig.reply(waiting), Reply::TopK(top) if top.expiring == 20));
    rig.pass(5 * SECOND);
    rig.pass_until_stored(10);
}
