//! The checks of the kernel, the limits, the memory and the clock.

use std::ffi::c_int;
use std::{fs, io};

use rustix::process::{Resource, getrlimit};

use super::finding::{Finding, show_bytes};
use crate::runtime::os::cores::Cores;
use crate::runtime::os::executors::IoMode;
use crate::runtime::os::memory::{oversized_huge_page_bytes, process_limit};
use crate::runtime::server::checks::{self, BackEnds, CheckError};
use crate::runtime::server::descriptors::{ClusterShape, DescriptorBudget};

const HUGE_PAGES_FILE: &str = "/sys/kernel/mm/transparent_hugepage/enabled";
const NUMA_BALANCING_FILE: &str = "/proc/sys/kernel/numa_balancing";
/// The bit in that file for balancing between sockets. Another one only promotes pages from slow memory, such as CXL.
const NUMA_BALANCING_NORMAL: u32 = 1;
const CLOCK_SOURCE_FILE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
/// Clock sources that need a system call and a slow device access for each reading.
const SLOW_CLOCK_SOURCES: [&str; 2] = ["acpi_pm", "hpet"];
/// What `adjtimex` returns for a clock that is not synchronized.
const TIME_ERROR: c_int = 5;

pub(super) fn kernel(mode: IoMode) -> Finding {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    judge_for_uring(mode, || checks::ring(&[]).map(|_| format!("Linux {release} allows io_uring")))
}

pub(super) fn locked_memory(mode: IoMode, stores: u16) -> Finding {
    judge_for_uring(mode, || {
        checks::locked_memory(stores.into())?;
        let limit = getrlimit(Resource::Memlock).current;
        Ok(limit.map_or("unlimited".into(), |bytes| format!("the limit of {} KiB is enough", bytes >> 10)))
    })
}

/// Checks something that only io_uring needs.
fn judge_for_uring(mode: IoMode, check: impl FnOnce() -> Result<String, CheckError>) -> Finding {
    match mode {
        IoMode::Auto => check().map_or_else(|error| Finding::Warning(error.to_string()), Finding::Passed),
        IoMode::Uring => check().map_or_else(Finding::failed, Finding::Passed),
        IoMode::Threads => Finding::Passed("does not matter with --io threads".into()),
    }
}

pub(super) fn disk_io(mode: IoMode, stores: u16) -> Finding {
    match checks::back_ends(mode, stores) {
        Ok(BackEnds { fallback: None, disk_io, .. }) => Finding::Passed(disk_io.to_string()),
        Ok(BackEnds { fallback: Some(why), .. }) => Finding::Warning(format!("threads, because {why}")),
        Err(error) => Finding::failed(error),
    }
}

pub(super) fn open_files(cluster: &ClusterShape, connections: usize) -> Finding {
    match DescriptorBudget::claim(cluster, connections).check() {
        Ok(budget) => budget.warning().map_or_else(
            || Finding::Passed(format!("the node can have {} client connections", budget.connections())),
            Finding::Warning,
        ),
        Err(error) => Finding::failed(error),
    }
}

/// `unused` is the warning for a cluster's node with too few stores.
pub(super) fn cores(stores: u16, unused: Option<String>) -> Finding {
    let cores = Cores::allowed();
    let found = format!("physical cores: {}; stores: {stores}", cores.count());
    let placement = match cores.count() {
        0 => return Finding::Warning(format!("{found}; the kernel does not tell the CPUs, so set --stores yourself")),
        _ if cores.pins(stores.into()) => "pinned",
        count if usize::from(stores) < count => "not pinned, because there are fewer stores than cores",
        _ => "not pinned, because they are more than the CPUs",
    };

    // Unused isolated CPUs are no warning: they may be meant for another program.
    let advice = cores.advice_on_isolated(stores.into()).map_or_else(String::new, |advice| format!("; {advice}"));
    match unused {
        Some(warning) => Finding::Warning(format!("{found}, {placement}{advice}; {warning}")),
        None => Finding::Passed(format!("{found}, {placement}{advice}")),
    }
}

/// A warning if the kernel moves memory between NUMA nodes although the stores cannot move.
pub(super) fn numa_balancing(stores: u16) -> Option<Finding> {
    let cores = Cores::allowed();
    let mode = fs::read_to_string(NUMA_BALANCING_FILE).unwrap_or_default();
    judge_numa_balancing(&mode, cores.numa_node_count(), cores.pins(stores.into()))
}

fn judge_numa_balancing(mode: &str, numa_nodes: usize, is_pinned: bool) -> Option<Finding> {
    let is_on = mode.trim().parse::<u32>().is_ok_and(|mode| mode & NUMA_BALANCING_NORMAL != 0);
    (is_on && numa_nodes > 1 && is_pinned).then(|| {
        Finding::Warning(
            "on, so the kernel periodically unmaps memory that the pinned stores already have on their own node; turn \
             it off with `sysctl kernel.numa_balancing=0`"
                .into(),
        )
    })
}

