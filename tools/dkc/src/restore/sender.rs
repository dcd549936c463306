//! Sends the blocks of a restore as numbered increments of a named session.
//!
//! The number of a request is the position of its block among the selected ones. It depends only on the files and the
//! options, so each run gives a block the same number, and the block counts once. A period that the cluster does not keep
//! any more still uses up its numbers.

use super::event_ids::IdSender;
use super::sources::Content;
use super::tally::{Mode, Tally};
use super::target::Target;
use crate::input::sink::WINDOW;
use anyhow::{bail, ensure};
use dkc::backup::{Block, IdBlock};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Named, Op, OpId};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Sequence, SessionId};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{CLIENT_SESSION_MICROS_MIN, SESSION_AGE_MICROS_MAX};
use dkc::types::namespace::PartScope;
use dkc::types::session::InputProgress;
use dkc::wire::client::IncrementReply;
use std::collections::{BTreeMap, BTreeSet};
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
    pub(super) tally: Tally,
    /// `None` if no event ids are restored.
    pub(super) ids: Option<IdSender>,
    /// The table of the last block of the files, if this run has sent that block.
    last_table: Option<PartScope>,
    /// The keys of that block that got their counts, once the reply has come.
    last_restored: PackedKeys,
    /// The keys of that block that existed before --add.
    last_existing: BTreeSet<Vec<u8>>,
}

struct Request {
    number: Sequence,
    block: Block,
}

impl Sender {
    /// Opens the session, or takes it over from an earlier run.
    pub(super) fn open(
        client: &mut Client,
        name: &str,
        target: Target,
        tally: Tally,
        ids: Option<IdSender>,
    ) -> anyhow::Result<Sender> {
        let (named, renew_at) = open_session(client, name)?;
        let digest = named.input.map_or(0, |input| input.digest);
        if digest != 0 && digest != target.digest() {
            let text = "a namespace was cleared or dropped since this restore began; begin again in an empty cluster";
            return Err(ClientError::Refused { code: ErrorCode::OtherContent, text: text.to_owned() }.into());
        }
        let (name, in_flight) = (name.to_owned(), BTreeMap::new());
        let (last_table, last_restored) = Default::default();
        Ok(Sender {
            target,
            name,
            named,
            renew_at,
            number: Sequence(0),
            in_flight,
            tally,
            ids,
            last_table,
            last_restored,
            last_existing: BTreeSet::new(),
        })
    }

    pub(super) fn session(&self) -> SessionId {
        self.named.session
    }

    /// Sends the next content of the files.
    pub(super) fn send(&mut self, client: &mut Client, content: Content) -> anyhow::Result<()> {
        match content {
            Content::Keys(block) => self.send_keys(client, block),
            Content::Ids(ids) => self.send_ids(client, &ids),
        }
    }

    /// The same, but only as far as earlier runs have come.
    pub(super) fn send_again(&mut self, client: &mut Client, content: Content) -> anyhow::Result<()> {
        if matches!(content, Content::Keys(_)) && self.number >= self.named.reached {
            self.last_table = None;
            return Ok(());
        }
        self.send(client, content)
    }

    fn send_ids(&mut self, client: &mut Client, block: &IdBlock) -> anyhow::Result<()> {
        let Some(table) = self.last_table else { return Ok(()) };
        self.drain(client)?;
        let table = (&self.target.namespaces[&table.namespace], table.period);
        let Some(ids) = &mut self.ids else { return Ok(()) };
        let summed = self.last_restored.iter().filter(|key| self.last_existing.contains(*key)).collect();
        ids.note_known(client, table, &summed, block)?;
        ids.send(client, table, &self.last_restored, block)
    }

    /// Sends the next block, if it is in the part that is restored and no earlier run has finished it.
    fn send_keys(&mut self, client: &mut Client, block: Block) -> anyhow::Result<()> {
        self.last_table = None;
        self.last_existing.clear();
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
        let request = Request { number: self.number, block };
        if self.target.is_left_out(table) {
            self.leave_out(client, &request);
        } else if request.number <= self.named.settled {
            self.tally.restored += keys;
        } else {
            let batch = self.tally.mode.batch(&request.block)?;
            let delivery = Delivery::Tracked { number: request.number, input_digest: self.target.digest() };
            client.select(scope);
            // An earlier run may have created the keys of the requests that it has reached.
            if self.tally.mode == Mode::Add && request.number > self.named.reached {
                self.last_existing = existing_keys(client, &request.block)?;
                self.tally.existed += self.last_existing.len() as u64;
            }
            self.in_flight.insert(client.submit(Op::Increment { batch, want_values: false, delivery })?, request);
            (self.last_table, self.last_restored) = (Some(table), PackedKeys::default());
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
        let is_same = self.named.input.is_some_and(|input| input.digest == self.target.digest());
        ensure!(is_same, "the session {} was forgotten meanwhile", self.name);
        Ok(())
    }

    /// Waits for one reply.
    fn receive(&mut self, client: &mut Client) -> anyhow::Result<()> {
        let Some((id, result)) = client.next_done() else {
            self.in_flight.clear();
            bail!("the result of a request was lost");
        };
        let Some(request) = self.in_flight.remove(&id) else { return Ok(()) };
        match result.and_then(accepted) {
            Ok(Some(reply)) => {
                let table = self.target.distinguish(request.block.table.scope);
                let restored = self.tally.note(&request.block, &reply, table.as_deref())?;
                if request.number == self.number {
                    self.last_restored = restored;
                }
            }
            Ok(None) => self.tally.restored += request.block.keys.len() as u64,
            // Even if it is unknown whether the request was applied: nobody can read the period any more.
            Err(error)
                if may_be_about_period(&error) && self.target.has_expired(client, request.block.table.scope)? =>
            {
                self.leave_out(client, &request);
            }
            // Without its id: to resolve the request would cancel it, and the next run has to send it again.
            Err(ClientError::Unknown { increments, reason, last, .. }) => {
                return Err(ClientError::Unknown { increments, reason, last, id: None }.into());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn leave_out(&mut self, client: &mut Client, request: &Request) {
        client.skip_number(request.number);
        self.target.note_left_out(request.block.table.scope, request.block.keys.len() as u64);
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

/// The reply, unless an earlier run has received it. Any refusal but an overflow is an error.
fn accepted(answer: Answer) -> Result<Option<IncrementReply>, ClientError> {
    let Answer::Incremented(reply) = answer else { return Ok(None) };
    let mut codes = (0..reply.len()).map(|position| reply.outcome(position));
    match codes.find(|code| !matches!(code, ErrorCode::Ok | ErrorCode::Overflow | ErrorCode::OutOfBounds)) {
        Some(code) => Err(ClientError::from_code(code, code.advice().to_owned(), reply.len() as u64)),
        None => Ok(Some(reply)),
    }
}

/// The keys of a block that exist in the selected table.
fn existing_keys(client: &mut Client, block: &Block) -> Result<BTreeSet<Vec<u8>>, ClientError> {
    match client.get(&block.keys.iter().collect::<Vec<_>>()) {
        Ok(counts) => {
            Ok(block.keys.iter().zip(counts).filter_map(|(key, count)| count.map(|_| key.to_vec())).collect())
        }
        Err(error) if may_be_about_period(&error) => Ok(BTreeSet::new()),
        Err(error) => Err(error),
    }
}

fn may_be_about_period(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Refused { code: ErrorCode::NoPeriod, .. }
            | ClientError::Unknown { last: Some(ErrorCode::NoPeriod), .. }
    )
}
