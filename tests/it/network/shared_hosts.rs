//! A case with five nodes on three hosts. A host is an address of the namespace's loopback interface.

use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::runtime::data_dir::cluster_file::ClusterFile;
use dkc::types::cluster::{ClusterChange, ClusterStatus};
use dkc::types::ids::NodeNumber;

use super::bulk::random_keys;
use super::namespace::Namespace;
use super::report::{Report, figure};
use super::sick::drop_large_packets_to;
use super::site::time_within;
use crate::harness::server::{Server, bare_command};
use crate::resizing::grow::is_settled;

const HOSTS: [&str; 3] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
/// The counting shards and the meta shard.
const SHARDS: u32 = 25;
const FAULT: Duration = Duration::from_secs(40);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

/// The client address of a node, by its number. Nodes 1 and 4 share the first host, and nodes 2 and 5 the second.
fn address(node: usize) -> String {
    format!("{}:74{node}0", HOSTS[(node - 1) % HOSTS.len()])
}

struct Nodes {
    /// Declared before `directory`, so that the processes end before their data is removed.
    servers: Vec<Server>,
    directory: tempfile::TempDir,
}

impl Nodes {
    /// The last two nodes join later, so that no host ever has a majority.
    fn start() -> Nodes {
        let mut nodes = Nodes { servers: Vec::new(), directory: tempfile::tempdir().expect("a temporary directory") };
        let founders = [1, 2, 3].map(address).join(",");
        nodes.run(&format!("new-cluster --cluster-file cluster.toml --nodes {founders} --shards {}", SHARDS - 1));
        for node in 1..=5 {
            let own = format!("--data-dir node-{node}");
            if node <= HOSTS.len() {
                nodes.run(&format!("format --cluster-file cluster.toml --node {node} {own} --wal-segment 16MiB"));
            } else {
                std::fs::write(nodes.path("invitation.toml"), nodes.run("invite --data-dir node-1")).expect("written");
                let at = address(node);
                nodes.run(&format!("join invitation.toml --at {at} {own} --format-only -- --wal-segment 16MiB"));
            }
            let server = Server::await_ready(&mut nodes.command(&format!("{own} --insecure")));
            nodes.servers.push(server);
        }
        nodes
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = bare_command();
        command.args(line.split(' ')).current_dir(self.directory.path());
        command
    }

    /// Runs a command of `dkc-server`, and returns its output.
    fn run(&self, line: &str) -> Vec<u8> {
        let output = self.command(line).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    }
}

/// Waits until no replica is moving and the status is as wanted, and returns it.
fn await_rest(client: &mut Client, is_wanted: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
    let mut found = None;
    time_within(SETTLE_TIMEOUT, || {
        found = client.cluster_status().ok().filter(|status| is_settled(status) && is_wanted(status));
        found.is_some()
    });
    found.unwrap_or_else(|| panic!("the cluster does not settle: {:?}", client.cluster_status()))
}

/// Node 2 is decommissioned while no large packet reaches node 5, the only other node of its host.
pub(super) fn decommission_with_wrong_mtu(report: &mut Report) {
    let Some(namespace) = Namespace::enter(report) else { return };
    namespace.run("ip link set lo mtu 1500");
    HOSTS.iter().for_each(|host| namespace.run(&format!("ip address add {host}/32 dev lo")));
    let mut nodes = Nodes::start();
    let mut client = Client::with_options(&Options::new(&[address(3)]).timeout(Duration::from_secs(30)));
    let batch: Vec<(String, i64)> = random_keys(200_000, 200).into_iter().map(|key| (key, 1)).collect();
    client.increment_many(&batch).expect("counted");
    let status = await_rest(&mut client, |status| {
        status.nodes.len() == 5 && status.nodes.iter().all(|node| node.replicas > SHARDS / 2)
    });

    drop_large_packets_to(&namespace, &status.nodes[4].description.peers);
    let key = ClusterFile::read(&nodes.path("cluster.toml")).expect("it is intact").session_secret.operator_key();
    client.change_cluster(key, ClusterChange::Decommission(NodeNumber(2))).expect("enough nodes remain");
    sleep(FAULT);
    let is_marked = nodes.servers.iter().any(|server| server.log().contains("sick_node"));
    report.check("a node was marked as sick", is_marked, is_marked);
    namespace.run("nft flush chain ip dkc drops");

    // The other two hosts now have one node each, so every shard has one or two replicas on the first host.
    let status = await_rest(&mut client, |status| status.nodes[1].replicas == 0);
    let replicas: Vec<u32> = status.nodes.iter().map(|node| node.replicas).collect();
    figure("replicas of each node", format!("{replicas:?}"));
    report.at_most("shards with their majority on one host", replicas[0] + replicas[3] - SHARDS, 0);

    nodes.servers[0].kill();
    nodes.servers[3].kill();
    let counted = client.increment_many(&batch).map(drop).map_err(|error| error.to_string());
    report.check("a batch for all shards without that host", format!("{counted:?}"), counted.is_ok());
}
