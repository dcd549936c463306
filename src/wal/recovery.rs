//! Recovery: what is read back after a crash. Every outcome is a row of this table, and has a test of that name.
//!
//! | what is found | case | outcome |
//! |---|---|---|
//! | no segment, and the store was never opened | `NeverOpened` | start empty |
//! | no segment, but the store was opened before | `LogMissing` | refuse |
//! | the newest segment is blank: prepared, never used | `Prepared` | remove it, continue with the one before |
//! | the newest segment's header is torn | `TornHeader` | the same: nothing follows a header that is not durable |
//! | the log of the newest used segment ends where blank sectors begin | `CleanEnd` | keep all |
//! | its last write lacks sectors, nothing else is wrong | `TornTail` | drop that write: it was never acknowledged |
//! | there is junk in unused space (`writes`) | as without it | ignore it; name the segment in [`Recovered::junk`] |
//! | a file does not have the length of a segment | `WrongSize` | refuse |
//! | a file between others is missing | `SegmentMissing` | refuse |
//! | a header cannot be read, or is torn although segments follow | `HeaderUnreadable` | refuse |
//! | a header names another cluster, node or segment size | `Foreign` | refuse |
//! | a header does not continue the segment before | `ChainBroken` | refuse |
//! | a sector holds something that was never written there | `SectorForeign` | refuse |
//! | a write is complete, but its content is invalid | `WriteUnreadable` | refuse |
//! | a write follows the end of the log | `BytesBeyondEnd` | refuse |
//! | a segment ends before or after where the next one says | `EndMoved` | refuse |
//! | the records of a shard contradict each other | `Contradiction` | refuse |
//! | a disk operation fails | `Io` | refuse |
//!
//! A header names the segment before it. Files between the two were merged into the later one, and are removed.
//!
//! Sectors tell a torn write from a damaged one. Every sector of a write is stamped, so a sector that did not reach the
//! disk is still *blank*: all zero, or stamped by the previous use of a recycled file. A complete write with invalid
//! content was damaged after it was written, and may have been acknowledged, so it is never dropped.
//!
//! Two losses cannot be detected from the log alone: that its newest segment *file* vanished, and that sectors of its
//! last write read as blank again. In a recycled file only the stamp makes a sector blank, so random damage to that
//! stamp has this effect about once in 2³⁰ cases. One flipped bit never has. Replication protects against both losses.
//!
//! Before anything recovered is used, the newest segment is made durable again ([`SegmentDir::make_durable`]): its last
//! write may have been in the page cache only. The segments before it were durable before its header was written.

mod window;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::disk_op::{parse_segment_file_name, segment_file_name};
use super::record::{Chain, RECORD_HEADER_BYTES, Record, RecordHeader, RecordKind, SPLIT_PAYLOAD_BYTES, u32_at};
use super::segment::{GroupState, SegmentEnd, SegmentHeader};
use super::segment_dir::SegmentDir;
use super::writer::{UsedSegment, WRITE_START_BYTES, update_group};
use super::{Removal, WalConfig, WalIdentity};
use crate::{CheckpointPair, DiskError};
use dkc_mutant::mutant;
use dkc_types::ids::{ClusterId, EntryId, Index, Lsn, NodeId, ReplicaId, SegmentEpoch, ShardId};
use dkc_types::limits::WAL_BLOCK_BYTES;
pub(super) use window::Window;
use writes::SeenSector;
pub(super) use writes::{FoundWrite, UnusedSpace};

/// A row of the table above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the table above says what each is")]
pub enum RecoveryCase {
    NeverOpened,
    LogMissing,
    Prepared,
    TornHeader,
    CleanEnd,
    TornTail,
    WrongSize,
    SegmentMissing,
    HeaderUnreadable,
    Foreign,
    ChainBroken,
    SectorForeign,
    WriteUnreadable,
    BytesBeyondEnd,
    EndMoved,
    Contradiction,
    Io,
}

/// Files to remove, each with the reason.
type Removals = Vec<(String, Removal)>;

