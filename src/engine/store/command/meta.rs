//! How the entries of the meta shard are encoded: parts about sessions and about the cluster's format level.

use super::{CommandError, CommandReader, PART_CALL, push_varint};
use dkc_types::ids::{FormatLevel, NameVersion, OpeningId, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::SESSION_NAME_BYTES_MAX;
use dkc_types::session::InputProgress;

const OPEN: u8 = 0;
const CLOSE: u8 = 1;
const EXPIRE: u8 = 2;
// From format level 1 on. Only a program that knows all of these raises the level.
const LEVEL: u8 = 3;
const OPEN_TRACKING: u8 = 4;
const LEAVE: u8 = 5;
const EVICT: u8 = 6;
const FORGET: u8 = 7;
const CLUSTER: u8 = 8;

const NO_INPUT: u8 = 0;
const INPUT_SO_FAR: u8 = 1;
const INPUT_COMPLETE: u8 = 2;

/// A part of a [`MetaBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaPart<'a> {
    /// Opens a session.
    Open {
        /// Its name; empty: none.
        name: &'a [u8],
        /// Identifies this opening, so that a retry or a late copy is recognized.
        opening: OpeningId,
        /// Whether the client reports how far its input has come.
        tracks_input: bool,
    },
    /// Closes a named session, which keeps its slot.
    Close {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
        /// The client has had all answers up to this request.
        progress: Sequence,
    },
    /// Expires all sessions up to this id.
    Expire(SessionId),
    /// Raises the format level.
    Level(FormatLevel),
    /// Ends a session because its client closes it, and frees its slot.
    Leave {
        /// The session.
        session: SessionId,
        /// Its holder's epoch.
        epoch: SessionEpoch,
        /// The client has had all answers up to this request.
        progress: Sequence,
        /// The input up to that request, if the session tracks it.
        input: Option<InputProgress>,
    },
    /// Evicts a session without a name, to make room.
    Evict(SessionId),
    /// Forgets a name, and ends its session, unless the name has changed.
    Forget {
        /// The name.
        name: &'a [u8],
        /// The version that it must still have; 0: asks for the version, and forgets nothing.
        version: NameVersion,
    },
    /// Changes the cluster state: an encoded [`ClusterCommand`](dkc_cluster::state::ClusterCommand).
    Cluster(&'a [u8]),
    /// An encoded [`AnyControl`](dkc_wire::calls::AnyControl).
    Call(&'a [u8]),
}

/// The parts of an entry of the meta shard, read in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaBatch<'a> {
    /// Time that the leader has measured since its last entry.
    pub elapsed_micros: u64,
    rest: CommandReader<'a>,
}

impl<'a> MetaBatch<'a> {
    pub(super) fn new(elapsed_micros: u64, rest: CommandReader<'a>) -> MetaBatch<'a> {
        MetaBatch { elapsed_micros, rest }
    }

    /// The next part, or `None` at the end.
    ///
    /// # Errors
    /// The bytes are not a part.
    pub fn next_part(&mut self) -> Result<Option<MetaPart<'a>>, CommandError> {
        let Some(kind) = self.rest.byte() else { return Ok(None) };
        let rest = &mut self.rest;
        Ok(Some(match kind {
            OPEN | OPEN_TRACKING => {
                let name = name(rest)?;
                let opening = OpeningId(rest.u64()?);
                MetaPart::Open { name, opening, tracks_input: kind == OPEN_TRACKING }
            }
            CLOSE => {
                let Holder { session, epoch, progress } = holder(rest)?;
                MetaPart::Close { session, epoch, progress }
            }
            EXPIRE => MetaPart::Expire(SessionId(rest.varint()?)),
            LEVEL => MetaPart::Level(FormatLevel(rest.count()?)),
            LEAVE => {
                let Holder { session, epoch, progress } = holder(rest)?;
                let input = match rest.byte() {
                    Some(NO_INPUT) => None,
                    Some(input @ (INPUT_SO_FAR | INPUT_COMPLETE)) => {
                        Some(InputProgress { digest: rest.u64()?, is_complete: input == INPUT_COMPLETE })
                    }
                    _ => return Err(CommandError("unknown kind of input")),
                };
                MetaPart::Leave { session, epoch, progress, input }
            }
            EVICT => MetaPart::Evict(SessionId(rest.varint()?)),
            FORGET => MetaPart::Forget { name: name(rest)?, version: NameVersion(rest.u64()?) },
            CLUSTER => MetaPart::Cluster(rest.sized()?),
            PART_CALL => MetaPart::Call(rest.sized()?),
            _ => return Err(CommandError("unknown kind of meta part")),
        }))
    }
}

fn name<'a>(rest: &mut CommandReader<'a>) -> Result<&'a [u8], CommandError> {
    let bytes = rest.count()? as usize;
    if bytes > SESSION_NAME_BYTES_MAX {
        return Err(CommandError("a session's name is too long"));
    }
    rest.take(bytes)
}

