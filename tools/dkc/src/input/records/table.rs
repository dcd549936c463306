//! Reads rows with a key and a count: CSV, tab-separated lines, and other tables.
//!
//! Spreadsheets use the separator of the user's country, and add titles, headers, empty rows and empty columns.
//! [`Layout`] detects these in the first rows. Each later row must fit the same layout.

use super::dialect::Row;
use super::layout::{COMMAS, Layout, SPACES};
use super::selection::Pair;
use super::{LegacyResult, Note, ReadError, ReadOptions, Rows, Sample, count};
use crate::args::{ColumnArgs, FileFormat, Separator};
use crate::input::byte_order_mark::BYTE_ORDER_MARK;
use crate::input::columns::{looks_like_number, separator_name, unquote};
use crate::input::sink::Sink;
use crate::output::keys::excerpt;
use anyhow::{Context, anyhow};
use std::cell::Cell;
use std::io::Read;

const HIDDEN_ROWS: &str = "a quoted cell contains lines that look like rows; is a quote missing?";

/// Reads a table of text or CSV: detects its layout in the sample `start`, and adds each row to `rows`.
pub(super) fn read(
    source: impl Read,
    reading: ReadOptions<'_>,
    start: Sample<'_>,
    rows: &mut Rows<'_, impl Sink>,
) -> Result<(), ReadError> {
    let mut layout = Layout::find(reading, start)?;
    compare_with_legacy(&layout, reading.format, start, rows);
    for (note, text) in std::mem::take(&mut layout.notes) {
        rows.note(note, || text);
    }
    rows.select(layout.identity.clone());
    if let Some(format) = layout.other_format {
        rows.sink.note_other_format(format);
    }

    let left = Cell::new(0);
    let mut reader = layout.dialect.rows(source, &left);
    while let Some(mut row) = reader.next_row()? {
        if row.cells.is_empty() || row.line < layout.first_line {
            rows.note_legacy(LegacyResult::Refused);
            continue;
        }

        if reading.trim {
            row.cells.iter_mut().for_each(|cell| *cell = cell.trim_ascii());
        }
        if reading.format == FileFormat::Csv && selects_part_of_a_quote(&row, &layout) {
            let line = row.line;
            return Err(anyhow!(
                "line {line}: a selected column is only a part of a quoted text; if quotes are plain characters, use \
                 --format text"
            )
            .into());
        }

        add(rows, &row, &layout, reading.columns).map_err(|error| match (error, &layout.advice) {
            (ReadError::Input(error), Some(advice)) => anyhow!("{error:#}; {advice}").into(),
            (error, _) => error,
        })?;
    }
    Ok(())
}

/// Records how the first release read a file with this layout.
fn compare_with_legacy(layout: &Layout, format: FileFormat, start: Sample<'_>, rows: &mut Rows<'_, impl Sink>) {
    let dialect = layout.dialect;
    let is_usual = match format {
        FileFormat::Csv => dialect == COMMAS,
        _ => dialect.separator == Separator::TAB && !dialect.has_quotes,
    };
    if !is_usual {
        rows.note_legacy(LegacyResult::Refused);
    }
    if format == FileFormat::Text && dialect.cr_ends {
        let mut ends = memchr::memchr_iter(b'\r', start.bytes).peekable();
        if ends.peek().is_some() {
            let is_windows = ends.all(|end| start.bytes.get(end + 1) == Some(&b'\n'));
            rows.note_legacy(if is_windows { LegacyResult::Refused } else { LegacyResult::Unknown });
        }
    }
}

