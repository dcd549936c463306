//! The call that reads a node's own copy of the cluster state. It works without a majority.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, calendars, fb, finish};
use crate::client::namespaces::checked_name;
use crate::payload::{PayloadError, root};
use dkc_types::calendar::NamespaceInfo;
use dkc_types::ids::{NodeId, NodeNumber};
use dkc_types::limits::NODES_MAX;

/// Asks a node what it knows without the meta shard. That may be out of date, so use it only for local reads.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadLocalState {
    /// The numbers of the nodes.
    Nodes,
    /// The namespace with this name, and its calendar.
    Namespace(String),
}

/// The reply to [`ReadLocalState`]. What was not asked for is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalState {
    /// Node 1, 2 and so on, with the removed ones. Empty if the node has no cluster state.
    pub nodes: Vec<NodeId>,
    /// `None` if the node does not know it, or the user may not read it. The node may just not have learned of it yet.
    pub namespace: Option<NamespaceInfo>,
}

impl LocalState {
    #[doc(hidden)]
    pub fn new(nodes: Vec<NodeId>, namespace: Option<NamespaceInfo>) -> LocalState {
        LocalState { nodes, namespace }
    }

    /// Maximum size of a reply.
    pub(crate) const BYTES_MAX: usize = NODES_MAX * size_of::<NodeId>() + calendars::REPLY_BYTES_MAX;

    /// The number of a node.
    #[must_use]
    pub fn number_of(&self, node: NodeId) -> Option<NodeNumber> {
        (1..).zip(&self.nodes).find(|(_, known)| **known == node).map(|(number, _)| NodeNumber(number))
    }
}

impl Control for ReadLocalState {
    type Reply = LocalState;
}

impl ReadLocalState {
    /// The namespace that it asks for, or `None` if it asks for the nodes.
    #[doc(hidden)]
    pub fn namespace(&self) -> Option<&str> {
        match self {
            ReadLocalState::Nodes => None,
            ReadLocalState::Namespace(name) => Some(name),
        }
    }
}

impl Payload for ReadLocalState {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let namespace = self.namespace().map(|name| builder.create_string(name));
        let table = fb::ReadLocalState::create(&mut builder, &fb::ReadLocalStateArgs { namespace });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ReadLocalState, PayloadError> {
        match root::<fb::ReadLocalState<'_>>(bytes, 1)?.namespace() {
            None => Ok(ReadLocalState::Nodes),
            name => checked_name(name).map(ReadLocalState::Namespace),
        }
    }
}

impl Payload for LocalState {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::LocalStateArgs {
            nodes: Some(builder.create_vector_from_iter(self.nodes.iter().map(|node| node.0))),
            namespace: self.namespace.as_ref().map(|info| calendars::create_info(&mut builder, info)),
        };
        let table = fb::LocalState::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<LocalState, PayloadError> {
        let table: fb::LocalState<'_> = root(bytes, 1 + calendars::INFO_TABLES_MAX)?;
        if table.nodes().len() > NODES_MAX {
            return Err(PayloadError::too_large("nodes", table.nodes().len(), NODES_MAX));
        }
        let namespace = table.namespace().map(calendars::decode_info).transpose()?;
        Ok(LocalState { nodes: table.nodes().iter().map(NodeId).collect(), namespace })
    }
}
