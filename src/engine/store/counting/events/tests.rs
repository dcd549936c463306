//! Event ids in one shard: verdicts, fuzzy checkpoints, replica checks, memory, and the leader's sweep.

mod holds;
mod old_events;

use super::*;
use crate::store::checkpoint::builder::CheckpointBuilder;
use crate::store::checkpoint::decoder::CheckpointDecoder;
use crate::store::checkpoint::envelope::Preamble;
use crate::store::checkpoint::loader::LoadOptions;
use crate::store::command::{self, CheckEntry, IdSweep, Original};
use crate::store::counting::expiry::{SweepConditions, SweepTotals};
use crate::store::counting::memory_use::SessionRoom;
use crate::store::machine::{EntryResults, StateMachine};
use crate::store::replica::Replica;
use crate::store::tests::fixtures::{NOW, TestGroup, clock_of, node_at, view_of};
use dkc_counters::CountersConfig;
use dkc_raft::configuration::Configuration;
use dkc_testkit::mutant::assert_caught;
use dkc_types::held_back::Jump;
use dkc_types::ids::HashRange;
use dkc_types::ids::*;
use dkc_types::namespace::{NamespaceList, PartScope, TableKey};
use dkc_types::prng::Prng;
use dkc_types::session::RequestSeq;
use dkc_wal::{CheckpointFile, WalIdentity};
use dkc_wire::calls::event_ids::{RestoreEventIds, RestoreKeylessIds};
use dkc_wire::calls::{AnyControl, Payload};

const SEED: u64 = 9;
const RANGE: HashRange = HashRange::ALL;
const TTL: u32 = 10;
const QUOTA: Update = Update::AddWithin(Bounds { minimum: 0, maximum: 7 });
const OTHER: PartScope = PartScope { namespace: NamespaceId(1), periods: None, period: 0, ..PartScope::DEFAULT };

/// Key, id and delta.
type Event = (u8, u64, i64);

fn part(scope: PartScope, update: Update, sequence: Option<u64>, events: &[Event]) -> Vec<u8> {
    let (session, epoch, acked_up_to, mut part) = (SessionId(1), SessionEpoch(1), Sequence(0), Vec::new());
    let stamp = sequence.map(|number| RequestSeq { session, epoch, sequence: Sequence(number), acked_up_to });
    let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest: 1, want_values: true, positions: None }));
    if update != Update::Delete {
        let digests = events.iter().map(|(key, id, _)| EventDigest::of(&[*key], &id.to_le_bytes()));
        command::push_events(&mut part, TTL, digests);
    }
    command::push_scope(&mut part, scope);
    command::begin_part(&mut part, update, events.len() as u32, stamped);
    events.iter().for_each(|(key, _, delta)| command::push_increment(&mut part, &[*key], *delta));
    part
}

fn plain(update: Update, events: &[Event]) -> Vec<u8> {
    part(PartScope::DEFAULT, update, None, events)
}

fn hot_key(ids: u64) -> Vec<Event> {
    (0..ids).map(|id| (0, id, 1)).collect()
}

fn clear(revision: u64) -> Vec<u8> {
    let (revision, last) = (Revision(revision), OTHER.namespace);
    command::namespaces_part(&NamespaceList { revision, last, existing: vec![(last, revision)], settings: None })
}

fn batch(seconds: Option<u64>, parts: &[u8]) -> Vec<u8> {
    let mut entry = Vec::new();
    command::begin_batch(&mut entry, ShardEpoch(1), seconds.map(UnixSeconds));
    [&entry, parts].concat()
}

fn sweep(seconds: u64) -> Vec<u8> {
    IdSweep {
        time: UnixSeconds(seconds),
        table: TableKey::DEFAULT,
        range: IdKey::FIRST..=IdKey::LAST,
        jump: Jump::default(),
        leaves_markers: false,
    }
    .entry()
}

fn config() -> CountersConfig {
    CountersConfig { page_keys_max: 3, ..CountersConfig::of_shard(RANGE, SEED, 1) }
}

struct Shard {
    machine: StateMachine,
    last: EntryId,
}

impl Shard {
    fn new() -> Shard {
        Shard { machine: StateMachine::new(ShardId(1), Some(config())), last: EntryId::default() }
    }

