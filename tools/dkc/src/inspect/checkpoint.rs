//! Prints the content of checkpoints, and whether the log refers to them.

use super::folder::{self, CHECKPOINTS, LOG, ReadOnlyDir};
use crate::args::{Format, InspectCheckpointArgs, UsageError};
use crate::output::csv_field;
use crate::output::keys::escape;
use dkc::archive::CheckpointHeader;
use dkc::cluster::FoundingMap;
use dkc::counters::Pool;
use dkc::raft::configuration::Configuration;
use dkc::store::checkpoint::CheckpointDir;
use dkc::store::checkpoint::check::{CheckpointChecker, ReferencedCheckpoint, referenced_checkpoints};
use dkc::store::checkpoint::envelope::CHECKPOINT_FORMAT;
use dkc::store::checkpoint::inspection::{Contents, Manifest};
use dkc::store::command::{self, Command};
use dkc::types::ids::{Index, ShardId};
use dkc::wal::inspection::read_headers;
use dkc::wal::{CheckpointFile, CheckpointRef, LogSummary, Record, RecoveryError};
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Prints the checkpoints in the given path. Returns whether nothing is damaged.
pub(crate) fn print(out: &mut dyn Write, format: Format, args: &InspectCheckpointArgs) -> anyhow::Result<bool> {
    let path = &args.path;
    let (folders, only) = if path.is_dir() {
        (folder::directories(path, CHECKPOINTS, "checkpoint")?, None)
    } else {
        let (parent, name) = folder::split_path(path)?;
        let Some(file) = CheckpointFile::parse(&name) else {
            let text = format!("{}: a checkpoint has a name like 00000001-000000000000002a.checkpoint", path.display());
            return Err(UsageError(text).into());
        };
        std::fs::metadata(path).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
        (vec![parent], Some(file))
    };
    let mut whole = true;
    for path in folders {
        let context = StoreContext::read(&path);
        let map = if args.verify { context.map() } else { None };
        whole &= print_folder(out, format, args, &path, only, &context, map.as_ref())?;
    }
    Ok(whole)
}

/// The files near a directory of checkpoints: its store's log, and its data directory.
struct StoreContext {
    /// The data directory, if the checkpoints are in one.
    data: Option<PathBuf>,
    /// The checkpoints that the log refers to. `None` if there is no log.
    referenced: Option<Result<Vec<ReferencedCheckpoint>, RecoveryError>>,
}

impl StoreContext {
    fn read(path: &Path) -> StoreContext {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
        let store = path.parent().filter(|store| path.ends_with(CHECKPOINTS) && store.join(LOG).is_dir());
        let data = store.and_then(Path::parent).map(Path::to_path_buf);
        StoreContext { data, referenced: store.map(|store| checkpoints_in_log(&store.join(LOG))) }
    }

    /// The cluster map, from the node file. If that was not copied, from a checkpoint of the meta shard or from its
    /// log; only some nodes of a cluster have that shard.
    fn map(&self) -> Option<FoundingMap> {
        let data = self.data.as_ref()?;
        match dkc::node_file::read(data) {
            Ok(Some(node)) => return Some(FoundingMap::clone(&node.cluster_map())),
            Ok(None) => {}
            Err(error) => crate::warn(&error.to_string()),
        }
        let store = data.join("store-000");
        let mut folder = ReadOnlyDir::new(&store.join(CHECKPOINTS));
        let mut files = CheckpointDir::list(&mut folder).unwrap_or_default();
        files.retain(|file| file.shard == ShardId::META);
        let held = files.iter().rev().find_map(|file| {
            let bytes = folder.length(&file.name()).ok()?;
            FoundingMap::decode(&Manifest::read(&mut folder, *file, bytes).ok()?.head.map).ok()
        });
        held.or_else(|| map_of_log(&store.join(LOG)))
    }
}

/// The checkpoints that a log refers to.
fn checkpoints_in_log(path: &Path) -> Result<Vec<ReferencedCheckpoint>, RecoveryError> {
    let mut folder = ReadOnlyDir::new(path);
    let Some((identity, config)) = read_headers(&mut folder)?.owner else { return Ok(Vec::new()) };
    let survey = LogSummary::read(&mut folder, identity, config, true)?;
    Ok(referenced_checkpoints(&survey.base(), survey.end()))
}

