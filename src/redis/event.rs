//! `DKC.INCR`: an increment with an id.
//!
//! Each event of a pipeline has its own time. A request has only the start of the period, so the events of one period share
//! it, and are applied in order. The order between periods does not matter: they have separate counts.
//!
//! An event may be sent again, but gets no `LOADING`: a library would also repeat the plain increments of its pipeline.

use super::node::Node;
use super::reply::{Effect, Failure, KeyResult};
use super::request::Call;
use super::words::Refusal;
use crate::types::error::ErrorCode;
use crate::types::ids::{NamespaceId, UnixSeconds};
use crate::types::namespace::{Limit, Namespace};
use crate::types::update::{Bounds, Update};
use crate::wire::resp::Replies;

/// The error for `IN` with an unknown name. To create the namespace would hide a typo, and count without the quota.
pub(super) const NO_NAMESPACE: &str = "ERR there is no such namespace; `dkc namespace create` creates one";

/// A `DKC.INCR`, without its key and its namespace.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) id: Vec<u8>,
    pub(super) delta: i64,
    pub(super) ttl_seconds: u32,
    pub(super) update: Update,
    pub(super) at: Option<UnixSeconds>,
}

impl Event {
    /// Its call. `namespace` is `None` for the default namespace.
    pub(super) fn call(&self, node: &dyn Node, namespace: Option<&Namespace>) -> Result<Call, Refusal> {
        let calendar = namespace.and_then(|namespace| node.calendar(namespace));
        let at = match (namespace.and_then(|namespace| namespace.periods), self.at) {
            (_, Some(at)) if let Some(calendar) = calendar => Some(calendar.start(at, 0)),
            (Some(periods), Some(at)) => Some(periods.start(periods.number(at))),
            (Some(_), None) => return Err("ERR the namespace has periods: give the time of the event with AT".into()),
            (None, Some(_)) => return Err("ERR AT needs a namespace with periods: name it with IN".into()),
            (None, None) => None,
        };
        let namespace = namespace.map_or(NamespaceId::DEFAULT, |namespace| namespace.id);
        Ok(Call::Events { namespace, at, update: self.update, ttl_seconds: self.ttl_seconds })
    }

    /// Writes the present count and whether the event was new, or its refusal.
    pub(super) fn reply(
        &self,
        KeyResult { code, value, .. }: KeyResult,
        limit: Option<Limit>,
        replies: &mut Replies<'_>,
    ) {
        let out_of_bounds = ErrorCode::OutOfBounds.cause();
        match code {
            ErrorCode::Ok | ErrorCode::Duplicate => {
                replies.array(2);
                replies.integer(value);
                replies.integer((code == ErrorCode::Ok).into());
            }
            ErrorCode::OutOfBounds => {
                let reported = limit.unwrap_or(Limit { bounds: Bounds::NONE, resets_at: None });
                let limit = Limit { bounds: self.update.bounds_in(reported.bounds), ..reported };
                replies.error(&format!("ERR {out_of_bounds}: {}", limit.explain(value)));
            }
            ErrorCode::RefusedBefore => replies.error(&format!("ERR {out_of_bounds}: {}", code.advice())),
            ErrorCode::OtherDelta => replies.error(&format!("ERR {}", code.advice())),
            code => replies.error(&Failure::Code(code).text(Effect::Counts)),
        }
    }
}
