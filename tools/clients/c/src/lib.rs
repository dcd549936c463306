//! libdkc: the C interface of the client. `include/dkc.h` documents it.
//!
//! Retries, routing and sessions are those of the Rust client: this crate drives a [`dkc::client::blocking::Polled`].
//!
//! | module | what it does |
//! |---|---|
//! | `abi` | the structs and constants of the header |
//! | `ffi` | the exported functions; all `unsafe` code |
//! | `options` | builds the client's options from arguments and the environment |
//! | `request` | checks arguments, and turns them into work |
//! | `work` | the operation or the report of a request |
//! | `outcome` | turns a reply or an error into a result |
//! | `client` | tags, backpressure, gathering, namespace lookups, fork and panics |
//!
//! Build it with `--profile clib`. In the `release` profile, a panic would abort the host process.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a client reads the environment and the clock")]

mod abi;
mod client;
#[cfg(test)]
#[path = "../../../../tests/environment.rs"]
mod environment;
mod ffi;
mod options;
mod outcome;
mod request;
mod work;
