//! TopK. Requests that wait together share one `round` of reads. `rounds` decides when a round begins, and `merge` finds
//! the highest counts in the lists of the shards.

pub(crate) mod kind;
mod merge;
pub(crate) mod passed;
pub(crate) mod round;
pub(crate) mod rounds;
