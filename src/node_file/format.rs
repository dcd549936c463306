//! The text of the node file.
//!
//! Older releases refuse unknown fields, and a node may go back to one until the upgrade is finalized. So a field is
//! written only from the format level on that introduced it.

use serde::{Deserialize, Serialize};

use super::checksum::hex;
use super::members::{ClusterMember, JoinRecord};
use super::{Node, Shape};
use crate::sessions::secrets::Secrets;
use crate::sessions::token::SessionSecret;
use crate::types::ids::{ClusterId, FormatLevel, NodeId};
use crate::types::limits::{
    GROUP_VOTERS_MAX, SHARDS_MAX, STORES_MAX, WAL_BLOCK_BYTES, WAL_SEGMENT_BYTES_MAX, WAL_SEGMENT_BYTES_MIN,
};

/// Version of the file at format level 0. It grows with the level, so that a program that does not know the
/// level refuses the file before it reads any log.
pub(super) const FORMAT: u32 = 4;
/// The newest version that this program reads.
pub(super) const NEWEST_FORMAT: u32 = FORMAT + FormatLevel::NEWEST.0;
const HEADING: &str =
    "# Who this node is. Written by dkc-server, not to be edited: the last line is a checksum of the others.\n";

/// Why a text is no node file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FormatError {
    /// It has this version, which the program does not know.
    Unknown(u32),
    /// What is wrong with it.
    Invalid(String),
}

/// The file's content as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    #[serde(with = "hex")]
    cluster: u128,
    node: u64,
    incarnation: u64,
    #[serde(with = "hex")]
    routing_seed: u64,
    /// Zero if the node has no secrets.
    #[serde(with = "hex")]
    session_secret: u128,
    /// Zero if it is the session secret.
    #[serde(with = "hex", default, skip_serializing_if = "is_default")]
    signing_secret: u128,
    /// Zero except during a rotation.
    #[serde(with = "hex", default, skip_serializing_if = "is_default")]
    other_secret: u128,
    /// Repeats the secret that the rotation has added.
    #[serde(with = "hex", default, skip_serializing_if = "is_default")]
    new_secret: u128,
    stores: u16,
    shards: u32,
    wal_segment_bytes: u64,
    opened: bool,
    copies: u8,
    /// Only in a cluster that was created at format level 13 or later.
    #[serde(default, skip_serializing_if = "is_default")]
    is_factor_chosen: bool,
    /// Not in format 4, which must not contain it.
    #[serde(default, skip_serializing_if = "is_default")]
    founding_level: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    removed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    join: Option<JoinRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own: Option<ClusterMember>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<ClusterMember>,
}

/// The part that all formats have.
#[derive(Deserialize)]
struct AnyContent {
    format: u32,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn secret_number(secret: Option<&SessionSecret>) -> u128 {
    secret.map_or(0, |secret| u128::from_be_bytes(secret.0))
}

fn secret_of(number: u128) -> Option<SessionSecret> {
    (number != 0).then(|| SessionSecret(number.to_be_bytes()))
}

impl Content {
    fn secrets(&self) -> Option<Secrets> {
        let session = secret_of(self.session_secret)?;
        let signing = secret_of(self.signing_secret).unwrap_or_else(|| session.clone());
        Some(Secrets::of(session, signing, secret_of(self.other_secret)).with_added(secret_of(self.new_secret)))
    }

    fn check(&self, level: FormatLevel) -> Result<(), &'static str> {
        if self.founding_level > level.0 {
            return Err("its founding level is higher than its format level");
        }

        let segment_is_valid = (WAL_SEGMENT_BYTES_MIN..=WAL_SEGMENT_BYTES_MAX).contains(&self.wal_segment_bytes)
            && self.wal_segment_bytes.is_multiple_of(WAL_BLOCK_BYTES as u64);
        let stores_are_valid = (1..=STORES_MAX).contains(&usize::from(self.stores));
        let shards_are_valid = (1..=SHARDS_MAX).contains(&(self.shards as usize));
        if !(segment_is_valid && stores_are_valid && shards_are_valid) {
            return Err("a number is out of range");
        }

