//! Hosts do the I/O for parts of the engine in tests, benchmarks and fuzzers. Everything completes at once.
//! [`Server`] puts sockets in front of them, for tests of clients.

mod cluster;
mod memory_dir;
mod outbox;
mod ports;
mod server;
mod store;

#[cfg(test)]
pub(crate) use cluster::{ClusterHost, SECRET};
pub use memory_dir::{LogWrite, MemoryDir};
pub use outbox::Outbox;
pub use ports::{ClosedPort, start_http_server};
pub use server::Server;
pub use store::{StoreHost, Turn, store_config};
