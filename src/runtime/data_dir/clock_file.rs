//! The file `clock.toml` in the data directory: the last cluster time that the node knew, and the jumps that led to it
//! ([`crate::types::held_back`]). An outdated file makes the downtime look longer, so it never lets data go early.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use serde::{Deserialize, Serialize};

use crate::runtime::data_dir::checksummed_file::{FileError, read_optional, replace};
use crate::runtime::os::helper_thread;
use crate::types::held_back::{ClockRecord, DOWNTIME_MILLIS_MAX, Jump};
use crate::types::ids::UnixMillis;

const FILE: &str = "clock.toml";
const HEADING: &str =
    "# The last time that this server knew, in milliseconds. Written by dkc-server, not to be edited.\n";

#[derive(Serialize, Deserialize)]
struct Content {
    time: u64,
    /// The end and the delay of each.
    #[serde(rename = "holds")]
    jumps: Vec<(u64, u64)>,
    /// Whether a downtime explains each. Where that is missing, the length decides.
    #[serde(default)]
    is_downtime: Vec<bool>,
}

/// The saved record, if there is one.
pub(crate) fn read(data_directory: &Path) -> Option<ClockRecord> {
    let Content { time, jumps, is_downtime } = read_optional(&data_directory.join(FILE))?;
    let jumps = jumps.into_iter().enumerate().map(|(at, (until, delay_millis))| Jump {
        until: UnixMillis(until),
        delay_millis,
        is_downtime: is_downtime.get(at).copied().unwrap_or(delay_millis < DOWNTIME_MILLIS_MAX),
    });
    Some(ClockRecord { time: UnixMillis(time), jumps: jumps.collect() })
}

/// Saves records on a helper thread, so that the store does not wait for the disk.
#[derive(Debug)]
pub struct ClockFile {
    data_directory: PathBuf,
    /// The last write. It returns whether it has succeeded.
    writer: Option<JoinHandle<bool>>,
    /// A record that is not known to be saved.
    unsaved: Option<ClockRecord>,
    has_failed: bool,
}

impl ClockFile {
    pub(crate) fn new(data_directory: &Path) -> ClockFile {
        ClockFile { data_directory: data_directory.into(), writer: None, unsaved: None, has_failed: false }
    }

    /// Begins to save a `newer` record, or the last one again if that has failed. Call it regularly.
    pub(crate) fn save(&mut self, newer: impl FnOnce() -> Option<ClockRecord>) {
        if self.writer.as_ref().is_some_and(|writer| !writer.is_finished()) {
            return;
        }
        if let Some(writer) = self.writer.take() {
            self.has_failed = !writer.join().unwrap_or(false);
            self.unsaved.take_if(|_| !self.has_failed);
        }
        self.unsaved = newer().or(self.unsaved.take());

        let Some(ClockRecord { time, jumps }) = &self.unsaved else { return };
        let content = Content {
            time: time.0,
            jumps: jumps.iter().map(|one| (one.until.0, one.delay_millis)).collect(),
            is_downtime: jumps.iter().map(|one| one.is_downtime).collect(),
        };
        let (directory, has_failed) = (self.data_directory.clone(), self.has_failed);
        // If no thread can be started, the next call tries again.
        self.writer = helper_thread::spawn("clock", move || write(&directory, &content, has_failed)).ok();
    }
}

/// Of several failures in a row, the first one is logged.
fn write(directory: &Path, content: &Content, has_failed: bool) -> bool {
    let result = match toml::to_string(content) {
        Ok(text) => replace(directory, FILE, &format!("{FILE}.tmp"), &format!("{HEADING}{text}")),
        // No clock shows a time beyond the integers of TOML.
        Err(_) => return true,
    };
    if let Err(FileError { action, path, error }) = &result
        && !has_failed
    {
        tracing::warn!(path = %path.display(), %error, "cannot {action} a file; the time is not saved, will retry");
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save(file: &mut ClockFile, record: Option<ClockRecord>) {
        file.save(|| record);
        while file.writer.as_ref().is_some_and(|writer| !writer.is_finished()) {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_file_that_names_no_causes_has_downtimes_unless_they_are_too_long() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let text = "time = 9\nholds = [[7, 40000000000], [8, 7200000]]\n";
        assert!(replace(folder.path(), FILE, "clock.tmp", text).is_ok());
        let jumps = read(folder.path()).expect("it is valid").jumps;
        assert!(jumps.iter().map(|jump| jump.is_downtime).eq([false, true]));
    }

    #[test]
    fn a_record_is_read_as_it_was_saved_and_a_failed_write_is_repeated() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (mut file, obstacle) = (ClockFile::new(folder.path()), folder.path().join("clock.toml.tmp"));
        let jumps = [Jump { until: UnixMillis(7), delay_millis: 5, is_downtime: false }].into_iter().collect();
        let record = ClockRecord { time: UnixMillis(9), jumps };
        std::fs::create_dir(&obstacle).expect("created");
        save(&mut file, Some(record.clone()));
        assert_eq!(read(folder.path()), None);

        std::fs::remove_dir(&obstacle).expect("removed");
        save(&mut file, None);
        assert_eq!(read(folder.path()), Some(record));
        save(&mut file, None);
        assert!(file.writer.is_none());
    }
}
