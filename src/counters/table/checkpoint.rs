//! Restores a table from the pages of a checkpoint, and describes which part of the table each page covers.

use super::{Cursor, Directory, SUBTABLE, Subtable, Table, top_bits};
use crate::EntryState;
use crate::archive::ArchivedPageImage;
use crate::compression::Compression;
use crate::hashing::Hashing;
use crate::page::{Page, PagePlace, end};
use crate::pool::Pool;
use dkc_types::ids::{HashRange, Index, KeyHash};
use dkc_types::limits::DIRECTORY_DEPTH_SLACK;

/// By how many bits a table directory restored from a checkpoint may be deeper than that of a live table with as many
/// pages. The table may have grown while its pages were saved.
const IMAGE_DEPTH_SLACK: u32 = 8;

/// When a restore trains a symbol table, it encodes the latest pages again, up to this size with plain keys.
const ENCODE_AGAIN_BYTES_MAX: usize = 128 << 10;

/// The part of the page order that a page covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// First position of the page, or of its subtable.
    pub position: u64,
    /// How many top bits of a position select the page or subtable.
    pub depth: u32,
    /// If the page is in a subtable: first secret hash of the page, and how many top bits select it.
    pub second: Option<(u64, u32)>,
}

impl Extent {
    /// Whether such a page can exist.
    fn is_valid(self) -> bool {
        let valid = |prefix: u64, depth: u32| depth <= u64::BITS && prefix.checked_shl(depth).unwrap_or(0) == 0;
        valid(self.position, self.depth) && self.second.is_none_or(|(prefix, depth)| valid(prefix, depth))
    }

    /// The position after the page, or after its whole subtable; `None` after the last.
    pub(crate) fn next_position(self) -> Option<u64> {
        end(self.position, self.depth)
    }

    fn start(self) -> Cursor {
        Cursor { position: self.position, second: self.second.map_or(0, |(prefix, _)| prefix) }
    }

    fn end(self) -> Option<Cursor> {
        if let Some((prefix, depth)) = self.second
            && let Some(second) = end(prefix, depth)
        {
            return Some(Cursor { position: self.position, second });
        }
        self.next_position().map(|position| Cursor { position, second: 0 })
    }
}

/// Limits the memory that a checkpoint's directories can ask for: checks that they are in proportion to the number of
/// pages. The writer of a checkpoint checks this before the checkpoint is used, and a restore before it allocates
/// directories.
#[derive(Clone, Copy, Debug, Default)]
pub struct DirectorySizeCheck {
    /// Splits of the shard since its founding ancestor.
    splits: u32,
    pages: usize,
    /// Depth of the main directory.
    deepest: u32,
    /// Depth of the directory of the latest subtable.
    latest_subtable_depth: Option<u32>,
    /// Number of slots in the directories of all earlier subtables.
    earlier_subtable_slots: u64,
}

impl DirectorySizeCheck {
    pub(crate) fn after_splits(splits: u32) -> DirectorySizeCheck {
        DirectorySizeCheck { splits, ..DirectorySizeCheck::default() }
    }

    /// Adds the next page.
    pub fn note(&mut self, extent: Extent) {
        self.pages += 1;
        self.deepest = self.deepest.max(extent.depth);
        if let Some((prefix, depth)) = extent.second {
            if prefix == 0 {
                self.earlier_subtable_slots = self.total_subtable_slots();
                self.latest_subtable_depth = None;
            }
            self.latest_subtable_depth = self.latest_subtable_depth.max(Some(depth));
        }
    }

    /// Whether a table can be restored from this many pages. It cannot if the table grew many times over while its
    /// pages were saved. All subtables together may have as many slots as the main directory of a founding shard.
    /// Without that limit, a few pages in each of many subtables could ask for any amount of memory.
    #[must_use]
    pub fn is_within_limit(self) -> bool {
        let depth_max = depth_allowed(self.pages);
        self.deepest <= depth_max + self.splits && self.total_subtable_slots() <= slots(depth_max)
    }

