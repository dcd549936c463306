//! A large command arrives in many pieces. The search for its end resumes where it stopped, so the command is parsed
//! only when it is whole.

use super::Session;
use dkc_mutant::mutant;
use dkc_types::limits::{BEFORE_LOGIN_BYTES_MAX, KEY_BYTES_MAX};
use dkc_wire::resp::{COMMAND_BYTES_MAX, INLINE_BYTES_MAX, Skip};

/// The bytes of the shortest word, and of the longest key, with their framing.
const WORD_BYTES_MIN: u64 = 6;
const KEY_WORD_BYTES_MAX: u64 = KEY_BYTES_MAX as u64 + 9;

/// How far the search has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Partial {
    searched: usize,
    rest: Skip,
}

impl Partial {
    /// The size of the command if each of its remaining words has this many bytes.
    fn bytes_with(self, word_bytes: u64) -> usize {
        let Skip::Array { bytes, words } = self.rest else { return self.searched + 1 };
        let rest = bytes.saturating_add(words.saturating_mul(word_bytes));
        self.searched.saturating_add(rest.try_into().unwrap_or(usize::MAX))
    }
}

impl Session {
    /// Searches the new bytes of an incomplete command, and raises `wanted` if its end is not among them. The parser
    /// deals with a command that is malformed or too large.
    #[inline(never)]
    pub(super) fn search_end(&mut self, bytes: &[u8]) {
        if bytes.len() <= BEFORE_LOGIN_BYTES_MAX || self.is_skipping() || mutant!("partial-commands-parsed-again") {
            return;
        }
        let begin = || Skip::of_incomplete(bytes).map(|(searched, rest)| Partial { searched, rest });
        let Some(mut partial) = self.partial.take().or_else(begin) else { return };
        let advanced = bytes.get(partial.searched..).map(|new| partial.rest.advance(new));
        if let Some(Ok((count, false))) = advanced {
            partial.searched += count;
            let wanted = partial.bytes_with(WORD_BYTES_MIN).max(bytes.len() + 1);
            if wanted <= if partial.rest == Skip::Line { INLINE_BYTES_MAX } else { COMMAND_BYTES_MAX } {
                self.wanted = wanted;
                self.partial = Some(partial);
                return;
            }
        }
        self.wanted = 1;
    }

    /// The probable upper bound on the size of the incomplete command in `bytes`. A command announces only the number of
    /// its words, and the size of the next one.
    #[must_use]
    pub fn command_bytes_max(&mut self, bytes: &[u8]) -> usize {
        self.search_end(bytes);
        let bound = match self.partial {
            Some(partial) if partial.rest != Skip::Line => partial.bytes_with(KEY_WORD_BYTES_MAX),
            _ => 2 * bytes.len(),
        };
        bound.max(self.wanted).min(COMMAND_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_testkit::mutant::assert_caught;

    #[test]
    fn the_parser_is_not_called_before_a_large_command_is_whole() {
        let check = || {
            let array = format!("*3001\r\n$4\r\nMGET\r\n{}", "$9\r\n123456789\r\n".repeat(3_000));
            for command in [array, format!("MGET {}\r\n", "key ".repeat(9_000))] {
                let mut session = Session::new(1);
                for end in (5_000..command.len()).step_by(7).chain([command.len() - 1, command.len()]) {
                    session.search_end(&command.as_bytes()[..end]);
                    assert_eq!(session.can_read(&command.as_bytes()[..end]), end == command.len());
                }
            }
        };
        check();
        assert_caught("partial-commands-parsed-again", check);
    }
}
