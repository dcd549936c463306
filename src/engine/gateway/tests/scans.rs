//! Scans: their prefix, their end, and the search after a change of the leader.

use super::*;
use dkc_types::limits::LEADER_WAIT_MICROS_MAX;

const SHARD: ShardId = ShardId(1);
const LOST: PartResult = PartResult::Refused { code: ErrorCode::ScanLost };

fn at(node: u64) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(0) }
}

fn piece() -> PartResult {
    PartResult::Scanned(ScanReply { shard: SHARD, cursor: 5, ..ScanReply::default() })
}

fn reply_with(subject: &mut Subject, part: &PartRequest, body: PartResult) {
    subject.gateway.on_reply(PartReply { ticket: part.ticket, shard: part.shard, body });
}

/// The shard was founded on the nodes 1 to 3, and has had these leaders. The last one refuses a piece as lost.
fn lost_at_the_leader(leaders: &[u64], piece: u64) -> Subject {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 1, 3), 4).greet();
    leaders.iter().for_each(|node| subject.gateway.leader_changed(SHARD, at(*node)));
    subject.send(|encoder, out| encoder.scan(out, 1, &ScanRequest { shard: SHARD, scan: 1, piece, cursor: 5 }, &[]));
    let [part] = parts_for(&mut subject, [leaders[leaders.len() - 1]]);
    reply_with(&mut subject, &part, LOST);
    subject
}

/// The gateway has sent one part to each of these nodes, and no reply.
fn parts_for<const N: usize>(subject: &mut Subject, nodes: [u64; N]) -> [PartRequest; N] {
    let output = subject.gateway.take_output();
    assert_eq!((output.frames.len(), output.parts.len()), (0, N));
    nodes.map(|node| output.parts.iter().find(|(to, _)| *to == at(node)).expect("it is asked").1.clone())
}

fn assert_lost(subject: &mut Subject) {
    let (replies, parts) = subject.output();
    assert!(matches!(replies[..], [(1, Reply::Error { code: ErrorCode::ScanLost, .. })]), "{replies:?}");
    assert_eq!((parts.len(), subject.gateway.in_flight()), (0, 0));
}

#[test]
fn a_former_leader_continues_its_scan_although_another_replica_hangs() {
    let mut subject = lost_at_the_leader(&[4, 3], 1);
    let [follower, _hanging, former] = parts_for(&mut subject, [1, 2, 4]);
    reply_with(&mut subject, &follower, LOST);
    reply_with(&mut subject, &former, piece());
    assert!(matches!(subject.output().0[..], [(1, Reply::Scan(_))]));

    subject.gateway.disconnect(CLIENT);
    let [_cancellation] = parts_for(&mut subject, [4]);
}

#[test]
fn a_scan_that_no_replica_has_is_lost_and_the_route_stays() {
    let mut subject = lost_at_the_leader(&[3], 1);
    let [follower, dead] = parts_for(&mut subject, [1, 2]);
    (0..2).for_each(|_| reply_with(&mut subject, &follower, LOST));
    parts_for(&mut subject, []);
    (0..2).for_each(|_| subject.gateway.on_reply(crate::store::peer::unsent(dead.clone())));
    assert_lost(&mut subject);
    assert_eq!(subject.gateway.router.routes.leader(SHARD), at(3));
}

#[test]
fn the_first_request_of_a_scan_does_not_search_other_replicas() {
    assert_lost(&mut lost_at_the_leader(&[3], 0));
}

#[test]
fn a_search_retries_busy_and_unconnected_replicas_but_not_for_ever() {
    let mut subject = lost_at_the_leader(&[3], 1);
    let [busy, unconnected] = parts_for(&mut subject, [1, 2]);
    reply_with(&mut subject, &busy, PartResult::Refused { code: ErrorCode::Overloaded });
    subject.gateway.on_reply(crate::store::peer::deferred(unconnected.clone(), at(2)));
    parts_for(&mut subject, []);
    subject.gateway.tick(Micros(LEADER_WAIT_MICROS_MAX - 1));
    assert_eq!(parts_for(&mut subject, [1, 2]).map(|part| part.body), [busy.body, unconnected.body]);

    subject.gateway.tick(Micros(LEADER_WAIT_MICROS_MAX));
    assert_lost(&mut subject);
}

