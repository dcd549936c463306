//! The protocol between stores: Raft messages, parts of client requests and their answers, as the flatbuffers of
//! `schema/peer.fbs`.
//!
//! Peers are trusted to be honest, because they decide together what is committed. But their bytes are checked like
//! those of any client. What [`decode`] returns can be passed to the engine as it is: columns have the same length,
//! numbers are small enough that adding to them cannot overflow, and increments for the log are valid increments.
//! [`Encoder`] writes what [`decode`] reads.

mod encode;
#[allow(clippy::all, deprecated, missing_docs, unreachable_pub, unsafe_op_in_unsafe_fn, unused)]
#[allow(clippy::undocumented_unsafe_blocks, clippy::needless_pass_by_value, clippy::semicolon_if_nothing_returned)]
#[rustfmt::skip]
mod generated;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::Arc;

use crate::peer_wire::generated::dkc::wire as fb;
use crate::sessions::ended::SessionRange;
use crate::sessions::registry::Registered;
use crate::sessions::window::{Attachment, RequestOutcome};
use crate::store::command::is_increment_part;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, RequestClass, ShardQueries, Ticket};
use crate::store::peer::handshake::RefusalKind;
use crate::store::peer::starts::Start;
use crate::store::peer::{BacklogReport, PeerMessage};
use dkc_cluster::codec::Encode;
use dkc_cluster::control::ControlMessage;
use dkc_raft::configuration::Configuration;
use dkc_raft::heartbeats::Beat;
use dkc_raft::snapshot_transfer::CheckpointId;
use dkc_raft::{Chunk, Entry, Envelope, Message};
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::event::EventDigest;
use dkc_types::ids::{
    AppendNumber, CheckpointNumber, EntryId, FormatLevel, Index, Lsn, NameVersion, NamespaceId, NodeId, NodeNumber,
    OpeningId, ReadNumber, ReplicaId, Revision, Round, Sequence, SessionEpoch, SessionId, ShardId, StoreId, Term,
    UnixMillis, UnixSeconds,
};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    APPEND_ENTRIES_MAX, BATCH_KEYS_MAX, CLUSTER_STATE_BYTES_MAX, ERROR_TEXT_BYTES_MAX, GROUP_MEMBERS_MAX,
    HEARTBEATS_FRAME_MAX, KEY_BYTES_MAX, PART_WAIT_MICROS_MAX, PEER_FRAME_BYTES_MAX, PREFIX_SHARD_BYTES, QUOTAS_MAX,
    RANK_ROWS_MAX, SCAN_PIECE_KEYS_MAX, SESSION_NAME_BYTES_MAX, SESSION_RANGES_MAX, SESSIONS_LISTED_MAX, TOP_KEYS_MAX,
};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::{Limit, PartScope, Periods};
use dkc_types::ranking::{Anchor, PrefixRows, RankQuery, RankWindow, TieOrder};
use dkc_types::session::{InputProgress, NamedSession, NamedState, RequestSeq};
use dkc_types::totals::{TopWindow, Totals};
use dkc_wire::calls::rankings::{RankingList, ReadRankings};
use dkc_wire::calls::{AnyControl, Payload as _};
use dkc_wire::client::namespaces::decode_metering;
use dkc_wire::client::{ScanReply, ScanRequest, SessionList};
use dkc_wire::frame::FrameKind;
use dkc_wire::payload::{
    PayloadError, cluster_id, deadlines, elements, expect_length, integers, number, owned_keys, root,
};
use flatbuffers::Vector;

pub use crate::store::peer::handshake::{PEER_VERSION, PeerHello, PeerWelcome};
pub use encode::Encoder;

/// A frame between stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerFrame {
    /// Who connects.
    Hello(PeerHello),
    /// Who connects, and to which store of a third node the connection has to be relayed.
    Relay(PeerHello),
    /// Checks that a relayed connection still reaches the other store.
    Ping,
    /// The reply to a ping.
    Pong,
    /// The connection is accepted.
    Welcome(PeerWelcome),
    /// The connection is refused. The text says why, in one line.
    Refused(RefusalKind, String),
    /// The heartbeats of many groups, and the position up to which the sender's log is durable.
    Beats(PeerMessage, Lsn),
    /// Any other message to the store.
    Message(PeerMessage),
    /// A part of a client's request.
    Part(PartRequest),
    /// The answer to a part.
    Reply(PartReply),
}

