//! The Redis serialization protocol (RESP), versions 2 and 3: splits the bytes of a client into commands, and writes
//! replies.
//!
//! A command is an array of strings, or a line of words (an *inline command*). The parser returns where the words are,
//! and copies only lines with quotes. A command that is too large is skipped as it arrives, and never held in memory.

use core::fmt::NumBuffer;

use thiserror::Error;

use dkc_types::limits::REQUEST_BYTES_MAX;

/// Maximum size of a command, bytes.
pub const COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// Maximum length of an inline command. Redis has the same limit.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of digits of a length, with its sign.
const LENGTH_DIGITS_MAX: usize = 20;
/// Bytes of the shortest word in an array: `$0`, nothing, and the ends of both lines.
const WORD_BYTES_MIN: usize = 6;

/// Why bytes are not a command. The next command cannot be found behind them, so the connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RespError {
    /// The number of words is not a number.
    #[error("Protocol error: invalid multibulk length")]
    WordCount,
    /// The length of a word is not a number, or negative.
    #[error("Protocol error: invalid bulk length")]
    WordLength,
    /// A word does not begin with `$`, or does not end where it says.
    #[error("Protocol error: expected '$' and a string of that length")]
    Word,
}

/// What the first bytes of a stream are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A whole command of this many bytes. It may have no words.
    Command(usize),
    /// The beginning of a command. At least this many bytes are needed.
    Incomplete(usize),
    /// A line of this many bytes whose quotes do not match.
    Unbalanced(usize),
    /// The first bytes of a command that is too large, and how to skip the rest.
    Oversized(usize, Skip),
}

/// The rest of a command that is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skip {
    /// Everything up to the end of the line.
    Line,
    /// The rest of an array.
    Array {
        /// Bytes that are left of the current word, with the end of its line.
        bytes: u64,
        /// Words behind the current one.
        words: u64,
    },
}

impl Skip {
    /// How to skip a command that [`parse`] has found incomplete: the size of its header, and the rest. `None` if the
    /// header is incomplete, too.
    #[must_use]
    pub fn of_incomplete(bytes: &[u8]) -> Option<(usize, Skip)> {
        if *bytes.first()? != b'*' {
            return Some((0, Skip::Line));
        }
        let (words, at) = length(bytes, 1, RespError::WordCount).ok()??;
        Some((at, Skip::Array { bytes: 0, words: words.try_into().ok()? }))
    }

    /// Skips the beginning of `input`. Returns the number of skipped bytes, and whether the command has ended.
    ///
    /// # Errors
    /// The bytes are not the rest of a command.
    pub fn advance(&mut self, input: &[u8]) -> Result<(usize, bool), RespError> {
        let Skip::Array { bytes, words } = self else {
            let end = input.iter().position(|byte| *byte == b'\n');
            return Ok(end.map_or((input.len(), false), |end| (end + 1, true)));
        };
        let mut at = 0;
        loop {
            let skipped = (*bytes).min((input.len() - at) as u64);
            at += skipped as usize;
            *bytes -= skipped;
            if *bytes > 0 || *words == 0 {
                return Ok((at, *bytes == 0));
            }
            let Some((length, start)) = word_header(input, at)? else { return Ok((at, false)) };
            at = start;
            *bytes = length + 2;
            *words -= 1;
        }
    }
}

/// The words of a command. Reused for the next one.
#[derive(Debug, Default)]
pub struct Words {
    /// Where each word is: in the bytes that were parsed, or in `unquoted`.
    ranges: Vec<(u32, u32)>,
    /// The words of a line with quotes. Empty for other commands.
    unquoted: Vec<u8>,
    /// Whether they came as a line.
    pub is_inline: bool,
}

impl Words {
    /// Number of words.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Whether the command has no words.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The words, in the bytes that were parsed.
    #[must_use]
    pub fn of<'a>(&'a self, bytes: &'a [u8]) -> WordsOf<'a> {
        WordsOf { ranges: self.ranges.iter(), bytes: if self.unquoted.is_empty() { bytes } else { &self.unquoted } }
    }

