//! A batch: increments that are sent in one request.

use super::{Calls, EventError};
use dkc_types::error::ErrorCode;
use dkc_types::event_time::TimePrecision;
use dkc_types::ids::UnixMillis;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    BATCH_KEYS_MAX, FLATBUFFER_TABLE_OVERHEAD_BYTES, KEY_BYTES_MAX, OPERATION_CASES_MAX, OPERATIONS_BYTES_MAX,
    REQUEST_BYTES_MAX,
};
use dkc_types::metering::check_linked;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operation, Operations};
use dkc_types::reservation::EventAction;
use dkc_types::throttle::Throttle;
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_wire::client::EventIds;
use thiserror::Error;

/// Increments that fit in one request, or keys to delete. To avoid allocations, [`clear`](Batch::clear) a batch and
/// fill it again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    update: Update,
    keys: PackedKeys,
    deltas: Vec<i64>,
    /// Once a conditional operation was added: all of the batch as operations.
    operations: Option<Box<Operations>>,
    /// Only in a batch from an [`EventBatch`](super::EventBatch).
    events: Option<Box<Events>>,
    ignores_limits: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Events {
    ids: PackedKeys,
    /// As in [`EventIds::links`].
    links: Vec<u8>,
    ttl_seconds: Option<u32>,
    precision: TimePrecision,
    action: EventAction,
}

/// The memory of a [`Batch`] without its contents, for a new batch of any kind.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct BatchBuffers {
    keys: PackedKeys,
    deltas: Vec<i64>,
    events: Option<Box<Events>>,
}

impl From<Batch> for BatchBuffers {
    fn from(mut batch: Batch) -> BatchBuffers {
        let mut events = batch.events.take();
        if let Some(events) = &mut events {
            events.ids.clear();
            events.links.clear();
        }
        batch.clear();
        BatchBuffers { keys: batch.keys, deltas: batch.deltas, events }
    }
}

impl BatchBuffers {
    /// Like [`Batch::of`], but reuses these buffers.
    #[must_use]
    pub fn into_batch(self, update: Update) -> Batch {
        Batch { update, keys: self.keys, deltas: self.deltas, operations: None, events: None, ignores_limits: false }
    }

    /// An empty batch for [`Batch::push_event`].
    #[doc(hidden)]
    pub fn into_events(mut self, update: Update, ttl_seconds: Option<u32>, precision: TimePrecision) -> Batch {
        let mut events = self.events.take().unwrap_or_default();
        events.ttl_seconds = ttl_seconds;
        events.precision = precision;
        events.action = EventAction::Count;
        Batch { events: Some(events), ..self.into_batch(update) }
    }

    /// How many bytes of keys, ids and deltas fit without an allocation.
    #[must_use]
    pub fn capacity_bytes(&self) -> usize {
        let of_keys = |keys: &PackedKeys| keys.bytes.capacity() + keys.ends.capacity() * size_of::<u32>();
        let of_ids = self.events.as_ref().map_or(0, |events| of_keys(&events.ids));
        of_keys(&self.keys) + self.deltas.capacity() * size_of::<i64>() + of_ids
    }
}

/// Why an increment was not added to a [`Batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The request would become too large: send the batch, clear it, and then add the increment.
    #[error("the batch is full")]
    Full,
    /// A key has at least one byte.
    #[error("the key is empty")]
    KeyEmpty,
    /// A key has at most [`KEY_BYTES_MAX`] bytes.
    #[error("the key has {0} bytes, at most {KEY_BYTES_MAX} are allowed")]
    KeyTooLong(usize),
}

impl From<BatchError> for super::ClientError {
    fn from(error: BatchError) -> Self {
        super::ClientError::Refused { code: ErrorCode::TooLarge, text: error.to_string() }
    }
}

impl Batch {
    /// An empty batch.
    #[must_use]
    pub fn new() -> Batch {
        Batch::default()
    }

    /// An empty batch that does something else to its keys than to add the deltas. Such a request has to ask for new
    /// counts (`want_values`). Only [`Update::AddWithin`] [`Bounds::NONE`] can track its input: it
    /// restores counts even if the namespace does not allow them.
    #[must_use]
    pub fn of(update: Update) -> Batch {
        Batch { update, ..Batch::default() }
    }

    /// Sets whether its additions and operations ignore the limits of a metered namespace and its bounds, as an import
    /// does. That needs the `count` permission.
    #[must_use]
    pub fn ignoring_limits(self, ignores_limits: bool) -> Batch {
        Batch { ignores_limits, ..self }
    }

