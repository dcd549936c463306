//! A node is removed while applications count, and operators are told that credentials files still name it.

use crate::harness::applications::Applications;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::SECURE;
use crate::harness::server::{await_that, stdout};

/// The steps of "Remove a node" in docs/operating/nodes.md.
#[test]
fn a_decommission_and_the_status_name_the_present_endpoints() {
    let mut cluster = Cluster::start(Setup { nodes: 4, flags: SECURE, ..Setup::default() });
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    let addresses = cluster.endpoints();
    let note = |file: &str, flags: &[&str]| {
        let output = cluster.dkc_as(file, &[&["status", "-o", "json"], flags].concat());
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_else(|_| panic!("not JSON: {output:?}"));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert_eq!(note("admin.pem", &[]), "");

    // Both applications know only the node that leaves. The native one finds the others itself.
    let web = cluster.save("web.pem", &cluster.dkc(&["user", "create", "web", "--may", "count"]));
    let mut applications = Applications::start(&addresses[3..], Some(&web));
    applications.redis.settings.addresses = addresses[..3].to_vec();
    applications.redis.restart();

    let line = format!("endpoints = {:?}", &addresses[..3]);
    let output = cluster.dkc(&["node", "decommission", "4"]);
    assert!(!stdout(&output).contains("endpoints"));
    assert!(String::from_utf8_lossy(&output.stderr).trim_end().ends_with(&line), "{output:?}");

    // If all its addresses are stale, an operator has to give another one.
    for flags in [&[][..], &["--endpoints", &addresses[1]]] {
        let note = note("admin.pem", flags);
        assert!(note.contains(&format!("admin.pem has addresses of removed nodes: {}.", addresses[3])), "{note}");
        assert!(note.trim_end().ends_with(&line), "{note}");
    }

    let old = std::fs::read_to_string(cluster.path("admin.pem")).expect("read");
    let new: Vec<_> = old.lines().map(|old| if old.starts_with("endpoints") { &line } else { old }).collect();
    std::fs::write(cluster.path("new.pem"), new.join("\n")).expect("written");
    assert_eq!(note("new.pem", &[]), "");

    await_that("the node has exited", || cluster.has_left(3));
    applications.finish(&mut cluster.admin());
}
