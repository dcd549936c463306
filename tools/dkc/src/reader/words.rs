//! Finds words: letters with their combining marks, and apostrophes between letters. Digits and all other characters
//! separate words.
//!
//! Words are normalized to Unicode's composed form (NFC) with straight apostrophes, so a word is one key, however it
//! was typed.

use super::decode::OTHER_ENCODING;
use super::output::Output;
use super::text::{CHUNK_BYTES, Text};
use super::{Error, Event, Options};
use dkc::types::limits::KEY_BYTES_MAX;
use dkc::types::operation::KeyState;
use unicode_normalization::char::is_combining_mark;
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};

/// Composing can shorten a word to a third.
const WORD_BYTES_MAX: usize = 3 * KEY_BYTES_MAX;
/// Bytes of a file that are checked for UTF-8 before words are counted. Another encoding usually shows that soon.
const CHECKED_BYTES: usize = 64 << 10;

pub(super) fn read(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    if !options.is_stream {
        let start = text.peek(CHECKED_BYTES)?;
        if let Some(error) = str::from_utf8(start).err().filter(|error| error.error_len().is_some()) {
            let line = 1 + memchr::memchr_iter(b'\n', &start[..error.valid_up_to()]).count();
            return Err(Error::Refused(format!("line {line} is not UTF-8: {OTHER_ENCODING}")));
        }
    }

    let mut words = Words { out, word: String::new(), joiner: None, is_skipped: false, is_encoding_reported: false };
    loop {
        // Only whole lines are split, so that a run can end between two. A very long one is cut between characters.
        let rest = text.rest();
        let length = match memchr::memrchr(b'\n', rest) {
            _ if text.is_at_end() => rest.len(),
            Some(last) => last + 1,
            None if rest.len() < CHUNK_BYTES => 0,
            None => (rest.len() - 4..rest.len()).rfind(|&at| rest[at] & 0xc0 != 0x80).unwrap_or(rest.len()),
        };
        words.split(text.take(length))?;
        if text.is_at_end() {
            break;
        }
        text.fill()?;
    }
    words.end_word()?;
    out.summary.lines += u64::from(text.last_byte() != b'\n');
    Ok(())
}

struct Words<'a, 'b> {
    out: &'a mut Output<'b>,
    /// The beginning of an incomplete word.
    word: String,
    /// A character that belongs to the word if another letter follows.
    joiner: Option<char>,
    /// Whether the word is already too long. Then `word` is not used.
    is_skipped: bool,
    is_encoding_reported: bool,
}

impl Words<'_, '_> {
    fn split(&mut self, bytes: &[u8]) -> Result<(), Error> {
        for part in bytes.utf8_chunks() {
            self.text(part.valid())?;
            if !part.invalid().is_empty() {
                let line = self.out.summary.lines + 1;
                if !self.out.skips(line) && !std::mem::replace(&mut self.is_encoding_reported, true) {
                    self.out.send(Event::NotUtf8 { line })?;
                }
                self.end_word()?;
            }
        }
        Ok(())
    }

    fn text(&mut self, mut rest: &str) -> Result<(), Error> {
        loop {
            let length = rest.bytes().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(rest.len());
            let (run, after) = rest.split_at(length);
            let Some(next) = after.chars().next() else {
                self.letters(run);
                return Ok(());
            };
            if next.is_ascii() && next != '\'' && self.word.is_empty() && !self.is_skipped {
                // The fast path for nearly all English words.
                self.key(Some(run))?;
            } else {
                self.letters(run);
                self.character(next)?;
            }
            self.out.summary.lines += u64::from(next == '\n');
            rest = &after[next.len_utf8()..];
        }
    }

    fn character(&mut self, character: char) -> Result<(), Error> {
        let is_in_word = !self.word.is_empty() || self.is_skipped;
        let follows_letter = is_in_word && self.joiner.is_none();
        match character {
            '\'' | '\u{2019}' if follows_letter => self.joiner = Some('\''),
            // Zero-width joiners are part of words in some scripts.
            '\u{200c}' | '\u{200d}' if follows_letter => self.joiner = Some(character),
            // A soft hyphen is invisible, and not part of the word.
            '\u{ad}' if is_in_word => {}
            _ if character.is_alphabetic() || (follows_letter && is_combining_mark(character)) => {
                self.letters(character.encode_utf8(&mut [0; 4]));
            }
            _ => self.end_word()?,
        }
        Ok(())
    }

    fn letters(&mut self, letters: &str) {
        if letters.is_empty() {
            return;
        }
        self.word.extend(self.joiner.take());
        self.is_skipped |= self.word.len() + letters.len() > WORD_BYTES_MAX;
        if self.is_skipped { self.word.clear() } else { self.word.push_str(letters) }
    }

    fn end_word(&mut self) -> Result<(), Error> {
        self.joiner = None;
        let mut word = std::mem::take(&mut self.word);
        if std::mem::take(&mut self.is_skipped) {
            self.key(None)?;
        } else if word.is_ascii() || is_nfc_quick(word.chars()) == IsNormalized::Yes {
            self.key(Some(&word))?;
        } else {
            self.key(Some(&word.nfc().collect::<String>()))?;
        }
        word.clear();
        self.word = word;
        Ok(())
    }

    /// Passes on a word; `None` for one that is too long to be kept.
    #[inline]
    fn key(&mut self, word: Option<&str>) -> Result<(), Error> {
        let line = self.out.summary.lines + 1;
        match word.map(str::as_bytes) {
            Some([]) => Ok(()),
            _ if self.out.skips(line) => Ok(()),
            Some(key) if key.len() <= KEY_BYTES_MAX => {
                self.out.send(Event::Key { line, key, state: KeyState { count: 1, deadline: None } })
            }
            _ => self.out.send(Event::TooLong { line }),
        }
    }
}