/// Decodes the payload of a frame. `gateway_at` is the store whose gateway sends parts on this connection.
///
/// # Errors
/// What is wrong with the frame. The connection cannot be used any more.
pub fn decode(kind: u8, payload: &[u8], gateway_at: StoreLocation) -> Result<PeerFrame, PayloadError> {
    if payload.len() > PEER_FRAME_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a peer's frame", payload.len(), PEER_FRAME_BYTES_MAX));
    }

    // The second argument of `root` is how many tables the payload may have.
    match FrameKind::from_u8(kind) {
        Some(FrameKind::PeerHello) => hello(root(payload, 1)?).map(PeerFrame::Hello),
        Some(FrameKind::PeerRelay) => hello(root(payload, 1)?).map(PeerFrame::Relay),
        Some(FrameKind::PeerPing) => Ok(PeerFrame::Ping),
        Some(FrameKind::PeerPong) => Ok(PeerFrame::Pong),
        Some(FrameKind::PeerWelcome) => {
            let table: fb::PeerWelcome<'_> = root(payload, 1)?;
            Ok(PeerFrame::Welcome(PeerWelcome {
                incarnation: table.incarnation(),
                level: FormatLevel(table.level()),
                start: start(table.start())?,
                remembered: start(table.remembered())?,
                revision: Revision(number(table.revision())?),
            }))
        }
        Some(FrameKind::Error) => refusal(root(payload, 1)?),

        // Messages to the store.
        Some(FrameKind::Raft) => Ok(PeerFrame::Message(PeerMessage::Raft(raft(root(payload, 2)?)?))),
        Some(FrameKind::Beats) => {
            let table: fb::Beats<'_> = root(payload, 1)?;
            let said = PeerMessage::Heartbeats {
                beats: beats(table)?,
                disk_full: table.disk_full(),
                memory_full: table.memory_full(),
                reached_quotas: reached_quotas(table)?,
                backlog: BacklogReport { bytes: table.backlog_bytes(), bytes_max: table.backlog_bytes_max() },
            };
            Ok(PeerFrame::Beats(said, Lsn(number(table.durable())?)))
        }
        Some(FrameKind::PeerNote) => note(root(payload, 1)?).map(PeerFrame::Message),

        // Parts of clients' requests, and their answers. A ticket tells the gateway which request a part belongs to.
        Some(FrameKind::Part) => {
            let table: fb::PartRequest<'_> = root(payload, 2)?;
            let ticket =
                Ticket { origin: gateway_at, slot: table.slot(), generation: table.generation(), part: table.part() };
            let shard = ShardId(table.shard());
            let class = match table.request_class() {
                fb::RequestClass::Light => RequestClass::Light,
                _ => RequestClass::Bulk { wait_micros: table.wait_micros().min(PART_WAIT_MICROS_MAX as u32) },
            };
            Ok(PeerFrame::Part(PartRequest { ticket, shard, body: part(shard, table.body())?, class }))
        }
        Some(FrameKind::PartReply) => {
            let table: fb::PartReply<'_> = root(payload, 2)?;
            let ticket =
                Ticket { origin: gateway_at, slot: table.slot(), generation: table.generation(), part: table.part() };
            Ok(PeerFrame::Reply(PartReply { ticket, shard: ShardId(table.shard()), body: answer(table)? }))
        }

        _ => Err(PayloadError {
            code: ErrorCode::Unsupported,
            text: format!("frame kind {kind} is not part of the protocol between stores"),
        }),
    }
}

fn index(value: u64) -> Result<Index, PayloadError> {
    number(value).map(Index)
}

fn entry_id(point: Option<&fb::Point>) -> Result<EntryId, PayloadError> {
    let Some(point) = point else { return Ok(EntryId::default()) };
    Ok(EntryId { index: index(point.index())?, term: Term(number(point.term())?) })
}

fn location(place: &fb::Place) -> StoreLocation {
    StoreLocation { node: NodeId(place.node()), store: StoreId(place.store()) }
}

fn missing(what: &str) -> PayloadError {
    PayloadError::malformed(format!("{what} is missing"))
}

fn unknown(what: &str, number: u8) -> PayloadError {
    PayloadError { code: ErrorCode::Unsupported, text: format!("{what} has the unknown kind {number}") }
}

fn hello(table: fb::PeerHello<'_>) -> Result<PeerHello, PayloadError> {
    Ok(PeerHello {
        protocol_min: table.protocol_min(),
        protocol_max: table.protocol_max(),
        cluster: cluster_id(Some(table.cluster_id()))?,
        from: location(table.from()),
        to: location(table.to()),
        incarnation: table.incarnation(),
        map_digest: table.map_digest(),
        level: FormatLevel(table.level()),
        start: start(table.start())?,
        remembered: start(table.remembered())?,
        remembered_incarnation: table.remembered_incarnation(),
    })
}

