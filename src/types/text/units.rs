//! Times and sizes as people write them in flags and settings. All binaries parse them here, and check their own
//! ranges.

/// Units of time in microseconds, the longest first.
const TIME_UNITS: [(&str, u64); 6] = [
    ("w", 604_800_000_000),
    ("d", 86_400_000_000),
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
];

/// Splits `30m` into `30` and `m`.
fn split_unit(text: &str) -> (&str, &str) {
    text.split_at(text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic()).len())
}

fn unit_micros(unit: &str) -> Option<u64> {
    TIME_UNITS.iter().find(|(name, _)| *name == unit).map(|(_, micros)| *micros)
}

/// Parses an integer with one of the units `ms`, `s`, `m`, `h`, `d` and `w`, such as `30m`. Returns microseconds.
#[must_use]
pub fn parse_micros(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    number.parse::<u64>().ok()?.checked_mul(unit_micros(unit)?)
}

/// Like [`parse_micros`], but the number may have a fraction, and without a unit it means seconds: `0.5` is `500ms`.
#[must_use]
pub fn parse_seconds(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let micros = unit_micros(if unit.is_empty() { "s" } else { unit })?;
    let micros = number.parse::<f64>().ok()? * micros as f64;
    (0.0..u64::MAX as f64).contains(&micros).then(|| micros.round() as u64)
}

/// A time in the largest unit up to days that gives an integer.
#[must_use]
pub fn show_micros(micros: u64) -> String {
    let (name, unit) = TIME_UNITS[1..].iter().find(|(_, unit)| micros.is_multiple_of(*unit)).unwrap_or(&("µs", 1));
    format!("{}{name}", micros / unit)
}

/// Parses a size above 0, such as `512MiB`. All units are powers of 1,024, however they are written, as in systemd and
/// Docker.
#[must_use]
pub fn parse_bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return None,
    };
    number.trim_end().parse::<u64>().ok()?.checked_mul(1 << shift).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use crate::units::*;

    #[test]
    fn only_seconds_have_fractions_and_need_no_unit() {
        for (text, millis) in [("5ms", 5), ("90s", 90_000), ("2w", 14 * 86_400_000)] {
            assert_eq!(parse_micros(text), Some(millis * 1_000));
            assert_eq!(parse_seconds(text), Some(millis * 1_000));
        }
        for (text, millis) in [("0", 0), ("0.001", 1), ("1e3", 1_000_000), ("1.5m", 90_000)] {
            assert_eq!((parse_micros(text), parse_seconds(text)), (None, Some(millis * 1_000)));
        }
        for text in ["", "s", "-1s", "NaN", "inf", "5x", "5é", "1 s", "1e99d", "99999999999999999999d"] {
            assert_eq!((parse_micros(text), parse_seconds(text)), (None, None), "{text}");
        }
    }
}
