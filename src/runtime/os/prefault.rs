//! Prefaulting: another thread touches new memory before a store needs it.
//!
//! The kernel clears a huge page when it is first touched. On a virtual machine that can take several milliseconds, and
//! all clients of the store would wait. The store never waits for the other thread: if nothing is ready, it takes
//! untouched memory.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crate::counters::FRAME_BYTES;
use crate::runtime::os::helper_thread;

/// This many chunks are touched ahead of their use.
const CHUNKS_AHEAD_MAX: usize = 2;
/// The smallest page size of the kernel.
const SMALL_PAGE_BYTES: usize = 4 << 10;

/// Zeroed memory that nobody uses yet. Its holder owns it.
pub(crate) type Chunk = &'static mut [[u8; FRAME_BYTES]];

/// The thread that touches chunks. It ends when this is dropped.
pub(crate) struct Prefaulter {
    untouched: SyncSender<Chunk>,
    touched: Receiver<Chunk>,
    /// How many chunks were sent and not taken back.
    ahead: usize,
}

impl Prefaulter {
    /// `None` if no thread can be started.
    pub(crate) fn start() -> Option<Prefaulter> {
        let (untouched, to_touch) = sync_channel::<Chunk>(CHUNKS_AHEAD_MAX);
        let (done, touched) = sync_channel(CHUNKS_AHEAD_MAX);
        let touch = move || {
            to_touch.into_iter().try_for_each(|chunk| {
                chunk.as_flattened_mut().iter_mut().step_by(SMALL_PAGE_BYTES).for_each(|byte| *byte = 0);
                done.send(chunk)
            })
        };
        let started = helper_thread::spawn("prefault", touch);
        started.inspect_err(|error| tracing::debug!(%error, "cannot start a thread to prefault memory")).ok()?;
        Some(Prefaulter { untouched, touched, ahead: 0 })
    }

    /// A chunk from `fresh`, which has been touched if possible.
    pub(crate) fn next(&mut self, mut fresh: impl FnMut() -> Chunk) -> Chunk {
        let ready = self.touched.try_recv().ok();
        self.ahead -= usize::from(ready.is_some());
        while self.ahead < CHUNKS_AHEAD_MAX {
            self.ahead += 1;
            // There is room for all chunks ahead, and the thread ends only after this sender.
            let _ = self.untouched.try_send(fresh());
        }
        ready.unwrap_or_else(fresh)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::runtime::os::prefault::*;

    #[test]
    fn each_chunk_is_handed_out_once_and_only_a_few_are_held_back() {
        let mut prefaulter = Prefaulter::start().expect("a thread");
        let (mut made, mut taken) = (0, BTreeSet::new());
        // Here new chunks are not zeroed, so that it shows which were touched.
        loop {
            let chunk = prefaulter.next(|| {
                made += 1;
                vec![1; FRAME_BYTES].leak().as_chunks_mut().0
            });
            assert!(taken.insert(chunk.as_ptr()));
            assert_eq!(made, taken.len() + CHUNKS_AHEAD_MAX);
            let bytes = chunk.as_flattened();
            assert_eq!(bytes[0], bytes[SMALL_PAGE_BYTES]);
            if bytes[0] == 0 {
                break;
            }
            std::thread::yield_now();
        }
    }
}
