//! The checks of the file system and the disk.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::finding::{Finding, show_bytes};
use super::scratch_log::ScratchLog;
use crate::node_file::Shape;
use crate::runtime::os::disk_space::{DiskSpace, NO_INODES};

/// Less free space gets a warning, in percent. The alert `DkcDiskSpaceLow` has the same limit.
const FREE_PERCENT_MIN: u64 = 10;
/// The disk is measured with this many writes, or for this long if that is shorter.
const WRITES_MAX: usize = 500;
const MEASURE_TIME_MAX: Duration = Duration::from_secs(2);
/// A higher p99 gets a warning.
const WRITE_P99_MAX: Duration = Duration::from_millis(10);

/// A mounted file system.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    point: String,
    kind: String,
    /// Separated by commas.
    options: String,
}

impl Mount {
    /// The one that a directory is on.
    pub(super) fn of(directory: &Path) -> Option<Mount> {
        Mount::find(&String::from_utf8_lossy(&fs::read("/proc/self/mounts").ok()?), directory)
    }

    /// Of several mounts at one point, the last hides the others.
    fn find(table: &str, directory: &Path) -> Option<Mount> {
        let parse = |line: &str| {
            let mut fields = line.split(' ').skip(1).map(|field| field.replace(r"\040", " "));
            Some(Mount { point: fields.next()?, kind: fields.next()?, options: fields.next()? })
        };
        let above = table.lines().filter_map(parse).filter(|mount| directory.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.len())
    }

    fn has_option(&self, names: &[&str]) -> bool {
        self.options.split(',').any(|option| names.contains(&option))
    }
}

pub(super) fn file_system(mount: Option<&Mount>) -> Finding {
    let Some(Mount { point, kind, .. }) = mount else {
        return Finding::Warning("unknown, because /proc/self/mounts does not list it; use ext4 or XFS".into());
    };
    let found = format!("{kind} at {point}");
    match kind.as_str() {
        "ext4" | "xfs" => Finding::Passed(found),
        "tmpfs" | "ramfs" => Finding::Failed(format!("{found} is in memory, so a reboot loses all counts; use a disk")),
        "btrfs" | "zfs" => {
            Finding::Warning(format!("{found} copies on write, so a full disk ends the server; use ext4 or XFS"))
        }
        "overlay" => Finding::Warning(format!("{found} is deleted with its container; use a volume with ext4 or XFS")),
        _ => Finding::Warning(format!("{found} is not tested; use ext4 or XFS")),
    }
}

pub(super) fn mount_options(mount: &Mount) -> Finding {
    if mount.has_option(&["nobarrier", "barrier=0"]) {
        let text = "without barriers, a power failure loses what the disk has cached; remount with `barrier`";
        Finding::Warning(text.into())
    } else if mount.has_option(&["discard", "discard=sync"]) {
        let text = "`discard` stalls log writes on some disks; mount without it, and run fstrim at quiet times";
        Finding::Warning(text.into())
    } else {
        Finding::Passed("none that stalls or endangers writes".into())
    }
}

/// `new_node` is the shape of a node that has no log yet.
pub(super) fn space(directory: &Path, new_node: Option<Shape>) -> Finding {
    let log_bytes = new_node.map_or(0, Shape::log_bytes_min);
    match DiskSpace::of(directory) {
        Ok(space) => judge_space(space, log_bytes),
        Err(error) => Finding::Failed(format!("cannot measure {}: {error}; check the disk", directory.display())),
    }
}

fn judge_space(DiskSpace { free_bytes, total_bytes, lacks_inodes }: DiskSpace, log_bytes: u64) -> Finding {
    let found = format!("{} of {} are free", show_bytes(free_bytes), show_bytes(total_bytes));
    if lacks_inodes {
        Finding::Failed(format!("{found}, but {NO_INODES}"))
    } else if free_bytes < log_bytes {
        Finding::Failed(format!("{found}, and the log needs {}; free or add space", show_bytes(log_bytes)))
    } else if free_bytes < total_bytes / 100 * FREE_PERCENT_MIN {
        Finding::Warning(format!("{found}, less than {FREE_PERCENT_MIN} %; free or add space"))
    } else {
        Finding::Passed(found)
    }
}

