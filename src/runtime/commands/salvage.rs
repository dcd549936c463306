//! `dkc-server salvage`: writes all that is left in a stopped node into a backup file. [`crate::store::salvage`]
//! decides what that is; this module opens the files, and prints the report.
//!
//! It holds the lock of the data directory, so no server starts meanwhile, and it changes nothing there. Stores are
//! read one after another, so it needs the memory of the largest one. The report goes to standard error, because the
//! file may go to standard output.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::backup::{Freshness, Header, Totals};
use crate::counters::HashSecret;
use crate::output_file::{Existing, OutputFile, folder, is_standard_output};
use crate::runtime::config::commands::Salvage as SalvageArgs;
use crate::runtime::data_dir::lock::DirectoryLock;
use crate::runtime::data_dir::node::Node;
use crate::runtime::data_dir::rebuild_file::REPLACED;
use crate::runtime::data_dir::{nodes_file, permissions};
use crate::runtime::disk::read_only::ReadOnlyStore;
use crate::runtime::os::memory;
use crate::runtime::server::serve_error::ServeError;
use crate::store::checkpoint::StoreDir;
use crate::store::salvage::{Salvage, SalvageConfig, SalvagedReplica, SalvagedStore};
use crate::types::ids::{ShardId, StoreId};
use crate::types::plural::counted;
use crate::wal::{WalConfig, WalIdentity};

const DIVERGED: &str = "which a replica check has found to be WRONG; a restore prefers any other file";

/// Why salvage has written no file.
#[derive(Debug, Error)]
enum SalvageError {
    #[error("cannot write {0}: {1}")]
    Output(String, io::Error),
    #[error("{} exists, and is never overwritten; choose another name", .0.display())]
    Exists(PathBuf),
    #[error("{} is inside the data directory, which must stay as it is; choose another place", .0.display())]
    InsideDataDirectory(PathBuf),
    #[error("a backup file is binary, and standard output is a terminal; name a file, or use a pipe")]
    Terminal,
    #[error("no replica of any shard is left in {}; use the other nodes, or the last backup", .0.display())]
    NothingLeft(PathBuf),
}

impl From<SalvageError> for ServeError {
    fn from(error: SalvageError) -> ServeError {
        ServeError::Salvage(error.to_string())
    }
}

/// Writes the file, and prints what it has and what may be missing.
///
/// # Errors
/// If the directory is in use or has no readable node file, a permission is denied, nothing is left in it, or the
/// output fails. Damage is not an error.
pub fn run(args: &SalvageArgs) -> Result<(), ServeError> {
    let _lock = DirectoryLock::acquire_read_only(&args.data_dir)?;
    let nodes = read_nodes(&args.data_dir)?;
    let mut output = create_output(&args.file, &args.data_dir)?;
    let failed = |error| output_error(&args.file, error);
    let secret = HashSecret([getrandom::u64()?, getrandom::u64()?]);
    let (replicas, totals) = write(&mut output, &nodes, secret).map_err(failed)?;
    if replicas.is_empty() {
        return Err(SalvageError::NothingLeft(args.data_dir.clone()).into());
    }
    output.finish().map_err(failed)?;
    say(&summary(&nodes[0].1, &replicas, totals, &args.file));
    Ok(())
}

/// The node of a data directory, and the node that a rebuild has replaced there, each with its directory.
fn read_nodes(data_dir: &Path) -> Result<Vec<(PathBuf, Node)>, ServeError> {
    let replaced = data_dir.join(REPLACED);
    let directories = [data_dir.to_path_buf()].into_iter().chain(replaced.is_dir().then_some(replaced));
    let mut nodes: Vec<(PathBuf, Node)> = Vec::new();
    let mut errors = Vec::new();
    for directory in directories {
        permissions::check_readable(&directory)?;
        match Node::read_identity(&directory) {
            Ok(node) if nodes.first().is_some_and(|(_, first)| first.cluster != node.cluster) => {
                say(&format!("{} is left out: it belongs to another cluster\n", directory.display()));
            }
            Ok(node) => nodes.push((directory, node)),
            Err(error) => errors.push((directory, error)),
        }
    }
    if nodes.is_empty() {
        return Err(errors.swap_remove(0).1.into());
    }
    errors.iter().for_each(|(directory, error)| say(&format!("{} is left out: {error}\n", directory.display())));
    Ok(nodes)
}

