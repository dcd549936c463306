//! Reads a backup file, and checks every byte of it.

use std::io::Read;

use super::block;
use super::content::{Block, Catalog, Header, Range, SavedRestore, Totals};
use super::envelope::{self, EnvelopeReader, ReadError};
use super::ids::{IdBlock, KeylessIds};
use dkc_cluster::codec::Encode;
use dkc_types::calendar::Calendars;
use dkc_types::ids::HashRange;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{NAMESPACES_MAX, NUMBER_MAX, SESSION_NAME_BYTES_MAX, SESSION_NAMES_MAX};
use dkc_types::namespace::Namespace;
use dkc_types::quota::QuotaList;
use dkc_types::session::SavedName;
use dkc_wire::calls::Payload;
use dkc_wire::calls::history::History;
use dkc_wire::calls::restores::RestoreRecord;
use dkc_wire::calls::users::UserList;

/// The next thing in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A range begins.
    Range(Range),
    /// Keys of that range.
    Block(Block),
    /// Event ids of keys of the last block.
    Ids(IdBlock),
    /// Event ids of that range whose keys do not exist.
    KeylessIds(KeylessIds),
    /// What a namespace has forgotten, in some or all shards.
    History(History),
    /// The file has ended, and is complete.
    End(Option<Box<Catalog>>, Totals),
}

/// Reads a backup file from front to back. What it returns is verified, but only [`Item::End`] shows that nothing is
/// missing.
#[derive(Debug)]
pub struct Reader<R> {
    envelopes: EnvelopeReader<R>,
    header: Header,
    /// The present range.
    hashes: Option<HashRange>,
    /// The keys of its last block.
    keys: PackedKeys,
    totals: Totals,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input fails, or is not a valid backup file.
    pub fn new(input: R) -> Result<Reader<R>, ReadError> {
        let envelopes = EnvelopeReader::new(input)?;
        let mut reader = Reader {
            envelopes,
            header: Header::default(),
            hashes: None,
            keys: PackedKeys::default(),
            totals: Totals::default(),
        };
        match reader.envelopes.read()? {
            envelope::HEADER => reader.header = reader.decode()?,
            kind => return Err(reader.unexpected(kind)),
        }
        Ok(reader)
    }

    /// Where the file comes from.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Reads the next item. [`Item::End`] is the last item.
    ///
    /// # Errors
    /// The input fails, or is not a valid backup file.
    pub fn next_item(&mut self) -> Result<Item, ReadError> {
        match self.envelopes.read()? {
            envelope::RANGE => self.begin_range(self.decode()?),
            envelope::RANGE_WITH_CLOSINGS => {
                let (committed_list, range) = self.decode()?;
                self.begin_range(Range { committed_list, ..range })
            }
            envelope::RANGE_WITH_COMMITS | envelope::METERED_RANGE | envelope::ONE_SHARD_RANGE => {
                let ((closings, quorum), (committed_list, range)): ((Vec<_>, _), _) = self.decode()?;
                self.require(closings.len() <= NAMESPACES_MAX, "a range has too many closings")?;
                let committed_closings = closings.into_iter().collect();
                self.begin_range(Range { committed_list, committed_closings, quorum, ..range })
            }
            kind @ (envelope::BLOCK
            | envelope::BLOCK_WITH_DEADLINES
            | envelope::METERED_BLOCK
            | envelope::ONE_SHARD_BLOCK
            | envelope::ONE_SHARD_BLOCK_WITH_DEADLINES) => self.block(kind).map(Item::Block),
            envelope::EVENT_IDS => self.ids().map(Item::Ids),
            kind @ (envelope::KEYLESS_IDS | envelope::METERED_KEYLESS_IDS | envelope::ONE_SHARD_KEYLESS_IDS) => {
                self.keyless_ids(kind).map(Item::KeylessIds)
            }
            envelope::HISTORY => Payload::decode(&self.envelopes.content)
                .map(Item::History)
                .map_err(|_| self.envelopes.damaged("the history of a namespace is invalid")),
            envelope::CATALOG
            | envelope::CATALOG_WITH_CLOSINGS
            | envelope::CATALOG_WITH_ID_TTLS
            | envelope::METERED_CATALOG
            | envelope::ONE_SHARD_CATALOG => self.catalog_and_end(),
            envelope::END => self.end(None),
            kind => Err(self.unexpected(kind)),
        }
    }

    fn begin_range(&mut self, range: Range) -> Result<Item, ReadError> {
        self.require(range.first <= range.last, "a range ends before it begins")?;
        self.hashes = Some(HashRange { first: range.first, last: range.last });
        self.keys = PackedKeys::default();
        Ok(Item::Range(range))
    }

    fn block(&mut self, kind: u8) -> Result<Block, ReadError> {
        let block = block::decode(&self.envelopes.content, kind).map_err(|reason| self.envelopes.damaged(reason))?;
        let hasher = block.table.scope.hasher(self.header.routing_seed);
        let has_all = |hashes: HashRange| block.keys.iter().all(|key| hashes.contains(hasher.hash(key)));
        self.require(self.hashes.is_some_and(has_all), "a key is outside its range")?;

        self.totals.blocks += 1;
        self.totals.keys += block.keys.len() as u64;
        self.keys.clone_from(&block.keys);
        Ok(block)
    }

