//! Chooses the layout for `dkc count --field`.
//!
//! Only one line decides, because a pipe may pause after it. A name is looked for in JSON, in an access log, and in a
//! header. For a number, the line must show its separator beyond doubt.

use super::access_log::Entry;
use super::cells::{Dialect, Flaw, Row, Splitter, unquote};
use super::columns::{Columns, column_name, is_comment, is_name, list_cells, named, separator_hint, separator_name};
use super::output::Output;
use super::table::{Table, is_spaced};
use super::text::{ROW_BYTES_MAX, Text};
use super::{Error, Layout, Options, json, logs};
use crate::args::{FileFormat, Separator};
use crate::keys::excerpt;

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
    let mut detector = Detector { options, separator: options.separator, is_named: options.keys[0].index().is_none() };
    let has_header = detector.is_named || options.has_header == Some(true);
    let may_have_remarks = options.has_header != Some(false);
    let cr_ends = !options.reading.unescape;
    let mut titles: Vec<(u64, Vec<u8>)> = Vec::new();
    while titles.len() <= TITLE_LINES_MAX && text.begin_line()? {
        let number = text.lines() + 1;
        let length = text.line_length(cr_ends, ROW_BYTES_MAX)?;
        let line = &text.rest()[..length.unwrap_or(0)];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let is_skipped = out.skips(number);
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
        } else if may_have_remarks && is_comment(line.strip_prefix(b"\"").unwrap_or(line)) {
            if number == 1 && !is_skipped {
                out.note(&format!("line 1 is skipped as a comment: {}", excerpt(line)))?;
            }
        } else if !is_skipped || has_header {
            // The header is needed even if it is skipped, so that a count can continue with `--skip-lines`.
            shown = detector.look_at(line);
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
    let has_separator = |(_, line): &&(u64, Vec<u8>)| line.iter().any(|byte| b",;\t".contains(byte));
    let Some((number, line)) = titles.iter().find(has_separator).or(titles.first()) else { return Ok(Layout::Empty) };
    let readings = detector.readings(line);
    let widest = readings.iter().min_by_key(|(dialect, row)| (row.width() < 2, dialect.separator == Separator::Spaces));
    let fields = list_cells(widest.iter().flat_map(|(_, row)| row.cells()));
    let name = column_name(&options.keys[0].0);
    Err(Error::at(*number, format!("no header has a column {name}; this line has the fields {fields}; {CHOOSE}")))
}

/// Takes the first row of a table, which shows its columns.
fn read_first_row(text: &mut Text<'_>, dialect: Dialect, has_header: bool, options: &Options) -> Result<Layout, Error> {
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
}

impl Detector<'_> {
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
        readings.retain(|(dialect, row)| match dialect.separator {
            _ if self.separator.is_some() => true,
            // Without a space, these are the same fields as with tabs.
            Separator::Spaces => !is_csv && words > 1 && line.contains(&b' '),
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
                if self.is_named { cells.any(is_quoted) } else { cells.all(is_quoted) }
            }
        };
        Dialect { has_quotes, ..quoted }
    }
}