/// Writes what is left in all stores of `nodes` to `output`, and prints the findings of each store. Returns the
/// replicas that were found, and the totals of the file.
fn write(
    output: &mut OutputFile,
    nodes: &[(PathBuf, Node)],
    secret: HashSecret,
) -> io::Result<(Vec<SalvagedReplica>, Totals)> {
    let (_, first) = &nodes[0];
    let header = Header { cluster: first.cluster, routing_seed: first.routing_seed, salvaged: Some(first.node) };
    let mut salvage = Salvage::new(BufWriter::new(output), &header)?;
    let mut replicas = Vec::new();

    // Each store reuses the memory of the one before.
    let pool = memory::pool(false);
    for (directory, node) in nodes {
        say(&format!("reading {}\n", directory.display()));
        match nodes_file::read(directory) {
            Ok(state) => salvage.add_cluster_state(state),
            Err(why) => say(&format!("{why}; continuing without it\n")),
        }

        let founding_map = node.cluster_map();
        for store in (0..node.shape.stores).map(StoreId) {
            let mut files = ReadOnlyStore::default();
            if let Err(error) = files.open(directory, store).and_then(|()| files.log().list()) {
                say(&format!("store {store}: {error}\n"));
            }
            let config = SalvageConfig {
                store: WalIdentity { cluster: node.cluster, node: node.node, store },
                wal: WalConfig::with_segments_of(node.shape.segment_bytes),
                opened_before: node.opened,
                founding_map: &founding_map,
                secret,
                pool: &pool,
            };
            let found = salvage.add_store(&config, &mut files)?;
            say(&describe_store(store, &found));
            replicas.extend(found.replicas);
        }
    }

    salvage.ids_left_out().lines().for_each(|line| say(&format!("{line}\n")));
    Ok((replicas, salvage.finish()?))
}

/// If nobody reads the report, the file still has it.
fn say(text: &str) {
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

/// The report of one store: first the damage to its files, then what was found of each replica.
fn describe_store(store: StoreId, found: &SalvagedStore) -> String {
    let log = &found.log;
    let notes = [
        (log.unreadable_bytes > 0, format!("{} bytes of the log cannot be read", log.unreadable_bytes)),
        (log.is_start_damaged, "the start of the log is damaged or missing".to_owned()),
        (log.gaps > 0, format!("{} bytes are missing in the log, in {}", log.gap_bytes, counted(log.gaps, "gap"))),
        (log.lost_headers > 0, format!("the log lacks {}", counted(log.lost_headers, "segment header"))),
        (log.is_end_damaged, "the end of the log is damaged or missing".to_owned()),
    ];
    let notes = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note));
    let notes = notes.chain(found.rejected.iter().map(|error| format!("cannot use {error}")));
    let mut text: String = notes.map(|note| format!("store {store}: {note}\n")).collect();

    for SalvagedReplica { shard, freshness, has_diverged, keys, pieces, .. } in &found.replicas {
        let content = if *shard == ShardId::META { "session names".to_owned() } else { counted(*keys, "key") };
        let is_damaged = pieces.iter().any(|piece| piece.is_damaged);
        let complete_before = if is_damaged { None } else { freshness.complete_before };
        let freshness = Freshness { complete_before, ..*freshness };
        let state = if *has_diverged { DIVERGED.to_owned() } else { describe_freshness(&freshness) };
        text += &format!("store {store}, shard {shard}: {content}, {state}\n");
        for piece in pieces.iter().filter(|piece| piece.is_damaged) {
            let hashes = format!("hashes {:016x} to {:016x}", piece.first.0, piece.last.0);
            text += &format!("store {store}, shard {shard}: part of the checkpoint LOST, within {hashes}\n");
        }
    }
    text
}

fn describe_freshness(freshness: &Freshness) -> String {
    let mut text = format!("up to entry {} of term {}", freshness.last.index, freshness.last.term);
    let lost = counted(freshness.entries_lost, "entry");
    match (freshness.entries_lost, freshness.may_lack_more) {
        (0, false) => {}
        (0, true) => text += "; entries MAY BE LOST",
        (_, false) => text += &format!("; {lost} LOST"),
        (_, true) => text += &format!("; at least {lost} LOST"),
    }
    let seconds = freshness.complete_before.and_then(|time| i64::try_from(time.0).ok());
    if let Some(time) = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok()) {
        text += &format!("; has all that was acknowledged before {time}");
    }
    text
}

