//! Tests of the choice of a replica while leaders hang or change.

use super::*;

impl Subject {
    /// Sends an increment of one key at this time. Returns its part, and where that goes.
    pub(super) fn route_increment(&mut self, micros: u64) -> (StoreLocation, PartRequest) {
        self.now = Micros(micros);
        self.increment(micros, &keys(1));
        self.gateway.take_output().parts.remove(0)
    }
}

/// A gateway without a replica on its node must stop asking a leader that hangs, although nobody tells it of another.
#[test]
fn a_silent_leader_is_given_up() {
    let nodes: Vec<_> = (1..=4).map(|node| (NodeId(node), 1)).collect();
    let map = FoundingMap::formatted(9, &nodes, 1, 3);
    let without = nodes.iter().find(|(node, _)| map.locations_of(ShardId(1)).iter().all(|place| place.node != *node));
    let mut subject = Subject::at(without.expect("four nodes, three copies").0, map, 4).greet();
    let (hung, _) = subject.route_increment(1);
    assert_eq!(subject.route_increment(LEADER_SILENCE_MICROS_MAX).0, hung, "it may only be slow");
    let (other, part) = subject.route_increment(LEADER_SILENCE_MICROS_MAX + 1);
    assert_ne!(other, hung);
    subject.gateway.on_reply(applied(&part, 9, Vec::new()));
    subject.gateway.take_output();
    assert_eq!(subject.route_increment(3 * LEADER_SILENCE_MICROS_MAX).0, other, "it answers");
}

/// A gateway that cannot reach the new leader at once and goes back to the one that hangs must not stay there.
#[test]
fn a_replica_on_this_node_is_asked_about_a_silent_leader() {
    let nodes: Vec<_> = (1..=3).map(|node| (NodeId(node), 1)).collect();
    let map = FoundingMap::formatted(9, &nodes, 1, 3);
    let hung = map.locations_of(ShardId(1))[0];
    let here = nodes.iter().find(|(node, _)| *node != hung.node).expect("three nodes").0;
    let mut subject = Subject::at(here, map, 3).greet();
    assert_eq!(subject.route_increment(1).0, hung);
    let mut key = PackedKeys::default();
    key.push(b"a");
    subject.send(|encoder, out| encoder.get(out, 2, &key, ReadConsistency::Linearizable));
    let (to, PartRequest { ticket, shard, .. }) = subject.gateway.take_output().parts.remove(0);
    assert_eq!(to.node, here);
    let body = PartResult::Counts {
        index: Index(1),
        age_micros: 0,
        counts: vec![None],
        deadlines: Vec::new(),
        time: UnixMillis(0),
    };
    subject.gateway.on_reply(PartReply { ticket, shard, body });
    let late = LEADER_SILENCE_MICROS_MAX + 1;
    assert_eq!(
        subject.route_increment(late).0.node,
        here,
        "it knows who leads, or that nobody else does; reads say nothing"
    );
    assert_eq!(subject.route_increment(late + 1).0, hung, "one at a time");
}

/// A former leader with the wrong MTU loses writes, but still replies to pings, so the links keep sending to it.
#[test]
fn a_route_to_a_former_leader_is_corrected_after_a_lost_part() {
    fn test(code: ErrorCode) {
        let shard = ShardId(1);
        let nodes: Vec<_> = (1..=3).map(|node| (NodeId(node), 1)).collect();
        let map = FoundingMap::formatted(9, &nodes, 1, 3);
        let (former, here) = (map.locations_of(shard)[0], map.locations_of(shard)[1]);
        let mut subject = Subject::at(here.node, map, 3).greet();

        // A part comes back after the election, and moves the route back to the former leader.
        let (_, part) = subject.route_increment(1);
        subject.gateway.leader_changed(shard, here);
        subject.gateway.on_reply(crate::store::peer::deferred(part, former));
        let (to, part) = subject.gateway.take_output().parts.remove(0);
        assert_eq!(to, former);
        subject.gateway.on_reply(PartReply { ticket: part.ticket, shard, body: PartResult::Refused { code } });

        for later in 1..=2 {
            let (to, part) = subject.route_increment(3 * LEADER_SILENCE_MICROS_MAX + later);
            assert_eq!(to, here);
            subject.gateway.on_reply(applied(&part, later, Vec::new()));
        }
    }
    test(ErrorCode::Unknown);
    test(ErrorCode::Unavailable);
    mutant::assert_caught("lost-writes-taken-for-answers", || test(ErrorCode::Unknown));
    mutant::assert_caught("route-avoids-local-leader", || test(ErrorCode::Unknown));
}

/// After a failover, a request may touch many shards that have a new leader.
#[test]
fn parts_are_sent_to_new_leaders_at_once_however_many_there_are() {
    let nodes = [1, 2].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 20, 2), 4).greet();
    subject.increment(1, &keys(200));
    let (_, parts) = subject.output();
    assert_eq!(parts.len(), 20);
    for PartRequest { ticket, shard, body, .. } in parts {
        let leader = Some(StoreLocation { node: NodeId(2), store: StoreId(0) });
        let body = PartResult::Redirect { leader, members: Vec::new(), body: Box::new(body) };
        subject.gateway.on_reply(PartReply { ticket, shard, body });
    }
    assert_eq!(subject.output().1.len(), 20);
}
