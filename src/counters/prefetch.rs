//! Prefetch instructions: the processor loads memory that will be needed soon, and goes on meanwhile.
//!
//! A lookup waits for memory four times in a row. If it reads ahead instead, the reads fill the processor's
//! window, and few of them overlap. With prefetch instructions increments in a table of a million keys take half as
//! long (`cargo bench --bench counters -- table`).

/// Size of a cache line.
pub(super) const CACHE_LINE_BYTES: usize = 64;

/// Prefetches the cache line at an address. Any address is allowed: the result is never more than a hint.
#[inline]
pub(super) fn prefetch(address: usize) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86_64 processor has SSE, which this function needs. The instruction reads no value, and it ignores
    // addresses that cannot be read.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address));
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: every ARM64 processor has this instruction. It changes no register and no memory, and never faults.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    // Other processors find out themselves.
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}
