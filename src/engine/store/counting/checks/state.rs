//! The replicated part of replica checks: how far the pass has come, which replicas are suspect or have diverged, and
//! what a checksum covers.

use std::collections::BTreeSet;

use crate::store::command::{self, CheckEntry, CheckedRange, Command, Dispute};
use crate::store::counting::CountingShard;
use crate::store::counting::events::{IdKey, StoredId};
use crate::store::counting::tables::Table;
use dkc_counters::archive::{ChecksPiece, DisputePiece};
use dkc_mutant::mutant;
use dkc_types::ids::{HashRange, KeyHash, NamespaceId, ReplicaId};
use dkc_types::namespace::TableKey;
use dkc_types::prng::mix;

/// What the entries of replica checks have left in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckState {
    /// The last range that was checked. A pass continues behind it, also after a change of leader or a restart.
    last: Option<CheckedRange>,
    /// Replica ids are never used again, so none has to be taken out.
    diverged: BTreeSet<ReplicaId>,
    pub(super) dispute: Option<Dispute>,
}

/// The result of a check on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RangeSum {
    pub(super) checksum: u64,
    /// Its share of [`CountingShard::pass_weight`].
    pub(super) weight: u64,
}

impl CheckState {
    pub(crate) fn apply(&mut self, entry: CheckEntry) {
        match entry {
            CheckEntry::Range(range) => self.last = Some(range),
            CheckEntry::Diverged(replica) => _ = self.diverged.insert(replica),
            CheckEntry::Disputed(dispute) => self.dispute = Some(dispute),
            CheckEntry::Settled => self.dispute = None,
        }
    }

    /// Whether the log says that a replica has diverged.
    pub(crate) fn has_diverged(&self, replica: ReplicaId) -> bool {
        self.diverged.contains(&replica)
    }

    /// Its part of a checkpoint. There is none before the first check, and so none below format level 5.
    pub(crate) fn piece(&self) -> Option<ChecksPiece> {
        let CheckedRange { table: TableKey { namespace, period }, first, last, ids } = self.last?;
        // The piece has no digests. It says that the counters are done, until the next check tells the position again.
        let last = ids.map_or(last, |_| KeyHash(u64::MAX));
        let diverged = if mutant!("divergence-not-in-checkpoints") {
            Vec::new()
        } else {
            self.diverged.iter().map(|replica| replica.0).collect()
        };
        Some(ChecksPiece { namespace: namespace.0, period, range: [first.0, last.0], diverged })
    }

    /// The opposite of [`CheckState::piece`].
    pub(crate) fn of_piece(piece: ChecksPiece) -> CheckState {
        let [first, last] = piece.range.map(KeyHash);
        CheckState {
            last: Some(CheckedRange {
                table: TableKey { namespace: NamespaceId(piece.namespace), period: piece.period },
                first,
                last,
                ids: None,
            }),
            diverged: piece.diverged.into_iter().map(ReplicaId).collect(),
            dispute: None,
        }
    }

    /// The part of a checkpoint that follows [`CheckState::piece`] during a dispute.
    pub(crate) fn dispute_piece(&self) -> Option<DisputePiece> {
        if mutant!("disputes-not-in-checkpoints") {
            return None;
        }
        self.dispute.map(|dispute| DisputePiece { entry: CheckEntry::Disputed(dispute).encode() })
    }

    /// The opposite of [`CheckState::dispute_piece`].
    pub(crate) fn load_dispute(&mut self, piece: &DisputePiece) -> Result<(), &'static str> {
        let Ok(Command::Check(entry @ CheckEntry::Disputed(_))) = command::decode(&piece.entry) else {
            return Err("the dispute of replicas cannot be decoded");
        };
        self.apply(entry);
        Ok(())
    }
}

