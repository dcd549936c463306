//! Parses a count: an integer. Otherwise the error explains what is wrong.

use super::columns::trim;
use crate::keys::excerpt;

/// Begins the message about anything else.
pub(super) const COUNT: &str = "a count is a signed 64-bit integer";

/// Parses a cell as a count. Thousands separators are refused, because in other countries they are decimal marks.
#[inline]
pub(super) fn parse(cell: &[u8]) -> Result<i64, String> {
    strict(cell).map_or_else(|| parse_unusual(cell), Ok)
}

fn parse_unusual(cell: &[u8]) -> Result<i64, String> {
    let cell = trim(cell);
    if let Some(count) = strict(cell).or_else(|| strict(without_zeros(cell)?)) {
        return Ok(count);
    }
    let digits = cell.strip_prefix(b"-").unwrap_or(cell);
    let why = match digits {
        [] if cell.is_empty() => "the field is empty".to_owned(),
        [] => format!("not {}", excerpt(cell)),
        _ if digits.iter().all(u8::is_ascii_digit) => format!("{} is too large", excerpt(cell)),
        _ if !digits[0].is_ascii_digit() => format!("not {}", excerpt(cell)),
        _ if digits.iter().all(|byte| byte.is_ascii_digit() || b"eE+-.,".contains(byte))
            && digits.iter().any(|byte| b"eE".contains(byte)) =>
        {
            format!("and {} may have been rounded: write all its digits", excerpt(cell))
        }
        _ if has_fraction(digits) => {
            format!("and {} has decimal places: count in a smaller unit, such as cents", excerpt(cell))
        }
        _ if String::from_utf8_lossy(digits).chars().all(|c| c.is_ascii_digit() || is_separator(c)) => {
            format!(
                "and in {} a separator of thousands cannot be told from a decimal mark: write digits only",
                excerpt(cell)
            )
        }
        _ => format!("not {}", excerpt(cell)),
    };
    Err(format!("{COUNT}; {why}"))
}

/// Whether a cell says that there is no count: it is empty, `-` as in logs, or null.
pub(super) fn is_missing(cell: &[u8]) -> bool {
    let cell = trim(cell);
    matches!(cell, b"" | b"-" | br"\N") || cell.eq_ignore_ascii_case(b"null")
}

/// The format that `dkc` writes.
#[inline]
pub(super) fn strict(cell: &[u8]) -> Option<i64> {
    str::from_utf8(cell).ok()?.parse().ok()
}

/// `12.0` and `12,0000` without the decimals. Exactly three zeros may mean thousands, so they are kept.
fn without_zeros(cell: &[u8]) -> Option<&[u8]> {
    let mark = cell.iter().position(|byte| b".,".contains(byte))?;
    let places = &cell[mark + 1..];
    (!matches!(places.len(), 0 | 3) && places.iter().all(|digit| *digit == b'0')).then_some(&cell[..mark])
}

/// Whether a number has a decimal mark that cannot be a separator of thousands.
fn has_fraction(digits: &[u8]) -> bool {
    let whole = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let [b'.' | b',', places @ ..] = &digits[whole..] else { return false };
    !matches!(places.len(), 0 | 3) && places.iter().all(u8::is_ascii_digit)
}

fn is_separator(character: char) -> bool {
    matches!(character, '.' | ',' | '\'' | '\u{2019}' | '_') || character.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_surely_a_number_is_read() {
        for (cell, count) in [
            ("5", 5),
            ("-9223372036854775808", i64::MIN),
            ("+7", 7),
            ("007", 7),
            (" 5\u{a0}", 5),
            ("\"5\"", 5),
            ("12.0", 12),
            ("-12,00", -12),
            ("5.0000", 5),
            ("5.00000000000000000000", 5),
        ] {
            assert_eq!(parse(cell.as_bytes()).ok(), Some(count), "{cell}");
        }
    }

    #[test]
    fn what_may_be_another_number_is_refused_with_the_reason() {
        for (cell, why) in [
            ("", "the field is empty"),
            ("-", "not \"-\""),
            ("1,200", "in \"1,200\" a separator of thousands"),
            ("1.200", "in \"1.200\" a separator"),
            ("1 200", "a separator"),
            ("1\u{202f}200", "a separator"),
            ("1'200", "a separator"),
            ("12.5", "has decimal places"),
            ("-0,0125", "has decimal places"),
            ("1,200,000", "a separator"),
            ("1.000", "a separator"),
            ("1,000,000", "a separator"),
            ("1,000.0000", "a separator"),
            ("5.0001", "has decimal places"),
            ("1.2E3", "\"1.2E3\" may have been rounded"),
            ("1.23457e+06", "may have been rounded"),
            ("9223372036854775808", "\"9223372036854775808\" is too large"),
            ("(35)", "not \"(35)\""),
            ("5-", "not \"5-\""),
            ("many", "not \"many\""),
            ("NaN", "not \"NaN\""),
            ("5 hits", "not \"5 hits\""),
            ("\u{ff15}", "not \"\u{ff15}\""),
        ] {
            let error = parse(cell.as_bytes()).expect_err(cell);
            assert!(error.contains(why), "{error}");
        }
    }
}
