//! The cluster's secret is rotated while applications count. Afterwards a copy of an old data directory is of no use.

use std::io::{Read, Write};
use std::net::TcpStream;

use dkc::client::blocking::Connection;
use dkc::client::{ClientError, Credentials};
use dkc::runtime::data_dir::node::Node;
use dkc::sessions::join::identity_of;
use dkc::tls::{NodeTls, TlsError};
use dkc::types::cluster::{NodeDescription, NodeState};
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::DEAD_AFTER_MICROS_MIN;
use dkc::types::operator::{Invitation, InvitationPurpose, JoinProof};
use dkc::wire::calls::admission::Admit;

use super::joining::{join, secrets};
use crate::harness::applications::Applications;
use crate::harness::cluster::Cluster;
use crate::harness::operator::{SECURE, copy_directory, failure, options};
use crate::harness::server::{Server, TEST_TIMEOUT, await_that, bare_command, stdout};

const NODES: usize = 3;
/// The number under which the copy of the first node's directory is kept.
const OLD_COPY: usize = 9;

/// Restarts a node with one step of the rotation.
fn step(cluster: &mut Cluster, node: usize, name: &str) {
    cluster.terminate(node);
    let mut command = cluster.subcommand(node, &["secret", name]);
    stdout(&command.args((name != "prune").then(|| cluster.path("new.secret"))).output().unwrap());
    cluster.start_node(node);
}

/// Whether the peer port of a node refuses the certificate that the secret of `other` makes.
fn refuses_link(cluster: &mut Cluster, node: usize, other: &Node) -> bool {
    let present = Node::read_identity(&cluster.data_dir(node)).unwrap().secrets.unwrap().signing().0;
    let tls = NodeTls::new(other.cluster, &other.secrets().unwrap().signing().0, &[present], &[]).unwrap();
    let (mut stream, mut wire) = (TcpStream::connect(&cluster.addresses(node)[1]).unwrap(), Vec::new());
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut tunnel = tls.peer_connector().connect(&mut wire).unwrap();
    // A node that accepts the certificate closes the connection, too, because this is no frame.
    tunnel.seal(&[0xff; 64], &mut wire).unwrap();
    loop {
        let _ = stream.write_all(&std::mem::take(&mut wire));
        let mut received = [0; 4_096];
        let Ok(count @ 1..) = stream.read(&mut received) else { return false };
        if let Err(error) = tunnel.open(&received[..count], &mut Vec::new(), &mut wire) {
            return error == TlsError::CertificateRefused;
        }
    }
}

/// Requests admission with an invitation that the secret of `inviting` makes.
fn admit(credentials: &Credentials, inviting: &Node, purpose: InvitationPurpose) -> Result<(), ClientError> {
    let (proof, (node, incarnation)) = (JoinProof(1), identity_of(JoinProof(1)));
    let mac = inviting.secrets().unwrap().signing().admission_code(1, None, purpose);
    let description = NodeDescription { node, incarnation, stores: 1, ..NodeDescription::default() };
    let request = Admit { invitation: Invitation { number: 1, replaces: None, mac }, purpose, proof, description };
    let anonymous = Credentials::new(&credentials.ca).with_endpoints(credentials.endpoints.clone());
    Connection::open(&options(&anonymous))?.admit(request).map(drop)
}

/// Gives the applications the CA certificates that the nodes have now, and restarts the Redis client.
/// Returns the number of certificates.
fn update_ca(cluster: &Cluster, applications: &mut Applications) -> usize {
    cluster.edit_credentials("web.pem", |web| web.ca = stdout(&cluster.run(0, &["ca"])));
    applications.redis.restart();
    cluster.credentials("web.pem").ca.matches("BEGIN CERTIFICATE").count()
}

