//! Tells callgrind which part of a run to count. Outside valgrind this does nothing.

use std::ffi::CString;

/// Numbers of callgrind's client requests, from `callgrind.h`.
const ZERO_STATS: usize = 0x4354_0001;
const DUMP_STATS_AT: usize = 0x4354_0003;
const START_INSTRUMENTATION: usize = 0x4354_0004;
const STOP_INSTRUMENTATION: usize = 0x4354_0005;

/// Runs `work`, and has callgrind write a profile of it alone, with this name.
pub(crate) fn profile(name: &str, work: impl FnOnce()) {
    instrumented(|| profile_part(name, work));
}

/// Runs `work` with callgrind's instrumentation. Turning that on and off takes much longer than a short profile.
pub(crate) fn instrumented(work: impl FnOnce()) {
    request(START_INSTRUMENTATION, 0);
    work();
    request(STOP_INSTRUMENTATION, 0);
}

/// Like [`profile`], within [`instrumented`].
pub(crate) fn profile_part(name: &str, work: impl FnOnce()) {
    let name = CString::new(name).expect("a name has no zero byte");
    request(ZERO_STATS, 0);
    work();
    request(DUMP_STATS_AT, name.as_ptr().expose_provenance());
}

/// Valgrind recognizes a client request by a sequence of instructions that has no effect on a real processor.
#[cfg(target_arch = "x86_64")]
fn request(number: usize, argument: usize) {
    let words = [number, argument, 0, 0, 0, 0];
    // SAFETY: the rotations add up to two full turns, and the exchange is of a register with itself. Valgrind only reads
    // `words` and the name, and writes its result to `rdx`.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") words.as_ptr(), inout("rdx") 0usize => _, options(nostack),
        );
    }
}

/// On other processors nothing is counted.
#[cfg(not(target_arch = "x86_64"))]
fn request(_number: usize, _argument: usize) {}
