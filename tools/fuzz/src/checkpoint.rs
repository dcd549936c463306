//! Target `checkpoint`: loading a checkpoint file into the state of a shard.
//!
//! ```text
//! u8 what │ 0  a file as it is
//!         │ 1  u8 shard │ envelopes behind a preamble; their checksums are corrected:
//!         │      u8 kind │ u8 how (1: packed, then u32 bytes unpacked) │ u16 bytes │ the bytes
//!         │ 2  a history of steps, during which a checkpoint is made:
//!         │      0  an increment of a key        u8 key │ u8 delta
//!         │      1  an extreme value for a key   u8 key │ u8 which
//!         │      2  the next page is saved; the first one begins the checkpoint
//!         │      3  a session's request          u8 session │ u8 number │ u8 what of it is remembered
//!         │      4  sessions expire              u8 up to which
//!         │      5  a key gets a deadline        u8 key │ u8 entries from now; 0 removes it
//! ```
//!
//! What must hold:
//!
//! 1. Whatever the bytes are, they are refused or make a state. The memory used is limited by the sizes that the file
//!    declares.
//! 2. A loaded state keeps all invariants, and saving and loading it again makes the same state.
//! 3. Pages saved at different steps of a history, with the rest of the history applied to them, make the final state
//!    of the history (`store::checkpoint`).

use dkc::archive::{
    CheckpointFooter, CheckpointHeader, ClusterPiece, DeadlinePagePiece, DedupPiece, EnvelopeContent, EventIdsPiece,
    MeteredTablePiece, PageImage, PagePiece, RegistryPiece, SeenLimitsPiece, TablePiece, VerdictsPiece,
};
use dkc::cluster::FoundingMap;
use dkc::cluster::codec::Encode;
use dkc::counters::{Counters, CountersConfig, Increment, PageCursor, PageView, Pool};
use dkc::raft::configuration::Configuration;
use dkc::sessions::registry::SessionRegistry;
use dkc::sessions::window::{Decision, DedupTable, IncrementResults};
use dkc::store::checkpoint::CheckpointDir;
use dkc::store::checkpoint::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeKind, PREAMBLE_BYTES, Preamble};
use dkc::store::checkpoint::inspection::Manifest;
use dkc::store::checkpoint::loader::{LoadOptions, LoadedCheckpoint, LoadedCounters, LoadedMeta, LoadedState, load};
use dkc::types::ids::{
    CheckpointNumber, ClusterId, HashRange, Index, KeyHash, NodeId, OpeningId, Sequence, SessionEpoch, SessionId,
    ShardId, StoreId, UnixMillis,
};
use dkc::types::limits::{ARCHIVE_BYTES_MAX, ARCHIVE_PIECE_BYTES, WAL_BLOCK_BYTES};
use dkc::types::location::StoreLocation;
use dkc::types::operation::KeyState;
use dkc::types::session::RequestSeq;
use dkc::wal::{AlignedBuffer, CheckpointFile, CheckpointRef, DiskError, WalIdentity};

use crate::allocator::peak_of;
use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

pub(crate) const FILE: u8 = 0;
pub(crate) const SEALED: u8 = 1;
pub(crate) const HISTORY: u8 = 2;

/// Marks compressed content in an envelope.
const LZ4: u8 = 1;
const SHARD: ShardId = ShardId(1);
const TERM: u64 = 3;
const ROUTING_SEED: u64 = 7;
const RANGE: HashRange = HashRange::ALL;
/// Pages are small, so that a few keys already split them.
const PAGE_KEYS: usize = 3;
const STEPS_MAX: usize = 2_048;

/// Runs the target; the module documentation describes the input.
pub fn checkpoint(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    match script.byte() {
        FILE => {
            let bytes = script.rest();
            let preamble = bytes.first_chunk::<PREAMBLE_BYTES>().and_then(|bytes| Preamble::decode(bytes).ok());
            check(preamble.unwrap_or_else(|| preamble_of(SHARD)), bytes.to_vec());
        }
        SEALED => {
            let preamble = preamble_of(if script.byte() == 0 { ShardId::META } else { SHARD });
            check(preamble, sealed(&preamble, &mut script));
        }
        HISTORY => history(&mut script, fault),
        _ => {}
    }
}

fn preamble_of(shard: ShardId) -> Preamble {
    let store = WalIdentity { cluster: ClusterId(77), node: NodeId(5), store: StoreId(2) };
    Preamble { store, file: CheckpointFile { shard, number: CheckpointNumber(9) } }
}

