//! Holds through a socket, a gateway and several shards.

use super::*;
use crate::BoundedCount::{Applied, OutOfBounds};
use crate::blocking::Client;
use crate::core::{Delivery, Op};
use crate::{BoundedCount, IncrementOptions, Namespace, Periods};
use IdState::{Counted, Held, Refused, Unknown};
use dkc_engine::host::Server;
use dkc_types::ids::UnixSeconds;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard};
use dkc_types::throttle::Throttle;
use dkc_wire::frame::FrameKind;

const HOUR: Duration = Duration::from_secs(3_600);

fn quota() -> ReserveOptions {
    ReserveOptions::new(HOUR).maximum(700)
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn code(error: ClientError) -> ErrorCode {
    error.code().expect("a refusal")
}

/// A client whose calls are about the key `a`, and return the count, the held amount and the state.
struct Meter(Client);

impl Meter {
    fn of(server: &Server) -> Meter {
        Meter(Client::connect(&[server.endpoint()], HOUR).expect("connected"))
    }

    /// The same in a new namespace with the maximum 700.
    fn limited(server: &Server, periods: Option<Periods>) -> (Meter, Namespace) {
        let mut meter = Meter::of(server);
        let usage = Namespace { name: "usage".into(), periods, bounds: (..=700).into(), ..Namespace::default() };
        let usage = meter.0.create_namespace(usage).expect("created");
        meter.0.select(usage.scope());
        (meter, usage)
    }

    fn reserve(&mut self, amount: i64, id: &str) -> Result<(i64, i64, IdState), ErrorCode> {
        self.0.reserve("a", amount, id, quota()).map(|one| (one.count, one.held, one.state)).map_err(code)
    }

    fn settle(&mut self, amount: i64, id: &str) -> Result<(BoundedCount, bool), ErrorCode> {
        self.0.settle("a", amount, id, EventOptions::default()).map(|one| (one.count, one.is_new)).map_err(code)
    }

    fn lookup(&mut self, id: &str) -> (i64, i64, IdState) {
        let Lookup { count, held, state, .. } = self.0.lookup("a", Some(id.as_bytes())).expect("read");
        (count, held, state)
    }
}

/// Connections break, so the client retries.
#[test]
fn a_hold_is_granted_once_if_it_fits_and_its_settle_counts_once() {
    let server = Server::start_breaking(3);
    let mut meter = Meter::of(&server);
    assert_eq!([600, 600].map(|amount| meter.reserve(amount, "r1")), [Ok((0, 600, Held)); 2]);
    assert_eq!(meter.reserve(601, "r1"), Err(ErrorCode::OtherContent));

    let refused = meter.0.reserve("a", 101, "r2", quota()).expect("decided");
    assert_eq!((refused.held, refused.state, refused.limit.map(|one| one.bounds.maximum)), (600, Refused, Some(700)));
    assert_eq!([meter.lookup("r1"), meter.lookup("r2")], [(0, 600, Held), (0, 600, Unknown)]);
    assert_eq!((meter.0.get(&["a"]), meter.0.top_k(5).map(|top| top.counts)), (Ok(vec![None]), Ok(vec![])));

    assert_eq!([412, 412].map(|amount| meter.settle(amount, "r1")), [true, false].map(|new| Ok((Applied(412), new))));
    assert_eq!(meter.settle(413, "r1"), Err(ErrorCode::OtherContent));
    assert_eq!((meter.reserve(600, "r1"), meter.lookup("r1")), (Ok((412, 0, Counted)), (412, 0, Counted)));

    // The refused id fits now, exactly. Its true amount counts in full, beyond the maximum.
    assert_eq!(meter.reserve(288, "r2"), Ok((412, 288, Held)));
    assert_eq!(meter.settle(1_000, "r2"), Ok((Applied(1_412), true)));
}

#[test]
fn a_settle_counts_without_a_hold_and_a_release_stores_no_id() {
    let server = Server::start_breaking(4);
    let mut meter = Meter::of(&server);
    assert_eq!((meter.settle(1, "early"), meter.reserve(5, "early")), (Ok((Applied(1), true)), Ok((1, 0, Counted))));
    assert_eq!((meter.reserve(700, "big"), meter.settle(2, "big")), (Ok((1, 0, Refused)), Ok((Applied(3), true))));

    for amount in [5, 6] {
        assert_eq!(meter.reserve(amount, "r"), Ok((3, amount, Held)));
        assert_eq!([(); 2].map(|()| meter.0.release("a", "r")), [Ok(true), Ok(false)]);
        assert_eq!(meter.lookup("r"), (3, 0, Unknown));
    }
    assert_eq!(meter.settle(4, "r"), Ok((Applied(7), true)));
}

#[test]
fn the_id_of_a_refused_event_stays_refused() {
    let server = Server::start();
    let mut meter = Meter::of(&server);
    meter.reserve(5, "x").expect("held");
    meter.0.increment_once("a", 9, "x", EventOptions::default().maximum(8)).expect("decided");
    assert_eq!((meter.lookup("x"), meter.settle(9, "x")), ((0, 0, Refused), Ok((OutOfBounds(0), false))));
    assert_eq!(meter.0.reserve("a", 9, "x", quota()).map(|one| (one.state, one.limit)), Ok((Refused, None)));
}

#[test]
fn a_hold_expires_by_itself_and_its_settle_still_counts() {
    let server = Server::start();
    let mut meter = Meter::of(&server);
    for id in ["dead", "slow"] {
        meter.0.reserve("a", 300, id, ReserveOptions::new(Duration::from_secs(2))).expect("held");
    }
    meter.reserve(100, "live").expect("held");
    server.pass(5);
    assert_eq!(meter.lookup("dead"), (0, 100, Unknown));
    assert_eq!((meter.reserve(7, "dead"), meter.settle(9, "slow")), (Ok((0, 107, Held)), Ok((Applied(9), true))));
}

#[test]
fn every_maximum_sees_the_holds() {
    let server = Server::start();
    let (mut meter, usage) = Meter::limited(&server, None);
    let none = IncrementOptions::default();
    let own = [none.maximum(700), none.minimum(0).maximum(700)];
    let cases = [(usage.scope(), none), (usage.scope(), none.minimum(-5))];
    let cases = cases
        .into_iter()
        .chain([usage.scope(), Default::default()].into_iter().flat_map(|scope| own.map(|one| (scope, one))));

    for (nth, (scope, options)) in cases.enumerate() {
        meter.0.select(scope);
        for (kind, options) in [options, options.ttl(HOUR), options.saturate(true)].into_iter().enumerate() {
            let key = [nth as u8, kind as u8];
            meter.0.reserve(key, 600, "r", quota()).expect("held");
            let steps = [101, 60, 41, -1].map(|delta| {
                let result = meter.0.increment_with(key, delta, options).expect("decided");
                (result.count, result.held)
            });
            let refusing = [OutOfBounds(0), Applied(60), OutOfBounds(60), Applied(59)];
            let expected = if kind == 2 { [100, 100, 100, 99].map(Applied) } else { refusing };
            assert_eq!(steps, expected.map(|count| (count, 600)), "{scope:?} {options:?}");
        }
    }

    meter.0.select(usage.scope());
    meter.reserve(600, "r").expect("held");
    let event = meter.0.increment_once("a", 101, "e", EventOptions::default()).expect("decided");
    assert_eq!((event.count, event.held), (OutOfBounds(0), 600));
    let message = meter.0.increment("a", 101).expect_err("refused").to_string();
    assert!(message.ends_with("adding 101 to 0, with 600 held, would exceed 700"), "{message}");

    // A batch that wants no counts.
    let mut batch = Batch::new();
    [101, 100].into_iter().try_for_each(|delta| batch.push(b"a", delta)).expect("they fit");
    let answer = meter.0.call(Op::Increment { batch, want_values: false, delivery: Delivery::AtMostOnce });
    let reply = answer.and_then(|answer| answer.into_increments()).expect("decided");
    assert_eq!([reply.outcome(0), reply.outcome(1)], [ErrorCode::OutOfBounds, ErrorCode::Ok]);
}

#[test]
fn holds_never_force_a_count_down_and_do_not_stop_throttles_or_unlimited_increments() {
    let server = Server::start();
    let (mut meter, _) = Meter::limited(&server, None);
    meter.reserve(600, "r").expect("held");
    assert_eq!(meter.0.increment_within("a", 500, ..=i64::MAX), Ok(Applied(500)));
    assert_eq!(meter.0.increment_saturating("a", 5, ..=700).map(|one| (one.count, one.added)), Ok((500, 0)));
    assert_eq!(meter.0.increment_within("a", -1, ..=700), Ok(Applied(499)));
    assert_eq!(meter.0.increment_within("a", 999, ..=i64::MAX), Ok(Applied(1_498)));

    meter.0.reserve("bucket", 700, "r", quota()).expect("held");
    let throttle = Throttle::of_numbers([1, 1_000, 5, 1]).expect("valid");
    assert!(meter.0.throttle("bucket", throttle).expect("decided").allowed);
}

#[test]
fn an_operation_that_declares_its_maximum_cannot_raise_a_count_into_a_hold() {
    let server = Server::start();
    let mut meter = Meter::of(&server);
    meter.reserve(600, "r").expect("held");
    let mut batch = Batch::new();
    for effect in [CountEffect::Set(101), CountEffect::Add(101), CountEffect::Set(100), CountEffect::Add(-1)] {
        let cases = [Case::new(Guard::Always, effect, DeadlineEffect::Keep), Case::own_maximum(700)];
        batch.push_operation(b"a", &cases).expect("it fits");
    }
    let answer = meter.0.call(Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce });
    let reply = answer.and_then(|answer| answer.into_increments()).expect("decided");
    assert_eq!([0, 1, 2, 3].map(|nth| reply.outcome(nth) == ErrorCode::Ok), [false, false, true, true]);
    assert_eq!(meter.lookup("r"), (99, 600, Held));
}

