//! The arguments of the commands with an event id.

use clap::value_parser;
use dkc::client::HoldHandle;
use dkc::types::limits::HOLD_TTL_SECONDS_MAX;
use dkc::types::units::parse_seconds;
use std::ffi::OsString;
use std::time::Duration;

const ALSO_HELP: &str = "In a metered namespace: apply the same to this key of the group too, all or none; can be \
                         repeated up to 8 times. One of the keys must be the group itself, such as acme for \
                         acme/team:red. A settle or a release must repeat all keys of its reserve";

#[derive(clap::Args, Debug)]
pub struct EventArgs {
    /// Event id for deduplication, 1 to 256 bytes. If this id was already used with KEY, nothing changes and the
    /// current count is printed (JSON: "new" is false). In a namespace with periods, pass the event's time with --at
    #[arg(long, conflicts_with_all = ["saturate", "ttl"])]
    pub id: Option<OsString>,
    /// Minimum time for which the id is remembered, in seconds or with a unit (90m, 7d): at most 35d, or the
    /// namespace's retention [default: that of the namespace, or 24h]
    #[arg(
        long,
        value_name = "TIME",
        requires = "id",
        conflicts_with_all = ["saturate", "ttl"],
        value_parser = parse_id_ttl
    )]
    pub id_ttl: Option<Duration>,
    #[arg(long, value_name = "KEY", requires = "id", conflicts_with_all = ["saturate", "ttl"], help = ALSO_HELP)]
    pub also: Vec<OsString>,
}

/// The keys of one call.
#[derive(clap::Args, Debug)]
pub struct CallKeyArgs {
    /// The key
    pub key: OsString,
    #[arg(long, value_name = "KEY", help = ALSO_HELP)]
    pub also: Vec<OsString>,
    /// Keys are in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

#[derive(clap::Args, Debug)]
pub struct HoldArgs {
    #[command(flatten)]
    pub keys: CallKeyArgs,
    /// The event id of the work, 1 to 256 bytes. In a namespace with periods, also pass the time at which the work
    /// began with --at. Use the same id and time for all its steps
    #[arg(long)]
    pub id: OsString,
}

#[derive(clap::Args, Debug)]
pub struct ReleaseArgs {
    #[command(flatten)]
    pub keys: CallKeyArgs,
    /// The event id of the reservation. In a namespace with periods, also pass its time with --at
    #[arg(long, required_unless_present = "handle")]
    pub id: Option<OsString>,
    /// Instead of --id: a handle that `dkc holds KEY` has printed. All holds that are linked with it end too
    #[arg(long, conflicts_with_all = ["id", "also"])]
    pub handle: Option<HoldHandle>,
}

#[derive(clap::Args, Debug)]
pub struct CorrectArgs {
    #[command(flatten)]
    pub keys: CallKeyArgs,
    /// The amount to add; a negative amount subtracts
    #[arg(allow_negative_numbers = true)]
    pub amount: i64,
    /// The id of the correction, such as a ticket number, 1 to 256 bytes. In a namespace with periods, also pass the
    /// period with --at
    #[arg(long)]
    pub id: OsString,
}

#[derive(clap::Args, Debug)]
pub struct OneKeyArgs {
    /// The key
    pub key: OsString,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

#[derive(clap::Args, Debug)]
pub struct UsageArgs {
    /// Print only keys whose count plus holds has reached this percentage of their limit. Not in a period that
    /// has ended
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub above: Option<u32>,
    /// Print only keys without a /, such as customers without their teams and users
    #[arg(long)]
    pub groups: bool,
    /// Print only keys that begin with PREFIX
    #[arg(long)]
    pub prefix: Option<OsString>,
    /// PREFIX is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

#[derive(clap::Args, Debug)]
pub struct ReserveArgs {
    #[command(flatten)]
    pub hold: HoldArgs,
    /// The estimate to hold, at least 1
    #[arg(allow_negative_numbers = true, value_parser = value_parser!(i64).range(1..))]
    pub amount: i64,
    /// The hold expires after this time, in seconds or with a unit (90s, 5m, 2h); 24h at most
    #[arg(long, value_name = "TIME", value_parser = parse_hold_ttl)]
    pub ttl: Duration,
    /// The maximum for the count plus all its holds [default: that of the namespace]. It can only lower a stored
    /// limit
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    pub max: Option<i64>,
    /// The --id-ttl that you will pass to `dkc settle`. It decides whether the time in --at is too old
    #[arg(long, value_name = "TIME", value_parser = parse_id_ttl)]
    pub id_ttl: Option<Duration>,
}

#[derive(clap::Args, Debug)]
pub struct SettleArgs {
    #[command(flatten)]
    pub hold: HoldArgs,
    /// The actual amount, at least 0. It may differ from the estimate
    #[arg(allow_negative_numbers = true, value_parser = value_parser!(i64).range(0..))]
    pub amount: i64,
    /// Minimum time for which the id is remembered, in seconds or with a unit (90m, 7d): at most 35d, or the
    /// namespace's retention [default: that of the namespace, or 24h]
    #[arg(long, value_name = "TIME", value_parser = parse_id_ttl)]
    pub id_ttl: Option<Duration>,
}

#[derive(clap::Args, Debug)]
pub struct LookupArgs {
    /// The key
    pub key: OsString,
    /// Also print the state of this event id. In a namespace with periods, pass its time with --at
    #[arg(long)]
    pub id: Option<OsString>,
    /// KEY is in escaped form: \xNN for a byte, \\ for a backslash
    #[arg(long)]
    pub escaped: bool,
}

fn parse_percent(text: &str) -> Result<u32, &'static str> {
    text.strip_suffix('%').unwrap_or(text).parse().map_err(|_| "expected a whole percentage, such as 80")
}

/// The upper limit depends on the namespace, so the cluster checks it.
fn parse_id_ttl(text: &str) -> Result<Duration, &'static str> {
    parse_up_to(text, u32::MAX).ok_or("expected a time of at least 1s, in seconds or such as 90m, 24h or 7d")
}

pub(super) fn parse_id_ttl_seconds(text: &str) -> Result<u32, &'static str> {
    parse_id_ttl(text).map(|ttl| ttl.as_micros().div_ceil(1_000_000) as u32)
}

fn parse_hold_ttl(text: &str) -> Result<Duration, &'static str> {
    parse_up_to(text, HOLD_TTL_SECONDS_MAX).ok_or("expected a time from 1s to 24h, in seconds or such as 90s, 5m or 2h")
}

fn parse_up_to(text: &str, seconds_max: u32) -> Option<Duration> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(seconds_max.into());
    parse_seconds(text).map(Duration::from_micros).filter(|ttl| allowed.contains(ttl))
}