    fn total_subtable_slots(self) -> u64 {
        self.earlier_subtable_slots.saturating_add(self.latest_subtable_depth.map_or(0, slots))
    }
}

/// Number of slots in a directory.
fn slots(depth: u32) -> u64 {
    1u64.checked_shl(depth).unwrap_or(u64::MAX)
}

impl Table {
    /// The part of the page order that a page covers.
    pub(crate) fn extent(&self, page: &Page) -> Extent {
        let (prefix, depth) = (page.prefix(), page.depth());
        match page.subtable().map(|subtable| &self.subtables[subtable as usize]) {
            None => Extent { position: prefix, depth, second: None },
            Some(subtable) => {
                Extent { position: subtable.prefix, depth: subtable.depth, second: Some((prefix, depth)) }
            }
        }
    }

    /// The position of a key in the page order.
    pub(crate) fn cursor_of(&self, hash: KeyHash, key: &[u8]) -> Cursor {
        let position = self.hashing().position(hash);
        match self.directory.slot(position) {
            slot if slot & SUBTABLE == 0 => Cursor { position, second: 0 },
            slot => Cursor {
                position: self.subtables[(slot ^ SUBTABLE) as usize].prefix,
                second: self.hashing().secret_hash(key),
            },
        }
    }

    /// The position of a key in the page order while its page belongs to no subtable.
    pub(crate) fn cursor_in_page(&self, hash: KeyHash) -> Cursor {
        Cursor { position: self.hashing().position(hash), second: 0 }
    }

    /// Number of pages.
    pub(crate) fn page_count(&self) -> usize {
        self.pages.len()
    }
}

/// The value of all directory slots whose positions begin with the top `depth` bits of `prefix`.
struct SlotValue {
    prefix: u64,
    depth: u32,
    /// The number of a page, or that of a subtable with the bit [`SUBTABLE`].
    value: u32,
}

/// Builds a table from pages. They must come in page order, without a gap.
pub(crate) struct TableRestore {
    /// The pages so far. The directories are built at the end, once their size has been checked.
    table: Table,
    /// Where the next page must begin; `None` after the last one.
    next: Option<Cursor>,
    /// The slots of each page or subtable in the main directory.
    slot_values: Vec<SlotValue>,
    /// The same for the directory of each subtable.
    subtable_slot_values: Vec<Vec<SlotValue>>,
    proportion: DirectorySizeCheck,
}

impl TableRestore {
    pub(crate) fn new(hashing: Hashing, pool: Pool, keys_max: usize, compression: Option<Compression>) -> TableRestore {
        let proportion = DirectorySizeCheck::after_splits(hashing.splits());
        let mut table = Table::new(hashing, pool, keys_max, compression);
        table.pages.clear();
        TableRestore {
            table,
            next: Some(Cursor::START),
            slot_values: Vec::new(),
            subtable_slot_values: Vec::new(),
            proportion,
        }
    }

    /// Adds the next page and returns where it begins.
    ///
    /// # Errors
    /// It is not the next page, or its counters cannot belong to it.
    pub(crate) fn push<'a>(
        &mut self,
        extent: Extent,
        changed: Index,
        keys: usize,
        counters: impl Iterator<Item = (&'a [u8], EntryState)>,
    ) -> Result<Cursor, &'static str> {
        let place = self.place(extent)?;
        let check = self.owner_check(extent);
        let counters = counters.map(|(key, state)| check(key).map(|()| (key, state)));
        let page = Page::of_counters(&self.table.shared, place, changed, keys, counters)?;
        let plain_bytes = page.plain_bytes();
        self.append_restored(extent, page);

