//! Ends the holds of erased keys, and all holds that are linked with them: the other keys of a call may have no count
//! yet by which to find them.
//!
//! A customer can have a million holds, which is too much for one step. So a replica *prepares* an erasure before it
//! applies the entry. It ends the holds in steps, in a copy of the table's map, and the entry swaps that copy in. Reads
//! and checkpoints never see a partial erasure, and the result does not depend on the steps. Only the first part of an
//! entry can be prepared, so a leader begins a new entry for each erasure.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::command::{Batch, Command, CommandError, CommandPart, WriteRule};
use crate::store::counting::CountingShard;
use crate::store::counting::operations::PartHead;
use crate::store::counting::tables::{Table, key_of};
use dkc_counters::Increment;
use dkc_counters::event_ids::IdKey;
use dkc_counters::holds::{HeldKey, HoldMap, StoredHold};
use dkc_mutant::mutant;
use dkc_types::event::EventDigest;
use dkc_types::ids::{FormatLevel, Index, KeyHash};
use dkc_types::metering::{Metering, is_group};
use dkc_types::namespace::PartScope;
use dkc_types::reservation::HoldHandle;
use dkc_types::update::Update;

/// The work of ending one hold, which changes three trees.
const END_WORK: usize = 4;

/// The linked calls whose other holds have to end.
#[derive(Default)]
pub(super) struct LinkedCalls {
    /// Their handles, by the first hash of their group.
    groups: BTreeMap<KeyHash, BTreeSet<HoldHandle>>,
    /// Where the search of the first group continues.
    next: Option<IdKey>,
}

impl LinkedCalls {
    /// Ends these holds. If they `are_linked`, it notes their calls, unless no other key has a hold in them.
    pub(super) fn end_holds(&mut self, map: &mut HoldMap, holds: &[StoredHold], are_linked: bool) {
        for hold in holds {
            map.end(hold.id());
            if are_linked && map.in_call(hold.id()) > 0 {
                self.groups.entry(hold.id().hash.group_range().first).or_default().insert(hold.handle());
            }
        }
    }

    /// Visits up to `holds_max` holds of the first group, and ends those of the noted calls. Returns the work, or `None`
    /// if no group is left.
    fn run_step(&mut self, map: &mut HoldMap, holds_max: usize) -> Option<usize> {
        let group = self.groups.first_entry()?;
        let last = group.key().group_range().last;
        let from = self.next.unwrap_or(IdKey::first_of(*group.key()));
        let mut in_group = map.iter_from(from).take_while(|hold| hold.id().hash <= last);
        let mut visited = 0;
        let linked = in_group.by_ref().take(holds_max).inspect(|_| visited += 1);
        let linked: Vec<_> = linked.filter(|hold| group.get().contains(&hold.handle())).collect();
        self.next = in_group.next().map(|hold| hold.id());
        drop(in_group);

        if self.next.is_none() {
            group.remove();
        }
        linked.iter().for_each(|hold| _ = map.end(hold.id()));
        Some(visited + linked.len() * END_WORK)
    }

    /// Ends the other holds of all calls at once. Returns the work.
    pub(super) fn end_all(&mut self, map: &mut HoldMap) -> usize {
        std::iter::from_fn(|| self.run_step(map, usize::MAX)).sum()
    }
}

/// The holds that an erasure has yet to end.
struct Erasure {
    /// The keys that have holds, and whether those are linked. The next one is last.
    keys: Vec<(HeldKey, bool)>,
    calls: LinkedCalls,
}

