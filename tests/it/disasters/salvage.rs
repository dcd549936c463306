//! `dkc-server salvage` and `dkc restore` after a lost majority, and after damage to a single server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use dkc::backup::Summary;
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Credentials, Options};
use dkc::types::ids::KeyHash;
use dkc::types::prng::Prng;
use dkc_sim::search;
use dkc_testkit::mutant;
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, command, dkc, run_dkc, stdout};
use crate::released::{FIRST, SECOND, assert_counts_of_second_release, exported, repeat_sessions, unpack};

fn salvage(data_dir: &Path, file: &Path) -> Output {
    bare_command().arg("salvage").arg("--data-dir").arg(data_dir).arg(file).output().expect("it runs")
}

/// Salvages a directory, and returns the report.
pub(super) fn salvaged(data_dir: &Path, file: &Path) -> String {
    let output = salvage(data_dir, file);
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    String::from_utf8(output.stderr).expect("text")
}

/// A new single server with the content of these files.
fn restored(files: &[&Path]) -> (Server, TempDir) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(folder.path(), &[]);
    let files = files.iter().map(|file| file.to_str().expect("text"));
    stdout(&run_dkc(&server, &["restore"].into_iter().chain(files).collect::<Vec<_>>()));
    (server, folder)
}

/// The length and the time of the last change of a folder, and of all that is in it. A running server may rename a file.
fn listing(path: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let Ok(metadata) = path.metadata() else { return BTreeMap::new() };
    let mut all = BTreeMap::from([(path.to_owned(), (metadata.len(), metadata.modified().expect("a time")))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        all.extend(listing(&entry.expect("it is listed").path()));
    }
    all
}

fn count_keys(cluster: &Cluster, keys: std::ops::Range<u32>) {
    let increments: Vec<_> = keys.map(|key| (format!("key-{key}"), i64::from(key))).collect();
    cluster.client(TEST_TIMEOUT).increment_many(&increments).expect("counted");
}

/// Closes two months, the second with the last entry of each log. Returns what `namespace list` then prints.
fn close_two_months(server: &Server) -> String {
    let run = |line: &str| super::backups::run(server, line);
    run("namespace create usage --every month");
    run("-n usage --at 31d incr acme 5");
    run("namespace close usage --through 62d");
    run("namespace close usage --through 31d")
}

#[test]
fn closed_periods_stay_closed_after_the_salvage_of_a_single_server_or_of_a_majority() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let [data, single, first, second] = ["data", "single", "first", "second"].map(|name| folder.path().join(name));
    let listed = close_two_months(&Server::start(&data, &[]));
    salvaged(&data, &single);

    let mut cluster = Cluster::start(Setup::default());
    close_two_months(cluster.node(0).expect("it runs"));
    cluster.await_agreement();
    (0..3).for_each(|node| cluster.kill(node));
    salvaged(&cluster.data_dir(1), &first);
    salvaged(&cluster.data_dir(2), &second);
    for files in [&[&*single][..], &[&*first, &*second]] {
        assert_eq!(super::backups::run(&restored(files).0, "namespace list"), listed);
    }
}

#[test]
fn one_survivor_of_three_has_every_count() {
    let mut cluster = Cluster::start(Setup::default());
    let (output, survivor) = (tempfile::tempdir().unwrap(), cluster.data_dir(2));
    let file = output.path().join("survivor.dkc");
    let node = cluster.node(0).unwrap();
    stdout(&run_dkc(node, &["namespace", "create", "yearly", "--every", "365d", "--keep", "2"]));
    stdout(&run_dkc(node, &["-n", "yearly", "incr", "visits", "7"]));
    count_keys(&cluster, 0..1_002);
    let (counts, namespaces) = (exported(node), stdout(&run_dkc(node, &["namespace", "list", "-o", "csv"])));
    cluster.await_agreement();
    let refused = salvage(&survivor, &file);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is in use") && !file.exists(), "{refused:?}");
    (0..3).for_each(|node| cluster.kill(node));
    (0..2).for_each(|node| fs::remove_dir_all(cluster.data_dir(node)).unwrap());

    let before = listing(&survivor);
    let report = salvaged(&survivor, &file);
    assert!(report.contains("salvaged 1003 keys from 3 of 3 shards") && !report.contains("LOST"), "{report}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    for (refused, why) in [(file.clone(), "never overwritten"), (survivor.join("x.dkc"), "inside the data directory")] {
        let output = salvage(&survivor, &refused);
        assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(why), "{output:?}");
    }
    let piped = salvage(&survivor, Path::new("-")).stdout;
    assert!(Summary::read(&salvage(&survivor, Path::new("/dev/stdout")).stdout[..]).is_ok());
    assert_eq!(Summary::read(&piped[..]).expect("a complete file").totals.keys, 1_003);
    assert_eq!((listing(&survivor), listing(output.path()).len()), (before, 2));

    let (server, _data) = restored(&[&file]);
    assert_eq!(exported(&server), counts);
    assert_eq!(stdout(&run_dkc(&server, &["namespace", "list", "-o", "csv"])), namespaces);
    assert_eq!(stdout(&run_dkc(&server, &["-n", "yearly", "export", "-o", "csv"])), "visits,7\n");
}

