//! Random choice of keys, by several distributions.
//!
//! Zipf's law gives the key of rank r a share proportional to r^-s. Drawing a key must cost far less than a server
//! spends on an increment, for any number of keys, and without a table that would compete for the CPU cache. The method
//! is rejection-inversion: W. Hörmann and G. Derflinger, "Rejection-inversion to generate variates from monotone
//! discrete distributions", ACM TOMACS 6(3), 1996. The shares are bounded by a continuous density whose integral has a
//! closed inverse. Fewer than 1.3 draws are needed on average. Unlike the usual approximation by a power of a uniform
//! number (Gray et al., SIGMOD 1994), it is exact, and works for exponents below 1, at 1 and above.

use dkc::types::prng::Prng;
use std::fmt;
use std::str::FromStr;

/// With [`Distribution::Latest`], one key in this many that increments choose is a new one: the share of inserts in
/// YCSB's workload D (Cooper et al., SoCC 2010).
const LATEST_NEW_ONE_IN: u64 = 20;
/// Exponent by which older keys become less likely; also from YCSB.
const LATEST_EXPONENT: f64 = 0.99;

/// A distribution over numbers, independent of how many there are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Distribution {
    /// All numbers are equally likely.
    Uniform,
    /// Number n is chosen with a share proportional to (n + 1)^-exponent.
    Zipf {
        /// From 0.01 to 10.
        exponent: f64,
    },
    /// A few numbers are hot: together they are chosen with `probability`. Within each group all are equally likely.
    Hot {
        /// Which part of the numbers is hot: above 0, at most 1.
        fraction: f64,
        /// Probability that a hot number is chosen, from 0 to 1.
        probability: f64,
    },
    /// New numbers are added during the run, and newer ones are more likely.
    Latest,
    /// Each number once, in order.
    Sequential,
}

impl Distribution {
    /// Whether each number has a fixed probability, whatever was drawn before.
    pub(crate) fn has_weights(self) -> bool {
        !matches!(self, Distribution::Latest | Distribution::Sequential)
    }

    /// The probability of a number below `bound`, times a factor that all numbers share. It is monotonic in the number.
    pub(crate) fn weight(self, number: u64, bound: u64) -> f64 {
        match self {
            Distribution::Uniform => 1.0,
            Distribution::Zipf { exponent } => ((number + 1) as f64).powf(-exponent),
            Distribution::Hot { fraction, probability } => {
                let (hot, probability) = hot_set(fraction, probability, bound);
                if number < hot { probability / hot as f64 } else { (1.0 - probability) / (bound - hot) as f64 }
            }
            Distribution::Latest | Distribution::Sequential => unreachable!("{self} has no weights"),
        }
    }
}

/// How many numbers below `bound` are hot, and the probability that one of them is chosen.
fn hot_set(fraction: f64, probability: f64, bound: u64) -> (u64, f64) {
    let hot = ((fraction * bound as f64).round() as u64).clamp(1, bound);
    (hot, if hot == bound { 1.0 } else { probability })
}

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Distribution, String> {
        let (name, rest) = text.split_once(':').unwrap_or((text, ""));
        let number = |part: &str, text: &str, min: f64, max: f64| -> Result<f64, String> {
            let within = text.parse().ok().filter(|number| (min..=max).contains(number));
            let form = match name {
                "zipf" => "zipf:EXPONENT, such as zipf:0.99",
                _ => "hot:FRACTION:PROBABILITY, such as hot:0.01:0.9",
            };
            within.ok_or(format!("expected {form}, where {part} is a number from {min} to {max}"))
        };
        match (name, rest.split_once(':')) {
            ("uniform", None) if rest.is_empty() => Ok(Distribution::Uniform),
            ("latest", None) if rest.is_empty() => Ok(Distribution::Latest),
            ("sequential", None) if rest.is_empty() => Ok(Distribution::Sequential),
            ("zipf", _) => Ok(Distribution::Zipf { exponent: number("EXPONENT", rest, 0.01, 10.0)? }),
            ("hot", parts) => {
                let (fraction, probability) = parts.unwrap_or((rest, ""));
                Ok(Distribution::Hot {
                    fraction: number("FRACTION", fraction, 1e-12, 1.0)?,
                    probability: number("PROBABILITY", probability, 0.0, 1.0)?,
                })
            }
            _ => Err("expected uniform, zipf:EXPONENT, hot:FRACTION:PROBABILITY, latest or sequential".to_owned()),
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Distribution::Uniform => f.write_str("uniform"),
            Distribution::Zipf { exponent } => write!(f, "zipf:{exponent}"),
            Distribution::Hot { fraction, probability } => write!(f, "hot:{fraction}:{probability}"),
            Distribution::Latest => f.write_str("latest"),
            Distribution::Sequential => f.write_str("sequential"),
        }
    }
}

