//! What the tests run on: servers, clusters, clients, proxies and disks. `tests/quick` includes it too.

pub(crate) mod applications;
pub(crate) mod cluster;
#[allow(dead_code, reason = "tests panic where the tools report")]
#[path = "../../../tools/dkc-bench/src/crash.rs"]
mod crash;
pub(crate) mod faulty_disk;
pub(crate) mod hosts;
pub(crate) mod loop_disk;
pub(crate) mod operator;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod raw;
pub(crate) mod redis_client;
pub(crate) mod server;
pub(crate) mod slow_link;
pub(crate) mod time_zones;
pub(crate) mod timer;
pub(crate) mod tls;
pub(crate) mod writers;

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};

/// Sets the flag that stops a test's threads when the guard is dropped, so that they also end if the test fails.
pub(crate) fn set_on_drop(flag: &AtomicBool) -> DropGuard<&AtomicBool, fn(&AtomicBool)> {
    DropGuard::new(flag, |flag| flag.store(true, Ordering::SeqCst))
}
