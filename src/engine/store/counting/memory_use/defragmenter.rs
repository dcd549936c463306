//! Keeps the free memory of a store's pool within the store's limit.
//!
//! The limit counts only memory in use. Free memory may not suit what comes next: it may be too scattered for indexes,
//! and sessions live on the heap. So used and free memory together can pass the limit. Only then does the defragmenter
//! work. A *pass* lets each page of the store move towards the front of the pool, and empty frames at the end go back
//! to the system. No key, offset or answer changes.

use super::RECLAIM_BYTES_USUAL;
use crate::store::replica::Replica;
use dkc_counters::{FRAME_BYTES, Pool};
use dkc_types::ids::ShardId;
use dkc_types::limits::BLOCK_BYTES;
use dkc_types::namespace::TableKey;

/// Free memory may pass the limit by this fraction of it.
const SLACK_DIVISOR: u64 = 32;
/// A pass was futile if it moved no more than this fraction of the limit.
const FUTILE_DIVISOR: u64 = 256;
/// A slice handles this many more bytes for each byte that the store has grown, so that writers cannot outrun a pass.
const SLICE_BYTES_PER_GROWTH: u64 = 32;
const SLICE_BYTES_MAX: u64 = 16 << 20;

/// The memory of a store, and its limit.
#[derive(Clone, Copy)]
pub(super) struct Usage<'a> {
    pub(super) pool: &'a Pool,
    pub(super) used_bytes: u64,
    pub(super) bytes_max: u64,
}

impl Usage<'_> {
    fn free_bytes(self) -> u64 {
        self.pool.reusable_bytes() as u64
    }

    /// Used and free memory.
    fn held_bytes(self) -> u64 {
        self.used_bytes + self.free_bytes()
    }

    fn slack_bytes(self) -> u64 {
        self.bytes_max / SLACK_DIVISOR
    }

    /// Whether the pool has more free memory than the limit has room for.
    fn has_excess(self) -> bool {
        self.free_bytes().saturating_sub(self.slack_bytes()) > self.bytes_max.saturating_sub(self.used_bytes)
    }
}

#[derive(Default)]
pub(super) struct Defragmenter {
    pass: Option<Pass>,
    /// Set when a pass begins, and kept if it is futile.
    stuck: Option<Stuck>,
    /// Used and free memory after the last slice.
    last_bytes: u64,
}

/// The lowest free and held memory since a futile pass began. A pass misses some pages, as when a snapshot is still
/// arriving. So the next pass begins when either number has grown.
#[derive(Clone, Copy)]
struct Stuck {
    free_bytes: u64,
    held_bytes: u64,
}

impl Stuck {
    fn is_over(self, usage: Usage<'_>) -> bool {
        let slack = usage.slack_bytes();
        usage.free_bytes() > self.free_bytes + slack || usage.held_bytes() > self.held_bytes + slack
    }
}

/// A pass over all pages, and the page that is next.
struct Pass {
    shard: ShardId,
    table: TableKey,
    page: usize,
    /// [`Pool::moved_bytes`] at its beginning.
    moved_before: u64,
}

impl Defragmenter {
    pub(super) fn is_moving_pages(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn has_work(&self, usage: Usage<'_>) -> bool {
        self.pass.is_some()
            || usage.has_excess() && (usage.pool.can_shrink() || self.stuck.is_none_or(|stuck| stuck.is_over(usage)))
    }

    /// Does a bounded piece of the work, if there is any. Returns how many bytes it has handled.
    pub(super) fn run_slice(&mut self, usage: Usage<'_>, replicas: &mut [Replica]) -> usize {
        let growth = usage.held_bytes().saturating_sub(self.last_bytes);
        let bytes_max = (RECLAIM_BYTES_USUAL as u64 + SLICE_BYTES_PER_GROWTH * growth).min(SLICE_BYTES_MAX) as usize;
        let mut bytes = 0;
        while bytes < bytes_max && self.has_work(usage) {
            // An empty page takes time too.
            bytes += self.step(usage, replicas).max(BLOCK_BYTES);
        }

        if let Some(stuck) = &mut self.stuck {
            stuck.free_bytes = stuck.free_bytes.min(usage.free_bytes());
            stuck.held_bytes = stuck.held_bytes.min(usage.held_bytes());
        }
        self.last_bytes = usage.held_bytes();
        bytes
    }

    /// Handles a frame or a page, and returns its size.
    fn step(&mut self, usage: Usage<'_>, replicas: &mut [Replica]) -> usize {
        if usage.has_excess() && usage.pool.shrink() {
            return FRAME_BYTES;
        }

        let pass = self.pass.get_or_insert_with(|| {
            self.stuck = Some(Stuck { free_bytes: usage.free_bytes(), held_bytes: usage.held_bytes() });
            Pass { shard: ShardId(0), table: TableKey::DEFAULT, page: 0, moved_before: usage.pool.moved_bytes() }
        });
        if let Some(bytes) = pass.step(replicas) {
            return bytes;
        }

        // The pass has ended. Unless it was futile, the next one may begin at once.
        if usage.pool.moved_bytes() - pass.moved_before > usage.bytes_max / FUTILE_DIVISOR {
            self.stuck = None;
        }
        self.pass = None;
        0
    }
}

impl Pass {
    /// Defragments a page and returns its size, or advances to the next table. `None` at the end. Replicas and tables
    /// may come and go between steps.
    fn step(&mut self, replicas: &mut [Replica]) -> Option<usize> {
        let mut position = replicas.partition_point(|replica| replica.shard < self.shard);
        if let Some(replica) = replicas.get_mut(position).filter(|replica| replica.shard == self.shard) {
            if let Some(shard) = replica.machine.counting_mut() {
                let table = shard.tables.get_mut(self.table);
                if let Some(bytes) = table.and_then(|table| table.defragment_page(self.page)) {
                    self.page += 1;
                    return Some(bytes);
                }
                if let Some(next) = shard.tables.key_after(self.table) {
                    self.table = next;
                    self.page = 0;
                    return Some(0);
                }
            }
            position += 1;
        }

        self.shard = replicas.get(position)?.shard;
        self.table = TableKey::DEFAULT;
        self.page = 0;
        Some(0)
    }
}
