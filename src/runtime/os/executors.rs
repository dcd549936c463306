//! The executors: one thread per store, pinned as `cores.rs` says.
//!
//! The store's driver is the one task of its executor, and sleeps in epoll itself (`epoll.rs`). Waking up through
//! glommio takes a dozen system calls more, and a wake-up may come seconds late there: its loop can go to sleep
//! although a task is ready. Only the scrubber's reads wait in glommio (`file_reader.rs`).
//!
//! glommio needs io_uring and locked memory. Without them, the driver runs on the plain thread.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder};

use crate::runtime::os::cores::Placement;
use crate::runtime::os::{affinity, helper_thread};
use crate::types::ids::StoreId;
use crate::types::limits::{DISK_OPERATIONS_MAX, EXECUTOR_IO_BYTES};

/// When the preemption timer of an executor fires: practically never. It is the main cause of late wake-ups.
const PREEMPT_AFTER: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The first ring that a thread uses limits its workers for all rings: it gets at most one for each entry. A log write
/// must not wait for a worker while all other operations of the disk have one.
const FIRST_RING_ENTRIES: u32 = (DISK_OPERATIONS_MAX + 1).next_power_of_two() as u32;

/// Whether a server uses io_uring, for its disks and for glommio.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum IoMode {
    /// Use io_uring if it works, and fall back to threads otherwise.
    Auto,
    /// Use io_uring, and refuse to start without it.
    Uring,
    /// Use ordinary system calls on threads.
    Threads,
}

/// Starts the thread of a store where it is placed. The thread runs the future that `body` makes. An error
/// of the future or of the executor goes to `failed`.
///
/// # Errors
/// If the thread cannot be started.
pub fn spawn<F>(
    store: StoreId,
    mode: IoMode,
    placement: Placement,
    body: F,
    failed: impl FnOnce(String) + Send + 'static,
) -> io::Result<JoinHandle<()>>
where
    F: AsyncFnOnce() -> Result<(), String> + Send + 'static,
{
    std::thread::Builder::new().name(format!("store-{store}")).spawn(move || {
        if let Err(text) = run(mode, placement, body) {
            failed(text);
        }
    })
}

fn run<F: AsyncFnOnce() -> Result<(), String>>(mode: IoMode, placement: Placement, body: F) -> Result<(), String> {
    let Placement { cpus, helper_cpus } = placement;
    helper_thread::set_cpus(helper_cpus);

    // The executor comes first: it starts a helper thread, which would inherit the store's core.
    let executor = executor(mode).map_err(|error| format!("cannot start an executor: {error}"))?;
    if !cpus.is_empty()
        && let Err(error) = affinity::pin(&cpus)
    {
        // The store is only slower.
        tracing::warn!(?cpus, %error, "cannot pin a store's thread to its core");
    }

    match executor {
        Some(executor) => executor.run(body()),
        None => futures_lite::future::block_on(body()),
    }
}

/// A glommio executor for this thread, or `None` if it runs without.
///
/// The thread is pinned here and not by glommio, which needs a complete /sys, and sandboxes often lack
/// that. glommio would register 10 MiB of memory by default, more than an ordinary user may lock, and
/// nothing here uses registered buffers.
pub(super) fn executor(mode: IoMode) -> io::Result<Option<LocalExecutor>> {
    let make = || {
        // glommio probes io_uring only once, and would remember a failure for all threads.
        let mut first_ring = io_uring::IoUring::new(FIRST_RING_ENTRIES)?;
        affinity::pin_uring_workers(&mut first_ring, &helper_thread::cpus());
        drop(first_ring);

        let builder = LocalExecutorBuilder::new(glommio::Placement::Unbound);
        let made = builder.io_memory(EXECUTOR_IO_BYTES).preempt_timer(PREEMPT_AFTER).make();
        made.map_err(|error| io::Error::other(error.to_string()))
    };
    match mode {
        IoMode::Uring => make().map(Some),
        // Other executors or processes may have used up the locked memory since the checks. The disks keep their rings.
        IoMode::Auto => Ok(make().inspect_err(|error| tracing::debug!(%error, "a thread runs without glommio")).ok()),
        IoMode::Threads => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::affinity::allowed_cpus;
    use crate::runtime::os::executors::*;
    use std::sync::mpsc;

    #[test]
    fn a_store_runs_on_the_cpus_that_it_gets_or_on_all() {
        let all = allowed_cpus();
        let last = all[all.len() - 1..].to_vec();
        for (cpus, expected) in [(last.clone(), last), (Vec::new(), all)] {
            let (sender, receiver) = mpsc::channel();
            let body = async move || {
                sender
                    .send((allowed_cpus(), std::thread::current().name().map(String::from)))
                    .expect("the test listens");
                Ok(())
            };
            let placement = Placement { cpus, ..Placement::default() };
            let thread = spawn(StoreId(3), IoMode::Auto, placement, body, |text| panic!("{text}")).expect("a thread");
            thread.join().expect("it ends");
            assert_eq!(receiver.recv().expect("it ran"), (expected, Some("store-3".into())));
        }
    }

    #[test]
    fn a_store_may_have_a_worker_for_each_disk_operation() {
        let body = async || {
            // Limits of 0 change nothing, and are replaced by the present ones. The first is for files.
            let mut limits = [0; 2];
            match io_uring::IoUring::new(2).and_then(|ring| ring.submitter().register_iowq_max_workers(&mut limits)) {
                Ok(()) => assert!(limits[0] as usize >= DISK_OPERATIONS_MAX, "{limits:?}"),
                Err(error) => dkc_testkit::skip(format!("io_uring does not tell its limits: {error}")),
            }
            Ok(())
        };
        let thread = spawn(StoreId(0), IoMode::Auto, Placement::default(), body, |text| panic!("{text}"));
        thread.expect("a thread").join().expect("it ends");
    }

    #[test]
    fn a_failure_of_a_store_thread_is_reported() {
        let (sender, receiver) = mpsc::channel();
        let failed = move |text| sender.send(text).expect("the test listens");
        let thread = spawn(StoreId(0), IoMode::Threads, Placement::default(), async || Err("no disk".into()), failed)
            .expect("a thread");
        thread.join().expect("it ends");
        assert_eq!(receiver.recv(), Ok("no disk".into()));
    }
}
