//! Tests of the disk with the real kernel and file system. They use io_uring if it works, unless `DKC_IO` is `threads`.

mod reuse;

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{MemfdFlags, Mode, SealFlags, fcntl_add_seals, memfd_create};

use crate::runtime::disk::checkpoint_dir::StoreDirectory;
use crate::runtime::disk::threads::status_of;
use crate::runtime::disk::*;
use crate::runtime::os::file_system::FileSystem;
use crate::store::checkpoint::{CheckpointDir, FileAction, RESERVE_FILE_NAME};
use crate::types::disk_io::DiskIo;
use crate::types::ids::{CheckpointNumber, ShardId, StoreId};
use crate::types::limits::{APPEND_TRIAL_EVERY_MIN, WAL_BLOCK_BYTES, WAL_SEGMENT_BYTES_MIN, WAL_WRITE_BYTES_MAX};
use crate::wal::{CheckpointFile, Recycled, SegmentDir};

const SEGMENT_BYTES: u64 = WAL_SEGMENT_BYTES_MIN + WAL_BLOCK_BYTES as u64;

/// A disk, and results that no test has asked for yet.
struct Bench {
    disk: Disk,
    epoll: Epoll,
    ended: Vec<DiskDone>,
    next_id: u64,
}

impl Bench {
    fn new(directory: &LogDirectory) -> Bench {
        let wants_threads = std::env::var("DKC_IO").is_ok_and(|io| io == "threads");
        let ring = BackEnd::new(DiskIo::Uring, &[]).ok().filter(|_| !wants_threads);
        Bench::with(directory, ring.unwrap_or_else(|| BackEnd::new(DiskIo::Threads, &[]).expect("threads start")))
    }

    fn with(directory: &LogDirectory, back_end: BackEnd) -> Bench {
        let pace = FillPace::new(fill_pace::NodeFillPace::new(1), StoreId(0));
        let disk = Disk::open(directory, back_end, pace).expect("a handle");
        let epoll = Epoll::new().expect("a descriptor");
        disk.register(&epoll).expect("room");
        Bench { disk, epoll, ended: Vec::new(), next_id: 0 }
    }

    fn submit(&mut self, action: DiskAction) -> DiskOpId {
        self.next_id += 1;
        let id = DiskOpId(self.next_id);
        self.disk.submit(DiskOp { id, action });
        id
    }

    /// Waits as a driver does until there is something to collect.
    fn sleep(&mut self) {
        if !self.disk.has_ended() {
            self.epoll.wait(Duration::from_secs(3_600), drop);
        }
    }

    fn wait_for(&mut self, id: DiskOpId) -> DiskDone {
        loop {
            if let Some(index) = self.ended.iter().position(|done| done.id == id) {
                return self.ended.swap_remove(index);
            }
            self.sleep();
            self.disk.reap(&mut self.ended);
        }
    }

    fn perform(&mut self, action: DiskAction) -> DiskDone {
        let id = self.submit(action);
        self.wait_for(id)
    }

    fn succeed(&mut self, action: DiskAction) {
        let text = format!("{action:?}");
        assert_eq!(self.perform(action).result, Ok(()), "{text}");
    }

    fn perform_file(&mut self, action: FileAction) -> Result<(), DiskError> {
        self.next_id += 1;
        self.disk.submit_file(FileOp { id: FileOpId(self.next_id), action });
        let mut ended = Vec::new();
        while ended.is_empty() {
            self.sleep();
            self.disk.reap(&mut self.ended);
            self.disk.reap_files(&mut ended);
        }
        ended.remove(0).result
    }

    /// Runs until no operation is under way. The first `count` completions of the steps that are chosen get this error.
    fn run_with_error(&mut self, error: Errno, mut count: u32, is_chosen: impl Fn(&Operation) -> bool) {
        while !self.disk.is_idle() {
            let Some(mut completion) = self.disk.back_end.take_completion() else {
                self.epoll.wait(Duration::from_secs(3_600), drop);
                continue;
            };
            let work = &self.disk.slots[completion.slot].as_ref().expect("it is under way").work;
            if count > 0 && !completion.is_sync && is_chosen(work) {
                (count, completion.result) = (count - 1, -error.raw_os_error());
            }
            self.disk.complete(completion, &mut self.ended);
        }
    }

