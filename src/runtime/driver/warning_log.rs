//! Logs the warnings of a store when they begin, change and end.

use std::collections::BTreeMap;

use crate::types::ids::{Micros, StoreId};
use crate::types::warning::{Warning, WarningKind};

/// Interval at which a store is asked for its warnings.
const CHECK_MICROS: u64 = 1_000_000;
/// Shortest time between two lines about one kind of warning. Its text may change all the time.
const REPEAT_MICROS_MIN: u64 = 60_000_000;
/// A warning has ended once it has been absent for this time. So one that comes and goes does not flood the log.
const END_MICROS: u64 = 10_000_000;

/// The warnings of a store that were logged and have not ended.
#[derive(Default)]
pub(crate) struct WarningLog {
    check_at: Micros,
    logged: BTreeMap<WarningKind, Logged>,
}

struct Logged {
    text: String,
    logged_at: Micros,
    seen_at: Micros,
}

impl WarningLog {
    pub(crate) fn is_due(&self, now: Micros) -> bool {
        self.check_at <= now
    }

    /// Logs what has changed.
    pub(crate) fn check(&mut self, now: Micros, id: StoreId, warnings: &[Warning]) {
        self.check_at = now.plus(CHECK_MICROS);
        for (kind, text) in self.changes(now, warnings) {
            match text {
                Some(text) if kind == WarningKind::HeldBack => tracing::info!(store = id.0, "{text}"),
                None if kind == WarningKind::HeldBack => {}
                Some(text) => tracing::warn!(store = id.0, warning = kind.name(), "{text}"),
                None => tracing::info!(store = id.0, warning = kind.name(), "the warning has ended"),
            }
        }
    }

    /// The lines to log: each kind with its new text, or `None` if it has ended.
    fn changes(&mut self, now: Micros, warnings: &[Warning]) -> Vec<(WarningKind, Option<String>)> {
        let mut changes = Vec::new();
        for kind in WarningKind::known() {
            let texts: Vec<&str> = warnings.iter().filter(|one| one.kind == kind).map(|one| &*one.text).collect();
            let text = texts.join("; ");
            match self.logged.get_mut(&kind) {
                Some(logged) if text.is_empty() && logged.seen_at.plus(END_MICROS) <= now => {
                    self.logged.remove(&kind);
                    changes.push((kind, None));
                }
                _ if text.is_empty() => {}
                Some(logged) if logged.text == text || now < logged.logged_at.plus(REPEAT_MICROS_MIN) => {
                    logged.seen_at = now;
                }
                _ => {
                    self.logged.insert(kind, Logged { text: text.clone(), logged_at: now, seen_at: now });
                    changes.push((kind, Some(text)));
                }
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::driver::warning_log::*;

    #[test]
    fn a_warning_is_logged_when_it_begins_changes_and_ends() {
        let (mut log, kind) = (WarningLog::default(), WarningKind::MemoryFull);
        let mut lines = |seconds: u64, text: Option<&str>| {
            let warnings = Vec::from_iter(text.map(|text| Warning { kind, text: text.into() }));
            log.changes(Micros(seconds * 1_000_000), &warnings)
        };
        assert_eq!(lines(0, None), []);
        assert_eq!(lines(1, Some("a")), [(kind, Some("a".into()))]);
        assert_eq!([lines(2, None), lines(3, Some("a")), lines(4, Some("b"))].concat(), [], "it comes and goes");
        assert_eq!(lines(61, Some("b")), [(kind, Some("b".into()))]);
        assert_eq!(lines(200, Some("b")), []);
        assert_eq!(lines(210, None), [(kind, None)]);
        assert_eq!(lines(211, None), []);
    }
}
