//! What a store shows to operators: its status, its metrics, and its warnings.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::Store;
use crate::store::counting::tables::Table;
use crate::store::health::commits;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::replica::Replica;
use crate::store::scrub::ScrubStatus;
use dkc_cluster::namespaces::Namespaces;
use dkc_types::ids::{NamespaceId, NodeId, NodeNumber};
use dkc_types::limits::{CALENDARS_MAX, NAMESPACES_MAX, NODES_MAX, SESSION_NAMES_MAX};
use dkc_types::location::StoreLocation;
use dkc_types::namespace::TableKey;
use dkc_types::status::{NamespaceSize, ShardStatus, StoreStatus};
use dkc_types::viewer::Viewer;
use dkc_types::warning::{Warning, WarningKind};
use dkc_wal::Wal;

impl Store {
    /// What needs an operator now.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.warnings_for(&Viewer::Operator)
    }

    /// The warnings, without the names of namespaces that the viewer may not see.
    fn warnings_for(&self, viewer: &Viewer) -> Vec<Warning> {
        let mut warnings = Vec::new();

        // The warnings about this store and its replicas.
        if self.memory.is_full(self.config.memory_bytes_max) && !self.relief.is_making_room(self.now) {
            let (_, id_bytes) = self.event_ids();
            let largest = self.largest_namespace(viewer);
            warnings.push(memory_warning(self.memory.used_bytes(), largest, self.session_bytes(), id_bytes));
        }
        warnings.extend(self.quotas.warning(viewer));
        let clock_warning = self.clock.at(self.now, &self.cluster).warning();
        warnings.extend(clock_warning.map(|text| Warning { kind: WarningKind::ClockSkew, text }));
        warnings.extend(self.held_back_warning());
        if self.checkpoints.transfers.lacks_disk_space(self.now) {
            let text = "not enough disk space to receive replicas: free or add space";
            warnings.push(Warning { kind: WarningKind::DiskSpace, text: text.into() });
        }
        warnings.extend(self.elections.warning(self.now));
        let stopped = self.replicas.iter().filter(|replica| replica.commits.has_stopped(self.now, &replica.group));
        warnings.extend(commits::warning(stopped.map(|replica| replica.shard)));
        warnings.extend(read_only_warning(&self.cluster, &self.wal));
        warnings.extend(self.findings.warning(&self.cluster));
        warnings.extend(self.replicas.iter().filter_map(Replica::check_warning));

        // Only the controller warns about the whole cluster.
        if self.is_controller()
            && let Some(meta) = self.replicas[0].machine.meta()
        {
            warnings.extend(self.controller.warnings(self.now).cloned());
            warnings.extend(self.controller.diagnosis.warnings(
                self.now,
                self.health.marks.at(self.now),
                &meta.cluster,
            ));
            warnings.extend(meta.restore_warning());
            warnings.extend(names_warning(meta.registry.names()));
            warnings.extend(nodes_warning(meta.cluster.nodes().len()));
            let namespaces = meta.cluster.namespaces();
            warnings.extend(namespaces_warning(namespaces.all().len(), namespaces.capacity()));
            warnings.extend(calendars_warning(namespaces.calendars().len()));
        }
        warnings
    }

    /// Whether the planner should send this store no replicas.
    pub fn lacks_disk_for_replicas(&self) -> bool {
        self.is_disk_full() || self.is_read_only() || self.checkpoints.transfers.lacks_disk_space(self.now)
    }

    /// The number of each node, by which operators know it. Empty at format level 0.
    #[must_use]
    pub fn node_numbers(&self) -> BTreeMap<NodeId, NodeNumber> {
        self.cluster.state.nodes().map(|(number, node)| (node.description.node, number)).collect()
    }

    /// The members of the Raft groups of all replicas here.
    #[must_use]
    pub fn group_members(&self) -> BTreeSet<StoreLocation> {
        let members = self.replicas.iter().flat_map(|replica| replica.group.current_configuration().members());
        members.map(|member| member.location).collect()
    }

    /// Whether the cluster has any node besides this store's.
    #[must_use]
    pub fn has_other_nodes(&self) -> bool {
        self.cluster.stores().iter().any(|store| store.node != self.cluster.here.node)
    }

    /// The store's status. The runtime adds what only it knows: connections, and how and where the log is
    /// written.
    #[must_use]
    pub fn status(&self) -> StoreStatus {
        self.status_for(&Viewer::Operator)
    }

    /// The status as a viewer may see it.
    pub(super) fn status_for(&self, viewer: &Viewer) -> StoreStatus {
        let segments = self.wal.segment_files();
        StoreStatus {
            store: self.config.store,
            segment: self.wal.segment().0,
            log_bytes: self.wal.appended().0,
            log_durable_bytes: self.wal.durable().0,
            log_waits_micros: if self.wal.is_all_durable() { 0 } else { self.disk_health.log_waits_micros(self.now) },
            segments: segments as u32,
            segment_bytes: segments as u64 * self.wal.segment_bytes(),
            disk_full: self.is_disk_full(),
            has_users: !self.cluster.state.users().is_empty(),
            memory_bytes: self.memory.used_bytes(),
            memory_bytes_max: self.config.memory_bytes_max,
            checkpoints: self.checkpoints.scheduler.status(),
            shards: self.replicas.iter().map(|replica| self.shard_status(replica)).collect(),
            warnings: self.warnings_for(viewer),
            // The runtime adds the rest.
            ..StoreStatus::default()
        }
    }

    fn shard_status(&self, replica: &Replica) -> ShardStatus {
        let mut status = replica.status(self.now);
        if let Some(newest) = self.checkpoints.scheduler.kept(replica.shard).newest {
            status.checkpoint_index = newest.from.index;
            status.checkpoint_bytes = newest.bytes;
        }
        status
    }

    /// The size of each namespace in this store, without the default one.
    #[must_use]
    pub fn namespace_sizes(&self) -> Vec<NamespaceSize> {
        let mut sizes: BTreeMap<NamespaceId, NamespaceSize> = BTreeMap::new();
        for namespace in self.cluster.state.namespaces().all() {
            sizes.insert(namespace.id, NamespaceSize { name: namespace.name.clone(), keys: 0, memory_bytes: 0 });
        }
        for replica in &self.replicas {
            let Some(shard) = replica.machine.counting() else { continue };
            for (key, table) in shard.tables.iter() {
                // The default namespace has no name. Nor has a dropped one, whose tables go soon.
                let Some(size) = sizes.get_mut(&key.namespace) else { continue };
                size.keys += if replica.group.is_leader() { table.counters.len() } else { 0 };
                size.memory_bytes += table.memory_bytes();
            }
        }
        sizes.into_values().collect()
    }

    /// The namespace that uses the most memory here, in words, and its bytes. `None` if there is only the default one,
    /// or if the viewer may not see it.
    fn largest_namespace(&self, viewer: &Viewer) -> Option<LargestNamespace> {
        let named = self.namespace_sizes().into_iter().max_by_key(|size| size.memory_bytes)?;
        let shards = self.replicas.iter().filter_map(|replica| replica.machine.counting());
        let default_tables = shards.filter_map(|shard| shard.tables.get(TableKey::DEFAULT));
        let default_bytes: u64 = default_tables.map(Table::memory_bytes).sum();
        if named.memory_bytes > default_bytes {
            let namespace = self.cluster.state.namespaces().named(&named.name)?;
            viewer.may_see(Some(namespace.owner_name())).then(|| LargestNamespace {
                name: format!("{:?}", named.name),
                bytes: named.memory_bytes,
                is_one_shard: namespace.is_one_shard,
            })
        } else {
            viewer.may_see(None).then(|| LargestNamespace {
                name: "the default one".to_owned(),
                bytes: default_bytes,
                is_one_shard: false,
            })
        }
    }

    /// How many more bytes of memory the counters would use without compression.
    #[must_use]
    pub fn compression_saved_bytes(&self) -> u64 {
        self.memory.saved_bytes()
    }

    /// The memory of the deduplication tables, in bytes.
    #[must_use]
    pub fn session_bytes(&self) -> u64 {
        self.memory.session_bytes()
    }

    /// The namespaces, as far as this store knows them.
    #[must_use]
    pub fn namespaces(&self) -> &Namespaces {
        self.cluster.state.namespaces()
    }

    /// How many elections replicas here have started because a quorum had no leader.
    #[must_use]
    pub fn timeout_elections(&self) -> u64 {
        self.elections.total
    }

    /// Number of keys with a deadline in the shards that are led here.
    #[must_use]
    pub fn expiring_keys(&self) -> u64 {
        let led = self.replicas.iter().filter(|replica| replica.group.is_leader());
        led.filter_map(|replica| replica.machine.counting()).map(|shard| shard.tables.sizes().deadlines).sum()
    }

    /// The number of event ids in all replicas here, and their memory in bytes.
    #[must_use]
    pub fn event_ids(&self) -> (u64, u64) {
        let shards = self.replicas.iter().filter_map(|replica| replica.machine.counting());
        let sizes = shards.map(|shard| shard.tables.sizes());
        sizes.fold((0, 0), |(ids, bytes), sizes| (ids + sizes.ids, bytes + sizes.id_bytes))
    }

    /// The number of holds in the shards that are led here, and the memory of the holds in all replicas, in bytes.
    #[must_use]
    pub fn holds(&self) -> (u64, u64) {
        let shards =
            self.replicas.iter().filter_map(|replica| Some((replica, replica.machine.counting()?.tables.sizes())));
        shards.fold((0, 0), |(holds, bytes), (replica, sizes)| {
            (holds + if replica.group.is_leader() { sizes.holds } else { 0 }, bytes + sizes.hold_bytes)
        })
    }

    /// What the entries of the leaders here have done to holds since the start.
    #[must_use]
    pub fn hold_counts(&self) -> super::HoldCounts {
        self.hold_counts
    }

    /// How many due keys leaders here have put into sweeps since the start.
    #[must_use]
    pub fn swept_keys(&self) -> u64 {
        self.sweeps.keys
    }

    /// How many keys leaders here have visited in search of due keys since the start.
    #[must_use]
    pub fn sweep_scanned_keys(&self) -> u64 {
        self.sweeps.scanned_keys
    }

    /// How many keys table scans have visited for top-k reads since the start.
    #[must_use]
    pub fn top_scanned_keys(&self) -> u64 {
        self.reads.top_scanned_keys
    }

    /// The counters of scrubbing.
    #[must_use]
    pub fn scrub_status(&self) -> ScrubStatus {
        self.findings.status()
    }

    /// How far the clock of this node is ahead of the cluster's, in microseconds. `None` while the cluster's is not
    /// known.
    #[must_use]
    pub fn clock_offset_micros(&self) -> Option<i64> {
        self.clock.at(self.now, &self.cluster).offset_micros()
    }
}

