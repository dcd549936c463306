//! A cluster of three processes on the loopback interface, whose nodes tests can kill and pause.

use crate::reserved_address::ReservedAddress;
use crate::server::{STORES, Server};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const NODES: usize = 3;
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Cluster {
    programs: PathBuf,
    folder: PathBuf,
    is_secure: bool,
    nodes: Vec<Node>,
}

struct Node {
    clients: SocketAddr,
    peers: SocketAddr,
    admin: SocketAddr,
    /// `None` while it is down.
    server: Option<Server>,
    /// Keeps its ports while it is down.
    _reserved: [ReservedAddress; 3],
}

impl Node {
    fn on_free_ports() -> Result<Node> {
        let reserved =
            [ReservedAddress::for_stores(STORES)?, ReservedAddress::for_stores(STORES)?, ReservedAddress::new()?];
        let [clients, peers, admin] = reserved.each_ref().map(|reserved| reserved.address);
        Ok(Node { clients, peers, admin, server: None, _reserved: reserved })
    }
}

impl Cluster {
    /// Formats the nodes in a new folder, and starts them.
    pub(super) fn start(programs: &Path, folder: PathBuf, is_secure: bool) -> Result<Cluster> {
        fs::create_dir(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let nodes = (0..NODES).map(|_| Node::on_free_ports()).collect::<Result<_>>()?;
        let mut cluster = Cluster { programs: programs.to_owned(), folder, is_secure, nodes };
        let (clients, peers) = (cluster.endpoints(), cluster.list(|node| node.peers));
        let stores = format!("--stores={STORES}");
        cluster
            .output("dkc-server", &["new-cluster", &stores, "--shards", "6", "--nodes", &clients, "--peers", &peers])?;
        for number in (1..=NODES).map(|number| number.to_string()) {
            let format = ["format", "--wal-segment", "16MiB", "--node", &number, "--data-dir", &number];
            cluster.output("dkc-server", &format)?;
        }
        cluster.start_nodes()?;
        if is_secure {
            fs::write(cluster.credentials(), cluster.output("dkc-server", &["credentials", "--data-dir", "1"])?)?;
        }
        Ok(cluster)
    }

    pub(super) fn endpoints(&self) -> String {
        self.list(|node| node.clients)
    }

    /// The credentials file of an admin, if the cluster is secure.
    pub(super) fn credentials(&self) -> PathBuf {
        self.folder.join("admin.pem")
    }

    /// Carries out a test's command.
    pub(super) fn control(&mut self, command: &str) -> Result<()> {
        let numbered = |verb: &str| (0..NODES).find(|index| command == format!("{verb}-{}", index + 1));
        match command {
            _ if let Some(index) = numbered("kill") => {
                self.nodes[index].server = None;
                Ok(())
            }
            _ if let Some(index) = numbered("pause") => pause(&self.nodes[index..=index]),
            "kill-leader" => self.kill_leader(),
            "kill-majority" => {
                self.nodes.iter_mut().skip(1).for_each(|node| node.server = None);
                Ok(())
            }
            "restart" => self.start_nodes().and_then(|()| self.wait_healthy().map(drop)),
            "split" => self.split(),
            "pause" => pause(&self.nodes),
            "resume" => signal(&self.nodes, "CONT").and_then(|()| self.wait_healthy().map(drop)),
            _ => bail!("there is no command {command:?}"),
        }
    }

    /// Waits until all nodes reply and each shard has a leader. Returns the status as JSON.
    pub(super) fn wait_healthy(&self) -> Result<String> {
        let (endpoints, credentials) = (self.endpoints(), self.credentials());
        let mut status = vec!["status", "--output", "json", "--timeout", "5s", "--endpoints", &endpoints];
        if self.is_secure {
            status.extend(["--credentials", credentials.to_str().context("the path is not UTF-8")?]);
        }
        let since = Instant::now();
        loop {
            match self.output("dkc", &status) {
                Err(_) if since.elapsed() < HEALTHY_TIMEOUT => std::thread::sleep(Duration::from_millis(100)),
                result => return result.with_context(|| format!("see the logs in {}", self.folder.display())),
            }
        }
    }

    fn start_nodes(&mut self) -> Result<()> {
        for index in 0..NODES {
            let Node { clients, admin, server: None, .. } = self.nodes[index] else { continue };
            let number = (index + 1).to_string();
            let mut command = self.command("dkc-server");
            command.args(["--member", "--memory-max", "256MiB", "--data-dir", &number]);
            command.args(["--admin-listen", &admin.to_string()]);
            command.args(["--tls", if self.is_secure { "always" } else { "auto" }]);
            let log = self.folder.join(format!("{number}.log"));
            self.nodes[index].server = Some(Server::start(&mut command, clients, &log)?);
        }
        Ok(())
    }

    /// Kills the node that leads most shards.
    fn kill_leader(&mut self) -> Result<()> {
        ensure!(self.nodes.iter().all(|node| node.server.is_some()), "a node is down already; restart it first");
        let status: Value = serde_json::from_str(&self.wait_healthy()?)?;
        let leaders = |node: &&Value| {
            let stores = node["status"]["stores"].as_array().into_iter().flatten();
            let shards = stores.filter_map(|store| store["shards"].as_array()).flatten();
            shards.filter(|shard| shard["leader"]["node"] == node["node"]).count()
        };
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let leader =
            nodes.filter(|node| leaders(node) > 0).max_by_key(leaders).context("the status names no leader")?;
        let node = self.nodes.iter_mut().find(|node| leader["address"] == node.clients.to_string());
        node.context("the leader has an unknown address")?.server = None;
        Ok(())
    }

    /// Splits all shards of a plain cluster, and waits for the first new shard.
    fn split(&self) -> Result<()> {
        let endpoints = format!("--endpoints={}", self.endpoints());
        let shards = || {
            let listed = self.command("dkc").args(["node", "list", "--output=json", &endpoints]).output()?;
            serde_json::from_slice::<Value>(&listed.stdout)?["shards"].as_u64().context("the list has no shards")
        };
        let (before, since) = (shards()?, Instant::now());
        fs::write(self.folder.join("operator.key"), self.output("dkc-server", &["operator-key", "--data-dir", "1"])?)?;
        // The list counts shard 0, and the setting does not. So this asks for one more.
        let wanted = format!("--min-shards={before}");
        self.output("dkc", &["cluster", "set", &wanted, "--operator-key=operator.key", &endpoints])?;
        while shards()? == before {
            ensure!(since.elapsed() < HEALTHY_TIMEOUT, "no shard splits; see the logs in {}", self.folder.display());
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn list(&self, address: fn(&Node) -> SocketAddr) -> String {
        self.nodes.iter().map(|node| address(node).to_string()).collect::<Vec<_>>().join(",")
    }

    /// A program in the cluster's folder, without the settings in the user's environment.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(&self.folder).env_clear().stdin(Stdio::null());
        command
    }

    fn output(&self, program: &str, args: &[&str]) -> Result<String> {
        let output = self.command(program).args(args).output().with_context(|| format!("cannot run {program}"))?;
        let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "{program} {} failed: {printed}{errors}", args.join(" "));
        Ok(printed.into_owned())
    }
}

/// A process goes on until one of its threads has taken the signal, so this waits for that.
fn pause(nodes: &[Node]) -> Result<()> {
    signal(nodes, "STOP")?;
    let since = Instant::now();
    for server in nodes.iter().filter_map(|node| node.server.as_ref()) {
        while !fs::read_to_string(format!("/proc/{}/stat", server.id()))?.contains(") T ") {
            ensure!(since.elapsed() < HEALTHY_TIMEOUT, "the server at {} does not stop", server.address);
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Ok(())
}

fn signal(nodes: &[Node], name: &str) -> Result<()> {
    let ids = nodes.iter().filter_map(|node| Some(node.server.as_ref()?.id().to_string()));
    crate::process::output("sh", &["-c", &format!("kill -{name} {}", ids.collect::<Vec<_>>().join(" "))]).map(drop)
}
