//! The life of a server process, as its main thread sees it: check, open, serve, drain, stop.
//!
//! ```text
//! lock ─► node file ─► checks ─► ports ─► stores open ─► logs exist ─► all ready ─► serve ─► signal ─► drain ─► stop
//!                                          (recovery)        │
//!                                                    node file: opened
//! ```
//!
//! Until the stores serve, any failure ends the process with one message and exit code 1, and a signal ends it with
//! code 0, because nothing was accepted yet. The stores run on threads of their own. They send the main thread
//! [`ServerEvent`]s, and it tells them the [`Phase`].
//!
//! A new node asks the cluster to admit it when its ports are bound (`join.rs`). A node that was removed from the
//! cluster writes that down, ends with code 0, and never serves again.

pub mod checks;
pub(crate) mod descriptors;
pub(crate) mod first_start;
mod join;
mod join_request;
mod migration;
mod network_wait;
mod own_address;
mod ports;
pub(crate) mod rebuild;
mod save_attempts;
mod security;
pub(crate) mod serve_error;
mod small_files;
pub(crate) mod startup_message;
pub(crate) mod store_change;
mod store_setup;
pub(crate) mod unused_cores;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::latest::LatestState;
use crate::cluster::state::ClusterState;
use crate::counters::HashSecret;
use crate::gateway::NodeLoad;
use crate::node_file::members::ClusterMember;
use crate::runtime::admin::Admin;
use crate::runtime::admin::access::Logins;
use crate::runtime::admin::console::OwnCluster;
use crate::runtime::config::{Config, logs};
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{
    AdoptedLevel, Node, NodeError, OpenedNode, check_node_file, refuse_foreign_directory,
};
use crate::runtime::data_dir::{nodes_file, permissions, zone_file};
use crate::runtime::disk::fill_pace::NodeFillPace;
use crate::runtime::disk::scrubber::Scrubber;
use crate::runtime::driver::handover::NodeHandover;
use crate::runtime::links::starts_file::{self, PeersFile};
use crate::runtime::links::{PeerAddresses, PeerIdentities};
use crate::runtime::net::{MemoryAccount, RedisShared, Security};
use crate::runtime::os::clock::Clock;
use crate::runtime::os::cores::Cores;
use crate::runtime::os::disk_space::{DiskSpace, DiskWatch, NO_INODES, existing_directory};
use crate::runtime::os::executors::{self, IoMode};
use crate::runtime::os::owner::create_files_for_owner_of;
use crate::runtime::os::sd_notify::ServiceManager;
use crate::runtime::os::signals::handle_signals;
use crate::runtime::os::{memory, tasks};
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase, ServerEvent};
use crate::runtime::reactor::mailbox::{Mailbox, MeshMessage};
use crate::store::StoreConfig;
use crate::store::output::Broadcast;
use crate::store::peer::handshake::PeerHello;
use crate::types::cluster::NodeDescription;
use crate::types::ids::{FormatLevel, Micros, NodeId, StoreId};
use crate::types::limits::SHUTDOWN_MICROS_MAX;
use crate::types::location::{StoreAddress, StoreLocation};
use checks::BackEnds;
use descriptors::{ClientShare, ClusterShape};
use join_request::pause_until_signal;
use network_wait::NetworkWait;
use own_address::own_addresses;
use ports::{Ports, advertised_addresses, bind_admin, bound_addresses, first_address};
use save_attempts::{SAVE_RETRY_MICROS, SaveAttempts, SavePace};
use serve_error::ServeError;
pub use serve_error::{end_after_panic, exit_without_destructors};
use small_files::SmallFiles;
use startup_message::{ListenAddresses, print_startup_message, print_to_stdout, show_stores};
use store_setup::StoreSetup;

/// How long a stopping server waits for its stores to end once they have nothing left to do.
const STOP_MICROS_MAX: u64 = 1_000_000;
/// The part of the time for a shutdown that is kept for ending the threads and the process.
const EXIT_MICROS: u64 = 200_000;
/// How long a node that has never connected to a peer waits for the first connection before it reports that it is
/// ready. The first node of a new cluster always waits this long.
const FIRST_PEER_MICROS_MAX: u64 = 250_000;
/// How long it waits if another node has answered, but not accepted it yet.
const MET_MICROS_MAX: u64 = 5_000_000;

