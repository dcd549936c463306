//! Which old events are refused from format level 13 on: markers, the namespace's id TTL, and doubted holds.

use super::*;
use crate::store::command::HoldSweep;
use AgeRule::{Level12, NamespaceTtl, RequestTtl};
use ErrorCode::TooOld;
use dkc_types::closing::Closing;
use dkc_types::event_time::TimePrecision;
use dkc_types::namespace::{NamespaceSettings, Periods};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const START: u64 = 1_800_000_000;
const DEFAULT_TTL: (u64, AgeRule) = (DAY, NamespaceTtl);
const WEEK_TTL: (u64, AgeRule) = (7 * DAY, NamespaceTtl);

/// What became of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Counted,
    Duplicate,
    Refused(ErrorCode),
}

/// An event that adds 1. Its time is its id.
fn event(key: u32, time: u64, ttl: (u64, AgeRule)) -> Vec<u8> {
    event_in(PartScope::DEFAULT, key, time, ttl)
}

fn event_in(scope: PartScope, key: u32, time: u64, (ttl_seconds, rule): (u64, AgeRule)) -> Vec<u8> {
    let (key, mut part) = (key.to_le_bytes(), Vec::new());
    command::push_event_times(&mut part, rule, [EventTime::exact(UnixSeconds(time))].into_iter());
    command::push_events(&mut part, ttl_seconds as u32, [EventDigest::of(&key, &time.to_le_bytes())].into_iter());
    command::push_scope(&mut part, scope);
    command::begin_part(&mut part, Update::Add, 1, None);
    command::push_increment(&mut part, &key, 1);
    part
}

fn reserving(part: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    command::push_action(&mut prefix, EventAction::Reserve { ttl_seconds: 5 });
    [&prefix, part].concat()
}

fn marking_sweep(seconds: u64, range: std::ops::RangeInclusive<IdKey>) -> Vec<u8> {
    let (time, table) = (UnixSeconds(seconds), TableKey::DEFAULT);
    IdSweep { time, table, range, jump: Jump::default(), leaves_markers: true }.entry()
}

impl Shard {
    fn fate(&mut self, now: u64, part: &[u8]) -> Fate {
        let Some(PartOutcome::Operated { values, .. }) = self.apply(&batch(Some(now), part)) else {
            panic!("the part is refused")
        };
        match EventOutcome::of_words([values[0], values[1]]) {
            EventOutcome { code: ErrorCode::Ok, is_new: true, .. } => Fate::Counted,
            EventOutcome { code: ErrorCode::Ok, .. } => Fate::Duplicate,
            EventOutcome { code, .. } => Fate::Refused(code),
        }
    }

    fn forget(&mut self, now: u64) {
        self.apply(&marking_sweep(now, IdKey::FIRST..=IdKey::LAST));
    }

    /// Key 0 gets an event each hour, and ids are swept.
    fn run(&mut self, hours: std::ops::Range<u64>, ttl: (u64, AgeRule)) {
        for now in hours.map(|hour| START + hour * HOUR) {
            self.forget(now);
            assert_eq!(self.fate(now, &event(0, now, ttl)), Fate::Counted);
        }
    }

    fn ids(&mut self) -> &mut IdMap {
        &mut self.state().tables.get_mut(TableKey::DEFAULT).unwrap().ids
    }
}

#[test]
fn the_first_events_of_new_keys_count_at_any_age_and_their_copies_never_count_again() {
    let test = || {
        let (mut shard, now) = (Shard::new(), START + 10 * DAY);
        shard.run(0..240, DEFAULT_TTL);
        let events = Vec::from_iter((1..=1_000).map(|key| event(key, START + u64::from(key) * 860, DEFAULT_TTL)));
        for (now, fate) in [(now, Fate::Counted), (now + DAY, Fate::Duplicate), (now + DAY + 1, Fate::Refused(TooOld))]
        {
            shard.forget(now);
            assert!(events.iter().all(|event| shard.fate(now, event) == fate), "{fate:?}");
        }
        assert_eq!(shard.ids().len(), 1_001, "one marker for each key");
    };
    test();
    ["unmarked-keys-refused", "sweeps-leave-no-markers"].into_iter().for_each(|name| assert_caught(name, test));
}

