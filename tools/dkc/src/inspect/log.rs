//! Prints write-ahead logs: segments, records, and where and why each log ends.

use super::cases;
use super::folder::{self, ReadOnlyDir};
use crate::args::{Format, InspectWalArgs, UsageError};
use crate::output::keys::escape;
use crate::output::{add_bytes, csv_field};
use dkc::store::command::{self, Batch, CheckEntry, CheckedRange, Command, CommandError, CommandPart, MetaBatch};
use dkc::types::ids::{Index, SegmentEpoch, ShardId, StoreId, Term};
use dkc::types::namespace::TableKey;
use dkc::types::reservation::EventAction;
use dkc::types::update::Update;
use dkc::wal::inspection::{Beginning, LogView, SegmentView, beginning, read_headers, read_segment};
use dkc::wal::recovery::RecoveryCase;
use dkc::wal::segment::SegmentHeader;
use dkc::wal::{
    CheckpointPair, CheckpointRef, GroupState, LogSummary, Record, RecordPosition, Recovered, RecoveryError,
    WAL_FORMAT, parse_segment_file_name, segment_file_name,
};
use indicatif::HumanBytes;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;

/// Prints the logs in the given path. Returns whether nothing is damaged.
pub(crate) fn print(out: &mut dyn Write, format: Format, args: &InspectWalArgs) -> anyhow::Result<bool> {
    let path = &args.path;
    let mut printer = Printer { out, format, keys: args.keys, records: !args.verify, failed: None };
    if path.is_dir() {
        let mut whole = true;
        for folder in folder::directories(path, folder::LOG, "wal")? {
            whole &= print_log(&mut printer, &folder)?;
        }
        return Ok(whole);
    }
    let (parent, name) = folder::split_path(path)?;
    let Some(epoch) = parse_segment_file_name(&name) else {
        let text = format!("{}: a segment has a name like 0000000000000001.wal", path.display());
        return Err(UsageError(text).into());
    };
    let mut folder = ReadOnlyDir::new(&parent);
    let bytes = folder.length(&name).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
    let segment = SegmentView { epoch, bytes, beginning: beginning(&mut folder, epoch, bytes) };
    printer.log(path)?;
    printer.segment(&segment)?;
    let read = read_segment(&mut folder, &segment, &mut |position, record| printer.record(position, &record));
    printer.end(&read)
}

/// Prints the segments of the log at `path`, its records, and how it ends. Returns whether it is undamaged.
fn print_log(printer: &mut Printer<'_>, path: &Path) -> anyhow::Result<bool> {
    let mut folder = ReadOnlyDir::new(path);
    printer.log(path)?;
    let view: LogView = match read_headers(&mut folder) {
        Ok(view) => view,
        Err(error) => return printer.end(&Err(error)),
    };
    for segment in &view.segments {
        printer.segment(segment)?;
    }

    let Some((identity, config)) = view.owner else {
        // No header is readable. The error of the newest segment with an unreadable one describes the damage.
        let broken = view.segments.iter().rev().find_map(|segment| segment.beginning.as_ref().err());
        return match broken {
            Some(error) => printer.end(&Err(error.clone())),
            None if was_used(path) => printer.end(&Err(RecoveryError {
                case: RecoveryCase::LogMissing,
                file: "the log's directory".to_owned(),
                offset: 0,
                what: "the log is missing: no segment has any content, although node.toml says that it was used"
                    .to_owned(),
            })),
            None => printer.empty_log(),
        };
    };

    let read = match LogSummary::read(&mut folder, identity, config, true) {
        Ok(survey) => survey.replay_read_only(&mut folder, &mut |position, record| printer.record(position, &record)),
        Err(error) => {
            // The log as a whole is damaged, so print what each segment still contains. The error is printed at the
            // end.
            for segment in &view.segments {
                let _told =
                    read_segment(&mut folder, segment, &mut |position, record| printer.record(position, &record));
                printer.check()?;
            }
            Err(error)
        }
    };
    printer.end(&read)
}

