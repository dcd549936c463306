//! The requests whose keys have event ids: events, holds, corrections and lookups.

use super::{At, Columns, Parameters, Request};
use crate::abi::{EVENT_OVERHEAD_BYTES, MAXIMUM, MINIMUM};
use crate::outcome::{Failure, Kind};
use dkc::client::batch::Batch;
use dkc::client::core::Op;
use dkc::client::{
    CallKeys, Calls, EventBatch, EventError, EventOptions, LookupBatch, ReleaseBatch, ReserveBatch, ReserveOptions,
    TimePrecision,
};
use dkc::types::update::Bounds;
use std::time::Duration;
use std::{iter, mem};

/// The calls of a batch. Each has a key, a delta and an id.
pub(crate) struct Events<'a> {
    pub(crate) columns: Columns<'a>,
    pub(crate) ids: Columns<'a>,
    pub(crate) id_ttl: Option<Duration>,
    /// The linked keys of each call. Empty if no call has any.
    pub(crate) also: Vec<Vec<&'a [u8]>>,
}

/// A key with its linked keys.
struct Call<'a>(&'a [u8], &'a [&'a [u8]]);

impl CallKeys for Call<'_> {
    fn call_keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        iter::once(self.0).chain(self.1.iter().copied())
    }
}

impl Events<'_> {
    fn call<'a>(&'a self, position: usize, key: &'a [u8]) -> Call<'a> {
        Call(key, self.also.get(position).map_or(&[], Vec::as_slice))
    }

    /// Passes each call to `push`, with its delta and its id. Returns the bytes of the ids of all keys.
    fn push_calls(
        &self,
        mut push: impl FnMut(&Call<'_>, i64, &[u8]) -> Result<(), EventError>,
    ) -> Result<usize, Failure> {
        let Events { columns, ids, .. } = self;
        let mut id_bytes = 0;
        for (position, (key, id)) in columns.keys().zip(ids.keys()).enumerate() {
            let call = self.call(position, key);
            push(&call, columns.delta(position), id).map_err(|error| columns.refusal(position, error))?;
            id_bytes += (1 + call.1.len()) * id.len();
        }
        Ok(id_bytes)
    }
}

impl<'a> Parameters<'a> {
    pub(crate) fn increment_once(self, events: &Events<'_>) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM, false)?;
        let Bounds { minimum, maximum } = self.bounds()?;
        let options = EventOptions::default()
            .minimum(self.has(MINIMUM).then_some(minimum))
            .maximum(self.has(MAXIMUM).then_some(maximum));
        self.count(events, options)
    }

    pub(crate) fn settle(self, events: &Events<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        self.count(events, EventOptions::default().settling())
    }

    pub(crate) fn reserve(mut self, events: &Events<'_>) -> Result<Request<'a>, Failure> {
        self.allow(MAXIMUM, true)?;
        let options = ReserveOptions::new(self.ttl.ok_or_else(|| Failure::usage("a hold needs a TTL"))?)
            .maximum(self.has(MAXIMUM).then_some(self.maximum))
            .precision(self.precision())
            .id_ttl(events.id_ttl);

        let mut batch = ReserveBatch::in_buffers(options, mem::take(&mut self.buffers))?;
        let id_bytes = events.push_calls(|keys, amount, id| batch.push_call(keys, amount, id))?;
        Ok(self.write_with_ids(batch.into(), id_bytes, |calls| Kind::Reserving { options, calls }))
    }

    pub(crate) fn release(mut self, events: &Events<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let mut batch = ReleaseBatch::in_buffers(mem::take(&mut self.buffers));
        let id_bytes = events.push_calls(|keys, _, id| batch.push_call(keys, id))?;
        Ok(self.write_with_ids(batch.into(), id_bytes, |calls| Kind::Releasing { calls }))
    }

    pub(crate) fn release_handle(self, key: &[u8], handle: Option<&str>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let handle = handle.unwrap_or_default().parse().map_err(|error| Failure::usage(format!("{error}")))?;
        Ok(self.write_with_ids(ReleaseBatch::of_handle(key, handle)?, 0, |calls| Kind::Releasing { calls }))
    }

    pub(crate) fn correct(self, events: &Events<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let Events { columns, ids, id_ttl, .. } = events;
        let (Some(&[amount]), None) = (columns.deltas, id_ttl) else {
            return Err(Failure::usage("a correction has one key and one amount, and its id has no TTL"));
        };
        let batch =
            Batch::correction(&events.call(0, columns.keys), amount, ids.keys).map_err(Failure::of_arguments)?;
        let id_bytes = batch.len() * ids.keys.len();
        Ok(self.write_with_ids(batch, id_bytes, |calls| Kind::Events { options: EventOptions::default(), calls }))
    }

    /// An empty id stands for none.
    pub(crate) fn lookup(self, columns: &Columns<'_>, ids: Option<&Columns<'_>>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let mut batch = LookupBatch::new();
        let ids = ids.into_iter().flat_map(Columns::keys).chain(iter::repeat(&[][..]));
        for (position, (key, id)) in columns.keys().zip(ids).enumerate() {
            batch.push(key, (!id.is_empty()).then_some(id)).map_err(|error| columns.refusal(position, error))?;
        }
        let bytes = batch.keys().size_bytes() + batch.ids().size_bytes();
        Ok(self.request(Op::Lookup(batch), Kind::Lookup, bytes))
    }

    fn count(mut self, events: &Events<'_>, options: EventOptions) -> Result<Request<'a>, Failure> {
        let options = options.id_ttl(events.id_ttl).precision(self.precision());
        let mut batch = EventBatch::in_buffers(options, mem::take(&mut self.buffers))?;
        let id_bytes = events.push_calls(|keys, delta, id| batch.push_call(keys, delta, id))?;
        Ok(self.write_with_ids(batch.into(), id_bytes, |calls| Kind::Events { options, calls }))
    }

    fn precision(&self) -> TimePrecision {
        if matches!(self.at, Some(At::Date(_))) { TimePrecision::Day } else { TimePrecision::Inferred }
    }

    fn write_with_ids(&self, batch: Batch, id_bytes: usize, kind: impl FnOnce(Calls) -> Kind) -> Request<'a> {
        let bytes = batch.keys().bytes.len() + id_bytes + batch.len() * EVENT_OVERHEAD_BYTES;
        let kind = kind(batch.calls());
        Request { bytes, ..self.write(batch, kind, true) }
    }
}