#[test]
fn an_existing_key_takes_late_events_within_the_id_ttl_of_its_namespace() {
    for ttl @ (seconds, _) in [DEFAULT_TTL, WEEK_TTL] {
        let (mut shard, now) = (Shard::new(), START + 20 * DAY);
        shard.run(0..480, ttl);
        // Another sender has a short TTL of its own.
        (1..96).for_each(|step| _ = shard.fate(now - 99, &event(1, now - step * 900, (1, RequestTtl))));
        shard.forget(now);
        for time in (now - seconds..now).step_by(900).map(|time| time + 1) {
            assert_eq!(shard.fate(now, &event(0, time, ttl)), Fate::Counted, "{seconds}: {}", now - time);
        }
        assert_eq!(shard.fate(now, &event(0, now - seconds - HOUR, ttl)), Fate::Refused(TooOld));
    }
}

#[test]
fn no_copy_without_a_ttl_counts_again_through_changes_of_the_setting_restarts_and_splits() {
    let test = || {
        let settings = [(DAY, Level12), WEEK_TTL, (HOUR, NamespaceTtl), (DAY, RequestTtl), WEEK_TTL];
        let mut shard = Shard::new();
        for (step, ttl) in (1..).zip(settings) {
            shard.run((step - 1) * 60..step * 60, ttl);
            shard = restarted(&mut shard, |_| None);
            for hour in 0..step * 60 {
                let fate = shard.fate(START + step * 60 * HOUR, &event(0, START + hour * HOUR, WEEK_TTL));
                assert_ne!(fate, Fate::Counted, "hour {hour} of {}", step * 60);
            }
        }

        let StateMachine::Counters(parent) = shard.machine else { panic!("it counts") };
        let mut children = parent.divide(shard.last, KeyHash(1 << 63)).into_iter();
        let owner = children.find(|child| child.tables.hashes().contains(KeyHash::of(SEED, &[0; 4]))).unwrap();
        let mut child = Shard { machine: StateMachine::Counters(owner.into()), last: shard.last };
        let now = START + 300 * HOUR;
        assert!((0..300).all(|hour| child.fate(now, &event(0, START + hour * HOUR, WEEK_TTL)) != Fate::Counted));
        assert_eq!(child.fate(now, &event(0, now - 2 * DAY + 1, WEEK_TTL)), Fate::Counted);
    };
    test();
    assert_caught("earlier-id-ttls-ignored", test);
}

#[test]
fn from_level_14_on_the_short_ttl_of_one_sender_makes_no_event_of_another_too_old() {
    let at_level_14 = |mut part: Vec<u8>| {
        // The tag precedes the part's kind, its count, and one increment of a key of four bytes.
        let increments = part.split_off(part.len() - 8);
        command::WriteRule { level: FormatLevel::WRITE_RULES, ..command::WriteRule::PLAIN }.push_tag(&mut part);
        [part, increments].concat()
    };
    let mut shard = Shard::new();
    assert_eq!(shard.fate(START, &at_level_14(event(0, START, (5, RequestTtl)))), Fate::Counted);
    assert_eq!(shard.fate(START, &event(1, START, (5, RequestTtl))), Fate::Counted);
    shard.forget(START + 7);

    // A flag from level 13 is still honoured.
    let fates = [0, 1].map(|key| shard.fate(START + 7, &at_level_14(event(key, START, DEFAULT_TTL))));
    assert_eq!(fates, [Fate::Counted, Fate::Refused(TooOld)]);
}

