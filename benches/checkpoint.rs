//! The cost of a checkpoint: encoding every page of a table, and loading the table again. The same for a million
//! sessions, including the copy-on-write snapshot with which a checkpoint begins; that step must be too short for
//! clients to notice.
//!
//! Measured in processor time of this thread, for numbered, UUID and random keys, with counts as skewed streams produce
//! them. In test mode (`cargo test --benches`) with a few thousand keys.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads clocks")]

mod mode;

use std::hint::black_box;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use rkyv::util::AlignedVec;

use dkc::archive::{DeadlinePagePiece, PageImage, page, page_image};
use dkc::counters::checkpoint::{CountersRestore, Extent};
use dkc::counters::{Counters, CountersConfig, Increment};
use dkc::sessions::window::{Decision, DedupTable};
use dkc::store::checkpoint::envelope::{ENVELOPE_HEADER_BYTES, EnvelopeCursor, EnvelopeHeader, EnvelopeKind, Preamble};
use dkc::types::ids::{
    CheckpointNumber, ClusterId, HashRange, Index, KeyHash, NodeId, Sequence, SessionEpoch, SessionId, ShardId, StoreId,
};
use dkc::types::prng::mix;
use dkc::types::session::RequestSeq;
use dkc::wal::{CheckpointFile, WalIdentity};
use mode::is_measuring;

const SEED: u64 = 9;

fn keys() -> u64 {
    if is_measuring() { 2_000_000 } else { 8_000 }
}

fn setup() -> CountersConfig {
    CountersConfig::new(HashRange::ALL, SEED, 2_048)
}

fn numbered(number: u64) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

fn uuid(number: u64) -> Vec<u8> {
    let hex = format!("{:016x}{:016x}", mix(number), mix(!number));
    format!("user:{}-{}-4{}-a{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]).into_bytes()
}

/// These keys do not shrink, so their pages are not saved as images.
fn random(number: u64) -> Vec<u8> {
    [mix(number), mix(!number)].map(u64::to_le_bytes).concat()
}

fn filled(key: fn(u64) -> Vec<u8>) -> Counters {
    let mut counters = Counters::new(setup());
    let mut outcomes = Vec::new();
    for number in 0..keys() {
        let key = key(number);
        // A few keys have large counts, most have small ones.
        let delta = (keys() / (number + 1)) as i64 + 1;
        counters.apply_batch(&[Increment { hash: KeyHash::of(SEED, &key), key: &key, delta }], &mut outcomes);
        outcomes.clear();
    }
    counters
}

fn start() -> EnvelopeCursor {
    let store = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
    let file = CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) };
    EnvelopeCursor::first(&Preamble { store, file }.encode())
}

/// One envelope for each page.
fn encode(counters: &Counters) -> Vec<u8> {
    let (mut position, mut file, mut piece) = (start(), Vec::new(), DeadlinePagePiece::default());
    let mut image = PageImage::default();
    for view in counters.pages() {
        if view.save_image(Index(0), &mut image) {
            position.seal(EnvelopeKind::PageImage, &image, &mut file);
        } else {
            view.save(Index(0), &mut piece);
            position.seal_page(&piece, &mut file);
        }
    }
    file
}

fn decode(mut file: &[u8]) -> Counters {
    let (mut position, mut archive, mut restoring) = (start(), AlignedVec::new(), CountersRestore::new(setup()));
    while let Some((header, rest)) = file.split_first_chunk::<ENVELOPE_HEADER_BYTES>() {
        let stored = EnvelopeHeader::decode(*header).expect("our own");
        let (content, rest) = rest.split_at(stored.bytes);
        file = rest;
        if position.open(&stored, content, &mut archive).expect("our own") == EnvelopeKind::PageImage {
            restoring.image(page_image(&archive).expect("our own")).expect("the next page");
            continue;
        }
        let piece = page(&archive).expect("our own");
        let extent = Extent { position: piece.position.to_native(), depth: piece.depth.to_native(), second: None };
        let keys = piece.counts.len();
        restoring.page(extent, Index(0), keys, piece.counters().expect("our own")).expect("the next page");
    }
    restoring.finish().expect("whole").0
}

fn checkpoints(criterion: &mut Criterion) {
    for (name, key) in ["numbered", "uuid", "random"].into_iter().zip([numbered, uuid, random]) {
        let counters = filled(key);
        let file = encode(&counters);
        let bytes = file.len() as f64 / counters.len() as f64;
        println!("checkpoint of {} {name} keys: {bytes:.1} bytes a key", counters.len());
        assert_eq!(decode(&file).digest(), counters.digest());
        let mut group = criterion.benchmark_group(format!("checkpoint/{name}"));
        group.sample_size(10).throughput(Throughput::Elements(counters.len()));
        group.bench_function("encode", |bencher| bencher.iter(|| black_box(encode(&counters))));
        group.bench_function("decode", |bencher| bencher.iter(|| black_box(decode(&file))));
        group.finish();
    }
}

/// Every session has two requests whose outcomes are remembered.
fn sessions(criterion: &mut Criterion) {
    let (count, mut windows) = (keys() / 2, DedupTable::default());
    for (session, sequence) in (1..=count).flat_map(|session| [(session, 1), (session, 2)]) {
        let (session, epoch, sequence) = (SessionId(session), SessionEpoch(1), Sequence(sequence));
        let stamp = RequestSeq { session, epoch, sequence, acked_up_to: Sequence(0) };
        assert_eq!(windows.decide(&stamp, 1, Index(1), 0, 1), Decision::Apply);
    }
    let pieces: Vec<_> = windows.pieces().collect();
    let mut group = criterion.benchmark_group("sessions");
    group.sample_size(10).throughput(Throughput::Elements(count));
    group.bench_function("take", |bencher| bencher.iter_with_large_drop(|| windows.pieces()));
    group.bench_function("encode", |bencher| {
        bencher.iter(|| windows.pieces().map(|piece| piece.sessions.len()).sum::<usize>());
    });
    let decode = || {
        let mut again = DedupTable::default();
        pieces.iter().for_each(|piece| again.add(piece).expect("our own"));
        again
    };
    group.bench_function("decode", |bencher| bencher.iter_batched(|| (), |()| decode(), BatchSize::PerIteration));
    // The later cost of copy-on-write: each block is copied when it first changes.
    group.bench_function("take and change", |bencher| {
        bencher.iter(|| {
            let copy = windows.pieces();
            let mut attach = |session| windows.attach(SessionId(session), SessionEpoch(1)).is_ok();
            assert!((1..=count).all(&mut attach));
            copy
        });
    });
    group.finish();
}

criterion_group!(benches, checkpoints, sessions);
criterion_main!(benches);
