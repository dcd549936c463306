//! Finds the keys of a file, and counts its lines, so that it is known between any two lines how far the input was
//! read.
//!
//! Without a named session, a later run can only continue there.

use crate::input::split::{SplitEvent, Splitter};
use std::ops::AddAssign;

/// How far the input was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadState {
    /// Index of the file, from 0.
    pub(crate) file: usize,
    /// Lines of this file that were read.
    pub(crate) lines: u64,
    /// Whether keys of the next line were read, too. Then no run can continue here.
    pub(crate) is_cut: bool,
    /// What was found in all files up to here.
    pub(crate) keys: KeyCounts,
}

impl ReadState {
    /// Within the line after `lines` others.
    pub(crate) fn within(file: usize, lines: u64) -> ReadState {
        ReadState { file, lines, is_cut: true, keys: KeyCounts::default() }
    }
}

/// What was found in the lines that were read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) lines: u64,
    /// Lines at the start that were to be skipped.
    pub(crate) skipped: u64,
    /// Keys that were passed on.
    pub(crate) taken: u64,
    /// Keys that were too long.
    pub(crate) too_long: u64,
    /// Keys that end with a space.
    pub(crate) padded: u64,
    /// Lines without the field that is counted.
    pub(crate) without_field: u64,
    /// Lines in which that field is empty.
    pub(crate) empty_fields: u64,
}

impl KeyCounts {
    /// Lines without a key, if each line is a key. So every line is skipped, taken, too long or empty.
    pub(crate) fn empty(&self) -> u64 {
        self.lines.saturating_sub(self.skipped + self.taken + self.too_long)
    }
}

impl AddAssign for KeyCounts {
    fn add_assign(&mut self, other: KeyCounts) {
        self.lines += other.lines;
        self.skipped += other.skipped;
        self.taken += other.taken;
        self.too_long += other.too_long;
        self.padded += other.padded;
        self.without_field += other.without_field;
        self.empty_fields += other.empty_fields;
    }
}

/// Reads the keys of one file.
pub(crate) struct KeyReader {
    splitter: Splitter,
    counter: Counter,
}

impl KeyReader {
    /// The splitter leaves out the first `skip` lines. If `trim`, this also leaves out the spaces at the start and the
    /// end of keys.
    pub(crate) fn new(splitter: Splitter, skip: u64, trim: bool) -> KeyReader {
        let counter = Counter { skip, trim, line: 0, counts: KeyCounts::default() };
        KeyReader { splitter, counter }
    }

    /// Passes on what is found in the next part of the text, which may end anywhere. The sink is also told what was
    /// found in the lines before.
    ///
    /// # Errors
    /// That of the sink. Do not call this again.
    pub(crate) fn feed<E>(
        &mut self,
        text: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>, &KeyCounts) -> Result<(), E>,
    ) -> Result<(), E> {
        self.splitter.feed(text, |event| self.counter.count(event, &mut sink))
    }

    /// Ends the text, and with it the last line.
    ///
    /// # Errors
    /// That of the sink.
    pub(crate) fn finish<E>(
        &mut self,
        mut sink: impl FnMut(SplitEvent<'_>, &KeyCounts) -> Result<(), E>,
    ) -> Result<(), E> {
        self.splitter.finish(|event| self.counter.count(event, &mut sink))
    }

    /// Whether keys were found in a line that has not ended.
    pub(crate) fn is_cut(&self) -> bool {
        self.counter.line > self.splitter.lines()
    }

    /// What was found so far.
    pub(crate) fn counts(&self) -> KeyCounts {
        let lines = self.splitter.lines();
        KeyCounts { lines, skipped: self.counter.skip.min(lines), ..self.counter.counts }
    }
}

/// Counts what the splitter finds.
struct Counter {
    skip: u64,
    trim: bool,
    /// The last line with a key.
    line: u64,
    /// The lines before that one.
    counts: KeyCounts,
}

