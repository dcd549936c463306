//! *Holds* enforce a quota on work whose cost is known only afterwards: reserve an estimate, do the work, and settle
//! the true amount. To settle is to send the event with the hold's id.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use super::batch::{Batch, BatchBuffers, check_key_beside};
use super::events::check_id;
use super::{CallKeys, Calls, Linked, Scope};
use super::{ClientError, EventBatch, EventError, EventOptions, Limit, unexpected_reply, whole_seconds};
use dkc_types::error::ErrorCode;
use dkc_types::event_time::TimePrecision;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::HOLD_TTL_SECONDS_MAX;
use dkc_types::reservation::{EventAction, HoldHandle, IdState};
use dkc_types::update::Update;
use dkc_wire::client::{CallVerdict, GetReply, IncrementReply};

/// The options of reservations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReserveOptions {
    ttl: Duration,
    event: EventOptions,
}

/// The result of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reserved {
    /// The key's count; 0 if the key does not exist.
    pub count: i64,
    /// The sum of the key's holds, including the requested hold if it was granted.
    pub held: i64,
    /// Only [`IdState::Held`] permits the work. [`IdState::Counted`] means that the id has been settled already.
    pub state: IdState,
    /// Set if the amount does not fit. Then nothing is stored, and the same id may succeed later. An id that is
    /// [`IdState::Refused`] without a limit belongs to an event that was refused.
    pub limit: Option<Limit>,
    /// As [`EventOutcome::key_index`](super::EventOutcome::key_index).
    pub key_index: usize,
}

/// A reservation with everything that its settle or release needs: the keys, the id and the time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a hold blocks its amount until it is settled or released, or expires"]
pub struct Hold {
    /// The result of the reservation.
    pub reserved: Reserved,
    pub(super) keys: Linked,
    pub(super) id: Vec<u8>,
    pub(super) scope: Scope,
    pub(super) options: EventOptions,
}

impl Hold {
    pub(super) fn new(reserved: Reserved, keys: Linked, id: &[u8], scope: Scope, options: ReserveOptions) -> Hold {
        Hold { reserved, keys, id: id.to_vec(), scope, options: options.event }
    }

    /// Whether the amount is held, so that the work may begin.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.reserved.state == IdState::Held
    }
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lookup {
    /// The key's count; 0 if the key does not exist.
    pub count: i64,
    /// The sum of the key's holds.
    pub held: i64,
    /// What has become of the id. [`IdState::Unknown`] if none was given.
    pub state: IdState,
    /// In the current period of a metered namespace: the key's limit including its top-ups, unless it has none.
    pub limit: Option<i64>,
}

/// Reservations of one period that fit in one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReserveBatch {
    options: ReserveOptions,
    events: EventBatch,
}

/// Releases of one period that fit in one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseBatch(Batch);

/// Lookups of one period that fit in one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupBatch {
    keys: PackedKeys,
    ids: PackedKeys,
}

impl ReserveOptions {
    /// Holds that expire after `ttl`, which is rounded up to seconds, and is at most 24 hours.
    #[must_use]
    pub fn new(ttl: Duration) -> ReserveOptions {
        ReserveOptions { ttl, event: EventOptions::default() }
    }

    /// Overrides the namespace's maximum.
    #[must_use]
    pub fn maximum(self, maximum: impl Into<Option<i64>>) -> ReserveOptions {
        ReserveOptions { event: self.event.maximum(maximum), ..self }
    }

    /// The [`EventOptions::id_ttl`] that the settle will have. It only decides whether the selected time is too old.
    #[must_use]
    pub fn id_ttl(self, ttl: impl Into<Option<Duration>>) -> ReserveOptions {
        ReserveOptions { event: self.event.id_ttl(ttl), ..self }
    }

    /// As [`EventOptions::precision`].
    #[must_use]
    pub fn precision(self, precision: TimePrecision) -> ReserveOptions {
        ReserveOptions { event: self.event.precision(precision), ..self }
    }

    /// The result of the reservation at a position of a batch with these options.
    ///
    /// # Errors
    /// [`ErrorCode::OtherContent`]: the id holds a different amount. [`ErrorCode::TooOld`]: the selected time is older
    /// than the id's TTL, so the id may have been settled and forgotten. Otherwise the sum would overflow, the period is
    /// closed, or the shard has refused its part of the batch.
    pub fn outcome(self, reply: &IncrementReply, position: usize) -> Result<Reserved, ClientError> {
        self.call_outcome(reply, position..position + 1)
    }

