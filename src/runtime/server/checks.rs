//! Checks before a server starts: the limits of this process, and which disk back end it can use. Each error
//! says how to fix it.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;

use crate::runtime::disk::back_end::BackEnd;
use crate::runtime::os::cores::Cores;
use crate::runtime::os::executors::IoMode;
use crate::runtime::os::helper_thread::RAISE_THREAD_LIMIT;
use crate::runtime::os::memory::budget::needed_bytes;
use crate::types::disk_io::DiskIo;
use crate::types::limits::{EXECUTOR_IO_BYTES, EXECUTOR_MEMLOCK_BYTES_MIN};

/// Locked memory of a disk's ring, at most.
const RING_LOCKED_BYTES: u64 = 16 << 10;
/// Locked memory of a glommio executor: three rings, and the buffers that each of them registers.
const EXECUTOR_LOCKED_BYTES: u64 = 3 * (RING_LOCKED_BYTES + EXECUTOR_IO_BYTES as u64);
/// Locked memory that the disks' rings must leave. glommio probes io_uring with a further ring, and never starts if
/// that fails.
const SPARE_LOCKED_BYTES: u64 = 256 << 10;

/// Why this machine or this process cannot run a server.
#[derive(Debug, Error)]
#[allow(missing_docs)] // The messages say it.
pub enum CheckError {
    #[error(
        "the kernel refuses io_uring ({0}); allow it: sysctl kernel.io_uring_disabled=0, and in a container a seccomp \
         profile that permits io_uring_setup, io_uring_enter and io_uring_register"
    )]
    UringRefused(io::Error),
    #[error("the kernel has no io_uring; use Linux 5.11 or later")]
    UringAbsent,
    #[error(
        "the kernel ({0}) has io_uring, but a seccomp profile hides it from this process, as the default ones of \
         Podman and CRI-O do; use one that permits io_uring_setup, io_uring_enter and io_uring_register \
         (--security-opt seccomp=PROFILE, or `unconfined` to try it)"
    )]
    UringHidden(String),
    #[error("io_uring cannot be set up: {0}")]
    UringFailed(io::Error),
    #[error("io_uring cannot be set up ({0}); raise `ulimit -l`, which all processes of a user share")]
    UringMemory(io::Error),
    #[error("cannot start the threads for disk I/O ({0}); {RAISE_THREAD_LIMIT}")]
    Threads(io::Error),
    #[error(
        "this process may lock {allowed} bytes of memory and needs {needed}; raise the limit with `ulimit -l {kib}`, \
         LimitMEMLOCK={needed} in a systemd unit, or --ulimit memlock={needed} of a container; all processes of a user \
         share this limit",
        kib = needed / 1_024
    )]
    LockedMemory { allowed: u64, needed: u64 },
    #[error(
        "this process may open {allowed} files and needs {needed} before its first connection; raise the limit with \
         `ulimit -n {suggested}`, or LimitNOFILE={suggested} in a systemd unit"
    )]
    Files { allowed: u64, needed: u64, suggested: u64 },
    #[error(
        "the disk of {} has {} MiB free, and the logs need {} MiB; free space, or choose fewer --stores or a smaller \
         --wal-segment",
        directory.display(), free >> 20, needed >> 20
    )]
    DiskSpace { directory: PathBuf, free: u64, needed: u64 },
}

/// The disk back ends of a node.
pub(crate) struct BackEnds {
    pub(crate) disk_io: DiskIo,
    /// One for each store.
    pub(crate) of_stores: Vec<BackEnd>,
    /// Why `--io auto` has fallen back to threads.
    pub(crate) fallback: Option<CheckError>,
}

