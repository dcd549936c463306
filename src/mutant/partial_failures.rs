//! Bugs in the handling of a fault that affects only some shards, namespaces or nodes.

use super::Mutant;

/// Each is named in the test that finds it.
pub const PARTIAL_FAILURES: &[Mutant] = &[
    Mutant { name: "writes-in-doubt-renumbered", what: "a waiting write gets a new number although it may be applied" },
    Mutant { name: "waiting-writes-fill-the-window", what: "one write that waits stops all writes of its client" },
    Mutant { name: "full-sessions-retired-first", what: "a client gives up its session although it can open no other" },
    Mutant { name: "waiting-retries-unlimited", what: "thousands of waiting requests are retried twice a second" },
    Mutant { name: "nodes-blamed-for-lost-shards", what: "a client avoids all nodes because one shard is lost" },
    Mutant { name: "links-not-shared-by-node", what: "a node that returns or joins gets few of a client's links" },
    Mutant { name: "lost-shards-polled", what: "a gateway polls a lost shard for each request" },
    Mutant { name: "old-routes-taken-for-losses", what: "a gateway refuses at once for a shard that has only moved" },
];
