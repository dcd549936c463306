//! Reads the rows of a table: CSV, tab-separated lines, and text with fields between spaces.
//!
//! Spreadsheets add titles, headers, empty rows and empty columns, and files that were joined repeat their header.
//! A [`Table`] says how these look. Every row must fit it, and pass the checks of `doubts`, `padding`
//! and `totals`.

pub(super) mod doubts;
mod padding;

use super::cells::{Dialect, IF_UNQUOTED, Quoting, Row, Splitter, unquote};
use super::columns::{Columns, column_name, is_comment, list_cells, looks_like_number, separator_name, trim};
use super::logs::{BROKEN_QUOTE, is_w3c_directive};
use super::output::Output;
use super::text::Text;
use super::totals::{AmountColumns, Amounts, Entry, Label, Origin, Totals};
use super::{Error, Options, counts};
use crate::args::Separator;
use crate::keys::excerpt;
use doubts::Doubts;
use std::borrow::Cow;

/// How a table is read.
#[derive(Clone)]
pub(super) struct Table {
    pub(super) dialect: Dialect,
    pub(super) columns: Columns,
    pub(super) header: Option<Row<'static>>,
    /// For a count: the first row, if it is data. It was taken from the text to find the columns.
    pub(super) first_row: Option<Row<'static>>,
    /// For an import: the number of cells in most rows, including empty ones.
    pub(super) usual_width: usize,
    /// Whether a space follows each separator, and so is not part of a key.
    pub(super) is_spaced: bool,
    /// Whether quotes around a whole key are removed, even if the dialect has left them.
    pub(super) unquotes: bool,
    /// Whether the first rows look like those of `dkc export`.
    pub(super) may_be_export: bool,
    /// Whether the first lines end with CRLF.
    pub(super) has_crlf: bool,
    /// What to add to the error about a row that does not fit.
    pub(super) advice: String,
}

/// What a row has.
#[derive(PartialEq, Eq)]
pub(super) enum Found<'a> {
    /// The key, which may be empty, and for an import the count.
    Data(Cow<'a, [u8]>, &'a [u8]),
    /// The header again.
    Header,
    Comment,
    NoCount,
    Misfit,
}

impl Table {
    pub(super) fn new(dialect: Dialect, columns: Columns, header: Option<&Row<'_>>, options: &Options) -> Table {
        Table {
            dialect,
            usual_width: columns.width,
            columns,
            header: header.map(|header| header.clone().into_owned()),
            first_row: None,
            is_spaced: header.is_some_and(is_spaced),
            unquotes: !options.reading.no_quotes && !dialect.has_escapes,
            may_be_export: false,
            has_crlf: false,
            advice: String::new(),
        }
    }

    /// The table of a file of `dkc export --all`.
    pub(super) fn of_export() -> Table {
        let dialect = Dialect { separator: Separator::COMMA, has_quotes: true, has_escapes: false };
        let columns = Columns { keys: vec![0], count: Some(1), width: 2 };
        Table { unquotes: false, ..Table::new(dialect, columns, None, &Options::default()) }
    }

    /// Finds the key and the count in a row that is not empty.
    #[inline]
    pub(super) fn find<'a>(&self, row: &'a Row<'_>, options: &Options) -> Found<'a> {
        if self.header.as_ref().is_some_and(|header| repeats(header, row)) {
            return Found::Header;
        }
        let width = self.columns.width;
        // Spaces leave no trace of an empty cell, so the other cells of a short row may be in the wrong columns.
        let has_spaces = self.dialect.separator == Separator::Spaces;
        let is_short = row.width() < width;
        let key = || self.columns.key(self.dialect.separator, |index| self.key_cell(row, index, options));
        let has_key = self.columns.keys.iter().all(|&index| index < row.width());
        let is_broken = has_spaces && row.has_stray_quote();

        let Some(count) = self.columns.count.map(|index| row.cell(index)) else {
            // Lines of text may differ in their number of fields.
            let is_table = self.header.is_some() || (self.dialect.has_quotes && !has_spaces);
            // A single cell may be a footer, or a row with another separator. In a list, it is the only item.
            let is_list = self.header.is_none() && options.separator.is_some();
            let is_lone = row.width() == 1 && (!is_list || is_comment(row.cell(0)));
            let is_shifted = row.filled > width || (is_short && (has_spaces || is_lone));
            let is_directive = !is_table && options.has_header.is_none() && is_w3c_directive(&row.text);
            let is_misfit = !has_key || is_broken || is_directive || (is_table && is_shifted);
            return if is_misfit { Found::Misfit } else { Found::Data(key(), b"") };
        };
        let fits = has_key && !is_broken && row.filled <= width && !(is_short && has_spaces);
        let has_count = count.first().is_some_and(u8::is_ascii_digit) || looks_like_number(count);
        // With a count it is not a comment: `dkc` writes keys that begin with `#` as they are.
        if !(fits && has_count) && is_comment(row.cell(0)) {
            return Found::Comment;
        }
        if !fits {
            return Found::Misfit;
        }
        match (key(), !has_count && counts::is_missing(count)) {
            // A row that is cut short may have lost its key or its count.
            (key, lacks_count) if is_short && (lacks_count || key.is_empty()) => Found::Misfit,
            (_, true) => Found::NoCount,
            (key, false) => Found::Data(key, count),
        }
    }

