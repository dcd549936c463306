//! Metrics in the text format of Prometheus. All samples of a metric follow its `HELP` and `TYPE` lines.

#[cfg(test)]
mod page_tests;
#[cfg(test)]
mod query_tests;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};

use crate::redis::unsupported::is_probe;
use crate::runtime::os::disk_space::DiskSpace;
use crate::runtime::os::process_usage::ProcessUsage;
use crate::runtime::reactor::metrics::{DurationHistogram, StoreReport};
use crate::types::ids::{ClusterId, Micros, NodeId};
use crate::types::load::{Load, RefusalReason, UserLoad};
use crate::types::quota::QuotaUse;
use crate::types::status::{NamespaceSize, PeerStatus, ShardStatus, StoreStatus};
use crate::types::warning::WarningKind;

/// The content type that Prometheus expects.
pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Upper bounds of the histogram buckets: powers of two from 64 µs to 16.8 s.
fn bounds_micros() -> Vec<u64> {
    (6..=24).map(|power| 1 << power).collect()
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// The labels for another node: its id and its number.
fn peer_labels(report: &StoreReport, node: NodeId) -> String {
    let number = report.node_numbers.get(&node).map(ToString::to_string).unwrap_or_default();
    format!("peer=\"{node}\",peer_number=\"{number}\"")
}

/// The name of a namespace, or a pattern, as the value of a label. Neither has control characters.
fn quoted(name: &str) -> String {
    name.replace('\\', r"\\").replace('"', "\\\"")
}

/// A metric with one number for each thing: its name, its help text, and how to read its value.
type Number<T> = (&'static str, &'static str, fn(&T) -> f64);

/// Metrics of the data directory's file system.
const DISK: &[Number<DiskSpace>] = &[
    ("dkc_disk_free_bytes", "Free space on the file system of the data directory, in bytes.", |disk| {
        disk.free_bytes as f64
    }),
    ("dkc_disk_size_bytes", "Size of the file system of the data directory, in bytes.", |disk| disk.total_bytes as f64),
];

/// Metrics of the process, under the names that the client libraries of Prometheus use.
const PROCESS: &[Number<ProcessUsage>] = &[
    ("process_cpu_seconds_total", "User and system CPU time of the server.", |usage| usage.cpu_seconds),
    ("process_resident_memory_bytes", "Resident memory of the server, in bytes.", |usage| usage.resident_bytes as f64),
    ("process_open_fds", "Open file descriptors.", |usage| usage.open_files as f64),
    ("process_max_fds", "Maximum number of open file descriptors.", |usage| usage.open_files_max as f64),
    ("process_start_time_seconds", "Start time of the server, in seconds since the Unix epoch.", |usage| {
        usage.start_unix_seconds
    }),
];

/// Metrics from the status of a store.
const STORES: &[Number<StoreStatus>] = &[
    ("dkc_connections", "Open client connections.", |store| store.connections.into()),
    ("dkc_memory_bytes", "Memory used by counters, event ids and sessions, in bytes.", |store| {
        store.memory_bytes as f64
    }),
    ("dkc_memory_max_bytes", "Maximum memory for counters, event ids and sessions, in bytes.", |store| {
        store.memory_bytes_max as f64
    }),
    ("dkc_log_bytes_total", "Durable bytes appended to the log since the store was created.", |store| {
        store.log_durable_bytes as f64
    }),
    ("dkc_log_pending_bytes", "Bytes appended to the log that are not durable yet.", |store| {
        (store.log_bytes - store.log_durable_bytes) as f64
    }),
    ("dkc_log_stalled_seconds", "Time since the log last made progress, while writes are pending.", |store| {
        seconds(store.log_waits_micros)
    }),
    ("dkc_log_size_bytes", "Size of the log's files, in bytes.", |store| store.segment_bytes as f64),
    (
        "dkc_log_in_memory",
        "1 if the log is on an in-memory file system (tmpfs, ramfs), so a reboot loses it.",
        |store| store.log_in_memory.into(),
    ),
    ("dkc_disk_full", "1 if the last attempt to allocate log or checkpoint space found the disk full.", |store| {
        store.disk_full.into()
    }),
    ("dkc_checkpoints_total", "Checkpoints completed.", |store| store.checkpoints.completed as f64),
    ("dkc_checkpoint_failures_total", "Checkpoints that failed.", |store| store.checkpoints.failed as f64),
    ("dkc_checkpoint_reserve_bytes", "Disk space reserved for the next checkpoint, in bytes.", |store| {
        store.checkpoints.reserve_bytes as f64
    }),
];

/// Metrics of the namespaces, without the default one.
const NAMESPACES: &[Number<NamespaceSize>] = &[
    ("dkc_namespace_keys", "Keys of a namespace in the shards that the store leads, across all periods.", |size| {
        size.keys as f64
    }),
    ("dkc_namespace_memory_bytes", "Memory used by a namespace's counters, in bytes.", |size| size.memory_bytes as f64),
];

/// Metrics of the memory quotas.
const QUOTAS: &[Number<QuotaUse>] = &[
    (
        "dkc_quota_used_bytes",
        "Memory used by the namespaces of a quota, in bytes. An empty `quota` label means the default namespace.",
        |usage| usage.used_bytes as f64,
    ),
    ("dkc_quota_max_bytes", "The store's share of a memory quota, in bytes.", |usage| usage.bytes_max as f64),
];

/// Metrics of each user that has sent anything to this node.
const USERS: &[Number<Load>] = &[
    (
        "dkc_user_requests_total",
        "A user's native requests and Redis commands on this node, including logins, retries and refused ones.",
        |load| load.requests as f64,
    ),
    ("dkc_user_keys_total", "Keys in a user's requests and commands, including refused ones.", |load| load.keys as f64),
];

/// Metrics that a store's driver counts.
const DRIVER_METRICS: &[Number<StoreReport>] = &[
    ("dkc_connections_anonymous", "Open client connections that lack TLS or a login.", |report| {
        report.metrics.anonymous_connections as f64
    }),
    (
        "dkc_connections_refused_total",
        "Client connections refused because of --connections-max or the open-file limit.",
        |report| report.metrics.refused_connections as f64,
    ),
    (
        "dkc_tls_handshakes_failed_total",
        "TLS handshakes on the client port that failed, or that the client abandoned. Plain TCP probes are not counted.",
        |report| report.metrics.failed_handshakes as f64,
    ),
    ("dkc_event_loop_iterations_total", "Iterations of the store's event loop.", |report| {
        report.metrics.turns.count() as f64
    }),
    ("dkc_event_loop_waits_total", "Times that the store's event loop polled the kernel for events.", |report| {
        report.metrics.waits as f64
    }),
    ("dkc_event_loop_wakeups_total", "Times that another thread woke the store's event loop.", |report| {
        report.metrics.wakeups as f64
    }),
    ("dkc_socket_receives_total", "System calls to receive data from clients and other nodes.", |report| {
        report.metrics.receives as f64
    }),
    ("dkc_socket_sends_total", "System calls to send data to clients and other nodes.", |report| {
        report.metrics.sends as f64
    }),
    ("dkc_disk_submissions_total", "Submissions of disk operations; with io_uring, each is a system call.", |report| {
        report.metrics.submissions as f64
    }),
    ("dkc_event_loop_busy_seconds_total", "Time that the store's event loop was busy.", |report| {
        seconds(report.metrics.turns.sum_micros())
    }),
    (
        "dkc_file_limit_errors_total",
        "Disk operations that failed because too many files were open. While this lasts, dkc_disk_full may be 1.",
        |report| report.metrics.file_limit_errors as f64,
    ),
    ("dkc_scrub_passes_total", "Completed scrubbing passes over the store's files.", |report| {
        report.scrub.passes as f64
    }),
    ("dkc_scrub_damaged_files_total", "Damaged files found by scrubbing.", |report| report.scrub.damaged_files as f64),
    (
        "dkc_scrub_unrepaired_files",
        "Damaged files that are not repaired yet. A restart may fail until this is 0.",
        |report| report.scrub.unrepaired_files as f64,
    ),
    ("dkc_clock_synchronized", "1 if the store knows the cluster's time.", |report| {
        report.clock_offset_micros.is_some().into()
    }),
    ("dkc_clock_offset_seconds", "Clock skew: how far the node's clock is ahead of the cluster's.", |report| {
        report.clock_offset_micros.unwrap_or(0) as f64 / 1e6
    }),
    ("dkc_relayed_peers", "Stores of other nodes that the store reaches only through a third node.", |report| {
        report.metrics.relayed_peers as f64
    }),
    ("dkc_elections_won_total", "Times that a replica on this node became leader.", |report| {
        report.metrics.leaderships as f64
    }),
    (
        "dkc_timeout_elections_total",
        "Elections started because a shard had no leader, excluding leadership transfers and splits.",
        |report| report.metrics.timeout_elections as f64,
    ),
    ("dkc_election_timeout_seconds", "Current election timeout.", |report| seconds(report.metrics.election_micros)),
    ("dkc_leader_changes_total", "Leader changes of shards with a replica on this node.", |report| {
        report.metrics.leader_changes as f64
    }),
    (
        "dkc_snapshot_transfers_received_total",
        "Snapshot transfers received: replicas restored from another replica's checkpoint.",
        |report| report.metrics.snapshot_transfers as f64,
    ),
    ("dkc_replica_splits_total", "Replicas on the store that were split.", |report| {
        report.metrics.replica_splits as f64
    }),
    ("dkc_compression_saved_bytes", "Memory saved by key compression, in bytes.", |report| {
        report.metrics.compression_saved_bytes as f64
    }),
    ("dkc_event_ids", "Event ids in all replicas of the store.", |report| report.metrics.event_ids as f64),
    ("dkc_event_ids_bytes", "Memory used by event ids, in bytes.", |report| report.metrics.event_id_bytes as f64),
    ("dkc_holds", "Live holds in the shards that the store leads.", |report| report.metrics.holds as f64),
    ("dkc_holds_bytes", "Memory used by holds, in bytes.", |report| report.metrics.hold_bytes as f64),
    ("dkc_holds_expired_total", "Holds that expired before they were settled or released.", |report| {
        report.metrics.hold_counts.expired as f64
    }),
    (
        "dkc_holds_refused_total",
        "Reservations that were refused because of a maximum, their id, or a closed period.",
        |report| report.metrics.hold_counts.refused as f64,
    ),
    (
        "dkc_limit_refusals_total",
        "Keys of metered namespaces that had no room for a write or a reservation, counted where the client is connected.",
        |report| report.metrics.metering.limit_refusals as f64,
    ),
    ("dkc_corrections_total", "Corrections that were applied, counted where the client is connected.", |report| {
        report.metrics.metering.corrections as f64
    }),
    ("dkc_sessions_bytes", "Memory used by the replies that sessions keep for retries, in bytes.", |report| {
        report.metrics.session_bytes as f64
    }),
    ("dkc_expiring_keys", "Keys with a TTL in the shards that the store leads.", |report| {
        report.metrics.expiring_keys as f64
    }),
    ("dkc_swept_keys_total", "Expired keys that the store has submitted for deletion.", |report| {
        report.metrics.swept_keys as f64
    }),
    ("dkc_sweep_scanned_keys_total", "Keys that the store has scanned to find expired keys.", |report| {
        report.metrics.sweep_scanned_keys as f64
    }),
    (
        "dkc_top_rounds_total",
        "TopK rounds run by the store. A round reads all shards, and is shared by concurrent requests on the node.",
        |report| report.metrics.top_rounds as f64,
    ),
    ("dkc_top_scanned_keys_total", "Keys visited by table scans because a TopK found too few candidates.", |report| {
        report.metrics.top_scanned_keys as f64
    }),
    (
        "dkc_held_back_bytes",
        "Estimated memory of expired data that is held back after a clock jump, in bytes. New writes evict it.",
        |report| report.metrics.held_back_bytes as f64,
    ),
    ("dkc_index_bytes", "Memory used by ordered indexes, in bytes. Memory pressure evicts them.", |report| {
        (report.metrics.indexes.bytes + report.metrics.indexes.dropped_bytes) as f64
    }),
    ("dkc_index_builds_total", "Builds of ordered indexes that the store has completed.", |report| {
        report.metrics.indexes.builds as f64
    }),
    ("dkc_index_drops_total", "Ordered indexes that the store has dropped, including unfinished ones.", |report| {
        report.metrics.indexes.drops as f64
    }),
    ("dkc_index_reads_total", "Reads of a shard by rank or by prefix that an ordered index answered.", |report| {
        report.metrics.indexes.reads as f64
    }),
    ("dkc_index_misses_total", "Reads of a shard by rank or by prefix that scanned its table instead.", |report| {
        report.metrics.indexes.scans as f64
    }),
    (
        "dkc_replica_check_passes_total",
        "Times that a leader on the store finished comparing its shard's replicas.",
        |report| report.metrics.replica_check_passes as f64,
    ),
    ("dkc_replica_mismatches_total", "Replicas that a leader on the store found to differ.", |report| {
        report.metrics.replica_mismatches as f64
    }),
];

/// Metrics of a shard's replica.
const SHARDS: &[Number<ShardStatus>] = &[
    ("dkc_shard_is_leader", "1 if the replica on this node is the shard's leader.", |shard| {
        (shard.role == "leader").into()
    }),
    ("dkc_shard_term", "Current Raft term.", |shard| shard.term.0 as f64),
    ("dkc_shard_last_index", "Index of the last entry in the Raft log.", |shard| shard.last_index.0 as f64),
    ("dkc_shard_commit_index", "Index of the last entry known to be committed.", |shard| shard.commit_index.0 as f64),
    ("dkc_shard_applied_index", "Index of the last entry applied.", |shard| shard.applied_index.0 as f64),
    (
        "dkc_shard_caught_up",
        "1 if the replica has caught up: within the last 5 seconds it had all committed entries.",
        |shard| shard.in_step.into(),
    ),
    (
        "dkc_shard_leader_contact_age_seconds",
        "Time since this replica last heard from the leader or, if it is the leader, since a quorum last responded.",
        |shard| seconds(shard.word_micros),
    ),
    ("dkc_shard_keys", "Number of keys.", |shard| shard.keys as f64),
    ("dkc_shard_memory_bytes", "Memory used by the shard, in bytes.", |shard| shard.memory_bytes as f64),
    ("dkc_shard_sessions", "Sessions in the shard's deduplication table.", |shard| shard.sessions as f64),
];

/// Metrics that a leader has of the other replicas. The first value is the last index of its log.
const PEERS: &[Number<(u64, PeerStatus)>] = &[
    (
        "dkc_shard_replica_lag_entries",
        "Replica lag: log entries that the other replica has not acknowledged.",
        |(last, peer)| last.saturating_sub(peer.matched_index.0) as f64,
    ),
    ("dkc_shard_replica_contact_age_seconds", "Time since the other replica last responded.", |(_, peer)| {
        seconds(peer.silent_micros)
    }),
    (
        "dkc_shard_replica_data_lost",
        "1 if the other replica has lost entries that it had acknowledged.",
        |(_, peer)| peer.is_lost.into(),
    ),
];

/// What the metrics say about the node as a whole.
pub(super) struct NodeMetrics {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) uptime: Micros,
    /// Number of its stores, with those that have not answered.
    pub(super) stores: usize,
    pub(super) disk: Option<DiskSpace>,
    pub(super) uses_uring: bool,
    pub(super) process: Option<ProcessUsage>,
    pub(super) users: Vec<UserLoad>,
}

