//! TLS and logins, with real processes.

mod admin_port;
mod certificates;
mod cluster;
pub(crate) mod harness;
mod joining;
mod ports;
mod rotation;
mod users;
