//! How the cluster state, its changes and the reports about it are encoded: in the log, in checkpoints and between
//! nodes.
//!
//! Numbers are varints of seven bits a byte, lowest first. A text or a list begins with its length, an option with 0 or
//! 1, an enum with its number. A struct is its fields in order. What is encoded never changes: a new field needs a new
//! kind of message or command, and so a new format level.

use dkc_types::cluster::{
    ClusterChange, ClusterSettings, ClusterStatus, LoadReport, MemberLoad, NodeDescription, NodeState, NodeStatus,
    Placement, SettingsChange, ShardLoad,
};
use dkc_types::ids::{
    EntryId, FormatLevel, Index, NamespaceId, NodeId, NodeNumber, Revision, Sequence, SessionId, ShardId, StoreId,
    Term, UnixMillis, UnixSeconds,
};
use dkc_types::limits::{NODES_MAX, SHARDS_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::TableKey;
use dkc_types::session::{ClosedSession, InputProgress, SavedName};

/// No list has more elements. The longest ones have a few for each node and each shard.
const LIST_MAX: u64 = 2 * (NODES_MAX + SHARDS_MAX) as u64;

/// The bytes are not what they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the cluster state: {0}")]
pub struct DecodeError(pub(super) &'static str);

/// The bytes that are still to be decoded.
pub struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// Whether all bytes are decoded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Consumes the next byte if it has the given value.
    pub(super) fn skip(&mut self, byte: u8) -> bool {
        self.0.strip_prefix(&[byte]).map(|rest| self.0 = rest).is_some()
    }

    /// Takes all bytes that are left.
    pub(super) fn take_rest(&mut self) -> &[u8] {
        std::mem::take(&mut self.0)
    }
}

/// A value that can be encoded.
pub trait Encode: Sized {
    /// Appends the value.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads the next value.
    ///
    /// # Errors
    /// The bytes end too early, or are no such value.
    fn take(rest: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// The encoded value.
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Decodes a value, after which nothing may follow.
    ///
    /// # Errors
    /// As [`Encode::take`]; also if bytes are left.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut rest = Reader(bytes);
        let value = Self::take(&mut rest)?;
        if rest.is_empty() { Ok(value) } else { Err(DecodeError("unexpected bytes at the end")) }
    }
}

impl Encode for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        let mut value = *self;
        while value >= 0x80 {
            out.push(value as u8 | 0x80);
            value >>= 7;
        }
        out.push(value as u8);
    }

    fn take(rest: &mut Reader<'_>) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *rest.0.split_off_first().ok_or(DecodeError("it is truncated"))?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(DecodeError("a number is too long"))
    }
}

macro_rules! encode_small {
    ($($number:ty)*) => {$(
        impl Encode for $number {
            fn put(&self, out: &mut Vec<u8>) {
                u64::from(*self).put(out);
            }

            fn take(rest: &mut Reader<'_>) -> Result<$number, DecodeError> {
                <$number>::try_from(u64::take(rest)?).map_err(|_| DecodeError("a number is too large"))
            }
        }
    )*};
}

macro_rules! encode_ids {
    ($($id:ident)*) => {$(
        impl Encode for $id {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn take(rest: &mut Reader<'_>) -> Result<$id, DecodeError> {
                Encode::take(rest).map($id)
            }
        }
    )*};
}

macro_rules! encode_structs {
    ($($name:ident { $($field:ident)* })*) => {$(
        impl Encode for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(rest: &mut Reader<'_>) -> Result<$name, DecodeError> {
                // Fields of a literal are evaluated in the order in which they are written.
                Ok($name { $($field: Encode::take(rest)?),* })
            }
        }
    )*};
}

pub(super) use encode_structs;

encode_small! { u8 u16 u32 }
encode_ids! { FormatLevel Index NamespaceId NodeId NodeNumber Revision SessionId ShardId StoreId Term UnixMillis UnixSeconds }
encode_structs! {
    EntryId { index term }
    StoreLocation { node store }
    NodeDescription { node incarnation stores zone clients peers memory_bytes_max }
    ClusterSettings { copies dead_after_micros balance }
    SettingsChange { copies dead_after_micros balance }
    Placement { revision locations }
    LoadReport { revision description memory_bytes shards }
    ShardLoad { shard revision is_stable bytes members }
    MemberLoad { location is_voter is_caught_up silent_micros }
    NodeStatus {
        number description state drained_micros silent_micros replicas leaders memory_bytes pending_bytes
        pending_replicas
    }
}

