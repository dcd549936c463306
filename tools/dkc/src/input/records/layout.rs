//! Detects the layout of a table from its first rows: the separator, the header, and the columns of key and count.
//!
//! Each dialect is tried, with each row at the top as the header. A layout must fit all rows of the sample. Without
//! options, the usual dialects of the format have priority, in their order: what `dkc` writes fits the first. In all
//! other cases exactly one separator must fit. If no layout fits all rows, the closest one gives the error message.
//!
//! A log may fit both with and without quotes, and have its count in another column each way. Only the option
//! `--format csv` decides for the quotes. A note shows both readings.

use super::count;
use super::dialect::{Dialect, Row, WrittenRow};
use super::selection::{Pair, Selection};
use super::{Note, ReadOptions, SAMPLE_BYTES, Sample, UNDO_FIRST};
use crate::args::{Column, ColumnArgs, FileFormat, Separator};
use crate::input::columns::{
    column_name, is_comment, is_name, is_year, list_cells, looks_like_number, named, separator_hint, separator_name,
    trim,
};
use crate::output::keys::excerpt;
use anyhow::bail;
use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Comments and titles above a table, at most.
const TOP_ROWS_MAX: usize = 100;

pub(super) const COMMAS: Dialect = Dialect::quoted(Separator::COMMA);
const CSV: [Dialect; 3] = [COMMAS, Dialect::quoted(Separator::SEMICOLON), Dialect::quoted(Separator::TAB)];
const TABS: Dialect = Dialect::unquoted(Separator::TAB);
const TEXT: [Dialect; 3] = [TABS, Dialect { cr_ends: false, ..TABS }, Dialect::quoted(Separator::TAB)];
/// Tried after the usual dialects of a format.
const OTHERS: [Dialect; 3] = [CSV[0], CSV[1], Dialect::quoted(Separator::PIPE)];
pub(super) const SPACES: Dialect = Dialect::unquoted(Separator::Spaces);
const QUOTED_SPACES: Dialect = Dialect::quoted(Separator::Spaces);

const CHOOSE: &str = "choose the columns with --key-column and --count-column, by name or number, and the separator \
                      with --separator";

/// How a table is read.
pub(super) struct Layout {
    pub(super) dialect: Dialect,
    pub(super) selection: Selection,
    /// Rows that begin before this line are no data.
    pub(super) first_line: u64,
    /// Number of cells in most rows, including empty ones.
    pub(super) row_width: usize,
    /// Number of cells in the header, including empty ones.
    pub(super) header_width: Option<usize>,
    /// See [`Selection::identity`]. `None` if these columns need no options.
    pub(super) identity: Option<String>,
    /// Lists the columns and the options, if the sample does not confirm the layout.
    pub(super) advice: Option<String>,
    pub(super) notes: Vec<(Note, String)>,
    /// The value of `--format` that finds other keys or counts, because it has the other rule for quotes.
    pub(super) other_format: Option<FileFormat>,
}

