//! The requests that commands need, and their encoding.

use std::ops::Range;

use super::scores::MEMBER_CASES;
use super::sorted_set::query::Query;
use super::words::{Refusal, is_valid_key};
use dkc_types::consistency::ReadConsistency::Linearizable;
use dkc_types::ids::{NamespaceId, Revision, Sequence, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{BATCH_KEYS_MAX, REQUEST_BYTES_MAX};
use dkc_types::namespace::Scope;
use dkc_types::operation::Operations;
use dkc_types::ranking::TieOrder;
use dkc_types::reservation::EventAction;
use dkc_types::session::Credentials;
use dkc_types::update::Update;
use dkc_wire::calls::rankings::ReadRankings;
use dkc_wire::calls::rows::{ReadRows, WantedRows};
use dkc_wire::client::{Encoder, EventIds, Hello, IncrementRequest, NamespacesRequest, OperateOptions, SessionStamp};
use dkc_wire::frame::Frame;
use dkc_wire::payload::PayloadError;
use dkc_wire::resp::WordsOf;

/// How many numbered increments of a session can be under way. A repeated one that is older may get `UNKNOWN`.
pub(super) const NUMBERED_MAX: usize = 64;
/// Bytes of a request besides its keys and deltas, at most.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
/// Bytes that a key takes in a request besides its own.
const KEY_OVERHEAD_BYTES: usize = 12;
/// Bytes that an event takes in a request besides its key and its id: the id's end, its time and its link.
pub(super) const ID_OVERHEAD_BYTES: usize = 13;

/// The next step of a session.
#[derive(Debug)]
pub enum Next<'a> {
    /// Give this request to the gateway, and call [`Session::next`](super::Session::next) again.
    Request(Frame<'a>),
    /// The same for plain increments, which need no frame, with the id of their request.
    Increments(u64, Result<IncrementRequest<'a>, PayloadError>),
    /// The same for a request about namespaces. Its reply need not list them.
    Namespaces(u64, NamespacesRequest),
    /// Call [`Session::next`](super::Session::next) again, if there is room for more replies.
    Again,
    /// It waits for bytes from the client.
    Bytes,
    /// It waits for a reply of the gateway.
    Answer,
    /// Close the connection once all replies are sent, and read nothing more from it.
    Close,
}

/// The set and the keys of a command. A name or key that cannot exist is empty.
pub(super) struct Arguments<'a> {
    pub(super) set: Option<&'a [u8]>,
    /// Where the counters are, unless they are in the default namespace.
    pub(super) login_namespace: Option<&'a [u8]>,
    pub(super) words: &'a PackedKeys,
    /// Where the keys are in `words`.
    pub(super) keys: Range<u32>,
}

impl<'a> Arguments<'a> {
    /// The name of the namespace of its keys. `None` is the default namespace.
    pub(super) fn namespace(&self) -> Option<&'a [u8]> {
        self.set.or(self.login_namespace)
    }

    pub(super) fn key(&self, position: usize) -> &'a [u8] {
        self.words.key(self.keys.start as usize + position)
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let words = self.words;
        self.keys.clone().map(move |at| words.key(at as usize))
    }

    /// The keys that requests carry.
    pub(super) fn valid_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.keys().filter(|key| !key.is_empty())
    }
}

/// The size of commands in a request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) keys: usize,
    /// Of the keys, and of the cases of operations.
    pub(super) bytes: usize,
}

impl Size {
    /// For a command with these keys. With a single key, it may become an operation with one case.
    pub(super) fn of_keys<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Size {
        let of_key = |key: &[u8]| Size { keys: 1, bytes: if is_valid_key(key) { key.len() } else { 0 } };
        match keys.map(of_key).fold(Size::default(), Size::plus) {
            Size { keys: 1, bytes } => Size { keys: 1, bytes: Operations::bytes_of(bytes, 1) },
            size => size,
        }
    }

