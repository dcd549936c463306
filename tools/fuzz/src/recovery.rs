//! Target `recovery`: damage to a log that was written correctly.
//!
//! The input chooses one of four logs, and then damages its files, step by step:
//!
//! ```text
//! 0  a bit flips                 u8 file │ u16 place │ u8 bit
//! 1  bytes are overwritten       u8 file │ u16 place │ u8 count │ the bytes
//! 2  a range becomes zero        u8 file │ u16 place │ u16 count
//! 3  whole sectors become zero   u8 file │ u8 first  │ u8 count
//! 4  a range is copied           u8 file │ u16 place │ u8 to file │ u16 place │ u16 count
//! 5  a file gets another length  u8 file │ u16 length
//! 6  a file disappears           u8 file
//! 7  two files are swapped       u8 file │ u8 file
//! 8  a file is copied to the next name, or over the file that has it   u8 file
//! 9  a file returns to an earlier state   u8 file │ u8 when
//! 10 a file is another store's   u8 file
//! 11 sectors of the last write are missing        u16 which of its first 16
//! ```
//!
//! What must hold, from the rules in `wal::recovery`:
//!
//! 1. The log is refused with an error that names the damage; or recovery finds a sequence of the records written, in
//!    order and without gaps, from the start of a segment that is no later than the first one still needed. It never
//!    finds a record that was not written.
//! 2. Only blank sectors and missing files can lose records. A sector is blank if it is zero, or has a stamp of the
//!    file's previous use. The first missing record was in a write of which a sector is now blank, or in a segment whose
//!    header has such a sector or whose file is missing. All other damage (flipped bits, older data, misplaced data) is
//!    refused, unless it is in unused space. A log cannot do better, because a torn last write looks the same.
//! 3. What a crash can leave is never refused: if only sectors of the last write are missing, everything before it is
//!    found.
//! 4. An accepted log can be used: reading it again finds the same records, and a record appended to it follows them.
//!    When it continues, it may drop records from its beginning, but only those whose content the headers of later
//!    segments repeat.

use std::collections::BTreeMap;
use std::rc::Rc;

use dkc::types::ids::{ClusterId, FormatLevel, Index, Micros, NodeId, ReplicaId, SegmentEpoch, ShardId, StoreId, Term};
use dkc::types::limits::WAL_SECTOR_BYTES;
use dkc::wal::inspection::{Beginning, beginning};
use dkc::wal::memory_dir::{LogWrite, MemoryLogDir};
use dkc::wal::recovery::RecoveryCase;
use dkc::wal::sector::{Sector, inspect};
use dkc::wal::{
    Record, Recovered, RecoveryError, Wal, WalConfig, WalIdentity, parse_segment_file_name, recover, segment_file_name,
};

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

pub(crate) const CONFIG: WalConfig = WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: false };
/// Steps of damage, at most.
const STEPS_MAX: usize = 32;

pub(crate) type Files = BTreeMap<String, Vec<u8>>;

thread_local! {
    static LOGS: [Log; 4] = [Log::short(), Log::long(), Log::released(), Log::merged()];
}

/// Runs the target; the module documentation describes the input.
pub fn recovery(input: &[u8], fault: Fault) {
    with_damaged_log(input, |log, files| log.check(files, fault));
}

/// Calls `check` with the log that the input chooses, and with its files after the damage.
pub(crate) fn with_damaged_log(input: &[u8], check: impl FnOnce(&Log, &Files)) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    LOGS.with(|logs| {
        let which = script.position(logs.len());
        let (log, other) = (&logs[which], &logs[(which + 1) % logs.len()]);
        let mut files = log.files.clone();
        for _ in 0..STEPS_MAX {
            if script.is_empty() {
                break;
            }
            damage(&mut files, &mut script, log, other);
        }
        check(log, &files);
    });
}

/// A log that was written correctly, and what it must contain.
pub(crate) struct Log {
    pub(crate) identity: WalIdentity,
    pub(crate) files: Files,
    /// The files after each write.
    history: Vec<Files>,
    /// Every record, with the write that it was in. All of them are durable.
    pub(crate) records: Vec<(Record, LogWrite)>,
    /// The number of the first record that is still needed.
    pub(crate) needed: usize,
}

