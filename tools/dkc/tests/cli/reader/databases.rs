//! Tests the files that databases write, with and without `--unescape`.

use super::{Counts, Pieces, assert_exact, assert_read, assert_refused, count_from, counts, import, seeded};
use dkc_cli::reader::ROW_BYTES_MAX;
use proptest::prelude::*;

const BY_NUMBER: &str = "--key-column 1 --count-column 2";

#[test]
fn each_escape_is_decoded() {
    for (cell, key) in [
        (r#"a\0\b\t\n\v\f\r\Zz"#, "a\0\x08\t\n\x0b\x0c\r\x1az"),
        (r#"D\'Arcy \"5\" a\,b\|c"#, r#"D'Arcy "5" a,b|c"#),
        (r"SALES\\tom\\", r"SALES\tom\"),
        (r"\\N", r"\N"),
        (r"\\x41\x41", r"\x41A"),
        (r"a\012", "a\x0012"),
        ("a\\\tb\\\n\\\nc\rd", "a\tb\n\nc\rd"),
        ("\"Low\" remastered", "\"Low\" remastered"),
    ] {
        assert_exact("--unescape t.tsv", &format!("{cell}\t4\nnut\t1\n"), &[(key, 4), ("nut", 1)]);
    }
}

#[test]
fn a_cr_is_data_unless_the_first_row_ends_with_it() {
    let options = "--unescape --no-trim --key-column 2 --count-column 1 t.csv";
    assert_exact(options, "1,a\r\n2,\"b\\\r\nc\nd\"\r\n3,e\\\r\nf\r\n", &[("a", 1), ("b\r\nc\nd", 2), ("e\r\nf", 3)]);
    let (found, _) = import(options, "1,a\n2,b\r\n3,\\t\n \n").expect("a table");
    assert_eq!(found, counts(&[("a", 1), ("b\r", 2), ("\t", 3)]));
}

#[test]
fn a_null_is_skipped_only_if_its_column_is_chosen() {
    let bolt = [("bolt", 4)];
    assert_refused("--unescape t.tsv", "bolt\t4\n\\N\t9\n", &["line 2", "with --key-column"]);
    assert_read("--unescape --key-column 1 t.tsv", "bolt\t4\n\\N\t9\n", &bolt, &["1 row has no key"]);
    for null in [r"\N", "NULL", "null"] {
        for options in ["", "--unescape "] {
            for text in [format!("bolt\t4\nnut\t{null}\n"), format!("nut\t{null}\nbolt\t4\n")] {
                assert_read(&format!("{options}{BY_NUMBER} t.tsv"), &text, &bolt, &["1 row has no count"]);
            }
            assert_refused(&format!("{options}t.tsv"), &format!("bolt\t4\nnut\t{null}\n"), &["with --count-column"]);
        }
    }
    assert_refused(&format!("{BY_NUMBER} t.tsv"), "nut\tNULL\n", &["no row has a count"]);
}

#[test]
fn what_no_database_writes_is_refused_with_the_option() {
    for (file, text, error) in [
        ("t.tsv", "SALES\\kim\t4\n", r"line 1: \k is not an escape"),
        ("t.tsv", "a\\\nb\t1\nc\\N\t4\n", r"line 3: \N is not an escape"),
        ("t.tsv", "a\\\u{e9}\t4\n", "a non-ASCII character is not an escape"),
        ("t.tsv", "a\t1\nb\\\n", "line 2: the last line ends with a backslash"),
        ("t.csv", "\"Low\" remastered,4\n", "break the rules of CSV; if quotes are plain"),
        ("t.csv", "a,1\n\"b,4\n", "line 2: a quote is not closed before the end of the file; if quotes are plain"),
        ("t.json", r#"{"key":"a","count":1}"#, "omit the option"),
        ("t", "      2 a\n", "omit the option"),
    ] {
        assert_refused(&format!("--unescape {file}"), text, &[error]);
    }
    let endless = format!("a\t1\n{}", "b\\\n".repeat(ROW_BYTES_MAX / 2));
    assert_refused("--unescape t.tsv", &endless, &["line 2: a row has over"]);

    let joined = "\"Til dawn|4\npipe 3\"|9\n";
    assert_refused("--unescape --separator pipe t", joined, &["use --no-quotes"]);
    assert_exact("--unescape --separator pipe --format text t", joined, &[("\"Til dawn", 4), ("pipe 3\"", 9)]);
    assert_exact("--unescape --separator pipe --format csv t", "\"a|4\\\nb\"|9\n", &[("a|4\nb", 9)]);
}

#[test]
fn errors_that_a_database_would_explain_have_advice() {
    for (file, text, advice) in [
        ("t.tsv", "a\t1\ntwo\\\nlines\t3\n", "use --unescape"),
        ("t.csv", "\"a\",1\n\"pipe 3/4\\\"\",9\n", "use --unescape; if only its quotes are escaped"),
        ("t", "a|1\nb\\|c|2\nd|3\n", "use --unescape"),
        ("--key-column 1 t.tsv", "a\t1\nb\rc\t2\nd\t3\n", "use --unescape"),
        ("t", "a|1\nb|c|2\nd|3\n", "as JSON"),
        ("t", "a|1\ntwo\nlines|2\n", "as JSON"),
        ("t", "a|1\n\"Til dawn|2\n", "as JSON"),
    ] {
        assert_refused(file, text, &[advice]);
    }
    for (file, text) in
        [("t", "a|1\nb|1.5\n"), ("t", "a|1|2\nb|3|4\n"), ("t.csv", "a,1\nC:\\new\n"), ("t.tsv", "a\t1\r\nb\r\n")]
    {
        let error = import(file, text).expect_err(text);
        assert!(!error.contains("JSON") && !error.contains("--unescape"), "{error}");
    }
}

#[test]
fn plain_backslashes_and_correct_quotes_need_no_option() {
    for key in [r"C:\new\table", r"C:\temp\", r"\\nas\team", r"SALES\kim", r"photos\01.jpg", r"temp\", "NULL"] {
        for (file, text) in
            [("t.csv", format!("{key},4\n")), ("t.csv", format!("\"{key}\",4\n")), ("t.tsv", format!("{key}\t4\n"))]
        {
            assert_exact(file, &text, &[(key, 4)]);
        }
    }
    for key in ["Flat 4, 12 Main St\nBerlin, DE", "Calle Mayor, 12\nMadrid", "5\" nail", r#"say \"hi\""#, r"SALES\tom"]
    {
        assert_exact("t.csv", &format!("\"nut\",1\n\"{}\",4\n", key.replace('"', "\"\"")), &[("nut", 1), (key, 4)]);
    }

    // One backslash that no database writes shows that the others are plain, too.
    assert_exact("t.tsv", "SALES\\tom\t1\nSALES\\kim\t2\n", &[(r"SALES\tom", 1), (r"SALES\kim", 2)]);
    // Other columns do not change the result.
    assert_exact(&format!("{BY_NUMBER} t.tsv"), "bolt\t4\ta\\tb\n", &[("bolt", 4)]);
    assert_exact(&format!("{BY_NUMBER} t.csv"), "bolt,4,\"Low\" remastered\n", &[("bolt", 4)]);
    assert_read("--header t.csv", "Sales\ntea,2026\nmate,4\n", &[("mate", 4)], &["title"]);
}

#[test]
fn a_row_may_end_with_as_many_empty_cells_as_the_header() {
    let options = "--key-column team --count-column goals t.csv";
    let table = |row: &str| format!("day,team,goals,,\n{row}\nMon,blue,1\nTue,blue,2\nWed,blue,3\n");
    let blue = [("blue", 1), ("blue", 2), ("blue", 3)];
    assert_read(options, &table("Sat,red,6,,\nSun,red,7,,"), &[&[("red", 6), ("red", 7)][..], &blue].concat(), &[]);
    for row in ["Sun,red,7,,", "Sun,red,1,200,", "Sun,red,7,,x", "Sun,red,7,,,"] {
        assert_refused(options, &table(row), &["line 2: the table has 3 columns", &format!("\"{row}\"")]);
    }
    assert_refused(options, &table("Sun,red,7,"), &["\"Sun,red,7,\"", "remove the empty cells after column 3"]);
}

#[test]
fn a_lone_surrogate_matters_only_in_a_selected_field() {
    let options = "--key-column user --count-column tokens t.json";
    let layouts = |objects: [&str; 2]| [objects.join("\n"), format!("[{}]", objects.join(",\n"))];
    for preview in [r"hi \ud83d", r"\ude00 hi", r"\ud83d\ud83d\ude00", r"\ud83d\n", r"\\\uD83D"] {
        let cut = format!(r#"{{"user":"\\ud83d\ud83d\ude00","tokens":7,"preview":"{preview}"}}"#);
        for text in layouts([&cut, r#"{"user":"\ufdd0","tokens":1}"#]) {
            assert_read(options, &text, &[("\\ud83d\u{1f600}", 7), ("\u{fdd0}", 1)], &[]);
            assert_refused("--key-column preview --count-column tokens t.json", &text, &["1: ", "lone surrogate"]);
        }
    }
    assert_refused("t.json", r#"{"key":"\ud83d","count":1}"#, &["lone surrogate"]);
    assert_refused("t.json", r#"{"key":"a","count":"1\ud83d"}"#, &["lone surrogate"]);
    assert_refused("t.json", r#"{"key":"a","count":1,"b":"\ud83"#, &["not JSON"]);
}

/// How a database writes its cells.
#[derive(Clone, Copy, Debug)]
enum Writer {
    Postgres,
    Mysql,
    MysqlWithQuotes,
    ClickHouse,
}

impl Writer {
    fn cell(self, key: &[u8], separator: u8) -> Vec<u8> {
        let (raw, letters): (&[u8], &[u8]) = match self {
            Writer::Postgres => (b"\\\x08\x0c\n\r\t\x0b", b"\\bfnrtv"),
            Writer::Mysql => (b"\\\0\n\t", b"\\0\n\t"),
            Writer::MysqlWithQuotes => (b"\\\0\n\"", b"\\0\n\""),
            Writer::ClickHouse => (b"\\\0\x08\x0c\n\r\t'", b"\\0bfnrt'"),
        };
        let quote: &[u8] = if matches!(self, Writer::MysqlWithQuotes) { b"\"" } else { b"" };
        let escape = |&byte: &u8| match raw.iter().position(|special| *special == byte) {
            Some(index) => vec![b'\\', letters[index]],
            None if byte == separator && quote.is_empty() => vec![b'\\', byte],
            None => vec![byte],
        };
        [quote, &key.iter().flat_map(escape).collect::<Vec<u8>>(), quote].concat()
    }
}

/// Each with its name for `--separator`.
const SEPARATORS: &[(u8, &str)] =
    &[(b'\t', "tab"), (b',', ","), (b';', ";"), (b'|', "|"), (b':', ":"), (b' ', "space")];

/// Random bytes, or mostly those that some database escapes.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let special = "[\\\\Nnt0x\"',;|:# \t\r\n\0\x08\x0b\x0c\x1a1\u{e9}]{1,10}".prop_map(String::into_bytes);
    prop_oneof![1 => prop::collection::vec(any::<u8>(), 1..20), 3 => special]
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn what_a_database_writes_is_read_back(
        rows in prop::collection::vec((prop::option::weighted(0.9, key()), any::<i64>()), 1..8),
        writer in prop::sample::select(&[Writer::Postgres, Writer::Mysql, Writer::MysqlWithQuotes, Writer::ClickHouse]),
        (separator, name) in prop::sample::select(SEPARATORS),
        is_key_first in any::<bool>(),
        chunk_bytes in 1_usize..40,
    ) {
        // The first row has a plain key, so that the file does not begin like another format.
        let mut rows: Vec<_> = [(Some(b"bolt".to_vec()), 4)].into_iter().chain(rows).collect();
        if matches!(writer, Writer::Postgres) {
            // Its text cannot have a NUL.
            rows.retain(|(key, _)| key.as_ref().is_none_or(|key| !key.contains(&0)));
        }
        let cell = |writer: Writer, key: &Option<Vec<u8>>| {
            key.as_ref().map_or(br"\N".to_vec(), |key| writer.cell(key, separator))
        };
        let line = |(key, count): &(Option<Vec<u8>>, i64)| {
            let mut cells = [cell(writer, key), count.to_string().into_bytes()];
            cells.rotate_left(usize::from(!is_key_first));
            [cells.join(&separator), b"\n".to_vec()].concat()
        };
        let text: Vec<u8> = rows.iter().flat_map(line).collect();
        let expected: Counts = rows.iter().filter_map(|(key, count)| Some((key.clone()?, *count))).collect();
        let keys: Vec<Vec<u8>> = expected.iter().map(|(key, _)| key.clone()).collect();

        let format = if matches!(writer, Writer::MysqlWithQuotes) { "csv" } else { "text" };
        let options = format!("--unescape --no-trim --format {format} --separator {name}");
        let column = if is_key_first { 1 } else { 2 };
        let found = import(&format!("{options} --key-column {column} t"), &text).map(|(found, _)| found);
        prop_assert_eq!(found, Ok(expected), "{}", text.escape_ascii());
        let count = |arguments: &str, text: &[u8]| {
            let (mut events, _) = count_from(&format!("{arguments} -"), Pieces(text, chunk_bytes));
            events.retain(|event| !event.starts_with(b"<EmptyField") && !event.starts_with(b"<NotUtf8"));
            events
        };
        prop_assert_eq!(&count(&format!("{options} --no-header --field {column}"), &text), &keys);

        let writer = if format == "csv" { Writer::Mysql } else { writer };
        let lines: Vec<u8> = rows.iter().flat_map(|(key, _)| [cell(writer, key), b"\n".to_vec()].concat()).collect();
        prop_assert_eq!(count("--unescape", &lines), keys);
    }

    #[test]
    fn any_text_is_read_or_refused_with_a_printable_message(
        text in "(a|N|x4|7|\\\\|\\\\|\"|,|\\||\t| |#|\r|\n|\n|\u{1b}|,1\n|\t2\n){0,30}",
        arguments in "(--unescape )?(--key-column 1 )?(--count-column 2 )?(--separator space )?t\\.(txt|csv)",
    ) {
        let messages = import(&arguments, &text).map_or_else(|error| vec![error], |(_, findings)| findings.notes);
        prop_assert!(messages.iter().all(|message| !message.contains(char::is_control)), "{messages:?}");
    }
}
