//! `dkc-bench` against a real server: after every kind of load the counts equal what was acknowledged.

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::{SECURE, failure};
use crate::harness::server::{
    Server, TEST_TIMEOUT, await_that, bare_command, bare_command_of, bench, dkc_bench, run_dkc, stdout,
};
use dkc::types::ids::ShardId;
use dkc::types::status::StoreStatus;
use serde_json::{Value, json};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, mpsc};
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
    let server = Server::start(folder.path(), &[]);
    let args = ["run", "--prefix", "twice", "--keys", "100", "--requests", "10", "--warmup", "0", "--validate"];
    assert!(stdout(&bench(&server, &args)).contains("every count equals what was acknowledged"));
    let second = bench(&server, &args);
    assert_eq!(second.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&second.stdout).contains("NOT VALID"), "{second:?}");
}

/// Starts a proxy to the first node that accepts a connection. It drops the replies of one connection after
/// `REPLY_BYTES`, so a closed loop stops there with requests in flight. Returns its address, and then that connection.
fn start_stalling_proxy(nodes: Vec<String>) -> (String, mpsc::Receiver<TcpStream>) {
    const REPLY_BYTES: u64 = 32 << 10;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, stalled) = mpsc::channel();
    let sender = Arc::new(Mutex::new(Some(sender)));
    let reply = move |mut node: &TcpStream, mut client: &TcpStream| {
        let is_long = io::copy(&mut node.take(REPLY_BYTES), &mut client)? == REPLY_BYTES;
        if let Some(sender) = sender.lock().unwrap().take_if(|_| is_long) {
            sender.send(client.try_clone()?).expect("the test waits");
            return Ok(());
        }
        io::copy(&mut node, &mut client).and(client.shutdown(Shutdown::Both))
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Some(node) = nodes.iter().find_map(|node| TcpStream::connect(node).ok()) else { continue };
            [&client, &node].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
            let (mut from, mut to, reply) = (client.try_clone().unwrap(), node.try_clone().unwrap(), reply.clone());
            thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
            thread::spawn(move || reply(&node, &client));
        }
    });
    (address, stalled)
}

/// `dkc-bench` with the arguments in `line`, and with timeouts for a busy machine.
fn patient_bench(line: &str, endpoint: &str) -> Command {
    let patience = TEST_TIMEOUT.as_secs().to_string();
    let mut command = bare_command_of(dkc_bench());
    command.args(line.split(' ')).args(["--endpoints", endpoint, "--dial-timeout", &patience, "--timeout", &patience]);
    command
}

#[test]
fn a_team_validates_its_events_although_a_leader_is_killed() {
    let mut cluster = Cluster::with_admin(3, SECURE);
    cluster.login = Some(cluster.credentials("admin.pem"));
    stdout(&cluster.dkc(&["namespace", "create", "ads", "--max", "3"]));
    let team = cluster.save("ads.pem", &cluster.dkc(&["user", "create", "ads", "--may", "count", "-n", "ads"]));

    // The run cannot end before the kill, because it waits for replies that the proxy drops.
    let (proxy, stalled) = start_stalling_proxy(cluster.endpoints());
    let load = "run -n ads --mix event=8,throttle=1,get=1 --keys 2000 --batch 20 --no-spread --connections 1 --depth 16 \
                --warmup 0 --requests 600 --id-ttl 1d --validate --json";
    let run = patient_bench(load, &proxy).arg("--credentials").arg(team).spawn().expect("dkc-bench runs");
    let connection = stalled.recv_timeout(TEST_TIMEOUT).expect("the run gets replies");
    let mut leader = None;
    await_that("a node leads a shard", || {
        leader = (0..3).find(|&node| !cluster.led_by(node).is_empty());
        leader.is_some()
    });
    cluster.kill(leader.expect("awaited"));
    connection.shutdown(Shutdown::Both).expect("connected");

    let output = run.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(1), "a connection broke: {output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let validation = &report["validation"];
    assert!(validation["valid"] == true && validation["unknown"] == 0, "{output:?}");
    assert!(validation["resent"].as_u64() > Some(0), "{validation}");
    assert!(
        report["generator"]["requests_sent"] == 600 && report["total"]["over_limit"].as_u64() > Some(0),
        "{report}"
    );
    assert!(report["outages"][0]["end_seconds"].is_number(), "it went on: {report}");
    let measured = ["nodes", "replication_factor", "tls"].map(|name| &report["cluster"][name]);
    assert_eq!(json!(measured), json!([3, 3, true]));
}

