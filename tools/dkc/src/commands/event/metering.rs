//! `usage` and `erase`.

use crate::args::{Format, OneKeyArgs, UsageArgs};
use crate::output::spreadsheet::csv_key;
use crate::output::{add_bytes, keys};
use dkc::client::blocking::Client;
use dkc::client::report::{Usage, UsageFilter};
use serde_json::json;
use std::io::Write;

/// A limit as a field of text or CSV.
pub(super) fn limit_text(limit: Option<i64>, format: Format) -> String {
    limit.map_or_else(|| if format == Format::Csv { "" } else { "none" }.to_owned(), |limit| limit.to_string())
}

/// Runs `usage`.
///
/// # Errors
/// Those of the cluster; also if the namespace is not metered.
pub(crate) fn usage(client: &mut Client, out: &mut impl Write, format: Format, args: &UsageArgs) -> anyhow::Result<()> {
    let prefix = args.prefix.as_ref().map(|prefix| keys::from_argument(prefix, args.escaped)).transpose()?;
    let filter =
        UsageFilter { prefix: prefix.unwrap_or_default(), above_percent: args.above, groups_only: args.groups };
    for Usage { key, count, held, limit, .. } in client.usage(filter)? {
        match format {
            Format::Text => writeln!(out, "{}\t{count}\t{held}\t{}", keys::escape(&key), limit_text(limit, format))?,
            Format::Csv => writeln!(out, "{},{count},{held},{}", csv_key(&key), limit_text(limit, format))?,
            Format::Json => {
                let mut object = json!({"count": count, "held": held, "limit": limit});
                add_bytes(&mut object, "key", &key);
                writeln!(out, "{object}")?;
            }
        }
    }
    Ok(())
}

/// Runs `erase`.
///
/// # Errors
/// Those of the cluster. What was erased until then stays erased.
pub(crate) fn erase(
    client: &mut Client,
    out: &mut impl Write,
    format: Format,
    args: &OneKeyArgs,
) -> anyhow::Result<()> {
    let key = keys::from_argument(&args.key, args.escaped)?;
    let erased = client.erase(&key)?;
    match format {
        Format::Text => writeln!(out, "{erased}")?,
        Format::Csv => writeln!(out, "{},{erased}", csv_key(&key))?,
        Format::Json => {
            let mut object = json!({ "erased": erased });
            add_bytes(&mut object, "key", &key);
            writeln!(out, "{object}")?;
        }
    }
    Ok(())
}
