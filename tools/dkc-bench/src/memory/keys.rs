//! The keys of the memory benchmark: generated kinds that resemble real keys, or the lines of a file.

use anyhow::{Context, ensure};
use dkc::types::limits::KEY_BYTES_MAX;
use dkc::types::prng::Prng;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// The dates of articles rise over this many days.
const DAYS: u64 = 30;

/// A kind of generated keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// key:000000000042
    Numbered,
    /// rate:login: and a random IPv4 address
    Address,
    /// article:31415926:views:2026-12-07, with random numbers, three metrics and rising dates
    Article,
    /// user: and a random UUID
    Uuid,
    /// 24 random characters of base64, which hardly compress
    Base64,
    /// 16 random bytes, which do not compress
    Bytes,
}

impl Kind {
    /// Appends key number `number` of `count`.
    fn write(self, key: &mut Vec<u8>, prng: &mut Prng, number: u64, count: u64) -> std::io::Result<()> {
        match self {
            Kind::Numbered => write!(key, "key:{number:012}"),
            Kind::Address => write!(key, "rate:login:{}", std::net::Ipv4Addr::from(prng.bits() as u32)),
            Kind::Article => {
                let (id, metric) = (prng.below(100_000_000), ["views", "likes", "shares"][prng.below(3) as usize]);
                write!(key, "article:{id:08}:{metric}:2026-12-{:02}", 1 + number * DAYS / count)
            }
            Kind::Uuid => {
                // Version 4: six of its bits are fixed (RFC 9562, section 5.4).
                let [a, b, c, d, e] = [32, 16, 12, 14, 48].map(|bits| prng.bits() >> (64 - bits));
                write!(key, "user:{a:08x}-{b:04x}-4{c:03x}-{:04x}-{e:012x}", 0x8000 | d)
            }
            Kind::Base64 => key.write_all(&[(); 24].map(|()| BASE64[prng.below(64) as usize])),
            Kind::Bytes => key.write_all([(); 2].map(|()| prng.bits().to_le_bytes()).as_flattened()),
        }
    }
}

/// Where keys come from. Each pass has the same keys. Random keys and lines may repeat.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Generated(Kind),
    File(PathBuf),
}

impl Source {
    pub(super) fn name(&self) -> String {
        match self {
            Source::Generated(kind) => format!("{kind:?}").to_lowercase(),
            Source::File(path) => path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned(),
        }
    }

    /// Whether no key comes twice.
    pub(super) fn is_distinct(&self) -> bool {
        matches!(self, Source::Generated(Kind::Numbered))
    }

    /// Calls `each` with up to `count` keys, until it breaks. Empty lines are skipped.
    ///
    /// # Errors
    /// The file cannot be read or has a line that is too long, or `each` fails.
    pub(super) fn for_each(
        &self,
        count: u64,
        mut each: impl FnMut(&[u8]) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        let mut key = Vec::new();
        match self {
            Source::Generated(kind) => {
                let mut prng = Prng::new(1);
                for number in 0..count {
                    key.clear();
                    kind.write(&mut key, &mut prng, number, count)?;
                    if each(&key)?.is_break() {
                        break;
                    }
                }
            }
            Source::File(path) => {
                let context = || format!("cannot read keys from {}", path.display());
                // A pipe could be read only once.
                ensure!(path.metadata().with_context(context)?.is_file(), "{}: it is not a regular file", context());
                let mut file = BufReader::new(File::open(path).with_context(context)?);
                let (mut line, mut left) = (0, count);
                while left > 0 && read_key(&mut file, &mut line, &mut key).with_context(context)? {
                    left = if each(&key)?.is_break() { 0 } else { left - 1 };
                }
                ensure!(left < count, "{}: it has no keys", context());
            }
        }
        Ok(())
    }
}

/// Reads the next line that is not empty into `key`, and counts lines in `line`. Returns whether there is one.
fn read_key(file: &mut impl BufRead, line: &mut u64, key: &mut Vec<u8>) -> anyhow::Result<bool> {
    key.clear();
    while key.is_empty() {
        *line += 1;
        if file.by_ref().take((KEY_BYTES_MAX + "\r\n".len()) as u64).read_until(b'\n', key)? == 0 {
            return Ok(false);
        }
        key.pop_if(|byte| *byte == b'\n');
        key.pop_if(|byte| *byte == b'\r');
    }
    ensure!(key.len() <= KEY_BYTES_MAX, "line {line} has more than {KEY_BYTES_MAX} bytes");
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(kind: Kind) -> Vec<String> {
        let mut keys = Vec::new();
        let each = |key: &[u8]| {
            keys.push(key.iter().map(|&byte| char::from(byte)).collect());
            Ok(ControlFlow::Continue(()))
        };
        Source::Generated(kind).for_each(1_000, each).expect("generated");
        keys
    }

    #[test]
    fn generated_keys_have_their_shape_and_are_the_same_in_each_pass() {
        use Kind::{Address, Article, Base64, Bytes, Numbered, Uuid};
        let lengths = [(Numbered, 16.0), (Address, 24.3), (Article, 33.3), (Uuid, 41.0), (Base64, 24.0), (Bytes, 16.0)];
        for (kind, length) in lengths {
            let mean = keys(kind).concat().chars().count() as f64 / 1_000.0;
            assert!((mean - length).abs() < 0.15 && keys(kind) == keys(kind), "{kind:?}: {mean}");
        }
        assert_eq!(keys(Numbered)[42], "key:000000000042");
        assert!(keys(Article)[0].ends_with(":2026-12-01") && keys(Article)[999].ends_with(":2026-12-30"));
    }

    #[test]
    fn lines_lose_their_ends_and_a_long_one_is_named() {
        let longest = "k".repeat(KEY_BYTES_MAX);
        let text = format!("a\n\r\n\n{longest}\r\n{longest}k\n");
        let (mut file, mut line, mut key) = (text.as_bytes(), 0, Vec::new());
        for expected in ["a", &longest] {
            assert!(read_key(&mut file, &mut line, &mut key).expect("valid") && key == expected.as_bytes());
        }
        let error = read_key(&mut file, &mut line, &mut key).expect_err("too long");
        assert_eq!(error.to_string(), "line 5 has more than 1024 bytes");
    }
}
