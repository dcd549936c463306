//! One store and its clocks. The simulator checks whole clusters (`tools/dkc-sim/src/world/clocks.rs`).

use std::sync::Arc;

use crate::host::{MemoryDir, StoreHost, store_config};
use crate::store::StoreConfig;
use crate::store::input::Input;
use crate::store::meta::cluster_clock::*;
use crate::store::meta::cluster_view::MetaLeader;
use crate::store::peer::PeerMessage;
use crate::store::tests::fixtures::{NOW, clock_of, view_of};
use dkc_cluster::FoundingMap;
use dkc_counters::Pool;
use dkc_types::ids::{FormatLevel, StoreId, Term, UnixSeconds};
use dkc_types::namespace::Periods;

const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3_600 * SECOND;
/// The true time when the monotonic clock shows 0.
const BOOT: u64 = 1_700_000_000 * SECOND;
const CONTROLLER: StoreLocation = StoreLocation { node: NodeId(2), store: StoreId(0) };

/// Node 1 of a cluster of `nodes`, whose clock is `ahead_micros` ahead.
fn boot(nodes: u64, ahead_micros: u64) -> StoreHost {
    let here = StoreLocation { node: NodeId(1), store: StoreId(0) };
    let ids: Vec<_> = (1..=nodes).map(|node| (NodeId(node), 1)).collect();
    let config = store_config(Arc::new(FoundingMap::formatted(9, &ids, 1, ids.len())), here);
    let config = StoreConfig { level: FormatLevel::NEWEST, adopted_level: FormatLevel::NEWEST, ..config };
    let mut host = StoreHost::start(Pool::borrowed(), config, MemoryDir::default(), Micros(0)).expect("it is new");
    set_own(&mut host, ahead_micros);
    host
}

fn set_own(host: &mut StoreHost, ahead_micros: u64) {
    host.store.set_wall_clock(WallClock::showing(Micros(0), BOOT + ahead_micros));
    wait(host, 0);
}

fn wait(host: &mut StoreHost, micros: u64) {
    host.now = host.now.plus(micros);
    host.step(Input::Tick);
    host.turn();
}

fn hear(host: &mut StoreHost, message: ControlMessage) {
    host.step(Input::Peer(CONTROLLER, PeerMessage::Control(message)));
    host.turn();
}

/// The controller polls the store, and answers its request for the time at once. Returns the reply, which has not arrived yet.
fn reply_to_poll(host: &mut StoreHost) -> ControlMessage {
    hear(host, ControlMessage::Poll(Term(1)));
    let probe = host.said.drain(..).rev().find_map(|(_, message)| match message {
        PeerMessage::Control(ControlMessage::ClockRequest(probe)) => Some(probe),
        _ => None,
    });
    let (probe, time) = (probe.expect("it asks"), BOOT + host.now.0);
    ControlMessage::ClockReply(
        ClockReading { probe, own: time, is_synchronized: true, cluster: time, steady_micros: HOUR },
        None,
    )
}

fn warning(host: &StoreHost) -> Option<String> {
    host.store.clock.at(host.now, &host.store.cluster).warning()
}

/// How far the store's time is from the true time.
fn error_micros(host: &StoreHost) -> Option<u64> {
    host.store.clock().map(|clock| clock.unix_micros(Micros(0)).abs_diff(BOOT))
}

#[test]
fn a_node_has_no_time_until_it_is_told_and_warns_of_its_wrong_clock() {
    let mut host = boot(3, 2 * HOUR);
    assert_eq!((error_micros(&host), warning(&host)), (None, None));
    wait(&mut host, 5 * SECOND);
    assert!(warning(&host).is_some_and(|text| text.contains("peer ports") && !text.contains("NTP")));
    let reply = reply_to_poll(&mut host);
    assert!(warning(&host).is_some_and(|text| text.contains("not known") && text.contains("NTP")));
    hear(&mut host, reply);
    assert_eq!((error_micros(&host), host.store.clock_offset_micros()), (Some(0), Some(2 * HOUR as i64)));
    assert!(warning(&host).is_some_and(|text| text.contains("7200 s ahead")));
    let daily = Periods { seconds: 86_400, kept: 1 };
    assert!(host.store.retention_time(daily).is_some(), "the cluster's time has held for long");
}

