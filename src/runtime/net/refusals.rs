//! What a store knows about the connections for which it had no room. `clients/refusal.rs` has the rules.

use std::collections::BTreeSet;

use crate::gateway::ConnectionId;
use crate::types::ids::Micros;

/// A limit of client connections.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    /// `--connections-max`.
    Store,
    /// The clients' share of the node's file descriptors.
    OpenFiles,
}

/// The refusals of a store.
#[derive(Default)]
pub(super) struct Refusals {
    /// The open connections that are refused, the oldest first. A status client leaves this with its hello.
    pub(super) open: BTreeSet<(Micros, ConnectionId)>,
    /// How many of the store's slots hold a refused connection, status clients too.
    pub(super) slots: usize,
    /// Refused connections since the start, without status clients.
    pub(super) count: u64,
    /// Whether the node is an unconfirmed copy, which serves no connection.
    pub(super) are_all_refused: bool,
    /// When a connection last found no room, and why.
    pub(super) last: Option<(Micros, Limit)>,
}