/// Serves until a signal comes, and returns when everything accepted is finished.
///
/// # Errors
/// If the server could not start, or if a store failed.
pub fn run(config: &Config) -> Result<(), ServeError> {
    // Both come before the first thread. Each thread has a user of its own, and inherits it.
    create_files_for_owner_of(&config.data_dir);
    descriptors::grow_table_early(config);
    let logs = logs::start(config.log_format, &config.log_level);
    config.log_warnings();
    // A start that has to create a file then fails with "No space left on device", which misleads.
    if DiskSpace::of(&existing_directory(&config.data_dir)).is_ok_and(|space| space.lacks_inodes) {
        tracing::warn!(data = %config.data_dir.display(), "{NO_INODES}");
    }
    match start_and_serve(config) {
        Err(error @ ServeError::StoreDamaged(..))
            if config.auto_rebuild && rebuild::begin_automatically(&config.data_dir) =>
        {
            tracing::error!(%error, "the data is damaged; restarting to rebuild this node from its peers");
            drop(logs);
            Err(rebuild::restart_process())
        }
        result => result,
    }
}

/// The life of the server on the main thread: opens the data directory, starts the stores, serves, and drains. A signal
/// during the start ends it early, without an error.
fn start_and_serve(config: &Config) -> Result<(), ServeError> {
    let (events, event_receiver) = mpsc::channel();
    let signals = events.clone();
    // The receiver is gone only when the main thread has ended, and the process with it.
    handle_signals(move |signal| drop(signals.send(ServerEvent::Signal(signal))))
        .map_err(|error| ServeError::Process("listen for signals", error))?;
    let manager = ServiceManager::from_process();

    refuse_foreign_directory(&config.data_dir)?;
    // Held until the process ends: threads of stores may still write after this function has returned.
    std::mem::forget(DirectoryLock::acquire(&config.data_dir)?);
    permissions::check_writable(&config.data_dir)?;
    migration::refuse_beside_older_nodes(&config.data_dir)?;
    check_node_file(&config.data_dir);
    if !rebuild::resume(&config.data_dir, &mut |time| pause_until_signal(&event_receiver, time))? {
        return Ok(());
    }

    let OpenedNode { node, is_new } = open_node(config)?;
    let zone = zone_file::settle(&config.data_dir, node.node, config.zone.as_deref());
    if config.join.as_ref().is_some_and(|join| join.format_only) {
        node.refuse_if_removed(&config.data_dir, &nodes_file::read(&config.data_dir).unwrap_or_default())?;
        print_to_stdout(&format!(
            "{} is formatted; start the node with this data directory\nthis node has {}\n",
            config.data_dir.display(),
            show_stores(node.shape.stores)
        ));
        return Ok(());
    }

    let Some(prepared) = Prepared::new(config, node, zone, &event_receiver)? else { return Ok(()) };
    let Prepared {
        mut node,
        nodes,
        back_ends,
        client_share,
        ports,
        admin_listener,
        bound,
        told,
        description,
        security,
    } = prepared;

    let admin = admin_listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let has_peer_port = ports.peers.iter().any(Option::is_some);
    let (peer_identities, peers_file) = peer_identities(config, &node, &nodes, has_peer_port)?;
    let mailboxes = (0..node.shape.stores).map(|_| Ok(Arc::new(Mailbox::new()?))).collect::<std::io::Result<Vec<_>>>();
    let mailboxes = mailboxes.map_err(|error| ServeError::Process("open an eventfd", error))?;
    let phase = if node.opened { Phase::Starting } else { Phase::CreatingLogs };
    let adopted = Arc::new(AdoptedLevel::new(node.level));
    migration::begin(&mut node, &config.data_dir, &adopted)?;
    let logins = Arc::new(Logins::new(node.secrets()?.accepted().cloned().collect(), nodes.clone()));
    let mut server = Server {
        executors: if back_ends.fallback.is_some() { IoMode::Threads } else { config.io },
        back_ends,
        client_share,
        manager,
        clock: Clock::start(),
        lifecycle: Arc::new(Lifecycle::new(phase, mailboxes.clone())),
        event_receiver,
        threads: Vec::with_capacity(ports.clients.len()),
        security,
        peer_identities,
        peers_file,
        small_files: SmallFiles::new(&config.data_dir, node.shape.stores),
        data_dir: config.data_dir.clone(),
        disk_watch: DiskWatch::start(config.data_dir.clone())
            .map_err(|error| ServeError::Process("start a thread", error))?,
        redis_shared: Arc::new(RedisShared::new(mailboxes.len())),
        user_load: Arc::default(),
        latest_state: Arc::default(),
        mailboxes,
        adopted,
        logins,
        node,
        nodes,
        save_state_at: None,
        save_pace: SavePace::default(),
        node_saves: SaveAttempts::default(),
        identity_saves: SaveAttempts::default(),
        level_saves: SaveAttempts::default(),
    };

    server.start_background(config, admin_listener, bound[0], &events)?;
    server.start_stores(config, ports, &told, &description, &events)?;
    if !server.wait_until_ready()? {
        return Ok(());
    }
    server.small_files.remember_starts();
    server.lifecycle.enter(Phase::Serving);
    if !server.await_first_peer()? {
        return server.drain();
    }

    if is_new && config.join.is_none() && !bound[0].ip().is_loopback() {
        let data = config.data_dir.display();
        tracing::warn!(
            %data,
            "formatted a new, empty data directory; if this node had data before, stop it and check that its disk is \
             mounted"
        );
    }
    let addresses = ListenAddresses { clients: &bound, admin };
    print_startup_message(config, &server.node, &server.nodes, is_new, server.back_ends.disk_io, &addresses);
    server.manager.notify_ready();

    server.serve()?;
    server.drain()
}