/// Runs `dkc-bench` on three nodes whose stores lead one shard each.
fn assert_that_runs_reach_the_whole_cluster(stores: u16) {
    let shards = 3 * u32::from(stores);
    let cluster = Cluster::start(Setup { stores, shards, ..Setup::default() });
    let leaders = || {
        let stores = cluster.statuses().into_iter().flat_map(|status| status.stores);
        let led = |store: StoreStatus| {
            store.shards.into_iter().find(|replica| replica.role == "leader" && replica.shard != ShardId::META)
        };
        stores.filter_map(led).collect::<Vec<_>>()
    };
    let await_shards_with_keys = |count: u32| {
        await_that("each store leads a shard, and enough of them have keys", || {
            let leaders = leaders();
            let with_keys = leaders.iter().filter(|leader| leader.keys > 0).count();
            (leaders.len(), with_keys) == (shards as usize, count as usize)
        });
    };
    let run = |flags: &str| {
        let line = format!("run --keys 2000 --batch 5 --warmup 0 --depth 1 --requests 48 --validate --json {flags}");
        let output = patient_bench(line.trim_end(), &cluster.endpoints()[0]).output().expect("dkc-bench runs");
        let report: Value = serde_json::from_str(&stdout(&output)).expect("JSON");
        let reached = ["connected_nodes", "connected_stores", "loaded_shards"].map(|name| &report["cluster"][name]);
        (json!(reached), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    await_shards_with_keys(0);

    let (reached, said) = run("--route --connections 4");
    assert!(said.contains(&format!("--route loads only 4 of {shards} shards")), "{said}");
    assert_eq!(reached, json!([3, 4, 4]));
    await_shards_with_keys(4);

    let (reached, said) = run("--route");
    assert_eq!((reached, said.contains("loads only")), (json!([3, shards, shards]), false), "{said}");
    await_shards_with_keys(shards);

    assert_eq!(run("").0, json!([3, 4, shards]));
}

#[test]
fn runs_spread_over_all_nodes_and_routed_runs_write_to_all_shards() {
    assert_that_runs_reach_the_whole_cluster(2);
}

#[test]
#[ignore = "it starts 24 stores, with over 1 GiB of log files"]
fn runs_spread_over_all_nodes_and_routed_runs_write_to_all_shards_at_full_size() {
    assert_that_runs_reach_the_whole_cluster(8);
}

#[test]
fn comparison_measures_the_raw_machine_and_needs_no_redis() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[]);
    let disk = folder.path().to_str().expect("a plain path");
    let args = ["compare", "--fresh", "--seconds", "3", "--rounds", "1", "--dir", disk, "--replicas", "3"];
    let report = stdout(&bench(&server, &args));
    let floors = ["dkc / (write + echo)", "library / (write + echo)", "dkc / copied write", "dkc / bare loop"];
    assert!(floors.iter().all(|floor| report.contains(floor)) && !report.contains("redis"), "{report}");
}

#[test]
fn comparison_loads_another_server_in_turns() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [server, other] = folders.each_ref().map(|folder| Server::start(folder.path(), &[]));
    let (disk, address) = (folders[0].path().to_str().expect("a plain path"), other.address.as_str());
    let args = ["compare", "--fresh", "--seconds", "1.5", "--rounds", "1"];
    let args = [&args[..], &["--dir", disk, "--loads", "batches", "--other", address]].concat();
    let report = stdout(&bench(&server, &args));
    assert!(report.contains("rate, dkc / other") && !report.contains("depth 1,"), "{report}");
    assert_eq!(stdout(&run_dkc(&other, &["top", "-k", "1"])).lines().count(), 1, "it has counted");
}

#[test]
fn a_comparison_first_wraps_the_log_and_that_leaves_no_keys() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--checkpoint-log", "16MiB"]);
    let load = ["compare", "--loads", "batches", "--values", "--keys", "1", "--seconds", "0.2", "--rounds", "1"];
    let report = stdout(&bench(&server, &[&load[..], &["--dir", folder.path().to_str().unwrap()]].concat()));
    assert!(report.contains("state of dkc: steady state"), "{report}");

    let files = fs::read_dir(folder.path().join("store-000/wal")).unwrap().flatten();
    let oldest = files.filter_map(|file| dkc::wal::parse_segment_file_name(file.file_name().to_str()?)).min();
    assert!(oldest.expect("the log has files").0 > 1, "the first segment is gone");
    assert_eq!(stdout(&run_dkc(&server, &["top"])).lines().count(), 1, "only the key of the load");
}

/// Runs a command of `dkc-bench` that needs no running server, in a folder. Returns what it prints.
fn bench_in(folder: &Path, args: &str) -> String {
    stdout(&bare_command_of(dkc_bench()).args(args.split(' ')).current_dir(folder).output().expect("dkc-bench runs"))
}