    fn state(&mut self) -> &mut CountingShard {
        self.machine.counting_mut().unwrap()
    }

    fn apply(&mut self, entry: &[u8]) -> Option<PartOutcome> {
        let (index, mut results) = (self.last.index.next(), EntryResults::default());
        self.last.index = index;
        self.state().apply(SEED, index, command::decode(entry).unwrap(), &mut results).unwrap();
        results.part_outcomes.pop()
    }

    /// The outcome of the last event of a part: the count, whether the id was new, and the code.
    fn send(&mut self, seconds: u64, part: &[u8]) -> (i64, bool, ErrorCode) {
        let Some(PartOutcome::Operated { values, .. } | PartOutcome::Repeated { values, .. }) =
            self.apply(&batch(Some(seconds), part))
        else {
            panic!("the part is refused")
        };
        let EventOutcome { count, is_new, code } = EventOutcome::of_words(*values.last_chunk().unwrap());
        (count, is_new, code)
    }
}

#[test]
fn events_in_one_part_have_the_outcomes_that_they_have_one_by_one() {
    // Few keys and ids, so that both come twice within a group of prefetched events, and across groups.
    let mut prng = Prng::new(1);
    let events: Vec<Event> = (0..3 * PREFETCHED_IDS_MAX + 1).map(|_| (prng.below(5) as u8, prng.below(9), 1)).collect();
    let mut one_by_one = Shard::new();
    let mut together = Shard::new();
    for part in [&events[..7], &events[..]] {
        let expected: Vec<_> = part.iter().map(|event| one_by_one.send(100, &plain(QUOTA, &[*event]))).collect();
        let Some(PartOutcome::Operated { values, .. }) = together.apply(&batch(Some(100), &plain(QUOTA, part))) else {
            panic!("the part is refused")
        };
        let outcomes = values.as_chunks().0.iter().map(|words| EventOutcome::of_words(*words));
        assert_eq!(Vec::from_iter(outcomes.map(|one| (one.count, one.is_new, one.code))), expected);
    }
}

#[test]
fn single_events_in_one_entry_have_the_outcomes_that_they_have_in_separate_entries() {
    // Long runs of single events, which are prefetched together. Retries, deletes and larger parts come in between.
    let mut prng = Prng::new(2);
    let mut parts: Vec<Vec<u8>> = Vec::new();
    for sequence in 1..=8 * PREFETCHED_IDS_MAX as u64 {
        let event = (prng.below(5) as u8, prng.below(9), 1);
        parts.push(match sequence % 40 {
            5 => parts[parts.len() - 2].clone(),
            20 => plain(Update::Delete, &[event]),
            25 => part(OTHER, QUOTA, Some(sequence), &[event]),
            30 => plain(QUOTA, &[event, event]),
            _ => part(PartScope::DEFAULT, QUOTA, Some(sequence), &[event]),
        });
    }
    let values = |outcome| match outcome {
        PartOutcome::Operated { values, .. } | PartOutcome::Repeated { values, .. } => Some(values),
        _ => None,
    };

    let mut separate = Shard::new();
    let expected: Vec<_> = parts.iter().map(|part| separate.apply(&batch(Some(100), part)).and_then(values)).collect();
    let mut results = EntryResults::default();
    let entry = batch(Some(100), &parts.concat());
    Shard::new().state().apply(SEED, Index(1), command::decode(&entry).unwrap(), &mut results).unwrap();
    assert_eq!(Vec::from_iter(results.part_outcomes.into_iter().map(values)), expected);
    assert!(expected.iter().flatten().count() > 7 * PREFETCHED_IDS_MAX);
}