/// What is known before the stores start.
struct Prepared {
    node: Node,
    /// The nodes of the cluster.
    nodes: Arc<ClusterState>,
    back_ends: BackEnds,
    client_share: ClientShare,
    ports: Ports,
    admin_listener: Option<TcpListener>,
    /// The addresses that the stores listen on for clients.
    bound: Vec<SocketAddr>,
    /// The addresses that clients are told.
    told: Vec<StoreAddress>,
    description: NodeDescription,
    security: Arc<Security>,
}

impl Prepared {
    /// Makes the checks, binds the ports, and lets the cluster admit a new node. `None` if a signal came first.
    fn new(
        config: &Config,
        mut node: Node,
        zone: String,
        events: &Receiver<ServerEvent>,
    ) -> Result<Option<Prepared>, ServeError> {
        let data_dir = &config.data_dir;
        let mut nodes = nodes_file::read(data_dir).unwrap_or_else(|why| {
            tracing::warn!(why, "starting with the nodes that the cluster was created with");
            ClusterState::default()
        });
        if let Err(removed) = node.refuse_if_removed(data_dir, &nodes) {
            if node.secrets.is_some() {
                node.as_removed().save(data_dir)?;
            }
            return Err(removed.into());
        }
        let mut client_share = ClientShare::new(config, ClusterShape::of(&node, &nodes))?;
        let back_ends = checks::back_ends(config.io, node.shape.stores)?;
        if let Some(why) = &back_ends.fallback {
            tracing::info!(%why, "using threads for disk I/O, which are as durable as io_uring");
        }
        let stores = node.shape.stores;
        if let Some(warning) = checks::memory_warning(memory::process_limit(), config.memory_bytes_for(stores), stores)
        {
            tracing::warn!("{warning}");
        }
        if let Some(warning) = unused_cores::warning(&node, &nodes, config.stores_of_single_server()) {
            tracing::warn!("{warning}");
        }

        let network = NetworkWait { micros_max: config.network_wait_micros, events };
        let Some(ports) = network.retry(|| Ports::bind(config, &node))? else { return Ok(None) };
        ports.warn_of_loopback_names(config);
        let bound = bound_addresses(&ports.clients)?;
        let told = advertised_addresses(config.advertise.as_ref(), config.listen.as_ref(), &node, &bound)?;
        let own = own_addresses(config, &node, &nodes, first_address(node.node, &told), &ports)?;
        if own != node.own {
            node.own = own;
            if let Err(error) = node.save(data_dir) {
                // The same settings give the same addresses at the next start.
                tracing::warn!(%error, "cannot save the addresses of this node to node.toml");
            }
        }
        let description = node.description(config, zone, first_address(node.node, &told));
        if config.peer_listen.is_some() {
            tracing::info!(address = description.peers, "other nodes are told to connect to this address");
        }

        if node.awaits_admission() {
            match join::await_admission(&mut node, data_dir, &description, &mut |time| {
                pause_until_signal(events, time)
            })? {
                Some(admitted) => nodes = admitted,
                None => return Ok(None),
            }
            client_share.follow(ClusterShape::of(&node, &nodes));
        }
        rebuild::delete_old_files_if_unneeded(data_dir, &nodes);
        let Some(admin_listener) = network.retry(|| bind_admin(config, bound[0]))? else { return Ok(None) };
        let advertised = told.iter().find(|store| store.node == node.node).map_or("", |store| &store.address);
        let security = security::set_up(config, &node, &ports, advertised, bound[0])?;
        Ok(Some(Prepared {
            node,
            nodes: Arc::new(nodes),
            back_ends,
            client_share,
            ports,
            admin_listener,
            bound,
            told,
            description,
            security,
        }))
    }
}