fn refusal(table: fb::PeerRefusal<'_>) -> Result<PeerFrame, PayloadError> {
    let text = table.text().unwrap_or_default();
    if text.len() > ERROR_TEXT_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a refusal's text", text.len(), ERROR_TEXT_BYTES_MAX));
    }
    let kind = match (table.kind(), ErrorCode::from_u8(table.code().0)) {
        (fb::RefusalKind::Duplicate, _) => RefusalKind::Duplicate,
        (fb::RefusalKind::TlsRequired, _) => RefusalKind::TlsRequired,
        (_, Some(ErrorCode::Unsupported)) => RefusalKind::Permanent,
        (_, Some(ErrorCode::NodeRemoved)) => RefusalKind::Removed,
        _ => RefusalKind::Temporary,
    };
    Ok(PeerFrame::Refused(kind, text.replace(char::is_control, " ")))
}

fn start(start: Option<&fb::Start>) -> Result<Start, PayloadError> {
    let Some(start) = start else { return Ok(Start::default()) };
    Ok(Start { number: number(start.number())?, id: start.id(), position: Lsn(number(start.position())?) })
}

/// Decodes a Raft message. All kinds share one table, so the meaning of a field such as `index` depends on the kind.
fn raft(table: fb::RaftMessage<'_>) -> Result<Envelope, PayloadError> {
    let entry = entry_id(table.point())?;
    let campaign = Term(number(table.campaign())?);
    let granted = table.granted();
    let checkpoint = CheckpointId {
        maker: ReplicaId(number(table.checkpoint_maker())?),
        number: CheckpointNumber(number(table.checkpoint_number())?),
    };

    let message = match table.kind() {
        fb::RaftKind::PreVoteRequest => Message::PreVoteRequest { campaign, last: entry },
        fb::RaftKind::PreVoteReply => Message::PreVoteReply { campaign, granted },
        fb::RaftKind::VoteRequest => Message::VoteRequest { last: entry, transfer: table.transfer() },
        fb::RaftKind::VoteReply => Message::VoteReply { granted },

        fb::RaftKind::Append => Message::Append {
            number: AppendNumber(number(table.number())?),
            previous: entry,
            commit: index(table.index())?,
            entries: entries(&table, entry.index)?,
        },
        fb::RaftKind::Appended => Message::Appended { matched: index(table.index())? },
        fb::RaftKind::Rejected => Message::Rejected {
            number: AppendNumber(number(table.number())?),
            previous: index(table.previous())?,
            hint: entry,
            last: index(table.index())?,
        },
        fb::RaftKind::TermIsOver => Message::StaleTerm,

        fb::RaftKind::Chunk => {
            let chunk = table.chunk().ok_or_else(|| missing("the chunk of a checkpoint"))?;
            Message::Chunk(Box::new(checkpoint_chunk(chunk, checkpoint, number(table.offset())?)?))
        }
        fb::RaftKind::ChunkReply => Message::ChunkReply {
            checkpoint,
            wanted: number(table.offset())?,
            is_bad: granted,
            window_bytes: table.number(),
        },

        fb::RaftKind::TimeoutNow => Message::TimeoutNow { last: entry, round: Round(number(table.number())?) },

        // Read numbers start at any value and are only compared.
        fb::RaftKind::ReadRequest => Message::ReadRequest { number: ReadNumber(table.number()) },
        fb::RaftKind::ReadReply => {
            let index = index(table.index())?;
            Message::ReadReply { number: ReadNumber(table.number()), index: granted.then_some(index) }
        }
        other => return Err(unknown("a Raft message", other.0)),
    };

    Ok(Envelope {
        shard: ShardId(table.shard()),
        from: ReplicaId(number(table.from())?),
        to: ReplicaId(number(table.to())?),
        term: Term(number(table.term())?),
        message,
    })
}

/// Decodes the entries of an append. Their indexes are not sent: they follow `previous`.
fn entries(table: &fb::RaftMessage<'_>, previous: Index) -> Result<Vec<Entry>, PayloadError> {
    let terms: &[[u8; 8]] = elements(table.entry_terms().unwrap_or_default());
    let ends: &[[u8; 4]] = elements(table.entry_ends().unwrap_or_default());
    let payloads = table.payloads().unwrap_or_default().bytes();
    if terms.len() > APPEND_ENTRIES_MAX {
        return Err(PayloadError::too_large("entries of a message", terms.len(), APPEND_ENTRIES_MAX));
    }
    expect_length("entry_ends", ends.len(), terms.len())?;

    let mut entries = Vec::with_capacity(terms.len());
    let mut start = 0;
    let mut at = previous;
    for (&term, &end) in terms.iter().zip(ends) {
        let end = u32::from_le_bytes(end) as usize;
        let payload = payloads.get(start..end).ok_or_else(|| missing("the payload of an entry"))?;
        start = end;
        at = at.next();
        let term = Term(number(u64::from_le_bytes(term))?);
        entries.push(Entry { term, index: at, payload: Rc::new(payload.to_vec()) });
    }

    expect_length("payloads", payloads.len(), start)?;
    Ok(entries)
}

