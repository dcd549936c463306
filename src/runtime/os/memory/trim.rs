//! Returns freed buffers to the kernel.
//!
//! The C library keeps freed memory for the thread that had it, in holes that later buffers may not fit. Under a load
//! of large requests, that can be as much again as the memory in use. Returning it takes time, and page faults when it
//! is needed again. So it is done only on demand, and not by a store.

use std::sync::LazyLock;
use std::thread::{self, Thread};
use std::time::Duration;

use crate::runtime::os::{c_library, helper_thread};

const INTERVAL: Duration = Duration::from_millis(50);

/// `None` if the process may start no further thread.
static TRIMMER: LazyLock<Option<Thread>> = LazyLock::new(|| {
    let trim_on_demand = || {
        loop {
            thread::park();
            thread::sleep(INTERVAL);
            c_library::trim_heap();
        }
    };
    let spawned = helper_thread::spawn::<()>("dkc-trim", trim_on_demand);
    let failed =
        |error: &_| tracing::warn!(%error, "freed memory is not returned; {}", helper_thread::RAISE_THREAD_LIMIT);
    spawned.inspect_err(failed).ok().map(|handle| handle.thread().clone())
});

/// Has the memory that is free in a moment returned.
#[cold]
pub(crate) fn return_soon() {
    TRIMMER.iter().for_each(Thread::unpark);
}
