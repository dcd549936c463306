//! Clients: listening, accepting, receiving requests and sending replies.
//!
//! ```text
//!            accept            wake            visit                 request
//! listener ────────► Inbox ◄──────── socket   Driver ──► Clients ──► Gateway
//!                                      ▲                    │           │
//!                                      └── one send a turn ─┴── queue ◄─┘
//! ```
//!
//! - **Receiving.** A readable connection is read into the store's shared decoder, and the gateway takes its frames
//!   from there without a copy in between. Only a connection that is left with a large part of a frame keeps the
//!   decoder (`partial_frames`). An idle connection owns no buffer at all.
//! - **Sending.** Replies are queued per connection, and the driver sends each queue at the end of the turn. A short
//!   turn also sends before its jobs.
//! - **Backpressure.** A connection with too many unanswered requests or too many bytes of replies is not read until
//!   there are fewer; TCP's flow control then slows the client down. All that connections hold is charged to the
//!   node's `account`. While that is short, each gets only a small share (`clients/memory.rs`).
//! - **Limits.** Each store has a limit of connections, and all stores share the node's file descriptors
//!   (`reactor/places.rs`). Beyond them, only the status is served (`clients/refusal.rs`).
//! - **Timeouts.** There are four: until the hello or the login, for a whole frame, for reading replies, and for being
//!   idle ([`ClientLimits`](crate::runtime::config::ClientLimits)). Each connection computes its next timeout from its
//!   state. The store keeps one ordered entry per connection, with the time at which to check it. The entry moves only
//!   when it would be too late or its time has come, so a busy connection costs nothing, and no turn checks all
//!   connections.
//! - **Closing.** A connection ends when the client closes its side, when the gateway asks for it, when a frame is
//!   damaged, or when the server stops (`clients/closing.rs`). Requests accepted before are still answered. Then the
//!   server closes its side, and waits for the client to read the last reply (`lingering`).
//! - **Stopping.** A graceful stop lets a Redis client finish its pipeline first (`clients/stop.rs`).
//! - **Handover.** A new Redis connection moves to the next store, whole or not at all (`clients/turn.rs`).
//! - **TLS.** The first bytes show whether a client speaks TLS (`buffered_socket/tls.rs`). A turn has at most one step
//!   of a handshake. A secure port refuses plain text, and limits a client until it has logged in
//!   (`clients/before_login.rs`).
//! - **Redis clients** may write commands and close without reading. All commands that have arrived are still applied.
//!   A store that reaches no leader (`cut_off`) refuses commands at once, and closes once the client has stopped
//!   sending.
//!
//! `tests/seeded` runs all of this on several stores, with clients that a seed generates.

mod account;
mod buffered_socket;
mod cause;
mod clients;
mod connection;
mod cut_off;
mod last_pipeline;
mod lingering;
mod listen;
mod partial_frames;
mod redis_front;
mod refusals;
mod security;
#[cfg(test)]
mod tests;
mod turn_budget;
mod undelivered;

pub use account::MemoryAccount;
pub(in crate::runtime) use buffered_socket::{BufferedSocket, Received};
pub(in crate::runtime) use clients::stop::STOP_INPUT_MICROS;
pub use clients::{ClientTurn, Clients, Visit};
pub use listen::{ListenError, Listener, bind};
pub use redis_front::RedisShared;
pub use security::{CertificateFiles, Security, certificate_names};
pub use turn_budget::TurnBudget;
