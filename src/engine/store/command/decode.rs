//! Reads log entries, and the parts of a batch one by one.

use super::events;
use super::{
    COMMAND_FORMAT, CaseLists, CheckEntry, Command, CommandError, CommandReader, ExpiredPeriods, HoldSweep, IdSweep,
    KIND_BATCH, KIND_CHECK, KIND_DISPUTED, KIND_DIVERGED, KIND_ENDED, KIND_EXPIRE, KIND_HOLD_SWEEP, KIND_ID_CHECK,
    KIND_ID_SWEEP, KIND_MAP, KIND_MARKING_ID_SWEEP, KIND_META, KIND_MILLIS, KIND_NO_OP, KIND_PERIODS, KIND_SETTLED,
    KIND_TIMED, KIND_UNTIMED, MetaBatch, PART_ATTACH, PART_CALL, PART_METERED, PART_NAMESPACES, PART_ONE_SHARD,
    PART_OPERATIONS, PART_PLAIN, PART_RESOLVE, PART_SCOPED, PART_STAMPED, PART_UPDATE, PartEvents, WriteRule,
};
use dkc_counters::Increment;
use dkc_raft::configuration::{self as raft, Configuration};
use dkc_types::hasher::{KeyHasher, Layout};
use dkc_types::ids::{SessionEpoch, SessionId, ShardEpoch, UnixMillis, UnixSeconds};
use dkc_types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX};
use dkc_types::namespace::PartScope;
use dkc_types::session::RequestSeq;

/// Reads an entry.
///
/// # Errors
/// Its version or kind is unknown.
pub fn decode(entry: &[u8]) -> Result<Command<'_>, CommandError> {
    match entry {
        [COMMAND_FORMAT, KIND_NO_OP] => Ok(Command::NoOp),

        // Batches. Their kind says which time they have, and whether conditional operations are applied.
        [COMMAND_FORMAT, kind @ (KIND_BATCH | KIND_TIMED | KIND_UNTIMED), content @ ..] => {
            let mut rest = CommandReader(content);
            let time = if *kind == KIND_TIMED { Some(UnixSeconds(rest.varint()?)) } else { None };
            let epoch = ShardEpoch(rest.varint()?);
            Ok(Command::Batch(Batch { epoch, time, millis: None, applies_operations: *kind == KIND_UNTIMED, rest }))
        }
        [COMMAND_FORMAT, KIND_MILLIS, content @ ..] => {
            let mut rest = CommandReader(content);
            let millis = UnixMillis(rest.varint()?);
            let epoch = ShardEpoch(rest.varint()?);
            let time = Some(UnixSeconds(millis.0 / 1_000));
            Ok(Command::Batch(Batch { epoch, time, millis: Some(millis), applies_operations: true, rest }))
        }

        [COMMAND_FORMAT, KIND_MAP, map @ ..] => Ok(Command::Map(map)),
        _ if entry == raft::SPLIT => Ok(Command::Split),
        [COMMAND_FORMAT, KIND_EXPIRE, content @ ..] => {
            let mut rest = CommandReader(content);
            let expired_up_to = SessionId(rest.varint()?);
            if rest.0.is_empty() {
                Ok(Command::Expire(expired_up_to))
            } else {
                Err(CommandError("extra bytes after a session id"))
            }
        }
        [COMMAND_FORMAT, KIND_ENDED, content @ ..] => CommandReader(content).ranges().map(Command::Ended),
        [COMMAND_FORMAT, KIND_PERIODS, content @ ..] => {
            ExpiredPeriods::read(CommandReader(content)).map(Command::Periods)
        }
        [COMMAND_FORMAT, kind @ (KIND_ID_SWEEP | KIND_MARKING_ID_SWEEP), content @ ..] => {
            IdSweep::read(*kind, CommandReader(content)).map(Command::IdSweep)
        }
        [COMMAND_FORMAT, KIND_HOLD_SWEEP, content @ ..] => {
            HoldSweep::read(CommandReader(content)).map(Command::HoldSweep)
        }
        [
            COMMAND_FORMAT,
            kind @ (KIND_CHECK | KIND_ID_CHECK | KIND_DIVERGED | KIND_DISPUTED | KIND_SETTLED),
            content @ ..,
        ] => CheckEntry::read(*kind, CommandReader(content)).map(Command::Check),
        [COMMAND_FORMAT, KIND_META, content @ ..] => {
            let mut rest = CommandReader(content);
            let elapsed_micros = rest.varint()?;
            Ok(Command::Meta(MetaBatch::new(elapsed_micros, rest)))
        }

        // The Raft group has its own encoding for configurations.
        _ => match Configuration::decode(entry) {
            Some(Ok(_)) => Ok(Command::Configuration),
            Some(Err(_)) => Err(CommandError("not a configuration")),
            None if entry.first() == Some(&COMMAND_FORMAT) => Err(CommandError("unknown kind")),
            None => Err(CommandError("unknown version")),
        },
    }
}

