//! Bugs in the rule for bounds, and in the columns of its results.

use super::Mutant;

/// Unit tests must find each.
pub const BOUNDS: &[Mutant] = &[
    Mutant { name: "caps-move-against-their-delta", what: "a cap at the request's own bound erases usage" },
    Mutant { name: "sets-ignore-holds", what: "a set raises a count into what is held" },
];