#[test]
fn a_duplicate_event_gets_the_original_outcome_and_the_current_count() {
    let mut shard = Shard::new();
    for (update, event, expected) in [
        (QUOTA, (0, 1, 5), (5, true, ErrorCode::Ok)),
        (QUOTA, (1, 1, 5), (5, true, ErrorCode::Ok)),
        (QUOTA, (0, 2, 3), (5, true, ErrorCode::OutOfBounds)),
        (Update::Add, (0, 3, i64::MAX), (5, true, ErrorCode::Overflow)),
        (QUOTA, (0, 4, -5), (0, true, ErrorCode::Ok)),
        (QUOTA, (0, 1, 5), (0, false, ErrorCode::Ok)),
        (QUOTA, (0, 2, 3), (0, false, ErrorCode::OutOfBounds)),
        (Update::Add, (0, 3, i64::MAX), (0, false, ErrorCode::Overflow)),
        (QUOTA, (0, 1, 6), (0, false, ErrorCode::OtherContent)),
    ] {
        assert_eq!(shard.send(100, &plain(update, &[event])), expected, "{event:?}");
    }
}

#[test]
fn a_refused_part_leaves_no_id_and_a_retry_is_no_duplicate() {
    let (mut shard, request) = (Shard::new(), |number| part(PartScope::DEFAULT, QUOTA, Some(number), &hot_key(1)));
    assert_eq!(shard.apply(&batch(None, &request(1))), Some(PartOutcome::Refused(ErrorCode::Unavailable)));
    assert_eq!([1, 1, 2].map(|number| shard.send(100, &request(number)).1), [true, true, false]);
}

#[test]
fn only_a_sweep_after_the_deadline_forgets_an_id() {
    let (mut shard, event) = (Shard::new(), plain(QUOTA, &hot_key(1)));
    shard.send(100, &event);
    shard.apply(&batch(Some(100), &plain(Update::Delete, &[(0, 0, 0)])));
    shard.apply(&sweep(110));
    assert_eq!(shard.send(999_999, &event), (0, false, ErrorCode::Ok));
    shard.apply(&sweep(111));
    assert_eq!(shard.send(111, &event), (1, true, ErrorCode::Ok));
}

#[test]
fn a_clear_forgets_ids_at_once_and_frees_them_in_slices() {
    let mut shard = Shard::new();
    shard.apply(&batch(Some(100), &clear(1)));
    let empty = shard.state().memory_bytes();
    shard.send(100, &part(OTHER, Update::Add, None, &hot_key(500)));
    shard.apply(&batch(Some(100), &clear(2)));
    assert!(shard.state().memory_bytes() > empty + 500 * 32);
    assert!((0..1_000).take_while(|_| shard.state().tables.run_maintenance_slice(true, &mut 0)).count() > 10);
    assert_eq!(shard.state().memory_bytes(), empty);
    assert_eq!(shard.send(100, &part(OTHER, Update::Add, None, &hot_key(1))), (1, true, ErrorCode::Ok));
}

#[test]
fn at_full_memory_only_duplicates_pass_even_if_their_key_is_gone() {
    let mut shard = Shard::new();
    shard.send(100, &plain(QUOTA, &[(0, 0, 1), (1, 0, 99)]));
    let passes =
        |events: &[Event]| shard.state().needs_no_memory(SEED, None, &plain(QUOTA, events), SessionRoom::Reduced);
    assert_eq!([&[(0, 0, 1), (1, 0, 99)][..], &[(0, 1, 1)], &hot_key(2)].map(passes), [true, false, false]);
}

/// Gives the events of a part one exact time.
fn at(seconds: u64, part: &[u8]) -> Vec<u8> {
    let mut times = Vec::new();
    command::push_event_times(&mut times, AgeRule::Level12, [EventTime::exact(UnixSeconds(seconds))].into_iter());
    [&times, part].concat()
}

#[test]
fn an_old_event_is_refused_only_if_its_id_may_have_been_forgotten() {
    let (mut shard, event) = (Shard::new(), |time, id| at(time, &plain(QUOTA, &[(0, id, 1)])));
    assert_eq!(shard.send(100, &event(50, 1)), (1, true, ErrorCode::Ok));
    assert_eq!(shard.send(200, &event(50, 1)), (1, false, ErrorCode::Ok));
    assert_eq!(shard.send(200, &event(50, 2)), (2, true, ErrorCode::Ok));
    shard.apply(&sweep(200));
    assert_eq!(shard.send(200, &event(50, 1)), (2, false, ErrorCode::TooOld));
    assert_eq!(shard.send(200, &event(50, 2)), (2, false, ErrorCode::Ok));
    assert_eq!([(49, 3), (51, 4)].map(|(time, id)| shard.send(200, &event(time, id)).0), [3, 4]);

    // The clock is set back. The refusals leave no id.
    assert_eq!(shard.send(61, &event(50, 5)), (4, false, ErrorCode::TooOld));
    assert_eq!(shard.send(60, &event(50, 5)), (5, true, ErrorCode::Ok));
}

