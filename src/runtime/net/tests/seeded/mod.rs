//! A seeded test of the client port: the real connection code of several stores, on real sockets.
//!
//! A seed chooses a node with its limits (`shape`), and clients with their requests (`script`). It then chooses who
//! acts next (`world`): a client writes or reads a chunk (`caller`), a store runs a turn (`node`), a shard answers,
//! time passes, or the node stops. Time is simulated. The kernel is not, so a seed repeats these choices, but not
//! always the moments at which bytes arrive.
//!
//! The `model` checks that each request gets its own reply, and that a connection ends only for a reason that its
//! client has given. After each turn the store's counters must match its connections, and at the end nothing may be
//! left. `coverage` counts the paths that were reached.
//!
//! | variable | meaning for the long mode |
//! |---|---|
//! | `DKC_SECONDS` | how long it runs |
//! | `DKC_SEED` | its first seed |

mod caller;
mod coverage;
mod model;
mod node;
mod script;
mod shape;
mod world;

use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use super::PATIENCE;
use crate::mutant;
use coverage::Coverage;
use world::{Stalled, World};

/// The default suite runs at least this many seeds.
const SEEDS_MIN: u64 = 150;
/// It runs at most this many to reach every path, or to find a mutant.
const SEEDS_MAX: u64 = 5_000;

/// Runs a seed, and names it if it fails.
fn run(seed: u64, coverage: &mut Coverage) {
    let result = catch_unwind(AssertUnwindSafe(|| {
        World::new(seed, PATIENCE, coverage).run().unwrap_or_else(|Stalled(state)| panic!("nothing moves: {state}"));
    }));
    if let Err(panic) = result {
        eprintln!("seed {seed} has failed; to repeat it, run the ignored test with DKC_SEED={seed}");
        resume_unwind(panic);
    }
}

#[test]
fn every_request_gets_its_own_reply_or_its_connection_ends() {
    let mut coverage = Coverage::default();
    for seed in 0..SEEDS_MAX {
        if seed >= SEEDS_MIN && coverage.missing().is_empty() {
            break;
        }
        run(seed, &mut coverage);
    }
    println!("{coverage}");
    assert_eq!(coverage.missing(), [""; 0], "these paths were never reached");
}

/// A stall is not counted as a finding, so a short wait cannot make this pass.
#[test]
fn the_seeds_find_the_bugs_that_released_versions_had() {
    // These seeds have found the mutants before. If they become stale, the search only takes longer.
    const SEEDS: [u64; mutant::CONNECTIONS.len()] = [70, 14, 208, 328];
    for (mutant, first) in mutant::CONNECTIONS.iter().zip(SEEDS) {
        let search = mutant::search(mutant, [first].into_iter().chain(0..SEEDS_MAX), |seed| {
            let _stalled = World::new(seed, Duration::from_millis(50), &mut Coverage::default()).run();
            (0, None)
        });
        println!("{}: {search:?}", mutant.name);
        assert!(search.found.is_some() || !cfg!(feature = "mutants"), "{mutant:?}");
    }
}

#[test]
#[ignore = "runs for DKC_SECONDS, by default for a minute"]
fn connections_are_served_for_a_long_time() {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let end = Instant::now() + Duration::from_secs(variable("DKC_SECONDS").unwrap_or(60));
    let first = variable("DKC_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 16);
    let mut coverage = Coverage::default();
    let mut seed = first;
    while seed == first || Instant::now() < end {
        run(seed, &mut coverage);
        seed += 1;
    }
    println!("{} seeds from {first}\n{coverage}", seed - first);
    assert!(seed - first < SEEDS_MAX || coverage.missing().is_empty(), "never reached: {:?}", coverage.missing());
}
