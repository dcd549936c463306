//! The runtime: everything in the server that does I/O. It decides nothing; that is the engine's work.
//!
//! There is one thread per store, with one glommio executor and one [`driver`] on it. If there are enough stores, each
//! thread is pinned to a core. Stores share nothing. Each has a [`mailbox`], through which the other stores of the node
//! send it messages ([`mesh`]), the main thread tells it to serve, to drain or to stop ([`lifecycle`]), and other
//! threads ask it for its status ([`admin`]).
//!
//! ```text
//! main thread    config ─► lock, node, checks, ports ─► server (phases, signals)
//!                                                          │ lifecycle      ▲ events
//! store thread   net (clients) ─┐                          ▼                │
//!                mailbox, links ┼─► epoll ─► driver: gateway, store ─► disk, mesh, links, net
//!                disk ──────────┘
//! ```
//!
//! A store sleeps in one place (`Driver::sleep`), and epoll says what is ready ([`inbox`]). The driver handles everything
//! that is ready, lets the engine decide, and carries out its output.
//!
//! Absent on purpose: a thread pool, and a second source of the time that the engine sees.
//!
//! If a store's log fails, the whole process ends at once ([`logs::fatal`]); a panic aborts it, too. The next start
//! recovers what was acknowledged. There is no other way to recover from a failure, so this one is tested by every
//! start.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is where clocks, files and sockets are used"
)]

pub mod admin;
pub mod checkpoint_dir;
pub mod checks;
mod checksummed_file;
pub mod clock;
pub mod cluster_file;
pub mod config;
pub mod disk;
pub mod driver;
mod durable_directory;
mod epoll;
pub mod executors;
mod fair_scheduler;
pub mod file_system;
pub mod inbox;
mod invitation_file;
pub mod invite;
mod join;
pub mod lifecycle;
pub mod links;
pub mod local;
pub mod lock;
pub mod logs;
pub mod mailbox;
pub mod members;
pub mod memory;
pub mod mesh;
pub mod metrics;
pub mod net;
mod network_wait;
pub mod node;
mod nodes_file;
mod phase;
mod ports;
mod prefault;
mod read_ahead;
mod recovery_progress;
mod save_attempts;
mod sd_notify;
pub mod segment_dir;
mod serve_error;
pub mod server;
mod shard_events;
mod signals;
pub mod source;
mod starts_file;
mod startup_message;
pub mod verify;
mod warning_log;
