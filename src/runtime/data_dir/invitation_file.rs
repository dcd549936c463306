//! The invitation file, with which a new node joins a cluster.
//!
//! `dkc-server invite` prints it from the data directory of a member. It describes the cluster as it was created, so
//! that the new node computes the same cluster map, and has some addresses at which to request admission. The cluster
//! admits one node with each invitation. It recognizes an invitation by its code, and stores nothing about it until it
//! is used.
//!
//! The file has the certificate of the cluster's CA, and the admission brings the secret. During a rotation it has the
//! secrets in encrypted form, and no code.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node_file::Shape;
use crate::node_file::checksum::{hex, strip_checksum_of_copy, with_checksum};
use crate::node_file::members::{ClusterMember, JoinRecord, PendingAdmission};
use crate::runtime::data_dir::cluster_file::ClusterContent;
use crate::runtime::data_dir::node::{Node, NodeError, random_id};
use crate::runtime::data_dir::sealed_secrets::SealedSecrets;
use crate::runtime::os::clock::unix_seconds;
use crate::sessions::join::identity_of;
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use crate::types::ids::{ClusterId, FormatLevel, NodeNumber, UnixSeconds};
use crate::types::limits::INVITATION_SECONDS;
use crate::types::operator::{InvitationPurpose, JoinProof};

/// Maximum number of addresses in an invitation.
const CONTACTS_MAX: usize = 16;

/// Version of the file at format level 0. It grows with the level, as that of the node file does: the new node's
/// program has to know the level that the cluster has.
const FORMAT: u32 = 1;
const HEADING: &str = "\
    # Invites one new node to a cluster, for 24 hours. On its machine: dkc-server join FILE --at HOST:PORT\n\
    # Not to be edited: the last line is a checksum of the others. Keep it secret: it gives access to the whole \
    cluster.\n";

/// The content of the file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InvitationFile {
    format: u32,
    #[serde(with = "hex")]
    invitation: u64,
    /// The number of the node that the new one replaces; 0: none.
    replaces: u32,
    #[serde(with = "hex")]
    mac: u128,
    expires_unix_seconds: u64,
    /// Addresses of the cluster for clients.
    contacts: Vec<String>,
    /// The number of stores of the inviting node.
    stores: u16,
    /// The certificate of the cluster's CA.
    ca: String,
    /// The secrets of the inviting node, during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed: Option<SealedSecrets>,
    /// The cluster as it was created.
    cluster: ClusterContent,
}

/// The part that all formats have.
#[derive(Deserialize)]
struct AnyContent {
    format: u32,
}

impl InvitationFile {
    /// A new invitation to the cluster of a node, which other nodes can reach. `contacts` are addresses of the cluster
    /// for clients. `new` is the new secret of a rotation.
    ///
    /// # Errors
    /// If the node has no secret, or is in a rotation and `new` is not its new secret, or there are no random numbers.
    pub(crate) fn new(
        node: &Node,
        mut contacts: Vec<String>,
        replaces: Option<NodeNumber>,
        new: Option<&SessionSecret>,
    ) -> Result<InvitationFile, NodeError> {
        let secrets = node.secrets()?;
        let new = sealing_secret(secrets, new)?;
        let secret = secrets.signing();
        let number = random_id()?;
        let expires = UnixSeconds(unix_seconds().0 + INVITATION_SECONDS);

        let purpose = InvitationPurpose::Join { expires };
        let mac = if new.is_some() { 0 } else { secret.admission_code(number, replaces, purpose) };

        contacts.truncate(CONTACTS_MAX);
        Ok(InvitationFile {
            format: FORMAT + node.level.0,
            invitation: number,
            replaces: replaces.unwrap_or_default().0,
            mac,
            expires_unix_seconds: expires.0,
            contacts,
            stores: node.shape.stores,
            ca: node.ca_pem()?,
            sealed: new.map(|new| SealedSecrets::seal(secrets, new, number)),
            cluster: ClusterContent::of_node(node),
        })
    }

    /// The text of the file.
    pub(crate) fn to_text(&self) -> String {
        with_checksum(&format!("{HEADING}{}", toml::to_string(self).expect("numbers and text are always TOML")))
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
        let text = &strip_checksum_of_copy(bytes)?;
        let invalid = |error: toml::de::Error| error.message().to_owned();
        let AnyContent { format } = toml::from_str(text).map_err(invalid)?;
        if format > FORMAT + FormatLevel::NEWEST.0 {
            return Err("the cluster runs a newer version; install that here, too".into());
        }
        if format < FORMAT + FormatLevel::OLDEST.0 {
            return Err(format!("its cluster was below format level {}; upgrade it first", FormatLevel::OLDEST));
        }
        let file: InvitationFile = toml::from_str(text).map_err(invalid)?;
        file.cluster.check()?;
        if file.level() < file.cluster.level() {
            return Err("its format is older than its cluster".into());
        }
        Ok(file)
    }

