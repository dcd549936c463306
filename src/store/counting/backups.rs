//! The handlers of range reads, and of the call that ends a restore.

use crate::counters::{Counters, RangeRead};
use crate::store::calls::Handled;
use crate::store::counting::CountingShard;
use crate::store::counting::expiry::omit_if_none;
use crate::store::counting::tables::Tables;
use crate::store::replica::Replica;
use crate::types::error::ErrorCode;
use crate::types::ids::{Index, KeyHash, UnixSeconds};
use crate::types::namespace::TableKey;
use crate::wire::calls::backups::{RangePosition, RangeReply, ReadRange, ResetWindows};

/// Reads a table as it is, also a period that has expired and is not deleted yet.
pub(in crate::store) fn read_range(replica: &Replica, call: &ReadRange) -> Handled<ReadRange> {
    let tables = tables_of_owner(replica, call.from.hash)?;
    let key = TableKey::from(call.table);
    let mut reply = RangeReply {
        shard: replica.group.shard(),
        last_hash: replica.range().last,
        applied: replica.group.applied_entry_id(),
        cleared: tables.list.cleared(key.namespace).unwrap_or_default(),
        next_table: tables.key_after(key).map(Into::into),
        ..RangeReply::default()
    };

    let Some(table) = tables.get(key) else { return Ok(reply) };
    let RangeRead { counters, next } = keys_in_range(&table.counters, call);
    for counter in counters {
        counter.key.with(|key| reply.keys.push(key));
        reply.counts.push(counter.count);
        reply.deadlines.push(counter.deadline);
    }
    omit_if_none(&mut reply.deadlines);
    reply.next = next.map(|(hash, key)| RangePosition { hash, key: key.to_vec() });
    reply.periods = table.periods;
    Ok(reply)
}

/// The tables of a replica, if its shard owns this hash.
pub(super) fn tables_of_owner(replica: &Replica, hash: KeyHash) -> Result<&Tables, ErrorCode> {
    match replica.machine.counting() {
        Some(shard) if replica.range().contains(hash) => Ok(&shard.tables),
        _ => Err(ErrorCode::WrongShard),
    }
}

/// The keys that a range read returns.
pub(super) fn keys_in_range<'a>(counters: &'a Counters, call: &ReadRange) -> RangeRead<'a> {
    let from = (call.from.hash, &call.from.key[..]);
    let mut read = counters.read_range(from, RangeReply::KEYS_MAX, RangeReply::KEY_BYTES_MAX);
    if !call.prefix.is_empty() {
        read.counters.retain(|counter| counter.key.with(|key| key.starts_with(&call.prefix)));
    }
    read
}

/// Tables of periods have no time windows, so only period 0 of each namespace is concerned.
#[allow(clippy::unnecessary_wraps, reason = "the signature of a handler")]
pub(crate) fn reset_windows(
    shard: &mut CountingShard,
    _: Index,
    _: Option<UnixSeconds>,
    call: &ResetWindows,
) -> Handled<ResetWindows> {
    for key in call.namespaces.iter().map(|&namespace| TableKey { namespace, period: 0 }) {
        if let Some(table) = shard.tables.get_mut(key) {
            table.counters.reset_windows();
            shard.tables.account(key);
        }
    }
    Ok(())
}
