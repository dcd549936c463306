//! The error codes of the wire protocol, which clients see.
//!
//! Each module also has a small error type of its own, next to its code.

use std::fmt;

/// The text of [`ErrorCode::Unavailable`] for a request that needs the cluster's time. Clients recognize it, so it must
/// not change. Like [`ErrorCode::cause`], it does not say whether anything was applied.
#[doc(hidden)]
pub const NO_CLUSTER_TIME: &str = "the cluster's time is not known, and TTLs, periods and windows need it: \
                                          most nodes must be reachable, and their clocks must agree \
                                          (see `dkc status`)";

/// Why a request, or one increment of it, was refused. The numbers are those of `schema/common.fbs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum ErrorCode {
    /// No error.
    Ok = 0,
    /// The frame or the request does not follow the protocol.
    Malformed = 1,
    /// A key, a batch, a k or a frame is larger than its limit (or a key is empty).
    TooLarge = 2,
    /// The server does not know this request or protocol version.
    Unsupported = 3,
    /// The count would leave the range of a signed 64-bit integer.
    Overflow = 4,
    /// The server has reached a limit: of requests, connections, sessions or scans.
    Overloaded = 5,
    /// The shard has no leader that can commit at the moment.
    Unavailable = 6,
    /// The configured memory, or a memory quota, is exhausted.
    MemoryFull = 7,
    /// The disk is full, or the store is read-only because it cannot write its files.
    DiskFull = 8,
    /// No reply arrived in time. The request may have been applied, or may still be.
    Unknown = 9,
    /// The shard does not own the key, or there is no such shard.
    WrongShard = 10,
    /// The server is stopping.
    ShuttingDown = 11,
    /// The client has acknowledged the replies to all requests up to this number, so the shard has forgotten the
    /// outcome. This copy was not applied; an earlier one may have been.
    Forgotten = 12,
    /// The session has ended: it expired, was closed, or made room for another one. This copy was not applied; an
    /// earlier one may have been.
    SessionExpired = 13,
    /// The session has used this number for a request with other content.
    OtherContent = 14,
    /// The request was resolved before this copy arrived: no copy was applied in this shard, and none will be.
    Fenced = 15,
    /// The named session was opened again by another client. This copy was not applied; an earlier one may have been.
    SessionTaken = 16,
    /// The session does not exist, or the token belongs to another one.
    BadSession = 17,
    /// The scan cannot continue: its client paused for too long, too many keys changed meanwhile, the server was
    /// restarted, or the shard was moved or split.
    ScanLost = 18,
    /// The cluster cannot be changed in this way now, or the operator's key or the invitation is wrong.
    Refused = 19,
    /// The node was permanently removed from the cluster. Only nodes are told this.
    NodeRemoved = 20,
    /// The count would leave the bounds of the request or of the namespace.
    OutOfBounds = 21,
    /// There was no such key to delete, or no such hold to release.
    NoKey = 22,
    /// The namespace was dropped.
    NoNamespace = 23,
    /// The period is no longer kept, or has not begun.
    NoPeriod = 24,
    /// The user does not have permission for this request. This attempt was not applied; an earlier one may have been.
    Forbidden = 25,
    /// The port needs a login, the token is wrong, or its user was dropped.
    Unauthenticated = 26,
    /// The event was already counted. Like the next two codes, it is the outcome of one event, never of a request.
    Duplicate = 27,
    /// A bound already refused the event.
    RefusedBefore = 28,
    /// The event id was already used with a different delta.
    OtherDelta = 29,
    /// The event is older than its TTL, and its id may have been forgotten. It is the outcome of one event.
    TooOld = 30,
    /// The period is closed, so its counts cannot change. This attempt was not applied; an earlier one may have been.
    PeriodClosed = 31,
    /// A closing has begun, but holds in its periods can still settle. A retry completes it once they have ended.
    HoldsRemain = 32,
    /// A write would raise a sub-key of a metered namespace without its group's key. It is the outcome of one key.
    OmitsGroup = 33,
    /// A linked call leaves out a key on which its id has a hold. It is the outcome of one call.
    OmitsHeldKey = 34,
}

