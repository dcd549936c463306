//! Commands: how log entries are encoded.
//!
//! ```text
//! entry    u8 version │ u8 kind │ content
//! no-op    (nothing)
//! batch    varint shard epoch │ parts, one after another to the end
//! timed    varint seconds since 1970, by the leader's clock │ as batch; from format level 3 on
//! expire   varint session: this one and all before it have expired
//! map      the meta shard's cluster map (cluster)
//! split    (nothing): ends the log of a shard that splits; from format level 6 on
//! members  the configuration of the Raft group, which also writes it (raft/configuration.rs)
//! meta     varint microseconds since the leader's last entry │ meta parts, one after another to the end
//!
//! part       u8 kind │ content
//! plain      varint number of increments │ the increments
//! stamped    stamp │ u64 digest │ u8 values wanted │ varint bytes of positions │ positions │ as plain
//! attach     varint session │ varint epoch
//! resolve    stamp
//! increment  varint key bytes │ key │ varint zigzag delta
//! stamp      varint session │ varint epoch │ varint sequence │ varint sequence − acknowledged up to
//! positions  of the increments in the original request: varint distances, the first from −1;
//!            absent if the part is the whole request
//!
//! meta part  u8 kind │ content
//! open       varint name bytes (0: no name) │ name │ u64 id of the opening
//! close      varint session │ varint epoch │ varint acknowledged up to
//! expire     varint session: this one and all before it have expired
//! ```
//!
//! From format level 2 on:
//!
//! ```text
//! update     u8 what is done (1 add within bounds, 2 saturate, 3 delete)
//!            │ varint zigzag minimum │ varint zigzag maximum, except for deletes │ a plain or stamped part
//! ```
//!
//! From format level 3 on:
//!
//! ```text
//! scoped     varint namespace │ varint seconds of a period, 0 without periods │ varint periods kept │ varint period
//!            │ an update, or a plain or stamped part
//! namespaces varint bytes │ which namespaces exist (cluster/namespaces.rs)
//! ```
//!
//! From format level 4 on:
//!
//! ```text
//! limited    u8 kind: whose bounds apply (7 the request's, 8 the namespace's)
//!            │ a scoped part, or what may follow a scope
//! namespaces as above, with the settings of each namespace
//! periods    an entry: varint seconds since 1970 │ varint revision of the namespaces
//!            │ to the end, for each period to delete: varint namespace │ varint period
//! ```
//!
//! From format level 5 on, as a part and as a meta part:
//!
//! ```text
//! call       varint bytes │ a control request, as the client has sent it (wire/calls)
//! ```
//!
//! The entries of replica checks, from format level 5 on:
//!
//! ```text
//! check      varint namespace │ varint period │ varint first hash │ varint last hash
//! diverged   varint replica
//! disputed   u8 kind │ a check or an id check │ to the end: varint suspect; from format level 13 on
//! settled    (nothing); from format level 13 on
//! ```
//!
//! From format level 6 on:
//!
//! ```text
//! millis     an entry: varint milliseconds since 1970, by the cluster's clock │ as batch
//! operations case lists │ a limited, scoped, plain or stamped part (command/operations.rs)
//! ```
//!
//! From format level 7 on:
//!
//! ```text
//! untimed    an entry: as batch, but its operations are applied. In a batch or a timed entry they are refused
//! events     event ids │ a part of increments (command/events.rs)
//! id sweep   an entry that forgets expired event ids (command/events.rs)
//! id check   as check │ first digest │ last digest
//! ```
//!
//! Also from level 7 on, only in a part with the namespace's bounds:
//!
//! ```text
//! update     u8 what is done (4 add, 5 saturate) │ u8 the request's own bound (0 neither, 1 minimum, 2 maximum)
//!            │ varint zigzag that bound │ a plain or stamped part
//! ```
//!
//! From format level 12 on:
//!
//! ```text
//! limited    u8 kind 20: the namespace's bounds apply to each key by itself │ as above. Operations may then have an
//!            update of kind 4, which lifts the namespace's bound on the request's own side
//! holds      reservations or releases: a prefix │ events (command/holds.rs)
//! hold sweep an entry that ends expired holds (command/holds.rs)
//! ```
//!
//! From format level 13 on, for capped increments and operations:
//!
//! ```text
//! limited    u8 kind 100: the request's bounds apply, and the namespace's where it has none │ as above. Operations may
//!            have an update of kind 1 too, which replaces both bounds of the namespace
//! ```
//!
//! Also from level 13 on:
//!
//! ```text
//! metered    u8 kind 110 │ u8 role of the namespace │ as scoped. If a metered namespace's bounds apply, each key's limit
//!            replaces its maximum
//! update     u8 what is done (6 erase) │ a plain or stamped part
//! links, corrections and releases by handle: prefixes of events (command/events.rs, command/holds.rs)
//! ```
//!
//! The following exist from format level 1 on. A part in the meta shard's log raises the level.
//!
//! ```text
//! ended      varint ranges │ for each: varint first session − last of the range before │ varint sessions in it − 1
//! placed     u64 revision of the placement that the group follows │ as members
//!
//! level      varint level
//! open       u8 kind │ as open: the session tracks its input
//! leave      varint session │ varint epoch │ varint acknowledged up to │ u8 input (0 none, 1 so far, 2 complete)
//!            │ u64 digest of the input, if there is one
//! evict      varint session
//! forget     varint name bytes │ name │ u64 version of the name (0: only ask for it)
//! cluster    varint bytes │ a change of the cluster state (cluster/codec.rs, cluster/state.rs)
//! ```
//!
//! A *stamp* is the number of a session's request (`RequestSeq`), which makes the request idempotent. A gateway encodes
//! a part once; the shard that owns its keys joins all parts that wait into one entry. The *position* of an increment
//! counts through all parts of its entry, including those that turn out to be repeated or refused.

