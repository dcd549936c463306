//! Prints keys and counts.

pub(crate) mod backups;
pub(crate) mod health;
pub(crate) mod live;
pub(crate) mod nodes;
pub(crate) mod outage;
pub(crate) mod overwrite;
pub(crate) mod periods;
pub(crate) mod quotas;
pub(crate) mod recent;
pub(crate) mod series;
pub(crate) mod shell;
pub(crate) mod spreadsheet;
pub(crate) mod stdout;
pub(crate) mod terminal;
pub(crate) mod time_left;

use crate::args::Format;
pub(crate) use crate::keys;
pub(crate) use crate::output::spreadsheet::csv_field;
use data_encoding::BASE64;
use dkc::client::report::{Rank, RowsAround};
use dkc::client::request_id::RequestId;
use dkc::client::resolved::{Fate, Resolved};
use dkc::types::escape::escape_for_display;
use dkc::types::operation::KeyState;
use dkc::wire::client::{Resolution, ResolvedPart};
use keys::escape;
use serde_json::{Value, json};
use spreadsheet::csv_key;
use std::io::{self, IsTerminal, Write};
use terminal::JsonEscaper;

/// The field of a JSON object with the deadline of its key, in milliseconds since 1970.
pub(crate) const DEADLINE_FIELD: &str = "expires_at_millis";

/// A key and its count; `None` if it does not exist.
pub(crate) struct Row<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) count: Option<i64>,
}

/// Prints the result for a single key.
pub(crate) fn write_one(out: &mut impl Write, format: Format, row: &Row<'_>) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "{}", row.count.unwrap_or(0)),
        Format::Json => writeln!(out, "{}", json_of(row)),
        Format::Csv => write_csv(out, row),
    }
}