    /// Makes a segment of zeros, published and durable.
    fn make(&mut self, epoch: SegmentEpoch, recycle: Option<Recycled>, bytes: u64) {
        self.succeed(DiskAction::Zero { epoch, recycle, bytes });
        self.succeed(DiskAction::SyncFile { epoch });
        self.succeed(DiskAction::Publish { epoch });
        self.succeed(DiskAction::SyncDir);
    }

    fn adopt(&self, file: File) -> Rc<OpenFile> {
        Rc::new(self.disk.back_end.adopt(file, FileStatus::default()))
    }

    /// Writes to a file that is no segment, as if it were one.
    fn write_to(&mut self, file: File, bytes: usize) -> DiskDone {
        let epoch = SegmentEpoch(99);
        self.disk.files.insert(epoch, self.adopt(file));
        self.perform(DiskAction::Write { epoch, offset: 0, buffer: AlignedBuffer::zeroed(bytes) })
    }
}

fn log_directory(data_directory: &Path) -> LogDirectory {
    LogDirectory::open(data_directory, StoreId(0)).expect("the directory can be made")
}

fn filled(bytes: usize, value: u8) -> AlignedBuffer {
    let mut buffer = AlignedBuffer::zeroed(bytes);
    buffer.fill(value);
    buffer
}

fn contents(directory: &mut LogDirectory, epoch: SegmentEpoch, bytes: u64) -> Vec<u8> {
    let mut buffer = AlignedBuffer::zeroed(bytes as usize);
    directory.read(epoch, 0, &mut buffer).expect("the segment can be read");
    buffer.to_vec()
}

/// Makes a segment, writes to it twice, and reads it back, as recovery does after a restart.
fn segment_from_zeros_to_recovery(mut directory: LogDirectory) {
    let epoch = SegmentEpoch(1);
    let mut bench = Bench::new(&directory);
    bench.make(epoch, None, SEGMENT_BYTES);
    let written = [(0, filled(WAL_BLOCK_BYTES, 1)), (WAL_BLOCK_BYTES as u64, filled(3 * WAL_BLOCK_BYTES, 2))];
    let mut expected = vec![0; SEGMENT_BYTES as usize];
    for (offset, buffer) in written {
        expected[offset as usize..][..buffer.len()].copy_from_slice(&buffer);
        let sent = (buffer.as_ptr(), buffer.len());
        let done = bench.perform(DiskAction::Write { epoch, offset, buffer });
        assert_eq!(done.result, Ok(()));
        let back = done.buffer.expect("the buffer comes back");
        assert_eq!((back.as_ptr(), back.len()), sent);
    }
    drop(bench);
    directory.make_durable(epoch, 4 * WAL_BLOCK_BYTES as u64).expect("the segment can be made durable");
    assert!(contents(&mut directory, epoch, SEGMENT_BYTES) == expected);
    let files = directory.list().expect("the directory can be listed");
    assert_eq!(files.len(), 1);
    assert_eq!((files[0].name.as_str(), files[0].bytes), ("0000000000000001.wal", SEGMENT_BYTES));
}

#[test]
fn a_segment_is_made_written_and_read_back() {
    let data = tempfile::tempdir().expect("a temporary directory");
    segment_from_zeros_to_recovery(log_directory(data.path()));
}

#[test]
fn a_segment_is_made_written_and_read_back_where_direct_io_is_refused() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut directory = log_directory(data.path());
    directory.pretend_buffered();
    assert!(!Bench::new(&directory).disk.direct_io());
    segment_from_zeros_to_recovery(directory);
}

#[test]
fn a_segment_is_made_written_and_read_back_in_memory() {
    let is_tmpfs = File::open("/dev/shm").is_ok_and(|folder| FileSystem::of(folder) == FileSystem::Memory);
    let data = is_tmpfs.then(|| tempfile::tempdir_in("/dev/shm").ok()).flatten();
    let Some(data) = data else {
        return dkc_testkit::skip("/dev/shm is no tmpfs that we may write to");
    };
    segment_from_zeros_to_recovery(log_directory(data.path()));
}

