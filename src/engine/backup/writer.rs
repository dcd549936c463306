//! Writes a backup file.

use std::io::{self, Write};

use super::block::{self, BLOCK_KEY_BYTES_MAX, BLOCK_KEYS_MAX};
use super::content::{Block, Catalog, Header, Range, Table, Totals};
use super::envelope::{self, EnvelopeWriter};
use super::ids::{IdBlock, KeylessIds, Row};
use dkc_cluster::codec::Encode;
use dkc_types::closing::Closing;
use dkc_types::event::EventRecord;
use dkc_types::ids::Revision;
use dkc_types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc_types::metering::Metering;
use dkc_types::operation::KeyState;
use dkc_types::quota::QuotaList;
use dkc_types::user::Right;
use dkc_wire::calls::Payload;
use dkc_wire::calls::event_ids::{CALL_IDS_MAX, HashedId};
use dkc_wire::calls::history::History;
use dkc_wire::calls::users::UserList;

/// Session names, or restores, in one envelope.
const ENVELOPE_NAMES_MAX: usize = 1_024;

/// Writes a backup file from front to back. It holds one block in memory. All errors are those of the output.
#[derive(Debug)]
pub struct Writer<W> {
    envelopes: EnvelopeWriter<W>,
    has_range: bool,
    block: Block,
    /// Ids of that block. If it is empty, further ids of the last key.
    ids: IdBlock,
    /// The last key of the present range; empty if it has none.
    last_key: Vec<u8>,
    keyless: KeylessIds,
    encoded: Vec<u8>,
    totals: Totals,
}

impl<W: Write> Writer<W> {
    /// Begins a file.
    pub fn new(output: W, header: &Header) -> io::Result<Writer<W>> {
        let mut envelopes = EnvelopeWriter::new(output)?;
        envelopes.write(envelope::HEADER, &header.encode())?;
        Ok(Writer {
            envelopes,
            has_range: false,
            block: Block::default(),
            ids: IdBlock::default(),
            last_key: Vec::new(),
            keyless: KeylessIds::default(),
            encoded: Vec::new(),
            totals: Totals::default(),
        })
    }

    /// Begins a range of hashes. Ranges may come in any order, and may overlap.
    pub fn begin_range(&mut self, range: &Range) -> io::Result<()> {
        self.write_block()?;
        self.write_keyless_ids()?;
        self.has_range = true;
        self.last_key.clear();
        let settings = || range.namespaces.settings.iter().flatten();
        let kind = if settings().any(|one| one.is_one_shard) {
            envelope::ONE_SHARD_RANGE
        } else if settings().any(|one| one.metering != Metering::Off) {
            envelope::METERED_RANGE
        } else if settings().any(|one| one.closing != Closing::default()) {
            envelope::RANGE_WITH_COMMITS
        } else {
            return self.envelopes.write(envelope::RANGE, &range.encode());
        };
        let commits = (Vec::from_iter(range.committed_closings.clone()), range.quorum);
        self.envelopes.write(kind, &(commits, (range.committed_list, range.clone())).encode())
    }

    /// Adds a key of the present range. Add the keys of a table together: each change of the table ends a block.
    ///
    /// # Panics
    /// If no range was begun.
    pub fn add(&mut self, table: Table, key: &[u8], state: KeyState) -> io::Result<()> {
        assert!(self.has_range, "every key belongs to a range");
        let keys = &self.block.keys;
        let is_full = keys.len() == BLOCK_KEYS_MAX || keys.bytes.len() + key.len() > BLOCK_KEY_BYTES_MAX;
        if is_full || keys.is_empty() || table != self.block.table {
            self.write_block()?;
            self.block.table = table;
        }
        self.block.push(key, state);
        key.clone_into(&mut self.last_key);
        Ok(())
    }

    /// Adds an event id of the last key.
    ///
    /// # Panics
    /// If the present range has no key.
    pub fn add_id(&mut self, id: EventRecord) -> io::Result<()> {
        assert!(!self.last_key.is_empty(), "every id belongs to a key");
        self.ids.push(&self.last_key, id);
        if self.ids.is_full() { self.write_block() } else { Ok(()) }
    }

    /// Adds an event id of the present range whose key does not exist.
    ///
    /// # Panics
    /// If no range was begun.
    pub fn add_keyless_id(&mut self, table: Table, id: HashedId) -> io::Result<()> {
        assert!(self.has_range, "every id belongs to a range");
        if self.keyless.ids.len() == CALL_IDS_MAX || table != self.keyless.table {
            self.write_keyless_ids()?;
            self.keyless.table = table;
        }
        self.keyless.ids.push(id);
        Ok(())
    }

    /// Adds what a namespace has forgotten, if anything. It must not be older than the keys and ids of the namespace.
    pub fn add_history(&mut self, history: &History) -> io::Result<()> {
        if history.is_empty() { Ok(()) } else { self.envelopes.write(envelope::HISTORY, &Payload::encode(history)) }
    }

