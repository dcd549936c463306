//! Refuses rows of a table that have a second plausible reading, and names the option for each.
//!
//! The bytes cannot prove how they were meant: `SALES\tom` may have a tab, or be a user name. But one backslash that no
//! database writes shows that all are plain. So in a file, such a doubt waits for the end of the input.

use super::padding::Padding;
use super::{Found, Table};
use crate::args::Separator;
use crate::keys::{excerpt, has_hex_escapes, is_escaped, unescape};
use crate::reader::cells::{IF_UNQUOTED, Quoting, Row, control_character, unquote};
use crate::reader::columns::{has_own_names, is_name, is_year, list_cells, looks_like_number, trim};
use crate::reader::decode::OTHER_ENCODING;
use crate::reader::output::{Output, is_other_encoding};
use crate::reader::{Error, Options, counts};
use memchr::{memchr, memchr_iter, memchr2, memmem};
use std::borrow::Cow;
use std::cmp::Ordering;

const IF_ESCAPED: &str =
    "if the file has backslash escapes, as from MySQL, PostgreSQL's COPY or ClickHouse's TSV, use --unescape";
const IF_PLAIN: &str = "if backslashes are plain characters, use --plain";
pub(in crate::reader) const IF_QUOTED: &str = "if quotes enclose cells, use --format csv";
/// Advice for programs whose text no option can always read exactly.
const IF_UNESCAPED: &str =
    "if the program that wrote the file escapes nothing, like psql -At and sqlite3, export the data as JSON instead";

pub(super) struct Doubts<'a> {
    table: &'a Table,
    options: &'a Options,
    /// Whether the table has tabs and no header, as `dkc` writes it. Such text has no way to protect a key.
    is_bare: bool,
    /// Whether the escapes that `dkc` writes are decoded.
    decodes: bool,
    is_first: bool,
    /// `None` if no key can be padded.
    padding: Option<Padding>,
    /// In a table without quotes: whether the last row that had a quote has left its last cell open.
    is_quote_open: bool,
    /// In an import without quotes: the last line in which a cell begins a quote and does not end it.
    open_quote_line: Option<u64>,
    has_plain_backslash: bool,
    /// The refusal for the first key that looks escaped, unless the file has a plain backslash.
    if_escaped: Option<Error>,
    /// The refusal for the first key whose backslashes were halved, if the file has a plain backslash.
    if_plain: Option<Error>,
}

