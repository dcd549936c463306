//! Prints a key's counts in several periods: as lines for programs, or as bars on a terminal.

use crate::args::Format;
use crate::output::add_bytes;
use crate::output::periods::{date, time};
use dkc::client::Calendar;
use dkc::client::report::Series;
use serde_json::{Value, json};
use std::io::{self, Write};

/// The length of the longest bar, in characters.
const BAR_WIDTH_MAX: usize = 60;
/// The end of a bar, by its eighths of a character.
const BAR_ENDS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];

/// Prints a series. `width` is that of the terminal, if the output goes to one.
pub(crate) fn write(
    out: &mut impl Write,
    format: Format,
    key: &[u8],
    series: &Series,
    calendar: Option<&Calendar>,
    width: Option<usize>,
) -> io::Result<()> {
    let label = |start| match (format, width, calendar) {
        (Format::Text, Some(_), Some(calendar)) => date(start, calendar),
        _ => time(start, calendar),
    };
    let rows: Vec<_> = series.periods.iter().map(|period| (label(period.start), period.count)).collect();
    let sum = series.sum();
    match (format, width) {
        (Format::Text, Some(width)) => chart(&rows, sum, width).iter().try_for_each(|line| writeln!(out, "{line}")),
        (Format::Text, None) => {
            rows.iter().try_for_each(|(start, count)| writeln!(out, "{start}\t{count}"))?;
            writeln!(out, "sum\t{sum}")
        }
        (Format::Csv, _) => rows.iter().try_for_each(|(start, count)| writeln!(out, "{start},{count}")),
        (Format::Json, _) => {
            let periods: Value = rows.iter().map(|(start, count)| json!({"start": start, "count": count})).collect();
            let mut object = json!({"periods": periods});
            add_bytes(&mut object, "key", key);
            // A `Value` has no integers above 64 bits.
            writeln!(out, "{},\"sum\":{sum}}}", object.to_string().strip_suffix('}').expect("an object"))
        }
    }
}

/// A line for each period, and one for the sum. Negative counts have shaded bars.
fn chart(rows: &[(String, i64)], sum: i128, width: usize) -> Vec<String> {
    let dates: Option<Vec<&str>> = rows.iter().map(|(start, _)| start.strip_suffix("T00:00:00Z")).collect();
    let labels = dates.unwrap_or_else(|| rows.iter().map(|(start, _)| start.as_str()).collect());
    let counts = || rows.iter().map(|(_, count)| i128::from(*count));
    let label_width = labels.iter().map(|label| label.len()).max().unwrap_or(0);
    let count_width = counts().chain([sum]).map(|count| count.to_string().len()).max().unwrap_or(0);
    let line = |label: &str, count: i128, bar: &str| format!("{label:label_width$}  {count:>count_width$}  {bar}");
    let bar_width = width.saturating_sub(line("", 0, "").len()).min(BAR_WIDTH_MAX);
    let largest = counts().map(i128::unsigned_abs).fold(1, u128::max);
    let bar = |count: i128| {
        let eighths = (count.unsigned_abs() * 8 * bar_width as u128).div_ceil(largest) as usize;
        if count < 0 { "░".repeat(eighths.div_ceil(8)) } else { "█".repeat(eighths / 8) + BAR_ENDS[eighths % 8] }
    };
    let lines = labels.iter().zip(counts()).map(|(label, count)| line(label, count, &bar(count)));
    lines.chain([line("sum", sum, "")]).map(|line| line.trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc::types::ids::UnixSeconds;

    fn drawn(seconds: u64, counts: &[i64], width: usize) -> Vec<String> {
        let rows: Vec<_> =
            (0..).zip(counts).map(|(number, count)| (time(UnixSeconds(number * seconds), None), *count)).collect();
        chart(&rows, counts.iter().copied().map(i128::from).sum(), width)
    }

    #[test]
    fn bars_fit_the_terminal_and_show_every_count_but_zero() {
        let days = [
            "1970-01-01  100  ████",
            "1970-01-02    1  ▏",
            "1970-01-03    0",
            "1970-01-04  -50  ░░",
            "sum          51",
        ];
        assert_eq!(drawn(86_400, &[100, 1, 0, -50], 21), days);
        assert_eq!(drawn(60, &[0, 0], 80)[1], "1970-01-01T00:01:00Z  0");
        assert_eq!(drawn(86_400, &[i64::MIN], 5)[0], format!("1970-01-01  {}", i64::MIN));
    }
}
