//! Single words of a command: names, keys and session tokens, and the errors about them.

use std::borrow::Cow;
use std::ops::Range;

use dkc_types::ids::{SessionEpoch, SessionId, SessionToken, UnixSeconds};
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::session::Credentials;
use dkc_wire::resp::{WordsOf, number};

/// The longest name of a command or an option.
pub(super) const NAME_BYTES_MAX: usize = 24;
/// Unix times have had this many digits since 2001.
const TIME_DIGITS_MIN: usize = 10;

pub(super) const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";
pub(super) const SYNTAX: &str = "ERR syntax error";

/// The error text of a refused command.
pub(super) type Refusal = Cow<'static, str>;

/// Whether a word is this name, in any case.
#[inline(always)]
pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

pub(super) fn wrong_arity(name: &[u8]) -> Refusal {
    format!("ERR wrong number of arguments for '{}' command", readable(name).to_lowercase()).into()
}

/// A word as text for an error.
pub(super) fn readable(word: &[u8]) -> String {
    word.iter().take(2 * NAME_BYTES_MAX).flat_map(|byte| byte.escape_ascii()).map(char::from).collect()
}

/// Whether a key can exist. Reads and deletes treat any other as missing.
pub(super) fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

/// The next word, as a key to count.
pub(super) fn key<'a>(words: &mut WordsOf<'a>) -> Result<&'a [u8], Refusal> {
    checked_key(words.next().unwrap_or_default())
}

/// A key that can exist.
#[inline]
pub(super) fn checked_key(key: &[u8]) -> Result<&[u8], Refusal> {
    match key {
        key if is_valid_key(key) => Ok(key),
        [] => Err("ERR the key is empty".into()),
        key => Err(format!("ERR the key has {} bytes, at most {KEY_BYTES_MAX} are allowed", key.len()).into()),
    }
}

/// The value of the option `AT`.
pub(super) fn unix_time(word: &[u8]) -> Result<UnixSeconds, Refusal> {
    let seconds = number(word).and_then(|seconds| seconds.try_into().ok());
    seconds.map(UnixSeconds).ok_or("ERR AT takes whole seconds since 1970".into())
}

/// Whether a list of members or keys ends with the option `AT`. That is also a name, such as Austria's, so it is the
/// option only before a word that looks like a time.
pub(super) fn ends_with_time(list: &WordsOf<'_>) -> bool {
    let Some(before) = list.len().checked_sub(2) else { return false };
    let mut last = list.clone().skip(before);
    last.next().is_some_and(|word| is(word, "AT")) && last.next().is_some_and(looks_like_time)
}

/// Whether a word begins like a Unix time, or with `YYYY-MM`. `AT` takes neither fractions nor dates. But as members
/// they would make the command read or delete the present period.
fn looks_like_time(word: &[u8]) -> bool {
    let has_digits = |range: Range<usize>| word.get(range).is_some_and(|part| part.iter().all(u8::is_ascii_digit));
    has_digits(0..TIME_DIGITS_MIN) || (has_digits(0..4) && has_digits(5..7) && word[4] == b'-')
}

/// The token of a session.
pub(super) fn session_word(Credentials { session, epoch, token }: &Credentials) -> String {
    format!("{:x}-{:x}-{:032x}", session.0, epoch.0, token.0)
}

/// Parses the token of a session.
pub(super) fn credentials(word: &[u8]) -> Option<Credentials> {
    let mut parts = std::str::from_utf8(word).ok()?.splitn(3, '-');
    let session = u64::from_str_radix(parts.next()?, 16).ok().filter(|session| *session > 0)?;
    let epoch = u32::from_str_radix(parts.next()?, 16).ok()?;
    let token = u128::from_str_radix(parts.next()?, 16).ok()?;
    Some(Credentials { session: SessionId(session), epoch: SessionEpoch(epoch), token: SessionToken(token) })
}
