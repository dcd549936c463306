//! Counts the elections that replicas of a store start, and warns when leaders keep timing out.

use std::collections::VecDeque;

use dkc_types::ids::Micros;
use dkc_types::warning::{Warning, WarningKind};

/// Elections within this time are one incident: a node that hangs loses all its leaders at once.
pub(super) const INCIDENT_MICROS: u64 = 5_000_000;
/// This many incidents within [`WARNING_MINUTES`] give a warning.
const INCIDENTS_MAX: usize = 5;
const WARNING_MINUTES: u64 = 5;

/// The elections of a store. Transfers of leadership and splits do not count.
#[derive(Default)]
pub(crate) struct Elections {
    pub(crate) total: u64,
    /// When the latest incidents began, oldest first.
    incidents: VecDeque<Micros>,
    /// Until this time, elections have a known cause.
    explained_until: Micros,
}

impl Elections {
    /// A node's process has ended, so the next elections say nothing about the timeouts.
    pub(crate) fn expect(&mut self, now: Micros) {
        self.explained_until = now.plus(INCIDENT_MICROS);
    }

    /// A replica has started an election.
    pub(crate) fn note(&mut self, now: Micros) {
        self.total += 1;
        if self.explained_until <= now {
            self.expect(now);
            if self.incidents.len() == INCIDENTS_MAX {
                self.incidents.pop_front();
            }
            self.incidents.push_back(now);
        }
    }

    pub(crate) fn warning(&self, now: Micros) -> Option<Warning> {
        let recent = self.incidents.iter().filter(|at| now < at.plus(WARNING_MINUTES * 60_000_000));
        (recent.count() == INCIDENTS_MAX).then(|| Warning {
            kind: WarningKind::FrequentElections,
            text: format!(
                "leaders timed out {INCIDENTS_MAX} times within {WARNING_MINUTES} minutes: look for packet loss or \
                 paused machines, or raise --election-timeout"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::store::health::elections::*;

    #[test]
    fn repeated_timeouts_warn_for_a_while_and_killed_processes_do_not() {
        for is_killed in [false, true] {
            let mut elections = Elections::default();
            let warned = [1, 2, 3, 4, 5, 6].map(|incident| {
                let now = Micros(incident * INCIDENT_MICROS);
                if is_killed {
                    elections.expect(now);
                }
                (0..12).for_each(|_| elections.note(now));
                elections.warning(now).is_some()
            });
            assert_eq!(warned, [false, false, false, false, !is_killed, !is_killed]);
            assert_eq!((elections.total, elections.warning(Micros(310_000_000))), (72, None));
        }
    }
}
