//! Runs the seeded tests of the client, peer and admin ports, and counts the paths that they reach.
//!
//! A seed decides what is sent. When the kernel delivers it is not up to the seed, so a failure may need several runs.
//!
//! | variable | meaning for the long mode, which is each port's ignored test |
//! |---|---|
//! | `DKC_SECONDS` | how long it runs |
//! | `DKC_SEED` | it runs only this seed |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::types::prng::{Prng, mix};

/// How long the long mode runs, unless `DKC_SECONDS` is set.
const LONG_SECONDS: u64 = 60;
/// The search for a path that the usual seeds have missed, or for a mutant, ends at this seed.
pub(in crate::runtime) const SEEDS_MAX: u64 = 5_000;
/// How many seeds a test may abandon, however many it runs.
const ABANDONED_SEEDS_MAX: usize = 2;

/// The random choices of one seed, and the paths that it has reached.
pub(in crate::runtime) struct Run {
    pub(in crate::runtime) seed: u64,
    /// Whether the machine was too busy to finish the seed. Its paths then do not count.
    pub(in crate::runtime) is_abandoned: bool,
    prng: Prng,
    reached: BTreeSet<String>,
}

impl Run {
    pub(in crate::runtime) fn new(seed: u64) -> Run {
        Run { seed, is_abandoned: false, prng: Prng::new(seed), reached: BTreeSet::new() }
    }

    pub(in crate::runtime) fn below(&mut self, bound: usize) -> usize {
        self.prng.below(bound as u64) as usize
    }

    pub(in crate::runtime) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(in crate::runtime) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// One of these limits, or a number next to it.
    pub(in crate::runtime) fn near(&mut self, limits: &[usize]) -> usize {
        self.pick(limits) + self.below(3) - 1
    }

    pub(in crate::runtime) fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut prng = Prng::new(self.prng.bits());
        let words: Vec<[u8; 8]> = (0..count.div_ceil(8)).map(|_| prng.bits().to_le_bytes()).collect();
        words.as_flattened()[..count].to_vec()
    }

    pub(in crate::runtime) fn reach(&mut self, path: &str) {
        if !self.reached.contains(path) {
            self.reached.insert(path.to_owned());
        }
    }

    pub(in crate::runtime) fn reach_if(&mut self, is_reached: bool, path: &str) {
        if is_reached {
            self.reach(path);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failed after {:?}; run the long mode with DKC_SEED={} to repeat it", self.reached, self.seed);
        }
    }
}

/// What the seeds of a test have reached.
#[derive(Default)]
struct Coverage {
    seeds_by_path: BTreeMap<String, u64>,
    finished: u64,
    abandoned: Vec<u64>,
}

impl Coverage {
    fn run(&mut self, seed: u64, test: impl Fn(&mut Run)) {
        let mut run = Run::new(seed);
        test(&mut run);
        if run.is_abandoned {
            self.abandoned.push(seed);
            assert!(self.abandoned.len() <= ABANDONED_SEEDS_MAX, "too many abandoned seeds: {:?}", self.abandoned);
            return;
        }
        self.finished += 1;
        for path in std::mem::take(&mut run.reached) {
            *self.seeds_by_path.entry(path).or_default() += 1;
        }
    }

    /// Runs the `usual` seeds. Some paths depend on the kernel's timing, so further seeds run while one is missing.
    fn reach_all(&mut self, usual: Range<u64>, paths: &[&str], test: impl Fn(&mut Run)) {
        usual.clone().for_each(|seed| self.run(seed, &test));
        for seed in usual.end.. {
            let missing: Vec<_> = paths.iter().filter(|path| !self.seeds_by_path.contains_key(**path)).collect();
            if missing.is_empty() {
                break;
            }
            assert!(seed < SEEDS_MAX, "never reached: {missing:?}");
            self.run(seed, &test);
        }
    }

    fn report(&self) {
        let Coverage { seeds_by_path, finished, abandoned } = self;
        println!("{finished} seeds finished; abandoned: {abandoned:?}; seeds per path: {seeds_by_path:#?}");
        assert!(*finished > 0, "no seed has finished");
    }
}

/// Runs `test` with the `usual` seeds. Fails unless each of the `paths` is reached.
pub(in crate::runtime) fn run_seeds(usual: Range<u64>, paths: &[&str], test: impl Fn(&mut Run)) {
    let mut coverage = Coverage::default();
    coverage.reach_all(usual, paths, test);
    coverage.report();
}

/// The long mode: like [`run_seeds`], and then runs new seeds until the time is over.
pub(in crate::runtime) fn run_new_seeds(usual: Range<u64>, paths: &[&str], test: impl Fn(&mut Run)) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    if let Some(seed) = variable("DKC_SEED") {
        return run_seeds(seed..seed + 1, &[], test);
    }
    let until = Instant::now() + Duration::from_secs(variable("DKC_SECONDS").unwrap_or(LONG_SECONDS));
    let first = mix(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64) / 2;
    let mut coverage = Coverage::default();
    coverage.reach_all(usual, paths, &test);
    (first..).take_while(|_| Instant::now() < until).for_each(|seed| coverage.run(seed, &test));
    coverage.report();
}

#[test]
#[should_panic(expected = "too many abandoned seeds: [0, 10, 20]")]
fn a_test_may_abandon_only_a_few_seeds() {
    run_seeds(0..100, &[], |run| run.is_abandoned = run.seed.is_multiple_of(10));
}

#[test]
#[should_panic(expected = "never reached: [\"rare\"]")]
fn the_paths_of_an_abandoned_seed_do_not_count() {
    run_seeds(0..10, &["usual", "rare"], |run| {
        run.is_abandoned = run.seed == 3;
        run.reach(if run.is_abandoned { "rare" } else { "usual" });
    });
}
