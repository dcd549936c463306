//! Tests that an import adds to existing counts only on request, and that pipes and exports arrive whole.

use crate::backups::Site;
use crate::files;
use dkc::client::blocking::Client;
use dkc::client::core::{Delivery, Op};
use dkc::types::ids::Sequence;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::fs;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

const EXISTS: &str = "already exists";

fn client(endpoint: String) -> Client {
    Client::connect(&[endpoint], Duration::from_secs(60)).expect("it runs")
}

#[test]
fn a_file_that_was_saved_again_adds_only_on_request() {
    let site = files::Site::with_files(&[("a.csv", b"tea,5\n"), ("b.csv", b"tea,5\r\n"), ("c.csv", b"mate,1\n")]);
    site.assert_says(0, "import a.csv", "1 row counted");
    site.assert_says(0, "import a.csv", "has counted all of this");
    for _ in 0..2 {
        site.assert_says(4, "import b.csv", r#"the key "tea" already exists, with the count 5; to add"#);
    }
    assert_eq!(site.pipe("", 0, "session list").matches("import-").count(), 1, "a refusal leaves no session");
    site.pipe("", 0, "import c.csv");
    site.assert_counts("tea,5\nmate,1\n");

    for line in ["import --session x b.csv", "import --add b.csv"] {
        site.assert_says(0, line, "1 row counted");
        site.assert_says(0, line, "has counted all of this");
    }
    site.assert_says(0, "import b.csv", "has counted all of this");
    site.assert_counts("tea,15\nmate,1\n");
}

#[test]
fn one_existing_key_refuses_a_long_file_even_with_the_count_0() {
    let rows: String = (0..20_000).map(|row| format!("key {row},1\n")).collect();
    let site = files::Site::with_files(&[("t.csv", format!("{rows}last,1\n").as_bytes())]);
    site.pipe("", 0, "set last 0");
    site.assert_says(4, "import t.csv", r#"the key "last" already exists"#);
    site.assert_counts("last,0\n");
}

#[test]
fn rows_that_outlive_a_clear_are_not_counted_again() {
    let site = Site::start();
    fs::write(site.path("t.csv"), "a,1\nb,1\n").expect("written");
    // An import that runs during a clear leaves the rows that it has sent after it.
    site.run_all(&["namespace create n", "-n n import t.csv", "namespace clear n", "-n n incr b"]);
    site.assert_says(4, "-n n import t.csv", EXISTS);
    site.run_all(&["namespace clear n", "-n n import t.csv"]);
    assert_eq!(site.printed("-n n list --sorted"), "a\t1\nb\t1\n");
}

#[test]
fn an_export_of_everything_is_refused_as_a_whole_if_one_key_exists() {
    let site = Site::start();
    site.run_all(&["incr tea 5", "namespace create a", "namespace create b", "-n b incr tea 7", "export --all d"]);
    site.assert_says(4, "import --all d", EXISTS);
    site.run_all(&["delete tea", "namespace drop a"]);
    site.assert_says(4, "import --all d", "namespace b: refused: the key \"tea\" already exists");
    assert_eq!([site.printed("list"), site.printed("namespace list")], ["", "b\n"]);

    site.run_all(&["import --all --add d", "import --all --add d", "import --all d"]);
    assert_eq!([site.printed("get tea"), site.printed("-n b get tea")], ["5\n", "14\n"]);
}

#[test]
fn an_export_that_has_omitted_event_ids_is_loaded_only_on_request() {
    let (from, to) = (Site::start(), Site::start());
    from.run_all(&["incr tea 5 --id e1", "export --all d"]);
    let import = format!("import --all {}", from.path("d"));
    to.assert_says(4, &import, "use `dkc backup` and `dkc restore`, or accept that with --without-event-ids");
    to.assert_says(0, &format!("{import} --dry-run"), "may lack event ids");
    assert_eq!(to.printed("list"), "");
    to.printed(&format!("{import} --without-event-ids"));
    assert_eq!(to.printed("list"), "tea\t5\n");
}

#[test]
fn a_pipe_that_is_cut_within_a_row_counts_nothing() {
    let site = files::Site::with_files(&[("t.csv", b"c,3")]);
    let start = "a,1\n".repeat(5_000);
    for line in ["import --session s -", "import -"] {
        assert!(site.pipe(&format!("{start}b,25"), 1, line).contains("line 5001 has no line end"));
    }
    site.assert_counts("");
    for _ in 0..2 {
        site.pipe(&format!("{start}b,2500\n"), 0, "import -");
    }
    assert!(site.pipe("b,1\n", 4, "import -").contains(EXISTS));

    // A file is complete, and JSON shows a cut by itself.
    site.pipe("", 0, "import t.csv");
    site.pipe(r#"{"key":"d","count":2}"#, 0, "import -");
    site.assert_counts("a,5000\nb,2500\nc,3\nd,2\n");
}

#[test]
fn a_doubtful_row_refuses_a_file_and_stops_a_pipe() {
    let text = format!("tea,cups\n{}Total,50000\n", "mate,1\n".repeat(50_000));
    let site = files::Site::with_files(&[("t.csv", text.as_bytes())]);
    site.assert_says(1, "count --field tea t.csv", "nothing was counted: t.csv: line 50002: the row with");
    site.assert_counts("");
    let said = site.pipe(&text, 1, "count --field tea");
    for part in ["--totals skip", "50,000 fields counted", "stopped after line 50,001 of standard input"] {
        assert!(said.contains(part), "{said}");
    }
    site.assert_counts("mate,50000\n");
}

#[test]
fn an_unfinished_import_with_other_columns_must_end_first() {
    let text = b"tea,5\n";
    let site = files::Site::with_files(&[("t.csv", text)]);
    let name = format!("import-{:032x}-0123456789abcdef", xxh3_128(text));
    client(site.server.endpoint()).call(Op::OpenTracked { name: name.clone().into() }).expect("it opens");
    site.assert_says(4, "import --add t.csv", "an import of this file with other columns is unfinished");
    site.pipe("", 0, &format!("session forget {name}"));
    site.assert_says(0, "import t.csv", "1 row counted");
}

#[test]
fn nothing_is_sent_under_a_session_without_a_digest() {
    let text = b"tea,5\n";
    let name = format!("import-{:032x}", xxh3_128(text));
    let given = format!("--session {name} t.csv");
    for (is_closed, code, expected) in [(false, 4, "finish it with the program"), (true, 0, "nothing was counted")] {
        let site = files::Site::with_files(&[("t.csv", text), ("long", "a\n".repeat(5_000).as_bytes())]);
        let mut old = client(site.server.endpoint());
        old.open(name.as_bytes()).expect("it opens");
        let mut batch = dkc::client::batch::Batch::new();
        batch.push(b"tea", 5).expect("it has room");
        old.call(Op::Increment { batch, want_values: false, delivery: Delivery::Numbered(Sequence(1)) }).expect("sent");
        if is_closed {
            old.close().expect("it closes");
        }
        for line in ["import t.csv", "import --add t.csv", &format!("import {given}"), &format!("count {given}")] {
            site.assert_says(code, line, expected);
        }
        site.assert_says(code, &format!("count --session {name} long"), expected);
        site.assert_counts("tea,5\n");
    }
}

/// Exports the rows in each format, and checks that an import finds them without an option or a note.
fn assert_exports_come_back(site: &Site, rows: &[(Vec<u8>, i64)]) {
    let mut client = client(site.server.endpoint());
    client.increment_many(rows).expect("counted");
    let sorted = |text: String| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let expected = sorted(site.printed("list"));
    for file in ["t.csv --sorted", "t.tsv --sorted", "t.txt", "t.json"] {
        site.printed(&format!("export {file}"));
        let file = file.split(' ').next().expect("a name");
        let (printed, said) = site.run(0, &format!("import --dry-run {file}"));
        let text = fs::read(site.path(file)).expect("exported");
        assert_eq!((&sorted(printed), said.lines().count()), (&expected, 1), "{}: {said}", text.escape_ascii());
        fs::remove_file(site.path(file)).expect("removed");
    }
    client.delete(&rows.iter().map(|(key, _)| key).collect::<Vec<_>>()).expect("deleted");
}

#[test]
fn exports_with_doubtful_keys_come_back_without_an_option() {
    let site = Site::start();
    let keys = [
        "tea   ",
        " tea",
        "acme;1",
        "a|1",
        "a\t1",
        "\"tea\"",
        "\"5\"\" nail\"",
        "\"\"",
        "\"Best\" of",
        "a,4\nb",
        r"a\tb",
        r"\N",
        r"\\server",
        r"\server",
        r"a\0",
        r#"5\" nail"#,
        r"\x54otal",
        "\u{feff}a",
        "[{\"a",
        "# a",
        "#Fields: a b",
    ];
    for key in keys {
        assert_exports_come_back(&site, &[(key.into(), 200)]);
    }
    assert_exports_come_back(&site, &keys.map(|key| (key.into(), 200)));
    for total in ["total", "total of all", "sum", "west total", "grand total", "Total", "Gesamtergebnis"] {
        assert_exports_come_back(&site, &[("a".into(), 1), ("b".into(), 2), (total.into(), 3)]);
        assert_exports_come_back(&site, &[("a".into(), 1), (total.into(), 3)]);
        assert_exports_come_back(&site, &[("a".into(), 1), ("b".into(), 2), (total.into(), 2)]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: dkc_testkit::size(16, 64), ..ProptestConfig::default() })]

    #[test]
    fn what_is_exported_is_read_back(
        rows in prop::collection::vec(
            (
                prop_oneof![
                    1 => prop::collection::vec(any::<u8>(), 1..20),
                    4 => "[\\\\xN\"',;|\t\r\n =+@#a-c0-2\u{feff}\u{e9}-]{1,8}|sep=|key|BZh91AY&SY|total".prop_map(String::into_bytes),
                ],
                -2_i64..3,
            ),
            1..6,
        ),
    ) {
        assert_exports_come_back(&Site::start(), &rows);
    }
}
