//! Encodes requests and replies as whole frames.

use super::operations::encode_outcome;
use super::reply::is_cause;
use super::{
    AttachReply, Credentials, FinalizeReply, GetReply, Hello, IncrementReply, InputProgress, NodeReadiness, Opened,
    Part, ResolveReply, ScanReply, ScanRequest, SessionList, SessionStamp, Status, StatusExtras, TopKReply, Welcome,
    fb, update_kind,
};
use crate::frame::{FrameKind, push_frame};
use crate::payload::{create_bytes, create_deadlines, truncate_text};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{ClusterId, NameVersion, NodeId, OpeningId, Sequence};
use dkc_types::keys::PackedKeys;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::Scope;
use dkc_types::status::{PeerStatus, PortsStatus, ShardStatus, StoreStatus};
use dkc_types::totals::Totals;
use dkc_types::update::{Bounds, Update};
use dkc_types::user::{Right, Token};
use dkc_types::warning::Warning;
use flatbuffers::{FlatBufferBuilder, Push, Vector, WIPOffset};
use std::fmt;

/// Encodes requests and replies. Its memory is reused for the next message and stays as large as the largest one, so a
/// server has one encoder for each core and not for each connection.
///
/// Each method appends one frame to `out`. It does not check the limits of the protocol; the receiver that decodes the
/// frame does.
#[derive(Default)]
pub struct Encoder {
    pub(super) builder: FlatBufferBuilder<'static>,
    /// The counters that the next request is about.
    pub(super) scope: Scope,
    /// Whether the next write ignores bounds and limits.
    pub(super) ignores_limits: bool,
    /// Whether each TopK declines the list of shards.
    without_parts: bool,
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

/// A column that is already written to the flatbuffer.
type Column<T> = Option<WIPOffset<Vector<'static, T>>>;

impl Encoder {
    /// An encoder that has not allocated memory yet.
    #[must_use]
    pub fn new() -> Encoder {
        Encoder::default()
    }

    /// The time of the present scope. On the wire 0 means the present period, so 1970 begins with second 1.
    pub(super) fn scope_at(&self) -> u64 {
        self.scope.at.map_or(0, |at| at.0.max(1))
    }

    /// The next request is about these counters. Only requests about counters heed it.
    pub fn within(&mut self, scope: Scope) -> &mut Encoder {
        self.scope = scope;
        self
    }

    /// Sets whether the next batch of increments or operations ignores the limits of a metered namespace.
    pub fn ignoring_limits(&mut self, ignores_limits: bool) -> &mut Encoder {
        self.ignores_limits = ignores_limits;
        self
    }

    /// Sets whether the replies to all later TopK requests list the shards. By default they do.
    pub fn set_top_parts(&mut self, wants_parts: bool) {
        self.without_parts = !wants_parts;
    }

    /// The first frame of a client.
    pub fn hello(&mut self, out: &mut Vec<u8>, request_id: u64, hello: &Hello<'_>) {
        self.login(out, request_id, hello, None);
    }

    /// The first frame of a client, with the token of its user if it has one.
    pub fn login(&mut self, out: &mut Vec<u8>, request_id: u64, hello: &Hello<'_>, token: Option<Token>) {
        let args = fb::HelloArgs {
            token: token.map(|token| self.builder.create_string(&token.to_string())),
            protocol_min: hello.protocol_min,
            protocol_max: hello.protocol_max,
            cluster_id: hello.cluster_id.and_then(|id| self.cluster_id(id)),
            client_name: Some(self.builder.create_string(hello.client_name)),
        };
        let root = fb::Hello::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Hello, request_id, root);
    }

    /// A batch of increments, one delta for each key. With a stamp it is idempotent: it can be retried, and is applied
    /// only once.
    ///
    /// # Panics
    /// If there are not as many deltas as keys.
    pub fn increment(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        keys: &PackedKeys,
        deltas: &[i64],
        want_values: bool,
        stamp: Option<&SessionStamp>,
    ) {
        self.increments(out, request_id, (keys, deltas), want_values, stamp, Tracking::default());
    }

