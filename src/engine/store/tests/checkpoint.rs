//! Tests of checkpoints: histories for the rules C1 to C6, restarts from valid and damaged checkpoints, full and
//! failing disks.

mod log_reuse;
mod purge;

use std::rc::Rc;

use super::store::{Subject, config, increments, refusals, stamp};
use crate::host::MemoryDir;
use crate::store::checkpoint::check::{CheckpointChecker, ReferencedCheckpoint, referenced_checkpoints};
use crate::store::checkpoint::inspection::Manifest;
use crate::store::checkpoint::loader::LoadedState;
use crate::store::checkpoint::{CheckpointConfig, CheckpointNotice, RESERVE_FILE_NAME};
use crate::store::input::Input;
use crate::store::part::{PartBody, PartReply};
use crate::store::{OpenError, Store, StoreConfig, command};
use dkc_counters::Pool;
use dkc_testkit::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{ClusterId, EntryId, Index, Micros, NamespaceId, NodeId, Revision, ShardId, StoreId};
use dkc_types::limits::{CHECKPOINT_RETRY_MICROS_MIN, WAL_BLOCK_BYTES};
use dkc_types::namespace::{NamespaceList, PartScope};
use dkc_types::prng::Prng;
use dkc_wal::{CheckpointFile, CheckpointRef, DiskDone, Record, Wal, WalConfig, WalIdentity, recover};

const SHARD: ShardId = ShardId(1);

/// Makes one checkpoint after another, of small pages.
fn eager() -> StoreConfig {
    let checkpoints = CheckpointConfig::new(1, u64::MAX);
    StoreConfig { checkpoints, page_keys_max: 2, ..config() }
}

/// Makes no further checkpoints.
fn content() -> StoreConfig {
    StoreConfig { checkpoints: CheckpointConfig::new(u64::MAX, 1), ..eager() }
}

impl Subject {
    /// Runs a bounded piece of background work; returns the answers.
    pub(super) fn spare(&mut self) -> Vec<PartReply> {
        self.store.step(self.now, Input::Idle);
        self.settle()
    }

    fn completed(&self) -> u64 {
        self.store.status().checkpoints.completed
    }

    /// Runs until this many more checkpoints are complete.
    fn complete(&mut self, checkpoints: u64) {
        let wanted = self.completed() + checkpoints;
        for number in 0..10_000 {
            if self.completed() >= wanted {
                return;
            }
            // Something new for the next one.
            self.increment(&[(["x", "y", "z"][number % 3], 1)]);
            self.settle();
            self.spare();
        }
        panic!("checkpoints are completed");
    }

    fn digests(&self) -> Vec<(ShardId, Index, u64)> {
        self.store.digests().collect()
    }

    /// Opens a copy of the disk.
    fn again(&self, config: StoreConfig) -> Subject {
        Subject::open(self.dir.clone(), config)
    }

    /// The shard's files, newest first.
    fn files(&self, shard: ShardId) -> Vec<String> {
        let names = self.dir.checkpoints.keys().rev();
        let own = |name: &&String| CheckpointFile::parse(name).is_some_and(|file| file.shard == shard);
        names.filter(own).cloned().collect()
    }
}

/// A restart has recovered the same counts.
fn assert_same(before: &mut Subject, after: &mut Subject, keys: &[&str]) {
    for key in keys {
        assert_eq!(before.count(key), after.count(key), "{key}");
    }
}

#[test]
fn a_restart_begins_with_the_newest_checkpoint() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    for number in 0..7 {
        subject.increment(&[(&format!("key {number}"), number)]);
        subject.settle();
    }
    subject.complete(100);
    let mut again = subject.again(content());
    let restored = again.found.shards.iter().find(|one| one.shard == SHARD).expect("it lives here");
    let newest = restored.checkpoint.expect("there are checkpoints");
    assert!(newest.from.index > Index(40) && restored.rejected.is_empty());
    assert!(again.found.log.base[&SHARD].last_index <= newest.from.index);
    let names: Vec<String> = (0..40).map(|number| format!("key {number}")).collect();
    let keys: Vec<&str> = names.iter().map(String::as_str).chain(["x", "y", "z", "absent"]).collect();
    assert_same(&mut subject, &mut again, &keys);
    assert_eq!(again.store.status().shards[1].checkpoint_index, newest.from.index);
}

