//! Plain types that several modules share: they hold values and decide nothing. This module imports no other.

pub mod clock;
pub mod cluster;
pub mod consistency;
pub mod disk_io;
pub mod error;
pub mod escape;
pub mod ids;
pub mod keys;
pub mod latency;
pub mod limits;
pub mod location;
pub mod namespace;
pub mod operation;
pub mod operator;
pub mod prng;
pub mod session;
pub mod status;
pub mod totals;
pub mod units;
pub mod update;
pub mod user;
pub mod warning;
pub(crate) mod window;