fn checkpoint_chunk(table: fb::Chunk<'_>, checkpoint: CheckpointId, offset: u64) -> Result<Chunk, PayloadError> {
    let configuration = match Configuration::decode(table.configuration().bytes()) {
        Some(Ok(configuration)) => configuration,
        _ => return Err(missing("the configuration of a checkpoint")),
    };
    Ok(Chunk {
        checkpoint,
        from: entry_id(Some(table.from()))?,
        to: entry_id(Some(table.to()))?,
        configuration: (index(table.configuration_index())?, Rc::new(configuration)),
        total: number(table.total())?,
        offset,
        bytes: Rc::new(table.bytes().bytes().to_vec()),
    })
}

fn beats(table: fb::Beats<'_>) -> Result<Vec<Beat>, PayloadError> {
    let beats = table.beats();
    if beats.len() > HEARTBEATS_FRAME_MAX {
        return Err(PayloadError::too_large("heartbeats of a frame", beats.len(), HEARTBEATS_FRAME_MAX));
    }
    let questions = table.questions().unwrap_or_default();
    if !questions.is_empty() {
        expect_length("questions", questions.len(), beats.len())?;
    }

    let beat = |(place, beat): (usize, &fb::Beat)| {
        Ok(Beat {
            shard: ShardId(beat.shard()),
            from: ReplicaId(number(beat.from())?),
            to: ReplicaId(number(beat.to())?),
            term: Term(number(beat.term())?),
            round: Round(number(beat.round())?),
            index: index(beat.index())?,
            question: ReadNumber(if questions.is_empty() { 0 } else { questions.get(place) }),
            is_reply: beat.is_reply() != 0,
            is_idle: beat.is_idle() != 0,
        })
    };
    beats.iter().enumerate().map(beat).collect()
}

#[inline]
fn reached_quotas(table: fb::Beats<'_>) -> Result<Vec<Revision>, PayloadError> {
    let Some(revisions) = table.reached_quotas() else { return Ok(Vec::new()) };
    if revisions.len() > QUOTAS_MAX {
        return Err(PayloadError::too_large("memory quotas", revisions.len(), QUOTAS_MAX));
    }
    Ok(revisions.iter().map(Revision).collect())
}

fn note(table: fb::PeerNote<'_>) -> Result<PeerMessage, PayloadError> {
    let shard = ShardId(table.shard());
    let replica = ReplicaId(number(table.replica())?);
    match table.kind() {
        fb::NoteKind::SessionMark => Ok(PeerMessage::SessionsExpired(SessionId(number(table.session_mark())?))),
        fb::NoteKind::Belongs => Ok(PeerMessage::MembershipQuery { shard, replica }),
        fb::NoteKind::Removed => Ok(PeerMessage::Removed { shard, replica }),
        fb::NoteKind::SessionsEnded => ranges(&table).map(PeerMessage::SessionsEnded),
        fb::NoteKind::Leads => Ok(PeerMessage::Leads { shard, term: Term(number(table.term())?) }),
        fb::NoteKind::Checksum => {
            Ok(PeerMessage::Checksum { shard, replica, index: index(table.index())?, checksum: table.checksum() })
        }
        fb::NoteKind::Control => {
            let message = ControlMessage::decode(table.content().unwrap_or_default().bytes());
            message.map(PeerMessage::Control).map_err(|error| PayloadError::malformed(error.to_string()))
        }
        other => Err(unknown("a note", other.0)),
    }
}

fn ranges(table: &fb::PeerNote<'_>) -> Result<Arc<[SessionRange]>, PayloadError> {
    let firsts: &[[u8; 8]] = elements(table.ended_firsts().unwrap_or_default());
    let lasts: &[[u8; 8]] = elements(table.ended_lasts().unwrap_or_default());
    if firsts.len() > SESSION_RANGES_MAX {
        return Err(PayloadError::too_large("ranges of sessions", firsts.len(), SESSION_RANGES_MAX));
    }
    expect_length("ended_lasts", lasts.len(), firsts.len())?;

    let mut ranges = Vec::with_capacity(firsts.len());
    let mut before = 0;
    for (&first, &last) in firsts.iter().zip(lasts) {
        let first = number(u64::from_le_bytes(first))?;
        let last = number(u64::from_le_bytes(last))?;
        if first <= before || last < first {
            return Err(PayloadError::malformed("ranges of sessions are out of order"));
        }
        before = last;
        ranges.push((SessionId(first), SessionId(last)));
    }
    Ok(ranges.into())
}

fn packed(
    bytes: Option<Vector<'_, u8>>,
    ends: Option<Vector<'_, u32>>,
    keys_max: usize,
) -> Result<PackedKeys, PayloadError> {
    owned_keys(bytes.unwrap_or_default(), ends.unwrap_or_default(), keys_max)
}

