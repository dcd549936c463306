//! Redis clients on a real server: pipelines, rate limiters, and connections that end early.

use dkc::types::ids::ShardId;

use crate::harness::redis_client::{RedisClient, array, repeated};
use crate::harness::server::{Server, await_that};

#[test]
fn a_pipeline_of_rate_limits_takes_few_log_entries() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--shards", "4"]);
    let entries = || -> u64 {
        let shards = server.connect().status().expect("it answers").stores.into_iter().flat_map(|store| store.shards);
        shards.filter(|shard| shard.shard != ShardId::META).map(|shard| shard.applied_index.0).sum()
    };
    let script = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 600) end return n";
    let scripts = (0..100).map(|number| array(["EVAL", script, "1", &format!("s{}", number % 50)])).collect();
    let mut client = RedisClient::connect(&server.address);
    assert_eq!(client.ask("SET ready 1 EX 600"), "+OK");
    for commands in [repeated("INCRBY k# 1, EXPIRE k# 600", 200), repeated("INCRBY k 1, EXPIRE k 600", 200), scripts] {
        let before = entries();
        let replies = client.pipeline(&commands);
        assert!(replies.iter().all(|reply| reply.starts_with(':')), "{replies:?}");
        assert!(entries() - before < 20, "{} entries", entries() - before);
    }
    assert!(client.ask("INFO keyspace").contains("keys=152,expires=152,"));
}

#[test]
fn the_commands_of_a_client_that_writes_and_closes_are_all_applied() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--stores", "2"]);
    // Each reply reaches a closed socket. The second pipeline is more than a batch.
    for (commands, count, key) in [("INCR a\nGET a\nZINCRBY s 1 m\n", 40, "a"), ("PING\nINCR b\nGET x\n", 3_000, "b")] {
        RedisClient::connect(&server.address).send(commands.repeat(count));
        await_that("all are applied", || server.connect().get(&[key]) == Ok(vec![Some(count as i64)]));
    }
}

#[test]
fn a_pause_within_a_command_ends_with_an_error_that_names_the_setting() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &["--frame-timeout", "200ms"]);
    // The second command is oversized, so the server keeps none of its bytes.
    for (key, unfinished) in [("a", "$1"), ("b", "$2000000\r\nkkk")] {
        let mut client = RedisClient::connect(&server.address);
        client.send(format!("INCR {key}\r\nGET {key}\r\n*2\r\n$4\r\nINCR\r\n{unfinished}"));
        let replies: Vec<String> = std::iter::from_fn(|| client.reply()).collect();
        let [first, second, error] = &replies[..] else { panic!("{replies:?}") };
        assert!(first == ":1" && second == "$1 1" && error.contains("--frame-timeout"), "{replies:?}");
    }
}
