//! Finds words: letters with their combining marks, and apostrophes between letters. Digits and all other characters
//! separate words.
//!
//! Words are normalized to Unicode's composed form (NFC) with straight apostrophes, so a word is one key, however it
//! was typed.

use super::SplitEvent;
use dkc::types::limits::KEY_BYTES_MAX;
use unicode_normalization::char::is_combining_mark;
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};

/// Composing can shorten a word to a third.
const WORD_BYTES_MAX: usize = 3 * KEY_BYTES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Words {
    /// The beginning of an incomplete word.
    word: String,
    /// A character that belongs to the word if another letter follows.
    joiner: Option<char>,
    /// Whether the word is already too long. Then `word` is not used.
    is_skipped: bool,
    /// The beginning of an incomplete character at the end of the last chunk.
    cut: Vec<u8>,
    /// Number of complete lines.
    ended: u64,
    /// Whether the last chunk has ended within a line.
    is_line_begun: bool,
    /// Number of lines at the start that are left out.
    skip: u64,
    /// Whether text that is not UTF-8 was already reported.
    is_reported: bool,
    /// Whether a word had more than ASCII letters, and whether that was reported.
    differs_from_legacy: bool,
    is_difference_reported: bool,
}

impl Words {
    pub(super) fn new(skip: u64) -> Words {
        Words { skip, ..Words::default() }
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }

    /// Splits the next chunk of the input into words. A chunk may end within a word or a character.
    pub(super) fn feed<E>(
        &mut self,
        chunk: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.is_line_begun = chunk.last().map_or(self.is_line_begun, |last| *last != b'\n');

        // The previous chunk may have ended within a character, which is completed first.
        let mut rest = chunk;
        while !self.cut.is_empty()
            && let Some((&next, after)) = rest.split_first()
        {
            self.cut.push(next);
            match str::from_utf8(&self.cut).map(|text| text.chars().next()) {
                Ok(character) => {
                    self.cut.clear();
                    character.map_or(Ok(()), |character| self.character(character, &mut sink))?;
                }
                Err(error) if error.error_len().is_none() => {}
                Err(_) => {
                    self.cut.clear();
                    self.not_utf8(&mut sink)?;
                    // This byte may begin a valid character, so it is processed again.
                    continue;
                }
            }
            rest = after;
        }

        // An incomplete character at the end waits for the next chunk.
        for part in rest.utf8_chunks() {
            self.text(part.valid(), &mut sink)?;
            let invalid = part.invalid();
            let is_last = invalid.as_ptr_range().end == rest.as_ptr_range().end;
            if is_last && str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none()) {
                self.cut.extend_from_slice(invalid);
            } else if !invalid.is_empty() {
                self.not_utf8(&mut sink)?;
            }
        }
        Ok(())
    }

    pub(super) fn finish<E>(&mut self, mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        if !std::mem::take(&mut self.cut).is_empty() {
            self.not_utf8(&mut sink)?;
        }
        self.end_word(&mut sink)?;
        self.ended += u64::from(std::mem::take(&mut self.is_line_begun));
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        self.word.capacity()
    }

    fn not_utf8<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        if self.ended >= self.skip && !std::mem::replace(&mut self.is_reported, true) {
            sink(SplitEvent::NotUtf8 { line: self.ended + 1 })?;
        }
        self.end_word(sink)
    }

    fn text<E>(&mut self, text: &str, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut rest = text;
        loop {
            let length = rest.bytes().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(rest.len());
            let (run, after) = rest.split_at(length);
            let Some(next) = after.chars().next() else {
                self.letters(run);
                return Ok(());
            };
            if next.is_ascii() && next != '\'' && self.word.is_empty() && !self.is_skipped {
                // The fast path for nearly all English words.
                self.key(run.as_bytes(), sink)?;
                self.ended += u64::from(next == '\n');
            } else {
                self.letters(run);
                self.character(next, sink)?;
            }
            rest = &after[next.len_utf8()..];
        }
    }

    fn character<E>(
        &mut self,
        character: char,
        sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let is_in_word = !self.word.is_empty() || self.is_skipped;
        match character {
            '\'' | '\u{2019}' if is_in_word && self.joiner.is_none() => self.joiner = Some('\''),
            // Zero-width joiners are part of words in some scripts.
            '\u{200c}' | '\u{200d}' if is_in_word && self.joiner.is_none() => self.joiner = Some(character),
            // A soft hyphen is invisible, and not part of the word.
            '\u{ad}' if is_in_word => self.differs_from_legacy = true,
            _ if is_combining_mark(character) && is_in_word && self.joiner.is_none() => {
                self.letters(character.encode_utf8(&mut [0; 4]));
            }
            _ if character.is_alphabetic() => self.letters(character.encode_utf8(&mut [0; 4])),
            _ => {
                self.end_word(sink)?;
                self.ended += u64::from(character == '\n');
            }
        }
        Ok(())
    }

    fn letters(&mut self, letters: &str) {
        if letters.is_empty() {
            return;
        }
        let joiner = self.joiner.take();
        self.differs_from_legacy |= joiner.is_some() || !letters.is_ascii();
        if self.is_skipped {
            return;
        }
        self.word.extend(joiner);
        if self.word.len() + letters.len() > WORD_BYTES_MAX {
            self.is_skipped = true;
            self.word.clear();
        } else {
            self.word.push_str(letters);
        }
    }

    fn end_word<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        self.joiner = None;
        if self.differs_from_legacy && !std::mem::replace(&mut self.is_difference_reported, true) {
            sink(SplitEvent::LegacyDiffers)?;
        }
        if std::mem::take(&mut self.is_skipped) {
            return if self.ended < self.skip { Ok(()) } else { sink(SplitEvent::TooLong { line: self.ended + 1 }) };
        }
        let mut word = std::mem::take(&mut self.word);
        let result = if word.is_ascii() || is_nfc_quick(word.chars()) == IsNormalized::Yes {
            self.key(word.as_bytes(), sink)
        } else {
            self.key(word.nfc().collect::<String>().as_bytes(), sink)
        };
        word.clear();
        self.word = word;
        result
    }

    #[inline]
    fn key<E>(&mut self, key: &[u8], sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        match key.len() {
            _ if self.ended < self.skip => Ok(()),
            0 => Ok(()),
            1..=KEY_BYTES_MAX => sink(SplitEvent::Key { key, line: self.ended + 1 }),
            _ => sink(SplitEvent::TooLong { line: self.ended + 1 }),
        }
    }
}
