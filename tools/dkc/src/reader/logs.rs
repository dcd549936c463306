//! Reads the logs of servers: access logs, and logs that name their fields in a directive. These are the W3C extended
//! format (IIS, CloudFront), and Zeek's:
//!
//! ```text
//! #Version: 1.0                        #separator \x09
//! #Fields: time cs-method cs-uri       #fields  ts     id.orig_h
//! 09:15:02 GET /tea                    17.5     192.0.2.7
//! ```
//!
//! A server repeats the directives when it restarts, maybe with other fields.

use super::access_log::{Entry, Part};
use super::cells::{Dialect, Splitter};
use super::columns::{CHOOSE_FIELDS, Columns, column_name, is_name, list_cells, named};
use super::output::Output;
use super::text::Text;
use super::{Error, Options, counts};
use crate::args::Separator;
use crate::keys::{excerpt, is_escaped, unescape};

pub(super) const BROKEN_QUOTE: &str = "a quote is not closed at the end of its field";

/// Other words after a `#` may be keys.
const W3C_DIRECTIVES: [&str; 9] =
    ["Date", "End-Date", "Fields", "Log-type", "Remark", "Software", "Start-Date", "Time Format", "Version"];

/// Reads a field of an access log.
pub(super) fn read_access_log(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    let name = &options.keys[0].0;
    let Some(part) = Part::named(name) else {
        let reason = format!("an access log has no field {}; its fields are {}", column_name(name), Part::list());
        return Err(Error::at(text.lines() + 1, reason));
    };
    out.each_line(text, true, |out, line, text| match Entry::parse(text).map(|entry| entry.part(part)) {
        _ if out.skips(line) => Ok(()),
        Some(Ok(key)) => out.key(line, key, 1),
        Some(Err(reason)) => out.bad(line, || format!("there is no field {}: {reason}", column_name(name))),
        None => out.bad(line, || format!("{} is not a line of an access log", excerpt(text))),
    })
}

/// Whether a line is a directive of the W3C format. Other tables may have such a comment, too.
pub(super) fn is_w3c_directive(line: &[u8]) -> bool {
    let Some(text) = line.strip_prefix(b"#") else { return false };
    W3C_DIRECTIVES.iter().any(|name| text.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b": ")))
}

/// The separator and the names of the fields, if a line declares them.
pub(super) fn field_names(line: &[u8]) -> Option<(Separator, Vec<&[u8]>)> {
    let list = line.strip_prefix(b"#Fields:").or(line.strip_prefix(b"#fields\t"))?.trim_ascii();
    let separator = [Separator::TAB, Separator::COMMA].into_iter().find(|separator| list.contains(&separator.byte()));
    let separator = separator.unwrap_or(Separator::Spaces);
    let names: Vec<&[u8]> = list.split(|&byte| byte == separator.byte()).filter(|name| !name.is_empty()).collect();
    (!names.is_empty()).then_some((separator, names))
}

/// Whether this line, before any data, shows a log with directives.
pub(super) fn begins_with(line: &[u8]) -> bool {
    line.starts_with(br"#separator \x") || field_names(line).is_some_and(|(_, names)| is_name(names[0]))
}

/// The last directive that named the fields.
struct Directive {
    line: u64,
    is_zeek: bool,
    separator: Separator,
    names: Vec<Vec<u8>>,
    columns: Option<Columns>,
}

/// Reads a log whose directives name its fields.
pub(super) fn read_with_directives(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    let mut directive = None;
    let mut splitter = Splitter::new(Dialect { separator: Separator::Spaces, has_quotes: false, has_escapes: false });
    // Some servers quote fields that contain spaces. IIS does not: it writes a visitor's quotes as they came. Once a
    // row has fitted only with quotes, a row that does not fit with them is damaged.
    let mut needs_quotes = false;
    let mut is_first = true;
    out.each_line(text, true, |out, line, text| {
        if let Some((separator, names)) = field_names(text) {
            let columns = Columns::find(options, &names, names.len());
            let names = names.into_iter().map(Vec::from).collect();
            directive = Some(Directive { line, is_zeek: text.starts_with(b"#fields"), separator, names, columns });
        }
        if text.starts_with(b"#") || out.skips(line) {
            return Ok(());
        }
        let Some(directive) = &directive else { return out.bad(line, || "no line before it names the fields".into()) };
        let width = directive.names.len();

        // CloudFront has spaces between names, and tabs between values.
        let has_tabs =
            directive.separator == Separator::Spaces && memchr::memchr_iter(b'\t', text).count() + 1 == width;
        let separator = options.separator.unwrap_or(if has_tabs { Separator::TAB } else { directive.separator });
        let mut has_quotes = !options.reading.no_quotes && (options.is_csv() || separator != Separator::TAB);
        if has_quotes && !needs_quotes && separator == Separator::Spaces && text.contains(&b'"') {
            let [quoted_fits, plain_fits] = [true, false].map(|has_quotes| {
                splitter.dialect = Dialect { separator, has_quotes, has_escapes: false };
                let row = splitter.split_line(line, text);
                row.width() == width && !row.has_stray_quote()
            });
            needs_quotes = quoted_fits && !plain_fits;
            has_quotes = quoted_fits || !plain_fits;
        }
        splitter.dialect = Dialect { separator, has_quotes, has_escapes: false };
        let row = splitter.split_line(line, text);
        if row.has_stray_quote() {
            return out.bad(line, || BROKEN_QUOTE.to_owned());
        }
        if row.width() != width {
            return out.bad(line, || {
                let (named_in, found) = (directive.line, row.width());
                format!("line {named_in} names {width} fields, but this row has {found}: {}", list_cells(row.cells()))
            });
        }
        let Some(columns) = &directive.columns else { return directive.lacks_columns(line, options, out) };

        let key = columns.key(separator, |index| out.trimmed(row.cell(index)).into());
        let Some(count) = columns.count.map(|index| row.cell(index)) else { return out.key(line, &key, 1) };
        if std::mem::take(&mut is_first) {
            out.summary.columns = columns.identity(&directive.names, separator);
        }
        if count == b"-" || (options.count.is_some() && counts::is_missing(count)) {
            out.no_logged_count(line);
            return Ok(());
        }
        // Zeek escapes bytes as `dkc` does.
        let decodes = directive.is_zeek && !options.reading.plain;
        let decoded = (decodes && is_escaped(&key)).then(|| unescape(&key).ok()).flatten();
        let count = counts::parse(count).map_err(|reason| Error::at(line, reason))?;
        out.key(line, decoded.as_deref().unwrap_or(&key), count)
    })
}

impl Directive {
    /// Handles a row whose directive lacks a selected field.
    fn lacks_columns(&self, line: u64, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
        let reason = || {
            let advice = if options.is_import() { CHOOSE_FIELDS } else { "choose one with --field" };
            format!("line {} names the fields {}; {advice}", self.line, list_cells(&self.names))
        };
        let lacks_count = options.count.as_ref().is_some_and(|count| {
            count.index().is_none_or(|index| index >= self.names.len()) && named(&self.names, &count.0).is_empty()
        });
        if lacks_count { out.no_count(line, reason) } else { out.bad(line, reason) }
    }
}
