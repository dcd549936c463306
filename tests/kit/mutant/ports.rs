//! Bugs in the connections of the client port, the peer port and the admin port.

use super::Mutant;

/// The seeded tests of the peer port and the admin port find them.
pub const PORTS: &[Mutant] = &[
    Mutant { name: "first-peer-frames-unlimited", what: "a connection can take 16 MiB of memory before its hello" },
    Mutant { name: "refused-hellos-repeated", what: "an unknown node can fill its send queue with refusals" },
    Mutant { name: "messages-taken-before-registration", what: "messages of a store that does not exist are handled" },
    Mutant { name: "relay-handshakes-never-time-out", what: "a destination that hangs takes all slots of a relay" },
    Mutant { name: "busy-admin-connections-replaced", what: "a new connection ends one that waits for the stores" },
    Mutant { name: "admin-closes-with-unread-bytes", what: "a reset discards the end of a response" },
];

/// The seeded test of the client port must find them (`runtime/net/tests/seeded`).
pub const CONNECTIONS: &[Mutant] = &[
    Mutant { name: "moved-bytes-fit-one-receive", what: "a store reserves 64 KiB for whatever another hands over" },
    Mutant { name: "first-pipeline-taken-for-partial", what: "whole commands count against the limit before a login" },
    Mutant { name: "stops-do-not-linger", what: "the process exits while the kernel still has replies to deliver" },
    Mutant { name: "stops-cut-pipelines", what: "a stop closes a Redis connection after the batch that is running" },
];