    /// A batch of increments in a session that tracks its input. The digest is that of all input up to this batch, and
    /// never 0. If `unbounded`, counts may leave the bounds of the namespace.
    ///
    /// # Panics
    /// If there are not as many deltas as keys.
    pub fn tracked_increment(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        increments: (&PackedKeys, &[i64]),
        stamp: &SessionStamp,
        (input_digest, unbounded): (u64, bool),
    ) {
        self.increments(out, request_id, increments, false, Some(stamp), Tracking { input_digest, unbounded });
    }

    /// Like [`Encoder::tracked_increment`], and asks for the new counts.
    #[doc(hidden)]
    pub fn tracked_increment_with_values(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        increments: (&PackedKeys, &[i64]),
        stamp: &SessionStamp,
        (input_digest, unbounded): (u64, bool),
    ) {
        self.increments(out, request_id, increments, true, Some(stamp), Tracking { input_digest, unbounded });
    }

    /// A batch with bounds, or of keys to delete. Each delta of a delete is 0.
    ///
    /// # Panics
    /// If there are not as many deltas as keys.
    pub fn update(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        (keys, deltas): (&PackedKeys, &[i64]),
        update: Update,
        stamp: Option<&SessionStamp>,
    ) {
        let stamp = stamp.map(session_stamp);
        let bounds = update.bounds().unwrap_or(Bounds::NONE);
        assert_eq!(keys.len(), deltas.len(), "one delta for each key");
        let args = fb::UpdateRequestArgs {
            deltas: Some(self.builder.create_vector(deltas)),
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            keys: Some(create_bytes(&mut self.builder, &keys.bytes)),
            kind: update_kind(update),
            own_bound: super::own_side(update),
            minimum: bounds.minimum,
            maximum: bounds.maximum,
            stamp: stamp.as_ref(),
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
            ignores_limits: self.ignores_limits,
        };
        let root = fb::UpdateRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Update, request_id, root);
    }

    fn increments(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        (keys, deltas): (&PackedKeys, &[i64]),
        want_values: bool,
        stamp: Option<&SessionStamp>,
        Tracking { input_digest, unbounded }: Tracking,
    ) {
        let stamp = stamp.map(session_stamp);
        assert_eq!(keys.len(), deltas.len(), "one delta for each key");
        let args = fb::IncrementRequestArgs {
            deltas: Some(self.builder.create_vector(deltas)),
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            keys: Some(create_bytes(&mut self.builder, &keys.bytes)),
            want_values,
            stamp: stamp.as_ref(),
            input_digest,
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
            unbounded,
            ignores_limits: self.ignores_limits,
        };
        let root = fb::IncrementRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Increment, request_id, root);
    }

    /// A batch of keys to read.
    pub fn get(&mut self, out: &mut Vec<u8>, request_id: u64, keys: &PackedKeys, reading: ReadConsistency) {
        self.series(out, request_id, keys, reading, 0);
    }

    /// A batch of keys to read, also in this many earlier periods.
    pub fn series(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        keys: &PackedKeys,
        reading: ReadConsistency,
        earlier: u32,
    ) {
        let args = fb::GetRequestArgs {
            earlier,
            local: reading == ReadConsistency::Local,
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            keys: Some(create_bytes(&mut self.builder, &keys.bytes)),
            namespace: self.scope.namespace.0,
            at: self.scope_at(),
        };
        let root = fb::GetRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Get, request_id, root);
    }

    /// Asks for the `k` highest counts.
    pub fn top_k(&mut self, out: &mut Vec<u8>, request_id: u64, k: u32, reading: ReadConsistency) {
        self.top_k_request(out, request_id, reading, &fb::TopKRequestArgs { k, ..Default::default() });
    }

    /// Asks for a linearizable TopK that waits only for the due keys that would be in its reply. Its totals may
    /// include other due keys.
    pub fn top_keys(&mut self, out: &mut Vec<u8>, request_id: u64, k: u32) {
        let fields = fb::TopKRequestArgs { k, keys_only: true, ..Default::default() };
        self.top_k_request(out, request_id, ReadConsistency::Linearizable, &fields);
    }

    /// Asks for a linearizable TopK with ties in descending order. `keys_only` is as in [`Encoder::top_keys`].
    pub fn top_descending(&mut self, out: &mut Vec<u8>, request_id: u64, k: u32, keys_only: bool) {
        let fields = fb::TopKRequestArgs { descending_k: k, keys_only, ..Default::default() };
        self.top_k_request(out, request_id, ReadConsistency::Linearizable, &fields);
    }

    /// Asks for the totals of a TopK without its keys. They may include due keys while many keys expire.
    pub fn size(&mut self, out: &mut Vec<u8>, request_id: u64, reading: ReadConsistency) {
        let fields = fb::TopKRequestArgs { k: 1, size_only: true, ..Default::default() };
        self.top_k_request(out, request_id, reading, &fields);
    }

    fn top_k_request(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        reading: ReadConsistency,
        fields: &fb::TopKRequestArgs,
    ) {
        let namespace = self.scope.namespace.0;
        let at = self.scope_at();
        let local = reading == ReadConsistency::Local;
        let args = fb::TopKRequestArgs { local, namespace, at, without_parts: self.without_parts, ..*fields };
        let root = fb::TopKRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::TopK, request_id, root);
    }

    /// Asks for the TopK of a time window.
    pub fn top_recent(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        k: u32,
        last_seconds: u32,
        reading: ReadConsistency,
    ) {
        let namespace = self.scope.namespace.0;
        let local = reading == ReadConsistency::Local;
        let args = fb::TopRecentRequestArgs { k, last_seconds, local, namespace, without_parts: self.without_parts };
        let root = fb::TopRecentRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::TopRecent, request_id, root);
    }

    /// Asks for the state of the node.
    pub fn status(&mut self, out: &mut Vec<u8>, request_id: u64) {
        let root = fb::StatusRequest::create(&mut self.builder, &fb::StatusRequestArgs {});
        self.finish(out, FrameKind::Status, request_id, root);
    }

    /// Opens a session. A named one comes with a random number for this opening.
    pub fn open_session(&mut self, out: &mut Vec<u8>, request_id: u64, named: Option<(&[u8], OpeningId)>) {
        self.open(out, request_id, named, false);
    }

    /// Opens a named session that tracks its input.
    pub fn open_tracked_session(&mut self, out: &mut Vec<u8>, request_id: u64, name: &[u8], opening: OpeningId) {
        self.open(out, request_id, Some((name, opening)), true);
    }

    fn open(&mut self, out: &mut Vec<u8>, request_id: u64, named: Option<(&[u8], OpeningId)>, tracks_input: bool) {
        let args = fb::OpenSessionRequestArgs {
            name: named.map(|(name, _)| self.builder.create_vector(name)),
            opening: named.map_or(0, |(_, opening)| opening.0),
            tracks_input,
        };
        let root = fb::OpenSessionRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::OpenSession, request_id, root);
    }

    /// Takes over a named session.
    pub fn attach_session(&mut self, out: &mut Vec<u8>, request_id: u64, credentials: &Credentials) {
        let (token_low, token_high) = words(credentials.token.0);
        let session = credentials.session.0;
        let epoch = credentials.epoch.0;
        let args = fb::AttachSessionRequestArgs { session, epoch, token_low, token_high };
        let root = fb::AttachSessionRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::AttachSession, request_id, root);
    }

    /// Closes a session.
    pub fn close_session(&mut self, out: &mut Vec<u8>, request_id: u64, credentials: &Credentials, progress: Sequence) {
        self.close_tracked_session(out, request_id, credentials, progress, InputProgress::default());
    }

    /// Closes a session that tracks its input. `input` is the input up to `progress`.
    pub fn close_tracked_session(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        credentials: &Credentials,
        progress: Sequence,
        input: InputProgress,
    ) {
        let (token_low, token_high) = words(credentials.token.0);
        let args = fb::CloseSessionRequestArgs {
            session: credentials.session.0,
            epoch: credentials.epoch.0,
            token_low,
            token_high,
            progress: progress.0,
            input_digest: input.digest,
            input_complete: input.is_complete,
        };
        let root = fb::CloseSessionRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::CloseSession, request_id, root);
    }

    /// Asks for a list of session names.
    pub fn list_sessions(&mut self, out: &mut Vec<u8>, request_id: u64, after: &[u8], limit: u32) {
        let args = fb::ListSessionsRequestArgs { after: Some(self.builder.create_vector(after)), limit };
        let root = fb::ListSessionsRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ListSessions, request_id, root);
    }

    /// Forgets the name of a session if it still has this version. With version 0 it asks for the version.
    pub fn forget_session(&mut self, out: &mut Vec<u8>, request_id: u64, name: &[u8], version: NameVersion) {
        let args = fb::ForgetSessionRequestArgs { name: Some(self.builder.create_vector(name)), version: version.0 };
        let root = fb::ForgetSessionRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ForgetSession, request_id, root);
    }

    /// Asks whether a request was applied, and cancels it if not. Without `keys`, every shard is asked.
    pub fn resolve(&mut self, out: &mut Vec<u8>, request_id: u64, stamp: &SessionStamp, keys: Option<&PackedKeys>) {
        let args = fb::ResolveRequestArgs {
            key_ends: keys.map(|keys| self.builder.create_vector(&keys.ends)),
            keys: keys.map(|keys| create_bytes(&mut self.builder, &keys.bytes)),
            stamp: Some(&session_stamp(stamp)),
        };
        let root = fb::ResolveRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Resolve, request_id, root);
    }

    /// Asks for a piece of a scan. Only keys with the prefix are wanted.
    pub fn scan(&mut self, out: &mut Vec<u8>, request_id: u64, request: &ScanRequest, prefix: &[u8]) {
        let &ScanRequest { shard, scan, piece, cursor } = request;
        let namespace = self.scope.namespace.0;
        let at = self.scope_at();
        let prefix = self.column(prefix);
        let args = fb::ScanRequestArgs { shard: shard.0, scan, piece, cursor, prefix, namespace, at };
        let root = fb::ScanRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Scan, request_id, root);
    }

    /// Tells a client that its last `Welcome` is out of date.
    pub fn map_changed(&mut self, out: &mut Vec<u8>) {
        push_frame(out, FrameKind::MapChanged, 0, &[]);
    }

    /// Encodes the reply to `Hello`.
    pub fn welcome(&mut self, out: &mut Vec<u8>, request_id: u64, welcome: &Welcome) {
        let mut stores = Vec::with_capacity(welcome.stores.len());
        for store in &welcome.stores {
            let address = Some(self.builder.create_string(&store.address));
            let args = fb::StoreAddressArgs { node: store.node.0, store: store.store.0, address };
            stores.push(fb::StoreAddress::create(&mut self.builder, &args));
        }
        let ranges = welcome
            .shards
            .iter()
            .map(|range| fb::ShardRange::new(range.start.0, range.node.0, range.shard.0, range.store.0, 0));

        let args = fb::WelcomeArgs {
            protocol: welcome.protocol,
            server_version: Some(self.builder.create_string(&welcome.server_version)),
            cluster_id: self.cluster_id(welcome.cluster_id),
            node: welcome.node.0,
            routing_seed: welcome.routing_seed,
            map_epoch: welcome.map_epoch,
            stores: Some(self.builder.create_vector(&stores)),
            shards: Some(self.builder.create_vector_from_iter(ranges)),
        };
        let root = fb::Welcome::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Welcome, request_id, root);
    }

    /// Encodes the reply to a batch of increments.
    pub fn increment_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &IncrementReply) {
        let Bounds { minimum, maximum } = reply.limit.map_or(Bounds::NONE, |limit| limit.bounds);
        let operations = reply.operations.iter().copied().map(encode_outcome);
        let has_causes = reply.outcomes.iter().any(|code| is_cause(*code));
        let general = reply.outcomes.iter().map(|&code| if is_cause(code) { ErrorCode::Refused as u8 } else { code });
        let args = fb::IncrementReplyArgs {
            operations: (!reply.operations.is_empty()).then(|| self.builder.create_vector_from_iter(operations)),
            parts: self.parts(&reply.parts),
            order: self.column(&reply.order),
            outcomes: if has_causes { self.column(&Vec::from_iter(general)) } else { self.column(&reply.outcomes) },
            causes: if has_causes { self.column(&reply.outcomes) } else { None },
            values: self.column(&reply.values),
            capped_counts: self.column(&reply.capped_counts),
            held: self.column(&reply.held),
            maxima: reply.key_limits.as_ref().and_then(|limits| self.column(&limits.maxima)),
            lacks_room: reply.key_limits.as_ref().and_then(|limits| self.column(&limits.lacks_room)),
            minimum,
            maximum,
            resets_at: reply.limit.and_then(|limit| limit.resets_at).unwrap_or_default().0,
        };
        let root = fb::IncrementReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::IncrementReply, request_id, root);
    }

    /// Encodes the reply to a batch of keys to read.
    pub fn get_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &GetReply) {
        let mut args = fb::GetReplyArgs {
            parts: self.parts(&reply.parts),
            order: self.column(&reply.order),
            counts: Some(self.builder.create_vector(&reply.counts)),
            found: Some(create_bytes(&mut self.builder, &reply.found)),
            age_micros: reply.age_micros,
            period: reply.period.unwrap_or_default().0,
            time: reply.time.unwrap_or_default().0,
            deadlines: create_deadlines(&mut self.builder, &reply.deadlines),
            millis_left: self.column(&reply.millis_left),
            ..Default::default()
        };
        if let Some(extra) = &reply.extra {
            args.earlier_periods = self.column(&Vec::from_iter(extra.earlier_periods.iter().map(|start| start.0)));
            args.earlier_counts = self.column(&extra.earlier_counts);
            args.held = self.column(&extra.held);
            args.limits = self.column(&extra.limits);
            args.states = self.column(&Vec::from_iter(extra.states.iter().map(|state| *state as u8)));
        }
        let root = fb::GetReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::GetReply, request_id, root);
    }

    /// Encodes the reply to a request for a TopK, of all counts or of a time window.
    pub fn top_k_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &TopKReply) {
        let totals = totals(reply.totals);
        let window = reply.window.as_ref();
        let args = fb::TopKReplyArgs {
            parts: self.parts(&reply.parts),
            keys: Some(create_bytes(&mut self.builder, &reply.keys.bytes)),
            key_ends: Some(self.builder.create_vector(&reply.keys.ends)),
            counts: Some(self.builder.create_vector(&reply.counts)),
            age_micros: reply.age_micros,
            period: reply.period.unwrap_or_default().0,
            totals: Some(&totals),
            expiring: reply.expiring,
            errors: window.map(|window| self.builder.create_vector(&window.errors)),
            unlisted_max: window.map_or(0, |window| window.unlisted_max),
            since: window.map_or(0, |window| window.since.0),
        };
        let root = fb::TopKReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::TopKReply, request_id, root);
    }

    /// Asks to raise the cluster's format level.
    pub fn finalize(&mut self, out: &mut Vec<u8>, request_id: u64) {
        self.finalize_without(out, request_id, &[]);
    }

    /// Asks to raise the cluster's format level, even if the `lost` nodes are unreachable.
    pub fn finalize_without(&mut self, out: &mut Vec<u8>, request_id: u64, lost: &[NodeId]) {
        let without = (!lost.is_empty()).then(|| self.builder.create_vector_from_iter(lost.iter().map(|node| node.0)));
        let root = fb::FinalizeRequest::create(&mut self.builder, &fb::FinalizeRequestArgs { without });
        self.finish(out, FrameKind::Finalize, request_id, root);
    }

    /// Encodes the reply to `Finalize`.
    pub fn finalize_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &FinalizeReply) {
        let node = |one: &NodeReadiness| fb::NodeReadiness::new(one.node.0, one.readiness as u8, 0, 0, 0);
        let nodes = Some(self.builder.create_vector_from_iter(reply.nodes.iter().map(node)));
        let args = fb::FinalizeReplyArgs { level: reply.level.0, is_raised: reply.is_raised, nodes };
        let root = fb::FinalizeReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::FinalizeReply, request_id, root);
    }

    /// Encodes the reply to a status request.
    pub fn status_reply(&mut self, out: &mut Vec<u8>, request_id: u64, status: &Status) {
        self.status_reply_with(out, request_id, status, StatusExtras::default());
    }

    /// Encodes the reply to a status request, with the fields that [`Status`] does not have.
    #[doc(hidden)]
    pub fn status_reply_with(&mut self, out: &mut Vec<u8>, request_id: u64, status: &Status, extras: StatusExtras) {
        let stores: Vec<_> = status.stores.iter().map(|store| self.store_status(store)).collect();
        let args = fb::StatusReplyArgs {
            disk_io: extras.disk_io.map_or(0, |disk_io| disk_io as u8),
            missing_rights: Right::ALL.into_iter().map(|right| u8::from(extras.lacks(right)) << right as u8).sum(),
            server_version: Some(self.builder.create_string(&status.server_version)),
            cluster_id: self.cluster_id(status.cluster_id),
            node: status.node.0,
            uptime_micros: status.uptime_micros,
            map_epoch: status.map_epoch,
            level_newest: status.level_newest.0,
            stores: Some(self.builder.create_vector(&stores)),
        };
        let root = fb::StatusReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::StatusReply, request_id, root);
    }

    /// Refuses a request as a whole. Of a long text it sends only the beginning.
    pub fn error(&mut self, out: &mut Vec<u8>, request_id: u64, code: ErrorCode, text: &str) {
        let text = Some(self.builder.create_string(truncate_text(text)));
        let args = fb::ErrorReplyArgs { code: fb::ErrorCode(code as u8), text };
        let root = fb::ErrorReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Error, request_id, root);
    }

    fn warning(&mut self, warning: &Warning) -> WIPOffset<fb::Warning<'static>> {
        let kind = Some(self.builder.create_string(warning.kind.name()));
        let text = Some(self.builder.create_string(truncate_text(&warning.text)));
        fb::Warning::create(&mut self.builder, &fb::WarningArgs { kind, text })
    }

    /// One store's table in the reply to `Status`.
    fn store_status(&mut self, store: &StoreStatus) -> WIPOffset<fb::StoreStatus<'static>> {
        let shards: Vec<_> = store.shards.iter().map(|shard| self.shard_status(shard)).collect();
        let warnings: Vec<_> = store.warnings.iter().map(|warning| self.warning(warning)).collect();
        let checkpoints = &store.checkpoints;
        let failure = truncate_text(&checkpoints.last_failure);
        let failure = (!failure.is_empty()).then(|| self.builder.create_string(failure));
        let fingerprints: Vec<_> =
            store.secret_fingerprints.iter().map(|one| self.builder.create_string(one)).collect();

        let args = fb::StoreStatusArgs {
            store: store.store.0,
            segment: store.segment,
            log_bytes: store.log_bytes,
            log_durable_bytes: store.log_durable_bytes,
            segments: store.segments,
            segment_bytes: store.segment_bytes,
            disk_full: store.disk_full,
            direct_io: store.direct_io,
            connections: store.connections,
            memory_bytes: store.memory_bytes,
            memory_bytes_max: store.memory_bytes_max,
            shards: Some(self.builder.create_vector(&shards)),
            checkpoint_running: checkpoints.running.is_some(),
            checkpoint_shard: checkpoints.running.unwrap_or_default().0,
            checkpoint_running_bytes: checkpoints.running_bytes,
            checkpoints_completed: checkpoints.completed,
            checkpoints_failed: checkpoints.failed,
            checkpoint_failure: failure,
            checkpoint_reserve_bytes: checkpoints.reserve_bytes,
            log_waits_micros: store.log_waits_micros,
            log_in_memory: store.log_in_memory,
            ports: match store.ports {
                PortsStatus::Open => fb::PortsStatus::Open,
                PortsStatus::Insecure => fb::PortsStatus::Insecure,
                PortsStatus::Secure => fb::PortsStatus::Secure,
            },
            has_users: store.has_users,
            secret_fingerprints: Some(self.builder.create_vector(&fingerprints)),
            warnings: (!warnings.is_empty()).then(|| self.builder.create_vector(&warnings)),
            keys_incremented: store.keys_incremented,
            keys_read: store.keys_read,
            increment_latency: Some(self.builder.create_vector(store.increment_latency.counts())),
            log_write_latency: Some(self.builder.create_vector(store.log_write_latency.counts())),
            disk_free_bytes: store.disk_free_bytes,
            disk_total_bytes: store.disk_total_bytes,
        };
        fb::StoreStatus::create(&mut self.builder, &args)
    }

    /// One replica's table in the reply to `Status`.
    fn shard_status(&mut self, shard: &ShardStatus) -> WIPOffset<fb::ShardStatus<'static>> {
        let leader = shard.leader.unwrap_or_default();
        let peer = |peer: &PeerStatus| {
            let StoreLocation { node, store } = peer.place;
            let matched = peer.matched_index.0;
            let silent = peer.silent_micros;
            fb::PeerStatus::new(peer.replica.0, node.0, matched, silent, store.0, peer.is_voter, peer.is_lost, 0)
        };
        let peers = shard.peers.iter().map(peer);

        let args = fb::ShardStatusArgs {
            shard: shard.shard.0,
            role: Some(self.builder.create_shared_string(&shard.role)),
            term: shard.term.0,
            last_index: shard.last_index.0,
            commit_index: shard.commit_index.0,
            in_step: shard.in_step,
            applied_index: shard.applied_index.0,
            range_start: shard.range_start.0,
            range_end: shard.range_end.0,
            keys: shard.keys,
            memory_bytes: shard.memory_bytes,
            sessions: shard.sessions,
            sessions_max: shard.sessions_max,
            level: shard.level.0,
            session_mark: shard.session_mark.0,
            checkpoint_index: shard.checkpoint_index.0,
            checkpoint_bytes: shard.checkpoint_bytes,
            leader_node: leader.node.0,
            leader_store: leader.store.0,
            word_micros: shard.word_micros,
            peers: (peers.len() > 0).then(|| self.builder.create_vector_from_iter(peers)),
        };
        fb::ShardStatus::create(&mut self.builder, &args)
    }

    /// Encodes the reply to `OpenSession`.
    pub fn open_session_reply(&mut self, out: &mut Vec<u8>, request_id: u64, opened: &Opened) {
        let (token_low, token_high) = words(opened.credentials.token.0);
        let args = fb::OpenSessionReplyArgs {
            session: opened.credentials.session.0,
            epoch: opened.credentials.epoch.0,
            token_low,
            token_high,
            age_micros_max: opened.age_micros_max,
            progress: opened.progress.0,
            resumed: opened.resumed,
            tracks_input: opened.input.is_some(),
            input_digest: opened.input.unwrap_or_default().digest,
            input_complete: opened.input.unwrap_or_default().is_complete,
        };
        let root = fb::OpenSessionReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::OpenSessionReply, request_id, root);
    }

    /// Encodes the reply to `AttachSession`.
    pub fn attach_session_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &AttachReply) {
        let args = fb::AttachSessionReplyArgs {
            parts: self.parts(&reply.parts),
            floor: reply.floor.0,
            reached: reply.reached.0,
            input_digest: reply.input_digest,
            fenced: reply.fenced.0,
        };
        let root = fb::AttachSessionReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::AttachSessionReply, request_id, root);
    }

    /// Encodes the reply to `CloseSession`.
    pub fn close_session_reply(&mut self, out: &mut Vec<u8>, request_id: u64) {
        let root = fb::CloseSessionReply::create(&mut self.builder, &fb::CloseSessionReplyArgs {});
        self.finish(out, FrameKind::CloseSessionReply, request_id, root);
    }

    /// Encodes the reply to `ListSessions`.
    pub fn list_sessions_reply(&mut self, out: &mut Vec<u8>, request_id: u64, list: &SessionList) {
        let mut names = PackedKeys::default();
        list.names.iter().for_each(|one| names.push(&one.name));
        let states: Vec<u8> = list.names.iter().map(|one| one.state as u8).collect();
        let progresses = list.names.iter().map(|one| one.progress.0);
        let args = fb::ListSessionsReplyArgs {
            names: Some(create_bytes(&mut self.builder, &names.bytes)),
            name_ends: Some(self.builder.create_vector(&names.ends)),
            progresses: Some(self.builder.create_vector_from_iter(progresses)),
            states: Some(self.builder.create_vector(&states)),
            ages_micros: Some(self.builder.create_vector_from_iter(list.names.iter().map(|one| one.age_micros))),
            last: list.last,
            open: list.open,
            open_max: list.open_max,
        };
        let root = fb::ListSessionsReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ListSessionsReply, request_id, root);
    }

    /// Encodes the reply to `ForgetSession`.
    pub fn forget_session_reply(&mut self, out: &mut Vec<u8>, request_id: u64, was_known: bool, version: NameVersion) {
        let args = fb::ForgetSessionReplyArgs { was_known, version: version.0 };
        let root = fb::ForgetSessionReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ForgetSessionReply, request_id, root);
    }

    /// Encodes the reply to `Resolve`.
    pub fn resolve_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &ResolveReply) {
        let part = |part: &super::ResolvedPart| {
            let index = part.applied_index.0;
            let shard = part.shard.0;
            let first = part.first_position;
            fb::ResolvedPart::new(index, shard, first, part.increments, part.overflowed, part.resolution as u8, 0, 0, 0)
        };
        let parts = self.builder.create_vector_from_iter(reply.parts.iter().map(part));
        let root = fb::ResolveReply::create(&mut self.builder, &fb::ResolveReplyArgs { parts: Some(parts) });
        self.finish(out, FrameKind::ResolveReply, request_id, root);
    }

    /// Encodes the reply to `Scan`.
    pub fn scan_reply(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &ScanReply) {
        let args = fb::ScanReplyArgs {
            shard: reply.shard.0,
            applied_index: reply.applied_index.0,
            cursor: reply.cursor,
            keys_total: reply.keys_total,
            deadlines: create_deadlines(&mut self.builder, &reply.deadlines),
            last: reply.last,
            keys: Some(create_bytes(&mut self.builder, &reply.keys.bytes)),
            key_ends: Some(self.builder.create_vector(&reply.keys.ends)),
            counts: Some(self.builder.create_vector(&reply.counts)),
        };
        let root = fb::ScanReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ScanReply, request_id, root);
    }

    fn parts(&mut self, parts: &[Part]) -> Column<fb::Part> {
        let parts = parts
            .iter()
            .map(|part| fb::Part::new(part.shard.0, part.keys, part.applied_index.0, part.first_position, 0));
        Some(self.builder.create_vector_from_iter(parts))
    }

    /// A column that is left out if it is empty.
    fn column<T: Push>(&mut self, elements: &[T]) -> Column<T::Output> {
        (!elements.is_empty()).then(|| self.builder.create_vector(elements))
    }

    fn cluster_id(&mut self, id: ClusterId) -> Column<u8> {
        Some(self.builder.create_vector(&id.0.to_le_bytes()))
    }

    pub(super) fn finish<T>(&mut self, out: &mut Vec<u8>, kind: FrameKind, request_id: u64, root: WIPOffset<T>) {
        self.builder.finish_minimal(root);
        push_frame(out, kind, request_id, self.builder.finished_data());
        self.builder.reset();
        self.scope = Scope::default();
        self.ignores_limits = false;
    }
}

pub(super) fn session_stamp(stamp: &SessionStamp) -> fb::SessionStamp {
    let SessionStamp { credentials, sequence, acked_up_to } = stamp;
    let (low, high) = words(credentials.token.0);
    fb::SessionStamp::new(credentials.session.0, low, high, sequence.0, acked_up_to.0, credentials.epoch.0, 0)
}

fn totals(totals: Totals) -> fb::Totals {
    let (low, high) = totals.sum_words();
    fb::Totals::new(totals.keys, low, high)
}

/// What only [`Encoder::tracked_increment`] sets in a batch of increments.
#[derive(Clone, Copy, Default)]
struct Tracking {
    /// The digest of all input up to this batch; 0 if the session does not track its input.
    input_digest: u64,
    /// Whether counts may leave the bounds of the namespace.
    unbounded: bool,
}

/// 128 bits as two words, the low one first.
pub(super) fn words(bits: u128) -> (u64, u64) {
    (bits as u64, (bits >> 64) as u64)
}
