//! A node that is short of memory. The tests set the time, and run each turn.

use dkc_testkit::mutant::assert_caught;
use socket2::SockRef;

use super::closing::{TestStore, await_kernel};
use super::redis::sockets;
use super::*;
use crate::runtime::net::account::BEHIND_DIVISOR;
use crate::runtime::net::cause::Cause;
use crate::store::command::{Batch, CommandPart};
use crate::store::part::PartBody;
use crate::types::limits::{MEMORY_STALL_MICROS, MEMORY_WAIT_MICROS_MAX, REDIS_REPLY_MICROS_MAX, STORE_REDIS_COMMANDS};

const SMALL_BYTES: usize = 256 << 10;
const REFUSAL: &str = "-UNAVAILABLE the server is short of memory";

/// A store whose shard answers 1 for each key.
struct Node {
    store: TestStore,
    account: Arc<MemoryAccount>,
    applied: usize,
    peak_bytes: usize,
}

/// A client that never blocks.
struct Caller {
    stream: TcpStream,
    unsent: Vec<u8>,
    received: Vec<u8>,
}

impl Node {
    fn new(account_bytes: usize) -> Node {
        let account = MemoryAccount::new(account_bytes, 1);
        Node {
            store: TestStore::within(PortSecurity::Open, PATIENT, account.clone()),
            account,
            applied: 0,
            peak_bytes: 0,
        }
    }

    fn connect(&mut self, unsent: impl Into<Vec<u8>>) -> Caller {
        let (stream, server) = sockets();
        for socket in [&stream, &server].map(SockRef::from) {
            socket.set_send_buffer_size(64 << 10).and_then(|()| socket.set_tcp_nodelay(true)).expect("set");
        }
        stream.set_nonblocking(true).expect("set");
        self.store.clients.admit(self.store.now, server, &mut self.store.gateway);
        Caller { stream, unsent: unsent.into(), received: Vec::new() }
    }

    /// Runs a turn after this time, and answers its parts.
    fn turn(&mut self, micros: u64) {
        self.store.now = self.store.now.plus(micros);
        self.store.turn();
        self.peak_bytes = self.peak_bytes.max(self.account.totals().0);
        for PartRequest { ticket, shard, body, .. } in self.store.parts.drain(..) {
            let index = Index(1);
            let body = match body {
                PartBody::Get { keys, .. } => {
                    let counts = vec![Some(1); keys.len()];
                    PartResult::Counts { index, age_micros: 0, counts, deadlines: Vec::new(), time: UnixMillis(0) }
                }
                PartBody::Increment { encoded, .. } => {
                    let Ok(Some(CommandPart::Increments { count, .. })) = Batch::of_part(&encoded).next_part() else {
                        panic!("no increments")
                    };
                    let values: Vec<i64> = (0..count).map(|_| 1).collect();
                    self.applied += values.len();
                    PartResult::Incremented { index, first_position: 0, refused: Vec::new(), values, limit: None }
                }
                other => panic!("no test asks for {other:?}"),
            };
            self.store.gateway.on_reply(PartReply { ticket, shard, body });
        }
    }

    /// Runs turns, with this time between them, until `is_done`.
    fn run_until(&mut self, micros: u64, mut is_done: impl FnMut(&Node) -> bool) {
        await_kernel(|| {
            self.turn(micros);
            is_done(self)
        });
    }

    /// Adds a Redis client that is owed more replies than the account has, and reads none.
    fn fill(&mut self) -> super::closing::SlowReader {
        self.store.add_slow_reader("", 1 << 20)
    }

    fn causes(&self) -> Vec<Cause> {
        self.store.clients.causes.iter().map(|(_, cause)| *cause).collect()
    }
}

