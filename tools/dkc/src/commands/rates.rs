//! The rates of `dkc status --watch`: the differences between two surveys of all nodes.

use crate::output::health::HealthReport;
use dkc::client::Options;
use dkc::client::blocking::{Survey, Surveyor};
use dkc::types::ids::NodeId;
use dkc::wire::client::Status;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// Pause between two surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// A node that takes longer has no rate, and counts as unreachable.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The keys that the clients of a node increment and read per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) increments: u64,
    pub(crate) reads: u64,
}

/// The rates of the nodes that have replied twice in a row.
pub(crate) type Rates = BTreeMap<NodeId, Rate>;

/// What a node has counted since its start.
#[derive(Clone, Copy, Debug)]
struct Totals {
    uptime_micros: u64,
    increments: u64,
    reads: u64,
}

impl Totals {
    fn of(status: &Status) -> Totals {
        let stores = || status.stores.iter();
        Totals {
            uptime_micros: status.uptime_micros,
            increments: stores().map(|store| store.keys_incremented).fold(0, u64::saturating_add),
            reads: stores().map(|store| store.keys_read).fold(0, u64::saturating_add),
        }
    }

    /// By the node's own clock, so that a late reply does not distort it. `None` after a restart.
    fn rate_since(self, before: Totals) -> Option<Rate> {
        let micros = self.uptime_micros.checked_sub(before.uptime_micros).filter(|micros| *micros > 0)?;
        let rate = |now: u64, before: u64| Some((now.checked_sub(before)? as f64 * 1e6 / micros as f64).round() as u64);
        Some(Rate { increments: rate(self.increments, before.increments)?, reads: rate(self.reads, before.reads)? })
    }
}

fn totals_of(survey: &Survey) -> BTreeMap<NodeId, Totals> {
    survey.nodes.iter().filter_map(|node| Some((node.node, Totals::of(node.status.as_ref().ok()?)))).collect()
}

/// Measures the rates on a thread of its own, so that an unreachable node does not delay the output.
pub(crate) struct RateMeter(Arc<Mutex<(Rates, Option<HealthReport>)>>);

impl RateMeter {
    /// Starts the thread, which ends after this is dropped.
    ///
    /// # Errors
    /// The limit of threads is reached.
    pub(crate) fn start(options: &Options) -> io::Result<RateMeter> {
        let meter = RateMeter(Arc::default());
        let latest = Arc::downgrade(&meter.0);
        let mut surveyor = Surveyor::new(options.clone().timeout(SURVEY_TIMEOUT));
        thread::Builder::new().name("rates".to_owned()).spawn(move || {
            let mut before = BTreeMap::new();
            while let Some(latest) = latest.upgrade() {
                let survey = surveyor.survey().ok();
                let totals = survey.as_ref().map(totals_of).unwrap_or_default();
                let rates = totals.iter().filter_map(|(node, now)| Some((*node, now.rate_since(*before.get(node)?)?)));
                *latest.lock().unwrap_or_else(PoisonError::into_inner) =
                    (rates.collect(), survey.map(|survey| HealthReport::of(&survey, surveyor.quotas())));
                before = totals;
                thread::sleep(SURVEY_INTERVAL);
            }
        })?;
        Ok(meter)
    }

    /// The latest rates.
    pub(crate) fn rates(&self) -> Rates {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// The health in the latest survey. `None` before the first survey, and after a failed one.
    pub(crate) fn health(&self) -> Option<HealthReport> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_gives_no_rate() {
        let totals = |seconds: u64, increments, reads| Totals { uptime_micros: seconds * 1_000_000, increments, reads };
        let before = totals(10, 1_000, 50);
        assert_eq!(totals(12, 1_600, 50).rate_since(before), Some(Rate { increments: 300, reads: 0 }));
        assert_eq!(totals(1, 2_000, 60).rate_since(before), None);
        assert_eq!(totals(11, 3, 60).rate_since(before), None);
        assert_eq!(before.rate_since(before), None);
    }
}
