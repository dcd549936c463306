//! Bugs in the turn of a core.

use super::Mutant;

/// The simulator must find them in slow worlds.
pub const TURN: &[Mutant] = &[
    Mutant { name: "gateway-never-woken", what: "the deadlines of a gateway cause neither a turn nor a tick" },
    Mutant {
        name: "commit-updates-wake-nobody",
        what: "the deadline of a store leaves out the commit indexes that wait to be sent",
    },
];
