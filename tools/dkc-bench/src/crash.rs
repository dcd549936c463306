//! Finds out whether a server process has crashed. xtask and the harness of the tests include this file too.
//!
//! A crash is easy to miss: clients retry at another node, and `dkc-server local` restarts its nodes. So the code that
//! starts a server checks its exit status and its log when it ends.

use std::fs;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};

/// The end of a log is shown, up to this many lines.
const LOG_LINES_SHOWN: usize = 40;
/// The message of every panic contains this.
const PANIC: &str = "panicked at ";
const SIGKILL: i32 = 9;

static IS_REPORTED: AtomicBool = AtomicBool::new(false);

/// `kill -9`. If something else has ended the process, returns its exit status.
pub(crate) fn kill(child: &mut Child) -> Option<ExitStatus> {
    if let Ok(Some(status)) = child.try_wait() {
        return Some(status);
    }
    // A process that is already ending keeps its own status.
    let _ = child.kill();
    child.wait().ok().filter(|status| status.signal() != Some(SIGKILL))
}

/// Describes the crash of a server, if there was one. `ended` is its exit status, unless the caller has caused or
/// expects it. `log` is all that it has printed.
///
/// The nodes of a `dkc-server local` are checked too, except for the SIGKILL of those in `killed_nodes`. Their logs are
/// found from `directory`, in which it was started.
pub(crate) fn find(
    ended: Option<ExitStatus>,
    log: &str,
    directory: Option<&Path>,
    killed_nodes: &[usize],
) -> Option<String> {
    let failure = ended.filter(|status| !status.success()).map(|status| status.to_string());
    let crashed_node = || {
        let greeting = log.lines().find_map(|line| line.strip_prefix("a cluster of "))?;
        let (nodes, folder) = greeting.split_once(" nodes in ")?;
        let folder = directory.unwrap_or(Path::new("")).join(folder);
        (1..=nodes.parse().ok()?).find_map(|node| {
            let exited = format!("node {node} exited (");
            let mut exits = log.lines().filter_map(|line| Some(line.strip_prefix(&exited)?.split_once(", see ")?.0));
            let failure = exits.find(|how| !(killed_nodes.contains(&node) && how.contains("SIGKILL")));
            describe(&format!("node {node}"), failure, &read_log(&folder.join(format!("node-{node}.log"))))
        })
    };
    // A node that crashes during the shutdown also fails the local cluster, but only the node's log has the cause.
    crashed_node().or_else(|| describe("the server", failure.as_deref(), log))
}

/// The panic is quoted, because other threads may have logged many lines after it.
fn describe(name: &str, failure: Option<&str>, log: &str) -> Option<String> {
    let cause = log.lines().find(|line| line.contains(PANIC)).or(failure)?;
    Some(format!("{name} has crashed ({cause}); its log ends with:\n{}", last_lines(log)))
}

pub(crate) fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}

/// Empty if the file cannot be read.
pub(crate) fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Prints a crash, and makes the program fail at its end. Servers are checked when they are dropped, where no error can
/// be returned.
pub(crate) fn report(crash: &str) {
    IS_REPORTED.store(true, Ordering::Relaxed);
    let _ = writeln!(io::stderr(), "error: {crash}");
}

/// Whether [`report`] was called.
pub(crate) fn is_reported() -> bool {
    IS_REPORTED.load(Ordering::Relaxed)
}
