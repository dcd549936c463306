//! The server's log on standard error.
//!
//! A separate thread writes it, so that a slow terminal never delays a store. If that thread falls far behind, lines
//! are dropped and counted. Fields are structured. Keys are customers' data and are never logged.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{NonBlocking, WorkerGuard};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::{EnvFilter, fmt};

use crate::runtime::config::LogFormat;
use crate::runtime::os::journal::{self, Priority};

/// How long a server that has to exit because of an error may take to write the reason.
const FATAL_LOG_MICROS_MAX: u64 = 1_000_000;

/// Keeps the log's thread running. Dropping this writes what is still queued.
#[derive(Debug)]
pub struct Logs {
    _worker: WorkerGuard,
}

/// Starts logging for the whole process.
///
/// # Panics
/// If called twice.
#[must_use]
pub fn start(format: LogFormat, level: &str) -> Logs {
    let (writer, worker): (NonBlocking, _) = tracing_appender::non_blocking(io::stderr());
    tracing::subscriber::set_global_default(subscriber(format, level, writer)).expect("logging is started once");
    Logs { _worker: worker }
}

/// Logs why the process cannot go on, without any queue, and ends it at once with exit code 1: nothing is flushed, and
/// no destructor runs. For states in which any further step might be wrong.
pub fn fatal(format: LogFormat, store: u16, reason: &str) -> ! {
    let reason = reason.to_owned();
    let tell = move || {
        tracing::subscriber::with_default(subscriber(format, "error", io::stderr), || {
            tracing::error!(
                store,
                reason,
                "fatal error in a store; stopping the server. A restart recovers what was acknowledged"
            );
        });
    };
    // Writing to standard error may hang on the same disk. That must not keep the process from ending.
    let until = Instant::now() + Duration::from_micros(FATAL_LOG_MICROS_MAX);
    match std::thread::Builder::new().spawn(tell.clone()) {
        Ok(telling) => {
            while !telling.is_finished() && Instant::now() < until {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        // The limit of threads may be the very reason.
        Err(_) => tell(),
    }
    signal_hook::low_level::exit(1)
}

fn subscriber<W>(format: LogFormat, level: &str, writer: W) -> Box<dyn tracing::Subscriber + Send + Sync>
where
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    // The level was checked when the command line was parsed.
    let filter = EnvFilter::new(level);
    let writer = LogOutput { writer, is_journal: journal::reads_stderr() };
    match format {
        LogFormat::Text => Box::new(fmt().with_env_filter(filter).with_ansi(false).with_writer(writer).finish()),
        LogFormat::Json => Box::new(fmt().json().with_env_filter(filter).with_writer(writer).finish()),
    }
}

/// Makes the writer of each event.
struct LogOutput<W> {
    writer: W,
    is_journal: bool,
}

impl<'w, W: MakeWriter<'w>> MakeWriter<'w> for LogOutput<W> {
    type Writer = EventWriter<W::Writer>;

    fn make_writer(&'w self) -> Self::Writer {
        EventWriter { writer: self.writer.make_writer(), priority: None }
    }

    fn make_writer_for(&'w self, event: &Metadata<'_>) -> Self::Writer {
        let priority = match *event.level() {
            Level::ERROR if self.is_journal => Some(Priority::Error),
            Level::WARN if self.is_journal => Some(Priority::Warning),
            _ => None,
        };
        EventWriter { priority, ..self.make_writer() }
    }
}

/// Writes an event, with its priority for the journal.
struct EventWriter<W> {
    writer: W,
    priority: Option<Priority>,
}

impl<W: Write> Write for EventWriter<W> {
    /// The subscriber passes a whole event. It stays one write, so a full queue drops no part of a line.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let Some(priority) = self.priority else { return self.writer.write(event) };
        self.writer.write_all(&priority.mark(event))?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}
