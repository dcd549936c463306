//! What calls have added to the cluster state. The rest of the state has an encoding that cannot gain fields
//! (`cluster/codec.rs`), so from format level 5 on this flatbuffer follows it.

use flatbuffers::FlatBufferBuilder;

use super::users::UserList;
use super::{Payload, fb, finish};
use crate::types::ids::NodeNumber;
use crate::types::limits::FLATBUFFER_TABLES_MAX;
use crate::wire::payload::{PayloadError, root};

/// The part of the cluster state that is a flatbuffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterExtension {
    /// The users, with their hashes.
    pub users: UserList,
    /// The invitations with which nodes have repeated their requests after their admission, and those nodes.
    pub further_invitations: Vec<(u64, NodeNumber)>,
}

impl Payload for ClusterExtension {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let further = self.further_invitations.iter().map(|(number, node)| fb::FurtherInvitation::new(*number, node.0));
        let further_invitations = Some(builder.create_vector_from_iter(further));
        let args = fb::ClusterExtensionArgs { users: Some(self.users.create(&mut builder)), further_invitations };
        let table = fb::ClusterExtension::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ClusterExtension, PayloadError> {
        let table: fb::ClusterExtension<'_> = root(bytes, FLATBUFFER_TABLES_MAX)?;
        let further = table.further_invitations().unwrap_or_default();
        Ok(ClusterExtension {
            users: table.users().map(UserList::of_table).transpose()?.unwrap_or_default(),
            further_invitations: further.iter().map(|one| (one.invitation(), NodeNumber(one.node()))).collect(),
        })
    }
}
