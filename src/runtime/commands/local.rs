//! The commands that make clusters: `new-cluster` writes the cluster file, and `local` runs a whole cluster on this
//! machine, with one process of this program per node.
//!
//! The processes of a local cluster end with the one that started them, however that ends. If one of them ends alone,
//! it is started again after a moment, as a service manager would do. A node whose directory was removed is lost: it
//! has forgotten its votes, so the others would refuse it.

mod ports;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};

use crate::node_file::Shape;
use crate::node_file::members::peers_above;
use crate::runtime::commands::local::ports::ClusterPorts;
use crate::runtime::config::commands::{Local, NewCluster, shards_for};
use crate::runtime::config::{Config, Invocation, RequestedShape, TlsMode};
use crate::runtime::data_dir::cluster_file::ClusterFile;
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::{self, Node, NodeError};
use crate::runtime::net;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::memory;
use crate::runtime::os::owner::{as_original_user, create_files_for_owner_of};
use crate::runtime::os::sd_notify::{SOCKET_VARIABLE, ServiceManager};
use crate::runtime::os::signals::handle_signals;
use crate::runtime::server::descriptors::{ClusterShape, DESCRIPTORS_MAX};
use crate::runtime::server::first_start;
use crate::runtime::server::serve_error::ServeError;
use crate::runtime::server::startup_message::{CONSOLE_LABEL, first_commands, print_to_stdout, show_stores};
use crate::store::peer::handshake::PortSecurity;
use crate::types::ids::Micros;
use crate::types::limits::{
    CLIENT_PORT_DEFAULT, MEMORY_BYTES_MIN, PEER_PORTS_ABOVE, SHUTDOWN_MICROS_MAX, WAL_SEGMENT_BYTES_DEFAULT,
    WAL_SEGMENT_BYTES_MIN,
};

/// How long after its death a node of a local cluster is restarted.
const LOCAL_RESTART_MICROS: u64 = 2_000_000;

/// How long a new local cluster waits for a port, which a server that was killed a moment ago may still hold.
const PORT_WAIT_MICROS_MAX: u64 = 5_000_000;

/// A local cluster with more nodes gets the smallest log files, and its nodes are stopped all at once.
const SMALL_CLUSTER_NODES_MAX: usize = 9;

/// The environment variable with the process id of the parent, with which a node of a local cluster ends.
const PARENT_VARIABLE: &str = "DKC_PARENT";
/// Settings that each node has for itself, or that were fixed when it was formatted. It inherits the others from this
/// process's environment.
const NODE_VARIABLES: [&str; 11] = [
    "DKC_CONFIG",
    "DKC_LISTEN",
    "DKC_PEER_LISTEN",
    "DKC_ADMIN_LISTEN",
    "DKC_ADVERTISE",
    "DKC_STORES",
    "DKC_SHARDS",
    "DKC_WAL_SEGMENT",
    // The container image sets these.
    "DKC_DEFAULT_LISTEN",
    "DKC_DEFAULT_ADMIN_LISTEN",
    "DKC_DEFAULT_STORES",
];

/// Memory for a node's counters. If it is not set, the nodes share the machine's memory.
const MEMORY_VARIABLE: &str = "DKC_MEMORY_MAX";

