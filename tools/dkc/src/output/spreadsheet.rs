//! Cells with a user's text, in formats that spreadsheets open.
//!
//! A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@` as a formula. Depending on its locale it also splits
//! rows at semicolons or tabs, so a cell can begin in the middle of a field. Such a character is written as `\xNN`.
//!
//! Keys in exports must be read back exactly, also from files of earlier releases, and there `\xNN` stands for a
//! printable character only at the start of a field. A key is the first field of its row, so quotes protect the rest of
//! it with every separator.

use crate::output::keys::{FORMULA_STARTS, escape, is_escaped};
use crate::reader::exports::{looks_like_rows, needs_quotes};
use dkc::types::escape::{is_control, push_hex};
use std::borrow::Cow;

/// The positions at which a formula could begin in a field.
fn formula_starts(field: &str) -> impl Iterator<Item = usize> {
    let mut is_cell_start = true;
    field.bytes().enumerate().filter_map(move |(position, byte)| {
        let is_formula = is_cell_start && FORMULA_STARTS.contains(&byte);
        is_cell_start = matches!(byte, b';' | b'\t' | b'\r' | b'\n') || (is_cell_start && position > 0 && byte == b'"');
        is_formula.then_some(position)
    })
}

/// Adds quotes where RFC 4180 requires them, and where another separator would expose a formula.
fn quote(field: Cow<'_, str>) -> Cow<'_, str> {
    if field.contains([',', '"', '\r', '\n']) || formula_starts(&field).next().is_some() {
        Cow::Owned(format!("\"{}\"", field.replace('"', "\"\"")))
    } else {
        field
    }
}

/// A CSV field with any text, in any column.
pub(crate) fn csv_field(text: &str) -> Cow<'_, str> {
    let mut field = String::with_capacity(text.len());
    let mut formulas = formula_starts(text).peekable();
    for (position, character) in text.char_indices() {
        if formulas.next_if_eq(&position).is_some() || is_unsafe_in_csv(character) {
            push_hex(&mut field, character.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            field.push(character);
        }
    }
    quote(Cow::Owned(field))
}

/// A key as the first field of a CSV row. It is escaped only if it is not plain text, or would be read as another key
/// or run as a formula.
pub(crate) fn csv_key(key: &[u8]) -> Cow<'_, str> {
    quote_key(unquoted_csv_key(key))
}

/// Like [`quote`], and also adds quotes where `dkc import` would doubt the key without them.
pub(crate) fn quote_key(field: Cow<'_, str>) -> Cow<'_, str> {
    match quote(field) {
        field if !field.starts_with('"') && needs_quotes(field.as_bytes()) => Cow::Owned(format!("\"{field}\"")),
        field => field,
    }
}

/// A key as any field of a CSV row. With another separator, quotes protect only the first field. So a formula within
/// the key is escaped too. Other keys are written as by [`csv_key`].
pub(crate) fn csv_key_in_any_column(key: &[u8]) -> Cow<'_, str> {
    let field = unquoted_csv_key(key);
    if formula_starts(&field).next().is_none() { quote_key(field) } else { csv_field(&escape(key)).into_owned().into() }
}

/// What a CSV parser reads from [`csv_key`].
pub(crate) fn unquoted_csv_key(key: &[u8]) -> Cow<'_, str> {
    let is_plain_start = key.first().is_none_or(|start| !FORMULA_STARTS.contains(start) && !start.is_ascii_control());
    match str::from_utf8(key) {
        Ok(text)
            if is_plain_start && !text.contains(is_unsafe_in_csv) && !is_escaped(key) && !looks_like_rows(text) =>
        {
            Cow::Borrowed(text)
        }
        _ => Cow::Owned(tsv_key(key)),
    }
}

/// A key as the first field of a row with tabs: its escaped form, which does not begin like a formula.
pub(crate) fn tsv_key(key: &[u8]) -> String {
    match key {
        [start, rest @ ..] if FORMULA_STARTS.contains(start) => format!("\\x{start:02x}{}", escape(rest)),
        _ => escape(key),
    }
}

