//! Chooses the periods of a namespace. Only the cluster's clock decides: replies to reads name the present period.

use crate::args::{At, UsageError};
use crate::output::periods;
use crate::output::shell::namespace_option;
use crate::warn;
use anyhow::bail;
use dkc::client::blocking::Client;
use dkc::client::{Calendar, ClientError, Closing, Namespace, Periods, Scope};
use dkc::types::calendar::period_name;
use dkc::types::error::ErrorCode;
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::wire::client::GetReply;
use jiff::Timestamp;

/// The key that is read to learn the present period. It need not exist.
const PROBE_KEY: &str = "period";

/// The periods of a namespace that can be read now.
#[derive(Clone, Debug)]
pub(crate) struct Retention {
    pub(crate) periods: Periods,
    /// With a calendar, a period has the number of its first slot.
    pub(crate) calendar: Option<Calendar>,
    /// The number of the present period.
    pub(crate) present: u64,
}

impl Retention {
    /// Asks the cluster for the present period. `None` if the namespace has no periods.
    pub(crate) fn of(client: &mut Client, namespace: &Namespace) -> Result<Option<Retention>, ClientError> {
        let Some(periods) = namespace.periods else { return Ok(None) };
        let start = named_period(&probe(client, namespace.id)?)?;
        let calendar = client.describe_namespace(namespace)?.calendar;
        Ok(Some(Retention { periods, calendar, present: periods.number(start) }))
    }

    /// The periods that can be read at a time.
    pub(crate) fn at(now: UnixSeconds, periods: Periods, calendar: Option<Calendar>) -> Retention {
        let present = periods.number(calendar.as_ref().map_or(now, |calendar| calendar.start(now, 0)));
        Retention { periods, calendar, present }
    }

    /// The start of the period that a time belongs to.
    pub(crate) fn start_of(&self, time: UnixSeconds) -> UnixSeconds {
        self.calendar.as_ref().map_or(self.periods.start(self.periods.number(time)), |calendar| calendar.start(time, 0))
    }

    /// The number of the oldest period.
    pub(crate) fn oldest(&self) -> u64 {
        match &self.calendar {
            Some(calendar) => self.periods.number(calendar.oldest(self.periods.start(self.present))),
            None => self.present.saturating_sub(self.periods.kept.into()),
        }
    }

    /// The numbers of the periods, from the oldest to the present one.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        let next = move |&number: &u64| {
            let end = |calendar: &Calendar| self.periods.number(calendar.start(self.periods.start(number), 1));
            (number < self.present).then(|| self.calendar.as_ref().map_or(0, end).max(number + 1))
        };
        std::iter::successors(Some(self.oldest()), next)
    }

    /// Whether the period of this time is not kept any more.
    pub(crate) fn has_expired(&self, time: UnixSeconds) -> bool {
        self.periods.number(time) < self.oldest()
    }
}

/// Reads from the present period. The server that gets the request chooses the period, so a local read is enough.
fn probe(client: &mut Client, namespace: NamespaceId) -> Result<GetReply, ClientError> {
    in_scope(client, Scope { namespace, at: None }, |client| client.get_local(&[PROBE_KEY]))
}

fn named_period(reply: &GetReply) -> Result<UnixSeconds, ClientError> {
    reply.period.ok_or_else(|| ClientError::Protocol { reason: "the reply does not name its period".to_owned() })
}

/// The time that `--at` means in a namespace with periods. With a calendar, it is the start of the period.
///
/// # Errors
/// Those of the cluster. Also if `at` is a date or a month that has several periods.
pub(crate) fn time_of(
    client: &mut Client,
    id: NamespaceId,
    periods: Periods,
    calendar: Option<&Calendar>,
    at: At,
) -> anyhow::Result<u64> {
    time_of_option(client, id, periods, calendar, ("--at", at))
}

/// [`time_of`] for any option in the format of `--at`.
pub(crate) fn time_of_option(
    client: &mut Client,
    id: NamespaceId,
    periods: Periods,
    calendar: Option<&Calendar>,
    option: (&str, At),
) -> anyhow::Result<u64> {
    time_at(|| cluster_time(&probe(client, id)?), periods, calendar, option)
}

