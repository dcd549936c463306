//! A cluster of real server processes on free ports of the loopback interface.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dkc::client::blocking::{Client, Connection};
use dkc::client::core::Config;
use dkc::client::{ClientError, Credentials, Options};
use dkc::node_file::members::ClusterMember;
use dkc::runtime::config::RequestedShape;
use dkc::runtime::data_dir::cluster_file::ClusterFile;
use dkc::runtime::data_dir::node::Node;
use dkc::runtime::disk::segment_dir::LogDirectory;
use dkc::types::cluster::ClusterChange;
use dkc::types::ids::{Index, NodeId, ReplicaId, ShardId, StoreId, Term};
use dkc::types::operator::OperatorKey;
use dkc::wal::{Record, WalConfig, WalIdentity, recover};
use dkc::wire::client::Status;

use crate::harness::faulty_disk::FaultyDisk;
use crate::harness::process::Process;
use crate::harness::proxy::{LinkFault, Network};
use crate::harness::server::{
    ReservedAddress, STORES, Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, older_server,
    tests_older_server,
};
use crate::harness::slow_link::LinkSpeed;

const SEGMENT_BYTES: u64 = 16 << 20;
const DEFAULT_SEGMENT_BYTES: u64 = 64 << 20;
/// A node can be replaced after it was unreachable for this long.
pub(crate) const REPLACED_AFTER_MICROS: u64 = 10_000_000;

/// The configuration of a test cluster.
#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Stores of each node, also of those that join.
    pub(crate) stores: u16,
    pub(crate) shards: u32,
    /// Replicas of each shard.
    pub(crate) copies: usize,
    /// The traffic between nodes goes through [`Network`], which can disturb it.
    pub(crate) proxied: bool,
    /// The speed of all links between nodes. Implies `proxied`.
    pub(crate) links: Option<LinkSpeed>,
    /// Log segments and checkpoints have the server's default sizes instead of small ones.
    pub(crate) default_sizes: bool,
    /// How many nodes have disks of their own that can have a [`Fault`](super::faulty_disk::Fault), from the first node
    /// on. None if such disks cannot be mounted here.
    pub(crate) faulty_disks: usize,
    /// Whether nodes make checkpoints. Without checkpoints their logs stay complete.
    pub(crate) checkpoints: bool,
    /// Whether the [`older_server`] creates the cluster, and runs on all nodes at first.
    pub(crate) older: bool,
    /// The path of libfaketime. With it, the clock of each node is 100 ms ahead of that of the node before it.
    pub(crate) faketime: Option<&'static str>,
    /// The group id of the first node. The others get the next ones, so a firewall can tell their sockets apart.
    pub(crate) first_group: Option<u32>,
    /// The nodes run with fewer features or lower limits: a mode of `tests/restrict/run`.
    pub(crate) restriction: Option<&'static str>,
    /// The nodes see a machine with this much memory.
    pub(crate) mebibytes: Option<u64>,
    /// More flags for each node. [`SECURE`](super::operator::SECURE) turns on TLS and logins.
    pub(crate) flags: &'static [&'static str],
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            stores: STORES,
            shards: 3,
            copies: 3,
            proxied: false,
            links: None,
            default_sizes: false,
            faulty_disks: 0,
            checkpoints: false,
            older: false,
            faketime: None,
            first_group: None,
            restriction: None,
            mebibytes: None,
            flags: &[],
        }
    }
}

