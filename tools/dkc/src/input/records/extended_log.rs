//! Reads a log that names its fields in a directive: the W3C extended format (IIS, CloudFront), and Zeek's.
//!
//! The directives are read as for `count --field`. A server repeats them when it restarts, maybe with other fields.

use super::dialect::{Dialect, Row};
use super::selection::Selection;
use super::{LegacyResult, Note, RECORD_BYTES_MAX, ReadError, ReadOptions, Rows, Sample, count, read_line};
use crate::args::{ColumnArgs, FileFormat, Separator};
use crate::input::cells::{BROKEN_QUOTE, Cells};
use crate::input::columns::{is_name, list_cells};
use crate::input::sink::Sink;
use crate::input::split::extended_log::{field_names, separator_of_row};
use anyhow::{Context, anyhow, ensure};
use std::io::BufRead;

/// What such a log has in a field without a value.
const NO_VALUE: &[u8] = b"-";

/// Whether a directive names the fields before any data. A key that looks like one has a count, which is no name.
pub(super) fn fits(start: Sample<'_>) -> bool {
    let directives = start.lines().take_while(|line| line.is_empty() || line.starts_with(b"#"));
    directives.filter_map(field_names).any(|(_, names)| names.len() > 1 && names.into_iter().all(is_name))
}

/// The last directive that named the fields.
struct Header {
    line: u64,
    separator: Separator,
    names: Vec<Vec<u8>>,
    selection: Selection,
}

pub(super) fn read(
    mut source: impl BufRead,
    reading: ReadOptions<'_>,
    rows: &mut Rows<'_, impl Sink>,
) -> Result<(), ReadError> {
    rows.note_legacy(LegacyResult::Refused);
    let (mut text, mut line, mut header, mut is_first) = (Vec::new(), 0, None, true);
    while read_line(&mut source, &mut text, line + 1, RECORD_BYTES_MAX)? {
        line += 1;
        if let Some((separator, names)) = field_names(&text) {
            header = Some(Header::new(line, separator, &names, reading.columns)?);
        }
        let Some(header) = header.as_ref().filter(|_| !text.is_empty() && !text.starts_with(b"#")) else { continue };

        // The columns of the first row become a part of the session's name.
        let dialect = header.dialect_of(&text, reading);
        if std::mem::take(&mut is_first) {
            rows.select(header.identity(dialect));
        }

        let mut cells = Cells::new(dialect.separator, dialect.has_quotes);
        cells.push_line(&text);
        let row = header.row(line, &cells, reading.trim)?;
        let pair = header.selection.pair(&row, dialect).with_context(|| format!("line {line} has no key and count"))?;
        if pair.count == NO_VALUE {
            rows.note(Note::NoValue, || format!("line {line} has - as its count; all such lines are skipped"));
            continue;
        }
        rows.add_field(line, &pair.key, count::parse(pair.count).with_context(|| format!("line {line}"))?)?;
    }
    Ok(())
}

impl Header {
    fn new(line: u64, separator: Separator, names: &[&[u8]], columns: &ColumnArgs) -> anyhow::Result<Header> {
        let names: Vec<Vec<u8>> = names.iter().map(|name| name.to_vec()).collect();
        let selection = Selection::find(columns, &names, names.len(), Dialect::quoted(separator)).ok_or_else(|| {
            anyhow!(
                "line {line} names the fields {}; choose among them with --key-column and --count-column, by name or number",
                list_cells(&names)
            )
        })?;
        Ok(Header { line, separator, names, selection })
    }

    fn dialect_of(&self, row: &[u8], reading: ReadOptions<'_>) -> Dialect {
        let separator = reading.columns.separator.unwrap_or(separator_of_row(self.separator, self.names.len(), row));
        let has_quotes = reading.format == FileFormat::Csv || separator != Separator::TAB;
        Dialect { has_quotes, ..Dialect::quoted(separator) }
    }

    /// As for any table: `None` if these columns need no options.
    fn identity(&self, dialect: Dialect) -> Option<String> {
        let detected = Selection::find(ColumnArgs::NONE, &self.names, self.names.len(), dialect);
        let is_detected = detected.is_some_and(|it| it.keys == self.selection.keys && it.count == self.selection.count);
        (!is_detected).then(|| self.selection.identity(dialect))
    }

    /// Checks that a row has all fields. Otherwise its values may be in the wrong columns.
    fn row<'a>(&self, line: u64, cells: &'a Cells, trims: bool) -> anyhow::Result<Row<&'a [u8]>> {
        ensure!(!cells.is_broken() && !cells.is_open(), "line {line}: {BROKEN_QUOTE}");
        let cells: Vec<&[u8]> = cells.iter().map(|cell| if trims { cell.trim_ascii() } else { cell }).collect();
        let (named_in, width) = (self.line, self.names.len());
        ensure!(
            cells.len() == width,
            "line {line}: line {named_in} names {width} fields, but this row has {}: {}",
            cells.len(),
            list_cells(&cells)
        );
        Ok(Row { line, cells, width })
    }
}
