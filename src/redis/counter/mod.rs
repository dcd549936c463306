//! Commands and scripts on one counter, as conditional operations.
//!
//! A shard knows nothing of Redis. It applies the first case of an operation whose guard holds, and replies with the
//! state of the key before. So each command or script runs in two ways, with the same code:
//!
//! ```text
//!  before the request   with the state of the key unknown     each path through it becomes a case
//!  after the reply      with the state that the shard found   its result is the reply to the client
//! ```
//!
//! The first is symbolic execution (King, 1976). A run begins with a *region*: ranges for the count, the deadline and
//! the time. If a decision differs within the region, the region is split, and each half gets a new run.
//!
//! | file | what it decides |
//! |---|---|
//! | `syntax` | what the words of a command mean |
//! | `command` | what a command does to a key, and what it returns |
//! | `key` | what is known about a key during a run, and where a region is split |
//! | `operation` | the cases of a command or a script |
//! | `cache` | which calls share an operation |
//! | `templates` | which replies of a cached script need no second run |
//! | `plan` | the size and the reply of a command, a script or a transaction |

pub(super) mod cache;
pub(super) mod command;
pub(super) mod key;
mod operation;
pub(super) mod plan;
pub(super) mod syntax;
mod templates;
