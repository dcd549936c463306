//! Tests of the file format, and of the choice among files.

mod closings;

use std::collections::BTreeMap;

use super::envelope;
use super::*;
use crate::sessions::registry::SessionRegistry;
use dkc_cluster::codec::Encode;
use dkc_cluster::state::ClusterState;
use dkc_testkit::mutant::assert_caught;
use dkc_types::calendar::{Calendar, CalendarUnit, UtcOffsets};
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{
    ClusterId, EntryId, Index, KeyHash, NamespaceId, NodeId, Revision, Sequence, SessionId, ShardId, Term, UnixMillis,
    UnixSeconds,
};
use dkc_types::limits::{DEADLINE_MILLIS_MAX, KEY_BYTES_MAX};
use dkc_types::namespace::{Namespace, NamespaceList, PartScope, Periods, TableKey};
use dkc_types::operation::KeyState;
use dkc_types::prng::Prng;
use dkc_types::quota::{Quota, QuotaSize};
use dkc_types::session::{ClosedSession, InputProgress, SavedName};
use dkc_types::user::{Right, Rights, TokenHash, User};
use dkc_wire::calls::quotas::SetQuotas;

const HEADER: Header = Header { cluster: ClusterId(u128::MAX - 7), routing_seed: 11, salvaged: Some(NodeId(3)) };
const HALF: u64 = 1 << 63;

type Counts = BTreeMap<(Table, Vec<u8>), i64>;

fn lasting(count: i64) -> KeyState {
    KeyState { count, deadline: None }
}

fn table(namespace: u32, cleared: u64) -> Table {
    Table { scope: PartScope { namespace: NamespaceId(namespace), ..PartScope::DEFAULT }, cleared: Revision(cleared) }
}

fn namespace(id: u32, name: &str, cleared: u64) -> Namespace {
    Namespace { id: NamespaceId(id), name: name.to_owned(), cleared: Revision(cleared), ..Namespace::default() }
}

fn freshness(term: u64, index: u64) -> Freshness {
    Freshness { last: EntryId { term: Term(term), index: Index(index) }, ..Freshness::default() }
}

fn range(first: u64, last: u64, freshness: Freshness) -> Range {
    Range { first: KeyHash(first), last: KeyHash(last), freshness, ..Range::default() }
}

fn hash((table, key): &(Table, Vec<u8>)) -> KeyHash {
    KeyHash::of(table.scope.namespace.routing_seed(HEADER.routing_seed), key)
}

/// Fifty keys in each table, all with the same count.
fn counts(tables: &[Table], count: i64) -> Counts {
    tables.iter().flat_map(|table| (0..50).map(move |key| ((*table, vec![b'k', key]), count))).collect()
}

/// A file that has, for each range, those of its counts that belong to the range.
fn file(ranges: &[(Range, Counts)], catalog: Option<&Catalog>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &HEADER).unwrap();
    for (range, counts) in ranges {
        writer.begin_range(range).unwrap();
        for ((table, key), count) in counts.iter().filter(|(key, _)| (range.first..=range.last).contains(&hash(key))) {
            writer.add(*table, key, lasting(*count)).unwrap();
        }
    }
    let totals = writer.finish(catalog).unwrap();
    assert_eq!(Summary::read(&bytes[..]).unwrap().totals, totals);
    bytes
}

fn summaries(files: &[&[u8]]) -> Vec<Summary> {
    files.iter().map(|bytes| Summary::read(*bytes).unwrap()).collect()
}

/// What a restore of these files adds.
fn restored(files: &[&[u8]]) -> Counts {
    let summaries = summaries(files);
    let (selection, mut counts) = (Selection::of(&summaries).unwrap(), Counts::new());
    for (file, bytes) in files.iter().enumerate() {
        let (mut reader, mut ranges) = (Reader::new(*bytes).unwrap(), 0);
        loop {
            match reader.next_item().unwrap() {
                Item::Range(_) => ranges += 1,
                Item::Block(mut block) => {
                    selection.filter(SourceId { file, range: ranges - 1 }, &mut block);
                    for (key, count) in block.keys.iter().zip(block.counts) {
                        assert_eq!(counts.insert((block.table, key.to_vec()), count), None, "a key has two sources");
                    }
                }
                Item::Ids(_) | Item::KeylessIds(_) | Item::History(_) => {}
                Item::End(..) => break,
            }
        }
    }
    counts
}

