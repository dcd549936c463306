//! A node that is started without the zone that it had, or that `join` was given.

use crate::harness::cluster::Cluster;
use crate::harness::server::{Server, await_that, stdout};

const NOTE: &str = "note: Node 2 has no zone although other nodes have one";

#[test]
fn a_node_keeps_its_zone_until_it_is_removed_explicitly() {
    let mut cluster = Cluster::with_admin(1, &["--member", "--zone=a"]);
    let invitation = cluster.save("new.toml", &cluster.run(0, &["invite"]));
    let [clients, peers] = cluster.addresses(1);
    let mut join = cluster.subcommand(1, &["join", "--at", &clients, "--peers", &peers, "--zone=b", "--format-only"]);
    let formatted = join.arg(invitation).args(["--", "--wal-segment=16MiB"]).output().expect("it runs");
    let said = String::from_utf8_lossy(&formatted.stderr);
    assert!(formatted.status.success() && !said.contains("--zone"), "{formatted:?}");

    let start = |flags: &[&str]| {
        Server::await_ready(cluster.subcommand(1, &["--member", "--admin-listen=127.0.0.1:0"]).args(flags))
    };
    let has_note = |wanted: bool| {
        let status = String::from_utf8_lossy(&cluster.dkc(&["status"]).stdout).into_owned();
        status.contains("2 of 2 nodes are reachable") && status.contains(NOTE) == wanted
    };
    let nodes = || stdout(&cluster.dkc(&["node", "list", "-o", "json"]));
    let node = start(&[]);
    await_that("the node has the zone of `join`", || has_note(false) && nodes().contains(r#""zone":"b""#));
    drop(node);

    let node = start(&["--no-zone"]);
    await_that("the status has the note", || has_note(true));
    assert!(nodes().contains(r#""severity":"notice","text":"Node 2 has"#));
    drop(node);

    let node = start(&["--zone=c"]);
    await_that("the note is gone", || has_note(false));
    drop(node);

    // The new memory limit shows that the cluster has the description of this startup.
    let _node = start(&["--memory-max=84MiB"]);
    await_that("the node has described itself", || nodes().contains(&(84 << 20).to_string()));
    assert!(nodes().contains(r#""zone":"c""#), "{}", nodes());
}
