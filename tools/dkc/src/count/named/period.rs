//! The period that a named session counts into.
//!
//! The period is a part of the digest of the input, so the cluster records it together with the first request. A later
//! run finds it by trying each recent period. If that is not the period which the run has selected:
//!
//! | `--at` | the run |
//! |---|---|
//! | in neither run | is a retry, and resumes in the earlier period |
//! | in one of them | is refused, like other input |

use crate::input::sink::Difference;
use crate::output::periods;
use crate::requests::periods::{Retention, at_option, selected_namespace};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::ids::UnixSeconds;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Periods before the retention in which a finished session is still recognized.
const EXPIRED_PERIODS_MAX: usize = 10_000;

/// A period, and how a run has selected it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) start: UnixSeconds,
    /// Whether `--at` has named it. Otherwise it was the current period.
    pub(crate) is_named: bool,
}

impl Period {
    /// What the period contributes to a digest. Sessions store it, so it must never change.
    pub(super) fn hash(self) -> u64 {
        xxh3_64_with_seed(&self.start.0.to_le_bytes(), self.is_named.into())
    }
}

/// The periods that a run may count into. The default is for a session that needs none.
#[derive(Default)]
pub(crate) struct PeriodTarget {
    /// `None` if each request goes to the period that is current when it arrives.
    pub(super) selected: Option<Period>,
    is_named: bool,
    retention: Option<Retention>,
}

impl PeriodTarget {
    /// Selects the period of the command line. Without `--at`, that is the current one, unless the input `is_live`.
    ///
    /// # Errors
    /// Those of the cluster.
    pub(crate) fn select(client: &mut Client, is_live: bool) -> Result<PeriodTarget, ClientError> {
        let Some(namespace) = selected_namespace(client)? else { return Ok(PeriodTarget::default()) };
        let Some(kept) = Retention::of(client, &namespace)? else { return Ok(PeriodTarget::default()) };
        let named = client.scope().at;
        let time = named.or((!is_live).then(|| kept.periods.start(kept.present)));
        let selected = time.map(|time| Period { start: kept.start_of(time), is_named: named.is_some() });
        if let Some(Period { start, .. }) = selected {
            client.select(namespace.at(start.0));
        }
        Ok(PeriodTarget { selected, is_named: named.is_some(), retention: Some(kept) })
    }

    /// The periods that an earlier run may have selected.
    pub(super) fn candidates(&self) -> impl Iterator<Item = Period> {
        let recent = self.retention.iter().flat_map(|kept| {
            let earlier = |start: &UnixSeconds| Some(kept.start_of(UnixSeconds(start.0.checked_sub(1)?)));
            let current = kept.start_of(kept.periods.start(kept.present));
            std::iter::successors(Some(current), earlier).take(kept.numbers().count() + EXPIRED_PERIODS_MAX)
        });
        let starts = recent.chain(self.selected.map(|period| period.start));
        starts.flat_map(|start| [false, true].map(|is_named| Period { start, is_named }))
    }

    /// Decides about a session that began in the period `earlier`. Returns a note if the run has to move there.
    pub(super) fn follow(&self, earlier: Period) -> Result<Option<String>, Difference> {
        if self.selected.is_some_and(|selected| selected.start == earlier.start) {
            return Ok(None);
        }
        let calendar = self.retention.as_ref().and_then(|kept| kept.calendar.as_ref());
        let since = periods::start(earlier.start, calendar);
        if self.is_named || earlier.is_named {
            return Err(Difference::OtherPeriod { since, at: at_option(earlier.start) });
        }
        Ok(Some(format!("the session began in the period since {since}, so this run continues there")))
    }
}
