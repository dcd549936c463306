//! Bugs in holds.

use super::Mutant;

/// The simulator of whole nodes must find each.
pub const HOLDS: &[Mutant] = &[
    Mutant { name: "holds-not-in-checkpoints", what: "a checkpoint has no holds" },
    Mutant { name: "replay-decides-reserves-again", what: "replay judges a reservation by a fuzzy count and id map" },
    Mutant { name: "holds-go-to-one-child", what: "the lower child of a split keeps all holds" },
    Mutant { name: "renewals-held-twice", what: "a repeated reservation adds its amount to the key's sum again" },
    Mutant { name: "reserves-ignore-holds", what: "a reservation sees only the count" },
    Mutant { name: "increments-ignore-holds", what: "the maximum of an increment sees only the count" },
    Mutant { name: "events-ignore-holds", what: "the maximum of an event sees only the count" },
    Mutant { name: "operations-ignore-holds", what: "the maximum of an operation sees only the count" },
    Mutant { name: "refusals-start-windows", what: "a refused increment with a TTL makes a ban expire" },
    Mutant { name: "settles-of-holds-store-no-id", what: "a settle that has ended a hold counts again" },
    Mutant { name: "reserves-ignore-known-ids", what: "an id that was settled gets a new hold" },
    Mutant { name: "settles-keep-their-holds", what: "an event leaves the hold with its id" },
    Mutant { name: "holds-swept-early", what: "a sweep ends holds in the last second of their TTL" },
    Mutant { name: "holds-never-swept", what: "due holds stay for ever" },
    Mutant { name: "lookups-ignore-holds", what: "a lookup reports an id with a hold as unknown" },
    Mutant { name: "lookups-answered-by-followers", what: "a replica serves a lookup without confirming its state" },
];
