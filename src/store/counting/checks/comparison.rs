//! A leader's comparison of the checksums that the replicas send.

use std::collections::{BTreeSet, VecDeque};

use crate::types::ids::{Index, Micros, ReplicaId};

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
    began: Micros,
    checksums: Vec<(ReplicaId, u64)>,
}

impl Comparison {
    /// A check entry was proposed.
    pub(super) fn begin(&mut self, now: Micros, index: Index) {
        self.open.push_back(OpenCheck { index, began: now, checksums: Vec::new() });
    }

    /// Whether this leader has found that a replica differs.
    pub(super) fn has_diverged(&self, replica: ReplicaId) -> bool {
        self.diverged.contains(&replica)
    }

    /// Adds the checksum of a replica. Returns the replicas that are now known to differ from a majority of the
    /// `voters`.
    pub(super) fn add(&mut self, index: Index, from: ReplicaId, checksum: u64, voters: &[ReplicaId]) -> Vec<ReplicaId> {
        let Ok(at) = self.open.binary_search_by_key(&index, |check| check.index) else { return Vec::new() };
        let checksums = &mut self.open[at].checksums;
        if checksums.iter().all(|(replica, _)| *replica != from) {
            checksums.push((from, checksum));
        }

        // A diverged replica has no say. So a majority always stays in service, whatever is wrong with it.
        checksums.retain(|(replica, _)| !self.diverged.contains(replica));
        let is_agreed = |sum: &u64| {
            let agreeing = checksums.iter().filter(|(replica, other)| other == sum && voters.contains(replica));
            2 * agreeing.count() > voters.len()
        };
        let Some(agreed) = checksums.iter().map(|(_, sum)| *sum).find(is_agreed) else { return Vec::new() };

        let differing: Vec<ReplicaId> =
            checksums.iter().filter(|(_, sum)| *sum != agreed).map(|(replica, _)| *replica).collect();
        self.diverged.extend(&differing);
        differing
    }

    /// Ends the checks that have waited long enough. Returns in how many of them replicas differ without a majority.
    pub(super) fn expire(&mut self, now: Micros) -> usize {
        let mut undecided = 0;
        while let Some(check) = self.open.pop_front_if(|check| check.began.plus(CHECKSUM_WAIT_MICROS) <= now) {
            let trusted = check.checksums.iter().filter(|(replica, _)| !self.diverged.contains(replica));
            undecided += usize::from(trusted.map(|(_, sum)| sum).collect::<BTreeSet<_>>().len() > 1);
        }
        undecided
    }
}

#[cfg(test)]
mod tests {
    use crate::store::counting::checks::comparison::*;

    /// Runs checks among the voters 1 to `voters`. Returns who was named, and how many checks were undecided.
    fn compare(voters: u64, checks: &[&[(u64, u64)]]) -> (Vec<u64>, usize) {
        let voters: Vec<ReplicaId> = (1..=voters).map(ReplicaId).collect();
        let (mut comparison, mut named) = (Comparison::default(), Vec::new());
        for (index, checksums) in (1..).map(Index).zip(checks) {
            comparison.begin(Micros(0), index);
            for &(replica, sum) in *checksums {
                named.extend(comparison.add(index, ReplicaId(replica), sum, &voters).iter().map(|replica| replica.0));
            }
        }
        assert_eq!(comparison.expire(Micros(CHECKSUM_WAIT_MICROS - 1)), 0, "more checksums may come");
        (named, comparison.expire(Micros(CHECKSUM_WAIT_MICROS)))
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
    fn without_a_majority_a_mismatch_is_only_reported() {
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
