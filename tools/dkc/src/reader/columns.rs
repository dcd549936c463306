//! Finds the columns of the key and the count, tells names from values, and lists columns for messages.

use super::Options;
use crate::args::{Column, Separator};
use crate::keys::{escape, excerpt};
use std::borrow::Cow;

/// Columns or fields that a message lists, at most.
pub(super) const LISTED_MAX: usize = 30;
pub(super) const CHOOSE_FIELDS: &str = "choose the fields with --key-column and --count-column";

/// The columns to read, by their indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Columns {
    /// At least one.
    pub(super) keys: Vec<usize>,
    /// `None` for `dkc count`.
    pub(super) count: Option<usize>,
    /// The number of columns of the table.
    pub(super) width: usize,
}

impl Columns {
    /// Finds the columns in a table with this header, or with none. In an import, a column without an option is the one
    /// named `key` or `count`, or the remaining one of two.
    pub(super) fn find(options: &Options, header: &[impl AsRef<[u8]>], width: usize) -> Option<Columns> {
        // A number beyond the last column may be a name, such as a year.
        let index =
            |column: &Column| column.index().filter(|&index| index < width).or_else(|| only(&named(header, &column.0)));
        let keys: Vec<usize> = match options.keys.as_slice() {
            [] => own_column(header, "key").into_iter().collect(),
            columns => columns.iter().map(index).collect::<Option<_>>()?,
        };
        if !options.is_import() {
            return Some(Columns { keys, count: None, width });
        }
        let count = match &options.count {
            None => own_column(header, "count"),
            Some(column) => Some(index(column)?),
        };
        let (keys, count) = match (keys.as_slice(), count, width) {
            ([], None, 2) => (vec![0], 1),
            ([], Some(count), 2) => (vec![1 - count], count),
            ([key], None, 2) => (vec![*key], 1 - key),
            ([_, ..], Some(count), _) if !keys.contains(&count) => (keys, count),
            _ => return None,
        };
        Some(Columns { keys, count: Some(count), width })
    }

    /// Whether a column has the count or a part of the key.
    pub(super) fn contains(&self, index: usize) -> bool {
        self.count == Some(index) || self.keys.contains(&index)
    }

    /// Joins the cells of the key with the separator.
    #[inline]
    pub(super) fn key<'a>(&self, separator: Separator, cell: impl Fn(usize) -> Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        match self.keys.as_slice() {
            [index] => cell(*index),
            keys => keys.iter().map(|index| cell(*index)).collect::<Vec<_>>().join(&separator.byte()).into(),
        }
    }

    /// Tells these columns from others of the same file, however the options were spelled; `None` if they need no
    /// options. It becomes a part of session names, so it must never change.
    pub(super) fn identity(&self, header: &[impl AsRef<[u8]>], separator: Separator) -> Option<String> {
        let keys: Vec<String> = self.keys.iter().map(|key| (key + 1).to_string()).collect();
        let identity = format!("separator {} key {} count {}", separator.byte(), keys.join(","), self.count? + 1);
        (Columns::find(&Options::default(), header, self.width).as_ref() != Some(self)).then_some(identity)
    }
}

fn only(indexes: &[usize]) -> Option<usize> {
    indexes.first().copied().filter(|_| indexes.len() == 1)
}

/// The only column with one of the names that `dkc` uses.
fn own_column(header: &[impl AsRef<[u8]>], name: &str) -> Option<usize> {
    let has_name = |index: &usize| trim(header[*index].as_ref()).eq_ignore_ascii_case(name.as_bytes());
    only(&(0..header.len()).filter(has_name).collect::<Vec<_>>())
}

/// Whether a header has the columns `key` and `count`.
pub(super) fn has_own_names(header: &[impl AsRef<[u8]>]) -> bool {
    own_column(header, "key").is_some() && own_column(header, "count").is_some()
}

/// Removes the spaces and quotes around a name or a number.
pub(super) fn trim(cell: &[u8]) -> &[u8] {
    let cell = trim_spaces(cell);
    cell.strip_prefix(b"\"").and_then(|cell| cell.strip_suffix(b"\"")).map_or(cell, trim_spaces)
}

fn trim_spaces(cell: &[u8]) -> &[u8] {
    let no_break: &[u8] = "\u{a0}".as_bytes();
    let mut cell = cell.trim_ascii();
    while let Some(inner) = cell.strip_prefix(no_break).or(cell.strip_suffix(no_break)) {
        cell = inner.trim_ascii();
    }
    cell
}