/// A log that is being written.
struct LogWriter {
    dir: MemoryLogDir,
    wal: Wal,
    log: Log,
    last: [u64; 2],
}

impl LogWriter {
    fn begin(store: u16) -> LogWriter {
        let identity = WalIdentity { cluster: ClusterId(77), node: NodeId(5), store: StoreId(store) };
        let mut dir = MemoryLogDir::default();
        let recovered = recover(&mut dir, identity, CONFIG, false, &mut |_| Ok(())).expect("an empty log is recovered");
        let log = Log { identity, files: Files::new(), history: Vec::new(), records: Vec::new(), needed: 0 };
        let mut writer = LogWriter { wal: Wal::new(identity, CONFIG, &recovered), dir, log, last: [0; 2] };
        writer.dir.drive(&mut writer.wal, Micros(0));
        let hard_state =
            |shard| Record::HardState { shard: ShardId(shard), term: Term(1), vote: ReplicaId(1), commit: Index(0) };
        writer.write([0, 1].map(hard_state).to_vec());
        writer
    }

    fn entry(&mut self, shard: usize, bytes: usize) -> Record {
        self.last[shard] += 1;
        let index = self.last[shard];
        let payload = Rc::new(vec![index as u8 | 0x40; bytes]);
        let (shard, commit) = (ShardId(shard as u32), Index(index - 1));
        Record::Entry { shard, term: Term(1), index: Index(index), commit, payload }
    }

    /// Appends records and makes them durable: all in one write, or, if a segment ends between them, in one write each.
    fn write(&mut self, records: Vec<Record>) {
        let writes = self.dir.writes.len();
        for record in &records {
            self.wal.append(record.clone());
        }
        self.dir.drive(&mut self.wal, Micros(0));
        assert!(self.wal.is_all_durable(), "what was appended is durable");
        let written: Vec<LogWrite> = self.dir.writes[writes..].iter().copied().filter(|w| w.offset > 0).collect();
        assert!(written.len() == 1 || written.len() == records.len(), "which record is where? {written:?}");
        for (position, record) in records.into_iter().enumerate() {
            self.log.records.push((record, written[position.min(written.len() - 1)]));
        }
        self.log.history.push(self.dir.files.clone());
    }

    fn restart(&mut self) {
        let recovered =
            recover(&mut self.dir, self.log.identity, CONFIG, true, &mut |_| Ok(())).expect("nothing is wrong");
        self.wal = Wal::new(self.log.identity, CONFIG, &recovered);
    }

    /// Restarts as servers do: small segments are merged into one. It is written at once, so all of its records get the
    /// same position.
    fn restart_and_merge(&mut self) {
        self.restart();
        let writes = self.dir.writes.len();
        self.wal.merge_segments(&mut self.dir).expect("nothing is wrong");
        let Some(merged) = self.dir.writes.get(writes) else { return };
        for (_, written) in &mut self.log.records {
            if !self.dir.files.contains_key(&segment_file_name(written.epoch)) {
                *written = *merged;
            }
        }
    }

    fn end(mut self) -> Log {
        self.log.files = self.dir.files;
        self.log
    }
}

impl Log {
    /// One segment. The last write has two blocks.
    fn short() -> Log {
        let mut writer = LogWriter::begin(1);
        for bytes in [10, 600, 2_000, 5_000] {
            let entry = writer.entry(0, bytes);
            writer.write(vec![entry]);
        }
        writer.end()
    }

    /// Several segments and two shards, with a restart in between.
    fn long() -> Log {
        let mut writer = LogWriter::begin(2);
        for round in 0..24 {
            let entries = vec![writer.entry(0, 3_000), writer.entry(1, 100 * round)];
            writer.write(entries);
            if round == 12 {
                writer.restart();
            }
        }
        let entry = writer.entry(1, 40);
        writer.write(vec![entry]);
        writer.end()
    }

