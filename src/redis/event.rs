//! The commands with an event id: `DKC.INCR` and `DKC.SETTLE`, which count, `DKC.RESERVE` and `DKC.RELEASE`, which change
//! holds, and `DKC.LOOKUP`, which reads.
//!
//! Each event of a pipeline has its own time, which travels in a column. So the events of one period share a request,
//! and are applied in order. The order between periods does not matter: they have separate counts.
//!
//! An event may be sent again, but gets no `LOADING`: a library would also repeat the plain increments of its pipeline.
//!
//! `NoPeriod` means too old or too early. So a refused event reads the present period, whose reply has the cluster's
//! time. An event that was only a little early gets `UNAVAILABLE`, and the client sends it again.

use std::ops::{ControlFlow, Range};

use super::node::{Node, period_start};
use super::reply::{Effect, Failure, KeyResult, Outcome};
use super::request::{Arguments, Call};
use super::words::Refusal;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixMillis, UnixSeconds};
use dkc_types::limits::EVENT_TTL_SECONDS_MAX;
use dkc_types::metering::{LINKS_NEED_METERING, Metering};
use dkc_types::namespace::{Limit, Namespace};
use dkc_types::reservation::{EventAction, IdState};
use dkc_types::update::{Bounds, Update};
use dkc_wire::client::{CallVerdict, IncrementReply};
use dkc_wire::resp::Replies;

/// The error for `IN` with an unknown name. To create the namespace would hide a typo, and count without the quota.
pub(super) const NO_NAMESPACE: &str = "ERR there is no such namespace; `dkc namespace create` creates one";

const TOO_EARLY: &str = "UNAVAILABLE the event's period has not begun by the cluster's clock; this attempt was not \
                         applied, so send it again";

const OTHER_AMOUNT: &str = "ERR the id already holds a different amount; release it first, or use another id";

/// A period that begins later than this is refused for good. Otherwise a time in milliseconds would block a queue.
const EARLY_SECONDS_MAX: u64 = 300;
/// The time between a refusal and the read of the clock, at most. The period may begin meanwhile.
const CLOCK_READ_SECONDS_MAX: u64 = 10;

/// A write with an event id, without its key and its namespace.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) action: EventAction,
    pub(super) id: Vec<u8>,
    pub(super) delta: i64,
    /// The TTL of the id, if it is not the namespace's.
    pub(super) ttl_seconds: Option<u32>,
    pub(super) update: Update,
    pub(super) at: Option<UnixSeconds>,
    /// The start of its period, after `NoPeriod`.
    pub(super) refused_period: Option<UnixSeconds>,
    /// The error, once a key has had no room.
    pub(super) out_of_bounds: Option<String>,
}

/// A `DKC.LOOKUP`, without its key and its namespace.
#[derive(Debug)]
pub(super) struct Lookup {
    /// Empty if the command has none.
    pub(super) id: Vec<u8>,
    pub(super) at: Option<UnixSeconds>,
    /// Whether its reply has the key's limit too. Its call sets this.
    pub(super) is_metered: bool,
}

/// The namespace and the start of the period of a command. `namespace` is `None` for the default namespace.
fn table_of(
    node: &dyn Node,
    namespace: Option<&Namespace>,
    id: &[u8],
    at: Option<UnixSeconds>,
) -> Result<(NamespaceId, Option<UnixSeconds>), Refusal> {
    let start = match (namespace.filter(|namespace| namespace.periods.is_some()), at) {
        (Some(namespace), Some(at)) => period_start(node, namespace, at),
        (Some(_), None) if !id.is_empty() => {
            return Err("ERR the namespace has periods: give the time of the event with AT".into());
        }
        (None, Some(_)) => return Err("ERR AT needs a namespace with periods: name it with IN".into()),
        (_, None) => None,
    };
    Ok((namespace.map_or(NamespaceId::DEFAULT, |namespace| namespace.id), start))
}

fn is_metered(namespace: Option<&Namespace>) -> bool {
    namespace.is_some_and(|namespace| namespace.metering == Metering::Usage)
}

/// Begins an array of this length with the count, the held amount and the state of an id.
fn write_state(length: usize, result: KeyResult, state: IdState, replies: &mut Replies<'_>) {
    replies.array(length);
    replies.integer(result.value);
    replies.integer(result.held);
    replies.string(state.name().as_bytes());
}

impl Lookup {
    /// Its call. `namespace` is `None` for the default namespace.
    pub(super) fn call(&mut self, node: &dyn Node, namespace: Option<&Namespace>) -> Result<Call, Refusal> {
        self.is_metered = is_metered(namespace);
        table_of(node, namespace, &self.id, self.at).map(|(namespace, start)| Call::ReadIds(namespace, start))
    }

    /// Writes what the shard has found.
    pub(super) fn reply(&self, result: KeyResult, limit: Option<Limit>, replies: &mut Replies<'_>) {
        write_state(3 + usize::from(self.is_metered), result, result.id_state, replies);
        match limit.map(|limit| limit.bounds.maximum) {
            _ if !self.is_metered => {}
            None | Some(i64::MAX) => replies.nil(),
            Some(maximum) => replies.integer(maximum),
        }
    }
}

impl Event {
    pub(super) fn effect(&self) -> Effect {
        if self.action.counts() { Effect::Counts } else { Effect::Writes }
    }

