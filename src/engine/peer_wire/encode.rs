//! Encodes messages between stores as whole frames.

#![allow(clippy::needless_pass_by_value, reason = "arguments of tables are filled in by one after another")]

use super::{PEER_VERSION, PeerHello, PeerWelcome, fb};
use crate::sessions::registry::Registered;
use crate::sessions::window::RequestOutcome;
use crate::store::part::ShardQueries;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, RequestClass, Ticket};
use crate::store::peer::PeerMessage;
use crate::store::peer::handshake::RefusalKind;
use crate::store::peer::starts::Start;
use dkc_cluster::codec::Encode;
use dkc_raft::heartbeats::Beat;
use dkc_raft::snapshot_transfer::CheckpointId;
use dkc_raft::{Chunk, Entry, Envelope, Message};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{EntryId, Lsn, ReplicaId, Revision, SessionId, ShardId, Term};
use dkc_types::keys::PackedKeys;
use dkc_types::location::StoreLocation;
use dkc_types::namespace::Scope;
use dkc_types::namespace::{PartScope, Periods};
use dkc_types::ranking::{Anchor, RankQuery, TieOrder};
use dkc_types::session::{InputProgress, RequestSeq};
use dkc_wire::calls::Payload;
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::client::{ScanReply, ScanRequest, SessionList};
use dkc_wire::frame::{FrameKind, push_frame};
use dkc_wire::payload::{create_bytes, create_deadlines, truncate_text};
use flatbuffers::{FlatBufferBuilder, Vector, WIPOffset};

/// Encodes frames for other stores. Its memory is reused for the next frame. Each method appends one frame to `out`.
#[derive(Default)]
pub struct Encoder {
    builder: FlatBufferBuilder<'static>,
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

type Bytes = Option<WIPOffset<Vector<'static, u8>>>;

impl Encoder {
    /// The first frame of a store that connects.
    pub fn hello(&mut self, out: &mut Vec<u8>, hello: &PeerHello) {
        self.first_frame(out, FrameKind::PeerHello, hello);
    }

    /// The first frame of a store that connects through a relay.
    pub fn relay(&mut self, out: &mut Vec<u8>, hello: &PeerHello) {
        self.first_frame(out, FrameKind::PeerRelay, hello);
    }

    /// Checks that a relayed connection still reaches the other store.
    pub fn ping(&mut self, out: &mut Vec<u8>) {
        push_frame(out, FrameKind::PeerPing, 0, &[]);
    }

    /// The reply to a ping.
    pub fn pong(&mut self, out: &mut Vec<u8>) {
        push_frame(out, FrameKind::PeerPong, 0, &[]);
    }

    fn first_frame(&mut self, out: &mut Vec<u8>, kind: FrameKind, hello: &PeerHello) {
        let args = fb::PeerHelloArgs {
            protocol_min: hello.protocol_min,
            protocol_max: hello.protocol_max,
            cluster_id: Some(self.builder.create_vector(&hello.cluster.0.to_le_bytes())),
            from: Some(&location(hello.from)),
            to: Some(&location(hello.to)),
            incarnation: hello.incarnation,
            map_digest: hello.map_digest,
            level: hello.level.0,
            start: Some(&start(hello.start)),
            remembered: Some(&start(hello.remembered)),
            remembered_incarnation: hello.remembered_incarnation,
        };
        let root = fb::PeerHello::create(&mut self.builder, &args);
        self.finish(out, kind, root);
    }

    /// Accepts a connection.
    pub fn welcome(&mut self, out: &mut Vec<u8>, welcome: &PeerWelcome) {
        let args = fb::PeerWelcomeArgs {
            protocol: PEER_VERSION,
            incarnation: welcome.incarnation,
            level: welcome.level.0,
            start: Some(&start(welcome.start)),
            remembered: Some(&start(welcome.remembered)),
            revision: welcome.revision.0,
        };
        let root = fb::PeerWelcome::create(&mut self.builder, &args);
        self.finish(out, FrameKind::PeerWelcome, root);
    }

