//! The twin of the server's driver in memory: it collects the effects of a turn.

use crate::gateway::audit::AuditEvent;
use crate::gateway::{GatewayMessage, GatewayOutput, ReplyFrame, Unencoded};
use crate::store::Store;
use crate::store::output::{Broadcast, Output};
use crate::store::part::{PartBody, PartReply, PartRequest};
use crate::turn::{Core, Host};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Micros, ShardId, StoreId};
use dkc_types::location::StoreLocation;
use dkc_wal::DiskOp;

/// The effects that have left a [`Core`]. Its owner carries them out after the turn.
#[derive(Debug)]
pub struct Outbox {
    /// All outputs of the store, joined. Its broadcasts and replies are for other cores.
    pub output: Output,
    /// Parts for other stores.
    pub parts: Vec<(StoreLocation, PartRequest)>,
    /// Messages for other gateways of the node.
    pub messages: Vec<(StoreId, GatewayMessage)>,
    /// Frames for clients.
    pub frames: Vec<(ReplyFrame, Vec<u8>)>,
    /// The replies of the frames that have no bytes, in the same order.
    pub unencoded: Vec<(u64, Unencoded)>,
    /// Lines for the audit log.
    pub audit: Vec<AuditEvent>,
    /// The format level that the node has to save.
    pub adopting: FormatLevel,
    adopted: FormatLevel,
    /// The number of parts that the store has got.
    pub(crate) parts_taken: u64,
    /// This shard refuses all increments, with this code.
    pub(crate) refusing: Option<(ShardId, ErrorCode)>,
    /// If set, it gets copies of the store's parts and replies, including those that stay within the core.
    pub traffic: Option<Traffic>,
}

/// The parts that a store has received, and its replies.
#[derive(Debug, Default)]
pub struct Traffic {
    pub parts: Vec<PartRequest>,
    pub replies: Vec<PartReply>,
}

impl Outbox {
    /// An empty outbox, on a node that has saved this format level.
    #[must_use]
    pub fn new(adopted: FormatLevel) -> Outbox {
        let (output, parts, messages, frames, unencoded) = Default::default();
        Outbox {
            output,
            parts,
            messages,
            frames,
            unencoded,
            audit: Vec::new(),
            adopting: adopted,
            adopted,
            parts_taken: 0,
            refusing: None,
            traffic: None,
        }
    }

    /// Prepares it for another turn, and keeps its memory. Its owner has taken all effects but those that only report.
    pub(super) fn reset(&mut self, adopted: FormatLevel) {
        self.output.notices.clear();
        self.output.scrub.clear();
        self.output.events.clear();
        self.adopting = adopted;
        self.adopted = adopted;
        self.parts_taken = 0;
        debug_assert!(self.is_empty(), "the effects of the last turn were carried out");
    }

    /// Whether no effect has left the core.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.output.is_empty() && self.parts.is_empty() && self.messages.is_empty() && self.frames.is_empty()
    }
}

impl Host for Outbox {
    fn current_time(&self, began: Micros) -> Micros {
        began
    }

    fn adopted_level(&self) -> FormatLevel {
        self.adopted
    }

    fn adopt_level(&mut self, level: FormatLevel) {
        self.adopting = self.adopting.max(level);
    }

    fn inspect_part(&mut self, part: &PartRequest) -> Option<ErrorCode> {
        self.parts_taken += 1;
        self.traffic.iter_mut().for_each(|traffic| traffic.parts.push(part.clone()));
        let (shard, code) = self.refusing?;
        (shard == part.shard && matches!(part.body, PartBody::Increment { .. })).then_some(code)
    }

    fn inspect_reply(&mut self, reply: &mut PartReply) {
        self.traffic.iter_mut().for_each(|traffic| traffic.replies.push(reply.clone()));
    }

    fn submit(&mut self, op: DiskOp) {
        self.output.disk.push(op);
    }

    fn perform(&mut self, _now: Micros, _store: &Store, output: &mut Output) {
        let all = &mut self.output;
        all.disk.append(&mut output.disk);
        all.checkpoint.append(&mut output.checkpoint);
        all.peers.append(&mut output.peers);
        all.neighbours.append(&mut output.neighbours);
        all.notices.append(&mut output.notices);
        all.scrub.append(&mut output.scrub);
        all.events.extend(&output.events);
        all.poisoned = all.poisoned.take().or(output.poisoned.take());
    }

    fn broadcast(&mut self, _now: Micros, broadcast: &Broadcast) {
        self.output.broadcasts.push(broadcast.clone());
    }

    fn send_part(&mut self, _now: Micros, to: StoreLocation, part: PartRequest) -> Option<PartReply> {
        self.parts.push((to, part));
        None
    }

    fn send_reply(&mut self, reply: PartReply) {
        self.output.replies.push(reply);
    }

    fn send_to_gateway(&mut self, to: StoreId, message: GatewayMessage) {
        self.messages.push((to, message));
    }

    fn reply_to_clients(&mut self, _now: Micros, _core: &Core, output: &GatewayOutput) {
        let with_bytes = |frame: &ReplyFrame| (frame.clone(), output.bytes[frame.range.clone()].to_vec());
        self.frames.extend(output.frames.iter().map(with_bytes));
        self.unencoded.extend_from_slice(&output.unencoded);
        self.audit.extend_from_slice(&output.audit);
    }
}
