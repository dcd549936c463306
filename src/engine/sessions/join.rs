//! The identity of a node that joins.
//!
//! A new node draws a random *proof*, and saves it before it contacts the cluster. Its id and incarnation are bits of
//! the proof's SHA-256. They are public: they are in the log, and they cross links without TLS. But only the node that
//! drew the proof can show it. So the cluster can tell a repeated request from another node that claims the same id,
//! and stores nothing more for that.

use sha2::{Digest, Sha256};

use dkc_types::ids::NodeId;
use dkc_types::operator::JoinProof;

/// What is hashed before the proof. A format, like the two lengths.
const LABEL: &[u8] = b"dkc node identity";
/// Bits of the id and of the incarnation. Every JSON parser can represent such numbers.
const ID_BITS: u32 = 48;
const INCARNATION_BITS: u32 = 53;

/// The id and the incarnation of the node that has this proof. Neither is 0.
#[must_use]
pub fn identity_of(proof: JoinProof) -> (NodeId, u64) {
    let hash = Sha256::new().chain_update(LABEL).chain_update(proof.0.to_le_bytes()).finalize();
    let bits = |at: usize, count: u32| {
        let word = u64::from_be_bytes(std::array::from_fn(|i| hash[at + i]));
        (word >> (u64::BITS - count)).max(1)
    };
    (NodeId(bits(0, ID_BITS)), bits(8, INCARNATION_BITS))
}

#[cfg(test)]
mod tests {
    use crate::sessions::join::*;

    /// Nodes of different versions must agree on it.
    #[test]
    fn the_derivation_is_fixed() {
        assert_eq!(identity_of(JoinProof(1)), (NodeId(84_624_980_555_346), 6_283_264_434_681_849));
    }
}