/// What is known of the identities of other nodes. A thread keeps it saved, if others can connect to this one.
fn peer_identities(
    config: &Config,
    node: &Node,
    nodes: &Arc<ClusterState>,
    has_peer_port: bool,
) -> Result<(Arc<PeerIdentities>, Option<Arc<PeersFile>>), ServeError> {
    let met = node.nodes.iter().map(|member| (member.node, member.met));
    let met = met.chain([(node.node, Some(node.incarnation))]);
    let (save_requests, save_request_receiver) = mpsc::sync_channel(1);
    let peer_identities = Arc::new(PeerIdentities::new(met, starts_file::read_peers(&config.data_dir), save_requests));
    peer_identities.learn_cluster(nodes);
    let file = has_peer_port.then(|| {
        PeersFile::keep(&config.data_dir, node.node, node.shape.stores, &peer_identities, save_request_receiver)
    });
    let file = file.transpose().map_err(|error| ServeError::Process("start a thread", error))?;
    Ok((peer_identities, file))
}

/// Opens the node's data directory. Formats it if it is new and nothing says that this is a node of a cluster.
fn open_node(config: &Config) -> Result<OpenedNode, ServeError> {
    if let Some(join) = &config.join {
        return join::open_node(config, join);
    }
    if let Some(listen) = config.unknown_address() {
        return match Node::open(&config.data_dir, config.shape) {
            Ok(node) if !node.nodes.is_empty() => Ok(OpenedNode { node, is_new: false }),
            Err(NodeError::NoDataDirectory { directory }) if config.is_for_member() => {
                Err(ServeError::NoMember(directory))
            }
            Ok(_) | Err(NodeError::NoDataDirectory { .. }) => Err(ServeError::UnknownAddress("--listen", listen)),
            Err(error) => Err(error.into()),
        };
    }
    if !config.is_for_member() {
        return first_start::open_or_format(config);
    }
    // If a cluster's node has lost its disk, or it is not mounted yet, a newly formatted node would serve empty
    // counters.
    match Node::open(&config.data_dir, config.shape) {
        Err(NodeError::NoDataDirectory { directory }) => Err(ServeError::NoMember(directory)),
        opened => Ok(OpenedNode { node: opened?, is_new: false }),
    }
}

/// What the main thread knows of the server.
struct Server {
    /// Whether threads run on glommio.
    executors: IoMode,
    /// The stores take theirs when they start.
    back_ends: BackEnds,
    client_share: ClientShare,
    manager: ServiceManager,
    clock: Clock,
    lifecycle: Arc<Lifecycle>,
    event_receiver: Receiver<ServerEvent>,
    threads: Vec<JoinHandle<()>>,
    security: Arc<Security>,
    peer_identities: Arc<PeerIdentities>,
    peers_file: Option<Arc<PeersFile>>,
    small_files: SmallFiles,
    data_dir: PathBuf,
    disk_watch: DiskWatch,
    /// Of each store.
    mailboxes: Vec<Arc<Mailbox>>,
    redis_shared: Arc<RedisShared>,
    user_load: Arc<NodeLoad>,
    latest_state: Arc<LatestState>,
    adopted: Arc<AdoptedLevel>,
    /// The users, for the admin port.
    logins: Arc<Logins>,
    node: Node,
    /// The latest nodes of the cluster, and whether they still have to be saved.
    nodes: Arc<ClusterState>,
    /// When to save `nodes`, if they are not saved.
    save_state_at: Option<Micros>,
    save_pace: SavePace,
    node_saves: SaveAttempts,
    identity_saves: SaveAttempts,
    level_saves: SaveAttempts,
}

