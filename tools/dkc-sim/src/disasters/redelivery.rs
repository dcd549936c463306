//! A drill for event ids, from one seed. A cluster is backed up while events, splits and restarts come between its reads. The
//! file is restored into another cluster, and that one's backup into a third. Then all events are delivered again, and each
//! must have counted once.

use std::collections::BTreeMap;

use dkc_engine::backup::{
    HASH_KEYS_MAX, Header, IdQueue, IdWalk, IdsLeftOut, Item, Reader, Summary, Totals, Walk, Writer,
};
use dkc_engine::host::ClusterHost;
use dkc_engine::store::StoreConfig;
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::consistency::ReadConsistency;
use dkc_types::error::ErrorCode;
use dkc_types::event::{EventDigest, EventRecord, EventVerdict};
use dkc_types::ids::{FormatLevel, KeyHash, Micros, UnixSeconds};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{EVENT_TTL_SECONDS_DEFAULT, KEY_BYTES_MAX};
use dkc_types::namespace::{Namespace, Periods};
use dkc_types::prng::Prng;
use dkc_types::update::Update;
use dkc_wal::WalConfig;
use dkc_wire::calls::backups::RangeReply;
use dkc_wire::calls::event_ids::{CALL_IDS_MAX, RestoreEventIds, RestoreKeylessIds};
use dkc_wire::calls::history::{History, ReadHistory, RestoreHistory};
use dkc_wire::calls::{Control, Payload};
use dkc_wire::client::{Encoder, NamespacesRequest, Reply};

const START: u64 = 1_800_000_000;
const SEEDS: u64 = 4;
const SHARDS_MAX: usize = 8;

/// A key and the number of an event.
type Event = (Vec<u8>, u32);

/// A cluster with one client, which uses one namespace.
struct Site {
    cluster: ClusterHost,
    namespace: Namespace,
}

fn packed<K: AsRef<[u8]>>(keys: impl IntoIterator<Item = K>) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.into_iter().for_each(|key| packed.push(key.as_ref()));
    packed
}

impl Site {
    /// Each number of a namespace has its own routing seed.
    fn start(shards: u32, namespace: u32) -> Site {
        let mut site = Site::at_level(shards, FormatLevel::NEWEST);
        for number in 0..namespace {
            site.change(&NamespacesRequest::Create(Namespace { name: format!("n{number}"), ..Namespace::default() }));
        }
        site
    }

    fn at_level(shards: u32, level: FormatLevel) -> Site {
        let wal = WalConfig { segment_bytes: 4 << 20, write_bytes_max: 512 << 10, keeps_all: false };
        let clock = WallClock::showing(Micros(0), START * 1_000_000);
        let tune = |config| StoreConfig { wal, level, adopted_level: level, ..config };
        let cluster = ClusterHost::found(&["node:7400".to_owned()], shards, clock, tune);
        let mut site = Site { cluster, namespace: Namespace::default() };
        site.cluster.connect(0);
        site
    }

    fn routing_seed(&self) -> u64 {
        self.cluster.map.founding().routing_seed
    }

    fn restart(&mut self) {
        self.cluster.restart(0);
        self.cluster.advance(1_000_000);
        self.cluster.connect(0);
    }

    fn disturb(&mut self, prng: &mut Prng) {
        match prng.below(6) {
            0 => self.restart(),
            1 | 2 if self.cluster.map.shards().len() < SHARDS_MAX => self.cluster.split_all(),
            _ => {}
        }
    }

    fn ask(&mut self, encode: impl FnOnce(&mut Encoder, &mut Vec<u8>)) -> Reply {
        self.cluster.ask_gateway(0, |encoder, out| encode(encoder.within(self.namespace.scope()), out))
    }

    fn change(&mut self, request: &NamespacesRequest) {
        let Reply::Namespaces(mut all) = self.ask(|encoder, out| encoder.namespaces(out, 1, request)) else { panic!() };
        self.namespace = all.pop().unwrap();
    }

    fn call<C: Control>(&mut self, call: C) -> Result<C::Reply, ErrorCode> {
        match self.ask(|encoder, out| encoder.control(out, 1, &call.into())) {
            Reply::Call(bytes) => Ok(Payload::decode(&bytes).unwrap()),
            Reply::Error { code, .. } => Err(code),
            other => panic!("{other:?}"),
        }
    }

