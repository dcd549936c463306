//! `dkc namespace`, and the options that say which counters the other commands are about.

use crate::args::{At, Every, Format, NamespaceCommand, ScopeArgs, UsageError};
use crate::commands::change::failed_after;
use crate::output::csv_field;
use crate::output::keys::escape;
use crate::output::{periods, shell};
use crate::requests::periods::{Retention, at_option, time_of, time_of_option};
use crate::warn;
use anyhow::bail;
use dkc::client::blocking::Client;
use dkc::client::{
    Calendar, ClientError, Closing, CreateCalendar, Metering, Namespace, NamespaceChange, NamespaceInfo, Periods, Scope,
};
use dkc::types::calendar::{UTC, period_name};
use dkc::types::consistency::ReadConsistency;
use dkc::types::error::ErrorCode;
use dkc::types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc::types::session::SESSION_NAMESPACE_MARK;
use dkc::types::update::Bounds;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::sync::{Mutex, OnceLock, PoisonError};

/// The options of this run that name its counters, as they are written in a command.
static OPTIONS: OnceLock<String> = OnceLock::new();

/// The options that a printed command needs in order to be about the same counters, with a space before them.
pub(crate) fn options() -> &'static str {
    OPTIONS.get().map_or("", String::as_str)
}

static AT: OnceLock<Option<At>> = OnceLock::new();

/// The value of `--at`, once a namespace is selected.
pub(crate) fn selected_at() -> Option<At> {
    AT.get().copied().flatten()
}

/// Whether `--at` was a length of time before now, so that the same command means another period later.
pub(crate) fn is_at_relative() -> bool {
    matches!(selected_at(), Some(At::Ago(_) | At::DaysAgo(_)))
}

static HAS_MAXIMUM: OnceLock<bool> = OnceLock::new();

/// Whether the namespace of this run had a highest count when it was selected, or its keys have limits.
pub(crate) fn has_maximum() -> bool {
    HAS_MAXIMUM.get() == Some(&true)
}

/// The role in metering of the namespace that the client has selected.
pub(crate) fn selected_metering(client: &Client) -> Metering {
    met().iter().find(|one| one.id == client.scope().namespace).map_or(Metering::Off, |one| one.metering)
}

static CALENDAR: Mutex<Option<Calendar>> = Mutex::new(None);

/// The calendar of the namespace that was selected last.
pub(crate) fn selected_calendar() -> Option<Calendar> {
    CALENDAR.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

static MET: Mutex<Vec<Namespace>> = Mutex::new(Vec::new());

/// Notes a namespace that this run counts in. Session names have only its number, and messages need its name.
pub(crate) fn note_met(namespace: &Namespace) {
    let mut all = MET.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|one| one.name != namespace.name);
    all.push(namespace.clone());
}

/// The namespaces of [`note_met`].
pub(crate) fn met() -> Vec<Namespace> {
    MET.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Whether the namespace that the client has selected is metered.
pub(crate) fn is_metered(client: &Client) -> bool {
    selected_metering(client) == Metering::Usage
}

/// Makes all later calls of the client about the counters that the command line names. A local selection needs no
/// majority, and is only for local reads.
///
/// # Errors
/// There is no such namespace, or it has no periods.
pub(crate) fn select(client: &mut Client, args: &ScopeArgs, reading: ReadConsistency) -> anyhow::Result<()> {
    let Some(name) = &args.namespace else {
        return match args.at {
            Some(_) => Err(UsageError("--at needs --namespace: only namespaces have periods".to_owned()).into()),
            None => Ok(()),
        };
    };
    let NamespaceInfo { namespace, calendar, .. } = match reading {
        ReadConsistency::Local => client.namespace_local(name).map_err(with_advice)?,
        ReadConsistency::Linearizable => {
            let namespace = find(client, name)?;
            NamespaceInfo::new(namespace.clone(), client.describe_namespace(&namespace)?.calendar)
        }
    };
    let scope = match (args.at, namespace.periods) {
        (None, _) => namespace.scope(),
        (Some(at), Some(periods)) => namespace.at(time_of(client, namespace.id, periods, calendar.as_ref(), at)?),
        (Some(_), None) => bail!("namespace {} has no periods, so --at does not fit", escape(name.as_bytes())),
    };
    // A printed command may be run much later, when `--at 1d` would mean another period.
    let at = scope.at.map_or_else(String::new, |time| format!(" {}", at_option(time)));
    let _ = OPTIONS.set(format!(" {}{at}", shell::namespace_option(name)));
    let _ = AT.set(args.at);
    let _ = HAS_MAXIMUM.set(namespace.bounds.maximum != Bounds::NONE.maximum || namespace.metering == Metering::Usage);
    *CALENDAR.lock().unwrap_or_else(PoisonError::into_inner) = calendar;
    note_met(&namespace);
    client.select(scope);
    Ok(())
}

fn find(client: &mut Client, name: &str) -> anyhow::Result<Namespace> {
    client.namespace(name).map_err(with_advice)
}

/// Says what to do about a missing namespace.
fn with_advice(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::Refused { code: code @ ErrorCode::NoNamespace, text } => {
            let text = format!(
                "{text}, or this user has no access to it; see `dkc namespace list` and `dkc namespace create`"
            );
            ClientError::Refused { code, text }.into()
        }
        error => error.into(),
    }
}