fn map_of_log(path: &Path) -> Option<FoundingMap> {
    let mut folder = ReadOnlyDir::new(path);
    let (identity, config) = read_headers(&mut folder).ok()?.owner?;
    let mut map = None;
    let survey = LogSummary::read(&mut folder, identity, config, true).ok()?;
    let read = survey.replay_read_only(&mut folder, &mut |_, record| {
        if let Record::Entry { shard: ShardId::META, payload, .. } = record
            && let Ok(Command::Map(encoded)) = command::decode(&payload)
        {
            map = FoundingMap::decode(encoded).ok();
        }
        Ok(())
    });
    // The first map in the log is enough, so damage after it does not matter here.
    drop(read);
    map
}

/// Whether a log refers to a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Referenced(ReferencedCheckpoint),
    Unnamed,
    /// There is no readable log.
    Unknown,
}

impl Standing {
    fn of(file: CheckpointFile, context: &StoreContext) -> Standing {
        let Some(Ok(referenced)) = &context.referenced else { return Standing::Unknown };
        let found = referenced.iter().find(|checkpoint| checkpoint.file == file);
        found.map_or(Standing::Unnamed, |checkpoint| Standing::Referenced(*checkpoint))
    }

    fn word(self) -> &'static str {
        match self {
            Standing::Referenced(ReferencedCheckpoint { is_newest: true, .. }) => "newest",
            Standing::Referenced(_) => "older",
            Standing::Unnamed => "unnamed",
            Standing::Unknown => "unknown",
        }
    }

    fn sentence(self) -> &'static str {
        match self {
            Standing::Referenced(ReferencedCheckpoint { is_newest: true, .. }) => "the newest that the log refers to",
            Standing::Referenced(_) => "the older one that the log refers to",
            Standing::Unnamed => "unused: the log does not refer to it, and the next start removes it",
            Standing::Unknown => "without a log that tells whether it is in use",
        }
    }
}

/// A checkpoint's file, and what was found in it.
struct InspectedCheckpoint {
    file: CheckpointFile,
    standing: Standing,
    /// Length of the file.
    bytes: u64,
    manifest: Option<Manifest>,
    /// The number of counters in the restored state.
    verified: Option<u64>,
    damage: Option<String>,
}

/// Prints the checkpoint files of a folder, or `only` one of them. Returns whether no damage was found.
fn print_folder(
    out: &mut dyn Write,
    format: Format,
    args: &InspectCheckpointArgs,
    path: &Path,
    only: Option<CheckpointFile>,
    context: &StoreContext,
    map: Option<&FoundingMap>,
) -> anyhow::Result<bool> {
    let mut folder = ReadOnlyDir::new(path);
    let mut files = match only {
        Some(file) => vec![file],
        None => CheckpointDir::list(&mut folder).map_err(|error| anyhow::anyhow!("{error}"))?,
    };
    files.retain(|file| !file.is_purge_marker());
    if only.is_none()
        && let Some(Ok(referenced)) = &context.referenced
    {
        // A missing checkpoint is also damage if the log refers to it.
        files.extend(referenced.iter().map(|checkpoint| checkpoint.file));
        files.sort_unstable();
        files.dedup();
    }

    if format == Format::Text {
        writeln!(out, "{}", escape(path.as_os_str().as_encoded_bytes()))?;
    }
    let mut whole = true;
    if let Some(Err(error)) = &context.referenced {
        whole = false;
        crate::warn(&format!("cannot tell which checkpoints are in use: {error}"));
    }

    for file in files {
        let found = inspect_file(&mut folder, file, Standing::of(file, context), args, map);
        // The rest of an unfinished checkpoint is not damage.
        whole &= found.damage.is_none() || found.standing == Standing::Unnamed;
        match format {
            Format::Text => write_text(out, &found)?,
            Format::Json => writeln!(out, "{}", json_of(&found))?,
            Format::Csv => write_csv(out, &found)?,
        }
    }
    Ok(whole)
}

