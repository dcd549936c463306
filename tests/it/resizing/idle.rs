//! What an idle cluster costs: packets, CPU time and links. It needs `ss`, from iproute2.
//!
//! `DKC_NODES` replaces the number of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

use dkc::types::ids::ShardId;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, run_dkc, stdout, variable};

/// Unused links must be closed after this time.
const CLOSED_AFTER: Duration = Duration::from_secs(70);
const MEASURED: Duration = Duration::from_secs(10);

/// One end of a TCP connection between two nodes.
struct Socket {
    /// The nodes at this end and at the other one.
    nodes: [usize; 2],
    packets_sent: u64,
}

fn servers(cluster: &Cluster) -> impl Iterator<Item = &Server> {
    (0..cluster.len()).map(|number| cluster.node(number).expect("it runs"))
}

/// The sockets between the nodes, by their local and remote address.
fn sockets(cluster: &Cluster) -> BTreeMap<(String, String), Socket> {
    let printed = stdout(&Command::new("ss").arg("-HOatnip").output().expect("iproute2 is installed"));
    let number_after = |line: &str, name: &str| {
        line.split_once(name)?.1.split(|letter: char| !letter.is_ascii_digit()).next()?.parse::<u64>().ok()
    };
    let parse = |line: &str| {
        let mut addresses = line.split_whitespace().skip(3).map(str::to_owned);
        Some((addresses.next()?, addresses.next()?, number_after(line, "pid=")?, number_after(line, " segs_out:")))
    };
    let all: Vec<_> = printed.lines().filter_map(parse).collect();
    let owners: BTreeMap<&str, u64> = all.iter().map(|(local, _, pid, _)| (local.as_str(), *pid)).collect();
    let nodes: BTreeMap<u64, usize> = servers(cluster).map(|server| owners[server.address.as_str()]).zip(0..).collect();
    // Connections to different nodes may have the same local address.
    let ends: BTreeMap<_, _> = all.iter().map(|(local, remote, pid, _)| ((local, remote), pid)).collect();
    let between_nodes = all.iter().filter_map(|(local, remote, pid, packets_sent)| {
        let nodes = [*nodes.get(pid)?, *nodes.get(*ends.get(&(remote, local))?)?];
        Some(((local.clone(), remote.clone()), Socket { nodes, packets_sent: (*packets_sent)? }))
    });
    between_nodes.collect()
}

/// The sockets between nodes that share no shard, and of which neither is the controller.
fn needless_sockets(cluster: &Cluster) -> Vec<[usize; 2]> {
    let shards_of = |number| {
        let status = cluster.connect(number).status().expect("it replies");
        status.stores.iter().flat_map(|store| &store.shards).map(|shard| shard.shard).collect()
    };
    let shards: Vec<BTreeSet<ShardId>> = (0..cluster.len()).map(shards_of).collect();
    let is_controller =
        |number: &usize| shards[*number].contains(&ShardId::META) && cluster.led_by(*number).contains(&ShardId::META);
    let controller = (0..cluster.len()).find(is_controller).expect("the meta shard has a leader");
    let pairs = sockets(cluster).into_values().map(|socket| socket.nodes);
    pairs.filter(|pair| !pair.contains(&controller) && shards[pair[0]].is_disjoint(&shards[pair[1]])).collect()
}

/// Opens links between all nodes, leaves the cluster alone, and checks that it closes them. Returns its packets per second.
fn measure(nodes: u64, shards_per_node: u32) -> f64 {
    let nodes = variable("DKC_NODES", nodes) as usize;
    // The limits are for one store per node. The number of links grows with the square of the stores.
    let cluster =
        Cluster::start(Setup { nodes, stores: 1, shards: shards_per_node * nodes as u32, ..Setup::default() });
    await_that("no replica moves", || {
        let status = cluster.client(TEST_TIMEOUT).cluster_status();
        status.is_ok_and(|status| status.nodes.iter().all(|node| node.replicas > 0 && node.pending_replicas == 0))
    });
    for server in servers(&cluster) {
        await_that("each node reaches all shards", || run_dkc(server, &["top"]).status.success());
    }
    let status = cluster.client(TEST_TIMEOUT).cluster_status().expect("there is a controller");
    assert_eq!(status.settings.copies, 3);
    let idle_since = Instant::now();
    assert!(!needless_sockets(&cluster).is_empty(), "requests have opened links");
    std::thread::sleep(CLOSED_AFTER.saturating_sub(idle_since.elapsed()));
    assert_eq!(needless_sockets(&cluster), [[0; 2]; 0]);

    let (before, began) = (sockets(&cluster), Instant::now());
    std::thread::sleep(MEASURED);
    let (after, seconds) = (sockets(&cluster), began.elapsed().as_secs_f64());
    let sent = |(addresses, socket): (_, &Socket)| {
        socket.packets_sent.saturating_sub(before.get(addresses).map_or(0, |socket| socket.packets_sent))
    };
    let packets = after.iter().map(sent).sum::<u64>() as f64 / seconds;
    println!("{nodes} idle nodes have {} links, and send {packets:.0} packets a second", after.len() / 2);
    for server in servers(&cluster) {
        await_that("closed links are opened again", || run_dkc(server, &["top"]).status.success());
    }
    packets
}

#[test]
#[ignore = "takes long, and needs ss"]
fn thirty_idle_nodes_send_few_packets_at_full_size() {
    let packets = measure(30, 4);
    assert!(packets <= 4_000.0, "{packets} packets a second");
}

#[test]
#[ignore = "takes long, and needs ss"]
fn a_hundred_idle_nodes_keep_few_links_at_full_size() {
    measure(100, 2);
}
