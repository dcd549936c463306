//! Clients that speak the wire protocol directly. They use no sessions and never retry, and only a crash of their
//! server can lose their requests.

mod rows;

pub(super) use rows::rows_prng;

use super::node::{Event, OwnedFrame};
use super::{CLUSTER, World};
use crate::deadlines::is_keys_only;
use crate::model::prefix_of_scan;
use crate::model::series::earlier_wanted;
use crate::sabotage::Sabotage;
use crate::workload::{ClientRequest, CountersAsked};
use dkc_engine::gateway::ConnectionId;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::REPLY_BYTES_MAX;
use dkc_types::update::Update;
use dkc_wire::calls::closings::ReadClosings;
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::calls::rows::ReadRows;
use dkc_wire::client::{Encoder, EventIds, Hello, OperateOptions, Reply, ScanRequest, decode_reply};
use dkc_wire::frame::{Frame, FrameKind};

/// A client has at most this many requests under way.
pub(super) const WAITING_MAX: usize = 8;

pub(super) struct RawClient {
    pub(super) connection: ConnectionId,
    pub(super) store: usize,
    pub(super) next_request: u64,
    /// Requests under way: the id in the frame, and the number in the model.
    pub(super) waiting: Vec<(u64, usize)>,
    /// The piece of a scan that it requests next, and of which counters.
    pub(super) scan: Option<(ScanRequest, CountersAsked)>,
    /// Its last linearizable TopK: the id of the request, the counters, and `k`.
    last_top: Option<(u64, CountersAsked, u32)>,
    /// Its first events that had a time.
    first_events: Option<(CountersAsked, ClientRequest)>,
}

impl RawClient {
    /// A client that is not connected to its store yet.
    pub(super) fn new(store: usize) -> RawClient {
        RawClient {
            connection: ConnectionId(0),
            store,
            next_request: 0,
            waiting: Vec::new(),
            scan: None,
            last_top: None,
            first_events: None,
        }
    }

    /// After an answer, the scan continues with the next piece. A scan that the server has lost is over.
    fn scanned(&mut self, reply: &Reply) {
        match (reply, &mut self.scan) {
            (Reply::Scan(reply), Some((scan, _))) if !reply.last => {
                (scan.piece, scan.cursor) = (scan.piece + 1, reply.cursor);
            }
            (
                Reply::Scan(_)
                | Reply::Error { code: ErrorCode::ScanLost | ErrorCode::Overloaded | ErrorCode::NoNamespace, .. },
                scan,
            ) => {
                *scan = None;
            }
            _ => {}
        }
    }
}

impl World {
    pub(super) fn raw_client_asks(&mut self) {
        let client = self.prng.below(self.raw_clients.len() as u64) as usize;
        if self.is_healed || self.raw_clients[client].waiting.len() >= WAITING_MAX {
            return;
        }
        let (mut counters, mut ask) = match self.prng.below(24) {
            0..=2 => {
                let (scan, counters) = self.piece_of_a_scan(client);
                (counters, ClientRequest::Scan(scan))
            }
            kind @ 3..=8 if kind <= 4 || self.is_about_namespaces => {
                (CountersAsked::default(), ClientRequest::Namespaces(self.choose_namespaces_request()))
            }
            _ => (self.choose_counters(false), self.workload.next(&mut self.prng)),
        };
        // Some clients forget the time of their events.
        let lacks_time =
            matches!(ask, ClientRequest::Events { .. }) && counters.scope.at.is_some() && self.prng.chance(1, 4);
        if lacks_time {
            (counters.period, counters.scope.at) = (None, None);
        }
        // The first events with a time have the shortest TTL. They come again and again, with any TTL.
        if let ClientRequest::Events { ttl_seconds, .. } = ask
            && counters.scope.at.is_some()
        {
            let RawClient { first_events, next_request, .. } = &mut self.raw_clients[client];
            let ttl = if first_events.is_none() { Some(1) } else { ttl_seconds };
            if first_events.is_none() || next_request.is_multiple_of(2) {
                (counters, ask) = first_events.get_or_insert((counters, ask)).clone();
                if let ClientRequest::Events { ttl_seconds, .. } = &mut ask {
                    *ttl_seconds = ttl;
                }
            }
        }
        if let ClientRequest::TopK { k, local: false } = ask {
            let raw_client = &mut self.raw_clients[client];
            raw_client.last_top = Some((raw_client.next_request + 1, counters, k));
        }
        self.ask(client, counters, ask);
        self.ask_about_rows(client, counters);
    }

