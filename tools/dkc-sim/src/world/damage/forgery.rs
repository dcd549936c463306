//! Replica checks. They run in many worlds, where they must never report a mismatch, whatever the faults. Some of these worlds
//! end with a forged replica, the leader or a follower. Then:
//!
//! - that replica, and no other, must be quarantined within a few passes;
//! - every store must serve, with the right counts, also after crashes of any node;
//! - the quarantine must last until the replica has left its node.
//!
//! While the third replica waits for a snapshot, the other two are tied. Neither may then answer a read. The world
//! restarts the forged one, as an operator would, and ends if its checkpoint has the forgery too.
//!
//! A forged leader that sends a snapshot before it is found passes its counts on, and they may get a majority. Replica
//! checks promise nothing then, and the world ends.

use std::collections::BTreeMap;

use crate::workload::{ClientRequest, CountersAsked};
use crate::world::World;
use dkc_engine::store::Store;
use dkc_engine::store::output::ReplicaEvent;
use dkc_types::cluster::{ClusterChange, ClusterSettings};
use dkc_types::ids::{Index, Micros, ReplicaId, ShardId};
use dkc_types::location::StoreLocation;
use dkc_types::prng::{Prng, mix};

/// The time of a pass in a healed world. More checks would keep it from coming to rest, and with a cache smaller than an
/// entry they would outdate every snapshot.
const HEALED_PASS_MICROS: u64 = 30_000_000;
/// The time of a pass while a forgery waits to be found.
const FORGED_PASS_MICROS: u64 = 200_000;
/// The pass under way, a whole one, and one for a change of leader, which loses the checksums on their way.
const PASSES_MAX: u64 = 4;
/// After this time, a dispute is taken for a tie that no third replica will end.
const TIE_MICROS: u64 = 30_000_000;

/// The replica checks of a world.
pub(in crate::world) struct Forgery {
    /// The time of a pass during the faults; 0 if the world has no checks.
    pass_micros: u64,
    is_searched: bool,
    /// The replica that was forged.
    forged: Option<(ShardId, StoreLocation)>,
    /// Whether it has sent a snapshot since.
    has_spread: bool,
    /// Whether its leader has named it as diverged.
    is_named: bool,
    /// Whether only an operator could still tell which replica was forged.
    is_undecidable: bool,
    /// When its leader first saw two replicas differ.
    disputed_at: Option<Micros>,
    /// What the forged replica had applied when the last pass ended.
    applied: Option<Index>,
    /// The passes that have ended while the forged replica took part.
    passes: BTreeMap<ShardId, u64>,
}

impl Forgery {
    pub(in crate::world) fn new(seed: u64) -> Forgery {
        let mut prng = Prng::new(mix(seed ^ 0xc4ec));
        let pass_micros = if seed % 4 == 1 { 10_000 << prng.below(6) } else { 0 };
        Forgery {
            pass_micros,
            is_searched: false,
            forged: None,
            has_spread: false,
            is_named: false,
            is_undecidable: false,
            disputed_at: None,
            applied: None,
            passes: BTreeMap::new(),
        }
    }
}

impl World {
    /// The present value of `--scrub-every`.
    pub(in crate::world) fn pass_micros(&self) -> u64 {
        match self.forgery.pass_micros {
            0 => 0,
            _ if self.forgery.is_searched => FORGED_PASS_MICROS,
            _ if self.is_healed && (!self.will_forge() || self.forgery.forged.is_some()) => HEALED_PASS_MICROS,
            _ if self.is_healed => HEALED_PASS_MICROS / 10,
            micros => micros,
        }
    }

    /// Whether this world ends with a forgery.
    pub(in crate::world) fn will_forge(&self) -> bool {
        self.seed % 16 == 5
    }