/// A file with the envelopes of the script. Their lengths and checksums are correct.
fn sealed(preamble: &Preamble, script: &mut Script<'_>) -> Vec<u8> {
    let mut file = preamble.encode().to_vec();
    let seed = u32::from_le_bytes(file[PREAMBLE_BYTES - 4..].try_into().expect("four bytes"));
    let mut place = 0u32;
    while !script.is_empty() {
        let (kind, how) = (script.byte(), script.byte());
        let unpacked = (how == LZ4).then(|| script.number::<4>() as u32);
        let length = script.short();
        let content = script.take(length);
        let mut header = [0; ENVELOPE_HEADER_BYTES];
        (header[4], header[5]) = (kind, how);
        header[8..12].copy_from_slice(&(content.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&unpacked.unwrap_or(content.len() as u32).to_le_bytes());
        let mut hasher = crc32fast::Hasher::new_with_initial(seed);
        hasher.update(&place.to_le_bytes());
        hasher.update(&header[4..]);
        hasher.update(content);
        header[..4].copy_from_slice(&hasher.finalize().to_le_bytes());
        file.extend_from_slice(&header);
        file.extend_from_slice(content);
        place += 1;
    }
    file
}

/// A directory with a single file.
struct OneFile {
    file: CheckpointFile,
    bytes: Vec<u8>,
}

impl OneFile {
    fn new(file: CheckpointFile, mut bytes: Vec<u8>) -> OneFile {
        bytes.resize(bytes.len().next_multiple_of(WAL_BLOCK_BYTES), 0);
        OneFile { file, bytes }
    }

    fn manifest(&mut self) -> Result<Manifest, String> {
        let (file, bytes) = (self.file, self.bytes.len() as u64);
        Manifest::read(self, file, bytes).map_err(|error| error.to_string())
    }
}

impl CheckpointDir for OneFile {
    fn list(&mut self) -> Result<Vec<CheckpointFile>, DiskError> {
        Ok(vec![self.file])
    }

    fn read(&mut self, file: CheckpointFile, offset: u64, into: &mut AlignedBuffer) -> Result<(), DiskError> {
        let bytes = self.bytes.get(offset as usize..).and_then(|bytes| bytes.get(..into.len()));
        let bytes = bytes.filter(|_| file == self.file);
        into.copy_from_slice(bytes.ok_or_else(|| DiskError::Failed("there is no such place".into()))?);
        Ok(())
    }
}

fn restored(dir: &mut OneFile, preamble: &Preamble, reference: &CheckpointRef) -> Result<LoadedCheckpoint, String> {
    let wanted = if preamble.file.shard == ShardId::META {
        LoadOptions { range: HashRange { first: KeyHash(0), last: KeyHash(0) }, setup: None }
    } else {
        LoadOptions { range: RANGE, setup: Some(setup()) }
    };
    load(dir, preamble, reference, &wanted, &mut |_| {}).map_err(|error| error.to_string())
}

fn setup() -> CountersConfig {
    CountersConfig { page_keys_max: PAGE_KEYS, pool: Pool::borrowed(), ..CountersConfig::new(RANGE, ROUTING_SEED, 4) }
}

/// Checks the first two rules of the module documentation.
fn check(preamble: Preamble, bytes: Vec<u8>) {
    let mut dir = OneFile::new(preamble.file, bytes);
    let (manifest, peak) = peak_of(|| dir.manifest());
    assert!(peak <= 4 * ARCHIVE_BYTES_MAX, "{peak} bytes of memory to look at a file of {}", dir.bytes.len());
    let Ok(manifest) = manifest else { return };
    let contents = manifest.contents;
    let (loaded, peak) = peak_of(|| restored(&mut dir, &preamble, &manifest.reference));
    let bound = 4 * ARCHIVE_BYTES_MAX as u64 + 32 * contents.archive_bytes + (contents.pages << 18);
    assert!(peak as u64 <= bound, "{peak} bytes of memory for {contents:?}");
    match loaded {
        Err(_) => {}
        Ok(LoadedCheckpoint { state: LoadedState::Meta(loaded), .. }) => check_meta(&preamble, &loaded),
        Ok(LoadedCheckpoint { state: LoadedState::Counters(mut loaded), .. }) => {
            let windows = loaded.windows_at_end.take().unwrap_or_else(|| std::mem::take(&mut loaded.windows));
            let (counters, _) = loaded.into_default_table();
            counters.invariants();
            let mut writer = CheckpointWriter::begin(&windows, manifest.foot.index);
            counters.pages().for_each(|page| writer.page(page, manifest.foot.index));
            let again = writer.end(&windows, manifest.foot.index).load();
            assert!(again.windows_at_end.is_none(), "its entries are one");
            assert_eq!(again.windows.digest(), windows.digest(), "sessions change by being saved");
            assert_eq!(again.into_default_table().0.digest(), counters.digest(), "counters change by being saved");
        }
    }
}

/// A head with no more than the required fields.
fn blank_head() -> CheckpointHeader {
    let alone = Configuration::initial(&[StoreLocation::default()]).expect("one voter is a configuration");
    CheckpointHeader { configuration: alone.encode(), ..CheckpointHeader::default() }
}

fn check_meta(preamble: &Preamble, LoadedMeta { registry, map, cluster, .. }: &LoadedMeta) {
    let mut head = CheckpointHeader { map: map.encode(), ..blank_head() };
    registry.put_into(&mut head);
    let mut file = preamble.encode().to_vec();
    let mut position = EnvelopeCursor::first(&preamble.encode());
    position.seal(EnvelopeKind::CheckpointHeader, &head, &mut file);
    registry.pieces().for_each(|piece| position.seal(EnvelopeKind::SessionRegistry, &piece, &mut file));
    registry.ended_pieces().for_each(|piece| position.seal(EnvelopeKind::Ended, &piece, &mut file));
    registry.inputs_pieces().for_each(|piece| position.seal(EnvelopeKind::Inputs, &piece, &mut file));
    let encoded = if cluster.is_empty() { Vec::new() } else { cluster.encode() };
    let pieces = encoded.chunks(ARCHIVE_PIECE_BYTES).map(|bytes| ClusterPiece { bytes: bytes.to_vec() });
    pieces.for_each(|piece| position.seal(EnvelopeKind::Cluster, &piece, &mut file));
    position.seal(
        EnvelopeKind::CheckpointFooter,
        &CheckpointFooter { mark: head.mark, ..CheckpointFooter::default() },
        &mut file,
    );
    let mut dir = OneFile::new(preamble.file, file);
    let manifest = dir.manifest().expect("it was just made");
    let restored = restored(&mut dir, preamble, &manifest.reference).map(|loaded| loaded.state);
    let Ok(LoadedState::Meta(loaded)) = restored else { panic!("a saved registry cannot be loaded") };
    let LoadedMeta { registry: again, map: same, cluster: state, .. } = *loaded;
    let mut said = CheckpointHeader { map: same.encode(), ..blank_head() };
    again.put_into(&mut said);
    assert!(again.pieces().eq(registry.pieces()) && said == head, "the registry changes by being saved");
    assert!(cluster.is_empty() || state == *cluster, "the cluster state changes by being saved");
}

/// A checkpoint file of a counting shard that is being written.
struct CheckpointWriter {
    file: Vec<u8>,
    position: EnvelopeCursor,
    from: u64,
    pages: u64,
    keys: u64,
}

impl CheckpointWriter {
    fn begin(windows: &DedupTable, index: u64) -> CheckpointWriter {
        let preamble = preamble_of(SHARD).encode();
        let (file, position) = (preamble.to_vec(), EnvelopeCursor::first(&preamble));
        let mut writer = CheckpointWriter { file, position, from: index, pages: 0, keys: 0 };
        let range = [RANGE.first.0, RANGE.last.0];
        writer.seal(
            EnvelopeKind::CheckpointHeader,
            &CheckpointHeader { index, term: TERM, range, epoch: 1, mark: windows.expired_up_to().0, ..blank_head() },
        );
        windows.pieces().for_each(|piece| writer.seal(EnvelopeKind::DedupTable, &piece));
        writer
    }

    fn seal(&mut self, kind: EnvelopeKind, content: &impl EnvelopeContent) {
        self.position.seal(kind, content, &mut self.file);
    }

    fn page(&mut self, page: PageView<'_>, applied: u64) {
        let mut piece = DeadlinePagePiece::default();
        page.save(Index(applied), &mut piece);
        (self.pages, self.keys) = (self.pages + 1, self.keys + page.len() as u64);
        self.position.seal_page(&piece, &mut self.file);
    }

    fn end(mut self, windows: &DedupTable, index: u64) -> CheckpointWriter {
        if index > self.from {
            windows.pieces().for_each(|piece| self.seal(EnvelopeKind::DedupTable, &piece));
        }
        let (mark, pages, keys) = (windows.expired_up_to().0, self.pages, self.keys);
        self.seal(EnvelopeKind::CheckpointFooter, &CheckpointFooter { index, term: TERM, mark, pages, keys });
        self
    }

    fn load(self) -> LoadedCounters {
        let preamble = preamble_of(SHARD);
        let mut dir = OneFile::new(preamble.file, self.file);
        let manifest = dir.manifest().expect("it was just made");
        assert_eq!((manifest.contents.pages, manifest.contents.counters), (self.pages, self.keys));
        match restored(&mut dir, &preamble, &manifest.reference) {
            Ok(LoadedCheckpoint { state: LoadedState::Counters(loaded), .. }) => *loaded,
            Ok(_) => panic!("counters became a registry"),
            Err(error) => panic!("a saved state is refused: {error}"),
        }
    }
}

/// The current state of a history.
struct HistoryState {
    counters: Counters,
    windows: DedupTable,
    /// The index of the last entry.
    index: u64,
    /// The changes since the checkpoint began, each with its log index.
    since: Vec<(u64, [u8; 2], Change)>,
}

/// What an entry does to its key.
#[derive(Clone, Copy)]
enum Change {
    Add(i64),
    /// Sets the deadline this many milliseconds ahead. 0 removes it.
    Expire(u8),
}

impl HistoryState {
    fn increment(&mut self, key: u8, delta: i64) {
        self.change(key, Change::Add(delta));
    }

    fn change(&mut self, key: u8, change: Change) {
        let key = [b'k', key];
        self.index += 1;
        apply(&mut self.counters, self.index, key, change);
        self.since.push((self.index, key, change));
    }

    fn request(&mut self, session: u8, number: u8, detail: u8) {
        self.index += 1;
        let stamp = RequestSeq {
            session: SessionId(1 + u64::from(session % 4)),
            epoch: SessionEpoch(1),
            sequence: Sequence(1 + u64::from(number % 32)),
            acked_up_to: Sequence(u64::from(number % 32) / 2),
        };
        let decision = self.windows.decide(&stamp, u64::from(number), Index(self.index), 0, 2);
        if decision == Decision::Apply && detail & 1 > 0 {
            let positions = (detail & 2 > 0).then(|| [0, 5].into());
            let refused = if detail & 4 > 0 { [1].into() } else { Box::default() };
            let values = if detail & 8 > 0 { [i64::from(detail), -1].into() } else { Box::default() };
            let limit = (stamp.sequence.0 % 2 == 1).then(|| dkc::client::Limit::of_numbers([0, 5, 60]));
            self.windows.record(stamp.session, stamp.sequence, IncrementResults { positions, refused, values, limit });
        }
    }

    fn expire(&mut self, mark: u8) {
        self.index += 1;
        self.windows.expire(SessionId(u64::from(mark % 4)));
    }
}

/// Applies an entry. Its index is also its time.
fn apply(counters: &mut Counters, index: u64, key: [u8; 2], change: Change) {
    counters.begin_entry(Index(index), None);
    counters.set_entry_millis(Some(UnixMillis(index)));
    let hash = KeyHash::of(ROUTING_SEED, &key);
    match change {
        Change::Add(delta) => counters.apply_batch(&[Increment { hash, key: &key, delta }], &mut Vec::new()),
        Change::Expire(millis) => {
            let deadline = (millis > 0).then(|| UnixMillis(index + u64::from(millis)));
            counters.operate(hash, &key, |state| Some(KeyState { deadline, ..state.unwrap_or_default() }));
        }
    }
}

/// Checks the third rule of the module documentation.
fn history(script: &mut Script<'_>, fault: Fault) {
    let (counters, windows) = (Counters::new(setup()), DedupTable::default());
    let mut live = HistoryState { counters, windows, index: 0, since: Vec::new() };
    let mut taking: Option<(CheckpointWriter, Option<PageCursor>)> = None;
    for _ in 0..STEPS_MAX {
        if script.is_empty() {
            break;
        }
        match script.byte() {
            0 => live.increment(script.byte(), i64::from(script.byte()) - 100),
            1 => live.increment(script.byte(), if script.byte() & 1 > 0 { i64::MAX } else { i64::MIN }),
            2 => taking = Some(take(&mut live, taking)),
            3 => live.request(script.byte(), script.byte(), script.byte()),
            4 => live.expire(script.byte()),
            5 => live.change(script.byte(), Change::Expire(script.byte())),
            _ => {}
        }
        if taking.as_ref().is_some_and(|(_, cursor)| cursor.is_none()) {
            break;
        }
    }
    // Saves the pages that the script has not saved.
    let writer = loop {
        match take(&mut live, taking.take()) {
            (writer, None) => break writer,
            going_on => taking = Some(going_on),
        }
    };
    let mut loaded = writer.end(&live.windows, live.index).load();
    let windows = loaded.windows_at_end.take().unwrap_or_else(|| std::mem::take(&mut loaded.windows));
    let (mut counters, applied) = loaded.into_default_table();
    for &(index, key, change) in &live.since {
        // The planted fault: the entry right before a page was saved is applied to it again.
        let asked = Index(index + u64::from(fault.is_planted()));
        if !counters.already_includes(&applied, KeyHash::of(ROUTING_SEED, &key), &key, asked) {
            apply(&mut counters, index, key, change);
        }
    }
    counters.invariants();
    assert_eq!(counters.digest(), live.counters.digest(), "the checkpoint and the rest of the log make another state");
    assert!(counters.top(5) == live.counters.top(5), "other keys are the highest");
    assert_eq!(windows.digest(), live.windows.digest(), "sessions are others");
}

/// Saves the next page, and begins the checkpoint if necessary. Also returns where the next page begins; `None` after
/// the last one.
fn take(
    live: &mut HistoryState,
    taking: Option<(CheckpointWriter, Option<PageCursor>)>,
) -> (CheckpointWriter, Option<PageCursor>) {
    let (mut writer, cursor) = taking.unwrap_or_else(|| {
        live.since.clear();
        (CheckpointWriter::begin(&live.windows, live.index), Some(PageCursor::START))
    });
    let Some(cursor) = cursor else { return (writer, None) };
    let page = live.counters.page(cursor);
    writer.page(page, live.index);
    let next = page.next();
    (writer, next)
}

/// Keys get deadlines, and become due before and after their pages are saved.
fn history_with_deadlines() -> Vec<u8> {
    let before = (0..30u8).flat_map(|key| [0, key, 110, 5, key, 3 * key]);
    let during = (0..30u8).flat_map(|key| [2, 0, key, 101, 5, 29 - key, key % 4]);
    [HISTORY].into_iter().chain(before).chain(during).collect()
}

/// Seeds: valid files, valid envelopes, and histories.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut windows =
        HistoryState { counters: Counters::new(setup()), windows: DedupTable::default(), index: 0, since: Vec::new() };
    for number in 0..6 {
        windows.request(number, number * 3, 0b1111);
        (0..4).for_each(|key| windows.increment(number * 7 + key, 9));
        windows.change(number * 7, Change::Expire(200));
    }
    let mut writer = CheckpointWriter::begin(&windows.windows, windows.index);
    let (index, live) = (windows.index, &windows);
    live.counters.pages().for_each(|page| writer.page(page, index));
    let counting = writer.end(&windows.windows, index).file;
    let mut registry = SessionRegistry::default();
    registry.open();
    registry.open_named(b"job", OpeningId(7), false);
    let mut head = CheckpointHeader { map: FoundingMap::even(ROUTING_SEED, NodeId(5), 1, 1).encode(), ..blank_head() };
    registry.put_into(&mut head);
    let page =
        PagePiece { key_lengths: vec![2, 1], keys: b"abc".to_vec(), counts: vec![5, -5], ..PagePiece::default() };
    let own = CheckpointHeader { index: 4, term: TERM, range: [RANGE.first.0, RANGE.last.0], epoch: 1, ..blank_head() };
    let whole = PagePiece { applied: 4, ..page.clone() };
    let foot = CheckpointFooter { index: 4, term: TERM, mark: 0, pages: 1, keys: 2 };
    let envelope = |kind: EnvelopeKind, content: &[u8]| {
        [&[kind as u8, 0][..], &(content.len() as u16).to_le_bytes(), content].concat()
    };
    let sessions: Vec<Vec<u8>> =
        live.windows.pieces().map(|piece: DedupPiece| envelope(EnvelopeKind::DedupTable, &piece.archive())).collect();
    let counting_parts = [
        vec![SEALED, 1],
        envelope(EnvelopeKind::CheckpointHeader, &own.archive()),
        sessions.concat(),
        envelope(EnvelopeKind::Page, &whole.archive()),
        envelope(EnvelopeKind::CheckpointFooter, &foot.archive()),
    ];
    let mut event_parts = counting_parts.clone();
    let ids = EventIdsPiece { ttl_seconds_max: 60, ids: [[1; 32], [2; 32]].concat(), ..EventIdsPiece::default() };
    let verdicts = VerdictsPiece { indexes: vec![5, 6], ends: vec![1, 4], codes: vec![0b1110_0100] };
    event_parts[3].extend(envelope(EnvelopeKind::EventIds, &ids.archive()));
    event_parts[3].extend(envelope(EnvelopeKind::Verdicts, &verdicts.archive()));
    event_parts[4] = envelope(EnvelopeKind::CheckpointFooter, &CheckpointFooter { index: 6, ..foot }.archive());
    let mut metered_parts = event_parts.clone();
    let table = TablePiece { namespace: 1, period: 9, period_seconds: 60, periods_kept: 3, born: 2, is_gone: 0 };
    let limits = SeenLimitsPiece { records: ((Index(5), 0u32), 700i64).encode() };
    metered_parts[3] = [
        envelope(EnvelopeKind::Page, &whole.archive()),
        envelope(EnvelopeKind::MeteredTable, &MeteredTablePiece { table, metering: 1 }.archive()),
        envelope(EnvelopeKind::Page, &PagePiece { applied: 4, ..PagePiece::default() }.archive()),
        envelope(EnvelopeKind::SeenLimits, &limits.archive()),
    ]
    .concat();
    metered_parts[4] =
        envelope(EnvelopeKind::CheckpointFooter, &CheckpointFooter { index: 6, pages: 2, ..foot }.archive());
    let mut deadline_parts = counting_parts.clone();
    let expiring = DeadlinePagePiece { page: whole, deadlines: vec![9, dkc::archive::NO_DEADLINE] };
    deadline_parts[3] = envelope(EnvelopeKind::DeadlinePage, &expiring.archive());
    let mut image_parts = counting_parts.clone();
    let (symbols, blocks) = (b"\x02ab\x01c".to_vec(), vec![1, 5, 0, 1, 251, 1]);
    let image = PageImage { position: 0, applied: 4, depth: 0, keys: 2, block_bytes: 1_024, symbols, blocks };
    image_parts[3] = envelope(EnvelopeKind::PageImage, &image.archive());
    let names: Vec<Vec<u8>> = registry
        .pieces()
        .map(|piece: RegistryPiece| envelope(EnvelopeKind::SessionRegistry, &piece.archive()))
        .collect();
    let meta_parts = [
        vec![SEALED, 0],
        envelope(EnvelopeKind::CheckpointHeader, &head.archive()),
        names.concat(),
        envelope(EnvelopeKind::CheckpointFooter, &CheckpointFooter::default().archive()),
    ];
    let mut steps = vec![HISTORY];
    for step in 0..30u8 {
        steps.extend([0, step.wrapping_mul(11), step, 3, step, step / 2, step]);
    }
    for step in 0..20u8 {
        steps.extend([2, 0, step.wrapping_mul(22), 7, 1, step, step, 3, step, 16 + step / 2, step]);
    }
    steps.extend([4, 1, 2]);
    vec![
        ("file".to_owned(), [&[FILE][..], &counting].concat()),
        ("sealed-counters".to_owned(), counting_parts.concat()),
        ("sealed-events".to_owned(), event_parts.concat()),
        ("sealed-metered".to_owned(), metered_parts.concat()),
        ("sealed-deadlines".to_owned(), deadline_parts.concat()),
        ("sealed-image".to_owned(), image_parts.concat()),
        ("history-deadlines".to_owned(), history_with_deadlines()),
        ("sealed-meta".to_owned(), meta_parts.concat()),
        (
            "sealed-packed".to_owned(),
            vec![SEALED, 1, EnvelopeKind::CheckpointHeader as u8, LZ4, 0, 0, 128, 0, 4, 0, 0x1f, 0, 1, 0],
        ),
        ("history".to_owned(), steps),
        ("history-short".to_owned(), vec![HISTORY, 0, 1, 200, 2, 0, 1, 7, 0, 2, 9]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_with_a_metered_table_is_loaded() {
        let (_, seed) = seeds().into_iter().find(|(name, _)| name == "sealed-metered").expect("a seed");
        let preamble = preamble_of(SHARD);
        let mut dir = OneFile::new(preamble.file, sealed(&preamble, &mut Script::new(&seed[2..])));
        let manifest = dir.manifest().expect("its envelopes are intact");
        assert_eq!(restored(&mut dir, &preamble, &manifest.reference).err(), None);
    }
}
