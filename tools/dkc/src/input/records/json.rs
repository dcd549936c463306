//! Reads JSON: one object per line, as `dkc export` writes it, or objects in an array, as from `dkc top`.
//!
//! Options select other fields than `key` and `count`. With numbers, they select elements of one array per line.

use super::{LegacyResult, ReadError, RecordLimiter, Rows, Sample, count, read_line};
use crate::args::{Column, ColumnArgs};
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, MarkFinder, has_mark};
use crate::input::columns::{OBJECT_BYTES_MAX, column_name, json_field, json_key, list_fields, may_be_rounded};
use crate::input::decode::CONVERT;
use crate::input::sink::Sink;
use crate::input::surrogates::{Masker, Parsed};
use crate::output::DEADLINE_FIELD;
use crate::output::keys::excerpt;
use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dkc::types::ids::UnixMillis;
use dkc::types::limits::DEADLINE_MILLIS_MAX;
use dkc::types::operation::KeyState;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::cell::Cell;
use std::fmt;
use std::io::BufRead;

const CHOOSE: &str = "choose the fields with --key-column and --count-column";

/// Whether the first line of a file is a JSON object.
pub(super) fn fits(start: Sample<'_>) -> bool {
    first_line_is(start, b'{')
}

/// Whether the first line is a whole JSON value that begins with this bracket.
fn first_line_is(start: Sample<'_>, bracket: u8) -> bool {
    let first = start.lines().map(<[u8]>::trim_ascii).find(|line| !line.is_empty());
    first.is_some_and(|line| line[0] == bracket && serde_json::from_slice::<IgnoredAny>(line).is_ok())
}

pub(super) fn read(
    mut source: impl BufRead,
    args: &ColumnArgs,
    start: Sample<'_>,
    rows: &mut Rows<'_, impl Sink>,
) -> Result<(), ReadError> {
    if args.separator.is_some() || args.header {
        return Err(anyhow!("JSON has no separator and no header; {CHOOSE}").into());
    }
    let fields = Fields::new(args);
    rows.select(fields.identity());
    let has_arrays = args.selected().any(|column| column.index().is_some()) && first_line_is(start, b'[');
    if !has_arrays && !fits(start) {
        return read_values(source, &fields, rows);
    }
    let mut line = Vec::new();
    for number in 1.. {
        if !read_line(&mut source, &mut line, number, OBJECT_BYTES_MAX)? {
            break;
        }
        if !line.trim_ascii().is_empty() {
            let json = Parsed::from_line(&line)
                .map_err(|error| anyhow!("line {number}: {} is not JSON: {error}{}", excerpt(&line), hint(&line)))?;
            add(rows, &fields, number, &json, || has_mark(&line)).with_context(|| format!("line {number}"))??;
        }
    }
    Ok(())
}

/// Advice for a line in another encoding.
fn hint(line: &[u8]) -> String {
    if str::from_utf8(line).is_ok() { String::new() } else { format!("; {CONVERT}") }
}

/// Reads objects anywhere: over several lines, or in arrays.
fn read_values(source: impl BufRead, fields: &Fields<'_>, rows: &mut Rows<'_, impl Sink>) -> Result<(), ReadError> {
    rows.note_legacy(LegacyResult::Refused);
    rows.record = "object";
    let left = Cell::new(OBJECT_BYTES_MAX);
    let has_raw_mark = Cell::new(false);
    let is_masked = Cell::new(false);
    let source = MarkFinder::new(Masker::new(source, &is_masked), &has_raw_mark);
    let source = RecordLimiter { source, left: &left, what: "an object", bytes_max: OBJECT_BYTES_MAX };
    let mut json = serde_json::Deserializer::from_reader(source);
    let mut trouble = None;
    let mut number = 0;
    while json.end().is_err() {
        let mut take = |value: Value| {
            number += 1;
            left.set(OBJECT_BYTES_MAX);
            let has_raw_mark = has_raw_mark.take();
            let json = Parsed { value, is_masked: is_masked.take() };
            let result = add(rows, fields, number, &json, || has_raw_mark).with_context(|| format!("object {number}"));
            result.map_err(ReadError::from).flatten()
        };
        let each = ObjectVisitor { take: &mut take, trouble: &mut trouble };
        if let Err(error) = each.deserialize(&mut json) {
            return Err(trouble.unwrap_or_else(|| anyhow!("not JSON: {error}").into()));
        }
    }
    Ok(())
}

/// The fields of key and count.
struct Fields<'a> {
    /// Empty for `key` or `key_base64`, as `dkc` writes them.
    keys: &'a [Column],
    count: Column,
    /// Whether the user has chosen the count field. Then objects without a count are skipped.
    is_count_chosen: bool,
}