/// Reads the manifest of a file, and compares it with what the log refers to. With --verify, it also checks the
/// content. Damage is a part of the result.
fn inspect_file(
    folder: &mut ReadOnlyDir,
    file: CheckpointFile,
    standing: Standing,
    args: &InspectCheckpointArgs,
    map: Option<&FoundingMap>,
) -> InspectedCheckpoint {
    let mut found = InspectedCheckpoint { file, standing, bytes: 0, manifest: None, verified: None, damage: None };
    match folder.length(&file.name()) {
        Ok(bytes) => found.bytes = bytes,
        Err(error) => {
            found.damage = Some(format!("checkpoint {}: {error}", file.name()));
            return found;
        }
    }
    let manifest = match Manifest::read(folder, file, found.bytes) {
        Ok(manifest) => manifest,
        Err(error) => {
            found.damage = Some(error.to_string());
            return found;
        }
    };

    // Without a log, the file itself says what to expect.
    let expected = match standing {
        Standing::Referenced(checkpoint) => checkpoint,
        Standing::Unnamed | Standing::Unknown => {
            ReferencedCheckpoint { file, reference: manifest.reference, is_newest: false, log_begins_after: Index(0) }
        }
    };

    if expected.reference != manifest.reference {
        found.damage =
            Some(format!("checkpoint {}: it is complete, but not the checkpoint that the log refers to", file.name()));
    } else if args.verify {
        match verify(folder, &manifest, &expected, map) {
            Ok(()) => found.verified = Some(manifest.contents.counters),
            Err(damage) => found.damage = Some(damage),
        }
    }
    found.manifest = Some(manifest);
    found
}

/// Restores the state from a checkpoint, as a restart would.
fn verify(
    folder: &mut ReadOnlyDir,
    manifest: &Manifest,
    expected: &ReferencedCheckpoint,
    map: Option<&FoundingMap>,
) -> Result<(), String> {
    let held = FoundingMap::decode(&manifest.head.map).ok();
    let Some(map) = held.as_ref().or(map) else {
        return Err(format!(
            "checkpoint {}: the range of its keys is unknown; verify it in its data directory, where node.toml has the \
             cluster map",
            expected.file.name()
        ));
    };
    let checker = CheckpointChecker { store: manifest.preamble.store, map, pool: &Pool::borrowed() };
    checker.check(folder, expected).map(drop).map_err(|error| error.to_string())
}

fn write_text(out: &mut dyn Write, found: &InspectedCheckpoint) -> io::Result<()> {
    let CheckpointFile { shard, number } = found.file;
    writeln!(out, "  {}: shard {shard}, number {number}, {}", found.file.name(), found.standing.sentence())?;
    if let Some(manifest) = &found.manifest {
        write_manifest(out, manifest, found.bytes)?;
    }
    if let Some(counters) = found.verified {
        writeln!(out, "    verified: a restart can use it, with {} counters", HumanCount(counters))?;
    }
    match &found.damage {
        Some(damage) if found.standing == Standing::Unnamed => writeln!(out, "    incomplete: {damage}"),
        Some(damage) => writeln!(
            out,
            "    DAMAGED: {damage}. A restart uses the other checkpoint, if the log refers to one and it is intact; do \
             not edit the file"
        ),
        None => Ok(()),
    }
}

