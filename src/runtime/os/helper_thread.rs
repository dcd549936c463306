//! Threads that take work off a store.
//!
//! An ordinary thread would inherit the core of a pinned store, and take its time from that store. A helper runs on the
//! CPUs that `cores.rs` has chosen for the helpers of its store.

use std::cell::RefCell;
use std::io;
use std::thread::{Builder, JoinHandle};

use crate::runtime::os::affinity;

/// What to do if no thread can be started.
pub(crate) const RAISE_THREAD_LIMIT: &str = "raise `ulimit -u`, or the container's limit of processes";

thread_local! {
    /// The CPUs of this thread's helpers. Empty means all CPUs of the process.
    static HELPER_CPUS: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// Sets the CPUs of the helpers that this thread starts.
pub(super) fn set_cpus(cpus: Vec<usize>) {
    HELPER_CPUS.set(cpus);
}

/// The CPUs of this thread's helpers.
pub(crate) fn cpus() -> Vec<usize> {
    HELPER_CPUS.with_borrow(|cpus| if cpus.is_empty() { affinity::process_cpus() } else { cpus.clone() })
}

/// Starts a helper of this thread.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    spawn_on(cpus(), name, body)
}

/// Starts a helper for another thread, on these CPUs.
pub(crate) fn spawn_on<T: Send + 'static>(
    cpus: Vec<usize>,
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.into()).spawn(move || {
        move_to(&cpus);
        body()
    })
}

/// Moves this helper to these CPUs, if there are any. If that fails, its store is only slower.
pub(crate) fn move_to(cpus: &[usize]) {
    if !cpus.is_empty()
        && let Err(error) = affinity::pin(cpus)
    {
        tracing::debug!(%error, "a helper thread stays on the CPUs that it has inherited");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::os::affinity::allowed_cpus;
    use crate::runtime::os::cores::Placement;
    use crate::runtime::os::executors::{self, IoMode};
    use crate::types::ids::StoreId;

    #[test]
    fn a_helper_runs_where_it_is_placed_or_on_all_cpus_and_its_store_stays_pinned() {
        let all = allowed_cpus();
        let (first, last) = (all[..1].to_vec(), all[all.len() - 1..].to_vec());
        for (helper_cpus, expected) in [(last.clone(), last), (Vec::new(), all)] {
            let own = first.clone();
            let body = async move || {
                assert_eq!(spawn("helper", allowed_cpus).unwrap().join().unwrap(), expected);
                assert_eq!(allowed_cpus(), own);
                Ok(())
            };
            let placement = Placement { cpus: first.clone(), helper_cpus };
            let store = executors::spawn(StoreId(0), IoMode::Threads, placement, body, |text| panic!("{text}"));
            store.unwrap().join().unwrap();
        }
    }
}
