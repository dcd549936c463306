//! `dkc-server rebuild --stores N` on three secure nodes, which the script of the manual has deployed with one store each.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;

use dkc::client::blocking::{Client, Connection};
use dkc::client::{Credentials, EventBatch, EventOptions};
use dkc::node_file::checksum::with_checksum;
use dkc::runtime::data_dir::node::Node;
use dkc::types::cluster::{NodeState, NodeStatus};
use dkc::types::prng::Prng;

use crate::harness::hosts::{HOSTS, Hosts, script_after};
use crate::harness::operator::{copy_directory, failure, files, killed_at_rename, options};
use crate::harness::process::has_failed;
use crate::harness::server::{Server, await_that, bare_command, command, stdout};

/// The cluster replaces a node after `dead-after`, if that is less than 10 seconds.
fn deployed(stores_max: u16, settings: &str) -> Hosts {
    let mut hosts = Hosts::new(stores_max, settings);
    // One store each, the default of `new-cluster`, is what users change with this command.
    let script = hosts.deployment_with(1).replace("rm -f cluster.toml", "");
    stdout(&hosts.run(&format!("{script}\ndkc cluster set --dead-after 5s")));
    hosts
}

fn credentials(hosts: &Hosts) -> Credentials {
    Credentials::read(hosts.path("admin.pem")).unwrap()
}

fn admin(hosts: &Hosts) -> Client {
    Client::with_options(&options(&credentials(hosts)))
}

fn rebuild(hosts: &Hosts, host: usize, flags: &str) -> Command {
    hosts.command(host, &["rebuild"].into_iter().chain(flags.split(' ')).collect::<Vec<_>>())
}

fn present_nodes(hosts: &Hosts) -> Vec<NodeStatus> {
    let nodes = admin(hosts).cluster_status().unwrap().nodes;
    nodes.into_iter().filter(|node| node.state != NodeState::Removed).collect()
}

/// Waits until the old node is removed, and each of these stores of a host has a replica of a counting shard.
fn await_replicas(hosts: &Hosts, host: usize, stores: usize) {
    // Each further replica has the whole timeout.
    let mut client = admin(hosts);
    let mut lacking = || client.cluster_status().unwrap().shards_lacking_copies;
    while let before @ 1.. = lacking() {
        await_that("a shard is re-replicated", || lacking() < before);
    }
    await_that("the old files are deleted", || !hosts.data_dir(HOSTS[host]).join("replaced").exists());
    let endpoints = vec![hosts.clients(host).address.to_string()];
    let mut node = Connection::open(&options(&credentials(hosts).with_endpoints(endpoints))).unwrap();
    await_that("each store has a replica", || {
        let status = node.status().unwrap();
        assert_eq!(status.stores.len(), stores);
        status.stores.iter().all(|store| store.shards.iter().any(|shard| shard.shard.0 > 0))
    });
}

/// A client that increments keys of all shards, and checks each count. It has the credentials of the first day.
struct Ledger {
    running: Arc<()>,
    thread: JoinHandle<Vec<(String, i64)>>,
}

impl Ledger {
    fn start(hosts: &Hosts) -> Ledger {
        let (running, mut client) = (Arc::new(()), admin(hosts));
        let is_running = Arc::downgrade(&running);
        let thread = std::thread::spawn(move || {
            let mut counts: Vec<_> = (0..100).map(|key| (format!("ledger-{key}"), 0)).collect();
            while is_running.strong_count() > 0 {
                for (key, count) in &mut counts {
                    *count += 1;
                    assert_eq!(client.increment(&*key, 1), Ok(*count), "{key}");
                }
            }
            counts
        });
        Ledger { running, thread }
    }

    fn finish(self, hosts: &Hosts) {
        drop(self.running);
        let mut client = admin(hosts);
        for (key, count) in self.thread.join().expect("no call fails, and each counts once") {
            assert_eq!(client.increment(&key, 0), Ok(count), "{key}");
        }
    }
}