        let replication_factor_is_valid =
            (1..=GROUP_VOTERS_MAX.min(self.nodes.len().max(1))).contains(&usize::from(self.copies));
        if !(replication_factor_is_valid && self.has_valid_nodes()) {
            return Err("the list of nodes or the number of replicas is invalid");
        }

        // Only a removed node, and a new one that waits for its admission, have no secret.
        let awaits_secret = self.join.as_ref().is_some_and(|join| join.number == 0 && join.pending.is_some());
        if self.session_secret == 0 && !self.removed && !awaits_secret {
            return Err("it has no secret");
        }
        Ok(())
    }

    fn has_valid_nodes(&self) -> bool {
        let is_own = |member: &ClusterMember| member.node.0 == self.node && member.stores == self.stores;
        let is_founder = self.nodes.is_empty() || self.nodes.iter().any(is_own);
        let has_joined = self.join.is_some() && self.own.is_some() && !self.nodes.is_empty();
        self.nodes.iter().chain(&self.own).all(|member| member.check().is_ok())
            && self.own.as_ref().is_none_or(is_own)
            && (is_founder != has_joined)
    }
}

impl Node {
    /// The text of the file, without the checksum.
    #[must_use]
    pub fn to_text(&self) -> String {
        let secrets = self.secrets.as_ref();
        let rotated = secrets.filter(|secrets| secrets.signing() != secrets.session());

        let content = Content {
            format: FORMAT + self.level.0,
            cluster: self.cluster.0,
            node: self.node.0,
            incarnation: self.incarnation,
            routing_seed: self.routing_seed,
            session_secret: secret_number(secrets.map(Secrets::session)),
            signing_secret: secret_number(rotated.map(Secrets::signing)),
            other_secret: secret_number(secrets.and_then(Secrets::other)),
            new_secret: secret_number(secrets.and_then(Secrets::added)),
            stores: self.shape.stores,
            shards: self.shape.shards,
            wal_segment_bytes: self.shape.segment_bytes,
            opened: self.opened,
            copies: self.copies,
            is_factor_chosen: self.is_factor_chosen,
            founding_level: self.founding_level.0,
            removed: self.removed,
            join: self.join.clone(),
            own: self.own.clone(),
            nodes: self.nodes.clone(),
        };

        let content = toml::to_string(&content).expect("numbers and text are always TOML");
        format!("{HEADING}{content}")
    }

