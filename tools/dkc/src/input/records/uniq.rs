//! Reads the output of `sort | uniq -c`: a right-aligned count, one space, and the unchanged line.

use super::{LINE_BYTES_MAX, LegacyResult, ReadError, Rows, Sample, count, read_line};
use crate::input::sink::Sink;
use anyhow::anyhow;
use std::io::BufRead;

/// Minimum width of the count's column in known programs: most use 7, BSD uses 4.
const WIDTH_MIN: usize = 4;

/// Whether a file has this format. Lines that end with a tab and a number are those of `dkc`.
pub(super) fn fits(start: Sample<'_>) -> bool {
    let has_tab = |line: &&[u8]| {
        let tab = memchr::memrchr(b'\t', line);
        tab.is_some_and(|tab| count::strict(&line[tab + 1..]).is_some())
    };
    let lines: Vec<&[u8]> = start.lines().filter(|line| !line.trim_ascii().is_empty()).collect();
    let is_padded = lines.iter().any(|line| line.starts_with(b" "));
    let is_first = lines.first().is_some_and(|line| split(line).is_some() && !has_tab(line));
    // `psql -t` aligns a first column of numbers in the same way.
    let has_second_column = |line: &&[u8]| {
        let cell = split(line).and_then(|(_, rest)| rest.trim_ascii_start().strip_prefix(b"| "));
        cell.is_some_and(|cell| count::strict(cell.trim_ascii()).is_some())
    };
    if lines.iter().all(has_second_column) {
        return false;
    }
    is_padded && (is_first || (lines.iter().all(|line| split(line).is_some()) && !lines.iter().all(has_tab)))
}

pub(super) fn read(mut source: impl BufRead, rows: &mut Rows<'_, impl Sink>) -> Result<(), ReadError> {
    rows.note_legacy(LegacyResult::Refused);
    let mut line = Vec::new();
    for number in 1.. {
        if !read_line(&mut source, &mut line, number, LINE_BYTES_MAX)? {
            break;
        }
        if line.trim_ascii().is_empty() {
            continue;
        }
        let Some((count, key)) = split(&line) else {
            let line = crate::output::keys::excerpt(&line);
            return Err(
                anyhow!("line {number}: a count and a line are expected, as uniq -c prints them, not {line}").into()
            );
        };
        let key = if rows.trim { key.trim_ascii() } else { key };
        // Empty lines are skipped, as in `dkc count`.
        if !key.is_empty() {
            rows.note_mark(number, key);
            rows.add_raw(number, key, count::parse(count).map_err(|error| anyhow!("line {number}: {error}"))?)?;
        }
    }
    Ok(())
}

/// Splits a row into the count and the line.
fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let start = line.iter().position(|&byte| byte != b' ')?;
    let digits = line[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (count, rest) = line[start..].split_at(digits);
    let key = if rest.is_empty() { rest } else { rest.strip_prefix(b" ")? };
    (digits > 0 && start + digits >= WIDTH_MIN).then_some((count, key))
}
