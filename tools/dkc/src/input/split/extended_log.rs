//! Finds a field in a log that names its fields in a directive: the W3C extended format (IIS, CloudFront), and Zeek's.
//!
//! ```text
//! #Version: 1.0                        #separator \x09
//! #Fields: time cs-method cs-uri       #fields  ts     id.orig_h
//! 09:15:02 GET /tea                    17.5     192.0.2.7
//! ```
//!
//! A server repeats the directives when it restarts, maybe with other fields.

use super::field_layout::FieldOptions;
use super::field_table::Found;
use crate::args::{FieldFormat, Separator};
use crate::input::cells::{BROKEN_QUOTE, Cells};
use crate::input::columns::{column_name, is_name, list_cells, named};

/// Other words after a `#` may be keys.
const W3C_DIRECTIVES: [&str; 9] =
    ["Date", "End-Date", "Fields", "Log-type", "Remark", "Software", "Start-Date", "Time Format", "Version"];

/// Whether a line is a directive of the W3C format. Other tables may have such a comment, too.
pub(super) fn is_w3c_directive(line: &[u8]) -> bool {
    let Some(text) = line.strip_prefix(b"#") else { return false };
    W3C_DIRECTIVES.iter().any(|name| text.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b": ")))
}

/// The state of reading such a log.
#[derive(Default)]
pub(super) struct ExtendedLog {
    header: Option<Header>,
    /// The splitter of the previous row, if that row fitted the header.
    cells: Option<Cells>,
}

/// The last directive that named the fields.
struct Header {
    line: u64,
    separator: Separator,
    width: usize,
    /// The index of the field, or why there is none.
    index: Result<usize, String>,
}

impl ExtendedLog {
    /// Whether this line, before any data, shows such a log.
    pub(super) fn begins_with(line: &[u8]) -> bool {
        line.starts_with(br"#separator \x") || field_names(line).is_some_and(|(_, names)| is_name(names[0]))
    }

    /// Finds the field in a line that is not empty.
    pub(super) fn find(&mut self, line: u64, text: &[u8], options: &FieldOptions) -> Found<'_> {
        if text.starts_with(b"#") {
            if let Some((separator, names)) = field_names(text) {
                let header =
                    Header { line, separator, width: names.len(), index: index_of_field(line, &names, options) };
                *self = ExtendedLog { header: Some(header), cells: None };
            }
            return Found::Nothing;
        }
        let Some(header) = &self.header else { return Found::Bad("no line before it names the fields".to_owned()) };
        let mut cells = self.cells.take().unwrap_or_else(|| header.cells_for(text, options));
        cells.push_line(text);
        match &header.index {
            Err(reason) => Found::Bad(reason.clone()),
            Ok(_) if cells.is_broken() || cells.is_open() => Found::Bad(BROKEN_QUOTE.to_owned()),
            Ok(_) if cells.len() != header.width => {
                let Header { line, width, .. } = header;
                let fields = list_cells(&cells.iter().collect::<Vec<_>>());
                Found::Bad(format!("line {line} names {width} fields, but this row has {}: {fields}", cells.len()))
            }
            Ok(index) => self.cells.insert(cells).get(*index).map_or(Found::Nothing, Found::Field),
        }
    }
}

impl Header {
    fn cells_for(&self, row: &[u8], options: &FieldOptions) -> Cells {
        let separator = options.separator.unwrap_or(separator_of_row(self.separator, self.width, row));
        let has_quotes = options.format.map_or(separator != Separator::TAB, |format| format == FieldFormat::Csv);
        Cells::new(separator, has_quotes)
    }
}

/// The separator of a data row. Usually it is the header's, `of_names`, and `width` is the header's number of fields.
/// CloudFront has spaces between names, and tabs between values.
pub(in crate::input) fn separator_of_row(of_names: Separator, width: usize, row: &[u8]) -> Separator {
    let has_tabs = of_names == Separator::Spaces && memchr::memchr_iter(b'\t', row).count() + 1 == width;
    if has_tabs { Separator::TAB } else { of_names }
}

/// The separator and the names of the fields, if a line declares at least one.
pub(in crate::input) fn field_names(line: &[u8]) -> Option<(Separator, Vec<&[u8]>)> {
    let list = line.strip_prefix(b"#Fields:").or(line.strip_prefix(b"#fields\t"))?.trim_ascii();
    let separator = [Separator::TAB, Separator::COMMA].into_iter().find(|separator| list.contains(&separator.byte()));
    let separator = separator.unwrap_or(Separator::Spaces);
    let names: Vec<&[u8]> = list.split(|&byte| byte == separator.byte()).filter(|name| !name.is_empty()).collect();
    (!names.is_empty()).then_some((separator, names))
}

fn index_of_field(line: u64, names: &[&[u8]], options: &FieldOptions) -> Result<usize, String> {
    match (options.field.index(), named(names, &options.field.0).as_slice()) {
        (Some(index), _) if index < names.len() => Ok(index),
        (_, [index]) => Ok(*index),
        (_, found) => {
            let amount = if found.is_empty() { "no field" } else { "several fields" };
            Err(format!(
                "line {line} names {amount} {}; its fields are {}",
                column_name(&options.field),
                list_cells(names)
            ))
        }
    }
}
