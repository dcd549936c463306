//! Commands that change counts in other ways than by adding: bounds, `set` and `delete`.

use crate::args::{Format, UsageError};
use crate::commands::expiry::{TTL_FIELD, whole_seconds};
use crate::commands::namespace::{self, is_metered, selected_calendar};
use crate::output::keys::escape;
use crate::output::periods;
use crate::output::{Row, add_bytes};
use crate::requests;
use crate::requests::periods::{
    advise_rerun, at_option, in_each_period, in_one_period, refuse_keys_in_closed_periods, selected_namespace,
};
use crate::requests::scan::{Scan, read_whole};
use crate::{not_applied, warn};
use anyhow::Context;
use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, ClientError, IncrementOptions, Incremented, Limit, TimeToLive};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::DELETE_REQUEST_KEYS;
use dkc::types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc::types::plural::counted;
use dkc::types::update::{Bounds, OwnBound};
use indicatif::HumanCount;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// An increment that a limit has refused.
pub(crate) struct AtLimit {
    /// The unchanged count.
    count: i64,
    /// The sum of the key's holds.
    held: i64,
    delta: i64,
    /// Only the bound that the increment would have crossed.
    bound: Bounds,
    /// The end of the period.
    resets_at: Option<UnixSeconds>,
    /// The time until the key expires.
    time_left: Option<Duration>,
    /// Whether the increment has a TTL, but the key has none, so that waiting does not help.
    lacks_ttl: bool,
}

impl AtLimit {
    pub(crate) fn new(
        count: i64,
        held: i64,
        delta: i64,
        Limit { bounds, resets_at }: Limit,
        time_left: Option<Duration>,
    ) -> AtLimit {
        let is_too_low = i128::from(count) + i128::from(delta) < i128::from(bounds.minimum);
        AtLimit {
            count,
            held,
            delta,
            bound: if is_too_low { (bounds.minimum..).into() } else { (..=bounds.maximum).into() },
            resets_at,
            time_left,
            lacks_ttl: false,
        }
    }

    /// Says why on standard error. Only JSON is printed as well: a script would take a bare number for the new count.
    pub(crate) fn report(&self, out: &mut impl Write, format: Format, key: &[u8]) -> io::Result<()> {
        warn(&self.explain());
        if format == Format::Json { writeln!(out, "{}", self.json(key)) } else { Ok(()) }
    }

    fn period_end(&self) -> Option<String> {
        self.resets_at.map(|end| periods::time(end, selected_calendar().as_ref()))
    }

    pub(crate) fn explain(&self) -> String {
        let end = match (self.period_end(), self.time_left) {
            (Some(end), _) => format!("; the period ends at {end}"),
            (None, Some(left)) => format!("; it expires in {} s", whole_seconds(left)),
            (None, None) if self.lacks_ttl => format!(
                "; the key has no TTL, and a refused increment sets none; set one with `dkc{} expire KEY TIME`",
                namespace::options()
            ),
            (None, None) => String::new(),
        };
        Limit { bounds: self.bound, resets_at: None }.explain_held(self.count, self.held, self.delta) + &end
    }

    /// Like [`AtLimit::explain`], for the key at a position of a call. It is named if the call has several.
    pub(crate) fn explain_for(&self, keys: &[Vec<u8>], position: usize) -> String {
        match keys {
            [_] => self.explain(),
            _ => format!("{}: {}", escape(&keys[position]), self.explain()),
        }
    }

    pub(crate) fn json_without_limit(key: &[u8], count: i64) -> Value {
        let mut object = json!({"count": count, "refused": "OutOfBounds"});
        add_bytes(&mut object, "key", key);
        object
    }

    pub(crate) fn json(&self, key: &[u8]) -> Value {
        let mut object = AtLimit::json_without_limit(key, self.count);
        match self.bound {
            Bounds { minimum: i64::MIN, maximum } => object["max"] = json!(maximum),
            Bounds { minimum, .. } => object["min"] = json!(minimum),
        }
        if self.held > 0 {
            object["held"] = json!(self.held);
        }
        if let Some(end) = self.period_end() {
            object["resets_at"] = json!(end);
        }
        if let Some(left) = self.time_left {
            object[TTL_FIELD] = json!(left.as_millis());
        }
        object
    }
}

