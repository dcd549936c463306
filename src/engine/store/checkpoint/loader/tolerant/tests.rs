//! A checkpoint with two periods of the same keys, damaged in every run of up to eight envelopes.

use std::collections::BTreeSet;

use super::*;
use crate::host::MemoryDir;
use crate::store::counting::events::StoredId;
use dkc_counters::archive::{DeadlinePagePiece, EventIdsPiece, PageImage, TablePiece};
use dkc_counters::{Compression, Counters, CountersConfig, Increment};
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{
    CheckpointNumber, ClusterId, EntryId, HashRange, Index, KeyHash, NamespaceId, NodeId, ShardId, StoreId, Term,
};
use dkc_types::namespace::TableKey;
use dkc_wal::WalIdentity;

const PREAMBLE: Preamble = Preamble {
    store: WalIdentity { cluster: ClusterId(7), node: NodeId(1), store: StoreId(0) },
    file: CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) },
};
/// Namespace and period. All counts of a table are its period plus 1.
const TABLES: [(u32, u64); 3] = [(0, 0), (1, 1), (1, 2)];
const KEYS: u8 = 12;

fn setup(namespace: u32) -> CountersConfig {
    let compression = Some(Compression::restless(2));
    CountersConfig {
        page_keys_max: 4,
        compression,
        ..CountersConfig::new(HashRange::ALL, NamespaceId(namespace).routing_seed(9), 4)
    }
}

fn hash(namespace: u32, key: u8) -> KeyHash {
    KeyHash::of(NamespaceId(namespace).routing_seed(9), &[key])
}

fn options() -> LoadOptions {
    LoadOptions { range: HashRange::ALL, setup: Some(setup(0)) }
}

/// The file, its reference, and for each envelope its offset and whether it is a page. Every second page is an image.
fn checkpoint() -> (Vec<u8>, CheckpointRef, Vec<(usize, bool)>) {
    let at = EntryId { index: Index(5), term: Term(1) };
    let reference = CheckpointRef { number: PREAMBLE.file.number, from: at, to: at, bytes: 0, digest: 0 };
    let (mut file, mut cursor) = (PREAMBLE.encode().to_vec(), EnvelopeCursor::first(&PREAMBLE.encode()));
    let mut envelopes = vec![(file.len(), false)];
    cursor.seal(EnvelopeKind::CheckpointHeader, &substitute_header(&reference, &options()).unwrap(), &mut file);
    for (namespace, period) in TABLES {
        if namespace > 0 {
            envelopes.push((file.len(), false));
            let table = TablePiece { namespace, period, period_seconds: 60, ..TablePiece::default() };
            cursor.seal(EnvelopeKind::Table, &table, &mut file);
        }
        let (mut counters, mut piece) = (Counters::new(setup(namespace)), DeadlinePagePiece::default());
        for key in 0..KEYS {
            let increment = Increment { hash: hash(namespace, key), key: &[key], delta: period as i64 + 1 };
            counters.apply_batch(&[increment], &mut Vec::new());
        }
        for page in counters.pages() {
            envelopes.push((file.len(), true));
            if envelopes.len().is_multiple_of(2) && !page.is_empty() {
                let mut image = PageImage::default();
                assert!(page.save_image(at.index, &mut image));
                cursor.seal(EnvelopeKind::PageImage, &image, &mut file);
            } else {
                page.save(at.index, &mut piece);
                cursor.seal_page(&piece, &mut file);
            }
        }
        let record = EventRecord::new(EventDigest::default(), 1, EventVerdict::Counted, UnixSeconds(9));
        let hashes: BTreeSet<_> = (0..KEYS).map(|key| hash(namespace, key)).collect();
        let ids = hashes.into_iter().flat_map(|hash| StoredId::new(hash, record, at.index).to_bytes()).collect();
        envelopes.push((file.len(), false));
        cursor.seal(EnvelopeKind::EventIds, &EventIdsPiece { namespace, period, ttl_seconds_max: 1, ids }, &mut file);
    }
    let pages = envelopes.iter().filter(|(_, is_page)| *is_page).count() as u64;
    envelopes.push((file.len(), false));
    let foot = CheckpointFooter { index: 5, term: 1, mark: 0, pages, keys: 3 * u64::from(KEYS) };
    cursor.seal(EnvelopeKind::CheckpointFooter, &foot, &mut file);
    let reference = CheckpointRef { bytes: file.len() as u64, digest: cursor.digest(), ..reference };
    file.resize(file.len().next_multiple_of(WAL_BLOCK_BYTES), 0);
    (file, reference, envelopes)
}

fn load(file: &[u8], reference: &CheckpointRef, tolerance: Tolerance) -> Option<Remains> {
    let mut dir = MemoryDir::default();
    dir.checkpoints.insert(PREAMBLE.file.name(), file.to_vec());
    load_remains(&mut dir, &PREAMBLE, reference, &options(), tolerance)
}

#[test]
fn no_key_changes_its_table_and_every_lost_key_is_reported() {
    let (whole, reference, envelopes) = checkpoint();
    for run in (1..=8).flat_map(|length| envelopes.windows(length)) {
        let mut file = whole.clone();
        run.iter().for_each(|(offset, _)| file[offset + 9] ^= 1);
        let exact = load(&file, &reference, Tolerance::Pages);
        assert_eq!(exact.is_some(), run.iter().all(|(_, is_page)| *is_page), "{run:?}");
        let Remains { state, lost } = exact.or_else(|| load(&file, &reference, Tolerance::Anything)).unwrap();
        let LoadedState::Counters(state) = state else { panic!("it has counters") };
        let mut found = BTreeSet::new();
        for (TableKey { period, .. }, table) in state.tables.iter() {
            let counted: BTreeSet<_> = table.counters.counters_in(HashRange::ALL).map(|counter| counter.hash).collect();
            let with_ids: BTreeSet<_> = table.ids.iter_from(IdKey::FIRST).map(|id| id.hash).collect();
            assert!(with_ids == counted || (with_ids.is_empty() && run.iter().any(|(_, is_page)| !is_page)), "{run:?}");
            for counter in table.counters.counters_in(HashRange::ALL) {
                assert_eq!(counter.count, period as i64 + 1, "{run:?}");
                found.insert((period, counter.key.with(|key| key[0])));
            }
        }
        assert!(run.len() > 1 || found.len() >= 2 * usize::from(KEYS), "{run:?}");
        for ((namespace, period), key) in TABLES.into_iter().flat_map(|table| (0..KEYS).map(move |key| (table, key))) {
            let is_reported = lost.iter().any(|range| range.contains(hash(namespace, key)));
            assert!(is_reported || found.contains(&(period, key)), "{run:?}");
        }
    }
}

#[test]
fn a_damaged_preamble_loses_nothing_and_another_checkpoint_is_refused() {
    let (mut file, reference, _) = checkpoint();
    assert!(load(&file, &CheckpointRef { digest: 1, ..reference }, Tolerance::Anything).is_none());
    file[20] ^= 1;
    assert_eq!(load(&file, &reference, Tolerance::Pages).unwrap().lost, []);
}

#[test]
fn event_ids_without_their_counts_are_noticed() {
    dkc_testkit::mutant::assert_caught(
        "ids-of-lost-pages-salvaged",
        no_key_changes_its_table_and_every_lost_key_is_reported,
    );
}