    /// The cluster that it invites to.
    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster.cluster)
    }

    /// The number of stores of the inviting node.
    pub(crate) fn stores(&self) -> u16 {
        self.stores.max(1)
    }

    /// Its random number.
    pub(crate) fn number(&self) -> u64 {
        self.invitation
    }

    /// The format level that a program must know to run in the cluster.
    fn level(&self) -> FormatLevel {
        FormatLevel(self.format - FORMAT)
    }

    /// Whether it has expired, by this machine's clock.
    pub(crate) fn is_expired(&self) -> bool {
        self.expires_unix_seconds <= unix_seconds().0
    }

    /// The secrets that the new node has before its admission.
    fn secrets(&self, new: Option<&SessionSecret>) -> Result<Option<Secrets>, NodeError> {
        let Some(sealed) = &self.sealed else { return Ok(None) };
        let what = "this invitation was made during a rotation of the secret; join with `--secret FILE`, and give it \
                    the same file that `dkc-server invite --secret` got";
        new.and_then(|new| sealed.open(new, self.invitation))
            .map(Some)
            .ok_or_else(|| NodeError::Impossible(what.into()))
    }

    /// A node that is not admitted yet. Its id and incarnation follow from `proof`, a secret random number. `own` gives
    /// it its stores and addresses. The caller checks [`InvitationFile::is_expired`].
    ///
    /// # Errors
    /// If the addresses are invalid, or the invitation needs the `new` secret of a rotation.
    pub(crate) fn node(
        &self,
        proof: JoinProof,
        own: ClusterMember,
        segment_bytes: u64,
        new: Option<&SessionSecret>,
    ) -> Result<Node, NodeError> {
        own.check().map_err(NodeError::Impossible)?;

        let (node, incarnation) = identity_of(proof);
        let expires_unix_seconds = self.expires_unix_seconds;
        let join = JoinRecord {
            invitation: self.invitation,
            replaces: self.replaces,
            // During a rotation this is 0. The node then computes a code from the secrets that it has decrypted.
            mac: self.mac,
            contacts: self.contacts.clone(),
            // The admission assigns the number.
            number: 0,
            pending: Some(PendingAdmission { expires_unix_seconds, proof: proof.0, ca: self.ca.clone() }),
        };

        Ok(Node {
            cluster: self.cluster(),
            node,
            incarnation,
            routing_seed: self.cluster.routing_seed,
            secrets: self.secrets(new)?,
            shape: Shape { stores: own.stores, shards: self.cluster.shards, segment_bytes },
            copies: self.cluster.copies,
            is_factor_chosen: self.cluster.is_factor_chosen,
            nodes: self.cluster.nodes.clone(),
            own: Some(ClusterMember { node, ..own }),
            join: Some(join),
            removed: false,
            // The logs of its stores do not exist yet.
            opened: false,
            level: self.level(),
            founding_level: self.cluster.level(),
        })
    }
}

