//! Expiry: how due keys go, and what reads see of them.
//!
//! **Only log entries delete keys.** Each increment and each operation first deletes its own key if that is due at the time
//! of the entry. A *sweep* is a part of operations without cases, so it does only that. The leader looks for due keys and
//! names them. A key that was renewed meanwhile stays.
//!
//! **A linearizable read never hides a key.** An entry with an earlier time could still renew it, and the key would be back.
//! Instead the read notes its time once, and is answered from a state in which no key that it covers is due at that time:
//!
//! ```text
//! read ─► nothing due ───────────────────────────────────────────────► reply
//!     └─► follower: redirect ─► leader: waits ─► sweep is applied ──┘
//! ```
//!
//! A get and a range read cover the keys that they return. A TopK and a scan cover the table: they wait until no page has
//! a bound at or before their time. A local get hides due keys, and a local TopK may count them.
//!
//! **A backup needs no log write.** While disks keep sweeps from being committed, scans and range reads return due keys with
//! their deadlines. Other reads of due keys are refused.
//!
//! **Only the cluster's time counts.** A store that does not know it sets no deadline, and serves a key that has one only to
//! local reads. Other keys are not affected (`expiry/untimed.rs`).

mod sweep;
mod untimed;

pub(crate) use sweep::{SweepTotals, Sweeper};

use crate::counters::Counters;
use crate::mutant::mutant;
use crate::store::Store;
use crate::store::counting::CountingShard;
use crate::store::counting::backups::keys_in_range;
use crate::store::counting::tables::{TableKey, key_of};
use crate::store::part::{PartAnswer, PartBody, PartReply, Ticket};
use crate::store::replica::Replica;
use crate::types::consistency::ReadConsistency;
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, KeyHash, UnixMillis};
use crate::types::keys::PackedKeys;
use crate::types::namespace::PartScope;
use crate::wire::calls::AnyCall;

/// How many reads of a shard may wait for a sweep.
const WAITING_READS_MAX: usize = 4_096;

/// A linearizable read that its group has confirmed.
pub(crate) struct ConfirmedRead {
    pub(crate) ticket: Ticket,
    pub(crate) scope: PartScope,
    pub(crate) body: PartBody,
    /// The time that it has noted.
    pub(crate) time: Option<UnixMillis>,
}

/// What keeps a read from being answered.
enum Due {
    /// The store does not know the time.
    Unknown,
    /// These keys of a table.
    Keys(TableKey, PackedKeys),
    /// Any key of a table may be due at this time.
    Table(TableKey, UnixMillis),
}

impl ConfirmedRead {
    /// The table that it reads, if it reads one.
    fn table(&self) -> Option<TableKey> {
        match &self.body {
            PartBody::Call(call) if let AnyCall::ReadRange(range) = &**call => Some(range.table),
            PartBody::Call(_) => None,
            _ => Some(key_of(self.scope)),
        }
    }

    /// Whether it copies keys with their deadlines, for a backup or an export.
    fn is_copy(&self) -> bool {
        matches!(self.body, PartBody::Scan(_) | PartBody::Call(_))
    }

    /// Notes the time `now`, unless it has an earlier one. Returns what is due at its time.
    fn find_due(&mut self, shard: &CountingShard, routing_seed: u64, now: Option<UnixMillis>) -> Option<Due> {
        let table = self.table()?;
        let counters = &shard.tables.get(table).filter(|table| table.counters.deadline_count() > 0)?.counters;
        let seed = table.0.routing_seed(routing_seed);
        let Some(now) = now else {
            // Any deadline may have passed.
            return self.due_at((table, counters), seed, UnixMillis(u64::MAX)).map(|_| Due::Unknown);
        };
        // If the time moved on, a table whose keys expire all the time would never be read.
        let noted = self.time.filter(|_| !mutant!("read-time-moves-on"));
        let time = *self.time.insert(noted.map_or(now, |noted| noted.min(now)));
        self.due_at((table, counters), seed, time)
    }

    fn due_at(&self, (table, counters): (TableKey, &Counters), seed: u64, time: UnixMillis) -> Option<Due> {
        if !counters.may_have_due(time) {
            return None;
        }
        let mut due = PackedKeys::default();
        match &self.body {
            PartBody::Get { .. } if mutant!("reads-hide-due-keys") => {}
            PartBody::Get { keys, .. } => find_among(counters, seed, keys, time, &mut due),
            PartBody::Call(call) if let AnyCall::ReadRange(range) = &**call => {
                let found = keys_in_range(counters, range).counters.into_iter();
                let found = found.filter(|one| one.deadline.is_some_and(|at| at <= time));
                found.for_each(|one| one.key.with(|key| due.push(key)));
            }
            _ => return (!mutant!("top-lists-due-keys")).then_some(Due::Table(table, time)),
        }
        (!due.is_empty()).then_some(Due::Keys(table, due))
    }
}

fn find_among(counters: &Counters, seed: u64, keys: &PackedKeys, time: UnixMillis, due: &mut PackedKeys) {
    let is_due = |key: &&[u8]| counters.state(KeyHash::of(seed, key), key).is_some_and(|state| state.is_due(time));
    keys.iter().filter(is_due).for_each(|key| due.push(key));
}

impl Replica {
    /// Whether any key of its applied state has a deadline.
    #[inline]
    pub(crate) fn has_deadlines(&self) -> bool {
        self.machine.counting().is_some_and(|shard| shard.tables.has_deadlines())
    }
}

