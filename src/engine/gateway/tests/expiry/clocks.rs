//! Deadlines and wrong clocks.

use super::*;
use dkc_types::error::NO_CLUSTER_TIME;

const FIVE_YEARS: u64 = 5 * 365 * 86_400 * SECOND;

pub(super) fn clock_ahead(micros: u64) -> WallClock {
    WallClock::showing(Micros(0), BOOT + micros)
}

/// The clock of a single server is five years ahead for a while.
fn the_clock_jumps_ahead_and_back() {
    let mut rig = Rig::new(1, 1);
    // It expires a moment after the jump, so it is not held back.
    rig.set("quota", 100, (FIVE_YEARS + SECOND) / MILLI);
    rig.cluster.wall_clock = Some(clock_ahead(FIVE_YEARS));
    rig.pass(2 * SECOND);
    assert_eq!(rig.increment("other"), Ok(1));
    rig.cluster.wall_clock = Some(clock_ahead(0));
    rig.pass(MILLI);
    assert_eq!(rig.get("quota"), Ok(Some(100)), "no request has covered it");
    rig.set("window", 1, 50);
    rig.pass(50 * MILLI);
    assert_eq!(rig.get("window"), Ok(None));
}

#[test]
fn a_jump_of_the_clock_neither_starts_a_sweep_nor_postpones_later_deadlines() {
    the_clock_jumps_ahead_and_back();
    assert_caught("sweeps-right-after-a-jump", the_clock_jumps_ahead_and_back);
    assert_caught("entry-time-never-goes-back", the_clock_jumps_ahead_and_back);
}

#[test]
fn the_sweep_goes_on_when_the_new_time_has_held() {
    let mut rig = Rig::new(1, 1);
    rig.cluster.hosts[0].store.set_clock_steady_micros(3 * SECOND);
    rig.set("quota", 100, (FIVE_YEARS + SECOND) / MILLI);
    rig.cluster.wall_clock = Some(clock_ahead(FIVE_YEARS));
    rig.pass(2 * SECOND);
    assert_eq!(rig.stored_keys(), 1);
    rig.pass(2 * SECOND);
    assert_eq!(rig.stored_keys(), 0);
}

impl Rig {
    /// One node becomes unreachable, and the clocks of the other two step apart. So neither knows the time. The client goes to
    /// the leader. Returns the unreachable node.
    pub(super) fn lose_the_time(&mut self) -> usize {
        let leader = self.leader();
        let (follower, unreachable) = ((leader + 1) % 3, (leader + 2) % 3);
        self.node = leader;
        self.cluster.hosts[unreachable].is_cut_off = true;
        // At the same moment. Otherwise the first node would get the right time from the second.
        for (node, clock) in [(leader, clock_ahead(FIVE_YEARS)), (follower, clock_ahead(SECOND / 2))] {
            self.cluster.hosts[node].own_clock = Some(clock);
            self.cluster.hosts[node].store.set_wall_clock(clock);
        }
        unreachable
    }
}

fn the_leader_has_only_a_wrong_clock() {
    let mut rig = Rig::new(3, 1);
    rig.set("quota", 100, HOUR_MILLIS);
    let unreachable = rig.lose_the_time();
    rig.pass(SECOND);
    assert_eq!(rig.cluster.hosts[rig.node].store.clock(), None);
    assert_eq!((rig.increment("quota"), rig.get("quota")), (Err(ErrorCode::Unavailable), Err(ErrorCode::Unavailable)));
    assert_eq!(rig.apply("new", &always(CountEffect::Set(1), DeadlineEffect::In(1))), Err(ErrorCode::Unavailable));
    assert_eq!(rig.get_local("quota"), Some(100));
    rig.cluster.hosts[unreachable].is_cut_off = false;
    rig.pass(SECOND);
    assert_eq!(rig.increment("quota"), Ok(101));
}

#[test]
fn without_the_clusters_time_a_key_with_a_deadline_has_only_local_reads() {
    the_leader_has_only_a_wrong_clock();
    assert_caught("keys-expire-by-the-own-clock", the_leader_has_only_a_wrong_clock);
    assert_caught("deadlines-served-without-a-time", the_leader_has_only_a_wrong_clock);
}

#[test]
fn without_the_clusters_time_other_keys_are_served_and_errors_name_the_clock() {
    let mut rig = Rig::new(3, 1);
    rig.set("quota", 100, HOUR_MILLIS);
    let unreachable = rig.lose_the_time();
    let set = always(CountEffect::Set(5), DeadlineEffect::Clear);
    for node in (0..3).filter(|node| *node != unreachable) {
        rig.node = node;
        let refused = [
            rig.send(|encoder, out, id| encoder.increment(out, id, &packed("quota"), &[1], true, None)),
            rig.send(|encoder, out, id| encoder.operate(out, id, &one("quota", &set), OperateOptions::default())),
            rig.send(|encoder, out, id| encoder.get(out, id, &packed("quota"), ReadConsistency::Linearizable)),
            rig.send(|encoder, out, id| encoder.top_k(out, id, 1, ReadConsistency::Linearizable)),
        ];
        assert_eq!(rig.apply("plain", &set).map(|outcome| outcome.after(&set)), Ok(Some(5.into())));
        assert_eq!((rig.increment("plain"), rig.get("plain"), rig.get("missing")), (Ok(6), Ok(Some(6)), Ok(None)));
        for id in refused {
            assert_eq!(
                rig.reply(id),
                Reply::Error { code: ErrorCode::Unavailable, text: NO_CLUSTER_TIME.into() },
                "{id}"
            );
        }
    }
    let expired = Case { until: Some(UnixMillis(1)), ..set[0] };
    assert_eq!(rig.apply("plain", &[expired]), Err(ErrorCode::Unavailable));
}

fn the_time_is_lost_before_a_deadline_is_applied() {
    let mut rig = Rig::new(3, 1);
    rig.node = rig.leader();
    rig.cluster.hosts.iter_mut().for_each(|node| node.is_log_stalled = true);
    let set = one("quota", &always(CountEffect::Set(1), DeadlineEffect::In(1)));
    rig.send(|encoder, out, id| encoder.operate(out, id, &set, OperateOptions::default()));
    rig.lose_the_time();
    let [quota, plain] = ["quota", "plain"]
        .map(|key| rig.send(|encoder, out, id| encoder.increment(out, id, &packed(key), &[1], true, None)));
    rig.pass(100 * MILLI);
    rig.cluster.hosts.iter_mut().for_each(|node| node.is_log_stalled = false);
    assert_eq!([quota, plain].map(|id| incremented(rig.reply(id)).err()), [Some(ErrorCode::Unavailable), None]);
}

#[test]
fn an_entry_without_a_time_waits_for_entries_that_may_set_deadlines() {
    the_time_is_lost_before_a_deadline_is_applied();
    assert_caught("unapplied-deadlines-overlooked", the_time_is_lost_before_a_deadline_is_applied);
}
