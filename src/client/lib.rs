//! The client library: what applications use to talk to a cluster. Start with [`blocking::Client`]: its module has
//! examples.
//!
//! The client may not depend on the engine, glommio or io_uring, so applications compile none of them.
//!
//! | module | what it is |
//! |---|---|
//! | [`blocking`] | a client for synchronous code: it runs in the calling thread, without a runtime |
//! | `tokio` | an async client (feature `tokio`): clone it to use it from several tasks |
//! | [`core`] | the logic of both, without I/O: sequence numbers, routing, retries, hedged requests |
//! | [`Options`] | a builder for the options of all clients |
//! | `Credentials` | the CA and the token for a secure cluster (feature `tls`) |
//! | [`batch`] | many increments in one request |
//! | [`EventOptions`], [`EventBatch`] | increments with ids, which count once even if another process repeats them |
//! | [`ReserveOptions`], [`ReserveBatch`] | holds, which keep an amount free until the true amount is counted |
//! | [`report`] | series, the top of several periods, ranks and listings |
//! | [`request_id`], [`resolved`] | the id of a request, and its outcome, which can be looked up later |
//! | [`blocking::Connection`] | one low-level connection without a session, for tests and measurements |
//!
//! **Exactly once.** Requests are idempotent. The client retries an increment until the call's timeout, and servers
//! deduplicate the retries: it is applied only once, and a retry gets the original reply. A call ends in one of five
//! ways:
//!
//! | result | the increments |
//! |---|---|
//! | a reply | each succeeded or failed by itself; one that failed was not counted |
//! | [`ClientError::Refused`] | were not counted, and never will be |
//! | [`ClientError::Unavailable`] | were not counted because of an outage; it is safe to send them again |
//! | [`ClientError::Unreachable`], [`ClientError::Tls`] | were not sent |
//! | [`ClientError::Unknown`] | were counted once or not at all; `resolve` finds out which, by the request's id |
//!
//! Changes of nodes, namespaces and session names end with [`ClientError::InDoubt`] instead of `Unknown`.
//!
//! A timeout does not mean that an increment failed: if it was sent but got no reply in time, its outcome is unknown.
//! To resolve a request also cancels it: what was not counted by then never will be. Servers keep the outcome for as
//! long as the session may live.
//!
//! **At most once.** Increments can also be sent without a session ([`core::Delivery::AtMostOnce`]). Servers then
//! remember nothing, so the client never retries, and if the connection breaks before the reply, the outcome stays
//! unknown.
//!
//! **Fork.** A client that is copied into a forked process starts over there, with connections and a session of its
//! own. Operations that were in flight belong to the parent; to wait for them in the child is an error. The tokio
//! client only returns errors in the child, because its threads exist only in the parent.

pub mod batch;
mod batcher;
pub mod blocking;
pub mod core;
#[cfg(feature = "tls")]
mod credentials;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
#[doc(hidden)]
pub mod epoll_wait;
mod events;
pub mod expiry;
mod holds;
mod increment;
mod linked;
mod options;
#[doc(hidden)]
pub mod output_file;
mod pipeline;
mod process;
pub mod report;
pub mod request_id;
pub mod resolved;
mod throttle;
#[cfg(feature = "tokio")]
pub mod tokio;
mod transport;

#[cfg(test)]
mod socket_tests;

#[cfg(feature = "tls")]
pub use credentials::{Credentials, CredentialsError};
pub use dkc_types::calendar::{Calendar, CalendarUnit, NamespaceInfo, UtcOffsets};
pub use dkc_types::closing::{Closing, PendingClosing};
pub use dkc_types::event_time::TimePrecision;
pub use dkc_types::load::{Load, RefusalReason, UserLoad};
pub use dkc_types::metering::{LinkError, Metering};
pub use dkc_types::namespace::{Limit, Namespace, NamespaceChange, Periods, Scope};
pub use dkc_types::quota::{Quota, QuotaChange, QuotaList, QuotaPattern, QuotaSize, QuotaUse};
pub use dkc_types::reservation::{HoldHandle, IdState, ListedHold};
pub use dkc_types::throttle::durations::Decision;
pub use dkc_types::throttle::{Throttle, ThrottleError};
pub use dkc_wire::calls::AcceptTime;
pub use dkc_wire::calls::calendars::{CreateCalendar, DescribeNamespace, SetZone};
pub use dkc_wire::calls::hot_keys::{HotKey, HotKeyList, SampleKeys};
pub use dkc_wire::calls::local_state::{LocalState, ReadLocalState};
pub use dkc_wire::calls::quotas::{ListQuotas, QuotaUseList, ReadQuotaUse, SetQuotas};
pub use dkc_wire::calls::user_load::{ReadUserLoad, UserLoadList};
pub use events::{EventBatch, EventError, EventOptions, EventOutcome};
pub use expiry::{ExpiringCount, TimeToLive};
pub use holds::{Hold, Lookup, LookupBatch, ReleaseBatch, ReserveBatch, ReserveOptions, Reserved};
pub use increment::{CallBounds, IncrementOptions, Incremented};
pub use linked::{CallKeys, Calls, Linked};
pub use options::{Options, parse_endpoint};
pub use transport::Transport;

