//! The numbers of a row that a total would add up.

use crate::reader::cells::Row;
use std::array;

/// Columns that are added up, at most.
const COLUMNS_MAX: usize = 3;
/// Rows at the start of a table in which numbers are looked for.
const SEARCHED_ROWS: u32 = 16;
/// The amounts of a count are in millionths.
const DECIMAL_PLACES: u32 = 6;

/// One number per column. No input has enough rows to make a sum overflow.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::reader) struct Amounts([i128; COLUMNS_MAX]);

impl Amounts {
    #[inline]
    pub(in crate::reader) fn of_count(count: i64) -> Amounts {
        Amounts(array::from_fn(|index| if index == 0 { count.into() } else { 0 }))
    }

    #[inline]
    pub(super) fn add(&mut self, other: Amounts) {
        self.0 = array::from_fn(|index| self.0[index] + other.0[index]);
    }

    pub(super) fn minus(self, other: Amounts) -> Amounts {
        Amounts(array::from_fn(|index| self.0[index] - other.0[index]))
    }

    /// Whether some column has its sum. A sum of 0 proves nothing.
    pub(super) fn has_sum_of(self, sums: Amounts) -> bool {
        self.0.into_iter().zip(sums.0).any(|(amount, sum)| amount == sum && sum != 0)
    }

    /// Whether some column has more than its positive sum.
    pub(super) fn exceeds(self, sums: Amounts) -> bool {
        self.0.into_iter().zip(sums.0).any(|(amount, sum)| (1..amount).contains(&sum))
    }
}

/// For a count, which has no column of counts: the last columns with numbers in the first row that has any.
#[derive(Default)]
pub(in crate::reader) struct AmountColumns {
    indexes: Vec<usize>,
    searched_rows: u32,
}

impl AmountColumns {
    #[inline]
    pub(in crate::reader) fn read(&mut self, row: &Row<'_>) -> Amounts {
        if self.indexes.is_empty() && self.searched_rows < SEARCHED_ROWS {
            self.searched_rows += 1;
            self.indexes =
                (0..row.filled).rev().filter(|&at| parse(row.cell(at)).is_some()).take(COLUMNS_MAX).collect();
        }
        let mut amounts = Amounts::default();
        for (amount, &index) in amounts.0.iter_mut().zip(&self.indexes) {
            *amount = parse(row.cell(index)).unwrap_or(0).into();
        }
        amounts
    }
}

/// Reads a number as a report shows it, such as `1,200`, `-$3.50` or `12,5 %`. The result only has to add up in most
/// reports, so the last mark is taken as decimal unless three digits follow it.
#[inline(always)]
fn parse(cell: &[u8]) -> Option<i64> {
    // Most numbers in logs are short integers.
    let add_digit = |number, byte: &u8| byte.is_ascii_digit().then(|| number * 10 + i64::from(byte - b'0'));
    match (1..=12).contains(&cell.len()).then(|| cell.iter().try_fold(0, add_digit)).flatten() {
        Some(number) => Some(number * 10_i64.pow(DECIMAL_PLACES)),
        None => parse_formatted(cell),
    }
}

fn parse_formatted(cell: &[u8]) -> Option<i64> {
    let (mut number, mut digits, mut digits_before_mark, mut sign) = (0_i64, 0, None, 1);
    for &byte in cell {
        match byte {
            b'0'..=b'9' if digits < 18 => (number, digits) = (number * 10 + i64::from(byte - b'0'), digits + 1),
            b'.' | b',' => digits_before_mark = Some(digits),
            b'-' if digits == 0 => sign = -1,
            b' ' | b'\'' | b'$' | b'%' | 0x80.. => {}
            _ => return None,
        }
    }
    let scaled = match digits_before_mark.map(|before| digits - before) {
        _ if digits == 0 => return None,
        None | Some(3) => number.checked_mul(10_i64.pow(DECIMAL_PLACES))?,
        Some(places @ ..=DECIMAL_PLACES) => number.checked_mul(10_i64.pow(DECIMAL_PLACES - places))?,
        Some(places) => number / 10_i64.pow(places - DECIMAL_PLACES),
    };
    Some(sign * scaled)
}
