//! Clients create, change, clear and drop namespaces, and choose the counters of their requests.

pub(super) mod closing;

use std::sync::Arc;

use super::peers::Lag;
use super::{World, rows_prng};
use crate::Sabotage;
use crate::events::ID_TTL_SETTINGS;
use crate::hashes;
use crate::workload::{ClientRequest, CountersAsked};
use dkc_client::core::{Answer, AnyOp, Op};
use dkc_client::{CalendarUnit, CreateCalendar, SetZone, UtcOffsets};
use dkc_types::ids::{FormatLevel, NamespaceId, ShardId, UnixSeconds};
use dkc_types::namespace::{Namespace, NamespaceChange, Periods, Scope};
use dkc_types::prng::mix;
use dkc_types::session::SESSION_NAMESPACE_MARK;
use dkc_types::update::Update;
use dkc_wire::client::{NamespacesRequest, Reply};

/// Names of namespaces.
const NAMES: [&str; 3] = ["plain", "by the minute", "by the hour"];

/// How the name of a job begins that finishes before a clear.
const CLEARED_JOB: &str = "before the clear";

/// After this many events, faults begin even if there are no namespaces yet: a disk may have failed.
const CREATION_EVENTS_MAX: u64 = 20_000;
/// Reads of a namespace, one after another, while a node does not know of its clear.
const LAGGING_READS: usize = 8;

/// In a quarter of the worlds, all namespaces but the hourly one live in one shard, once the format level allows it.
fn has_one_shard(seed: u64) -> bool {
    mix(seed ^ 0x0001_54a2).is_multiple_of(4)
}

/// The name of the calendar namespace.
const DAYS: &str = "by the day";
const DAY_SECONDS: u64 = 86_400;
/// 100 s after a world begins, the zone of [`DAYS`] skips a midnight: it changes from UTC+1:45 to UTC+2:45.
const SKIPPED_MIDNIGHT: u32 = 1_700_000_100;

fn days() -> CreateCalendar {
    let offsets = UtcOffsets::new([(0, 7), (SKIPPED_MIDNIGHT, 11)]);
    let mut call = CreateCalendar::new(DAYS, CalendarUnit::Day, "Simulated");
    call.offsets = offsets;
    call
}

/// When a day of [`DAYS`] begins. It does not use the calendar that it checks.
pub(crate) fn day_start(UnixSeconds(time): UnixSeconds) -> UnixSeconds {
    let midnight = |offset: u64| time.saturating_sub((time + offset) % DAY_SECONDS);
    let change = u64::from(SKIPPED_MIDNIGHT);
    UnixSeconds(if time < change { midnight(6_300) } else { midnight(9_900).max(change) })
}

/// The seed of a world with one-shard namespaces. For an odd number its shards split, and for every third one its clients
/// read many ranks. Different numbers rarely have the same seed.
#[must_use]
pub fn one_shard_seed(number: u64) -> u64 {
    let first = number.wrapping_mul(1_001);
    let fits = |seed: &u64| {
        has_one_shard(*seed) && (!number.is_multiple_of(3) || rows_prng(*seed).is_some()) && {
            let world = World::new(*seed, Sabotage::None, None);
            world.wants_one_shard() && (number.is_multiple_of(2) || world.splits.is_enabled)
        }
    };
    (first..).find(fits).unwrap_or(first)
}

impl World {
    fn wants_one_shard(&self) -> bool {
        has_one_shard(self.seed) && self.levels.present >= FormatLevel::ONE_SHARD
    }

    /// Creates the namespace with a name.
    fn create(&self, name: usize) -> NamespacesRequest {
        let periods = [None, Some(Periods { seconds: 60, kept: 2 }), Some(Periods { seconds: 3_600, kept: 0 })][name];
        let is_one_shard = self.wants_one_shard() && name < 2;
        NamespacesRequest::Create(Namespace { name: NAMES[name].into(), periods, is_one_shard, ..Namespace::default() })
    }

    fn create_days(&self) -> CreateCalendar {
        let mut call = days();
        call.is_one_shard = self.wants_one_shard();
        call
    }

    /// Tells the checks how the keys of the namespaces that a store knows are hashed.
    pub(super) fn note_one_shard_namespaces(&mut self, site: usize) {
        let map = Arc::clone(&self.config.founding_map);
        if let Some(core) = self.core(site) {
            hashes::note_namespaces(&map, core.store.namespaces().all());
        }
    }

    /// A third of the worlds that can have calendars have one.
    fn has_calendar(&self) -> bool {
        self.seed.is_multiple_of(3)
    }

