//! Scans in progress, by client connection. When a connection ends, its scans are cancelled: each takes memory in a
//! replica, and probably nobody will ask for the next piece.

use std::collections::{BTreeMap, VecDeque};

use super::{ConnectionId, Gateway};
use crate::store::counting::scans::ABANDONED;
use crate::store::part::{PartBody, PartRequest, Ticket};
use crate::types::limits::SHARD_SCANS_MAX;
use crate::types::location::StoreLocation;
use crate::wire::client::{ScanReply, ScanRequest};

/// Scans that are remembered for one connection, at most. Older ones end by their idle timeout.
const CONNECTION_SCANS_MAX: usize = 4 * SHARD_SCANS_MAX;

#[derive(Default)]
pub(super) struct ScanTracker {
    /// Scans of which some pieces were answered, but not the last one, each with the replica that has its state. That
    /// replica may not lead any more. The newest scan is at the end.
    under_way: BTreeMap<ConnectionId, VecDeque<(StoreLocation, ScanRequest)>>,
    /// How many scans were cancelled; makes their tickets unique.
    cancelled: u64,
}

impl Gateway {
    /// A client gets a piece of a scan.
    pub(super) fn track_scan(&mut self, connection: ConnectionId, scan: u64, at: StoreLocation, reply: &ScanReply) {
        let scan = ScanRequest { shard: reply.shard, scan, piece: ABANDONED, cursor: reply.cursor };
        if !self.connections.contains_key(&connection) {
            return self.cancel_scan(at, scan);
        }
        let scans = self.scans.under_way.entry(connection).or_default();
        scans.retain(|(_, other)| *other != scan);
        if !reply.last {
            scans.push_back((at, scan));
        }
        if scans.len() > CONNECTION_SCANS_MAX {
            scans.pop_front();
        }
        if scans.is_empty() {
            self.scans.under_way.remove(&connection);
        }
    }

    /// A connection has ended: cancels its scans.
    pub(super) fn cancel_scans(&mut self, connection: ConnectionId) {
        let scans = self.scans.under_way.remove(&connection);
        scans.into_iter().flatten().for_each(|(at, scan)| self.cancel_scan(at, scan));
    }

    /// Cancels a scan in its replica. Nobody waits for the answer, so the ticket has a slot that does not exist.
    fn cancel_scan(&mut self, at: StoreLocation, scan: ScanRequest) {
        self.scans.cancelled += 1;
        let origin = StoreLocation { node: self.config.node, store: self.config.store };
        let ticket = Ticket { origin, slot: u32::MAX, generation: self.scans.cancelled, part: 0 };
        let part = PartRequest { ticket, shard: scan.shard, body: PartBody::Scan(scan) };
        self.output.parts.push((at, part));
    }
}