/// C1, C3: entries are written between the pages. Replay skips what the pages have and decides no overflow again. What
/// it cannot know is in the second copy of the sessions: retries get their original answers.
#[test]
fn entries_written_during_a_checkpoint_apply_once_and_retries_get_their_original_replies() {
    for seed in 0..60 {
        let mut prng = Prng::new(seed);
        let mut subject = Subject::open(MemoryDir::default(), eager());
        let session = subject.session(b"");
        let mut answers = Vec::new();
        let names: Vec<String> = (0..12).map(|number| format!("key {number}")).collect();
        for sequence in 1..=40 {
            let count = 1 + prng.below(4);
            let items: Vec<(&str, i64)> = (0..count)
                .map(|_| {
                    let delta = [1, i64::MAX, -5, i64::MIN][prng.below(4) as usize];
                    (&names[prng.below(12) as usize][..], delta)
                })
                .collect();
            let stamp = stamp(session, sequence, 0);
            answers.push((stamp, items.clone(), subject.stamped(stamp, &items)));
            for _ in 0..prng.below(3) {
                subject.spare();
            }
        }
        let states = |subject: &Subject| -> Vec<(ShardId, u64)> {
            subject.digests().into_iter().map(|(shard, _, digest)| (shard, digest)).collect()
        };
        let before = states(&subject);
        let mut again = subject.again(content());
        let keys: Vec<&str> = names.iter().map(String::as_str).collect();
        assert_same(&mut subject, &mut again, &keys);
        assert_eq!(states(&again), before, "seed {seed}");
        for (stamp, items, answer) in answers {
            assert_eq!(again.stamped(stamp, &items), answer, "seed {seed}: a retry gets the original answer");
        }
    }
}

/// C4: a checkpoint that no record in the log names is not used, however complete its file is. The file is removed once
/// the end of the log is fixed.
#[test]
fn a_checkpoint_that_the_log_does_not_name_is_not_used() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.increment(&[("a", 7)]);
    subject.settle();
    // Everything is performed except the log's writes.
    let (mut withheld, mut written) = (0, subject.files(SHARD).len());
    for _ in 0..200 {
        subject.store.step(subject.now, Input::Idle);
        let output = subject.store.take_output();
        withheld += output.disk.len();
        subject.perform_files(output.checkpoint);
        written = written.max(subject.files(SHARD).len() + subject.files(ShardId::META).len());
    }
    assert!(withheld > 0 && written > 0, "a whole file waits for its record");
    assert_eq!(subject.completed(), 0);
    let mut again = subject.again(content());
    assert!(again.found.shards.iter().all(|shard| shard.checkpoint.is_none()));
    assert_eq!(again.count("a"), Some(7));
    again.settle();
    assert_eq!(again.files(SHARD).len() + again.files(ShardId::META).len(), 0);
}

