//! Bugs in how a store treats its clocks.

use super::Mutant;

/// Each is named in the test that finds it.
pub const CLOCKS: &[Mutant] = &[
    Mutant { name: "time-shared-after-a-gap", what: "a store passes its time on after both its clocks have jumped" },
    Mutant {
        name: "unknown-askers-are-in-step",
        what: "a former controller that was paused gives its time to a store that has not asked before",
    },
    Mutant { name: "ages-outlast-a-clock-step", what: "the age of a local read omits a suspension of its machine" },
];