/// A warning while the log is read-only.
fn read_only_warning(cluster: &ClusterView, wal: &Wal) -> Option<Warning> {
    let store = cluster.here.store;
    let why = wal.read_only()?;
    let remedy = match cluster.is_single_server() {
        true => "run `dkc backup` before you stop the server, and check the disk",
        false => "check the disk; if files are lost, stop the node and run `dkc-server rebuild`",
    };
    Some(Warning { kind: WarningKind::ReadOnly, text: format!("store {store} is read-only ({why}): {remedy}") })
}

/// The namespace that uses the most memory in a store.
struct LargestNamespace {
    name: String,
    bytes: u64,
    is_one_shard: bool,
}

/// The warning of full memory. Deleting keys frees neither sessions nor event ids, so it names their large shares.
fn memory_warning(used_bytes: u64, largest: Option<LargestNamespace>, session_bytes: u64, id_bytes: u64) -> Warning {
    // More nodes would only take the smaller part away.
    let is_indivisible = largest.as_ref().is_some_and(|one| one.is_one_shard && one.bytes > used_bytes / 2);
    let add_a_node = if is_indivisible { "" } else { " add a node," };
    let mut text = format!("memory is full, and new keys are refused: raise --memory-max,{add_a_node} or delete keys");
    if let Some(LargestNamespace { name: namespace, bytes, .. }) = largest {
        let own = bytes.div_ceil(1 << 20);
        let all = used_bytes.div_ceil(1 << 20);
        text += &format!(". The largest namespace is {namespace}, with {own} of {all} MiB");
    }
    if is_indivisible {
        text += concat!(". It lives in one shard; to spread it over all stores, ", dkc_types::way_to_spread!());
    }
    let shares = [
        ("Sessions", session_bytes, "clients should close them; large unnamed ones expire after 2 idle minutes"),
        ("Event ids", id_bytes, "they are freed only when their TTL ends, or their namespace is cleared or dropped"),
    ];
    for (what, bytes, remedy) in shares.into_iter().filter(|(_, bytes, _)| *bytes > used_bytes / 8) {
        text += &format!(". {what} use {} of {} MiB: {remedy}", bytes.div_ceil(1 << 20), used_bytes.div_ceil(1 << 20));
    }
    Warning { kind: WarningKind::MemoryFull, text }
}

