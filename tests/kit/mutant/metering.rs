//! Bugs in metered namespaces.

use super::Mutant;

/// The simulator must find each in its metered worlds. They are in the order of the laws in `dkc_sim::metering`.
pub const METERING: &[Mutant] = &[
    Mutant { name: "linked-keys-counted-alone", what: "the keys with room count an event that another key refuses" },
    Mutant { name: "linked-keys-held-alone", what: "the keys with room hold a reservation that another key refuses" },
    Mutant { name: "links-lost-in-a-split", what: "a call that is sent again after a split is decided key by key" },
    Mutant { name: "companions-have-their-own-seed", what: "a key and its limit are in different shards" },
    Mutant { name: "top-ups-ignored", what: "a limit lacks the top-ups of its period" },
    Mutant { name: "calls-ignore-other-holds", what: "the limit of a linked event sees only the count" },
    Mutant { name: "own-maximum-replaces-the-limit", what: "a request with a maximum is not bound by its key's limit" },
    Mutant { name: "refusals-name-keys-with-room", what: "a refused call reports that none of its keys has room" },
    Mutant { name: "replay-reads-newer-limits", what: "replay judges a write by a limit that was copied after it" },
    Mutant { name: "seen-limits-not-saved", what: "replay applies a write that its limit has refused or capped" },
    Mutant { name: "replay-decides-calls-again", what: "replay judges a linked call by fuzzy counts and limits" },
    Mutant { name: "top-up-ids-expire", what: "a top-up counts again after the TTL of its id" },
    Mutant { name: "correction-ids-expire", what: "a correction counts again after the TTL of its id" },
    Mutant { name: "restored-top-up-ids-expire", what: "a top-up counts again after a restore" },
    Mutant { name: "top-ups-stay-open", what: "a closed period still takes top-ups" },
    Mutant { name: "calls-settle-without-a-hold", what: "a closing period counts a call that has no hold" },
    Mutant { name: "amendments-not-audited", what: "requests that need `bill` leave no line in the audit log" },
    Mutant { name: "companions-need-only-count", what: "a user without `bill` writes limits and top-ups" },
    Mutant { name: "amendments-need-only-count", what: "a user without `bill` corrects and erases" },
    Mutant { name: "billers-manage-namespaces", what: "a user with `bill` clears, drops and reopens" },
    Mutant { name: "handles-release-one-key", what: "a release by handle leaves the linked holds" },
    Mutant { name: "handles-release-later-holds", what: "a release by handle also ends other calls of its key" },
    Mutant { name: "lists-lack-a-hold", what: "the list of a key's holds leaves out the first one" },
    Mutant { name: "erasures-keep-linked-holds", what: "an erased group still has holds on its other keys" },
    Mutant { name: "restored-ids-not-grouped", what: "a restore stores ids under other hashes than their keys" },
];
