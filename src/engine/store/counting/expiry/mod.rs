//! Expiry: how due keys go, and what reads see of them.
//!
//! **Only log entries delete keys.** Each increment and each operation first deletes its own key if that is due at the
//! time of the entry. A *sweep* is a part of operations without cases, so it does only that. The leader looks for due
//! keys and names them. A key that was renewed meanwhile stays, and replay over a fuzzy checkpoint needs no rule for
//! expiry.
//!
//! **A linearizable read never hides a key.** An entry with an earlier time could still renew it, and the key would be
//! back. Instead the read notes its time once, and is answered from a state in which no key that it covers is due at
//! that time:
//!
//! ```text
//! read ─► nothing due ───────────────────────────────────────────────► reply
//!     └─► follower: redirect ─► leader: waits ─► sweep is applied ──┘
//! ```
//!
//! A get and a range read cover the keys that they return. A TopK, a scan, and a read by rank or by prefix cover
//! the table: they wait until no page has a bound at or before their time. A local get hides due keys, and a local TopK
//! may count them. A TopK with a floor needs no exact totals, and covers only the highest keys (`expiry/top.rs`).
//!
//! **A size read waits only briefly.** It is a TopK of no keys, for Redis `DBSIZE` and `INFO`. If the sweep is slow or
//! blocked, its totals include due keys. An older program treats it like any TopK.
//!
//! **A backup needs no log write.** While disks keep sweeps from being committed, scans and range reads return due keys
//! with their deadlines. Other reads of due keys are refused.
//!
//! **Held-back keys are the exception.** After a jump of the clock, the keys that it has made expire stay
//! ([`dkc_types::held_back`]), because they are meant to come back if the clock is corrected. No read waits for them,
//! and only backups return them. An entry that names such a key still deletes it.
//!
//! **Only the cluster's time counts.** A store that does not know it sets no deadline, and serves a key that has one
//! only to local reads. Other keys are not affected (`expiry/untimed.rs`).

mod sweep;
mod top;
mod untimed;

pub(crate) use sweep::{SweepConditions, SweepTotals, Sweeper, sweep_entry};

use std::sync::Arc;

use crate::store::counting::CountingShard;
use crate::store::counting::backups::keys_in_range;
use crate::store::counting::tables::key_of;
use crate::store::meta::cluster_clock::ClusterTime;
use crate::store::part::{PartBody, PartReply, PartResult, Ticket};
use crate::store::replica::Replica;
use dkc_counters::Counters;
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixMillis;
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::{PartScope, TableKey};
use dkc_types::operation::KeyState;
use dkc_wire::calls::AnyControl;

/// A linearizable read that its group has confirmed.
pub(crate) struct ConfirmedRead {
    pub(crate) ticket: Ticket,
    pub(crate) scope: PartScope,
    pub(crate) body: PartBody,
    /// The time that it has noted.
    pub(crate) time: Option<UnixMillis>,
    /// The due keys that a TopK with a floor has found among the highest.
    awaited: PackedKeys,
}

/// The outcome of a read that does not wait for a sweep, or no longer waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// The present state may serve it.
    Ready,
    /// The same, although keys are due.
    SkipsSweep,
    /// Its gateway tries again, at the leader.
    Postponed,
    Refused(ErrorCode),
}

/// The reason why a read has to wait.
enum Due {
    /// The store does not know the time.
    Unknown,
    /// These keys of a table.
    Keys(TableKey, PackedKeys),
    /// Any key of a table may be due at this time. These keys are swept first.
    Table(TableKey, UnixMillis, PackedKeys),
}

impl ConfirmedRead {
    #[inline]
    pub(crate) fn new(ticket: Ticket, scope: PartScope, body: PartBody, time: Option<UnixMillis>) -> ConfirmedRead {
        ConfirmedRead { ticket, scope, body, time, awaited: PackedKeys::default() }
    }

    /// The table that it reads, if it reads one.
    fn table(&self) -> Option<TableKey> {
        match &self.body {
            PartBody::Call(call) if let AnyControl::ReadRange(range) = &**call => Some(range.table.into()),
            PartBody::Call(_) => None,
            _ => Some(key_of(self.scope)),
        }
    }

    /// Whether it copies keys with their deadlines, for a backup or an export.
    pub(crate) fn is_copy(&self) -> bool {
        matches!(self.body, PartBody::Scan(..) | PartBody::Prefix { .. } | PartBody::Call(_))
    }

    /// Whether it reads only the size of a table, which may include due keys.
    fn is_size(&self) -> bool {
        matches!(self.body, PartBody::TopK { k, .. } if k == 0 || mutant!("top-skips-a-slow-sweep"))
    }

    /// Notes the time `now`, unless it has an earlier one. Returns what is due at its time.
    fn find_due(&mut self, shard: &CountingShard, now: Option<UnixMillis>) -> Option<Due> {
        if let PartBody::Rankings(list) = &self.body {
            let list = Arc::clone(list);
            return list.queries.iter().find_map(|(scope, _)| self.find_due_in(key_of(*scope), shard, now));
        }
        self.find_due_in(self.table()?, shard, now)
    }

    #[inline]
    fn find_due_in(&mut self, table: TableKey, shard: &CountingShard, now: Option<UnixMillis>) -> Option<Due> {
        let counters = &shard.tables.get(table).filter(|table| table.counters.deadline_count() > 0)?.counters;
        let Some(now) = now else {
            // Any deadline may have passed.
            if matches!(self.body, PartBody::TopK { floor: Some(_), .. }) {
                return Some(Due::Unknown);
            }
            return self.due_at(table, counters, UnixMillis(u64::MAX)).map(|_| Due::Unknown);
        };

        // If the time moved on, a table whose keys expire all the time would never be read.
        let noted = if mutant!("read-time-moves-on") { None } else { self.time };
        let time = *self.time.insert(noted.map_or(now, |noted| noted.min(now)));
        self.due_at(table, counters, time)
    }

