//! Target `wal_record`: each format of the log by itself.
//!
//! ```text
//! u8 what │ 0  u16 store │ u64 epoch │ u32 chain │ bytes: records as they are
//!         │ 1  the same                          │ bytes: records with a header and up to 255 bytes each;
//!         │                                        their lengths and checksums are corrected
//!         │ 2  a log entry
//!         │ 3  a segment header
//!         │ 4  a cluster map
//! ```

use dkc::cluster::FoundingMap;
use dkc::cluster::codec::Encode;
use dkc::cluster::state::ClusterCommand;
use dkc::counters::event_ids::IdKey;
use dkc::raft::configuration::{Configuration, SPLIT};
use dkc::store::command::{
    self, Batch, Command, CommandError, CommandPart, ExpiredPeriods, MetaBatch, MetaPart, Original, Stamped,
};
use dkc::types::bounds::Limits;
use dkc::types::event::EventDigest;
use dkc::types::ids::{
    FormatLevel, NamespaceId, SegmentEpoch, SessionId, ShardEpoch, ShardId, StoreId, UnixMillis, UnixSeconds,
};
use dkc::types::limits::SESSION_RANGES_MAX;
use dkc::types::metering::Metering;
use dkc::types::namespace::{NamespaceList, PartScope, Periods, TableKey};
use dkc::types::operation::Operation;
use dkc::types::reservation::EventAction;
use dkc::types::session::RequestSeq;
use dkc::types::update::Update;
use dkc::wal::record::{Chain, RECORD_HEADER_BYTES, RecordKind};
use dkc::wal::segment::SegmentHeader;

use crate::allocator::peak_of;
use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

pub(crate) const RECORDS: u8 = 0;
pub(crate) const SEALED: u8 = 1;
pub(crate) const ENTRY: u8 = 2;
pub(crate) const SEGMENT_HEADER: u8 = 3;
pub(crate) const MAP: u8 = 4;

const ROUTING_SEED: u64 = 7;

/// Runs the target; the module documentation describes the input.
pub fn wal_record(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    match script.byte() {
        what @ (RECORDS | SEALED) => {
            let chain = Chain {
                store: StoreId(script.number::<2>() as u16),
                epoch: SegmentEpoch(script.number::<8>()),
                crc: script.number::<4>() as u32,
            };
            let stream = if what == SEALED { sealed(chain, &mut script) } else { script.rest().to_vec() };
            check_records(chain, &stream, fault);
        }
        ENTRY => check_entry(script.rest()),
        SEGMENT_HEADER => check_segment_header(script.rest()),
        MAP => check_map(script.rest()),
        _ => {}
    }
}

/// Records with the headers and payloads of the script. Their lengths and checksums are correct.
fn sealed(chain: Chain, script: &mut Script<'_>) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut crc = chain.crc;
    while !script.is_empty() {
        let length = usize::from(script.byte());
        let start = stream.len();
        stream.extend_from_slice(script.take(RECORD_HEADER_BYTES));
        stream.resize(start + RECORD_HEADER_BYTES, 0);
        let payload = script.take(length);
        stream.extend_from_slice(payload);
        let record = &mut stream[start..];
        record[4..8].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        let mut hasher = crc32fast::Hasher::new_with_initial(crc);
        hasher.update(&chain.store.0.to_le_bytes());
        hasher.update(&chain.epoch.0.to_le_bytes());
        hasher.update(&record[4..]);
        crc = hasher.finalize();
        record[..4].copy_from_slice(&crc.to_le_bytes());
    }
    stream
}

fn check_records(chain: Chain, stream: &[u8], fault: Fault) {
    let mut reading = chain;
    let mut rest = stream;
    loop {
        let before = reading;
        let Ok((header, payload, after)) = reading.open(rest) else {
            assert_eq!(reading, before, "a chain stays where it is if nothing opens");
            return;
        };
        let taken = rest.len() - after.len();
        assert_eq!(taken, RECORD_HEADER_BYTES + payload.len(), "a record is its header and its payload");
        let mut again = header;
        // The planted fault: the hard states of shards from number 256 on are written with another shard's number.
        if fault.is_planted() && header.kind == RecordKind::HardState {
            again.shard = ShardId(header.shard.0 & 0xff);
        }
        let (mut sealing, mut bytes) = (before, Vec::new());
        sealing.seal(&mut bytes, &again, payload);
        assert_eq!(bytes, rest[..taken], "what opens is what was sealed");
        assert_eq!(sealing, reading, "reading and writing move a chain alike");
        rest = after;
    }
}

