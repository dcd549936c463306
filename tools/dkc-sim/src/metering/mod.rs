//! Worlds with a metered namespace. They have seeds of their own, and run on a [`ClusterHost`](super::host::ClusterHost)
//! whose nodes take turns at random. They meet the [`faults`], periods begin and are closed, and a checkpoint is being
//! written most of the time. One world in four has no periods, and one in four begins at format level 13.
//!
//! | law | checked in |
//! |---|---|
//! | A linked call changes all keys that lack its id, or none | `model`, `replies` |
//! | No bounded write takes count + held above the limit at its entry, and a refusal names the keys without room | `model`, `replies` |
//! | From level 14 on, no write raises a sub-key without its group's key, and no step of a call omits a held key | `model` |
//! | From then on, the group's key decides whether an event is new, and a refusal that stores no id ends no hold | `model` |
//! | Top-ups raise a namespace's maximum of 0, but no stored limit of 0. A sub-key has the default of its kind | `model` |
//! | An event obeys no limit if its period has ended, and a wrong clock of a minority decides nothing | `logs`, `model` |
//! | No limit is negative, no usage expires, and prepaid usage is never cleared | `logs` |
//! | Full memory refuses no delete, erasure or release | `replies` |
//! | Recovery from any checkpoint is exact, even if limits change and periods begin during it | `replicas` |
//! | Each top-up and correction applies at most once, even after its TTL or a restore | `model`, `restore` |
//! | Closed counts change only by audited corrections and erasures | `model`, `logs` |
//! | No user without `bill` changes a limit, and `bill` alone removes no namespace | `logs`, `clients` |
//! | A key's listed holds are its holds, and a handle releases exactly one call | `model`, `replies` |
//! | Restored keys have exactly the ids of their counts | `restore` |

mod clients;
mod faults;
mod logs;
mod model;
mod replicas;
mod replies;
mod requests;
mod restore;
mod site;
mod workload;

use std::ops::Range;

use super::report::{Report, Violation};
use super::sabotage::Sabotage;
use super::world::Tracer;
use clients::Clients;
use dkc_types::clock::WallClock;
use dkc_types::ids::{FormatLevel, Micros};
use dkc_types::prng::{Prng, mix};
use logs::Logs;
use site::{PERIOD_SECONDS, Site};
use workload::Workload;

const SEEDS: Range<u64> = 1_000_000_000_000..2_000_000_000_000;
const START_MICROS: u64 = 1_800_000_000_000_000;
/// The number of events within which a healed world must have answered every write.
const HEAL_EVENTS_MAX: u64 = 50_000;

/// The seed of the metered world with this number.
#[must_use]
pub fn metered_seed(number: u64) -> u64 {
    SEEDS.start + number % (SEEDS.end - SEEDS.start)
}

pub(super) fn is_metered(seed: u64) -> bool {
    SEEDS.contains(&seed)
}

/// Runs the metered world of a seed. `trace_to` is called with every event.
pub(super) fn run(seed: u64, trace_to: Option<Tracer>) -> Result<Report, Violation> {
    let violation = |event, what| Violation { seed, sabotage: Sabotage::None, event, what };
    let mut world = MeteredWorld::new(seed, trace_to).map_err(|what| violation(0, what))?;
    match world.run() {
        Ok(()) => Ok(Report { metered_worlds: 1, virtual_micros: world.site.host.now.0, ..world.report }),
        Err(what) => Err(violation(world.report.events, what)),
    }
}

struct MeteredWorld {
    prng: Prng,
    site: Site,
    true_clock: WallClock,
    /// The only node of a cluster whose clock may be wrong.
    bad_clock_node: usize,
    workload: Workload,
    clients: Clients,
    logs: Logs,
    report: Report,
    trace_to: Option<Tracer>,
}

