//! Writes a backup file.

use std::io::{self, Write};

use super::block::{self, BLOCK_KEY_BYTES_MAX, BLOCK_KEYS_MAX};
use super::content::{Block, Catalog, Header, Range, Table, Totals};
use super::envelope::{self, EnvelopeWriter};
use crate::cluster::codec::Encode;
use crate::types::operation::KeyState;
use crate::wire::calls::Payload;
use crate::wire::calls::users::UserList;

/// Session names in one envelope.
const ENVELOPE_NAMES_MAX: usize = 1_024;

/// Writes a backup file from front to back. It holds one block in memory. All errors are those of the output.
#[derive(Debug)]
pub struct Writer<W> {
    envelopes: EnvelopeWriter<W>,
    has_range: bool,
    block: Block,
    encoded: Vec<u8>,
    totals: Totals,
}

impl<W: Write> Writer<W> {
    /// Begins a file.
    pub fn new(output: W, header: &Header) -> io::Result<Writer<W>> {
        let mut envelopes = EnvelopeWriter::new(output)?;
        envelopes.write(envelope::HEADER, &header.encode())?;
        let (block, totals) = Default::default();
        Ok(Writer { envelopes, has_range: false, block, encoded: Vec::new(), totals })
    }

    /// Begins a range of hashes. Ranges may come in any order, and may overlap.
    pub fn begin_range(&mut self, range: &Range) -> io::Result<()> {
        self.write_block()?;
        self.has_range = true;
        self.envelopes.write(envelope::RANGE, &range.encode())
    }

    /// Adds a key of the present range. Add the keys of a table together: each change of the table ends a block.
    ///
    /// # Panics
    /// If no range was begun.
    pub fn add(&mut self, table: Table, key: &[u8], state: KeyState) -> io::Result<()> {
        assert!(self.has_range, "every key belongs to a range");
        let keys = &self.block.keys;
        let is_full = keys.len() == BLOCK_KEYS_MAX || keys.bytes.len() + key.len() > BLOCK_KEY_BYTES_MAX;
        if is_full || table != self.block.table {
            self.write_block()?;
            self.block.table = table;
        }
        self.block.push(key, state);
        Ok(())
    }

    /// Ends the file, and flushes the output. Only a node without a replica of the meta shard has no catalog.
    pub fn finish(mut self, catalog: Option<&Catalog>) -> io::Result<Totals> {
        self.write_block()?;
        if let Some(catalog) = catalog {
            self.envelopes.write(envelope::CATALOG, &catalog.encode())?;
            if !catalog.calendars.is_empty() {
                self.envelopes.write(envelope::CALENDARS, &Payload::encode(&catalog.calendars))?;
            }
            for names in catalog.names.chunks(ENVELOPE_NAMES_MAX) {
                self.envelopes.write(envelope::NAMES, &names.to_vec().encode())?;
            }
            if let Some(users) = &catalog.users {
                self.envelopes.write(envelope::USERS, &Payload::encode(&UserList::of(users.clone())))?;
            }
        }
        self.envelopes.write(envelope::END, &(self.totals.blocks, self.totals.keys).encode())?;
        self.envelopes.output.flush()?;
        Ok(Totals { bytes: self.envelopes.bytes, digest: self.envelopes.digest, ..self.totals })
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.block.keys.is_empty() {
            return Ok(());
        }
        block::encode(&self.block, &mut self.encoded);
        self.totals.blocks += 1;
        self.totals.keys += self.block.keys.len() as u64;
        self.block.keys.bytes.clear();
        self.block.keys.ends.clear();
        self.block.counts.clear();
        // A file without deadlines stays readable for versions that know none.
        let kind = if self.block.deadlines.is_empty() { envelope::BLOCK } else { envelope::BLOCK_WITH_DEADLINES };
        self.block.deadlines.clear();
        self.envelopes.write(kind, &self.encoded)
    }
}
