//! Replica checks with real processes: a log that was changed, with right checksums, and no false alarms under faults.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::{SegmentEpoch, ShardId, StoreId};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::WAL_SECTOR_BYTES;
use dkc::wal::parse_segment_file_name;
use dkc::wal::record::Chain;
use dkc::wal::sector::{self, Sector};
use dkc::wire::client::{Encoder, Reply};

use crate::admin::metric;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::raw::RawConnection;
use crate::harness::server::{STORES, TEST_TIMEOUT, await_that, bare_command, run_dkc, stdout};
use crate::harness::writers::Writers;
use crate::released::exported;

const KEY: &str = "the forged key";
const PASSES: &str = "dkc_replica_check_passes_total";
const MISMATCHES: &str = "dkc_replica_mismatches_total";
const SCRUB_OFTEN: (&str, &str) = ("DKC_SCRUB_EVERY", "300ms");

/// Changes the delta of [`KEY`] from 1 to 3 in the log of a node that has run once, and computes all checksums again.
fn forge_log(data_dir: &Path) {
    let mut forged = 0;
    for store in 0..STORES {
        for file in fs::read_dir(data_dir.join(format!("store-{store:03}/wal"))).expect("there is a log") {
            let file = file.expect("it can be listed");
            if let Some(epoch) = file.file_name().to_str().and_then(parse_segment_file_name) {
                forged += forge_segment(&file.path(), StoreId(store), epoch);
            }
        }
    }
    assert_eq!(forged, 1, "the log has the increment once");
}

fn forge_segment(path: &Path, store: StoreId, epoch: SegmentEpoch) -> usize {
    let bytes = fs::read(path).expect("it can be read");
    let file = OpenOptions::new().write(true).open(path).expect("it can be written");
    let sectors =
        (0..).zip(bytes.chunks(WAL_SECTOR_BYTES)).map(|(number, one)| sector::inspect(one, store, epoch, number));
    let sectors: Vec<Sector> = sectors.take_while(|sector| *sector != Sector::Blank).collect();
    let (mut reading, mut writing) = (Chain { store, epoch, crc: 0 }, Chain { store, epoch, crc: 0 });
    // A delta is a zigzag varint behind its key.
    let increment = [KEY.as_bytes(), &[2]].concat();
    let (mut offset, mut forged) = (0, 0);
    for write in sectors.chunk_by(|_, next| *next == Sector::Within) {
        let mut disk = vec![0; write.len() * WAL_SECTOR_BYTES];
        let (mut old, mut new) = (Vec::new(), Vec::new());
        sector::gather(&bytes[offset..][..disk.len()], &mut old);
        let mut rest = &old[..];
        while let Ok((header, payload, after)) = reading.open(rest) {
            let mut payload = payload.to_vec();
            if let Some(at) = payload.windows(increment.len()).position(|window| window == increment) {
                (payload[at + KEY.len()], forged) = (6, forged + 1);
            }
            writing.seal(&mut new, &header, &payload);
            rest = after;
        }
        sector::spread(&new, &mut disk, store, epoch, offset as u64);
        file.write_all_at(&disk, offset as u64).expect("it can be written");
        offset += disk.len();
    }
    forged
}

/// The count of [`KEY`] as a node gives it. `None` while it cannot be read.
fn count_at(cluster: &Cluster, node: usize, reading: ReadConsistency) -> Option<i64> {
    let mut raw = RawConnection::connect_with_hello(&cluster.node(node).expect("it runs").address);
    let (mut keys, mut bytes) = (PackedKeys::default(), Vec::new());
    keys.push(KEY.as_bytes());
    Encoder::new().get(&mut bytes, 2, &keys, reading);
    raw.send(&bytes);
    if let Some((_, Reply::Get(reply))) = raw.reply() { Some(reply.counts[0]) } else { None }
}

fn metric_at(cluster: &Cluster, node: usize, name: &str) -> f64 {
    metric(cluster.node(node).and_then(|server| server.admin.as_deref()).expect("it has an admin port"), name)
}

fn total(cluster: &Cluster, name: &str) -> f64 {
    (0..cluster.len()).map(|node| metric_at(cluster, node, name)).sum()
}

fn leads(cluster: &Cluster, node: usize) -> bool {
    cluster.led_by(node).contains(&ShardId(1))
}

/// The nodes that tell their operator to rebuild them.
fn quarantined(cluster: &Cluster) -> Vec<usize> {
    let warnings =
        |node| cluster.connect(node).status().expect("it replies").stores.into_iter().flat_map(|store| store.warnings);
    (0..cluster.len()).filter(|node| warnings(*node).any(|one| one.kind.name() == "replica_mismatch")).collect()
}

