//! Warnings and errors on standard error, with their priority if systemd's journal reads it.
//!
//! journald files a line as `info` unless it begins with a priority such as `<3>`, and removes that prefix
//! (`sd-daemon(3)`).

use std::io::{self, Write};

/// Has the device and the inode of the journal's stream (`systemd.exec(5)`).
const STREAM_VARIABLE: &str = "JOURNAL_STREAM";

/// The priorities of syslog above `info` that the server uses.
#[derive(Clone, Copy, Debug)]
pub enum Priority {
    /// `err`
    Error = 3,
    /// `warning`
    Warning = 4,
}

impl Priority {
    /// The text with this priority before each line.
    pub(crate) fn mark(self, text: &[u8]) -> Vec<u8> {
        let prefix = [b'<', b'0' + self as u8, b'>'];
        text.split_inclusive(|&byte| byte == b'\n').flat_map(|line| prefix.iter().chain(line)).copied().collect()
    }
}

/// Whether standard error goes to the journal. The variable alone does not tell: a child with other output inherits it.
pub(crate) fn reads_stderr() -> bool {
    let Ok(stream) = std::env::var(STREAM_VARIABLE) else { return false };
    rustix::fs::fstat(io::stderr()).is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Prints a message that is not a part of the log, and ends its line. An error is ignored, because it cannot be
/// reported.
pub fn print(priority: Priority, message: &str) {
    let line = format!("{message}\n").into_bytes();
    let _ = io::stderr().write_all(&if reads_stderr() { priority.mark(&line) } else { line });
}
