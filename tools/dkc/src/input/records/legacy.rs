//! Reads files as the first release (0.0.1, format level 0) did. An import that it began has to continue like this,
//! because a request must have the same keys each time.

use super::count::COUNT;
use super::{LINE_BYTES_MAX, RECORD_BYTES_MAX, ReadError, RecordLimiter};
use crate::args::FileFormat;
use crate::input::sink::Sink;
use crate::output::keys::unescape;
use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dkc::types::limits::KEY_BYTES_MAX;
use serde_json::Value;
use std::cell::Cell;
use std::io::{BufRead, Read};

/// Reads all keys and counts, and passes them to a sink.
pub(super) fn read(mut source: impl BufRead, format: FileFormat, sink: &mut impl Sink) -> Result<(), ReadError> {
    if format == FileFormat::Csv {
        return read_csv(source, sink);
    }
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let mut limited = (&mut source).take(LINE_BYTES_MAX as u64);
        let count = limited.read_until(b'\n', &mut line).with_context(|| format!("line {number}"))?;
        if count == 0 {
            break;
        }
        if line.pop_if(|last| *last == b'\n').is_none() && count == LINE_BYTES_MAX {
            return Err(anyhow!("line {number} has over {LINE_BYTES_MAX} bytes").into());
        }
        if line.is_empty() {
            continue;
        }
        let parsed = if format == FileFormat::Json { json(&line) } else { text(&line) };
        let (key, count) = parsed.with_context(|| format!("line {number}"))?;
        add(sink, &key, count, number)?;
    }
    Ok(())
}

fn read_csv(source: impl BufRead, sink: &mut impl Sink) -> Result<(), ReadError> {
    let left = Cell::new(RECORD_BYTES_MAX);
    let source = RecordLimiter::new(source, &left);
    let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(source);
    let mut record = csv::ByteRecord::new();
    loop {
        let read = reader.read_byte_record(&mut record);
        let line = record.position().map_or(0, csv::Position::line);
        if !read.with_context(|| format!("line {line}: not CSV"))? {
            return Ok(());
        }
        left.set(RECORD_BYTES_MAX);
        let (Some(key), Some(count), 2) = (record.get(0), record.get(1), record.len()) else {
            return Err(anyhow!("line {line}: key,count is expected, not {} fields", record.len()).into());
        };
        let key = unescape(key).map_err(|error| anyhow!("line {line}: {error}"))?;
        add(sink, &key, number(count).with_context(|| format!("line {line}"))?, line)?;
    }
}

fn add(sink: &mut impl Sink, key: &[u8], count: i64, line: u64) -> Result<(), ReadError> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(sink.add(key, count)?),
        length => Err(anyhow!("line {line}: a key of {length} bytes; 1 to {KEY_BYTES_MAX} are allowed").into()),
    }
}

/// `key<TAB>count`, with the key in escaped form.
fn text(line: &[u8]) -> anyhow::Result<(Vec<u8>, i64)> {
    let tab = line.iter().rposition(|&byte| byte == b'\t').context("a key, a tab and a count are expected")?;
    let key = unescape(&line[..tab]).map_err(|error| anyhow!("{error}"))?;
    Ok((key, number(&line[tab + 1..])?))
}

/// An object, as `dkc export` and `dkc top` print it.
fn json(line: &[u8]) -> anyhow::Result<(Vec<u8>, i64)> {
    let object: Value = serde_json::from_slice(line)?;
    let key = match (object["key"].as_str(), object["key_base64"].as_str()) {
        (Some(key), None) => key.as_bytes().to_vec(),
        (None, Some(key)) => STANDARD.decode(key).context("key_base64")?,
        _ => bail!("one of key and key_base64 is expected, and text"),
    };
    Ok((key, object["count"].as_i64().context(COUNT)?))
}

fn number(text: &[u8]) -> anyhow::Result<i64> {
    let text = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    text.context(COUNT)
}
