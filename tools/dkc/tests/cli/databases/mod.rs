//! Tests moving counts from databases: the errors for their files, and the results of following the advice.

mod real;
mod servers;

use crate::files::Site;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

type Counts = BTreeMap<String, i64>;

fn counts(rows: &[(&str, i64)]) -> Counts {
    rows.iter().map(|(key, count)| ((*key).to_owned(), *count)).collect()
}

/// The sums of the JSON lines in the output of `dkc`, without the keys that an undone import leaves at 0.
fn counts_in(output: &str) -> Counts {
    let mut counts = Counts::new();
    for row in output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let key = row["key"].as_str().map_or_else(|| format!("base64 {}", row["key_base64"]), str::to_owned);
        *counts.entry(key).or_default() += row["count"].as_i64().expect("a count");
    }
    counts.retain(|_, count| *count != 0);
    counts
}

/// The options that a message advises for a file with escapes, or else for one with plain backslashes.
fn advised_options(said: &str) -> Option<&str> {
    let start = said.find("use --unescape").or_else(|| said.find("use --plain"))? + "use ".len();
    said[start..].split([';', '\n']).next()
}

#[test]
fn the_advice_of_a_refusal_gives_the_correct_counts() {
    for (file, text, expected) in [
        (
            "t.csv",
            "\"bolt\",4\n\"pipe 3/4\\\"\",9\n\"nut\",1\n",
            [("bolt", 4), ("pipe 3/4\"", 9), ("nut", 1)].as_slice(),
        ),
        ("t.csv", "\"5\\\" nail\",4\n", &[("5\" nail", 4)]),
        ("t.tsv", "D\\'Arcy\t4\nblue\\tsmall\t2\n", &[("D'Arcy", 4), ("blue\tsmall", 2)]),
        ("t.tsv", "bolt\t4\n\\N\t9\n", &[("bolt", 4)]),
        ("t.csv", "item,n\nout\\x64,4\nlib\\x86,2\n", &[(r"out\x64", 4), (r"lib\x86", 2)]),
    ] {
        let site = Site::with_files(&[(file, text.as_bytes())]);
        let said = site.pipe("", 1, &format!("import {file}"));
        let option = if text.starts_with("item") { "--plain" } else { advised_options(&said).expect("advice") };
        assert!(said.contains(&format!("use {option}")), "{said}");
        site.pipe("", 0, &format!("import {option} --key-column 1 {file}"));
        assert_eq!(counts_in(&site.pipe("", 0, "list -o json")), counts(expected));
    }
}

#[test]
fn keys_that_a_database_has_not_escaped_get_the_advice_to_export_json() {
    for text in ["\"Low\" remastered|4\n", "bolt|4\ntwo\nlines|1\nnut|2\n", "bolt|4\ncarriage\rreturn|1\nnut|2\n"] {
        let said = Site::with_files(&[]).pipe(text, 1, "import --dry-run -");
        assert!(
            said.contains("like psql -At and sqlite3, export the data as JSON") && !said.contains("--unescape"),
            "{said}"
        );
    }
}

#[test]
fn the_advice_for_a_table_with_row_names_gives_all_rows() {
    let site = Site::with_files(&[]);
    let import = "import --dry-run -o json --format csv --key-column 2 --count-column 3 -";
    let text = "\"item\" \"n\"\n\"1\" \"bolt\" 4\n\"2\" \"nut\" 9\n";
    let said = site.pipe(text, 1, &format!("{import} --header"));
    assert!(said.contains("use --skip-lines 1 --no-header"), "{said}");
    let printed = site.pipe(text, 0, &format!("{import} --skip-lines 1 --no-header"));
    assert_eq!(counts_in(&printed), counts(&[("bolt", 4), ("nut", 9)]));
}

#[test]
fn the_option_adds_nothing_to_an_import_that_was_correct() {
    let site = Site::with_files(&[("t.tsv", b"SALES\\\\kim\t4\n")]);
    site.assert_says(0, "import t.tsv", "1 row counted");
    site.assert_says(0, "import --unescape t.tsv", "nothing was counted");
    assert_eq!(counts_in(&site.pipe("", 0, "list -o json")), counts(&[(r"SALES\kim", 4)]));
    site.assert_says(2, "import --unescape --plain t.tsv", "cannot be used with");
}

#[test]
fn a_pipe_that_is_read_again_with_the_option_gets_the_steps_to_undo() {
    let site = Site::with_files(&[]);
    site.pipe("a\\tb\t4\n", 0, "import --session s --plain -");
    let said = site.pipe("a\\tb\t4\n", 4, "import --session s --unescape -");
    assert!(said.contains("if the input is the same") && said.contains("undo.tsv"), "{said}");
}

#[test]
fn count_refuses_escapes_and_repeats_the_option_for_the_rest() {
    let site = Site::with_files(&[("t.tsv", b"SALES\\\\kim\t4\n")]);
    site.assert_says(1, "count --session first --field 1 t.tsv", "use --unescape");
    site.pipe("", 0, "count --session first --field 1 --plain t.tsv");
    site.assert_says(4, "count --session first --field 1 --unescape t.tsv", "another input");

    for (session, field, rest) in [("fields", "--field=1 ", "\t1"), ("lines", "", "")] {
        let site = Site::with_files(&[]);
        let file = site.folder.path().join("t.tsv");
        let count = format!("count --session {session} {field}--unescape t.tsv");
        fs::write(&file, format!("two\\\nlines{rest}\n")).expect("written");
        site.pipe("", 0, &count);

        fs::write(&file, format!("two\\\nlines{rest}\nSALES\\\\kim{rest}\n\\N{rest}\n")).expect("written");
        let resume = format!("count {field}--unescape --skip-lines 2 t.tsv");
        site.assert_says(4, &count, &format!("dkc {resume}\n"));
        site.pipe("", 0, &resume);
        assert_eq!(counts_in(&site.pipe("", 0, "list -o json")), counts(&[("two\nlines", 1), (r"SALES\kim", 1)]));
    }
}
