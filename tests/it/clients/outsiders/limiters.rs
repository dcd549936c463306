//! Unmodified rate limiters. The programs in `tests/outsiders/limiters.*` print a line for each library.

use std::process::Command;

use super::{port, python, run};
use crate::harness::cluster::{Cluster, Setup};
use crate::harness::server::{Server, variable};

/// Each limiter gets 10 attempts with a limit of 3 in a long window. With a limit of 3 a second, it gets attempts until one is
/// refused, and one more after 3 seconds.
const LIMITED: &str = "passed 3 of 10, and a short limit has ended";

fn check(mut program: Command, source: &str, libraries: &[&str]) {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let expected: String = libraries.iter().map(|library| format!("{library}: {LIMITED}\n")).collect();
    assert_eq!(run(program.args([source, port(&server)])), expected);
}

#[test]
#[ignore = "it needs rate limiters: cargo xtask long outsiders::"]
fn limiters_of_python_limit() {
    let libraries = [
        "limits",
        "Flask-Limiter",
        "slowapi",
        "fastapi-limiter",
        "throttled-py",
        "python-redis-rate-limit",
        "django-ratelimit on RedisCache",
        "django-ratelimit on django-redis",
        "redis-py with MULTI",
        "redis-py with INCREX",
    ];
    check(python(), "limiters.py", &libraries);
}

#[test]
#[ignore = "it needs rate limiters: cargo xtask long outsiders::"]
fn limiters_of_node_limit() {
    let libraries = [
        "rate-limiter-flexible on ioredis",
        "rate-limiter-flexible on node-redis",
        "express-rate-limit",
        "@fastify/rate-limit",
        "ioredis with a pipeline",
    ];
    check(Command::new("node"), "limiters.mjs", &libraries);
}

#[test]
#[ignore = "it needs rate limiters: cargo xtask long outsiders::"]
fn limiters_of_ruby_and_php_limit() {
    check(
        Command::new("ruby"),
        "limiters.rb",
        &["Rails cache", "rack-attack on the Rails cache", "rack-attack on redis-rb"],
    );
    check(Command::new("php"), "limiters.php", &["Laravel", "phpredis"]);
}

/// If its script is refused, django-redis reads and sets the count, and loses increments without an error.
#[test]
#[ignore = "it needs rate limiters: cargo xtask long outsiders::"]
fn django_redis_counts_every_increment_of_eight_threads() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    assert_eq!(run(python().args(["django_counts.py", port(&server)])), "400\n");
}

/// Each program uses up the limit of one key after another, through all nodes. A window lasts longer than the test.
#[test]
#[ignore = "it needs rate limiters: cargo xtask long outsiders::"]
fn no_window_passes_more_than_its_limit_while_leaders_are_killed() {
    const LIMIT: u64 = 20;
    let seconds = variable("DKC_SECONDS", 30).to_string();
    let mut cluster = Cluster::start(Setup { shards: 6, checkpoints: true, ..Setup::default() });
    let arguments = [cluster.endpoints().join(","), LIMIT.to_string(), seconds];
    let programs =
        [(python(), "limiter_kills.py"), (Command::new("node"), "limiter_kills.mjs")].map(|(mut program, source)| {
            program.arg(source).args(&arguments);
            std::thread::spawn(move || (source, run(&mut program)))
        });
    let kills = cluster.kill_leaders_until(|| programs.iter().all(|program| program.is_finished()));
    for (source, output) in programs.map(|program| program.join().expect("it ends")) {
        let passed: Vec<u64> = output.split_whitespace().map(|count| count.parse().expect("a number")).collect();
        let exact = passed.iter().filter(|count| **count == LIMIT).count();
        println!(
            "{kills} kills: {source} has used up {} windows, and {exact} have passed exactly the limit",
            passed.len()
        );
        // An attempt without a reply may have counted, and a library may repeat it.
        assert!(
            passed.iter().all(|count| *count <= LIMIT) && passed.iter().any(|count| *count > 0),
            "{source}: {passed:?}"
        );
    }
}