#[test]
fn an_event_that_is_dated_ahead_keeps_its_id_until_it_is_too_old() {
    let (mut shard, event) = (Shard::new(), at(500, &plain(QUOTA, &hot_key(1))));
    shard.send(100, &event);
    for (now, code) in [(111, ErrorCode::Ok), (510, ErrorCode::Ok), (511, ErrorCode::TooOld)] {
        shard.apply(&sweep(now));
        assert_eq!(shard.send(now, &event), (1, false, code));
    }
}

#[test]
fn a_clear_forgets_the_times_of_events() {
    let (mut shard, event) = (Shard::new(), at(50, &part(OTHER, QUOTA, None, &hot_key(1))));
    let sweep = IdSweep {
        time: UnixSeconds(200),
        table: key_of(OTHER),
        range: IdKey::FIRST..=IdKey::LAST,
        jump: Jump::default(),
        leaves_markers: false,
    };
    shard.send(100, &event);
    shard.apply(&sweep.entry());
    assert_eq!(shard.send(200, &event).2, ErrorCode::TooOld);
    shard.apply(&batch(Some(200), &clear(1)));
    assert_eq!(shard.send(200, &event), (1, true, ErrorCode::Ok));
}

fn restore(scope: PartScope, (key, id, delta): Event, deadline: u64) -> Vec<u8> {
    let digest = EventDigest::of(&[key], &id.to_le_bytes());
    let record = EventRecord::new(digest, delta, EventVerdict::Counted, UnixSeconds(deadline));
    let ids = vec![(KeyHash::of(scope.namespace.routing_seed(SEED), &[key]), record)];
    let call = RestoreEventIds { table: key_of(scope).into(), cleared: Revision(20), ids };
    let call: AnyControl = if id % 3 == 0 { RestoreKeylessIds(call).into() } else { call.into() };
    command::call_part(&call.encode())
}

fn random_entry(prng: &mut Prng, seconds: u64) -> Vec<u8> {
    if prng.chance(1, 5) {
        return sweep(seconds + prng.below(10));
    }
    let parts = [0; 3].map(|_| {
        let events = [0; 3].map(|_| (prng.below(12) as u8, prng.below(9))).map(|(key, id)| (key, id, id as i64 - 3));
        let scope = if prng.chance(1, 3) { OTHER } else { PartScope::DEFAULT };
        match prng.below(40) {
            0 => clear(seconds),
            4..10 => restore(scope, events[0], seconds + 20),
            1..4 => part(scope, Update::Delete, None, &events),
            10..25 => at(prng.below(seconds + 5), &part(scope, QUOTA, None, &events)),
            _ => part(scope, QUOTA, prng.chance(1, 2).then(|| seconds + prng.below(2)), &events),
        }
    });
    batch(Some(seconds), &parts.concat())
}

#[test]
fn a_fuzzy_checkpoint_and_its_log_restore_counts_and_ids() {
    restore_fuzzy_checkpoints(random_entry);
}

