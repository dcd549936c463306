//! What can become ready for a store's driver.

use crate::gateway::ConnectionId;
use crate::types::location::StoreLocation;

/// Something that is ready, for the driver to handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Clients may be waiting to be accepted.
    ClientListener,
    /// A connection can be read or written.
    Connection(ConnectionId),
    /// A closed connection, whose client may still read the last reply, can be read.
    Lingering(LingeringId),
    /// Stores of other nodes may be waiting to be accepted.
    PeerListener,
    /// A connection to a store of another node has been established or has failed, or can be read or written.
    LinkTo(Route),
    /// A connection from a store of another node, or one that is relayed for it, can be read or written.
    LinkFrom(LinkId),
    /// Work was left for the next turn.
    Continue,
}

/// What a connection to another store is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// The main connection: appends, parts, and everything that has no other connection.
    Messages,
    /// Heartbeats, votes and other small messages, while the main connection carries data.
    Control,
    /// Pieces of checkpoints.
    Checkpoints,
    /// Nothing: it shows whether a store that is reached through a relay can be reached directly again.
    DirectTrial,
}

/// A connection to another store, by its destination and its purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The store.
    pub to: StoreLocation,
    /// Its purpose.
    pub purpose: Purpose,
}

/// The id of a connection from another store. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub(crate) u64);

/// The id of a closed connection. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LingeringId(pub(crate) u64);