/// [`time_of_option`] for a namespace that need not exist. `now` reads the cluster's time.
pub(crate) fn time_at(
    now: impl FnOnce() -> Result<UnixSeconds, ClientError>,
    periods: Periods,
    calendar: Option<&Calendar>,
    (option, at): (&str, At),
) -> anyhow::Result<u64> {
    let (first, last) = at.span(calendar, now)?;
    let [first, last, next] = [first, last, UnixSeconds(last.0.saturating_add(1))]
        .map(|time| calendar.map_or(time, |calendar| calendar.start(time, 0)));
    if periods.number(first) != periods.number(last) {
        // A closing includes all earlier periods, so only the end of the month or day has to be that of a period.
        if option == "--through" && periods.number(last) != periods.number(next) {
            return Ok(last.0);
        }
        let (unit, instead) =
            if matches!(at, At::Month(..)) { ("month", "a date or a time") } else { ("day", "a time") };
        let advice = if option == "--at" { "; `get` and `top` read several periods with --periods" } else { "" };
        bail!(UsageError(format!(
            "{option} is ambiguous: that {unit} has several periods in this namespace; give {instead}, such as {option} \
             {}{advice}",
            at_value(last)
        )));
    }
    Ok(first.0)
}

fn cluster_time(reply: &GetReply) -> Result<UnixSeconds, ClientError> {
    reply.time.ok_or_else(|| ClientError::Protocol { reason: "the reply does not have the cluster's time".to_owned() })
}

/// Closes the periods of a saved closing. Returns why the cluster refuses that, if it does.
///
/// # Errors
/// The other errors of the cluster.
pub(crate) fn restore_closing(
    client: &mut Client,
    namespace: &Namespace,
    closing: Closing,
) -> Result<Option<String>, ClientError> {
    let closed = closing.through.iter().try_for_each(|through| client.close_periods(namespace, through.0).map(drop));
    match closed
        .and_then(|()| closing.reopened.iter().try_for_each(|at| client.reopen_period(namespace, at.0).map(drop)))
    {
        Err(ClientError::Refused { code: ErrorCode::Refused, text }) => Ok(Some(text)),
        result => result.map(|()| None),
    }
}

/// Runs `call` with a scope selected, and then selects the previous one again.
pub(crate) fn in_scope<T>(client: &mut Client, scope: Scope, call: impl FnOnce(&mut Client) -> T) -> T {
    let previous = client.scope();
    client.select(scope);
    let result = call(client);
    client.select(previous);
    result
}