/// A metric with its samples.
struct Metric {
    name: &'static str,
    help: &'static str,
    /// What follows the name: a suffix, labels and the value.
    samples: Vec<String>,
}

/// All metrics, in order.
struct Exposition(Vec<Metric>);

impl Exposition {
    /// Begins a metric, to which the next samples belong.
    fn metric(&mut self, name: &'static str, help: &'static str) {
        self.0.push(Metric { name, help, samples: Vec::new() });
    }

    fn sample(&mut self, sample: impl Display) {
        self.0.last_mut().expect("a metric was begun").samples.push(sample.to_string());
    }

    /// Adds these metrics for all of these things, each given with its labels.
    fn numbers<T>(&mut self, numbers: &[Number<T>], things: &[(String, impl Borrow<T>)]) {
        for (name, help, read) in numbers {
            self.metric(name, help);
            things
                .iter()
                .for_each(|(labels, thing)| self.sample(format_args!("{{{labels}}} {}", read(thing.borrow()))));
        }
    }

    /// Adds metrics without labels, if their source is known.
    fn single<T>(&mut self, numbers: &[Number<T>], source: Option<&T>) {
        let Some(source) = source else { return };
        for (name, help, read) in numbers {
            self.metric(name, help);
            self.sample(format_args!(" {}", read(source)));
        }
    }