/// Sets up the back ends of all stores at once, so that they are of one kind, and none can fail later.
pub(crate) fn back_ends(mode: IoMode, stores: u16) -> Result<BackEnds, CheckError> {
    let fallback = match (mode != IoMode::Threads).then(|| uring_back_ends(stores)) {
        Some(Ok(of_stores)) => return Ok(BackEnds { disk_io: DiskIo::Uring, of_stores, fallback: None }),
        Some(Err(error)) if mode == IoMode::Uring => return Err(error),
        tried => tried.and_then(Result::err),
    };
    let of_stores = helper_cpus(stores).map(|cpus| BackEnd::new(DiskIo::Threads, &cpus)).collect::<io::Result<_>>();
    Ok(BackEnds { disk_io: DiskIo::Threads, of_stores: of_stores.map_err(CheckError::Threads)?, fallback })
}

/// The CPUs for the helpers of each store.
fn helper_cpus(stores: u16) -> impl Iterator<Item = Vec<usize>> {
    Cores::allowed().of_stores(stores.into()).into_iter().map(|placement| placement.helper_cpus)
}

/// A ring for each store.
///
/// # Errors
/// If the kernel refuses io_uring, or too little memory may be locked.
pub fn uring_back_ends(stores: u16) -> Result<Vec<BackEnd>, CheckError> {
    let has_memory = locked_memory(stores.into());
    // The kernel does not tell how much a user has locked. A lower limit shows whether enough is left.
    let limit = getrlimit(Resource::Memlock);
    if has_memory.is_ok() {
        let current = limit.current.map(|bytes| bytes.saturating_sub(SPARE_LOCKED_BYTES));
        // A soft limit can be set to anything below the hard one.
        let _ = setrlimit(Resource::Memlock, Rlimit { current, ..limit });
    }
    let rings: Result<Vec<_>, _> = helper_cpus(stores).map(|cpus| ring(&cpus)).collect();
    let _ = setrlimit(Resource::Memlock, limit);
    match rings {
        Ok(_) | Err(CheckError::UringMemory(_)) => has_memory.and(rings),
        refused => refused,
    }
}

/// Checks the locked memory that io_uring needs: for the rings of the disks, and for the scrubber's executor. Raises
/// the limit as far as allowed, so that the stores may have executors, too.
pub(crate) fn locked_memory(stores: u64) -> Result<(), CheckError> {
    let needed = (stores * RING_LOCKED_BYTES + SPARE_LOCKED_BYTES).max(EXECUTOR_MEMLOCK_BYTES_MIN);
    let allowed = raise(Resource::Memlock, locked_bytes_with_executors(stores));
    if allowed < needed { Err(CheckError::LockedMemory { allowed, needed }) } else { Ok(()) }
}

fn locked_bytes_with_executors(stores: u64) -> u64 {
    (stores * (RING_LOCKED_BYTES + EXECUTOR_LOCKED_BYTES) + SPARE_LOCKED_BYTES).max(EXECUTOR_MEMLOCK_BYTES_MIN)
}

/// Whether the threads of the stores run on glommio, if the node's other threads use `mode`. A store does no I/O
/// through its executor. So if the limit is too low for all, none takes the locked memory that other processes of the
/// user may need.
pub(crate) fn executors_of_stores(mode: IoMode, stores: u16) -> IoMode {
    let allowed = getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX);
    if allowed < locked_bytes_with_executors(stores.into()) { IoMode::Threads } else { mode }
}

/// Raises a limit to `wanted`, or as far as allowed, and returns what it is then.
pub(super) fn raise(resource: Resource, wanted: u64) -> u64 {
    let limit = getrlimit(resource);
    let current = limit.current.unwrap_or(u64::MAX);
    if current >= wanted {
        return current;
    }
    // Only a privileged process may exceed the hard limit.
    let maximum = limit.maximum.map(|maximum| maximum.max(wanted));
    let attempts = [
        Rlimit { current: Some(wanted), maximum },
        Rlimit { current: Some(limit.maximum.unwrap_or(u64::MAX).min(wanted)), maximum: limit.maximum },
    ];
    // If both are refused, the limit that is read back shows it.
    let _ = attempts.into_iter().any(|attempt| setrlimit(resource, attempt).is_ok());
    getrlimit(resource).current.unwrap_or(u64::MAX)
}