#[test]
fn a_comparison_and_its_chart_name_the_steal_time_and_whether_all_replies_have_counts() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &[]);
    let compare =
        format!("compare --fresh --loads batches --batch 8 --seconds 0.5 --rounds 1 --endpoints {}", server.address);

    for (flag, has_values) in [("", false), (" --values", true)] {
        let text = bench_in(folder.path(), &format!("{compare} --save saved.json{flag}"));
        bench_in(folder.path(), "report saved.json -o chart.svg");
        for report in [text, std::fs::read_to_string(folder.path().join("chart.svg")).unwrap()] {
            assert!(report.to_lowercase().contains("steal time"), "{report}");
            assert!(report.contains("freshly started"), "{report}");
            assert_eq!(report.contains("all servers reply with the new counts"), has_values, "{report}");
            assert_eq!(report.contains("dkc, values"), !has_values, "{report}");
        }
    }
}

#[test]
fn the_top_ten_are_compared_and_drawn_and_their_set_is_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(&folder.path().join("data"), &[]);
    let (disk, saved) = (folder.path().to_str().expect("a plain path"), folder.path().join("top.json"));
    let load: Vec<_> =
        "compare --fresh --loads top --keys 30 --connections 2 --seconds 0.3 --rounds 1".split(' ').collect();
    let table = stdout(&bench(&server, &[&load[..], &["--dir", disk, "--save", saved.to_str().unwrap()]].concat()));
    assert!(table.contains("connections 2, top ten by ZREVRANGE"), "{table}");
    assert!(!stdout(&run_dkc(&server, &["namespace", "list"])).contains("bench-"));
    bench_in(folder.path(), "report top.json -o top.svg");
    let chart = fs::read_to_string(folder.path().join("top.svg")).unwrap();
    assert!(chart.starts_with("<svg") && chart.contains("Top ten by ZREVRANGE, 2 connections"), "{chart}");
}

#[test]
fn commands_are_measured_with_correct_replies_and_drawn() {
    let folder = tempfile::tempdir().unwrap();
    let cases = "rank,deep-rank,rank-with-writes,deep-range,ties,prefix,prefix-small,pipeline,series,submit-and-rank,\
                 submit-and-size,adjacent-pages,deep-pages,friend-ranks,unchanged-scores,around,shared-rank,\
                 score-range,capped-board,bottom,limiter,many-tops,many-sets,top-of-periods";
    let flags = "--fresh --keys 1000 --rounds 1 --turn-millis 10 --save saved.json -- --wal-segment 16MiB";
    let table = bench_in(folder.path(), &format!("commands --cases {cases} {flags}"));
    bench_in(folder.path(), "report saved.json -o chart.svg");
    let chart = fs::read_to_string(folder.path().join("chart.svg")).unwrap();
    assert!(cases.split(',').all(|case| table.contains(case) && chart.contains(case)), "{table}");
}

#[test]
fn commands_are_measured_in_spread_and_in_one_shard_sets() {
    let folder = tempfile::tempdir().unwrap();
    let flags = "--fresh --keys 1000 --rounds 1 --turn-millis 10 -- --wal-segment 16MiB";
    let table = bench_in(folder.path(), &format!("commands --layouts --cases deep-pages {flags}"));
    let layouts = ["1 node, spread", "1 node, one shard", "3 nodes, spread", "3 nodes, one shard"];
    assert!(layouts.iter().all(|layout| table.contains(&format!("deep-pages, {layout}"))), "{table}");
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
    let server = Server::start(&folder.path().join("data"), &[]);
    let peer = start_proxy_without_del(server.address.clone());
    let load: Vec<_> =
        "compare --fresh --loads top --keys 30 --connections 2 --seconds 0.6 --rounds 1".split(' ').collect();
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
        "memory --file keys --layouts uncompressed --restart --save memory.json -- --stores 2 --wal-segment 16MiB";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("keys: 2 keys of 1.0 bytes; the total of 3 is verified"), "{table}");
    assert!(table.contains("dkc after kill -9") && table.contains("dkc, uncompressed after kill -9"), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    bench_in(folder.path(), "report memory.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("keys: 2 keys of 1.0 bytes"));
}

/// A script logs a panic, and then runs the real server. So the measurement itself succeeds.
#[test]
fn a_benchmark_fails_if_its_server_has_panicked() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("keys"), "a\n").unwrap();
    let script = "#!/bin/sh\necho 'panicked at a.rs:1:1' >&2\necho its last words >&2\nexec \"$REAL_SERVER\" \"$@\"\n";
    // If this process wrote the file, a child of another test could inherit it, and executing it would fail.
    let mut write = bare_command_of(Path::new("sh"));
    write.args(["-c", r#"printf '%s' "$0" > server && chmod +x server"#, script]).current_dir(folder.path());
    stdout(&write.output().unwrap());

    let mut memory = bare_command_of(dkc_bench());
    memory.args("memory --file keys --server ./server -- --stores 2 --wal-segment 16MiB".split(' '));
    let output = memory.env("REAL_SERVER", bare_command().get_program()).current_dir(folder.path()).output().unwrap();
    let said = failure(&output);
    assert!(said.contains("has crashed (panicked at a.rs:1:1)") && said.contains("its last words"), "{said}");
}

#[test]
fn the_benchmark_of_large_tables_compares_two_builds_and_leaves_no_data() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(dkc_bench().parent().unwrap(), folder.path().join("build")).unwrap();
    let sizes = "--keys 1500 --singles 10 --rounds 1";
    let args = format!("large build build {sizes} --save large.json -- --stores 2 --wal-segment 16MiB");
    let table = bench_in(folder.path(), &args);
    assert!(table.contains("1,500 keys; the totals are verified") && table.contains("B to A"), "{table}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    bench_in(folder.path(), "report large.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("start and first TopK(100)"));
}

