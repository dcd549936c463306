//! The call with which a new node joins the cluster. `gateway/access/join/` has its rules.

use std::fmt;

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::client::cluster::{create_join, join_of};
use crate::payload::{PayloadError, create_bytes, root};
use dkc_types::cluster::NodeDescription;
use dkc_types::ids::{NodeNumber, UnixSeconds};
use dkc_types::limits::CLUSTER_STATE_BYTES_MAX;
use dkc_types::operator::{Invitation, InvitationPurpose, JoinProof};

/// Requests that the cluster admits a new node. Only for servers. It needs TLS, and no login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admit {
    /// The invitation. Its code also covers the purpose.
    pub invitation: Invitation,
    /// What the invitation is for.
    pub purpose: InvitationPurpose,
    /// The number from which the node's id and incarnation are derived.
    pub proof: JoinProof,
    /// The new node.
    pub description: NodeDescription,
}

/// The reply to [`Admit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// The number of the new node.
    pub number: NodeNumber,
    /// The cluster state, encoded as in the log.
    pub state: Vec<u8>,
    /// `None` for a rebuild.
    pub secrets: Option<GrantedSecrets>,
}

/// The secrets that a new node gets. The `Debug` output does not reveal them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct GrantedSecrets {
    /// The key of session tokens.
    pub session: [u8; 16],
    /// The cluster's current secret.
    pub signing: [u8; 16],
}

impl fmt::Debug for GrantedSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantedSecrets")
    }
}

impl Control for Admit {
    type Reply = Admitted;
}

impl Payload for Admit {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let (is_rebuild, expires) = match self.purpose {
            InvitationPurpose::Join { expires } => (false, expires.0),
            InvitationPurpose::Rebuild => (true, 0),
        };
        let join = Some(create_join(&mut builder, &self.invitation, &self.description));
        let proof = Some(create_bytes(&mut builder, &self.proof.0.to_le_bytes()));
        let table = fb::AdmitRequest::create(&mut builder, &fb::AdmitRequestArgs { join, is_rebuild, expires, proof });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<Admit, PayloadError> {
        let table: fb::AdmitRequest<'_> = root(bytes, 2)?;
        let (invitation, description) = join_of(table.join())?;
        let purpose = match table.is_rebuild() {
            true => InvitationPurpose::Rebuild,
            false => InvitationPurpose::Join { expires: UnixSeconds(table.expires()) },
        };
        let proof = JoinProof(u128::from_le_bytes(sixteen_bytes(table.proof().bytes(), "a proof")?));
        Ok(Admit { invitation, purpose, proof, description })
    }
}

impl Payload for Admitted {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::AdmitReplyArgs {
            number: self.number.0,
            state: Some(create_bytes(&mut builder, &self.state)),
            session_secret: self.secrets.map(|secrets| create_bytes(&mut builder, &secrets.session)),
            signing_secret: self.secrets.map(|secrets| create_bytes(&mut builder, &secrets.signing)),
        };
        let table = fb::AdmitReply::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<Admitted, PayloadError> {
        let table: fb::AdmitReply<'_> = root(bytes, 1)?;
        let state = table.state().bytes();
        if state.len() > CLUSTER_STATE_BYTES_MAX {
            return Err(PayloadError::too_large("bytes of the cluster state", state.len(), CLUSTER_STATE_BYTES_MAX));
        }
        let secrets = match table.session_secret().zip(table.signing_secret()) {
            Some((session, signing)) => Some(GrantedSecrets {
                session: sixteen_bytes(session.bytes(), "a secret")?,
                signing: sixteen_bytes(signing.bytes(), "a secret")?,
            }),
            None => None,
        };
        Ok(Admitted { number: NodeNumber(table.number()), state: state.to_vec(), secrets })
    }
}

fn sixteen_bytes(bytes: &[u8], what: &str) -> Result<[u8; 16], PayloadError> {
    bytes.try_into().map_err(|_| PayloadError::malformed(format!("{what} has 16 bytes, not {}", bytes.len())))
}
