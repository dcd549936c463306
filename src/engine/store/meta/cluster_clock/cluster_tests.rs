//! Whole clusters in which both clocks of a machine stop or jump, and the faults that must not be mistaken for that.

use crate::host::ClusterHost;
use crate::store::StoreConfig;
use crate::store::meta::controller::CONTROLLER_POLL_MICROS;
use crate::store::peer::PeerMessage;
use dkc_cluster::control::ControlMessage;
use dkc_testkit::mutant::assert_caught;
use dkc_types::clock::WallClock;
use dkc_types::ids::{Micros, ShardId};

const SECOND: u64 = 1_000_000;
/// The true time when the cluster's monotonic clock shows 0.
const BOOT: u64 = 1_700_000_000 * SECOND;

fn wall_clock(seconds_ahead: i64) -> WallClock {
    WallClock::showing(Micros(0), BOOT.saturating_add_signed(seconds_ahead * SECOND as i64))
}

/// Three nodes with the real poll interval. The controller's site comes first.
fn start() -> (ClusterHost, [usize; 3]) {
    start_nodes()
}

fn start_nodes<const NODES: usize>() -> (ClusterHost, [usize; NODES]) {
    let addresses: [String; NODES] = std::array::from_fn(|node| format!("db{node}:1"));
    let tune = |config| StoreConfig { controller_poll_micros: CONTROLLER_POLL_MICROS, ..config };
    let mut cluster = ClusterHost::found(&addresses, 2, wall_clock(0), tune);
    cluster.advance(5 * SECOND);
    let controller = cluster.leader(ShardId::META).expect("a leader");
    (cluster, std::array::from_fn(|offset| (controller + offset) % NODES))
}

/// By how many seconds the time of a site is ahead of the true time.
fn error(cluster: &ClusterHost, site: usize) -> Option<i64> {
    let host = &cluster.hosts[site];
    let micros = host.store.clock()?.micros_ahead_of(wall_clock(0)) + host.clock_shift_micros;
    Some((micros as f64 / SECOND as f64).round() as i64)
}

/// Lets time pass, and checks after each round of turns that these sites have the true time.
#[track_caller]
fn assert_stay_correct(cluster: &mut ClusterHost, sites: &[usize], micros: u64) {
    let until = cluster.now.plus(micros);
    while cluster.now < until {
        if !cluster.round() {
            cluster.now = cluster.now.plus(cluster.step_micros);
        }
        for &site in sites {
            assert_eq!(error(cluster, site), Some(0), "site {site}");
        }
    }
}

/// Pauses a machine and both its clocks.
fn pause(cluster: &mut ClusterHost, site: usize, seconds: u64) {
    cluster.down.insert(site);
    cluster.advance(seconds * SECOND);
    cluster.hosts[site].clock_shift_micros -= (seconds * SECOND) as i64;
    cluster.down.remove(&site);
}

fn has_warning(cluster: &ClusterHost, site: usize, text: &str) -> bool {
    cluster.hosts[site].store.warnings().into_iter().any(|warning| warning.text.contains(text))
}

#[test]
fn a_paused_controller_that_is_elected_again_moves_no_other_clock() {
    let check = || {
        let (mut cluster, [paused, others @ ..]) = start();
        pause(&mut cluster, paused, 20);

        // It leads again before any other node has told it the time.
        cluster.lose(move |sent| {
            sent.to == paused && matches!(sent.message, PeerMessage::Control(ControlMessage::ClockReply(..)))
        });
        cluster.run_until(|cluster| !cluster.hosts[paused].store.is_controller());
        cluster.run_until(|cluster| cluster.hosts[paused].store.is_controller());
        assert_stay_correct(&mut cluster, &others, 3 * SECOND);
        assert_eq!(error(&cluster, paused), Some(-20));

        cluster.heal();
        assert_stay_correct(&mut cluster, &others, 3 * SECOND);
        assert_eq!((cluster.leader(ShardId::META), error(&cluster, paused)), (Some(paused), Some(0)));
        assert!(has_warning(&cluster, paused, "behind the cluster's"));
        assert!(
            cluster.stores().all(|(_, store)| store.hidden_until().is_none()),
            "the cluster's clock has not jumped"
        );
    };
    check();
    assert_caught("new-controller-trusts-its-time", check);
    assert_caught("a-paused-controller-sees-a-jump", check);
}

#[test]
fn a_jump_of_the_controllers_clocks_moves_no_other_clock() {
    for seconds in [3, 3_600] {
        let (mut cluster, [controller, others @ ..]) = start();
        cluster.hosts[controller].clock_shift_micros = seconds * SECOND as i64;
        assert_stay_correct(&mut cluster, &others, 6 * SECOND);
        assert_eq!(error(&cluster, controller), Some(0));
    }
}

#[test]
fn with_two_of_five_nodes_down_the_other_two_outvote_a_clock_that_has_jumped() {
    for is_controller in [true, false] {
        let (mut cluster, [controller, second, third, down @ ..]) = start_nodes::<5>();
        cluster.down.extend(down);
        cluster.advance(7 * SECOND);
        let [jumped, correct] = if is_controller { [controller, second] } else { [second, controller] };
        cluster.hosts[jumped].clock_shift_micros = 3_600 * SECOND as i64;
        assert_stay_correct(&mut cluster, &[correct, third], 8 * SECOND);
        assert!(error(&cluster, jumped) == Some(0) || (is_controller && has_warning(&cluster, jumped, "disagree")));
    }
}

