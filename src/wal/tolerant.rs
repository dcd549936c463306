//! The tolerant reader: returns every record that is left in a damaged log, and reports the gaps. Salvage uses it.
//!
//! | damage | what the reader does |
//! |---|---|
//! | a record | steps over it; the stored checksum continues the chain |
//! | a sector, so that the next record cannot be found | continues with the next write, which its stamp marks |
//! | a block cannot be read, or a file is too short | treats those bytes as damaged sectors |
//! | a segment's header | reads the records after it all the same |
//! | a segment is missing | continues with the next one |
//!
//! A record is returned only if its checksum is right. Each has its LSN, so a gap shows when the next record begins
//! later than the previous one ended. Only a gap at the end of the log has no known size.
//!
//! LSNs also decide where a segment ends: at the start of the next one. That excludes late writes of dead processes
//! (rule W2) and segments that were merged into a later one, even if headers are damaged.
//!
//! If [`recovery`](super::recovery) accepts a log, this reader returns the same records and no gap. It shares the limit
//! of recovery: a last write that reads as blank looks like one that never happened. If the newest segment is in a
//! recycled file and its header is lost, stale sectors cannot be told from overwritten ones, so the end counts as damaged.

use super::disk_op::{AlignedBuffer, parse_segment_file_name};
use super::record::{Chain, RECORD_HEADER_BYTES, RecordHeader, RecordKind, u32_at, u64_at};
use super::recovery::{FirstWrite, FoundWrite, LogReader, UnusedSpace, parse_record};
use super::sector::{Sector, disk_bytes, gather, is_zero};
use super::segment::{GroupState, SegmentHeader};
use super::writer::WRITE_START_BYTES;
use super::{Record, SegmentDir, WalConfig, WalIdentity};
use dkc_types::ids::{Lsn, SegmentEpoch, ShardId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};

#[cfg(test)]
mod tests;

/// Size of a read. After an error its blocks are read one by one.
const READ_BYTES: usize = 1 << 20;
/// After this many damaged records the reader gives up the rest of a write. It bounds the work for garbage.
const DAMAGED_RECORDS_MAX: usize = 16;
/// Stands for bytes that cannot be read. Zeros would look like unused space.
const UNREADABLE: u8 = 0xff;

/// What the reader finds, in the order of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// An intact record.
    Record(Record),
    /// A segment's header: the state of every group at this position.
    Groups(Vec<(ShardId, GroupState)>),
    /// Records may be missing here.
    Gap,
    /// Also a gap, but the header is lost that fixed the end of the previous segment. So the last records before it may
    /// be from a late write, in place of lost ones.
    LostHeader,
}

/// What is missing in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogDamage {
    /// Number of gaps between intact records.
    pub gaps: u64,
    /// Bytes of the records that are missing in these gaps.
    pub gap_bytes: u64,
    /// Number of places where [`Found::LostHeader`] was reported.
    pub lost_headers: u64,
    /// The oldest segment is missing, or its header is damaged.
    pub is_start_damaged: bool,
    /// Any number of records may be missing after the last intact one.
    pub is_end_damaged: bool,
    /// Bytes of segments that the disk did not return.
    pub unreadable_bytes: u64,
}

impl LogDamage {
    /// Whether any record may be missing.
    #[must_use]
    pub fn may_lack_records(&self) -> bool {
        self.gaps > 0 || self.lost_headers > 0 || self.is_start_damaged || self.is_end_damaged
    }
}

/// A log that may be damaged, with the segments that belong to it.
#[derive(Clone, Debug)]
pub struct TolerantLog {
    identity: WalIdentity,
    config: WalConfig,
    /// Segments that have intact content, oldest first.
    segments: Vec<Segment>,
    /// What the files alone show.
    damage: LogDamage,
}

/// A segment with intact content.
#[derive(Clone, Copy, Debug)]
struct Segment {
    epoch: SegmentEpoch,
    /// Where its intact content begins.
    start: Lsn,
    /// The segment that ends at `start`, if that is known.
    previous: Option<SegmentEpoch>,
    /// The oldest segment that was still needed, if the header is intact.
    oldest: Option<SegmentEpoch>,
}