impl CountingShard {
    /// The next range to check, of about `keys_max` keys, and whether a pass has ended before it. The shard owns the
    /// hashes in `own`.
    pub(crate) fn next_check(&self, own: HashRange, keys_max: usize) -> (CheckedRange, bool) {
        if let Some(range) = self.next_id_check(own.last, keys_max) {
            return (range, false);
        }

        // `None` before the first check, and `Some(None)` after the last table. Then a pass begins with table 0.
        let next = self.checks.last.map(|CheckedRange { table, last, ids, .. }| match self.tables.get(table) {
            // The last check may have been one of the parent, before the shard's first hash.
            Some(_) if last < own.last && ids.is_none() => Some((table, KeyHash(last.0 + 1).max(own.first))),
            // The table is finished, or has ended during the pass.
            _ => self.tables.key_after(table).map(|table| (table, own.first)),
        });
        let (table, first) = next.flatten().unwrap_or((TableKey::DEFAULT, own.first));
        // The hashes of a one-shard namespace end before those of the shard.
        let end = |Table { counters, .. }: &Table| {
            Some(counters.range_end(first, keys_max)).filter(|last| *last < counters.hashes().last)
        };
        let last = self.tables.get(table).and_then(end).unwrap_or(own.last);
        (CheckedRange { table, first, last, ids: None }, next == Some(None))
    }

    /// The next range of event ids and holds, if the pass has finished the counters of a table but not its ids. Neighbouring
    /// ranges share one id, so they leave no gap.
    fn next_id_check(&self, end: KeyHash, ids_max: usize) -> Option<CheckedRange> {
        let CheckedRange { table, last: hash, ids: digests, .. } = self.checks.last?;
        let first = match digests {
            Some([_, digest]) => Some(IdKey { hash, digest }).filter(|last| *last < IdKey::LAST)?,
            None => (hash >= end).then_some(IdKey::FIRST)?,
        };
        let Table { ids, holds, .. } = self.tables.get(table).filter(|one| one.ids.len() + one.holds.len() > 0)?;
        let last = ids.iter_from(first).nth(ids_max).map_or(IdKey::LAST, StoredId::key);
        let last = holds.iter_from(first).nth(ids_max).map_or(last, |hold| hold.id().min(last));
        Some(CheckedRange { table, first: first.hash, last: last.hash, ids: Some([first.digest, last.digest]) })
    }

    /// Sums the counters, or the event ids and holds, in a range. Replicas of different versions compare the result, so it must
    /// never change.
    pub(crate) fn sum_range(&self, range: CheckedRange, own: HashRange) -> RangeSum {
        let ids = self.tables.get(range.table).map(|table| &table.ids);
        let holds = self.tables.get(range.table).map(|table| &table.holds);
        if let Some([first, last]) = range.ids {
            let first = IdKey { hash: range.first, digest: first };
            let last = IdKey { hash: range.last, digest: last };
            let ids = ids.into_iter().flat_map(|ids| ids.iter_from(first)).take_while(|id| id.key() <= last);
            let holds = holds.into_iter().flat_map(|map| {
                map.iter_from(first).take_while(move |hold| hold.id() <= last).map(|hold| map.checksum(hold))
            });
            let checksums = ids.map(StoredId::checksum).chain(holds);
            let (checksum, weight) = checksums.fold((0u64, 0), |(sum, len), one| (sum.wrapping_add(one), len + 1));
            return RangeSum { checksum, weight };
        }

        let hashes = HashRange { first: range.first, last: range.last }.within(own);
        let table = if hashes.is_empty() { None } else { self.tables.get(range.table) };
        let counters = table.into_iter().flat_map(|table| table.counters.counters_in(hashes));
        let (sum, keys) =
            counters.fold((0u64, 0), |(sum, keys), counter| (sum.wrapping_add(counter.digest()), keys + 1));

        // A leader that has lost all ids or holds would check none.
        let sum = sum.wrapping_add(ids.map_or(0, |ids| ids.len()) + holds.map_or(0, |holds| holds.len()));
        // The leader walks its own tables. One that only the leader lacks shows here, in the table before it.
        let following = if mutant!("missing-tables-not-noticed") { None } else { self.tables.key_after(range.table) };
        let following = following.map_or(0, |TableKey { namespace, period }| mix(period ^ mix(namespace.0.into())));
        RangeSum { checksum: sum.wrapping_add(following), weight: keys + u64::from(range.first == own.first) }
    }

    /// The work of a whole pass: one for each key, event id, hold and table.
    pub(super) fn pass_weight(&self) -> u64 {
        let sizes = self.tables.sizes();
        sizes.keys + sizes.ids + sizes.holds + self.tables.table_count() as u64
    }
}
