//! The text forms of keys, times and sizes.

pub mod escape;
pub mod units;