/// Writes the file of a new cluster.
///
/// # Errors
/// If such a cluster is impossible, or the file cannot be written.
pub fn new_cluster(wanted: &NewCluster) -> Result<(), ServeError> {
    let impossible = |what: String| ServeError::Node(NodeError::Impossible(what));

    // Without --peers, each node's peer port is at a fixed distance above its client port.
    let peers = match &wanted.peers[..] {
        [] => wanted.nodes.iter().map(|clients| peers_above(clients).ok_or(clients)).collect::<Result<Vec<_>, _>>(),
        peers => Ok(peers.to_vec()),
    };
    let peers = peers.map_err(|clients| {
        impossible(format!(
            "{clients} must be a HOST:PORT, such as db1:7400. If there is no port {PEER_PORTS_ABOVE} above it, set \
             --peers, too"
        ))
    })?;
    if peers.len() != wanted.nodes.len() {
        return Err(impossible(format!("--peers names {} addresses for {} nodes", peers.len(), wanted.nodes.len())));
    }

    // No file is written if the nodes could not start within the default limit of file descriptors.
    let count = wanted.nodes.len();
    let stores = wanted.stores.unwrap_or(1);
    let addresses: Vec<_> = wanted.nodes.iter().cloned().zip(peers).collect();
    let shards = wanted.shards.unwrap_or_else(|| shards_for(count, stores));
    let copies = wanted.copies.unwrap_or(count.min(3) as u8);
    let is_factor_chosen = wanted.copies.is_some();
    let file = ClusterFile { is_factor_chosen, ..ClusterFile::new(&addresses, stores, shards, copies)? };
    let descriptors = ClusterShape::uniform(count, stores, shards, copies).descriptors_min();
    if descriptors > DESCRIPTORS_MAX {
        return Err(impossible(format!(
            "each node would need {descriptors} file descriptors, and Linux allows {DESCRIPTORS_MAX} by default; \
             choose fewer --stores or fewer nodes"
        )));
    }
    file.write(&wanted.cluster_file)?;

    let path = wanted.cluster_file.display();
    if copies == 2 {
        print_to_stdout(
            "two replicas tolerate no failure: a shard stops when either of its nodes is down; three tolerate one\n",
        );
    }
    let later = match wanted.stores {
        Some(_) => "",
        None => ", because a store uses one core; `dkc-server rebuild --stores N` changes it later",
    };
    print_to_stdout(&format!(
        "{path}: a cluster of {count} nodes, {shards} shards, {copies} replicas of each\n\
         each node has {stores}; --stores sets it, best to a node's physical cores{later}\n\
         each node needs a limit of {descriptors} open files, and more for its clients\n\
         on each node:  dkc-server format --cluster-file {path} --node N  and then  dkc-server --member\n\
         with the package, run format with sudo and --data-dir /var/lib/dkc, set member = true, and start the unit\n\
         {path} holds the cluster's secret: delete every copy once all nodes are formatted\n",
        stores = show_stores(stores)
    ));
    Ok(())
}

/// Events while a local cluster runs.
enum NodeEvent {
    /// A node serves. The text is the address of its console.
    Ready(usize, Option<String>),
    Ended(usize, io::Result<ExitStatus>),
    Signal,
}

/// Runs a cluster until a signal comes.
///
/// # Errors
/// If the cluster cannot be made, or a node does not start or does not stop cleanly.
pub fn run(wanted: &Local) -> Result<(), ServeError> {
    create_files_for_owner_of(&wanted.data_dir);
    let (events, event_receiver) = mpsc::channel();
    let signals = events.clone();
    // The receiver is gone only when the main thread has ended, and the process with it.
    let tell = move |_| drop(signals.send(NodeEvent::Signal));
    handle_signals(tell).map_err(|error| ServeError::Process("listen for signals", error))?;

    let mut manager = ServiceManager::from_process();
    let _lock = DirectoryLock::acquire(&wanted.data_dir)?;
    let (cluster, _reserved) = prepare(wanted)?;

    let count = cluster.nodes.len();
    let share = memory::default_for_counters(memory::process_limit() / count as u64, cluster.nodes[0].stores)
        .max(MEMORY_BYTES_MIN);
    let memory_bytes = std::env::var_os(MEMORY_VARIABLE).is_none_or(|value| value.is_empty()).then_some(share);
    let mut nodes = Nodes {
        folder: wanted.data_dir.clone(),
        memory_bytes,
        flags: tls_flags(wanted),
        events,
        pids: BTreeMap::new(),
        consoles: BTreeMap::new(),
    };

    let can_start = |number: &usize| !nodes.is_removed(*number) && !nodes.is_lost(*number);
    let present: Vec<usize> = (1..=count).filter(can_start).collect();
    for number in &present {
        nodes.start(*number)?;
    }
    if !nodes.wait_until_ready(&event_receiver, present.len())? {
        return nodes.stop(&event_receiver);
    }

    print_to_stdout(&greeting(&cluster, &nodes));
    manager.notify_ready();
    nodes.supervise(&event_receiver);

    manager.notify_stopping();
    nodes.stop(&event_receiver)
}

