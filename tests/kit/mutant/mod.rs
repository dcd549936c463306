//! The catalogue of mutants: known bugs that can be injected on purpose, to check that the tests and the simulator find
//! them.
//!
//! Each name is a `mutant!("name")` in the product. [`with`] activates one bug for the current thread, and the simulator
//! has to find a violation within its budget of runs. A mutant that survives shows that the tests or the simulated world
//! are too weak.

mod bounds;
mod buckets;
mod catch;
mod clocks;
mod closed_periods;
mod compression;
mod events;
mod holds;
mod id_backups;
mod indexes;
mod log_reuse;
mod metering;
mod network;
mod partial_failures;
mod ports;
mod quotas;
mod ranks;
mod seeds;
mod splits;
mod turn;
mod users;

pub use bounds::BOUNDS;
pub use buckets::{BUCKETS, BUCKETS_CAUGHT_BY_TESTS};
pub use catch::fails_a_check;
pub use clocks::CLOCKS;
pub use closed_periods::{CLOSED_PERIODS, CLOSED_PERIODS_CAUGHT_BY_TESTS};
pub use compression::COMPRESSION;
pub use events::{EVENTS, EVENTS_CAUGHT_BY_TESTS};
pub use holds::HOLDS;
pub use id_backups::ID_BACKUPS;
pub use indexes::INDEXES;
pub use log_reuse::LOG_REUSE;
pub use metering::METERING;
pub use network::{NETWORK, SICK_NODES};
pub use partial_failures::PARTIAL_FAILURES;
pub use ports::{CONNECTIONS, PORTS};
pub use quotas::QUOTAS;
pub use ranks::{ONE_SHARD, RANKS, RANKS_CAUGHT_BY_TESTS};
pub use splits::SPLITS;
pub use turn::{BUDGET, TURN};
pub use users::INCREMENT_USERS;

/// An injected bug, and what it breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// Its name, as in `mutant!`.
    pub name: &'static str,
    /// What the code does wrong.
    pub what: &'static str,
}

/// Breaks what replication is for, so both simulators must find it.
const COMMITS_NEED_ALL_VOTERS: Mutant = Mutant {
    name: "commits-need-all-voters",
    what: "an entry is committed only once every voter has it, so one node that is down stops its groups",
};

/// Bugs that the simulator must find with a single node.
pub const NODE: &[Mutant] = &[
    Mutant { name: "calendar-ignored", what: "a gateway does not round a time to the start of its calendar period" },
    Mutant { name: "series-shifted", what: "a series shows each count one period too early" },
    Mutant { name: "windows-not-reset", what: "restored counts stay in the time windows" },
    Mutant { name: "new-time-deletes", what: "periods are deleted by a time that has not held yet" },
    Mutant { name: "retry-applied-again", what: "a request that was already applied is applied again" },
    Mutant {
        name: "retry-answered-from-now",
        what: "a retry is answered with its own log entry instead of the original one",
    },
    Mutant {
        name: "refusals-decided-again",
        what: "a retry of an increment that left its bounds is answered as if it had been applied",
    },
    Mutant { name: "images-take-the-newest-symbols", what: "the codes of a page image get another symbol table" },
    Mutant { name: "values-not-kept", what: "the new counts of a request are not saved for its retries" },
    Mutant { name: "content-not-compared", what: "another request with a used number is taken for a retry" },
    Mutant { name: "forgotten-applied", what: "a request that the client has already acknowledged is applied" },
    Mutant { name: "unacknowledged-outcomes-dropped", what: "the acknowledged number rises without the client" },
    Mutant { name: "expired-taken-for-new", what: "an expired session is taken for a new one" },
    Mutant {
        name: "window-evicted",
        what: "the deduplication window of a live session is evicted when there are many",
    },
    Mutant {
        name: "resolve-without-fence",
        what: "a request is resolved as not applied without a fence against late copies",
    },
    Mutant { name: "former-holder-admitted", what: "requests of an earlier epoch are accepted" },
    Mutant { name: "fence-forgets-repeats", what: "a request that was applied is resolved as fenced" },
    Mutant {
        name: "expired-sent-again",
        what: "a client retries a request in a new session although an earlier copy may have been applied",
    },
    Mutant {
        name: "doubt-forgotten",
        what: "a client reports a request as refused although an earlier copy may have been applied",
    },
    Mutant {
        name: "loss-taken-for-never-sent",
        what: "a client reports requests as never sent although they were on a connection that broke",
    },
    Mutant {
        name: "full-windows-move-their-writes",
        what: "a write that holds up a window is sent again in the next session",
    },
    Mutant { name: "writes-in-doubt-renumbered", what: "a waiting write gets a new number although it may be applied" },
    Mutant { name: "numbers-after-close", what: "a client sends requests in a session that it is closing" },
    Mutant {
        name: "openings-not-told-apart",
        what: "a late copy of an opening takes a named session from its present holder",
    },
    Mutant { name: "low-water-past-unknown", what: "a client acknowledges past a request whose outcome is unknown" },
    Mutant {
        name: "stale-findings-believed",
        what: "a file that was recycled while it was scrubbed counts as damaged",
    },
    Mutant { name: "rotation-taken-for-repair", what: "a damaged segment counts as repaired once the next one begins" },
    Mutant { name: "header-not-awaited", what: "a store counts as open before its first log header is durable" },
    Mutant {
        name: "overflow-refuses-others",
        what: "an overflow refuses the other increments of its request too, so replay depends on the pages",
    },
    Mutant {
        name: "sessions-at-the-end-ignored",
        what: "replay keeps the sessions from the start of a checkpoint instead of those from its end",
    },
    Mutant { name: "checkpoint-not-synced", what: "the log names a checkpoint before its file is durable" },
    Mutant {
        name: "leftovers-removed-at-once",
        what: "a checkpoint's file is removed although a late record may still name it",
    },
    Mutant { name: "replay-over-newer-pages", what: "replay applies an entry again to a page that already has it" },
    Mutant { name: "page-taken-as-of-the-start", what: "a saved page claims to be older than it is" },
    Mutant { name: "split-pages-skipped", what: "a checkpoint misses the second half of a page that has split" },
    Mutant {
        name: "second-round-left-out",
        what: "a shard that may have more of the highest counts is not asked in a second pass",
    },
    Mutant {
        name: "accepted-log-not-made-durable",
        what: "recovery builds on a log that may never have reached the disk (W1)",
    },
    Mutant {
        name: "merged-segments-removed-first",
        what: "recovery removes the segments that it has merged before the new one is durable (W7)",
    },
    Mutant { name: "tail-cut-whatever-is-wrong", what: "a damaged end of the log is taken for a torn write (W3)" },
    Mutant {
        name: "headers-forget-checkpoints",
        what: "a segment's header does not repeat the checkpoints in force (W4)",
    },
    Mutant { name: "failed-writes-ignored", what: "a log write that failed counts as durable (W5)" },
    Mutant {
        name: "ended-sessions-forgotten",
        what: "a late copy of an ended session's request is taken for a new one (N1)",
    },
    Mutant { name: "salvage-claims-times-after-a-gap", what: "salvage calls counts complete up to after a lost entry" },
    Mutant { name: "mark-not-logged", what: "a shard expires sessions without an entry in its own log" },
];

