//! Stores that are connected in memory, with one counting shard, and a network that loses chosen messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::ClusterMap;
use crate::cluster::control::ControlMessage;
use crate::counters::Pool;
use crate::raft::Group;
use crate::sim::host::{MemoryDir, StoreHost, store_config};
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::{PartAnswer, PartBody};
use crate::store::peer::PeerMessage;
use crate::store::tests::store::increments;
use crate::store::{OpenError, StoreConfig};
use crate::types::consistency::ReadConsistency;
use crate::types::ids::{FormatLevel, KeyHash, Micros, NodeId, ShardId, StoreId};
use crate::types::keys::PackedKeys;
use crate::types::location::StoreLocation;

pub(super) const PARENT: ShardId = ShardId(1);
pub(super) const CHILDREN: [ShardId; 2] = [ShardId(2), ShardId(3)];

const STEP_MICROS: u64 = 10_000;
const STEPS_MAX: usize = 2_000;
const KEYS: usize = 24;

/// Whether a message to this node is lost.
type Loss = Box<dyn Fn(usize, &PeerMessage) -> bool>;

pub(super) fn location(node: usize) -> StoreLocation {
    StoreLocation { node: NodeId(node as u64 + 1), store: StoreId(0) }
}

pub(super) struct Cluster {
    pub(super) map: Arc<ClusterMap>,
    pub(super) hosts: Vec<StoreHost>,
    /// Nodes that neither run nor get messages.
    pub(super) down: BTreeSet<usize>,
    loses: Loss,
    pub(super) lost: Vec<PeerMessage>,
    /// Without background work there are no checkpoints.
    pub(super) has_background_work: bool,
    pub(super) events: Vec<(usize, ReplicaEvent)>,
    pub(super) replies: Vec<PartAnswer>,
}

impl Cluster {
    /// A shard with this replication factor, in which each key was counted once, and one more node without a replica.
    pub(super) fn new(replicas: usize) -> Cluster {
        let founders: Vec<_> = (0..replicas).map(|node| (location(node).node, 1)).collect();
        let map = Arc::new(ClusterMap::formatted(9, &founders, 1, replicas));
        let start = |node| {
            let usual = store_config(Arc::clone(&map), location(node));
            let config = StoreConfig { level: FormatLevel::SPLITS, page_keys_max: 4, ..usual };
            StoreHost::start(Pool::borrowed(), config, MemoryDir::default(), Micros(1)).expect("an empty log opens")
        };
        let mut cluster = Cluster {
            hosts: (0..=replicas).map(start).collect(),
            map,
            down: BTreeSet::new(),
            loses: Box::new(|_, _| false),
            lost: Vec::new(),
            has_background_work: true,
            events: Vec::new(),
            replies: Vec::new(),
        };
        cluster.count(&[PARENT]);
        cluster
    }

    /// From now on, the messages for which this is true are lost.
    pub(super) fn lose(&mut self, loses: impl Fn(usize, &PeerMessage) -> bool + 'static) {
        self.loses = Box::new(loses);
    }

    pub(super) fn heal(&mut self) {
        self.lose(|_, _| false);
    }

    fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|node| !self.down.contains(node)).collect()
    }

    /// One turn of each store.
    pub(super) fn step(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.now = host.now.plus(STEP_MICROS));
        let running = self.running();
        for &from in &running {
            let host = &mut self.hosts[from];
            host.step(Input::Tick);
            if self.has_background_work {
                host.step(Input::Idle);
            }
            let output = host.turn().output;
            assert_eq!(output.poisoned, None);
            self.events.extend(output.events.into_iter().map(|event| (from, event)));
            self.replies.extend(output.replies.into_iter().map(|reply| reply.body));
            for (to, message) in std::mem::take(&mut host.said) {
                match running.iter().find(|node| location(**node) == to) {
                    Some(&to) if !(self.loses)(to, &message) => {
                        self.hosts[to].step(Input::Peer(location(from), message));
                    }
                    _ => self.lost.push(message),
                }
            }
        }
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return;
            }
            self.step();
        }
        panic!("it does not happen");
    }

    pub(super) fn run_for(&mut self, micros: u64) {
        (0..micros / STEP_MICROS).for_each(|_| self.step());
    }

    pub(super) fn group(&self, node: usize, shard: ShardId) -> Option<&Group> {
        self.hosts[node].store.group(shard)
    }

    /// Waits until a shard has a leader that has applied its whole log.
    #[track_caller]
    pub(super) fn leader(&mut self, shard: ShardId) -> usize {
        let find = |cluster: &Cluster| {
            let leads = |group: &Group| group.has_applied_own_term() && group.applied() == group.last();
            cluster.running().into_iter().find(|node| cluster.group(*node, shard).is_some_and(leads))
        };
        self.run_until(|cluster| find(cluster).is_some());
        find(self).expect("it was waited for")
    }

    /// The parent's leader, and its two followers.
    pub(super) fn roles(&mut self) -> [usize; 3] {
        let leader = self.leader(PARENT);
        [0, 1, 2].map(|offset| (leader + offset) % 3)
    }

    /// Orders a shard's leader to split it.
    pub(super) fn order(&mut self, shard: ShardId) {
        let leader = self.leader(shard);
        self.hosts[leader].step(Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(shard))));
    }

    /// Splits a shard, and waits for the leaders of its children.
    pub(super) fn split(&mut self, shard: ShardId) -> [ShardId; 2] {
        self.order(shard);
        let children = self.map.children_of(shard).expect("it is wide enough");
        children.into_iter().for_each(|child| _ = self.leader(child));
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
        let (first, last) = self.map.range_of(shard).expect("it exists");
        let is_own = |key: &String| (first..=last).contains(&KeyHash::of(self.map.routing_seed, key.as_bytes()));
        (0..KEYS).map(|key| key.to_string()).filter(is_own).collect()
    }

    /// A part that adds 1 to each key of a shard.
    pub(super) fn increments(&self, shard: ShardId) -> PartBody {
        increments(&self.keys_of(shard).iter().map(|key| (key.as_str(), 1)).collect::<Vec<_>>(), None)
    }

    pub(super) fn next_reply(&mut self) -> PartAnswer {
        self.run_until(|cluster| !cluster.replies.is_empty());
        self.replies.remove(0)
    }

    /// Adds 1 to each key of these shards.
    pub(super) fn count(&mut self, shards: &[ShardId]) {
        for &shard in shards {
            let (leader, body) = (self.leader(shard), self.increments(shard));
            self.hosts[leader].ask_shard(shard, body);
            let reply = self.next_reply();
            assert!(matches!(reply, PartAnswer::Incremented { .. }), "{reply:?}");
        }
    }

    /// Checks that a node has these shards, and that each of their keys has this count.
    #[track_caller]
    pub(super) fn assert_counts(&mut self, node: usize, shards: &[ShardId], count: i64) {
        for &shard in shards {
            let leader = self.leader(shard);
            let commit = self.group(leader, shard).map(Group::commit);
            self.run_until(|cluster| cluster.group(node, shard).map(Group::applied) >= commit);
            let mut keys = PackedKeys::default();
            self.keys_of(shard).iter().for_each(|key| keys.push(key.as_bytes()));
            let expected = vec![Some(count); keys.len()];
            self.hosts[node].ask_shard(shard, PartBody::Get { keys, reading: ReadConsistency::Local });
            let reply = self.next_reply();
            assert!(matches!(&reply, PartAnswer::Counts { counts, .. } if *counts == expected), "{shard}: {reply:?}");
        }
    }

    /// Starts a node's store on a disk, as after a crash.
    pub(super) fn start(&self, node: usize, dir: MemoryDir) -> Result<StoreHost, OpenError> {
        StoreHost::start(Pool::borrowed(), self.hosts[node].store.config.clone(), dir, self.hosts[node].now)
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.hosts[node] = self.start(node, self.hosts[node].dir.clone()).expect("it starts again");
    }
}
