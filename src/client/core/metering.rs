//! Learns which namespaces hash their keys by group, so that their requests go straight to the leader.

use std::collections::BTreeMap;

use super::operation::Request;
use crate::{LocalState, Metering, Namespace, NamespaceInfo};
use dkc_types::ids::NamespaceId;
use dkc_wire::calls::{AnyControl, Payload};
use dkc_wire::client::Reply;

/// Notes the roles of the namespaces that a reply names.
#[cold]
pub(super) fn learn_metering(roles: &mut BTreeMap<NamespaceId, Metering>, request: &Request, reply: &Reply) {
    let role =
        |namespace: &Namespace| (namespace.metering != Metering::Off).then_some((namespace.id, namespace.metering));
    let described = match (request, reply) {
        // The list is complete, so this also forgets the namespaces that were dropped.
        (_, Reply::Namespaces(all)) => return *roles = all.iter().filter_map(role).collect(),
        (Request::Call(call), Reply::Call(bytes)) => match **call {
            AnyControl::CreateCalendar(_) | AnyControl::DescribeNamespace(_) => NamespaceInfo::decode(bytes).ok(),
            AnyControl::ReadLocalState(_) => LocalState::decode(bytes).ok().and_then(|state| state.namespace),
            _ => None,
        },
        _ => None,
    };
    roles.extend(described.and_then(|info| role(&info.namespace)));
}
