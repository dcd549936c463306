//! Answers questions about an encoded entry or part, without applying it.

use super::events;
use super::{
    Batch, CaseLists, Command, CommandPart, CommandReader, PART_METERED, PART_ONE_SHARD, PART_OPERATIONS, PART_SCOPED,
    WriteRule, decode,
};
use dkc_types::ids::FormatLevel;
use dkc_types::namespace::PartScope;
use dkc_types::session::RequestSeq;

/// The level of a part's rule, and the bytes after its tag.
#[inline]
fn level_and_rest(encoded: &[u8]) -> Option<(FormatLevel, &[u8])> {
    // A leader asks this several times for each part, so only the prefixes are read.
    let prefixes = match encoded {
        [events::event_prefixes!(), ..] => events::without_events(encoded)?,
        [PART_OPERATIONS, rest @ ..] => {
            let mut rest = CommandReader(rest);
            rest.sized().ok()?;
            rest.0
        }
        _ => encoded,
    };
    let (tag, rest) = prefixes.split_first()?;
    Some(WriteRule::of_tag(*tag).map_or((FormatLevel::FIRST, prefixes), |rule| (rule.level, rest)))
}

/// The format level that a cluster must have for this part.
#[must_use]
pub fn level_of_part(encoded: &[u8]) -> FormatLevel {
    level_and_rest(encoded).map_or(FormatLevel::OLDEST, |(level, _)| level.max(FormatLevel::OLDEST))
}

/// The counters that a part is about, and the level of its [`WriteRule`]. `None` for the default namespace.
#[must_use]
pub fn scope_of_part(encoded: &[u8]) -> Option<(PartScope, FormatLevel)> {
    let (level, [kind @ (PART_SCOPED | PART_METERED | PART_ONE_SHARD), rest @ ..]) = level_and_rest(encoded)? else {
        return None;
    };
    Some((CommandReader(rest).scope(*kind).ok()?, level))
}

/// Whether a part may only repeat an answer: see [`PartScope::for_retries_only`].
#[must_use]
pub fn is_for_retries_only(encoded: &[u8]) -> bool {
    scope_of_part(encoded).is_some_and(|(scope, _)| scope.is_for_retries_only())
}

/// Whether the bytes are exactly one part with this many increments and this number. Parts from other processes are
/// checked by this before they get into a log.
#[must_use]
pub fn is_increment_part(encoded: &[u8], count: u32, stamp: Option<&RequestSeq>) -> bool {
    let mut batch = Batch::of_part(encoded);
    let Ok(Some(CommandPart::Increments { count: found, stamped, cases, .. })) = batch.next_part() else {
        return false;
    };
    let positions_fit = stamped.as_ref().is_none_or(|stamped| {
        let mut positions = 0;
        stamped.for_each_position(|_| positions += 1).is_ok() && (positions == 0 || positions == count)
    });
    found == count
        && positions_fit
        && stamped.map(|stamped| stamped.stamp).as_ref() == stamp
        && cases.is_none_or(|cases| cases.has_all(batch, count))
        && batch.skip_increments(count).is_ok()
        && batch.rest.0.is_empty()
}

/// Whether an entry has increments or operations of clients, unlike background work such as a sweep of expired keys.
#[must_use]
pub fn has_client_writes(entry: &[u8]) -> bool {
    let Ok(Command::Batch(mut batch)) = decode(entry) else { return false };
    while let Ok(Some(part)) = batch.next_part() {
        // A sweep has an entry of its own, so the first part with keys decides.
        if let CommandPart::Increments { cases, .. } = part {
            return !cases.is_some_and(CaseLists::is_sweep);
        }
    }
    false
}