    /// Its call. `namespace` is `None` for the default namespace.
    pub(super) fn call(
        &self,
        node: &dyn Node,
        namespace: Option<&Namespace>,
        is_linked: bool,
    ) -> Result<Call, Refusal> {
        if is_linked && !is_metered(namespace) {
            return Err(format!("ERR {LINKS_NEED_METERING}").into());
        }
        if let Some(seconds) = self.ttl_seconds
            && let longest = namespace.map_or(EVENT_TTL_SECONDS_MAX, Namespace::id_ttl_seconds_max)
            && seconds > longest
        {
            return Err(format!("ERR IDTTL takes seconds from 1 to {longest} in this namespace").into());
        }
        let (namespace, at) = table_of(node, namespace, &self.id, self.at)?;
        if self.refused_period.is_some() {
            return Ok(Call::Read(namespace, None));
        }
        Ok(Call::Events { namespace, at, action: self.action, update: self.update, ttl_seconds: self.ttl_seconds })
    }

    /// Reduces the results of its keys, which are at these positions of the reply, to the one that reports the call.
    #[inline(never)]
    pub(super) fn keep_decisive_result(
        &mut self,
        reply: &IncrementReply,
        keys: &Range<usize>,
        arguments: &Arguments<'_>,
        results: &mut Vec<KeyResult>,
    ) {
        let CallVerdict { code, position, limit } = reply.verdict(keys, self.update);
        let nth = position - keys.start;
        self.out_of_bounds = limit.map(|limit| self.explain(arguments.key(nth), keys.len() > 1, results[nth], limit));
        results[0] = KeyResult { code, ..results[nth] };
        results.truncate(1);
    }

    /// The error for a key without room. Programs read the fields at its end; the key is last, because it may have spaces.
    fn explain(&self, key: &[u8], is_linked: bool, KeyResult { value, held, .. }: KeyResult, limit: Limit) -> String {
        let (cause, key) = (ErrorCode::OutOfBounds.cause(), key.escape_ascii());
        let subject = if is_linked { format!("key '{key}': ") } else { String::new() };
        let Bounds { minimum, maximum } = limit.bounds;
        let bound = if value.saturating_add(self.delta) < minimum { minimum } else { maximum };
        let explanation = limit.explain_held(value, held, self.delta);
        format!("ERR {cause}: {subject}{explanation}; count={value} held={held} limit={bound} key={key}")
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(&mut self, call: &Call, outcome: Outcome<'_>, replies: &mut Replies<'_>) -> ControlFlow<()> {
        let result = match outcome {
            Outcome::Keys(&[result, ..], _) => result,
            Outcome::Failed(Failure::Code(ErrorCode::NoPeriod)) => KeyResult::of(ErrorCode::NoPeriod, 0),
            Outcome::Failed(failure) => {
                failure.write(self.effect(), replies);
                return ControlFlow::Break(());
            }
            _ => KeyResult::of(ErrorCode::Unknown, 0),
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
                let text = Failure::Code(ErrorCode::NoPeriod).text(self.effect());
                let is_future = self.refused_period.is_some_and(|start| start.0 > result.time.0 / 1_000);
                if is_future { replies.refusal(&text) } else { replies.error(&text) }
            }
            // Without the time, the refusal is not known to be final.
            (Call::Read(..), _) => Failure::Code(ErrorCode::Unavailable).write(self.effect(), replies),
            _ => self.reply(result, replies),
        }
        ControlFlow::Break(())
    }

    /// Whether its period was refused shortly before its start.
    fn was_early(&self, time: UnixMillis) -> bool {
        let seconds = time.0 / 1_000;
        let near = seconds.saturating_sub(CLOCK_READ_SECONDS_MAX)..=seconds + EARLY_SECONDS_MAX;
        self.refused_period.is_some_and(|start| near.contains(&start.0))
    }

    /// Writes what the shard has decided.
    fn reply(&self, result: KeyResult, replies: &mut Replies<'_>) {
        let KeyResult { code, value, .. } = result;
        let out_of_bounds = ErrorCode::OutOfBounds.cause();
        let reserves = matches!(self.action, EventAction::Reserve { .. });
        match code {
            ErrorCode::Ok | ErrorCode::NoKey if self.action == EventAction::Release => {
                replies.integer((code == ErrorCode::Ok).into());
            }
            ErrorCode::Ok if reserves => write_state(3, result, IdState::Held, replies),
            ErrorCode::Duplicate if reserves => write_state(3, result, IdState::Counted, replies),
            ErrorCode::RefusedBefore if reserves => write_state(3, result, IdState::Refused, replies),
            ErrorCode::OtherDelta if reserves => replies.error(OTHER_AMOUNT),
            ErrorCode::Ok | ErrorCode::Duplicate => {
                replies.array(2);
                replies.integer(value);
                replies.integer((code == ErrorCode::Ok).into());
            }
            ErrorCode::OutOfBounds if let Some(error) = &self.out_of_bounds => replies.error(error),
            ErrorCode::RefusedBefore => replies.error(&format!("ERR {out_of_bounds}: {}", code.advice())),
            ErrorCode::OtherDelta | ErrorCode::TooOld => replies.error(&format!("ERR {}", code.advice())),
            code => Failure::Code(code).write(self.effect(), replies),
        }
    }
}
