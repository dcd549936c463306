//! Bugs in the handling of a fault that affects only some shards, namespaces or nodes.

use super::Mutant;

/// Each is named in the test that finds it.
pub const PARTIAL_FAILURES: &[Mutant] = &[
    Mutant {
        name: "full-disks-wait-for-a-fit-successor",
        what: "a store with a full disk keeps leading if its followers are sick or drained",
    },
    Mutant { name: "refused-writes-keep-their-numbers", what: "servers keep all outcomes behind a refused write" },
    Mutant { name: "waiting-writes-share-the-session", what: "writes for a lost shard end unknown in large sessions" },
    Mutant { name: "held-up-sessions-filled", what: "a whole window of outcomes piles up behind a write in doubt" },
    Mutant { name: "retries-use-up-the-last-window", what: "retries take new numbers although no session can follow" },
    Mutant { name: "full-stores-tried-to-the-end", what: "a retry just before the deadline leaves a write unknown" },
    Mutant { name: "refused-writes-fill-the-share", what: "new keys at a quota take all slots for stalled calls" },
    Mutant { name: "refused-writes-hold-back-their-lane", what: "known keys wait because a new key was refused" },
    Mutant { name: "partial-batches-pin-without-limit", what: "mixed batches at a quota fill the servers' memory" },
    Mutant { name: "writes-in-doubt-ended-early", what: "a refusal leaves a write unknown that a retry could settle" },
    Mutant { name: "waiting-writes-fill-the-window", what: "one write that waits stops all writes of its client" },
    Mutant { name: "full-sessions-retired-first", what: "a client gives up its session although it can open no other" },
    Mutant { name: "waiting-retries-unlimited", what: "thousands of waiting requests are retried twice a second" },
    Mutant { name: "nodes-blamed-for-lost-shards", what: "a client avoids all nodes because one shard is lost" },
    Mutant { name: "links-not-shared-by-node", what: "a node that returns or joins gets few of a client's links" },
    Mutant { name: "lost-shards-polled", what: "a gateway polls a lost shard for each request" },
    Mutant { name: "old-routes-taken-for-losses", what: "a gateway refuses at once for a shard that has only moved" },
    Mutant { name: "lost-writes-taken-for-answers", what: "a gateway keeps a route on which each write is lost" },
    Mutant { name: "route-avoids-local-leader", what: "a wrong route stays if the leader is on the gateway's node" },
    Mutant { name: "faults-give-hosts-majorities", what: "a passing fault leaves a shard's majority on one host" },
    Mutant { name: "sick-nodes-guessed", what: "during a change of leader, a gateway sends writes to a sick node" },
    Mutant { name: "sick-nodes-never-guessed", what: "a gateway never finds a sick leader that no replica names" },
];
