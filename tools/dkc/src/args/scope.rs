//! Which counters a command is about.

use super::event::parse_id_ttl_seconds;
use super::nodes::whole_time;
use super::{Command, GLOBAL_OPTIONS, SessionCommand, SetUserArgs, UsageError, UserCommand};
use clap::Subcommand;
use dkc::client::CalendarUnit;
use dkc::types::consistency::ReadConsistency;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::{NAMESPACE_NAME_BYTES_MAX, NAMESPACE_PERIOD_SECONDS_MAX};
use jiff::SignedDuration;
use jiff::civil::{Date, date};
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::{Disambiguation, Offset};
use std::time::Duration;

/// Namespace and period.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ScopeArgs {
    /// Count and read in this namespace; see `dkc namespace`
    #[arg(
        short = 'n',
        long,
        global = true,
        help_heading = GLOBAL_OPTIONS,
        value_name = "NAME",
        value_parser = parse_name
    )]
    pub namespace: Option<String>,
    /// Select a period of the namespace by a time within it: 2026-12-24 or 2026-12-24T18:30 (in the namespace's time
    /// zone, or UTC if it has none), 2026-12-24T18:30:00-08:00, or a month such as 2026-12. Relative times such as 90m,
    /// 1d or yesterday count back from the cluster's clock. A date or a month must lie within one period
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "TIME", value_parser = parse_at)]
    pub at: Option<At>,
}

/// A time in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// A point in time.
    Time(UnixSeconds),
    /// A time without an offset, as if it were in UTC.
    Local(UnixSeconds),
    /// A date, by its first second, as if it were in UTC.
    Date(UnixSeconds),
    /// A date in a named time zone, by its first and its last second.
    ZonedDate(UnixSeconds, UnixSeconds),
    /// The date of today, or of so many days before.
    DaysAgo(u8),
    /// A month, by its first and its last second, as if they were in UTC.
    Month(UnixSeconds, UnixSeconds),
    /// A length of time before now.
    Ago(Duration),
}

/// The length of periods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Every {
    /// A number of seconds.
    Fixed(u32),
    /// Calendar periods.
    Calendar(CalendarUnit),
}