/// Whether the node file says that the log of this directory was used. If there is none, that is unknown.
fn was_used(path: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    let node = path.ancestors().nth(2).map_or(Ok(None), dkc::node_file::read);
    node.unwrap_or_else(|error| {
        crate::warn(&error.to_string());
        None
    })
    .is_some_and(|node| node.opened)
}

/// Prints in one of the output formats.
struct Printer<'a> {
    out: &'a mut dyn Write,
    format: Format,
    /// Whether keys are printed.
    keys: bool,
    /// Whether records are printed.
    records: bool,
    /// The I/O error that stopped the printing while the log was being read.
    failed: Option<io::Error>,
}

impl Printer<'_> {
    fn log(&mut self, path: &Path) -> io::Result<()> {
        match self.format {
            Format::Text => writeln!(self.out, "{}", escape(path.as_os_str().as_encoded_bytes())),
            Format::Json => writeln!(self.out, "{}", json!({"type": "log", "path": path.to_string_lossy()})),
            Format::Csv => Ok(()),
        }
    }

    fn segment(&mut self, segment: &SegmentView) -> io::Result<()> {
        let name = segment_file_name(segment.epoch);
        match (self.format, &segment.beginning) {
            (Format::Csv, _) => Ok(()),
            (Format::Json, beginning) => {
                let header = match beginning {
                    Ok(Beginning::Header(store, header)) => json_of_header(*store, segment.epoch, header),
                    _ => Value::Null,
                };
                let line = json!({
                    "type": "segment",
                    "segment": name,
                    "bytes": segment.bytes,
                    "state": state_of(segment),
                    "header": header,
                    "damage": beginning.as_ref().err().map(ToString::to_string),
                });
                writeln!(self.out, "{line}")
            }
            (Format::Text, beginning) => {
                writeln!(self.out, "  segment {name}, {} bytes, {}", segment.bytes, state_of(segment))?;
                if let Ok(Beginning::Header(store, header)) = beginning {
                    write_header(self.out, *store, segment.epoch, header)?;
                }
                Ok(())
            }
        }
    }

    /// Prints a record. Fails if an entry cannot be decoded, because then it could not be applied either.
    fn record(&mut self, position: RecordPosition, record: &Record) -> Result<(), String> {
        let content = RecordContent::of(record).map_err(|error| error.to_string())?;
        if !self.records {
            return Ok(());
        }
        let written = match self.format {
            Format::Text => self.record_text(position, record, &content),
            Format::Json => self.record_json(position, record, &content),
            Format::Csv => self.record_csv(position, record, &content),
        };
        written.map_err(|error| {
            self.failed = Some(error);
            "printing stopped".to_owned()
        })
    }

    fn record_text(
        &mut self,
        position: RecordPosition,
        record: &Record,
        content: &RecordContent<'_>,
    ) -> io::Result<()> {
        let RecordColumns { kind, shard, term, index, commit, bytes } = RecordColumns::of(record);
        let segment = position.epoch.0;
        let offset = position.offset;
        let lsn = position.lsn;
        writeln!(
            self.out,
            "  record  lsn {lsn}, segment {segment:x} at {offset}: {kind}, shard {shard}, term {term}{}, commit \
             {commit}, {bytes} bytes{}{}",
            index.map_or(String::new(), |index| format!(", index {index}")),
            if content.what.is_empty() { "" } else { ": " },
            content.what
        )?;
        if self.keys {
            for (key, delta) in &content.increments {
                writeln!(self.out, "    {}\t{delta}", escape(key))?;
            }
            for (key, cases) in &content.operations {
                writeln!(self.out, "    {}\t{cases}", escape(key))?;
            }
        }
        Ok(())
    }

    /// Prints a record as one line of JSON. If keys are wanted, it also has the increments and operations.
    fn record_json(
        &mut self,
        position: RecordPosition,
        record: &Record,
        content: &RecordContent<'_>,
    ) -> io::Result<()> {
        let RecordColumns { kind, shard, term, index, commit, bytes } = RecordColumns::of(record);
        let mut line = json!({
            "type": "record",
            "lsn": position.lsn.0,
            "segment": segment_file_name(position.epoch),
            "offset": position.offset,
            "kind": kind,
            "shard": shard.0,
            "term": term.0,
            "index": index.map(|index| index.0),
            "commit": commit.0,
            "bytes": bytes,
            "what": content.what,
            "increments": content.count,
        });

        if let Record::Checkpoint { kept, .. } | Record::ReceivedCheckpoint { kept, .. } = record {
            line["checkpoints"] = json_of_kept(kept);
        }
        if self.keys {
            let increment = |(key, delta): &(&[u8], i64)| {
                let mut increment = json!({"delta": delta});
                add_bytes(&mut increment, "key", key);
                increment
            };
            line["keys"] = content.increments.iter().map(increment).collect();
            let operation = |(key, cases): &(&[u8], String)| {
                let mut operation = json!({"cases": cases});
                add_bytes(&mut operation, "key", key);
                operation
            };
            if !content.operations.is_empty() {
                line["operations"] = content.operations.iter().map(operation).collect();
            }
        }

        writeln!(self.out, "{line}")
    }

    fn record_csv(&mut self, position: RecordPosition, record: &Record, content: &RecordContent<'_>) -> io::Result<()> {
        let RecordColumns { kind, shard, term, index, commit, bytes } = RecordColumns::of(record);
        let segment = segment_file_name(position.epoch);
        let offset = position.offset;
        let lsn = position.lsn;
        let index = index.map(|index| index.to_string()).unwrap_or_default();
        let what = csv_field(&content.what);
        let count = content.count;
        let line = format!("{lsn},{segment},{offset},{kind},{shard},{term},{index},{commit},{bytes},{what},{count}");
        if !self.keys {
            return writeln!(self.out, "{line}");
        }
        if content.increments.is_empty() && content.operations.is_empty() {
            return writeln!(self.out, "{line},,");
        }
        // An operation has no delta.
        for (key, _) in &content.operations {
            writeln!(self.out, "{line},{},", csv_field(&escape(key)))?;
        }
        content
            .increments
            .iter()
            .try_for_each(|(key, delta)| writeln!(self.out, "{line},{},{delta}", csv_field(&escape(key))))
    }

    /// Returns the I/O error that stopped the printing, if there was one.
    fn check(&mut self) -> io::Result<()> {
        self.failed.take().map_or(Ok(()), Err)
    }

    /// Prints where the log ends and why. Returns whether it is undamaged.
    fn end(&mut self, read: &Result<Recovered, RecoveryError>) -> anyhow::Result<bool> {
        self.check()?;

        match (self.format, read) {
            (Format::Text, Ok(found)) => write_end(self.out, found)?,
            (Format::Text, Err(error)) => writeln!(self.out, "  DAMAGED: {error}")?,

            (Format::Json, Ok(found)) => {
                let groups: Value = found.groups.iter().map(|(shard, group)| json_of_group(*shard, group)).collect();
                let removed: Value =
                    found.removed.iter().map(|(name, why)| json!({"file": name, "why": why.to_string()})).collect();
                let line = json!({
                    "type": "end",
                    "case": name_of(found.case),
                    "segment": segment_file_name(found.end.epoch),
                    "offset": found.end.offset,
                    "lsn": found.lsn.0,
                    "records": found.records,
                    "groups": groups,
                    "next_start_removes": removed,
                    "junk_in": found.junk.iter().map(|epoch| segment_file_name(*epoch)).collect::<Value>(),
                    "damage": Value::Null,
                });
                writeln!(self.out, "{line}")?;
            }
            (Format::Json, Err(error)) => {
                let segment = &error.file;
                let offset = error.offset;
                let case = name_of(error.case);
                let damage = error.to_string();
                let line = json!({"type": "end", "case": case, "segment": segment, "offset": offset, "damage": damage});
                writeln!(self.out, "{line}")?;
            }

            (Format::Csv, Ok(_)) => {}
            (Format::Csv, Err(error)) => crate::warn(&error.to_string()),
        }
        Ok(read.is_ok())
    }

    fn empty_log(&mut self) -> anyhow::Result<bool> {
        let text = "no segment has any content: the log was never used, or it is lost; dkc-server --verify finds out";
        match self.format {
            Format::Text => writeln!(self.out, "  {text}")?,
            Format::Json => writeln!(
                self.out,
                "{}",
                json!({"type": "end", "case": name_of(RecoveryCase::NeverOpened), "damage": null})
            )?,
            Format::Csv => crate::warn(text),
        }
        Ok(true)
    }
}

