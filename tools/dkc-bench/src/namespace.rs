//! The namespace of a run, and its periods.
//!
//! Events need a time if the namespace has periods. This machine's clock may differ from the cluster's, so the time is
//! read from the cluster once, and then follows the monotonic clock.

use crate::control;
use crate::plan::Plan;
use anyhow::{Context, bail, ensure};
use dkc::client::blocking::Client;
use dkc::client::{Namespace, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::{CLOCK_SKEW_MICROS_MAX, NAMESPACE_PERIODS_MAX};
use std::time::{Duration, Instant};

/// Completes the plan's namespace, of which the command line has only the name.
///
/// # Errors
/// No server could be reached, or the user sees no namespace of this name.
pub(crate) fn look_up(plan: &mut Plan) -> anyhow::Result<()> {
    let name = &plan.namespace.name;
    if name.is_empty() {
        return Ok(());
    }

    // A client would try until its timeout. A connection reports a missing server at once.
    control::connect(plan, &plan.options)?;
    plan.namespace = match control::client(plan).namespace(name) {
        Err(error) if error.code() == Some(ErrorCode::NoNamespace) => bail!(
            "there is no namespace {name:?}, or this user may not read it. `dkc namespace list` shows those that it \
             may read, and `dkc namespace create` makes one"
        ),
        result => result.with_context(|| format!("cannot look up the namespace {name:?}"))?,
    };
    Ok(())
}

/// The cluster's time during a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: UnixSeconds,
    read_at: Instant,
}

impl Clock {
    /// Reads the cluster's time. `None` if the namespace has no periods, so that no time is needed.
    ///
    /// # Errors
    /// The cluster does not know its time, or does not reply.
    pub(crate) fn read(plan: &Plan) -> anyhow::Result<Option<Clock>> {
        if plan.namespace.periods.is_none() {
            return Ok(None);
        }
        let (_, start) = probe(&mut control::client(plan), plan.namespace.scope())
            .context("cannot read the cluster's time, which a namespace with periods needs")?;
        Ok(Some(Clock { start, read_at: Instant::now() }))
    }

    /// The time of an event that is made at `now`. It lags a little: a node refuses a period that has not begun by its
    /// own clock.
    pub(crate) fn event_time(self, now: Instant) -> UnixSeconds {
        let passed = now.saturating_duration_since(self.read_at + Duration::from_micros(CLOCK_SKEW_MICROS_MAX));
        UnixSeconds(self.start.0.saturating_add(passed.as_secs()))
    }
}

/// The counters that a run may have changed: those of the namespace, or of each period from the run's start until now.
///
/// # Errors
/// One of these periods is not kept any more, or the cluster does not reply.
pub(crate) fn scopes_of_run(plan: &Plan, client: &mut Client) -> anyhow::Result<Vec<Scope>> {
    let namespace: &Namespace = &plan.namespace;
    let Some((periods, clock)) = namespace.periods.zip(plan.clock) else { return Ok(vec![namespace.scope()]) };

    let (_, now) = probe(client, namespace.scope())?;
    let (first, last) = (periods.number(clock.start), periods.number(now.max(clock.start)));
    ensure!(last - first < NAMESPACE_PERIODS_MAX as u64, "the run had more periods than a namespace keeps");

    // With a calendar, many of these numbers belong to one day, week or month. It must be read only once.
    let mut starts = Vec::new();
    for number in first..=last {
        let (start, _) = probe(client, namespace.at(periods.start(number).0))?;
        starts.push(start);
    }
    starts.dedup();
    Ok(starts.into_iter().map(|start| namespace.at(start.0)).collect())
}

/// When the period of `scope` began, and the cluster's time. The reply to any read has both.
fn probe(client: &mut Client, scope: Scope) -> anyhow::Result<(UnixSeconds, UnixSeconds)> {
    client.select(scope);
    let reply = client.get_local(&["dkc-bench"])?;
    reply.period.zip(reply.time).context("the server does not tell its time; upgrade it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::{CalendarUnit, CreateCalendar, Periods, UtcOffsets};
    use dkc::host::Server;

    /// A midnight in UTC.
    const MIDNIGHT: u64 = 30_000 * 86_400;
    const HOUR: u64 = 3_600;

    #[test]
    fn the_time_of_events_follows_the_clock_and_is_never_ahead_of_it() {
        let clock = Clock { start: UnixSeconds(100), read_at: Instant::now() };
        let after = |millis| clock.event_time(clock.read_at + Duration::from_millis(millis)).0;
        assert_eq!([0, 1_999, 2_000, 60_000].map(after), [100, 100, 101, 159]);
    }

    #[test]
    fn each_period_of_a_run_is_read_once() {
        let server = Server::start();
        server.set_time(UnixSeconds(MIDNIGHT - HOUR / 2));
        let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("served");
        for (name, kept) in [("hours", 5), ("forgetful", 0)] {
            let periods = Some(Periods { seconds: HOUR as u32, kept });
            client.create_namespace(Namespace { name: name.into(), periods, ..Namespace::default() }).expect("new");
        }
        let mut days = CreateCalendar::new("days", CalendarUnit::Day, "UTC");
        days.offsets = UtcOffsets::new([(0, 0)]);
        client.create_calendar(days).expect("new");

        let plans = ["hours", "days", "forgetful"].map(|name| {
            let mut plan = Plan::parse(&["--endpoints", &server.endpoint(), "-n", name]).expect("valid");
            look_up(&mut plan).expect("it exists");
            Plan { clock: Clock::read(&plan).expect("known"), ..plan }
        });
        server.set_time(UnixSeconds(MIDNIGHT + HOUR + HOUR / 2));

        let [hours, days, forgetful] = plans.map(|plan| {
            let scopes = scopes_of_run(&plan, &mut client).ok()?;
            scopes.iter().map(|scope| Some(scope.at?.0)).collect::<Option<Vec<u64>>>()
        });
        assert_eq!(hours, Some(vec![MIDNIGHT - HOUR, MIDNIGHT, MIDNIGHT + HOUR]));
        assert_eq!(days, Some(vec![MIDNIGHT - 24 * HOUR, MIDNIGHT]));
        assert_eq!(forgetful, None);
    }
}
