//! The routed loads of `clusters --stores`, as curves, and their controls.

use super::{Origin, Spread};
use crate::report::chart::{Bar, whole};
use anyhow::{Context, Result};
use dkc::types::plural::counted;
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(crate) struct SpeedUp {
    /// The physical cores of the machine. Older files have only its CPUs.
    pub(crate) cores: f64,
    /// Each has two points or more. Older versions measured no routed loads.
    pub(crate) curves: Vec<Curve>,
    /// Empty without `--control`.
    pub(crate) controls: Vec<Control>,
}

/// One load on clusters that differ only in their stores.
pub(crate) struct Curve {
    pub(crate) name: String,
    /// Sorted by their stores.
    pub(crate) points: Vec<Point>,
}

pub(crate) struct Point {
    /// Of each node.
    pub(crate) stores: f64,
    pub(crate) per_second: f64,
    /// The rate and the stores, relative to the cluster with the fewest stores.
    pub(crate) speed_up: f64,
    pub(crate) ideal: f64,
    /// Whether the stores of all nodes and the generator's threads outnumber the cores.
    pub(crate) lacks_cores: bool,
    pub(crate) was_generator_the_limit: bool,
    /// Whether the cluster has refused keys because it could not keep up.
    pub(crate) was_overloaded: bool,
    /// Older files lack this and the following fields.
    pub(crate) busy_percent: Option<f64>,
    pub(crate) log_bytes_per_second: Option<f64>,
    pub(crate) probable_limit: Option<String>,
}

impl Point {
    pub(crate) fn is_limited_by(&self, limit: &str) -> bool {
        self.probable_limit.as_deref() == Some(limit)
    }
}

/// One load on a server, and on as many separate servers as it has stores.
pub(crate) struct Control {
    pub(crate) load: String,
    pub(crate) stores: f64,
    pub(crate) rounds: usize,
    /// The medians of both sides.
    pub(crate) one_per_second: f64,
    pub(crate) separate_per_second: f64,
    pub(crate) ratio: Bar,
    /// Over a single store, in the same rounds. Older files lack it.
    pub(crate) speed_up: Option<(Bar, Limits)>,
    /// Those of the `ratio`.
    pub(crate) limits: Limits,
}

/// What has limited the turns from which a figure of a control is computed.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) was_generator_the_limit: bool,
    pub(crate) was_overloaded: bool,
}

#[derive(Deserialize)]
pub(super) struct File {
    pub(super) nodes: f64,
    pub(super) clusters: Vec<Cluster>,
    environment: Option<Cores>,
}

#[derive(Deserialize)]
struct Cores {
    cores: Option<f64>,
    cpus: f64,
}

#[derive(Deserialize)]
pub(super) struct Cluster {
    /// Released versions measured nodes with one store, and did not record that.
    #[serde(default = "one")]
    pub(super) stores: f64,
    pub(super) shards: f64,
    pub(super) loads: Vec<Load>,
    shards_asked: Option<f64>,
    replication_factor: Option<f64>,
    ideal_speed_up: Option<f64>,
    #[serde(default)]
    lacks_cores: bool,
}

fn one() -> f64 {
    1.0
}

#[derive(Deserialize)]
pub(super) struct Load {
    pub(super) name: String,
    pub(super) connections: Option<f64>,
    pub(super) per_second: f64,
    pub(super) p99_micros: f64,
    speed_up: Option<f64>,
    control: Option<ControlRounds>,
    steal_percent: Option<f64>,
    stores_busy_percent: Option<f64>,
    log_bytes_per_second: Option<f64>,
    probable_limit: Option<String>,
    #[serde(flatten)]
    limits: Causes,
}

#[derive(Deserialize)]
struct ControlRounds {
    one_server: Side,
    separate_servers: Side,
    ratio: Spread,
    speed_up: Option<LimitedSpread>,
    #[serde(flatten)]
    limits: Causes,
}

#[derive(Deserialize)]
struct Side {
    per_second: f64,
    rounds: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
struct LimitedSpread {
    #[serde(flatten)]
    spread: Spread,
    #[serde(flatten)]
    limits: Causes,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Causes {
    generator_was_limit: bool,
    overloaded: f64,
}

impl From<Causes> for Limits {
    fn from(causes: Causes) -> Limits {
        Limits { was_generator_the_limit: causes.generator_was_limit, was_overloaded: causes.overloaded > 0.0 }
    }
}

pub(super) fn read(file: File, origin: &mut Origin) -> Result<SpeedUp> {
    if let Some(factor) = file.clusters.first().and_then(|first| first.replication_factor) {
        let nodes = counted(file.nodes, "node");
        origin.facts.push(("Clusters", format!("{nodes} on this machine, replication factor {factor}")));
    }
    let loads = file.clusters.iter().flat_map(|cluster| &cluster.loads);
    let steal_percent = loads.filter_map(|load| load.steal_percent).reduce(f64::max);
    origin.facts.extend(steal_percent.map(|most| ("Steal time", format!("at most {most:.1} % during a load"))));

    let mut curves: Vec<Curve> = Vec::new();
    let mut controls = Vec::new();
    for cluster in file.clusters {
        let shards = cluster.shards_asked.map(|shards| format!(", {} shards", whole(shards))).unwrap_or_default();
        for load in cluster.loads {
            controls.extend(load.control.map(|control| Control {
                load: load.name.clone(),
                stores: cluster.stores,
                rounds: control.one_server.rounds.len(),
                one_per_second: control.one_server.per_second,
                separate_per_second: control.separate_servers.per_second,
                ratio: control.ratio.into(),
                speed_up: control.speed_up.map(|speed_up| (speed_up.spread.into(), speed_up.limits.into())),
                limits: control.limits.into(),
            }));
            let Some(speed_up) = load.speed_up else { continue };
            let Limits { was_generator_the_limit, was_overloaded } = load.limits.into();
            let point = Point {
                stores: cluster.stores,
                per_second: load.per_second,
                speed_up,
                ideal: cluster.ideal_speed_up.context("a cluster with a speed-up lacks the field `ideal_speed_up`")?,
                lacks_cores: cluster.lacks_cores,
                was_generator_the_limit,
                was_overloaded,
                busy_percent: load.stores_busy_percent,
                log_bytes_per_second: load.log_bytes_per_second,
                probable_limit: load.probable_limit,
            };
            let name = format!("{}{shards}", load.name);
            match curves.iter_mut().find(|curve| curve.name == name) {
                Some(curve) => curve.points.push(point),
                None => curves.push(Curve { name, points: vec![point] }),
            }
        }
    }
    curves.retain(|curve| curve.points.len() > 1);
    curves.iter_mut().for_each(|curve| curve.points.sort_by(|a, b| a.stores.total_cmp(&b.stores)));
    let cores = file.environment.map_or(0.0, |machine| machine.cores.unwrap_or(machine.cpus));
    Ok(SpeedUp { cores, curves, controls })
}
