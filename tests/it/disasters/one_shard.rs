//! A namespace in one shard: a large one moves and is restored, and one that has no more room is spread.

use std::path::Path;

use dkc::client::blocking::Client;
use dkc::client::{BoundedCount, EventBatch, EventOptions, Namespace};
use dkc::types::cluster::ClusterChange;
use dkc::types::ids::NodeNumber;
use dkc_testkit::size;

use super::backups::{connect, run};
use super::salvage::salvaged;
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{
    Server, TEST_TIMEOUT, assert_refused, await_that, bare_command, run_dkc, stdout, variable,
};

const BATCH_EVENTS: usize = 4_000;

fn member(number: u64) -> String {
    format!("player:{number}")
}

/// Delivers one event for each member, whose count becomes its number. Returns how many events were new.
fn deliver(client: &mut Client, name: &str, members: u64) -> u64 {
    let scope = client.namespace(name).unwrap().scope();
    client.select(scope);
    let mut new = 0;
    for first in (0..members).step_by(BATCH_EVENTS) {
        let (numbers, mut batch) =
            ((first..members).take(BATCH_EVENTS), EventBatch::new(EventOptions::default()).unwrap());
        numbers
            .clone()
            .for_each(|number| batch.push(member(number).as_bytes(), number as i64, &number.to_le_bytes()).unwrap());
        for (outcome, number) in client.increment_events(batch).unwrap().into_iter().zip(numbers) {
            let outcome = outcome.unwrap();
            assert_eq!(outcome.count, BoundedCount::Applied(number as i64));
            new += u64::from(outcome.is_new);
        }
    }
    new
}

fn assert_ranks(client: &mut Client, members: u64) {
    for number in [0, members / 3, members - 1] {
        assert_eq!(client.rank(member(number)).unwrap().map(|rank| rank.position), Some(members - number));
        let page = client.range(members - 1 - number, 1).unwrap();
        assert_eq!((page.rows, page.total), (vec![(member(number).into_bytes(), number as i64)], members));
    }
}

/// The memory of a server's shards that have keys.
fn shard_bytes(server: &Server) -> Vec<u64> {
    let shards = server.connect().status().unwrap().stores.into_iter().flat_map(|store| store.shards);
    shards.filter(|shard| shard.keys > 0).map(|shard| shard.memory_bytes).collect()
}

fn start(folder: &Path) -> Server {
    Server::start(folder, &["--shards=4", "--memory-max=8GiB"])
}

/// The variable `DKC_KEYS` sets the number of members.
#[test]
fn a_large_set_moves_and_is_restored_in_either_layout_with_every_id() {
    let members = variable("DKC_KEYS", size(40_000, 20_000_000));
    let patience = TEST_TIMEOUT * (1 + members as u32 / 2_000_000);
    let setup = Setup {
        nodes: 1,
        copies: 1,
        shards: 2,
        checkpoints: true,
        default_sizes: true,
        flags: &["--memory-max=8GiB"],
        ..Setup::default()
    };
    let mut cluster = Cluster::start(setup);
    let [file, saved] = ["backup", "saved"].map(|name| cluster.path(name));
    let mut client = cluster.client(patience);
    client.create_namespace(Namespace { name: "board".into(), is_one_shard: true, ..Namespace::default() }).unwrap();
    assert_eq!(deliver(&mut client, "board", members), members);
    assert_ranks(&mut client, members);
    cluster.split_into(4);

    let new = cluster.join(0, None);
    client.change_cluster(cluster.operator_key(), ClusterChange::Decommission(NodeNumber(1))).unwrap();
    await_that("the old node has left", || cluster.has_left(0));
    let server = cluster.node(new).unwrap();
    let mut client = Client::connect(std::slice::from_ref(&server.address), patience).unwrap();
    assert_eq!((deliver(&mut client, "board", members), shard_bytes(server).len()), (0, 1));
    assert_ranks(&mut client, members);
    run(server, &format!("backup {}", file.display()));
    cluster.kill(new);
    salvaged(&cluster.data_dir(new), &saved);

    let [spread, one_shard, _] = [(&file, true), (&file, false), (&saved, false)].map(|(file, is_spread)| {
        let folder = tempfile::tempdir().unwrap();
        let target = start(folder.path());
        if is_spread {
            run(&target, "namespace create board");
        }
        run(&target, &format!("restore {}", file.display()));
        assert_eq!(run(&target, "namespace list"), if is_spread { "board\n" } else { "board\tin one shard\n" });
        let (bytes, mut client) = (shard_bytes(&target), connect(&target));
        assert_eq!((deliver(&mut client, "board", members), bytes.len()), (0, if is_spread { 4 } else { 1 }));
        assert_ranks(&mut client, members);
        bytes.iter().sum::<u64>() as f64 / members as f64
    });
    println!("bytes per member with its id: {one_shard:.1} in one shard, {spread:.1} spread");
    assert!(one_shard <= 1.1 * spread);
}

