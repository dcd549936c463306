//! Finds rows of a table whose quotes were probably misread: quotes that hide other rows, or are split at spaces.

use super::count;
use super::dialect::Row;
use super::layout::{Layout, SPACES};
use crate::args::Separator;
use crate::input::columns::{looks_like_number, unquote};
use memchr::memchr2;

pub(super) const HIDDEN_ROWS: &str = "a quoted cell contains lines that look like rows (is a quote missing?)";

/// Whether spaces have split a quoted column, and the key or the count is one of its parts.
pub(super) fn selects_part_of_a_quote(row: &Row<&[u8]>, layout: &Layout) -> bool {
    let Layout { dialect, selection, .. } = layout;
    if *dialect != SPACES || selection.is_comment(row, *dialect) {
        return false;
    }
    let mut is_open = false;
    row.cells.iter().enumerate().any(|(index, cell)| {
        let is_part = is_open || (cell.starts_with(b"\"") && unquote(cell).is_none());
        is_open = is_part && !cell.ends_with(b"\"");
        is_part && selection.contains(index)
    })
}

/// Whether a cell seems to contain other rows. That happens if a quote is only closed by one in a later row.
pub(super) fn hides_a_row(cell: &[u8], layout: &Layout) -> bool {
    let separator = layout.dialect.separator.byte();
    let Some(end) = memchr2(b'\n', b'\r', cell) else { return false };
    // If the quote opens in the first column, the hidden row is the cell's first line.
    let has_count =
        cell[..end].split(|&byte| byte == separator).nth(layout.selection.count).is_some_and(looks_like_number);
    (has_count || cell[end..].contains(&separator))
        && cell.iter().filter(|&&byte| byte == separator).count() + 1 >= layout.selection.width
}

/// Whether the text of one row would be several rows with a count if quotes were plain characters.
///
/// This is stricter than [`hides_a_row`], because with two columns any address in quotes would pass that test.
pub(super) fn joins_rows(text: &[u8], layout: &Layout) -> bool {
    let Layout { dialect, selection, .. } = layout;
    if !dialect.has_quotes || memchr2(b'\n', b'\r', text).is_none() {
        return false;
    }
    let is_row = |line: &&[u8]| {
        let cells = line.split(|&byte| byte == dialect.separator.byte());
        let is_count = |cell: &[u8]| !cell.starts_with(b" ") && count::parse(cell).is_ok();
        cells.clone().count() == selection.width && cells.clone().nth(selection.count).is_some_and(is_count)
    };
    // Commas are common in text, and one line of an address such as `Calle Mayor,12` may look like a row.
    let rows_min = if dialect.separator == Separator::COMMA { 3 } else { 2 };
    text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(is_row).count() >= rows_min
}
