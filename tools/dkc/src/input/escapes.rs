//! Splits rows that have the backslash escapes of databases, and decodes their cells, for `--unescape`.
//!
//! | in the file | in the cell |
//! |---|---|
//! | `\0`, `\b`, `\t`, `\n`, `\v`, `\f`, `\r`, `\Z` | the bytes 0, 8 to 13, and 26 |
//! | `\xNN` | that byte |
//! | a backslash before punctuation, a space, a control character or the separator | that character |
//! | a backslash at the end of a line | a line break; the row continues |
//! | `\N` as a whole cell, without quotes | nothing: it is null |
//!
//! There are no octal escapes. No database writes them, and MySQL writes a NUL before `12` as `\012`. Any other escape
//! is an error, because it shows that the file has plain backslashes.
//!
//! The `csv` crate cannot do this: it knows escapes only within quotes, and drops their backslash. The fuzzer compiles
//! this file too, so it uses only the standard library.

use std::fmt;

/// What ends a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delimiter {
    Byte(u8),
    /// Any run of spaces and tabs.
    Spaces,
}

/// Why the cells of a row may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowError {
    /// This byte follows a backslash.
    UnknownEscape(u8),
    TextAfterQuote,
}

impl fmt::Display for RowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RowError::UnknownEscape(byte) => {
                match byte.is_ascii() {
                    true => write!(f, "\\{}", byte.escape_ascii())?,
                    false => f.write_str("a backslash before a non-ASCII character")?,
                }
                f.write_str(
                    " is not an escape that databases write; if backslashes are plain characters, omit --unescape",
                )
            }
            RowError::TextAfterQuote => {
                f.write_str("text follows a closing quote; if quotes are plain characters, use --format text")
            }
        }
    }
}

/// The position within a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Start,
    Unquoted,
    Quoted,
    AfterQuote,
}

/// Decodes rows, one line at a time.
pub(crate) struct Unescaper {
    delimiter: Delimiter,
    has_quotes: bool,
    state: State,
    /// Whether the first row ended with CRLF. Otherwise a CR is data, because MySQL does not escape it.
    has_crlf: Option<bool>,
    error: Option<RowError>,
}

impl Unescaper {
    pub(crate) fn new(delimiter: Delimiter, has_quotes: bool) -> Unescaper {
        Unescaper { delimiter, has_quotes, state: State::Start, has_crlf: None, error: None }
    }

    /// Decodes the bytes before an LF. Appends the cells to `bytes`, and where each of them ends to `ends`. Returns
    /// whether the row continues in the next line.
    pub(crate) fn push_line(&mut self, line: &[u8], bytes: &mut Vec<u8>, ends: &mut Vec<usize>) -> bool {
        if self.state == State::Start {
            self.error = None;
        }
        let mut rest = line;
        loop {
            rest = match (self.state, rest) {
                // A line break that is quoted or escaped belongs to the cell.
                (State::Quoted, []) | (_, [b'\\'] | [b'\\', b'\r']) => {
                    bytes.extend(rest.iter().skip(1).chain(b"\n"));
                    self.enter_cell();
                    return true;
                }
                _ if self.state != State::Quoted && self.is_row_end(rest) => break,

                (State::Start, [b'\\', b'N', after @ ..]) if self.is_cell_end(after) => {
                    self.state = State::Unquoted;
                    after
                }
                (_, [b'\\', escaped, after @ ..]) => {
                    let (byte, after) = self.decode(*escaped, after);
                    bytes.push(byte);
                    self.enter_cell();
                    after
                }

                (State::Start, [b'"', after @ ..]) if self.has_quotes => {
                    self.state = State::Quoted;
                    after
                }
                (State::Quoted, [b'"', b'"', after @ ..]) => {
                    bytes.push(b'"');
                    after
                }
                (State::Quoted, [b'"', after @ ..]) => {
                    self.state = State::AfterQuote;
                    after
                }

                (_, [byte, after @ ..]) if self.state != State::Quoted && self.is_delimiter(*byte) => {
                    self.end_cell(bytes, ends);
                    after
                }
                (_, [byte, after @ ..]) => {
                    bytes.push(*byte);
                    self.enter_cell();
                    after
                }
                (_, []) => break,
            };
        }
        self.has_crlf.get_or_insert(!rest.is_empty());
        self.end_cell(bytes, ends);
        false
    }

    /// Whether a quote is open.
    pub(crate) fn is_quoted(&self) -> bool {
        self.state == State::Quoted
    }

    /// The first error in the current row. Its cells are split all the same.
    pub(crate) fn error(&self) -> Option<RowError> {
        self.error
    }

    /// The byte that an escape stands for, and the text after the escape.
    fn decode<'a>(&mut self, escaped: u8, after: &'a [u8]) -> (u8, &'a [u8]) {
        let digit = |index: usize| char::from(*after.get(index)?).to_digit(16);
        if let (b'x', Some(high), Some(low)) = (escaped, digit(0), digit(1)) {
            return ((high << 4 | low) as u8, &after[2..]);
        }
        let is_literal = (escaped.is_ascii() && !escaped.is_ascii_alphanumeric()) || self.is_delimiter(escaped);
        let byte = control_character(escaped).or(is_literal.then_some(escaped));
        if byte.is_none() {
            self.error.get_or_insert(RowError::UnknownEscape(escaped));
        }
        (byte.unwrap_or(escaped), after)
    }

    /// Records that the current cell has got a byte.
    fn enter_cell(&mut self) {
        if self.state == State::AfterQuote {
            self.error.get_or_insert(RowError::TextAfterQuote);
        }
        if self.state != State::Quoted {
            self.state = State::Unquoted;
        }
    }

    fn end_cell(&mut self, bytes: &[u8], ends: &mut Vec<usize>) {
        if self.state != State::Start || self.delimiter != Delimiter::Spaces {
            ends.push(bytes.len());
        }
        self.state = State::Start;
    }

    fn is_delimiter(&self, byte: u8) -> bool {
        match self.delimiter {
            Delimiter::Byte(delimiter) => byte == delimiter,
            Delimiter::Spaces => matches!(byte, b' ' | b'\t'),
        }
    }

    fn is_cell_end(&self, rest: &[u8]) -> bool {
        self.is_row_end(rest) || rest.first().is_some_and(|byte| self.is_delimiter(*byte))
    }

    fn is_row_end(&self, rest: &[u8]) -> bool {
        rest.is_empty() || (rest == b"\r" && (self.has_crlf != Some(false) || self.state == State::AfterQuote))
    }
}

/// The control character that databases write as a backslash and this letter.
pub(crate) fn control_character(letter: u8) -> Option<u8> {
    Some(match letter {
        b'0' => 0,
        b'b' => 8,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 11,
        b'f' => 12,
        b'r' => b'\r',
        b'Z' => 26,
        _ => return None,
    })
}