impl<'a> Doubts<'a> {
    pub(super) fn new(table: &'a Table, options: &'a Options) -> Doubts<'a> {
        let is_bare = table.dialect.separator == Separator::TAB && table.header.is_none();
        let is_settled = options.is_export || options.reading.trim || options.reading.no_trim;
        let is_exact = table.dialect.separator == Separator::Spaces || (is_bare && !options.is_import());
        Doubts {
            table,
            options,
            is_bare,
            padding: (!is_settled && !is_exact).then(|| Padding::new(options.is_import())),
            is_quote_open: false,
            open_quote_line: None,
            decodes: options.is_import() && !options.reading.plain && !options.reading.unescape,
            is_first: true,
            has_plain_backslash: false,
            if_escaped: None,
            if_plain: None,
        }
    }

    /// Checks the quotes and backslashes of any row.
    #[inline]
    pub(super) fn check_row(&mut self, row: &Row<'_>) -> Result<(), Error> {
        if row.is_plain || self.options.is_export || memchr2(b'"', b'\\', &row.text).is_none() {
            return Ok(());
        }
        if let Some(reason) = self.quote_doubt(row) {
            return Err(Error::at(row.line, reason));
        }
        if self.is_cut_within_quotes(row) {
            let shown = as_written(&row.text);
            let reason = format!("{shown} seems to have a part of a quoted cell; {IF_QUOTED}; {IF_UNQUOTED}");
            return Err(Error::at(row.line, reason));
        }
        let may_have_quotes = !self.table.dialect.has_quotes && !self.options.is_quoting_given();
        if self.options.is_import() && may_have_quotes && row.cells().any(opens_quote) {
            self.open_quote_line = Some(row.line);
        }
        let reading = &self.options.reading;
        let is_table = self.table.dialect.separator != Separator::Spaces;
        if is_table && !reading.plain && !reading.unescape && memchr(b'\\', &row.text).is_some() {
            (0..row.width()).try_for_each(|index| self.check_backslashes(row, index))?;
        }
        Ok(())
    }

    /// Advice for a row of an import that does not fit, if quotes that the sample lacked may explain that. It is empty,
    /// or begins with a semicolon.
    pub(super) fn quote_advice(&self) -> String {
        let advice = |line| format!("; a quoted cell seems to begin in line {line}; {IF_QUOTED}");
        self.open_quote_line.map(advice).unwrap_or_default()
    }

    fn quote_doubt(&self, row: &Row<'_>) -> Option<String> {
        let Table { dialect, columns, header, .. } = self.table;
        let shown = || as_written(&row.text);
        let is_given = self.options.is_quoting_given();
        if dialect.separator == Separator::Spaces {
            let is_split = |index| row.quoting(index) == Quoting::Quoted && row.cell(index).contains(&b' ');
            let is_numbered = columns.count.is_none() && self.options.keys[0].index().is_some();
            if is_numbered && !is_given && !self.options.is_csv() && (0..=columns.keys[0]).any(is_split) {
                return Some(format!("{} has a quoted text with spaces; {IF_QUOTED}; {IF_UNQUOTED}", shown()));
            }
            if self.options.is_csv() && !dialect.has_quotes && !is_given && self.selects_part_of_a_quote(row) {
                return Some(format!("a selected column is only a part of a quoted text; {IF_UNQUOTED}"));
            }
            // Between spaces, an escaped quote does not end its cell, but keeps its backslash.
            let is_doubted = self.decodes && header.is_none() && dialect.has_quotes;
            let is_escaped = is_doubted && columns.keys.iter().any(|&index| has_escaped_quote(row.cell(index)));
            return is_escaped.then(|| format!("{} has an escaped quote; {IF_ESCAPED}; {IF_PLAIN}", shown()));
        }

        // In another column, a stray quote matters only if it has joined several lines.
        let has_lines = |text: &[u8]| memchr2(b'\n', b'\r', text).is_some();
        let is_stray =
            |index| row.quoting(index) == Quoting::Stray && (columns.contains(index) || has_lines(row.cell(index)));
        if row.has_quotes && (0..row.width()).any(is_stray) {
            let advice = advice(&row.text, self.options);
            return Some(format!("the quotes in {} break the rules of CSV; {IF_UNQUOTED}{advice}", shown()));
        }
        let is_csv_given = self.options.is_format_given && self.options.is_csv();
        // Rows within a comment would be skipped with it.
        let hides = has_lines(&row.text) && self.table.find(row, self.options) == Found::Comment;
        let joins = hides
            || row.has_quotes
                && !is_csv_given
                && joins_rows(&row.text, dialect.separator, columns.width, columns.count);
        joins.then(|| format!("a quoted cell contains lines that look like rows; {IF_QUOTED}; {IF_UNQUOTED}"))
    }

    /// Whether a row of a count has too few or too many cells, and quotes that the sample lacked would explain that. An
    /// import refuses such a row anyway.
    fn is_cut_within_quotes(&mut self, row: &Row<'_>) -> bool {
        let Table { dialect, columns, header, .. } = self.table;
        let is_table =
            dialect.separator == Separator::TAB || (header.is_some() && dialect.separator != Separator::Spaces);
        if !is_table || dialect.has_quotes || self.options.is_import() || self.options.is_quoting_given() {
            return false;
        }
        let is_open = row.cells().last().is_some_and(opens_quote);
        let was_open = std::mem::replace(&mut self.is_quote_open, is_open);
        let has_separator = row.cells().skip_while(|cell| !opens_quote(cell)).skip(1).any(closes_quote);
        match row.width().cmp(&columns.width) {
            Ordering::Less => is_open || (was_open && closes_quote(row.cell(0))),
            Ordering::Equal => false,
            Ordering::Greater => has_separator,
        }
    }

    /// Whether spaces have split a quoted text, and the key or the count is one of its parts.
    fn selects_part_of_a_quote(&self, row: &Row<'_>) -> bool {
        let mut is_open = false;
        row.cells().enumerate().any(|(index, cell)| {
            let is_part = is_open || (cell.starts_with(b"\"") && unquote(cell).is_none());
            is_open = is_part && !cell.ends_with(b"\"");
            is_part && self.table.columns.contains(index)
        })
    }

    fn check_backslashes(&mut self, row: &Row<'_>, index: usize) -> Result<(), Error> {
        let cell = row.cell(index);
        let Table { dialect, columns, may_be_export, .. } = self.table;
        let is_key = columns.keys.contains(&index);
        if self.decodes && is_escaped(cell) {
            return Ok(());
        }
        // In CSV, `dkc` writes all other backslashes as they are.
        let is_own = *may_be_export && dialect.has_quotes;
        let has_tabs = dialect.separator == Separator::TAB;
        if cell == br"\N" {
            return if is_key && !is_own { Err(backslash_doubt(row.line, cell)) } else { Ok(()) };
        }

        let mut is_suspect = false;
        let mut rest = cell;
        self.has_plain_backslash |= is_windows_path(cell);
        while let Some(at) = memchr(b'\\', rest) {
            is_suspect |= match rest[at + 1..] {
                // It may escape a separator or a line end. An import would notice the other number of cells.
                [] => columns.count.is_none() && index <= columns.keys[0] && row.quoting(index) == Quoting::None,
                [b'"', ..] => is_key && (has_tabs || row.quoting(index) == Quoting::None),
                // More likely a path, such as `photos\01.jpg`.
                [b'0', b'0'..=b'9', ..] => false,
                [b'\\' | b'0' | b'\n' | b'\r', ..] => is_key && !is_own,
                // In CSV, no database writes these.
                [byte, ..] if byte == b'\'' || control_character(byte).is_some() => is_key && has_tabs,
                [byte, ..] => {
                    self.has_plain_backslash |= byte.is_ascii_alphanumeric() || !byte.is_ascii();
                    false
                }
            };
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        if is_suspect && !self.has_plain_backslash && self.options.is_stream {
            return Err(backslash_doubt(row.line, cell));
        }
        if is_suspect && self.if_escaped.is_none() {
            self.if_escaped = Some(backslash_doubt(row.line, cell));
        }
        Ok(())
    }

    /// Checks the key of a row, and decodes it.
    #[inline]
    pub(super) fn check_key<'k>(&mut self, row: &Row<'_>, key: Cow<'k, [u8]>) -> Result<Cow<'k, [u8]>, Error> {
        let is_first = std::mem::take(&mut self.is_first);
        let is_ordinary = self.table.columns.keys.len() == 1
            && key.trim_ascii().len() == key.len()
            && key.iter().all(|&byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'));
        if !is_ordinary {
            return self.check_unusual_key(row, key, is_first);
        }
        if let Some(padding) = &mut self.padding {
            padding.add_plain(row.line, &key)?;
        }
        Ok(key)
    }

    fn check_padding(&mut self, row: &Row<'_>, key: &[u8]) -> Result<(), Error> {
        let Doubts { table, options, is_bare, .. } = *self;
        let Some(padding) = &mut self.padding else { return Ok(()) };
        let is_spaced = |cell: &[u8]| cell.trim_ascii().len() < cell.len();
        let is_padded =
            |&index: &usize| row.quoting(index) == Quoting::None && is_spaced(&table.key_cell(row, index, options));
        let is_exact = is_bare && table.columns.count.is_none_or(|index| !is_spaced(row.cell(index)));
        if is_exact || !table.columns.keys.iter().any(is_padded) {
            return padding.add_plain(row.line, key);
        }
        let trimmed = |index| table.key_cell(row, index, options).trim_ascii().to_vec().into();
        padding.add_padded(row.line, key, &table.columns.key(table.dialect.separator, trimmed), options.is_stream)
    }

    fn check_unusual_key<'k>(
        &mut self,
        row: &Row<'_>,
        key: Cow<'k, [u8]>,
        is_first: bool,
    ) -> Result<Cow<'k, [u8]>, Error> {
        self.check_padding(row, &key)?;
        let Doubts { table, options, .. } = *self;
        let reading = &options.reading;
        let refuse = |reason: String| Err(Error::at(row.line, format!("the key {} {reason}", excerpt(&key))));
        if !options.is_export {
            let has_kept_quotes = self.is_bare && options.is_import() && !table.unquotes && !table.dialect.has_quotes;
            if has_kept_quotes && !options.is_quoting_given() && may_be_quoted(&key, is_first || table.has_crlf) {
                return refuse(format!("is in quotes; {IF_QUOTED}; {IF_UNQUOTED}"));
            }
            if options.is_import() && reading.encoding.is_none() && !reading.unescape && is_other_encoding(&key) {
                return refuse(format!("is not UTF-8; {OTHER_ENCODING}; to keep its bytes, use --encoding bytes"));
            }
        }
        if !options.is_import() && !reading.unescape && key.contains(&b'\r') {
            // A count reads a line break within quotes as an LF, like any line end.
            let bytes = key.iter().enumerate().filter(|&(at, _)| !key[at..].starts_with(b"\r\n"));
            return Ok(bytes.map(|(_, &byte)| if byte == b'\r' { b'\n' } else { byte }).collect());
        }

        let Some(decoded) = (self.decodes && is_escaped(&key)).then(|| unescape(&key).ok()).flatten() else {
            return Ok(key);
        };
        // Only `dkc` writes `\xNN`. In another layout than its own, that may be a path such as `lib\x86`. In CSV, it
        // doubles backslashes only where they would be misread.
        let is_foreign = !matches!(table.dialect.separator, Separator::COMMA | Separator::TAB)
            || (table.columns.keys.as_slice(), table.columns.width) != (&[0], 2)
            || table.header.as_ref().is_some_and(|header| !has_own_names(&header.cells().collect::<Vec<_>>()));
        let is_halved = !has_hex_escapes(&key) && !is_escaped(&decoded);
        if !options.is_export && (is_foreign || (is_halved && table.dialect.separator != Separator::TAB)) {
            return Err(backslash_doubt(row.line, &key));
        }
        if is_halved && self.if_plain.is_none() {
            self.if_plain = Some(backslash_doubt(row.line, &key));
        }
        Ok(decoded.into())
    }

    pub(super) fn finish(self, out: &mut Output<'_>) -> Result<(), Error> {
        (if self.has_plain_backslash { self.if_plain } else { self.if_escaped }).map_or(Ok(()), Err)?;
        self.padding.map_or(Ok(()), |padding| padding.finish(out))
    }
}

