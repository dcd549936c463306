//! The scrubber: a thread that reads all files of the node once per `--scrub-every`, and tells the stores what is
//! damaged. They decide what that means, and repair it (`store/scrub/mod.rs`).
//!
//! It reads past the page cache, one chunk at a time, at a limited rate. The first pass comes soon after the start and
//! begins at a random file, so that frequent restarts hide no file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;

use crate::node_file::checksum::strip_checksum;
use crate::runtime::data_dir::node::log_path;
use crate::runtime::disk::checkpoint_dir::path_beside;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::executors::IoMode;
use crate::runtime::os::file_reader::FileReader;
use crate::runtime::reactor::lifecycle::{Lifecycle, Phase, SERVING_CHECK_MICROS, ServerEvent};
use crate::runtime::reactor::mailbox::{Mailbox, ScrubList};
use crate::store::scrub::{ScrubFile, ScrubReport, ScrubTarget};
use crate::types::ids::StoreId;

/// Maximum rate at which a node's files are read.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// The first pass begins this long after the start, at the latest.
const FIRST_PASS_MICROS_MAX: u64 = 600_000_000;
/// How long the scrubber waits for a store or the main thread.
const REPLY_TIME_MAX: Duration = Duration::from_secs(60);
/// A small file that is longer than this is damaged.
const SMALL_FILE_BYTES_MAX: u64 = 64 << 20;

/// A text file with a checksum, which the main thread can write again: the node file, its copy, the list of nodes,
/// and the lists of starts.
#[derive(Clone, Debug)]
pub struct SmallFile {
    /// Its path in the data directory.
    pub name: String,
    /// Whether it is damage if the file is missing.
    pub must_exist: bool,
}

/// Why a file did not pass.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// The file is not as it was written, or the disk cannot read it.
    Damaged(String),
    /// The cause is not in the file, such as a lack of descriptors.
    Unchecked(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match Errno::from_io_error(&error) {
            Some(Errno::NOENT) => Failure::Damaged("it is missing".into()),
            // File systems report their own failed checksums as `EBADMSG` or `EUCLEAN`.
            Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN | Errno::NODATA) => {
                Failure::Damaged(format!("it cannot be read: {error}"))
            }
            _ => Failure::Unchecked(error.to_string()),
        }
    }
}

/// What the scrubber needs to know.
#[derive(Debug)]
pub struct Scrubber {
    /// The interval of its passes; not 0.
    pub every_micros: u64,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The small files in it. Store 0 keeps the record of them.
    pub small_files: Vec<SmallFile>,
    /// Shows the time since the start.
    pub clock: Clock,
    /// The phase of the server.
    pub lifecycle: Arc<Lifecycle>,
    /// The mailbox of each store.
    pub stores: Vec<Arc<Mailbox>>,
    /// To the main thread.
    pub events: Sender<ServerEvent>,
}

impl Scrubber {
    /// Starts its thread on these CPUs.
    ///
    /// # Errors
    /// If the thread or its executor cannot be started.
    pub fn spawn(self, mode: IoMode, cpus: Vec<usize>) -> io::Result<()> {
        FileReader::spawn("scrubber", mode, cpus, async move |reader: &FileReader| self.run(reader).await)
    }

    /// Scrubs until the server stops.
    async fn run(self, reader: &FileReader) {
        while self.lifecycle.phase() < Phase::Serving {
            pause(SERVING_CHECK_MICROS);
        }
        pause(self.every_micros.min(FIRST_PASS_MICROS_MAX));
        while self.lifecycle.phase() == Phase::Serving {
            let next_pass = self.clock.now().plus(self.every_micros);
            for store in from_random_start((0..self.stores.len() as u16).collect()) {
                self.scrub_store(StoreId(store), reader).await;
            }
            pause(next_pass.0.saturating_sub(self.clock.now().0));
        }
    }