/// The name of a session that counts in the selected namespace. A session belongs to one namespace: the same input can
/// be counted in several, and again if the namespace was dropped.
pub(crate) fn session_name(client: &Client, name: &str) -> String {
    match client.scope() {
        Scope { namespace, .. } if namespace == Scope::default().namespace => name.to_owned(),
        Scope { namespace, .. } => format!("{name}{SESSION_NAMESPACE_MARK}{namespace}"),
    }
}

/// The names of all namespaces. None if the cluster does not have any yet, or cannot say.
pub(crate) fn names(client: &mut Client) -> Vec<String> {
    client.namespaces().unwrap_or_default().into_iter().map(|namespace| namespace.name).collect()
}

/// Runs `dkc namespace`.
///
/// # Errors
/// Those of the cluster and of standard output.
pub(crate) fn run(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    command: &NamespaceCommand,
) -> anyhow::Result<()> {
    match command {
        NamespaceCommand::Create { name, every, zone, keep, min, max, id_ttl, metered, one_shard } => {
            let metering = if *metered { Metering::Usage } else { Metering::Off };
            let bounds = Namespace::wanted_bounds(metering, min.unwrap_or(i64::MIN), *max);
            let id_ttl_seconds = id_ttl.unwrap_or(EVENT_TTL_SECONDS_DEFAULT);
            let plain = || Namespace {
                name: name.clone(),
                bounds,
                id_ttl_seconds,
                metering,
                is_one_shard: *one_shard,
                ..Namespace::default()
            };
            let mut create_fixed = |seconds| create_fixed(client, plain(), seconds, *keep);
            let created = match (*every, zone.as_deref()) {
                (Some(Every::Calendar(unit)), zone) => {
                    let mut wanted = CreateCalendar::new(name, unit, zone.unwrap_or(UTC));
                    wanted.kept = keep.unwrap_or(wanted.kept);
                    wanted.bounds = bounds;
                    wanted.id_ttl_seconds = id_ttl_seconds;
                    wanted.is_metered = *metered;
                    wanted.is_one_shard = *one_shard;
                    client.create_calendar(wanted)
                }
                (_, Some(_)) => bail!(UsageError("--zone needs --every day, week or month".to_owned())),
                (Some(Every::Fixed(seconds)), None) => create_fixed(seconds).map(Into::into),
                (None, None) => create_fixed(0).map(Into::into),
            };
            write(out, format, &created.map_err(|error| failed(error, "created"))?)?;
        }

        NamespaceCommand::Set { name, min, max, keep, id_ttl, zone } => {
            let change = NamespaceChange { minimum: *min, maximum: *max, kept: *keep, id_ttl_seconds: *id_ttl };
            write(out, format, &set(client, name, change, zone.as_deref())?)?;
        }

        NamespaceCommand::Close { name, through, force } => {
            let mut info = describe(client, name)?;
            let through = time_in(client, &info, ("--through", *through))?;
            let close = if *force { Client::force_close_periods } else { Client::close_periods };
            info.namespace = close(client, &info.namespace, through).map_err(|error| failed(error, "closed"))?;
            write(out, format, &info)?;
        }

        NamespaceCommand::Reopen { name, at, .. } => {
            let mut info = describe(client, name)?;
            let reopened = match at.map(|at| time_in(client, &info, ("--at", at))).transpose()? {
                Some(at) => client.reopen_period(&info.namespace, at),
                None => client.reopen_all_periods(&info.namespace),
            };
            info.namespace = reopened.map_err(|error| failed(error, "reopened"))?;
            write(out, format, &info)?;
        }

        NamespaceCommand::List => {
            client.describe_namespaces()?.iter().try_for_each(|namespace| write(out, format, namespace))?;
        }

        NamespaceCommand::Clear { names } => change_each(client, names, Client::clear_namespace, "cleared")?,
        NamespaceCommand::Drop { names } => change_each(client, names, Client::drop_namespace, "dropped")?,
    }
    Ok(())
}