fn opens_quote(cell: &[u8]) -> bool {
    cell.starts_with(b"\"") && has_unpaired_quote(cell)
}

fn closes_quote(cell: &[u8]) -> bool {
    cell.ends_with(b"\"") && has_unpaired_quote(cell)
}

fn has_unpaired_quote(cell: &[u8]) -> bool {
    memchr_iter(b'"', cell).count() % 2 == 1
}

fn backslash_doubt(line: u64, cell: &[u8]) -> Error {
    Error::at(line, format!("the backslashes in {} have two readings; {IF_ESCAPED}; {IF_PLAIN}", as_written(cell)))
}

/// Whether a key between tabs may have been quoted by the program that wrote it. R quotes all keys, and others quote
/// those that contain a quote. With `is_any_doubted`, any key in quotes may have been.
pub(in crate::reader) fn may_be_quoted(key: &[u8], is_any_doubted: bool) -> bool {
    unquote(key).is_some_and(|text| is_any_doubted || text.contains(&b'"'))
}

/// Whether most lines of one row would be rows of their own if quotes were plain characters.
pub(in crate::reader) fn joins_rows(text: &[u8], separator: Separator, width: usize, count: Option<usize>) -> bool {
    let is_row = |line: &&[u8]| {
        let cells = || line.split(|&byte| byte == separator.byte());
        let is_count = |cell: &[u8]| counts::is_missing(cell) || counts::parse(cell).is_ok();
        // In prose, a space follows a comma.
        cells().count() == width
            && !cells().any(|cell| cell.starts_with(b" "))
            && count.and_then(|index| cells().nth(index)).is_none_or(is_count)
    };
    memchr2(b'\n', b'\r', text).is_some() && 2 * lines(text).filter(is_row).count() > lines(text).count().max(2)
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_empty())
}

