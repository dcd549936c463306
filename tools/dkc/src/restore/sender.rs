//! Sends the blocks of a restore as numbered increments of a named session.
//!
//! The number of a request is the position of its block among the selected ones. It depends only on the files and the
//! options, so each run gives a block the same number, and the block counts once. A period that the cluster does not keep
//! any more still uses up its numbers.

use super::target::Target;
use crate::input::sink::{WINDOW, push_row};
use anyhow::bail;
use dkc::backup::Block;
use dkc::client::ClientError;
use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Named, Op, OpId};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Sequence, SessionId};
use dkc::types::limits::{CLIENT_SESSION_MICROS_MIN, SESSION_AGE_MICROS_MAX};
use dkc::types::namespace::PartScope;
use dkc::types::session::InputProgress;
use dkc::types::update::{Bounds, Update};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(super) struct Sender {
    pub(super) target: Target,
    name: String,
    named: Named,
    /// When to continue in a new session, long before this one expires.
    renew_at: Instant,
    /// The number of the last block.
    number: Sequence,
    in_flight: BTreeMap<OpId, Request>,
    /// Keys that this run or earlier ones have restored.
    pub(super) keys: u64,
    /// Keys whose sum does not fit into a count.
    pub(super) overflows: u64,
}

#[derive(Clone, Copy)]
struct Request {
    number: Sequence,
    table: PartScope,
    keys: u64,
}

impl Sender {
    /// Opens the session, or takes it over from an earlier run.
    pub(super) fn open(client: &mut Client, name: &str, target: Target) -> anyhow::Result<Sender> {
        let (named, renew_at) = open_session(client, name)?;
        let digest = named.input.map_or(0, |input| input.digest);
        if digest != 0 && digest != target.digest() {
            let text = "a namespace was cleared or dropped since this restore began; begin again in an empty cluster";
            return Err(ClientError::Refused { code: ErrorCode::OtherContent, text: text.to_owned() }.into());
        }
        let (name, in_flight) = (name.to_owned(), BTreeMap::new());
        Ok(Sender { target, name, named, renew_at, number: Sequence(0), in_flight, keys: 0, overflows: 0 })
    }

    pub(super) fn session(&self) -> SessionId {
        self.named.session
    }

    /// Sends the next block, if it is in the part that is restored and no earlier run has finished it.
    pub(super) fn send(&mut self, client: &mut Client, block: &Block) -> anyhow::Result<()> {
        let (table, keys) = (block.table.scope, block.keys.len() as u64);
        let Some(scope) = self.target.scope(table).filter(|_| keys > 0) else { return Ok(()) };
        // A session can be closed only after all that earlier runs have sent was sent again.
        if Instant::now() >= self.renew_at && self.number >= self.named.reached {
            self.renew(client)?;
        }
        while self.in_flight.len() >= WINDOW {
            self.receive(client)?;
        }
        self.number = self.number.next();
        let request = Request { number: self.number, table, keys };
        if self.target.is_left_out(table) {
            self.leave_out(client, request);
        } else if request.number <= self.named.settled {
            self.keys += keys;
        } else {
            // A count may be outside the bounds of its namespace, as it was in the old cluster.
            let mut batch = Batch::of(if table.is_default() { Update::Add } else { Update::AddWithin(Bounds::NONE) });
            block.rows().try_for_each(|(key, state)| push_row(&mut batch, key, state))?;
            let delivery = Delivery::Tracked { number: request.number, input_digest: self.target.digest() };
            client.select(scope);
            self.in_flight.insert(client.submit(Op::Increment { batch, want_values: false, delivery })?, request);
        }
        Ok(())
    }

    /// Waits for all replies, also after an error. Returns the first error.
    pub(super) fn drain(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let mut result = Ok(());
        while !self.in_flight.is_empty() {
            result = result.and(self.receive(client));
        }
        result
    }

    /// Closes the session. All requests must have been answered.
    pub(super) fn close(&self, client: &mut Client, is_complete: bool) -> anyhow::Result<()> {
        client.call(Op::CloseTracked { input: InputProgress { digest: self.target.digest(), is_complete } })?;
        Ok(())
    }

    fn renew(&mut self, client: &mut Client) -> anyhow::Result<()> {
        self.drain(client)?;
        self.close(client, false)?;
        (self.named, self.renew_at) = open_session(client, &self.name)?;
        Ok(())
    }

    /// Waits for one reply.
    fn receive(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let Some((id, result)) = client.next_done() else {
            self.in_flight.clear();
            bail!("the result of a request was lost");
        };
        let Some(request) = self.in_flight.remove(&id) else { return Ok(()) };
        match result.and_then(overflows) {
            Ok(overflows) => {
                self.overflows += overflows;
                self.keys += request.keys - overflows;
            }
            // Even if it is unknown whether the request was applied: nobody can read the period any more.
            Err(error) if may_be_about_period(&error) && self.target.has_expired(client, request.table)? => {
                self.leave_out(client, request);
            }
            // Without its id: to resolve the request would cancel it, and the next run has to send it again.
            Err(ClientError::Unknown { increments, reason, last, .. }) => {
                return Err(ClientError::Unknown { increments, reason, last, id: None }.into());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn leave_out(&mut self, client: &mut Client, request: Request) {
        client.skip_number(request.number);
        self.target.note_left_out(request.table, request.keys);
    }
}

/// Opens a session. Also returns when to renew it.
fn open_session(client: &mut Client, name: &str) -> anyhow::Result<(Named, Instant)> {
    let Answer::Opened(named) = client.call(Op::OpenTracked { name: name.into() })? else {
        bail!("unexpected reply to the opening of a session")
    };
    if named.input.is_none_or(|input| input.is_complete) {
        bail!("another program has used the session {name}");
    }
    // The age of a session that is resumed is unknown.
    let micros = (named.age_micros_max / 2).clamp(CLIENT_SESSION_MICROS_MIN, SESSION_AGE_MICROS_MAX);
    Ok((named, Instant::now() + Duration::from_micros(if named.resumed { 0 } else { micros })))
}

/// How many increments of a request have overflowed. Any other refusal is an error.
fn overflows(answer: Answer) -> Result<u64, ClientError> {
    let Answer::Incremented(reply) = answer else { return Ok(0) };
    let mut refusals = (0..reply.len()).map(|position| reply.outcome(position)).filter(|code| *code != ErrorCode::Ok);
    refusals.try_fold(0, |overflows, code| match code {
        ErrorCode::Overflow | ErrorCode::OutOfBounds => Ok(overflows + 1),
        code => Err(ClientError::from_code(code, code.advice().to_owned(), reply.len() as u64)),
    })
}

fn may_be_about_period(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Refused { code: ErrorCode::NoPeriod, .. }
            | ClientError::Unknown { last: Some(ErrorCode::NoPeriod), .. }
    )
}