use batch::Batch;
use dkc_types::error::ErrorCode;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::TOP_KEYS_MAX;
use dkc_types::update::Update;
use dkc_wire::client::IncrementReply;
use std::time::Duration;
use thiserror::Error;

/// Index of the address that a connection attempt tries first, if a host name has several: the first one may be down,
/// and leave no time for the others. The count of one bits is used because `attempt` itself may be always even or
/// always odd for a server, if the client dials two in turn.
fn first_address(attempt: u64, addresses: usize) -> usize {
    attempt.count_ones() as usize % addresses.max(1)
}

/// Longer timeouts are cut to this, so that adding them to a clock cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// Why a request failed that got no answer.
const TOO_LATE: &str = "no reply arrived in time";

/// Why an operation ended in a forked process that had inherited it.
const BELONGS_TO_PARENT: &str = "the process was forked while this was in flight: only the parent gets the reply";

/// Why a client's call failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No server could be reached, none replied in time, or the call ended before it was sent. No increment was
    /// applied.
    #[error("{reason}")]
    Unreachable {
        /// What was tried, and how it failed.
        reason: String,
    },
    /// The request was refused, by a server or because it breaks a limit. Nothing was applied.
    #[error("refused: {text}")]
    Refused {
        /// The reason; never `Ok` or `Unknown`.
        code: ErrorCode,
        /// A message of one line.
        text: String,
    },
    /// A server replied that the cluster cannot serve the request at the moment. Nothing was applied, so it is safe to
    /// repeat the call, as after [`ClientError::Unreachable`].
    #[error("unavailable: {text}")]
    Unavailable {
        /// The reason; see [`ErrorCode::is_outage`].
        code: ErrorCode,
        /// A message of one line.
        text: String,
    },
    /// Increments were sent, but no definite reply arrived: each was applied once or not at all, or may still be
    /// applied.
    #[error("{}, and may have been applied: {reason}", describe_unanswered(*increments))]
    Unknown {
        /// How many increments.
        increments: u64,
        /// What happened to the connection, or what the server said.
        reason: String,
        /// The last error code that a server returned, if any. It speaks of one attempt: another one may have been
        /// applied.
        last: Option<ErrorCode>,
        /// Pass it to `resolve` later, to find out what happened. `None` if that is impossible: the increments were
        /// sent without a session, or by the parent of a forked process.
        id: Option<request_id::RequestId>,
    },
    /// A change of the cluster, a namespace or a session name has no definite result, or a deletion has succeeded for
    /// only some of its keys. It may have been applied, wholly or in part, or may still be.
    #[error("some or all of it may have been applied: {reason}")]
    InDoubt {
        /// What happened to the connection, or what the server said.
        reason: String,
        /// The last error code that a server replied, if any. It speaks of one attempt or one shard.
        last: Option<ErrorCode>,
    },
    /// The server violated the protocol. No increment was in flight.
    #[error("the server does not follow the protocol: {reason}")]
    Protocol {
        /// The rule that was broken.
        reason: String,
    },
    /// The client has credentials, and the server does not speak TLS or has no certificate of their CA. Nothing was
    /// sent to it, and no increment was applied.
    #[error("no secure connection: {reason}")]
    Tls {
        /// What is wrong, and what to do.
        reason: String,
    },
}

impl ClientError {
    /// The error for a request that a server refused with `code`. `increments` says how many the request had; 0 for
    /// reads.
    #[must_use]
    pub fn from_code(code: ErrorCode, text: String, increments: u64) -> ClientError {
        if code.is_outage() {
            ClientError::Unavailable { code, text }
        } else if code.is_definite() {
            ClientError::Refused { code, text }
        } else if increments > 0 {
            ClientError::Unknown { increments, reason: text, last: Some(code), id: None }
        } else {
            ClientError::Unreachable { reason: text }
        }
    }

