//! `dkc-server join`: a new node joins a cluster. The same command line also starts the node later.
//!
//! ```text
//! no node.toml ──format from the invitation──► not admitted ──request admission──► admitted ──► serve
//! ```
//!
//! `node.toml` has the invitation and the identity of the node before the first request. So a command that was
//! interrupted continues with the same identity, and the cluster gives the same reply again. The node's number and the
//! cluster's secret are saved in one replacement of that file.

use std::path::Path;

use super::descriptors::ClusterShape;
use super::first_start;
use super::join_request::{Applicant, JoinReply, Pause};
use super::startup_message::show_stores;
use crate::cluster::state::ClusterState;
use crate::node_file::members::{ClusterMember, JoinRecord, is_loopback, peers_above};
use crate::runtime::config::{Config, JoinSettings, Listen, resolve};
use crate::runtime::data_dir::invitation_file::InvitationFile;
use crate::runtime::data_dir::node::{Node, NodeError, OpenedNode, random_proof};
use crate::runtime::data_dir::{nodes_file, secret_file};
use crate::runtime::server::serve_error::ServeError;
use crate::types::cluster::NodeDescription;
use crate::types::ids::{NodeId, UnixSeconds};
use crate::types::limits::PEER_PORTS_ABOVE;
use crate::types::operator::{InvitationPurpose, JoinProof};
use crate::wire::calls::admission::Admit;

