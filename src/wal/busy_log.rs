//! A log under load without a store, for tests that crash it on different kinds of disks.

use std::rc::Rc;

use crate::memory_dir::MemoryLogDir;
use crate::recovery::RecoveryCase;
use crate::tolerant::{Found, LogDamage, TolerantLog};
use crate::{DiskOp, Record, Wal, WalConfig, WalIdentity, inspection, recover};
use dkc_types::ids::{ClusterId, FormatLevel, Index, Micros, NodeId, ReplicaId, SegmentEpoch, ShardId, StoreId, Term};

const SHARD: ShardId = ShardId(1);

/// A log with the entries of one shard. It knows what a restart has to find.
pub struct BusyLog {
    /// The log.
    pub wal: Wal,
    entries: Vec<Record>,
    /// How many entries were durable when the last one was appended.
    durable: usize,
    released: usize,
}

impl BusyLog {
    /// The store that every such log belongs to.
    pub const IDENTITY: WalIdentity = WalIdentity { cluster: ClusterId(77), node: NodeId(5), store: StoreId(2) };
    /// Small segments, so that a short test reuses their files.
    pub const CONFIG: WalConfig = WalConfig { segment_bytes: 64 << 10, write_bytes_max: 8 << 10, keeps_all: false };

    /// An empty log of the newest format level that begins with the segment `first`.
    pub fn starting_at(first: u64) -> BusyLog {
        let empty = recover(&mut MemoryLogDir::default(), Self::IDENTITY, Self::CONFIG, false, &mut |_| Ok(()));
        let mut empty = empty.expect("there is nothing to refuse");
        empty.end.epoch = SegmentEpoch(first - 1);
        let mut wal = Wal::new(Self::IDENTITY, Self::CONFIG, &empty);
        wal.set_level(FormatLevel::NEWEST);
        wal.append(Record::HardState { shard: SHARD, term: Term(1), vote: ReplicaId(1), commit: Index(0) });
        BusyLog { wal, entries: Vec::new(), durable: 0, released: 0 }
    }

    /// Appends the next entry.
    pub fn append(&mut self, payload: Vec<u8>) {
        self.durable = self.acknowledged();
        let index = Index(self.entries.len() as u64 + 1);
        let entry = Record::Entry { shard: SHARD, term: Term(1), index, commit: Index(0), payload: Rc::new(payload) };
        self.wal.append(entry.clone());
        self.entries.push(entry);
    }

    fn acknowledged(&self) -> usize {
        if self.wal.is_all_durable() { self.entries.len() } else { self.durable }
    }

    /// Releases all durable entries except the newest `kept`, as a checkpoint does.
    pub fn release_all_but(&mut self, kept: usize) {
        self.released = self.released.max(self.acknowledged().saturating_sub(kept));
        self.wal.release(SHARD, Index(self.released as u64));
    }

    /// The next operations of a steady load whose writes have one or two blocks, so that segments end unevenly.
    pub fn next_ops(&mut self) -> Vec<DiskOp> {
        if self.wal.is_all_durable() {
            self.release_all_but(2);
            self.append(vec![7; if self.entries.len().is_multiple_of(5) { 600 } else { 6_000 }]);
        }
        let mut ops = Vec::new();
        self.wal.take_ops(Micros(0), &mut ops);
        ops
    }

    /// Checks that a restart, salvage and inspection accept these files without a warning, and find every acknowledged
    /// entry that is still needed. Returns how the log ends.
    #[track_caller]
    pub fn assert_intact(&self, dir: &MemoryLogDir) -> RecoveryCase {
        let mut dir = MemoryLogDir { files: dir.files.clone(), ..MemoryLogDir::default() };
        for segment in inspection::read_headers(&mut dir).expect("it is listed").segments {
            segment.beginning.expect("inspection finds no damage");
        }

        let mut salvaged = Vec::new();
        let log = TolerantLog::open(&mut dir, Self::IDENTITY, Self::CONFIG, false);
        let damage = log.read(&mut dir, &mut |_, found| {
            if let Found::Record(record) = found {
                salvaged.push(record);
            }
        });
        assert_eq!(damage, LogDamage::default());

        let mut found = Vec::new();
        let recovered = recover(&mut dir, Self::IDENTITY, Self::CONFIG, false, &mut |record| {
            found.push(record);
            Ok(())
        });
        let recovered = recovered.expect("the log is accepted");
        assert!(recovered.junk.is_empty(), "a false alarm for {:?}", recovered.junk);
        assert!(found == salvaged, "salvage finds other records");

        found.retain(|record| matches!(record, Record::Entry { .. }));
        let first = recovered.base.get(&SHARD).map_or(0, |group| group.last_index.0 as usize);
        assert!(first <= self.released, "needed entries were freed");
        assert!(first + found.len() >= self.acknowledged(), "acknowledged entries are lost");
        assert!(self.entries[first..].starts_with(&found), "entries are found that were not written");
        recovered.case
    }
}