impl Encode for ClusterStatus {
    fn put(&self, out: &mut Vec<u8>) {
        (self.revision, self.settings).put(out);
        self.nodes.put(out);
        (self.shards, (self.shards_lacking_copies, self.shards_without_leader)).put(out);
        self.problems.put(out);
        // These are 0 below `FormatLevel::SPLITS`, where older programs would refuse them.
        let splits = (self.min_shards, (self.splits, self.splits_pending));
        if splits != (0, (0, 0)) {
            splits.put(out);
        }
    }

    /// The status is always the last value.
    fn take(rest: &mut Reader<'_>) -> Result<ClusterStatus, DecodeError> {
        let ((revision, settings), nodes) = Encode::take(rest)?;
        let ((shards, (shards_lacking_copies, shards_without_leader)), problems) = Encode::take(rest)?;
        let (min_shards, (splits, splits_pending)) = if rest.is_empty() { (0, (0, 0)) } else { Encode::take(rest)? };
        Ok(ClusterStatus {
            revision,
            settings,
            nodes,
            shards,
            shards_lacking_copies,
            shards_without_leader,
            problems,
            min_shards,
            splits,
            splits_pending,
        })
    }
}

impl Encode for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(rest: &mut Reader<'_>) -> Result<bool, DecodeError> {
        match u8::take(rest)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError("neither yes nor no")),
        }
    }
}

impl Encode for NodeState {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn take(rest: &mut Reader<'_>) -> Result<NodeState, DecodeError> {
        NodeState::from_u8(u8::take(rest)?).ok_or(DecodeError("unknown state of a node"))
    }
}

impl Encode for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(rest: &mut Reader<'_>) -> Result<String, DecodeError> {
        let len = u64::take(rest)? as usize;
        let bytes = rest.0.split_off(..len).ok_or(DecodeError("a text is truncated"))?;
        String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError("a text is not UTF-8"))
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        self.iter().for_each(|one| one.put(out));
    }

    fn take(rest: &mut Reader<'_>) -> Result<Vec<T>, DecodeError> {
        let count = u64::take(rest)?;
        if count > LIST_MAX {
            return Err(DecodeError("a list is too long"));
        }
        // Not allocated in advance: each element takes at least a byte, so the list grows no further than the bytes do.
        (0..count).map(|_| T::take(rest)).collect()
    }
}

impl<T: Encode> Encode for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(rest: &mut Reader<'_>) -> Result<Option<T>, DecodeError> {
        if bool::take(rest)? { T::take(rest).map(Some) } else { Ok(None) }
    }
}

