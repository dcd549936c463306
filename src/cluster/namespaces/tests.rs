//! Tests of changes of namespaces in the meta shard.

use crate::namespaces::*;
use dkc_testkit::mutant::assert_caught;
use dkc_types::calendar::{CalendarUnit, UtcOffsets};
use dkc_types::closing::Closing;
use dkc_types::cluster::ClusterChange::{
    ClearNamespace, CreateNamespace, DropNamespace, DropPlainNamespace, SetNamespace, SettleNamespaces,
};
use dkc_types::limits::{CALENDAR_BYTES_MAX, CALENDARS_MAX, TIME_ZONE_CHANGES_MAX, TIME_ZONE_NAME_BYTES_MAX};
use dkc_wire::calls::calendars::CreateCalendar;

const FIRST: NamespaceId = NamespaceId(1);

fn named(name: &str) -> Namespace {
    Namespace { name: name.into(), ..Namespace::default() }
}

fn every(seconds: u32, kept: u32) -> Namespace {
    Namespace { periods: Some(Periods { seconds, kept }), ..named("a") }
}

/// Applies a change with the next revision.
fn apply(all: &mut Namespaces, change: &ClusterChange) -> Result<bool, ChangeError> {
    let applied = all.apply(Revision(all.revision().0 + 1), change);
    assert_eq!(Namespaces::decode(&all.encode()).as_ref(), Ok(&*all));
    assert_eq!(NamespaceList::decode(&all.list().encode()), Ok(all.list()));
    applied
}

/// One namespace, at format level 4.
fn with(namespace: Namespace) -> Namespaces {
    let mut all = Namespaces::default();
    all.allow_changes();
    assert_eq!(apply(&mut all, &CreateNamespace(namespace)), Ok(true));
    all
}

fn set_maximum(maximum: i64, nonce: u64) -> ClusterChange {
    SetNamespace { id: FIRST, change: NamespaceChange { maximum: Some(maximum), ..Default::default() }, nonce }
}

fn set_kept(kept: u32, nonce: u64) -> ClusterChange {
    SetNamespace { id: FIRST, change: NamespaceChange { kept: Some(kept), ..Default::default() }, nonce }
}

#[test]
fn a_repeated_request_changes_nothing() {
    let mut all = Namespaces::default();
    assert_eq!(apply(&mut all, &CreateNamespace(named("a"))), Ok(true));
    assert_eq!(apply(&mut all, &CreateNamespace(named("a"))), Ok(false));
    let other = Namespace { bounds: (0..=1).into(), ..named("a") };
    assert_eq!(apply(&mut all, &CreateNamespace(other)), Err(ChangeError::NamespaceExists("a".into())));
    let clear = ClearNamespace { id: FIRST, after: Revision(0) };
    assert_eq!([apply(&mut all, &clear), apply(&mut all, &clear)], [Ok(true), Ok(false)]);
    assert_eq!((all.all()[0].cleared, all.revision(), all.unsettled()), (Revision(2), Revision(2), None));
    assert_eq!([apply(&mut all, &DropNamespace(FIRST)), apply(&mut all, &DropNamespace(FIRST))], [Ok(true), Ok(false)]);
    assert_eq!(apply(&mut all, &clear), Err(ChangeError::NoSuchNamespace));
    assert_eq!(apply(&mut all, &CreateNamespace(named("a"))), Ok(true));
    assert_ne!(all.all()[0].id, FIRST, "numbers are never used again");
    assert!(all.list().was_dropped(FIRST) && !all.list().was_dropped(NamespaceId::DEFAULT));
}