#[test]
fn a_late_reply_neither_sets_nor_moves_the_clock() {
    let mut host = boot(3, 0);
    let late = reply_to_poll(&mut host);
    wait(&mut host, 15 * SECOND);
    hear(&mut host, late.clone());
    assert_eq!(error_micros(&host), None);
    let reply = reply_to_poll(&mut host);
    hear(&mut host, reply);
    hear(&mut host, late);
    assert_eq!((error_micros(&host), warning(&host)), (Some(0), None));
}

#[test]
fn a_delay_that_is_ignored_is_noticed() {
    dkc_testkit::mutant::assert_caught("delay-of-the-time-ignored", a_late_reply_neither_sets_nor_moves_the_clock);
}

#[test]
fn a_reply_from_before_a_suspension_or_start_is_ignored() {
    let mut host = boot(3, 0);
    let reply = reply_to_poll(&mut host);
    let mut restarted = boot(3, 7);
    hear(&mut restarted, reply.clone());
    set_own(&mut host, HOUR);
    hear(&mut host, reply);
    assert_eq!((error_micros(&host), error_micros(&restarted)), (None, None));
}

#[test]
fn a_single_server_deletes_no_period_after_a_clock_jump_until_the_time_is_stable() {
    let (hourly, short) = (Periods { seconds: 3_600, kept: 1 }, Periods { seconds: 10, kept: 1 });
    let mut host = boot(1, 2 * HOUR);
    for ahead_micros in [2 * HOUR, 0] {
        set_own(&mut host, ahead_micros);
        assert_eq!(error_micros(&host), Some(ahead_micros), "it has no other clock");
        let may_delete = |host: &StoreHost| [hourly, short].map(|kind| host.store.retention_time(kind).is_some());
        wait(&mut host, 19 * SECOND);
        assert_eq!(may_delete(&host), [false, false]);
        wait(&mut host, SECOND);
        assert_eq!(may_delete(&host), [false, true], "short periods from before the step have expired by any clock");
        wait(&mut host, CLOCK_STEADY_MICROS - 20 * SECOND);
        assert_eq!(may_delete(&host), [true, true]);
    }
}

#[test]
fn a_clock_without_a_time_asks_the_other_nodes_in_turn_with_backoff() {
    let cluster = view_of(5);
    let mut clock = clock_of(&cluster, 100);
    let pause = cluster.poll_micros / FIRST_BACKOFF_DIVISOR;
    let receivers = [0, pause - 1, pause, 3 * pause - 1, 3 * pause].map(|micros| {
        clock.tick(NOW.plus(micros), &cluster, false).iter().map(|(to, _)| to.node.0).collect::<Vec<_>>()
    });
    assert_eq!(receivers, [vec![2, 3], vec![], vec![4, 5], vec![], vec![2, 3]]);
}

#[test]
fn a_controller_with_a_wrong_clock_takes_the_median_and_then_polls_all_stores() {
    let cluster = view_of(3);
    let (mut clock, meta) = (clock_of(&cluster, 900), MetaLeader { term: Term(4), state: &cluster.state });
    let mut steps = Vec::new();
    for (node, request) in clock.sample(NOW, &cluster, meta, true) {
        let ControlMessage::ClockRequest(probe) = request else { panic!("{request:?}") };
        let reply = clock_of(&cluster, 100).reply(NOW, &cluster, None, cluster.here, probe).pop();
        let Some((_, ControlMessage::ClockReply(reading, _))) = reply else { panic!("{reply:?}") };
        let polls = clock.take_reply(NOW, &cluster, Some(meta), node, (reading, None));
        steps.push((polls.len(), clock.at(NOW.plus(SECOND / 2), &cluster).entry_time()));
    }
    assert_eq!(steps, [(0, None), (3, Some(UnixSeconds(100)))]);
}

