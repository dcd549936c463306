//! The manifest of an export, `namespaces.json`: one JSON object per line, for the files `0.csv`, `1.csv` and so on.
//! CSV has no deadlines, so counters with deadlines are in JSON lines instead, such as `1.jsonl`.
//!
//! | field | meaning |
//! |---|---|
//! | `file` | the name of the file |
//! | `name`, `every_seconds`, `keep`, `min`, `max`, `id_ttl_seconds` | its namespace; missing for the default one |
//! | `metering` | `usage` in a metered namespace, and `limits` or `topups` in its companions |
//! | `one_shard` | `true` if the namespace lives in one shard |
//! | `at` | the start of its period, in seconds since 1970 |
//! | `closed_through`, `reopened` | the starts of the newest closed period of its namespace, and of a reopened one |
//! | `every`, `zone` | its calendar, if it has one; then `every_seconds` is too large, so older versions refuse it |
//! | `offsets` | in the first line of a calendar: each change of the UTC offset, as Unix time and quarter hours |
//! | `rows`, `bytes`, `xxh128` | its content; `xxhsum -H2` prints the same hash |
//! | `omits_event_ids` | in the first line: the cluster had event ids, or they could not be read |
//! | `files` | the number of lines of the whole manifest, so that a truncated one is noticed |
//! | `line_crc32` | the checksum of this object without this field, as compact JSON with sorted fields |
//!
//! Release 2b067a5 wrote only the first two rows of this table and `at`. It ignores the other fields, so it can still restore.

use crate::commands::namespace::{of_settings, settings_of};
use crate::import::Content;
use crate::output::keys::escape;
use crate::output::periods;
use anyhow::{Context, bail, ensure};
use dkc::client::{Calendar, CalendarUnit, Namespace, UtcOffsets};
use dkc::types::ids::UnixSeconds;
use serde_json::{Value, json};

/// The name of the manifest. It is written last, so a folder that has one is complete.
pub(super) const FILE: &str = "namespaces.json";
const OMITS_IDS: &str = "omits_event_ids";
const CLOSED_THROUGH: &str = "closed_through";
const REOPENED: &str = "reopened";
const LINE_CHECKSUM: &str = "line_crc32";
/// The fields that release 2b067a5 did not write.
const CHECK_FIELDS: [&str; 5] = ["rows", "bytes", "xxh128", "files", LINE_CHECKSUM];

/// The counters of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    /// `None` for the default namespace.
    pub(super) namespace: Option<Namespace>,
    pub(super) calendar: Option<Calendar>,
    /// The start of the period, if the namespace has periods.
    pub(super) period: Option<UnixSeconds>,
    /// Whether the file can hold deadlines.
    pub(super) is_json: bool,
}

impl Table {
    pub(super) fn is_companion(&self) -> bool {
        self.namespace.as_ref().is_some_and(|namespace| namespace.metering.is_companion())
    }

    pub(super) fn description(&self) -> String {
        let Some(namespace) = &self.namespace else { return "the default namespace".to_owned() };
        let period = self.period.map_or_else(String::new, |start| {
            format!(", period since {}", periods::start(start, self.calendar.as_ref()))
        });
        format!("namespace {}{period}", escape(namespace.name.as_bytes()))
    }

    /// The name of its file, if line `number` of the manifest describes that, from 0 on.
    pub(super) fn file_name(&self, number: usize) -> String {
        format!("{number}.{}", if self.is_json { "jsonl" } else { "csv" })
    }

    pub(super) fn to_json(&self, number: usize) -> Value {
        let mut object =
            self.namespace.as_ref().map_or_else(|| json!({}), |one| settings_of(one, self.calendar.as_ref()));
        object["file"] = json!(self.file_name(number));
        if let Some(start) = self.period {
            object["at"] = json!(start.0);
        }
        object
    }
}

/// What a file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) rows: u64,
    pub(super) content: Content,
}

pub(super) fn encode(files: &[(Table, Summary)], omits_event_ids: bool) -> String {
    let line = |(number, (table, Summary { rows, content })): (usize, &(Table, Summary))| {
        let mut object = table.to_json(number);
        if let Some(calendar) = &table.calendar {
            object["every_seconds"] = json!(u32::MAX);
            if files[..number].last().is_none_or(|(before, _)| before.namespace != table.namespace) {
                object["offsets"] = json!(calendar.offsets.changes());
            }
        }
        let closing = table.namespace.as_ref().map(|namespace| namespace.closing).unwrap_or_default();
        for (field, start) in [(CLOSED_THROUGH, closing.through), (REOPENED, closing.reopened)] {
            start.into_iter().for_each(|start| object[field] = json!(start.0));
        }
        if omits_event_ids && number == 0 {
            object[OMITS_IDS] = json!(true);
        }
        object["rows"] = json!(rows);
        object["bytes"] = json!(content.bytes);
        object["xxh128"] = json!(format!("{:032x}", content.hash));
        object["files"] = json!(files.len());
        object[LINE_CHECKSUM] = json!(checksum(&object));
        format!("{object}\n")
    };
    files.iter().enumerate().map(line).collect()
}

fn checksum(object: &Value) -> String {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.remove(LINE_CHECKSUM);
        fields.sort_keys();
    }
    format!("{:08x}", crc32fast::hash(object.to_string().as_bytes()))
}