#[test]
fn holds_outlive_their_key_but_not_their_table() {
    let server = Server::start();
    let (mut meter, usage) = Meter::limited(&server, None);
    meter.reserve(600, "r").expect("held");
    meter.0.set("a", 5, None).expect("set");
    meter.0.delete(&["a"]).expect("deleted");
    meter.0.set("a", 7, Some(Duration::from_secs(2))).expect("set");
    assert_eq!(meter.lookup("r"), (7, 600, Held));
    server.pass(3);
    assert_eq!(meter.lookup("r"), (0, 600, Held));
    meter.0.clear_namespace(&usage).expect("cleared");
    assert_eq!(meter.lookup("r"), (0, 0, Unknown));
}

#[test]
fn a_hold_and_its_settle_stay_in_their_period() {
    const TIME: u64 = 500_000 * 3_600 + 3_000;
    let server = Server::start();
    server.set_time(UnixSeconds(TIME));
    let (mut meter, usage) = Meter::limited(&server, Some(Periods { seconds: 3_600, kept: 1 }));
    assert_eq!(meter.reserve(5, "r"), Err(ErrorCode::Unsupported));
    assert_eq!(meter.0.release("a", "r").map_err(code), Err(ErrorCode::Unsupported));
    assert_eq!(meter.0.lookup("a", Some(b"r")).map_err(code), Err(ErrorCode::Unsupported));

    meter.0.select(usage.at(TIME));
    meter.reserve(600, "r").expect("held");
    server.set_time(UnixSeconds(TIME + 700));
    meter.0.select(usage.scope());
    assert_eq!(meter.0.lookup("a", None).map(|one| one.held), Ok(0));
    meter.0.select(usage.at(TIME));
    assert_eq!((meter.lookup("r"), meter.settle(9, "r")), ((0, 600, Held), Ok((Applied(9), true))));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a blocking call waits on another thread")]
fn closing_a_period_waits_for_its_running_work() {
    const TIME: u64 = 500_000 * 3_600;
    let server = Server::start();
    server.set_time(UnixSeconds(TIME + 3_700));
    let (mut meter, usage) = Meter::limited(&server, Some(Periods { seconds: 3_600, kept: 1 }));
    meter.0.select(usage.at(TIME));
    meter.reserve(600, "running").expect("held");

    std::thread::scope(|scope| {
        let Meter(mut operator) = Meter::of(&server);
        let usage = &usage;
        let closing = scope.spawn(move || operator.close_periods(usage, TIME));
        while meter.reserve(600, "running") != Err(ErrorCode::PeriodClosed) {}
        assert_eq!(meter.settle(412, "running"), Ok((Applied(412), true)));
        let closed = closing.join().expect("it ends").expect("closed");
        assert!(closed.closing.covers(UnixSeconds(TIME)));
    });
    assert_eq!(
        (meter.reserve(600, "running"), meter.settle(5, "late")),
        (Ok((412, 0, Counted)), Err(ErrorCode::PeriodClosed))
    );
}

#[test]
fn each_row_of_a_batch_has_its_own_result_although_the_shards_split() {
    for kind in [FrameKind::Reserve, FrameKind::Release, FrameKind::Lookup] {
        let server = Server::start();
        let Meter(mut client) = Meter::of(&server);
        let shards = server.shards();
        server.split_after(kind, 0);

        let mut reserves = ReserveBatch::new(quota()).expect("valid");
        let (mut releases, mut lookups) = (ReleaseBatch::new(), LookupBatch::new());
        for key in 1..=40 {
            reserves.push(&[key], 680 + i64::from(key), b"r").expect("it fits");
            releases.push(&[key], if key <= 10 { b"r" } else { b"x" }).expect("it fits");
            lookups.push(&[key], (key != 11).then_some(b"r")).expect("it fits");
        }
        let reserved = client.reserve_many(reserves).expect("answered").into_iter();
        assert!(reserved.map(|one| one.expect("decided").held).eq((681..=700).chain([0; 20])));
        assert!(client.release_many(releases).expect("answered").into_iter().eq((1..=40).map(|key| Ok(key <= 10))));

        for (key, Lookup { held, state, .. }) in (1..).zip(client.lookup_many(lookups).expect("read")) {
            assert_eq!((held == 680 + key, state == Held), ((11..=20).contains(&key), (12..=20).contains(&key)));
        }
        assert!(server.shards() > shards);
    }
}

#[test]
fn bad_arguments_and_overflows_hold_nothing() {
    let server = Server::start();
    let mut meter = Meter::of(&server);
    let unlimited = ReserveOptions::new(HOUR);
    for (amount, id, options, message) in [
        (0, "r", unlimited, "must be positive, not 0"),
        (1, "", unlimited, "the event id is empty"),
        (1, "r", ReserveOptions::new(Duration::ZERO), "from 1 second to 24 hours"),
        (1, "r", ReserveOptions::new(25 * HOUR), "from 1 second to 24 hours"),
    ] {
        let error = meter.0.reserve("a", amount, id, options).expect_err("refused").to_string();
        assert!(error.contains(message), "{error}");
    }
    assert_eq!(meter.settle(-1, "r"), Err(ErrorCode::Malformed));

    meter.0.increment("a", -5).expect("counted");
    meter.0.reserve("a", i64::MAX, "all", unlimited).expect("held");
    assert_eq!(meter.0.reserve("a", 1, "r", unlimited).map_err(code), Err(ErrorCode::Overflow));
    assert_eq!(meter.lookup("r"), (-5, i64::MAX, Unknown));
}

#[cfg(feature = "tokio")]
#[test]
fn the_tokio_client_reserves_settles_and_releases() {
    let server = Server::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let result: Result<_, ClientError> = runtime.block_on(async {
        let client = crate::tokio::Client::connect(&[server.endpoint()], HOUR).await?;
        for id in ["settled", "released", "live"] {
            client.reserve("a", 200, id, quota()).await?;
        }
        client.settle("a", 800, "settled", EventOptions::default().maximum(1)).await?;
        Ok((client.release("a", "released").await?, client.lookup("a", Some(b"live")).await?))
    });
    assert_eq!(result, Ok((true, Lookup { count: 800, held: 200, state: Held, limit: None })));
}