#[test]
fn a_recycled_segment_keeps_its_file_and_loses_its_content() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut directory = log_directory(data.path());
    let inode = |directory: &LogDirectory, name: &str| directory.path().join(name).metadata().map(|m| m.ino()).ok();
    let (first, second) = (SegmentEpoch(1), SegmentEpoch(2));
    let mut bench = Bench::new(&directory);
    bench.make(first, None, SEGMENT_BYTES);
    let buffer = filled(4 * WAL_BLOCK_BYTES, 7);
    bench.succeed(DiskAction::Write { epoch: first, offset: 0, buffer });
    let inode_before = inode(&directory, "0000000000000001.wal");

    bench.make(second, Some(Recycled { epoch: first, keep: 0..0 }), SEGMENT_BYTES);
    assert_eq!(inode(&directory, "0000000000000002.wal"), inode_before);
    assert_eq!(inode(&directory, "0000000000000001.wal"), None);
    assert!(contents(&mut directory, second, SEGMENT_BYTES).iter().all(|&byte| byte == 0));
}

#[test]
fn recycling_makes_the_right_length_and_can_be_tried_again() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut directory = log_directory(data.path());
    let mut bench = Bench::new(&directory);
    bench.make(SegmentEpoch(1), None, 2 * SEGMENT_BYTES);
    // The configured segment size was larger before.
    let zero = || DiskAction::Zero {
        epoch: SegmentEpoch(2),
        recycle: Some(Recycled { epoch: SegmentEpoch(1), keep: 0..0 }),
        bytes: SEGMENT_BYTES,
    };
    bench.succeed(zero());
    // Segment 1 is gone now, and its successor exists unfinished.
    bench.succeed(zero());
    let files = directory.list().expect("the directory can be listed");
    assert_eq!(files.len(), 1);
    assert_eq!((files[0].name.as_str(), files[0].bytes), ("0000000000000002.tmp", SEGMENT_BYTES));
    for _ in 0..2 {
        bench.succeed(DiskAction::Discard { epoch: SegmentEpoch(2) });
        assert_eq!(directory.list(), Ok(vec![]));
    }
}

#[test]
fn a_published_segment_is_never_replaced() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let epoch = SegmentEpoch(1);
    let mut directory = log_directory(data.path());
    let mut bench = Bench::new(&directory);
    bench.make(epoch, None, SEGMENT_BYTES);
    bench.succeed(DiskAction::Write { epoch, offset: 0, buffer: filled(WAL_BLOCK_BYTES, 7) });
    bench.succeed(DiskAction::Zero { epoch, recycle: None, bytes: SEGMENT_BYTES });
    let done = bench.perform(DiskAction::Publish { epoch });
    assert!(matches!(&done.result, Err(DiskError::Failed(text)) if text.contains("File exists")), "{done:?}");
    assert_eq!(contents(&mut directory, epoch, SEGMENT_BYTES)[0], 7);
}

#[test]
fn an_operation_that_cannot_start_fails_and_returns_its_buffer() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    let write = |bytes| DiskAction::Write { epoch: SegmentEpoch(9), offset: 0, buffer: AlignedBuffer::zeroed(bytes) };
    let done = bench.perform(write(WAL_BLOCK_BYTES));
    assert_eq!(done.result, Err(DiskError::Failed("0000000000000009.wal is not open".into())));
    assert!(done.buffer.is_some());

    let ids: Vec<_> = (0..=DISK_OPERATIONS_MAX).map(|_| bench.submit(DiskAction::SyncDir)).collect();
    for (index, id) in ids.into_iter().enumerate() {
        let done = bench.wait_for(id);
        assert_eq!(done.result.is_ok(), index < DISK_OPERATIONS_MAX, "{done:?}");
    }
    bench.succeed(DiskAction::SyncDir);
}

#[test]
fn a_full_disk_is_told_from_a_broken_one() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    let full = File::options().write(true).open("/dev/full").expect("/dev/full can be written");
    let done = bench.write_to(full, WAL_BLOCK_BYTES);
    assert_eq!(done.result, Err(DiskError::Full));
    assert!(done.buffer.is_some());

    let unwritable = File::open("/dev/null").expect("/dev/null can be read");
    let done = bench.write_to(unwritable, WAL_BLOCK_BYTES);
    assert!(matches!(&done.result, Err(DiskError::Failed(text)) if text.starts_with("write 4096 bytes at 0")));
}