    fn push(&mut self, start: usize, end: usize) {
        // Within `COMMAND_BYTES_MAX`.
        self.ranges.push((start as u32, end as u32));
    }
}

/// The words of a command, one after another.
#[derive(Clone, Debug)]
pub struct WordsOf<'a> {
    ranges: std::slice::Iter<'a, (u32, u32)>,
    bytes: &'a [u8],
}

impl WordsOf<'_> {
    /// Only the next word.
    #[must_use]
    pub fn first_only(&self) -> Self {
        self.first(1)
    }

    /// Only the next `count` words, or none if there are fewer.
    #[must_use]
    pub fn first(&self, count: usize) -> Self {
        WordsOf { ranges: self.ranges.as_slice().get(..count).unwrap_or_default().iter(), bytes: self.bytes }
    }
}

impl<'a> Iterator for WordsOf<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.ranges.next().map(|&(start, end)| &self.bytes[start as usize..end as usize])
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranges.size_hint()
    }
}

impl ExactSizeIterator for WordsOf<'_> {}

/// Reads the first command.
///
/// # Errors
/// The bytes are not a command.
pub fn parse(bytes: &[u8], words: &mut Words) -> Result<Parsed, RespError> {
    words.ranges.clear();
    words.unquoted.clear();
    words.is_inline = bytes.first().is_some_and(|first| *first != b'*');
    match bytes.first() {
        None => Ok(Parsed::Incomplete(1)),
        Some(b'*') => parse_array(bytes, words),
        Some(_) => Ok(parse_line(bytes, words)),
    }
}

/// Parses a command that is a RESP array: `*` and the number of words, and for each word `$`, its length and its bytes.
fn parse_array(bytes: &[u8], words: &mut Words) -> Result<Parsed, RespError> {
    let Some((count, mut at)) = length(bytes, 1, RespError::WordCount)? else {
        return Ok(Parsed::Incomplete(bytes.len() + 1));
    };
    let Ok(count) = u64::try_from(count) else { return Ok(Parsed::Command(at)) };

    for left in (0..count).rev() {
        // The name is always read first, so that an oversized command can be counted by its name.
        let behind = if words.is_empty() { 0 } else { left.saturating_mul(WORD_BYTES_MIN as u64) };
        // Wait for the remaining arguments too. Otherwise a client that sends byte by byte would cause quadratic work.
        let (word, needed) = match word_header(bytes, at)? {
            Some((length, start)) => (Some((length, start)), length + start as u64 + 2),
            None => (None, (bytes.len() + 1).max(at + WORD_BYTES_MIN) as u64),
        };
        let needed = needed.saturating_add(behind);
        if needed > COMMAND_BYTES_MAX as u64 {
            return Ok(Parsed::Oversized(at, Skip::Array { bytes: 0, words: left + 1 }));
        }

        let Some((length, start)) = word else { return Ok(Parsed::Incomplete(needed as usize)) };
        let end = start + length as usize;
        match bytes.get(end..end + 2) {
            None => return Ok(Parsed::Incomplete(needed as usize)),
            Some(b"\r\n") => words.push(start, end),
            Some(_) => return Err(RespError::Word),
        }
        at = end + 2;
    }
    Ok(Parsed::Command(at))
}

/// The length of the word whose header begins at `at`, and where the word begins. `None` if the header is not whole.
#[inline]
fn word_header(bytes: &[u8], at: usize) -> Result<Option<(u64, usize)>, RespError> {
    match bytes.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(_) => return Err(RespError::Word),
    }
    let Some((length, start)) = length(bytes, at + 1, RespError::WordLength)? else { return Ok(None) };
    u64::try_from(length).map(|length| Some((length, start))).map_err(|_| RespError::WordLength)
}

/// A number up to the end of its line, and where the next line begins. `None` if the line is not whole.
#[inline]
fn length(bytes: &[u8], start: usize, error: RespError) -> Result<Option<(i64, usize)>, RespError> {
    match bytes[start..] {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some((i64::from(ones - b'0'), start + 3))),
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Ok(Some((i64::from(10 * (tens - b'0') + (ones - b'0')), start + 4)))
        }
        _ => any_length(bytes, start, error),
    }
}

