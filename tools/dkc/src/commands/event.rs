//! `incr --id` and `correct`: increments that count once, however often the command runs.

pub(crate) mod holds;
pub(crate) mod metering;

use crate::args::{At, CallKeyArgs, CorrectArgs, Format, UsageError};
use crate::commands::change::AtLimit;
use crate::commands::namespace::{selected_at, selected_calendar};
use crate::output::{Row, json_of, keys, write_one};
use crate::requests::periods::in_scope;
use crate::{EXIT_REFUSED, not_applied, warn};
use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, EventBatch, EventOptions, EventOutcome, Linked, Scope, TimePrecision};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::metering::check_linked;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, Write};

/// The keys of one call: `key`, and those of `--also`.
pub(crate) fn call_keys(key: &OsString, also: &[OsString], escaped: bool) -> Result<Vec<Vec<u8>>, UsageError> {
    let keys: Vec<_> =
        std::iter::once(key).chain(also).map(|key| keys::from_argument(key, escaped)).collect::<Result<_, _>>()?;
    check_linked(keys.iter().map(Vec::as_slice)).map_err(|error| UsageError(error.to_string()))?;
    Ok(keys)
}

fn keys_of(args: &CallKeyArgs) -> Result<Vec<Vec<u8>>, UsageError> {
    call_keys(&args.key, &args.also, args.escaped)
}

fn linked(keys: &[Vec<u8>]) -> Linked {
    Linked::new(&keys[0], &keys[1..])
}

/// Sends an event, and prints the result. Returns the exit code: that of a duplicate is the same as at first.
///
/// # Errors
/// Those of the cluster; also if the id or the options are invalid.
pub(crate) fn increment(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    keys: &[Vec<u8>],
    delta: i64,
    id: &[u8],
    options: EventOptions,
) -> anyhow::Result<u8> {
    let (scope, precision) = event_time(client)?;
    let options = options.precision(precision);

    // The TTL was checked when it was parsed.
    let mut events = EventBatch::new(options).map_err(|_| UsageError("--min is above --max".to_owned()))?;
    events.push_call(&linked(keys), delta, id).map_err(|error| UsageError(error.to_string()))?;
    let result = in_scope(client, scope, |client| client.increment_events(events)?.remove(0));
    report(out, format, keys, delta, result.map_err(not_applied)?)
}

/// Runs `correct`. Returns the exit code.
///
/// # Errors
/// As for [`increment`].
pub(crate) fn correct(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &CorrectArgs,
) -> anyhow::Result<u8> {
    let (keys, id) = (keys_of(&args.keys)?, args.id.as_encoded_bytes());
    let (scope, _) = event_time(client)?;
    let result = in_scope(client, scope, |client| client.correct(linked(&keys), args.amount, id));
    report(out, format, &keys, args.amount, result.map_err(not_applied)?)
}

/// Prints the outcome of an event. Returns the exit code.
fn report(
    out: &mut impl Write,
    format: Format,
    keys: &[Vec<u8>],
    delta: i64,
    EventOutcome { count, is_new, limit, held, key_index, .. }: EventOutcome,
) -> anyhow::Result<u8> {
    let key = &keys[key_index];
    let count = match count {
        BoundedCount::Applied(count) => count,
        BoundedCount::OutOfBounds(count) => {
            let at_limit = limit.map(|limit| AtLimit::new(count, held, delta, limit, None));
            let explanation = at_limit.as_ref().map(|at_limit| at_limit.explain_for(keys, key_index));
            warn(explanation.as_deref().unwrap_or(ErrorCode::RefusedBefore.advice()));
            if format == Format::Json {
                let object = at_limit.map_or_else(|| AtLimit::json_without_limit(key, count), |limit| limit.json(key));
                // The exit code has to say that it was refused, even if nobody reads the output.
                let _ = write_json(out, object, is_new).and_then(|()| out.flush());
            }
            return Ok(EXIT_REFUSED);
        }
    };

    let row = Row { key, count: Some(count) };
    if format == Format::Json {
        write_json(out, json_of(&row), is_new)?;
    } else {
        write_one(out, format, &row)?;
        if !is_new {
            warn(ErrorCode::Duplicate.advice());
        }
    }
    out.flush()?;
    Ok(0)
}

/// The selected namespace with the time of an event, and how exact that time is.
fn event_time(client: &Client) -> Result<(Scope, TimePrecision), UsageError> {
    // The selected scope may have only the start of the period.
    let scope = client.scope();
    let (at, precision) = match selected_at() {
        None | Some(At::Month(..)) => (scope.at, TimePrecision::Period),
        Some(At::Time(time)) => (Some(time), TimePrecision::Second),
        Some(At::Local(time)) => (Some(instant_of(time)), TimePrecision::Second),
        Some(At::Date(start)) => (Some(instant_of(start)), TimePrecision::Day),
        Some(At::ZonedDate(_, last)) => (Some(last), TimePrecision::Second),
        // The same command would count again in a later period.
        Some(At::Ago(_) | At::DaysAgo(_)) => {
            return Err(UsageError("with --id, --at must be a fixed time, such as 2026-12-24T18:30".to_owned()));
        }
    };
    Ok((Scope { at, ..scope }, precision))
}

/// When the clocks of the namespace's time zone show a time.
fn instant_of(local: UnixSeconds) -> UnixSeconds {
    let Some(calendar) = selected_calendar() else { return local };
    let by_offset_at = |time| UnixSeconds(local.0.saturating_add_signed(-i64::from(calendar.offsets.seconds_at(time))));

    // The offset may change during the day. A time that the clocks skip stays on its date.
    let day = (local.0 / 86_400) as i64;
    let [start, end] = [day, day + 1].map(|day| calendar.offsets.day_start(day));
    by_offset_at(by_offset_at(start)).min(UnixSeconds(end.0.saturating_sub(1))).max(start)
}

fn write_json(out: &mut impl Write, mut object: Value, is_new: bool) -> io::Result<()> {
    object["new"] = json!(is_new);
    writeln!(out, "{object}")
}
