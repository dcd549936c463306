//! The control of `--control`: a server with several stores, compared with as many separate servers of one store each.
//!
//! Separate servers share only the machine, so their rate is what its cores, memory and disk can give. A ratio near 1
//! means that the stores of one server do not slow each other down, whatever the speed-up is.
//!
//! Both sides get the same plan: connection *n* sends the keys of store *n*, either to that store or to server *n*. Both
//! are started for this comparison, because the measured cluster already has the keys and the logs of earlier loads.
//!
//! A lone one-store server takes a turn in the same rounds, so that the speed-up is subject to the same noise.
//!
//! Each server places its own threads, as in production. A single store is not pinned unless the machine has only one
//! core, so the kernel spreads the separate servers. It does not do that on isolated CPUs; see [`check_cpus`].

use super::setup::{CONNECT_MAX, Throughput, options_of, plan_of, routed_loads, start};
use crate::args::ClustersArgs;
use crate::dkc_protocol::DkcProtocol;
use crate::load::owners::{Owners, await_leaders};
use crate::local_cluster::LocalCluster;
use crate::plan::{Plan, random_prefix};
use crate::results::ratio::{Ratio, median};
use crate::results::report::was_generator_the_limit;
use crate::steady_state::{LogState, Logs, warm_up};
use crate::{run, warn};
use anyhow::{Context, ensure};
use dkc::client::blocking::Connection;
use dkc::types::plural::counted;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::sync::Arc;

/// The files that list isolated CPUs: those of `isolcpus=`, and those of cpuset partitions.
const ISOLATED_FILES: [&str; 2] = ["/sys/devices/system/cpu/isolated", "/sys/fs/cgroup/cpuset.cpus.isolated"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    OneServer,
    SeparateServers,
    /// The base of the speed-up. It runs only if the other sides have several stores.
    OneStore,
}

const SIDES: [Side; 3] = [Side::OneServer, Side::SeparateServers, Side::OneStore];

/// What one side did in one round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) throughput: Throughput,
    pub(super) was_generator_the_limit: bool,
}

/// The comparison under one load.
pub(super) struct Control {
    /// Indexed by [`Side`]. There is at least one round.
    rounds: Vec<Vec<Turn>>,
    /// Of both sides, before the first round.
    pub(super) log_state: LogState,
}

impl Control {
    /// Runs the rounds. Every other round reverses the order of the sides, so that a drift of the machine favours none.
    pub(super) fn take_turns(
        rounds: u32,
        sides: &[Side],
        log_state: LogState,
        mut turn: impl FnMut(Side) -> anyhow::Result<Turn>,
    ) -> anyhow::Result<Control> {
        let round = |round: u32| {
            if round.is_multiple_of(2) {
                return sides.iter().map(|side| turn(*side)).collect();
            }
            let mut turns = sides.iter().rev().map(|side| turn(*side)).collect::<anyhow::Result<Vec<_>>>()?;
            turns.reverse();
            Ok(turns)
        };
        Ok(Control { rounds: (0..rounds).map(round).collect::<anyhow::Result<_>>()?, log_state })
    }

    /// The keys per second of one side, by round.
    fn rates(&self, side: Side) -> Vec<f64> {
        self.rounds.iter().map(|round| round[side as usize].throughput.rate).collect()
    }

    pub(super) fn median_rate(&self, side: Side) -> f64 {
        median(self.rates(side))
    }

    pub(super) fn ratio(&self) -> Ratio {
        self.ratio_to(Side::SeparateServers, "rate, one server / separate servers")
    }

    /// The speed-up of the one server over a single store. `None` if it has only one.
    pub(super) fn speed_up(&self) -> Option<Ratio> {
        (self.rounds[0].len() == SIDES.len()).then(|| self.ratio_to(Side::OneStore, "rate, one server / one store"))
    }