    /// For the members of a `ZADD`.
    pub(super) fn of_members<'a>(members: impl Iterator<Item = &'a [u8]>) -> Size {
        let of_member = |member: &[u8]| Size { keys: 1, bytes: Operations::bytes_of(member.len(), MEMBER_CASES) };
        members.map(of_member).fold(Size::default(), Size::plus)
    }

    pub(super) fn plus(self, other: Size) -> Size {
        Size { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    /// Whether one request can have it.
    pub(super) fn fits(self) -> bool {
        let Size { keys, bytes } = self;
        keys <= BATCH_KEYS_MAX && bytes + keys * KEY_OVERHEAD_BYTES + REQUEST_OVERHEAD_BYTES <= REQUEST_BYTES_MAX
    }
}

/// All words, as keys to read or delete.
pub(super) fn checked_keys(words: WordsOf<'_>) -> Result<Option<WordsOf<'_>>, Refusal> {
    if !Size::of_keys(words.clone()).fits() {
        return Err(format!("ERR too many keys: a command has at most {BATCH_KEYS_MAX}, with 1 MiB together").into());
    }
    Ok(Some(words))
}

/// A request without its keys. Commands with equal calls can share a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    /// With the start of a period, it reads that period.
    Read(NamespaceId, Option<UnixSeconds>),
    /// Like `Read`, but also reads holds and event ids.
    ReadIds(NamespaceId, Option<UnixSeconds>),
    Write(NamespaceId, Update),
    /// Conditional operations.
    Operate(NamespaceId),
    Numbered(NamespaceId, Credentials, u64),
    Events {
        namespace: NamespaceId,
        /// The start of the period.
        at: Option<UnixSeconds>,
        action: EventAction,
        update: Update,
        ttl_seconds: Option<u32>,
    },
    Top {
        namespace: NamespaceId,
        /// The start of the period; `None` for the present one.
        at: Option<UnixSeconds>,
        k: u32,
        last_seconds: Option<u32>,
        /// Whether the totals may include due keys. Then the call waits only for due keys that would be in its answer.
        keys_only: bool,
    },
    /// The highest counts with ties in the order of Redis. The fields are those of `Top`.
    TopDescending {
        namespace: NamespaceId,
        at: Option<UnixSeconds>,
        k: u32,
        keys_only: bool,
    },
    /// Rows by rank, with ties in the order of Redis. With the start of a period, it reads that period.
    Rows(NamespaceId, Option<UnixSeconds>, WantedRows),
    /// A read that travels in the list of its round (`sorted_set::list`).
    Query(NamespaceId, Option<UnixSeconds>, Query),
    /// This many conditional deletes, in the period with this start.
    Remove(NamespaceId, Option<UnixSeconds>, usize),
    OpenSession,
    Resolve(Credentials, u64),
    Status,
    /// Brings the node's knowledge of the namespaces up to date.
    Lookup,
    Create(String),
    /// Deletes a set that was last cleared at this revision, unless it has periods or bounds.
    Delete(NamespaceId, Revision),
}

impl Call {
    /// The call for the exact number of members of a sorted set.
    pub(super) fn size_of(namespace: NamespaceId, at: Option<UnixSeconds>) -> Call {
        Call::Top { namespace, at, k: 1, last_seconds: None, keys_only: false }
    }

    /// The call for `DBSIZE` and `INFO`. Its number may include due keys, so that monitors get replies while many keys
    /// expire.
    pub(super) fn counters_in(namespace: NamespaceId) -> Call {
        Call::Top { namespace, at: None, k: 0, last_seconds: None, keys_only: false }
    }

    pub(super) fn has_keys(&self) -> bool {
        matches!(
            self,
            Call::Read(..)
                | Call::ReadIds(..)
                | Call::Write(..)
                | Call::Operate(_)
                | Call::Numbered(..)
                | Call::Events { .. }
        )
    }

    /// Whether one request can serve several commands.
    pub(super) fn is_shared(&self) -> bool {
        !matches!(self, Call::Numbered(..) | Call::Remove(..) | Call::OpenSession)
    }
}

/// The request that is being gathered.
#[derive(Debug, Default)]
pub(super) struct RequestScratch {
    encoder: Encoder,
    keys: PackedKeys,
    /// The other columns of increments, as a frame would have them.
    key_ends: Vec<[u8; 4]>,
    deltas: Vec<[u8; 8]>,
    /// The content of a [`Call::Operate`].
    pub(super) operations: Operations,
    /// The ids of a [`Call::Events`] or a [`Call::ReadIds`].
    ids: PackedKeys,
    /// Their times, in a namespace with periods.
    times: Vec<u64>,
    /// As [`EventIds::links`]. It ends with the last linked key.
    links: Vec<u8>,
    frame: Vec<u8>,
}

impl RequestScratch {
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.key_ends.clear();
        self.deltas.clear();
        self.operations.clear();
        self.ids.clear();
        self.times.clear();
        self.links.clear();
        self.frame.clear();
    }

    /// Number of keys.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn has_room_for(&self, key: &[u8]) -> bool {
        Size { keys: self.keys.len() + 1, bytes: self.keys.bytes.len() + key.len() }.fits()
    }

    pub(super) fn push(&mut self, key: &[u8], delta: i64) {
        self.keys.push(key);
        self.key_ends.push((self.keys.bytes.len() as u32).to_le_bytes());
        self.deltas.push(delta.to_le_bytes());
    }

    /// Gives this id and this time to the keys that have none yet. If there are several, they are linked.
    #[inline]
    pub(super) fn push_id(&mut self, id: &[u8], at: Option<UnixSeconds>) {
        self.ids.push(id);
        self.times.extend(at.map(|at| at.0));
        if self.ids.len() < self.keys.len() {
            self.link_last_keys(id, at);
        }
    }

    #[inline(never)]
    fn link_last_keys(&mut self, id: &[u8], at: Option<UnixSeconds>) {
        self.links.resize(self.ids.len(), 0);
        while self.ids.len() < self.keys.len() {
            self.ids.push(id);
            self.times.extend(at.map(|at| at.0));
            self.links.push(1);
        }
    }

    /// The first request of a connection. Its id is 0.
    pub(super) fn hello(&mut self) -> Next<'_> {
        let hello = Hello::new("Redis protocol");
        self.clear();
        self.encoder.hello(&mut self.frame, 0, &hello);
        Next::Request(whole(&self.frame))
    }

    /// The request that adds the deltas to the keys.
    pub(super) fn increments(&self, id: u64, namespace: NamespaceId) -> Next<'_> {
        let scope = Scope { namespace, at: None };
        Next::Increments(id, IncrementRequest::of_columns(&self.keys.bytes, &self.key_ends, &self.deltas, scope))
    }

    /// The request for a list of queries.
    pub(super) fn encode_queries(&mut self, id: u64, call: &ReadRankings) -> Next<'_> {
        self.encoder.control(&mut self.frame, id, &call.clone().into());
        Next::Request(whole(&self.frame))
    }

    /// The request for the operations that were gathered, in the period of a time.
    pub(super) fn encode_operations(&mut self, id: u64, scope: Scope) -> Next<'_> {
        self.encoder.within(scope).operate(&mut self.frame, id, &self.operations, OperateOptions::default());
        Next::Request(whole(&self.frame))
    }

    /// The request for a call, with the keys or operations that were gathered.
    pub(super) fn encode(&mut self, id: u64, call: &Call) -> Next<'_> {
        let scope = match *call {
            Call::Read(namespace, at)
            | Call::ReadIds(namespace, at)
            | Call::Top { namespace, at, .. }
            | Call::TopDescending { namespace, at, .. }
            | Call::Rows(namespace, at, _)
            | Call::Remove(namespace, at, _)
            | Call::Events { namespace, at, .. } => Scope { namespace, at },
            Call::Write(namespace, _) | Call::Operate(namespace) | Call::Numbered(namespace, ..) => {
                Scope { namespace, at: None }
            }
            _ => Scope::default(),
        };
        let deltas = || -> Vec<i64> { self.deltas.iter().copied().map(i64::from_le_bytes).collect() };
        // The client sends no acknowledgements. So a stamp acknowledges all but the last `unacknowledged` numbers.
        let stamp = |credentials, number: u64, unacknowledged| {
            let acked_up_to = Sequence(number.saturating_sub(unacknowledged));
            SessionStamp { credentials, sequence: Sequence(number), acked_up_to }
        };

        let encoder = self.encoder.within(scope);
        let frame = &mut self.frame;
        match *call {
            // The gateway takes these without a frame.
            Call::Write(namespace, Update::Add) => return self.increments(id, namespace),
            Call::Lookup => return Next::Namespaces(id, NamespacesRequest::List),
            Call::Create(ref name) => return Next::Namespaces(id, NamespacesRequest::CreateSet(name.clone())),
            Call::Delete(set, after) => return Next::Namespaces(id, NamespacesRequest::DeleteSet { id: set, after }),

            // All others are encoded as a native client would send them.
            Call::Read(..) => encoder.get(frame, id, &self.keys, Linearizable),
            Call::ReadIds(..) => encoder.lookup(frame, id, &self.keys, &self.ids),
            Call::Write(_, update) => encoder.update(frame, id, (&self.keys, &deltas()), update, None),
            Call::Operate(_) | Call::Remove(..) => {
                encoder.operate(frame, id, &self.operations, OperateOptions::default());
            }
            Call::Numbered(_, credentials, number) => {
                let stamp = stamp(credentials, number, NUMBERED_MAX as u64);
                encoder.increment(frame, id, &self.keys, &deltas(), true, Some(&stamp));
            }
            Call::Events { action, update, ttl_seconds, .. } => {
                if !self.links.is_empty() {
                    self.links.resize(self.keys.len(), 0);
                }
                let ids = EventIds {
                    action,
                    times: &self.times,
                    links: &self.links,
                    ..EventIds::new(&self.ids, ttl_seconds)
                };
                encoder.events(frame, id, (&self.keys, &deltas()), ids, update, None);
            }
            Call::Top { k, last_seconds, keys_only, .. } => {
                // No Redis reply lists shards.
                encoder.set_top_parts(false);
                match last_seconds {
                    _ if k == 0 => encoder.size(frame, id, Linearizable),
                    None if keys_only => encoder.top_keys(frame, id, k),
                    None => encoder.top_k(frame, id, k, Linearizable),
                    Some(seconds) => encoder.top_recent(frame, id, k, seconds, Linearizable),
                }
            }
            Call::TopDescending { k, keys_only, .. } => {
                encoder.set_top_parts(false);
                encoder.top_descending(frame, id, k, keys_only);
            }
            Call::Rows(_, _, ref wanted) => {
                let call = ReadRows { scope, ties: TieOrder::Descending, wanted: wanted.clone() };
                encoder.control(frame, id, &call.into());
            }
            Call::Query(..) => unreachable!("a query is sent with its list"),
            Call::OpenSession => encoder.open_session(frame, id, None),
            Call::Resolve(credentials, number) => encoder.resolve(frame, id, &stamp(credentials, number, 1), None),
            Call::Status => encoder.status(frame, id),
        }
        Next::Request(whole(&self.frame))
    }
}

/// A frame that this process has encoded.
pub(super) fn whole(bytes: &[u8]) -> Frame<'_> {
    const ID: Range<usize> = 16..24;
    let request_id = u64::from_le_bytes(bytes[ID].try_into().expect("eight bytes"));
    Frame { kind: bytes[5], request_id, payload: &bytes[ID.end..] }
}
