//! A simulated disk: a store's log and its checkpoints.
//!
//! Each file has two contents: `live` is what a read sees, `durable` is what survives a power failure. A write that is
//! under way reaches `live` sector by sector, in any order, even after its process has crashed. An fsync makes what is
//! in `live` durable. File names also have two states ([`names`]).

mod bit_rot;
mod files;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dkc_engine::store::checkpoint::{FileAction, FileDone, FileOp};
use dkc_engine::store::input::Input;
use dkc_engine::store::scrub::ScrubFile;
use dkc_types::ids::{Micros, SegmentEpoch, StoreId};
use dkc_types::limits::{WAL_BLOCK_BYTES, WAL_SECTOR_BYTES};
use dkc_types::prng::Prng;
use dkc_wal::sector::{Sector, inspect};
use dkc_wal::segment::SegmentEnd;
use dkc_wal::{
    AlignedBuffer, DiskAction, DiskDone, DiskError, DiskOp, FileInfo, SegmentDir, segment_file_name,
    unfinished_file_name,
};

use super::sabotage::Sabotage;
use bit_rot::RottenBit;
use dkc_engine::host::MemoryDir;
use dkc_wal::memory_dir::MemoryLogDir;
use names::{FileId, SimDirectory};

/// The faults that a simulated disk may have in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// How many of 10,000 operations fail. A failed log write must stop the process.
    pub failures_per_10k: u64,
    /// Whether the disk may become full for a while.
    pub full: bool,
    /// Whether a bit may flip while the process is down. The store must refuse to start and name the damage, unless the
    /// bit does not matter.
    pub bit_flips: bool,
}

#[derive(Clone, Debug, Default)]
struct File {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors in which the two may differ.
    dirty: BTreeSet<usize>,
}

/// A write of which some sectors have not reached the file yet.
#[derive(Clone, Debug)]
struct PendingWrite {
    file: FileId,
    offset: usize,
    bytes: Vec<u8>,
    sectors: Vec<usize>,
}

impl PendingWrite {
    fn overlaps(&self, other: &PendingWrite) -> bool {
        let end = |write: &PendingWrite| write.offset + write.bytes.len();
        self.file == other.file && self.offset < end(other) && other.offset < end(self)
    }
}

#[derive(Debug)]
struct PendingOp {
    op: AnyOp,
    /// It does not complete earlier.
    due: Micros,
    /// The data, if it is a write.
    pending_write: Option<PendingWrite>,
}

#[derive(Debug)]
enum AnyOp {
    Log(DiskOp),
    File(FileOp),
}

/// A flipped bit: where it is, and its byte in each content before the flip. `None` once something else was written
/// there.
#[derive(Clone, Copy, Debug)]
struct FlippedBit {
    file: FileId,
    byte: usize,
    live: Option<u8>,
    durable: Option<u8>,
}

/// The disk of one store. It outlives the process.
#[derive(Debug)]
pub(super) struct SimDisk {
    prng: Prng,
    pub(super) faults: Faults,
    sabotage: Sabotage,
    /// Copies of the disk share a file until it is changed.
    files: BTreeMap<FileId, Rc<File>>,
    log: SimDirectory,
    checkpoints: SimDirectory,
    next_file: FileId,
    pending: Vec<PendingOp>,
    /// Writes of dead processes that may still reach their files.
    orphaned_writes: Vec<PendingWrite>,
    /// Log writes of dead processes that reach their files at the worst moment: after another write to the same place.
    late_writes: Vec<PendingWrite>,
    full: bool,
    /// Disk space that checkpoints have given back and not taken again.
    given_back: usize,
    /// Calls of the recovery interface that are left until the process crashes in the middle of one.
    calls_until_crash: Option<u32>,
    /// The bit that was flipped while the process was down. It is restored after the store has refused to start.
    flipped: Option<FlippedBit>,
    /// Bits that have flipped while the process runs.
    rotten: Vec<RottenBit>,
}