    fn deliver(&mut self, events: &[Event]) {
        let (keys, deltas) = (packed(events.iter().map(|(key, _)| key)), vec![1; events.len()]);
        let ids = (&packed(events.iter().map(|(_, id)| id.to_le_bytes())), EVENT_TTL_SECONDS_DEFAULT);
        let reply = self.ask(|encoder, out| encoder.events(out, 1, (&keys, &deltas), ids, Update::Add, None));
        assert!(matches!(reply, Reply::Increment(_)), "{reply:?}");
    }

    /// `meanwhile` runs before each read.
    fn back_up(&mut self, mut meanwhile: impl FnMut(&mut Site)) -> Vec<u8> {
        let (mut file, mut walk, routing_seed) = (Vec::new(), Walk::everything(), self.routing_seed());
        let mut writer = Writer::new(&mut file, &Header { routing_seed, ..Header::default() }).unwrap();
        while let Some(request) = walk.request() {
            meanwhile(self);
            let reply = self.call(request.clone()).unwrap();
            let ids = IdWalk::after(routing_seed, request, &reply);
            let step = walk.advance(reply).unwrap();
            step.range.iter().for_each(|range| writer.begin_range(range).unwrap());
            // In a drill, each key has ids.
            let Some(mut ids) = ids else { continue };
            while let Some(request) = ids.request() {
                meanwhile(self);
                let rows = ids.advance(&self.call(request).unwrap(), &mut IdsLeftOut::default()).unwrap();
                writer.add_rows(&step.block, &rows).unwrap();
            }
        }
        writer.finish(None).unwrap();
        file
    }

    /// Each request with ids comes twice.
    fn restore(&mut self, file: &[u8], prng: &mut Prng) {
        let (mut reader, mut queue) = (Reader::new(file).unwrap(), IdQueue::new(self.routing_seed()));
        loop {
            match reader.next_item().unwrap() {
                Item::Range(_) | Item::History(_) => {}
                Item::KeylessIds(block) => {
                    let Namespace { id, cleared, .. } = self.namespace;
                    let call = RestoreKeylessIds(RestoreEventIds { table: (id, 0), cleared, ids: block.ids });
                    self.call(call.clone()).unwrap();
                    self.disturb(prng);
                    self.call(call).unwrap();
                }
                Item::Block(block) => {
                    self.ask(|encoder, out| encoder.increment(out, 1, &block.keys, &block.counts, false, None));
                }
                Item::Ids(block) => {
                    let ids = block.rows().flat_map(|(key, ids)| ids.iter().map(move |id| (key, *id)));
                    queue.push(&self.namespace, 0, ids);
                }
                Item::End(..) => return,
            }
            while let Some(call) = queue.pop() {
                self.call(call.clone()).unwrap();
                self.disturb(prng);
                queue.replied(call.clone(), self.call(call).unwrap()).unwrap();
            }
        }
    }

    fn assert_each_counts_once(&mut self, events: &[Event], seed: u64) {
        self.deliver(events);
        let mut expected = BTreeMap::<&[u8], i64>::new();
        events.iter().for_each(|(key, _)| *expected.entry(key).or_default() += 1);
        let reply =
            self.ask(|encoder, out| encoder.get(out, 1, &packed(expected.keys()), ReadConsistency::Linearizable));
        let Reply::Get(reply) = reply else { panic!("{reply:?}") };
        assert_eq!(reply.counts, Vec::from_iter(expected.into_values()), "seed {seed}");
    }

    /// The request that restores the id of an event.
    fn restoring(&self, (key, id): &Event) -> RestoreEventIds {
        let digest = EventDigest::of(key, &id.to_le_bytes());
        let record = EventRecord::new(digest, 1, EventVerdict::Counted, UnixSeconds(2 * START));
        let mut queue = IdQueue::new(self.routing_seed());
        queue.push(&self.namespace, 0, [(&key[..], record)].into_iter());
        queue.pop().unwrap()
    }
}

/// Keys with one hash. The first word makes a factor in XXH3 zero, so the second word has no effect.
fn twin(seed: u64, number: u64) -> Vec<u8> {
    [0xbe4b_a423_396c_feb8u64.wrapping_add(seed), number, 1, 0].map(u64::to_le_bytes).concat()
}

/// Delivers a new event for each key.
fn count(site: &mut Site, events: &mut Vec<Event>, keys: impl IntoIterator<Item = Vec<u8>>) {
    let first = events.len();
    events.extend(keys.into_iter().zip(first as u32..));
    site.deliver(&events[first..]);
}

