//! The handlers of the calls about calendar namespaces. `cluster/namespaces/calendars.rs` has the rules.

use crate::store::calls::{CallError, Handled};
use crate::store::meta::MetaShard;
use dkc_cluster::namespaces::Namespaces;
use dkc_cluster::state::ChangeError;
use dkc_types::error::{ErrorCode, NO_CLUSTER_TIME};
use dkc_wire::calls::calendars::{CreateCalendar, DescribeNamespace, SetZone};

pub(crate) fn describe(meta: &MetaShard, DescribeNamespace(id): &DescribeNamespace) -> Handled<DescribeNamespace> {
    Ok(meta.cluster.namespaces().describe(*id).ok_or(ErrorCode::NoNamespace)?)
}

pub(crate) fn create(meta: &mut MetaShard, call: &CreateCalendar) -> Handled<CreateCalendar> {
    change(meta, |all| all.create_calendar(call))?;
    let id = meta.cluster.namespaces().named(&call.name).ok_or(ErrorCode::NoNamespace)?.id;
    describe(meta, &DescribeNamespace(id))
}

pub(crate) fn set_zone(meta: &mut MetaShard, call: &SetZone) -> Handled<SetZone> {
    if call.time.0 == 0 {
        return Err(CallError::Refused(ErrorCode::Unavailable, NO_CLUSTER_TIME.to_owned()));
    }
    change(meta, |all| all.set_zone(call))?;
    describe(meta, &DescribeNamespace(call.id))
}

fn change(
    meta: &mut MetaShard,
    change: impl FnOnce(&mut Namespaces) -> Result<bool, ChangeError>,
) -> Result<(), CallError> {
    // Checkpoints leave out a state without nodes. The controller writes them as soon as it leads.
    if meta.cluster.is_empty() {
        return Err(CallError::Postponed);
    }
    meta.cluster.change_namespaces(change).map_err(|why| CallError::Refused(ErrorCode::Refused, why.to_string()))
}
