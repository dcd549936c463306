//! A namespace in one shard, and the `dkc` of the previous release, which hashes its keys as those of any other.

use super::{finalize, operate, operate_with};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{assert_refused, older_dkc, stdout};

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn an_older_client_counts_ranks_and_lists_but_cannot_back_up_or_restore() {
    let mut cluster = Cluster::start(Setup { older: true, shards: 6, ..Setup::default() });
    let [early, late, input] = ["early", "late", "input"].map(|name| cluster.path(name).display().to_string());
    stdout(&operate_with(&older_dkc(), &cluster, 0, &format!("backup {early}")));

    // Neither an older server nor one before `finalize` creates a spread namespace instead.
    let creations = ["namespace create board --one-shard", "namespace create monthly --one-shard --every month"];
    for creation in creations {
        assert_refused(&operate(&cluster, 0, creation), "upgrade");
    }
    (0..cluster.len()).for_each(|node| cluster.change_program(node, false));
    for creation in creations {
        assert_refused(&operate(&cluster, 0, creation), "finalize");
    }
    stdout(&finalize(&cluster, "120"));
    for creation in creations.into_iter().chain(["namespace create spread"]) {
        stdout(&operate(&cluster, 0, creation));
    }

    let older = |line: &str| operate_with(&older_dkc(), &cluster, 1, line);
    std::fs::write(&input, String::from_iter((0..3_000).map(|line| format!("p{}\n", line * line % 701)))).unwrap();
    assert_eq!(stdout(&older("namespace list")).lines().count(), 3);
    stdout(&older("namespace create board"));
    let count = format!("count {input}");
    for line in [
        &count,
        "incr ann 7",
        "incr ann 2 --id 1",
        "incr ann 2 --id 1",
        "delete p1",
        "get ann p4 p1",
        "top",
        "top --offset 300",
        "rank ann",
        "rank p4 --around 3",
        "list",
        "list --prefix p1",
    ] {
        let [expected, found] = ["spread", "board"].map(|name| {
            let mut lines = Vec::from_iter(stdout(&older(&format!("-n {name} {line}"))).lines().map(str::to_owned));
            if line.starts_with("list") {
                lines.sort();
            }
            lines
        });
        assert_eq!(found, expected, "{line}");
    }
    assert_eq!(stdout(&older("-n board get ann")), stdout(&operate(&cluster, 0, "-n board get ann")));
    assert!(stdout(&older("-n board list")).lines().count() > 300);

    assert_refused(&older(&format!("backup {late}")), "upgrade dkc");
    assert_refused(&older(&format!("restore {early} --missing")), "upgrade dkc");
}
