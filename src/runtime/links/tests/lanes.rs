//! Heartbeats do not wait behind data, and pings measure the round trip.

use super::idle::{BEGIN, pair, run_until, send_first_part};
use super::*;
use crate::raft::{Entry, Envelope, Message};
use crate::types::ids::{AppendNumber, EntryId, Index, ReplicaId, Term};

fn large_append() -> PeerMessage {
    let entries = vec![Entry { term: Term(1), index: Index(1), payload: Rc::new(vec![0; 1 << 20]) }];
    let message = Message::Append { number: AppendNumber(1), previous: EntryId::default(), commit: Index(0), entries };
    PeerMessage::Raft(Envelope { shard: ShardId(1), from: ReplicaId(1), to: ReplicaId(2), term: Term(1), message })
}

#[test]
fn a_heartbeat_overtakes_queued_appends() {
    const APPENDS: usize = 15;
    let (mut from, mut to) = pair(0);
    send_first_part(BEGIN, &mut from, &mut to);
    from.links.route(BEGIN, to.at, Lane::Control);
    run_until(BEGIN, &mut from, &mut to, |from, _| from.links.outgoing.values().all(Outgoing::is_open));
    to.arrived.clear();
    (0..APPENDS).for_each(|_| from.links.send(BEGIN, to.at, &large_append()));
    from.links.send(BEGIN, to.at, &heartbeat());
    run_until(BEGIN, &mut from, &mut to, |_, to| to.arrived.len() > APPENDS);
    assert!(matches!(to.arrived.back(), Some(LinkEvent::Message(_, PeerMessage::Raft(_)))));
}

#[test]
fn a_heartbeat_behind_data_is_noticed() {
    mutant::assert_caught("heartbeats-wait-behind-data", a_heartbeat_overtakes_queued_appends);
}

#[test]
fn heartbeats_alone_need_one_connection_and_measure_the_round_trip() {
    let (mut from, mut to) = pair(0);
    from.links.send(BEGIN, to.at, &heartbeat());
    run_until(BEGIN, &mut from, &mut to, |_, to| !to.arrived.is_empty());
    from.links.send(BEGIN, to.at, &heartbeat());
    run_until(BEGIN.plus(30_000), &mut from, &mut to, |from, _| !from.round_trips.is_empty());
    assert_eq!((from.round_trips, from.links.outgoing.len()), (vec![(to.at.node, 30_000)], 1));
}