/// A part of a [`Batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandPart<'a> {
    /// This many increments follow.
    Increments {
        /// The counters.
        scope: PartScope,
        /// What is done to each key, and within which bounds.
        rule: WriteRule,
        /// How many.
        count: u32,
        /// The request that they belong to, if it is one of a session.
        stamped: Option<Stamped<'a>>,
        /// If they are conditional operations: their cases. Each delta is then the offset of a list.
        cases: Option<CaseLists<'a>>,
        /// Their event ids, if they have any.
        events: Option<PartEvents<'a>>,
    },
    /// The session has a new holder. Earlier ones are refused from now on.
    Attach {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
    },
    /// A request is resolved: if it has not been applied by now, it never will be.
    Resolve(RequestSeq),
    /// Which namespaces exist: an encoded `NamespaceList`.
    Namespaces(&'a [u8]),
    /// An encoded [`AnyControl`](dkc_wire::calls::AnyControl).
    Call(&'a [u8]),
}

/// The request of a session that a part belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped<'a> {
    /// Its session and number.
    pub stamp: RequestSeq,
    /// Digest of the whole request.
    pub digest: u64,
    /// Whether new counts are wanted.
    pub want_values: bool,
    pub(super) positions: &'a [u8],
}

impl Stamped<'_> {
    /// Positions of the part's increments in the request, ascending; `None` if the part is the whole request.
    ///
    /// # Errors
    /// The bytes are not positions.
    pub fn positions(&self) -> Result<Option<Box<[u32]>>, CommandError> {
        let mut positions = Vec::with_capacity(self.positions.len());
        self.for_each_position(|position| positions.push(position))?;
        Ok(self.encoded_positions().map(|_| positions.into()))
    }

    /// The same positions as the log has them: for each a varint, the number of positions that are skipped before it.
    #[must_use]
    pub fn encoded_positions(&self) -> Option<&[u8]> {
        Some(self.positions).filter(|positions| !positions.is_empty())
    }

    #[inline]
    pub(super) fn for_each_position(&self, mut each: impl FnMut(u32)) -> Result<(), CommandError> {
        let mut rest = CommandReader(self.positions);
        let mut next = 0u64;
        while !rest.0.is_empty() {
            let position = next.saturating_add(rest.varint()?);
            if position >= BATCH_KEYS_MAX as u64 {
                return Err(CommandError("a position in the request is out of range"));
            }
            each(position as u32);
            next = position + 1;
        }
        Ok(())
    }
}

/// The parts of a batch, read in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    /// The shard's epoch when the batch was proposed.
    pub epoch: ShardEpoch,
    /// When that was, by the leader's clock.
    pub time: Option<UnixSeconds>,
    /// The same in milliseconds, from format level 6 on.
    pub millis: Option<UnixMillis>,
    /// If false, its conditional operations are refused.
    pub applies_operations: bool,
    pub(super) rest: CommandReader<'a>,
}

