//! The checks of `dkc-server rebuild --stores N`.
//!
//! Once the successor is admitted, the old node cannot return, and each of its shards lacks a replica. So all that could
//! keep the successor from starting, or from taking these replicas, is refused before.

use std::time::Duration;

use super::checks;
use super::descriptors::{ClusterShape, DescriptorBudget};
use super::join_request::{RETRY_MICROS_MAX, RETRY_MICROS_MIN};
use super::ports::{Ports, advertised_addresses, bind_admin, bound_addresses};
use super::rebuild::{check_rebuildable, successor};
use super::serve_error::ServeError;
use crate::client::blocking::Client;
use crate::client::{ClientError, Credentials, Options, QuotaUse, ReadQuotaUse};
use crate::cluster::planner::{FULL_PERCENT, shards_max};
use crate::cluster::rebuild::Step;
use crate::cluster::state::ClusterState;
use crate::gateway::login::operator_token;
use crate::runtime::config::Config;
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::data_dir::rebuild_file::RebuildFile;
use crate::runtime::os::clock::{Clock, unix_seconds};
use crate::runtime::os::disk_space::free_bytes_for;
use crate::runtime::os::memory;
use crate::types::cluster::{ClusterStatus, NodeState, NodeStatus};
use crate::types::ids::{FormatLevel, Micros, NodeId};
use crate::types::user::OPERATOR;

/// A quota with a higher use counts as this. Otherwise a quota that is reached would demand endless splits.
const QUOTA_PERCENT_MAX: u64 = 80;

/// A node that should get a number of stores.
pub(crate) struct StoreChange<'a> {
    config: &'a Config,
    old: Node,
    /// The cluster, as the old node has saved it.
    state: ClusterState,
    /// The rebuild whose successor has not served yet, if there is one.
    begun: Option<RebuildFile>,
    /// The successor, as it would be. Its id is made up.
    new: Node,
}

