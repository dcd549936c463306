//! The rules for writes in metered namespaces, and what the same requests do at format level 13.

use super::*;
use ErrorCode::{Duplicate, NoKey, OmitsGroup, OmitsHeldKey, OtherDelta, OutOfBounds, Refused};
use EventAction::{Correct, Count, Release, Settle};
use dkc_client::expiry::set_case;
use dkc_types::limits::TURN_WORK_MAX;
use dkc_types::metering::Metering;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc_types::reservation::EventAction;
use dkc_types::update::OwnBound;
use dkc_wire::client::{EventIds, GetReply, OperateOptions};

const OK: ErrorCode = ErrorCode::Ok;
const RESERVE: EventAction = EventAction::Reserve { ttl_seconds: 600 };
const DAYS: Option<Periods> = Some(Periods { seconds: DAY as u32, kept: 3 });
const CALL: &[&str] = &["acme", "acme/red"];

fn pack(keys: &[&str]) -> PackedKeys {
    packed(&Vec::from_iter(keys.iter().map(ToString::to_string)))
}

/// A metered namespace whose gateway writes by the rules of a level.
struct Metered(Server);

impl Metered {
    fn new(level: FormatLevel, periods: Option<Periods>, maximum: i64) -> Metered {
        let (mut server, bounds) = (Server::start(), (0..=maximum).into());
        let namespace =
            Namespace { name: "t".into(), periods, bounds, metering: Metering::Usage, ..Namespace::default() };
        assert_eq!(code_of(&server.change(&NamespacesRequest::Create(namespace))), OK);
        server.at = periods.map(|_| START);
        let mut metered = Metered(server);
        metered.use_level(level);
        metered
    }

    fn newest(maximum: i64) -> Metered {
        Metered::new(FormatLevel::NEWEST, DAYS, maximum)
    }

    fn use_level(&mut self, level: FormatLevel) {
        self.0.gateways[OPERATOR].gateway.view.config.level = level;
    }

