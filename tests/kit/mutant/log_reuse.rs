//! Bugs in the reuse of log segments without zero-filling.

use super::Mutant;

/// Each is named in the test that finds it.
pub const LOG_REUSE: &[Mutant] = &[
    Mutant { name: "close-stamps-kept", what: "a file keeps stale stamps that are within one bit of the new ones" },
    Mutant {
        name: "near-stamp-is-blank",
        what: "a sector counts as unwritten if its stamp is one bit from a stale one",
    },
    Mutant { name: "any-stamp-is-blank", what: "every foreign sector of a reused file counts as unwritten" },
    Mutant { name: "head-too-short", what: "the block after the largest header is not zeroed" },
    Mutant { name: "tail-kept", what: "a file keeps sectors from before its previous use" },
    Mutant { name: "scan-ends-at-head", what: "a used segment whose head reads as zeros is taken for a spare one" },
    Mutant { name: "stale-is-junk", what: "recovery warns of the stale sectors of a spare segment" },
    Mutant { name: "new-file-keeps", what: "a new file that replaces a missing one is only partly allocated" },
    Mutant { name: "purge-skips-spares", what: "deleted keys stay in the stale sectors of spare segments" },
    Mutant { name: "future-abandoned", what: "a purge abandons a segment before its use, which frees needed ones" },
    Mutant { name: "reuse-before-level", what: "a file keeps stale sectors although an older program may start" },
    Mutant { name: "pool-kept-when-full", what: "files wait for reuse although the node lacks disk space" },
];