/// The name of a case in JSON. Programs compare it, so it must not change when the code's names do.
fn name_of(case: RecoveryCase) -> &'static str {
    match case {
        RecoveryCase::NeverOpened => "NeverOpened",
        RecoveryCase::LogMissing => "LogMissing",
        RecoveryCase::Prepared => "Prepared",
        RecoveryCase::TornHeader => "TornHeader",
        RecoveryCase::CleanEnd => "CleanEnd",
        RecoveryCase::TornTail => "TornTail",
        RecoveryCase::WrongSize => "WrongSize",
        RecoveryCase::SegmentMissing => "SegmentMissing",
        RecoveryCase::HeaderUnreadable => "HeaderUnreadable",
        RecoveryCase::Foreign => "Foreign",
        RecoveryCase::ChainBroken => "ChainBroken",
        RecoveryCase::SectorForeign => "SectorForeign",
        RecoveryCase::WriteUnreadable => "WriteUnreadable",
        RecoveryCase::BytesBeyondEnd => "BytesBeyondEnd",
        RecoveryCase::EndMoved => "EndMoved",
        RecoveryCase::Contradiction => "Contradiction",
        RecoveryCase::Io => "Io",
    }
}

fn state_of(segment: &SegmentView) -> &'static str {
    match &segment.beginning {
        Ok(Beginning::Unused) => "prepared, never used",
        Ok(Beginning::Torn) => "its header never became durable",
        Ok(Beginning::Obsolete) => "no longer needed",
        Ok(Beginning::Header(..)) => "used",
        Err(_) => "damaged",
    }
}