    /// Refuses a connection.
    pub fn refusal(&mut self, out: &mut Vec<u8>, kind: RefusalKind, text: &str) {
        let (code, kind) = match kind {
            RefusalKind::Permanent => (ErrorCode::Unsupported, fb::RefusalKind::ByCode),
            RefusalKind::Temporary => (ErrorCode::Unavailable, fb::RefusalKind::ByCode),
            RefusalKind::Removed => (ErrorCode::NodeRemoved, fb::RefusalKind::ByCode),
            RefusalKind::Duplicate => (ErrorCode::Unavailable, fb::RefusalKind::Duplicate),
            RefusalKind::TlsRequired => (ErrorCode::Unsupported, fb::RefusalKind::TlsRequired),
        };
        let text = Some(self.builder.create_string(truncate_text(text)));
        let args = fb::PeerRefusalArgs { code: fb::ErrorCode(code as u8), text, kind };
        let root = fb::PeerRefusal::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Error, root);
    }

    /// A message to a store.
    pub fn message(&mut self, out: &mut Vec<u8>, message: &PeerMessage) {
        self.message_with_durable(out, message, Lsn(0));
    }

    /// Like [`Encoder::message`]. Heartbeats also carry the position up to which the sender's log is durable.
    pub fn message_with_durable(&mut self, out: &mut Vec<u8>, message: &PeerMessage, durable: Lsn) {
        let note = match message {
            // These two have frame kinds of their own.
            PeerMessage::Raft(envelope) => return self.raft(out, envelope),
            PeerMessage::Heartbeats { beats, disk_full, memory_full, reached_quotas, backlog } => {
                let fields = fb::BeatsArgs {
                    disk_full: *disk_full,
                    durable: durable.0,
                    memory_full: *memory_full,
                    backlog_bytes: backlog.bytes,
                    backlog_bytes_max: backlog.bytes_max,
                    ..Default::default()
                };
                return self.beats(out, beats, reached_quotas, fields);
            }

            // All other messages share one table, the *note*.
            PeerMessage::SessionsExpired(mark) => {
                fb::PeerNoteArgs { kind: fb::NoteKind::SessionMark, session_mark: mark.0, ..Default::default() }
            }
            PeerMessage::MembershipQuery { shard, replica } => replica_note(fb::NoteKind::Belongs, *shard, *replica),
            PeerMessage::Removed { shard, replica } => replica_note(fb::NoteKind::Removed, *shard, *replica),
            PeerMessage::SessionsEnded(ranges) => {
                let firsts = ranges.iter().map(|(first, _)| first.0);
                let firsts = Some(self.builder.create_vector_from_iter(firsts));
                let lasts = Some(self.builder.create_vector_from_iter(ranges.iter().map(|(_, last)| last.0)));
                let kind = fb::NoteKind::SessionsEnded;
                fb::PeerNoteArgs { kind, ended_firsts: firsts, ended_lasts: lasts, ..Default::default() }
            }
            PeerMessage::Leads { shard, term } => {
                fb::PeerNoteArgs { kind: fb::NoteKind::Leads, shard: shard.0, term: term.0, ..Default::default() }
            }
            PeerMessage::Checksum { shard, replica, index, checksum } => fb::PeerNoteArgs {
                index: index.0,
                checksum: *checksum,
                ..replica_note(fb::NoteKind::Checksum, *shard, *replica)
            },
            PeerMessage::Control(message) => {
                let content = Some(self.builder.create_vector(&message.encode()));
                fb::PeerNoteArgs { kind: fb::NoteKind::Control, content, ..Default::default() }
            }
        };

        let root = fb::PeerNote::create(&mut self.builder, &note);
        self.finish(out, FrameKind::PeerNote, root);
    }

