//! Handles Ctrl-C, SIGTERM and SIGHUP while a command runs that can stop gracefully.
//!
//! The first signal is passed to the command, which stops as soon as it can report what was done. A second signal ends
//! the program at once, unless it is SIGHUP or closely follows the first. While no such command runs, signals have
//! their default effect. The kernel gives process 1 of a container no default effects, so that process exits by itself.

use crate::{EXIT_UNKNOWN, warn};
use dkc::client::blocking::Client;
use dkc::types::limits::SIGNAL_REPEAT_MICROS_MAX;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::{emulate_default_handler, signal_name};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

/// If a command has not stopped after this time, a message explains what it waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(1);

/// The exit code of a program that a signal ended is this plus the signal's number.
const EXIT_SIGNAL: i32 = 128;

/// The command that receives signals. There is only one, because signals are sent to the whole process.
static LISTENER: Mutex<Listener> = Mutex::new(Listener { has_thread: false, command: None, signalled_at: None });

struct Listener {
    /// Whether the thread that waits for signals was started.
    has_thread: bool,
    command: Option<Command>,
    /// When the last command got its first signal. It outlives the command, so that a repeated signal does not kill the
    /// program while it prints its result.
    signalled_at: Option<Instant>,
}

impl Listener {
    fn start(&mut self) -> io::Result<()> {
        if !self.has_thread {
            start_thread()?;
            self.has_thread = true;
        }
        Ok(())
    }
}

/// Makes signals end every command, even in the first process of a container.
///
/// # Errors
/// The limit of open files or of threads is reached.
pub(crate) fn ensure_default_effect() -> io::Result<()> {
    if is_first_process() { listener().start() } else { Ok(()) }
}

fn is_first_process() -> bool {
    std::process::id() == 1
}

struct Command {
    signal: Arc<AtomicI32>,
    /// Closed at the first signal, which makes the other end readable.
    wake: Option<UnixStream>,
}

/// Tells a command when to stop. The command stops receiving signals when this is dropped.
pub(crate) struct Interrupt {
    signal: Arc<AtomicI32>,
    wake: UnixStream,
}

impl Interrupt {
    /// Starts to receive signals.
    ///
    /// # Errors
    /// The limit of open files or of threads is reached.
    pub(crate) fn listen() -> io::Result<Interrupt> {
        let (wake, other) = UnixStream::pair()?;
        let signal = Arc::new(AtomicI32::new(0));
        let mut listener = listener();
        listener.start()?;
        listener.command = Some(Command { signal: Arc::clone(&signal), wake: Some(other) });
        listener.signalled_at = None;
        Ok(Interrupt { signal, wake })
    }

    /// Cancels the client's calls after a signal, as if their timeout had passed.
    pub(crate) fn stop_calls(&self, client: &mut Client) {
        // The client outlives the command.
        let signal = Arc::downgrade(&self.signal);
        client.stop_when(move || signal.upgrade().is_some_and(|signal| signal.load(Ordering::Relaxed) != 0));
    }

    /// The first signal that came, if any.
    pub(crate) fn signal(&self) -> Option<i32> {
        Some(self.signal.load(Ordering::Relaxed)).filter(|signal| *signal != 0)
    }

    /// Becomes readable when a signal comes.
    pub(crate) fn as_file(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        listener().command = None;
    }
}

/// Starts the thread that waits for signals. The thread itself installs the handlers: without it, they would only
/// discard signals.
fn start_thread() -> io::Result<()> {
    let (started, result) = mpsc::channel();
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP].iter().filter(|signal| !is_ignored(**signal)));
        let (mut signals, installed) = match signals {
            Ok(signals) => (Some(signals), Ok(())),
            Err(error) => (None, Err(error)),
        };
        // The other end waits for this.
        let _ = started.send(installed);
        signals.iter_mut().for_each(|signals| signals.forever().for_each(handle_signal));
    })?;
    result.recv().map_err(io::Error::other)?
}

/// Whether this program was started with the signal ignored, as shells do for background jobs of a script.
fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

/// The exit code after a signal.
pub(crate) fn exit_code(signal: i32) -> u8 {
    u8::try_from(EXIT_SIGNAL + signal).unwrap_or(u8::MAX)
}

/// The exit code of a command that ended with `code` after a signal may have cancelled its calls. An unknown outcome is
/// more important than the signal.
pub(crate) fn exit_code_after(signal: Option<i32>, code: u8) -> u8 {
    match signal {
        Some(signal) if code != EXIT_UNKNOWN => exit_code(signal),
        _ => code,
    }
}

/// The name of a signal, for people.
pub(crate) fn name(signal: i32) -> &'static str {
    if signal == SIGINT { "Ctrl-C" } else { signal_name(signal).unwrap_or("a signal") }
}

fn listener() -> MutexGuard<'static, Listener> {
    LISTENER.lock().unwrap_or_else(PoisonError::into_inner)
}

fn handle_signal(signal: i32) {
    let mut listener = listener();
    if listener.signalled_at.is_some_and(|at| at.elapsed() < Duration::from_micros(SIGNAL_REPEAT_MICROS_MAX)) {
        return;
    }
    let Some(command) = &mut listener.command else {
        if is_first_process() {
            std::process::exit(EXIT_SIGNAL + signal);
        }
        // This only fails for signals that cannot be handled, unlike these.
        let _ = emulate_default_handler(signal);
        return;
    };
    if command.signal.compare_exchange(0, signal, Ordering::Relaxed, Ordering::Relaxed).is_err() {
        // When a terminal closes, both the shell and the kernel send SIGHUP. That is no sign of impatience.
        if signal == SIGHUP {
            return;
        }
        warn("exited immediately; requests without a reply may have been applied");
        std::process::exit(EXIT_SIGNAL + signal);
    }
    command.wake = None;
    let stopping = Arc::downgrade(&command.signal);
    thread::spawn(move || {
        thread::sleep(NOTICE_AFTER);
        if stopping.strong_count() > 0 {
            warn("stopping: waiting for replies to requests in flight; a second Ctrl-C exits immediately");
        }
    });
    listener.signalled_at = Some(Instant::now());
}
