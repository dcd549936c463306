//! *Events* are increments that the application names. An event is applied only once, whichever process sends it again
//! within the TTL of its id.

#[cfg(test)]
mod tests;

use super::batch::{Batch, BatchBuffers, BatchError};
use super::{BoundedCount, ClientError, IncrementOptions, Limit, unexpected_reply, whole_seconds};
use super::{CallKeys, Calls};
use dkc_types::error::ErrorCode;
use dkc_types::event_time::TimePrecision;
use dkc_types::limits::EVENT_ID_BYTES_MAX;
use dkc_types::metering::LinkError;
use dkc_types::reservation::EventAction;
use dkc_wire::client::{CallVerdict, IncrementReply};
use std::ops::Range;
use std::time::Duration;
use thiserror::Error;

/// The options of events. A bound that is not set is the namespace's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventOptions {
    bounds: IncrementOptions,
    id_ttl: Option<Duration>,
    precision: TimePrecision,
    settles: bool,
}

/// The result of an event, which may have linked keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventOutcome {
    /// Whether the event was counted or refused when it first arrived, and the current count.
    pub count: BoundedCount,
    /// False for a duplicate. In a linked call, this is about the key that names the group.
    pub is_new: bool,
    /// What has refused a new event.
    pub limit: Option<Limit>,
    /// The sum of the key's holds afterwards.
    pub held: i64,
    /// Which of the call's keys the count, the limit and the held amount belong to: the one that has no room, or else
    /// the first, which is 0.
    pub key_index: usize,
}

/// Events of one period that fit in one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    options: EventOptions,
    batch: Batch,
}

/// Why an event was not added to an [`EventBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EventError {
    /// The batch is full, or the key breaks a limit.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// An id has at least one byte.
    #[error("the event id is empty")]
    IdEmpty,
    /// An id has at most [`EVENT_ID_BYTES_MAX`] bytes.
    #[error("the event id has {0} bytes, at most {EVENT_ID_BYTES_MAX} are allowed")]
    IdTooLong(usize),
    /// A reservation holds at least 1.
    #[error("the amount to reserve must be positive, not {0}")]
    AmountNotPositive(i64),
    /// A settle counts at least 0.
    #[error("the amount to settle must be at least 0, not {0}")]
    AmountNegative(i64),
    /// The keys of a call cannot be linked.
    #[error(transparent)]
    Link(#[from] LinkError),
}

impl From<EventError> for ClientError {
    fn from(error: EventError) -> Self {
        let code = match error {
            EventError::AmountNotPositive(_) | EventError::AmountNegative(_) | EventError::Link(_) => {
                ErrorCode::Malformed
            }
            EventError::Batch(_) | EventError::IdEmpty | EventError::IdTooLong(_) => ErrorCode::TooLarge,
        };
        ClientError::Refused { code, text: error.to_string() }
    }
}

impl EventOptions {
    /// Overrides the namespace's minimum.
    #[must_use]
    pub fn minimum(self, minimum: impl Into<Option<i64>>) -> EventOptions {
        EventOptions { bounds: self.bounds.minimum(minimum), ..self }
    }

    /// Overrides the namespace's maximum.
    #[must_use]
    pub fn maximum(self, maximum: impl Into<Option<i64>>) -> EventOptions {
        EventOptions { bounds: self.bounds.maximum(maximum), ..self }
    }

    /// Lifts all bounds, also those of the namespace. The events then *settle* holds: the work is done, so it counts.
    /// Their amounts must not be negative.
    #[must_use]
    pub fn settling(self) -> EventOptions {
        EventOptions { settles: true, ..self.minimum(i64::MIN).maximum(i64::MAX) }
    }

    /// Overrides the namespace's id TTL: how long new ids are kept at least. It is rounded up to seconds. The limit is
    /// 35 days, or the namespace's retention if that is longer.
    #[must_use]
    pub fn id_ttl(self, ttl: impl Into<Option<Duration>>) -> EventOptions {
        EventOptions { id_ttl: ttl.into(), ..self }
    }

    /// Says how exact the selected time is. By default, the first second of a day or a period stands for all of it.
    #[must_use]
    pub fn precision(self, precision: TimePrecision) -> EventOptions {
        EventOptions { precision, ..self }
    }

    /// The result of the event at a position of a batch with these options.
    ///
    /// # Errors
    /// [`ErrorCode::OtherContent`]: the id was already used with a different delta. [`ErrorCode::TooOld`]: the event is
    /// older than its TTL, and may have been counted. [`ErrorCode::PeriodClosed`]: the event is new, and its period is
    /// closed. [`ErrorCode::OmitsGroup`] and [`ErrorCode::OmitsHeldKey`]: a key is missing from its call. Otherwise the
    /// count would overflow, or the shard has refused its part of the batch.
    pub fn outcome(self, reply: &IncrementReply, position: usize) -> Result<EventOutcome, ClientError> {
        self.call_outcome(reply, position..position + 1)
    }