    /// A write was acknowledged. Clients that still wait for a TopK ask it again, and have to see the write. A round that
    /// the stores of a node share is running then, and may have read the write's shard already (rule T5).
    fn repeat_waiting_tops(&mut self) {
        for client in 0..self.raw_clients.len() {
            let RawClient { waiting, last_top, .. } = &self.raw_clients[client];
            let is_waiting = |(id, ..): &(u64, CountersAsked, u32)| waiting.iter().any(|(waiting, _)| waiting == id);
            if let Some((_, counters, k)) = last_top.filter(is_waiting).filter(|_| waiting.len() < WAITING_MAX) {
                self.ask(client, counters, ClientRequest::TopK { k, local: false });
            }
        }
    }

    /// The next piece of the client's scan. Sometimes the piece before it, or the first piece of another scan.
    fn piece_of_a_scan(&mut self, client: usize) -> (ScanRequest, CountersAsked) {
        let again = self.prng.chance(1, 8);
        let restarts = self.prng.chance(1, 16);
        match self.raw_clients[client].scan.filter(|_| !restarts) {
            Some((scan, counters)) => {
                (ScanRequest { piece: scan.piece.saturating_sub(u64::from(again)), ..scan }, counters)
            }
            None => {
                let shard = self.shard_to_scan();
                let scan = ScanRequest { shard, scan: self.choose_scan_id(), piece: 0, cursor: 0 };
                let counters = self.choose_counters(true);
                self.raw_clients[client].scan = Some((scan, counters));
                (scan, counters)
            }
        }
    }

    pub(super) fn ask(&mut self, client: usize, counters: CountersAsked, ask: ClientRequest) {
        let site = self.raw_clients[client].store;
        let Some(process) = self.nodes[site / self.stores].process.as_mut() else { return };
        let client = &mut self.raw_clients[client];
        client.next_request += 1;
        let id = client.next_request;
        let mut frame = Vec::new();
        let pack = |keys: &mut dyn Iterator<Item = &Vec<u8>>| {
            let mut packed = PackedKeys::default();
            keys.for_each(|key| packed.push(key));
            packed
        };
        self.encoder.within(counters.scope);
        match &ask {
            ClientRequest::Increment { items, update, want_values } => {
                let keys = pack(&mut items.iter().map(|(key, _)| key));
                let deltas: Vec<i64> = items.iter().map(|&(_, delta)| delta).collect();
                match update {
                    Update::Add => self.encoder.increment(&mut frame, id, &keys, &deltas, *want_values, None),
                    update => self.encoder.update(&mut frame, id, (&keys, &deltas), *update, None),
                }
            }
            ClientRequest::Events { items, ids, update, ttl_seconds }
            | ClientRequest::Holds { items, ids, update, ttl_seconds, .. } => {
                let (keys, ids) = (pack(&mut items.iter().map(|(key, _)| key)), pack(&mut ids.iter()));
                let deltas: Vec<i64> = items.iter().map(|&(_, delta)| delta).collect();
                let ids = EventIds { action: ask.action(), ..EventIds::new(&ids, *ttl_seconds) };
                self.encoder.events(&mut frame, id, (&keys, &deltas), ids, *update, None);
            }
            ClientRequest::Lookup { keys, ids } => {
                self.encoder.lookup(&mut frame, id, &pack(&mut keys.iter()), &pack(&mut ids.iter()));
            }
            ClientRequest::Operate { operations, .. } => {
                self.encoder.operate(&mut frame, id, operations, OperateOptions::default());
            }
            ClientRequest::Get { keys, local } => {
                let (reading, earlier) = (ReadConsistency::of(*local), earlier_wanted(counters.scope));
                self.encoder.series(&mut frame, id, &pack(&mut keys.iter()), reading, earlier);
            }
            ClientRequest::TopK { k, local: false } if is_keys_only(*k) => self.encoder.top_keys(&mut frame, id, *k),
            ClientRequest::TopK { k, local } => self.encoder.top_k(&mut frame, id, *k, ReadConsistency::of(*local)),
            ClientRequest::TopRecent { k, last_seconds, local } => {
                self.encoder.top_recent(&mut frame, id, *k, *last_seconds, ReadConsistency::of(*local));
            }
            ClientRequest::TopDescending(k) => self.encoder.top_descending(&mut frame, id, *k, is_keys_only(*k)),
            ClientRequest::Rows(ties, wanted) => {
                let call = ReadRows { scope: counters.scope, ties: *ties, wanted: wanted.clone() };
                self.encoder.control(&mut frame, id, &call.into());
            }
            ClientRequest::Rankings(ties, queries) => {
                let queries = queries.iter().map(|wanted| (counters.scope, wanted.clone())).collect();
                self.encoder.control(&mut frame, id, &ReadRankings { ties: *ties, queries }.into());
            }
            ClientRequest::Scan(scan) => self.encoder.scan(&mut frame, id, scan, prefix_of_scan(scan.scan)),
            ClientRequest::Namespaces(request) => self.encoder.namespaces(&mut frame, id, request),
            ClientRequest::Closings => self.encoder.control(&mut frame, id, &ReadClosings.into()),
            ClientRequest::Status => self.encoder.status(&mut frame, id),
        }
        let what = format!("{:?}: {ask:?}", counters.scope);
        client.waiting.push((id, self.model.ask_within(counters, ask)));
        let frame = OwnedFrame::of_bytes(&frame);
        if self.sabotage == Sabotage::RequestTwice {
            process.to_server.push_back((client.store, client.connection, frame.clone()));
        }
        process.to_server.push_back((client.store, client.connection, frame));
        let (connection, store) = (client.connection.0, client.store);
        self.note(&format!("connection {connection} asks store {store}, request {id}: {what}"));
    }

