//! Reading a log without opening its store, for tools that show what a directory or a single file contains.
//!
//! A store knows which log it opens. A tool has to find out: the stamp of a segment's first sector identifies the store
//! (there are few, so each is tried), and the header after it names cluster, node and sizes. Everything else is read by
//! the code of [`recovery`](super::recovery), so a tool finds what a start would find. Nothing is ever changed.
//!
//! ```text
//! look_over        the files, their headers, and the log's owner ──► Survey::read, Survey::examine
//! examine_segment  one segment by itself, up to the end that the next one names
//! ```
//!
//! Reading one segment checks less than reading the log: not whether it continues the one before.

use super::disk_op::parse_segment_file_name;
use super::recovery::{
    FirstWrite, LogReader, RecordPosition, Recovered, RecoveryCase, RecoveryError, SegmentWithHeader, refusal,
};
use super::sector::{Sector, inspect};
use super::segment::{SegmentEnd, SegmentHeader};
use super::segment_dir::SegmentDir;
use super::{AlignedBuffer, Record, WalConfig, WalIdentity};
use dkc_types::ids::{ClusterId, NodeId, SegmentEpoch, StoreId};
use dkc_types::limits::{STORES_MAX, WAL_BLOCK_BYTES, WAL_SECTOR_BYTES, WAL_SEGMENT_BYTES_MAX, WAL_WRITE_BYTES_MAX};

/// What a segment's first write contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// Blank: the segment was prepared and never used.
    Unused,
    /// A header that was not written completely.
    Torn,
    /// Nothing readable, in a file that the log no longer needs. A power failure may have interrupted its recycling.
    Obsolete,
    /// A header, and the store that its stamps identify.
    Header(StoreId, Box<SegmentHeader>),
}

/// A segment's file.
#[derive(Clone, Debug)]
pub struct SegmentView {
    /// The epoch in its file name; never the highest possible one.
    pub epoch: SegmentEpoch,
    /// Its length.
    pub bytes: u64,
    /// Its first write, or why that cannot be read.
    pub beginning: Result<Beginning, RecoveryError>,
}

/// The files of a log, each looked at separately.
#[derive(Clone, Debug)]
pub struct LogView {
    /// Segments, oldest first.
    pub segments: Vec<SegmentView>,
    /// The log's owner and its sizes, from the newest readable header. None if no header can be read.
    pub owner: Option<(WalIdentity, WalConfig)>,
}

/// Lists a log's segments and reads their headers.
///
/// # Errors
/// The directory cannot be read.
pub fn read_headers(dir: &mut dyn SegmentDir) -> Result<LogView, RecoveryError> {
    let unlisted = |error: crate::DiskError| RecoveryError {
        case: RecoveryCase::Io,
        file: "the log's directory".into(),
        offset: 0,
        what: error.to_string(),
    };
    let files = dir.list().map_err(unlisted)?;
    let mut segments: Vec<SegmentView> = files
        .iter()
        .filter_map(|file| Some((parse_segment_file_name(&file.name)?, file.bytes)))
        .map(|(epoch, bytes)| SegmentView { epoch, bytes, beginning: beginning(dir, epoch, bytes) })
        .collect();
    segments.sort_unstable_by_key(|segment| segment.epoch);

    let owner = segments.iter().rev().find_map(|segment| match &segment.beginning {
        Ok(Beginning::Header(store, header)) => owner(segment.epoch, *store, header).ok(),
        _ => None,
    });

    let oldest_needed = segments.iter().rev().find_map(|segment| match &segment.beginning {
        Ok(Beginning::Header(_, header)) => Some(header.oldest),
        _ => None,
    });
    for segment in segments.iter_mut().filter(|segment| Some(segment.epoch) < oldest_needed) {
        if !matches!(segment.beginning, Ok(Beginning::Header(..))) {
            segment.beginning = Ok(Beginning::Obsolete);
        }
    }
    Ok(LogView { segments, owner })
}