impl ErrorCode {
    /// How many codes there are. Their numbers begin at 0, and have no gaps.
    pub const COUNT: usize = 35;

    const ALL: [ErrorCode; ErrorCode::COUNT] = [
        ErrorCode::Ok,
        ErrorCode::Malformed,
        ErrorCode::TooLarge,
        ErrorCode::Unsupported,
        ErrorCode::Overflow,
        ErrorCode::Overloaded,
        ErrorCode::Unavailable,
        ErrorCode::MemoryFull,
        ErrorCode::DiskFull,
        ErrorCode::Unknown,
        ErrorCode::WrongShard,
        ErrorCode::ShuttingDown,
        ErrorCode::Forgotten,
        ErrorCode::SessionExpired,
        ErrorCode::OtherContent,
        ErrorCode::Fenced,
        ErrorCode::SessionTaken,
        ErrorCode::BadSession,
        ErrorCode::ScanLost,
        ErrorCode::Refused,
        ErrorCode::NodeRemoved,
        ErrorCode::OutOfBounds,
        ErrorCode::NoKey,
        ErrorCode::NoNamespace,
        ErrorCode::NoPeriod,
        ErrorCode::Forbidden,
        ErrorCode::Unauthenticated,
        ErrorCode::Duplicate,
        ErrorCode::RefusedBefore,
        ErrorCode::OtherDelta,
        ErrorCode::TooOld,
        ErrorCode::PeriodClosed,
        ErrorCode::HoldsRemain,
        ErrorCode::OmitsGroup,
        ErrorCode::OmitsHeldKey,
    ];

    /// The code with this number, if this version knows it.
    #[must_use]
    pub const fn from_u8(number: u8) -> Option<ErrorCode> {
        if (number as usize) < Self::ALL.len() { Some(Self::ALL[number as usize]) } else { None }
    }

    /// Whether the refusal promises that this copy of the request was not applied and never will be. An earlier copy
    /// with the same number may have been applied, unless [`ErrorCode::settles`] is true as well.
    #[must_use]
    pub fn is_definite(self) -> bool {
        !matches!(self, ErrorCode::Ok | ErrorCode::Unknown)
    }

    /// Whether the refusal is true of every copy of the request: none was applied, and none will be.
    #[must_use]
    pub fn settles(self) -> bool {
        matches!(
            self,
            ErrorCode::Overflow
                | ErrorCode::Fenced
                | ErrorCode::OutOfBounds
                | ErrorCode::NoKey
                | ErrorCode::Duplicate
                | ErrorCode::RefusedBefore
                | ErrorCode::OtherDelta
                | ErrorCode::TooOld
                | ErrorCode::OmitsGroup
                | ErrorCode::OmitsHeldKey
        )
    }