/// Commands for namespaces.
#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Create a namespace
    ///
    /// Also succeeds if the namespace already exists with the same settings; use `dkc namespace set` to change them.
    /// CSV output: name, period length in seconds (or a calendar, such as `month in UTC`), number of past periods
    /// retained, lower bound, upper bound.
    Create {
        /// The namespace's name
        #[arg(value_parser = parse_name)]
        name: String,
        /// Reset the counts every calendar `day`, `week` (starting on Monday) or `month` in --zone, or at a fixed
        /// interval such as 10s, 1m, 1h, 1d or 1w. Fixed intervals are aligned to the Unix epoch (UTC), so 1w periods
        /// begin on Thursdays
        #[arg(long, value_name = "TIME", value_parser = parse_every)]
        every: Option<Every>,
        /// The time zone of `day`, `week` and `month`, such as Europe/Berlin; UTC by default
        #[arg(long, value_name = "ZONE", requires = "every")]
        zone: Option<String>,
        /// Number of past periods to retain; older ones are deleted. The default is 12 for `month`, and otherwise 1.
        /// Without this option, an existing namespace may have any retention
        #[arg(long, value_name = "PERIODS", requires = "every")]
        keep: Option<u32>,
        /// Lower bound for each key's count. An increment that would go below it is refused, unless it has its own
        /// --min
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        min: Option<i64>,
        /// Upper bound for each key's count, or `none`. With --every, this is a rate limit: `dkc incr` fails with exit
        /// code 4 once it is reached. An increment's own --max overrides it, except with --metered
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true, value_parser = parse_max)]
        max: Option<i64>,
        /// Minimum time for which event ids are remembered, unless an event has its own --id-ttl: at most 35d, or the
        /// retention. The default is 24h. Without this option, an existing namespace may have any id TTL
        #[arg(long, value_name = "TIME", value_parser = parse_id_ttl_seconds)]
        id_ttl: Option<u32>,
        /// Give each key a limit of its own, and allow --also. The namespaces NAME:limits and NAME:topups are created
        /// with it, and store the limits. --max is the limit of keys without a / that have none; without it, a new
        /// namespace has 0, and an existing one may have any. Without --every, top-ups are prepaid credit
        #[arg(long)]
        metered: bool,
        /// Keep all keys in one shard, which makes ranks and ranges fast in any cluster. The namespace can then use only one
        /// core, and one store's share of the memory and of a quota. Without this option, an existing namespace may be
        /// either
        #[arg(long, conflicts_with = "metered")]
        one_shard: bool,
    },
    /// Change the bounds, retention, id TTL or time zone of a namespace, keeping its counts
    ///
    /// Settings that you omit stay unchanged. When the command returns, the change is in effect on every node. A count
    /// outside the new bounds is kept, but can only move towards them. The period length cannot be changed.
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Set {
        /// The namespace's name
        name: String,
        /// Lower bound for each key's count, or `none`
        #[arg(long, group = "settings", value_name = "COUNT", allow_negative_numbers = true, value_parser = parse_min)]
        min: Option<i64>,
        /// Upper bound for each key's count, or `none`
        #[arg(long, group = "settings", value_name = "COUNT", allow_negative_numbers = true, value_parser = parse_max)]
        max: Option<i64>,
        /// Number of past periods to retain. Lowering it deletes the older periods; raising it does not bring them back
        #[arg(long, group = "settings", value_name = "PERIODS")]
        keep: Option<u32>,
        /// Minimum time for which new event ids are remembered, unless an event has its own --id-ttl: at most 35d, or
        /// the retention. A node that has not heard of the change yet still uses the old time
        #[arg(long, group = "settings", value_name = "TIME", value_parser = parse_id_ttl_seconds)]
        id_ttl: Option<u32>,
        /// The time zone of calendar periods. The server reloads the zone's rules, which take effect after the next
        /// period
        #[arg(long, group = "settings", value_name = "ZONE")]
        zone: Option<String>,
    },
    /// Make the counts of past periods final
    ///
    /// Writes to these periods fail with PeriodClosed, but live holds can still settle. The command waits for them, up
    /// to --timeout. Once it succeeds, linearizable reads of these periods no longer change, although retention and
    /// `drop` still delete them. It is safe to run the command again.
    Close {
        /// The namespace's name
        name: String,
        /// The newest period to close, in the format of --at, such as 2026-12. It must have ended. All earlier periods
        /// are closed too
        #[arg(long, value_name = "TIME", value_parser = parse_at)]
        through: At,
        /// End the live holds of these periods instead of waiting for them. Their work is not counted
        #[arg(long)]
        force: bool,
    },
    /// Allow writes to a closed period again, until the next `close` that covers it
    ///
    /// Only one period can be reopened at a time, unless you reopen all. Reopening also cancels an incomplete closing.
    Reopen {
        /// The namespace's name
        name: String,
        // It replaces the global option, so that a line of a script can have it too.
        /// The period to reopen, by a time within it, such as 2026-11
        #[arg(long, value_name = "TIME", value_parser = parse_at)]
        at: Option<At>,
        /// Reopen all periods
        #[arg(long)]
        all: bool,
    },
    /// Print all namespaces with their settings
    List,
    /// Delete all keys in the given namespaces in one step, regardless of the number of keys
    ///
    /// A namespace with closed periods is refused until `dkc namespace reopen NAME --all`. A metered namespace
    /// without periods cannot be cleared, because that would return all credit that was spent.
    Clear {
        /// The namespaces to clear
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Remove namespaces with all their keys
    Drop {
        /// The namespaces to remove
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// What a command does with `--namespace` and `--at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScopeUse {
    /// It needs a client that has selected the namespace and the period.
    Selected,
    /// It has taken the options as arguments. The namespace need not exist.
    Taken,
    /// They cannot change its result.
    Unrelated,
}

impl ScopeArgs {
    /// Checks that no period is given.
    ///
    /// # Errors
    /// There is one.
    pub fn refuse_period(&self) -> Result<(), UsageError> {
        match self.at {
            Some(_) => Err(UsageError("--at is for commands that read or change counts".to_owned())),
            None => Ok(()),
        }
    }
}

impl Command {
    /// Whether the command is a local read.
    #[must_use]
    pub fn consistency(&self) -> ReadConsistency {
        ReadConsistency::of(matches!(self, Command::Get { local: true, .. } | Command::Top { local: true, .. }))
    }

    /// Gives `--namespace` and `--at` to the command. There is no catch-all arm, so each new command has to choose.
    ///
    /// # Errors
    /// The command would change more than the options name.
    pub fn apply_scope(&mut self, scope: &ScopeArgs) -> Result<ScopeUse, UsageError> {
        match self {
            Command::Incr { .. }
            | Command::Get { .. }
            | Command::Top { .. }
            | Command::Rank { .. }
            | Command::Set { .. }
            | Command::Expire(_)
            | Command::Ttl(_)
            | Command::Throttle(_)
            | Command::Reserve(_)
            | Command::Settle(_)
            | Command::Release(_)
            | Command::Holds(_)
            | Command::Lookup(_)
            | Command::Usage(_)
            | Command::Correct(_)
            | Command::Delete { .. }
            | Command::List { .. }
            | Command::Count(_)
            | Command::Export(_)
            | Command::Import(_)
            | Command::Backup(_)
            | Command::Session(SessionCommand::Forget { .. }) => Ok(ScopeUse::Selected),

            Command::Erase(_) if scope.at.is_some() => {
                Err(UsageError("erase covers all periods, so leave out --at; `dkc delete` covers one".to_owned()))
            }
            Command::Erase(_) => Ok(ScopeUse::Selected),

            // These commands take the options as arguments of their own.
            Command::Restore(restore) => {
                restore.scope = scope.clone();
                Ok(ScopeUse::Taken)
            }
            Command::User(UserCommand::Create { namespace, .. } | UserCommand::Set(SetUserArgs { namespace, .. })) => {
                if namespace.is_empty() {
                    namespace.extend(scope.namespace.clone());
                }
                scope.refuse_period().map(|()| ScopeUse::Taken)
            }
            Command::Namespace(NamespaceCommand::Reopen { at, all, .. }) => {
                *at = at.or(scope.at);
                if *all == at.is_some() {
                    return Err(UsageError("give either --at TIME, to reopen one period, or --all".to_owned()));
                }
                Ok(ScopeUse::Taken)
            }

            // These commands change all periods of a namespace, which is more than --at names.
            Command::Namespace(
                NamespaceCommand::Set { .. }
                | NamespaceCommand::Close { .. }
                | NamespaceCommand::Clear { .. }
                | NamespaceCommand::Drop { .. },
            ) => scope.refuse_period().map(|()| ScopeUse::Unrelated),

            Command::Resolve { .. }
            | Command::Namespace(NamespaceCommand::Create { .. } | NamespaceCommand::List)
            | Command::User(UserCommand::List | UserCommand::Drop { .. })
            | Command::Session(SessionCommand::List { .. })
            | Command::Status { .. }
            | Command::Hot(_)
            | Command::Node(_)
            | Command::Cluster(_)
            | Command::Inspect(_)
            | Command::Completions { .. } => Ok(ScopeUse::Unrelated),
        }
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    match text.len() {
        1..=NAMESPACE_NAME_BYTES_MAX => Ok(text.to_owned()),
        length => Err(format!("a namespace's name has 1 to {NAMESPACE_NAME_BYTES_MAX} bytes, not {length}")),
    }
}

fn parse_min(text: &str) -> Result<i64, String> {
    parse_limit(text, i64::MIN)
}

fn parse_max(text: &str) -> Result<i64, String> {
    parse_limit(text, i64::MAX)
}

fn parse_limit(text: &str, none: i64) -> Result<i64, String> {
    if text == "none" { Ok(none) } else { text.parse().map_err(|_| "expected an integer, or none".into()) }
}

fn parse_every(text: &str) -> Result<Every, String> {
    let every = whole_time(text).filter(|every| (1..=NAMESPACE_PERIOD_SECONDS_MAX.into()).contains(&every.as_secs()));
    let fixed = every.map(|every| Every::Fixed(every.as_secs() as u32));
    let every = CalendarUnit::named(text).map(Every::Calendar).or(fixed);
    every.ok_or_else(|| {
        "expected day, week, month, or a time from 1s to 366d, such as 1m, 1h or 1d; there is no calendar year, so \
         count by month with --keep 12, and read with --periods 12"
            .into()
    })
}

fn parse_at(text: &str) -> Result<At, String> {
    let ago = match text {
        "today" => return Ok(At::DaysAgo(0)),
        "yesterday" => return Ok(At::DaysAgo(1)),
        "now" => Some(Duration::ZERO),
        // A plus sign would suggest the future.
        _ if text.starts_with('+') => None,
        _ => whole_time(text),
    };
    ago.map(At::Ago).or_else(|| parse_month(text)).map_or_else(|| parse_time(text), Ok)
}

/// Parses a month such as `2026-12`.
fn parse_month(text: &str) -> Option<At> {
    let first = Date::strptime("%Y-%m-%d", format!("{text}-01")).ok()?;
    let start = first.duration_since(date(1970, 1, 1));
    let end = start + SignedDuration::from_hours(24) * first.days_in_month().into();
    Some(At::Month(UnixSeconds(start.as_secs().try_into().ok()?), UnixSeconds((end.as_secs() - 1).try_into().ok()?)))
}

/// Parses a date or a time of RFC 3339 or RFC 9557.
fn parse_time(text: &str) -> Result<At, String> {
    const EXPECTED: &str = "expected a month such as 2026-12, a date such as 2026-12-24, a time such as \
        2026-12-24T18:30 or 2026-12-24T18:30:00-08:00, or how long ago, such as 1d";
    // The parser would skip annotations such as [u-ca=hebrew].
    if text.contains('=') {
        return Err(EXPECTED.to_owned());
    }
    let pieces = Pieces::parse(text).map_err(|_| EXPECTED)?;
    let unix = |seconds: i64| UnixSeconds(seconds.try_into().unwrap_or(0));
    if pieces.time_zone_annotation().is_some() {
        let zoned = DateTimeParser::new().disambiguation(Disambiguation::Reject).parse_zoned_datetime(text);
        let zoned = zoned.map_err(|error| format!("{error}; give only an offset, as in 2026-12-24T18:30:00-08:00"))?;
        let time = unix(zoned.timestamp().as_second());
        if pieces.time().is_some() {
            return Ok(At::Time(time));
        }
        return Ok(At::ZonedDate(time, unix(zoned.end_of_day().map_err(|_| EXPECTED)?.timestamp().as_second())));
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    let time = unix(local.duration_since(date(1970, 1, 1).into()).as_secs() - i64::from(offset.seconds()));
    Ok(match (pieces.time(), pieces.offset()) {
        (None, _) => At::Date(time),
        (Some(_), None) => At::Local(time),
        (Some(_), Some(_)) => At::Time(time),
    })
}

#[cfg(test)]
mod tests {
    use crate::args::Args;
    use crate::args::scope::*;
    use clap::Parser;

    fn at(text: &str) -> At {
        Args::parse_from(["dkc", "top", "-n", "a", "--at", text]).scope.at.expect("given")
    }

    #[test]
    fn a_time_means_what_its_offset_says() {
        for (text, seconds) in [
            ("1970-01-02 01:30:00.9Z", 86_400 + 5_400),
            ("1970-01-01T23:30:00-08:00", 86_400 + 27_000),
            ("1970-01-02T08:00:00+09:00", 86_400 - 3_600),
            ("1970-01-02T01:00[+01:00]", 86_400),
            ("1970-01-02T00:00[UTC]", 86_400),
        ] {
            assert_eq!(at(text), At::Time(UnixSeconds(seconds)), "{text}");
        }
        assert_eq!(at("1970-01-02T01:30"), At::Local(UnixSeconds(86_400 + 5_400)));
    }

    #[test]
    fn a_date_is_not_a_time() {
        assert_eq!([at("1970-01-02"), at("1960-05-05")], [86_400, 0].map(|start| At::Date(UnixSeconds(start))));
        assert_eq!(at("1970-01-02[+01:00]"), At::ZonedDate(UnixSeconds(82_800), UnixSeconds(82_800 + 86_399)));
        assert_eq!([at("today"), at("yesterday")], [0, 1].map(At::DaysAgo));
    }

    #[test]
    fn a_month_has_all_its_days() {
        assert_eq!(at("1970-02"), At::Month(UnixSeconds(31 * 86_400), UnixSeconds(59 * 86_400 - 1)));
    }

    #[test]
    fn invalid_times_and_unsupported_annotations_are_refused() {
        let annotated = ["2026-12-24T10:00[u-ca=hebrew]", "2026-12-24T10:00[No/Where]", "2026-12-24T10:00+02:00[UTC]"];
        for bad in ["", "2026-13-01", "2026-13", "12-24", "2026", "1", "-1d", "+1d", "tomorrow", "2026-12-24 junk"]
            .into_iter()
            .chain(annotated)
        {
            assert!(parse_at(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn lengths_of_time_have_units_up_to_weeks() {
        for (text, seconds) in [("1h", 3_600), ("365d", 365 * 86_400), ("2w", 14 * 86_400)] {
            assert_eq!(at(text), At::Ago(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_every("1w"), parse_every("7d"));
        assert!(parse_every("0s").is_err() && parse_every("367d").is_err() && parse_every("366d").is_ok());
    }
}