pub(super) fn memory(counter_bytes: u64, stores: u16) -> Finding {
    let limit = process_limit();
    let text = format!("counters may use {} of {}", show_bytes(counter_bytes), show_bytes(limit));
    checks::memory_warning(limit, counter_bytes, stores).map_or(Finding::Passed(text), Finding::Warning)
}

pub(super) fn huge_pages(is_wanted: bool) -> Finding {
    judge_huge_pages(is_wanted, &fs::read_to_string(HUGE_PAGES_FILE).unwrap_or_default(), oversized_huge_page_bytes())
}

/// `modes` lists the kernel's modes, with the selected one in brackets.
fn judge_huge_pages(is_wanted: bool, modes: &str, oversized_bytes: Option<u64>) -> Finding {
    match modes.split(['[', ']']).nth(1) {
        _ if !is_wanted => Finding::Passed("turned off with --huge-pages=false".into()),
        _ if let Some(bytes) = oversized_bytes => Finding::Warning(format!(
            "not used, because this kernel's huge pages are {}, and several stores would share one; use a kernel with \
             4 KiB pages for faster lookups of many keys, or set --huge-pages=false",
            show_bytes(bytes)
        )),
        Some("never") => Finding::Warning(format!(
            "disabled, so lookups of many keys are slower; write `madvise` to {HUGE_PAGES_FILE}"
        )),
        Some(mode) => Finding::Passed(format!("enabled ({mode})")),
        None => Finding::Warning(
            "not available, so lookups of many keys are slower; use a kernel with transparent huge pages".into(),
        ),
    }
}

pub(super) fn clock() -> Finding {
    const REMEDY: &str = "periods and TTLs need the right time: run chrony or systemd-timesyncd";
    match is_clock_synchronized() {
        Ok(true) => Finding::Passed("synchronized".into()),
        Ok(false) => Finding::Warning(format!("not synchronized; {REMEDY}")),
        Err(error) => Finding::Warning(format!("its state cannot be read ({error}); {REMEDY}")),
    }
}

/// Whether an NTP client has told the kernel that the clock is right.
fn is_clock_synchronized() -> io::Result<bool> {
    unsafe extern "C" {
        fn adjtimex(timex: *mut u64) -> c_int;
    }
    let mut timex = [0_u64; 64];
    // SAFETY: the buffer is aligned, and larger than `struct timex`, which has at most 208 bytes. Its field `modes` is
    // 0, so the call only reads the state of the clock into the buffer.
    match unsafe { adjtimex(timex.as_mut_ptr()) } {
        -1 => Err(io::Error::last_os_error()),
        state => Ok(state != TIME_ERROR),
    }
}

pub(super) fn clock_source() -> Finding {
    match fs::read_to_string(CLOCK_SOURCE_FILE).as_deref().map_or("unknown", str::trim) {
        source if SLOW_CLOCK_SOURCES.contains(&source) => Finding::Warning(format!(
            "{source} is slow, and stores read the clock often; write `tsc` to {CLOCK_SOURCE_FILE} if the kernel \
             offers it"
        )),
        source => Finding::Passed(source.into()),
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::commands::doctor::machine::*;

    #[test]
    fn missing_huge_pages_cause_a_warning_only_if_they_were_requested() {
        let enabled = "always [madvise] never\n";
        assert_eq!(judge_huge_pages(true, enabled, None), Finding::Passed("enabled (madvise)".into()));
        for (modes, oversized) in [("always madvise [never]\n", None), ("", None), (enabled, Some(512 << 20))] {
            assert!(matches!(judge_huge_pages(true, modes, oversized), Finding::Warning(_)), "{modes}");
            assert!(matches!(judge_huge_pages(false, modes, oversized), Finding::Passed(_)), "{modes}");
        }
    }

    #[test]
    fn numa_balancing_causes_a_warning_only_for_pinned_stores_on_several_numa_nodes() {
        for mode in ["1\n", "3\n"] {
            let finding = judge_numa_balancing(mode, 2, true);
            assert!(matches!(finding, Some(Finding::Warning(text)) if text.contains("kernel.numa_balancing=0")));
        }
        for (mode, nodes, is_pinned) in [("0", 2, true), ("2", 2, true), ("", 2, true), ("1", 1, true), ("1", 2, false)]
        {
            assert_eq!(judge_numa_balancing(mode, nodes, is_pinned), None, "{mode:?}, {nodes}, {is_pinned}");
        }
    }
}
