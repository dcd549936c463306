//! The scans of a replica. Each client reads a snapshot of the shard's counters in pieces: the state when its scan
//! began.
//!
//! A scan takes memory for as long as its client may ask for the next piece (`counters::scan`), so a shard has a few
//! slots for scans. A new scan gets a slot unless all are busy: it replaces one that is finished, or whose connection
//! has ended, or else the one that was idle longest. So clients that were killed or that pause do not block others.
//!
//! When a connection ends, its gateway reports the scans that it was reading, by asking for the piece [`ABANDONED`].
//! Such an abandoned scan is kept for a short while, because a client whose connection broke continues on another one.
//!
//! **Memory.** Scans get a part of the node's memory account, and the room that counters leave under the store's limit.
//! They are counted apart from their tables, so they never cause a refused write. Instead they are lost.

use crate::store::Store;
use crate::store::counting::CountingShard;
use crate::store::counting::expiry::omit_if_none;
use crate::store::counting::tables::key_of;
use dkc_counters::{IndexContext, ScanProgress};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, ReplicaId, ShardId, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{
    PAGE_KEYS_MAX, PREFIX_SCAN_PAGES_MAX, SCAN_ABANDONED_MICROS_MAX, SCAN_IDLE_MICROS_MAX, SCAN_PAGES_MAX,
    SCAN_PIECE_BYTES, SCAN_PIECE_KEYS_MAX, SCAN_REPLACED_MICROS_MIN, SHARD_SCANS_MAX, STORE_SCANS_BYTES_MAX,
};
use dkc_types::namespace::PartScope;
use dkc_types::prng::mix;
use dkc_wire::client::{ScanReply, ScanRequest};

/// Asked for in place of a piece, when the connection that reads the scan has ended.
pub(crate) const ABANDONED: u64 = u64::MAX;

/// The scans of a replica that are under way, and finished ones whose last answer may be asked for again.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    scans: Vec<ClientScan>,
    /// How many have begun.
    begun: u64,
}

/// A scan, as its client sees it.
#[derive(Debug)]
struct ClientScan {
    /// The client's id of it.
    id: u64,
    /// Identifies it, for the client and for the counters.
    cursor: u64,
    /// The counters that it reads.
    scope: PartScope,
    has_prefix: bool,
    /// The applied index and the number of keys when it began.
    index: Index,
    keys_total: u64,
    /// The next piece, and the answer with the one before it, which may have been lost.
    next: u64,
    last_piece: Option<ScanReply>,
    piece: Piece,
    /// When its client last asked for a piece, and when the scan is given up.
    last_asked_at: Micros,
    deadline: Micros,
    is_abandoned: bool,
}

/// The rows of the next piece so far.
#[derive(Debug, Default)]
struct Piece {
    keys: PackedKeys,
    counts: Vec<i64>,
    deadlines: Vec<Option<UnixMillis>>,
    pages: usize,
}

impl Piece {
    /// Its bytes without the deadlines.
    fn bytes(&self) -> usize {
        self.keys.size_bytes() + size_of_val(self.counts.as_slice())
    }
}

/// Which replica is asked, and when.
#[derive(Clone, Copy)]
pub(crate) struct ScanContext<'a> {
    pub(crate) indexes: IndexContext<'a>,
    pub(crate) shard: ShardId,
    pub(crate) replica: ReplicaId,
    pub(crate) applied: Index,
}

impl ClientScan {
    /// Whether another scan may replace it. Its client only needs it if an answer was lost or a connection broke.
    fn is_replaceable(&self) -> bool {
        self.is_abandoned || self.last_piece.as_ref().is_some_and(|answer| answer.last)
    }

    /// The order in which scans yield: finished and abandoned ones first, and then the one that was idle longest.
    fn need(&self) -> (bool, Micros) {
        (!self.is_replaceable(), self.last_asked_at)
    }

    fn answer_bytes(&self) -> usize {
        let last_bytes = self.last_piece.as_ref().map_or(0, |answer| {
            answer.keys.size_bytes() + size_of_val(answer.counts.as_slice()) + size_of_val(answer.deadlines.as_slice())
        });
        last_bytes + self.piece.bytes() + size_of_val(self.piece.deadlines.as_slice())
    }

