//! The client library as an application uses it: one increment after another, each awaited.
//!
//! Unlike the generator, which keeps to one connection, the library sends each request to the store that owns its key.

use crate::load::tally::{histogram, record};
use anyhow::Context;
use dkc::client::Options;
use dkc::client::blocking::Client;
use dkc::client::core::Op;
use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

/// An application with one client.
pub(crate) struct Library {
    client: Client,
    prefix: String,
    keys: u64,
    increments: u64,
}

impl Library {
    /// Connects. Keys are `prefix` and a number below `keys`: 16 bytes with a prefix of 8.
    ///
    /// # Errors
    /// No endpoint answers.
    pub(crate) fn connect(options: &Options, prefix: &str, keys: u64) -> anyhow::Result<Library> {
        let mut client = Client::with_options(options);
        client.call(Op::Connect).context("the client library failed")?;
        Ok(Library { client, prefix: prefix.to_owned(), keys, increments: 0 })
    }

    /// Increments one key after another for `duration`.
    ///
    /// # Errors
    /// An increment failed.
    pub(crate) fn measure(&mut self, duration: Duration) -> anyhow::Result<Histogram<u64>> {
        let mut times = histogram();
        let start = Instant::now();
        while start.elapsed() < duration {
            // Multiplicative hashing: spreads the increments over all keys, in a scattered order.
            let key = self.increments.wrapping_mul(0x9E37_79B9_7F4A_7C15) % self.keys;
            self.increments += 1;
            let key = format!("{}{}", self.prefix, base_32(key));
            let before = Instant::now();
            self.client.increment(&key, 1).context("the client library failed")?;
            record(&mut times, before.elapsed());
        }
        Ok(times)
    }
}

/// Eight digits, which are enough for the 10^12 keys that `--keys` allows.
fn base_32(number: u64) -> String {
    let digit =
        |position: u32| char::from(b"0123456789abcdefghijklmnopqrstuv"[(number >> (5 * position)) as usize % 32]);
    (0..8).rev().map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_are_different_and_have_the_same_length() {
        assert_eq!([0, 31, 32, 1 << 39].map(base_32), ["00000000", "0000000v", "00000010", "g0000000"]);
        assert_eq!(base_32(1_000_000_000_000 - 1).len(), 8);
    }
}
