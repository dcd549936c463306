//! Requests about the cluster and its nodes, and their replies.

use super::encode::{Encoder, words};
use super::{PayloadError, Request, fb};
use crate::calls::{Payload as _, PlanCluster};
use crate::frame::{FrameKind, push_frame};
use crate::payload::{create_problems, problems};
use dkc_types::cluster::{
    ClusterChange, ClusterSettings, ClusterStatus, NodeDescription, NodeState, NodeStatus, SettingsChange,
};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NodeId, NodeNumber, Revision};
use dkc_types::limits::{ADDRESS_BYTES_MAX, NODES_MAX, ZONE_BYTES_MAX};
use dkc_types::operator::{ClusterPlan, Invitation, OperatorKey, PlannedNode};
use flatbuffers::{FlatBufferBuilder, WIPOffset};

impl Encoder {
    /// Asks for the state of the cluster.
    pub fn cluster_status(&mut self, out: &mut Vec<u8>, request_id: u64) {
        let root = fb::ClusterStatusRequest::create(&mut self.builder, &fb::ClusterStatusRequestArgs {});
        self.finish(out, FrameKind::ClusterStatus, request_id, root);
    }

    /// Changes the cluster.
    ///
    /// # Panics
    /// If the change is a new node, which needs an invitation, or about a namespace ([`Encoder::namespaces`]).
    pub fn change_cluster(&mut self, out: &mut Vec<u8>, request_id: u64, key: OperatorKey, change: &ClusterChange) {
        let (key_low, key_high) = words(key.0);
        let of_node =
            |kind, node: NodeNumber| fb::ChangeClusterRequestArgs { kind, node: node.0, ..Default::default() };
        let fields = match change {
            ClusterChange::Drain { node, micros } => {
                fb::ChangeClusterRequestArgs { micros: *micros, ..of_node(fb::ClusterChangeKind::Drain, *node) }
            }
            ClusterChange::Decommission(node) => of_node(fb::ClusterChangeKind::Decommission, *node),
            ClusterChange::Recommission(node) => of_node(fb::ClusterChangeKind::Recommission, *node),
            ClusterChange::Configure(settings) => fb::ChangeClusterRequestArgs {
                kind: fb::ClusterChangeKind::Configure,
                settings: Some(create_settings(&mut self.builder, settings)),
                ..Default::default()
            },
            ClusterChange::ChangeSettings(change) => fb::ChangeClusterRequestArgs {
                kind: fb::ClusterChangeKind::ChangeSettings,
                new_copies: change.copies,
                new_dead_after_micros: change.dead_after_micros,
                new_balance: change.balance,
                ..Default::default()
            },
            ClusterChange::SetMinShards(shards) => fb::ChangeClusterRequestArgs {
                kind: fb::ClusterChangeKind::SetMinShards,
                min_shards: *shards,
                ..Default::default()
            },
            ClusterChange::Join { .. } => panic!("a node joins with an invitation"),
            ClusterChange::CreateNamespace(_)
            | ClusterChange::ClearNamespace { .. }
            | ClusterChange::DropNamespace(_)
            | ClusterChange::DropPlainNamespace(_)
            | ClusterChange::SetNamespace { .. }
            | ClusterChange::CreateSet(_)
            | ClusterChange::DeleteSet { .. }
            | ClusterChange::ChangeClosing { .. }
            | ClusterChange::CompleteClosing { .. }
            | ClusterChange::SettleNamespaces(_) => panic!("namespaces have requests of their own"),
        };

        let args = fb::ChangeClusterRequestArgs { key_low, key_high, ..fields };
        let root = fb::ChangeClusterRequest::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ChangeCluster, request_id, root);
    }

    /// Asks what would move if nodes left and others joined.
    pub fn plan_cluster(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        leaving: &[NodeNumber],
        joining: &[PlannedNode],
    ) {
        let plan = PlanCluster { leaving: leaving.to_vec(), joining: joining.to_vec() };
        push_frame(out, FrameKind::PlanCluster, request_id, &plan.encode());
    }

    /// Encodes the reply to `ClusterStatus`. Leaves out the incarnations of the nodes.
    pub fn cluster_status_reply(&mut self, out: &mut Vec<u8>, request_id: u64, status: &ClusterStatus) {
        let nodes: Vec<_> = status.nodes.iter().map(|node| self.node(node)).collect();
        let args = fb::ClusterStatusReplyArgs {
            revision: status.revision.0,
            settings: Some(create_settings(&mut self.builder, &status.settings)),
            nodes: Some(self.builder.create_vector(&nodes)),
            shards: status.shards,
            shards_lacking_copies: status.shards_lacking_copies,
            shards_without_leader: status.shards_without_leader,
            problems: create_problems(&mut self.builder, &status.problems),
            min_shards: status.min_shards,
            splits: status.splits,
            splits_pending: status.splits_pending,
        };
        let root = fb::ClusterStatusReply::create(&mut self.builder, &args);
        self.finish(out, FrameKind::ClusterStatusReply, request_id, root);
    }

    /// Encodes the reply to `ChangeCluster`.
    pub fn change_cluster_reply(&mut self, out: &mut Vec<u8>, request_id: u64, node: NodeNumber) {
        let root = fb::ChangeClusterReply::create(&mut self.builder, &fb::ChangeClusterReplyArgs { node: node.0 });
        self.finish(out, FrameKind::ChangeClusterReply, request_id, root);
    }

    /// Encodes the reply to `PlanCluster`.
    pub fn plan_cluster_reply(&mut self, out: &mut Vec<u8>, request_id: u64, plan: &ClusterPlan) {
        push_frame(out, FrameKind::PlanClusterReply, request_id, &plan.encode());
    }

    fn node(&mut self, node: &NodeStatus) -> WIPOffset<fb::ClusterNode<'static>> {
        let description = &node.description;
        let args = fb::ClusterNodeArgs {
            number: node.number.0,
            node: description.node.0,
            state: fb::NodeState(node.state as u8),
            stores: description.stores,
            zone: Some(self.builder.create_string(&description.zone)),
            address: Some(self.builder.create_string(&description.clients)),
            peer_address: Some(self.builder.create_string(&description.peers)),
            drained_micros: node.drained_micros,
            silent_micros: node.silent_micros,
            replicas: node.replicas,
            leaders: node.leaders,
            memory_bytes: node.memory_bytes,
            memory_bytes_max: description.memory_bytes_max,
            pending_replicas: node.pending_replicas,
            pending_bytes: node.pending_bytes,
        };
        fb::ClusterNode::create(&mut self.builder, &args)
    }
}

