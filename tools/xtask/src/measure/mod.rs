//! Commands that measure speed.
//!
//! - [`capacity`]: counts the instructions of clusters of 3 to 100 nodes.
//! - [`chart`]: compares this server with Redis and Valkey, and draws the chart of the README.
//! - [`client_calls`]: counts the instructions and allocations of a small call in the clients.
//! - [`compare_redis`]: drives this server, Redis and Valkey with redis-benchmark, in turns.
//! - [`instructions`]: counts the instructions, allocations, entries and messages of a request.
//! - [`longest_turn`]: counts the instructions of the longest turn under each load.
//! - [`replicated`]: compares three nodes with Redis and Valkey servers that have replicas.

pub(crate) mod capacity;
pub(crate) mod chart;
mod client_calls;
pub(crate) mod compare_redis;
pub(crate) mod instructions;
mod longest_turn;
mod replicated;