fn write_header(
    out: &mut dyn Write,
    store: StoreId,
    own_epoch: SegmentEpoch,
    header: &SegmentHeader,
) -> io::Result<()> {
    let SegmentHeader { cluster, node, segment_bytes, write_bytes_max, previous, oldest, start, groups, .. } = header;
    writeln!(
        out,
        "    format {WAL_FORMAT}, cluster {:032x}, node {node}, store {store}, segments of {}, writes of up to {}",
        cluster.0,
        HumanBytes(*segment_bytes),
        HumanBytes(*write_bytes_max)
    )?;
    let (epoch, offset) = (previous.epoch.0, previous.offset);
    match epoch {
        0 => writeln!(out, "    begins at lsn {start}, the first of its log")?,
        _ => writeln!(
            out,
            "    begins at lsn {start}, where segment {epoch:x} ends at byte {offset}; segments from {oldest:x} on are \
             needed",
            oldest = oldest.0
        )?,
    }
    if let Some(stale) = header.previous_use(own_epoch) {
        writeln!(out, "    reuses the file of segment {:x}, whose stale sectors count as unused space", stale.0)?;
    }
    groups.iter().try_for_each(|(shard, group)| write_group(out, *shard, group))
}

fn write_group(out: &mut dyn Write, shard: ShardId, group: &GroupState) -> io::Result<()> {
    let GroupState { replica, has_ended, is_split, term, vote, commit, first_index, last_index, last_term, kept } =
        group;
    if *is_split {
        let files = if *has_ended { "" } else { "; its files are kept until both children have a checkpoint" };
        return writeln!(out, "    shard {shard}: was split at entry {last_index} (term {last_term}){files}");
    }
    if *has_ended {
        return writeln!(out, "    shard {shard}: replica {replica} was removed");
    }
    write!(
        out,
        "    shard {shard}: term {term}, vote {vote}, commit {commit}, entries {first_index} to {last_index} (term \
         {last_term})"
    )?;
    writeln!(out, "{}{}", if kept.newest.is_some() { ", " } else { "" }, text_of_kept(kept))
}

