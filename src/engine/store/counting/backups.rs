//! The handlers of range reads, of the histories of namespaces, and of the call that ends a restore.

use crate::store::calls::Handled;
use crate::store::counting::CountingShard;
use crate::store::counting::events::IdKey;
use crate::store::counting::expiry::omit_if_none;
use crate::store::counting::tables::Tables;
use crate::store::replica::Replica;
use dkc_counters::{Counters, RangeRead};
use dkc_mutant::mutant;
use dkc_types::closing::Closing;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, KeyHash, NamespaceId, Revision, UnixSeconds};
use dkc_types::namespace::TableKey;
use dkc_wire::calls::backups::{RangePosition, RangeReply, ReadRange, ResetWindows};
use dkc_wire::calls::closings::{ClosingList, ReadClosings};
use dkc_wire::calls::history::{ReadHistory, RestoreHistory};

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
    (reply.periods, reply.metering, reply.is_one_shard) = (table.periods, table.metering, table.is_one_shard());
    let first_id = table.ids.iter_from(IdKey::first_of(call.from.hash)).next();
    reply.has_ids = first_id.is_some_and(|id| id.hash <= reply.last_hash_read());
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
    if call.omits_held_back {
        read.counters.retain(|counter| !counters.is_hidden(counter.deadline));
    }
    if !call.prefix.is_empty() {
        read.counters.retain(|counter| counter.key.with(|key| key.starts_with(&call.prefix)));
    }
    read
}

pub(in crate::store) fn read_closings(replica: &Replica) -> Handled<ReadClosings> {
    let list = &replica.machine.counting().ok_or(ErrorCode::WrongShard)?.tables.list;
    let all = list.settings.iter().flatten().filter(|settings| settings.closing != Closing::default());
    Ok(ClosingList { revision: list.revision, closings: all.map(|settings| (settings.id, settings.closing)).collect() })
}

pub(in crate::store) fn read_history(replica: &Replica, ReadHistory(namespace): ReadHistory) -> Handled<ReadHistory> {
    Ok(replica.machine.counting().ok_or(ErrorCode::WrongShard)?.tables.history(namespace))
}

pub(in crate::store) fn restore_history(
    shard: &mut CountingShard,
    _: Index,
    _: Option<UnixSeconds>,
    RestoreHistory(history): &RestoreHistory,
) -> Handled<RestoreHistory> {
    if takes_restore(&shard.tables, history.namespace, history.cleared)? && !mutant!("histories-not-restored") {
        shard.tables.add_history(history);
    }
    Ok(())
}

/// Whether a namespace still exists, and `cleared` is its last clear.
///
/// # Errors
/// The shard has yet to learn of the namespace or of that clear. The next attempt finds it in the log.
pub(super) fn takes_restore(tables: &Tables, namespace: NamespaceId, cleared: Revision) -> Result<bool, ErrorCode> {
    match tables.list.cleared(namespace) {
        _ if namespace == NamespaceId::DEFAULT => Ok(true),
        _ if tables.list.was_dropped(namespace) => Ok(false),
        Some(known) if known >= cleared && tables.list.settings.is_some() => Ok(known == cleared),
        _ => Err(ErrorCode::Unavailable),
    }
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