fn is_almost_full(count: usize, count_max: usize) -> bool {
    8 * count >= 7 * count_max
}

fn names_warning(names: usize) -> Option<Warning> {
    is_almost_full(names, SESSION_NAMES_MAX).then(|| Warning {
        kind: WarningKind::SessionNames,
        text: format!(
            "{names} of {SESSION_NAMES_MAX} session names are in use; at the limit, new imports and named jobs are \
             refused: find old names with `dkc session list`, and remove them with `dkc session forget`"
        ),
    })
}

fn namespaces_warning(namespaces: usize, capacity: usize) -> Option<Warning> {
    let remedy = match capacity {
        NAMESPACES_MAX => "replace per-period sorted sets with one namespace that has periods (`--every`)",
        _ => "shorten a long retention with `dkc namespace set --keep`, because each namespace needs a period",
    };
    is_almost_full(namespaces, capacity).then(|| Warning {
        kind: WarningKind::Namespaces,
        text: format!(
            "{namespaces} of {capacity} namespaces are in use; at the limit, new namespaces and sorted sets are \
             refused: find old ones with `dkc namespace list` and drop them, or {remedy}"
        ),
    })
}

fn calendars_warning(calendars: usize) -> Option<Warning> {
    is_almost_full(calendars, CALENDARS_MAX).then(|| Warning {
        kind: WarningKind::Namespaces,
        text: format!(
            "{calendars} of {CALENDARS_MAX} calendar namespaces are in use; at the limit, new ones are refused: find \
             old ones with `dkc namespace list`, and drop them"
        ),
    })
}

