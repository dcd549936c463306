//! Signals that end the process, and two that must not.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use crate::types::limits::SIGNAL_REPEAT_MICROS_MAX;

/// Turns SIGTERM, SIGINT and SIGHUP into events. A second SIGTERM or SIGINT ends the process at once, from within the
/// signal handler, whatever its threads are doing. A second SIGHUP does not, because a terminal that closes may send
/// two, and neither does a signal within [`SIGNAL_REPEAT_MICROS_MAX`] of the first.
///
/// If SIGHUP is ignored at startup, as under `nohup`, it stays ignored. (Rust's start-up code ignores SIGPIPE.)
pub(crate) fn handle_signals(tell: impl Fn(i32) + Send + 'static) -> io::Result<()> {
    // Tools such as logrotate send these to make a server reopen its log. They set a flag that nobody reads.
    for signal in [SIGUSR1, SIGUSR2] {
        signal_hook::flag::register(signal, Arc::default())?;
    }

    let signalled_before = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, signalled_before.clone())?;
    }
    let mut ends = vec![SIGTERM, SIGINT];
    if !ignores(&std::fs::read_to_string("/proc/self/status").unwrap_or_default(), SIGHUP) {
        ends.push(SIGHUP);
    }
    let mut signals = Signals::new(ends)?;
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever() {
            tell(signal);
            std::thread::sleep(Duration::from_micros(SIGNAL_REPEAT_MICROS_MAX));
            signalled_before.store(true, Ordering::SeqCst);
        }
    })?;
    Ok(())
}

/// Whether a process with this `/proc/self/status` ignores a signal.
fn ignores(status: &str, signal: i32) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok()).unwrap_or(0);
    ignored >> (signal - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::signals::*;

    #[test]
    fn what_nohup_has_ignored_stays_ignored() {
        let status =
            "Name:\tdkc-server\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\nSigCgt:\t0000000000004002\n";
        assert!(ignores(status, SIGHUP) && !ignores(status, SIGINT) && !ignores(status, SIGTERM));
        assert!(!ignores("", SIGHUP));
    }
}