    /// One pass over the files of a store. The store is told of each damaged file, and of the end of the pass if all
    /// files could be checked.
    async fn scrub_store(&self, store: StoreId, reader: &FileReader) {
        let mailbox = &self.stores[usize::from(store.0)];
        let (reply_to, reply) = mpsc::channel();
        mailbox.request_scrub_list(reply_to);
        let Ok(ScrubList { targets, direct_io }) = reply.recv_timeout(REPLY_TIME_MAX) else { return };

        // Only the first file that cannot be checked is logged: `take` clears the flag.
        let mut is_complete = true;
        let mut report = |file: ScrubFile, failure| match failure {
            Failure::Damaged(what) => mailbox.report_scrub(ScrubReport::Damaged(file, what)),
            Failure::Unchecked(error) => {
                if std::mem::take(&mut is_complete) {
                    tracing::warn!(
                        store = store.0,
                        %file,
                        error,
                        "scrubbing cannot read a file; the next pass tries again"
                    );
                }
            }
        };

        // A file that was removed since the listing is reported as missing. The store ignores files that it no longer
        // needs. It also sees by itself when these files are repaired, so only small files are reported as intact.
        for target in from_random_start(targets) {
            let directory = match target {
                ScrubTarget::Segment { .. } => log_path(&self.data_dir, store),
                ScrubTarget::Checkpoint(..) => path_beside(&log_path(&self.data_dir, store)),
            };
            let path = directory.join(target.file().to_string());
            if let Err(failure) = check_target(reader, &path, &target, direct_io).await {
                report(target.file(), failure);
            }
        }

        // The small files belong to the whole node, so only the pass of the first store checks them.
        let small_files = if store == StoreId(0) { &self.small_files[..] } else { &[] };
        for small in small_files {
            let file = ScrubFile::Other(small.name.clone());
            if let Err(failure) = check_small_file(&self.data_dir.join(&small.name), small.must_exist) {
                let is_damaged = matches!(failure, Failure::Damaged(_));
                report(file.clone(), failure);
                if !is_damaged || !self.rewrite(small) {
                    continue;
                }
            }
            mailbox.report_scrub(ScrubReport::Intact(file));
        }

        // The store counts the pass. After a pass without damage it forgets the earlier repairs.
        if is_complete {
            mailbox.report_scrub(ScrubReport::PassEnded);
        }
    }

    /// Lets the main thread write a small file again. Returns whether it is intact then.
    fn rewrite(&self, small: &SmallFile) -> bool {
        let (reply_to, reply) = mpsc::channel();
        // The receiver is gone only when the main thread has ended, and the process with it.
        let _ = self.events.send(ServerEvent::RewriteFile(small.name.clone(), reply_to));
        // With or without a reply, the file shows the result.
        let _ = reply.recv_timeout(REPLY_TIME_MAX);
        check_small_file(&self.data_dir.join(&small.name), true).is_ok()
    }
}

/// Blocks the thread. A timer of glommio would count as iowait.
fn pause(micros: u64) {
    std::thread::sleep(Duration::from_micros(micros));
}

fn from_random_start<T>(mut items: Vec<T>) -> Vec<T> {
    let start = getrandom::u32().unwrap_or_default() as usize % items.len().max(1);
    items.rotate_left(start);
    items
}

async fn check_target(reader: &FileReader, path: &Path, target: &ScrubTarget, direct_io: bool) -> Result<(), Failure> {
    let (file, bytes) = open_uncached(path, direct_io)?;
    let mut check = target.begin_check(bytes).map_err(Failure::Damaged)?;
    let feed = |chunk: &[u8]| {
        pause(chunk.len() as u64 * 1_000_000 / BYTES_PER_SECOND);
        match check.feed(chunk) {
            Ok(is_complete) => is_complete.then_some(Ok(())),
            Err(what) => Some(Err(Failure::Damaged(what))),
        }
    };
    reader.read(file, feed).await?
}