/// Adds the key and count of a row, or skips a comment or a row that lacks one. Notes what may have been misread.
fn add(rows: &mut Rows<'_, impl Sink>, row: &Row<&[u8]>, layout: &Layout, args: &ColumnArgs) -> Result<(), ReadError> {
    let line = row.line;
    let dialect = layout.dialect;
    let width = layout.selection.width;
    // An unquoted separator in a cell moves the later cells, even if the last one is empty.
    let is_shifted = args != ColumnArgs::NONE && width > 2 && row.width > width.max(layout.row_width);
    let is_comment = layout.selection.is_comment(row, dialect);
    let lacks_count = !is_shifted && layout.selection.lacks_count(row);
    let hides_rows = || row.cells.iter().any(|cell| hides_a_row(cell, layout));

    // The counts of the hidden rows would be skipped, too.
    if (is_comment || lacks_count) && hides_rows() {
        return Err(anyhow!("line {line} has no count, and {HIDDEN_ROWS}").into());
    }
    if is_comment {
        rows.note_legacy(LegacyResult::Refused);
        rows.note(Note::Comment, || {
            format!("line {line} is skipped as a comment: {}", excerpt(&dialect.join(&row.cells)))
        });
        return Ok(());
    }
    if lacks_count {
        let reason = || anyhow!("line {line}: {} has no count", excerpt(&dialect.join(&row.cells)));
        if args.count_column.is_none() {
            return Err(anyhow!("{}; with --count-column, such rows are skipped", reason()).into());
        }
        rows.skipped.require_a_count(reason);
        rows.skip(line);
        return Ok(());
    }

    if let Some(cell) = layout.selection.count_without_key(row, dialect).filter(|_| !is_shifted) {
        if hides_rows() {
            return Err(anyhow!("line {line} has no key, and {HIDDEN_ROWS}").into());
        }
        return rows.skip_keyless(line, count::parse(cell).with_context(|| format!("line {line}"))?);
    }

    // Any other row without a key is cut short, so its cells may be in the wrong columns.
    let pair = layout.selection.pair(row, dialect).filter(|pair| !is_shifted && !pair.key.is_empty());
    let Pair { key, count: cell, has_tab } = pair.ok_or_else(|| misfit(row, layout))?;
    // The header of a joined file fails here.
    let count = count::parse(cell).with_context(|| match row.cells[0].starts_with(BYTE_ORDER_MARK) {
        true => format!(
            "line {line}, which begins with a byte order mark (if files were joined, import each one separately)"
        ),
        false => format!("line {line}"),
    })?;
    if count::strict(cell).is_none() || (dialect.has_quotes && row.width > 2) || row.width > row.cells.len() {
        rows.note_legacy(LegacyResult::Refused);
    }

    if has_tab {
        rows.note(Note::Tab, || {
            format!("line {line} has more columns than the others, and is read as the key {}", excerpt(&key))
        });
    }
    if (!dialect.has_quotes || key.starts_with(b" ")) && unquote(key.trim_ascii()).is_some() {
        rows.note(Note::Quotes, || {
            let advice = if dialect.has_quotes {
                "remove the space before them"
            } else {
                "if the fields are quoted, use --format csv"
            };
            format!("line {line}: the quotes are part of the key {}; {advice}", excerpt(&key))
        });
    }
    if width > 2 && hides_rows() {
        rows.note(Note::LineBreak, || format!("line {line}: {HIDDEN_ROWS}"));
    }
    // The first cell may be a later part of a key from several columns.
    if layout.selection.keys[1..].contains(&0) {
        rows.note_mark(line, row.cells[0]);
    }
    rows.note_first_cell(row.cells[0]);
    rows.add_field(line, &key, count)
}

/// Whether spaces have split a quoted column, and the key or the count is one of its parts.
fn selects_part_of_a_quote(row: &Row<&[u8]>, layout: &Layout) -> bool {
    let Layout { dialect, selection, .. } = layout;
    if *dialect != SPACES || selection.is_comment(row, *dialect) {
        return false;
    }
    let mut is_open = false;
    row.cells.iter().enumerate().any(|(index, cell)| {
        let is_part = is_open || (cell.starts_with(b"\"") && unquote(cell).is_none());
        is_open = is_part && !cell.ends_with(b"\"");
        is_part && (index == selection.count || selection.keys.contains(&index))
    })
}

/// Whether a cell seems to contain other rows. That happens if a quote is only closed by one in a later row.
fn hides_a_row(cell: &[u8], layout: &Layout) -> bool {
    let separator = layout.dialect.separator.byte();
    let Some(end) = memchr::memchr2(b'\n', b'\r', cell) else { return false };
    // If the quote opens in the first column, the hidden row is the cell's first line.
    let has_count =
        cell[..end].split(|&byte| byte == separator).nth(layout.selection.count).is_some_and(looks_like_number);
    (has_count || cell[end..].contains(&separator))
        && cell.iter().filter(|&&byte| byte == separator).count() + 1 >= layout.selection.width
}

/// Explains why a row does not have the columns of its table.
fn misfit(row: &Row<&[u8]>, layout: &Layout) -> anyhow::Error {
    let line = row.line;
    let selection = &layout.selection;
    let shown = excerpt(&layout.dialect.join(&row.cells));
    // Empty cells at the end of the row are left out.
    let empty = row.cells.len()..row.width;
    let separator = separator_name(layout.dialect.separator);
    if selection.keys.iter().any(|key| empty.contains(key)) {
        anyhow!("line {line}: {shown} has no key")
    } else if selection.width > 2 {
        anyhow!("line {line}: the table has {} columns, but this row has {}: {shown}", selection.width, row.width)
    } else {
        anyhow!("line {line}: a key and a count with {separator} between them are expected, not {shown}")
    }
}
