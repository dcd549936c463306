//! TLS and logins, with real processes.

mod admin_port;
mod certificates;
mod cluster;
pub(crate) mod harness;
mod ports;
mod users;
