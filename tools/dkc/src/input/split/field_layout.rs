//! Detects from one line how to find the field that `dkc count --field` counts.
//!
//! Only one line decides, because a pipe may pause after it. A name is looked for in JSON, in an access log, and in a
//! header. For a number, the line must show its separator beyond doubt.

use super::access_log::{Entry, Part};
use crate::args::{Column, CountArgs, FieldFormat, Separator, inner_extension};
use crate::input::cells::Cells;
use crate::input::columns::{
    column_name, is_name, list_cells, list_fields, named, separator_name, split_at_spaces, unquote,
};
use crate::input::surrogates::Parsed;
use serde_json::Value;
use std::path::Path;

/// The separators that are detected, besides spaces.
const SEPARATORS: [Separator; 4] = [Separator::TAB, Separator::COMMA, Separator::SEMICOLON, Separator::PIPE];

const CHOOSE: &str = "choose the field with --field, by name or number, and the separator with --separator";

/// What the command line and the name of a file say about its fields.
#[derive(Clone, Debug)]
pub(crate) struct FieldOptions {
    /// Whether spaces around the field are left out later.
    pub(super) trim: bool,
    pub(super) unescape: bool,
    pub(super) field: Column,
    pub(super) separator: Option<Separator>,
    pub(super) format: Option<FieldFormat>,
    /// Whether the first row is a header, if the user has said so.
    pub(super) has_header: Option<bool>,
}

/// How the field of a line is found.
pub(super) enum Layout {
    Json,
    AccessLog(Part),
    Table(Box<Cells>),
}

impl FieldOptions {
    /// `None` if no field is counted.
    pub(crate) fn new(count: &CountArgs, path: &Path) -> Option<FieldOptions> {
        let args = &count.fields;
        let extension = inner_extension(path);
        let is = |name| extension.as_deref() == Some(name);
        Some(FieldOptions {
            trim: count.trim,
            unescape: count.unescape,
            field: args.field.clone()?,
            separator: args.separator.or((is("tsv") || is("tab")).then_some(Separator::TAB)),
            format: args.format.or(is("csv").then_some(FieldFormat::Csv)),
            has_header: (args.header || args.no_header).then_some(args.header),
        })
    }

    /// Whether the field is given by a name.
    pub(super) fn is_named(&self) -> bool {
        self.field.index().is_none()
    }

    /// The layout that this line shows; `None` if it may be a title above the header.
    ///
    /// # Errors
    /// The input has several possible readings, or cannot have the field. The text says what to do.
    pub(super) fn detect(&self, line: &[u8]) -> Result<Option<Layout>, String> {
        let may_be_json = self.format.is_none() && self.separator.is_none();
        let json = if may_be_json { self.parse_json(line) } else { None };
        match (&json, self.format) {
            _ if matches!(line.trim_ascii(), b"{" | b"[" | b"[{") => return Err(ONE_PER_LINE.to_owned()),
            (Some(Value::Array(_)), _) if self.is_named() => return Err(ONE_PER_LINE.to_owned()),
            (Some(_), _) | (_, Some(FieldFormat::Json)) => return Ok(Some(Layout::Json)),
            _ => {}
        }

        if !self.is_named() {
            return self.separator_of(line).map(|separator| Some(self.table(separator, line)));
        }
        if self.separator.is_none() && Entry::parse(line).is_some() {
            let field = column_name(&self.field);
            let parts = Part::list();
            let unknown = || format!("an access log has no field {field}; its fields are {parts}");
            return Part::named(&self.field.0).map(|part| Some(Layout::AccessLog(part))).ok_or_else(unknown);
        }

        let has_name = |(_, cells): &(Separator, Vec<Vec<u8>>)| !named(cells, &self.field.0).is_empty();
        // Names may contain spaces, so spaces only separate them if nothing else does. A log may have the name as a
        // word.
        let mut readings = self.readings(line);
        let has_other = readings.iter().any(|(separator, cells)| *separator != Separator::Spaces && cells.len() > 1);
        let has_only_names = |cells: &[Vec<u8>]| self.separator.is_some() || cells.iter().all(|cell| is_name(cell));
        readings.retain(|(separator, cells)| *separator != Separator::Spaces || (!has_other && has_only_names(cells)));
        let header = readings.into_iter().filter(has_name).rev().max_by_key(|(_, cells)| cells.len());
        Ok(header.map(|(separator, cells)| {
            // A single column has no separator to detect, and no value should be split.
            let is_single = cells.len() == 1 && self.separator.is_none() && self.format == Some(FieldFormat::Csv);
            self.table(if is_single { Separator::COMMA } else { separator }, line)
        }))
    }