    /// Adds a sample for each kind of warning, also if it is absent: an alarm needs a series that returns to 0.
    fn warnings(&mut self, reports: &[StoreReport]) {
        self.metric(
            "dkc_warning",
            "1 if a problem of this kind needs an operator; `dkc status` and the log say what to do.",
        );
        for kind in WarningKind::known() {
            let is_present = reports.iter().flat_map(|report| &report.status.warnings).any(|one| one.kind == kind);
            self.sample(format_args!("{{kind=\"{}\"}} {}", kind.name(), u8::from(is_present)));
        }
    }

    /// Adds what leaders know of the other replicas.
    fn peers(&mut self, reports: &[StoreReport]) {
        let mut peers = Vec::new();
        for report in reports {
            for shard in &report.status.shards {
                for peer in &shard.peers {
                    let labels = format!("shard=\"{}\",{}", shard.shard, peer_labels(report, peer.place.node));
                    peers.push((labels, (shard.last_index.0, peer.clone())));
                }
            }
        }
        self.numbers(PEERS, &peers);
    }

    /// Adds the use of each memory quota in each store.
    fn quotas(&mut self, reports: &[StoreReport]) {
        let mut uses = Vec::new();
        for report in reports {
            for usage in &report.quotas {
                let pattern = quoted(usage.quota.pattern.as_str());
                uses.push((format!("store=\"{}\",quota=\"{pattern}\"", report.status.store), usage));
            }
        }
        self.numbers(QUOTAS, &uses);
    }

