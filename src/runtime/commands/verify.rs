//! `dkc-server --verify`: reads everything that a start reads, with the same code, and changes nothing.
//!
//! ```text
//! lock ─► node file ─► each store: recovery, read-only ─► a simulated disk, until the store would serve
//!                                                      └─► the older checkpoints, which a start does not read
//! ```
//!
//! Two things that a start does are left out: what it accepts is not made durable again, and files that are no longer
//! needed are not removed. The disk is simulated so that the last entries, which wait for the next leader's first
//! entry, are applied here, too. Otherwise an entry that cannot be applied would be noticed only when a server serves.
//!
//! The lock is held meanwhile, so no server can start. The process id is not written into the lock file, because that
//! would be a change. Stores are checked one after another. Their counters take as much memory as while the node
//! serves.

use std::io::{self, Write};
use std::sync::Arc;

use crate::cluster::FoundingMap;
use crate::counters::HashSecret;
use crate::runtime::config::{Config, logs};
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::Node;
use crate::runtime::data_dir::{nodes_file, permissions};
use crate::runtime::disk::advice::refusal;
use crate::runtime::disk::read_only::ReadOnlyStore;
use crate::runtime::disk::recovery_progress::RecoveryProgress;
use crate::runtime::os::clock::Clock;
use crate::runtime::os::memory;
use crate::runtime::server::serve_error::ServeError;
use crate::store::checkpoint::check::{CheckpointChecker, ReferencedCheckpoint, referenced_checkpoints};
use crate::store::checkpoint::loader::LoadError;
use crate::store::checkpoint::{FileAction, FileDone};
use crate::store::input::Input;
use crate::store::{RecoveryReport, Store, StoreConfig};
use crate::types::ids::{Micros, ShardId, StoreId};
use crate::types::status::StoreStatus;
use crate::wal::recovery::RecoveryCase;
use crate::wal::{CheckpointFile, DiskAction, DiskDone};

/// `dkc-server --verify` runs a store on a simulated disk until it is open. It gives up after this many loop
/// iterations; a few are enough.
const VERIFY_TURNS_MAX: usize = 10_000;

/// Checks a data directory, and prints a line for each store and each shard.
///
/// # Errors
/// If something is damaged, which was printed with its place. Also if the directory is in use, may not be read, or is
/// no data directory.
pub fn run(config: &Config) -> Result<(), ServeError> {
    let _logs = logs::start(config.log_format, &config.log_level);
    config.log_warnings();
    let _lock = DirectoryLock::acquire_read_only(&config.data_dir)?;
    permissions::check_readable(&config.data_dir)?;
    let node = Node::open(&config.data_dir, config.shape)?;
    let stores = usize::from(node.shape.stores);
    let map = node.cluster_map();
    let mut damaged = 0;
    for number in 0..node.shape.stores {
        let mut text = String::new();
        let whole = match check(config, &node, &map, StoreId(number), &mut text) {
            Ok(whole) => whole,
            Err(error) => {
                text.push_str(&format!("store {number}: DAMAGED: {error}\n"));
                false
            }
        };
        damaged += usize::from(!whole);
        // If nobody reads the output, the exit code still tells the result.
        let _ = io::stdout().lock().write_all(text.as_bytes());
    }
    if damaged > 0 { Err(ServeError::Damaged { damaged, stores }) } else { Ok(()) }
}

/// Checks a store. Returns whether nothing is damaged. The error is the one that a start would fail with.
fn check(config: &Config, node: &Node, map: &Arc<FoundingMap>, id: StoreId, text: &mut String) -> Result<bool, String> {
    let mut directory = ReadOnlyStore::default();
    directory.open(&config.data_dir, id).map_err(|error| error.to_string())?;
    if !directory.has_log() {
        // If the node had ever served, opening the node file would have reported the missing log.
        text.push_str(&format!("store {id}: never opened\n"));
        return Ok(true);
    }

    let random = || getrandom::u64().map_err(|error| format!("no random numbers: {error}"));
    let store_config = node.store_config(config, map, id, HashSecret([random()?, random()?]));
    let pool = memory::pool(config.huge_pages);
    let clock = Clock::start();
    let mut progress = RecoveryProgress::new(id, clock);
    let mut on_progress = |at| progress.update(at);
    let started = clock.now();
    let opened =
        Store::open(store_config.clone(), pool.clone(), &mut directory, node.opened, started, &mut on_progress);
    let (mut store, found) = opened.map_err(|error| {
        let nodes = Arc::new(nodes_file::read(&config.data_dir).unwrap_or_default());
        refusal(&error, &config.data_dir, &StoreConfig { cluster_state: nodes, ..store_config.clone() })
    })?;

    run_until_ready(&mut store, clock.now())?;
    let status = store.status();
    drop(store);

    // Recovery has read only the checkpoints that it needed, so the others are checked now.
    let mut rejected: Vec<_> = found.shards.iter().flat_map(|shard| shard.rejected.clone()).collect();
    let identity = store_config.identity();
    rejected.extend(check_unread(&CheckpointChecker { store: identity, map, pool: &pool }, &mut directory, &found));

    describe(map, &found, &status, text);
    for (_, error) in &rejected {
        text.push_str(&format!(
            "store {id}: DAMAGED: {error}; start the server: it does without this checkpoint, and replaces it\n"
        ));
    }
    Ok(rejected.is_empty())
}