/// Why recovery refuses a log. What to do depends on whether other nodes have the data too. The log does not know that,
/// so the runtime adds the advice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log cannot be trusted ({case:?}): {file} at byte {offset}: {what}. Do not edit the file")]
pub struct RecoveryError {
    /// The row of the table.
    pub case: RecoveryCase,
    /// The file.
    pub file: String,
    /// Byte offset in the file.
    pub offset: u64,
    /// What was found.
    pub what: String,
}

impl RecoveryError {
    /// Whether bytes on disk have changed. False for a failed operation, for missing or foreign files, and for intact
    /// records that cannot be used.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        use RecoveryCase as Case;
        match self.case {
            Case::WrongSize | Case::HeaderUnreadable | Case::ChainBroken | Case::SectorForeign => true,
            Case::WriteUnreadable | Case::BytesBeyondEnd | Case::EndMoved => true,
            Case::LogMissing | Case::SegmentMissing | Case::Foreign | Case::Contradiction | Case::Io => false,
            Case::NeverOpened | Case::Prepared | Case::TornHeader | Case::CleanEnd | Case::TornTail => false,
        }
    }
}

/// What recovery found in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// How the log ended: `NeverOpened`, `CleanEnd` or `TornTail`.
    pub case: RecoveryCase,
    /// Used segments, oldest first.
    pub segments: Vec<UsedSegment>,
    /// Where the log ends.
    pub end: SegmentEnd,
    /// LSN of its end.
    pub lsn: Lsn,
    /// State of every group at the end.
    pub groups: BTreeMap<ShardId, GroupState>,
    /// State of every group before the oldest record that still exists.
    pub base: BTreeMap<ShardId, GroupState>,
    /// Number of records read.
    pub records: u64,
    /// Files that were removed: prepared and never used, unfinished, or no longer needed.
    pub removed: Vec<(String, Removal)>,
    /// Segments with damaged bytes in unused space. Nothing was lost, but the disk may be failing.
    pub junk: BTreeSet<SegmentEpoch>,
}

/// Where in the log a record was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    /// The segment.
    pub epoch: SegmentEpoch,
    /// Byte offset of the write that contains it.
    pub offset: u64,
    /// LSN just past it.
    pub lsn: Lsn,
}

/// Called with each record in order. An error ends the reading, as a contradiction.
pub(super) type RecordVisitor<'v> = dyn FnMut(RecordPosition, Record) -> Result<(), String> + 'v;

/// A used segment with its header.
pub(super) struct SegmentWithHeader {
    pub(super) epoch: SegmentEpoch,
    pub(super) header: SegmentHeader,
    pub(super) after_header: AfterHeader,
}

/// Where the records of a segment begin.
#[derive(Clone, Copy)]
pub(super) struct AfterHeader {
    /// Byte offset just past the header's write.
    pub(super) offset: u64,
    /// Checksum of the header's record, which the next record continues.
    pub(super) crc: u32,
}

