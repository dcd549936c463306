//! One error code for a request of which several parts were refused.

use crate::store::part::PartResult;
use dkc_types::error::ErrorCode;

/// The advice if some node might still run an older program.
pub(crate) const LEVEL_TOO_LOW: &str =
    "the cluster's format level is too low for this; finish the upgrade with `dkc cluster finalize`";

/// The advice while the cluster is below the oldest format level that it may serve at.
pub(crate) const MIGRATING: &str =
    "the cluster is migrating its data from an older version, which needs a majority of its nodes to run this version";

/// Counts the parts that were refused as a whole, and keeps one error code for the request. What the code says has to
/// be true of each part, so the one that promises least wins: if one part may have been applied, the request is
/// unknown; if one part may be retried, the request may be retried; only if every part was fenced is the request
/// fenced.
#[derive(Clone, Copy, Default)]
pub(crate) struct Refusals {
    pub(crate) parts: usize,
    pub(crate) code: Option<ErrorCode>,
}

impl Refusals {
    pub(crate) fn is_any(self) -> bool {
        self.parts > 0
    }

    pub(crate) fn note(&mut self, code: ErrorCode) {
        self.parts += 1;
        let promise = |code: ErrorCode| (code.is_definite(), !code.is_transient(), code.settles());
        self.code = self.code.filter(|kept| promise(*kept) <= promise(code)).or(Some(code));
    }

    /// Notes an answer that is not the expected result.
    pub(crate) fn note_answer(&mut self, answer: &PartResult) {
        self.note(error_of(answer));
    }
}

/// The error code of an answer that is not the expected result. An answer of the wrong kind or size says nothing: the
/// part may have been applied.
pub(crate) fn error_of(answer: &PartResult) -> ErrorCode {
    if let PartResult::Refused { code } = answer { *code } else { ErrorCode::Unknown }
}
