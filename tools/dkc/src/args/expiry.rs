//! The arguments for keys that expire.

use dkc::types::units::parse_seconds;
use std::ffi::OsString;
use std::time::Duration;

/// The longest TTL, in microseconds: 100 years.
const TTL_MICROS_MAX: u64 = 36_525 * 86_400_000_000;
const TTL_EXPECTED: &str = "expected a time from 1ms to 100 years, in seconds or such as 500ms, 90s, 1h or 30d";

/// A TTL, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime(pub Option<Duration>);

#[derive(clap::Args, Debug)]
pub struct ExpireArgs {
    /// The key
    pub key: OsString,
    /// The new TTL, in seconds or with a unit (500ms, 90s, 1h, 30d); `never` removes the TTL
    #[arg(value_name = "TIME", value_parser = parse_lifetime)]
    pub lifetime: Lifetime,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

#[derive(clap::Args, Debug)]
pub struct TtlArgs {
    /// The key
    pub key: OsString,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

/// Parses a TTL, and rounds it up to milliseconds.
pub(super) fn parse_ttl(text: &str) -> Result<Duration, String> {
    let micros = parse_seconds(text).filter(|micros| (1_000..=TTL_MICROS_MAX).contains(micros));
    micros.map(|micros| Duration::from_millis(micros.div_ceil(1_000))).ok_or_else(|| TTL_EXPECTED.to_owned())
}

fn parse_lifetime(text: &str) -> Result<Lifetime, String> {
    match text {
        "never" => Ok(Lifetime(None)),
        _ => parse_ttl(text).map(|ttl| Lifetime(Some(ttl))).map_err(|expected| expected + ", or `never`"),
    }
}
