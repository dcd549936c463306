//! A single server without sockets and disks. It runs turns as the driver does, and measures each.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkc::cluster::FoundingMap;
use dkc::cluster::control::ControlMessage;
use dkc::counters::{Compression, Pool};
use dkc::gateway::{ConnectionId, Gateway};
use dkc::host::{MemoryDir, Outbox, gateway_config, location, store_config};
use dkc::store::checkpoint::{FileAction, FileDone, FileOp};
use dkc::store::input::Input;
use dkc::store::output::{Broadcast, Output};
use dkc::store::peer::PeerMessage;
use dkc::store::{Store, StoreConfig};
use dkc::turn::Core;
use dkc::types::clock::WallClock;
use dkc::types::cluster::NodeDescription;
use dkc::types::ids::{FormatLevel, Micros, ShardId, UnixMillis};
use dkc::types::limits::{CONNECTION_RECEIVE_BYTES, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, WAL_SEGMENT_BYTES_DEFAULT};
use dkc::wal::{DiskAction, DiskDone, WalConfig};
use dkc::wire::client::{Encoder, Hello, PROTOCOL_VERSION, Reply, decode_reply};
use dkc::wire::frame::Frame;
use rustix::time::{ClockId, clock_gettime};

use crate::callgrind;

const ROUTING_SEED: u64 = 9;
/// The wall clock at the start: a full hour.
const START_MICROS: u64 = 1_800_000_000_000_000;
const MEMORY_BYTES_MAX: u64 = 64 << 30;
/// The time from one turn to the next.
const TURN_MICROS: u64 = 1_000;
/// A run with more turns hangs.
const TURNS_MAX: usize = 1_000_000;
const CONNECTION: ConnectionId = ConnectionId(1);

/// A turn under a load.
pub(crate) struct Turn {
    /// Its position among all turns of the run.
    pub(crate) number: usize,
    pub(crate) load: &'static str,
    pub(crate) cpu_nanos: u64,
    /// The work that was charged to its budget.
    pub(crate) work: usize,
    pub(crate) costliest_job: &'static str,
}

/// The turns that callgrind counts.
#[derive(Clone, Default)]
pub(crate) struct Counted {
    pub(crate) turns: BTreeSet<usize>,
    /// Loads of which every turn is counted.
    pub(crate) loads: BTreeSet<String>,
}

impl Counted {
    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.loads.is_empty()
    }

    pub(crate) fn contains(&self, turn: &Turn) -> bool {
        self.turns.contains(&turn.number) || self.loads.contains(turn.load)
    }
}

/// A core, and its only client.
pub(crate) struct Node {
    pub(crate) core: Core,
    pub(crate) map: FoundingMap,
    /// The turns under a load so far.
    pub(crate) turns: Vec<Turn>,
    /// Whether operations on checkpoint files wait.
    pub(crate) is_checkpoint_disk_stalled: bool,
    now: Micros,
    turn_number: usize,
    load: Option<&'static str>,
    counted: Counted,
    /// Input for the next turn.
    inputs: Vec<Input>,
    file_ops: Vec<FileOp>,
    encoder: Encoder,
    last_request: u64,
}

impl Node {
    /// Starts a server with this many shards, and connects to it.
    pub(crate) fn start(shards: u32, counted: Counted) -> Node {
        let here = location(0);
        let description = NodeDescription {
            node: here.node,
            stores: 1,
            clients: "node:7400".into(),
            memory_bytes_max: MEMORY_BYTES_MAX,
            ..NodeDescription::default()
        };
        let map = FoundingMap::formatted_at(FormatLevel::NEWEST, ROUTING_SEED, &[(here.node, 1)], shards, 1);
        let config = StoreConfig {
            founders: Arc::new([description.clone()]),
            description,
            wal: WalConfig::with_segments_of(WAL_SEGMENT_BYTES_DEFAULT),
            compression: Some(Compression::for_store(MEMORY_BYTES_MAX)),
            level: FormatLevel::NEWEST,
            adopted_level: FormatLevel::NEWEST,
            ..store_config(Arc::new(map.clone()), here)
        };
        let now = Micros(0);
        let gateway = Gateway::new(gateway_config(&config), now);
        let opened = Store::open(config, Pool::borrowed(), &mut MemoryDir::default(), false, now, &mut |_| {});
        let mut node = Node {
            core: Core::new(opened.expect("an empty disk opens").0, gateway, now),
            map,
            turns: Vec::new(),
            is_checkpoint_disk_stalled: false,
            now,
            turn_number: 0,
            load: None,
            counted,
            inputs: Vec::new(),
            file_ops: Vec::new(),
            encoder: Encoder::new(),
            last_request: 0,
        };

        node.run_until(|node| node.now.0 >= 1_000_000);
        let (protocol_min, protocol_max) = (PROTOCOL_VERSION, PROTOCOL_VERSION);
        let hello = Hello { protocol_min, protocol_max, ..Hello::new("longest_turn") };
        node.ask(|encoder, frame, id| encoder.hello(frame, id, &hello));
        node
    }