pub(super) fn decode_change(table: fb::ChangeClusterRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let key = OperatorKey(u128::from(table.key_high()) << 64 | u128::from(table.key_low()));
    let node = NodeNumber(table.node());
    let change = match table.kind() {
        fb::ClusterChangeKind::Drain => ClusterChange::Drain { node, micros: table.micros() },
        fb::ClusterChangeKind::Decommission => ClusterChange::Decommission(node),
        fb::ClusterChangeKind::Recommission => ClusterChange::Recommission(node),
        fb::ClusterChangeKind::Configure => match table.settings() {
            Some(settings) => ClusterChange::Configure(decode_settings(settings)),
            None => return Err(PayloadError::malformed("the settings are missing")),
        },
        fb::ClusterChangeKind::ChangeSettings => ClusterChange::ChangeSettings(SettingsChange {
            copies: table.new_copies(),
            dead_after_micros: table.new_dead_after_micros(),
            balance: table.new_balance(),
        }),
        fb::ClusterChangeKind::SetMinShards => ClusterChange::SetMinShards(table.min_shards()),
        other => {
            let text = format!("the server does not know change {} of a cluster", other.0);
            return Err(PayloadError { code: ErrorCode::Unsupported, text });
        }
    };
    Ok(Request::ChangeCluster { key, change })
}

pub(super) fn decode_finalize(table: fb::FinalizeRequest<'_>) -> Result<Request<'_>, PayloadError> {
    let without = table.without().unwrap_or_default();
    if without.len() > NODES_MAX {
        return Err(PayloadError::too_large("lost nodes", without.len(), NODES_MAX));
    }
    Ok(Request::Finalize { without: without.iter().map(NodeId).collect() })
}

pub(crate) fn create_join<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    invitation: &Invitation,
    description: &NodeDescription,
) -> WIPOffset<fb::JoinClusterRequest<'a>> {
    let (mac_low, mac_high) = words(invitation.mac);
    let args = fb::JoinClusterRequestArgs {
        invitation: invitation.number,
        replaces: invitation.replaces.unwrap_or_default().0,
        mac_low,
        mac_high,
        node: description.node.0,
        incarnation: description.incarnation,
        stores: description.stores,
        zone: Some(builder.create_string(&description.zone)),
        address: Some(builder.create_string(&description.clients)),
        peer_address: Some(builder.create_string(&description.peers)),
        memory_bytes_max: description.memory_bytes_max,
    };
    fb::JoinClusterRequest::create(builder, &args)
}

