//! `DKC.INCR`: an increment with an id.
//!
//! Each event of a pipeline has its own time, which travels in a column. So the events of one period share a request,
//! and are applied in order. The order between periods does not matter: they have separate counts.
//!
//! An event may be sent again, but gets no `LOADING`: a library would also repeat the plain increments of its pipeline.
//!
//! `NoPeriod` means too old or too early. So a refused event reads the present period, whose reply has the cluster's
//! time. An event that was only a little early gets `UNAVAILABLE`, and the client sends it again.

use std::ops::ControlFlow;

use super::node::{Node, period_start};
use super::reply::{Effect, Failure, KeyResult, Outcome};
use super::request::Call;
use super::words::Refusal;
use crate::types::error::ErrorCode;
use crate::types::ids::{NamespaceId, UnixMillis, UnixSeconds};
use crate::types::namespace::{Limit, Namespace};
use crate::types::update::{Bounds, Update};
use crate::wire::resp::Replies;

/// The error for `IN` with an unknown name. To create the namespace would hide a typo, and count without the quota.
pub(super) const NO_NAMESPACE: &str = "ERR there is no such namespace; `dkc namespace create` creates one";

const TOO_EARLY: &str = "UNAVAILABLE the event's period has not begun by the cluster's clock; this attempt was not \
                         applied, so send it again";

/// A period that begins later than this is refused for good. Otherwise a time in milliseconds would block a queue.
const EARLY_SECONDS_MAX: u64 = 300;
/// The time between a refusal and the read of the clock, at most. The period may begin meanwhile.
const CLOCK_READ_SECONDS_MAX: u64 = 10;

/// A `DKC.INCR`, without its key and its namespace.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) id: Vec<u8>,
    pub(super) delta: i64,
    pub(super) ttl_seconds: u32,
    pub(super) update: Update,
    pub(super) at: Option<UnixSeconds>,
    /// The start of its period, after `NoPeriod`.
    pub(super) refused_period: Option<UnixSeconds>,
}

impl Event {
    /// The bytes that its id and its time take in a request.
    pub(super) fn request_bytes(&self) -> usize {
        self.id.len() + size_of::<u32>() + self.at.map_or(0, |_| size_of::<u64>())
    }

    /// Its call. `namespace` is `None` for the default namespace.
    pub(super) fn call(&self, node: &dyn Node, namespace: Option<&Namespace>) -> Result<Call, Refusal> {
        let at = match (namespace.filter(|namespace| namespace.periods.is_some()), self.at) {
            (Some(namespace), Some(at)) => period_start(node, namespace, at),
            (Some(_), None) => return Err("ERR the namespace has periods: give the time of the event with AT".into()),
            (None, Some(_)) => return Err("ERR AT needs a namespace with periods: name it with IN".into()),
            (None, None) => None,
        };
        let namespace = namespace.map_or(NamespaceId::DEFAULT, |namespace| namespace.id);
        if self.refused_period.is_some() {
            return Ok(Call::Read(namespace, None));
        }
        Ok(Call::Events { namespace, at, update: self.update, ttl_seconds: self.ttl_seconds })
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(&mut self, call: &Call, outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let (result, limit) = match outcome {
            Outcome::Keys(&[result], limit) => (result, limit),
            Outcome::Failed(Failure::Code(ErrorCode::NoPeriod)) => (KeyResult::of(ErrorCode::NoPeriod, 0), None),
            Outcome::Failed(failure) => {
                failure.write(Effect::Counts, replies);
                return ControlFlow::Break(());
            }
            _ => (KeyResult::of(ErrorCode::Unknown, 0), None),
        };

        match (call, result.code) {
            (Call::Events { at: Some(start), .. }, ErrorCode::NoPeriod) => {
                self.refused_period = Some(*start);
                return ControlFlow::Continue(());
            }
            (Call::Read(..), ErrorCode::Ok | ErrorCode::NoKey) if self.was_early(result.time) => {
                replies.error(TOO_EARLY);
            }
            (Call::Read(..), ErrorCode::Ok | ErrorCode::NoKey) => {
                // Late events are normal. One far in the future is a mistake, such as a time in milliseconds.
                let text = Failure::Code(ErrorCode::NoPeriod).text(Effect::Counts);
                let is_future = self.refused_period.is_some_and(|start| start.0 > result.time.0 / 1_000);
                if is_future { replies.refusal(&text) } else { replies.error(&text) }
            }
            // Without the time, the refusal is not known to be final.
            (Call::Read(..), _) => Failure::Code(ErrorCode::Unavailable).write(Effect::Counts, replies),
            _ => self.reply(result, limit, replies),
        }
        ControlFlow::Break(())
    }

    /// Whether its period was refused shortly before its start.
    fn was_early(&self, time: UnixMillis) -> bool {
        let seconds = time.0 / 1_000;
        let near = seconds.saturating_sub(CLOCK_READ_SECONDS_MAX)..=seconds + EARLY_SECONDS_MAX;
        self.refused_period.is_some_and(|start| near.contains(&start.0))
    }

    /// Writes the present count and whether the event was new, or its refusal.
    fn reply(&self, KeyResult { code, value, .. }: KeyResult, limit: Option<Limit>, replies: &mut Replies<'_>) {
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
                replies.error(&format!("ERR {out_of_bounds}: {}", limit.explain_increment(value, self.delta)));
            }
            ErrorCode::RefusedBefore => replies.error(&format!("ERR {out_of_bounds}: {}", code.advice())),
            ErrorCode::OtherDelta | ErrorCode::TooOld => replies.error(&format!("ERR {}", code.advice())),
            code => Failure::Code(code).write(Effect::Counts, replies),
        }
    }
}