/// Reads the first write of a segment of `bytes`.
///
/// # Errors
/// It is neither zeros nor a header, or it cannot be read.
pub fn beginning(dir: &mut dyn SegmentDir, epoch: SegmentEpoch, bytes: u64) -> Result<Beginning, RecoveryError> {
    let whole = bytes / WAL_BLOCK_BYTES as u64 * WAL_BLOCK_BYTES as u64;
    if !(WAL_BLOCK_BYTES as u64..=WAL_SEGMENT_BYTES_MAX).contains(&whole) {
        let what = format!("the file has {bytes} bytes; segments have 4096 to {WAL_SEGMENT_BYTES_MAX}");
        return Err(refusal(RecoveryCase::WrongSize, epoch, bytes, what));
    }

    // Without the header, the largest sizes that fit the file are assumed. Cluster and node are not checked.
    let write_bytes_max = whole.min(WAL_WRITE_BYTES_MAX as u64) as usize;
    let mut config = WalConfig { segment_bytes: whole, write_bytes_max, keeps_all: false };

    // Stale stamps are only known to differ from the new ones of their own store. So if the store has to be guessed,
    // only the zeroed head is read.
    let store = store_of(dir, epoch)?;
    if store.is_none() {
        config.segment_bytes = whole.min(config.head_bytes());
    }
    let store = store.unwrap_or(StoreId(0));
    let identity = WalIdentity { cluster: ClusterId(0), node: NodeId(0), store };
    Ok(match LogReader::new(dir, identity, config).first_write_unchecked(epoch)? {
        FirstWrite::Blank => Beginning::Unused,
        FirstWrite::Torn => Beginning::Torn,
        FirstWrite::Header(header, ..) => Beginning::Header(store, header),
    })
}

/// The store whose stamp the first block carries, if it has a valid one.
fn store_of(dir: &mut dyn SegmentDir, epoch: SegmentEpoch) -> Result<Option<StoreId>, RecoveryError> {
    let mut block = AlignedBuffer::zeroed(WAL_BLOCK_BYTES);
    dir.read(epoch, 0, &mut block).map_err(|error| refusal(RecoveryCase::Io, epoch, 0, error.to_string()))?;
    // Any sector of a torn header may be missing.
    let stamped = |store: &StoreId| {
        let mut sectors = (0..).zip(block.as_chunks::<WAL_SECTOR_BYTES>().0);
        sectors.any(|(number, sector)| matches!(inspect(sector, *store, epoch, number), Sector::Start | Sector::Within))
    };
    Ok((0..STORES_MAX as u16).map(StoreId).find(stamped))
}

/// The log's owner and its sizes according to a header. The sizes are checked before memory is allocated for them.
fn owner(
    epoch: SegmentEpoch,
    store: StoreId,
    header: &SegmentHeader,
) -> Result<(WalIdentity, WalConfig), RecoveryError> {
    let block = WAL_BLOCK_BYTES as u64;
    let segment = header.segment_bytes;
    let write = header.write_bytes_max;
    let fits = |bytes: u64, max: u64| bytes.is_multiple_of(block) && (block..=max).contains(&bytes);
    if !fits(segment, WAL_SEGMENT_BYTES_MAX) || !fits(write, segment.min(WAL_WRITE_BYTES_MAX as u64)) {
        let what = format!("the header has invalid sizes: {segment} bytes for segments, up to {write} for writes");
        return Err(refusal(RecoveryCase::HeaderUnreadable, epoch, 0, what));
    }
    let identity = WalIdentity { cluster: header.cluster, node: header.node, store };
    Ok((identity, WalConfig { segment_bytes: segment, write_bytes_max: write as usize, keeps_all: false }))
}

