//! An operator closes and reopens past periods during the faults, while raw clients write and read them, and take the
//! steps of a backup. `model::closed_periods` and the drills have the laws.

use super::{DAYS, day_start};
use crate::workload::{ClientRequest, CountersAsked};
use crate::world::World;
use crate::world::peers::Lag;
use crate::world::raw_clients::WAITING_MAX;
use dkc_types::closing::ClosingChange;
use dkc_types::ids::{Revision, ShardId, UnixSeconds};
use dkc_types::namespace::Scope;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::prng::{Prng, mix};
use dkc_wire::client::NamespacesRequest;

const BRIEF_WAIT_MICROS: u64 = 100_000;
/// The requests of jobs after each step of an operator who closes their period.
const JOB_STEPS: usize = 12;

/// Whether periods are closed in the world of a seed.
pub(in crate::world) fn has_closings(seed: u64) -> bool {
    mix(seed ^ 0xc105).is_multiple_of(8)
}

impl World {
    /// Sometimes sends a request about a past period. It draws its own random numbers, so it leaves other worlds alone.
    pub(in crate::world) fn closing_event(&mut self) {
        if self.is_healed || !has_closings(self.seed) {
            return;
        }
        let prng = &mut Prng::new(mix(self.seed ^ mix(!self.report.events)));
        let client = prng.below(self.raw_clients.len() as u64) as usize;
        let odds = if self.is_cluster() { 24 } else { 8 };
        if !prng.chance(1, odds) || self.raw_clients[client].waiting.len() >= WAITING_MAX {
            return;
        }

        let Some((counters, at, after)) = self.choose_past_period(prng) else { return };
        let id = counters.namespace;
        let change = |change| ClientRequest::Namespaces(NamespacesRequest::Closing { id, change, after });
        let ask = match prng.below(32) {
            2 if self.workload.has_holds() => change(ClosingChange::ForceClose(at)),
            0..=2 => change(ClosingChange::Close(at)),
            3 => change(if prng.chance(1, 2) { ClosingChange::Reopen(at) } else { ClosingChange::ReopenAll }),
            4..=6 => ClientRequest::Closings,
            7 | 8 => ClientRequest::Namespaces(NamespacesRequest::List),
            9..=16 => ClientRequest::Get { keys: self.workload.keys().to_vec(), local: false },
            17..=19 => self
                .operation([CountEffect::Keep, CountEffect::Set(prng.below(1 << 20) as i64)][prng.below(2) as usize]),
            _ => self.workload.next(prng),
        };
        self.ask_about(client, counters, ask);
    }

    /// In a healed world, a period is closed while a node lags. Either it leads a shard and does not learn of the
    /// closing, or it learns of the closing and lacks the last counts. A client writes and takes backups before,
    /// meanwhile and afterwards. The node is salvaged alone while it lags, and at the end with all others.
    pub(in crate::world) fn close_while_a_node_lags(&mut self) -> Result<(), String> {
        if !has_closings(self.seed) {
            return Ok(());
        }
        let prng = &mut Prng::new(mix(!self.seed));
        self.ask_briefly(CountersAsked::default(), ClientRequest::Namespaces(NamespacesRequest::List))?;
        let Some((counters, at, after)) = self.choose_past_period(prng) else { return Ok(()) };

        let leader = |shard| self.leader_of(shard).map(|(store, _)| store.location().node);
        let informed = [leader(ShardId::META), Some(self.nodes[self.raw_clients[0].store / self.stores].id)];
        let leaders = Vec::from_iter(self.shards().filter_map(leader));
        let lag = [Lag::Meta, Lag::Namespaces, Lag::Counts][prng.below(3) as usize];
        let others = (0..self.nodes.len()).filter(|node| !informed.contains(&Some(self.nodes[*node].id)));
        // A follower is best for missing counts, and a leader for missing the closing.
        let lagging = others.min_by_key(|node| leaders.contains(&self.nodes[*node].id) == (lag == Lag::Counts));
        self.peers.lagging = lagging.map(|node| (self.nodes[node].id, lag));
        self.write_and_back_up(counters, prng)?;
        if self.workload.has_holds() {
            self.close_beside_running_jobs(counters, at, prng)?;
        }
        let close = NamespacesRequest::Closing { id: counters.namespace, change: ClosingChange::Close(at), after };
        self.ask_briefly(counters, ClientRequest::Namespaces(close))?;
        self.write_and_back_up(counters, prng)?;
        if let Some(node) = lagging.filter(|_| self.can_drill()) {
            self.drill(vec![node], false, Prng::new(prng.bits()))?;
        }

        self.peers.lagging = None;
        for _ in 0..2 {
            self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
            self.write_and_back_up(counters, prng)?;
        }
        self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
        if self.can_drill() {
            self.drill(Vec::from_iter(0..self.nodes.len()), prng.chance(1, 2), Prng::new(prng.bits()))?;
        }
        Ok(())
    }