    /// A Raft message. All kinds share one table, so the meaning of a field such as `index` depends on the kind.
    fn raft(&mut self, out: &mut Vec<u8>, envelope: &Envelope) {
        let kind = |kind| fb::RaftMessageArgs { kind, ..Default::default() };
        // Every message that names a log entry has it in the same field of the table.
        let (mut fields, at) = match &envelope.message {
            Message::PreVoteRequest { campaign, last } => {
                (fb::RaftMessageArgs { campaign: campaign.0, ..kind(fb::RaftKind::PreVoteRequest) }, Some(*last))
            }
            Message::PreVoteReply { campaign, granted } => {
                let fields = kind(fb::RaftKind::PreVoteReply);
                (fb::RaftMessageArgs { campaign: campaign.0, granted: *granted, ..fields }, None)
            }
            Message::VoteRequest { last, transfer } => {
                (fb::RaftMessageArgs { transfer: *transfer, ..kind(fb::RaftKind::VoteRequest) }, Some(*last))
            }
            Message::VoteReply { granted } => {
                (fb::RaftMessageArgs { granted: *granted, ..kind(fb::RaftKind::VoteReply) }, None)
            }

            Message::Append { number, previous, commit, entries } => {
                let fields = self.entries(entries);
                (fb::RaftMessageArgs { number: number.0, index: commit.0, ..fields }, Some(*previous))
            }
            Message::Appended { matched } => {
                (fb::RaftMessageArgs { index: matched.0, ..kind(fb::RaftKind::Appended) }, None)
            }
            Message::Rejected { number, previous, hint, last } => {
                let fields = kind(fb::RaftKind::Rejected);
                let number = number.0;
                let previous = previous.0;
                let index = last.0;
                (fb::RaftMessageArgs { number, previous, index, ..fields }, Some(*hint))
            }

            // A heartbeat that is not sent together with others.
            Message::Heartbeat { .. } | Message::HeartbeatReply { .. } => {
                return self.beats(out, Beat::of(envelope).as_slice(), &[], fb::BeatsArgs::default());
            }
            Message::StaleTerm => (kind(fb::RaftKind::TermIsOver), None),

            Message::Chunk(chunk) => {
                let fields = fb::RaftMessageArgs { chunk: Some(self.chunk(chunk)), ..kind(fb::RaftKind::Chunk) };
                (with_checkpoint(fields, chunk.checkpoint, chunk.offset), None)
            }
            Message::ChunkReply { checkpoint, wanted, is_bad, window_bytes } => {
                let fields =
                    fb::RaftMessageArgs { granted: *is_bad, number: *window_bytes, ..kind(fb::RaftKind::ChunkReply) };
                (with_checkpoint(fields, *checkpoint, *wanted), None)
            }

            Message::TimeoutNow { last, round } => {
                (fb::RaftMessageArgs { number: round.0, ..kind(fb::RaftKind::TimeoutNow) }, Some(*last))
            }

            Message::ReadRequest { number } => {
                (fb::RaftMessageArgs { number: number.0, ..kind(fb::RaftKind::ReadRequest) }, None)
            }
            Message::ReadReply { number, index } => {
                let granted = index.is_some();
                let index = index.unwrap_or_default().0;
                (fb::RaftMessageArgs { number: number.0, granted, index, ..kind(fb::RaftKind::ReadReply) }, None)
            }
        };

        let at = at.map(entry_id);
        fields.point = at.as_ref();
        let Envelope { shard: ShardId(shard), from: ReplicaId(from), to: ReplicaId(to), term: Term(term), .. } =
            *envelope;
        let args = fb::RaftMessageArgs { shard, from, to, term, ..fields };
        let root = fb::RaftMessage::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Raft, root);
    }

    /// The entries of an append as columns: all payloads in a row, where each ends, and the terms.
    fn entries(&mut self, entries: &[Entry]) -> fb::RaftMessageArgs<'static> {
        let kind = fb::RaftKind::Append;
        let (payloads, entry_ends) = match entries {
            [] => return fb::RaftMessageArgs { kind, ..Default::default() },
            [one] => {
                (create_bytes(&mut self.builder, &one.payload), self.builder.create_vector(&[one.payload.len() as u32]))
            }
            _ => {
                let joined: Vec<&[u8]> = entries.iter().map(|entry| entry.payload.as_slice()).collect();
                let ends = joined.iter().scan(0, |end, payload| {
                    *end += payload.len() as u32;
                    Some(*end)
                });
                let ends: Vec<u32> = ends.collect();
                (create_bytes(&mut self.builder, &joined.concat()), self.builder.create_vector(&ends))
            }
        };

        fb::RaftMessageArgs {
            kind,
            payloads: Some(payloads),
            entry_ends: Some(entry_ends),
            entry_terms: Some(self.builder.create_vector_from_iter(entries.iter().map(|entry| entry.term.0))),
            ..Default::default()
        }
    }

    fn chunk(&mut self, chunk: &Chunk) -> WIPOffset<fb::Chunk<'static>> {
        let args = fb::ChunkArgs {
            from: Some(&entry_id(chunk.from)),
            to: Some(&entry_id(chunk.to)),
            configuration_index: chunk.configuration.0.0,
            configuration: self.bytes(&chunk.configuration.1.encode()),
            total: chunk.total,
            bytes: self.bytes(&chunk.bytes),
        };
        fb::Chunk::create(&mut self.builder, &args)
    }

    fn beats(
        &mut self,
        out: &mut Vec<u8>,
        beats: &[Beat],
        reached_quotas: &[Revision],
        fields: fb::BeatsArgs<'static>,
    ) {
        let beat = |beat: &Beat| {
            fb::Beat::new(
                beat.from.0,
                beat.to.0,
                beat.term.0,
                beat.round.0,
                beat.index.0,
                beat.shard.0,
                beat.is_reply.into(),
                beat.is_idle.into(),
                0,
            )
        };

        let questions = self.builder.create_vector_from_iter(beats.iter().map(|beat| beat.question.0));
        let beats = self.builder.create_vector_from_iter(beats.iter().map(beat));
        let revisions = reached_quotas.iter().map(|revision| revision.0);
        let reached_quotas = (!reached_quotas.is_empty()).then(|| self.builder.create_vector_from_iter(revisions));
        let args = fb::BeatsArgs { beats: Some(beats), questions: Some(questions), reached_quotas, ..fields };
        let root = fb::Beats::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Beats, root);
    }

    /// A part of a client's request. The frame leaves out the ticket's origin: that is the store that has connected.
    pub fn part(&mut self, out: &mut Vec<u8>, part: &PartRequest) {
        let PartRequest { ticket: Ticket { slot, generation, part, .. }, shard, ref body, class } = *part;
        let body = Some(self.body(body));
        let (request_class, wait_micros) = match class {
            RequestClass::Light => (fb::RequestClass::Light, 0),
            RequestClass::Bulk { wait_micros } => (fb::RequestClass::Bulk, wait_micros),
        };
        let args = fb::PartRequestArgs { slot, generation, part, shard: shard.0, body, request_class, wait_micros };
        let root = fb::PartRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::Part, root);
    }

    /// What a part asks of its shard. A *part* is the share of a client's request that goes to one shard. All kinds
    /// share one table, and each sets only the fields that it needs.
    fn body(&mut self, body: &PartBody) -> WIPOffset<fb::PartBody<'static>> {
        let kind = |kind| fb::PartBodyArgs { kind, ..Default::default() };
        // The stamp is a request's session and number. The table's arguments borrow it, so it has to outlive the match.
        let mut stamp = None;
        let scope = if let PartBody::Scoped(scope, _) = body { *scope } else { PartScope::DEFAULT };

        let fields = match body.unscoped() {
            PartBody::Increment { count, encoded, want_values, stamp: own } => {
                stamp = own.as_ref().map(part_stamp);
                let fields = kind(fb::PartKind::Increment);
                fb::PartBodyArgs { count: *count, bytes: self.bytes(encoded), want_values: *want_values, ..fields }
            }

            // Sessions.
            PartBody::Attach { session, epoch } => {
                fb::PartBodyArgs { session: session.0, epoch: epoch.0, ..kind(fb::PartKind::Attach) }
            }
            PartBody::Resolve(own) => {
                stamp = Some(part_stamp(own));
                kind(fb::PartKind::Resolve)
            }
            PartBody::OpenSession { name, opening, tracks_input } => {
                let bytes = self.bytes(name);
                let opening = opening.0;
                let tracks_input = *tracks_input;
                fb::PartBodyArgs { bytes, opening, tracks_input, ..kind(fb::PartKind::OpenSession) }
            }
            PartBody::CloseSession { session, epoch, progress, input } => {
                let InputProgress { digest, is_complete } = input.unwrap_or_default();
                fb::PartBodyArgs {
                    session: session.0,
                    epoch: epoch.0,
                    progress: progress.0,
                    tracks_input: input.is_some(),
                    input_digest: digest,
                    input_complete: is_complete,
                    ..kind(fb::PartKind::CloseSession)
                }
            }
            PartBody::ForgetSession { name, version } => {
                fb::PartBodyArgs { bytes: self.bytes(name), version: version.0, ..kind(fb::PartKind::ForgetSession) }
            }
            PartBody::ListSessions { after, limit } => {
                fb::PartBodyArgs { bytes: self.bytes(after), count: *limit, ..kind(fb::PartKind::ListSessions) }
            }

            // Reads of counters.
            PartBody::Get { keys, reading, earlier } => fb::PartBodyArgs {
                earlier: (!earlier.is_empty()).then(|| self.builder.create_vector(earlier)),
                bytes: self.bytes(&keys.bytes),
                key_ends: Some(self.builder.create_vector(&keys.ends)),
                local: *reading == ReadConsistency::Local,
                ..kind(fb::PartKind::Get)
            },
            PartBody::Lookup { keys, digests } => fb::PartBodyArgs {
                bytes: self.bytes(&keys.bytes),
                key_ends: Some(self.builder.create_vector(&keys.ends)),
                digests: self.bytes(&digests.iter().flat_map(|digest| digest.0).collect::<Vec<_>>()),
                ..kind(fb::PartKind::Lookup)
            },
            PartBody::TopK { k, reading, floor, ties } => fb::PartBodyArgs {
                count: *k,
                local: *reading == ReadConsistency::Local,
                floor: *floor,
                descending_ties: *ties == TieOrder::Descending,
                ..kind(fb::PartKind::TopK)
            },
            PartBody::TopRecent { k, from, reading } => fb::PartBodyArgs {
                count: *k,
                from_second: from.0,
                local: *reading == ReadConsistency::Local,
                ..kind(fb::PartKind::TopRecent)
            },
            &PartBody::Scan(ScanRequest { scan, piece, cursor, .. }, ref prefix) => {
                let bytes = if prefix.is_empty() { None } else { self.bytes(prefix) };
                fb::PartBodyArgs { scan, piece, cursor, bytes, ..kind(fb::PartKind::Scan) }
            }
            PartBody::Rank(query) => self.rank_query(query),
            PartBody::Rankings(list) => self.shard_queries(list),
            PartBody::Prefix { prefix, bytes_max } => {
                fb::PartBodyArgs { bytes: self.bytes(prefix), count: *bytes_max, ..kind(fb::PartKind::Prefix) }
            }

            // Format levels, the cluster, namespaces and control calls.
            PartBody::AskLevel(level) => fb::PartBodyArgs { level: level.0, ..kind(fb::PartKind::AskLevel) },
            PartBody::AdoptLevel(level) => fb::PartBodyArgs { level: level.0, ..kind(fb::PartKind::AdoptLevel) },
            PartBody::RaiseLevel(level) => fb::PartBodyArgs { level: level.0, ..kind(fb::PartKind::RaiseLevel) },
            PartBody::DescribeCluster => kind(fb::PartKind::DescribeCluster),
            PartBody::ChangeCluster(change) => {
                fb::PartBodyArgs { bytes: self.bytes(&change.encode()), ..kind(fb::PartKind::ChangeCluster) }
            }
            PartBody::ListNamespaces { known } => {
                fb::PartBodyArgs { version: known.0, ..kind(fb::PartKind::ListNamespaces) }
            }
            PartBody::LearnNamespaces(list) => {
                fb::PartBodyArgs { bytes: self.bytes(&list.encode()), ..kind(fb::PartKind::LearnNamespaces) }
            }
            PartBody::Call(call) => {
                fb::PartBodyArgs { bytes: self.bytes(&Payload::encode(&**call)), ..kind(fb::PartKind::Call) }
            }

            PartBody::Scoped(..) => unreachable!("only reads of counters have a scope"),
            PartBody::Status(_) => unreachable!("a gateway asks only the stores of its own node for their state"),
        };

        let (period_seconds, periods_kept) = Periods::numbers(scope.periods);
        let args = fb::PartBodyArgs {
            stamp: stamp.as_ref(),
            namespace: scope.namespace.0,
            period_seconds,
            periods_kept,
            period: scope.period,
            metering: scope.metering as u8,
            is_one_shard: scope.is_one_shard,
            ..fields
        };
        fb::PartBody::create(&mut self.builder, &args)
    }

    fn rank_query<'a>(&mut self, query: &RankQuery) -> fb::PartBodyArgs<'a> {
        let descending_ties = query.ties == TieOrder::Descending;
        let fields =
            fb::PartBodyArgs { kind: fb::PartKind::Rank, count: query.after, descending_ties, ..Default::default() };
        match &query.anchor {
            Anchor::Offset(offset) => fb::PartBodyArgs { offset: *offset, ..fields },
            Anchor::Pair(count, key) => {
                fb::PartBodyArgs { bytes: self.bytes(key), anchor_count: Some(*count), ..fields }
            }
            Anchor::Key(key) => fb::PartBodyArgs { bytes: self.bytes(key), ..fields },
        }
    }

    fn shard_queries(&mut self, ShardQueries { ties, queries }: &ShardQueries) -> fb::PartBodyArgs<'static> {
        let tables = queries.iter().map(|(scope, _)| {
            let (period_seconds, periods_kept) = Periods::numbers(scope.periods);
            fb::QueryTable::new(scope.period, scope.namespace.0, period_seconds, periods_kept, scope.metering as u8)
        });
        let tables = Some(self.builder.create_vector_from_iter(tables));
        let flags = queries.iter().map(|(scope, _)| scope.is_one_shard);
        let one_shard_tables = flags.clone().any(|flag| flag).then(|| self.builder.create_vector_from_iter(flags));
        let queries = queries.iter().map(|(_, wanted)| (Scope::default(), wanted.clone())).collect();
        let bytes = self.bytes(&Payload::encode(&ReadRankings { ties: *ties, queries }));
        fb::PartBodyArgs { kind: fb::PartKind::Rankings, bytes, tables, one_shard_tables, ..Default::default() }
    }

    /// The answer to a part.
    pub fn reply(&mut self, out: &mut Vec<u8>, reply: &PartReply) {
        let PartReply { ticket: Ticket { slot, generation, part, .. }, shard, ref body } = *reply;
        let mut leader_at = None;
        let fields = match body {
            PartResult::Redirect { leader, members, body } => {
                leader_at = leader.map(location);
                let members = self.builder.create_vector_from_iter(members.iter().map(|member| location(*member)));
                let members = Some(members);
                let body = Some(self.body(body));
                fb::PartReplyArgs { kind: fb::AnswerKind::Elsewhere, members, body, ..Default::default() }
            }
            PartResult::Split { body } => {
                fb::PartReplyArgs { kind: fb::AnswerKind::Split, body: Some(self.body(body)), ..Default::default() }
            }
            other => self.answer(other),
        };

        let totals = if let PartResult::Top { totals, .. } = body { Some(*totals) } else { None };
        let totals = totals.map(|totals| {
            let (low, high) = totals.sum_words();
            fb::Totals::new(totals.keys, low, high)
        });

        let leader = leader_at.as_ref();
        let totals = totals.as_ref();
        let args = fb::PartReplyArgs { slot, generation, part, shard: shard.0, leader, totals, ..fields };
        let root = fb::PartReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::PartReply, root);
    }

    /// The fields for the result of a part. All kinds share one table, and each sets only the fields that it needs.
    fn answer(&mut self, answer: &PartResult) -> fb::PartReplyArgs<'static> {
        let kind = |kind| fb::PartReplyArgs { kind, ..Default::default() };
        match answer {
            PartResult::Incremented { index, first_position, refused, values, limit } => fb::PartReplyArgs {
                numbers: limit.map(|limit| self.builder.create_vector(&limit.numbers().map(|number| number as u64))),
                index: index.0,
                first_position: *first_position,
                overflowed: (!refused.is_empty()).then(|| self.builder.create_vector(refused)),
                counts: (!values.is_empty()).then(|| self.builder.create_vector(values)),
                ..kind(fb::AnswerKind::Incremented)
            },
            PartResult::Counts { index, age_micros, counts, deadlines, time } => {
                let found = counts.iter().map(|count| u8::from(count.is_some()));
                let counts = counts.iter().map(|count| count.unwrap_or_default());
                fb::PartReplyArgs {
                    index: index.0,
                    age_micros: *age_micros,
                    counts: Some(self.builder.create_vector_from_iter(counts)),
                    found: Some(self.builder.create_vector_from_iter(found)),
                    deadlines: create_deadlines(&mut self.builder, deadlines),
                    time: time.0,
                    ..kind(fb::AnswerKind::Counts)
                }
            }
            PartResult::Top {
                index,
                age_micros,
                keys,
                counts,
                exhausted,
                totals: _,
                expiring,
                window,
                highest_due,
            } => {
                let fields = self.listed(keys, counts);
                let errors = window.as_ref().map(|window| self.builder.create_vector(&window.errors));
                fb::PartReplyArgs {
                    kind: fb::AnswerKind::Top,
                    index: index.0,
                    age_micros: *age_micros,
                    last: *exhausted,
                    errors,
                    unlisted_max: window.as_ref().map_or(0, |window| window.unlisted_max),
                    since: window.as_ref().map_or(0, |window| window.since.0),
                    expiring: *expiring,
                    highest_due: *highest_due,
                    ..fields
                }
            }

            PartResult::Attached { index, attachment } => fb::PartReplyArgs {
                index: index.0,
                floor: attachment.floor.0,
                reached: attachment.reached.0,
                input_digest: attachment.digest,
                fenced: attachment.fenced.0,
                ..kind(fb::AnswerKind::Attached)
            },
            PartResult::Resolved(fate) => resolved(fate, kind(fb::AnswerKind::Resolved)),
            PartResult::Registered(fields) => registered(fields, kind(fb::AnswerKind::Registered)),

            PartResult::Scanned(ScanReply {
                applied_index, cursor, keys_total, last, keys, counts, deadlines, ..
            }) => {
                let deadlines = create_deadlines(&mut self.builder, deadlines);
                let fields = fb::PartReplyArgs { deadlines, ..self.listed(keys, counts) };
                fb::PartReplyArgs {
                    kind: fb::AnswerKind::Scanned,
                    index: applied_index.0,
                    cursor: *cursor,
                    keys_total: *keys_total,
                    last: *last,
                    ..fields
                }
            }
            PartResult::Ranked(window) => fb::PartReplyArgs {
                kind: fb::AnswerKind::Ranked,
                preceding: window.preceding,
                keys_total: window.total,
                anchor_count: window.count,
                ..self.listed(&window.keys, &window.counts)
            },
            PartResult::Rankings(list) => self.content(fb::AnswerKind::Rankings, &Payload::encode(list)),
            PartResult::Matches(None) => kind(fb::AnswerKind::Matches),
            PartResult::Matches(Some(rows)) => {
                let deadlines = create_deadlines(&mut self.builder, &rows.deadlines);
                let fields = self.listed(&rows.keys, &rows.counts);
                fb::PartReplyArgs { kind: fb::AnswerKind::Matches, last: true, deadlines, ..fields }
            }
            PartResult::Sessions(list) => self.sessions(list),
            PartResult::Refused { code } => refused(*code),

            // Format levels, namespaces, the cluster and control calls.
            PartResult::Level(level) => fb::PartReplyArgs { level: level.0, ..kind(fb::AnswerKind::Level) },
            PartResult::Namespaces(namespaces) => self.content(fb::AnswerKind::Namespaces, &namespaces.encode()),
            PartResult::NamespacesLearned => kind(fb::AnswerKind::NamespacesLearned),
            PartResult::Cluster(status) => self.content(fb::AnswerKind::Cluster, &status.encode()),
            PartResult::ClusterChanged { node, state } => {
                fb::PartReplyArgs { node: node.0, ..self.content(fb::AnswerKind::ClusterChanged, state) }
            }
            PartResult::ChangeRefused(why) => {
                self.content(fb::AnswerKind::ChangeRefused, truncate_text(why).as_bytes())
            }
            PartResult::Called(reply) => self.content(fb::AnswerKind::Called, reply),
            PartResult::CallRefused { code, text } => {
                let fields = self.content(fb::AnswerKind::CallRefused, truncate_text(text).as_bytes());
                fb::PartReplyArgs { code: fb::ErrorCode(*code as u8), ..fields }
            }

            // Other nodes never ask for a status; `reply` encodes the parts that come back.
            PartResult::Status(..) | PartResult::Redirect { .. } | PartResult::Split { .. } => {
                refused(ErrorCode::Unsupported)
            }
        }
    }

    /// A list of named sessions. `numbers` has three for each name, and then the open sessions and their limit.
    fn sessions(&mut self, list: &SessionList) -> fb::PartReplyArgs<'static> {
        let mut names = PackedKeys::default();
        let mut numbers = Vec::with_capacity(3 * list.names.len() + 2);
        for one in &list.names {
            names.push(&one.name);
            numbers.extend([one.progress.0, one.state as u64, one.age_micros]);
        }
        numbers.extend([list.open, list.open_max]);
        fb::PartReplyArgs {
            kind: fb::AnswerKind::Sessions,
            keys: self.bytes(&names.bytes),
            key_ends: Some(self.builder.create_vector(&names.ends)),
            numbers: Some(self.builder.create_vector(&numbers)),
            last: list.last,
            ..Default::default()
        }
    }

    fn listed(&mut self, keys: &PackedKeys, counts: &[i64]) -> fb::PartReplyArgs<'static> {
        fb::PartReplyArgs {
            keys: self.bytes(&keys.bytes),
            key_ends: Some(self.builder.create_vector(&keys.ends)),
            counts: Some(self.builder.create_vector(counts)),
            ..Default::default()
        }
    }

    fn content(&mut self, kind: fb::AnswerKind, content: &[u8]) -> fb::PartReplyArgs<'static> {
        fb::PartReplyArgs { kind, content: self.bytes(content), ..Default::default() }
    }

    fn bytes(&mut self, bytes: &[u8]) -> Bytes {
        Some(self.builder.create_vector(bytes))
    }

    fn finish<T>(&mut self, out: &mut Vec<u8>, kind: FrameKind, root: WIPOffset<T>) {
        self.builder.finish_minimal(root);
        push_frame(out, kind, 0, self.builder.finished_data());
        self.builder.reset();
    }
}