    fn ratio_to(&self, other: Side, name: &str) -> Ratio {
        // A stall may leave a short turn without replies. The ratio must stay finite, or JSON could not hold it.
        let pairs = self.rates(Side::OneServer).into_iter().zip(self.rates(other));
        Ratio::new(name.to_owned(), pairs.map(|(one, other)| one / other.max(1.0)).collect())
    }

    /// What has limited the turns of the one server or of the `other` side, which distorts their ratio.
    pub(super) fn limits(&self, other: Side) -> Limits<u64> {
        let turns = || self.rounds.iter().flat_map(|round| [Side::OneServer, other].map(|side| round[side as usize]));
        Limits {
            overloaded: turns().map(|turn| turn.throughput.overloaded).sum(),
            generator_was_limit: turns().any(|turn| turn.was_generator_the_limit),
        }
    }

    pub(super) fn saved(&self) -> SavedControl {
        let rates = |side| Rates { per_second: self.median_rate(side), rounds: self.rates(side) };
        let speed_up = self.speed_up().map(|ratio| SpeedUp { ratio, limits: self.limits(Side::OneStore) });
        let one_store = speed_up.is_some().then(|| rates(Side::OneStore));
        SavedControl {
            one_server: rates(Side::OneServer),
            separate_servers: rates(Side::SeparateServers),
            ratio: self.ratio(),
            limits: self.limits(Side::SeparateServers),
            speed_up,
            unread: json!({ "one_store": one_store, "log_state": self.log_state.name() }),
        }
    }
}

/// A control in a result file.
#[derive(Deserialize, Serialize)]
pub(crate) struct SavedControl<N: Default = u64> {
    pub(crate) one_server: Rates,
    pub(crate) separate_servers: Rates,
    pub(crate) ratio: Ratio,
    /// Those of the `ratio`.
    #[serde(flatten)]
    pub(crate) limits: Limits<N>,
    /// Over a single store, in the same rounds. Older files lack it.
    pub(crate) speed_up: Option<SpeedUp<N>>,
    #[serde(flatten, skip_deserializing)]
    unread: Value,
}

/// The keys per second of one side: the median, and each round.
#[derive(Deserialize, Serialize)]
pub(crate) struct Rates {
    pub(crate) per_second: f64,
    pub(crate) rounds: Vec<f64>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SpeedUp<N: Default> {
    #[serde(flatten)]
    pub(crate) ratio: Ratio,
    #[serde(flatten)]
    pub(crate) limits: Limits<N>,
}

/// What has limited the loads from which a figure is computed. Older files do not say.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Limits<N: Default> {
    /// Keys that were refused with `Overloaded`.
    pub(crate) overloaded: N,
    pub(crate) generator_was_limit: bool,
}

/// Starts the sides, and compares them under each routed load.
///
/// # Errors
/// A server cannot be started, or a request failed or was refused.
pub(super) fn measure(args: &ClustersArgs, stores: u16) -> anyhow::Result<Vec<Control>> {
    warn(&format!("control: comparing {} with {}", counted(stores, "store"), counted(stores, "separate server")));
    let one = start(args, "one", stores, stores.into())?;
    let start_separate = |number| start(args, &format!("separate-{number}"), 1, 1);
    let separate: Vec<LocalCluster> = (0..stores).map(start_separate).collect::<anyhow::Result<_>>()?;
    let lone = (stores > 1).then(|| start(args, "lone", 1, 1)).transpose()?;
    let sides = if lone.is_some() { &SIDES[..] } else { &SIDES[..2] };
    let servers: Vec<_> =
        separate.iter().chain([&one]).chain(&lone).map(|server| options_of(&server.endpoint)).collect();
    if args.steady {
        servers.iter().try_for_each(|server| warm_up(server).map(drop)).context("cannot warm up the logs")?;
    }

    let targets = Targets::new(&one.endpoint, separate.iter().map(|server| server.endpoint.clone()).collect())?;
    let compare = |load: &str, lone_load: &str| {
        let mut log_state = LogState::Steady;
        for server in &servers {
            log_state = log_state.min(Logs::read(server)?.state_since_creation());
        }

        // All turns have the same keys, so that the tables do not grow. But each needs its own plan, for new event ids.
        let prefix = random_prefix().map_err(anyhow::Error::msg)?;
        let plan = |server: &LocalCluster, load| plan_of(args, &server.endpoint, &format!("{load} --prefix {prefix}"));
        Control::take_turns(args.rounds, sides, log_state, |side| match (side, &lone) {
            (Side::OneStore, Some(lone)) => {
                Targets::new(&lone.endpoint, Vec::new())?.run(Side::OneServer, plan(lone, lone_load)?)
            }
            _ => targets.run(side, plan(&one, load)?),
        })
    };
    let loads = routed_loads(args.threads.min(stores.into()), stores.into()).into_iter().zip(routed_loads(1, 1));
    loads.map(|((name, load), (_, lone_load))| compare(&load, &lone_load).context(name)).collect()
}