/// Opens the data directory of a node that joins, or has joined. Formats it if it is new.
pub(crate) fn open_node(config: &Config, wanted: &JoinSettings) -> Result<OpenedNode, ServeError> {
    let peers = peer_address(wanted, config.peer_listen.as_ref());
    let peers = peers.ok_or_else(|| {
        let at = &wanted.at;
        NodeError::Impossible(format!(
            "--at {at} must be a HOST:PORT, such as db4:7400. If there is no port {PEER_PORTS_ABOVE} above it, set \
             --peers, too"
        ))
    })?;
    let opened = match Node::open(&config.data_dir, config.shape) {
        Ok(node) => {
            // Other nodes that know the IP address may be unable to resolve the name of `--peer-listen`.
            let is_named = wanted.peers.is_none() && matches!(config.peer_listen, Some(Listen::Name(_)));
            let is_same = |saved: &String| is_named && resolve(&peers).is_ok_and(|new| saved.parse() == Ok(new));
            let kept = node.member().map(|own| own.peers.clone()).filter(is_same);
            let node = update(&node, &config.data_dir, wanted, kept.unwrap_or(peers))?;
            OpenedNode { node, is_new: false }
        }
        Err(NodeError::NoDataDirectory { .. }) => OpenedNode { node: format(config, wanted, peers)?, is_new: true },
        Err(error) => return Err(error.into()),
    };

    // The next startup may have another command line. A user who restarts the node with `join` needs no warning.
    if (opened.is_new || wanted.format_only) && !config.unsaved.is_empty() {
        tracing::warn!(
            "the data directory does not keep these settings, so the node needs them at every startup: {}",
            config.unsaved.join(", ")
        );
    }
    Ok(opened)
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

/// Refuses an invitation that has expired by this machine's clock.
///
/// The cluster cannot check the expiry of an invitation that was made during a rotation. For others, this check gives
/// the error before the directory is formatted, and also if no contact replies.
fn check_expiry(file: &InvitationFile, path: &Path) -> Result<(), NodeError> {
    if !file.is_expired() {
        return Ok(());
    }
    Err(NodeError::Impossible(format!(
        "the invitation {} has expired; make another one with `dkc-server invite`. If the invitation is new, check the \
         clocks of this machine and of the inviting node",
        path.display()
    )))
}

fn format(config: &Config, wanted: &JoinSettings, peers: String) -> Result<Node, ServeError> {
    let file = InvitationFile::read(&wanted.file).map_err(|error| match error {
        error @ NodeError::Io { .. } => ServeError::NoInvitation(config.data_dir.clone(), error),
        error => error.into(),
    })?;
    check_expiry(&file, &wanted.file)?;
    // A node with more stores than its peers would split the cluster's shards for ever, and lead most of them.
    let shape = config.shape.or_stores(config.new_shape().stores.min(file.stores()));
    let own = ClusterMember { node: NodeId(0), stores: shape.stores, clients: wanted.at.clone(), peers, met: None };
    let new = wanted.secret.as_deref().map(secret_file::read).transpose()?;
    let node = file.node(random_proof()?, own, shape.segment_bytes, new.as_ref())?;
    node.check_shape(&config.data_dir, config.shape)?;
    // The cluster may know the number of stores from the first request on, so it cannot be corrected later.
    let cluster = ClusterShape::of(&node, &ClusterState::default());
    first_start::check(&config.data_dir, &cluster, shape.log_bytes_min())?;
    node.format(&config.data_dir)?;
    if let Some(warning) = large_shards_warning(&node, file.stores()) {
        tracing::warn!("{warning}");
    }
    if let Some(warning) = fewer_stores_warning(shape.stores, file.stores(), config.reason_for_stores()) {
        tracing::warn!("{warning}");
    }
    Ok(node)
}

/// A warning for a node that gets fewer stores than the inviting one by default, for this reason.
fn fewer_stores_warning(stores: u16, inviter_stores: u16, reason: Option<&str>) -> Option<String> {
    let reason = reason?;
    (stores < inviter_stores).then(|| {
        format!(
            "this node gets {} although the inviting node has {inviter_stores}, because {reason}. To override that, \
             pass --stores {inviter_stores} to `join` with an empty directory. If the node has already joined, stop it \
             and run `dkc-server rebuild --stores {inviter_stores}`; see docs/operating/change-stores.md",
            show_stores(stores)
        )
    })
}

/// A warning for a successor whose stores may be too small for the shards. An invitation does not tell the splits, so
/// only the founding shards count.
fn large_shards_warning(node: &Node, inviter_stores: u16) -> Option<String> {
    let stores = node.shape.stores;
    let nodes = node.nodes.len().max(1);
    let replicas = node.shape.shards as usize * usize::from(node.copies).min(nodes) / nodes;
    let is_successor = node.join.as_ref().is_some_and(|join| join.replaces != 0);
    (is_successor && stores > inviter_stores && replicas < usize::from(stores)).then(|| {
        format!(
            "this replacement node has {stores} stores, but holds only {replicas} shards unless they were split; `dkc \
             node list` shows the replicas of the node that it replaces. Each store gets 1/{stores} of the memory and \
             of a quota, and no shard splits while a replica is missing, so the shards may never fit. If this node was \
             only formatted, empty its directory, join with --stores {inviter_stores}, and run `dkc-server rebuild \
             --stores {stores}` later. Otherwise check that `dkc node list` shows progress"
        )
    })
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

    let file = node.awaits_admission().then(|| InvitationFile::read(&wanted.file).ok()).flatten();
    let Some(file) = file.filter(|file| file.number() != record.invitation) else {
        let updated = Node { own: Some(own), ..node.clone() };
        if updated != *node
            && let Err(error) = updated.save(data_dir)
        {
            // The same command line gives the same address at the next start.
            tracing::warn!(%error, "cannot save the node's new address to node.toml");
        }
        return Ok(updated);
    };

    if file.cluster() != node.cluster {
        let path = wanted.file.display();
        let directory = data_dir.display();
        let what = format!(
            "{path} invites to another cluster than the one that {directory} was formatted for; choose another \
             --data-dir"
        );
        return Err(NodeError::Impossible(what));
    }
    check_expiry(&file, &wanted.file)?;

    // The first request may have been applied, so the node keeps its identity if it can prove it.
    let proof = record.pending.as_ref().map_or_else(random_proof, |pending| Ok(JoinProof(pending.proof)))?;
    let new = wanted.secret.as_deref().map(secret_file::read).transpose()?;
    let invited = file.node(proof, own, node.shape.segment_bytes, new.as_ref())?;
    invited.save(data_dir)?;
    Ok(invited)
}

/// Requests the admission of this node, until the cluster replies. Returns the cluster state, or `None` if `pause` has
/// ended the wait.
///
/// # Errors
/// If the cluster refuses the node, or the reply cannot be saved.
pub(super) fn await_admission(
    node: &mut Node,
    data_dir: &Path,
    description: &NodeDescription,
    pause: Pause<'_>,
) -> Result<Option<ClusterState>, ServeError> {
    let Some(record) = node.join.clone() else { return Ok(None) };
    if let Some(warning) = loopback_warning(description, &record.contacts) {
        tracing::warn!("{warning}");
    }

    let Some(pending) = &record.pending else {
        let why = "its invitation is from a version before 0.1.0; make another one with `dkc-server invite`, and run \
                   `dkc-server join` with it";
        return Err(ServeError::NotAdmitted(why.into()));
    };
    let mut invitation = record.invitation();
    let (ca, purpose) = match &node.secrets {
        // It was invited during a rotation. As in a rebuild, it proves that it has a secret, and gets none.
        Some(secrets) => {
            let purpose = InvitationPurpose::Rebuild;
            invitation.mac = secrets.signing().admission_code(invitation.number, invitation.replaces, purpose);
            (node.ca_pem()?, purpose)
        }
        None => (pending.ca.clone(), InvitationPurpose::Join { expires: UnixSeconds(pending.expires_unix_seconds) }),
    };

    let request = Admit { invitation, purpose, proof: JoinProof(pending.proof), description: description.clone() };
    let applicant = Applicant { cluster: node.cluster, contacts: &record.contacts, ca, request };
    let admission = applicant.await_admission(None, pause).map_err(|why| ServeError::NotAdmitted(why.to_string()))?;
    let Some(JoinReply { number, state, secrets, .. }) = admission else { return Ok(None) };

    let secrets = secrets.or_else(|| node.secrets.clone());
    node.secrets = Some(secrets.ok_or_else(|| ServeError::NotAdmitted("its reply has no secret".into()))?);
    node.join = Some(JoinRecord { number: number.0, pending: None, ..record });
    // The upgrade may have been finalized since the invitation was made.
    node.level = node.level.max(state.level());
    if let Err(error) = nodes_file::write(data_dir, &state) {
        tracing::warn!(path = %error.path.display(), error = %error.error, "cannot save the nodes of the cluster");
    }
    node.save(data_dir)?;
    tracing::info!(node = number.0, "the cluster has admitted this node");
    Ok(Some(state))
}

/// A warning if only one side, this node or the cluster, has loopback addresses. That works only on one machine.
fn loopback_warning(own: &NodeDescription, contacts: &[String]) -> Option<&'static str> {
    let is_cluster_local = contacts.iter().all(|contact| is_loopback(contact));
    if is_cluster_local && !is_loopback(&own.clients) {
        return Some(
            "the invitation has only loopback addresses, which do not lead to another machine; restart the inviting \
             server with --listen HOST:PORT and --peer-listen HOST:PORT, and invite again",
        );
    }
    (!is_cluster_local && (is_loopback(&own.clients) || is_loopback(&own.peers)))
        .then_some("this node has a loopback address, at which other machines cannot reach it; correct --at or --peers")
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};
    use std::net::TcpListener;
    use std::sync::LazyLock;

    use crate::cluster::codec::Encode;
    use crate::cluster::state::ClusterCommand;
    use crate::node_file::checksum::{strip_checksum, with_checksum};
    use crate::runtime::config::Invocation;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::server::join::*;
    use crate::tls::NodeTls;
    use crate::types::cluster::ClusterChange;
    use crate::types::error::ErrorCode;
    use crate::types::ids::NodeNumber;
    use crate::types::limits::REQUEST_BYTES_MAX;
    use crate::types::operator::Invitation;
    use crate::wire::calls::admission::{Admitted, GrantedSecrets};
    use crate::wire::calls::{AnyControl, Payload};
    use crate::wire::client::{Encoder, PROTOCOL_VERSION, Request as Received, Welcome, decode_request};
    use crate::wire::frame::Decoder;

    /// What a server answers: the change that admits the node, or an error.
    type Answer = Result<(), (ErrorCode, &'static str)>;

    /// The node that invites. Each test process has one cluster.
    static FOUNDER: LazyLock<Node> = LazyLock::new(founder);

    fn founder() -> Node {
        let addresses = [("db1:7400".to_owned(), "db1:8400".to_owned())];
        ClusterFile::new(&addresses, 1, 4, 1).expect("possible").node(1, 64 << 20).expect("there")
    }

    /// A server that answers one request to join. Returns its address.
    fn serve(answer: Answer) -> String {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let secret = FOUNDER.secrets().expect("a founder").signing().0;
        let tls = NodeTls::new(FOUNDER.cluster, &secret, &[], &[]).expect("a certificate");
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("the node connects");
            let mut tunnel = tls.client_acceptor().accept().expect("it accepts");
            let (mut decoder, mut encoder, mut wire) = (Decoder::new(REQUEST_BYTES_MAX), Encoder::new(), [0; 4096]);
            while let Ok(count @ 1..) = stream.read(&mut wire) {
                let (mut plaintext, mut out, mut sealed) = Default::default();
                tunnel.open(&wire[..count], &mut plaintext, &mut sealed).expect("TLS");
                decoder.space(plaintext.len())[..plaintext.len()].copy_from_slice(&plaintext);
                decoder.filled(plaintext.len());
                while let Some(frame) = decoder.next_frame().expect("frames") {
                    let id = frame.request_id;
                    match (decode_request(frame.kind, frame.payload).expect("valid"), answer) {
                        (Received::Call(AnyControl::Admit(call)), Ok(())) => {
                            let (invitation, description) = (call.invitation.number, call.description);
                            let join = ClusterChange::Join { invitation, replaces: None, description };
                            let mut state = founded();
                            let number = state.apply(&ClusterCommand::Change(join)).expect("possible");
                            let secrets = Some(GrantedSecrets { session: secret, signing: secret });
                            let reply = Admitted { number, state: state.encode(), secrets };
                            encoder.map_changed(&mut out);
                            encoder.call_reply(&mut out, id, &Payload::encode(&reply));
                        }
                        (Received::Call(_), Err((code, text))) => encoder.error(&mut out, id, code, text),
                        _ => {
                            let cluster_id = FOUNDER.cluster;
                            let welcome = Welcome { protocol: PROTOCOL_VERSION, cluster_id, ..Welcome::default() };
                            encoder.welcome(&mut out, id, &welcome);
                        }
                    }
                }
                if !out.is_empty() {
                    tunnel.seal(&out, &mut sealed).expect("TLS");
                }
                stream.write_all(&sealed).expect("the node waits");
            }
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
        let file = InvitationFile::new(&FOUNDER, contacts, None, None).expect("random numbers");
        std::fs::write(path, file.to_text()).expect("written");
    }

    fn open(folder: &Path, at: &str) -> Result<OpenedNode, ServeError> {
        let (file, data_dir) = (folder.join("db4.toml"), folder.join("data"));
        let flags = ["dkc-server", "join", &file.display().to_string(), "--at", at, "--stores=2", "--data-dir"];
        let arguments = flags.into_iter().map(str::to_owned).chain([data_dir.display().to_string()]);
        let Ok(Invocation::Serve(config)) = Config::parse(arguments, |_| None) else { panic!("a server") };
        std::fs::create_dir_all(&data_dir).expect("created");
        open_node(&config, config.join.as_ref().expect("it joins"))
    }

    fn admit(node: &mut Node, folder: &Path) -> Result<Option<ClusterState>, ServeError> {
        let description = NodeDescription {
            node: node.node,
            incarnation: node.incarnation,
            stores: 2,
            clients: "db4:7400".into(),
            ..NodeDescription::default()
        };
        await_admission(node, &folder.join("data"), &description, &mut |_| false)
    }

    #[test]
    fn a_node_joins_once_and_the_same_command_starts_it_later() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        let error = open(folder, "db4:7400").expect_err("no invitation").to_string();
        assert!(error.contains("an invitation is needed") && error.contains("dkc-server invite"), "{error}");
        invite(&file, vec![serve(Err((ErrorCode::Unavailable, "no leader"))), serve(Ok(()))]);
        let OpenedNode { node: formatted, is_new } = open(folder, "db4:7400").expect("formatted");
        assert!(is_new && formatted.awaits_admission());
        // It was interrupted, and goes on with the same identity, at another address.
        let OpenedNode { mut node, is_new } = open(folder, "db5:7400").expect("opened");
        assert!(!is_new && node.node == formatted.node && node.incarnation == formatted.incarnation);
        assert_eq!(node.member().map(|own| &own.peers[..]), Some("db5:8400"));
        let state = admit(&mut node, folder).expect("admitted").expect("no signal");
        assert_eq!(state.find(node.node).map(|(number, _)| number), Some(NodeNumber(2)));
        assert_eq!(nodes_file::read(&folder.join("data")), Ok(state));
        // From now on it needs no invitation.
        std::fs::remove_file(file).expect("removed");
        assert_eq!(open(folder, "db5:7400").expect("opened"), OpenedNode { node: node.clone(), is_new: false });
        assert!(!node.awaits_admission());
    }

    #[test]
    fn a_node_with_the_address_of_a_lost_one_does_not_ask_itself() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        let own = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let address = own.local_addr().expect("bound");
        invite(&file, vec![address.to_string(), format!("localhost:{}", address.port()), serve(Ok(()))]);
        let mut node = open(folder, "db4:7400").expect("formatted").node;
        let description = NodeDescription {
            node: node.node,
            incarnation: node.incarnation,
            stores: 2,
            clients: address.to_string(),
            ..NodeDescription::default()
        };
        await_admission(&mut node, &folder.join("data"), &description, &mut |_| false).expect("admitted");
        own.set_nonblocking(true).expect("a socket");
        assert_eq!(own.accept().expect_err("nobody has connected").kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn a_node_keeps_its_identity_when_it_gets_another_invitation() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [first, second] = [(); 2].map(|()| {
            invite(&folder.path().join("db4.toml"), Vec::new());
            open(folder.path(), "db4:7400").expect("opened").node
        });
        assert_ne!(first.join, second.join);
        assert_eq!(Node { join: first.join.clone(), ..second }, first);
    }

    #[test]
    fn a_join_that_the_first_releases_began_needs_a_new_invitation() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        invite(&folder.path().join("db4.toml"), vec![serve(Ok(()))]);
        let mut node = open(folder.path(), "db4:7400").expect("formatted").node;
        node.join.as_mut().expect("it joins").pending = None;
        let error = admit(&mut node, folder.path()).expect_err("it has no proof").to_string();
        assert!(error.contains("dkc-server invite"), "{error}");
    }

    #[test]
    fn an_expired_invitation_is_refused_by_the_node_itself() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let open_with_expiry = |unix_seconds: i64| {
            let file = InvitationFile::new(&FOUNDER, Vec::new(), None, None);
            let text = file.expect("random numbers").to_text();
            let mut fields: toml::Table = strip_checksum(text.as_bytes()).expect("intact").parse().expect("TOML");
            fields["expires_unix_seconds"] = unix_seconds.into();
            std::fs::write(folder.path().join("db4.toml"), with_checksum(&fields.to_string())).expect("written");
            open(folder.path(), "db4:7400").map_err(|error| error.to_string())
        };
        assert!(open_with_expiry(1).expect_err("the first invitation").contains("has expired"));
        open_with_expiry(i64::MAX).expect("formatted");
        assert!(open_with_expiry(1).expect_err("another invitation").contains("has expired"));
    }

    #[test]
    fn a_node_is_warned_if_it_gets_fewer_stores_than_its_inviter_by_default() {
        let warning = fewer_stores_warning(1, 2, Some("it is small")).expect("a warning");
        assert!(["1 store although", "because it is small", "--stores 2"].iter().all(|part| warning.contains(part)));
        assert_eq!(fewer_stores_warning(2, 2, Some("it is small")), None);
        assert_eq!(fewer_stores_warning(1, 2, None), None, "the user has chosen the number");
    }

    #[test]
    fn a_successor_with_more_stores_than_shards_is_warned() {
        let addresses = ["db1", "db2", "db3"].map(|host| (format!("{host}:7400"), format!("{host}:8400")));
        let is_warned = |stores, inviter_stores, replaces| {
            let mut node = ClusterFile::new(&addresses, 1, 12, 3).expect("possible").node(1, 64 << 20).expect("there");
            node.shape.stores = stores;
            node.join = Some(JoinRecord::new(&Invitation { number: 1, replaces, mac: 0 }, Vec::new()));
            large_shards_warning(&node, inviter_stores).is_some()
        };
        let lost = Some(NodeNumber(3));
        assert!(is_warned(13, 1, lost));
        assert!(!is_warned(12, 1, lost), "each store gets a shard");
        assert!(!is_warned(32, 32, lost), "the shards suit the other nodes");
        assert!(!is_warned(32, 1, None), "no replica is missing, so the shards split");
    }

    #[test]
    fn other_nodes_are_told_where_this_one_listens() {
        let mut wanted = JoinSettings {
            file: "db4.toml".into(),
            at: "db4:7400".into(),
            peers: None,
            format_only: false,
            secret: None,
        };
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
    fn a_refusal_is_not_final_while_another_node_waits_for_a_leader() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let answers = [(ErrorCode::Unavailable, "no leader"), (ErrorCode::Refused, "the secret is being rotated")];
        invite(&folder.path().join("db4.toml"), answers.map(|answer| serve(Err(answer))).into());
        let mut node = open(folder.path(), "db4:7400").expect("formatted").node;
        assert_eq!(admit(&mut node, folder.path()).expect("it would try again"), None);
    }

    #[test]
    fn a_refused_join_is_an_error_but_unreachable_contacts_are_retried() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (folder, file) = (folder.path(), folder.path().join("db4.toml"));
        invite(&file, vec![serve(Err((ErrorCode::Refused, "the invitation was used already, by node 3")))]);
        let mut node = open(folder, "db4:7400").expect("formatted").node;
        let error = admit(&mut node, folder).expect_err("refused").to_string();
        assert!(error.contains("does not admit this node: the invitation was used already"), "{error}");
        let foreign = InvitationFile::new(&founder(), Vec::new(), None, None).expect("random numbers");
        std::fs::write(&file, foreign.to_text()).expect("written");
        let error = open(folder, "db4:7400").expect_err("of another cluster").to_string();
        assert!(error.contains("another cluster"), "{error}");
        // Nobody answers, until the operator gives up.
        node.join.as_mut().expect("it joins").contacts.clear();
        assert_eq!(admit(&mut node, folder).expect("no error"), None);
        assert!(open(folder, "db4").is_err(), "no address");
    }
}