/// The same for any number of digits.
fn any_length(bytes: &[u8], start: usize, error: RespError) -> Result<Option<(i64, usize)>, RespError> {
    let rest = &bytes[start..];
    let line = &rest[..rest.len().min(LENGTH_DIGITS_MAX + 2)];
    match line.iter().position(|byte| *byte == b'\r') {
        Some(end) => match rest.get(end + 1) {
            None => Ok(None),
            Some(b'\n') => number(&line[..end]).map(|number| Some((number, start + end + 2))).ok_or(error),
            Some(_) => Err(error),
        },
        None if line.len() > LENGTH_DIGITS_MAX => Err(error),
        None => Ok(None),
    }
}

/// An integer as Redis writes it: digits without leading zeros, and a minus sign only before a negative number.
#[must_use]
pub fn number(text: &[u8]) -> Option<i64> {
    let (digits, is_negative) = text.strip_prefix(b"-").map_or((text, false), |digits| (digits, true));
    // Negative, because the lowest number has no positive counterpart.
    let negative = digits.iter().try_fold(0_i64, |number, byte| {
        let digit = Some(byte.wrapping_sub(b'0')).filter(|digit| *digit < 10)?;
        number.checked_mul(10)?.checked_sub(i64::from(digit))
    })?;
    match digits {
        [] => None,
        [b'0', ..] => (text.len() == 1).then_some(0),
        _ if is_negative => Some(negative),
        _ => negative.checked_neg(),
    }
}

/// Whether the first word of a line has a byte that no name of a command has. The line need not be whole.
#[must_use]
pub fn begins_with_binary(bytes: &[u8]) -> bool {
    let line = bytes.iter().take(INLINE_BYTES_MAX).take_while(|byte| **byte != b'\n');
    let mut name = line.skip_while(|byte| is_space(**byte)).take_while(|byte| !is_space(**byte));
    !name.all(u8::is_ascii_graphic)
}

/// White space as in C, which Redis skips between words.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Splits a line as Redis does. A word ends at a space, a tab or a carriage return. A quote may open anywhere in a
/// word, and the word must end where the quote closes.
fn parse_line(bytes: &[u8], words: &mut Words) -> Parsed {
    let Some(end) = bytes.iter().take(INLINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        if bytes.len() < INLINE_BYTES_MAX {
            return Parsed::Incomplete(bytes.len() + 1);
        }
        // The name is kept, so that an oversized command can be counted by its name.
        words.push(0, bytes[..INLINE_BYTES_MAX].iter().position(|byte| is_space(*byte)).unwrap_or(0));
        return Parsed::Oversized(INLINE_BYTES_MAX, Skip::Line);
    };

    let line = &bytes[..end];
    let has_quotes = line.iter().any(|byte| matches!(byte, b'"' | b'\''));
    let mut at = 0;
    while let Some(start) = line[at..].iter().position(|byte| !is_space(*byte)).map(|skipped| at + skipped) {
        let plain = line[start..].iter().position(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'"' | b'\''));
        at = plain.map_or(line.len(), |length| start + length);
        if !has_quotes {
            words.push(start, at);
            continue;
        }

        // Quotes and escapes change the bytes, so all words of such a line are copied.
        let word_start = words.unquoted.len();
        words.unquoted.extend_from_slice(&line[start..at]);
        if let [quote @ (b'"' | b'\''), quoted @ ..] = &line[at..] {
            match unquote(*quote, quoted, &mut words.unquoted) {
                Some(rest) if rest.first().is_none_or(|byte| is_space(*byte)) => at = line.len() - rest.len(),
                _ => return Parsed::Unbalanced(end + 1),
            }
        }
        words.push(word_start, words.unquoted.len());
    }
    Parsed::Command(end + 1)
}

