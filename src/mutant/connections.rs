//! Bugs in the handling of client connections.

use super::Mutant;

/// The seeded test of the client port must find them (`runtime/net/tests/seeded`).
pub const CONNECTIONS: &[Mutant] = &[
    Mutant { name: "moved-bytes-fit-one-receive", what: "a store reserves 64 KiB for whatever another hands over" },
    Mutant { name: "first-pipeline-taken-for-partial", what: "whole commands count against the limit before a login" },
    Mutant { name: "stops-do-not-linger", what: "the process exits while the kernel still has replies to deliver" },
    Mutant { name: "stops-cut-pipelines", what: "a stop closes a Redis connection after the batch that is running" },
];
