//! Divides the state of a shard between its two children. It is a pure function of the replicated state.
//!
//! | state | what the children get |
//! |---|---|
//! | counters, with their deadlines, ids and holds | each key goes by its hash, which has the seed of its namespace |
//! | the tables of a one-shard namespace | the child that owns its hashes gets them whole |
//! | other tables, the list of namespaces, marks of deleted periods | both get all, or a child would repeat an old `clear` |
//! | the times of events | both get all |
//! | sessions | both get all, because the retry of one part may come as two |
//! | replica checks | both get the verdicts, and go on with the pass |

#[cfg(test)]
mod tests;

use crate::sessions::window::{DedupTable, RequestOutcome};
use crate::store::counting::CountingShard;
use crate::store::counting::events::Verdicts;
use crate::store::counting::seen_limits::SeenLimits;
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, KeyHash};
use dkc_types::session::RequestSeq;

impl CountingShard {
    /// The lower and the upper child of a shard whose last entry is `split`. Open scans end.
    pub(crate) fn divide(self, split: EntryId, upper_first: KeyHash) -> [CountingShard; 2] {
        self.begin_division(split, upper_first).map(|mut child| {
            while child.tables.run_division_step() {}
            child.take_work();
            child
        })
    }

    /// Like [`CountingShard::divide`], but the children take the tables of namespaces later, in steps.
    pub(crate) fn begin_division(mut self, split: EntryId, upper_first: KeyHash) -> [CountingShard; 2] {
        self.finish_replay(split.index);
        let CountingShard { tables, windows, epoch, checks, inherited_up_to, .. } = self;
        let [lower, upper] = tables.begin_division(upper_first);

        let upper = CountingShard {
            tables: upper,
            windows: if mutant!("sessions-go-to-one-child") { DedupTable::default() } else { windows.clone() },
            epoch,
            checks: checks.clone(),
            verdicts: Verdicts::default(),
            seen_limits: SeenLimits::default(),
            inherited_up_to: split.index,
            replay: None,
        };
        let lower = CountingShard {
            tables: lower,
            windows,
            epoch,
            checks,
            verdicts: Verdicts::default(),
            seen_limits: SeenLimits::default(),
            inherited_up_to,
            replay: None,
        };
        [lower, upper]
    }

    /// The outcome of a request that has been resolved. Clients add up the increments of all shards, so only one of the
    /// shards that have inherited a request reports them.
    pub(super) fn resolved(&self, stamp: RequestSeq) -> RequestOutcome {
        match self.windows.fate(stamp.session, stamp.sequence) {
            RequestOutcome::Applied { index, first_position, .. }
                if index <= self.inherited_up_to && !mutant!("both-children-report-increments") =>
            {
                RequestOutcome::Applied { index, first_position, increments: 0, refused: 0 }
            }
            outcome => outcome,
        }
    }
}