    /// As set by [`Batch::ignoring_limits`].
    #[must_use]
    pub fn ignores_limits(&self) -> bool {
        self.ignores_limits
    }

    /// Returns the batch, and leaves an empty one that does the same to its keys.
    #[must_use]
    pub fn take(&mut self) -> Batch {
        let empty = Batch::of(self.update).ignoring_limits(self.ignores_limits);
        std::mem::replace(self, empty)
    }

    /// Makes room for this many further keys, which have `key_bytes` in all.
    pub fn reserve(&mut self, keys: usize, key_bytes: usize) {
        self.keys.bytes.reserve(key_bytes.min(REQUEST_BYTES_MAX));
        self.keys.ends.reserve(keys.min(BATCH_KEYS_MAX));
        self.deltas.reserve(keys.min(BATCH_KEYS_MAX));
    }

    /// What is done to each key.
    #[must_use]
    pub fn update(&self) -> Update {
        self.update
    }

    /// Adds an increment. To delete a key, add it with a delta of 0.
    ///
    /// # Errors
    /// The key breaks a limit, or the batch is full. The batch is unchanged.
    #[inline]
    pub fn push(&mut self, key: &[u8], delta: i64) -> Result<(), BatchError> {
        if self.operations.is_some() {
            return self.push_any(key, delta, Operation::Cases(&[addition(delta)]));
        }
        check_key(&self.keys, key)?;
        self.keys.push(key);
        self.deltas.push(delta);
        Ok(())
    }

    /// Sets what a batch of events does with its ids.
    #[doc(hidden)]
    pub fn with_action(mut self, action: EventAction) -> Batch {
        self.events.iter_mut().for_each(|events| events.action = action);
        self
    }

    /// Adds an increment with an id, whose length was checked.
    #[doc(hidden)]
    pub fn push_event(&mut self, key: &[u8], delta: i64, id: &[u8]) -> Result<(), BatchError> {
        self.push_key_of_call(key, delta, id, false)
    }

    /// Like [`Batch::push_event`]. If the key `is_linked`, it joins the call of the key before it.
    #[inline]
    fn push_key_of_call(&mut self, key: &[u8], delta: i64, id: &[u8], is_linked: bool) -> Result<(), BatchError> {
        let Events { ids, links, .. } = self.events.as_deref_mut().expect("the batch is from `into_events`");
        // From its first link on, a batch has one more byte per key.
        let link_bytes = if is_linked || !links.is_empty() { self.deltas.len() + 1 } else { 0 };
        check_key_beside(&self.keys, key, ids.size_bytes() + id.len() + size_of::<u32>() + link_bytes)?;
        ids.push(id);
        if link_bytes > 0 {
            links.resize(self.deltas.len(), 0);
            links.push(is_linked.into());
        }
        self.keys.push(key);
        self.deltas.push(delta);
        Ok(())
    }

