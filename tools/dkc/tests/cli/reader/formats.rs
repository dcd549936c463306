//! Tests reading files as `dkc`, spreadsheets and other programs write them.

use super::{assert_read, import};
use dkc_cli::reader::ROW_BYTES_MAX;

/// Returns the error for a file that must be refused.
#[track_caller]
fn refusal(file: &str, text: &[u8]) -> String {
    import(file, text).map(|(found, _)| found).expect_err(&text.escape_ascii().to_string())
}

#[test]
fn csv_of_spreadsheets_is_read() {
    let fruit = [("apples", 5), ("pears", -7)];
    for text in [
        "apples,5\npears,-7\n",
        "apples,5\r\npears,-7",
        "apples,5\rpears,-7\r",
        "\u{feff}apples,5\npears,-7\n",
        "key,count\napples,5\npears,-7\n",
        "Key;Count\r\napples;5\r\npears;-7\r\n",
        "\"key\",\"count\"\n\"apples\",\"5\"\n\"pears\",\"-7\"\n",
        "key, count\napples, 5\npears, -7\n",
        "key, count\n\"apples\", \"5\"\n\"pears\", \"-7\"\n",
        "count, key\n5, apples\n-7, pears\n",
        "apples;5\npears;-7\n",
        "apples\t5\npears\t-7\n",
        "sep=;\napples;5\npears;-7\n",
        "sep=|\nkey|count\napples|5\npears|-7\n",
        "apples,5,\npears,-7,\n",
        "apples,5\n\n   \n,\npears,-7\n,,\n",
        "key,count,remarks\napples,5,checked\npears,-7,\n",
        "apples,5.0\npears,-7.00\n",
    ] {
        assert_read("t.csv", text, &fruit, &[]);
    }
    assert_read("t.csv", "url,requests\n/a,5\n", &[("/a", 5)], &["line 1 is the header"]);
    assert_read("t.csv", "key,count\n", &[], &["no key"]);
    assert_read("t.csv", "", &[], &["no key"]);
}

#[test]
fn lines_with_tabs_are_read() {
    let fruit = [("red apples", 5), ("pears", -7)];
    for text in [
        "red apples\t5\npears\t-7\n",
        "red apples\t5\r\npears\t-7\r\n",
        "red apples\t5\rpears\t-7",
        "red apples\t5\rpears\t-7\n",
        "\u{feff}red apples\t5\npears\t-7\n",
        "key\tcount\nred apples\t5\npears\t-7\n",
        "\"red apples\"\t\"5\"\n\"pears\"\t\"-7\"\n",
        "red apples\t5\t\npears\t-7\t\n",
        "count\tkey\n5\tred apples\n-7\tpears\n",
        "red apples\t5\n\t\n  \npears\t-7\n\t\t\n",
    ] {
        assert_read("t", text, &fruit, &[]);
    }
    assert!(refusal("t", b"c\t1\na\tb\t5\nd\t1\n").starts_with("line 2: a key and a count"));
    assert_read("t", "\"a\tb\"\t5\n", &[("a\tb", 5)], &[]);
}

#[test]
fn what_uniq_prints_is_read() {
    let text = "      2 GET /a\n      1   indented\\n\n     10 \n   1234 5\t6\n1234567 7\n";
    let expected = [("GET /a", 2), ("  indented\\n", 1), ("5\t6", 1234), ("7", 1_234_567)];
    assert_read("t", text, &expected, &[]);
    assert!(refusal("t", b"404 12\n").contains("either may be the count"));
}

#[test]
fn json_is_read_in_lines_and_in_arrays() {
    // What was never counted is not made by an import.
    let array = br#"[{"count":5,"found":true,"key":"a"},{"count":0,"found":false,"key":"missing"},
        {"count":9223372036854775807,"found":true,"key_base64":"/w=="}]"#
        .to_vec();
    let pretty =
        serde_json::to_vec_pretty(&serde_json::from_slice::<serde_json::Value>(&array).expect("JSON")).expect("JSON");
    let big = "{\"key\":\"a\",\"count\":\"5\"}\r\n\n{\"count\":\"9223372036854775807\",\"key_base64\":\"/w==\"}";
    for text in [array, pretty, big.as_bytes().to_vec(), [b"\xef\xbb\xbf", big.as_bytes()].concat()] {
        let (found, _) = import("t.json", &text).expect("JSON");
        assert_eq!(found, [(b"a".to_vec(), 5), (b"\xff".to_vec(), i64::MAX)]);
    }
    let many = format!("[{}]", vec!["{\"key\":\"a\",\"count\":1}"; 10_000].join(",\n"));
    assert_eq!(import("t.json", many.as_bytes()).expect("an array").0.len(), 10_000);
}

#[test]
fn literal_backslashes_are_distinguished_from_escapes() {
    let text = "C:\\temp,1\nC:\\x64,2\n\\q,3\n\\xc3\\xa9,4\n\\x2d5,5\n";
    assert_read("t.csv", text, &[("C:\\temp", 1), ("C:\\x64", 2), ("\\q", 3), ("\u{e9}", 4), ("-5", 5)], &[]);
    assert_read("t.csv", r"\\server\x00,1", &[("\\server\0", 1)], &[]);
    assert_read("--plain t.csv", "\\\\server,1\n", &[("\\\\server", 1)], &[]);
}

