//! Finds the keys that versions before 0.1 found: lines of any bytes that end with LF, and words of ASCII letters. A
//! named session that they began continues only where the keys are the same, so tests compare both.

use super::{SplitEvent, Unit};
use dkc::types::limits::KEY_BYTES_MAX;

impl Unit {
    #[inline]
    fn contains(self, byte: u8) -> bool {
        match self {
            Unit::Lines => byte != b'\n',
            Unit::Words => byte.is_ascii_alphabetic(),
        }
    }
}

/// Finds the keys in chunks of a stream, which may end anywhere. An incomplete key is held until the next chunk, up to
/// the maximum length of a key. Of anything longer, only the line number is kept.
#[derive(Debug)]
pub(crate) struct LegacySplitter {
    unit: Unit,
    /// The beginning of an incomplete key.
    carried: Vec<u8>,
    /// Whether that key is already too long. Then `carried` is not used.
    too_long: bool,
    line: u64,
}

impl LegacySplitter {
    pub(crate) fn new(unit: Unit) -> LegacySplitter {
        LegacySplitter { unit, carried: Vec::with_capacity(KEY_BYTES_MAX), too_long: false, line: 1 }
    }

    /// Finds the keys that end in `chunk`. Stops at the first error of `sink`. Do not call this again after an error.
    pub(crate) fn feed<E>(
        &mut self,
        chunk: &[u8],
        mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let unit = self.unit;
            let length = rest.iter().position(|&byte| !unit.contains(byte)).unwrap_or(rest.len());
            let (run, after) = rest.split_at(length);
            let Some((&separator, after)) = after.split_first() else {
                self.carry(run);
                return Ok(());
            };
            if self.carried.is_empty() && !self.too_long && run.len() <= KEY_BYTES_MAX {
                if !run.is_empty() {
                    sink(SplitEvent::Key { key: run, line: self.line })?;
                }
            } else {
                self.carry(run);
                self.end_key(&mut sink)?;
            }
            self.line += u64::from(separator == b'\n');
            rest = after;
        }
        Ok(())
    }

    /// Ends the stream, and with it the last key.
    pub(crate) fn finish<E>(&mut self, mut sink: impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        self.end_key(&mut sink)
    }

    fn carry(&mut self, run: &[u8]) {
        if self.too_long || self.carried.len() + run.len() > KEY_BYTES_MAX {
            self.too_long = true;
        } else {
            self.carried.extend_from_slice(run);
        }
    }

    fn end_key<E>(&mut self, sink: &mut impl FnMut(SplitEvent<'_>) -> Result<(), E>) -> Result<(), E> {
        let result = if self.too_long {
            sink(SplitEvent::TooLong { line: self.line })
        } else if self.carried.is_empty() {
            Ok(())
        } else {
            sink(SplitEvent::Key { key: &self.carried, line: self.line })
        };
        self.carried.clear();
        self.too_long = false;
        result
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::convert::Infallible;

    type Found = Result<Vec<u8>, u64>;

    pub(in crate::input::split) fn split(unit: Unit, chunks: &[&[u8]]) -> Vec<Found> {
        let mut found = Vec::new();
        let mut sink = |piece: SplitEvent<'_>| {
            match piece {
                SplitEvent::Key { key, .. } => found.push(Ok(key.to_vec())),
                SplitEvent::TooLong { line } => found.push(Err(line)),
                _ => {}
            }
            Ok::<(), Infallible>(())
        };
        let mut splitter = LegacySplitter::new(unit);
        for chunk in chunks {
            splitter.feed(chunk, &mut sink).expect("infallible");
        }
        splitter.finish(&mut sink).expect("infallible");
        found
    }

    /// The same for a complete text, as simply as possible.
    fn naive(unit: Unit, text: &[u8]) -> Vec<Found> {
        let mut found = Vec::new();
        for (line, number) in text.split(|&byte| byte == b'\n').zip(1..) {
            for key in line.split(|&byte| !unit.contains(byte)).filter(|key| !key.is_empty()) {
                found.push(if key.len() <= KEY_BYTES_MAX { Ok(key.to_vec()) } else { Err(number) });
            }
        }
        found
    }

    fn keys(keys: &[&str]) -> Vec<Found> {
        keys.iter().map(|key| Ok(key.as_bytes().to_vec())).collect()
    }

    #[test]
    fn lines_are_kept_as_they_are_and_empty_ones_skipped() {
        let text = b"\n one \r\n\ntwo, three\nlast without end";
        assert_eq!(split(Unit::Lines, &[text]), keys(&[" one \r", "two, three", "last without end"]));
        assert_eq!(split(Unit::Lines, &[b"a\n"]), keys(&["a"]));
        assert_eq!(split(Unit::Lines, &[]), keys(&[]));
    }

    #[test]
    fn words_are_runs_of_ascii_letters() {
        let text = "Don't say \u{df}Gr\u{f6}\u{df}e2go_x".as_bytes();
        assert_eq!(split(Unit::Words, &[text]), keys(&["Don", "t", "say", "Gr", "e", "go", "x"]));
    }

    proptest! {
        #[test]
        fn any_chunking_finds_the_same(
            runs in prop::collection::vec(("[a-cA-C]{0,3}|[k]{500,1500}", "[\n ,\u{e4}1]"), 0..12),
            chunk_bytes in 1_usize..1_200,
            words in any::<bool>(),
        ) {
            let text: String = runs.iter().flat_map(|(run, separator)| [run.as_str(), separator.as_str()]).collect();
            let unit = if words { Unit::Words } else { Unit::Lines };
            let chunks: Vec<&[u8]> = text.as_bytes().chunks(chunk_bytes).collect();
            prop_assert_eq!(split(unit, &chunks), naive(unit, text.as_bytes()));
        }
    }
}
