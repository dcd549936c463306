//! The columns of key and count in a table, and which rows fit them.

use super::count;
use super::dialect::{Dialect, Row};
use crate::args::{Column, ColumnArgs, Separator};
use crate::input::columns::{is_comment, is_name, looks_like_number, named, trim};
use std::borrow::Cow;

/// The columns to read, by their indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selection {
    /// At least one.
    pub(super) keys: Vec<usize>,
    pub(super) count: usize,
    /// Number of columns of the table.
    pub(super) width: usize,
    /// Whether a space follows each separator.
    is_padded: bool,
    /// Whether further cells are parts of the key. Other programs do not always escape tabs in keys.
    allows_tabs: bool,
}

/// The key and the count of a row.
pub(super) struct Pair<'a> {
    pub(super) key: Cow<'a, [u8]>,
    pub(super) count: &'a [u8],
    /// Whether the key has an unescaped tab.
    pub(super) has_tab: bool,
}

impl Selection {
    /// Finds the columns in a table with this header, or with none. A column without an option is the one named `key`
    /// or `count`, or the remaining one of two.
    pub(super) fn find(args: &ColumnArgs, header: &[Vec<u8>], width: usize, dialect: Dialect) -> Option<Selection> {
        let index = |column: &Column| position(column, header, width);
        let keys: Vec<usize> = match args.key_column.as_slice() {
            [] => own_column(header, "key").into_iter().collect(),
            columns => columns.iter().map(index).collect::<Option<_>>()?,
        };
        let count = match &args.count_column {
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
        let is_padded = header.len() > 1 && header[1..].iter().all(|cell| cell.starts_with(b" "));
        let has_plain_tabs = dialect.separator == Separator::TAB && !dialect.has_quotes;
        let allows_tabs = has_plain_tabs && args == ColumnArgs::NONE && (width, count) == (2, 1);
        Some(Selection { keys, count, width, is_padded, allows_tabs })
    }

    /// Whether the header is certain, because the columns were found by their names.
    pub(super) fn is_named(args: &ColumnArgs, header: &[Vec<u8>]) -> bool {
        let is_by_name = |column: &Column| column.index().is_none_or(|index| index >= header.len());
        let has_own_names = own_column(header, "key").is_some() && own_column(header, "count").is_some();
        has_own_names || args.selected().any(is_by_name)
    }

    /// Whether a row looks like a header for these columns. Tables of data frames leave the name of the key empty.
    pub(super) fn has_names_in(&self, cells: &[Vec<u8>]) -> bool {
        let is_key_name = |cell: &Vec<u8>| is_name(cell) || trim(cell).is_empty();
        cells.get(self.count).is_some_and(|cell| is_name(cell))
            && self.keys.iter().all(|&key| cells.get(key).is_some_and(is_key_name))
    }

    /// The key and the count of a row, if it has the columns of the table.
    pub(super) fn pair<'a>(&self, row: &'a Row<impl AsRef<[u8]>>, dialect: Dialect) -> Option<Pair<'a>> {
        let cells = row.cells.as_slice();
        if let (true, [_, second, .., count]) = (self.allows_tabs, cells) {
            // A number in the second cell may be the count.
            let key = Cow::Owned(dialect.join(&cells[..cells.len() - 1]));
            return (!looks_like_number(second.as_ref())).then(|| Pair { key, count: count.as_ref(), has_tab: true });
        }
        // Spaces leave no trace of an empty cell, so the other cells of a short row may be in the wrong columns.
        if cells.len() > self.width || (dialect.separator == Separator::Spaces && cells.len() < self.width) {
            return None;
        }
        let key_cell = |&index: &usize| {
            let cell = cells.get(index)?.as_ref();
            Some(if self.is_padded && index > 0 { cell.strip_prefix(b" ").unwrap_or(cell) } else { cell })
        };
        let key = match self.keys.as_slice() {
            [key] => Cow::Borrowed(key_cell(key)?),
            keys => Cow::Owned(dialect.join(&keys.iter().map(key_cell).collect::<Option<Vec<_>>>()?)),
        };
        Some(Pair { key, count: cells.get(self.count)?.as_ref(), has_tab: false })
    }

    /// Whether a row seems to have a key and a count in these columns.
    pub(super) fn fits(&self, row: &Row<Vec<u8>>, dialect: Dialect) -> bool {
        self.pair(row, dialect).is_some_and(|Pair { key, count, .. }| {
            !key.is_empty()
                && looks_like_number(count)
                && (dialect.has_quotes || !count.trim_ascii().starts_with(b"\""))
        })
    }

    /// Whether a row has all columns, but no count. A row that is cut short may have lost its count.
    pub(super) fn lacks_count(&self, row: &Row<impl AsRef<[u8]>>) -> bool {
        self.has_all_columns(row) && row.cells.get(self.count).is_none_or(|cell| count::is_missing(cell.as_ref()))
    }

    /// Whether the count of a row is `NULL` or `\N`.
    pub(super) fn has_null_count(&self, row: &Row<Vec<u8>>) -> bool {
        row.cells.get(self.count).is_some_and(|cell| count::is_null(trim(cell)))
    }

    /// Whether a column has the count or a part of the key.
    pub(super) fn contains(&self, index: usize) -> bool {
        index == self.count || self.keys.contains(&index)
    }

    /// The count of a row that has all columns, but no key.
    pub(super) fn count_without_key<'a>(&self, row: &'a Row<impl AsRef<[u8]>>, dialect: Dialect) -> Option<&'a [u8]> {
        // Empty cells at the end of the row are left out.
        let lacks_key = matches!(self.keys[..], [key] if key >= row.cells.len())
            || self.pair(row, dialect).is_some_and(|pair| pair.key.is_empty());
        row.cells.get(self.count).map(AsRef::as_ref).filter(|_| lacks_key && self.has_all_columns(row))
    }

    fn has_all_columns(&self, row: &Row<impl AsRef<[u8]>>) -> bool {
        row.width >= self.width && row.cells.len() <= self.width
    }

    /// Whether a row is a comment. With a count it is not: `dkc` writes keys that begin with `#` as they are.
    pub(super) fn is_comment(&self, row: &Row<impl AsRef<[u8]>>, dialect: Dialect) -> bool {
        is_comment(row.cells[0].as_ref()) && self.pair(row, dialect).is_none_or(|pair| !looks_like_number(pair.count))
    }

    /// Tells these columns from others of the same file, however the options were spelled. It becomes a part of session
    /// names, so it must never change.
    pub(super) fn identity(&self, dialect: Dialect) -> String {
        let keys: Vec<String> = self.keys.iter().map(|key| (key + 1).to_string()).collect();
        format!("separator {} key {} count {}", dialect.separator.byte(), keys.join(","), self.count + 1)
    }
}

/// Whether no column of a header has this name or number.
pub(super) fn lacks_column(header: &[Vec<u8>], column: &Column) -> bool {
    column.index().is_none_or(|index| index >= header.len()) && named(header, &column.0).is_empty()
}

/// The index of a column. A number beyond the last column may be a name, such as a year.
fn position(column: &Column, header: &[Vec<u8>], width: usize) -> Option<usize> {
    column.index().filter(|&index| index < width).or_else(|| match named(header, &column.0).as_slice() {
        [index] => Some(*index),
        _ => None,
    })
}

/// The only column with one of the names that `dkc` uses.
fn own_column(header: &[Vec<u8>], name: &str) -> Option<usize> {
    let mut found = (0..header.len()).filter(|&index| trim(&header[index]).eq_ignore_ascii_case(name.as_bytes()));
    let first = found.next()?;
    if found.next().is_none() { Some(first) } else { None }
}
