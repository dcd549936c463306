//! Answers questions about an encoded entry or part, without applying it.

use super::events;
use super::{
    Batch, BoundsFrom, CaseLists, Command, CommandPart, CommandReader, PART_BOUNDS_PER_KEY, PART_CORRECTION,
    PART_HANDLE, PART_HOLDS, PART_LINKS, PART_MERGED_BOUNDS, PART_METERED, PART_NAMESPACE_BOUNDS, PART_OPERATIONS,
    PART_REQUEST_BOUNDS, PART_SCOPED, PART_TIMES_NAMESPACE_TTL, PART_TIMES_REQUEST_TTL, decode,
};
use dkc_types::ids::FormatLevel;
use dkc_types::namespace::PartScope;
use dkc_types::session::RequestSeq;

/// The format level from which on a log may have this part.
#[must_use]
pub fn level_of_part(encoded: &[u8]) -> FormatLevel {
    let mut rest = CommandReader(encoded);
    let kind = match rest.byte() {
        Some(PART_OPERATIONS) => rest.sized().ok().and_then(|_| rest.byte()),
        Some(PART_HOLDS) => rest.varint().ok().and_then(|_| rest.byte()),
        kind => kind,
    };
    match kind {
        Some(PART_MERGED_BOUNDS) => FormatLevel::BOUNDS_RULE,
        Some(PART_TIMES_REQUEST_TTL | PART_TIMES_NAMESPACE_TTL) => FormatLevel::ID_TTLS,
        Some(PART_LINKS | PART_CORRECTION | PART_HANDLE) => FormatLevel::METERING,
        _ => FormatLevel::OLDEST,
    }
}

/// The counters that a part is about, and whose bounds apply. `None` for the default namespace.
#[must_use]
pub fn scope_of_part(encoded: &[u8]) -> Option<(PartScope, BoundsFrom)> {
    // A leader asks this several times for each part, so only the prefixes up to the scope are read.
    let prefixes = match encoded {
        [events::event_prefixes!(), ..] => events::without_events(encoded)?,
        [PART_OPERATIONS, rest @ ..] => {
            let mut rest = CommandReader(rest);
            rest.sized().ok()?;
            rest.0
        }
        _ => encoded,
    };
    let (from, kind, rest) = match prefixes {
        [PART_REQUEST_BOUNDS, kind, rest @ ..] => (BoundsFrom::Request, kind, rest),
        [PART_NAMESPACE_BOUNDS, kind, rest @ ..] => (BoundsFrom::Namespace, kind, rest),
        [PART_BOUNDS_PER_KEY, kind, rest @ ..] => (BoundsFrom::NamespacePerKey, kind, rest),
        [PART_MERGED_BOUNDS, kind, rest @ ..] => (BoundsFrom::Merged, kind, rest),
        [kind, rest @ ..] => (BoundsFrom::Gateway, kind, rest),
        [] => return None,
    };
    if !matches!(*kind, PART_SCOPED | PART_METERED) {
        return None;
    }
    Some((CommandReader(rest).scope(*kind).ok()?, from))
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
