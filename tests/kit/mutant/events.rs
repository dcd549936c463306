//! Bugs in event ids.

use super::Mutant;

/// The simulator of whole nodes must find each.
pub const EVENTS: &[Mutant] = &[
    Mutant { name: "ids-without-their-key", what: "an event with two keys counts only once in each shard" },
    Mutant { name: "event-ids-without-a-time", what: "an event counts in the period in which it arrives" },
    Mutant { name: "refused-events-forgotten", what: "the copy of a refused event is decided again" },
    Mutant { name: "event-deltas-not-compared", what: "a known id with another delta passes for a duplicate" },
    Mutant { name: "deletes-forget-ids", what: "an event counts again after its key was deleted" },
    Mutant { name: "entry-times-expire-ids", what: "an id is forgotten by the time of any entry, without a sweep" },
    Mutant { name: "forgotten-events-count-again", what: "an old event counts again once its id has been swept" },
    Mutant { name: "young-events-refused", what: "an event is refused as too old although its TTL covers its age" },
    Mutant { name: "short-id-ttls-flag-their-keys", what: "one sender's short TTL makes the events of others too old" },
    Mutant { name: "ids-swept-by-a-new-time", what: "ids are swept by a time that has not held yet" },
    Mutant { name: "ids-swept-a-second-early", what: "a sweep has a time that its leader's clock has not reached" },
    Mutant { name: "id-sweeps-ignore-ttls", what: "after a clock step, a sweep waits as if all TTLs were 0" },
    Mutant { name: "event-ids-never-swept", what: "expired ids stay for ever" },
    Mutant { name: "replay-decides-events-again", what: "replay asks a fuzzy id map instead of the saved verdicts" },
    Mutant { name: "events-replayed-over-newer-pages", what: "replay counts an event that its page already has" },
    Mutant { name: "ids-go-to-one-child", what: "the lower child of a split keeps all event ids" },
    Mutant { name: "backups-have-later-ids", what: "a backup has the ids of events that its counts lack" },
    Mutant { name: "backups-forget-refusals", what: "a backup has a refused event as counted" },
    Mutant { name: "backups-forget-deltas", what: "a backup has each event with a delta of 0" },
];

/// Each is named in the test that finds it.
pub const EVENTS_CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "vague-times-expire-from-arrival", what: "an event that is dated by its month loses its id early" },
    Mutant { name: "sweeps-leave-no-markers", what: "a key loses ids unnoticed, so its old events count again" },
    Mutant { name: "markers-not-in-checkpoints", what: "a restart forgets which keys have lost ids" },
    Mutant { name: "keyless-markers-ignored", what: "after a restore, old events of deleted keys count again" },
    Mutant { name: "unmarked-keys-refused", what: "the first events of a new key are too old" },
    Mutant { name: "earlier-id-ttls-ignored", what: "raising a namespace's id TTL lets old events count again" },
    Mutant { name: "short-id-ttls-ignored", what: "an event with a short TTL counts again if its copy gives none" },
    Mutant { name: "doubted-holds-exempt-their-settles", what: "a new reservation lets an old job count again" },
    Mutant { name: "closed-periods-trust-the-ttl", what: "a counted event is told that its period is closed" },
];
