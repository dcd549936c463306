//! Waits in epoll with a timeout finer than a millisecond, on every kernel. The server and `dkc-bench` share it.
//!
//! That takes one call of `epoll_pwait2`. Linux before 5.11 lacks it, and old seccomp profiles refuse it. There,
//! `ppoll` waits for the epoll instance, and `epoll_wait` fetches the events.

use std::ffi::c_int;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, Event};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, Result};

static LACKS_PWAIT2: AtomicBool = AtomicBool::new(false);

/// Appends ready events to `events`, up to its capacity. Returns their number.
///
/// # Errors
/// The error of the system call, such as an interruption.
pub fn epoll_wait(epoll: impl AsFd, events: &mut Vec<Event>, timeout: Option<&Timespec>) -> Result<usize> {
    if !LACKS_PWAIT2.load(Ordering::Relaxed) {
        match epoll::wait(&epoll, spare_capacity(events), timeout) {
            Err(Errno::NOSYS | Errno::PERM | Errno::ACCESS) => LACKS_PWAIT2.store(true, Ordering::Relaxed),
            result => return result,
        }
    }
    if timeout != Some(&Timespec::default()) && poll(&mut [PollFd::new(&epoll, PollFlags::IN)], timeout)? == 0 {
        return Ok(0);
    }
    fetch_ready(epoll.as_fd(), events)
}

fn fetch_ready(epoll: BorrowedFd<'_>, events: &mut Vec<Event>) -> Result<usize> {
    unsafe extern "C" {
        fn epoll_wait(epoll: c_int, events: *mut Event, events_max: c_int, timeout_millis: c_int) -> c_int;
    }
    let room = events.spare_capacity_mut();
    let events_max = c_int::try_from(room.len()).unwrap_or(c_int::MAX);
    // SAFETY: `Event` has the layout of `struct epoll_event`, and `room` holds `events_max` of them.
    let result = unsafe { epoll_wait(epoll.as_raw_fd(), room.as_mut_ptr().cast(), events_max, 0) };
    let last_error = |_| Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::INVAL);
    let count = usize::try_from(result).map_err(last_error)?;
    // SAFETY: the kernel has written `count` events, at most `events_max`.
    unsafe { events.set_len(events.len() + count) };
    Ok(count)
}