fn check_entry(entry: &[u8]) {
    let (command, peak) = peak_of(|| command::decode(entry));
    // Only the few members of a configuration are collected, to check them, and the periods and sessions that end.
    let no_periods = ExpiredPeriods { time: Default::default(), revision: Default::default(), periods: Vec::new() };
    let allowed = match Configuration::decode(entry) {
        Some(_) => 1_024,
        None if entry.starts_with(&no_periods.entry()[..2]) => 32 * ExpiredPeriods::PERIODS_MAX,
        None if entry.starts_with(&command::ended(&[])[..2]) => SESSION_RANGES_MAX * size_of::<[SessionId; 2]>(),
        None => 0,
    };
    assert!(peak <= allowed, "an entry is read in place");
    match command {
        Ok(Command::NoOp) => assert_eq!(entry, command::no_op()),
        Ok(Command::Split) => assert_eq!(entry, SPLIT),
        Ok(Command::Map(encoded)) => {
            assert_eq!(entry, command::map(encoded));
            check_map(encoded);
        }
        Ok(Command::Configuration) => {
            let configuration = Configuration::decode(entry).expect("it begins like one").expect("it was read");
            assert_eq!(configuration.encode(), entry);
        }
        Ok(Command::Batch(batch)) => check_batch(batch),
        Ok(Command::Meta(batch)) => check_meta(batch),
        Ok(Command::Ended(ranges)) => assert_eq!(command::decode(&command::ended(&ranges)), Ok(Command::Ended(ranges))),
        Ok(Command::Periods(expired)) => assert_eq!(command::decode(&expired.entry()), Ok(Command::Periods(expired))),
        Ok(Command::IdSweep(sweep)) => assert_eq!(command::decode(&sweep.entry()), Ok(Command::IdSweep(sweep))),
        Ok(Command::HoldSweep(sweep)) => assert_eq!(command::decode(&sweep.entry()), command),
        Ok(Command::Check(check)) => assert_eq!(command::decode(&check.encode()), command),
        Ok(Command::Expire(mark)) => assert_eq!(command::decode(&command::expire(mark)), command),
        Err(_) => {}
    }
}