#[test]
fn at_level_13_no_copy_without_a_ttl_counts_again_after_a_short_ttl_of_the_original() {
    let test = || {
        for ttl in [1, HOUR, DAY - 1] {
            let (mut shard, now) = (Shard::new(), START + ttl + 1);
            assert_eq!(shard.fate(START, &event(0, START, (ttl, RequestTtl))), Fate::Counted);
            shard.forget(now);
            let mut shard = restarted(&mut shard, |_| None);
            for copy in [event(0, START, DEFAULT_TTL), event(0, START, WEEK_TTL)] {
                assert_eq!([reserving(&copy), copy].map(|part| shard.fate(now, &part)), [Fate::Refused(TooOld); 2]);
            }

            // Other keys, times without a forgotten id, and a TTL that insists are not affected.
            let others = [event(1, START, WEEK_TTL), event(0, START - 9, WEEK_TTL), event(0, now, WEEK_TTL)];
            assert_eq!(others.map(|part| shard.fate(now, &part)), [Fate::Counted; 3]);
            assert_eq!(shard.fate(now, &event(0, START, (2 * DAY, RequestTtl))), Fate::Counted);
        }
    };
    test();
    assert_caught("short-id-ttls-ignored", test);
}

#[test]
fn ids_that_were_forgotten_without_markers_make_the_old_events_of_all_keys_too_old() {
    let mut shard = Shard::new();
    shard.fate(START, &event(0, START, (DAY, Level12)));
    shard.apply(&sweep(START + 2 * DAY));
    shard.run(48..120, DEFAULT_TTL);
    let fates = [START, START + 2 * DAY].map(|time| shard.fate(START + 5 * DAY, &event(1, time, DEFAULT_TTL)));
    assert_eq!(fates, [Fate::Refused(TooOld), Fate::Counted]);
}

#[test]
fn a_restored_id_without_a_key_leaves_a_marker_for_all_keys() {
    let test = || {
        let (mut shard, now) = (Shard::new(), START + 3 * DAY);
        shard.run(0..72, DEFAULT_TTL);
        let record = EventRecord::new(EventDigest::default(), 1, EventVerdict::Counted, UnixSeconds(START + DAY));
        shard.state().restore_ids(Index(0), Some(TableKey::DEFAULT), [StoredId::keyless(record)].into_iter());
        shard.forget(now);
        assert_eq!(shard.fate(now, &event(1, START, DEFAULT_TTL)), Fate::Refused(TooOld));
    };
    test();
    assert_caught("keyless-markers-ignored", test);
}

#[test]
fn a_hold_vouches_for_its_settle_only_if_its_id_cannot_have_been_forgotten() {
    let test = || {
        let mut shard = Shard::new();
        let job = |time| (reserving(&event(0, time, (DAY, RequestTtl))), event(0, time, (3, RequestTtl)));
        let [(reserve, settle), (slow_reserve, slow_settle)] = [START, START + 1].map(job);
        [&reserve, &slow_reserve].into_iter().for_each(|part| _ = shard.fate(START + 1, part));
        assert_eq!(shard.fate(START + 1, &settle), Fate::Counted);
        shard.fate(START + 1, &event(0, START + 2, (1, RequestTtl)));
        shard.forget(START + 9);

        // A renewal keeps the doubt, and so does a restart.
        assert_eq!([(); 2].map(|()| shard.fate(START + 9, &reserve)), [Fate::Counted; 2]);
        let mut shard = restarted(&mut shard, |_| None);
        let fates = [&settle, &slow_settle].map(|part| shard.fate(START + 9, part));
        assert_eq!(fates, [Fate::Refused(TooOld), Fate::Counted]);
        assert_eq!(shard.state().tables.sizes().hold_bytes, 0);
    };
    test();
    assert_caught("doubted-holds-exempt-their-settles", test);
}

/// Events and reservations of many keys, and sweeps of ranges that begin and end among the ids of a key.
fn entry_with_markers(prng: &mut Prng, seconds: u64) -> Vec<u8> {
    let position = |prng: &mut Prng| {
        let hash = KeyHash::of(SEED, &(prng.below(40) as u32).to_le_bytes());
        IdKey { hash, digest: EventDigest([prng.below(256) as u8; EventDigest::BYTES]) }
    };
    match prng.below(8) {
        0..3 => {
            let [one, other] = [position(prng), position(prng)];
            marking_sweep(seconds + prng.below(9), one.min(other)..=one.max(other))
        }
        3 => HoldSweep { time: UnixSeconds(seconds), limit: 2, latest: None }.entry(),
        _ => {
            let parts = [0; 6].map(|_| {
                let ttl = (1 + prng.below(30), [RequestTtl, NamespaceTtl][prng.below(2) as usize]);
                let part = event(prng.below(40) as u32, seconds.saturating_sub(prng.below(12)), ttl);
                if prng.chance(1, 3) { reserving(&part) } else { part }
            });
            batch(Some(seconds), &parts.concat())
        }
    }
}