#[test]
fn the_events_benchmark_verifies_the_counts_and_leaves_no_data() {
    let folder = tempfile::tempdir().unwrap();
    let args = "events --fresh --events 2500 --keys 7 --contestants dkc,dkc-redis --save e.json -- --stores 2 --wal-segment 16MiB";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("2,500 events in batches of 1,000; keys: 7"), "{table}");
    let saved: Value = serde_json::from_slice(&fs::read(folder.path().join("e.json")).unwrap()).expect("JSON");
    let [p50, p99] = ["p50_micros", "p99_micros"].map(|name| saved["event_cases"][0]["contestants"][0][name].as_f64());
    assert!(Some(0.0) < p50 && p50 <= p99 && saved["log_state"] == "fresh", "{saved}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    bench_in(folder.path(), "report e.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("dkc, DKC.INCR"));
}

#[test]
fn the_holds_benchmark_verifies_counts_and_holds_of_every_contestant() {
    let folder = tempfile::tempdir().unwrap();
    let args = "events --holds --fresh --events 250 --keys 7 --callers 3 --batch 20 -- --stores 2 --wal-segment 16MiB";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("250 reserved and settled events in batches of 20; keys: 7; callers: 3"), "{table}");
    assert!(table.contains("bytes per hold") && table.contains("DKC.RESERVE"), "{table}");
    let linked = bench_in(folder.path(), &args.replace("--holds", "--holds --linked"));
    assert!(linked.contains("250 reserved and settled events"), "{linked}");
}

#[test]
#[ignore = "each of its 18 loads has a second of warm-up"]
fn the_speed_up_by_stores_is_measured_and_drawn() {
    let folder = tempfile::tempdir().unwrap();
    let table =
        bench_in(folder.path(), "clusters --nodes 1 --stores 1,2 --seconds 1 --wal-segment 16MiB --save c.json");
    assert!(table.contains("speed-up: ideal"), "{table}");
    let saved: Value = serde_json::from_slice(&fs::read(folder.path().join("c.json")).unwrap()).expect("JSON");
    for routed in [7, 8].map(|position| &saved["clusters"][1]["loads"][position]) {
        assert!(routed["connected_stores"] == 2 && routed["speed_up"].as_f64() > Some(0.0), "{routed}");
        for figure in ["stores_busy_percent", "log_writing_percent", "log_bytes_per_second"] {
            assert!(routed[figure].as_f64() > Some(0.0), "{figure}: {routed}");
        }
    }
    bench_in(folder.path(), "report c.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("Speed-up by stores"));
}

#[test]
#[ignore = "each of its 21 loads has a second of warm-up"]
fn a_server_is_compared_with_separate_servers_in_turns() {
    let folder = tempfile::tempdir().unwrap();
    let args = "clusters --nodes 1 --stores 2 --control --rounds 2 --seconds 1 --wal-segment 16MiB --save c.json";
    let table = bench_in(folder.path(), args);
    assert!(table.contains("ratio, one / separate"), "{table}");
    let saved: Value = serde_json::from_slice(&fs::read(folder.path().join("c.json")).unwrap()).expect("JSON");
    for control in [7, 8].map(|position| &saved["clusters"][0]["loads"][position]["control"]) {
        for side in ["one_server", "separate_servers", "one_store"] {
            assert!(
                control[side]["per_second"].as_f64() > Some(0.0) && control[side]["rounds"][1].is_number(),
                "{control}"
            );
        }
    }
    bench_in(folder.path(), "report c.json");
    assert!(fs::read_to_string(folder.path().join("report.html")).unwrap().contains("compared with separate servers"));
}
