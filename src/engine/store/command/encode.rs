//! Writes log entries and their parts.

use super::increments;
use super::{
    ADD_INHERITING, ADD_WITHIN, COMMAND_FORMAT, DELETE, ERASE, KIND_BATCH, KIND_ENDED, KIND_EXPIRE, KIND_MAP,
    KIND_META, KIND_MILLIS, KIND_TIMED, KIND_UNTIMED, PART_ATTACH, PART_CALL, PART_METERED, PART_NAMESPACES,
    PART_ONE_SHARD, PART_PLAIN, PART_RESOLVE, PART_SCOPED, PART_STAMPED, PART_UPDATE, SATURATE, SATURATE_INHERITING,
};
use crate::sessions::ended::SessionRange;
use dkc_cluster::codec::Encode;
use dkc_raft::configuration as raft;
use dkc_types::ids::{SessionEpoch, SessionId, ShardEpoch, UnixMillis, UnixSeconds};
use dkc_types::metering::Metering;
use dkc_types::namespace::{NamespaceList, PartScope, Periods};
use dkc_types::session::RequestSeq;
use dkc_types::update::{Bounds, OwnBound, Update, UpdateKind};
use dkc_types::varint::{push_signed, push_varint};

/// The entry of a no-op.
#[must_use]
pub fn no_op() -> Vec<u8> {
    raft::NO_OP.to_vec()
}

/// The entry of a cluster map.
#[must_use]
pub fn map(encoded: &[u8]) -> Vec<u8> {
    let mut entry = vec![COMMAND_FORMAT, KIND_MAP];
    entry.extend_from_slice(encoded);
    entry
}

/// The entry by which a counting shard expires all sessions up to this id.
#[must_use]
pub fn expire(expired_up_to: SessionId) -> Vec<u8> {
    let mut entry = vec![COMMAND_FORMAT, KIND_EXPIRE];
    push_varint(&mut entry, expired_up_to.0);
    entry
}

/// The entry by which a counting shard refuses the sessions in these ranges from now on. The ranges are ascending.
#[must_use]
pub fn ended(ranges: &[SessionRange]) -> Vec<u8> {
    let mut entry = vec![COMMAND_FORMAT, KIND_ENDED];
    push_varint(&mut entry, ranges.len() as u64);
    let mut before = 0;
    for (first, last) in ranges {
        push_varint(&mut entry, first.0 - before);
        push_varint(&mut entry, last.0 - first.0);
        before = last.0;
    }
    entry
}

/// Starts the entry of a batch, to which encoded parts are appended.
pub fn begin_batch(entry: &mut Vec<u8>, epoch: ShardEpoch, time: Option<UnixSeconds>) {
    entry.extend_from_slice(&[COMMAND_FORMAT, if time.is_some() { KIND_TIMED } else { KIND_BATCH }]);
    time.into_iter().for_each(|time| push_varint(entry, time.0));
    push_varint(entry, epoch.0);
}

/// Starts the entry of a batch whose time has milliseconds. Only such an entry deletes due keys.
pub fn begin_batch_at(entry: &mut Vec<u8>, epoch: ShardEpoch, time: UnixMillis) {
    entry.extend_from_slice(&[COMMAND_FORMAT, KIND_MILLIS]);
    push_varint(entry, time.0);
    push_varint(entry, epoch.0);
}

/// Starts the entry of a batch that has operations and no time.
pub fn begin_untimed_batch(entry: &mut Vec<u8>, epoch: ShardEpoch) {
    entry.extend_from_slice(&[COMMAND_FORMAT, KIND_UNTIMED]);
    push_varint(entry, epoch.0);
}

/// Starts an entry of the meta shard, to which encoded meta parts are appended.
pub fn begin_meta(entry: &mut Vec<u8>, elapsed_micros: u64) {
    entry.extend_from_slice(&[COMMAND_FORMAT, KIND_META]);
    push_varint(entry, elapsed_micros);
}

/// What a session's request says besides its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original<'a> {
    /// Digest of the whole request.
    pub digest: u64,
    /// Whether new counts are wanted.
    pub want_values: bool,
    /// Positions of the part's increments in the request, ascending; `None` if the part is the whole request.
    pub positions: Option<&'a [u32]>,
}