    /// Sometimes creates the calendar namespace, also before an upgrade, or sets its zone again.
    pub(super) fn choose_calendar_call(&mut self) -> Option<AnyOp> {
        let known = self.namespaces.iter().find(|namespace| namespace.name == DAYS).map(|namespace| namespace.id);
        let set_zone = |id| {
            let mut call = SetZone::new(id, "Renamed");
            call.offsets = days().offsets;
            call.into()
        };
        (self.has_calendar() && self.prng.chance(1, 4)).then(|| known.map_or(self.create_days().into(), set_zone))
    }

    /// In most worlds there are namespaces before the first fault.
    pub(super) fn begin_with_namespaces(&mut self) -> Result<(), String> {
        self.is_about_namespaces = self.prng.chance(1, 4);
        if self.prng.chance(1, 4) {
            return Ok(());
        }
        self.is_healed = true;
        if self.has_calendar() && !self.applications.is_empty() {
            self.submit_call(0, self.create_days())?;
        }
        for _ in 0..CREATION_EVENTS_MAX {
            if self.raw_clients[0].waiting.is_empty() {
                let missing = NAMES.iter().position(|name| self.namespaces.iter().all(|known| known.name != *name));
                let Some(name) = missing else { break };
                self.ask(0, CountersAsked::default(), ClientRequest::Namespaces(self.create(name)));
            }
            self.event()?;
        }
        self.is_healed = false;
        Ok(())
    }

    /// In some healed worlds a namespace is cleared and read, while a node that leads a shard hears nothing of the meta
    /// shard. Other shards apply the clear much earlier. The name of a finished job must not outlive the clear.
    pub(super) fn clear_while_a_node_lags(&mut self) -> Result<(), String> {
        let plain = self.namespaces.iter().find(|namespace| namespace.periods.is_none()).cloned();
        let Some(Namespace { id, cleared, .. }) = plain.filter(|_| self.is_about_namespaces) else { return Ok(()) };
        let name = format!("{CLEARED_JOB}{SESSION_NAMESPACE_MARK}{id}").into_bytes();
        let has_job = self.call_in_order(vec![Op::Open { name: name.clone() }, Op::Close])?.is_some();
        let last_clear = |world: &World| world.cluster_state()?.namespaces().list().cleared(id);
        let is_current = last_clear(self) == Some(cleared);
        let leader = |shard| self.leader_of(shard).map(|(store, _)| store.location().node);
        let lagging = self.shards().filter_map(leader).find(|node| Some(*node) != leader(ShardId::META));
        self.peers.lagging = lagging.map(|node| (node, Lag::Meta));
        let clear = ClientRequest::Namespaces(NamespacesRequest::Clear { id, after: cleared });
        self.ask(0, CountersAsked::default(), clear);
        let counters = CountersAsked { namespace: id, period: Some(0), scope: Scope { namespace: id, at: None } };
        for _ in 0..LAGGING_READS {
            self.ask(0, counters, ClientRequest::TopK { k: 5, local: false });
            let sent = self.now;
            self.fast_forward("time does not pass", |world| world.now > sent)?;
        }
        self.peers.lagging = None;
        self.fast_forward("a request is not answered", |world| world.raw_clients[0].waiting.is_empty())?;
        if has_job
            && is_current
            && last_clear(self) > Some(cleared)
            && let Some(Answer::Sessions(list)) =
                self.call_in_order(vec![Op::ListSessions { after: CLEARED_JOB.into(), limit: 1 }])?
            && list.names.iter().any(|session| session.name == name)
        {
            return Err(format!("the name of a finished job has outlived the clear of namespace {id}"));
        }
        Ok(())
    }

    /// Lists or changes the namespaces.
    pub(super) fn choose_namespaces_request(&mut self) -> NamespacesRequest {
        let (name, known) = (self.prng.below(NAMES.len() as u64) as usize, self.namespaces.len() as u64);
        if known == 0 || self.prng.chance(1, 3) {
            return self.create(name);
        }
        let one = self.choose_namespace();
        match self.prng.below(12) {
            0 => NamespacesRequest::List,
            1 => NamespacesRequest::Drop(one.id),
            2 => NamespacesRequest::DropPlain(one.id),
            3..7 => NamespacesRequest::Clear { id: one.id, after: one.cleared },
            _ => {
                // No two changes have the same maximum. They rise and fall, near the counts of the workload.
                self.settings_changed += 1;
                let nonce = self.settings_changed;
                let maximum = (nonce * 389 % 1_009 + nonce / 1_009 * 1_009) as i64;
                let change = NamespaceChange {
                    minimum: self.prng.chance(1, 2).then(|| [i64::MIN, -200, maximum / 2][self.prng.below(3) as usize]),
                    maximum: Some(maximum),
                    kept: one.periods.filter(|_| self.prng.chance(1, 2)).map(|_| self.prng.below(6) as u32),
                    id_ttl_seconds: (self.levels.present >= FormatLevel::ID_TTLS)
                        .then(|| ID_TTL_SETTINGS[nonce as usize % ID_TTL_SETTINGS.len()]),
                };
                NamespacesRequest::Set { id: one.id, change, nonce }
            }
        }
    }

