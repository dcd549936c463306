//! Chooses the layout for `dkc count --field`.
//!
//! A name is looked for in JSON, in an access log, and in a header. For a number, the first line and the sample that
//! begins with it must show the separator beyond doubt.

mod shape;

use super::access_log::Entry;
use super::cells::{Dialect, Flaw, Row, Splitter, unquote};
use super::columns::{Columns, column_name, is_comment, is_name, list_cells, named, separator_hint, separator_name};
use super::output::Output;
use super::sample::Reading;
use super::table::{Table, is_spaced};
use super::text::{ROW_BYTES_MAX, Text};
use super::{Error, Layout, Options, json, logs};
use crate::args::{FileFormat, Separator};
use crate::keys::excerpt;
use shape::Remark;

/// Lines above a header, at most. With `--skip-lines` there may be more.
const TITLE_LINES_MAX: usize = 20;
const SEPARATORS: [Separator; 5] =
    [Separator::TAB, Separator::COMMA, Separator::SEMICOLON, Separator::PIPE, Separator::Spaces];

const CHOOSE: &str = "choose the field with --field, by name or number, and the separator with --separator";
const ONE_PER_LINE: &str = "JSON must have one object per line; `jq -c '.[]'` converts an array, `jq -c .` other JSON";

/// What a line shows.
enum Shown {
    Layout(Layout),
    Table(Dialect),
    /// Nothing: it may be a title above the header.
    Title,
}

