//! A cluster with one counting shard, and the steps of its split.

use std::collections::BTreeSet;

use crate::host::{ClusterHost, location};
use crate::store::StoreConfig;
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::{PartBody, PartResult};
use crate::store::peer::PeerMessage;
use crate::store::tests::store::increments;
use dkc_cluster::FoundingMap;
use dkc_cluster::control::ControlMessage;
use dkc_raft::Group;
use dkc_types::consistency::ReadConsistency;
use dkc_types::ids::{FormatLevel, KeyHash, ShardId};
use dkc_types::keys::PackedKeys;

pub(super) const PARENT: ShardId = ShardId(1);
pub(super) const CHILDREN: [ShardId; 2] = [ShardId(2), ShardId(3)];

const STEP_MICROS: u64 = 10_000;
const KEYS: usize = 24;

impl ClusterHost {
    /// A shard with this replication factor, in which each key was counted once, and one more node without a replica.
    pub(super) fn with_parent(replicas: usize) -> ClusterHost {
        let founders: Vec<_> = (0..replicas).map(|node| (location(node).node, 1)).collect();
        let map = FoundingMap::formatted(9, &founders, 1, replicas);
        let tune = |config| StoreConfig { page_keys_max: 4, ..config };
        let mut cluster = ClusterHost::of_stores(map, replicas + 1, FormatLevel::OLDEST, tune);
        cluster.step_micros = STEP_MICROS;
        // One turn of each store in a step, so that a test can interrupt a split anywhere.
        cluster.scheduler = |cluster| _ = cluster.round();
        cluster.count(&[PARENT]);
        cluster
    }

    /// Waits until a shard has a leader that has applied its whole log.
    #[track_caller]
    pub(super) fn await_leader(&mut self, shard: ShardId) -> usize {
        let find = |cluster: &ClusterHost| {
            let has_applied_all = |group: &Group| group.has_applied_own_term() && group.applied() == group.last();
            cluster.stores().find(|(_, store)| store.group(shard).is_some_and(has_applied_all)).map(|(node, _)| node)
        };
        self.run_until(|cluster| find(cluster).is_some());
        find(self).expect("it was waited for")
    }

    /// The parent's leader, and its two followers.
    pub(super) fn roles(&mut self) -> [usize; 3] {
        let leader = self.await_leader(PARENT);
        [0, 1, 2].map(|offset| (leader + offset) % 3)
    }

    /// Orders a shard's leader to split it.
    pub(super) fn order(&mut self, shard: ShardId) {
        let leader = self.await_leader(shard);
        self.input(leader, Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(shard))));
    }

    /// Splits a shard, and waits for the leaders of its children.
    pub(super) fn split(&mut self, shard: ShardId) -> [ShardId; 2] {
        self.order(shard);
        let children = self.map.founding().children_of(shard).expect("it is wide enough");
        children.into_iter().for_each(|child| _ = self.await_leader(child));
        children
    }

    /// The nodes that have split the parent, ascending.
    pub(super) fn split_nodes(&self) -> Vec<usize> {
        let splits = self.events.iter().filter(|(_, event)| matches!(event, ReplicaEvent::Split { shard: PARENT, .. }));
        splits.map(|(node, _)| *node).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn has_freed_parents(&self) -> bool {
        self.hosts.iter().all(|host| host.store.retained_parents().next().is_none())
    }

    fn keys_of(&self, shard: ShardId) -> Vec<String> {
        let range = self.map.founding().range_of(shard).expect("it exists");
        let is_own = |key: &String| range.contains(KeyHash::of(self.map.founding().routing_seed, key.as_bytes()));
        (0..KEYS).map(|key| key.to_string()).filter(is_own).collect()
    }

    /// A part that adds 1 to each key of a shard.
    pub(super) fn increments(&self, shard: ShardId) -> PartBody {
        increments(&self.keys_of(shard).iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>(), None)
    }

    /// Adds 1 to each key of these shards.
    pub(super) fn count(&mut self, shards: &[ShardId]) {
        for &shard in shards {
            let (leader, body) = (self.await_leader(shard), self.increments(shard));
            self.ask_shard(leader, shard, body);
            let reply = self.next_reply();
            assert!(matches!(reply, PartResult::Incremented { .. }), "{reply:?}");
        }
    }

    /// Checks that a node has these shards, and that each of their keys has this count.
    #[track_caller]
    pub(super) fn assert_counts(&mut self, node: usize, shards: &[ShardId], count: i64) {
        for &shard in shards {
            let leader = self.await_leader(shard);
            let commit = self.group(leader, shard).map(Group::commit);
            self.run_until(|cluster| cluster.group(node, shard).map(Group::applied) >= commit);
            let mut keys = PackedKeys::default();
            self.keys_of(shard).iter().for_each(|key| keys.push(key.as_bytes()));
            let expected = vec![Some(count); keys.len()];
            self.ask_shard(node, shard, PartBody::get(keys, ReadConsistency::Local));
            let reply = self.next_reply();
            assert!(matches!(&reply, PartResult::Counts { counts, .. } if *counts == expected), "{shard}: {reply:?}");
        }
    }
}