/// A scan takes memory at the leader of its shard for as long as its client may continue it.
#[test]
fn the_scans_of_a_connection_are_cancelled_when_it_ends() {
    let mut subject = Subject::greeted(3);
    let ask = |subject: &mut Subject, scan: u64| {
        let request = ScanRequest { shard: ShardId(2), scan, piece: 0, cursor: 0 };
        subject.send(|encoder, out| encoder.scan(out, scan, &request, &[]));
        subject.output().1.pop().expect("a part for the shard")
    };
    let answer = |subject: &mut Subject, part: &PartRequest, last: bool| {
        let cursor = 100 + u64::from(part.ticket.slot);
        let piece = ScanReply { shard: part.shard, cursor, last, ..ScanReply::default() };
        subject.gateway.on_reply(PartReply {
            ticket: part.ticket,
            shard: part.shard,
            body: PartResult::Scanned(piece),
        });
        cursor
    };
    let (begun, whole, asked) = (ask(&mut subject, 1), ask(&mut subject, 2), ask(&mut subject, 3));
    let first = answer(&mut subject, &begun, false);
    answer(&mut subject, &whole, true);
    assert_eq!(subject.output().1, []);
    subject.gateway.disconnect(CLIENT);
    let left = |parts: Vec<PartRequest>| parts.into_iter().map(|part| part.body).collect::<Vec<_>>();
    let leave =
        |scan, cursor| PartBody::Scan(ScanRequest { shard: ShardId(2), scan, piece: u64::MAX, cursor }, Vec::new());
    let parts = subject.output().1;
    let refused = PartResult::Refused { code: ErrorCode::ScanLost };
    subject.gateway.on_reply(PartReply { ticket: parts[0].ticket, shard: ShardId(2), body: refused });
    assert_eq!(left(parts), [leave(1, first)], "what is whole is over");
    // The reply to a scan that was requested before the connection ended comes only now.
    let second = answer(&mut subject, &asked, false);
    assert_eq!(left(subject.output().1), [leave(3, second)]);
    assert_eq!(subject.gateway.in_flight(), 0);
}

/// Another replica than the one that answered does not know the scan.
#[test]
fn a_scan_is_cancelled_where_it_is_even_if_another_replica_leads_now() {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 1, 3), 4).greet();
    let shard = ShardId(1);
    subject.send(|encoder, out| encoder.scan(out, 1, &ScanRequest { shard, scan: 1, piece: 0, cursor: 0 }, &[]));
    let (_, PartRequest { ticket, body, .. }) = subject.gateway.take_output().parts.remove(0);
    let redirect = PartResult::Redirect { leader: Some(at(2)), members: Vec::new(), body: Box::new(body) };
    subject.gateway.on_reply(PartReply { ticket, shard, body: redirect });
    let (to, part) = subject.gateway.take_output().parts.remove(0);
    assert_eq!(to, at(2));
    let piece = PartResult::Scanned(ScanReply { shard, cursor: 5, ..ScanReply::default() });
    subject.gateway.on_reply(PartReply { ticket: part.ticket, shard, body: piece });
    subject.gateway.leader_changed(shard, at(3));
    subject.gateway.take_output();
    subject.gateway.disconnect(CLIENT);
    assert_eq!(subject.gateway.take_output().parts[0].0, at(2));
}

#[test]
fn a_scan_passes_its_prefix_to_the_shard() {
    let mut subject = Subject::greeted(1);
    let request = ScanRequest { shard: ShardId(1), scan: 1, piece: 0, cursor: 0 };
    subject.send(|encoder, out| encoder.scan(out, 1, &request, b"user:"));
    assert_eq!(subject.output().1[0].body, PartBody::Scan(request, b"user:".to_vec()));
}
