//! Checks a whole backup file, and keeps all of it but the keys.

use std::collections::BTreeMap;
use std::io::Read;

use super::content::{Catalog, Header, Range, Table, Totals};
use super::envelope::ReadError;
use super::reader::{Item, Reader};
use dkc_types::ids::{NamespaceId, Revision};
use dkc_types::limits::NAMESPACES_MAX;
use dkc_types::namespace::NamespaceList;
use dkc_wire::calls::history::History;

/// Maximum number of ranges in a file. No cluster has as many shards.
const RANGES_MAX: usize = 1 << 16;
/// Maximum number of tables in a file. No cluster has as many, even with periods that end during a backup.
const TABLES_MAX: usize = 1 << 17;

/// A backup file that has passed all checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Where it comes from.
    pub header: Header,
    /// Its ranges, in the order of the file.
    pub ranges: Vec<RangeSummary>,
    /// The newest list of namespaces in these ranges.
    pub namespaces: NamespaceList,
    /// The number of keys in each table.
    pub tables: BTreeMap<Table, u64>,
    /// The number of keys with a deadline in each table that has any.
    pub deadlines: BTreeMap<Table, u64>,
    /// The number of event ids in each table that has any.
    pub ids: BTreeMap<Table, u64>,
    /// How many of all event ids have no key.
    pub keyless_ids: u64,
    /// What each namespace has forgotten since its last clear.
    pub histories: BTreeMap<NamespaceId, History>,
    /// What the meta shard stored.
    pub catalog: Option<Catalog>,
    /// Its size and digest.
    pub totals: Totals,
}

/// A range of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSummary {
    /// The range, without its list of namespaces.
    pub range: Range,
    /// The revision of that list.
    pub list: Revision,
    /// Number of its keys.
    pub keys: u64,
}

impl Summary {
    /// Reads a whole file.
    ///
    /// # Errors
    /// The input fails, or is not a valid and complete backup file.
    pub fn read(input: impl Read) -> Result<Summary, ReadError> {
        let mut reader = Reader::new(input)?;
        let mut summary = Summary { header: reader.header(), ..Summary::default() };
        // Event ids do not name their table. They belong to the block before them.
        let mut last_table = Table::default();

        loop {
            match reader.next_item()? {
                Item::Range(mut range) => {
                    // Only the newest list is kept.
                    let namespaces = std::mem::take(&mut range.namespaces);
                    let list = namespaces.revision;
                    if namespaces.version() > summary.namespaces.version() {
                        summary.namespaces = namespaces;
                    }
                    summary.ranges.push(RangeSummary { range, list, keys: 0 });
                    reader.require(summary.ranges.len() <= RANGES_MAX, "there are too many ranges")?;
                }
                Item::Block(block) => {
                    last_table = block.table;
                    let keys = block.keys.len() as u64;
                    summary.ranges.last_mut().expect("the reader refuses a block without a range").keys += keys;
                    *summary.tables.entry(block.table).or_default() += keys;
                    if !block.deadlines.is_empty() {
                        *summary.deadlines.entry(block.table).or_default() +=
                            block.deadlines.iter().flatten().count() as u64;
                    }
                }
                Item::Ids(ids) => *summary.ids.entry(last_table).or_default() += ids.id_count(),
                Item::KeylessIds(block) => {
                    summary.tables.entry(block.table).or_default();
                    *summary.ids.entry(block.table).or_default() += block.ids.len() as u64;
                    summary.keyless_ids += block.ids.len() as u64;
                }
                Item::History(history) => {
                    summary.histories.entry(history.namespace).and_modify(|all| all.merge(&history)).or_insert(history);
                    // A salvaged shard may still have namespaces that the others have dropped.
                    reader.require(summary.histories.len() <= 4 * NAMESPACES_MAX, "there are too many namespaces")?;
                }
                Item::End(catalog, totals) => {
                    return Ok(Summary { catalog: catalog.map(|catalog| *catalog), totals, ..summary });
                }
            }
            reader.require(summary.tables.len() <= TABLES_MAX, "there are too many tables")?;
        }
    }
}
