//! `dkc-bench` against a real server: after every kind of load the counts equal what was acknowledged.

use crate::harness::cluster::Cluster;
use crate::harness::operator::SECURE;
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command_of, bench, dkc_bench, run_dkc, stdout};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::thread;

#[test]
fn every_kind_of_load_is_counted_exactly() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2", "--shards", "3"]);
    let run = |args: &[&str]| {
        let common = ["run", "--validate", "--keys", "2000", "--batch", "50", "--json"];
        stdout(&bench(&server, &[&common, args].concat()))
    };
    let loads: [&[&str]; 5] = [
        &["--mix", "increment=6,get=3,top=1", "--connections", "5", "--threads", "2", "--requests", "300"],
        &["--distribution", "latest", "--mix", "increment=1,get=1", "--requests", "200", "--warmup", "0"],
        &["--distribution", "hot:0.01:0.9", "--depth", "64", "--values", "--seconds", "0.1", "--warmup", "0.1"],
        &["--distribution", "zipf:1.2", "--rate", "2000", "--arrivals", "poisson", "--requests", "200"],
        &["--distribution", "sequential", "--connections", "3"],
    ];
    for load in loads {
        let report = run(load);
        assert!(report.contains("\"valid\":true") && report.contains("\"failures\":[]"), "{load:?}: {report}");
    }
    let sequential = run(loads[4]);
    assert!(sequential.contains("\"acknowledged\":2000,"), "each key once: {sequential}");
}

#[test]
fn validation_detects_increments_of_other_clients() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "1"]);
    let args = ["run", "--prefix", "twice", "--keys", "100", "--requests", "10", "--warmup", "0", "--validate"];
    assert!(stdout(&bench(&server, &args)).contains("every count equals what was acknowledged"));
    let second = bench(&server, &args);
    assert_eq!(second.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&second.stdout).contains("NOT VALID"), "{second:?}");
}

#[test]
fn a_team_validates_its_events_although_a_leader_is_killed() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    cluster.login = Some(cluster.credentials("admin.pem"));
    stdout(&cluster.dkc(&["namespace", "create", "ads", "--max", "3"]));
    let team = cluster.save("ads.pem", &cluster.dkc(&["user", "create", "ads", "--may", "count", "-n", "ads"]));

    // All connections go to the leader, so its death ends the run, with events in flight.
    let leader = (0..3).max_by_key(|&node| cluster.led_by(node).len()).expect("there are nodes");
    let mut endpoints = cluster.endpoints();
    endpoints.swap(0, leader);
    let load = "run -n ads --mix event=8,throttle=1,get=1 --keys 2000 --batch 20 --no-spread --warmup 0 \
                --id-ttl 1d --validate --json";
    let patience = TEST_TIMEOUT.as_secs().to_string();
    let mut command = bare_command_of(dkc_bench());
    command.args(load.split(' ')).args(["--seconds", &patience, "--dial-timeout", &patience, "--timeout", &patience]);
    command.args(["--endpoints", &endpoints.join(",")]).arg("--credentials").arg(team);
    let run = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("dkc-bench runs");

    let mut admin = cluster.admin();
    let ads = admin.namespace("ads").expect("created");
    admin.select(ads.scope());
    await_that("keys reach their bound", || admin.top_k(100).expect("read").counts.get(99) >= Some(&3));
    cluster.kill(leader);

    let output = run.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(1), "connections broke: {output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let validation = &report["validation"];
    assert!(validation["valid"] == true && validation["unknown"] == 0, "{output:?}");
    assert!(validation["resent"].as_u64() > Some(0), "{validation}");
}

#[test]
fn comparison_measures_the_raw_machine_and_needs_no_redis() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "1"]);
    let disk = folder.path().to_str().expect("a plain path");
    let args = ["compare", "--seconds", "3", "--rounds", "1", "--dir", disk, "--replicas", "3"];
    let report = stdout(&bench(&server, &args));
    let floors = ["dkc / (write + echo)", "library / (write + echo)", "dkc / copied write", "dkc / bare loop"];
    assert!(floors.iter().all(|floor| report.contains(floor)) && !report.contains("redis"), "{report}");
}

