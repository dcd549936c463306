//! What a write means, and its tag in the log. Nothing outside this file knows the tags.
//!
//! | tag | obeys | level |
//! |---|---|---|
//! | none | the request | 0 |
//! | 7 | the request | 4 |
//! | 8, 20, 100 | the namespace | 4, 12, 13 |
//! | 111, 112, 113 | the request, the namespace, its minimum | 14 |

use dkc_mutant::mutant;
use dkc_types::ids::FormatLevel;
use dkc_types::metering::Metering;
use dkc_types::namespace::PartScope;
use dkc_types::update::Update;

/// The pattern of all tags.
macro_rules! rule_tags {
    () => {
        7 | 8 | 20 | 100 | 111..=113
    };
}
pub(super) use rule_tags;

/// What a part does to each of its keys. The gateway resolves it once, so that replay decides as the first apply did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteRule {
    /// What is done, with the bounds of the request.
    pub update: Update,
    /// Which other bounds apply.
    pub obeys: Obeys,
    /// The format level whose rules apply:
    ///
    /// | from level | rule |
    /// |--:|---|
    /// | 4 | the shard must know the namespace and the time of a period, and reports the limit that has refused a key |
    /// | 12, 13 | the rules for caps and sets in [`bounds`](dkc_types::bounds) |
    /// | 13 only | a refused increment with a TTL starts its window, and a short id TTL flags its key |
    /// | 14 | a refusal changes nothing; a call includes its group's key and all held keys; default limits apply, and a stored limit of 0 blocks |
    pub level: FormatLevel,
}

/// Whose bounds a write obeys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obeys {
    /// Only those of the request, if it has any.
    Request,
    /// Also those that the namespace has when the part is applied, on the sides that the request does not override. In a
    /// metered namespace each key's limit is the maximum, and a request can only lower it.
    Namespace,
    /// The same, but no key has a limit: it is an event in an ended period of a metered namespace.
    NamespaceMinimum,
}

impl WriteRule {
    /// The rule of a part without a tag.
    pub const PLAIN: WriteRule = WriteRule { update: Update::Add, obeys: Obeys::Request, level: FormatLevel::FIRST };

    /// Whether the bounds of the namespace apply, unless the update overrides them.
    #[inline]
    #[must_use]
    pub fn inherits(self) -> bool {
        self.obeys != Obeys::Request
    }

    /// Whether each key of a part with this scope has a limit of its own.
    #[inline]
    #[must_use]
    pub fn uses_limits(self, scope: PartScope) -> bool {
        scope.metering == Metering::Usage && self.inherits()
    }

    /// Whether a write without links may not raise a sub-key. Loads are exempt, because they obey no limits.
    #[inline]
    #[must_use]
    pub fn guards_sub_keys(self, scope: PartScope) -> bool {
        self.uses_limits(scope) && self.level >= FormatLevel::WRITE_RULES && !mutant!("sub-keys-rise-alone")
    }

    /// Writes its tag, which comes before the scope. [`begin_part`](super::begin_part) writes the update.
    #[inline]
    pub fn push_tag(self, part: &mut Vec<u8>) {
        part.push(match (self.obeys, self.level.0) {
            (Obeys::Request, ..4) => return,
            (Obeys::Request, 4..14) => 7,
            (Obeys::Namespace, ..12) => 8,
            (Obeys::Namespace, 12) => 20,
            (Obeys::Namespace, 13) => 100,
            (Obeys::Request, _) => 111,
            (Obeys::Namespace, _) => 112,
            (Obeys::NamespaceMinimum, _) => 113,
        });
    }

    /// The rule of a part that adds, if this byte is a tag.
    #[inline]
    pub(super) fn of_tag(tag: u8) -> Option<WriteRule> {
        let (obeys, level) = match tag {
            7 => (Obeys::Request, 4),
            8 => (Obeys::Namespace, 4),
            20 => (Obeys::Namespace, 12),
            100 => (Obeys::Namespace, 13),
            111 => (Obeys::Request, 14),
            112 => (Obeys::Namespace, 14),
            113 => (Obeys::NamespaceMinimum, 14),
            _ => return None,
        };
        Some(WriteRule { update: Update::Add, obeys, level: FormatLevel(level) })
    }

    /// Whether a log can have this rule with an update other than a plain addition.
    pub(super) fn allows(self, update: Update, has_cases: bool) -> bool {
        let fits_cases = !update.saturates() && !update.deletes() && self.level >= FormatLevel::BOUNDS_PER_KEY;
        let merges = self.inherits() && self.level >= FormatLevel::BOUNDS_RULE;
        (fits_cases || !has_cases) && (merges || update.own_bound().is_some() == self.inherits())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tag_has_one_rule_and_is_written_again_as_it_was() {
        for byte in 0..=u8::MAX {
            let mut written = Vec::new();
            WriteRule::of_tag(byte).unwrap_or(WriteRule::PLAIN).push_tag(&mut written);
            assert_eq!(written, Vec::from_iter(matches!(byte, rule_tags!()).then_some(byte)));
        }
    }
}
