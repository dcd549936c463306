//! Clients count in namespaces and periods while leaders are killed.

use std::thread::JoinHandle;
use std::time::SystemTime;

use dkc::client::{ClientError, Namespace, Periods, Scope};
use dkc::types::error::ErrorCode;
use dkc::types::update::Bounds;

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, TEST_TIMEOUT, run_dkc, stdout, variable};

const CLIENTS: u64 = 8;
const KEYS: u64 = 10;
const MAXIMUM: i64 = 50;

fn key(number: u64) -> String {
    format!("key-{}", number % KEYS)
}

#[test]
fn every_namespace_counts_exactly_once_while_leaders_are_killed() {
    let increments = variable("DKC_INCREMENTS", dkc_testkit::size(2_400, 4_000));
    let mut cluster = Cluster::start(Setup { checkpoints: true, ..Setup::default() });
    let mut client = cluster.client(TEST_TIMEOUT);
    let mut create = |name: &str, periods, maximum| {
        let bounds = Bounds { maximum, ..Bounds::NONE };
        client
            .create_namespace(Namespace { name: name.into(), periods, bounds, ..Namespace::default() })
            .expect("created")
    };
    let daily = create("daily", Some(Periods { seconds: 86_400, kept: 3 }), i64::MAX);
    let limited = create("limited", None, MAXIMUM);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs();
    // A day of its own for each, so that it does not matter if one ends during the test.
    let (today, yesterday) = (daily.at(now), daily.at(now - 86_400));
    let count = |who: u64| {
        let mut client = cluster.client(TEST_TIMEOUT);
        let scopes = [Scope::default(), today, yesterday, limited.scope()];
        move || {
            let mut applied = [0; 4];
            for number in 0..increments / CLIENTS {
                let which = (number + who) as usize % scopes.len();
                client.select(scopes[which]);
                match client.increment(key(number / 4), 1) {
                    Ok(_) => applied[which] += 1,
                    Err(ClientError::Refused { code: ErrorCode::OutOfBounds, .. }) if which == 3 => {}
                    Err(error) => panic!("{error}"),
                }
            }
            applied
        }
    };
    let clients: Vec<JoinHandle<[i64; 4]>> = (0..CLIENTS).map(|who| std::thread::spawn(count(who))).collect();
    let kills = cluster.kill_leaders_until(|| clients.iter().all(JoinHandle::is_finished));
    let applied = clients.into_iter().map(|client| client.join().expect("every answer was right"));
    let applied = applied.fold([0; 4], |sum, one| std::array::from_fn(|which| sum[which] + one[which]));
    for node in 0..cluster.len() {
        cluster.kill(node);
    }
    for node in 0..cluster.len() {
        cluster.start_node(node);
    }
    let mut client = cluster.client(TEST_TIMEOUT);
    for (which, scope) in [Scope::default(), today, yesterday, limited.scope()].into_iter().enumerate() {
        client.select(scope);
        let totals = client.top_k(KEYS as u32).expect("read").totals;
        assert_eq!((totals.sum, totals.keys), (applied[which].into(), KEYS), "namespace {which}");
    }
    let counts = client.get(&(0..KEYS).map(key).collect::<Vec<_>>()).expect("read");
    assert!(counts.iter().all(|count| count.is_some_and(|count| count <= MAXIMUM)), "{counts:?}");
    client.clear_namespace(&daily).expect("cleared");
    client.drop_namespace(&limited).expect("dropped");
    client.select(today);
    assert_eq!(client.get(&[key(0)]), Ok(vec![None]));
    client.select(limited.scope());
    let gone = client.increment(key(0), 1).expect_err("there is no such namespace any more");
    assert_eq!(gone.code(), Some(ErrorCode::NoNamespace));
    client.select(Scope::default());
    assert!(client.get(&[key(0)]).expect("read")[0].is_some(), "the others are not touched");
    println!("{applied:?} increments, {kills} kills");
}

/// A backup of all namespaces, also of counts that their limits would not allow.
#[test]
fn an_export_of_all_namespaces_is_restored_whole() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let servers = [0, 1].map(|number| Server::start(folders[number].path(), &[]));
    let run = |number: usize, args: &[&str]| stdout(&run_dkc(&servers[number], args));
    run(0, &["incr", "a", "7"]);
    run(0, &["namespace", "create", "debt", "--min", "0"]);
    run(0, &["namespace", "create", "daily", "--every", "1d", "--keep", "2"]);
    run(0, &["-n", "debt", "incr", "anna", "-3", "--min", "-10"]);
    run(0, &["-n", "daily", "--at", "1d", "incr", "page", "5"]);
    let backup = folders[2].path().join("backup");
    run(0, &["export", "--all", backup.to_str().unwrap()]);
    for _ in 0..2 {
        run(1, &["import", "--all", backup.to_str().unwrap()]);
    }
    for args in [&["list"][..], &["namespace", "list"], &["-n", "debt", "list"], &["-n", "daily", "--at", "1d", "list"]]
    {
        let (before, after) = (run(0, args), run(1, args));
        assert!(!before.is_empty() && before == after, "{args:?}: {before}, not {after}");
    }
}