    /// Whether something was sent that may have been done, though there is no definite reply.
    #[must_use]
    pub fn may_be_done(&self) -> bool {
        matches!(self, ClientError::Unknown { .. } | ClientError::InDoubt { .. })
    }

    /// Whether the cluster could not be reached, or could not serve the request. Nothing was applied, and the same call
    /// may succeed later.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        matches!(self, ClientError::Unreachable { .. } | ClientError::Unavailable { .. })
    }

    /// The last error code that a server returned, if any.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. } => Some(*code),
            ClientError::Unknown { last, .. } | ClientError::InDoubt { last, .. } => *last,
            _ => None,
        }
    }

    /// The message, without the words for the kind of error.
    fn reason(&self) -> &str {
        let (ClientError::Unreachable { reason }
        | ClientError::Refused { text: reason, .. }
        | ClientError::Unavailable { text: reason, .. }
        | ClientError::Unknown { reason, .. }
        | ClientError::InDoubt { reason, .. }
        | ClientError::Protocol { reason }
        | ClientError::Tls { reason }) = self;
        reason
    }

    /// The same error, with the server's address in front of its message.
    fn at(mut self, endpoint: &str) -> ClientError {
        let (ClientError::Unreachable { reason }
        | ClientError::Refused { text: reason, .. }
        | ClientError::Unavailable { text: reason, .. }
        | ClientError::Unknown { reason, .. }
        | ClientError::InDoubt { reason, .. }
        | ClientError::Protocol { reason }
        | ClientError::Tls { reason }) = &mut self;
        reason.insert_str(0, &format!("{endpoint}: "));
        self
    }
}

fn describe_unanswered(increments: u64) -> String {
    match increments {
        1 => "an increment was sent but got no reply".to_owned(),
        _ => format!("{increments} increments were sent but got no reply"),
    }
}

/// Collects increments in a batch. Fails if they break a limit.
fn batch_of<K: AsRef<[u8]>>(increments: &[(K, i64)]) -> Result<Batch, ClientError> {
    let mut batch = Batch::new();
    for (key, delta) in increments {
        batch.push(key.as_ref(), *delta)?;
    }
    Ok(batch)
}

/// The new count after a request with one increment.
fn single_count(reply: &IncrementReply) -> Result<i64, ClientError> {
    match (reply.outcome(0), reply.values.first()) {
        (ErrorCode::Ok, Some(&count)) => Ok(count),
        (ErrorCode::Ok, None) => Err(unexpected_reply()),
        (code, _) => Err(ClientError::from_code(code, code.advice().to_owned(), 1)),
    }
}

/// The new count after an increment without bounds of its own, for which those of the namespace are an error.
fn plain_count(reply: &IncrementReply, delta: i64) -> Result<i64, ClientError> {
    match (reply.outcome(0), reply.values.first(), reply.limit) {
        (code @ ErrorCode::OutOfBounds, Some(&count), Some(limit)) => {
            Err(ClientError::Refused { code, text: limit.explain_held(count, reply.held(0), delta) })
        }
        _ => single_count(reply),
    }
}

/// The result of an increment with bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundedCount {
    /// It was added. This is the new count.
    Applied(i64),
    /// The new count would be outside the bounds. This is the unchanged one; 0 if there is no such key.
    OutOfBounds(i64),
}

/// The result of a request with one increment within bounds.
fn bounded_count(reply: &IncrementReply) -> Result<BoundedCount, ClientError> {
    match (reply.outcome(0), reply.values.first()) {
        (ErrorCode::OutOfBounds, Some(&count)) => Ok(BoundedCount::OutOfBounds(count)),
        _ => single_count(reply).map(BoundedCount::Applied),
    }
}

/// The result of an increment that is capped at bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SaturatedCount {
    /// The new count.
    pub count: i64,
    /// What was added.
    pub added: i64,
}

/// The result of a request with one increment that is capped at bounds.
fn saturated_count(reply: &IncrementReply, delta: i64) -> Result<SaturatedCount, ClientError> {
    match (reply.outcome(0), reply.values.first()) {
        (ErrorCode::OutOfBounds, Some(&added)) => {
            Ok(SaturatedCount { count: reply.capped_counts.first().copied().unwrap_or(0), added })
        }
        _ => single_count(reply).map(|count| SaturatedCount { count, added: delta }),
    }
}