/// The secret that seals an invitation. `None` if the node has not begun the rotation, and so can admit a node as
/// usual.
fn sealing_secret<'a>(
    secrets: &Secrets,
    new: Option<&'a SessionSecret>,
) -> Result<Option<&'a SessionSecret>, NodeError> {
    if new.is_some() && new == secrets.replaced() {
        let what = "`--secret` has the old secret, so an old disk could read the new secret from the invitation; give \
                    it the file that the last `dkc-server secret add` got";
        return Err(NodeError::Impossible(what.into()));
    }
    let new = new.filter(|new| secrets.accepted().any(|accepted| accepted == *new));
    if new.is_none() && secrets.other().is_some() {
        let what = "the cluster's secret is being rotated; run `invite` and `join` with `--secret FILE`, and give them \
                    the same file that `dkc-server secret add` got. No node has to stop";
        return Err(NodeError::Impossible(what.into()));
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use crate::node_file::checksum::copies_of;
    use crate::runtime::data_dir::cluster_file::ClusterFile;
    use crate::runtime::data_dir::invitation_file::*;
    use crate::types::ids::NodeId;

    fn founder(hosts: &[&str], level: FormatLevel) -> Node {
        let addresses: Vec<_> = hosts.iter().map(|host| (format!("{host}:7400"), format!("{host}:8400"))).collect();
        let file = ClusterFile::new(&addresses, 2, 8, hosts.len() as u8).expect("possible");
        let node = ClusterFile { level, ..file }.node(1, 64 << 20).expect("there");
        Node { level: level.max(FormatLevel::OLDEST), ..node }
    }

    fn invited(file: &InvitationFile) -> Node {
        let (clients, peers) = ("db4:7400".into(), "db4:8400".into());
        let own = ClusterMember { node: NodeId(0), stores: 5, clients, peers, met: None };
        file.node(JoinProof(7), own, 32 << 20, None).expect("possible")
    }

    #[test]
    fn an_invitation_names_the_stores_of_its_node() {
        let mut inviting = founder(&["db1"], FormatLevel::NEWEST);
        inviting.shape.stores = 7;
        let file = InvitationFile::new(&inviting, Vec::new(), None, None).expect("random numbers");
        assert_eq!(InvitationFile::parse(file.to_text().as_bytes()).expect("whole").stores(), 7);
    }

    #[test]
    fn a_node_that_is_invited_computes_the_same_map() {
        for level in [FormatLevel::FIRST, FormatLevel::NEWEST] {
            let mut alone = founder(&["db1"], level);
            alone.own = alone.nodes.pop();
            for inviting in [founder(&["db1", "db2", "db3"], level), alone] {
                let contacts = vec!["db1:7400".to_owned()];
                let file = InvitationFile::new(&inviting, contacts, Some(NodeNumber(3)), None).expect("random numbers");
                let read = InvitationFile::parse(file.to_text().as_bytes()).expect("whole");
                assert!(read == file && !file.is_expired());
                for copy in copies_of(&file.to_text()) {
                    assert!(InvitationFile::parse(copy.as_bytes()).expect("only its line ends differ") == file);
                }
                let node = invited(&read);
                assert_eq!(node.cluster_map().digest(), inviting.cluster_map().digest());
                assert_eq!((node.shape.stores, node.shape.shards, node.awaits_admission()), (5, 8, true));
                assert_eq!((node.level, node.founding_level), (inviting.level, inviting.founding_level));
                let home = tempfile::tempdir().expect("a temporary directory");
                node.format(home.path()).expect("formatted");
                assert_eq!(Node::open(home.path(), Default::default()).expect("opens"), node);
            }
        }
    }

    #[test]
    fn an_invitation_does_not_have_the_secret() {
        let inviting = founder(&["db1"], FormatLevel::FIRST);
        let digits = format!("{:032x}", u128::from_be_bytes(inviting.secrets().expect("a founder").signing().0));
        let file = InvitationFile::new(&inviting, Vec::new(), None, None).expect("random numbers");
        assert!(inviting.to_text().contains(&digits));
        assert!(!file.to_text().contains(&digits) && !invited(&file).to_text().contains(&digits));
    }

    #[test]
    fn only_the_new_secret_makes_and_opens_an_invitation_during_a_rotation() {
        let [first, old, new, wrong] = [1, 2, 3, 4].map(|byte| SessionSecret([byte; 16]));
        for (signing, other) in [(&old, Some(&new)), (&new, Some(&old)), (&new, None)] {
            let secrets =
                Some(Secrets::of(first.clone(), signing.clone(), other.cloned()).with_added(Some(new.clone())));
            let inviting = Node { secrets, ..founder(&["db1"], FormatLevel::NEWEST) };
            let invite = |secret| InvitationFile::new(&inviting, Vec::new(), None, secret);
            assert_eq!([None, Some(&wrong), Some(&old)].map(|secret| invite(secret).is_err()), [other.is_some(); 3]);
            let text = invite(Some(&new)).expect("the new secret").to_text();
            assert!(["01", "02", "03"].iter().all(|byte| !text.contains(&byte.repeat(15))));
            let file = InvitationFile::parse(text.as_bytes()).expect("whole");
            assert_eq!(file.mac, 0, "a code would get the new secret after the rotation");
            assert!([None, Some(&first), Some(&old)].into_iter().all(|secret| file.secrets(secret).is_err()));
            assert_eq!(file.secrets(Some(&new)).expect("opened"), inviting.secrets);
        }
    }

    #[test]
    fn an_invitation_that_was_edited_or_is_too_old_is_noticed() {
        let inviting = founder(&["db1"], FormatLevel::NEWEST);
        let file = InvitationFile::new(&inviting, Vec::new(), None, None).expect("random numbers");
        let refusal = |text: String| InvitationFile::parse(text.as_bytes()).err().unwrap_or_default();
        assert!(refusal(file.to_text().replace("replaces = 0", "replaces = 1")).contains("checksum"));
        let older = InvitationFile { format: FORMAT + FormatLevel::OLDEST.0 - 1, ..file.clone() };
        assert!(refusal(older.to_text()).contains("upgrade it first"));
        let newer = InvitationFile { format: FORMAT + FormatLevel::NEWEST.0 + 1, ..file.clone() };
        assert!(refusal(newer.to_text()).contains("newer version"));
        assert!(InvitationFile { expires_unix_seconds: unix_seconds().0, ..file }.is_expired());
    }
}
