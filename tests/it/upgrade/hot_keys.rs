//! `dkc hot` in the middle of an upgrade.

use serde_json::Value;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::run_dkc;

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn servers_that_cannot_sample_keys_are_named_as_left_out() {
    let mut cluster = Cluster::start(Setup { older: true, ..Setup::default() });
    cluster.change_program(0, false);
    cluster.await_progress();
    let version = cluster.connect(1).welcome().server_version.clone();
    let version: Vec<u32> = version.split('.').map(|number| number.parse().expect("a number")).collect();
    let expected: &[u64] = if version[..] < [0, 7][..] { &[2, 3] } else { &[] };

    let output = run_dkc(cluster.node(1).expect("it runs"), &["hot", "--seconds", "1", "-o", "json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let left_out =
        report["nodes_left_out"].as_array().expect("a list").iter().filter_map(|node| node["number"].as_u64());
    assert_eq!(left_out.collect::<Vec<_>>(), expected, "{output:?}");
    assert_eq!(output.status.success(), expected.is_empty());
}