/// The position of a sampler among `of` samplers. Where numbers are added or come in order, all samplers together cover
/// them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) number: u64,
    pub(crate) of: u64,
}

/// Draws numbers below a bound. Only [`Distribution::Latest`] also adds numbers beyond it.
#[derive(Clone, Debug)]
pub(crate) enum Sampler {
    Uniform { bound: u64 },
    Zipf(Zipf),
    Hot { hot: u64, bound: u64, probability: f64 },
    Latest { newest: u64, next: u64, step: u64, ages: Zipf },
    Sequential { next: u64, step: u64, bound: u64 },
}

impl Sampler {
    /// A sampler of numbers below `bound`, which is at least 1.
    pub(crate) fn new(distribution: Distribution, bound: u64, share: Share) -> Sampler {
        match distribution {
            Distribution::Uniform => Sampler::Uniform { bound },
            Distribution::Zipf { exponent } => Sampler::Zipf(Zipf::new(exponent, bound)),
            Distribution::Hot { fraction, probability } => {
                let (hot, probability) = hot_set(fraction, probability, bound);
                Sampler::Hot { hot, bound, probability }
            }
            Distribution::Latest => Sampler::Latest {
                newest: bound - 1,
                next: bound + share.number,
                step: share.of,
                ages: Zipf::new(LATEST_EXPONENT, bound),
            },
            Distribution::Sequential => Sampler::Sequential { next: share.number, step: share.of, bound },
        }
    }

    /// The next number, or `None` after the last number of a sequence. `may_add` tells whether a new number may be added.
    #[inline]
    pub(crate) fn draw(&mut self, prng: &mut Prng, may_add: bool) -> Option<u64> {
        match self {
            Sampler::Uniform { bound } => Some(prng.below(*bound)),
            Sampler::Zipf(zipf) => Some(zipf.rank(prng) - 1),
            Sampler::Hot { hot, bound, probability } => {
                Some(if unit(prng) < *probability { prng.below(*hot) } else { *hot + prng.below(*bound - *hot) })
            }
            Sampler::Latest { newest, next, step, ages } => {
                if may_add && prng.chance(1, LATEST_NEW_ONE_IN) {
                    *newest = *next;
                    *next += *step;
                    return Some(*newest);
                }
                // This cannot underflow: the highest age is below the initial number of keys.
                Some(*newest - (ages.rank(prng) - 1))
            }
            Sampler::Sequential { next, step, bound } => {
                let number = *next;
                *next = number.saturating_add(*step);
                (number < *bound).then_some(number)
            }
        }
    }
}

/// A uniform number from 0 to below 1, made of the 53 random bits that an `f64` can hold.
#[inline]
pub(crate) fn unit(prng: &mut Prng) -> f64 {
    (prng.bits() >> 11) as f64 * (1.0 / (1u64 << 53) as f64)
}

/// A sampler for Zipf's law. Names in brackets are the paper's.
#[derive(Clone, Debug)]
pub(crate) struct Zipf {
    exponent: f64,
    ranks: f64,
    /// Lower end of the range of the density's integral [H(1.5) - h(1)].
    integral_first: f64,
    /// Upper end [H(n + 0.5)].
    integral_last: f64,
    /// A point that is rounded up by at most this much is accepted without the exact test [s].
    rounding_accepted: f64,
}

impl Zipf {
    fn new(exponent: f64, ranks: u64) -> Zipf {
        let ranks = ranks as f64;
        let (second, density) = (integral(exponent, 2.5), 2f64.powf(-exponent));
        Zipf {
            exponent,
            ranks,
            integral_first: integral(exponent, 1.5) - 1.0,
            integral_last: integral(exponent, ranks + 0.5),
            rounding_accepted: 2.0 - integral_inverse(exponent, second - density),
        }
    }