impl StoreChange<'_> {
    /// Reads the data directory, and changes nothing. The server may run meanwhile.
    pub(crate) fn read(config: &Config, stores: u16) -> Result<StoreChange<'_>, NodeError> {
        let old = Node::read_identity(&config.data_dir)?;
        // Between the admission and the new identity, the saved state may show the old node as removed.
        old.refuse_if_removed(&config.data_dir, &ClusterState::default())?;
        let state = nodes_file::read(&config.data_dir).unwrap_or_default();
        let begun =
            RebuildFile::read(&config.data_dir).filter(|file| file.rebuild.step != Step::Finished || !old.opened);
        let new =
            successor(&old, &RebuildFile { stores: Some(stores), ..RebuildFile::begin(old.node, unix_seconds())? });
        Ok(StoreChange { config, old, state, begun, new })
    }

    /// Whether the node has these stores, and no rebuild is open.
    pub(crate) fn is_done(&self) -> bool {
        let is_open =
            |file: &RebuildFile| file.rebuild.step == Step::Finished || file.rebuild.continues_at_start(&self.state);
        self.old.shape == self.new.shape && !self.begun.as_ref().is_some_and(is_open)
    }

    /// Makes the checks that work while the server runs. Returns false if none is needed: the stores stay, or the
    /// cluster has admitted a successor already.
    pub(crate) fn check(&self, timeout_micros: u64) -> Result<bool, ServeError> {
        let is_admitted = self.begun.as_ref().is_some_and(|file| file.rebuild.step != Step::RequestAdmission);
        if is_admitted || self.old.shape == self.new.shape {
            return Ok(false);
        }
        check_rebuildable(&self.config.data_dir, &self.old, &self.state)?;
        if self.old.level < FormatLevel::CALLS {
            return Err(refused("the cluster's format level is too low; run `dkc cluster finalize` first".into()));
        }

        // If the reply to an earlier attempt was lost, a refusal would come too late.
        let (status, quotas) = self.ask_cluster(timeout_micros)?;
        let is_listed = |id: NodeId| status.nodes.iter().any(|node| node.description.node == id);
        if self.begun.as_ref().is_some_and(|file| is_listed(file.rebuild.successor)) {
            return Ok(false);
        }

        self.check_settings()?;
        let shards = Shards::of(&status, &quotas, &self.old, self.memory_bytes());
        shards.check(self.new.shape.stores).map_err(refused)?;
        self.check_machine(shards.bytes_held())?;
        Ok(true)
    }

    /// Checks that the successor can listen. The server must be stopped.
    pub(crate) fn check_ports(&self) -> Result<(), ServeError> {
        let config = self.config;
        let ports = Ports::bind(config, &self.new)?;
        let bound = bound_addresses(&ports.clients)?;
        advertised_addresses(config.advertise.as_ref(), config.listen.as_ref(), &self.new, &bound)?;
        bind_admin(config, bound[0]).map(drop)
    }

    /// After a refusal: gives up an interrupted change of the stores, which the next start would continue unchecked.
    pub(crate) fn give_up_interrupted(&self) -> Result<(), ServeError> {
        let data_dir = &self.config.data_dir;
        let is_interrupted = |file: &RebuildFile| {
            file.rebuild.step == Step::RequestAdmission && !file.rebuild.is_given_up && file.stores.is_some()
        };
        if !self.begun.as_ref().is_some_and(is_interrupted) {
            return Ok(());
        }
        let _lock = DirectoryLock::acquire(data_dir)?;
        RebuildFile::read(data_dir).filter(is_interrupted).map_or(Ok(()), |mut file| Ok(file.give_up(data_dir)?))
    }

    fn check_settings(&self) -> Result<(), ServeError> {
        let stores = self.new.shape.stores;
        let requested = self.config.shape;
        if let Some(other) = requested.stores.filter(|other| *other != stores) {
            let setting = requested.sources[0].show("stores", other.into());
            return Err(refused(format!(
                "{setting} would keep the node from starting with {stores} stores; remove that setting, because a \
                 formatted node does not need it"
            )));
        }
        self.new.check_shape(&self.config.data_dir, requested)?;
        self.new.member().map_or(Ok(()), |own| own.check().map_err(refused))
    }

    /// The memory for the successor's counters. If no setting gives it, the server may have one that this command lacks,
    /// so the memory of its last start is the limit.
    fn memory_bytes(&self) -> u64 {
        let last = self.state.find(self.old.node).map(|(_, record)| &record.description);
        let last = last.map(|last| last.memory_bytes_max.saturating_mul(last.stores.into()));
        let limit = last.filter(|bytes| *bytes > 0 && self.config.memory_bytes_max.is_none());
        self.config.memory_bytes_for(self.new.shape.stores).min(limit.unwrap_or(u64::MAX))
    }

    /// Checks descriptors, memory and disk space. The replicas take `data_bytes` of memory, and their checkpoints about
    /// that much of the disk.
    fn check_machine(&self, data_bytes: u64) -> Result<(), ServeError> {
        let config = self.config;
        let stores = self.new.shape.stores;
        DescriptorBudget::claim(&ClusterShape::of(&self.new, &self.state), config.clients.connections).check()?;
        checks::back_ends(config.io, stores)?;
        // Fewer stores only leave more memory.
        if stores > self.old.shape.stores
            && let Some(warning) = checks::memory_warning(memory::process_limit(), self.memory_bytes(), stores)
        {
            return Err(refused(format!("with {stores} stores, {warning}")));
        }

        let needed = self.new.shape.log_bytes_min().saturating_add(data_bytes);
        match free_bytes_for(&config.data_dir) {
            Some(free) if free < needed => Err(refused(format!(
                "the disk of {} has {} MiB free, and the new logs and checkpoints need {} MiB beside the old files; \
                 free space, or choose fewer --stores",
                config.data_dir.display(),
                free >> 20,
                needed >> 20
            ))),
            _ => Ok(()),
        }
    }

    /// Asks the cluster as the built-in user, until the leaders of all shards have reported their sizes. Also returns
    /// the use of the quotas on one node.
    fn ask_cluster(&self, timeout_micros: u64) -> Result<(ClusterStatus, Vec<QuotaUse>), ServeError> {
        let token = operator_token(self.old.secrets()?.signing(), &self.state);
        let credentials = Credentials::new(self.old.ca_pem()?).with_login(OPERATOR, token);
        // This node is probably stopped, so it comes last.
        let mut contacts = nodes_file::contacts(&self.old, &self.state);
        contacts.rotate_left(1);
        let options = Options::new(&contacts).timeout(Duration::from_micros(timeout_micros));
        let options = options.client_name("dkc-server rebuild").cluster(self.old.cluster).credentials(&credentials);
        let mut client = Client::with_options(&options.map_err(|error| refused(error.to_string()))?);

        // Older servers do not know the call for quotas.
        let has_quotas = self.old.level >= FormatLevel::QUOTAS;
        let mut ask = || -> Result<_, ClientError> {
            let status = client.cluster_status()?;
            Ok((status, if has_quotas { client.control(ReadQuotaUse)?.quotas } else { Vec::new() }))
        };

        let clock = Clock::start();
        let mut pause_micros = RETRY_MICROS_MIN;
        loop {
            let why = match ask() {
                Ok((status, quotas)) if status.shards_without_leader == 0 => return Ok((status, quotas)),
                Ok((status, _)) => format!("{} shards have no leader", status.shards_without_leader),
                Err(ClientError::Refused { code, text }) if !code.is_transient() => {
                    return Err(refused(format!(
                        "the cluster does not tell its status ({text}); start this node, so that it learns the present \
                         users, and try again"
                    )));
                }
                Err(error) => format!("no majority of the cluster has replied ({error})"),
            };
            if Micros(timeout_micros) <= clock.now().plus(pause_micros) {
                return Err(ServeError::NotRebuilt(why));
            }
            std::thread::sleep(Duration::from_micros(pause_micros));
            pause_micros = (2 * pause_micros).min(RETRY_MICROS_MAX);
        }
    }
}

