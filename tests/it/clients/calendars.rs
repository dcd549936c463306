//! Calendar periods on real nodes, which read their tz databases.

use std::fs;

use dkc::client::blocking::Client;
use dkc::client::{CalendarUnit, CreateCalendar};
use dkc::types::error::ErrorCode;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{Server, TEST_TIMEOUT, run_dkc, stdout};
use crate::harness::time_zones::zone_file;

#[test]
fn nodes_with_different_tz_databases_share_a_quota_that_survives_salvage() {
    let Some(tokyo) = zone_file("Asia/Tokyo") else { return };
    let mut cluster = Cluster::start(Setup::default());
    fs::create_dir_all(cluster.path("wrong/Europe")).expect("created");
    fs::copy(tokyo, cluster.path("wrong/Europe/Berlin")).expect("copied");
    for (node, folder) in [(1, "wrong"), (2, "missing")] {
        cluster.kill(node);
        cluster.variables = vec![("TZDIR", &*cluster.path(folder).display().to_string().leak())];
        cluster.start_node(node);
    }
    let mut wanted = CreateCalendar::new("usage", CalendarUnit::Month, "Europe/Berlin");
    (wanted.kept, wanted.bounds) = (12, (..=700).into());
    let mut client = cluster.client(TEST_TIMEOUT);
    let unknown = client.create_calendar(CreateCalendar::new("usage", CalendarUnit::Month, "Europe/Atlantis"));
    assert_eq!(unknown.map_err(|error| error.code()), Err(Some(ErrorCode::Refused)));

    let create =
        |node: usize| Client::connect(&cluster.endpoints()[node..=node], TEST_TIMEOUT)?.create_calendar(wanted.clone());
    assert!(create(2).expect_err("it has no database").to_string().contains("tzdata"));
    let created = create(0).expect("created");
    assert_eq!([create(1).ok(), create(2).ok()], [Some(created.clone()), Some(created.clone())]);

    cluster.await_agreement();
    // A Redis connection uses the gateway of its node.
    let mut nodes: Vec<_> = cluster.servers().iter().map(|server| RedisClient::connect(&server.address)).collect();
    let passed = (0..30).filter(|number| !nodes[number % 3].ask("ZINCRBY usage 50 acme").starts_with('-')).count();
    client.select(created.namespace.scope());
    let series = client.series("acme", 2).expect("read");
    assert_eq!(series.sum(), 50 * passed as i128);
    let [last, present] = series.periods[..] else { panic!("two periods") };
    assert!(last.count > 0 || present.count == 700, "exactly 700 pass, unless a month has just ended");
    assert!([22, 23].contains(&(present.start.0 % 86_400 / 3_600)), "midnight in Berlin");

    cluster.await_agreement();
    cluster.kill(2);
    let file = cluster.path("salvaged").display().to_string();
    stdout(&cluster.run(2, &["salvage", &file]));
    let server = Server::start(&cluster.path("restored"), &[]);
    stdout(&run_dkc(&server, &["restore", &file]));
    let mut client = Client::connect(std::slice::from_ref(&server.address), TEST_TIMEOUT).expect("connected");
    let restored = client.describe_namespaces().expect("listed").remove(0);
    assert_eq!(restored.calendar, created.calendar);
    client.select(restored.namespace.at(present.start.0));
    assert_eq!(client.series("acme", 2).expect("read"), series);
    assert!(stdout(&run_dkc(&server, &["namespace", "set", "usage", "--zone", "Asia/Tokyo"])).contains("Tokyo"));
    assert_eq!(run_dkc(&server, &["namespace", "set", "usage", "--zone", "Asia"]).status.code(), Some(4));
}