/// Says which counters the part is about that follows. Nothing for the default namespace.
pub fn push_scope(part: &mut Vec<u8>, scope: PartScope) {
    if scope.is_default() {
        return;
    }
    let (seconds, kept) = Periods::numbers(scope.periods);
    match scope.metering {
        Metering::Off => part.push(if scope.is_one_shard { PART_ONE_SHARD } else { PART_SCOPED }),
        role => part.extend([PART_METERED, role as u8]),
    }
    [scope.namespace.0, seconds, kept].into_iter().for_each(|number| push_varint(part, number.into()));
    push_varint(part, scope.period);
}

/// A part that says which namespaces exist.
#[must_use]
pub fn namespaces_part(list: &NamespaceList) -> Vec<u8> {
    let mut part = vec![PART_NAMESPACES];
    let encoded = list.encode();
    push_varint(&mut part, encoded.len() as u64);
    part.extend(encoded);
    part
}

/// A part or a meta part with an encoded call.
#[must_use]
pub fn call_part(encoded: &[u8]) -> Vec<u8> {
    let mut part = vec![PART_CALL];
    push_varint(&mut part, encoded.len() as u64);
    part.extend_from_slice(encoded);
    part
}

/// Starts a part of `count` increments. The caller has to append them with [`push_increment`].
pub fn begin_part(part: &mut Vec<u8>, update: Update, count: u32, stamped: Option<(&RequestSeq, Original<'_>)>) {
    // A plain addition has no update prefix.
    let kind = match update.kind() {
        UpdateKind::Add => None,
        UpdateKind::AddWithin => Some(ADD_WITHIN),
        UpdateKind::Saturate => Some(SATURATE),
        UpdateKind::Delete => Some(DELETE),
        UpdateKind::Erase => Some(ERASE),
        UpdateKind::AddInheriting => Some(ADD_INHERITING),
        UpdateKind::SaturateInheriting => Some(SATURATE_INHERITING),
    };
    part.extend(kind.into_iter().flat_map(|kind| [PART_UPDATE, kind]));
    if let Some((side, bound)) = update.own_bound().map(OwnBound::numbers) {
        part.push(side);
        push_signed(part, bound);
    } else if let Some(Bounds { minimum, maximum }) = update.bounds() {
        push_signed(part, minimum);
        push_signed(part, maximum);
    }

    match stamped {
        None => part.push(PART_PLAIN),
        Some((stamp, original)) => {
            part.push(PART_STAMPED);
            push_stamp(part, stamp);
            part.extend_from_slice(&original.digest.to_le_bytes());
            part.push(u8::from(original.want_values));
            increments::push_positions(part, original.positions.unwrap_or_default());
        }
    }
    push_varint(part, u64::from(count));
}

/// Encodes one increment.
#[inline]
pub fn push_increment(encoded: &mut Vec<u8>, key: &[u8], delta: i64) {
    push_varint(encoded, key.len() as u64);
    encoded.extend_from_slice(key);
    push_signed(encoded, delta);
}

/// A part that takes over a session: its earlier holders are refused from then on.
#[must_use]
pub fn attach_part(session: SessionId, epoch: SessionEpoch) -> Vec<u8> {
    let mut part = vec![PART_ATTACH];
    push_varint(&mut part, session.0);
    push_varint(&mut part, u64::from(epoch.0));
    part
}

/// A part that resolves a request: if it has not been applied by then, it never will be.
#[must_use]
pub fn resolve_part(stamp: &RequestSeq) -> Vec<u8> {
    let mut part = vec![PART_RESOLVE];
    push_stamp(&mut part, stamp);
    part
}

/// Bytes that [`push_increment`] adds, at most.
#[must_use]
pub fn increment_bytes_max(key_bytes: usize) -> usize {
    2 + key_bytes + 10
}

/// Bytes that [`begin_part`] writes for this many increments, at most: a position below `BATCH_KEYS_MAX` takes two
/// bytes.
#[must_use]
pub fn part_bytes_max(count: usize) -> usize {
    128 + 2 * count
}

fn push_stamp(out: &mut Vec<u8>, stamp: &RequestSeq) {
    push_varint(out, stamp.session.0);
    push_varint(out, u64::from(stamp.epoch.0));
    push_varint(out, stamp.sequence.0);
    push_varint(out, stamp.sequence.0 - stamp.acked_up_to.0);
}