/// Reads `cluster.toml`, or creates it. For a new cluster, also returns the port reservations.
fn prepare(wanted: &Local) -> Result<(ClusterFile, Option<ClusterPorts>), ServeError> {
    let path = wanted.data_dir.join("cluster.toml");
    let is_small = usize::from(wanted.nodes) <= SMALL_CLUSTER_NODES_MAX;
    let segment_bytes =
        wanted.wal_segment.unwrap_or(if is_small { WAL_SEGMENT_BYTES_DEFAULT } else { WAL_SEGMENT_BYTES_MIN });
    let ports = if path.exists() { None } else { Some(create_cluster_file(wanted, &path, segment_bytes)?) };
    let cluster = ClusterFile::read(&path)?;
    if let Some(other) = difference(&cluster, wanted) {
        let path = wanted.data_dir.display();
        return Err(
            NodeError::Impossible(format!("the cluster in {path} has {other}; choose another --data-dir")).into()
        );
    }
    for number in (1..=cluster.nodes.len()).filter(|number| !is_lost(&wanted.data_dir, *number)) {
        let folder = node_folder(&wanted.data_dir, number);
        // Taking the lock creates the directory. If formatting was interrupted before, it is repeated.
        let _lock = DirectoryLock::acquire(&folder)?;
        match cluster.node(number, segment_bytes)?.format(&folder) {
            Ok(()) | Err(NodeError::Formatted { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok((cluster, ports))
}

/// Chooses the shape and the ports of a new cluster, and writes them to `path`.
fn create_cluster_file(wanted: &Local, path: &Path, segment_bytes: u64) -> Result<ClusterPorts, ServeError> {
    let stores = wanted.stores.unwrap_or(1);
    let count = usize::from(wanted.nodes);
    let shards = wanted.shards.unwrap_or_else(|| shards_for(count, stores));

    // The file fixes the shape and the addresses, so it is written only if the nodes can start with them.
    let log_bytes = Shape { stores, shards, segment_bytes }.log_bytes_min() * count as u64;
    let cluster = ClusterShape::uniform(count, stores, shards, count.min(3) as u8);
    first_start::check(&wanted.data_dir, &cluster, log_bytes)?;

    // The check has raised the limit of open files. Each reserved port needs a file descriptor.
    let listen = wanted.listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], CLIENT_PORT_DEFAULT)));
    let ports = ClusterPorts::choose(listen, count, stores)?;
    for address in ports.addresses.iter().flat_map(|(clients, peers)| [clients, peers]).flat_map(|one| one.parse()) {
        net::bind("--listen of `local`", address, stores, PORT_WAIT_MICROS_MAX)?;
    }
    ClusterFile::new(&ports.addresses, stores, shards, count.min(3) as u8)?.write(path)?;
    Ok(ports)
}

/// How an existing cluster differs from the requested one, if it does.
fn difference(cluster: &ClusterFile, wanted: &Local) -> Option<String> {
    let first = cluster.nodes.first()?;
    let differs = |what: &str, there: String, wanted: Option<String>| {
        wanted.filter(|wanted| *wanted != there).map(|wanted| format!("{there} {what}, not {wanted}"))
    };
    let listen = wanted.listen.filter(|listen| listen.port() != 0).map(|listen| listen.to_string());
    let stores = wanted.stores.map(|stores| stores.to_string());
    let shards = wanted.shards.map(|shards| shards.to_string());
    differs("nodes", cluster.nodes.len().to_string(), Some(wanted.nodes.to_string()))
        .or_else(|| differs("stores a node", first.stores.to_string(), stores))
        .or_else(|| differs("founding shards", cluster.shards.to_string(), shards))
        .or_else(|| differs("as its first address", first.clients.clone(), listen))
}

