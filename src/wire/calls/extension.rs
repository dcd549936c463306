//! What calls have added to the cluster state. The rest of the state has an encoding that cannot gain fields
//! (`cluster/codec.rs`), so from format level 5 on this flatbuffer follows it.

use flatbuffers::FlatBufferBuilder;

use super::users::UserList;
use super::{Payload, fb, finish};
use crate::types::limits::FLATBUFFER_TABLES_MAX;
use crate::wire::payload::{PayloadError, root};

/// The part of the cluster state that is a flatbuffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterExtension {
    /// The users, with their hashes.
    pub users: UserList,
}

impl Payload for ClusterExtension {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ClusterExtensionArgs { users: Some(self.users.create(&mut builder)) };
        let table = fb::ClusterExtension::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ClusterExtension, PayloadError> {
        let table: fb::ClusterExtension<'_> = root(bytes, FLATBUFFER_TABLES_MAX)?;
        Ok(ClusterExtension { users: table.users().map(UserList::of_table).transpose()?.unwrap_or_default() })
    }
}
