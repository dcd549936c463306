//! Bugs in the gateway's reads by rank and by prefix.

use super::Mutant;

/// The simulator finds them in worlds with such reads.
pub const RANKS: &[Mutant] = &[
    Mutant { name: "rank-ignores-the-order-of-ties", what: "other shards count a key's ties in ascending order" },
    Mutant { name: "range-trusts-the-start-of-a-window", what: "rows before a shard's window may belong in the range" },
    Mutant { name: "range-trusts-the-end-of-a-window", what: "rows after a shard's window may belong in the range" },
    Mutant { name: "top-merges-ties-ascending", what: "a gateway merges descending ties in ascending order" },
    Mutant { name: "builds-miss-changes", what: "an index that is being built ignores changes of keys it has passed" },
    Mutant { name: "stale-copies-are-indexed", what: "a build inserts its copy of a key that has changed since" },
    Mutant { name: "deleted-keys-stay-indexed", what: "an index keeps a key that is deleted or falls below its floor" },
    Mutant { name: "index-cuts-ties-descending", what: "a range with ascending ties gets the highest keys of a tie" },
    Mutant { name: "passes-miss-changes", what: "a scan for a rank or a prefix ignores changes of keys it has passed" },
];

/// The tests of the gateway find them.
pub const RANKS_CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "rank-counts-a-split-owner-twice", what: "the children of a key's shard are asked as other shards" },
    Mutant { name: "rank-steps-share-a-ticket", what: "a late answer is taken for one of the next step" },
    Mutant { name: "large-prefixes-lose-a-shard", what: "a shard with too many keys for a prefix counts as empty" },
    Mutant { name: "positions-count-their-own-keys", what: "a shard does not leave out the keys of a query" },
    Mutant { name: "rows-around-a-key-have-it-twice", what: "a shard returns the key in the middle, too" },
    Mutant { name: "merges-trust-the-first-share", what: "a shard with more than its share is not asked again" },
    Mutant { name: "queries-overtake-a-miss", what: "a query shows an older state than an earlier one" },
    Mutant { name: "ranks-see-later-writes", what: "a rank in a pipeline reflects the writes behind it" },
    Mutant { name: "ranks-miss-the-last-write", what: "a rank in a pipeline lacks the write just before it" },
    Mutant { name: "groups-ignore-other-commands", what: "a rank joins writes although a range is between them" },
    Mutant { name: "ranks-pass-a-range", what: "a rank is sent before an earlier range of its set" },
    Mutant { name: "reads-pass-a-wider-range", what: "later reads are answered while a range reads again" },
    Mutant { name: "merged-ranks-choose-a-period", what: "ranks between writes read the next period" },
    Mutant { name: "trims-delete-members-that-have-risen", what: "a trim deletes a member whatever its score is" },
];

/// Bugs in namespaces that live in one shard. The simulator must find each in its worlds that have them.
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