#[test]
fn a_short_write_is_a_failure() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    // Half of the write is beyond the end of a file that cannot grow.
    let file = File::from(memfd_create("log", MemfdFlags::ALLOW_SEALING).expect("a file in memory"));
    file.set_len(WAL_WRITE_BYTES_MAX as u64).expect("room");
    fcntl_add_seals(&file, SealFlags::GROW).expect("it allows seals");
    let (epoch, offset) = (SegmentEpoch(1), WAL_WRITE_BYTES_MAX as u64 / 2);
    bench.disk.files.insert(epoch, bench.adopt(file));
    let done = bench.perform(DiskAction::Write { epoch, offset, buffer: filled(WAL_WRITE_BYTES_MAX, 7) });
    assert!(matches!(&done.result, Err(DiskError::Failed(text)) if text.contains("were written")), "{done:?}");
}

#[test]
fn a_write_that_is_interrupted_is_submitted_again_a_few_times_and_a_sync_never() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    let epoch = SegmentEpoch(1);
    bench.make(epoch, None, SEGMENT_BYTES);
    let write = || DiskAction::Write { epoch, offset: 0, buffer: filled(WAL_BLOCK_BYTES, 7) };
    let mut attempts = |action, error, failures, is_chosen: fn(&Operation) -> bool| {
        let before = bench.disk.submissions();
        let id = bench.submit(action);
        bench.run_with_error(error, failures, is_chosen);
        (bench.wait_for(id).result.is_ok(), (bench.disk.submissions() - before) as u32)
    };
    for error in [Errno::AGAIN, Errno::INTR] {
        assert_eq!(attempts(write(), error, RETRIES_MAX, |_| true), (true, RETRIES_MAX + 1));
        assert_eq!(attempts(write(), error, RETRIES_MAX + 1, |_| true), (false, RETRIES_MAX + 1));
        assert_eq!(attempts(DiskAction::SyncFile { epoch }, error, 1, |_| true), (false, 1));
        let zero = DiskAction::Zero { epoch: SegmentEpoch(2), recycle: None, bytes: WAL_BLOCK_BYTES as u64 };
        assert!(attempts(zero, error, 1, |work| matches!(work, Operation::Chain(LogStep::Fill { .. }))).0);
    }
    assert_eq!(attempts(write(), Errno::IO, 1, |_| true), (false, 1));

    // The sync that is linked to a write is not repeated either.
    let (file, buffer, since) = (bench.disk.files[&epoch].clone(), filled(WAL_BLOCK_BYTES, 7), Instant::now());
    let (method, again) = (SyncMethod::LinkedSync, -Errno::AGAIN.raw_os_error());
    let (written, synced) = (Some(WAL_BLOCK_BYTES as i32), Some(again));
    let append = Append { file, epoch, offset: 0, buffer, method, since, written, synced };
    assert!(!Slot::new(None, Operation::Append(append), None).should_retry(again));
}

#[test]
fn durable_means_all_written_and_synced() {
    const EIO: i32 = -5;
    const ENOSPC: i32 = -28;
    const ECANCELED: i32 = -125;
    const ALL: i32 = WAL_BLOCK_BYTES as i32;
    let data = tempfile::tempdir().expect("a temporary directory");
    let file = Bench::new(&log_directory(data.path())).adopt(File::open("/dev/null").expect("/dev/null can be read"));
    let outcome = |written, synced| {
        let (buffer, since) = (AlignedBuffer::zeroed(WAL_BLOCK_BYTES), Instant::now());
        Append {
            file: file.clone(),
            epoch: SegmentEpoch(1),
            offset: 0,
            buffer,
            method: SyncMethod::LinkedSync,
            since,
            written,
            synced,
        }
        .outcome()
    };
    for unfinished in [(None, None), (Some(ALL), None), (None, Some(0)), (Some(EIO), None)] {
        assert_eq!(outcome(unfinished.0, unfinished.1), None, "{unfinished:?}");
    }
    assert_eq!(outcome(Some(ALL), Some(0)), Some(Ok(())));
    assert_eq!(outcome(Some(ENOSPC), Some(ECANCELED)), Some(Err(DiskError::Full)));
    let failures = [
        (ALL, EIO, "sync"),
        (ALL, ECANCELED, "sync"),
        (EIO, ECANCELED, "write"),
        (EIO, 0, "write"),
        (512, 0, "write"),
        (0, 0, "write"),
    ];
    for (written, synced, culprit) in failures {
        let result = outcome(Some(written), Some(synced));
        let named = matches!(&result, Some(Err(DiskError::Failed(text))) if text.starts_with(culprit));
        assert!(named, "{written} {synced}: {result:?}");
    }
}