/// The bounds that all keys of the selected namespace have now. In a metered one, each key has its own maximum.
fn namespace_bounds(client: &mut Client) -> Result<Bounds, ClientError> {
    let bounds = selected_namespace(client)?.map_or(Bounds::NONE, |namespace| namespace.bounds);
    Ok(if is_metered(client) { Bounds { maximum: i64::MAX, ..bounds } } else { bounds })
}

/// Adds to a count. Returns the new count, or the limit that has refused it.
///
/// # Errors
/// Those of the cluster; also if the bounds contradict each other.
pub(crate) fn increment(
    client: &mut Client,
    key: &[u8],
    delta: i64,
    options: IncrementOptions,
) -> anyhow::Result<Result<TimeToLive, AtLimit>> {
    // With only one of --min and --max, the other bound may be the namespace's, and the two may contradict.
    let filled_in = match options.update().own_bound() {
        Some(_) => options.filled_in(namespace_bounds(client).map_err(not_applied)?, delta),
        None => options,
    };
    if let Some(bounds) = filled_in.update().bounds().filter(|bounds| bounds.minimum > bounds.maximum) {
        let text = match options.update().own_bound() {
            Some(OwnBound::Minimum(_)) => format!("--min is above the namespace's maximum of {}", bounds.maximum),
            Some(OwnBound::Maximum(_)) => format!("--max is below the namespace's minimum of {}", bounds.minimum),
            _ => "--min is above --max".to_owned(),
        };
        return Err(UsageError(text).into());
    }

    let Incremented { count, time_left, limit, held, .. } =
        client.increment_with(key, delta, options).map_err(not_applied)?;
    Ok(match count {
        BoundedCount::Applied(count) => Ok(TimeToLive { count, time_left }),
        BoundedCount::OutOfBounds(count) => {
            let limit = limit.context("the refusal does not name its bounds")?;
            let lacks_ttl = options.expiring(delta).is_some() && time_left.is_none() && count != 0;
            Err(AtLimit { lacks_ttl, ..AtLimit::new(count, held, delta, limit, time_left) })
        }
    })
}

/// Sets a count, and with `ttl` also the TTL. Otherwise the key keeps its TTL.
///
/// # Errors
/// Those of the cluster; also if the count is not within the bounds.
pub(crate) fn set(client: &mut Client, key: &[u8], count: i64, ttl: Option<Duration>) -> anyhow::Result<()> {
    let bounds = namespace_bounds(client)?;
    if !bounds.contains(count) {
        let (side, bound) = if count < bounds.minimum { ("least", bounds.minimum) } else { ("most", bounds.maximum) };
        let text = format!("the namespace allows counts of at {side} {bound}; `dkc namespace set` changes that");
        return Err(ClientError::Refused { code: ErrorCode::OutOfBounds, text }.into());
    }
    if ttl.is_some() {
        client.set(key, count, ttl)?;
        return Ok(());
    }
    let case = Case::new(Guard::Always, CountEffect::Set(count), DeadlineEffect::Keep);
    if client.operate(key, &[case])?.is_refused() {
        let text = "the count and the key's holds would exceed the maximum, or the limits of the namespace have just \
                    changed; `dkc lookup KEY` shows what is held"
            .to_owned();
        return Err(ClientError::Refused { code: ErrorCode::OutOfBounds, text }.into());
    }
    Ok(())
}

