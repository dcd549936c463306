//! Prints the counts of `--watch`: as a table that is redrawn, or as lines with the time.

use crate::args::Format;
use crate::output::spreadsheet::csv_key_in_any_column;
use crate::output::terminal::{self, JsonEscaper};
use crate::output::{Row, json_of};
use dkc::types::escape::escape_for_display;
use dkc::types::units::show_micros;
use dkc::wire::client::TopKReply;
use indicatif::HumanCount;
use jiff::{Timestamp, ZonedDateTime};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

/// Moves the cursor to the top of a terminal, and clears it from there.
pub(crate) const CLEAR: &str = "\x1b[H\x1b[J";
/// Moves the cursor to the top, and stops the wrapping of lines that wide characters make too long.
const BEGIN_FRAME: &str = "\x1b[H\x1b[?7l";
const CLEAR_LINE: &str = "\x1b[K";
/// Clears the rest of the screen, and wraps lines again.
const END_FRAME: &str = "\x1b[J\x1b[?7h";
/// Width and height of a terminal that does not tell its size.
pub(crate) const SIZE_DEFAULT: (usize, usize) = (80, 24);
/// Lines that are not rows: the heading, the column titles, the note, and the line of the cursor.
const OTHER_LINES: usize = 4;

/// The result of one read.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// Each key with its count, or `None` if it does not exist.
    pub(crate) counts: Vec<(Vec<u8>, Option<i64>)>,
    /// Of trending keys: the maximum error of each increase.
    pub(crate) errors: Option<Vec<u64>>,
    /// Of trending keys: the largest possible increase of a key that is not listed.
    pub(crate) unlisted_max: Option<u64>,
    /// Of a local read: its maximum age, or `u64::MAX` if that is unknown.
    pub(crate) age_micros: Option<u64>,
    /// A line for people, below the table.
    pub(crate) note: String,
}

impl Reading {
    /// The highest or the trending keys.
    pub(crate) fn of_top(top: &TopKReply, is_local: bool, note: String) -> Reading {
        let counts = top.keys.iter().zip(&top.counts).map(|(key, count)| (key.to_vec(), Some(*count))).collect();
        Reading {
            counts,
            errors: top.window.as_ref().map(|window| window.errors.clone()),
            unlisted_max: top.window.as_ref().map(|window| window.unlisted_max),
            age_micros: is_local.then_some(top.age_micros),
            note,
        }
    }

    /// The keys with their counts.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.counts.iter().map(|(key, count)| Row { key, count: *count })
    }

    fn error(&self, position: usize) -> Option<u64> {
        self.errors.as_ref()?.get(position).copied()
    }

    /// Prints one line of JSON.
    pub(crate) fn write_json(&self, out: &mut impl Write, time: Timestamp) -> io::Result<()> {
        let object = |(position, row)| {
            let mut object = json_of(&row);
            if let Some(error) = self.error(position) {
                object["error"] = json!(error);
            }
            object
        };
        let mut line =
            json!({"time": format!("{time:.3}"), "counts": self.rows().enumerate().map(object).collect::<Value>()});
        if let Some(increase) = self.unlisted_max {
            line["unlisted_max"] = json!(increase);
        }
        if let Some(micros) = self.age_micros {
            line["age_micros"] = json!((micros < u64::MAX).then_some(micros));
        }
        writeln!(JsonEscaper::new(out, Format::Json), "{line}")
    }

    /// Prints one line of CSV for each key.
    pub(crate) fn write_csv(&self, out: &mut impl Write, time: Timestamp) -> io::Result<()> {
        self.rows().enumerate().try_for_each(|(position, Row { key, count })| {
            let error = self.error(position).map_or_else(String::new, |error| format!(",{error}"));
            writeln!(out, "{time:.3},{},{}{error}", csv_key_in_any_column(key), count.unwrap_or(0))
        })
    }

    /// The lines of a table with up to `rows_max` keys. `before` has the counts of some time ago, for the rates. Keys
    /// come last, because their width on a terminal is not known.
    fn table(&self, before: Option<(&Reading, Duration)>, rows_max: usize) -> Vec<String> {
        let earlier: HashMap<_, _> =
            before.iter().flat_map(|(before, _)| before.rows()).map(|row| (row.key, row.count)).collect();
        let rate = |row: &Row<'_>| {
            let change = i128::from(row.count.unwrap_or(0)) - i128::from(earlier.get(row.key)?.unwrap_or(0));
            Some(with_separators((change as f64 / before?.1.as_secs_f64()).round() as i64))
        };
        let cells = |(position, row): (usize, Row<'_>)| {
            let second = self.error(position).map(|error| HumanCount(error).to_string()).or_else(|| rate(&row));
            [
                with_separators(row.count.unwrap_or(0)),
                second.unwrap_or_else(|| "-".to_owned()),
                escape_for_display(row.key),
            ]
        };
        let titles =
            if self.errors.is_some() { ["increase", "max error", "key"] } else { ["count", "per second", "key"] };
        let rows = self.rows().enumerate().take(rows_max).map(cells);
        let rows: Vec<_> = std::iter::once(titles.map(str::to_owned)).chain(rows).collect();
        let [w0, w1] = [0, 1].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
        rows.iter().map(|[count, second, key]| format!("{count:>w0$}  {second:>w1$}  {key}")).collect()
    }
}