fn nodes_warning(nodes: usize) -> Option<Warning> {
    is_almost_full(nodes, NODES_MAX).then(|| Warning {
        kind: WarningKind::NodeNumbers,
        text: format!(
            "the cluster has had {nodes} of at most {NODES_MAX} nodes, including removed ones; at the limit, no node \
             can join or be replaced: move to a new cluster with `dkc backup` and `dkc restore`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_memory_names_only_large_shares() {
        let text = |sessions: u64, ids: u64| memory_warning(32 << 20, None, sessions << 20, ids << 20).text;
        assert!(text(1, 1).ends_with("or delete keys"));
        assert!(text(30, 1).contains("Sessions use 30 of 32 MiB") && !text(30, 1).contains("Event ids"));
        assert!(text(1, 30).contains("Event ids use 30 of 32 MiB") && !text(1, 30).contains("Sessions"));
    }

    #[test]
    fn tables_that_only_grow_warn_before_they_are_full() {
        assert_eq!((names_warning(917_503), nodes_warning(3_583)), (None, None));
        assert!(names_warning(917_504).unwrap().text.starts_with("917504 of 1048576"));
        assert!(nodes_warning(3_584).unwrap().text.contains("3584 of at most 4096"));
    }

    #[test]
    fn namespaces_warn_from_seven_eighths_of_their_capacity() {
        assert_eq!(
            [namespaces_warning(895, 1_024), namespaces_warning(1, 6), calendars_warning(223)],
            [None, None, None]
        );
        assert!(namespaces_warning(896, 1_024).unwrap().text.contains("`--every`"));
        assert!(namespaces_warning(84, 96).unwrap().text.contains("--keep"));
        assert!(calendars_warning(224).unwrap().text.starts_with("224 of 256"));
    }
}