/// What each deleted key had counted; `None` if it did not exist.
fn deleted_counts(reply: &IncrementReply) -> Result<Vec<Option<i64>>, ClientError> {
    let deleted = || (0..reply.values.len()).filter(|position| reply.outcome(*position) == ErrorCode::Ok).count();
    let count = |(position, count): (usize, &i64)| match reply.outcome(position) {
        ErrorCode::Ok => Ok(Some(*count)),
        ErrorCode::NoKey => Ok(None),
        code if deleted() > 0 => {
            let reason =
                format!("{} of {} keys were deleted; for others {}", deleted(), reply.values.len(), code.cause());
            Err(ClientError::InDoubt { reason, last: Some(code) })
        }
        code => Err(ClientError::from_code(code, code.advice().to_owned(), 1)),
    };
    reply.values.iter().enumerate().map(count).collect()
}

/// A batch of keys to delete. Fails if they break a limit.
fn deletion_of<K: AsRef<[u8]>>(keys: &[K]) -> Result<Batch, ClientError> {
    let mut batch = Batch::of(Update::Delete);
    for key in keys {
        batch.push(key.as_ref(), 0)?;
    }
    Ok(batch)
}

/// Finds a namespace by its name.
fn find_namespace(all: Vec<Namespace>, name: &str) -> Result<Namespace, ClientError> {
    all.into_iter().find(|namespace| namespace.name == name).ok_or_else(|| missing_namespace(name))
}

fn missing_namespace(name: &str) -> ClientError {
    ClientError::Refused { code: ErrorCode::NoNamespace, text: format!("there is no namespace {name:?}") }
}

/// Checks how many keys a TopK asks for.
fn check_top_k(k: u32) -> Result<(), ClientError> {
    if (1..=TOP_KEYS_MAX).contains(&(k as usize)) {
        return Ok(());
    }
    let text = format!("k is {k}, from 1 to {TOP_KEYS_MAX} is allowed");
    Err(ClientError::Refused { code: ErrorCode::TooLarge, text })
}

/// A length of time in whole seconds, rounded up.
fn whole_seconds(time: Duration) -> u32 {
    let seconds = time.as_secs().saturating_add((time.subsec_nanos() > 0).into());
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

/// Packs keys for a request. Fails if they break a limit.
fn pack<K: AsRef<[u8]>>(keys: &[K]) -> Result<PackedKeys, ClientError> {
    let mut packed = PackedKeys::default();
    for key in keys {
        batch::check_key(&packed, key.as_ref())?;
        packed.push(key.as_ref());
    }
    Ok(packed)
}

/// Never happens: the pipeline checks that each reply fits its request, but the types do not show that.
fn unexpected_reply() -> ClientError {
    ClientError::Protocol { reason: "the reply does not match the request".to_owned() }
}

#[cfg(test)]
mod tests {
    use crate::*;

    #[test]
    fn a_deletion_is_called_refused_only_if_it_deleted_no_key() {
        let error = |first: ErrorCode| {
            let outcomes = vec![first as u8, ErrorCode::Unavailable as u8];
            deleted_counts(&IncrementReply { outcomes, values: vec![1, 0], ..IncrementReply::default() }).unwrap_err()
        };
        assert!(error(ErrorCode::Ok).may_be_done());
        assert!(matches!(error(ErrorCode::NoKey), ClientError::Unavailable { code: ErrorCode::Unavailable, .. }));
    }

    #[test]
    fn an_outage_is_neither_a_refusal_nor_an_unknown_outcome() {
        use ErrorCode::*;
        let error = |code| ClientError::from_code(code, String::new(), 1);
        for code in [Unavailable, Overloaded, ShuttingDown, WrongShard] {
            assert_eq!(error(code), ClientError::Unavailable { code, text: String::new() });
            assert!(error(code).is_outage() && !error(code).may_be_done() && error(code).code() == Some(code));
        }
        for code in [OutOfBounds, MemoryFull, DiskFull, Forbidden] {
            assert!(matches!(error(code), ClientError::Refused { .. }) && !error(code).is_outage());
        }
        assert!(error(Unknown).may_be_done() && !error(Unknown).is_outage());
    }
}