    /// Adds the load of each user. It has all reasons from its first scrape on, also with 0: `increase()` misses the first
    /// sample of a series, and so would miss a single refusal.
    fn users(&mut self, users: &[UserLoad]) {
        let loads: Vec<_> = users.iter().map(|one| (format!("user=\"{}\"", quoted(&one.user)), &one.load)).collect();
        self.numbers(USERS, &loads);
        self.metric(
            "dkc_user_refusals_total",
            "Refused keys, by user and reason. A refused request without keys counts as one.",
        );
        for (label, load) in &loads {
            for reason in RefusalReason::ALL {
                self.sample(format_args!("{{{label},reason=\"{}\"}} {}", reason.name(), load.refusals(*reason)));
            }
        }
    }

    /// Adds the round-trip time to each other node: the longest that a store has measured.
    fn round_trips(&mut self, reports: &[StoreReport]) {
        let mut longest: BTreeMap<String, u64> = BTreeMap::new();
        for report in reports {
            for (node, micros) in &report.metrics.round_trip_micros {
                let known = longest.entry(peer_labels(report, *node)).or_default();
                *known = (*known).max(*micros);
            }
        }
        self.metric("dkc_peer_round_trip_seconds", "Round-trip time to another node: the minimum of recent pings.");
        longest.iter().for_each(|(labels, micros)| self.sample(format_args!("{{{labels}}} {}", seconds(*micros))));
    }