fn catalog() -> Catalog {
    let input = Some(InputProgress { digest: u64::MAX, is_complete: true });
    let names = [None, Some(ClosedSession { progress: Sequence(9), input })].into_iter().zip([0, 255]);
    Catalog {
        freshness: Freshness { entries_lost: 2, complete_before: Some(UnixSeconds(1 << 31)), ..freshness(4, 90) },
        last_namespace: NamespaceId(2),
        namespaces: vec![namespace(2, "views", 5)],
        last_session: SessionId(8),
        restores: vec![SavedRestore { id: u64::MAX, clusters: vec![3, 4] }],
        names: names.map(|(closed, byte)| SavedName { name: vec![byte; 3], session: SessionId(7), closed }).collect(),
        users: Some(vec![User {
            name: "web".to_owned(),
            hash: TokenHash([7; 32]),
            rights: Rights::of(Right::Count),
            revision: Revision(2),
            chosen_home: Some("views".to_owned()),
        }]),
        ..Catalog::default()
    }
}

#[test]
fn binary_keys_extreme_counts_and_the_catalog_are_read_as_written() {
    let (mut prng, mut all) = (Prng::new(1), Counts::new());
    let daily = Table {
        scope: PartScope { periods: Periods::of_numbers(86_400, 3), period: 9, ..table(2, 5).scope },
        ..table(2, 5)
    };
    for number in 0..6_000 {
        let length = if number % 10 == 0 { KEY_BYTES_MAX } else { 1 + prng.below(12) as usize };
        let key = (0..length).map(|_| prng.below(3) as u8 * 127).collect();
        let count = [i64::MIN, i64::MAX, 0, -1, prng.bits() as i64][number % 5];
        all.insert((if number % 7 == 0 { daily } else { Table::default() }, key), count);
    }
    let mut catalog = catalog();
    let more = (0..3_000u16).map(|number| [&[255; 4], &number.to_be_bytes()[..]].concat());
    catalog.names.extend(more.map(|name| SavedName { name, session: SessionId(1), closed: None }));
    let whole = range(0, u64::MAX, catalog.freshness);
    let bytes = file(&[(whole.clone(), all.clone())], Some(&catalog));
    let summary = Summary::read(&bytes[..]).unwrap();
    assert_eq!((summary.header, summary.catalog), (HEADER, Some(catalog)));
    assert_eq!(summary.ranges, [RangeSummary { range: whole, list: Revision(0), keys: all.len() as u64 }]);
    assert!(summary.totals.blocks > 2);
    assert!(restored(&[&bytes]) == all);
}

#[test]
fn every_cut_every_flipped_bit_and_extra_bytes_are_refused() {
    let bytes =
        file(&[(range(0, HALF / 2, freshness(1, 1)), counts(&[table(0, 0), table(2, 5)], 3))], Some(&catalog()));
    for length in 0..bytes.len() {
        assert!(matches!(Summary::read(&bytes[..length]), Err(ReadError::Truncated(_))), "cut at {length}");
    }
    for bit in 0..8 * bytes.len() {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(Summary::read(&flipped[..]).is_err(), "bit {bit}");
    }
    assert!(matches!(Summary::read(&[&bytes[..], &[0]].concat()[..]), Err(ReadError::Damaged { .. })));
    assert!(matches!(Summary::read(&b"key,1\nother,2\n"[..]), Err(ReadError::NotABackup)));
}

#[test]
fn an_unknown_kind_of_envelope_is_refused() {
    let mut bytes = Vec::new();
    let mut envelopes = EnvelopeWriter::new(&mut bytes).unwrap();
    envelopes.write(envelope::HEADER, &HEADER.encode()).unwrap();
    envelopes.write(envelope::USERS_WITH_INCREMENT + 1, b"news").unwrap();
    envelopes.write(envelope::END, &[0, 0]).unwrap();
    assert!(matches!(Summary::read(&bytes[..]), Err(ReadError::Newer)));
}

#[test]
fn quotas_are_read_as_written_and_only_they_need_a_new_reader() {
    let quota = |pattern: &str, size| Quota::new(pattern.parse().unwrap(), size, Revision(4));
    for quotas in [vec![], vec![quota("", QuotaSize::Share(2_500)), quota("ads-*", QuotaSize::Bytes(4 << 30))]] {
        let catalog = Catalog { quotas, ..catalog() };
        let bytes = file(&[], Some(&catalog));
        assert_eq!(Summary::read(&bytes[..]).unwrap().catalog.as_ref(), Some(&catalog));

        let mut envelopes = envelope::EnvelopeReader::new(&bytes[..]).unwrap();
        let has_envelope = std::iter::from_fn(|| envelopes.read().ok()).any(|kind| kind == envelope::QUOTAS);
        assert_eq!(has_envelope, !catalog.quotas.is_empty());
    }
}

