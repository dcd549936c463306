//! Bugs in reads by rank and by prefix within a shard, and in ordered indexes.

use super::Mutant;

/// Each is named in the test that finds it. Those that the simulator finds are in [`RANKS`](super::RANKS).
pub const INDEXES: &[Mutant] = &[
    Mutant { name: "index-read-below-its-floor", what: "an index ranks a key whose count is below its floor" },
    Mutant { name: "indexes-outlast-a-jump", what: "an index stays although other keys are hidden than before" },
    Mutant { name: "listed-keys-are-scanned-again", what: "a scan that loses its index returns keys a second time" },
    Mutant { name: "indexes-ignore-quotas", what: "an index stays although its namespace has no room for it" },
];