fn is_unsafe_in_csv(character: char) -> bool {
    is_control(character) && !matches!(character, '\t' | '\n' | '\r')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::keys::unescape;
    use proptest::prelude::*;

    #[test]
    fn fields_are_quoted_where_needed() {
        assert_eq!(csv_field("plain; eu-west=1"), "plain; eu-west=1");
        assert_eq!(csv_field("a,b"), "\"a,b\"");
        assert_eq!(csv_field("say \"hi\""), "\"say \"\"hi\"\"\"");
        assert_eq!(csv_field("two\nlines"), "\"two\nlines\"");
    }

    #[test]
    fn no_cell_begins_like_a_formula() {
        assert_eq!(csv_field("=1+1"), r"\x3d1+1");
        assert_eq!(csv_field("a;@b\t-c\u{202e}"), "a;\\x40b\t\\x2dc\\xe2\\x80\\xae");
        assert_eq!(csv_field("a;\"=1\""), r#""a;""\x3d1""""#);
        assert_eq!(csv_key(b"=1+1\\"), r"\x3d1+1\\");
        assert_eq!(csv_key(b"a;=3+3;"), "\"a;=3+3;\"");
        assert_eq!(csv_key(b"+a;=3"), r#""\x2ba;=3""#);
        assert_eq!(tsv_key(b"=2+2\t=3"), r"\x3d2+2\x09=3");
    }

    #[test]
    fn keys_are_escaped_only_where_needed() {
        assert_eq!(csv_key(b"a;b"), "a;b");
        assert_eq!(csv_key(b"C:\\temp"), "C:\\temp");
        assert_eq!(csv_key(b"\\\\server"), "\\\\\\\\server");
        assert_eq!(csv_key(b"a\nb"), "\"a\nb\"");
        assert_eq!(csv_key(b"\ta"), "\\x09a");
        assert_eq!(csv_key("\u{feff}a".as_bytes()), "\\xef\\xbb\\xbfa");
    }

    #[test]
    fn harmless_keys_are_the_same_in_all_columns() {
        for key in [&b"a;b"[..], b"C:\\temp", b"a\nb", b"a,b", b"\xff", b"eu-west"] {
            assert_eq!(csv_key_in_any_column(key), csv_key(key));
        }
    }

    proptest! {
        #[test]
        fn no_separator_exposes_a_formula(keys in prop::collection::vec("[a=@;,\"\t\r\n]{1,6}", 1..4)) {
            let first: Vec<_> = keys.iter().map(|key| format!("{},1\n", csv_key(key.as_bytes()))).collect();
            let any: Vec<_> =
                keys.iter().map(|key| format!("{0},{0},1\n", csv_key_in_any_column(key.as_bytes()))).collect();
            for text in [first.concat(), any.concat()] {
                for separator in *b",;\t" {
                    let mut reader = csv::ReaderBuilder::new();
                    reader.has_headers(false).flexible(true).delimiter(separator);
                    for row in reader.from_reader(text.as_bytes()).records() {
                        prop_assert!(!row.expect("CSV").iter().any(|cell| cell.starts_with(['=', '@'])), "{:?}", text);
                    }
                }
            }
        }

        #[test]
        fn keys_are_read_back_exactly(
            key in prop::collection::vec(prop_oneof![any::<u8>(), prop::sample::select(&b"\\x3d=;\"\t"[..])], 1..20),
        ) {
            let read = |field: &[u8]| if is_escaped(field) { unescape(field).expect("escaped") } else { field.to_vec() };
            let line = format!("{},1", csv_key(&key));
            let mut reader = csv::ReaderBuilder::new().has_headers(false).from_reader(line.as_bytes());
            let row = reader.byte_records().next().expect("a row").expect("CSV");
            prop_assert_eq!(read(&row[0]), key.clone());
            prop_assert_eq!(read(tsv_key(&key).as_bytes()), key);
        }
    }
}
