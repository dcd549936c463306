//! Runs a test with many seeds, and counts the paths that it reaches.
//!
//! A seed decides what is sent. When the kernel delivers it is not up to the seed, so a failure may need several runs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::types::prng::{Prng, mix};

/// How long the long mode runs, unless `DKC_SECONDS` is set.
const LONG_SECONDS: u64 = 60;

/// The random choices of one seed, and the paths that it has reached.
pub(in crate::runtime) struct Run {
    pub(in crate::runtime) seed: u64,
    prng: Prng,
    reached: Vec<&'static str>,
}

impl Run {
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

    pub(in crate::runtime) fn reach(&mut self, path: &'static str) {
        if !self.reached.contains(&path) {
            self.reached.push(path);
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

/// Runs `test` with these seeds. Fails unless each of the `paths` is reached.
pub(in crate::runtime) fn run_seeds(seeds: impl Iterator<Item = u64>, paths: &[&'static str], test: impl Fn(&mut Run)) {
    let mut counts: BTreeMap<&str, u64> = paths.iter().map(|path| (*path, 0)).collect();
    let mut runs = 0;
    for seed in seeds {
        let mut run = Run { seed, prng: Prng::new(seed), reached: Vec::new() };
        test(&mut run);
        run.reached.iter().for_each(|path| *counts.entry(path).or_default() += 1);
        runs += 1;
    }
    println!("of {runs} seeds, these have reached each path: {counts:#?}");
    counts.retain(|_, count| *count == 0);
    assert!(counts.is_empty(), "never reached: {:?}", counts.keys());
}

/// Runs the `usual` seeds, and then new ones until `DKC_SECONDS` have passed. With `DKC_SEED`, runs only that one.
pub(in crate::runtime) fn run_new_seeds(usual: Range<u64>, paths: &[&'static str], test: impl Fn(&mut Run)) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    if let Some(seed) = variable("DKC_SEED") {
        return run_seeds([seed].into_iter(), &[], test);
    }
    let until = Instant::now() + Duration::from_secs(variable("DKC_SECONDS").unwrap_or(LONG_SECONDS));
    let first = mix(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64) / 2;
    run_seeds(usual.chain((first..).take_while(|_| Instant::now() < until)), paths, test);
}