/// Takes the lines above the first one that shows a layout.
pub(super) fn detect(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<Layout, Error> {
    let is_named = options.keys[0].index().is_none();
    let mut detector = Detector { options, separator: options.separator, is_named, sample: Vec::new() };
    let has_header = is_named || options.has_header == Some(true);
    let may_have_remarks = options.has_header != Some(false);
    let cr_ends = !options.reading.unescape;
    let mut titles: Vec<(u64, Vec<u8>)> = Vec::new();
    // The last line that is known to be a comment, if it begins like one.
    let mut comments_end = 0;
    let mut has_comment = false;
    while titles.len() <= TITLE_LINES_MAX && text.begin_line()? {
        let number = text.lines() + 1;
        let length = text.line_length(cr_ends, ROW_BYTES_MAX)?;
        let line = text.rest()[..length.unwrap_or(0)].to_vec();
        let line = line.strip_suffix(b"\r").unwrap_or(&line);
        let is_skipped = out.skips(number);
        let is_looked_at = !is_skipped || has_header;
        if may_have_remarks && is_looked_at && begins_like_a_comment(line) && number > comments_end {
            let sample = text.sample(line.len() + 1, has_row);
            comments_end = number - 1 + detector.count_comments(&sample, number, out)?;
        }
        let may_be_log = may_have_remarks && options.format != Some(FileFormat::Json);

        let mut shown = Ok(Shown::Title);
        if length.is_none() {
            out.bad(number, || Flaw::TooLong.reason())?;
        } else if let Some(hint) = separator_hint(line).filter(|_| number == 1) {
            detector.separator.get_or_insert(hint);
        } else if may_be_log && logs::begins_with(line) {
            shown = Ok(Shown::Layout(Layout::DirectiveLog));
        } else if line.trim_ascii().is_empty() || (may_be_log && logs::is_w3c_directive(line)) {
            // A log names its fields in a later directive.
        } else if number <= comments_end {
            if !is_skipped && !std::mem::replace(&mut has_comment, true) {
                out.note(&format!("line {number} is skipped as a comment: {}", excerpt(line)))?;
            }
        } else if is_looked_at {
            // The header is needed even if it is skipped, so that a count can continue with `--skip-lines`.
            detector.sample.clear();
            shown = detector.look_at(line);
            if matches!(shown, Ok(Shown::Table(_)) | Err(_)) {
                detector.sample = text.sample(line.len() + 1, |_| true);
                shown = detector.look_at(line);
            }
            if matches!(shown, Ok(Shown::Title)) && !is_skipped {
                titles.push((number, line.to_vec()));
            }
        }

        match shown {
            Ok(Shown::Layout(layout)) => {
                for (line, title) in titles {
                    out.bad(line, || format!("{} has another format than later lines", excerpt(&title)))?;
                }
                return Ok(layout);
            }
            Ok(Shown::Table(dialect)) => {
                for (line, title) in titles {
                    out.note(&format!("line {line} is skipped as a title: {}", excerpt(&title)))?;
                }
                return read_first_row(text, dialect, has_header, options);
            }
            Err(reason) if !is_skipped => return Err(Error::at(number, reason)),
            _ => text.take_line(cr_ends)?,
        };
        if titles.is_empty() {
            out.summary.lines = text.lines();
        }
    }

    // The header is probably the first line with a separator.
    detector.sample.clear();
    let has_separator = |(_, line): &&(u64, Vec<u8>)| line.iter().any(|byte| b",;\t".contains(byte));
    let Some((number, line)) = titles.iter().find(has_separator).or(titles.first()) else { return Ok(Layout::Empty) };
    let readings = detector.readings(line);
    let widest = readings.iter().min_by_key(|(dialect, row)| (row.width() < 2, dialect.separator == Separator::Spaces));
    let fields = list_cells(widest.iter().flat_map(|(_, row)| row.cells()));
    let name = column_name(&options.keys[0].0);
    Err(Error::at(*number, format!("no header has a column {name}; this line has the fields {fields}; {CHOOSE}")))
}

fn begins_like_a_comment(line: &[u8]) -> bool {
    is_comment(line.strip_prefix(b"\"").unwrap_or(line))
}

/// Whether some line is neither blank nor like a comment.
fn has_row(lines: &[u8]) -> bool {
    let mut lines = lines.split(|byte| b"\r\n".contains(byte));
    lines.any(|line| !line.trim_ascii().is_empty() && !begins_like_a_comment(line))
}

/// Takes the first row of a table, which shows its columns.
fn read_first_row(text: &mut Text<'_>, dialect: Dialect, has_header: bool, options: &Options) -> Result<Layout, Error> {
    text.require_line_end();
    let mut splitter = Splitter::new(dialect);
    let row = loop {
        match splitter.next_row(text)? {
            Some(row) if row.filled == 0 && row.flaw.is_none() => {}
            Some(row) => break row.into_owned(),
            None => return Ok(Layout::Empty),
        }
    };
    let field = &options.keys[0];
    let Some(index) = field.index().filter(|_| !has_header) else {
        let names: Vec<&[u8]> = row.cells().collect();
        let columns = Columns::find(options, &names, row.width()).ok_or_else(|| {
            let amount = if named(&names, &field.0).is_empty() { "no column" } else { "several columns" };
            let (name, columns) = (column_name(&field.0), list_cells(&names));
            format!("the header has {amount} {name}; its columns are {columns}; choose one with --field")
        });
        let columns =
            row.flaw.map_or(columns, |flaw| Err(flaw.reason())).map_err(|reason| Error::at(row.line, reason))?;
        return Ok(Layout::Table(Box::new(Table::new(dialect, columns, Some(&row), options))));
    };

    let mut table = Table::new(dialect, Columns { keys: vec![index], count: None, width: row.width() }, None, options);
    table.is_spaced = dialect.has_quotes && is_spaced(&row);
    // The numbered fields of an access log are exactly those of awk.
    table.unquotes &= Entry::parse(&row.text).is_none();
    table.first_row = Some(row);
    Ok(Layout::Table(Box::new(table)))
}

struct Detector<'a> {
    options: &'a Options,
    separator: Option<Separator>,
    /// Whether the field is given by a name.
    is_named: bool,
    /// The line that is looked at, and those after it.
    sample: Vec<u8>,
}

