//! The routed loads of `clusters --stores`, as curves, and their controls.

use super::Origin;
use crate::clusters::control::SavedControl;
use crate::clusters::{SavedCluster, SavedLoad};
use crate::report::chart::whole;
use crate::results::environment::Environment;
use anyhow::{Result, ensure};
use dkc::types::plural::counted;
use serde::Deserialize;

#[derive(Deserialize)]
pub(crate) struct Clusters {
    environment: Option<Environment<f64>>,
    pub(super) nodes: f64,
    pub(super) clusters: Vec<SavedCluster<f64>>,
}

/// One load on clusters that differ only in their stores.
pub(crate) struct Curve<'a> {
    pub(crate) name: String,
    /// Sorted by their stores.
    pub(crate) points: Vec<Point<'a>>,
}

pub(crate) struct Point<'a> {
    /// Of each node.
    pub(crate) stores: f64,
    /// The rate and the stores, relative to the cluster with the fewest stores.
    pub(crate) speed_up: f64,
    pub(crate) ideal: f64,
    pub(crate) lacks_cores: bool,
    pub(crate) load: &'a SavedLoad<f64>,
}

impl Point<'_> {
    pub(crate) fn is_limited_by(&self, limit: &str) -> bool {
        self.load.probable_limit.as_deref() == Some(limit)
    }
}

/// The stores of each node, the name of a load, and its control.
pub(crate) type Control<'a> = (f64, &'a str, &'a SavedControl<f64>);

/// Released versions measured nodes with one store, and did not record that.
pub(super) fn stores(cluster: &SavedCluster<f64>) -> f64 {
    cluster.stores.unwrap_or(1.0)
}

impl Clusters {
    /// The physical cores of the machine. Older files have only its CPUs.
    pub(crate) fn cores(&self) -> f64 {
        self.environment.as_ref().map_or(0.0, |machine| machine.cores.unwrap_or(machine.cpus))
    }

    fn loads(&self) -> impl Iterator<Item = (&SavedCluster<f64>, &SavedLoad<f64>)> {
        self.clusters.iter().flat_map(|cluster| cluster.loads.iter().map(move |load| (cluster, load)))
    }

    /// Each has two points or more. Older versions measured no routed loads.
    pub(crate) fn curves(&self) -> Vec<Curve<'_>> {
        let mut curves: Vec<Curve<'_>> = Vec::new();
        for (cluster, load) in self.loads() {
            let Some((speed_up, ideal)) = load.speed_up.zip(cluster.ideal_speed_up) else { continue };
            let point = Point { stores: stores(cluster), speed_up, ideal, lacks_cores: cluster.lacks_cores, load };
            let shards = cluster.shards_asked.map(|shards| format!(", {} shards", whole(shards))).unwrap_or_default();
            let name = format!("{}{shards}", load.name);
            match curves.iter_mut().find(|curve| curve.name == name) {
                Some(curve) => curve.points.push(point),
                None => curves.push(Curve { name, points: vec![point] }),
            }
        }
        curves.retain(|curve| curve.points.len() > 1);
        curves.iter_mut().for_each(|curve| curve.points.sort_by(|a, b| a.stores.total_cmp(&b.stores)));
        curves
    }

    /// Empty without `--control`.
    pub(crate) fn controls(&self) -> Vec<Control<'_>> {
        self.loads()
            .filter_map(|(cluster, load)| Some((stores(cluster), &*load.name, load.control.as_ref()?)))
            .collect()
    }
}

pub(super) fn read(text: &str, origin: &mut Origin) -> Result<Clusters> {
    let file: Clusters = serde_json::from_str(text)?;
    let lacks_ideal = file.loads().any(|(cluster, load)| load.speed_up.is_some() && cluster.ideal_speed_up.is_none());
    ensure!(!lacks_ideal, "a cluster has a speed_up, but no ideal_speed_up");
    if let Some(factor) = file.clusters.first().and_then(|first| first.replication_factor) {
        let nodes = counted(file.nodes, "node");
        origin.facts.push(("Clusters", format!("{nodes} on this machine, replication factor {factor}")));
    }
    let steal_percent = file.loads().filter_map(|(_, load)| load.steal_percent).reduce(f64::max);
    origin.facts.extend(steal_percent.map(|most| ("Steal time", format!("at most {most:.1} % during a load"))));
    Ok(file)
}
