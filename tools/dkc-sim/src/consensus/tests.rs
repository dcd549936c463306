//! Short runs of the Raft core's simulator, with fixed seeds.

use crate::consensus::*;

/// Rare bugs, each with a seed that finds it: one less than the runs that `dkc-sim core --mutants` prints. A stale seed
/// only makes the test slower.
const SEEDS: &[(&str, u64)] = &[
    ("checkpoints-drop-a-good-log", 838),
    ("checkpoints-keep-a-conflicting-log", 1_609),
    ("leads-with-a-stalled-log", 739),
    ("lost-appends-not-noticed", 140),
    ("old-leaders-not-answered", 194),
    ("read-numbers-begin-at-one", 647),
    ("replica-ids-reused", 1_651),
    ("transfers-never-end", 152),
    ("voters-changed-in-one-step", 616),
    ("votes-not-awaited", 128),
];

#[test]
fn every_bug_of_the_core_is_noticed() {
    let survives = |mutant: &&Mutant| {
        let stored = SEEDS.iter().filter(|(name, _)| *name == mutant.name).map(|(_, seed)| (*seed, 1));
        stored.chain([(0, 20_000)]).all(|(first, runs)| search(mutant, first, runs).found.is_none())
    };
    let survivors: Vec<_> = mutant::CORE.iter().filter(survives).collect();
    assert!(survivors.is_empty(), "20,000 seeds did not notice {survivors:?}");
}

#[test]
fn invariants_hold_for_every_short_sequence_of_events() {
    let runs = run_every(4).unwrap_or_else(|violation| panic!("{violation}"));
    assert!(runs > 300, "{runs}");
}

/// Late votes can make a leader of an earlier term than the one in which the last entry was committed. Leader
/// completeness does not apply to that entry.
#[test]
fn a_late_leader_of_an_earlier_term_violates_no_invariant() {
    let bytes = include_bytes!("late_leader.bytes").to_vec();
    run_bytes(bytes, None).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn smoke_seeds_pass_and_are_deterministic() {
    for seed in 0..60 {
        let first = run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        let second = run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        assert_eq!(first, second, "seed {seed} is not deterministic");
    }
}
