//! Scrubbing of a real server: it finds and repairs flipped bits, and raises no false alarm.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use dkc::client::blocking::Client;
use dkc::types::prng::mix;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::admin::metric;
use crate::harness::server::{ReservedAddress, Server, TEST_TIMEOUT, await_that, command, run_dkc};

/// A byte in the first record of a log segment, in the first envelope of a checkpoint, and in the text of a small file.
const FLIPPED_BYTE: u64 = 80;
/// More log than a test writes, so only a repair replaces a file. An ordinary checkpoint could recycle a damaged file
/// before the scrubber reads it.
const NO_CHECKPOINTS: &str = "--checkpoint-log=4GiB";
const FREQUENT_CHECKPOINTS: &str = "--checkpoint-log=16MiB";

/// A single server that can be restarted at its address.
struct Subject {
    server: Server,
    address: ReservedAddress,
    settings: Vec<&'static str>,
    folder: TempDir,
}

impl Subject {
    fn start(stores: &'static str, scrub_every: &'static str, checkpoints: &'static str) -> Subject {
        let (folder, address) = (tempfile::tempdir().unwrap(), ReservedAddress::new());
        let settings = vec!["--stores", stores, "--shards=2", checkpoints, "--scrub-every", scrub_every];
        let server = Server::start_again(folder.path(), &address.address.to_string(), &settings);
        Subject { server, address, settings, folder }
    }

    fn restart(&mut self) {
        self.server = Server::start_again(self.folder.path(), &self.address.address.to_string(), &self.settings);
    }

    fn metric(&self, name: &str) -> u64 {
        metric(self.server.admin.as_ref().expect("it has an admin port"), name) as u64
    }

    /// The files with this extension in a folder of store 0, without segments that are only prepared.
    fn files(&self, folder: &str, extension: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder.path().join("store-000").join(folder)).unwrap();
        let is_used = |path: &PathBuf| {
            let mut start = [0; 4];
            fs::File::open(path).is_ok_and(|file| file.read_exact_at(&mut start, 0).is_ok()) && start != [0; 4]
        };
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).filter(is_used).collect()
    }

    /// Flips a bit in each segment and checkpoint at once, and waits until they are all replaced. Returns how many
    /// checkpoints there were.
    fn damage_all_and_await_repair(&self) -> usize {
        let found_before = self.metric("dkc_scrub_damaged_files_total");
        self.server.send(Signal::STOP);
        let checkpoints = self.files("checkpoint", "checkpoint");
        let files = [self.files("wal", "wal"), checkpoints.clone()].concat();
        files.iter().for_each(|path| flip(path));
        self.server.send(Signal::CONT);
        await_that("the files are replaced", || files.iter().all(|path| !path.exists()));
        await_that("the repair ends", || self.metric("dkc_scrub_unrepaired_files") == 0);
        assert!(self.metric("dkc_scrub_damaged_files_total") > found_before);
        checkpoints.len()
    }

    /// Kills the server, verifies its files, and starts it again.
    fn kill_and_verify(&mut self) {
        self.server.kill();
        let verified = command(self.folder.path()).arg("--verify").output().unwrap();
        assert!(verified.status.success(), "{verified:?}");
        self.restart();
    }
}

fn flip(path: &Path) {
    let file = match OpenOptions::new().read(true).write(true).open(path) {
        // SIGSTOP does not stop a rename that is in flight, so a freed segment may be gone.
        Err(error) if error.kind() == ErrorKind::NotFound && path.extension() == Some("wal".as_ref()) => return,
        opened => opened.unwrap(),
    };
    let mut byte = [0];
    file.read_exact_at(&mut byte, FLIPPED_BYTE).unwrap();
    file.write_all_at(&[byte[0] ^ 1], FLIPPED_BYTE).unwrap();
    file.sync_all().unwrap();
}

/// A client that increments the same keys again and again, also across restarts.
struct Load {
    stop: Arc<AtomicBool>,
    worker: JoinHandle<(Client, i64)>,
    keys: Vec<String>,
}