    /// Says that no header has the field, and lists the columns of a line that may be the header.
    pub(super) fn no_such_field(&self, line: &[u8]) -> String {
        let readings = self.readings(line);
        let widest =
            readings.iter().min_by_key(|(separator, cells)| (cells.len() < 2, *separator == Separator::Spaces));
        let columns = widest.map_or_else(String::new, |(_, cells)| list_cells(cells));
        format!("no header has a column {}; this line has the fields {columns}; {CHOOSE}", column_name(&self.field))
    }

    /// The cells of a line with each separator that it may have.
    fn readings(&self, line: &[u8]) -> Vec<(Separator, Vec<Vec<u8>>)> {
        let all = SEPARATORS.into_iter().chain([Separator::Spaces]);
        let separators: Vec<Separator> = self.separator.map_or_else(|| all.collect(), |separator| vec![separator]);
        let cells_with = |separator| {
            let mut cells = self.cells(separator, line);
            cells.push_line(line);
            cells.close_quote();
            (separator, cells.iter().map(<[u8]>::to_vec).collect())
        };
        separators.into_iter().map(cells_with).collect()
    }

    /// The separator of a line whose fields are numbered.
    fn separator_of(&self, line: &[u8]) -> Result<Separator, String> {
        if let Some(separator) = self.separator {
            return Ok(separator);
        }
        if Entry::parse(line).is_some() {
            return Ok(Separator::Spaces);
        }

        let is_csv = self.format == Some(FieldFormat::Csv);
        let words = split_at_spaces(line).count();
        let mut readings = self.readings(line);
        readings.retain(|(separator, cells)| match *separator {
            // Without a space, these are the same fields as with tabs.
            Separator::Spaces => !is_csv && words > 1 && line.contains(&b' '),
            Separator::TAB => cells.len() > 1,
            // A sentence has more words than commas.
            Separator::Byte(_) => cells.len() > 1 && (is_csv || cells.len() >= words) && !line.contains(&b'\t'),
        });

        match readings.as_slice() {
            [(separator, _)] => Ok(*separator),
            [] if self.unescape && line.ends_with(b"\\") => {
                Err("it ends within its first field, so it does not show the separator; use --separator".to_owned())
            }
            [] if !is_csv => Ok(Separator::Spaces),
            [] => {
                Err("it has only one column; if it is a title, use --skip-lines; otherwise use --separator".to_owned())
            }
            readings => {
                let describe = |(separator, cells): &(Separator, Vec<Vec<u8>>)| {
                    format!(
                        "with {} as the separator, it has the fields {}",
                        separator_name(*separator),
                        list_cells(cells)
                    )
                };
                let readings: Vec<String> = readings.iter().map(describe).collect();
                Err(format!("it can be read in several ways: {}; {CHOOSE}", readings.join("; ")))
            }
        }
    }

    fn table(&self, separator: Separator, line: &[u8]) -> Layout {
        Layout::Table(Box::new(self.cells(separator, line)))
    }

    /// A splitter for a table that begins with this line.
    fn cells(&self, separator: Separator, line: &[u8]) -> Cells {
        let has_quotes = match (self.format, separator) {
            (Some(FieldFormat::Csv), Separator::Spaces) => true,
            (Some(FieldFormat::Text), _) | (_, Separator::Spaces | Separator::Byte(b'"')) => false,
            (Some(FieldFormat::Csv), _) | (_, Separator::COMMA | Separator::SEMICOLON) => true,
            // A quoted header shows that the table has quotes, and so does a row whose cells are all quoted.
            (_, Separator::Byte(byte)) => {
                let mut quoted = line.split(|&it| it == byte).map(|cell| unquote(cell).is_some());
                if self.is_named() { quoted.any(|is_quoted| is_quoted) } else { quoted.all(|is_quoted| is_quoted) }
            }
        };
        if self.unescape { Cells::unescaping(separator, has_quotes) } else { Cells::new(separator, has_quotes) }
    }

    /// Parses a line that is a JSON object or array.
    fn parse_json(&self, line: &[u8]) -> Option<Value> {
        // With a numbered field, a line with a lone surrogate has always been counted as text, and must keep its keys.
        let Parsed { value, .. } = Parsed::from_line(line).ok().filter(|json| !json.is_masked || self.is_named())?;
        (value.is_object() || value.is_array()).then_some(value)
    }
}

const ONE_PER_LINE: &str = "JSON must have one object per line; `jq -c '.[]'` converts an array, `jq -c .` other JSON";

/// Says that a JSON value lacks the field.
pub(super) fn missing_in_json(field: &Column, value: &Value) -> String {
    format!("there is no field {}; the fields are {}", column_name(field), list_fields(value))
}
