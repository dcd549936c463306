//! The procedures that begin with a single server on loopback, whose applications use neither TLS nor a login.

use crate::harness::applications::Applications;
use crate::harness::cluster::Cluster;
use crate::harness::server::{await_that, stdout};

/// Steps 1 and 2 of "From one server to three" in docs/operating/nodes.md.
fn open_to_other_nodes() -> (Cluster, Applications) {
    let mut cluster = Cluster::start_single(4);
    let address = &cluster.endpoints()[..1];
    let mut applications = Applications::start(address, None);

    // Step 1: the applications log in while the port is still open.
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    // The file has no address yet. For a user, `dkc` finds the server on the default port.
    cluster.edit_credentials("admin.pem", |admin| admin.endpoints = address.to_vec());
    let web = cluster.save("web.pem", &cluster.dkc(&["user", "create", "web", "--may", "count"]));
    applications.native.settings.credentials = Some(web.clone());
    applications.redis.settings.credentials = Some(web);
    applications.restart();

    // Step 2. On loopback, only this flag makes the ports secure.
    cluster.flags = &["--tls=always"];
    cluster.open_to_others();
    applications.await_counts();
    (cluster, applications)
}

/// Copies the `endpoints` line that a node prints now into the credentials files.
fn update_endpoints(cluster: &Cluster, printed_by: usize) {
    cluster.save("new.pem", &cluster.run(printed_by, &["credentials"]));
    for file in ["admin.pem", "web.pem"] {
        cluster.edit_credentials(file, |credentials| credentials.endpoints = cluster.credentials("new.pem").endpoints);
    }
}

#[test]
#[ignore = "waits for replicas to move"]
fn one_server_grows_to_three_while_applications_count() {
    let (mut cluster, mut applications) = open_to_other_nodes();

    // Steps 3 and 4.
    (0..2).for_each(|_| _ = cluster.join(0, None));
    await_that("each shard has three replicas", || {
        let list = stdout(&cluster.dkc(&["node", "list"]));
        list.ends_with("each with 3 replicas\n") && list.matches(" active ").count() == 3
    });
    applications.await_counts();

    // Step 5. The native application has found the new nodes itself.
    update_endpoints(&cluster, 0);
    applications.redis.settings.addresses = cluster.endpoints();
    applications.redis.restart();

    cluster.kill(0);
    await_that("the status names the lost node", || {
        String::from_utf8_lossy(&cluster.dkc(&["status"]).stdout).contains("Node 1 is unreachable")
    });
    stdout(&cluster.dkc_as("web.pem", &["get", "native"]));
    applications.finish(&mut cluster.admin());
}

/// The last table of docs/operating/change-stores.md.
#[test]
#[ignore = "waits for replicas to move"]
fn a_single_server_moves_to_another_node_while_applications_count() {
    let (mut cluster, mut applications) = open_to_other_nodes();
    let new = cluster.join(0, None);
    applications.redis.settings.addresses = cluster.endpoints()[new..].to_vec();
    applications.redis.restart();

    stdout(&cluster.dkc(&["node", "decommission", "1"]));
    await_that("the old node has exited", || cluster.has_left(0));
    update_endpoints(&cluster, new);
    applications.finish(&mut cluster.admin());
}
