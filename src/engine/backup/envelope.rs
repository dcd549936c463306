//! Envelopes: the checksummed and compressed units of a backup file. The [module above](super) draws them.

use std::io::{self, Read, Write};

use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: [u8; 7] = *b"DKCBACK";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = 17;
/// Maximum size of an envelope's content.
const CONTENT_BYTES_MAX: usize = 4 << 20;
/// LZ4 makes content that it cannot compress a little longer.
const STORED_BYTES_MAX: usize = lz4_flex::block::get_maximum_output_size(CONTENT_BYTES_MAX);

// The kinds of envelopes. The numbers are in files.
pub(super) const HEADER: u8 = 1;
pub(super) const RANGE: u8 = 2;
pub(super) const BLOCK: u8 = 3;
pub(super) const CATALOG: u8 = 4;
pub(super) const NAMES: u8 = 5;
pub(super) const USERS: u8 = 6;
pub(super) const END: u8 = 7;
pub(super) const BLOCK_WITH_DEADLINES: u8 = 8;
pub(super) const CALENDARS: u8 = 9;
pub(super) const EVENT_IDS: u8 = 10;
pub(super) const QUOTAS: u8 = 11;
pub(super) const KEYLESS_IDS: u8 = 12;
pub(super) const HISTORY: u8 = 13;
pub(super) const RANGE_WITH_CLOSINGS: u8 = 14;
pub(super) const CATALOG_WITH_CLOSINGS: u8 = 15;
pub(super) const USERS_WITH_INCREMENT: u8 = 16;
pub(super) const CATALOG_WITH_ID_TTLS: u8 = 105;
pub(super) const RANGE_WITH_COMMITS: u8 = 140;
pub(super) const RESTORES: u8 = 141;
pub(super) const METERED_RANGE: u8 = 142;
pub(super) const METERED_BLOCK: u8 = 143;
pub(super) const METERED_KEYLESS_IDS: u8 = 144;
pub(super) const METERED_CATALOG: u8 = 145;
pub(super) const USERS_WITH_BILL: u8 = 146;
pub(super) const ONE_SHARD_RANGE: u8 = 147;
pub(super) const ONE_SHARD_BLOCK: u8 = 148;
pub(super) const ONE_SHARD_BLOCK_WITH_DEADLINES: u8 = 149;
pub(super) const ONE_SHARD_KEYLESS_IDS: u8 = 150;
pub(super) const ONE_SHARD_CATALOG: u8 = 151;

/// Why a backup file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The input has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It does not begin like a backup file.
    #[error("it is not a backup file")]
    NotABackup,
    /// It has a format version or a kind of envelope that this program does not know.
    #[error("it is damaged, or a newer version wrote it; try the newest dkc")]
    Newer,
    /// It ends too early.
    #[error("it is truncated after {0} bytes; copy it again, or use another backup")]
    Truncated(u64),
    /// An envelope is invalid.
    #[error("it is damaged at byte {offset}: {reason}; copy it again, or use another backup")]
    Damaged {
        /// Where the envelope begins.
        offset: u64,
        /// What is wrong with it.
        reason: &'static str,
    },
}

/// Writes envelopes with any content. [`Writer`](super::Writer) uses it to write valid files.
#[derive(Debug)]
pub struct EnvelopeWriter<W> {
    pub(super) output: W,
    /// The last checksum.
    pub(super) digest: u64,
    /// Bytes written.
    pub(super) bytes: u64,
    buffer: Vec<u8>,
}

impl<W: Write> EnvelopeWriter<W> {
    /// Begins a file.
    ///
    /// # Errors
    /// Those of the output.
    pub fn new(mut output: W) -> io::Result<EnvelopeWriter<W>> {
        let preamble = [&MAGIC[..], &[VERSION]].concat();
        output.write_all(&preamble)?;
        Ok(EnvelopeWriter { output, digest: 0, bytes: preamble.len() as u64, buffer: Vec::new() })
    }