/// Reads a log, passes every record to `visit` in order, makes the end durable, and removes files that are no longer
/// needed. `opened_before` says whether a log must exist.
///
/// # Errors
/// The log is damaged, or a disk operation fails. Then nothing has been changed, except that unused files may have been
/// removed.
pub fn recover(
    dir: &mut dyn SegmentDir,
    identity: WalIdentity,
    config: WalConfig,
    opened_before: bool,
    visit: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<Recovered, RecoveryError> {
    LogSummary::read(dir, identity, config, opened_before)?.replay(dir, visit)
}

/// A log whose headers and newest segment have been read: what recovery must know before it passes on the first record.
pub struct LogSummary {
    identity: WalIdentity,
    config: WalConfig,
    used: Vec<SegmentWithHeader>,
    remove: Removals,
    end: BTreeMap<ShardId, GroupState>,
    /// Where the log ends, and how. A write of a dead process may reach the disk after this end at any time. `end`
    /// decides which replicas exist, so no record after `ends_at` may be replayed.
    ends_at: SegmentEnd,
    case: RecoveryCase,
    junk: BTreeSet<SegmentEpoch>,
}

impl LogSummary {
    /// Reads the headers and the newest segment. `opened_before` says whether a log must exist.
    ///
    /// # Errors
    /// What was read is damaged, or a disk operation fails. Nothing has been changed.
    pub fn read(
        dir: &mut dyn SegmentDir,
        identity: WalIdentity,
        config: WalConfig,
        opened_before: bool,
    ) -> Result<LogSummary, RecoveryError> {
        let mut reader = LogReader::new(dir, identity, config);
        let (epochs, mut remove) = reader.list()?;
        let used = reader.find_used(&epochs, &mut remove)?;

        // The newest header repeats the state of every group, so its segment is enough to find the state at the end.
        let nothing = SegmentHeader::default();
        let found = match used.last() {
            None if opened_before => {
                let what =
                    "the log is missing: no segment has any content, although this store was used before".to_string();
                let file = "the log's directory".into();
                return Err(RecoveryError { case: RecoveryCase::LogMissing, file, offset: 0, what });
            }
            None => Recovered { case: RecoveryCase::NeverOpened, ..Recovered::starting_with(&nothing) },
            Some(newest) => {
                let mut scratch = Recovered::starting_with(&newest.header);
                reader.replay_segment(newest, None, &mut scratch, &mut |_, _| Ok(()))?;
                scratch
            }
        };

        let Recovered { groups: end, end: ends_at, case, .. } = found;
        Ok(LogSummary { identity, config, used, remove, end, ends_at, case, junk: reader.junk })
    }

    /// Whether there is no log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }

    /// State of every group before the oldest record that still exists.
    #[must_use]
    pub fn base(&self) -> BTreeMap<ShardId, GroupState> {
        self.used.first().map_or(BTreeMap::new(), |oldest| oldest.header.groups.iter().copied().collect())
    }

    /// State of every group at the end.
    #[must_use]
    pub fn end(&self) -> &BTreeMap<ShardId, GroupState> {
        &self.end
    }

    /// Passes every record to `visit` in order, makes the end durable, and removes files that are no longer needed.
    ///
    /// # Errors
    /// As [`recover`].
    pub fn replay(
        self,
        dir: &mut dyn SegmentDir,
        visit: &mut dyn FnMut(Record) -> Result<(), String>,
    ) -> Result<Recovered, RecoveryError> {
        let newest = self.used.last().map(|newest| newest.epoch);
        let recovered = self.replay_read_only(dir, &mut |_, record| visit(record))?;

        // The last write may have been in the page cache only.
        if let Some(newest) = newest
            && !mutant!("accepted-log-not-made-durable")
        {
            dir.make_durable(newest, recovered.end.offset).map_err(|error| io(newest, 0, &error))?;
        }

        // The newest is removed first. Otherwise a crash between two removals could leave a gap.
        remove(dir, recovered.removed.iter().map(|(name, _)| name.clone()))?;
        Ok(recovered)
    }

    /// Passes every record to `visit` in order and changes nothing: `removed` of the result names the files that a
    /// start would remove.
    ///
    /// # Errors
    /// As [`recover`].
    pub fn replay_read_only(
        self,
        dir: &mut dyn SegmentDir,
        visit: &mut dyn FnMut(RecordPosition, Record) -> Result<(), String>,
    ) -> Result<Recovered, RecoveryError> {
        let LogSummary { identity, config, used, remove: removed, ends_at, case, mut junk, .. } = self;
        if used.is_empty() {
            let nothing = SegmentHeader::default();
            return Ok(Recovered { case, removed, junk, ..Recovered::starting_with(&nothing) });
        }
        let mut recovered = LogReader::new(dir, identity, config).replay(&used, ends_at, visit)?;
        junk.append(&mut recovered.junk);
        Ok(Recovered { case, removed, junk, ..recovered })
    }
}

impl Recovered {
    /// State of a replica before the oldest record that still exists.
    #[must_use]
    pub fn base_of(&self, shard: ShardId, replica: ReplicaId) -> GroupState {
        self.base.get(&shard).copied().unwrap_or_default().of(replica)
    }

    /// One line for people about each segment with junk.
    pub fn junk_notes(&self) -> impl Iterator<Item = String> {
        let note = |epoch: &SegmentEpoch| {
            let name = segment_file_name(*epoch);
            format!("{name} has damaged bytes in unused space, as far as the log shows; check the disk")
        };
        self.junk.iter().map(note)
    }

    /// The state before reading a log whose oldest segment has this header.
    pub(super) fn starting_with(header: &SegmentHeader) -> Recovered {
        let base: BTreeMap<_, _> = header.groups.iter().copied().collect();
        Recovered {
            case: RecoveryCase::CleanEnd,
            segments: Vec::new(),
            end: header.previous,
            lsn: header.start,
            groups: base.clone(),
            base,
            records: 0,
            removed: Vec::new(),
            junk: BTreeSet::new(),
        }
    }
}

pub(super) struct LogReader<'a> {
    pub(super) dir: &'a mut dyn SegmentDir,
    pub(super) identity: WalIdentity,
    pub(super) config: WalConfig,
    pub(super) window: Window,
    /// What the unused sectors of the loaded segment hold.
    pub(super) unused: UnusedSpace,
    /// The sectors of the write that is being classified, and the number of the first.
    seen: Vec<SeenSector>,
    first_seen: u64,
    stream: Vec<u8>,
    /// Segments in which it has ignored junk.
    junk: BTreeSet<SegmentEpoch>,
}

