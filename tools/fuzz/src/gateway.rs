//! Target `gateway`: requests of untrusted clients, sent to a gateway in front of a real store. The store's answers
//! arrive late and in any order.
//!
//! The input is a sequence of steps. The low three bits of the first byte choose what happens, the others the
//! connection:
//!
//! ```text
//! 0..=3  a request of a connection      u8 kind │ u16 bytes │ payload
//! 4      a part reaches the store       u8 which of those under way
//! 5      a part is refused on its way   u8 which │ u8 code
//! 6      the store's disk completes all operations, and one of the store's answers arrives    u8 which
//! 7      a connection ends, or time passes
//! ```

use std::sync::Arc;

use dkc::cluster::FoundingMap;
use dkc::cluster::state::{ClusterCommand, ClusterState};
use dkc::counters::Pool;
use dkc::gateway::{ConnectionId, Gateway, GatewayConfig};
use dkc::host::{MemoryDir, StoreHost, Turn, gateway_config, location, store_config};
use dkc::peer_wire::{self, PeerFrame};
use dkc::store::StoreConfig;
use dkc::store::input::Input;
use dkc::store::part::{PartBody, PartReply, PartRequest, PartResult};
use dkc::types::clock::WallClock;
use dkc::types::cluster::NodeDescription;
use dkc::types::error::ErrorCode;
use dkc::types::ids::{FormatLevel, Micros};
use dkc::types::limits::{LEADER_WAIT_MICROS_MAX, REPLY_BYTES_MAX, REQUEST_WAIT_MICROS_MAX};
use dkc::types::location::{StoreAddress, StoreLocation};
use dkc::wal::WalConfig;
use dkc::wire::client::{Encoder, Hello, Reply, decode_reply};
use dkc::wire::frame::{Decoder, Frame, FrameKind};

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

const SHARDS: u32 = 3;
const CONNECTIONS: usize = 3;
/// The session tokens in the seeds were made with this secret.
pub(crate) const SECRET: [u8; 16] = dkc::host::SECRET.0;
/// Sessions expire after a few steps of time.
const SESSION_AGE_MICROS: u64 = 2 * STEP_MICROS;
const STEP_MICROS: u64 = REQUEST_WAIT_MICROS_MAX / 3;
/// The time at the start, in microseconds since 1970. Without a clock, ids, TTLs and holds would be refused.
const START_MICROS: u64 = 1_800_000_000_000_000;
/// Large enough for the entry that the largest input can become.
const WAL: WalConfig = WalConfig { segment_bytes: 512 << 10, write_bytes_max: 64 << 10, keeps_all: false };

/// Runs the target; the module documentation describes the input.
pub fn gateway(input: &[u8], fault: Fault) {
    if input.len() <= INPUT_BYTES_MAX {
        run(input, fault);
    }
}

fn run(input: &[u8], fault: Fault) -> Node {
    let mut node = Node::new(fault);
    node.greet();
    let mut script = Script::new(input);
    while !script.is_empty() {
        let step = script.byte();
        let who = usize::from(step >> 3) % CONNECTIONS;
        match step & 7 {
            0..=3 => {
                let kind = script.byte();
                let length = script.short();
                node.request(who, kind, script.take(length));
            }
            4 => node.part_arrives(script.byte().into()),
            5 => {
                let which = script.byte().into();
                let code = ErrorCode::from_u8(script.byte()).filter(|code| *code != ErrorCode::Ok);
                node.part_is_refused(which, code.unwrap_or(ErrorCode::Unavailable));
            }
            6 => {
                node.settle();
                node.answer_arrives(script.byte().into());
            }
            _ if step & 0x80 == 0 => node.disconnect(who),
            _ => node.time_passes(STEP_MICROS),
        }
    }
    node.finish();
    node
}

/// A request. Its position in `Node::asked` is its id.
struct SentRequest {
    connection: ConnectionId,
    kind: u8,
    reply: Option<Reply>,
}

struct Node {
    gateway: Gateway,
    host: StoreHost,
    /// The open connections.
    connections: [ConnectionId; CONNECTIONS],
    next_connection: u64,
    asked: Vec<SentRequest>,
    /// Parts on their way to the store, and answers on their way to the gateway.
    parts: Vec<PartRequest>,
    answers: Vec<PartReply>,
    fault: Fault,
}