    /// Adds the refused Redis commands. Each store reports those of the whole node.
    fn refused_commands(&mut self, reports: &[StoreReport]) {
        self.metric(
            "dkc_redis_commands_refused_total",
            "Redis commands that got a permanent error, such as unsupported ones, by name. Libraries may hide these errors.",
        );
        let Some(report) = reports.first() else { return };
        for (command, count) in &report.metrics.refused_commands {
            self.sample(format_args!("{{command=\"{command}\"}} {count}"));
        }
        // `increase()` misses the first sample of a series, so this sum begins with 0.
        self.metric(
            "dkc_redis_refusals_total",
            "Redis commands refused, except unknown ones and those used for feature detection, such as CONFIG.",
        );
        let refusals = report.metrics.refused_commands.iter().filter(|(command, _)| !is_probe(command));
        self.sample(format_args!(" {}", refusals.map(|(_, count)| count).sum::<u64>()));
    }

    /// Adds the metrics about TLS. Each store reports those of the whole node.
    fn security(&mut self, reports: &[StoreReport]) {
        let Some(report) = reports.first() else { return };
        self.metric(
            "dkc_connections_anonymous_total",
            "Admin requests and client connections that lacked TLS or a login. A connection is counted when it closes.",
        );
        self.sample(format_args!(" {}", report.metrics.anonymous_connections_closed));
        if let Some(seconds) = report.metrics.certificate_seconds_left {
            self.metric("dkc_certificate_expires_seconds", "Time until the certificate in --tls-certificate expires.");
            self.sample(format_args!(" {seconds}"));
        }
        if let Some(seconds) = report.metrics.chain_seconds_left {
            self.metric(
                "dkc_certificate_chain_expires_seconds",
                "Time until any certificate in the chain of --tls-certificate expires.",
            );
            self.sample(format_args!(" {seconds}"));
        }
        self.metric("dkc_secrets", "Cluster secrets that this node accepts: 2 during a rotation, otherwise 1.");
        self.sample(format_args!(" {}", report.status.secret_fingerprints.len()));
    }