impl<'a> Detector<'a> {
    /// The number of lines that are blank or comments, at the start of a sample that begins in line `first`.
    fn count_comments(&mut self, sample: &[u8], first: u64, out: &Output<'_>) -> Result<u64, Error> {
        let mut text = Text::of_bytes(sample);
        let mut comments = Vec::new();
        let next = loop {
            let rest = if text.begin_line()? { text.rest().len() } else { break None };
            let line = text.take_line(!self.options.reading.unescape)?;
            match line.text.unwrap_or_default().trim_ascii_end() {
                [] => {}
                comment if begins_like_a_comment(comment) => comments.push((line.number, comment.to_vec())),
                _ => break Some((line.number, line.text.unwrap_or_default().to_vec(), rest)),
            }
        };
        let Some((last_number, last)) = comments.last() else { return Ok(1) };
        let Some((next_number, next, rest)) = next else {
            // Sorted keys may all begin with `##`.
            let is_key = |(_, line): &(u64, Vec<u8>)| shape::is_word(line) && !line.contains(&b'=');
            let keys = comments.iter().rev().take_while(|comment| is_key(comment)).last();
            return Ok(keys.map_or(text.lines(), |(number, _)| number - 1));
        };

        self.sample = sample[sample.len() - rest..].to_vec();
        let is_directive = logs::begins_with(&next) || logs::is_w3c_directive(&next);
        let remark = match self.look_at(&next) {
            _ if is_directive => Remark::Comment,
            Ok(Shown::Title) => self.above_title(last, &next),
            Ok(Shown::Table(dialect)) if !self.is_named => {
                let rows = self.read(dialect).rows;
                let split = |line: &[u8]| Splitter::new(dialect).split_line(0, line).into_owned();
                if self.options.has_header == Some(true) {
                    shape::above_rows(&split(last), &rows, dialect.separator)
                } else {
                    let is_data = |line| shape::is_data(&split(line), &split(&next), dialect.separator);
                    let data = comments.iter().rev().take_while(|(_, line)| is_data(line)).last();
                    return Ok(data.map_or(next_number, |(number, _)| *number) - 1);
                }
            }
            _ => Remark::Comment,
        };
        let line = first + last_number - 1;
        match remark {
            Remark::Row => Ok(last_number - 1),
            Remark::Doubtful if !out.skips(line) => Err(Error::Refused(format!(
                "line {line} may be a comment or the header: {}; if it is a comment, add --skip-lines {line}; if it is \
                 the header, use --skip-lines {line} --no-header",
                excerpt(last)
            ))),
            _ => Ok(next_number - 1),
        }
    }

    /// Whether a comment is the header, because it has the name of the field and no line of the sample does.
    fn above_title(&self, comment: &[u8], next: &[u8]) -> Remark {
        let fits = |dialect: Dialect| {
            let [comment, next] = [comment, next].map(|line| Splitter::new(dialect).split_line(0, line).into_owned());
            dialect.separator != Separator::Spaces && comment.filled > 1 && shape::fits(&comment, &next)
        };
        let mut later = self.sample.split(|byte| b"\r\n".contains(byte)).take(2 * TITLE_LINES_MAX);
        let is_header = self.dialect_of_header(comment).is_some_and(fits)
            && !later.any(|line| !begins_like_a_comment(line) && self.dialect_of_header(line).is_some());
        if is_header { Remark::Row } else { Remark::Comment }
    }

