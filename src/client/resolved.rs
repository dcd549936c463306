//! The outcome of a request, as [`Resolve`](super::core::Op::Resolve) returns it.

use super::request_id::RequestId;
use dkc_wire::client::{Resolution, ResolveReply, ResolvedPart};

/// The outcome of a request. It is final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The outcome over all shards that were asked.
    pub fate: Fate,
    /// The outcome in each shard.
    pub parts: Vec<ResolvedPart>,
}

/// The outcome over all shards that were asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The whole request was applied, except for increments that would have overflowed.
    Applied {
        /// Increments refused because the count would have left its range.
        overflowed: u32,
    },
    /// Nothing of it was applied, and nothing ever will be.
    NotApplied,
    /// Some shards applied their part of the request, and the others never will.
    Partly {
        /// Increments in the parts that were applied, including those that overflowed.
        applied: u32,
        /// Increments refused because the count would have left its range.
        overflowed: u32,
    },
    /// The client had received the reply and acknowledged it, so servers have dropped the outcome.
    Forgotten,
}

impl Resolved {
    /// Combines the answers of the shards. A shard that the request did not touch also says that it was not applied
    /// there, so the number of increments tells whether the whole request was.
    pub(super) fn new(id: &RequestId, reply: ResolveReply) -> Resolved {
        let parts = reply.parts;
        let applied = || parts.iter().filter(|part| part.resolution == Resolution::Applied);
        let sum =
            |number: fn(&ResolvedPart) -> u32| applied().fold(0_u32, |sum, part| sum.saturating_add(number(part)));
        let increments = sum(|part| part.increments);
        let overflowed = sum(|part| part.overflowed);

        let fate = if parts.is_empty() || parts.iter().any(|part| part.resolution == Resolution::Forgotten) {
            Fate::Forgotten
        } else if applied().next().is_none() {
            Fate::NotApplied
        } else if increments >= id.increments {
            Fate::Applied { overflowed }
        } else {
            Fate::Partly { applied: increments, overflowed }
        };
        Resolved { fate, parts }
    }
}

#[cfg(test)]
mod tests {
    use crate::resolved::*;
    use dkc_types::ids::{Sequence, SessionEpoch, SessionId, SessionToken};
    use dkc_types::session::Credentials;

    fn fate(parts: &[(Resolution, u32, u32)]) -> Fate {
        let credentials = Credentials { session: SessionId(1), epoch: SessionEpoch(1), token: SessionToken(0) };
        let id = RequestId { credentials, sequence: Sequence(1), increments: 10 };
        let part = |&(resolution, increments, overflowed): &(Resolution, u32, u32)| ResolvedPart {
            resolution,
            increments,
            overflowed,
            ..ResolvedPart::default()
        };
        Resolved::new(&id, ResolveReply { parts: parts.iter().map(part).collect() }).fate
    }

    #[test]
    fn the_outcomes_of_all_shards_are_combined() {
        use Resolution::{Applied, Fenced, Forgotten};
        assert_eq!(fate(&[(Applied, 10, 1)]), Fate::Applied { overflowed: 1 });
        assert_eq!(fate(&[(Applied, 7, 1), (Fenced, 0, 0), (Applied, 3, 2)]), Fate::Applied { overflowed: 3 });
        assert_eq!(fate(&[(Fenced, 0, 0), (Fenced, 0, 0)]), Fate::NotApplied);
        assert_eq!(fate(&[(Applied, 7, 1), (Fenced, 0, 0)]), Fate::Partly { applied: 7, overflowed: 1 });
        assert_eq!(fate(&[(Applied, 7, 0), (Forgotten, 0, 0)]), Fate::Forgotten);
        assert_eq!(fate(&[]), Fate::Forgotten);
        assert_eq!(fate(&[(Applied, u32::MAX, 0), (Applied, u32::MAX, 0)]), Fate::Applied { overflowed: 0 });
    }
}