fn location(place: StoreLocation) -> fb::Place {
    fb::Place::new(place.node.0, place.store.0, 0, 0)
}

fn entry_id(point: EntryId) -> fb::Point {
    fb::Point::new(point.index.0, point.term.0)
}

fn start(start: Start) -> fb::Start {
    fb::Start::new(start.number, start.id, start.position.0)
}

fn replica_note(kind: fb::NoteKind, shard: ShardId, replica: ReplicaId) -> fb::PeerNoteArgs<'static> {
    fb::PeerNoteArgs { kind, shard: shard.0, replica: replica.0, ..Default::default() }
}

fn with_checkpoint(fields: fb::RaftMessageArgs<'_>, checkpoint: CheckpointId, offset: u64) -> fb::RaftMessageArgs<'_> {
    let checkpoint_maker = checkpoint.maker.0;
    let checkpoint_number = checkpoint.number.0;
    fb::RaftMessageArgs { checkpoint_maker, checkpoint_number, offset, ..fields }
}

fn part_stamp(stamp: &RequestSeq) -> fb::PartStamp {
    let &RequestSeq { session: SessionId(session), epoch, sequence, acked_up_to } = stamp;
    fb::PartStamp::new(session, sequence.0, acked_up_to.0, epoch.0, 0)
}

fn refused(code: ErrorCode) -> fb::PartReplyArgs<'static> {
    fb::PartReplyArgs { kind: fb::AnswerKind::Refused, code: fb::ErrorCode(code as u8), ..Default::default() }
}

