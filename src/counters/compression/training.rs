//! Builds a symbol table for a sample of keys.
//!
//! As in the FSST paper, it takes several rounds. Each round encodes the sample with the table so far, and counts the
//! symbols that it uses and the concatenations of neighbours. The candidates that cover the most bytes form the next
//! table. The result depends only on the sample.

use std::cmp::Reverse;

use hashbrown::HashTable;

use super::symbols::{Symbol, Symbols, WORD_BYTES, Words};
use dkc_types::prng::mix;

/// The rounds of a training.
pub(super) const ROUNDS: usize = 6;
/// Which part of the sample each round reads: every eighth key, and so on. The last round makes no new symbols.
const ROUND_STRIDES: [usize; ROUNDS] = [8, 4, 4, 2, 1, 1];
/// Without a symbol a byte takes two, so one-byte symbols are worth more than the bytes that they cover.
const SINGLE_BYTE_WEIGHT: usize = 8;

impl Symbols {
    /// Trains a table on a sample of keys.
    #[must_use]
    pub fn train(sample: &[&[u8]]) -> Symbols {
        (0..ROUNDS).fold(Symbols::EMPTY, |symbols, round| symbols.train_round(sample, round).0)
    }

    /// The table after another round of training, and the bytes that the round has read.
    pub(super) fn train_round(&self, sample: &[&[u8]], round: usize) -> (Symbols, usize) {
        let stride = ROUND_STRIDES[round];
        let mut candidates = Candidates::default();
        let mut bytes = 0;
        for key in sample.iter().skip(round % stride).step_by(stride) {
            candidates.count_key(self, key, round + 1 < ROUNDS);
            bytes += key.len();
        }
        (candidates.into_best(), bytes)
    }
}

/// Possible symbols, and how often each occurred.
#[derive(Default)]
struct Candidates(HashTable<(Symbol, usize)>);

impl Candidates {
    /// Counts the symbols with which a key is encoded, and their first bytes. If `concatenates`, also each symbol
    /// together with the next one, and with the next byte.
    fn count_key(&mut self, symbols: &Symbols, key: &[u8], concatenates: bool) {
        let words = Words::of(key);
        let mut at = 0;
        let mut previous: Option<(u64, usize)> = None;
        while at < key.len() {
            let word = words.at(at);
            let (_, length) = symbols.longest(word, key.len() - at);
            self.count(Symbol::of(word, length));
            if length > 1 {
                self.count(Symbol::of(word, 1));
            }
            if let Some((start, before)) = previous.filter(|(_, before)| concatenates && *before < WORD_BYTES) {
                self.count(Symbol::of(start, before + 1));
                if length > 1 && before + 1 < WORD_BYTES {
                    self.count(Symbol::of(start, (before + length).min(WORD_BYTES)));
                }
            }
            previous = Some((word, length));
            at += length;
        }
    }

    #[inline]
    fn count(&mut self, symbol: Symbol) {
        let hash = |symbol: Symbol| mix(symbol.word);
        let entry = self.0.entry(hash(symbol), |(other, _)| *other == symbol, |(other, _)| hash(*other));
        entry.or_insert((symbol, 0)).get_mut().1 += 1;
    }

    /// The table of the best candidates.
    fn into_best(self) -> Symbols {
        let gain = |symbol: Symbol, count| count * if symbol.length == 1 { SINGLE_BYTE_WEIGHT } else { symbol.length };
        // What occurred once says nothing about other keys.
        let repeated = self.0.into_iter().filter(|(symbol, count)| *count > 1 || symbol.length == 1);
        let mut ranking: Vec<_> = repeated.map(|(symbol, count)| (Reverse(gain(symbol, count)), symbol)).collect();
        ranking.sort_unstable();
        let mut symbols = Symbols::EMPTY;
        for (_, symbol) in ranking {
            if symbols.is_full() {
                break;
            }
            symbols.add(symbol);
        }
        symbols
    }
}
