//! Bugs in the turn of a core.

use super::Mutant;

/// Bugs in the work budget, and in what depends on a pause in applying. Each is named in the test that finds it.
pub const BUDGET: &[Mutant] = &[
    Mutant { name: "dropped-reads-change-trends", what: "a replica with a dropped read of trends notes other keys" },
    Mutant { name: "steps-ignore-the-budget", what: "jobs go on although the budget of the turn is spent" },
    Mutant {
        name: "splits-before-applying",
        what: "a replica that is told of a split divides before it has applied its log",
    },
    Mutant {
        name: "sole-voters-read-before-applying",
        what: "a sole voter answers reads while committed entries wait",
    },
    Mutant {
        name: "children-apply-before-they-have-their-tables",
        what: "the child of a split applies entries while tables of its parent are not divided yet",
    },
    Mutant {
        name: "children-are-read-before-they-have-their-tables",
        what: "the child of a split answers a read of a table that it has not taken yet",
    },
    Mutant { name: "replies-ignore-the-budget", what: "a gateway makes all replies that are ready in one turn" },
    Mutant {
        name: "confirmed-gets-ignore-the-budget",
        what: "all bulk Gets that one message confirms are served in one turn",
    },
    Mutant { name: "erasures-end-holds-in-one-step", what: "an erasure ends any number of holds in one turn" },
    Mutant { name: "partial-requests-are-free", what: "the bytes of incomplete requests are not charged to the turn" },
    Mutant {
        name: "partial-commands-parsed-again",
        what: "an incomplete Redis command is parsed from its start after each receive",
    },
    Mutant { name: "hung-shards-waited-for", what: "each batch of a Redis pipeline waits for a hung shard" },
    Mutant { name: "bulk-ignores-followers", what: "a leader sends bulk writes to a voter with a long backlog" },
    Mutant { name: "bulk-has-no-share", what: "light writes pass the held bulk writes without a limit" },
    Mutant { name: "one-sweep-entry-at-a-time", what: "a sweep waits for each entry, so a bulk load outruns it" },
    Mutant { name: "trend-reads-see-later-counts", what: "a read of trending keys in steps saves no old counts" },
    Mutant { name: "trends-hide-keys-below-the-floor", what: "a read of trending keys skips small known increases" },
];

/// The simulator must find them in slow worlds.
pub const TURN: &[Mutant] = &[
    Mutant { name: "gateway-never-woken", what: "the deadlines of a gateway cause neither a turn nor a tick" },
    Mutant {
        name: "commit-updates-wake-nobody",
        what: "the deadline of a store leaves out the commit indexes that wait to be sent",
    },
];
