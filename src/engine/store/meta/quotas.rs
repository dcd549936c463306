//! The handlers of the calls that list and change memory quotas. `cluster::quotas` has the rules.

use crate::store::calls::{CallError, Handled};
use crate::store::meta::MetaShard;
use dkc_types::error::ErrorCode;
use dkc_wire::calls::quotas::{ListQuotas, SetQuotas};

#[allow(clippy::unnecessary_wraps, clippy::trivially_copy_pass_by_ref, reason = "the signature of a handler")]
pub(crate) fn list(meta: &MetaShard, _: &ListQuotas) -> Handled<ListQuotas> {
    Ok(meta.cluster.quotas().clone())
}

pub(crate) fn set(meta: &mut MetaShard, call: &SetQuotas) -> Handled<SetQuotas> {
    // Checkpoints leave out a state without nodes. The controller writes them as soon as it leads.
    if meta.cluster.is_empty() {
        return Err(CallError::Postponed);
    }
    meta.cluster.set_quotas(call).map_err(|why| CallError::Refused(ErrorCode::Refused, why.to_string()))?;
    Ok(meta.cluster.quotas().clone())
}
