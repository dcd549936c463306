//! What runs on each core of a server: a store with its replicas, and the gateway in front of it.
//!
//! | module | content |
//! |---|---|
//! | [`sessions`] | deduplication: sessions, and the results of their requests |
//! | [`backup`] | the backup file, and the choice among several of them |
//! | [`store`] | the replicas of one CPU core: requests, state machines, checkpoints |
//! | [`gateway`] | splits client requests by shard, and merges the replies |
//! | [`turn`] | one iteration of a core's event loop: connects gateway and store |
//! | [`peer_wire`] | the protocol between nodes |
//! | `host` (feature `sim`) | runs these modules in memory, for tests, benchmarks and fuzzers |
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
