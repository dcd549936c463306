//! Turns the arguments of a function into a request.

mod events;

pub(crate) use events::Events;

use crate::abi::{
    DEFAULT_RETENTION, DkcAlso, EXIST_OK, GROUPS, KEY_OVERHEAD_BYTES, LOCAL, MAXIMUM, METERED, MINIMUM, NO_COUNTS,
    ONE_SHARD, SATURATE, TTL_KEY_OVERHEAD_BYTES,
};
use crate::outcome::{Failure, Kind};
use crate::work::Work;
use dkc::client::batch::{Batch, BatchBuffers, BatchError};
use dkc::client::core::{AnyOp, Delivery, Op};
use dkc::client::expiry::{expire_case, set_case};
use dkc::client::report::{CreationReport, UsageFilter};
use dkc::client::{
    CalendarUnit, CreateCalendar, EventError, IncrementOptions, Metering, Namespace, NamespaceChange, Periods, Throttle,
};
use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::{EVENT_TTL_SECONDS_DEFAULT, TOP_KEYS_MAX, TOP_RECENT_SECONDS_MAX};
use dkc::types::update::{Bounds, Update};
use std::mem;
use std::time::Duration;

/// What chooses the period of a request.
#[derive(Clone, Copy)]
pub(crate) enum At {
    Time(UnixSeconds),
    /// The date of this time in UTC. A calendar takes it as a local date.
    Date(UnixSeconds),
}

/// How many requests may be gathered with a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GatheringLimit {
    /// `DKC_MORE`: a fixed number.
    PerClient,
    /// `DKC_MORE_PER_CONNECTION`: that number for each connection.
    PerConnection,
}

/// The fields of `dkc_request`. `None` means the default.
#[derive(Default)]
pub(crate) struct Parameters<'a> {
    pub(crate) flags: u32,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) at: Option<At>,
    pub(crate) minimum: i64,
    pub(crate) maximum: i64,
    pub(crate) ttl: Option<Duration>,
    pub(crate) last_seconds: Option<u64>,
    /// 0 means the default.
    pub(crate) id_ttl_seconds: u64,
    /// Only `ffi` reads it, because its length depends on the batch. A function that takes it leaves NULL here.
    pub(crate) also: *const DkcAlso,
    pub(crate) timeout: Option<Duration>,
    pub(crate) gathering: Option<GatheringLimit>,
    /// `DKC_YIELD`.
    pub(crate) yields: bool,
    /// `DKC_FAIL_FAST`.
    pub(crate) fails_fast: bool,
    /// Memory for the request's batch.
    pub(crate) buffers: BatchBuffers,
}

/// The columns of `dkc_batch`. `ends` ascends up to the length of `keys`, and `deltas` is as long as `ends`.
pub(crate) struct Columns<'a> {
    pub(crate) keys: &'a [u8],
    pub(crate) ends: &'a [u32],
    pub(crate) deltas: Option<&'a [i64]>,
}

/// A request that is ready to be submitted.
pub(crate) struct Request<'a> {
    pub(crate) work: Work,
    pub(crate) kind: Kind,
    /// The namespace to look up first.
    pub(crate) namespace: Option<&'a str>,
    pub(crate) at: Option<At>,
    pub(crate) timeout: Option<Duration>,
    /// Its size, for backpressure.
    pub(crate) bytes: usize,
    /// Set if it may wait to be sent with later requests.
    pub(crate) gathering: Option<GatheringLimit>,
    /// `DKC_YIELD`.
    pub(crate) yields: bool,
    /// `DKC_FAIL_FAST`.
    pub(crate) fails_fast: bool,
}

impl<'a> Columns<'a> {
    /// Adds each key to an empty batch, with its position.
    fn fill(
        &self,
        mut batch: Batch,
        mut push: impl FnMut(&mut Batch, &[u8], usize) -> Result<(), BatchError>,
    ) -> Result<Batch, Failure> {
        batch.reserve(self.ends.len(), self.keys.len());
        for (position, key) in self.keys().enumerate() {
            push(&mut batch, key, position).map_err(|error| self.refusal(position, error.into()))?;
        }
        Ok(batch)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (keys, mut start) = (self.keys, 0);
        self.ends.iter().map(move |end| &keys[mem::replace(&mut start, *end as usize)..*end as usize])
    }

    fn refusal(&self, position: usize, error: EventError) -> Failure {
        let text = match error {
            EventError::Batch(BatchError::Full) => format!("the batch is too large; its first {position} keys fit"),
            _ if self.ends.len() == 1 => error.to_string(),
            _ => format!("position {position} of the batch: {error}"),
        };
        match error {
            EventError::AmountNotPositive(_) | EventError::AmountNegative(_) | EventError::Link(_) => {
                Failure::usage(text)
            }
            _ => Failure::too_large(text),
        }
    }