impl Layout {
    /// Detects the layout. It reads the sample in each dialect (a separator, and a rule for quotes), and takes the
    /// first reading that fits all rows.
    ///
    /// # Errors
    /// The file has several possible readings, or lacks the selected columns.
    pub(super) fn find(reading: ReadOptions<'_>, start: Sample<'_>) -> anyhow::Result<Layout> {
        let args = reading.columns;
        let hint = separator_hint(start.first_line());
        let first_line = if hint.is_some() { 2 } else { 1 };
        let usual = if reading.format == FileFormat::Csv { CSV } else { TEXT };
        let tables = read_tables(dialects(usual, reading, hint, start), reading, start, first_line);
        let fits: Vec<Fit<'_>> = tables.iter().filter_map(|table| table.best_fit(args)).collect();
        let Some(fit) = fits.iter().find(|fit| fit.is_complete()) else {
            return closest(&tables, &fits, args);
        };

        // The same separator may fit with and without quotes. Only selected columns can be others then.
        let in_dialect = |has_quotes| {
            let dialect = Dialect { has_quotes, ..fit.table.dialect };
            fits.iter().find(|other| other.table.dialect == dialect)
        };
        let quoted = in_dialect(true);
        let unquoted = in_dialect(false).filter(|unquoted| unquoted.is_complete());
        let (fit, difference) = match quoted.zip(unquoted) {
            Some((quoted, unquoted)) => {
                let difference = args.selected().next().and_then(|_| QuoteDifference::find(quoted, unquoted));
                (
                    if follows_quotes(reading, quoted, unquoted, difference.is_some()) { quoted } else { unquoted },
                    difference,
                )
            }
            None => (fit, None),
        };
        let dialect = fit.table.dialect;
        let is_usual = usual.contains(&dialect);
        let is_given = hint.is_some() || args.separator.is_some();

        // A rival is a reading with another separator that also fits all rows. It makes the file ambiguous, unless the
        // dialect is usual for the format and there are no column options.
        let mut rivals = fits.iter().filter(|other| other.is_complete() && other.rivals(fit));
        if let Some(rival) = rivals.next()
            && (!is_usual || args != ColumnArgs::NONE)
        {
            bail!("the file can be read in several ways: {}; {}; {CHOOSE}", fit.describe(), rival.describe());
        }
        let keyless_note = check_keyless_rivals(fit, &tables, args)?;
        if args.selected().next().is_none() && fit.may_be_reversed(is_usual || is_given) {
            bail!("both columns have numbers, and either may be the count: {}; {CHOOSE}", fit.describe());
        }

        // Both readings have the session of the one without quotes, as in version 0.1. So a file that was counted in
        // one reading is refused in the other, and does not count again.
        let mut layout = fit.layout(args, None);
        if let Some(unquoted) = unquoted {
            layout.identity = unquoted.layout(args, None).identity;
        }
        if let Some(difference) = difference {
            layout.other_format = Some(if dialect.has_quotes { FileFormat::Text } else { FileFormat::Csv });
            layout.notes.push((Note::OtherReading, difference.note(dialect.has_quotes)));
        } else if dialect == SPACES && reading.format == FileFormat::Csv && reading.is_format_given {
            let text = "the columns do not fit with quotes, so each word is a column, as with --format text";
            layout.notes.push((Note::OtherReading, text.to_owned()));
        }

        if !is_usual && !is_given && args.selected().next().is_none() {
            let text = |(line, key)| {
                let separator = separator_name(dialect.separator);
                format!("{separator} is taken for the separator: line {line} has the key {key}")
            };
            layout.notes.extend(fit.first_key().map(|first| (Note::Separator, text(first))));
        } else if dialect == COMMAS && fit.header.is_none() {
            layout.notes.extend(decimal_comma_note(fit, &tables));
        }
        layout.notes.extend(keyless_note);
        Ok(layout)
    }
}

/// Reads the sample in each dialect.
fn read_tables(dialects: Vec<Dialect>, reading: ReadOptions<'_>, start: Sample<'_>, first_line: u64) -> Vec<Table> {
    let args = reading.columns;
    let read = |dialect| Table::read(dialect, reading.unescape, start, first_line);
    let mut tables: Vec<Table> = dialects.into_iter().map(read).collect();
    let fit_nothing =
        |tables: &[Table]| !tables.iter().filter_map(|table| table.best_fit(args)).any(|fit| fit.is_complete());

    // A reading in which every row has a key has priority. Versions before 0.10.0 knew no other, and a file that they
    // have imported must keep its keys and its session.
    if !args.key_column.is_empty() && fit_nothing(&tables) {
        tables.iter_mut().for_each(|table| table.skips_keyless = true);
    }

    // The same holds for a reading without null counts, which versions up to 0.10.2 refused.
    if args.count_column.is_some() && fit_nothing(&tables) {
        tables.iter_mut().for_each(|table| table.skips_nulls = true);
    }
    tables
}

