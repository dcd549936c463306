//! Sends events again whose outcome is unknown, as an application does after a failover. Their ids make them count
//! once, so the validation can demand exact counts.

use crate::load::ledger::{Attempt, Fate};
use crate::load::stream::KeyColumn;
use crate::plan::Plan;
use anyhow::{Context, ensure};
use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, EventBatch, EventOptions, EventOutcome, Scope};
use dkc::types::limits::CLOCK_SKEW_MICROS_MAX;
use std::time::Duration;

/// An id may expire this much earlier than it seems here: servers count whole seconds, and their clocks differ.
const TTL_MARGIN: Duration = Duration::from_micros(1_000_000 + CLOCK_SKEW_MICROS_MAX);

/// A request in which some events have an unknown outcome.
pub(crate) struct Unanswered<'a> {
    pub(crate) connection: usize,
    pub(crate) request: u64,
    pub(crate) attempt: Attempt,
    /// The number of each event's key.
    pub(crate) numbers: &'a [u64],
}

/// Sends the request's unknown events again, and corrects their `fates`. Returns how many it has sent. It sends none if
/// their ids may have expired, because they could count twice.
///
/// # Errors
/// The cluster did not reply in time, or refused the whole request.
pub(crate) fn resend(
    plan: &Plan,
    client: &mut Client,
    unanswered: &Unanswered<'_>,
    fates: &mut [Fate],
) -> anyhow::Result<u64> {
    let Unanswered { connection, request, attempt, numbers } = *unanswered;
    let ttl = Duration::from_secs(plan.event_ids.ttl_seconds.into());
    let are_ids_kept = || attempt.since.elapsed() + TTL_MARGIN < ttl;
    if !are_ids_kept() {
        return Ok(0);
    }

    // An id belongs to its key and its period, so all three must be those of the first attempt.
    let positions: Vec<usize> = (0..fates.len()).filter(|&position| fates[position].is_unknown).collect();
    let mut column = KeyColumn::new(plan);
    positions.iter().for_each(|&position| column.push(numbers[position]));
    let mut events = EventBatch::new(EventOptions::default().id_ttl(ttl))?;
    for (key, &position) in column.keys().iter().zip(&positions) {
        events.push(key, 1, &plan.event_ids.id(connection, request, position))?;
    }
    client.select(Scope { namespace: plan.namespace.id, at: attempt.time });
    let outcomes = client.increment_events(events).context(
        "cannot validate: events without a reply could not be sent again; see `dkc status`, or raise --timeout",
    )?;
    ensure!(outcomes.len() == positions.len(), "cannot validate: the reply to events does not match their request");

    // An event with an error stays unknown.
    let were_ids_kept = are_ids_kept();
    for (&position, outcome) in positions.iter().zip(outcomes) {
        if let Ok(EventOutcome { count, is_new, .. }) = outcome {
            fates[position] = fate_after_retry(count, is_new, were_ids_kept);
        }
    }
    Ok(positions.len() as u64)
}

/// If the retry was slow, an event may seem new only because its id has expired.
fn fate_after_retry(count: BoundedCount, is_new: bool, was_id_kept: bool) -> Fate {
    Fate { is_acknowledged: matches!(count, BoundedCount::Applied(_)), is_unknown: is_new && !was_id_kept }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_settles_an_event_unless_its_id_may_have_expired() {
        let fate = |count, is_new, was_id_kept| {
            let Fate { is_acknowledged, is_unknown } = fate_after_retry(count, is_new, was_id_kept);
            (is_acknowledged, is_unknown)
        };
        assert_eq!(fate(BoundedCount::Applied(1), true, true), (true, false));
        assert_eq!(fate(BoundedCount::OutOfBounds(1), false, true), (false, false));
        assert_eq!(fate(BoundedCount::Applied(1), false, false), (true, false), "a duplicate shows that it was kept");
        assert_eq!(fate(BoundedCount::Applied(2), true, false), (true, true));
        assert_eq!(fate(BoundedCount::OutOfBounds(1), true, false), (false, true));
    }
}