/// Bugs that the simulator must find with a cluster.
pub const CLUSTER: &[Mutant] = &[
    Mutant { name: "old-data-not-migrated", what: "the meta shard's leader does not raise an old format level" },
    Mutant { name: "migrated-to-the-newest-level", what: "a migration ends the rollback that only finalize may end" },
    Mutant { name: "names-outlive-a-clear", what: "a job stays finished after a clear has deleted its counts" },
    Mutant {
        name: "unapplied-deadlines-overlooked",
        what: "a leader without a time adds to a key that an unapplied entry gives a deadline",
    },
    Mutant { name: "the-leader-is-always-right", what: "replicas are compared with their leader, not with a majority" },
    Mutant {
        name: "lost-parts-taken-for-refused",
        what: "increments are reported as refused when the connection to the node that may have applied them breaks",
    },
    Mutant {
        name: "forwarder-refuses-lost-parts",
        what: "a forwarder reports increments as refused that the remote store may have applied",
    },
    Mutant {
        name: "passed-round-joins-a-running-round",
        what: "the round of another gateway is answered by reads that began before it came (T5)",
    },
    Mutant { name: "no-relays", what: "a store that cannot reach another one does not try a relay" },
    Mutant { name: "leaders-not-announced", what: "nodes without a replica do not learn of a shard's new leader" },
    Mutant { name: "every-read-is-local", what: "any replica answers linearizable reads from its own state" },
    Mutant { name: "every-node-has-its-own-time", what: "leaders write the time of their own clock into the log" },
    Mutant { name: "own-clock-used-after-a-start", what: "a store trusts its node's clock until it is told the time" },
    Mutant { name: "median-of-those-that-answer", what: "a minority of the nodes sets the time while others are down" },
    Mutant { name: "suspension-not-noticed", what: "a store keeps its time although its machine was suspended" },
    Mutant {
        name: "salvage-stops-at-the-commit-index",
        what: "salvage drops entries that are not marked as committed",
    },
    Mutant { name: "full-disks-lead", what: "a store with a full disk keeps leading although others have space" },
    COMMITS_NEED_ALL_VOTERS,
];