#[test]
fn names_settings_and_numbers_have_limits() {
    let mut all = Namespaces::default();
    for bad in [
        named(""),
        named(&"n".repeat(NAMESPACE_NAME_BYTES_MAX + 1)),
        named("a\nb"),
        every(0, 1),
        every(NAMESPACE_PERIOD_SECONDS_MAX + 1, 1),
        every(60, NAMESPACE_PERIODS_MAX as u32),
        every(60, u32::MAX),
        Namespace { bounds: Bounds { minimum: 1, maximum: 0 }, ..named("a") },
    ] {
        assert!(matches!(all.create(&bad), Err(ChangeError::BadSetting(_))), "{bad:?}");
    }
    let why = all.create(&every(3_600, 8_760)).expect_err("too many").to_string();
    assert!(why.contains("4096 periods") && why.contains("keep at most 4095") && !why.contains("1024"), "{why}");
    for number in 0..NAMESPACES_MAX {
        assert_eq!(all.create(&named(&number.to_string())), Ok(true));
    }
    let why = all.create(&named("one more")).expect_err("too many").to_string();
    assert!(why.contains("1024 namespaces") && !why.contains("periods"), "{why}");
}

/// A retry of an increment from before the upgrade is explained by them.
#[test]
fn it_stays_known_whether_a_namespace_was_created_with_bounds() {
    for (bounds, maximum) in [(Bounds::NONE, 9), ((..=5).into(), i64::MAX)] {
        let mut all = with(Namespace { bounds, ..every(60, 1) });
        assert_eq!(all.was_created_with_bounds(FIRST), bounds != Bounds::NONE);
        assert_eq!(apply(&mut all, &set_maximum(maximum, 1)), Ok(true));
        assert_eq!(all.was_created_with_bounds(FIRST), bounds != Bounds::NONE);
    }
}

#[test]
fn a_change_keeps_the_other_settings_and_has_the_same_limits() {
    let mut all = with(Namespace { bounds: (0..=5).into(), ..every(60, 1) });
    assert_eq!([apply(&mut all, &set_maximum(9, 1)), apply(&mut all, &set_kept(4_095, 2))], [Ok(true), Ok(true)]);
    let periods = every(60, 4_095).periods;
    let expected = NamespaceSettings {
        id: FIRST,
        periods,
        bounds: (0..=9).into(),
        first_kept: Some(1),
        closing: Closing::default(),
        metering: Default::default(),
        is_one_shard: false,
    };
    for bad in [set_maximum(-1, 3), set_kept(4_096, 4)] {
        assert!(matches!(apply(&mut all, &bad), Err(ChangeError::BadSetting(_))));
    }
    assert_eq!(all.list().settings_of(FIRST), Some(expected));
    assert!(matches!(apply(&mut with(named("a")), &set_kept(1, 1)), Err(ChangeError::BadSetting(_))));
}

#[test]
fn a_late_retry_does_not_undo_a_later_change() {
    let mut all = with(named("a"));
    for change in [set_maximum(5, 1), set_maximum(9, 2), set_maximum(5, 1)] {
        apply(&mut all, &change).expect("allowed");
    }
    assert_eq!(all.all()[0].bounds.maximum, 9);
}

#[test]
fn a_name_is_free_only_when_all_shards_have_dropped_its_namespace() {
    let mut all = with(named("a"));
    assert_eq!(apply(&mut all, &DropNamespace(FIRST)), Ok(true));
    assert!(all.list().was_dropped(FIRST));
    assert_eq!(apply(&mut all, &SettleNamespaces(Revision(1))), Ok(false), "that was before the drop");
    for refused in [CreateNamespace(named("a")), set_maximum(1, 1)] {
        assert_eq!(apply(&mut all, &refused), Err(ChangeError::NamespaceDropping("a".into())));
    }
    let text = ChangeError::NamespaceDropping("a".into()).to_string();
    assert!(text.ends_with("try again"), "clients and the Redis protocol recognize this refusal by its ending");
    assert_eq!(all.unsettled(), Some(Revision(2)));
    assert_eq!(apply(&mut all, &SettleNamespaces(Revision(2))), Ok(true));
    assert_eq!((all.all(), all.unsettled()), (&[][..], None));
    assert_eq!(apply(&mut all, &CreateNamespace(named("a"))), Ok(true));
}