#[test]
fn a_node_gets_more_stores_in_place_unless_its_successor_would_be_stranded() {
    let mut hosts = deployed(2, "");
    let ledger = Ledger::start(&hosts);
    let data_dir = hosts.data_dir("db3");
    let run = |command: &mut Command| command.output().unwrap();

    // These work while the node runs.
    assert!(stdout(&run(&mut rebuild(&hosts, 2, "--stores 1"))).contains("nothing was rebuilt"));
    // It also needs a split, but that would not help on this machine.
    let inner = rebuild(&hosts, 2, "--stores 13");
    for (command, why) in [
        (&mut rebuild(&hosts, 2, "--stores 13"), "`dkc cluster set --min-shards 24`"),
        (rebuild(&hosts, 2, "--stores 2").env("DKC_STORES", "1"), "DKC_STORES=1 in the environment would keep"),
        (&mut rebuild(&hosts, 2, "--stores 2 --wal-segment 64MiB"), "does not match"),
        (&mut rebuild(&hosts, 2, "--stores 2 --memory-max 1024GiB"), "the kernel may kill"),
        (&mut crate::harness::server::restricted("few-files", &inner), "ulimit -n"),
        (&mut rebuild(&hosts, 2, "--stores 2"), "have passed"),
    ] {
        let refusal = failure(&run(command));
        assert!(refusal.contains(why), "{refusal}");
    }

    hosts.stop(2);
    let taken = TcpListener::bind(hosts.clients(2).of_store(1)).unwrap();
    let refusal = failure(&run(&mut rebuild(&hosts, 2, "--stores 2")));
    assert!(refusal.contains(&taken.local_addr().unwrap().port().to_string()), "{refusal}");
    assert!(!data_dir.join("rebuild.toml").exists() && present_nodes(&hosts).len() == 3, "nothing was begun");

    // A start would continue an interrupted attempt unchecked, so a refusal gives it up.
    let file = data_dir.join("rebuild.toml");
    let interrupted = "format = 2\nnext_step = 'request_admission'\ngiven_up = false\nold_node = 1\nsuccessor = 2\n\
                       proof = '1'\ninvitation = '1'\nnumber = 0\nstores = 2\nchanged_unix_seconds = 0\n";
    fs::write(&file, with_checksum(interrupted)).unwrap();
    failure(&run(rebuild(&hosts, 2, "--stores 2").env("DKC_STORES", "1")));
    assert!(fs::read_to_string(&file).unwrap().contains("given_up = true"));
    fs::remove_file(file).unwrap();
    drop(taken);

    // The node is admitted with two stores, and cannot save that. So a retry with another number gets two, too.
    fs::create_dir(data_dir.join("cluster-state.toml.tmp")).unwrap();
    assert!(failure(&run(&mut rebuild(&hosts, 2, "--stores 2"))).contains("cluster-state.toml"));
    fs::remove_dir(data_dir.join("cluster-state.toml.tmp")).unwrap();
    let retried = run(&mut rebuild(&hosts, 2, "--stores 32"));
    assert!(
        stdout(&retried).contains("It has 2 stores") && String::from_utf8_lossy(&retried.stderr).contains("For 32")
    );
    assert!(stdout(&run(&mut rebuild(&hosts, 2, "--stores 2"))).contains("is now node 4"), "it has not served yet");

    hosts.start(2);
    await_replicas(&hosts, 2, 2);
    assert!(stdout(&run(&mut rebuild(&hosts, 2, "--stores 2"))).contains("nothing was rebuilt"));
    stdout(&hosts.run("dkc-server format --node 3 --data-dir db3/data --ignore-formatted"));
    ledger.finish(&hosts);
}

#[test]
fn the_event_ids_of_one_key_must_fit_into_one_store_and_its_part_of_a_quota() {
    let mut hosts = deployed(1, "memory_max = '64MiB'");
    let mut client = admin(&hosts);
    for batch in 0..60 {
        let mut events = EventBatch::new(EventOptions::default()).unwrap();
        (0..1_000).for_each(|id| events.push(b"total", 1, format!("{batch}-{id}").as_bytes()).unwrap());
        client.increment_events(events).unwrap();
    }
    let check = |hosts: &Hosts, flags, expected| {
        let said = failure(&rebuild(hosts, 2, flags).output().unwrap());
        assert!(said.contains(expected), "{flags}: {said}");
    };

    // The ids take about 2.3 MiB.
    check(&hosts, "--stores 12 --memory-max 16MiB", "the event ids of one key");
    check(&hosts, "--stores 4 --memory-max 16MiB", "have passed");
    stdout(&hosts.run("dkc cluster set --memory-quota =10%; until dkc status | grep -q quota; do sleep 1; done"));
    check(&hosts, "--stores 4", "Raise the quota");
    check(&hosts, "--stores 2", "have passed");
    check(&hosts, "--stores 2 --memory-max 32MiB", "shrink from 64 to 32 MiB");
}