/// Appends the text up to the closing quote to `word`, and returns what follows the quote. Double quotes have the
/// escapes of C, single quotes only `\'`.
fn unquote<'a>(quote: u8, mut text: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    loop {
        let (byte, rest) = match (quote, text) {
            (_, []) => return None,
            (b'"', [b'\\', b'x', high, low, rest @ ..]) if let (Some(high), Some(low)) = (digit(high), digit(low)) => {
                ((high << 4 | low) as u8, rest)
            }
            (b'"', [b'\\', b'n', rest @ ..]) => (b'\n', rest),
            (b'"', [b'\\', b'r', rest @ ..]) => (b'\r', rest),
            (b'"', [b'\\', b't', rest @ ..]) => (b'\t', rest),
            (b'"', [b'\\', b'b', rest @ ..]) => (0x08, rest),
            (b'"', [b'\\', b'a', rest @ ..]) => (0x07, rest),
            (b'"', [b'\\', byte, rest @ ..]) | (_, [b'\\', byte @ b'\'', rest @ ..]) => (*byte, rest),
            (_, [byte, rest @ ..]) if *byte == quote => return Some(rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        text = rest;
    }
}

/// The version of the protocol, which a client chooses with `HELLO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RespVersion {
    /// RESP 2.
    #[default]
    Two,
    /// RESP 3.
    Three,
}

/// Writes replies.
pub struct Replies<'a> {
    /// The bytes to send.
    pub out: &'a mut Vec<u8>,
    /// How the client wants them.
    pub version: RespVersion,
    /// Whether [`Replies::refusal`] was called.
    pub has_refused: bool,
}