impl Store {
    /// The time by which keys expire, if it is known and the cluster's format level allows for deadlines.
    pub(crate) fn entry_millis(&self) -> Option<UnixMillis> {
        let clock = self.clock().or_else(|| self.own_clock().filter(|_| mutant!("keys-expire-by-the-own-clock")));
        clock.filter(|_| self.level() >= FormatLevel::DEADLINES).map(|clock| clock.millis(self.now))
    }

    /// As a leader without the time: whether entries that are not applied yet may set deadlines.
    pub(in crate::store) fn may_get_deadlines(&self, replica: &Replica) -> bool {
        self.level().max(self.config.adopted_level) >= FormatLevel::DEADLINES
            && self.own_clock().is_some()
            && !mutant!("unapplied-deadlines-overlooked")
            && replica.machine.counting().is_some()
            && (!replica.group.has_applied_own_term()
                || replica.group.applied() < replica.sweeper.last_timed().min(replica.group.last()))
    }

    /// Returns a read, with its time, if the present state may answer it. Otherwise the read waits for a sweep, or is
    /// redirected.
    pub(crate) fn admit_read(&mut self, position: usize, mut read: ConfirmedRead) -> Option<ConfirmedRead> {
        let (seed, now) = (self.config.founding_map.routing_seed, self.entry_millis());
        let skips_sweep = read.is_copy() && self.is_sweep_blocked(&self.replicas[position]);
        let replica = &mut self.replicas[position];
        let Some(due) = replica.machine.counting().and_then(|shard| read.find_due(shard, seed, now)) else {
            return Some(read);
        };
        let ticket = read.ticket;
        let body = if matches!(due, Due::Unknown) || !replica.group.is_leader() {
            replica.postpone(read.body.within(read.scope))
        } else if skips_sweep {
            #[cfg(any(test, feature = "sim"))]
            {
                self.sweeps.was_skipped = true;
            }
            return Some(read);
        } else if replica.sweeper.reads.len() >= WAITING_READS_MAX {
            PartAnswer::Refused { code: ErrorCode::Overloaded }
        } else {
            replica.sweeper.wait(self.now, read);
            self.schedule.set_timer(self.now, replica);
            return None;
        };
        self.output.replies.push(PartReply { ticket, shard: replica.shard, body });
        None
    }

    /// Handles a get in a shard with deadlines. Without a time, a local get hides nothing, and its time left is by this node's
    /// clock.
    #[inline(never)]
    pub(crate) fn get_expiring(&mut self, position: usize, read: ConfirmedRead, reading: ReadConsistency) {
        let read = match reading {
            ReadConsistency::Linearizable => self.admit_read(position, read),
            ReadConsistency::Local => Some(ConfirmedRead { time: self.entry_millis(), ..read }),
        };
        let Some(ConfirmedRead { ticket, scope, body: PartBody::Get { keys, .. }, time }) = read else { return };
        if mutant!("replicas-expire-by-their-clocks") {
            self.delete_without_entry(position, scope, &keys);
        }
        let (replica, seed) = (&self.replicas[position], self.config.founding_map.routing_seed);
        let mut answer = replica.get(seed, scope, &keys, replica.age_micros(self.now, reading));
        if let PartAnswer::Counts { counts, deadlines, time: read_at, .. } = &mut answer {
            for (count, deadline) in counts.iter_mut().zip(deadlines.iter_mut()) {
                if deadline.zip(time).is_some_and(|(deadline, time)| deadline <= time) {
                    (*count, *deadline) = (None, None);
                }
            }
            omit_if_none(deadlines);
            *read_at = time.or_else(|| self.own_clock().map(|clock| clock.millis(self.now))).unwrap_or_default();
        }
        self.output.replies.push(PartReply { ticket, shard: replica.shard, body: answer });
    }

    /// Number of keys with a deadline in the shards that are led here.
    #[must_use]
    pub fn expiring_keys(&self) -> u64 {
        let led = self.replicas.iter().filter(|replica| replica.group.is_leader());
        let tables =
            led.filter_map(|replica| replica.machine.counting()).flat_map(|shard| shard.tables.with_deadlines());
        tables.map(|(_, counters)| counters.deadline_count()).sum()
    }

    /// How many due keys leaders here have put into sweeps since the start.
    #[must_use]
    pub fn swept_keys(&self) -> u64 {
        self.sweeps.keys
    }

    /// The injected bug `replicas-expire-by-their-clocks`.
    fn delete_without_entry(&mut self, position: usize, scope: PartScope, keys: &PackedKeys) {
        let (seed, time) = (scope.namespace.routing_seed(self.config.founding_map.routing_seed), self.entry_millis());
        if let Some(counters) =
            self.replicas[position].machine.counting_mut().and_then(|shard| shard.counters_of_mut(scope))
        {
            counters.set_entry_millis(time);
            keys.iter().for_each(|key| _ = counters.operate(KeyHash::of(seed, key), key, |state| state));
        }
    }

    /// Redirects the reads of a replica that wait for a sweep.
    pub(crate) fn redirect_sweep_reads(&mut self, position: usize) {
        let replica = &mut self.replicas[position];
        for (_, ConfirmedRead { ticket, scope, body, .. }) in std::mem::take(&mut replica.sweeper.reads) {
            self.output.replies.push(PartReply {
                ticket,
                shard: replica.shard,
                body: replica.postpone(body.within(scope)),
            });
        }
    }
}

/// Empties a column of deadlines if no key has one.
pub(super) fn omit_if_none(deadlines: &mut Vec<Option<UnixMillis>>) {
    if deadlines.iter().all(Option::is_none) {
        *deadlines = Vec::new();
    }
}
