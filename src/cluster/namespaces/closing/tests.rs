//! Tests of closing and reopening periods in the cluster state.

use super::*;
use ClosingChange::{Close, ForceClose, Reopen, ReopenAll};
use dkc_testkit::mutant::assert_caught;
use dkc_types::calendar::{CalendarUnit, UtcOffsets};
use dkc_types::cluster::ClusterChange;
use dkc_types::namespace::{Namespace, NamespaceList};
use dkc_wire::calls::calendars::CreateCalendar;

const ID: NamespaceId = NamespaceId(1);
const NOW: UnixSeconds = UnixSeconds(600);

/// A namespace of minutes, whose tenth has just ended.
struct Minutes(Namespaces);

impl Minutes {
    fn new() -> Minutes {
        let mut all = Minutes(Namespaces::default());
        all.0.allow_changes();
        let periods = Periods::of_numbers(60, 20);
        let create = ClusterChange::CreateNamespace(Namespace { name: "a".into(), periods, ..Namespace::default() });
        assert_eq!(all.apply(&create), Ok(true));
        all
    }

    fn apply(&mut self, change: &ClusterChange) -> Result<bool, ChangeError> {
        assert_eq!(ClusterChange::decode(&change.encode()).as_ref(), Ok(change));
        let result = self.0.apply(Revision(self.0.revision.0 + 1), change);
        assert_eq!(Namespaces::decode(&self.0.encode()).as_ref(), Ok(&self.0));
        assert_eq!(NamespaceList::decode(&self.0.list().encode()), Ok(self.0.list()));
        result
    }

    /// The request of a client that reads the closing now.
    fn request(&self, change: ClosingChange) -> ClusterChange {
        ClusterChange::ChangeClosing { id: ID, change, after: self.0.all()[0].closing.revision, now: NOW }
    }

    /// The change with which a gateway completes a closing that has just begun.
    fn completion(&self, through: UnixSeconds) -> ClusterChange {
        ClusterChange::CompleteClosing { id: ID, through, after: self.0.all()[0].closing.revision }
    }

    fn begin(&mut self, change: ClosingChange) -> Result<bool, ChangeError> {
        self.apply(&self.request(change))
    }

    /// Also completes a closing.
    fn change(&mut self, change: ClosingChange) -> Result<bool, ChangeError> {
        let has_changed = self.begin(change)?;
        change.closes_through().map_or(Ok(false), |through| self.apply(&self.completion(through)))?;
        Ok(has_changed)
    }

    fn pending(&self) -> Vec<u64> {
        let closing = self.0.list().settings_of(ID).expect("it exists").closing;
        (0..20).filter(|minute| closing.is_pending(UnixSeconds(minute * 60))).collect()
    }

    /// The closed minutes, as shards know them.
    fn closed(&self) -> Vec<u64> {
        let closing = self.0.list().settings_of(ID).expect("it exists").closing;
        (0..20).filter(|minute| closing.covers(UnixSeconds(minute * 60))).collect()
    }
}

fn within(minute: u64) -> UnixSeconds {
    UnixSeconds(minute * 60 + 59)
}

#[test]
fn a_closing_covers_all_earlier_periods_and_never_shrinks() {
    let mut all = Minutes::new();
    for (minute, closed) in [(0, 1), (3, 4), (1, 4), (9, 10)] {
        assert_eq!(all.change(Close(within(minute))), Ok(true));
        assert_eq!(all.closed(), Vec::from_iter(0..closed));
    }
}

#[test]
fn a_period_that_has_not_ended_and_a_namespace_without_periods_are_refused() {
    let mut all = Minutes::new();
    let plain = Namespace { name: "b".into(), ..Namespace::default() };
    all.apply(&ClusterChange::CreateNamespace(plain)).unwrap();
    let before = all.0.clone();
    for time in [NOW, UnixSeconds(u64::MAX)] {
        assert!(all.change(Close(time)).unwrap_err().to_string().contains("has ended"));
    }
    for change in [Close(within(0)), Reopen(within(0)), ReopenAll] {
        let request = |id| ClusterChange::ChangeClosing { id: NamespaceId(id), change, after: Revision(0), now: NOW };
        assert!(all.apply(&request(2)).unwrap_err().to_string().contains("has no periods"));
        assert_eq!(all.apply(&request(3)), Err(ChangeError::NoSuchNamespace));
    }
    assert_eq!(all.0, before);
}

#[test]
fn one_period_is_reopened_at_a_time_until_a_closing_covers_it() {
    let mut all = Minutes::new();
    all.change(Close(within(3))).unwrap();
    assert_eq!([2, 2, 4].map(|minute| all.change(Reopen(within(minute)))), [Ok(true), Ok(false), Ok(false)]);
    assert!(all.change(Reopen(within(1))).unwrap_err().to_string().contains("one period"));
    all.change(Close(within(1))).unwrap();
    assert_eq!(all.closed(), [0, 1, 3]);
    all.change(Close(within(2))).unwrap();
    assert_eq!(all.closed(), [0, 1, 2, 3]);
    assert_eq!([all.change(ReopenAll), all.change(ReopenAll)], [Ok(true), Ok(false)]);
    assert_eq!(all.closed(), [0; 0]);
}