    fn ids(&mut self) -> Result<IdBlock, ReadError> {
        let ids =
            IdBlock::decode(&self.envelopes.content, &self.keys).map_err(|reason| self.envelopes.damaged(reason))?;
        self.totals.ids += ids.id_count();
        Ok(ids)
    }

    fn keyless_ids(&mut self, kind: u8) -> Result<KeylessIds, ReadError> {
        let block =
            KeylessIds::decode(&self.envelopes.content, kind).map_err(|reason| self.envelopes.damaged(reason))?;
        let has_all = |hashes: HashRange| block.ids.iter().all(|(hash, _)| hashes.contains(*hash));
        self.require(self.hashes.is_some_and(has_all), "an event id is outside its range")?;
        self.totals.ids += block.ids.len() as u64;
        Ok(block)
    }

    /// Decodes the catalog, whose envelope was just read, and reads the rest of the file.
    fn catalog_and_end(&mut self) -> Result<Item, ReadError> {
        let mut catalog: Catalog = self.decode()?;
        let namespaces = &catalog.namespaces;
        let is_valid = namespaces.len() <= NAMESPACES_MAX
            && namespaces.is_sorted_by(|one, next| one.id < next.id)
            && namespaces.iter().all(|one| (1..=catalog.last_namespace.0).contains(&one.id.0))
            && namespaces.iter().all(|one| one.periods.is_none_or(|periods| periods.seconds > 0));
        self.require(is_valid, "the list of namespaces is invalid")?;

        // The other parts of the catalog have their own envelopes. Only the names and the restores may fill several.
        loop {
            match self.envelopes.read()? {
                envelope::CALENDARS if catalog.calendars.is_empty() => {
                    catalog.calendars = self.calendars(&catalog.namespaces)?;
                }
                envelope::QUOTAS if catalog.quotas.is_empty() => {
                    let list: Result<QuotaList, _> = Payload::decode(&self.envelopes.content);
                    catalog.quotas = list.map_err(|_| self.envelopes.damaged("a memory quota is invalid"))?.quotas;
                }
                envelope::NAMES => self.add_names(&mut catalog.names)?,
                envelope::RESTORES => {
                    let restores: Vec<SavedRestore> = self.decode()?;
                    let is_valid = restores.iter().all(|one| one.clusters.len() <= RestoreRecord::CLUSTERS_MAX);
                    self.require(is_valid && catalog.restores.len() < SESSION_NAMES_MAX, "the restores are invalid")?;
                    catalog.restores.extend(restores);
                }
                envelope::USERS | envelope::USERS_WITH_INCREMENT | envelope::USERS_WITH_BILL
                    if catalog.users.is_none() =>
                {
                    let list: Result<UserList, _> = Payload::decode(&self.envelopes.content);
                    catalog.users =
                        Some(list.map_err(|_| self.envelopes.damaged("the users cannot be decoded"))?.users);
                }
                envelope::END => return self.end(Some(Box::new(catalog))),
                kind => return Err(self.unexpected(kind)),
            }
        }
    }

    fn calendars(&self, namespaces: &[Namespace]) -> Result<Calendars, ReadError> {
        let all: Calendars =
            Payload::decode(&self.envelopes.content).map_err(|_| self.envelopes.damaged("a calendar is invalid"))?;
        let fit = all.keys().all(|id| namespaces.iter().any(|one| one.id == *id && one.may_have_calendar()));
        self.require(fit, "a calendar has no namespace").map(|()| all)
    }

    fn add_names(&self, names: &mut Vec<SavedName>) -> Result<(), ReadError> {
        for saved in self.decode::<Vec<SavedName>>()? {
            let is_valid = (1..=SESSION_NAME_BYTES_MAX).contains(&saved.name.len())
                && saved.closed.is_none_or(|closed| closed.progress.0 < NUMBER_MAX)
                && names.last().is_none_or(|last| last.name < saved.name);
            self.require(is_valid, "a session name is invalid")?;
            // Sessions that are opened at the same time can exceed the limit a little.
            self.require(names.len() < 2 * SESSION_NAMES_MAX, "there are too many session names")?;
            names.push(saved);
        }
        Ok(())
    }

    fn end(&mut self, catalog: Option<Box<Catalog>>) -> Result<Item, ReadError> {
        let totals: (u64, u64) = self.decode()?;
        self.require(totals == (self.totals.blocks, self.totals.keys), "the totals do not match")?;
        self.envelopes.expect_end()?;
        Ok(Item::End(catalog, Totals { bytes: self.envelopes.bytes, digest: self.envelopes.digest, ..self.totals }))
    }

    fn decode<T: Encode>(&self) -> Result<T, ReadError> {
        T::decode(&self.envelopes.content).map_err(|_| self.envelopes.damaged("an envelope cannot be decoded"))
    }

    /// Fails with this reason, at the last envelope, unless the condition holds.
    pub(super) fn require(&self, holds: bool, reason: &'static str) -> Result<(), ReadError> {
        if holds { Ok(()) } else { Err(self.envelopes.damaged(reason)) }
    }

    fn unexpected(&self, kind: u8) -> ReadError {
        match kind {
            envelope::HEADER..=envelope::USERS_WITH_INCREMENT => self.envelopes.damaged("an envelope is out of order"),
            envelope::RANGE_WITH_COMMITS..=envelope::USERS_WITH_BILL => {
                self.envelopes.damaged("an envelope is out of order")
            }
            _ => ReadError::Newer,
        }
    }
}
