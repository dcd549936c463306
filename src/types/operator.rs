//! What operators and new nodes ask of a cluster, and what proves that they may.

use std::fmt;
use std::str::FromStr;

use super::cluster::NodeDescription;
use super::ids::{NodeId, NodeNumber, UnixSeconds};
use super::limits::CLUSTER_PROBLEMS_MAX;

/// Proves permission to change the cluster. As text it has 32 hexadecimal digits. Its `Debug` output does not reveal
/// it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct OperatorKey(pub u128);

/// The text is not an operator's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an operator's key has 32 hexadecimal digits")]
pub struct OperatorKeyError;

impl fmt::Debug for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OperatorKey")
    }
}

impl fmt::Display for OperatorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for OperatorKey {
    type Err = OperatorKeyError;

    fn from_str(text: &str) -> Result<OperatorKey, OperatorKeyError> {
        let is_key = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let key = is_key.then(|| u128::from_str_radix(text, 16).ok()).flatten();
        key.map(OperatorKey).ok_or(OperatorKeyError)
    }
}

/// Admits one new node to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// Its number, drawn at random and never 0.
    pub number: u64,
    /// The node that the new one replaces.
    pub replaces: Option<NodeNumber>,
    /// Message authentication code of the other fields: proves that a node of the cluster has made the invitation.
    pub mac: u128,
}

/// What an invitation is for, from format level 5 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvitationPurpose {
    /// A new node joins, and gets the cluster's secret.
    Join {
        /// From then on the invitation is refused.
        expires: UnixSeconds,
    },
    /// A node that has the secret replaces itself, or joins during a rotation. It makes the code, and never saves it.
    Rebuild,
}

/// The random number from which a new node's identity is derived. Its `Debug` output does not reveal it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JoinProof(pub u128);

impl fmt::Debug for JoinProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinProof")
    }
}

/// A node that might join, for a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlannedNode {
    /// Number of its stores.
    pub stores: u16,
    /// Memory limit of the counters of each store, bytes.
    pub memory_bytes_max: u64,
}

impl PlannedNode {
    /// Describes planned nodes. They get ids that no node has, because those are drawn at random.
    #[must_use]
    pub fn describe_all(nodes: &[PlannedNode]) -> Vec<NodeDescription> {
        let describe = |(position, node): (u64, &PlannedNode)| NodeDescription {
            node: NodeId(u64::MAX - position),
            stores: node.stores,
            memory_bytes_max: node.memory_bytes_max,
            ..NodeDescription::default()
        };
        (0..).zip(nodes).map(describe).collect()
    }
}

/// Keeps as many problems as a reply may have. The last line says how many are left out.
pub fn limit_problems(problems: &mut Vec<String>) {
    if problems.len() > CLUSTER_PROBLEMS_MAX {
        let others = problems.len() - (CLUSTER_PROBLEMS_MAX - 1);
        problems.truncate(CLUSTER_PROBLEMS_MAX - 1);
        problems.push(format!("and {others} more problems"));
    }
}

/// What a change of the nodes would move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterPlan {
    /// Number of replicas that would move.
    pub replicas: u32,
    /// Their bytes.
    pub bytes: u64,
    /// The bytes that the busiest store would receive. They determine how long it takes.
    pub busiest_bytes: u64,
    /// What would not be possible, and why: one line for people each.
    pub problems: Vec<String>,
    /// Number of splits before the moves. Each adds one shard.
    pub splits: u32,
}

#[cfg(test)]
mod tests {
    use crate::operator::*;

    #[test]
    fn an_operators_key_is_read_as_it_is_written() {
        for key in [OperatorKey(0), OperatorKey(0xab), OperatorKey(u128::MAX - 5)] {
            assert_eq!(key.to_string().parse(), Ok(key));
            assert_eq!(format!("{key:?}"), "OperatorKey");
        }
        let digits = "0123456789abcdef0123456789ABCDEF";
        assert_eq!(digits.parse(), Ok(OperatorKey(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef)));
        for bad in ["", "ab", &digits[1..], &format!("{digits}0"), &format!("+{}", &digits[1..]), &"é".repeat(16)] {
            assert_eq!(bad.parse::<OperatorKey>(), Err(OperatorKeyError), "{bad}");
        }
    }
}