/// Looks for a separator that has lost to `fit` only because of rows without a key. Returns a note about it if `fit` is
/// the more likely reading anyway: its dialect has priority, and its comma cannot be a decimal one.
///
/// # Errors
/// The other reading is as likely, so only a row without a key would decide the separator.
fn check_keyless_rivals(fit: &Fit<'_>, tables: &[Table], args: &ColumnArgs) -> anyhow::Result<Option<(Note, String)>> {
    if args.key_column.is_empty() || fit.table.skips_keyless {
        return Ok(None);
    }
    let separator = fit.table.dialect.separator;
    let mut has_priority = false;
    for table in tables {
        has_priority |= table.dialect.separator == separator;
        let table = Table { skips_keyless: true, ..table.clone() };
        let Some(rival) = table.best_fit(args).filter(|other| other.is_complete() && other.rivals(fit)) else {
            continue;
        };
        let has_decimal_comma = separator == Separator::COMMA && decimal_comma_note(fit, tables).is_some();
        if has_priority && !has_decimal_comma {
            return Ok(separator_note(fit, table.dialect.separator));
        }

        // The separator is part of the session's name, so another one would count an imported file again.
        bail!(
            "the file can be read in several ways: {}; {}; choose the separator with --separator. If dkc 0.10.0 or \
             earlier has imported any of this file, only --separator {separator} resumes that import; another \
             separator imports the file again",
            rival.describe(),
            fit.describe()
        );
    }
    Ok(None)
}

/// Whether to read with quotes, although all rows of the sample fit without them.
fn follows_quotes(reading: ReadOptions<'_>, quoted: &Fit<'_>, unquoted: &Fit<'_>, do_differ: bool) -> bool {
    match reading.format {
        // A row that does not fit with quotes must give an error, and not select another column for all rows.
        FileFormat::Csv if reading.is_format_given => quoted.is_complete() || do_differ,
        // Version 0.1 read no quotes between spaces. Where its keys were right, the columns keep their numbers.
        FileFormat::Csv => quoted.is_complete() && has_quoted_key(unquoted),
        FileFormat::Text | FileFormat::Json => false,
    }
}

/// A row that has another key or count if quotes are plain characters.
struct QuoteDifference {
    line: u64,
    /// What each reading finds in it, for the note.
    quoted: String,
    unquoted: String,
}

impl QuoteDifference {
    /// The first such row of the sample. Rows that do not fit with quotes show nothing.
    fn find(quoted: &Fit<'_>, unquoted: &Fit<'_>) -> Option<QuoteDifference> {
        let shown = |pair: Option<Pair<'_>>| match pair {
            Some(Pair { key, count, .. }) => format!("the key {} and the count {}", excerpt(&key), excerpt(count)),
            None => "no count".to_owned(),
        };

        // A column that has only text with quotes is not meant. One that lacks its counts may have some later.
        if quoted.fitting == 0 && quoted.misfits() > 0 {
            return None;
        }
        quoted.table.rows.iter().find_map(|row| {
            let [with, without] = [quoted, unquoted].map(|fit| fit.pair_in(row.line));
            let differs = match (&with, &without) {
                // A key with a quote is the same column, only cut or not unquoted.
                (Some(with), Some(without)) => {
                    trim(with.count) != trim(without.count) || (with.key != without.key && !without.key.contains(&b'"'))
                }
                (Some(_), None) => true,
                (None, Some(_)) => quoted.table.lacks_count(&quoted.selection, row),
                (None, None) => false,
            };
            differs.then(|| QuoteDifference { line: row.line, quoted: shown(with), unquoted: shown(without) })
        })
    }

    fn note(&self, has_quotes: bool) -> String {
        let QuoteDifference { line, quoted, unquoted } = self;
        let (read, other, option) = match has_quotes {
            true => (quoted, unquoted, "--format text, quotes are plain characters"),
            false => (unquoted, quoted, "--format csv, a quoted text is one column"),
        };
        format!("line {line} is read with {read}; with {option}, and the line has {other}")
    }
}