/// Bugs that the simulator of the Raft core alone must find.
pub const CORE: &[Mutant] = &[
    Mutant { name: "any-log-wins", what: "a vote is granted although the candidate's log is behind (A11)" },
    Mutant { name: "longer-logs-win", what: "votes compare the lengths of the logs but not their last terms (A11)" },
    Mutant {
        name: "later-terms-win-at-any-length",
        what: "votes compare the last terms of the logs but not their lengths (A11)",
    },
    Mutant { name: "votes-twice", what: "a replica votes twice in one term (A1)" },
    Mutant { name: "vote-cleared-in-its-term", what: "stepping down within a term forgets the vote (A2)" },
    Mutant { name: "votes-not-awaited", what: "a vote is sent before it is durable (A1)" },
    Mutant {
        name: "vote-requests-not-awaited",
        what: "vote requests are sent before the term and the candidate's own vote are durable (A3)",
    },
    Mutant { name: "terms-not-saved", what: "a term learned from others is not saved before its entries (A5)" },
    Mutant { name: "appends-acknowledged-at-once", what: "entries are acknowledged before they are durable (A4)" },
    Mutant { name: "stale-appends-truncate", what: "an append that arrives late truncates the entries after it (A6)" },
    Mutant { name: "truncation-not-logged", what: "a log is truncated only in memory (A14)" },
    Mutant {
        name: "heartbeats-commit-anything",
        what: "a heartbeat commits entries that a follower has not verified (A7)",
    },
    Mutant {
        name: "old-terms-committed-by-counting",
        what: "entries of earlier terms are committed by counting replicas (A8, figure 8)",
    },
    Mutant { name: "half-is-a-majority", what: "half of the voters make a quorum (A9)" },
    Mutant {
        name: "joint-commits-by-the-incoming-half",
        what: "commits need no majority of the old half of a joint configuration (A9)",
    },
    Mutant { name: "joint-commits-by-either-half", what: "either half of a joint configuration commits (A9)" },
    Mutant {
        name: "joint-elects-by-the-incoming-half",
        what: "elections need no majority of the old half of a joint configuration (E3)",
    },
    Mutant { name: "learners-are-counted", what: "learners count for quorums (A9)" },
    Mutant { name: "leader-counts-itself-always", what: "a leader counts itself although it is not a voter (A9, E4)" },
    Mutant {
        name: "leader-counts-what-is-not-durable",
        what: "a leader counts its own entries before they are durable (A9, A16)",
    },
    Mutant { name: "match-goes-back", what: "a late acknowledgement lowers a follower's match index (A10)" },
    Mutant { name: "no-entry-of-the-own-term", what: "a new leader appends no entry of its own term (A12)" },
    Mutant { name: "pre-votes-count-as-votes", what: "late answers to pre-votes count as votes (A13)" },
    Mutant { name: "late-votes-count", what: "votes of an earlier term count (A13)" },
    Mutant { name: "applied-before-committed", what: "entries are applied before they are committed (A17, R4)" },
    Mutant { name: "window-ignored", what: "appends are sent without flow control (B6)" },
    Mutant { name: "probe-never-repeated", what: "a lost probe is never repeated (B9)" },
    Mutant { name: "lost-appends-not-noticed", what: "a lost append at the end of a burst is never detected (B9)" },
    Mutant { name: "leads-without-a-quorum", what: "a leader without contact to a quorum keeps leading (L3)" },
    Mutant {
        name: "old-leaders-not-answered",
        what: "a leader of an earlier term gets no answer that tells it the new term (L4)",
    },
    Mutant {
        name: "dismissed-voters-do-not-lead",
        what: "a voter that a configuration change removes does not campaign (E3, 4.2.2)",
    },
    Mutant { name: "transfers-never-end", what: "a leadership transfer has no timeout (L7)" },
    Mutant { name: "leads-with-a-stalled-log", what: "a leader with a hanging disk keeps leading (L8)" },
    Mutant { name: "reads-not-confirmed", what: "a leader answers reads without confirming that it still leads (D1)" },
    Mutant {
        name: "reads-before-the-own-term-commits",
        what: "a leader answers reads before it has committed an entry of its term (D1)",
    },
    Mutant { name: "reads-do-not-await-apply", what: "reads are answered before their index is applied (D1)" },
    Mutant { name: "rounds-not-numbered", what: "an answer confirms any round of heartbeats (D2)" },
    Mutant {
        name: "reads-join-the-round-under-way",
        what: "reads are confirmed by a round that began before them (D1)",
    },
    Mutant { name: "one-answer-confirms-reads", what: "a single answer confirms a round of heartbeats (D4)" },
    Mutant { name: "followers-read-by-themselves", what: "a follower answers reads from its own commit index (D6)" },
    Mutant {
        name: "ages-count-from-arrival",
        what: "the age of a state counts from the arrival of a message, although it may have waited in a socket (D8)",
    },
    Mutant {
        name: "read-numbers-begin-at-one",
        what: "a follower reuses the numbers of its questions after a restart (D2)",
    },
    Mutant {
        name: "changed-before-the-own-term-commits",
        what: "a new leader changes the configuration before it has committed an entry of its term (E1)",
    },
    Mutant { name: "voters-changed-in-one-step", what: "voters change without a joint configuration (E1)" },
    Mutant { name: "changes-overlap", what: "a configuration change begins before the last one is committed (E1)" },
    Mutant {
        name: "configuration-not-reverted",
        what: "a configuration stays in force although its entry was truncated (E2)",
    },
    Mutant { name: "older-placements-followed", what: "a late copy of an older placement moves a group back (E11)" },
    Mutant { name: "joint-left-at-once", what: "a joint configuration is left before it is committed (E5)" },
    Mutant { name: "joint-never-left", what: "a joint configuration is never left (E5)" },
    Mutant { name: "removed-leader-stays", what: "a leader that was removed from the group keeps leading (E4)" },
    Mutant { name: "replica-ids-reused", what: "the id of a removed replica is assigned again (E7, R1)" },
    Mutant {
        name: "replicas-written-to-before-they-are-added",
        what: "a replica is created by an entry that may still be lost, and its id assigned again (R1)",
    },
    Mutant {
        name: "log-begins-without-configuration",
        what: "a replica does not know the configuration with which its log begins (E9)",
    },
    Mutant {
        name: "checkpoints-carry-the-current-term",
        what: "a checkpoint has the leader's term instead of its last entry's (F1)",
    },
    Mutant {
        name: "checkpoints-carry-the-latest-configuration",
        what: "a checkpoint has a later configuration than its last entry (E9)",
    },
    Mutant {
        name: "checkpoints-forget-the-configuration",
        what: "the configuration of a received checkpoint is not put in force (E9)",
    },
    Mutant { name: "installation-not-logged", what: "a received checkpoint is put in force without a log record (F2)" },
    Mutant {
        name: "checkpoints-keep-a-conflicting-log",
        what: "after a snapshot transfer, a log remains that conflicts with the checkpoint (F3)",
    },
    Mutant {
        name: "checkpoints-drop-a-good-log",
        what: "a received checkpoint replaces a log that has more entries (F3)",
    },
    Mutant {
        name: "chunks-stored-at-any-offset",
        what: "chunks of a checkpoint are stored without a check of their offset (F5)",
    },
    Mutant {
        name: "lost-campaigns-keep-their-turn",
        what: "groups that fail to elect a leader keep the other groups of their store from campaigning (L9)",
    },
    Mutant { name: "refused-although-appended", what: "a proposal is refused although it is in the log (R5)" },
    Mutant { name: "frames-carry-one-term", what: "all heartbeats of a frame get the term of the first one (I1)" },
    COMMITS_NEED_ALL_VOTERS,
];

/// Bugs of the Raft core that its simulator cannot find: they look like what its hostile network does, or need more
/// than it simulates. Each is named in the test that finds it.
pub const CORE_CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "late-acknowledgements-count", what: "acknowledgements of an earlier term count (A10)" },
    Mutant {
        name: "rounds-not-looked-at-after-changes",
        what: "a read round that a configuration change completes is not noticed (D1)",
    },
    Mutant {
        name: "requests-answered-before-the-own-term-commits",
        what: "a new leader gives a follower its old commit index as a read index (D9)",
    },
    Mutant { name: "a-learner-confirms-its-read", what: "a learner's request for a read index needs no round (D9)" },
    Mutant { name: "two-of-five-confirm-a-read", what: "one of five voters gets a read index without a round (D9)" },
    Mutant { name: "one-half-confirms-a-read", what: "a joint configuration gives a read index without a round (D9)" },
    Mutant { name: "commit-beyond-what-was-verified", what: "a follower commits what an append did not verify (A7)" },
    Mutant { name: "proposals-unbounded", what: "the size of uncommitted proposals is not limited (B10)" },
    Mutant { name: "room-never-given-back", what: "committed proposals still count against the limit (B10)" },
    Mutant {
        name: "amnesia-accepted",
        what: "a leader keeps sending to a follower that has lost entries that it had acknowledged (E8)",
    },
    Mutant {
        name: "candidates-depose-a-heard-leader",
        what: "a candidate deposes a leader that its voters have contact with (L3)",
    },
    Mutant { name: "late-timeouts-heeded", what: "a late request of a leadership transfer is followed (L7)" },
    Mutant {
        name: "terms-outrun-the-disk",
        what: "a candidate begins another term before its vote for itself is durable (R6)",
    },
    Mutant {
        name: "elections-never-slow-down",
        what: "the election timeout does not grow after failed elections (R6)",
    },
    Mutant {
        name: "only-members-get-votes",
        what: "a voter refuses candidates that its own configuration does not contain (L5)",
    },
];

