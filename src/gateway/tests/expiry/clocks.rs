//! Deadlines and wrong clocks.

use super::*;

const FIVE_YEARS: u64 = 5 * 365 * 86_400 * SECOND;

fn clock_ahead(micros: u64) -> WallClock {
    WallClock::showing(Micros(0), BOOT + micros)
}

/// The clock of a single server is five years ahead for a while.
fn the_clock_jumps_ahead_and_back() {
    let mut rig = Rig::new(1, 1);
    rig.set("quota", 100, HOUR_MILLIS);
    rig.cluster.wall_clock = clock_ahead(FIVE_YEARS);
    rig.pass(2 * SECOND);
    assert_eq!(rig.increment("other"), Ok(1));
    rig.cluster.wall_clock = clock_ahead(0);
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
    rig.cluster.nodes[0].core.store.set_clock_hold(3 * SECOND);
    rig.set("quota", 100, HOUR_MILLIS);
    rig.cluster.wall_clock = clock_ahead(FIVE_YEARS);
    rig.pass(2 * SECOND);
    assert_eq!(rig.stored_keys(), 1);
    rig.pass(2 * SECOND);
    assert_eq!(rig.stored_keys(), 0);
}

/// One node is unreachable, and the clocks of the other two step apart. So neither knows the time.
fn the_leader_has_only_a_wrong_clock() {
    let mut rig = Rig::new(3, 1);
    rig.set("quota", 100, HOUR_MILLIS);
    let leader = rig.leader();
    let (follower, unreachable) = ((leader + 1) % 3, (leader + 2) % 3);
    rig.node = leader;
    rig.cluster.nodes[unreachable].is_cut_off = true;
    // At the same moment. Otherwise the first node would get the right time from the second.
    for (node, clock) in [(leader, clock_ahead(FIVE_YEARS)), (follower, clock_ahead(SECOND / 2))] {
        rig.cluster.nodes[node].own_clock = Some(clock);
        rig.cluster.nodes[node].core.store.set_wall_clock(clock);
    }
    rig.pass(SECOND);
    assert_eq!(rig.cluster.nodes[leader].core.store.clock(), None);
    assert_eq!((rig.increment("quota"), rig.get("quota")), (Err(ErrorCode::Unavailable), Err(ErrorCode::Unavailable)));
    assert_eq!(rig.apply("new", &always(CountEffect::Set(1), DeadlineEffect::In(1))), Err(ErrorCode::Unavailable));
    assert_eq!(rig.get_local("quota"), Some(100));
    rig.cluster.nodes[unreachable].is_cut_off = false;
    rig.pass(SECOND);
    assert_eq!(rig.increment("quota"), Ok(101));
}

#[test]
fn without_the_clusters_time_a_shard_with_deadlines_serves_only_local_reads() {
    the_leader_has_only_a_wrong_clock();
    assert_caught("keys-expire-by-the-own-clock", the_leader_has_only_a_wrong_clock);
    assert_caught("deadlines-served-without-a-time", the_leader_has_only_a_wrong_clock);
}
