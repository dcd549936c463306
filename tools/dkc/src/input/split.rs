//! Splits a stream of text into keys, with memory for only one key, or for one row if a field is counted.
//!
//! The stream is decoded text ([`crate::input::decode`]) or lines of any bytes, in chunks that may end anywhere. The
//! keys depend only on the bytes, because under a named session each run has to find the same keys.

mod access_log;
mod escaped_lines;
pub(super) mod extended_log;
mod field_layout;
mod field_table;
#[cfg(test)]
mod field_tests;
mod fields;
#[cfg(test)]
mod legacy;
mod lines;
mod words;

pub(crate) use field_layout::FieldOptions;

use escaped_lines::EscapedLines;
use fields::Fields;
use lines::Lines;
use words::Words;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Lines without their line endings.
    Lines,
    /// Words of letters.
    Words,
}

/// A part of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SplitEvent<'a> {
    /// A key.
    Key {
        /// 1 to [`dkc::types::limits::KEY_BYTES_MAX`] bytes.
        key: &'a [u8],
        /// The line that it ends in, from 1. For a field, the first line of its row.
        line: u64,
    },
    /// A longer key was skipped.
    TooLong {
        /// The line that it is in, from 1.
        line: u64,
    },
    /// From here on, versions before 0.1 find other keys. Reported once, before the first such key.
    LegacyDiffers,
    /// Reported for the first text that is not UTF-8. Lines like that are still keys, with unchanged bytes. Words are
    /// split at each invalid byte.
    NotUtf8 {
        /// The line that it is in, from 1.
        line: u64,
    },
    /// A byte order mark inside the input has caused a wrong key, as `effect` describes. Reported for the first one.
    ByteOrderMark { line: u64, effect: &'a str },
    /// A line was skipped because it lacks the field that is counted.
    NoField { line: u64, reason: &'a str },
    /// The field of a line is empty.
    EmptyField,
    /// Something may not be intended.
    Note { line: u64, text: &'a str },
    /// The input cannot be counted from this line on. The sink must return an error.
    Refused { line: u64, reason: &'a str },
}

/// Finds the keys in chunks of a stream, which may end anywhere. An incomplete key is held until the next chunk, up to
/// the maximum length of a key. Of anything longer, only the line number is kept.
pub(crate) enum Splitter {
    Lines(Lines),
    EscapedLines(Box<EscapedLines>),
    Words(Words),
    Fields(Box<Fields>),
}

impl Splitter {
    /// Leaves out everything that is in the first `skip` lines.
    pub(crate) fn new(unit: Unit, skip: u64) -> Splitter {
        match unit {
            Unit::Lines => Splitter::Lines(Lines::new(skip)),
            Unit::Words => Splitter::Words(Words::new(skip)),
        }
    }

    /// Decodes the backslash escapes of each line after the first `skip` lines.
    pub(crate) fn of_escaped_lines(skip: u64) -> Splitter {
        Splitter::EscapedLines(Box::new(EscapedLines::new(skip)))
    }

    /// Finds one field in each line after the first `skip` lines.
    pub(crate) fn of_field(options: FieldOptions, skip: u64) -> Splitter {
        Splitter::Fields(Box::new(Fields::new(options, skip)))
    }

    /// Number of lines that have ended, including those that were left out.
    pub(crate) fn lines(&self) -> u64 {
        match self {
            Splitter::Lines(lines) => lines.ended(),
            Splitter::EscapedLines(lines) => lines.ended(),
            Splitter::Words(words) => words.ended(),
            Splitter::Fields(fields) => fields.ended(),
        }
    }

    /// Finds the keys that end in `chunk`. Stops at the first error of `sink`. Do not call this again after an error.
    pub(crate) fn feed<E>(
        &mut self,
        chunk: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Splitter::Lines(lines) => lines.feed(chunk, sink),
            Splitter::EscapedLines(lines) => lines.feed(chunk, sink),
            Splitter::Words(words) => words.feed(chunk, sink),
            Splitter::Fields(fields) => fields.feed(chunk, &mut sink),
        }
    }

    /// Ends the stream, and with it the last key.
    pub(crate) fn finish<E>(&mut self, mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        match self {
            Splitter::Lines(lines) => lines.finish(sink),
            Splitter::EscapedLines(lines) => lines.finish(sink),
            Splitter::Words(words) => words.finish(sink),
            Splitter::Fields(fields) => fields.finish(&mut sink),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::limits::KEY_BYTES_MAX;
    use proptest::prelude::*;
    use std::convert::Infallible;

    /// Keys, or the line number of a key that is too long. Text that is not UTF-8 is a question mark with its line
    /// number.
    type Found = Result<Vec<u8>, u64>;

    fn split(unit: Unit, chunks: &[&[u8]]) -> Vec<Found> {
        let mut all = split_all(unit, chunks);
        all.retain(|found| !matches!(found, Ok(key) if key.starts_with(CHANGED)));
        all
    }

    const CHANGED: &[u8] = b"\0changed";

    fn split_all(unit: Unit, chunks: &[&[u8]]) -> Vec<Found> {
        let mut found = Vec::new();
        let mut sink = |piece: SplitEvent<'_>| {
            found.push(match piece {
                SplitEvent::Key { key, .. } => Ok(key.to_vec()),
                SplitEvent::TooLong { line } => Err(line),
                SplitEvent::NotUtf8 { line } => Ok(format!("?{line}").into_bytes()),
                SplitEvent::LegacyDiffers => Ok(CHANGED.to_vec()),
                other => unreachable!("{other:?} is only for fields"),
            });
            Ok::<(), Infallible>(())
        };
        let mut splitter = Splitter::new(unit, 0);
        for chunk in chunks {
            splitter.feed(chunk, &mut sink).expect("infallible");
        }
        splitter.finish(&mut sink).expect("infallible");
        found
    }

    fn keys(keys: &[&str]) -> Vec<Found> {
        keys.iter().map(|key| Ok(key.as_bytes().to_vec())).collect()
    }

    #[track_caller]
    fn assert_split(unit: Unit, text: impl AsRef<[u8]>, expected: &[&str]) {
        let text = text.as_ref();
        assert_eq!(split(unit, &[text]), keys(expected), "{}", text.escape_ascii());
        let bytes: Vec<&[u8]> = text.chunks(1).collect();
        assert_eq!(split(unit, &bytes), keys(expected), "{}, byte by byte", text.escape_ascii());
    }

    #[test]
    fn lines_are_the_same_however_they_end() {
        assert_split(
            Unit::Lines,
            "\n one \n\ntwo, three\nlast without end",
            &[" one ", "two, three", "last without end"],
        );
        assert_split(Unit::Lines, "a\r\n\r\nb\r\n", &["a", "b"]);
        assert_split(Unit::Lines, "a\r\rb\rc", &["a", "b", "c"]);
        assert_split(Unit::Lines, "a\rb\nc\r\nd\n\re", &["a", "b", "c", "d", "e"]);
        assert_split(Unit::Lines, "", &[]);
        let (long, longest) = (format!("{}\r", "k".repeat(100)).repeat(100), "k".repeat(KEY_BYTES_MAX));
        assert_split(Unit::Lines, format!("{long}a\nb"), &[&["k".repeat(100).as_str(); 100][..], &["a", "b"]].concat());
        assert_split(Unit::Lines, format!("{longest}\r\n{longest}\r{longest}"), &[longest.as_str(); 3]);
    }

    #[test]
    fn lines_of_bytes_are_kept_as_they_are() {
        assert_eq!(
            split(Unit::Lines, &[b"\x01\r\n\x00a\rb\n\xff\x02\r\n"]),
            [Ok(b"\x01\r".to_vec()), Ok(b"\x00a\rb".to_vec()), Ok(b"\xff\x02\r".to_vec()),]
        );
        // Text in a Windows code page: its lines end like those of the whole file.
        let expected = [Ok(b"?1".to_vec()), Ok(b"caf\xe9".to_vec()), Ok(b"\xfcber\x01".to_vec())];
        assert_eq!(split(Unit::Lines, &[b"caf\xe9\r\n\xfcber\x01\r\n"]), expected);
    }

    #[test]
    fn words_are_letters_with_marks_and_inner_apostrophes() {
        assert_split(
            Unit::Words,
            "naïve café, Über\u{200b}all e2go_x",
            &["naïve", "café", "Über", "all", "e", "go", "x"],
        );
        assert_split(
            Unit::Words,
            "'Don't' say don\u{2019}t: dogs' rock'n'roll a''b",
            &["Don't", "say", "don't", "dogs", "rock'n'roll", "a", "b"],
        );
        assert_split(Unit::Words, "cafe\u{301} e\u{301}", &["café", "é"]);
        assert_split(
            Unit::Words,
            "Donau\u{ad}dampf \u{2764}\u{fe0f} ١٢ слово हिन्दी \u{645}\u{6cc}\u{200c}\u{62e}",
            &["Donaudampf", "слово", "हिन्दी", "\u{645}\u{6cc}\u{200c}\u{62e}"],
        );
        assert_eq!(split(Unit::Words, &[b"one\ncaf\xe9s \xe9"]), keys(&["one", "?2", "caf", "s"]));
        assert_eq!(split(Unit::Words, &[b"a\xc3", b"\xa4", b" \xc3", b"b"]), keys(&["aä", "?1", "b"]));
    }

    #[test]
    fn the_longest_key_passes_and_a_longer_one_is_reported_by_its_line() {
        let longest = "k".repeat(KEY_BYTES_MAX);
        let text = format!("a\n{longest}k\n{longest}\n{longest}{longest}");
        let expected = vec![Ok(b"a".to_vec()), Err(2), Ok(longest.clone().into_bytes()), Err(4)];
        for unit in [Unit::Lines, Unit::Words] {
            assert_eq!(split(unit, &[text.as_bytes()]), expected);
            let bytes: Vec<&[u8]> = text.as_bytes().chunks(1).collect();
            assert_eq!(split(unit, &bytes), expected);
            let (start, end) = text.as_bytes().split_at(KEY_BYTES_MAX + 3);
            assert_eq!(split(unit, &[start, end]), expected);
        }
        let marks = format!("e{} x", "\u{301}".repeat(5_000));
        assert_eq!(split(Unit::Words, &[marks.as_bytes()]), [Err(1), Ok(b"x".to_vec())]);
    }

    #[test]
    fn memory_does_not_grow_with_a_line() {
        for unit in [Unit::Lines, Unit::Words] {
            let mut splitter = Splitter::new(unit, 0);
            for _ in 0..1_000 {
                splitter.feed(&[b'x'; 1_000], |_| Err(())).expect("no key ends here");
            }
            let held = match splitter {
                Splitter::Lines(lines) => lines.held(),
                Splitter::Words(words) => words.held(),
                _ => unreachable!("plain lines or words are counted"),
            };
            assert!(held <= 8 * KEY_BYTES_MAX, "{held}");
        }
    }

    proptest! {
        #[test]
        fn any_chunking_finds_the_same(
            runs in prop::collection::vec(("[a-cA-C'\u{e4}\u{301}]{0,3}|[k]{500,1500}", "[\n\r ,\u{e4}1]|\r\n"), 0..12),
            junk in any::<[u8; 2]>(),
            chunk_bytes in 1_usize..1_200,
            words in any::<bool>(),
        ) {
            let mut text: String = runs.iter().flat_map(|(run, end)| [run.as_str(), end.as_str()]).collect();
            text.push('z');
            let text = [text.as_bytes(), &junk, text.as_bytes()].concat();
            let unit = if words { Unit::Words } else { Unit::Lines };
            let chunks: Vec<&[u8]> = text.chunks(chunk_bytes).collect();
            prop_assert_eq!(split(unit, &chunks), split(unit, &[&text]));
        }

        #[test]
        fn what_versions_before_0_1_read_right_has_the_same_keys(
            bytes in prop::collection::vec(prop_oneof![4 => any::<u8>(), 1 => Just(b'\n')], 0..300),
            ascii in "[ -&(-~\n\t]{0,300}",
        ) {
            let lines: Vec<u8> = bytes.into_iter().filter(|byte| *byte != b'\r').collect();
            for (unit, text) in [(Unit::Lines, lines), (Unit::Words, ascii.into_bytes())] {
                let mut found = split_all(unit, &[&text]);
                found.retain(|found| !matches!(found, Ok(key) if key.starts_with(b"?")));
                let mut expected = legacy::tests::split(unit, &[&text]);
                expected.retain(|found| !matches!(found, Ok(key) if key.starts_with(b"?")));
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn the_first_difference_from_the_legacy_splitter_is_marked(
            runs in prop::collection::vec("[a-c]{1,3}|[ \n]|[ \n]|\r|\r\n|'|\u{e4}|\u{301}|\u{ad}|-|\u{2014}|k{700}", 0..12),
            words in any::<bool>(),
        ) {
            let (text, unit) = (runs.concat(), if words { Unit::Words } else { Unit::Lines });
            let found = split_all(unit, &[text.as_bytes()]);
            let changed = found.iter().position(|found| matches!(found, Ok(key) if key == CHANGED));
            let legacy = legacy::tests::split(unit, &[text.as_bytes()]);
            match changed {
                Some(position) => prop_assert_eq!(&found[..position], &legacy[..position]),
                None => prop_assert_eq!(found, legacy),
            }
        }
    }
}
