//! A gateway that has just started in a cluster whose shards have all moved.

use crate::gateway::tests::*;
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;
use dkc_wire::calls::{Payload, ShardLocations};

const NODES: u64 = 100;
const SHARDS: u32 = 12;

fn at(node: u64, store: u16) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(store) }
}

/// Nodes 1 to 3 have founded the cluster. Now the controller is on node 3, and the shards are on the last nodes.
struct Cluster {
    subject: Subject,
    /// Whether the controller answers.
    has_controller: bool,
    /// The nodes that were sent anything.
    contacted: BTreeSet<NodeId>,
    lookups: Vec<Micros>,
}

fn leader(shard: ShardId) -> StoreLocation {
    at(NODES - u64::from(shard.0), 7)
}

impl Cluster {
    fn new(has_controller: bool) -> Cluster {
        let node = |node| NodeDescription { node: NodeId(node), stores: 8, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.raise_level(FormatLevel::NEWEST);
        state.apply(&ClusterCommand::Found((1..=NODES).map(node).collect(), 3)).expect("founded");
        let founders = [1, 2, 3].map(|node| (NodeId(node), 8));
        let mut subject = Subject::of(FoundingMap::formatted(9, &founders, SHARDS, 3), 4).greet();
        subject.gateway.cluster_changed(&Arc::new(state));
        Cluster { subject, has_controller, contacted: BTreeSet::new(), lookups: Vec::new() }
    }

    fn answer(&mut self, to: StoreLocation, part: &PartRequest) -> Option<PartReply> {
        self.contacted.insert(to.node);
        let PartRequest { ticket, shard, .. } = *part;
        let redirect = |leader| PartResult::Redirect { leader, members: Vec::new(), body: Box::new(part.body.clone()) };
        let body = match shard {
            ShardId::META if to != at(3, 0) => redirect(Some(at(3, 0))),
            ShardId::META => {
                self.lookups.push(self.subject.now);
                let replicas = (1..=SHARDS).map(ShardId).map(|shard| (shard, leader(shard))).collect();
                self.has_controller.then(|| PartResult::Called(Payload::encode(&ShardLocations { replicas })))?
            }
            _ if to == leader(shard) => applied(part, 1, Vec::new()).body,
            _ => redirect(None),
        };
        Some(PartReply { ticket, shard, body })
    }

    /// Runs until the gateway has nothing more to do. Returns the error code of the last reply.
    fn settle(&mut self) -> Option<ErrorCode> {
        let mut refused = None;
        loop {
            let output = self.subject.gateway.take_output();
            refused = output.frames.last().map_or(refused, |frame| frame.refused);
            match (output.parts.is_empty(), output.deadline) {
                (true, None) => return refused,
                (true, Some(deadline)) => self.subject.now = self.subject.now.max(deadline),
                (false, _) => self.subject.now = self.subject.now.plus(100),
            }
            self.subject.gateway.tick(self.subject.now);
            for (to, part) in output.parts {
                self.answer(to, &part).into_iter().for_each(|reply| self.subject.gateway.on_reply(reply));
            }
        }
    }
}

#[test]
fn one_lookup_finds_all_moved_shards() {
    let check = || {
        let mut cluster = Cluster::new(true);
        cluster.subject.increment(1, &keys(200));
        assert_eq!((cluster.settle(), cluster.lookups.len()), (None, 1));
        assert_eq!(cluster.contacted.len(), 3 + SHARDS as usize, "no other node is searched");
    };
    check();
    mutant::assert_caught("moved-shards-searched", check);
}

#[test]
fn without_the_controller_stores_are_searched_and_lookups_are_rare() {
    let mut cluster = Cluster::new(false);
    cluster.subject.increment(1, &keys(1));
    assert_eq!(cluster.settle(), Some(ErrorCode::Unavailable));
    assert!(cluster.contacted.len() > 3 && cluster.subject.now.0 >= LEADER_WAIT_MICROS_MAX);
    assert!(cluster.lookups.len() > 1 && cluster.lookups.is_sorted_by(|one, next| one.0 + 1_000_000 <= next.0));
}

#[test]
fn the_first_client_makes_the_gateway_learn_all_leaders() {
    let mut cluster = Cluster::new(true);
    let hello = Hello::new("test");
    cluster.subject.send(|encoder, out| encoder.hello(out, 1, &hello));
    cluster.settle();
    cluster.subject.send(|encoder, out| encoder.hello(out, 2, &hello));
    let (replies, parts) = cluster.subject.output();
    let ([(2, Reply::Welcome(welcome))], []) = (&replies[..], &parts[..]) else { panic!("{replies:?} {parts:?}") };
    assert!(welcome.shards.iter().all(|range| at(range.node.0, range.store.0) == leader(range.shard)));
}
