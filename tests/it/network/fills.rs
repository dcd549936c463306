//! The stores of a single server fill new log segments with zeros, on one slow disk.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use dkc::types::limits::WAL_SEGMENTS_MIN;
use serde_json::Value;

use super::report::{Report, figure};
use super::seconds;
use crate::harness::faulty_disk::FaultyDisk;
use crate::harness::operator::files;
use crate::harness::server::{Server, await_that, bare_command_of, bench, dkc_bench, stdout};

const DISK_BYTES_PER_SECOND: u64 = 125_000_000;
/// The arguments of `dkc-bench`, and the flags of three loads.
const RUN: &str = "run --json --yes --keys 100000 --prefix k --warmup 0";
/// Each batch has keys for nearly all stores.
const LIGHT: &str = "--rate 100 --batch 100";
const EVEN: &str = "--connections 1 --depth 2 --batch 4000 --key-bytes 200";
const BULK: &str = "--route --key-bytes 100";
/// How many times its p99 between the fills a light load may have during a fill.
const SLOWDOWN_MAX: f64 = 3.0;

/// The median latency of a lone client while 63 idle stores fill their spare segments.
const LONE_MILLIS_MAX: f64 = 30.0;

struct Node {
    server: Server,
    data_dir: PathBuf,
}

impl Node {
    /// The totals of a run of `dkc-bench`.
    fn run(&self, flags: &str, lasts: Duration) -> Value {
        let line = format!("{RUN} {flags} --seconds {:.3}", lasts.as_secs_f64());
        let output = bench(&self.server, &line.split(' ').collect::<Vec<_>>());
        serde_json::from_str::<Value>(&stdout(&output)).expect("JSON")["total"].take()
    }

    fn light_p99_millis(&self) -> f64 {
        self.run(LIGHT, seconds(5))["latency_micros"]["p99"].as_f64().expect("a number") / 1e3
    }

    fn filling_stores(&self) -> usize {
        files(&self.data_dir).iter().filter(|path| path.extension().is_some_and(|suffix| suffix == "tmp")).count()
    }

    fn await_spare_segments(&self) {
        let mut connection = self.server.connect();
        await_that("all spare segments are ready", || {
            let stores = connection.status().expect("it answers").stores;
            stores.iter().all(|store| u64::from(store.segments) >= WAL_SEGMENTS_MIN) && self.filling_stores() == 0
        });
    }

    /// Makes all logs grow evenly, until half of them have left their first segment.
    fn use_up_segments(&self) {
        let mut command = bare_command_of(dkc_bench());
        command.env("DKC_ENDPOINTS", &self.server.address).args(format!("{RUN} {EVEN} --seconds 120").split(' '));
        let mut load = command.spawn().expect("dkc-bench runs");
        let mut connection = self.server.connect();
        await_that("the logs begin new segments", || {
            let stores = connection.status().expect("it answers").stores;
            2 * stores.iter().filter(|store| store.segment > 1).count() >= stores.len()
        });
        load.kill().expect("it runs");
        load.wait().expect("it ends");
    }
}

/// A start, a light load during and between fills, and a bulk load. Segments have 16 MiB.
pub(super) fn slow_disk(report: &mut Report, stores: usize) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let disk = FaultyDisk::mount(folder.path()).expect("this case needs root and /dev/fuse");
    disk.slow_down(DISK_BYTES_PER_SECOND, Duration::ZERO);

    let began = Instant::now();
    let server = Server::start(&disk.data_dir(), &["--stores", &stores.to_string()]);
    let node = Node { server, data_dir: disk.data_dir() };
    let batch: Vec<_> = (0..1_000).map(|number| (number.to_string(), 1)).collect();
    node.server.connect().increment(&batch).expect("counted");
    figure("from the start to the first batch", format!("{:.1?}", began.elapsed()));

    let after_start = node.light_p99_millis();
    node.await_spare_segments();
    let between = node.light_p99_millis();
    node.use_up_segments();
    assert!(node.filling_stores() > 0, "the next load meets a fill");
    let during = node.light_p99_millis();
    figure("light load: p99 between fills, ms", format!("{between:.2}"));
    figure("light load: p99 after the start, ms", format!("{after_start:.2}"));
    report.at_most("light load: p99 during a fill, ms", during, (SLOWDOWN_MAX * between).floor());

    node.await_spare_segments();
    let bulk = node.run(BULK, seconds(17));
    figure("bulk load: keys a second", bulk["keys_per_second"].as_f64().expect("a number").round());
}

/// One client increments one key without a pause, soon after 64 stores have started on a disk of 70 MB/s.
pub(super) fn idle_stores(report: &mut Report) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let disk = FaultyDisk::mount(folder.path()).expect("this case needs root and /dev/fuse");
    disk.slow_down(70_000_000, Duration::ZERO);
    let node = Node { server: Server::start(&disk.data_dir(), &["--stores", "64"]), data_dir: disk.data_dir() };

    // The client arrives at an idle node, so its first write waits behind the zeros of all stores.
    std::thread::sleep(Duration::from_secs(2));
    let (mut connection, began, mut latencies) = (node.server.connect(), Instant::now(), Vec::new());
    while began.elapsed() < Duration::from_secs(5) {
        let sent = Instant::now();
        connection.increment(&[("key", 1)]).expect("counted");
        latencies.push(sent.elapsed());
    }
    latencies.sort_unstable();
    assert!(node.filling_stores() > 0, "the client has met a fill");
    let median_millis = latencies[latencies.len() / 2].as_secs_f64() * 1e3;
    report.at_most("lone client: median latency, ms", median_millis, LONE_MILLIS_MAX);

    let idle_since = Instant::now();
    node.await_spare_segments();
    figure("then, until the idle node has its spare segments", format!("{:.1?}", idle_since.elapsed()));
}
