//! The arguments of commands that can be repeated.

use dkc::types::units::{parse_seconds, show_micros};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The range of `--interval`.
const INTERVAL_MICROS: RangeInclusive<u64> = 10_000..=86_400_000_000;

/// Whether and how often a command is repeated.
#[derive(Debug, clap::Args)]
pub struct WatchArgs {
    /// Repeat until Ctrl-C, even across a failover. On a terminal, this redraws a table. Otherwise each result is a
    /// line of JSON with "time" and "counts" (for trending keys, also "unlisted_max"); with -o csv, each line begins
    /// with the time
    #[arg(long)]
    watch: bool,
    /// Refresh interval of --watch, in seconds or with a unit (500ms, 5s, 2m)
    #[arg(long, value_name = "TIME", value_parser = parse_interval, default_value = "1s", requires = "watch")]
    interval: Duration,
}

impl WatchArgs {
    /// The interval, if the command is repeated.
    #[must_use]
    pub fn interval(&self) -> Option<Duration> {
        self.watch.then_some(self.interval)
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let micros = parse_seconds(text).filter(|micros| INTERVAL_MICROS.contains(micros));
    let [shortest, longest] = [INTERVAL_MICROS.start(), INTERVAL_MICROS.end()].map(|micros| show_micros(*micros));
    micros.map(Duration::from_micros).ok_or_else(|| format!("expected a time from {shortest} to {longest}"))
}
