//! What a server still does without the cluster's time, without disk space, and without its files.

use std::time::Duration;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::faulty_disk::{Fault, FaultyDisk};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, command, faketime, run_dkc, shift_clock, stdout};

const LASTING_KEYS: i64 = 500;

#[test]
fn without_the_clusters_time_only_keys_with_a_ttl_are_refused() {
    let library = match faketime() {
        Ok(library) => library,
        Err(advice) => return dkc_testkit::skip(advice),
    };
    let mut cluster = Cluster::start(Setup::default());
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    for number in 0..60 {
        await_that("the key is set", || redis.ask(&format!("SET ttl{number} 1 EX 3600")) == "+OK");
    }
    (0..3).for_each(|node| cluster.kill(node));
    cluster.wrong_clocks.insert(1, (library, 3.0));
    (0..2).for_each(|node| cluster.start_node(node));
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    for number in 0..20 {
        await_that("the key is set", || redis.ask(&format!("SET plain{number} 41")) == "+OK");
        assert_eq!(redis.ask(&format!("INCR plain{number}")), ":42");
        assert_eq!(redis.ask(&format!("GET plain{number}")), "$2 42");
    }
    let script = array(["EVAL", "return redis.call('INCRBY', KEYS[1], 2)", "1", "plain0"]);
    let replies = redis.pipeline(&[array(["MULTI"]), array(["INCR", "plain0"]), array(["EXEC"]), script]);
    assert_eq!(replies[2..], ["*1 :43", ":45"]);
    let native = run_dkc(cluster.node(0).unwrap(), &["--timeout=6", "incr", "ttl0"]);
    for error in [String::from_utf8_lossy(&native.stderr).into_owned(), redis.ask("INCR ttl0")] {
        assert!(error.contains("clocks must agree"), "{error}");
    }
}

/// Sets keys without a TTL, and keys that expire one after another for as long as a test may take.
fn set_keys(server: &Server) {
    let lasting = (0..LASTING_KEYS).map(|number| format!("SET lasting{number} {number}\r\n"));
    let expiring = (1..TEST_TIMEOUT.as_millis()).step_by(20).map(|millis| format!("SET ttl{millis} 1 PX {millis}\r\n"));
    let commands: Vec<Vec<u8>> = lasting.chain(expiring).map(String::into_bytes).collect();
    assert!(RedisClient::connect(&server.address).pipeline(&commands).iter().all(|reply| reply == "+OK"));
}

/// Waits until the server cannot delete due keys. Then it must refuse writes, and exports and backups must have all counts.
fn assert_counts_can_be_saved(server: &Server) {
    let mut redis = RedisClient::connect(&server.address);
    // Due keys have the count 1. They are in a long TopK, which must wait for their deletion, but not in a short one.
    await_that("sweeps are refused", || redis.ask("DKC.TOP 10000").starts_with("-MISCONF"));
    let highest = redis.ask("DKC.TOP 1");
    assert!(highest.starts_with('*'), "{highest}");
    assert!(redis.ask("INCR lasting7").starts_with("-MISCONF"));
    assert_eq!(redis.ask("GET lasting7"), "$1 7");
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name).display().to_string();
    stdout(&run_dkc(server, &["export", "--all", &path("export")]));
    stdout(&run_dkc(server, &["backup", &path("backup")]));
    let restored = Server::start(&folder.path().join("data"), &[]);
    stdout(&run_dkc(&restored, &["restore", &path("backup")]));
    for server in [server, &restored] {
        let export = stdout(&run_dkc(server, &["-o", "csv", "export"]));
        let has = |number| export.contains(&format!("lasting{number},{number}\n"));
        assert!((0..LASTING_KEYS).all(has), "{export}");
    }
}

