//! The text forms of keys, counts, times and sizes.

pub mod escape;
#[doc(hidden)]
pub mod plural;
pub mod units;