    fn rank(&self, prng: &mut Prng) -> u64 {
        loop {
            let area = self.integral_last + unit(prng) * (self.integral_first - self.integral_last);
            let point = integral_inverse(self.exponent, area);
            let rank = point.round().clamp(1.0, self.ranks);
            if rank - point <= self.rounding_accepted
                || area >= integral(self.exponent, rank + 0.5) - rank.powf(-self.exponent)
            {
                return rank as u64;
            }
        }
    }
}

/// The integral of x^-s from 1 to x [H(x), up to a constant]: (x^(1-s) - 1) / (1-s), and ln x where s is 1.
fn integral(exponent: f64, x: f64) -> f64 {
    let log = x.ln();
    let scaled = (1.0 - exponent) * log;
    if scaled.abs() > 1e-8 { scaled.exp_m1() / scaled * log } else { log * (1.0 + scaled / 2.0) }
}

/// The inverse of [`integral`]: (1 + (1-s) y)^(1/(1-s)).
fn integral_inverse(exponent: f64, y: f64) -> f64 {
    // Rounding errors may lead below -1, where the logarithm is undefined.
    let scaled = ((1.0 - exponent) * y).max(-1.0);
    if scaled.abs() > 1e-8 { (scaled.ln_1p() / scaled * y).exp() } else { (y * (1.0 - scaled / 2.0)).exp() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRAWS: usize = 400_000;
    const ONLY: Share = Share { number: 0, of: 1 };

    /// The share of each number below `bound` in many draws, without new numbers.
    fn frequencies(distribution: Distribution, bound: u64) -> Vec<f64> {
        let (mut sampler, mut prng) = (Sampler::new(distribution, bound, ONLY), Prng::new(42));
        let mut counts = vec![0u32; bound as usize];
        for _ in 0..DRAWS {
            counts[sampler.draw(&mut prng, false).expect("no end") as usize] += 1;
        }
        counts.into_iter().map(|count| f64::from(count) / DRAWS as f64).collect()
    }

    /// Compares with the exact shares: each number that is drawn often, and all others together. Tolerates five
    /// standard deviations. The weights descend.
    fn assert_shares(distribution: Distribution, drawn: &[f64], weights: &[f64]) {
        let total: f64 = weights.iter().sum();
        let assert_near = |what: &str, drawn: f64, share: f64| {
            let tolerance = 5.0 * (share * (1.0 - share) / DRAWS as f64).sqrt() + 1e-9;
            assert!((drawn - share).abs() <= tolerance, "{distribution}, {what}: drawn {drawn}, expected {share}");
        };
        let often = weights.iter().take_while(|weight| **weight / total * DRAWS as f64 > 400.0).count();
        for number in 0..often {
            assert_near(&format!("number {number}"), drawn[number], weights[number] / total);
        }
        assert_near("the rest", drawn[often..].iter().sum(), weights[often..].iter().sum::<f64>() / total);
    }

    fn zipf_weights(exponent: f64, bound: u64) -> Vec<f64> {
        (1..=bound).map(|rank| (rank as f64).powf(-exponent)).collect()
    }

    #[test]
    fn zipf_gives_each_rank_its_share() {
        let bounds = [(0.99, 100_000), (0.99, 1), (1.0, 2)];
        let exponents = [0.01, 0.5, 0.99, 1.0, 1.000_000_001, 1.5, 3.0, 10.0].map(|exponent| (exponent, 1_000));
        for (exponent, bound) in exponents.into_iter().chain(bounds) {
            let distribution = Distribution::Zipf { exponent };
            assert_shares(distribution, &frequencies(distribution, bound), &zipf_weights(exponent, bound));
        }
    }

    #[test]
    fn uniform_gives_all_the_same_share() {
        assert_shares(Distribution::Uniform, &frequencies(Distribution::Uniform, 100), &[1.0; 100]);
    }

    #[test]
    fn hot_and_cold_keys_are_drawn_with_their_configured_probabilities() {
        for (fraction, probability) in [(0.01, 0.9), (0.25, 0.5), (1e-9, 1.0)] {
            let distribution = Distribution::Hot { fraction, probability };
            let hot = ((fraction * 400.0).round() as usize).max(1);
            let weight =
                |number| if number < hot { probability / hot as f64 } else { (1.0 - probability) / (400 - hot) as f64 };
            let weights: Vec<f64> = (0..400).map(weight).collect();
            assert_shares(distribution, &frequencies(distribution, 400), &weights);
        }
        let all = Distribution::Hot { fraction: 1.0, probability: 0.1 };
        assert_shares(all, &frequencies(all, 50), &[1.0; 50]);
    }

    #[test]
    fn the_latest_distribution_favors_recent_keys_and_one_key_in_twenty_is_new() {
        let mut drawn = frequencies(Distribution::Latest, 1_000);
        drawn.reverse();
        assert_shares(Distribution::Latest, &drawn, &zipf_weights(LATEST_EXPONENT, 1_000));

        let mut sampler = Sampler::new(Distribution::Latest, 1_000, Share { number: 1, of: 3 });
        let (mut prng, mut newest, mut new) = (Prng::new(7), 999, 0);
        let mut ages = vec![0.0; 1_000];
        for _ in 0..DRAWS {
            let number = sampler.draw(&mut prng, true).expect("no end");
            if number > newest {
                new += 1;
                newest = number;
                assert_eq!(number, 1_000 + 1 + (new - 1) * 3, "the share of one of three");
            } else {
                ages[(newest - number) as usize] += 1.0;
            }
        }
        assert!((new as f64 / DRAWS as f64 - 0.05).abs() < 5.0 * (0.05f64 * 0.95 / DRAWS as f64).sqrt(), "{new} new");
        let old = DRAWS as f64 - new as f64;
        let first = ages[0] / old;
        let expected = 1.0 / zipf_weights(LATEST_EXPONENT, 1_000).iter().sum::<f64>();
        assert!((first - expected).abs() < 5.0 * (expected / old).sqrt(), "{first} of the newest, expected {expected}");
    }

    #[test]
    fn in_sequence_the_streams_together_draw_each_number_once() {
        let mut all: Vec<u64> = Vec::new();
        for number in 0..3 {
            let mut sampler = Sampler::new(Distribution::Sequential, 100, Share { number, of: 3 });
            let mut prng = Prng::new(1);
            all.extend(std::iter::from_fn(|| sampler.draw(&mut prng, true)));
            assert_eq!(sampler.draw(&mut prng, true), None);
        }
        all.sort_unstable();
        assert_eq!(all, (0..100).collect::<Vec<u64>>());
    }

    #[test]
    fn a_great_number_of_keys_costs_nothing() {
        for distribution in [Distribution::Uniform, Distribution::Zipf { exponent: 0.5 }, Distribution::Latest] {
            let mut sampler = Sampler::new(distribution, 1_000_000_000_000, ONLY);
            let mut prng = Prng::new(3);
            let beyond = (0..1_000).filter(|_| sampler.draw(&mut prng, false) > Some(1_000_000)).count();
            assert!(beyond > 500, "{distribution}: {beyond}");
        }
    }

    #[test]
    fn names_are_read_and_printed() {
        for text in ["uniform", "zipf:0.99", "zipf:1", "hot:0.01:0.9", "latest", "sequential"] {
            assert_eq!(text.parse::<Distribution>().expect("valid").to_string(), text);
        }
        for text in [
            "",
            "zipf",
            "zipf:",
            "zipf:0",
            "zipf:-1",
            "zipf:NaN",
            "zipf:11",
            "zipf:1:1",
            "Uniform",
            "uniform:1",
            "hot",
            "hot:0.1",
            "hot:0:0.5",
            "hot:1.1:0.5",
            "hot:0.5:1.1",
            "hot:0.1:0.1:0.1",
            "latest:1",
        ] {
            assert!(text.parse::<Distribution>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_missing_parameter_is_reported_with_a_valid_example() {
        for (text, example) in [("zipf", "zipf:0.99"), ("hot", "hot:0.01:0.9"), ("hot:0.1", "hot:0.01:0.9")] {
            assert!(text.parse::<Distribution>().is_err_and(|error| error.contains(example)), "{text}");
            assert!(example.parse::<Distribution>().is_ok());
        }
    }
}
