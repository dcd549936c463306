//! `dkc hot` names the most requested key of a secure cluster, in both protocols.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::{SECURE, failure, options};
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::stdout;
use crate::harness::tls::{Keys, TlsStream};

fn start() -> Cluster {
    Cluster::with_login(Setup { stores: 2, shards: 6, flags: SECURE, ..Setup::default() })
}

/// Runs `dkc hot`, and `send` again and again until that ends. `send` gets a number for its keys.
fn hot(cluster: &Cluster, send: impl FnMut(u64) + Send) -> Output {
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)).for_each(send));
        let output = cluster.dkc(&["hot", "--seconds", "2", "-o", "json"]);
        has_ended.store(true, Ordering::Relaxed);
        output
    })
}

fn json_of(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Checks the first key, and that it is far ahead.
#[track_caller]
fn assert_first(report: &Value, namespace: &Value, key: &str) {
    let first = &report["keys"][0];
    assert_eq!((&first["namespace"], &first["key"]), (namespace, &json!(key)), "{report}");
    let rate = |rank: usize| report["keys"][rank]["requests_per_second"].as_f64().unwrap_or(0.0);
    assert!(rate(0) > 2.0 * rate(1), "{report}");
}

#[test]
fn a_key_at_its_bound_and_a_key_that_is_only_read_are_named_first() {
    let mut cluster = start();
    stdout(&cluster.dkc(&["namespace", "create", "usage", "--every", "month", "--max", "10"]));
    for (user, right) in [("web", "count"), ("metrics", "monitor")] {
        cluster.save(user, &cluster.dkc(&["user", "create", user, "--may", right]));
        let refused = cluster.dkc_as(user, &["hot"]);
        assert_eq!((refused.status.code(), &refused.stdout[..]), (Some(4), &[][..]));
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("does not have the `admin` permission"),
            "{refused:?}"
        );
    }

    // The native protocol. Each request for the hot key is refused.
    let mut client = Client::with_options(&options(&cluster.credentials("web")));
    let usage = client.namespace("usage").expect("it exists");
    client.select(usage.scope());
    let output = hot(&cluster, |round| {
        let key = |at: u64| if at.is_multiple_of(11) { ("acme".to_owned(), 11) } else { (format!("{round}-{at}"), 1) };
        let reply = client.increment_many(&Vec::from_iter((0..110).map(key))).expect("a reply");
        assert_eq!(reply.outcome(0), ErrorCode::OutOfBounds);
    });
    let report = json_of(&output);
    assert_first(&report, &json!("usage"), "acme");
    assert_eq!((output.status.code(), &report["nodes_left_out"]), (Some(0), &json!([])));

    // The Redis protocol, at the second store of the second node, while the third node is down.
    cluster.terminate(2);
    let address = cluster.connect(1).welcome().stores[3].address.clone();
    let mut redis = RedisClient::over(TlsStream::connect(&address, &Keys::of(&cluster.data_dir(0)).connector));
    assert_eq!(redis.ask(&format!("AUTH {}", cluster.credentials("web").token.expect("a token"))), "+OK");
    let output = hot(&cluster, |round| {
        let key = |at: u64| if at.is_multiple_of(11) { "front-page".to_owned() } else { format!("{round}-{at}") };
        redis.pipeline(&Vec::from_iter((0..110).map(|at| array(["GET", &key(at)]))));
    });
    let report = json_of(&output);
    assert_first(&report, &Value::Null, "front-page");
    assert_eq!(report["nodes_left_out"][0]["number"], 3);
    assert!(failure(&output).contains("the requests to node 3 (127.0.0.1:"), "{output:?}");

    let logs = cluster.terminate_all().concat();
    assert!(!logs.contains("acme") && !logs.contains("front-page"), "{logs}");
}