impl SimDisk {
    pub(super) fn new(seed: u64, faults: Faults, sabotage: Sabotage) -> SimDisk {
        SimDisk {
            prng: Prng::new(seed),
            faults,
            sabotage,
            files: BTreeMap::new(),
            log: SimDirectory::default(),
            checkpoints: SimDirectory::default(),
            next_file: 0,
            pending: Vec::new(),
            orphaned_writes: Vec::new(),
            late_writes: Vec::new(),
            full: false,
            given_back: 0,
            calls_until_crash: None,
            flipped: None,
            rotten: Vec::new(),
        }
    }

    /// A copy in the same state, with the same random numbers to come, but without the operations under way and without
    /// unrepaired bit rot.
    pub(super) fn idle_copy(&self) -> SimDisk {
        let mut copy = SimDisk {
            prng: self.prng.clone(),
            files: self.files.clone(),
            log: self.log.clone(),
            checkpoints: self.checkpoints.clone(),
            pending: Vec::new(),
            orphaned_writes: self.orphaned_writes.clone(),
            late_writes: Vec::new(),
            rotten: self.rotten.clone(),
            ..*self
        };
        copy.undo_rot();
        copy
    }

    /// The files that a start would find if the process died now, or the power failed.
    pub(super) fn image(&self, cuts_power: bool) -> MemoryDir {
        let mut copy = self.idle_copy();
        copy.restore_flipped_bit();
        if cuts_power {
            copy.cut_power();
        }
        let content = |id| copy.files.get(&id).map(|file| file.live.clone()).unwrap_or_default();
        let files = |names: &SimDirectory| names.iter().map(|(name, id)| (name.clone(), content(id))).collect();
        let log = MemoryLogDir { files: files(&copy.log), ..MemoryLogDir::default() };
        MemoryDir { log, checkpoints: files(&copy.checkpoints), ..MemoryDir::default() }
    }

    /// Whether the block after the end of a log has a sector of the file's previous use.
    pub(super) fn has_stale_sector_at(&self, store: StoreId, end: SegmentEnd) -> bool {
        let file = self.content(&ScrubFile::Segment(end.epoch)).unwrap_or_default();
        let sectors = (0..).zip(file.as_chunks::<WAL_SECTOR_BYTES>().0).skip(end.offset as usize / WAL_SECTOR_BYTES);
        let mut block = sectors.take(WAL_BLOCK_BYTES / WAL_SECTOR_BYTES);
        self.flipped.is_none()
            && block.any(|(number, sector)| inspect(sector, store, end.epoch, number) == Sector::Foreign)
    }

    pub(super) fn submit(&mut self, op: DiskOp, due: Micros) {
        let pending_write = match &op.action {
            DiskAction::Write { epoch, offset, buffer } => {
                let file = self.log.file(&segment_file_name(*epoch)).expect("the log writes to a published segment");
                let sectors = (0..buffer.len() / WAL_SECTOR_BYTES).collect();
                Some(PendingWrite { file, offset: *offset as usize, bytes: buffer.to_vec(), sectors })
            }
            _ => None,
        };
        self.pending.push(PendingOp { op: AnyOp::Log(op), due, pending_write });
    }

    pub(super) fn submit_file(&mut self, op: FileOp, due: Micros) {
        let pending_write = self.begin_write(&op.action);
        self.pending.push(PendingOp { op: AnyOp::File(op), due, pending_write });
    }

    /// A background event: some sectors of a write reach the file, or the disk becomes full, or has room again.
    pub(super) fn background_event(&mut self) {
        if self.faults.full && self.prng.chance(1, 40) {
            self.full = !self.full;
        }
        let mut pending_writes: Vec<&mut PendingWrite> = self
            .pending
            .iter_mut()
            .filter_map(|pending| pending.pending_write.as_mut())
            .chain(&mut self.orphaned_writes)
            .collect();
        if pending_writes.is_empty() {
            return;
        }
        let chosen = self.prng.below(pending_writes.len() as u64) as usize;
        let pending_write = &mut *pending_writes[chosen];
        let count = self.prng.below(pending_write.sectors.len() as u64 + 1) as usize;
        let mut landed = Vec::new();
        for _ in 0..count {
            let position = self.prng.below(pending_write.sectors.len() as u64) as usize;
            landed.push(pending_write.sectors.swap_remove(position));
        }
        let pending_write = PendingWrite { sectors: landed, ..pending_write.clone() };
        self.write_sectors(&pending_write);
        self.orphaned_writes.retain(|pending_write| !pending_write.sectors.is_empty());
    }

