//! Segment recycling: what becomes of the file of a segment that the log no longer needs.
//!
//! The file waits in a pool until the log needs another spare segment. From format level 11 on, most of it is then
//! reused without zero-filling, so that the log writes each byte once:
//!
//! ```text
//! │ head: zeroed │ kept: stale sectors, all stamped by the file's previous use │ tail: zeroed │
//! 0              WalConfig::head_bytes                        where that use ended
//! ```
//!
//! The new header names the epoch of the previous use, and recovery treats sectors with that epoch's stamps as
//! unwritten. Three rules make that safe:
//!
//! 1. The head is zeroed, because a missing or torn header cannot tell recovery which stamps are stale.
//! 2. The tail is zeroed, because it may hold stamps of a still earlier use.
//! 3. The whole file is zeroed if a stale stamp could be mistaken for a new one ([`stamps_are_distinct`]).
//!
//! The pool keeps the log near its peak size. It holds at most two files more than the log uses, and only two while any
//! store of the node lacks disk space.
//!
//! Files of earlier processes are removed instead: a write that was in flight when such a process died may still reach
//! them.

use std::collections::{BTreeMap, VecDeque};

use crate::sector::stamps_are_distinct;
use crate::{Recycled, WalConfig};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, SegmentEpoch, StoreId};
use dkc_types::limits::{WAL_POOL_SHRUNK_MICROS, WAL_SEGMENTS_AHEAD};

/// The files that have left the log, until they are reused or removed.
#[derive(Debug)]
pub(super) struct Recycler {
    store: StoreId,
    config: WalConfig,
    /// Where each segment ends that this process has completed and the log still has.
    ends: BTreeMap<SegmentEpoch, u64>,
    /// Files that wait for reuse, oldest first.
    pool: VecDeque<FreedFile>,
    /// Until this time the pool has its minimum size, because the node has lacked disk space.
    shrunk_until: Micros,
    /// Files that wait for removal.
    pub(super) to_remove: VecDeque<SegmentEpoch>,
    /// The spare segments with stale sectors, including one in preparation, each with its reuse distance.
    stale_spares: BTreeMap<SegmentEpoch, u32>,
}

#[derive(Clone, Copy, Debug)]
struct FreedFile {
    epoch: SegmentEpoch,
    /// Byte offset just past its last write.
    end: u64,
}

impl Recycler {
    pub(super) fn new(store: StoreId, config: WalConfig) -> Recycler {
        Recycler {
            store,
            config,
            ends: BTreeMap::new(),
            pool: VecDeque::new(),
            shrunk_until: Micros(0),
            to_remove: VecDeque::new(),
            stale_spares: BTreeMap::new(),
        }
    }

    /// How many files wait for reuse.
    pub(super) fn pooled_files(&self) -> usize {
        self.pool.len()
    }

    /// This process has written a segment up to the offset `end`, and will not write to it again.
    pub(super) fn note_end(&mut self, epoch: SegmentEpoch, end: u64) {
        self.ends.insert(epoch, end);
    }

    /// Takes the file of a segment that has left the log. An abandoned one is damaged or holds deleted keys.
    pub(super) fn free(&mut self, epoch: SegmentEpoch, is_abandoned: bool) {
        match self.ends.remove(&epoch).or(mutant!("dead-files-recycled").then_some(0)) {
            Some(end) if !is_abandoned => self.pool.push_back(FreedFile { epoch, end }),
            _ => self.to_remove.push_back(epoch),
        }
    }

    /// Bounds the pool by the number of segments that the log still uses, unless disk space is short.
    ///
    /// A checkpoint frees the log of one checkpoint interval at once, and the log keeps at least one more interval. So
    /// under a steady load all freed files fit, however large the state and its interval are. The files of an unusual
    /// peak are removed. The pool never raises the peak, because no file is created while one waits here.
    pub(super) fn trim(&mut self, now: Micros, used_segments: usize) {
        let files_max = WAL_SEGMENTS_AHEAD + if now < self.shrunk_until { 0 } else { used_segments };
        self.remove_oldest(self.pool.len().saturating_sub(files_max));
    }

    /// Gives up all files but those that let the log continue on a full disk.
    pub(super) fn shrink(&mut self, now: Micros) {
        if !mutant!("pool-kept-when-full") {
            self.shrunk_until = now.plus(WAL_POOL_SHRUNK_MICROS);
            self.trim(now, 0);
        }
    }

    /// Gives up the files of all segments before `epoch`.
    pub(super) fn remove_before(&mut self, epoch: SegmentEpoch) {
        self.remove_oldest(self.pool.partition_point(|file| file.epoch < epoch));
    }

    fn remove_oldest(&mut self, count: usize) {
        self.to_remove.extend(self.pool.drain(..count).map(|file| file.epoch));
    }

    /// The file for the spare segment `epoch`, if one waits. Unless `may_keep` is set, all of it is to be zeroed.
    pub(super) fn take_for(&mut self, epoch: SegmentEpoch, may_keep: bool) -> Option<Recycled> {
        // An earlier attempt to prepare this segment may have failed with another file.
        self.stale_spares.remove(&epoch);
        let file = self.pool.pop_front()?;

        let keep = self.config.head_bytes()..if mutant!("tail-kept") { self.config.segment_bytes } else { file.end };
        if may_keep
            && !keep.is_empty()
            && let Ok(distance) = u32::try_from(epoch.0 - file.epoch.0)
            && (stamps_are_distinct(self.store, file.epoch, epoch, self.config.segment_bytes)
                || mutant!("close-stamps-kept"))
        {
            self.stale_spares.insert(epoch, distance);
            return Some(Recycled { epoch: file.epoch, keep });
        }
        Some(Recycled { epoch: file.epoch, keep: 0..0 })
    }

    /// The log begins to use a spare segment. Returns the reuse distance for its header.
    pub(super) fn begin_segment(&mut self, epoch: SegmentEpoch) -> u32 {
        self.stale_spares.remove(&epoch).unwrap_or(0)
    }

    /// The newest spare segment that has stale sectors.
    pub(super) fn newest_stale_spare(&self) -> Option<SegmentEpoch> {
        self.stale_spares.last_key_value().map(|(epoch, _)| *epoch)
    }
}