#[test]
fn of_two_survivors_of_five_the_newer_one_counts() {
    let mut cluster = Cluster::start(Setup { nodes: 5, copies: 5, shards: 2, ..Setup::default() });
    count_keys(&cluster, 0..100);
    cluster.await_agreement();
    cluster.lose(0);
    count_keys(&cluster, 50..150);
    let counts = exported(cluster.node(1).unwrap());
    cluster.await_agreement();
    (1..5).for_each(|node| cluster.kill(node));

    let output = tempfile::tempdir().unwrap();
    let [stale, newer, both] = ["stale", "newer", "both"].map(|name| output.path().join(name));
    assert!(salvaged(&cluster.data_dir(0), &stale).contains("salvaged 100 keys"));
    assert!(salvaged(&cluster.data_dir(1), &newer).contains("salvaged 150 keys"));
    // As after a rebuild that could not finish: the replaced files have more than the new ones.
    fs::rename(cluster.data_dir(1), cluster.data_dir(0).join("replaced")).unwrap();
    salvaged(&cluster.data_dir(0), &both);
    for files in [&[&*stale, &*newer][..], &[&*newer, &*stale], &[&*both]] {
        assert_eq!(exported(&restored(files).0), counts, "{files:?}");
    }
}

/// Starts a server that requires TLS, and writes the credentials of its operator next to its data directory.
fn start_secure(data_dir: &Path) -> (Server, String) {
    let server = Server::start(data_dir, &["--tls", "always"]);
    let printed = stdout(&bare_command().arg("credentials").arg("--data-dir").arg(data_dir).output().expect("it runs"));
    let path = data_dir.with_extension("pem");
    fs::write(&path, printed).expect("written");
    (server, path.display().to_string())
}

