//! With default settings, no ordinary command or surrounding loses a count. These tests use only the programs, so
//! they also run against an [earlier release](crate::harness::server::tests_older_server).

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};

use dkc::client::blocking::Client;
use rustix::fs::{FlockOperation, Mode, flock, mkfifoat};

use crate::harness::cluster::Cluster;
use crate::harness::process::Process;
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{
    ReservedAddress, Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, command, faketime, run_dkc,
    shift_clock, stdout,
};
use crate::resizing::grow::is_settled;

fn start() -> (tempfile::TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    (folder, server)
}

fn dkc(server: &Server, line: &str) -> Output {
    run_dkc(server, &Vec::from_iter(line.split(' ')))
}

/// A batch with keys of every shard.
fn many_keys() -> Vec<(String, i64)> {
    (0..200).map(|number| (format!("key-{number}"), 1)).collect()
}

fn assert_all_counted_once(client: &mut Client) {
    let keys = Vec::from_iter(many_keys().into_iter().map(|(key, _)| key));
    assert_eq!(client.get(&keys), Ok(vec![Some(1); keys.len()]));
}

#[test]
fn del_clears_an_operators_namespace_and_drops_a_sorted_set() {
    let (_folder, server) = start();
    let mut redis = RedisClient::connect(&server.address);
    stdout(&dkc(&server, "namespace create shop"));
    stdout(&dkc(&server, "-n shop incr tea 5"));
    redis.ask("ZINCRBY board 1 kim");

    assert_eq!(redis.ask("DEL shop board"), ":2");
    assert_eq!(stdout(&dkc(&server, "-n shop incr tea 1")), "1\n");
    assert!(!stdout(&dkc(&server, "namespace list")).contains("board"));
}

#[test]
fn a_new_rate_refills_an_empty_bucket_at_that_rate() {
    let (_folder, server) = start();
    let take = |rate: &str| dkc(&server, &format!("throttle api --burst 3 --rate {rate}")).status.code();
    assert_eq!([(); 4].map(|()| take("1/1h")), [0, 0, 0, 4].map(Some));
    await_that("the bucket has a token", || take("100/1s") == Some(0));
}

#[test]
fn a_capped_increment_keeps_a_count_above_a_lowered_maximum() {
    let (_folder, server) = start();
    for line in ["namespace create usage", "-n usage incr above 600", "namespace set usage --max 100"] {
        stdout(&dkc(&server, line));
    }
    assert_eq!(stdout(&dkc(&server, "-n usage incr below 500 --saturate")), "100\n");
    assert_eq!(stdout(&dkc(&server, "-n usage incr above 5 --saturate")), "600\n");
}

