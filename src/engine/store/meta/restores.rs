//! The records of restores. `dkc restore` decides what they allow; here they begin, change and end.
//!
//! ```text
//! begin ──► Unfinished ──finish──► Finished       a record ends when it is forgotten, or when all its
//!            │      └────abandon─► Abandoned      namespaces are cleared or dropped
//!          clear                      ▲
//!            └──► Stranded ──abandon──┘
//! ```
//!
//! The name of a restore's session changes in the same log entry as its record. So a restore that has ended can send no
//! more counts, and a client that only reads session names still sees every restore.

use std::sync::Arc;

use crate::sessions::registry::{Registered, SessionRegistry};
use crate::store::calls::{CallError, Handled};
use crate::store::meta::MetaShard;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NameVersion, Sequence, SessionId, UnixSeconds};
use dkc_types::limits::{NAMESPACES_MAX, RESTORE_RECORDS_BYTES_MAX, SESSION_NAMES_MAX};
use dkc_types::session::{ClosedSession, InputProgress, RESTORE_FIRST_DIGEST, SavedName};
use dkc_wire::calls::restores::{
    BeginRestore, ChangeRestore, EventBlock, ListRestores, Narrowing, RestoreBegun, RestoreChange, RestoreList,
    RestoreRecord, RestoreState,
};

#[allow(clippy::unnecessary_wraps, clippy::trivially_copy_pass_by_ref, reason = "the signature of a handler")]
pub(crate) fn list(meta: &MetaShard, call: &ListRestores) -> Handled<ListRestores> {
    Ok(meta.restores.page_after(call.after))
}

pub(crate) fn begin(meta: &mut MetaShard, BeginRestore { record, replaces }: &BeginRestore) -> Handled<BeginRestore> {
    // Checkpoints leave out a state without nodes. The controller writes them as soon as it leads.
    if meta.cluster.is_empty() {
        return Err(CallError::Postponed);
    }
    let is_repeated = position_of(meta, record.id).is_some();
    if is_repeated || record.number != meta.restores.last.saturating_add(1) {
        return Ok(RestoreBegun(is_repeated));
    }

    let blocked: usize = meta.cluster.event_blocks().iter().map(|block| block.namespaces.len()).sum();
    if record.namespaces.is_empty() || record.state != RestoreState::Unfinished {
        return Err(ErrorCode::Malformed.into());
    } else if !has_room(&meta.restores, record.size_bytes()) || meta.registry.names() >= SESSION_NAMES_MAX {
        return Err(no_room());
    } else if blocks_events(record) && blocked + record.namespaces.len() > NAMESPACES_MAX + 1 {
        return Err(refused("too many restores are unfinished; `dkc restore --list` shows them"));
    }

    if let Some(position) = replaces.and_then(|id| position_of(meta, id)) {
        end(meta, position, RestoreState::Abandoned);
    }
    let list = Arc::make_mut(&mut meta.restores);
    list.last = record.number;
    list.records.push(RestoreRecord::clone(record));
    set_session(&mut meta.registry, record);
    renew_block(meta, meta.restores.records.len() - 1, record.began);
    Ok(RestoreBegun(true))
}

pub(crate) fn change(meta: &mut MetaShard, ChangeRestore(id, change): &ChangeRestore) -> Handled<ChangeRestore> {
    let Some(position) = position_of(meta, *id) else {
        return match change {
            RestoreChange::Abandon | RestoreChange::Forget => Ok(()),
            _ => Err(refused("the restore was forgotten, or its namespace was cleared or dropped")),
        };
    };
    let record = &meta.restores.records[position];
    let fits = |keys: usize| {
        record.key_count() + keys <= RestoreRecord::KEYS_MAX && has_room(&meta.restores, keys * size_of::<u64>())
    };

    match (change, record.state) {
        (RestoreChange::Forget, _) => remove(meta, position),
        (RestoreChange::Abandon, _) => end(meta, position, RestoreState::Abandoned),
        (RestoreChange::Finish(_), RestoreState::Finished) => {}
        (_, RestoreState::Finished) => return Err(refused("another run has finished the restore")),
        (_, RestoreState::Abandoned) => return Err(refused("the restore was abandoned")),
        (_, RestoreState::Stranded) => return Err(refused("a namespace was cleared or dropped during the restore")),

        (RestoreChange::Progress(time), _) => renew_block(meta, position, *time),
        (RestoreChange::Doubled, _) => record_at(meta, position).has_doubled = true,
        (RestoreChange::Preceded, _) => record_at(meta, position).was_preceded = true,
        (RestoreChange::Skip(keys), _) if !fits(keys.difference(&record.skipped).count()) => return Err(no_room()),
        (RestoreChange::Skip(keys), _) => record_at(meta, position).skipped.extend(keys),
        (RestoreChange::Finish(Narrowing { untouched, only, kept }), _) => {
            // Without its lists, a record covers too many keys, and never too few.
            let takes_lists = fits(only.len() + kept.len());
            let record = record_at(meta, position);
            record.namespaces.retain(|name| !untouched.contains(name));
            if takes_lists {
                record.kept.clone_from(kept);
                if !only.is_empty() {
                    record.only.clone_from(only);
                }
            }
            end(meta, position, RestoreState::Finished);
        }
    }
    Ok(())
}

