//! Holds in the log. They need format level 12.
//!
//! ```text
//! holds       varint TTL of the holds in seconds, or 0 to release them │ events, with or without times
//! handle      from format level 13 on: events whose digest begins with the handle to release
//! correction  from format level 13 on: events
//! hold sweep  an entry: varint seconds since 1970 │ varint limit │ from format level 13 on, optionally: varint
//!             latest deadline
//! ```

use super::{
    COMMAND_FORMAT, CommandError, CommandReader, KIND_HOLD_SWEEP, PART_CORRECTION, PART_HANDLE, PART_HOLDS, push_varint,
};
use dkc_types::ids::UnixSeconds;
use dkc_types::limits::HOLD_TTL_SECONDS_MAX;
use dkc_types::reservation::EventAction;

/// Says what is done with the ids of the part that follows. Nothing for an event or a settle, which differ only in
/// the bounds that they obey.
pub fn push_action(part: &mut Vec<u8>, action: EventAction) {
    let ttl_seconds = match action {
        EventAction::Count | EventAction::Settle => return,
        EventAction::Reserve { ttl_seconds } => ttl_seconds,
        EventAction::Release => 0,
        EventAction::ReleaseHandle => return part.push(PART_HANDLE),
        EventAction::Correct => return part.push(PART_CORRECTION),
    };
    part.push(PART_HOLDS);
    push_varint(part, ttl_seconds.into());
}

impl CommandReader<'_> {
    /// Reads the action, if a prefix of this kind has one. Returns it, and the kind of what follows.
    #[inline]
    pub(super) fn action(&mut self, kind: u8) -> Result<(EventAction, Option<u8>), CommandError> {
        let action = match kind {
            PART_HOLDS => match self.count()? {
                0 => EventAction::Release,
                ttl_seconds @ 1..=HOLD_TTL_SECONDS_MAX => EventAction::Reserve { ttl_seconds },
                _ => return Err(CommandError("the TTL of a hold is too long")),
            },
            PART_HANDLE => EventAction::ReleaseHandle,
            PART_CORRECTION => EventAction::Correct,
            _ => return Ok((EventAction::Count, Some(kind))),
        };
        Ok((action, self.byte()))
    }
}

/// The only entry that expires holds. It ends the shard's first due holds, in the order of their tables, their keys'
/// hashes and their digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldSweep {
    /// A hold is due if its deadline is before this time.
    pub time: UnixSeconds,
    /// At most this many holds end.
    pub limit: u32,
    /// Then the first `limit` holds with a later deadline are cut to it, because a wrong clock set theirs. Needs
    /// format level 13.
    pub latest: Option<UnixSeconds>,
}

impl HoldSweep {
    /// The entry.
    #[must_use]
    pub fn entry(self) -> Vec<u8> {
        let mut entry = vec![COMMAND_FORMAT, KIND_HOLD_SWEEP];
        let numbers = [self.time.0, self.limit.into()].into_iter().chain(self.latest.map(|latest| latest.0));
        numbers.for_each(|number| push_varint(&mut entry, number));
        entry
    }

    pub(super) fn read(mut rest: CommandReader<'_>) -> Result<HoldSweep, CommandError> {
        let mut sweep = HoldSweep { time: UnixSeconds(rest.varint()?), limit: rest.count()?, latest: None };
        if !rest.0.is_empty() {
            sweep.latest = Some(UnixSeconds(rest.varint()?));
        }
        if rest.0.is_empty() { Ok(sweep) } else { Err(CommandError("extra bytes after a sweep of holds")) }
    }
}
