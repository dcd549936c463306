//! Tests of scans: what they show, how many there may be, and which one has to go.

use std::collections::BTreeMap;

use super::store::{SHARD, Subject, config};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::counting::scans::ABANDONED;
use crate::store::input::Input;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, Ticket};
use dkc_types::error::ErrorCode;
use dkc_types::ids::ShardId;
use dkc_types::limits::{SCAN_ABANDONED_MICROS_MAX, SCAN_IDLE_MICROS_MAX, SCAN_REPLACED_MICROS_MIN, SHARD_SCANS_MAX};
use dkc_types::location::StoreLocation;
use dkc_wire::client::{ScanReply, ScanRequest};

const KEYS: usize = 1_000;

/// A client that reads the shard.
#[derive(Clone, Copy)]
struct Reader {
    scan: u64,
    cursor: u64,
}

impl Reader {
    /// Begins to read.
    fn begin(subject: &mut Subject, scan: u64) -> Result<(Reader, ScanReply), ErrorCode> {
        let mut reader = Reader { scan, cursor: 0 };
        let reply = reader.piece(subject, 0)?;
        Ok((reader, reply))
    }

    fn piece(&mut self, subject: &mut Subject, piece: u64) -> Result<ScanReply, ErrorCode> {
        subject
            .ask(PartBody::Scan(ScanRequest { shard: SHARD, scan: self.scan, piece, cursor: self.cursor }, Vec::new()));
        subject.store.step(subject.now, Input::RunLongReads);
        match subject.settle().pop().expect("an answer").body {
            PartResult::Scanned(reply) => {
                self.cursor = reply.cursor;
                Ok(reply)
            }
            PartResult::Refused { code } => Err(code),
            other => panic!("{other:?}"),
        }
    }
}

/// A store with one shard and small pages, so that a scan takes several pieces.
fn filled() -> Subject {
    let mut subject = Subject::open(MemoryDir::default(), StoreConfig { page_keys_max: 64, ..config() });
    count_all(&mut subject);
    subject
}

/// Increments every key by one.
fn count_all(subject: &mut Subject) {
    let names: Vec<String> = (0..KEYS).map(|number| format!("key {number}")).collect();
    for names in names.chunks(200) {
        let items: Vec<(&str, i64)> = names.iter().map(|name| (&name[..], 1)).collect();
        subject.increment(&items);
        assert!(matches!(subject.settle()[..], [PartReply { body: PartResult::Incremented { .. }, .. }]));
    }
}

fn begin(subject: &mut Subject, scan: u64) -> Reader {
    let (reader, reply) = Reader::begin(subject, scan).expect("there is a place");
    assert!(!reply.last, "several pages take several pieces");
    reader
}

/// Each key shows the number of rounds that were applied before the scan began, whatever has been written since.
#[test]
fn concurrent_scans_are_each_consistent() {
    let mut subject = filled();
    let mut begun: Vec<(Reader, ScanReply)> = Vec::new();
    for scan in 0..3 {
        begun.push(Reader::begin(&mut subject, scan).expect("there is a place"));
        count_all(&mut subject);
    }
    for ((mut reader, first), count) in begun.into_iter().zip(1..) {
        let (mut piece, mut reply, mut shown) = (0, first.clone(), BTreeMap::new());
        loop {
            assert_eq!((reply.applied_index, reply.keys_total), (first.applied_index, KEYS as u64));
            assert_eq!(reader.piece(&mut subject, piece), Ok(reply.clone()), "its answer may have been lost");
            assert_eq!(reader.piece(&mut subject, piece + 2), Err(ErrorCode::ScanLost));
            shown.extend(reply.keys.iter().map(<[u8]>::to_vec).zip(reply.counts.iter().copied()));
            piece += 1;
            if reply.last {
                break;
            }
            count_all(&mut subject);
            reply = reader.piece(&mut subject, piece).expect("its turn");
        }
        assert!(piece > 1 && shown.len() == KEYS && shown.values().all(|shown| *shown == count), "as it began");
        assert_eq!(reader.piece(&mut subject, piece), Err(ErrorCode::ScanLost), "that was all");
    }
}

#[test]
fn abandoned_scans_do_not_block_new_ones() {
    let mut subject = filled();
    for scan in 0..3 * SHARD_SCANS_MAX as u64 {
        let mut gone = begin(&mut subject, scan);
        assert_eq!(gone.piece(&mut subject, ABANDONED), Err(ErrorCode::ScanLost));
    }
    // A connection may break while its client lives.
    let mut back = begin(&mut subject, 100);
    assert_eq!(back.piece(&mut subject, ABANDONED), Err(ErrorCode::ScanLost));
    assert!(back.piece(&mut subject, 1).is_ok());
    subject.pass(SCAN_ABANDONED_MICROS_MAX);
    assert!(back.piece(&mut subject, 1).is_ok(), "it is not left any more");
    assert_eq!(back.piece(&mut subject, ABANDONED), Err(ErrorCode::ScanLost));
    subject.pass(SCAN_ABANDONED_MICROS_MAX);
    assert_eq!(back.piece(&mut subject, 1), Err(ErrorCode::ScanLost), "nothing is kept for it any more");
}

