//! The warning of a start and of `doctor` for a node of a cluster that leaves most of its machine's cores unused.

use crate::cluster::state::ClusterState;
use crate::node_file::Node;
use crate::node_file::members::is_loopback;
use crate::runtime::server::startup_message::show_stores;
use crate::types::cluster::{NodeState, host_of};

/// The warning, if the nodes of this host have fewer than half of the stores that a single server would choose.
/// A cluster on one machine is only a trial, and gets no warning.
pub(crate) fn warning(node: &Node, state: &ClusterState, single_server_stores: u16) -> Option<String> {
    let own = node.member().filter(|own| !is_loopback(&own.peers))?;

    // While the state lists no nodes, the founders count. A predecessor has the same address, and does not run.
    let active = state.nodes().filter(|(_, record)| record.state == NodeState::Active);
    let listed = active.map(|(_, record)| &record.description).map(|one| (one.node, &one.peers, one.stores));
    let founders = node.nodes.iter().filter(|_| state.is_empty()).map(|one| (one.node, &one.peers, one.stores));
    let others = listed.chain(founders).filter(|(id, peers, _)| *id != own.node && **peers != own.peers);
    let (here, elsewhere): (Vec<_>, Vec<_>) = others.partition(|(_, peers, _)| host_of(peers) == host_of(&own.peers));

    let neighbours = here.iter().map(|(.., stores)| u32::from(*stores)).sum::<u32>();
    let is_unused = 2 * (u32::from(own.stores) + neighbours) < u32::from(single_server_stores);
    let copies = if state.is_empty() { node.copies } else { state.settings().copies };
    (is_unused && !elsewhere.is_empty()).then(|| {
        let stores = u32::from(single_server_stores) - neighbours;
        // A rebuild needs a majority without the node.
        let remedy = match copies {
            3.. => format!("run `dkc-server rebuild --stores {stores}` on one stopped node after another"),
            _ => format!("add a node with `dkc-server join --stores {stores}`, and decommission this node"),
        };
        format!(
            "this node has {}, and a store uses one core; a single server would choose {single_server_stores} here. To \
             use the cores, {remedy}; see docs/operating/change-stores.md",
            show_stores(own.stores)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::data_dir::cluster_file::ClusterFile;

    #[test]
    fn only_a_member_with_fewer_than_half_of_the_stores_is_warned() {
        let warning = |hosts: &[&str], stores, single_server_stores| {
            let addresses = (0..).zip(hosts).map(|(n, host)| (format!("{host}:7{n}00"), format!("{host}:8{n}00")));
            let file = ClusterFile::new(&addresses.collect::<Vec<_>>(), stores, 12, hosts.len() as u8);
            let file = file.expect("possible");
            warning(&file.node(1, 64 << 20).expect("there"), &ClusterState::default(), single_server_stores)
        };
        let three = ["db1", "db2", "db3"];
        assert!(warning(&three, 1, 3).is_some_and(|text| text.contains("`dkc-server rebuild --stores 3`")));
        assert!(warning(&three[..2], 1, 3).is_some_and(|text| text.contains("`dkc-server join --stores 3`")));
        assert!(warning(&three, 7, 16).is_some());
        assert_eq!([warning(&three, 8, 16), warning(&three, 1, 2), warning(&three, 4, 1)], [None, None, None]);

        for local in [&["127.0.0.1", "127.0.0.2", "127.0.0.3"][..], &["db1", "db1", "db1"], &["db1"]] {
            assert_eq!(warning(local, 1, 64), None, "{local:?}");
        }
        let shared = ["db1", "db1", "db2"];
        assert_eq!(warning(&shared, 4, 16), None, "two nodes use half of the cores");
        assert!(warning(&shared, 2, 16).is_some_and(|text| text.contains("--stores 14`")));
    }
}
