//! The arguments of `throttle`.

use super::expiry::parse_ttl;
use std::ffi::OsString;
use std::time::Duration;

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
    /// The bucket gains TOKENS in each TIME, evenly: 10/1s, 100/1h, 3/500ms
    #[arg(long, value_name = "TOKENS/TIME", value_parser = parse_rate)]
    pub rate: Rate,
    /// The tokens of a full bucket
    #[arg(long, value_name = "TOKENS")]
    pub burst: u64,
    /// The tokens to take. 0 only looks, and a negative cost is a refund
    #[arg(long, value_name = "TOKENS", default_value_t = 1, allow_negative_numbers = true)]
    pub cost: i64,
    /// Take the tokens even if the bucket lacks them. Later requests wait until that debt is paid
    #[arg(long)]
    pub force: bool,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

fn parse_rate(text: &str) -> Result<Rate, String> {
    let (tokens, period) = text.split_once('/').ok_or("expected tokens and a time, such as 10/1s")?;
    let tokens = tokens.parse().map_err(|_| "expected a whole number of tokens before the slash, such as 10/1s")?;
    Ok(Rate { tokens, period: parse_ttl(period)? })
}
