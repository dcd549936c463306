//! Tests of the search for a leader while a node is marked as sick.

use super::*;
use crate::gateway::routing::routes::SICK_SKIP_MICROS_MAX;
use crate::store::peer::unsent;

const SHARD: ShardId = ShardId(1);

/// A gateway in a cluster of six nodes, and the replicas of its only shard. The first one leads at first.
struct Scene {
    subject: Subject,
    members: Vec<StoreLocation>,
}

/// What a store does with a part.
#[derive(Clone, Copy)]
enum Response {
    Applies,
    Redirects(Option<StoreLocation>),
    IsUnreachable,
}

impl Scene {
    /// The replica at position `sick` is on a sick node. The gateway's own node has no replica.
    fn new(copies: usize, sick: usize) -> (Scene, StoreLocation) {
        let nodes: Vec<_> = (1..=6).map(|node| (NodeId(node), 1)).collect();
        let map = FoundingMap::formatted(9, &nodes, 1, copies);
        let members = map.locations_of(SHARD).to_vec();
        let stores: Vec<_> = nodes.iter().map(|(node, _)| StoreLocation { node: *node, store: StoreId(0) }).collect();
        let here = stores.iter().find(|store| !members.contains(store)).expect("there are more nodes than replicas");
        let mut subject = Subject::at(here.node, map, 4).greet();
        subject.gateway.router.routes.all_stores = stores;
        let sick = members[sick];
        subject.gateway.set_sick_nodes([sick.node].into_iter());
        (Scene { subject, members }, sick)
    }

    /// Runs an increment that must succeed. `respond` gets the time since its start. Returns the stores that were
    /// tried, and how long it took.
    fn increment(&mut self, respond: impl Fn(u64, StoreLocation) -> Response) -> (Vec<StoreLocation>, u64) {
        let subject = &mut self.subject;
        let began = subject.now.0 + 1;
        let mut tried = Vec::new();
        let (mut to, mut part) = subject.route_increment(began);
        loop {
            tried.push(to);
            let micros = subject.now.0 - began;
            let reply = match respond(micros, to) {
                Response::Applies => {
                    subject.gateway.on_reply(applied(&part, 1, Vec::new()));
                    assert!(matches!(&subject.output().0[..], [(_, Reply::Increment(_))]));
                    return (tried, micros);
                }
                Response::Redirects(leader) if self.members.contains(&to) => {
                    let body = PartResult::Redirect { leader, members: self.members.clone(), body: part.body.into() };
                    PartReply { ticket: part.ticket, shard: SHARD, body }
                }
                Response::Redirects(_) | Response::IsUnreachable => unsent(part),
            };
            subject.gateway.on_reply(reply);
            (to, part) = subject.next_attempt();
        }
    }
}

impl Subject {
    /// Lets time pass until the only request sends its part again.
    fn next_attempt(&mut self) -> (StoreLocation, PartRequest) {
        loop {
            assert_eq!(self.gateway.in_flight(), 1, "the request has failed");
            let mut output = self.gateway.take_output();
            if let Some(attempt) = output.parts.pop() {
                return attempt;
            }
            self.now = output.deadline.expect("it waits");
            self.gateway.tick(self.now);
        }
    }
}

/// An election that `winner` wins after `duration_micros`. Only then do the other replicas name it.
fn election(winner: StoreLocation, duration_micros: u64) -> impl Fn(u64, StoreLocation) -> Response {
    move |micros, to| match micros < duration_micros {
        true => Response::Redirects(None),
        false if to == winner => Response::Applies,
        false => Response::Redirects(Some(winner)),
    }
}

/// The election is long enough for a search in all stores. At position 0, the sick node is the very first guess.
#[test]
fn no_write_goes_to_a_sick_node_during_an_election() {
    for (copies, position) in [(3, 0), (3, 1), (3, 2), (5, 0), (5, 3)] {
        let (mut scene, sick) = Scene::new(copies, position);
        let winner = scene.members[(position + 1) % copies];
        let (tried, _) = scene.increment(election(winner, SICK_SKIP_MICROS_MAX * 9 / 10));
        assert!(!tried.contains(&sick), "replica {position} of {copies}");
        assert!(scene.members.iter().all(|member| *member == sick || tried.contains(member)), "{tried:?}");
    }
}

#[test]
fn each_change_of_leader_skips_a_sick_node_anew() {
    let (mut scene, sick) = Scene::new(3, 2);
    let Scene { subject, members } = &mut scene;
    // No write succeeds in between, as on a shard that is only read.
    for change in 0..10 {
        subject.now = subject.now.plus(SICK_SKIP_MICROS_MAX / 2);
        subject.gateway.tick(subject.now);
        subject.gateway.leader_changed(SHARD, members[change % 2]);
        subject.gateway.peer_down(members[change % 2].node);
        assert_ne!(subject.gateway.leader(SHARD), sick, "change {change}");
    }
}

#[test]
fn a_sick_node_gets_writes_as_soon_as_it_is_named_as_the_leader() {
    let (mut scene, sick) = Scene::new(3, 2);
    assert_eq!(scene.increment(election(sick, 0)), (vec![scene.members[0], sick], 0));
    assert_eq!(scene.increment(election(sick, 0)), (vec![sick], 0), "the route stays");

    let (mut scene, sick) = Scene::new(3, 2);
    scene.subject.gateway.leader_changed(SHARD, sick);
    assert_eq!(scene.increment(election(sick, 0)), (vec![sick], 0));
}

#[test]
fn a_sick_leader_that_no_replica_names_is_found_within_one_request() {
    let (mut scene, sick) = Scene::new(3, 2);
    let (_, micros) = scene.increment(|_, to| if to == sick { Response::Applies } else { Response::Redirects(None) });
    assert!(micros >= SICK_SKIP_MICROS_MAX, "{micros} µs");
}

#[test]
fn a_sick_node_is_tried_without_delay_if_no_other_replica_can_be_reached() {
    for (copies, attempts_max) in [(1, 1), (3, 8)] {
        let (mut scene, sick) = Scene::new(copies, 0);
        let (tried, _) = scene.increment(|_, to| if to == sick { Response::Applies } else { Response::IsUnreachable });
        assert!(tried.len() <= attempts_max, "{tried:?}");
    }
}

#[test]
fn the_gateway_of_a_sick_node_still_asks_its_own_replica() {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let map = FoundingMap::formatted(9, &nodes, 1, 3);
    let here = map.locations_of(SHARD)[0];
    let mut subject = Subject::at(here.node, map, 4).greet();
    subject.gateway.set_sick_nodes([here.node].into_iter());
    assert_eq!(subject.route_increment(1).0, here);
}

#[test]
fn bugs_in_skipping_sick_nodes_are_caught() {
    mutant::assert_caught("sick-nodes-guessed", no_write_goes_to_a_sick_node_during_an_election);
    mutant::assert_caught("sick-nodes-never-guessed", a_sick_leader_that_no_replica_names_is_found_within_one_request);
}
