//! Bugs in token buckets.

use super::Mutant;

/// The simulator must find each, in a world of one node with buckets.
pub const BUCKETS: &[Mutant] = &[
    Mutant { name: "buckets-drop-the-remainder", what: "each throttle rounds the debt up to a whole millisecond" },
    Mutant { name: "throttles-expire-counters", what: "a throttle takes a key without a deadline for a full bucket" },
    Mutant { name: "buckets-have-the-bounds-of-their-namespace", what: "a namespace's maximum refuses a throttle" },
    Mutant { name: "buckets-in-periods", what: "a gateway sends a throttle into a namespace with periods" },
];

/// Each is named in the test that finds it.
pub const BUCKETS_CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "throttles-need-only-the-right-to-read", what: "a user who may only read takes tokens" },
    Mutant { name: "throttles-without-a-time", what: "a leader without the cluster's time logs a throttle" },
    Mutant { name: "buckets-ignore-their-rate", what: "a new rate is applied to the deadline of the old one" },
    Mutant { name: "rates-not-saved", what: "a checkpoint lacks the rates of buckets" },
    Mutant { name: "buckets-need-no-memory", what: "a throttle creates its key although memory is full" },
    Mutant {
        name: "throttles-sent-again-without-room",
        what: "a Redis pipeline sends a refused throttle again, beside the commands that would free memory",
    },
];