/// Running processes and their data.
pub(crate) struct Cluster {
    checkpoints: bool,
    default_sizes: bool,
    faketime: Option<&'static str>,
    first_group: Option<u32>,
    restriction: Option<&'static str>,
    mebibytes: Option<u64>,
    /// With these, [`Cluster::client`] and [`Cluster::connect`] use TLS and log in.
    pub(crate) login: Option<Credentials>,
    /// Declared before `folder`, so that the processes end before their data is removed.
    nodes: Vec<Option<Server>>,
    /// The program of an older version, if one is tested, and the nodes that run it.
    older: Option<PathBuf>,
    runs_older: BTreeSet<usize>,
    /// The disks of the first nodes.
    faulty_disks: Vec<FaultyDisk>,
    folder: tempfile::TempDir,
    file: ClusterFile,
    /// Where each node listens for other nodes. With [`Setup::proxied`], `file` names the proxies instead.
    peer_listeners: Vec<Arc<ReservedAddress>>,
    /// Where the nodes listen for clients.
    clients: Vec<Arc<ReservedAddress>>,
    /// If node 0 was created as a single server: whether other nodes can connect to it by now.
    single: Option<bool>,
    /// The invitations of the nodes that have joined later.
    invitations: BTreeMap<usize, PathBuf>,
    /// The nodes that have left the cluster for ever, or lost their disks.
    former: BTreeSet<usize>,
    /// The nodes that are started with a wrong clock: the path of libfaketime, and the offset in seconds.
    pub(crate) wrong_clocks: BTreeMap<usize, (&'static str, f64)>,
    /// Environment variables for the nodes that are started from now on.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
    /// More flags for the nodes that are started from now on.
    pub(crate) flags: &'static [&'static str],
    pub(crate) network: Network,
}

impl Cluster {
    /// Formats and starts a cluster.
    pub(crate) fn start(setup: Setup) -> Cluster {
        Cluster::start_in(tempfile::tempdir().expect("a temporary directory"), setup)
    }

    /// The same, with the data of all nodes in this folder.
    pub(crate) fn start_in(folder: tempfile::TempDir, setup: Setup) -> Cluster {
        let Setup { nodes, shards, copies, proxied, links, default_sizes, faulty_disks, checkpoints, older, .. } =
            setup;
        let older = older || tests_older_server();
        let older = older.then(|| older_server().expect("DKC_OLDER_PROGRAMS names a folder"));
        let claim = || (0..nodes).map(|_| Arc::new(ReservedAddress::for_stores(setup.stores))).collect();
        let (peer_listeners, clients): (Vec<Arc<ReservedAddress>>, Vec<Arc<ReservedAddress>>) = (claim(), claim());
        let network = Network::default();
        if let Some(speed) = links {
            network.slow_down(speed);
        }
        let proxied = proxied || links.is_some();
        let ids: Vec<Arc<AtomicU64>> = (0..nodes).map(|_| Arc::default()).collect();
        let addresses_of = |number: usize| {
            let listener = &peer_listeners[number];
            let peers = if proxied { network.start_proxy(&ids[number], listener) } else { listener.address };
            (clients[number].address.to_string(), peers.to_string())
        };
        let addresses: Vec<_> = (0..nodes).map(addresses_of).collect();
        let path = folder.path().join("cluster.toml");
        let run = |command: &mut Command| {
            let output = command.arg("--cluster-file").arg(&path).output().expect("it runs");
            assert!(output.status.success(), "{output:?}");
        };
        let file = if let Some(program) = &older {
            let (clients, peers): (Vec<String>, Vec<String>) = addresses.into_iter().unzip();
            let lists = ["--nodes", &clients.join(","), "--peers", &peers.join(",")];
            let shape = ["--shards", &shards.to_string(), "--replication-factor", &copies.to_string()];
            let stores = ["--stores", &setup.stores.to_string()];
            run(bare_command_of(program).arg("new-cluster").args(lists).args(shape).args(stores));
            ClusterFile::read(&path).expect("this version reads it")
        } else {
            ClusterFile::new(&addresses, setup.stores, shards, copies as u8).expect("possible")
        };
        ids.iter().zip(&file.nodes).for_each(|(id, member)| id.store(member.node.0, Ordering::SeqCst));
        let faulty_disks = (0..faulty_disks).map_while(|_| FaultyDisk::mount(folder.path())).collect();
        let mut cluster = Cluster {
            checkpoints,
            default_sizes,
            faketime: setup.faketime,
            first_group: setup.first_group,
            restriction: setup.restriction,
            mebibytes: setup.mebibytes,
            login: None,
            flags: setup.flags,
            nodes: Vec::new(),
            runs_older: (0..nodes).filter(|_| older.is_some()).collect(),
            older,
            faulty_disks,
            folder,
            file,
            peer_listeners,
            clients,
            single: None,
            invitations: BTreeMap::new(),
            former: BTreeSet::new(),
            wrong_clocks: BTreeMap::new(),
            variables: Vec::new(),
            network,
        };
        for number in 0..nodes {
            let data = cluster.data_dir(number);
            if let Some(program) = &cluster.older {
                let own = ["format", "--wal-segment", "16MiB", "--node", &(number + 1).to_string()];
                run(bare_command_of(program).args(own).arg("--data-dir").arg(data));
            } else {
                cluster.format(number, &data);
            }
        }
        cluster.nodes = (0..nodes).map(|_| None).collect();
        (0..nodes).for_each(|number| cluster.start_node(number));
        cluster
    }

