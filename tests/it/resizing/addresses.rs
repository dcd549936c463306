//! Nodes that change their addresses.

use crate::harness::cluster::Cluster;
use crate::harness::operator::SECURE;
use crate::harness::server::{ReservedAddress, Server, await_that, bare_command};

#[test]
fn a_founder_moves_and_remembers_its_new_address() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    let mut admin = cluster.admin();
    assert_eq!(admin.increment("a", 1), Ok(1));
    cluster.kill(2);

    let reserved = [ReservedAddress::new(), ReservedAddress::new()];
    let [clients, peers] = reserved.each_ref().map(|reserved| reserved.address.to_string());
    let flags = ["--listen", &clients, "--peer-listen", &peers, "--advertise", "127.0.0.1"];
    let moved = Server::await_ready(cluster.command(2).args(flags));
    await_that("the cluster has the new addresses", || {
        let known = admin.cluster_status().ok().and_then(|mut status| status.nodes.pop());
        known.is_some_and(|node| node.description.clients == clients && node.description.peers == peers)
    });
    drop(moved);

    let mut without_flags = bare_command();
    without_flags.arg("--data-dir").arg(cluster.data_dir(2)).args(SECURE).arg("--admin-listen=127.0.0.1:0");
    assert_eq!(Server::await_ready(&mut without_flags).address, clients);
}
