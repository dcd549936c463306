//! `dkc-server join`: a new node joins a cluster. The same command line also starts the node later.
//!
//! ```text
//! no node.toml ──format from the invitation──► not admitted ──ask the cluster──► admitted ──► serve
//! ```
//!
//! `node.toml` has the invitation and the identity of the node before anybody is asked. So a command that was
//! interrupted goes on with the same identity, and the cluster gives the same answer again.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::client::blocking::Connection;
use crate::client::{ClientError, Options};
use crate::cluster::codec::Encode;
use crate::cluster::state::ClusterState;
use crate::runtime::config::{Config, JoinSettings, Listen};
use crate::runtime::data_dir::invitation_file::InvitationFile;
use crate::runtime::data_dir::members::{ClusterMember, JoinRecord, is_loopback, peers_above};
use crate::runtime::data_dir::node::{Node, NodeError, random_id};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::os::sd_notify::ServiceManager;
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::runtime::server::serve_error::ServeError;
use crate::types::cluster::NodeDescription;
use crate::types::ids::{ClusterId, NodeId, NodeNumber};
use crate::types::limits::{CLIENT_SILENCE_MICROS_MAX, PEER_PORTS_ABOVE};
use crate::types::operator::Invitation;

/// First pause before the cluster is asked again. It doubles each time.
const ASK_AGAIN_MICROS_MIN: u64 = 250_000;
/// Longest pause before the cluster is asked again.
const ASK_AGAIN_MICROS_MAX: u64 = 10_000_000;

/// Opens the data directory of a node that joins, or has joined. Formats it if it is new; the second value tells
/// whether it was.
pub(crate) fn open_node(config: &Config, wanted: &JoinSettings) -> Result<(Node, bool), ServeError> {
    let peers = peer_address(wanted, config.peer_listen.as_ref());
    let peers = peers.ok_or_else(|| {
        let at = &wanted.at;
        NodeError::Impossible(format!(
            "--at {at} must be a HOST:PORT, such as db4:7400. If there is no port {PEER_PORTS_ABOVE} above it, set --peers, too"
        ))
    })?;
    match Node::open(&config.data_dir, config.shape) {
        Ok(node) => Ok((update(&node, &config.data_dir, wanted, peers)?, false)),
        Err(NodeError::NoDataDirectory { .. }) => Ok((format(config, wanted, peers)?, true)),
        Err(error) => Err(error.into()),
    }
}

/// Where the other nodes find this one: as it was said, or where it listens, or above its port for clients.
fn peer_address(wanted: &JoinSettings, listen: Option<&Listen>) -> Option<String> {
    let listen = listen.and_then(|listen| match listen {
        Listen::Address(any) if any.ip().is_unspecified() => {
            wanted.at.rsplit_once(':').map(|(host, _)| format!("{host}:{}", any.port()))
        }
        Listen::Address(address) => Some(address.to_string()),
        Listen::Name(name) => Some(name.clone()),
    });
    wanted.peers.clone().or(listen).or_else(|| peers_above(&wanted.at))
}

fn format(config: &Config, wanted: &JoinSettings, peers: String) -> Result<Node, ServeError> {
    let file = InvitationFile::read(&wanted.file).map_err(|error| match error {
        error @ NodeError::Io { .. } => ServeError::NoInvitation(config.data_dir.clone(), error),
        error => error.into(),
    })?;
    if file.is_expired() {
        let path = wanted.file.display();
        let what = format!("the invitation {path} has expired; make another one with `dkc-server invite`");
        return Err(NodeError::Impossible(what).into());
    }
    let shape = config.shape.or_default();
    let (node, clients) = (NodeId(random_id()?), wanted.at.clone());
    let own = ClusterMember { node, stores: shape.stores, clients, peers, met: None };
    let node = file.node(own, shape.segment_bytes)?;
    node.check_shape(&config.data_dir, config.shape)?;
    node.format(&config.data_dir)?;
    Ok(node)
}