/// The client that holds a session, as it describes itself when it closes the session.
struct Holder {
    session: SessionId,
    epoch: SessionEpoch,
    /// The client has had all answers up to this request.
    progress: Sequence,
}

fn holder(rest: &mut CommandReader<'_>) -> Result<Holder, CommandError> {
    let session = SessionId(rest.varint()?);
    let epoch = SessionEpoch(rest.count()?);
    let progress = Sequence(rest.varint()?);
    Ok(Holder { session, epoch, progress })
}

fn push_name(part: &mut Vec<u8>, name: &[u8]) {
    push_varint(part, name.len() as u64);
    part.extend_from_slice(name);
}

fn push_holder(part: &mut Vec<u8>, session: SessionId, epoch: SessionEpoch, progress: Sequence) {
    push_varint(part, session.0);
    push_varint(part, u64::from(epoch.0));
    push_varint(part, progress.0);
}

/// A part that opens a session. An empty name means none. Tracking the input needs format level 1.
#[must_use]
pub fn open_part(name: &[u8], opening: OpeningId, tracks_input: bool) -> Vec<u8> {
    let mut part = vec![if tracks_input { OPEN_TRACKING } else { OPEN }];
    push_name(&mut part, name);
    part.extend_from_slice(&opening.0.to_le_bytes());
    part
}

/// A part that closes a named session, which keeps its slot. For clusters below format level 1.
#[must_use]
pub fn close_part(session: SessionId, epoch: SessionEpoch, progress: Sequence) -> Vec<u8> {
    let mut part = vec![CLOSE];
    push_holder(&mut part, session, epoch, progress);
    part
}

/// A part that expires all sessions up to this id.
#[must_use]
pub fn expire_part(expired_up_to: SessionId) -> Vec<u8> {
    let mut part = vec![EXPIRE];
    push_varint(&mut part, expired_up_to.0);
    part
}

/// A part that raises the format level. Only safe if no node runs a program that does not know that level.
#[must_use]
pub fn level_part(level: FormatLevel) -> Vec<u8> {
    let mut part = vec![LEVEL];
    push_varint(&mut part, u64::from(level.0));
    part
}

/// A part that ends a session because its client closes it. Needs format level 1.
#[must_use]
pub fn leave_part(
    session: SessionId,
    epoch: SessionEpoch,
    progress: Sequence,
    input: Option<InputProgress>,
) -> Vec<u8> {
    let mut part = vec![LEAVE];
    push_holder(&mut part, session, epoch, progress);
    match input {
        None => part.push(NO_INPUT),
        Some(InputProgress { digest, is_complete }) => {
            part.push(if is_complete { INPUT_COMPLETE } else { INPUT_SO_FAR });
            part.extend_from_slice(&digest.to_le_bytes());
        }
    }
    part
}

/// A part that evicts a session without a name, to make room. Needs format level 1.
#[must_use]
pub fn evict_part(session: SessionId) -> Vec<u8> {
    let mut part = vec![EVICT];
    push_varint(&mut part, session.0);
    part
}

/// A part that forgets a name which still has this version, or asks for its version. Needs format level 1.
#[must_use]
pub fn forget_part(name: &[u8], version: NameVersion) -> Vec<u8> {
    let mut part = vec![FORGET];
    push_name(&mut part, name);
    part.extend_from_slice(&version.0.to_le_bytes());
    part
}

/// A part that changes the cluster state. Needs format level 1.
#[must_use]
pub fn cluster_part(command: &[u8]) -> Vec<u8> {
    let mut part = vec![CLUSTER];
    push_varint(&mut part, command.len() as u64);
    part.extend_from_slice(command);
    part
}