    /// Like [`EventOptions::outcome`], for the call whose keys are at these positions (see [`Batch::calls`]).
    ///
    /// # Errors
    /// As for [`EventOptions::outcome`].
    #[inline]
    pub fn call_outcome(self, reply: &IncrementReply, call: Range<usize>) -> Result<EventOutcome, ClientError> {
        let CallVerdict { code, position, limit } = reply.verdict(&call, self.bounds.update());
        let count = *reply.values.get(position).ok_or_else(unexpected_reply)?;
        let (count, is_new) = match code {
            ErrorCode::Ok => (BoundedCount::Applied(count), true),
            ErrorCode::Duplicate => (BoundedCount::Applied(count), false),
            ErrorCode::OutOfBounds => (BoundedCount::OutOfBounds(count), true),
            ErrorCode::RefusedBefore => (BoundedCount::OutOfBounds(count), false),
            code @ ErrorCode::OtherDelta => {
                return Err(ClientError::Refused { code: ErrorCode::OtherContent, text: code.advice().to_owned() });
            }
            code => return Err(ClientError::from_code(code, code.advice().to_owned(), 1)),
        };
        Ok(EventOutcome { count, is_new, limit, held: reply.held(position), key_index: position - call.start })
    }

    pub(super) fn outcomes(self, calls: &Calls, reply: &IncrementReply) -> Vec<Result<EventOutcome, ClientError>> {
        calls.iter().map(|call| self.call_outcome(reply, call)).collect()
    }

    /// The result of a batch with one call.
    pub(super) fn only_outcome(self, reply: &IncrementReply) -> Result<EventOutcome, ClientError> {
        self.call_outcome(reply, 0..reply.values.len())
    }

    pub(super) fn single(self, keys: &impl CallKeys, delta: i64, id: &[u8]) -> Result<Batch, ClientError> {
        let mut events = EventBatch::new(self)?;
        events.push_call(keys, delta, id)?;
        Ok(events.into())
    }
}

impl Batch {
    /// A *correction* adds any amount to the keys of a call, once per id. It ignores bounds and limits, and works in
    /// closed periods. Read the reply with [`EventOptions::call_outcome`].
    ///
    /// # Errors
    /// A key or the id breaks a limit, or the keys cannot be linked.
    pub fn correction(keys: &impl CallKeys, amount: i64, id: &[u8]) -> Result<Batch, ClientError> {
        let mut events = EventBatch::of_action(EventAction::Correct, EventOptions::default(), BatchBuffers::default())?;
        events.push_call(keys, amount, id)?;
        Ok(events.into())
    }
}

impl EventBatch {
    /// An empty batch.
    ///
    /// # Errors
    /// The TTL is 0, or the minimum is above the maximum.
    pub fn new(options: EventOptions) -> Result<EventBatch, ClientError> {
        EventBatch::in_buffers(options, BatchBuffers::default())
    }

    /// Like [`EventBatch::new`], in the memory of an earlier batch.
    ///
    /// # Errors
    /// As for [`EventBatch::new`].
    #[doc(hidden)]
    pub fn in_buffers(options: EventOptions, buffers: BatchBuffers) -> Result<EventBatch, ClientError> {
        EventBatch::of_action(EventAction::Count, options, buffers)
    }

    pub(super) fn of_action(
        action: EventAction,
        options: EventOptions,
        buffers: BatchBuffers,
    ) -> Result<EventBatch, ClientError> {
        let seconds = options.id_ttl.map(whole_seconds);
        if seconds == Some(0) {
            let text = "the TTL of an event id is at least 1 second".to_owned();
            return Err(ClientError::Refused { code: ErrorCode::TooLarge, text });
        }
        let update = options.bounds.empty_batch(std::iter::empty())?.update();
        Ok(EventBatch { options, batch: buffers.into_events(update, seconds, options.precision).with_action(action) })
    }

    /// Adds an event. An id belongs to its key: one id on two keys counts in both.
    ///
    /// # Errors
    /// The key or the id breaks a limit, or the batch is full. The batch is unchanged.
    pub fn push(&mut self, key: &[u8], delta: i64, id: &[u8]) -> Result<(), EventError> {
        self.push_call(&key, delta, id)
    }

    /// Like [`EventBatch::push`], for keys that may be [`Linked`](super::Linked).
    ///
    /// # Errors
    /// As for [`EventBatch::push`], or the keys cannot be linked.
    pub fn push_call(&mut self, keys: &impl CallKeys, delta: i64, id: &[u8]) -> Result<(), EventError> {
        if self.options.settles && delta < 0 {
            return Err(EventError::AmountNegative(delta));
        }
        check_id(id)?;
        self.batch.push_call(keys.call_keys(), delta, id)
    }

    /// Number of events, with one for each linked key.
    #[must_use]
    pub fn len(&self) -> usize {
        self.batch.len()
    }

    /// Whether there are no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// The options of all its events.
    #[must_use]
    pub fn options(&self) -> EventOptions {
        self.options
    }
}

pub(super) fn check_id(id: &[u8]) -> Result<(), EventError> {
    match id.len() {
        0 => Err(EventError::IdEmpty),
        1..=EVENT_ID_BYTES_MAX => Ok(()),
        length => Err(EventError::IdTooLong(length)),
    }
}

/// For [`Op::Increment`](super::core::Op::Increment), which has to ask for the new counts. Read the reply with
/// [`EventOptions::outcome`].
impl From<EventBatch> for Batch {
    fn from(events: EventBatch) -> Batch {
        events.batch
    }
}