/// What the first write of a segment contains.
pub(super) enum FirstWrite {
    Blank,
    Torn,
    Header(Box<SegmentHeader>, AfterHeader),
}

impl<'a> LogReader<'a> {
    pub(super) fn new(dir: &'a mut dyn SegmentDir, identity: WalIdentity, config: WalConfig) -> LogReader<'a> {
        LogReader {
            dir,
            identity,
            config,
            window: Window::new(),
            unused: UnusedSpace::Unknown,
            seen: Vec::new(),
            first_seen: 0,
            stream: Vec::new(),
            junk: BTreeSet::new(),
        }
    }

    /// The epochs of all segment files, ascending, and the files that can be removed in any case.
    fn list(&mut self) -> Result<(Vec<SegmentEpoch>, Removals), RecoveryError> {
        let files = self.dir.list().map_err(|error| RecoveryError {
            case: RecoveryCase::Io,
            file: "the log's directory".into(),
            offset: 0,
            what: error.to_string(),
        })?;

        let mut epochs = Vec::new();
        let mut remove = Vec::new();
        for file in files {
            if let Some(epoch) = parse_segment_file_name(&file.name) {
                if file.bytes != self.config.segment_bytes {
                    let what =
                        format!("the file has {} bytes, but segments have {}", file.bytes, self.config.segment_bytes);
                    return Err(refusal(RecoveryCase::WrongSize, epoch, file.bytes, what));
                }
                epochs.push(epoch);
            } else if file.name.ends_with(".tmp") {
                remove.push((file.name, Removal::Unfinished));
            }
        }

        epochs.sort_unstable();
        Ok((epochs, remove))
    }

    /// Reads the headers from the newest to the oldest that the newest one says is needed. Returns these segments,
    /// oldest first, and adds the other files to `remove`. `epochs` are the numbers of all segment files, ascending.
    fn find_used(
        &mut self,
        epochs: &[SegmentEpoch],
        remove: &mut Removals,
    ) -> Result<Vec<SegmentWithHeader>, RecoveryError> {
        let mut used: Vec<SegmentWithHeader> = Vec::new();
        let mut oldest = SegmentEpoch(0);
        let mut above: Option<SegmentEpoch> = None;
        for &epoch in epochs.iter().rev() {
            // A file is no part of the log if it is older than the newest header needs, or if a header skips it.
            if epoch < oldest {
                remove.push((segment_file_name(epoch), Removal::Obsolete));
                continue;
            }
            let before = used.last().map(|used| used.header.previous.epoch);
            if before.is_some_and(|before| epoch > before) {
                remove.push((segment_file_name(epoch), Removal::Merged));
                continue;
            }

            // Prepared segments without a header have consecutive epochs.
            let is_next = match before {
                Some(before) => epoch == before,
                None => above.is_none_or(|above| epoch.next() == above),
            };
            if !is_next {
                let what = "the next segment is missing".to_string();
                return Err(refusal(RecoveryCase::SegmentMissing, epoch, 0, what));
            }
            above = Some(epoch);

            // Only the files after the newest used segment may lack a header.
            match (self.first_write(epoch)?, used.is_empty()) {
                (FirstWrite::Blank, true) => remove.push((segment_file_name(epoch), Removal::Unused)),
                (FirstWrite::Torn, true) => remove.push((segment_file_name(epoch), Removal::TornHeader)),
                (FirstWrite::Blank | FirstWrite::Torn, false) => {
                    let what = "the header is missing or torn, although later segments exist".to_string();
                    return Err(refusal(RecoveryCase::HeaderUnreadable, epoch, 0, what));
                }
                (FirstWrite::Header(header, after_header), is_newest) => {
                    if is_newest {
                        oldest = header.oldest;
                    }
                    used.push(SegmentWithHeader { epoch, header: *header, after_header });
                }
            }
        }

        used.reverse();
        if let Some(first) = used.first()
            && first.epoch != oldest
        {
            let what = format!("segment {oldest} is still needed and missing");
            return Err(refusal(RecoveryCase::SegmentMissing, first.epoch, 0, what));
        }
        Ok(used)
    }

    /// Reads the first write of a segment. If it is a header, checks that it belongs to this log.
    pub(super) fn first_write(&mut self, epoch: SegmentEpoch) -> Result<FirstWrite, RecoveryError> {
        let first = self.first_write_unchecked(epoch)?;
        if let FirstWrite::Header(header, ..) = &first {
            let expected = (self.identity.cluster, self.identity.node, self.config.segment_bytes);
            let found = (header.cluster, header.node, header.segment_bytes);
            if found != expected {
                let name = |(ClusterId(cluster), node, bytes): (ClusterId, NodeId, u64)| {
                    format!("a log of node {node} in cluster {cluster:032x} with segments of {bytes} bytes")
                };
                let what = format!("this is {}, expected {}", name(found), name(expected));
                return Err(refusal(RecoveryCase::Foreign, epoch, 0, what));
            }

            let names_earlier_ones = (SegmentEpoch(1)..=epoch).contains(&header.oldest)
                && header.previous.epoch < epoch
                && u64::from(header.reuse_distance) < epoch.0;
            if !names_earlier_ones {
                let what = "the header names segments that cannot precede it".to_string();
                return Err(refusal(RecoveryCase::HeaderUnreadable, epoch, 0, what));
            }
        }
        Ok(first)
    }

    /// Reads the first write of a segment without checking its cluster and node. If it is not a complete header, the
    /// whole segment is read.
    pub(super) fn first_write_unchecked(&mut self, epoch: SegmentEpoch) -> Result<FirstWrite, RecoveryError> {
        let mut chain = Chain { store: self.identity.store, epoch, crc: 0 };
        self.load(epoch, self.config.write_bytes_max as u64, UnusedSpace::Unknown)?;
        let mut write = self.classify_write(epoch, 0, &mut chain)?;
        if !matches!(write, FoundWrite::Whole(_)) && !mutant!("scan-ends-at-head") {
            self.load(epoch, self.config.segment_bytes, UnusedSpace::Unknown)?;
            write = self.classify_write(epoch, 0, &mut chain)?;
        }
        let offset = match write {
            FoundWrite::End => return Ok(FirstWrite::Blank),
            FoundWrite::Torn => return Ok(FirstWrite::Torn),
            FoundWrite::Whole(offset) => offset,
        };

        let unreadable = |what: &str| refusal(RecoveryCase::HeaderUnreadable, epoch, 0, what.to_string());
        let (record, payload, rest) = chain.open(&self.stream).map_err(unreadable)?;
        if record.kind != RecordKind::SegmentStart || !rest.is_empty() {
            return Err(unreadable("the first write is not a segment header"));
        }
        let header = SegmentHeader::decode(payload).map_err(unreadable)?;
        Ok(FirstWrite::Header(Box::new(header), AfterHeader { offset, crc: chain.crc }))
    }

    /// Reads the `used` segments in order, up to `ends_at`. Each header must continue the segment before it.
    fn replay(
        &mut self,
        used: &[SegmentWithHeader],
        ends_at: SegmentEnd,
        visit: &mut RecordVisitor<'_>,
    ) -> Result<Recovered, RecoveryError> {
        let mut recovered = Recovered::starting_with(&used[0].header);
        for (position, segment) in used.iter().enumerate() {
            let groups: BTreeMap<_, _> = segment.header.groups.iter().copied().collect();
            if segment.header.previous != recovered.end || segment.header.start != recovered.lsn {
                let what = "the header does not continue the segment before it".to_string();
                return Err(refusal(RecoveryCase::ChainBroken, segment.epoch, 0, what));
            }

            // Only headers record released indexes. Everything else must agree with the records before.
            let agrees = groups.iter().map(|(&shard, &group)| (shard, GroupState { first_index: Index(0), ..group }));
            let replayed =
                recovered.groups.iter().map(|(&shard, &group)| (shard, GroupState { first_index: Index(0), ..group }));
            if !agrees.eq(replayed) {
                let what = "the header's terms, votes or indexes contradict the records before it".to_string();
                return Err(refusal(RecoveryCase::Contradiction, segment.epoch, 0, what));
            }

            recovered.groups = groups;
            let end = used.get(position + 1).map_or(ends_at, |next| next.header.previous);
            self.replay_segment(segment, Some(end), &mut recovered, visit)?;
            recovered.segments.push(UsedSegment::ending(segment.epoch, recovered.lsn, &recovered.groups));
        }
        Ok(recovered)
    }

    /// Reads one segment up to its fixed end, or without one to the end of the log. The next segment's header names the
    /// fixed end. For the newest segment it is the end that [`LogSummary::read`] found. Writes after a fixed end are
    /// not replayed. Passes the records to `visit`, and advances `recovered`.
    pub(super) fn replay_segment(
        &mut self,
        segment: &SegmentWithHeader,
        fixed_end: Option<SegmentEnd>,
        recovered: &mut Recovered,
        visit: &mut RecordVisitor<'_>,
    ) -> Result<(), RecoveryError> {
        let epoch = segment.epoch;
        let end_moved = |offset, what: &str| refusal(RecoveryCase::EndMoved, epoch, offset, what.to_string());
        let limit = fixed_end.map_or(self.config.segment_bytes, |end| end.offset);
        let AfterHeader { mut offset, crc } = segment.after_header;
        if limit < offset || limit > self.config.segment_bytes || !limit.is_multiple_of(WAL_BLOCK_BYTES as u64) {
            return Err(end_moved(limit, "the next segment names an impossible end of this segment"));
        }
        self.load(epoch, limit, UnusedSpace::of(epoch, &segment.header))?;

        // Only the last write of the log may be torn. Before a fixed end, every write must be complete.
        let mut chain = Chain { store: self.identity.store, epoch, crc };
        loop {
            if fixed_end.is_some_and(|end| end.offset == offset) {
                break;
            }
            let found = match self.classify_write(epoch, offset, &mut chain) {
                Err(_) if fixed_end.is_none() && mutant!("tail-cut-whatever-is-wrong") => FoundWrite::Torn,
                found => found?,
            };
            match found {
                FoundWrite::Whole(next) => {
                    // `classify_write` has moved `chain` past the `WriteStart`. This moves it past the other records.
                    self.replay_write(epoch, offset, &mut chain, recovered, visit)?;
                    offset = next;
                }
                FoundWrite::End | FoundWrite::Torn if fixed_end.is_some() => {
                    return Err(end_moved(offset, "the log ends before the offset that the next segment names"));
                }
                FoundWrite::End => break,
                FoundWrite::Torn => {
                    recovered.case = RecoveryCase::TornTail;
                    break;
                }
            }
        }

        recovered.end = SegmentEnd { epoch, offset, chain: chain.crc };
        recovered.junk.extend(self.junk.get(&epoch));
        if fixed_end.is_some_and(|end| end != recovered.end) {
            return Err(end_moved(offset, "the log's last record here is not the one that the next segment names"));
        }
        Ok(())
    }

    /// Passes the records of the write in `stream` to the visitor.
    fn replay_write(
        &mut self,
        epoch: SegmentEpoch,
        offset: u64,
        chain: &mut Chain,
        recovered: &mut Recovered,
        visit: &mut RecordVisitor<'_>,
    ) -> Result<(), RecoveryError> {
        let mut stream = &self.stream[..];
        while !stream.is_empty() {
            let unreadable = |what: &str| refusal(RecoveryCase::WriteUnreadable, epoch, offset, what.to_string());
            let (header, payload, rest) = chain.open(stream).map_err(unreadable)?;
            stream = rest;
            let record = parse_record(&header, payload).map_err(unreadable)?;

            // A record's LSN is the position of its end, so it follows from the lengths of the records.
            let contradiction = |what: String| refusal(RecoveryCase::Contradiction, epoch, offset, what);
            let end = recovered.lsn.0.checked_add(record.stream_bytes() as u64);
            recovered.lsn = Lsn(end.ok_or_else(|| contradiction("the LSN is too large".to_string()))?);
            if header.lsn != recovered.lsn {
                return Err(contradiction(format!("a record has LSN {}, expected {}", header.lsn, recovered.lsn)));
            }

            check_record(&recovered.groups, &record).map_err(|what| contradiction(what.to_string()))?;
            update_group(&mut recovered.groups, &record);
            recovered.records += 1;
            visit(RecordPosition { epoch, offset, lsn: recovered.lsn }, record).map_err(contradiction)?;
        }
        Ok(())
    }
}

/// Removes files in this order, and makes the removals durable.
pub(super) fn remove(dir: &mut dyn SegmentDir, names: impl Iterator<Item = String>) -> Result<(), RecoveryError> {
    let mut names = names.peekable();
    if names.peek().is_none() {
        return Ok(());
    }
    for name in names {
        dir.remove(&name).map_err(|error| io_file(name, &error))?;
    }
    dir.sync_dir().map_err(|error| io_file("the log's directory".into(), &error))
}

pub(super) fn parse_record(header: &RecordHeader, payload: &[u8]) -> Result<Record, &'static str> {
    let &RecordHeader { shard, term, index, commit, .. } = header;
    match header.kind {
        RecordKind::HardState => Ok(Record::HardState { shard, term, vote: replica(payload)?, commit }),
        RecordKind::ReplicaAdded => Ok(Record::ReplicaAdded { shard, replica: replica(payload)? }),
        RecordKind::ReplicaRemoved => Ok(Record::ReplicaRemoved { shard, replica: replica(payload)? }),
        RecordKind::Entry => Ok(Record::Entry { shard, term, index, commit, payload: Rc::new(payload.to_vec()) }),
        RecordKind::Checkpoint => Ok(Record::Checkpoint { shard, kept: CheckpointPair::decode(payload)? }),
        RecordKind::ReceivedCheckpoint => {
            Ok(Record::ReceivedCheckpoint { shard, kept: CheckpointPair::decode(payload)? })
        }
        RecordKind::Truncate if payload.is_empty() => Ok(Record::Truncate { shard, last: EntryId { index, term } }),
        RecordKind::Truncate => Err("a truncation record has unexpected content"),
        RecordKind::Split if payload.len() == SPLIT_PAYLOAD_BYTES => Ok(Record::Split {
            shard,
            replica: replica(&payload[..8])?,
            entry: EntryId { index, term },
            children: [8, 12].map(|at| ShardId(u32_at(payload, at))),
        }),
        RecordKind::Split => Err("a split record has the wrong length"),
        RecordKind::WriteStart | RecordKind::SegmentStart => {
            Err("a start or header record is not at the start of a write")
        }
    }
}