/// If the newest checkpoint is damaged anywhere, the one before is used, and the log from there on. If both are
/// damaged, the store refuses to open, with the reason.
#[test]
fn a_damaged_checkpoint_is_passed_over_and_two_are_refused() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    for _ in 0..300 {
        subject.increment(&[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
        subject.settle();
    }
    subject.complete(12);
    // The next one may be under way.
    let is_calm = |subject: &mut Subject| subject.spare().is_empty() && subject.files(SHARD).len() == 2;
    assert!((0..100).any(|_| is_calm(&mut subject)), "two are kept");
    let newest = subject.store.status().shards[1].clone();
    let files = subject.files(SHARD);
    let bytes = newest.checkpoint_bytes as usize;
    for byte in (0..bytes).step_by(7).chain([bytes - 1]) {
        let mut dir = subject.dir.clone();
        dir.checkpoints.get_mut(&files[0]).expect("it is there")[byte] ^= 0x10;
        let mut again = Subject::open(dir, content());
        let restored = again.found.shards.iter().find(|one| one.shard == SHARD).expect("it lives here").clone();
        assert_eq!(restored.rejected.len(), 1, "byte {byte}");
        assert!(restored.checkpoint.expect("the one before").from.index < newest.checkpoint_index);
        assert_same(&mut subject, &mut again, &["a", "b", "c", "d", "e", "x", "absent"]);
    }
    // A missing checkpoint is like a damaged one.
    let mut dir = subject.dir.clone();
    dir.checkpoints.remove(&files[0]);
    assert_same(&mut subject, &mut Subject::open(dir.clone(), content()), &["a", "x"]);
    dir.checkpoints.get_mut(&files[1]).expect("it is there")[100] ^= 1;
    let refused = Store::open(content(), Pool::borrowed(), &mut dir, true, Micros(0), &mut |_| {}).err();
    let refused = refused.expect("no checkpoint is usable");
    assert!(
        matches!(refused, OpenError::NoCheckpoint(SHARD, ..)) && refused.to_string().contains(&files[1]),
        "{refused}"
    );
    assert!(!refused.is_damage(), "one of them cannot be read");
    let damaged = dir.checkpoints[&files[1]].clone();
    dir.checkpoints.insert(files[0].clone(), damaged);
    let refused = Store::open(content(), Pool::borrowed(), &mut dir, true, Micros(0), &mut |_| {}).err();
    assert!(refused.is_some_and(|error| error.is_damage()));
}

/// C5: the older checkpoint is useless without the log behind it.
#[test]
fn the_log_is_kept_for_the_older_checkpoint() {
    mutant::assert_caught("log-kept-from-the-newer-checkpoint", many_segments_lie_between_two_checkpoints);
}

#[test]
fn many_segments_lie_between_two_checkpoints() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    for _ in 0..4 {
        for _ in 0..300 {
            subject.increment(&[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
            subject.settle();
        }
        let applied = subject.store.group(SHARD).expect("it lives here").applied();
        while subject.store.status().shards[1].checkpoint_index < applied {
            subject.complete(1);
        }
    }
    // A further checkpoint may have begun. It must not be completed.
    let mut subject = subject.again(content());
    // The log is freed segment by segment, while it is written.
    for _ in 0..30 {
        subject.increment(&[("a", 1)]);
        subject.settle();
    }
    let number = subject.found.log.groups[&SHARD].kept.newest.expect("there is one").number;
    let mut dir = subject.dir.clone();
    dir.checkpoints.get_mut(&CheckpointFile { shard: SHARD, number }.name()).expect("it is there")[100] ^= 1;
    assert_same(&mut subject, &mut Subject::open(dir, content()), &["a", "b", "c", "d", "e", "absent"]);
}

/// Tools read from a file what the log names it by, load the same state as a restart, and detect every flipped byte.
#[test]
fn manifests_match_the_log_and_detect_every_flipped_byte() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    let session = subject.session(b"job");
    for sequence in 1..=20 {
        subject.stamped(stamp(session, sequence, 0), &[(["a", "b", "c", "d", "e"][sequence as usize % 5], 1)]);
        subject.spare();
    }
    subject.complete(8);
    let again = subject.again(content());
    let mut dir = subject.dir.clone();
    let referenced = referenced_checkpoints(&again.found.log.base, &again.found.log.groups);
    for restored in &again.found.shards {
        let shard = restored.shard;
        let reference = restored.checkpoint.expect("there are checkpoints");
        let file = CheckpointFile { shard, number: reference.number };
        let named = *referenced.iter().find(|one| one.file == file).expect("the log names it");
        assert!(named.is_newest && named.reference == reference);
        let bytes = dir.checkpoints[&file.name()].len() as u64;
        let manifest = Manifest::read(&mut dir, file, bytes).expect("it is whole");
        assert_eq!(manifest.reference, reference);
        let sessions = if shard == SHARD { manifest.contents.sessions } else { manifest.contents.open_sessions };
        assert_eq!((sessions, manifest.contents.names), (1, u64::from(shard == ShardId::META)));
        let (map, pool) = (content().founding_map, Pool::borrowed());
        let checker = CheckpointChecker { store: manifest.preamble.store, map: &map, pool: &pool };
        let loaded = checker.check(&mut dir, &named).expect("it is whole");
        if let LoadedState::Counters(loaded) = loaded.state {
            assert_eq!(loaded.key_count(), manifest.contents.counters);
        }
        let other = CheckpointRef { digest: reference.digest ^ 1, ..reference };
        let other = ReferencedCheckpoint { reference: other, ..named };
        assert!(checker.check(&mut dir, &other).is_err(), "not the one that is named");
        let unreached = ReferencedCheckpoint { log_begins_after: reference.from.index.next(), ..named };
        let error = checker.check(&mut dir, &unreached).err().expect("entries are missing");
        assert!(error.what.contains("the log begins after entry"), "{error}");
        for byte in 0..reference.bytes as usize {
            let mut damaged = dir.clone();
            damaged.checkpoints.get_mut(&file.name()).expect("it is there")[byte] ^= 0x20;
            assert!(Manifest::read(&mut damaged, file, bytes).is_err(), "byte {byte}");
        }
        for blocks in 0..reference.bytes / 4_096 {
            assert!(Manifest::read(&mut dir, file, blocks * 4_096).is_err(), "cut after {blocks} blocks");
        }
    }
}

/// After a damaged checkpoint was skipped, the next ones replace it, and the log is kept for the older one that is
/// left.
#[test]
fn a_damaged_checkpoint_is_replaced() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.increment(&[("a", 1), ("b", 2)]);
    subject.settle();
    subject.complete(8);
    let damaged = subject.files(SHARD)[0].clone();
    subject.dir.checkpoints.get_mut(&damaged).expect("it is there")[60] ^= 1;
    let mut again = subject.again(eager());
    again.complete(3);
    assert!(!again.files(SHARD).contains(&damaged));
    let mut third = again.again(content());
    assert!(third.found.shards.iter().all(|shard| shard.rejected.is_empty()));
    assert_same(&mut again, &mut third, &["a", "b", "x"]);
}

