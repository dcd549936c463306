//! Holds in a shard: what maxima and lookups see of them, and when they expire. `events/reservations.rs` adds and
//! releases them.
//!
//! A hold ends by the event with its id, by a release, by an erasure, with its table, by a forced closing, or by a
//! sweep entry. Deleting a key keeps its holds. No other entry looks at their deadlines, because the times of entries may
//! go back. A sweep also shortens the holds that would outlast the longest TTL, because they were reserved while the
//! clock was ahead.

use crate::store::calls::Handled;
use crate::store::command::HoldSweep;
use crate::store::counting::CountingShard;
use crate::store::counting::expiry::SweepConditions;

use crate::store::counting::tables::{Table, Tables, key_of};
use crate::store::machine::PartOutcome;
use crate::store::replica::Replica;

use dkc_counters::event_ids::IdKey;
use dkc_counters::holds::StoredHold;
use dkc_mutant::mutant;
use dkc_raft::{Effects, Group};
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{FormatLevel, Index, KeyHash, Micros, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::HOLDS_LISTED_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::reservation::{EventAction, IdState, ListedHold};
use dkc_wal::record::RECORD_HEADER_BYTES;
use dkc_wire::calls::closings::CountHolds;
use dkc_wire::calls::holds::{HoldList, ListHolds};

/// A sweep ends this many holds, unless clients add holds faster than that. The sweeps of a store's shards are applied
/// in the same turn, and other requests wait for all of them.
const SWEEP_HOLDS: u64 = 64;
/// It never ends more than this many.
const SWEEP_HOLDS_MAX: u64 = 16_384;

/// What entries have done to holds, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HoldCounts {
    /// Holds that sweeps have ended.
    pub expired: u64,
    /// Reservations that were refused one by one: for a maximum, or because of their ids or their period.
    pub refused: u64,
}

impl HoldCounts {
    /// Counts the refusals in a part with ids that was applied.
    #[inline]
    pub(super) fn note(&mut self, action: EventAction, outcome: &PartOutcome) {
        if let (EventAction::Reserve { .. }, PartOutcome::Operated { refused, .. }) = (action, outcome) {
            self.refused += refused.len() as u64;
        }
    }
}

impl Table {
    /// The sum of a key's holds.
    #[inline]
    pub(crate) fn held(&self, hash: KeyHash, key: &[u8]) -> i64 {
        if self.holds.is_empty() { 0 } else { self.holds.held(self.counters.held_key(hash, key)) }
    }

    /// The holds of a key from a digest on, ascending.
    pub(super) fn holds_of(&self, hash: KeyHash, key: &[u8], from: EventDigest) -> impl Iterator<Item = StoredHold> {
        self.holds.of_key(self.counters.held_key(hash, key), from)
    }

    /// What is remembered of the event with an id.
    pub(super) fn known_id(&self, id: IdKey) -> Option<EventRecord> {
        self.ids.get(id).or_else(|| self.ids.keyless(id.digest)).map(|id| id.record)
    }

    fn id_state(&self, id: IdKey) -> IdState {
        match self.known_id(id).map(|first| first.verdict) {
            Some(EventVerdict::Counted) => IdState::Counted,
            Some(_) => IdState::Refused,
            None if self.holds.get(id).is_some() && !mutant!("lookups-ignore-holds") => IdState::Held,
            None => IdState::Unknown,
        }
    }
}

impl CountingShard {
    /// Completes the `counts` of a lookup: appends the held amount of each key, then the state of each id, and in a
    /// metered namespace the limit of each key.
    pub(super) fn look_up(
        &self,
        (routing_seed, level): (u64, FormatLevel),
        scope: PartScope,
        (keys, digests): (&PackedKeys, &[EventDigest]),
        counts: &mut Vec<Option<i64>>,
    ) {
        counts.resize(3 * keys.len(), None);
        let hasher = scope.hasher(routing_seed);
        if let Some(table) = self.tables.get(key_of(scope)) {
            for (offset, (key, &digest)) in keys.iter().zip(digests).enumerate() {
                let hash = hasher.hash(key);
                counts[keys.len() + offset] = Some(table.held(hash, key));
                counts[2 * keys.len() + offset] = Some(table.id_state(IdKey { hash, digest }) as i64);
            }
        }

        // A shard learns of a new namespace only with its first write. Until then, the gateway knows the maximum.
        if scope.metering == Metering::Usage {
            let mut limits = self.tables.limits(routing_seed, scope, level);
            counts.extend(keys.iter().map(|key| limits.as_mut().map(|limits| limits.of(hasher.hash(key), key))));
        }
    }
}

