//! TopK. Requests that wait together share one `round` of reads. `rounds` decides when a round begins, and `merge`
//! finds the highest counts in the lists of the shards.
//!
//! | step | function | file |
//! |---|---|---|
//! | join the open round, in `Gateway::start` | `TopRounds::join` | `rounds` |
//! | send the parts, in `Gateway::take_output` | `TopRounds::begin_due`, `TopRound::start` | `rounds`, `round` |
//! | add the list of a shard | `TopRound::merge`, `TopKMerge::add` | `round`, `merge` |
//! | ask a shard that may have more | `TopRound::next_step`, `TopKMerge::next_shard` | `round`, `merge` |
//! | merge the lists, reply to each request | `TopRound::reply`, `TopKMerge::merge` | `round`, `merge` |

pub(crate) mod kind;
pub(super) mod merge;
pub(crate) mod passed;
pub(crate) mod round;
pub(crate) mod rounds;