/// Reads one segment by itself, up to the end that the next segment names. If no next segment can be read, up to the
/// end of its own log. Passes every record to `visit` in order. A segment that was never used has no records.
///
/// # Errors
/// Its content is damaged or cannot be read.
pub fn read_segment(
    dir: &mut dyn SegmentDir,
    segment: &SegmentView,
    visit: &mut dyn FnMut(RecordPosition, Record) -> Result<(), String>,
) -> Result<Recovered, RecoveryError> {
    let epoch = segment.epoch;
    let (store, header) = match segment.beginning.clone()? {
        Beginning::Header(store, header) => (store, header),
        Beginning::Unused | Beginning::Torn | Beginning::Obsolete => {
            let case = if segment.beginning == Ok(Beginning::Torn) {
                RecoveryCase::TornHeader
            } else {
                RecoveryCase::Prepared
            };
            return Ok(Recovered { case, ..Recovered::starting_with(&SegmentHeader::default()) });
        }
    };

    // The sizes come from the header, because no store says what to expect.
    let (identity, config) = owner(epoch, store, &header)?;
    if segment.bytes != config.segment_bytes {
        let what = format!("the file has {} bytes, its header says {}", segment.bytes, config.segment_bytes);
        return Err(refusal(RecoveryCase::WrongSize, epoch, segment.bytes, what));
    }

    let fixed_end = end_by_successor(dir, segment)?;
    let mut reader = LogReader::new(dir, identity, config);
    let FirstWrite::Header(header, after_header) = reader.first_write(epoch)? else {
        return Err(refusal(
            RecoveryCase::HeaderUnreadable,
            epoch,
            0,
            "the header disappeared while it was being read".into(),
        ));
    };

    let used = SegmentWithHeader { epoch, header: *header, after_header };
    let mut recovered = Recovered::starting_with(&used.header);
    reader.replay_segment(&used, fixed_end, &mut recovered, visit)?;
    Ok(recovered)
}

