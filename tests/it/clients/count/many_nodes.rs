//! A local cluster of 100 processes counts a real text, and a node is killed meanwhile. The variable `DKC_LOCAL_NODES`
//! sets another number.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::{TEXT, expected, top_csv, words};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, dkc, run_dkc, stdout, variable};

/// So many nodes starve each other of CPU time while they start. The warning of a sick node outlasts its fault this long.
const SICK_MARK: Duration = Duration::from_mins(2);
/// Each `dkc status` connects to all nodes.
const STATUS_PAUSE: Duration = Duration::from_secs(1);

/// Waits until all nodes are reachable, and none has a warning.
fn await_health(cluster: &Server) {
    let since = Instant::now();
    loop {
        let status = run_dkc(cluster, &["status"]);
        if status.status.success() {
            return;
        }
        assert!(since.elapsed() < SICK_MARK + TEST_TIMEOUT, "the cluster is not healthy: {status:?}");
        std::thread::sleep(STATUS_PAUSE);
    }
}

#[test]
#[ignore = "it starts 100 processes, with 5 GiB of log files"]
fn a_hundred_nodes_count_a_real_text_despite_a_killed_node_at_full_size() {
    // The text is counted once for each node.
    let (nodes, folder) = (variable("DKC_LOCAL_NODES", 100) as usize, tempfile::tempdir().unwrap());
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(TEXT)).unwrap() + "\n";
    // Each node has one store, because the logs of 200 stores would need 10 GiB.
    let mut local = bare_command();
    local.args(["local", "--listen", "127.0.0.1:0", "--nodes", &nodes.to_string(), "--data-dir"]).arg(folder.path());
    let mut cluster = Server::await_ready(&mut local);
    cluster.process.killed_nodes.push(2);
    await_health(&cluster);

    let mut count = Command::new(dkc());
    count.args(["--endpoints", &cluster.address, "--timeout", &TEST_TIMEOUT.as_secs().to_string(), "count", "--words"]);
    let mut count = count.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = count.stdin.take().expect("it is piped");
    for repeat in 0..nodes {
        input.write_all(text.as_bytes()).expect("dkc reads on");
        if repeat == nodes / 2 {
            await_that("counting has begun", || !top_csv(&cluster, 1).is_empty());
            // The second node has a replica of the meta shard, too.
            let pid = std::fs::read_to_string(folder.path().join("node-2/LOCK")).unwrap().trim().parse().ok();
            kill_process(pid.and_then(Pid::from_raw).expect("the lock has its holder's id"), Signal::KILL).unwrap();
        }
    }
    drop(input);
    stdout(&count.wait_with_output().unwrap());

    let expected = expected(words(&text.repeat(nodes)));
    assert_eq!(top_csv(&cluster, 10_000), expected, "every word, to the last tie");
    await_health(&cluster);
    let (distinct, total) = (expected.len(), expected.iter().map(|(_, count)| count).sum::<i64>());
    println!("{total} words, {distinct} distinct, all exact\n{}", stdout(&run_dkc(&cluster, &["node", "list"])));
    println!("{}", String::from_utf8_lossy(&run_dkc(&cluster, &["status"]).stdout));
    assert!(cluster.terminate().success());
}