fn stamp(stamp: &fb::PartStamp) -> Result<RequestSeq, PayloadError> {
    let sequence = number(stamp.sequence())?;
    let low_water = number(stamp.low_water())?;
    if low_water >= sequence {
        return Err(PayloadError::malformed("a request number is not above its low_water"));
    }
    Ok(RequestSeq {
        session: SessionId(number(stamp.session())?),
        epoch: SessionEpoch(stamp.epoch()),
        sequence: Sequence(sequence),
        acked_up_to: Sequence(low_water),
    })
}

fn part(shard: ShardId, table: fb::PartBody<'_>) -> Result<PartBody, PayloadError> {
    let periods = Periods::of_numbers(table.period_seconds(), table.periods_kept());
    let metering = decode_metering(table.metering())?;
    let scope = PartScope {
        namespace: NamespaceId(table.namespace()),
        periods,
        period: table.period(),
        metering,
        is_one_shard: table.is_one_shard(),
    };
    let body = question(shard, table)?;
    match body {
        PartBody::Get { .. } | PartBody::TopK { .. } | PartBody::TopRecent { .. } | PartBody::Scan(..) => {
            Ok(body.within(scope))
        }
        PartBody::Lookup { .. } | PartBody::Rank(_) | PartBody::Prefix { .. } => Ok(body.within(scope)),
        body => Ok(body),
    }
}

/// Decodes what a part asks of its shard, without the namespace and period that `part` adds. A *part* is the share of a
/// client's request that goes to one shard. Its *stamp* is the request's session and number.
fn question(shard: ShardId, table: fb::PartBody<'_>) -> Result<PartBody, PayloadError> {
    let stamp = table.stamp().map(stamp).transpose()?;
    let bytes = || table.bytes().unwrap_or_default().bytes();
    let session = SessionId(number(table.session())?);
    let epoch = SessionEpoch(table.epoch());
    let reading = ReadConsistency::of(table.local());

    Ok(match table.kind() {
        fb::PartKind::Increment => {
            let count = table.count();
            let encoded = bytes().to_vec();
            if count as usize > BATCH_KEYS_MAX || !is_increment_part(&encoded, count, stamp.as_ref()) {
                return Err(PayloadError::malformed("a part has invalid increments"));
            }
            PartBody::Increment { count, encoded, want_values: table.want_values(), stamp }
        }

        // Sessions.
        fb::PartKind::Attach => PartBody::Attach { session, epoch },
        fb::PartKind::Resolve => PartBody::Resolve(stamp.ok_or_else(|| missing("the number of a request"))?),
        fb::PartKind::OpenSession | fb::PartKind::ForgetSession | fb::PartKind::ListSessions
            if bytes().len() > SESSION_NAME_BYTES_MAX =>
        {
            return Err(PayloadError::too_large("bytes of a session's name", bytes().len(), SESSION_NAME_BYTES_MAX));
        }
        fb::PartKind::OpenSession => {
            let opening = OpeningId(table.opening());
            let tracks_input = table.tracks_input();
            PartBody::OpenSession { name: bytes().to_vec(), opening, tracks_input }
        }
        fb::PartKind::CloseSession => {
            let progress = Sequence(number(table.progress())?);
            let input = input(&table);
            PartBody::CloseSession { session, epoch, progress, input }
        }
        fb::PartKind::ForgetSession => {
            PartBody::ForgetSession { name: bytes().to_vec(), version: NameVersion(table.version()) }
        }
        fb::PartKind::ListSessions => PartBody::ListSessions { after: bytes().to_vec(), limit: table.count() },

        // Reads of counters.
        fb::PartKind::Get => {
            let earlier: Box<[u64]> = table.earlier().unwrap_or_default().iter().collect();
            let keys = packed(table.bytes(), table.key_ends(), BATCH_KEYS_MAX / (1 + earlier.len()))?;
            PartBody::Get { keys, reading, earlier }
        }
        fb::PartKind::Lookup => {
            let keys = packed(table.bytes(), table.key_ends(), BATCH_KEYS_MAX)?;
            let digests = table.digests().unwrap_or_default().bytes();
            expect_length("digests", digests.len(), keys.len() * EventDigest::BYTES)?;
            PartBody::Lookup { keys, digests: digests.as_chunks().0.iter().copied().map(EventDigest).collect() }
        }
        fb::PartKind::TopK | fb::PartKind::TopRecent if table.count() as usize > TOP_KEYS_MAX => {
            return Err(PayloadError::too_large("k of a TopK", table.count() as usize, TOP_KEYS_MAX));
        }
        fb::PartKind::TopK => PartBody::TopK {
            k: table.count(),
            reading,
            floor: table.floor(),
            ties: TieOrder::of(table.descending_ties()),
        },
        fb::PartKind::TopRecent => {
            PartBody::TopRecent { k: table.count(), from: UnixSeconds(table.from_second()), reading }
        }
        fb::PartKind::Scan => {
            let request = ScanRequest { shard, scan: table.scan(), piece: table.piece(), cursor: table.cursor() };
            PartBody::Scan(request, key_or_prefix(&table)?)
        }
        fb::PartKind::Rank => PartBody::Rank(Box::new(rank_query(&table)?)),
        fb::PartKind::Rankings => PartBody::Rankings(Arc::new(shard_queries(&table)?)),
        fb::PartKind::Prefix => {
            PartBody::Prefix { prefix: key_or_prefix(&table)?, bytes_max: table.count().min(PREFIX_SHARD_BYTES as u32) }
        }

        // Format levels, the cluster, namespaces and control calls.
        fb::PartKind::AskLevel => PartBody::AskLevel(FormatLevel(table.level())),
        fb::PartKind::AdoptLevel => PartBody::AdoptLevel(FormatLevel(table.level())),
        fb::PartKind::RaiseLevel => PartBody::RaiseLevel(FormatLevel(table.level())),
        fb::PartKind::DescribeCluster => PartBody::DescribeCluster,
        fb::PartKind::ChangeCluster => PartBody::ChangeCluster(encoded(bytes())?),
        fb::PartKind::ListNamespaces => PartBody::ListNamespaces { known: Revision(table.version()) },
        fb::PartKind::LearnNamespaces => PartBody::LearnNamespaces(encoded(bytes())?),
        fb::PartKind::Call => PartBody::Call(Arc::new(AnyControl::decode(bytes())?)),
        other => return Err(unknown("a part", other.0)),
    })
}