/// A formatted node, with the addresses that it is started with now. If it was not admitted yet, a new invitation
/// replaces the old one.
fn update(node: &Node, data_dir: &Path, wanted: &JoinSettings, peers: String) -> Result<Node, NodeError> {
    let (Some(own), Some(record)) = (&node.own, &node.join) else {
        let directory = data_dir.display();
        let what = format!(
            "{directory} belongs to a node that did not join with an invitation. For a new node, choose an empty \
             --data-dir; to start the old one, leave out `join`"
        );
        return Err(NodeError::Impossible(what));
    };
    let own = ClusterMember { clients: wanted.at.clone(), peers, ..own.clone() };
    own.check().map_err(NodeError::Impossible)?;
    let mut record = record.clone();
    if node.awaits_admission()
        && let Ok(file) = InvitationFile::read(&wanted.file)
        && file.record().invitation != record.invitation
    {
        if file.cluster.cluster != node.cluster {
            let (path, directory) = (wanted.file.display(), data_dir.display());
            let what = format!(
                "{path} invites to another cluster than the one that {directory} was formatted for; choose another --data-dir"
            );
            return Err(NodeError::Impossible(what));
        }
        record = file.record();
    }
    let updated = Node { own: Some(own), join: Some(record), ..node.clone() };
    if updated != *node
        && let Err(error) = updated.save(data_dir)
    {
        // It is the same again at the next start.
        tracing::warn!(%error, "cannot save the node's new address to node.toml");
    }
    Ok(updated)
}

/// Asks the cluster to admit this node, until it answers. Returns the nodes of the cluster, or `None` if a signal came
/// first.
///
/// # Errors
/// If the cluster refuses the node, or the answer cannot be saved.
pub(crate) fn await_admission(
    node: &mut Node,
    data_dir: &Path,
    description: &NodeDescription,
    events: &Receiver<ServerEvent>,
    manager: &ServiceManager,
) -> Result<Option<ClusterState>, ServeError> {
    let Some(record) = node.join.clone() else { return Ok(None) };
    if let Some(warning) = loopback_warning(description, &record.contacts) {
        tracing::warn!("{warning}");
    }
    let (mut pause, mut logged) = (ASK_AGAIN_MICROS_MIN, String::new());
    loop {
        let mut problems = Vec::new();
        // It may have the address of a lost node. Its own port is bound already, but nobody answers there yet.
        for contact in record.contacts.iter().filter(|contact| !is_same_address(contact, &description.clients)) {
            match request_admission(node.cluster, contact, &record.invitation(), description) {
                Ok((number, state)) => {
                    if let Err(error) = nodes_file::write(data_dir, &state) {
                        tracing::warn!(path = %error.path.display(), error = %error.error, "cannot save the nodes of the cluster");
                    }
                    node.join = Some(JoinRecord { number: number.0, ..record });
                    node.save(data_dir)?;
                    tracing::info!(node = number.0, "the cluster has admitted this node");
                    return Ok(Some(state));
                }
                Err(Failure::Refused(why)) => return Err(ServeError::NotAdmitted(why)),
                Err(Failure::NoAnswer(why)) => problems.push(why),
            }
        }
        let problems = problems.join("; ");
        if logged != problems {
            tracing::warn!(problems, "no node of the cluster has answered; will ask again until one does");
            logged = problems;
        }
        manager.extend_timeout();
        if let Ok(ServerEvent::Signal(signal)) = events.recv_timeout(Duration::from_micros(pause)) {
            tracing::info!(signal, "stopped before the cluster has admitted this node; the same command goes on");
            return Ok(None);
        }
        pause = (2 * pause).min(ASK_AGAIN_MICROS_MAX);
    }
}

/// A warning if only one side, this node or the cluster, has loopback addresses. That works only on one machine.
fn loopback_warning(own: &NodeDescription, contacts: &[String]) -> Option<&'static str> {
    let is_cluster_local = contacts.iter().all(|contact| is_loopback(contact));
    if is_cluster_local && !is_loopback(&own.clients) {
        return Some(
            "the invitation has only loopback addresses, which do not lead to another machine; restart the inviting server with \
             --listen HOST:PORT and --peer-listen HOST:PORT, and invite again",
        );
    }
    (!is_cluster_local && (is_loopback(&own.clients) || is_loopback(&own.peers)))
        .then_some("this node has a loopback address, at which other machines cannot reach it; correct --at or --peers")
}

/// Why a server has not admitted this node.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// The cluster refuses it.
    Refused(String),
    /// This server does not reply, or cannot know. The text names the server.
    NoAnswer(String),
}

/// Sends the request to join to one server. Returns the number of this node, and the nodes of the cluster.
fn request_admission(
    cluster: ClusterId,
    contact: &str,
    invitation: &Invitation,
    description: &NodeDescription,
) -> Result<(NodeNumber, ClusterState), Failure> {
    let options = Options::new(&[contact.to_owned()])
        .timeout(Duration::from_micros(CLIENT_SILENCE_MICROS_MAX))
        .client_name("dkc-server join")
        .cluster(cluster);
    // A refusal of the connection is not final: the address may belong to another cluster by now.
    let mut connection = Connection::open(&options).map_err(|error| Failure::NoAnswer(error.to_string()))?;
    let (number, state) = connection.join_cluster(invitation, description).map_err(|error| match error {
        ClientError::Refused { code, text } if !code.is_transient() => Failure::Refused(text),
        ClientError::InDoubt { reason, .. } => Failure::NoAnswer(reason),
        error => Failure::NoAnswer(format!("{contact}: {error}")),
    })?;
    let state = ClusterState::decode(&state).ok().filter(|state| state.find(description.node).is_some());
    let missing = || Failure::NoAnswer(format!("{contact}: its reply does not name this node"));
    state.map(|state| (number, state)).ok_or_else(missing)
}

