//! The routed loads of `clusters --stores`, as curves, and their controls.

use super::Origin;
use super::field::Field;
use crate::report::chart::{Bar, whole};
use anyhow::Result;
use dkc::types::plural::counted;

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

impl Limits {
    fn read(figure: &Field<'_>) -> Result<Limits> {
        Ok(Limits {
            was_generator_the_limit: figure.get("generator_was_limit").flag() == Some(true),
            was_overloaded: figure.get("overloaded").optional_number()? > Some(0.0),
        })
    }
}

impl Control {
    fn read(cluster: &Field<'_>, load: &Field<'_>) -> Result<Option<Control>> {
        let Some(control) = load.get("control").present() else { return Ok(None) };
        let speed_up = control.get("speed_up").present().map(|field| anyhow::Ok((field.bar()?, Limits::read(&field)?)));
        Ok(Some(Control {
            load: load.get("name").text()?.to_owned(),
            stores: cluster.get("stores").number()?,
            rounds: control.get("one_server").get("rounds").each(Ok)?.len(),
            one_per_second: control.get("one_server").get("per_second").number()?,
            separate_per_second: control.get("separate_servers").get("per_second").number()?,
            ratio: control.get("ratio").bar()?,
            speed_up: speed_up.transpose()?,
            limits: Limits::read(&control)?,
        }))
    }
}

pub(super) fn read(root: &Field<'_>, origin: &mut Origin) -> Result<SpeedUp> {
    let mut curves: Vec<Curve> = Vec::new();
    let mut controls = Vec::new();
    let mut steal_percent = None::<f64>;
    for cluster in root.get("clusters").each(Ok)? {
        let asked = cluster.get("shards_asked").optional_number()?;
        let shards = asked.map(|shards| format!(", {} shards", whole(shards))).unwrap_or_default();
        for load in cluster.get("loads").each(Ok)? {
            let steal = load.get("steal_percent").optional_number()?;
            steal_percent = steal_percent.into_iter().chain(steal).reduce(f64::max);
            controls.extend(Control::read(&cluster, &load)?);
            let Some(speed_up) = load.get("speed_up").optional_number()? else { continue };
            let limit = load.get("probable_limit").present().map(|limit| limit.text().map(str::to_owned));
            let point = Point {
                stores: cluster.get("stores").number()?,
                per_second: load.get("per_second").number()?,
                speed_up,
                ideal: cluster.get("ideal_speed_up").number()?,
                lacks_cores: cluster.get("lacks_cores").flag() == Some(true),
                was_generator_the_limit: load.get("generator_was_limit").flag() == Some(true),
                was_overloaded: load.get("overloaded").optional_number()? > Some(0.0),
                busy_percent: load.get("stores_busy_percent").optional_number()?,
                log_bytes_per_second: load.get("log_bytes_per_second").optional_number()?,
                probable_limit: limit.transpose()?,
            };
            let name = format!("{}{shards}", load.get("name").text()?);
            match curves.iter_mut().find(|curve| curve.name == name) {
                Some(curve) => curve.points.push(point),
                None => curves.push(Curve { name, points: vec![point] }),
            }
        }
    }
    curves.retain(|curve| curve.points.len() > 1);
    curves.iter_mut().for_each(|curve| curve.points.sort_by(|a, b| a.stores.total_cmp(&b.stores)));

    if let Some(first) = root.get("clusters").each(Ok)?.first()
        && let Some(factor) = first.get("replication_factor").optional_number()?
    {
        let nodes = counted(root.get("nodes").number()?, "node");
        origin.facts.push(("Clusters", format!("{nodes} on this machine, replication factor {factor}")));
    }
    origin.facts.extend(steal_percent.map(|most| ("Steal time", format!("at most {most:.1} % during a load"))));
    let count = |name| root.get("environment").get(name).optional_number();
    Ok(SpeedUp { cores: count("cores")?.or(count("cpus")?).unwrap_or(0.0), curves, controls })
}