#[test]
fn a_lost_vote_does_not_let_a_jump_spread_while_two_of_five_nodes_are_down() {
    let check = || {
        let (mut cluster, [controller, second, third, down @ ..]) = start_nodes::<5>();
        cluster.down.extend(down);
        cluster.advance(7 * SECOND);
        cluster.lose(move |sent| {
            sent.from == third && matches!(sent.message, PeerMessage::Control(ControlMessage::ClockReply(..)))
        });
        cluster.hosts[controller].clock_shift_micros = 3_600 * SECOND as i64;
        assert_stay_correct(&mut cluster, &[second, third], 8 * SECOND);

        cluster.heal();
        cluster.down.clear();
        assert_stay_correct(&mut cluster, &[second, third], 6 * SECOND);
        assert_eq!(error(&cluster, controller), Some(0));
    };
    check();
    assert_caught("tie-won-before-most-have-voted", check);
}

#[test]
fn another_paused_node_is_corrected_even_while_a_node_is_down() {
    for is_down in [false, true] {
        let (mut cluster, [controller, paused, third]) = start();
        pause(&mut cluster, paused, 5);
        cluster.down.extend(is_down.then_some(third));
        assert_stay_correct(&mut cluster, &[controller], if is_down { 4 * SECOND } else { 2 * SECOND });
        assert_eq!(error(&cluster, paused), Some(0));
    }
}

#[test]
fn a_paused_controller_sets_no_clock_back_while_a_node_is_down() {
    let check = || {
        let (mut cluster, [paused, other, down]) = start();
        cluster.down.insert(down);
        pause(&mut cluster, paused, 20);
        assert_stay_correct(&mut cluster, &[other], 15 * SECOND);
        assert!(has_warning(&cluster, paused, "disagree"));

        cluster.down.clear();
        assert_stay_correct(&mut cluster, &[other, down], 4 * SECOND);
        assert_eq!((error(&cluster, paused), has_warning(&cluster, paused, "disagree")), (Some(0), false));
    };
    check();
    assert_caught("pause-within-a-term-not-noticed", check);
    assert_caught("holdover-sets-clocks-back", check);
}

#[test]
fn in_holdover_a_node_gets_the_time_after_a_step_and_after_a_restart() {
    let check = || {
        for seconds_ahead in [-3_600, 3_600] {
            let (mut cluster, [down, running @ ..]) = start();
            cluster.hosts[running[0]].own_clock = Some(wall_clock(seconds_ahead));
            cluster.down.insert(down);
            cluster.advance(SECOND);
            assert_stay_correct(&mut cluster, &running, 12 * SECOND);

            // First the node that can ask only the controller, and then the controller itself.
            let controller = cluster.leader(ShardId::META).expect("a leader");
            for site in [3 - down - controller, controller] {
                let own_clock = cluster.hosts[site].own_clock;
                cluster.restart(site);
                cluster.hosts[site].own_clock = own_clock;
                cluster.advance(SECOND / 4);
                assert_stay_correct(&mut cluster, &running, 5 * SECOND);
            }
        }
    };
    check();
    assert_caught("holdover-time-withheld", check);
}

#[test]
fn a_node_that_starts_does_not_take_the_time_of_a_paused_node() {
    let check = || {
        let (mut cluster, [controller, paused, starting]) = start();
        pause(&mut cluster, paused, 5);
        cluster.hosts[controller].is_cut_off = true;
        cluster.restart(starting);
        cluster.step();
        assert_eq!([paused, starting].map(|site| error(&cluster, site)), [Some(-5), None]);
        cluster.heal();
        cluster.run_until(|cluster| error(cluster, starting).is_some());
        assert_eq!(error(&cluster, starting), Some(0));
    };
    check();
    assert_caught("first-reply-sets-the-time", check);
}

#[test]
fn a_node_that_starts_gets_the_time_from_any_node_but_one_whose_clocks_have_jumped() {
    let check = || {
        for (seconds, taken) in [(0, Some(0)), (3_600, None)] {
            let (mut cluster, [controller, jumped, starting]) = start();
            cluster.lose(move |sent| {
                sent.from == controller && matches!(sent.message, PeerMessage::Control(ControlMessage::ClockReply(..)))
            });
            cluster.hosts[jumped].clock_shift_micros = seconds * SECOND as i64;
            cluster.advance(SECOND / 2);
            cluster.restart(starting);
            cluster.advance(SECOND / 2);
            assert_eq!(cluster.leader(ShardId::META), Some(controller));
            assert_eq!([jumped, starting].map(|site| error(&cluster, site)), [Some(seconds), taken]);
            cluster.heal();
            cluster.run_until(|cluster| [jumped, starting].map(|site| error(cluster, site)) == [Some(0); 2]);
        }
    };
    check();
    assert_caught("time-shared-after-a-gap", check);
}

#[test]
fn a_majority_of_wall_clocks_is_followed_with_or_without_the_controller() {
    for (seconds_ahead, first) in [(3_600, 0), (3_600, 1), (-3_600, 0), (-3_600, 1)] {
        let (mut cluster, sites) = start();
        for &site in &sites[first..first + 2] {
            cluster.hosts[site].own_clock = Some(wall_clock(seconds_ahead));
        }
        cluster.advance(5 * SECOND);
        assert_eq!(sites.map(|site| error(&cluster, site)), [Some(seconds_ahead); 3]);
    }
}
