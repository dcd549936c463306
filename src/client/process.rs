//! Detects that the process was forked. A fork copies clients with all their state. Both copies would continue in the
//! same session with the same sequence numbers: servers would take increments of one for retries of the other, and
//! acknowledge them without counting them. So everything that belongs to one process remembers which process that is.
//!
//! The check costs one load: a page of memory holds a number that the kernel clears in each child (`MADV_WIPEONFORK`,
//! Linux 4.14). Without such a page, process ids are compared.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the fronts of the client draw seeds")]

use rustix::mm::{Advice, MapFlags, ProtFlags, mmap_anonymous, munmap};
use rustix::process::getpid;
use rustix::rand::{GetRandomFlags, getrandom};
use std::ffi::{c_int, c_void};
use std::hash::{BuildHasher, RandomState};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

/// Bytes to map; the kernel rounds up to a page.
const PAGE_BYTES: usize = size_of::<AtomicU64>();
/// An advice that every kernel refuses.
const INVALID_ADVICE: c_int = -1;

// SAFETY: this is its signature in the C library. rustix cannot pass an invalid advice.
unsafe extern "C" {
    fn madvise(address: *mut c_void, bytes: usize, advice: c_int) -> c_int;
}

/// A process. What belongs to one stores this, to detect a fork.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    number: u64,
    /// Where the number of the current process is; `None`: the process id is the number.
    page: Option<&'static AtomicU64>,
}

impl Process {
    /// The current process.
    pub(super) fn current() -> Process {
        /// The last number used. Forks copy it, so a child takes a number that none of its ancestors had.
        static LAST: AtomicU64 = AtomicU64::new(0);
        let Some(page) = wiped_page() else { return Process { number: process_id(), page: None } };
        let number = match page.load(Ordering::Relaxed) {
            0 => {
                let number = LAST.fetch_add(1, Ordering::Relaxed) + 1;
                let written = page.compare_exchange(0, number, Ordering::Relaxed, Ordering::Relaxed);
                written.map_or_else(|others| others, |_| number)
            }
            number => number,
        };
        Process { number, page: Some(page) }
    }

    /// Whether this is the current process, and not an ancestor of it.
    #[inline]
    pub(super) fn is_current(self) -> bool {
        self.number == self.page.map_or_else(process_id, |page| page.load(Ordering::Relaxed))
    }

    /// One that is never the current process, to simulate a fork.
    #[cfg(test)]
    pub(super) fn parent() -> Process {
        Process { number: u64::MAX, ..Process::current() }
    }
}

fn process_id() -> u64 {
    u64::from(getpid().as_raw_nonzero().get().unsigned_abs())
}

/// The page that the kernel clears in forked children, if it supports that.
fn wiped_page() -> Option<&'static AtomicU64> {
    /// Without a lock: a fork could copy it while another thread holds it, and the child would wait for ever.
    static PAGE: AtomicPtr<AtomicU64> = AtomicPtr::new(null_mut());
    if PAGE.load(Ordering::Acquire).is_null() {
        // SAFETY: a new mapping, at an address that the kernel chooses.
        let page = unsafe {
            mmap_anonymous(null_mut(), PAGE_BYTES, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE).ok()?
        };
        // SAFETY: it changes only the mapping just made, which nothing else uses yet, and only what forked children
        // find there.
        if !wipe_on_fork(|advice| unsafe { madvise(page, PAGE_BYTES, advice) } == 0) {
            // SAFETY: the mapping just made, which nothing else uses.
            let _ = unsafe { munmap(page, PAGE_BYTES) };
            return None;
        }
        // If two threads get here at once, both use the page that was stored first.
        let _ = PAGE.compare_exchange(null_mut(), page.cast(), Ordering::AcqRel, Ordering::Acquire);
    }
    // SAFETY: the page is zeroed, aligned and never unmapped; it is accessed by atomic operations only, and the kernel
    // clears a child's copy before the child runs.
    unsafe { PAGE.load(Ordering::Acquire).as_ref() }
}

/// Asks for a page to be cleared in children, and returns whether it will be. `advise` returns whether `madvise`
/// succeeds. Old versions of qemu-user accept any advice, and ignore it.
fn wipe_on_fork(advise: impl Fn(c_int) -> bool) -> bool {
    !advise(INVALID_ADVICE) && advise(Advice::LinuxWipeOnFork as c_int)
}

/// A random seed that differs from those of all other clients, in this process, its ancestors and its children.
pub(super) fn seed() -> u64 {
    let mut seed = [0; 8];
    match getrandom(&mut seed, GetRandomFlags::empty()) {
        Ok(count) if count == seed.len() => u64::from_ne_bytes(seed),
        // The kernel has no `getrandom`. A fork copies the keys of `RandomState`, but the process id differs.
        _ => RandomState::new().hash_one(process_id()),
    }
}

#[cfg(test)]
mod tests {
    use crate::process::*;

    #[test]
    fn the_current_process_is_distinguished_from_its_parent() {
        let process = Process::current();
        assert!(process.is_current() && Process::current().is_current());
        assert!(!Process::parent().is_current());
        let by_id = Process { number: process_id(), page: None };
        assert!(by_id.is_current() && !Process { number: by_id.number + 1, ..by_id }.is_current());
        assert_ne!(seed(), seed());
    }

    #[test]
    fn wipe_on_fork_is_not_trusted_if_madvise_accepts_any_value() {
        assert!(!wipe_on_fork(|_| true));
        assert!(!wipe_on_fork(|_| false));
        assert!(wipe_on_fork(|advice| advice == libc::MADV_WIPEONFORK));
    }
}
