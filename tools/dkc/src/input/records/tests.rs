//! Tests reading files as `dkc`, spreadsheets and other programs write them.

use super::*;
use crate::args::Format;
use crate::output::{Row, write_line, write_many};
use proptest::prelude::*;

const FORMATS: [(FileFormat, Format); 3] =
    [(FileFormat::Csv, Format::Csv), (FileFormat::Json, Format::Json), (FileFormat::Text, Format::Text)];

pub(super) type Counts = Vec<(Vec<u8>, i64)>;

#[derive(Default)]
struct Kept(Counts);

impl Sink for Kept {
    fn add(&mut self, key: &[u8], delta: i64) -> Result<(), Stopped> {
        self.0.push((key.to_vec(), delta));
        Ok(())
    }
}

/// Returns the error for a file that must be refused.
#[track_caller]
fn refusal(format: FileFormat, text: &[u8]) -> String {
    match read_as(ReadOptions::new(format), text) {
        Ok((found, _)) => panic!("{} was read: {found:?}", text.escape_ascii()),
        Err(error) => error,
    }
}

pub(super) fn read_as(reading: ReadOptions<'_>, text: &[u8]) -> Result<(Counts, Findings), String> {
    let mut kept = Kept::default();
    match read(text, reading, &mut kept) {
        Ok(findings) => Ok((kept.0, findings)),
        Err(ReadError::Input(error)) => Err(format!("{error:#}")),
        Err(ReadError::Stopped) => unreachable!("it takes everything"),
    }
}

pub(super) fn counts(counts: &[(&str, i64)]) -> Counts {
    counts.iter().map(|(key, count)| (key.as_bytes().to_vec(), *count)).collect()
}

/// Checks the rows that are read, and the notes, which must contain the given words.
#[track_caller]
fn assert_read(format: FileFormat, text: impl AsRef<[u8]>, expected: &[(&str, i64)], notes: &[&str]) {
    let text = text.as_ref();
    let (found, findings) =
        read_as(ReadOptions::new(format), text).unwrap_or_else(|error| panic!("{}: {error}", text.escape_ascii()));
    assert_eq!(found, counts(expected), "{}", text.escape_ascii());
    let fits = findings.notes.len() == notes.len()
        && findings.notes.iter().zip(notes).all(|(note, words)| note.contains(words));
    assert!(fits, "{:?} for {}", findings.notes, text.escape_ascii());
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
        assert_read(FileFormat::Csv, text, &fruit, &[]);
    }
    assert_read(FileFormat::Csv, "url,requests\n/a,5\n", &[("/a", 5)], &["line 1 is taken for a header"]);
    assert_read(FileFormat::Csv, "key,count\n", &[], &["no key"]);
    assert_read(FileFormat::Csv, "", &[], &["no key"]);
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
        assert_read(FileFormat::Text, text, &fruit, &[]);
    }
    assert_read(FileFormat::Text, "a\tb\t5\nc\t1\n", &[("a\tb", 5), ("c", 1)], &["line 1 has more columns"]);
    assert_read(FileFormat::Text, "\"a\"\t5\n", &[("\"a\"", 5)], &["quotes are part of the key"]);
    assert_read(FileFormat::Text, "\"a\tb\"\t5\n", &[("a\tb", 5)], &[]);
}

#[test]
fn what_uniq_prints_is_read() {
    let text = "      2 GET /a\n      1   indented\\n\n     10 \n   1234 5\t6\n1234567 7\n";
    let expected = [("GET /a", 2), ("  indented\\n", 1), ("5\t6", 1234), ("7", 1_234_567)];
    assert_read(FileFormat::Text, text, &expected, &["spaces at its ends"]);
    assert_read(FileFormat::Text, text.replace('\n', "\r\n"), &expected, &["spaces at its ends"]);
    assert!(refusal(FileFormat::Text, b"404 12\n").contains("either may be the count"));
}

