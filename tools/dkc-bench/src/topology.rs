//! The cluster that a run measures, and the part of it that the load reaches.

use crate::plan::Plan;
use dkc::client::blocking::Survey;
use dkc::types::ids::NodeNumber;
use dkc::types::plural::counted;
use dkc::wire::client::Welcome;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// A cluster at the start of a run.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Topology<N = usize> {
    pub(crate) nodes: N,
    /// Of all nodes together.
    pub(crate) stores: N,
    pub(crate) shards: N,
    pub(crate) replication_factor: Option<N>,
    /// Whether the connections of the load use TLS.
    #[serde(rename = "tls")]
    pub(crate) is_tls: bool,
    /// The nodes and stores that have a connection of the load.
    pub(crate) connected_nodes: N,
    pub(crate) connected_stores: N,
    /// The shards whose keys the load may send.
    #[serde(skip_deserializing)]
    pub(crate) loaded_shards: usize,
    /// With `--route`: the stores that lead a shard.
    #[serde(skip)]
    pub(crate) leading_stores: Option<usize>,
}

impl Topology {
    /// `addresses` are those of the connections, without duplicates.
    pub(crate) fn new(plan: &Plan, welcome: &Welcome, survey: &Survey, addresses: &[String]) -> Topology {
        let connected_nodes: BTreeSet<_> = addresses.iter().map(|address| plan.node_at(address)).collect();
        let routed = plan.owners.as_ref().filter(|_| plan.route);
        Topology {
            nodes: welcome.stores.iter().map(|store| store.node).collect::<BTreeSet<_>>().len(),
            stores: welcome.stores.len(),
            shards: welcome.shards.len(),
            replication_factor: replication_factor(survey),
            is_tls: plan.options.ca().is_some(),
            connected_nodes: connected_nodes.len(),
            connected_stores: addresses.len(),
            loaded_shards: routed.map_or(welcome.shards.len(), |owners| owners.shards_of_first(plan.connections)),
            leading_stores: routed.map(|owners| owners.stores()),
        }
    }

    /// The reasons why a routed load does not measure the whole cluster.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let Topology { stores, shards, loaded_shards, .. } = *self;
        let Some(leading) = self.leading_stores else { return Vec::new() };
        let mut warnings = Vec::new();
        if loaded_shards < shards {
            let percent = 100 * loaded_shards / shards;
            warnings.push(format!(
                "--route loads only {loaded_shards} of {shards} shards ({percent} %), because each connection sends \
                 the keys of one store; use --connections {leading}, or leave that flag out"
            ));
        }
        if leading < stores {
            warnings.push(format!(
                "only {leading} of {stores} stores lead a shard, so --route has no connection to the others"
            ));
        }
        warnings
    }
}

impl<N: Copy + Display> Topology<N> {
    /// One line.
    pub(crate) fn text(&self) -> String {
        let factor = self.replication_factor.map_or_else(|| "unknown".to_owned(), |factor| factor.to_string());
        format!(
            "{}, {}, {}, replication factor {factor}, {}; connections to {} of {}",
            counted(self.nodes, "node"),
            counted(self.stores, "store"),
            counted(self.shards, "shard"),
            if self.is_tls { "TLS" } else { "no TLS" },
            counted(self.connected_stores, "store"),
            counted(self.connected_nodes, "node"),
        )
    }
}

/// The number of the node at each store's address, as `dkc status` shows it.
pub(crate) fn nodes_by_address(welcome: &Welcome, survey: &Survey) -> BTreeMap<String, NodeNumber> {
    let numbers: BTreeMap<_, _> = survey.nodes.iter().map(|report| (report.node, report.number)).collect();
    welcome.stores.iter().filter_map(|store| Some((store.address.clone(), *numbers.get(&store.node)?))).collect()
}

/// The cluster's setting. A user without the right `monitor` cannot read it, and gets the median of the shards'
/// replicas, if all nodes have replied.
fn replication_factor(survey: &Survey) -> Option<usize> {
    if let Some(status) = &survey.status {
        return Some(status.settings.copies.into());
    }
    let mut replicas = BTreeMap::new();
    for node in &survey.nodes {
        for replica in node.status.as_ref().ok()?.stores.iter().flat_map(|store| &store.shards) {
            *replicas.entry(replica.shard).or_insert(0) += 1;
        }
    }
    let mut counts: Vec<usize> = replicas.into_values().collect();
    counts.sort_unstable();
    counts.get(counts.len() / 2).copied()
}
