//! Measures the latency of this machine's disk. All nodes under test share it, and every answer waits for it. If it
//! hangs for seconds, as virtual disks do, no node answers; only this probe can tell that from a fault of the nodes.

use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Pause between two writes.
const EVERY: Duration = Duration::from_millis(10);

/// Writes a block to a temporary file and syncs it, again and again until this is dropped.
pub(crate) struct DiskProbe {
    writes: Arc<Mutex<Writes>>,
    writer: JoinHandle<()>,
}

#[derive(Default)]
struct Writes {
    /// When the write under way began.
    began: Option<Instant>,
    /// The longest duration of a completed write.
    longest: Duration,
}

impl DiskProbe {
    pub(crate) fn start() -> DiskProbe {
        let file = tempfile::tempfile().expect("a temporary file");
        let writes = Arc::new(Mutex::new(Writes::default()));
        let shared = Arc::downgrade(&writes);
        let writer = std::thread::spawn(move || {
            while let Some(writes) = shared.upgrade() {
                let began = Instant::now();
                writes.lock().unwrap().began = Some(began);
                file.write_all_at(&[1; 4_096], 0).and_then(|()| file.sync_data()).expect("written");
                let mut writes = writes.lock().unwrap();
                *writes = Writes { began: None, longest: writes.longest.max(began.elapsed()) };
                drop(writes);
                std::thread::sleep(EVERY);
            }
        });
        DiskProbe { writes, writer }
    }

    /// The longest write since the last call. A write that is still under way counts with its duration so far.
    pub(crate) fn longest(&self) -> Duration {
        assert!(!self.writer.is_finished(), "the disk for temporary files takes nothing");
        let mut writes = self.writes.lock().unwrap();
        let under_way = writes.began.map_or(Duration::ZERO, |began| began.elapsed());
        std::mem::take(&mut writes.longest).max(under_way)
    }
}