    /// Segments in files that are in their third use, and have stale sectors.
    fn released() -> Log {
        let mut writer = LogWriter::begin(3);
        writer.wal.set_level(FormatLevel::NEWEST);
        for _ in 0..100 {
            let entries = vec![writer.entry(0, 3_000), writer.entry(1, 200)];
            writer.write(entries);
            for shard in [0, 1] {
                writer.wal.release(ShardId(shard as u32), Index(writer.last[shard]));
            }
        }
        let mut log = writer.end();
        let (recovered, found) = log.read(&mut dir_of(&log.files), Fault::None).expect("nothing is wrong");
        let oldest = recovered.segments[0].epoch;
        assert_eq!(log.previous_use(oldest), Some(SegmentEpoch(4)), "files were reused");
        log.needed = log.first_record_of(oldest);
        assert_eq!(found.len(), log.records.len() - log.needed);
        log
    }

    /// A large segment, then a gap in the epochs, then the small segments of several short lives in one.
    fn merged() -> Log {
        let mut writer = LogWriter::begin(4);
        for life in 0..5 {
            for _ in 0..if life == 0 { 12 } else { 2 } {
                let entries = vec![writer.entry(0, if life == 0 { 3_000 } else { 300 }), writer.entry(1, 200)];
                writer.write(entries);
            }
            writer.restart_and_merge();
        }
        let entry = writer.entry(1, 40);
        writer.write(vec![entry]);
        let log = writer.end();
        let epochs: Vec<_> = log.files.keys().filter_map(|name| parse_segment_file_name(name)).collect();
        assert!(epochs.windows(2).any(|pair| pair[0].next() < pair[1]), "{epochs:?} has a gap");
        log
    }

    /// The segment that previously used the same file, if its sectors were kept.
    fn previous_use(&self, epoch: SegmentEpoch) -> Option<SegmentEpoch> {
        match beginning(&mut dir_of(&self.files), epoch, CONFIG.segment_bytes) {
            Ok(Beginning::Header(_, header)) => header.previous_use(epoch),
            _ => None,
        }
    }

    /// What a sector of the last write held before it.
    fn before_last_write(&self, number: usize) -> &[u8] {
        let (_, last) = self.records.last().expect("there are records");
        let file = self.history[self.history.len() - 2].get(&segment_file_name(last.epoch));
        file.map_or(&[0; WAL_SECTOR_BYTES][..], |file| &file[number * WAL_SECTOR_BYTES..][..WAL_SECTOR_BYTES])
    }

    fn first_record_of(&self, epoch: SegmentEpoch) -> usize {
        self.records.partition_point(|(_, written)| written.epoch < epoch)
    }

    pub(crate) fn read(&self, dir: &mut MemoryLogDir, fault: Fault) -> Result<(Recovered, Vec<Record>), RecoveryError> {
        let mut found = Vec::new();
        if fault.is_planted() {
            hide_damage(&mut dir.files, self.identity.store);
        }
        let recovered = recover(dir, self.identity, CONFIG, true, &mut |record| {
            found.push(record);
            Ok(())
        })?;
        Ok((recovered, found))
    }

    /// Checks the four rules of the module documentation.
    fn check(&self, files: &Files, fault: Fault) {
        let is_crash = self.is_crash(files);
        let mut dir = dir_of(files);
        let (recovered, found) = match self.read(&mut dir, fault) {
            Ok(found) => found,
            Err(error) => {
                assert_ne!(error.case, RecoveryCase::Io, "the directory answers: {error}");
                assert!(!is_crash, "what a crash can leave is refused: {error}");
                return;
            }
        };
        let first = recovered.segments.first().map_or(0, |used| self.first_record_of(used.epoch));
        assert!(first <= self.needed, "the log begins at record {first}, {} is needed", self.needed);
        let end = first + found.len();
        assert!(end <= self.records.len(), "more records than were written");
        for (found, (written, _)) in found.iter().zip(&self.records[first..]) {
            assert_eq!(found, written, "a record is found that was not written there");
        }
        if let Some((_, lost)) = self.records.get(end) {
            assert!(is_excused(self, files, *lost), "record {end} is lost, although {lost:?} is there");
        }
        if is_crash {
            let (_, last) = self.records.last().expect("there are records");
            assert!(self.records[end..].iter().all(|(_, lost)| lost == last), "a crash takes more than the last write");
        }
        self.check_going_on(dir, &recovered, found, fault);
    }

