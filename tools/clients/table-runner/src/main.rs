//! Runs `requests.txt` with the Rust client. `tools/xtask/src/clients/table.rs` describes the input.

#![allow(clippy::disallowed_methods, reason = "a test program reads its environment")]

use anyhow::{Context, Result, bail};
use dkc::client::blocking::Client;
use dkc::client::report::{Usage, UsageFilter};
use dkc::client::{
    BoundedCount, CalendarUnit, ClientError, CreateCalendar, EventOptions, IncrementOptions, Linked, Metering,
    Namespace, NamespaceChange, Periods, ReserveOptions,
};
use dkc::types::error::ErrorCode;
use dkc::types::metering::is_group;
use std::time::Duration;

fn main() -> Result<()> {
    let endpoints = std::env::var("DKC_ENDPOINTS").context("cannot read DKC_ENDPOINTS")?;
    let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    let mut client = Client::connect(&endpoints, Duration::from_secs(60))?;
    for line in std::io::stdin().lines() {
        let result = run(&mut client, &line?).or_else(|error| match error.downcast_ref() {
            Some(ClientError::Refused { code: ErrorCode::Malformed, .. }) => Ok("invalid".to_owned()),
            Some(ClientError::Refused { code: ErrorCode::PeriodClosed, .. }) => Ok("closed".to_owned()),
            Some(ClientError::Refused { .. }) => Ok("refused".to_owned()),
            _ => Err(error),
        });
        println!("{}", result?);
    }
    Ok(())
}

