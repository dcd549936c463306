//! The limits that have refused or capped increments and operations while a checkpoint is written.
//!
//! Replay cannot read these limits again, because their pages may have been copied after a later change. So a checkpoint
//! saves them. `store::checkpoint` explains why the other writes need no record.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use dkc_cluster::codec::{DecodeError, Encode, Reader};
use dkc_counters::archive::SeenLimitsPiece;
use dkc_types::ids::Index;
use dkc_types::limits::ARCHIVE_PIECE_BYTES;

/// Names a write: the index of its entry, and its position in that entry.
pub(super) type WritePosition = (Index, u32);

/// The limits since a checkpoint began. Its builder owns them, so recording ends with it, even if it is abandoned.
pub(crate) type LimitsRecording = Rc<RefCell<Vec<SeenLimitsPiece>>>;

/// Records limits for a checkpoint that is being written, and replays those of a loaded one.
#[derive(Default)]
pub(crate) struct SeenLimits {
    recording: RefCell<Weak<RefCell<Vec<SeenLimitsPiece>>>>,
    saved: Records,
    /// Whether salvage may have lost some.
    pub(crate) is_incomplete: bool,
}

/// Ascending. They are encoded one after another, up to the end.
#[derive(Default)]
struct Records(VecDeque<(WritePosition, i64)>);

impl Encode for Records {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|record| record.put(out));
    }

    fn take(rest: &mut Reader<'_>) -> Result<Records, DecodeError> {
        std::iter::from_fn(|| (!rest.is_empty()).then(|| Encode::take(rest))).collect::<Result<_, _>>().map(Records)
    }
}

impl SeenLimits {
    /// Records limits until the result is dropped.
    pub(crate) fn begin_recording(&self) -> LimitsRecording {
        let recording = LimitsRecording::default();
        self.recording.replace(Rc::downgrade(&recording));
        recording
    }

    /// Adds a piece of a checkpoint.
    pub(crate) fn load(&mut self, piece: &SeenLimitsPiece) -> Result<(), &'static str> {
        let Records(records) = Records::decode(&piece.records).map_err(|_| "the limits of writes are invalid")?;
        self.saved.0.extend(records);
        Ok(())
    }

    /// The limit with which a write is replayed. `in_pages` is the one that the loaded pages give.
    pub(super) fn replayed(&mut self, write: WritePosition, in_pages: i64) -> i64 {
        let Records(saved) = &mut self.saved;
        while saved.pop_front_if(|(at, _)| *at < write).is_some() {}
        let unrecorded = if self.is_incomplete { in_pages } else { i64::MAX };
        saved.front().filter(|(at, _)| *at == write).map_or(unrecorded, |(_, limit)| *limit)
    }

    /// Notes that a write was refused or capped, and the limit that it has seen.
    pub(super) fn record(&mut self, write: WritePosition, limit: i64) {
        let Some(recording) = self.recording.get_mut().upgrade() else { return };
        let mut pieces = recording.borrow_mut();
        let mut piece = pieces.pop_if(|last| last.records.len() < ARCHIVE_PIECE_BYTES).unwrap_or_default();
        (write, limit).put(&mut piece.records);
        pieces.push(piece);
    }
}