/// Writes a checkpoint of a shard, and restarts from it. `next_entry` may give an entry to apply before each piece.
fn restarted(live: &mut Shard, mut next_entry: impl FnMut(Index) -> Option<Vec<u8>>) -> Shard {
    let store = WalIdentity { cluster: ClusterId(1), node: NodeId(1), store: StoreId(0) };
    let preamble = Preamble { store, file: CheckpointFile { shard: ShardId(1), number: CheckpointNumber(1) } };
    let alone = Configuration::initial(&[node_at(1)]).unwrap();
    let mut log = Vec::new();
    let mut builder = CheckpointBuilder::begin(&preamble, &live.machine, RANGE, (Index(0), &alone), live.last);
    builder.add_held_keys(&live.machine);
    while !builder.is_whole() {
        if let Some(entry) = next_entry(live.last.index) {
            live.apply(&entry);
            log.push(entry);
        }
        builder.step(&live.machine, live.last);
    }
    let writes: Vec<_> = std::iter::from_fn(|| builder.take_write(&mut None)).collect();
    let (file, wanted) = (builder.reference(), LoadOptions { range: RANGE, setup: Some(config()) });
    let mut decoder = CheckpointDecoder::new(preamble, &wanted, file.from, file.to);
    writes.iter().for_each(|(_, bytes)| decoder.push(bytes));
    while decoder.step().expect("the loader accepts the checkpoint") {}
    let machine = StateMachine::of_checkpoint(decoder.finish(file.bytes).unwrap().0.state, file.to.index);
    let mut restored = Shard { machine, last: file.from };
    log.iter().for_each(|entry| drop(restored.apply(entry)));
    restored
}

fn restore_fuzzy_checkpoints(random_entry: fn(&mut Prng, u64) -> Vec<u8>) {
    for seed in 0..30 {
        let (mut prng, mut live) = (Prng::new(seed), Shard::new());
        (1..20).for_each(|seconds| drop(live.apply(&random_entry(&mut prng, seconds))));
        let mut restored =
            restarted(&mut live, |last| prng.chance(1, 1 + seed % 4).then(|| random_entry(&mut prng, last.0)));
        assert_eq!(restored.state().digest(), live.state().digest(), "seed {seed}");
    }
}

#[test]
fn a_saved_refusal_holds_after_salvage_has_lost_the_count() {
    let ([mut live, mut salvaged], event) = ([Shard::new(), Shard::new()], plain(QUOTA, &[(0, 2, 3)]));
    live.send(100, &plain(QUOTA, &[(0, 1, 5)]));
    salvaged.last = live.last;
    let recording = live.state().verdicts.begin_recording();
    assert_eq!(live.send(100, &event), (5, true, ErrorCode::OutOfBounds));
    salvaged.state().verdicts.load(recording.take().remove(0), Index(1), Index(2)).unwrap();
    salvaged.send(100, &event);
    assert_eq!(salvaged.send(100, &event), (0, false, ErrorCode::OutOfBounds));
}

#[test]
fn replica_checks_find_any_wrong_id_of_a_hot_key_in_bounded_ranges() {
    for wrong in 0..=20 {
        let mut replicas = [Shard::new(), Shard::new()];
        for replica in &mut replicas {
            replica.send(100, &plain(Update::Add, &hot_key(20)));
        }
        let [leader, follower] = replicas.each_mut().map(Shard::state);
        let ids = &mut leader.tables.get_mut(TableKey::DEFAULT).unwrap().ids;
        let found = ids.iter_from(IdKey::FIRST).nth(wrong);
        match found {
            Some(id) => ids.entry(id.key()).set(StoredId::new(id.hash, id.record, Index(7)), TTL),
            None => *ids = IdMap::new(&config()),
        }
        let (mut checks, mut mismatches) = (0, 0);
        while let (range, false) = leader.next_check(RANGE, 4) {
            checks += 1;
            mismatches += u32::from(leader.sum_range(range, RANGE) != follower.sum_range(range, RANGE));
            leader.checks.apply(CheckEntry::Range(range));
        }
        assert!((1..=2).contains(&mismatches) && checks == found.map_or(1, |_| 6), "{wrong}: {mismatches} of {checks}");
    }
}

