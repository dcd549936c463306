//! Sends the blocks of a restore as numbered increments of a named session.
//!
//! The number of a request is the position of its block among the selected ones. It depends only on the files and the
//! options, so each run gives a block the same number, and the block counts once. A period that the cluster does not
//! keep any more still uses up its numbers.
//!
//! A backup of many periods has many small blocks. These are gathered into *groups* of the size of one full block. What
//! must precede or follow an increment then takes one round trip for the whole group: the reads of --add, and the event
//! ids.
//!
//! A block that is sent again must be the same kind of request as before, because shards repeat their first answer.
//! But a run with --add can continue one without. So each kind has its own input digest. A run that
//! resumes gets the digest of the last request. It sends the blocks of earlier runs in the same way, and its own in a
//! new session, so that no session has two kinds.
//!
//! The reply to a plain restore is acknowledged only after its skipped keys are recorded. So a crash loses none.

use super::event_ids::IdSender;
use super::journal::{Journal, LISTED_KEYS_MAX};
use super::sources::{Content, Sources};
use super::tally::{self, Tally};
use super::target::Target;
use crate::import::refusal;
use crate::interrupt::Interrupt;
use crate::requests::call_all;
use anyhow::{Result, bail, ensure};
use dkc::backup::{BLOCK_KEYS_MAX, Block, IdBlock};
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Named, Op, OpId};
use dkc::client::{ClientError, Scope};
use dkc::types::consistency::ReadConsistency;
use dkc::types::error::ErrorCode;
use dkc::types::event::EventRecord;
use dkc::types::ids::{Index, Sequence};
use dkc::types::keys::PackedKeys;
use dkc::types::limits::{
    CLIENT_SESSION_MICROS_MIN, CLIENT_WINDOW_BYTES_MAX, ROUND_REQUESTS_MAX, SESSION_AGE_MICROS_MAX,
};
use dkc::types::session::{InputProgress, RESTORE_FIRST_DIGEST};
use dkc::wire::calls::restores::{RestoreChange, RestoreMode, RestoreRecord};
use dkc::wire::client::IncrementReply;
use indicatif::HumanCount;
use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// A group is sent when it has this many event ids. A hot key can have any number.
const GROUP_IDS_MAX: u64 = 32_768;
/// How many full blocks are in flight.
const WINDOW: usize = 12;
/// The most that a shard keeps for a key: the outcome of its operation, its position, and a refusal.
const KEPT_BYTES_PER_KEY: usize = 32;

// The replies to a full window and one more block fit into the session.
const _: () = assert!((WINDOW + 1) * BLOCK_KEYS_MAX * KEPT_BYTES_PER_KEY < CLIENT_WINDOW_BYTES_MAX);

/// The input digests of the requests that create the keys that do not exist, and of those that add to all.
const CREATES: u64 = RESTORE_FIRST_DIGEST;
const ADDS: u64 = CREATES + 1;

pub(super) struct Sender<'a> {
    target: &'a mut Target,
    pub(super) journal: &'a mut Journal,
    pub(super) named: Named,
    /// When to continue in a new session, long before this one expires.
    renew_at: Instant,
    /// The number of the last block.
    number: Sequence,
    /// The blocks that are not sent yet.
    group: Vec<Request>,
    /// The oldest request first.
    in_flight: VecDeque<(OpId, Request)>,
    pub(super) tally: Tally,
    pub(super) ids: IdSender,
    /// The last request that was answered. More of its ids may follow in the files.
    answered: Option<Request>,
    /// The first request whose reply a run that resumes would need: for its event ids, or because it has got lost or
    /// could not be recorded.
    needed: Option<Sequence>,
}

/// A block, from the file to its reply.
#[derive(Default)]
pub(super) struct Request {
    number: Sequence,
    pub(super) scope: Scope,
    pub(super) block: Block,
    /// Its event ids that are not sent yet.
    pub(super) ids: Vec<IdBlock>,
    /// The keys that existed before --add.
    pub(super) existing: BTreeSet<Vec<u8>>,
    /// The keys that got their counts, once the reply has come.
    restored: PackedKeys,
    /// The log entry of each key of the block, if event ids are restored.
    pub(super) indexes: Vec<Index>,
}

