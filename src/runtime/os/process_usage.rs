//! The resources that this process uses, from `/proc` (see proc_pid_stat(5)).

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::c_library::{page_bytes, ticks_per_second};

/// The directory with one entry for each open file.
const OPEN_FILES: &str = "/proc/self/fd";

/// The resources that this process uses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUsage {
    /// Processor time of all threads, in user and kernel mode.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// When it started, in seconds since 1970.
    pub start_unix_seconds: f64,
    /// Open file descriptors.
    pub open_files: u64,
    /// Their limit.
    pub open_files_max: u64,
}

impl ProcessUsage {
    /// The usage now. `None` if `/proc` is not mounted, or no file can be opened.
    #[must_use]
    pub fn read() -> Option<ProcessUsage> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let field = |number| stat_field(&stat, number);
        let seconds = |ticks: u64| ticks as f64 / ticks_per_second() as f64;
        Some(ProcessUsage {
            cpu_seconds: seconds(field(14)? + field(15)?),
            resident_bytes: field(24)? * page_bytes() as u64,
            start_unix_seconds: boot_unix_seconds()? as f64 + seconds(field(22)?),
            open_files: open_files()?,
            open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        })
    }
}

/// A field by its number in the manual. Field 2 is the program's name in parentheses, and may contain anything.
fn stat_field(stat: &str, number: usize) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}

fn boot_unix_seconds() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

fn open_files() -> Option<u64> {
    // Since Linux 6.2 the size of the directory is the number of its entries, which saves listing them.
    match fs::metadata(OPEN_FILES).ok()?.len() {
        0 => Some(fs::read_dir(OPEN_FILES).ok()?.count() as u64),
        files => Some(files),
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::process_usage::*;

    #[test]
    fn the_name_of_the_program_does_not_shift_the_fields() {
        let stat = "7 (a) 1 (b) S 40 50";
        assert_eq!([4, 5, 6].map(|number| stat_field(stat, number)), [Some(40), Some(50), None]);
    }
}
