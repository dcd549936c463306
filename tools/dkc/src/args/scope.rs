//! Which counters a command is about.

use super::nodes::whole_time;
use super::{Command, SessionCommand};
use clap::Subcommand;
use dkc::types::limits::{NAMESPACE_NAME_BYTES_MAX, NAMESPACE_PERIOD_SECONDS_MAX};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use std::time::Duration;

/// The counters, unless they are those of the default namespace.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ScopeArgs {
    /// Count and read in this namespace; see `dkc namespace`
    #[arg(short = 'n', long, global = true, value_name = "NAME", value_parser = parse_name)]
    pub namespace: Option<String>,
    /// A past period of the namespace: a time in it, in UTC, such as 2026-12-24 or 2026-12-24T18:30, or how long ago that
    /// was, such as 1d
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_at)]
    pub at: Option<At>,
}

/// A time in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// In UTC.
    Date(DateTime),
    /// So long before now.
    Ago(Duration),
}

impl At {
    /// In seconds since 1970.
    #[must_use]
    pub fn seconds(self, now: u64) -> u64 {
        match self {
            At::Date(date) => {
                date.to_zoned(TimeZone::UTC).map_or(u64::MAX, |time| time.timestamp().as_second().max(0) as u64)
            }
            At::Ago(ago) => now.saturating_sub(ago.as_secs()),
        }
    }

    /// As it can be given again.
    #[must_use]
    pub fn text(self) -> String {
        match self {
            At::Date(date) => date.to_string(),
            At::Ago(ago) => format!("{}s", ago.as_secs()),
        }
    }
}

/// Commands for namespaces.
#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Create a namespace. Its settings never change
    ///
    /// If there is one with the same settings already, that is it. CSV output: name, seconds of a period, finished periods
    /// that are kept, lowest and highest count.
    Create {
        /// Its name
        #[arg(value_parser = parse_name)]
        name: String,
        /// Begin anew after each period, such as 10s, 1m, 1h, 1d or 7d. Periods begin at whole multiples of that time
        /// since 1970, in UTC: days at midnight, 7d on Thursdays
        #[arg(long, value_name = "TIME", value_parser = parse_every)]
        every: Option<Duration>,
        /// How many finished periods can be read; the others are deleted
        #[arg(long, value_name = "PERIODS", requires = "every", default_value_t = 1)]
        keep: u32,
        /// Lowest count of a key: what would go below it is refused, unless an increment has a --min of its own
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        min: Option<i64>,
        /// Highest count of a key. With --every, this is a rate limit: `dkc incr` fails with exit code 4 when it is reached.
        /// An increment with a --max of its own has that one instead
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        max: Option<i64>,
    },
    /// Print all namespaces with their settings
    List,
    /// Delete all keys of namespaces at once, however many there are
    Clear {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Remove namespaces with all their keys
    Drop {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

impl Command {
    /// Whether it reads or changes counters.
    #[must_use]
    pub fn is_about_counters(&self) -> bool {
        matches!(
            self,
            Command::Incr { .. }
                | Command::Get { .. }
                | Command::Top { .. }
                | Command::Set { .. }
                | Command::Delete { .. }
                | Command::List { .. }
                | Command::Count(_)
                | Command::Export(_)
                | Command::Import(_)
                | Command::Session(SessionCommand::Forget { .. })
        )
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    match text.len() {
        1..=NAMESPACE_NAME_BYTES_MAX => Ok(text.to_owned()),
        length => Err(format!("a namespace's name has 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, not {length}")),
    }
}

fn parse_every(text: &str) -> Result<Duration, String> {
    let every = whole_time(text).filter(|every| (1..=NAMESPACE_PERIOD_SECONDS_MAX.into()).contains(&every.as_secs()));
    every.ok_or_else(|| "expected a time from 1s to 366d, such as 1m, 1h or 1d".into())
}

fn parse_at(text: &str) -> Result<At, String> {
    let date = text.parse().map(At::Date).ok();
    let at = date.or_else(|| whole_time(text).map(At::Ago));
    at.ok_or_else(|| {
        "expected a date such as 2026-12-24, a time such as 2026-12-24T18:30, or how long ago, such as 1d".into()
    })
}

#[cfg(test)]
mod tests {
    use crate::args::Args;
    use crate::args::scope::*;
    use clap::Parser;

    #[test]
    fn a_period_is_named_by_any_time_in_it() {
        let at = |text: &str| {
            Args::parse_from(["dkc", "top", "-n", "a", "--at", text]).scope.at.expect("given").seconds(100_000)
        };
        assert_eq!(at("1970-01-02"), 86_400);
        assert_eq!(at("1970-01-02T01:30"), 86_400 + 5_400);
        assert_eq!(at("1h"), 96_400);
        assert_eq!(parse_at("365d"), Ok(At::Ago(Duration::from_secs(365 * 86_400))));
        assert!(parse_every("0s").is_err() && parse_every("367d").is_err() && parse_every("366d").is_ok());
        for bad in ["", "yesterday", "2026-13-01", "1", "-1d"] {
            assert!(parse_at(bad).is_err(), "{bad}");
        }
    }
}
