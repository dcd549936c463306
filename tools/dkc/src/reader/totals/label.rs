//! The words with which spreadsheets and other programs label a total.

/// How clearly a cell names a total.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::reader) enum Label {
    /// A word that is also a common key.
    Weak,
    /// Like `East Total`, or `Colgate Total`.
    End,
    /// Like `Total of all titles`. `TotalEnergies` and `total:7` are keys.
    Start,
    Exact,
    Subtotal,
    Grand,
}

/// The labels, with `|` between them.
const GRAND: &str = "grand total|gesamtergebnis|gesamtsumme|total général|total general|total geral|totale complessivo|\
                     totale generale|eindtotaal|totalsumma|hovedtotal|suma końcowa|celkový součet|genel toplam|\
                     Общий итог|総計|总计|總計|총합계";
const SUBTOTAL: &str = "subtotal|sub-total|sub total|zwischensumme|sous-total";
const EXACT: &str = "total|totals|totale|totaal|gesamt|insgesamt|summe|somme|suma";
const WEAK: &str = "sum|all";
/// The last word of the subtotals of pivot tables.
const END: &str = "total|totals|subtotal|ergebnis|summe|gesamt|totale|totaal|Итог|集計|汇总";

/// Nearly all cells are ruled out by two bytes and their length, or by their last two bytes.
static WHOLE_SIGNS: Signs = Signs::of(&[GRAND, SUBTOTAL, EXACT, WEAK], true);
static END_SIGNS: Signs = Signs::of(&[END], false);

impl Label {
    #[inline]
    pub(in crate::reader) fn of(cell: &[u8]) -> Option<Label> {
        let word = cell.strip_suffix(b":").unwrap_or(cell);
        let [first, .., before, last] = *word else { return None };
        let may_be_label = WHOLE_SIGNS.has(first, last, word.len())
            || (END_SIGNS.has(before, last, 0) && word.contains(&b' '))
            || begins_with(cell, "total");
        if may_be_label { Label::look_up(cell, word) } else { None }
    }

    fn look_up(cell: &[u8], word: &[u8]) -> Option<Label> {
        let is_in = |names: &str, word: &[u8]| names.split('|').any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        let whole = [(GRAND, Label::Grand), (SUBTOTAL, Label::Subtotal), (EXACT, Label::Exact), (WEAK, Label::Weak)];
        if let Some((_, label)) = whole.into_iter().find(|(names, _)| is_in(names, word)) {
            Some(label)
        } else if ["total ", "totals ", "total: "].into_iter().any(|start| begins_with(cell, start)) {
            Some(Label::Start)
        } else if cell.starts_with(b"\\") {
            // An export escapes the first byte of a key that is not a total.
            None
        } else {
            is_in(END, &word[memchr::memrchr(b' ', word)? + 1..]).then_some(Label::End)
        }
    }
}

#[inline]
fn begins_with(cell: &[u8], start: &str) -> bool {
    cell.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start.as_bytes()))
}

/// A Bloom filter of words, which ignores the case of ASCII letters.
struct Signs([bool; 4_096]);

impl Signs {
    /// With `is_whole`, a word is known by its first and last byte and its length; otherwise by its last two bytes.
    const fn of(lists: &[&str], is_whole: bool) -> Signs {
        let mut signs = [false; 4_096];
        let mut list = 0;
        while list < lists.len() {
            let bytes = lists[list].as_bytes();
            let (mut start, mut end) = (0, 0);
            while end <= bytes.len() {
                if end == bytes.len() || bytes[end] == b'|' {
                    let (other, length) = if is_whole { (bytes[start], end - start) } else { (bytes[end - 2], 0) };
                    signs[Signs::slot(other, bytes[end - 1], length)] = true;
                    start = end + 1;
                }
                end += 1;
            }
            list += 1;
        }
        Signs(signs)
    }

    const fn slot(other: u8, last: u8, length: usize) -> usize {
        ((other | 0x20) as usize * 67 + (last | 0x20) as usize + length * 1_021) % 4_096
    }

    #[inline]
    fn has(&self, other: u8, last: u8, length: usize) -> bool {
        self.0[Signs::slot(other, last, length)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_label_is_found_in_any_case() {
        let lists = [(GRAND, Label::Grand), (SUBTOTAL, Label::Subtotal), (EXACT, Label::Exact), (WEAK, Label::Weak)];
        let whole = lists.into_iter().flat_map(|(names, label)| names.split('|').map(move |it| (it.to_owned(), label)));
        for (name, label) in whole.chain(END.split('|').map(|name| (format!("East {name}"), Label::End))) {
            for cell in [name.to_ascii_uppercase(), format!("{name}:"), name] {
                assert!(Label::of(cell.as_bytes()) == Some(label), "{cell}");
            }
        }
        for key in ["", "a", "TotalEnergies", "total:7", "teetotal", "Easttotal", "real estate"] {
            assert!(Label::of(key.as_bytes()).is_none(), "{key}");
        }
    }
}
