//! Scans. Each request reads one piece of a shard. A scan takes memory in a replica, so it is cancelled when its
//! connection ends.

use std::collections::{BTreeMap, VecDeque};

use super::refusals::Refusals;
use crate::gateway::ConnectionId;
use crate::gateway::connections::Responder;
use crate::gateway::routing::{PartSender, Router};
use crate::store::counting::scans::ABANDONED;
use crate::store::part::{PartBody, PartRequest, PartResult, Ticket};
use crate::types::limits::SHARD_SCANS_MAX;
use crate::types::location::StoreLocation;
use crate::types::namespace::PartScope;
use crate::wire::client::{ScanReply, ScanRequest};

/// Scans that are remembered for one connection, at most. Older ones end by their idle timeout.
const CONNECTION_SCANS_MAX: usize = 4 * SHARD_SCANS_MAX;

pub(crate) struct PendingScan {
    /// The client's number for the scan.
    scan: u64,
    /// Only keys with this prefix are wanted.
    prefix: Vec<u8>,
    /// The replica that was asked last. It has the scan's state.
    pub(crate) location: StoreLocation,
    reply: Option<ScanReply>,
    pub(super) refused: Refusals,
}

impl PendingScan {
    /// If the shard does not exist now, the part comes back and is refused.
    pub(crate) fn start(sender: &mut PartSender<'_>, request: ScanRequest, scope: PartScope, prefix: &[u8]) -> Self {
        let location = sender.send(0, request.shard, PartBody::Scan(request).within(scope));
        Self { scan: request.scan, prefix: prefix.to_vec(), location, reply: None, refused: Refusals::default() }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        match answer {
            PartResult::Scanned(piece) if piece.keys.len() == piece.counts.len() => self.reply = Some(piece),
            other => self.refused.note_answer(&other),
        }
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>, tracker: &mut ScanTracker, router: &mut Router) {
        let mut reply = self.reply.expect("without a refusal there is an answer");
        let scan = ScanRequest { shard: reply.shard, scan: self.scan, piece: ABANDONED, cursor: reply.cursor };
        match to.connection() {
            Some(_) => tracker.track(to.context.connection, self.location, scan, reply.last),
            None => tracker.cancel(router, self.location, scan),
        }
        keep_prefix(&mut reply, &self.prefix);
        to.send(|encoder, out, id| encoder.scan_reply(out, id, &reply));
    }
}

/// Leaves out keys without the prefix.
fn keep_prefix(reply: &mut ScanReply, prefix: &[u8]) {
    if !prefix.is_empty() {
        let keys = std::mem::take(&mut reply.keys);
        let counts = std::mem::take(&mut reply.counts);
        let deadlines = std::mem::take(&mut reply.deadlines);
        for (position, key) in keys.iter().enumerate().filter(|(_, key)| key.starts_with(prefix)) {
            reply.keys.push(key);
            reply.counts.push(counts[position]);
            reply.deadlines.extend(deadlines.get(position));
        }
    }
}

/// The scans in progress, by connection.
#[derive(Default)]
pub(crate) struct ScanTracker {
    /// Scans of which some pieces were answered, but not the last one, each with the replica that has its state. That
    /// replica may not lead any more. The newest scan is at the end.
    under_way: BTreeMap<ConnectionId, VecDeque<(StoreLocation, ScanRequest)>>,
    /// How many scans were cancelled; makes their tickets unique.
    cancelled: u64,
}

impl ScanTracker {
    /// A client gets a piece of a scan.
    fn track(&mut self, connection: ConnectionId, at: StoreLocation, scan: ScanRequest, is_last: bool) {
        let scans = self.under_way.entry(connection).or_default();
        scans.retain(|(_, other)| *other != scan);
        if !is_last {
            scans.push_back((at, scan));
        }
        if scans.len() > CONNECTION_SCANS_MAX {
            scans.pop_front();
        }
        if scans.is_empty() {
            self.under_way.remove(&connection);
        }
    }

    /// A connection has ended: cancels its scans.
    pub(crate) fn cancel_all(&mut self, router: &mut Router, connection: ConnectionId) {
        let scans = self.under_way.remove(&connection);
        scans.into_iter().flatten().for_each(|(at, scan)| self.cancel(router, at, scan));
    }

    /// Cancels a scan in its replica. No request waits for the answer, so the ticket has a slot that does not exist.
    fn cancel(&mut self, router: &mut Router, at: StoreLocation, scan: ScanRequest) {
        self.cancelled += 1;
        let ticket =
            Ticket { origin: router.routes.here, slot: Ticket::UNAWAITED_SLOT, generation: self.cancelled, part: 0 };
        let part = PartRequest::new(ticket, scan.shard, PartBody::Scan(scan));
        router.send_to(at, part);
    }
}
