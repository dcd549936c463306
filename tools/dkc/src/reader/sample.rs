//! Chooses the layout of an import from its first rows: the separator, the header, and the columns of key and count.
//!
//! Each dialect is tried, with each row at the top as the header. A layout must fit all rows of the sample. Without
//! options, the usual separators of the format have priority, in their order: what `dkc` writes fits the first. In all
//! other cases exactly one separator must fit. If no layout fits all rows, the closest one finds the row that is wrong.

use super::cells::{Dialect, IF_UNQUOTED, Quoting, Row, Splitter};
use super::columns::{
    Columns, column_name, has_own_names, is_comment, is_name, is_year, list_cells, looks_like_number, named,
    separator_hint, separator_name, trim,
};
use super::output::Output;
use super::table::doubts::{self, IF_QUOTED, has_only_names};
use super::table::{Found, Table, is_spaced};
use super::text::{BYTE_ORDER_MARK, ROW_BYTES_MAX, SAMPLE_BYTES, Text};
use super::{Error, Layout, Options, counts, json, lines, logs};
use crate::args::{Column, FileFormat, Separator};
use crate::keys::excerpt;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Comments and titles above a table, at most.
const TOP_ROWS_MAX: usize = 100;

const CHOOSE: &str = "choose the columns with --key-column and --count-column, by name or number, and the separator \
                      with --separator";

/// Chooses the layout, and takes the lines above the first row of data.
pub(super) fn detect(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<Layout, Error> {
    while out.skips(text.lines() + 1) && text.next_line(true)?.is_some() {}
    let mut hint = None;
    // A blank line is not a row in any layout.
    while text.begin_line()?
        && let Some(length) = text.line_length(true, ROW_BYTES_MAX)?
    {
        let line = &text.rest()[..length];
        match separator_hint(line).filter(|_| text.lines() == 0) {
            None if !line.trim_ascii().is_empty() => break,
            found => hint = hint.or(found),
        }
        text.take_lines(length, 1);
    }
    let first_length = text.line_length(true, ROW_BYTES_MAX)?;
    let limit = SAMPLE_BYTES.max(first_length.map_or(0, |length| length + 1));
    let start = text.peek(limit)?;
    let whole = if start.len() < limit { Some(start.len()) } else { memchr::memrchr2(b'\n', b'\r', start) };
    let sample = start[..whole.unwrap_or(start.len())].to_vec();

    let lines =
        sample.split(|byte| b"\r\n".contains(byte)).map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line));
    let lines: Vec<&[u8]> = lines.filter(|line| !line.trim_ascii().is_empty()).collect();
    let Some(first) = lines.first() else { return Ok(Layout::Empty) };
    let is_text = options.format == Some(FileFormat::Text);
    let is_numbered = options.selected().any(|column| column.index().is_some());
    // A key that looks like a directive has a count, which is not a name.
    let mut directives =
        lines.iter().take_while(|line| line.starts_with(b"#")).filter_map(|line| logs::field_names(line));
    if !options.is_csv() && (json::is_value(first, b'{') || (is_numbered && json::is_value(first, b'['))) {
        Ok(Layout::JsonLines)
    } else if options.format == Some(FileFormat::Json) || (is_text && json::begins_values(first)) {
        Ok(Layout::JsonValues)
    } else if directives.any(|(_, names)| names.len() > 1 && names.into_iter().all(is_name)) {
        Ok(Layout::DirectiveLog)
    } else if is_text && !options.has_column_options() && lines::are_counted(&lines) {
        Ok(Layout::CountedLines)
    } else if first_length.is_none() {
        Err(Error::at(text.lines() + 1, format!("it has over {ROW_BYTES_MAX} bytes")))
    } else {
        let table = find_table(&sample, text, options.separator.or(hint), options, out)?;
        Ok(Layout::Table(Box::new(table)))
    }
}