    fn segment_bytes(&self) -> u64 {
        if self.default_sizes { DEFAULT_SEGMENT_BYTES } else { SEGMENT_BYTES }
    }

    /// Creates a data directory for one of the nodes that the cluster was created with.
    pub(crate) fn format(&self, number: usize, data: &Path) {
        std::fs::create_dir(data).expect("created");
        self.file.node(number + 1, self.segment_bytes()).expect("it is there").format(data).expect("formatted");
    }

    /// Starts a single server, to which no other node can connect.
    pub(crate) fn start_single(shards: u32) -> Cluster {
        Cluster::start_single_of(shards, false)
    }

    /// The same, with this version's program or with the [`older_server`].
    pub(crate) fn start_single_of(shards: u32, older: bool) -> Cluster {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (peers, clients) = (ReservedAddress::new(), ReservedAddress::new());
        let addresses = [(clients.address.to_string(), peers.address.to_string())];
        let mut cluster = Cluster {
            checkpoints: true,
            default_sizes: false,
            faketime: None,
            first_group: None,
            restriction: None,
            mebibytes: None,
            login: None,
            flags: &[],
            nodes: vec![None],
            older: older.then(|| older_server().expect("DKC_OLDER_PROGRAMS names a folder")),
            runs_older: older.then_some(0).into_iter().collect(),
            faulty_disks: Vec::new(),
            folder,
            file: ClusterFile::new(&addresses, STORES, shards, 1).expect("possible"),
            peer_listeners: vec![Arc::new(peers)],
            clients: vec![Arc::new(clients)],
            single: Some(false),
            invitations: BTreeMap::new(),
            former: BTreeSet::new(),
            wrong_clocks: BTreeMap::new(),
            variables: Vec::new(),
            network: Network::default(),
        };
        cluster.start_node(0);
        // It has formatted its directory by itself.
        let node = Node::open(&cluster.data_dir(0), RequestedShape::default()).expect("it was formatted");
        cluster.file.session_secret = node.secrets().expect("a founder has them").session().clone();
        cluster.file.nodes[0].node = node.node;
        cluster
    }

    /// Restarts a single server so that other nodes can connect to it.
    pub(crate) fn open_to_others(&mut self) {
        assert_eq!(self.single, Some(false), "a single server");
        self.terminate(0);
        self.single = Some(true);
        self.start_node(0);
    }

    /// Stops a node gracefully, and restarts it with this version's program or with the older one.
    pub(crate) fn change_program(&mut self, number: usize, to_older: bool) {
        self.terminate(number);
        self.set_program(number, to_older);
        self.start_node(number);
    }

    /// Sets the program that a node is started with next.
    pub(crate) fn set_program(&mut self, number: usize, older: bool) {
        if older {
            self.runs_older.insert(number);
        } else {
            self.runs_older.remove(&number);
        }
    }

    /// Whether a node is started with the older program.
    pub(crate) fn runs_older(&self, number: usize) -> bool {
        self.runs_older.contains(&number)
    }