/// Reads a manifest. One of release 2b067a5 has no summaries.
///
/// # Errors
/// It is empty, truncated or damaged.
pub(super) fn decode(text: &str) -> anyhow::Result<Vec<(Table, Option<Summary>)>> {
    ensure!(!text.is_empty(), "it is empty");
    ensure!(text.ends_with('\n'), "it is truncated within a line");
    let parse =
        |(line, number): (&str, usize)| serde_json::from_str(line).context(format!("line {number} is not JSON"));
    let objects: Vec<Value> = text.lines().zip(1..).map(parse).collect::<anyhow::Result<_>>()?;
    let has_checks = objects.iter().any(|object| CHECK_FIELDS.iter().any(|field| object.get(field).is_some()));
    let mut offsets = None;
    let entry = |(number, object): (usize, &Value)| {
        let summary = has_checks.then(|| decode_summary(object, objects.len())).transpose();
        let entry = summary.and_then(|summary| Ok((decode_table(object, number, &mut offsets)?, summary)));
        entry.with_context(|| format!("line {}", number + 1))
    };
    objects.iter().enumerate().map(entry).collect()
}

/// Whether a manifest that [`decode`] has accepted says that event ids were left out.
pub(super) fn omits_event_ids(text: &str) -> bool {
    let first = text.lines().next().and_then(|line| serde_json::from_str::<Value>(line).ok());
    first.is_some_and(|first| first[OMITS_IDS] == true)
}

fn decode_summary(object: &Value, lines: usize) -> anyhow::Result<Summary> {
    ensure!(object[LINE_CHECKSUM] == checksum(object), "its checksum does not match");
    let files = &object["files"];
    ensure!(*files == lines, "the export has {files} files, but the list has {lines} lines");
    let hash = object["xxh128"].as_str().and_then(|hash| u128::from_str_radix(hash, 16).ok());
    let (Some(rows), Some(bytes), Some(hash)) = (object["rows"].as_u64(), object["bytes"].as_u64(), hash) else {
        bail!("rows, bytes or xxh128 is missing");
    };
    Ok(Summary { rows, content: Content { bytes, hash } })
}

/// `offsets` are the last that a line had.
fn decode_calendar(object: &Value, offsets: &mut Option<UtcOffsets>) -> Option<Calendar> {
    if let Some(changes) = object.get("offsets") {
        *offsets = UtcOffsets::new(serde_json::from_value::<Vec<_>>(changes.clone()).ok()?);
    }
    let unit = CalendarUnit::named(object["every"].as_str()?)?;
    let kept = object["keep"].as_u64()?.try_into().ok()?;
    let zone = object["zone"].as_str().filter(|zone| zone.bytes().all(|byte| byte.is_ascii_graphic()))?;
    Some(Calendar::new(unit, kept, zone, offsets.clone()?))
}

fn decode_table(object: &Value, number: usize, offsets: &mut Option<UtcOffsets>) -> anyhow::Result<Table> {
    let is_json = object["file"] == format!("{number}.jsonl");
    let calendar = decode_calendar(object, offsets);
    ensure!(calendar.is_some() == object.get("every").is_some(), "its calendar is invalid");
    let (time, mut namespace) = (|field: &str| object[field].as_u64().map(UnixSeconds), of_settings(object));
    if let Some(Namespace { closing, .. }) = &mut namespace {
        (closing.through, closing.reopened) = (time(CLOSED_THROUGH), time(REOPENED));
    }
    let table = Table { namespace, calendar, period: time("at"), is_json };
    let file = table.file_name(number);
    ensure!(object["file"] == file, "it should name {file}");
    ensure!(table.namespace.is_some() == (number > 0), "only the first line has no namespace");
    let has_periods = table.namespace.as_ref().is_some_and(|namespace| namespace.periods.is_some());
    ensure!(has_periods == table.period.is_some(), "every_seconds and at belong together");
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::client::Periods;

    fn files() -> Vec<(Table, Summary)> {
        let periods = Some(Periods { seconds: 60, kept: 2 });
        let minutes = Namespace { name: "é\"".into(), periods, ..Namespace::default() };
        let tables = [
            Table { is_json: true, ..Table::default() },
            Table { namespace: Some(minutes), calendar: None, period: Some(UnixSeconds(120)), is_json: false },
        ];
        tables.map(|table| (table, Summary { rows: 3, content: Content { bytes: 12, hash: u128::MAX - 5 } })).into()
    }

    #[test]
    fn a_manifest_is_read_back() {
        let expected: Vec<_> = files().into_iter().map(|(table, summary)| (table, Some(summary))).collect();
        assert_eq!(decode(&encode(&files(), true)).expect("intact"), expected);
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_noticed() {
        let intact = encode(&files(), true).into_bytes();
        let is_refused = |bytes: &[u8]| str::from_utf8(bytes).ok().is_none_or(|text| decode(text).is_err());
        for position in 0..intact.len() {
            assert!(is_refused(&intact[..position]), "truncated to {position} bytes");
            for bit in 0..8 {
                let mut damaged = intact.clone();
                damaged[position] ^= 1 << bit;
                assert!(is_refused(&damaged), "bit {bit} of byte {position}");
            }
        }
    }

    #[test]
    fn a_manifest_without_checksums_must_name_its_files_in_order() {
        let (first, second) = ("{\"file\":\"0.csv\"}\n", "{\"file\":\"1.csv\",\"name\":\"a\"}\n");
        assert_eq!(decode(&[first, second].concat()).expect("as released").len(), 2);
        for damaged in [second, &[first, second, second].concat(), "{\"file\":\"../0.csv\"}\n", "[]\n"] {
            assert!(decode(damaged).is_err(), "{damaged}");
        }
    }
}