fn summary(node: &Node, replicas: &[SalvagedReplica], totals: Totals, file: &Path) -> String {
    let mut shards: Vec<ShardId> =
        replicas.iter().map(|one| one.shard).filter(|shard| *shard != ShardId::META).collect();
    shards.sort_unstable();
    shards.dedup();

    // Each split that the replicas show has added a shard.
    let map = node.cluster_map();
    let splits: BTreeSet<ShardId> = shards.iter().flat_map(|shard| map.ancestors_of(*shard)).collect();
    let keys = counted(totals.keys, "key");
    let found = shards.len();
    let all = map.shards.len() + splits.len();

    let mut text = format!("salvaged {keys} from {found} of {all} shards\n");
    if totals.ids > 0 {
        text += &format!("salvaged {}\n", counted(totals.ids, "event id"));
    }
    text += &describe_losses(replicas, totals.ids > 0);
    text += "Requests that never got a reply may be included.\n";

    let file = if is_standard_output(file) || !file.is_file() { Path::new("FILE") } else { file }.display();
    if node.member().is_some() {
        text += &format!(
            "Other nodes may have newer entries, so salvage each node that is left. Then make a new cluster, keep the \
             old nodes off, and run `dkc restore {file} OTHER_FILES`.\n"
        );
    } else {
        text += &format!("Start a server with an empty data directory, and run `dkc restore {file}`.\n");
    }
    text
}

fn describe_losses(replicas: &[SalvagedReplica], has_ids: bool) -> String {
    let mut text = String::new();
    let has_lost = replicas.iter().any(|one| one.freshness.entries_lost > 0);
    let may_lack_more = replicas.iter().any(|one| one.freshness.may_lack_more);
    if may_lack_more {
        text += "Where no intact entry follows the damage, the number of lost entries is unknown.\n";
    }
    let is_damaged = replicas.iter().flat_map(|one| &one.pieces).any(|piece| piece.is_damaged);
    text += if is_damaged {
        "Keys of a damaged checkpoint may be missing or too low. Give `dkc restore` the last backup, too.\n"
    } else if has_lost || may_lack_more {
        "An entry is a batch of requests: increments, but perhaps also a delete or a clear.\n"
    } else {
        "These replicas have lost no entry to damage.\n"
    };
    if has_ids && (is_damaged || has_lost || may_lack_more) {
        text += "The damage may have taken event ids without their counts. Duplicates of these events would be applied \
                 again.\n";
        // The log has no verdicts. Without its id, an event that was counted would count twice.
        text += "The damage may have taken refusals, too. An event that was refused may now be stored as counted.\n";
    }
    text
}

fn create_output(path: &Path, data_dir: &Path) -> Result<OutputFile, SalvageError> {
    let failed = |error| output_error(path, error);
    let resolved = |path: &Path| path.canonicalize().map_err(failed);
    if !is_standard_output(path) && resolved(folder(path))?.starts_with(resolved(data_dir)?) {
        return Err(SalvageError::InsideDataDirectory(path.into()));
    }
    let output = OutputFile::create(path, Existing::Refuse).map_err(failed)?;
    if output.is_terminal() { Err(SalvageError::Terminal) } else { Ok(output) }
}

fn output_error(path: &Path, error: io::Error) -> SalvageError {
    match error.kind() {
        ErrorKind::AlreadyExists => SalvageError::Exists(path.into()),
        _ if is_standard_output(path) => SalvageError::Output("to standard output".to_owned(), error),
        _ => SalvageError::Output(path.display().to_string(), error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_puts_the_verdicts_of_events_in_doubt() {
        for (entries_lost, may_lack_more, has_ids, warns) in
            [(0, false, true, false), (1, true, false, false), (1, false, true, true), (0, true, true, true)]
        {
            let freshness = Freshness { entries_lost, may_lack_more, ..Freshness::default() };
            let replica = SalvagedReplica {
                shard: ShardId(1),
                freshness,
                checkpoint: None,
                has_diverged: false,
                keys: 1,
                pieces: Vec::new(),
            };
            assert_eq!(describe_losses(&[replica], has_ids).contains("stored as counted"), warns, "{freshness:?}");
        }
    }
}
