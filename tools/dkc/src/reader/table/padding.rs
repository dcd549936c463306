//! Tells padded cells from keys that happen to end with a space.
//!
//! Spaces around a key are doubted if many keys have them, or if they are all that tells two keys apart. Otherwise
//! they are kept, with a note.

use crate::keys::excerpt;
use crate::reader::Error;
use crate::reader::output::Output;
use indicatif::HumanCount;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Keys that are remembered, at most, with and without spaces each. Later ones are only compared with these.
const KEYS_MAX: usize = 200_000;
const ADVICE: &str = "if they are padding, use --trim; if they belong to the key, use --no-trim";

/// A key with spaces at its ends.
struct Padded {
    line: u64,
    key: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Padding {
    /// It is random, so that no input can be made to collide.
    seed: u64,
    rows: u64,
    padded_rows: u64,
    first: Option<Padded>,
    /// The hashes of the keys without spaces.
    plain: HashSet<u64, BuildHasherDefault<Unchanged>>,
    /// Takes them until it is full or a key has spaces. Only for an import: its keys hardly repeat, so this is cheaper.
    listed: Option<Vec<u64>>,
    /// The line and the hash of each key with spaces, by the hash that it has without them.
    padded: HashMap<u64, (u64, u64), BuildHasherDefault<Unchanged>>,
}

impl Padding {
    pub(super) fn new(is_import: bool) -> Padding {
        Padding { seed: RandomState::new().hash_one(0), listed: is_import.then(Vec::new), ..Padding::default() }
    }

    #[inline]
    pub(super) fn add_plain(&mut self, line: u64, key: &[u8]) -> Result<(), Error> {
        self.rows += 1;
        if let Some(listed) = &mut self.listed {
            listed.push(xxh3_64_with_seed(key, self.seed));
            if listed.len() == KEYS_MAX {
                self.index_listed();
            }
            return Ok(());
        }
        let is_full = self.plain.len() >= KEYS_MAX;
        if is_full && self.padded.is_empty() {
            return Ok(());
        }
        let hash = xxh3_64_with_seed(key, self.seed);
        if !is_full {
            self.plain.insert(hash);
        }
        match self.padded.get(&hash) {
            Some((other, _)) => Err(twin(line, key, &format!("line {other} has the same key with"))),
            None => Ok(()),
        }
    }

    /// Adds a key with spaces. A stream cannot wait for its end to see how many there are.
    pub(super) fn add_padded(&mut self, line: u64, key: &[u8], trimmed: &[u8], is_stream: bool) -> Result<(), Error> {
        self.rows += 1;
        self.padded_rows += 1;
        self.index_listed();
        let [hash, trimmed_hash] = [key, trimmed].map(|key| xxh3_64_with_seed(key, self.seed));
        let earlier = self.padded.get(&trimmed_hash).map(|(_, earlier)| *earlier);
        if self.plain.contains(&trimmed_hash) || earlier.is_some_and(|earlier| earlier != hash) {
            return Err(twin(line, key, "an earlier key differs from it only in the"));
        }
        if earlier.is_none() && self.padded.len() < KEYS_MAX {
            self.padded.insert(trimmed_hash, (line, hash));
        }
        self.first.get_or_insert_with(|| Padded { line, key: key.to_vec() });
        if is_stream && self.is_systematic() { Err(systematic(line, key)) } else { Ok(()) }
    }

    fn index_listed(&mut self) {
        self.plain.extend(self.listed.take().unwrap_or_default());
    }

    fn is_systematic(&self) -> bool {
        2 * self.padded_rows > self.rows || (self.padded_rows > 2 && 10 * self.padded_rows > self.rows)
    }

    pub(super) fn finish(&self, out: &mut Output<'_>) -> Result<(), Error> {
        let Some(Padded { line, key }) = &self.first else { return Ok(()) };
        if self.is_systematic() {
            return Err(systematic(*line, key));
        }
        let which = match self.padded_rows {
            1 => format!("line {line}"),
            rows => format!("{} rows, starting with line {line}", HumanCount(rows)),
        };
        out.note(&format!("the spaces around a key are kept in {which}: {}; --trim removes them", excerpt(key)))
    }
}

fn systematic(line: u64, key: &[u8]) -> Error {
    Error::at(line, format!("the key {} has spaces at its ends; {ADVICE}", excerpt(key)))
}

fn twin(line: u64, key: &[u8], other: &str) -> Error {
    Error::at(line, format!("the key is {}, and {other} spaces at its ends; {ADVICE}", excerpt(key)))
}

/// The hasher for values that are hashes already.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    #[inline]
    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_do_not_use_up_the_keys_that_are_remembered() {
        for is_import in [false, true] {
            let mut padding = Padding::new(is_import);
            let keys = std::iter::repeat_n(&b"alice"[..], KEYS_MAX + 1).chain([&b"bob"[..]]);
            assert!((1..).zip(keys).all(|(line, key)| padding.add_plain(line, key).is_ok()));
            assert!(padding.add_padded(KEYS_MAX as u64 + 3, b"carol ", b"carol", false).is_ok());
            assert!(padding.add_padded(KEYS_MAX as u64 + 4, b"bob ", b"bob", false).is_err(), "import: {is_import}");
        }
    }
}