/// How many hours the time of a controller with a right clock is off after each poll. A poll has the nodes that reply,
/// in order, with the hours that their clocks are off.
fn hours_off(nodes: u64, polls: &[&[(u64, i64)]]) -> Vec<Option<i64>> {
    let cluster = view_of(nodes);
    let (mut clock, meta) = (clock_of(&cluster, BOOT / SECOND), MetaLeader { term: Term(4), state: &cluster.state });
    let (right, mut now, mut hours) = (WallClock::showing(NOW, BOOT), NOW, Vec::new());
    for replies in polls {
        let probe = ClockProbe { epoch: clock.epoch, sent: now.0 };
        for &(node, off) in *replies {
            now = now.plus(1_000);
            let own = right.unix_micros(now).saturating_add_signed(off * HOUR as i64);
            let reading = ClockReading { probe, own, is_synchronized: false, cluster: 0, steady_micros: 0 };
            let from = StoreLocation { node: NodeId(node), ..CONTROLLER };
            clock.take_reply(now, &cluster, Some(meta), from, (reading, None));
            clock.sample(now, &cluster, meta, false);
        }
        hours
            .push(clock.synchronized().map(|clock| (clock.micros_ahead_of(right) as f64 / HOUR as f64).round() as i64));
        now = now.plus(cluster.poll_micros);
    }
    hours
}

#[test]
fn clocks_that_are_wrong_in_turn_are_no_majority() {
    for off in [-9, 9] {
        let before = &[(2, off), (3, 0)];
        assert_eq!(hours_off(3, &[before, before, &[(3, off)], &[(3, off)]]), [Some(0); 4]);
        let between_two_replies = &[(2, off), (3, off)];
        assert_eq!(hours_off(3, &[before, between_two_replies, &[(3, off), (2, 0)]]), [Some(0); 3]);
        assert_eq!(hours_off(3, &[&[(2, off)], &[(3, off)], &[(2, 0)]]), [None, None, Some(0)], "the first time");
    }
    assert_eq!(hours_off(5, &[&[(2, 0)], &[(3, 0)]]), [None; 2], "the controller's own clock may be wrong too");
}

#[test]
fn outvoting_the_controllers_clock_at_startup_takes_two_polls() {
    let check = || {
        let both_wrong = &[(2, 9), (3, 9)];
        assert_eq!(hours_off(3, &[both_wrong, &[(2, 0), (3, 9)]]), [None, Some(0)], "the fault has moved");
        assert_eq!(hours_off(3, &[both_wrong, both_wrong]), [None, Some(9)]);
    };
    check();
    dkc_testkit::mutant::assert_caught("one-round-is-one-moment", check);
}

#[test]
fn a_late_reply_gives_no_majority_for_the_first_time() {
    let cluster = view_of(3);
    for (delay, has_time) in [(1_000, true), (2 * SECOND, false)] {
        let (mut clock, meta) =
            (clock_of(&cluster, BOOT / SECOND), MetaLeader { term: Term(4), state: &cluster.state });
        let probe = ClockProbe { epoch: clock.epoch, sent: NOW.0 };
        let reading = ClockReading { probe, own: BOOT + delay, is_synchronized: false, cluster: 0, steady_micros: 0 };
        clock.take_reply(NOW.plus(delay), &cluster, Some(meta), CONTROLLER, (reading, None));
        assert_eq!(clock.synchronized().is_some(), has_time);
    }
}

#[test]
fn a_former_controller_withholds_its_time_from_a_store_whose_clock_ran_on() {
    let cluster = view_of(3);
    let (mut clock, meta) = (clock_of(&cluster, BOOT / SECOND), MetaLeader { term: Term(4), state: &cluster.state });
    let probe = ClockProbe { epoch: clock.epoch, sent: NOW.0 };
    let reading = ClockReading { probe, own: BOOT, is_synchronized: false, cluster: 0, steady_micros: 0 };
    clock.take_reply(NOW, &cluster, Some(meta), CONTROLLER, (reading, None));

    let asker = StoreLocation { node: NodeId(3), ..CONTROLLER };
    let shared = [(Some(meta), 0), (None, 0), (None, 20 * SECOND)].map(|(meta, sent)| {
        let reply = clock.reply(NOW, &cluster, meta, asker, ClockProbe { epoch: 7, sent }).pop();
        matches!(reply, Some((_, ControlMessage::ClockReply(reading, _))) if reading.is_synchronized)
    });
    assert_eq!(shared, [true, true, false]);

    // After a jump it polls, and steps down before any store has asked. Time alone confirms nothing.
    clock.sample(NOW.plus(HOUR), &cluster, meta, true);
    assert_eq!([HOUR, 2 * HOUR].map(|micros| shares_time(&mut clock, &cluster, micros)), [false, false]);
}