    /// Records the turns of `run`, and those of the work that it leaves, as turns under this load.
    pub(crate) fn measure(&mut self, load: &'static str, run: impl FnOnce(&mut Node)) {
        self.settle();
        self.load = Some(load);
        let is_counted = self.counted.loads.contains(load);
        let run_and_settle = || {
            run(self);
            self.settle();
        };
        if is_counted {
            callgrind::instrumented(run_and_settle);
        } else {
            run_and_settle();
        }
        self.load = None;
    }

    /// The wall clock, this many seconds after the start.
    pub(crate) fn wall_time(seconds: u64) -> UnixMillis {
        UnixMillis(START_MICROS / 1_000 + seconds * 1_000)
    }

    /// Lets time pass without turns, until this many seconds after the start.
    pub(crate) fn sleep_until(&mut self, seconds: u64) {
        assert!(self.now.0 <= seconds * 1_000_000, "time never goes back");
        self.now = Micros(seconds * 1_000_000);
    }

    /// Orders a split, as the controller does.
    pub(crate) fn order_split(&mut self, shard: ShardId) {
        self.inputs.push(Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(shard))));
    }

    /// Runs turns until no work is left.
    pub(crate) fn settle(&mut self) {
        self.run_until(|node| node.inputs.is_empty() && !node.core.has_work(node.now));
    }

    pub(crate) fn run_until(&mut self, holds: impl Fn(&Node) -> bool) {
        while !holds(self) {
            self.turn(&[]);
        }
    }

    /// Sends one request, and waits for its reply.
    pub(crate) fn ask(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> Reply {
        let frame = self.frame(encode);
        let mut replies = self.turn(&[frame]);
        while replies.is_empty() {
            replies = self.turn(&[]);
        }
        replies.remove(0)
    }

    /// Sends this many requests, with up to `depth` in flight. `encode` also gets the request's position. A turn
    /// receives as many as one read of a socket does.
    pub(crate) fn send(
        &mut self,
        requests: usize,
        depth: usize,
        mut encode: impl FnMut(&mut Encoder, &mut Vec<u8>, u64, usize),
    ) {
        let (mut sent, mut answered) = (0, 0);
        while answered < requests {
            let (mut frames, mut bytes) = (Vec::new(), 0);
            while sent < requests.min(answered + depth) && bytes < CONNECTION_RECEIVE_BYTES {
                let frame = self.frame(|encoder, frame, id| encode(encoder, frame, id, sent));
                bytes += frame.len();
                frames.push(frame);
                sent += 1;
            }
            answered += self.turn(&frames).len();
        }
    }

    fn frame(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>, u64)) -> Vec<u8> {
        let mut frame = Vec::new();
        self.last_request += 1;
        encode(&mut self.encoder, &mut frame, self.last_request);
        frame
    }

    /// Runs a turn that receives these requests, and returns its replies.
    fn turn(&mut self, frames: &[Vec<u8>]) -> Vec<Reply> {
        self.now = self.now.plus(TURN_MICROS);
        self.turn_number += 1;
        assert!(self.turn_number < TURNS_MAX, "the load {:?} does not end", self.load);

        let mut outbox = Outbox::new(FormatLevel::NEWEST);
        let began = self.thread_cpu_nanos();
        if self.load.is_some_and(|load| self.counted.loads.contains(load)) {
            callgrind::profile_part(&self.turn_number.to_string(), || self.run_engine(frames, &mut outbox));
        } else if self.counted.turns.contains(&self.turn_number) {
            callgrind::profile(&self.turn_number.to_string(), || self.run_engine(frames, &mut outbox));
        } else {
            self.run_engine(frames, &mut outbox);
        }
        let cpu_nanos = self.thread_cpu_nanos() - began;

        let budget = self.core.store.budget();
        assert!(budget.is_kept(), "{budget:?}");
        if let Some(load) = self.load {
            let costliest_job = budget.costliest_job().map_or("none", |(job, _)| job.name());
            self.turns.push(Turn { number: self.turn_number, load, cpu_nanos, work: budget.spent(), costliest_job });
        }
        self.perform(outbox.output);
        outbox.frames.iter().filter(|(frame, _)| frame.answers).map(|(_, bytes)| successful_reply(bytes)).collect()
    }

    /// 0 in a run that callgrind counts. Under valgrind, rustix crashes when it looks for the kernel's clock.
    fn thread_cpu_nanos(&self) -> u64 {
        let time = self.counted.is_empty().then(|| clock_gettime(ClockId::ThreadCPUTime));
        time.map_or(0, |time| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
    }

    /// The steps of `dkc::turn`.
    fn run_engine(&mut self, frames: &[Vec<u8>], outbox: &mut Outbox) {
        let Node { core, now, inputs, .. } = self;
        let now = *now;
        core.begin_turn(now, Some(WallClock::showing(Micros(0), START_MICROS)));
        inputs.drain(..).for_each(|input| core.store.step(now, input));
        for bytes in frames {
            let frame = Frame::parse(bytes, REQUEST_BYTES_MAX).expect("our own encoding").expect("a whole frame");
            core.gateway.request(now, CONNECTION, frame);
        }
        core.tick(now);
        core.run(now, outbox);
        loop {
            let spent = core.store.budget().spent();
            core.run_background_work(now, outbox);
            if core.store.budget().spent() == spent || !core.may_continue_background_work() {
                break;
            }
        }
    }

    /// Turns the effects of a turn into the input of the next one. What is written is discarded.
    fn perform(&mut self, mut output: Output) {
        assert_eq!(output.poisoned, None, "a healthy disk never stops a store");
        for op in output.disk {
            let buffer = if let DiskAction::Write { buffer, .. } = op.action { Some(buffer) } else { None };
            self.inputs.push(Input::Disk(DiskDone { id: op.id, result: Ok(()), buffer }));
        }
        self.file_ops.append(&mut output.checkpoint);
        for op in self.file_ops.extract_if(.., |_| !self.is_checkpoint_disk_stalled) {
            let buffer = if let FileAction::Write { buffer, .. } = op.action { Some(buffer) } else { None };
            self.inputs.push(Input::Checkpoint(FileDone { id: op.id, result: Ok(()), buffer }));
        }

        let neighbours = output.neighbours.into_iter().map(|(_, message)| PeerMessage::Control(message));
        let messages = output.peers.into_iter().map(|(_, message)| message).chain(neighbours);
        self.inputs.extend(messages.map(|message| Input::Peer(location(0), message)));
        for broadcast in output.broadcasts {
            if let Broadcast::Cluster(state) = broadcast {
                self.core.take_broadcast(self.now, Broadcast::UsersSaved(state.users().revision()));
            }
        }
    }
}

fn successful_reply(bytes: &[u8]) -> Reply {
    let frame = Frame::parse(bytes, REPLY_BYTES_MAX).expect("a valid frame").expect("a whole frame");
    match decode_reply(frame.kind, frame.payload).expect("a valid reply") {
        Reply::Error { code, text } => panic!("a request has failed: {code:?}: {text}"),
        Reply::Increment(reply) if reply.outcomes.iter().any(|outcome| *outcome != 0) => {
            panic!("an increment has failed: {:?}", reply.outcomes)
        }
        reply => reply,
    }
}