    fn read(&self, dialect: Dialect) -> Reading<'a> {
        Reading::new(dialect, &self.sample, 0, self.options)
    }

    fn look_at(&self, line: &[u8]) -> Result<Shown, String> {
        let may_be_json = self.options.format.is_none() && self.separator.is_none();
        let is_array = may_be_json && json::is_value(line, b'[');
        if matches!(line.trim_ascii(), b"{" | b"[" | b"[{")
            || (self.is_named && (is_array || json::begins_values(line)))
        {
            return Err(ONE_PER_LINE.to_owned());
        }
        if is_array || (may_be_json && json::is_value(line, b'{')) || self.options.format == Some(FileFormat::Json) {
            return Ok(Shown::Layout(Layout::JsonLines));
        }
        let is_access_log = self.separator.is_none() && Entry::parse(line).is_some();
        match (self.is_named, is_access_log) {
            (true, true) => Ok(Shown::Layout(Layout::AccessLog)),
            (true, false) => Ok(self.dialect_of_header(line).map_or(Shown::Title, Shown::Table)),
            (false, true) => Ok(Shown::Table(self.dialect(Separator::Spaces, line))),
            (false, false) => self.dialect_of_row(line).map(Shown::Table),
        }
    }

    /// The dialect in which a line has the name of the field.
    fn dialect_of_header(&self, line: &[u8]) -> Option<Dialect> {
        // Names may contain spaces, so spaces only separate them if nothing else does. A log may have the name as a
        // word.
        let mut readings = self.readings(line);
        let has_other = readings.iter().any(|(dialect, row)| dialect.separator != Separator::Spaces && row.width() > 1);
        readings.retain(|(dialect, row)| {
            let may_have_spaces = !has_other && (self.separator.is_some() || row.cells().all(is_name));
            let has_name = !named(&row.cells().collect::<Vec<_>>(), &self.options.keys[0].0).is_empty();
            has_name && (dialect.separator != Separator::Spaces || may_have_spaces)
        });
        let (dialect, row) = readings.into_iter().rev().max_by_key(|(_, row)| row.width())?;
        // A single column has no separator to detect, and no value should be split.
        let is_single = row.width() == 1 && self.separator.is_none() && self.options.is_csv();
        Some(if is_single { self.dialect(Separator::COMMA, line) } else { dialect })
    }

    /// The dialect of a line whose fields are numbered.
    fn dialect_of_row(&self, line: &[u8]) -> Result<Dialect, String> {
        let is_csv = self.options.is_csv();
        let words = line.split(|byte| b" \t".contains(byte)).filter(|word| !word.is_empty()).count();
        let mut readings = self.readings(line);
        let dialects = readings.iter().map(|(dialect, _)| *dialect).filter(|it| it.separator != Separator::Spaces);
        let mut tables: Vec<_> = dialects.map(|dialect| self.read(dialect)).filter(shape::is_table).collect();
        // Between tabs, other separators are parts of cells.
        if tables.first().is_some_and(|table| table.dialect.separator == Separator::TAB) {
            tables.truncate(1);
        }
        let is_table = |dialect: &Dialect| tables.iter().any(|table| table.dialect == *dialect);
        readings.retain(|(dialect, row)| match dialect.separator {
            _ if self.separator.is_some() => true,
            Separator::Spaces if tables.iter().any(shape::has_row_without_spaces) => false,
            // Without a space, these are the same fields as with tabs.
            Separator::Spaces => !is_csv && words > 1 && line.contains(&b' '),
            _ if !is_csv && is_table(dialect) => true,
            Separator::COMMA if !is_csv && shape::begins_like_a_log(row) => false,
            Separator::TAB => row.width() > 1,
            // A sentence has more words than commas.
            Separator::Byte(_) => row.width() > 1 && (is_csv || row.width() >= words) && !line.contains(&b'\t'),
        });
        match readings.as_slice() {
            [(dialect, _)] => Ok(*dialect),
            [] if self.options.reading.unescape && line.ends_with(b"\\") => {
                Err("it ends within its first field, so it does not show the separator; use --separator".to_owned())
            }
            [] if !is_csv => Ok(self.dialect(Separator::Spaces, line)),
            [] => Err("it has only one column; if it is a title, use --skip-lines; otherwise use --separator".into()),
            readings => {
                let describe = |(dialect, row): &(Dialect, Row<'_>)| {
                    let separator = separator_name(dialect.separator);
                    format!("with {separator} as the separator, it has the fields {}", list_cells(row.cells()))
                };
                let readings: Vec<String> = readings.iter().map(describe).collect();
                Err(format!("it can be read in several ways: {}; {CHOOSE}", readings.join("; ")))
            }
        }
    }

    /// The cells of a line with each separator that it may have.
    fn readings(&self, line: &[u8]) -> Vec<(Dialect, Row<'static>)> {
        let separators = self.separator.as_ref().map_or(&SEPARATORS[..], std::slice::from_ref);
        let dialects = separators.iter().map(|separator| self.dialect(*separator, line));
        dialects.map(|dialect| (dialect, Splitter::new(dialect).split_line(0, line).into_owned())).collect()
    }

    /// The dialect of a table that begins with this line.
    fn dialect(&self, separator: Separator, line: &[u8]) -> Dialect {
        let quoted = Dialect { separator, has_quotes: true, has_escapes: self.options.reading.unescape };
        let has_quotes = match separator {
            _ if self.options.reading.no_quotes => false,
            Separator::Byte(b'"') => false,
            _ if self.options.is_csv() => true,
            Separator::COMMA | Separator::SEMICOLON => true,
            Separator::Spaces => {
                line.starts_with(b"\"") && !Splitter::new(quoted).split_line(0, line).has_stray_quote()
            }
            // A quoted header shows that the table has quotes, and so does a row whose cells are all quoted.
            Separator::Byte(byte) => {
                let mut cells = line.split(|&it| it == byte);
                let is_quoted = |cell| unquote(cell).is_some();
                let shows_quotes = if self.is_named { cells.any(is_quoted) } else { cells.all(is_quoted) };
                let may_need_quotes = self.sample.contains(&b'"') && (self.is_named || b"\t|".contains(&byte));
                let plain = Dialect { has_quotes: false, ..quoted };
                shows_quotes || (may_need_quotes && shape::needs_quotes(&self.read(quoted), &self.read(plain)))
            }
        };
        Dialect { has_quotes, ..quoted }
    }
}
