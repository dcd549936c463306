//! DistributedKeyCounter: a distributed counter service. Every increment is durable before it is acknowledged, and
//! the client's retries never count twice.
//!
//! Applications use [`client`]. That module and the types that it uses from [`types`] and [`wire`] are stable. All else
//! is internal, and may change in any release. Rustdoc shows only these three modules; read the others in the source.
//!
//! This crate gives the crates in `src/` one name, `dkc`; `docs/internals/architecture.md` shows how they depend on each
//! other. Its own code is the module `runtime` (feature `server`), which does all I/O of the server with glommio and
//! io_uring, `node_file`, the format of `node.toml`, and `at`, the times that select a period. The runtime may not decide
//! the result of a request: that is the engine's job.

#[doc(inline)]
pub use {dkc_client as client, dkc_types as types, dkc_wire as wire};

pub use types::{error, ids, limits};

#[doc(hidden)]
pub use dkc_client::output_file;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use dkc_engine::host;
#[cfg(feature = "redis")]
#[doc(hidden)]
pub use dkc_redis as redis;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use dkc_tls as tls;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub use {
    dkc_cluster as cluster,
    dkc_counters::{self as counters, archive},
    dkc_engine::{backup, gateway, peer_wire, sessions, store, turn},
    dkc_raft as raft, dkc_wal as wal,
};

// Only rustdoc sees `hidden`, so that the lint for missing documentation still covers these modules.
#[cfg(feature = "node-file")]
#[cfg_attr(doc, doc(hidden))]
pub mod at;
#[cfg(feature = "node-file")]
#[cfg_attr(doc, doc(hidden))]
pub mod node_file;
#[cfg(feature = "server")]
#[cfg_attr(doc, doc(hidden))]
pub mod runtime;

#[cfg(test)]
#[path = "../tests/environment.rs"]
mod environment;

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../docs/rust.md")]
struct Usage;
