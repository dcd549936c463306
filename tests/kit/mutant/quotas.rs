//! Bugs in memory quotas.

use super::Mutant;

/// Each is named in the test that finds it.
pub const QUOTAS: &[Mutant] = &[
    Mutant { name: "late-changes-undo-quotas", what: "a late attempt to set a quota undoes a later change" },
    Mutant { name: "one-quota-stops-all-namespaces", what: "a reached quota refuses the new keys of other namespaces" },
    Mutant { name: "quotas-of-followers-ignored", what: "a shard gets new keys although a voter is over their quota" },
    Mutant { name: "quotas-measured-only-by-the-clock", what: "a fast load passes its quota for up to a second" },
    Mutant { name: "quotas-refuse-known-keys", what: "a reached quota also refuses parts that add nothing" },
    Mutant { name: "new-leaders-refuse-known-keys", what: "a leader checks a quota before it has applied its log" },
    Mutant { name: "quotas-end-the-clock-guard", what: "a reached quota lets keys expire by a clock that has jumped" },
];
