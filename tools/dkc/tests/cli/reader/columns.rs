//! Tests files with other columns than a key and a count, with and without the options that select columns.

use super::{assert_read, assert_refused, counts, import};

const TEAS: [(&str, i64); 2] = [("sencha", 14), ("assam", 6)];

#[test]
fn a_log_names_its_columns_in_a_directive() {
    let by_name = "--key-column tea --count-column cups t.log";
    let iis = "#Software: tea pot 2\n#Fields: time tea agent cups\n09:15 sencha \"Fox 9\" 14\n#Date: 2026-03-03\n09:16 assam - 6\n";
    for text in [
        iis,
        "#Version: 1.0\n#Fields: time tea agent cups\n09:15\tsencha\tFox 9\t14\n09:16\tassam\t\"\t6\n",
        "#separator \\x09\n#fields\tts\ttea\tcups\n#types\ttime\tstring\tcount\n1.5\tsencha\t14\n2.5\tassam\t6\n#close\t9\n",
        "#Fields: time tea cups\n09:15 sencha 14\n\n#Fields: cups tea\n6 assam\n",
    ] {
        assert_read(by_name, text, &TEAS, &[]);
    }
    assert_read("--key-column 2 --count-column 4 t.log", iis, &TEAS, &[]);
    assert_read(
        by_name,
        "#Fields: tea cups\nsencha 14\nmate -\nassam 6\n",
        &TEAS,
        &["1 row has no count and is skipped: line 3"],
    );

    assert_refused("t.log", iis, &[r#"line 2 names the fields 1 "time", 2 "tea""#, "--key-column"]);
    assert_refused(by_name, "#Fields: tea cups\nsencha 14\nearl grey 6\n", &["line 3", "this row has 3"]);
}

#[test]
fn rows_of_a_log_without_a_count_are_skipped() {
    let by_name = "--key-column tea --count-column cups t.log";
    let added = "#Fields: time tea\n08:00 mate\n08:01 chai\n#Fields: time tea cups\n09:15 sencha 14\n09:16 assam 6\n";
    for arguments in [by_name, "--key-column 2 --count-column 3 t.log"] {
        assert_read(arguments, added, &TEAS, &["2 rows have no count and are skipped; the first is line 2"]);
    }
    let removed = "#Fields: tea cups\nsencha 14\nmate \"\"\nassam 6\n#Fields: time\n09:15\n";
    assert_read(by_name, removed, &TEAS, &["2 rows have no count"]);
    assert_read(by_name, "#Version: 1.0\n  \n#Fields: tea cups\nsencha 14\n \t \nassam 6\n", &TEAS, &[]);
    assert_read("t.log", "#Fields: tea cups\nmate -\n", &[], &["1 row has no count", "no keys"]);

    // The rows that are skipped do not choose the session.
    let suffix = |text| import(by_name, text).expect(text).1.columns;
    assert_eq!(suffix(added), suffix("#Fields: time tea cups\n09:15 sencha 14\n"));

    let error = r#"no row has a count: line 2: line 1 names the fields 1 "tea", 2 "grams""#;
    assert_refused(by_name, "#Fields: tea grams\nassam 80\n", &[error]);
    for (rest, error) in [
        ("#Fields: sort cups\nassam 6\n", "line 3 names the fields"),
        ("#Fields: tea cups cups\nassam 6 6\n", "line 3 names the fields"),
        ("assam\n", "this row has 1"),
        ("#Fields: time tea\n09:15\n", "this row has 1"),
        ("assam 1.2k\n", "line 3: a count is"),
    ] {
        assert_refused(by_name, &format!("#Fields: tea cups\nsencha 14\n{rest}"), &[error]);
    }
}

#[test]
fn a_stray_quote_is_a_plain_character_unless_the_log_quotes_its_fields() {
    let by_name = "--key-column tea --count-column cups t.log";
    let log = |rows: &str| format!("#Fields: tea query agent cups\n{rows}");
    for row in ["assam - \"Fox/9+(X11) 6", "assam \"a=1 Fox\" 6", "assam \"a\"b \" 6", "assam \"a\\\" Fox 6"] {
        assert_read(by_name, &log(&format!("sencha \"q\" Fox 14\n{row}\n")), &TEAS, &[]);
    }
    assert_read("--key-column agent --count-column cups t.log", &log("assam - \"Fox 6\n"), &[("\"Fox", 6)], &[]);

    // The last row is cut short, and its words happen to be as many as the names.
    assert_refused(by_name, &log("sencha - \"Fox 9\" 14\nassam - \"Fox 9"), &["line 3: a quote is not closed"]);
    assert_refused(by_name, &log("assam \"Fox 6\n"), &["line 2: a quote is not closed"]);
}

#[test]
fn rows_of_a_table_without_a_count_are_skipped_if_the_count_column_is_chosen() {
    let by_name = "--key-column tea --count-column cups t.csv";
    let footer = "tea,cups,remark\nsencha,14,\nassam,6,strong\nOnly two teas are shown,,\n";
    assert_read(by_name, footer, &TEAS, &["1 row has no count and is skipped: line 4"]);
    for text in [
        "tea,cups,remark\nmate,,\nchai,-,sweet\n,,unknown\nsencha,14,\nassam,6,\n",
        "tea;share;cups\nmate;0,1;\nchai;0,2; - \nrooibos;;\"\"\nsencha;0,4;14\nassam;0,3;6\n",
        "tea cups\nmate -\nchai -\nsencha 14\nrooibos -\nassam 6\n",
    ] {
        assert_read(by_name, text, &TEAS, &["3 rows have no count and are skipped; the first is line 2"]);
    }

    // The sample from which the layout is detected has no count at all.
    let sparse = "mate,green,\n".repeat(2_000) + "sencha,green,14\nassam,black,6\n";
    let titled = format!("tea,colour,cups\n{sparse}");
    let by_number = "--key-column 1 --count-column 3 t.csv";
    assert_read(by_name, &titled, &TEAS, &["2,000 rows"]);
    assert_read(by_number, &titled, &TEAS, &["is the header", "2,000 rows"]);
    assert_read(by_number, &sparse, &TEAS, &["2,000 rows"]);

    assert_refused("t.csv", "tea,count\nsencha,14\nmate,-\n", &["line 3", "has no count; with --count-column"]);
    assert_refused(by_name, "tea,cups,remark\nmate,,\nchai,-,\n", &["no row has a count: line 2"]);
    assert_refused("--key-column 1 --count-column 2 t.csv", "sencha;14;0,7\nmate;;0,3\n", &["several ways"]);
    for (row, error) in [
        ("chai", "this row has 1"),
        ("chai,", "this row has 2"),
        ("chai,,6,", "this row has 4"),
        ("chai,1.2k,", "a count is"),
    ] {
        assert_refused(by_name, &format!("{footer}{row}\n"), &["line 5", error]);
    }
}

#[test]
fn objects_without_a_count_are_skipped_if_the_count_field_is_chosen() {
    let by_name = "--key-column tea --count-column order.cups t.json";
    let objects = [
        r#"{"tea":"sencha","order":{"cups":14}}"#,
        r#"{"message":"the kettle is on"}"#,
        r#"{"tea":"mate","order":{"cups":null}}"#,
        r#"{"tea":"chai","order":{"cups":"-"}}"#,
        r#"{"tea":"assam","order":{"cups":6}}"#,
    ];
    let lines = objects.join("\n");
    assert_read(by_name, &lines, &TEAS, &["3 rows have no count and are skipped; the first is line 2"]);
    assert_read(by_name, &format!("[{}]", objects.join(",")), &TEAS, &["the first is object 2"]);

    assert_refused("--key-column tea --count-column cups t.json", &lines, &["no row has a count", r#""order.cups""#]);
    assert_refused("--key-column tea t.json", r#"{"tea":"mate"}"#, &[r#"line 1: field "count" is missing"#]);
    for (line, error) in
        [(r#"{"tea":"chai","order":{"cups":"1.2k"}}"#, "a count is"), (r#"{"tea":"chai","ord"#, "is not JSON")]
    {
        assert_refused(by_name, &format!("{lines}\n{line}"), &["line 6", error]);
    }
}

#[test]
fn keys_that_look_like_directives_are_keys() {
    assert_read("t.csv", "#Fields: tea cups,14\n#tea,6\n", &[("#Fields: tea cups", 14), ("#tea", 6)], &[]);
    assert_read("t.txt", "#fields\t14\n#tea\t6\n", &[("#fields", 14), ("#tea", 6)], &[]);
}

#[test]
fn a_field_that_was_not_selected_is_no_deadline() {
    let text = "{\"tea\":\"sencha\",\"cups\":14,\"expires_at_millis\":\"soon\"}\n{\"tea\":\"assam\",\"cups\":6}\n";
    let (found, _) = import("--key-column tea --count-column cups t.jsonl", text).expect("it is read");
    assert_eq!(found, counts(&TEAS));
}

#[test]
fn an_ambiguous_file_is_refused_with_its_columns_and_the_options_to_use() {
    for (file, text, columns) in [
        ("t.tsv", "sencha\t14\t250\nassam\t6\t80\n", r#"line 1 has the columns 1 "sencha", 2 "14", 3 "250""#),
        ("t.txt", "1\tsencha\t14\n2\tassam\t6\n", r#"1 "1", 2 "sencha", 3 "14""#),
        ("t.txt", "sencha\tgreen\t14\n", r#"3 "14""#),
        ("t.txt", "1 sencha 14\n2 assam 6\n", r#"a space as the separator"#),
        ("t.tsv", "tea\tcups\n1\tsencha\t14\n2\tassam\t6\n", r#"2 "sencha""#),
        ("t.csv", "tea;cups;share\nsencha;14;0,7\nassam;6;0,3\n", r#"1 "tea", 2 "cups", 3 "share""#),
        ("t.csv", "# Teas\n\ntea,count,grams\nsencha,14,250\n", r#"line 3 has the columns 1 "tea""#),
        ("t.csv", "key,count,count\nsencha,14,250\n", r#"3 "count""#),
        ("t.csv", "total_views,article\n14,301\n6,302\n", r#"1 "total_views", 2 "article""#),
        ("t.csv", "14,sencha\n6,assam\n", r#"1 "14", 2 "sencha""#),
        ("t.txt", "1,200\n3,400\n", "either may be the count"),
        ("t.txt", "sencha 1,200\nassam 3,400\n", "several ways"),
        ("t.jsonl", r#"{"tea":{"name":"sencha"},"cups":14}"#, r#"the fields are "cups", "tea.name""#),
    ] {
        assert_refused(file, text, &[columns, "--key-column", "--count-column"]);
    }
    assert_refused("--key-column 1 --count-column 2 t.csv", "sencha;14;0,7\n", &["several ways", "--separator"]);
    assert_refused("t.csv", "\"sencha\",\"14\",\"assam\",\"6\"\n", &["redis-cli --raw"]);
}

#[test]
fn columns_are_selected_by_name_or_number() {
    let by_name = "--key-column tea --count-column cups t.csv";
    for text in [
        "rank,tea,cups,share\n1,sencha,14,70%\n2,assam,6,30%\n",
        "Rank;Tea;Cups;Share\n1;sencha;14;0,7\n2;assam;6;0,3\n;;;\n",
        "\u{feff}\"cups\"\t\"remark\"\t\"tea\"\n14\t\"hot,\ngreen\"\tsencha\n6\t\tassam",
        "rank, tea, cups\n1, sencha, 14\n2, assam, 6\n",
        ",tea,cups,\n,sencha,14,\n,assam,6,\n",
        "sep=:\nrank:tea:cups\n1:sencha:14\n2:assam:6\n",
        "rank|tea|cups\n1|sencha|14\n2|assam|6\n",
        "rank  tea     cups\n   1  sencha    14\n   2  assam      6\n",
        "#tea,cups,remark\nsencha,14\nassam,6,strong\n",
    ] {
        assert_read(by_name, text, &TEAS, &[]);
    }
    let titled = "Sales,,\nMarch,,\n,,\nrank,tea,cups\n1,sencha,14\n2,assam,6\n";
    assert_read(by_name, titled, &TEAS, &["lines 1 to 2 are skipped"]);
    let by_number = "--key-column 2 --count-column 3 t.txt";
    assert_read(by_number, titled, &TEAS, &["lines 1 to 2", r#"keys are in column "tea", the counts in "cups""#]);
    assert_read(by_number, "1\tsencha\t14\r2\tassam\t6\r", &TEAS, &[]);
    assert_read("--count-column 1 t.csv", "14,sencha\n6,assam\n", &TEAS, &[]);
    assert_read("--separator : t", "sencha: 14\nassam: 6\n", &TEAS, &[]);
    assert_read("--key-column 1 --key-column 2 --count-column 3 t", "hot\ttea\t2\n", &[("hot\ttea", 2)], &[]);
}

#[test]
fn numbers_can_be_names_of_columns() {
    let years = "tea,2025,2026\nsencha,9,14\nassam,1,6\n";
    assert_read("--key-column 1 --count-column 2026 t.csv", years, &TEAS, &[]);
    assert_read("--key-column 1 --count-column 3 --header t.csv", years, &TEAS, &[]);
    let weeks = "tea,1,2\nsencha,14,3\nassam,6,4\n";
    assert_read("--key-column tea --count-column 2 t.csv", weeks, &TEAS, &[r#"the counts in "1""#]);
}

#[test]
fn two_unambiguous_columns_need_no_options() {
    assert_read("t.txt", "sencha 14\nassam 6\n", &TEAS, &[]);
    assert_read("t", "sencha|14\nassam|6\n", &TEAS, &[]);
    assert_read("t", "sencha,14\nassam,6\n", &TEAS, &[]);
    assert_read("t", "{\"key\":\"sencha\",\"count\":14}\n", &TEAS[..1], &[]);
    assert_read("t.csv", "tea,sum(cups_7d)\nsencha,14\nassam,6\n", &TEAS, &[r#"the counts in "sum(cups_7d)""#]);
    assert_read("t.csv", "status,hits\n404,14\n", &[("404", 14)], &[r#"keys are in column "status""#]);
    let commented = "# Teas, by cups\n# Year, 2026\n\nkey,count\nsencha,14\n# black\nassam,6\n";
    assert_read("t.csv", commented, &TEAS, &["lines 1 to 2 are skipped", "line 6 is skipped"]);
    assert_read("t.csv", "# Teas\n#green,14\n", &[("#green", 14)], &["line 1 is skipped"]);
    assert_read("t.csv", "sep=;\rsencha;14\r", &TEAS[..1], &[]);
    assert_read("--key-column tea --count-column cups t.csv", "", &[], &["no keys"]);
    assert_read("t.csv", "# a,007\n#b,-0\n", &[("# a", 7), ("#b", 0)], &[]);
}

#[test]
fn a_row_that_does_not_fit_is_refused_with_its_own_line() {
    assert_refused("t.csv", "tea,count\n,3\nassam,6\n", &["line 2: the key is empty"]);
    assert_refused("t.csv", "# Teas\n\ntea,count(*)\nsencha,14\nassam,NULL\n", &["line 5", "with --count-column"]);
    assert_refused("t.tsv", "sencha\t14\nassam\t6\t80\nmate\t1\n", &["line 2: a key and a count"]);
    let options = "--key-column tea --count-column cups t.csv";
    let table = |row: &str| format!("tea,cups,remark\nsencha,14,\n{row}\nassam,6,\nmate,2,\n");
    assert_refused(options, &table("chai,1,200,"), &["line 3: the table has 3 columns, but this row has 4"]);
    assert_refused(options, &table("chai,1,\"sweet"), &["line 3: a quote is not closed"]);
    assert_refused(options, "tea,cups,remark\nchai,1,\"x\nmate,2,\"y\"\n", &["line 2: the quotes"]);
    assert_refused(options, "tea,mugs,remark\nsencha,14,\n", &[r#"there is no column "cups""#, r#"2 "mugs""#]);
    assert_refused(options, "tea,cups,cups\nsencha,14,1\n", &[r#"several columns are named "cups""#]);
    assert_refused("--key-column 1 --count-column 9 t.csv", "sencha,14,1\n", &["there is no column 9"]);
}

#[test]
fn rows_without_a_key_are_skipped_if_the_key_column_is_chosen() {
    let by_name = |file: &str| format!("--key-column tea --count-column cups {file}");
    let one = ["1 row has no key and is skipped, with a total count of 70: line 3"];
    for (file, text) in [
        ("t.csv", "tea,cups\nsencha,14\n,70\nassam,6\n"),
        ("t.csv", "cups,tea\n14,sencha\n70,\n6,assam\n"),
        ("t.csv", "rank, tea, cups\n1, sencha, 14\n2, , 70\n3, assam, 6\n"),
        ("--trim t", "tea|cups\nsencha |14\n   |70\nassam|6\n"),
        ("t.tsv", "tea\tcups\tremark\nsencha\t14\t\n\t70\t\nassam\t6\t\n"),
        ("t.log", "#Fields: tea cups\nsencha 14\n\"\" 70\nassam 6\n"),
        ("t.jsonl", "{\"tea\":\"sencha\",\"cups\":14}\n\n{\"tea\":null,\"cups\":70}\n{\"tea\":\"assam\",\"cups\":6}\n"),
    ] {
        assert_read(&by_name(file), text, &TEAS, &one);
    }

    // They may be most of the rows, and do not choose the session.
    let most = "tea;cups;grams\n;1;0\n;2;0\nsencha;14;0\n;-9;0\nassam;6;0\n";
    let note = "3 rows have no key and are skipped, with a total count of -6; the first is line 2";
    assert_read(&by_name("t.csv"), most, &TEAS, &[note]);
    assert_read("--key-column 1 --count-column 2 t.csv", most, &TEAS, &["is the header", note]);
    let suffix = |text| import(&by_name("t.csv"), text).expect(text).1.columns;
    assert_eq!(suffix(most), suffix("tea;cups;grams\nsencha;14;0\n"));
}

#[test]
fn other_rows_without_a_key_are_refused() {
    let options = "--key-column tea --count-column cups t.csv";
    let table = |row: &str| format!("cups,tea,remark\n14,sencha,\n{row}\n6,assam,\n2,mate,\n");
    assert_refused("--count-column cups t.csv", "tea,cups\nsencha,14\n,70\n", &["line 3", "with --key-column"]);
    assert_refused(options, "tea,cups\n,14\n,6\n", &["no row has a key"]);
    assert_refused(options, &table("70"), &["line 3: the table has 3 columns, but this row has 1"]);
    assert_refused(options, &table("70,"), &["line 3", "this row has 2"]);
    assert_refused(options, "tea,cups,remark\nsencha,14,a\n,7\nassam,6,b\n", &["line 3", "this row has 2"]);
    assert_refused(options, &table("70,,a,b"), &["line 3: the table has 3 columns, but this row has 4"]);
    assert_refused(options, &table("many,,"), &["line 3: a count is"]);
    assert_refused(options, &table("70,,\"x\n1,chai,\"y\""), &["line 3: the quotes"]);
}

#[test]
fn an_object_that_omits_the_chosen_key_field_is_skipped_like_one_with_null() {
    let options = "--key-column customer --count-column n t.json";
    let objects = [r#"{"customer":"acme","plan":"pro","n":5}"#, r#"{"plan":"pro","n":2}"#];
    let lines = objects.join("\n");
    let note = "1 row has no key and is skipped, with a total count of 2";
    assert_read(options, &lines, &[("acme", 5)], &[&format!("{note}: line 2")]);
    assert_read(options, &format!("[{}]", objects.join(",")), &[("acme", 5)], &[&format!("{note}: object 2")]);
    assert_read(&format!("--key-column plan {options}"), &lines, &[("pro\tacme", 5)], &[note]);

    // A misspelled field is missing from all objects.
    for keys in ["--key-column client", "--key-column plan --key-column client"] {
        let expected = ["no row has a key", r#"there is no field "client"; the fields are "customer""#];
        assert_refused(&format!("{keys} --count-column n t.json"), &lines, &expected);
    }
    assert_refused("t.jsonl", "{\"key\":\"a\",\"count\":1}\n{\"count\":1}\n", &["line 2", "is expected"]);
}

#[test]
fn a_quoted_cell_after_the_sample_is_refused_with_the_option_that_reads_it() {
    let options = "--key-column item --count-column n";
    for (header, plain, quoted, key) in [
        ("item\tnote\tn", "bolt\tsmall\t1", "nut\t\"two\nlines\"\t5", "nut"),
        ("item\tn\tnote", "bolt\t1\tsmall", "nut\t5\t\"three\nshort\nlines\"", "nut"),
        ("item\tnote\tn", "bolt\tsmall\t1", "nut\t\"a\ttab\"\t5", "nut"),
        ("item\tnote\tn", "bolt\tsmall\t1", "nut\t\"a\ttab and\na line\"\t5", "nut"),
        ("item\tn", "long bolt\t1", "\"two\nlines\"\t5", "two\nlines"),
        ("item n", "long-bolt 1", "\"wing nut\" 5", "wing nut"),
    ] {
        let text = format!("{header}\n{}{quoted}\n", format!("{plain}\n").repeat(3_000));
        assert_refused(&format!("{options} t.tsv"), &text, &["begin in line 3002", "use --format csv"]);
        let (rows, _) = import(&format!("{options} --format csv t.tsv"), &text).expect(quoted);
        assert_eq!((rows.len(), rows.last()), (3_001, Some(&(key.into(), 5))), "{quoted}");
    }

    // An open quote is not a fault by itself, and a row without one gets no such advice.
    let table = |row: &str| format!("item\tnote\tn\n{}{row}\n", "bolt\tsmall\t1\n".repeat(3_000));
    let read = |row| import(&format!("{options} t.tsv"), &table(row)).map(|(rows, _)| rows.len());
    assert_eq!(read("nut\t\"as new\t5"), Ok(3_001));
    assert!(read("nut\t5").is_err_and(|error| !error.contains("--format csv")));
}

#[test]
fn a_row_without_a_key_does_not_decide_the_separator() {
    let options = |rest: &str| format!("--key-column 1 --count-column 2 {rest}");
    for (text, meant) in [
        ("sencha,14,Tier 2\n,70,Tier 1\nassam,6,Tier 2\n", "comma"),
        ("sencha|14|Tier 2\n|70|Tier 1\nassam|6|Tier 2\n", "pipe"),
        ("sencha;14;1,5\n;70;2,5\nassam;6;3,5\n", "semicolon"),
    ] {
        for file in ["t.csv", "t.txt"] {
            assert_refused(&options(file), text, &["several ways", "--separator"]);
            assert_read(&options(&format!("--separator {meant} {file}")), text, &TEAS, &["1 row has no key"]);
        }
    }
}

#[test]
fn json_fields_are_selected_by_their_path() {
    let options = "--key-column .tea.name --count-column cups t.json";
    let objects = [r#"{"tea":{"name":"sencha"},"cups":14,"found":false}"#, r#"{"tea.name":"assam","cups":"6"}"#];
    assert_read(options, &objects.join("\n"), &TEAS, &[]);
    assert_read(options, &format!("[\n{}\n]", objects.join(",\n")), &TEAS, &[]);
    assert_read("--key-column 2 --count-column 1 t.jsonl", "[14,\"sencha\"]\n[6,\"assam\"]\n", &TEAS, &[]);
    assert_read("--key-column id t.jsonl", r#"{"id":404,"count":14}"#, &[("404", 14)], &[]);
    assert_refused(options, r#"{"tea":null,"cups":1}"#, &["line 1: the key is empty"]);
    assert_refused(options, r#"{"tea":{"name":[]},"cups":1}"#, &["is an array"]);
    assert_refused(options, r#"{"tea":{"name":123456789012345678901},"cups":1}"#, &["too large"]);
    assert_refused(options, r#"{"tea":{"name":"a"},"cups":9007199254740993.0}"#, &["may have been rounded"]);
}

#[test]
fn the_session_name_depends_on_the_columns_and_not_on_their_spelling() {
    let suffix = |arguments: &str, text: &str| import(arguments, text).expect(arguments).1.columns;
    let table = "tea,cups,grams\nsencha,14,250\n";
    let cups = suffix("--key-column tea --count-column cups t.csv", table);
    assert_eq!(cups, Some("separator 44 key 1 count 2".to_owned()));
    assert_eq!(cups, suffix("--key-column 1 --count-column 2 --separator , t", table));
    assert_ne!(cups, suffix("--key-column tea --count-column grams t.csv", table));
    let object = r#"{"key":"sencha","count":14,"grams":250}"#;
    assert_eq!(suffix("--count-column .grams t.json", object), Some("json key key count grams".to_owned()));
    for (arguments, text) in [
        ("t.csv", "sencha,14\n"),
        ("--key-column tea --count-column cups t.csv", "tea,cups\nsencha,14\n"),
        ("--key-column key --count-column count t.json", object),
    ] {
        assert_eq!(suffix(arguments, text), None, "{arguments}");
    }
}

#[test]
fn messages_have_no_control_characters_of_the_file() {
    for (file, text) in [
        ("t.csv", "\\\\a\x1b[2J,1\n"),
        ("t.csv", "# \x1b[2J\na\x1b[2J ,1\n"),
        ("t.csv", "a,b\x1b[2J,c\n"),
        ("t.csv", "sep=\x1b\na\n"),
        ("t.json", r#"{"\u001b[2J":1}"#),
        ("t.json", "[\x1b[2J]"),
    ] {
        let said = import(file, text).map_or_else(|error| error, |(_, findings)| findings.notes.concat());
        assert!(said.contains("1b") && !said.contains('\x1b'), "{said:?}");
    }
}

#[test]
fn padding_is_trimmed_on_request() {
    let padded = " sencha |  14\n assam  |   6\n\n";
    assert_read("--trim --separator pipe t", padded, &TEAS, &[]);
    assert_read("--trim --key-column 1 --key-column 2 --count-column 3 t.csv", "a , b ,5\n", &[("a,b", 5)], &[]);
    assert_read("--trim t", "     14  sencha\n      2  \n      6 assam \n", &TEAS, &[]);
    assert_read("--trim t.json", r#"[{"key":" sencha","count":14},{"key":"assam\t","count":6}]"#, &TEAS, &[]);
    assert_refused("--trim t.csv", "sencha,14\n  ,6\n", &["line 2: the key is empty"]);
    let numbers = "    200 |  14\n    404 |   6\n";
    assert_refused("--trim t", numbers, &["either may be the count"]);
    assert_read("--trim --separator pipe t", numbers, &[("200", 14), ("404", 6)], &[]);
}

#[test]
fn a_part_of_a_quoted_column_is_no_key() {
    let text = "14 sencha \"very hot water\"\n6 assam \"some cold milk\"\n";
    assert_refused(
        "--separator space --key-column 4 --count-column 1 t.csv",
        text,
        &["line 1", "part of a quoted text"],
    );
    assert_read("--separator space --key-column 2 --count-column 1 t.csv", text, &TEAS, &[]);
}

#[test]
fn a_quoted_text_between_spaces_is_one_column() {
    let text = "\"green  tea\"   14\n\"\"\"a\"\"\" 6\nassam 2\n";
    for arguments in ["--separator space t.csv", "--separator space t.txt"] {
        assert_read(arguments, text, &[("green  tea", 14), ("\"a\"", 6), ("assam", 2)], &[]);
        assert_refused(arguments, &format!("{text}\"black tea 3\n"), &["line 4"]);
    }
    let text = "\"hot water\" sencha 14 1\n\"cold milk\" assam 6 2\n";
    assert_read("--separator space --key-column 2 --count-column 3 t.csv", text, &TEAS, &[]);
    assert_refused("--separator space --key-column 3 --count-column 4 t.txt", text, &["use --format csv"]);
}

const REQUESTS: &str = "a \"GET /a HTTP/1.1\" 200 5120 410 5400\nb \"GET /b HTTP/1.1\" 304 - 520 180\n";

#[test]
fn quotes_that_change_the_columns_need_an_option() {
    let read = |column: u8, file: &str| format!("--separator space --key-column 1 --count-column {column} {file}");
    for file in ["t.csv", "t.log"] {
        let readings = r#"line 1 has the key "a" and the count "410" with quotes, but the key "a" and the count "200""#;
        assert_refused(&read(5, file), REQUESTS, &[readings, "use --format csv", "use --no-quotes"]);
        assert_read(&read(5, &format!("--format csv {file}")), REQUESTS, &[("a", 410), ("b", 520)], &[]);
        for option in ["--no-quotes", "--format text"] {
            assert_read(&read(5, &format!("{option} {file}")), REQUESTS, &[("a", 200), ("b", 304)], &[]);
        }
    }
    assert_refused(&read(4, "t.log"), "a \"x y\" 1 1\nb \"x y\" 2 -\n", &["line 2 has no count with quotes"]);
    assert_refused("--key-column 4 --count-column 1 t.log", "14 \"x y\" sencha green\n", &[r#"the key "green""#]);
    assert_refused("--key-column 1 --count-column 4 t.tsv", "sencha\t\"x\ty\"\t14\t250\n", &[r#"the count "250""#]);

    // A bad row does not select another column, and neither does a column without counts.
    assert_refused(&read(4, "--format csv t.log"), "a \"x y\" 1 -\n", &["no row has a count"]);
    assert_refused(&read(5, "--format csv t.log"), &REQUESTS.replace("520", "n/a"), &["line 2: a count is"]);
    assert_refused(&read(5, "--format csv t.log"), &REQUESTS.replace("1\" 304", "1 304"), &["line 2"]);
}

#[test]
fn quotes_that_change_no_column_need_no_option() {
    for file in ["t.csv", "t.log"] {
        let read = |column: u8| format!("--separator space --key-column 1 --count-column {column} {file}");
        assert_read(&read(2), "sencha 14 \"hot water\"\nassam 6 \"cold milk\"\n", &TEAS, &[]);

        // These fit only without quotes.
        assert_read(&read(2), "sencha 14 \"hot\nassam 6 cold\n", &TEAS, &[]);
        assert_read(&read(8), REQUESTS, &[("a", 5400), ("b", 180)], &[]);
        assert_read(&read(4), "sencha \"hot water\" 14 /green\nassam \"cold milk\" 6 -\n", &TEAS, &[]);
    }
    assert_read("--format csv --key-column 2 --count-column 1 t", "14 \"a b\"\n", &[("a b", 14)], &[]);
}

#[test]
fn a_key_of_several_columns_may_have_empty_parts() {
    let two = "--key-column 1 --key-column 2 --count-column 3 t.csv";
    assert_read(two, "a,b,1\n,b,2\n,,3\n", &[("a,b", 1), (",b", 2), (",", 3)], &[]);
    assert_read("--key-column tea --count-column cups t.log", "#Fields: tea cups\n- 70\n", &[("-", 70)], &[]);
}

#[test]
fn the_session_name_does_not_depend_on_how_quotes_are_parsed() {
    let text = "tea \"the pot\" cups\nsencha \"very hot\" 14\n";
    for file in ["--format csv t.log", "t.csv", "t.log"] {
        let (_, findings) = import(&format!("--key-column tea --count-column cups {file}"), text).expect(file);
        assert_eq!(findings.columns, Some("separator 32 key 1 count 4".to_owned()));
    }
}

#[test]
fn a_row_whose_stray_quote_swallows_other_rows_is_refused() {
    let options = "--key-column tea --count-column cups t.csv";
    let table = |rows: &str| format!("tea,pot,cups\nsencha,small,14\n{rows}\nassam,small,6\n");
    for rows in
        ["mate,\"2 l,40\nchai,small,300\nrooibos,27\",", "\"mate,big,40\nchai\",small,", "# a,\"b,c\nchai,big,3\nd\""]
    {
        assert_refused(options, &table(rows), &["line 3", "look like rows"]);
    }
    for footer in ["\"Only two teas\nare shown\",,", "\"Green, black, and white\nteas\",,"] {
        assert_read(options, &table(footer), &TEAS, &["1 row has no count"]);
    }
}