/// Sets up one ring, or explains why the kernel refuses.
pub(crate) fn ring(helper_cpus: &[usize]) -> Result<BackEnd, CheckError> {
    BackEnd::new(DiskIo::Uring, helper_cpus)
        .map_err(|error| refusal(error, &rustix::system::uname().release().to_string_lossy()))
}

/// Explains an error of io_uring's setup, for a kernel of this release.
fn refusal(error: io::Error, release: &str) -> CheckError {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    match Errno::from_io_error(&error) {
        Some(Errno::PERM | Errno::ACCESS) => CheckError::UringRefused(error),
        Some(Errno::NOSYS) if version >= (5, 11) => CheckError::UringHidden(release.into()),
        Some(Errno::NOSYS) => CheckError::UringAbsent,
        Some(Errno::NOMEM) => CheckError::UringMemory(error),
        // A ring comes with a thread.
        Some(Errno::AGAIN) => CheckError::Threads(error),
        _ => CheckError::UringFailed(error),
    }
}

/// A warning if the memory limit of the process leaves too little beside the counters.
pub(crate) fn memory_warning(limit_bytes: u64, counter_bytes: u64, stores: u16) -> Option<String> {
    let needed = needed_bytes(counter_bytes, stores);
    let other_bytes = needed - counter_bytes;
    let remedy = match needed_bytes(0, stores) < limit_bytes {
        true => "lower --memory-max, or give it more memory",
        false => "give it more memory",
    };
    (needed > limit_bytes).then(|| {
        format!(
            "counters may use {} MiB of {} MiB, and caches and buffers need {} MiB more, so the kernel may kill the \
             server; {remedy}",
            counter_bytes >> 20,
            limit_bytes >> 20,
            other_bytes >> 20
        )
    })
}

#[cfg(test)]
mod tests {
    use crate::runtime::server::checks::*;

    #[test]
    fn this_machine_can_run_a_small_server() {
        assert_eq!(back_ends(IoMode::Auto, 2).expect("it falls back").of_stores.len(), 2);
    }

    #[test]
    fn messages_say_what_to_do() {
        let text = CheckError::LockedMemory { allowed: 65_536, needed: 524_288 }.to_string();
        assert!(text.contains("ulimit -l 512") && text.contains("LimitMEMLOCK=524288"), "{text}");
        let text = CheckError::Files { allowed: 10, needed: 64, suggested: 16_448 }.to_string();
        assert!(text.contains("ulimit -n 16448"), "{text}");
    }

    #[test]
    fn a_container_that_hides_io_uring_is_not_taken_for_an_old_kernel() {
        let said = |errno: Errno, release| refusal(errno.into(), release).to_string();
        for release in ["5.11.0", "5.14.0-427.el9.x86_64", "6.8.0-45-generic", "10.0"] {
            let text = said(Errno::NOSYS, release);
            assert!(text.contains("seccomp") && text.contains(release), "{text}");
        }
        for release in ["5.10.0-28-amd64", "4.18.0", ""] {
            assert!(said(Errno::NOSYS, release).contains("use Linux 5.11"), "{release}");
        }
        assert!(said(Errno::PERM, "6.8.0").contains("io_uring_disabled"), "Docker's profile, or an administrator");
    }

    #[test]
    fn a_limit_that_suffices_is_left_alone() {
        let before = getrlimit(Resource::Nofile);
        assert_eq!(raise(Resource::Nofile, 1), before.current.unwrap_or(u64::MAX));
        assert_eq!(getrlimit(Resource::Nofile), before);
    }

    #[test]
    fn a_memory_limit_without_room_for_the_caches_is_a_warning() {
        let warns = |limit, stores| {
            memory_warning(limit, crate::runtime::os::memory::default_for_counters(limit, stores), stores).is_some()
        };
        assert!(warns(128 << 20, 1) && warns(256 << 20, 4));
        assert!(!warns(256 << 20, 1) && !warns(256 << 20, 2) && !warns(4 << 30, 16));
        assert!(memory_warning(1 << 30, u64::MAX, 1).is_some_and(|text| text.contains("lower --memory-max")));
    }
}
