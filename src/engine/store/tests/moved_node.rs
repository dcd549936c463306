//! A node without replicas that starts at a new address. No leader has a reason to connect to it.

use std::sync::Arc;

use crate::host::{MemoryDir, StoreHost, store_config};
use crate::store::input::Input;
use crate::store::peer::PeerMessage;
use crate::store::{CONTROLLER_POLL_MICROS, StoreConfig};
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_counters::Pool;
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::{Micros, NodeId, StoreId};
use dkc_types::location::StoreLocation;

#[test]
fn a_node_that_is_not_polled_after_its_start_reports_to_the_likely_controller() {
    // The meta shard is on the last of many nodes, which would be asked last.
    let (here, controller) = (StoreLocation { node: NodeId(1), store: StoreId(0) }, NodeId(30));
    let describe = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut nodes = ClusterState::default();
    nodes.apply(&ClusterCommand::Found((1..=30).map(describe).collect(), 1)).expect("the first nodes");
    let map = Arc::new(FoundingMap::even(9, controller, 1, 1));
    let config = StoreConfig { cluster_state: Arc::new(nodes), ..store_config(map, here) };
    let started = Micros(100 * CONTROLLER_POLL_MICROS);
    let mut host = StoreHost::start(Pool::borrowed(), config, MemoryDir::default(), started).expect("an empty disk");
    host.now = started.plus(CONTROLLER_POLL_MICROS);
    host.step(Input::Tick);
    host.turn();
    let is_report = |message: &PeerMessage| matches!(message, PeerMessage::Control(ControlMessage::Report(_)));
    assert!(host.said.iter().any(|(to, message)| to.node == controller && is_report(message)));
}
