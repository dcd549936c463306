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
//! limited    u8 tag: whose bounds apply, and the rules of which level (command/rule.rs)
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
//! limited    operations may have an update of kind 4, which lifts the namespace's bound on the request's own side
//! holds      reservations or releases: a prefix │ events (command/holds.rs)
//! hold sweep an entry that ends expired holds (command/holds.rs)
//! ```
//!
//! From format level 13 on:
//!
//! ```text
//! limited    operations may have an update of kind 1 too, which replaces both bounds of the namespace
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
mod decode;
mod divide;
mod encode;
mod events;
mod holds;
mod increments;
mod inspect;
mod meta;
mod operations;
mod periods;
mod reader;
mod rule;
#[cfg(test)]
mod tests;

pub use checks::{CheckEntry, CheckedRange, Dispute};
pub use decode::{Batch, CommandPart, Stamped, decode};
pub use divide::IncrementPart;
pub use encode::{
    Original, attach_part, begin_batch, begin_batch_at, begin_meta, begin_part, begin_untimed_batch, call_part, ended,
    expire, increment_bytes_max, map, namespaces_part, no_op, part_bytes_max, push_increment, push_scope, resolve_part,
};
pub use events::{IdSweep, PartEvents, push_event_times, push_events, push_links};
pub use holds::{HoldSweep, push_action};
pub use increments::{part_bytes_usual, push_increments};
pub use inspect::{has_client_writes, is_for_retries_only, is_increment_part, level_of_part, scope_of_part};
pub use meta::{
    MetaBatch, MetaPart, close_part, cluster_part, evict_part, expire_part, forget_part, leave_part, level_part,
    open_part,
};

pub use operations::{CaseLists, CaseListsReader, CaseListsWriter, has_operations};
pub use periods::ExpiredPeriods;
pub use rule::{Obeys, WriteRule};

use crate::sessions::ended::SessionRange;
use dkc_types::ids::SessionId;
use dkc_types::varint::{push_signed, push_varint, zigzag};
use reader::CommandReader;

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

// `rule` has further kinds of parts.
const PART_PLAIN: u8 = 0;
const PART_STAMPED: u8 = 1;
const PART_ATTACH: u8 = 2;
const PART_RESOLVE: u8 = 3;
const PART_UPDATE: u8 = 4;
const PART_SCOPED: u8 = 5;
const PART_NAMESPACES: u8 = 6;
/// Also the number of a meta part.
const PART_CALL: u8 = 9;
const PART_OPERATIONS: u8 = 10;
const PART_EVENTS: u8 = 11;
const PART_EVENT_TIMES: u8 = 12;
const PART_HOLDS: u8 = 21;
const PART_TIMES_REQUEST_TTL: u8 = 105;
const PART_TIMES_NAMESPACE_TTL: u8 = 106;
const PART_LINKS: u8 = 107;
const PART_CORRECTION: u8 = 108;
const PART_HANDLE: u8 = 109;
const PART_METERED: u8 = 110;
const PART_ONE_SHARD: u8 = 114;

const ADD_WITHIN: u8 = 1;
const SATURATE: u8 = 2;
const DELETE: u8 = 3;
const ADD_INHERITING: u8 = 4;
const SATURATE_INHERITING: u8 = 5;
const ERASE: u8 = 6;