/// The steps of docs/operating/rotate-secret.md.
#[test]
fn the_secret_is_rotated_while_applications_count() {
    let mut cluster = Cluster::with_admin(NODES, SECURE);
    let mut applications = cluster.start_applications();
    // This client's token changes too.
    let mut operator = cluster.admin();
    assert_eq!(operator.increment("operator", 1), Ok(1));
    cluster.save("new.secret", &bare_command().args(["secret", "new"]).output().unwrap());
    cluster.terminate(0);
    copy_directory(&cluster.data_dir(0), &cluster.data_dir(OLD_COPY));
    cluster.start_node(0);
    let old = Node::read_identity(&cluster.data_dir(OLD_COPY)).unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let join = InvitationPurpose::Join { expires: UnixSeconds(now + dkc::types::limits::INVITATION_SECONDS) };
    let is_refused =
        |result: Result<(), ClientError>| matches!(result, Err(ClientError::Refused { code: ErrorCode::Refused, .. }));

    step(&mut cluster, 0, "add");
    let status = cluster.dkc(&["status"]);
    assert!(
        status.status.code() == Some(1) && String::from_utf8_lossy(&status.stdout).contains("ROTATION"),
        "{status:?}"
    );
    assert!(failure(&cluster.run(0, &["invite"])).contains("being rotated"));
    assert!(is_refused(admit(&cluster.credentials("web.pem"), &old, join)) && !refuses_link(&mut cluster, 0, &old));

    let roll = |cluster: &mut Cluster, applications: &Applications, name, first| {
        for node in first..NODES {
            step(cluster, node, name);
            applications.await_counts();
        }
    };
    roll(&mut cluster, &applications, "add", 1);
    assert_eq!(update_ca(&cluster, &mut applications), 2);
    roll(&mut cluster, &applications, "use", 0);
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    roll(&mut cluster, &applications, "prune", 0);
    assert_eq!(update_ca(&cluster, &mut applications), 1);

    await_that("the rotation is finished", || cluster.dkc(&["status"]).status.success());
    assert_eq!(operator.increment("operator", 1), Ok(2));
    applications.finish(&mut operator);
    cluster.save("admin.pem", &cluster.run(0, &["credentials"]));
    let new = cluster.credentials("admin.pem");
    cluster.save("old.pem", &cluster.run(OLD_COPY, &["credentials"]));
    let mut stolen = cluster.credentials("old.pem");
    stolen.ca.clone_from(&new.ca);
    let login = Connection::open(&options(&stolen)).map(drop);
    assert!(matches!(login, Err(ClientError::Refused { code: ErrorCode::Unauthenticated, .. })), "{login:?}");
    assert!(is_refused(admit(&new, &old, join)) && is_refused(admit(&new, &old, InvitationPurpose::Rebuild)));
    assert!((0..NODES).all(|node| refuses_link(&mut cluster, node, &old)));
}

/// The first two nodes have done these numbers of steps when the third is lost. The first node invites its successor.
fn replace_a_lost_node(done: [usize; 2]) {
    let mut cluster = Cluster::with_admin(NODES, SECURE);
    let new = cluster.save("new.secret", &bare_command().args(["secret", "new"]).output().unwrap());
    let new = new.to_str().unwrap();
    assert_eq!(cluster.admin().increment("key", 1), Ok(1));
    stdout(&cluster.dkc(&["cluster", "set", "--dead-after=5s"]));
    for (number, name) in ["add", "use", "prune"].into_iter().enumerate() {
        (0..NODES).filter(|node| number < done[node % 2]).for_each(|node| step(&mut cluster, node, name));
    }
    // Only a node with both secrets prints both CA certificates.
    let with_both = done.iter().position(|steps| (1..=2).contains(steps)).unwrap();
    cluster.save("admin.pem", &cluster.run(with_both, &["credentials"]));
    cluster.kill(2);
    let mut admin = cluster.admin();
    await_that("the loss is noticed", || {
        admin.cluster_status().is_ok_and(|status| status.nodes[2].silent_micros > DEAD_AFTER_MICROS_MIN)
    });

    let invitation = cluster.save("new.toml", &cluster.run(0, &["invite", "--replaces=3", "--secret", new]));
    stdout(&join(&mut cluster, NODES, &invitation, &["--secret", new, "--format-only"]).output().unwrap());
    std::fs::remove_file(new).unwrap();
    let _successor = Server::await_ready(&mut join(&mut cluster, NODES, &invitation, &["--secret", new]));
    assert_eq!(secrets(&cluster, NODES), secrets(&cluster, 0));
    await_that("the node is replaced", || {
        admin.cluster_status().is_ok_and(|status| status.nodes[2].state == NodeState::Removed)
    });
    // The rotation can go on: the successor and the second node are a majority.
    cluster.terminate(0);
    assert_eq!(admin.increment("key", 1), Ok(2));
}

#[test]
fn a_lost_node_is_replaced_at_every_step_of_a_rotation() {
    std::thread::scope(|scope| {
        for done in [[0, 1], [1, 0], [1, 2], [2, 1], [2, 3], [3, 2]] {
            let thread = std::thread::Builder::new().name(format!("after {done:?} steps"));
            thread.spawn_scoped(scope, move || replace_a_lost_node(done)).unwrap();
        }
    });
}
