//! Reads whole lines as keys: as they are, with backslash escapes, or after the counts of `uniq -c`.

use super::cells::{Dialect, Flaw, Splitter};
use super::output::Output;
use super::text::{BYTE_ORDER_MARK, Line, ROW_BYTES_MAX, Text};
use super::totals::{Amounts, Entry, Label, Origin, Totals};
use super::{Error, Event, Options, counts};
use crate::args::Separator;
use crate::keys::excerpt;
use dkc::types::limits::KEY_BYTES_MAX;

/// The start of a line that shows whether it is text: a key and a CR.
const START_BYTES: usize = KEY_BYTES_MAX + 1;
/// Minimum width of the count's column in `uniq -c`: most programs use 7, BSD uses 4.
const COUNT_WIDTH_MIN: usize = 4;

/// In text, a line ends with LF, CRLF or, on old Macs, CR. In lines with other bytes, a CR is an ordinary byte.
pub(super) fn read(text: &mut Text<'_>, out: &mut Output<'_>) -> Result<(), Error> {
    // Whether the first line ended with CRLF. Then all lines do, whatever bytes they have.
    let mut is_windows = None;
    while text.begin_line()? {
        let number = text.lines() + 1;
        let length = text.line_length(true, ROW_BYTES_MAX)?;
        let key = match length.map(|length| (length, &text.rest()[length..])) {
            Some((length, [] | [b'\n', ..])) => Some(text.take_lines(length, 1)),
            Some((length, [_, b'\n', ..])) if is_windows == Some(true) => Some(text.take_lines(length, 1)),
            _ => take_line_with_cr(text, &mut is_windows)?,
        };
        is_windows.get_or_insert(false);
        match key {
            _ if out.skips(number) => {}
            Some(key) => out.key(number, key, 1)?,
            None => out.send(Event::TooLong { line: number })?,
        }
        out.summary.lines = number;
    }
    Ok(())
}

/// Takes a line that may have a CR; `None` if it is too long.
fn take_line_with_cr<'a>(text: &'a mut Text<'_>, is_windows: &mut Option<bool>) -> Result<Option<&'a [u8]>, Error> {
    if text.follows_cr() {
        return Ok(text.take_line(true)?.text);
    }
    let length = text.line_length(false, START_BYTES)?;
    let start = &text.rest()[..length.unwrap_or(START_BYTES)];
    // These control characters occur in text.
    let has_controls = start.iter().any(|byte| byte.is_ascii_control() && !b"\t\r\x08\x0b\x0c\x1b".contains(byte));
    let is_utf8 = str::from_utf8(start).err().is_none_or(|error| length.is_none() && error.error_len().is_none());
    // The first line may be text in a Windows code page.
    let has_crlf = *is_windows.get_or_insert(!has_controls && start.ends_with(b"\r"));
    let Line { text: line, .. } = text.take_line(is_utf8 && !has_controls)?;
    Ok(line.map(|line| line.strip_suffix(b"\r").filter(|_| has_crlf).unwrap_or(line)))
}

/// Reads lines with the backslash escapes of databases.
pub(super) fn read_escaped(text: &mut Text<'_>, out: &mut Output<'_>) -> Result<(), Error> {
    let mut splitter =
        Splitter::new(Dialect { separator: Separator::Byte(b'\n'), has_quotes: false, has_escapes: true });
    while let Some(row) = splitter.next_row(text)? {
        match row.flaw {
            _ if out.skips(row.line) => {}
            None => out.key(row.line, row.cell(0), 1)?,
            Some(Flaw::TooLong) => out.send(Event::TooLong { line: row.line })?,
            Some(flaw) => return Err(Error::at(row.line, flaw.reason())),
        }
        out.summary.lines = text.lines();
    }
    Ok(())
}

/// Whether these lines, which are not blank, come from `uniq -c`. Those that end with a tab and a number are of `dkc`.
pub(super) fn are_counted(lines: &[&[u8]]) -> bool {
    let has_tab =
        |line: &&[u8]| memchr::memrchr(b'\t', line).is_some_and(|tab| counts::strict(&line[tab + 1..]).is_some());
    // `psql -t` aligns a first column of numbers in the same way.
    let has_second_column = |line: &&[u8]| {
        let cell = split_counted(line).and_then(|(_, rest)| rest.trim_ascii_start().strip_prefix(b"| "));
        cell.is_some_and(|cell| counts::strict(cell.trim_ascii()).is_some())
    };
    let begins_so = lines.first().is_some_and(|line| split_counted(line).is_some() && !has_tab(line));
    let all_fit = lines.iter().all(|line| split_counted(line).is_some()) && !lines.iter().all(has_tab);
    lines.iter().any(|line| line.starts_with(b" ")) && (begins_so || all_fit) && !lines.iter().all(has_second_column)
}

/// Reads the output of `uniq -c`: a right-aligned count, one space, and the unchanged line.
pub(super) fn read_counted(text: &mut Text<'_>, options: &Options, out: &mut Output<'_>) -> Result<(), Error> {
    // `wc` writes such lines, too, and ends with their total.
    let mut totals = Totals::new(Origin::Text, false, options);
    let cr_ends = text.line_length(false, START_BYTES)?.is_none_or(|length| length == text.rest().len());
    out.each_line(text, cr_ends, |out, number, line| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let Some((count, key)) = split_counted(line) else {
            let reason = format!("a count and a line are expected, as uniq -c prints them, not {}", excerpt(line));
            return Err(Error::at(number, reason));
        };
        // As in `dkc count`, a byte order mark and empty lines are left out.
        let key = key.strip_prefix(BYTE_ORDER_MARK).unwrap_or(key);
        if out.trimmed(key).is_empty() {
            return Ok(());
        }
        let count = counts::parse(count).map_err(|reason| Error::at(number, reason))?;
        let label = Label::of(out.trimmed(key)).filter(|label| *label > Label::Weak && totals.is_checked());
        totals.add(&Entry { line: number, label, key, count, amounts: Amounts::of_count(count) }, out)
    })?;
    totals.end_part(out)
}

/// Splits a row of `uniq -c` into the count and the line.
fn split_counted(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let start = line.iter().position(|&byte| byte != b' ')?;
    let digits = line[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (count, rest) = line[start..].split_at(digits);
    let key = if rest.is_empty() { rest } else { rest.strip_prefix(b" ")? };
    (digits > 0 && start + digits >= COUNT_WIDTH_MIN).then_some((count, key))
}
