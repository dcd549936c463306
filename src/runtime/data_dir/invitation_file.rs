//! The invitation file, with which a new node joins a cluster.
//!
//! `dkc-server invite` prints it from what the data directory of a member holds. It has the cluster file with which the
//! cluster was created, so that the new node computes the same cluster map, and some addresses, to ask for admission.
//! The cluster admits one node with each invitation. It recognizes an invitation by its code, and stores nothing about
//! it until it is used. Like `cluster.toml` the file has the secret of all sessions.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::runtime::config::Shape;
use crate::runtime::data_dir::checksummed_file::{hex, strip_checksum, with_checksum};
use crate::runtime::data_dir::cluster_file::{ClusterContent, ClusterFile};
use crate::runtime::data_dir::members::{ClusterMember, JoinRecord};
use crate::runtime::data_dir::node::{Node, NodeError, random_id, random_incarnation};
use crate::sessions::secrets::Secrets;
use crate::types::ids::{FormatLevel, NodeNumber};
use crate::types::operator::Invitation;

/// For how long a new node can be formatted from an invitation.
const INVITATION_SECONDS: u64 = 24 * 3_600;
/// Maximum number of addresses in an invitation.
const CONTACTS_MAX: usize = 16;

/// Version of the file at format level 0. It grows with the level, as that of the node file does: the new node's program
/// has to know the level that the cluster has.
const FORMAT: u32 = 1;
const HEADING: &str = "# Invites one new node to a cluster, for 24 hours. On its machine: dkc-server join FILE --at HOST:PORT\n\
     # Not to be edited: the last line is a checksum of the others. Keep it secret: it has the key to all clients' sessions.\n";

/// What a new node has to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InvitationFile {
    pub(crate) invitation: Invitation,
    /// When it expires, in seconds since 1970.
    pub(crate) expires: u64,
    /// The format level that a program must know to run in the cluster.
    pub(crate) level: FormatLevel,
    /// Addresses of the cluster for clients.
    pub(crate) contacts: Vec<String>,
    /// The cluster as it was created.
    pub(crate) cluster: ClusterFile,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    #[serde(with = "hex")]
    invitation: u64,
    replaces: u32,
    #[serde(with = "hex")]
    mac: u128,
    expires_unix_seconds: u64,
    contacts: Vec<String>,
    cluster: ClusterContent,
}

impl InvitationFile {
    /// A new invitation to the cluster of a node, which other nodes can reach. `contacts` are addresses of the cluster
    /// for clients.
    ///
    /// # Errors
    /// If there are no random numbers.
    pub(crate) fn new(
        node: &Node,
        mut contacts: Vec<String>,
        replaces: Option<NodeNumber>,
    ) -> Result<InvitationFile, NodeError> {
        let number = random_id()?;
        let secret = node.secrets()?.signing();
        let mac = secret.invitation_mac(number, replaces);
        contacts.truncate(CONTACTS_MAX);
        Ok(InvitationFile {
            invitation: Invitation { number, replaces, mac },
            expires: seconds_since_1970() + INVITATION_SECONDS,
            level: node.level,
            contacts,
            cluster: ClusterFile {
                cluster: node.cluster,
                routing_seed: node.routing_seed,
                session_secret: secret.clone(),
                shards: node.shape.shards,
                copies: node.copies,
                nodes: node.founding_members(),
                level: node.founding_level,
            },
        })
    }

    /// The text of the file.
    pub(crate) fn to_text(&self) -> String {
        let record = JoinRecord::new(&self.invitation, self.contacts.clone());
        let content = Content {
            format: FORMAT + self.level.0,
            invitation: record.invitation,
            replaces: record.replaces,
            mac: record.mac,
            expires_unix_seconds: self.expires,
            contacts: record.contacts,
            cluster: self.cluster.content(),
        };
        let text = toml::to_string(&content).expect("numbers and text are always TOML");
        with_checksum(&format!("{HEADING}{text}"))
    }

    /// Reads an invitation.
    ///
    /// # Errors
    /// If it cannot be read, is damaged, or was edited.
    pub(crate) fn read(path: &Path) -> Result<InvitationFile, NodeError> {
        let bytes = fs::read(path).map_err(|error| NodeError::Io { action: "read", path: path.into(), error })?;
        InvitationFile::parse(&bytes).map_err(|what| NodeError::BadInvitation { path: path.into(), what })
    }