    /// Only a forged replica may cause a mismatch.
    pub(in crate::world) fn note_check_event(&mut self, event: ReplicaEvent) -> Result<(), String> {
        match (event, self.forgery.forged) {
            (ReplicaEvent::CheckPassEnded { shard }, _) => {
                self.report.check_passes += 1;
                // A replica that waits for a snapshot applies no checks.
                let forged = self.forgery.forged.filter(|(forged, _)| *forged == shard);
                let applied = forged.and_then(|(_, at)| Some(self.store_at(self.site(at))?.group(shard)?.applied()));
                let is_absent = applied.is_some_and(|applied| self.forgery.applied.replace(applied) == Some(applied));
                *self.forgery.passes.entry(shard).or_default() += u64::from(!is_absent);
            }
            (ReplicaEvent::Disputed { shard }, Some((forged, _))) if shard == forged => {
                self.forgery.disputed_at.get_or_insert(self.now);
            }
            (ReplicaEvent::Mismatch { shard, diverged }, Some((forged, at)))
                if shard == forged && (diverged == at || self.forgery.has_spread) =>
            {
                self.forgery.is_named = true;
            }
            _ => return Err(format!("a false alarm: {event:?}")),
        }
        Ok(())
    }

    /// A replica of this shard has installed a snapshot from its leader.
    pub(in crate::world) fn note_snapshot(&mut self, shard: ShardId) {
        self.report.installed += 1;
        let leader = self.leader_of(shard).map(|(store, _)| (shard, store.location()));
        self.forgery.has_spread |= self.forgery.is_searched && leader == self.forgery.forged;
    }

    /// The last phase of a world that [will forge](World::will_forge), with the checks of its end.
    pub(in crate::world) fn end_with_forgery(&mut self) -> Result<(), String> {
        self.forge_replica()?;
        if self.forgery.has_spread || self.forgery.is_undecidable { Ok(()) } else { self.check_at_end() }
    }

    fn forge_replica(&mut self) -> Result<(), String> {
        self.come_to_rest()?;
        // Splits are followed by moves, and the snapshots of a forged leader would give its counts a majority.
        if let Some(state) = self.cluster_state().filter(|_| self.splits.count() > 0) {
            let settings = ClusterSettings { balance: false, ..*state.settings() };
            self.ask_and_wait(Some(ClusterChange::Configure(settings)))?;
            self.fast_forward("a move does not end", |world| world.is_placed() && world.agree())?;
        }
        // A replica that is waiting for a snapshot sends no checksums.
        self.fast_forward("", World::agree).map_err(|what| what + &self.describe_lagging_replicas())?;
        let shard = self.random_counting_shard();
        let Some((store, group)) = self.leader_of(shard) else { return Ok(()) };
        let (leader, members) = (store.location(), group.current_configuration().members().to_vec());
        if members.iter().filter(|member| member.incoming).count() < 3 {
            return Ok(());
        }
        let random = members[self.prng.below(members.len() as u64) as usize].location;
        let forged = if self.prng.chance(1, 3) { leader } else { random };
        let (site, choice) = (self.site(forged), self.prng.bits());
        self.core(site).ok_or("a member does not run")?.store.forge(shard, choice);
        self.note(&format!("the replica of shard {shard} in store {site} is forged"));
        (self.forgery.forged, self.forgery.is_searched) = (Some((shard, forged)), true);
        let passes = |world: &World| world.forgery.passes.get(&shard).copied().unwrap_or(0);
        let last = passes(self) + PASSES_MAX;
        // The verdict needs round trips to reach the replica, and on a slow network each takes as long as a pass.
        let is_missed = |world: &World| passes(world) >= last + if world.forgery.is_named { PASSES_MAX } else { 0 };
        let is_tied = |world: &World| world.forgery.disputed_at.is_some_and(|at| at.plus(TIE_MICROS) <= world.now);
        let is_over = |world: &World| {
            world.is_quarantined(site, shard) || is_missed(world) || world.forgery.has_spread || is_tied(world)
        };
        self.fast_forward("replica checks do not go on", is_over)?;
        self.forgery.is_searched = false;
        if self.forgery.has_spread {
            return Ok(());
        }
        if self.store_at(site).is_some_and(|store| store.is_suspect(shard)) {
            return self.restart_suspect(site, shard);
        }
        if !self.is_quarantined(site, shard) {
            // The forged table may have been a period that has expired since.
            let store = self.store_at(site).ok_or("a member does not run")?;
            return self.check_state(store).map_err(|what| format!("a forgery is not found: {what}"));
        }
        self.report.forgeries_found += 1;
        self.report.forged_leaders += u64::from(forged == leader);
        let member = members.iter().find(|member| member.location == forged).ok_or("the leader is no member")?;
        self.serve_with_quarantine(site, shard, member.replica)
    }

