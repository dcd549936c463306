//! Two teams share a secure cluster. Team A fills its memory quota, and team B notices nothing.

use std::fmt::Write;
use std::fs;
use std::process::Output;
use std::time::{Duration, Instant};

use dkc::client::batch::Batch;
use dkc::client::blocking::Client;
use dkc::client::core::{Answer, Delivery, Op};
use dkc::client::{EventBatch, EventOptions, Throttle};
use dkc::types::error::ErrorCode;
use dkc::types::ids::ShardId;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::operator::options;
use crate::harness::server::{await_that, stdout};

/// Without a quota, team A would soon fill this memory.
const FLAGS: &[&str] = &["--member", "--tls=always", "--memory-max=64MiB"];
/// What team A adds with each request.
const BATCH_KEYS: u64 = 2_000;

/// What fills a quota.
#[derive(Clone, Copy, Debug)]
enum Growth {
    Keys,
    EventIds,
    Buckets,
}

struct Teams {
    cluster: Cluster,
    a: Client,
    b: Client,
    /// Makes each key and id new.
    last_number: u64,
}

/// No token comes back during the test.
fn bucket_of_five() -> Throttle {
    Throttle::new(1, Duration::from_secs(86_400), 5).expect("valid")
}

impl Teams {
    fn start(setup: Setup) -> Teams {
        let cluster = Cluster::with_login(Setup { checkpoints: true, flags: FLAGS, ..setup });

        let [a, b] = [("a", "ads-eu", "ads-*"), ("b", "bills", "bills")].map(|(user, name, pattern)| {
            stdout(&cluster.dkc(&["namespace", "create", name]));
            let create = ["user", "create", user, "--may", "count", "--may", "manage", "--namespace", pattern];
            cluster.save(user, &cluster.dkc(&create));
            let mut client = Client::with_options(&options(&cluster.credentials(user)));
            let namespace = client.namespace(name).expect("it exists");
            client.select(namespace.scope());
            client.increment("known", 0).expect("counted");
            client
        });
        let teams = Teams { cluster, a, b, last_number: 0 };
        teams.set_quota("bills=25%");
        teams
    }

    fn dkc_as(&self, user: &str, command: &str) -> Output {
        self.cluster.dkc_as(user, &Vec::from_iter(command.split(' ')))
    }

    fn set_quota(&self, quota: &str) {
        stdout(&self.cluster.dkc(&["cluster", "set", "--memory-quota", quota]));
    }

    fn new_name(&mut self) -> String {
        self.last_number += 1;
        format!("name-{}", self.last_number)
    }

    /// Team A sends one request, and does not retry it. Returns the outcomes.
    fn add(&mut self, growth: Growth, count: u64) -> Vec<ErrorCode> {
        let mut batch = Batch::new();
        let mut events = EventBatch::new(EventOptions::default()).expect("valid");
        for position in 0..count {
            let name = self.new_name();
            match growth {
                Growth::Keys => batch.push(name.as_bytes(), 1).expect("it fits"),
                Growth::EventIds => events.push(&(position % 100).to_le_bytes(), 1, name.as_bytes()).expect("it fits"),
                Growth::Buckets => batch.push_throttle(name.as_bytes(), bucket_of_five()).expect("it fits"),
            }
        }

        let batch = if events.is_empty() { batch } else { events.into() };
        match self.a.call(Op::Increment { batch, want_values: true, delivery: Delivery::AtMostOnce }) {
            Ok(Answer::Incremented(reply)) => (0..reply.len()).map(|position| reply.outcome(position)).collect(),
            Ok(other) => panic!("{other:?}"),
            Err(error) => vec![error.code().unwrap_or(ErrorCode::Unknown)],
        }
    }

    /// Team A adds until all of a request is refused.
    fn fill(&mut self, growth: Growth) {
        await_that("team A is refused", || {
            self.add(growth, BATCH_KEYS).iter().all(|code| *code == ErrorCode::MemoryFull)
        });
    }

    /// Team B counts new events and limits a new address. Team A counts its known keys.
    fn assert_only_growth_of_a_is_refused(&mut self) {
        let customer = self.new_name();
        let mut events = EventBatch::new(EventOptions::default()).expect("valid");
        for position in 0..500 {
            events.push(format!("{customer}-{position}").as_bytes(), 1, b"id").expect("it fits");
        }
        self.b.increment_events(events).expect("counted");
        let keys: Vec<_> = (0..500).map(|position| format!("{customer}-{position}")).collect();
        assert_eq!(self.b.get(&keys), Ok(vec![Some(1); 500]));

        let address = self.new_name();
        let passed = (0..200).filter(|_| self.b.throttle(&address, bucket_of_five()).expect("decided").allowed);
        assert_eq!(passed.count(), 5);

        let before = self.a.increment("known", 1).expect("counted");
        assert_eq!(self.a.increment("known", 1), Ok(before + 1));
    }