/// Prints the results for any number of keys.
pub(crate) fn write_many(out: &mut impl Write, format: Format, rows: &[Row<'_>]) -> io::Result<()> {
    match format {
        Format::Text if io::stdout().is_terminal() => rows.iter().try_for_each(|row| {
            out.write_all(escape_for_display(row.key).as_bytes())?;
            end_row(out, b'\t', row)
        }),
        Format::Text => rows.iter().try_for_each(|row| write_text(out, row)),
        Format::Json => writeln!(out, "{}", rows.iter().map(json_of).collect::<Value>()),
        Format::Csv => rows.iter().try_for_each(|row| write_csv(out, row)),
    }
}

/// Prints the results for the keys of a command line: one is printed without its key.
pub(crate) fn write_one_or_many(out: &mut impl Write, format: Format, rows: &[Row<'_>]) -> io::Result<()> {
    match rows {
        [row] => write_one(out, format, row),
        rows => write_many(out, format, rows),
    }
}

/// Prints the rank of a key; `None` if the key does not exist.
pub(crate) fn write_rank(out: &mut impl Write, format: Format, key: &[u8], rank: Option<Rank>) -> io::Result<()> {
    let (position, count) = rank.map(|rank| (rank.position, rank.count)).unzip();
    let text = position.map_or_else(|| "missing".to_owned(), |position| position.to_string());
    match format {
        Format::Text => writeln!(out, "{text}"),
        Format::Csv => writeln!(out, "{},{},{text}", csv_key(key), count.unwrap_or(0)),
        Format::Json => writeln!(out, "{}", json_with_rank(&Row { key, count }, position)),
    }
}

/// Prints the rows around a key, each with its rank; `None` if the key does not exist.
pub(crate) fn write_around(out: &mut impl Write, format: Format, found: Option<&RowsAround>) -> io::Result<()> {
    let mut rows = found.into_iter().flat_map(|found| found.rows.iter().zip(found.first_position..));
    match format {
        Format::Text if found.is_none() => writeln!(out, "missing"),
        Format::Text => rows.try_for_each(|((key, count), rank)| writeln!(out, "{}\t{count}\t{rank}", escape(key))),
        Format::Csv => rows.try_for_each(|((key, count), rank)| writeln!(out, "{},{count},{rank}", csv_key(key))),
        Format::Json => {
            let objects =
                rows.map(|((key, count), rank)| json_with_rank(&Row { key, count: Some(*count) }, Some(rank)));
            writeln!(out, "{}", objects.collect::<Value>())
        }
    }
}

fn json_with_rank(row: &Row<'_>, rank: Option<u64>) -> Value {
    let mut object = json_of(row);
    object["rank"] = json!(rank);
    object
}

/// Prints a key and its count as one of many lines. Only JSON has its deadline.
pub(crate) fn write_line(out: &mut impl Write, format: Format, key: &[u8], state: KeyState) -> io::Result<()> {
    let row = Row { key, count: Some(state.count) };
    match format {
        Format::Text => write_text(out, &row),
        Format::Json if state.deadline.is_none() && is_plain(key) => {
            out.write_all(br#"{"count":"#)?;
            serde_json::to_writer(&mut *out, &state.count)?;
            [&br#","found":true,"key":""#[..], key, b"\"}\n"].into_iter().try_for_each(|part| out.write_all(part))
        }
        Format::Json => {
            let mut object = json_of(&row);
            if let Some(deadline) = state.deadline {
                object[DEADLINE_FIELD] = json!(deadline.0);
            }
            writeln!(JsonEscaper::new(out, format), "{object}")
        }
        Format::Csv => write_csv(out, &row),
    }
}

/// Whether neither text nor JSON escapes any byte of a key.
fn is_plain(key: &[u8]) -> bool {
    keys::has_only(key, |byte| byte.is_ascii_graphic() & (byte != b'\\') & (byte != b'"'))
}

fn write_text(out: &mut impl Write, row: &Row<'_>) -> io::Result<()> {
    if is_plain(row.key) { out.write_all(row.key) } else { out.write_all(escape(row.key).as_bytes()) }?;
    end_row(out, b'\t', row)
}

fn write_csv(out: &mut impl Write, row: &Row<'_>) -> io::Result<()> {
    // Such a key needs neither quotes nor escapes.
    let is_simple = row.key.first().is_some_and(u8::is_ascii_alphanumeric)
        && keys::has_only(row.key, |byte| byte.is_ascii_alphabetic() | (b'-'..=b':').contains(&byte) | (byte == b'_'));
    if is_simple { out.write_all(row.key) } else { out.write_all(csv_key(row.key).as_bytes()) }?;
    end_row(out, b',', row)
}

/// Writes the count of a row. `writeln!` would slow down exports.
fn end_row(out: &mut impl Write, separator: u8, row: &Row<'_>) -> io::Result<()> {
    out.write_all(&[separator])?;
    serde_json::to_writer(&mut *out, &row.count.unwrap_or(0))?;
    out.write_all(b"\n")
}

pub(crate) fn json_of(row: &Row<'_>) -> Value {
    let mut object = json!({"count": row.count.unwrap_or(0), "found": row.count.is_some()});
    add_bytes(&mut object, "key", row.key);
    object
}

/// Adds bytes to a JSON object: as text called `name`, or called `name_base64` if they are not UTF-8.
pub(crate) fn add_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => object[name] = json!(text),
        Err(_) => object[format!("{name}_base64")] = json!(BASE64.encode(bytes)),
    }
}

/// Prints the outcome of a request: a sentence as text, one object as JSON, one line per shard as CSV.
///
/// A *fenced* part was not applied, and never will be. A part's index is that of the log entry that applied or fenced
/// it, or 0 if it is forgotten. `first_position` is the position of an applied part's first increment in that entry.
pub(crate) fn write_resolved(
    out: &mut impl Write,
    format: Format,
    id: &RequestId,
    resolved: &Resolved,
) -> io::Result<()> {
    let word = |resolution: Resolution| match resolution {
        Resolution::Applied => "applied",
        Resolution::Fenced => "not applied",
        Resolution::Forgotten => "forgotten",
    };

    let of = id.increments;
    match format {
        Format::Text => match resolved.fate {
            Fate::Applied { overflowed: 0 } => writeln!(out, "applied"),
            Fate::Applied { overflowed } => {
                writeln!(out, "applied, except {overflowed} of {of} increments that would have overflowed")
            }
            Fate::NotApplied => writeln!(out, "not applied, and never will be"),
            Fate::Partly { applied, overflowed } => writeln!(
                out,
                "{applied} of {of} increments were processed, and {overflowed} of these overflowed; the others never \
                 will be applied"
            ),
            Fate::Forgotten => writeln!(out, "forgotten: the client already had the reply"),
        },
        Format::Json => {
            // `applied` is printed as `decided`, and includes the increments that overflowed. For a forgotten request
            // the numbers are not known, and printed as 0.
            let (fate, applied, overflowed) = match resolved.fate {
                Fate::Applied { overflowed } => ("applied", of, overflowed),
                Fate::NotApplied => ("not applied", 0, 0),
                Fate::Partly { applied, overflowed } => ("partly applied", applied, overflowed),
                Fate::Forgotten => ("forgotten", 0, 0),
            };
            let part = |part: &ResolvedPart| {
                json!({
                    "shard": part.shard.0,
                    "resolution": word(part.resolution),
                    "index": part.applied_index.0,
                    "first_position": part.first_position,
                    "increments": part.increments,
                    "overflowed": part.overflowed,
                })
            };
            let parts: Value = resolved.parts.iter().map(part).collect();
            let object =
                json!({"fate": fate, "decided": applied, "increments": of, "overflowed": overflowed, "parts": parts});
            writeln!(out, "{object}")
        }
        Format::Csv => resolved.parts.iter().try_for_each(|part| {
            let ResolvedPart { shard, applied_index, first_position, increments, overflowed, .. } = part;
            let resolution = word(part.resolution);
            writeln!(out, "{shard},{resolution},{applied_index},{first_position},{increments},{overflowed}")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(format: Format, rows: &[Row<'_>]) -> String {
        let mut out = Vec::new();
        match rows {
            [row] => write_one(&mut out, format, row),
            rows => write_many(&mut out, format, rows),
        }
        .expect("a Vec takes everything");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn one_key_is_a_bare_number() {
        let row = [Row { key: b"a", count: Some(-3) }];
        assert_eq!(printed(Format::Text, &row), "-3\n");
        assert_eq!(printed(Format::Csv, &row), "a,-3\n");
        assert_eq!(printed(Format::Json, &row), "{\"count\":-3,\"found\":true,\"key\":\"a\"}\n");
    }

    #[test]
    fn several_keys_are_a_line_each() {
        let rows = [Row { key: b"a b", count: Some(7) }, Row { key: b"\xff\\", count: None }];
        assert_eq!(printed(Format::Text, &rows), "a b\t7\n\\xff\\\\\t0\n");
        assert_eq!(printed(Format::Csv, &rows), "a b,7\n\\xff\\\\,0\n");
        assert_eq!(
            printed(Format::Json, &rows),
            "[{\"count\":7,\"found\":true,\"key\":\"a b\"},{\"count\":0,\"found\":false,\"key_base64\":\"/1w=\"}]\n"
        );
        assert_eq!(printed(Format::Json, &[]), "[]\n");
        assert_eq!(printed(Format::Csv, &[]), "");
        let rows = [Row { key: b"C:\\temp\nx", count: Some(1) }, Row { key: b"=1+1", count: Some(2) }];
        assert_eq!(printed(Format::Csv, &rows), "\"C:\\temp\nx\",1\n\\x3d1+1,2\n");
    }

    #[test]
    fn a_line_is_the_same_whether_or_not_its_key_is_plain() {
        for key in (0..0x7f).flat_map(|byte| [[b'k', byte], [byte, b'1']]) {
            let row = Row { key: &key, count: Some(i64::MIN) };
            let text = format!("{}\t{}\n", escape(&key), i64::MIN);
            let csv = format!("{},{}\n", csv_key(&key), i64::MIN);
            let json = format!("{}\n", json_of(&row));
            for (format, expected) in [(Format::Text, text), (Format::Csv, csv), (Format::Json, json)] {
                let mut line = Vec::new();
                write_line(&mut line, format, &key, i64::MIN.into()).expect("memory");
                assert_eq!(String::from_utf8_lossy(&line), expected);
            }
        }
    }
}