    fn delta(&self, position: usize) -> i64 {
        self.deltas.map_or(1, |deltas| deltas[position])
    }
}

impl<'a> Parameters<'a> {
    pub(crate) fn increment(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM | SATURATE | NO_COUNTS, true)?;
        let options = self.increment_options();
        let deltas = || (0..columns.ends.len()).map(|position| columns.delta(position));
        let update = options.empty_batch(deltas()).map_err(Failure::invalid)?.update();
        let batch = columns.fill(self.empty_batch(update), |batch, key, position| {
            match options.expiring(columns.delta(position)) {
                Some(increment) => batch.push_operation(key, increment.cases()),
                None => batch.push(key, columns.delta(position)),
            }
        })?;

        let kind = match self.ttl {
            Some(_) => Kind::Expiring { options, deltas: deltas().collect() },
            None if update.saturates() => Kind::Saturating { options, deltas: deltas().collect() },
            None => Kind::Plain { options },
        };
        // Servers always return the counts of a request with bounds or a TTL.
        Ok(self.write(batch, kind, options != IncrementOptions::default() || !self.has(NO_COUNTS)))
    }

    pub(crate) fn throttle(mut self, columns: &Columns<'_>, throttle: Throttle) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let costs: Vec<i64> = (0..columns.ends.len()).map(|position| columns.delta(position)).collect();
        let push =
            |batch: &mut Batch, key: &[u8], position: usize| batch.push_throttle(key, throttle.cost(costs[position]));
        let batch = columns.fill(self.empty_batch(Update::Add), push)?;
        Ok(self.write(batch, Kind::Throttles { throttle, costs }, true))
    }

    fn increment_options(&self) -> IncrementOptions {
        let options = IncrementOptions::default()
            .minimum(self.has(MINIMUM).then_some(self.minimum))
            .maximum(self.has(MAXIMUM).then_some(self.maximum))
            .saturate(self.has(SATURATE))
            .ttl(self.ttl);
        // The default namespace has no bounds to inherit.
        if self.namespace.is_some() { options } else { options.filled_in(Bounds::NONE, 0) }
    }

    pub(crate) fn delete(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        let batch = columns.fill(self.empty_batch(Update::Delete), |batch, key, _| batch.push(key, 0))?;
        Ok(self.write(batch, Kind::Plain { options: IncrementOptions::default() }, true))
    }

    pub(crate) fn set(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, true)?;
        let counts =
            columns.deltas.ok_or_else(|| Failure::usage("`deltas` is NULL; it must contain the new counts"))?;
        let batch = columns.fill(self.empty_batch(Update::Add), |batch, key, position| {
            batch.push_operation(key, &[set_case(counts[position], self.ttl)])
        })?;
        Ok(self.write(batch, Kind::Replacing, true))
    }

    pub(crate) fn expire(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(0, true)?;
        let batch = columns
            .fill(self.empty_batch(Update::Add), |batch, key, _| batch.push_operation(key, &[expire_case(self.ttl)]))?;
        Ok(self.write(batch, Kind::Replacing, true))
    }

    pub(crate) fn get(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        self.allow(LOCAL, false)?;
        let keys = columns.fill(self.empty_batch(Update::Add), |batch, key, _| batch.push(key, 0))?.into_keys();
        let bytes = keys.size_bytes();
        Ok(self.request(Op::Get { keys, reading: self.consistency() }, Kind::Read, bytes))
    }

    pub(crate) fn top(mut self, k: u32) -> Result<Request<'a>, Failure> {
        let last_seconds = self.last_seconds.take();
        self.allow(LOCAL, false)?;
        if !(1..=TOP_KEYS_MAX).contains(&(k as usize)) {
            return Err(Failure::too_large(format!("k is {k}, but must be from 1 to {TOP_KEYS_MAX}")));
        }
        let reading = self.consistency();
        let op = match last_seconds.map(u32::try_from) {
            None => Op::TopK { k, reading },
            Some(Ok(last_seconds @ ..=TOP_RECENT_SECONDS_MAX)) => Op::TopRecent { k, last_seconds, reading },
            Some(_) => {
                return Err(Failure::too_large(format!("the window is limited to {TOP_RECENT_SECONDS_MAX} seconds")));
            }
        };
        Ok(self.request(op, Kind::Read, 0))
    }

    pub(crate) fn resolve(&self, id: Option<&str>) -> Result<Request<'a>, Failure> {
        let id = id.unwrap_or_default().parse().map_err(|error| Failure::usage(format!("{error}")))?;
        Ok(Request { namespace: None, at: None, ..self.request(Op::Resolve { id, keys: None }, Kind::Read, 0) })
    }

    /// The id TTL of a namespace.
    fn id_ttl(&self) -> Result<Option<u32>, Failure> {
        let seconds = (self.id_ttl_seconds > 0).then(|| self.id_ttl_seconds.try_into()).transpose();
        seconds.map_err(|_| Failure::usage(format!("an id TTL of {} seconds is too long", self.id_ttl_seconds)))
    }

    pub(crate) fn create_namespace(&self, period_seconds: u32, periods_kept: u32) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM | EXIST_OK | METERED | ONE_SHARD, false)?;
        if period_seconds == 0 && periods_kept > 0 {
            return Err(Failure::usage("a namespace without periods cannot have a retention"));
        }

        let name = self.namespace.ok_or_else(|| Failure::usage("the namespace needs a name"))?;
        let namespace = Namespace {
            name: name.to_owned(),
            periods: Periods::of_numbers(period_seconds, periods_kept),
            bounds: self.wanted_bounds()?,
            id_ttl_seconds: self.id_ttl()?.unwrap_or(EVENT_TTL_SECONDS_DEFAULT),
            metering: self.metering(),
            is_one_shard: self.has(ONE_SHARD),
            ..Namespace::default()
        };
        Ok(self.creation(name, CreationReport::fixed(namespace, self.has(EXIST_OK))))
    }

    pub(crate) fn create_calendar(&self, unit: u32, zone: Option<&str>, kept: u32) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM | EXIST_OK | METERED | ONE_SHARD, false)?;
        let known = u8::try_from(unit).ok().and_then(CalendarUnit::from_u8);
        let unit = known.ok_or_else(|| Failure::usage(format!("the unit {unit} is not a day, a week or a month")))?;
        let name = self.namespace.ok_or_else(|| Failure::usage("the namespace needs a name"))?;

        let mut call = CreateCalendar::new(name, unit, zone.unwrap_or("UTC"));
        call.kept = match kept {
            DEFAULT_RETENTION => CreateCalendar::DEFAULT_RETENTION,
            CreateCalendar::DEFAULT_RETENTION => {
                return Err(Failure::usage(format!("a namespace cannot keep {kept} periods")));
            }
            _ => kept,
        };
        call.bounds = self.wanted_bounds()?;
        call.id_ttl_seconds = self.id_ttl()?.unwrap_or(EVENT_TTL_SECONDS_DEFAULT);
        call.accepts_changes = self.has(EXIST_OK);
        call.is_metered = self.has(METERED);
        call.is_one_shard = self.has(ONE_SHARD);
        Ok(self.creation(name, CreationReport::calendar(call)))
    }

    fn metering(&self) -> Metering {
        if self.has(METERED) { Metering::Usage } else { Metering::Off }
    }

    /// The bounds with which a namespace is created.
    fn wanted_bounds(&self) -> Result<Bounds, Failure> {
        let Bounds { minimum, maximum } = self.bounds()?;
        Ok(Namespace::wanted_bounds(self.metering(), minimum, self.has(MAXIMUM).then_some(maximum)))
    }

    fn creation(&self, name: &str, report: CreationReport) -> Request<'a> {
        let kind = Kind::Creating { name: name.to_owned() };
        Request { namespace: None, at: None, ..self.with_work(Work::Create(Box::new(report)), kind, 0) }
    }

    pub(crate) fn report(&self, work: Work) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        Ok(self.with_work(work, Kind::Read, 0))
    }

    pub(crate) fn ranks(mut self, columns: &Columns<'_>) -> Result<Request<'a>, Failure> {
        let keys = columns.fill(self.empty_batch(Update::Add), |batch, key, _| batch.push(key, 0))?.into_keys();
        self.report(Work::Ranks(keys))
    }

    pub(crate) fn count_keys(&self) -> Result<Request<'a>, Failure> {
        self.allow(MINIMUM | MAXIMUM, false)?;
        Ok(self.with_work(Work::CountKeys(self.bounds()?), Kind::Read, 0))
    }

    pub(crate) fn list(&self, prefix: &[u8], cursor: Option<&str>) -> Result<Request<'a>, Failure> {
        let cursor = cursor.map(str::parse).transpose().map_err(Failure::invalid)?;
        self.allow(GROUPS, false)?;
        Ok(self.with_work(Work::Page { prefix: prefix.to_vec(), cursor, groups_only: self.has(GROUPS) }, Kind::Read, 0))
    }

    pub(crate) fn usage(&self, prefix: &[u8], above_percent: i64) -> Result<Request<'a>, Failure> {
        self.allow(GROUPS, false)?;
        let percent = (above_percent != -1).then(|| above_percent.try_into()).transpose();
        let filter = UsageFilter {
            prefix: prefix.to_vec(),
            above_percent: percent.map_err(|_| Failure::usage(format!("{above_percent} is not a valid percentage")))?,
            groups_only: self.has(GROUPS),
        };
        Ok(self.with_work(Work::Usage(filter), Kind::Read, 0))
    }

    pub(crate) fn erase(&self, key: &[u8]) -> Result<Request<'a>, Failure> {
        self.change_all_periods(Work::Erase { key: key.to_vec() })
    }

    pub(crate) fn list_namespaces(self) -> Result<Request<'a>, Failure> {
        Ok(Request { namespace: None, at: None, ..self.report(Work::ListNamespaces)? })
    }

    pub(crate) fn set_namespace(self, periods_kept: i64) -> Result<Request<'a>, Failure> {
        let Bounds { minimum, maximum } = self.bounds()?;
        let kept = (periods_kept != -1).then(|| periods_kept.try_into()).transpose();
        let change = NamespaceChange {
            minimum: self.has(MINIMUM).then_some(minimum),
            maximum: self.has(MAXIMUM).then_some(maximum),
            kept: kept.map_err(|_| Failure::usage(format!("a namespace cannot keep {periods_kept} periods")))?,
            id_ttl_seconds: self.id_ttl()?,
        };
        if change == NamespaceChange::default() {
            return Err(Failure::usage("give a minimum, a maximum, a retention or an id TTL"));
        }
        Parameters { flags: self.flags & !(MINIMUM | MAXIMUM), ..self }.change_namespace(Work::SetNamespace(change))
    }

    pub(crate) fn change_namespace(&self, work: Work) -> Result<Request<'a>, Failure> {
        self.namespace.ok_or_else(|| Failure::usage("the namespace needs a name"))?;
        self.change_all_periods(work)
    }

    fn change_all_periods(&self, work: Work) -> Result<Request<'a>, Failure> {
        self.allow(0, false)?;
        match self.at {
            Some(_) => Err(Failure::usage("this changes all periods, so it cannot have a time (`at`)")),
            None => Ok(self.with_work(work, Kind::Changing, 0)),
        }
    }

    pub(crate) fn change_period(self, work: Work) -> Result<Request<'a>, Failure> {
        let at = self.at.ok_or_else(|| Failure::usage("give a time within the period (`at`)"))?;
        Ok(Request { at: Some(at), ..Parameters { at: None, ..self }.change_namespace(work)? })
    }

    fn empty_batch(&mut self, update: Update) -> Batch {
        mem::take(&mut self.buffers).into_batch(update)
    }

    fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Refuses what the function would ignore: a bound that is silently dropped would allow too much.
    fn allow(&self, flags: u32, takes_ttl: bool) -> Result<(), Failure> {
        let refused = match self.flags & !flags {
            0 if self.ttl.is_some() && !takes_ttl => "a TTL".to_owned(),
            0 if self.last_seconds.is_some() => "a window".to_owned(),
            0 if !self.also.is_null() => "linked keys".to_owned(),
            0 => return Ok(()),
            others => format!("the flags {others:#x}"),
        };
        Err(Failure::usage(format!("this function does not take {refused}")))
    }

    fn bounds(&self) -> Result<Bounds, Failure> {
        let minimum = if self.has(MINIMUM) { self.minimum } else { i64::MIN };
        let maximum = if self.has(MAXIMUM) { self.maximum } else { i64::MAX };
        if minimum > maximum {
            return Err(Failure::usage(format!("the minimum {minimum} is above the maximum {maximum}")));
        }
        Ok(Bounds { minimum, maximum })
    }

    fn consistency(&self) -> ReadConsistency {
        if self.has(LOCAL) { ReadConsistency::Local } else { ReadConsistency::Linearizable }
    }

    fn write(&self, batch: Batch, kind: Kind, want_values: bool) -> Request<'a> {
        let overhead = if batch.operations().is_some() { TTL_KEY_OVERHEAD_BYTES } else { KEY_OVERHEAD_BYTES };
        let bytes = batch.keys().bytes.len() + batch.len() * overhead;
        self.request(Op::Increment { batch, want_values, delivery: Delivery::ExactlyOnce }, kind, bytes)
    }

    fn request(&self, op: impl Into<AnyOp>, kind: Kind, bytes: usize) -> Request<'a> {
        self.with_work(Work::Op(op.into()), kind, bytes)
    }

    fn with_work(&self, work: Work, kind: Kind, bytes: usize) -> Request<'a> {
        let Parameters { namespace, at, timeout, gathering, yields, fails_fast, .. } = *self;
        Request { work, kind, namespace, at, timeout, bytes, gathering, yields, fails_fast }
    }
}