    /// Like [`Batch::push_event`], for all keys of a call, or none.
    #[inline]
    pub(crate) fn push_call<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]> + Clone,
        delta: i64,
        id: &[u8],
    ) -> Result<(), EventError> {
        let mut rest = keys.clone();
        if let (Some(key), None) = (rest.next(), rest.next()) {
            return Ok(self.push_event(key, delta, id)?);
        }
        check_linked(keys.clone())?;
        let first = self.len();
        let pushed = keys.enumerate().try_for_each(|(nth, key)| self.push_key_of_call(key, delta, id, nth > 0));
        if pushed.is_err() && self.len() > first {
            self.remove_call(first);
        }
        Ok(pushed?)
    }

    /// Removes the last call, which begins at the position `first`.
    #[cold]
    fn remove_call(&mut self, first: usize) {
        let Events { ids, links, .. } = self.events.as_deref_mut().expect("the batch is from `into_events`");
        for column in [ids, &mut self.keys] {
            column.ends.truncate(first);
            column.bytes.truncate(column.ends.last().map_or(0, |end| *end as usize));
        }
        links.truncate(first);
        if !links.contains(&1) {
            links.clear();
        }
        self.deltas.truncate(first);
    }

    /// Which of its keys form a call. Without links, each key is one.
    #[must_use]
    pub fn calls(&self) -> Calls {
        Calls { links: self.events.as_ref().map(|events| events.links.clone()).unwrap_or_default(), keys: self.len() }
    }

    /// Adds a row of an export. If it creates its key, the key gets the deadline. If the deadline has passed by the
    /// cluster's clock, the row adds nothing.
    ///
    /// # Errors
    /// As for [`Batch::push`].
    ///
    /// # Panics
    /// As for [`Batch::push_operation`].
    pub fn push_expiring(&mut self, key: &[u8], delta: i64, deadline: UnixMillis) -> Result<(), BatchError> {
        let add = Case { until: Some(deadline), ..addition(delta) };
        let create = Case { guard: Guard::Missing, deadline: DeadlineEffect::At(deadline), ..add };
        self.push_any(key, delta, Operation::Cases(&[create, add]))
    }

    /// Adds a conditional operation. The batch's reply then has
    /// [`operations`](dkc_wire::client::IncrementReply::operations) instead of new counts. The bounds of the
    /// namespace apply, unless the batch is of [`Update::AddWithin`] [`Bounds::NONE`]. [`Update::AddInheriting`] lifts
    /// the namespace's bound on one side, where the cases must check their own.
    ///
    /// # Errors
    /// As for [`Batch::push`].
    ///
    /// # Panics
    /// If there are more than [`OPERATION_CASES_MAX`] cases, or the batch has bounds or deletes.
    pub fn push_operation(&mut self, key: &[u8], cases: &[Case]) -> Result<(), BatchError> {
        self.push_any(key, 0, Operation::Cases(cases))
    }

    /// Adds a throttle. It is an operation, and [`Throttle::decision`] reads its outcome. The batch is then not
    /// retried while memory or a disk is full.
    ///
    /// # Errors
    /// As for [`Batch::push`].
    ///
    /// # Panics
    /// If the batch has bounds or deletes.
    pub fn push_throttle(&mut self, key: &[u8], throttle: Throttle) -> Result<(), BatchError> {
        self.push_any(key, 0, Operation::Throttle(throttle))
    }

    #[cold]
    fn push_any(&mut self, key: &[u8], delta: i64, operation: Operation<'_>) -> Result<(), BatchError> {
        let cases = operation.encoded_cases();
        assert!(cases <= OPERATION_CASES_MAX, "an operation has at most {OPERATION_CASES_MAX} cases");
        assert!(
            matches!(
                self.update,
                Update::Add
                    | Update::AddWithin(Bounds::NONE)
                    | Update::AddInheriting(OwnBound::Minimum(_) | OwnBound::Maximum(_))
            ),
            "operations have their own bounds"
        );
        check_key(&self.keys, key)?;

        // The first operation converts the earlier increments, which then count with their size as operations.
        let converted = self.keys.bytes.len() + self.len() * Operations::bytes_of(0, 1);
        let bytes = self.operations().map_or(converted, Operations::bytes);
        if bytes + Operations::bytes_of(key.len(), cases) > OPERATIONS_BYTES_MAX {
            return Err(BatchError::Full);
        }

        let operations = self.operations.get_or_insert_with(|| {
            let mut earlier = Box::<Operations>::default();
            self.keys.iter().zip(&self.deltas).for_each(|(key, delta)| earlier.push(key, &[addition(*delta)]));
            earlier
        });
        operations.push_any(key, operation);
        self.keys.push(key);
        self.deltas.push(delta);
        Ok(())
    }

    /// The batch as conditional operations, if it has any.
    #[must_use]
    pub fn operations(&self) -> Option<&Operations> {
        self.operations.as_deref()
    }

    /// The ids, if the increments are events.
    #[must_use]
    pub fn event_ids(&self) -> Option<&PackedKeys> {
        self.events().map(|events| events.ids)
    }

    /// Whether it has reservations or releases.
    pub(super) fn changes_holds(&self) -> bool {
        self.events.as_ref().is_some_and(|events| !events.action.counts())
    }

    /// The ids with their options.
    pub(super) fn events(&self) -> Option<EventIds<'_>> {
        let &Events { ref ids, ref links, ttl_seconds, precision, action } = self.events.as_deref()?;
        Some(EventIds { ids, ttl_seconds, precision, times: &[], action, links })
    }

    /// Number of increments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.deltas.len()
    }

    /// Whether there are no increments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.deltas.is_empty()
    }

    /// Removes all increments and keeps the memory.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.deltas.clear();
        self.operations = None;
        self.events = None;
    }

    /// The keys, one for each increment.
    #[must_use]
    pub fn keys(&self) -> &PackedKeys {
        &self.keys
    }

    /// The keys without their deltas, for a read.
    #[must_use]
    pub fn into_keys(self) -> PackedKeys {
        self.keys
    }

    /// Adds to the delta of an increment, unless the sum overflows. Returns whether it did.
    pub(super) fn add(&mut self, index: usize, delta: i64) -> bool {
        let sum = self.deltas[index].checked_add(delta);
        self.deltas[index] = sum.unwrap_or(self.deltas[index]);
        sum.is_some()
    }

    /// The deltas, one for each key.
    #[must_use]
    pub fn deltas(&self) -> &[i64] {
        &self.deltas
    }
}

