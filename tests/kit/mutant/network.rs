//! Bugs that take a slow network or disk for a dead one, or a sick node for a healthy one.

use super::Mutant;

/// They show only where links and disks take time. The simulator must find them in slow worlds.
pub const NETWORK: &[Mutant] = &[
    Mutant {
        name: "timeouts-fit-only-a-local-network",
        what: "leaders and followers wait 150 ms for each other, whatever the round-trip time",
    },
    Mutant { name: "heartbeats-wait-behind-data", what: "heartbeats and votes share a connection with appends" },
    Mutant { name: "probes-repeat-their-entries", what: "a probe's entries are sent again with every heartbeat" },
    Mutant { name: "slow-chunks-sent-again", what: "chunks of a snapshot are sent again after 100 ms without a reply" },
    Mutant { name: "stalled-leaders-step-down", what: "a leader with a stalled disk steps down without a successor" },
];

/// The simulator must find them in worlds with a sick node.
pub const SICK_NODES: &[Mutant] = &[
    Mutant { name: "heartbeats-taken-for-progress", what: "a leader whose links stall keeps its shards" },
    Mutant { name: "stalled-links-not-probed", what: "a node gets its shards back while it loses large packets" },
    Mutant { name: "sick-nodes-lead", what: "the controller marks no node" },
    Mutant { name: "silent-connections-kept", what: "a client with a short timeout keeps a dead connection" },
    Mutant { name: "errors-taken-for-service", what: "a client behind a balancer stays with a node that is cut off" },
];