fn find_table(
    sample: &[u8],
    text: &mut Text<'_>,
    separator: Option<Separator>,
    options: &Options,
    out: &mut Output<'_>,
) -> Result<Table, Error> {
    let read = |dialect| Reading::new(dialect, sample, text.lines(), options);
    let readings: Vec<Reading<'_>> = dialects(sample, separator, options).into_iter().map(read).collect();
    let fits: Vec<Fit<'_>> = readings.iter().filter_map(Reading::best_fit).collect();
    let advice = doubts::advice(sample, options);
    let refusal = |reason: String| Error::Refused(reason + &advice);
    let (fit, is_confirmed) = match choose(&readings, &fits, separator.is_some(), options).map_err(refusal)? {
        Some(fit) => (fit, true),
        None => closest(&readings, &fits, options).map_err(refusal)?,
    };
    fit.check_header(options)?;
    fit.notes().iter().try_for_each(|note| out.note(note))?;

    // A file has one session with and without quotes. So if it was counted in one reading, the other is refused.
    let is_plain = |other: &&Fit<'_>| !other.table.dialect.has_quotes && other.separator() == fit.separator();
    let Fit { table: named, .. } = fits.iter().filter(is_plain).find(|plain| plain.is_complete()).unwrap_or(fit);
    let names: Vec<&[u8]> = named.header.iter().flat_map(Row::cells).collect();
    out.summary.columns = named.columns.identity(&names, fit.separator());

    let mut table = fit.table.clone();
    table.usual_width = fit.reading.usual_width.max(table.columns.width);
    table.has_crlf = memchr::memmem::find(sample, b"\r\n").is_some();
    table.may_be_export = fit.may_be_export();
    table.unquotes &= table.dialect.has_quotes || !options.is_format_given;
    table.advice = if is_confirmed { advice } else { format!("; {}{advice}", fit.reading.advice()) };
    if let Some(header) = &table.header {
        let mut splitter = Splitter::new(table.dialect);
        while text.lines() < header.line && splitter.next_row(text)?.is_some() {}
    }
    Ok(table)
}

/// The dialects to try, in the order of their priority.
fn dialects(sample: &[u8], separator: Option<Separator>, options: &Options) -> Vec<Dialect> {
    let mut separators = vec![Separator::COMMA, Separator::SEMICOLON, Separator::PIPE];
    separators.insert(if options.is_csv() { 2 } else { 0 }, Separator::TAB);
    // In a file with tabs, spaces are parts of cells.
    separators.extend((!sample.contains(&b'\t')).then_some(Separator::Spaces));
    let mut all = Vec::new();
    for separator in separator.map_or(separators, |separator| vec![separator]) {
        let quoted = Dialect { separator, has_quotes: true, has_escapes: options.reading.unescape };
        let is_plain = options.reading.no_quotes || separator == Separator::Byte(b'"');
        let may_be_plain = separator == Separator::Spaces || (separator == Separator::TAB && !options.is_csv());
        all.extend((is_plain || may_be_plain).then_some(Dialect { has_quotes: false, ..quoted }));
        all.extend((!is_plain).then_some(quoted));
    }
    all
}