    fn durations(&mut self, labels: &str, durations: &DurationHistogram) {
        let bounds = bounds_micros();
        for (bound, count) in bounds.iter().zip(durations.cumulative_counts(&bounds)) {
            self.sample(format_args!("_bucket{{{labels},le=\"{}\"}} {count}", seconds(*bound)));
        }
        let count = durations.count();
        let sum = durations.sum_micros();
        self.sample(format_args!("_bucket{{{labels},le=\"+Inf\"}} {count}"));
        self.sample(format_args!("_sum{{{labels}}} {}", seconds(sum)));
        self.sample(format_args!("_count{{{labels}}} {count}"));
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for Metric { name, help, samples } in &self.0 {
            write_metric(&mut text, name, help, samples);
        }
        text
    }
}

/// Writes all lines of a metric. Its type follows from its name.
fn write_metric(text: &mut String, name: &str, help: &str, samples: &[String]) {
    let kind = match name {
        _ if name.ends_with("_total") => "counter",
        _ if name.ends_with("_duration_seconds") => "histogram",
        _ => "gauge",
    };
    let mut line = |line: fmt::Arguments<'_>| writeln!(text, "{line}").expect("text takes everything");
    line(format_args!("# HELP {name} {help}"));
    line(format_args!("# TYPE {name} {kind}"));
    samples.iter().for_each(|sample| line(format_args!("{name}{sample}")));
}

