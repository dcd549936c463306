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
    Mutant { name: "keys-not-held", what: "a store deletes the keys that a jump of the clock has made expire" },
    Mutant { name: "ids-not-held", what: "the same for event ids" },
    Mutant { name: "periods-not-held", what: "the same for periods" },
    Mutant { name: "jumps-forgotten-at-a-restart", what: "a node trusts the clock that it starts with" },
    Mutant { name: "gets-delete-held-keys", what: "a get waits for the deletion of a key that is held back" },
    Mutant { name: "held-keys-stay-candidates", what: "a TopK lists a key that has expired and is held back" },
    Mutant { name: "released-keys-stay-hidden", what: "a TopK lacks a key that has come back with the correct time" },
    Mutant { name: "held-keys-are-incremented", what: "an increment adds to a key that has expired and is held back" },
    Mutant { name: "jumps-not-passed-on", what: "a store takes a new time from another store without its jumps" },
    Mutant { name: "a-paused-controller-sees-a-jump", what: "a controller mistakes its own pause for a jump" },
    Mutant { name: "held-back-data-refuses-writes", what: "a write is refused although held-back data could be freed" },
    Mutant { name: "closed-periods-are-freed", what: "a closed period that is held back is deleted to make room" },
];
