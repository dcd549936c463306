//! Tells tables from text by the rows of a sample, and comments from rows that begin with `#`.

use crate::args::Separator;
use crate::reader::cells::Row;
use crate::reader::columns::{is_name, looks_like_number, trim};
use crate::reader::sample::Reading;
use crate::reader::table::doubts::has_only_names;
use crate::reader::table::is_spaced;

/// Whether a separator splits nearly all rows into as many cells, and does not look like the punctuation of text.
pub(super) fn is_table(reading: &Reading<'_>) -> bool {
    // A title has one cell.
    let has_title = reading.rows.len() > 2 && reading.rows[0].width() == 1;
    let rows = &reading.rows[usize::from(has_title)..];
    let regular = || rows.iter().filter(|row| row.width() == reading.usual_width && row.width() > 1);
    let is_number = |cell: &[u8]| looks_like_number(cell) && !trim(cell).contains(&b' ');
    // The first row may be a header.
    let has_numbers = (1..reading.usual_width)
        .any(|index| regular().skip(usize::from(rows.len() > 1)).all(|row| is_number(row.cell(index))));
    let is_text = |row: &Row<'_>| match reading.dialect.separator {
        Separator::TAB => begins_like_a_log(row),
        _ => begins_like_a_log(row) || is_within_brackets(row) || (is_spaced(row) && !has_numbers),
    };
    !rows.is_empty() && 10 * regular().filter(|row| !is_text(row)).count() >= 9 * rows.len()
}

/// Whether some row of a table has no space, so that spaces cannot be its separator.
pub(super) fn has_row_without_spaces(reading: &Reading<'_>) -> bool {
    reading.rows.iter().any(|row| row.width() == reading.usual_width && !row.text.contains(&b' '))
}

/// Whether the first separator is within a time, as in `18:30:00,123 INFO`, or within a message after a time.
pub(super) fn begins_like_a_log(row: &Row<'_>) -> bool {
    let is_time = |bytes: &[u8]| matches!(bytes, [b'0'..=b'9', b':', b'0'..=b'5', b'0'..=b'9']);
    let first = row.cell(0);
    let has_millis = first.last_chunk::<4>().is_some_and(|end| is_time(end))
        && row.text.get(first.len()) == Some(&b',')
        && matches!(row.cell(1), [b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', b' ' | b']', ..]);
    let words = first.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    let mut message = words.skip_while(|word| !word.windows(4).any(is_time)).skip(1);
    has_millis || (message.clone().count() > 1 && message.any(|word| word.iter().any(u8::is_ascii_lowercase)))
}

/// Whether the first separator is within a list or an object, as in `INFO {"a":1,"b":2}`.
fn is_within_brackets(row: &Row<'_>) -> bool {
    let count = |brackets: &[u8]| row.cell(0).iter().filter(|byte| brackets.contains(byte)).count();
    count(b"([{") > count(b")]}")
}

/// Whether quotes explain rows that would otherwise be cut apart: a quoted cell has a line break or the separator.
pub(super) fn needs_quotes(quoted: &Reading<'_>, plain: &Reading<'_>) -> bool {
    let Some(first) = quoted.rows.first() else { return false };
    let irregular = |reading: &Reading<'_>| reading.rows.iter().filter(|row| row.width() != first.width()).count();
    let special = [b'\n', b'\r', quoted.dialect.separator.byte()];
    let is_protected = |row: &Row<'_>| row.cells().any(|cell| cell.iter().any(|byte| special.contains(byte)));
    quoted.rows.iter().any(is_protected)
        && !quoted.rows.iter().any(Row::has_stray_quote)
        && irregular(quoted) < irregular(plain)
}

/// What a line that begins like a comment is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remark {
    Comment,
    /// The first row of the table, which may be its header.
    Row,
    /// A comment or the header.
    Doubtful,
}

/// Whether a line that begins like a comment is a row of data, because it looks like the `next` one.
pub(super) fn is_data(row: &Row<'_>, next: &Row<'_>, separator: Separator) -> bool {
    let is_mark = row.cell(0).iter().all(|byte| b"#-=".contains(byte));
    let mut numbers = (0..next.filled).filter(|&index| looks_like_number(next.cell(index))).peekable();
    let has_same_cells = match numbers.peek() {
        Some(_) => numbers.all(|index| looks_like_number(row.cell(index))),
        None => is_word(row.cell(0)) && !row.cell(0).contains(&b'='),
    };
    let is_key = is_word(row.cell(0)) || (separator != Separator::Spaces && !is_mark);
    is_key && fits(row, next) && has_same_cells
}

/// Whether a cell is like `##ing`, with no space after the marks.
pub(super) fn is_word(cell: &[u8]) -> bool {
    cell.iter().find(|byte| **byte != b'#').is_some_and(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii())
}

/// Whether a comment has the columns of the `next` row. In a sentence, a space follows a comma.
pub(super) fn fits(row: &Row<'_>, next: &Row<'_>) -> bool {
    row.width() == next.width() && row.filled >= next.filled && (is_spaced(next) || !is_spaced(row))
}

/// For a table that is known to have a header: whether that is the last comment, or the first of the `rows` below it.
pub(super) fn above_rows(comment: &Row<'_>, rows: &[Row<'_>], separator: Separator) -> Remark {
    let [next, later @ ..] = rows else { return Remark::Comment };
    let is_above_number = |below: &Row<'_>| {
        next.cells().zip(below.cells()).any(|(cell, below)| is_name(cell) && looks_like_number(below))
    };
    if later.first().is_some_and(is_above_number) {
        Remark::Comment
    } else if separator == Separator::Spaces {
        // The mark would be a column of its own.
        let has_names = comment.width() == next.width() + 1 && !has_only_names(next);
        if has_names { Remark::Doubtful } else { Remark::Comment }
    } else if comment.filled < 2 || !fits(comment, next) {
        Remark::Comment
    } else if has_only_names(next) {
        Remark::Doubtful
    } else {
        Remark::Row
    }
}