/// Bugs that need more than the simulated world has. Each is named in the test that finds it.
pub const CAUGHT_BY_TESTS: &[Mutant] = &[
    Mutant { name: "older-programs-join-the-migration", what: "a peer that cannot read migrated data is admitted" },
    Mutant { name: "deposed-leaders-give-up", what: "a deposed leader answers all its proposals with Unknown at once" },
    Mutant {
        name: "links-closed-before-their-replies",
        what: "a link counts as idle while a part waits for its reply",
    },
    Mutant {
        name: "idle-followers-never-campaign",
        what: "the leader of an idle group is cut off, and is never replaced",
    },
    Mutant { name: "idle-followers-grant-pre-votes", what: "a restarted follower deposes the leader of an idle group" },
    Mutant {
        name: "woken-leader-checks-quorum-at-once",
        what: "the first request to an idle group deposes its leader",
    },
    Mutant {
        name: "heartbeats-slow-down-unannounced",
        what: "one lost heartbeat deposes the leader of a group that becomes idle",
    },
    Mutant { name: "groups-never-idle", what: "groups without work send heartbeats at the full rate" },
    Mutant { name: "silent-members-keep-groups-active", what: "the groups of a dead node never become idle" },
    Mutant { name: "lagging-members-wake-no-group", what: "a member catches up at the pace of an idle group" },
    Mutant { name: "idle-followers-taken-for-late", what: "the leader of an idle group finds no successor" },
    Mutant { name: "dead-candidates-awaited", what: "voters wait for a candidate although its process has ended" },
    Mutant { name: "local-reads-wake-no-group", what: "steady local reads report the age of an idle group" },
    Mutant { name: "shards-split-without-end", what: "shards are split until clients refuse the map" },
    Mutant { name: "dead-files-recycled", what: "a file of a dead process is reused, and a late write lands in it" },
    Mutant {
        name: "sums-include-later-entries",
        what: "a replica sums a checked range after it has applied later entries",
    },
    Mutant {
        name: "unfinished-states-are-summed",
        what: "a replica sends checksums during the replay over a snapshot",
    },
    Mutant { name: "missing-tables-not-noticed", what: "a table that only the leader lacks is never checked" },
    Mutant { name: "quarantined-replicas-are-read", what: "a diverged replica replies to reads" },
    Mutant { name: "quarantined-replicas-send-snapshots", what: "a diverged replica sends its state to others" },
    Mutant {
        name: "verdicts-wait-for-commit",
        what: "after a restart a diverged replica serves until it hears a leader",
    },
    Mutant { name: "divergence-not-in-checkpoints", what: "a checkpoint forgets which replicas have diverged" },
    Mutant { name: "suspects-send-snapshots", what: "one of two replicas that differ sends its state to the third" },
    Mutant { name: "disputes-not-in-checkpoints", what: "a checkpoint forgets which replicas are suspects" },
    Mutant { name: "transactions-sent-in-pieces", what: "the commands of a Redis transaction are sent one by one" },
    Mutant { name: "scripts-cached-despite-key-names", what: "a script that reads its key's name serves other keys" },
    Mutant { name: "merged-reads-repeat-all-keys", what: "an MGET that one shard has refused sees later writes" },
    Mutant { name: "merged-commands-miss-a-new-set", what: "a ZSCORE overtakes the ZINCRBY that creates its set" },
    Mutant { name: "series-ignore-calendars", what: "a series of calendar periods steps back by quarter hours" },
    Mutant { name: "series-pass-the-retention", what: "a series shows a deleted period as 0" },
    Mutant { name: "pipelined-reads-commute", what: "a read in a Redis pipeline overtakes an earlier read of its key" },
    Mutant { name: "pipelined-writes-pass-table-reads", what: "a Redis pipeline sends a write together with a DBSIZE" },
    Mutant {
        name: "pipelined-updates-of-a-key-race",
        what: "a Redis pipeline sends two updates of a key in two requests",
    },
    Mutant { name: "pipelined-commands-pass-their-limits", what: "a Redis command overtakes a change of its limit" },
    Mutant {
        name: "bounds-not-in-the-digest",
        what: "a request with other bounds is taken for a retry of the one without, and the other way round",
    },
    Mutant { name: "updates-below-their-level", what: "requests are accepted before old data has been migrated" },
    Mutant { name: "deleted-keys-stay-candidates", what: "a deleted key stays among the candidates of a TopK" },
    Mutant { name: "falls-not-noted-in-slices", what: "a window does not know that a count was lower in it" },
    Mutant {
        name: "slices-forget-what-they-missed",
        what: "a window does not count what a key rose before its slice listed it",
    },
    Mutant {
        name: "floors-without-dropped-members",
        what: "a slice says that no unlisted key rose by more, although it has dropped one that did",
    },
    Mutant { name: "late-changes-of-settings-applied", what: "a late retry undoes a later change of a namespace" },
    Mutant { name: "names-free-before-shards-know", what: "a name is free while shards still have its namespace" },
    Mutant { name: "entries-delete-by-their-time", what: "any entry with a wrong time deletes periods" },
    Mutant { name: "deleted-periods-are-empty", what: "a deleted period counts from 0 once the retention is raised" },
    Mutant { name: "list-before-the-expiry", what: "a leader voids its own deletion of periods with a new list" },
    Mutant { name: "periods-unchecked-without-a-time", what: "an entry without a time counts in any period" },
    Mutant { name: "expiry-by-an-older-retention", what: "periods are deleted although the retention was raised" },
    Mutant { name: "scans-are-not-searched", what: "a change of the leader ends the scans of its shard" },
    Mutant { name: "rounds-share-a-ticket", what: "a late answer of the first pass of a TopK is used in the second" },
    Mutant { name: "top-joins-a-running-round", what: "a TopK is answered by reads that began before it came (T5)" },
    Mutant { name: "steps-towards-bounds-refused", what: "a count that is outside its namespace's bounds is stuck" },
    Mutant { name: "bounds-not-inherited", what: "one bound of a request removes the namespace's other bound" },
    Mutant { name: "caps-erase-usage", what: "an inherited bound pulls back a count that is beyond it" },
    Mutant { name: "limits-not-recorded", what: "a retry is answered by the bounds that the namespace has now" },
    Mutant { name: "bounds-by-the-gateway", what: "a node that has not heard of new bounds counts without them" },
    Mutant { name: "clears-seen-before-they-are-settled", what: "one shard shows a clear while another has the keys" },
    Mutant { name: "only-gateways-settle", what: "a clear or a drop never ends if its gateway fails" },
    Mutant { name: "dropped-namespaces-come-back", what: "a late increment creates a dropped namespace again" },
    Mutant { name: "delay-of-the-time-ignored", what: "a late reply about the time is taken for the present" },
    Mutant { name: "new-controller-trusts-its-time", what: "a new controller passes on its time without new samples" },
    Mutant { name: "pause-within-a-term-not-noticed", what: "only an election makes a controller doubt its time" },
    Mutant { name: "holdover-time-withheld", what: "a controller passes on no time that a majority has not confirmed" },
    Mutant { name: "holdover-sets-clocks-back", what: "a paused controller sets clocks back while a node is down" },
    Mutant { name: "tie-won-before-most-have-voted", what: "one late reply lets the controller's clock jump spread" },
    Mutant { name: "first-reply-sets-the-time", what: "a starting node takes a paused node's time if it comes first" },
    Mutant { name: "one-round-is-one-moment", what: "a fault that moves between two replies sets the first time" },
    Mutant { name: "corrected-clocks-still-vote", what: "clocks that were wrong in turn count as a majority" },
    Mutant { name: "namespaces-keep-due-keys", what: "an increment in a namespace adds to a key that is due" },
    Mutant { name: "replicas-expire-by-their-clocks", what: "a replica deletes a due key without a log entry" },
    Mutant { name: "entry-time-never-goes-back", what: "one wrong time postpones all later deadlines" },
    Mutant { name: "reads-hide-due-keys", what: "a linearizable read hides a key that can still be renewed" },
    Mutant { name: "read-time-moves-on", what: "a read waits for ever while keys keep expiring" },
    Mutant { name: "sweeps-delete", what: "a sweep deletes a key that was renewed meanwhile" },
    Mutant { name: "top-lists-due-keys", what: "a TopK does not wait for the sweep" },
    Mutant { name: "operations-replayed-over-newer-pages", what: "replay repeats operations that a page has" },
    Mutant { name: "cases-not-in-the-digest", what: "other cases under a used number pass for a retry" },
    Mutant { name: "keys-expire-by-the-own-clock", what: "a node without the cluster's time uses its own" },
    Mutant { name: "deadlines-served-without-a-time", what: "a leader without a time adds to due keys" },
    Mutant { name: "sweeps-right-after-a-jump", what: "a single server sweeps by a clock that has just jumped" },
    Mutant { name: "no-sweeps-when-memory-is-full", what: "due keys stay while memory is full" },
    Mutant { name: "operations-refused-when-memory-is-full", what: "a key that exists cannot get a deadline" },
    Mutant { name: "due-keys-are-incremented", what: "an increment adds to the count of a key that is due" },
    Mutant { name: "bound-without-due-keys", what: "a page looks clean although its due keys were not deleted" },
    Mutant { name: "block-bounds-not-lowered", what: "a search skips a block that got an earlier deadline" },
    Mutant { name: "deadline-noted-in-the-old-block", what: "a search misses a key whose table entry has moved" },
    Mutant { name: "restored-ties-dropped", what: "a restore selects the highest keys by their counts alone" },
    Mutant { name: "set-grows-without-a-rebuild", what: "a large table lacks the candidates that it has dropped" },
    Mutant { name: "answers-keep-deleted-keys", what: "a repeated TopK lists a key that was deleted" },
    Mutant { name: "top-skips-a-slow-sweep", what: "a TopK stops waiting for the sweep, as a size read does" },
    Mutant { name: "sizes-share-rounds-with-tops", what: "a size read waits for a sweep as long as a TopK" },
    Mutant { name: "deadlines-not-saved", what: "a checkpoint lacks the deadlines of its keys" },
    Mutant { name: "set-not-reported", what: "the candidate set and the sketch miss a count that was set" },
    Mutant { name: "window-sums-not-divided", what: "both children of a split subtract the whole earlier sum" },
    Mutant { name: "sessions-go-to-one-child", what: "the upper child applies the retry of its parent's request" },
    Mutant { name: "namespaces-go-to-one-child", what: "the upper child learns an old clear again" },
    Mutant { name: "both-children-report-increments", what: "a resolved request counts in both children" },
    Mutant { name: "scan-lacks-deleted-keys", what: "a scan lacks a key that was deleted since it began" },
    Mutant {
        name: "deletes-refused-when-memory-is-full",
        what: "keys cannot be deleted once the memory is full, so it stays full",
    },
    Mutant {
        name: "answers-to-the-process-before",
        what: "a node accepts an answer to a request of the process before as one to its own",
    },
    Mutant {
        name: "arrived-checkpoints-not-synced",
        what: "the log names a received checkpoint before its file is durable",
    },
    Mutant { name: "removed-replicas-begin-again", what: "a late message creates a removed replica again" },
    Mutant {
        name: "removed-before-that-is-committed",
        what: "a replica is told that it was removed before the change is committed",
    },
    Mutant {
        name: "unfinished-states-are-read",
        what: "reads are answered from a checkpoint that is still being received",
    },
    Mutant {
        name: "checkpoints-for-the-absent",
        what: "a leader makes one checkpoint after another for a follower that is down",
    },
    Mutant {
        name: "hiccups-taken-for-absence",
        what: "the entries after a checkpoint are dropped when the follower is silent for a moment",
    },
    Mutant {
        name: "checkpoints-outdated-under-way",
        what: "the entries after a large checkpoint are dropped before it has arrived",
    },
    Mutant {
        name: "answers-for-other-leaders-entries",
        what: "a deposed leader answers a request by the entry that another leader wrote at the same index",
    },
    Mutant {
        name: "closed-short-of-former-holder",
        what: "a session is closed before the requests of its earlier holder were sent again",
    },
    Mutant {
        name: "closed-before-all-is-known",
        what: "a client closes a session with a request whose outcome is unknown",
    },
    Mutant { name: "slow-requests-moved-again", what: "a slow request begins again with each new connection" },
    Mutant { name: "oldest-link-wins-ties", what: "a client's oldest connection gets the requests of unlinked stores" },
    Mutant { name: "first-link-kept", what: "all clients keep a connection to the store of their first endpoint" },
    Mutant { name: "lost-connections-found-one-by-one", what: "each lost connection costs a client a request" },
    Mutant { name: "seeds-not-probed", what: "all copies of a request go to ports that a firewall drops" },
    Mutant { name: "one-seed-probed", what: "a client probes only a seed that is down, although another works" },
    Mutant { name: "silent-seeds-preferred", what: "the last copy of a request goes to a seed that is down" },
    Mutant { name: "sick-nodes-tried-again", what: "each new connection to a sick node costs a client a request" },
    Mutant { name: "redials-never-back-off", what: "during an outage, each client connects every other second" },
    Mutant {
        name: "stale-sessions-used",
        what: "a client keeps using a session that servers may have ended to make room",
    },
    Mutant {
        name: "checkpoint-commits-from-the-start",
        what: "replay takes the entries of a checkpoint for committed before the log names the checkpoint",
    },
    Mutant {
        name: "birth-below-zero-not-tested",
        what: "a key whose first delta is negative does not become a candidate",
    },
    Mutant { name: "flags-cleared-first", what: "a sliced compaction drops members before it raises certification" },
    Mutant {
        name: "log-kept-from-the-newer-checkpoint",
        what: "the log that the older checkpoint needs is freed (C5 of the store)",
    },
    Mutant { name: "read-only-logs-write", what: "a log whose directory may be gone makes votes durable" },
    Mutant { name: "reserve-given-away", what: "increments use up the segment that is reserved for a full disk (W6)" },
    Mutant {
        name: "reserve-taken-by-leaders",
        what: "a follower's entries use up the segment that is reserved for a full disk (W6)",
    },
    Mutant {
        name: "members-told-apart-by-one-hash",
        what: "two of the highest keys with the same routing hash are confused (T4)",
    },
    Mutant {
        name: "answers-kept-too-long",
        what: "the cached TopK answer is returned although a count in it has risen",
    },
    Mutant {
        name: "scan-shows-changes",
        what: "a scan shows the current count of a key instead of that of its snapshot",
    },
    Mutant {
        name: "candidates-of-some-pages",
        what: "after a restart, the highest keys are taken from some pages of a checkpoint only",
    },
    Mutant {
        name: "level-shown-is-enough",
        what: "the cluster's format level rises although a node may go back to an older program",
    },
    Mutant {
        name: "positions-compared-as-they-are",
        what: "an old copy of a store is accepted once its log has grown past the position that others remember",
    },
    Mutant {
        name: "copies-accepted-by-one-peer",
        what: "a file copy votes although a peer that is down would refuse it",
    },
    Mutant { name: "copies-vote-at-once", what: "a file copy votes before any peer has accepted it" },
    Mutant { name: "waiting-copies-remembered", what: "a file copy that never voted gets the original refused" },
    Mutant {
        name: "starts-remembered-at-once",
        what: "the first start of an old copy overwrites what others remember, so the second is accepted",
    },
    Mutant {
        name: "late-copies-forget-names",
        what: "a late copy of a request to forget a name ends a later run, and its input counts twice",
    },
    Mutant {
        name: "invitations-used-again",
        what: "an invitation admits a second node, such as the first one without its disk",
    },
    Mutant {
        name: "copies-run-beside-the-original",
        what: "a copy of a running store is accepted, so that two vote as one",
    },
    Mutant { name: "leaders-balanced-only-over-nodes", what: "the stores of a node lead different numbers of shards" },
    Mutant { name: "single-server-gives-shards-away", what: "a single server moves only replicas to new nodes" },
    Mutant { name: "grown-servers-keep-one-replica", what: "a server that grows to three nodes gets no replicas" },
    Mutant {
        name: "chosen-factors-raised",
        what: "a replication factor of 1 rises although an operator has chosen it",
    },
    Mutant {
        name: "factors-raised-without-room",
        what: "the replication factor rises although the replicas do not fit",
    },
    Mutant { name: "del-drops-any-namespace", what: "DEL drops a namespace that an operator has created" },
    Mutant { name: "unknown-taken-for-removed", what: "a node that has just joined is told that it was removed" },
    Mutant { name: "removed-nodes-admitted", what: "a node that was removed can connect again" },
    Mutant { name: "removals-taken-back", what: "an older cluster state brings a removed node back" },
    Mutant { name: "targets-never-given-up", what: "a shard waits for ever for a new replica on a dead node" },
    Mutant { name: "fast-stores-get-more", what: "re-replication fills the stores of a node unevenly" },
    Mutant { name: "stalled-targets-awaited", what: "repairs wait for a node whose connections deliver no data" },
    Mutant { name: "overdue-moves-hold-up-repairs", what: "all repairs queue behind a move that does not finish" },
    Mutant { name: "successors-ignored", what: "the replicas of a rebuilt node go to other nodes first" },
    Mutant { name: "meta-shard-stays-small", what: "the meta shard has three voters although there are five nodes" },
    Mutant { name: "hosts-ignored", what: "two replicas of a shard are placed on one host without need" },
    Mutant { name: "hosts-keep-majorities", what: "no replica leaves a host that has the majority of its shard" },
    Mutant { name: "replicas-move-between-two-hosts", what: "replicas move although a host keeps the majority" },
    Mutant { name: "leaving-nodes-awaited", what: "a move waits for a silent node although that is leaving" },
    Mutant { name: "returning-replicas-replaced", what: "replicas are re-replicated while their node is starting" },
    Mutant {
        name: "returning-nodes-copy-their-replicas",
        what: "a node that returns moves replicas between its stores",
    },
    Mutant {
        name: "silence-from-before-leading",
        what: "a new controller counts silence since the start of its process",
    },
    Mutant { name: "own-pause-taken-for-silence", what: "a controller that was paused takes all other nodes for dead" },
    Mutant { name: "calendar-resets-after-a-slot", what: "a reply says that a month ends after a quarter hour" },
    Mutant {
        name: "new-zone-applies-at-once",
        what: "a change of the time zone moves the start of the present period",
    },
    Mutant { name: "every-period-is-the-present", what: "a gateway ignores the time that a request names" },
    Mutant {
        name: "periods-by-the-leaders-clock",
        what: "an increment counts in the period of its entry, where the next read does not look",
    },
    Mutant {
        name: "periods-mixed-in-a-top",
        what: "the second pass of a TopK reads a period that began after the first",
    },
    Mutant { name: "namespaces-share-a-seed", what: "equal keys of all namespaces are sent to one shard" },
    Mutant { name: "expired-periods-begin-again", what: "a late increment counts from 0 in a period that was deleted" },
    Mutant {
        name: "oldest-period-goes",
        what: "periods that a wrong clock has made stay, and push out the right ones",
    },
    Mutant {
        name: "later-tables-in-checkpoints",
        what: "a checkpoint has pages of a table that was made after it began",
    },
    Mutant { name: "merges-read-later-counts", what: "a deferred merge of trends reads counts from after its hour" },
    Mutant { name: "slices-at-the-end-ignored", what: "replay ends without the trending keys that the checkpoint has" },
    Mutant { name: "settings-of-namespaces-change", what: "creating a namespace again replaces its settings" },
    Mutant { name: "namespace-not-in-the-digest", what: "a request in another namespace is taken for a retry" },
    Mutant { name: "time-not-in-the-digest", what: "a request for another period is taken for a retry" },
    Mutant { name: "any-operator-key", what: "the cluster can be changed with any key" },
    Mutant {
        name: "first-secret-accepted-for-ever",
        what: "the cluster's first secret is still accepted after a rotation",
    },
    Mutant {
        name: "late-creates-revive-users",
        what: "a late attempt to create a user succeeds after that user was dropped",
    },
    Mutant {
        name: "late-drops-hit-new-users",
        what: "a late attempt to drop a user drops a new one with the same name",
    },
    Mutant { name: "late-sets-undo-permissions", what: "a late attempt to change a user undoes a later change" },
    Mutant { name: "new-tokens-called-wrong", what: "a node that is behind refuses a new token for good" },
    Mutant {
        name: "lost-state-has-no-users",
        what: "a node that has lost its cluster state accepts the first operator's key again",
    },
    Mutant {
        name: "users-learned-from-replay",
        what: "a node that has lost its cluster state takes the users from old entries of its log",
    },
    Mutant { name: "dropped-users-stay-connected", what: "the connections of a dropped user keep their rights" },
    Mutant {
        name: "only-own-node-confirms-users",
        what: "a drop of a user is answered before the other nodes have it",
    },
    Mutant { name: "unsaved-users-confirmed", what: "a node confirms the drop of a user before it has saved it" },
    Mutant {
        name: "unknown-namespaces-passed-on",
        what: "a request for a namespace that the node does not know yet passes the check of rights",
    },
    Mutant {
        name: "session-names-belong-to-all",
        what: "any user can open and forget the session names of any namespace",
    },
    Mutant { name: "admitted-in-plain-text", what: "a new node gets the cluster's secret without TLS" },
    Mutant {
        name: "id-taken-for-proof",
        what: "a used invitation gets the secret, with the id and incarnation of its node",
    },
    Mutant {
        name: "expired-invitations-accepted",
        what: "only the new node checks whether its invitation has expired",
    },
    Mutant {
        name: "long-invitations-accepted",
        what: "an invitation from a clock that is ahead is valid for more than 25 hours",
    },
    Mutant {
        name: "second-invitation-stays-valid",
        what: "an invitation with which a node repeats its request admits another node, too",
    },
    Mutant { name: "admitted-during-a-rotation", what: "an invitation from an old disk gets the new secret" },
    Mutant {
        name: "rebuilt-with-the-old-identity",
        what: "a node comes back from a rebuild with its old identity and an empty log",
    },
    Mutant {
        name: "files-moved-before-admission",
        what: "a rebuild moves a node's files before the cluster has agreed",
    },
    Mutant {
        name: "old-files-deleted-at-once",
        what: "a rebuild deletes the old files while shards still count on the old node",
    },
    Mutant {
        name: "voters-replaced-all-at-once",
        what: "a group depends on its new voters before the change is complete (M3)",
    },
    Mutant { name: "blocks-moved-without-content", what: "defragmentation moves a block, but not its counters" },
    Mutant {
        name: "memory-of-followers-ignored",
        what: "a shard gets new keys although one of its voters has no memory for them",
    },
    Mutant {
        name: "session-reserve-unlimited",
        what: "new sessions take any amount of memory although the limit is reached",
    },
    Mutant {
        name: "removals-not-questioned",
        what: "any store can delete a replica by the message that it was removed (M4)",
    },
    Mutant { name: "sessions-expired-by-any-store", what: "a store without the meta shard can expire sessions (S5)" },
    Mutant {
        name: "sessions-expired-at-any-step",
        what: "one wrong message expires or ends all sessions that will ever be opened (S5)",
    },
    Mutant { name: "secure-port-takes-plain-text", what: "a secure port serves a connection without TLS" },
    Mutant { name: "tls-request-ignored", what: "an open node goes on dialing a secure node in plain text" },
    Mutant { name: "tls-never-given-up", what: "an open node goes on dialing with TLS after a downgrade of its peer" },
    Mutant { name: "relay-drops-tls", what: "an open relay dials a secure destination in plain text" },
    Mutant { name: "links-not-counted", what: "another store can open any number of connections to this one" },
    Mutant { name: "new-starts-not-probed", what: "a copy of a running store is accepted while that is quiet" },
    Mutant {
        name: "positions-told-too-early",
        what: "a store announces a log position that a power failure can take back",
    },
    Mutant {
        name: "removed-without-reports",
        what: "a node is removed before every shard has reported that it is not there any more",
    },
    Mutant {
        name: "full-disks-awaited",
        what: "a move waits for a node without disk space although another node has some",
    },
    Mutant { name: "drained-by-old-reports", what: "a node is drained although another one has died a moment ago" },
    Mutant {
        name: "drained-nodes-counted",
        what: "a drained node counts for the majority when another node is drained",
    },
    Mutant { name: "placed-where-it-does-not-fit", what: "a store gets a replica for which it has no memory" },
    Mutant { name: "names-opened-during-a-clear", what: "a job keeps its name, and a clear deletes its counts" },
    Mutant { name: "lost-pages-not-reported", what: "salvage calls hashes complete whose pages were damaged" },
    Mutant { name: "names-listed-only-after", what: "a job that ran during a backup is saved as done" },
    Mutant { name: "names-compared-by-progress", what: "a name that was used again during a backup is saved as done" },
    Mutant { name: "names-in-doubt-restored-as-closed", what: "a job that was open during a backup can run again" },
    Mutant { name: "late-attempts-restore-names", what: "a late attempt of a restore revives a forgotten name" },
    Mutant { name: "sources-ranked-by-index", what: "a restore prefers the longer log of a deposed leader" },
    Mutant { name: "stores-receive-all-at-once", what: "a plan adds several replicas to one store" },
    Mutant {
        name: "replaced-whatever-is-silent",
        what: "when the network fails, the shards of many nodes are re-replicated to the few others",
    },
    Mutant { name: "second-replica-votes-alone", what: "a shard gets a second voter without a third one" },
    Mutant {
        name: "moved-without-a-majority",
        what: "a replica moves although those that stay and answer are no majority",
    },
];

