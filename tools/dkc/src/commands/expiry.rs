//! Commands for keys that expire: `incr --ttl`, `set --ttl`, `expire` and `ttl`.

use crate::args::Format;
use crate::output::spreadsheet::csv_key;
use crate::output::{Row, json_of, write_one};
use dkc::client::blocking::Client;
use dkc::client::{ClientError, TimeToLive};
use dkc::types::error::ErrorCode;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::time::Duration;

/// The field of a JSON object with the time until its key expires.
pub(crate) const TTL_FIELD: &str = "ttl_millis";

/// Sets or removes the TTL of a key.
///
/// # Errors
/// Those of the cluster; also if the key does not exist.
pub(crate) fn expire(client: &mut Client, key: &[u8], ttl: Option<Duration>) -> Result<TimeToLive, ClientError> {
    let missing = || {
        let text = "the key does not exist; `dkc incr --ttl` and `dkc set --ttl` create one that expires".to_owned();
        ClientError::Refused { code: ErrorCode::Refused, text }
    };
    Ok(TimeToLive { count: client.expire(key, ttl)?.ok_or_else(missing)?, time_left: ttl })
}

/// Prints the new count of `incr` or `set`. Only JSON has the TTL, if it is known.
pub(crate) fn write_count(out: &mut impl Write, format: Format, key: &[u8], state: TimeToLive) -> io::Result<()> {
    match format {
        Format::Json if state.time_left.is_some() => writeln!(out, "{}", json_with_ttl(key, Some(state))),
        _ => write_one(out, format, &Row { key, count: Some(state.count) }),
    }
}

/// Prints the TTL of a key, which may not exist.
pub(crate) fn write_ttl(out: &mut impl Write, format: Format, key: &[u8], state: Option<TimeToLive>) -> io::Result<()> {
    let seconds = match state.map(|state| state.time_left) {
        Some(Some(left)) => whole_seconds(left).to_string(),
        Some(None) => "never".to_owned(),
        None => "missing".to_owned(),
    };
    match format {
        Format::Text => writeln!(out, "{seconds}"),
        Format::Csv => writeln!(out, "{},{seconds}", csv_key(key)),
        Format::Json => writeln!(out, "{}", json_with_ttl(key, state)),
    }
}

/// Rounded up, so that a script which waits for so long finds the key expired.
pub(crate) fn whole_seconds(time: Duration) -> u128 {
    time.as_millis().div_ceil(1_000)
}

fn json_with_ttl(key: &[u8], state: Option<TimeToLive>) -> Value {
    let mut object = json_of(&Row { key, count: state.map(|state| state.count) });
    object[TTL_FIELD] = json!(state.and_then(|state| state.time_left).map(|left| left.as_millis()));
    object
}