pub(super) fn durable_writes(directory: &Path) -> Finding {
    match ScratchLog::create(directory, WRITES_MAX).and_then(|log| time_writes(&log)) {
        Ok(times) => judge_writes(times),
        Err(error) => Finding::Failed(format!(
            "cannot write in {}: {error}; check the disk, and that this user may write there",
            directory.display()
        )),
    }
}

/// Returns at least one time.
fn time_writes(log: &ScratchLog) -> io::Result<Vec<Duration>> {
    let mut times = Vec::new();
    let began = Instant::now();
    while times.is_empty() || (times.len() < WRITES_MAX && began.elapsed() < MEASURE_TIME_MAX) {
        let since = Instant::now();
        log.write_block(times.len())?;
        times.push(since.elapsed());
    }
    Ok(times)
}

fn judge_writes(mut times: Vec<Duration>) -> Finding {
    times.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| times[(times.len() * percent).div_ceil(100) - 1]);
    let [p50_millis, p99_millis] = [p50, p99].map(|time| time.as_secs_f64() * 1e3);
    let found = format!("p50 {p50_millis:.2} ms, p99 {p99_millis:.2} ms in {} writes", times.len());
    match p99 <= WRITE_P99_MAX {
        true => Finding::Passed(found),
        false => {
            Finding::Warning(format!("{found}, and each increment waits for one; use a local SSD that is not shared"))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::commands::doctor::storage::*;

    const MOUNTS: &str = "/dev/a / ext4 rw,nodiscard 0 0\n/dev/b /var/lib xfs rw,discard 0 0\n\
                          /dev/c /my\\040disk ext4 rw 0 0\ntmpfs /my\\040disk tmpfs rw 0 0\n";

    #[test]
    fn a_directory_is_judged_by_the_innermost_and_latest_mount() {
        let mount = |path: &str| Mount::find(MOUNTS, Path::new(path)).expect("all is below the root");
        assert_eq!(file_system(Some(&mount("/var/library"))), Finding::Passed("ext4 at /".into()));
        assert!(matches!(mount_options(&mount("/var/library")), Finding::Passed(_)));
        assert!(matches!(mount_options(&mount("/var/lib/dkc")), Finding::Warning(text) if text.contains("fstrim")));
        assert!(matches!(file_system(Some(&mount("/my disk/dkc"))), Finding::Failed(text) if text.contains("reboot")));
    }

    #[test]
    fn space_must_suffice_for_a_new_log() {
        let judge = |free: u64, log: u64| {
            judge_space(DiskSpace { free_bytes: free << 30, total_bytes: 100 << 30, lacks_inodes: false }, log << 30)
        };
        assert_eq!(judge(10, 10), Finding::Passed("10.0 GiB of 100.0 GiB are free".into()));
        assert!(matches!(judge(9, 0), Finding::Warning(_)));
        assert!(matches!(judge(20, 21), Finding::Failed(_)));
        let no_inodes = judge_space(DiskSpace { free_bytes: 1 << 30, total_bytes: 1 << 30, lacks_inodes: true }, 0);
        assert!(matches!(no_inodes, Finding::Failed(text) if text.contains("inodes")));
    }

    #[test]
    fn one_slow_write_in_a_hundred_is_tolerated() {
        let judge =
            |slow: u64| judge_writes((0..100).map(|n| Duration::from_millis(if n < slow { 11 } else { 1 })).collect());
        assert_eq!(judge(1), Finding::Passed("p50 1.00 ms, p99 1.00 ms in 100 writes".into()));
        assert!(matches!(judge(2), Finding::Warning(text) if text.starts_with("p50 1.00 ms, p99 11.00 ms")));
        assert!(matches!(judge_writes(vec![Duration::from_secs(3)]), Finding::Warning(_)));
    }
}