/// Whether a key of the sample contains a quote.
fn has_quoted_key(fit: &Fit<'_>) -> bool {
    let mut pairs = fit.data.iter().filter_map(|row| fit.selection.pair(*row, fit.table.dialect));
    pairs.any(|pair| pair.key.contains(&b'"'))
}

/// The dialects to try, in the order of their priority.
fn dialects(usual: [Dialect; 3], reading: ReadOptions<'_>, hint: Option<Separator>, start: Sample<'_>) -> Vec<Dialect> {
    let args = reading.columns;
    if let (None, Some(separator)) = (args.separator, hint) {
        return vec![Dialect::quoted(separator)];
    }
    let mut all: Vec<Dialect> = usual.into_iter().chain(OTHERS.into_iter().filter(|it| !usual.contains(it))).collect();
    all.extend(if usual == CSV { [QUOTED_SPACES, SPACES] } else { [SPACES, QUOTED_SPACES] });
    // With options, a file whose lines end with CR would be one row with many columns.
    all.retain(|dialect| dialect.cr_ends || args == ColumnArgs::NONE);
    // In a file with tabs, spaces are parts of cells.
    if args.separator.is_none() && start.bytes.contains(&b'\t') {
        all.retain(|dialect| dialect.separator != Separator::Spaces);
    }
    if let Some(separator) = args.separator {
        all.retain(|dialect| dialect.separator == separator);
        if all.is_empty() {
            all.push(Dialect { has_quotes: separator != Separator::Byte(b'"'), ..Dialect::quoted(separator) });
        }
    }
    // A database that escapes its separator needs no quotes, so it leaves those in a key as they are.
    if reading.unescape && reading.is_format_given && reading.format == FileFormat::Text {
        all.iter_mut().for_each(|dialect| dialect.has_quotes = false);
    }
    all
}

/// The layout for a file that no layout fits completely. Reading with it finds the line that is wrong.
fn closest(tables: &[Table], fits: &[Fit<'_>], args: &ColumnArgs) -> anyhow::Result<Layout> {
    let best = fits.iter().filter(|fit| fit.fitting > 0 && 2 * fit.fitting >= fit.data.len());
    let best = best.min_by_key(|fit| Reverse(fit.fitting));
    let table = tables.iter().min_by_key(|table| Reverse(table.regular_rows())).expect("there is a dialect");
    // Rows of a wider table may fit by chance, for example because of a decimal comma.
    let is_plausible = |fit: &&Fit<'_>| {
        fit.selection.width >= table.width() || (fit.fitting > 1 && fit.table.regular_rows() >= table.regular_rows())
    };
    if let Some(fit) = best.filter(is_plausible) {
        let has_count = |row| fit.selection.pair(row, fit.table.dialect).is_some_and(|it| looks_like_number(it.count));
        let is_first_wrong = fit.data.first().is_some_and(|row| !has_count(*row));
        return Ok(fit.layout(args, is_first_wrong.then(|| fit.table.advice())));
    }
    let width = table.width();
    let fit = fits.iter().find(|fit| fit.table.dialect == table.dialect);
    if let Some(fit) = fit.filter(|fit| fit.selection.width >= width) {
        return Ok(fit.layout(args, Some(table.advice())));
    }
    let Some(Row { cells: header, .. }) = table.first_full_row() else {
        bail!("there is no complete row in the first {SAMPLE_BYTES} bytes");
    };
    let problem = args.selected().find_map(|column| match named(header, &column.0).len() {
        _ if column.index().is_some_and(|index| index < width) => None,
        0 => Some(format!("there is no column {}", column_name(column))),
        1 => None,
        _ => Some(format!("several columns are named {}", column_name(column))),
    });
    let problem = problem.unwrap_or_else(|| format!("it is not clear which of {width} columns are key and count"));
    bail!("{problem}: {}", table.advice())
}