    /// From now on the disk is full.
    pub(super) fn fill(&mut self) {
        self.full = true;
    }

    pub(super) fn heal(&mut self) {
        self.full = false;
        self.faults = Faults::default();
    }

    /// Completes one of the operations that are due, chosen at random.
    pub(super) fn complete_one(&mut self, now: Micros) -> Option<Input> {
        let mut due = (0..self.pending.len()).filter(|position| self.pending[*position].due <= now);
        let count = Some(due.clone().count() as u64).filter(|count| *count > 0)?;
        let position = due.nth(self.prng.below(count) as usize)?;
        let PendingOp { op, pending_write, .. } = self.pending.swap_remove(position);
        let fails = self.prng.chance(self.faults.failures_per_10k, 10_000);
        let failed = || Err(DiskError::Failed("injected".into()));
        Some(match op {
            AnyOp::Log(DiskOp { id, .. }) if fails => {
                // A failed operation may have done any part of its work.
                self.orphaned_writes.extend(pending_write);
                Input::Disk(DiskDone { id, result: failed(), buffer: None })
            }
            AnyOp::Log(DiskOp { id, action }) => {
                let (result, buffer) = self.perform(action, pending_write);
                Input::Disk(DiskDone { id, result, buffer })
            }
            AnyOp::File(FileOp { id, action }) if fails => {
                self.orphaned_writes.extend(pending_write);
                if !matches!(action, FileAction::Write { .. }) && self.prng.chance(1, 2) {
                    let _untold = self.perform_file(action, None);
                }
                Input::Checkpoint(FileDone { id, result: failed(), buffer: None })
            }
            AnyOp::File(FileOp { id, action }) => {
                let (result, buffer) = self.perform_file(action, pending_write);
                Input::Checkpoint(FileDone { id, result, buffer })
            }
        })
    }

    /// Like `complete_one`, but reports log writes before they have reached the file.
    pub(super) fn report_early(&mut self, now: Micros) -> Option<Input> {
        let is_log_write = |pending: &PendingOp| matches!(pending.op, AnyOp::Log(_)) && pending.pending_write.is_some();
        let Some(position) = self.pending.iter().position(is_log_write) else { return self.complete_one(now) };
        let PendingOp { op, pending_write, .. } = self.pending.swap_remove(position);
        self.orphaned_writes.extend(pending_write);
        let AnyOp::Log(DiskOp { id, .. }) = op else { unreachable!("a log write was looked for") };
        Some(Input::Disk(DiskDone { id, result: Ok(()), buffer: None }))
    }