    /// Adds what an [`IdWalk`](super::IdWalk) has returned for the keys of a range read.
    pub fn add_rows(&mut self, keys: &Block, rows: &[Row]) -> io::Result<()> {
        for row in rows {
            match *row {
                Row::Key(position) => {
                    let (key, state) = keys.row(position);
                    self.add(keys.table, key, state)?;
                }
                Row::Id(id) => self.add_id(id)?,
                Row::Keyless(hash, id) => self.add_keyless_id(keys.table, (hash, id))?,
            }
        }
        Ok(())
    }

    /// Ends the file, and flushes the output. Only a node without a replica of the meta shard has no catalog.
    pub fn finish(mut self, catalog: Option<&Catalog>) -> io::Result<Totals> {
        self.write_block()?;
        self.write_keyless_ids()?;

        if let Some(catalog) = catalog {
            // The kind tells older versions that the file is newer, and not damaged.
            let has_closings = catalog.namespaces.iter().any(|one| one.closing != Closing::default());
            let kind = if has_closings { envelope::CATALOG_WITH_CLOSINGS } else { envelope::CATALOG };
            let has_id_ttls = catalog.namespaces.iter().any(|one| one.id_ttl_seconds != EVENT_TTL_SECONDS_DEFAULT);
            let kind = if has_id_ttls { envelope::CATALOG_WITH_ID_TTLS } else { kind };
            let is_metered = catalog.namespaces.iter().any(|one| one.metering != Metering::Off);
            let kind = if is_metered { envelope::METERED_CATALOG } else { kind };
            let has_one_shard = catalog.namespaces.iter().any(|one| one.is_one_shard);
            let kind = if has_one_shard { envelope::ONE_SHARD_CATALOG } else { kind };
            self.envelopes.write(kind, &catalog.encode())?;
            if !catalog.calendars.is_empty() {
                self.envelopes.write(envelope::CALENDARS, &Payload::encode(&catalog.calendars))?;
            }
            // A file without quotas stays readable for versions that know none.
            if !catalog.quotas.is_empty() {
                let list = QuotaList::new(catalog.quotas.clone(), Revision(0));
                self.envelopes.write(envelope::QUOTAS, &Payload::encode(&list))?;
            }
            for names in catalog.names.chunks(ENVELOPE_NAMES_MAX) {
                self.envelopes.write(envelope::NAMES, &names.to_vec().encode())?;
            }
            for restores in catalog.restores.chunks(ENVELOPE_NAMES_MAX) {
                self.envelopes.write(envelope::RESTORES, &restores.to_vec().encode())?;
            }
            if let Some(users) = &catalog.users {
                let has = |right| users.iter().any(|user| user.rights.may.contains(&right));
                let kind = if has(Right::Increment) { envelope::USERS_WITH_INCREMENT } else { envelope::USERS };
                let kind = if has(Right::Bill) { envelope::USERS_WITH_BILL } else { kind };
                self.envelopes.write(kind, &Payload::encode(&UserList::of(users.clone())))?;
            }
        }

        self.envelopes.write(envelope::END, &(self.totals.blocks, self.totals.keys).encode())?;
        self.envelopes.output.flush()?;
        Ok(Totals { bytes: self.envelopes.bytes, digest: self.envelopes.digest, ..self.totals })
    }

    /// Writes the keys that wait, and then their ids.
    fn write_block(&mut self) -> io::Result<()> {
        self.write_keys()?;
        if self.ids.id_count() == 0 {
            return Ok(());
        }
        self.totals.ids += self.ids.id_count();
        std::mem::take(&mut self.ids).encode(&mut self.encoded);
        self.envelopes.write(envelope::EVENT_IDS, &self.encoded)
    }

    fn write_keyless_ids(&mut self) -> io::Result<()> {
        if self.keyless.ids.is_empty() {
            return Ok(());
        }
        self.totals.ids += self.keyless.ids.len() as u64;
        self.keyless.encode(&mut self.encoded);
        self.keyless.ids.clear();
        let kind = match self.keyless.table.scope.metering {
            Metering::Off if self.keyless.table.scope.is_one_shard => envelope::ONE_SHARD_KEYLESS_IDS,
            Metering::Off => envelope::KEYLESS_IDS,
            _ => envelope::METERED_KEYLESS_IDS,
        };
        self.envelopes.write(kind, &self.encoded)
    }

    fn write_keys(&mut self) -> io::Result<()> {
        if self.block.keys.is_empty() {
            return Ok(());
        }
        let kind = block::encode(&self.block, &mut self.encoded);
        self.totals.blocks += 1;
        self.totals.keys += self.block.keys.len() as u64;
        self.block.keys.clear();
        self.block.counts.clear();
        self.block.deadlines.clear();
        self.envelopes.write(kind, &self.encoded)
    }
}