#[test]
fn a_single_server_is_told_how_to_get_more_stores() {
    let folder = tempfile::tempdir().unwrap();
    let _server = Server::await_ready(&mut command(folder.path()));
    let said =
        failure(&bare_command().args(["rebuild", "--stores=3", "--data-dir"]).arg(folder.path()).output().unwrap());
    assert!(said.contains("join --stores") && !said.contains("salvage"), "{said}");
}

#[test]
#[ignore = "takes about two minutes"]
fn the_loop_of_the_manual_goes_to_four_stores_and_back_to_two_at_full_size() {
    let mut hosts = deployed(4, "");
    let ledger = Ledger::start(&hosts);
    let script =
        script_after(include_str!("../../../docs/operating/change-stores.md"), "# Change the number of stores");
    for (stores, last_node) in [(4, 6), (2, 9), (2, 9)] {
        stdout(&hosts.run(&script.replace("--stores 8", &format!("--stores {stores}"))));
        (0..HOSTS.len()).for_each(|host| await_replicas(&hosts, host, stores));
        let numbers: Vec<u32> = present_nodes(&hosts).iter().map(|node| node.number.0).collect();
        assert_eq!(numbers, [last_node - 2, last_node - 1, last_node]);
    }
    ledger.finish(&hosts);
}

#[test]
#[ignore = "takes minutes, and needs strace"]
fn a_half_full_node_gets_32_stores_after_the_named_split_and_a_kill_at_each_step_at_full_size() {
    const MEMORY_BYTES: u64 = 512 << 20;
    let mut hosts = deployed(32, &format!("memory_max = {MEMORY_BYTES}"));
    stdout(&hosts.run("dkc cluster set --memory-quota '*=80%'"));
    let (mut client, mut random, mut batches) = (admin(&hosts), Prng::new(1), 0);
    let batch = |random: &mut Prng| -> Vec<(Vec<u8>, i64)> {
        (0..500).map(|_| ((0..100).flat_map(|_| random.bits().to_le_bytes()).collect(), 1)).collect()
    };
    while client.cluster_status().unwrap().nodes[0].memory_bytes < MEMORY_BYTES / 2 {
        client.increment_many(&batch(&mut random)).unwrap();
        batches += 1;
    }

    let refusal = failure(&rebuild(&hosts, 2, "--stores 32").output().unwrap());
    let split = refusal.split('`').nth(1).expect(&refusal);
    assert_eq!(split, "dkc cluster set --min-shards 48");
    stdout(&hosts.run(split));
    await_that("the shards are split", || client.cluster_status().unwrap().splits == 36);

    // The first attempt saves the successor's identity, so each attempt below is the same request.
    let ledger = Ledger::start(&hosts);
    hosts.stop(2);
    let (data_dir, before) = (hosts.data_dir("db3"), hosts.path("before"));
    let command = || rebuild(&hosts, 2, "--stores 32");
    let is_killed_at = |nth| has_failed(&killed_at_rename(&command(), nth).output().expect("strace runs"));
    assert!(is_killed_at(2));
    copy_directory(&data_dir, &before);
    let outcome = || (files(&data_dir), Node::read_identity(&data_dir).unwrap());
    stdout(&command().output().unwrap());
    let expected = outcome();
    assert_eq!(expected.1.shape.stores, 32);
    let is_killed_afresh = |nth: &usize| {
        copy_directory(&before, &data_dir);
        is_killed_at(*nth)
    };
    let steps = (1..).take_while(is_killed_afresh).inspect(|nth| {
        stdout(&command().output().unwrap());
        assert_eq!(outcome(), expected, "killed at step {nth}");
    });
    assert!(steps.count() >= 10);
    // In the middle of the move; a start continues, too.
    assert!(is_killed_afresh(&6));
    ledger.finish(&hosts);

    // The shards have no majority without a second node.
    hosts.stop(1);
    assert!(failure(&rebuild(&hosts, 1, "--stores 32 --timeout 8s").output().unwrap()).contains("No file was moved"));
    hosts.start(1);

    hosts.start(2);
    await_replicas(&hosts, 2, 32);
    hosts.stop(0);
    let mut random = Prng::new(1);
    for _ in 0..batches {
        assert_eq!(client.increment_many(&batch(&mut random)).unwrap().values, [2; 500]);
    }
    assert_eq!(client.increment("a new key", 1), Ok(1));
}
