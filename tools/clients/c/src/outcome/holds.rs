//! The results of reserves, releases and lookups, and the lists of holds and of usage.

use super::{Failure, Listing, NO_LIMIT, Outcome, c_string, column, row_code};
use crate::abi::{DkcResult, HANDLE_BYTES, Status};
use dkc::client::report::{Usage, UsagePage};
use dkc::client::{Calls, IdState, Limit, ListedHold, ReleaseBatch, ReserveOptions};
use dkc::types::error::ErrorCode;
use dkc::types::update::Update;
use dkc::wire::client::{ExtraColumns, GetReply, IncrementReply};

/// The columns about holds and limits. They are boxed, because most outcomes lack them.
#[derive(Debug, Default)]
pub(super) struct Quotas {
    pub(super) held: Vec<i64>,
    pub(super) states: Vec<u8>,
    pub(super) limits: Vec<i64>,
    pub(super) key_indexes: Vec<u8>,
}

impl Quotas {
    /// Adds its columns to the struct for C.
    pub(super) fn show(&self, view: &mut DkcResult) {
        view.held = column(&self.held);
        view.states = column(&self.states);
        view.limits = column(&self.limits);
        view.key_indexes = column(&self.key_indexes);
    }

    /// Adds the row of an event or a reserve. `limit` is what has refused it.
    pub(super) fn push_call(
        &mut self,
        calls: &Calls,
        reply: &IncrementReply,
        held: i64,
        limit: Option<Limit>,
        key_index: usize,
    ) {
        self.held.push(held);
        if reply.key_limits.is_some() {
            self.limits.push(limit.unwrap_or(NO_LIMIT).bounds.maximum);
        }
        if calls.has_links() {
            self.key_indexes.push(key_index as u8);
        }
    }
}

/// The server's code for a call, which may be more exact than that of its row.
pub(super) fn cause_of_call(calls: &Calls, reply: &IncrementReply, row: usize) -> Option<ErrorCode> {
    calls.iter().nth(row).map(|call| reply.verdict(&call, Update::Add).code)
}

impl From<Vec<ListedHold>> for Outcome {
    fn from(holds: Vec<ListedHold>) -> Outcome {
        let mut listing = Listing { handles: Vec::with_capacity(holds.len() * HANDLE_BYTES), ..Listing::default() };
        for hold in &holds {
            listing.handles.extend(format!("{}\0", hold.handle).bytes());
            listing.deadlines.push(hold.deadline.0);
        }
        Outcome::of_listing(holds.iter().map(|hold| hold.amount).collect(), listing)
    }
}

impl From<UsagePage> for Outcome {
    fn from(UsagePage { keys, counts, held, limits, next }: UsagePage) -> Outcome {
        let cursor = next.and_then(|cursor| c_string(&cursor.to_string()));
        let quotas = Some(Box::new(Quotas { held, limits, ..Quotas::default() }));
        Outcome { quotas, ..Outcome::of_listing(counts, Listing { keys, cursor, ..Listing::default() }) }
    }
}

impl From<Vec<Usage>> for Outcome {
    fn from(rows: Vec<Usage>) -> Outcome {
        let mut page = UsagePage::default();
        for Usage { key, count, held, limit, .. } in rows {
            page.keys.push(&key);
            page.counts.push(count);
            page.held.push(held);
            page.limits.push(limit.unwrap_or(i64::MAX));
        }
        page.into()
    }
}

impl Outcome {
    /// A call with an error gets the state `Unknown`, so that it permits no work.
    pub(super) fn of_reserves(
        options: ReserveOptions,
        calls: &Calls,
        reply: &IncrementReply,
    ) -> Result<Outcome, Failure> {
        let (mut outcome, mut quotas, mut limit) = (Outcome::default(), Quotas::default(), None);
        for call in calls.iter() {
            match options.call_outcome(reply, call) {
                Ok(reserved) => {
                    limit = limit.or(reserved.limit);
                    let code = if reserved.limit.is_some() { ErrorCode::OutOfBounds } else { ErrorCode::Ok };
                    outcome.push_row(code, reserved.count);
                    quotas.push_call(calls, reply, reserved.held, reserved.limit, reserved.key_index);
                    quotas.states.push(reserved.state as u8);
                }
                Err(error) => {
                    outcome.push_row(row_code(&error)?, 0);
                    quotas.push_call(calls, reply, 0, None, 0);
                    quotas.states.push(IdState::Unknown as u8);
                }
            }
        }
        outcome.quotas = Some(Box::new(quotas));
        outcome.summarize(limit.unwrap_or(NO_LIMIT), |row, code| cause_of_call(calls, reply, row).unwrap_or(code));
        Ok(outcome)
    }

    pub(super) fn of_releases(calls: &Calls, reply: &IncrementReply) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        for call in calls.iter() {
            let code = match ReleaseBatch::call_outcome(reply, call) {
                Ok(true) => ErrorCode::Ok,
                Ok(false) => ErrorCode::NoKey,
                Err(error) => row_code(&error)?,
            };
            outcome.push_row(code, 0);
        }
        outcome.summarize(NO_LIMIT, |_, code| code);
        Ok(outcome)
    }

    pub(super) fn of_lookups(GetReply { counts, extra, period, .. }: GetReply) -> Result<Outcome, Failure> {
        let ExtraColumns { held, states, limits, .. } = *extra.unwrap_or_default();
        if states.len() != counts.len() {
            return Err(Failure::new(
                Status::Failed,
                "the server does not follow the protocol: a lookup has no states",
            ));
        }
        let states = states.into_iter().map(|state| state as u8).collect();
        Ok(Outcome {
            count: counts.len(),
            counts,
            since: period.unwrap_or_default().0,
            quotas: Some(Box::new(Quotas { held, states, limits, key_indexes: Vec::new() })),
            ..Outcome::default()
        })
    }

    /// Keeps the holds and limits from the reply to a write, if they may explain a refusal.
    pub(super) fn explain_refusals(&mut self, quotas: Quotas) {
        if self.codes.contains(&(ErrorCode::OutOfBounds as u8)) {
            self.quotas = Some(Box::new(quotas));
        }
    }

    /// Why a limit has refused a row, for people.
    pub(super) fn explain_limit(&self, limit: Limit, count: i64, row: usize) -> String {
        let quotas = self.quotas.as_deref();
        let reason =
            limit.explain_with_holds(count, quotas.and_then(|quotas| quotas.held.get(row).copied()).unwrap_or(0));
        match quotas.and_then(|quotas| quotas.key_indexes.get(row)) {
            Some(index @ 1..) => format!("linked key {index} has no room: {reason}"),
            _ => reason,
        }
    }
}
