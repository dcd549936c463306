//! The arguments of `throttle`.

use super::expiry::parse_ttl;
use std::ffi::OsString;
use std::time::Duration;

/// The units of a rate's time, each with its other names.
const UNITS: [(&str, &[&str]); 6] = [
    ("ms", &["millisecond"]),
    ("s", &["sec", "second"]),
    ("m", &["min", "minute"]),
    ("h", &["hr", "hour"]),
    ("d", &["day"]),
    ("w", &["week"]),
];

/// How fast a token bucket fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub tokens: u64,
    pub period: Duration,
}

#[derive(clap::Args, Debug)]
pub struct ThrottleArgs {
    /// The key of the bucket
    pub key: OsString,
    /// Refill rate: the bucket gains TOKENS per TIME, spread evenly, such as 10/s, 100/minute, 5/day or 3/500ms
    #[arg(long, value_name = "TOKENS/TIME", value_parser = parse_rate)]
    pub rate: Rate,
    /// Capacity of the bucket, in tokens
    #[arg(long, value_name = "TOKENS")]
    pub burst: u64,
    /// Number of tokens to take. 0 only reads the bucket, and a negative cost is a refund
    #[arg(long, value_name = "TOKENS", default_value_t = 1, allow_negative_numbers = true)]
    pub cost: i64,
    /// Take the tokens even if the bucket has too few. Later requests have to wait until the debt is repaid
    #[arg(long)]
    pub force: bool,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

fn parse_rate(text: &str) -> Result<Rate, String> {
    let (tokens, period) = text.split_once('/').ok_or("expected tokens and a time, such as 10/1s")?;
    let tokens = tokens.parse().map_err(|_| "expected an integer number of tokens before the slash, such as 10/1s")?;
    Ok(Rate { tokens, period: parse_period(period)? })
}

/// Parses a time like a TTL. The unit may also be a word, and needs no number: `minute`, `5minutes`.
fn parse_period(text: &str) -> Result<Duration, String> {
    let (number, word) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    let singular = word.strip_suffix('s').unwrap_or(word);
    match UNITS.iter().find(|(unit, names)| word == *unit || names.contains(&singular)) {
        Some((unit, _)) if number.is_empty() => parse_ttl(&format!("1{unit}")),
        Some((unit, _)) => parse_ttl(&format!("{}{unit}", number.trim_end())),
        None => parse_ttl(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_rate_may_be_a_word_without_a_number() {
        for (text, millis) in [
            ("10/s", 1_000),
            ("10/ms", 1),
            ("10/m", 60_000),
            ("10/minute", 60_000),
            ("10/hour", 3_600_000),
            ("10/day", 86_400_000),
            ("10/30sec", 30_000),
            ("10/5 minutes", 300_000),
            ("10/1h", 3_600_000),
            ("10/500ms", 500),
            ("10/0.5", 500),
        ] {
            assert_eq!(parse_rate(text), Ok(Rate { tokens: 10, period: Duration::from_millis(millis) }), "{text}");
        }
        for bad in ["10/", "10/month", "10/M", "10/hs", "10/0day", "10/-s", "/s"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }
}