mod checks;
mod divide;
mod events;
mod holds;
mod increments;
mod meta;
mod operations;
mod periods;
#[cfg(test)]
mod tests;

pub use checks::{CheckEntry, CheckedRange, Dispute};
pub use divide::IncrementPart;
pub use events::{IdSweep, PartEvents, push_event_times, push_events, push_links};
pub use holds::{HoldSweep, push_action};
pub use increments::{part_bytes_usual, push_increments};
pub use meta::{
    MetaBatch, MetaPart, close_part, cluster_part, evict_part, expire_part, forget_part, leave_part, level_part,
    open_part,
};

pub use operations::{CaseLists, CaseListsReader, CaseListsWriter, has_operations};
pub use periods::ExpiredPeriods;

use crate::cluster::codec::Encode;
use crate::counters::Increment;
use crate::raft::configuration::{self as raft, Configuration};
use crate::sessions::ended::SessionRange;
use crate::types::ids::{
    FormatLevel, NamespaceId, Sequence, SessionEpoch, SessionId, ShardEpoch, UnixMillis, UnixSeconds,
};
use crate::types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX, SESSION_RANGES_MAX};
use crate::types::metering::{KeyHasher, Metering};
use crate::types::namespace::{NamespaceList, PartScope, Periods};
use crate::types::session::RequestSeq;
use crate::types::update::{Bounds, OwnBound, Update};
use crate::types::varint::{push_signed, push_varint, zigzag};

/// Version of the commands. Later versions must read it, or migrate it.
const COMMAND_FORMAT: u8 = 2;