fn text_of_kept(kept: &CheckpointPair) -> String {
    let one = |reference: CheckpointRef| {
        let CheckpointRef { number, from, to, bytes, .. } = reference;
        format!("checkpoint {number} of entries {} to {}, {bytes} bytes", from.index, to.index)
    };
    kept.iter().map(one).collect::<Vec<_>>().join(", before that ")
}

fn write_end(out: &mut dyn Write, found: &Recovered) -> io::Result<()> {
    let lsn = found.lsn;
    let records = found.records;
    let name = segment_file_name(found.end.epoch);
    let offset = found.end.offset;
    match found.case {
        RecoveryCase::Prepared => writeln!(out, "  end: prepared, never used")?,
        RecoveryCase::TornHeader => {
            let why = "its header never became durable, so nothing can follow; it is removed at startup";
            writeln!(out, "  end: {why}")?;
        }
        RecoveryCase::TornTail => writeln!(
            out,
            "  end: torn: the write at byte {offset} of {name}, lsn {lsn}, did not reach the disk completely; it was \
             never acknowledged, and the next startup discards it. {records} records before it"
        )?,
        _ => writeln!(out, "  end: clean, at byte {offset} of {name}, lsn {lsn}, after {records} records")?,
    }
    found.junk_notes().try_for_each(|note| writeln!(out, "  {note}"))?;
    found.groups.iter().try_for_each(|(shard, group)| write_group(out, *shard, group))?;
    found.removed.iter().try_for_each(|(name, why)| writeln!(out, "  the next start removes {name}: {why}"))
}

fn json_of_header(store: StoreId, epoch: SegmentEpoch, header: &SegmentHeader) -> Value {
    json!({
        "format": WAL_FORMAT,
        "cluster": format!("{:032x}", header.cluster.0),
        "node": header.node.0,
        "store": store.0,
        "segment_bytes": header.segment_bytes,
        "write_bytes_max": header.write_bytes_max,
        "start_lsn": header.start.0,
        "previous_epoch": header.previous.epoch.0,
        "previous_offset": header.previous.offset,
        "reused_epoch": header.previous_use(epoch).map(|stale| stale.0),
        "oldest_epoch": header.oldest.0,
        "groups": header.groups.iter().map(|(shard, group)| json_of_group(*shard, group)).collect::<Value>(),
    })
}

fn json_of_group(shard: ShardId, group: &GroupState) -> Value {
    json!({
        "shard": shard.0,
        "replica": group.replica.0,
        "has_ended": group.has_ended,
        "is_split": group.is_split,
        "term": group.term.0,
        "vote": group.vote.0,
        "commit": group.commit.0,
        "first_index": group.first_index.0,
        "last_index": group.last_index.0,
        "last_term": group.last_term.0,
        "checkpoints": json_of_kept(&group.kept),
    })
}

fn json_of_kept(kept: &CheckpointPair) -> Value {
    kept.iter().map(|one| super::checkpoint::json_of_reference(&one)).collect()
}

/// The columns of a record.
struct RecordColumns {
    kind: &'static str,
    shard: ShardId,
    term: Term,
    index: Option<Index>,
    commit: Index,
    bytes: usize,
}