#[test]
fn json_is_read_in_lines_and_in_arrays() {
    // What was never counted is not made by an import.
    let missing = Row { key: b"missing", count: None };
    let rows = [Row { key: b"a", count: Some(5) }, missing, Row { key: b"\xff", count: Some(i64::MAX) }];
    let mut array = Vec::new();
    write_many(&mut array, Format::Json, &rows).expect("a Vec takes everything");
    let pretty =
        serde_json::to_vec_pretty(&serde_json::from_slice::<serde_json::Value>(&array).expect("JSON")).expect("JSON");
    let big = "{\"key\":\"a\",\"count\":\"5\"}\r\n\n{\"count\":\"9223372036854775807\",\"key_base64\":\"/w==\"}";
    for text in [array, pretty, big.as_bytes().to_vec(), [b"\xef\xbb\xbf", big.as_bytes()].concat()] {
        let (found, _) = read_as(ReadOptions::new(FileFormat::Json), &text).expect("JSON");
        assert_eq!(found, [(b"a".to_vec(), 5), (b"\xff".to_vec(), i64::MAX)]);
    }
    let many = format!("[{}]", vec!["{\"key\":\"a\",\"count\":1}"; 10_000].join(",\n"));
    assert_eq!(read_as(ReadOptions::new(FileFormat::Json), many.as_bytes()).expect("an array").0.len(), 10_000);
}

#[test]
fn literal_backslashes_are_distinguished_from_escapes() {
    let text = "C:\\temp,1\nC:\\x64,2\n\\q,3\n\\xc3\\xa9,4\n\\x2d5,5\n";
    assert_read(FileFormat::Csv, text, &[("C:\\temp", 1), ("C:\\x64", 2), ("\\q", 3), ("\u{e9}", 4), ("-5", 5)], &[]);
    // The second backslash of a pair does not begin an escape, whatever follows it.
    for (name, key) in [("xerox", "xerox"), ("x41", "x41"), (r"a\\x", r"a\x")] {
        let (text, key) = (format!(r"\\{name},1"), format!(r"\{key}"));
        assert_read(FileFormat::Csv, text, &[(&key, 1)], &["use --plain"]);
    }
    assert_read(FileFormat::Csv, r"\\server\x00,1", &[("\\server\0", 1)], &[]);
    let plain = ReadOptions { plain: true, ..ReadOptions::new(FileFormat::Csv) };
    assert_eq!(read_as(plain, b"\\\\server,1\n").expect("CSV").0, counts(&[("\\\\server", 1)]));
}

