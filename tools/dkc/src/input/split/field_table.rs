//! Finds the field of `dkc count --field` in the rows of a table, and checks each row against the first one.

use super::field_layout::FieldOptions;
use crate::args::Separator;
use crate::input::byte_order_mark::BYTE_ORDER_MARK;
use crate::input::cells::{BROKEN_QUOTE, Cells, ENDS_IN_ESCAPE};
use crate::input::columns::{
    column_name, is_name, is_total, is_year, list_cells, looks_like_number, named, trim, unquote,
};
use crate::input::signs::{Rules, SignNote, Signs, escape_advice, may_have_signs};

/// What a row has.
pub(super) enum Found<'a> {
    /// The field. It may be empty.
    Field(&'a [u8]),
    /// No data: the row is empty, or a header.
    Nothing,
    /// The row is skipped for this reason.
    Bad(String),
    /// The input is refused for this reason.
    Refused(String),
}

pub(super) struct Table {
    pub(super) cells: Cells,
    first: Option<FirstRow>,
    /// Whether the first row is a header.
    has_header: bool,
    first_data: FirstData,
    /// The line of the last row, if it looks like a total.
    total: Option<u64>,
    /// The lines of the current row as they were written, if it has several.
    text: Vec<u8>,
    /// `None` if escapes are decoded, or the file has got its note.
    signs: Option<Signs>,
}

/// The first row of data. The next row may show that it is a title or a header.
enum FirstData {
    Awaited,
    InDoubt { line: u64, cells: Vec<Vec<u8>> },
    Settled,
}

/// Why the first row of data may be a title or a header.
struct Doubt {
    line: u64,
    reason: String,
    /// The option that would skip the row.
    option: &'static str,
}

struct FirstRow {
    line: u64,
    cells: Vec<Vec<u8>>,
    /// The index of the field.
    index: usize,
    /// Whether it is a header in which a space follows each separator.
    is_padded: bool,
}

impl Table {
    pub(super) fn new(cells: Cells, has_header: bool, options: &FieldOptions) -> Table {
        let first_data = if options.has_header == Some(false) { FirstData::Settled } else { FirstData::Awaited };
        let rules = Rules { separator: cells.separator, has_quotes: cells.is_csv(), halves_backslashes: false };
        let signs = (!options.unescape).then(|| Signs::new(rules));
        Table { cells, first: None, has_header, first_data, total: None, text: Vec::new(), signs }
    }

    /// Adds a line to the current row, or begins the next row with it.
    pub(super) fn push_line(&mut self, line: &[u8]) {
        let continues = self.cells.is_open();
        self.cells.push_line(line);
        if continues {
            self.text.push(b'\n');
        } else {
            self.text.clear();
        }
        if continues || self.cells.is_open() {
            self.text.extend_from_slice(line);
        }
    }

    /// Looks for signs of other escapes or quotes in the complete row, which ends with the line `last`. Returns a note,
    /// once per file.
    pub(super) fn inspect(&mut self, line: u64, last: &[u8], options: &FieldOptions) -> Option<SignNote> {
        let signs = self.signs.as_mut()?;
        let text = if self.text.is_empty() { last } else { &self.text };
        let is_ragged = self.first.as_ref().is_some_and(|first| first.cells.len() != self.cells.len());
        if is_ragged {
            signs.note_ragged_row();
        } else if !may_have_signs(text) {
            return None;
        }
        let field = self.first.as_ref().map_or(options.field.index(), |first| Some(first.index));
        signs.inspect(line, text, |index| Some(index) == field);
        signs.note("").inspect(|_| self.signs = None)
    }

    /// Why the input is refused if the current row stays open.
    pub(super) fn open_reason(&self, options: &FieldOptions) -> String {
        if self.cells.ends_in_escape() {
            return ENDS_IN_ESCAPE.to_owned();
        }
        let reason = "a quote is not closed; if quotes are plain characters, use --format text";
        match escape_advice(&self.text).filter(|_| !options.unescape) {
            Some(advice) => format!("{reason}; {advice}"),
            None => reason.to_owned(),
        }
    }

    /// Finds the field in the complete row that `cells` has. Also returns a note about an earlier row, with its line.
    pub(super) fn find(&mut self, line: u64, options: &FieldOptions) -> (Found<'_>, Option<(u64, String)>) {
        let error = self.cells.error().map(|error| error.to_string());
        if let Some(reason) = error.or_else(|| self.cells.is_broken().then(|| BROKEN_QUOTE.to_owned())) {
            let is_header = self.has_header && self.first.is_none();
            return (if is_header { Found::Refused(reason) } else { Found::Bad(reason) }, None);
        }
        let Some(label) = self.cells.iter().find(|cell| !cell.trim_ascii().is_empty()) else {
            return (Found::Nothing, None);
        };
        self.total = (self.first.is_some() && is_total(label)).then_some(line);

        if self.first.is_none() {
            match FirstRow::new(&self.cells, line, self.has_header, options) {
                Ok(first) => self.first = Some(first),
                Err(reason) => return (Found::Refused(reason), None),
            }
            if self.has_header {
                return (Found::Nothing, None);
            }
        }

        let doubt = self.first_data.check(line, &self.cells, self.has_header);
        if let Some(Doubt { line, reason, option }) = &doubt
            && !self.has_header
        {
            let advice = format!("name a column with --field, or use {option}; if that line is data, use --no-header");
            return (Found::Refused(format!("line {line} {reason}; {advice}")), None);
        }
        let note =
            doubt.map(|Doubt { line, reason, .. }| (line, format!("counted, but it {reason}; see --skip-lines")));
        (self.first.as_ref().map_or(Found::Nothing, |first| self.find_like(first, options)), note)
    }