/// Where the connections of each side go.
struct Targets {
    /// Those of the one server. They divide the keys for both sides.
    owners: Owners,
    /// Indexed by [`Side`], and then by connection.
    addresses: [Vec<String>; 2],
}

impl Targets {
    fn new(one: &str, separate: Vec<String>) -> anyhow::Result<Targets> {
        let welcome = await_leaders(CONNECT_MAX, || Ok(Connection::open(&options_of(one))?.welcome().clone()))?;
        Ok(Targets { owners: Owners::of(&welcome)?, addresses: [run::addresses_of(&welcome), separate] })
    }

    fn run(&self, side: Side, mut plan: Plan) -> anyhow::Result<Turn> {
        plan.owners = Some(Arc::new(self.owners.clone().with_listed_keys(&plan)));
        let measured = run::measure::<DkcProtocol>(&plan, &self.addresses[side as usize])?;
        let throughput = Throughput::of(&plan, &measured)?;
        Ok(Turn { throughput, was_generator_the_limit: was_generator_the_limit(&measured) })
    }
}

/// Checks that separate servers would spread over the same CPUs as the stores of one server.
///
/// # Errors
/// This process may use an isolated CPU. The kernel moves no thread there, and all servers that pin their single store
/// choose the same CPU.
pub(super) fn check_cpus() -> anyhow::Result<()> {
    let Ok(allowed) = sched_getaffinity(None) else { return Ok(()) };
    for list in ISOLATED_FILES.iter().filter_map(|file| fs::read_to_string(file).ok()) {
        ensure!(
            !has_any_of(&allowed, &list),
            "--control cannot use the isolated CPUs {}, because the separate servers would not spread over them; use \
             taskset to run dkc-bench on other CPUs",
            list.trim()
        );
    }
    Ok(())
}