/// The layout that fits all rows, if there is one. The error says why there are several.
fn choose<'f, 'a>(
    readings: &[Reading<'_>],
    fits: &'f [Fit<'a>],
    is_separator_given: bool,
    options: &Options,
) -> Result<Option<&'f Fit<'a>>, String> {
    let Some(first) = fits.iter().find(|fit| fit.is_complete()) else { return Ok(None) };
    let separator = first.separator();
    let quoted = fits.iter().find(|fit| fit.separator() == separator && fit.table.dialect.has_quotes);
    let fit = match quoted {
        Some(quoted) if !first.table.dialect.has_quotes => choose_quoting(first, quoted, options)?,
        _ => first,
    };

    let is_usual = separator == Separator::TAB
        || (options.is_csv() && matches!(separator, Separator::COMMA | Separator::SEMICOLON));
    let is_rival = |other: &&Fit<'_>| other.separator() != separator && other.is_complete() && other.fitting > 0;
    let rival = fits.iter().find(is_rival).filter(|_| !is_usual || options.has_column_options());
    // The row `a;1,5` of a German spreadsheet looks like the key `a;1` with the count 5.
    let may_be_decimal = separator == Separator::COMMA && fit.table.header.is_none();
    let ends_with_numbers = |other: &&Reading<'_>| {
        let has_number = |row: &Row<'_>| looks_like_number(row.cell(row.filled - 1)) && !row.has_stray_quote();
        ![Separator::COMMA, Separator::Spaces].contains(&other.dialect.separator)
            && !other.rows.is_empty()
            && other.regular_rows() == other.rows.len()
            && other.rows.iter().all(has_number)
    };
    let decimal = readings.iter().find(ends_with_numbers).filter(|_| may_be_decimal);
    if let Some(rival) = rival.map(|rival| rival.reading).or(decimal) {
        return Err(format!(
            "the file can be read in several ways: {}; {}; {CHOOSE}",
            fit.reading.describe(),
            rival.describe()
        ));
    }
    if options.selected().next().is_none() && fit.may_be_reversed(is_usual || is_separator_given) {
        return Err(format!(
            "both columns have numbers, and either may be the count: {}; {CHOOSE}",
            fit.reading.describe()
        ));
    }
    Ok(Some(fit))
}

/// Decides between two readings with the same separator, of which the one without quotes fits all rows.
fn choose_quoting<'f, 'a>(plain: &'f Fit<'a>, quoted: &'f Fit<'a>, options: &Options) -> Result<&'f Fit<'a>, String> {
    if options.is_format_given {
        return Ok(if options.is_csv() { quoted } else { plain });
    }
    // A column that has only text with quotes is not meant.
    let may_be_meant = options.selected().next().is_some() && (quoted.fitting > 0 || quoted.misfits == 0);
    for (line, with) in quoted.found.iter().filter(|_| may_be_meant) {
        let without = plain.found.binary_search_by_key(line, |(line, _)| *line).ok().map(|at| &plain.found[at].1);
        let differs = match (with, without.and_then(Option::as_ref)) {
            // A key with a quote is the same column, only cut.
            (Some(with), Some(without)) => {
                trim(with.1) != trim(without.1) || (with.0 != without.0 && !without.0.contains(&b'"'))
            }
            (with, without) => with.is_some() != without.is_some(),
        };
        if differs {
            let shown = |pair: Option<&Pair<'_>>| {
                pair.map_or("no count".to_owned(), |(key, count)| {
                    format!("the key {} and the count {}", excerpt(key), excerpt(count))
                })
            };
            let (with, without) = (shown(with.as_ref()), shown(without.and_then(Option::as_ref)));
            return Err(format!(
                "line {line} has {with} with quotes, but {without} without; {IF_QUOTED}; {IF_UNQUOTED}"
            ));
        }
    }
    let rows = &quoted.reading.rows;
    let is_quoted =
        quoted.is_complete() && rows.iter().any(|row| row.has_quotes) && !rows.iter().any(Row::has_stray_quote);
    Ok(if is_quoted && !plain.is_bare() { quoted } else { plain })
}

