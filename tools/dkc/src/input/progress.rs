//! How far the input of `dkc count` was read. Without a named session, a later run can only continue between two lines.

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
        self.without_field += other.without_field;
        self.empty_fields += other.empty_fields;
    }
}