        // Restored pages may never grow, and so never be encoded again. They cannot wait for a training in steps.
        let shared = &self.table.shared;
        let has_new_symbols = self.table.count_new_keys(keys as u64, plain_bytes) && self.table.review();
        if has_new_symbols || shared.compressor.finish_training(&shared.meter) {
            self.update_latest_symbols();
        }
        Ok(extent.start())
    }

    /// Like [`TableRestore::push`], for an image. Calls `each` with every plain key and its state.
    pub(crate) fn push_image(
        &mut self,
        image: &ArchivedPageImage,
        mut each: impl FnMut(&[u8], EntryState),
    ) -> Result<Cursor, &'static str> {
        let extent = image.extent();
        let place = self.place(extent)?;
        let check = self.owner_check(extent);
        let page = Page::of_image(&self.table.shared, place, image, |key, state| {
            each(key, state);
            check(key)
        })?;
        self.append_restored(extent, page);
        Ok(extent.start())
    }

    /// Checks the routing hash of a key where its position is not enough. In a subtable, pages are selected by the
    /// secret hash, and at the ends of the range a page has positions of other shards.
    fn owner_check(&self, extent: Extent) -> impl Fn(&[u8]) -> Result<(), &'static str> + use<> {
        let hashing = self.table.hashing().clone();
        let Extent { position, depth, second } = extent;
        let may_have_strays = second.is_some() || !hashing.owns_positions(position, end(position, depth));
        move |key| {
            let is_stray = may_have_strays && !hashing.has_prefix(key, position, depth);
            if is_stray { Err("a key is in the wrong subtable or shard") } else { Ok(()) }
        }
    }

    /// Offers a new symbol table to the pages that it was trained on. Later pages take it as they arrive.
    fn update_latest_symbols(&mut self) {
        let mut bytes = 0;
        for number in (0..self.table.pages.len()).rev() {
            self.table.update_symbols(number as u32);
            bytes += self.table.pages[number].plain_bytes();
            if bytes >= ENCODE_AGAIN_BYTES_MAX {
                break;
            }
        }
    }

    /// The largest page that can come next and ends before the page `until`, or before the end of the table.
    pub(crate) fn missing_before(&self, until: Option<Extent>) -> Option<Extent> {
        let Cursor { position, second } = self.next?;
        let same_subtable = until.filter(|until| until.position == position);
        let subtable_depth = match second {
            0 => same_subtable.map(|until| until.depth),
            _ => Some(self.table.subtables.last()?.depth),
        };
        let Some(depth) = subtable_depth else {
            let depth = depth_to_fit(position, until.map(|until| until.position))?;
            return Some(Extent { position, depth, second: None });
        };
        let second_depth = depth_to_fit(second, same_subtable.map(|until| until.start().second))?;
        Some(Extent { position, depth, second: Some((second, second_depth)) })
    }

    /// The hashes of a range that can be in a page.
    pub(crate) fn hashes_of(&self, extent: Extent, range: HashRange) -> Option<HashRange> {
        let HashRange { first, last } =
            Some(range.within(self.table.hashing().hashes())).filter(|own| !own.is_empty())?;
        // Positions keep the order of hashes.
        let first_from = |position: u64| {
            let (mut low, mut high) = (u128::from(first.0), u128::from(last.0) + 1);
            while low < high {
                let middle = low.midpoint(high);
                let is_before = self.table.hashing().position(KeyHash(middle as u64)) < position;
                if is_before {
                    low = middle + 1;
                } else {
                    high = middle;
                }
            }
            low
        };
        let start = first_from(extent.position);
        let after = end(extent.position, extent.depth).map_or(u128::from(last.0) + 1, first_from);
        (start < after).then(|| HashRange { first: KeyHash(start as u64), last: KeyHash((after - 1) as u64) })
    }

    /// Adds the next page, which comes from a table with the same positions.
    pub(super) fn adopt(&mut self, extent: Extent, mut page: Page) {
        let place = self.place(extent).expect("the pages of a table tile the positions");
        page.renumber_subtable(place.subtable);
        self.append(extent, page);
    }

    /// Enters the next page into the directories. Returns its place.
    fn place(&mut self, extent: Extent) -> Result<PagePlace, &'static str> {
        if !extent.is_valid() || self.next != Some(extent.start()) {
            return Err("pages are missing, overlapping or repeated");
        }
        let number = self.table.pages.len() as u32;
        if number >= SUBTABLE {
            return Err("there are too many pages");
        }
        let Some((prefix, depth)) = extent.second else {
            self.slot_values.push(SlotValue { prefix: extent.position, depth: extent.depth, value: number });
            return Ok(PagePlace { subtable: None, prefix: extent.position, depth: extent.depth });
        };
        let subtable = self.subtable_of(extent)?;
        self.subtable_slot_values[subtable as usize].push(SlotValue { prefix, depth, value: number });
        Ok(PagePlace { subtable: Some(subtable), prefix, depth })
    }

    fn append_restored(&mut self, extent: Extent, page: Page) {
        self.append(extent, page);
        self.table.add_page_to_hash_order(self.table.pages.len() - 1);
    }

    fn append(&mut self, extent: Extent, page: Page) {
        self.table.totals = self.table.totals + page.totals();
        self.table.push_page(page);
        self.proportion.note(extent);
        self.next = extent.end();
    }

    /// The subtable of a page. The first page of a subtable creates it.
    fn subtable_of(&mut self, extent: Extent) -> Result<u32, &'static str> {
        let begins = extent.second.is_some_and(|(prefix, _)| prefix == 0);
        if begins {
            let subtable = self.table.subtables.len() as u32;
            let directory = Directory { depth: 0, slots: Vec::new() };
            self.table.subtables.push(Subtable { prefix: extent.position, depth: extent.depth, directory });
            self.subtable_slot_values.push(Vec::new());
            let value = SUBTABLE | subtable;
            self.slot_values.push(SlotValue { prefix: extent.position, depth: extent.depth, value });
            return Ok(subtable);
        }
        match self.table.subtables.last() {
            Some(subtable) if (subtable.prefix, subtable.depth) == (extent.position, extent.depth) => {
                Ok(self.table.subtables.len() as u32 - 1)
            }
            _ => Err("a subtable does not begin with its first page"),
        }
    }

    /// Builds the directories and returns the table.
    ///
    /// # Errors
    /// Some pages are missing, or a directory would be too large for the number of pages.
    pub(crate) fn finish(self) -> Result<Table, &'static str> {
        if self.next.is_some() {
            return Err("the last pages are missing");
        }
        if !self.proportion.is_within_limit() {
            return Err("the directory would be too large for the number of pages");
        }
        Ok(self.assemble())
    }

    /// Builds the directories of a complete table.
    pub(super) fn assemble(mut self) -> Table {
        self.table.directory = directory(&self.slot_values);

        // A checkpoint does not have the peak number of keys. But the depth limit shows how many keys the table needed
        // at least for a directory of this depth.
        let full_pages =
            1 << self.table.directory.depth.saturating_sub(DIRECTORY_DEPTH_SLACK + self.table.hashing().splits());
        self.table.keys_peak = self.table.len().max(self.table.shared.keys_max as u64 * full_pages);

        for (subtable, pages) in self.table.subtables.iter_mut().zip(&self.subtable_slot_values) {
            subtable.directory = directory(pages);
            self.table.page_bytes += subtable.directory.heap_bytes();
        }
        self.table
    }
}

/// The depth of the largest page that begins at `start` and ends before `until`.
fn depth_to_fit(start: u64, until: Option<u64>) -> Option<u32> {
    let room = until.map_or(1 << u64::BITS, u128::from).checked_sub(start.into())?;
    Some(u64::BITS - room.checked_ilog2()?.min(start.trailing_zeros()))
}

/// The depth limit for directories that are restored from this many pages. It is higher than that of a live table,
/// because the pages of a checkpoint were not all saved at the same time.
fn depth_allowed(pages: usize) -> u32 {
    pages.max(1).ilog2() + DIRECTORY_DEPTH_SLACK + IMAGE_DEPTH_SLACK
}

fn directory(slot_values: &[SlotValue]) -> Directory {
    let depth = slot_values.iter().map(|slots| slots.depth).max().unwrap_or(0);
    let mut directory = Directory { depth, slots: vec![0; 1 << depth] };
    for &SlotValue { prefix, depth, value } in slot_values {
        let first = top_bits(prefix, directory.depth);
        directory.slots[first..first + (1 << (directory.depth - depth))].fill(value);
    }
    directory
}
