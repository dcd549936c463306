//! An allocator that counts the memory of each thread, so that fuzz targets can check a limit. It passes every call on
//! to the system's allocator, and sanitizers still work.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

thread_local! {
    /// The bytes that this thread has allocated and not freed. Negative if it has freed memory of other threads.
    static HELD: Cell<isize> = const { Cell::new(0) };
    /// The highest value of `HELD` since the last call of `peak_of`.
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Calls `work`. Also returns by how many bytes the thread's memory grew at its peak.
pub(crate) fn peak_of<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.get();
    PEAK.set(before);
    let result = work();
    (result, (PEAK.get() - before).unsigned_abs())
}

fn note(change: isize) {
    // The counters of a thread that is ending are gone. Nobody reads them any more then.
    let _ = HELD.try_with(|held| {
        held.set(held.get() + change);
        PEAK.try_with(|peak| peak.set(peak.get().max(held.get())))
    });
}

// SAFETY: every call is passed on unchanged to the system's allocator, which keeps the contract. The counting changes
// two thread-local integers that need no memory and no destructor, so it neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize);
        // SAFETY: `System` requires what the caller has promised.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size() as isize);
        // SAFETY: `System` requires what the caller has promised.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // Both allocations may exist for a moment.
        note(size as isize);
        note(-(layout.size() as isize));
        // SAFETY: `System` requires what the caller has promised, and `memory` came from it.
        unsafe { System.realloc(memory, layout, size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        note(-(layout.size() as isize));
        // SAFETY: `System` requires what the caller has promised, and `memory` came from it.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_memory_is_reported_rather_than_final_memory() {
        let (kept, peak) = peak_of(|| {
            drop(std::hint::black_box(vec![0u8; 100_000]));
            vec![0u8; 1_000]
        });
        assert_eq!((kept.len(), peak), (1_000, 100_000));
    }
}