fn node_folder(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("node-{number}"))
}

/// Whether the directory of a node that was started before is gone.
fn is_lost(folder: &Path, number: usize) -> bool {
    node_log(folder, number).exists() && !node_folder(folder, number).join(node::FILE).exists()
}

/// The file with a node's standard error.
fn node_log(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("node-{number}.log"))
}

fn tls_flags(wanted: &Local) -> Vec<String> {
    let mode = wanted.tls.map(|mode| if mode == TlsMode::Always { "--tls=always" } else { "--tls=auto" }.to_owned());
    mode.into_iter().chain(wanted.tls_name.iter().map(|name| format!("--tls-name={name}"))).collect()
}

fn greeting(cluster: &ClusterFile, nodes: &Nodes) -> String {
    let mut text = format!("a cluster of {} nodes in {}\n", cluster.nodes.len(), nodes.folder.display());
    let mut endpoints: Vec<SocketAddr> = Vec::new();
    for (&number, pid) in &nodes.pids {
        let clients = &cluster.nodes[number - 1].clients;
        text.push_str(&format!("  node {number}  {clients}  pid {}\n", pid.as_raw_nonzero()));
        endpoints.extend(clients.parse::<SocketAddr>().ok());
    }
    text.push_str(&format!("  stores   {} on each node\n", cluster.nodes[0].stores));
    if let Some(console) = nodes.consoles.values().next() {
        text.push_str(&format!("{CONSOLE_LABEL}{console}\n"));
    }
    // Clients learn the other addresses.
    endpoints.truncate(SMALL_CLUSTER_NODES_MAX);
    if let Some((first, number)) = endpoints.first().zip(nodes.pids.keys().next()) {
        text.push_str(&first_commands(&endpoints, nodes.port_security(*first), &node_folder(&nodes.folder, *number)));
        text.push_str(&format!("ready {first}\n"));
    }
    text
}

/// The processes of a local cluster.
struct Nodes {
    folder: PathBuf,
    /// Memory for the counters of each node, unless the environment sets it.
    memory_bytes: Option<u64>,
    /// Flags for every node.
    flags: Vec<String>,
    events: Sender<NodeEvent>,
    pids: BTreeMap<usize, Pid>,
    /// The address of each node's console, at its first start.
    consoles: BTreeMap<usize, String>,
}

impl Nodes {
    fn start(&mut self, number: usize) -> Result<(), ServeError> {
        let failed = |action| move |error| ServeError::Process(action, error);
        let log = node_log(&self.folder, number);
        let log = OpenOptions::new().append(true).create(true).open(log).map_err(failed("open a node's log"))?;
        let program = std::env::current_exe().map_err(failed("find this binary"))?;
        let mut command = Command::new(program);
        as_original_user(&mut command).arg("--data-dir").arg(node_folder(&self.folder, number)).args(&self.flags);
        command.env(PARENT_VARIABLE, std::process::id().to_string());
        for variable in NODE_VARIABLES.into_iter().chain([SOCKET_VARIABLE]) {
            command.env_remove(variable);
        }
        if let Some(bytes) = self.memory_bytes {
            command.env(MEMORY_VARIABLE, bytes.to_string());
        }
        // Ctrl-C in a terminal must reach only this process, which then stops the nodes one after another.
        command.process_group(0);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn();
        let child = child.map_err(failed("start a node"))?;
        self.pids.insert(number, Pid::from_child(&child));
        let events = self.events.clone();
        let listening = std::thread::Builder::new().name(format!("node-{number}"));
        listening.spawn(move || listen(number, child, &events)).map_err(failed("start a thread"))?;
        Ok(())
    }

