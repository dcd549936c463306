//! Unmodified Redis clients. `cargo xtask long outsiders::` installs them and runs this (the variable `DKC_OUTSIDERS`
//! names the folder where they are).

mod compared;
mod generator;
mod limiters;
mod secure;

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::proxy::LinkFault;
use crate::harness::server::{Server, TEST_TIMEOUT, stdout, variable};

const REDIS_GUIDE: &str = include_str!("../../../docs/redis.md");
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
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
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
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
fn redis_py_counts_what_it_should_and_nothing_else() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &["--stores", "2"]);
    let expected = "a transaction on two keys raises ResponseError\n\
                    another database raises ResponseError\n\
                    an oversized command gets [1, 'ResponseError', 1]\n\
                    the last of a million is 1000000\n\
                    counted: [None, None, '1000000']\n";
    assert_eq!(run(python().args(["refusals.py", port(&server)])), expected);
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
fn redis_cli_counts_nothing_in_another_database() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &[]);
    let port = port(&server);
    // redis-cli goes on after its SELECT was refused. Its exit code depends on its version.
    let other = Command::new("redis-cli").args(["-p", port, "-n", "1", "incr", "x"]).output().expect("it is installed");
    assert!(String::from_utf8_lossy(&[&other.stdout[..], &other.stderr].concat()).contains("ERR"), "{other:?}");
    assert_eq!(server.connect().get(&["x"]), Ok(vec![None]), "another database counts nothing");
}

/// The blocks of Python in a page that import redis-py.
fn python_in(page: &str) -> String {
    let blocks = page.split("```python\n").skip(1).map(|block| block.split("```").next().expect("a block ends"));
    let imports_redis = |line: &str| line.starts_with("import ") && line.contains("redis");
    blocks.filter(|block| block.lines().any(imports_redis)).collect()
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
fn the_manual_is_right_about_python() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path(), &[]);
    server.connect().increment(&[("visits", 3)]).expect("counted");
    let script = python_in(REDIS_GUIDE).replace("7400", port(&server));
    assert_eq!(run(python().args(["-c", &format!("{script}\nprint(count('a'), count('a', 2))")])), "b'5'\n1 3\n");
}

#[test]
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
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

#[test]
#[ignore = "it needs Redis clients: cargo xtask long outsiders::"]
fn a_client_with_a_list_of_nodes_leaves_one_that_is_cut_off() {
    let cluster = Cluster::start(Setup { proxied: true, ..Setup::default() });
    let nodes =
        format!("[(host, int(port)) for host, port in (node.split(':') for node in {:?})]", cluster.endpoints());
    let (_, section) = REDIS_GUIDE.split_once("## Exactly once").expect("the section of the recipe");
    let recipe = python_in(section).replace(r#"[("localhost", 7400)]"#, &nodes);
    assert!(!recipe.contains("localhost"), "the recipe has the nodes of this test");
    let script = recipe + "import sys\nfor line in sys.stdin: print(count(line.strip()), flush=True)";
    let start = || {
        let mut command = python();
        command.args(["-c", &script]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it is installed");
        let counts = BufReader::new(child.stdout.take().expect("piped")).lines();
        (child, counts)
    };
    let mut counted = 0;
    let mut count = |(child, counts): &mut (std::process::Child, std::io::Lines<_>)| {
        writeln!(child.stdin.as_ref().expect("piped"), "a").expect("it reads");
        counted += 1;
        assert_eq!(counts.next().expect("it runs").expect("text"), counted.to_string());
    };
    let mut early = start();
    count(&mut early);
    cluster.isolate(0, LinkFault::Stalled);
    count(&mut early);
    let mut late = start();
    count(&mut late);
    count(&mut early);
    assert!([early, late].iter_mut().all(|(child, _)| child.wait().expect("it ends with its input").success()));
}
