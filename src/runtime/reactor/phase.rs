//! The phases of a server.

/// What the stores are to do. Phases only move forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// First start only: create the logs, and talk to no other node. What a store promises to others before the node
    /// file says that its log exists could be forgotten: a log that is lost then is taken for a new one.
    CreatingLogs,
    /// Recover, elect leaders; no clients yet.
    Starting,
    /// Serve clients.
    Serving,
    /// Finish what was accepted; accept nothing new.
    Draining,
    /// Return.
    Stopped,
}