    /// A cell of the key, without what only decorates it.
    #[inline]
    fn key_cell<'a>(&self, row: &'a Row<'_>, index: usize, options: &Options) -> Cow<'a, [u8]> {
        let mut cell = row.cell(index);
        if options.is_import() && index >= row.filled {
            return Cow::Borrowed(b"");
        }
        if row.quoting(index) == Quoting::None {
            if self.is_spaced && index > 0 {
                cell = cell.strip_prefix(b" ").unwrap_or(cell);
            }
            if self.unquotes
                && let Some(text) = unquote(cell.trim_ascii())
            {
                return Cow::Owned(if options.reading.trim { text.trim_ascii().to_vec() } else { text });
            }
        }
        Cow::Borrowed(if options.reading.trim { cell.trim_ascii() } else { cell })
    }

    /// Reads the rest of the text.
    pub(super) fn read(mut self, text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
        let mut splitter = Splitter::new(self.dialect);
        let first_row = self.first_row.take();
        let mut rows = Rows {
            table: &self,
            options,
            doubts: Doubts::new(&self, options),
            totals: Totals::new(self.origin(options), self.header.is_some(), options),
            amount_columns: AmountColumns::default(),
            checks_first: !options.is_import()
                && options.has_header != Some(false)
                && options.keys[0].index().is_some(),
            first: None,
            has_comment: false,
            wide_rows: 0,
            first_wide: None,
        };
        if first_row.is_some() || self.header.is_some() {
            splitter.has_crlf = Some(text.follows_cr());
        }
        if let Some(row) = first_row {
            rows.take(&row, out)?;
        }
        loop {
            if !rows.totals.holds_row() && rows.first.as_ref().is_none_or(|(_, is_held)| !is_held) {
                out.summary.lines = text.lines();
            }
            match splitter.next_row(text) {
                Ok(Some(row)) => rows.take(&row, out)?,
                Ok(None) => return rows.finish(out),
                Err(Error::Refused(reason)) => {
                    return Err(Error::Refused(reason + &self.advice_for(text.rest(), options)));
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn origin(&self, options: &Options) -> Origin {
        if self.may_be_export {
            Origin::Export
        } else if options.is_import() || self.header.is_some() || self.dialect.has_quotes {
            Origin::Report
        } else {
            Origin::Text
        }
    }

    /// The label of a row. It is in the key or in the first cell with text, whichever column has the keys.
    #[inline]
    fn label(&self, row: &Row<'_>, key: &[u8], options: &Options) -> Option<Label> {
        // A row without a key is not counted anyway.
        if key.is_empty() {
            return None;
        }
        let first = || row.cells().map(<[u8]>::trim_ascii).find(|cell| !cell.is_empty()).and_then(Label::of);
        match options.is_import() {
            true if self.may_be_export => Label::of(key),
            true => first().max(Label::of(key)),
            // In a wide table, `Total` is a common value. `wc` has its label after the numbers.
            false if self.dialect.separator == Separator::Spaces => first().max(Label::of(key)),
            false => first(),
        }
    }

    fn advice_for(&self, text: &[u8], options: &Options) -> String {
        let advice = doubts::advice(text, options);
        if self.advice.contains(&advice) { self.advice.clone() } else { advice + &self.advice }
    }

    /// Explains why a row does not have the columns of its table.
    fn misfit(&self, row: &Row<'_>, options: &Options) -> String {
        let Columns { width, .. } = self.columns;
        let shown = excerpt(&row.text);
        let separator = separator_name(self.dialect.separator);
        let columns = || format!("the table has {width} columns, but this row has {}: {shown}", row.width());
        let reason = if self.dialect.separator == Separator::Spaces && row.has_stray_quote() {
            format!("{BROKEN_QUOTE}; {IF_UNQUOTED}")
        } else if !options.is_import() && is_w3c_directive(&row.text) {
            format!("{shown} is a directive of a log that began without one")
        } else if !options.is_import() && self.header.is_none() && self.columns.keys[0] >= row.width() {
            format!("there is no field {}; the fields are {}", column_name(&options.keys[0].0), list_cells(row.cells()))
        } else if options.is_import() && width <= 2 {
            format!("a key and a count with {separator} between them are expected, not {shown}")
        } else if row.width() > width && row.filled <= width {
            format!(
                "{}; if one of its cells contains {separator}, the later cells have shifted, so correct the row; \
                 otherwise remove the empty cells after column {width} from all rows",
                columns()
            )
        } else if !options.is_import() && self.header.is_none() {
            format!("{}; if lines may have any number of fields, use --format text", columns())
        } else {
            columns()
        };
        reason + &self.advice_for(&row.text, options)
    }
}

/// Whether a space follows each separator of a row.
pub(super) fn is_spaced(row: &Row<'_>) -> bool {
    row.filled > 1 && row.cells().skip(1).all(|cell| cell.starts_with(b" "))
}

/// Whether a row repeats the header. In a single column, that is more likely a key.
#[inline]
fn repeats(header: &Row<'_>, row: &Row<'_>) -> bool {
    header.filled > 1 && row.filled == header.filled && header.cells().zip(row.cells()).all(|(name, cell)| name == cell)
}

/// A table that is being read.
struct Rows<'a> {
    table: &'a Table,
    options: &'a Options,
    doubts: Doubts<'a>,
    totals: Totals<'a>,
    amount_columns: AmountColumns,
    /// For a count of a numbered field: whether the first row of data is still to come.
    checks_first: bool,
    /// That row, until the next one shows whether it is a title or a header, and whether it waits for that.
    first: Option<(Row<'static>, bool)>,
    has_comment: bool,
    /// The number of rows that are wider than most, and as wide as the header.
    wide_rows: u64,
    first_wide: Option<Row<'static>>,
}

impl Rows<'_> {
    #[inline]
    fn take(&mut self, row: &Row<'_>, out: &mut Output<'_>) -> Result<(), Error> {
        if out.skips(row.line) || (row.filled == 0 && row.flaw.is_none()) {
            return Ok(());
        }
        if let Some((first, is_held)) = self.first.take() {
            doubts::check_first_row(self.table, &first, row)?;
            if is_held {
                self.add(&first, out)?;
            }
        }
        if std::mem::take(&mut self.checks_first) {
            if let Some(header) = &self.table.header {
                doubts::check_title(self.table, header, row)?;
            }
            let is_held = doubts::may_precede_data(self.table, row);
            self.first = Some((row.clone().into_owned(), is_held));
            if is_held {
                return Ok(());
            }
        }
        self.add(row, out)
    }

    #[inline]
    fn add(&mut self, row: &Row<'_>, out: &mut Output<'_>) -> Result<(), Error> {
        let Rows { table, options, .. } = *self;
        let line = row.line;
        let mut found = table.find(row, options);
        if let Some(flaw) = row.flaw.filter(|_| found != Found::Comment) {
            self.totals.release(out)?;
            return out.bad(line, || flaw.reason());
        }
        if row.width() > table.usual_width && found != Found::Comment && self.has_shifted(row) {
            found = Found::Misfit;
        }
        self.doubts.check_row(row)?;

        match found {
            Found::Data(key, count) => {
                let count = match table.columns.count {
                    Some(_) => counts::parse(count)
                        .map_err(|reason| Error::at(line, reason + &self.doubts.quote_advice() + &table.advice))?,
                    None => 1,
                };
                // An escaped label is not that of a total, so the label is taken before the key is decoded.
                let (label, amounts) = match (self.totals.is_checked(), options.is_import()) {
                    (false, _) => (None, Amounts::default()),
                    (true, true) => (table.label(row, &key, options), Amounts::of_count(count)),
                    (true, false) => (table.label(row, &key, options), self.amount_columns.read(row)),
                };
                let key = self.doubts.check_key(row, key)?;
                self.totals.add(&Entry { line, label, key: &key, count, amounts }, out)
            }
            Found::Header => self.totals.end_part(out),
            Found::Comment if std::mem::replace(&mut self.has_comment, true) => Ok(()),
            Found::Comment => out.note(&format!("line {line} is skipped as a comment: {}", excerpt(&row.text))),
            Found::NoCount => out.no_count(line, || format!("{} has no count", excerpt(trim(&row.text)))),
            Found::Misfit => {
                self.totals.release(out)?;
                out.bad(line, || table.misfit(row, options) + &self.doubts.quote_advice())
            }
        }
    }

    /// Whether an unquoted separator may have moved the later cells of a wide row, even if the last ones are empty.
    fn has_shifted(&mut self, row: &Row<'_>) -> bool {
        let Table { columns, header, .. } = self.table;
        if !self.options.is_import() || !self.options.has_column_options() || columns.width <= 2 {
            return false;
        }
        // The header may end with empty names, and a row with as many empty cells.
        if header.as_ref().is_some_and(|header| header.width() == row.width()) {
            self.wide_rows += 1;
            self.first_wide.get_or_insert_with(|| row.clone().into_owned());
            return false;
        }
        true
    }

    fn finish(mut self, out: &mut Output<'_>) -> Result<(), Error> {
        if let Some((first, true)) = self.first.take() {
            self.add(&first, out)?;
        }
        // Spreadsheets pad whole blocks of rows to the width of the header. A single such row may have shifted.
        if let Some(row) = self.first_wide.filter(|_| self.wide_rows == 1) {
            return Err(Error::at(row.line, self.table.misfit(&row, self.options)));
        }
        self.doubts.finish(out)?;
        self.totals.end_part(out)
    }
}