/// All metrics of a node, with the reports of the stores that have answered.
pub(super) fn write(node: &NodeMetrics, reports: &[StoreReport]) -> String {
    let NodeMetrics { node, cluster, uptime, stores, disk, uses_uring, process, users } = node;
    let mut metrics = Exposition(Vec::new());
    metrics.metric("dkc_build_info", "Version, cluster id and node id; the value is always 1.");
    let version = env!("CARGO_PKG_VERSION");
    metrics.sample(format_args!("{{version=\"{version}\",cluster=\"{:032x}\",node=\"{node}\"}} 1", cluster.0));
    metrics.metric("dkc_uptime_seconds", "Time since the server started.");
    metrics.sample(format_args!(" {}", seconds(uptime.0)));
    metrics.metric("dkc_io_uring", "1 if disk I/O uses io_uring, 0 if it uses threads.");
    metrics.sample(format_args!(" {}", u8::from(*uses_uring)));
    metrics.metric("dkc_stores", "Number of stores on this node.");
    metrics.sample(format_args!(" {stores}"));
    metrics.metric(
        "dkc_stores_unresponsive",
        "Stores that did not respond in time, and are missing from the store and shard metrics.",
    );
    metrics.sample(format_args!(" {}", stores - reports.len()));
    metrics.single(DISK, disk.as_ref());
    metrics.single(PROCESS, process.as_ref());
    metrics.warnings(reports);
    metrics.refused_commands(reports);
    metrics.security(reports);

    let label = |report: &StoreReport| format!("store=\"{}\"", report.status.store);
    let statuses: Vec<_> = reports.iter().map(|report| (label(report), &report.status)).collect();
    metrics.numbers(STORES, &statuses);
    let doings: Vec<_> = reports.iter().map(|report| (label(report), report)).collect();
    metrics.numbers(DRIVER_METRICS, &doings);
    metrics.metric("dkc_requests_total", "Requests completed, by kind and result code.");
    for report in reports {
        for (kind, code, count) in report.metrics.answers() {
            metrics.sample(format_args!("{{{},kind=\"{kind}\",code=\"{code:?}\"}} {count}", label(report)));
        }
    }
    metrics.metric("dkc_request_keys_total", "Keys in successful requests, by kind.");
    for report in reports {
        for (kind, count) in report.metrics.keys() {
            metrics.sample(format_args!("{{{},kind=\"{kind}\"}} {count}", label(report)));
        }
    }
    metrics.metric("dkc_request_duration_seconds", "Request latency, from reading a request until its reply is ready.");
    for report in reports {
        for (kind, durations) in report.metrics.requests() {
            metrics.durations(&format!("{},kind=\"{kind}\"", label(report)), durations);
        }
    }
    metrics.metric("dkc_log_write_duration_seconds", "Latency of log writes until they are durable (write and fsync).");
    reports.iter().for_each(|report| metrics.durations(&label(report), &report.metrics.log_writes));
    metrics.metric(
        "dkc_event_loop_iteration_duration_seconds",
        "Duration of the store's event loop iterations. A new request waits for the current iteration.",
    );
    reports.iter().for_each(|report| metrics.durations(&label(report), &report.metrics.turns));

    let of = |report, size: &NamespaceSize| format!("{},namespace=\"{}\"", label(report), quoted(&size.name));
    let sizes = reports.iter().flat_map(|report| report.namespaces.iter().map(move |size| (of(report, size), size)));
    metrics.numbers(NAMESPACES, &sizes.collect::<Vec<_>>());
    metrics.quotas(reports);
    metrics.users(users);

    let shards = || reports.iter().flat_map(|report| &report.status.shards);
    let labelled: Vec<_> = shards().map(|shard| (format!("shard=\"{}\"", shard.shard), shard)).collect();
    metrics.numbers(SHARDS, &labelled);
    metrics.metric(
        "dkc_shards_under_replicated",
        "Shards led by this node with a replica that is unreachable or has lost its data.",
    );
    metrics.sample(format_args!(" {}", shards().filter(|shard| shard.is_under_replicated()).count()));
    metrics.peers(reports);
    metrics.round_trips(reports);
    metrics.text()
}

#[cfg(test)]
mod tests {
    use crate::runtime::admin::exposition::*;
    use crate::types::ids::{Index, NodeNumber, StoreId};
    use crate::types::quota::QuotaSize;
    use crate::types::warning::Warning;
    use std::collections::BTreeSet;