/// Runs a command of several requests in one period, even if that period ends meanwhile.
pub(crate) fn in_one_period<T>(
    client: &mut Client,
    command: impl FnOnce(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut scope = client.scope();
    if scope != Scope::default() && scope.at.is_none() {
        scope.at = probe(client, scope.namespace)?.period;
    }
    in_scope(client, scope, command)
}

/// The selected namespace. `None` for the default one.
pub(crate) fn selected_namespace(client: &mut Client) -> Result<Option<Namespace>, ClientError> {
    let id = client.scope().namespace;
    if id == NamespaceId::DEFAULT {
        return Ok(None);
    }
    Ok(client.namespaces()?.into_iter().find(|namespace| namespace.id == id))
}

/// Names the selected period, for messages. `None` if no period is selected.
pub(crate) fn describe_selected(client: &mut Client) -> Result<Option<String>, ClientError> {
    let Some(time) = client.scope().at else { return Ok(None) };
    let Some(namespace) = selected_namespace(client)? else { return Ok(None) };
    let Some(retention) = Retention::of(client, &namespace)? else { return Ok(None) };
    Ok(Some(format!("the period since {}", periods::start(retention.start_of(time), retention.calendar.as_ref()))))
}

/// Calls `each` with each kept period of the selected namespace, the oldest first; once if it has no periods.
///
/// # Errors
/// No namespace is selected, or a single period is. Also those of the cluster and of `each`.
pub(crate) fn in_each_period(
    client: &mut Client,
    mut each: impl FnMut(&mut Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let scope = client.scope();
    if scope == Scope::default() || scope.at.is_some() {
        return Err(UsageError("--all-periods needs --namespace, and no --at".to_owned()).into());
    }
    let Some(namespace) = selected_namespace(client)? else { return each(client) };
    let Some(retention) = Retention::of(client, &namespace)? else { return each(client) };
    for start in retention.numbers().map(|number| retention.periods.start(number)) {
        let result = unless_expired(client, &namespace, start, &mut each);
        advise_rerun(result, "not all periods are done; run it again for the others")?;
    }
    Ok(())
}

/// Adds the advice to run a command again to its error, unless a closed period would refuse that run too.
pub(crate) fn advise_rerun(result: anyhow::Result<()>, advice: &str) -> anyhow::Result<()> {
    result.map_err(|error| match error.downcast_ref() {
        Some(
            ClientError::Refused { code: ErrorCode::PeriodClosed, .. }
            | ClientError::InDoubt { last: Some(ErrorCode::PeriodClosed), .. }
            | ClientError::Unknown { last: Some(ErrorCode::PeriodClosed), .. },
        ) => error,
        _ => error.context(advice.to_owned()),
    })
}

/// Refuses to erase keys from all periods of the selected namespace if a closed one has any, as `has_keys` tells for the
/// selected period.
///
/// # Errors
/// That refusal, and those of the cluster.
pub(crate) fn refuse_keys_in_closed_periods(
    client: &mut Client,
    mut has_keys: impl FnMut(&mut Client) -> Result<bool, ClientError>,
) -> anyhow::Result<()> {
    // `in_each_period` refuses a selected period.
    let namespace = if client.scope().at.is_none() { selected_namespace(client)? } else { None };
    let Some(namespace) = namespace.filter(|namespace| namespace.closing.refuses_any()) else { return Ok(()) };
    let Some(retention) = Retention::of(client, &namespace)? else { return Ok(()) };
    let (closing, name) = (namespace.closing, |start| period_name(start, retention.calendar.as_ref()));

    let starts = retention.numbers().map(|number| retention.periods.start(number));
    for start in starts.filter(|start| closing.refuses_writes(*start)) {
        unless_expired(client, &namespace, start, |client| {
            if !has_keys(client)? {
                return Ok(());
            }
            let text = format!(
                "nothing was deleted, because the closed period {} has such keys; reopen it, or run `dkc {} erase KEY`, \
                 which removes KEY and the keys below KEY/ from all periods, with their holds and limits",
                name(start),
                namespace_option(&namespace.name)
            );
            bail!(ClientError::Refused { code: ErrorCode::PeriodClosed, text })
        })?;
    }
    Ok(())
}

/// Calls `each` with one period selected. It is no error if the period expires meanwhile, or was deleted before
/// the retention was raised.
pub(crate) fn unless_expired(
    client: &mut Client,
    namespace: &Namespace,
    start: UnixSeconds,
    each: impl FnOnce(&mut Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Err(error) = in_scope(client, namespace.at(start.0), each) else { return Ok(()) };
    let is_missing = error.downcast_ref().and_then(ClientError::code) == Some(ErrorCode::NoPeriod);
    let has_ended = |retention: Retention| retention.periods.number(start) < retention.present;
    if is_missing && Retention::of(client, namespace)?.is_some_and(has_ended) {
        return Ok(());
    }
    Err(error)
}

/// Tells how to repeat a command that has stopped, if the same options would select another period later.
pub(crate) fn advise_absolute_time(client: &Client) {
    if let Some(time) = client.scope().at {
        warn(&format!("to continue in the same period at a later time, use {}", at_option(time)));
    }
}

/// The option that selects the period of this time, on any day.
pub(crate) fn at_option(time: UnixSeconds) -> String {
    format!("--at {}", at_value(time))
}

fn at_value(UnixSeconds(second): UnixSeconds) -> String {
    let time = i64::try_from(second).ok().and_then(|second| Timestamp::from_second(second).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
