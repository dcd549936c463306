//! The reasons for which the server ends a connection, for the debug log and for tests.

use super::connection::Timeout;

/// Why the server acts on a connection without being asked. All but [`Timeout::Answer`] end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    TimedOut(Timeout),
    LargeBeforeLogin,
    /// It reads none of its replies while the node is short of memory.
    UnreadReplies,
    /// A newer connection needs its place.
    Evicted,
    /// The node has fewer places than before.
    Revoked,
    Stop,
    StopTimedOut,
}
