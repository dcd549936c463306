//! Short runs of the simulator: fixed seeds hold and are deterministic, every broken guarantee is noticed, and every
//! injected bug is found. `cargo xtask check` also runs the ignored tests, and `dkc-sim` runs for longer.

use std::sync::atomic::{AtomicUsize, Ordering};

use dkc_sim::{Report, Sabotage, metered_seed, one_shard_seed, run, run_sabotaged, search};
use dkc_testkit::mutant::{self, Search};

#[test]
fn smoke_seeds_pass_and_are_deterministic() {
    run_seeds(0..12);
}

#[test]
#[ignore = "takes a minute; `cargo xtask check simulator` runs it"]
fn more_smoke_seeds_pass_and_are_deterministic() {
    run_seeds((12..50).chain((4..24).map(metered_seed)));
}

#[test]
fn metered_worlds_pass_are_deterministic_and_reach_their_rare_events() {
    let mut all = Report::default();
    for seed in (0..4).map(metered_seed) {
        all.add(&run(seed).unwrap_or_else(|violation| panic!("{violation}")));
    }
    let rare =
        [all.limit_refusals, all.billing_forbidden, all.splits, all.started_from_checkpoint, all.metered_ids_restored];
    let of_rules = [all.omissions, all.late_events, all.prepaid_worlds, all.finalized];
    let faults = [all.torn_tails, all.clock_jumps, all.memory_full];
    assert!(![&rare[..], &of_rules, &faults].concat().contains(&0), "{all:?}");
    assert_eq!(run(metered_seed(1)), run(metered_seed(1)));
}

#[test]
fn worlds_with_one_shard_namespaces_pass() {
    for seed in (0..dkc_testkit::size(6, 300)).map(one_shard_seed) {
        run(seed).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// In these slow worlds, leadership transfers and moves meet fsyncs of 300 ms and stalls of all disks.
#[test]
fn transfers_on_slow_disks_depose_no_leader_and_fail_no_request() {
    run_seeds([1_598, 1_798, 1_870, 3_166, 8_462, 14_166, 16_702, 19_006]);
}

/// The voter has a fast disk, so it does not wait for the stall to end. Every request succeeds.
#[test]
fn a_transfer_that_meets_a_stall_of_all_disks_may_take_a_second_election() {
    run_seeds([1_815_337_638]);
}

/// The machine's monotonic clock stops too, so it cannot measure the pause.
#[test]
fn the_age_of_a_local_read_may_omit_a_pause_of_its_machine() {
    run_seeds([2_390_793_525]);
}

#[test]
fn a_shard_may_split_after_a_move_has_removed_its_quarantined_replica() {
    run_seeds([18_117]);
}

/// Applying has paused, and the replay after a crash is the first to apply an entry.
#[test]
fn a_restart_may_apply_entries_that_no_replica_has_applied() {
    run_seeds([586]);
}

/// A release is the first call in a namespace, and the first increments have no time.
#[test]
fn a_release_without_a_table_begins_no_window() {
    run_seeds([2_902_241]);
}

/// Applying has paused, and a salvage reports the time of an entry that is committed.
#[test]
fn salvage_may_apply_entries_that_no_replica_has_applied() {
    run_seeds([183_299_930]);
}

/// Only the forged leader and one follower send checksums.
#[test]
fn the_search_for_a_forgery_outlasts_a_replica_that_waits_for_a_snapshot() {
    run_seeds([183_314_357]);
}

/// Damage destroys the records that remove a replica and add its replacement. The first one's log lacks its beginning.
#[test]
fn salvage_skips_no_intact_entry_of_a_replica_that_was_added_again() {
    run_seeds([1_785_825_234]);
}

/// With fixed keys, the sick node's shard would get too few of them for a message that stalls.
#[test]
fn a_node_that_loses_large_packets_is_found_whichever_shard_it_leads() {
    run_seeds([1_785_821_366]);
}

#[test]
fn a_one_shard_table_keeps_the_sums_of_its_trends_in_the_upper_child() {
    run_seeds([472_259_053]);
}

/// In the first two, a write arrives before the server has read its clock again. In the third, a backup has a period
/// that only the wrong clock has reached.
#[test]
fn a_single_metered_server_follows_its_wrong_clock() {
    run_seeds([1_000_118_064_768, 1_000_118_064_900, 1_000_118_064_892]);
}

fn run_seeds(seeds: impl IntoIterator<Item = u64>) {
    for seed in seeds {
        let report = || run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        let first = report();
        if seed % 3 == 0 {
            assert_eq!(first, report(), "seed {seed} is not deterministic");
        }
    }
}

#[test]
fn every_broken_guarantee_is_noticed() {
    for sabotage in Sabotage::ALL {
        let noticed = (0..200).find(|&seed| run_sabotaged(seed, sabotage).is_err());
        assert!(noticed.is_some(), "200 seeds did not notice {sabotage:?}");
    }
}

/// Other tests find these bugs, too. Here they show that the checks of windows, levels and old disks work.
#[test]
fn bugs_of_windows_upgrades_and_old_disks_are_caught() {
    for name in [
        "falls-not-noted-in-slices",
        "slices-forget-what-they-missed",
        "floors-without-dropped-members",
        "level-shown-is-enough",
        "positions-compared-as-they-are",
        "positions-told-too-early",
        "starts-remembered-at-once",
        "copies-vote-at-once",
        "waiting-copies-remembered",
    ] {
        let mutant = mutant::all().find(|mutant| mutant.name == name).expect("the bug is listed");
        let Search { found, runs, .. } = search(mutant, 0, 6_000);
        println!("{name}: {runs} runs");
        assert!(found.is_some(), "{runs} runs did not notice {mutant:?}");
    }
}

/// The variable `DKC_MUTANT` selects a single bug, also one that other tests have to find.
#[test]
#[ignore = "takes minutes if the stored seeds are stale; `cargo xtask check simulator` runs it"]
fn every_mutant_is_caught() {
    let only = std::env::var("DKC_MUTANT").ok();
    let mutants: Vec<_> = match only {
        Some(only) => mutant::all().filter(|mutant| mutant.name == only).take(1).collect(),
        None => mutant::simulated().collect(),
    };
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
            let Search { found, runs, steps, .. } = search(mutant, 0, 6_000);
            println!("{}: {runs} runs, {steps} events", mutant.name);
            assert!(found.is_some(), "{runs} runs did not notice {mutant:?}");
        }
    };
    std::thread::scope(|scope| {
        (0..2).for_each(|_| drop(scope.spawn(work)));
    });
}