impl Request {
    /// The ids of the keys that got their counts.
    pub(super) fn restored_ids(&self) -> impl Iterator<Item = (&[u8], &[EventRecord])> {
        let restored = BTreeSet::from_iter(self.restored.iter());
        self.ids.iter().flat_map(IdBlock::rows).filter(move |(key, _)| restored.contains(key))
    }
}

impl<'a> Sender<'a> {
    /// Opens the session, or takes it over from an earlier run.
    pub(super) fn open(
        client: &mut Client,
        journal: &'a mut Journal,
        target: &'a mut Target,
        tally: Tally,
    ) -> Result<Self> {
        let (named, renew_at) = open_session(client, &journal.record)?;
        let (ids, (number, group, in_flight, answered, needed)) = (IdSender::new(target), Default::default());
        Ok(Sender { target, journal, named, renew_at, number, group, in_flight, tally, ids, answered, needed })
    }

    /// Sends the files until an interrupt. Without one to wait for, it only repeats what earlier runs have sent.
    pub(super) fn send(&mut self, client: &mut Client, sources: &Sources<'_>, until: Option<&Interrupt>) -> Result<()> {
        // Limits and top-ups have a pass of their own, so that no client finds a count without its limit.
        let has_companions = sources.tables().any(|table| table.metering.is_companion() && self.target.selects(table));
        let sent = [true, false].into_iter().skip(usize::from(!has_companions)).try_for_each(|of_companions| {
            let is_due = |block: &Block| block.table.scope.metering.is_companion() == of_companions;
            sources.read(if until.is_some() { "restoring" } else { "resuming" }, |content| {
                ensure!(until.and_then(Interrupt::signal).is_none(), "stopped");
                self.journal.note_progress(client)?;
                match content {
                    Content::Keys(block) if is_due(block) => self.add_keys(client, block, until.is_none()),
                    Content::Ids(block, ids) if is_due(block) => self.add_ids(client, block, ids),
                    _ => Ok(()),
                }
            })
        });
        self.finish(client, sent)
    }

    /// Sends the last group, unless `sent` is an error. Waits for all replies in any case. Returns the first error.
    fn finish(&mut self, client: &mut Client, sent: Result<()>) -> Result<()> {
        let sent = sent.and_then(|()| self.send_group(client));
        sent.and(self.drain(client).map(drop))
    }

    /// Adds the next block to the group, if it is in the part that is restored and no earlier run has finished it.
    fn add_keys(&mut self, client: &mut Client, block: &Block, only_repeats: bool) -> Result<()> {
        let Some(scope) = self.target.scope(block.table.scope) else { return Ok(()) };
        if block.keys.is_empty() || (only_repeats && self.number >= self.named.reached) {
            return Ok(());
        }

        // A session can be closed only after all that earlier runs have sent was sent again.
        if Instant::now() >= self.renew_at && self.number >= self.named.reached {
            self.renew(client)?;
        }
        self.number = self.number.next();
        if self.number <= self.named.settled {
            if !self.target.note_left_out(block) {
                self.tally.restored += block.keys.len() as u64;
            }
            return Ok(());
        }

        let keys = block.keys.len() + self.group.iter().map(|request| request.block.keys.len()).sum::<usize>();
        if keys > BLOCK_KEYS_MAX || self.group.len() == ROUND_REQUESTS_MAX {
            self.send_group(client)?;
        }
        self.group.push(Request { number: self.number, scope, block: block.clone(), ..Request::default() });
        Ok(())
    }

    /// Takes event ids of the last block, if this run sends that.
    fn add_ids(&mut self, client: &mut Client, block: &Block, ids: IdBlock) -> Result<()> {
        if let Some(last) = self.group.last_mut().filter(|last| last.block == *block) {
            last.ids.push(ids);
            let count: u64 = self.group.iter().flat_map(|request| &request.ids).map(IdBlock::id_count).sum();
            return if count >= GROUP_IDS_MAX { self.send_group(client) } else { Ok(()) };
        }
        let Some(last) = self.answered.take_if(|last| last.block == *block) else { return Ok(()) };
        self.send_ids(client, vec![Request { ids: vec![ids], ..last }])
    }