fn key_or_prefix(table: &fb::PartBody<'_>) -> Result<Vec<u8>, PayloadError> {
    let bytes = table.bytes().unwrap_or_default().bytes();
    if bytes.len() > KEY_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a key or a prefix", bytes.len(), KEY_BYTES_MAX));
    }
    Ok(bytes.to_vec())
}

fn rank_query(table: &fb::PartBody<'_>) -> Result<RankQuery, PayloadError> {
    if table.count() as usize > RANK_ROWS_MAX {
        return Err(PayloadError::too_large("rows of a read by rank", table.count() as usize, RANK_ROWS_MAX));
    }
    let key = key_or_prefix(table)?;
    let anchor = match table.anchor_count() {
        _ if key.is_empty() => Anchor::Offset(table.offset()),
        Some(count) => Anchor::Pair(count, key),
        None => Anchor::Key(key),
    };
    Ok(RankQuery { anchor, ties: TieOrder::of(table.descending_ties()), after: table.count() })
}

fn shard_queries(table: &fb::PartBody<'_>) -> Result<ShardQueries, PayloadError> {
    let ReadRankings { ties, queries } = ReadRankings::decode_part(table.bytes().unwrap_or_default().bytes())?;
    let tables = table.tables().unwrap_or_default();
    expect_length("tables", tables.len(), queries.len())?;
    let mut one_shard = table.one_shard_tables().unwrap_or_default().iter();
    let query = |(table, (_, wanted)): (&fb::QueryTable, _)| {
        let scope = PartScope {
            namespace: NamespaceId(table.namespace()),
            periods: Periods::of_numbers(table.period_seconds(), table.periods_kept()),
            period: table.period(),
            metering: decode_metering(table.metering())?,
            is_one_shard: one_shard.next().unwrap_or(false),
        };
        Ok((scope, wanted))
    };
    Ok(ShardQueries { ties, queries: tables.iter().zip(queries).map(query).collect::<Result<_, PayloadError>>()? })
}

/// Decodes what the cluster's own codec has encoded.
fn encoded<T: Encode>(bytes: &[u8]) -> Result<T, PayloadError> {
    if bytes.len() > CLUSTER_STATE_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of the cluster state", bytes.len(), CLUSTER_STATE_BYTES_MAX));
    }
    T::decode(bytes).map_err(|error| PayloadError::malformed(error.to_string()))
}

/// The input of a session that is being closed, if the session tracks its input.
fn input(table: &fb::PartBody<'_>) -> Option<InputProgress> {
    let input = InputProgress { digest: table.input_digest(), is_complete: table.input_complete() };
    table.tracks_input().then_some(input)
}

