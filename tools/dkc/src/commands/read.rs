//! `dkc get`, `dkc top` and `dkc rank`.

use crate::args::{Format, UsageError};
use crate::commands::namespace::selected_calendar;
use crate::commands::watch;
use crate::output::live::{Reading, SIZE_DEFAULT, describe_age};
use crate::output::{self, recent, terminal};
use crate::{requests, warn};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use dkc::types::limits::TOP_KEYS_MAX;
use dkc::types::metering::is_group;
use dkc::types::plural::counted;
use dkc::types::totals::Totals;
use indicatif::HumanCount;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::iter::successors;
use std::time::Duration;

/// Runs `dkc get`: once, or at the interval `watch`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn get(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    keys: &[Vec<u8>],
    is_local: bool,
    watch: Option<Duration>,
) -> anyhow::Result<u8> {
    let read = |client: &mut Client| requests::in_same_period(client, keys, |client| read_keys(client, keys, is_local));
    if let Some(interval) = watch {
        return watch::counts(client, out, format, interval, read);
    }
    let reading = read(client)?;
    print_age(&reading);
    output::write_one_or_many(out, format, &reading.rows().collect::<Vec<_>>())?;
    out.flush()?;
    Ok(0)
}

/// The rows that `dkc top` reads without `--last`.
#[derive(Clone, Copy)]
pub(crate) struct TopRows {
    pub(crate) k: u32,
    pub(crate) offset: Option<u64>,
    pub(crate) periods: Option<u32>,
    pub(crate) is_local: bool,
    /// Only keys without a `/`.
    pub(crate) groups_only: bool,
}

/// Runs `dkc top` without `--last`: once, or at the interval `watch`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn top(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    TopRows { k, offset, periods, is_local, groups_only }: TopRows,
    watch: Option<Duration>,
) -> anyhow::Result<u8> {
    let read = |client: &mut Client| match (periods, offset) {
        (Some(periods), _) => read_top_of_periods(client, k, periods),
        (None, Some(offset)) => read_range(client, offset, k),
        (None, None) if groups_only => read_top_groups(client, k),
        (None, None) => read_top(client, k, is_local),
    };
    if let Some(interval) = watch {
        return watch::counts(client, out, format, interval, read);
    }
    let reading = read(client)?;
    print_age(&reading);
    output::write_many(out, format, &reading.rows().collect::<Vec<_>>())?;
    out.flush()?;
    if !reading.note.is_empty() && io::stderr().is_terminal() {
        warn(&reading.note);
    }
    Ok(0)
}

/// Runs `dkc top --last`: once, or at the interval `watch`. Returns the exit code.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn trending(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    k: u32,
    last: Duration,
    is_local: bool,
    watch: Option<Duration>,
) -> anyhow::Result<u8> {
    let read =
        |client: &mut Client| if is_local { client.top_recent_local(k, last) } else { client.top_recent(k, last) };
    if let Some(interval) = watch {
        return watch::counts(client, out, format, interval, |client| {
            let top = read(client)?;
            Ok(Reading::of_top(&top, is_local, recent::explanation(&top, k)))
        });
    }
    let top = read(client)?;
    if is_local {
        warn(&describe_age(top.age_micros));
    }
    recent::write(out, format, &top)?;
    out.flush()?;
    warn(&recent::explanation(&top, k));
    Ok(0)
}

/// Runs `dkc get --periods`.
pub(crate) fn series(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    keys: &[Vec<u8>],
    periods: u32,
) -> anyhow::Result<()> {
    let [key] = keys else { return Err(UsageError("--periods takes one key".to_owned()).into()) };
    let series = client.series(key, periods).map_err(explain_periods)?;
    let width = io::stdout().is_terminal().then(|| terminal::size().unwrap_or(SIZE_DEFAULT).0);
    Ok(output::series::write(out, format, key, &series, selected_calendar().as_ref(), width)?)
}

