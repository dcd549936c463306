//! `dkc top --watch` and `dkc get --watch`, and the loop that they share with `dkc status --watch`.

use crate::args::Format;
use crate::commands::operator::is_transient;
use crate::interrupt::{self, Interrupt};
use crate::output::live::{CountsScreen, Reading};
use crate::warn;
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use jiff::Timestamp;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// Runs `step` at an interval until a signal comes, and returns the exit code. Once a step has succeeded, an error that
/// may pass is only a warning, so a failover does not end the command.
///
/// # Errors
/// That of the first step, or one that will not pass.
pub(crate) fn repeat(
    client: &mut Client,
    interval: Duration,
    mut step: impl FnMut(&mut Client) -> anyhow::Result<()>,
) -> anyhow::Result<u8> {
    let interrupt = Interrupt::listen()?;
    interrupt.stop_calls(client);
    let mut has_succeeded = false;
    loop {
        let next = Instant::now() + interval;
        match step(client) {
            Ok(()) => has_succeeded = true,
            Err(_) if interrupt.signal().is_some() => {}
            Err(error) if has_succeeded && error.downcast_ref::<ClientError>().is_some_and(is_transient) => {
                warn(&format!("{error:#}"));
            }
            Err(error) => return Err(error),
        }
        if interrupt.signal().is_none() {
            client.wait_readable(&[interrupt.as_file()], Some(next));
        }
        if let Some(signal) = interrupt.signal() {
            return Ok(interrupt::exit_code(signal));
        }
    }
}

/// Prints counts at an interval: a table on a terminal, and otherwise lines for programs. Returns the exit code.
///
/// # Errors
/// As for [`repeat`].
pub(crate) fn counts(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    interval: Duration,
    mut read: impl FnMut(&mut Client) -> anyhow::Result<Reading>,
) -> anyhow::Result<u8> {
    let mut screen = (format == Format::Text && io::stdout().is_terminal()).then(|| CountsScreen::new(interval));
    let mut reported_unlisted_max = 0;
    repeat(client, interval, |client| {
        let reading = read(client)?;
        match &mut screen {
            Some(screen) => screen.draw(out, reading)?,
            None if format == Format::Csv => {
                reading.write_csv(out, Timestamp::now())?;
                // CSV has no column for the bound of unlisted trending keys, so each new maximum goes to standard error.
                if let Some(bound) = reading.unlisted_max.filter(|bound| *bound > reported_unlisted_max) {
                    reported_unlisted_max = bound;
                    warn(&reading.note);
                }
            }
            None => reading.write_json(out, Timestamp::now())?,
        }
        Ok(out.flush()?)
    })
}
