//! Tests input with two readings: it is read correctly, or refused with an option for each reading.

use super::{assert_exact, assert_found, assert_read, assert_refused, count_from, counts, events, import};

/// Checks that a file is refused, and that each option which the refusal names gives its rows.
#[track_caller]
pub(super) fn assert_doubted(arguments: &str, text: &str, readings: &[(&str, &[(&str, i64)])]) {
    for (option, rows) in readings {
        assert_refused(arguments, text, &[&format!("use {option}")]);
        let found = import(&format!("{option} {arguments}"), text).map(|(found, _)| found);
        assert_eq!(found, Ok(counts(rows)), "{option} {arguments}: {text:?}");
    }
}

#[test]
fn backslashes_of_databases_need_an_option() {
    for (file, text, decoded, plain) in [
        ("t.tsv", "a\\tb\t1\n", "a\tb", r"a\tb"),
        ("t.tsv", "a\\0b\t1\n", "a\0b", r"a\0b"),
        ("t.tsv", "C:\\\\new\\tb\t1\n", "C:\\new\tb", r"C:\\new\tb"),
        ("t.tsv", "item\tn\nSALES\\\\kim\t1\n", r"SALES\kim", r"SALES\\kim"),
        ("t.csv", "\"a\\0b\",1\n", "a\0b", r"a\0b"),
        ("t.csv", "item,n\nlib\\x09,1\n", "lib\t", r"lib\x09"),
        // Python's `escapechar`.
        ("t.csv", "a\\\\b,1\n", r"a\b", r"a\\b"),
        ("t.csv", "5\\\" nail,1\n", "5\" nail", r#"5\" nail"#),
        ("--separator space t.csv", "\"5\\\" nail\" 1\n", "5\" nail", r#"5\" nail"#),
    ] {
        let file = format!("--no-trim {file}");
        assert_doubted(&file, text, &[("--unescape", &[(decoded, 1)]), ("--plain", &[(plain, 1)])]);
    }
    assert_refused("t.csv", "a,1\nb\\,c,2\nd,3\n", &["line 2", "use --unescape"]);
    assert_refused("t.csv", "\"SALES\\kim\",4\n\\N,9\n", &["line 2", "use --unescape"]);
    assert_refused("t.tsv", "\\\\nas\t4\nSALES\\kim\t9\n", &["line 1", "use --plain"]);
    assert_exact("t.tsv", "SALES\\\\kim\t4\n", &[(r"SALES\kim", 4)]);
}

#[test]
fn stray_quotes_need_an_option() {
    assert_doubted("t.csv", "\"Best\" of,3\n", &[("--no-quotes", &[("\"Best\" of", 3)])]);
    for (file, text) in [("t.csv", "\"Til dawn,4\npipe 3\",9\n"), ("t", "\"Til dawn|4\npipe 3\"|9\n")] {
        let joined = &text[1..text.len() - 4];
        let readings: [(_, &[_]); 2] =
            [("--no-quotes", &[("\"Til dawn", 4), ("pipe 3\"", 9)]), ("--format csv", &[(joined, 9)])];
        assert_doubted(file, text, &readings);
    }
    assert_doubted("t.tsv", "\"a\"\t5\n", &[("--no-quotes", &[("\"a\"", 5)]), ("--format csv", &[("a", 5)])]);
    assert_exact("t.tsv", "a\t1\n\"b\"\t5\n", &[("a", 1), ("\"b\"", 5)]);
}

#[test]
fn cells_that_are_quoted_as_a_whole_are_unquoted() {
    assert_read("t.txt", "\"tea\" 3\n", &[("tea", 3)], &[]);
    assert_read("t.txt", "\"tea\" 3\n\"green tea\" 4\n", &[("tea", 3), ("green tea", 4)], &[]);
    assert_read("t.tsv", "key\tcount\n\"5\"\" nail\"\t3\n", &[("5\" nail", 3)], &[]);
    assert_read("--count-column 1 t.csv", "3, \"tea\"\n", &[("tea", 3)], &[]);
    assert_found("--field 1 -", "\"tea\" 3\nmate 4\n", &["tea", "mate"]);
    assert_found("--field 2 t.tsv", "1\t\"tea\"\n", &["tea"]);
    assert_found("--field 1 --no-quotes -", "\"tea\" 3\n", &["\"tea\""]);
    assert_found("--field 1 -", "\"tea\" 3\n\"green tea\" 4\n", &["tea", "<refused line 2"]);
    assert_found("--field 1 --format csv --separator space -", "\"green tea\" 4\n", &["green tea"]);
}

#[test]
fn a_comma_that_may_be_part_of_a_number_needs_the_separator() {
    assert_refused("t.csv", "acme;1,200\n", &["several ways", "--separator"]);
    assert_exact("--separator comma t.csv", "acme;1,200\n", &[("acme;1", 200)]);
    assert_refused("--separator semicolon t.csv", "acme;1,200\n", &["a separator of thousands"]);
    assert_exact("t.csv", "acme;eu,200\n", &[("acme;eu", 200)]);
}

#[test]
fn a_total_needs_an_option() {
    let rows = [("a", 1), ("b", 2), ("Total", 3)];
    assert_doubted("t.csv", "a,1\nb,2\nTotal,3\n", &[("--totals skip", &rows[..2]), ("--totals keep", &rows)]);
    let options = "--key-column shop --count-column cups t.csv";
    for label in ["Total of all teas", "TOTAL", "Totals:", "Gesamt"] {
        for rows in [format!("{label},N,25\nassam,N,20\n"), format!("assam,N,20\n{label},N,25\n,,\n")] {
            assert_doubted(options, &format!("tea,shop,cups\n{rows}"), &[("--totals skip", &[("N", 20)])]);
        }
    }
    let subtotals = "key,count\na,1\nTotal east,1\nb,2\nc,3\nTotal west,5\nTotal,6\nGrand total,6\n";
    assert_doubted("t.csv", subtotals, &[("--totals skip", &[("a", 1), ("b", 2), ("c", 3)])]);
    for label in ["Subtotal", "Sub-total:", "Zwischensumme"] {
        let report = format!("tea,cups\na,1\nb,2\n{label},3\nc,4\n{label},4\nTotal,7\n");
        assert_doubted("t.csv", &report, &[("--totals skip", &[("a", 1), ("b", 2), ("c", 4)])]);
    }
    let joined = "key,count\na,1\nTotal,1\nkey,count\na,2\nTotal,2\n";
    assert_doubted("t.csv", joined, &[("--totals skip", &[("a", 1), ("a", 2)])]);

    // These are not totals, whatever the option says.
    for label in ["TotalEnergies", "total:7", "total_cups", "all"] {
        assert_exact(options, &format!("tea,shop,cups\n{label},N,25\nassam,N,20\n"), &[("N", 25), ("N", 20)]);
    }
    for option in ["", "--totals skip "] {
        let file = format!("{option}t.csv");
        assert_exact(&file, "Total,9\n", &[("Total", 9)]);
        assert_exact(&file, "a,1\nTotal,9\nb,2\n", &[("a", 1), ("Total", 9), ("b", 2)]);
        assert_exact(&file, "a,1\nsubtotal,5\nb,2\n", &[("a", 1), ("subtotal", 5), ("b", 2)]);
        assert_exact(&file, "key,count\na,5\ntotal,2\n", &[("a", 5), ("total", 2)]);
        let (mut found, _) = import(&file, "key,count\nTotal Recall,2\na,5\n").expect("a table");
        found.sort();
        assert_eq!(found, counts(&[("Total Recall", 2), ("a", 5)]));
    }
    assert_exact("t.json", r#"[{"key":"a","count":1},{"key":"Total","count":1}]"#, &[("a", 1), ("Total", 1)]);

    assert_read(options, "tea,shop,cups\nassam,N,20\nTotal,,20\n", &[("N", 20)], &["1 row has no key"]);

    let report = "tea,cups\nmate,2\nTotal,2\n";
    assert_found("--field tea -", report, &["mate", "<refused line 3: the row with"]);
    assert_found("--field tea --totals skip -", report, &["mate", "<note line 3 is skipped as a total"]);
    assert_found("--field tea --totals keep -", report, &["mate", "Total"]);
    assert_found("--field tea -", "tea,cups\nTotal,5\nmate,2\nTotal,1\n", &["Total", "mate", "Total"]);
    for totals in ["Total,2\nGrand total,2", "Subtotal,2\nTotal,2"] {
        let report = format!("tea,cups\nmate,2\n{totals}\n");
        assert_found("--field tea -", &report, &["mate", "<refused line 3: the row with"]);
        assert_found("--field tea --totals skip -", &report, &["mate", "<note line 3", "<note line 4"]);
    }
    assert_found("--field tea -", "tea,cups\na,2\nSubtotal,2\nb,1\n", &["a", "<refused line 3: the row with"]);
    let groups = "tea,cups\na,1\nTotal,1\nb,2\nTotal,2\nGrand total,3\n";
    assert_found("--field tea --totals skip -", groups, &["a", "<note line 3", "b", "<note line 5", "<note line 6"]);
    assert_found("--field 1 -", "a\nsubtotal\nb\n", &["a", "subtotal", "b"]);
    assert_eq!(count_from("--field tea -", report.as_bytes()).1.lines, 2);
}

#[test]
fn padding_needs_an_option() {
    assert_doubted("t.csv", "tea   ,  3\n", &[("--trim", &[("tea", 3)]), ("--no-trim", &[("tea   ", 3)])]);
    assert_doubted("t.tsv", "key\tcount\ntea \t3\n", &[("--trim", &[("tea", 3)])]);
    assert_exact("t.csv", "\"tea \",3\n", &[("tea ", 3)]);
    assert_exact("t.tsv", " tea\t3\n", &[(" tea", 3)]);
    assert_exact("t.json", r#"{"key":" a ","count":5}"#, &[(" a ", 5)]);
    assert_found("--field b -", "a,b\n1,x  \n2,y  \n", &["<refused line 2: the key \"x  \" has spaces"]);
    assert_found("--field b --trim -", "a,b\n2,y \n", &["y"]);
    assert_found("--field 2 t.csv", "39, State, 7\n50, Private, 8\n", &["State", "Private"]);
}

#[test]
fn a_few_keys_may_end_with_a_space() {
    let title = |row: usize| format!("title {row}{}", if row % 263 == 7 { " " } else { "" });
    let table = format!("title,n\n{}", (0..10_000).map(|row| title(row) + ",1\n").collect::<String>());
    let expected: Vec<Vec<u8>> = (0..10_000).map(|row| title(row).into()).collect();
    let (rows, findings) = import("--header t.csv", &table).expect("38 keys are not padding");
    assert!(rows.iter().map(|(key, _)| key).eq(&expected));
    assert!(findings.notes[0].contains("kept in 38 rows, starting with line 9"), "{findings:?}");
    for file in ["t.csv", "-"] {
        assert!(count_from(&format!("--field title {file}"), table.as_bytes()).0[..10_000] == expected);
    }

    // Keys that differ only by their spaces, in both orders.
    for last in ["title 7", "title 8 ", " title 7"] {
        assert_refused("t.csv", &format!("{table}{last},1\n"), &["line 10002", "use --trim", "use --no-trim"]);
    }
    assert_refused("t.csv", "a  ,1\nbb ,2\nccc,3\n", &["line 1: the key \"a  \" has spaces"]);
}

#[test]
fn escapes_are_decoded_only_in_the_layouts_of_an_export() {
    for (arguments, text) in [
        ("t", "bin\\x86|7\n"),
        ("t.csv", "bin\\x86;7\n"),
        ("t", "bin\\x86 7\n"),
        ("--count-column 1 t.csv", "7,bin\\x86\n"),
        ("--key-column 1 --count-column 2 t.csv", "bin\\x86,7,1\n"),
        ("--key-column 1 --count-column 2 t.tsv", "bin\\x86\t7\t1\n"),
    ] {
        assert_doubted(arguments, text, &[("--plain", &[(r"bin\x86", 7)])]);
    }
    assert_exact("t.log", "#Fields: path n\nbin\\x86 7\n", &[(r"bin\x86", 7)]);
    assert_exact("t.log", "#fields\tpath\tn\na\\x09b\t7\n", &[("a\tb", 7)]);
}

#[test]
fn a_replacement_character_is_text_and_an_encoding_needs_no_mark() {
    let text = "caf\u{fffd},1\n";
    let utf16 = |text: &str, bytes_of: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes_of).collect::<Vec<_>>();
    for (option, file) in [
        ("", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)),
        ("--encoding utf-8 ", text.into()),
        ("--encoding utf-16le ", utf16(text, u16::to_le_bytes)),
        ("--encoding utf-16be ", utf16(text, u16::to_be_bytes)),
        ("--encoding windows-1252 ", format!("\u{feff}{text}").into()),
    ] {
        assert_eq!(import(&format!("{option}t.csv"), &file).expect(option).0, counts(&[("caf\u{fffd}", 1)]));
        assert_eq!(events(&format!("{option}--field 1 t.csv"), &file, 1), ["caf\u{fffd}"]);
    }
    assert!(import("t.csv", &utf16("tea,1\n", u16::to_le_bytes)).expect_err("a doubt").contains("--encoding utf-16le"));
    let damaged = events("--encoding utf-8 --field 1 -", b"a,1\nb,2\nc\xe9,3\n", usize::MAX);
    assert!(damaged[..2] == ["a", "b"] && damaged[2].contains("not valid in its encoding"), "{damaged:?}");
}

#[test]
fn a_header_of_years_needs_an_option() {
    let rows = [("country", 2026), ("Peru", 14)];
    let options = "--key-column 1 --count-column 3 t.csv";
    assert_doubted(options, "country,2025,2026\nPeru,9,14\n", &[("--header", &rows[1..]), ("--no-header", &rows)]);
    assert_exact(options, "Chile,7,2026\nPeru,9,14\n", &[("Chile", 2026), rows[1]]);
    assert_exact("t.csv", "country,2026\nPeru,14\n", &rows);
}

#[test]
fn a_first_row_whose_count_has_a_word_before_it_needs_an_option() {
    for count in ["about 14", "ca. 14", "USD 14", "approx 1200"] {
        let text = format!("tea,{count}\nmate,3\n");
        assert_refused("t.csv", &text, &["line 1 may be a header", "use --header"]);
        assert_exact("--header t.csv", &text, &[("mate", 3)]);
    }
    for name in ["Week 14", "Sales 2026", "USD", "USD 2026", "Over 65", "p95"] {
        assert_read("t.csv", &format!("tea,{name}\nmate,3\n"), &[("mate", 3)], &["line 1 is the header"]);
    }
}

#[test]
fn joined_files_are_read_like_their_parts() {
    for part in ["a,6\n", "\"a\",6\n", "key,count\na,6\n", "\"Key\";\"Count\"\n\"a\";6\n"] {
        assert_read("t.csv", &format!("\u{feff}{part}").repeat(2), &[("a", 6); 2], &[]);
    }
    assert_read("t", &"\u{feff}{\"key\":\"a\",\"count\":6}\n".repeat(2), &[("a", 6); 2], &[]);
    assert_read("t.json", &"\u{feff}[{\"key\":\"a\",\"count\":6}]\n".repeat(2), &[("a", 6); 2], &[]);
    assert_read("t", "      1 a\n      1 \u{feff}a\n", &[("a", 1); 2], &[]);
    assert_found("--field plan t.csv", &"\u{feff}\"plan\",n\npro,1\n".repeat(2), &["pro", "pro"]);
    assert_exact("t.csv", "a,5\n\\xef\\xbb\\xbfa,7\n", &[("a", 5), ("\u{feff}a", 7)]);
}

#[test]
fn text_that_is_not_utf8_needs_its_encoding() {
    let text = b"caf\xe9,1\n";
    assert!(import("t.csv", text).expect_err("a doubt").contains("--encoding windows-1252"));
    assert_eq!(import("--encoding windows-1252 t.csv", text).expect("a table").0, counts(&[("café", 1)]));
    assert_eq!(import("--encoding bytes t.csv", text).expect("a table").0, [(b"caf\xe9".to_vec(), 1)]);
}
