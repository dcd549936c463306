//! Tests of an upgrade that is finalized without a node.

use super::*;
use crate::gateway::requests::finalize::LOST_AFTER_MICROS;
use dkc_types::limits::LINK_HANDSHAKE_MICROS_MAX;
use dkc_wire::client::{FinalizeReply, Readiness};

const READY: PartResult = PartResult::Level(FormatLevel::NEWEST);
const UNREACHABLE: PartResult = PartResult::Refused { code: ErrorCode::Unavailable };

/// Finalizes without node 3, whose answers depend on the time. Returns the reply, and when it came.
fn finalize(third: impl Fn(Micros) -> Option<PartResult>) -> (FinalizeReply, Micros) {
    let nodes = [1, 2, 3].map(|node| (NodeId(node), 1));
    let mut subject = Subject::of(FoundingMap::formatted(9, &nodes, 3, 3), 4).greet();
    subject.send(|encoder, out| encoder.finalize_without(out, 1, &[NodeId(3)]));
    let mut unanswered = Vec::new();
    while subject.gateway.in_flight() > 0 {
        let output = subject.gateway.take_output();
        if output.parts.is_empty() {
            subject.now = output.deadline.expect("it waits");
            subject.gateway.tick(subject.now);
        }
        for (to, PartRequest { ticket, shard, body, .. }) in output.parts {
            let is_raise = matches!(body, PartBody::RaiseLevel(_));
            if is_raise {
                // Late answers must not be taken for that of the meta shard.
                unanswered.drain(..).for_each(|late| subject.gateway.on_reply(late));
            }
            match if to.node == NodeId(3) && !is_raise { third(subject.now) } else { Some(READY) } {
                Some(body) => subject.gateway.on_reply(PartReply { ticket, shard, body }),
                None => unanswered.push(PartReply { ticket, shard, body: UNREACHABLE }),
            }
        }
    }
    let Some((1, Reply::Finalize(reply))) = subject.output().0.pop() else { panic!("no reply") };
    (reply, subject.now)
}

#[test]
fn a_named_node_is_asked_even_if_its_link_opens_late() {
    let older = PartResult::Refused { code: ErrorCode::Unsupported };
    for (answer, expected) in [(older, (false, Readiness::OlderProgram)), (READY, (true, Readiness::Ready))] {
        let (reply, _) =
            finalize(|now| Some(if now.0 <= LINK_HANDSHAKE_MICROS_MAX { UNREACHABLE } else { answer.clone() }));
        assert_eq!((reply.is_raised, reply.nodes[2].readiness), expected);
    }
}

#[test]
fn a_named_node_is_left_out_whether_it_is_down_or_hangs() {
    for answer in [Some(UNREACHABLE), None] {
        let (reply, now) = finalize(|_| answer.clone());
        assert_eq!(
            (reply.is_raised, reply.nodes[2].readiness, now),
            (true, Readiness::Silent, Micros(LOST_AFTER_MICROS))
        );
    }
}