/// Runs `dkc rank`.
pub(crate) fn rank(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    (key, is_escaped): (&OsStr, bool),
    around: Option<u32>,
) -> anyhow::Result<()> {
    let key = &output::keys::from_argument(key, is_escaped)?;
    match around {
        None => Ok(output::write_rank(out, format, key, client.rank(key)?)?),
        Some(rows) => Ok(output::write_around(out, format, client.around(key, rows)?.as_ref())?),
    }
}

fn read_top_of_periods(client: &mut Client, k: u32, periods: u32) -> anyhow::Result<Reading> {
    let rows = client.top_of_periods(k, periods).map_err(explain_periods)?.rows;
    Ok(Reading { counts: rows.into_iter().map(|(key, sum)| (key, Some(sum))).collect(), ..Reading::default() })
}

fn read_range(client: &mut Client, offset: u64, k: u32) -> anyhow::Result<Reading> {
    let range = client.range(offset, k)?;
    let note = format!("from rank {} of {}", HumanCount(offset.saturating_add(1)), HumanCount(range.total));
    let counts = range.rows.into_iter().map(|(key, count)| (key, Some(count))).collect();
    Ok(Reading { counts, note, ..Reading::default() })
}

fn explain_periods(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Refused { code: ErrorCode::Malformed, text } => {
            UsageError(format!("{text}; --periods needs a --namespace that was created with --every")).into()
        }
        error => error.into(),
    }
}

/// A local read asks any replicas.
fn read_keys(client: &mut Client, keys: &[Vec<u8>], is_local: bool) -> anyhow::Result<Reading> {
    let mut counts = Vec::with_capacity(keys.len());
    let mut age_micros = None;
    for request in requests::split(keys) {
        if is_local {
            let reply = client.get_local(request)?;
            age_micros = age_micros.max(Some(reply.age_micros));
            counts.extend(reply.to_vec());
        } else {
            counts.extend(client.get(request)?);
        }
    }
    Ok(Reading { counts: keys.iter().cloned().zip(counts).collect(), age_micros, ..Reading::default() })
}

fn read_top(client: &mut Client, k: u32, is_local: bool) -> anyhow::Result<Reading> {
    let top = if is_local { client.top_k_local(k)? } else { client.top_k(k)? };
    let Totals { keys, sum } = top.totals;
    Ok(Reading::of_top(&top, is_local, format!("{}, {sum} in all", counted(HumanCount(keys), "key"))))
}

/// The highest counts of keys without a `/`. It scans all keys only if too many sub-keys are ahead of these.
fn read_top_groups(client: &mut Client, k: u32) -> anyhow::Result<Reading> {
    let reading = |rows: Vec<(Vec<u8>, i64)>| Reading {
        counts: rows.into_iter().take(k as usize).map(|(key, count)| (key, Some(count))).collect(),
        ..Reading::default()
    };
    let most = TOP_KEYS_MAX as u32;
    for asked in successors(Some((4 * k).min(most)), |asked| (*asked < most).then(|| (8 * asked).min(most))) {
        let top = client.top_k(asked)?;
        let groups = top.keys.iter().zip(&top.counts).filter(|(key, _)| is_group(key));
        let rows = Vec::from_iter(groups.map(|(key, count)| (key.to_vec(), *count)));
        if rows.len() >= k as usize || top.counts.len() < asked as usize {
            return Ok(reading(rows));
        }
    }

    let mut highest = BinaryHeap::new();
    for row in client.items("") {
        let (key, count) = row?;
        highest.extend(is_group(&key).then_some((Reverse(count), key)));
        if highest.len() > k as usize {
            highest.pop();
        }
    }
    Ok(reading(highest.into_sorted_vec().into_iter().map(|(Reverse(count), key)| (key, count)).collect()))
}

fn print_age(reading: &Reading) {
    if let Some(micros) = reading.age_micros {
        warn(&describe_age(micros));
    }
}
