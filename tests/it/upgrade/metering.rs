//! Metered namespaces and the previous release: its data and its clients keep working, until its `dkc` could lose data
//! in a backup.

use super::{assert_quotas_work, finalize, operate, operate_with};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::process::has_failed;
use crate::harness::server::{assert_refused, await_that, dkc, older_dkc, stdout};

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn both_clients_meter_and_back_up_during_an_upgrade_and_only_the_new_one_backs_up_after_it() {
    let mut cluster = Cluster::start(Setup { older: true, ..Setup::default() });
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (older, newer) = (older_dkc(), dkc().to_owned());
    for line in [
        "namespace create tokens --metered --every 366d --max 100",
        "-n tokens:limits set acme 700",
        "-n tokens:limits set acme/red 300",
    ] {
        stdout(&operate_with(&older, &cluster, 0, line));
    }

    // On the older servers, on this version before `finalize`, and after it.
    let (now, mut count) = (jiff::Timestamp::now().strftime("%FT%TZ").to_string(), 0);
    for stage in 0..3 {
        match stage {
            1 => (0..cluster.len()).for_each(|node| cluster.change_program(node, false)),
            2 => _ = stdout(&finalize(&cluster, "120")),
            _ => {}
        }
        for program in [&older, &newer] {
            let run = |line: &str| operate_with(program, &cluster, 0, line);
            let call = |line: &str| run(&format!("-n tokens --at {now} {line} --also acme/red"));
            assert_refused(&call(&format!("reserve acme 301 --ttl 1h --id large-{count}")), "acme/red");
            stdout(&call(&format!("reserve acme 90 --ttl 1h --id {count}")));
            assert_eq!(stdout(&call(&format!("settle acme 10 --id {count}"))), format!("{}\n", count + 10));
            count += 10;

            let backup = run(&format!("backup {}", path(&count.to_string())));
            if stage == 2 && *program == older {
                assert_refused(&backup, "upgrade dkc");
                assert_refused(&run(&format!("restore {} --missing", path("10"))), "upgrade dkc");
            } else {
                stdout(&backup);
            }
        }
    }
    assert_eq!(
        stdout(&operate_with(&older, &cluster, 0, "-n tokens usage")),
        "acme/red\t60\t0\t300\nacme\t60\t0\t700\n"
    );
}

#[test]
#[ignore = "it needs the programs of an older version: cargo xtask upgrade"]
fn the_older_dkc_finishes_its_interrupted_restore_on_upgraded_nodes() {
    let [from, mut to] = [(); 2].map(|()| Cluster::start(Setup { older: true, ..Setup::default() }));
    let (older, now) = (older_dkc(), jiff::Timestamp::now().strftime("%FT%TZ").to_string());
    let event = format!("-n tokens --at {now} incr acme 30 --also acme/red --id 1");
    for line in [
        "namespace create tokens --metered --every 366d --max 100",
        "-n tokens:limits set acme 700",
        &event,
        "incr early 4",
        "namespace create full",
        "-n full incr late 5",
        &format!("backup {}", from.path("backup").display()),
    ] {
        stdout(&operate_with(&older, &from, 0, line));
    }

    // The quota of `full` interrupts the restore after it has added other counts.
    assert_quotas_work(&to);
    let restore = format!("restore {} --add", from.path("backup").display());
    let read = |cluster: &Cluster, line: &str| stdout(&operate(cluster, 0, line));
    await_that("the restore is interrupted", || {
        let interrupted = operate_with(&older, &to, 0, &format!("--timeout 2 {restore}"));
        assert!(has_failed(&interrupted));
        String::from_utf8_lossy(&interrupted.stderr).contains("quota")
    });
    assert_eq!([read(&to, "get early"), read(&to, "-n full get late")], ["4\n", "0\n"]);

    (0..to.len()).for_each(|node| to.change_program(node, false));
    read(&to, "cluster set --memory-quota full=1GiB");
    stdout(&operate_with(&older, &to, 0, &restore));
    stdout(&finalize(&to, "120"));
    read(&to, &event);
    assert_eq!([read(&to, "get early"), read(&to, "-n full get late")], ["4\n", "5\n"]);
    assert_eq!(read(&to, "-n tokens usage"), read(&from, "-n tokens usage"));
}
