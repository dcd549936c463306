//! Reads the fields that entries are made of.

use super::{
    ADD_INHERITING, ADD_WITHIN, CommandError, DELETE, ERASE, PART_METERED, PART_ONE_SHARD, PART_PLAIN, PART_SCOPED,
    PART_STAMPED, PART_UPDATE, SATURATE, SATURATE_INHERITING,
};
use crate::sessions::ended::SessionRange;
use dkc_types::ids::{NamespaceId, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::SESSION_RANGES_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::{PartScope, Periods};
use dkc_types::session::RequestSeq;
use dkc_types::update::{Bounds, OwnBound, Update};

/// The bytes that are still to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommandReader<'a>(pub(super) &'a [u8]);

impl<'a> CommandReader<'a> {
    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(super) fn take(&mut self, bytes: usize) -> Result<&'a [u8], CommandError> {
        self.0.split_off(..bytes).ok_or(CommandError("it is truncated"))
    }

    /// Bytes that follow their number.
    pub(super) fn sized(&mut self) -> Result<&'a [u8], CommandError> {
        let bytes = self.count()? as usize;
        self.take(bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, CommandError> {
        let bytes = self.take(8)?;
        Ok(u64::from_le_bytes(bytes.try_into().expect("eight bytes were taken")))
    }

    #[inline]
    pub(super) fn signed(&mut self) -> Result<i64, CommandError> {
        let zigzag = self.varint()?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    /// The kind of a part that has to have increments.
    pub(super) fn kind_of_increments(&mut self) -> Result<u8, CommandError> {
        let kind = self.byte().filter(|kind| {
            matches!(*kind, PART_SCOPED | PART_METERED | PART_ONE_SHARD | PART_UPDATE | PART_PLAIN | PART_STAMPED)
        });
        kind.ok_or(CommandError("bounds without increments"))
    }

    pub(super) fn scope(&mut self, kind: u8) -> Result<PartScope, CommandError> {
        let metering = match kind {
            PART_METERED => {
                self.byte().and_then(Metering::of_number).ok_or(CommandError("unknown role in metering"))?
            }
            _ => Metering::Off,
        };
        let namespace = NamespaceId(self.count()?);
        let periods = Periods::of_numbers(self.count()?, self.count()?);
        Ok(PartScope { namespace, periods, period: self.varint()?, metering, is_one_shard: kind == PART_ONE_SHARD })
    }

    pub(super) fn update(&mut self) -> Result<Update, CommandError> {
        let kind = self.byte();
        if let Some(kind @ (DELETE | ERASE)) = kind {
            return Ok(if kind == DELETE { Update::Delete } else { Update::Erase });
        }

        if let Some(kind @ (ADD_INHERITING | SATURATE_INHERITING)) = kind {
            let side = self.byte();
            let bound = self.signed()?;
            let own = side.and_then(|side| OwnBound::of_numbers(side, bound)).ok_or(CommandError("unknown bound"))?;
            return Ok(if kind == ADD_INHERITING {
                Update::AddInheriting(own)
            } else {
                Update::SaturateInheriting(own)
            });
        }

        let bounds = Bounds { minimum: self.signed()?, maximum: self.signed()? };
        match kind {
            Some(ADD_WITHIN) => Ok(Update::AddWithin(bounds)),
            Some(SATURATE) => Ok(Update::Saturate(bounds)),
            _ => Err(CommandError("unknown kind of update")),
        }
    }

    /// A number of 32 bits.
    pub(super) fn count(&mut self) -> Result<u32, CommandError> {
        u32::try_from(self.varint()?).map_err(|_| CommandError("a number is too large"))
    }

    /// Ascending ranges of sessions. Nothing may follow them.
    pub(super) fn ranges(mut self) -> Result<Vec<SessionRange>, CommandError> {
        const TOO_LARGE: CommandError = CommandError("a session id is out of range");
        let count = self.count()? as usize;
        if count > SESSION_RANGES_MAX {
            return Err(CommandError("too many ranges of sessions"));
        }

        let mut ranges = Vec::with_capacity(count);
        let mut before = 0u64;
        for _ in 0..count {
            let first = before.checked_add(self.varint()?).filter(|first| *first > before).ok_or(TOO_LARGE)?;
            before = first.checked_add(self.varint()?).ok_or(TOO_LARGE)?;
            ranges.push((SessionId(first), SessionId(before)));
        }
        if self.0.is_empty() { Ok(ranges) } else { Err(CommandError("extra bytes after the ranges of sessions")) }
    }

    pub(super) fn stamp(&mut self) -> Result<RequestSeq, CommandError> {
        let session = SessionId(self.varint()?);
        let epoch = SessionEpoch(self.count()?);
        let sequence = self.varint()?;
        let acked_up_to =
            sequence.checked_sub(self.varint()?).ok_or(CommandError("an acknowledged request number is below zero"))?;
        Ok(RequestSeq { session, epoch, sequence: Sequence(sequence), acked_up_to: Sequence(acked_up_to) })
    }

    #[inline]
    pub(super) fn varint(&mut self) -> Result<u64, CommandError> {
        // Lengths and small deltas take one byte.
        if let [byte @ 0..=0x7f, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(u64::from(*byte));
        }
        let (value, rest) = self.long_varint()?;
        *self = rest;
        Ok(value)
    }

    /// Takes and returns the reader by value, so that callers can keep theirs in registers.
    #[inline(never)]
    fn long_varint(self) -> Result<(u64, CommandReader<'a>), CommandError> {
        let mut value = 0u64;
        for (position, &byte) in self.0.iter().take(10).enumerate() {
            if position == 9 && byte > 1 {
                break;
            }
            value |= u64::from(byte & 0x7f) << (7 * position);
            if byte < 0x80 {
                return Ok((value, CommandReader(&self.0[position + 1..])));
            }
        }
        Err(CommandError("a number is too long"))
    }
}
