//! Range reads, backup files and event ids of metered namespaces, whose keys are hashed by group.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use dkc::backup::{
    Catalog, GROUPED_HASH_KEYS_MAX, Header, IdWalk, IdsLeftOut, Item, Range, Reader, Row, Selection, Summary, Table,
    Writer,
};
use dkc::counters::checkpoint::CountersRestore;
use dkc::counters::{Counters, CountersConfig, DroppedCounters, Increment};
use dkc::types::event::{EventDigest, EventRecord, EventVerdict};
use dkc::types::hasher::{KeyHasher, Layout};
use dkc::types::ids::{HashRange, Index, KeyHash, NamespaceId, UnixSeconds};
use dkc::types::metering::{Metering, group_of};
use dkc::types::namespace::{Namespace, PartScope, Periods};
use dkc::types::update::Update;
use dkc::wire::calls::backups::{RangeReply, ReadRange};
use dkc::wire::calls::event_ids::EventIdsReply;
use dkc_testkit::mutant;

const HASHER: KeyHasher = KeyHasher { seed: 7, layout: Layout::Grouped };
/// The limits of a reply in keys and bytes. Each has room for 200 keys of these tests.
const BY_KEYS: (usize, usize) = (200, usize::MAX);
const BY_BYTES: (usize, usize) = (1_000, 200 * 12);

thread_local! {
    static HASHED_KEYS: Cell<usize> = const { Cell::new(0) };
}

/// A read hashes each key that it visits, so this measures its work.
fn counting_hash(seed: u64, key: &[u8]) -> KeyHash {
    HASHED_KEYS.set(HASHED_KEYS.get() + 1);
    KeyHash::grouped(seed, key)
}

fn config() -> CountersConfig {
    CountersConfig { page_keys_max: 64, ..CountersConfig::new(HashRange::ALL, 0, 4).hashed_by(HASHER) }
}

fn update(counters: &mut Counters, update: Update, keys: &[Vec<u8>]) {
    let batch = Vec::from_iter(keys.iter().map(|key| Increment { hash: HASHER.hash(key), key, delta: 1 }));
    counters.update(update, &batch, &mut Vec::new());
}

/// One group for each size. The keys are in the order of a range read.
fn groups(sizes: impl IntoIterator<Item = usize>) -> (Counters, Vec<Vec<u8>>) {
    let group = |(group, size)| (0..size).map(move |nth| format!("{group}/user:{nth}").into_bytes());
    let mut keys = Vec::from_iter(sizes.into_iter().enumerate().flat_map(group));
    let mut counters = Counters::with_hash(config(), counting_hash);
    update(&mut counters, Update::Add, &keys);
    keys.sort_by_cached_key(|key| (HASHER.hash(key), key.clone()));
    (counters, keys)
}

/// The keys of each reply. Panics if one read visits many more keys than it may return.
fn replies(counters: &Counters, first: KeyHash, (keys_max, bytes_max): (usize, usize)) -> Vec<Vec<Vec<u8>>> {
    let (mut from, mut replies) = (Some((first, Vec::new())), Vec::new());
    while let Some((hash, key)) = from {
        let before = HASHED_KEYS.get();
        let read = counters.read_range((hash, &key), keys_max, bytes_max);
        assert!(HASHED_KEYS.get() - before <= 3 * keys_max, "one read has visited {} keys", HASHED_KEYS.get() - before);
        replies.push(read.counters.iter().map(|counter| counter.key.to_vec()).collect());
        from = read.next.map(|(hash, key)| (hash, key.to_vec()));
    }
    replies
}

#[test]
fn reads_and_checks_of_a_large_group_visit_each_key_about_once() {
    let (counters, keys) = groups([20_000].into_iter().chain([3; 500]));
    counters.invariants();
    HASHED_KEYS.set(0);
    assert_eq!(replies(&counters, KeyHash(0), BY_KEYS).concat(), keys);
    assert!((keys.len()..keys.len() * 5 / 4).contains(&HASHED_KEYS.get()), "{} visits", HASHED_KEYS.get());

    let (mut next, mut checked) = (Some(0), 0);
    HASHED_KEYS.set(0);
    while let Some(first) = next.map(KeyHash) {
        let last = counters.range_end(first, 64);
        let count = counters.counters_in(HashRange { first, last }).count();
        assert!(count <= 70, "one check has {count} keys");
        (next, checked) = (last.0.checked_add(1), checked + count);
    }
    assert_eq!(checked, keys.len());
    assert!(HASHED_KEYS.get() < keys.len() * 5 / 4, "{} visits", HASHED_KEYS.get());
}

