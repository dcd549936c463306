//! Hosts do the I/O for parts of the engine in tests, benchmarks and fuzzers. Everything completes at once.
//! [`Server`] puts sockets in front of them, for tests of clients.

mod client;
mod cluster;
mod core_host;
mod memory_dir;
mod outbox;
mod ports;
mod server;
mod store;

pub use cluster::{ClusterHost, SentMessage, location};
pub use core_host::{CoreHost, SECRET, gateway_config};
pub use memory_dir::MemoryDir;
pub use outbox::Outbox;
pub use ports::{ClosedPort, start_http_server};
pub use server::Server;
pub use store::classed_part;
pub use store::{StoreHost, Turn, store_config};