    pub(super) fn parse(text: &str) -> Result<Node, FormatError> {
        let invalid = |error: toml::de::Error| FormatError::Invalid(error.message().into());

        // The format is read first. A newer file may have unknown fields, and must not be reported as damaged.
        let AnyContent { format } = toml::from_str(text).map_err(invalid)?;
        if !(FORMAT..=NEWEST_FORMAT).contains(&format) {
            return Err(FormatError::Unknown(format));
        }

        let level = FormatLevel(format - FORMAT);
        let content: Content = toml::from_str(text).map_err(invalid)?;
        content.check(level).map_err(|what| FormatError::Invalid(what.into()))?;

        Ok(Node {
            cluster: ClusterId(content.cluster),
            node: NodeId(content.node),
            incarnation: content.incarnation,
            routing_seed: content.routing_seed,
            secrets: content.secrets(),
            shape: Shape { stores: content.stores, shards: content.shards, segment_bytes: content.wal_segment_bytes },
            copies: content.copies,
            is_factor_chosen: content.is_factor_chosen,
            nodes: content.nodes,
            own: content.own,
            join: content.join,
            removed: content.removed,
            opened: content.opened,
            level,
            founding_level: FormatLevel(content.founding_level),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::node_file::checksum::{strip_checksum, with_checksum};
    use crate::node_file::format::*;

    fn single_server() -> Node {
        Node {
            cluster: ClusterId(0xabc),
            node: NodeId(7),
            incarnation: 1,
            routing_seed: u64::MAX,
            secrets: Some(Secrets::new(SessionSecret(std::array::from_fn(|i| i as u8)))),
            shape: Shape { stores: 2, shards: 4, segment_bytes: 64 << 20 },
            copies: 1,
            is_factor_chosen: false,
            nodes: Vec::new(),
            own: None,
            join: None,
            removed: false,
            opened: true,
            level: FormatLevel::FIRST,
            founding_level: FormatLevel::FIRST,
        }
    }

    #[test]
    fn the_file_is_toml_with_a_checksum_anyone_can_compute() {
        let content = format!(
            "{HEADING}format = 4\ncluster = \"00000000000000000000000000000abc\"\nnode = 7\nincarnation = 1\n\
             routing_seed = \"ffffffffffffffff\"\n\
             session_secret = \"000102030405060708090a0b0c0d0e0f\"\nstores = 2\nshards = 4\nwal_segment_bytes = 67108864\nopened = true\ncopies = 1\n"
        );
        assert_eq!(single_server().to_text(), content);
        assert_eq!(Node::parse(&content), Ok(single_server()));
        let checksum = crc32fast::hash(content.as_bytes());
        assert_eq!(with_checksum(&content), format!("{content}# checksum = \"{checksum:08x}\"\n"));
    }

    #[test]
    fn the_secrets_of_each_step_of_a_rotation_are_read_back() {
        let [first, second, third] = [1, 2, 3].map(|byte| SessionSecret([byte; 16]));
        for (signing, other) in
            [(&first, Some(&second)), (&second, Some(&first)), (&second, None), (&third, Some(&second))]
        {
            let secrets = Some(Secrets::of(first.clone(), signing.clone(), other.cloned()));
            let node = Node { secrets, level: FormatLevel::CALLS, ..single_server() };
            assert_eq!(Node::parse(&node.to_text()).as_ref(), Ok(&node));
            let removed = node.as_removed().to_text();
            assert!(["0101", "0202", "0303"].iter().all(|digits| !removed.contains(digits)), "{removed}");
            assert_eq!(Node::parse(&removed), Ok(node.as_removed()));
        }
    }

    #[test]
    fn the_new_secret_is_marked_only_if_no_older_release_reads_the_file() {
        let mut secrets = Secrets::new(SessionSecret([1; 16]));
        secrets.add(&SessionSecret([2; 16])).expect("the first rotation");
        let node = Node { secrets: Some(secrets), level: FormatLevel::OLDEST, ..single_server() };
        assert_eq!(Node::parse(&node.to_text()).as_ref(), Ok(&node));
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_detected() {
        let intact = with_checksum(&single_server().to_text()).into_bytes();
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(strip_checksum(&bytes).is_err(), "bit {bit}");
        }
        for length in 0..intact.len() {
            assert!(strip_checksum(&intact[..length]).is_err(), "cut {length}");
        }
    }

    #[test]
    fn a_file_of_a_newer_version_is_refused_by_its_format() {
        let newer = NEWEST_FORMAT + 1;
        let text = single_server().to_text().replace("format = 4", &format!("format = {newer}\nunheard_of = true"));
        assert_eq!(Node::parse(&text), Err(FormatError::Unknown(newer)));
    }

    #[test]
    fn a_file_with_a_correct_checksum_still_has_to_make_sense() {
        let text = single_server().to_text();
        for (from, to) in [
            ("stores = 2", "stores = 0"),
            ("stores = 2", "stores = 300"),
            ("shards = 4", "shards = 5000"),
            ("wal_segment_bytes = 67108864", "wal_segment_bytes = 67108865"),
            ("incarnation = ", "incarnations = "),
            ("copies = 1", "copies = 2"),
            ("copies = 1", "copies = 1\nextra = 1"),
            ("copies = 1", "copies = 1\nfounding_level = 1"),
            ("routing_seed = \"", "routing_seed = \"x"),
            ("000102030405060708090a0b0c0d0e0f", "0"),
        ] {
            assert!(text.contains(from), "{from}");
            assert!(matches!(Node::parse(&text.replace(from, to)), Err(FormatError::Invalid(_))), "{to}");
        }
    }
}