fn resolved(fate: &RequestOutcome, fields: fb::PartReplyArgs<'static>) -> fb::PartReplyArgs<'static> {
    match *fate {
        RequestOutcome::Applied { index, first_position, increments, refused } => {
            let fate = fb::FateKind::Applied;
            let index = index.0;
            let overflows = refused;
            fb::PartReplyArgs { fate, index, first_position, increments, overflows, ..fields }
        }
        RequestOutcome::Fenced(index) => fb::PartReplyArgs { fate: fb::FateKind::Fenced, index: index.0, ..fields },
        RequestOutcome::Forgotten => fb::PartReplyArgs { fate: fb::FateKind::Forgotten, ..fields },
    }
}

/// Adds the answer of the session registry to `fields`.
fn registered(registered: &Registered, fields: fb::PartReplyArgs<'static>) -> fb::PartReplyArgs<'static> {
    let kind = match *registered {
        Registered::Opened { session, epoch, progress, resumed, input } => {
            return fb::PartReplyArgs {
                registered: fb::RegisteredKind::Opened,
                session: session.0,
                epoch: epoch.0,
                progress: progress.0,
                resumed,
                tracks_input: input.is_some(),
                input_digest: input.unwrap_or_default().digest,
                ..fields
            };
        }
        Registered::Complete { progress, digest } => {
            let registered = fb::RegisteredKind::Complete;
            let progress = progress.0;
            return fb::PartReplyArgs { registered, progress, input_digest: digest, ..fields };
        }
        Registered::Forgotten { was_known } => {
            return fb::PartReplyArgs { registered: fb::RegisteredKind::Forgotten, was_known, ..fields };
        }
        Registered::NameVersion(version) => {
            let registered = fb::RegisteredKind::NameVersion;
            return fb::PartReplyArgs { registered, version: version.0, ..fields };
        }

        // These have nothing but their kind.
        Registered::NameChanged => fb::RegisteredKind::NameChanged,
        Registered::Closed => fb::RegisteredKind::Closed,
        Registered::Expired => fb::RegisteredKind::Expired,
        Registered::Taken => fb::RegisteredKind::Taken,
        Registered::InputTracked => fb::RegisteredKind::InputTracked,
    };
    fb::PartReplyArgs { registered: kind, ..fields }
}
