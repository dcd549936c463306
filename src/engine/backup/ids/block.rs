//! A block of event ids, and its encoding.
//!
//! ```text
//! for each key   u16 its length │ the key │ u16 the number of its ids │ each id as an `EventRecord`
//! ```

use crate::backup::block::{TRUNCATED, take};
use dkc_types::event::EventRecord;
use dkc_types::keys::PackedKeys;

/// Maximum number of ids in a block.
const BLOCK_IDS_MAX: usize = 32_768;
const _: () = assert!(BLOCK_IDS_MAX <= u16::MAX as usize);

/// Event ids of some keys of the last [`Block`](crate::backup::Block). The ids of one key may fill many blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdBlock {
    keys: PackedKeys,
    /// Where the ids of each key begin.
    starts: Vec<usize>,
    ids: Vec<EventRecord>,
}

impl IdBlock {
    /// Each key with its ids.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], &[EventRecord])> {
        let ends = self.starts.iter().skip(1).copied().chain([self.ids.len()]);
        self.keys.iter().zip(self.starts.iter().zip(ends).map(|(&start, end)| &self.ids[start..end]))
    }

    /// Number of ids.
    #[must_use]
    pub fn id_count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Makes the deadlines of all ids later.
    pub fn delay(&mut self, seconds: u32) {
        self.ids.iter_mut().for_each(|id| id.delay(seconds));
    }

    pub(in crate::backup) fn is_full(&self) -> bool {
        self.ids.len() == BLOCK_IDS_MAX
    }

    pub(in crate::backup) fn push(&mut self, key: &[u8], id: EventRecord) {
        if self.keys.len().checked_sub(1).is_none_or(|last| self.keys.key(last) != key) {
            self.keys.push(key);
            self.starts.push(self.ids.len());
        }
        self.ids.push(id);
    }

    /// Replaces `out` by the encoded block.
    pub(in crate::backup) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        for (key, ids) in self.rows() {
            out.extend((key.len() as u16).to_le_bytes());
            out.extend_from_slice(key);
            out.extend((ids.len() as u16).to_le_bytes());
            out.extend(ids.iter().flat_map(|id| id.to_bytes()));
        }
    }

    /// Decodes a block that follows these sorted keys.
    pub(in crate::backup) fn decode(mut rest: &[u8], keys: &PackedKeys) -> Result<IdBlock, &'static str> {
        let mut block = IdBlock::default();
        let keys = Vec::from_iter(keys.iter());
        while !rest.is_empty() {
            let length = usize::from(u16::from_le_bytes(take(&mut rest)?));
            let key = rest.split_off(..length).ok_or(TRUNCATED)?;
            keys.binary_search(&key).map_err(|_| "event ids do not follow their key")?;
            for _ in 0..u16::from_le_bytes(take(&mut rest)?) {
                if block.is_full() {
                    return Err("a block has too many event ids");
                }
                block.push(key, EventRecord::of_bytes(&take(&mut rest)?).ok_or("an event id has no verdict")?);
            }
        }
        if block.ids.is_empty() { Err(TRUNCATED) } else { Ok(block) }
    }
}