/// Whether two HOST:PORT name the same server.
fn is_same_address(one: &str, other: &str) -> bool {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let resolve = |address: &str| address.to_socket_addrs().into_iter().flatten().collect::<Vec<_>>();
    let has_same_host = || {
        let others = resolve(other);
        resolve(one).iter().any(|address| others.contains(address))
    };
    one == other || (port(one) == port(other) && has_same_host())
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};
    use std::net::TcpListener;
    use std::sync::mpsc;

    use crate::cluster::state::ClusterCommand;
    use crate::runtime::config::Invocation;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::server::join::*;
    use crate::types::cluster::ClusterChange;
    use crate::types::error::ErrorCode;
    use crate::types::limits::REQUEST_BYTES_MAX;
    use crate::wire::client::{Encoder, PROTOCOL_VERSION, Request, Welcome, decode_request};
    use crate::wire::frame::Decoder;

    /// What a server answers: the change that admits the node, or an error.
    type Answer = Result<(), (ErrorCode, &'static str)>;

    /// A server that answers one request to join. Returns its address.
    fn serve(answer: Answer) -> String {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("the node connects");
            let (mut decoder, mut encoder, mut out) = (Decoder::new(REQUEST_BYTES_MAX), Encoder::new(), Vec::new());
            while out.is_empty() {
                let count = stream.read(decoder.space(4096)).expect("the node asks");
                decoder.filled(count);
                while let Some(frame) = decoder.next_frame().expect("frames") {
                    let request = decode_request(frame.kind, frame.payload).expect("valid");
                    let Request::JoinCluster { invitation, description } = request else {
                        let welcome = Welcome { protocol: PROTOCOL_VERSION, ..Welcome::default() };
                        encoder.welcome(&mut out, frame.request_id, &welcome);
                        stream.write_all(&std::mem::take(&mut out)).expect("the node waits");
                        continue;
                    };
                    encoder.map_changed(&mut out);
                    let join = ClusterChange::Join { invitation: invitation.number, replaces: None, description };
                    match answer {
                        Ok(()) => {
                            let mut state = founded();
                            let number = state.apply(&ClusterCommand::Change(join)).expect("possible");
                            encoder.join_cluster_reply(&mut out, frame.request_id, number, &state.encode());
                        }
                        Err((code, text)) => encoder.error(&mut out, frame.request_id, code, text),
                    }
                }
            }
            stream.write_all(&out).expect("the node waits");
        });
        address
    }

    fn founded() -> ClusterState {
        let founder = NodeDescription { node: NodeId(1), stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found(vec![founder], 1)).expect("the first node");
        state
    }

    /// Writes an invitation that names these addresses.
    fn invite(path: &Path, contacts: Vec<String>) {
        let addresses = [("db1:7400".to_owned(), "db1:8400".to_owned())];
        let node = ClusterFile::new(&addresses, 1, 4, 1).expect("possible").node(1, 64 << 20).expect("there");
        let file = InvitationFile::new(&node, contacts, None).expect("random numbers");
        std::fs::write(path, file.to_text()).expect("written");
    }

    fn open(folder: &Path, at: &str) -> Result<(Node, bool), ServeError> {
        let (file, data_dir) = (folder.join("db4.toml"), folder.join("data"));
        let flags = ["dkc-server", "join", &file.display().to_string(), "--at", at, "--stores=2", "--data-dir"];
        let arguments = flags.into_iter().map(str::to_owned).chain([data_dir.display().to_string()]);
        let Ok(Invocation::Serve(config)) = Config::parse(arguments, |_| None) else { panic!("a server") };
        std::fs::create_dir_all(&data_dir).expect("created");
        open_node(&config, config.join.as_ref().expect("it joins"))
    }

    fn admit(
        node: &mut Node,
        folder: &Path,
        events: &Receiver<ServerEvent>,
    ) -> Result<Option<ClusterState>, ServeError> {
        let description = NodeDescription {
            node: node.node,
            incarnation: node.incarnation,
            stores: 2,
            clients: "db4:7400".into(),
            ..NodeDescription::default()
        };
        await_admission(node, &folder.join("data"), &description, events, &ServiceManager::from_process())
    }

    #[test]
    fn a_node_joins_once_and_the_same_command_starts_it_later() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        let (_signals, events) = mpsc::channel();
        let error = open(folder, "db4:7400").expect_err("no invitation").to_string();
        assert!(error.contains("an invitation is needed") && error.contains("dkc-server invite"), "{error}");
        invite(&file, vec![serve(Err((ErrorCode::Unavailable, "no leader"))), serve(Ok(()))]);
        let (formatted, is_new) = open(folder, "db4:7400").expect("formatted");
        assert!(is_new && formatted.awaits_admission());
        // It was interrupted, and goes on with the same identity, at another address.
        let (mut node, is_new) = open(folder, "db5:7400").expect("opened");
        assert!(!is_new && node.node == formatted.node && node.incarnation == formatted.incarnation);
        assert_eq!(node.member().map(|own| &own.peers[..]), Some("db5:8400"));
        let state = admit(&mut node, folder, &events).expect("admitted").expect("no signal");
        assert_eq!(state.find(node.node).map(|(number, _)| number), Some(NodeNumber(2)));
        assert_eq!(nodes_file::read(&folder.join("data")), Ok(state));
        // From now on it needs no invitation.
        std::fs::remove_file(file).expect("removed");
        assert_eq!(open(folder, "db5:7400").expect("opened"), (node.clone(), false));
        assert!(!node.awaits_admission());
    }

    #[test]
    fn a_node_with_the_address_of_a_lost_one_does_not_ask_itself() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        let own = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let address = own.local_addr().expect("bound");
        invite(&file, vec![address.to_string(), format!("localhost:{}", address.port()), serve(Ok(()))]);
        let (mut node, _) = open(folder, "db4:7400").expect("formatted");
        let description = NodeDescription {
            node: node.node,
            incarnation: node.incarnation,
            stores: 2,
            clients: address.to_string(),
            ..NodeDescription::default()
        };
        let ((_signals, events), manager) = (mpsc::channel(), ServiceManager::from_process());
        await_admission(&mut node, &folder.join("data"), &description, &events, &manager).expect("admitted");
        own.set_nonblocking(true).expect("a socket");
        assert_eq!(own.accept().expect_err("nobody has connected").kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn other_nodes_are_told_where_this_one_listens() {
        let mut wanted = JoinSettings { file: "db4.toml".into(), at: "db4:7400".into(), peers: None };
        let told = |wanted: &JoinSettings, listen: Option<&str>| {
            peer_address(wanted, listen.map(|listen| Listen::Address(listen.parse().expect("an address"))).as_ref())
                .expect("there is one")
        };
        assert_eq!(told(&wanted, None), "db4:8400");
        assert_eq!(told(&wanted, Some("0.0.0.0:9000")), "db4:9000");
        assert_eq!(told(&wanted, Some("10.0.0.4:9000")), "10.0.0.4:9000");
        wanted.peers = Some("inside:9000".into());
        assert_eq!(told(&wanted, Some("10.0.0.4:9000")), "inside:9000");
    }

    #[test]
    fn loopback_addresses_on_one_side_are_a_warning() {
        let warning = |own: &str, contact: &str| {
            let own = NodeDescription { clients: own.into(), peers: own.into(), ..NodeDescription::default() };
            loopback_warning(&own, &[contact.into()]).unwrap_or_default()
        };
        assert!(warning("db2:7400", "127.0.0.1:7400").starts_with("the invitation"));
        assert!(warning("localhost:7400", "db1:7400").starts_with("this node"));
        assert_eq!([warning("db2:7400", "db1:7400"), warning("127.0.0.1:7500", "127.0.0.1:7400")], ["", ""]);
    }

    #[test]
    fn a_refusal_is_final_until_there_is_another_invitation_and_silence_is_not() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        let (signals, events) = mpsc::channel();
        invite(&file, vec![serve(Err((ErrorCode::Refused, "the invitation was used already, by node 3")))]);
        let (mut node, _) = open(folder, "db4:7400").expect("formatted");
        let error = admit(&mut node, folder, &events).expect_err("refused").to_string();
        assert!(error.contains("does not admit this node: the invitation was used already"), "{error}");
        invite(&file, Vec::new());
        let error = open(folder, "db4:7400").expect_err("of another cluster").to_string();
        assert!(error.contains("another cluster"), "{error}");
        // Nobody answers, until the operator gives up.
        signals.send(ServerEvent::Signal(15)).expect("it listens");
        node.join.as_mut().expect("it joins").contacts.clear();
        assert_eq!(admit(&mut node, folder, &events).expect("no error"), None);
        assert!(open(folder, "db4").is_err(), "no address");
    }
}
