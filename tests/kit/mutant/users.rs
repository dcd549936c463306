//! Bugs in the `increment` permission, and in changes of users.

use super::Mutant;

/// The simulator must find them, in worlds with users who may only increment.
pub const INCREMENT_USERS: &[Mutant] = &[
    Mutant { name: "only-the-first-delta-checked", what: "the increment permission lowers the later keys of a batch" },
    Mutant { name: "caps-taken-for-increments", what: "the increment permission lowers a count by capping it" },
    Mutant { name: "deadlines-taken-for-increments", what: "the increment permission lets a key expire" },
    Mutant {
        name: "connections-keep-their-permissions",
        what: "open connections do not follow a change of their user",
    },
];