/// A log that still has its first entry needs no checkpoint.
#[test]
fn a_whole_log_needs_no_checkpoint() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.increment(&[("a", 1)]);
    subject.settle();
    subject.complete(3);
    subject.dir.checkpoints.values_mut().for_each(|content| content.fill(0));
    let mut again = subject.again(content());
    assert!(again.found.shards.iter().all(|shard| shard.checkpoint.is_none()));
    assert_same(&mut subject, &mut again, &["a", "x", "y"]);
}

#[test]
fn checkpoints_without_their_log_are_refused() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.complete(2);
    subject.dir.log.files.clear();
    let refused = Store::open(content(), Pool::borrowed(), &mut subject.dir, false, Micros(0), &mut |_| {}).err();
    assert_eq!(refused, Some(OpenError::LogMissing));
}

/// The log behind the older checkpoint is freed, also that of an idle shard.
#[test]
fn the_log_stays_bounded() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    let mut segments = 0;
    for number in 0..2_000 {
        subject.increment(&[(["a", "b", "c"][number % 3], 1)]);
        subject.settle();
        subject.spare();
        segments = segments.max(subject.dir.log.files.len());
    }
    assert!(subject.completed() > 20 && subject.store.status().segment > 60);
    assert!(segments < 20, "{segments} segment files");
    assert_same(&mut subject.again(content()), &mut subject, &["a", "b", "c"]);
}

