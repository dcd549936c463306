//! Checks the file of a checkpoint for damage, from chunks of any size. It verifies every envelope and the digest,
//! which proves that the file still has the bytes that were written. It restores no state, so it needs little memory.

use rkyv::util::AlignedVec;

use super::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeHeader, PREAMBLE_BYTES, Preamble};
use dkc_wal::CheckpointRef;

/// Verifies one checkpoint against the log's reference to it.
#[derive(Debug)]
pub struct CheckpointCheck {
    reference: CheckpointRef,
    /// `None` until the preamble was checked.
    cursor: Option<EnvelopeCursor>,
    /// Bytes of the file that were checked.
    offset: u64,
    /// The bytes after them: at most one incomplete envelope and one chunk.
    pending: Vec<u8>,
    archive: AlignedVec<16>,
}

impl CheckpointCheck {
    /// A check of the checkpoint with this reference.
    #[must_use]
    pub fn new(reference: CheckpointRef) -> CheckpointCheck {
        CheckpointCheck { reference, cursor: None, offset: 0, pending: Vec::new(), archive: AlignedVec::new() }
    }

    /// How many bytes of the file were checked.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Checks the next bytes of the file. Returns whether the end was reached.
    ///
    /// # Errors
    /// What is damaged.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<bool, &'static str> {
        let left = self.reference.bytes - self.offset - self.pending.len() as u64;
        self.pending.extend_from_slice(&chunk[..left.min(chunk.len() as u64) as usize]);

        let mut checked = 0;
        while let Some(bytes) = self.check_next(checked)? {
            checked += bytes;
            self.offset += bytes as u64;
        }
        self.pending.drain(..checked);

        match self.cursor {
            _ if left > chunk.len() as u64 => Ok(false),
            _ if !self.pending.is_empty() => Err("an envelope is longer than the checkpoint"),
            Some(cursor) if cursor.digest() == self.reference.digest => Ok(true),
            _ => Err("it is not the checkpoint that the log refers to"),
        }
    }

    /// Checks the preamble or envelope at this position of `pending`, and returns its length. `None` if it is
    /// incomplete.
    fn check_next(&mut self, position: usize) -> Result<Option<usize>, &'static str> {
        let bytes = &self.pending[position..];
        let Some(cursor) = &mut self.cursor else {
            let Some(preamble) = bytes.first_chunk() else { return Ok(None) };
            Preamble::decode(preamble)?;
            self.cursor = Some(EnvelopeCursor::first(preamble));
            return Ok(Some(PREAMBLE_BYTES));
        };
        let Some((header, rest)) = bytes.split_first_chunk() else { return Ok(None) };
        let header = EnvelopeHeader::decode(*header)?;
        let Some(content) = rest.get(..header.bytes) else { return Ok(None) };
        cursor.open(&header, content, &mut self.archive)?;
        Ok(Some(ENVELOPE_HEADER_BYTES + header.bytes))
    }
}
