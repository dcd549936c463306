//! The gateways of one node forward parts for each other, and share TopK rounds.

use crate::gateway::GatewayMessage;
use crate::gateway::tests::*;
use crate::store::peer::{RemoteParts, unsent};
use dkc_types::consistency::ReadConsistency::Linearizable;
use dkc_types::limits::DIRECT_PAIRS_MAX;

const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);
const STORES: u16 = 9;

/// The gateways of a node without replicas. Each store of another node has one shard.
struct Node {
    gateways: Vec<Subject>,
    /// The parts that have left the node: the sending store, and the receiver.
    parts: Vec<(usize, StoreLocation, PartRequest)>,
    /// The replies to clients: the store, and the request's id.
    replies: Vec<(usize, u64, Reply)>,
}

impl Node {
    fn new(stores: u16) -> Node {
        let address = |node, store| StoreAddress { node, store: StoreId(store), address: format!("a:{store}") };
        let addresses = [HERE, THERE].into_iter().flat_map(|node| (0..stores).map(move |store| address(node, store)));
        let addresses: Vec<StoreAddress> = addresses.collect();
        let gateway = |store| {
            let mut subject = Subject::of(FoundingMap::even(9, THERE, stores, stores.into()), 4);
            let config = subject.gateway.view.config.clone();
            let config = GatewayConfig { store: StoreId(store), addresses: addresses.clone(), ..config };
            subject.gateway = Gateway::new(config, Micros(0));
            subject.greet()
        };
        Node { gateways: (0..stores).map(gateway).collect(), parts: Vec::new(), replies: Vec::new() }
    }

    /// Runs turns until no gateway has a message for another. The messages of a round of turns arrive together.
    fn settle(&mut self) {
        loop {
            let mut messages = Vec::new();
            for (store, subject) in self.gateways.iter_mut().enumerate() {
                let mut output = subject.gateway.take_output();
                messages.append(&mut output.messages);
                self.parts.extend(output.parts.into_iter().map(|(to, part)| (store, to, part)));
                for frame in output.frames.iter().filter(|frame| frame.answers) {
                    let bytes = &output.bytes[frame.range.clone()];
                    let frame = Frame::parse(bytes, REPLY_BYTES_MAX).expect("intact").expect("whole");
                    let reply = decode_reply(frame.kind, frame.payload).expect("a reply");
                    self.replies.push((store, frame.request_id, reply));
                }
            }
            if messages.is_empty() {
                return;
            }
            for (to, message) in messages {
                let subject = &mut self.gateways[usize::from(to.0)];
                subject.gateway.receive(subject.now, message);
            }
        }
    }

    fn take_parts(&mut self) -> Vec<(usize, StoreLocation, PartRequest)> {
        self.settle();
        std::mem::take(&mut self.parts)
    }

    fn take_replies(&mut self) -> Vec<(usize, u64, Reply)> {
        self.settle();
        std::mem::take(&mut self.replies)
    }

    fn top(&mut self, store: usize, id: u64, k: u32) {
        self.gateways[store].send(|encoder, out| encoder.top_k(out, id, k, Linearizable));
    }

    fn answer_tops(&mut self, parts: &[(usize, StoreLocation, PartRequest)], highest: i64) {
        parts.iter().for_each(|(store, _, part)| self.gateways[*store].gateway.on_reply(top_answer(part, highest)));
    }

    /// The store that runs the rounds of a `k`.
    fn runner(&mut self, k: u32) -> usize {
        self.top(0, 0, k);
        let parts = self.take_parts();
        self.answer_tops(&parts, 0);
        self.take_replies();
        let ticket = parts[0].2.ticket;
        usize::from(ticket.first_ticket().unwrap_or(ticket).origin.store.0)
    }

    fn pass(&mut self, micros: u64) {
        for subject in &mut self.gateways {
            subject.now = subject.now.plus(micros);
            subject.gateway.tick(subject.now);
        }
    }