    /// One of the namespaces that clients know.
    fn choose_namespace(&mut self) -> Namespace {
        let among = if self.is_about_namespaces && self.prng.chance(3, 4) { 1 } else { self.namespaces.len() };
        self.namespaces[self.prng.below(among as u64) as usize].clone()
    }

    /// The counters of a client's next request. Some namespaces were dropped since the client has heard of them. With
    /// `is_repeatable`, the same request can be sent much later.
    pub(super) fn choose_counters(&mut self, is_repeatable: bool) -> CountersAsked {
        if self.namespaces.is_empty() || self.prng.chance(1, if self.is_about_namespaces { 10 } else { 2 }) {
            return CountersAsked::default();
        }
        let Namespace { id, name, periods, .. } = self.choose_namespace();
        let plain = CountersAsked { namespace: id, period: Some(0), scope: Scope { namespace: id, at: None } };
        let Some(periods) = periods else { return plain };
        if is_repeatable {
            return CountersAsked::default();
        }
        let back = u64::from(periods.seconds) * self.prng.below(u64::from(periods.kept) + 3);
        let at = UnixSeconds(self.wall_seconds().saturating_sub(back).max(1));
        let start = if name == DAYS { day_start(at) } else { at };
        CountersAsked { period: Some(periods.number(start)), scope: Scope { namespace: id, at: Some(at) }, ..plain }
    }

    /// Sends an event with the shortest TTL before `sweep`. Afterwards it is sent again, with that TTL and with that of
    /// the namespace. Another key gets its first event with the same time.
    pub(super) fn redeliver_around(&mut self, sweep: fn(&mut World) -> Result<(), String>) -> Result<(), String> {
        let periodic =
            self.namespaces.iter().filter(|one| one.name != DAYS).find_map(|one| Some((one.id, one.periods?)));
        let Some((namespace, periods)) = periodic.filter(|_| self.workload.has_events()) else { return sweep(self) };
        let at = UnixSeconds(self.wall_seconds().saturating_sub(1).max(1));
        let counters =
            CountersAsked { namespace, period: Some(periods.number(at)), scope: Scope { namespace, at: Some(at) } };
        let deliver = |world: &mut World, key: usize, ttl_seconds| {
            let (items, ids) = (vec![(world.workload.keys()[key].clone(), 1)], vec![b"redelivered".to_vec()]);
            world.ask(0, counters, ClientRequest::Events { items, ids, update: Update::Add, ttl_seconds });
            world.fast_forward("an event is not answered", |world| world.raw_clients[0].waiting.is_empty())
        };
        deliver(self, 0, Some(1))?;
        let due = self.now.plus(2_000_000);
        self.fast_forward("time does not pass", |world| world.now > due)?;
        sweep(self)?;
        deliver(self, 0, Some(1))?;
        deliver(self, self.workload.keys().len() - 1, Some(1))?;
        deliver(self, 0, None)
    }

    /// A request was answered. Clients learn of namespaces from that.
    pub(super) fn note_namespaces(&mut self, request: usize, reply: &Reply) {
        let is_within = self.model.requests[request].counters.namespace != NamespaceId::DEFAULT;
        self.report.namespaced += u64::from(is_within && !matches!(reply, Reply::Error { .. }));
        if let Reply::Namespaces(all) = reply {
            self.report.namespaces_changed += 1;
            self.namespaces.clone_from(all);
        }
    }

    /// What the wall clock of some machine shows.
    fn wall_seconds(&self) -> u64 {
        let shown =
            |node| Some(self.wall_clock(node)?.seconds(self.nodes[node].process.as_ref()?.clocks.monotonic(self.now)));
        (0..self.nodes.len()).find_map(shown).map_or(0, |seconds| seconds.0)
    }
}
