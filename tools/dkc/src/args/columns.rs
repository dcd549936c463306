//! The options that select columns and fields of the input of `dkc import` and `dkc count`.

use clap::ValueEnum;
use std::fmt;

/// The columns of a file to import.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Columns")]
pub struct ColumnArgs {
    /// The key column: its name in the header, its number (starting at 1), or a JSON field such as request.path
    ///
    /// Repeat the option to build each key from several columns. They are joined with the separator; JSON fields are
    /// joined with a tab. With this option, rows without a key are skipped and reported.
    #[arg(long, value_name = "NAME|NUMBER", value_parser = parse_column, conflicts_with = "all")]
    pub key_column: Vec<Column>,
    /// The count column: its name in the header, its number (starting at 1), or a JSON field
    ///
    /// With this option, rows without a count are skipped and reported.
    #[arg(long, value_name = "NAME|NUMBER", value_parser = parse_column, conflicts_with = "all")]
    pub count_column: Option<Column>,
    /// Column separator: one character, `tab`, or `space` for any run of spaces and tabs [default: detected]
    #[arg(long, value_name = "CHAR", value_parser = parse_separator, conflicts_with = "all")]
    pub separator: Option<Separator>,
    /// The first row is a header, even if it looks like data, as in `page,2025,2026` [default: detected]
    #[arg(long, conflicts_with = "all")]
    pub header: bool,
    /// The first row is data, even if it looks like a header
    #[arg(long, conflicts_with_all = ["all", "header"])]
    pub no_header: bool,
}

/// The field of each line to count.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "Fields")]
pub struct FieldArgs {
    /// Count one field of each line instead of the whole line, selected by number (starting at 1) or by name
    ///
    /// Fields are numbered as in awk, separated by runs of spaces. In CSV and TSV, the number selects a column.
    ///
    /// A name can refer to a column in a table's header, a field of a W3C or Zeek log, a field of JSON lines, or a part
    /// of an access log in common or combined format: host (a virtual host before the client), client, user, time,
    /// request, method, url, path (the url without its query), protocol, status, bytes, referer, agent.
    ///
    /// JSON fields are written as in jq: `request.path`, or `tags[0]` for the first element of an array. An array with
    /// a single element is treated as that element.
    ///
    /// Lines without the field are skipped and reported, and the exit code is 1. Empty fields and JSON nulls are also
    /// skipped, but are not an error.
    #[arg(
        long,
        alias = "key-column",
        value_name = "NAME|NUMBER",
        value_parser = parse_column,
        conflicts_with = "words"
    )]
    pub field: Option<Column>,
    /// Field separator: one character, `tab`, or `space` for any run of spaces and tabs [default: detected]
    #[arg(long, value_name = "CHAR", value_parser = parse_separator, requires = "field")]
    pub separator: Option<Separator>,
    /// Format of the lines [default: detected from the file's extension and its first lines]
    #[arg(long, value_enum, requires = "field")]
    pub format: Option<FieldFormat>,
    /// The first row of each file is a header, and is not counted. A column name in --field implies this
    #[arg(long, requires = "field")]
    pub header: bool,
    /// The first row is data, even if it looks like a header
    #[arg(long, requires = "field", conflicts_with = "header")]
    pub no_header: bool,
}

/// The format of lines with fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FieldFormat {
    /// A table whose fields may be quoted (RFC 4180). With `--separator space`, a log with quoted fields
    Csv,
    /// One JSON object or array per line
    Json,
    /// Fields without quoting, as for awk and cut; or an access log
    Text,
}

/// A column or field, as the user has written it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column(pub String);

impl Column {
    /// Its index, from 0, if it is a number.
    #[must_use]
    pub fn index(&self) -> Option<usize> {
        let digits = Some(&self.0).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))?;
        digits.parse::<usize>().ok()?.checked_sub(1)
    }
}

/// What separates columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Separator {
    /// Any run of spaces and tabs.
    Spaces,
    /// One ASCII character.
    Byte(u8),
}

impl Separator {
    pub const COMMA: Separator = Separator::Byte(b',');
    pub const SEMICOLON: Separator = Separator::Byte(b';');
    pub const TAB: Separator = Separator::Byte(b'\t');
    pub const PIPE: Separator = Separator::Byte(b'|');

    /// The character that stands for it when columns are joined.
    #[must_use]
    pub fn byte(self) -> u8 {
        match self {
            Separator::Spaces => b' ',
            Separator::Byte(byte) => byte,
        }
    }
}

/// Separators that have a name on the command line.
const SEPARATOR_NAMES: [(&str, Separator); 7] = [
    ("space", Separator::Spaces),
    ("tab", Separator::TAB),
    ("comma", Separator::COMMA),
    ("semicolon", Separator::SEMICOLON),
    ("pipe", Separator::PIPE),
    (" ", Separator::Spaces),
    ("\\t", Separator::TAB),
];

/// As a value of `--separator`.
impl fmt::Display for Separator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match SEPARATOR_NAMES.iter().find(|(_, separator)| separator == self) {
            Some((name, _)) => f.write_str(name),
            None => write!(f, "{}", char::from(self.byte())),
        }
    }
}

fn parse_separator(text: &str) -> Result<Separator, &'static str> {
    match (SEPARATOR_NAMES.iter().find(|(name, _)| *name == text), text.as_bytes()) {
        (Some((_, separator)), _) => Ok(*separator),
        (None, [byte]) if !matches!(byte, b'\n' | b'\r') => Ok(Separator::Byte(*byte)),
        _ => Err("expected one ASCII character, or one of: space, tab, comma, semicolon, pipe"),
    }
}

fn parse_column(text: &str) -> Result<Column, &'static str> {
    if text.bytes().all(|byte| byte == b'0') {
        return Err("expected a name, or a number from 1");
    }
    Ok(Column(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_are_printed_as_they_are_parsed() {
        for (text, byte) in [(",", b','), ("\t", b'\t'), ("\\t", b'\t'), (" ", b' '), ("pipe", b'|'), (":", b':')] {
            let separator = parse_separator(text).expect(text);
            assert_eq!(separator.byte(), byte);
            assert_eq!(parse_separator(&separator.to_string()), Ok(separator));
        }
        for bad in ["", "::", "\n", "\u{a7}"] {
            assert!(parse_separator(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn columns_are_numbered_from_one() {
        let index = |text| parse_column(text).map(|column| column.index()).ok();
        assert_eq!([index("1"), index("+1"), index("p95")], [Some(Some(0)), Some(None), Some(None)]);
        assert_eq!([index("0"), index("")], [None, None]);
    }
}