    /// Whether the files differ from the written ones only by missing sectors of the last write.
    fn is_crash(&self, files: &Files) -> bool {
        let (_, last) = self.records.last().expect("there are records");
        let last_name = segment_file_name(last.epoch);
        files.len() == self.files.len()
            && files.iter().zip(&self.files).all(|((name, now), (name_before, before))| {
                let torn = |(number, (now, before)): (usize, (&[u8], &[u8]))| {
                    let inside = number * WAL_SECTOR_BYTES >= last.offset
                        && number * WAL_SECTOR_BYTES < last.offset + last.bytes
                        && *name == last_name;
                    now == before || (inside && now == self.before_last_write(number))
                };
                let sectors = now.chunks(WAL_SECTOR_BYTES).zip(before.chunks(WAL_SECTOR_BYTES));
                name == name_before && now.len() == before.len() && sectors.enumerate().all(torn)
            })
    }

    /// What was accepted must be found again, and new records must follow it.
    fn check_going_on(&self, mut dir: MemoryLogDir, recovered: &Recovered, mut found: Vec<Record>, fault: Fault) {
        let again = self.read(&mut dir, fault);
        let same = matches!(&again, Ok((again, records)) if again.end == recovered.end && *records == found);
        assert!(same, "reading again finds {again:?}");
        let group = recovered.groups.get(&ShardId(0)).copied().unwrap_or_default();
        let index = group.last_index.next();
        let state =
            Record::HardState { shard: ShardId(0), term: Term(9), vote: ReplicaId(1), commit: group.last_index };
        let payload = Rc::new(vec![1; 100]);
        let entry = Record::Entry { shard: ShardId(0), term: Term(9), index, commit: group.last_index, payload };
        let mut wal = Wal::new(self.identity, CONFIG, recovered);
        for record in [state, entry] {
            wal.append(record.clone());
            found.push(record);
        }
        dir.drive(&mut wal, Micros(0));
        assert!(wal.is_all_durable(), "the log goes on");
        let (after, longer) = self.read(&mut dir, fault).expect("the log that went on is trusted");
        assert!(found.ends_with(&longer), "what was appended follows: {found:?} became {longer:?}");
        // The log drops a segment whose content the headers of later segments repeat, once such a segment is durable.
        for record in &found[..found.len() - longer.len()] {
            let repeated = match record {
                Record::HardState { shard, term, commit, .. } => {
                    after.groups.get(shard).is_some_and(|group| group.term >= *term && group.commit >= *commit)
                }
                Record::Entry { shard, index, .. } => {
                    after.base.get(shard).is_some_and(|group| group.last_index >= *index)
                }
                Record::Checkpoint { .. }
                | Record::Truncate { .. }
                | Record::ReceivedCheckpoint { .. }
                | Record::ReplicaAdded { .. }
                | Record::ReplicaRemoved { .. }
                | Record::Split { .. } => false,
            };
            assert!(repeated, "{record:?} is given up, and nothing repeats it: {after:?}");
        }
    }
}

pub(crate) fn dir_of(files: &Files) -> MemoryLogDir {
    MemoryLogDir { files: files.clone(), ..MemoryLogDir::default() }
}

/// The planted fault: damaged sectors become zeros, as if they had never been written.
fn hide_damage(files: &mut Files, store: StoreId) {
    for (name, file) in files {
        let Some(epoch) = parse_segment_file_name(name) else { continue };
        for (number, sector) in (0..).zip(file.as_chunks_mut::<WAL_SECTOR_BYTES>().0) {
            if inspect(sector, store, epoch, number) == Sector::Foreign {
                sector.fill(0);
            }
        }
    }
}