    /// Sends the counts of the group. If it has event ids, also waits for the replies, and restores the ids.
    fn send_group(&mut self, client: &mut Client) -> Result<()> {
        let mut group = std::mem::take(&mut self.group);
        let Some(first) = group.first().map(|first| first.number) else { return Ok(()) };
        if self.tally.mode == RestoreMode::Add {
            self.find_existing(client, &mut group)?;
        }

        // Until the ids are restored, a run that resumes needs the same replies.
        let has_ids = group.iter().any(|request| !request.ids.is_empty());
        if has_ids {
            self.drain(client)?;
        }
        self.needed = has_ids.then_some(first);

        for request in group {
            // The window has room for a whole group, so no reply that the ids need is taken here.
            while self.is_window_full() {
                self.receive(client)?;
            }
            self.submit(client, request)?;
        }
        if !has_ids {
            return Ok(());
        }
        let answered = self.drain(client)?;
        self.send_ids(client, answered)
    }

    /// Finds the keys that exist before --add. An earlier run may have created those of the requests that it has
    /// reached.
    fn find_existing(&mut self, client: &mut Client, group: &mut [Request]) -> Result<()> {
        let is_new = |request: &&mut Request| {
            let table = request.block.table.scope;
            request.number > self.named.reached && !self.target.is_left_out(table) && !table.metering.is_companion()
        };
        let new: Vec<_> = group.iter_mut().filter(is_new).collect();
        let counts = read_counts(client, new.iter().map(|request| (request.scope, &request.block)))?;
        for (request, counts) in new.into_iter().zip(counts) {
            let rows = request.block.keys.iter().zip(counts);
            request.existing = rows.filter_map(|(key, count)| count.map(|_| key.to_vec())).collect();
            self.tally.existed += request.existing.len() as u64;
        }
        Ok(())
    }

    /// Whether a few large requests are in flight, or many small ones.
    fn is_window_full(&self) -> bool {
        let keys: usize = self.in_flight.iter().map(|(_, request)| request.block.keys.len()).sum();
        keys >= WINDOW * BLOCK_KEYS_MAX || self.in_flight.len() >= ROUND_REQUESTS_MAX
    }

    fn submit(&mut self, client: &mut Client, request: Request) -> Result<()> {
        if self.target.note_left_out(&request.block) {
            client.skip_number(request.number);
            return Ok(());
        }
        let is_new = request.number > self.named.reached;
        if self.tally.mode == RestoreMode::Empty && is_new && self.journal.record.skipped.len() > LISTED_KEYS_MAX {
            return Err(refusal(format!(
                "clients have written more than {} keys first; if they only increment, continue with --add; otherwise \
                 stop them, clear the namespace or use a new cluster, and restore again",
                HumanCount(LISTED_KEYS_MAX as u64)
            )));
        }
        // If an earlier run may have sent the request, that run has decided its kind.
        let has_added = self.named.input.is_some_and(|it| it.digest == ADDS);
        let adds = if is_new { self.tally.mode == RestoreMode::Add } else { has_added };
        let (batch, input_digest) = (tally::batch(&request.block, !adds)?, if adds { ADDS } else { CREATES });
        self.keep_outcomes(client, request.number);
        let delivery = Delivery::Tracked { number: request.number, input_digest };
        client.select(request.scope);
        self.in_flight.push_back((client.submit(Op::Increment { batch, want_values: false, delivery })?, request));
        Ok(())
    }

    /// Makes the shards keep the replies that a run which resumes would need. `next` is the first number that is not in
    /// flight yet.
    fn keep_outcomes(&self, client: &mut Client, next: Sequence) {
        let oldest = self.needed.or(self.in_flight.front().map(|(_, request)| request.number)).unwrap_or(next);
        client.keep_outcomes_after(Some(Sequence(oldest.0 - 1)));
    }

    /// Restores the event ids of answered requests. More ids of the last block may follow.
    fn send_ids(&mut self, client: &mut Client, mut answered: Vec<Request>) -> Result<()> {
        if self.ids.send(client, self.target, self.tally.mode, &answered)? {
            self.journal.record.has_doubled = true;
            self.journal.change(client, RestoreChange::Doubled)?;
        }
        self.answered = answered.pop();
        Ok(())
    }

    /// Waits for all replies, also after an error. Returns the answered requests, or the first error.
    fn drain(&mut self, client: &mut Client) -> Result<Vec<Request>> {
        let results = Vec::from_iter(std::iter::from_fn(|| self.receive(client).transpose()));
        results.into_iter().collect()
    }