#[test]
fn what_is_no_key_and_count_is_refused_with_its_line() {
    for (format, text, expected) in [
        ("t.csv", "a,1\nb\n", "line 2: a key and a count with a comma between them are expected, not \"b\""),
        ("t.csv", "a,1\nb,x\n", "line 2: a count is a signed 64-bit integer; not \"x\""),
        ("t.csv", "a,1\n,1\n", "line 2: the key is empty"),
        ("t.csv", "a,1\nb,1,checked\n", "line 2: a key and a count"),
        ("t.csv", "a,\"1,200\"\n", "line 1: a count is a signed 64-bit integer; and in \"1,200\" a separator"),
        ("t.csv", "wort;anzahl\na;12,5\nb;1.200,0\n", "line 2: a count is"),
        ("t.csv", "a,many\n", "line 1: a count"),
        ("t.csv", "key;count\na;n/a\n", "line 2: a count is a signed 64-bit integer; not \"n/a\""),
        ("t.csv", "Müller,\n", "line 1: \"Müller,\" has no count"),
        ("t.csv", "key,count,remarks\na,1,\nb,,\n", "line 3: \"b,,\" has no count"),
        ("t.csv", "key;count\na;\n", "line 2: \"a;\" has no count"),
        ("t.csv", "count,key\n5,\n", "line 2: the key is empty"),
        ("t.csv", "count,key\n5\n", "line 2: a key and a count with a comma"),
        ("t", "a\t1\nb\t\n", "line 2: \"b\" has no count"),
        ("t", "a\t1\n\nb 1\n", "line 3: a key and a count with a tab between them are expected, not \"b 1\""),
        ("t", "a\t1\nb\tNaN\n", "line 2: a count"),
        ("t", "      2 a\nb\n", "line 2: a count and a line are expected, as uniq -c prints them, not \"b\""),
        ("t.json", "{\"key\":\"a\",\"count\":1}\n{\"count\":1}\n", "line 2: one of \"key\" and \"key_base64\""),
        ("t.json", "{\"key\":\"a\",\"count\":9223372036854775808}\n", "line 1: a count is"),
        ("t.json", "{\"key\":\"a\",\"count\":1.5}\n", "line 1: a count is"),
        ("t.json", "{\"key\":\"a\"}\n", "line 1: field \"count\" is missing"),
        ("t.json", "[{\"key\":\"a\",\"count\":1},{\"key\":\"a\",\"count\":\"x\"}]", "object 2: a count is"),
        ("t.json", "[{\"key\":\"a\",\"count\":1},]", "not JSON: "),
        ("t.json", "{\"key\":\"a\",\"count\":1}\nkey,count\n", "line 2: \"key,count\" is not JSON"),
    ] {
        let error = refusal(format, text.as_bytes());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn rows_have_the_line_that_an_editor_shows() {
    let many = format!("{}\"b\n\nc\",x\n", "\"a\n\",1\n".repeat(3_000));
    for (format, text, line) in [
        ("t.csv", "key,count\nM,12\nO,7\na,1\nb,\"1,200\"\n", 5),
        ("t.csv", "\n\na,1\n\n\nb,x", 6),
        ("t.csv", "a,1\n,\n\"b\n\nc\",2\nd,x\n", 6),
        ("t.csv", "a,1\n\"b\n\",\"\n2\"\n\n\"c\nd\",x\n\ne,1\n", 6),
        ("t.csv", "a,1\n\n\"b,1\n\nc,1\n", 3),
        ("t.csv", &many, 6_001),
        ("t", "a\t1\n\nb\t2\nc\tx\n", 4),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let error = refusal(format, text.replace('\n', end).as_bytes());
            assert!(error.starts_with(&format!("line {line}: ")), "{end:?}, line {line}: {error}");
        }
    }
}

#[test]
fn memory_is_bounded_by_a_row() {
    let endless = [b"a,1\n\"b,1\n".to_vec(), b"c,1\n".repeat(ROW_BYTES_MAX / 2)].concat();
    let error = refusal("t.csv", &endless);
    assert!(error.starts_with("line 2: ") && error.contains("a quote is not closed within"), "{error}");
    let many = b"a,1\n".repeat(100_000);
    assert_eq!(import("t.csv", &many).map(|(all, _)| all.len()).ok(), Some(100_000));
    let long = [b"a".repeat(2 * ROW_BYTES_MAX), b"\t1\n".to_vec()].concat();
    assert!(refusal("t", &long).contains("line 1: "));
    let long = [b"a,1\n".to_vec(), b"a".repeat(ROW_BYTES_MAX), b",1\n".to_vec()].concat();
    assert!(refusal("t.csv", &long).contains("line 2: it has over 1048576 bytes"));
    let long = format!("[{{\"key\":\"{}\",\"count\":1}}]", "a".repeat(ROW_BYTES_MAX));
    assert!(refusal("t.json", long.as_bytes()).contains("an object has over"));
}