/// Whether a cell is probably meant as a number.
pub(super) fn looks_like_number(cell: &[u8]) -> bool {
    let cell = trim(cell);
    let start = cell.strip_prefix(b"-").or(cell.strip_prefix(b"+")).unwrap_or(cell);
    start.first().is_some_and(u8::is_ascii_digit)
}

/// Whether a cell may be the name of a column, such as `Page views`, `count(*)` or `p95`. Numbers, paths and the usual
/// marks for a missing number are not names.
pub(super) fn is_name(cell: &[u8]) -> bool {
    const MISSING: [&str; 10] = ["nan", "inf", "infinity", "na", "n/a", "null", "none", "nil", "true", "false"];
    let text = String::from_utf8_lossy(trim(cell));
    let is_missing = MISSING.iter().any(|mark| text.trim_start_matches('#').eq_ignore_ascii_case(mark));
    let is_allowed = |character: char| !character.is_control() && !"!,;|\\".contains(character);
    let begins_like_a_name = text.starts_with(|first: char| first.is_alphabetic() || "#_-%?(".contains(first));
    begins_like_a_name && text.contains(char::is_alphabetic) && text.chars().all(is_allowed) && !is_missing
}

/// Whether a cell may be a year, which is a common name of a column.
pub(super) fn is_year(cell: &[u8]) -> bool {
    matches!(trim(cell), [b'1', b'9', b'0'..=b'9', b'0'..=b'9'] | [b'2', b'0', b'0'..=b'9', b'0'..=b'9'])
}

/// Whether a line or its first cell is a comment. `#rust` is not: it may be a key.
pub(super) fn is_comment(start: &[u8]) -> bool {
    matches!(start, [b'#'] | [b'#', b' ' | b'#' | b'-' | b'=', ..])
}

/// The separator that a first line such as `sep=;` announces. Excel reads this hint.
pub(super) fn separator_hint(line: &[u8]) -> Option<Separator> {
    match line {
        [b's', b'e', b'p', b'=', byte] | [b'S', b'E', b'P', b'=', byte] => Some(Separator::Byte(*byte)),
        _ => None,
    }
}

/// The indexes of the columns with this name. An exact match is preferred to one that ignores case and a leading `#`.
pub(super) fn named(header: &[impl AsRef<[u8]>], name: &str) -> Vec<usize> {
    let matching = |is_match: &dyn Fn(&[u8]) -> bool| -> Vec<usize> {
        (0..header.len()).filter(|&index| is_match(trim(header[index].as_ref()))).collect()
    };
    let exact = matching(&|cell| cell == name.as_bytes());
    if !exact.is_empty() {
        return exact;
    }
    let name = name.to_lowercase();
    matching(&|cell| String::from_utf8_lossy(cell).trim_start_matches(['#', ' ']).to_lowercase() == name)
}

/// Lists the cells of a row with their numbers: `1 "page", 2 "views"`.
pub(super) fn list_cells(cells: impl IntoIterator<Item: AsRef<[u8]>>) -> String {
    list(cells.into_iter().zip(1_usize..).map(|(cell, number)| format!("{number} {}", excerpt(cell.as_ref()))))
}

pub(super) fn list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.take(LISTED_MAX + 1).collect();
    if let Some(last) = items.get_mut(LISTED_MAX) {
        "...".clone_into(last);
    }
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

/// The name of a separator, for messages: "a comma".
pub(super) fn separator_name(separator: Separator) -> String {
    match separator {
        Separator::Spaces | Separator::TAB | Separator::COMMA | Separator::SEMICOLON => format!("a {separator}"),
        Separator::Byte(byte) => excerpt(&[byte]),
    }
}

/// A column as the user has written it, for messages.
pub(super) fn column_name(column: &str) -> String {
    let name = escape(column.as_bytes());
    if column.bytes().all(|byte| byte.is_ascii_digit()) { name } else { format!("\"{name}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_from_values() {
        for name in ["count(*)", "COUNT(DISTINCT id)", "p95", "visits_7d", "?column?", "# of hits", "Größe", "a/b"] {
            assert!(is_name(name.as_bytes()), "{name}");
        }
        for value in ["", "12", "5 hits", "/shop", "n/a", "#N/A", "#DIV/0!", "NULL", "\\N", "-", "$12", "(35)"] {
            assert!(!is_name(value.as_bytes()), "{value}");
        }
    }

    #[test]
    fn an_exact_name_is_preferred() {
        let header = ["# Page", "hits", " Hits", "GRÖSSE", "x", "x"];
        let found = ["page", "Hits", "HITS", "grösse", "x", "y"].map(|name| named(&header, name));
        assert_eq!(found, [vec![0], vec![2], vec![1, 2], vec![3], vec![4, 5], vec![]]);
    }
}
