//! How much memory a store uses for counters and sessions.

mod defragmenter;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::store::command::{Batch, CommandPart};
use crate::store::counting::CountingShard;
use crate::store::counting::events::are_known;
use crate::store::counting::id_backups::{adds_no_ids, adds_no_keyless_ids};
use crate::store::counting::operations::may_create;
use crate::store::counting::tables::{DroppedTables, key_of};
use crate::store::machine::StateMachine;
use crate::store::replica::Replica;
use defragmenter::{Defragmenter, Usage};
use dkc_counters::{Increment, Pool};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NamespaceId, UnixSeconds};
use dkc_types::limits::SESSION_WINDOW_BYTES_REDUCED;
use dkc_types::location::StoreLocation;
use dkc_types::reservation::EventAction;
use dkc_types::session::RequestSeq;
use dkc_wire::calls::{AnyControl, Payload};

/// Bytes of pages and frames that [`MemoryUse::reclaim`] handles, unless the store grows.
pub(crate) const RECLAIM_BYTES_USUAL: usize = 256 << 10;
/// So long a store counts as full, or as over a quota, after it has said so. If it dies, the others go on without it.
pub(crate) const FULL_MICROS_MAX: u64 = 5_000_000;
/// Pages that [`MemoryUse::repack_over_quota`] repacks at a time.
const QUOTA_REPACK_PAGES_MAX: usize = 2;

/// The memory of a store's replicas. Their counters take it from a pool that no other store uses.
pub(crate) struct MemoryUse {
    pool: Pool,
    defragmenter: Defragmenter,
    /// The tables of replicas that were removed, or replaced by a snapshot. The limit no longer counts them.
    dropped: DroppedTables,
    replicas: ReplicaMemory,
    table_changes: TableChanges,
    pub(crate) scans: ScanMemory,
    /// Until when other stores count as full that have said so.
    full_stores: BTreeMap<StoreLocation, Micros>,
}

/// The memory of a store's scans. The limit of the counters does not count it.
pub(crate) struct ScanMemory {
    pub(crate) bytes: usize,
    /// The node's memory account covers this much. The rest is in the room that the counters leave.
    pub(crate) charged_bytes_max: usize,
}

impl ScanMemory {
    pub(crate) fn charged_bytes(&self) -> usize {
        self.bytes.min(self.charged_bytes_max)
    }

    /// What scans take of the room that the counters leave.
    pub(crate) fn uncharged_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.charged_bytes_max) as u64
    }
}

/// Memory of one replica, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaMemory {
    /// All of it.
    pub(crate) bytes: u64,
    /// What deduplication tables take of it.
    pub(crate) session_bytes: u64,
    /// How much more it would be without compression.
    pub(crate) saved_bytes: u64,
}

/// By how many bytes the replicas of a store have grown and shrunk since its start, without their sessions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TableChanges {
    pub(crate) grown_bytes: u64,
    pub(crate) freed_bytes: u64,
}

/// How much the sessions of a shard may grow while it takes no new keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionRoom {
    /// As much as at any other time.
    Unlimited,
    /// Each session may remember little.
    Reduced,
    /// The same, and only sessions that the shard knows are admitted.
    OnlyKnown,
}