impl Server {
    /// Starts the admin port and the scrubber.
    fn start_background(
        &self,
        config: &Config,
        admin_listener: Option<TcpListener>,
        client_address: SocketAddr,
        events: &Sender<ServerEvent>,
    ) -> Result<(), ServeError> {
        let admin = Admin {
            user_load: self.user_load.clone(),
            cluster: self.node.cluster,
            node: self.node.node,
            clock: self.clock,
            lifecycle: self.lifecycle.clone(),
            security: self.security.clone(),
            logins: self.logins.clone(),
            disk: self.disk_watch.clone(),
            disk_io: self.back_ends.disk_io,
            stores: self.mailboxes.clone(),
        };
        let scrubber = (config.scrub_every_micros > 0).then(|| Scrubber {
            every_micros: config.scrub_every_micros,
            data_dir: self.data_dir.clone(),
            small_files: self.small_files.list(),
            clock: self.clock,
            lifecycle: self.lifecycle.clone(),
            stores: self.mailboxes.clone(),
            events: events.clone(),
        });
        let own = OwnCluster {
            address: client_address,
            ca: self.node.ca_pem()?,
            node: self.node.node,
            logins: self.logins.clone(),
            security: self.security.clone(),
        };

        // On isolated CPUs, these threads would stay on the CPU where they start, which may be that of a store.
        let placements = Cores::allowed().of_stores(self.mailboxes.len());
        let mut cpus: Vec<usize> = placements.into_iter().flat_map(|placement| placement.helper_cpus).collect();
        cpus.sort_unstable();
        cpus.dedup();

        if let Some(scrubber) = scrubber {
            scrubber
                .spawn(self.executors, cpus.clone())
                .map_err(|error| ServeError::Process("start the scrubber's executor", error))?;
        }
        tasks::start_executor(cpus, move || admin.spawn(admin_listener, own))
            .map_err(|error| ServeError::Process("start the background executor", error))
    }

    /// Starts a thread for each store, which opens its log and then runs it. `told` has the addresses that clients are
    /// told.
    fn start_stores(
        &mut self,
        config: &Config,
        ports: Ports,
        told: &[StoreAddress],
        description: &NodeDescription,
        events: &Sender<ServerEvent>,
    ) -> Result<(), ServeError> {
        let node = &self.node;
        let shape = node.shape;
        let mut placements = Cores::allowed().of_stores(usize::from(shape.stores));
        let executors = checks::executors_of_stores(self.executors, shape.stores);
        let map = node.cluster_map();
        let map_digest = map.digest();
        let founders = node.founders(description);
        let peer_addresses =
            Arc::new(PeerAddresses::new(node.nodes.iter().flat_map(ClusterMember::peer_addresses).collect()));
        peer_addresses.learn_cluster(&self.nodes);
        let secret = HashSecret([getrandom::u64()?, getrandom::u64()?]);
        let budget = config.budget_for(shape.stores);
        let account = MemoryAccount::new(budget.account_bytes, shape.stores);
        let fill_pace = NodeFillPace::new(shape.stores);
        let handover = Arc::new(NodeHandover::default());

        let back_ends = std::mem::take(&mut self.back_ends.of_stores);
        let listeners = ports.clients.into_iter().zip(ports.peers);
        for (number, ((listener, peer_listener), back_end)) in listeners.zip(back_ends).enumerate() {
            let id = StoreId(number as u16);
            let here = StoreLocation { node: node.node, store: id };
            let hello = PeerHello::new(node.cluster, here, node.incarnation, map_digest);
            let setup = StoreSetup {
                store: StoreConfig {
                    founders: founders.clone(),
                    description: description.clone(),
                    cluster_state: self.nodes.clone(),
                    ..node.store_config(config, &map, id, secret)
                },
                secrets: node.secrets()?.clone(),
                first_generation: getrandom::u64()?,
                start_id: getrandom::u64()?,
                addresses: told.to_vec(),
                data_dir: config.data_dir.clone(),
                opened_before: node.opened,
                clock: self.clock,
                lifecycle: self.lifecycle.clone(),
                events: events.clone(),
                log_format: config.log_format,
                disk_watch: self.disk_watch.clone(),
                back_end,
                slow_request_micros: config.monitoring.slow_request,
                huge_pages: config.huge_pages,
                clients: config.clients,
                places: self.client_share.places.clone(),
                scan_bytes_max: budget.scan_bytes_max(shape.stores),
                account: account.clone(),
                fill_pace: fill_pace.clone(),
                handover: handover.clone(),
                mailboxes: self.mailboxes.clone(),
                redis_shared: self.redis_shared.clone(),
                user_load: self.user_load.clone(),
                latest_state: self.latest_state.clone(),
                listener,
                peer_listener,
                hello,
                security: self.security.clone(),
                peer_addresses: peer_addresses.clone(),
                peer_identities: self.peer_identities.clone(),
                adopted: self.adopted.clone(),
            };

            let failed = events.clone();
            let thread = executors::spawn(
                id,
                executors,
                std::mem::take(&mut placements[number]),
                async move || setup.open_and_run(),
                move |text| {
                    // The receiver is gone only when the main thread has ended, and the process with it.
                    let _ = failed.send(ServerEvent::Failed(id, text));
                },
            );
            self.threads.push(thread.map_err(|error| ServeError::Process("start a thread", error))?);
        }
        Ok(())
    }