/// The handler of [`ListHolds`].
pub(in crate::store) fn list_holds(replica: &Replica, call: &ListHolds) -> Handled<ListHolds> {
    let shard = replica.machine.counting().filter(|shard| shard.tables.hashes().contains(call.hash));
    let key = TableKey { namespace: call.scope.namespace, period: call.period };
    let Some(table) = shard.ok_or(ErrorCode::WrongShard)?.tables.get(key) else { return Ok(HoldList::default()) };

    let listed = |hold: StoredHold| ListedHold::new(hold.handle(), hold.amount, UnixSeconds(hold.deadline.into()));
    let mut all = table.holds_of(call.hash, &call.key, call.from.unwrap_or_default());
    if mutant!("lists-lack-a-hold") {
        all.next();
    }
    let holds = all.by_ref().take(HOLDS_LISTED_MAX).map(listed).collect();
    Ok(HoldList { holds, next: all.next().map(|hold| hold.id().digest) })
}

/// The handler of [`CountHolds`].
pub(in crate::store) fn count_remaining(replica: &Replica, call: CountHolds) -> Handled<CountHolds> {
    Ok(replica.machine.counting().ok_or(ErrorCode::WrongShard)?.tables.remaining_holds(call))
}

/// The leader's sweep of holds. It begins at a maintenance tick, and proposes one small entry after another for as long
/// as holds are due. Nothing here is replicated: the next tick repeats a lost entry.
#[derive(Default)]
pub(crate) struct HoldSweeper {
    /// When its next slice runs.
    pub(crate) run_at: Option<Micros>,
    /// Its entry, until that is applied.
    entry: Option<Index>,
    /// How many holds its last entry would have left, if nothing else had happened. `None` at the start of a sweep.
    expected_holds: Option<u64>,
}

impl HoldSweeper {
    /// Looks for due holds soon, unless an entry is under way.
    pub(crate) fn tick(&mut self, now: Micros, tables: &Tables) {
        if self.entry.is_none() && tables.has_holds() {
            self.run_at = Some(now);
        }
    }

    /// Entries up to `applied` were applied.
    #[inline]
    pub(crate) fn note_applied(&mut self, now: Micros, applied: Index) {
        if self.entry.take_if(|index| *index <= applied).is_some() {
            self.run_at = Some(now);
        }
    }

    /// The replica no longer leads.
    pub(crate) fn stop(&mut self) {
        *self = HoldSweeper::default();
    }

    /// Proposes an entry if a hold is due, or lasts too long.
    pub(crate) fn run(
        &mut self,
        conditions: &SweepConditions<'_>,
        group: &mut Group,
        tables: &Tables,
        effects: &mut Effects,
    ) {
        let expected = std::mem::take(self).expected_holds;
        let may_run = conditions.is_readable && !conditions.is_stopping && !mutant!("holds-never-swept");
        let latest = conditions.time.latest_hold_deadline().filter(|latest| tables.has_later_holds(*latest));
        let has_work = |time: &UnixSeconds| latest.is_some() || tables.has_due_holds(*time);
        let Some(time) = conditions.time.entry_time().filter(|time| may_run && has_work(time)) else { return };

        // The limit grows by the number of holds that were added since the last entry, so clients cannot outrun the sweep.
        let holds = tables.sizes().holds;
        let limit = (SWEEP_HOLDS + holds.saturating_sub(expected.unwrap_or(holds))).min(SWEEP_HOLDS_MAX);
        let entry = HoldSweep { time, limit: limit as u32, latest }.entry();
        if (conditions.log_accepts)(entry.len() + RECORD_HEADER_BYTES) {
            self.entry = group.propose(entry, effects).ok();
            self.expected_holds = self.entry.filter(|_| latest.is_none()).map(|_| holds.saturating_sub(limit));
        }
    }
}