impl Node {
    fn new(fault: Fault) -> Node {
        let (here, now) = (location(0), Micros(0));
        let config = StoreConfig {
            wal: WAL,
            session_age_micros: SESSION_AGE_MICROS,
            level: FormatLevel::NEWEST,
            adopted_level: FormatLevel::NEWEST,
            ..store_config(Arc::new(FoundingMap::even(9, here.node, 1, SHARDS)), here)
        };
        let addresses = vec![StoreAddress { node: here.node, store: here.store, address: "a:1".into() }];
        let gateway = GatewayConfig { addresses, top_margin: 0, ..gateway_config(&config) };
        let mut gateway = Gateway::new(gateway, now);
        // Without a cluster state, the gateway would accept no operator's key.
        let (mut state, founder) =
            (ClusterState::default(), NodeDescription { node: here.node, stores: 1, ..Default::default() });
        state.apply(&ClusterCommand::Found(vec![founder], 1)).expect("the first node");
        gateway.cluster_changed(&Arc::new(state));
        let host = StoreHost::start(Pool::borrowed(), config, MemoryDir::default(), now).expect("an empty log opens");
        let connections = [0, 1, 2].map(ConnectionId);
        let (parts, answers, asked) = (Vec::new(), Vec::new(), Vec::new());
        let mut node = Node { gateway, host, connections, next_connection: 3, asked, parts, answers, fault };
        node.host.store.set_wall_clock(WallClock::showing(now, START_MICROS));
        node.settle();
        assert!(node.host.store.is_ready(), "a lone store is ready once its log is");
        node.gateway.set_clock(node.host.store.clock());
        node
    }

    /// The first connection sends a Hello, so that the fuzzer need not find one.
    fn greet(&mut self) {
        let hello = Hello::new("fuzz");
        let mut bytes = Vec::new();
        Encoder::new().hello(&mut bytes, 0, &hello);
        let mut decoder = decoder_of(&bytes);
        let frame = decoder.next_frame().expect("intact").expect("complete");
        self.request(0, frame.kind, frame.payload);
    }

    fn request(&mut self, who: usize, kind: u8, payload: &[u8]) {
        let connection = self.connections[who];
        let request_id = self.asked.len() as u64;
        self.asked.push(SentRequest { connection, kind, reply: None });
        let taken = self.gateway.request(self.host.now, connection, Frame { kind, request_id, payload });
        assert!(taken.bytes >= payload.len(), "a request counts its own bytes at least");
        if taken.close {
            self.disconnect(who);
        }
        self.take_output();
    }

    /// A connection ends, and another one takes its slot.
    fn disconnect(&mut self, who: usize) {
        self.gateway.disconnect(self.connections[who]);
        self.connections[who] = ConnectionId(self.next_connection);
        self.next_connection += 1;
    }

    /// Delivers a part to the store, encoded and decoded as between nodes: whatever a client may request, stores must
    /// accept from each other.
    fn part_arrives(&mut self, which: usize) {
        if !self.parts.is_empty() {
            let part = self.parts.remove(which % self.parts.len());
            if !matches!(part.body, PartBody::Status(_)) {
                let sent = through_the_wire(part.ticket.origin, |encoder, out| encoder.part(out, &part));
                assert_eq!(sent, PeerFrame::Part(part.clone()));
            }
            self.host.step(Input::Part(part));
        }
    }

    fn part_is_refused(&mut self, which: usize, code: ErrorCode) {
        if !self.parts.is_empty() {
            let PartRequest { ticket, shard, .. } = self.parts.remove(which % self.parts.len());
            self.answers.push(PartReply { ticket, shard, body: PartResult::Refused { code } });
        }
    }

    /// Runs until the store has nothing to do.
    fn settle(&mut self) {
        loop {
            self.host.step(Input::RunLongReads);
            self.host.step(Input::Idle);
            let Turn { output, had_work, had_files } = self.host.turn();
            assert!(output.poisoned.is_none(), "a healthy disk never stops a store");
            self.answers.extend(output.replies);
            if !had_work && !had_files && !output.has_background_work {
                return;
            }
        }
    }

    fn answer_arrives(&mut self, which: usize) {
        if self.answers.is_empty() {
            return;
        }
        let answer = self.answers.remove(which % self.answers.len());
        // The planted fault: one kind of refusal is lost.
        if self.fault.is_planted() && answer.body == (PartResult::Refused { code: ErrorCode::DiskFull }) {
            return;
        }
        if !matches!(answer.body, PartResult::Status(..)) {
            let sent = through_the_wire(answer.ticket.origin, |encoder, out| encoder.reply(out, &answer));
            assert_eq!(sent, PeerFrame::Reply(answer.clone()));
        }
        self.gateway.on_reply(answer);
        self.take_output();
    }