/// A line of up to `width` characters. A mark shows that it was cut, so that it is not mistaken for a shorter key.
fn cut(line: &str, width: usize) -> String {
    match line.chars().nth(width) {
        None => line.to_owned(),
        Some(_) => line.chars().take(width.saturating_sub(1)).chain(['…']).collect(),
    }
}

fn with_separators(number: i64) -> String {
    format!("{}{}", if number < 0 { "-" } else { "" }, HumanCount(number.unsigned_abs()))
}

/// Says how old the counts of a local read may be.
pub(crate) fn describe_age(micros: u64) -> String {
    match micros {
        u64::MAX => "of unknown age: a replica that replied has no contact with its leader".to_owned(),
        _ => format!("at most {:.3} s old", micros as f64 / 1e6),
    }
}

/// A table of counts that is redrawn on the terminal.
pub(crate) struct CountsScreen {
    interval: Duration,
    /// What it shows, and since when.
    shown: Option<(Reading, Instant)>,
}

impl CountsScreen {
    pub(crate) fn new(interval: Duration) -> CountsScreen {
        CountsScreen { interval, shown: None }
    }

    /// Replaces the table. It clears line by line, so the screen does not flicker.
    pub(crate) fn draw(&mut self, out: &mut impl Write, reading: Reading) -> io::Result<()> {
        let (width, height) = terminal::size().unwrap_or(SIZE_DEFAULT);
        let rows_max = height.saturating_sub(OTHER_LINES);

        let time = ZonedDateTime::now().strftime("%H:%M:%S");
        let interval = show_micros(self.interval.as_micros() as u64);
        let mut lines = vec![format!("{time}, every {interval}; Ctrl-C ends")];
        lines.extend(reading.table(self.shown.as_ref().map(|(before, at)| (before, at.elapsed())), rows_max));
        let hidden = reading.counts.len().saturating_sub(rows_max);
        let notes = [
            (hidden > 0).then(|| format!("{} more do not fit", HumanCount(hidden as u64))),
            Some(reading.note.clone()).filter(|note| !note.is_empty()),
            reading.age_micros.map(describe_age),
        ];
        lines.push(notes.into_iter().flatten().collect::<Vec<_>>().join("; "));

        let text: String = lines.iter().map(|line| [CLEAR_LINE, &cut(line, width), "\n"].concat()).collect();
        let clear = if self.shown.is_none() { CLEAR } else { "" };
        self.shown = Some((reading, Instant::now()));
        out.write_all(format!("{clear}{BEGIN_FRAME}{text}{END_FRAME}").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(counts: &[(&str, Option<i64>)]) -> Reading {
        Reading {
            counts: counts.iter().map(|(key, count)| (key.as_bytes().to_vec(), *count)).collect(),
            ..Reading::default()
        }
    }

    #[test]
    fn the_table_has_a_rate_for_each_key_that_was_read_before() {
        let before = reading(&[("a", Some(1_000_000)), ("b", None), ("c", Some(i64::MAX))]);
        let now = reading(&[("a", Some(1_005_000)), ("new\x1b[2J", Some(7)), ("b", Some(-4)), ("c", Some(i64::MIN))]);
        let expected = [
            "    count  per second  key",
            "1,005,000       2,500  a",
            r"        7           -  new\x1b[2J",
            "       -4          -2  b",
        ];
        assert_eq!(now.table(Some((&before, Duration::from_secs(2))), 3), expected);
        assert_eq!(now.table(Some((&before, Duration::ZERO)), 9).len(), 5, "nothing overflows");
    }

    #[test]
    fn the_table_shows_invisible_characters() {
        let lines = reading(&[("ad\u{200b}min ", Some(1))]).table(None, 3);
        assert!(lines[1].ends_with(r"ad\xe2\x80\x8bmin\x20"), "{lines:?}");
    }

    #[test]
    fn no_key_begins_a_formula() {
        let mut csv = Vec::new();
        reading(&[("x;=1+1;y", Some(8))]).write_csv(&mut csv, Timestamp::UNIX_EPOCH).expect("memory");
        assert_eq!(str::from_utf8(&csv), Ok("1970-01-01T00:00:00.000Z,x;\\x3d1+1;y,8\n"));
    }

    #[test]
    fn a_cut_line_is_marked() {
        assert_eq!([cut("äöü", 3), cut("äöüß", 3), cut("äö", 1)], ["äöü", "äö…", "…"]);
    }

    #[test]
    fn lines_for_programs_have_the_time_and_no_control_characters() {
        let reading = Reading { errors: Some(vec![3]), age_micros: Some(u64::MAX), ..reading(&[("=\u{9b}", Some(8))]) };
        let (mut json, mut csv) = (Vec::new(), Vec::new());
        reading.write_json(&mut json, Timestamp::UNIX_EPOCH).expect("memory");
        reading.write_csv(&mut csv, Timestamp::UNIX_EPOCH).expect("memory");
        let expected = r#"{"age_micros":null,"counts":[{"count":8,"error":3,"found":true,"key":"=\u009b"}],"time":"1970-01-01T00:00:00.000Z"}"#;
        assert_eq!(str::from_utf8(&json), Ok(&*format!("{expected}\n")));
        assert_eq!(str::from_utf8(&csv), Ok("1970-01-01T00:00:00.000Z,\\x3d\\xc2\\x9b,8,3\n"));
    }
}