fn refused(why: String) -> ServeError {
    ServeError::StoresNotChanged(why)
}

/// The shards of a cluster, and the part of them that the successor would hold.
#[derive(Clone, Copy, Debug)]
struct Shards {
    /// How many there are. During a round of splits, the number before it: the largest shards decide.
    count: u64,
    /// The highest number that splits can give.
    count_max: u64,
    copies: u64,
    /// The memory of one replica of all shards.
    bytes: u64,
    /// The memory of the successor.
    own_memory: u64,
    /// It would hold this many of `shards`, which include the meta shard.
    own_replicas: u64,
    shards: u64,
    /// The highest use of a quota.
    quota_percent: u64,
}

impl Shards {
    fn of(status: &ClusterStatus, quotas: &[QuotaUse], old: &Node, own_memory: u64) -> Shards {
        let sum = |numbers: &mut dyn Iterator<Item = u64>| numbers.fold(0, u64::saturating_add);
        let (shards, copies) = (u64::from(status.shards.max(1)), u64::from(status.settings.copies));

        // The old node's replicas show what zones and memory give this machine. If it has lost them, it gets an equal
        // share. In any case it gets all that has no other node.
        let is_old = |node: &&NodeStatus| node.description.node == old.node;
        let others = status.nodes.iter().filter(|node| node.state == NodeState::Active && !is_old(node)).count() as u64;
        let held = status.nodes.iter().find(is_old).map(|node| u64::from(node.replicas)).filter(|held| *held > 0);
        let own_replicas = held.unwrap_or(shards * copies / (others + 1)).max(shards * copies.saturating_sub(others));

        // A node that leads a shard has reported its memory. Its replicas include its share of the meta shard's.
        let reporting = status.nodes.iter().filter(|node| node.leaders > 0);
        let used = sum(&mut reporting.clone().map(|node| node.memory_bytes));
        let replicas = sum(&mut reporting.map(|node| node.replicas.into()));

        let founding = u64::from(old.shape.shards);
        let count_max = shards_max(&old.cluster_map()) as u64;
        Shards {
            count: (founding << (u64::from(status.splits) / founding + 1).ilog2()).min(count_max),
            count_max,
            copies,
            bytes: (used / replicas.max(1)).saturating_mul(shards),
            own_memory,
            own_replicas: own_replicas.min(shards),
            shards,
            quota_percent: quotas.iter().map(QuotaUse::percent).max().unwrap_or(0),
        }
    }

