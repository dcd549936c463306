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

/// The steps of "Change an address" in docs/operating/nodes.md, for all nodes.
#[test]
#[ignore = "takes a rolling restart"]
fn all_nodes_move_while_applications_count() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    let mut applications = cluster.start_applications();
    let reserved = [(); 3].map(|()| [ReservedAddress::new(), ReservedAddress::new()]);
    let _servers = [0, 1, 2].map(|node| {
        let [clients, peers] = reserved[node].each_ref().map(|reserved| reserved.address.to_string());
        cluster.terminate(node);
        let mut command = cluster.subcommand(node, &["--listen", &clients, "--peer-listen", &peers]);
        command.args(["--advertise", "127.0.0.1", "--admin-listen=127.0.0.1:0"]).args(SECURE);
        let server = Server::await_ready(&mut command);

        // After each node, the files and the Redis application get its new address. The native one learns it itself.
        for file in ["admin.pem", "web.pem"] {
            cluster.edit_credentials(file, |credentials| credentials.endpoints[node].clone_from(&clients));
        }
        applications.redis.settings.addresses[node] = clients;
        applications.redis.restart();
        await_that("the cluster is healthy", || cluster.dkc(&["status"]).status.success());
        applications.await_counts();
        server
    });
    applications.finish(&mut cluster.admin());
}
