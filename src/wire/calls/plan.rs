//! The call behind `dkc cluster plan`. The older frames 17 and 145 carry the same two tables.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, create_problems, problems, root};
use dkc_types::ids::NodeNumber;
use dkc_types::limits::{PLANNED_NODES_MAX, STORES_MAX};
use dkc_types::operator::{ClusterPlan, PlannedNode};

/// Computes what would move if some nodes left and others joined. It changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanCluster {
    /// The nodes that would leave, at most [`PLANNED_NODES_MAX`].
    pub leaving: Vec<NodeNumber>,
    /// The nodes that would join, at most [`PLANNED_NODES_MAX`].
    pub joining: Vec<PlannedNode>,
}

impl Control for PlanCluster {
    type Reply = ClusterPlan;
}

impl Payload for PlanCluster {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let planned = |node: &PlannedNode| fb::PlannedNode::new(node.memory_bytes_max, node.stores, 0, 0);
        let args = fb::PlanClusterRequestArgs {
            leaving: Some(builder.create_vector_from_iter(self.leaving.iter().map(|node| node.0))),
            joining: Some(builder.create_vector_from_iter(self.joining.iter().map(planned))),
        };
        let table = fb::PlanClusterRequest::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<PlanCluster, PayloadError> {
        let table: fb::PlanClusterRequest<'_> = root(bytes, 1)?;
        let leaving = table.leaving().unwrap_or_default();
        let joining = table.joining().unwrap_or_default();
        let count = leaving.len().max(joining.len());
        if count > PLANNED_NODES_MAX {
            return Err(PayloadError::too_large("nodes of a plan", count, PLANNED_NODES_MAX));
        }

        let planned = |node: &fb::PlannedNode| match usize::from(node.stores()) {
            1..=STORES_MAX => Ok(PlannedNode { stores: node.stores(), memory_bytes_max: node.memory_bytes_max() }),
            stores => Err(PayloadError::malformed(format!("a node has 1 to {STORES_MAX} stores, not {stores}"))),
        };
        let joining = joining.iter().map(planned).collect::<Result<_, _>>()?;
        Ok(PlanCluster { leaving: leaving.iter().map(NodeNumber).collect(), joining })
    }
}

impl Payload for ClusterPlan {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let ClusterPlan { replicas, bytes, busiest_bytes, splits, .. } = *self;
        let problems = create_problems(&mut builder, &self.problems);
        let args = fb::PlanClusterReplyArgs { replicas, bytes, busiest_bytes, problems, splits };
        let table = fb::PlanClusterReply::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ClusterPlan, PayloadError> {
        let table: fb::PlanClusterReply<'_> = root(bytes, 1)?;
        Ok(ClusterPlan {
            replicas: table.replicas(),
            bytes: table.bytes(),
            busiest_bytes: table.busiest_bytes(),
            problems: problems(table.problems())?,
            splits: table.splits(),
        })
    }
}
