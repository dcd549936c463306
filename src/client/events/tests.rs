//! Events through a socket, a gateway and several shards.

use super::*;
use crate::BoundedCount::{Applied, OutOfBounds};
use crate::blocking::Client;
use crate::core::{Delivery, Op};
use crate::{Namespace, Periods};
use dkc_engine::host::Server;
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::KEY_BYTES_MAX;

const HOUR: Duration = Duration::from_secs(3_600);

fn connect(server: &Server) -> Client {
    Client::connect(&[server.endpoint()], HOUR).expect("connected")
}

fn brief(result: Result<EventOutcome, ClientError>) -> Result<(BoundedCount, bool), ErrorCode> {
    result.map(|outcome| (outcome.count, outcome.is_new)).map_err(|error| error.code().expect("a refusal"))
}

/// Connections break, so the client retries. Its own retry must not look like a duplicate.
#[test]
fn each_event_of_a_batch_has_its_own_outcome_also_after_a_retry() {
    let server = Server::start_breaking(3);
    let mut client = connect(&server);
    let steps = [
        (6, "a", Ok((Applied(6), true))),
        (6, "a", Ok((Applied(6), false))),
        (5, "b", Ok((OutOfBounds(6), true))),
        (-4, "refund", Ok((Applied(2), true))),
        (5, "b", Ok((OutOfBounds(2), false))),
        (7, "a", Err(ErrorCode::OtherContent)),
        (6, "a", Ok((Applied(2), false))),
    ];
    for round in 0..4 {
        let mut events = EventBatch::new(EventOptions::default().maximum(10)).expect("valid");
        for (delta, id, _) in steps {
            (0..8).try_for_each(|key| events.push(&[round, key], delta, id.as_bytes())).expect("they fit");
        }
        let outcomes: Vec<_> = client.increment_events(events).expect("answered").into_iter().map(brief).collect();
        assert_eq!(outcomes, steps.map(|(.., expected)| [expected; 8]).as_flattened());
    }
}

#[test]
fn an_overflow_is_remembered() {
    let server = Server::start();
    let mut client = connect(&server);
    for delta in [i64::MAX, -9] {
        client.increment("a", delta).expect("counted");
        assert_eq!(brief(client.increment_once("a", 1, "x", EventOptions::default())), Err(ErrorCode::Overflow));
    }
}

#[test]
fn an_event_counts_in_the_period_of_its_time_and_keeps_the_other_bound() {
    const TIME: u64 = 500_000 * 3_600;
    let server = Server::start();
    server.set_time(UnixSeconds(TIME));
    let mut client = connect(&server);
    let (periods, bounds) = (Some(Periods { seconds: 3_600, kept: 1 }), (..=10).into());
    let usage = client.create_namespace(Namespace { name: "usage".into(), periods, bounds, ..Namespace::default() });
    let usage = usage.expect("created");
    let mut send = |scope, delta, id| {
        client.select(scope);
        client.increment_once("a", delta, id, EventOptions::default().minimum(0))
    };
    assert_eq!(brief(send(usage.scope(), 5, "x")), Err(ErrorCode::Unsupported));
    assert_eq!(brief(send(usage.at(TIME - 9_000), 5, "x")), Err(ErrorCode::NoPeriod));
    assert_eq!(brief(send(usage.at(TIME), 5, "x")), Ok((Applied(5), true)));
    let limit = Limit { bounds: (0..=10).into(), resets_at: Some(UnixSeconds(TIME + 3_600)) };
    assert_eq!(send(usage.at(TIME), 6, "y").map(|outcome| outcome.limit), Ok(Some(limit)));
    server.set_time(UnixSeconds(TIME + 3_700));
    assert_eq!(brief(send(usage.at(TIME), 5, "x")), Ok((Applied(5), false)));
}

#[test]
fn a_full_batch_is_counted() {
    let server = Server::start_cluster(1, 1);
    let mut client = connect(&server);
    // The second batch has the most events, and the largest log entry.
    for (key, id_bytes) in [(vec![b'k'; KEY_BYTES_MAX], EVENT_ID_BYTES_MAX), (vec![b'k'; 43], 4)] {
        let mut events = EventBatch::new(EventOptions::default().minimum(0).maximum(i64::MAX)).expect("valid");
        let full = (0..).find_map(|id| events.push(&key, 1, format!("{id:id_bytes$x}").as_bytes()).err());
        assert_eq!(full, Some(BatchError::Full.into()));
        let last = Ok((Applied(events.len() as i64), true));
        assert_eq!(client.increment_events(events).expect("answered").pop().map(brief), Some(last));
    }
}

#[test]
fn invalid_events_count_nothing() {
    let (server, none) = (Server::start(), EventOptions::default());
    let mut client = connect(&server);
    for (id_bytes, options, message) in [
        (0, none, "the event id is empty"),
        (EVENT_ID_BYTES_MAX + 1, none, "the event id has 257 bytes"),
        (1, none.id_ttl(Duration::ZERO), "at least 1 second"),
        (1, none.id_ttl(Duration::MAX), "at most 35 days"),
        (1, none.minimum(2).maximum(1), "above the maximum"),
    ] {
        let error = client.increment_once("a", 1, vec![0; id_bytes], options).expect_err(message);
        assert!(error.to_string().contains(message), "{error}");
    }
    let mut batch = none.single(b"a", 1, b"x").expect("valid");
    batch.push_operation(b"a", &[]).expect("it fits");
    let mixed = client.call(Op::Increment { batch, want_values: true, delivery: Delivery::ExactlyOnce });
    assert_eq!(mixed.map_err(|error| error.code()), Err(Some(ErrorCode::Malformed)));
    assert_eq!(client.get(&["a"]), Ok(vec![None]));
}

#[cfg(feature = "tokio")]
#[test]
fn the_tokio_client_sends_events() {
    let (server, none) = (Server::start(), EventOptions::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = runtime.block_on(crate::tokio::Client::connect(&[server.endpoint()], HOUR));
    let (client, mut events) = (client.expect("connected"), EventBatch::new(none).expect("valid"));
    assert_eq!(brief(runtime.block_on(client.increment_once("a", 5, "x", none))), Ok((Applied(5), true)));
    events.push(b"a", 5, b"x").expect("it fits");
    let mut outcomes = runtime.block_on(client.increment_events(events)).expect("answered");
    assert_eq!(outcomes.pop().map(brief), Some(Ok((Applied(5), false))));
}
