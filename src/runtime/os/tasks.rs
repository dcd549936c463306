//! The background executor: tokio on one thread, for the admin port. Its tasks share that thread, so none may block.
//!
//! It waits in epoll. In glommio, Linux would count all its idle time as iowait and as I/O pressure.

use std::io;
use std::time::Duration;

use tokio::task::{AbortHandle, LocalSet};

use crate::runtime::os::helper_thread;

/// Starts the executor on these CPUs. It runs until the process ends. `start` is called on its thread, and [`spawn`]s
/// the tasks.
///
/// # Errors
/// If the executor or its thread cannot be started.
pub fn start_executor(cpus: Vec<usize>, start: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || {
        LocalSet::new().block_on(&runtime, async {
            start();
            std::future::pending::<()>().await;
        });
    };
    helper_thread::spawn_on(cpus, "background", run).map(drop)
}

/// Runs a task until it ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    tokio::task::spawn_local(task);
}

/// Cancels its task when it is dropped.
#[derive(Debug)]
pub struct TaskGuard(AbortHandle);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs a task until it ends, or the guard is dropped.
#[must_use]
pub fn spawn_guarded(task: impl Future<Output = ()> + 'static) -> TaskGuard {
    TaskGuard(tokio::task::spawn_local(task).abort_handle())
}

/// Lets the other tasks run for this time.
pub async fn sleep(micros: u64) {
    tokio::time::sleep(Duration::from_micros(micros)).await;
}

/// The result of `work`, or `None` if it takes longer than this. Work that is complete counts even if no time is left.
pub async fn timeout<T>(micros: u64, work: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::time::timeout(Duration::from_micros(micros), work).await.ok()?
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::tasks::*;

    #[test]
    fn a_timeout_ends_only_work_that_waits() {
        let (done, result) = std::sync::mpsc::channel();
        let task = async move {
            let results = [timeout(0, async { Some(1) }).await, timeout(1_000, std::future::pending()).await];
            done.send(results).expect("the test listens");
        };
        start_executor(Vec::new(), || spawn(task)).expect("it starts");
        assert_eq!(result.recv(), Ok([Some(1), None]));
    }
}