#[test]
fn input_that_may_be_misinterpreted_gets_a_note() {
    assert_read(FileFormat::Csv, "a;1,5\nb;2,0\n", &[("a;1", 5), ("b;2", 0)], &["use --separator semicolon"]);
    assert_read(FileFormat::Csv, "a,1\n b,2\n", &[("a", 1), (" b", 2)], &["line 2: \" b\" has spaces at its ends"]);
    let line = r#"{"key":" a ","count":5}"#;
    assert_read(FileFormat::Json, line, &[(" a ", 5)], &[r#"line 1: " a " has spaces at its ends"#]);
    let array = "[{\"key\":\"a\",\"count\":5},\n\n{\"key\":\"b \",\"count\":5}]";
    assert_read(FileFormat::Json, array, &[("a", 5), ("b ", 5)], &[r#"object 2: "b " has spaces at its ends"#]);
    let (_, findings) =
        read_as(ReadOptions::new(FileFormat::Json), br#"{"key_base64":"/w==","count":5}"#).expect("JSON");
    assert!(findings.notes.is_empty(), "{:?}", findings.notes);
    assert_read(
        FileFormat::Csv,
        "a,1\nb,2\nTotal,3\n",
        &[("a", 1), ("b", 2), ("Total", 3)],
        &["has the sum of all others"],
    );
    let (found, findings) = read_as(ReadOptions::new(FileFormat::Csv), b"caf\xe9,1\n").expect("CSV");
    assert_eq!(found, [(b"caf\xe9".to_vec(), 1)]);
    assert!(findings.notes[0].contains("iconv"), "{:?}", findings.notes);
}

#[test]
fn what_is_no_key_and_count_is_refused_with_its_line() {
    for (format, text, expected) in [
        (FileFormat::Csv, "a,1\nb\n", "line 2: a key and a count with a comma between them are expected, not \"b\""),
        (FileFormat::Csv, "a,1\nb,x\n", "line 2: a count is a signed 64-bit integer; not \"x\""),
        (FileFormat::Csv, "a,1\n,1\n", "line 2: the key is empty"),
        (FileFormat::Csv, "a,1\nb,1,checked\n", "line 2: a key and a count"),
        (FileFormat::Csv, "a,\"1,200\"\n", "line 1: a count is a signed 64-bit integer; and in \"1,200\" a separator"),
        (FileFormat::Csv, "wort;anzahl\na;12,5\nb;1.200,0\n", "line 2: a count is"),
        (FileFormat::Csv, "a,many\n", "line 1: a count"),
        (FileFormat::Csv, "key;count\na;n/a\n", "line 2: a count is a signed 64-bit integer; not \"n/a\""),
        (FileFormat::Csv, "Müller,\n", "line 1: \"Müller\" has no count"),
        (FileFormat::Csv, "key,count,remarks\na,1,\nb,,\n", "line 3: \"b\" has no count"),
        (FileFormat::Csv, "key;count\na;\n", "line 2: \"a\" has no count"),
        (FileFormat::Csv, "count,key\n5,\n", "line 2: the key is empty"),
        (FileFormat::Csv, "count,key\n5\n", "line 2: a key and a count with a comma"),
        (FileFormat::Text, "a\t1\nb\t\n", "line 2: \"b\" has no count"),
        (
            FileFormat::Text,
            "a\t1\n\nb 1\n",
            "line 3: a key and a count with a tab between them are expected, not \"b 1\"",
        ),
        (FileFormat::Text, "a\t1\nb\tNaN\n", "line 2: a count"),
        (
            FileFormat::Text,
            "      2 a\nb\n",
            "line 2: a count and a line are expected, as uniq -c prints them, not \"b\"",
        ),
        (FileFormat::Json, "{\"key\":\"a\",\"count\":1}\n{\"count\":1}\n", "line 2: one of \"key\" and \"key_base64\""),
        (FileFormat::Json, "{\"key\":\"a\",\"count\":9223372036854775808}\n", "line 1: a count is"),
        (FileFormat::Json, "{\"key\":\"a\",\"count\":1.5}\n", "line 1: a count is"),
        (FileFormat::Json, "{\"key\":\"a\"}\n", "line 1: field \"count\" is missing"),
        (FileFormat::Json, "[{\"key\":\"a\",\"count\":1},{\"key\":\"a\",\"count\":\"x\"}]", "object 2: a count is"),
        (FileFormat::Json, "[{\"key\":\"a\",\"count\":1},]", "not JSON: "),
        (FileFormat::Json, "{\"key\":\"a\",\"count\":1}\nkey,count\n", "line 2: \"key,count\" is not JSON"),
    ] {
        let error = refusal(format, text.as_bytes());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn rows_have_the_line_that_an_editor_shows() {
    let many = format!("{}\"b\n\nc\",x\n", "\"a\n\",1\n".repeat(3_000));
    for (format, text, line) in [
        (FileFormat::Csv, "key,count\nM,12\nO,7\na,1\nb,\"1,200\"\n", 5),
        (FileFormat::Csv, "\n\na,1\n\n\nb,x", 6),
        (FileFormat::Csv, "a,1\n,\n\"b\n\nc\",2\nd,x\n", 6),
        (FileFormat::Csv, "a,1\n\"b\n\",\"\n2\"\n\n\"c\nd\",x\n\ne,1\n", 6),
        (FileFormat::Csv, "a,1\n\n\"b,1\n\nc,1\n", 3),
        (FileFormat::Csv, &many, 6_001),
        (FileFormat::Text, "a\t1\n\nb\t2\nc\tx\n", 4),
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let error = refusal(format, text.replace('\n', end).as_bytes());
            assert!(error.starts_with(&format!("line {line}: ")), "{end:?}, line {line}: {error}");
        }
    }
}

#[test]
fn memory_is_bounded_by_a_row() {
    let endless = [b"a,1\n\"b,1\n".to_vec(), b"c,1\n".repeat(RECORD_BYTES_MAX)].concat();
    let error = refusal(FileFormat::Csv, &endless);
    assert!(error.starts_with("line 2: ") && error.contains("is a quote missing"), "{error}");
    let many = b"a,1\n".repeat(RECORD_BYTES_MAX);
    assert_eq!(
        read_as(ReadOptions::new(FileFormat::Csv), &many).map(|(all, _)| all.len()).ok(),
        Some(RECORD_BYTES_MAX)
    );
    let long = [b"a".repeat(4 * RECORD_BYTES_MAX), b"\t1\n".to_vec()].concat();
    assert!(refusal(FileFormat::Text, &long).contains("line 1: "));
    let long = [b"a,1\n".to_vec(), b"a".repeat(90_000), b",1\n".to_vec()].concat();
    assert!(refusal(FileFormat::Csv, &long).contains("has over 77824 bytes"));
    let long = format!("[{{\"key\":\"{}\",\"count\":1}}]", "a".repeat(crate::input::columns::OBJECT_BYTES_MAX));
    assert!(refusal(FileFormat::Json, long.as_bytes()).contains("an object has over"));
}

/// Keys with bytes that have a special meaning in some format.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let special = "[\\\\x\"',;\t\r\n =+@#a-c0-9\u{feff}\u{e9}-]{1,12}|sep=|key|count|BZh91AY&SY|\\\\x3d|total";
    prop_oneof![prop::collection::vec(any::<u8>(), 1..20), special.prop_map(String::into_bytes)]
}

proptest! {
    #[test]
    fn what_is_written_is_read_back(expected in prop::collection::vec((key(), any::<i64>()), 1..8)) {
        for (format, written) in FORMATS {
            let mut out = Vec::new();
            for (key, count) in &expected {
                write_line(&mut out, written, key, KeyState { count: *count, deadline: None }).expect("a Vec takes everything");
            }
            let read = read_as(ReadOptions::new(format), &out).map(|(found, _)| found);
            prop_assert_eq!(read.as_ref(), Ok(&expected), "{}", out.escape_ascii());
        }
    }

    #[test]
    fn what_versions_before_0_1_read_is_read_with_the_same_counts(
        cells in prop::collection::vec(("[a-c\\\\x4e\"; ]{0,6}|C:\\\\x64|\\\\\\\\|\\\\xff|key", "[,\t]", "-?[0-9]{1,3}|[0-9],[0-9]|count|1", "\n|\r\n|,\n|\n\n"), 1..5),
        marked in any::<bool>(),
    ) {
        let text: String = cells.iter().flat_map(|(key, separator, count, end)| [key, separator, count, end]).map(String::as_str).collect();
        // A key with only a byte order mark would be empty.
        let marked = marked && text.starts_with(char::is_alphanumeric);
        let text = if marked { format!("\u{feff}{text}") } else { text };
        for (format, _) in FORMATS {
            let legacy = ReadOptions { legacy: true, ..ReadOptions::new(format) };
            let Ok((before, _)) = read_as(legacy, text.as_bytes()) else { continue };
            let (now, findings) = read_as(ReadOptions::new(format), text.as_bytes()).map_err(|error| TestCaseError::fail(format!("{error}: {text:?}")))?;
            if findings.differs_from_legacy() {
                // The order must be the same too, so that each request of a session has the same size.
                let deltas = |counts: &Counts| counts.iter().map(|(_, count)| *count).collect::<Vec<i64>>();
                prop_assert_eq!(deltas(&now), deltas(&before), "{:?} {:?}", format, text);
                continue;
            }
            prop_assert_eq!(now, before, "{:?} {:?}", format, text);
        }
    }
}
