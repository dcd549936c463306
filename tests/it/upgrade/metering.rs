//! Metered namespaces and the previous release: its servers refuse them, and its clients obey their limits.

use super::{finalize, operate, operate_with};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{assert_refused, older_dkc, stdout};

const CREATE: &str = "namespace create tokens --metered --every 366d --max 100";
const BILL: [&str; 5] = ["user", "create", "biller", "--may", "bill"];

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn older_servers_refuse_metering_and_older_clients_obey_limits() {
    let mut cluster = Cluster::start(Setup { older: true, ..Setup::default() });
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let older = |cluster: &Cluster, line: &str| operate_with(&older_dkc(), cluster, 0, line);
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    for line in ["incr plain", "incr plain --id e"] {
        stdout(&operate(&cluster, 0, line));
    }
    stdout(&older(&cluster, &format!("backup {}", path("before"))));

    // First on the older servers, and then on this version before `finalize`.
    for is_upgraded in [false, true] {
        (0..cluster.len()).filter(|_| is_upgraded).for_each(|node| cluster.change_program(node, false));
        let reason = if is_upgraded { "finalize" } else { "know" };
        assert_refused(&cluster.dkc(&BILL), reason);
        for line in [CREATE, "incr a --also a/b --id e"] {
            assert_refused(&operate(&cluster, 0, line), reason);
        }
        assert_eq!(stdout(&operate(&cluster, 0, "list")), "plain\t2\n");
        assert!(!stdout(&operate(&cluster, 0, "namespace list")).contains("tokens"));
        assert!(!stdout(&cluster.dkc(&["user", "list"])).contains("biller"));
    }
    stdout(&finalize(&cluster, "120"));
    for line in [CREATE, "-n tokens:limits set acme 700", "-n tokens:limits set acme/red 50"] {
        stdout(&operate(&cluster, 0, line));
    }

    // The older client hashes the whole key, so most of these go to another shard's leader first.
    for team in 0..20 {
        assert_eq!(stdout(&older(&cluster, &format!("-n tokens incr acme/{team} 1000"))), "1000\n");
    }
    assert_eq!(stdout(&older(&cluster, "-n tokens incr acme 650")), "650\n");
    for increment in ["acme 51", "acme 51 --max 9999", "acme/red 51", "globex 101"] {
        let output = older(&cluster, &format!("-n tokens incr {increment}"));
        assert_eq!(output.status.code(), Some(4), "{increment}: {output:?}");
    }
    std::fs::write(path("rows.csv"), "acme/red,51\n").unwrap();
    assert!(!older(&cluster, &format!("-n tokens import {}", path("rows.csv"))).status.success());
    let usage = stdout(&operate(&cluster, 0, "-n tokens usage"));
    assert!(usage.starts_with("acme\t650\t0\t700\nacme/red\t0\t0\t50\nacme/0\t1000\t"), "{usage}");

    assert_refused(&older(&cluster, &format!("backup {}", path("after"))), "metered");
    assert_refused(&older(&cluster, &format!("restore {} --missing", path("before"))), "metered");
    stdout(&cluster.dkc(&BILL));
}