/// The end of this segment that the next one names; none if no next segment names it. Segments between the two may have
/// been merged.
fn end_by_successor(dir: &mut dyn SegmentDir, segment: &SegmentView) -> Result<Option<SegmentEnd>, RecoveryError> {
    let io = |error: crate::DiskError| refusal(RecoveryCase::Io, segment.epoch, 0, error.to_string());
    let files = dir.list().map_err(io)?;
    let epochs = files.iter().filter_map(|file| Some((parse_segment_file_name(&file.name)?, file.bytes)));
    let Some((next, bytes)) = epochs.filter(|(epoch, _)| *epoch > segment.epoch).min() else { return Ok(None) };
    Ok(match beginning(dir, next, bytes) {
        Ok(Beginning::Header(_, header)) if header.previous.epoch == segment.epoch => Some(header.previous),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{CONFIG, FILE_USES, IDENTITY, MemoryLogDir, Shard, SmallLog, small_log};
    use crate::inspection::*;
    use crate::record::{Chain, RecordHeader, RecordKind};
    use crate::sector::{disk_bytes, spread};
    use crate::{GroupState, LogSummary, segment_file_name};
    use dkc_types::ids::{Index, Lsn, Micros, ShardId, Term};

    const FIRST: SegmentEpoch = SegmentEpoch(1);

    /// A log of several segments, and the records in it.
    fn long_log() -> (MemoryLogDir, Vec<Record>) {
        let mut dir = MemoryLogDir::default();
        let (mut wal, _) = dir.open();
        let mut shard = Shard { shard: ShardId(1), last: 0 };
        let mut records = vec![shard.hard_state(1)];
        records.extend((0..60).map(|_| shard.entry(1, 3_000)));
        for record in &records {
            wal.append(record.clone());
            dir.drive(&mut wal, Micros(0));
        }
        assert!(wal.segment() >= SegmentEpoch(4), "the log spans segments");
        (dir, records)
    }

    fn segment_of(dir: &mut MemoryLogDir, epoch: SegmentEpoch) -> SegmentView {
        let view = read_headers(dir).expect("it is listed");
        view.segments.into_iter().find(|segment| segment.epoch == epoch).expect("it is there")
    }

    #[test]
    fn inspection_finds_the_owner_of_a_log_and_reads_its_records_without_changing_it() {
        let (mut dir, records) = long_log();
        let view = read_headers(&mut dir).expect("it is listed");
        assert_eq!(view.owner, Some((IDENTITY, CONFIG)));
        let unused = view.segments.iter().filter(|segment| segment.beginning == Ok(Beginning::Unused)).count();
        assert_eq!(unused, 2, "two are prepared ahead");
        let before = dir.files.clone();
        let (mut found, mut last) = (Vec::new(), Lsn(0));
        let survey = LogSummary::read(&mut dir, IDENTITY, CONFIG, true).expect("nothing is wrong");
        let recovered = survey.replay_read_only(&mut dir, &mut |place, record| {
            assert!(place.lsn > last && place.offset.is_multiple_of(WAL_BLOCK_BYTES as u64));
            last = place.lsn;
            found.push(record);
            Ok(())
        });
        let recovered = recovered.expect("nothing is wrong");
        assert_eq!((found, recovered.lsn, recovered.removed.len()), (records, last, 2));
        assert!(dir.files == before && dir.made_durable.is_empty(), "nothing was changed");
    }

    #[test]
    fn reading_segments_one_by_one_returns_all_records_of_the_log() {
        let (mut dir, records) = long_log();
        let mut found = Vec::new();
        for segment in read_headers(&mut dir).expect("it is listed").segments {
            let mut visit = |_: RecordPosition, record: Record| {
                found.push(record);
                Ok(())
            };
            let recovered = read_segment(&mut dir, &segment, &mut visit).expect("nothing is wrong");
            assert_eq!(recovered.case == RecoveryCase::Prepared, segment.beginning == Ok(Beginning::Unused));
        }
        assert_eq!(found, records);
    }

    /// W2: a write that reaches the disk after the next segment has fixed this one's end is not part of the log.
    #[test]
    fn what_lies_behind_a_fixed_end_is_not_looked_at() {
        // A restart opens the second segment, although there is room in the first.
        let (mut dir, ..) = small_log();
        let (mut wal, _) = dir.open();
        dir.drive(&mut wal, Micros(0));
        let second = segment_of(&mut dir, SegmentEpoch(2));
        let Ok(Beginning::Header(_, header)) = &second.beginning else { panic!("it is in use") };
        let end = header.previous.offset as usize;
        dir.file(FIRST)[end..end + WAL_SECTOR_BYTES].fill(7);
        let first = segment_of(&mut dir, FIRST);
        read_segment(&mut dir, &first, &mut |_, _| Ok(())).expect("its end is fixed");
        dir.files.remove(&segment_file_name(SegmentEpoch(2)));
        let error = read_segment(&mut dir, &first, &mut |_, _| Ok(())).expect_err("nothing says that it has ended");
        assert_eq!(error.case, RecoveryCase::SectorForeign);
    }

    /// A segment with one changed byte is refused, or its records are unchanged and the junk is reported. It never
    /// yields records that were not written.
    #[test]
    fn every_flipped_byte_is_reported_or_harmless() {
        for log in FILE_USES.map(SmallLog::new).map(SmallLog::first_segment_only) {
            let SmallLog { dir, records, .. } = log.clone();
            for place in 0..10 * WAL_BLOCK_BYTES {
                let mut damaged = dir.clone();
                damaged.file(log.epoch)[place] ^= 0x41;
                let segment = segment_of(&mut damaged, log.epoch);
                let mut found = Vec::new();
                let mut visit = |_: RecordPosition, record: Record| {
                    found.push(record);
                    Ok(())
                };
                match read_segment(&mut damaged, &segment, &mut visit) {
                    Ok(recovered) => {
                        let is_stale = log.epoch > SegmentEpoch(1) && place as u64 >= recovered.end.offset;
                        let is_unchecked = is_stale && place % WAL_SECTOR_BYTES >= crate::sector::STAMP_BYTES;
                        assert!(found == records && recovered.junk.is_empty() == is_unchecked, "byte {place}");
                    }
                    Err(_) => assert_eq!(found, records[..found.len()], "byte {place}"),
                }
            }
        }
    }

    #[test]
    fn a_segment_with_the_wrong_length_or_name_is_an_error() {
        let (dir, ..) = small_log();
        for (bytes, epoch) in [(0, 1), (100, 1), (4_096, 1), (8_191, 1), (100_000, 1), (64 << 10, u64::MAX - 1)] {
            let mut other = dir.clone();
            let mut content = other.file(FIRST).clone();
            content.resize(bytes, 0);
            other.files.clear();
            other.files.insert(segment_file_name(SegmentEpoch(epoch)), content);
            let segment = segment_of(&mut other, SegmentEpoch(epoch));
            assert!(read_segment(&mut other, &segment, &mut |_, _| Ok(())).is_err(), "{bytes} bytes as {epoch}");
        }
    }

    /// A segment with this header and one entry, with valid checksums.
    fn crafted(header: &SegmentHeader, start_payload: &[u8]) -> Vec<u8> {
        let mut chain = Chain { store: IDENTITY.store, epoch: FIRST, crc: 0 };
        let mut file = vec![0; CONFIG.segment_bytes as usize];
        let mut offset = 0;
        let record = |kind, index| {
            let (shard, term, lsn) = (ShardId(1), Term(1), Lsn(header.start.0.wrapping_add(56)));
            RecordHeader { kind, shard, term, index: Index(index), commit: Index(0), lsn }
        };
        let payload = header.encode();
        let writes = [
            (record(RecordKind::SegmentStart, 0), &payload[..], (payload.len() as u64 + 48).to_le_bytes().to_vec()),
            (
                record(RecordKind::Entry, header.groups[0].1.last_index.0.wrapping_add(1)),
                &[2; 8],
                start_payload.to_vec(),
            ),
        ];
        for (header, payload, start) in writes {
            let mut stream = Vec::new();
            chain.seal(&mut stream, &record(RecordKind::WriteStart, 0), &start);
            chain.seal(&mut stream, &header, payload);
            let bytes = disk_bytes(stream.len());
            spread(&stream, &mut file[offset..offset + bytes], IDENTITY.store, FIRST, offset as u64);
            offset += bytes;
        }
        file
    }

    /// Values that a healthy log never reaches, with valid checksums.
    #[test]
    fn headers_of_absurd_numbers_are_refused() {
        let group = GroupState { term: Term(1), ..GroupState::default() };
        let sound = SegmentHeader {
            cluster: IDENTITY.cluster,
            node: IDENTITY.node,
            segment_bytes: CONFIG.segment_bytes,
            write_bytes_max: CONFIG.write_bytes_max as u64,
            oldest: FIRST,
            groups: vec![(ShardId(1), group)],
            ..SegmentHeader::default()
        };
        let read = |header: &SegmentHeader, start_payload: &[u8]| {
            let mut dir = MemoryLogDir::default();
            dir.files.insert(segment_file_name(FIRST), crafted(header, start_payload));
            let segment = segment_of(&mut dir, FIRST);
            read_segment(&mut dir, &segment, &mut |_, _| Ok(()))
        };
        let start_payload = 56u64.to_le_bytes();
        assert_eq!(read(&sound, &start_payload).expect("a sound one is read").records, 1);
        let absurd: [fn(&mut SegmentHeader); 6] = [
            |header| header.segment_bytes = u64::MAX,
            |header| header.segment_bytes = 0,
            |header| header.write_bytes_max = u64::MAX - 4_095,
            |header| header.write_bytes_max = 0,
            |header| header.start = Lsn(u64::MAX - 20),
            |header| header.groups[0].1.last_index = Index(u64::MAX),
        ];
        for (number, change) in absurd.into_iter().enumerate() {
            let mut changed = sound.clone();
            change(&mut changed);
            assert!(read(&changed, &start_payload).is_err(), "change {number}");
        }
        for payload in [&[][..], &[0; 7], &u64::MAX.to_le_bytes()] {
            assert!(read(&sound, payload).is_err(), "{payload:?}");
        }
    }
}