/// All bugs.
pub fn all() -> impl Iterator<Item = &'static Mutant> {
    [
        NODE,
        CLUSTER,
        TURN,
        NETWORK,
        SICK_NODES,
        EVENTS,
        EVENTS_CAUGHT_BY_TESTS,
        HOLDS,
        BUCKETS,
        INCREMENT_USERS,
        BUCKETS_CAUGHT_BY_TESTS,
        BOUNDS,
        CORE,
        CORE_CAUGHT_BY_TESTS,
        SPLITS,
        BUDGET,
        CLOCKS,
        CLOSED_PERIODS,
        CLOSED_PERIODS_CAUGHT_BY_TESTS,
        COMPRESSION,
        CONNECTIONS,
        ID_BACKUPS,
        INDEXES,
        LOG_REUSE,
        METERING,
        ONE_SHARD,
        QUOTAS,
        PORTS,
        RANKS,
        RANKS_CAUGHT_BY_TESTS,
        PARTIAL_FAILURES,
        CAUGHT_BY_TESTS,
    ]
    .into_iter()
    .flatten()
}

/// The bugs that the simulator of whole nodes must find.
pub fn simulated() -> impl Iterator<Item = &'static Mutant> {
    [
        NODE,
        CLUSTER,
        RANKS,
        TURN,
        NETWORK,
        SICK_NODES,
        EVENTS,
        HOLDS,
        BUCKETS,
        CLOSED_PERIODS,
        INCREMENT_USERS,
        METERING,
        ONE_SHARD,
    ]
    .into_iter()
    .flatten()
}

