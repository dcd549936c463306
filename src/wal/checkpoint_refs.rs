//! References to checkpoints: how the log's records and segment headers name those that recovery can start from.

use crate::record::u64_at;
use dkc_mutant::mutant;
use dkc_types::ids::EntryId;
use dkc_types::ids::{CheckpointNumber, Index, ShardId, Term};

/// Bytes of a [`CheckpointRef`] on disk.
const REFERENCE_BYTES: usize = 56;

/// A reference to a complete checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointRef {
    /// The number in its file name.
    pub number: CheckpointNumber,
    /// The last entry that was applied when the checkpoint began: replay starts after it (A in `store::checkpoint`).
    pub from: EntryId,
    /// The last entry that was applied when its last page was taken: the state is consistent once replay has reached it
    /// (B in `store::checkpoint`).
    pub to: EntryId,
    /// Length of the checkpoint in its file, which may be longer.
    pub bytes: u64,
    /// Digest over the checksums of all its envelopes.
    pub digest: u64,
}

/// The checkpoints that recovery can start a shard from, newest first. There is an older one only if there is a newest
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointPair {
    /// The newest one.
    pub newest: Option<CheckpointRef>,
    /// The previous one, used if the newest is damaged.
    pub older: Option<CheckpointRef>,
}

/// A checkpoint's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointFile {
    /// The shard whose state it holds.
    pub shard: ShardId,
    /// The checkpoint's number, which its store never uses again.
    pub number: CheckpointNumber,
}

impl CheckpointRef {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let CheckpointRef { number, from, to, bytes: length, digest } = self;
        let numbers = [number.0, from.index.0, from.term.0, to.index.0, to.term.0, *length, *digest];
        numbers.iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
    }

    /// None if the number is 0.
    fn decode(bytes: &[u8]) -> Option<CheckpointRef> {
        let number = |place: usize| u64_at(bytes, place * 8);
        let entry_id = |place| EntryId { index: Index(number(place)), term: Term(number(place + 1)) };
        let reference = CheckpointRef {
            number: CheckpointNumber(number(0)),
            from: entry_id(1),
            to: entry_id(3),
            bytes: number(5),
            digest: number(6),
        };
        (reference.number > CheckpointNumber(0)).then_some(reference)
    }
}

impl CheckpointPair {
    /// Encoded length of both references.
    pub const BYTES: usize = 2 * REFERENCE_BYTES;

    /// Both, newest first.
    pub fn iter(&self) -> impl Iterator<Item = CheckpointRef> {
        self.newest.into_iter().chain(self.older)
    }

    /// Neither checkpoint needs entries up to this index, so they can be removed from the log.
    #[must_use]
    pub fn released(&self) -> Index {
        let oldest = if mutant!("log-kept-from-the-newer-checkpoint") { self.newest } else { self.older };
        oldest.map_or(Index(0), |oldest| oldest.from.index)
    }

    /// Appends [`CheckpointPair::BYTES`] bytes: numbers, entry ids, lengths and digests; zeros for a missing reference.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        for reference in [self.newest, self.older] {
            match reference {
                Some(reference) => reference.encode(bytes),
                None => bytes.resize(bytes.len() + REFERENCE_BYTES, 0),
            }
        }
    }

    /// Decodes what [`CheckpointPair::encode`] wrote.
    ///
    /// # Errors
    /// How the bytes contradict each other.
    pub fn decode(bytes: &[u8]) -> Result<CheckpointPair, &'static str> {
        if bytes.len() != CheckpointPair::BYTES {
            return Err("the checkpoint references have the wrong length");
        }

        let (newest, older) = bytes.split_at(REFERENCE_BYTES);
        let kept = CheckpointPair { newest: CheckpointRef::decode(newest), older: CheckpointRef::decode(older) };

        let in_order = match (kept.newest, kept.older) {
            (Some(newest), Some(older)) => older.number < newest.number && older.from.index <= newest.from.index,
            (None, Some(_)) => false,
            _ => true,
        };
        if kept.iter().any(|one| one.number.0 == u64::MAX) {
            return Err("a checkpoint has an invalid number");
        }
        if !in_order || kept.iter().any(|one| one.from.index > one.to.index || one.from.term > one.to.term) {
            return Err("the checkpoint references are out of order");
        }
        Ok(kept)
    }
}