#[test]
fn users_are_read_as_written_and_only_the_increment_permission_needs_a_new_reader() {
    for (right, expected) in [(Right::Count, envelope::USERS), (Right::Increment, envelope::USERS_WITH_INCREMENT)] {
        let user = User { name: "web".to_owned(), rights: Rights::of(right), ..User::default() };
        let catalog = Catalog { users: Some(vec![user]), ..catalog() };
        let bytes = file(&[], Some(&catalog));
        assert_eq!(Summary::read(&bytes[..]).unwrap().catalog.as_ref(), Some(&catalog));

        let mut envelopes = envelope::EnvelopeReader::new(&bytes[..]).unwrap();
        assert!(std::iter::from_fn(|| envelopes.read().ok()).any(|kind| kind == expected), "{right:?}");
    }
}

#[test]
fn a_salvaged_catalog_has_the_quotas() {
    let mut cluster = ClusterState::default();
    cluster.set_quotas(&SetQuotas::new(vec!["ads-*=25%".parse().unwrap()], Revision(0))).unwrap();
    let catalog = Catalog::of_replica(Freshness::default(), &cluster, &SessionRegistry::default());
    assert!(matches!(&catalog.quotas[..], [Quota { size: QuotaSize::Share(2_500), .. }]));
}

#[test]
fn deadlines_stay_with_their_keys_and_only_their_blocks_need_a_new_reader() {
    let deadline = |number: u64| {
        [None, Some(UnixMillis(DEADLINE_MILLIS_MAX - number))][usize::from(number % 3 == 1 && number < 99)]
    };
    let row =
        |number: u64| (number.to_le_bytes().to_vec(), KeyState { count: number as i64, deadline: deadline(number) });
    let mut rows: Vec<_> = (0..5_000).map(row).collect();
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &HEADER).unwrap();
    writer.begin_range(&range(0, u64::MAX, freshness(1, 1))).unwrap();
    rows.iter().for_each(|(key, state)| writer.add(Table::default(), key, *state).unwrap());
    writer.finish(None).unwrap();
    assert_eq!(Summary::read(&bytes[..]).unwrap().deadlines[&Table::default()], 33);

    let (mut reader, mut read, mut have_deadlines) = (Reader::new(&bytes[..]).unwrap(), Vec::new(), Vec::new());
    reader.next_item().unwrap();
    while let Item::Block(mut block) = reader.next_item().unwrap() {
        have_deadlines.push(!block.deadlines.is_empty());
        block.retain(|key| key[0] % 2 == 0);
        read.extend(block.rows().map(|(key, state)| (key.to_vec(), state)));
    }
    rows.retain(|(key, _)| key[0] % 2 == 0);
    read.sort_by_key(|(_, state)| state.count);
    assert!(read == rows && have_deadlines == [true, false]);
}

#[test]
fn a_key_outside_its_range_is_refused() {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &HEADER).unwrap();
    writer.begin_range(&range(0, 9, freshness(1, 1))).unwrap();
    writer.add(Table::default(), b"key", lasting(1)).unwrap();
    writer.finish(None).unwrap();
    assert!(matches!(Summary::read(&bytes[..]), Err(ReadError::Damaged { reason: "a key is outside its range", .. })));
}

#[test]
fn a_key_from_a_billion_numeric_ids_takes_less_than_nine_bytes_with_its_count() {
    let (mut prng, keys) = (Prng::new(2), 8_192);
    let mut row = |_| {
        ((Table::default(), format!("user:{:011}", prng.below(1_000_000_000)).into_bytes()), prng.below(1_000) as i64)
    };
    let rows: Vec<_> = (0..keys).map(&mut row).collect();
    let mut writer = Writer::new(std::io::sink(), &HEADER).unwrap();
    writer.begin_range(&range(0, u64::MAX, freshness(1, 1))).unwrap();
    rows.iter().for_each(|((table, key), count)| writer.add(*table, key, lasting(*count)).unwrap());
    let bytes = writer.finish(None).unwrap().bytes;
    assert!(bytes < 9 * keys, "{bytes} bytes");
}

#[test]
fn each_hash_comes_from_the_newest_range_in_any_order_of_the_files() {
    let of = |count| counts(&[Table::default()], count);
    let deposed = file(&[(range(0, u64::MAX, freshness(2, 900)), of(1))], None);
    let damaged = Freshness { entries_lost: 30, ..freshness(3, 120) };
    let halves = file(&[(range(HALF, u64::MAX, damaged), of(2)), (range(0, HALF / 2, freshness(3, 50)), of(3))], None);
    let quarter = file(&[(range(HALF + HALF / 2, u64::MAX, freshness(3, 100)), of(4))], None);
    let source = |KeyHash(hash)| [3, 1, 2, 4][(hash >> 62) as usize];
    let expected: Counts = of(0).into_keys().map(|key| (key.clone(), source(hash(&key)))).collect();
    assert_eq!(restored(&[&deposed, &halves, &quarter]), expected);
    assert_eq!(restored(&[&quarter, &halves, &halves, &deposed]), expected);
}

