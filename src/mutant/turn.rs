//! Bugs in the turn of a core.

use super::Mutant;

/// The simulator must find them in clusters.
pub const TURN: &[Mutant] =
    &[Mutant { name: "gateway-never-woken", what: "the deadlines of a gateway cause neither a turn nor a tick" }];