/// Opens a file so that reads come from the disk, and returns its length. Without direct I/O the kernel is asked to
/// drop the cached pages, which works on most file systems.
fn open_uncached(path: &Path, direct_io: bool) -> io::Result<(File, u64)> {
    let direct = if direct_io { OFlags::DIRECT } else { OFlags::empty() };
    let file = File::from(rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC | direct, Mode::empty())?);
    if !direct_io {
        // If this is refused, the cached bytes are checked, as a restart would read them.
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    }
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

/// Such a file is replaced by a rename, so it is never seen half written.
fn check_small_file(path: &Path, must_exist: bool) -> Result<(), Failure> {
    let file = match open_uncached(path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !must_exist => return Ok(()),
        opened => opened?.0,
    };
    let mut bytes = Vec::new();
    file.take(SMALL_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    strip_checksum(&bytes).map(drop).map_err(|what| Failure::Damaged(what.into()))
}

#[cfg(test)]
mod tests {
    use crate::runtime::disk::scrubber::*;
    use crate::runtime::disk::segment_dir::LogDirectory;
    use crate::runtime::os::file_reader::CHUNK_BYTES;
    use crate::types::ids::{ClusterId, Index, Micros, NodeId, ReplicaId, ShardId, Term};
    use crate::wal::memory_dir::MemoryLogDir;
    use crate::wal::{Record, Wal, WalConfig, WalIdentity, recover};

    /// A segment of several chunks, and the offset at which its last write begins.
    fn segment() -> (ScrubTarget, Vec<u8>, usize) {
        let identity = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
        let config = WalConfig { segment_bytes: 2 * CHUNK_BYTES as u64, write_bytes_max: 8 << 10, keeps_all: false };
        let mut dir = MemoryLogDir::default();
        let empty = recover(&mut dir, identity, config, false, &mut |_| Ok(())).expect("there is no log");
        let mut wal = Wal::new(identity, config, &empty);
        for term in 1..100 {
            wal.append(Record::HardState { shard: ShardId(1), term: Term(term), vote: ReplicaId(1), commit: Index(0) });
            dir.drive(&mut wal, Micros(0));
        }
        let (epoch, end) = wal.durable_segments().next().expect("one segment");
        let target = ScrubTarget::Segment { store: identity.store, epoch, end, bytes: config.segment_bytes };
        (target, dir.files[&target.file().to_string()].clone(), dir.writes.last().expect("there are writes").offset)
    }

    #[test]
    fn damage_is_found_with_and_without_direct_io() {
        [IoMode::Auto, IoMode::Threads].into_iter().for_each(damage_is_found);
    }

    fn damage_is_found(mode: IoMode) {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let has_direct_io = LogDirectory::open(folder.path(), StoreId(0)).expect("a directory").direct_io();
        let (target, intact, last_write) = segment();
        let mut flipped = intact.clone();
        flipped[last_write + 60] ^= 1;
        for (name, content) in [("intact", &intact[..]), ("flipped", &flipped), ("cut", &intact[..intact.len() - 1])] {
            std::fs::write(folder.path().join(name), content).expect("written");
        }
        let (directory, (sender, results)) = (folder.path().to_owned(), mpsc::channel());
        let task = async move |reader: &FileReader| {
            for direct_io in [has_direct_io, false] {
                for name in ["intact", "flipped", "cut", "missing"] {
                    let result = check_target(reader, &directory.join(name), &target, direct_io).await;
                    sender.send((name, result)).expect("the test listens");
                }
            }
        };
        FileReader::spawn("scrubber", mode, Vec::new(), task).expect("it starts");
        for _ in 0..8 {
            let (name, result) = results.recv().expect("the task runs");
            assert!(
                matches!((name == "intact", &result), (true, Ok(())) | (false, Err(Failure::Damaged(_)))),
                "{name}: {result:?}"
            );
        }
    }

    #[test]
    fn a_lack_of_descriptors_is_no_damage() {
        let failure = |errno: Errno| Failure::from(io::Error::from(errno));
        assert!(matches!(failure(Errno::MFILE), Failure::Unchecked(_)));
        assert!(matches!(failure(Errno::IO), Failure::Damaged(_)));
    }
}