    fn renew(&mut self, client: &mut Client) -> Result<()> {
        self.finish(client, Ok(()))?;
        close_session(client)?;
        (self.named, self.renew_at) = open_session(client, &self.journal.record)?;
        // Between the two calls, another run may have sent blocks.
        ensure!(!self.named.resumed && self.named.reached <= self.number, "another run has taken the restore over");
        Ok(())
    }

    /// Waits for the reply to the oldest request, and returns that request.
    fn receive(&mut self, client: &mut Client) -> Result<Option<Request>> {
        let Some((id, request)) = self.in_flight.pop_front() else { return Ok(None) };
        let number = request.number;
        let result = self.take_reply(client, id, request);
        self.needed = self.needed.or(result.is_err().then_some(number));
        self.keep_outcomes(client, number.next());
        result.map(Some)
    }

    fn take_reply(&mut self, client: &mut Client, id: OpId, mut request: Request) -> Result<Request> {
        let table = request.block.table.scope;
        match client.wait_for(id).and_then(accepted) {
            Ok(Some(reply)) => {
                let keys = self.tally.note(&request.block, &reply, self.target.distinguish(table).as_deref())?;
                self.journal.note_keys(client, (self.target.name(table), table.period), &keys)?;
                request.indexes = if self.journal.record.has_ids { reply.applied_indexes() } else { Vec::new() };
                [request.restored, _] = keys;
            }
            Ok(None) => self.tally.restored += request.block.keys.len() as u64,
            // Even if it is unknown whether the request was applied: nobody can read the period any more.
            Err(error) if error.code() == Some(ErrorCode::NoPeriod) && self.target.has_expired(client, table)? => {
                client.skip_number(request.number);
                self.target.note_left_out(&request.block);
            }
            // Without its id: to resolve the request would cancel it, and the next run has to send it again.
            Err(ClientError::Unknown { increments, reason, last, .. }) => {
                return Err(ClientError::Unknown { increments, reason, last, id: None }.into());
            }
            Err(error) => return Err(error.into()),
        }
        Ok(request)
    }
}

/// Opens a session. Also returns when to renew it.
fn open_session(client: &mut Client, record: &RestoreRecord) -> Result<(Named, Instant)> {
    let name = RestoreRecord::session_name(record.id);
    let Answer::Opened(named) = client.call(Op::OpenTracked { name: name.into() })? else {
        bail!("unexpected reply to the opening of a session")
    };
    if named.input.is_none_or(|input| input.is_complete || input.digest == 0) {
        // A name that was forgotten must not stay, or it would stand for an unfinished restore.
        if named.input.is_some_and(|input| !input.is_complete) {
            client.call(Op::ForgetSession { name: RestoreRecord::session_name(record.id).into() })?;
        }
        bail!("restore {} was finished by another run, abandoned or forgotten", record.number);
    }
    // A session that is resumed is renewed before the first new block. Its age is unknown, and its requests may differ
    // in kind from those of this run.
    let micros = (named.age_micros_max / 2).clamp(CLIENT_SESSION_MICROS_MIN, SESSION_AGE_MICROS_MAX);
    Ok((named, Instant::now() + Duration::from_micros(if named.resumed { 0 } else { micros })))
}

/// Closes the session. All requests must have been answered.
pub(super) fn close_session(client: &mut Client) -> Result<(), ClientError> {
    client.call(Op::CloseTracked { input: InputProgress { digest: CREATES, is_complete: false } }).map(drop)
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

/// Reads the keys of blocks in one round. A block whose period is gone gets no counts.
pub(super) fn read_counts<'a>(
    client: &mut Client,
    blocks: impl Iterator<Item = (Scope, &'a Block)>,
) -> Result<Vec<Vec<Option<i64>>>> {
    let read = |block: &Block| Op::Get { keys: block.keys.clone(), reading: ReadConsistency::Linearizable }.into();
    let counts = |result: Result<Answer, ClientError>| match result {
        Ok(Answer::Counts(reply)) => Ok(reply.to_vec()),
        Ok(_) => bail!("unexpected reply to a read"),
        Err(error) if error.code() == Some(ErrorCode::NoPeriod) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    };
    call_all(client, blocks.map(|(scope, block)| (scope, read(block)))).into_iter().map(counts).collect()
}
