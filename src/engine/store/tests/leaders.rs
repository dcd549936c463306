//! Announcements of new leaders, which the controller passes on.

use std::sync::Arc;

use crate::host::{MemoryDir, StoreHost, store_config};
use crate::store::StoreConfig;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::peer::PeerMessage;
use dkc_cluster::FoundingMap;
use dkc_cluster::codec::Encode;
use dkc_cluster::control::{Announcement, ControlMessage};
use dkc_counters::Pool;
use dkc_types::ids::{FormatLevel, Micros, NodeId, ShardId, StoreId, Term};
use dkc_types::location::StoreLocation;

fn at(node: u64) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(0) }
}

/// One of five nodes. All replicas were created on node 1.
fn start(node: u64, dir: MemoryDir) -> StoreHost {
    let (level, adopted_level, stores) = (FormatLevel::NEWEST, FormatLevel::NEWEST, (1..=5).map(at).collect());
    let config = store_config(Arc::new(FoundingMap::even(9, NodeId(1), 1, 3)), at(node));
    let config = StoreConfig { level, adopted_level, stores, ..config };
    let mut host = StoreHost::start(Pool::borrowed(), config, dir, Micros(0)).expect("the log is intact");
    while host.turn().had_work {}
    host
}

/// Delivers a message in its encoded form. Returns the leaders that the gateways are told.
fn deliver(host: &mut StoreHost, from: u64, message: &ControlMessage) -> Vec<(u32, u64)> {
    let message = ControlMessage::decode(&message.encode()).expect("it was just encoded");
    host.step(Input::Peer(at(from), PeerMessage::Control(message)));
    host.step(Input::Tick);
    let announced = |event| match event {
        ReplicaEvent::LeaderAnnounced { shard, leader } => Some((shard.0, leader.node.0)),
        _ => None,
    };
    host.turn().output.events.into_iter().filter_map(announced).collect()
}

#[test]
fn a_new_leader_tells_only_the_controller() {
    // After a restart it leads in a later term.
    let mut host = start(1, start(1, MemoryDir::default()).dir);
    deliver(&mut host, 4, &ControlMessage::Poll(Term(9)));
    let told = |(to, message): &(StoreLocation, PeerMessage)| match message {
        PeerMessage::Control(ControlMessage::Announce(announcement)) => Some((announcement.shard.0, to.node.0)),
        PeerMessage::Leads { shard, .. } if *shard != ShardId::META => Some((shard.0, to.node.0)),
        _ => None,
    };
    assert_eq!(host.said.iter().filter_map(told).collect::<Vec<_>>(), [(1, 4), (2, 4), (3, 4)]);
}

#[test]
fn the_controller_passes_announcements_on_in_batches_to_nodes_without_a_replica() {
    let mut host = start(4, MemoryDir::default());
    let announce = |shard, term, leader| {
        let nodes = [1, 2, 3].map(NodeId).to_vec();
        ControlMessage::Announce(Announcement { shard: ShardId(shard), term: Term(term), leader: at(leader), nodes })
    };
    assert_eq!(deliver(&mut host, 2, &announce(1, 5, 2)), [(1, 2)], "the first one does not wait");
    for (shard, term, leader) in [(2, 7, 3), (2, 6, 1), (3, 2, 2), (9_000, 2, 2)] {
        assert_eq!(deliver(&mut host, leader, &announce(shard, term, leader)), []);
    }
    host.now = host.turn().output.deadline.expect("the next batch is due");
    assert_eq!(deliver(&mut host, 1, &announce(1, 4, 1)), [(2, 3), (3, 2)], "a former leader is ignored");
    let batches = host.said.iter().filter(|(_, said)| matches!(said, PeerMessage::Control(ControlMessage::Leaders(_))));
    assert_eq!(batches.map(|(to, _)| *to).collect::<Vec<_>>(), [at(5); 2]);
}

#[test]
fn a_poll_shows_the_gateways_where_the_meta_shard_is_led() {
    let mut host = start(5, MemoryDir::default());
    let polls = [(); 2].map(|()| deliver(&mut host, 4, &ControlMessage::Poll(Term(9))));
    assert_eq!(polls, [vec![(0, 4)], Vec::new()]);
}