    /// A restart rebuilds the forged replica from its checkpoint and log. If it stays wrong, it must not serve.
    fn restart_suspect(&mut self, site: usize, shard: ShardId) -> Result<(), String> {
        self.report.forgeries_tied += 1;
        self.read_all_tables()?;
        self.crash(site / self.stores, false)?;
        self.open_all()?;
        let until = self.now.plus(TIE_MICROS);
        self.fast_forward("the clock does not advance", |world| until <= world.now)?;
        self.forgery.is_undecidable = self.store_at(site).is_some_and(|store| store.is_suspect(shard));
        self.read_all_tables()
    }

    fn serve_with_quarantine(&mut self, site: usize, shard: ShardId, replica: ReplicaId) -> Result<(), String> {
        let forged = self.location(site);
        for node in [None, Some(site / self.stores), Some(self.prng.below(self.nodes.len() as u64) as usize)] {
            let power = self.prng.chance(1, 2);
            node.into_iter().try_for_each(|node| self.crash(node, power))?;
            self.open_all()?;
            let is_led = |world: &World| world.leader_of(shard).is_some_and(|(store, _)| store.location() != forged);
            self.fast_forward("a forged replica keeps leading", is_led)?;
            self.fast_forward("", World::agree).map_err(|what| what + &self.describe_lagging_replicas())?;
            if self.store_at(site).is_some_and(|store| store.group(shard).is_some())
                && !self.is_quarantined(site, shard)
            {
                return Err(format!("the quarantine in store {site} has ended"));
            }
            // The leader has to refuse that, unless a move has removed the forged replica.
            self.order_split(shard);
            self.check_serves(site)?;
            if self.ledger.split_entry(shard).is_some() {
                if self.ledger.last_configuration(shard).is_some_and(|at_split| at_split.member(replica).is_none()) {
                    return self.read_all_tables();
                }
                return Err(format!("shard {shard} is split, although a replica of it is quarantined"));
            }
            self.read_all_tables()?;
        }
        if self.active_nodes().len() > 3 {
            self.replication_factor_min = self.replication_factor_min.min(3);
            self.ask_and_wait(Some(ClusterChange::Configure(ClusterSettings {
                copies: 3,
                ..ClusterSettings::default()
            })))?;
            let number = self.cluster_state().and_then(|state| state.find(forged.node)).map(|(number, _)| number);
            self.ask_and_wait(number.map(ClusterChange::Decommission))?;
            self.settle()?;
            self.await_ends()?;
        }
        Ok(())
    }

    /// The first raw client reads all counts of all namespaces without periods. The model checks the replies.
    pub(in crate::world) fn read_all_tables(&mut self) -> Result<(), String> {
        let plain = self.namespaces.iter().filter(|namespace| namespace.periods.is_none());
        let scoped = plain.map(|one| CountersAsked { namespace: one.id, period: Some(0), scope: one.scope() });
        for counters in scoped.chain([CountersAsked::default()]).collect::<Vec<_>>() {
            [false, true].into_iter().for_each(|local| self.ask(0, counters, ClientRequest::TopK { k: 1_000, local }));
        }
        self.fast_forward("a read gets no reply", |world| world.raw_clients[0].waiting.is_empty())
    }

    fn store_at(&self, site: usize) -> Option<&Store> {
        self.nodes[site / self.stores].process.as_ref().map(|process| &process.stores[site % self.stores].store)
    }

    fn is_quarantined(&self, site: usize, shard: ShardId) -> bool {
        self.store_at(site).is_some_and(|store| store.is_quarantined(shard))
    }
}
