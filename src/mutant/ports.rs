//! Bugs in the connections of the peer port and the admin port.

use super::Mutant;

/// The seeded tests of these ports find them.
pub const PORTS: &[Mutant] = &[
    Mutant { name: "first-peer-frames-unlimited", what: "a connection can take 16 MiB of memory before its hello" },
    Mutant { name: "refused-hellos-repeated", what: "an unknown node can fill its send queue with refusals" },
    Mutant { name: "messages-taken-before-registration", what: "messages of a store that does not exist are handled" },
    Mutant { name: "relay-handshakes-never-time-out", what: "a destination that hangs takes all slots of a relay" },
    Mutant { name: "busy-admin-connections-replaced", what: "a new connection ends one that waits for the stores" },
    Mutant { name: "admin-closes-with-unread-bytes", what: "a reset discards the end of a response" },
];
