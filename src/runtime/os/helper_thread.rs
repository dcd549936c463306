//! Threads that take work off a store.

use std::io;
use std::thread::{Builder, JoinHandle};

use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};

/// Starts a thread that may run on all cores of the process. An ordinary thread would inherit the core of a pinned
/// store, and take its time from that store.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.into()).spawn(move || {
        // The process id names the main thread, which is never pinned.
        if let Err(error) = sched_getaffinity(Some(getpid())).and_then(|cores| sched_setaffinity(None, &cores)) {
            tracing::debug!(%error, "a helper thread stays on the core of its store");
        }
        body()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::os::cores::allowed_cpus;
    use crate::runtime::os::executors::{self, IoMode};
    use crate::types::ids::StoreId;

    #[test]
    fn a_helper_may_use_all_cores_and_its_store_stays_pinned() {
        let cores = allowed_cpus();
        let expected = cores.clone();
        let body = async move || {
            assert_eq!(spawn("helper", allowed_cpus).unwrap().join().unwrap(), expected);
            assert_eq!(allowed_cpus(), expected[..1]);
            Ok(())
        };
        executors::spawn(StoreId(0), IoMode::Threads, cores[..1].to_vec(), body, |text| panic!("{text}"))
            .unwrap()
            .join()
            .unwrap();
    }
}
