//! What the server asks the C library: for its heap, and instead of rustix, so that it runs under valgrind.
//!
//! For clocks and system parameters, rustix gets the address of the vDSO from the kernel, and reads there. Valgrind has
//! unmapped that memory.

/// The CPU time of this thread.
pub(crate) fn thread_cpu_micros() -> u64 {
    clock_micros(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// How long the machine has been suspended since it booted: `CLOCK_BOOTTIME` counts that, and `CLOCK_MONOTONIC` does not.
pub(crate) fn slept_micros() -> u64 {
    let awake = clock_micros(libc::CLOCK_MONOTONIC);
    clock_micros(libc::CLOCK_BOOTTIME).saturating_sub(awake)
}

fn clock_micros(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, which is valid. Every Linux has these clocks, so it does not fail.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// The size of a page of memory.
pub(crate) fn page_bytes() -> usize {
    // SAFETY: the call takes no pointer. Every Linux has this parameter, so it does not fail.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// The unit of CPU times in `/proc`.
pub(crate) fn ticks_per_second() -> u64 {
    // SAFETY: the call takes no pointer. Every Linux has this parameter, so it does not fail.
    unsafe { libc::sysconf(libc::_SC_CLK_TCK) as u64 }
}

/// Returns the free memory of the heap to the kernel. Only glibc keeps much of it.
pub(super) fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and releases only memory that is free.
    unsafe {
        libc::malloc_trim(0);
    }
}