    /// Waits until every store is ready. Returns false if a signal came first.
    fn wait_until_ready(&mut self) -> Result<bool, ServeError> {
        let mut without_log = self.threads.len();
        let mut missing = self.threads.len();
        while missing > 0 {
            match self.next_event(None)? {
                Some(ServerEvent::LogCreated(_)) => {
                    without_log -= 1;
                    if without_log == 0 && !self.node.opened {
                        // Before other nodes and clients connect: from now on a missing log is a lost log, which
                        // recovery must refuse.
                        self.node.opened = true;
                        self.node.save(&self.data_dir)?;
                        self.lifecycle.enter(Phase::Starting);
                    }
                }
                Some(ServerEvent::Ready(_)) => missing -= 1,
                Some(ServerEvent::Signal(signal)) => {
                    tracing::info!(signal, "stopped before serving");
                    return Ok(false);
                }
                Some(ServerEvent::NodeRemoved(why)) => {
                    self.write_down_removal(&why);
                    return Ok(false);
                }
                _ => {}
            }
        }
        Ok(true)
    }

    /// If this node has met no other node of its cluster before, waits a moment until one of them accepts it. So a node
    /// that was formatted again, which the others refuse, ends before it says that it is ready. Returns false if a
    /// signal came first.
    fn await_first_peer(&mut self) -> Result<bool, ServeError> {
        let mut others = self.node.nodes.iter().filter(|member| member.node != self.node.node).peekable();
        if others.peek().is_none() || others.any(|member| member.met.is_some()) {
            return Ok(true);
        }
        let since = self.clock.now();
        let mut deadline = since.plus(FIRST_PEER_MICROS_MAX);
        loop {
            match self.next_event(Some(deadline))? {
                None | Some(ServerEvent::PeerWelcomes) => return Ok(true),
                // It connects to this node, too, which then learns why it is refused.
                Some(ServerEvent::PeerRefuses | ServerEvent::NewPeer(..)) => deadline = since.plus(MET_MICROS_MAX),
                Some(ServerEvent::Signal(signal)) => {
                    tracing::info!(signal, "stopped before another node accepted this node");
                    return Ok(false);
                }
                Some(ServerEvent::NodeRemoved(why)) => {
                    self.write_down_removal(&why);
                    return Ok(false);
                }
                Some(_) => {}
            }
        }
    }

    /// Waits for a signal, or until this node was removed from the cluster.
    fn serve(&mut self) -> Result<(), ServeError> {
        loop {
            match self.next_event(None)? {
                Some(ServerEvent::Signal(signal)) => {
                    tracing::info!(
                        signal,
                        "shutting down: finishing accepted requests; a second signal stops the server immediately"
                    );
                    return Ok(());
                }
                Some(ServerEvent::NodeRemoved(why)) => {
                    self.write_down_removal(&why);
                    return Ok(());
                }
                _ => {}
            }
        }
    }

    /// Lets the stores finish what they have accepted, for a limited time.
    fn drain(mut self) -> Result<(), ServeError> {
        self.manager.notify_stopping();
        self.lifecycle.enter(Phase::Draining);
        let deadline = self.clock.now().plus(SHUTDOWN_MICROS_MAX - EXIT_MICROS);
        let mut busy = self.threads.len();
        while busy > 0 {
            match self.next_event(Some(deadline))? {
                Some(ServerEvent::Quiet(_)) => busy -= 1,
                Some(_) => {}
                None => {
                    tracing::warn!(stores = busy, "shutdown timed out; stopped with unfinished requests");
                    break;
                }
            }
        }
        self.lifecycle.enter(Phase::Stopped);
        self.save_cluster();
        self.threads.extend(self.peers_file.take().and_then(PeersFile::save_at_shutdown));
        let deadline = self.clock.now().plus(STOP_MICROS_MAX);
        while self.threads.iter().any(|thread| !thread.is_finished()) && self.clock.now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        tracing::info!("stopped");
        Ok(())
    }