#[test]
fn a_failed_checkpoint_is_reported_once_and_retried_while_the_store_serves() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.increment(&[("a", 1)]);
    subject.settle();
    let mut failures = Vec::new();
    for _ in 0..400 {
        // Operations fail now and then, so that no checkpoint is completed.
        subject.dir.checkpoint_fails = true;
        subject.store.step(subject.now, Input::Idle);
        let output = subject.store.take_output();
        failures.extend(output.notices.into_iter().filter(|notice| matches!(notice, CheckpointNotice::Failed { .. })));
        subject.perform(output.disk);
        subject.perform_files(output.checkpoint);
        subject.now = subject.now.plus(CHECKPOINT_RETRY_MICROS_MIN);
    }
    let status = subject.store.status().checkpoints;
    assert!(status.failed > 3 && status.completed == 0 && status.last_failure.contains("EIO"), "{status:?}");
    assert!((1..=2).contains(&failures.len()), "it is reported once for each shard: {failures:?}");
    subject.dir.checkpoint_fails = false;
    subject.increment(&[("a", 1)]);
    subject.settle();
    assert_eq!(subject.count("a"), Some(2), "the store serves");
    subject.now = subject.now.plus(100 * CHECKPOINT_RETRY_MICROS_MIN);
    subject.complete(2);
    assert_eq!(subject.store.status().checkpoints.last_failure, "");
    assert!(subject.files(SHARD).len() <= 2, "nothing is left of those that failed");
}

/// The shard whose checkpoint is the oldest comes first, and that of a shard that has none never gets younger.
#[test]
fn a_shard_whose_checkpoints_fail_does_not_keep_the_others_from_theirs() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.dir.unwritable = Some(ShardId::META);
    for _ in 0..200 {
        subject.increment(&[("a", 1)]);
        subject.settle();
        subject.spare();
        subject.pass(CHECKPOINT_RETRY_MICROS_MIN / 10);
    }
    let status = subject.store.status().checkpoints;
    assert!(status.completed > 3 && status.failed > 1, "{status:?}");
    assert!(!status.last_failure.is_empty(), "one still fails: {status:?}");
}

/// W6: on a full disk, the log would take what a failed checkpoint gives away.
#[test]
fn a_failed_checkpoint_leaves_the_reserve_as_large_as_it_was() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    let reserved = |subject: &Subject| subject.dir.checkpoints.get(RESERVE_FILE_NAME).map_or(0, Vec::len);
    subject.complete(6);
    // Until nothing is left to do.
    (0..200).for_each(|_| drop(subject.spare()));
    let (before, mut taken) = (reserved(&subject), 0);
    assert!(before > 0);
    subject.increment(&[("a", 1)]);
    subject.settle();
    (subject.dir.unwritable, subject.dir.log.full) = (Some(SHARD), true);
    for _ in 0..100 {
        // One operation at a time, to see the reserve being taken.
        subject.store.step(subject.now, Input::Idle);
        let output = subject.store.take_output();
        subject.perform(output.disk);
        subject.perform_files(output.checkpoint);
        taken += usize::from(reserved(&subject) == 0);
        subject.pass(CHECKPOINT_RETRY_MICROS_MIN / 4);
    }
    assert!(taken > 0, "a shard whose checkpoint failed gets the reserve");
    let is_back = |subject: &mut Subject| subject.spare().is_empty() && reserved(subject) == before;
    assert!((0..10).any(|_| is_back(&mut subject)), "{} of {before} bytes are left", reserved(&subject));
    // The next one may take it, and keeps no more of it than it needs.
    (subject.dir.unwritable, subject.dir.log.full) = (None, false);
    subject.pass(100 * CHECKPOINT_RETRY_MICROS_MIN);
    subject.complete(3);
    let bytes = subject.store.status().shards[1].checkpoint_bytes as usize;
    assert_eq!(subject.dir.checkpoints[&subject.files(SHARD)[0]].len(), bytes.next_multiple_of(WAL_BLOCK_BYTES));
}