impl RecordColumns {
    /// The columns that all kinds of records share. A term or commit index that a kind lacks is 0.
    fn of(record: &Record) -> RecordColumns {
        let bytes = record.stream_bytes();
        match *record {
            Record::HardState { shard, term, commit, .. } => {
                RecordColumns { kind: "hard-state", shard, term, index: None, commit, bytes }
            }
            Record::Entry { shard, term, index, commit, .. } => {
                RecordColumns { kind: "entry", shard, term, index: Some(index), commit, bytes }
            }
            Record::Checkpoint { shard, kept } => {
                let (term, index) = kept.newest.map_or_else(Default::default, |one| (one.to.term, one.to.index));
                RecordColumns { kind: "checkpoint", shard, term, index: Some(index), commit: Index(0), bytes }
            }
            Record::Truncate { shard, last } => RecordColumns {
                kind: "truncate",
                shard,
                term: last.term,
                index: Some(last.index),
                commit: Index(0),
                bytes,
            },
            Record::ReceivedCheckpoint { shard, kept } => {
                let (term, index) = kept.newest.map_or_else(Default::default, |one| (one.from.term, one.from.index));
                RecordColumns { kind: "install", shard, term, index: Some(index), commit: index, bytes }
            }
            Record::ReplicaAdded { shard, .. } => {
                RecordColumns { kind: "begin", shard, term: Term(0), index: None, commit: Index(0), bytes }
            }
            Record::Split { shard, entry, .. } => {
                let (term, index) = (entry.term, entry.index);
                RecordColumns { kind: "split", shard, term, index: Some(index), commit: index, bytes }
            }
            Record::ReplicaRemoved { shard, .. } => {
                RecordColumns { kind: "end", shard, term: Term(0), index: None, commit: Index(0), bytes }
            }
        }
    }
}

