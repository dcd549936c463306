//! Scans. Each request reads one piece of a shard. A scan takes memory in a replica, so it is cancelled when its
//! connection ends.

use std::collections::{BTreeMap, VecDeque};

use super::refusals::Refusals;
use super::scan_search::{ScanSearch, SearchResult};
use crate::gateway::ConnectionId;
use crate::gateway::connections::Responder;
use crate::gateway::routing::{PartSender, Router};
use crate::gateway::timers::Timers;
use crate::store::counting::scans::ABANDONED;
use crate::store::part::{PartBody, PartRequest, PartResult, Ticket};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::SHARD_SCANS_MAX;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::PartScope;
use dkc_wire::client::{ScanReply, ScanRequest};

/// Scans that are remembered for one connection, at most. Older ones end by their idle timeout.
const CONNECTION_SCANS_MAX: usize = 4 * SHARD_SCANS_MAX;

pub(crate) struct PendingScan {
    request: ScanRequest,
    scope: PartScope,
    /// Only keys with this prefix are wanted.
    prefix: Vec<u8>,
    /// The replica that was asked last, or that a search has found.
    pub(crate) location: StoreLocation,
    /// Set once that replica has said that it does not know the scan.
    pub(crate) search: Option<ScanSearch>,
    reply: Option<ScanReply>,
    pub(super) refused: Refusals,
}

impl PendingScan {
    /// If the shard does not exist now, the part comes back and is refused.
    pub(crate) fn start(sender: &mut PartSender<'_>, request: ScanRequest, scope: PartScope, prefix: &[u8]) -> Self {
        // Clients scan every shard, but a one-shard namespace must not depend on the others.
        let location = match request.shard != ShardId::META && sender.map().excludes(request.shard, scope) {
            true => sender.ticket.origin,
            false => sender.send(0, request.shard, PartBody::Scan(request, prefix.to_vec()).within(scope)),
        };
        Self {
            request,
            scope,
            prefix: prefix.to_vec(),
            location,
            search: None,
            reply: None,
            refused: Refusals::default(),
        }
    }

    pub(crate) fn merge(&mut self, answer: PartResult) {
        match answer {
            PartResult::Scanned(piece) if piece.keys.len() == piece.counts.len() => self.reply = Some(piece),
            other => self.refused.note_answer(&other),
        }
    }

    /// Begins a search if another replica may have the scan. Returns whether it did. The refusal stays until the scan
    /// is found.
    pub(crate) fn start_search(&mut self, router: &mut Router, ticket: Ticket) -> bool {
        if self.refused.code != Some(ErrorCode::ScanLost) || self.request.piece == 0 || self.search.is_some() {
            return false;
        }
        let body = PartBody::Scan(self.request, self.prefix.clone()).within(self.scope);
        let part = PartRequest::new(ticket, self.request.shard, body);
        self.search = ScanSearch::start(router, part, self.location);
        self.search.is_some()
    }

    /// Adds the answer to a part of the search. Returns whether the search has ended.
    pub(crate) fn merge_searched(&mut self, now: Micros, part: u16, answer: PartResult, timers: &mut Timers) -> bool {
        match self.search.as_mut().map(|search| search.note(now, part, &answer, timers)) {
            None | Some(SearchResult::Pending) => false,
            Some(SearchResult::NotFound) => true,
            Some(SearchResult::FoundAt(location)) => {
                (self.location, self.refused) = (location, Refusals::default());
                self.merge(answer);
                true
            }
        }
    }

    /// The reply if no part was sent, because the shard cannot have keys of the namespace.
    pub(crate) fn reply_empty(&self, to: &mut Responder<'_>) {
        let reply = ScanReply { shard: self.request.shard, last: true, ..ScanReply::default() };
        to.send(|encoder, out, id| encoder.scan_reply(out, id, &reply));
    }

    pub(crate) fn reply(self, to: &mut Responder<'_>, tracker: &mut ScanTracker, router: &mut Router) {
        let reply = self.reply.expect("without a refusal there is an answer");
        let cancel = ScanRequest { piece: ABANDONED, cursor: reply.cursor, ..self.request };
        let scan = OpenScan { location: self.location, scope: self.scope, cancel };
        match to.connection() {
            Some(_) => tracker.track(to.context.connection, scan, reply.last),
            None => tracker.cancel(router, &scan),
        }
        to.send(|encoder, out, id| encoder.scan_reply(out, id, &reply));
    }
}

/// A scan of which some pieces were answered, but not the last one.
struct OpenScan {
    /// The replica that has its state. That replica may not lead any more.
    location: StoreLocation,
    scope: PartScope,
    /// The request that cancels it.
    cancel: ScanRequest,
}

/// The scans in progress, by connection.
#[derive(Default)]
pub(crate) struct ScanTracker {
    /// The newest scan is at the end.
    under_way: BTreeMap<ConnectionId, VecDeque<OpenScan>>,
    /// How many scans were cancelled; makes their tickets unique.
    cancelled: u64,
}

impl ScanTracker {
    /// A client gets a piece of a scan.
    fn track(&mut self, connection: ConnectionId, scan: OpenScan, is_last: bool) {
        let scans = self.under_way.entry(connection).or_default();
        scans.retain(|other| other.cancel != scan.cancel);
        if !is_last {
            scans.push_back(scan);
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
        scans.into_iter().flatten().for_each(|scan| self.cancel(router, &scan));
    }

    /// Cancels a scan in its replica. No request waits for the answer, so the ticket has a slot that does not exist.
    fn cancel(&mut self, router: &mut Router, scan: &OpenScan) {
        self.cancelled += 1;
        let ticket =
            Ticket { origin: router.routes.here, slot: Ticket::UNAWAITED_SLOT, generation: self.cancelled, part: 0 };
        let part =
            PartRequest::new(ticket, scan.cancel.shard, PartBody::Scan(scan.cancel, Vec::new()).within(scan.scope));
        router.send_to(scan.location, part);
    }
}
