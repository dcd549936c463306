//! Checks the replies to range reads against the log.

use std::collections::{BTreeMap, BTreeSet};

use super::deadlines::{TimeSpan, check_column};
use super::events::ModelIds;
use super::hashes;
use super::lineage::of_relatives;
use super::model::ModelTable;
use super::replay::{LoggedChange, Replay};
use dkc_cluster::FoundingMap;
use dkc_counters::event_ids::IdKey;
use dkc_engine::backup::Row;
use dkc_types::event::EventRecord;
use dkc_types::ids::{Index, KeyHash, Revision, ShardId};
use dkc_types::namespace::TableKey;
use dkc_wire::calls::backups::{RangeReply, ReadRange};

/// A range read that was answered.
#[derive(Clone, Debug)]
pub(super) struct RangeAnswer {
    pub(super) request: ReadRange,
    pub(super) reply: RangeReply,
    /// The last entry of the shard that any client had seen when the request was sent.
    pub(super) seen_before: Index,
    /// The times that the stores had during the read.
    pub(super) clocks: Option<TimeSpan>,
    /// Its keys with their event ids, once all have been read.
    pub(super) rows: Option<Vec<Row>>,
}

impl RangeAnswer {
    /// Each key must have the ids that it had after the reply's entry. Only a later entry of the `logs` may have removed some.
    pub(super) fn check_ids(
        &self,
        map: &FoundingMap,
        ids: &ModelIds<'_>,
        logs: &BTreeMap<ShardId, Replay>,
    ) -> Result<(), String> {
        let RangeAnswer { request, reply, rows: Some(rows), .. } = self else { return Ok(()) };
        let hash_of = |key: &[u8]| hashes::hash_of(map, request.table.0, key);
        let later = || {
            let entries = of_relatives(map, reply.shard, logs).flat_map(|log| &log.entries);
            entries.filter(|(index, _)| *index > reply.applied.index).flat_map(|(_, changes)| changes)
        };

        // A later sweep may replace ids by a marker, but the backup must have one of the two.
        let (mut markers, mut hash) = (BTreeSet::new(), KeyHash(0));
        let mut rows = rows.clone();
        rows.retain(|row| {
            match *row {
                Row::Key(position) => hash = hash_of(reply.keys.key(position)),
                Row::Id(EventRecord::MARKER) => return !markers.insert(hash),
                Row::Keyless(hash, EventRecord::MARKER) => return !markers.insert(hash),
                Row::Id(_) | Row::Keyless(..) => {}
            }
            true
        });
        let is_removed = |id: IdKey, deadline: u64| {
            (id == IdKey::last_of(id.hash) && markers.contains(&id.hash))
                || later().any(|change| match change {
                    LoggedChange::IdsSwept(sweep) => {
                        let is_swept = sweep.range.contains(&id) && deadline < sweep.time.0;
                        let is_replaced = !sweep.leaves_markers || markers.contains(&id.hash);
                        sweep.table == request.table.into() && is_swept && is_replaced
                    }
                    other => *other == LoggedChange::Emptied(request.table.into()),
                })
        };
        for &hash in &markers {
            let is_marked = |key| hash_of(key) == hash && ids.of_key(key).contains_key(&EventRecord::MARKER.digest);
            let marks = |change: &LoggedChange| {
                matches!(change, LoggedChange::IdsSwept(sweep) if sweep.leaves_markers
                    && sweep.table == request.table.into()
                    && (sweep.range.start().hash..=sweep.range.end().hash).contains(&hash))
            };
            if !ids.keys().any(is_marked) && !later().any(marks) {
                return Err(format!("a backup has a marker for {hash:?}, which has lost no id: {self:?}"));
            }
        }

        // The ids of keys that do not exist are saved under their hashes.
        let is_keyless = |hash: &KeyHash| {
            (request.from.hash..=reply.last_hash_read()).contains(hash)
                && reply.keys.iter().all(|key| hash_of(key) != *hash)
        };
        let gone = BTreeSet::from_iter(ids.keys()).into_iter().filter(|key| is_keyless(&hash_of(key)));
        let mut keyless: BTreeSet<_> =
            gone.flat_map(|key| ids.of_key(key).into_values().map(move |id| (hash_of(key), id))).collect();
        let is_saved = |row: &Row| matches!(row, Row::Keyless(hash, id) if keyless.remove(&(*hash, *id)));
        let (_, rows): (Vec<Row>, Vec<Row>) = rows.iter().copied().partition(is_saved);
        if !keyless.iter().all(|&(hash, id)| is_removed(IdKey { hash, digest: id.digest }, id.deadline.into())) {
            return Err(format!("a backup lacks the ids {keyless:?}, which have no key: {self:?}"));
        }

        let mut groups = rows.chunk_by(|_, next| matches!(next, Row::Id(_)));
        for (position, key) in reply.keys.iter().enumerate() {
            let saved = groups.next().and_then(|rows| rows.strip_prefix(&[Row::Key(position)]));
            let (mut expected, hash) = (ids.of_key(key), hash_of(key));
            let is_expected = |row: &Row| matches!(row, Row::Id(id) if expected.remove(&id.digest) == Some(*id));
            if !saved.is_some_and(|saved| saved.iter().all(is_expected))
                || !expected.into_iter().all(|(digest, id)| is_removed(IdKey { hash, digest }, id.deadline.into()))
            {
                return Err(format!("in a backup, key {key:?} should have the ids {:?}: {self:?}", ids.of_key(key)));
            }
        }
        Ok(())
    }

    /// Compares the reply with the state after its entry: the table's counts, the last clear of its namespace, and the next
    /// table that has keys.
    pub(super) fn check(
        &self,
        map: &FoundingMap,
        ModelTable { counts, deadlines, .. }: &ModelTable<'_>,
        cleared: Revision,
        next_table: Option<TableKey>,
    ) -> Result<(), String> {
        let RangeAnswer { request, reply, .. } = self;
        let range = map.range_of(reply.shard).ok_or("a range read is answered by no shard")?;
        let is_asked = |key: &[u8]| {
            let position = (hashes::hash_of(map, request.table.0, key), key);
            position >= (request.from.hash, &request.from.key[..])
                && reply.next.as_ref().is_none_or(|next| position < (next.hash, &next.key[..]))
        };
        let expected: Vec<_> =
            counts.iter().map(|(key, count)| (*key, *count)).filter(|(key, _)| is_asked(key)).collect();
        let mut shown: Vec<_> = reply.keys.iter().zip(reply.counts.iter().copied()).collect();
        shown.sort_unstable();
        let wrong = if reply.applied.index < self.seen_before {
            format!("lacks entry {}, which was acknowledged before it", self.seen_before)
        } else if !range.contains(request.from.hash) || reply.last_hash != range.last {
            "is not of the range of its shard".into()
        } else if reply.next.as_ref().is_some_and(|next| !range.contains(next.hash)) {
            "continues in another shard".into()
        } else if shown != expected {
            format!("should have {expected:?}")
        } else if reply.cleared != cleared {
            format!("comes after clear {cleared}")
        } else if next_table.is_some_and(|table| reply.next_table.is_none_or(|next| TableKey::from(next) > table)) {
            format!("skips table {next_table:?}")
        } else {
            return check_column(&reply.keys, &reply.deadlines, deadlines, self.clocks);
        };
        Err(format!("a range read {wrong}: {self:?}"))
    }
}