impl Replies<'_> {
    /// Appends replies to `out`.
    pub fn new(out: &mut Vec<u8>, version: RespVersion) -> Replies<'_> {
        Replies { out, version, has_refused: false }
    }

    fn text_line(&mut self, first: u8, text: &str) {
        self.out.push(first);
        // A line break would begin another reply.
        self.out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    fn number_line(&mut self, first: u8, number: i64) {
        let digit = |digit: i64| b'0' + digit as u8;
        // Most lengths have one or two digits.
        match number {
            0..10 => self.out.extend_from_slice(&[first, digit(number), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[first, digit(number / 10), digit(number % 10), b'\r', b'\n']),
            _ => {
                self.out.push(first);
                self.out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// A status, such as `OK`.
    pub fn simple(&mut self, text: &str) {
        self.text_line(b'+', text);
    }

    /// An error. Its first word is its code.
    pub fn error(&mut self, text: &str) {
        self.text_line(b'-', text);
    }

    /// An error that recurs until the application or the cluster's setup is changed. An alert fires for these, so a
    /// transient error or an exceeded bound is not a refusal.
    pub fn refusal(&mut self, text: &str) {
        self.has_refused = true;
        self.error(text);
    }

    /// An integer.
    pub fn integer(&mut self, number: i64) {
        self.number_line(b':', number);
    }

    /// A string of any bytes.
    pub fn string(&mut self, bytes: &[u8]) {
        self.number_line(b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer where Redis has a floating-point number.
    pub fn score(&mut self, number: i64) {
        match self.version {
            RespVersion::Two => self.string(number.format_into(&mut NumBuffer::new()).as_bytes()),
            RespVersion::Three => self.number_line(b',', number),
        }
    }

    /// Nothing.
    pub fn nil(&mut self) {
        self.out.extend_from_slice(if self.version == RespVersion::Three { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Nothing, in place of an array.
    pub fn nil_array(&mut self) {
        self.out.extend_from_slice(if self.version == RespVersion::Three { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// The header of an array.
    pub fn array(&mut self, elements: usize) {
        self.number_line(b'*', elements as i64);
    }

    /// The header of a map.
    pub fn map(&mut self, pairs: usize) {
        match self.version {
            RespVersion::Two => self.array(2 * pairs),
            RespVersion::Three => self.number_line(b'%', pairs as i64),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::resp::*;

    fn words(bytes: &[u8]) -> Result<(Parsed, Vec<Vec<u8>>), RespError> {
        let mut words = Words::default();
        let parsed = parse(bytes, &mut words)?;
        Ok((parsed, words.of(bytes).map(<[u8]>::to_vec).collect()))
    }

    #[test]
    fn arrays_are_split_into_words() {
        let array = b"*2\r\n$3\r\nGET\r\n$5\r\na\r\n b\r\nPING\r\n";
        assert_eq!(words(array), Ok((Parsed::Command(24), vec![b"GET".to_vec(), b"a\r\n b".to_vec()])));
        for nothing in [&b"*0\r\n"[..], b"*-1\r\n", b"\r\n", b" \n"] {
            assert_eq!(words(nothing), Ok((Parsed::Command(nothing.len()), vec![])));
            let next = [nothing, b"\x14"].concat();
            assert_eq!(words(&next), Ok((Parsed::Command(nothing.len()), vec![])), "what follows is another command");
        }
    }

    #[test]
    fn lines_are_split_as_redis_splits_them() {
        for (line, expected) in [
            (" incr  'a b' \"\"", &["incr", "a b", ""][..]),
            ("\"\" ''", &["", ""]),
            (r#""caf\xc3\xa9" "\x4" "\xzz""#, &["café", "x4", "xzz"]),
            (r#""a\\b" "a\nb\t\r\a\b" "say \"hi\"" "\q""#, &["a\\b", "a\nb\t\r\x07\x08", "say \"hi\"", "q"]),
            (r"'it\'s' 'a\nb' 'a\\b' a\nb", &["it's", r"a\nb", r"a\\b", r"a\nb"]),
            ("key\"with space\" key'\"'", &["keywith space", "key\""]),
            ("\x0b\x0ca\x0bb\tc\rd", &["a\x0bb", "c", "d"]),
        ] {
            let expected = expected.iter().map(|word| word.as_bytes().to_vec()).collect();
            assert_eq!(words(format!("{line}\r\n*").as_bytes()), Ok((Parsed::Command(line.len() + 2), expected)));
        }
        for line in ["incr 'a", "incrby \"q\"5", "incr it's", "incr \"a\\\"", "incr 'a''b'", "incr \"a\\"] {
            let parsed = words(format!("{line}\r\nincr b\r\n").as_bytes()).map(|(parsed, _)| parsed);
            assert_eq!(parsed, Ok(Parsed::Unbalanced(line.len() + 2)), "{line}");
        }
    }

    #[test]
    fn oversized_commands_are_skipped_in_slices_of_any_size() {
        let array = |words: usize, bytes: usize| {
            let word = format!("${bytes}\r\n{}\r\n", "\n".repeat(bytes));
            format!("*{}\r\n$4\r\nMGET\r\n{}", words + 1, word.repeat(words))
        };
        let line = format!("MGET{}\n", " a".repeat(INLINE_BYTES_MAX));
        for command in [array(1, COMMAND_BYTES_MAX), array(200_000, 0), array(40_000, 25), line] {
            let bytes = format!("{command}PING\r\n").into_bytes();
            let Ok((Parsed::Oversized(taken, skip), found)) = words(&bytes) else { panic!("{}", &command[..20]) };
            assert_eq!(found[0], b"MGET");
            for slice in [3, 1_000, bytes.len()] {
                let (mut at, mut end, mut skip, mut has_ended) = (taken, taken, skip, false);
                while !has_ended {
                    end = bytes.len().min(end + slice);
                    let (skipped, is_over) = skip.advance(&bytes[at..end]).expect("well-formed");
                    (at, has_ended) = (at + skipped, is_over);
                    assert!(has_ended || end - at <= LENGTH_DIGITS_MAX + 2, "only a header is held");
                }
                assert_eq!(at, command.len());
            }
        }
        let longest = b"*9223372036854775807\r\n$9223372036854775807\r\n";
        assert!(matches!(words(longest), Ok((Parsed::Oversized(..), _))));
    }

    #[test]
    fn numbers_are_whole_and_have_64_bits() {
        for value in [0, 7, -1, 1_234_567, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            Replies::new(&mut out, RespVersion::Two).integer(value);
            assert_eq!(out, format!(":{value}\r\n").as_bytes());
            assert_eq!(number(value.to_string().as_bytes()), Some(value));
        }
        for text in ["", "-", "+1", "1 ", "1.5", "--1", "9223372036854775808", "-9223372036854775809", "\u{663}"] {
            assert_eq!(number(text.as_bytes()), None, "{text}");
        }
        assert_eq!(["01", "00", "-0", "-01"].map(|text| number(text.as_bytes())), [None; 4]);
    }

    #[test]
    fn malformed_commands_are_refused_immediately() {
        for (bytes, error) in [
            (&b"*x\r\n"[..], RespError::WordCount),
            (b"*123456789012345678901", RespError::WordCount),
            (b"*1\r\n:5\r\n", RespError::Word),
            (b"*1\r\n$-1\r\n", RespError::WordLength),
            (b"*1\r\n$1\r\nab\r\n", RespError::Word),
        ] {
            assert_eq!(words(bytes), Err(error), "{}", bytes.escape_ascii());
        }
        assert!(begins_with_binary(b"\x05\x01\x00") && begins_with_binary(b" SSH-2.0\xff"));
        assert!(!begins_with_binary(b"incr \xff") && !begins_with_binary(b"ping\n\xff"));
    }

    #[test]
    fn a_client_that_sends_byte_by_byte_makes_little_work() {
        let mut command = b"*10000\r\n".to_vec();
        (0..10_000).for_each(|_| command.extend_from_slice(b"$1\r\nx\r\n"));
        let (mut parsed, mut wanted, mut found) = (0, 0, Words::default());
        for end in 0..=command.len() {
            if end >= wanted {
                parsed += 1;
                match parse(&command[..end], &mut found) {
                    Ok(Parsed::Incomplete(more)) => wanted = more,
                    whole => assert_eq!((whole, end), (Ok(Parsed::Command(command.len())), command.len())),
                }
            }
        }
        assert_eq!(found.len(), 10_000);
        assert!(parsed < 60, "{parsed} times");
    }

    #[test]
    fn replies_are_written_as_the_client_wants_them() {
        let written = |version, write: fn(&mut Replies<'_>)| {
            let mut out = Vec::new();
            write(&mut Replies::new(&mut out, version));
            String::from_utf8(out).expect("text")
        };
        let two = |write| written(RespVersion::Two, write);
        assert_eq!(two(|replies| replies.error("ERR a\r\nb")), "-ERR a  b\r\n");
        assert_eq!(two(|replies| replies.string(b"a\r\n")), "$3\r\na\r\n\r\n");
        assert_eq!(two(|replies| replies.integer(i64::MIN)), ":-9223372036854775808\r\n");
        assert_eq!(two(|replies| replies.nil()) + &two(|replies| replies.map(2)), "$-1\r\n*4\r\n");
        let three = |write| written(RespVersion::Three, write);
        assert_eq!(three(|replies| replies.nil()) + &three(|replies| replies.map(2)), "_\r\n%2\r\n");
    }

    proptest! {
        #[test]
        fn any_bytes_end_in_a_result_within_the_limits(bytes in prop::collection::vec(
            prop_oneof![Just(b'*'), Just(b'$'), Just(b'\r'), Just(b'\n'), Just(b'1'), Just(b'"'), Just(b'\\'), any::<u8>()], 0..60)) {
            match words(&bytes) {
                Ok((Parsed::Command(taken) | Parsed::Unbalanced(taken) | Parsed::Oversized(taken, _), _)) => {
                    prop_assert!((1..=bytes.len()).contains(&taken));
                }
                Ok((Parsed::Incomplete(wanted), _)) => prop_assert!(wanted > bytes.len() && wanted <= COMMAND_BYTES_MAX),
                Err(_) => {}
            }
        }

        #[test]
        fn commands_round_trip(sent in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..6)) {
            let mut bytes = Vec::new();
            let mut replies = Replies::new(&mut bytes, RespVersion::Two);
            replies.array(sent.len());
            sent.iter().for_each(|word| replies.string(word));
            let (parsed, found) = words(&bytes).expect("a command");
            prop_assert_eq!(parsed, Parsed::Command(bytes.len()));
            prop_assert_eq!(found, sent);
            for end in 0..bytes.len() {
                let is_incomplete = matches!(words(&bytes[..end]), Ok((Parsed::Incomplete(wanted), _)) if wanted <= bytes.len());
                prop_assert!(is_incomplete, "cut at {}", end);
            }
        }
    }
}