#[test]
fn a_dropped_disk_finishes_what_the_kernel_holds() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let epoch = SegmentEpoch(1);
    let mut directory = log_directory(data.path());
    let mut bench = Bench::new(&directory);
    bench.make(epoch, None, SEGMENT_BYTES);
    bench.submit(DiskAction::Zero { epoch: SegmentEpoch(2), recycle: None, bytes: 64 << 20 });
    bench.submit(DiskAction::Write { epoch, offset: 0, buffer: filled(WAL_WRITE_BYTES_MAX, 7) });
    drop(bench);
    // The write was submitted, so it is complete. The chain of steps that writes zeros has stopped.
    assert!(contents(&mut directory, epoch, WAL_WRITE_BYTES_MAX as u64).iter().all(|&byte| byte == 7));
    for file in directory.list().expect("the directory can be listed") {
        assert!(file.name.ends_with(".wal") || file.bytes < 64 << 20);
    }
    // A new disk can make the same segment again.
    Bench::new(&directory).make(SegmentEpoch(2), None, SEGMENT_BYTES);
}

#[test]
fn a_failed_back_end_reports_everything_and_starts_nothing() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    let id = bench.submit(DiskAction::Zero { epoch: SegmentEpoch(1), recycle: None, bytes: SEGMENT_BYTES });
    bench.disk.close("the ring is broken".into());
    let failed = Err(DiskError::Failed("the ring is broken".into()));
    assert_eq!(bench.wait_for(id).result, failed);
    assert_eq!(bench.perform(DiskAction::SyncDir).result, failed);
}

#[test]
fn only_the_newest_segments_stay_open() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut bench = Bench::new(&log_directory(data.path()));
    for epoch in (1..=3).map(SegmentEpoch) {
        bench.make(epoch, None, WAL_BLOCK_BYTES as u64);
    }
    let write = |epoch| DiskAction::Write { epoch, offset: 0, buffer: AlignedBuffer::zeroed(WAL_BLOCK_BYTES) };
    bench.succeed(write(SegmentEpoch(2)));
    assert_eq!(bench.disk.files.keys().copied().collect::<Vec<_>>(), [SegmentEpoch(2), SegmentEpoch(3)]);
    assert!(bench.perform(write(SegmentEpoch(1))).result.is_err());
}

/// If the number of open checkpoint files were limited, checkpoints that the store makes would close the file of one
/// that arrives from another store, and that would start again each time.
#[test]
fn a_checkpoint_is_written_to_however_many_are_begun_meanwhile() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    let file = |number| CheckpointFile { shard: ShardId(1), number: CheckpointNumber(number) };
    let write = || FileAction::Write { file: file(1), offset: 0, buffer: AlignedBuffer::zeroed(WAL_BLOCK_BYTES) };
    for number in 1..=4 {
        assert_eq!(bench.perform_file(FileAction::Create { file: file(number), from_reserve: false }), Ok(()));
    }
    assert_eq!(bench.perform_file(write()), Ok(()));
    assert_eq!(bench.perform_file(FileAction::Sync { file: file(1), bytes: WAL_BLOCK_BYTES as u64 }), Ok(()));
    assert!(bench.perform_file(write()).is_err(), "it is complete");
    assert_eq!(bench.perform_file(FileAction::Remove { file: file(2) }), Ok(()));
    assert_eq!(directory.checkpoints.list().expect("a listing").len(), 3);
}