#[test]
fn backup_and_export_work_on_a_full_disk_while_keys_expire() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = FaultyDisk::mount(folder.path()) else { return };
    // With one store, one full log makes the whole server refuse writes.
    let server =
        Server::await_ready(command(&disk.data_dir()).env("DKC_KEEP_LOG", "true").args(["--stores=1", "--shards=2"]));
    set_keys(&server);
    let mut redis = RedisClient::connect(&server.address);
    let filler = vec![array(["INCR", &"x".repeat(1_000)]); 1_000];
    redis.pipeline(&filler);
    disk.set(Fault::Full);
    await_that("the log is full", || redis.pipeline(&filler).iter().any(|reply| reply.starts_with("-MISCONF")));
    assert_counts_can_be_saved(&server);
}

#[test]
#[ignore = "fills the logs of two nodes"]
fn two_full_disks_of_three_are_named_by_the_list_of_nodes_and_not_mistaken_for_stopped_nodes() {
    // With one store, one full log makes the whole node refuse writes.
    let cluster = Cluster::start(Setup { stores: 1, faulty_disks: 2, ..Setup::default() });
    let [Some(first), Some(second)] = [0, 1].map(|node| cluster.disk(node)) else { return };
    let filler: Vec<_> = (0..900).map(|key| (format!("{key:01000}"), 1)).collect();
    cluster.client(TEST_TIMEOUT).increment_many(&filler).expect("the disks have room");
    cluster.await_agreement();
    [first, second].iter().for_each(|disk| disk.set(Fault::Full));

    let mut client = cluster.client(Duration::from_secs(5));
    await_that("the logs are full", || {
        let error = client.increment_many(&filler).err().map(|error| error.to_string());
        assert!(error.as_ref().is_none_or(|error| !error.contains("is running")), "{error:?}");
        error.is_some() && cluster.is_disk_full(0) && cluster.is_disk_full(1)
    });
    await_that("the list names both disks", || {
        let list = run_dkc(cluster.servers()[2], &["node", "list"]);
        String::from_utf8_lossy(&list.stdout).matches("WARNING: Nodes 1 and 2: the disk is full").count() == 1
    });
}

#[test]
fn a_server_whose_files_are_deleted_stays_up_for_backups() {
    let folder = tempfile::tempdir().unwrap();
    // With one store, one lost directory makes the whole server read-only.
    let server = Server::start(folder.path(), &["--stores=1", "--shards=2", "--scrub-every=100ms"]);
    set_keys(&server);
    // A repair may create a file meanwhile.
    await_that("the files are deleted", || std::fs::remove_dir_all(folder.path().join("store-000")).is_ok());
    await_that("the server warns", || server.log().contains("is read-only"));
    assert_counts_can_be_saved(&server);
}

#[test]
fn a_single_server_that_starts_with_a_wrong_clock_deletes_nothing_until_its_time_is_accepted() {
    let library = match faketime() {
        Ok(library) => library,
        Err(advice) => return dkc_testkit::skip(advice),
    };
    let folder = tempfile::tempdir().unwrap();
    let start = |days_ahead: f64| {
        let mut command = command(folder.path());
        shift_clock(&mut command, library, days_ahead * 86_400.0);
        Server::await_ready(&mut command)
    };
    let dkc = |server: &Server, line: &str| stdout(&run_dkc(server, &Vec::from_iter(line.split(' '))));
    let has_quota = |server: &Server| dkc(server, "top").contains("quota");
    let saved = || std::fs::read_to_string(folder.path().join("clock.toml")).unwrap_or_default();

    let server = start(0.0);
    dkc(&server, "incr quota 7 --ttl 1h");
    await_that("the time is saved", || saved().contains("holds = []"));
    drop(server);

    // The second start has only the saved jump.
    for _ in 0..2 {
        let server = start(400.0);
        assert!(!has_quota(&server));
        await_that("the jump is saved", || saved().contains("holds = [["));
    }
    assert!(has_quota(&start(0.0)));

    let server = start(400.0);
    dkc(&server, "cluster accept-time");
    assert!(!has_quota(&server));
    drop(server);
    assert!(!has_quota(&start(0.0)));
}