fn check_quarantine(cluster: &Cluster, forged: usize) {
    assert_eq!(quarantined(cluster), [forged]);
    for (node, reading) in
        (0..3).flat_map(|node| [(node, ReadConsistency::Local), (node, ReadConsistency::Linearizable)])
    {
        await_that("the key is read", || {
            count_at(cluster, node, reading).inspect(|count| assert_eq!(*count, 1)).is_some()
        });
    }
    let status = run_dkc(cluster.node((forged + 1) % 3).expect("it runs"), &["status"]);
    let text = String::from_utf8_lossy(&status.stdout);
    let warning = text.lines().find(|line| line.starts_with(&format!("WARNING from node {}:", forged + 1)));
    assert!(
        status.status.code() == Some(1) && warning.is_some_and(|line| line.contains("dkc-server rebuild")),
        "{text}"
    );
}

/// Kills a node and starts it again, with frequent checks or with the default of one a day.
fn restart(cluster: &mut Cluster, node: usize, checks_often: bool) {
    cluster.kill(node);
    cluster.variables = checks_often.then_some(SCRUB_OFTEN).into_iter().collect();
    cluster.start_node(node);
}

fn a_forged_replica_is_named(as_leader: bool) {
    let mut cluster = Cluster::start(Setup { shards: 1, ..Setup::default() });
    cluster.client(TEST_TIMEOUT).increment(KEY, 1).expect("counted");
    cluster.await_agreement();
    let forged = (0..3).find(|node| !leads(&cluster, *node)).expect("there are followers");
    cluster.kill(forged);
    forge_log(&cluster.data_dir(forged));
    cluster.start_node(forged);
    await_that("the forged count is read", || count_at(&cluster, forged, ReadConsistency::Linearizable) == Some(3));

    // Only leaders begin checks. So some nodes get frequent ones, and the others are restarted whenever they lead.
    let checks_often = |node: &usize| (*node == forged) == as_leader;
    (0..3).filter(checks_often).for_each(|node| restart(&mut cluster, node, true));
    await_that("the replica is named", || {
        let is_named = !quarantined(&cluster).is_empty();
        if let Some(node) = (0..3).find(|node| !is_named && !checks_often(node) && leads(&cluster, *node)) {
            restart(&mut cluster, node, false);
        }
        is_named
    });
    assert!(!as_leader || metric_at(&cluster, forged, MISMATCHES) == 1.0, "the leader has named itself");
    await_that("another replica leads", || !leads(&cluster, forged));
    check_quarantine(&cluster, forged);

    restart(&mut cluster, forged, false);
    await_that("the quarantine goes on", || !quarantined(&cluster).is_empty());
    check_quarantine(&cluster, forged);

    cluster.kill(forged);
    stdout(&bare_command().args(["rebuild", "--data-dir"]).arg(cluster.data_dir(forged)).output().expect("it runs"));
    cluster.start_node(forged);
    await_that("the rebuild ends", || !cluster.data_dir(forged).join("replaced").exists());
    await_that("the new replica has the count", || count_at(&cluster, forged, ReadConsistency::Local) == Some(1));
    assert_eq!(exported(cluster.node(forged).expect("it runs")), [format!("{KEY},1")]);
    assert_eq!(quarantined(&cluster), [0; 0]);
}

#[test]
fn a_forged_follower_is_named_and_no_node_gives_its_count() {
    a_forged_replica_is_named(false);
}

#[test]
#[ignore = "restarts nodes until the forged one leads"]
fn a_forged_leader_is_named_and_no_node_gives_its_count_at_full_size() {
    a_forged_replica_is_named(true);
}

/// Kills one node after another under load, each time after `passes_per_life` more passes.
fn passes_report_nothing(kills: usize, passes_per_life: f64) {
    let mut cluster = Cluster::start(Setup { shards: 1, checkpoints: true, ..Setup::default() });
    let writers = Writers::start(&cluster);
    // The first three restarts turn the checks on.
    for kill in 0..3 + kills {
        restart(&mut cluster, kill % 3, true);
        let wanted = total(&cluster, PASSES) + if kill < 2 { 0.0 } else { passes_per_life };
        await_that("more passes end", || total(&cluster, PASSES) >= wanted);
        assert_eq!([MISMATCHES, "dkc_scrub_damaged_files_total"].map(|name| total(&cluster, name)), [0.0; 2]);
    }
    writers.finish();
    assert_eq!(quarantined(&cluster), [0; 0]);
}

#[test]
fn replica_checks_raise_no_false_alarm_under_load_and_kills() {
    passes_report_nothing(0, 3.0);
}

#[test]
#[ignore = "takes a minute"]
fn replica_checks_raise_no_false_alarm_under_load_and_kills_at_full_size() {
    passes_report_nothing(19, 5.0);
}