    /// Like [`ReserveOptions::outcome`], for the call whose keys are at these positions (see [`Batch::calls`]).
    ///
    /// # Errors
    /// As for [`ReserveOptions::outcome`].
    pub fn call_outcome(self, reply: &IncrementReply, call: Range<usize>) -> Result<Reserved, ClientError> {
        let CallVerdict { code, position, .. } = reply.verdict(&call, Update::Add);
        if code == ErrorCode::OtherDelta {
            let text = "the id already holds a different amount; release it first, or use another id".to_owned();
            return Err(ClientError::Refused { code: ErrorCode::OtherContent, text });
        }
        let event = self.event.call_outcome(reply, call)?;
        let state = match code {
            ErrorCode::Ok => IdState::Held,
            ErrorCode::Duplicate => IdState::Counted,
            _ => IdState::Refused,
        };
        Ok(Reserved {
            count: reply.values[position],
            held: event.held,
            state,
            limit: event.limit,
            key_index: event.key_index,
        })
    }

    pub(super) fn outcomes(self, calls: &Calls, reply: &IncrementReply) -> Vec<Result<Reserved, ClientError>> {
        calls.iter().map(|call| self.call_outcome(reply, call)).collect()
    }

    /// The result of a batch with one call.
    pub(super) fn only_outcome(self, reply: &IncrementReply) -> Result<Reserved, ClientError> {
        self.call_outcome(reply, 0..reply.values.len())
    }

    pub(super) fn single(self, keys: &impl CallKeys, amount: i64, id: &[u8]) -> Result<Batch, ClientError> {
        let mut batch = ReserveBatch::new(self)?;
        batch.push_call(keys, amount, id)?;
        Ok(batch.into())
    }
}

impl ReserveBatch {
    /// An empty batch.
    ///
    /// # Errors
    /// A TTL is 0 or too long.
    pub fn new(options: ReserveOptions) -> Result<ReserveBatch, ClientError> {
        ReserveBatch::in_buffers(options, BatchBuffers::default())
    }

    /// Like [`ReserveBatch::new`], but reuses the memory of an earlier batch.
    ///
    /// # Errors
    /// As for [`ReserveBatch::new`].
    #[doc(hidden)]
    pub fn in_buffers(options: ReserveOptions, buffers: BatchBuffers) -> Result<ReserveBatch, ClientError> {
        let ttl_seconds = whole_seconds(options.ttl);
        if !(1..=HOLD_TTL_SECONDS_MAX).contains(&ttl_seconds) {
            let hours = HOLD_TTL_SECONDS_MAX / 3_600;
            let text = format!("the TTL of a hold is from 1 second to {hours} hours, not {ttl_seconds} seconds");
            return Err(ClientError::Refused { code: ErrorCode::TooLarge, text });
        }
        let events = EventBatch::of_action(EventAction::Reserve { ttl_seconds }, options.event, buffers)?;
        Ok(ReserveBatch { options, events })
    }

    /// Adds a reservation.
    ///
    /// # Errors
    /// The amount is not positive, the key or the id breaks a limit, or the batch is full. The batch is unchanged.
    pub fn push(&mut self, key: &[u8], amount: i64, id: &[u8]) -> Result<(), EventError> {
        self.push_call(&key, amount, id)
    }

    /// Like [`ReserveBatch::push`], for keys that may be [`Linked`].
    ///
    /// # Errors
    /// As for [`ReserveBatch::push`], or the keys cannot be linked.
    pub fn push_call(&mut self, keys: &impl CallKeys, amount: i64, id: &[u8]) -> Result<(), EventError> {
        if amount <= 0 {
            return Err(EventError::AmountNotPositive(amount));
        }
        self.events.push_call(keys, amount, id)
    }

    /// Number of reservations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Whether there are no reservations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// The options of all its reservations.
    #[must_use]
    pub fn options(&self) -> ReserveOptions {
        self.options
    }
}

/// For [`Op::Increment`](super::core::Op::Increment), which has to ask for the new counts. Read the reply with
/// [`ReserveOptions::outcome`].
impl From<ReserveBatch> for Batch {
    fn from(batch: ReserveBatch) -> Batch {
        batch.events.into()
    }
}

impl Default for ReleaseBatch {
    fn default() -> ReleaseBatch {
        ReleaseBatch::in_buffers(BatchBuffers::default())
    }
}

impl ReleaseBatch {
    /// An empty batch.
    #[must_use]
    pub fn new() -> ReleaseBatch {
        ReleaseBatch::default()
    }

    /// Like [`ReleaseBatch::new`], but reuses the memory of an earlier batch.
    #[doc(hidden)]
    #[must_use]
    pub fn in_buffers(buffers: BatchBuffers) -> ReleaseBatch {
        let batch = buffers.into_events(Update::Add, None, TimePrecision::default());
        ReleaseBatch(batch.with_action(EventAction::Release))
    }

    /// Adds a release.
    ///
    /// # Errors
    /// The key or the id breaks a limit, or the batch is full. The batch is unchanged.
    pub fn push(&mut self, key: &[u8], id: &[u8]) -> Result<(), EventError> {
        self.push_call(&key, id)
    }