/// No shard has this number.
const PURGE_MARKER_SHARD: ShardId = ShardId(u32::MAX);

impl CheckpointFile {
    /// The empty file that exists while a purge is under way. The log never names it, so programs before 0.5.0 remove
    /// it like an incomplete checkpoint.
    #[must_use]
    pub fn purge_marker(number: CheckpointNumber) -> CheckpointFile {
        CheckpointFile { shard: PURGE_MARKER_SHARD, number }
    }

    /// Whether it is a [purge marker](CheckpointFile::purge_marker), and so holds no checkpoint.
    #[must_use]
    pub fn is_purge_marker(&self) -> bool {
        self.shard == PURGE_MARKER_SHARD
    }

    /// The file's name.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{:08x}-{:016x}.checkpoint", self.shard.0, self.number.0)
    }

    /// Parses a name made by [`CheckpointFile::name`], and no other. The highest number is refused as well: no store
    /// reaches it, and none could follow it.
    #[must_use]
    pub fn parse(name: &str) -> Option<CheckpointFile> {
        let (shard, number) = name.strip_suffix(".checkpoint")?.split_once('-')?;
        let file = CheckpointFile {
            shard: ShardId(u32::from_str_radix(shard, 16).ok()?),
            number: CheckpointNumber(u64::from_str_radix(number, 16).ok()?),
        };
        (file.name() == name && file.number.0 < u64::MAX).then_some(file)
    }
}

#[cfg(test)]
mod tests {
    use crate::checkpoint_refs::*;

    fn reference(number: u64, from: u64, to: u64) -> CheckpointRef {
        let entry_id = |index| EntryId { index: Index(index), term: Term(2) };
        CheckpointRef {
            number: CheckpointNumber(number),
            from: entry_id(from),
            to: entry_id(to),
            bytes: 12_345,
            digest: u64::MAX - number,
        }
    }

    fn encoded(kept: CheckpointPair) -> Vec<u8> {
        let mut bytes = Vec::new();
        kept.encode(&mut bytes);
        bytes
    }

    #[test]
    fn references_round_trip() {
        let (older, newest) = (reference(3, 10, 12), reference(4, 12, 12));
        for kept in [
            CheckpointPair::default(),
            CheckpointPair { newest: Some(newest), older: None },
            CheckpointPair { newest: Some(newest), older: Some(older) },
        ] {
            assert_eq!(CheckpointPair::decode(&encoded(kept)), Ok(kept));
        }
        let both = CheckpointPair { newest: Some(newest), older: Some(older) };
        assert_eq!((both.released(), both.iter().count()), (Index(10), 2));
    }

    #[test]
    fn references_that_contradict_each_other_are_refused() {
        let (older, newest) = (reference(3, 10, 12), reference(4, 12, 12));
        for (newest, older) in [
            (Some(older), Some(newest)),
            (None, Some(older)),
            (Some(reference(4, 9, 12)), Some(older)),
            (Some(reference(4, 13, 12)), None),
            (Some(reference(u64::MAX, 12, 12)), None),
        ] {
            assert!(
                CheckpointPair::decode(&encoded(CheckpointPair { newest, older })).is_err(),
                "{newest:?} {older:?}"
            );
        }
        assert!(CheckpointPair::decode(&encoded(CheckpointPair::default())[1..]).is_err());
    }

    #[test]
    fn only_canonical_checkpoint_file_names_are_parsed() {
        let file = CheckpointFile { shard: ShardId(0x1f), number: CheckpointNumber(0x2a) };
        assert_eq!(CheckpointFile::parse(&file.name()), Some(file));
        let last = CheckpointFile { number: CheckpointNumber(u64::MAX), ..file }.name();
        for name in ["1f-2a.checkpoint", "0000001F-000000000000002a.checkpoint", "reserve", "", &last] {
            assert_eq!(CheckpointFile::parse(name), None, "{name}");
        }
    }
}