#[test]
fn events_count_once_after_two_restores() {
    for seed in 0..SEEDS {
        let (mut prng, mut events) = (Prng::new(seed), Vec::new());
        let [mut first, mut second, mut third] = [0, 1, 2].map(|number| Site::start(1 + prng.below(3) as u32, number));
        count(&mut first, &mut events, (0..30).map(|key| vec![key]));
        let file = first.back_up(|site| {
            count(site, &mut events, (0..8).map(|_| vec![prng.below(40) as u8]));
            site.disturb(&mut prng);
        });
        second.restore(&file, &mut prng);
        third.restore(&second.back_up(|site| site.disturb(&mut prng)), &mut prng);
        [second, third].iter_mut().for_each(|site| site.assert_each_counts_once(&events, seed));
    }
}

#[test]
fn the_events_of_deleted_keys_stay_deleted_after_two_restores_and_splits() {
    for seed in 0..SEEDS {
        let (mut prng, mut events) = (Prng::new(seed), Vec::new());
        let [mut first, mut second, mut third] = [0, 1, 2].map(|number| Site::start(1 + prng.below(3) as u32, number));
        count(&mut first, &mut events, (0..30).map(|key| vec![key]));
        let deleted = packed((0..30).map(|key| [key]));
        first.ask(|encoder, out| encoder.update(out, 1, (&deleted, &[0; 30]), Update::Delete, None));
        count(&mut first, &mut events, (0..5).map(|key| vec![key]));

        second.restore(&first.back_up(|site| site.disturb(&mut prng)), &mut prng);
        second.cluster.split_all();
        second.restart();
        count(&mut second, &mut events, (5..10).map(|key| vec![key]));
        let file = second.back_up(|site| site.disturb(&mut prng));
        assert_eq!(Summary::read(&file[..]).unwrap().keyless_ids, 25, "each id is saved once");
        third.restore(&file, &mut prng);
        for mut site in [second, third] {
            site.deliver(&events);
            let reply = site.ask(|encoder, out| encoder.get(out, 1, &deleted, ReadConsistency::Linearizable));
            let Reply::Get(reply) = reply else { panic!("{reply:?}") };
            assert_eq!(reply.to_vec(), Vec::from_iter((0..30).map(|key| (key < 10).then_some(1))), "seed {seed}");
        }
    }
}

#[test]
fn old_events_stay_refused_after_splits_a_restart_and_a_restore() {
    let keys = packed((0..30).map(|key| [key]));
    let deliver = |site: &mut Site| {
        let scope = site.namespace.at(START - 1);
        let reply = site
            .ask(|encoder, out| encoder.within(scope).events(out, 1, (&keys, &[1; 30]), (&keys, 1), Update::Add, None));
        let Reply::Increment(reply) = reply else { panic!("{reply:?}") };
        Vec::from_iter((0..reply.len()).map(|position| reply.outcome(position)))
    };
    let [mut from, mut to] = [1, 3].map(|shards| {
        let mut site = Site::start(shards, shards);
        let periods = Some(Periods { seconds: 3_600, kept: 2 });
        site.change(&NamespacesRequest::Create(Namespace { name: "usage".into(), periods, ..Namespace::default() }));
        site
    });
    assert_eq!(deliver(&mut from), [ErrorCode::Ok; 30]);
    (0..60).for_each(|_| from.cluster.advance(1_000_000));
    from.cluster.split_all();
    from.restart();

    // No markers are restored, so the times have to stand for all keys.
    let mut history = from.call(ReadHistory(from.namespace.id)).unwrap();
    history.event_times.coarsen();
    let Namespace { id: namespace, cleared, .. } = to.namespace;
    let restore = RestoreHistory(History { namespace, cleared, ..history });
    to.call(restore.clone()).unwrap();
    to.cluster.advance(2_000_000);
    assert_eq!([&mut from, &mut to].map(deliver), [[ErrorCode::TooOld; 30]; 2]);

    // A late copy of the request does not survive a clear.
    to.cluster.ask_gateway(0, |encoder, out| {
        encoder.namespaces(out, 1, &NamespacesRequest::Clear { id: namespace, after: cleared });
    });
    to.call(restore).unwrap();
    assert_eq!(deliver(&mut to), [ErrorCode::Ok; 30]);
}

#[test]
fn the_ids_of_one_key_take_several_reads_also_if_most_are_too_new() {
    let (mut from, mut to, mut events) = (Site::start(1, 0), Site::start(1, 1), Vec::new());
    let mut rounds = [CALL_IDS_MAX / 8, CALL_IDS_MAX].into_iter();
    let mut reads = 0;
    let file = from.back_up(|site| {
        count(site, &mut events, vec![b"hot".to_vec(); rounds.next().unwrap_or(1)]);
        reads += 1;
    });
    assert_eq!(reads, 3);
    to.restore(&file, &mut Prng::new(0));
    to.assert_each_counts_once(&events, 0);
}