/// The layout for a file that no layout fits completely, and whether its first row confirms it.
fn closest<'f, 'a>(
    readings: &[Reading<'_>],
    fits: &'f [Fit<'a>],
    options: &Options,
) -> Result<(&'f Fit<'a>, bool), String> {
    let likely = fits.iter().filter(|fit| fit.fitting > 0 && fit.fitting >= fit.misfits);
    let reading = readings.iter().min_by_key(|reading| Reverse(reading.regular_rows())).expect("there is a dialect");
    let width = reading.width();
    // Rows of a wider table may fit by chance, for example because of a decimal comma.
    let is_plausible = |fit: &&Fit<'_>| {
        fit.table.columns.width >= width || (fit.fitting > 1 && fit.reading.regular_rows() >= reading.regular_rows())
    };
    if let Some(fit) = likely.min_by_key(|fit| Reverse(fit.fitting)).filter(is_plausible) {
        return Ok((fit, fit.found.first().map(|(line, _)| *line) == fit.data.first().map(|row| row.line)));
    }
    if let Some(fit) = fits.iter().find(|fit| fit.table.dialect == reading.dialect && fit.table.columns.width >= width)
    {
        return Ok((fit, false));
    }

    let Some(header) = reading.first_full_row() else { return Err("there is no complete row at the start".to_owned()) };
    let names: Vec<&[u8]> = header.cells().collect();
    let problem = options.selected().find_map(|column| match named(&names, &column.0).len() {
        _ if column.index().is_some_and(|index| index < width) => None,
        0 => Some(format!("there is no column {}", column_name(&column.0))),
        1 => None,
        _ => Some(format!("several columns are named {}", column_name(&column.0))),
    });
    let problem = problem.unwrap_or_else(|| format!("it is not clear which of {width} columns are key and count"));
    Err(format!("{problem}: {}", reading.advice()))
}

/// The sample in one dialect.
pub(super) struct Reading<'a> {
    pub(super) dialect: Dialect,
    options: &'a Options,
    /// The rows that are not empty.
    pub(super) rows: Vec<Row<'static>>,
    /// The number of cells in most rows that are not comments; the lowest of equally common numbers, but not 1.
    pub(super) usual_width: usize,
}

impl<'a> Reading<'a> {
    pub(super) fn new(dialect: Dialect, sample: &[u8], lines_before: u64, options: &'a Options) -> Reading<'a> {
        let mut text = Text::of_bytes(sample);
        let mut splitter = Splitter::new(dialect);
        let mut rows = Vec::new();
        let mut rows_by_width = BTreeMap::<usize, usize>::new();
        // A quote that is not closed is an error only if the rest of the file does not close it.
        while let Ok(Some(mut row)) = splitter.next_row(&mut text) {
            row.line += lines_before;
            if row.filled > 0 {
                *rows_by_width.entry(row.width()).or_default() += usize::from(!is_comment(row.cell(0)));
                rows.push(row.into_owned());
            }
        }
        let usual = rows_by_width.into_iter().min_by_key(|&(width, rows)| (Reverse(rows), width == 1));
        Reading { dialect, options, rows, usual_width: usual.map_or(0, |(width, _)| width) }
    }

    /// The number of columns: the cells in most rows, without columns at the end that are always empty.
    fn width(&self) -> usize {
        self.usual_width.min(self.rows.iter().map(|row| row.filled).max().unwrap_or(0))
    }

    /// The number of rows that have the usual number of cells, if that is more than one.
    fn regular_rows(&self) -> usize {
        self.rows.iter().filter(|row| row.width() == self.usual_width && row.filled > 1).count()
    }

    /// The first row with all columns: the header, if there is one.
    fn first_full_row(&self) -> Option<&Row<'static>> {
        let width = self.width();
        self.rows.iter().find(|row| row.filled >= width && !is_comment(row.cell(0))).or(self.rows.first())
    }

    fn describe(&self) -> String {
        let separator = separator_name(self.dialect.separator);
        let (line, columns) = self.first_full_row().map(|row| (row.line, list_cells(row.cells()))).unwrap_or_default();
        format!("with {separator} as the separator, line {line} has the columns {columns}")
    }

