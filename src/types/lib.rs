//! Types that several crates share, with the rules that need nothing but their values, such as the token bucket and
//! the congestion window.
//!
//! This crate may not depend on any other of ours, do I/O or read a clock. Applications see it as `dkc::types`, but
//! only the types that `dkc::client` uses are stable, without their `#[doc(hidden)]` items.

pub mod clock;
pub mod cluster;
mod counting;
pub mod disk_io;
#[cfg(test)]
#[path = "../../tests/environment.rs"]
mod environment;
pub mod error;
pub mod ids;
pub mod latency;
pub mod limits;
pub mod load;
pub mod location;
pub mod operator;
pub mod prng;
pub mod quota;
#[doc(hidden)]
pub mod ring_map;
pub mod session;
pub mod status;
mod text;
pub mod user;
#[doc(hidden)]
pub mod varint;
pub mod viewer;
pub mod warning;
#[doc(hidden)]
pub mod window;

pub use counting::{
    bounds, calendar, closing, consistency, event, event_time, hasher, held_back, keys, metering, namespace, one_shard,
    operation, ranking, reservation, throttle, totals, update,
};
pub use text::{escape, plural, units};

/// The step of profile-guided optimization in which `cargo xtask package` has compiled this crate. Because the variable
/// is read here, cargo rebuilds `dkc-types` and its dependents when it changes.
#[doc(hidden)]
pub const PGO_STEP: Option<&str> = option_env!("DKC_BUILD_PGO");