    fn due_at(&self, table: TableKey, counters: &Counters, time: UnixMillis) -> Option<Due> {
        if !counters.may_have_due(time) {
            return None;
        }
        let mut due = PackedKeys::default();
        match &self.body {
            PartBody::Get { .. } if mutant!("reads-hide-due-keys") => {}
            PartBody::Get { keys, .. } | PartBody::Lookup { keys, .. } => {
                find_among(counters, keys, time, &mut due);
            }
            PartBody::Call(call) if let AnyControl::ReadRange(range) = &**call => {
                let found = keys_in_range(counters, range).counters.into_iter();
                let found =
                    found.filter(|one| one.deadline.is_some_and(|at| at <= time) && !counters.is_hidden(one.deadline));
                found.for_each(|one| one.key.with(|key| due.push(key)));
            }
            // The next keys may be due as well, so the search of the table goes on meanwhile.
            PartBody::TopK { floor: Some(_), .. } => {
                find_among(counters, &self.awaited, time, &mut due);
                return (!due.is_empty()).then_some(Due::Table(table, time, due));
            }
            _ => return (!mutant!("top-lists-due-keys")).then_some(Due::Table(table, time, due)),
        }
        (!due.is_empty()).then_some(Due::Keys(table, due))
    }

    /// Returns the read if it is ready. Otherwise replies to it.
    #[inline]
    pub(in crate::store) fn resolve(
        self,
        outcome: ReadOutcome,
        replica: &Replica,
        replies: &mut Vec<PartReply>,
    ) -> Option<Self> {
        let body = match outcome {
            ReadOutcome::Ready | ReadOutcome::SkipsSweep => return Some(self),
            ReadOutcome::Postponed => replica.postpone(self.body.within(self.scope)),
            ReadOutcome::Refused(code) => PartResult::Refused { code },
        };
        replies.push(PartReply { ticket: self.ticket, shard: replica.shard, body });
        None
    }

    /// Serves a get or a lookup. Without a time, a local get hides nothing, and its time left is by this node's clock.
    #[inline(never)]
    pub(in crate::store) fn get(
        self,
        time: ClusterTime<'_>,
        replica: &mut Replica,
        reading: ReadConsistency,
    ) -> Option<PartReply> {
        let (PartBody::Get { keys, .. } | PartBody::Lookup { keys, .. }) = &self.body else { return None };
        let noted = if reading == ReadConsistency::Local { time.entry_millis() } else { self.time };
        if mutant!("replicas-expire-by-their-clocks") {
            delete_without_entry(time, replica, self.scope, keys);
        }

        let seed = time.cluster.map().routing_seed;
        let mut body = replica.get(seed, self.scope, keys, replica.age_micros(time.now, reading));

        // Hide the keys that are due at the noted time. A linearizable get has waited until no key is due.
        if let PartResult::Counts { counts, deadlines, time: read_at, .. } = &mut body {
            for (count, deadline) in counts.iter_mut().zip(deadlines.iter_mut()) {
                if deadline.zip(noted).is_some_and(|(deadline, noted)| deadline <= noted) {
                    *count = None;
                    *deadline = None;
                }
            }
            omit_if_none(deadlines);
            *read_at = noted.or_else(|| time.own_clock().map(|clock| clock.millis(time.now))).unwrap_or_default();
            if let (PartBody::Lookup { digests, .. }, Some(shard)) = (&self.body, replica.machine.counting()) {
                shard.look_up((seed, time.cluster.level()), self.scope, (keys, digests), counts);
                deadlines.clear();
            }
        }
        Some(PartReply { ticket: self.ticket, shard: replica.shard, body })
    }
}

fn find_among(counters: &Counters, keys: &PackedKeys, time: UnixMillis, due: &mut PackedKeys) {
    let is_hidden = |state: KeyState| counters.is_hidden(state.deadline) && !mutant!("gets-delete-held-keys");
    let hasher = counters.hasher();
    let state = |key| counters.state(hasher.hash(key), key);
    let is_due = |key: &_| state(*key).is_some_and(|state| state.is_due(time) && !is_hidden(state));
    keys.iter().filter(is_due).for_each(|key| due.push(key));
}

impl Replica {
    /// Whether any key of its applied state has a deadline.
    #[inline]
    pub(crate) fn has_deadlines(&self) -> bool {
        self.machine.counting().is_some_and(|shard| shard.tables.has_deadlines())
    }

    /// Comes before each read and each sweep of keys.
    #[inline]
    pub(crate) fn update_jumps(&mut self, time: ClusterTime<'_>) {
        let is_wanted = |shard: &&mut CountingShard| shard.is_consistent() && !mutant!("keys-not-held");
        if let Some(shard) = self.machine.counting_mut().filter(is_wanted) {
            shard.tables.hold_back(time.jumps());
        }
    }
}

/// The injected bug `replicas-expire-by-their-clocks`.
fn delete_without_entry(time: ClusterTime<'_>, replica: &mut Replica, scope: PartScope, keys: &PackedKeys) {
    let hasher = scope.hasher(time.cluster.map().routing_seed);
    if let Some(counters) = replica.machine.counting_mut().and_then(|shard| shard.counters_of_mut(scope)) {
        counters.set_entry_millis(time.entry_millis());
        keys.iter().for_each(|key| _ = counters.operate(hasher.hash(key), key, |state| state));
    }
}

/// Empties a column of deadlines if no key has one.
pub(super) fn omit_if_none(deadlines: &mut Vec<Option<UnixMillis>>) {
    if deadlines.iter().all(Option::is_none) {
        *deadlines = Vec::new();
    }
}
