//! Reads that may be served, but wait for the budget of a turn.
//!
//! One message can confirm all the bulk Gets that a shard has received during a pause, so they take turns with the long
//! reads. And after a split, a read waits until its replica has taken the tables that it needs.

use crate::store::Store;
use crate::store::budget::Job;
use crate::store::counting::CountingShard;
use crate::store::part::{PartBody, RequestClass, Ticket};
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{ShardId, UnixMillis};
use dkc_types::namespace::PartScope;

/// A Get of up to this many keys is served as soon as it is confirmed.
const UNPACED_KEYS_MAX: usize = 64;
/// Reading this many keys is one unit of work.
const KEYS_PER_WORK: usize = 2;

/// A linearizable read that is confirmed.
pub(super) struct PacedRead {
    pub(super) shard: ShardId,
    pub(super) ticket: Ticket,
    pub(super) body: PartBody,
    pub(super) class: RequestClass,
    /// Set if it has waited for a sweep.
    pub(super) time: Option<UnixMillis>,
}

/// The number of keys that a Get or a lookup reads.
fn keys_of(body: &PartBody) -> usize {
    match body.unscoped() {
        PartBody::Get { keys, earlier, .. } => keys.len() * (1 + earlier.len()),
        PartBody::Lookup { keys, .. } => keys.len(),
        _ => 0,
    }
}

/// Whether a confirmed read has to wait for the budget.
#[inline]
pub(super) fn is_paced(body: &PartBody, class: RequestClass) -> bool {
    class != RequestClass::Light && keys_of(body) > UNPACED_KEYS_MAX && !mutant!("confirmed-gets-ignore-the-budget")
}

/// The tables that a read uses. `None` if it needs the whole state.
fn scopes_of(body: &PartBody) -> Option<Vec<PartScope>> {
    use PartBody::{Get, Lookup, Prefix, Rank, Rankings, Scoped, TopK};
    match (body, body.unscoped()) {
        (_, Rankings(list)) => Some(list.queries.iter().map(|(scope, _)| *scope).collect()),
        (_, Get { .. } | Lookup { .. } | TopK { .. } | Rank(_) | Prefix { .. }) => {
            Some(vec![if let Scoped(scope, _) = body { *scope } else { PartScope::DEFAULT }])
        }
        _ => None,
    }
}

impl CountingShard {
    /// During a division: whether a read has to wait. A table with deadlines may need a sweep, and that needs all tables.
    #[cold]
    pub(super) fn lacks_tables_for(&self, body: &PartBody) -> bool {
        let is_ready = |scope: PartScope| {
            !self.tables.lacks_tables_of(scope) && self.counters_of(scope).is_none_or(|one| one.deadline_count() == 0)
        };
        !scopes_of(body).is_some_and(|scopes| scopes.into_iter().all(is_ready))
            && !mutant!("children-are-read-before-they-have-their-tables")
    }
}

impl Store {
    /// Gives each of these reads a step, as far as the budget allows.
    pub(super) fn run_paced_reads(&mut self) {
        for _ in 0..self.reads.paced.len() {
            if !self.budget.allows(Job::LongReads) {
                return;
            }
            let Some(PacedRead { shard, ticket, body, class, time }) = self.reads.paced.pop_front() else { return };
            let Some(position) = self.position_of(shard) else { continue };

            let replica = &mut self.replicas[position];
            if let Some(state) = replica.machine.counting_mut().filter(|state| state.tables.is_dividing()) {
                let own = scopes_of(&body).unwrap_or_default();
                if !own.into_iter().any(|scope| state.tables.take_tables_of(scope)) && state.lacks_tables_for(&body) {
                    state.tables.run_division_step();
                }
                self.memory.update(replica);
                self.checkpoints.unfinished_tables.insert(shard);
            }

            let work = keys_of(&body) / KEYS_PER_WORK + self.replicas[position].machine.take_work();
            self.read_state(position, ticket, body, class, ReadConsistency::Linearizable, time);
            self.budget.charge(Job::LongReads, work);
        }
    }
}
