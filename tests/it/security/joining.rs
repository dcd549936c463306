//! A node joins a secure cluster, and gets the secret only with its admission.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Command;

use dkc::runtime::data_dir::node::Node;
use dkc::sessions::secrets::Secrets;

use crate::harness::cluster::Cluster;
use crate::harness::operator::{SECURE, failure, files, killed_at_rename};
use crate::harness::process::Process;
use crate::harness::server::{Server, faketime, shift_clock, stdout};

/// The user `nobody`.
const OWNER: u32 = 65_534;

/// The command with which a machine joins. Machines from 1 on are new.
pub(super) fn join(cluster: &mut Cluster, machine: usize, invitation: &Path, flags: &[&str]) -> Command {
    let [clients, peers] = cluster.addresses(machine);
    let mut command = cluster.subcommand(machine, &["join", "--stores=2", "--at", &clients, "--peers", &peers]);
    command.arg(invitation).args(flags).args(["--", "--wal-segment=16MiB", "--admin-listen=127.0.0.1:0"]).args(SECURE);
    command
}

pub(super) fn secrets(cluster: &Cluster, machine: usize) -> Option<Secrets> {
    Node::read_identity(&cluster.data_dir(machine)).unwrap().secrets
}

fn nodes(cluster: &Cluster) -> usize {
    cluster.admin().cluster_status().unwrap().nodes.len()
}

#[test]
fn an_invitation_gives_the_secret_to_one_node() {
    let mut cluster = Cluster::with_admin(1, SECURE);
    let [first, second] = ["first.toml", "second.toml"].map(|name| cluster.save(name, &cluster.run(0, &["invite"])));
    let data_dir = cluster.data_dir(1);
    fs::create_dir(&data_dir).unwrap();
    let has_other_owner = chown(&data_dir, Some(OWNER), Some(OWNER)).is_ok();
    if !has_other_owner {
        dkc_testkit::skip("cannot give the data directory to another user; this part needs root");
    }
    stdout(&join(&mut cluster, 1, &first, &["--format-only"]).output().unwrap());
    assert_eq!((secrets(&cluster, 1), nodes(&cluster)), (None, 1));

    // The node is admitted, and cannot save that. It continues with another invitation.
    fs::create_dir(data_dir.join("node.toml.tmp")).unwrap();
    assert!(failure(&cluster.command(1).output().unwrap()).contains("node.toml.tmp"));
    assert_eq!((secrets(&cluster, 1), nodes(&cluster)), (None, 2));
    fs::remove_dir(data_dir.join("node.toml.tmp")).unwrap();
    fs::remove_file(data_dir.join("cluster-state.toml")).unwrap();
    let mut joined = Server::await_ready(&mut join(&mut cluster, 1, &second, &[]));
    assert_eq!((secrets(&cluster, 1), nodes(&cluster)), (secrets(&cluster, 0), 2));
    assert!(!fs::read_to_string(data_dir.join("node.toml")).unwrap().contains("proof"));

    for (machine, used) in [(2, &first), (3, &second)] {
        assert!(failure(&join(&mut cluster, machine, used, &[]).output().unwrap()).contains("was used already"));
        assert_eq!(secrets(&cluster, machine), None);
    }

    stdout(&cluster.dkc(&["node", "decommission", "2"]));
    assert!(joined.wait().success());
    assert!(
        failure(&join(&mut cluster, 1, &second, &["--format-only"]).output().unwrap())
            .contains("was permanently removed")
    );
    let secret = format!("{:032x}", u128::from_be_bytes(secrets(&cluster, 0).unwrap().signing().0));
    for path in files(&data_dir) {
        assert!(!has_other_owner || path.metadata().unwrap().uid() == OWNER, "{}", path.display());
        let is_text = path.to_string_lossy().contains(".toml");
        assert!(!is_text || !fs::read_to_string(&path).unwrap().contains(&secret), "{}", path.display());
    }
}

#[test]
fn the_error_for_an_expired_or_a_long_invitation_names_the_clocks() {
    let library = match faketime() {
        Ok(library) => library,
        Err(advice) => return dkc_testkit::skip(advice),
    };
    let days_ahead = |days: i32, mut command: Command| {
        shift_clock(&mut command, library, f64::from(days * 86_400));
        command
    };
    // `Process` removes the shared memory that libfaketime leaves behind.
    let refusal = |mut command: Command| {
        let (mut process, _) = Process::spawn(&mut command);
        assert_eq!(process.wait().code(), Some(1), "{}", process.log());
        process.log()
    };
    let mut cluster = Cluster::with_admin(1, SECURE);
    let old = cluster.save("old.toml", &days_ahead(-2, cluster.subcommand(0, &["invite"])).output().unwrap());
    let new = cluster.save("new.toml", &cluster.run(0, &["invite"]));

    // The node cannot tell an old invitation from a clock that is ahead. It refuses both before it formats anything.
    for (days, invitation) in [(0, &old), (2, &new)] {
        let error = refusal(days_ahead(days, join(&mut cluster, 1, invitation, &[])));
        assert!(error.contains("has expired") && error.contains("check the clocks of this machine"), "{error}");
        assert!(!cluster.data_dir(1).join("node.toml").exists());
    }

    // If the node's clock is behind, the cluster refuses the old invitation.
    let error = refusal(days_ahead(-2, join(&mut cluster, 1, &old, &[])));
    assert!(error.contains("has expired") && error.contains("check the clock of the inviting node"), "{error}");
    assert_eq!((secrets(&cluster, 1), nodes(&cluster)), (None, 1));

    // The cluster also refuses an invitation from a clock that is ahead.
    let long = cluster.save("long.toml", &days_ahead(365, cluster.subcommand(0, &["invite"])).output().unwrap());
    let error = refusal(join(&mut cluster, 1, &long, &[]));
    assert!(error.contains("ahead of the cluster's") && error.contains("the clock of the inviting node"), "{error}");
    assert_eq!((secrets(&cluster, 1), nodes(&cluster)), (None, 1));

    // With the right clock, the new invitation is still valid.
    let _joined = Server::await_ready(&mut join(&mut cluster, 1, &new, &[]));
    assert_eq!(nodes(&cluster), 2);
}

#[test]
#[ignore = "needs strace"]
fn a_join_that_is_killed_at_each_step_adds_one_node_at_full_size() {
    let mut cluster = Cluster::with_admin(1, SECURE);
    let mut joined = Vec::new();
    // Two copies of the node file when it is formatted, the cluster state, and two copies each when the node is admitted
    // and when its log exists.
    for step in 1..=7 {
        let invitation = cluster.save("invitation.toml", &cluster.run(0, &["invite"]));
        let mut command = join(&mut cluster, step, &invitation, &[]);
        assert!(Server::await_ready_or_end(&mut killed_at_rename(&command, step)).is_err(), "step {step}");
        joined.push(Server::await_ready(&mut command));
        assert_eq!((secrets(&cluster, step), nodes(&cluster)), (secrets(&cluster, 0), 1 + step), "step {step}");
    }
}