#[test]
fn a_large_group_stays_readable_after_deletes_a_checkpoint_and_a_split() {
    let (mut counters, mut keys) = groups([3_000; 6]);
    let deleted = Vec::from_iter(keys.extract_if(.., |key| key.ends_with(b"7")));
    update(&mut counters, Update::Delete, &deleted);
    counters.invariants();

    let mut restore = CountersRestore::new(config());
    for page in counters.pages() {
        let rows = Vec::from_iter(page.counters().map(|counter| (counter.key.to_vec(), counter.count)));
        restore.page(page.extent(), Index(1), rows.len(), rows.iter().map(|(key, count)| (&key[..], *count))).unwrap();
    }
    let (mut loaded, _) = restore.finish().unwrap();
    loaded.end_replay();
    assert_eq!(replies(&loaded, KeyHash(0), BY_KEYS).concat(), keys);

    // The cut is within a group, which is harder than any real split.
    let cut = HASHER.hash(&keys[keys.len() / 3 + 100]);
    let [lower, upper] = loaded.divide(&config().of_children(cut));
    [&lower, &upper].into_iter().for_each(Counters::invariants);
    assert_eq!([replies(&lower, KeyHash(0), BY_KEYS), replies(&upper, cut, BY_KEYS)].concat().concat(), keys);

    let (bytes, mut dropped) = (upper.memory_bytes(), DroppedCounters::new(upper));
    while dropped.free_slice() {}
    assert!(dropped.memory_bytes() < bytes / 4, "{} of {bytes} bytes are left", dropped.memory_bytes());
}

#[test]
fn a_group_that_fits_into_one_reply_is_not_divided() {
    let divided_groups = |limits| {
        let (counters, keys) = groups((0..300).map(|group| 1 + group * 37 % 200));
        let replies = replies(&counters, KeyHash(0), limits);
        assert_eq!(replies.concat(), keys);
        let groups_in = |keys: &Vec<Vec<u8>>| BTreeSet::from_iter(keys.iter().map(|key| group_of(key))).len();
        replies.iter().map(groups_in).sum::<usize>() - groups_in(&keys)
    };
    assert_eq!([BY_KEYS, BY_BYTES].map(divided_groups), [0, 0]);
    let bug = mutant::all().find(|mutant| mutant.name == "ranges-end-within-a-group").unwrap();
    assert_ne!(mutant::with(bug, || divided_groups(BY_BYTES)), 0);
}

/// Keys of one group with the same hash. XXH3 multiplies the first eight bytes after the group's name with a number, and
/// ignores the next eight if that number is 0.
fn twins(seed: u64, count: u64) -> Vec<Vec<u8>> {
    const SECRET_AT_16: u64 = 0xdb97_9083_e96d_d4de;
    let twin = |nth: u64| {
        [&b"a-large-account/"[..], &SECRET_AT_16.wrapping_add(seed).to_le_bytes(), &nth.to_le_bytes()].concat()
    };
    (0..count).map(twin).collect()
}

#[test]
fn keys_of_a_group_that_share_a_hash_keep_their_ids() {
    let (namespace, seed) = (NamespaceId(1), 5);
    let hasher = KeyHasher::new(namespace, Metering::Usage, false, seed);
    for count in [5, GROUPED_HASH_KEYS_MAX, GROUPED_HASH_KEYS_MAX + 1] {
        let keys = twins(hasher.seed, count as u64);
        let hash = hasher.hash(&keys[0]);
        assert!(keys.iter().all(|key| hasher.hash(key) == hash));
        let mut range = RangeReply { last_hash: KeyHash(u64::MAX), metering: Metering::Usage, ..RangeReply::default() };
        keys.iter().for_each(|key| range.keys.push(key));
        let read = ReadRange { table: (namespace, 0), ..ReadRange::default() };
        let mut walk = IdWalk::after(seed, &read, &RangeReply { has_ids: true, ..range }).unwrap();

        let (reply, mut left_out) =
            (EventIdsReply { ids: vec![(hash, permanent_id())], next: None }, IdsLeftOut::default());
        let mut rows = Vec::new();
        while walk.request().is_some() {
            rows.extend(walk.advance(&reply, &mut left_out).unwrap());
        }
        let is_crowded = count > GROUPED_HASH_KEYS_MAX;
        let rows_of = |key| [Some(Row::Key(key)), (!is_crowded).then_some(Row::Id(permanent_id()))];
        assert_eq!(rows, Vec::from_iter((0..count).flat_map(rows_of).flatten()));
        assert_eq!(left_out.has_crowded, is_crowded);
    }
}