#[test]
fn a_child_wins_over_a_parent_with_a_later_term() {
    let test = || {
        let of = |count| counts(&[Table::default()], count);
        let parent = file(&[(Range { shard: ShardId(1), ..range(0, u64::MAX, freshness(4, 100)) }, of(1))], None);
        let upper = file(&[(Range { shard: ShardId(3), ..range(HALF, u64::MAX, freshness(3, 120)) }, of(2))], None);
        let source = |KeyHash(hash)| if hash < HALF { 1 } else { 2 };
        let expected: Counts = of(0).into_keys().map(|key| (key.clone(), source(hash(&key)))).collect();
        assert_eq!(restored(&[&parent, &upper]), expected);
    };
    test();
    assert_caught("parents-outrank-children", test);
}

#[test]
fn an_older_backup_wins_over_a_replica_that_has_lost_most_of_its_log() {
    let whole = |freshness, count| file(&[(range(0, u64::MAX, freshness), counts(&[Table::default()], count))], None);
    let backup = whole(Freshness::of_applied(freshness(4, 500).last, None), 1);
    for (entries_lost, count) in [(400, 2), (401, 1)] {
        let salvaged = whole(Freshness { entries_lost, ..freshness(5, 900) }, 2);
        assert_eq!(restored(&[&salvaged, &backup]), counts(&[Table::default()], count));
    }
}

#[test]
fn sources_that_are_ranked_by_index_alone_are_noticed() {
    dkc_testkit::mutant::assert_caught(
        "sources-ranked-by-index",
        each_hash_comes_from_the_newest_range_in_any_order_of_the_files,
    );
}

#[test]
fn gaps_and_other_clusters_are_reported() {
    let mut files = summaries(&[&file(&[(range(5, HALF, freshness(1, 1)), Counts::new())], None)]);
    let selection = Selection::of(&files).unwrap();
    let spans: Vec<_> = selection.spans.iter().map(|span| (span.first.0, span.last.0, span.source.is_some())).collect();
    assert_eq!(spans, [(0, 4, false), (5, HALF, true), (HALF + 1, u64::MAX, false)]);
    assert!(selection.has_gaps());
    files.push(Summary { header: Header { cluster: ClusterId(1), ..HEADER }, ..Summary::default() });
    assert_eq!(Selection::of(&files).err(), Some(MixedClusters));
}

#[test]
fn dropped_cleared_and_expired_tables_are_left_out_and_unknown_namespaces_get_a_name() {
    let period = |period| Table {
        scope: PartScope { periods: Periods::of_numbers(60, 1), period, ..table(4, 0).scope },
        ..table(4, 0)
    };
    let catalog = Catalog {
        last_namespace: NamespaceId(5),
        namespaces: vec![
            namespace(2, "cleared", 5),
            namespace(3, "cleared later", 0),
            namespace(4, "salvaged-6", 0),
            namespace(5, "dropped later", 0),
        ],
        expired: vec![TableKey { namespace: NamespaceId(4), period: 7 }],
        ..catalog()
    };
    let existing = [(2, 5), (3, 8), (4, 0), (6, 0)].map(|(id, cleared)| (NamespaceId(id), Revision(cleared))).to_vec();
    let namespaces = NamespaceList { revision: Revision(9), last: NamespaceId(6), existing, settings: None };
    let kept = [table(0, 0), table(2, 5), period(8), table(6, 0)];
    let gone = [table(1, 0), table(2, 0), table(3, 0), period(7), table(5, 0)];
    let range = Range { namespaces, last_session: SessionId(9), ..range(0, u64::MAX, freshness(1, 1)) };
    let bytes = file(&[(range, counts(&[&kept[..], &gone].concat(), 1))], Some(&catalog));
    assert_eq!(restored(&[&bytes]), counts(&kept, 1));
    let files = summaries(&[&bytes]);
    let selection = Selection::of(&files).unwrap();
    let names: Vec<&str> = selection.namespaces.values().map(|namespace| namespace.name.as_str()).collect();
    assert_eq!(names, ["cleared", "cleared later", "salvaged-6", "salvaged-6+"]);
    assert!(selection.has_unknown_sessions());
}