/// The row `a;1,5` of a German spreadsheet looks like the key `a;1` with the count 5, which `dkc` may have written.
fn decimal_comma_note(fit: &Fit<'_>, tables: &[Table]) -> Option<(Note, String)> {
    let ends_with_numbers = |table: &&Table| {
        let is_regular = table.regular_rows() == table.rows.len();
        is_regular && table.rows.iter().all(|row| row.cells.last().is_some_and(|cell| looks_like_number(cell)))
    };
    let mut others =
        tables.iter().filter(|table| ![Separator::COMMA, Separator::Spaces].contains(&table.dialect.separator));
    separator_note(fit, others.find(ends_with_numbers)?.dialect.separator)
}

/// Shows the first key, and suggests another separator.
fn separator_note(fit: &Fit<'_>, separator: Separator) -> Option<(Note, String)> {
    let (line, key) = fit.first_key()?;
    let name = separator_name(separator);
    let text =
        format!("line {line} is read as the key {key}; if {name} separates the columns, use --separator {separator}");
    Some((Note::Separator, text))
}

/// The sample in one dialect.
#[derive(Clone)]
struct Table {
    dialect: Dialect,
    /// The first line that may have a row.
    first_line: u64,
    /// The rows that are not empty.
    rows: Vec<Row<Vec<u8>>>,
    /// Whether a layout may have rows without a key.
    skips_keyless: bool,
    /// Whether a layout may have rows whose count is `NULL` or `\N`.
    skips_nulls: bool,
}

impl Table {
    fn read(dialect: Dialect, unescape: bool, start: Sample<'_>, first_line: u64) -> Table {
        let left = Cell::new(0);
        let mut reader = dialect.rows(start.whole_lines(), &left, unescape);
        let mut rows = Vec::new();
        // A quote that is not closed is an error only if the rest of the file does not close it.
        while let Ok(Some(WrittenRow { row, .. })) = reader.next_row() {
            if row.line >= first_line && !row.cells.is_empty() {
                rows.push(row.copied());
            }
        }
        Table { dialect, first_line, rows, skips_keyless: false, skips_nulls: false }
    }

    fn lacks_count(&self, selection: &Selection, row: &Row<Vec<u8>>) -> bool {
        selection.lacks_count(row) && (self.skips_nulls || !selection.has_null_count(row))
    }

    /// Number of columns: the cells in most rows, without columns at the end that are always empty.
    fn width(&self) -> usize {
        let filled = self.rows.iter().map(|row| row.cells.len()).max().unwrap_or(0);
        usual_width(&self.rows).min(filled)
    }

    /// Number of rows that have the usual number of cells, if that is more than one.
    fn regular_rows(&self) -> usize {
        let width = usual_width(&self.rows);
        self.rows.iter().filter(|row| row.width == width && row.cells.len() > 1).count()
    }

    /// The first row with all columns: the header, if there is one.
    fn first_full_row(&self) -> Option<&Row<Vec<u8>>> {
        let width = self.width();
        self.rows.iter().find(|row| row.cells.len() >= width && !is_comment(&row.cells[0])).or(self.rows.first())
    }

    /// Lists the columns, and the options that select them.
    fn advice(&self) -> String {
        let Some(row) = self.first_full_row() else { return CHOOSE.to_owned() };
        let is_pair = |pair: &[Vec<u8>]| pair.len() == 2 && looks_like_number(&pair[1]);
        if self.rows.len() == 1 && row.cells.len() > 2 && row.cells.chunks(2).all(is_pair) {
            return "keys and counts alternate in one row, as in the output of redis-cli --csv; write one key and its \
                    count per line: redis-cli --raw ... | paste - -"
                .to_owned();
        }
        format!("{}; {CHOOSE}", describe(row, self.dialect))
    }