pub(crate) fn join_of(table: fb::JoinClusterRequest<'_>) -> Result<(Invitation, NodeDescription), PayloadError> {
    let text = |what: &str, text: Option<&str>, bytes_max: usize| {
        let text = text.unwrap_or_default();
        match text.len() <= bytes_max {
            true => Ok(text.to_owned()),
            false => Err(PayloadError::too_large(what, text.len(), bytes_max)),
        }
    };

    let invitation = Invitation {
        number: table.invitation(),
        replaces: Some(NodeNumber(table.replaces())).filter(|node| *node != NodeNumber(0)),
        mac: u128::from(table.mac_high()) << 64 | u128::from(table.mac_low()),
    };
    let description = NodeDescription {
        node: NodeId(table.node()),
        incarnation: table.incarnation(),
        stores: table.stores(),
        zone: text("bytes of a zone", table.zone(), ZONE_BYTES_MAX)?,
        clients: text("bytes of an address", table.address(), ADDRESS_BYTES_MAX)?,
        peers: text("bytes of an address", table.peer_address(), ADDRESS_BYTES_MAX)?,
        memory_bytes_max: table.memory_bytes_max(),
    };
    Ok((invitation, description))
}

pub(super) fn decode_status(table: fb::ClusterStatusReply<'_>) -> Result<ClusterStatus, PayloadError> {
    let nodes = table.nodes();
    if nodes.len() > NODES_MAX {
        return Err(PayloadError::too_large("nodes of a cluster", nodes.len(), NODES_MAX));
    }
    Ok(ClusterStatus {
        revision: Revision(table.revision()),
        settings: decode_settings(table.settings()),
        nodes: nodes.iter().map(decode_node).collect(),
        shards: table.shards(),
        shards_lacking_copies: table.shards_lacking_copies(),
        shards_without_leader: table.shards_without_leader(),
        problems: problems(table.problems())?,
        min_shards: table.min_shards(),
        splits: table.splits(),
        splits_pending: table.splits_pending(),
    })
}

pub(crate) fn create_settings<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    settings: &ClusterSettings,
) -> WIPOffset<fb::ClusterSettings<'a>> {
    let ClusterSettings { copies, dead_after_micros, balance } = *settings;
    fb::ClusterSettings::create(builder, &fb::ClusterSettingsArgs { copies, dead_after_micros, balance })
}

pub(crate) fn decode_settings(table: fb::ClusterSettings<'_>) -> ClusterSettings {
    ClusterSettings { copies: table.copies(), dead_after_micros: table.dead_after_micros(), balance: table.balance() }
}

fn decode_node(table: fb::ClusterNode<'_>) -> NodeStatus {
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    NodeStatus {
        number: NodeNumber(table.number()),
        description: NodeDescription {
            node: NodeId(table.node()),
            incarnation: 0,
            stores: table.stores(),
            zone: text(table.zone()),
            clients: text(table.address()),
            peers: text(table.peer_address()),
            memory_bytes_max: table.memory_bytes_max(),
        },
        // A state of a newer version: the node is still there.
        state: NodeState::from_u8(table.state().0).unwrap_or_default(),
        drained_micros: table.drained_micros(),
        silent_micros: table.silent_micros(),
        replicas: table.replicas(),
        leaders: table.leaders(),
        memory_bytes: table.memory_bytes(),
        pending_bytes: table.pending_bytes(),
        pending_replicas: table.pending_replicas(),
    }
}

#[cfg(test)]
mod tests {
    use crate::calls::AnyControl;
    use crate::calls::admission::Admit;
    use crate::client::cluster::*;
    use crate::client::{Reply, decode_reply, decode_request};
    use crate::frame::Frame;
    use dkc_types::limits::{
        CLUSTER_PROBLEMS_MAX, ERROR_TEXT_BYTES_MAX, PLANNED_NODES_MAX, REPLY_BYTES_MAX, STORES_MAX,
    };
    use dkc_types::operator::{InvitationPurpose, JoinProof};

    const KEY: OperatorKey = OperatorKey(5 << 64 | 6);