/// The result of a search for an injected bug.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// What the first run that noticed the bug reported.
    pub found: Option<String>,
    /// The seed of the last run.
    pub seed: u64,
    /// Number of runs.
    pub runs: u64,
    /// Steps of all runs, except those that a panic ended.
    pub steps: u64,
}

/// Injects a bug and runs seeds until a run notices it: it reports a violation, or an assertion fails. Other crashes
/// do not count. `run` returns its number of steps, and the violation if there was one.
#[must_use]
pub fn search(
    mutant: &Mutant,
    seeds: impl IntoIterator<Item = u64>,
    run: impl Fn(u64) -> (u64, Option<String>) + std::panic::RefUnwindSafe,
) -> Search {
    let mut search = Search::default();
    for seed in seeds {
        (search.seed, search.runs) = (seed, search.runs + 1);
        let (steps, found) = catch::run(mutant, || run(seed)).unwrap_or_else(|panic| (0, panic.into_violation()));
        search.steps += steps;
        if found.is_some() {
            search.found = found;
            break;
        }
    }
    search
}

/// Runs a test with this bug injected. A check must fail, in the test or in the product.
///
/// # Panics
/// If the test passes, or only crashes by accident.
pub fn assert_caught(name: &str, test: impl FnOnce() + std::panic::UnwindSafe) {
    match catch::run(caught_here(name), test) {
        Ok(()) => panic!("no check notices the mutant {name}"),
        Err(catch::Panic::Check(_)) => {}
        Err(catch::Panic::Accident(message)) => panic!("no check notices the mutant {name} before a crash: {message}"),
    }
}

/// The bug with this name.
///
/// # Panics
/// If there is no such bug.
#[must_use]
pub fn caught_here(name: &str) -> &'static Mutant {
    all().find(|mutant| mutant.name == name).expect("the bug is listed")
}

/// Runs a function with a bug injected.
pub fn with<T>(mutant: &Mutant, run: impl FnOnce() -> T) -> T {
    dkc_mutant::with(mutant.name, run)
}