    fn assert_holds_nothing(&self) {
        for Subject { gateway: Gateway { in_flight, top_rounds, .. }, .. } in &self.gateways {
            assert_eq!((in_flight.requests(), in_flight.charged_bytes(), top_rounds.kinds()), (0, 0, 0));
        }
    }
}

fn counts(reply: &Reply) -> Vec<i64> {
    let Reply::TopK(top) = reply else { panic!("{reply:?}") };
    top.counts.clone()
}

#[test]
fn in_a_large_cluster_only_the_forwarder_sends_to_a_store() {
    assert!(usize::from(STORES * STORES) > DIRECT_PAIRS_MAX);
    let mut node = Node::new(STORES);
    node.gateways.iter_mut().for_each(|subject| subject.increment(5, &keys(200)));
    let parts = node.take_parts();
    assert_eq!(parts.len(), usize::from(STORES * STORES));
    assert!(parts.iter().all(|(store, to, _)| *store == usize::from(to.store.0)));

    // All gateways have used the same slot and generation, and each gets its own answers.
    for (store, _, part) in &parts {
        let first = part.ticket.first_ticket().unwrap_or(part.ticket);
        node.gateways[*store].gateway.on_reply(applied(part, 10 + u64::from(first.origin.store.0), Vec::new()));
    }
    let replies = node.take_replies();
    assert_eq!(replies.len(), usize::from(STORES));
    for (store, _, reply) in replies {
        let Reply::Increment(reply) = reply else { panic!("{reply:?}") };
        assert!(reply.parts.iter().all(|part| part.applied_index == Index(10 + store as u64)));
    }
    node.assert_holds_nothing();
}

#[test]
fn a_small_cluster_keeps_its_direct_links() {
    let mut node = Node::new(STORES - 1);
    node.gateways[3].increment(5, &keys(200));
    assert_eq!(node.take_parts().iter().map(|(store, ..)| *store).collect::<Vec<_>>(), [3; STORES as usize - 1]);
}

/// Sends one increment that another store has to forward. Returns the first gateway, and the part as it has left the node.
fn forwarded_increment(node: &mut Node) -> (usize, (usize, StoreLocation, PartRequest)) {
    for gateway in &mut node.gateways[..2] {
        gateway.increment(5, &keys(1));
    }
    let mut parts = node.take_parts();
    let position = parts.iter().position(|(.., part)| part.ticket.first_ticket().is_some()).expect("one of two");
    let sent = parts.swap_remove(position);
    (usize::from(sent.2.ticket.first_ticket().expect("forwarded").origin.store.0), sent)
}

#[test]
fn a_forwarded_write_that_is_lost_is_unknown_and_is_not_sent_again() {
    let mut node = Node::new(STORES);
    let (first, (forwarder, to, part)) = forwarded_increment(&mut node);
    let mut link = RemoteParts::default();
    link.sent(to, &part);
    link.connections_broke(|_| true).into_iter().for_each(|reply| node.gateways[forwarder].gateway.on_reply(reply));

    let replies = node.take_replies();
    assert!(matches!(replies[..], [(store, 5, Reply::Error { code: ErrorCode::Unknown, .. })] if store == first));
    node.pass(LEADER_SILENCE_MICROS_MAX);
    assert_eq!(node.take_parts(), []);
}

#[test]
fn a_part_that_the_forwarder_cannot_send_goes_back_to_its_gateway() {
    let mut node = Node::new(STORES);
    let (first, (forwarder, _, part)) = forwarded_increment(&mut node);
    node.gateways[forwarder].gateway.on_reply(unsent(part.clone()));
    assert_eq!(node.take_parts(), []);

    // Only the first gateway retries.
    let now = Micros(LEADER_SILENCE_MICROS_MAX / 2);
    node.gateways[forwarder].gateway.tick(now);
    assert_eq!(node.take_parts(), []);
    node.gateways[first].gateway.tick(now);
    assert_eq!(node.take_parts().into_iter().map(|(.., again)| again.body).collect::<Vec<_>>(), [part.body]);
}

