//! Learns which namespaces are not spread key by key, so that their requests go straight to the leader.

use std::collections::BTreeMap;

use super::operation::Request;
use crate::{LocalState, Metering, Namespace, NamespaceInfo};
use dkc_types::hasher::KeyHasher;
use dkc_types::ids::NamespaceId;
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::client::Reply;

/// The role of each metered namespace, companion and one-shard namespace that replies have named, and whether it is the
/// last of these. A key of an unknown one takes an extra hop.
#[derive(Debug, Default)]
pub(super) struct Hashers(BTreeMap<NamespaceId, (Metering, bool)>);

impl Hashers {
    #[inline]
    pub(super) fn of(&self, namespace: NamespaceId, seed_of_cluster: u64) -> KeyHasher {
        let (metering, is_one_shard) = self.0.get(&namespace).copied().unwrap_or_default();
        KeyHasher::new(namespace, metering, is_one_shard, seed_of_cluster)
    }

    /// Notes the namespaces that a reply names.
    #[cold]
    pub(super) fn learn(&mut self, request: &Request, reply: &Reply) {
        let entry = |&Namespace { id, metering, is_one_shard, .. }: &Namespace| {
            (metering != Metering::Off || is_one_shard).then_some((id, (metering, is_one_shard)))
        };
        let described = match (request, reply) {
            // The list is complete, so this also forgets the namespaces that were dropped.
            (_, Reply::Namespaces(all)) => return self.0 = all.iter().filter_map(entry).collect(),
            (Request::Call(call), Reply::Call(bytes)) => match **call {
                AnyControl::CreateCalendar(_) | AnyControl::DescribeNamespace(_) => NamespaceInfo::decode(bytes).ok(),
                AnyControl::ReadLocalState(_) => LocalState::decode(bytes).ok().and_then(|state| state.namespace),
                _ => None,
            },
            _ => None,
        };
        self.0.extend(described.and_then(|info| entry(&info.namespace)));
    }
}
