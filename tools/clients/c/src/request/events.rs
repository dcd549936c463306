//! The requests whose keys have event ids: events, holds and lookups.

use super::{At, Columns, Parameters, Request};
use crate::abi::{EVENT_OVERHEAD_BYTES, MAXIMUM, MINIMUM};
use crate::outcome::{Failure, Kind};
use dkc::client::batch::Batch;
use dkc::client::core::Op;
use dkc::client::{
    EventBatch, EventError, EventOptions, LookupBatch, ReleaseBatch, ReserveBatch, ReserveOptions, TimePrecision,
};
use dkc::types::update::Bounds;
use std::mem;
use std::time::Duration;

impl Columns<'_> {
    /// Passes each key to `push`, with its delta and its id.
    fn push_events<'i>(
        &self,
        ids: impl Iterator<Item = &'i [u8]>,
        mut push: impl FnMut(&[u8], i64, &[u8]) -> Result<(), EventError>,
    ) -> Result<(), Failure> {
        for (position, (key, id)) in self.keys().zip(ids).enumerate() {
            push(key, self.delta(position), id).map_err(|error| self.refusal(position, error))?;
        }
        Ok(())
    }
}

impl<'a> Parameters<'a> {
    pub(crate) fn increment_once(
        self,
        columns: &Columns<'_>,
        ids: &Columns<'_>,
        id_ttl: Option<Duration>,
    ) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM, false)?;
        let Bounds { minimum, maximum } = self.bounds()?;
        let options = EventOptions::default()
            .minimum(self.has(MINIMUM).then_some(minimum))
            .maximum(self.has(MAXIMUM).then_some(maximum));
        self.events(columns, ids, options.id_ttl(id_ttl))
    }

    pub(crate) fn settle(
        self,
        columns: &Columns<'_>,
        ids: &Columns<'_>,
        id_ttl: Option<Duration>,
    ) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        self.events(columns, ids, EventOptions::default().id_ttl(id_ttl).settling())
    }

    pub(crate) fn reserve(
        mut self,
        columns: &Columns<'_>,
        ids: &Columns<'_>,
        id_ttl: Option<Duration>,
    ) -> Result<Request<'a>, Failure> {
        self.allow(MAXIMUM, true)?;
        let options = ReserveOptions::new(self.ttl.ok_or_else(|| Failure::usage("a hold needs a TTL"))?)
            .maximum(self.has(MAXIMUM).then_some(self.maximum))
            .precision(self.precision())
            .id_ttl(id_ttl);

        let mut batch = ReserveBatch::in_buffers(options, mem::take(&mut self.buffers))?;
        columns.push_events(ids.keys(), |key, amount, id| batch.push(key, amount, id))?;
        Ok(self.write_with_ids(batch.into(), ids, Kind::Reserving { options }))
    }

    pub(crate) fn release(mut self, columns: &Columns<'_>, ids: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let mut batch = ReleaseBatch::in_buffers(mem::take(&mut self.buffers));
        columns.push_events(ids.keys(), |key, _, id| batch.push(key, id))?;
        Ok(self.write_with_ids(batch.into(), ids, Kind::Releasing))
    }

    /// An empty id stands for none.
    pub(crate) fn lookup(self, columns: &Columns<'_>, ids: Option<&Columns<'_>>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let mut batch = LookupBatch::new();
        let ids = ids.into_iter().flat_map(Columns::keys).chain(std::iter::repeat(&[][..]));
        columns.push_events(ids, |key, _, id| batch.push(key, (!id.is_empty()).then_some(id)))?;
        let bytes = batch.keys().size_bytes() + batch.ids().size_bytes();
        Ok(self.request(Op::Lookup(batch), Kind::Lookup, bytes))
    }

    fn events(
        mut self,
        columns: &Columns<'_>,
        ids: &Columns<'_>,
        options: EventOptions,
    ) -> Result<Request<'a>, Failure> {
        let options = options.precision(self.precision());
        let mut batch = EventBatch::in_buffers(options, mem::take(&mut self.buffers))?;
        columns.push_events(ids.keys(), |key, delta, id| batch.push(key, delta, id))?;
        Ok(self.write_with_ids(batch.into(), ids, Kind::Events { options }))
    }

    fn precision(&self) -> TimePrecision {
        if matches!(self.at, Some(At::Date(_))) { TimePrecision::Day } else { TimePrecision::Inferred }
    }

    fn write_with_ids(&self, batch: Batch, ids: &Columns<'_>, kind: Kind) -> Request<'a> {
        let bytes = batch.keys().bytes.len() + ids.keys.len() + batch.len() * EVENT_OVERHEAD_BYTES;
        Request { bytes, ..self.write(batch, kind, true) }
    }
}
