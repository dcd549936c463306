//! One error code for a request of which several parts were refused.

use crate::types::error::ErrorCode;

/// Counts the parts that were refused as a whole, and keeps one error code for the request. What the code says has to
/// be true of each part, so the one that promises least wins: if one part may have been applied, the request is
/// unknown; if one part may be retried, the request may be retried; only if every part was fenced is the request
/// fenced.
#[derive(Clone, Copy, Default)]
pub(super) struct Refusals {
    pub(super) parts: usize,
    pub(super) code: Option<ErrorCode>,
}

impl Refusals {
    pub(super) fn is_any(self) -> bool {
        self.parts > 0
    }

    pub(super) fn note(&mut self, code: ErrorCode) {
        self.parts += 1;
        let promise = |code: ErrorCode| (code.is_definite(), !code.is_transient(), code.settles());
        self.code = self.code.filter(|kept| promise(*kept) <= promise(code)).or(Some(code));
    }
}
