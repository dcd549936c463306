//! Tests that `import` and `count` find the same totals, in every kind of table.

use super::doubts::assert_doubted;
use super::{assert_exact, assert_found, assert_refused, events};

/// Checks that both commands refuse a table, and find these rows with `--totals skip`.
#[track_caller]
fn assert_has_totals(rows: &str, expected: &[(&str, i64)]) {
    let text = format!("key,count\n{rows}");
    assert_doubted("t.csv", &text, &[("--totals skip", expected)]);
    let refused = events("--field key t.csv", &text, usize::MAX);
    assert!(refused.last().is_some_and(|last| last.contains("use --totals skip")), "{refused:?}");
    let mut found = events("--field key --totals skip t.csv", &text, usize::MAX);
    found.retain(|event| !event.starts_with("<note"));
    assert!(found.iter().eq(expected.iter().map(|(key, _)| key)), "{found:?}");
}

#[test]
fn a_grand_total_in_the_last_row_needs_no_sum() {
    for label in ["Grand Total", "Gesamtergebnis", "Total général", "総計"] {
        assert_has_totals(&format!("/a,5\n/b,4\n{label},7\n"), &[("/a", 5), ("/b", 4)]);
    }
    assert_exact("t.csv", "a,5\nGrand Total,7\nb,4\n", &[("a", 5), ("Grand Total", 7), ("b", 4)]);
    let visitors = "key,count\na,5\nb,4\nEast Total,7\nc,2\nGrand Total,8\n";
    assert_refused("--totals skip t.csv", visitors, &["line 6", "earlier rows with a label"]);
}

#[test]
fn subtotals_are_found_by_their_sums() {
    let rows = [("a", 1), ("b", 2), ("c", 4), ("d", 8)];
    assert_has_totals("a,1\nb,2\nEast Total,3\nc,4\nd,8\nWest Total,12\nGrand Total,15\n", &rows);
    assert_has_totals("a,1\nOst Ergebnis,1\nb,2\nc,4\nd,8\nWest Ergebnis,14\n", &rows);
    assert_has_totals("a,1\nb,2\nA Total,3\nEU Total,3\nc,4\nC Total,4\nd,8\nD Total,8\nUS Total,12\n", &rows);
}

#[test]
fn a_label_without_its_sum_is_a_key() {
    for rows in [
        &[("Crest", 3), ("Aim", 4), ("Colgate Total", 9)][..],
        &[("Crest", 1), ("Colgate Total", 1), ("Aim", 1)],
        &[("Crest", 0), ("Aim", 0), ("Colgate Total", 0)],
        &[("Total", 40), ("Shell", 50), ("BP", 10)],
        &[("Shell", 50), ("BP", 10), ("Total", 40)],
    ] {
        let text: String = rows.iter().map(|(key, count)| format!("{key},{count}\n")).collect();
        assert_exact("t.csv", &text, rows);
        assert_found("--field 1 t.csv", &text, &rows.iter().map(|(key, _)| *key).collect::<Vec<_>>());
    }
    assert_found("--field brand t.csv", "brand\nShell\nTotal\n", &["Shell", "Total"]);
    assert_found("-", "a 1\nb 2\nGrand Total\n", &["a 1", "b 2", "Grand Total"]);
}

#[test]
fn a_table_without_a_header_may_begin_with_its_total() {
    let text = "Total,60\nShell,50\nBP,10\n";
    assert_doubted("t.csv", text, &[("--totals skip", &[("Shell", 50), ("BP", 10)])]);
    assert!(events("--field 1 t.csv", text, usize::MAX)[3].contains("use --skip-lines 1"));
    assert_found("--field 1 --skip-lines 1 t.csv", text, &["Shell", "BP"]);
}

#[test]
fn the_output_of_wc_ends_with_a_total() {
    let text = "   120 a.log\n    30 b.log\n   150 total\n";
    assert_doubted("t", text, &[("--totals skip", &[("a.log", 120), ("b.log", 30)])]);
    assert_found("--field 2 -", text, &["a.log", "b.log", "<refused line 3: the row with"]);
    assert_exact("t", "      1 sub\n      1 total\n", &[("sub", 1), ("total", 1)]);
    assert_exact("t", "      1 a\n      1 b\n      9 total\n", &[("a", 1), ("b", 1), ("total", 9)]);
}

#[test]
fn a_count_adds_up_numbers_as_a_report_shows_them() {
    for (a, b, total) in [("1.5", "2.25", "3.75"), ("\"$1,200\"", "-$300", "$900"), ("\"0,5 €\"", "1 €", "\"1,50 €\"")]
    {
        let text = format!("tea,day,price\na,Mon,{a}\nb,Tue,{b}\nEast Total,,{total}\nc,Wed,1\n");
        assert_found("--field tea -", &text, &["a", "b", "<refused line 4: the row with"]);
    }
}

#[test]
fn a_count_that_continues_within_a_group_skips_its_total() {
    let text = "tea,cups\na,1\nb,2\nEast Total,3\nc,4\nWest Total,4\n";
    assert_found("--field tea --totals skip --skip-lines 2 -", text, &["b", "<note line 4", "c", "<note line 6"]);
    assert_found("--field tea --totals skip --skip-lines 3 -", text, &["<note line 4", "c", "<note line 6"]);
}
