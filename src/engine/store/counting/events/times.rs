//! The times of a shard's events, by namespace. They outlive the tables of periods, but not a clear or a drop.

use std::collections::BTreeMap;

use super::{EventWriter, IdKey, StoredId};
use dkc_counters::Increment;
use dkc_counters::archive::{EventTimesPiece, RefinementPiece};
use dkc_mutant::mutant;
use dkc_types::event::EventRecord;
use dkc_types::event_time::{EventTime, EventTimes};
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::prng::mix;

impl EventWriter<'_> {
    /// Whether another copy of an event may have had a TTL that has passed: an earlier setting, or one of its own that
    /// has flagged the key.
    #[inline]
    pub(super) fn may_have_outlived_a_copy(&self, Increment { hash, key, .. }: Increment<'_>, time: EventTime) -> bool {
        let is_flagged = || self.table.known_id(IdKey { hash, digest: EventRecord::short_ttl_flag(key).digest });
        let has_outlived = |times: &EventTimes| time.is_older_than(times.shortest_ttl(time), self.time);
        time.earliest() <= self.times.latest_forgotten
            && (self.times.get(self.namespace).is_some_and(has_outlived)
                || (is_flagged().is_some() && !mutant!("short-id-ttls-ignored")))
    }

    /// The rule of format level 13: flags the key of a new event with a short TTL of its own.
    pub(super) fn flag_short_ttl(&mut self, Increment { hash, key, .. }: Increment<'_>) {
        let flag = StoredId::new(hash, EventRecord::short_ttl_flag(key), self.index);
        let entry = self.table.ids.entry(flag.key());
        if entry.stored().is_none() {
            entry.set(flag, 0);
        }
    }
}

/// Only events of format level 12 and later add to it.
#[derive(Clone, Default)]
pub(crate) struct ShardTimes {
    namespaces: BTreeMap<NamespaceId, EventTimes>,
    memory_bytes: u64,
    /// No namespace has forgotten the id of a later event. It only saves lookups, so replicas may differ.
    latest_forgotten: UnixSeconds,
}

impl ShardTimes {
    pub(crate) fn get(&self, namespace: NamespaceId) -> Option<&EventTimes> {
        self.namespaces.get(&namespace)
    }

    /// Changes the times of a namespace. One that has none gets no entry.
    pub(crate) fn change(&mut self, namespace: NamespaceId, change: impl FnOnce(&mut EventTimes)) {
        let times = self.namespaces.entry(namespace).or_default();
        self.memory_bytes -= times.memory_bytes();
        change(times);
        self.memory_bytes += times.memory_bytes();
        self.latest_forgotten = self.latest_forgotten.max(times.latest_forgotten());
        if times.is_empty() {
            self.namespaces.remove(&namespace);
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(NamespaceId) -> bool) {
        self.namespaces.retain(|namespace, _| is_kept(*namespace));
        self.memory_bytes = self.namespaces.values().map(EventTimes::memory_bytes).sum();
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Its part of a checkpoint.
    pub(crate) fn pieces(&self) -> Vec<EventTimesPiece> {
        let piece =
            |(id, times): (&NamespaceId, &EventTimes)| EventTimesPiece { namespace: id.0, spans: times.to_numbers() };
        self.namespaces.iter().map(piece).collect()
    }

    /// Adds a piece of a checkpoint.
    pub(crate) fn load(&mut self, piece: &EventTimesPiece) -> Result<(), &'static str> {
        let loaded = EventTimes::of_numbers(&piece.spans).ok_or("the times of events are invalid")?;
        self.change(NamespaceId(piece.namespace), |times| *times = loaded);
        Ok(())
    }

    /// What follows [`ShardTimes::pieces`] in a checkpoint.
    pub(crate) fn refinements(&self) -> Vec<RefinementPiece> {
        let refined = self.namespaces.iter().filter(|(_, times)| times.is_refined());
        refined.map(|(id, times)| RefinementPiece { namespace: id.0, numbers: times.refinement_numbers() }).collect()
    }

    /// Adds a piece of a checkpoint. Salvage may have lost the times that it refines.
    pub(crate) fn load_refinement(&mut self, piece: &RefinementPiece) -> Result<(), &'static str> {
        let Some(times) = self.get(NamespaceId(piece.namespace)) else { return Ok(()) };
        let refined = times.clone().with_refinement(&piece.numbers).ok_or("the times of events are invalid")?;
        self.change(NamespaceId(piece.namespace), |times| *times = refined);
        Ok(())
    }

    /// As [`EventTimes::coarsen`], for all namespaces.
    pub(crate) fn coarsen(&mut self) {
        self.namespaces.values_mut().for_each(EventTimes::coarsen);
    }

    /// A hash for comparing replicas. It is 0 if there are no times.
    pub(crate) fn digest(&self) -> u64 {
        let numbers = self.pieces().into_iter().flat_map(|piece| piece.spans.into_iter().chain([piece.namespace]));
        let numbers = numbers.chain(self.refinements().into_iter().flat_map(|piece| piece.numbers));
        numbers.fold(0, |digest, number| mix(digest ^ u64::from(number)))
    }
}
