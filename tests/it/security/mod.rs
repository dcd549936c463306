//! TLS and logins, with real processes.

mod certificates;
mod cluster;
pub(crate) mod harness;
mod ports;
mod users;