/// A decoded log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Nothing: a new leader's first entry.
    NoOp,
    /// Requests of clients to a counting shard.
    Batch(Batch<'a>),
    /// Sessions up to this id have expired.
    Expire(SessionId),
    /// Sessions in these ranges have ended.
    Ended(Vec<SessionRange>),
    /// Periods of namespaces are deleted.
    Periods(ExpiredPeriods),
    /// Expired event ids are forgotten.
    IdSweep(IdSweep),
    /// Expired holds end.
    HoldSweep(HoldSweep),
    /// A step of the replica checks of a counting shard.
    Check(CheckEntry),
    /// The cluster map, encoded.
    Map(&'a [u8]),
    /// Requests of clients to the meta shard, and what its leader adds.
    Meta(MetaBatch<'a>),
    /// The members of the group. Only the Raft group reads it.
    Configuration,
    /// The last entry of a counting shard that splits. It changes nothing: the store divides the state before it.
    Split,
}

/// A command that cannot be read. Its checksum was right, so a newer version wrote it, or there is a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode a log entry: {0}")]
pub struct CommandError(&'static str);

const KIND_NO_OP: u8 = 0;
const KIND_BATCH: u8 = 1;
const KIND_MAP: u8 = 2;
const KIND_EXPIRE: u8 = 3;
const KIND_META: u8 = 4;
// 5 and 7 are configurations, and 16 is the split entry. The Raft group writes them.
const KIND_ENDED: u8 = 6;
const KIND_TIMED: u8 = 8;
const KIND_PERIODS: u8 = 9;
const KIND_CHECK: u8 = 10;
const KIND_DIVERGED: u8 = 11;
const KIND_MILLIS: u8 = 12;
const KIND_UNTIMED: u8 = 14;
const KIND_ID_SWEEP: u8 = 15;
const KIND_ID_CHECK: u8 = 17;
const KIND_DISPUTED: u8 = 30;
const KIND_SETTLED: u8 = 31;
const KIND_HOLD_SWEEP: u8 = 18;
const KIND_MARKING_ID_SWEEP: u8 = 105;

const PART_PLAIN: u8 = 0;
const PART_STAMPED: u8 = 1;
const PART_ATTACH: u8 = 2;
const PART_RESOLVE: u8 = 3;
const PART_UPDATE: u8 = 4;
const PART_SCOPED: u8 = 5;
const PART_NAMESPACES: u8 = 6;
const PART_REQUEST_BOUNDS: u8 = 7;
const PART_NAMESPACE_BOUNDS: u8 = 8;
/// Also the number of a meta part.
const PART_CALL: u8 = 9;
const PART_OPERATIONS: u8 = 10;
const PART_EVENTS: u8 = 11;
const PART_EVENT_TIMES: u8 = 12;
const PART_BOUNDS_PER_KEY: u8 = 20;
const PART_HOLDS: u8 = 21;
const PART_MERGED_BOUNDS: u8 = 100;
const PART_TIMES_REQUEST_TTL: u8 = 105;
const PART_TIMES_NAMESPACE_TTL: u8 = 106;
const PART_LINKS: u8 = 107;
const PART_CORRECTION: u8 = 108;
const PART_HANDLE: u8 = 109;
const PART_METERED: u8 = 110;

const ADD_WITHIN: u8 = 1;
const SATURATE: u8 = 2;
const DELETE: u8 = 3;
const ADD_INHERITING: u8 = 4;
const SATURATE_INHERITING: u8 = 5;
const ERASE: u8 = 6;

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

/// Whose bounds apply to the increments of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundsFrom {
    /// The gateway has put them into the part, and the shard records no limit. Parts below format level 4 are like
    /// this, and so are most in the default namespace.
    Gateway,
    /// Those of the request, if it has any.
    Request,
    /// Those that the namespace has when the part is applied, except for an [`OwnBound`]. A step towards them is
    /// allowed.
    Namespace,
    /// The same, but a cap leaves a count that is beyond them where it is, and operations can have an [`OwnBound`].
    /// Needs [`FormatLevel::BOUNDS_PER_KEY`].
    NamespacePerKey,
    /// Those of the request, and those of the namespace where it has none. The rule is that of
    /// [`FormatLevel::BOUNDS_RULE`].
    Merged,
}

impl BoundsFrom {
    /// Whether the bounds of the namespace apply, unless the part's update overrides them.
    #[must_use]
    pub fn is_namespace(self) -> bool {
        matches!(self, BoundsFrom::Namespace | BoundsFrom::NamespacePerKey | BoundsFrom::Merged)
    }

    /// Whether each key of a part with this scope has a limit of its own.
    #[inline]
    #[must_use]
    pub fn uses_limits(self, scope: PartScope) -> bool {
        scope.metering == Metering::Usage && self.is_namespace()
    }

    /// The format level whose [rule](crate::types::bounds) applies to the part.
    #[must_use]
    pub fn level(self) -> FormatLevel {
        match self {
            BoundsFrom::Gateway | BoundsFrom::Request | BoundsFrom::Namespace => FormatLevel::FIRST,
            BoundsFrom::NamespacePerKey => FormatLevel::BOUNDS_PER_KEY,
            BoundsFrom::Merged => FormatLevel::BOUNDS_RULE,
        }
    }
}

/// Says whose bounds apply to the part that follows. It comes before the scope.
pub fn push_bounds_from(part: &mut Vec<u8>, from: BoundsFrom) {
    match from {
        BoundsFrom::Gateway => {}
        BoundsFrom::Request => part.push(PART_REQUEST_BOUNDS),
        BoundsFrom::Namespace => part.push(PART_NAMESPACE_BOUNDS),
        BoundsFrom::NamespacePerKey => part.push(PART_BOUNDS_PER_KEY),
        BoundsFrom::Merged => part.push(PART_MERGED_BOUNDS),
    }
}

/// Says which counters the part is about that follows. Nothing for the default namespace.
pub fn push_scope(part: &mut Vec<u8>, scope: PartScope) {
    if scope.is_default() {
        return;
    }
    let (seconds, kept) = Periods::numbers(scope.periods);
    match scope.metering {
        Metering::Off => part.push(PART_SCOPED),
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
    let kind = match update {
        Update::Add => None,
        Update::AddWithin(_) => Some(ADD_WITHIN),
        Update::Saturate(_) => Some(SATURATE),
        Update::Delete => Some(DELETE),
        Update::Erase => Some(ERASE),
        Update::AddInheriting(_) => Some(ADD_INHERITING),
        Update::SaturateInheriting(_) => Some(SATURATE_INHERITING),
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

/// The format level from which on a log may have this part.
#[must_use]
pub fn level_of_part(encoded: &[u8]) -> FormatLevel {
    let mut rest = CommandReader(encoded);
    let kind = match rest.byte() {
        Some(PART_OPERATIONS) => rest.sized().ok().and_then(|_| rest.byte()),
        Some(PART_HOLDS) => rest.varint().ok().and_then(|_| rest.byte()),
        kind => kind,
    };
    match kind {
        Some(PART_MERGED_BOUNDS) => FormatLevel::BOUNDS_RULE,
        Some(PART_TIMES_REQUEST_TTL | PART_TIMES_NAMESPACE_TTL) => FormatLevel::ID_TTLS,
        Some(PART_LINKS | PART_CORRECTION | PART_HANDLE) => FormatLevel::METERING,
        _ => FormatLevel::OLDEST,
    }
}

/// The counters that a part is about, and whose bounds apply. `None` for the default namespace.
#[must_use]
pub fn scope_of_part(encoded: &[u8]) -> Option<(PartScope, BoundsFrom)> {
    // A leader asks this several times for each part, so only the prefixes up to the scope are read.
    let prefixes = match encoded {
        [events::event_prefixes!(), ..] => events::without_events(encoded)?,
        [PART_OPERATIONS, rest @ ..] => {
            let mut rest = CommandReader(rest);
            rest.sized().ok()?;
            rest.0
        }
        _ => encoded,
    };
    let (from, kind, rest) = match prefixes {
        [PART_REQUEST_BOUNDS, kind, rest @ ..] => (BoundsFrom::Request, kind, rest),
        [PART_NAMESPACE_BOUNDS, kind, rest @ ..] => (BoundsFrom::Namespace, kind, rest),
        [PART_BOUNDS_PER_KEY, kind, rest @ ..] => (BoundsFrom::NamespacePerKey, kind, rest),
        [PART_MERGED_BOUNDS, kind, rest @ ..] => (BoundsFrom::Merged, kind, rest),
        [kind, rest @ ..] => (BoundsFrom::Gateway, kind, rest),
        [] => return None,
    };
    if !matches!(*kind, PART_SCOPED | PART_METERED) {
        return None;
    }
    Some((CommandReader(rest).scope(*kind).ok()?, from))
}

/// Whether a part may only repeat an answer: see [`PartScope::for_retries_only`].
#[must_use]
pub fn is_for_retries_only(encoded: &[u8]) -> bool {
    scope_of_part(encoded).is_some_and(|(scope, _)| scope.is_for_retries_only())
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

/// Whether the bytes are exactly one part with this many increments and this number. Parts from other processes are
/// checked by this before they get into a log.
#[must_use]
pub fn is_increment_part(encoded: &[u8], count: u32, stamp: Option<&RequestSeq>) -> bool {
    let mut batch = Batch::of_part(encoded);
    let Ok(Some(CommandPart::Increments { count: found, stamped, cases, .. })) = batch.next_part() else {
        return false;
    };
    let positions_fit = stamped.as_ref().is_none_or(|stamped| {
        let mut positions = 0;
        stamped.for_each_position(|_| positions += 1).is_ok() && (positions == 0 || positions == count)
    });
    found == count
        && positions_fit
        && stamped.map(|stamped| stamped.stamp).as_ref() == stamp
        && cases.is_none_or(|cases| cases.has_all(batch, count))
        && batch.skip_increments(count).is_ok()
        && batch.rest.0.is_empty()
}

/// Bytes that [`push_increment`] adds, at most.
#[must_use]
pub fn increment_bytes_max(key_bytes: usize) -> usize {
    2 + key_bytes + 10
}

/// Bytes that [`begin_part`] writes for this many increments, at most: a position below [`BATCH_KEYS_MAX`] takes two
/// bytes.
#[must_use]
pub fn part_bytes_max(count: usize) -> usize {
    128 + 2 * count
}

/// Reads an entry.
///
/// # Errors
/// Its version or kind is unknown.
pub fn decode(entry: &[u8]) -> Result<Command<'_>, CommandError> {
    match entry {
        [COMMAND_FORMAT, KIND_NO_OP] => Ok(Command::NoOp),

        // Batches. Their kind says which time they have, and whether conditional operations are applied.
        [COMMAND_FORMAT, kind @ (KIND_BATCH | KIND_TIMED | KIND_UNTIMED), content @ ..] => {
            let mut rest = CommandReader(content);
            let time = if *kind == KIND_TIMED { Some(UnixSeconds(rest.varint()?)) } else { None };
            let epoch = ShardEpoch(rest.varint()?);
            Ok(Command::Batch(Batch { epoch, time, millis: None, applies_operations: *kind == KIND_UNTIMED, rest }))
        }
        [COMMAND_FORMAT, KIND_MILLIS, content @ ..] => {
            let mut rest = CommandReader(content);
            let millis = UnixMillis(rest.varint()?);
            let epoch = ShardEpoch(rest.varint()?);
            let time = Some(UnixSeconds(millis.0 / 1_000));
            Ok(Command::Batch(Batch { epoch, time, millis: Some(millis), applies_operations: true, rest }))
        }

        [COMMAND_FORMAT, KIND_MAP, map @ ..] => Ok(Command::Map(map)),
        _ if entry == raft::SPLIT => Ok(Command::Split),
        [COMMAND_FORMAT, KIND_EXPIRE, content @ ..] => {
            let mut rest = CommandReader(content);
            let expired_up_to = SessionId(rest.varint()?);
            if rest.0.is_empty() {
                Ok(Command::Expire(expired_up_to))
            } else {
                Err(CommandError("extra bytes after a session id"))
            }
        }
        [COMMAND_FORMAT, KIND_ENDED, content @ ..] => CommandReader(content).ranges().map(Command::Ended),
        [COMMAND_FORMAT, KIND_PERIODS, content @ ..] => {
            ExpiredPeriods::read(CommandReader(content)).map(Command::Periods)
        }
        [COMMAND_FORMAT, kind @ (KIND_ID_SWEEP | KIND_MARKING_ID_SWEEP), content @ ..] => {
            IdSweep::read(*kind, CommandReader(content)).map(Command::IdSweep)
        }
        [COMMAND_FORMAT, KIND_HOLD_SWEEP, content @ ..] => {
            HoldSweep::read(CommandReader(content)).map(Command::HoldSweep)
        }
        [
            COMMAND_FORMAT,
            kind @ (KIND_CHECK | KIND_ID_CHECK | KIND_DIVERGED | KIND_DISPUTED | KIND_SETTLED),
            content @ ..,
        ] => CheckEntry::read(*kind, CommandReader(content)).map(Command::Check),
        [COMMAND_FORMAT, KIND_META, content @ ..] => {
            let mut rest = CommandReader(content);
            let elapsed_micros = rest.varint()?;
            Ok(Command::Meta(MetaBatch::new(elapsed_micros, rest)))
        }

        // The Raft group has its own encoding for configurations.
        _ => match Configuration::decode(entry) {
            Some(Ok(_)) => Ok(Command::Configuration),
            Some(Err(_)) => Err(CommandError("not a configuration")),
            None if entry.first() == Some(&COMMAND_FORMAT) => Err(CommandError("unknown kind")),
            None => Err(CommandError("unknown version")),
        },
    }
}

/// Whether an entry has increments or operations of clients, unlike background work such as a sweep of expired keys.
#[must_use]
pub fn has_client_writes(entry: &[u8]) -> bool {
    let Ok(Command::Batch(mut batch)) = decode(entry) else { return false };
    while let Ok(Some(part)) = batch.next_part() {
        // A sweep has an entry of its own, so the first part with keys decides.
        if let CommandPart::Increments { cases, .. } = part {
            return !cases.is_some_and(CaseLists::is_sweep);
        }
    }
    false
}

/// A part of a [`Batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandPart<'a> {
    /// This many increments follow.
    Increments {
        /// The counters.
        scope: PartScope,
        /// What is done to each key.
        update: Update,
        /// Whose bounds apply.
        bounds_from: BoundsFrom,
        /// How many.
        count: u32,
        /// The request that they belong to, if it is one of a session.
        stamped: Option<Stamped<'a>>,
        /// If they are conditional operations: their cases. Each delta is then the offset of a list.
        cases: Option<CaseLists<'a>>,
        /// Their event ids, if they have any.
        events: Option<PartEvents<'a>>,
    },
    /// The session has a new holder. Earlier ones are refused from now on.
    Attach {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
    },
    /// A request is resolved: if it has not been applied by now, it never will be.
    Resolve(RequestSeq),
    /// Which namespaces exist: an encoded [`NamespaceList`].
    Namespaces(&'a [u8]),
    /// An encoded [`AnyControl`](crate::wire::calls::AnyControl).
    Call(&'a [u8]),
}

/// The request of a session that a part belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped<'a> {
    /// Its session and number.
    pub stamp: RequestSeq,
    /// Digest of the whole request.
    pub digest: u64,
    /// Whether new counts are wanted.
    pub want_values: bool,
    positions: &'a [u8],
}

impl Stamped<'_> {
    /// Positions of the part's increments in the request, ascending; `None` if the part is the whole request.
    ///
    /// # Errors
    /// The bytes are not positions.
    pub fn positions(&self) -> Result<Option<Box<[u32]>>, CommandError> {
        let mut positions = Vec::with_capacity(self.positions.len());
        self.for_each_position(|position| positions.push(position))?;
        Ok(self.encoded_positions().map(|_| positions.into()))
    }

    /// The same positions as the log has them: for each a varint, the number of positions that are skipped before it.
    #[must_use]
    pub fn encoded_positions(&self) -> Option<&[u8]> {
        Some(self.positions).filter(|positions| !positions.is_empty())
    }

    #[inline]
    fn for_each_position(&self, mut each: impl FnMut(u32)) -> Result<(), CommandError> {
        let mut rest = CommandReader(self.positions);
        let mut next = 0u64;
        while !rest.0.is_empty() {
            let position = next.saturating_add(rest.varint()?);
            if position >= BATCH_KEYS_MAX as u64 {
                return Err(CommandError("a position in the request is out of range"));
            }
            each(position as u32);
            next = position + 1;
        }
        Ok(())
    }
}

/// The parts of a batch, read in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The shard's epoch when the batch was proposed.
    pub epoch: ShardEpoch,
    /// When that was, by the leader's clock.
    pub time: Option<UnixSeconds>,
    /// The same in milliseconds, from format level 6 on.
    pub millis: Option<UnixMillis>,
    /// If false, its conditional operations are refused.
    pub applies_operations: bool,
    rest: CommandReader<'a>,
}

impl<'a> Batch<'a> {
    /// An encoded part that is in no entry yet, and so has no epoch.
    #[must_use]
    pub fn of_part(encoded: &'a [u8]) -> Batch<'a> {
        Batch {
            epoch: ShardEpoch(0),
            time: None,
            millis: None,
            applies_operations: false,
            rest: CommandReader(encoded),
        }
    }

    /// The next part, or `None` at the end of the batch. A part's increments must have been read or skipped before the
    /// next part is asked for.
    ///
    /// # Errors
    /// The bytes are not a part.
    pub fn next_part(&mut self) -> Result<Option<CommandPart<'a>>, CommandError> {
        let Some(kind) = self.rest.byte() else { return Ok(None) };

        // Increments may have prefixes, in this order: cases, the source of bounds, a scope, an update. Each prefix is
        // followed by the kind of what comes next.
        let (cases, kind) = match kind {
            PART_OPERATIONS => self.rest.case_lists()?,
            events::event_prefixes!() => return self.events_part(kind),
            kind => (None, kind),
        };
        let (bounds_from, kind) = match kind {
            PART_REQUEST_BOUNDS => (BoundsFrom::Request, self.rest.kind_of_increments()?),
            PART_NAMESPACE_BOUNDS => (BoundsFrom::Namespace, self.rest.kind_of_increments()?),
            PART_BOUNDS_PER_KEY => (BoundsFrom::NamespacePerKey, self.rest.kind_of_increments()?),
            PART_MERGED_BOUNDS => (BoundsFrom::Merged, self.rest.kind_of_increments()?),
            kind => (BoundsFrom::Gateway, kind),
        };
        let (scope, kind) = match kind {
            PART_SCOPED | PART_METERED => match (self.rest.scope(kind)?, self.rest.byte()) {
                (scope, Some(kind @ (PART_PLAIN | PART_STAMPED | PART_UPDATE))) => (scope, kind),
                _ => return Err(CommandError("a scope without increments")),
            },
            kind => (PartScope::DEFAULT, kind),
        };
        let (update, kind) = match kind {
            PART_UPDATE => match (self.rest.update()?, self.rest.byte()) {
                (update, _)
                    if cases.is_some()
                        && (update.saturates() || update.deletes() || bounds_from.level() == FormatLevel::FIRST) =>
                {
                    return Err(CommandError("an update with cases"));
                }
                (update, _)
                    if bounds_from != BoundsFrom::Merged
                        && update.own_bound().is_some() != bounds_from.is_namespace() =>
                {
                    return Err(CommandError("an update that does not fit the source of its bounds"));
                }
                (update, Some(kind @ (PART_PLAIN | PART_STAMPED))) => (update, kind),
                _ => return Err(CommandError("an update without increments")),
            },
            kind => (Update::Add, kind),
        };

        // The part itself. Its keys and deltas stay unread, for the caller.
        match kind {
            PART_PLAIN => Ok(Some(CommandPart::Increments {
                scope,
                update,
                bounds_from,
                count: self.rest.count()?,
                stamped: None,
                cases,
                events: None,
            })),
            PART_STAMPED => {
                let stamp = self.rest.stamp()?;
                let digest = self.rest.u64()?;
                let want_values = self.rest.byte() == Some(1);
                let bytes = self.rest.count()? as usize;
                let positions = self.rest.take(bytes)?;
                let count = self.rest.count()?;
                let stamped = Some(Stamped { stamp, digest, want_values, positions });
                Ok(Some(CommandPart::Increments { scope, update, bounds_from, count, stamped, cases, events: None }))
            }
            PART_ATTACH => {
                let session = SessionId(self.rest.varint()?);
                Ok(Some(CommandPart::Attach { session, epoch: SessionEpoch(self.rest.count()?) }))
            }
            PART_RESOLVE => Ok(Some(CommandPart::Resolve(self.rest.stamp()?))),
            PART_NAMESPACES => Ok(Some(CommandPart::Namespaces(self.rest.sized()?))),
            PART_CALL => Ok(Some(CommandPart::Call(self.rest.sized()?))),
            _ => Err(CommandError("unknown kind of part")),
        }
    }

    /// The next increment of the current part.
    ///
    /// # Errors
    /// The bytes are not an increment.
    #[inline(always)]
    pub fn next_increment(&mut self, hasher: impl Into<KeyHasher>) -> Result<Increment<'a>, CommandError> {
        let (key, delta) = self.next_pair()?;
        Ok(Increment { hash: hasher.into().hash(key), key, delta })
    }

    /// Appends the next `count` increments of the current part.
    ///
    /// # Errors
    /// The bytes are not increments.
    pub fn next_increments(
        &mut self,
        hasher: impl Into<KeyHasher>,
        count: usize,
        out: &mut Vec<Increment<'a>>,
    ) -> Result<(), CommandError> {
        // A copy stays in registers.
        let mut batch = *self;
        match hasher.into() {
            // Most batches get a loop that does not ask each key how to hash it.
            KeyHasher { seed, is_grouped: false } => {
                for _ in 0..count {
                    out.push(batch.next_increment(seed)?);
                }
            }
            hasher => (0..count).try_for_each(|_| batch.next_increment(hasher).map(|one| out.push(one)))?,
        }
        *self = batch;
        Ok(())
    }

    /// Skips increments of the current part.
    ///
    /// # Errors
    /// The bytes are not increments.
    pub fn skip_increments(&mut self, count: u32) -> Result<(), CommandError> {
        (0..count).try_for_each(|_| self.next_pair().map(|_| ()))
    }

    #[inline(always)]
    fn next_pair(&mut self) -> Result<(&'a [u8], i64), CommandError> {
        // The usual increment has one byte for its length, and one for its delta.
        if let [len @ 1..0x80, rest @ ..] = self.rest.0
            && let Some((key, [zigzag @ 0..0x80, rest @ ..])) = rest.split_at_checked(usize::from(*len))
        {
            self.rest.0 = rest;
            return Ok((key, i64::from(zigzag >> 1) ^ -i64::from(zigzag & 1)));
        }
        let len = self.rest.varint()? as usize;
        if len == 0 || len > KEY_BYTES_MAX {
            return Err(CommandError("a key is empty or too long"));
        }
        Ok((self.rest.take(len)?, self.rest.signed()?))
    }
}

/// The bytes that are still to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CommandReader<'a>(&'a [u8]);

impl<'a> CommandReader<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], CommandError> {
        self.0.split_off(..bytes).ok_or(CommandError("it is truncated"))
    }

    /// Bytes that follow their number.
    fn sized(&mut self) -> Result<&'a [u8], CommandError> {
        let bytes = self.count()? as usize;
        self.take(bytes)
    }

    fn u64(&mut self) -> Result<u64, CommandError> {
        let bytes = self.take(8)?;
        Ok(u64::from_le_bytes(bytes.try_into().expect("eight bytes were taken")))
    }

    #[inline]
    fn signed(&mut self) -> Result<i64, CommandError> {
        let zigzag = self.varint()?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    /// The kind of a part that has to have increments.
    fn kind_of_increments(&mut self) -> Result<u8, CommandError> {
        let kind = self
            .byte()
            .filter(|kind| matches!(*kind, PART_SCOPED | PART_METERED | PART_UPDATE | PART_PLAIN | PART_STAMPED));
        kind.ok_or(CommandError("bounds without increments"))
    }

    fn scope(&mut self, kind: u8) -> Result<PartScope, CommandError> {
        let metering = match kind {
            PART_METERED => {
                self.byte().and_then(Metering::of_number).ok_or(CommandError("unknown role in metering"))?
            }
            _ => Metering::Off,
        };
        let namespace = NamespaceId(self.count()?);
        let periods = Periods::of_numbers(self.count()?, self.count()?);
        Ok(PartScope { namespace, periods, period: self.varint()?, metering })
    }

    fn update(&mut self) -> Result<Update, CommandError> {
        let kind = self.byte();
        if let Some(kind @ (DELETE | ERASE)) = kind {
            return Ok(if kind == DELETE { Update::Delete } else { Update::Erase });
        }

        if let Some(kind @ (ADD_INHERITING | SATURATE_INHERITING)) = kind {
            let side = self.byte();
            let bound = self.signed()?;
            let own = side.and_then(|side| OwnBound::of_numbers(side, bound)).ok_or(CommandError("unknown bound"))?;
            return Ok(if kind == ADD_INHERITING {
                Update::AddInheriting(own)
            } else {
                Update::SaturateInheriting(own)
            });
        }

        let bounds = Bounds { minimum: self.signed()?, maximum: self.signed()? };
        match kind {
            Some(ADD_WITHIN) => Ok(Update::AddWithin(bounds)),
            Some(SATURATE) => Ok(Update::Saturate(bounds)),
            _ => Err(CommandError("unknown kind of update")),
        }
    }

    /// A number of 32 bits.
    fn count(&mut self) -> Result<u32, CommandError> {
        u32::try_from(self.varint()?).map_err(|_| CommandError("a number is too large"))
    }

    /// Ascending ranges of sessions. Nothing may follow them.
    fn ranges(mut self) -> Result<Vec<SessionRange>, CommandError> {
        const TOO_LARGE: CommandError = CommandError("a session id is out of range");
        let count = self.count()? as usize;
        if count > SESSION_RANGES_MAX {
            return Err(CommandError("too many ranges of sessions"));
        }

        let mut ranges = Vec::with_capacity(count);
        let mut before = 0u64;
        for _ in 0..count {
            let first = before.checked_add(self.varint()?).filter(|first| *first > before).ok_or(TOO_LARGE)?;
            before = first.checked_add(self.varint()?).ok_or(TOO_LARGE)?;
            ranges.push((SessionId(first), SessionId(before)));
        }
        if self.0.is_empty() { Ok(ranges) } else { Err(CommandError("extra bytes after the ranges of sessions")) }
    }

    fn stamp(&mut self) -> Result<RequestSeq, CommandError> {
        let session = SessionId(self.varint()?);
        let epoch = SessionEpoch(self.count()?);
        let sequence = self.varint()?;
        let acked_up_to =
            sequence.checked_sub(self.varint()?).ok_or(CommandError("an acknowledged request number is below zero"))?;
        Ok(RequestSeq { session, epoch, sequence: Sequence(sequence), acked_up_to: Sequence(acked_up_to) })
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, CommandError> {
        // Lengths and small deltas take one byte.
        if let [byte @ 0..=0x7f, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(u64::from(*byte));
        }
        let (value, rest) = self.long_varint()?;
        *self = rest;
        Ok(value)
    }

    /// Takes and returns the reader by value, so that callers can keep theirs in registers.
    #[inline(never)]
    fn long_varint(self) -> Result<(u64, CommandReader<'a>), CommandError> {
        let mut value = 0u64;
        for (position, &byte) in self.0.iter().take(10).enumerate() {
            if position == 9 && byte > 1 {
                break;
            }
            value |= u64::from(byte & 0x7f) << (7 * position);
            if byte < 0x80 {
                return Ok((value, CommandReader(&self.0[position + 1..])));
            }
        }
        Err(CommandError("a number is too long"))
    }
}

fn push_stamp(out: &mut Vec<u8>, stamp: &RequestSeq) {
    push_varint(out, stamp.session.0);
    push_varint(out, u64::from(stamp.epoch.0));
    push_varint(out, stamp.sequence.0);
    push_varint(out, stamp.sequence.0 - stamp.acked_up_to.0);
}