impl Fields<'_> {
    fn new(args: &ColumnArgs) -> Fields<'_> {
        let count = args.count_column.clone().unwrap_or_else(|| Column("count".to_owned()));
        Fields { keys: &args.key_column, count, is_count_chosen: args.count_column.is_some() }
    }

    /// Tells these fields from others of the same file; `None` if they need no options. It becomes a part of session
    /// names, so it must never change.
    fn identity(&self) -> Option<String> {
        let path = |field: &Column| field.0.strip_prefix('.').unwrap_or(&field.0).to_owned();
        let keys = if self.keys.is_empty() { vec!["key".to_owned()] } else { self.keys.iter().map(path).collect() };
        let count = path(&self.count);
        (keys != ["key"] || count != "count").then(|| format!("json key {} count {count}", keys.join("\t")))
    }

    fn lacks_count(&self, value: &Value) -> bool {
        match json_field(value, &self.count) {
            None | Some(Value::Null) => true,
            Some(count) => count.as_str().is_some_and(|text| count::is_missing(text.as_bytes())),
        }
    }

    fn key(&self, json: &Parsed, trim: bool) -> anyhow::Result<Vec<u8>> {
        let value = &json.value;
        let bytes = |name: &str, text: &str| {
            json.check(text).map_err(|what| anyhow!("field {} is {what}", excerpt(name.as_bytes())))?;
            Ok(Vec::from(if trim { text.trim_ascii() } else { text }))
        };
        if self.keys.is_empty() {
            return match (value["key"].as_str(), value["key_base64"].as_str()) {
                (Some(key), None) => bytes("key", key),
                (None, Some(key)) => STANDARD.decode(key).context("key_base64"),
                _ => Err(with_fields(value, r#"one of "key" and "key_base64" is expected, with a string"#)),
            };
        }
        let part = |field: &Column| {
            let text = json_key(required(value, field)?)
                .map_err(|what| with_fields(value, &format!("{} is {what}", column_name(field))))?;
            bytes(&field.0, &text)
        };
        Ok(self.keys.iter().map(part).collect::<anyhow::Result<Vec<_>>>()?.join(&b'\t'))
    }
}

fn required<'a>(value: &'a Value, field: &Column) -> anyhow::Result<&'a Value> {
    json_field(value, field).ok_or_else(|| with_fields(value, &format!("field {} is missing", column_name(field))))
}

/// An error that lists the fields of a value, and the options that select them.
fn with_fields(value: &Value, problem: &str) -> anyhow::Error {
    anyhow!("{problem}; the fields are {}; {CHOOSE}", list_fields(value))
}

/// Adds an object. The outer error is about the object, the inner one about the sink. `has_raw_mark` says whether the
/// object's text has a byte order mark that is not escaped.
fn add(
    rows: &mut Rows<'_, impl Sink>,
    fields: &Fields<'_>,
    number: u64,
    json: &Parsed,
    has_raw_mark: impl FnOnce() -> bool,
) -> anyhow::Result<Result<(), ReadError>> {
    let value = &json.value;

    // `dkc get` prints this for a key that does not exist. Adding 0 would create the key.
    if rows.findings.columns.is_none() && value["found"] == Value::Bool(false) {
        return Ok(Ok(()));
    }

    // This comes before the key, because other kinds of lines in a log lack both.
    if fields.is_count_chosen && fields.lacks_count(value) {
        let record = rows.record;
        let problem = || format!("{record} {number}: field {} is missing or empty", column_name(&fields.count));
        rows.skipped.require_a_count(|| with_fields(value, &problem()));
        rows.skip(number);
        return Ok(Ok(()));
    }

    let key = fields.key(json, rows.trim)?;
    if key.starts_with(BYTE_ORDER_MARK) && has_raw_mark() {
        rows.note_mark(number, &key);
    }
    let count = match required(value, &fields.count)? {
        Value::String(count) => {
            rows.note_legacy(LegacyResult::Refused);
            json.check(count).map_err(|what| anyhow!("field {} is {what}", column_name(&fields.count)))?;
            count::parse(count.as_bytes())?
        }
        count if may_be_rounded(count) => bail!("{}; {count} is too large, or may have been rounded", count::COUNT),
        count => count.as_i64().map_or_else(|| count::parse(count.to_string().as_bytes()), Ok)?,
    };
    // With selected fields the file is not an export, and its other fields mean nothing to us.
    let deadline = if rows.findings.columns.is_none() { deadline(&value[DEADLINE_FIELD])? } else { None };
    Ok(rows.add_exact(number, &key, KeyState { count, deadline }))
}

fn deadline(field: &Value) -> anyhow::Result<Option<UnixMillis>> {
    match field.as_u64() {
        _ if field.is_null() => Ok(None),
        Some(millis @ 1..=DEADLINE_MILLIS_MAX) => Ok(Some(UnixMillis(millis))),
        _ => bail!("{DEADLINE_FIELD} must be null, or milliseconds since 1970 from 1 to {DEADLINE_MILLIS_MAX}"),
    }
}

/// Calls `take` with each object in a JSON value. Holds only one object at a time.
struct ObjectVisitor<'a, F> {
    take: &'a mut F,
    trouble: &'a mut Option<ReadError>,
}

impl<'de, F: FnMut(Value) -> Result<(), ReadError>> DeserializeSeed<'de> for ObjectVisitor<'_, F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, F: FnMut(Value) -> Result<(), ReadError>> Visitor<'de> for ObjectVisitor<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a key and a count, or an array of them")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<(), A::Error> {
        while sequence
            .next_element_seed(ObjectVisitor { take: &mut *self.take, trouble: &mut *self.trouble })?
            .is_some()
        {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut object = Map::new();
        while let Some((name, value)) = fields.next_entry()? {
            object.insert(name, value);
        }
        (self.take)(Value::Object(object)).map_err(|trouble| {
            *self.trouble = Some(trouble);
            A::Error::custom("stopped")
        })
    }
}