/// Prints a manifest as text. That of the meta shard has sessions and names, and the others have counters.
fn write_manifest(out: &mut dyn Write, manifest: &Manifest, file_bytes: u64) -> io::Result<()> {
    let Manifest { preamble, head, contents, reference, .. } = manifest;
    let CheckpointRef { from, to, bytes, digest, .. } = reference;
    writeln!(
        out,
        "    format {CHECKPOINT_FORMAT}, cluster {:032x}, node {}, store {}",
        preamble.store.cluster.0, preamble.store.node, preamble.store.store
    )?;
    writeln!(
        out,
        "    begins at A, index {} in term {}, and ends at B, index {} in term {}",
        from.index, from.term, to.index, to.term
    )?;

    if preamble.file.shard == ShardId::META {
        let open_sessions = contents.open_sessions;
        let names = contents.names;
        writeln!(
            out,
            "    {open_sessions} open sessions, the last is {}, expired up to {}; {names} names; a cluster map of {} \
             bytes",
            head.last_session,
            head.mark,
            head.map.len()
        )?;
    } else {
        writeln!(out, "    hashes {:016x} to {:016x}, epoch {}", head.range[0], head.range[1], head.epoch)?;
        let applied =
            contents.applied.map_or(String::new(), |(first, last)| format!(", as of entries {first} to {last}"));
        writeln!(out, "    {} counters on {} pages{applied}", HumanCount(contents.counters), contents.pages)?;
        if contents.event_ids > 0 {
            writeln!(out, "    {} event ids", HumanCount(contents.event_ids))?;
        }
        if contents.deadlines > 0 {
            writeln!(out, "    {} counters have a deadline", HumanCount(contents.deadlines))?;
        }
        writeln!(
            out,
            "    sessions: {} with {} outcomes at A, {} at B; expired up to {}",
            contents.sessions, contents.outcomes, contents.sessions_at_end, head.mark
        )?;
    }

    let unpacked = HumanBytes(contents.archive_bytes);
    let digest = format!("{digest:016x}");
    writeln!(out, "    {bytes} bytes of a file of {file_bytes}, {unpacked} decompressed, digest {digest}")
}

fn write_csv(out: &mut dyn Write, found: &InspectedCheckpoint) -> io::Result<()> {
    let CheckpointFile { shard, number } = found.file;
    let name = found.file.name();
    let columns = found.manifest.as_ref().map_or(",,,,,,".to_owned(), |manifest| {
        let CheckpointRef { from, to, bytes, .. } = manifest.reference;
        let contents = manifest.contents;
        let Contents { pages, counters, .. } = contents;
        format!("{},{},{},{},{pages},{counters},{bytes}", from.index, from.term, to.index, to.term)
    });
    let damage = found.damage.as_deref().unwrap_or_default();
    writeln!(out, "{name},{shard},{number},{},{columns},{}", found.standing.word(), csv_field(damage))
}

/// A log's reference to a checkpoint.
pub(super) fn json_of_reference(reference: &CheckpointRef) -> Value {
    let CheckpointRef { number, from, to, bytes, digest } = reference;
    json!({
        "number": number.0,
        "from_index": from.index.0,
        "from_term": from.term.0,
        "to_index": to.index.0,
        "to_term": to.term.0,
        "bytes": bytes,
        "digest": format!("{digest:016x}"),
    })
}

/// The ids of the voting replicas, from a checkpoint's head.
fn voters_of(head: &CheckpointHeader) -> Vec<u64> {
    match Configuration::decode(&head.configuration) {
        Some(Ok(configuration)) => configuration.incoming().map(|voter| voter.0).collect(),
        _ => Vec::new(),
    }
}

/// The JSON object for one checkpoint file. Its `manifest` is null if that could not be read.
fn json_of(found: &InspectedCheckpoint) -> Value {
    let manifest = found.manifest.as_ref().map(|manifest| {
        let Manifest { preamble, head, contents, foot, reference } = manifest;
        json!({
            "format": CHECKPOINT_FORMAT,
            "cluster": format!("{:032x}", preamble.store.cluster.0),
            "node": preamble.store.node.0,
            "store": preamble.store.store.0,
            "reference": json_of_reference(reference),
            "range_start": head.range[0],
            "range_end": head.range[1],
            "epoch": head.epoch,
            "configured_at": head.configured_at,
            "voters": voters_of(head),
            "mark": head.mark,
            "mark_at_end": foot.mark,
            "pages": contents.pages,
            "counters": contents.counters,
            "page_images": contents.images,
            "deadlines": contents.deadlines,
            "event_ids": contents.event_ids,
            "sessions": contents.sessions,
            "sessions_at_end": contents.sessions_at_end,
            "outcomes": contents.outcomes,
            "open_sessions": contents.open_sessions,
            "names": contents.names,
            "archive_bytes": contents.archive_bytes,
        })
    });

    json!({
        "file": found.file.name(),
        "shard": found.file.shard.0,
        "number": found.file.number.0,
        "standing": found.standing.word(),
        "file_bytes": found.bytes,
        "manifest": manifest,
        "verified": found.verified.is_some(),
        "damage": found.damage,
    })
}
