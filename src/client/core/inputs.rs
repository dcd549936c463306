//! What a caller gives to the client: operations to run, and events to handle.

#[cfg(doc)]
use super::{Answer, Client, Named};
use super::{ClusterOp, LinkId, SubmitError, refused};
use crate::LookupBatch;
use crate::batch::Batch;
use crate::check_top_k;
use crate::request_id::RequestId;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Sequence;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{SESSION_NAME_BYTES_MAX, SESSIONS_LISTED_MAX, TOP_RECENT_SECONDS_MAX};
use dkc_types::session::InputProgress;
use dkc_types::update::{Bounds, Update};
use dkc_wire::client::{NamespacesRequest, ScanRequest};

/// The delivery guarantee of increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Exactly once: the client retries the request, and servers deduplicate it.
    ExactlyOnce,
    /// Exactly once, under this sequence number of the named session. The content must be the same each time that the
    /// number is sent, in this process and in later ones.
    Numbered(Sequence),
    /// Exactly once, in a named session that tracks its input. Every attempt with a number must have the same
    /// `want_values`, even in a later process: shards repeat their first reply, so the outcome would otherwise stay
    /// unknown.
    Tracked {
        /// The sequence number.
        number: Sequence,
        /// Digest of all input up to the end of this request. Servers compare it to tell whether a retry has the same
        /// content. Never 0.
        input_digest: u64,
    },
    /// At most once, without a session. The client never retries the request, because servers could not tell a retry
    /// from a new request. If the connection breaks before the reply, the outcome stays unknown.
    AtMostOnce,
}

impl Delivery {
    /// The sequence number, if the caller chose it.
    pub(super) fn number(self) -> Option<Sequence> {
        match self {
            Delivery::Numbered(number) | Delivery::Tracked { number, .. } => Some(number),
            Delivery::ExactlyOnce | Delivery::AtMostOnce => None,
        }
    }
}

/// An operation that a client can run.
#[derive(Clone, Debug)]
pub enum Op {
    /// Add deltas to counts. Returns [`Answer::Incremented`].
    Increment {
        /// At least one increment.
        batch: Batch,
        /// Whether to return the new counts.
        want_values: bool,
        /// The delivery guarantee.
        delivery: Delivery,
    },
    /// Read counts. Returns [`Answer::Counts`].
    Get {
        /// At least one key, within the limits of a batch.
        keys: PackedKeys,
        /// The read consistency.
        reading: ReadConsistency,
    },
    /// Read counts, linearizably, also in the periods before the selected one. Returns [`Answer::Counts`], which may
    /// have fewer periods: none beyond the retention, and no more counts than a batch.
    Series {
        /// At least one key, within the limits of a batch.
        keys: PackedKeys,
        /// How many earlier periods to read.
        earlier: u32,
    },
    /// Read counts with their held amounts, and the states of event ids. Returns [`Answer::Counts`].
    Lookup(LookupBatch),
    /// Read the highest counts. Returns [`Answer::Top`].
    TopK {
        /// From 1 to [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX).
        k: u32,
        /// The read consistency.
        reading: ReadConsistency,
    },
    /// Read the TopK of a time window: the keys whose counts increased most. Returns [`Answer::Top`].
    TopRecent {
        /// From 1 to [`TOP_KEYS_MAX`](dkc_types::limits::TOP_KEYS_MAX).
        k: u32,
        /// The length of the window, from 1 to [`TOP_RECENT_SECONDS_MAX`].
        last_seconds: u32,
        /// The read consistency.
        reading: ReadConsistency,
    },
    /// Read a piece of a scan, which is a consistent snapshot of a shard. Returns [`Answer::Scanned`].
    Scan(ScanRequest),
    /// Like [`Op::Scan`], for the keys that begin with these bytes.
    ScanPrefix {
        /// Which piece.
        scan: ScanRequest,
        /// The first bytes of the keys.
        prefix: Vec<u8>,
    },
    /// Read the status of a server. Returns [`Answer::Status`].
    Status,
    /// Find out what happened to a request, and fence it: if it was not applied yet, it never will be. Returns
    /// [`Answer::Resolved`].
    Resolve {
        /// The request.
        id: RequestId,
        /// Its keys, if they are known; otherwise every shard is asked.
        keys: Option<PackedKeys>,
    },
    /// Open a named session, or take it over from the client that has it. Returns [`Answer::Opened`].
    Open {
        /// The name, from 1 to [`SESSION_NAME_BYTES_MAX`] bytes.
        name: Vec<u8>,
    },
    /// Close the named session. All of its requests must be complete, and it accepts no more. If this fails, the
    /// session may or may not have been closed: open it again to find out. Returns [`Answer::Closed`].
    Close,
    /// Like [`Op::Open`], for a session that tracks its input, so that a later run can check that it has the same
    /// input. A session that was first opened without tracking continues without it: see [`Named::input`].
    OpenTracked {
        /// The name, from 1 to [`SESSION_NAME_BYTES_MAX`] bytes.
        name: Vec<u8>,
    },
    /// Like [`Op::Close`], for a session that tracks its input.
    CloseTracked {
        /// The input up to the end of the last request.
        input: InputProgress,
    },
    /// List named sessions. Returns [`Answer::Sessions`].
    ListSessions {
        /// Only names after this name, in byte order; if empty, all names.
        after: Vec<u8>,
        /// The maximum number of names to return: from 1 to [`SESSIONS_LISTED_MAX`].
        limit: u32,
    },
    /// End a named session and forget its name. The same input would then be applied again. Returns
    /// [`Answer::Forgotten`].
    ForgetSession {
        /// The name, from 1 to [`SESSION_NAME_BYTES_MAX`] bytes.
        name: Vec<u8>,
    },
    /// List the namespaces, or change them. Returns [`Answer::Namespaces`].
    Namespaces(NamespacesRequest),
    /// Ask about the cluster as a whole, or change it. Returns [`Answer::Cluster`].
    Cluster(Box<ClusterOp>),
    /// Wait until the client is connected to a server. Returns [`Answer::Connected`].
    Connect,
}

