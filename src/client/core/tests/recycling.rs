//! What is left of operations that have ended.

use super::*;
use crate::core::recycling::SPARES_MAX;

#[test]
fn a_request_is_handed_back_only_on_demand_and_its_reused_memory_keeps_no_state() {
    let (mut script, link) = Script::warm();
    let asked = script.submit("asked", LONG).expect("room");
    script.client.return_request(asked);
    script.client.cancel(asked);
    let Some(Op::Increment { batch, .. }) = script.client.take_request(asked) else { panic!("it comes back") };
    assert_eq!(batch.keys().key(0), b"asked");
    script.read(link);

    // The next request reuses the cancelled request's allocation. It must not inherit that request's unknown outcome.
    let spares = script.client.recycler.spares();
    let next = script.submit("next", LONG).expect("room");
    assert_eq!((script.client.recycler.spares(), script.client.operations[&next].unanswered.len()), (spares - 1, 1));
    let (id, _) = script.increment(link);
    script.write(link, |encoder, out| encoder.error(out, id, ErrorCode::NoNamespace, "dropped"));
    assert!(matches!(script.done.pop(), Some((_, Err(ClientError::Refused { .. })))), "{:?}", script.done);
    assert!(script.client.take_request(next).is_none());
}

#[test]
fn the_memory_of_a_burst_is_kept_only_up_to_a_limit() {
    let mut script = Script::new(&["s0"]);
    script.client.links.options.config.requests_max = usize::MAX;
    for _ in 0..2 * SPARES_MAX {
        script.submit("a", LONG).expect("room");
    }
    script.client.cancel_all();
    assert_eq!(script.client.recycler.spares(), SPARES_MAX);
}

#[test]
fn every_operation_has_one_timer_whether_or_not_it_was_sent() {
    let (mut connected, _) = Script::warm();
    for script in [&mut connected, &mut Script::new(&["s0"])] {
        let id = script.submit("a", LONG).expect("room");
        let timers = |script: &Script| script.client.timers.iter().filter(|(_, of)| *of == id).count();
        assert_eq!(timers(script), 1);
        script.client.cancel(id);
        assert_eq!(timers(script), 0);
    }
}