impl TolerantLog {
    /// Finds the segments of a log. `opened_before` says whether a log must exist.
    pub fn open(dir: &mut dyn SegmentDir, identity: WalIdentity, config: WalConfig, opened_before: bool) -> Self {
        let files = dir.list().unwrap_or_default();
        let mut epochs: Vec<_> = files.iter().filter_map(|file| parse_segment_file_name(&file.name)).collect();
        epochs.sort_unstable();

        // Go from the newest file back to the oldest one that the newest intact header still needs.
        let mut scanner = Scanner::new(dir, identity, config);
        let mut log = TolerantLog { identity, config, segments: Vec::new(), damage: LogDamage::default() };
        let mut oldest = None;
        let mut above = None;
        for &epoch in epochs.iter().rev() {
            if Some(epoch) < oldest {
                break;
            }

            let beginning = scanner.beginning(epoch);
            if log.segments.is_empty() {
                // Prepared segments follow the newest used one without a gap.
                let is_next = above.replace(epoch).is_none_or(|above| epoch.next() == above);
                log.damage.is_end_damaged |= !is_next || matches!(beginning, Beginning::Unreadable);
            }

            // A segment that does not precede the one after it was merged into a later one, and is left out.
            let Beginning::Used(segment) = beginning else { continue };
            let precedes =
                |next: &Segment| segment.start <= next.start && next.previous.is_none_or(|named| epoch <= named);
            if log.segments.last().is_none_or(precedes) {
                oldest = oldest.or(segment.oldest);
                log.damage.is_start_damaged =
                    segment.start > Lsn(0) && (segment.oldest.is_none() || Some(epoch) > oldest);
                log.segments.push(segment);
            }
        }

        log.segments.reverse();
        log.damage.is_end_damaged |= log.segments.is_empty() && opened_before;
        log
    }

    /// Passes all that is left of the log to `visit`, each with the LSN just past it.
    pub fn read(&self, dir: &mut dyn SegmentDir, visit: &mut dyn FnMut(Lsn, Found)) -> LogDamage {
        let mut damage = self.damage.clone();
        let mut scanner = Scanner::new(dir, self.identity, self.config);
        let mut lsn = self.segments.first().map_or(Lsn(0), |oldest| oldest.start);
        if damage.is_start_damaged {
            visit(lsn, Found::Gap);
        }

        for (position, &Segment { epoch, .. }) in self.segments.iter().enumerate() {
            let next = self.segments.get(position + 1);
            let limit = next.map(|next| next.start);
            damage.unreadable_bytes += scanner.load(epoch);
            let ends_cleanly = scanner.scan(epoch, limit.is_none(), &mut |item| {
                let (start, end, found) = match item {
                    Item::Header(header) => (header.start, header.start, Found::Groups(header.groups)),
                    Item::Record { start, end, record } => (start, end, Found::Record(record)),
                };

                // What lies past the start of the next segment is a late write of a dead process.
                if start < lsn || limit.is_some_and(|limit| end > limit) {
                    return;
                }
                if start > lsn {
                    damage.gaps += 1;
                    damage.gap_bytes += start.0 - lsn.0;
                    visit(start, Found::Gap);
                }
                lsn = end;
                visit(end, found);
            });

            damage.is_end_damaged |= limit.is_none() && !ends_cleanly;
            if next.is_some_and(|next| next.previous != Some(epoch)) {
                damage.lost_headers += 1;
                visit(lsn, Found::LostHeader);
            }
        }

        if damage.is_end_damaged {
            visit(lsn, Found::Gap);
        }
        damage
    }
}

/// How a segment begins.
enum Beginning {
    /// It was prepared and never used, or its header is torn.
    Unused,
    /// Nothing in it is intact, or it belongs to another log.
    Unreadable,
    Used(Segment),
}

/// Intact content of a segment.
enum Item {
    Header(SegmentHeader),
    /// A record, with the LSNs of its start and its end.
    Record {
        start: Lsn,
        end: Lsn,
        record: Record,
    },
}

