//! `dkc-bench run` with namespaces, events and throttles.

use crate::bench;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Op};
use dkc::client::{Namespace, Periods};
use dkc::host::Server;
use dkc::types::update::Bounds;
use serde_json::{Value, json};
use std::process::Output;
use std::time::Duration;

const DAYS: Option<Periods> = Some(Periods { seconds: 86_400, kept: 1 });

/// Creates the namespace `a`, and returns a client that has selected it.
fn create(server: &Server, periods: Option<Periods>, maximum: i64) -> Client {
    let mut client = Client::connect(&[server.endpoint()], Duration::from_secs(60)).expect("served");
    let bounds = Bounds { maximum, ..Bounds::NONE };
    let namespace = Namespace { name: "a".to_owned(), periods, bounds, ..Namespace::default() };
    let namespace = client.create_namespace(namespace).expect("new");
    client.select(namespace.scope());
    client
}

/// Sends requests with 10 keys each to the namespace `a`, which then has 5 keys.
fn run(server: &Server, flags: &str) -> Output {
    let common = "run -n a --keys 5 --batch 10 --warmup 0 --dial-timeout 60 --timeout 60";
    let line = format!("{common} --endpoints {} {flags}", server.endpoint());
    bench(&line.split(' ').collect::<Vec<_>>())
}

/// The JSON of a run that must end with this exit code.
#[track_caller]
fn report(server: &Server, flags: &str, code: i32) -> Value {
    let output = run(server, &format!("--json {flags}"));
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// The keys that passed, were over a limit, and failed.
fn outcomes(tally: &Value) -> Value {
    json!([tally["keys"], tally["over_limit"], tally["refused"]])
}

fn sum(client: &mut Client) -> i64 {
    client.top_k(100).expect("read").counts.iter().sum()
}

#[test]
fn all_operations_stay_in_their_namespace_and_leave_no_session() {
    let server = Server::start_cluster(3, 3);
    let mut client = create(&server, None, i64::MAX);
    let report = report(&server, "--mix increment=1,get=1,top=1,event=1,throttle=1 --requests 100 --validate", 0);
    for (name, tally) in report["operations"].as_object().expect("an object") {
        assert!(tally["keys"].as_u64() > Some(0) && tally["refused"] == json!({}), "{name}: {tally}");
    }
    assert!(report["operations"]["get"]["keys_found"].as_u64() > Some(0), "{report}");
    assert!(report["validation"]["valid"] == true && report["plan"]["namespace"] == "a", "{report}");

    client.select(Namespace::default().scope());
    assert_eq!(sum(&mut client), 0);
    let listed = client.call(Op::ListSessions { after: Vec::new(), limit: 1 }).expect("served");
    assert!(matches!(&listed, Answer::Sessions(sessions) if sessions.open == 0), "{listed:?}");
}

#[test]
fn refusals_by_a_bound_are_reported_and_validated_and_are_no_failure() {
    let server = Server::start_cluster(1, 2);
    create(&server, None, 3);
    for operation in ["event", "increment"] {
        let report = report(&server, &format!("--op {operation} --requests 20 --validate"), 0);
        assert_eq!(outcomes(&report["operations"][operation]), json!([15, 185, {}]), "{operation}");
        assert_eq!(report["validation"]["acknowledged"], 15);
    }
    let text = String::from_utf8(run(&server, "--op event --requests 20").stdout).expect("text");
    assert!(text.contains("event: 185 more keys") && text.contains("over the limit of their bound"), "{text}");
}

#[test]
fn refusals_by_a_bucket_are_reported_and_are_no_failure() {
    let server = Server::start_cluster(1, 2);
    create(&server, None, i64::MAX);
    let flags = "--op throttle --bucket-rate 1/d --bucket-burst 4 --requests 20";
    assert_eq!(outcomes(&report(&server, flags, 0)["total"]), json!([20, 180, {}]));

    let output = run(&server, flags);
    assert!(String::from_utf8_lossy(&output.stdout).contains("over the limit of their bucket"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("up to 5 token buckets stay"), "{output:?}");
}

#[test]
fn a_second_run_has_new_ids_and_its_validation_notices_the_first() {
    let server = Server::start();
    let mut client = create(&server, None, i64::MAX);
    let flags = "--op event --prefix same --requests 4 --validate";
    assert_eq!(report(&server, flags, 0)["validation"]["valid"], true);
    let second = report(&server, flags, 1);
    assert_eq!((outcomes(&second["total"]), &second["validation"]["wrong"]), (json!([40, 0, {}]), &json!(5)));
    assert_eq!(sum(&mut client), 80);
}

#[test]
fn events_without_an_answer_are_sent_again_unless_their_ids_may_have_expired() {
    // The server applies the third request, and breaks the connection instead of replying. The fourth is lost.
    for (periods, id_ttl, acknowledged) in [(None, "1h", 40), (DAYS, "1h", 40), (None, "1", 20)] {
        let server = Server::start_breaking(3);
        create(&server, periods, i64::MAX);
        let flags = format!("--op event --id-ttl {id_ttl} --connections 1 --depth 4 --requests 4 --validate");
        let validation = &report(&server, &flags, 1)["validation"];
        let found = ["valid", "acknowledged", "resent", "unknown"].map(|name| &validation[name]);
        let resent = acknowledged - 20;
        assert_eq!(json!(found), json!([true, acknowledged, resent, 20 - resent]), "{validation}");
    }
}

#[test]
fn with_periods_events_carry_their_time_and_a_throttle_is_wrong_usage() {
    let server = Server::start();
    // The cluster's clock is years ahead of this machine's, at noon.
    server.set_time(dkc::types::ids::UnixSeconds(30_000 * 86_400 + 43_200));
    let mut client = create(&server, DAYS, i64::MAX);
    let report = report(&server, "--mix event=2,increment=1 --requests 20 --validate", 0);
    assert_eq!(outcomes(&report["total"]), json!([200, 0, {}]));

    let output = run(&server, "--mix event=1,throttle=1");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("\"a\" has periods"), "{output:?}");
    assert_eq!(sum(&mut client), 200);
}

#[test]
fn a_missing_namespace_is_named_with_the_remedy() {
    let output = run(&Server::start(), "--op event");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("no namespace \"a\"") && said.contains("dkc namespace create"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn routed_runs_validate_with_skewed_keys_and_throttles() {
    for (stores, distribution) in [(1, "zipf:0.99"), (3, "zipf:0.99"), (3, "hot:0.1:0.9")] {
        let server = Server::start_cluster(stores, 3);
        let line = format!(
            "run --endpoints {} --route --distribution {distribution} --mix increment=2,event=1,throttle=1 --keys 500 \
             --batch 20 --requests 100 --warmup 0 --dial-timeout 60 --timeout 60 --validate --json",
            server.endpoint()
        );
        let output = bench(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert!(report["validation"]["valid"] == true && report["total"]["refused"] == json!({}), "{report}");
        assert!(report["cluster"]["connected_stores"] == stores && report["total"]["requests"] == 100, "{report}");
    }
}