    /// Whether a node has joined with an invitation.
    pub(crate) fn was_invited(&self, number: usize) -> bool {
        self.invitations.contains_key(&number)
    }

    /// Starts a node that must refuse to start, and returns its log.
    pub(crate) fn refusal(&self, number: usize) -> String {
        self.refusal_from(number, &self.data_dir(number))
    }

    /// The same with another data directory.
    pub(crate) fn refusal_from(&self, number: usize, data: &Path) -> String {
        let (mut process, _) = Process::spawn(&mut self.command_from(number, data));
        let since = Instant::now();
        while process.ended().is_none() {
            assert!(since.elapsed() < TEST_TIMEOUT, "node {number} runs on:\n{}", process.log());
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(!process.wait().success(), "{}", process.log());
        process.log()
    }

    /// The data directory of a node.
    pub(crate) fn data_dir(&self, number: usize) -> PathBuf {
        let own = || self.folder.path().join(format!("node-{number}"));
        self.disk(number).map_or_else(own, FaultyDisk::data_dir)
    }

    /// A file beside the data directories.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The addresses of a machine for clients and for other nodes. Reserves them for a machine that has no node yet.
    pub(crate) fn addresses(&mut self, machine: usize) -> [String; 2] {
        [&mut self.clients, &mut self.peer_listeners].map(|all| {
            all.resize_with(all.len().max(machine + 1), || Arc::new(ReservedAddress::new()));
            all[machine].address.to_string()
        })
    }

    /// The command that starts a node.
    pub(crate) fn command(&self, number: usize) -> Command {
        self.command_from(number, &self.data_dir(number))
    }

    fn command_from(&self, number: usize, data: &Path) -> Command {
        let older = self.older.as_deref().filter(|_| self.runs_older.contains(&number));
        let mut command = older.map_or_else(bare_command, bare_command_of);
        if let Some(mode) = self.restriction {
            command = super::server::restricted(mode, &command);
        }
        if let Some(mebibytes) = self.mebibytes {
            command = super::server::showing_memory(mebibytes, self.folder.path(), &command);
        }
        if older.is_none() && !self.checkpoints {
            // A node that joins asks for checkpoints, whatever the other setting.
            command.env("DKC_KEEP_LOG", "true");
        }
        command.envs(super::server::io_mode(number)).envs(self.variables.iter().copied());
        if let Some(first) = self.first_group {
            command.gid(first + number as u32);
        }
        let skew = self.faketime.map(|library| (library, 0.1 * (number as f64 - 1.0)));
        if let Some((library, seconds)) = self.wrong_clocks.get(&number).copied().or(skew) {
            super::server::shift_clock(&mut command, library, seconds);
        }
        let checkpoint_log = if self.checkpoints { "64MiB" } else { "64GiB" };
        let size = |flag, size| if self.default_sizes { Vec::new() } else { vec![flag, size] };
        if let Some(invitation) = self.invitations.get(&number) {
            let member = &self.file.nodes[number];
            command.arg("join").arg(invitation).args(["--at", &member.clients, "--peers", &member.peers]);
            command.args(["--stores", &member.stores.to_string(), "--data-dir"]).arg(data);
            command.arg("--").args(size("--wal-segment", "16MiB")).args(size("--checkpoint-log", checkpoint_log));
            command.args(["--admin-listen", "127.0.0.1:0"]).args(self.flags);
            if self.is_proxied() {
                command.args(["--peer-listen", &self.peer_listeners[number].address.to_string()]);
            }
            return command;
        }
        command.arg("--data-dir").arg(data).args(size("--checkpoint-log", checkpoint_log));
        command.args(["--admin-listen", "127.0.0.1:0"]).args(self.flags);
        if number == 0 && self.single.is_some() {
            command.args(["--listen", &self.clients[0].address.to_string(), "--wal-segment", "16MiB"]);
            command.args(["--stores", &STORES.to_string(), "--shards", &self.file.shards.to_string()]);
        }
        if number > 0 || self.single != Some(false) {
            command.args(["--peer-listen", &self.peer_listeners[number].address.to_string()]);
        }
        command
    }

    /// Adds a node as an operator does, with an invitation, and returns its number in this cluster, from 0 on. A node
    /// that replaces another one gets its addresses, and first waits until the cluster allows that.
    pub(crate) fn join(&mut self, invited_by: usize, replaces: Option<usize>) -> usize {
        let number = self.nodes.len();
        let mut command = bare_command();
        command.arg("invite").arg("--data-dir").arg(self.data_dir(invited_by));
        if let Some(replaced) = replaces {
            let mut client = self.client(TEST_TIMEOUT);
            await_that("the node can be replaced", || {
                client.cluster_status().is_ok_and(|status| status.nodes[replaced].silent_micros > REPLACED_AFTER_MICROS)
            });
            command.args(["--replaces", &(replaced + 1).to_string()]);
        }
        let invitation = command.output().expect("the server's binary runs");
        assert!(invitation.status.success(), "{invitation:?}");
        let path = self.folder.path().join(format!("invitation-{number}.toml"));
        std::fs::write(&path, invitation.stdout).expect("written");
        self.invitations.insert(number, path);
        let stores = self.file.nodes[invited_by].stores;
        let address = |of: &[Arc<ReservedAddress>]| match replaces {
            Some(replaced) => Arc::clone(&of[replaced]),
            None => Arc::new(ReservedAddress::for_stores(stores)),
        };
        let (clients, peers) = (address(&self.clients), address(&self.peer_listeners));
        let id = Arc::new(AtomicU64::new(0));
        let peers_told = match self.is_proxied() {
            true => self.network.start_proxy(&id, &peers),
            false => peers.address,
        };
        self.file.nodes.push(ClusterMember {
            node: NodeId(0),
            stores,
            clients: clients.address.to_string(),
            peers: peers_told.to_string(),
            met: None,
        });
        self.clients.push(clients);
        self.peer_listeners.push(peers);
        self.nodes.push(None);
        self.start_node(number);
        let node = Node::open(&self.data_dir(number), RequestedShape::default()).expect("it was formatted");
        self.file.nodes[number].node = node.node;
        id.store(node.node.0, Ordering::SeqCst);
        number
    }

    /// The key with which operators change the cluster.
    pub(crate) fn operator_key(&self) -> OperatorKey {
        self.file.session_secret.operator_key()
    }

    /// Number of nodes.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The id of a node.
    pub(crate) fn id(&self, number: usize) -> NodeId {
        self.file.nodes[number].node
    }

    /// Starts a node, unless it runs already.
    pub(crate) fn start_node(&mut self, number: usize) {
        if self.nodes[number].is_none() {
            self.nodes[number] = Some(Server::await_ready(&mut self.command(number)));
        }
    }

    /// Formats a stopped node again, and starts it. Returns its log if it ends before it is ready.
    pub(crate) fn format_again(&self, number: usize) -> Option<String> {
        let data = self.data_dir(number);
        std::fs::remove_dir_all(&data).expect("removed");
        self.format(number, &data);
        Server::await_ready_or_end(&mut self.command(number)).err()
    }

    /// Starts a node, and kills it soon afterwards.
    pub(crate) fn kill_while_it_starts(&self, number: usize, after: Duration) {
        let (mut process, _) = Process::spawn(&mut self.command(number));
        std::thread::sleep(after);
        process.kill();
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, number: usize) {
        if let Some(mut node) = self.nodes[number].take() {
            node.kill();
        }
    }

    /// Kills a node, and takes its disk away for ever.
    pub(crate) fn lose(&mut self, number: usize) {
        self.kill(number);
        self.former.insert(number);
    }

    /// The nodes that have neither left the cluster nor lost their disks.
    pub(crate) fn present(&self) -> Vec<usize> {
        (0..self.len()).filter(|number| !self.former.contains(number)).collect()
    }

    /// Whether a node that was decommissioned has left the cluster, so that its process has ended by itself.
    pub(crate) fn has_left(&mut self, number: usize) -> bool {
        let ended = self.nodes[number].as_mut().and_then(Server::ended);
        if let Some(status) = ended {
            assert!(status.success(), "node {number} has ended by itself: {status}");
            self.former.insert(number);
            self.nodes[number] = None;
        }
        self.former.contains(&number)
    }

    /// Starts a node that may have been removed from the cluster while it was down.
    pub(crate) fn start_leaving_node(&mut self, number: usize) {
        if self.nodes[number].is_none() {
            self.nodes[number] = Server::await_ready_or_end(&mut self.command(number)).ok();
        }
        if self.nodes[number].is_none() {
            let node = Node::open(&self.data_dir(number), RequestedShape::default()).expect("it was formatted");
            assert!(node.removed, "node {number} does not start");
            self.former.insert(number);
        }
    }

    /// Stops a node gracefully.
    pub(crate) fn terminate(&mut self, number: usize) {
        if let Some(node) = self.nodes[number].take() {
            assert!(node.terminate().success(), "a graceful end");
        }
    }

    /// Waits until a node has stopped by itself. Also returns its log.
    pub(crate) fn await_end(&mut self, number: usize) -> (ExitStatus, String) {
        let mut node = self.nodes[number].take().expect("it runs");
        await_that(&format!("node {number} has ended"), || node.ended().is_some());
        (node.wait(), node.log())
    }

    /// Whether the links between nodes can have faults.
    pub(crate) fn is_proxied(&self) -> bool {
        self.file
            .nodes
            .iter()
            .zip(&self.peer_listeners)
            .all(|(node, listener)| node.peers != listener.address.to_string())
    }

    /// Disturbs the traffic between a node and all others, in both directions.
    pub(crate) fn isolate(&self, number: usize, way: LinkFault) {
        for other in (0..self.len()).filter(|other| *other != number) {
            self.network.set(self.id(number), self.id(other), way);
            self.network.set(self.id(other), self.id(number), way);
        }
    }

    /// The disk of a node, if it can have faults.
    pub(crate) fn disk(&self, number: usize) -> Option<&FaultyDisk> {
        self.faulty_disks.get(number)
    }

    /// A running node.
    pub(crate) fn node(&self, number: usize) -> Option<&Server> {
        self.nodes[number].as_ref()
    }

    /// The running nodes.
    pub(crate) fn servers(&self) -> Vec<&Server> {
        self.nodes.iter().flatten().collect()
    }

    /// Stops all nodes gracefully, and returns their log output.
    pub(crate) fn terminate_all(&mut self) -> Vec<String> {
        self.nodes.iter_mut().filter_map(Option::take).map(Server::into_log).collect()
    }

    /// The addresses of the nodes for clients.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.file.nodes.iter().map(|member| member.clients.clone()).collect()
    }