    /// What the port of a running node accepts. That follows from the flags and the environment that it got.
    fn port_security(&self, address: SocketAddr) -> PortSecurity {
        let inherited = |variable: &str| {
            if NODE_VARIABLES.contains(&variable) { None } else { std::env::var_os(variable) }
        };
        match Config::parse(["dkc-server"].into_iter().chain(self.flags.iter().map(String::as_str)), inherited) {
            Ok(Invocation::Serve(config)) => config.security.of_port(address),
            _ => PortSecurity::Secure,
        }
    }

    /// Whether a node was removed from the cluster, and so can never be started again.
    fn is_removed(&self, number: usize) -> bool {
        let node = Node::open(&node_folder(&self.folder, number), RequestedShape::default());
        node.is_ok_and(|node| node.removed)
    }

    /// Whether a node has lost its data, and so can never be started again. Says so.
    fn is_lost(&self, number: usize) -> bool {
        let is_lost = is_lost(&self.folder, number);
        if is_lost {
            let directory = node_folder(&self.folder, number);
            let directory = directory.display();
            print_to_stdout(&format!(
                "node {number} is not started: {directory} is gone. To replace the node, use \
                 `dkc-server invite --replaces {number}`\n"
            ));
        }
        is_lost
    }

    /// Waits until all nodes serve. Returns false if a signal came first.
    fn wait_until_ready(
        &mut self,
        event_receiver: &Receiver<NodeEvent>,
        mut missing: usize,
    ) -> Result<bool, ServeError> {
        while missing > 0 {
            match event_receiver.recv().expect("a sender is kept") {
                NodeEvent::Ready(number, console) => {
                    self.consoles.extend(console.map(|console| (number, console)));
                    missing -= 1;
                }
                NodeEvent::Signal => return Ok(false),
                NodeEvent::Ended(number, _) => {
                    self.pids.remove(&number);
                    let log = node_log(&self.folder, number);
                    let what = format!("node {number} did not start: {} (see {})", last_error(&log), log.display());
                    return Err(NodeError::Impossible(what).into());
                }
            }
        }
        Ok(true)
    }

    /// Restarts nodes that have ended, until a signal comes.
    fn supervise(&mut self, event_receiver: &Receiver<NodeEvent>) {
        let clock = Clock::start();
        // The nodes to restart, and when. All wait equally long, so the first one is due first.
        let mut dead: Vec<(Micros, usize)> = Vec::new();
        loop {
            let next = dead.first().map_or(Micros(u64::MAX), |(at, _)| *at);
            let left = Duration::from_micros(next.0.saturating_sub(clock.now().0).min(LOCAL_RESTART_MICROS));

            match event_receiver.recv_timeout(left) {
                Ok(NodeEvent::Signal) => return,
                Ok(NodeEvent::Ready(number, _)) => print_to_stdout(&format!("node {number} is ready again\n")),
                Ok(NodeEvent::Ended(number, _)) if self.is_removed(number) => {
                    self.pids.remove(&number);
                    print_to_stdout(&format!("node {number} was removed from the cluster\n"));
                }
                Ok(NodeEvent::Ended(number, status)) => {
                    self.pids.remove(&number);
                    let seconds = LOCAL_RESTART_MICROS / 1_000_000;
                    let exit = self.describe_exit(number, status);
                    print_to_stdout(&format!("{exit}; restarting it in {seconds} s\n"));
                    dead.push((clock.now().plus(LOCAL_RESTART_MICROS), number));
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.restart_due(clock.now(), &mut dead);
                }
                Err(RecvTimeoutError::Disconnected) => unreachable!("a sender is kept"),
            }
        }
    }

    fn describe_exit(&self, number: usize, status: io::Result<ExitStatus>) -> String {
        let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        format!("node {number} exited ({how}, see {})", node_log(&self.folder, number).display())
    }

