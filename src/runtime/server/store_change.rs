//! The checks of `dkc-server rebuild --stores N`.
//!
//! Once the successor is admitted, the old node cannot return, and each of its shards lacks a replica. So all that could
//! keep the successor from starting, or from taking these replicas, is refused before.

mod capacity;

use std::time::Duration;

use super::checks;
use super::descriptors::{ClusterShape, DescriptorBudget};
use super::join_request::{RETRY_MICROS_MAX, RETRY_MICROS_MIN};
use super::ports::{Ports, advertised_addresses, bind_admin, bound_addresses};
use super::rebuild::{check_rebuildable, is_single_server, successor};
use super::serve_error::ServeError;
use crate::client::blocking::{Client, Surveyor};
use crate::client::{ClientError, Credentials, Options};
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
use crate::types::cluster::ClusterStatus;
use crate::types::ids::{Micros, NodeId};
use crate::types::user::OPERATOR;
use capacity::{Replies, Shards, Stores};

/// How long a node has to tell its sizes. A hung node must not use up the command's timeout.
const SURVEY_MICROS_MAX: u64 = 10_000_000;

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
        if is_single_server(&self.old, &self.state) {
            return Err(refused(
                "a single server has no other node to get its data from. Add a node with `dkc-server join --stores \
                 N`, and decommission this server; see docs/operating/change-stores.md"
                    .into(),
            ));
        }
        check_rebuildable(&self.config.data_dir, &self.old, &self.state)?;
        self.old.check_migrated()?;

        // If the reply to an earlier attempt was lost, a refusal would come too late.
        let (status, shards) = self.ask_cluster(timeout_micros)?;
        let is_listed = |id: NodeId| status.nodes.iter().any(|node| node.description.node == id);
        if self.begun.as_ref().is_some_and(|file| is_listed(file.rebuild.successor)) {
            return Ok(false);
        }

        self.check_settings()?;
        if status.settings.copies < 3 {
            return Err(refused(
                "with fewer than three replicas, its shards have no majority without it; add a node with \
                 `dkc-server join --stores N`, and decommission this node"
                    .into(),
            ));
        }

        // The machine comes first: the next check may advise a split, which cannot be undone.
        self.check_machine(shards.bytes_held())?;
        let stores = Stores {
            count: self.new.shape.stores,
            memory_bytes: self.memory_bytes(),
            old_memory_bytes: self.old_memory_bytes().unwrap_or(0),
        };
        shards.check(stores).map_err(refused)?;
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
    /// so the memory of its last start is the limit, unless that was the default.
    fn memory_bytes(&self) -> u64 {
        let old_stores = self.old.shape.stores;
        // The division among the stores rounds down.
        let is_default = |bytes: u64| self.config.memory_bytes_for(old_stores).abs_diff(bytes) < old_stores.into();
        let limit =
            self.old_memory_bytes().filter(|bytes| self.config.memory_bytes_max.is_none() && !is_default(*bytes));
        self.config.memory_bytes_for(self.new.shape.stores).min(limit.unwrap_or(u64::MAX))
    }

    /// The memory for counters at the old node's last start.
    fn old_memory_bytes(&self) -> Option<u64> {
        let last = &self.state.find(self.old.node)?.1.description;
        Some(last.memory_bytes_max.saturating_mul(last.stores.into())).filter(|bytes| *bytes > 0)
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
                "the disk of {} has {} MiB free, and the new logs and checkpoints need {} MiB in addition to the old \
                 files; free space, or choose fewer --stores",
                config.data_dir.display(),
                free >> 20,
                needed >> 20
            ))),
            _ => Ok(()),
        }
    }

    /// Asks the cluster as the built-in user, until each shard has a leader and a known size.
    fn ask_cluster(&self, timeout_micros: u64) -> Result<(ClusterStatus, Shards), ServeError> {
        let token = operator_token(self.old.secrets()?.signing(), &self.state);
        let credentials = Credentials::new(self.old.ca_pem()?).with_login(OPERATOR, token);
        // This node is probably stopped, so it comes last.
        let mut contacts = nodes_file::contacts(&self.old, &self.state);
        contacts.rotate_left(1);
        let options = Options::new(&contacts).timeout(Duration::from_micros(timeout_micros));
        let options = options.client_name("dkc-server rebuild").cluster(self.old.cluster).credentials(&credentials);
        let options = options.map_err(|error| refused(error.to_string()))?;

        let mut client = Client::with_options(&options);
        let mut surveyor = Surveyor::new(options.timeout(Duration::from_micros(timeout_micros.min(SURVEY_MICROS_MAX))));
        let mut ask = || -> Result<_, ClientError> {
            let status = client.cluster_status()?;
            let nodes = surveyor.survey()?.nodes;
            Ok(Replies { status, nodes, quotas: surveyor.quotas().to_vec() })
        };
        let map = self.old.cluster_map();

        let clock = Clock::start();
        let mut pause_micros = RETRY_MICROS_MIN;
        loop {
            let why = match ask() {
                Ok(Replies { status, .. }) if status.shards_without_leader > 0 => {
                    format!("{} shards have no leader", status.shards_without_leader)
                }
                Ok(replies) => match Shards::of(&replies, &map, self.old.node) {
                    Ok(shards) => return Ok((replies.status, shards)),
                    Err(why) => why,
                },
                Err(ClientError::Refused { code, text }) if !code.is_transient() => {
                    return Err(refused(format!(
                        "the cluster did not report its status ({text}); start this node, so that it learns the \
                         current users, and try again"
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