impl<'a> Batch<'a> {
    /// An encoded part that is in no entry yet, and so has no epoch.
    #[must_use]
    pub fn of_part(encoded: &'a [u8]) -> Batch<'a> {
        Batch {
            epoch: ShardEpoch(0),
            time: None,
            millis: None,
            applies_operations: false,
            rest: CommandReader(encoded),
        }
    }

    /// The next part, or `None` at the end of the batch. A part's increments must have been read or skipped before the
    /// next part is asked for.
    ///
    /// # Errors
    /// The bytes are not a part.
    pub fn next_part(&mut self) -> Result<Option<CommandPart<'a>>, CommandError> {
        let Some(kind) = self.rest.byte() else { return Ok(None) };

        // Increments may have prefixes, in this order: cases, the rule's tag, a scope, an update. Each prefix is
        // followed by the kind of what comes next.
        let (cases, kind) = match kind {
            PART_OPERATIONS => self.rest.case_lists()?,
            events::event_prefixes!() => return self.events_part(kind),
            kind => (None, kind),
        };
        let (mut rule, kind) = match WriteRule::of_tag(kind) {
            Some(rule) => (rule, self.rest.kind_of_increments()?),
            None => (WriteRule::PLAIN, kind),
        };
        let (scope, kind) = match kind {
            PART_SCOPED | PART_METERED | PART_ONE_SHARD => match (self.rest.scope(kind)?, self.rest.byte()) {
                (scope, Some(kind @ (PART_PLAIN | PART_STAMPED | PART_UPDATE))) => (scope, kind),
                _ => return Err(CommandError("a scope without increments")),
            },
            kind => (PartScope::DEFAULT, kind),
        };
        let kind = match kind {
            PART_UPDATE => match (self.rest.update()?, self.rest.byte()) {
                (update, Some(kind @ (PART_PLAIN | PART_STAMPED))) if rule.allows(update, cases.is_some()) => {
                    rule.update = update;
                    kind
                }
                _ => return Err(CommandError("an update has no increments, or does not fit its part")),
            },
            kind => kind,
        };

        // The part itself. Its keys and deltas stay unread, for the caller.
        match kind {
            PART_PLAIN => Ok(Some(CommandPart::Increments {
                scope,
                rule,
                count: self.rest.count()?,
                stamped: None,
                cases,
                events: None,
            })),
            PART_STAMPED => {
                let stamp = self.rest.stamp()?;
                let digest = self.rest.u64()?;
                let want_values = self.rest.byte() == Some(1);
                let bytes = self.rest.count()? as usize;
                let positions = self.rest.take(bytes)?;
                let count = self.rest.count()?;
                let stamped = Some(Stamped { stamp, digest, want_values, positions });
                Ok(Some(CommandPart::Increments { scope, rule, count, stamped, cases, events: None }))
            }
            PART_ATTACH => {
                let session = SessionId(self.rest.varint()?);
                Ok(Some(CommandPart::Attach { session, epoch: SessionEpoch(self.rest.count()?) }))
            }
            PART_RESOLVE => Ok(Some(CommandPart::Resolve(self.rest.stamp()?))),
            PART_NAMESPACES => Ok(Some(CommandPart::Namespaces(self.rest.sized()?))),
            PART_CALL => Ok(Some(CommandPart::Call(self.rest.sized()?))),
            _ => Err(CommandError("unknown kind of part")),
        }
    }

    /// The next increment of the current part.
    ///
    /// # Errors
    /// The bytes are not an increment.
    #[inline(always)]
    pub fn next_increment(&mut self, hasher: impl Into<KeyHasher>) -> Result<Increment<'a>, CommandError> {
        let (key, delta) = self.next_pair()?;
        Ok(Increment { hash: hasher.into().hash(key), key, delta })
    }

    /// Appends the next `count` increments of the current part.
    ///
    /// # Errors
    /// The bytes are not increments.
    pub fn next_increments(
        &mut self,
        hasher: impl Into<KeyHasher>,
        count: usize,
        out: &mut Vec<Increment<'a>>,
    ) -> Result<(), CommandError> {
        // A copy stays in registers.
        let mut batch = *self;
        match hasher.into() {
            // Most batches get a loop that does not ask each key how to hash it.
            KeyHasher { seed, layout: Layout::Spread } => {
                for _ in 0..count {
                    out.push(batch.next_increment(seed)?);
                }
            }
            hasher => (0..count).try_for_each(|_| batch.next_increment(hasher).map(|one| out.push(one)))?,
        }
        *self = batch;
        Ok(())
    }

    /// Skips increments of the current part.
    ///
    /// # Errors
    /// The bytes are not increments.
    pub fn skip_increments(&mut self, count: u32) -> Result<(), CommandError> {
        (0..count).try_for_each(|_| self.next_pair().map(|_| ()))
    }

    #[inline(always)]
    pub(super) fn next_pair(&mut self) -> Result<(&'a [u8], i64), CommandError> {
        // The usual increment has one byte for its length, and one for its delta.
        if let [len @ 1..0x80, rest @ ..] = self.rest.0
            && let Some((key, [zigzag @ 0..0x80, rest @ ..])) = rest.split_at_checked(usize::from(*len))
        {
            self.rest.0 = rest;
            return Ok((key, i64::from(zigzag >> 1) ^ -i64::from(zigzag & 1)));
        }
        let len = self.rest.varint()? as usize;
        if len == 0 || len > KEY_BYTES_MAX {
            return Err(CommandError("a key is empty or too long"));
        }
        Ok((self.rest.take(len)?, self.rest.signed()?))
    }
}