    /// Whether a retry of the same request may succeed later.
    #[must_use]
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            ErrorCode::Overloaded
                | ErrorCode::Unavailable
                | ErrorCode::DiskFull
                | ErrorCode::MemoryFull
                | ErrorCode::Unknown
                | ErrorCode::WrongShard
                | ErrorCode::ShuttingDown
                | ErrorCode::HoldsRemain
        )
    }

    /// Whether the cluster could not serve the request at the moment. That says nothing about the request itself,
    /// unlike a bound, a quota or a permission.
    #[must_use]
    pub fn is_outage(self) -> bool {
        matches!(self, ErrorCode::Overloaded | ErrorCode::Unavailable | ErrorCode::WrongShard | ErrorCode::ShuttingDown)
    }

    /// What happened, in a few words. They do not say whether anything was applied, so they fit where several copies of
    /// a request were refused or lost.
    #[must_use]
    pub const fn cause(self) -> &'static str {
        match self {
            ErrorCode::Ok => "the server replied",
            ErrorCode::Malformed => "the request does not follow the protocol",
            ErrorCode::TooLarge => "the request is too large",
            ErrorCode::Unsupported => "the server does not support this request",
            ErrorCode::Overflow => "the count would leave the range of a signed 64-bit integer",
            ErrorCode::Overloaded => "the server is overloaded",
            ErrorCode::Unavailable => "the shard has no leader that can commit at the moment",
            ErrorCode::MemoryFull => "the server's memory or a memory quota is exhausted",
            ErrorCode::DiskFull => "the log's disk is full or not writable",
            ErrorCode::Unknown => "the request timed out on the server",
            ErrorCode::WrongShard => "the shard does not own the key, or does not exist",
            ErrorCode::ShuttingDown => "the server is stopping",
            ErrorCode::Forgotten => "the server no longer remembers the outcome",
            ErrorCode::SessionExpired => "the session has ended",
            ErrorCode::OtherContent => "the session already used this number for a different request",
            ErrorCode::Fenced => "the request was resolved before it arrived",
            ErrorCode::SessionTaken => "the named session was opened again elsewhere",
            ErrorCode::BadSession => "the session does not exist",
            ErrorCode::ScanLost => "the scan cannot continue",
            ErrorCode::Refused => "the cluster refused the change",
            ErrorCode::NodeRemoved => "the node was removed from the cluster",
            ErrorCode::OutOfBounds => "the count would leave its bounds",
            ErrorCode::NoKey => "there is no such key",
            ErrorCode::NoNamespace => "there is no such namespace",
            ErrorCode::NoPeriod => "the period is no longer kept, or has not begun",
            ErrorCode::Forbidden => "the user does not have permission for this request",
            ErrorCode::Unauthenticated => "the client is not logged in",
            ErrorCode::Duplicate => "the event was already counted",
            ErrorCode::RefusedBefore => "the event was already refused",
            ErrorCode::OtherDelta => "the event id was already used with a different delta",
            ErrorCode::TooOld => "the event is older than the TTL of its id",
            ErrorCode::PeriodClosed => "the period is closed",
            ErrorCode::HoldsRemain => "the periods still have live holds",
            ErrorCode::OmitsGroup => "the write raises a key with a `/`, but not the key of its group",
            ErrorCode::OmitsHeldKey => "the call omits a key on which its id has a hold",
        }
    }

    /// [`ErrorCode::cause`], or the more exact cause that the server's text names.
    #[doc(hidden)]
    pub fn cause_in(self, text: &str) -> &'static str {
        if text.contains(NO_CLUSTER_TIME) { NO_CLUSTER_TIME } else { self.cause() }
    }

    /// One sentence for people: what happened, and what to do. A refusal speaks of one copy of the request, so it must
    /// not say that nothing was applied, unless [`ErrorCode::settles`] is true. Only the client knows whether there
    /// were other copies.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            ErrorCode::Ok => "no error",
            ErrorCode::Malformed => {
                "the request does not follow the protocol; the client has a bug, or its version is incompatible"
            }
            ErrorCode::TooLarge => "a key is empty or too long, or the request exceeds a size limit",
            ErrorCode::Unsupported => {
                "the server does not support this request or protocol version; upgrade the older side"
            }
            ErrorCode::Overflow => "the count would leave the range of a signed 64-bit integer; it was not changed",
            ErrorCode::Overloaded => "the server is overloaded; try again later",
            ErrorCode::Unavailable => {
                "the shard has no leader that can commit at the moment, or is waiting for the cluster's clock; \
                 try again, or run `dkc status`"
            }
            ErrorCode::MemoryFull => {
                "the memory limit or a memory quota has been reached, so there is no room for new keys, event ids, \
                 holds or sessions; `dkc status` says which"
            }
            ErrorCode::DiskFull => {
                "the log's disk is full or not writable; free space and try again, or see `dkc status`"
            }
            ErrorCode::Unknown => "no reply arrived in time, so the request may have been applied, or may still be",
            ErrorCode::WrongShard => "the shard does not own the key, or does not exist; fetch the cluster map again",
            ErrorCode::ShuttingDown => "the server is stopping; try another node or try again later",
            ErrorCode::Forgotten => {
                "the client has acknowledged all replies up to this number, so the server no longer remembers the \
                 outcome; this attempt was not applied, but an earlier one may have been"
            }
            ErrorCode::SessionExpired => {
                "the session has ended; this attempt was not applied, but an earlier one may have been; open a new \
                 session"
            }
            ErrorCode::OtherContent => {
                "the session already used this number for a request with different content; this one was not applied; \
                 the client has a bug, or its source has changed"
            }
            ErrorCode::Fenced => "the request was resolved before it arrived: it was not applied, and never will be",
            ErrorCode::SessionTaken => {
                "the named session was opened again elsewhere; this attempt was not applied, but an earlier one may \
                 have been"
            }
            ErrorCode::BadSession => "the session does not exist, or its token is wrong",
            ErrorCode::ScanLost => {
                "the scan cannot continue: its client paused for too long, too many keys changed for the \
                 server's memory, the server was restarted, or the shard was moved or split; start it again"
            }
            ErrorCode::Refused => "the cluster cannot be changed in this way now; nothing was changed",
            ErrorCode::NodeRemoved => "the node was permanently removed from the cluster; use another node",
            ErrorCode::OutOfBounds => "the count would leave its bounds, which are set by the request or the namespace",
            ErrorCode::NoKey => "there is no such key; nothing was deleted",
            ErrorCode::NoNamespace => "the namespace no longer exists; `dkc namespace list` shows the existing ones",
            ErrorCode::NoPeriod => "the period is no longer kept, or has not begun",
            ErrorCode::Forbidden => {
                "the user does not have permission for this request; an admin can grant it with `dkc user set`"
            }
            ErrorCode::Unauthenticated => {
                "the token is missing or wrong, or its user was dropped; check the credentials"
            }
            ErrorCode::Duplicate => "the event was already counted; nothing was changed",
            ErrorCode::RefusedBefore => "the event was already refused, and stays refused; a new event needs a new id",
            ErrorCode::OtherDelta => {
                "the event id was already used with a different delta; nothing was changed; give each event its own id"
            }
            ErrorCode::TooOld => {
                "the event is older than the TTL of its id, and may already have been counted; nothing was changed; to \
                 count it anyway in an open period, at the risk of counting it twice, send it with a TTL longer than \
                 its age; to accept later events in future, raise `dkc namespace set --id-ttl`"
            }
            ErrorCode::PeriodClosed => {
                "the period is closed, so its counts are final; count in an open period, or adjust this one with \
                 `dkc correct`"
            }
            ErrorCode::HoldsRemain => {
                "the closing has begun, and only live holds can still settle; close again when they have ended, or end \
                 them with `dkc namespace close --force`"
            }
            ErrorCode::OmitsGroup => {
                "in a metered namespace, a write that raises `GROUP/...` must name `GROUP` too, or it would escape that \
                 key's limit and invoice; nothing was changed; link both keys in a call with an id, such as `dkc incr \
                 acme 5 --also acme/red --id ID`; if the `/` is part of a customer's name, escape it, for example as `%2F`"
            }
            ErrorCode::OmitsHeldKey => {
                "the call omits a key on which its id has a hold; nothing was changed; repeat all keys of the reserve, or \
                 release the whole call first to count on other keys"
            }
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}: {}", self.advice())
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorCode;

    #[test]
    fn numbers_and_codes_agree() {
        for number in 0..=u8::MAX {
            if let Some(code) = ErrorCode::from_u8(number) {
                assert_eq!(code as u8, number);
            }
        }
        assert_eq!(ErrorCode::from_u8(ErrorCode::ALL.len() as u8), None);
    }

    /// An earlier copy that had no answer may be applied later.
    #[test]
    fn a_refusal_of_one_copy_does_not_speak_of_the_others() {
        for code in ErrorCode::ALL.into_iter().filter(|code| !code.settles()) {
            let advice = code.advice();
            assert!(!advice.contains("nothing was applied") && !advice.contains("it was not"), "{advice}");
        }
    }
}