    fn ask(&mut self, role: Metering, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Reply {
        let scope = Scope { namespace: role.id(ID), at: self.0.at.map(UnixSeconds) };
        self.0.ask(OPERATOR, |encoder, out| encode(encoder.within(scope), out))
    }

    fn write(&mut self, role: Metering, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> IncrementReply {
        match self.ask(role, encode) {
            Reply::Increment(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn operate(&mut self, role: Metering, key: &str, case: Case) -> ErrorCode {
        let mut operations = Operations::default();
        operations.push(key.as_bytes(), &[case]);
        code_of(&self.ask(role, |encoder, out| encoder.operate(out, 1, &operations, OperateOptions::default())))
    }

    fn set_limit(&mut self, key: &str, limit: i64) -> ErrorCode {
        self.operate(Metering::Limits, key, set_case(limit, None))
    }

    fn top_up(&mut self, key: &str, amount: i64) {
        let reply = self
            .write(Metering::TopUps, |encoder, out| encoder.increment(out, 1, &pack(&[key]), &[amount], true, None));
        assert_eq!(reply.outcome(0), OK);
    }

    fn update(&mut self, update: Update, keys: &[&str], deltas: &[i64]) -> Vec<ErrorCode> {
        let reply = self.write(Metering::Usage, |encoder, out| match update {
            Update::Add => encoder.increment(out, 1, &pack(keys), deltas, false, None),
            _ => encoder.update(out, 1, (&pack(keys), deltas), update, None),
        });
        (0..keys.len()).map(|position| reply.outcome(position)).collect()
    }

    /// Sends a linked call. Returns its outcome, and the maximum that has refused it.
    fn call_within(
        &mut self,
        update: Update,
        action: EventAction,
        keys: &[&str],
        amount: i64,
        id: &str,
    ) -> (ErrorCode, Option<i64>) {
        let (ids, links) = (pack(&vec![id; keys.len()]), Vec::from_iter((0..keys.len()).map(|nth| u8::from(nth > 0))));
        let ids = EventIds { action, links: if keys.len() > 1 { &links } else { &[] }, ..EventIds::new(&ids, None) };
        let columns = (&pack(keys), &vec![amount; keys.len()][..]);
        let reply = self.write(Metering::Usage, |encoder, out| encoder.events(out, 1, columns, ids, update, None));
        let verdict = reply.verdict(&(0..keys.len()), update);
        (verdict.code, verdict.limit.map(|limit| limit.bounds.maximum))
    }

    fn call(&mut self, action: EventAction, keys: &[&str], amount: i64, id: &str) -> ErrorCode {
        self.call_within(Update::Add, action, keys, amount, id).0
    }

    fn look_up(&mut self, key: &str) -> GetReply {
        match self.ask(Metering::Usage, |encoder, out| encoder.lookup(out, 1, &pack(&[key]), &pack(&[""]))) {
            Reply::Get(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// The count and the held amount of a key.
    fn usage(&mut self, key: &str) -> (i64, i64) {
        let reply = self.look_up(key);
        (reply.counts[0], reply.extra().held[0])
    }

    fn limit(&mut self, key: &str) -> i64 {
        self.look_up(key).extra().limits[0]
    }
}

#[test]
fn no_kind_of_write_raises_a_sub_key_without_its_group() {
    for (level, code, count) in [(FormatLevel::OLDEST, OK, 5), (FormatLevel::NEWEST, OmitsGroup, 0)] {
        let mut tokens = Metered::new(level, DAYS, 100);
        let cap = Update::SaturateInheriting(OwnBound::Maximum(50));
        for (update, key) in [(Update::Add, "a/plain"), (Update::AddWithin(Bounds::NONE), "a/own"), (cap, "a/capped")] {
            assert_eq!(tokens.update(update, &["a", key, "b"], &[5; 3]), [OK, code, OK], "{update:?}");
        }
        let add = Case::new(Guard::Always, CountEffect::Add(5), DeadlineEffect::Keep);
        assert_eq!(tokens.operate(Metering::Usage, "a/set", set_case(5, None)), code);
        assert_eq!(tokens.operate(Metering::Usage, "a/added", add), code);
        for (action, key) in [(Count, "a/event"), (Settle, "a/settled"), (RESERVE, "a/held")] {
            assert_eq!(tokens.call(action, &[key], 5, key), code, "{action:?}");
        }

        for key in ["a/plain", "a/own", "a/capped", "a/set", "a/added", "a/event", "a/settled"] {
            assert_eq!(tokens.usage(key), (count, 0), "{key}");
        }
        assert_eq!([tokens.usage("a/held"), tokens.usage("b")], [(0, count), (15, 0)]);
    }
}

#[test]
fn a_sub_key_alone_can_fall_be_corrected_and_be_loaded_and_a_refused_id_stays_free() {
    let mut tokens = Metered::newest(100);
    assert_eq!([tokens.call(Count, &["acme/red"], 50, "e1"), tokens.call(Count, CALL, 50, "e1")], [OmitsGroup, OK]);

    assert_eq!(tokens.update(Update::Add, &["acme/red"; 2], &[-5, 0]), [OK; 2]);
    assert_eq!(tokens.call(Count, &["acme/red"], -5, "refund"), OK);
    assert_eq!(
        [40, 30, 31].map(|count| tokens.operate(Metering::Usage, "acme/red", set_case(count, None))),
        [OK, OK, OmitsGroup]
    );
    assert_eq!(tokens.update(Update::Add, &["acme/red"], &[-31]), [OutOfBounds]);
    assert_eq!(tokens.call(Correct, &["acme/red"], 7, "ticket"), OK);
    let load = |encoder: &mut Encoder, out: &mut Vec<u8>| {
        encoder.ignoring_limits(true).increment(out, 1, &pack(&["acme/red"]), &[500], true, None);
        encoder.ignoring_limits(false);
    };
    assert_eq!(tokens.write(Metering::Usage, load).values, [537]);
    assert_eq!(tokens.update(Update::Delete, &["acme/red"], &[0]), [OK]);
}

#[test]
fn a_cap_without_a_delta_lowers_a_sub_key_but_does_not_lift_it() {
    let mut tokens = Metered::newest(100);
    assert_eq!(tokens.call(Count, CALL, 50, "e1"), OK);
    for (bounds, is_refused, count) in [(5_000..=9_000, true, 50), (10..=20, false, 20)] {
        let codes = tokens.update(Update::Saturate(bounds.into()), &["acme/red"], &[0]);
        assert_eq!((codes == [OmitsGroup], tokens.usage("acme/red")), (is_refused, (count, 0)));
    }
}

#[test]
fn a_retry_gets_the_first_reason_for_a_refusal_whichever_level_its_gateway_knows() {
    let (old, new) = (FormatLevel::OLDEST, FormatLevel::NEWEST);
    for (levels, code) in [([old, new], OutOfBounds), ([new, old], OmitsGroup)] {
        let mut tokens = Metered::newest(100);
        tokens.set_limit("acme/red", 4);
        for level in levels {
            tokens.use_level(level);
            let (keys, stamp) = (pack(&["acme/red"]), numbered(1));
            let reply = tokens
                .write(Metering::Usage, |encoder, out| encoder.increment(out, 1, &keys, &[5], true, Some(&stamp)));
            assert_eq!((reply.outcome(0), reply.held(0)), (code, 0), "{levels:?}");
        }
    }
}

#[test]
fn lone_holds_and_events_from_before_the_upgrade_end_as_they_would_have() {
    let mut tokens = Metered::new(FormatLevel::OLDEST, DAYS, 100);
    for (action, id) in [(Count, "counted"), (RESERVE, "settled"), (RESERVE, "released")] {
        assert_eq!(tokens.call(action, &["acme/red"], 5, id), OK);
    }
    tokens.use_level(FormatLevel::NEWEST);
    let steps = [(Count, 5, "counted"), (RESERVE, 5, "settled"), (Settle, 4, "settled"), (Release, 0, "released")];
    assert_eq!(
        steps.map(|(action, amount, id)| tokens.call(action, &["acme/red"], amount, id)),
        [Duplicate, OK, OK, OK]
    );
    assert_eq!(tokens.call(Settle, &["acme/red"], 4, "settled"), Duplicate);
    assert_eq!(tokens.usage("acme/red"), (9, 0));
}

#[test]
fn every_step_of_a_call_names_all_its_held_keys_and_may_add_others() {
    let mut tokens = Metered::newest(100);
    assert_eq!(tokens.call(RESERVE, CALL, 90, "r1"), OK);
    for keys in [&["acme"][..], &["acme/red"], &["acme/blue"], &["acme", "acme/blue"]] {
        for (action, amount) in [(Settle, 60), (Count, 60), (Correct, 60), (RESERVE, 90), (Release, 0)] {
            assert_eq!(tokens.call(action, keys, amount, "r1"), OmitsHeldKey, "{action:?} {keys:?}");
        }
    }
    assert_eq!(["acme", "acme/red", "acme/blue"].map(|key| tokens.usage(key)), [(0, 90), (0, 90), (0, 0)]);

    assert_eq!(tokens.call(Settle, &["acme/blue", "acme/red", "acme"], 60, "r1"), OK);
    assert_eq!(["acme", "acme/red", "acme/blue"].map(|key| tokens.usage(key)), [(60, 0); 3]);

    // To settle on other keys, the whole call is released first. Other ids and other groups are not concerned.
    assert_eq!(tokens.call(RESERVE, CALL, 9, "r2"), OK);
    assert_eq!([tokens.call(Settle, &["bolt"], 1, "r2"), tokens.call(Release, &["acme"], 0, "r3")], [OK, NoKey]);
    assert_eq!([tokens.call(Release, CALL, 0, "r2"), tokens.call(Settle, &["acme"], 9, "r2")], [OK; 2]);
}

#[test]
fn the_key_of_the_group_decides_whether_an_event_is_new() {
    for (level, code) in [(FormatLevel::OLDEST, OK), (FormatLevel::NEWEST, Duplicate)] {
        let mut tokens = Metered::new(level, DAYS, 100);
        assert_eq!([tokens.call(Count, &["acme"], 5, "e1"), tokens.call(Count, CALL, 5, "e1")], [OK, code]);
        assert_eq!([tokens.usage("acme"), tokens.usage("acme/red")], [(5, 0); 2]);
    }
}

#[test]
fn a_settle_with_another_amount_ends_no_hold_but_an_event_without_room_does() {
    for (level, held) in [(FormatLevel::OLDEST, 0), (FormatLevel::NEWEST, 90)] {
        let mut tokens = Metered::new(FormatLevel::OLDEST, DAYS, 100);
        assert_eq!([tokens.call(RESERVE, CALL, 90, "r1"), tokens.call(Settle, &["acme"], 60, "r1")], [OK; 2]);
        tokens.use_level(level);
        assert_eq!((tokens.call(Settle, CALL, 61, "r1"), tokens.usage("acme/red")), (OtherDelta, (0, held)));

        assert_eq!([tokens.call(RESERVE, CALL, 9, "r2"), tokens.call(Count, CALL, 41, "r2")], [OK, OutOfBounds]);
        assert_eq!(tokens.usage("acme"), (60, 0));
    }
}

#[test]
fn a_stored_limit_of_0_blocks_whatever_the_top_ups_but_a_maximum_of_0_does_not() {
    for (level, code) in [(FormatLevel::OLDEST, OK), (FormatLevel::NEWEST, OutOfBounds)] {
        let mut tokens = Metered::new(level, DAYS, 0);
        tokens.top_up("acme", 100);
        assert_eq!(
            [tokens.call(Count, &["acme"], 101, "e1"), tokens.call(Count, &["acme"], 1, "e2")],
            [OutOfBounds, OK]
        );
        assert_eq!(tokens.set_limit("acme", 0), OK);
        assert_eq!(
            [tokens.call(RESERVE, &["acme"], 1, "r1"), tokens.update(Update::Add, &["acme"], &[1])[0]],
            [code; 2]
        );
    }

    let mut tokens = Metered::newest(0);
    tokens.top_up("acme", 100);
    assert_eq!(
        [0, -1, 1].map(|limit| (tokens.set_limit("acme", limit), tokens.limit("acme"))),
        [(OK, 0), (Refused, 0), (OK, 101)]
    );
}

#[test]
fn in_an_ended_period_an_event_obeys_only_its_own_maximum_and_the_minimum() {
    for (level, code) in [(FormatLevel::OLDEST, OutOfBounds), (FormatLevel::NEWEST, OK)] {
        let mut tokens = Metered::new(level, DAYS, 100);
        assert_eq!(tokens.call(Count, CALL, 500, "today"), OutOfBounds);
        tokens.0.at = Some(START - 1);
        assert_eq!([tokens.call(RESERVE, CALL, 500, "r1"), tokens.call(Count, CALL, 500, "late")], [OutOfBounds, code]);
    }

    let mut tokens = Metered::newest(100);
    tokens.0.at = Some(START - 1);
    assert_eq!(tokens.call_within(Update::adding(None, Some(400)), Count, CALL, 500, "e1"), (OutOfBounds, Some(400)));
    assert_eq!(
        [tokens.call(Count, CALL, -1, "e2"), tokens.call(Count, &["acme/red"], 1, "e3")],
        [OutOfBounds, OmitsGroup]
    );
}

#[test]
fn a_maximum_of_the_request_only_lowers_the_limit_and_the_refusal_names_the_lower_one() {
    let mut tokens = Metered::newest(0);
    tokens.set_limit("acme", 700);
    for (own, applied) in [(1_000, 700), (600, 600)] {
        for (nth, update) in [None, Some(0)].map(|minimum| Update::adding(minimum, Some(own))).into_iter().enumerate() {
            assert_eq!(
                tokens.call_within(update, Count, CALL, 800, &format!("{own} {nth}")),
                (OutOfBounds, Some(applied))
            );
        }
    }
}

#[test]
fn a_key_without_a_limit_of_its_own_has_the_default_of_its_kind() {
    let mut tokens = Metered::newest(1_000);
    for (key, limit) in [("acme/user:*", 10), ("acme/user:bob", 20), ("acme/red/day:*", 0), ("acme/day:*", 30)] {
        assert_eq!(tokens.set_limit(key, limit), OK);
    }
    ["acme/user:cy", "acme/red/day:1"].into_iter().for_each(|key| tokens.top_up(key, 5));
    for (key, limit) in [
        ("acme/user:ann", 10),
        ("acme/user:bob", 20),
        ("acme/user:cy", 15),
        ("acme/day:2027-01-09T10:00", 30),
        ("acme/red/day:1", 0),
        ("acme/red/user:ann", i64::MAX),
        ("acme/user", i64::MAX),
        ("bolt/user:ann", i64::MAX),
    ] {
        assert_eq!(tokens.limit(key), limit, "{key}");
    }
    let call = ["acme", "acme/day:1", "acme/user:ann"];
    assert_eq!(
        [11, 10].map(|amount| tokens.call_within(Update::Add, RESERVE, &call, amount, "r1")),
        [(OutOfBounds, Some(10)), (OK, None)]
    );

    for key in ["*", "acme*", "user:*", "acme/*", "acme/user*", "acme/user:a*", "acme/a:b:*"] {
        assert_eq!(tokens.set_limit(key, 5), Refused, "{key}");
    }
    assert_eq!(
        tokens.operate(Metering::Limits, "acme*", Case::new(Guard::Always, CountEffect::Delete, DeadlineEffect::Keep)),
        OK
    );
}

#[test]
fn without_periods_credit_and_usage_accumulate_and_cannot_expire_or_be_cleared() {
    let mut credit = Metered::new(FormatLevel::NEWEST, None, 0);
    assert_eq!((credit.limit("acme"), credit.call(RESERVE, CALL, 1, "r1")), (0, OutOfBounds));
    [60, 40].into_iter().for_each(|amount| credit.top_up("acme", amount));
    assert_eq!([credit.call(RESERVE, CALL, 90, "r1"), credit.call(Settle, CALL, 70, "r1")], [OK; 2]);

    credit.0.reboot(u64::MAX, START + 60);
    assert_eq!((credit.limit("acme"), credit.usage("acme")), (100, (70, 0)));
    assert_eq!([31, 30].map(|amount| credit.call(RESERVE, CALL, amount, "r2")), [OutOfBounds, OK]);

    let expire = Case::new(Guard::Always, CountEffect::Keep, DeadlineEffect::In(1_000));
    assert_eq!([Metering::Usage, Metering::TopUps].map(|role| credit.operate(role, "acme", expire)), [Refused; 2]);
    assert_eq!(code_of(&credit.0.change(&NamespacesRequest::Clear { id: ID, after: Revision(0) })), Refused);
    assert_eq!(credit.usage("acme"), (70, 30));
}

#[test]
fn a_namespace_without_periods_cannot_be_metered_before_the_upgrade_is_finalized() {
    let mut server = Server::start_at(FormatLevel::OLDEST);
    server.gateways[OPERATOR].gateway.view.config.level = FormatLevel::OLDEST;
    let namespace = Namespace { name: "t".into(), metering: Metering::Usage, ..Namespace::default() };
    assert_eq!(code_of(&server.change(&NamespacesRequest::Create(namespace))), ErrorCode::Unsupported);
}

#[test]
fn erasing_a_sub_key_ends_the_whole_calls_that_it_is_in() {
    for (level, held) in [(FormatLevel::OLDEST, 5), (FormatLevel::NEWEST, 0)] {
        let mut tokens = Metered::new(level, DAYS, 100);
        assert_eq!(tokens.call(RESERVE, &["bolt", "bolt/red", "bolt/red/ann"], 5, "r1"), OK);
        assert_eq!(tokens.call(RESERVE, &["bolt", "bolt/blue"], 7, "r2"), OK);
        tokens.update(Update::Erase, &["bolt/red"], &[0]);
        let keys = ["bolt/red", "bolt/red/ann", "bolt", "bolt/blue"];
        assert_eq!(keys.map(|key| tokens.usage(key).1), [0, held, held + 7, 7]);
    }
}

#[test]
fn erasing_a_customer_with_many_holds_takes_many_turns_and_is_atomic() {
    const CALLS: usize = 6_000;
    let test = || {
        let mut tokens = Metered::newest(1_000_000);
        for first in (0..CALLS).step_by(100) {
            let calls = first..first + 100;
            let keys = Vec::from_iter(calls.clone().flat_map(|call| ["acme".into(), format!("acme/{}", call % 50)]));
            let ids = packed(&Vec::from_iter(calls.flat_map(|call| [call.to_string(), call.to_string()])));
            let ids = EventIds { action: RESERVE, links: &[0, 1].repeat(100), ..EventIds::new(&ids, None) };
            let columns = (&packed(&keys), &[1; 200][..]);
            tokens.write(Metering::Usage, |encoder, out| encoder.events(out, 1, columns, ids, Update::Add, None));
        }
        assert_eq!(tokens.call(RESERVE, &["bolt", "bolt/red"], 7, "r"), OK);
        assert_eq!(tokens.usage("acme").1, CALLS as i64);

        // A write of the same table comes just before it, so the two would share an entry.
        let Server { gateways, cluster, .. } = &mut tokens.0;
        let scope = Scope { namespace: ID, at: Some(UnixSeconds(START)) };
        for (update, key) in [(Update::Add, "acme/1"), (Update::Erase, "acme")] {
            let keys = (&pack(&[key]), &[0][..]);
            gateways[OPERATOR].send(|encoder, out| encoder.within(scope).update(out, 1, keys, update, None));
        }
        gateways[OPERATOR].output().1.into_iter().for_each(|part| cluster.submit(0, part));
        let mut turns = 0;
        while cluster.replies.len() < 2 {
            assert_eq!(cluster.hosts[0].store.holds().0, 2 * CALLS as u64 + 2);
            cluster.turn(0);
            assert!(cluster.hosts[0].store.budget().spent() <= 2 * TURN_WORK_MAX);
            turns += 1;
        }
        assert!(turns > 5, "{turns}");
        gateways[OPERATOR].exchange(cluster, |_| true);
        assert_eq!(["acme", "acme/7", "bolt", "bolt/red"].map(|key| tokens.usage(key).1), [0, 0, 7, 7]);
    };
    test();
    mutant::assert_caught("erasures-end-holds-in-one-step", test);
}
