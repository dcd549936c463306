//! The results of reserves, releases and lookups.

use super::{Failure, NO_LIMIT, Outcome, row_code};
use crate::abi::Status;
use dkc::client::{IdState, ReleaseBatch, ReserveOptions};
use dkc::types::error::ErrorCode;
use dkc::wire::client::{ExtraColumns, GetReply, IncrementReply};

/// The columns about holds. They are boxed, because most outcomes lack them.
#[derive(Debug, Default)]
pub(super) struct Holds {
    pub(super) held: Vec<i64>,
    pub(super) states: Vec<u8>,
}

impl Outcome {
    /// A key with an error gets the state `Unknown`, so that it permits no work.
    pub(super) fn of_reserves(options: ReserveOptions, reply: &IncrementReply) -> Result<Outcome, Failure> {
        let mut outcome = Outcome { count: reply.len(), ..Outcome::default() };
        let mut holds = Holds::default();
        let mut limit = None;
        for position in 0..outcome.count {
            let (code, count, held, state) = match options.outcome(reply, position) {
                Ok(reserved) => {
                    limit = limit.or(reserved.limit);
                    let code = if reserved.limit.is_some() { ErrorCode::OutOfBounds } else { ErrorCode::Ok };
                    (code, reserved.count, reserved.held, reserved.state)
                }
                Err(error) => (row_code(&error)?, 0, 0, IdState::Unknown),
            };
            outcome.codes.push(code as u8);
            outcome.counts.push(count);
            holds.held.push(held);
            holds.states.push(state as u8);
        }
        outcome.holds = Some(Box::new(holds));
        outcome.summarize(limit.unwrap_or(NO_LIMIT), |position, _| reply.outcome(position));
        Ok(outcome)
    }

    pub(super) fn of_releases(reply: &IncrementReply) -> Result<Outcome, Failure> {
        let count = reply.len();
        let mut outcome = Outcome { count, counts: vec![0; count], ..Outcome::default() };
        for position in 0..count {
            let code = match ReleaseBatch::outcome(reply, position) {
                Ok(true) => ErrorCode::Ok,
                Ok(false) => ErrorCode::NoKey,
                Err(error) => row_code(&error)?,
            };
            outcome.codes.push(code as u8);
        }
        outcome.summarize(NO_LIMIT, |_, code| code);
        Ok(outcome)
    }

    pub(super) fn of_lookups(GetReply { counts, extra, period, .. }: GetReply) -> Result<Outcome, Failure> {
        let ExtraColumns { held, states, .. } = *extra.unwrap_or_default();
        if states.len() != counts.len() {
            return Err(Failure::new(
                Status::Failed,
                "the server does not follow the protocol: a lookup has no states",
            ));
        }
        let holds = Holds { held, states: states.into_iter().map(|state| state as u8).collect() };
        Ok(Outcome {
            count: counts.len(),
            counts,
            since: period.unwrap_or_default().0,
            holds: Some(Box::new(holds)),
            ..Outcome::default()
        })
    }

    /// Keeps the sums of holds from the reply to a write, if they may explain a refusal.
    pub(super) fn note_held(&mut self, held: Vec<i64>) {
        if !held.is_empty() && self.codes.contains(&(ErrorCode::OutOfBounds as u8)) {
            self.holds = Some(Box::new(Holds { held, states: Vec::new() }));
        }
    }

    pub(super) fn held(&self, position: usize) -> i64 {
        self.holds.as_ref().and_then(|holds| holds.held.get(position).copied()).unwrap_or(0)
    }
}
