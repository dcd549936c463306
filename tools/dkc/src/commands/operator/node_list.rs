//! `dkc node list` and `dkc status --watch`.
//!
//! They show the controller's view, which needs a majority. Without one, they show what each node reports itself.

use crate::args::Format;
use crate::commands::operator::majority::{MajorityNotice, lacks_majority, surveyor};
use crate::commands::operator::{LOOK_INTERVAL, is_transient};
use crate::commands::rates::{RateMeter, SURVEY_TIMEOUT};
use crate::commands::watch::repeat;
use crate::output::health::HealthReport;
use crate::output::live::CLEAR;
use crate::output::nodes::{self, Progress};
use crate::output::outage;
use crate::{EXIT_UNREACHABLE, warn};
use dkc::client::ClientError;
use dkc::client::blocking::{Client, Survey};
use dkc::types::cluster::ClusterStatus;
use std::io::{self, IsTerminal, Write};
use std::time::Instant;

/// What can be learned about the cluster now.
enum View {
    Controller(ClusterStatus),
    Outage(Box<Outage>),
}

/// The controller has not replied, but a node has.
struct Outage {
    error: ClientError,
    survey: Survey,
    health: HealthReport,
}

impl View {
    /// Asks the controller until the client's timeout, and then each node.
    ///
    /// # Errors
    /// No node replies, or the request is not allowed.
    fn read(client: &mut Client) -> Result<View, ClientError> {
        let error = match client.cluster_status() {
            Err(error) if is_transient(&error) => error,
            result => return result.map(View::Controller),
        };

        // An earlier survey could be from before the outage. During this one, the outage may end.
        let mut surveyor = surveyor(client);
        let Ok(mut survey) = surveyor.survey() else { return Err(error) };
        if let Some(status) = survey.status.take() {
            return Ok(View::Controller(status));
        }
        let health = HealthReport::of(&survey, surveyor.quotas());
        Ok(View::Outage(Box::new(Outage { error, survey, health })))
    }
}

/// A client that does not wait for an outage to end.
fn with_short_timeout(client: &Client) -> Client {
    Client::with_options(&client.options().clone().timeout(client.timeout().min(SURVEY_TIMEOUT)))
}

/// Prints the nodes. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn list(client: &mut Client, out: &mut impl Write, format: Format, all: bool) -> anyhow::Result<u8> {
    // A person wants to see an outage now. A script may rely on the timeout, for example while the nodes start.
    let is_for_person = format == Format::Text && io::stdout().is_terminal();
    let view = match is_for_person.then(|| View::read(&mut with_short_timeout(client))) {
        Some(Ok(View::Outage(found))) if lacks_majority(&found.survey) => {
            write_outage(out, format, &found, &Progress::default())?;
            return Ok(EXIT_UNREACHABLE);
        }
        Some(Ok(view @ View::Controller(_))) => view,
        Some(Err(error)) if !is_transient(&error) => return Err(error.into()),
        _ => {
            let _notice = MajorityNotice::start(client);
            View::read(client)?
        }
    };

    match view {
        View::Controller(status) => {
            let mut progress = Progress::default();
            let mut surveyor = surveyor(client);
            match surveyor.survey() {
                Ok(survey) => progress.health = Some(HealthReport::of(&survey, surveyor.quotas())),
                Err(error) => warn(&format!("cannot check the health of the nodes; try `dkc status`: {error}")),
            }
            nodes::write(out, format, &status, &progress, all)?;
            Ok(0)
        }
        View::Outage(found) => {
            // The exit code has to report the outage, even if nobody reads the output.
            let _ = write_outage(out, format, &found, &Progress::default()).and_then(|()| out.flush());
            Err(found.error.into())
        }
    }
}

/// Prints the nodes again and again, until a signal comes. Returns the exit code.
///
/// # Errors
/// No node replies at first, or the request is not allowed; or those of standard output.
pub(crate) fn watch(client: &mut Client, out: &mut impl Write, format: Format) -> anyhow::Result<u8> {
    let clears = format == Format::Text && io::stdout().is_terminal();
    let started = Instant::now();
    let mut progress = Progress::default();
    progress.is_watched = true;
    let meter = RateMeter::start(client.options())?;

    // Like other commands, this one waits for the whole timeout until a first node replies.
    let mut watcher = with_short_timeout(client);
    let mut first = Some(match View::read(&mut watcher) {
        Err(error) if is_transient(&error) => View::read(client)?,
        result => result?,
    });

    repeat(&mut watcher, LOOK_INTERVAL, |watcher| {
        let is_first = first.is_some();
        let view = first.take().map_or_else(|| View::read(watcher), Ok);

        // A failure also replaces the screen, so that the last table does not pass for the current one.
        match format {
            Format::Text if clears => write!(out, "{CLEAR}")?,
            Format::Text if !is_first => writeln!(out)?,
            _ => {}
        }
        progress.rates = Some(meter.rates());
        match &view {
            Ok(View::Controller(status)) => {
                progress.note(started.elapsed(), status);
                progress.health = meter.health();
                nodes::write(out, format, status, &progress, false)?;
            }
            Ok(View::Outage(found)) => write_outage(out, format, found, &progress)?,
            Err(_) if format == Format::Text => writeln!(out, "the state of the cluster is UNKNOWN")?,
            Err(_) => {}
        }
        out.flush()?;
        Ok(view.map(drop)?)
    })
}

fn write_outage(out: &mut impl Write, format: Format, found: &Outage, progress: &Progress) -> io::Result<()> {
    match format {
        Format::Text => outage::write_text(out, &found.survey, &found.health, progress.findings_max()),
        Format::Json => outage::write_json(out, &found.survey, &found.health, progress.rates.as_ref()),
        // Only the controller knows most of the columns.
        Format::Csv => {
            warn(&found.health.summary);
            Ok(())
        }
    }
}
