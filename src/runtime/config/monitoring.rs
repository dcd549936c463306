//! The settings of the metrics and of the slow log.

use std::ops::RangeInclusive;

use clap::Args;

use super::values::parse_duration;
use crate::types::limits::REQUEST_WAIT_MICROS_MAX;

/// The range of `--slow-request`. No request takes longer than its timeout.
const SLOW_REQUEST_MICROS: RangeInclusive<u64> = 1_000..=REQUEST_WAIT_MICROS_MAX;

// No doc comment: clap would take it for the description of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
#[allow(missing_docs)]
pub struct MonitoringSettings {
    /// Log requests that take at least this long, and what they waited for; 0 disables this. Each store logs at most
    /// one every 5 seconds
    #[arg(long, value_name = "TIME", default_value = "250ms", value_parser = parse_slow_request)]
    pub slow_request: u64,
}

fn parse_slow_request(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { parse_duration(text, SLOW_REQUEST_MICROS) }
}
