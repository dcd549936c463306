//! Results of operations.

use super::ClusterAnswer;
#[cfg(doc)]
use super::Op;
use crate::resolved::Resolved;
use crate::{ClientError, unexpected_reply};
use dkc_types::ids::{Sequence, SessionId};
use dkc_types::namespace::Namespace;
use dkc_types::session::InputProgress;
use dkc_wire::client::{GetReply, IncrementReply, ScanReply, SessionList, Status, TopKReply};

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Each increment succeeded or failed individually: see [`IncrementReply::outcome`]. Those that failed were not
    /// applied.
    Incremented(IncrementReply),
    /// A request with this number has already completed, in this process or an earlier one, so it was not sent again.
    Settled,
    /// Counts.
    Counts(GetReply),
    /// The highest counts.
    Top(TopKReply),
    /// A piece of a scan.
    Scanned(ScanReply),
    /// The status of a server.
    Status(Status),
    /// What happened to a request.
    Resolved(Resolved),
    /// The named session is open.
    Opened(Named),
    /// The named session is closed.
    Closed,
    /// Names of sessions.
    Sessions(SessionList),
    /// The name was forgotten.
    Forgotten {
        /// Whether the name was in use. After a retry this can be false even if it was: the first attempt may have
        /// removed it.
        was_known: bool,
    },
    /// The result of a cluster-wide operation.
    Cluster(ClusterAnswer),
    /// All namespaces, after the change if one was asked for.
    Namespaces(Vec<Namespace>),
    /// The encoded reply to a call.
    Called(Vec<u8>),
    /// The client is connected to a server.
    Connected,
}

/// A named session that was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    /// The session.
    pub session: SessionId,
    /// All requests up to this number are done (acknowledged up to here). Continue with the next number.
    pub settled: Sequence,
    /// The highest number that was used before. The session cannot be closed until all requests up to this number have
    /// been resent and have completed.
    pub reached: Sequence,
    /// The session had not been closed, so the client that had it may have sent requests above `settled`. Send them
    /// again with the same numbers and the same content: each is applied once.
    pub resumed: bool,
    /// The input up to `reached`, if the session tracks its input; the digest is 0 if it is not known. If the input is
    /// complete, all of it was counted, and no session was opened.
    pub input: Option<InputProgress>,
    /// The highest number above `settled` whose request was resolved as not applied; it can never be applied later. 0
    /// if there is none.
    pub fenced: Sequence,
    /// How long the session lives at least, in microseconds from when it was first opened.
    pub age_micros_max: u64,
}

/// What the operation of a call is answered with. Any other answer is an error that never happens.
impl Answer {
    pub(crate) fn into_increments(self) -> Result<IncrementReply, ClientError> {
        match self {
            Answer::Incremented(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_counts(self) -> Result<GetReply, ClientError> {
        match self {
            Answer::Counts(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    #[doc(hidden)]
    pub fn into_top(self) -> Result<TopKReply, ClientError> {
        match self {
            Answer::Top(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_status(self) -> Result<Status, ClientError> {
        match self {
            Answer::Status(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_resolved(self) -> Result<Resolved, ClientError> {
        match self {
            Answer::Resolved(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_namespaces(self) -> Result<Vec<Namespace>, ClientError> {
        match self {
            Answer::Namespaces(namespaces) => Ok(namespaces),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) fn into_named(self) -> Result<Named, ClientError> {
        match self {
            Answer::Opened(reply) => Ok(reply),
            _ => Err(unexpected_reply()),
        }
    }
}