    /// Reads pages until the piece is full, or the scan ends. With a prefix a piece covers many pages, so each call
    /// reads one, and returns `None` if the piece needs more.
    fn fill_piece(&mut self, indexes: IndexContext<'_>, shard: &mut CountingShard) -> Option<ScanProgress> {
        let Some(counters) = shard.counters_of_mut(self.scope) else { return Some(ScanProgress::Lost) };
        let pages_max = if self.has_prefix { PREFIX_SCAN_PAGES_MAX } else { SCAN_PAGES_MAX };
        let piece = &mut self.piece;
        let progress = loop {
            let progress = counters.scan_page_with_deadlines(
                self.cursor,
                &mut piece.keys,
                &mut piece.counts,
                &mut piece.deadlines,
            );
            piece.pages += 1;
            let has_room = piece.bytes() < SCAN_PIECE_BYTES && piece.keys.len() + PAGE_KEYS_MAX <= SCAN_PIECE_KEYS_MAX;
            if progress != ScanProgress::Partly || !has_room || piece.pages == pages_max {
                break Some(progress);
            }
            if self.has_prefix {
                break None;
            }
        };

        // After the last piece the counters release their snapshot. The slot stays, so that the answer can be repeated.
        if progress == Some(ScanProgress::Whole) {
            counters.note_whole_scan(self.cursor, indexes);
            counters.end_scan(self.cursor);
        }
        shard.tables.account(key_of(self.scope));
        progress
    }
}

impl Scans {
    /// Answers with a piece. The first one begins the scan and is linearizable. All others show the state at its index.
    /// `None` if the piece needs another call.
    pub(crate) fn piece(
        &mut self,
        context: ScanContext<'_>,
        shard: &mut CountingShard,
        scope: PartScope,
        request: &ScanRequest,
        prefix: &[u8],
    ) -> Result<Option<ScanReply>, ErrorCode> {
        let now = context.indexes.now;
        let &ScanRequest { scan: id, piece, cursor, .. } = request;

        // Find the scan, or begin it. The retention is not compared, because it may change between two pieces. The
        // cursor is compared, because a late copy of the request for piece 0 may have begun the scan again.
        let scope = PartScope { periods: None, ..scope };
        let is_this = |scan: &ClientScan| (scan.id, scan.scope) == (id, scope) && (piece == 0 || scan.cursor == cursor);
        let position = match self.scans.iter().position(is_this) {
            Some(position) if piece == ABANDONED => {
                self.abandon(now, position);
                return Err(ErrorCode::ScanLost);
            }
            Some(position) => position,
            None if piece == 0 && shard.counters_of(scope).is_none() => {
                // Nothing was counted there yet.
                let ScanContext { shard, applied: applied_index, .. } = context;
                return Ok(Some(ScanReply { shard, applied_index, last: true, ..ScanReply::default() }));
            }
            None if piece == 0 => self.begin(context, shard, scope, id, prefix)?,
            None => return Err(ErrorCode::ScanLost),
        };

        let scan = &mut self.scans[position];
        scan.last_asked_at = now;
        scan.deadline = now.plus(SCAN_IDLE_MICROS_MAX);
        scan.is_abandoned = false;

        // A client may ask for the next piece, or again for the last one, whose answer may have been lost.
        let is_over = scan.last_piece.as_ref().is_some_and(|answer| answer.last);
        match &scan.last_piece {
            Some(answer) if piece.checked_add(1) == Some(scan.next) => return Ok(Some(answer.clone())),
            _ if piece != scan.next || is_over => return Err(ErrorCode::ScanLost),
            _ => {}
        }

        let last = match scan.fill_piece(context.indexes, shard) {
            None => return Ok(None),
            Some(ScanProgress::Lost) => {
                self.end(position, shard);
                return Err(ErrorCode::ScanLost);
            }
            Some(progress) => progress == ScanProgress::Whole,
        };

        let Piece { keys, counts, mut deadlines, .. } = std::mem::take(&mut scan.piece);
        omit_if_none(&mut deadlines);
        let &mut ClientScan { index: applied_index, cursor, keys_total, .. } = scan;
        let answer =
            ScanReply { shard: context.shard, applied_index, cursor, keys_total, last, keys, counts, deadlines };
        scan.next += 1;
        scan.last_piece = Some(answer.clone());
        Ok(Some(answer))
    }

