//! Ranks between writes, with one log write.
//!
//! ```text
//! ZINCRBY s 5 a   ZREVRANK s a   ZINCRBY s 9 b   ZREVRANK s a
//!     add 5          (read)         add 9           (read)       one request of operations
//!                      │                              │
//!                      └── positions without a and b ─┘          one query
//! ```
//!
//! The writes travel as operations, and so does an empty operation for each member that is ranked. Their outcomes give
//! the score of each of these *named* members at every point of the pipeline. The shards then count only the other
//! members, and each reply adds the named ones as they were at its point. So it reflects all earlier writes of its
//! connection, and no later one.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkc_mutant::mutant;
use dkc_types::keys::PackedKeys;
use dkc_types::namespace::Scope;
use dkc_types::operation::Operations;
use dkc_wire::client::IncrementReply;

/// The scores of the named members during a request of operations. A member whose shard has refused its operations is
/// not named: it has not changed, so it counts like any other.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The set of the operations, and the start of their period.
    pub(crate) scope: Scope,
    pub(super) members: PackedKeys,
    /// Their scores before the first operation.
    pub(super) initial: Vec<Option<i64>>,
    changes: Vec<Change>,
    /// Whether a shard has refused its operations.
    pub(crate) has_refusals: bool,
}

/// An operation that has run.
#[derive(Debug)]
pub(super) struct Change {
    /// Its position in the request.
    position: usize,
    /// The index of its member, and the score after it.
    pub(super) member: usize,
    pub(super) score: Option<i64>,
}

/// The point of a command in a timeline.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) timeline: Arc<Timeline>,
    /// How many operations precede it.
    pub(crate) operations: usize,
}

impl Timeline {
    pub(crate) fn new(operations: &Operations, reply: &IncrementReply, scope: Scope) -> Timeline {
        let mut timeline = Timeline { scope, ..Timeline::default() };
        let mut indexes = BTreeMap::new();
        for (position, (member, cases)) in operations.iter().enumerate() {
            let Some(outcome) = reply.operation(position) else {
                timeline.has_refusals = true;
                continue;
            };
            let index = *indexes.entry(member).or_insert_with(|| {
                timeline.members.push(member);
                timeline.initial.push(outcome.before.map(|state| state.count));
                timeline.initial.len() - 1
            });
            let score = outcome.after(cases).map(|state| state.count);
            timeline.changes.push(Change { position, member: index, score });
        }
        timeline
    }
}

impl Moment {
    /// The changes before it.
    pub(super) fn changes(&self) -> &[Change] {
        let changes = &self.timeline.changes;
        if mutant!("ranks-see-later-writes") {
            return changes;
        }
        if mutant!("ranks-miss-the-last-write") {
            return &changes[..changes.partition_point(|change| change.position + 1 < self.operations)];
        }
        &changes[..changes.partition_point(|change| change.position < self.operations)]
    }

    /// The score of a named member.
    pub(super) fn score_of(&self, member: usize) -> Option<i64> {
        let last = self.changes().iter().rfind(|change| change.member == member);
        last.map_or(self.timeline.initial[member], |change| change.score)
    }
}
