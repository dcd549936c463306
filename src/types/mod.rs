//! Types that several modules share, with the rules that need nothing but their values, such as the token bucket and
//! the congestion window. This module imports no other.

pub mod clock;
pub mod cluster;
mod counting;
pub mod disk_io;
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
#[cfg(feature = "engine")]
pub(crate) mod varint;
pub mod viewer;
pub mod warning;
pub(crate) mod window;

pub use counting::{
    bounds, calendar, closing, consistency, event, event_time, held_back, keys, metering, namespace, operation,
    ranking, reservation, throttle, totals, update,
};
pub use text::{escape, plural, units};
