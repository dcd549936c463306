//! Replay of the log over a fuzzy checkpoint. `store::checkpoint` explains why it restores the exact state.

use crate::sessions::window::DedupTable;
use dkc_counters::checkpoint::AppliedUpTo;
use dkc_counters::{Counters, Increment, IncrementOutcome};
use dkc_mutant::mutant;
use dkc_types::ids::Index;
use dkc_types::limits::APPLY_CHUNK_KEYS;
use dkc_types::update::{Bounds, Update};

/// What a shard that was loaded from a checkpoint needs until it has applied B, the last entry that the checkpoint
/// spans.
pub(super) struct CheckpointReplay {
    /// The index of B.
    pub(super) until: Index,
    /// The sessions as of B.
    pub(super) windows: DedupTable,
    /// Increments that replay has skipped.
    pub(super) skipped: u64,
    /// Reused for each chunk.
    outcomes: Vec<IncrementOutcome>,
}

impl CheckpointReplay {
    pub(super) fn new(until: Index, windows: DedupTable) -> CheckpointReplay {
        CheckpointReplay { until, windows, skipped: 0, outcomes: Vec::new() }
    }

    /// Applies the increments of an entry, except for those in pages that were copied after it. The outcomes of the
    /// skipped ones do not matter, because the sessions are replaced before they are read.
    pub(super) fn apply(
        &mut self,
        applied: &AppliedUpTo,
        (update, inherited): (Update, Bounds),
        increments: &[Increment<'_>],
        index: Index,
        counters: &mut Counters,
        outcomes: &mut Vec<IncrementOutcome>,
    ) {
        let mut is_included = [false; APPLY_CHUNK_KEYS];
        if !mutant!("replay-over-newer-pages") {
            counters.already_include(applied, increments, index, &mut is_included);
        }

        let mut left = Vec::with_capacity(increments.len());
        left.extend(increments.iter().zip(&is_included).filter(|(_, skip)| !**skip).map(|(increment, _)| *increment));
        self.skipped += (increments.len() - left.len()) as u64;
        self.outcomes.clear();
        counters.update_within(update, inherited, 0, &left, &mut self.outcomes);

        // Callers find outcomes by position, so each skipped increment gets one too.
        let mut applied = self.outcomes.drain(..);
        outcomes.extend(is_included[..increments.len()].iter().map(|skip| match skip {
            true => IncrementOutcome::Applied(0),
            false => applied.next().expect("an outcome for each that was applied"),
        }));
    }
}
