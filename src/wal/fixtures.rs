//! Small logs in memory, for the tests of this module.

use std::ops::Range;

use super::{Record, Recovered, RecoveryError, Wal, WalConfig, WalIdentity, recover, segment_file_name};
use crate::busy_log::BusyLog;
pub(super) use crate::memory_dir::MemoryLogDir;
use dkc_types::ids::{FormatLevel, Index, Lsn, Micros, ReplicaId, SegmentEpoch, ShardId, Term};

pub(super) const IDENTITY: WalIdentity = BusyLog::IDENTITY;
pub(super) const CONFIG: WalConfig = BusyLog::CONFIG;

impl MemoryLogDir {
    pub(super) fn recover(&mut self, opened_before: bool) -> Result<(Recovered, Vec<Record>), RecoveryError> {
        let mut records = Vec::new();
        let recovered = recover(self, IDENTITY, CONFIG, opened_before, &mut |record| {
            records.push(record);
            Ok(())
        })?;
        Ok((recovered, records))
    }

    /// Opens the log as a restart would.
    pub(super) fn open(&mut self) -> (Wal, Vec<Record>) {
        let opened_before = self.files.keys().any(|name| name.ends_with(".wal"));
        let (recovered, records) = self.recover(opened_before).expect("the log can be trusted");
        (Wal::new(IDENTITY, CONFIG, &recovered), records)
    }
}

/// Writes records of one shard, as its Raft group would.
pub(super) struct Shard {
    pub(super) shard: ShardId,
    pub(super) last: u64,
}

impl Shard {
    pub(super) fn hard_state(&self, term: u64) -> Record {
        Record::HardState { shard: self.shard, term: Term(term), vote: ReplicaId(1), commit: Index(0) }
    }

    pub(super) fn entry(&mut self, term: u64, bytes: usize) -> Record {
        self.last += 1;
        Record::Entry {
            shard: self.shard,
            term: Term(term),
            index: Index(self.last),
            commit: Index(self.last - 1),
            payload: std::rc::Rc::new(vec![self.last as u8 | 1; bytes]),
        }
    }
}

/// How often the file of a log's first segment has been used, this use included.
pub(super) const FILE_USES: [u64; 2] = [1, 3];

/// A log whose writes were all acknowledged.
#[derive(Clone)]
pub(super) struct SmallLog {
    pub(super) dir: MemoryLogDir,
    pub(super) records: Vec<Record>,
    /// The LSN after each record.
    pub(super) ends: Vec<Lsn>,
    /// Its first segment.
    pub(super) epoch: SegmentEpoch,
    /// What that file held when it was prepared.
    blank: Vec<u8>,
}

impl SmallLog {
    /// Five writes of one record each, in one segment. The last write has two blocks.
    pub(super) fn new(file_use: u64) -> SmallLog {
        let mut shard = Shard { shard: ShardId(1), last: 0 };
        let mut writes = vec![vec![shard.hard_state(1)]];
        writes.extend([10, 600, 2_000, 5_000].map(|bytes| vec![shard.entry(1, bytes)]));
        SmallLog::of_writes(file_use, &writes)
    }

    pub(super) fn of_writes(file_use: u64, writes: &[Vec<Record>]) -> SmallLog {
        let mut dir = MemoryLogDir::default();
        let (mut wal, _) = dir.open();
        wal.set_level(FormatLevel::NEWEST);
        dir.drive(&mut wal, Micros(0));

        // Three files take turns. Another shard fills the earlier segments, with 15 writes each, and releases them.
        let epoch = SegmentEpoch(3 * file_use - 2);
        let mut filler = Shard { shard: ShardId(9), last: 0 };
        for _ in 0..15 * (epoch.0 - 1) {
            wal.append(filler.hard_state(1));
            wal.append(filler.entry(1, 3_000));
            dir.drive(&mut wal, Micros(0));
            wal.release(filler.shard, Index(filler.last));
        }
        let mut blank = dir.file(epoch).clone();
        blank[..CONFIG.write_bytes_max].fill(0);
        assert_eq!(super::sector::is_zero(&blank), file_use == 1);

        let mut ends = Vec::new();
        for records in writes {
            ends.extend(records.iter().map(|record| wal.append(record.clone())));
            dir.drive(&mut wal, Micros(0));
        }
        assert!(wal.is_all_durable());
        dir.writes.retain(|write| write.epoch >= epoch);
        SmallLog { dir, records: writes.concat(), ends, epoch, blank }
    }

    /// Without the other files, for tests that read it thousands of times.
    pub(super) fn first_segment_only(mut self) -> SmallLog {
        self.dir.files.retain(|name, _| *name == segment_file_name(self.epoch));
        self
    }

    /// The offsets of all writes, beginning with the header.
    pub(super) fn offsets(&self) -> Vec<usize> {
        self.dir.writes.iter().map(|write| write.offset).collect()
    }

    /// A copy of the directory in which these bytes of the first segment never reached the disk.
    pub(super) fn without(&self, ranges: impl IntoIterator<Item = Range<usize>>) -> MemoryLogDir {
        let mut dir = self.dir.clone();
        for range in ranges {
            dir.file(self.epoch)[range.clone()].copy_from_slice(&self.blank[range]);
        }
        dir
    }
}

/// The bytes of the sector that begins at this offset.
pub(super) fn sector_at(offset: usize) -> Range<usize> {
    offset..offset + dkc_types::limits::WAL_SECTOR_BYTES
}

/// [`SmallLog::new`] in a new file: the directory, the records, and the LSN after each.
pub(super) fn small_log() -> (MemoryLogDir, Vec<Record>, Vec<Lsn>) {
    let SmallLog { dir, records, ends, .. } = SmallLog::new(1);
    (dir, records, ends)
}