/// Deletes keys. Returns what each had counted; a sum over periods stops at the limits of 64 bits.
///
/// # Errors
/// Those of the cluster. The keys of earlier requests stay deleted.
pub(crate) fn delete<'a>(client: &mut Client, keys: &'a [Vec<u8>], all_periods: bool) -> anyhow::Result<Vec<Row<'a>>> {
    if all_periods {
        refuse_keys_in_closed_periods(client, |client| {
            requests::split(keys)
                .try_fold(false, |found, request| Ok(found || client.get(request)?.iter().any(Option::is_some)))
        })?;
    }

    let mut rows: Vec<Row<'a>> = keys.iter().map(|key| Row { key, count: None }).collect();
    let mut delete = |client: &mut Client| {
        let mut done = 0;
        for request in requests::split(keys) {
            let counts = match client.delete(request) {
                // Only the shards that have deleted the period refuse, so the other requests are still sent.
                Err(
                    ClientError::Refused { code: ErrorCode::NoPeriod, .. }
                    | ClientError::InDoubt { last: Some(ErrorCode::NoPeriod), .. },
                ) if all_periods => Vec::new(),
                // A closed period is no obstacle unless it has one of the keys.
                Err(ClientError::Refused { code: ErrorCode::PeriodClosed, .. })
                    if all_periods && client.get(request)?.iter().all(Option::is_none) =>
                {
                    Vec::new()
                }
                Err(error) if done > 0 => {
                    return Err(error)
                        .context(format!("only the first {done} of {} keys are known to be deleted", keys.len()));
                }
                counts => counts?,
            };
            for (row, count) in rows[done..].iter_mut().zip(counts) {
                row.count = row.count.into_iter().chain(count).reduce(i64::saturating_add);
            }
            done += request.len();
        }
        Ok(())
    };
    let result =
        if all_periods { in_each_period(client, delete) } else { requests::in_same_period(client, keys, &mut delete) };
    result.map_err(|error| failed_after(rows.iter().any(|row| row.count.is_some()), error))?;
    Ok(rows)
}

/// Deletes all keys that begin with `prefix`.
///
/// # Errors
/// Those of the cluster. What was deleted until then stays deleted.
pub(crate) fn delete_prefix(client: &mut Client, prefix: &[u8], all_periods: bool) -> anyhow::Result<()> {
    if all_periods {
        refuse_keys_in_closed_periods(client, |client| Ok(client.items(prefix).next().transpose()?.is_some()))?;
    }

    let mut shards = Scan::begin(client)?;
    shards.skips_deleted = all_periods;
    let mut deleted = 0;
    let mut delete = |client: &mut Client| delete_from_shards(client, shards.clone(), prefix, &mut deleted);
    let result = if all_periods {
        in_each_period(client, delete)
    } else {
        in_one_period(client, |client| {
            let with = client.scope().at.map_or_else(String::new, |time| format!(" with {}", at_option(time)));
            advise_rerun(delete(client), &format!("not all keys were deleted; run it again{with} to delete the others"))
        })
    };
    warn(&format!("{} deleted", counted(HumanCount(deleted), "key")));
    result.map_err(|error| failed_after(deleted > 0, error))
}

/// The error of a command that sends several requests. If an earlier one has changed something, the command must not
/// end as "not applied", whatever became of the last request.
pub(crate) fn failed_after(has_changed: bool, error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<ClientError>() {
        Some(last) if has_changed && crate::is_not_applied(last) => {
            let reason = format!("earlier changes of this command were applied; then: {error:#}");
            ClientError::InDoubt { reason, last: last.code() }.into()
        }
        _ => error,
    }
}

fn delete_from_shards(client: &mut Client, mut shards: Scan, prefix: &[u8], deleted: &mut u64) -> anyhow::Result<()> {
    let mut delete = |client: &mut Client, keys: &mut Vec<Vec<u8>>| {
        for request in std::mem::take(keys).chunks(DELETE_REQUEST_KEYS).flat_map(requests::split) {
            *deleted += client.delete(request)?.into_iter().flatten().count() as u64;
        }
        anyhow::Ok(())
    };

    if let Some(whole) = read_whole(client, prefix)? {
        return delete(client, &mut whole.keys.iter().map(<[u8]>::to_vec).collect());
    }

    // The few keys of small shards share a request.
    let mut gathered = Vec::new();
    while shards.current().is_some() {
        let read = shards.read_shard(client, prefix, |client, found| {
            gathered.extend(found.iter().map(|(key, _)| key.to_vec()));
            if gathered.len() >= DELETE_REQUEST_KEYS { delete(client, &mut gathered) } else { Ok(()) }
        });
        if let Err(error) = read
            && !shards.retry(client, &error)
        {
            return Err(error);
        }
    }
    delete(client, &mut gathered)
}

#[cfg(test)]
mod tests {
    use crate::commands::change::*;

    #[test]
    fn a_command_that_has_changed_something_does_not_end_as_not_applied() {
        let refused = || ClientError::Refused { code: ErrorCode::NoNamespace, text: String::new() };
        let exit_code = |has_changed| crate::exit_code(&failed_after(has_changed, refused().into()));
        assert_eq!([false, true].map(exit_code), [crate::EXIT_REFUSED, crate::EXIT_UNKNOWN]);
    }
}