/// Advice for a text that does not split into the expected cells, if the way in which databases write would explain
/// that. It is empty, or begins with a semicolon.
pub(in crate::reader) fn advice(text: &[u8], options: &Options) -> String {
    if options.reading.unescape {
        return String::new();
    }
    let escapes_delimiter = |at: usize| text.get(at + 1).is_none_or(|next| b"\t\r\n,;| ".contains(next));
    // MySQL does not escape a CR in a key.
    let is_lone_cr = |at: usize| text.get(at + 1).is_some_and(|next| *next != b'\n');
    let has_stray_cr = text.contains(&b'\t') && text.contains(&b'\n') && memchr_iter(b'\r', text).any(is_lone_cr);
    let mut advice = String::new();
    if has_escaped_quote(text) {
        advice = format!("; {IF_ESCAPED}; if only its quotes are escaped, as by R, export the data as JSON instead");
    } else if has_stray_cr || memchr_iter(b'\\', text).any(escapes_delimiter) {
        advice = format!("; {IF_ESCAPED}");
    }

    let pipes = || lines(text).map(|line| memchr_iter(b'|', line).count());
    let has_pipes = 2 * pipes().filter(|pipes| *pipes > 0).count() > lines(text).count();
    if has_pipes && (text.contains(&b'"') || pipes().min() != pipes().max()) {
        advice += &format!("; {IF_UNESCAPED}");
    }
    advice
}