    /// Restarts the nodes whose time has come. One that cannot be started, for instance because there are too many
    /// processes for a moment, is tried again later; the others serve meanwhile.
    fn restart_due(&mut self, now: Micros, dead: &mut Vec<(Micros, usize)>) {
        while let Some(&(_, number)) = dead.first().filter(|(at, _)| *at <= now) {
            dead.remove(0);
            if self.is_lost(number) {
                continue;
            }
            match self.start(number) {
                Ok(()) => {
                    let pid = self.pids[&number].as_raw_nonzero();
                    print_to_stdout(&format!("node {number} restarted, pid {pid}\n"));
                }
                Err(error) => {
                    let seconds = LOCAL_RESTART_MICROS / 1_000_000;
                    print_to_stdout(&format!(
                        "node {number} cannot be restarted ({error}); trying again in {seconds} s\n"
                    ));
                    dead.push((now.plus(LOCAL_RESTART_MICROS), number));
                }
            }
        }
    }

    /// Stops the nodes one after another, so that shards keep a leader for as long as possible. In a large cluster that
    /// would take minutes. Fails if a node crashes meanwhile, or does not stop in time.
    fn stop(mut self, event_receiver: &Receiver<NodeEvent>) -> Result<(), ServeError> {
        let clock = Clock::start();
        let until = clock.now().plus(2 * SHUTDOWN_MICROS_MAX * self.pids.len() as u64);
        let at_once = if self.pids.len() <= SMALL_CLUSTER_NODES_MAX { 1 } else { self.pids.len() };
        let mut failure = None;
        while !self.pids.is_empty() {
            let stopping: Vec<usize> = self.pids.keys().copied().take(at_once).collect();
            stopping.iter().for_each(|number| _ = kill_process(self.pids[number], Signal::TERM));
            while stopping.iter().any(|number| self.pids.contains_key(number)) {
                let left = Duration::from_micros(until.0.saturating_sub(clock.now().0));
                match event_receiver.recv_timeout(left) {
                    Ok(NodeEvent::Ended(number, status)) => {
                        self.pids.remove(&number);
                        if !status.as_ref().is_ok_and(|status| is_requested_exit(*status)) {
                            let is_killed = status.as_ref().is_ok_and(|status| is_caused_by(*status, Signal::KILL));
                            let exit = self.describe_exit(number, status);
                            print_to_stdout(&format!("{exit}\n"));
                            // Users kill nodes to try out failover, so that is reported, but is no failure.
                            if !is_killed {
                                failure.get_or_insert(exit);
                            }
                        }
                    }
                    Ok(_) => {}
                    // The remaining nodes are killed when this process ends.
                    Err(_) => {
                        let late = self.pids.keys().next().expect("a node is stopping");
                        let late = format!("node {late} did not stop in time, so all remaining nodes are killed");
                        return Err(ServeError::UncleanShutdown(late));
                    }
                }
            }
        }
        failure.map_or(Ok(()), |exit| Err(ServeError::UncleanShutdown(exit)))
    }
}

/// Whether a node has ended because somebody asked it to. SIGTERM kills a node that has just been started, and a second
/// one, such as a service manager sends to every process, makes it exit at once.
fn is_requested_exit(status: ExitStatus) -> bool {
    status.success() || is_caused_by(status, Signal::TERM) || is_caused_by(status, Signal::INT)
}

fn is_caused_by(status: ExitStatus, signal: Signal) -> bool {
    status.signal() == Some(signal.as_raw()) || status.code() == Some(128 + signal.as_raw())
}

/// The last error in a node's log, or else its last line.
fn last_error(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let is_error = |line: &&str| line.starts_with("error:") || line.starts_with("dkc-server:");
    // After an error in the settings, clap prints some more lines. Earlier errors are those of earlier runs.
    let error = text.lines().rev().take(8).find(is_error);
    error.or(text.lines().last()).unwrap_or_default().to_owned()
}

/// Reports when a node serves, and when it has ended.
fn listen(number: usize, mut child: Child, events: &Sender<NodeEvent>) {
    if let Some(stdout) = child.stdout.take() {
        let mut console = None;
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if let Some(address) = line.strip_prefix(CONSOLE_LABEL) {
                console = Some(address.to_owned());
            } else if line.starts_with("ready ") {
                let _ = events.send(NodeEvent::Ready(number, console.take()));
            }
        }
    }
    let _ = events.send(NodeEvent::Ended(number, child.wait()));
}