#[test]
fn a_late_reopening_does_not_undo_a_later_closing() {
    let test = || {
        for change in [Reopen(within(1)), ReopenAll] {
            for was_applied in [false, true] {
                let mut all = Minutes::new();
                all.change(Close(within(1))).unwrap();
                let late = all.request(change);
                if was_applied {
                    assert_eq!([all.apply(&late), all.apply(&late)], [Ok(true), Ok(false)]);
                }
                all.change(Close(within(1))).unwrap();
                assert!(all.apply(&late).is_err());
                assert_eq!(all.closed(), [0, 1]);
            }
        }
    };
    test();
    assert_caught("late-reopenings-applied", test);
}

#[test]
fn a_late_closing_does_not_undo_a_reopening_or_a_clear() {
    let clear = |_: &Minutes| ClusterChange::ClearNamespace { id: ID, after: Revision(0) };
    let openings: [fn(&Minutes) -> ClusterChange; 2] = [|all| all.request(Reopen(within(0))), clear];
    for opening in openings {
        let mut all = Minutes::new();
        let late = all.request(Close(within(0)));
        assert_eq!([all.apply(&late), all.apply(&late)], [Ok(true), Ok(false)]);
        all.apply(&opening(&all)).unwrap();
        assert!(all.apply(&late).is_err());
        assert_eq!(all.closed(), [0; 0]);
    }
}

#[test]
fn each_of_two_closings_is_completed_by_itself() {
    let mut all = Minutes::new();
    all.begin(Close(within(3))).unwrap();
    all.begin(Close(within(1))).unwrap();
    assert_eq!((all.closed(), all.pending()), (vec![], vec![0, 1, 2, 3]));
    let [first, second] = [1, 3].map(|minute| all.completion(within(minute)));
    assert_eq!([all.apply(&first), all.apply(&first)], [Ok(true), Ok(false)]);
    assert_eq!((all.closed(), all.pending()), (vec![0, 1], vec![2, 3]));
    all.apply(&second).unwrap();
    assert_eq!((all.closed(), all.0.all()[0].closing.pending), (vec![0, 1, 2, 3], None));
}

#[test]
fn a_reopening_cancels_a_pending_closing_and_its_late_completion() {
    for (reopening, closed) in [(Reopen(within(3)), &[0, 1][..]), (Reopen(within(0)), &[1]), (ReopenAll, &[])] {
        let mut all = Minutes::new();
        all.change(Close(within(1))).unwrap();
        all.begin(Close(within(3))).unwrap();
        let late = all.completion(within(3));
        assert_eq!(all.change(reopening), Ok(true));
        assert_eq!((&all.closed()[..], all.pending()), (closed, vec![]));

        // Shards may have granted holds in between.
        all.begin(Close(within(3))).unwrap();
        assert!(all.apply(&late).is_err());
        assert_eq!(all.closed(), closed);
    }
}

#[test]
fn force_never_extends_to_later_periods() {
    let mut all = Minutes::new();
    let is_forced = |all: &Minutes| all.0.all()[0].closing.pending.map(|pending| pending.is_forced);
    all.begin(Close(within(3))).unwrap();
    assert!(
        all.begin(ForceClose(within(2)))
            .unwrap_err()
            .to_string()
            .contains("already closing through 1970-01-01T00:03:00Z")
    );
    all.begin(ForceClose(within(3))).unwrap();
    all.begin(Close(within(3))).unwrap();
    assert_eq!(is_forced(&all), Some(true));
    all.begin(Close(within(4))).unwrap();
    assert_eq!(is_forced(&all), Some(false));
}

#[test]
fn a_month_ends_in_its_time_zone() {
    let mut all = Minutes(Namespaces::default());
    all.0.allow_changes();
    let offsets = UtcOffsets::new([(0, -32)]);
    let mut call = CreateCalendar::new("a", CalendarUnit::Month, "West").with_retention();
    call.offsets = offsets;
    all.0.create_calendar(&call).unwrap();

    let [february, march] = [31, 59].map(|days| UnixSeconds(days * 86_400 + 8 * 3_600));
    let change = Close(UnixSeconds(march.0 - 1));
    let close_at = |now| ClusterChange::ChangeClosing { id: ID, change, after: Revision(0), now };
    assert!(all.apply(&close_at(UnixSeconds(march.0 - 1))).is_err());
    assert_eq!(all.apply(&close_at(march)), Ok(true));
    assert_eq!(all.apply(&all.completion(UnixSeconds(march.0 - 1))), Ok(true));
    let info = all.0.describe(ID).unwrap();
    assert_eq!(info.namespace.closing.through, Some(february));
    assert_eq!([march.0 - 1, march.0].map(|time| info.period_name(UnixSeconds(time))), ["1970-02", "1970-03"]);
    assert_eq!([march.0 - 1, march.0].map(|time| info.is_closed(UnixSeconds(time))), [true, false]);
}

/// Nodes of the previous format level read these bytes.
#[test]
fn a_namespace_that_was_never_closed_keeps_its_encoding_even_after_a_clear() {
    let mut all = Minutes::new();
    all.apply(&ClusterChange::ClearNamespace { id: ID, after: Revision(0) }).unwrap();
    let Namespace { id, name, periods, bounds, cleared, .. } = all.0.all()[0].clone();
    assert_eq!(all.0.all()[0].encode(), ((id, name), (periods, (bounds, cleared))).encode());
}