/// Some file systems do not support `fallocate`.
#[test]
fn a_file_system_without_reservations_is_reported_once() {
    let mut subject = Subject::open(MemoryDir::default(), content());
    let mut notices = Vec::new();
    for _ in 0..10 {
        subject.dir.checkpoint_fails = true;
        subject.store.step(subject.now, Input::Idle);
        let output = subject.store.take_output();
        notices.extend(output.notices);
        subject.perform(output.disk);
        subject.perform_files(output.checkpoint);
        subject.now = subject.now.plus(CHECKPOINT_RETRY_MICROS_MIN);
    }
    assert_eq!(notices, [CheckpointNotice::ReserveFailed { why: "EIO".into() }]);
    subject.increment(&[("a", 1)]);
    assert!(refusals(&subject.settle()).is_empty(), "the disk is not full");
}

/// A server that is restarted often, each time before it has completed a checkpoint.
#[test]
fn frequent_restarts_do_not_fill_the_disk() {
    // As in production, segments are large compared with the few writes between two restarts.
    let config = || StoreConfig {
        wal: WalConfig { segment_bytes: 1 << 20, write_bytes_max: 8 << 10, keeps_all: false },
        ..eager()
    };
    let mut subject = Subject::open(MemoryDir::default(), config());
    for life in 1..=100 {
        subject.increment(&[("lives", 1)]);
        subject.settle();
        subject = subject.again(config());
        assert_eq!(subject.count("lives"), Some(life));
        assert!(subject.dir.log.files.len() <= 5, "{} segments after {life} lives", subject.dir.log.files.len());
    }
}

/// W6: a full disk does not prevent the checkpoints that free the log, even if none would be due for a long time.
#[test]
fn checkpoints_still_free_the_log_on_a_full_disk() {
    for log_bytes in [1, 64 << 10] {
        let checkpoints = CheckpointConfig::new(log_bytes, u64::MAX);
        let mut subject = Subject::open(MemoryDir::default(), StoreConfig { checkpoints, ..eager() });
        subject.increment(&[("a", 1), ("b", 1)]);
        subject.settle();
        subject.complete(4);
        subject.dir.log.full = true;
        let mut accepted = 0;
        for _ in 0..3_000 {
            subject.increment(&[("a", 1)]);
            accepted += usize::from(refusals(&subject.settle()).is_empty());
            // A server runs many turns in a second.
            (0..32).for_each(|_| _ = subject.spare());
            subject.pass(1_000_000);
        }
        assert!(accepted > 2_500, "{accepted} of 3,000 were accepted with checkpoints every {log_bytes} bytes");
        assert!(subject.store.status().segment > 60);
        subject.dir.log.full = false;
        let mut again = subject.again(content());
        assert_same(&mut subject, &mut again, &["a", "b"]);
    }
}

/// On a full disk, the room reserved for a checkpoint must not take what the log needs to go on, or nothing is served
/// any more.
#[test]
fn the_log_gets_disk_space_before_checkpoints() {
    let mut subject = Subject::open(MemoryDir::default(), content());
    subject.increment(&[("a", 1)]);
    subject.settle();
    let mut dir = subject.dir.clone();
    let (mut store, _) =
        Store::open(eager(), Pool::borrowed(), &mut dir, true, subject.now, &mut |_| {}).expect("whole");
    assert!(!store.has_durable_log(), "a process begins a segment of its own");
    while !store.has_durable_log() {
        store.step(subject.now, Input::Idle);
        let output = store.take_output();
        assert!(output.checkpoint.is_empty(), "{:?}", output.checkpoint);
        for op in output.disk {
            let (result, buffer) = dir.log.perform(op.action);
            store.step(subject.now, Input::Disk(DiskDone { id: op.id, result, buffer }));
        }
    }
    store.step(subject.now, Input::Idle);
    assert!(!store.take_output().checkpoint.is_empty(), "then it is made");
}

