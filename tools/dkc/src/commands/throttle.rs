//! `throttle`: takes tokens from a bucket.

use crate::args::{Format, ThrottleArgs, UsageError};
use crate::commands::expiry::whole_seconds;
use crate::output::{Row, add_bytes, keys, write_one};
use crate::{EXIT_REFUSED, warn};
use dkc::client::blocking::Client;
use dkc::client::{Decision, Throttle};
use serde_json::json;
use std::io::{self, Write};

/// Asks for the tokens, and prints the decision. Returns the exit code.
///
/// # Errors
/// Those of the cluster; also if the rate or the burst is not possible.
pub(crate) fn run(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &ThrottleArgs,
) -> anyhow::Result<u8> {
    let key = keys::from_argument(&args.key, args.escaped)?;
    let throttle = Throttle::new(args.rate.tokens, args.rate.period, args.burst);
    let throttle = throttle.map_err(|error| UsageError(error.to_string()))?.cost(args.cost).force(args.force);
    let decision = client.throttle(&key, throttle)?;
    if decision.allowed {
        write(out, format, &key, decision)?;
        return Ok(0);
    }

    let advice = match decision.retry_after {
        Some(wait) => format!("try again in {} s", whole_seconds(wait)),
        None => "it never will have enough; raise --burst, or lower --cost".to_owned(),
    };
    warn(&format!("the bucket has {} of the {} tokens needed; {advice}", decision.remaining, args.cost));

    // A script would take a bare number for success. The exit code has to say that it was refused, even if nobody reads
    // the output.
    if format == Format::Json {
        let _ = write(out, format, &key, decision);
    }
    Ok(EXIT_REFUSED)
}

fn write(out: &mut impl Write, format: Format, key: &[u8], decision: Decision) -> io::Result<()> {
    if format == Format::Json {
        let mut object = json!({
            "allowed": decision.allowed,
            "remaining": decision.remaining,
            "retry_after_millis": decision.retry_after.map(|wait| wait.as_millis()),
            "reset_after_millis": decision.reset_after.as_millis(),
        });
        add_bytes(&mut object, "key", key);
        writeln!(out, "{object}")?;
    } else {
        write_one(out, format, &Row { key, count: Some(decision.remaining.cast_signed()) })?;
    }
    out.flush()
}
