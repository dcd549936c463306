//! The wire protocol between clients and servers: frames on a TCP stream, with flatbuffers as payloads.
//!
//! - [`frame`] splits a byte stream into frames and verifies their checksums.
//! - [`client`] decodes the payloads of clients' frames into typed requests and replies, and encodes them.
//! - [`calls`] are the control requests that share one kind of frame.
//! - [`spec`] is the table of all requests: who may send each one, its format level, and its route.
//! - [`resp`] is the protocol of Redis, which clients can use instead of frames.
//!
//! This crate may not do I/O or know the engine: bytes in, values out. Both sides of a connection use the same code, and
//! neither trusts the other. Checksums find damaged bytes. The flatbuffer verifier and the checks on top of it find
//! invalid messages before any field is used. Outside this crate, only the engine's `peer_wire` uses `flatbuffers`.
//!
//! `generated.rs` is generated from `schema/`; its `README.md` says how.

pub mod calls;
pub mod client;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod frame;
#[doc(hidden)]
pub mod payload;
pub mod plain_text;
pub mod resp;
pub mod spec;

#[allow(clippy::all, deprecated, missing_docs, unreachable_pub, unsafe_op_in_unsafe_fn, unused)]
#[allow(clippy::undocumented_unsafe_blocks, clippy::needless_pass_by_value, clippy::semicolon_if_nothing_returned)]
#[rustfmt::skip]
mod generated;
