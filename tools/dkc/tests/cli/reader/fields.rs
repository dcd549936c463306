//! Tests `dkc count --field` on text, tables, JSON lines and access logs.

use super::{assert_found, count_from, events, seeded};
use dkc_cli::reader::ROW_BYTES_MAX;
use proptest::prelude::*;

const ALL: usize = usize::MAX;
const ACCESS_LOG: &str = r#"192.0.2.7 - - [03/Mar/2026:09:15:02 +0100] "GET /tea?page=2 HTTP/1.1" 200 5120 "-" "Fox/9 (X11; \"a\", b)"
shop.example:443 2001:db8::1 - ann lee [03/Mar/2026:09:15:03 +0100] "POST /big cart HTTP/2.0" 302 - "https://example.org/" "curl/8"
192.0.2.9 - - [03/Mar/2026:09:15:04 +0100] "\x16\x03\x01" 400 0 "-" "-" 0.002
"#;

/// Checks that the input is refused before any key.
#[track_caller]
fn assert_refused(arguments: &str, text: &str, words: &str) {
    let found = events(arguments, text, ALL);
    let is_refused = found.last().is_some_and(|last| last.starts_with("<refused") && last.contains(words));
    assert!(is_refused && found.iter().all(|event| event.starts_with('<')), "{arguments}: {text:?}: {found:?}");
}