/// Whether the first row of a count has to wait for the second, which may show that it is a title or a header.
pub(super) fn may_precede_data(table: &Table, row: &Row<'_>) -> bool {
    has_only_names(row) || (row.filled == 1 && may_have_title(table))
}

/// Refuses a count of a numbered field if its first row of data may be a title or a header.
pub(super) fn check_first_row(table: &Table, first: &Row<'_>, next: &Row<'_>) -> Result<(), Error> {
    if table.header.is_none() {
        check_title(table, first, next)?;
    }
    let is_above_number = |(cell, below): (&[u8], &[u8])| is_name(cell) && looks_like_number(below);
    if next.width() == first.width() && has_only_names(first) && first.cells().zip(next.cells()).any(is_above_number) {
        let options = match table.header {
            None => "name a column with --field, or use --header; if that line is data, use --no-header",
            Some(_) => "name a column with --field; if that line is data, use --skip-lines and --no-header",
        };
        let fields = list_cells(first.cells());
        return Err(Error::Refused(format!(
            "line {} may be a header: it has the fields {fields}; {options}",
            first.line
        )));
    }
    Ok(())
}

/// Refuses a count of a numbered field if a row has too few cells for the row after it.
pub(super) fn check_title(table: &Table, row: &Row<'_>, next: &Row<'_>) -> Result<(), Error> {
    let filled = |row: &Row<'_>| row.cells().filter(|cell| !trim(cell).is_empty()).count();
    let is_narrow = filled(row) == 1 || (table.dialect.has_quotes && next.width() > row.width());
    if may_have_title(table) && is_narrow && filled(next) > filled(row) {
        return Err(Error::Refused(format!(
            "line {} may be a title: it has the fields {}; name a column with --field, or use --skip-lines; if that \
             line is data, use --no-header",
            row.line,
            list_cells(row.cells())
        )));
    }
    Ok(())
}

fn may_have_title(table: &Table) -> bool {
    let separator = table.dialect.separator;
    separator == Separator::TAB || (table.dialect.has_quotes && separator != Separator::Spaces)
}

pub(in crate::reader) fn has_only_names(row: &Row<'_>) -> bool {
    row.cells().all(|cell| is_name(cell) || is_year(cell) || trim(cell).is_empty())
}

fn has_escaped_quote(text: &[u8]) -> bool {
    memmem::find(text, br#"\""#).is_some()
}

/// An excerpt for a message about backslashes, which must not be doubled there.
fn as_written(text: &[u8]) -> String {
    excerpt(text).replace(r"\\", r"\")
}

/// Whether a cell begins like `C:\new` or `\\nas\team`. A database would have doubled that last backslash.
fn is_windows_path(cell: &[u8]) -> bool {
    let after_root = match cell {
        [drive, b':', rest @ ..] if drive.is_ascii_alphabetic() => rest,
        [b'\\', b'\\', host, rest @ ..] if host.is_ascii_alphanumeric() => &rest[memchr(b'\\', rest).unwrap_or(0)..],
        _ => return false,
    };
    after_root.starts_with(b"\\") && !after_root.starts_with(br"\\")
}