impl Item {
    fn parse(header: &RecordHeader, payload: &[u8]) -> Option<Item> {
        if header.kind == RecordKind::SegmentStart {
            return SegmentHeader::decode(payload).ok().map(Item::Header);
        }
        let record = parse_record(header, payload).ok()?;
        let start = Lsn(header.lsn.0.checked_sub(record.stream_bytes() as u64)?);
        Some(Item::Record { start, end: header.lsn, record })
    }
}

/// Reads one segment at a time.
struct Scanner<'d> {
    /// Holds the bytes of the segment, and decides where an undamaged log ends.
    reader: LogReader<'d>,
    /// The stream bytes of one write.
    stream: Vec<u8>,
}

impl<'d> Scanner<'d> {
    fn new(dir: &'d mut dyn SegmentDir, identity: WalIdentity, config: WalConfig) -> Scanner<'d> {
        Scanner { reader: LogReader::new(dir, identity, config), stream: Vec::new() }
    }

    /// Finds out where the content of a segment begins: from its header, or else from its first intact record.
    fn beginning(&mut self, epoch: SegmentEpoch) -> Beginning {
        let mut first = None;
        match self.reader.first_write(epoch) {
            Ok(FirstWrite::Blank | FirstWrite::Torn) => return Beginning::Unused,
            Ok(FirstWrite::Header(header, ..)) => first = Some(Item::Header(*header)),
            Err(_) => {
                self.load(epoch);
                if self.scan(epoch, true, &mut |item| _ = first.get_or_insert(item)) && first.is_none() {
                    return Beginning::Unused;
                }
            }
        }

        let WalIdentity { cluster, node, .. } = self.reader.identity;
        match first {
            Some(Item::Header(header)) if (header.cluster, header.node) == (cluster, node) => {
                let previous = Some(header.previous.epoch);
                let oldest = Some(header.oldest);
                Beginning::Used(Segment { epoch, start: header.start, previous, oldest })
            }
            Some(Item::Record { start, .. }) => {
                // Both records of the header's write have the LSN of the segment's start. One of them may be left.
                gather(&self.reader.window.bytes[..WAL_SECTOR_BYTES], &mut self.stream);
                let is_first = [0, WRITE_START_BYTES].iter().any(|&record| lsn_of(&self.stream[record..]) == start);
                let previous = is_first.then_some(SegmentEpoch(epoch.0.saturating_sub(1)));
                Beginning::Used(Segment { epoch, start, previous, oldest: None })
            }
            Some(Item::Header(_)) | None => Beginning::Unreadable,
        }
    }

    /// Reads a whole segment. Returns how many of its bytes cannot be read.
    fn load(&mut self, epoch: SegmentEpoch) -> u64 {
        let LogReader { dir, window, config, .. } = &mut self.reader;
        let buffer = window.widen(config.segment_bytes);
        let mut scratch = AlignedBuffer::zeroed(0);
        let mut read = |offset: usize, into: &mut [u8]| {
            scratch.resize_zeroed(into.len());
            dir.read(epoch, offset as u64, &mut scratch).map(|()| into.copy_from_slice(&scratch)).is_ok()
        };

        let mut unreadable = 0;
        for (offset, chunk) in (0..).step_by(READ_BYTES).zip(buffer.chunks_mut(READ_BYTES)) {
            if read(offset, chunk) {
                continue;
            }
            for (offset, block) in (offset..).step_by(WAL_BLOCK_BYTES).zip(chunk.chunks_mut(WAL_BLOCK_BYTES)) {
                if !read(offset, block) {
                    block.fill(UNREADABLE);
                    unreadable += block.len() as u64;
                }
            }
        }
        unreadable
    }

    /// Passes the intact content of the loaded segment to `visit`. Returns whether nothing is damaged after the last of
    /// it. Only the newest segment can end with a torn write, which is left out.
    fn scan(&mut self, epoch: SegmentEpoch, is_newest: bool, visit: &mut dyn FnMut(Item)) -> bool {
        let mut chain = Chain { store: self.reader.identity.store, epoch, crc: 0 };
        let mut offset = 0;
        let mut ends_cleanly = true;
        let length = self.reader.window.bytes.len();
        self.reader.unused = UnusedSpace::Unknown;
        while offset < length {
            let mut probe = chain;
            if is_newest
                && let Ok(FoundWrite::End | FoundWrite::Torn) =
                    self.reader.classify_write(epoch, offset as u64, &mut probe)
            {
                break;
            }

            // After a damaged write, reading continues at the next block that is stamped as the start of a write.
            let is_start =
                |offset: &usize| self.reader.sector(epoch, (offset / WAL_SECTOR_BYTES) as u64) == Sector::Start;
            let next_start = (offset..length).step_by(WAL_BLOCK_BYTES).skip(1).find(is_start).unwrap_or(length);
            let end = next_start.min(offset + self.reader.config.write_bytes_max);
            gather(&self.reader.window.bytes[offset..end], &mut self.stream);
            let is_stamped = is_start(&offset);
            let complete = scan_write(&self.stream, is_stamped, &mut chain, &mut |item| {
                if let Item::Header(header) = &item {
                    self.reader.unused = UnusedSpace::of(epoch, header);
                }
                visit(item);
            });
            ends_cleanly = complete.is_some();
            offset = complete.map_or(next_start, |stream_bytes| offset + disk_bytes(stream_bytes));
        }
        ends_cleanly
    }
}

/// Passes the intact records of the write that begins `stream` to `visit`. If its last record is intact, returns the
/// stream bytes of the write.
fn scan_write(stream: &[u8], is_stamped: bool, chain: &mut Chain, visit: &mut dyn FnMut(Item)) -> Option<usize> {
    let (start, records) = stream.split_at(WRITE_START_BYTES);
    let declared = u64_at(start, RECORD_HEADER_BYTES);
    let mut lsn = lsn_of(start);
    if chain.open(start).is_err() {
        // Without the stamp and the chain nothing shows that these bytes belong here.
        if !is_stamped {
            return None;
        }
        step_over(chain, stream, &[WRITE_START_BYTES])?;
    }

    let mut rest = records;
    let mut damaged = 0;
    while damaged < DAMAGED_RECORDS_MAX && !is_zero(rest.get(..RECORD_HEADER_BYTES)?) {
        let Ok((header, payload, after)) = chain.open(rest) else {
            // The length of a record also follows from its LSN.
            let by_length = RECORD_HEADER_BYTES + u32_at(rest, 4) as usize;
            let by_lsn = lsn_of(rest).0.wrapping_sub(lsn.0) as usize;
            rest = &rest[step_over(chain, rest, &[by_length, by_lsn])?..];
            damaged += 1;
            continue;
        };

        rest = after;
        lsn = header.lsn;
        let Some(item) = Item::parse(&header, payload) else { continue };
        visit(item);
        if (records.len() - rest.len()) as u64 == declared {
            return Some(stream.len() - rest.len());
        }
    }
    None
}

/// The LSN in the header of a record that may be damaged.
fn lsn_of(record: &[u8]) -> Lsn {
    Lsn(u64_at(record, 8))
}

/// Moves the chain past the damaged record that begins `stream`, and returns the record's length. Of the possible
/// `lengths` it prefers one at which an intact record follows.
fn step_over(chain: &mut Chain, stream: &[u8], lengths: &[usize]) -> Option<usize> {
    let mut lengths = lengths.iter().copied().filter(|length| (RECORD_HEADER_BYTES..=stream.len()).contains(length));
    let stored = u32_at(stream, 0);
    for length in lengths.clone() {
        // If the checksum itself is damaged, the next record continues the computed one.
        let computed = chain.crc_of(&stream[4..RECORD_HEADER_BYTES], &stream[RECORD_HEADER_BYTES..length]);
        let continues = |&crc: &u32| Chain { crc, ..*chain }.open(&stream[length..]).is_ok();
        if let Some(crc) = [stored, computed].into_iter().find(continues) {
            chain.crc = crc;
            return Some(length);
        }
    }
    chain.crc = stored;
    lengths.next()
}