/// The case that does what a plain increment does.
fn addition(delta: i64) -> Case {
    Case::new(Guard::Always, CountEffect::Add(delta), DeadlineEffect::Keep)
}

/// Checks the length of a key, and that a request with `keys` and their deltas has room for it.
#[inline]
pub(super) fn check_key(keys: &PackedKeys, key: &[u8]) -> Result<(), BatchError> {
    check_key_beside(keys, key, 0)
}

/// The same for a request whose other columns have `other_bytes`.
#[inline]
pub(super) fn check_key_beside(keys: &PackedKeys, key: &[u8], other_bytes: usize) -> Result<(), BatchError> {
    /// Bytes for each key beside its own: where it ends, and its delta.
    const COLUMN_BYTES: usize = size_of::<u32>() + size_of::<i64>();
    match key.len() {
        0 => return Err(BatchError::KeyEmpty),
        1..=KEY_BYTES_MAX => {}
        length => return Err(BatchError::KeyTooLong(length)),
    }
    let count = keys.len() + 1;
    let bytes = keys.bytes.len() + key.len() + count * COLUMN_BYTES + other_bytes + FLATBUFFER_TABLE_OVERHEAD_BYTES;
    if count > BATCH_KEYS_MAX || bytes > REQUEST_BYTES_MAX { Err(BatchError::Full) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use crate::batch::*;
    use dkc_wire::client::{Encoder, decode_request};
    use dkc_wire::frame::Frame;

    /// Fills a batch with keys of one length, encodes and decodes it, and returns how many fitted.
    fn fill(key_bytes: usize) -> usize {
        let mut batch = Batch::new();
        while batch.push(&vec![b'k'; key_bytes], -1).is_ok() {}
        assert_eq!(batch.push(&vec![b'k'; key_bytes], -1), Err(BatchError::Full));
        let mut out = Vec::new();
        Encoder::new().increment(&mut out, 1, batch.keys(), batch.deltas(), true, None);
        let Frame { kind, payload, .. } = Frame::parse(&out, REQUEST_BYTES_MAX).expect("allowed").expect("whole");
        assert!(decode_request(kind, payload).is_ok());
        batch.len()
    }

    #[test]
    fn a_full_batch_is_a_request_that_servers_accept() {
        assert_eq!(fill(1), BATCH_KEYS_MAX);
        assert!(fill(KEY_BYTES_MAX) > 1_000);
        fill(53);
    }

    #[test]
    fn reused_buffers_have_nothing_of_their_last_batch() {
        let used = || {
            let mut events =
                BatchBuffers::default().into_events(Update::AddWithin(Bounds::NONE), Some(60), TimePrecision::Day);
            events.push_event(b"key", 7, b"id").expect("it fits");
            let mut operations = Batch::new();
            operations.push_operation(b"key", &[addition(7)]).expect("it fits");
            [events, operations].map(BatchBuffers::from)
        };
        for buffers in used() {
            assert!(buffers.capacity_bytes() > 0);
            assert_eq!(buffers.into_batch(Update::Delete), Batch::of(Update::Delete));
        }
        for buffers in used() {
            let events = |buffers: BatchBuffers| buffers.into_events(Update::Add, Some(5), TimePrecision::Second);
            assert_eq!(events(buffers), events(BatchBuffers::default()));
        }
    }

    #[test]
    fn keys_beyond_the_limits_are_refused_and_change_nothing() {
        let mut batch = Batch::new();
        assert_eq!(batch.push(b"", 1), Err(BatchError::KeyEmpty));
        assert_eq!(batch.push(&[0; 1_025], 1), Err(BatchError::KeyTooLong(1_025)));
        assert!(batch.is_empty());
        assert_eq!(batch.push(&[0; 1_024], 1), Ok(()));
        batch.clear();
        assert_eq!(batch, Batch::new());
    }
}