    /// How many of `count` shards the successor would hold.
    fn held(&self, count: u64) -> u64 {
        count * self.own_replicas / self.shards
    }

    fn bytes_held(&self) -> u64 {
        self.bytes / self.count * self.held(self.count)
    }

    /// Checks that each store gets a shard, and that the store with the most has room for them, also in each quota.
    fn check(&self, stores: u16) -> Result<(), String> {
        if self.copies < 3 {
            return Err("with fewer than three replicas, its shards have no majority without it; add a node with \
                        `dkc-server join --stores N`, and decommission this node"
                .into());
        }
        let stores = u64::from(stores);
        let room = self.own_memory / stores / 100 * FULL_PERCENT;
        let quota_percent = self.quota_percent.min(QUOTA_PERCENT_MAX);
        let most = |count: u64| self.held(count).div_ceil(stores);
        let fits_memory = |count: u64| most(count).saturating_mul(self.bytes / count) < room;
        let fits_quotas = |count: u64| most(count) * stores * quota_percent < self.held(count) * 100;
        let mut counts = (0..).map(|splits| self.count << splits).take_while(|count| *count <= self.count_max);

        match counts.find(|count| self.held(*count) >= stores && fits_memory(*count) && fits_quotas(*count)) {
            Some(count) if count == self.count => Ok(()),
            Some(count) => Err(format!(
                "the shards are too large for {stores} stores. The node would hold {} of them, each store gets \
                 1/{stores} of the memory and of a quota, and no shard splits while a replica is missing. Split them \
                 first, while all nodes run: `dkc cluster set --min-shards {count}`. Then wait until `dkc node list` \
                 no longer says `splitting`",
                self.held(self.count)
            )),
            None if self.held(self.count_max) < stores => Err(format!(
                "the node would hold at most {} shards, so choose fewer --stores",
                self.held(self.count_max)
            )),
            None if fits_memory(self.count_max) => Err(format!(
                "a memory quota is {} % used, and each store gets 1/{stores} of it. That is too little for a store with \
                 {} of the node's {} shards, and they cannot split further; raise the quota, or choose fewer --stores",
                self.quota_percent,
                most(self.count_max),
                self.held(self.count_max)
            )),
            None => Err(format!(
                "its shards need {} MiB, and {stores} stores take replicas only up to {FULL_PERCENT} % of their {} MiB; \
                 raise --memory-max, or delete keys",
                self.bytes_held() >> 20,
                self.own_memory >> 20
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::types::cluster::{ClusterSettings, NodeDescription};

    const GIB: u64 = 1 << 30;
    /// Three nodes of 100 GiB, which are half full.
    const THREE: Shards = Shards {
        count: 12,
        count_max: 3_072,
        copies: 3,
        bytes: 50 * GIB,
        own_memory: 100 * GIB,
        own_replicas: 13,
        shards: 13,
        quota_percent: 0,
    };

    #[test]
    fn the_named_split_is_the_smallest_that_passes() {
        let six = Shards { own_replicas: 7, bytes: 100 * GIB, ..THREE };
        for (shards, stores, needed) in [
            (THREE, 1, 12),
            (THREE, 12, 12),
            (THREE, 13, 24),
            (THREE, 32, 48),
            // Each store gets a shard, but one with two would be too full.
            (THREE, 11, 24),
            (Shards { bytes: 70 * GIB, ..THREE }, 32, 96),
            // A store with two of twelve shards would be over its tenth of a quota.
            (Shards { quota_percent: 85, bytes: GIB, ..THREE }, 6, 12),
            (Shards { quota_percent: 80, bytes: GIB, ..THREE }, 10, 48),
            (Shards { quota_percent: 50, bytes: GIB, ..THREE }, 10, 12),
            (Shards { quota_percent: 900, bytes: GIB, ..THREE }, 10, 48),
            (six, 6, 12),
            (six, 8, 24),
        ] {
            assert_eq!(Shards { count: needed, ..shards }.check(stores), Ok(()), "{shards:?} {stores}");
            if needed > shards.count {
                let refusal = shards.check(stores).expect_err("too large");
                assert!(refusal.contains(&format!("`dkc cluster set --min-shards {needed}`")), "{refusal}");
            }
        }
    }

    #[test]
    fn no_split_is_named_if_none_helps() {
        for (shards, advice) in [
            (Shards { bytes: 90 * GIB, ..THREE }, "raise --memory-max"),
            (Shards { count_max: 24, ..THREE }, "at most 24 shards, so choose fewer --stores"),
            (Shards { count_max: 48, quota_percent: 80, ..THREE }, "raise the quota"),
            (Shards { count_max: 48, quota_percent: 80, bytes: 90 * GIB, ..THREE }, "raise --memory-max"),
            (Shards { copies: 1, ..THREE }, "join --stores"),
            (Shards { bytes: u64::MAX, own_memory: 0, ..THREE }, "raise --memory-max"),
        ] {
            assert!(shards.check(32).is_err_and(|refusal| refusal.contains(advice)), "{shards:?}");
        }
    }

    #[test]
    fn the_successor_holds_what_the_old_node_holds_and_all_that_has_no_other_node() {
        let addresses = [("db1:7400".to_owned(), "db1:8400".to_owned())];
        let old = ClusterFile::new(&addresses, 1, 24, 1).expect("possible").node(1, 64 << 20).expect("there");
        // The replicas of the old node depend on its zone. It has none if they were re-replicated.
        for (others, replicas, held) in [(5, 25, 24), (5, 7, 6), (5, 0, 11), (2, 7, 24)] {
            let description = NodeDescription { node: old.node, ..NodeDescription::default() };
            let mut nodes = vec![NodeStatus::default(); others];
            nodes.push(NodeStatus { description, replicas, ..NodeStatus::default() });
            let settings = ClusterSettings { copies: 3, ..ClusterSettings::default() };
            let status = ClusterStatus { nodes, settings, shards: 25, ..ClusterStatus::default() };
            assert_eq!(Shards::of(&status, &[], &old, GIB).held(24), held, "{others} {replicas}");
        }
    }

    #[test]
    fn a_round_of_splits_counts_when_it_is_complete() {
        let addresses = ["db1", "db2", "db3"].map(|host| (format!("{host}:7400"), format!("{host}:8400")));
        let file = ClusterFile::new(&addresses, 1, 12, 3).expect("possible");
        let old = file.node(1, 64 << 20).expect("there");
        for (splits, count) in [(0, 12), (11, 12), (12, 24), (35, 24), (36, 48)] {
            let shards = 13 + splits;
            let node = |node: NodeId| NodeStatus {
                description: NodeDescription { node, stores: 1, memory_bytes_max: GIB, ..NodeDescription::default() },
                replicas: shards,
                // The stopped node has not reported to this controller.
                leaders: u32::from(node != old.node),
                memory_bytes: if node == old.node { 0 } else { u64::from(shards) << 20 },
                ..NodeStatus::default()
            };
            let status = ClusterStatus {
                nodes: file.nodes.iter().map(|member| node(member.node)).collect(),
                settings: ClusterSettings { copies: 3, ..ClusterSettings::default() },
                shards,
                splits,
                ..ClusterStatus::default()
            };
            let found = Shards::of(&status, &[], &old, GIB);
            assert_eq!((found.count, found.held(count), found.bytes), (count, count, u64::from(shards) << 20));
        }
    }
}