impl Load {
    /// The keys are long and random, so that many of them fill the log quickly.
    fn start(server: &Server, keys: u64) -> Load {
        let key = |number: u64| (0..32).map(|part| format!("{:016x}", mix(32 * number + part))).collect();
        let keys: Vec<String> = (0..keys).map(key).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).unwrap();
        let (items, is_stopped): (Vec<_>, _) = (keys.iter().map(|key| (key.clone(), 1)).collect(), Arc::clone(&stop));
        let worker = std::thread::spawn(move || {
            let mut rounds = 0;
            while rounds == 0 || !is_stopped.load(Ordering::SeqCst) {
                client.increment_many(&items).expect("the server comes back in time");
                rounds += 1;
            }
            (client, rounds)
        });
        Load { stop, worker, keys }
    }

    /// Stops, and returns a check that every count is exact.
    fn finish(self) -> impl FnOnce() {
        self.stop.store(true, Ordering::SeqCst);
        let (mut client, rounds) = self.worker.join().unwrap();
        move || assert_eq!(client.get(&self.keys).unwrap(), vec![Some(rounds); self.keys.len()])
    }
}

fn flipped_bits_are_repaired(scrub_every: &'static str, is_busy: bool) {
    // One store, so that the damage reaches every log and checkpoint of the server.
    let mut subject = Subject::start("1", scrub_every, NO_CHECKPOINTS);
    let load = Load::start(&subject.server, 16);
    let damage = |subject: &Subject| {
        // A young server has only a log. Its repair makes the checkpoints.
        subject.damage_all_and_await_repair();
        assert!(subject.damage_all_and_await_repair() >= 2, "both checkpoints of a shard were damaged");
    };
    if is_busy {
        damage(&subject);
    }
    let check_counts = load.finish();
    if !is_busy {
        damage(&subject);
    }
    subject.kill_and_verify();
    check_counts();
}

#[test]
fn a_busy_server_repairs_its_log_and_both_checkpoints() {
    flipped_bits_are_repaired("100ms", true);
}

#[test]
#[ignore = "takes about 15 seconds"]
fn idle_and_busy_servers_repair_their_files_at_full_size() {
    [false, true].into_iter().for_each(|is_busy| flipped_bits_are_repaired("2s", is_busy));
}

#[test]
fn a_damaged_node_file_is_written_again_and_reported() {
    let subject = Subject::start("2", "100ms", NO_CHECKPOINTS);
    let path = subject.folder.path().join("node.toml");
    let intact = fs::read(&path).unwrap();
    // The warning ends after a pass without damage, so the damage has to go on.
    await_that("dkc status names the file", || {
        await_that("the file is written again", || fs::read(&path).unwrap() == intact);
        flip(&path);
        let status = run_dkc(&subject.server, &["status"]);
        let text = String::from_utf8_lossy(&[status.stdout, status.stderr].concat()).into_owned();
        status.status.code() == Some(1) && text.contains("damage in node.toml") && text.contains("dkc backup")
    });
    await_that("the file is written again", || fs::read(&path).unwrap() == intact);
    await_that("the warning ends", || run_dkc(&subject.server, &["status"]).status.success());
}

/// Each life has this many passes over each of two stores, and this many checkpoints at least.
fn no_damage_is_reported(lives: u64, passes: u64, checkpoints: u64) {
    let mut subject = Subject::start("2", "100ms", FREQUENT_CHECKPOINTS);
    let load = Load::start(&subject.server, 1_000);
    for life in 1..=lives {
        for pass in 1..=passes {
            await_that("a pass is complete", || subject.metric("dkc_scrub_passes_total") >= 2 * pass);
        }
        await_that("the checkpoints are complete", || subject.metric("dkc_checkpoints_total") >= checkpoints);
        assert_eq!(subject.metric("dkc_scrub_damaged_files_total"), 0);
        if life < lives {
            subject.server.kill();
            subject.restart();
        }
    }
    load.finish()();
}

#[test]
fn scrubbing_raises_no_false_alarm_under_load_and_kills() {
    no_damage_is_reported(2, 2, 0);
}

#[test]
#[ignore = "takes minutes"]
fn scrubbing_raises_no_false_alarm_under_load_and_kills_at_full_size() {
    no_damage_is_reported(10, 10, 2);
}
