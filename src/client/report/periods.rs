//! Chooses the periods of a report.
//!
//! Each reply names the start of its period, and the second before that start is in the previous period. So the client
//! needs neither a clock nor the length of a period. The first reply fixes all periods, even if a new one begins
//! meanwhile.

use super::refused;
use crate::{ClientError, Scope, unexpected_reply};
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::NAMESPACE_PERIODS_MAX;

/// Visits consecutive periods, from the selected period backwards.
#[derive(Debug)]
pub(super) struct PeriodWalk {
    selected: Scope,
    wanted: u32,
    /// The starts of the visited periods, newest first.
    starts: Vec<UnixSeconds>,
}

impl PeriodWalk {
    pub(super) fn new(selected: Scope, wanted: u32) -> Result<PeriodWalk, ClientError> {
        if !(1..=NAMESPACE_PERIODS_MAX).contains(&(wanted as usize)) {
            let text = format!("a report has from 1 to {NAMESPACE_PERIODS_MAX} periods, not {wanted}");
            return Err(refused(ErrorCode::Malformed, text));
        }
        Ok(PeriodWalk { selected, wanted, starts: Vec::new() })
    }

    /// The period to read next.
    pub(super) fn scope(&self) -> Scope {
        self.starts.last().map_or(self.selected, |start| self.at(UnixSeconds(start.0.saturating_sub(1))))
    }

    pub(super) fn at(&self, time: UnixSeconds) -> Scope {
        Scope { at: Some(time), ..self.selected }
    }

    /// Takes the period that a reply names, and returns its start.
    pub(super) fn advance(&mut self, period: Option<UnixSeconds>) -> Result<UnixSeconds, ClientError> {
        let start = period.ok_or_else(|| refused(ErrorCode::Malformed, "the namespace has no periods"))?;
        if self.oldest().is_some_and(|later| later <= start) {
            return Err(unexpected_reply());
        }
        self.starts.push(start);
        if start.0 == 0 && !self.is_done() {
            return Err(self.explain(refused(ErrorCode::NoPeriod, "no period begins before 1970")));
        }
        Ok(start)
    }

    pub(super) fn is_done(&self) -> bool {
        self.starts.len() == self.wanted as usize
    }

    /// How many periods were not visited yet.
    pub(super) fn remaining(&self) -> u32 {
        self.wanted - self.starts.len() as u32
    }

    /// The start of the oldest visited period.
    pub(super) fn oldest(&self) -> Option<UnixSeconds> {
        self.starts.last().copied()
    }

    /// Begins to visit the same periods again.
    pub(super) fn rewind(&mut self) {
        self.selected.at = self.starts.first().copied().or(self.selected.at);
        self.starts.clear();
    }

    /// If the next period has expired, the error says how many can be read.
    pub(super) fn explain(&self, error: ClientError) -> ClientError {
        let read = self.starts.len();
        let wanted = self.wanted;
        if error.code() != Some(ErrorCode::NoPeriod) || read == 0 {
            return error;
        }
        refused(
            ErrorCode::NoPeriod,
            format!("the namespace keeps only {read} of these {wanted} periods; ask for fewer"),
        )
    }
}