/// The counts of a namespace are being deleted, so no record covers them any more.
pub(super) fn end_in_namespace(meta: &mut MetaShard, name: &str) {
    for position in (0..meta.restores.records.len()).rev() {
        let namespaces = &meta.restores.records[position].namespaces;
        if namespaces.contains(name) && namespaces.len() == 1 {
            remove(meta, position);
        } else if namespaces.contains(name) {
            record_at(meta, position).namespaces.remove(name);
            end(meta, position, RestoreState::Stranded);
        }
    }
}

/// A restore whose session name was forgotten counts as abandoned.
pub(super) fn note_forgotten_name(meta: &mut MetaShard, name: &[u8]) {
    let is_own = |record: &RestoreRecord| RestoreRecord::session_name(record.id).as_bytes() == name;
    if let Some(position) = meta.restores.records.iter().position(is_own) {
        record_at(meta, position).state = RestoreState::Abandoned;
        meta.cluster.set_event_block(meta.restores.records[position].number, None);
    }
}

/// The pages of a checkpoint, each made when the iterator gets to it. Empty before the first restore.
pub(crate) fn pages(list: &Arc<RestoreList>) -> impl Iterator<Item = RestoreList> + use<> {
    let list = Arc::clone(list);
    let first = (list.last > 0).then(|| list.page_after(0));
    std::iter::successors(first, move |page| Some(list.page_after(page.records.last()?.number)))
}

fn position_of(meta: &MetaShard, id: u64) -> Option<usize> {
    meta.restores.records.iter().rposition(|record| record.id == id)
}

fn record_at(meta: &mut MetaShard, position: usize) -> &mut RestoreRecord {
    &mut Arc::make_mut(&mut meta.restores).records[position]
}

fn has_room(list: &RestoreList, bytes: usize) -> bool {
    list.records.iter().map(RestoreRecord::size_bytes).sum::<usize>() + bytes <= RESTORE_RECORDS_BYTES_MAX
}

fn blocks_events(record: &RestoreRecord) -> bool {
    record.fills && record.has_ids
}

fn renew_block(meta: &mut MetaShard, position: usize, renewed: UnixSeconds) {
    let record = &meta.restores.records[position];
    if blocks_events(record) {
        let RestoreRecord { number: restore, period, .. } = *record;
        // A late copy of an earlier renewal must not shorten the block.
        let present = meta.cluster.event_blocks().iter().find(|block| block.restore == restore);
        let renewed = present.map_or(renewed, |block| block.renewed.max(renewed));
        let block = EventBlock { restore, namespaces: record.namespaces.clone(), period, renewed };
        meta.cluster.set_event_block(restore, Some(block));
    }
}

/// Gives an unfinished restore a state in which it cannot run.
fn end(meta: &mut MetaShard, position: usize, state: RestoreState) {
    if meta.restores.records[position].is_unfinished() {
        record_at(meta, position).state = state;
        let record = &meta.restores.records[position];
        set_session(&mut meta.registry, record);
        meta.cluster.set_event_block(record.number, None);
    }
}

fn remove(meta: &mut MetaShard, position: usize) {
    let record = Arc::make_mut(&mut meta.restores).records.remove(position);
    forget_session(&mut meta.registry, &record);
    meta.cluster.set_event_block(record.number, None);
}

/// Makes the session of a restore ready to open, expired or complete, as its state says.
fn set_session(registry: &mut SessionRegistry, record: &RestoreRecord) {
    let is_complete = !record.is_unfinished();
    let input = Some(InputProgress { digest: RESTORE_FIRST_DIGEST, is_complete });
    let closed = ClosedSession { progress: Sequence(is_complete.into()), input };
    let closed = (record.state != RestoreState::Stranded).then_some(closed);
    let name = RestoreRecord::session_name(record.id).into_bytes();
    forget_session(registry, record);
    registry.restore_name(&SavedName { name, session: SessionId::NONE, closed });
}

fn forget_session(registry: &mut SessionRegistry, record: &RestoreRecord) {
    let name = RestoreRecord::session_name(record.id);
    if let Registered::NameVersion(version) = registry.forget(name.as_bytes(), NameVersion(0)) {
        registry.forget(name.as_bytes(), version);
    }
}

fn no_room() -> CallError {
    refused("there is no room for more records of restores; remove old ones with `dkc restore --list` and --forget")
}

fn refused(text: &str) -> CallError {
    CallError::Refused(ErrorCode::Refused, text.to_owned())
}