/// Checks the checkpoints that recovery did not read, because it could use a newer one. Returns those that are
/// unusable, and why.
fn check_unread(
    checker: &CheckpointChecker<'_>,
    directory: &mut ReadOnlyStore,
    found: &RecoveryReport,
) -> Vec<(CheckpointFile, LoadError)> {
    let is_read = |checkpoint: &ReferencedCheckpoint| {
        found.shards.iter().any(|restored| {
            restored.shard == checkpoint.file.shard
                && (restored.checkpoint == Some(checkpoint.reference)
                    || restored.rejected.iter().any(|(file, _)| *file == checkpoint.file))
        })
    };
    let referenced = referenced_checkpoints(&found.log.base, &found.log.groups);
    let unread = referenced.iter().filter(|checkpoint| !is_read(checkpoint));
    unread.filter_map(|one| Some((one.file, checker.check(directory, one).err()?))).collect()
}

/// Lets a store run until it would serve, with a disk that reports success and does nothing.
fn run_until_ready(store: &mut Store, now: Micros) -> Result<(), String> {
    for _ in 0..VERIFY_TURNS_MAX {
        let output = store.take_output();
        if let Some(why) = output.poisoned {
            return Err(why);
        }
        if output.disk.is_empty() && output.checkpoint.is_empty() {
            return if store.is_ready() { Ok(()) } else { Err("it would open, but never become ready".to_string()) };
        }
        for op in output.disk {
            let buffer = match op.action {
                DiskAction::Write { buffer, .. } => Some(buffer),
                _ => None,
            };
            store.step(now, Input::Disk(DiskDone { id: op.id, result: Ok(()), buffer }));
        }
        for op in output.checkpoint {
            let buffer = match op.action {
                FileAction::Write { buffer, .. } | FileAction::Read { buffer, .. } => Some(buffer),
                _ => None,
            };
            store.step(now, Input::Checkpoint(FileDone { id: op.id, result: Ok(()), buffer }));
        }
    }
    Err(format!("it would not become ready within {VERIFY_TURNS_MAX} loop iterations"))
}

/// Appends the report of one store to `text`: its log, and what each shard was recovered from.
fn describe(map: &FoundingMap, found: &RecoveryReport, status: &StoreStatus, text: &mut String) {
    let store = status.store;
    let log = &found.log;
    let end = match log.case {
        RecoveryCase::NeverOpened => "never written".to_string(),
        RecoveryCase::TornTail => format!(
            "ends at byte {} of segment {:x}, after an incomplete last write that was never acknowledged",
            log.end.offset, log.end.epoch.0
        ),
        _ => format!("ends cleanly at byte {} of segment {:x}", log.end.offset, log.end.epoch.0),
    };
    let segments = match &log.segments[..] {
        [] => "no segment".to_string(),
        [one] => format!("segment {:x}", one.epoch.0),
        [first, .., last] => format!("segments {:x} to {:x}", first.epoch.0, last.epoch.0),
    };
    let records = log.records;
    let lsn = log.lsn;
    text.push_str(&format!("store {store}: log of {segments}, {records} records, up to lsn {lsn}: {end}\n"));
    text.extend(log.junk_notes().map(|note| format!("store {store}: {note}\n")));

    for restored in &found.shards {
        let shard = restored.shard;
        let group = log.groups.get(&shard).copied().unwrap_or_default();
        let base = log.base_of(shard, group.replica).last_index;
        let last = group.last_index;
        // The log of a child continues that of its parent.
        let origin = map.parent_of(shard).and_then(|parent| Some((parent, log.groups.get(&parent)?.split_entry()?)));
        let origin = origin.filter(|(_, entry)| entry.index <= last);
        let base = origin.map_or(base, |(_, entry)| base.max(entry.index));

        let from = match (restored.checkpoint, origin) {
            (Some(one), _) => format!("checkpoint {} of entries {} to {}", one.number, one.from.index, one.to.index),
            (None, Some((parent, _))) => format!("its half of shard {parent}"),
            (None, None) => "no checkpoint".to_string(),
        };
        let entries =
            if last > base { format!("entries {} to {last} in the log", base.next()) } else { "no entries".into() };
        let counters = match status.shards.iter().find(|one| one.shard == shard) {
            Some(status) if shard != ShardId::META => format!("; {} counters", status.keys),
            _ if group.is_split => "; was split".to_string(),
            _ => String::new(),
        };
        text.push_str(&format!("store {store}, shard {shard}: {from}; {entries}{counters}\n"));
    }
}
