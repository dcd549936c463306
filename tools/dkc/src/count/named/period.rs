//! The period that a named session counts into.
//!
//! The period is a part of the digest of the input, so the cluster records it together with the first request. A later
//! run finds it by trying each period that is still kept. If that is not the period which the run has selected:
//!
//! | `--at` | the run |
//! |---|---|
//! | in neither run | is a retry, and resumes in the earlier period |
//! | in one of them | is refused, like other input |

use crate::input::sink::Difference;
use crate::output::periods;
use crate::requests::periods::{Retention, at_option, selected_namespace};
use dkc::client::blocking::Client;
use dkc::client::{Calendar, ClientError};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use xxhash_rust::xxh3::xxh3_64_with_seed;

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
    kept: Vec<UnixSeconds>,
    calendar: Option<Calendar>,
}

impl PeriodTarget {
    /// Selects the period of the command line. Without `--at`, that is the current one, unless the input `is_live`.
    ///
    /// # Errors
    /// Those of the cluster.
    pub(crate) fn select(client: &mut Client, is_live: bool) -> Result<PeriodTarget, ClientError> {
        let Some(namespace) = selected_namespace(client)? else { return Ok(PeriodTarget::default()) };
        let Some(periods) = namespace.periods else { return Ok(PeriodTarget::default()) };
        // A user who may only count cannot ask for the current period.
        let retention = match Retention::of(client, &namespace) {
            Err(error) if error.code() == Some(ErrorCode::Forbidden) => None,
            retention => retention?,
        };
        let named = client.scope().at.map(|time| periods.start(periods.number(time)));
        let current = retention.as_ref().filter(|_| !is_live).map(|kept| periods.start(kept.present));
        let selected = named.or(current).map(|start| Period { start, is_named: named.is_some() });
        if let Some(Period { start, .. }) = selected {
            client.select(namespace.at(start.0));
        }
        let kept = retention.iter().flat_map(Retention::numbers).map(|number| periods.start(number));
        let kept = kept.chain(named).collect();
        Ok(PeriodTarget { selected, is_named: named.is_some(), kept, calendar: retention.and_then(|it| it.calendar) })
    }

    /// The periods that an earlier run may have selected.
    pub(super) fn candidates(&self) -> impl Iterator<Item = Period> {
        self.kept.iter().flat_map(|&start| [false, true].map(|is_named| Period { start, is_named }))
    }

    /// Decides about a session that began in the period `earlier`. Returns a note if the run has to move there.
    pub(super) fn follow(&self, earlier: Period) -> Result<Option<String>, Difference> {
        if self.selected.is_some_and(|selected| selected.start == earlier.start) {
            return Ok(None);
        }
        let since = periods::start(earlier.start, self.calendar.as_ref());
        if self.is_named || earlier.is_named {
            return Err(Difference::OtherPeriod { since, at: at_option(earlier.start) });
        }
        Ok(Some(format!("the session began in the period since {since}, so this run continues there")))
    }
}
