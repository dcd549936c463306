//! Bugs in closed periods.

use super::Mutant;

/// The simulator must find them in the worlds that close periods.
pub const CLOSED_PERIODS: &[Mutant] = &[
    Mutant { name: "closing-returns-before-shards-know", what: "a closing succeeds while shards still count" },
    Mutant { name: "closings-restored-over-any-counts", what: "a restore closes a period whose counts are not final" },
    Mutant { name: "events-change-closed-periods", what: "a new event is counted in a closed period" },
    Mutant { name: "operations-change-closed-periods", what: "a conditional operation changes a closed period" },
];

/// Each is named in the test that finds it.
pub const CLOSED_PERIODS_CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "backups-trust-the-newest-shard", what: "a backup saves a closing that some shards lack" },
    Mutant {
        name: "cancelled-closings-complete",
        what: "a closing is completed although a reopening has cancelled it",
    },
    Mutant { name: "closings-complete-before-shards-know", what: "a shard that still counts confirms a closing" },
    Mutant { name: "closings-ignore-holds", what: "a closing is completed while holds can still settle" },
    Mutant { name: "late-reopenings-applied", what: "a late attempt to reopen a period undoes a later closing" },
];