#[test]
fn a_ticket_that_names_no_store_of_the_node_is_dropped() {
    let mut node = Node::new(STORES);
    let (_, (forwarder, _, mut part)) = forwarded_increment(&mut node);
    part.ticket.slot = u32::MAX;
    node.gateways[forwarder].gateway.on_reply(applied(&part, 1, Vec::new()));
    assert!(node.take_replies().is_empty());
}

#[test]
fn the_stores_of_a_node_share_a_round_and_each_request_gets_its_own_reply() {
    let mut node = Node::new(STORES);
    let runner = node.runner(4);
    let askers: Vec<usize> = (0..usize::from(STORES)).filter(|store| *store != runner).collect();
    for &store in &askers {
        node.top(store, 1, 3);
        node.gateways[store].encoder.set_top_parts(false);
        node.top(store, 2, 3 + store as u32 % 2);
    }
    let parts = node.take_parts();
    assert_eq!(parts.len(), usize::from(STORES), "one part for each shard");

    node.answer_tops(&parts, 9);
    let replies = node.take_replies();
    assert_eq!(replies.len(), 2 * askers.len());
    for (store, id, reply) in replies {
        let Reply::TopK(top) = reply else { panic!("{reply:?}") };
        let (k, shards) = if id == 1 { (3, usize::from(STORES)) } else { (3 + store % 2, 0) };
        assert_eq!((top.counts, top.parts.len()), (vec![9; k], shards));
    }
    node.assert_holds_nothing();
}

#[test]
fn kinds_of_rounds_are_spread_over_the_stores() {
    let mut node = Node::new(STORES);
    let runners: BTreeSet<usize> = (0..7).map(|power| node.runner(1 << power)).collect();
    assert!(runners.len() > 2, "{runners:?}");
}

/// T5: an increment may be acknowledged between a shard's read and the second request.
#[test]
fn a_forwarded_top_k_request_does_not_join_a_running_round() {
    let mut node = Node::new(STORES);
    let runner = node.runner(1);
    let [one, other] = [1, 2].map(|offset| (runner + offset) % usize::from(STORES));
    node.top(one, 1, 1);
    let first = node.take_parts();
    node.answer_tops(&first[..1], 5);
    node.top(other, 2, 1);
    let second = node.take_parts();
    node.answer_tops(&first[1..], 5);
    node.answer_tops(&second, 6);
    let replies: BTreeSet<_> = node.take_replies().iter().map(|(_, id, reply)| (*id, counts(reply))).collect();
    assert_eq!(replies, BTreeSet::from([(1, vec![5]), (2, vec![6])]));
}

#[test]
fn a_passed_round_that_is_refused_or_never_answered_ends_at_both_stores() {
    let mut node = Node::new(STORES);
    let asker = (node.runner(1) + 1) % usize::from(STORES);
    let code = |replies: Vec<(usize, u64, Reply)>| match replies[..] {
        [(store, 1, Reply::Error { code, .. })] if store == asker => code,
        _ => panic!("{replies:?}"),
    };

    // The runner's mailbox is full.
    node.top(asker, 1, 1);
    let (_, round) = node.gateways[asker].gateway.take_output().messages.pop().expect("the round is passed");
    assert!(matches!(round, GatewayMessage::Round(_)));
    node.gateways[asker].gateway.receive(Micros(0), round.overloaded().expect("a request"));
    assert_eq!(code(node.take_replies()), ErrorCode::Overloaded);

    // The shards refuse.
    node.top(asker, 1, 1);
    for (store, _, PartRequest { ticket, shard, .. }) in node.take_parts() {
        let body = PartResult::Refused { code: ErrorCode::Unavailable };
        node.gateways[store].gateway.on_reply(PartReply { ticket, shard, body });
    }
    assert_eq!(code(node.take_replies()), ErrorCode::Unavailable);

    // The shards answer too late.
    node.top(asker, 1, 1);
    let parts = node.take_parts();
    node.pass(REQUEST_WAIT_MICROS_MAX);
    node.answer_tops(&parts, 5);
    assert_eq!(code(node.take_replies()), ErrorCode::Unavailable);
    node.assert_holds_nothing();
}