    /// The first way to read the table that fits all rows; otherwise the one with the fewest rows that do not fit.
    fn best_fit(&self, args: &ColumnArgs) -> Option<Fit<'_>> {
        let mut best: Option<Fit<'_>> = None;
        for top in 0..self.rows.len().clamp(1, TOP_ROWS_MAX) {
            let fits = [self.fit_with_header(args, top), self.fit_without_header(args, top)];
            for fit in fits.into_iter().flatten() {
                if fit.is_complete() {
                    return Some(fit);
                }
                if best.as_ref().is_none_or(|best| fit.misfits() < best.misfits()) {
                    best = Some(fit);
                }
            }
        }
        best
    }

    /// Reads the row after `top` comments and titles as the header.
    fn fit_with_header(&self, args: &ColumnArgs, top: usize) -> Option<Fit<'_>> {
        let (above, [header, data @ ..]) = self.rows.split_at(top) else { return None };
        let selection = Selection::find(args, &header.cells, header.cells.len(), self.dialect)?;
        let is_title = |row: &Row<Vec<u8>>| row.cells.len() < header.cells.len() && !selection.fits(row, self.dialect);
        if !above.iter().all(|row| is_comment(&row.cells[0]) || is_title(row)) {
            return None;
        }
        let is_declared = args.header && !is_comment(&header.cells[0]);
        let is_guessed = !is_declared && !Selection::is_named(args, &header.cells);
        if is_guessed && !selection.has_names_in(&header.cells) {
            return None;
        }
        let fit = Fit::new(self, args, selection, above, Some(header), data);
        let has_only_skipped_rows = fit.data.is_empty() && fit.has_skipped_rows;
        (!is_guessed || fit.fitting > 0 || has_only_skipped_rows).then_some(Fit { is_guessed, ..fit })
    }

    /// Reads all rows after `top` comments as data.
    fn fit_without_header(&self, args: &ColumnArgs, top: usize) -> Option<Fit<'_>> {
        let (above, data) = self.rows.split_at(top);
        if args.header || !above.iter().all(|row| is_comment(&row.cells[0])) {
            return None;
        }
        // The count column may be the last one, and be empty in the whole sample.
        let count_end = args.count_column.as_ref().and_then(Column::index).map_or(0, |index| index + 1);
        let width = self.width().max(count_end.min(usual_width(&self.rows)));
        let width = if args.selected().next().is_none() { 2 } else { width };
        let selection = Selection::find(args, &[], width, self.dialect)?;
        // Rows that only look like comments are keys, unless a real comment is among them.
        if top > 0 && !above.iter().any(|row| selection.is_comment(row, self.dialect)) {
            return None;
        }
        Some(Fit::new(self, args, selection, above, None, data))
    }
}

/// The number of cells in most rows that are not comments; the lowest of equally common numbers, but not 1.
fn usual_width(rows: &[Row<Vec<u8>>]) -> usize {
    let mut rows_by_width = BTreeMap::<usize, usize>::new();
    for row in rows.iter().filter(|row| !is_comment(&row.cells[0])) {
        *rows_by_width.entry(row.width).or_default() += 1;
    }
    rows_by_width.into_iter().min_by_key(|&(width, rows)| (Reverse(rows), width == 1)).map_or(0, |(width, _)| width)
}

fn describe(row: &Row<Vec<u8>>, dialect: Dialect) -> String {
    let line = row.line;
    let separator = separator_name(dialect.separator);
    format!("with {separator} as the separator, line {line} has the columns {}", list_cells(&row.cells))
}

/// One way to read the sample.
struct Fit<'a> {
    table: &'a Table,
    selection: Selection,
    /// Comments and titles.
    above: &'a [Row<Vec<u8>>],
    header: Option<&'a Row<Vec<u8>>>,
    /// Whether the header was only recognized because it has no count.
    is_guessed: bool,
    /// The other rows, without comments and skipped rows.
    data: Vec<&'a Row<Vec<u8>>>,
    /// Whether rows without a count or a key are skipped.
    has_skipped_rows: bool,
    /// Number of these rows that have a key and a count.
    fitting: usize,
}

