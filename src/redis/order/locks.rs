//! The locks of commands, and which of them conflict.

use dkc_mutant::mutant;

/// What a command locks. A table is named by its namespace; `None` is the default one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource<'a> {
    Table(Option<&'a [u8]>),
    Key(&'a [u8], Option<&'a [u8]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Reads some keys of the table.
    IntentRead,
    /// Writes some keys of the table.
    IntentWrite,
    /// Depends on whether the node knows the set, and sends no request to it.
    Name,
    Read,
    Write,
}

impl Mode {
    pub(super) fn conflicts(self) -> &'static [Mode] {
        match self {
            Mode::Read if mutant!("pipelined-reads-commute") => &[Mode::IntentWrite, Mode::Write],
            Mode::IntentWrite if mutant!("pipelined-writes-pass-table-reads") => &[Mode::Write],
            Mode::IntentRead => &[Mode::Read, Mode::Write],
            Mode::IntentWrite => &[Mode::Name, Mode::Read, Mode::Write],
            Mode::Name => &[Mode::IntentWrite, Mode::Write],
            Mode::Read => &[Mode::IntentRead, Mode::IntentWrite, Mode::Read, Mode::Write],
            Mode::Write => &MODES,
        }
    }
}

pub(super) const MODES: [Mode; 5] = [Mode::IntentRead, Mode::IntentWrite, Mode::Name, Mode::Read, Mode::Write];