/// The decoded content of a record.
struct RecordContent<'a> {
    what: String,
    /// Number of increments.
    count: usize,
    increments: Vec<(&'a [u8], i64)>,
    /// The key of each conditional operation, reserve or release, and what it does.
    operations: Vec<(&'a [u8], String)>,
}

impl<'a> RecordContent<'a> {
    /// Describes what a record holds. Fails if the command of an entry cannot be decoded.
    fn of(record: &'a Record) -> Result<RecordContent<'a>, CommandError> {
        let says = |what: String| RecordContent { what, count: 0, increments: Vec::new(), operations: Vec::new() };

        Ok(match record {
            Record::HardState { vote, .. } => says(format!("vote {vote}")),
            Record::Checkpoint { kept, .. } | Record::ReceivedCheckpoint { kept, .. } => says(text_of_kept(kept)),
            Record::Truncate { .. } => says("the log ends here".to_owned()),
            Record::ReplicaAdded { replica, .. } => says(format!("replica {replica} begins")),
            Record::ReplicaRemoved { replica, .. } => says(format!("replica {replica} was removed")),
            Record::Split { replica, children: [lower, upper], .. } => {
                says(format!("replica {replica} continues in shards {lower} and {upper}"))
            }

            // An entry of the Raft log holds a command.
            Record::Entry { payload, .. } => match command::decode(payload)? {
                Command::Split => says("split".to_owned()),
                Command::NoOp => says("no-op".to_owned()),
                Command::Configuration => says("configuration".to_owned()),
                Command::Expire(mark) => says(format!("sessions up to {mark} expire")),
                Command::Ended(ranges) => says(format!("sessions in {} ranges have ended", ranges.len())),
                Command::Periods(expired) => {
                    let one = |TableKey { namespace, period }: &TableKey| format!("{period} of namespace {namespace}");
                    says(format!("periods expire: {}", expired.periods.iter().map(one).collect::<Vec<_>>().join(", ")))
                }
                Command::HoldSweep(command::HoldSweep { time, limit, latest }) => {
                    let shortened = latest.map(|latest| format!(", and as many are shortened to {}", latest.0));
                    says(format!("up to {limit} holds expire before {}{}", time.0, shortened.unwrap_or_default()))
                }
                Command::IdSweep(command::IdSweep { time, table: TableKey { namespace, period }, .. }) => {
                    says(format!("event ids in period {period} of namespace {namespace} expire before {}", time.0))
                }
                Command::Check(CheckEntry::Range(CheckedRange {
                    table: TableKey { namespace, period },
                    first,
                    last,
                    ids,
                })) => {
                    let ids = ids.map_or("", |_| "event ids in ");
                    says(format!(
                        "check {ids}period {period} of namespace {namespace}, hashes {:016x} to {:016x}",
                        first.0, last.0
                    ))
                }
                Command::Check(CheckEntry::Diverged(replica)) => says(format!("replica {replica} has diverged")),
                Command::Check(CheckEntry::Disputed(dispute)) => {
                    let suspects: Vec<String> = dispute.suspects.iter().flatten().map(ToString::to_string).collect();
                    says(format!("suspect replicas: {}", suspects.join(", ")))
                }
                Command::Check(CheckEntry::Settled) => says("no replica is suspect".to_owned()),
                Command::Map(map) => says(format!("cluster map of {} bytes", map.len())),
                Command::Batch(batch) => RecordContent::of_batch(batch)?,
                Command::Meta(batch) => says(describe_meta(batch)?),
            },
        })
    }

    /// Collects the increments and conditional operations of a batch, and describes its parts in one line.
    fn of_batch(mut batch: Batch<'a>) -> Result<RecordContent<'a>, CommandError> {
        let mut parts = 0;
        let mut stamped_parts = 0;
        let mut is_update = false;
        let mut lists = "";
        let mut increments = Vec::new();
        let mut operations = Vec::new();
        let mut ids = 0;
        let mut holds = Vec::new();
        while let Some(part) = batch.next_part()? {
            parts += 1;
            if let CommandPart::Increments { count, stamped, cases: Some(case_lists), .. } = part {
                stamped_parts += usize::from(stamped.is_some());
                let mut reader = case_lists.reader();
                for _ in 0..count {
                    let operation = batch.next_increment(0)?;
                    operations.push((operation.key, cases::describe(reader.read(operation.delta)?)));
                }
            } else if let CommandPart::Increments { rule, count, stamped, events, .. } = part {
                let action = events.map(|events| events.action);
                ids += if action.is_some_and(EventAction::counts) { count } else { 0 };
                is_update |= rule.update != Update::Add && action.unwrap_or_default() == EventAction::Count;
                stamped_parts += usize::from(stamped.is_some());
                for _ in 0..count {
                    // The routing seed is 0 because hashes are not used here.
                    let increment = batch.next_increment(0)?;
                    match action.unwrap_or_default() {
                        EventAction::Count | EventAction::Settle | EventAction::Correct => {
                            increments.push((increment.key, increment.delta));
                        }
                        EventAction::Reserve { ttl_seconds } => {
                            holds.push((increment.key, format!("reserve {} for {ttl_seconds} s", increment.delta)));
                        }
                        EventAction::Release | EventAction::ReleaseHandle => {
                            holds.push((increment.key, "release".to_owned()));
                        }
                    }
                }
            } else if let CommandPart::Namespaces(_) = part {
                lists = "; the list of namespaces";
            } else {
                stamped_parts += 1;
            }
        }

        let count = increments.len();
        let conditional = if operations.is_empty() {
            String::new()
        } else {
            format!("; {} conditional operations", operations.len())
        };
        let held = if holds.is_empty() { String::new() } else { format!("; {} reserves or releases", holds.len()) };
        operations.append(&mut holds);
        let ids = if ids == 0 { String::new() } else { format!("; {ids} event ids") };
        let content = if is_update { "increments, some with bounds, or deletes" } else { "increments" };
        Ok(RecordContent {
            what: format!(
                "batch of {parts} parts, {stamped_parts} of sessions; {count} {content}{ids}{conditional}{held}{lists}"
            ),
            count,
            increments,
            operations,
        })
    }
}

fn describe_meta(mut batch: MetaBatch<'_>) -> Result<String, CommandError> {
    let mut parts = 0;
    while batch.next_part()?.is_some() {
        parts += 1;
    }
    Ok(format!("{parts} parts for the registry of sessions, {} µs later", batch.elapsed_micros))
}