    /// A client that knows all nodes.
    pub(crate) fn client(&self, timeout: Duration) -> Client {
        match self.login {
            Some(_) => Client::with_options(&self.options(&self.endpoints(), timeout)),
            None => Client::new(Config::new(&self.endpoints()), timeout),
        }
    }

    /// The options of a client of these nodes.
    pub(crate) fn options(&self, endpoints: &[String], timeout: Duration) -> Options {
        let options = Options::new(endpoints).timeout(timeout);
        match &self.login {
            Some(credentials) => options.credentials(credentials).expect("valid credentials"),
            None => options,
        }
    }

    /// Waits until more entries have been written and all replicas have nearly caught up. Then another node may be
    /// stopped.
    pub(crate) fn await_progress(&self) {
        let since = Instant::now();
        let written = || -> u64 {
            let status = (0..self.len()).map(|number| self.connect(number).status().expect("it answers"));
            let shards = status.flat_map(|status| status.stores).flat_map(|store| store.shards);
            shards.filter(|shard| shard.role == "leader").map(|shard| shard.last_index.0).sum()
        };
        let before = written();
        while written() <= before || (0..self.len()).any(|node| self.replica_lag(node) > 1_000) {
            assert!(since.elapsed() < TEST_TIMEOUT, "nothing goes on");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The shards that a running node leads.
    pub(crate) fn led_by(&self, number: usize) -> Vec<ShardId> {
        let mut connection = self.connect(number);
        let status = connection.status().expect("it answers");
        let shards = status.stores.iter().flat_map(|store| &store.shards);
        shards.filter(|shard| shard.role == "leader").map(|shard| shard.shard).collect()
    }

    /// Whether each shard of a new cluster, in which all nodes have all shards, is led by its preferred node. Then no
    /// leadership transfer is pending.
    pub(crate) fn has_preferred_leaders(&self, stores: u16, shards: u32) -> bool {
        let nodes: Vec<_> = (1..=self.len() as u64).map(|number| (NodeId(number), stores)).collect();
        let map = dkc::cluster::FoundingMap::formatted(0, &nodes, shards, nodes.len());
        let led_as_preferred = |node: usize| {
            self.led_by(node).into_iter().filter(|shard| map.locations_of(*shard)[0].node == nodes[node].0).count()
        };
        let shards_with_meta = shards as usize + 1;
        (0..nodes.len()).map(led_as_preferred).sum::<usize>() == shards_with_meta
    }

    /// Waits until each shard of the running nodes has a leader among them. A split may replace shards meanwhile.
    pub(crate) fn await_leaders(&self) {
        await_that("all shards have leaders", || {
            let running = (0..self.len()).filter(|number| self.node(*number).is_some());
            let stores = running.flat_map(|number| self.connect(number).status().expect("it answers").stores);
            let (leaders, others): (Vec<_>, Vec<_>) =
                stores.flat_map(|store| store.shards).partition(|shard| shard.role == "leader");
            others.iter().all(|other| leaders.iter().any(|leader| leader.shard == other.shard))
        });
    }

    /// Kills the node that leads most shards, and starts it again when others lead all shards. Repeats that until
    /// `is_done`, and returns how often it has.
    pub(crate) fn kill_leaders_until(&mut self, is_done: impl Fn() -> bool) -> u32 {
        let mut kills = 0;
        while !is_done() {
            let leader = (0..self.len()).max_by_key(|&number| self.led_by(number).len()).expect("there are nodes");
            self.kill(leader);
            kills += 1;
            self.await_leaders();
            self.start_node(leader);
            await_that("the node has caught up", || is_done() || self.replica_lag(leader) < 1_000);
        }
        kills
    }

    /// Lets the counting shards split until there are this many, and waits for that.
    pub(crate) fn split_into(&self, shards: u32) {
        let mut client = self.client(TEST_TIMEOUT);
        client.change_cluster(self.operator_key(), ClusterChange::SetMinShards(shards)).expect("it is possible");
        // The status counts the meta shard too.
        await_that("the shards are split", || client.cluster_status().is_ok_and(|status| status.shards > shards));
    }

    /// Whether a running node reports a full disk.
    pub(crate) fn is_disk_full(&self, number: usize) -> bool {
        self.connect(number).status().expect("it answers").stores.iter().any(|store| store.disk_full)
    }

    /// The replica lag of a running node: how many entries it lacks at most of any shard. The leaders of the shards
    /// report it; for shards that the node leads it is 0. `u64::MAX` while a shard has no leader that reports.
    pub(crate) fn replica_lag(&self, number: usize) -> u64 {
        let (node, mut lag) = (self.id(number), BTreeMap::new());
        for asked in 0..self.len() {
            let status = self.connect(asked).status().expect("it answers");
            for shard in status.stores.into_iter().flat_map(|store| store.shards) {
                let peer = shard.peers.iter().find(|peer| peer.place.node == node);
                let lacks = match peer {
                    Some(peer) => shard.last_index.0 - peer.matched_index.0,
                    None if asked == number && shard.role == "leader" => 0,
                    None => u64::MAX,
                };
                let known = lag.entry(shard.shard).or_insert(u64::MAX);
                *known = lacks.min(*known);
            }
        }
        lag.into_values().max().unwrap_or(u64::MAX)
    }

    /// Whether a node was sent checkpoints. Nodes of such a cluster make none of their own.
    pub(crate) fn was_sent_checkpoints(&self, number: usize) -> bool {
        let status = self.connect(number).status().expect("it answers");
        status.stores.iter().flat_map(|store| &store.shards).any(|shard| shard.checkpoint_index > Index(0))
    }

    /// The status of each node that runs and answers soon.
    pub(crate) fn statuses(&self) -> Vec<Status> {
        let ask = |node: &Server| {
            Connection::connect(std::slice::from_ref(&node.address), Duration::from_millis(500)).ok()?.status().ok()
        };
        self.nodes.iter().flatten().filter_map(ask).collect()
    }

    /// A connection to a running node. A secure node that has just started asks for a retry until it knows its users.
    pub(crate) fn connect(&self, number: usize) -> Connection {
        let (options, since) = (self.options(&self.endpoints()[number..=number], TEST_TIMEOUT), Instant::now());
        loop {
            match Connection::open(&options) {
                Err(ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. })
                    if self.login.is_some() && code.is_transient() && since.elapsed() < TEST_TIMEOUT =>
                {
                    std::thread::sleep(Duration::from_millis(20));
                }
                opened => return opened.expect("it answers"),
            }
        }
    }

    /// Waits until all replicas have the same logs on disk, and have applied them.
    pub(crate) fn await_agreement(&self) {
        let since = Instant::now();
        let mut connections: Vec<Connection> = self.present().into_iter().map(|number| self.connect(number)).collect();
        loop {
            let mut ends: BTreeMap<ShardId, BTreeSet<(Term, Index, Index)>> = BTreeMap::new();
            // A follower may apply a committed entry before its own log write has ended.
            let mut is_durable = true;
            for connection in &mut connections {
                let status = connection.status().expect("it answers");
                is_durable &= status.stores.iter().all(|store| store.log_durable_bytes == store.log_bytes);
                for shard in status.stores.into_iter().flat_map(|store| store.shards) {
                    let end = (shard.term, shard.last_index, shard.applied_index);
                    ends.entry(shard.shard).or_default().insert(end);
                }
            }
            if is_durable
                && ends.values().all(|ends| ends.len() == 1 && ends.iter().all(|(_, last, applied)| last == applied))
            {
                return;
            }
            assert!(since.elapsed() < TEST_TIMEOUT, "the nodes do not agree: {ends:?}, durable: {is_durable}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Kills all nodes, and reads the logs of their stores. Those of former nodes end with the removal of their
    /// replicas, also if these had not heard of it.
    pub(crate) fn into_logs(mut self) -> Vec<Vec<Record>> {
        (0..self.len()).for_each(|number| self.kill(number));
        let read = |(number, store): (usize, StoreId)| {
            let folder = self.data_dir(number);
            let node = Node::open(&folder, RequestedShape::default()).expect("it was formatted");
            let identity = WalIdentity { cluster: node.cluster, node: node.node, store };
            let mut directory = LogDirectory::open(&folder, store).expect("there is a log");
            let mut records = Vec::new();
            let mut visit = |record| {
                records.push(record);
                Ok(())
            };
            recover(&mut directory, identity, WalConfig::with_segments_of(self.segment_bytes()), true, &mut visit)
                .expect("a whole log");
            if self.former.contains(&number) {
                let shards: BTreeSet<ShardId> = records.iter().map(Record::shard).collect();
                let removal = |shard| Record::ReplicaRemoved { shard, replica: ReplicaId(u64::MAX) };
                records.extend(shards.into_iter().map(removal));
            }
            records
        };
        let stores_of = |number: usize| (0..self.file.nodes[number].stores).map(move |store| (number, StoreId(store)));
        (0..self.nodes.len()).flat_map(stores_of).map(read).collect()
    }
}
