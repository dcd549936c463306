//! Counts the round trips of commands that cover all tables of all shards. They must not grow with the product of both.

use crate::args::{Args, Format};
use clap::Parser;
use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions, Namespace, Periods};
use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use std::time::Duration;

const NOW: u64 = 1_592_223_000;
const HOUR: u32 = 3_600;
/// The keys of each period. Nearly every shard gets some.
const KEYS: usize = 100;

struct Cluster {
    client: Client,
    periods: u32,
    _server: Server,
}

impl Cluster {
    fn start(shards: u32, periods: u32) -> Cluster {
        let server = Server::start_cluster(1, shards);
        server.set_time(UnixSeconds(NOW));
        let client = Client::connect(server.endpoints(), Duration::from_secs(600)).unwrap();
        Cluster { client, periods, _server: server }
    }

    /// Calls `each` with each period selected, and with the keys.
    fn in_each_period(&mut self, mut each: impl FnMut(&mut Client, &[String])) {
        let periods = Some(Periods { seconds: HOUR, kept: self.periods });
        let hourly = Namespace { name: "hourly".to_owned(), periods, ..Namespace::default() };
        let hourly = self.client.create_namespace(hourly).unwrap();
        let keys: Vec<_> = (0..KEYS).map(|key| format!("page:{key}")).collect();
        for age in 0..self.periods {
            let scope = hourly.at(NOW - u64::from(age * HOUR));
            super::in_scope(&mut self.client, scope, |client| each(client, &keys));
        }
    }

    /// Delivers an event for each key and period.
    fn deliver(&mut self) {
        self.in_each_period(|client, keys| {
            let mut events = EventBatch::new(EventOptions::default()).unwrap();
            keys.iter().for_each(|key| events.push(key.as_bytes(), 1, b"id").unwrap());
            client.increment_events(events).unwrap();
        });
    }

    fn assert_counts(&mut self, count: Option<i64>) {
        self.in_each_period(|client, keys| assert_eq!(client.get(keys).unwrap(), [count; KEYS]));
    }

    #[track_caller]
    fn assert_round_trips(&mut self, arguments: &[&str], round_trips_max: u64) {
        let command = Args::parse_from([&["dkc"], arguments].concat()).command.unwrap();
        let before = self.client.round_trips();
        assert_eq!(crate::run(&mut self.client, Format::Text, &command).unwrap(), 0);
        let round_trips = self.client.round_trips() - before;
        println!("{arguments:?}: {round_trips} round trips");
        assert!((1..=round_trips_max).contains(&round_trips), "{arguments:?} took {round_trips} round trips");
    }
}

#[test]
fn many_periods_in_many_shards_take_few_round_trips() {
    let folder = tempfile::tempdir().unwrap();
    let [backup, export] = ["backup", "export"].map(|name| folder.path().join(name).display().to_string());
    let periods = dkc_testkit::size(48, 240);
    let (mut from, mut to) = (Cluster::start(48, periods), Cluster::start(48, periods));
    from.in_each_period(|client, keys| {
        client.increment_many(&keys.iter().map(|key| (key, 1)).collect::<Vec<_>>()).unwrap();
    });

    let round_trips_max = dkc_testkit::size(170, 400);
    from.assert_round_trips(&["backup", &backup], round_trips_max);
    to.assert_round_trips(&["restore", &backup], round_trips_max);
    to.assert_counts(Some(1));

    // These handle one period after another, with a few round trips for each.
    to.assert_round_trips(&["export", "--all", &export], 6 * u64::from(periods));
    let hourly = to.client.namespace("hourly").unwrap();
    to.client.select(hourly.scope());
    to.assert_round_trips(&["delete", "--prefix", "page:", "--all-periods"], 4 * u64::from(periods));
    to.assert_counts(None);
}

#[test]
fn event_ids_and_added_counts_take_few_round_trips() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup").display().to_string();
    let (mut from, mut to) = (Cluster::start(24, 40), Cluster::start(6, 40));
    from.deliver();

    from.assert_round_trips(&["backup", &backup], 150);
    to.assert_round_trips(&["restore", &backup, "--add"], 150);
    to.deliver();
    to.assert_counts(Some(1));
}