impl MemoryUse {
    pub(crate) fn new(pool: Pool, replicas: &mut [Replica]) -> MemoryUse {
        let mut memory = MemoryUse {
            pool,
            defragmenter: Defragmenter::default(),
            dropped: DroppedTables::default(),
            replicas: ReplicaMemory::default(),
            table_changes: TableChanges::default(),
            scans: ScanMemory { bytes: 0, charged_bytes_max: usize::MAX },
            full_stores: BTreeMap::new(),
        };
        replicas.iter_mut().for_each(|replica| memory.update(replica));
        memory
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Notes a replica's present use. Has to be called after each change of its state.
    pub(crate) fn update(&mut self, replica: &mut Replica) {
        let now = replica.memory();
        if now == replica.accounted {
            return;
        }

        let before = std::mem::replace(&mut replica.accounted, now);
        let ReplicaMemory { bytes, session_bytes, saved_bytes } = self.replicas;
        self.replicas = ReplicaMemory {
            bytes: bytes + now.bytes - before.bytes,
            session_bytes: session_bytes + now.session_bytes - before.session_bytes,
            saved_bytes: saved_bytes + now.saved_bytes - before.saved_bytes,
        };

        let table_bytes_before = before.bytes - before.session_bytes;
        let table_bytes = now.bytes - now.session_bytes;
        self.table_changes.grown_bytes += table_bytes.saturating_sub(table_bytes_before);
        self.table_changes.freed_bytes += table_bytes_before.saturating_sub(table_bytes);
    }

    /// Tells quotas when to measure again.
    #[inline]
    pub(crate) fn table_changes(&self) -> TableChanges {
        self.table_changes
    }

    /// Repacks a few pages of the namespaces that are over a quota, ahead of the maintenance. More would delay the
    /// requests of other namespaces.
    #[cold]
    pub(crate) fn repack_over_quota(&mut self, replica: &mut Replica, is_over: impl Fn(NamespaceId) -> bool) {
        for _ in 0..QUOTA_REPACK_PAGES_MAX {
            if !replica.machine.counting_mut().is_some_and(|shard| shard.tables.repack_page_of(&is_over)) {
                break;
            }
            self.update(replica);
        }
    }

    /// Repacks pages of a replica for as long as memory is full. A client that has deleted keys to make room must not
    /// be refused because maintenance has not run yet.
    pub(crate) fn repack_while_full(&mut self, replica: &mut Replica, bytes_max: u64) {
        while replica.machine.counting().is_some_and(|shard| shard.tables.has_memory_to_free())
            && self.is_full(bytes_max)
            && replica.machine.counting_mut().is_some_and(|shard| shard.tables.repack_page())
        {
            self.update(replica);
        }
    }

    /// A replica is dropped.
    pub(crate) fn forget(&mut self, replica: &Replica) {
        self.replicas.bytes -= replica.accounted.bytes;
        self.replicas.session_bytes -= replica.accounted.session_bytes;
        self.replicas.saved_bytes -= replica.accounted.saved_bytes;
        self.table_changes.freed_bytes += replica.accounted.bytes - replica.accounted.session_bytes;
    }

    /// Frees a state that is gone, in slices.
    pub(crate) fn free_later(&mut self, machine: StateMachine) {
        if let StateMachine::Counters(shard) = machine {
            shard.tables.drop_into(&mut self.dropped);
        }
    }

    /// Memory that the replicas use, in bytes.
    pub(crate) fn replica_bytes(&self) -> u64 {
        self.replicas.bytes
    }

    /// The part of it that the deduplication tables use.
    pub(crate) fn session_bytes(&self) -> u64 {
        self.replicas.session_bytes
    }

    /// How many more bytes the replicas would use without compression.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.replicas.saved_bytes
    }

    /// Memory in use, in bytes: that of the replicas, and its padding in the pool. The limit and the metric count this.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.bytes() - self.pool.reusable_bytes() as u64
    }

    /// Memory that was taken from the system, in bytes: by the replicas, and what they have left in the pool.
    pub(crate) fn bytes(&self) -> u64 {
        self.replicas.bytes + (self.pool.symbol_bytes() + self.pool.free_bytes()) as u64
    }

    /// Whether there is no memory for new keys.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        self.used_bytes() >= bytes_max
    }

    /// The memory that ordered indexes may have. Their leaves cannot move, so they give way to the defragmenter.
    pub(crate) fn room_for_indexes(&self, bytes_max: u64) -> u64 {
        let taken_bytes = self.used_bytes() + self.scans.uncharged_bytes();
        if self.defragmenter.is_moving_pages() { 0 } else { bytes_max.saturating_sub(taken_bytes) }
    }

    /// Whether [`MemoryUse::reclaim`] has work to do.
    pub(crate) fn can_reclaim(&self, bytes_max: u64) -> bool {
        !self.dropped.is_empty()
            || self.defragmenter.has_work(Usage { pool: &self.pool, used_bytes: self.used_bytes(), bytes_max })
    }

    /// Does a bounded piece of the work that frees dropped states, and keeps free memory within the limit. Returns
    /// about how many bytes it has handled.
    pub(crate) fn reclaim(&mut self, bytes_max: u64, replicas: &mut [Replica]) -> usize {
        if !self.dropped.is_empty() {
            self.dropped.free_slice();
            return RECLAIM_BYTES_USUAL;
        }
        let usage = Usage { pool: &self.pool, used_bytes: self.used_bytes(), bytes_max };
        self.defragmenter.run_slice(usage, replicas)
    }

    /// Another store says whether it has memory for new keys.
    pub(crate) fn note_full(&mut self, now: Micros, store: StoreLocation, memory_full: bool) {
        if memory_full {
            self.full_stores.insert(store, now.plus(FULL_MICROS_MAX));
        } else {
            self.full_stores.remove(&store);
        }
    }

    /// Whether a voter of this shard has no memory for new keys. All voters have the same keys, but each store has its
    /// own limit.
    pub(crate) fn is_full_at_voter(&self, now: Micros, replica: &Replica) -> bool {
        let is_full = |at: &StoreLocation| self.full_stores.get(at).is_some_and(|until| now < *until);
        let mut members = replica.group.current_configuration().members().iter().filter(|member| member.incoming);
        !self.full_stores.is_empty()
            && members.any(|member| is_full(&member.location))
            && !mutant!("memory-of-followers-ignored")
    }

    /// The room for sessions while there is no memory for new keys. New sessions are admitted until they fill a
    /// reserve.
    pub(crate) fn session_room(&self, reserve_bytes: u64) -> SessionRoom {
        let has_reserve = self.replicas.session_bytes < reserve_bytes || mutant!("session-reserve-unlimited");
        if has_reserve { SessionRoom::Reduced } else { SessionRoom::OnlyKnown }
    }
}