    fn perform(
        &mut self,
        action: DiskAction,
        pending_write: Option<PendingWrite>,
    ) -> (Result<(), DiskError>, Option<AlignedBuffer>) {
        match action {
            DiskAction::Write { buffer, .. } => {
                let pending_write = pending_write.expect("a log write lands");
                self.write_sectors(&pending_write);
                if self.sabotage != Sabotage::WriteSyncLies {
                    let first = pending_write.offset / WAL_SECTOR_BYTES;
                    let sectors = first..first + pending_write.bytes.len() / WAL_SECTOR_BYTES;
                    self.persist(pending_write.file, |sector| sectors.contains(&sector));
                }
                let late: Vec<_> = self.late_writes.extract_if(.., |late| late.overlaps(&pending_write)).collect();
                late.iter().for_each(|late| self.write_sectors(late));
                return (Ok(()), Some(buffer));
            }
            DiskAction::Zero { epoch, recycle, bytes } => {
                let name = unfinished_file_name(epoch);
                if self.full && recycle.is_none() {
                    return (Err(DiskError::Full), None);
                }
                let keep = recycle.as_ref().map_or(0..0, |old| old.keep.start as usize..old.keep.end as usize);
                let id = match recycle {
                    Some(old) => {
                        self.undo_rot_in_stamps(old.epoch);
                        self.log.rename(&segment_file_name(old.epoch), &name).expect("a freed segment exists")
                    }
                    None => {
                        self.next_file += 1;
                        self.log.link(name, self.next_file);
                        self.next_file
                    }
                };
                let file = Rc::make_mut(self.files.entry(id).or_default());
                // What the recycled file held stays durable until the zeros are durable.
                file.live.resize(bytes as usize, 0);
                for zeroed in [0..keep.start, keep.end..bytes as usize] {
                    file.dirty.extend(zeroed.start / WAL_SECTOR_BYTES..zeroed.end / WAL_SECTOR_BYTES);
                    file.live[zeroed].fill(0);
                }
            }
            DiskAction::SyncFile { epoch } => {
                let id = self.log.file(&unfinished_file_name(epoch)).expect("what is synced was made");
                if self.sabotage != Sabotage::ZeroSyncLies {
                    self.persist(id, |_| true);
                }
            }
            DiskAction::Publish { epoch } => {
                let published = self.log.rename(&unfinished_file_name(epoch), &segment_file_name(epoch));
                assert!(published.is_some(), "an unfinished segment exists");
            }
            DiskAction::SyncDir => self.sync_names(),
            DiskAction::Discard { epoch } => self.log.unlink(&unfinished_file_name(epoch)),
            DiskAction::Remove { epoch } => self.log.unlink(&segment_file_name(epoch)),
        }
        (Ok(()), None)
    }

    fn sync_names(&mut self) {
        if self.sabotage != Sabotage::DirectorySyncLies {
            self.log.sync();
        }
    }

    /// The process dies. Its writes may still reach their files.
    pub(super) fn kill(&mut self) {
        self.undo_rot();
        for PendingOp { op, pending_write, .. } in std::mem::take(&mut self.pending) {
            match (pending_write, op) {
                (Some(pending_write), AnyOp::Log(_)) if self.prng.chance(1, 4) => self.late_writes.push(pending_write),
                (Some(pending_write), _) => self.orphaned_writes.push(pending_write),
                // Any other operation has happened completely or not at all.
                (None, AnyOp::Log(op)) if self.prng.chance(1, 2) => drop(self.perform(op.action, None)),
                (None, AnyOp::File(op)) if self.prng.chance(1, 2) => drop(self.perform_file(op.action, None)),
                _ => {}
            }
        }
        self.background_event();
        self.calls_until_crash = None;
    }

    /// The power fails. Each dirty sector is kept or lost by itself. Of the name changes, some are kept, from the first
    /// one on.
    pub(super) fn cut_power(&mut self) {
        self.kill();
        for directory in [&mut self.log, &mut self.checkpoints] {
            let kept = self.prng.below(directory.unsynced() as u64 + 1) as usize;
            directory.cut_power(kept);
        }
        let mode = self.prng.below(3);
        for (id, file) in &mut self.files {
            let file = Rc::make_mut(file);
            let mut flip = self.flipped.as_mut().filter(|flip| flip.file == *id);
            let dirty = std::mem::take(&mut file.dirty);
            // A file whose zeros were never synced may have any length.
            if file.durable.len() < file.live.len() {
                file.durable.resize(self.prng.below(file.live.len() as u64 + 1) as usize, 0);
            }
            for sector in dirty {
                let keep = mode == 1 || (mode == 2 && self.prng.chance(1, 2));
                let range = sector * WAL_SECTOR_BYTES..(sector + 1) * WAL_SECTOR_BYTES;
                if keep && range.end <= file.durable.len() {
                    file.durable[range.clone()].copy_from_slice(&file.live[range]);
                    if let Some(flip) = flip.as_mut().filter(|flip| flip.byte / WAL_SECTOR_BYTES == sector) {
                        flip.durable = flip.live;
                    }
                }
            }
            file.live = file.durable.clone();
            if let Some(flip) = flip {
                flip.live = flip.durable;
            }
        }
        self.orphaned_writes.clear();
        self.late_writes.clear();
        let named: BTreeSet<FileId> = &self.log.ids() | &self.checkpoints.ids();
        self.files.retain(|id, _| named.contains(id));
    }