impl Encode for TableKey {
    fn put(&self, out: &mut Vec<u8>) {
        self.namespace.put(out);
        self.period.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<TableKey, DecodeError> {
        Ok(TableKey { namespace: Encode::take(rest)?, period: Encode::take(rest)? })
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<(A, B), DecodeError> {
        Ok((A::take(rest)?, B::take(rest)?))
    }
}

const JOIN: u8 = 0;
const DRAIN: u8 = 1;
const DECOMMISSION: u8 = 2;
const RECOMMISSION: u8 = 3;
const CONFIGURE: u8 = 4;
// From FormatLevel::TIMES on.
const CREATE_NAMESPACE: u8 = 5;
const CLEAR_NAMESPACE: u8 = 6;
const DROP_NAMESPACE: u8 = 7;
// From FormatLevel::NAMESPACE_SETTINGS on.
const DROP_PLAIN_NAMESPACE: u8 = 8;
const SET_NAMESPACE: u8 = 9;
const SETTLE_NAMESPACES: u8 = 10;
// From FormatLevel::SPLITS on.
const SET_MIN_SHARDS: u8 = 11;
// From FormatLevel::REDIS_SETS on.
const CREATE_SET: u8 = 12;
const DELETE_SET: u8 = 13;
// From FormatLevel::CHOSEN_SETTINGS on.
const CHANGE_SETTINGS: u8 = 14;
// From FormatLevel::CLOSED_PERIODS on.
const CHANGE_CLOSING: u8 = 15;
// From FormatLevel::CLOSING_WAITS on.
const COMPLETE_CLOSING: u8 = 115;

impl Encode for ClusterChange {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            ClusterChange::Join { invitation, replaces, description } => {
                out.push(JOIN);
                invitation.put(out);
                replaces.put(out);
                description.put(out);
            }
            ClusterChange::Drain { node, micros } => {
                out.push(DRAIN);
                node.put(out);
                micros.put(out);
            }
            ClusterChange::Decommission(node) => {
                out.push(DECOMMISSION);
                node.put(out);
            }
            ClusterChange::Recommission(node) => {
                out.push(RECOMMISSION);
                node.put(out);
            }
            ClusterChange::Configure(settings) => {
                out.push(CONFIGURE);
                settings.put(out);
            }
            ClusterChange::CreateNamespace(namespace) => {
                out.push(CREATE_NAMESPACE);
                namespace.put(out);
            }
            ClusterChange::ClearNamespace { id, after } => {
                out.push(CLEAR_NAMESPACE);
                id.put(out);
                after.put(out);
            }
            ClusterChange::DropNamespace(id) => {
                out.push(DROP_NAMESPACE);
                id.put(out);
            }
            ClusterChange::DropPlainNamespace(id) => (DROP_PLAIN_NAMESPACE, *id).put(out),
            ClusterChange::SetNamespace { id, change, nonce } => {
                out.push(SET_NAMESPACE);
                id.put(out);
                change.put(out);
                nonce.put(out);
            }
            ClusterChange::SettleNamespaces(revision) => (SETTLE_NAMESPACES, *revision).put(out),
            ClusterChange::SetMinShards(shards) => (SET_MIN_SHARDS, *shards).put(out),
            ClusterChange::CreateSet(name) => {
                out.push(CREATE_SET);
                name.put(out);
            }
            ClusterChange::DeleteSet { id, after } => (DELETE_SET, (*id, *after)).put(out),
            ClusterChange::ChangeSettings(change) => (CHANGE_SETTINGS, *change).put(out),
            ClusterChange::CompleteClosing { id, through, after } => {
                (COMPLETE_CLOSING, (*id, (*through, *after))).put(out);
            }
            ClusterChange::ChangeClosing { id, change, after, now } => {
                (CHANGE_CLOSING, ((*id, *change), (*after, *now))).put(out);
            }
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ClusterChange, DecodeError> {
        Ok(match u8::take(rest)? {
            JOIN => ClusterChange::Join {
                invitation: Encode::take(rest)?,
                replaces: Encode::take(rest)?,
                description: Encode::take(rest)?,
            },
            DRAIN => ClusterChange::Drain { node: Encode::take(rest)?, micros: Encode::take(rest)? },
            DECOMMISSION => ClusterChange::Decommission(Encode::take(rest)?),
            RECOMMISSION => ClusterChange::Recommission(Encode::take(rest)?),
            CONFIGURE => ClusterChange::Configure(Encode::take(rest)?),
            CREATE_NAMESPACE => ClusterChange::CreateNamespace(Encode::take(rest)?),
            CLEAR_NAMESPACE => ClusterChange::ClearNamespace { id: Encode::take(rest)?, after: Encode::take(rest)? },
            DROP_NAMESPACE => ClusterChange::DropNamespace(Encode::take(rest)?),
            DROP_PLAIN_NAMESPACE => ClusterChange::DropPlainNamespace(Encode::take(rest)?),
            SET_NAMESPACE => ClusterChange::SetNamespace {
                id: Encode::take(rest)?,
                change: Encode::take(rest)?,
                nonce: Encode::take(rest)?,
            },
            SETTLE_NAMESPACES => ClusterChange::SettleNamespaces(Encode::take(rest)?),
            SET_MIN_SHARDS => ClusterChange::SetMinShards(Encode::take(rest)?),
            CREATE_SET => ClusterChange::CreateSet(Encode::take(rest)?),
            DELETE_SET => ClusterChange::DeleteSet { id: Encode::take(rest)?, after: Encode::take(rest)? },
            CHANGE_SETTINGS => ClusterChange::ChangeSettings(Encode::take(rest)?),
            COMPLETE_CLOSING => {
                let (id, (through, after)) = Encode::take(rest)?;
                ClusterChange::CompleteClosing { id, through, after }
            }
            CHANGE_CLOSING => {
                let ((id, change), (after, now)) = Encode::take(rest)?;
                ClusterChange::ChangeClosing { id, change, after, now }
            }
            _ => return Err(DecodeError("unknown change of the cluster")),
        })
    }
}

/// As a backup stores it.
impl Encode for SavedName {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.session.0.put(out);
        let input = |input: InputProgress| (input.digest, input.is_complete);
        self.closed.map(|closed| (closed.progress.0, closed.input.map(input))).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<SavedName, DecodeError> {
        let name = Encode::take(rest)?;
        let session = SessionId(Encode::take(rest)?);
        let closed =
            <Option<(u64, Option<(u64, bool)>)> as Encode>::take(rest)?.map(|(progress, input)| ClosedSession {
                progress: Sequence(progress),
                input: input.map(|(digest, is_complete)| InputProgress { digest, is_complete }),
            });
        Ok(SavedName { name, session, closed })
    }
}