#[test]
fn a_new_scan_replaces_the_longest_idle_one() {
    let mut subject = filled();
    let mut readers: Vec<Reader> = (0..SHARD_SCANS_MAX as u64).map(|scan| begin(&mut subject, scan)).collect();
    let refused = |subject: &mut Subject, scan| Reader::begin(subject, scan).err() == Some(ErrorCode::Overloaded);
    assert!(refused(&mut subject, 100), "all are busy");
    subject.pass(SCAN_REPLACED_MICROS_MIN - 1);
    assert!(refused(&mut subject, 100), "and may pause for a moment");
    for reader in &mut readers[1..] {
        assert!(reader.piece(&mut subject, 0).is_ok());
    }
    subject.pass(1);
    begin(&mut subject, 100);
    assert_eq!(readers[0].piece(&mut subject, 1), Err(ErrorCode::ScanLost));
    assert!(refused(&mut subject, 101), "the others are not idle");
    for reader in &mut readers[1..] {
        assert!(reader.piece(&mut subject, 1).is_ok());
    }
}

#[test]
fn scans_yield_to_writes_and_release_their_memory() {
    let mut subject = filled();
    let memory = |subject: &Subject| subject.store.status().memory_bytes;
    let before = memory(&subject);
    let (mut paused, mut busy) = (begin(&mut subject, 1), begin(&mut subject, 2));
    subject.pass(1);
    assert!(busy.piece(&mut subject, 0).is_ok());
    count_all(&mut subject);
    let taken = subject.store.charged_scan_bytes();
    assert!(taken > 2 * 64 * KEYS / 2, "{taken} bytes for two scans, most of whose keys are ahead");
    assert!(memory(&subject) < before + taken as u64 / 4, "limits and quotas do not count them");

    // They fit into the room that the counters leave, until new keys need it.
    subject.store.limit_charged_scan_bytes(taken / 2);
    subject.store.config.memory_bytes_max = memory(&subject) + taken as u64 * 3 / 4;
    subject.settle();
    assert_eq!(subject.store.memory.scans.bytes, taken);
    subject.store.config.memory_bytes_max = memory(&subject) + taken as u64 / 4;
    subject.increment(&[("a new key", 1)]);
    assert!(matches!(subject.settle()[..], [PartReply { body: PartResult::Incremented { .. }, .. }]));
    assert_eq!(paused.piece(&mut subject, 1), Err(ErrorCode::ScanLost), "it was idle longest");
    assert!(busy.piece(&mut subject, 1).is_ok());

    // A full store can be read. A client that disappears without notice does not take memory for ever.
    subject.store.config.memory_bytes_max = 0;
    let mut reader = begin(&mut subject, 3);
    assert!(reader.piece(&mut subject, 1).is_ok() && subject.store.charged_scan_bytes() > 0);
    subject.pass(SCAN_IDLE_MICROS_MAX);
    subject.settle();
    assert_eq!(subject.store.charged_scan_bytes(), 0);
}

#[test]
fn scans_end_on_restart_and_late_copies_begin_new_ones() {
    let mut subject = filled();
    let mut reader = begin(&mut subject, 9);
    let mut stranger = Reader { scan: 8, cursor: reader.cursor };
    assert_eq!(stranger.piece(&mut subject, 1), Err(ErrorCode::ScanLost), "never begun");
    let mut subject = subject.restart();
    assert_eq!(reader.piece(&mut subject, 1), Err(ErrorCode::ScanLost), "a restart has forgotten it");
    // A late copy of the request for the first piece begins another scan of the same id, which the client does not
    // know.
    subject.pass(1);
    assert!(Reader::begin(&mut subject, 9).is_ok_and(|(begun, _)| begun.cursor != reader.cursor));
    assert_eq!(reader.piece(&mut subject, 1), Err(ErrorCode::ScanLost), "its pieces do not fit to those of before");
    for shard in [ShardId::META, ShardId(9_000)] {
        let ticket = Ticket { origin: StoreLocation::default(), slot: 0, generation: 0, part: 0 };
        let body = PartBody::Scan(ScanRequest { shard, scan: 1, piece: 0, cursor: 0 }, Vec::new());
        subject.store.step(subject.now, Input::Part(PartRequest::new(ticket, shard, body)));
        subject.store.step(subject.now, Input::RunLongReads);
        let answer = subject.settle().pop().expect("an answer").body;
        assert_eq!(answer, PartResult::Refused { code: ErrorCode::WrongShard });
    }
}