/// Whether a store that is not the controller gives its time to node 3, this long after [`NOW`].
fn shares_time(clock: &mut ClusterClock, cluster: &ClusterView, micros: u64) -> bool {
    let asker = StoreLocation { node: NodeId(3), ..CONTROLLER };
    let reply = clock.reply(NOW.plus(micros), cluster, None, asker, ClockProbe { epoch: 7, sent: 0 }).pop();
    matches!(reply, Some((_, ControlMessage::ClockReply(reading, _))) if reading.is_synchronized)
}

/// A controller with a confirmed time, which no store has asked yet.
fn new_controller(cluster: &ClusterView) -> ClusterClock {
    let (mut clock, meta) = (clock_of(cluster, BOOT / SECOND), MetaLeader { term: Term(4), state: &cluster.state });
    let probe = ClockProbe { epoch: clock.epoch, sent: NOW.0 };
    let reading = ClockReading { probe, own: BOOT, is_synchronized: false, cluster: 0, steady_micros: 0 };
    clock.take_reply(NOW, cluster, Some(meta), CONTROLLER, (reading, None));
    clock
}

#[test]
fn a_controller_that_steps_down_in_a_jump_shares_no_time_until_its_successor_confirms_it() {
    let check = || {
        let mut cluster = view_of(3);
        let mut clock = new_controller(&cluster);
        clock.note_gap(NOW.plus(HOUR));
        assert!(!shares_time(&mut clock, &cluster, HOUR));

        // The reply to a request from before the jump fits the wrong time too.
        cluster.controller = Some((Term(5), CONTROLLER));
        let shared = [NOW, NOW.plus(HOUR)].map(|sent| {
            let probe = ClockProbe { epoch: clock.epoch, sent: sent.0 };
            let reading = ClockReading { probe, own: BOOT, is_synchronized: true, cluster: BOOT, steady_micros: 0 };
            clock.take_reply(NOW.plus(HOUR), &cluster, None, CONTROLLER, (reading, None));
            shares_time(&mut clock, &cluster, HOUR)
        });
        assert_eq!(shared, [false, true]);
        assert_eq!(clock.synchronized(), Some(WallClock::showing(NOW.plus(HOUR), BOOT)));
    };
    check();
    dkc_testkit::mutant::assert_caught("time-shared-after-a-gap", check);
}

#[test]
fn a_former_controller_cannot_rule_out_a_pause_for_a_store_that_has_not_asked_before() {
    let check = || {
        let cluster = view_of(3);
        let mut clock = new_controller(&cluster);
        assert_eq!([0, 60 * SECOND].map(|micros| shares_time(&mut clock, &cluster, micros)), [false, true]);
    };
    check();
    dkc_testkit::mutant::assert_caught("unknown-askers-are-in-step", check);
}

#[test]
fn a_vote_of_a_corrected_clock_is_noticed() {
    dkc_testkit::mutant::assert_caught("corrected-clocks-still-vote", clocks_that_are_wrong_in_turn_are_no_majority);
}

#[test]
fn the_time_follows_a_majority_after_two_polls_even_beside_a_clock_that_keeps_jumping() {
    for off in [-9, 9] {
        let poll = |most, other| [(5, other), (2, most), (3, most), (4, most)];
        assert_eq!(hours_off(5, &[&poll(0, 0), &poll(off, 20), &poll(off, -30)]), [0, 0, off].map(Some));
    }
}

#[test]
fn entries_wait_for_the_time_only_briefly() {
    let cluster = view_of(3);
    let (mut clock, wait) = (clock_of(&cluster, 100), cluster.poll_micros / ENTRY_WAIT_DIVISOR);
    assert_eq!([0, wait - 1, wait].map(|micros| clock.delays_entry(NOW.plus(micros), &cluster)), [true, true, false]);
}
