//! Splits a request into parts, and sends each to the store that should answer it.

use super::Gateway;
use super::access::users::UsersChange;
use super::calls::PendingCall;
use super::operators::{self, ClusterRequest};
use super::refusals::Refusals;
use super::reply_builder::ReplyBuilder;
use super::round::RoundKind;
use super::split::SplitPart;
use crate::mutant::mutant;
use crate::store::command::{self, Original};
use crate::store::part::{PartBody, PartRequest, Ticket};
use crate::types::ids::{FormatLevel, Index, NamespaceId, SessionId, ShardId, StoreId, UnixSeconds};
use crate::types::keys::PackedKeys;
use crate::types::location::StoreLocation;
use crate::types::namespace::PartScope;
use crate::types::operator::PlannedNode;
use crate::types::session::{Credentials, RequestSeq};
use crate::types::update::Bounds;
use crate::wire::calls::{AnyCall, PlanCluster};
use crate::wire::client::{
    AttachReply, GetReply, GetRequest, IncrementReply, IncrementRequest, Keys, Part, Request, ResolveReply, ScanRequest,
};
use crate::wire::frame::FrameKind;
use crate::wire::spec::Route;

/// The part number of the second round of a TopK. No part of the first round has it: a read that was sent again can be
/// answered twice, and the late, short list must not pass for the whole one. Each shard is asked only once in that round.
pub(super) const SECOND_ROUND_PART: u16 = u16::MAX;

impl Gateway {
    /// Sends the parts of a request to their shards, with the counters that it is about and their bounds. Returns the
    /// unfinished answer and the number of parts.
    pub(super) fn send_parts(
        &mut self,
        ticket: Ticket,
        request: Request<'_>,
        (scope, bounds): (PartScope, Bounds),
    ) -> (ReplyBuilder, usize) {
        match request {
            Request::Increment(increment) => self.split_increments(ticket, &increment, scope, bounds),
            Request::Operate(operate) => self.split_operations(ticket, &operate, scope),
            Request::Get(get) => self.split_gets(ticket, &get, scope),
            Request::TopK { k, reading, .. } => self.join_round(ticket, RoundKind::new(scope, None, reading, k), k),
            Request::TopRecent { k, last_seconds, reading, .. } => {
                let from = window_start(self.unix_time(), last_seconds);
                self.join_round(ticket, RoundKind::new(scope, Some(from), reading, k), k)
            }
            Request::Namespaces(request) => {
                let (asked, parts) = self.ask_about_namespaces(ticket, &request);
                (ReplyBuilder::Namespaces(asked), parts)
            }
            Request::Status => self.split_status(ticket),
            Request::Finalize { without } => {
                let (finalizing, parts) = self.begin_finalizing(ticket, without);
                (ReplyBuilder::Finalize(finalizing), parts)
            }
            Request::Call(AnyCall::Admit(call)) => {
                let join = operators::join(&call.invitation, call.description);
                self.ask_about_cluster(ticket, ClusterRequest::Admit(call.purpose), join)
            }
            Request::Call(call) => self.begin_call(ticket, call, FrameKind::CallReply),
            Request::PlanCluster { leaving, joining } if self.level() >= FormatLevel::CALLS => {
                self.begin_call(ticket, PlanCluster { leaving, joining }.into(), FrameKind::PlanClusterReply)
            }
            Request::PlanCluster { leaving, joining } => {
                let body = PartBody::PlanCluster { without: leaving, with: PlannedNode::describe_all(&joining) };
                self.ask_about_cluster(ticket, ClusterRequest::Plan, body)
            }
            Request::ClusterStatus => {
                self.ask_about_cluster(ticket, ClusterRequest::Describe, PartBody::DescribeCluster)
            }
            Request::ChangeCluster { change, .. } => {
                self.ask_about_cluster(ticket, ClusterRequest::Change, PartBody::ChangeCluster(change))
            }
            Request::JoinCluster { invitation, description } => {
                self.ask_about_cluster(ticket, ClusterRequest::Join, operators::join(&invitation, description))
            }
            Request::OpenSession { named, tracks_input } => {
                let (name, opening) = named.unwrap_or_default();
                self.ask_registry(ticket, None, PartBody::OpenSession { name: name.to_vec(), opening, tracks_input })
            }
            Request::CloseSession { credentials: Credentials { session, epoch, .. }, progress, input } => {
                self.ask_registry(ticket, Some(session), PartBody::CloseSession { session, epoch, progress, input })
            }
            Request::ForgetSession { name, version } => {
                self.ask_registry(ticket, None, PartBody::ForgetSession { name: name.to_vec(), version })
            }
            Request::ListSessions { after, limit } => {
                let parts = self.ask_meta(ticket, PartBody::ListSessions { after: after.to_vec(), limit });
                (ReplyBuilder::Sessions { list: None, limit, refused: Refusals::default() }, parts)
            }
            Request::AttachSession(Credentials { session, epoch, .. }) => {
                let parts = self.ask_all(ticket, &PartBody::Attach { session, epoch });
                (ReplyBuilder::Attach { reply: AttachReply::default(), refused: Refusals::default() }, parts)
            }
            Request::Resolve { stamp, keys } => self.split_resolve(ticket, &stamp, keys.as_ref()),
            Request::Scan { request, prefix, .. } => self.ask_shard(ticket, scope, request, prefix),
            Request::Hello(_) | Request::Login(..) => unreachable!("Hello is answered before a request gets here"),
        }
    }