    /// Each team sees only its own quota, and can change none.
    fn assert_quotas_are_private(&self) {
        let refused = self.dkc_as("a", "cluster set --memory-quota ads-*=none");
        assert_eq!(refused.status.code(), Some(4), "{refused:?}");

        let text_of = |output: &Output| String::from_utf8_lossy(&output.stdout).into_owned();
        for (user, sees_bills) in [("a", false), ("admin.pem", true)] {
            let status = self.dkc_as(user, "status");
            let text = text_of(&status);
            assert!(status.status.code() == Some(1) && text.contains("QUOTA REACHED"), "{text}");
            assert_eq!(text.contains("bills"), sees_bills, "{text}");
        }

        await_that("team B finds the cluster healthy", || self.dkc_as("b", "status").status.success());
        for command in ["status", "status -o json"] {
            let text = text_of(&self.dkc_as("b", command));
            assert!(text.contains("bills") && !text.contains("ads-") && !text.contains("memory_quota"), "{text}");
        }
    }

    /// Makes room for team A, and waits until all shards take its new keys.
    fn assert_a_counts_again(&mut self, remedy: &str, make_room: impl FnOnce(&Teams)) {
        make_room(self);
        let started = Instant::now();
        await_that("team A counts again", || self.add(Growth::Keys, 200).iter().all(|code| *code == ErrorCode::Ok));
        println!("team A counts again {:?} after {remedy}", started.elapsed());
    }

    fn clear_a(&mut self) {
        self.assert_a_counts_again("a clear", |teams| _ = stdout(&teams.dkc_as("a", "namespace clear ads-eu")));
    }

    /// Kills the node of the controller, which also leads other shards, and starts it again.
    fn fail_over(&mut self, growth: Growth) {
        let leads_meta = |node: &usize| self.cluster.led_by(*node).contains(&ShardId::META);
        let node = (0..self.cluster.len()).find(leads_meta).unwrap_or(0);
        self.cluster.kill(node);
        self.fill(growth);
        self.assert_only_growth_of_a_is_refused();
        self.cluster.start_node(node);
    }
}

#[test]
fn a_team_at_its_quota_stops_no_other_team() {
    let mut teams = Teams::start(Setup::default());
    teams.set_quota("ads-*=256KiB");
    teams.fill(Growth::Keys);
    teams.assert_only_growth_of_a_is_refused();
    teams.assert_quotas_are_private();

    teams.assert_a_counts_again("a higher quota", |teams| teams.set_quota("ads-*=1MiB"));
    teams.fill(Growth::EventIds);
    teams.clear_a();
}

#[test]
#[ignore = "takes long"]
fn a_team_at_its_quota_stops_no_other_team_across_failovers_and_splits_at_full_size() {
    let mut teams = Teams::start(Setup { stores: 2, shards: 64, ..Setup::default() });
    for (growth, mebibytes) in [(Growth::Keys, 4), (Growth::EventIds, 8), (Growth::Buckets, 12)] {
        teams.assert_a_counts_again("a higher quota", |teams| teams.set_quota(&format!("ads-*={mebibytes}MiB")));
        teams.fill(growth);
        teams.assert_only_growth_of_a_is_refused();
        teams.assert_quotas_are_private();
        teams.fail_over(growth);
    }

    // The bulk load needs more than the memory of a node.
    teams.clear_a();
    let mut lines = String::new();
    (0..4_000_000).for_each(|line| writeln!(lines, "line-{line}").expect("text takes everything"));
    fs::write(teams.cluster.path("lines"), lines).expect("written");
    let count = teams.dkc_as("a", &format!("-n ads-eu --timeout 10 count {}", teams.cluster.path("lines").display()));
    assert!(!count.status.success() && String::from_utf8_lossy(&count.stderr).contains("memory quota"), "{count:?}");

    teams.clear_a();
    teams.a.increment("known", 0).expect("counted");
    teams.fill(Growth::Keys);
    teams.cluster.split_into(128);
    teams.fill(Growth::Keys);
    teams.assert_only_growth_of_a_is_refused();
    teams.clear_a();
}
