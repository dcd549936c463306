//! The operations of requests: always the same one, or several by weight.

use clap::ValueEnum;
use dkc::types::prng::Prng;
use std::fmt;
use std::str::FromStr;

/// Maximum weight, so that the sum cannot overflow.
const WEIGHT_MAX: u64 = 1_000_000;

/// The operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Operation {
    /// Add 1 to each key of a batch
    Increment,
    /// Read the count of each key of a batch
    Get,
    /// Read the highest counts
    Top,
    /// Add 1 to each key of a batch, each time with a new event id
    Event,
    /// Take a token from the bucket of each key of a batch. Buckets and counters use different keys
    Throttle,
}

impl Operation {
    pub(crate) const ALL: [Operation; 5] =
        [Operation::Increment, Operation::Get, Operation::Top, Operation::Event, Operation::Throttle];

    /// Whether it adds to counts, which a validation can check.
    pub(crate) fn counts(self) -> bool {
        matches!(self, Operation::Increment | Operation::Event)
    }

    /// Whether it changes anything.
    pub(crate) fn writes(self) -> bool {
        self.counts() || self == Operation::Throttle
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Increment => "increment",
            Operation::Get => "get",
            Operation::Top => "top",
            Operation::Event => "event",
            Operation::Throttle => "throttle",
        }
    }
}

/// Weights of the operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mix {
    /// In the order of [`Operation::ALL`]. At least one is not 0.
    weights: [u64; Operation::ALL.len()],
    total: u64,
}

impl Mix {
    fn new(weights: [u64; Operation::ALL.len()]) -> Mix {
        Mix { weights, total: weights.iter().sum() }
    }

    /// A mix of a single operation.
    pub(crate) fn only(operation: Operation) -> Mix {
        Mix::new(Operation::ALL.map(|each| u64::from(each == operation)))
    }

    /// The operation of the next request.
    #[inline]
    pub(crate) fn draw(&self, prng: &mut Prng) -> Operation {
        let mut left = prng.below(self.total);
        for (operation, &weight) in Operation::ALL.into_iter().zip(&self.weights) {
            if left < weight {
                return operation;
            }
            left -= weight;
        }
        unreachable!("a number below the total falls into one of the weights")
    }

    /// The operations with a weight.
    pub(crate) fn operations(&self) -> impl Iterator<Item = Operation> + '_ {
        Operation::ALL.into_iter().filter(|&operation| self.has(operation))
    }

    pub(crate) fn has(&self, operation: Operation) -> bool {
        self.weights[operation as usize] > 0
    }

    /// Whether any operation adds to counts.
    pub(crate) fn counts(&self) -> bool {
        self.operations().any(Operation::counts)
    }

    /// Whether any operation changes anything.
    pub(crate) fn writes(&self) -> bool {
        self.operations().any(Operation::writes)
    }

    /// The share of the requests that have this operation, from 0 to 1.
    pub(crate) fn share(&self, operation: Operation) -> f64 {
        self.weights[operation as usize] as f64 / self.total as f64
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Mix, String> {
        let mut weights = [0; Operation::ALL.len()];
        for term in text.split(',') {
            let (name, weight) = term.split_once('=').ok_or(format!("{term:?} is not OPERATION=WEIGHT"))?;
            let operation = Operation::from_str(name, false)?;
            let weight = weight.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
            let weight = weight.ok_or(format!("the weight in {term:?} is not a number from 1 to {WEIGHT_MAX}"))?;
            if std::mem::replace(&mut weights[operation as usize], weight) > 0 {
                return Err(format!("{name} is given twice"));
            }
        }
        Ok(Mix::new(weights))
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let single = self.operations().count() == 1;
        for (position, operation) in self.operations().enumerate() {
            let comma = if position > 0 { "," } else { "" };
            write!(f, "{comma}{}", operation.name())?;
            if !single {
                write!(f, "={}", self.weights[operation as usize])?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_come_by_their_weights() {
        let mix: Mix = "increment=90,get=9,top=1".parse().expect("valid");
        let (mut prng, mut counts) = (Prng::new(5), [0u32; 3]);
        const DRAWS: u32 = 200_000;
        (0..DRAWS).for_each(|_| counts[mix.draw(&mut prng) as usize] += 1);
        for (count, share) in counts.into_iter().zip([0.9, 0.09, 0.01]) {
            let tolerance = 5.0 * (share * (1.0 - share) / f64::from(DRAWS)).sqrt();
            assert!((f64::from(count) / f64::from(DRAWS) - share).abs() < tolerance, "{counts:?}");
        }
        assert!((0..100).all(|_| Mix::only(Operation::Top).draw(&mut prng) == Operation::Top));
    }

    #[test]
    fn mixes_are_read_and_printed() {
        for text in ["increment=90,get=9,top=1", "increment=1,top=2", "get=1,event=8,throttle=3"] {
            assert_eq!(text.parse::<Mix>().expect("valid").to_string(), text);
        }
        assert_eq!("top=1,increment=5".parse::<Mix>().expect("valid").to_string(), "increment=5,top=1");
        assert_eq!(Mix::only(Operation::Get).to_string(), "get");
        for text in ["", "increment", "get=0", "get=-1", "put=1", "get=1,get=2", "get=1,", "get=1000001"] {
            assert!(text.parse::<Mix>().is_err(), "{text:?}");
        }
    }
}