#[test]
fn numbered_fields_of_text_are_those_of_awk() {
    assert_found("--field 7 -", ACCESS_LOG.lines().next().expect("a line"), &["/tea?page=2"]);
    let text = "  09:15:02,120  WARN disk is slow\n\n09:15:03,007 INFO\tdone\nstop\n";
    assert_found("--field 2 -", text, &["WARN", "INFO", r#"<skipped 4: there is no field 2; the fields are 1 "stop""#]);
    assert_found("--field 2 --separator \" -", "a \"b c\" d\n", &["b c"]);
    assert_found("--field 3 --separator : -", "a::\"x\nb:1:y:z\n", &["\"x", "y"]);
}

#[test]
fn a_line_break_in_json_is_not_taken_for_a_missing_quote() {
    assert_found("--field key -", "{\"key\":\"two\\nlines\"}\n", &["two\nlines"]);
}

#[test]
fn the_parts_of_an_access_log_have_names() {
    let empty = "<EmptyField";
    for (name, expected) in [
        ("client", ["192.0.2.7", "2001:db8::1", "192.0.2.9"]),
        ("user", ["-", "ann lee", "-"]),
        ("method", ["GET", "POST", empty]),
        ("url", ["/tea?page=2", "/big cart", empty]),
        ("path", ["/tea", "/big cart", empty]),
        ("protocol", ["HTTP/1.1", "HTTP/2.0", empty]),
        ("status", ["200", "302", "400"]),
        ("bytes", ["5120", "-", "0"]),
        ("referer", ["-", "https://example.org/", "-"]),
        ("agent", [r#"Fox/9 (X11; \"a\", b)"#, "curl/8", "-"]),
    ] {
        assert_found(&format!("--field {name} -"), ACCESS_LOG, &expected);
    }
    let cut = format!("0 \"-\" \"-\"\n{ACCESS_LOG}restarting\n");
    assert_found("--field status -", &cut, &["<skipped 1", "200", "302", "400", "<skipped 5"]);
    assert_refused("--field ip -", ACCESS_LOG, "its fields are client, user");
}

#[test]
fn the_client_is_found_after_a_virtual_host_or_the_line_is_reported() {
    let none = "<skipped 2: there is no field";
    for (head, expected) in [
        ("tea.example 192.0.2.7 - -", ["tea.example", "192.0.2.7", "-"]),
        ("_ 2001:db8::1 - ann lee", ["_", "2001:db8::1", "ann lee"]),
        ("tea.example pc.example - ann", ["tea.example", "pc.example", "ann"]),
        ("192.0.2.1:80 192.0.2.7 - -", ["192.0.2.1:80", "192.0.2.7", "-"]),
        ("pc.example - ann lee", [none, "pc.example", "ann lee"]),
        ("pc.example - - -", [none, "pc.example", none]),
        ("192.0.2.7:50123 - ann lee", [none, "192.0.2.7:50123", "ann lee"]),
        ("192.0.2.7 tea.example - -", [none, "192.0.2.7", none]),
        ("192.0.2.1 192.0.2.7 - -", [none; 3]),
        ("192.0.2.7, 192.0.2.8 - -", [none; 3]),
        ("tea.example 192.0.2.7 -", [none; 3]),
        ("pc.example ann ann", [none, "pc.example", "ann"]),
        ("q+7/Zw== - -", [none, "q+7/Zw==", "-"]),
        ("2026-03-01T10:00:00.1Z 192.0.2.7 - -", [none, "192.0.2.7", "-"]),
        ("2026-03-01T10:00:00.1Z stdout F", [none; 3]),
        ("web-1 | 2026-03-01T10:00:00.1Z", [none; 3]),
        ("Mar 3 09:15:02 web nginx: 192.0.2.7 - -", [none; 3]),
    ] {
        let text =
            ["x x - x", head].map(|head| format!("{head} [03/Mar/2026:09:15:02 +0100] \"GET /tea\" 200 5\n")).concat();
        for (name, expected) in ["host", "client", "user"].into_iter().zip(expected) {
            assert_found(&format!("--field {name} -"), &text, &["x", expected]);
        }
        assert_found("--field path -", &text, &["/tea", "/tea"]);
    }
}

#[test]
fn the_word_after_the_status_is_the_size_only_in_a_line_with_a_client() {
    let text = r#"2026-03-01T10:00:00.1Z stdout F 192.0.2.7 - - [01/Mar/2026:10:00:00 +0000] "GET /a HTTP/1.1" 200 512
2026-03-01T10:00:00.1Z stdout F [2026-03-01T10:00:00.100Z] "GET /b HTTP/1.1" 200 - via_upstream - "-" 0 512
"#;
    assert_found("--field bytes -", text, &["512", "<skipped 2: there is no field"]);
    assert_found("--field path -", text, &["/a", "/b"]);
}

#[test]
fn directives_name_the_fields_and_are_not_counted() {
    for text in [
        "#Software: tea pot 2\n#Fields: time uri agent\n09:15 /a \"Fox 9\"\n#Date: 2026-03-03 09:16\n09:16 /b -\n",
        "#Version: 1.0\n#Fields: time uri agent\n09:15\t/a\tFox 9\n09:16\t/b\t\"\n",
        "#Fields: time,uri,agent\n09:15,/a,\"Fox, 9\"\n09:16,/b,\n",
        "#separator \\x09\n#path\thttp\n#fields\tts\turi\tagent\n#types\ttime\tstring\tstring\n1.5\t/a\tFox 9\n2.5\t/b\t-\n#close\t9\n",
    ] {
        for field in ["uri", "2", "2 --header"] {
            assert_found(&format!("--field {field} -"), text, &["/a", "/b"]);
        }
        assert_refused("--field path -", text, r#"2 "uri", 3 "agent""#);
    }
    let text = "#Fields: time uri\n09:15 /a\n09:16 GET /x\n#Fields: uri time\n/b 09:17\n/x\n#Fields: time\n09:18\n";
    let expected =
        ["/a", "<skipped 3: line 1 names 2 fields", "/b", "<skipped 6", "<skipped 8: line 7 names the fields"];
    assert_found("--field uri -", text, &expected);
    assert_found("--field uri --skip-lines 4 -", text, &expected[2..]);
    assert_found("--field 2 -", "09:15 /a\n#Version: 1.0\n09:16 /b\n", &["/a", "<skipped 2", "/b"]);
    assert_found("--field 1 -", "#fields\t3\n#path\t5\n", &["#fields", "#path"]);
}

#[test]
fn fields_between_spaces_may_be_quoted() {
    let text = r#"1 "GET /a HTTP/1.1"  "Fox 9"
2 "" "a ""b"" \" c" later
3 "GET /cut off
4 "GET /"x" y" z
5 - 7"
"#;
    let expected = ["Fox 9", r#"a "b" \" c"#, "<skipped 3: a quote", "<skipped 4: a quote", "7\""];
    assert_found("--field 3 --format csv --separator space -", text, &expected);
    assert_found("--field tea --format csv -", "\"week day\" tea\nMon \"earl grey\"\n", &["earl grey"]);
}

#[test]
fn an_array_needs_an_index_unless_it_has_one_value() {
    let text = "{\"h\":{\"via\":[\"a\"]}}\n{\"h\":[{\"via\":[\"b\",\"c\"]}]}\n{\"h\":{\"via\":[]}}\n";
    assert_found("--field h.via -", text, &["a", "<skipped 2: field \"h.via\" is an array; [0]", "<skipped 3"]);
    assert_found("--field h.via[0] -", text, &["a", "b", "<skipped 3"]);
    assert_found("--field .h[0].via[1] -", text, &["<skipped 1", "c", "<skipped 3"]);
    assert_found("--field a[0] -", "{\"a\":[1],\"a[0]\":2}\n", &["2"]);
    assert_refused("--field h.via.0 -", text, "h.via[0]");
}

#[test]
fn fields_of_json_lines_may_be_nested() {
    let text = r#"{"req":{"path":"/téa","id":7},"ok":true}
{"req":{"path":null}}
{"event":"start"}
not JSON
{"req":{"path":["/a","/b"]}}
{"req.path":404}
"#;
    let missing = r#"<skipped 3: there is no field ".req.path"; the fields are "event""#;
    assert_found("--field .req.path -", text, &["/téa", "<EmptyField", missing, "<skipped 4", "<skipped 5", "404"]);
    assert_found("--field 2 -", "[1,\"a b\"]\n", &["a b"]);
    assert_refused("--field path -", text, r#"the fields are "ok", "req.id", "req.path""#);
    assert_refused("--field a -", "[{\"a\":1}]\n", "one object per line");
    assert_refused("--field a -", "[\n  {\n    \"a\": 1,\n    \"b\": 2\n  }\n]\n", "one object per line");
}

#[test]
fn a_column_is_found_by_its_name_in_any_table() {
    for text in [
        "day,tea name,cups\nMon,\"green, hot\",2\nTue,assam,1\n",
        "Day;Tea Name;Price\nMon;green, hot;2,50\n;;\nTue;assam\n",
        "day\ttea name\nMon\tgreen, hot\nTue\tassam",
        "\"day\"\t\"tea name\"\n\"Mon\"\t\"green, hot\"\n\"Tue\"\t\"assam\"\n",
        "sep=:\nday:tea name\nMon:green, hot\nday:tea name\nTue:assam\n",
        "remark,tea name\n\"two\n\nlines\",\"green, hot\"\n,assam\n",
        "tea name\ngreen, hot\nassam\n",
    ] {
        assert_found("--field tea~name -", text, &["green, hot", "assam"]);
    }
    assert_found("--field tea t.csv", "# May\nSales\nday, tea\nMon, mate\n", &["<note line 1", "<note line 2", "mate"]);
    assert_found("--field 2026 --header t.csv", "tea,2026\nmate,5\n", &["5"]);
}

#[test]
fn a_row_with_other_columns_than_its_table_is_skipped() {
    let text = "tea,day\nmate,Mon\ngreen, hot,Tue\nend\nassam,Wed,\n";
    assert_found("--field day t.csv", text, &["Mon", "<skipped 3: the table has 2 columns", "<skipped 4", "Wed"]);
    assert_found(
        "--field day t.csv",
        "day,tea\nMon,a\nTue,\"b\nWed,c\n",
        &["Mon", "<refused line 3: a quote is not closed"],
    );
}

#[test]
fn a_list_with_a_given_separator_may_have_a_single_item() {
    for (name, separator) in [("comma", ","), ("semicolon", ";"), ("tab", "\t"), ("pipe", "|")] {
        let text = "tea,ink,jam\ntea\nink,jam\n".replace(',', separator);
        for file in ["-", "t.txt", "t.csv"] {
            assert_found(&format!("--field 1 --separator {name} {file}"), &text, &["tea", "tea", "ink"]);
        }
        assert_found(&format!("--field 2 --separator {name} -"), &text, &["ink", "<skipped 2: there is no", "jam"]);
    }

    // In other tables, a single cell is more likely a footer.
    let footer = "tea,5\n(1 row)\n";
    assert_found("--field 1 t.csv", footer, &["tea", "<skipped 2"]);
    assert_found("--field item --separator comma -", &format!("item,n\n{footer}"), &["tea", "<skipped 3"]);
    assert_found("--field 1 --separator comma -", "tea,5\n# end\n", &["tea", "<skipped 2"]);
}

#[test]
fn a_row_that_is_wider_than_the_first_is_skipped_with_the_option_that_counts_it() {
    let text = "tea,5\nink,5\ntea,5,jam\n";
    let found = events("--field 1 --separator comma -", text, ALL);
    assert!(found[2].starts_with("<skipped 3") && found[2].ends_with("use --format text>"), "{found:?}");
    assert_found("--field 1 --separator comma --format text -", text, &["tea", "ink", "tea"]);
}

#[test]
fn ambiguous_input_is_refused_before_the_first_key() {
    let table = "tea,cups\nmate,2\n";
    assert_refused("--field 1 t.csv", table, r#"line 1 may be a header: it has the fields 1 "tea", 2 "cups""#);
    assert_found("--field 1 --header t.csv", table, &["mate"]);
    assert_found("--field 1 --no-header t.csv", table, &["tea", "mate"]);
    assert_refused("--field 1 --header t.csv", "Sales,\ntea,cups\nmate,2\n", "line 1 may be a title");
    assert_refused("--field 1 --header t.tsv", "Drinks\tSales\ntea\tcups\nmate\t2\n", "line 2 may be a header");
    assert_refused("--field 1 t.csv", "Sales,,\nmate,2,Mon\n", "may be a title");
    assert_refused("--field 1 t.csv", "Sales\nmate;2\n", "only one column");
    assert_refused("--field 1 t.csv", "mate;2,5\n", "several ways");
    assert_refused("--field 2 -", "green tea,5\n", r#"1 "green tea", 2 "5""#);
    assert_refused("--field 2 -", "green tea\t5\n", "--separator");
    assert_found("--field 2 t.tsv.gz", "green tea\t5\n", &["5"]);
    assert_refused("--field day t.csv", table, r#"no header has a column "day"; this line has the fields 1 "tea""#);
    assert_refused("--field error -", "09:15 error disk\n09:16 info start\n", "no header has a column");
    assert_refused("--field a t.csv", "a,a\n1,2\n", "several columns");
    assert_refused("--field 3 -", "a b\nc d\n", "no other line has the field");
}

#[test]
fn a_count_continues_after_any_row() {
    let text = "# May\nday,tea\n\"Mon\nday\",mate\nTue,assam\nWed,chai\n";
    for options in ["--field tea", "--field 2 --header"] {
        assert_found(&format!("{options} --skip-lines 2 t.csv"), text, &["mate", "assam", "chai"]);
        assert_found(&format!("{options} --skip-lines 4 t.csv"), text, &["assam", "chai"]);
    }
    let (_, summary) = count_from("--field tea t.csv", &b"day,tea\n\"Mon\n"[..]);
    assert_eq!(summary.lines, 1, "a row with an open quote has not ended");
}

#[test]
fn memory_is_bounded_by_a_row() {
    let long = format!("a 1\nb {}\nc 3\n", "x".repeat(ROW_BYTES_MAX));
    assert_eq!(events("--field 1 -", &long, ALL), ["a", "<skipped 2: it has over 1048576 bytes>", "c"]);
    let open = format!("a,1\nb,\"{}", "x\n".repeat(ROW_BYTES_MAX));
    assert!(events("--field 1 t.csv", &open, ALL)[1].contains("a quote is not closed within"));
}

#[test]
fn escapes_are_decoded_on_request() {
    let found = |arguments: &str, text: &str| events(&format!("--unescape {arguments}"), text, ALL);
    let text = "item\tn\ntwo\\\nlines\t1\n\\N\t2\nSALES\\kim\t3\na\rb\\\tc\t4\n";
    let unknown =
        r"<skipped 5: \k is not an escape that databases write; if backslashes are plain characters, omit --unescape>";
    assert_eq!(found("--field item t.tsv", text), ["two\nlines", "<EmptyField>", unknown, "a\rb\tc"]);
    assert_eq!(found("--field item --skip-lines 5 t.tsv", text), ["a\rb\tc"]);
    assert_eq!(found("--field b -", "a,b\r\n1,\"5\\\" nail\"\r\n2,nut\r\n"), ["5\" nail", "nut"]);

    assert_refused("--unescape --field 1 t.tsv", "a\\\n", "ends with a backslash");
    assert_eq!(found("--field 1 -", "two\\\nlines\t1\n"), ["two\nlines"]);
    assert_refused("--unescape --field 1 -", "two\\\nlines 1\n", "use --separator");
    assert_refused("--unescape --field a -", "{\"a\":1}\n", "omit the option");
}

#[test]
fn signs_of_escapes_need_an_option() {
    for (file, text) in [
        ("t.tsv", "SALES\\\\kim\t4\nD\\'Arcy\t1\n"),
        ("t.tsv", "bolt\t4\n\\N\t9\n"),
        ("t.tsv", "bolt\t4\ntwo\\\nlines\t9\n"),
        ("t.tsv", "blue\\\tsmall\t4\nbolt\t9\n"),
        ("t.csv", "\"bolt\",4\n\"pipe 3/4\\\"\",9\n\"nut\",1\n"),
    ] {
        let found = events(&format!("--field 1 {file}"), text, ALL);
        assert!(found.last().is_some_and(|last| last.contains("use --unescape")), "{text:?}: {found:?}");
    }
    assert_found("--field 1 t.tsv", "SALES\\tom\t4\nSALES\\kim\t1\n", &[r"SALES\tom", r"SALES\kim"]);
    assert_found("--field 1 t.csv", "\"C:\\temp\\\",4\nnut,1\n", &[r"C:\temp\", "nut"]);
    // A pipe cannot wait for a later row to resolve the doubt.
    assert_found("--field 1 -", "a\t1\nSALES\\tom\t4\nSALES\\kim\t1\n", &["a", "<refused line 2"]);
    assert_found("--field 1 --plain -", "SALES\\tom\t4\n", &[r"SALES\tom"]);
}

#[test]
fn a_lone_surrogate_matters_only_in_the_field() {
    let text = "{\"a\":\"x\",\"b\":\"hi \\ud83d\"}\n{\"a\":\"y\",\"b\":\"z\"}\n";
    assert_found("--field a -", text, &["x", "y"]);
    assert_found("--field b -", text, &["<skipped 1: a selected field has a lone surrogate", "z"]);
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn any_chunking_finds_the_same_fields(
        text in "(a|b|1|#Fields: a b|\\\\|,|;|\"| |\t|#|\n|\n|\r|\r\n|\\{\"a\":1\\}|\u{feff}){0,30}",
        arguments in "(--unescape )?--field (1 --no-header|2 --header|a) (-|t\\.csv|--separator space t\\.csv)",
        chunk_bytes in 1_usize..9,
    ) {
        let place = |events: Vec<String>| events.iter().map(|it| it.split(';').next().map(str::to_owned)).collect::<Vec<_>>();
        prop_assert_eq!(place(events(&arguments, &text, chunk_bytes)), place(events(&arguments, &text, ALL)));
    }
}