    fn parse(bytes: &[u8]) -> Result<InvitationFile, String> {
        let content: Content = toml::from_str(strip_checksum(bytes)?).map_err(|error| error.message().to_owned())?;
        let known = (0..=FormatLevel::NEWEST.0).map(FormatLevel);
        let level = known.into_iter().find(|level| FORMAT + level.0 == content.format);
        let level = level.ok_or("the cluster runs a newer version; install that here, too")?;
        let cluster = ClusterFile::of(content.cluster)?;
        let Content { invitation, replaces, mac, contacts, .. } = content;
        let invitation =
            JoinRecord { invitation, replaces, mac, contacts: Vec::new(), number: 0, pending: None }.invitation();
        Ok(InvitationFile { invitation, expires: content.expires_unix_seconds, level, contacts, cluster })
    }

    /// Whether no node can be formatted from it any more.
    pub(crate) fn is_expired(&self) -> bool {
        self.expires <= seconds_since_1970()
    }

    /// What the new node writes down about the invitation.
    pub(crate) fn record(&self) -> JoinRecord {
        JoinRecord::new(&self.invitation, self.contacts.clone())
    }

    /// A new node with this number of stores and these addresses.
    ///
    /// # Errors
    /// If the addresses are invalid, or there are no random numbers.
    pub(crate) fn node(&self, own: ClusterMember, segment_bytes: u64) -> Result<Node, NodeError> {
        own.check().map_err(NodeError::Impossible)?;
        Ok(Node {
            cluster: self.cluster.cluster,
            node: own.node,
            incarnation: random_incarnation()?,
            routing_seed: self.cluster.routing_seed,
            secrets: Some(Secrets::new(self.cluster.session_secret.clone())),
            shape: Shape { stores: own.stores, shards: self.cluster.shards, segment_bytes },
            copies: self.cluster.copies,
            nodes: self.cluster.nodes.clone(),
            own: Some(own),
            join: Some(self.record()),
            removed: false,
            opened: false,
            level: self.level,
            founding_level: self.cluster.level,
        })
    }
}

fn seconds_since_1970() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use crate::runtime::data_dir::invitation_file::*;
    use crate::types::ids::NodeId;

    fn member(node: u64, stores: u16, host: &str) -> ClusterMember {
        let address = |port| format!("{host}:{port}");
        ClusterMember { node: NodeId(node), stores, clients: address(7_400), peers: address(8_400), met: Some(1) }
    }

    fn cluster(hosts: &[&str]) -> ClusterFile {
        let addresses: Vec<_> = hosts.iter().map(|host| (format!("{host}:7400"), format!("{host}:8400"))).collect();
        ClusterFile::new(&addresses, 2, 8, hosts.len() as u8).expect("possible")
    }

    #[test]
    fn a_node_that_is_invited_computes_the_same_map() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("db4.toml");
        let founder = cluster(&["db1", "db2", "db3"]).node(2, 64 << 20).expect("there");
        let mut alone = cluster(&["db1"]).node(1, 64 << 20).expect("there");
        alone.own = alone.nodes.pop();
        for inviting in [founder, alone] {
            let contacts = vec!["db1:7400".to_owned()];
            let file = InvitationFile::new(&inviting, contacts, Some(NodeNumber(3))).expect("random numbers");
            assert!(inviting.secrets().expect("a member").signing().has_made(&file.invitation) && !file.is_expired());
            fs::write(&path, file.to_text()).expect("written");
            let read = InvitationFile::read(&path).expect("whole");
            assert_eq!(read, file);
            let node = read.node(member(77, 5, "db4"), 32 << 20).expect("possible");
            assert_eq!(node.cluster_map().digest(), inviting.cluster_map().digest());
            assert_eq!(node.secrets, inviting.secrets);
            assert_eq!((node.shape.stores, node.shape.shards, node.awaits_admission()), (5, 8, true));
            assert_eq!((node.level, node.founding_level), (inviting.level, inviting.founding_level));
            assert_eq!(node.join.as_ref().map(JoinRecord::invitation), Some(file.invitation));
            let home = folder.path().join(inviting.node.0.to_string());
            fs::create_dir(&home).expect("created");
            node.format(&home).expect("formatted");
            assert_eq!(Node::open(&home, Default::default()).expect("opens"), node);
        }
    }

    #[test]
    fn an_invitation_that_was_edited_or_is_too_old_is_noticed() {
        let inviting = cluster(&["db1"]).node(1, 64 << 20).expect("there");
        let mut file = InvitationFile::new(&inviting, Vec::new(), None).expect("random numbers");
        let text = file.to_text();
        assert!(InvitationFile::parse(text.replace("replaces = 0", "replaces = 1").as_bytes()).is_err());
        file.expires = seconds_since_1970();
        assert!(file.is_expired());
        file.level = FormatLevel(FormatLevel::NEWEST.0 + 1);
        let error = InvitationFile::parse(file.to_text().as_bytes()).expect_err("from the future");
        assert!(error.contains("newer version"), "{error}");
    }
}