fn replica(payload: &[u8]) -> Result<ReplicaId, &'static str> {
    let bytes = payload.try_into().map_err(|_| "a replica's id is not eight bytes long")?;
    Ok(ReplicaId(u64::from_le_bytes(bytes)))
}

/// Checks that a record may follow the records before it, which have left the Raft groups in the states `groups`. The
/// payload of an entry is not looked at.
fn check_record(groups: &BTreeMap<ShardId, GroupState>, record: &Record) -> Result<(), &'static str> {
    let group = |shard| groups.get(&shard).copied().unwrap_or_default();
    check_life_cycle(group(record.shard()), record)?;

    match *record {
        Record::HardState { shard, term, vote, commit } => {
            let group = group(shard);
            if term < group.term || (term == group.term && group.vote != ReplicaId(0) && vote != group.vote) {
                return Err("a term decreases, or a vote changes within its term");
            }
            if commit > group.last_index {
                return Err("a commit index is higher than the last index");
            }
        }
        Record::Entry { shard, term, index, commit, .. } => {
            let group = group(shard);
            if index.0.checked_sub(1) != Some(group.last_index.0) {
                return Err("an entry does not follow the one before it");
            }
            if term < group.last_term || term > group.term {
                return Err("an entry's term decreases, or is higher than its shard's term");
            }
            if commit >= index {
                return Err("an entry's commit index is not lower than its own index");
            }
        }
        Record::Checkpoint { shard, kept } => {
            let group = group(shard);
            if kept.iter().any(|one| one.to.index > group.last_index || one.to.term > group.last_term) {
                return Err("a checkpoint contains entries that are not in the log before it");
            }
            if kept.newest.map(|one| one.number) < group.kept.newest.map(|one| one.number) {
                return Err("the newest checkpoint is older than the one before");
            }
        }
        Record::Truncate { shard, last } => {
            let group = group(shard);
            if last.index >= group.last_index || last.term > group.last_term {
                return Err("a truncation keeps entries that do not exist");
            }
            if last.index < group.commit {
                return Err("a truncation removes committed entries");
            }
        }
        Record::ReceivedCheckpoint { shard, kept } => {
            let group = group(shard);
            let (Some(newest), None) = (kept.newest, kept.older) else {
                return Err("a received checkpoint is missing, or is not the only one");
            };
            if newest.from.index <= group.commit {
                return Err("a received checkpoint is older than the commit index");
            }
            if newest.from.term > group.term || group.kept.newest.is_some_and(|known| known.number >= newest.number) {
                return Err("a received checkpoint has an old number, or a term that is too high");
            }
        }
        Record::ReplicaAdded { shard, replica } => {
            if replica <= group(shard).replica {
                return Err("a new replica does not have a new id");
            }
        }
        Record::ReplicaRemoved { shard, replica } => {
            let known = group(shard).replica;
            if replica == ReplicaId::NONE || (known != ReplicaId::NONE && known != replica) {
                return Err("a replica is removed that does not exist");
            }
        }
        Record::Split { shard, replica, entry, children } => {
            if children[0] <= shard || children[1] <= children[0] || children.iter().any(|one| groups.contains_key(one))
            {
                return Err("the children of a split are not new");
            }
            check_split(group(shard), replica, entry)?;
        }
    }
    Ok(())
}

