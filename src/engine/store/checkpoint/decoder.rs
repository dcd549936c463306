//! Decodes a checkpoint while it is received from another store. The state is complete as soon as the last byte has
//! come, and no request has to wait while gigabytes are read.
//!
//! ```text
//! chunks ──► window ──► preamble ──► envelope ──► envelope ──► … ──► foot: the state, and the digest of the file
//! ```
//!
//! The connection has already verified the bytes. They are verified again here, envelope by envelope, exactly as a
//! restart verifies the file that holds the same bytes.

use rkyv::util::AlignedVec;

use super::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeHeader, PREAMBLE_BYTES, Preamble};
use super::loader::{Assembly, LoadOptions, LoadedCheckpoint, check_origin};
use dkc_types::ids::EntryId;

/// A state that is being decoded.
pub(crate) struct CheckpointDecoder {
    expected: Preamble,
    assembly: Assembly,
    /// Received bytes. Those from `start` on have not been decoded yet.
    window: Vec<u8>,
    start: usize,
    /// Number of bytes decoded so far.
    used: u64,
    /// Known once the preamble has been decoded.
    position: Option<EnvelopeCursor>,
    archive: AlignedVec<16>,
}

impl CheckpointDecoder {
    /// `from` and `to` are the entries A and B of the checkpoint, `expected` names its cluster and shard.
    pub(crate) fn new(expected: Preamble, wanted: &LoadOptions, from: EntryId, to: EntryId) -> CheckpointDecoder {
        let assembly = Assembly::new(wanted, from, to);
        CheckpointDecoder {
            expected,
            assembly,
            window: Vec::new(),
            start: 0,
            used: 0,
            position: None,
            archive: AlignedVec::new(),
        }
    }

    /// Adds received bytes.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.window.drain(..self.start);
        self.start = 0;
        self.window.extend_from_slice(bytes);
    }

    /// Decodes the next envelope, which is about as much work as a page. Returns false if it has not been received yet,
    /// or was the last.
    ///
    /// # Errors
    /// The bytes are not a checkpoint of this shard.
    pub(crate) fn step(&mut self) -> Result<bool, String> {
        let Some(position) = &mut self.position else {
            let Some(bytes) = self.window[self.start..].first_chunk::<PREAMBLE_BYTES>() else { return Ok(false) };
            check_origin(&Preamble::decode(bytes)?, &self.expected)?;
            self.position = Some(EnvelopeCursor::first(bytes));
            self.use_up(PREAMBLE_BYTES);
            return Ok(true);
        };
        if self.assembly.is_whole() {
            return Ok(false);
        }

        let unused = &self.window[self.start..];
        let Some(header) = unused.first_chunk::<ENVELOPE_HEADER_BYTES>() else { return Ok(false) };
        let stored = EnvelopeHeader::decode(*header)?;
        let end = ENVELOPE_HEADER_BYTES + stored.bytes;
        let Some(content) = unused.get(ENVELOPE_HEADER_BYTES..end) else { return Ok(false) };

        let kind = position.open(&stored, content, &mut self.archive)?;
        self.assembly.take(kind, &self.archive)?;
        self.use_up(end);
        Ok(true)
    }

    fn use_up(&mut self, bytes: usize) {
        self.start += bytes;
        self.used += bytes as u64;
    }

    /// The state and the digest, after all `bytes` have been decoded.
    ///
    /// # Errors
    /// The checkpoint is incomplete.
    pub(crate) fn finish(self, bytes: u64) -> Result<(LoadedCheckpoint, u64), String> {
        let position = if self.assembly.is_whole() && self.used == bytes { self.position } else { None };
        let digest = position.ok_or("it does not end where it should")?.digest();
        Ok((self.assembly.finish()?, digest))
    }
}
