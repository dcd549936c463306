//! A seeded test of the client port: the real connection code of several stores, on real sockets.
//!
//! A seed chooses a node with its limits (`shape`), and clients with their requests (`script`). It then chooses who
//! acts next (`world`): a client writes or reads a chunk (`caller`), a store runs a turn (`node`), a shard answers,
//! time passes, or the node stops. Time is simulated. The kernel is not, so a seed repeats these choices, but not
//! always the moments at which bytes arrive.
//!
//! The `model` checks that each request gets its own reply, and that a connection ends only for a reason that its
//! client has given. After each turn the store's counters must match its connections, and at the end nothing may be
//! left. `coverage` lists the paths that the seeds must reach.

mod caller;
mod coverage;
mod model;
mod node;
mod script;
mod shape;
mod world;

use std::ops::Range;
use std::time::Duration;

use super::PATIENCE;
use crate::runtime::tests::seeds::{Run, SEEDS_MAX, run_new_seeds, run_seeds};
use coverage::paths;
use dkc_testkit::mutant;
use world::{Stalled, World};

const SEEDS: Range<u64> = 0..150;

fn run_seed(run: &mut Run) {
    World::new(run, PATIENCE).run().unwrap_or_else(|Stalled(state)| panic!("nothing moves: {state}"));
}

#[test]
fn every_request_gets_its_own_reply_or_its_connection_ends() {
    run_seeds(SEEDS, &paths(), run_seed);
}

#[test]
fn a_stop_owes_no_replies_to_a_client_that_has_logged_out_without_using_its_login() {
    run_seed(&mut Run::new(6_041_084_577_072_658_083));
}

/// A stall is not counted as a finding, so a short wait cannot make this pass.
#[test]
fn the_seeds_find_the_bugs_that_released_versions_had() {
    // These seeds have found the mutants before. If they become stale, the search only takes longer.
    const FIRST_SEEDS: [u64; mutant::CONNECTIONS.len()] = [12, 208, 125, 501];
    for (mutant, first) in mutant::CONNECTIONS.iter().zip(FIRST_SEEDS) {
        let search = mutant::search(mutant, [first].into_iter().chain(0..SEEDS_MAX), |seed| {
            let _stalled = World::new(&mut Run::new(seed), Duration::from_millis(50)).run();
            (0, None)
        });
        println!("{}: {search:?}", mutant.name);
        assert!(search.found.is_some(), "{mutant:?}");
    }
}

#[test]
#[ignore = "runs for DKC_SECONDS, by default for a minute"]
fn connections_are_served_for_a_long_time() {
    run_new_seeds(SEEDS, &paths(), run_seed);
}