    fn time_passes(&mut self, micros: u64) {
        self.host.now = self.host.now.plus(micros);
        self.host.step(Input::Tick);
        self.gateway.tick(self.host.now);
        self.take_output();
    }

    /// Takes the output of the gateway, and checks the frames for clients.
    fn take_output(&mut self) {
        let mut output = self.gateway.take_output();
        self.parts.extend(output.parts.drain(..).map(|(_, part)| part));
        let mut end = 0;
        for frame in &output.frames {
            assert_eq!(frame.range.start, end, "frames follow one another");
            end = frame.range.end;
            let mut decoder = decoder_of(&output.bytes[frame.range.clone()]);
            let reply = decoder.next_frame().expect("intact").expect("complete");
            let decoded = decode_reply(reply.kind, reply.payload).expect("what a gateway answers can be read");
            let asked = &mut self.asked[reply.request_id as usize];
            assert_eq!(asked.connection, frame.connection, "an answer goes to who asked");
            assert!(frame.answers && asked.reply.is_none(), "a request is answered once");
            let kinds = [FrameKind::Error as u8, reply_kind(asked.kind)];
            assert!(kinds.contains(&reply.kind), "request kind {}, reply kind {}", asked.kind, reply.kind);
            asked.reply = Some(decoded);
            assert!(decoder.is_empty(), "one frame, one answer");
        }
        assert_eq!(end, output.bytes.len(), "all bytes are of frames");
        self.gateway.recycle(output);
    }

    /// Delivers everything that is under way, and checks that every request was answered.
    fn finish(&mut self) {
        let mut has_waited = false;
        loop {
            while !self.parts.is_empty() {
                self.part_arrives(0);
            }
            self.settle();
            while !self.answers.is_empty() {
                self.answer_arrives(0);
            }
            // An answer may make the gateway ask again, at once or after a pause.
            if self.parts.is_empty() && self.gateway.in_flight() > 0 && !std::mem::replace(&mut has_waited, true) {
                self.time_passes(LEADER_WAIT_MICROS_MAX);
                continue;
            }
            if self.parts.is_empty() {
                break;
            }
        }
        assert_eq!(self.gateway.in_flight(), 0, "nothing stays in flight");
        assert!(self.asked.iter().all(|asked| asked.reply.is_some()), "every request is answered");
        // A read that the gateway has given up may still wait for the next sweep of expired keys.
        self.time_passes(2 * REQUEST_WAIT_MICROS_MAX);
        self.settle();
        assert!(self.host.store.is_quiet(), "the store has finished");
        assert_eq!(self.gateway.take_output().deadline, None, "nothing is waited for");
    }
}

/// The kind of the reply to a request that succeeds.
fn reply_kind(request: u8) -> u8 {
    use FrameKind::{Events, LinkedEvents, Lookup, Operate, Release, Reserve, TopRecent, Update};
    match FrameKind::from_u8(request) {
        Some(Update | Operate | Events | LinkedEvents | Reserve | Release) => FrameKind::IncrementReply as u8,
        Some(Lookup) => FrameKind::GetReply as u8,
        Some(TopRecent) => FrameKind::TopKReply as u8,
        _ => request.wrapping_add(128),
    }
}

/// Encodes something as one node would, and decodes it as another one would.
fn through_the_wire(asker: StoreLocation, write: impl FnOnce(&mut peer_wire::Encoder, &mut Vec<u8>)) -> PeerFrame {
    let mut bytes = Vec::new();
    write(&mut peer_wire::Encoder::default(), &mut bytes);
    let mut decoder = decoder_of(&bytes);
    let frame = decoder.next_frame().expect("intact").expect("complete");
    peer_wire::decode(frame.kind, frame.payload, asker).expect("stores understand each other")
}

fn decoder_of(bytes: &[u8]) -> Decoder {
    let mut decoder = Decoder::new(REPLY_BYTES_MAX);
    decoder.space(bytes.len())[..bytes.len()].copy_from_slice(bytes);
    decoder.filled(bytes.len());
    decoder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_holds_reach_the_store() {
        let (_, seed) = crate::seeds::of("gateway").into_iter().find(|(name, _)| name == "holds").expect("a seed");
        let held = run(&seed, Fault::None).asked.into_iter().filter_map(|asked| match asked.reply {
            Some(Reply::Get(lookup)) => Some(lookup.extra?.held),
            _ => None,
        });
        assert_eq!(Vec::from_iter(held), [[6, 3, 6], [0, 0, 0]]);
    }
}
