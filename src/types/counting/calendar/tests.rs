//! Tests of calendars with any offsets. `runtime/os/time_zones.rs` tests real zones.

use super::*;
use proptest::prelude::*;

/// 1 December 2026, in UTC.
const DECEMBER: u32 = 1_796_083_200;
const TIMES: Range<u32> = DECEMBER - 400_000..DECEMBER + 400_000;

fn offsets() -> impl Strategy<Value = UtcOffsets> {
    let changes = prop::collection::btree_map(TIMES, OFFSETS, 0..5);
    changes.prop_map(|changes| UtcOffsets::new(changes).expect("valid"))
}

fn calendars() -> impl Strategy<Value = Calendar> {
    (0..3usize, 0..3u32, offsets()).prop_map(|(unit, kept, all)| Calendar::new(CalendarUnit::ALL[unit], kept, "A", all))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn periods_have_no_gaps_and_shards_keep_them_long_enough(calendar in calendars(), time in TIMES) {
        let (time, slots) = (UnixSeconds(time.into()), calendar.slots());
        let period = calendar.period(time);
        assert!(period.contains(&time));
        assert_eq!(slots.start(slots.number(period.start)), period.start);
        assert_eq!(calendar.period(period.start), period);
        assert_eq!(calendar.period(UnixSeconds(period.end.0 - 1)), period);
        assert_eq!(calendar.start(period.end, 0), period.end);
        assert!(slots.number(period.end) - slots.number(calendar.oldest(time)) <= slots.kept.into());
    }

    #[test]
    fn new_offsets_move_no_earlier_start(old in calendars(), next in offsets(), time in TIMES) {
        let time = UnixSeconds(time.into());
        let offsets = old.offsets.followed_by(old.start(time, 2), &next).expect("few changes");
        let new = Calendar { offsets, ..old.clone() };
        (-3..=2).for_each(|later| assert_eq!(new.start(time, later), old.start(time, later)));
        let later = UnixSeconds(old.start(time, 2).0 + 1);
        assert_eq!(new.offsets.seconds_at(later), next.seconds_at(later));
    }

    #[test]
    fn extreme_values_do_not_overflow(calendar in calendars(), time: u64, later: i32, kept: u32) {
        let calendar = Calendar { kept, ..calendar };
        for time in [0, time, u64::MAX].map(UnixSeconds) {
            assert!(calendar.oldest(time) <= time && calendar.slots().kept >= kept);
            assert!(later > 0 || calendar.start(time, later) <= time);
        }
    }
}

#[test]
fn impossible_offsets_are_refused() {
    let too_many = (0..=TIME_ZONE_CHANGES_MAX as u32).map(|time| (time, 0)).collect();
    for changes in [vec![(0, 57)], vec![(0, -49)], vec![(5, 0), (5, 4)], too_many] {
        assert_eq!(UtcOffsets::new(changes), None);
    }
}

#[test]
fn a_lost_calendar_is_found_from_its_starts() {
    for (unit, offset) in CalendarUnit::ALL.into_iter().flat_map(|unit| [-44, -40, 4, 48].map(|offset| (unit, offset)))
    {
        let offsets = UtcOffsets::new([(0, offset), (DECEMBER + 5_000, offset + 4)]).expect("valid");
        let lost = Calendar::new(unit, 50, "A", offsets);
        let starts = [-3, -1, 0, 1, 2].map(|later| lost.start(UnixSeconds(DECEMBER.into()), later));
        let found = Calendar::fitting("B", lost.slots(), &starts).expect("it fits");
        assert_eq!((found.unit, found.kept, found.start(starts[4], 1)), (unit, 51, lost.start(starts[4], 1)));
    }
}
