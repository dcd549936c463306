//! Reads a log that names its fields in a directive: the W3C extended format (IIS, CloudFront), and Zeek's.
//!
//! The directives are read as for `count --field`. A server repeats them when it restarts, maybe with other fields.

use super::dialect::{Dialect, Row};
use super::selection::{Selection, lacks_column};
use super::{LegacyResult, RECORD_BYTES_MAX, ReadError, ReadOptions, Rows, Sample, count, read_line};
use crate::args::{ColumnArgs, FileFormat, Separator};
use crate::input::cells::{BROKEN_QUOTE, Cells};
use crate::input::columns::{is_name, list_cells};
use crate::input::sink::Sink;
use crate::input::split::extended_log::{field_names, separator_of_row};
use anyhow::{Context, anyhow, ensure};
use std::io::BufRead;

/// Whether a directive names the fields before any data. A key that looks like one has a count, which is no name.
pub(super) fn fits(start: Sample<'_>) -> bool {
    let directives = start.lines().take_while(|line| !is_row(line));
    directives.filter_map(field_names).any(|(_, names)| names.len() > 1 && names.into_iter().all(is_name))
}

/// The last directive that named the fields.
struct Header {
    line: u64,
    separator: Separator,
    names: Vec<Vec<u8>>,
    /// `None` if the fields lack the count column that the user has chosen.
    selection: Option<Selection>,
}

/// Reads a log whose directives name its fields, and adds the key and count of each row. A later list of fields
/// replaces the earlier one.
pub(super) fn read(
    mut source: impl BufRead,
    reading: ReadOptions<'_>,
    rows: &mut Rows<'_, impl Sink>,
) -> Result<(), ReadError> {
    rows.note_legacy(LegacyResult::Refused);
    let mut text = Vec::new();
    let mut line = 0;
    let mut header = None;
    let mut splitter = Splitter::default();
    let mut is_first = true;
    while read_line(&mut source, &mut text, line + 1, RECORD_BYTES_MAX)? {
        line += 1;
        if let Some((separator, names)) = field_names(&text) {
            let header = header.insert(Header::new(line, separator, &names, reading.columns)?);
            if header.selection.is_none() {
                rows.skipped.require_a_count(|| header.advice());
            }
        }
        if !is_row(&text) {
            continue;
        }
        let Some(header) = &header else { continue };

        let dialect = header.dialect_of(&text, reading);
        let cells = splitter.split(&text, dialect, header.names.len());
        let row = header.row(line, &cells, reading.trim)?;
        let Some(selection) = &header.selection else {
            rows.skip(line);
            continue;
        };

        // The columns of the first row that has them become a part of the session's name.
        if std::mem::take(&mut is_first) {
            rows.select(header.identity(selection, dialect));
        }

        // In this format, `-` is the regular mark for a field without a value, so it needs no option.
        let pair = selection.pair(&row, dialect).with_context(|| format!("line {line} has no key and count"))?;
        if pair.count == b"-" || (reading.columns.count_column.is_some() && count::is_missing(pair.count)) {
            rows.skip(line);
            continue;
        }
        rows.add_field(line, &pair.key, count::parse(pair.count).with_context(|| format!("line {line}"))?)?;
    }
    Ok(())
}

/// Whether a line is neither blank nor a directive.
fn is_row(line: &[u8]) -> bool {
    !line.trim_ascii().is_empty() && !line.starts_with(b"#")
}

/// Splits the rows of a log into cells.
///
/// Some servers quote fields that contain spaces. IIS does not: it writes `+` for a space, and a visitor's quotes as
/// they came.
#[derive(Default)]
struct Splitter {
    /// Whether a row has fitted only with quotes. In such a log, a row that does not fit with quotes is damaged.
    needs_quotes: bool,
}

impl Splitter {
    /// The cells of a row that should have `width` fields. Quotes are plain characters if the row fits only that way.
    fn split(&mut self, text: &[u8], dialect: Dialect, width: usize) -> Cells {
        let split = |has_quotes| {
            let mut cells = Cells::new(dialect.separator, has_quotes);
            cells.push_line(text);
            cells
        };
        let cells = split(dialect.has_quotes);
        if self.needs_quotes || dialect.separator != Separator::Spaces || !text.contains(&b'"') {
            return cells;
        }

        let words = split(false);
        if !cells.is_broken() && cells.len() == width {
            self.needs_quotes = words.len() != width;
            return cells;
        }
        if words.len() == width { words } else { cells }
    }
}

impl Header {
    fn new(line: u64, separator: Separator, names: &[&[u8]], columns: &ColumnArgs) -> anyhow::Result<Header> {
        let names: Vec<Vec<u8>> = names.iter().map(|name| name.to_vec()).collect();
        let selection = Selection::find(columns, &names, names.len(), Dialect::quoted(separator));
        let lacks_count = columns.count_column.as_ref().is_some_and(|column| lacks_column(&names, column));
        let header = Header { line, separator, names, selection };
        if header.selection.is_some() || lacks_count { Ok(header) } else { Err(header.advice()) }
    }

    /// The error if the columns are not found.
    fn advice(&self) -> anyhow::Error {
        anyhow!(
            "line {} names the fields {}; choose among them with --key-column and --count-column, by name or number",
            self.line,
            list_cells(&self.names)
        )
    }

    fn dialect_of(&self, row: &[u8], reading: ReadOptions<'_>) -> Dialect {
        let separator = reading.columns.separator.unwrap_or(separator_of_row(self.separator, self.names.len(), row));
        let has_quotes = reading.format == FileFormat::Csv || separator != Separator::TAB;
        Dialect { has_quotes, ..Dialect::quoted(separator) }
    }

    /// As for any table: `None` if these columns need no options.
    fn identity(&self, selection: &Selection, dialect: Dialect) -> Option<String> {
        let detected = Selection::find(ColumnArgs::NONE, &self.names, self.names.len(), dialect);
        let is_detected = detected.is_some_and(|it| it.keys == selection.keys && it.count == selection.count);
        (!is_detected).then(|| selection.identity(dialect))
    }

    /// Checks that a row has all fields. Otherwise its values may be in the wrong columns.
    fn row<'a>(&self, line: u64, cells: &'a Cells, trims: bool) -> anyhow::Result<Row<&'a [u8]>> {
        ensure!(!cells.is_broken() && !cells.is_open(), "line {line}: {BROKEN_QUOTE}");
        let cells: Vec<&[u8]> = cells.iter().map(|cell| if trims { cell.trim_ascii() } else { cell }).collect();
        let named_in = self.line;
        let width = self.names.len();
        ensure!(
            cells.len() == width,
            "line {line}: line {named_in} names {width} fields, but this row has {}: {}",
            cells.len(),
            list_cells(&cells)
        );
        Ok(Row { line, cells, width })
    }
}