    #[test]
    fn every_sample_follows_its_metric_header_and_appears_once() {
        let peer = PeerStatus { matched_index: Index(3), silent_micros: 2_000_000, ..PeerStatus::default() };
        let shard = ShardStatus { last_index: Index(7), peers: vec![peer], ..ShardStatus::default() };
        let report = |store| {
            let status = StoreStatus { store: StoreId(store), shards: vec![], ..StoreStatus::default() };
            let namespaces = vec![NamespaceSize { name: "a \"b\"".into(), keys: 3, memory_bytes: 40 }];
            StoreReport {
                status,
                namespaces,
                node_numbers: [(NodeId(0), NodeNumber(2))].into(),
                ..StoreReport::default()
            }
        };
        let mut reports = [report(0), report(1)];
        reports[0].status.shards.push(shard);
        reports[1].status.warnings.push(Warning { kind: WarningKind::Zones, text: String::new() });
        let pattern = r#"a"\*"#.parse().expect("a pattern");
        reports[1].quotas.push(QuotaUse::new(pattern, QuotaSize::Bytes(90), StoreId(1), 40, 45));
        reports[0].metrics.log_writes.record(100);
        reports[0].metrics.refused_commands = [("hincrby", 50), ("script", 1), ("unknown", 7), ("client", 2)].into();
        let disk = Some(DiskSpace { free_bytes: 7, total_bytes: 9, lacks_inodes: false });
        let (node, cluster, uptime) = (NodeId(5), ClusterId(1), Micros(1_500_000));
        let node = NodeMetrics {
            node,
            cluster,
            uptime,
            stores: 3,
            uses_uring: true,
            disk,
            process: Some(ProcessUsage::default()),
            users: vec![UserLoad::new("web".into(), Load::of_counts([1, 2, 3, 0, 0, 0, 0, 0, 0]))],
        };
        let text = write(&node, &reports);
        let (mut metric, mut metrics, mut samples) = (String::new(), BTreeSet::new(), BTreeSet::new());
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("# HELP ") {
                metric = name.split(' ').next().expect("a name").to_owned();
                assert!(metrics.insert(metric.clone()), "{metric} comes twice");
            } else if !line.starts_with("# TYPE ") {
                let (sample, value) = line.rsplit_once(' ').expect("a value");
                assert!(sample.starts_with(&metric) && value.parse::<f64>().is_ok(), "{line} behind {metric}");
                assert!(samples.insert(sample.to_owned()), "{sample} comes twice");
            }
        }
        assert!(write(&node, &reports[1..]).contains("\ndkc_redis_refusals_total 0\n"));
        for line in [
            "dkc_uptime_seconds 1.5",
            "dkc_disk_free_bytes 7",
            r#"dkc_user_requests_total{user="web"} 1"#,
            r#"dkc_user_keys_total{user="web"} 2"#,
            r#"dkc_user_refusals_total{user="web",reason="bound"} 3"#,
            r#"dkc_user_refusals_total{user="web",reason="overload"} 0"#,
            r#"dkc_user_refusals_total{user="web",reason="closed"} 0"#,
            "dkc_stores_unresponsive 1",
            "dkc_shards_under_replicated 1",
            "dkc_redis_refusals_total 51",
            "dkc_warning{kind=\"zones\"} 1",
            "dkc_warning{kind=\"memory_full\"} 0",
            "dkc_log_write_duration_seconds_bucket{store=\"0\",le=\"0.000064\"} 0",
            "dkc_log_write_duration_seconds_bucket{store=\"0\",le=\"0.000128\"} 1",
            "dkc_namespace_keys{store=\"1\",namespace=\"a \\\"b\\\"\"} 3",
            r#"dkc_quota_used_bytes{store="1",quota="a\"\\*"} 40"#,
            r#"dkc_quota_max_bytes{store="1",quota="a\"\\*"} 45"#,
            "dkc_shard_replica_lag_entries{shard=\"0\",peer=\"0\",peer_number=\"2\"} 4",
        ] {
            assert!(text.lines().any(|there| there == line), "{line} is missing in\n{text}");
        }
    }
}