/// Decodes the result of a part. All kinds share one table, and each reads only its own fields.
fn answer(table: fb::PartReply<'_>) -> Result<PartResult, PayloadError> {
    let index = index(table.index())?;
    let first_position = table.first_position();
    let age_micros = table.age_micros();
    let counts = || integers(table.counts().unwrap_or_default());
    let keys = |keys_max| {
        let keys = packed(table.keys(), table.key_ends(), keys_max)?;
        expect_length("counts", table.counts().unwrap_or_default().len(), keys.len())?;
        Ok::<_, PayloadError>(keys)
    };

    Ok(match table.kind() {
        fb::AnswerKind::Incremented => {
            let places = elements(table.overflowed().unwrap_or_default());
            let refused = places.iter().map(|&place| u32::from_le_bytes(place)).collect();
            let limit = table.numbers().filter(|numbers| numbers.len() == 3);
            let limit = limit.map(|numbers| Limit::of_numbers([0, 1, 2].map(|at| numbers.get(at) as i64)));
            PartResult::Incremented { index, first_position, refused, values: counts(), limit }
        }
        fb::AnswerKind::Counts => {
            let counts = counts();
            let found = table.found().unwrap_or_default().bytes();
            expect_length("found", found.len(), counts.len())?;
            let deadlines = deadlines(table.deadlines(), counts.len())?;
            let counts = counts.into_iter().zip(found).map(|(count, &found)| (found != 0).then_some(count)).collect();
            PartResult::Counts { index, age_micros, counts, deadlines, time: UnixMillis(table.time()) }
        }
        fb::AnswerKind::Top => {
            let keys = keys(TOP_KEYS_MAX)?;
            let totals = table.totals().ok_or_else(|| missing("the field `totals`"))?;
            let totals = Totals::of_words(totals.keys(), (totals.sum_low(), totals.sum_high()));
            let window = match table.errors() {
                None => None,
                Some(errors) => {
                    expect_length("errors", errors.len(), keys.len())?;
                    let since = UnixSeconds(table.since());
                    let unlisted_max = table.unlisted_max();
                    Some(Box::new(TopWindow { since, errors: errors.iter().collect(), unlisted_max }))
                }
            };
            PartResult::Top {
                index,
                age_micros,
                keys,
                counts: counts(),
                exhausted: table.last(),
                totals,
                expiring: table.expiring(),
                window,
                highest_due: table.highest_due(),
            }
        }

        fb::AnswerKind::Attached => {
            let attachment = Attachment {
                floor: Sequence(number(table.floor())?),
                reached: Sequence(number(table.reached())?),
                digest: table.input_digest(),
                fenced: Sequence(number(table.fenced())?),
            };
            PartResult::Attached { index, attachment }
        }
        fb::AnswerKind::Resolved => PartResult::Resolved(match table.fate() {
            fb::FateKind::Applied => {
                let increments = table.increments();
                let refused = table.overflows();
                RequestOutcome::Applied { index, first_position, increments, refused }
            }
            fb::FateKind::Fenced => RequestOutcome::Fenced(index),
            fb::FateKind::Forgotten => RequestOutcome::Forgotten,
            other => return Err(unknown("a fate", other.0)),
        }),
        fb::AnswerKind::Registered => PartResult::Registered(registered(&table)?),

        fb::AnswerKind::Level => PartResult::Level(FormatLevel(table.level())),
        fb::AnswerKind::Scanned => PartResult::Scanned(ScanReply {
            shard: ShardId(table.shard()),
            applied_index: index,
            cursor: table.cursor(),
            keys_total: table.keys_total(),
            last: table.last(),
            keys: keys(SCAN_PIECE_KEYS_MAX)?,
            deadlines: deadlines(table.deadlines(), table.counts().unwrap_or_default().len())?,
            counts: counts(),
        }),
        fb::AnswerKind::Ranked | fb::AnswerKind::Matches => rows(&table, keys(PREFIX_SHARD_BYTES)?, counts())?,
        fb::AnswerKind::Rankings => {
            PartResult::Rankings(RankingList::decode(table.content().unwrap_or_default().bytes())?)
        }
        fb::AnswerKind::Sessions => PartResult::Sessions(sessions(&table, &keys_of_names(&table)?)?),
        fb::AnswerKind::NamespacesLearned => PartResult::NamespacesLearned,
        fb::AnswerKind::Cluster
        | fb::AnswerKind::Namespaces
        | fb::AnswerKind::ClusterPlan
        | fb::AnswerKind::ClusterChanged
        | fb::AnswerKind::ChangeRefused => about_cluster(&table)?,

        // The part comes back with these two, so that the gateway can send it again.
        fb::AnswerKind::Elsewhere => {
            let members = table.members().unwrap_or_default();
            if members.len() > GROUP_MEMBERS_MAX {
                return Err(PayloadError::too_large("replicas of a shard", members.len(), GROUP_MEMBERS_MAX));
            }
            PartResult::Redirect {
                leader: table.leader().map(location),
                members: members.iter().map(location).collect(),
                body: returned_part(&table)?,
            }
        }
        fb::AnswerKind::Split => PartResult::Split { body: returned_part(&table)? },

        fb::AnswerKind::Refused => PartResult::Refused { code: refusal_code(&table) },
        fb::AnswerKind::Called => PartResult::Called(table.content().unwrap_or_default().bytes().to_vec()),
        fb::AnswerKind::CallRefused => {
            PartResult::CallRefused { code: refusal_code(&table), text: refusal_text(&table)? }
        }
        other => return Err(unknown("a reply", other.0)),
    })
}

