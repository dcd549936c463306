//! Bugs in the split of a replica, and in how gateways find its children.

use super::Mutant;

/// Each is named in the test that finds it.
pub const SPLITS: &[Mutant] = &[
    Mutant { name: "splits-at-any-width", what: "a leader splits a shard whose children would be too narrow" },
    Mutant {
        name: "split-does-not-wait-for-members",
        what: "the split entry is proposed while a member lacks earlier entries",
    },
    Mutant { name: "entries-follow-the-split", what: "entries behind the split entry are proposed and applied" },
    Mutant { name: "children-begin-a-new-log", what: "the logs of the children begin at the first index" },
    Mutant { name: "splits-not-told", what: "a store that has split tells no other member" },
    Mutant { name: "logged-splits-ignored", what: "a replica ignores that the cluster state has its shard as split" },
    Mutant { name: "outdated-replicas-split", what: "a replica that was removed before a split divides its old state" },
    Mutant { name: "children-begin-beside-their-parent", what: "an empty child begins in a store that has its parent" },
    Mutant { name: "split-shards-begin-again", what: "a late append begins a shard that was split" },
    Mutant { name: "parents-freed-at-once", what: "a parent's files are freed before its children have checkpoints" },
    Mutant {
        name: "grandparents-freed-early",
        what: "a parent's files are freed when a child without a checkpoint splits",
    },
    Mutant {
        name: "split-record-commits-nothing",
        what: "a start applies a parent's entries only up to the commit index on disk",
    },
    Mutant { name: "checkpoint-outlives-its-shard", what: "a split does not cancel the parent's checkpoint under way" },
    Mutant { name: "parents-keep-two-checkpoints", what: "a parent frees no space for its children on a full disk" },
    Mutant { name: "split-despite-a-mismatch", what: "a shard with a diverged replica is split" },
    Mutant { name: "salvage-passes-the-split", what: "salvage takes an entry behind the split entry for the last one" },
    Mutant { name: "parents-outrank-children", what: "a restore prefers a parent with a higher term to its children" },
    Mutant { name: "scans-go-on-in-a-child", what: "a scan of a split shard is answered with half of its keys" },
    Mutant { name: "upper-child-left-out", what: "a part for all shards reaches only one child of a split shard" },
    Mutant { name: "top-keeps-the-parent", what: "a TopK lists the keys of a split shard and those of its children" },
    Mutant {
        name: "resolve-follows-keys-after-a-split",
        what: "a resolve misses the child that reports for its parent",
    },
    Mutant { name: "positions-lost-in-a-split", what: "a divided part gets the results of other keys on a retry" },
    Mutant { name: "keys-divided-by-the-default-seed", what: "keys of a namespace are sent to the wrong child" },
    Mutant { name: "range-reads-go-to-the-lower-child", what: "a range read goes to a child that lacks its hash" },
    Mutant {
        name: "moved-shards-searched",
        what: "a gateway tries store after store instead of asking the controller",
    },
    Mutant {
        name: "children-lose-the-placement",
        what: "child shards are taken to be where their founder was created",
    },
    Mutant {
        name: "splits-logged-when-ordered",
        what: "the cluster state ends a shard whose leader may have given up",
    },
    Mutant { name: "split-rounds-left-unfinished", what: "shards keep different widths once there are enough of them" },
    Mutant { name: "stores-split-all-at-once", what: "a store is told to split all its shards at the same time" },
    Mutant { name: "refused-splits-block-balancing", what: "nothing is balanced while a leader refuses a split" },
];