/// Whether a set has any CPU of a list such as `2-5,8`.
fn has_any_of(cpus: &CpuSet, list: &str) -> bool {
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse::<usize>().ok()?.min(CpuSet::MAX_CPU - 1))
    };
    list.trim().split(',').filter_map(range).flatten().any(|cpu| cpus.is_set(cpu))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use dkc::client::blocking::Client;
    use dkc::host::Server;

    /// A control whose turns have these rates, in the order in which they run.
    pub(in crate::clusters) fn control(rates: &[f64], was_generator_the_limit: bool) -> Control {
        control_of(&SIDES[..2], rates, was_generator_the_limit)
    }

    /// A control with a speed-up of 2, in which the generator has limited only the turn of this side.
    pub(in crate::clusters) fn control_limited_in(side: Side) -> Control {
        let mut control = control_of(&SIDES, &[20.0, 20.0, 10.0], false);
        control.rounds[0][side as usize].was_generator_the_limit = true;
        control
    }

    fn control_of(sides: &[Side], rates: &[f64], was_generator_the_limit: bool) -> Control {
        let mut left = rates.iter();
        let turn = |_| {
            let throughput = Throughput { rate: *left.next().expect("one per turn"), overloaded: 0 };
            Ok(Turn { throughput, was_generator_the_limit })
        };
        Control::take_turns((rates.len() / sides.len()) as u32, sides, LogState::Steady, turn).expect("no turn fails")
    }

    #[test]
    fn the_sides_alternate_in_going_first_and_the_ratio_is_taken_within_rounds() {
        let json = json!(control(&[10.0, 20.0, 40.0, 30.0, 90.0, 30.0], false).saved());
        assert_eq!(json["one_server"], json!({ "per_second": 30.0, "rounds": [10.0, 30.0, 90.0] }));
        assert_eq!(json["separate_servers"], json!({ "per_second": 30.0, "rounds": [20.0, 40.0, 30.0] }));
        assert_eq!(["median", "min", "max"].map(|at| json["ratio"][at].clone()), [0.75, 0.5, 3.0]);
        assert!(control(&[5.0, 0.0], false).ratio().max.is_finite());
    }

    #[test]
    fn the_speed_up_is_taken_within_the_same_rounds() {
        let json = json!(control_of(&SIDES, &[20.0, 20.0, 10.0, 40.0, 60.0, 60.0, 30.0, 30.0, 30.0], false).saved());
        assert_eq!(json["one_store"]["rounds"], json!([10.0, 40.0, 30.0]));
        assert_eq!(["median", "min", "max"].map(|at| json["speed_up"][at].clone()), [1.5, 1.0, 2.0]);
        assert!(json!(control(&[5.0, 5.0], false).saved())["speed_up"].is_null());
    }

    #[test]
    fn a_limited_turn_marks_only_the_figures_that_are_computed_from_it() {
        for (side, expected) in SIDES.into_iter().zip([[true, true], [true, false], [false, true]]) {
            let mut control = control_limited_in(side);
            control.rounds[0][side as usize].throughput.overloaded = 1;
            let json = json!(control.saved());
            let figures = [&json, &json["speed_up"]];
            assert_eq!(figures.map(|figure| figure["generator_was_limit"].clone()), expected, "{side:?}");
            assert_eq!(figures.map(|figure| figure["overloaded"].clone()), expected.map(u64::from), "{side:?}");
        }
    }

    #[test]
    fn each_separate_server_gets_the_keys_of_one_store_and_nothing_of_the_other_side() {
        // The two nodes stand in for the two stores of one server.
        let one = Server::start_cluster(2, 2);
        let separate = [Server::start(), Server::start()];
        let targets = Targets::new(&one.endpoint(), separate.iter().map(Server::endpoint).collect()).expect("a map");
        let line = "--route --connections 2 --threads 2 --keys 30 --batch 100 --requests 8 --warmup 0 --prefix a";
        for side in [Side::OneServer, Side::SeparateServers] {
            let plan = Plan::for_own_server(&one.endpoint(), &line.split(' ').collect::<Vec<_>>()).expect("valid");
            assert!(targets.run(side, plan).expect("served").throughput.rate > 0.0);
        }

        let counts = |server: &Server| {
            let top = Client::with_options(&options_of(&server.endpoint())).top_k(100).expect("read");
            let mut counts: Vec<(Vec<u8>, i64)> = top.keys.iter().map(<[u8]>::to_vec).zip(top.counts).collect();
            counts.sort();
            counts
        };
        let all = counts(&one);
        assert_eq!(all.iter().map(|(_, count)| count).sum::<i64>(), 800);
        for (store, server) in separate.iter().enumerate() {
            let owned: Vec<_> = all.iter().filter(|(key, _)| targets.owners.of_key(key).1 == store).cloned().collect();
            assert_eq!(counts(server), owned);
        }
    }

    #[test]
    fn only_isolated_cpus_that_the_process_may_use_are_found() {
        let mut allowed = CpuSet::new();
        allowed.set(4);
        let lists = ["\n", "0-3,5\n", "5-9999", "4\n", "0,2-4\n"];
        assert_eq!(lists.map(|list| has_any_of(&allowed, list)), [false, false, false, true, true]);
    }
}
