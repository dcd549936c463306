//! How long a part waits at a store that does not lead.

use super::idle::{BEGIN, pair, part, run_until, send_first_part};
use super::*;
use crate::runtime::links::former_leaders::FORMER_LEADER_CHECK_MICROS;

const THIRD: StoreLocation = StoreLocation { node: NodeId(3), store: StoreId(0) };

fn is_heartbeat(event: &LinkEvent) -> bool {
    matches!(event, LinkEvent::Message(_, PeerMessage::Heartbeats { .. }))
}

/// A third node gets the leadership while a store has a part. That store sends heartbeats for `sends_micros`, and never answers
/// the part. Returns after how long the part is given up.
fn given_up_after(sends_micros: u64) -> u64 {
    let (mut from, mut to) = pair(0);
    send_first_part(BEGIN, &mut from, &mut to);
    let elected = BEGIN.plus(Timing::default().election_micros);
    from.links.led_by(elected, ShardId::META, THIRD);
    await_reply(elected, &mut from, &mut to, sends_micros).expect("the part is given up")
}

/// Lets time pass, in which `to` sends heartbeats for `sends_micros`. Returns after how long a part is given up.
fn await_reply(since: Micros, from: &mut Peer, to: &mut Peer, sends_micros: u64) -> Option<u64> {
    for micros in (1..=110).map(|check| check * FORMER_LEADER_CHECK_MICROS) {
        let now = since.plus(micros);
        from.arrived.clear();
        while micros <= sends_micros && !from.arrived.iter().any(is_heartbeat) {
            to.links.send(now, from.at, &heartbeat());
            to.turn(now);
            from.turn(now);
        }
        from.links.tick(now);
        from.arrived.extend(from.links.take_events());
        if from.arrived.iter().any(|event| matches!(event, LinkEvent::Reply(_))) {
            return Some(micros);
        }
    }
    None
}

#[test]
fn a_silent_store_is_given_up_soon_and_a_busy_one_is_waited_for() {
    assert_eq!(given_up_after(0), FORMER_LEADER_CHECK_MICROS);
    let silent = (100_000 + Timing::default().election_micros).next_multiple_of(FORMER_LEADER_CHECK_MICROS);
    assert_eq!(given_up_after(100_000), silent);
    assert_eq!(given_up_after(u64::MAX), Timing::default().failover_micros());
}

/// Two stores. The first has sent the second a part, although a third one leads.
fn with_misdirected_part() -> (Peer, Peer) {
    let (mut from, mut to) = pair(0);
    from.links.led_by(BEGIN, ShardId::META, THIRD);
    send_first_part(BEGIN, &mut from, &mut to);
    (from, to)
}

#[test]
fn a_follower_that_hangs_is_given_up_without_an_election_and_avoided_until_it_returns() {
    let (mut from, mut to) = with_misdirected_part();
    let election_micros = Timing::default().election_micros;
    assert_eq!(await_reply(BEGIN, &mut from, &mut to, 0), Some(election_micros));

    // Only a part that no other store can answer still goes there.
    let now = BEGIN.plus(election_micros);
    assert_eq!(from.links.request(now, to.at, part(&from)), Err(unsent(part(&from))));
    let body = PartBody::AskLevel(FormatLevel::FIRST);
    assert_eq!(from.links.request(now, to.at, PartRequest { body, ..part(&from) }), Ok(()));

    run_until(now, &mut from, &mut to, |from, to| !from.links.hangs(now, to.at));
    assert_eq!(from.links.request(now, to.at, part(&from)), Ok(()));
}

#[test]
fn a_store_that_may_be_the_leader_is_waited_for() {
    let (mut from, mut to) = with_misdirected_part();
    assert_eq!(await_reply(BEGIN, &mut from, &mut to, u64::MAX), None, "it runs, and its announcement may be lost");

    let (mut from, mut to) = with_misdirected_part();
    from.links.led_by(BEGIN, ShardId::META, to.at);
    assert_eq!(await_reply(BEGIN, &mut from, &mut to, 0), None, "it pauses, and has not been replaced");
}
