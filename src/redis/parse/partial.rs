//! A large command arrives in many pieces. The search for its end resumes where it stopped, so the command is parsed
//! only when it is whole.

use dkc_types::limits::KEY_BYTES_MAX;
use dkc_wire::resp::{COMMAND_BYTES_MAX, INLINE_BYTES_MAX, Skip};

/// The bytes of the shortest word, and of the longest key, with their framing.
const WORD_BYTES_MIN: u64 = 6;
const KEY_WORD_BYTES_MAX: u64 = KEY_BYTES_MAX as u64 + 9;

/// How far the search in an incomplete command has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Partial {
    searched: usize,
    rest: Skip,
}

impl Partial {
    /// Searches the bytes that are new since `before`. `None` if it is the parser's turn, because the command is whole,
    /// malformed or too large.
    pub(crate) fn search(before: Option<Partial>, bytes: &[u8]) -> Option<Partial> {
        let begin = || Skip::of_incomplete(bytes).map(|(searched, rest)| Partial { searched, rest });
        let mut partial = before.or_else(begin)?;
        let (count, has_ended) = partial.rest.advance(bytes.get(partial.searched..)?).ok()?;
        partial.searched += count;
        let bytes_max = if partial.rest == Skip::Line { INLINE_BYTES_MAX } else { COMMAND_BYTES_MAX };
        (!has_ended && partial.bytes_min().max(bytes.len() + 1) <= bytes_max).then_some(partial)
    }

    /// The least size of the command.
    pub(crate) fn bytes_min(self) -> usize {
        self.bytes_with(WORD_BYTES_MIN).unwrap_or(self.searched + 1)
    }

    /// Its size if all remaining words are keys of the maximum length. A command announces only the number of its
    /// words, and the size of the next one.
    pub(crate) fn bytes_max(self) -> usize {
        self.bytes_with(KEY_WORD_BYTES_MAX).unwrap_or(INLINE_BYTES_MAX)
    }

    /// `None` for an inline command.
    fn bytes_with(self, word_bytes: u64) -> Option<usize> {
        let Skip::Array { bytes, words } = self.rest else { return None };
        let rest = bytes.saturating_add(words.saturating_mul(word_bytes));
        Some(self.searched.saturating_add(rest.try_into().unwrap_or(usize::MAX)))
    }
}
