//! Commands that measure speed and accuracy.
//!
//! - [`access_log`]: measures how exact windows of time are on the access log of an nginx.
//! - [`capacity`]: counts the instructions of clusters of 3 to 100 nodes.
//! - [`chart`]: compares this server with Redis and Valkey, and draws the chart of the README.
//! - [`compare_redis`]: drives this server, Redis and Valkey with redis-benchmark, in turns.
//! - [`instructions`]: counts the instructions of an increment.

pub(crate) mod access_log;
pub(crate) mod capacity;
pub(crate) mod chart;
pub(crate) mod compare_redis;
pub(crate) mod instructions;