#[test]
fn comparison_loads_another_server_in_turns() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [server, other] = folders.each_ref().map(|folder| Server::start(folder.path(), &["--stores", "1"]));
    let (disk, address) = (folders[0].path().to_str().expect("a plain path"), other.address.as_str());
    let args =
        ["compare", "--seconds", "1.5", "--rounds", "1", "--dir", disk, "--loads", "batches", "--other", address];
    let report = stdout(&bench(&server, &args));
    assert!(report.contains("rate, dkc / other") && !report.contains("depth 1,"), "{report}");
    assert_eq!(stdout(&run_dkc(&other, &["top", "-k", "1"])).lines().count(), 1, "it has counted");
}

/// Runs a command of `dkc-bench` that needs no running server, in a folder. Returns what it prints.
fn bench_in(folder: &Path, args: &str) -> String {
    stdout(&bare_command_of(dkc_bench()).args(args.split(' ')).current_dir(folder).output().expect("dkc-bench runs"))
}

#[test]
fn the_top_ten_are_compared_and_drawn_and_their_set_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &["--stores", "1"]);
    let (disk, saved) = (folder.path().to_str().expect("a plain path"), folder.path().join("top.json"));
    let load = ["compare", "--loads", "top", "--keys", "30", "--connections", "2", "--seconds", "0.3", "--rounds", "1"];
    let table = stdout(&bench(&server, &[&load[..], &["--dir", disk, "--save", saved.to_str().unwrap()]].concat()));
    assert!(table.contains("connections 2, top ten by ZREVRANGE"), "{table}");
    assert!(!stdout(&run_dkc(&server, &["namespace", "list"])).contains("bench-"));
    bench_in(folder.path(), "report top.json -o top.svg");
    let chart = fs::read_to_string(folder.path().join("top.svg")).unwrap();
    assert!(chart.starts_with("<svg") && chart.contains("Top ten by ZREVRANGE, 2 connections"), "{chart}");
}

/// Starts a proxy that closes a connection when it sends `DEL`. Returns its address.
fn start_proxy_without_del(server: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let forward = |mut client: &TcpStream, mut server: &TcpStream| {
        let mut bytes = [0; 4_096];
        while let Ok(count @ 1..) = client.read(&mut bytes)
            && !bytes[..count].starts_with(b"*2\r\n$3\r\nDEL")
            && server.write_all(&bytes[..count]).is_ok()
        {}
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&server).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || forward(&client, &server));
        }
    });
    address
}

#[test]
fn a_comparison_is_printed_although_its_clean_up_fails() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &["--stores", "1"]);
    let peer = start_proxy_without_del(server.address.clone());
    let load = ["compare", "--loads", "top", "--keys", "30", "--connections", "2", "--seconds", "0.6", "--rounds", "1"];
    let output = bench(&server, &[&load[..], &["--dir", folder.path().to_str().unwrap(), "--redis", &peer]].concat());
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot delete the sorted set bench-"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("top ten by ZREVRANGE"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn the_memory_benchmark_verifies_the_total_after_a_kill_and_leaves_no_data() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("keys"), "a\nb\n\na\n").unwrap();
    let args =
        "memory --file keys --layouts uncompressed --restart --save memory.json -- --stores 1 --wal-segment 16MiB";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("keys: 2 keys of 1.0 bytes; the total of 3 is verified"), "{table}");
    assert!(table.contains("dkc after kill -9") && table.contains("dkc, uncompressed after kill -9"), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    bench_in(folder.path(), "report memory.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("keys: 2 keys of 1.0 bytes"));
}

#[test]
fn the_benchmark_of_large_tables_compares_two_builds_and_leaves_no_data() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(dkc_bench().parent().unwrap(), folder.path().join("build")).unwrap();
    let sizes = "--keys 1500 --singles 10 --rounds 1";
    let args = format!("large build build {sizes} --save large.json -- --stores 1 --wal-segment 16MiB");
    let table = bench_in(folder.path(), &args);
    assert!(table.contains("1,500 keys; the totals are verified") && table.contains("B to A"), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    bench_in(folder.path(), "report large.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("start and first TopK(100)"));
}

#[test]
fn the_events_benchmark_verifies_the_counts_and_leaves_no_data() {
    let folder = tempfile::tempdir().unwrap();
    let args =
        "events --events 2500 --keys 7 --contestants dkc,dkc-redis --save e.json -- --stores 1 --wal-segment 16MiB";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("2,500 events in batches of 1,000; keys: 7"), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    bench_in(folder.path(), "report e.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("dkc, DKC.INCR"));
}