    /// Jobs reserve in an open period. They settle, release and reserve again while an operator closes it, in the end
    /// by force.
    fn close_beside_running_jobs(
        &mut self,
        counters: CountersAsked,
        at: UnixSeconds,
        prng: &mut Prng,
    ) -> Result<(), String> {
        let id = counters.namespace;
        for change in [
            ClosingChange::ReopenAll,
            ClosingChange::Close(at),
            ClosingChange::Close(at),
            ClosingChange::ForceClose(at),
        ] {
            let after = self.namespaces.iter().find(|one| one.id == id).map_or(Revision(0), |one| one.closing.revision);
            self.ask_briefly(counters, ClientRequest::Namespaces(NamespacesRequest::Closing { id, change, after }))?;
            for _ in 0..JOB_STEPS {
                let step = self.workload.next(prng);
                self.ask_briefly(counters, step)?;
            }
        }
        Ok(())
    }

    fn write_and_back_up(&mut self, counters: CountersAsked, prng: &mut Prng) -> Result<(), String> {
        let mut asks = vec![self.operation(CountEffect::Set(prng.below(100) as i64))];
        asks.extend((0..4).map(|_| self.workload.next(prng)));
        let read = ClientRequest::Get { keys: self.workload.keys().to_vec(), local: false };
        asks.extend([ClientRequest::Closings, read, ClientRequest::Namespaces(NamespacesRequest::List)]);
        asks.into_iter().try_for_each(|ask| self.ask_briefly(counters, ask))
    }

    /// Waits for an answer, unless that takes long.
    fn ask_briefly(&mut self, counters: CountersAsked, ask: ClientRequest) -> Result<(), String> {
        let (waiting, until) = (self.raw_clients[0].waiting.len(), self.now.plus(BRIEF_WAIT_MICROS));
        self.ask_about(0, counters, ask);
        self.fast_forward("time does not pass", |world| {
            world.raw_clients[0].waiting.len() <= waiting || world.now > until
        })
    }

    fn ask_about(&mut self, client: usize, counters: CountersAsked, ask: ClientRequest) {
        let has_counters = !matches!(ask, ClientRequest::Namespaces(_) | ClientRequest::Closings);
        self.ask(client, if has_counters { counters } else { CountersAsked::default() }, ask);
    }

    fn operation(&self, effect: CountEffect) -> ClientRequest {
        ClientRequest::operate(&self.workload.keys()[0], &[Case::new(Guard::Always, effect, DeadlineEffect::Keep)])
    }

    /// A period that has ended, a time in it, and the last change of its namespace's closing that clients know.
    fn choose_past_period(&self, prng: &mut Prng) -> Option<(CountersAsked, UnixSeconds, Revision)> {
        let past =
            self.namespaces.iter().filter_map(|one| Some((one, one.periods.filter(|periods| periods.kept > 0)?)));
        let past = Vec::from_iter(past);
        let &(namespace, periods) = past.get(prng.below(past.len().max(1) as u64) as usize)?;
        let (id, is_calendar) = (namespace.id, namespace.name == DAYS);
        let back = if is_calendar { 86_400 } else { u64::from(periods.seconds) * (1 + prng.below(4) / 3) };
        let at = UnixSeconds(self.wall_seconds().saturating_sub(back).max(1));
        let period = Some(periods.number(if is_calendar { day_start(at) } else { at }));
        let counters = CountersAsked { namespace: id, period, scope: Scope { namespace: id, at: Some(at) } };
        Some((counters, at, namespace.closing.revision))
    }
}
