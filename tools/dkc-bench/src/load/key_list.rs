//! Draws from the keys of one store, at a cost that does not depend on the number of stores.
//!
//! The result has the same distribution as drawing from all keys until the store owns one: each key keeps its weight
//! relative to the store's other keys.
//!
//! The method is rejection sampling under a step function. The sorted list is cut into *bands* of keys with nearly equal
//! weights. A draw picks a band as if all its keys had the highest of these weights, then one of its keys uniformly, and
//! accepts that key in proportion to its true weight. Unlike an alias table, this needs no memory per key besides the
//! list, and the likeliest keys share a few cache lines.

use crate::load::distribution::{Distribution, unit};
use dkc::types::prng::Prng;

/// The lowest weight in a band, relative to its highest. At least this share of the draws is accepted without computing
/// a weight. With 2^24 keys, a list has up to about 320 bands per unit of Zipf's exponent.
const BAND_WEIGHT_RATIO_MIN: f64 = 0.95;

/// Some of the key numbers of a distribution.
#[derive(Clone, Debug)]
pub(crate) struct KeyList {
    /// Ascending.
    numbers: Vec<u32>,
    /// Keys that are never drawn belong to no band.
    bands: Vec<Band>,
    distribution: Distribution,
    /// The number of keys in the whole distribution.
    bound: u64,
}

#[derive(Clone, Debug)]
struct Band {
    /// The position of its first key in the list.
    start: usize,
    keys: u64,
    weight_max: f64,
    weight_min: f64,
    /// The cumulative weight: the sum of `keys * weight_max` over this band and all earlier ones.
    area_end: f64,
}

impl KeyList {
    /// `numbers` ascend and are below `bound`. The distribution must [have weights](Distribution::has_weights).
    pub(crate) fn new(numbers: Vec<u32>, distribution: Distribution, bound: u64) -> KeyList {
        let weight = |number: u32| distribution.weight(number.into(), bound);
        let mut bands = Vec::new();
        let mut start = 0;
        let mut area_end = 0.0;
        while let Some(&first) = numbers.get(start) {
            // Weights are monotonic, so the keys that fit into this band come first.
            let weight_max = weight(first);
            let similar = weight_max * BAND_WEIGHT_RATIO_MIN..=weight_max;
            let end = start + numbers[start..].partition_point(|&number| similar.contains(&weight(number)));
            if weight_max > 0.0 {
                let keys = (end - start) as u64;
                area_end += weight_max * keys as f64;
                bands.push(Band { start, keys, weight_max, weight_min: weight(numbers[end - 1]), area_end });
            }
            start = end;
        }
        KeyList { numbers, bands, distribution, bound }
    }

    /// The next number. `None` if the distribution never chooses a key of this list.
    #[inline]
    pub(crate) fn draw(&self, prng: &mut Prng) -> Option<u64> {
        let (last, others) = self.bands.split_last()?;
        loop {
            // Uniform keys have a single flat band, and so take a single random number.
            let band = if others.is_empty() {
                last
            } else {
                let area = unit(prng) * last.area_end;
                &self.bands[others.partition_point(|band| band.area_end <= area)]
            };
            let number = u64::from(self.numbers[band.start + prng.below(band.keys) as usize]);
            if band.weight_min == band.weight_max {
                return Some(number);
            }

            let height = unit(prng) * band.weight_max;
            if height < band.weight_min || height < self.distribution.weight(number, self.bound) {
                return Some(number);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(numbers: impl IntoIterator<Item = u32>, distribution: &str, bound: u64) -> KeyList {
        KeyList::new(numbers.into_iter().collect(), distribution.parse().expect("valid"), bound)
    }

    /// The two keys share a band. If every draw were accepted, the first would be ten standard deviations too rare.
    #[test]
    fn keys_of_one_band_keep_their_own_weights() {
        const DRAWS: usize = 200_000;
        let list = list([19, 20], "zipf:1", 100);
        assert_eq!(list.bands.len(), 1);
        let mut prng = Prng::new(1);
        let first = (0..DRAWS).filter(|_| list.draw(&mut prng) == Some(19)).count() as f64 / DRAWS as f64;
        assert!((first - 21.0 / 41.0).abs() < 4.0 * (0.25 / DRAWS as f64).sqrt(), "{first}");
    }

    #[test]
    fn keys_without_weight_are_never_drawn() {
        let mut prng = Prng::new(1);
        for (numbers, distribution, expected) in [
            (&[][..], "uniform", None),
            (&[50, 60], "hot:0.1:1", None),
            (&[5, 60], "hot:0.1:1", Some(5)),
            (&[5, 60], "hot:0.1:0", Some(60)),
        ] {
            let list = list(numbers.iter().copied(), distribution, 100);
            assert!((0..100).all(|_| list.draw(&mut prng) == expected), "{numbers:?}, {distribution}");
        }
    }

    #[test]
    fn the_steepest_distribution_has_few_bands_and_reaches_its_rarest_key() {
        let bound = 1 << 24;
        assert!(list((0..bound).step_by(97), "zipf:10", bound.into()).bands.len() < 3_200);
        assert_eq!(list([bound - 1], "zipf:10", bound.into()).draw(&mut Prng::new(1)), Some(u64::from(bound) - 1));
    }
}