impl<'a> Fit<'a> {
    fn new(
        table: &'a Table,
        args: &ColumnArgs,
        selection: Selection,
        above: &'a [Row<Vec<u8>>],
        header: Option<&'a Row<Vec<u8>>>,
        rows: &'a [Row<Vec<u8>>],
    ) -> Fit<'a> {
        let dialect = table.dialect;
        let fits = |row: &Row<Vec<u8>>| selection.fits(row, dialect);
        // A comment above the first row is skipped as one of `above`, and then all comments there are.
        let is_data = |(index, row): &(usize, &Row<Vec<u8>>)| {
            !selection.is_comment(row, dialect) || (*index == 0 && header.is_none())
        };
        let is_skipped = |row: &&Row<Vec<u8>>| {
            let lacks_count = args.count_column.is_some() && table.lacks_count(&selection, row);
            let lacks_key =
                table.skips_keyless && selection.count_without_key(row, dialect).is_some_and(looks_like_number);
            (lacks_count || lacks_key) && !selection.is_comment(row, dialect)
        };
        let (skipped, data): (Vec<_>, Vec<_>) =
            rows.iter().enumerate().filter(is_data).map(|(_, row)| row).partition(is_skipped);

        let pairs = || data.iter().filter(|row| fits(row)).filter_map(|row| selection.pair(row, dialect));
        // A tab in a few keys is possible. In most rows, it separates another column.
        let with_tab = pairs().filter(|pair| pair.has_tab).count();
        let has_more_columns = 2 * with_tab > data.len();
        // In `a, 1` and `a: 1` the space is not the separator.
        let has_other_separator = dialect.separator == Separator::Spaces
            && data.iter().all(|row| row.cells[0].last().is_some_and(|last| b",;|:=".contains(last)));
        let fitting = if has_more_columns || has_other_separator { 0 } else { pairs().count() };
        Fit { table, selection, above, header, is_guessed: false, data, has_skipped_rows: !skipped.is_empty(), fitting }
    }

    fn misfits(&self) -> usize {
        self.data.len() - self.fitting
    }

    fn is_complete(&self) -> bool {
        self.misfits() == 0 && (self.fitting > 0 || self.header.is_some())
    }

    /// Whether this reads rows with another separator than `other`.
    fn rivals(&self, other: &Fit<'_>) -> bool {
        self.table.dialect.separator != other.table.dialect.separator && self.fitting > 0
    }

    /// Whether the count may be in the column that is taken for the key. Without a header, the formats of `dkc` have
    /// the key first.
    fn may_be_reversed(&self, is_key_first: bool) -> bool {
        let Selection { keys, count, .. } = &self.selection;
        let has_numbers = self.data.iter().all(|row| looks_like_number(&row.cells[keys[0]]));
        let is_suspect = |header: &Row<Vec<u8>>| {
            self.is_guessed && names_a_count(&header.cells[keys[0]]) && !names_a_count(&header.cells[*count])
        };
        has_numbers && self.header.map_or(!is_key_first, is_suspect)
    }

    fn describe(&self) -> String {
        let row = self.header.or(self.data.first().copied());
        row.map_or_else(String::new, |row| describe(row, self.table.dialect))
    }

    /// The line of the first row, and its key for a message.
    fn first_key(&self) -> Option<(u64, String)> {
        let row = self.data.first()?;
        Some((row.line, excerpt(&self.selection.pair(row, self.table.dialect)?.key)))
    }

    /// The key and the count of the row that begins in this line, if it is data and fits.
    fn pair_in(&self, line: u64) -> Option<Pair<'a>> {
        let row = self.data[self.data.binary_search_by_key(&line, |row| row.line).ok()?];
        let dialect = self.table.dialect;
        if self.selection.fits(row, dialect) { self.selection.pair(row, dialect) } else { None }
    }

    fn layout(&self, args: &ColumnArgs, advice: Option<String>) -> Layout {
        let dialect = self.table.dialect;
        let selection = self.selection.clone();
        let names = self.header.map_or(&[][..], |header| &header.cells);
        let detected = Selection::find(ColumnArgs::NONE, names, selection.width, dialect);
        let is_detected = detected.is_some_and(|it| (&it.keys, it.count) == (&selection.keys, selection.count));
        let last_skipped = self.header.or(self.above.last());
        Layout {
            dialect,
            first_line: last_skipped.map_or(self.table.first_line, |row| row.line + 1),
            row_width: usual_width(&self.table.rows),
            header_width: self.header.map(|header| header.width),
            identity: (!is_detected).then(|| selection.identity(dialect)),
            selection,
            advice,
            notes: self.notes(args),
            other_format: None,
        }
    }

    /// The guesses that the user is told about: which lines are skipped as a title, and whether there is a header.
    fn notes(&self, args: &ColumnArgs) -> Vec<(Note, String)> {
        let shown = |row: &Row<Vec<u8>>| excerpt(&self.table.dialect.join(&row.cells));
        let mut notes = Vec::new();
        if let (Some(first), Some(last)) = (self.above.first(), self.above.last()) {
            let lines = match first.line == last.line {
                true => format!("line {} is", first.line),
                false => format!("lines {} to {} are", first.line, last.line),
            };
            let mut text = format!("{lines} skipped as a comment or title: {}", shown(first));
            // A column that was found by its name proves that the header is one.
            let has_names = args.key_column.iter().chain(&args.count_column).any(|column| column.index().is_none());
            if let Some(header) = self.header.filter(|header| !has_names && self.may_have_row_names(last, header)) {
                text += &format!(
                    ", and line {0} as the header; if line {0} is data, as after the short header of R's write.table, \
                     delete line {1} and omit --header; {UNDO_FIRST}",
                    header.line, last.line
                );
            }
            notes.push((Note::Title, text));
        }

        if let Some(header) = self.header {
            let name = |index: usize| excerpt(trim(&header.cells[index]));
            let is_also_name = |column| named(&header.cells, column).iter().any(|&at| *column != (at + 1).to_string());
            let is_unclear = args.selected().any(|column| {
                column.index().is_some_and(|index| index < header.cells.len()) && is_also_name(&column.0)
            });
            if self.is_guessed || is_unclear {
                let line = header.line;
                let key = name(self.selection.keys[0]);
                let count = name(self.selection.count);
                let text =
                    format!("line {line} is taken for a header: the keys are in column {key}, the counts in {count}");
                notes.push((Note::Header, text));
            }
        } else if let Some(first) = self.data.first()
            && args != ColumnArgs::NONE
            && self.may_have_header()
        {
            let text =
                format!("line {} is read as data; if it is a header, use --header: {}", first.line, shown(first));
            notes.push((Note::Header, text));
        }
        notes
    }

    /// Whether `title` may be the real header, which lacks a name for the first column, and `header` the first row.
    fn may_have_row_names(&self, title: &Row<Vec<u8>>, header: &Row<Vec<u8>>) -> bool {
        let is_count = |cell: &Vec<u8>| count::parse(cell).is_ok() && (title.cells.len() > 1 || !is_year(cell));
        title.cells.len() + 1 == header.cells.len()
            && !is_comment(&title.cells[0])
            && header.cells.get(self.selection.count).is_some_and(is_count)
    }

    /// Whether the first row may be a header although it has a count: that is a year, or the row has a name above a
    /// column of numbers.
    fn may_have_header(&self) -> bool {
        let [first, others @ ..] = self.data.as_slice() else { return false };
        let has_numbers =
            |index| others.iter().all(|row| row.cells.get(index).is_some_and(|it: &Vec<u8>| looks_like_number(it)));
        let has_name = first.cells.iter().enumerate().any(|(index, cell)| is_name(cell) && has_numbers(index));
        !others.is_empty() && (has_name || first.cells.get(self.selection.count).is_some_and(|cell| is_year(cell)))
    }
}

/// Whether the name of a column has a word that is common for counts.
fn names_a_count(name: &[u8]) -> bool {
    const WORDS: &str = "amount anzahl calls clicks cnt count counts downloads freq frequency hits n occurrences \
                         pageviews qty quantity requests score sum total views visits votes";
    let is_common = |word: &[u8]| WORDS.split(' ').any(|common| word.eq_ignore_ascii_case(common.as_bytes()));
    name.split(|byte| !byte.is_ascii_alphabetic()).any(is_common)
}