/// Adds members of a kilobyte from this number on, until one is refused. Returns its number and the error.
fn fill(server: &Server, first: u64) -> (u64, String) {
    let mut redis = RedisClient::connect(&server.address);
    let replies = (first..first + 20_000).map(|number| (number, redis.ask(&format!("ZINCRBY board 1 {number:01000}"))));
    replies.into_iter().find(|(_, reply)| reply.starts_with('-')).expect("the memory is limited")
}

/// Four stores share a limit of 8 MiB, which is that of the server or of a quota.
fn follow_the_way_out(memory: &str, quota: Option<&str>) {
    let folder = tempfile::tempdir().unwrap();
    let (data, file) = (folder.path().join("data"), folder.path().join("backup"));
    let server = Server::start(&data, &["--stores=4", "--shards=4", "--compress-keys=false", memory]);
    run(&server, "namespace create board --one-shard");
    run(&server, "-n board incr ann 5 --id paid");
    if let Some(quota) = quota {
        let key = folder.path().join("key");
        let printed = bare_command().arg("operator-key").arg("--data-dir").arg(&data).output().unwrap();
        std::fs::write(&key, stdout(&printed)).unwrap();
        run(&server, &format!("cluster set --memory-quota {quota} --operator-key {}", key.display()));
    }

    let way_out = "run `dkc backup`, drop it, create it without --one-shard, and run `dkc restore`";
    let (members, error) = fill(&server, 0);
    assert!(error.starts_with("-OOM ") && error.contains("lives in one shard") && error.contains(way_out), "{error}");
    assert_refused(&run_dkc(&server, &["-n", "board", "--timeout", "1", "incr", &"new".repeat(300)]), way_out);
    await_that("the store explains it", || {
        let warnings = server.connect().status().unwrap().stores.into_iter().flat_map(|store| store.warnings);
        let texts = String::from_iter(warnings.map(|warning| warning.text));
        assert!(!texts.contains("add a node"), "{texts}");
        texts.contains("\"board\"") && texts.contains(way_out)
    });

    let file = file.display();
    for line in [
        &format!("backup {file}"),
        "namespace drop board",
        "namespace create board",
        &format!("restore {file} -n board"),
    ] {
        run(&server, line);
    }
    assert_eq!(stdout(&run_dkc(&server, &["-n", "board", "incr", "ann", "5", "--id", "paid"])), "5\n");
    assert_eq!(RedisClient::connect(&server.address).ask("ZCARD board"), format!(":{}", members + 1));
    let (more, error) = fill(&server, members);
    assert!(more > 2 * members && !error.contains("one shard"), "{members}, then {more}: {error}");
}

#[test]
fn a_set_that_fills_its_store_is_spread_as_the_error_says() {
    follow_the_way_out("--memory-max=8MiB", None);
}

#[test]
fn a_set_that_fills_its_share_of_a_quota_is_spread_as_the_error_says() {
    follow_the_way_out("--memory-max=256MiB", Some("board=8MiB"));
}

/// The ids of deleted keys have only their hashes, and deadlines have their own kind of block.
#[test]
fn backups_and_exports_keep_the_layout_with_periods_deadlines_and_the_ids_of_deleted_keys() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let source = start(&folder.path().join("source"));
    for line in [
        "namespace create board --one-shard",
        "namespace create monthly --one-shard --every month",
        "-n monthly incr ann 3",
        "-n board incr bob 4 --ttl 1h",
    ] {
        run(&source, line);
    }
    run(&source, &format!("export --all {}", path("export")));
    run(&source, "-n board incr gone --id 1");
    run(&source, "-n board delete gone");
    run(&source, &format!("backup {}", path("backup")));

    for (command, name) in [("restore", "backup"), ("import --all", "export")] {
        for is_spread in [false, true] {
            let target = start(&folder.path().join(format!("{name}-{is_spread}")));
            if is_spread {
                run(&target, "namespace create board");
            }
            run(&target, &format!("{command} {}", path(name)));
            let list = run(&target, "namespace list");
            assert_eq!(list.matches("\tin one shard").count(), if is_spread { 1 } else { 2 }, "{list}");
            assert_eq!(run(&target, "-n board list"), run(&source, "-n board list"));
            assert_eq!(run(&target, "-n monthly top --periods 2"), run(&source, "-n monthly top --periods 2"));
            assert!(RedisClient::connect(&target.address).ask("ZSCORE board bob").ends_with('4'));
            assert_eq!(run(&target, "-n board incr gone --id 1"), if command == "restore" { "0\n" } else { "1\n" });
        }
    }
}