    /// Appends an envelope.
    ///
    /// # Errors
    /// Those of the output. Also if the content is too long.
    pub fn write(&mut self, kind: u8, content: &[u8]) -> io::Result<()> {
        if content.len() > CONTENT_BYTES_MAX {
            return Err(io::Error::other("an envelope of the backup is too long"));
        }

        self.buffer.resize(HEADER_BYTES + lz4_flex::block::get_maximum_output_size(content.len()), 0);
        let stored = lz4_flex::block::compress_into(content, &mut self.buffer[HEADER_BYTES..])
            .map_err(|_| io::Error::other("compression has failed"))?;

        let envelope = &mut self.buffer[..HEADER_BYTES + stored];
        envelope[8] = kind;
        envelope[9..13].copy_from_slice(&(stored as u32).to_le_bytes());
        envelope[13..17].copy_from_slice(&(content.len() as u32).to_le_bytes());
        self.digest = xxh3_64_with_seed(&envelope[CHECKSUM_BYTES..], self.digest);
        envelope[..CHECKSUM_BYTES].copy_from_slice(&self.digest.to_le_bytes());
        self.bytes += envelope.len() as u64;
        self.output.write_all(envelope)
    }
}

/// Reads and verifies envelopes.
#[derive(Debug)]
pub(super) struct EnvelopeReader<R> {
    input: R,
    /// The last checksum.
    pub(super) digest: u64,
    /// Bytes read.
    pub(super) bytes: u64,
    /// Where the last envelope began.
    offset: u64,
    buffer: Vec<u8>,
    /// The content of the last envelope.
    pub(super) content: Vec<u8>,
}

impl<R: Read> EnvelopeReader<R> {
    pub(super) fn new(input: R) -> Result<EnvelopeReader<R>, ReadError> {
        let mut reader =
            EnvelopeReader { input, digest: 0, bytes: 0, offset: 0, buffer: Vec::new(), content: Vec::new() };
        reader.fill(MAGIC.len() + 1)?;
        match reader.buffer.strip_prefix(&MAGIC) {
            Some([VERSION]) => Ok(reader),
            Some([_]) => Err(ReadError::Newer),
            _ if MAGIC.starts_with(&reader.buffer) => Err(ReadError::Truncated(reader.bytes)),
            _ => Err(ReadError::NotABackup),
        }
    }

    /// Reads the next envelope into `content`, and returns its kind.
    pub(super) fn read(&mut self) -> Result<u8, ReadError> {
        self.offset = self.bytes;
        self.buffer.clear();
        self.fill_exactly(HEADER_BYTES)?;
        let length_at = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| self.buffer[at + byte])) as usize;
        let stored = length_at(9);
        let length = length_at(13);
        if stored > STORED_BYTES_MAX || length > CONTENT_BYTES_MAX {
            return Err(self.damaged("a length is out of range"));
        }

        self.fill_exactly(stored)?;
        self.digest = xxh3_64_with_seed(&self.buffer[CHECKSUM_BYTES..], self.digest);
        if self.digest.to_le_bytes() != self.buffer[..CHECKSUM_BYTES] {
            return Err(self.damaged("a checksum does not match"));
        }

        self.content.resize(length, 0);
        match lz4_flex::block::decompress_into(&self.buffer[HEADER_BYTES..], &mut self.content) {
            Ok(decompressed) if decompressed == length => Ok(self.buffer[8]),
            _ => Err(self.damaged("an envelope cannot be decompressed")),
        }
    }

    /// Checks that the input has ended.
    pub(super) fn expect_end(&mut self) -> Result<(), ReadError> {
        self.offset = self.bytes;
        if self.fill(1)? == 0 { Ok(()) } else { Err(self.damaged("there are bytes after its end")) }
    }

    /// The error for the last envelope.
    pub(super) fn damaged(&self, reason: &'static str) -> ReadError {
        ReadError::Damaged { offset: self.offset, reason }
    }

    fn fill_exactly(&mut self, count: usize) -> Result<(), ReadError> {
        if self.fill(count)? == count { Ok(()) } else { Err(ReadError::Truncated(self.bytes)) }
    }

    /// Appends `count` bytes to the buffer, or fewer if the input ends. Returns how many.
    fn fill(&mut self, count: usize) -> io::Result<usize> {
        let read = self.input.by_ref().take(count as u64).read_to_end(&mut self.buffer)?;
        self.bytes += read as u64;
        Ok(read)
    }
}