/// The reserve is as large as the largest shard, and also taken for smaller ones.
#[test]
fn a_checkpoint_keeps_no_disk_space_of_the_reserve_that_it_does_not_need() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    let file = CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) };
    let path = directory.log.path().with_file_name("checkpoint");
    let on_disk = |name: &str| 512 * path.join(name).metadata().expect("the file is there").blocks();
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes: 4 << 20 }), Ok(()));
    assert!(on_disk(RESERVE_FILE_NAME) >= 4 << 20);
    let bytes = WAL_BLOCK_BYTES as u64;
    for action in [
        FileAction::Create { file, from_reserve: true },
        FileAction::Write { file, offset: 0, buffer: AlignedBuffer::zeroed(WAL_BLOCK_BYTES) },
        FileAction::Sync { file, bytes },
    ] {
        assert_eq!(bench.perform_file(action), Ok(()));
    }
    assert!(on_disk(&file.name()) < 1 << 20);
    // As the next reserve it gets all its space again, or less.
    assert_eq!(bench.perform_file(FileAction::Retire { file }), Ok(()));
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes: 4 << 20 }), Ok(()));
    assert!(on_disk(RESERVE_FILE_NAME) >= 4 << 20);
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes }), Ok(()));
    assert!(on_disk(RESERVE_FILE_NAME) < 1 << 20);
}

#[test]
fn a_replaced_reserve_has_its_space_and_none_of_the_old_content() {
    const BYTES: usize = 1 << 20;
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    let reserve = directory.log.path().with_file_name("checkpoint").join(RESERVE_FILE_NAME);
    std::fs::write(&reserve, vec![7; BYTES]).expect("written");

    assert_eq!(bench.perform_file(FileAction::ReplaceReserve { bytes: BYTES as u64 }), Ok(()));
    assert!(std::fs::read(&reserve).expect("it is there") == vec![0; BYTES]);
    assert!(512 * reserve.metadata().expect("it is there").blocks() >= BYTES as u64);
}

#[test]
fn removed_files_are_freed_piece_by_piece_and_hard_links_keep_their_content() {
    const BYTES: usize = 4 << 20;
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    // As if the log were written all the time, however slow this test is.
    bench.disk.freeing.note_append(Instant::now() + Duration::from_secs(3_600), 0);
    let (epoch, file) = (SegmentEpoch(1), CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) });
    let segment = directory.log.path().join(segment_file_name(epoch));
    let checkpoint = directory.log.path().with_file_name("checkpoint").join(file.name());
    let (reserve, link) = (checkpoint.with_file_name(RESERVE_FILE_NAME), data.path().join("link"));
    for is_linked in [false, true] {
        for (path, action) in [
            (&segment, None),
            (&checkpoint, Some(FileAction::Remove { file })),
            (&reserve, Some(FileAction::Retire { file })),
            (&reserve, Some(FileAction::Reserve { bytes: 1 << 20 })),
        ] {
            let case = format!("{action:?}, linked: {is_linked}");
            std::fs::write(&checkpoint, "the next reserve").expect("written");
            std::fs::write(path, vec![7; BYTES]).expect("written");
            let watched = File::open(path).expect("it is there");
            watched.sync_all().expect("it has its blocks");
            if is_linked {
                std::fs::hard_link(path, &link).expect("linked");
            }
            let status = status_of(watched.as_fd()).expect("it is open");
            assert!(bench.disk.freeing.accepts(status), "this test needs 2 GiB of free disk space");
            let submissions = bench.disk.submissions();
            match action {
                Some(action) => assert_eq!(bench.perform_file(action), Ok(()), "{case}"),
                None => bench.succeed(DiskAction::Remove { epoch }),
            }
            while !bench.disk.is_idle() {
                bench.sleep();
                bench.disk.reap(&mut bench.ended);
            }
            let (metadata, steps) = (watched.metadata().expect("it is open"), bench.disk.submissions() - submissions);
            assert_eq!(metadata.nlink(), u64::from(is_linked), "{case}");
            if is_linked {
                assert!(std::fs::read(&link).expect("it is there") == vec![7; BYTES], "{case}");
                std::fs::remove_file(&link).expect("removed");
            } else {
                assert!(metadata.blocks() < 64 && steps > 16, "{case}: {} blocks, {steps} steps", metadata.blocks());
            }
        }
    }
    assert_eq!(reserve.metadata().expect("a new one").len(), 1 << 20);
    bench.succeed(DiskAction::Remove { epoch });
    bench.perform_file(FileAction::Remove { file }).expect("removed");
    assert_eq!(bench.perform_file(FileAction::Remove { file }), Ok(()), "what is gone can be removed again");
    assert!(bench.ended.is_empty(), "the store hears nothing of the pieces");
}

