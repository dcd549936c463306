//! Prints trending keys.

use std::io::{self, Write};

use dkc::types::ids::UnixSeconds;
use dkc::wire::client::TopKReply;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::args::Format;
use crate::output::add_bytes;
use crate::output::keys::escape;
use crate::output::spreadsheet::csv_key;

/// Prints each key, by how much it rose at least, and by how much more that may have been.
pub(crate) fn write(out: &mut impl Write, format: Format, top: &TopKReply) -> io::Result<()> {
    let errors = top.window.iter().flat_map(|window| &window.errors);
    let mut rows = top.keys.iter().zip(&top.counts).zip(errors).map(|((key, rise), error)| (key, rise, error));
    match format {
        Format::Text => rows.try_for_each(|(key, rise, error)| writeln!(out, "{}\t{rise}\t{error}", escape(key))),
        Format::Csv => rows.try_for_each(|(key, rise, error)| writeln!(out, "{},{rise},{error}", csv_key(key))),
        Format::Json => {
            let row = |(key, rise, error): (&[u8], &i64, &u64)| {
                let mut object = json!({"count": rise, "error": error});
                add_bytes(&mut object, "key", key);
                object
            };
            writeln!(out, "{}", rows.map(row).collect::<Value>())
        }
    }
}

/// Says what the numbers mean, for a request of `k` keys.
pub(crate) fn explanation(top: &TopKReply, k: u32) -> String {
    let window = top.window.clone().unwrap_or_default();
    let others = match window.unlisted_max {
        0 => "no other key increased".to_owned(),
        rise if top.counts.is_empty() => format!("no key stands out, but each may have increased by up to {rise}"),
        rise if top.counts.len() < k as usize => {
            format!("no other key increased by more than {rise}, and their order is not known")
        }
        rise => format!("no other key increased by more than {rise}"),
    };
    format!("since {}: {others}; total increase {}", utc(window.since), top.totals.sum)
}

/// A time as date and time of day, in UTC.
pub(crate) fn utc(UnixSeconds(second): UnixSeconds) -> String {
    let time = i64::try_from(second).ok().and_then(|second| Timestamp::from_second(second).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

#[cfg(test)]
mod tests {
    use dkc::types::keys::PackedKeys;
    use dkc::types::totals::{TopWindow, Totals};

    use super::*;

    #[test]
    fn times_are_dates_in_utc() {
        for (second, shown) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_709_251_199, "2024-02-29 23:59:59 UTC"),
            (1_735_689_600, "2025-01-01 00:00:00 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(utc(UnixSeconds(second)), shown);
        }
    }

    #[test]
    fn rises_are_printed_with_their_errors() {
        let mut keys = PackedKeys::default();
        keys.push(b"a,b");
        keys.push(b"c");
        let window = TopWindow { since: UnixSeconds(60), errors: vec![0, 3], unlisted_max: 2 };
        let totals = Totals { keys: 9, sum: 17 };
        let top = TopKReply { keys, counts: vec![8, 5], totals, window: Some(window), ..TopKReply::default() };
        let printed = |format| {
            let mut out = Vec::new();
            write(&mut out, format, &top).expect("memory");
            String::from_utf8(out).expect("text")
        };
        assert_eq!(printed(Format::Text), "a,b\t8\t0\nc\t5\t3\n");
        assert_eq!(printed(Format::Csv), "\"a,b\",8,0\nc,5,3\n");
        assert_eq!(
            printed(Format::Json),
            "[{\"count\":8,\"error\":0,\"key\":\"a,b\"},{\"count\":5,\"error\":3,\"key\":\"c\"}]\n"
        );
        let said = "since 1970-01-01 00:01:00 UTC: no other key increased by more than 2";
        assert_eq!(explanation(&top, 2), format!("{said}; total increase 17"));
        let unranked = ", and their order is not known";
        assert_eq!(explanation(&top, 3), format!("{said}{unranked}; total increase 17"));
    }
}