    /// Begins a scan, in place of another one if all slots are taken. Returns its position.
    fn begin(
        &mut self,
        context: ScanContext<'_>,
        shard: &mut CountingShard,
        scope: PartScope,
        id: u64,
        prefix: &[u8],
    ) -> Result<usize, ErrorCode> {
        let ScanContext { indexes: IndexContext { now, .. }, replica, applied: index, .. } = context;

        if self.scans.len() >= SHARD_SCANS_MAX {
            let may_go =
                |scan: &ClientScan| scan.is_replaceable() || scan.last_asked_at.plus(SCAN_REPLACED_MICROS_MIN) <= now;
            let positions = (0..self.scans.len()).filter(|&position| may_go(&self.scans[position]));
            let position = positions.min_by_key(|&position| self.scans[position].need());
            self.end(position.ok_or(ErrorCode::Overloaded)?, shard);
        }

        self.begun += 1;
        // Another replica may have the same counters in other pages, and so may this one after a restart.
        let cursor = mix(now.0 ^ mix(replica.0 ^ mix(index.0 ^ mix(self.begun))));
        let counters = shard.counters_of_mut(scope).ok_or(ErrorCode::ScanLost)?;
        counters.begin_prefix_scan(cursor, prefix);

        let scan = ClientScan {
            id,
            cursor,
            scope,
            has_prefix: !prefix.is_empty(),
            index,
            keys_total: counters.visible_totals().0.keys,
            next: 0,
            last_piece: None,
            piece: Piece::default(),
            last_asked_at: now,
            deadline: now,
            is_abandoned: false,
        };
        self.scans.push(scan);
        Ok(self.scans.len() - 1)
    }

    /// The connection that reads it has ended.
    fn abandon(&mut self, now: Micros, position: usize) {
        let scan = &mut self.scans[position];
        scan.is_abandoned = true;
        scan.deadline = scan.deadline.min(now.plus(SCAN_ABANDONED_MICROS_MAX));
    }

    fn end(&mut self, position: usize, shard: &mut CountingShard) {
        let ClientScan { scope, cursor, .. } = self.scans.swap_remove(position);
        shard.counters_of_mut(scope).into_iter().for_each(|counters| counters.end_scan(cursor));
        shard.tables.account(key_of(scope));
    }

    /// Ends scans whose clients have been silent for too long.
    pub(crate) fn end_idle(&mut self, now: Micros, shard: &mut CountingShard) {
        for position in (0..self.scans.len()).rev() {
            if self.scans[position].deadline <= now {
                self.end(position, shard);
            }
        }
    }

    /// Ends the one that is least needed.
    pub(crate) fn end_idlest(&mut self, shard: &mut CountingShard) {
        if let Some(position) = (0..self.scans.len()).min_by_key(|&position| self.scans[position].need()) {
            self.end(position, shard);
        }
    }

    /// The counters that are read.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = PartScope> {
        self.scans.iter().map(|scan| scan.scope)
    }

    fn least_need(&self) -> Option<(bool, Micros)> {
        self.scans.iter().map(ClientScan::need).min()
    }

    /// When the next scan is given up.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.scans.iter().map(|scan| scan.deadline).min()
    }

    /// Bytes of the answers that are kept, because they may have been lost.
    pub(crate) fn answers_bytes(&self) -> usize {
        self.scans.iter().map(ClientScan::answer_bytes).sum()
    }
}

impl Store {
    /// Sets what scans may take of the node's memory account.
    pub fn limit_charged_scan_bytes(&mut self, bytes_max: usize) {
        self.memory.scans.charged_bytes_max = bytes_max;
    }

    /// What they take of it.
    #[inline]
    #[must_use]
    pub fn charged_scan_bytes(&self) -> usize {
        self.memory.scans.charged_bytes()
    }

    /// Ends scans until the others fit.
    #[inline]
    pub(in crate::store) fn bound_scans(&mut self) {
        self.memory.scans.bytes = if self.reads.scanning().next().is_some() { self.end_excess_scans() } else { 0 };
    }

    /// Returns the memory of the remaining scans.
    fn end_excess_scans(&mut self) -> usize {
        let spare_bytes = self.config.memory_bytes_max.saturating_sub(self.memory.used_bytes()) as usize;
        let bytes_max = self.memory.scans.charged_bytes_max.saturating_add(spare_bytes).min(STORE_SCANS_BYTES_MAX);
        loop {
            let scanning = self.reads.scanning().filter_map(|shard| self.position_of(shard));
            let bytes: usize = scanning.clone().map(|position| self.replicas[position].scans_bytes()).sum();
            let need = |position: usize| Some((self.replicas[position].scans.least_need()?, position));
            match (bytes > bytes_max).then(|| scanning.filter_map(need).min()).flatten() {
                Some((_, position)) => self.replicas[position].end_idlest_scan(),
                None => return bytes,
            }
        }
    }
}
