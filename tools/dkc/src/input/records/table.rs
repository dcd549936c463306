//! Reads rows with a key and a count: CSV, tab-separated lines, and other tables.
//!
//! Spreadsheets use the separator of the user's country, and add titles, headers, empty rows and empty columns.
//! [`Layout`] detects these in the first rows. Each later row must fit the same layout.

use super::dialect::{Row, Unreadable, WrittenRow};
use super::layout::{COMMAS, Layout};
use super::quotes::{HIDDEN_ROWS, hides_a_row, joins_rows, selects_part_of_a_quote};
use super::selection::Pair;
use super::{LegacyResult, Note, ReadError, ReadOptions, Rows, Sample, UNDO_FIRST, count};
use crate::args::{ColumnArgs, FileFormat, Separator};
use crate::input::byte_order_mark::{BYTE_ORDER_MARK, has_mark};
use crate::input::columns::{separator_name, unquote};
use crate::input::signs::{
    IF_ESCAPED, IF_UNESCAPED, Rules, SignNote, Signs, escape_advice, has_escaped_quote, may_have_signs,
};
use crate::input::sink::Sink;
use crate::output::keys::excerpt;
use anyhow::{Context, anyhow};
use std::cell::Cell;
use std::io::BufRead;

const IF_UNQUOTED: &str = "if quotes are plain characters, use --format text";

/// Reads a table of text or CSV: detects its layout in the sample `start`, and adds each row to `rows`.
pub(super) fn read(
    source: impl BufRead,
    reading: ReadOptions<'_>,
    start: Sample<'_>,
    rows: &mut Rows<'_, impl Sink>,
) -> Result<(), ReadError> {
    let mut layout =
        Layout::find(reading, start).map_err(|error| advise(error, start.whole_lines(), reading, start))?;
    compare_with_legacy(&layout, reading.format, start, rows);
    for (note, text) in std::mem::take(&mut layout.notes) {
        rows.note(note, || text);
    }
    rows.select(layout.identity.clone());
    rows.has_header = layout.header_width.is_some();
    if let Some(format) = layout.other_format {
        rows.sink.note_other_format(format);
    }

    let dialect = layout.dialect;
    let rules = Rules { separator: dialect.separator, has_quotes: dialect.has_quotes, halves_backslashes: true };
    let mut table = Table { layout, reading, signs: Signs::new(rules), wide_rows: 0, first_wide: None };
    let left = Cell::new(0);
    let mut reader = dialect.rows(source, &left, reading.unescape);
    let unreadable = |Unreadable { error, text }| advise(error, &text, reading, start);
    while let Some(WrittenRow { mut row, text, error }) = reader.next_row().map_err(unreadable)? {
        if row.cells.is_empty() || row.line < table.layout.first_line {
            rows.note_legacy(LegacyResult::Refused);
            continue;
        }
        if let Some(error) = error.filter(|_| !table.layout.selection.is_comment(&row, dialect)) {
            return Err(anyhow!("line {}: {error}", row.line).into());
        }

        if reading.trim {
            row.cells.iter_mut().for_each(|cell| *cell = cell.trim_ascii());
        }
        if reading.format == FileFormat::Csv && selects_part_of_a_quote(&row, &table.layout) {
            let line = row.line;
            return Err(anyhow!("line {line}: a selected column is only a part of a quoted text; {IF_UNQUOTED}").into());
        }

        table.add(rows, &row, text).map_err(|error| match (error, &table.layout.advice) {
            (ReadError::Input(error), Some(advice)) => {
                advise(anyhow!("{error:#}; {advice}"), text, reading, start).into()
            }
            (ReadError::Input(error), None) => advise(error, text, reading, start).into(),
            (error, _) => error,
        })?;
    }
    table.note_lone_wide_row(rows);
    table.note_signs(rows);
    Ok(())
}

/// Adds advice to an error about `text`, if the way in which a database writes its rows would explain the error.
fn advise(error: anyhow::Error, text: &[u8], reading: ReadOptions<'_>, start: Sample<'_>) -> anyhow::Error {
    let first_line = start.first_line();
    // MySQL does not escape a CR in a key, and ends its lines with an LF.
    let has_stray_cr = text.contains(&b'\r') && start.bytes.get(first_line.len()) == Some(&b'\n');

    let advice = if reading.unescape {
        (text.contains(&b'"') && !reading.is_format_given).then(|| IF_UNQUOTED.to_owned())
    } else {
        let escaped = escape_advice(text)
            .or_else(|| (has_stray_cr && first_line.contains(&b'\t')).then(|| IF_ESCAPED.to_owned()));
        let unescaped = misfits_between_pipes(text, start).then(|| IF_UNESCAPED.to_owned());
        escaped.into_iter().chain(unescaped).reduce(|first, second| format!("{first}; {second}"))
    };
    match advice {
        Some(advice) => anyhow!("{error:#}; {advice}"),
        None => error,
    }
}