impl Erasure {
    /// For the `count` keys that come next in a batch. Below format level 14, only the key of a group ends linked holds.
    fn new(
        table: &Table,
        routing_seed: u64,
        mut batch: Batch<'_>,
        (scope, rule, count): (PartScope, WriteRule, u32),
    ) -> Result<Erasure, CommandError> {
        let mut keys = Vec::new();
        batch.next_increments(scope.hasher(routing_seed), count as usize, &mut keys)?;
        let with_holds = keys.into_iter().rev().filter(|one| table.held(one.hash, one.key) > 0);
        let erased = |Increment { hash, key, .. }| {
            let mut are_linked =
                scope.metering == Metering::Usage && (rule.level >= FormatLevel::WRITE_RULES || is_group(key));
            if mutant!("erasures-keep-linked-holds") {
                are_linked = false;
            }
            (table.counters.held_key(hash, key), are_linked)
        };
        Ok(Erasure { keys: with_holds.map(erased).collect(), calls: LinkedCalls::default() })
    }

    /// Visits up to `holds_max` holds. Returns the work, or `None` if it is finished.
    fn run_step(&mut self, map: &mut HoldMap, holds_max: usize) -> Option<usize> {
        let Some(&(key, are_linked)) = self.keys.last() else { return self.calls.run_step(map, holds_max) };
        let holds: Vec<_> = map.of_key(key, EventDigest::default()).take(holds_max).collect();
        self.calls.end_holds(map, &holds, are_linked);
        if holds.len() < holds_max {
            self.keys.pop();
        }
        Some(holds.len() * END_WORK)
    }
}

/// The erasure with which the next entry begins. Not part of the replicated state.
pub(super) struct PreparedErasure {
    index: Index,
    rest: Erasure,
    /// The table's holds, without those that have ended so far.
    pub(super) holds: HoldMap,
}

impl PreparedErasure {
    pub(super) fn is_for(&self, index: Index) -> bool {
        self.index == index
    }
}

impl CountingShard {
    /// Does a step of the erasure with which the entry at `index` begins. Returns false if there is nothing to prepare.
    pub(super) fn prepare_erasure(&mut self, routing_seed: u64, index: Index, command: &Command<'_>) -> bool {
        if mutant!("erasures-end-holds-in-one-step") {
            return false;
        }
        let holds_max = self.tables.step_items().div_ceil(END_WORK);
        if self.erasure.as_ref().is_none_or(|prepared| !prepared.is_for(index)) {
            let Command::Batch(mut batch) = *command else { return false };
            let Ok(Some(CommandPart::Increments { scope, rule, count, .. })) = batch.next_part() else { return false };
            let is_large = |table: &&Table| rule.update == Update::Erase && table.holds.len() > holds_max as u64;
            let Some(table) = self.tables.get(key_of(scope)).filter(is_large) else { return false };
            let Ok(rest) = Erasure::new(table, routing_seed, batch, (scope, rule, count)) else { return false };
            self.erasure = Some(Box::new(PreparedErasure { index, rest, holds: table.holds.clone() }));
        }

        let work = self.erasure.as_mut().and_then(|erasure| erasure.rest.run_step(&mut erasure.holds, holds_max));
        work.inspect(|work| self.tables.charge(*work)).is_some()
    }

    /// Ends the holds of the keys that come next in a batch. `prepared` is that erasure, if it is the entry's first part.
    #[cold]
    pub(super) fn end_erased_holds(
        &mut self,
        routing_seed: u64,
        batch: Batch<'_>,
        &PartHead { scope, rule, count, .. }: &PartHead<'_>,
        prepared: Option<Box<PreparedErasure>>,
    ) -> Result<(), CommandError> {
        let Some(table) = self.tables.get_mut(key_of(scope)) else { return Ok(()) };
        let (mut rest, replaced) = match prepared {
            Some(prepared) => (prepared.rest, std::mem::replace(&mut table.holds, prepared.holds)),
            None => (Erasure::new(table, routing_seed, batch, (scope, rule, count))?, HoldMap::default()),
        };
        let work: usize = std::iter::from_fn(|| rest.run_step(&mut table.holds, usize::MAX)).sum();
        self.tables.charge(work);
        self.tables.free_holds(replaced);
        self.tables.account(key_of(scope));
        Ok(())
    }
}