    /// Like [`ReleaseBatch::push`], for keys that may be [`Linked`].
    ///
    /// # Errors
    /// As for [`ReleaseBatch::push`], or the keys cannot be linked.
    pub fn push_call(&mut self, keys: &impl CallKeys, id: &[u8]) -> Result<(), EventError> {
        check_id(id)?;
        self.0.push_call(keys.call_keys(), 0, id)
    }

    /// The batch that releases a key's hold by its handle, and all holds that are linked with it. Read the reply with
    /// [`ReleaseBatch::outcome`].
    ///
    /// # Errors
    /// The key breaks a limit.
    pub fn of_handle(key: &[u8], handle: HoldHandle) -> Result<Batch, ClientError> {
        let mut batch = ReleaseBatch::new().0.with_action(EventAction::ReleaseHandle);
        batch.push_event(key, 0, &handle.0)?;
        Ok(batch)
    }

    /// Number of releases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no releases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the release at a position of a batch has ended a hold.
    ///
    /// # Errors
    /// The shard has refused its part of the batch.
    pub fn outcome(reply: &IncrementReply, position: usize) -> Result<bool, ClientError> {
        match reply.outcome(position) {
            _ if position >= reply.values.len() => Err(unexpected_reply()),
            ErrorCode::Ok => Ok(true),
            ErrorCode::NoKey => Ok(false),
            code => Err(ClientError::from_code(code, code.advice().to_owned(), 1)),
        }
    }

    /// Whether the call whose keys are at these positions has ended a hold on any of them.
    ///
    /// # Errors
    /// As for [`ReleaseBatch::outcome`].
    pub fn call_outcome(reply: &IncrementReply, mut call: Range<usize>) -> Result<bool, ClientError> {
        call.try_fold(false, |has_ended, position| Ok(ReleaseBatch::outcome(reply, position)? || has_ended))
    }

    pub(super) fn outcomes(calls: &Calls, reply: &IncrementReply) -> Vec<Result<bool, ClientError>> {
        calls.iter().map(|call| ReleaseBatch::call_outcome(reply, call)).collect()
    }

    /// The result of a batch with one call.
    pub(super) fn only_outcome(reply: &IncrementReply) -> Result<bool, ClientError> {
        ReleaseBatch::call_outcome(reply, 0..reply.len())
    }

    pub(super) fn single(keys: &impl CallKeys, id: &[u8]) -> Result<Batch, ClientError> {
        let mut batch = ReleaseBatch::new();
        batch.push_call(keys, id)?;
        Ok(batch.into())
    }
}

/// For [`Op::Increment`](super::core::Op::Increment), which has to ask for the new counts. Read the reply with
/// [`ReleaseBatch::outcome`].
impl From<ReleaseBatch> for Batch {
    fn from(batch: ReleaseBatch) -> Batch {
        batch.0
    }
}

impl LookupBatch {
    /// An empty batch.
    #[must_use]
    pub fn new() -> LookupBatch {
        LookupBatch::default()
    }

    /// Adds a key, and optionally one of its event ids.
    ///
    /// # Errors
    /// The key or the id breaks a limit, or the batch is full. The batch is unchanged.
    pub fn push(&mut self, key: &[u8], id: Option<&[u8]>) -> Result<(), EventError> {
        id.map(check_id).transpose()?;
        let id = id.unwrap_or_default();
        check_key_beside(&self.keys, key, self.ids.size_bytes() + id.len())?;
        self.keys.push(key);
        self.ids.push(id);
        Ok(())
    }

    /// Number of lookups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no lookups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys.
    #[must_use]
    pub fn keys(&self) -> &PackedKeys {
        &self.keys
    }

    /// The id of each key. It is empty for a key without one.
    #[must_use]
    pub fn ids(&self) -> &PackedKeys {
        &self.ids
    }

    pub(super) fn single(key: &[u8], id: Option<&[u8]>) -> Result<LookupBatch, ClientError> {
        let mut batch = LookupBatch::new();
        batch.push(key, id)?;
        Ok(batch)
    }
}

impl Lookup {
    /// The result at a position of an [`Op::Lookup`](super::core::Op::Lookup).
    ///
    /// # Errors
    /// The reply has no such lookup.
    pub fn of(reply: &GetReply, position: usize) -> Result<Lookup, ClientError> {
        let (&count, (held, state)) =
            reply.counts.get(position).zip(reply.lookup(position)).ok_or_else(unexpected_reply)?;
        let limit = reply.extra().limits.get(position).copied().filter(|limit| *limit != i64::MAX);
        Ok(Lookup { count, held, state, limit })
    }

    pub(super) fn all_of(reply: &GetReply) -> Result<Vec<Lookup>, ClientError> {
        (0..reply.counts.len()).map(|position| Lookup::of(reply, position)).collect()
    }
}