    /// Saves the incarnation of another node before any store talks to it.
    fn remember(&mut self, peer: NodeId, incarnation: u64) {
        let mut node = self.node.clone();
        let Some(member) = node.nodes.iter_mut().find(|member| member.node == peer) else { return };
        // Several stores may report the same node at once; it is saved once.
        if member.met.is_some() {
            return;
        }
        member.met = Some(incarnation);
        match self.identity_saves.attempt(self.clock.now(), || node.save(&self.data_dir)) {
            Ok(()) => {
                self.node = node;
                self.peer_identities.remember(peer, incarnation);
            }
            Err(Some(error)) => {
                tracing::error!(
                    node = self.peer_identities.number_of(peer),
                    node_id = peer.0,
                    error,
                    "cannot save a peer's identity to node.toml; not connecting to new peers until that works"
                );
            }
            // The node will connect again, and this is tried again then.
            Err(None) => {}
        }
    }

    /// The nodes of the cluster have changed. Returns why this node may not go on, if it was removed.
    fn cluster_changed(&mut self, nodes: Arc<ClusterState>) -> Option<ServerEvent> {
        if nodes.nodes_revision() <= self.nodes.nodes_revision() {
            return None;
        }
        self.logins.set_cluster(nodes.clone());
        self.client_share.follow(ClusterShape::of(&self.node, &nodes));
        // The upgrade may have been finalized while this node was away.
        if self.node.level < nodes.level() {
            self.raise_level(nodes.level());
        }
        let now = self.clock.now();
        let delay = self.save_pace.delay(now, &self.nodes, &nodes);
        self.nodes = nodes;
        self.save_state_at = delay.or(Some(now));
        if delay.is_none() {
            self.save_cluster();
        }
        rebuild::delete_old_files_if_unneeded(&self.data_dir, &self.nodes);
        let removed = || ServerEvent::NodeRemoved("the cluster's log says so".into());
        self.node.refuse_if_removed(&self.data_dir, &self.nodes).is_err().then(removed)
    }

    /// Saves the nodes of the cluster, for the next start. If that fails, it is tried again.
    fn save_cluster(&mut self) {
        if self.save_state_at.is_none() {
            return;
        }
        self.save_pace.note_save(self.clock.now());
        match self.node_saves.attempt(self.clock.now(), || {
            nodes_file::write(&self.data_dir, &self.nodes)
                .map_err(|error| format!("cannot {} {}: {}", error.action, error.path.display(), error.error))
        }) {
            Ok(()) => {
                self.save_state_at = None;
                let saved = Broadcast::UsersSaved(self.nodes.users().revision());
                self.mailboxes
                    .iter()
                    .for_each(|mailbox| mailbox.send(StoreId(0), MeshMessage::Broadcast(saved.clone())));
            }
            Err(Some(error)) => tracing::warn!(error, "the new list of the cluster's nodes is not saved; will retry"),
            Err(None) => {}
        }
        self.save_state_at = self.save_state_at.map(|_| self.clock.now().plus(SAVE_RETRY_MICROS));
    }

    /// This node was removed from the cluster, and must never serve again. It erases the cluster's secret.
    fn write_down_removal(&mut self, why: &str) {
        self.node = self.node.as_removed();
        if let Err(error) = self.node.save(&self.data_dir) {
            tracing::error!(%error, "cannot write down that this node was removed; do not start it again");
        }
        let data = self.data_dir.display();
        tracing::warn!(
            why,
            %data,
            "this node was permanently removed from the cluster, and is stopping; its data directory can be deleted"
        );
    }

    /// Raises the format level in the node file.
    fn raise_level(&mut self, level: FormatLevel) {
        let save = || self.node.adopt(&self.data_dir, level, &self.adopted);
        if let Err(Some(error)) = self.level_saves.attempt(self.clock.now(), save) {
            tracing::error!(
                error,
                "cannot save the cluster's new format level to node.toml; the level does not rise until that works"
            );
        }
    }