/// Small writes are padded to blocks. What counts is the room that the log takes on disk.
#[test]
fn the_log_stays_as_short_on_disk_as_configured() {
    let checkpoints = CheckpointConfig::new(128 << 10, u64::MAX);
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { checkpoints, ..eager() });
    let mut segments = 0;
    for _ in 0..4_000 {
        subject.increment(&[("a", 1)]);
        subject.settle();
        subject.spare();
        segments = segments.max(subject.dir.log.files.len());
    }
    assert!(segments < 20 && subject.store.status().segment > 100, "{segments} segments of 64 KiB");
}

/// A follower's log may have had other entries where the checkpoint begins and ends, which were truncated.
#[test]
fn truncated_entries_do_not_contradict_a_checkpoint() {
    let mut first = Subject::open(MemoryDir::default(), content());
    first.increment(&[("a", 1)]);
    first.settle();
    // The first checkpoint begins and ends at the first entry of a term. The last ones have entries between their
    // pages.
    let mut subject = first.again(eager());
    (0..200).for_each(|_| drop(subject.spare()));
    let mut dirs = vec![subject.dir.clone()];
    for number in 0..7 {
        subject.increment(&[(["a", "b", "c", "d", "e", "f", "g"][number], 1)]);
        subject.settle();
        subject.spare();
        dirs.push(subject.dir.clone());
    }
    let (mut between, mut noticed) = (0, 0);
    for dir in dirs {
        let rewritten = with_truncated_entries(&dir);
        let mut again = Subject::open(rewritten.clone(), content());
        let restored = again.found.shards.iter().filter_map(|shard| shard.checkpoint);
        between += restored.filter(|one| one.from != one.to).count();
        assert_same(&mut Subject::open(dir, content()), &mut again, &["a", "b", "c", "d", "e", "f", "g", "absent"]);
        // What was there before is not committed because the checkpoint is.
        let mutant = mutant::caught_here("checkpoint-commits-from-the-start");
        let wrong = mutant::with(mutant, || {
            Store::open(content(), Pool::borrowed(), &mut rewritten.clone(), true, Micros(0), &mut |_| {}).is_err()
        });
        noticed += usize::from(wrong);
    }
    assert!(between > 0 && noticed > 0, "{between} checkpoints, {noticed}");
}

/// The same log, except that another entry was at the index of each one before, and was truncated.
fn with_truncated_entries(dir: &MemoryDir) -> MemoryDir {
    let identity = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
    let mut records = Vec::new();
    let mut take = |record| {
        records.push(record);
        Ok(())
    };
    recover(&mut dir.log.clone(), identity, eager().wal, true, &mut take).expect("a good log");
    let mut rewritten = MemoryDir::default();
    rewritten.checkpoints.clone_from(&dir.checkpoints);
    let nothing = recover(&mut rewritten.log, identity, eager().wal, false, &mut |_| Ok(())).expect("no log");
    let mut wal = Wal::new(identity, eager().wal, &nothing);
    let mut last = EntryId::default();
    let no_op = Rc::new(crate::store::command::no_op());
    for record in records {
        if let Record::Entry { shard: SHARD, term, index, commit, .. } = &record {
            if last.index > Index(0) {
                let (shard, commit) = (SHARD, last.index.min(*commit));
                let payload = no_op.clone();
                wal.append(Record::Entry { shard, term: last.term, index: *index, commit, payload });
                wal.append(Record::Truncate { shard, last });
            }
            last = EntryId { index: *index, term: *term };
        }
        wal.append(record);
        loop {
            let mut ops = Vec::new();
            wal.take_ops(Micros(0), &mut ops);
            if ops.is_empty() {
                break;
            }
            for op in ops {
                let (result, buffer) = rewritten.log.perform(op.action);
                wal.done(Micros(0), DiskDone { id: op.id, result, buffer });
            }
        }
    }
    rewritten
}

