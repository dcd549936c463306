//! A leader's comparison of the checksums that the replicas send.

use std::collections::{BTreeSet, VecDeque};

use crate::store::command::{CheckedRange, Dispute};
use dkc_types::ids::{Index, Micros, ReplicaId};

/// How long a check waits for checksums. A replica that has sent none by then is left out of it.
const CHECKSUM_WAIT_MICROS: u64 = 10_000_000;

/// The checks of one leader in one term.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Checks that wait for checksums, ascending. They begin at a limited rate, and wait for a limited time.
    open: VecDeque<OpenCheck>,
    /// The replicas that this leader has found to differ from a majority.
    diverged: BTreeSet<ReplicaId>,
}

#[derive(Debug)]
struct OpenCheck {
    /// Its entry.
    index: Index,
    range: CheckedRange,
    began: Micros,
    checksums: Vec<(ReplicaId, u64)>,
}

/// What the checksums of one check show so far.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// A majority of the voters agree.
    Majority {
        range: CheckedRange,
        agreeing: Vec<ReplicaId>,
        /// Replicas that were not known to differ before.
        differing: Vec<ReplicaId>,
    },
    /// Two replicas differ, and there is no majority yet.
    Tie(Dispute),
}

impl Comparison {
    /// A check entry was proposed.
    pub(super) fn begin(&mut self, now: Micros, index: Index, range: CheckedRange) {
        self.open.push_back(OpenCheck { index, range, began: now, checksums: Vec::new() });
    }

    /// Whether this leader has found that a replica differs.
    pub(super) fn has_diverged(&self, replica: ReplicaId) -> bool {
        self.diverged.contains(&replica)
    }

    /// Adds the checksum of a replica.
    pub(super) fn add(
        &mut self,
        index: Index,
        from: ReplicaId,
        checksum: u64,
        voters: &[ReplicaId],
    ) -> Option<Finding> {
        let at = self.open.binary_search_by_key(&index, |check| check.index).ok()?;
        let OpenCheck { range, ref mut checksums, .. } = self.open[at];
        if checksums.iter().all(|(replica, _)| *replica != from) {
            checksums.push((from, checksum));
        }

        // A diverged replica has no say. So a majority always stays in service, whatever is wrong with it.
        checksums.retain(|(replica, _)| !self.diverged.contains(replica));
        let is_agreed = |sum: &u64| {
            let agreeing = checksums.iter().filter(|(replica, other)| other == sum && voters.contains(replica));
            2 * agreeing.count() > voters.len()
        };
        let Some(agreed) = checksums.iter().map(|(_, sum)| *sum).find(is_agreed) else {
            let &(first, sum) = checksums.first()?;
            let &(second, _) = checksums.iter().find(|(_, other)| *other != sum)?;
            return Some(Finding::Tie(Dispute { range, suspects: [Some(first), Some(second)] }));
        };

        let replicas = |agrees: bool| -> Vec<ReplicaId> {
            checksums.iter().filter(|(_, sum)| (*sum == agreed) == agrees).map(|(replica, _)| *replica).collect()
        };
        let (agreeing, differing) = (replicas(true), replicas(false));
        self.diverged.extend(&differing);
        Some(Finding::Majority { range, agreeing, differing })
    }

    /// Ends the checks that have waited long enough.
    pub(super) fn expire(&mut self, now: Micros) {
        while self.open.pop_front_if(|check| check.began.plus(CHECKSUM_WAIT_MICROS) <= now).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use crate::store::counting::checks::comparison::*;
    use dkc_types::ids::KeyHash;
    use dkc_types::namespace::TableKey;

    /// Runs checks among the voters 1 to `voters`. Returns who was named, and how many checks have ended in a tie.
    fn compare(voters: u64, checks: &[&[(u64, u64)]]) -> (Vec<u64>, usize) {
        let voters: Vec<ReplicaId> = (1..=voters).map(ReplicaId).collect();
        let range = CheckedRange { table: TableKey::DEFAULT, first: KeyHash(0), last: KeyHash(9), ids: None };
        let (mut comparison, mut named, mut ties) = (Comparison::default(), Vec::new(), 0);
        for (index, checksums) in (1..).map(Index).zip(checks) {
            comparison.begin(Micros(0), index, range);
            comparison.expire(Micros(CHECKSUM_WAIT_MICROS - 1));
            let mut is_tied = false;
            for &(replica, sum) in *checksums {
                let finding = comparison.add(index, ReplicaId(replica), sum, &voters);
                is_tied = matches!(finding, Some(Finding::Tie(_)));
                if let Some(Finding::Majority { differing, .. }) = finding {
                    named.extend(differing.iter().map(|replica| replica.0));
                }
            }
            ties += usize::from(is_tied);
        }
        comparison.expire(Micros(CHECKSUM_WAIT_MICROS));
        assert!(comparison.open.is_empty());
        (named, ties)
    }

    #[test]
    fn a_replica_is_named_once_if_it_differs_from_a_majority() {
        assert_eq!(compare(3, &[&[(1, 7), (2, 7), (3, 8)], &[(3, 1), (1, 2), (2, 2)]]), (vec![3], 0));
        assert_eq!(compare(3, &[&[(1, 8), (2, 7), (3, 7)]]), (vec![1], 0), "the leader");
        assert_eq!(compare(3, &[&[(4, 8), (1, 7), (2, 7)]]), (vec![4], 0), "a learner");
        assert_eq!(compare(5, &[&[(1, 8), (2, 8), (3, 7), (4, 7), (5, 7)]]), (vec![1, 2], 0));
    }

    #[test]
    fn a_missing_checksum_is_no_mismatch() {
        assert_eq!(compare(3, &[&[], &[(1, 7)], &[(1, 7), (2, 7)]]), (vec![], 0));
    }

    #[test]
    fn without_a_majority_a_mismatch_is_a_tie() {
        assert_eq!(compare(3, &[&[(1, 7), (2, 8), (3, 9)]]), (vec![], 1));
        assert_eq!(compare(3, &[&[(1, 7), (2, 8), (2, 8)]]), (vec![], 1), "a repeated message counts once");
        assert_eq!(compare(3, &[&[(1, 7), (2, 8), (4, 8)]]), (vec![], 1), "a learner has no vote");
        assert_eq!(
            compare(3, &[&[(1, 7), (2, 7), (3, 8)], &[(1, 7), (3, 7), (2, 8)]]),
            (vec![3], 1),
            "nor a diverged voter"
        );
    }
}
