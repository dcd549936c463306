//! A block of event ids whose keys do not exist, and its encoding.
//!
//! ```text
//! the table, as in a block of keys │ for each id: u64 the hash of its key │ its `EventRecord`
//! ```

use crate::backup::Table;
use crate::backup::block::{put_table, take, take_table};
use dkc_types::event::EventRecord;
use dkc_types::ids::KeyHash;
use dkc_wire::calls::event_ids::{CALL_IDS_MAX, HashedId};

/// Event ids of one table and range whose keys were deleted, have expired, or were never created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeylessIds {
    /// The table.
    pub table: Table,
    /// Up to [`CALL_IDS_MAX`] ids. The hash is 0 if an earlier restore has lost it.
    pub ids: Vec<HashedId>,
}

impl KeylessIds {
    /// Makes the deadlines of all ids later.
    pub fn delay(&mut self, seconds: u32) {
        self.ids.iter_mut().for_each(|(_, id)| id.delay(seconds));
    }

    /// Replaces `out` by the encoded block.
    pub(in crate::backup) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        put_table(out, self.table);
        for (hash, record) in &self.ids {
            out.extend(hash.0.to_le_bytes());
            out.extend(record.to_bytes());
        }
    }

    pub(in crate::backup) fn decode(mut rest: &[u8], kind: u8) -> Result<KeylessIds, &'static str> {
        let mut block = KeylessIds { table: take_table(&mut rest, kind)?, ids: Vec::new() };
        while !rest.is_empty() {
            let hash = KeyHash(u64::from_le_bytes(take(&mut rest)?));
            block.ids.push((hash, EventRecord::of_bytes(&take(&mut rest)?).ok_or("an event id has no verdict")?));
        }
        let is_valid = (1..=CALL_IDS_MAX).contains(&block.ids.len());
        if is_valid { Ok(block) } else { Err("a block has too many event ids, or none") }
    }
}