    /// Lists the columns, and the options that select them.
    fn advice(&self) -> String {
        match self.rows.as_slice() {
            [row]
                if row.filled > 2
                    && row.filled.is_multiple_of(2)
                    && row.cells().skip(1).step_by(2).all(looks_like_number) =>
            {
                "keys and counts alternate in one row, as in the output of redis-cli --csv; write one key and its \
                 count per line: redis-cli --raw ... | paste - -"
                    .to_owned()
            }
            _ => format!("{}; {CHOOSE}", self.describe()),
        }
    }

    /// The first way to read the sample that fits all rows; otherwise the one with the fewest rows that do not fit.
    fn best_fit(&self) -> Option<Fit<'_>> {
        let tops = (0..self.rows.len().min(TOP_ROWS_MAX)).filter(|_| self.options.has_header != Some(false));
        let mut with_header = tops.map(|top| self.fit_with_header(top));
        let first = [with_header.next().flatten(), self.fit_without_header()];
        let mut best: Option<Fit<'_>> = None;
        for fit in first.into_iter().chain(with_header).flatten() {
            if fit.is_complete() {
                return Some(fit);
            }
            best = best.filter(|best| best.misfits <= fit.misfits).or(Some(fit));
        }
        best
    }

    /// Reads the row after `top` comments and titles as the header.
    fn fit_with_header(&self, top: usize) -> Option<Fit<'_>> {
        let Reading { dialect, options, .. } = *self;
        let (above, [header, data @ ..]) = self.rows.split_at(top) else { return None };
        let names: Vec<&[u8]> = header.cells().collect();
        let table = Table::new(dialect, Columns::find(options, &names, names.len())?, Some(header), options);
        let Columns { keys, count, .. } = &table.columns;

        let is_by_name = |column: &Column| column.index().is_none_or(|index| index >= names.len());
        let is_named = has_own_names(&names) || options.selected().any(is_by_name);
        let is_guessed = !is_named && (options.has_header.is_none() || is_comment(names[0]));
        // Tables of data frames leave the name of the key empty.
        let has_names =
            is_name(names[(*count)?]) && keys.iter().all(|&key| is_name(names[key]) || trim(names[key]).is_empty());
        let is_title = |row: &Row<'_>| match table.find(row, options) {
            _ if is_comment(row.cell(0)) => true,
            Found::Data(key, count) if !key.is_empty() && looks_like_number(count) => {
                is_named && counts::parse(count).is_err()
            }
            _ => is_named || row.filled < names.len(),
        };
        if (is_guessed && !has_names) || !above.iter().all(is_title) {
            return None;
        }
        let fit = Fit::new(self, table, above, data);
        (!is_guessed || fit.fitting > 0 || (fit.misfits == 0 && !fit.found.is_empty()))
            .then_some(Fit { is_guessed, ..fit })
    }

    fn fit_without_header(&self) -> Option<Fit<'_>> {
        let Reading { dialect, options, .. } = *self;
        // The count column may be the last one, and be empty in the whole sample.
        let count_end = options.count.as_ref().and_then(Column::index).map_or(0, |index| index + 1);
        let width = self.width().max(count_end.min(self.usual_width));
        let width = if options.selected().next().is_none() { 2 } else { width };
        let columns = Columns::find(options, &[b""; 0], width).filter(|_| options.has_header != Some(true))?;
        let mut table = Table::new(dialect, columns, None, options);
        table.is_spaced = dialect.separator != Separator::TAB && self.rows.iter().all(is_spaced);
        table.unquotes &= dialect.separator != Separator::TAB;
        Some(Fit::new(self, table, &[], &self.rows))
    }
}

/// A key and its count.
type Pair<'a> = (Cow<'a, [u8]>, &'a [u8]);

/// One way to read the sample.
struct Fit<'a> {
    reading: &'a Reading<'a>,
    table: Table,
    /// The comments and titles above the header.
    above: &'a [Row<'static>],
    /// Whether the header was only recognized because it has no count.
    is_guessed: bool,
    /// The rows below it, without comments.
    data: Vec<&'a Row<'static>>,
    /// The lines of those that fit, with their keys and counts. Rows that are skipped have none.
    found: Vec<(u64, Option<Pair<'a>>)>,
    /// The number of rows with a key and a count.
    fitting: usize,
    misfits: usize,
}