    fn split_increments(
        &mut self,
        ticket: Ticket,
        request: &IncrementRequest<'_>,
        scope: PartScope,
        bounds: Bounds,
    ) -> (ReplyBuilder, usize) {
        let keys = &request.keys;
        let (update, bounds_from) = self.update_of(request, bounds);
        self.split.keys(self.routes.map(), scope.namespace, keys);
        let parts = self.split.parts.len();
        let (want_values, (order, ends)) = (request.want_values, self.split.order());
        let stamp = request.stamp.as_ref().map(part_stamp);
        let digest = if stamp.is_some() { request.digest() } else { 0 };
        let mut rest = &order[..];
        for part in 0..parts {
            let SplitPart { keys: count, key_bytes, .. } = self.split.parts[part];
            // There is no order if the part is the whole request.
            let positions = rest.split_off(..count as usize);
            let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest, want_values, positions }));
            let mut encoded = Vec::with_capacity(command::part_bytes_usual(count as usize, key_bytes as usize));
            command::push_bounds_from(&mut encoded, bounds_from);
            command::push_scope(&mut encoded, scope);
            command::begin_part(&mut encoded, update, count, stamped);
            push_increments(&mut encoded, request, positions);
            self.send_part(ticket, part, PartBody::Increment { count, encoded, want_values, stamp });
        }
        let reply = IncrementReply {
            parts: self.reply_parts(),
            order,
            outcomes: Vec::new(),
            values: Vec::new(),
            limit: None,
            operations: Vec::new(),
        };
        let (want_values, refused) = (request.want_values, Refusals::default());
        let deltas = if update.saturates() { request.deltas().collect() } else { Vec::new() };
        let has_bounds = !request.unbounded && self.was_created_with_bounds(scope.namespace);
        let update = request.update;
        (ReplyBuilder::Increment { reply, ends, update, has_bounds, deltas, want_values, refused }, parts)
    }

    fn split_gets(&mut self, ticket: Ticket, request: &GetRequest<'_>, scope: PartScope) -> (ReplyBuilder, usize) {
        let (keys, reading) = (&request.keys, request.reading);
        self.split.keys(self.routes.map(), scope.namespace, keys);
        let parts = self.split.parts.len();
        let empty = |part: &SplitPart| PackedKeys::with_capacity(part.keys as usize, part.key_bytes as usize);
        let mut packed: Vec<PackedKeys> = self.split.parts.iter().map(empty).collect();
        for (position, key) in keys.iter().enumerate() {
            packed[self.split.part(position)].push(key);
        }
        for (part, keys) in packed.into_iter().enumerate() {
            self.send_part(ticket, part, PartBody::Get { keys, reading }.within(scope));
        }
        let (order, ends) = self.split.order();
        let reply = GetReply {
            parts: self.reply_parts(),
            order,
            counts: vec![0; keys.len()],
            found: vec![0; keys.len()],
            age_micros: 0,
            period: scope.period_start(),
            time: scope.periods.map(|_| self.unix_time()),
            deadlines: Vec::new(),
            millis_left: Vec::new(),
        };
        (ReplyBuilder::Get { reply, ends, refused: Refusals::default() }, parts)
    }

    /// Asks a shard for the whole `k` of a TopK (second round). Returns the number of parts.
    pub(super) fn ask_second_round(&mut self, ticket: Ticket, shard: ShardId, mut body: PartBody) -> usize {
        if mutant!("periods-mixed-in-a-top")
            && let PartBody::Scoped(PartScope { periods: Some(periods), period, .. }, _) = &mut body
        {
            *period = periods.number(self.unix_time());
        }
        let part = if mutant!("rounds-share-a-ticket") { 0 } else { SECOND_ROUND_PART };
        let ticket = Ticket { part, ..ticket };
        self.output.parts.push((self.routes.route_to_nearest(self.now, shard), PartRequest { ticket, shard, body }));
        1
    }

    fn split_resolve(
        &mut self,
        ticket: Ticket,
        stamp: &crate::wire::client::SessionStamp,
        keys: Option<&Keys<'_>>,
    ) -> (ReplyBuilder, usize) {
        let body = PartBody::Resolve(part_stamp(stamp));
        // The shard of a key depends on its namespace, which a resolve does not name. After a split only the lower
        // child reports what the parent has applied, even if it owns none of the keys.
        let has_splits = self.routes.map().splits().len() > 0 && !mutant!("resolve-follows-keys-after-a-split");
        let parts = match keys.filter(|_| !self.namespaces.were_used() && !has_splits) {
            None => self.ask_all(ticket, &body),
            Some(keys) => {
                self.split.keys(self.routes.map(), NamespaceId::DEFAULT, keys);
                let parts = self.split.parts.len();
                (0..parts).for_each(|part| self.send_part(ticket, part, body.clone()));
                parts
            }
        };
        (ReplyBuilder::Resolve { reply: ResolveReply::default(), refused: Refusals::default() }, parts)
    }

    /// Sends a request to the leader of the meta shard. Returns the number of parts.
    pub(super) fn ask_meta(&mut self, ticket: Ticket, body: PartBody) -> usize {
        let leader = self.routes.route_to_leader(self.now, ShardId::META);
        self.output.parts.push((leader, PartRequest { ticket, shard: ShardId::META, body }));
        1
    }

    fn ask_registry(&mut self, ticket: Ticket, closes: Option<SessionId>, body: PartBody) -> (ReplyBuilder, usize) {
        (ReplyBuilder::Register { closes, registered: None, refused: Refusals::default() }, self.ask_meta(ticket, body))
    }

    fn ask_about_cluster(&mut self, ticket: Ticket, asked: ClusterRequest, body: PartBody) -> (ReplyBuilder, usize) {
        (ReplyBuilder::Cluster { asked, answer: None, refused: Refusals::default() }, self.ask_meta(ticket, body))
    }

    fn begin_call(&mut self, ticket: Ticket, call: AnyCall, reply_kind: FrameKind) -> (ReplyBuilder, usize) {
        let awaits_all_stores = call.spec().route == Route::MetaThenAllStores;
        let call = PendingCall::new(call, reply_kind);
        let parts = self.send_call(ticket, &call);
        (
            if awaits_all_stores {
                ReplyBuilder::Users(Box::new(UsersChange::new(call)))
            } else {
                ReplyBuilder::Call(call)
            },
            parts,
        )
    }

    /// Sends a request to every shard. Returns how many there are.
    pub(super) fn ask_all(&mut self, ticket: Ticket, body: &PartBody) -> usize {
        let shards = self.routes.map().shards().len();
        for part in 0..shards {
            let (ticket, shard) = (Ticket { part: part as u16, ..ticket }, self.routes.map().shards()[part].shard);
            self.route(PartRequest { ticket, shard, body: body.clone() });
        }
        shards
    }

    fn split_status(&mut self, ticket: Ticket) -> (ReplyBuilder, usize) {
        let own = self.config.addresses.iter().filter(|address| address.node == self.config.node);
        let stores: Vec<StoreId> = own.map(|address| address.store).collect();
        for (part, &store) in stores.iter().enumerate() {
            let ticket = Ticket { part: part as u16, ..ticket };
            let location = StoreLocation { node: self.config.node, store };
            self.output.parts.push((location, PartRequest { ticket, shard: ShardId::META, body: PartBody::Status }));
        }
        (ReplyBuilder::Status { stores: Vec::new(), refused: Refusals::default() }, stores.len())
    }

    /// Sends a scan request to its shard. If the shard does not exist now, it comes back and is refused.
    fn ask_shard(
        &mut self,
        ticket: Ticket,
        scope: PartScope,
        scan: ScanRequest,
        prefix: &[u8],
    ) -> (ReplyBuilder, usize) {
        let body = PartBody::Scan(scan).within(scope);
        let location = self.route(PartRequest { ticket, shard: scan.shard, body });
        let (scan, prefix) = (scan.scan, prefix.to_vec());
        (ReplyBuilder::Scan { scan, prefix, location, reply: None, refused: Refusals::default() }, 1)
    }

    pub(super) fn send_part(&mut self, ticket: Ticket, part: usize, body: PartBody) {
        let shard = self.routes.map().shards()[self.split.parts[part].position].shard;
        let ticket = Ticket { part: part as u16, ..ticket };
        self.route(PartRequest { ticket, shard, body });
    }

    /// Sends a part to the right replica: a read to the nearest one, anything else to the leader. Scans go to the
    /// leader too, because one replica keeps the scan's state: every gateway has to find the same one for the next
    /// piece. Returns the location of the replica.
    pub(super) fn route(&mut self, part: PartRequest) -> StoreLocation {
        let near = part.body.is_read() && !matches!(part.body.question(), PartBody::Scan(_));
        let to = match near {
            true => self.routes.route_to_nearest(self.now, part.shard),
            false => self.routes.route_to_leader(self.now, part.shard),
        };
        self.output.parts.push((to, part));
        to
    }

    pub(super) fn reply_parts(&self) -> Vec<Part> {
        let part = |&SplitPart { position, keys, .. }: &SplitPart| Part {
            shard: self.routes.map().shards()[position].shard,
            keys,
            applied_index: Index(0),
            first_position: 0,
        };
        self.split.parts.iter().map(part).collect()
    }
}