/// W6: where the next checkpoint would have no room, the state does not grow. Increments of existing keys go on.
#[test]
fn new_keys_are_refused_without_room_for_a_checkpoint() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    subject.increment(&[("old", 1)]);
    subject.settle();
    subject.spare();
    subject.dir.reserve_full = true;
    let mut number = 0;
    let refused = loop {
        number += 1;
        assert!(number < 20_000, "new keys are refused in the end");
        let long = format!("{number:0>1000}");
        subject.increment(&[(&long, 1)]);
        let replies = subject.settle();
        if let [code] = refusals(&replies)[..] {
            break code;
        }
        subject.spare();
    };
    assert_eq!(refused, ErrorCode::DiskFull);
    subject.increment(&[("old", 1)]);
    assert!(refusals(&subject.settle()).is_empty());
    subject.dir.reserve_full = false;
    subject.pass(2_000_000);
    // One may be under way, and is finished first.
    (0..50).for_each(|_| drop(subject.spare()));
    subject.increment(&[("new", 1)]);
    assert!(refusals(&subject.settle()).is_empty(), "there is room again");
    assert_eq!((subject.count("old"), subject.count("new")), (Some(2), Some(1)));
}

/// The meta shard's own checkpoint restores session ids, names and epochs.
#[test]
fn the_meta_shard_is_recovered_from_its_checkpoint() {
    let mut subject = Subject::open(MemoryDir::default(), eager());
    let first = subject.session(b"job");
    for _ in 0..10 {
        subject.session(b"");
    }
    subject.complete(8);
    let mut again = subject.again(content());
    let meta = again.found.shards.iter().find(|one| one.shard == ShardId::META).expect("it lives here");
    assert!(meta.checkpoint.is_some());
    let resumed = again.session(b"job");
    assert_eq!((resumed.0, resumed.1.0), (first.0, 2));
    assert_eq!(again.session(b"").0, dkc_types::ids::SessionId(12));
    let encoded = increments(&[("a", 1)], Some(stamp(resumed, 1, 0)));
    again.ask(encoded);
    assert!(refusals(&again.settle()).is_empty());
}

/// The table after the clear has other pages than the one before it, and comes from the log.
#[test]
fn a_namespace_that_is_cleared_during_a_checkpoint_is_restored() {
    let namespace = NamespaceId(1);
    let count = |subject: &mut Subject, keys: usize| {
        for number in 0..keys {
            let mut part = increments(&[(&format!("key {number}"), 1)], None);
            let PartBody::Increment { encoded, .. } = &mut part else { panic!("increments") };
            let plain = std::mem::take(encoded);
            command::push_scope(encoded, PartScope { namespace, ..PartScope::DEFAULT });
            encoded.extend(plain);
            subject.ask(part);
        }
        assert_eq!(refusals(&subject.settle()), []);
    };
    for steps in 0..30 {
        let mut subject = Subject::open(MemoryDir::default(), eager());
        count(&mut subject, 20);
        (0..steps).for_each(|_| _ = subject.spare());
        let (revision, existing) = (Revision(5), vec![(namespace, Revision(5))]);
        subject.ask(PartBody::LearnNamespaces(NamespaceList { revision, last: namespace, existing, settings: None }));
        count(&mut subject, 1);
        let before = subject.completed();
        assert!((0..200).any(|_| subject.spare().is_empty() && subject.completed() > before));
        let again = subject.again(content());
        assert!(again.found.shards.iter().all(|shard| shard.rejected.is_empty()), "after {steps} steps");
        let state = |subject: &Subject| subject.digests().iter().find(|one| one.0 == SHARD).map(|one| one.2);
        assert_eq!(state(&again), state(&subject), "after {steps} steps");
    }
}

#[test]
fn pages_of_a_later_table_are_noticed() {
    mutant::assert_caught("later-tables-in-checkpoints", a_namespace_that_is_cleared_during_a_checkpoint_is_restored);
}