/// Runs a pass of the leader, whose clock showed `start` when it began `held` seconds ago. Returns whether the pass
/// was needed, and how many ids are left.
fn pass(all: &mut TestGroup, start: u64, held: u64) -> (bool, u64) {
    let (cluster, now) = (view_of(1), NOW.plus(held * 1_000_000));
    let mut clock = clock_of(&cluster, start);
    clock.tick(NOW, &cluster, true);
    let conditions = SweepConditions {
        accepted_bytes: 0,
        time: clock.at(now, &cluster),
        is_readable: true,
        is_blocked: false,
        is_stopping: false,
        is_memory_full: true,
        are_ids_over_quota: false,
        is_read_only: false,
        log_can_grow: true,
        log_accepts: &|_| true,
        record_bytes_max: 4_096,
    };
    let Replica { id_sweeper, machine, .. } = &mut all.replicas[0];
    id_sweeper.tick(conditions.time, &mut machine.counting_mut().unwrap().tables);
    let has_run = id_sweeper.run_at.is_some();
    while all.replicas[0].id_sweeper.run_at.is_some() {
        let Replica { id_sweeper, group, machine, .. } = &mut all.replicas[0];
        let tables = &machine.counting().unwrap().tables;
        id_sweeper.run(&conditions, &mut SweepTotals::default(), group, tables, &mut all.effects);
        if id_sweeper.run_at.is_none() {
            all.replicate();
        }
    }
    (has_run, all.replicas[0].machine.counting().unwrap().tables.iter().map(|(_, table)| table.ids.len()).sum())
}

#[test]
fn one_pass_sweeps_all_tables_once_the_clock_has_held_also_at_full_memory() {
    let mut all = TestGroup::elect();
    all.replicas[0].machine = Shard::new().machine;
    let parts = [PartScope::DEFAULT, OTHER].map(|scope| part(scope, Update::Add, None, &hot_key(400)));
    all.replicas[0].group.propose(batch(Some(100), &parts.concat()), &mut all.effects).unwrap();
    all.replicate();
    assert_eq!([(999_999, 9), (100, 10), (100, 11)].map(|(start, held)| pass(&mut all, start, held).1), [800, 800, 0]);
}

#[test]
fn the_sweep_waits_for_the_earliest_deadline_of_old_new_and_restored_ids() {
    let mut all = TestGroup::elect();
    all.replicas[0].machine = Shard::new().machine;
    let count_at = |all: &mut TestGroup, seconds, scope| {
        let entry = batch(Some(seconds), &part(scope, Update::Add, None, &hot_key(20)));
        all.replicas[0].group.propose(entry, &mut all.effects).unwrap();
        all.replicate();
    };
    count_at(&mut all, 5_000, OTHER);
    assert_eq!([1, 2, 99].map(|held| pass(&mut all, 100, held)), [(true, 20), (false, 20), (false, 20)]);

    count_at(&mut all, 200, PartScope::DEFAULT);
    let passes = [109, 111, 112, 113].map(|held| pass(&mut all, 100, held));
    assert_eq!(passes, [(false, 40), (true, 20), (true, 20), (false, 20)]);

    let record = EventRecord::new(EventDigest::default(), 1, EventVerdict::Counted, UnixSeconds(300));
    let restored = [StoredId::new(KeyHash(1), record, Index(9))].into_iter();
    all.replicas[0].machine.counting_mut().unwrap().restore_ids(Index(9), Some(TableKey::DEFAULT), restored);
    assert_eq!([2_000, 2_001, 4_911].map(|held| pass(&mut all, 100, held)), [(true, 20), (true, 20), (true, 0)]);
}

#[test]
fn broken_rules_are_noticed() {
    assert_caught("replay-decides-events-again", a_fuzzy_checkpoint_and_its_log_restore_counts_and_ids);
    assert_caught("events-replayed-over-newer-pages", a_fuzzy_checkpoint_and_its_log_restore_counts_and_ids);
    assert_caught("refused-events-forgotten", a_duplicate_event_gets_the_original_outcome_and_the_current_count);
    assert_caught("forgotten-events-count-again", an_old_event_is_refused_only_if_its_id_may_have_been_forgotten);
    assert_caught("young-events-refused", an_old_event_is_refused_only_if_its_id_may_have_been_forgotten);
    assert_caught("ttls-begin-at-arrival", an_event_that_is_dated_ahead_keeps_its_id_until_it_is_too_old);
    assert_caught("deletes-forget-ids", only_a_sweep_after_the_deadline_forgets_an_id);
    assert_caught("entry-times-expire-ids", only_a_sweep_after_the_deadline_forgets_an_id);
    for name in ["ids-swept-by-a-new-time", "ids-swept-a-second-early", "id-sweeps-ignore-ttls"] {
        assert_caught(name, one_pass_sweeps_all_tables_once_the_clock_has_held_also_at_full_memory);
    }
}