    /// Returns whether there was a frame for the node.
    pub(super) fn deliver_frame_to(&mut self, node: usize) -> bool {
        let Some(process) = &mut self.nodes[node].process else { return false };
        let Some((store, connection, frame)) = process.to_server.pop_front() else { return false };
        process.stores[store % self.stores].inbox.push_back(Event::Frame(connection, frame));
        true
    }

    /// Returns whether the node had an answer.
    pub(super) fn deliver_answer_of(&mut self, node: usize) -> Result<bool, String> {
        let Some(process) = &mut self.nodes[node].process else { return Ok(false) };
        let Some((connection, frame)) = process.to_client.pop_front() else { return Ok(false) };
        self.handle_answer(connection, &frame).map(|()| true)
    }

    pub(super) fn handle_answer(&mut self, connection: ConnectionId, bytes: &[u8]) -> Result<(), String> {
        let Some(client) = self.raw_clients.iter().position(|client| client.connection == connection) else {
            return Ok(());
        };
        let frame = Frame::parse(bytes, REPLY_BYTES_MAX).map_err(|error| error.to_string())?;
        let frame = frame.ok_or("half a frame was sent")?;
        if frame.kind == FrameKind::MapChanged as u8 {
            return Ok(());
        }
        let reply = decode_reply(frame.kind, frame.payload).map_err(|error| error.to_string())?;
        let id = frame.request_id;
        self.note(&format!("connection {} is answered, request {id}: {reply:?}", connection.0));
        if matches!(reply, Reply::Welcome(_)) {
            return Ok(());
        }
        self.raw_clients[client].scanned(&reply);
        let waiting = &mut self.raw_clients[client].waiting;
        let Some(position) = waiting.iter().position(|&(waiting, _)| waiting == id) else {
            return if self.sabotage == Sabotage::RequestTwice {
                Ok(())
            } else {
                Err("an answer without a request".into())
            };
        };
        let (_, op) = waiting.swap_remove(position);
        self.report.answered += 1;
        if let Reply::Error { code: ErrorCode::DiskFull, .. } = reply {
            self.report.disk_full += 1;
        }
        if let Reply::Increment(reply) = &reply {
            let overflow = ErrorCode::Overflow as u8;
            self.report.overflows += reply.outcomes.iter().filter(|&&outcome| outcome == overflow).count() as u64;
        }
        self.note_namespaces(op, &reply);
        let is_write = matches!(reply, Reply::Increment(_));
        let reply = self.note_rows(op, reply);
        self.model.answer(op, reply)?;
        if is_write && self.stores > 1 && !self.is_healed {
            self.repeat_waiting_tops();
        }
        Ok(())
    }

    /// Clients whose server has crashed connect again, perhaps to another one. The outcomes that they wait for stay
    /// unknown.
    pub(super) fn connect_raw_clients(&mut self) {
        for client in 0..self.raw_clients.len() {
            let (site, connection) = (self.raw_clients[client].store, self.raw_clients[client].connection);
            let is_there = self.nodes[site / self.stores].process.as_ref();
            if is_there.is_some_and(|process| process.raw_connections.contains(&connection)) {
                continue;
            }
            let sites = self.sites() as u64;
            let up: Vec<usize> =
                (0..sites as usize).filter(|&site| self.nodes[site / self.stores].process.is_some()).collect();
            let site = if up.contains(&site) {
                site
            } else if up.is_empty() {
                continue;
            } else {
                up[self.prng.below(up.len() as u64) as usize]
            };
            self.next_connection += 1;
            let connection = ConnectionId(self.next_connection);
            let client = &mut self.raw_clients[client];
            self.report.unknown += client.waiting.len() as u64;
            client.waiting.clear();
            (client.connection, client.store) = (connection, site);
            let process = self.nodes[site / self.stores].process.as_mut().expect("it is up");
            process.raw_connections.insert(connection);
            process.to_server.push_back((site, connection, OwnedFrame::of_bytes(&hello(&mut self.encoder))));
        }
    }
}

/// The Hello frame that begins a connection.
pub(super) fn hello(encoder: &mut Encoder) -> Vec<u8> {
    let hello = Hello { cluster_id: Some(CLUSTER), ..Hello::new("sim") };
    let mut frame = Vec::new();
    encoder.hello(&mut frame, 0, &hello);
    frame
}
