//! What became of each increment and event of a connection, for the validation.
//!
//! Most are counted, and those take no memory. But a bound may refuse nearly all of them, so the others take only two
//! bits each, in pages that exist when they are needed.

use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use std::collections::BTreeMap;
use std::time::Instant;

/// Increments in a page.
const PAGE_FATES: u64 = 1_024;
/// Pages of one connection: 256 MiB, for a billion refusals.
const PAGES_MAX: usize = 1 << 20;
/// Requests of one connection whose events can be sent again. The events of further ones stay unknown.
const UNANSWERED_MAX: usize = 1 << 16;

/// What became of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fate {
    /// A reply has said that it was counted.
    pub(crate) is_acknowledged: bool,
    /// An attempt without an answer may have been counted, too.
    pub(crate) is_unknown: bool,
}

impl Fate {
    pub(crate) fn of(code: ErrorCode) -> Fate {
        // Each event has a unique id. So `Duplicate` means that this is a retry, and that the event was already counted.
        let is_acknowledged = matches!(code, ErrorCode::Ok | ErrorCode::Duplicate);
        Fate { is_acknowledged, is_unknown: code == ErrorCode::Unknown }
    }
}

/// How a request with events was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// It did not leave earlier, so the TTL of its ids runs from here at least.
    pub(crate) since: Instant,
    /// The time of its events, if the namespace has periods.
    pub(crate) time: Option<UnixSeconds>,
}

/// One bit for each increment of a page.
type Bits = [u64; (PAGE_FATES / u64::BITS as u64) as usize];

#[derive(Debug, Default)]
struct Page {
    unacknowledged: Bits,
    unknown: Bits,
}

/// The fates of a connection's increments. An increment's *serial* is its request's number times the size of a batch,
/// plus its position.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pages: BTreeMap<u64, Page>,
    /// By request number: the requests in which an event has an unknown outcome.
    unanswered: BTreeMap<u64, Attempt>,
    /// Whether there were too many refusals to remember.
    pub(crate) is_incomplete: bool,
}

/// The page, the word and the bit of a serial.
fn place(serial: u64) -> (u64, usize, u64) {
    let bits = u64::from(u64::BITS);
    (serial / PAGE_FATES, (serial % PAGE_FATES / bits) as usize, 1 << (serial % bits))
}

impl Ledger {
    /// Records the outcomes of consecutive increments.
    pub(crate) fn note(&mut self, first_serial: u64, codes: impl IntoIterator<Item = ErrorCode>) {
        let fates = (first_serial..).zip(codes.into_iter().map(Fate::of));
        for (serial, fate) in fates.filter(|(_, fate)| !fate.is_acknowledged) {
            if self.pages.len() >= PAGES_MAX {
                self.is_incomplete = true;
                return;
            }
            let (page, word, bit) = place(serial);
            let page = self.pages.entry(page).or_default();
            page.unacknowledged[word] |= bit;
            page.unknown[word] |= if fate.is_unknown { bit } else { 0 };
        }
    }

    pub(crate) fn fate(&self, serial: u64) -> Fate {
        let (page, word, bit) = place(serial);
        self.pages.get(&page).map_or(Fate::of(ErrorCode::Ok), |page| Fate {
            is_acknowledged: page.unacknowledged[word] & bit == 0,
            is_unknown: page.unknown[word] & bit != 0,
        })
    }

    /// Records a request in which an event has an unknown outcome.
    pub(crate) fn note_unanswered(&mut self, request: u64, attempt: Attempt) {
        if self.unanswered.len() < UNANSWERED_MAX {
            self.unanswered.insert(request, attempt);
        }
    }

    /// How a request was sent, if one of its events has an unknown outcome.
    pub(crate) fn unanswered(&self, request: u64) -> Option<Attempt> {
        self.unanswered.get(&request).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_is_recorded_and_applied_increments_take_no_memory() {
        let mut ledger = Ledger::default();
        ledger.note(0, [ErrorCode::Ok, ErrorCode::Duplicate]);
        assert!(ledger.pages.is_empty());

        let codes = [ErrorCode::OutOfBounds, ErrorCode::Ok, ErrorCode::Unknown].repeat(1_000);
        ledger.note(1_000, codes.iter().copied());
        let around = [&[ErrorCode::Ok; 1_000][..], &codes, &[ErrorCode::Ok; 2_000]].concat();
        assert!((0..).zip(around).all(|(serial, code)| ledger.fate(serial) == Fate::of(code)));
        assert_eq!((ledger.pages.len(), ledger.is_incomplete), (4, false));
    }
}