#[test]
fn a_plain_drop_spares_a_namespace_with_settings() {
    let refused = Err(ChangeError::NamespaceNotPlain("a".into()));
    assert_eq!(apply(&mut with(every(60, 1)), &DropPlainNamespace(FIRST)), refused);
    let mut all = with(named("a"));
    apply(&mut all, &set_maximum(5, 1)).expect("allowed");
    assert_eq!(apply(&mut all, &DropPlainNamespace(FIRST)), refused);
    apply(&mut all, &set_maximum(i64::MAX, 2)).expect("allowed");
    assert_eq!(apply(&mut all, &DropPlainNamespace(FIRST)), Ok(true));
}

#[test]
fn wrong_changes_are_noticed() {
    assert_caught("settings-of-namespaces-change", a_repeated_request_changes_nothing);
    assert_caught("late-changes-of-settings-applied", a_late_retry_does_not_undo_a_later_change);
    assert_caught("names-free-before-shards-know", a_name_is_free_only_when_all_shards_have_dropped_its_namespace);
}

#[test]
fn a_calendar_counts_its_periods_and_not_its_slots() {
    let (mut all, months) =
        (Namespaces::default(), CreateCalendar::new("a", CalendarUnit::Month, "UTC").with_retention());
    all.allow_changes();
    assert_eq!([all.create_calendar(&months), all.create_calendar(&months)], [Ok(true), Ok(false)]);
    let slots = all.all()[0].clone();
    assert!(apply(&mut all, &CreateNamespace(slots)).is_err());
    assert_eq!(apply(&mut all, &set_kept(NAMESPACE_PERIODS_MAX as u32 - 2, 1)), Ok(true));
    assert_eq!(apply(&mut all, &CreateNamespace(named("b"))), Ok(true));
    assert!(apply(&mut all, &set_kept(NAMESPACE_PERIODS_MAX as u32 - 1, 2)).is_err());
    assert!(all.create_calendar(&months).is_err(), "the retention has changed");
    let mut ensure = months;
    ensure.accepts_changes = true;
    assert_eq!(all.create_calendar(&ensure), Ok(false));
    ensure.unit = CalendarUnit::Day;
    assert!(all.create_calendar(&ensure).is_err());
    assert_eq!(apply(&mut all, &DropNamespace(FIRST)), Ok(true));
    assert_eq!(apply(&mut all, &SettleNamespaces(Revision(9))), Ok(true));
    assert!(all.calendars().is_empty());
}

#[test]
fn the_largest_calendars_fit_their_limit() {
    let offsets = UtcOffsets::new((0..TIME_ZONE_CHANGES_MAX as u32).map(|time| (time, 4))).unwrap();
    let calendar = Calendar::new(CalendarUnit::Month, 1, &"A".repeat(TIME_ZONE_NAME_BYTES_MAX), offsets);
    let mut all = with(named("a"));
    for number in 0..=CALENDARS_MAX {
        let created = all.create_calendar(&CreateCalendar::restoring(&number.to_string(), Bounds::NONE, &calendar));
        assert_eq!(created.is_ok(), number < CALENDARS_MAX);
    }
    assert!(Payload::encode(all.calendars()).len() <= CALENDARS_MAX * CALENDAR_BYTES_MAX);
    assert_eq!(apply(&mut all, &set_maximum(1, 1)), Ok(true));
}

#[test]
fn the_capacity_is_the_number_of_namespaces_at_the_first_refusal() {
    for (kept, capacity) in [(1, NAMESPACES_MAX), (4_000, 96)] {
        let mut all = Namespaces::default();
        all.create(&every(3_600, kept)).expect("the first one");
        assert_eq!(all.capacity(), capacity);
        while all.create(&named(&all.all().len().to_string())).is_ok() {}
        assert_eq!((all.all().len(), all.capacity()), (capacity, capacity));
    }
}