/// Makes the kernel kill this process when its parent ends, if the parent asked for it.
pub fn die_with_parent() {
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else { return };
    // If the kernel cannot do it, the server may outlive its parent, and serves on.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let is_there = getppid().is_some_and(|pid| *parent == *pid.as_raw_nonzero().to_string());
    if !is_there {
        // The parent ended before the call.
        std::process::exit(1);
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::commands::local::*;

    fn stopped_nodes(folder: PathBuf, events: Sender<NodeEvent>) -> Nodes {
        let (pids, consoles) = (BTreeMap::new(), BTreeMap::new());
        Nodes { folder, memory_bytes: None, flags: Vec::new(), events, pids, consoles }
    }

    #[test]
    fn a_node_that_cannot_be_restarted_is_tried_again_later() {
        let (events, _events) = mpsc::channel();
        // The log of a node cannot be opened in a folder that does not exist.
        let folder = tempfile::tempdir().expect("a temporary directory").path().join("missing");
        let mut nodes = stopped_nodes(folder, events);
        let mut dead = vec![(Micros(5), 2), (Micros(9), 1)];
        nodes.restart_due(Micros(7), &mut dead);
        assert_eq!(dead, [(Micros(9), 1), (Micros(7 + LOCAL_RESTART_MICROS), 2)]);
    }

    #[test]
    fn a_shutdown_reports_only_nodes_that_have_failed_crashed_or_were_killed() {
        let exit_code = |code: i32| ExitStatus::from_raw(code << 8);
        let signal = |signal: Signal| ExitStatus::from_raw(signal.as_raw());
        for (status, is_clean) in [
            (exit_code(0), true),
            (exit_code(143), true),
            (signal(Signal::TERM), true),
            (signal(Signal::KILL), false),
            (exit_code(1), false),
            (signal(Signal::ABORT), false),
            (signal(Signal::SEGV), false),
        ] {
            assert_eq!(is_requested_exit(status), is_clean, "{status}");
        }
    }

    #[test]
    fn a_node_whose_directory_is_gone_is_not_started_again() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let folder = folder.path().to_path_buf();
        assert!(!is_lost(&folder, 2), "it was never started");
        fs::write(node_log(&folder, 2), "").expect("written");
        let (events, _events) = mpsc::channel();
        let mut nodes = stopped_nodes(folder, events);
        let mut dead = vec![(Micros(5), 2)];
        nodes.restart_due(Micros(7), &mut dead);
        assert!(dead.is_empty() && nodes.pids.is_empty());
    }

    #[test]
    fn flags_that_contradict_an_existing_local_cluster_are_reported() {
        let port = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let addresses = ClusterPorts::choose(port(7_400), 3, 2).expect("enough ports").addresses;
        let cluster = ClusterFile::new(&addresses, 2, 24, 3).expect("possible");
        let asked = Local {
            tls: None,
            tls_name: Vec::new(),
            nodes: 3,
            data_dir: PathBuf::new(),
            listen: None,
            stores: None,
            shards: None,
            wal_segment: None,
        };
        let same = Local { listen: Some(port(7_400)), stores: Some(2), shards: Some(24), ..asked.clone() };
        let any = Local { listen: Some(port(0)), ..asked.clone() };
        for wanted in [&asked, &same, &any] {
            assert_eq!(difference(&cluster, wanted), None);
        }
        for (wanted, said) in [
            (Local { nodes: 5, ..asked.clone() }, "3 nodes, not 5"),
            (Local { stores: Some(1), ..asked.clone() }, "2 stores a node, not 1"),
            (Local { shards: Some(3), ..asked.clone() }, "24 founding shards, not 3"),
            (
                Local { listen: Some(port(7_500)), ..asked.clone() },
                "127.0.0.1:7400 as its first address, not 127.0.0.1:7500",
            ),
        ] {
            assert_eq!(difference(&cluster, &wanted).as_deref(), Some(said));
        }
    }
}