#[test]
fn months_stay_months_without_a_catalog() {
    let lost = Calendar::new(CalendarUnit::Month, 12, "East", UtcOffsets::new([(0, 4)]).unwrap());
    let (now, slots) = (UnixSeconds(1_700_000_000), lost.slots());
    let scope = PartScope {
        namespace: NamespaceId(1),
        periods: Some(slots),
        period: slots.number(lost.start(now, 0)),
        ..PartScope::DEFAULT
    };
    let counts = counts(&[Table { scope, ..Table::default() }], 1);
    let files = summaries(&[&file(&[(range(0, u64::MAX, freshness(1, 1)), counts)], None)]);
    assert_eq!(Selection::of(&files).unwrap().calendars[&scope.namespace].period(now), lost.period(now));
}

#[test]
fn the_operator_chooses_between_a_complete_source_and_a_newer_one_that_may_lack_part_of_it() {
    let whole = |freshness| file(&[(range(0, u64::MAX, freshness), Counts::new())], None);
    let backup = whole(Freshness::of_applied(freshness(4, 500).last, Some(UnixSeconds(70))));
    for (entries_lost, time, expected) in [
        (0, None, [1, 1, 1]),
        (9, None, [1, 0, 1]),
        (9, Some(70), [1, 0, 1]),
        (9, Some(71), [1, 0, 1]),
        (800, None, [0, 0, 1]),
    ] {
        let salvaged = whole(Freshness { entries_lost, complete_before: time.map(UnixSeconds), ..freshness(5, 900) });
        let files = summaries(&[&backup, &salvaged]);
        let chosen = |prefer| Selection::preferring(&files, prefer).unwrap().spans[0].source.unwrap().file;
        assert_eq!(
            [None, Some(Prefer::Complete), Some(Prefer::Newest)].map(chosen),
            expected,
            "{entries_lost} {time:?}"
        );
    }
}

#[test]
fn names_are_left_out_with_the_counts_of_a_namespace_that_was_cleared_after_the_catalog() {
    let names = vec![SavedName { name: b"job in namespace 2".to_vec(), session: SessionId(1), closed: None }];
    let catalog = Catalog { names, ..catalog() };
    for (cleared, expected) in [(5, 1), (6, 0)] {
        let ranges = [(range(0, u64::MAX, freshness(1, 1)), counts(&[table(2, cleared)], 1))];
        let files = summaries(&[&file(&ranges, Some(&catalog))]);
        assert_eq!(Selection::of(&files).unwrap().names().count(), expected);
    }
}

fn event(number: u32) -> EventRecord {
    EventRecord::new(EventDigest::default(), number.into(), EventVerdict::Counted, UnixSeconds(number.into()))
}

#[test]
fn event_ids_follow_their_key_however_many_it_has() {
    let (mut bytes, mut written, mut found) = (Vec::new(), Vec::new(), Vec::new());
    let mut writer = Writer::new(&mut bytes, &HEADER).unwrap();
    writer.begin_range(&range(0, u64::MAX, freshness(1, 1))).unwrap();
    for (namespace, key, ids) in [(0, 9, 3), (0, 8, 0), (0, 7, 70_000), (0, 6, 2), (2, 6, 32_768), (2, 5, 1)] {
        writer.add(table(namespace, 0), &[key], lasting(1)).unwrap();
        (0..ids).for_each(|number| writer.add_id(event(number)).unwrap());
        written.extend((0..ids).map(|number| (namespace, key, event(number))));
    }
    assert_eq!(writer.finish(None).unwrap().ids, written.len() as u64);
    let (mut reader, mut namespace) = (Reader::new(&bytes[..]).unwrap(), 0);
    loop {
        match reader.next_item().unwrap() {
            Item::Range(_) | Item::KeylessIds(_) | Item::History(_) => {}
            Item::Block(block) => namespace = block.table.scope.namespace.0,
            Item::Ids(block) => {
                found.extend(block.rows().flat_map(|(key, ids)| ids.iter().map(move |id| (namespace, key[0], *id))));
            }
            Item::End(..) => break,
        }
    }
    assert!(found == written);
}

#[test]
fn event_ids_without_their_key_are_refused() {
    let mut bytes = Vec::new();
    let mut envelopes = EnvelopeWriter::new(&mut bytes).unwrap();
    envelopes.write(envelope::HEADER, &HEADER.encode()).unwrap();
    envelopes.write(envelope::EVENT_IDS, &[&[1, 0, b'k', 1, 0][..], &event(1).to_bytes()].concat()).unwrap();
    assert!(Summary::read(&bytes[..]).unwrap_err().to_string().contains("do not follow their key"));
}
