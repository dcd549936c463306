//! DistributedKeyCounter: a distributed counter service. Every increment is durable before it is acknowledged, and
//! the client's retries never count twice.
//!
//! Applications use [`client`]. That module and the types that it uses from [`types`] and [`wire`] are stable. All else
//! is internal, and may change in any release. Rustdoc shows only these three modules; read the others in the source.
//!
//! ```text
//!  runtime, sim ──► turn, redis, gateway, peer_wire ──► store ──► raft ──► wal ──► types ◄── wire ◄── client
//! ```
//!
//! | module | content |
//! |---|---|
//! | [`types`] | ids, limits, error codes and other plain values that all modules share |
//! | [`wire`] | frames, and the protocol between clients and servers |
//! | `tls` (feature `tls`) | TLS without I/O, and the certificate authority of a cluster |
//! | `output_file` | writes backups and secrets: private, complete and durable |
//! | [`client`] | the client library, for applications |
//! | `wal` | the write-ahead log: one stream for all shards of a store |
//! | `raft` | consensus: elections and replication for one shard |
//! | `counters` | the table of counts, and the exact top-k set |
//! | `sessions` | deduplication: sessions, and the results of their requests |
//! | `archive` | the serialized parts of a checkpoint |
//! | `cluster` | the cluster map: which shard owns which keys, and where its replicas are |
//! | `backup` | the backup file, and the choice among several of them |
//! | `store` | the replicas of one CPU core: requests, state machines, checkpoints |
//! | `gateway` | splits client requests by shard, and merges the answers |
//! | `turn` | one iteration of a core's event loop: connects gateway and store |
//! | `redis` | translates the Redis protocol into requests of the client protocol |
//! | `peer_wire` | the protocol between nodes |
//! | `node_file` (feature `node-file`) | the format of `node.toml`: the identity and the secrets of a node |
//! | `runtime` (feature `server`) | all I/O of the server: runs one store per core, with glommio and io_uring |
//! | `sim` (feature `sim`) | the simulator: runs stores with simulated time, disks and networks, all from one seed |
//!
//! The modules from `wal` to `peer_wire` are deterministic: they do no I/O and read no clock. Time and randomness are
//! inputs, and the I/O to be done is an output. `mutant` injects known bugs, to check that the tests find them.

// Only rustdoc sees `hidden`, so that the lint for missing documentation still covers these modules.
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod archive;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod backup;
pub mod client;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod cluster;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod counters;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod gateway;
#[cfg_attr(doc, doc(hidden))]
pub mod mutant;
#[cfg(feature = "node-file")]
#[cfg_attr(doc, doc(hidden))]
pub mod node_file;
#[cfg_attr(doc, doc(hidden))]
pub mod output_file;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod peer_wire;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod raft;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod redis;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod sessions;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod store;
#[cfg(feature = "tls")]
#[cfg_attr(doc, doc(hidden))]
pub mod tls;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod turn;
pub mod types;
#[cfg(feature = "engine")]
#[cfg_attr(doc, doc(hidden))]
pub mod wal;
pub mod wire;

pub use types::{error, ids, limits};

#[cfg(feature = "server")]
#[cfg_attr(doc, doc(hidden))]
pub mod runtime;
#[cfg(feature = "sim")]
#[cfg_attr(doc, doc(hidden))]
pub mod sim;
#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
pub mod skip;

#[cfg(test)]
#[path = "../tests/environment.rs"]
mod environment;

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../docs/rust.md")]
struct Usage;