/// The store counts on the space of a removed file when the disk is full.
#[test]
fn a_file_is_freed_at_once_if_disk_space_is_short() {
    let (file, freeing) = (tempfile::tempfile().expect("a temporary file"), Freeing::default());
    let status = rustix::fs::fstatvfs(&file).expect("the file system tells");
    file.set_len(status.f_blocks * status.f_frsize).expect("a sparse file");
    assert!(!freeing.accepts(status_of(file.as_fd()).expect("it is open")));
}

/// ext4 gives a reservation that does not fit all the room that is left, which the log may need.
#[test]
fn an_allocation_that_does_not_fit_consumes_no_disk_space() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes: 1 << 60 }), Err(DiskError::Full));
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes: 1 << 20 }), Ok(()));
    let too_large = DiskAction::Zero { epoch: SegmentEpoch(1), recycle: None, bytes: 1 << 60 };
    assert_eq!(bench.perform(too_large).result, Err(DiskError::Full));
}

#[test]
fn an_allocation_that_fails_is_undone() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = StoreDirectory::open(data.path(), StoreId(0)).expect("the directory can be made");
    let mut bench = Bench::new(&directory.log);
    bench.disk.attach(&directory.checkpoints).expect("a handle");
    assert_eq!(bench.perform_file(FileAction::Reserve { bytes: 1 << 20 }), Ok(()));

    // The kernel allocates everything, and the disk is told that there was no room.
    bench.disk.submit_file(FileOp { id: FileOpId(0), action: FileAction::Reserve { bytes: 4 << 20 } });
    bench.run_with_error(Errno::NOSPC, 1, |work| matches!(work, Operation::File(CheckpointStep::Allocate { .. })));
    assert_eq!(bench.disk.files_ended[0].result, Err(DiskError::Full));
    let reserve = directory.log.path().with_file_name("checkpoint").join(RESERVE_FILE_NAME);
    assert_eq!(reserve.metadata().expect("it is there").len(), 1 << 20);
}

#[test]
fn segment_files_are_for_their_owner_alone() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let directory = log_directory(data.path());
    Bench::new(&directory).make(SegmentEpoch(1), None, WAL_BLOCK_BYTES as u64);
    let metadata = directory.path().join("0000000000000001.wal").metadata().expect("the segment is there");
    assert_eq!(Mode::from_raw_mode(metadata.mode()) & (Mode::RWXG | Mode::RWXO), Mode::empty());
}

#[test]
fn both_sync_methods_make_appends_durable_and_report_failures() {
    let data = tempfile::tempdir().expect("a directory");
    let mut directory = log_directory(data.path());
    let mut bench = Bench::new(&directory);
    let epoch = SegmentEpoch(1);
    bench.make(epoch, None, SEGMENT_BYTES);
    let mut expected = vec![0; SEGMENT_BYTES as usize];
    // Enough appends for trials of the other method.
    for number in 0..2 * u64::from(APPEND_TRIAL_EVERY_MIN) {
        let (offset, buffer) = (number * WAL_BLOCK_BYTES as u64, filled(WAL_BLOCK_BYTES, number as u8 | 1));
        expected[offset as usize..][..buffer.len()].copy_from_slice(&buffer);
        bench.succeed(DiskAction::Write { epoch, offset, buffer });
    }
    assert_eq!(contents(&mut directory, epoch, SEGMENT_BYTES), expected);
    let file = bench.adopt(File::open("/dev/null").expect("/dev/null can be read"));
    for method in [SyncMethod::LinkedSync, SyncMethod::SyncedWrite] {
        let buffer = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);
        let (file, since, answers) = (file.clone(), Instant::now(), [-5, 512]);
        let mut append = Append { file, epoch, offset: 0, buffer, method, since, written: None, synced: None };
        for answer in answers {
            append.answered(false, answer);
            if method == SyncMethod::LinkedSync {
                append.answered(true, -125);
            }
            assert!(matches!(append.outcome(), Some(Err(_))), "{method:?}: {answer}");
            (append.written, append.synced) = (None, None);
        }
    }
}
