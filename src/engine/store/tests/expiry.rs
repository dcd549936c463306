//! Deadlines across restarts. `gateway/tests/expiry.rs` has the tests of running clusters.

use super::store::{SHARD, Subject, config, stamp};
use crate::host::MemoryDir;
use crate::store::StoreConfig;
use crate::store::checkpoint::CheckpointConfig;
use crate::store::command::{self, CaseListsWriter, Original};
use crate::store::input::Input;
use crate::store::part::{PartBody, PartResult};
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::ids::{FormatLevel, Micros};
use dkc_types::limits::CLOCK_STEADY_MICROS;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, DeadlineGuard, Guard};
use dkc_types::prng::Prng;
use dkc_types::session::RequestSeq;
use dkc_types::update::{Bounds, Update};

const BOOT: u64 = 1_800_000_000_000_000;

/// A single server with small pages, whose clock is `ahead_micros` ahead. It writes a checkpoint every `log_bytes`.
fn open(dir: MemoryDir, now: Micros, log_bytes: u64, ahead_micros: u64) -> Subject {
    let (config, level) = (config(), FormatLevel::NEWEST);
    let checkpoints = CheckpointConfig::new(log_bytes, u64::MAX);
    let stores = config.founding_map.stores().into();
    let config = StoreConfig { stores, checkpoints, page_keys_max: 2, level, adopted_level: level, ..config };
    let mut subject = Subject::open_at(now, dir, StoreConfig { session_age_micros: BOOT, ..config });
    subject.store.set_wall_clock(WallClock::showing(Micros(0), BOOT + ahead_micros));
    subject
}

/// A part that is a whole request.
pub(super) fn operations(items: &[(String, Vec<Case>)], stamp: Option<RequestSeq>) -> PartBody {
    let (mut lists, mut encoded, count) = (CaseListsWriter::default(), Vec::new(), items.len() as u32);
    let offsets: Vec<i64> = items.iter().map(|(_, cases)| lists.add(cases)).collect();
    lists.lists().push_to(&mut encoded);
    let original = Original { digest: 1, want_values: true, positions: None };
    command::begin_part(&mut encoded, Update::Add, count, stamp.as_ref().map(|stamp| (stamp, original)));
    items
        .iter()
        .zip(offsets)
        .for_each(|((key, _), offset)| command::push_increment(&mut encoded, key.as_bytes(), offset));
    assert!(command::is_increment_part(&encoded, count, stamp.as_ref()));
    PartBody::Increment { count, encoded, want_values: true, stamp }
}

fn random_case(prng: &mut Prng) -> Case {
    let guards = [
        Guard::Always,
        Guard::Missing,
        Guard::Exists((..=3).into(), DeadlineGuard::Any),
        Guard::Exists(Bounds::NONE, DeadlineGuard::Left((5..).into())),
    ];
    let counts =
        [CountEffect::Add(1), CountEffect::Add(2), CountEffect::Keep, CountEffect::Set(1), CountEffect::Delete];
    let deadlines = [DeadlineEffect::Keep, DeadlineEffect::Clear, DeadlineEffect::In(3), DeadlineEffect::In(20)];
    Case::new(guards[prng.below(4) as usize], counts[prng.below(5) as usize], deadlines[prng.below(4) as usize])
}

fn answer(subject: &mut Subject, body: PartBody) -> PartResult {
    subject.ask(body);
    subject.settle().pop().expect("an answer").body
}

/// Operations, increments and sweeps are written between the pages of checkpoints.
fn restarts_after_fuzzy_checkpoints() {
    for seed in 0..30 {
        let mut prng = Prng::new(seed);
        let mut subject = open(MemoryDir::default(), Micros(470_000), 1, 0);
        let (session, mut answers) = (subject.session(b""), Vec::new());
        for sequence in 1..=40 {
            let mut key = || format!("key {}", prng.below(12));
            let keys = [key(), key(), key()];
            subject.increment(&[(&keys[0], 1)]);
            let items = keys.map(|key| (key, vec![random_case(&mut prng), random_case(&mut prng)]));
            let body = operations(&items, Some(stamp(session, sequence, 0)));
            answers.push((body.clone(), answer(&mut subject, body)));
            for _ in 0..prng.below(3) {
                subject.step(Input::Idle);
                subject.pass(1_000);
            }
        }
        let state =
            |subject: &Subject| subject.store.digests().find(|(shard, ..)| *shard == SHARD).map(|(.., digest)| digest);
        let mut again = open(subject.dir.clone(), subject.now, u64::MAX, 0);
        assert_eq!(state(&again), state(&subject), "seed {seed}");
        for (body, first) in answers {
            assert!(matches!(first, PartResult::Incremented { .. }), "seed {seed}: {first:?}");
            assert_eq!(answer(&mut again, body), first, "seed {seed}: a retry gets the first answer");
        }
    }
}

#[test]
fn replay_gives_the_same_counts_deadlines_and_answers() {
    restarts_after_fuzzy_checkpoints();
    assert_caught("operations-replayed-over-newer-pages", restarts_after_fuzzy_checkpoints);
    assert_caught("deadlines-not-saved", restarts_after_fuzzy_checkpoints);
}

#[test]
fn a_single_server_sweeps_after_a_short_stop_but_not_after_a_long_one() {
    let mut subject = open(MemoryDir::default(), Micros(0), u64::MAX, 0);
    let set = vec![Case::new(Guard::Always, CountEffect::Set(1), DeadlineEffect::In(1_000))];
    answer(&mut subject, operations(&[("quota".into(), set)], None));
    for (stopped_micros, keys) in [(CLOCK_STEADY_MICROS / 2, 0), (2 * CLOCK_STEADY_MICROS, 1)] {
        let mut again = open(subject.dir.clone(), Micros(0), u64::MAX, stopped_micros);
        (0..10).for_each(|_| again.pass(200_000));
        assert_eq!(again.store.status().shards[1].keys, keys);
        assert_eq!(again.store.swept_keys(), 1 - keys);
    }
}