/// Creates a namespace without a calendar. Without `keep`, an existing one may have any retention.
fn create_fixed(
    client: &mut Client,
    wanted: Namespace,
    seconds: u32,
    keep: Option<u32>,
) -> Result<Namespace, ClientError> {
    let existing = if keep.is_none() && seconds > 0 { client.namespaces()? } else { Vec::new() };
    let present =
        existing.iter().find(|one| one.name == wanted.name).and_then(|one| one.periods).map(|periods| periods.kept);
    let periods = Periods::of_numbers(seconds, keep.or(present).unwrap_or(1));
    client.create_namespace(Namespace { periods, ..wanted })
}

fn describe(client: &mut Client, name: &str) -> anyhow::Result<NamespaceInfo> {
    let namespace = find(client, name)?;
    Ok(client.describe_namespace(&namespace)?)
}

/// The time that an option names in a namespace that is closed or reopened.
fn time_in(client: &mut Client, info: &NamespaceInfo, option: (&str, At)) -> anyhow::Result<u64> {
    let Namespace { id, name, periods, .. } = &info.namespace;
    let Some(periods) = *periods else {
        let text = format!("namespace {} has no periods to close or reopen", escape(name.as_bytes()));
        bail!(ClientError::Refused { code: ErrorCode::Refused, text });
    };
    time_of_option(client, *id, periods, info.calendar.as_ref(), option)
}

/// The zone and the other settings take a request each.
fn set(client: &mut Client, name: &str, change: NamespaceChange, zone: Option<&str>) -> anyhow::Result<NamespaceInfo> {
    let mut namespace = find(client, name)?;
    if let Some(zone) = zone {
        client.set_zone(&namespace, zone).map_err(|error| failed(error, "changed"))?;
        report_new_zone(client, &namespace);
    }
    if change != NamespaceChange::default() {
        let done = if zone.is_some() { "changed, except for its time zone" } else { "changed" };
        let result = client.set_namespace(&namespace, change);
        namespace = result.map_err(|error| failed_after(zone.is_some(), failed(error, done)))?;
    }
    client.describe_namespace(&namespace).map_err(|error| failed_after(true, error.into()))
}

/// Says from when a new zone applies. The change is done, so it is no failure if the cluster cannot tell the time.
fn report_new_zone(client: &mut Client, namespace: &Namespace) {
    let start = Retention::of(client, namespace).ok().flatten().and_then(|retention| {
        let calendar = retention.calendar?;
        Some(periods::time(calendar.start(retention.periods.start(retention.present), 2), Some(&calendar)))
    });
    let start = start.as_deref().unwrap_or("them");
    warn(&format!("the current period and the next one keep their start and end; the zone applies after {start}"));
}

/// Creates a namespace of a backup or an export.
pub(crate) fn create_saved(
    client: &mut Client,
    saved: &Namespace,
    calendar: Option<&Calendar>,
) -> Result<Namespace, ClientError> {
    let bounds = Namespace::wanted_bounds(saved.metering, saved.bounds.minimum, Some(saved.bounds.maximum));
    let Some(calendar) = calendar else { return client.create_namespace(Namespace { bounds, ..saved.clone() }) };
    let mut wanted = CreateCalendar::restoring(&saved.name, bounds, calendar);
    wanted.id_ttl_seconds = saved.id_ttl_seconds;
    wanted.is_metered = saved.metering == Metering::Usage;
    wanted.is_one_shard = saved.is_one_shard;
    Ok(client.create_calendar(wanted)?.namespace)
}

/// Clears or drops namespaces one after another, until one fails. Reports each one with `verb`.
fn change_each(
    client: &mut Client,
    names: &[String],
    change: fn(&mut Client, &Namespace) -> Result<(), ClientError>,
    verb: &str,
) -> anyhow::Result<()> {
    for (done, name) in names.iter().enumerate() {
        let mut find_and_change = || -> anyhow::Result<()> {
            let namespace = find(client, name)?;
            change(client, &namespace)?;
            let periods = if namespace.periods.is_some() { ", in all periods" } else { "" };
            warn(&format!("{verb} namespace {}: deleted all its keys and event ids{periods}", escape(name.as_bytes())));
            Ok(())
        };
        find_and_change().map_err(|error| failed_after(done > 0, error))?;
    }
    Ok(())
}

/// The error of a change that can be repeated.
fn failed(error: ClientError, done: &str) -> anyhow::Error {
    match error.may_be_done() {
        true => anyhow::Error::from(error).context("run it again, which does no harm"),
        false => anyhow::Error::from(error).context(format!("the namespace was not {done}")),
    }
}

/// A length of time as it can be given again.
fn time(seconds: u32) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

