//! Shards split under load, and a node is killed meanwhile. No client may see an error, and each increment must count once.

use std::collections::BTreeSet;

use dkc::client::Namespace;
use dkc::types::ids::ShardId;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{TEST_TIMEOUT, await_that, run_dkc, stdout};
use crate::harness::writers::Writers;
use crate::resizing::grow::is_settled;

#[test]
fn shards_split_under_load_while_the_controller_is_killed() {
    let mut cluster = Cluster::start(Setup { shards: 3, checkpoints: true, ..Setup::default() });
    let mut client = cluster.client(TEST_TIMEOUT);
    let namespace = client.create_namespace(Namespace { name: "stored".into(), ..Namespace::default() });
    let namespace = namespace.expect("created");
    let stored: Vec<(String, i64)> = (1..=2_000).map(|number| (format!("key {number}"), number)).collect();
    client.select(namespace.scope());
    client.increment_many(&stored).expect("counted");
    let writers = Writers::start(&cluster);
    let dkc = |cluster: &Cluster, args: &[&str]| run_dkc(cluster.node(0).expect("it runs"), args);

    let key = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&key, cluster.operator_key().to_string()).expect("written");
    let set = |shards| ["cluster", "set", "--min-shards", shards, "--operator-key", key.path().to_str().expect("text")];
    let refused = dkc(&cluster, &set("4000"));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("at most 3072"), "{refused:?}");
    assert!(stdout(&dkc(&cluster, &set("20"))).contains("min-shards          20"));
    await_that("a shard is split", || client.cluster_status().is_ok_and(|status| status.splits > 0));
    let controller = (0..cluster.len()).find(|node| cluster.led_by(*node).contains(&ShardId::META)).unwrap_or(0);
    cluster.kill(controller);
    // Every shard has to agree to this, whichever exist now.
    let other = client.create_namespace(Namespace { name: "cleared".into(), ..Namespace::default() });
    client.clear_namespace(&other.expect("created")).expect("cleared");
    cluster.start_node(controller);

    await_that("there are 24 shards and the meta shard", || {
        client.cluster_status().is_ok_and(|status| status.shards == 25 && is_settled(&status))
    });
    await_that("`dkc status` finds the cluster healthy", || dkc(&cluster, &["status"]).status.success());
    writers.finish();
    let exported = stdout(&dkc(&cluster, &["export", "--namespace", "stored", "-o", "csv"]));
    let expected: BTreeSet<String> = stored.iter().map(|(key, count)| format!("{key},{count}")).collect();
    assert_eq!(exported.lines().map(str::to_owned).collect::<BTreeSet<_>>(), expected);
}
