//! A client that counts in a namespace with periods during the faults. Whatever the clocks of a minority show, each
//! acknowledged increment must stay, and must be in a period during which its call was under way by this machine's clock.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery};
use dkc::client::{ClientError, Namespace, Periods};
use dkc::types::ids::UnixSeconds;
use dkc::types::update::Update;
use dkc_sim::audit::ClientRequest;

use super::{Load, TimedAudit};

/// No period of a round expires before it is checked.
const PERIODS: Periods = Periods { seconds: 2, kept: 300 };
/// How far the cluster's clock may be from that of this machine.
pub(super) const CLOCK_ERROR_MAX: Duration = Duration::from_millis(500);
/// The pause between two increments. Each has a key of its own, which is read in every period.
const PAUSE: Duration = Duration::from_millis(20);
const KEYS_PER_READ: usize = 500;

/// One increment.
pub(super) struct Count {
    key: String,
    /// The periods that it may be in.
    periods: RangeInclusive<u64>,
    /// In how many periods it may be: 1 if it was acknowledged, 0 if it was refused.
    times: RangeInclusive<usize>,
}

fn period_at(time: SystemTime) -> u64 {
    PERIODS.number(UnixSeconds(time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs()))
}

pub(super) fn create_namespace(client: &mut Client) -> Namespace {
    let namespace = Namespace { name: "periods".into(), periods: Some(PERIODS), ..Namespace::default() };
    client.create_namespace(namespace).expect("the cluster is whole")
}

/// Counts until told to stop.
pub(super) fn count(mut client: Client, namespace: &Namespace, watch: &Mutex<TimedAudit>, load: &Load) -> Vec<Count> {
    client.select(namespace.scope());
    let mut counts = Vec::new();
    while !load.stop.load(Ordering::SeqCst) {
        let key = format!("count-{}", counts.len());
        let items = vec![(key.clone().into_bytes(), 1)];
        let request = ClientRequest::Increment { items, update: Update::Add, want_values: true };
        let operation = request.operation(Delivery::ExactlyOnce);
        let number = watch.lock().unwrap().ask_in(namespace, request);
        let first = period_at(SystemTime::now() - CLOCK_ERROR_MAX);
        let result = client.call(operation);
        let last = period_at(SystemTime::now() + CLOCK_ERROR_MAX);
        let (last, times) = match &result {
            Ok(Answer::Incremented(reply)) if reply.outcomes.is_empty() => (last, 1..=1),
            // It may still be applied.
            Err(ClientError::Unknown { .. }) => (u64::MAX, 0..=1),
            Err(ClientError::Unreachable { .. }) => (last, 0..=0),
            Err(ClientError::Refused { code, .. } | ClientError::Unavailable { code, .. }) if code.is_transient() => {
                (last, 0..=0)
            }
            other => panic!("{key}, sent in period {first}: {other:?}"),
        };
        watch.lock().unwrap().answer(number, result);
        counts.push(Count { key, periods: first..=last, times });
        std::thread::sleep(PAUSE);
    }
    counts
}

/// Reads every key in every period. Returns the number of increments that were found.
pub(super) fn check(client: &mut Client, namespace: &Namespace, counts: &[Count]) -> Result<u64, String> {
    let Some(first) = counts.first().map(|count| *count.periods.start()) else { return Ok(0) };
    // A period that has not begun by the cluster's clock cannot be read.
    std::thread::sleep(2 * CLOCK_ERROR_MAX);
    let last = period_at(SystemTime::now() - CLOCK_ERROR_MAX);
    let mut found: Vec<Vec<(u64, i64)>> = vec![Vec::new(); counts.len()];
    for period in first..=last {
        client.select(namespace.at(PERIODS.start(period).0));
        for (counts, found) in counts.chunks(KEYS_PER_READ).zip(found.chunks_mut(KEYS_PER_READ)) {
            let keys: Vec<&str> = counts.iter().map(|count| count.key.as_str()).collect();
            let values = client.get(&keys).map_err(|error| format!("period {period} cannot be read: {error}"))?;
            found.iter_mut().zip(values).for_each(|(found, value)| found.extend(value.map(|value| (period, value))));
        }
    }
    for (Count { key, periods, times }, found) in counts.iter().zip(&found) {
        if !times.contains(&found.len()) || found.iter().any(|(period, value)| !periods.contains(period) || *value != 1)
        {
            return Err(format!(
                "{key} should count {times:?} times in periods {periods:?}; (period, count): {found:?}"
            ));
        }
    }
    Ok(found.iter().flatten().count() as u64)
}
