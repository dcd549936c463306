//! The arguments of an increment with an id.

use dkc::types::limits::EVENT_TTL_SECONDS_MAX;
use dkc::types::units::parse_seconds;
use std::ffi::OsString;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct EventArgs {
    /// Event id for deduplication, 1 to 256 bytes. If this id was already used with KEY, nothing changes and the
    /// current count is printed (JSON: "new" is false). In a namespace with periods, pass the event's time with --at
    #[arg(long, conflicts_with_all = ["saturate", "ttl"])]
    pub id: Option<OsString>,
    /// Minimum time for which the id is remembered, in seconds or with a unit (90m, 7d); 24h by default, 35d at most
    #[arg(
        long,
        value_name = "TIME",
        requires = "id",
        conflicts_with_all = ["saturate", "ttl"],
        value_parser = parse_id_ttl
    )]
    pub id_ttl: Option<Duration>,
}

fn parse_id_ttl(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(EVENT_TTL_SECONDS_MAX.into());
    let ttl = parse_seconds(text).map(Duration::from_micros).filter(|ttl| allowed.contains(ttl));
    ttl.ok_or("expected a time from 1s to 35d, in seconds or such as 90m, 24h or 7d")
}
