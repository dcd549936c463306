//! The use of the memory quotas on this node.

use super::calls::PendingCall;
use crate::gateway::connections::Responder;
use dkc_types::viewer::Viewer;
use dkc_wire::calls::Payload;
use dkc_wire::calls::quotas::QuotaUseList;

/// Replies with the quotas that the viewer may see. The pattern of a foreign quota would name foreign namespaces.
pub(crate) fn reply_with_own(call: &PendingCall, to: &mut Responder<'_>, viewer: &Viewer) {
    match call.result().map(QuotaUseList::decode) {
        Ok(Ok(mut list)) => {
            list.quotas.retain(|usage| viewer.may_see_quota(&usage.quota.pattern));
            to.send(|encoder, out, id| encoder.call_reply(out, id, &list.encode()));
        }
        Ok(Err(error)) => to.error(error.code, &error.text),
        Err((code, text)) => to.error(code, text),
    }
}
