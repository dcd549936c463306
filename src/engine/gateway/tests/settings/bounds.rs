//! Caps, sets and increments with a TTL at their limits, at the format levels at which a cluster serves.

use super::*;
use dkc_client::expiry::{ExpiringIncrement, set_case};
use dkc_types::ids::UnixMillis;
use dkc_types::operation::{Case, DeadlineEffect, Operations, Outcome, Verdict};
use dkc_types::reservation::EventAction;
use dkc_types::update::OwnBound;
use dkc_wire::client::{EventIds, OperateOptions};

const LEVELS: [FormatLevel; 2] = [FormatLevel::OLDEST, FormatLevel::NEWEST];

impl Server {
    fn at_level(level: FormatLevel, bounds: impl Into<Bounds>) -> Server {
        let mut server = Server::start_at(level);
        server.gateways[OPERATOR].gateway.view.config.level = level;
        let namespace = Namespace { name: "a".into(), bounds: bounds.into(), ..Namespace::default() };
        assert_eq!(code_of(&server.change(&NamespacesRequest::Create(namespace))), ErrorCode::Ok);
        server
    }

    fn write(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> IncrementReply {
        let Reply::Increment(reply) = self.ask(OPERATOR, encode) else { panic!("the write is decided") };
        reply
    }

    /// Updates the first keys, one for each delta.
    fn update_each(&mut self, update: Update, deltas: &[i64]) -> IncrementReply {
        self.write(|encoder, out| encoder.update(out, 1, (&packed(&keys(deltas.len())), deltas), update, None))
    }

    /// Holds an amount of the first key, whatever its maximum.
    fn hold(&mut self, amount: i64) {
        let (key, action) = (packed(&keys(1)), EventAction::Reserve { ttl_seconds: 600 });
        let ids = EventIds {
            ids: &key,
            ttl_seconds: Some(600),
            precision: Default::default(),
            times: &[],
            action,
            links: &[],
        };
        let update = Update::AddInheriting(OwnBound::Maximum(i64::MAX));
        let reply = self.write(|encoder, out| encoder.events(out, 1, (&key, &[amount]), ids, update, None));
        assert_eq!((reply.outcome(0), reply.held(0)), (ErrorCode::Ok, amount));
    }

    /// Applies an operation to the first key.
    fn operate_on_first(&mut self, cases: &[Case], options: OperateOptions) -> Outcome {
        let mut operations = Operations::default();
        operations.push(keys(1)[0].as_bytes(), cases);
        self.write(|encoder, out| encoder.operate(out, 1, &operations, options)).operation(0).expect("it is decided")
    }
}

#[test]
fn every_capped_key_reports_its_count_although_only_one_shard_has_holds() {
    for level in LEVELS {
        let mut server = Server::at_level(level, Bounds::NONE);
        let cap = Update::Saturate((0..=100).into());
        server.update_each(cap, &[100; 20]);
        server.hold(1);
        let reply = server.update_each(cap, &[5; 20]);
        assert!(reply.parts.len() > 1);
        assert_eq!((reply.values, reply.capped_counts), (vec![0; 20], vec![100; 20]), "{level:?}");
    }
}

#[test]
fn a_cap_never_moves_a_count_against_its_delta() {
    let test = || {
        let (maximum, minimum) = (OwnBound::Maximum(100), OwnBound::Minimum(700));
        let both = |bounds: std::ops::RangeInclusive<i64>| Update::Saturate(bounds.into());
        // The count is 600.
        for (cap, delta, count) in [
            (Update::SaturateInheriting(maximum), 5, 600),
            (both(0..=100), 5, 600),
            (Update::SaturateInheriting(minimum), -5, 600),
            (both(700..=800), -5, 600),
            (both(0..=100), 0, 100),
            (both(700..=800), 0, 700),
            (both(0..=100), -5, 100),
        ] {
            for level in LEVELS {
                let mut server = Server::at_level(level, Bounds::NONE);
                server.add(OPERATOR, 600, None);
                let first = server.update(cap, delta, Some(numbered(1)));
                let Reply::Increment(reply) = &first else { panic!("{first:?}") };
                let shown = (&reply.values[..], &reply.capped_counts[..]);
                assert_eq!(shown, (&[count - 600][..], &[count][..]), "{level:?} {cap:?} {delta}");

                server.reboot(u64::MAX, START);
                assert_eq!((server.update(cap, delta, Some(numbered(1))), server.count(OPERATOR)), (first, Ok(count)));
            }
        }
    };
    test();
    mutant::assert_caught("caps-move-against-their-delta", test);
}

#[test]
fn a_set_that_raises_a_count_sees_holds() {
    let test = || {
        for level in LEVELS {
            let mut server = Server::at_level(level, ..=700);
            server.hold(600);
            let mut is_refused = |count, unbounded| {
                let options = OperateOptions { unbounded, ..OperateOptions::default() };
                server.operate_on_first(&[set_case(count, None)], options).is_refused()
            };
            assert_eq!([101, 0, 100, 500].map(|count| is_refused(count, false)), [true, false, false, true]);

            // A restore ignores the maximum. From there, the count may stay or fall.
            assert!(!is_refused(650, true));
            assert_eq!([650, 640, 641].map(|count| is_refused(count, false)), [false, false, true]);
            server.reboot(u64::MAX, START);
            assert_eq!(server.count(OPERATOR), Ok(640));
        }
    };
    test();
    mutant::assert_caught("sets-ignore-holds", test);
}

#[test]
fn a_refused_increment_with_a_ttl_gives_a_key_a_deadline_only_at_level_13() {
    let test = || {
        let limit = Bounds::from(..=100);
        // The request's maximum refuses it, that of the namespace, or a hold.
        for (own, inherited, count, verdict) in [
            (limit, Bounds::NONE, 100, Verdict::NoCase),
            (Bounds::NONE, limit, 100, Verdict::OutOfBounds),
            (limit, Bounds::NONE, 99, Verdict::OutOfBounds),
        ] {
            for level in LEVELS {
                let mut server = Server::at_level(level, inherited);
                server.add(OPERATOR, count, None);
                server.hold(1);
                let increment = ExpiringIncrement::with_deadline(1, own, DeadlineEffect::In(4_000));
                let first = server.operate_on_first(increment.cases(), OperateOptions::default());
                let deadline = (level == FormatLevel::OLDEST).then_some(UnixMillis(first.time.0 + 4_000));
                assert_eq!((first.verdict, first.before.and_then(|key| key.deadline)), (verdict, deadline));

                // Later refusals do not extend the window.
                server.pass(2);
                let second = server.operate_on_first(increment.cases(), OperateOptions::default());
                assert_eq!((second.verdict, second.before), (verdict, first.before));
                server.pass(3);
                let third = server.operate_on_first(increment.cases(), OperateOptions::default());
                assert_eq!(third.verdict, deadline.map_or(verdict, |_| Verdict::Applied(0)), "{level:?}");
            }
        }
    };
    test();
    mutant::assert_caught("refusals-start-windows", test);
}

#[test]
fn a_refused_increment_with_a_ttl_of_0_does_not_delete_its_key() {
    let mut server = Server::at_level(FormatLevel::BOUNDS_RULE, Bounds::NONE);
    server.add(OPERATOR, 100, None);
    let increment = ExpiringIncrement::with_deadline(1, (..=100).into(), DeadlineEffect::In(0));
    let outcome = server.operate_on_first(increment.cases(), OperateOptions::default());
    assert_eq!((outcome.verdict, outcome.before), (Verdict::NoCase, Some(100.into())));
    assert_eq!(server.count(OPERATOR), Ok(100));
}