    fn frame_of(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> (u8, Vec<u8>) {
        let mut out = Vec::new();
        write(&mut Encoder::new(), &mut out);
        let frame = Frame::parse(&out, REPLY_BYTES_MAX).expect("intact").expect("whole");
        assert_eq!(frame.request_id, 77);
        (frame.kind, frame.payload.to_vec())
    }

    fn refusal(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> ErrorCode {
        let (kind, payload) = frame_of(write);
        decode_request(kind, &payload).expect_err("it breaks a rule").code
    }

    fn reply_of(write: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Result<Reply, PayloadError> {
        let (kind, payload) = frame_of(write);
        decode_reply(kind, &payload)
    }

    fn description() -> NodeDescription {
        NodeDescription {
            node: NodeId(u64::MAX),
            incarnation: 9,
            stores: 8,
            zone: "z".repeat(ZONE_BYTES_MAX),
            clients: "a".repeat(ADDRESS_BYTES_MAX),
            peers: "db4:8400".into(),
            memory_bytes_max: 1 << 33,
        }
    }

    fn changes() -> [ClusterChange; 7] {
        let node = NodeNumber(3);
        let settings = ClusterSettings { copies: 5, dead_after_micros: 1 << 40, balance: true };
        [
            ClusterChange::Drain { node, micros: 1 << 40 },
            ClusterChange::Decommission(node),
            ClusterChange::Recommission(node),
            ClusterChange::Configure(settings),
            ClusterChange::ChangeSettings(SettingsChange { balance: Some(false), ..SettingsChange::default() }),
            ClusterChange::ChangeSettings(SettingsChange {
                copies: Some(1),
                dead_after_micros: Some(0),
                balance: None,
            }),
            ClusterChange::SetMinShards(48),
        ]
    }

    fn status() -> ClusterStatus {
        let node = NodeStatus {
            number: NodeNumber(1),
            description: NodeDescription { incarnation: 0, ..description() },
            state: NodeState::Leaving,
            drained_micros: 2,
            silent_micros: 3,
            replicas: 4,
            leaders: 5,
            memory_bytes: 6,
            pending_bytes: 7,
            pending_replicas: 8,
        };
        ClusterStatus {
            revision: Revision(9),
            settings: ClusterSettings { copies: 3, dead_after_micros: 10, balance: false },
            nodes: vec![node.clone(), NodeStatus { state: NodeState::Removed, ..node }],
            shards: 11,
            shards_lacking_copies: 12,
            shards_without_leader: 13,
            problems: vec!["no room".into(), String::new()],
            min_shards: 14,
            splits: 15,
            splits_pending: 16,
        }
    }

    fn admit(invitation: Invitation, description: NodeDescription) -> AnyControl {
        Admit { invitation, purpose: InvitationPurpose::Rebuild, proof: JoinProof(1), description }.into()
    }

    #[test]
    fn requests_about_the_cluster_round_trip() {
        let (kind, payload) = frame_of(|encoder, out| encoder.cluster_status(out, 77));
        assert!(matches!(decode_request(kind, &payload), Ok(Request::ClusterStatus)));
        for expected in changes() {
            let (kind, payload) = frame_of(|encoder, out| encoder.change_cluster(out, 77, KEY, &expected));
            let decoded = decode_request(kind, &payload);
            assert!(matches!(decoded, Ok(Request::ChangeCluster { key: KEY, change }) if change == expected));
        }
        let (kind, payload) = frame_of(|encoder, out| encoder.finalize_without(out, 77, &[NodeId(3)]));
        assert!(matches!(decode_request(kind, &payload), Ok(Request::Finalize { without }) if without == [NodeId(3)]));
        let (leaves, joins) = ([NodeNumber(2)], [PlannedNode { stores: 4, memory_bytes_max: 1 << 33 }; 2]);
        let (kind, payload) = frame_of(|encoder, out| encoder.plan_cluster(out, 77, &leaves, &joins));
        let Ok(Request::PlanCluster { leaving, joining }) = decode_request(kind, &payload) else { panic!("no plan") };
        assert_eq!((&leaving[..], &joining[..]), (&leaves[..], &joins[..]));
    }

    #[test]
    fn requests_about_the_cluster_have_limits() {
        let plan = |leaving: usize, joining: usize, stores| {
            let (leaving, node) = (vec![NodeNumber(2); leaving], PlannedNode { stores, memory_bytes_max: 1 });
            refusal(|encoder, out| encoder.plan_cluster(out, 77, &leaving, &vec![node; joining]))
        };
        assert_eq!(plan(PLANNED_NODES_MAX + 1, 1, 1), ErrorCode::TooLarge);
        assert_eq!(plan(1, PLANNED_NODES_MAX + 1, 1), ErrorCode::TooLarge);
        assert_eq!(plan(0, 1, 0), ErrorCode::Malformed);
        assert_eq!(plan(0, 1, STORES_MAX as u16 + 1), ErrorCode::Malformed);
        let invitation = Invitation { number: 1, replaces: None, mac: 2 };
        for long in [
            NodeDescription { zone: "z".repeat(ZONE_BYTES_MAX + 1), ..description() },
            NodeDescription { clients: "a".repeat(ADDRESS_BYTES_MAX + 1), ..description() },
            NodeDescription { peers: "a".repeat(ADDRESS_BYTES_MAX + 1), ..description() },
        ] {
            let code = refusal(|encoder, out| encoder.control(out, 77, &admit(invitation, long.clone())));
            assert_eq!(code, ErrorCode::TooLarge);
        }
    }

    #[test]
    fn changes_that_this_version_does_not_know_are_refused() {
        let change = |kind| {
            let mut builder = flatbuffers::FlatBufferBuilder::new();
            let args = fb::ChangeClusterRequestArgs { kind, ..Default::default() };
            let root = fb::ChangeClusterRequest::create(&mut builder, &args);
            builder.finish_minimal(root);
            decode_request(FrameKind::ChangeCluster as u8, builder.finished_data()).expect_err("refused").code
        };
        assert_eq!(change(fb::ClusterChangeKind(200)), ErrorCode::Unsupported);
        assert_eq!(change(fb::ClusterChangeKind::Configure), ErrorCode::Malformed, "without settings");
    }

    #[test]
    fn replies_about_the_cluster_round_trip() {
        for status in [status(), ClusterStatus::default()] {
            let reply = reply_of(|encoder, out| encoder.cluster_status_reply(out, 77, &status));
            assert_eq!(reply, Ok(Reply::ClusterStatus(status)));
        }
        let reply = reply_of(|encoder, out| encoder.change_cluster_reply(out, 77, NodeNumber(5)));
        assert_eq!(reply, Ok(Reply::ChangeCluster(NodeNumber(5))));
        let plan = ClusterPlan { replicas: 1, bytes: 2, busiest_bytes: 3, problems: vec!["no room".into()], splits: 4 };
        assert_eq!(reply_of(|encoder, out| encoder.plan_cluster_reply(out, 77, &plan)), Ok(Reply::PlanCluster(plan)));
    }

    #[test]
    fn the_largest_cluster_can_be_described() {
        let node = status().nodes.remove(0);
        let problems = vec!["p".repeat(ERROR_TEXT_BYTES_MAX); CLUSTER_PROBLEMS_MAX];
        let mut status = ClusterStatus { nodes: vec![node.clone(); NODES_MAX], problems, ..status() };
        let reply = reply_of(|encoder, out| encoder.cluster_status_reply(out, 77, &status));
        assert_eq!(reply, Ok(Reply::ClusterStatus(status.clone())));
        status.nodes.push(node);
        assert!(reply_of(|encoder, out| encoder.cluster_status_reply(out, 77, &status)).is_err());
        let problems = vec![String::new(); CLUSTER_PROBLEMS_MAX + 1];
        let many = ClusterStatus { problems, ..ClusterStatus::default() };
        assert!(reply_of(|encoder, out| encoder.cluster_status_reply(out, 77, &many)).is_err());
    }

    // Each payload is decoded as if its checksum were right. The result may be wrong, but nothing may panic.
    #[test]
    fn damaged_messages_about_the_cluster_never_panic() {
        let invitation = Invitation { number: 1, replaces: None, mac: 2 };
        let mut frames = vec![
            frame_of(|encoder, out| encoder.plan_cluster(out, 77, &[NodeNumber(1)], &[PlannedNode::default()])),
            frame_of(|encoder, out| encoder.control(out, 77, &admit(invitation, description()))),
            frame_of(|encoder, out| encoder.cluster_status_reply(out, 77, &status())),
        ];
        frames.extend(changes().map(|change| frame_of(|encoder, out| encoder.change_cluster(out, 77, KEY, &change))));
        for (kind, payload) in frames {
            for cut in 0..payload.len() {
                let _ = (decode_request(kind, &payload[..cut]).is_ok(), decode_reply(kind, &payload[..cut]));
            }
            for bit in 0..payload.len() * 8 {
                let mut flipped = payload.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let _ = (decode_request(kind, &flipped).is_ok(), decode_reply(kind, &flipped));
            }
        }
    }
}