#[test]
fn a_fuzzy_checkpoint_and_its_log_restore_markers_and_doubts() {
    let test = || restore_fuzzy_checkpoints(entry_with_markers);
    test();
    assert_caught("markers-not-in-checkpoints", test);
}

#[test]
fn a_key_whose_ids_fill_many_pages_gets_one_marker_from_a_sweep_of_any_of_them() {
    for nth in [0, 150, 299] {
        let mut shard = Shard::new();
        (0..300).for_each(|time| _ = shard.fate(START, &event(0, time, DEFAULT_TTL)));
        let id = shard.ids().iter_from(IdKey::FIRST).nth(nth).unwrap().key();
        for (range, left) in [(id..=id, 300), (IdKey::FIRST..=IdKey::LAST, 1)] {
            shard.apply(&marking_sweep(START + 2 * DAY, range));
            assert_eq!(shard.ids().iter_from(IdKey::FIRST).last(), Some(StoredId::marker(id.hash)));
            assert_eq!(shard.ids().len(), left);
        }
    }
}

#[test]
fn in_a_closed_period_an_id_that_may_have_been_forgotten_is_too_old_for_any_ttl() {
    let test = || {
        let periods = Some(Periods { seconds: DAY as u32, kept: 30 });
        let scope = PartScope { periods, period: START / DAY, ..OTHER };
        let event = |key, ttl| event_in(scope, key, START, ttl);
        let mut shard = Shard::new();
        shard.fate(START, &event(0, (6, RequestTtl)));
        let (time, range) = (UnixSeconds(START + 7), IdKey::FIRST..=IdKey::LAST);
        let sweep = IdSweep { time, table: key_of(scope), range, jump: Jump::default(), leaves_markers: true };
        shard.apply(&sweep.entry());

        let (id, closing) = (scope.namespace, Closing::new(scope.period_start(), None, Revision(0), Revision(0)));
        let settings = NamespaceSettings {
            id,
            periods,
            bounds: Bounds::NONE,
            first_kept: None,
            closing,
            metering: Default::default(),
            is_one_shard: false,
        };
        let existing = vec![(id, Revision(0))];
        let list = NamespaceList { revision: Revision(1), last: id, existing, settings: Some(vec![settings]) };
        shard.apply(&batch(None, &command::namespaces_part(&list)));
        for (key, code) in [(0, TooOld), (1, ErrorCode::PeriodClosed)] {
            let parts = [event(key, WEEK_TTL), event(key, (30 * DAY, RequestTtl)), reserving(&event(key, WEEK_TTL))];
            assert_eq!(parts.map(|part| shard.fate(START + DAY, &part)), [Fate::Refused(code); 3]);
        }
    };
    test();
    assert_caught("closed-periods-trust-the-ttl", test);
}

#[test]
fn an_event_that_has_the_first_second_of_its_period_keeps_its_id_until_it_is_too_old() {
    let test = || {
        let periods = Periods { seconds: 30 * DAY as u32, kept: 1 };
        let start = periods.start(periods.number(UnixSeconds(START)));
        let time = EventTime::of(start, TimePrecision::Inferred, periods, None);
        let (mut shard, mut event) = (Shard::new(), Vec::new());
        command::push_event_times(&mut event, RequestTtl, [time].into_iter());
        event.extend(plain(QUOTA, &hot_key(1)));
        for (days, fate) in
            [(0, Fate::Counted), (2, Fate::Duplicate), (30, Fate::Duplicate), (31, Fate::Refused(TooOld))]
        {
            shard.forget(start.0 + days * DAY);
            assert_eq!(shard.fate(start.0 + days * DAY, &event), fate, "day {days}");
        }
    };
    test();
    assert_caught("vague-times-expire-from-arrival", test);
}
