//! Bugs in namespaces that live in one shard.

use super::Mutant;

/// The simulator must find each in its worlds that have such namespaces.
pub const ONE_SHARD: &[Mutant] = &[
    Mutant {
        name: "one-shard-tables-stay-below",
        what: "a split gives a table to the child that does not own its keys",
    },
    Mutant {
        name: "one-shard-reads-go-to-the-lower-child",
        what: "a read that meets a split goes on to the child without the table",
    },
    Mutant { name: "one-shard-omits-the-middle-row", what: "the rows around a key lack that key" },
    Mutant { name: "sweeps-take-namespaces-for-spread", what: "a sweep hashes due keys wrongly, and deletes none" },
];
