//! A node that is started without the zone that it had, or that `join` was given.

use crate::harness::cluster::Cluster;
use crate::harness::server::{Server, await_that, stdout};

const NOTE: &str = "note: Node 2 has no zone although other nodes have one";

#[test]
fn no_zone_is_dropped_silently() {
    let mut cluster = Cluster::with_admin(1, &["--member", "--zone=a"]);
    let invitation = cluster.save("new.toml", &cluster.run(0, &["invite"]));
    let [clients, peers] = cluster.addresses(1);
    let mut join = cluster.subcommand(1, &["join", "--at", &clients, "--peers", &peers, "--zone=b", "--format-only"]);
    let formatted = join.arg(invitation).args(["--", "--wal-segment=16MiB"]).output().expect("it runs");
    let said = String::from_utf8_lossy(&formatted.stderr);
    assert!(formatted.status.success() && said.contains("needs them at every startup: --zone"), "{formatted:?}");

    let start = |flags: &[&str]| {
        Server::await_ready(cluster.subcommand(1, &["--member", "--admin-listen=127.0.0.1:0"]).args(flags))
    };
    let has_note = |wanted: bool| {
        let status = String::from_utf8_lossy(&cluster.dkc(&["status"]).stdout).into_owned();
        status.contains("2 of 2 nodes are reachable") && status.contains(NOTE) == wanted
    };
    let node = start(&[]);
    await_that("the status has the note", || has_note(true));
    assert!(
        stdout(&cluster.dkc(&["node", "list", "-o", "json"])).contains(r#""severity":"notice","text":"Node 2 has"#)
    );
    assert!(!node.into_log().contains("was in zone"), "the cluster has never known that zone");

    let node = start(&["--zone=b"]);
    await_that("the note is gone", || has_note(false));
    drop(node);

    // If every node loses its zone, only their logs can tell.
    cluster.terminate(0);
    cluster.flags = &["--member"];
    cluster.start_node(0);
    await_that("the node warns", || cluster.servers()[0].log().contains("was in zone"));
}
