//! Bugs in backups and deadlines of event ids.

use super::Mutant;

/// Each is named in the test that finds it.
pub const ID_BACKUPS: &[Mutant] = &[
    Mutant { name: "ttls-begin-at-arrival", what: "an event that is dated ahead loses its id before it is too old" },
    Mutant { name: "ranges-end-within-a-hash", what: "two keys with the same hash are read at different log indexes" },
    Mutant { name: "ranges-end-within-a-group", what: "a backup has a linked call for only some of its keys" },
    Mutant { name: "ids-saved-for-one-key-of-a-hash", what: "only one of the keys with the same hash gets its ids" },
    Mutant { name: "id-reads-end-with-the-shard", what: "after a split, a backup lacks the ids of the upper child" },
    Mutant { name: "restored-ids-have-foreign-hashes", what: "restored ids have the hashes of another routing seed" },
    Mutant { name: "restored-ids-have-foreign-indexes", what: "restored ids have the indexes of a longer log" },
    Mutant { name: "ids-restored-after-a-clear", what: "a late request restores ids whose counts were cleared" },
    Mutant { name: "keyless-ids-left-out", what: "a backup lacks the ids of deleted keys" },
    Mutant { name: "keyless-ids-ignored", what: "after a restore, the event of a deleted key counts again" },
    Mutant { name: "histories-not-restored", what: "after a restore, an event whose id was forgotten counts again" },
    Mutant { name: "ids-of-lost-pages-salvaged", what: "salvage writes ids whose counts were lost with their page" },
];