fn write(out: &mut impl Write, format: Format, info: &NamespaceInfo) -> io::Result<()> {
    let namespace = &info.namespace;
    let calendar = info.calendar.as_ref();
    let Namespace { name, periods, bounds, closing, .. } = namespace;
    let (seconds, kept) = Periods::numbers(*periods);
    let kept = calendar.map_or(kept, |calendar| calendar.kept);
    let every = calendar.map(|calendar| format!("{} in {}", calendar.unit.name(), calendar.zone));
    let (min, max) = (bounds.minimum, bounds.maximum);
    match format {
        Format::Text => {
            let mut text = escape(name.as_bytes());
            match namespace.metering {
                Metering::Off => {}
                Metering::Usage => text += "\tmetered",
                Metering::Limits | Metering::TopUps => {
                    text += &format!("\tbelongs to {}", escape(namespace.owner_name().as_bytes()));
                }
            }
            if namespace.is_one_shard {
                text += "\tin one shard";
            }
            if periods.is_some() {
                let unit = if kept == 1 { "past period" } else { "past periods" };
                text += &format!("\tresets every {}, keeps {kept} {unit}", every.unwrap_or_else(|| time(seconds)));
            }
            if min > i64::MIN {
                text += &format!("\tat least {min}");
            }
            if max < i64::MAX {
                text += &format!("\tat most {max}");
            }
            if namespace.id_ttl_seconds != EVENT_TTL_SECONDS_DEFAULT {
                text += &format!("\tremembers event ids for {}", time(namespace.id_ttl_seconds));
            }
            if let Some(closed) = periods::closed(*closing, calendar) {
                text += &format!("\t{closed}");
            }
            if let Some(pending) = closing.pending {
                text += &format!("\tclosing through {}", period_name(pending.through, calendar));
            }
            writeln!(out, "{text}")
        }
        Format::Csv => writeln!(out, "{},{},{kept},{min},{max}", csv_field(name), every.unwrap_or(seconds.to_string())),
        Format::Json => writeln!(out, "{}", with_closing(settings_of(namespace, calendar), *closing)),
    }
}

/// Adds the starts of the newest closed period, the reopened one and the newest closing one to the JSON of a namespace.
pub(crate) fn with_closing(mut object: Value, closing: Closing) -> Value {
    let pending = closing.pending.map(|pending| pending.through);
    for (name, start) in
        [("closed_through", closing.through), ("reopened", closing.reopened), ("closing_through", pending)]
    {
        if let Some(start) = start {
            object[name] = json!(start);
        }
    }
    object
}

/// The values of the JSON field `metering`.
const ROLES: [(Metering, &str); 3] =
    [(Metering::Usage, "usage"), (Metering::Limits, "limits"), (Metering::TopUps, "topups")];

/// The name and the settings of a namespace as JSON.
pub(crate) fn settings_of(namespace: &Namespace, calendar: Option<&Calendar>) -> Value {
    let Namespace { name, periods, bounds, id_ttl_seconds, .. } = namespace;
    let mut object = json!({"name": name});
    if let Some(Calendar { unit, zone, kept, .. }) = calendar {
        object["every"] = json!(unit.name());
        object["zone"] = json!(zone);
        object["keep"] = json!(kept);
    } else if let Some(Periods { seconds, kept }) = periods {
        object["every_seconds"] = json!(seconds);
        object["keep"] = json!(kept);
    }
    if bounds.minimum > i64::MIN {
        object["min"] = json!(bounds.minimum);
    }
    if bounds.maximum < i64::MAX {
        object["max"] = json!(bounds.maximum);
    }
    if *id_ttl_seconds != EVENT_TTL_SECONDS_DEFAULT {
        object["id_ttl_seconds"] = json!(id_ttl_seconds);
    }
    if let Some((_, role)) = ROLES.iter().find(|(role, _)| *role == namespace.metering) {
        object["metering"] = json!(role);
    }
    if namespace.is_one_shard {
        object["one_shard"] = json!(true);
    }
    object
}

/// The namespace that JSON describes. `None` if it names none.
pub(crate) fn of_settings(object: &Value) -> Option<Namespace> {
    let number = |name: &str| object[name].as_u64().and_then(|number| u32::try_from(number).ok());
    let periods = number("every_seconds").map(|seconds| Periods { seconds, kept: number("keep").unwrap_or(0) });
    let (minimum, maximum) = (object["min"].as_i64(), object["max"].as_i64());
    let bounds = Bounds { minimum: minimum.unwrap_or(i64::MIN), maximum: maximum.unwrap_or(i64::MAX) };
    let id_ttl_seconds = number("id_ttl_seconds").unwrap_or(EVENT_TTL_SECONDS_DEFAULT);
    Some(Namespace {
        name: object["name"].as_str()?.to_owned(),
        periods,
        bounds,
        id_ttl_seconds,
        metering: ROLES.iter().find(|(_, name)| object["metering"] == *name).map_or(Metering::Off, |(role, _)| *role),
        is_one_shard: object["one_shard"] == true,
        ..Namespace::default()
    })
}