impl Counter {
    #[inline]
    fn count<E>(
        &mut self,
        event: SplitEvent<'_>,
        sink: &mut impl FnMut(SplitEvent<'_>, &KeyCounts) -> Result<(), E>,
    ) -> Result<(), E> {
        let SplitEvent::Key { key, line } = event else {
            sink(event, &self.counts)?;
            self.counts.too_long += u64::from(matches!(event, SplitEvent::TooLong { .. }));
            self.counts.without_field += u64::from(matches!(event, SplitEvent::NoField { .. }));
            self.counts.empty_fields += u64::from(event == SplitEvent::EmptyField);
            return Ok(());
        };
        let key = if self.trim { key.trim_ascii() } else { key };
        if key.is_empty() {
            return Ok(());
        }
        self.counts.lines = line - 1;
        self.counts.skipped = self.skip.min(line - 1);
        sink(SplitEvent::Key { key, line }, &self.counts)?;
        self.line = line;
        self.counts.taken += 1;
        self.counts.padded += u64::from(key.last().is_some_and(u8::is_ascii_whitespace));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::split::Unit;
    use proptest::prelude::*;

    /// Keys with their lines.
    type Keys = Vec<(u64, Vec<u8>)>;

    fn reader_of(unit: Unit, skip: u64, trim: bool) -> KeyReader {
        KeyReader::new(Splitter::new(unit, skip), skip, trim)
    }

    /// Reads a text in parts, and returns its keys. Also returns what was found before each line with a key.
    fn read(reader: &mut KeyReader, parts: &[&[u8]], is_whole: bool) -> (Keys, Vec<KeyCounts>) {
        let (mut keys, mut states) = (Keys::new(), Vec::new());
        let mut sink = |event: SplitEvent<'_>, before: &KeyCounts| {
            if let SplitEvent::Key { key, line } = event {
                if keys.last().is_none_or(|(last, _)| *last != line) {
                    states.push(*before);
                }
                keys.push((line, key.to_vec()));
            }
            Ok::<(), ()>(())
        };
        let result = parts.iter().try_for_each(|part| reader.feed(part, &mut sink));
        let result = if is_whole { result.and_then(|()| reader.finish(&mut sink)) } else { result };
        assert!(result.is_ok(), "the sink takes everything");
        (keys, states)
    }

    fn keys(text: &str, skip: u64, trim: bool) -> (Vec<String>, KeyCounts) {
        let mut reader = reader_of(Unit::Lines, skip, trim);
        let (keys, _) = read(&mut reader, &[text.as_bytes()], true);
        (keys.into_iter().map(|(_, key)| String::from_utf8(key).expect("text")).collect(), reader.counts())
    }

    #[test]
    fn line_statistics_count_skipped_empty_padded_and_overlong_lines() {
        let text = format!("a\n\nb \r\nc\rd\n{}\n \te", "k".repeat(1_025));
        let counts = KeyCounts { lines: 7, skipped: 1, taken: 4, too_long: 1, padded: 1, ..KeyCounts::default() };
        assert_eq!(keys(&text, 1, false), (["b ", "c", "d", " \te"].map(str::to_owned).to_vec(), counts));
        assert_eq!(counts.empty(), 1);
    }

    #[test]
    fn trimmed_keys_have_no_spaces_around_them() {
        let text = " a b\t\n  \nc\n";
        let counts = KeyCounts { lines: 3, taken: 3, padded: 2, ..KeyCounts::default() };
        assert_eq!(keys(text, 0, false), ([" a b\t", "  ", "c"].map(str::to_owned).to_vec(), counts));
        let counts = KeyCounts { lines: 3, taken: 2, ..KeyCounts::default() };
        assert_eq!(keys(text, 0, true), (["a b", "c"].map(str::to_owned).to_vec(), counts));
    }

    proptest! {
        /// A run may end between any two lines, or because the rest of the text is damaged.
        #[test]
        fn another_run_can_continue_between_any_two_lines(
            runs in prop::collection::vec("[a-c' ]{0,3}|[k]{1000,1100}|\u{e4}|\u{301}|\n|\n|\r\n|\r", 0..30),
            part_bytes in 1_usize..1_200,
            parts_read in 0_usize..12,
            skip in prop_oneof![Just(0), 0_u64..12],
            words in any::<bool>(),
            ends_at_lines in any::<bool>(),
        ) {
            let (text, unit) = (runs.concat(), if words { Unit::Words } else { Unit::Lines });
            let parts: Vec<&[u8]> = if ends_at_lines {
                text.as_bytes().split_inclusive(|&byte| byte == b'\n').collect()
            } else {
                text.as_bytes().chunks(part_bytes).collect()
            };
            let (all, _) = read(&mut reader_of(unit, 0, false), &parts, true);
            let after = |lines: u64| -> Keys { all.iter().filter(|(line, _)| *line > lines).cloned().collect() };
            let mut reader = reader_of(unit, skip, false);
            let is_whole = parts_read >= parts.len();
            let (keys, mut states) = read(&mut reader, &parts[..parts_read.min(parts.len())], is_whole);
            prop_assert!(!reader.is_cut() || (unit == Unit::Words && !ends_at_lines));
            if !reader.is_cut() {
                states.push(reader.counts());
            }
            for before in states {
                let taken = before.taken as usize;
                let rest = after(before.lines.max(skip));
                prop_assert_eq!(&[&keys[..taken], &rest].concat(), &after(skip));
                prop_assert_eq!(read(&mut reader_of(unit, before.lines, false), &parts, true).0, after(before.lines));
                if unit == Unit::Lines {
                    let with_key = all.iter().filter(|(line, _)| (skip + 1..=before.lines).contains(line)).count();
                    prop_assert_eq!((taken, before.skipped), (with_key, skip.min(before.lines)));
                    prop_assert_eq!(before.skipped + before.taken + before.too_long + before.empty(), before.lines);
                }
            }
        }
    }
}