/// Whether a sector is missing in a write or in the header of its segment.
pub(crate) fn is_excused(log: &Log, files: &Files, lost: LogWrite) -> bool {
    let Some(file) = files.get(&segment_file_name(lost.epoch)) else { return true };
    // The header of a log with few groups is one block.
    let header = &file[..4_096.min(file.len())];
    let write = file.get(lost.offset..lost.offset + lost.bytes).unwrap_or_default();
    let has_stale_sector = log.previous_use(lost.epoch).is_some_and(|previous| {
        let mut sectors = ((lost.offset / WAL_SECTOR_BYTES) as u64..).zip(write.as_chunks::<WAL_SECTOR_BYTES>().0);
        sectors.any(|(number, sector)| inspect(sector, log.identity.store, previous, number) != Sector::Foreign)
    });
    has_stale_sector || header.chunks(WAL_SECTOR_BYTES).chain(write.chunks(WAL_SECTOR_BYTES)).any(is_zero)
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

/// One step of damage.
fn damage(files: &mut Files, script: &mut Script<'_>, log: &Log, other: &Log) {
    let step = script.byte() % 12;
    let names: Vec<String> = files.keys().cloned().collect();
    if names.is_empty() {
        return;
    }
    if step == 11 {
        return tear(files, script.short(), log);
    }
    let name = &names[script.position(names.len())];
    let file = files.get_mut(name).expect("the name was just listed");
    let length = file.len();
    let range = |position: usize, count: usize| {
        let start = position.min(length);
        start..length.min(start + count)
    };
    match step {
        0 => {
            let range = range(script.short(), 1);
            let bit = script.byte() % 8;
            file[range].iter_mut().for_each(|byte| *byte ^= 1 << bit);
        }
        1 => {
            let position = script.short();
            let bytes = script.byte().into();
            let bytes = script.take(bytes);
            let range = range(position, bytes.len());
            let count = range.len();
            file[range].copy_from_slice(&bytes[..count]);
        }
        2 => file[range(script.short(), script.short())].fill(0),
        3 => {
            let (first, count) = (usize::from(script.byte()), usize::from(script.byte()));
            file[range(first * WAL_SECTOR_BYTES, count * WAL_SECTOR_BYTES)].fill(0);
        }
        4 => {
            let bytes = file[range(script.short(), usize::MAX / 2)].to_vec();
            let to = files.get_mut(&names[script.position(names.len())]).expect("the name was just listed");
            let (position, count) = (script.short().min(to.len()), script.short());
            let count = count.min(bytes.len()).min(to.len() - position);
            to[position..position + count].copy_from_slice(&bytes[..count]);
        }
        5 => file.resize(script.short(), 0),
        6 => drop(files.remove(name)),
        7 => {
            let second = &names[script.position(names.len())];
            let taken = std::mem::take(file);
            let other = std::mem::replace(files.get_mut(second).expect("the name was just listed"), taken);
            if name != second {
                files.insert(name.clone(), other);
            }
        }
        8 => {
            let copy = file.clone();
            if let Some(epoch) = parse_segment_file_name(name) {
                files.insert(segment_file_name(epoch.next()), copy);
            }
        }
        9 => {
            let then = &log.history[script.position(log.history.len())];
            if let Some(before) = then.get(name) {
                file.clone_from(before);
            }
        }
        _ => {
            if let Some(others) = other.files.get(name) {
                file.clone_from(others);
            }
        }
    }
}

/// A torn write: some sectors of the last write are missing.
fn tear(files: &mut Files, missing: usize, log: &Log) {
    let (_, last) = log.records.last().expect("there are records");
    let Some(write) = files.get_mut(&segment_file_name(last.epoch)).and_then(|f| f.get_mut(last.offset..)) else {
        return;
    };
    let sectors = write.chunks_mut(WAL_SECTOR_BYTES).take(last.bytes / WAL_SECTOR_BYTES);
    for (number, sector) in sectors.enumerate() {
        if missing >> number & 1 == 1 {
            sector.copy_from_slice(&log.before_last_write(last.offset / WAL_SECTOR_BYTES + number)[..sector.len()]);
        }
    }
}