#[test]
fn a_refusal_at_the_maximum_says_if_no_window_will_end() {
    let (_folder, server) = start();
    let refusal = |key: &str| {
        let output = dkc(&server, &format!("incr {key} 1 --max 100 --ttl 1h"));
        assert_eq!(output.status.code(), Some(4), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    stdout(&dkc(&server, "incr window 100 --ttl 1h"));
    assert!(refusal("window").contains("it expires in"));
    stdout(&dkc(&server, "incr total 500"));
    assert!(refusal("total").contains("the key has no TTL"));
}

#[test]
fn integers_are_spelled_as_redis_requires() {
    let (_folder, server) = start();
    let mut redis = RedisClient::connect(&server.address);
    assert_eq!(redis.ask("INCRBY k 10"), ":10");
    for number in ["01", "00", "-0"] {
        assert_eq!(redis.ask(&format!("INCRBY k {number}")), "-ERR value is not an integer or out of range");
    }
}

#[test]
fn a_single_server_that_ran_with_a_wrong_clock_still_has_its_counts() {
    let library = match faketime() {
        Ok(library) => library,
        Err(advice) => return dkc_testkit::skip(advice),
    };
    let (folder, server) = start();
    stdout(&dkc(&server, "incr quota 7 --ttl 1h"));
    assert!(server.terminate().success());

    let mut ahead = command(folder.path());
    shift_clock(&mut ahead, library, 400.0 * 86_400.0);
    let server = Server::await_ready(&mut ahead);
    assert!(!stdout(&dkc(&server, "top")).contains("quota"));
    assert!(server.terminate().success());

    assert_eq!(stdout(&dkc(&Server::start(folder.path(), &[]), "top")), "quota\t7\n");
}

#[test]
fn a_server_that_has_grown_to_three_nodes_survives_the_loss_of_the_first() {
    let mut cluster = Cluster::start_single(2);
    cluster.open_to_others();
    let mut client = cluster.client(TEST_TIMEOUT);
    client.increment_many(&many_keys()).expect("counted");
    (0..2).for_each(|_| _ = cluster.join(0, None));
    await_that("every node has a replica of each shard", || {
        let status = client.cluster_status().expect("it answers");
        is_settled(&status) && status.nodes.iter().filter(|node| node.replicas == status.shards).count() == 3
    });

    cluster.kill(0);
    assert_all_counted_once(&mut cluster.client(TEST_TIMEOUT));
}

#[test]
fn four_nodes_on_three_hosts_survive_the_loss_of_the_shared_host() {
    // Hosts are told apart by name, and these names all resolve to 127.0.0.1.
    let hosts = ["127.1", "127.1", "127.0.1", "0x7f.1"];
    let folder = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| hosts.map(|_| ReservedAddress::for_stores(1)));
    let [clients, peers] = ports.each_ref().map(|ports| {
        Vec::from_iter(hosts.iter().zip(ports).map(|(host, port)| format!("{host}:{}", port.address.port())))
    });
    let server = |line: String| {
        let mut command = bare_command();
        command.args(line.split(' ')).current_dir(folder.path());
        command
    };
    let run = |line: String| stdout(&server(line).output().expect("it runs"));
    let nodes = format!("--nodes {} --peers {}", clients.join(","), peers.join(","));
    run(format!("new-cluster --cluster-file cluster.toml {nodes} --stores 1 --shards 4"));
    let start = |node: usize| {
        run(format!("format --cluster-file cluster.toml --node {node} --data-dir {node} --wal-segment 16MiB"));
        Server::await_ready(&mut server(format!("--data-dir {node} --insecure --admin-listen 127.0.0.1:0")))
    };
    let mut servers = [1, 2, 3, 4].map(start);

    let mut client = Client::connect(&clients[2..], TEST_TIMEOUT).expect("connected");
    client.increment_many(&many_keys()).expect("counted");
    await_that("the shared host has one replica of each shard", || {
        let status = client.cluster_status().expect("it answers");
        is_settled(&status) && status.nodes[0].replicas + status.nodes[1].replicas == status.shards
    });

    servers[..2].iter_mut().for_each(Server::kill);
    assert_all_counted_once(&mut client);
}

#[test]
fn the_start_timeout_of_systemd_is_extended_while_a_file_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let (notify, data) = (folder.path().join("notify"), folder.path().join("data"));
    let manager = UnixDatagram::bind(&notify).unwrap();
    manager.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert!(Server::start(&data, &[]).terminate().success());
    // Opening a pipe waits for a writer, as for a slow disk.
    let state = data.join("cluster-state.toml");
    fs::remove_file(&state).unwrap();
    mkfifoat(rustix::fs::CWD, &state, Mode::RUSR | Mode::WUSR).unwrap();

    let _server = Process::spawn(command(&data).env("NOTIFY_SOCKET", &notify));
    let mut text = [0; 64];
    manager.recv(&mut text).expect("it says something");
    assert!(text.starts_with(b"EXTEND_TIMEOUT_USEC="));
}

/// Like squashfs, procfs cannot sync a directory.
#[test]
fn the_data_directory_may_be_a_volume_in_a_directory_that_cannot_be_synced() {
    let volume = tempfile::tempdir().unwrap();
    let mounted = |inner: &Command| {
        let mut outer = bare_command_of(Path::new("unshare"));
        outer.args(["--mount", "sh", "-c", r#"mount --bind "$0" /proc/driver && exec "$@""#]);
        outer.arg(volume.path()).arg(inner.get_program()).args(inner.get_args());
        outer
    };
    if !mounted(&Command::new("true")).status().is_ok_and(|status| status.success()) {
        return dkc_testkit::skip("this needs root and unshare");
    }
    for count in ["1\n", "2\n"] {
        let server = Server::await_ready(mounted(&command(Path::new("/proc/driver"))).arg("--stores=1"));
        assert_eq!(stdout(&dkc(&server, "incr tea")), count);
    }
}

/// NFS gives an exclusive lock only to a descriptor that is open for writing.
#[test]
fn verifying_takes_a_shared_lock_which_a_server_excludes() {
    let (folder, server) = start();
    let verify = || bare_command().arg("--verify").arg("--data-dir").arg(folder.path()).output().expect("it runs");
    assert!(!verify().status.success());
    assert!(server.terminate().success());

    let reader = File::open(folder.path().join("LOCK")).unwrap();
    flock(&reader, FlockOperation::LockShared).unwrap();
    stdout(&verify());
}
