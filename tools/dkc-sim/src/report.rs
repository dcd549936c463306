//! What a run did, and what it found wrong.

use super::sabotage::Sabotage;
use dkc_counters::IndexTotals;
use dkc_engine::store::RecoveryReport;
use dkc_types::prng::mix;
use dkc_wal::Removal;
use dkc_wal::recovery::RecoveryCase;

/// A check that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The seed that reproduces it.
    pub seed: u64,
    /// The guarantee of the runtime that the run has broken on purpose.
    pub sabotage: Sabotage,
    /// The event of the run at which the check failed.
    pub event: u64,
    /// What is wrong.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Violation { seed, sabotage, event, what } = self;
        write!(f, "seed {seed}, event {event}: {what} (to reproduce: dkc-sim {seed}")?;
        if *sabotage != Sabotage::None {
            write!(f, " --sabotage {sabotage:?}")?;
        }
        write!(f, ")")
    }
}

impl Report {
    /// Counts what the ordered indexes of a store have done in a turn.
    pub(super) fn note_indexes(&mut self, before: IndexTotals, after: IndexTotals) {
        self.index_builds += after.builds - before.builds;
        self.index_reads += after.reads - before.reads;
        self.index_drops += after.drops - before.drops;
    }

    /// Counts how the shards of a store were restored.
    pub(super) fn restored(&mut self, found: &RecoveryReport, ends_in_stale: bool) {
        let is_torn = found.log.case == RecoveryCase::TornTail;
        self.torn_tails += u64::from(is_torn);
        self.torn_headers += found.log.removed.iter().filter(|(_, why)| *why == Removal::TornHeader).count() as u64;
        self.starts_in_reused += u64::from(ends_in_stale);
        self.torn_in_reused += u64::from(ends_in_stale && is_torn);
        for shard in &found.shards {
            self.started_from_checkpoint += u64::from(shard.checkpoint.is_some());
            self.fallbacks += u64::from(!shard.rejected.is_empty());
            self.passed_over += shard.passed_over;
            self.split_in_replay += shard.pages_split;
        }
    }
}

