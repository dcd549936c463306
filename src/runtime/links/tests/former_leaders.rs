//! How long a part waits at a store that does not lead.

use super::idle::{BEGIN, pair, send_first_part};
use super::*;
use crate::runtime::links::former_leaders::FORMER_LEADER_CHECK_MICROS;

fn is_heartbeat(event: &LinkEvent) -> bool {
    matches!(event, LinkEvent::Message(_, PeerMessage::Heartbeats { .. }))
}

/// A third node gets the leadership while a store has a part. That store sends heartbeats for `sends_micros`, and never answers
/// the part. Returns after how long the part is given up.
fn given_up_after(sends_micros: u64) -> u64 {
    let (mut from, mut to) = pair(0);
    send_first_part(BEGIN, &mut from, &mut to);
    let elected = BEGIN.plus(Timing::default().election_micros);
    from.links.led_by(elected, ShardId::META, StoreLocation { node: NodeId(3), store: StoreId(0) });
    for micros in (1..=100).map(|check| check * FORMER_LEADER_CHECK_MICROS) {
        let now = elected.plus(micros);
        from.arrived.clear();
        while micros <= sends_micros && !from.arrived.iter().any(is_heartbeat) {
            to.links.send(now, from.at, &heartbeat());
            to.turn(now);
            from.turn(now);
        }
        from.links.tick(now);
        from.arrived.extend(from.links.take_arrived());
        if from.arrived.iter().any(|event| matches!(event, LinkEvent::Reply(_))) {
            return micros;
        }
    }
    panic!("the part is never given up")
}

#[test]
fn a_silent_store_is_given_up_soon_and_a_busy_one_is_waited_for() {
    assert_eq!(given_up_after(0), FORMER_LEADER_CHECK_MICROS);
    let silent = (100_000 + Timing::default().election_micros).next_multiple_of(FORMER_LEADER_CHECK_MICROS);
    assert_eq!(given_up_after(100_000), silent);
    assert_eq!(given_up_after(u64::MAX), Timing::default().failover_micros());
}