/// Something that happened, as the caller reports it.
#[derive(Clone, Debug)]
pub enum Event {
    /// A connection that was asked for is established.
    Connected(LinkId),
    /// A connection could not be established, or broke.
    Disconnected(LinkId, String),
    /// This many bytes were read into [`Client::space`].
    Received(LinkId, usize),
    /// This many bytes of [`Client::unsent`] were sent.
    Sent(LinkId, usize),
    /// Time has passed. Report everything that has arrived before this event: operations and connections time
    /// out only on this event.
    Tick,
}

/// Checks the rules that need no server.
pub(super) fn check(op: &Op) -> Result<(), SubmitError> {
    match op {
        // Increments.
        Op::Increment { batch, .. } if batch.is_empty() => {
            Err(refused(ErrorCode::Malformed, "the batch is empty".to_owned()))
        }
        Op::Increment { batch, want_values, delivery }
            if let Some(ids) = batch.event_ids()
                && (ids.len() != batch.len() || !*want_values || matches!(delivery, Delivery::Tracked { .. })) =>
        {
            let text = "a request with events needs one id per increment, must return counts, and cannot track input";
            Err(refused(ErrorCode::Malformed, text.to_owned()))
        }
        // Without any bounds, not even those of the namespace.
        Op::Increment { batch, delivery: Delivery::Tracked { .. }, .. }
            if batch.update() == Update::AddWithin(Bounds::NONE) =>
        {
            Ok(())
        }
        Op::Increment { batch, want_values, delivery }
            if batch.update() != Update::Add && (!*want_values || matches!(delivery, Delivery::Tracked { .. })) =>
        {
            let text = "a request that has bounds or deletes keys must return counts, and cannot track input";
            Err(refused(ErrorCode::Malformed, text.to_owned()))
        }

        // Reads.
        Op::Get { keys, .. } | Op::Series { keys, .. } if keys.is_empty() => {
            Err(refused(ErrorCode::Malformed, "no key was given".to_owned()))
        }
        Op::Lookup(batch) if batch.is_empty() => Err(refused(ErrorCode::Malformed, "no key was given".to_owned())),
        Op::TopK { k, .. } => check_top_k(*k).map_err(SubmitError::Refused),
        Op::TopRecent { last_seconds, .. } if !(1..=TOP_RECENT_SECONDS_MAX).contains(last_seconds) => {
            let text = format!("the window must be 1 to {TOP_RECENT_SECONDS_MAX} seconds long, not {last_seconds}");
            Err(refused(ErrorCode::TooLarge, text))
        }
        Op::TopRecent { k, .. } => check_top_k(*k).map_err(SubmitError::Refused),

        // Increments of tracked input.
        Op::Increment { delivery: Delivery::Tracked { input_digest: 0, .. }, .. } => {
            Err(refused(ErrorCode::Malformed, "a request of tracked input needs a digest".to_owned()))
        }

        // Sessions.
        Op::ListSessions { limit, .. } if *limit == 0 || *limit as usize > SESSIONS_LISTED_MAX => {
            Err(refused(ErrorCode::TooLarge, format!("the limit must be from 1 to {SESSIONS_LISTED_MAX}, not {limit}")))
        }
        Op::Open { name } | Op::OpenTracked { name } | Op::ForgetSession { name }
            if name.is_empty() || name.len() > SESSION_NAME_BYTES_MAX =>
        {
            let text = format!("a session name must have 1 to {SESSION_NAME_BYTES_MAX} bytes, not {}", name.len());
            Err(refused(ErrorCode::TooLarge, text))
        }

        Op::Cluster(op) => op.check(),
        _ => Ok(()),
    }
}