impl<'a> Fit<'a> {
    fn new(reading: &'a Reading<'a>, table: Table, above: &'a [Row<'static>], rows: &'a [Row<'static>]) -> Fit<'a> {
        let options = reading.options;
        let mut data = Vec::new();
        let mut found = Vec::new();
        for row in rows {
            match table.find(row, options) {
                Found::Comment | Found::Header => continue,
                Found::NoCount if options.count.is_some() => found.push((row.line, None)),
                // Quotes around a count show that the dialect has them.
                Found::Data(_, count) if !table.dialect.has_quotes && count.trim_ascii().starts_with(b"\"") => {}
                Found::Data(key, count) if looks_like_number(count) && !(key.is_empty() && options.keys.is_empty()) => {
                    found.push((row.line, (!key.is_empty()).then_some((key, count))));
                }
                _ => {}
            }
            data.push(row);
        }
        // In `a, 1` and `a: 1` the space is not the separator.
        let ends_with_separator = |row: &&Row<'_>| row.cell(0).last().is_some_and(|last| b",;|:=".contains(last));
        if table.dialect.separator == Separator::Spaces && data.iter().all(ends_with_separator) {
            found.clear();
        }
        let fitting = found.iter().filter(|(_, pair)| pair.is_some()).count();
        Fit { reading, table, above, is_guessed: false, fitting, misfits: data.len() - found.len(), data, found }
    }

    fn separator(&self) -> Separator {
        self.table.dialect.separator
    }

    fn is_complete(&self) -> bool {
        self.misfits == 0 && (self.fitting > 0 || self.table.header.is_some())
    }

    /// Whether the table has tabs and no header, as `dkc` and databases write it. Its quotes may belong to the keys.
    fn is_bare(&self) -> bool {
        self.separator() == Separator::TAB && self.table.header.is_none()
    }

    /// Whether `dkc export` could have written the sample.
    fn may_be_export(&self) -> bool {
        let is_exported = |row: &Row<'_>| {
            let key = row.cell(0);
            let may_need_quotes =
                key.trim_ascii().len() < key.len() || key.iter().any(|byte| b",;|\"\t\r\n".contains(byte));
            row.width() == 2
                && counts::strict(row.cell(1)).is_some()
                && (may_need_quotes || row.quoting(0) == Quoting::None)
        };
        matches!(self.separator(), Separator::COMMA | Separator::TAB)
            && self.table.header.is_none()
            && self.reading.rows.iter().all(is_exported)
    }

    /// Whether the count may be in the column that is taken for the key. Without a header, the formats of `dkc` have
    /// the key first.
    fn may_be_reversed(&self, is_key_first: bool) -> bool {
        let Columns { keys, count, .. } = &self.table.columns;
        let is_suspect = |header: &Row<'_>| {
            self.is_guessed
                && names_a_count(header.cell(keys[0]))
                && !count.is_some_and(|it| names_a_count(header.cell(it)))
        };
        self.data.iter().all(|row| looks_like_number(row.cell(keys[0])))
            && self.table.header.as_ref().map_or(!is_key_first, is_suspect)
    }

    /// Refuses a first row that may be a header although it has a count, and a header that may be data.
    fn check_header(&self, options: &Options) -> Result<(), Error> {
        let count = self.table.columns.count.unwrap_or_default();
        if let (Some(header), Some(title)) = (&self.table.header, self.above.last()) {
            // R's `write.table` has no name for the first column.
            let is_count = |cell: &[u8]| counts::parse(cell).is_ok() && (title.filled > 1 || !is_year(cell));
            let is_short = title.filled + 1 == header.filled && !is_comment(title.cell(0));
            if is_short && is_count(header.cell(count)) && options.selected().all(|column| column.index().is_some()) {
                return Err(Error::Refused(format!(
                    "line {0} may be a title, or a header without a name for the first column; if line {1} is the \
                     header, add --skip-lines {0}; if it is data, use --skip-lines {0} --no-header",
                    title.line, header.line
                )));
            }
        }

        if let Some(header) = self.table.header.as_ref().filter(|it| self.is_guessed && is_worded_count(it.cell(count)))
        {
            return Err(Error::Refused(format!(
                "line {} may be a header: {}; if it is one, use --header; if it is data, write its count as a number",
                header.line,
                excerpt(&header.text)
            )));
        }

        // The header `country,2026` cannot be told from data, so only wider tables are doubted.
        let ([first, others @ ..], None, None) = (self.data.as_slice(), &self.table.header, options.has_header) else {
            return Ok(());
        };
        let is_above_numbers = |index| others.iter().all(|row| looks_like_number(row.cell(index)));
        let has_name = first.cells().enumerate().any(|(index, cell)| is_name(cell) && is_above_numbers(index));
        let is_above_years = others.iter().all(|row| is_year(row.cell(count)));
        let has_year = is_year(first.cell(count)) && has_only_names(first) && !is_above_years;
        if self.is_complete() && self.table.columns.width > 2 && !others.is_empty() && (has_name || has_year) {
            return Err(Error::Refused(format!(
                "line {} may be a header: {}; if it is one, use --header; if it is data, use --no-header",
                first.line,
                excerpt(&first.text)
            )));
        }
        Ok(())
    }

    /// Says which lines are skipped as a title, and which columns of a guessed header are read.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let (Some(first), Some(last)) = (self.above.first(), self.above.last()) {
            let lines = match first.line == last.line {
                true => format!("line {} is", first.line),
                false => format!("lines {} to {} are", first.line, last.line),
            };
            notes.push(format!("{lines} skipped as a comment or title: {}", excerpt(&first.text)));
        }
        if let Some(header) = &self.table.header {
            // A number selects a position, even if another column has that name.
            let is_also_name = |column: &Column| {
                let is_elsewhere = |index| {
                    header.cells().enumerate().any(|(at, name)| at != index && trim(name) == column.0.as_bytes())
                };
                column.index().is_some_and(|index| index < header.filled && is_elsewhere(index))
            };
            if self.is_guessed || self.reading.options.selected().any(is_also_name) {
                let Columns { keys, count, .. } = &self.table.columns;
                let [key, count] = [keys[0], count.unwrap_or_default()].map(|index| excerpt(trim(header.cell(index))));
                let line = header.line;
                notes.push(format!("line {line} is the header: the keys are in column {key}, the counts in {count}"));
            }
        }
        notes
    }
}

/// Whether a cell is a count with a word before it, like `about 14`, rather than a name like `Week 14`.
fn is_worded_count(cell: &[u8]) -> bool {
    const WORDS: &str =
        "about almost approx approximately around c ca chf circa environ est etwa eur gbp nearly roughly usd";
    let text = String::from_utf8_lossy(trim(cell));
    text.split_once([' ', '.']).is_some_and(|(word, number)| {
        let is_known = WORDS.split(' ').any(|known| word.eq_ignore_ascii_case(known));
        is_known && looks_like_number(number.as_bytes()) && !is_year(number.as_bytes())
    })
}

/// Whether the name of a column has a word that is common for counts.
fn names_a_count(name: &[u8]) -> bool {
    const WORDS: &str = "amount anzahl calls clicks cnt count counts downloads freq frequency hits n occurrences \
                         pageviews qty quantity requests score sum total views visits votes";
    let is_common = |word: &[u8]| WORDS.split(' ').any(|common| word.eq_ignore_ascii_case(common.as_bytes()));
    name.split(|byte| !byte.is_ascii_alphabetic()).any(is_common)
}
