//! Segments that are reused without zero-filling, in real files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use super::{Bench, contents, log_directory};
use crate::runtime::disk::Operation;
use crate::runtime::disk::back_end::BackEnd;
use crate::runtime::disk::log_ops::LogStep;
use crate::runtime::disk::sync_method::SyncMethod;
use crate::types::disk_io::DiskIo;
use crate::types::ids::{Micros, SegmentEpoch};
use crate::types::limits::WAL_SECTOR_BYTES;
use crate::types::prng::Prng;
use crate::wal::busy_log::BusyLog;
use crate::wal::memory_dir::MemoryLogDir;
use crate::wal::recovery::RecoveryCase;
use crate::wal::{Recycled, segment_file_name};

#[test]
fn a_recycled_file_keeps_its_old_content_only_if_it_has_the_expected_size() {
    const BYTES: usize = 64 << 10;
    let (old, new) = (SegmentEpoch(1), SegmentEpoch(2));
    for (old_bytes, keep_until) in
        [(Some(BYTES), BYTES), (Some(BYTES), BYTES / 2), (Some(BYTES / 2), BYTES), (None, BYTES)]
    {
        let data = tempfile::tempdir().expect("a temporary directory");
        let mut directory = log_directory(data.path());
        if let Some(bytes) = old_bytes {
            fs::write(directory.path().join(segment_file_name(old)), vec![7; bytes]).expect("written");
        }
        let recycled = Recycled { epoch: old, keep: 8_192..keep_until as u64 };
        Bench::new(&directory).make(new, Some(recycled), BYTES as u64);

        let mut expected = vec![0; BYTES];
        expected[8_192..keep_until].fill(if old_bytes == Some(BYTES) { 7 } else { 0 });
        assert!(contents(&mut directory, new, BYTES as u64) == expected, "{old_bytes:?} bytes, kept to {keep_until}");
    }
}

#[test]
fn a_new_file_with_a_hole_is_noticed() {
    dkc_testkit::mutant::assert_caught(
        "new-file-keeps",
        a_recycled_file_keeps_its_old_content_only_if_it_has_the_expected_size,
    );
}

/// Follows a real directory and the syncs in it, to tell what a crash could leave. Files are identified by inode.
#[derive(Default)]
struct CrashImages {
    path: PathBuf,
    /// Each state of the names since the last sync of the directory. The current one is last.
    names: Vec<BTreeMap<String, u64>>,
    live: BTreeMap<u64, Vec<u8>>,
    durable: BTreeMap<u64, Vec<u8>>,
}

impl CrashImages {
    fn read_directory(&mut self) {
        let mut names = BTreeMap::new();
        for entry in fs::read_dir(&self.path).expect("a directory").map(|entry| entry.expect("an entry")) {
            let inode = entry.metadata().expect("a file").ino();
            names.insert(entry.file_name().into_string().expect("a segment's name"), inode);
            self.live.insert(inode, fs::read(entry.path()).expect("a file"));
        }
        self.names.push(names);
        self.names.dedup();
    }

    fn note_sync(&mut self, inode: u64) {
        match self.live.get(&inode) {
            Some(content) => _ = self.durable.insert(inode, content.clone()),
            None => _ = self.names.drain(..self.names.len() - 1),
        }
    }

    /// The files with these names. Each sector that was not synced survives with a chance of `halves` in two.
    fn image(&self, names: &BTreeMap<String, u64>, halves: u64, prng: &mut Prng) -> MemoryLogDir {
        let file = |(name, inode): (&String, &u64)| {
            // Blocks that were never synced may hold anything.
            let mut content = self.durable.get(inode).cloned().unwrap_or_default();
            content.resize(self.live[inode].len(), 0xee);
            let sectors = content.chunks_mut(WAL_SECTOR_BYTES).zip(self.live[inode].chunks(WAL_SECTOR_BYTES));
            sectors.filter(|_| prng.chance(halves, 2)).for_each(|(sector, live)| sector.copy_from_slice(live));
            (name.clone(), content)
        };
        MemoryLogDir { files: names.iter().map(file).collect(), ..MemoryLogDir::default() }
    }
}

/// The inode that a completed system call has synced, if any.
fn synced_inode(work: &Operation, is_linked_sync: bool) -> Option<u64> {
    let file = match work {
        Operation::Append(append) if is_linked_sync || append.method == SyncMethod::SyncedWrite => &append.file,
        Operation::Chain(LogStep::Sync { file, .. }) => file,
        _ => return None,
    };
    Some(rustix::fs::fstat(file).expect("it is open").st_ino)
}

/// Runs a log until its files are in their third use, and checks every kind of crash after each system call.
fn crash_after_each_system_call(back_end: BackEnd) {
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = log_directory(data.path());
    let mut bench = Bench::with(&directory, back_end);
    let mut images = CrashImages { path: directory.path().into(), ..CrashImages::default() };
    let (mut log, mut prng, mut torn) = (BusyLog::starting_at(1), Prng::new(1), 0);
    while log.wal.segment() < SegmentEpoch(11) {
        for op in log.next_ops() {
            bench.disk.submit(op);
            while !bench.disk.is_idle() {
                let Some(completion) = bench.disk.back_end.take_completion() else {
                    bench.epoll.wait(Duration::from_secs(3_600), drop);
                    continue;
                };

                // A kill leaves the last of these images: the current names, and all sectors.
                images.read_directory();
                for (names, halves) in images.names.iter().flat_map(|names| [0, 1, 2].map(|halves| (names, halves))) {
                    let case = log.assert_intact(&images.image(names, halves, &mut prng));
                    torn += usize::from(case == RecoveryCase::TornTail);
                }

                let work = &bench.disk.slots[completion.slot].as_ref().expect("it is under way").work;
                if let Some(inode) = synced_inode(work, completion.is_sync) {
                    images.note_sync(inode);
                }
                bench.disk.complete(completion, &mut bench.ended);
            }
            let done = bench.ended.pop().expect("the operation has ended");
            assert_eq!(done.result, Ok(()));
            log.wal.done(Micros(0), done);
        }
    }
    assert!(images.live.len() == 4 && torn > 50, "{} files, {torn} torn writes", images.live.len());
}

#[test]
fn with_io_uring_no_crash_during_a_reuse_loses_a_write_or_raises_an_alarm() {
    match BackEnd::new(DiskIo::Uring, &[]) {
        Ok(back_end) => crash_after_each_system_call(back_end),
        Err(_) => dkc_testkit::skip("io_uring is not available"),
    }
}

#[test]
fn with_threads_no_crash_during_a_reuse_loses_a_write_or_raises_an_alarm() {
    crash_after_each_system_call(BackEnd::new(DiskIo::Threads, &[]).expect("threads start"));
}