/// Whether most lines of the file have pipes, and `text` has a quote or a line with another number of them.
fn misfits_between_pipes(text: &[u8], start: Sample<'_>) -> bool {
    let pipes = |line: &[u8]| memchr::memchr_iter(b'|', line).count();
    let mut counts: Vec<usize> = start.lines().filter(|line| !line.is_empty()).map(pipes).collect();
    counts.sort_unstable();
    let Some(&usual @ 1..) = counts.get(counts.len() / 2) else { return false };
    text.contains(&b'"') || without_line_end(text).split(|&byte| byte == b'\n').any(|line| pipes(line) != usual)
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

/// A table that is being read.
struct Table<'a> {
    layout: Layout,
    reading: ReadOptions<'a>,
    signs: Signs,
    /// How many rows were wider than most, and as wide as the header.
    wide_rows: u64,
    /// The line and the text of the first of them.
    first_wide: Option<(u64, String)>,
}

impl Table<'_> {
    /// Adds the key and count of a row, or skips a comment or a row that lacks one. `text` is the row as
    /// written.
    fn add(&mut self, rows: &mut Rows<'_, impl Sink>, row: &Row<&[u8]>, text: &[u8]) -> Result<(), ReadError> {
        let layout = &self.layout;
        let args = self.reading.columns;
        let line = row.line;
        let dialect = layout.dialect;
        // The header may end with empty names, and a row with as many empty cells.
        let is_wide = self.is_wide(row);
        let is_shifted = is_wide && Some(row.width) != layout.header_width;
        let is_comment = layout.selection.is_comment(row, dialect);
        let lacks_count = !is_shifted && layout.selection.lacks_count(row);

        // The counts of the hidden rows would be skipped, too.
        if (is_comment || lacks_count) && self.hides_rows(row, text) {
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
            if self.hides_rows(row, text) {
                return Err(anyhow!("line {line} has no key, and {HIDDEN_ROWS}").into());
            }
            return rows.skip_keyless(line, count::parse(cell).with_context(|| format!("line {line}"))?);
        }

        // Any other row without a key is cut short, so its cells may be in the wrong columns.
        let pair = layout.selection.pair(row, dialect).filter(|pair| !is_shifted && !pair.key.is_empty());
        let Pair { key, count: cell, has_tab } = pair.ok_or_else(|| misfit(row, text, layout))?;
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

        if is_wide {
            self.wide_rows += 1;
            self.first_wide.get_or_insert_with(|| (line, excerpt(without_line_end(text))));
        }
        if has_tab {
            self.signs.note_ragged_row();
            rows.note(Note::Tab, || {
                format!("line {line} has more columns than the others, and is read as the key {}", excerpt(&key))
            });
        }
        // The first cell may be a later part of a key from several columns.
        if layout.selection.keys[1..].contains(&0) {
            rows.note_mark(line, row.cells[0]);
        }
        rows.note_first_cell(row.cells[0]);

        // Most rows have neither quotes nor backslashes, and need no further checks.
        if !may_have_signs(text) {
            rows.note_mark(line, &key);
            return rows.add_raw(line, &key, count);
        }
        self.inspect(rows, row, without_line_end(text), &key);
        if self.reading.unescape {
            rows.compare_escapes_with_legacy(text);
            if has_mark(text) {
                rows.note_mark(line, &key);
            }
            return rows.add_raw(line, &key, count);
        }
        rows.add_field(line, &key, count)
    }

    /// Whether an unquoted separator in a cell may have moved the later cells. That can be so even if the last one is
    /// empty.
    fn is_wide(&self, row: &Row<&[u8]>) -> bool {
        let Layout { selection, row_width, .. } = &self.layout;
        selection.width > 2 && row.width > selection.width.max(*row_width) && self.reading.columns != ColumnArgs::NONE
    }

    /// Whether a quoted cell seems to contain other rows.
    fn hides_rows(&self, row: &Row<&[u8]>, text: &[u8]) -> bool {
        // In a decoded cell, line breaks and separators may have been escaped.
        if self.reading.unescape {
            return joins_rows(without_line_end(text), &self.layout);
        }
        row.cells.iter().any(|cell| hides_a_row(cell, &self.layout))
    }

    /// Notes what may have been misread in a row with quotes or backslashes.
    fn inspect(&mut self, rows: &mut Rows<'_, impl Sink>, row: &Row<&[u8]>, text: &[u8], key: &[u8]) {
        let line = row.line;
        let Layout { dialect, selection, .. } = &self.layout;
        if (!dialect.has_quotes || key.starts_with(b" ")) && unquote(key.trim_ascii()).is_some() {
            rows.note(Note::Quotes, || {
                let remedy = if dialect.has_quotes { "remove the space before them" } else { "use --format csv" };
                format!(
                    "line {line}: the quotes are part of the key {}; if the fields are quoted, {remedy}",
                    excerpt(key)
                )
            });
        }

        // An export of `dkc` has commas and no header, and its keys may contain any lines.
        let may_be_export = dialect.separator == Separator::COMMA && !rows.has_header && !self.reading.unescape;
        let hides_rows =
            (!may_be_export && joins_rows(text, &self.layout)) || (selection.width > 2 && self.hides_rows(row, text));
        if self.reading.unescape {
            if hides_rows {
                rows.note(Note::Signs, || format!("line {line}: {HIDDEN_ROWS}; {IF_UNQUOTED}"));
            }
            return;
        }
        if hides_rows {
            self.signs.note_quotes(line, text, || HIDDEN_ROWS.to_owned());
        }
        // Between spaces, an escaped quote does not end its cell, but keeps its backslash.
        if dialect.separator == Separator::Spaces && dialect.has_quotes && has_escaped_quote(key) {
            self.signs.note_stray_quote(line, text);
        }
        self.signs.inspect(line, text, |index| selection.contains(index));
    }

    /// Spreadsheets pad whole blocks of rows to the width of the header. A single such row may have shifted instead.
    fn note_lone_wide_row(&self, rows: &mut Rows<'_, impl Sink>) {
        let Some((line, shown)) = self.first_wide.as_ref().filter(|_| self.wide_rows == 1) else { return };
        let separator = separator_name(self.layout.dialect.separator);
        rows.note(Note::WideRow, || {
            format!(
                "line {line}: {shown} is the only row with additional empty cells; if one of its cells contains \
                 {separator}, the later cells have shifted, so correct the row; {UNDO_FIRST}"
            )
        });
    }

    /// Adds the note for signs of other escapes or quotes, at the end of the file.
    fn note_signs(&self, rows: &mut Rows<'_, impl Sink>) {
        let null_options = match self.reading.columns.key_column.is_empty() {
            true => format!(" --key-column {}", self.layout.selection.keys[0] + 1),
            false => String::new(),
        };
        let Some(SignNote { line, text, advises_export }) = self.signs.note(&null_options) else { return };
        let undo = if advises_export { format!("; {UNDO_FIRST}") } else { String::new() };
        rows.note(Note::Signs, || format!("line {line}: {text}{undo}"));
    }
}

fn without_line_end(text: &[u8]) -> &[u8] {
    let text = text.strip_suffix(b"\n").unwrap_or(text);
    text.strip_suffix(b"\r").unwrap_or(text)
}

/// Explains why a row does not have the columns of its table.
fn misfit(row: &Row<&[u8]>, text: &[u8], layout: &Layout) -> anyhow::Error {
    let line = row.line;
    let selection = &layout.selection;
    let width = selection.width;
    let shown = excerpt(without_line_end(text));
    // Empty cells at the end of the row are left out.
    let empty = row.cells.len()..row.width;
    let separator = separator_name(layout.dialect.separator);
    if selection.keys.iter().any(|key| empty.contains(key)) {
        return anyhow!("line {line}: {shown} has no key");
    }
    if width <= 2 {
        return anyhow!("line {line}: a key and a count with {separator} between them are expected, not {shown}");
    }

    let problem = format!("line {line}: the table has {width} columns, but this row has {}: {shown}", row.width);
    if row.width > width && row.cells.len() <= width {
        anyhow!(
            "{problem}; if one of its cells contains {separator}, the later cells have shifted, so correct the row; \
             otherwise remove the empty cells after column {width} from all rows"
        )
    } else {
        anyhow!(problem)
    }
}
