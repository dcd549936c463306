//! Jumps of the clocks of a cluster, and the absences that must not be mistaken for them.

use super::*;
use dkc_types::closing::ClosingChange;
use dkc_types::ids::{Revision, UnixSeconds};

pub(super) const DAILY: Periods = Periods { seconds: 86_400, kept: 2 };
pub(super) const YESTERDAY: UnixSeconds = UnixSeconds((BOOT - DAY) / SECOND);

impl Rig {
    /// Creates and selects a daily namespace in which yesterday has the count 1, and is closed. With a hold it stays
    /// closing.
    pub(super) fn close_yesterday(&mut self, has_hold: bool) {
        self.create(Namespace { periods: Some(DAILY), ..Namespace::default() });
        self.scope.at = Some(YESTERDAY);
        assert_eq!(self.increment("bill"), Ok(1));
        if has_hold {
            self.act(EventAction::Reserve { ttl_seconds: 60 }, 0..1).expect("held");
        }
        self.scope.at = None;
        let (id, change) = (self.scope.namespace, ClosingChange::Close(YESTERDAY));
        let request = NamespacesRequest::Closing { id, change, after: Revision(0) };
        match (self.ask(|encoder, out, id| encoder.namespaces(out, id, &request)), has_hold) {
            (Reply::Namespaces(_), false) | (Reply::Error { code: ErrorCode::HoldsRemain, .. }, true) => {}
            other => panic!("{other:?}"),
        }
    }

    fn with_twenty_keys() -> Rig {
        let mut rig = Rig::new(3, 4).trust();
        rig.fill(0..20, |_| DeadlineEffect::In(24 * HOUR_MILLIS)).expect("set");
        rig
    }
}

#[test]
fn all_data_comes_back_after_all_clocks_were_ahead() {
    let check = || {
        for ahead in [4 * DAY, 400 * DAY] {
            let mut rig = Rig::with_twenty_keys();
            assert_eq!(rig.event("once", 86_400), ErrorCode::Ok);
            rig.close_yesterday(false);
            assert_eq!(rig.increment("bill"), Ok(1));
            let daily = std::mem::take(&mut rig.scope);

            rig.run_ahead(ahead);
            assert_eq!(rig.top().counts, [1]);
            assert_eq!(rig.warnings(), [WarningKind::ClockSkew; 3]);
            assert_eq!(rig.event("once", 86_400), ErrorCode::Duplicate);
            rig.restart_ahead(1..2, ahead);
            rig.restart_ahead(0..3, ahead);
            assert_eq!(rig.warnings(), [WarningKind::ClockSkew; 3]);

            rig.run_ahead(0);
            assert_eq!((rig.top().totals.keys, rig.warnings()), (21, vec![]));
            assert_eq!(rig.event("once", 86_400), ErrorCode::Duplicate);
            rig.scope = daily;
            assert_eq!(rig.increment("bill"), Ok(2));
            rig.scope.at = Some(YESTERDAY);
            assert_eq!((rig.get("bill"), rig.increment("bill")), (Ok(Some(1)), Err(ErrorCode::PeriodClosed)));
        }
    };
    check();
    assert_caught("jumps-not-passed-on", check);
}

#[test]
fn a_node_that_has_missed_the_jump_learns_of_it_with_the_time() {
    let mut rig = Rig::with_twenty_keys();
    rig.cluster.down.insert(2);
    rig.run_ahead(2 * DAY);
    rig.cluster.down.clear();
    // By its own record, it has been down for a weekend.
    rig.restart_ahead(2..3, 2 * DAY);
    assert_eq!((rig.stored_keys(), rig.warnings()), (20, vec![WarningKind::ClockSkew; 3]));
}

#[test]
fn a_jump_outlasts_a_restart_of_all_nodes_whichever_of_them_has_missed_it() {
    for missed in 0..3 {
        let mut rig = Rig::with_twenty_keys();
        let mut records = vec![(missed, rig.clock_record(missed))];
        rig.run_ahead(2 * DAY);
        records.extend((0..3).filter(|node| *node != missed).map(|node| (node, rig.clock_record(node))));
        rig.restart_with_records(records, 2 * DAY);
        assert_eq!((rig.stored_keys(), rig.warnings()), (20, vec![WarningKind::ClockSkew; 3]), "{missed}");
    }
}

#[test]
fn any_node_accepts_the_time_for_the_whole_cluster() {
    for node in 0..3 {
        let mut rig = Rig::new(3, 4);
        rig.fill(0..20, |_| DeadlineEffect::In(HOUR_MILLIS)).expect("set");
        assert_eq!(rig.event("once", 3_600), ErrorCode::Ok);
        rig.run_ahead(2 * DAY);
        assert_eq!((rig.stored_keys(), rig.stored_ids()), (21, 1));
        rig.node = node;
        assert!(matches!(rig.accept_time(), Reply::Call(_)));
        rig.pass(2 * SECOND);
        assert_eq!((rig.stored_keys(), rig.stored_ids(), rig.warnings()), (1, 0, vec![]));
    }
}

#[test]
fn a_cluster_that_was_off_or_asleep_for_a_weekend_holds_nothing_back() {
    for is_off in [true, false] {
        let mut rig = Rig::with_twenty_keys();
        if is_off {
            rig.restart_ahead(0..3, 2 * DAY);
        } else {
            rig.cluster.hosts.iter_mut().for_each(|host| host.store.note_sleep(2 * DAY));
            rig.run_ahead(2 * DAY);
        }
        rig.pass(SECOND);
        assert_eq!((rig.stored_keys(), rig.warnings(), rig.increment("new")), (0, vec![], Ok(1)));
    }
}

#[test]
fn a_cluster_that_starts_400_days_ahead_holds_its_data_back() {
    let mut rig = Rig::with_twenty_keys();
    rig.restart_ahead(0..3, 400 * DAY);
    assert_eq!((rig.stored_keys(), rig.warnings()), (20, vec![WarningKind::ClockSkew; 3]));
}