fn run(client: &mut Client, line: &str) -> Result<String> {
    let [
        verb,
        name,
        key,
        number,
        min,
        max,
        ttl,
        at,
        every,
        periods,
        keep,
        offset,
        id_ttl,
        id,
        zone,
        also,
        metered,
        groups,
        above,
        one_shard,
    ] = line.split(' ').collect::<Vec<_>>()[..]
    else {
        bail!("expected twenty words: {line}")
    };
    let (min, max, ttl) = (min.parse::<i64>().ok(), max.parse::<i64>().ok(), ttl.parse().ok().map(Duration::from_secs));
    if matches!(verb, "create" | "ensure") {
        let metering = if metered == "-" { Metering::Off } else { Metering::Usage };
        let bounds = Namespace::wanted_bounds(metering, min.unwrap_or(i64::MIN), max);
        if let Some(unit) = CalendarUnit::named(every) {
            let mut wanted = CreateCalendar::new(name, unit, if zone == "-" { "UTC" } else { zone });
            (wanted.kept, wanted.bounds, wanted.accepts_changes) = (60, bounds, verb == "ensure");
            (wanted.is_metered, wanted.is_one_shard) = (metered != "-", one_shard != "-");
            return Ok(client.create_calendar(wanted).map(|_| "ok")?.to_owned());
        }
        let periods = Periods::of_numbers(every.parse().unwrap_or(0), 60);
        let create = if verb == "create" { Client::create_namespace } else { Client::ensure_namespace };
        let is_one_shard = one_shard != "-";
        create(
            client,
            Namespace { name: name.to_owned(), periods, bounds, metering, is_one_shard, ..Namespace::default() },
        )?;
        return Ok("ok".to_owned());
    }
    let namespace = if name == "-" { Namespace::default() } else { client.namespace(name)? };
    let Some(scope) = at.parse().map_or(Some(namespace.scope()), |at| namespace.checked_at(at)) else {
        return Ok("invalid".to_owned());
    };
    client.select(scope);
    let options = IncrementOptions::default().minimum(min).maximum(max).ttl(ttl).saturate(verb == "cap");
    let id_ttl = id_ttl.parse().ok().map(Duration::from_secs);
    let keys = Linked::new(key, also.split(',').filter(|key| *key != "-"));
    Ok(match verb {
        "incr" | "settle" | "correct" if id != "-" => {
            let options = EventOptions::default().minimum(min).maximum(max).id_ttl(id_ttl);
            let event = match verb {
                "incr" => client.increment_once(keys, number.parse()?, id, options),
                "settle" => client.settle(keys, number.parse()?, id, options),
                _ => client.correct(keys, number.parse()?, id),
            }?;
            format!("{}{}", if event.is_new { "" } else { "duplicate " }, bounded(event.count))
        }
        "incr" | "cap" => bounded(client.increment_with(key, number.parse()?, options)?.count),
        "reserve" => {
            let options = ReserveOptions::new(ttl.unwrap_or_default()).maximum(max);
            let reserved = client.reserve(keys, number.parse()?, id, options)?;
            let state = if reserved.limit.is_some() { "limit" } else { reserved.state.name() };
            format!("{state} {} {}", reserved.count, reserved.held)
        }
        "release" => if client.release(keys, id)? { "yes" } else { "no" }.to_owned(),
        "lookup" => {
            let found = client.lookup(key, (id != "-").then_some(id.as_bytes()))?;
            format!("{} {} {}", found.state.name(), found.count, found.held)
        }
        "allowed" => client.lookup(key, None)?.limit.map_or("none".to_owned(), |limit| limit.to_string()),
        "holds" => row_list(client.holds(key)?.iter().map(|hold| hold.amount.to_string())),
        "erase" => client.erase(key).map(|_| "ok")?.to_owned(),
        "usage" => {
            let filter =
                UsageFilter { prefix: Vec::new(), above_percent: above.parse().ok(), groups_only: groups != "-" };
            row_list(client.usage(filter)?.into_iter().map(usage_row))
        }
        "get" => client.get(&[key])?[0].unwrap_or(0).to_string(),
        "delete" => client.delete(&[key])?[0].unwrap_or(0).to_string(),
        "set" => client.set(key, number.parse()?, ttl).map(|_| "ok")?.to_owned(),
        "expire" => client.expire(key, ttl).map(|_| "ok")?.to_owned(),
        "expires" => client.ttl(key)?.and_then(|state| state.time_left).map_or("no", |_| "yes").to_owned(),
        "series" => {
            row_list(client.series(key, periods.parse()?)?.periods.iter().map(|period| period.count.to_string()))
        }
        "top" => row_list(client.top_of_periods(number.parse()?, periods.parse()?)?.rows.into_iter().map(row)),
        "rank" => client.rank(key)?.map_or(0, |rank| rank.position).to_string(),
        "keys" => client.count_keys(min.unwrap_or(i64::MIN)..=max.unwrap_or(i64::MAX))?.to_string(),
        "range" => row_list(client.range(offset.parse()?, number.parse()?)?.rows.into_iter().map(row)),
        "list" => {
            let rows = client.items(key.trim_start_matches('-')).collect::<Result<Vec<_>, _>>()?;
            row_list(rows.into_iter().filter(|(key, _)| groups == "-" || is_group(key)).map(row))
        }
        "settings" => {
            let ((every, keep), bounds) = (Periods::numbers(namespace.periods), namespace.bounds);
            let periods = match client.describe_namespace(&namespace)?.calendar {
                Some(calendar) => format!("{} in {} {}", calendar.unit.name(), calendar.zone, calendar.kept),
                None => format!("{every} {keep}"),
            };
            format!("{} {} {periods}", bounds.minimum, bounds.maximum)
        }
        "change" => {
            let change = NamespaceChange { minimum: min, maximum: max, kept: keep.parse().ok(), id_ttl_seconds: None };
            client.set_namespace(&namespace, change).map(|_| "ok")?.to_owned()
        }
        "close" => client.close_periods(&namespace, at.parse()?).map(|_| "ok")?.to_owned(),
        "reopen" if at == "-" => client.reopen_all_periods(&namespace).map(|_| "ok")?.to_owned(),
        "reopen" => client.reopen_period(&namespace, at.parse()?).map(|_| "ok")?.to_owned(),
        "clear" => client.clear_namespace(&namespace).map(|()| "ok")?.to_owned(),
        "drop" => client.drop_namespace(&namespace).map(|()| "ok")?.to_owned(),
        _ => bail!("there is no verb {verb}"),
    })
}

fn bounded(count: BoundedCount) -> String {
    match count {
        BoundedCount::Applied(count) => count.to_string(),
        BoundedCount::OutOfBounds(count) => format!("limit {count}"),
    }
}

fn row((key, count): (Vec<u8>, i64)) -> String {
    format!("{}={count}", key.escape_ascii())
}

fn usage_row(Usage { key, count, held, limit, .. }: Usage) -> String {
    format!("{}+{held}/{}", row((key, count)), limit.map(|limit| limit.to_string()).unwrap_or_default())
}

fn row_list(rows: impl Iterator<Item = String>) -> String {
    rows.collect::<Vec<_>>().join(" ")
}