/// The reply to a read by rank or by prefix.
fn rows(table: &fb::PartReply<'_>, keys: PackedKeys, counts: Vec<i64>) -> Result<PartResult, PayloadError> {
    if table.kind() == fb::AnswerKind::Matches {
        let deadlines = deadlines(table.deadlines(), counts.len())?;
        return Ok(PartResult::Matches(table.last().then(|| Box::new(PrefixRows { keys, counts, deadlines }))));
    }
    let (preceding, total) = (number(table.preceding())?, number(table.keys_total())?);
    Ok(PartResult::Ranked(Box::new(RankWindow { preceding, total, count: table.anchor_count(), keys, counts })))
}

fn returned_part(table: &fb::PartReply<'_>) -> Result<Box<PartBody>, PayloadError> {
    let body = table.body().ok_or_else(|| missing("the returned part"))?;
    part(ShardId(table.shard()), body).map(Box::new)
}

fn refusal_code(table: &fb::PartReply<'_>) -> ErrorCode {
    ErrorCode::from_u8(table.code().0).filter(|code| *code != ErrorCode::Ok).unwrap_or(ErrorCode::Unknown)
}

fn refusal_text(table: &fb::PartReply<'_>) -> Result<String, PayloadError> {
    let content = table.content().unwrap_or_default().bytes();
    if content.len() > ERROR_TEXT_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a text", content.len(), ERROR_TEXT_BYTES_MAX));
    }
    let text = str::from_utf8(content).map_err(|_| PayloadError::malformed("a text is not UTF-8"))?;
    Ok(text.replace(char::is_control, " "))
}

fn about_cluster(table: &fb::PartReply<'_>) -> Result<PartResult, PayloadError> {
    let content = table.content().unwrap_or_default().bytes();
    Ok(match table.kind() {
        fb::AnswerKind::Cluster => PartResult::Cluster(Box::new(encoded(content)?)),
        fb::AnswerKind::Namespaces => PartResult::Namespaces(Arc::new(encoded(content)?)),
        fb::AnswerKind::ClusterChanged if content.len() <= CLUSTER_STATE_BYTES_MAX => {
            PartResult::ClusterChanged { node: NodeNumber(table.node()), state: content.to_vec() }
        }
        fb::AnswerKind::ChangeRefused => PartResult::ChangeRefused(refusal_text(table)?),
        _ => {
            return Err(PayloadError::too_large("bytes about the cluster", content.len(), CLUSTER_STATE_BYTES_MAX));
        }
    })
}

fn registered(table: &fb::PartReply<'_>) -> Result<Registered, PayloadError> {
    Ok(match table.registered() {
        fb::RegisteredKind::Opened => Registered::Opened {
            session: SessionId(number(table.session())?),
            epoch: SessionEpoch(table.epoch()),
            progress: Sequence(number(table.progress())?),
            resumed: table.resumed(),
            input: table.tracks_input().then(|| InputProgress { digest: table.input_digest(), is_complete: false }),
        },
        fb::RegisteredKind::Complete => {
            Registered::Complete { progress: Sequence(number(table.progress())?), digest: table.input_digest() }
        }
        fb::RegisteredKind::Closed => Registered::Closed,
        fb::RegisteredKind::Expired => Registered::Expired,
        fb::RegisteredKind::Taken => Registered::Taken,
        fb::RegisteredKind::InputTracked => Registered::InputTracked,
        fb::RegisteredKind::Forgotten => Registered::Forgotten { was_known: table.was_known() },
        fb::RegisteredKind::NameVersion => Registered::NameVersion(NameVersion(table.version())),
        fb::RegisteredKind::NameChanged => Registered::NameChanged,
        other => return Err(unknown("a registration", other.0)),
    })
}

fn keys_of_names(table: &fb::PartReply<'_>) -> Result<PackedKeys, PayloadError> {
    packed(table.keys(), table.key_ends(), SESSIONS_LISTED_MAX)
}

/// Decodes a list of named sessions. `numbers` has three for each name, and then the open sessions and their limit.
fn sessions(table: &fb::PartReply<'_>, names: &PackedKeys) -> Result<SessionList, PayloadError> {
    let numbers: &[[u8; 8]] = elements(table.numbers().unwrap_or_default());
    expect_length("numbers", numbers.len(), 3 * names.len() + 2)?;
    let number = |place: usize| u64::from_le_bytes(numbers[place]);
    let one = |(place, name): (usize, &[u8])| NamedSession {
        name: name.to_vec(),
        progress: Sequence(number(3 * place)),
        state: NamedState::from_u8(number(3 * place + 1) as u8),
        age_micros: number(3 * place + 2),
    };
    let open = number(3 * names.len());
    let open_max = number(3 * names.len() + 1);
    Ok(SessionList { names: names.iter().enumerate().map(one).collect(), last: table.last(), open, open_max })
}
