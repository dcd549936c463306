//! Requests for a period that the server refuses.

use super::*;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_wire::client::GetReply;

const NOW: u64 = 1_000_000;

/// An increment with a timeout of 10 s was refused. The probe gets a reply only if `replies`.
fn refused_at(at: u64, replies: bool) -> (Script, LinkId, SessionStamp) {
    let (mut script, link) = Script::warm();
    script.client.select(Scope { namespace: NamespaceId(1), at: Some(UnixSeconds(at)) });
    script.submit("a", 10_000_000).expect("room");
    let (id, stamp) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::NoPeriod, "no period"));
    let probe = script.read(link)[0].0;
    let (parts, time) = (vec![Part { keys: 1, ..Part::default() }], Some(UnixSeconds(NOW)));
    let reply = GetReply { parts, counts: vec![0], found: vec![0], period: time, time, ..GetReply::default() };
    if replies {
        script.write(link, |encoder, out| encoder.get_reply(out, probe, &reply));
    }
    (script, link, stamp)
}

#[test]
fn a_write_is_retried_with_a_new_number_if_its_period_begins_before_the_timeout() {
    for at in [NOW, NOW + 9] {
        let (mut script, link, stamp) = refused_at(at, true);
        script.wait(CLIENT_BACK_OFF_MICROS_MAX);
        let said = script.read(link);
        let [(_, Said::Open), (id, Said::Increment(Some(retried), _))] = said[..] else { panic!("{said:?}") };
        assert_eq!((retried.acked_up_to, retried.sequence), (stamp.sequence, stamp.sequence.next()));
        script.acknowledge(link, id);
        assert!(matches!(script.done[..], [(_, Ok(_))]), "{:?}", script.done);
    }
}

#[test]
fn a_write_for_a_past_or_distant_period_is_refused_immediately_with_the_reason() {
    for (at, reason) in [
        (NOW - 1, "1970-01-12T13:46:39Z is behind the cluster's clock, which shows 1970-01-12T13:46:40Z"),
        (NOW + 10, "1970-01-12T13:46:50Z is ahead"),
        (1_709_251_199, "2024-02-29T23:59:59Z is ahead"),
        (u64::MAX, "ahead"),
    ] {
        let done = refused_at(at, true).0.done;
        let [(_, Err(ClientError::Refused { code: ErrorCode::NoPeriod, text }))] = &done[..] else {
            panic!("{done:?}")
        };
        assert!(text.contains(reason), "{text}");
    }
}

#[test]
fn a_refusal_stays_definite_if_the_clock_probe_gets_no_reply() {
    let (mut script, ..) = refused_at(NOW + 1, false);
    script.wait(10_000_000);
    assert!(matches!(script.done[..], [(_, Err(ClientError::Refused { code: ErrorCode::NoPeriod, .. }))]));
}
