//! Bugs in the compression of keys.

use super::Mutant;

/// Each is named in the test that finds it.
pub const COMPRESSION: &[Mutant] = &[
    Mutant { name: "symbols-match-past-the-key", what: "a key is encoded with a symbol that has zeros after its end" },
    Mutant { name: "pages-fill-by-codes", what: "a compressed page takes more keys than fit without compression" },
    Mutant { name: "codes-copied-to-new-symbols", what: "a page that changes its symbol table keeps the old codes" },
    Mutant { name: "gaps-keep-their-keys", what: "a page image has the bytes of deleted keys" },
    Mutant { name: "block-ends-keep-old-keys", what: "a page image has keys of the last owner of a block" },
    Mutant { name: "images-keep-member-flags", what: "a restored key is flagged, but is not in the candidate set" },
    Mutant { name: "images-end-at-a-gap", what: "the loader skips the rest of a block after a deleted key" },
    Mutant { name: "ties-ordered-by-codes", what: "keys with equal counts are ordered by their codes" },
    Mutant {
        name: "reserve-by-compressed-size",
        what: "the disk reserve for a checkpoint goes by the compressed keys",
    },
];
