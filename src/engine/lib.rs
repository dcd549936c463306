//! What runs on each core of a server: a store with its replicas, and the gateway in front of it.
//!
//! The [`gateway`] splits client requests by shard, the [`store`] replicates and applies them, and [`turn`] connects the
//! two. `docs/internals/architecture.md` lists all modules, and what each may import.
//!
//! The engine is deterministic. It may not do I/O, read a clock, draw random numbers or iterate in hash order: time and
//! randomness are inputs, and the I/O to be done is an output. Only `host` has sockets, for the tests of clients.

pub mod backup;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod gateway;
#[cfg(any(test, feature = "sim"))]
pub mod host;
pub mod peer_wire;
pub mod sessions;
pub mod store;
pub mod turn;