fn permanent_id() -> EventRecord {
    EventRecord::new(EventDigest::of(b"acme", b"pay-7"), 500, EventVerdict::Counted, UnixSeconds(u64::MAX))
}

const DAYS: Option<Periods> = Some(Periods { seconds: 86_400, kept: 3 });

/// The table of a member of the metered namespace 4.
fn table(metering: Metering) -> Table {
    let periods = DAYS.filter(|_| metering != Metering::Limits);
    let period = if periods.is_some() { 9 } else { 0 };
    Table {
        scope: PartScope { namespace: metering.id(NamespaceId(4)), periods, period, metering, is_one_shard: false },
        ..Table::default()
    }
}

/// A file whose only range is that of one group. Each table has a key with an id, and an id without a key.
fn file(tables: &[Table], catalog: Option<&Catalog>) -> Vec<u8> {
    let (mut bytes, header) = (Vec::new(), Header { routing_seed: 5, ..Header::default() });
    let mut writer = Writer::new(&mut bytes, &header).unwrap();
    let HashRange { first, last } = table(Metering::Usage).scope.hasher(5).hash(b"acme").group_range();
    writer.begin_range(&Range { first, last, ..Range::default() }).unwrap();
    for &table in tables {
        writer.add(table, b"acme/team:red", 3.into()).unwrap();
        writer.add_id(permanent_id()).unwrap();
        writer.add_keyless_id(table, (first, permanent_id())).unwrap();
    }
    writer.finish(catalog).unwrap();
    bytes
}

#[test]
fn a_file_keeps_the_roles_of_tables_and_ids_stay_permanent() {
    let tables = [Metering::Usage, Metering::Limits, Metering::TopUps].map(table);
    let bytes = file(&tables, None);
    assert_eq!(Summary::read(&bytes[..]).unwrap().ids, BTreeMap::from(tables.map(|table| (table, 2))));

    let (mut reader, mut delayed) = (Reader::new(&bytes[..]).unwrap(), Vec::new());
    loop {
        match reader.next_item().unwrap() {
            Item::Ids(mut ids) => {
                ids.delay(3_600);
                delayed.extend(ids.rows().map(|(_, ids)| ids[0]));
            }
            Item::KeylessIds(mut block) => {
                block.delay(3_600);
                delayed.push(block.ids[0].1);
            }
            Item::End(..) => break,
            _ => {}
        }
    }
    let mut restored = permanent_id();
    restored.deadline = u32::MAX - 1;
    assert_eq!(delayed, [restored; 6]);

    let Table { scope, cleared } = table(Metering::Limits);
    for (scope, reason) in [
        (PartScope { metering: Metering::Off, ..scope }, "outside its range"),
        (PartScope { periods: DAYS, ..scope }, "cannot exist"),
        (PartScope { namespace: NamespaceId(1), ..scope }, "cannot exist"),
    ] {
        let error = Summary::read(&file(&[Table { scope, cleared }], None)[..]).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_metered_namespace_that_no_catalog_knows_is_restored_with_its_companions() {
    let selected = |roles: &[Metering], catalog: Option<&Catalog>| {
        let tables = Vec::from_iter(roles.iter().copied().map(table));
        let files = [Summary::read(&file(&tables, catalog)[..]).unwrap()];
        let all = Selection::of(&files).unwrap().namespaces.into_values();
        Vec::from_iter(all.map(|one| (one.name, one.metering, one.periods)))
    };
    let family = |name: &str| {
        [Metering::Usage, Metering::Limits, Metering::TopUps]
            .map(|role| (format!("{name}{}", role.suffix()), role, table(role).scope.periods))
    };
    for roles in [&[Metering::Usage][..], &[Metering::TopUps], &[Metering::Limits, Metering::TopUps]] {
        assert_eq!(selected(roles, None), family("salvaged-4"), "{roles:?}");
    }

    let taken = Namespace { id: NamespaceId(1), name: "salvaged-4:limits".to_owned(), ..Namespace::default() };
    let catalog = Catalog { last_namespace: taken.id, namespaces: vec![taken], ..Catalog::default() };
    assert_eq!(selected(&[Metering::Usage], Some(&catalog))[1..], family("salvaged-4+"));

    // Limits alone do not tell the length of the periods, so their namespace gets none.
    assert_eq!(selected(&[Metering::Limits], None), family("salvaged-4").map(|(name, role, _)| (name, role, None)));
}