macro_rules! report {
    ($($(#[$doc:meta])* $field:ident: $name:literal,)*) => {
        /// What a run did, in numbers.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Report {
            /// Events of the scheduler.
            pub events: u64,
            /// Hash over all events and answers: equal seeds have equal traces.
            pub trace: u64,
            /// Simulated time that passed, in microseconds.
            pub virtual_micros: u64,
            $(#[doc = $name] pub $field: u64,)*
        }

        impl Report {
            /// Adds the counters of another run. The trace becomes that of both.
            pub fn add(&mut self, other: &Report) {
                self.trace = mix(self.trace ^ other.trace);
                self.events += other.events;
                self.virtual_micros += other.virtual_micros;
                $(self.$field += other.$field;)*
            }

            /// How often each rare event happened. One that never happens shows that the simulation is too weak.
            #[must_use]
            pub fn event_counts(&self) -> Vec<(&'static str, u64)> {
                vec![$(($name, self.$field)),*]
            }
        }
    };
}

report! {
    answered: "requests answered",
    unknown: "requests whose outcome stayed unknown",
    kills: "crashes of the process",
    power_cuts: "power cuts",
    deaths_in_recovery: "crashes during recovery",
    torn_tails: "torn writes cut",
    torn_headers: "torn segment headers dropped",
    flips_refused: "flipped bits refused",
    files_repaired: "damaged files repaired by running stores",
    logs_poisoned: "logs poisoned by a failed operation",
    disk_full: "requests refused on a full disk",
    memory_full: "parts refused for lack of memory",
    quota_changes: "memory quotas set or removed during faults",
    quota_refusals: "parts refused for a memory quota",
    overflows: "increments refused for overflow",
    disks_filled: "disks filled at the end of a run",
    rotations: "segments opened by rotation",
    checkpoints: "checkpoints completed",
    page_images: "pages saved as images",
    checkpoints_failed: "checkpoints cancelled by a failed operation",
    checkpoints_unfinished: "checkpoints interrupted by a crash",
    purges: "purges of deleted keys that have reached their last step",
    started_from_checkpoint: "shards started from a checkpoint",
    fallbacks: "shards started from an older checkpoint, or from none, because one was damaged",
    passed_over: "increments that replay skipped",
    split_in_replay: "pages split while a checkpoint was written",
    recycled: "segments freed behind checkpoints, used again or removed",
    reused: "segments prepared without zero-filling",
    starts_in_reused: "starts whose log ends among the stale sectors of a reused file",
    torn_in_reused: "torn writes found among stale sectors",
    scans: "scans of a shard in several pieces",
    row_reads: "reads by rank or by prefix answered",
    ranking_lists: "requests with many reads by rank answered",
    index_builds: "ordered indexes built",
    index_reads: "reads of shards answered by an ordered index",
    index_drops: "ordered indexes dropped",
    scan_pieces_found: "pieces of scans found at a former leader",
    namespaces_changed: "namespaces listed, created, cleared or dropped",
    namespaced: "requests within a namespace answered",
    final_reads: "reads of closed periods that had to be final",
    closed_periods_restored: "closed periods with counts that a drill has restored",
    emptied: "times that a shard has deleted a namespace's keys or a period",
    windows: "answers of shards about a window of time",
    windows_with_errors: "answers of shards about a window with an error above 0",
    windows_shortened: "answers of shards about a shorter window than was asked for",
    operations: "conditional operations applied",
    throttles: "throttles decided",
    swept: "keys named by sweeps, or read in the log",
    event_copies: "copies of events that changed nothing",
    id_sweeps: "sweeps of event ids",
    reserves: "reserves in the log",
    hold_sweeps: "sweeps of holds",
    metered_worlds: "worlds with a metered namespace",
    linked_calls: "calls with linked keys",
    limit_refusals: "keys that had no room below their limits",
    omissions: "keys refused because their call lacks the group's key or a held key",
    late_events: "events applied in an ended period, without limits",
    prepaid_worlds: "metered worlds without periods",
    billing_forbidden: "requests in metered worlds refused for a permission",
    metered_replicas_compared: "replicas compared with the model of metering",
    metered_ids_restored: "event ids of metered worlds that were known after a restore",
    ids_backed_up: "event ids that backups have read",
    range_reads: "range reads that were answered",
    names_restored: "session names that were restored",
    windows_reset: "resets of time windows",
    newest_worlds: "worlds that reached the newest format level",
    times_checked: "times of stores that were compared with the true time while a clock was faulty",
    jumping_worlds: "worlds of the newest level in which a clock jumped by years",
    clock_shifts: "times that both clocks of a machine stopped or jumped together",
    clock_faults_moved: "clock faults that moved to another node",
    clock_jumps: "jumps of the server's clock",
    suspensions: "processes suspended",
    backlogs: "turns that left committed entries for later",
    slow_worlds: "slow worlds without faults",
    sick_nodes: "sick nodes",
    disk_stalls: "stalls of all disks",
    bulk_batches: "batches of bulk loads",
    links_made: "connections of real clients made",
    links_broken: "connections of real clients broken",
    delayed_duplicates: "delayed duplicates of requests delivered",
    numbers_reused: "sequence numbers reused with other content",
    numbered: "requests with sequence numbers completed",
    repeats: "copies answered with the original result",
    expired: "copies refused because their session had expired",
    resolved_applied: "unknown requests resolved as applied",
    resolved_fenced: "unknown requests resolved as not applied",
    resolved_otherwise: "unknown requests that can no longer be resolved",
    named: "named sessions opened",
    taken_over: "named sessions taken over",
    side_sessions: "real clients that had a side session for writes that wait",
    small_windows: "real clients whose session windows hold only a few requests",
    client_deaths: "crashes of real clients",
    elections: "leaders elected",
    remote_parts: "parts sent to other nodes",
    forwarded: "parts passed to a forwarder",
    rounds_passed: "TopK rounds passed to another store",
    messages_lost: "messages between nodes lost",
    messages_repeated: "messages between nodes repeated",
    partitions: "network partitions",
    path_changes: "connections that took another path",
    links_cut: "healed worlds in which a link was down for long",
    installed: "checkpoints of another store installed",
    replicas_begun: "replicas added",
    replicas_ended: "replicas removed",
    splits: "shards split",
    split_worlds: "worlds in which a shard was split",
    planned_splits: "requests for more shards",
    faults_in_splits: "faults aimed at a step of a split",
    starts_with_parents: "starts of stores that kept the files of a split shard",
    parts_split: "parts that came back because their shard was split",
    cluster_changes: "changes of the cluster asked for",
    users_dropped: "drops of users answered",
    lowerings_forbidden: "writes refused because their user may only increment",
    users_unconfirmed: "changes of users that some node did not confirm",
    nodes_removed: "nodes removed for ever",
    nodes_lost: "nodes lost with their disks",
    nodes_lost_during_faults: "nodes lost with their disks during other faults",
    nodes_replaced: "nodes replaced that were lost during other faults",
    nodes_rebuilt: "nodes rebuilt",
    rebuilds_given_up: "rebuilds given up for lack of a majority",
    wiped_disks_refused: "starts from wiped disks refused",
    images_refused: "starts from old images refused",
    waiting_copies_welcomed: "handshakes of waiting file copies",
    duplicates_refused: "copies of running stores refused",
    unknown_nodes_refused: "nodes refused until they are known",
    nodes_migrated: "nodes that began a migration",
    nodes_upgraded: "nodes restarted with a newer program",
    nodes_downgraded: "nodes restarted with an older program",
    finalized_too_early: "requests to finalize refused because of an older program",
    finalized: "upgrades finalized",
    finalized_during_faults: "upgrades finalized during faults",
    waited_for_rest: "worlds that had to wait for nodes, sessions or replicas to agree at the end",
    drills: "disaster drills",
    salvages_compared: "salvaged replicas whose counts were compared",
    lossy_salvages_compared: "salvaged replicas with lost entries whose counts were compared",
    longer_logs_passed_over: "salvaged sources chosen although another log was longer",
    check_passes: "passes of replica checks",
    forgeries_found: "forged replicas quarantined",
    forgeries_tied: "forged replicas tied with one other",
    forged_leaders: "forged leaders quarantined",
    nodes_moved: "nodes restarted with another address",
}