/// Seeds: the entries about event ids and holds.
pub(crate) fn event_entries() -> [(&'static str, Vec<u8>); 5] {
    let (digest, time) = (EventDigest::of(b"key", b"id"), UnixSeconds(86_400));
    let batch = |action| {
        let mut batch = Vec::new();
        command::begin_batch(&mut batch, ShardEpoch(1), Some(time));
        command::push_action(&mut batch, action);
        command::push_events(&mut batch, 60, [digest].into_iter());
        command::begin_part(&mut batch, Update::Add, 1, None);
        command::push_increment(&mut batch, b"key", 5);
        batch
    };
    let table = TableKey { namespace: NamespaceId(1), period: 300 };
    let (first, last) = (IdKey::FIRST, IdKey::LAST);
    let sweep = command::IdSweep {
        time,
        table,
        range: first..=last,
        jump: dkc::types::held_back::Jump::default(),
        leaves_markers: false,
    };
    let check = command::CheckedRange { table, first: first.hash, last: last.hash, ids: Some([digest; 2]) };
    [
        ("events", batch(EventAction::Count)),
        ("reserve", batch(EventAction::Reserve { ttl_seconds: 30 })),
        ("hold-sweep", command::HoldSweep { time, limit: 64, latest: None }.entry()),
        ("id-sweep", sweep.entry()),
        ("id-check", command::CheckEntry::Range(check).encode()),
    ]
}

/// A seed: an entry with each kind of part that metered namespaces have added.
pub(crate) fn metered_entry() -> Vec<u8> {
    let periods = Some(Periods { seconds: 60, kept: 3 });
    let scope =
        PartScope { namespace: NamespaceId(1), periods, period: 1_440, metering: Metering::Usage, is_one_shard: false };
    let mut batch = Vec::new();
    command::begin_batch(&mut batch, ShardEpoch(1), Some(UnixSeconds(86_400)));
    let linked: [&[u8]; 2] = [b"acme", b"acme/team"];
    for (action, keys, update, delta) in [
        (Some(EventAction::Reserve { ttl_seconds: 30 }), &linked[..], Update::Add, 5),
        (Some(EventAction::Correct), &linked, Update::Add, -5),
        (Some(EventAction::ReleaseHandle), &linked[..1], Update::Add, 0),
        (None, &linked, Update::Erase, 0),
    ] {
        if let Some(action) = action {
            command::push_links(&mut batch, [0, 1].into_iter().take(keys.len()));
            command::push_action(&mut batch, action);
            command::push_events(&mut batch, 60, keys.iter().map(|key| Metering::Usage.digest(key, b"id")));
        }
        let obeys = if delta > 0 { command::Obeys::Namespace } else { command::Obeys::Request };
        command::WriteRule { update, obeys, level: FormatLevel::METERING }.push_tag(&mut batch);
        command::push_scope(&mut batch, scope);
        command::begin_part(&mut batch, update, keys.len() as u32, None);
        keys.iter().for_each(|key| command::push_increment(&mut batch, key, delta));
    }
    let Ok(Command::Batch(written)) = command::decode(&batch) else { panic!("the seed is not a batch") };
    assert_eq!(read_batch(written).map(|parts| parts.len()), Ok(4), "a seed is valid");
    batch
}

/// A decoded part of a batch.
#[derive(Debug, PartialEq, Eq)]
enum DecodedPart<'a> {
    Increments(
        Option<command::CaseLists<'a>>,
        Option<command::PartEvents<'a>>,
        PartScope,
        command::WriteRule,
        Option<Request>,
        Vec<(&'a [u8], i64)>,
    ),
    Other(CommandPart<'a>),
}

/// The session request that increments belong to.
#[derive(Debug, PartialEq, Eq)]
struct Request {
    stamp: RequestSeq,
    digest: u64,
    want_values: bool,
    positions: Option<Box<[u32]>>,
}

fn read_batch(mut batch: Batch<'_>) -> Result<Vec<DecodedPart<'_>>, CommandError> {
    let mut said = Vec::new();
    while let Some(part) = batch.next_part()? {
        let CommandPart::Increments { scope, rule, count, stamped, cases, events } = part else {
            said.push(DecodedPart::Other(part));
            continue;
        };
        let request = match stamped {
            Some(stamped) => {
                let Stamped { stamp, digest, want_values, .. } = stamped;
                Some(Request { stamp, digest, want_values, positions: stamped.positions()? })
            }
            None => None,
        };
        let mut skipping = batch;
        let mut reader = cases.map(command::CaseLists::reader);
        let mut increments = Vec::new();
        for _ in 0..count {
            let increment = batch.next_increment(ROUTING_SEED)?;
            if let Some(Ok(operation)) = reader.as_mut().map(|reader| reader.read(increment.delta)) {
                check_operation(operation, batch.millis.unwrap_or_default());
            }
            increments.push((increment.key, increment.delta));
        }
        assert_eq!(skipping.skip_increments(count), Ok(()), "what can be read can be passed over");
        assert_eq!(skipping, batch, "passing over ends where reading does");
        // Shards ignore periods in the default namespace, and no encoder writes them.
        let scope = if scope.is_default() { PartScope::default() } else { scope };
        said.push(DecodedPart::Increments(cases, events, scope, rule, request, increments));
    }
    Ok(said)
}

/// An operation that can be decoded applies to any key, and creates a key only if it says so.
fn check_operation(operation: Operation<'_>, time: UnixMillis) {
    let (_, created) = operation.evaluate(None, time, &Limits::NONE);
    assert!(created.is_none() || operation.creates(), "{operation:?}");
    let (_, after) = operation.evaluate(created, time, &Limits::NONE);
    assert!(after.is_none_or(|state| !state.is_due(time)), "{operation:?}");
}

/// A batch that can be decoded must be the same after encoding and decoding it again.
fn check_batch(batch: Batch<'_>) {
    let Ok(said) = read_batch(batch) else { return };
    let mut again = Vec::new();
    match batch.millis {
        Some(millis) => command::begin_batch_at(&mut again, batch.epoch, millis),
        None => command::begin_batch(&mut again, batch.epoch, batch.time),
    }
    for said in &said {
        match said {
            DecodedPart::Increments(cases, events, scope, rule, request, increments) => {
                cases.iter().for_each(|cases| cases.push_to(&mut again));
                // No encoder writes links that link nothing.
                let links = events.map_or(&[][..], |events| events.links);
                if !links.is_empty() && links.iter().all(|link| *link == 0) {
                    return;
                }
                command::push_links(&mut again, links.iter().copied());
                events.iter().for_each(|events| command::push_action(&mut again, events.action));
                events.iter().for_each(|events| command::push_event_times(&mut again, events.rule, events.times()));
                events.iter().for_each(|events| command::push_events(&mut again, events.ttl_seconds, events.digests()));
                rule.push_tag(&mut again);
                command::push_scope(&mut again, *scope);
                let stamped = request.as_ref().map(|Request { stamp, digest, want_values, positions }| {
                    (stamp, Original { digest: *digest, want_values: *want_values, positions: positions.as_deref() })
                });
                command::begin_part(&mut again, rule.update, increments.len() as u32, stamped);
                increments.iter().for_each(|(key, delta)| command::push_increment(&mut again, key, *delta));
            }
            DecodedPart::Other(CommandPart::Attach { session, epoch }) => {
                again.extend(command::attach_part(*session, *epoch));
            }
            DecodedPart::Other(CommandPart::Namespaces(encoded)) => {
                // A list with overlong numbers would get shorter.
                let Some(list) = NamespaceList::decode(encoded).ok().filter(|list| list.encode() == *encoded) else {
                    return;
                };
                again.extend(command::namespaces_part(&list));
            }
            DecodedPart::Other(CommandPart::Call(call)) => again.extend(command::call_part(call)),
            DecodedPart::Other(CommandPart::Resolve(stamp)) => again.extend(command::resolve_part(stamp)),
            DecodedPart::Other(CommandPart::Increments { .. }) => unreachable!("increments are said apart"),
        }
    }
    let Ok(Command::Batch(written)) = command::decode(&again) else { panic!("a batch is no batch any more") };
    assert_eq!((written.epoch, read_batch(written)), (batch.epoch, Ok(said)), "a batch changes by being encoded");
}

fn read_meta(mut batch: MetaBatch<'_>) -> Result<Vec<MetaPart<'_>>, CommandError> {
    let mut said = Vec::new();
    while let Some(part) = batch.next_part()? {
        said.push(part);
    }
    Ok(said)
}

fn check_meta(batch: MetaBatch<'_>) {
    let Ok(said) = read_meta(batch) else { return };
    let mut again = Vec::new();
    command::begin_meta(&mut again, batch.elapsed_micros);
    for part in &said {
        again.extend(match *part {
            MetaPart::Open { name, opening, tracks_input } => command::open_part(name, opening, tracks_input),
            MetaPart::Leave { session, epoch, progress, input } => command::leave_part(session, epoch, progress, input),
            MetaPart::Evict(session) => command::evict_part(session),
            MetaPart::Forget { name, version } => command::forget_part(name, version),
            MetaPart::Level(level) => command::level_part(level),
            MetaPart::Close { session, epoch, progress } => command::close_part(session, epoch, progress),
            MetaPart::Expire(mark) => command::expire_part(mark),
            MetaPart::Call(call) => command::call_part(call),
            MetaPart::Cluster(change) => {
                if let Ok(decoded) = ClusterCommand::decode(change) {
                    assert_eq!(ClusterCommand::decode(&decoded.encode()), Ok(decoded));
                }
                command::cluster_part(change)
            }
        });
    }
    let Ok(Command::Meta(written)) = command::decode(&again) else { panic!("a meta entry is none any more") };
    assert_eq!((written.elapsed_micros, read_meta(written)), (batch.elapsed_micros, Ok(said)));
}

fn check_segment_header(bytes: &[u8]) {
    let (header, peak) = peak_of(|| SegmentHeader::decode(bytes));
    assert!(peak <= 4 * bytes.len() + 1_024, "{peak} bytes of memory for a header of {}", bytes.len());
    if let Ok(header) = header {
        assert_eq!(SegmentHeader::decode(&header.encode()), Ok(header), "a segment header changes by being encoded");
    }
}

fn check_map(bytes: &[u8]) {
    let (map, peak) = peak_of(|| FoundingMap::decode(bytes));
    // The 23 bytes of a shard become 40 bytes and a list of locations. The list of shards doubles its capacity when it
    // grows.
    assert!(peak <= 8 * bytes.len() + 1_024, "{peak} bytes of memory for a map of {}", bytes.len());
    if let Ok(map) = map {
        assert_eq!(FoundingMap::decode(&map.encode()), Ok(map), "a map changes by being encoded");
    }
}