#[test]
fn keys_with_one_hash_keep_their_ids_at_the_end_of_a_reply() {
    let (mut from, mut events) = (Site::start(1, 0), Vec::new());
    let seed = from.routing_seed();
    let twin = |number| twin(seed, number);
    let hash = KeyHash::of(seed, &twin(0));
    assert_eq!(KeyHash::of(seed, &twin(1)), hash);
    // These keys leave room for one twin in the first reply.
    let lengths = std::iter::repeat_n(KEY_BYTES_MAX, RangeReply::KEY_BYTES_MAX / KEY_BYTES_MAX - 1);
    let mut numbers = 0u32..;
    let earlier = lengths.chain([KEY_BYTES_MAX - twin(0).len()]).map(|length| {
        let mut keys = numbers.by_ref().map(|number| number.to_le_bytes().repeat(length / 4));
        keys.find(|key| KeyHash::of(seed, key) < hash).unwrap()
    });
    count(&mut from, &mut events, earlier);
    let file = from.back_up(|site| count(site, &mut events, [twin(0), twin(1)]));
    // They have one hash again, or two hashes.
    for mut to in [Site::start(1, 0), Site::start(1, 1)] {
        to.restore(&file, &mut Prng::new(0));
        to.assert_each_counts_once(&events, 0);
    }
}

#[test]
fn a_crowded_hash_keeps_its_counts_and_loses_its_ids() {
    for keys in [HASH_KEYS_MAX, HASH_KEYS_MAX + 1, RangeReply::KEYS_MAX + 1] {
        let mut site = Site::start(1, 0);
        let seed = site.routing_seed();
        count(&mut site, &mut Vec::new(), (0..keys as u64).map(|number| twin(seed, number)).chain([b"a".to_vec()]));
        let Totals { keys: saved, ids, .. } = Summary::read(&site.back_up(|_| ())[..]).unwrap().totals;
        assert_eq!(
            [saved, ids].map(|number| number as usize - 1),
            [keys, if keys > HASH_KEYS_MAX { 0 } else { keys * keys }]
        );
    }
}

#[test]
fn a_late_request_restores_no_ids_after_a_clear() {
    let (mut site, events) = (Site::start(1, 1), [(b"a".to_vec(), 1), (b"a".to_vec(), 2)]);
    let late = site.restoring(&events[1]);
    site.change(&NamespacesRequest::Clear { id: site.namespace.id, after: site.namespace.cleared });
    site.deliver(&events[..1]);
    site.call(late).unwrap();
    site.assert_each_counts_once(&events, 0);
}

#[test]
fn at_full_memory_only_known_ids_are_restored() {
    let (mut site, events) = (Site::start(1, 0), [(b"a".to_vec(), 1), (b"a".to_vec(), 2)]);
    site.deliver(&events[..1]);
    let before = site.back_up(|_| ());
    site.cluster.hosts[0].config.memory_bytes_max = 1;
    site.restart();
    assert_eq!(events.map(|event| site.call(site.restoring(&event)).err()), [None, Some(ErrorCode::MemoryFull)]);
    let ids = |file: &[u8]| {
        let mut reader = Reader::new(file).unwrap();
        std::iter::repeat_with(|| reader.next_item().unwrap()).find(|item| matches!(item, Item::Ids(_)))
    };
    assert_eq!(ids(&site.back_up(|_| ())), ids(&before), "a known id keeps its deadline");
}

#[test]
fn broken_rules_are_noticed() {
    for mutant in [
        "backups-have-later-ids",
        "id-reads-end-with-the-shard",
        "restored-ids-have-foreign-hashes",
        "restored-ids-have-foreign-indexes",
    ] {
        assert_caught(mutant, events_count_once_after_two_restores);
    }
    for mutant in ["ranges-end-within-a-hash", "ids-saved-for-one-key-of-a-hash"] {
        assert_caught(mutant, keys_with_one_hash_keep_their_ids_at_the_end_of_a_reply);
    }
    for mutant in ["keyless-ids-left-out", "keyless-ids-ignored"] {
        assert_caught(mutant, the_events_of_deleted_keys_stay_deleted_after_two_restores_and_splits);
    }
    assert_caught("histories-not-restored", old_events_stay_refused_after_splits_a_restart_and_a_restore);
    assert_caught("ids-restored-after-a-clear", a_late_request_restores_no_ids_after_a_clear);
}
