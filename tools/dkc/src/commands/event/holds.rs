//! `reserve`, `settle`, `release`, `holds` and `lookup`.

use super::metering::limit_text;
use super::{event_time, increment, keys_of, linked};
use crate::args::{Format, LookupArgs, OneKeyArgs, ReleaseArgs, ReserveArgs, SettleArgs, UsageError};
use crate::commands::change::AtLimit;
use crate::commands::namespace::{is_metered, selected_calendar};
use crate::output::spreadsheet::csv_key;
use crate::output::{add_bytes, keys, periods};
use crate::requests::periods::in_scope;
use crate::{EXIT_REFUSED, warn};
use dkc::client::blocking::Client;
use dkc::client::{
    EventError, EventOptions, IdState, ListedHold, LookupBatch, ReleaseBatch, ReserveBatch, ReserveOptions,
};
use serde_json::{Value, json};
use std::io::{self, Write};

/// What `reserve` and `lookup` print.
struct KeyHolds<'a> {
    key: &'a [u8],
    count: i64,
    held: i64,
    /// `None` without an id.
    state: Option<IdState>,
    /// Whether the limit is printed, even if there is none.
    is_metered: bool,
    limit: Option<i64>,
}

impl KeyHolds<'_> {
    fn add_to(&self, object: &mut Value) {
        add_bytes(object, "key", self.key);
        object["count"] = json!(self.count);
        object["held"] = json!(self.held);
        if let Some(state) = self.state {
            object["state"] = json!(state.name());
        }
        if self.is_metered {
            object["limit"] = json!(self.limit);
        }
    }

    fn write(&self, out: &mut impl Write, format: Format) -> io::Result<()> {
        let mut fields = vec![self.count.to_string(), self.held.to_string()];
        fields.extend(self.state.map(|state| state.name().to_owned()));
        fields.extend(self.is_metered.then(|| limit_text(self.limit, format)));
        match format {
            Format::Text => writeln!(out, "{}", fields.join("\t"))?,
            Format::Csv => writeln!(out, "{},{}", csv_key(self.key), fields.join(","))?,
            Format::Json => {
                let mut object = json!({});
                self.add_to(&mut object);
                writeln!(out, "{object}")?;
            }
        }
        out.flush()
    }
}

/// Runs `reserve`. Returns the exit code, which is 0 only if the amount is held.
///
/// # Errors
/// Those of the cluster; also if the key, the id or the time is invalid.
pub(crate) fn reserve(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &ReserveArgs,
) -> anyhow::Result<u8> {
    let keys = keys_of(&args.hold.keys)?;
    let (scope, precision) = event_time(client)?;
    let options = ReserveOptions::new(args.ttl).maximum(args.max).id_ttl(args.id_ttl).precision(precision);
    let mut batch = ReserveBatch::new(options)?;
    batch.push_call(&linked(&keys), args.amount, args.hold.id.as_encoded_bytes()).map_err(usage)?;
    let reserved = in_scope(client, scope, |client| client.reserve_many(batch)?.remove(0))?;

    // An amount that does not fit leaves its id unused, as `lookup` would say.
    let state = if reserved.limit.is_some() { IdState::Unknown } else { reserved.state };
    let (key, count, held) = (&keys[reserved.key_index], reserved.count, reserved.held);
    let holds = KeyHolds { key, count, held, state: Some(state), is_metered: false, limit: None };
    let at_limit = reserved.limit.map(|limit| AtLimit::new(count, held, args.amount, limit, None));
    warn(&match (reserved.state, &at_limit) {
        (IdState::Held, _) => return Ok(holds.write(out, format).map(|()| 0)?),
        (_, Some(at_limit)) => at_limit.explain_for(&keys, reserved.key_index),
        (IdState::Counted, None) => "this id was already counted, so nothing was reserved".to_owned(),
        (_, None) => "an event with this id was refused, so nothing was reserved; use another id".to_owned(),
    });

    // A script would take bare numbers for success. The exit code has to say that it was refused, even if nobody reads
    // the output.
    if format == Format::Json {
        let mut object = at_limit.map_or_else(|| json!({}), |at_limit| at_limit.json(key));
        holds.add_to(&mut object);
        let _ = writeln!(out, "{object}").and_then(|()| out.flush());
    }
    Ok(EXIT_REFUSED)
}

/// Runs `settle`. Returns the exit code.
///
/// # Errors
/// As for [`reserve`].
pub(crate) fn settle(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &SettleArgs,
) -> anyhow::Result<u8> {
    let keys = keys_of(&args.hold.keys)?;
    let options = EventOptions::default().id_ttl(args.id_ttl).settling();
    increment(client, out, format, &keys, args.amount, args.hold.id.as_encoded_bytes(), options)
}

/// Runs `release`.
///
/// # Errors
/// As for [`reserve`].
pub(crate) fn release(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &ReleaseArgs,
) -> anyhow::Result<()> {
    let keys = keys_of(&args.keys)?;
    let key = &keys[0];
    let released = if let Some(handle) = args.handle {
        client.release_handle(key, handle)?
    } else {
        let (scope, _) = event_time(client)?;
        let mut batch = ReleaseBatch::new();
        batch.push_call(&linked(&keys), args.id.as_deref().unwrap_or_default().as_encoded_bytes()).map_err(usage)?;
        in_scope(client, scope, |client| client.release_many(batch)?.remove(0))?
    };

    let word = if released { "released" } else { "missing" };
    match format {
        Format::Text => writeln!(out, "{word}")?,
        Format::Csv => writeln!(out, "{},{word}", csv_key(key))?,
        Format::Json => {
            let mut object = json!({ "released": released });
            add_bytes(&mut object, "key", key);
            writeln!(out, "{object}")?;
        }
    }
    Ok(())
}

/// Runs `holds`.
///
/// # Errors
/// Those of the cluster; also if the key is invalid.
pub(crate) fn list(client: &mut Client, out: &mut impl Write, format: Format, args: &OneKeyArgs) -> anyhow::Result<()> {
    let calendar = selected_calendar();
    for ListedHold { handle, amount, deadline, .. } in client.holds(keys::from_argument(&args.key, args.escaped)?)? {
        let deadline = periods::time(deadline, calendar.as_ref());
        match format {
            Format::Text => writeln!(out, "{handle}\t{amount}\t{deadline}")?,
            Format::Csv => writeln!(out, "{handle},{amount},{deadline}")?,
            Format::Json => {
                writeln!(out, "{}", json!({"handle": handle.to_string(), "amount": amount, "deadline": deadline}))?;
            }
        }
    }
    Ok(())
}

/// Runs `lookup`.
///
/// # Errors
/// As for [`reserve`].
pub(crate) fn lookup(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &LookupArgs,
) -> anyhow::Result<()> {
    let key = &keys::from_argument(&args.key, args.escaped)?;
    let id = args.id.as_ref().map(|id| id.as_encoded_bytes());
    let mut batch = LookupBatch::new();
    batch.push(key, id).map_err(usage)?;
    let scope = if id.is_some() { event_time(client)?.0 } else { client.scope() };
    let found = in_scope(client, scope, |client| client.lookup_many(batch))?.remove(0);
    let (state, is_metered) = (id.map(|_| found.state), is_metered(client));
    let holds = KeyHolds { key, count: found.count, held: found.held, state, is_metered, limit: found.limit };
    Ok(holds.write(out, format)?)
}

fn usage(error: EventError) -> UsageError {
    UsageError(error.to_string())
}
