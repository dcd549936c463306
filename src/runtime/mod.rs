//! The runtime: everything in the server that does I/O. Results are the engine's work. The runtime only schedules:
//! which socket it reads next, and how much input a turn takes. The simulator does not run these rules.
//!
//! There is one thread per store, with one [`driver`] on it ([`os::executors`]). If there are enough stores, each
//! thread is pinned to a core. Stores share nothing. Each has a [mailbox](reactor::mailbox), through which the other
//! stores of the node send it messages ([`reactor::mesh`]), the main thread tells it to serve, to drain or to stop
//! ([`reactor::lifecycle`]), and tasks of the [background executor](os::tasks) ask it for its status ([`admin`]).
//!
//! ```text
//! main thread    config ─► lock, node, checks, ports ─► server (phases, signals)
//!                                                          │ lifecycle      ▲ events
//! store thread   net (clients) ─┐                          ▼                │
//!                mailbox, links ┼─► epoll ─► driver: gateway, store ─► disk, mesh, links, net
//!                disk ──────────┘
//! other threads  admin, scrubber ─► mailboxes
//! ```
//!
//! A store sleeps in one place (`Driver::sleep`), and epoll says what is ready ([`reactor::inbox`]). The driver handles
//! everything that is ready, lets the engine decide, and carries out its output.
//!
//! A folder imports only the folders above it:
//!
//! | folder | holds |
//! |---|---|
//! | `os` | clocks, threads, executors, memory, signals |
//! | `reactor` | what wakes a store |
//! | `config` | settings and logging |
//! | `data_dir` | the files that identify a node |
//! | `disk` | I/O of the log and of checkpoints; scrubbing |
//! | `net` | connections of clients |
//! | `admin` | the HTTP port |
//! | `links` | connections between nodes |
//! | `driver` | the event loop of a store |
//! | `server` | start, join and shutdown of a node |
//! | `commands` | the other commands of `dkc-server` |
//!
//! Absent on purpose: a thread pool for requests, and a second source of the time that the engine sees.
//!
//! If a store's log fails, the whole process ends at once ([`config::logs::fatal`]); a panic aborts it, too. The next
//! start recovers what was acknowledged. There is no other way to recover from a failure, so every start tests
//! the recovery.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is where clocks, files and sockets are used"
)]

pub mod admin;
pub mod commands;
pub mod config;
pub mod data_dir;
pub mod disk;
pub mod driver;
pub mod links;
pub mod net;
pub mod os;
pub mod reactor;
pub mod server;
#[cfg(test)]
mod tests;