/// Encodes the increments at these positions of a request, or all.
fn push_increments(encoded: &mut Vec<u8>, request: &IncrementRequest<'_>, positions: Option<&[u32]>) {
    let increment = |position: usize| {
        let (onwards, key_bytes) = request.keys.key_onwards(position);
        (onwards, key_bytes, request.delta(position))
    };
    match positions {
        Some(positions) => command::push_increments(encoded, positions.iter().map(|&at| increment(at as usize))),
        None => command::push_increments(encoded, (0..request.keys.len()).map(increment)),
    }
}

/// When a window of the last seconds begins: with a whole minute, hour or day, depending on its length.
fn window_start(now: UnixSeconds, last_seconds: u32) -> UnixSeconds {
    let unit = match last_seconds {
        0..=3_600 => 60,
        3_601..=86_400 => 3_600,
        _ => 86_400,
    };
    let start = now.0.saturating_sub(last_seconds.into());
    UnixSeconds(start - start % unit)
}

/// The request's session and number without the token, which this gateway has checked.
pub(super) fn part_stamp(stamp: &crate::wire::client::SessionStamp) -> RequestSeq {
    let Credentials { session, epoch, .. } = stamp.credentials;
    RequestSeq { session, epoch, sequence: stamp.sequence, acked_up_to: stamp.acked_up_to }
}
