//! The handlers that read and restore event ids. `backup::ids` has the rules.

use crate::store::calls::Handled;
use crate::store::counting::CountingShard;
use crate::store::counting::backups::{tables_of_owner, takes_restore};
use crate::store::counting::events::{IdKey, StoredId};
use crate::store::replica::Replica;
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{FormatLevel, Index, KeyHash, UnixSeconds};
use dkc_types::namespace::TableKey;
use dkc_wire::calls::event_ids::{
    CALL_IDS_MAX, EventIdsReply, HashedId, IdsRestored, ReadEventIds, RestoreEventIds, RestoreKeylessIds,
};

/// Visits a bounded number of ids, also if all are too new. A child continues the log indexes of its parent, so a split
/// since the range read does no harm.
pub(in crate::store) fn read_ids(replica: &Replica, call: &ReadEventIds) -> Handled<ReadEventIds> {
    let (hash, digest) = call.from;
    let shard_end = replica.range().last;
    let table = tables_of_owner(replica, hash)?.get(call.table.into());

    let all = table.into_iter().flat_map(|table| table.ids.iter_from(IdKey { hash, digest }));
    let mut rest = all.take_while(|id| id.hash <= call.last_hash).fuse();
    let is_in_count = |id: &StoredId| !id.is_after(call.up_to) || mutant!("backups-have-later-ids");
    let ids = rest.by_ref().take(CALL_IDS_MAX).filter(is_in_count).map(|id| (id.hash, mutated(id.record))).collect();

    let next_shard = (shard_end < call.last_hash && !mutant!("id-reads-end-with-the-shard"))
        .then(|| (KeyHash(shard_end.0 + 1), EventDigest::default()));
    Ok(EventIdsReply { ids, next: rest.next().map(|id| (id.hash, id.record.digest)).or(next_shard) })
}

/// The same record, unless a bug is injected.
fn mutated(mut record: EventRecord) -> EventRecord {
    if mutant!("backups-forget-refusals") {
        record.verdict = EventVerdict::Counted;
    }
    if mutant!("backups-forget-deltas") {
        record = EventRecord::new(record.digest, 0, record.verdict, UnixSeconds(record.deadline.into()));
    }
    record
}

/// The ids get the index of this entry, so that the next backup has them.
pub(in crate::store) fn restore_ids(
    shard: &mut CountingShard,
    index: Index,
    _: Option<UnixSeconds>,
    call: &RestoreEventIds,
) -> Handled<RestoreEventIds> {
    let (ids, last_hash) = own_ids(shard, call)?;
    let key = TableKey::from(call.table);
    let is_cleared = shard.tables.list.cleared(key.namespace).is_some_and(|cleared| cleared > call.cleared)
        && !mutant!("ids-restored-after-a-clear");
    let table = (!is_cleared && shard.tables.get(key).is_some()).then_some(key);
    let own = if mutant!("restored-ids-have-foreign-indexes") { Index(index.0 + 1_000_000) } else { index };
    shard.restore_ids(index, table, ids.iter().map(|(hash, record)| StoredId::new(*hash, *record, own)));
    Ok(IdsRestored { last_hash })
}

pub(in crate::store) fn restore_keyless_ids(
    shard: &mut CountingShard,
    index: Index,
    time: Option<UnixSeconds>,
    RestoreKeylessIds(call): &RestoreKeylessIds,
) -> Handled<RestoreKeylessIds> {
    let key = TableKey::from(call.table);
    let scope = shard.tables.scope_of(key);
    let takes_ids = takes_restore(&shard.tables, key.namespace, call.cleared).and_then(|is_current| {
        match shard.tables.refusal(scope, FormatLevel::OLDEST, time) {
            _ if !is_current => Ok(false),
            _ if scope.periods.is_none() && key.period != 0 => Err(ErrorCode::Malformed),
            // The period has expired, or the namespace lives in another shard.
            Some(ErrorCode::NoPeriod | ErrorCode::WrongShard) => Ok(false),
            refusal => refusal.map_or(Ok(true), Err),
        }
    });

    // The ids keep their positions among the verdicts of the entry, even if they are refused.
    let table = (takes_ids == Ok(true)).then_some(key);
    if table.is_some() {
        shard.tables.enter(scope, index, time);
    }
    shard.restore_ids(index, table, call.ids.iter().map(|(_, record)| StoredId::keyless(*record)));
    Ok(takes_ids.map(drop)?)
}

/// As [`adds_no_ids`], for ids without a key.
pub(super) fn adds_no_keyless_ids(shard: &CountingShard, RestoreKeylessIds(call): &RestoreKeylessIds) -> bool {
    let table = shard.tables.get(call.table.into());
    table.is_some_and(|table| call.ids.iter().all(|(_, record)| table.ids.keyless(record.digest).is_some()))
}

/// Whether a shard knows all the ids that it would take from a call. Then a repeated call passes at full memory.
pub(super) fn adds_no_ids(shard: &CountingShard, call: &RestoreEventIds) -> bool {
    let (Ok((ids, _)), Some(table)) = (own_ids(shard, call), shard.tables.get(call.table.into())) else { return false };
    ids.iter().all(|&(hash, record)| table.ids.get(IdKey { hash, digest: record.digest }).is_some())
}

/// The ids of a call that are in a shard's range, and the last hash of that range.
fn own_ids<'a>(shard: &CountingShard, call: &'a RestoreEventIds) -> Result<(&'a [HashedId], KeyHash), ErrorCode> {
    let hashes = shard.tables.hashes();
    if !hashes.contains(call.first_hash()) {
        return Err(ErrorCode::WrongShard);
    }
    Ok((&call.ids[..call.ids.partition_point(|(hash, _)| *hash <= hashes.last)], hashes.last))
}
