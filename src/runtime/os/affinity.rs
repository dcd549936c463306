//! CPU affinity: the CPUs that a thread may run on.
//!
//! The usual mask has 1,024 bits. The kernel refuses it on a machine with more *possible* CPUs, however few are
//! present.

use std::ffi::c_ulong;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::IoUring;

/// The bits of a mask. Linux supports up to 8,192 CPUs.
const CPUS_MAX: usize = 16_384;
const WORD_BITS: usize = c_ulong::BITS as usize;
/// From `include/uapi/linux/io_uring.h`, since Linux 5.14.
const IORING_REGISTER_IOWQ_AFF: c_ulong = 17;

type Mask = [c_ulong; CPUS_MAX / WORD_BITS];

fn mask_of(cpus: &[usize]) -> Mask {
    let mut mask: Mask = [0; _];
    cpus.iter().for_each(|cpu| mask[cpu / WORD_BITS] |= 1 << (cpu % WORD_BITS));
    mask
}

fn cpus_in(mask: &Mask) -> Vec<usize> {
    (0..CPUS_MAX).filter(|cpu| mask[cpu / WORD_BITS] >> (cpu % WORD_BITS) & 1 == 1).collect()
}

/// The CPUs that this thread may run on. Empty if the kernel does not tell.
#[must_use]
pub fn allowed_cpus() -> Vec<usize> {
    cpus_of_thread(0)
}

/// The CPUs of the whole process. They are those of the main thread, which is never pinned.
pub(crate) fn process_cpus() -> Vec<usize> {
    cpus_of_thread(rustix::process::getpid().as_raw_pid())
}

fn cpus_of_thread(id: libc::pid_t) -> Vec<usize> {
    let mut mask = mask_of(&[]);
    // SAFETY: the call writes at most the given number of bytes, which is the size of the mask. After a failure it is
    // empty.
    unsafe { libc::sched_getaffinity(id, size_of::<Mask>(), mask.as_mut_ptr().cast()) };
    cpus_in(&mask)
}

/// Lets this thread run only on these CPUs. A thread that has them already is left alone, so it still follows a cpuset
/// that grows.
pub(crate) fn pin(cpus: &[usize]) -> io::Result<()> {
    if allowed_cpus() == cpus {
        return Ok(());
    }
    // SAFETY: the call reads at most the given number of bytes, which is the size of the mask.
    match unsafe { libc::sched_setaffinity(0, size_of::<Mask>(), mask_of(cpus).as_ptr().cast()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets the CPUs of the io_uring workers that the kernel starts for this thread from now on, for any ring. Older
/// kernels let them run on all CPUs of the machine otherwise. A refusal is only logged.
///
/// Linux intersects these CPUs with those of this thread, unless none would remain (`__set_cpus_allowed_ptr`). So the
/// workers of a pinned store stay on its core if that is among `cpus`. Then every core has a store, and there is no
/// better place.
pub(crate) fn pin_uring_workers(ring: &mut IoUring, cpus: &[usize]) {
    // A thread gets its pool of workers when it makes a ring, or first offers entries to one.
    if ring.submission().is_empty() {
        // SAFETY: the call has no argument that points to memory, and the queue has no entry that it could submit.
        let _ = unsafe { ring.submitter().enter::<libc::sigset_t>(1, 0, 0, None) };
    }

    let descriptor = ring.as_raw_fd() as c_ulong;
    let mask = mask_of(cpus);
    // SAFETY: the call reads at most the given number of bytes, which is the size of the mask.
    let result = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            descriptor,
            IORING_REGISTER_IOWQ_AFF,
            mask.as_ptr(),
            size_of::<Mask>(),
        )
    };
    if result < 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "cannot set the CPUs of io_uring's workers");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use io_uring::opcode::Fsync;
    use io_uring::types::Fd;

    use crate::runtime::os::affinity::*;

    #[test]
    fn a_mask_has_room_for_the_cpus_of_any_machine() {
        let cpus = [0, 63, 64, 1_023, 1_024, 8_191];
        assert_eq!(cpus_in(&mask_of(&cpus)), cpus);
    }

    #[test]
    fn the_workers_of_a_thread_get_its_choice_of_cpus_also_if_another_thread_made_the_ring() {
        let Ok(mut ring) = IoUring::new(2) else { return dkc_testkit::skip("no io_uring") };
        let [first, .., last] = allowed_cpus()[..] else { return dkc_testkit::skip("this needs two CPUs") };
        let worker_cpus = move || {
            pin(&[first]).expect("it is allowed");
            pin_uring_workers(&mut ring, &[last]);

            // A sync always runs on a worker.
            let file = tempfile::tempfile().expect("a temporary file");
            // SAFETY: the entry points to no memory, and the file is open until it has completed.
            unsafe { ring.submission().push(&Fsync::new(Fd(file.as_raw_fd())).build()) }.expect("room");
            ring.submit_and_wait(1).expect("it ends");
            let name = format!("iou-wrk-{}\n", rustix::thread::gettid().as_raw_pid());
            let mut threads = fs::read_dir("/proc/self/task").expect("Linux has it").flatten();
            let worker =
                threads.find(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm == name));
            worker.and_then(|worker| worker.file_name().to_str()?.parse().ok()).map(cpus_of_thread)
        };
        match std::thread::spawn(worker_cpus).join().expect("it ends") {
            Some(cpus) => assert_eq!(cpus, [last]),
            None => dkc_testkit::skip("this kernel does not list the workers of io_uring"),
        }
    }
}
