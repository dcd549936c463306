//! Page images: the blocks of an arena in a checkpoint, with the symbols that decode their keys.
//!
//! Saving copies the blocks. They hold no deleted key, because the arena zeroes its gaps. The last block ends where its
//! used part ends. Loading checks each table entry and appends its bytes to a new arena. So it encodes no key, leaves
//! the gaps out, and does not depend on the writer's block size.

use super::{Arena, EntryLayout, Head, LENGTH_FOLLOWS, LENGTH_MASK, MEMBER, fits_inline};
use crate::EntryState;
use crate::archive::{ArchivedPageImage, PageImage};
use crate::compression::{KEY_BUFFER, Symbols};
use crate::pool::Pool;
use dkc_mutant::mutant;
use dkc_types::limits::BLOCK_BYTES;
use dkc_types::operation::KeyState;

/// The bytes of a checked table entry in an image.
#[derive(Clone, Copy)]
pub(crate) struct ImageEntry<'a> {
    /// From the entry's header to the end of its block.
    rest: &'a [u8],
    bytes: usize,
}

impl Arena {
    /// Copies the symbols and the blocks into an image. Returns false for an arena without symbols, or with keys out of
    /// line.
    pub(crate) fn save_image(&self, image: &mut PageImage) -> bool {
        let Some(symbols) = &self.symbols else { return false };
        if self.long_keys.is_some() {
            return false;
        }

        symbols.save(&mut image.symbols);
        image.block_bytes = BLOCK_BYTES as u32;
        image.blocks.clear();
        if let Some((last, full)) = self.blocks.split_last() {
            full.iter().for_each(|block| image.blocks.extend_from_slice(&block[..]));
            image.blocks.extend_from_slice(&last[..usize::from(self.fill)]);
        }
        true
    }

    /// Appends a table entry of an image with the same symbols, and clears its member flag. Its plain key has
    /// `key_bytes`. `None` if the arena is full.
    #[inline(always)]
    pub(crate) fn push_image_entry(
        &mut self,
        pool: &Pool,
        ImageEntry { rest, bytes }: ImageEntry<'_>,
        key_bytes: usize,
        state: EntryState,
    ) -> Option<u16> {
        let header = if mutant!("images-keep-member-flags") { rest[0] } else { rest[0] & !MEMBER };
        let plain = self.plain.with_key(Head { flags: header & !LENGTH_MASK, state }, key_bytes)?;
        let offset = self.append_bytes(pool, header, rest, bytes)?;
        self.plain = plain;
        Some(offset)
    }
}

impl ArchivedPageImage {
    /// Calls `each` with the plain key and the state of every counter, in storage order.
    ///
    /// # Errors
    /// The image is malformed.
    pub fn for_each(&self, mut each: impl FnMut(&[u8], KeyState)) -> Result<(), &'static str> {
        self.read_entries(&Symbols::load(&self.symbols)?, |key, state, _| {
            each(key, state.key_state());
            Ok(())
        })
    }

    /// Like [`ArchivedPageImage::for_each`], with the bytes of each table entry. `symbols` are the image's own. It
    /// calls `each` at most `self.keys` times.
    #[inline(always)]
    pub(crate) fn read_entries(
        &self,
        symbols: &Symbols,
        mut each: impl FnMut(&[u8], EntryState, ImageEntry<'_>) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        const WRONG_NUMBER: &str = "the number of counters in a page image does not match its header";
        const CROSSES_BLOCK: &str = "an entry of a page image crosses the end of its block";
        let block_bytes = self.block_bytes.to_native() as usize;
        let mut left = self.keys.to_native();
        if block_bytes == 0 {
            return Err("the block size of a page image is zero");
        }

        let mut buffer = KEY_BUFFER;
        for mut rest in self.blocks.chunks(block_bytes) {
            while let [header, length, ..] = *rest {
                // A gap has its length in the second byte. With 0 there, it reaches to the end of the block.
                if header & LENGTH_MASK == 0 {
                    let is_last = length == 0 || mutant!("images-end-at-a-gap");
                    rest = if is_last { &[] } else { rest.get(usize::from(length)..).ok_or(CROSSES_BLOCK)? };
                    continue;
                }

                // The image comes from a file, so each entry is checked before `each` gets it.
                let layout = EntryLayout::of(0, header, |at| rest.get(at).copied().unwrap_or(0));
                if header & LENGTH_MASK == LENGTH_FOLLOWS && (layout.out_of_line || !fits_inline(layout.key_bytes)) {
                    return Err("a key of a page image has an invalid length");
                }
                let (entry, after) = rest.split_at_checked(layout.end()).ok_or(CROSSES_BLOCK)?;
                let key = symbols.decode(&entry[layout.key..], &mut buffer).ok_or("a key cannot be decoded")?;
                left = left.checked_sub(1).ok_or(WRONG_NUMBER)?;
                let state = layout.state(entry);
                if layout.has_rate() && state.rate.is_none() {
                    return Err("the rate of a token bucket is out of range");
                }
                each(key, state, ImageEntry { rest, bytes: entry.len() })?;
                rest = after;
            }

            // A single byte at the end of a block can only be a gap.
            if !matches!(rest, [] | [0]) {
                return Err(CROSSES_BLOCK);
            }
        }
        if left == 0 { Ok(()) } else { Err(WRONG_NUMBER) }
    }
}