impl Caller {
    /// Returns whether everything is written.
    fn write(&mut self) -> bool {
        match self.stream.write(&self.unsent) {
            Ok(count) => drop(self.unsent.drain(..count)),
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
        self.unsent.is_empty()
    }

    /// Writes, and reads once everything is written, as many Redis libraries do. Returns the number of lines so far.
    fn advance(&mut self) -> usize {
        if self.write() {
            let ended = self.stream.read_to_end(&mut self.received).map_err(|error| error.kind());
            assert_eq!(ended, Err(ErrorKind::WouldBlock), "the connection stays open");
        }
        self.received.split(|byte| *byte == b'\n').count() - 1
    }

    fn lines(&self) -> Vec<&str> {
        str::from_utf8(&self.received).expect("text").lines().collect()
    }

    /// The native replies so far, as their errors.
    fn errors(&mut self) -> Vec<Option<ErrorCode>> {
        self.advance();
        let mut decoder = Decoder::new(REPLY_BYTES_MAX);
        decoder.space(self.received.len())[..self.received.len()].copy_from_slice(&self.received);
        decoder.filled(self.received.len());
        let next = || {
            let frame = decoder.next_frame().expect("intact")?;
            let reply = decode_reply(frame.kind, frame.payload).expect("intact");
            Some(if let Reply::Error { code, .. } = reply { Some(code) } else { None })
        };
        std::iter::from_fn(next).collect()
    }
}

fn echo(bytes: usize) -> String {
    format!("*2\r\n$4\r\nECHO\r\n${bytes}\r\n{}\r\n", "x".repeat(bytes))
}

/// `Hello`, a read of 100 KB, and a small one.
fn large_frames() -> Vec<u8> {
    let (mut keys, mut bytes) = (PackedKeys::default(), Vec::new());
    (0..100).for_each(|_| keys.push(&[b'k'; 1_000]));
    Encoder::new().hello(&mut bytes, 0, &Hello::new("test"));
    Encoder::new().get(&mut bytes, 1, &keys, ReadConsistency::Linearizable);
    [bytes, get(2)].concat()
}

#[test]
fn whole_pipelines_that_exceed_the_account_together_are_all_answered() {
    const ACCOUNT_BYTES: usize = 1 << 20;
    let mut node = Node::new(ACCOUNT_BYTES);
    // With two kinds of commands, each takes memory of its own while it runs.
    let pipeline = ("*2\r\n$4\r\nINCR\r\n$16\r\nrequests:0000042\r\n".to_owned() + &echo(1)).repeat(300);
    let mut callers: Vec<Caller> = (0..80).map(|_| node.connect(pipeline.clone())).collect();
    node.run_until(0, |_| callers.iter_mut().map(Caller::advance).sum::<usize>() == 80 * 900);
    assert!(callers.iter().all(|caller| caller.lines() == [":1", "$1", "x"].repeat(300)));
    assert_eq!((node.applied, node.causes()), (80 * 300, vec![]));
    assert!((ACCOUNT_BYTES / 4..2 * ACCOUNT_BYTES).contains(&node.peak_bytes), "{} bytes", node.peak_bytes);
}

#[test]
fn with_ample_memory_a_crowd_of_pipelines_still_waits_outside_the_store() {
    assert!(commands_taken_from_a_crowd(900_000, STORE_REDIS_COMMANDS) < 2 * STORE_REDIS_COMMANDS);
}

#[test]
fn a_store_that_is_behind_takes_fewer_commands() {
    assert!(commands_taken_from_a_crowd(1_000_000, STORE_REDIS_COMMANDS / BEHIND_DIVISOR) < STORE_REDIS_COMMANDS / 2);
}

/// The crowd arrives when an earlier command has waited for `waited_micros`.
fn commands_taken_from_a_crowd(waited_micros: u64, commands_max: usize) -> usize {
    const CALLERS: usize = 80;
    let mut node = Node::new(1 << 30);
    let mut early = node.connect("INCR a\r\n");
    await_kernel(|| {
        early.write();
        node.store.turn();
        node.store.clients.connections().any(|one| one.waiting > 0)
    });
    node.store.now = node.store.now.plus(waited_micros);
    node.store.turn();
    let mut callers: Vec<Caller> = (0..CALLERS).map(|_| node.connect("INCR a\r\nPING\r\n".repeat(1_000))).collect();
    let _idle_pool: Vec<Caller> = (0..10).map(|_| node.connect("")).collect();

    // The shard answers nothing yet.
    let batches = |node: &Node| {
        Vec::from_iter(node.store.clients.connections().map(|one| one.charged_commands).filter(|count| *count > 1))
    };
    await_kernel(|| {
        callers.iter_mut().for_each(|caller| _ = caller.write());
        node.store.turn();
        batches(&node).len() == CALLERS
    });
    let batches = batches(&node);
    assert!(batches.iter().sum::<usize>() >= commands_max, "{batches:?}");
    assert_eq!(batches.iter().min(), Some(&(commands_max / CALLERS)));

    node.run_until(0, |_| callers.iter_mut().map(Caller::advance).sum::<usize>() == CALLERS * 2_000);
    assert!(callers.iter().all(|caller| caller.lines() == [":1", "+PONG"].repeat(1_000)));
    assert_eq!((node.applied, node.causes()), (CALLERS * 1_000 + 1, vec![]));
    batches.iter().sum()
}

/// Writes this many pairs of a long `ECHO` and an increment before it reads. Returns the number of refused commands.
fn refusals_of_a_long_pipeline(node: &mut Node, pairs: usize) -> usize {
    let mut caller = node.connect((echo(1_000) + "INCR a\r\n").repeat(pairs));
    let (mut unsent, mut wrote_at) = (usize::MAX, node.store.now);
    node.run_until(10_000, |node| {
        let is_written = caller.write();
        if std::mem::replace(&mut unsent, caller.unsent.len()) > unsent {
            wrote_at = node.store.now;
        }
        // Only the kernel can be slower than this, and the time would not wait for it.
        let is_paused = node.store.clients.connections().any(|one| one.throttled);
        assert!(!is_paused || node.store.now < wrote_at.plus(2 * REDIS_REPLY_MICROS_MAX), "the client times out");
        is_written
    });

    let replies = |caller: &Caller| caller.lines().iter().filter(|line| line.starts_with([':', '$', '-'])).count();
    node.run_until(0, |_| caller.advance() > 0 && caller.received.ends_with(b"\n") && replies(&caller) == 2 * pairs);
    let count = |start: &str| caller.lines().iter().filter(|line| line.starts_with(start)).count();
    assert_eq!((node.applied, count("-"), node.causes()), (count(":1"), count(REFUSAL), vec![]));

    // The connection serves its next command.
    let refused = count(REFUSAL);
    caller.unsent = b"PING\r\n".to_vec();
    node.run_until(0, |_| caller.advance() > 0 && caller.received.ends_with(b"+PONG\r\n"));
    refused
}

#[test]
fn a_pipeline_that_is_written_before_any_reply_is_read_always_ends_and_counts_once() {
    assert_eq!(refusals_of_a_long_pipeline(&mut Node::new(76 << 20), 2_000), 0);

    let mut node = Node::new(SMALL_BYTES);
    assert!(refusals_of_a_long_pipeline(&mut node, 2_000) > 0 && node.applied > 0);
    assert!(node.peak_bytes < 2 * SMALL_BYTES, "{} bytes", node.peak_bytes);
}

#[test]
fn only_a_client_that_reads_nothing_is_disconnected_and_only_while_memory_is_short() {
    for (account_bytes, expected) in [(SMALL_BYTES, vec![Cause::UnreadReplies]), (76 << 20, vec![])] {
        let mut node = Node::new(account_bytes);
        let (_stalled, mut steady) = (node.fill(), node.fill());
        // The kernel's last acknowledgements for the stalled client come in real time, and each restarts its limit.
        for micros in (0..6 * MEMORY_STALL_MICROS).step_by(1_000_000) {
            assert!(micros > MEMORY_STALL_MICROS || node.causes().is_empty());
            node.store.pass(1_000_000);
            steady.read_a_little();
        }
        assert_eq!((node.store.clients.count(), node.causes()), (2 - expected.len(), expected));
    }
}

#[test]
fn small_requests_never_wait_for_memory_and_large_ones_go_on_when_there_is_room() {
    let mut node = Node::new(SMALL_BYTES);
    let stalled = node.fill();
    let (mut redis, mut native) = (node.connect(echo(60_000)), node.connect(large_frames()));
    let mut small = node.connect("INCR a\r\n".repeat(1_000));
    node.run_until(0, |node| {
        _ = (redis.advance(), native.advance());
        small.advance() == 1_000 && node.store.clients.connections().filter(|one| one.room_wait.is_some()).count() == 2
    });

    drop(stalled);
    node.run_until(0, |node| node.store.clients.count() == 3);
    node.turn(100_000);
    node.run_until(0, |_| (redis.advance(), native.errors().len()) == (2, 3));
    assert_eq!((redis.lines()[0], native.errors(), node.causes()), ("$60000", vec![None; 3], vec![]));
}

#[test]
fn a_large_request_that_gets_no_room_is_refused_and_its_connection_goes_on() {
    let mut node = Node::new(SMALL_BYTES);
    let _stalled = node.fill();
    let (mut redis, mut native) = (node.connect(echo(60_000) + "INCR a\r\n"), node.connect(large_frames()));
    node.run_until(0, |node| {
        _ = (redis.advance(), native.advance());
        node.store.clients.connections().filter(|one| one.room_wait.is_some()).count() == 2
    });
    node.store.pass(MEMORY_WAIT_MICROS_MAX);
    node.run_until(0, |_| (redis.advance(), native.errors().len()) == (2, 3));
    assert!(redis.lines()[0].starts_with(REFUSAL) && redis.lines()[1] == ":1", "{:?}", redis.lines());
    assert_eq!((native.errors(), node.causes()), (vec![None, Some(ErrorCode::Overloaded), None], vec![]));
}

#[test]
fn half_a_large_command_loses_its_memory_only_if_that_is_short() {
    for (account_bytes, reply) in [(SMALL_BYTES, REFUSAL), (76 << 20, "$250000")] {
        let mut node = Node::new(account_bytes);
        let command = echo(250_000);
        let (first, rest) = command.split_at(200_000);
        let mut caller = node.connect(first);
        node.run_until(0, |node| {
            caller.write();
            node.store.clients.connections().any(|one| one.room_wait.is_some() || one.partial_bytes() == first.len())
        });
        node.store.pass(MEMORY_WAIT_MICROS_MAX);
        assert_eq!(node.account.totals().0 < 100_000, reply == REFUSAL);

        caller.unsent.extend(rest.bytes());
        node.run_until(0, |_| caller.advance() > 0);
        assert!(caller.lines()[0].starts_with(reply) && node.causes().is_empty());
    }
}

/// An `MGET` of this many keys, of 60 bytes each.
fn mget(keys: usize) -> String {
    let keys: String = (0..keys).map(|key| format!("$53\r\n{key:053}\r\n")).collect();
    format!("*{}\r\n$4\r\nMGET\r\n{keys}", keys.len() / 60 + 1)
}

#[test]
fn a_turn_receives_no_more_than_its_budget_of_incomplete_commands() {
    let check = || {
        let mut node = Node::new(8 << 30);
        let command = mget(16_000);
        let mut callers: Vec<Caller> = (0..90).map(|_| node.connect(&command[..command.len() - 100])).collect();
        let mut before = 0;
        node.run_until(0, |node| {
            let received = node.store.clients.received_bytes();
            assert!(received - before <= (1 << 20) + (512 << 10), "{} bytes in a turn", received - before);
            before = received;
            callers.iter_mut().for_each(|caller| _ = caller.write());
            received >= 10 << 20
        });
    };
    check();
    assert_caught("partial-requests-are-free", check);
}

#[test]
fn a_turn_makes_no_more_than_its_budget_of_the_replies_that_need_no_shard() {
    let mut node = Node::new(8 << 30);
    let mut callers: Vec<Caller> = (0..90).map(|_| node.connect("COMMAND DOCS\r\n".repeat(40))).collect();
    callers.iter_mut().for_each(|caller| _ = caller.write());
    let mut before = 0;
    node.run_until(0, |node| {
        let made = node.store.clients.queued_bytes();
        assert!(made.saturating_sub(before) <= (1 << 20) + (512 << 10), "{} bytes in a turn", made - before);
        before = made;
        made >= 8 << 20
    });
}

#[test]
fn replies_that_need_no_shard_stay_within_the_account() {
    const ACCOUNT_BYTES: usize = 2 << 20;
    let mut node = Node::new(ACCOUNT_BYTES);
    let mut callers: Vec<Caller> = (0..90).map(|_| node.connect("COMMAND DOCS\r\n".repeat(100))).collect();
    callers.iter_mut().for_each(|caller| _ = caller.write());
    (0..300).for_each(|_| node.turn(0));
    assert!((ACCOUNT_BYTES / 4..ACCOUNT_BYTES).contains(&node.peak_bytes), "{} bytes", node.peak_bytes);
}

#[test]
fn large_commands_that_exceed_the_account_together_take_turns() {
    const ACCOUNT_BYTES: usize = 48 << 20;
    let mut node = Node::new(ACCOUNT_BYTES);
    let mut callers: Vec<Caller> = (0..40).map(|_| node.connect(mget(8_000))).collect();
    let mut micros = 0;
    await_kernel(|| {
        node.turn(micros);
        // Time passes only for those that wait for room.
        micros = if node.store.inbox.is_empty() { 2_000 } else { 0 };
        callers.iter_mut().map(Caller::advance).min() > Some(16_000)
    });
    assert!(node.peak_bytes < ACCOUNT_BYTES, "{} bytes", node.peak_bytes);
}

#[test]
fn a_connection_that_is_being_closed_does_not_move_to_another_store() {
    let mut node = Node::new(SMALL_BYTES);
    let _caller = node.connect("");
    let id = crate::gateway::ConnectionId(0);
    node.store.clients.close_for_test(id);
    assert!(node.store.clients.release(id, &mut node.store.gateway).is_none());
    assert_eq!(node.store.clients.count(), 1);
}