    /// The next event that is not handled here, or `None` once the deadline has passed. The failure of a store is an
    /// error at any time.
    fn next_event(&mut self, deadline: Option<Micros>) -> Result<Option<ServerEvent>, ServeError> {
        loop {
            match self.receive_event(deadline.into_iter().chain(self.save_state_at).min())? {
                Some(ServerEvent::NewPeer(node, incarnation)) => {
                    self.remember(node, incarnation);
                    return Ok(Some(ServerEvent::NewPeer(node, incarnation)));
                }
                Some(ServerEvent::RewriteFile(name, done)) => {
                    self.small_files.rewrite(&name, &self.node, &self.nodes);
                    // The scrubber may have stopped waiting.
                    let _ = done.send(());
                }
                Some(ServerEvent::RaiseLevel(level)) => self.raise_level(level),
                Some(ServerEvent::ClusterChanged(nodes)) => {
                    if let Some(removed) = self.cluster_changed(nodes) {
                        return Ok(Some(removed));
                    }
                }
                None if deadline.is_none_or(|deadline| self.clock.now() < deadline) => self.save_cluster(),
                event => return Ok(event),
            }
        }
    }

    fn receive_event(&self, deadline: Option<Micros>) -> Result<Option<ServerEvent>, ServeError> {
        let event = match deadline {
            None => self.event_receiver.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(deadline) => {
                let left = deadline.0.saturating_sub(self.clock.now().0);
                self.event_receiver.recv_timeout(Duration::from_micros(left))
            }
        };
        match event {
            Ok(ServerEvent::Damaged(store, text)) => Err(ServeError::StoreDamaged(store, text)),
            Ok(ServerEvent::Failed(store, text)) => Err(ServeError::Store(store, text)),
            Ok(event) => Ok(Some(event)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => unreachable!("the signal thread holds a sender and never ends"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::Invocation;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::data_dir::node::log_path;
    use crate::runtime::server::*;

    #[test]
    fn only_a_node_of_a_cluster_may_listen_on_all_addresses_and_not_say_which_one_to_use() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let data_dir = format!("--data-dir={}", folder.path().display());
        let flags = ["dkc-server", &data_dir, "--listen=0.0.0.0:7400", "--insecure"];
        let Ok(Invocation::Serve(config)) = Config::parse(flags, |_| None) else { panic!("valid flags") };
        assert!(matches!(open_node(&config), Err(ServeError::UnknownAddress(..))));
        let member = Config { member: true, ..(*config).clone() };
        assert!(matches!(open_node(&member), Err(ServeError::NoMember(_))), "it has lost its volume");
        assert!(!folder.path().join("node.toml").exists(), "nothing was formatted");
        let addresses = [("db1:7400".to_owned(), "db1:8400".to_owned())];
        let cluster = ClusterFile::new(&addresses, 1, 1, 1).expect("possible");
        cluster.node(1, 64 << 20).expect("there").format(folder.path()).expect("formatted");
        assert!(open_node(&config).is_ok());
    }

    #[test]
    fn a_wrong_number_of_stores_names_its_source() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let data_dir = format!("--data-dir={}", folder.path().join("data").display());
        let file = folder.path().join("dkc.toml");
        std::fs::create_dir(folder.path().join("data")).expect("created");
        std::fs::write(&file, "stores = 4").expect("written");
        let open = |flag: &str, variable: &str| {
            let parsed = Config::parse(["dkc-server", &data_dir, flag], |name| (name == variable).then(|| "1".into()));
            let Ok(Invocation::Serve(config)) = parsed else { panic!("valid flags") };
            open_node(&config).map_err(|error| error.to_string())
        };

        let node = open("--stores=2", "").expect("formatted").node;
        for store in 0..2 {
            std::fs::create_dir_all(log_path(&folder.path().join("data"), StoreId(store))).expect("created");
        }
        Node { opened: true, ..node }.save(&folder.path().join("data")).expect("saved");
        for (flag, variable, expected) in [
            ("--member", "DKC_STORES", "DKC_STORES=1 in the environment does not"),
            ("--stores=3", "DKC_STORES", "--stores 3 does not"),
            (&format!("--config={}", file.display()), "", "stores = 4 in the configuration file does not"),
        ] {
            let error = open(flag, variable).expect_err("another shape");
            assert!(error.starts_with(expected) && error.contains("set it to 2"), "{error}");
        }
    }
}