impl MeteredWorld {
    fn new(seed: u64, trace_to: Option<Tracer>) -> Result<MeteredWorld, String> {
        let mut prng = Prng::new(mix(seed));
        let nodes = if seed.is_multiple_of(2) { 1 } else { 3 };
        let start = START_MICROS + prng.below(PERIOD_SECONDS * 1_000_000);
        let (level, is_prepaid) = match seed / 2 % 4 {
            0 => (FormatLevel::OLDEST, false),
            kind => (FormatLevel::NEWEST, kind == 1),
        };
        let mut site = Site::found(&mut prng, nodes, start, level);
        (0..nodes).for_each(|node| site.watch(node));
        let begun = Vec::from_iter(site.host.hosts[0].store.digests().map(|(shard, applied, _)| (shard, applied)));

        let maximum = match prng.below(4) {
            0 => i64::MAX,
            1 => 0,
            _ => 30 + prng.below(100) as i64,
        };
        site.create_namespace(prng.below(4), maximum, is_prepaid)?;
        site.create_users([None, Some("tokens"), Some("tokens*")][prng.below(3) as usize])?;
        let (clients, logs) = (Clients::new(&mut site)?, Logs::new(&site, begun));
        let workload = Workload::new(Prng::new(prng.bits()), is_prepaid);
        let (true_clock, bad_clock_node) = (WallClock::showing(Micros(0), start), prng.below(nodes as u64) as usize);
        let report = Report { prepaid_worlds: is_prepaid.into(), ..Report::default() };
        Ok(MeteredWorld { prng, site, true_clock, bad_clock_node, workload, clients, logs, report, trace_to })
    }

    fn run(&mut self) -> Result<(), String> {
        let events = (1_500 + self.prng.below(1_500)) * (1 + self.nodes() as u64) / 2;
        // The model learns the entries of the setup before a fault can compare a replica with it.
        self.observe()?;
        let upgrade_begins = events / 4 + self.prng.below(events / 2);
        for event in 0..events {
            match self.prng.below(100 * (1 + self.nodes() as u64) / 2) {
                0..=15 => self.client_event(),
                16 => self.fault()?,
                17 | 18 if event >= upgrade_begins => self.finalize(),
                19 => self.disturb_machine()?,
                _ => self.quiet_event(),
            }
            self.observe()?;
        }
        self.heal()?;
        self.back_up_and_restore()?;

        // In the end, each node recovers once more from what the run has left.
        for node in 0..self.nodes() {
            self.check_node(node)?;
            self.crash(node)?;
            self.start(node)?;
        }
        (self.report.finalized, self.report.late_events) = (self.clients.has_finalized.into(), self.logs.late_events);
        self.report.splits = (self.logs.leaves().count() - self.site.host.map.shards().len()) as u64;
        Ok(())
    }

    fn nodes(&self) -> usize {
        self.site.host.hosts.len()
    }

    fn random_node(&mut self) -> usize {
        self.prng.below(self.nodes() as u64) as usize
    }

    /// A node takes a turn, or time passes.
    fn quiet_event(&mut self) {
        let node = self.random_node();
        let host = &mut self.site.host;
        if self.prng.chance(1, 2 + host.hosts.len() as u64) {
            host.now = host.now.plus(1 + self.prng.below(30_000));
        }
        host.turn(node);
    }

    /// Ends all faults but a wrong clock, and waits until every request has its final reply.
    fn heal(&mut self) -> Result<(), String> {
        self.note(|| "the world heals".to_owned());
        self.site.host.heal();
        Vec::from_iter(self.site.host.down.iter().copied()).into_iter().try_for_each(|node| self.start(node))?;
        self.give_memory()?;
        for _ in 0..HEAL_EVENTS_MAX {
            if self.clients.are_answered() {
                return Ok(());
            }
            if self.prng.chance(1, 8) {
                self.retry();
            } else {
                self.quiet_event();
            }
            self.observe()?;
        }
        Err(format!("the healed world does not answer the writes {:?}", self.clients.unanswered))
    }

    /// Ends an event: takes the audit lines, the applied entries and the replies, and checks them.
    fn observe(&mut self) -> Result<(), String> {
        self.report.events += 1;
        self.logs.note_time(self.site.unix_micros());
        self.take_audit_lines();
        let mut entries =
            Vec::from_iter(self.site.host.hosts.iter_mut().flat_map(|one| one.store.take_applied_entries()));
        // The entries of a parent come before those of its children.
        entries.sort_by_key(|(_, entry)| entry.index);
        entries.iter().try_for_each(|(shard, entry)| self.logs.add(*shard, entry))?;
        self.take_replies()
    }

    fn check_node(&mut self, node: usize) -> Result<(), String> {
        self.report.metered_replicas_compared += replicas::check_node(&self.site, node, &self.logs)?;
        Ok(())
    }

    /// Only a run that is traced needs the text.
    fn note(&mut self, what: impl FnOnce() -> String) {
        let now = self.site.host.now.0;
        self.report.trace = mix(self.report.trace ^ mix(self.report.events) ^ now);
        if let Some(trace_to) = &mut self.trace_to {
            trace_to(&format!("{:>6} {now:>9} {}", self.report.events, what()));
        }
    }
}