    /// Flips one bit of one file, if the run has such faults.
    pub(super) fn maybe_flip_bit(&mut self) {
        if !self.faults.bit_flips || !self.prng.chance(1, 4) {
            return;
        }
        let files: Vec<FileId> = self.log.iter().chain(self.checkpoints.iter()).map(|(_, id)| id).collect();
        if files.is_empty() {
            return;
        }
        let id = files[self.prng.below(files.len() as u64) as usize];
        let file = self.files.get_mut(&id).map(Rc::make_mut).expect("a named file exists");
        if file.live.is_empty() {
            return;
        }
        // Mostly where something has been written, which includes the stale sectors of a recycled segment.
        let used = file.live.iter().rposition(|&byte| byte != 0).map_or(file.live.len(), |last| last + 1);
        let reach = if self.prng.chance(3, 4) { used } else { file.live.len() };
        let mut byte = self.prng.below(reach as u64) as usize;
        // Most of a small write is padding, where a flip does not matter. Its records are at the start of its block.
        if !byte.is_multiple_of(4) && file.live[byte] == 0 && reach == used {
            byte = byte - byte % WAL_BLOCK_BYTES + byte % WAL_BLOCK_BYTES % 101;
        }
        let bit = 1 << self.prng.below(8);
        let flip = |content: &mut Vec<u8>| {
            let byte = content.get_mut(byte)?;
            *byte ^= bit;
            Some(*byte ^ bit)
        };
        let (live, durable) = (flip(&mut file.live), flip(&mut file.durable));
        self.flipped = Some(FlippedBit { file: id, byte, live, durable });
    }

    /// Restores a flipped bit, unless something was written over it since.
    pub(super) fn restore_flipped_bit(&mut self) {
        let Some(flip) = self.flipped.take() else { return };
        let Some(file) = self.files.get_mut(&flip.file).map(Rc::make_mut) else { return };
        for (content, before) in [(&mut file.live, flip.live), (&mut file.durable, flip.durable)] {
            if let (Some(byte), Some(before)) = (content.get_mut(flip.byte), before) {
                *byte = before;
            }
        }
    }

    fn write_sectors(&mut self, pending_write: &PendingWrite) {
        write_sectors(&mut self.files, pending_write);
        if let Some(flip) = self.flipped.as_mut().filter(|flip| flip.file == pending_write.file) {
            let sector = |&sector: &usize| (pending_write.offset + sector * WAL_SECTOR_BYTES) / WAL_SECTOR_BYTES;
            if pending_write.sectors.iter().map(sector).any(|sector| sector == flip.byte / WAL_SECTOR_BYTES) {
                flip.live = None;
            }
        }
    }

    fn persist(&mut self, id: FileId, which: impl Fn(usize) -> bool) {
        if let Some(flip) = self.flipped.as_mut().filter(|flip| flip.file == id)
            && which(flip.byte / WAL_SECTOR_BYTES)
        {
            flip.durable = flip.live;
        }
        persist(self.files.get_mut(&id).map(Rc::make_mut), which);
    }

    pub(super) fn has_flipped_bit(&self) -> bool {
        self.flipped.is_some()
    }

    /// Plans a crash within recovery, after this many calls.
    pub(super) fn crash_after_calls(&mut self, calls: u32) {
        self.calls_until_crash = Some(calls);
    }

    /// Cancels a planned crash that has not happened.
    pub(super) fn cancel_crash(&mut self) {
        self.calls_until_crash = None;
    }

    /// Whether the planned crash has happened.
    pub(super) fn has_crashed(&self) -> bool {
        self.calls_until_crash == Some(0)
    }

