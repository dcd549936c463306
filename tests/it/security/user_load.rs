//! The operator of a secure cluster sees in the metrics and the log what each user does.

use dkc::client::blocking::{Client, Connection};
use dkc::types::user::Token;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::options;
use crate::harness::redis_client::{RedisClient, array};
use crate::harness::server::{await_that, stdout};
use crate::harness::tls::{Keys, TlsStream, metrics};

const STORES: u16 = 2;

/// The sum of a series on all nodes. `None` if no node has it.
fn total(cluster: &Cluster, series: &str) -> Option<u64> {
    let keys = Keys::of(&cluster.data_dir(0));
    let of_node = |server| {
        let text = metrics(server, &keys);
        let mut values = text.lines().filter_map(|line| line.strip_prefix(series)?.trim().parse::<u64>().ok());
        values.next().inspect(|_| assert_eq!(values.next(), None, "a node has {series} once"))
    };
    cluster.servers().into_iter().filter_map(of_node).reduce(|sum, value| sum + value)
}

#[test]
fn the_metrics_count_each_team_and_the_log_has_its_first_login() {
    let mut cluster =
        Cluster::with_login(Setup { stores: STORES, flags: &["--member", "--tls=always"], ..Setup::default() });
    stdout(&cluster.dkc(&["namespace", "create", "api", "--max", "10"]));
    for user in ["batches", "limiter", "unused"] {
        cluster.save(user, &cluster.dkc(&["user", "create", user, "--may", "count", "--namespace", "api"]));
    }
    let of = |metric: &str, user: &str| total(&cluster, &format!("dkc_user_{metric}_total{{user=\"{user}\"}}"));
    let refused = |user: &str, reason: &str| {
        total(&cluster, &format!("dkc_user_refusals_total{{user=\"{user}\",reason=\"{reason}\"}}"))
    };

    // A Redis client never retries, so its counts are exact.
    let node = cluster.node(0).expect("it runs");
    let token: Token = cluster.credentials("limiter").token.expect("it has a token");
    let connector = Keys::of(&cluster.data_dir(0)).connector;
    let mut redis = RedisClient::over(TlsStream::connect(&node.address, &connector));
    assert_eq!(redis.ask(&format!("AUTH {token}")), "+OK");
    let replies = redis.pipeline(&vec![array(["INCR", "acme"]); 25]);
    let errors = replies.iter().filter(|reply| reply.contains("bound")).count() as u64;
    assert_eq!(
        [of("requests", "limiter"), of("keys", "limiter"), refused("limiter", "bound")],
        [26, 25, errors].map(Some)
    );
    assert!(errors > 0, "{replies:?}");

    // A native client may retry, and each attempt counts.
    let team = options(&cluster.credentials("batches"));
    let mut client = Client::with_options(&team);
    let namespace = client.namespace("api").expect("it exists");
    client.select(namespace.scope());
    client.increment_many(&Vec::from_iter((0..1_000).map(|key| (format!("key-{key}"), 1)))).expect("counted");
    assert!(of("keys", "batches").is_some_and(|keys| keys >= 1_000));
    assert_eq!([refused("batches", "bound"), of("requests", "unused")], [Some(0), None]);

    for _ in 0..20 {
        Connection::open(&team.clone().with_endpoints(std::slice::from_ref(&node.address))).expect("logged in");
    }
    stdout(&cluster.dkc(&["user", "drop", "limiter"]));
    await_that("the series of the dropped user are gone", || of("requests", "limiter").is_none());

    let log = cluster.terminate_all().remove(0);
    let logins = |user| log.lines().filter(|line| line.contains("audit: login") && line.contains(user)).count();
    assert!(
        (1..=STORES.into()).contains(&logins("batches")) && logins("limiter") == 1 && logins("unused") == 0,
        "{log}"
    );
}