#[test]
fn users_log_in_to_a_restored_cluster_with_their_old_tokens_and_the_new_ca() {
    let folder = tempfile::tempdir().unwrap();
    let [old_dir, new_dir, file] = ["old", "new", "old.dkc"].map(|name| folder.path().join(name));
    let (mut old, operator) = start_secure(&old_dir);
    let created = stdout(&run_dkc(&old, &["--credentials", &operator, "user", "create", "web", "--may", "count"]));
    for format in ["text", "json", "csv"] {
        let output = File::create(folder.path().join(format)).unwrap();
        output.set_permissions(PermissionsExt::from_mode(0o644)).unwrap();
        let mut create = Command::new(dkc());
        create.args(["--credentials", &operator, "-o", format, "user", "create", format, "--may", "read"]);
        stdout(&create.env("DKC_ENDPOINTS", &old.address).stdout(output.try_clone().unwrap()).output().unwrap());
        assert_eq!(output.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{format}");
    }
    let mut web = Credentials::parse(&created).unwrap();
    let increment = |server: &Server, credentials: &Credentials| {
        let options = Options::new(std::slice::from_ref(&server.address)).timeout(TEST_TIMEOUT);
        Client::with_options(&options.credentials(credentials).unwrap()).increment("visits", 1)
    };
    assert_eq!(increment(&old, &web), Ok(1));
    old.kill();
    salvaged(&old_dir, &file);

    let (new, operator) = start_secure(&new_dir);
    stdout(&run_dkc(&new, &["--credentials", &operator, "restore", file.to_str().unwrap()]));
    assert!(matches!(increment(&new, &web), Err(ClientError::Tls { .. })), "the old CA is not that of the new cluster");
    web.ca = Credentials::read(Path::new(&operator)).unwrap().ca;
    assert_eq!(increment(&new, &web), Ok(2));
}

#[test]
fn data_of_both_releases_is_salvaged() {
    let (first, output) = (unpack(&format!("{FIRST}/one.tar.gz")), tempfile::tempdir().unwrap());
    let file = output.path().join("first.dkc");
    salvaged(first.path(), &file);
    let mut expected: Vec<_> =
        fs::read_to_string(format!("{FIRST}/one.csv")).unwrap().lines().map(String::from).collect();
    expected.sort();
    assert_eq!(exported(&restored(&[&file]).0), expected);

    // This node has joined later, so its replicas began with received checkpoints.
    let (second, file) = (unpack(&format!("{SECOND}/three.tar.gz")), output.path().join("second.dkc"));
    salvaged(&second.path().join("node-3"), &file);
    let (server, _data) = restored(&[&file]);
    repeat_sessions(&server);
    assert_counts_of_second_release(&server);
}

#[test]
fn with_both_checkpoints_damaged_only_the_lost_pages_fall_back_to_the_backup() {
    let folder = tempfile::tempdir().unwrap();
    let [data_dir, night, file] = ["data", "night.dkc", "salvaged.dkc"].map(|name| folder.path().join(name));
    // One store, so that the test knows which files to damage.
    let mut server = Server::start(&data_dir, &["--stores=1", "--shards=1", "--checkpoint-log=16MiB"]);
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
    let keys: Vec<_> = (0..30_000).map(|number| (format!("key-{number}"), 1)).collect();
    keys.chunks(5_000).for_each(|keys| _ = client.increment_many(keys).unwrap());
    stdout(&run_dkc(&server, &["backup", night.to_str().unwrap()]));
    keys.chunks(5_000).for_each(|keys| _ = client.increment_many(keys).unwrap());
    let filler = vec![("f".repeat(1_000), 1); 900];
    await_that("the log has lost its beginning", || {
        client.increment_many(&filler).unwrap();
        !data_dir.join("store-000/wal/0000000000000001.wal").exists()
    });
    // The log then has more entries than the backup.
    (0..20).for_each(|_| _ = client.delete(&[&filler[0].0]).unwrap());
    server.kill();
    for path in listing(&data_dir).into_keys().filter(|path| path.to_string_lossy().contains("checkpoint/00000001-")) {
        let mut bytes = fs::read(&path).unwrap();
        bytes.iter_mut().skip(20_000).take(1).for_each(|byte| *byte ^= 1);
        fs::write(&path, bytes).unwrap();
    }
    assert!(salvaged(&data_dir, &file).contains("part of the checkpoint LOST"));
    let summary = Summary::read(File::open(&file).unwrap()).unwrap();
    assert!((15_000..30_000).contains(&summary.totals.keys), "{summary:?}");
    let is_intact = |key: &str| {
        let hash = KeyHash::of(summary.header.routing_seed, key.as_bytes());
        let mut ranges = summary.ranges.iter().map(|one| &one.range);
        ranges.any(|range| range.freshness.is_complete() && (range.first..=range.last).contains(&hash))
    };
    for (prefer, count_of_lost) in [("complete", Some(1)), ("newest", None)] {
        let server = Server::start(&folder.path().join(prefer), &[]);
        let restore = ["restore", file.to_str().unwrap(), night.to_str().unwrap(), "--prefer", prefer];
        let refused = run_dkc(&server, &restore[..3]);
        let has_number = String::from_utf8_lossy(&refused.stderr).contains("--prefer complete: 30,000 keys");
        assert!(refused.status.code() == Some(4) && has_number, "{refused:?}");
        stdout(&run_dkc(&server, &restore));
        let row = |key: &str| Some(format!("{key},{}", if is_intact(key) { 2 } else { count_of_lost? }));
        let mut expected: Vec<_> = keys.iter().filter_map(|(key, _)| row(key)).collect();
        expected.sort();
        assert!(exported(&server) == expected, "{prefer}");
    }
}

#[test]
fn a_damaged_log_entry_costs_only_its_own_increment() {
    let folder = tempfile::tempdir().unwrap();
    let [data_dir, file] = ["data", "salvaged.dkc"].map(|name| folder.path().join(name));
    let mut server = Server::start(&data_dir, &["--shards=1"]);
    // The end of a sector may cut one of the two words.
    for key in ["a", "b", "marked marked", "a", "c"] {
        stdout(&run_dkc(&server, &["incr", key]));
    }
    server.kill();
    super::rebuild::damage(&data_dir, "marked");
    assert!(salvaged(&data_dir, &file).contains("1 entry LOST"));
    assert_eq!(exported(&restored(&[&file]).0), ["a,2", "b,1", "c,1"]);
}

/// Where a bit is flipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// The start of a write in the newest segment, where its records are.
    NewestRecords,
    /// Anywhere in the used part of any segment.
    Log,
    Checkpoint,
    NodeFile,
    PreparedSegment,
}

