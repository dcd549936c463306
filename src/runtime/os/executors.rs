//! The executors: one thread per store, each pinned to a core if there are at least as many stores as cores.
//!
//! The store's driver is the one task of its executor, and sleeps in epoll itself (`epoll.rs`). Waking up through
//! glommio takes a dozen system calls more, and a wake-up may come seconds late there: its loop can go to sleep
//! although a task is ready. The work that does wait in glommio has an executor of its own (`tasks.rs`).
//!
//! glommio needs io_uring. Without it, the driver runs on the plain thread.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use rustix::thread::CpuSet;

use crate::types::ids::StoreId;
use crate::types::limits::EXECUTOR_IO_BYTES;

/// When the preemption timer of an executor fires: practically never. It is the main cause of late wake-ups.
pub(super) const PREEMPT_AFTER: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Whether a server uses io_uring, for its disks and for glommio.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum IoMode {
    /// Use io_uring if it works, or else threads.
    Auto,
    /// Use io_uring, or do not start.
    Uring,
    /// Use ordinary system calls on threads.
    Threads,
}

/// The cores that this process may run on. Empty if the kernel does not tell.
#[must_use]
pub fn allowed_cores() -> Vec<usize> {
    let allowed = rustix::thread::sched_getaffinity(None).unwrap_or_else(|_| CpuSet::new());
    (0..CpuSet::MAX_CPU).filter(|&core| allowed.is_set(core)).collect()
}

/// The cores to pin this many stores to: all cores, if each gets a store. With fewer stores the result
/// is empty, and the kernel places the threads: other processes may want the same cores, such as other
/// nodes on this machine, which would choose them the same way.
#[must_use]
pub fn cores_for(stores: usize) -> Vec<usize> {
    let mut cores = allowed_cores();
    if stores < cores.len() {
        cores.clear();
    }
    cores
}

/// Starts the thread of a store, pinned to one of `cores` if there are any; with fewer cores than
/// stores, several stores share one. The thread runs the future that `body` makes. An error of it or of
/// the executor goes to `failed`.
///
/// # Errors
/// If the thread cannot be started.
pub fn spawn<F>(
    store: StoreId,
    mode: IoMode,
    cores: &[usize],
    body: F,
    failed: impl FnOnce(String) + Send + 'static,
) -> io::Result<JoinHandle<()>>
where
    F: AsyncFnOnce() -> Result<(), String> + Send + 'static,
{
    let core = cores.get(usize::from(store.0) % cores.len().max(1)).copied();
    std::thread::Builder::new().name(format!("store-{store}")).spawn(move || {
        if let Err(text) = run(mode, core, body) {
            failed(text);
        }
    })
}

fn run<F: AsyncFnOnce() -> Result<(), String>>(mode: IoMode, core: Option<usize>, body: F) -> Result<(), String> {
    if let Some(core) = core {
        pin(core);
    }
    match executor(mode, PREEMPT_AFTER).map_err(|error| format!("cannot start an executor: {error}"))? {
        Some(executor) => executor.run(body()),
        None => futures_lite::future::block_on(body()),
    }
}

/// A glommio executor for this thread, or `None` if it runs without.
///
/// The thread is pinned here and not by glommio, which needs a complete /sys, and sandboxes often lack
/// that. glommio would register 10 MiB of memory by default, more than an ordinary user may lock, and
/// nothing here uses registered buffers.
pub(super) fn executor(mode: IoMode, preempt_after: Duration) -> io::Result<Option<LocalExecutor>> {
    let make = || {
        // glommio probes io_uring only once, and would remember a failure for all threads.
        io_uring::IoUring::new(2)?;
        let builder = LocalExecutorBuilder::new(Placement::Unbound);
        let made = builder.io_memory(EXECUTOR_IO_BYTES).preempt_timer(preempt_after).make();
        made.map_err(|error| io::Error::other(error.to_string()))
    };
    match mode {
        IoMode::Uring => make().map(Some),
        // Other executors or processes may have used up the locked memory since the checks. The disks keep their rings.
        IoMode::Auto => Ok(make().inspect_err(|error| tracing::debug!(%error, "a thread runs without glommio")).ok()),
        IoMode::Threads => Ok(None),
    }
}

/// Pins this thread to a core. If that fails, the store is only slower.
fn pin(core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core);
    if let Err(error) = rustix::thread::sched_setaffinity(None, &cores) {
        tracing::warn!(core, %error, "cannot pin a store's thread to its core");
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::executors::*;
    use std::sync::mpsc;

    #[test]
    fn stores_take_turns_over_the_cores_they_may_use() {
        let cores = allowed_cores();
        assert!(!cores.is_empty() && cores_for(cores.len()) == cores && cores_for(cores.len() - 1).is_empty());
        for store in 0..3 {
            let (sender, receiver) = mpsc::channel();
            let body = async move || {
                sender
                    .send((allowed_cores(), std::thread::current().name().map(String::from)))
                    .expect("the test listens");
                Ok(())
            };
            let thread = spawn(StoreId(store), IoMode::Auto, &cores, body, |text| panic!("{text}")).expect("a thread");
            thread.join().expect("it ends");
            let (pinned, name) = receiver.recv().expect("it ran");
            assert_eq!(pinned, [cores[usize::from(store) % cores.len()]]);
            assert_eq!(name, Some(format!("store-{store}")));
        }
    }

    #[test]
    fn a_failure_is_told() {
        let (sender, receiver) = mpsc::channel();
        let failed = move |text| sender.send(text).expect("the test listens");
        let thread = spawn(StoreId(0), IoMode::Threads, &[], async || Err("no disk".into()), failed).expect("a thread");
        thread.join().expect("it ends");
        assert_eq!(receiver.recv(), Ok("no disk".into()));
    }
}
