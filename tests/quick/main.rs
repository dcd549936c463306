//! The quick tier: the Raft scripts, short runs of the simulator, and real servers with kills, failovers, Redis clients
//! and TLS. Run it with `cargo test --workspace --test quick`.
//!
//! It is quick because it builds only the library and the server. A test that runs `dkc` or `dkc-bench` belongs in
//! `tests/it`.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests start processes and read clocks")]

mod crashes;
#[path = "../environment.rs"]
mod environment;
mod failover;
#[allow(dead_code, reason = "the tests in tests/it use the rest")]
#[path = "../it/harness/mod.rs"]
mod harness;
mod kill;
mod probe;
mod raft;
mod redis;
mod sim;
mod tls;