/// Checks that a replica that was removed or split has only the records that may follow that.
fn check_life_cycle(group: GroupState, record: &Record) -> Result<(), &'static str> {
    if group.has_ended && !matches!(record, Record::ReplicaAdded { .. }) {
        return Err("there are records of a replica after its removal");
    }
    if group.is_split && !matches!(record, Record::Checkpoint { .. } | Record::ReplicaRemoved { .. }) {
        return Err("there are records of a replica after its split");
    }
    Ok(())
}

fn check_split(parent: GroupState, replica: ReplicaId, entry: EntryId) -> Result<(), &'static str> {
    if replica == ReplicaId::NONE || (parent.replica != ReplicaId::NONE && parent.replica != replica) {
        return Err("a replica is split that does not exist");
    }
    let follows_log = (1..u64::MAX).contains(&entry.index.0) && entry.index.0 - 1 <= parent.last_index.0;
    if !follows_log || entry.term > parent.term {
        return Err("a split entry does not follow the log");
    }
    Ok(())
}

pub(super) fn refusal(case: RecoveryCase, epoch: SegmentEpoch, offset: u64, what: String) -> RecoveryError {
    RecoveryError { case, file: segment_file_name(epoch), offset, what }
}

fn io(epoch: SegmentEpoch, offset: u64, error: &DiskError) -> RecoveryError {
    refusal(RecoveryCase::Io, epoch, offset, error.to_string())
}

fn io_file(file: String, error: &DiskError) -> RecoveryError {
    RecoveryError { case: RecoveryCase::Io, file, offset: 0, what: error.to_string() }
}

const _: () = assert!(WRITE_START_BYTES + RECORD_HEADER_BYTES < super::sector::SECTOR_DATA_BYTES);