    fn count_call(&mut self) -> Result<(), DiskError> {
        match &mut self.calls_until_crash {
            Some(0) => Err(DiskError::Failed("the process is dead".into())),
            Some(calls) => {
                *calls -= 1;
                if *calls == 0 { Err(DiskError::Failed("the process dies here".into())) } else { Ok(()) }
            }
            None => Ok(()),
        }
    }
}

fn write_sectors(files: &mut BTreeMap<FileId, Rc<File>>, pending_write: &PendingWrite) {
    let Some(file) = files.get_mut(&pending_write.file).map(Rc::make_mut) else { return };
    for &sector in &pending_write.sectors {
        let from = sector * WAL_SECTOR_BYTES;
        let to = pending_write.offset + from;
        if to + WAL_SECTOR_BYTES <= file.live.len() {
            file.live[to..to + WAL_SECTOR_BYTES].copy_from_slice(&pending_write.bytes[from..from + WAL_SECTOR_BYTES]);
            file.dirty.insert(to / WAL_SECTOR_BYTES);
        }
    }
}

fn persist(file: Option<&mut File>, which: impl Fn(usize) -> bool) {
    let Some(file) = file else { return };
    file.durable.resize(file.live.len(), 0);
    let File { live, durable, dirty } = file;
    dirty.retain(|&sector| {
        if !which(sector) {
            return true;
        }
        let range = sector * WAL_SECTOR_BYTES..(sector + 1) * WAL_SECTOR_BYTES;
        durable[range.clone()].copy_from_slice(&live[range]);
        false
    });
}

impl SegmentDir for SimDisk {
    fn list(&mut self) -> Result<Vec<FileInfo>, DiskError> {
        self.count_call()?;
        let info = |(name, id): (&String, FileId)| FileInfo {
            name: name.clone(),
            bytes: self.files.get(&id).map_or(0, |file| file.live.len() as u64),
        };
        Ok(self.log.iter().map(info).collect())
    }

    fn read(&mut self, epoch: SegmentEpoch, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        self.count_call()?;
        // Writes of dead processes may reach the file between any two reads.
        if self.prng.chance(1, 8) {
            self.background_event();
        }
        let file = self.log.file(&segment_file_name(epoch)).and_then(|id| self.files.get(&id));
        let bytes = file.and_then(|file| file.live.get(offset as usize..offset as usize + into.len()));
        match bytes {
            Some(bytes) => into.copy_from_slice(bytes),
            None => return Err(DiskError::Failed("read past the end of the file".into())),
        }
        Ok(())
    }

    fn make_durable(&mut self, epoch: SegmentEpoch, bytes: u64) -> Result<(), DiskError> {
        self.count_call()?;
        if self.sabotage != Sabotage::HardenLies {
            let id = self.log.file(&segment_file_name(epoch)).expect("what is hardened was read");
            self.persist(id, |sector| ((sector * WAL_SECTOR_BYTES) as u64) < bytes);
        }
        Ok(())
    }

    fn write_segment(&mut self, epoch: SegmentEpoch, content: &AlignedBuffer, bytes: u64) -> Result<(), DiskError> {
        self.count_call()?;
        if self.full {
            return Err(DiskError::Full);
        }
        let name = unfinished_file_name(epoch);
        self.next_file += 1;
        let mut file = File { live: content.to_vec(), ..File::default() };
        file.live.resize(bytes as usize, 0);
        file.dirty = (0..bytes as usize / WAL_SECTOR_BYTES).collect();
        self.files.insert(self.next_file, Rc::new(file));
        self.log.link(name.clone(), self.next_file);
        self.count_call()?;
        if self.sabotage != Sabotage::ZeroSyncLies {
            self.persist(self.next_file, |_| true);
        }
        self.count_call()?;
        self.log.rename(&name, &segment_file_name(epoch));
        self.count_call()?;
        self.sync_names();
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.count_call()?;
        self.log.unlink(name);
        Ok(())
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.count_call()?;
        self.sync_names();
        Ok(())
    }
}
