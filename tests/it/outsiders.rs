//! Unmodified Redis clients. `cargo xtask outsiders` installs them and runs this (the variable `DKC_OUTSIDERS` names
//! the folder where they are).

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dkc::types::prng::Prng;

use super::cluster::{Cluster, Setup};
use super::server::{Server, TEST_TIMEOUT, stdout, variable};

const README: &str = include_str!("../../README.md");
/// What the programs that count print: the first increment, one by 4, the count, the last of 1,000 more, and the number
/// of deleted keys.
const COUNTED: &str = "1 5 5 1005 1\n";
const KEYS: i64 = 100;

fn folder() -> PathBuf {
    std::env::var_os("DKC_OUTSIDERS").expect("DKC_OUTSIDERS names a folder").into()
}

fn python() -> Command {
    Command::new(folder().join("python/bin/python"))
}

fn run(command: &mut Command) -> String {
    stdout(&command.current_dir(folder()).stderr(Stdio::inherit()).output().expect("it is installed"))
}

fn port(server: &Server) -> &str {
    server.address.rsplit_once(':').expect("host and port").1
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn each_client_counts_with_ten_lines() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let port = port(&server);
    let script = |program: &str, script: &str| run(Command::new(program).args([script, port]));
    assert_eq!(run(python().args(["count.py", port])), COUNTED);
    assert_eq!(script("node", "count_ioredis.mjs"), COUNTED);
    assert_eq!(script("node", "count_node_redis.mjs"), COUNTED);
    assert_eq!(run(Command::new(folder().join("count")).arg(port)), COUNTED);
    let cli = |words: &[&str]| run(Command::new("redis-cli").args(["-p", port]).args(words));
    assert_eq!(cli(&["incr", "hello"]), "1\n");
    assert_eq!(cli(&["-3", "incrby", "hello", "4"]), "5\n");
    for (options, clients) in [(&[][..], 1), (&["-3"], 2), (&["-P", "16"], 3)] {
        let test = ["-p", port, "-t", "ping,incr,get", "-n", "20000", "--csv"];
        print!("{}", run(Command::new("redis-benchmark").args(test).args(options)));
        assert_eq!(cli(&["get", "counter:__rand_int__"]), format!("{}\n", clients * 20_000));
    }
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn redis_py_counts_what_it_should_and_nothing_else() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let expected = "a transaction raises ResponseError\n\
                    another database raises ResponseError\n\
                    the last of a million is 1000000\n\
                    counted: [None, None, '1000000']\n";
    assert_eq!(run(python().args(["refusals.py", port(&server)])), expected);
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn redis_cli_counts_nothing_in_another_database() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &[]);
    let port = port(&server);
    // redis-cli goes on after its SELECT was refused. Its exit code depends on its version.
    let other = Command::new("redis-cli").args(["-p", port, "-n", "1", "incr", "x"]).output().expect("it is installed");
    assert!(String::from_utf8_lossy(&[&other.stdout[..], &other.stderr].concat()).contains("ERR"), "{other:?}");
    assert_eq!(server.connect().get(&["x"]), Ok(vec![None]), "another database counts nothing");
}

/// Random commands about sorted sets, which `redis-server` and this server have to answer alike.
#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn sorted_sets_are_those_of_redis() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let socket = data.path().join("redis.sock");
    let mut redis = Command::new("redis-server");
    redis.args(["--port", "0", "--save", "", "--dir"]).arg(data.path()).arg("--unixsocket").arg(&socket);
    let mut redis = redis.stdout(Stdio::null()).spawn().expect("it is installed");
    let since = Instant::now();
    while UnixStream::connect(&socket).is_err() {
        assert!(since.elapsed() < TEST_TIMEOUT, "redis-server does not start");
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut prng = Prng::new(7);
    let mut command = || {
        let (set, member) = (prng.below(4), prng.below(60));
        let (start, stop) = (prng.below(80) as i64 - 40, prng.below(80) as i64 - 40);
        match prng.below(10) {
            0..=4 => format!("ZINCRBY set{set} {} m{member}\n", prng.below(7) as i64 - 2),
            5 => format!("ZSCORE set{set} m{member}\nZMSCORE set{set} m1 m{member}\n"),
            6 => format!("ZREM set{set} m{member} m{start}\nZCARD set{set}\n"),
            7 => format!("ZRANGE set{set} {start} {stop} REV\n"),
            _ => format!("ZREVRANGE set{set} {start} {stop} WITHSCORES\n"),
        }
    };
    let script = data.path().join("commands");
    std::fs::write(&script, (0..5_000).map(|_| command()).collect::<String>()).expect("written");
    for version in ["-2", "-3"] {
        let ask = |options: &[&OsStr]| {
            let commands = File::open(&script).expect("it is there");
            run(Command::new("redis-cli").args([version, "--no-raw"]).args(options).stdin(commands))
        };
        let expected = ask(&["-s".as_ref(), socket.as_ref()]);
        let answered = ask(&["-p".as_ref(), port(&server).as_ref()]);
        let differs = expected.lines().zip(answered.lines()).position(|(one, other)| one != other);
        assert!(expected.len() > 10_000 && differs.is_none() && expected == answered, "line {differs:?} differs");
    }
    redis.kill().expect("it runs");
    redis.wait().expect("it was started here");
}

/// The lines of Python in the README.
#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn the_readme_is_right_about_python() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &[]);
    server.connect().increment(&[("apples", 3)]).expect("counted");
    let blocks = README.split("```python\n").skip(1).map(|block| block.split("```").next().expect("a block ends"));
    let script: String = blocks.map(|block| block.replace("7400", port(&server))).collect();
    assert_eq!(run(python().args(["-c", &format!("{script}\nprint(count('a'), count('a', 2))")])), "b'5'\n1 3\n");
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask outsiders"]
fn numbered_increments_are_exact_while_leaders_are_killed() {
    let increments = variable("DKC_INCREMENTS", 10_000);
    let mut cluster = Cluster::start(Setup { shards: 6, checkpoints: true, ..Setup::default() });
    let mut command = python();
    command.args(["kills.py", &cluster.endpoints().join(","), &increments.to_string()]);
    let counting = std::thread::spawn(move || run(&mut command));
    let kills = cluster.kill_leaders_until(|| counting.is_finished());
    let acknowledged: i64 = counting.join().expect("it ends").trim().parse().expect("a number");
    let count = |name: &str| -> Vec<i64> {
        let keys: Vec<String> = (0..KEYS).map(|key| format!("{name}-{key}")).collect();
        cluster.client(TEST_TIMEOUT).get(&keys).expect("read").into_iter().map(Option::unwrap_or_default).collect()
    };
    let (numbered, plain): (i64, i64) = (count("numbered").iter().sum(), count("plain").iter().sum());
    println!(
        "{kills} kills: {numbered} numbered increments; {acknowledged} plain ones were acknowledged, {plain} counted"
    );
    assert_eq!(numbered, increments as i64, "each exactly once");
    assert!(plain >= acknowledged);
}
