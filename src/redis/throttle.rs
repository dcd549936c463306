//! `CL.THROTTLE key max_burst count period [quantity]`: a token bucket, with the arguments and the reply of redis-cell.

use super::command::Command;
use super::reply::{Effect, Failure, KeyResult};
use super::words::{NOT_A_NUMBER, Refusal, key};
use super::work::Work;
use dkc_types::throttle::Throttle;
use dkc_wire::resp::{Replies, WordsOf, number};

/// Parses the words behind the name. It is not inlined, because that would slow down plain increments.
#[inline(never)]
pub(super) fn parse(mut rest: WordsOf<'_>) -> Result<Command<'_>, Refusal> {
    let keys = Some(rest.first_only());
    key(&mut rest)?;

    // Only the quantity can be missing.
    let mut numbers = [1; 4];
    for (place, word) in numbers.iter_mut().zip(rest) {
        *place = number(word).ok_or(NOT_A_NUMBER)?;
    }
    let [max_burst, rate, period_seconds, cost] = numbers;

    // `max_burst` counts the requests that may follow the first at once. A period that saturates is refused as too
    // long.
    let burst = max_burst.checked_add(1).filter(|burst| *burst > 0);
    let burst = burst.ok_or("ERR max_burst must be from 0 to 2^63 - 2")?;
    let throttle = Throttle::of_numbers([rate, period_seconds.saturating_mul(1_000), burst, cost]);
    let throttle = throttle.map_err(|error| format!("ERR {error}"))?;
    Ok(Command::Task { set: None, keys, work: Work::Throttle(throttle) })
}

/// Writes 1 if it was refused, the burst, the tokens left, the seconds until a retry can pass, and those until the
/// bucket is full. The wait is -1 if it was allowed, or never will be.
pub(super) fn reply(throttle: Throttle, result: KeyResult, replies: &mut Replies<'_>) {
    if !result.was_taken() {
        return Failure::Code(result.code).write(Effect::Writes, replies);
    }
    let decision = match throttle.decision_at(result.state(), result.time) {
        Ok(decision) => decision,
        Err(error) => return replies.refusal(&format!("WRONGTYPE {error}")),
    };

    // Seconds are rounded up, so that a client which waits for so long finds its tokens.
    let seconds = |millis: u64| millis.div_ceil(1_000).cast_signed();
    let [_, _, burst, _] = throttle.numbers();
    replies.array(5);
    replies.integer((!decision.allowed).into());
    replies.integer(burst);
    replies.integer(decision.remaining.cast_signed());
    replies.integer(if decision.allowed { -1 } else { decision.retry_after.map_or(-1, seconds) });
    replies.integer(seconds(decision.reset_after));
}