impl CountingShard {
    /// Whether applying a part takes hardly any memory: it adds no key or id, and its session fits into `session_room`.
    /// False for a part that cannot be read.
    pub(crate) fn needs_no_memory(
        &self,
        routing_seed: u64,
        time: Option<UnixSeconds>,
        encoded: &[u8],
        session_room: SessionRoom,
    ) -> bool {
        let is_admitted = |session| session_room != SessionRoom::OnlyKnown || self.windows.knows(session);
        let mut batch = Batch::of_part(encoded);
        match batch.next_part() {
            // Deletes always pass. Otherwise nothing could ever free memory.
            Ok(Some(CommandPart::Increments { rule, .. }))
                if rule.update.deletes() && !mutant!("deletes-refused-when-memory-is-full") =>
            {
                true
            }
            // A part that is refused for its period, or was applied before, counts nothing. The keys of a retry may be
            // gone by now, with their period.
            Ok(Some(CommandPart::Increments { scope, rule, stamped, events, .. }))
                if self.tables.refusal(scope, rule.level, time) == Some(ErrorCode::NoPeriod)
                    || (self.tables.is_closed(scope)
                        && events.is_none_or(|events| events.action != EventAction::Correct))
                    || self.was_applied(stamped.as_ref()) =>
            {
                true
            }

            // Any other increments need room in their session, and must add nothing to their table.
            Ok(Some(CommandPart::Increments { scope, count, stamped, cases, events, .. })) => {
                let hasher = scope.hasher(routing_seed);
                let counters = self.counters_of(scope);
                let fits_session = |stamp: &RequestSeq| {
                    let is_small = || self.windows.has_room_within(stamp, SESSION_WINDOW_BYTES_REDUCED);
                    session_room == SessionRoom::Unlimited || (is_admitted(stamp.session) && is_small())
                };

                // A new event id or hold takes memory even if its key exists. A settle takes the place of its hold.
                if let Some(events) = events {
                    let table = self.tables.get(key_of(scope));
                    return stamped.is_none_or(|stamped| fits_session(&stamped.stamp))
                        && (events.action.releases()
                            || table.is_some_and(|table| are_known(table, hasher, batch, events)));
                }

                // The "delta" of an operation is the offset of its cases.
                !(cases.is_some() && mutant!("operations-refused-when-memory-is-full"))
                    && stamped.is_none_or(|stamped| fits_session(&stamped.stamp))
                    && (0..count).all(|_| {
                        let increment = batch.next_increment(hasher);
                        let exists = |one: Increment<'_>| {
                            counters.and_then(|counters| counters.count(one.hash, one.key)).is_some()
                        };
                        let creates = |one: Increment<'_>| cases.is_none_or(|lists| may_create(lists, one.delta));
                        increment.is_ok_and(|one| exists(one) || !creates(one))
                    })
            }

            // Parts without increments.
            Ok(Some(CommandPart::Attach { session, .. } | CommandPart::Resolve(RequestSeq { session, .. }))) => {
                is_admitted(session)
            }
            Ok(Some(CommandPart::Call(call)))
                if let Ok(AnyControl::RestoreEventIds(call)) = AnyControl::decode(call) =>
            {
                adds_no_ids(self, &call)
            }
            Ok(Some(CommandPart::Call(call)))
                if let Ok(AnyControl::RestoreKeylessIds(call)) = AnyControl::decode(call) =>
            {
                adds_no_keyless_ids(self, &call)
            }
            // Neither adds keys.
            Ok(Some(CommandPart::Namespaces(_) | CommandPart::Call(_))) => true,
            _ => false,
        }
    }
}
