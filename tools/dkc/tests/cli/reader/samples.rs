//! Tests that `dkc count --field` chooses the separator, the quoting and the comments by more than one line.

use super::{assert_found, events};

#[test]
fn a_table_is_not_split_at_the_spaces_of_its_first_row() {
    for (file, separator) in [("-", ","), ("t.txt", ","), ("-", ";"), ("-", "|")] {
        let arguments = format!("--field 1 {file}");
        let found = |text: &str, expected| assert_found(&arguments, &text.replace(',', separator), expected);
        found("Old Town Books,5\nKiosk,2\n", &["Old Town Books", "Kiosk"]);
        for text in
            ["Old Town Books,5\nNew Kiosk,2\n", "Old Town Books, 5\nKiosk, 2\n", "2026-03-01 10:00:00 UTC,ann\n"]
        {
            found(text, &["<refused line 1: it can be read in several ways"]);
        }
    }
    assert_found("--field 1 -", "green tea\tx,14\nassam,6\n", &["<refused line 1: it can be read in several ways"]);
    assert_found("--field 1 -", "green,tea\t14\nassam,black\t6\n", &["green,tea", "assam,black"]);
    assert_found("--field 1 -", "Sales\ntea,5\nmate,2\n", &["<refused line 1 may be a title"]);
}

#[test]
fn logs_and_prose_are_split_as_in_awk() {
    for (text, expected) in [
        ("18:30:00,123 INFO x\n18:30:01,007 WARN y\n", ["INFO", "WARN"]),
        ("18:30:00,123 INFO\n18:30:01,007 WARN\n", ["INFO", "WARN"]),
        ("18:30:00 INFO tags=a,b\n18:30:01 WARN tags=c,d\n", ["INFO", "WARN"]),
        ("web INFO user ann, then bob\nweb WARN disk full, retrying\n", ["INFO", "WARN"]),
        ("web INFO got {\"a\":1,\"b\":2}\nweb WARN got {\"a\":3,\"b\":4}\n", ["INFO", "WARN"]),
        ("web INFO ids 1,2\nweb WARN no ids\n", ["INFO", "WARN"]),
        ("web-1 up | GET /a 200\nweb-2 down | GET /b 500\n", ["up", "down"]),
    ] {
        assert_found("--field 2 -", text, &expected);
    }
}

#[test]
fn a_quoted_cell_between_tabs_may_have_several_lines() {
    let text = "item\tnote\tn\ntea\t\"two\nlines\"\t5\n";
    assert_found("--field item -", text, &["tea"]);
    assert_found("--field note t.tsv", text, &["two\nlines"]);
    assert_found("--field 3 t.tsv", "tea\t\"two\nlines\"\t5\nmate\t\"a\tb\"\t6\n", &["5", "6"]);
    assert_found("--field item -", "item\tn\n\"Til dawn\t4\npipe 3\"\t9\n", &["\"Til dawn", "pipe 3\""]);

    // After the sample, such a cell needs an option.
    for row in ["tea\t\"two\nlines\"\t5", "tea\t5\t\"two\nlines\"", "tea\t\"a\tb\"\t5"] {
        let long = format!("item\tnote\tn\n{}{row}\n", "mate\tx\t1\n".repeat(3_000));
        let last = |options: &str| events(&format!("--field item {options}t.tsv"), &long, usize::MAX).pop();
        assert!(last("").is_some_and(|last| last.contains("use --format csv")), "{row}");
        assert_eq!(last("--format csv ").as_deref(), Some("tea"));
    }
}

#[test]
fn a_header_may_begin_like_a_comment() {
    let text = "# of seats,plan\n3,pro\n5,team\n";
    for arguments in ["--field 2 --header -", "--field plan -"] {
        assert_found(arguments, text, &["pro", "team"]);
        assert_found(arguments, &format!("# Plans\n{text}"), &["<note line 1", "pro", "team"]);
        assert_found(arguments, "# Export,plan\nseats,plan\n3,pro\n", &["<note line 1", "pro"]);
        assert_found(arguments, "# Plans, by name\nname,plan\nann,pro\n", &["<note line 1", "pro"]);
    }
    assert_found("--field 2 --header --skip-lines 2 -", text, &["team"]);

    for doubtful in ["# name,plan\nann,pro\nbob,team\n", "# seats plan\n3 pro\n5 team\n"] {
        assert_found("--field 2 --header -", doubtful, &["<refused line 1 may be a comment or the header"]);
        assert_found("--field 2 --header --skip-lines 1 -", doubtful, &["team"]);
        assert_found("--field 2 --no-header --skip-lines 1 -", doubtful, &["pro", "team"]);
    }
}

#[test]
fn a_key_may_begin_like_a_comment() {
    assert_found("--field 1 -", "##ing 5\n##ed 4\nthe 3\n", &["##ing", "##ed", "the"]);
    assert_found("--field 1 -", "# Words\n##ing\nthe\n", &["<note line 1", "##ing", "the"]);
    assert_found("--field 1 t.csv", "# a,7\nb,3\n", &["# a", "b"]);
    let many = "##ing,5\n".repeat(5_000) + "the,3\n";
    assert_eq!(events("--field 1 t.csv", &many, usize::MAX).len(), 5_001);

    for comments in ["# top 10", "##format=v4\n## made today", "# Teas, 2026", "#\n#-----"] {
        assert_found("--field 1 -", &format!("{comments}\ntea 5 1\n"), &["<note line 1", "tea"]);
        assert_found("--field 1 t.csv", &format!("{comments}\ntea,5\n"), &["<note line 1", "tea"]);
    }
}

#[test]
fn a_single_column_may_have_its_name_as_a_key() {
    assert_found("--field word -", "word\nthe\nword\n", &["the", "word"]);
}