    /// Whether only a byte order mark keeps the row in `cells` from being skipped as a repeated header.
    pub(super) fn repeats_header_after_mark(&self) -> bool {
        let Some(label) = self.cells.get(0).and_then(|cell| cell.strip_prefix(BYTE_ORDER_MARK)) else { return false };
        // After a mark, quotes are plain characters.
        let label = unquote(label).filter(|_| self.cells.is_csv()).unwrap_or(label);
        let row = std::iter::once(label).chain(self.cells.iter().skip(1));
        self.has_header && self.first.as_ref().is_some_and(|first| row.eq(first.cells.iter().map(Vec::as_slice)))
    }

    /// The line of the last row so far, if it looks like a total.
    pub(super) fn total(&self) -> Option<u64> {
        self.total
    }

    fn find_like(&self, first: &FirstRow, options: &FieldOptions) -> Found<'_> {
        let cells = &self.cells;
        // Files that were concatenated repeat the header.
        if self.has_header && cells.iter().eq(first.cells.iter().map(Vec::as_slice)) {
            return Found::Nothing;
        }
        let fields = || list_cells(&cells.iter().collect::<Vec<_>>());
        // In a row with other cells than the table, the field may be in another column. Lines of text differ anyway.
        let width = first.cells.len();
        let is_table = self.has_header || cells.is_csv();
        let is_shifted = cells.iter().skip(width).any(|cell| !cell.trim_ascii().is_empty());
        let is_short = cells.len() < width && (cells.len() == 1 || cells.separator == Separator::Spaces);
        if is_table && (is_shifted || is_short) {
            return Found::Bad(format!(
                "line {} has {width} columns, but this row has {}: {}",
                first.line,
                cells.len(),
                fields()
            ));
        }
        match cells.get(first.index) {
            Some(cell) if first.is_padded && first.index > 0 => Found::Field(cell.strip_prefix(b" ").unwrap_or(cell)),
            Some(cell) => Found::Field(cell),
            None => {
                Found::Bad(format!("there is no field {}; the fields are {}", column_name(&options.field), fields()))
            }
        }
    }
}

impl FirstRow {
    fn new(row: &Cells, line: u64, is_header: bool, options: &FieldOptions) -> Result<FirstRow, String> {
        let cells: Vec<Vec<u8>> = row.iter().map(<[u8]>::to_vec).collect();
        let index = match (options.field.index(), named(&cells, &options.field.0).as_slice()) {
            // A number beyond the last column may be a name, such as a year.
            (Some(index), _) if index < cells.len() || !is_header => index,
            (_, [index]) => *index,
            (_, found) => {
                let name = column_name(&options.field);
                let columns = list_cells(&cells);
                let amount = if found.is_empty() { "no column" } else { "several columns" };
                return Err(format!(
                    "the header has {amount} {name}; its columns are {columns}; choose one with --field"
                ));
            }
        };
        let is_padded = is_header && cells.len() > 1 && cells[1..].iter().all(|cell| cell.starts_with(b" "));
        Ok(FirstRow { line, cells, index, is_padded })
    }
}

impl FirstData {
    /// Takes the next row of data. Returns a doubt if the row before it may not be data.
    fn check(&mut self, line: u64, next: &Cells, has_header: bool) -> Option<Doubt> {
        match std::mem::replace(self, FirstData::Settled) {
            FirstData::Awaited => {
                *self = FirstData::InDoubt { line, cells: next.iter().map(<[u8]>::to_vec).collect() };
                None
            }
            FirstData::InDoubt { line, cells } => {
                let (what, option) = match (!has_header && is_title(&cells, next), is_header(&cells, next)) {
                    (true, _) => ("a title", "--skip-lines"),
                    (false, true) => ("a header", "--header"),
                    (false, false) => return None,
                };
                Some(Doubt { line, reason: format!("may be {what}: it has the fields {}", list_cells(&cells)), option })
            }
            FirstData::Settled => None,
        }
    }
}

/// Whether a row of a table has too few cells for the row after it.
fn is_title(cells: &[Vec<u8>], next: &Cells) -> bool {
    let filled = cells.iter().filter(|cell| !trim(cell).is_empty()).count();
    let has_more = next.iter().filter(|cell| !trim(cell).is_empty()).count() > filled;
    let is_table = next.is_csv() || next.separator == Separator::TAB;
    is_table && has_more && (filled == 1 || (next.is_csv() && next.len() > cells.len()))
}

/// Whether a row has only names, and one of them is above a number.
fn is_header(cells: &[Vec<u8>], next: &Cells) -> bool {
    let has_number_below = |(cell, below): (&Vec<u8>, &[u8])| is_name(cell) && looks_like_number(below);
    next.len() == cells.len()
        && cells.iter().all(|cell| is_name(cell) || is_year(cell) || trim(cell).is_empty())
        && cells.iter().zip(next.iter()).any(has_number_below)
}