/// Flips a bit, and returns where.
fn flip_bit(data_dir: &Path, place: Place, prng: &mut Prng) -> String {
    let with_extension = |extension: &str| -> Vec<PathBuf> {
        listing(data_dir).into_keys().filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
    };
    // A used block begins with a stamp, whose lowest bit is set.
    let used_bytes = |path: &Path| {
        let (file, mut byte) = (File::open(path).expect("it was listed"), [0]);
        (0..)
            .step_by(4_096)
            .find(|&offset| file.read_exact_at(&mut byte, offset).is_err() || byte == [0])
            .expect("it ends")
    };
    let (used, prepared): (Vec<_>, Vec<_>) = with_extension("wal").into_iter().partition(|path| used_bytes(path) > 0);
    let files = match place {
        Place::NewestRecords => used[used.len() - 1..].to_vec(),
        Place::Log => used,
        Place::Checkpoint => with_extension("checkpoint"),
        Place::NodeFile => vec![data_dir.join("node.toml")],
        Place::PreparedSegment => prepared,
    };
    let path = &files[prng.below(files.len() as u64) as usize];
    let offset = match place {
        Place::NewestRecords => prng.below(used_bytes(path) / 4_096) * 4_096 + prng.below(120),
        Place::Log => prng.below(used_bytes(path)),
        _ => prng.below(path.metadata().expect("it was listed").len()),
    };
    let (file, mut byte) = (File::options().read(true).write(true).open(path).expect("it was listed"), [0]);
    file.read_exact_at(&mut byte, offset).expect("it is long enough");
    file.write_all_at(&[byte[0] ^ 1 << prng.below(8)], offset).expect("written");
    format!("byte {offset} of {}", path.display())
}

/// The server starts with all counts. Or it names salvage, which loses one entry at most, and reports it.
fn check_flipped_bits(flips: usize) {
    // These files have checkpoints, which would take long to make here.
    let original = unpack(&format!("{FIRST}/one.tar.gz"));
    let mut server = Server::start(original.path(), &[]);
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
    (0..40).for_each(|key| _ = client.increment(format!("late-{key}"), 1).unwrap());
    let counts = exported(&server);
    await_that("a segment is prepared", || {
        let segments = listing(original.path()).into_keys().filter(|path| path.extension().is_some_and(|e| e == "wal"));
        segments
            .map(|path| File::open(path).and_then(|file| first_byte(&file)))
            .any(|byte| byte.is_ok_and(|byte| byte == 0))
    });
    server.kill();
    let places = [Place::NewestRecords, Place::Log, Place::Checkpoint, Place::NodeFile, Place::PreparedSegment];
    let (mut prng, mut outcomes) = (Prng::new(8), BTreeMap::<&str, u32>::new());
    for place in places.into_iter().cycle().take(flips) {
        let folder = tempfile::tempdir().unwrap();
        let (data_dir, file) = (folder.path().join("data"), folder.path().join("salvaged.dkc"));
        assert!(
            Command::new("cp")
                .args(["-r", "--sparse=always"])
                .args([original.path(), &data_dir])
                .status()
                .unwrap()
                .success()
        );
        let flipped = flip_bit(&data_dir, place, &mut prng);
        let outcome = match Server::await_ready_or_end(&mut command(&data_dir)) {
            Ok(server) => {
                assert_eq!(exported(&server), counts, "{flipped}");
                "started"
            }
            Err(message) => {
                assert!(matches!(place, Place::NewestRecords | Place::Log), "{flipped}: {message}");
                assert!(message.contains("dkc-server salvage --data-dir"), "{flipped}: {message}");
                let report = salvaged(&data_dir, &file);
                let summary = Summary::read(File::open(&file).unwrap()).unwrap();
                let lost: u64 = summary.ranges.iter().map(|range| range.range.freshness.entries_lost).sum();
                let found = exported(&restored(&[&file]).0);
                assert!(lost <= 1 && (found == counts || report.contains("LOST")), "{flipped}: {report}");
                let late_lost = counts.iter().filter(|row| row.starts_with("late-") && !found.contains(row)).count();
                assert!(late_lost <= 1, "{flipped}: {report}");
                if found == counts { "salvaged exactly" } else { "salvaged with a reported loss" }
            }
        };
        *outcomes.entry(outcome).or_default() += 1;
    }
    println!("{outcomes:?}");
    assert!(outcomes.len() > 1, "some flips stop the server");
}

fn first_byte(file: &File) -> std::io::Result<u8> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, 0).map(|()| byte[0])
}

#[test]
fn a_flipped_bit_loses_one_entry_at_most() {
    check_flipped_bits(5);
}

#[test]
#[ignore = "starts up to 200 servers"]
fn a_flipped_bit_loses_one_entry_at_most_at_full_size() {
    check_flipped_bits(100);
}

/// A test of the backup module finds this bug, too. Here it shows that the simulator's drills check the choice.
#[test]
fn the_simulator_notices_sources_ranked_by_their_length() {
    let mutant = mutant::all().find(|mutant| mutant.name == "sources-ranked-by-index").expect("the bug is listed");
    let result = search(mutant, 0, 6_000);
    println!("{} runs", result.runs);
    assert!(result.found.is_some());
}
