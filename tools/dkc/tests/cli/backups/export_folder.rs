//! Tests `dkc export --all`, `dkc import --all`, and the periods that commands choose.

use std::fs;
use std::path::Path;

use dkc::host::ClosedPort;
use dkc::types::ids::UnixSeconds;

use super::{DAY, START, Site};
use crate::stalls::with_short_timeout;

impl Site {
    /// Exports three files with keys, and returns the path of the folder.
    fn export(&self) -> String {
        for line in [
            "incr first 12345",
            "namespace create daily --every 1d --keep 3 --max 900",
            "-n daily --at 2d incr past 500",
            "-n daily incr present 700",
            "export --all nested/export",
        ] {
            self.printed(line);
        }
        self.folder.path().join("nested/export").display().to_string()
    }

    /// A site in which a command has begun to count 5,000 rows with the count 1, and has stopped after the first
    /// request.
    pub(super) fn interrupted(line: &str) -> Site {
        let (site, code, said) = with_short_timeout(2, |timeout| {
            let site = Site::start();
            fs::write(site.folder.path().join("rows.csv"), "key,1\n".repeat(5_000)).expect("written");
            site.printed("namespace create daily --every 1d --keep 3");
            site.server.fill_memory_after(Some(1));
            // The refused request is retried until the timeout.
            let output = site.command(&format!("--timeout {timeout} {line}")).output().expect("dkc runs");
            let (code, said) = (output.status.code(), String::from_utf8(output.stderr).expect("text"));
            if matches!(code, Some(3 | 5)) { Err(said) } else { Ok((site, code, said)) }
        });
        assert!(code == Some(4) && said.contains("use --at 2020-06-1"), "{line}: {code:?}: {said}");
        site.server.fill_memory_after(None);
        site
    }
}

#[test]
fn the_clock_of_the_cluster_chooses_periods() {
    let (from, to) = (Site::start(), Site::start());
    let export = from.export();
    assert_eq!(from.printed("-n daily --at 2020-06-13 list"), "past\t500\n");
    assert_eq!(from.printed("-n daily --at 12h list"), "present\t700\n");
    assert_eq!(from.printed("-n daily --at 37h list"), "past\t500\n");
    to.server.set_time(UnixSeconds(START + DAY));
    to.printed(&format!("import --all {export}"));
    assert_eq!(to.printed("-n daily --at yesterday list"), "present\t700\n");
    assert_eq!(to.printed("-n daily --at 2020-06-12T23:30:00-08:00 list"), "past\t500\n");
    to.printed(&format!("-n daily import {export}/0.csv"));
    assert_eq!(to.printed("-n daily list"), "first\t12345\n");
}

#[test]
fn expired_periods_are_skipped_and_future_periods_refused() {
    let (from, to) = (Site::start(), Site::start());
    let import = format!("import --all {}", from.export());
    to.server.set_time(UnixSeconds(START - DAY));
    to.assert_says(1, &import, "has not begun by the cluster's clock");
    assert_eq!(to.printed("list"), "");
    to.server.set_time(UnixSeconds(START + 2 * DAY));
    to.assert_says(1, &import, "1.csv was skipped");
    assert_eq!(to.printed("-n daily --at 2d list"), "present\t700\n");
}

/// Changes a file, checks that nothing is imported, and restores the file.
#[track_caller]
fn assert_refused(site: &Site, export: &str, file: &str, damage: impl Fn(&str) -> Option<String>, expected: &str) {
    let path = Path::new(export).join(file);
    let intact = fs::read_to_string(&path).expect("exported");
    damage(&intact).map_or_else(|| fs::remove_file(&path), |damaged| fs::write(&path, damaged)).expect("changed");
    site.assert_says(1, &format!("import --all {export}"), expected);
    site.assert_says(1, &format!("import --all --dry-run {export}"), expected);
    assert_eq!(site.printed("list") + &site.printed("namespace list"), "");
    fs::write(&path, intact).expect("restored");
}

fn without_last_bytes(text: &str) -> String {
    text[..text.len() - 3].to_owned()
}

fn first_line(text: &str) -> Option<String> {
    text.split_inclusive('\n').next().map(str::to_owned)
}

#[test]
fn nothing_of_a_damaged_export_is_imported() {
    let (from, to) = (Site::start(), Site::start());
    let export = from.export();
    assert_refused(&to, &export, "2.csv", |text| Some(without_last_bytes(text)), "2.csv: it has 9 bytes, but 12 were");
    assert_refused(&to, &export, "2.csv", |_| Some(String::new()), "2.csv: it has 0 bytes");
    assert_refused(&to, &export, "2.csv", |text| Some(text.replace('7', "6")), "2.csv: its checksum does not match");
    assert_refused(&to, &export, "2.csv", |_| None, "2.csv: No such file");
    assert_refused(&to, &export, "namespaces.json", |_| Some(String::new()), "namespaces.json: it is empty");
    assert_refused(&to, &export, "namespaces.json", first_line, "the export has 3 files");
    assert_refused(&to, &export, "namespaces.json", |text| Some(text.replace(":900", ":90")), "line 2: its checksum");
    to.printed("namespace create daily");
    to.assert_says(4, &format!("import --all {export}"), "namespace daily exists with other settings");
    assert_eq!(to.printed("list"), "");
}

#[test]
fn an_export_without_checksums_is_checked_as_far_as_possible() {
    let site = Site::start();
    let export = site.folder.path().display().to_string();
    let list = "{\"file\":\"0.csv\"}\n{\"file\":\"1.csv\",\"name\":\"a\"}\n";
    for (file, text) in [("namespaces.json", list), ("0.csv", "x,1\n"), ("1.csv", "y,12345\n")] {
        fs::write(site.folder.path().join(file), text).expect("written");
    }
    assert_refused(&site, &export, "1.csv", |text| Some(without_last_bytes(text)), "1.csv: it is truncated");
    assert_refused(&site, &export, "1.csv", |_| None, "1.csv: No such file");
    assert_refused(&site, &export, "namespaces.json", first_line, "does not list 1.csv");
    site.assert_says(0, &format!("import --all {export}"), "has no checksums");
    assert_eq!(site.printed("-n a list"), "y\t12345\n");
}

#[test]
fn a_dry_run_lists_an_export_without_a_server() {
    let (site, closed) = (Site::start(), ClosedPort::new());
    let line = format!("--endpoints {} -o csv import --all --dry-run {}", closed.endpoint(), site.export());
    assert_eq!(site.printed(&line), "0.csv,,,1\n1.csv,daily,1592006400,1\n2.csv,daily,1592179200,1\n");
}

#[test]
fn an_empty_manifest_does_not_block_an_export() {
    let site = Site::start();
    fs::write(site.folder.path().join("namespaces.json"), "").expect("written");
    site.printed("export --all .");
    site.assert_says(1, "export --all .", "already contains an export");
}

#[test]
fn an_import_resumes_in_the_period_where_it_began() {
    let site = Site::interrupted("-n daily import rows.csv");
    site.server.set_time(UnixSeconds(START + DAY));
    site.assert_says(0, "-n daily import rows.csv", "is resumed there");
    assert_eq!(site.printed("-n daily --at 1d list"), "key\t5000\n");
    assert_eq!(site.printed("-n daily list"), "");
    // Once it is complete, the file can be imported into another period.
    site.printed("-n daily --at 2020-06-16 import rows.csv");
    assert_eq!(site.printed("-n daily list"), "key\t5000\n");
}

#[test]
fn an_import_that_was_finished_in_an_earlier_period_needs_a_date() {
    const NOTE: &str = "already imported into the period since";
    // The last one has no earlier period left.
    for (keep, at, first_day, days) in [(3, "", 15, 1), (3, " --at 1d", 14, 1), (1, "", 15, 5)] {
        let site = Site::start();
        fs::write(site.path("bill.csv"), "acme,650\n").expect("written");
        fs::write(site.path("other.csv"), "bolt,1\n").expect("written");
        site.printed(&format!("namespace create bill --every 1d --keep {keep}"));
        let import = |options: &str| site.run(0, &format!("-n bill{at} import {options}")).1;
        let is_quiet = |options: &str| !import(options).contains(NOTE);
        assert!(is_quiet("bill.csv") && is_quiet("bill.csv") && is_quiet("--session job other.csv"));

        site.server.set_time(UnixSeconds(START + days * DAY));
        for add in ["", "--add "] {
            let (_, said) = site.run(4, &format!("-n bill{at} import {add}bill.csv"));
            assert!(
                said.contains(&format!("{NOTE} 2020-06-{first_day}")) && said.contains("use --at 2020-06-"),
                "{said}"
            );
        }
        assert_eq!(site.printed(&format!("-n bill{at} list")), "");
        site.printed(&format!("-n bill --at 2020-06-{} import bill.csv", first_day + days));
        assert!(is_quiet("bill.csv"), "it counts nothing");
        // With --at, the session would have to count into another period than before.
        site.run(if at.is_empty() { 0 } else { 4 }, &format!("-n bill{at} import --session job other.csv"));
        assert_eq!(site.printed(&format!("-n bill{at} list")), "acme\t650\n");

        // Another file, a period that is named, and a namespace that was cleared.
        assert!(is_quiet("other.csv"));
        site.server.set_time(UnixSeconds(START + 6 * DAY));
        assert!(!site.run(0, "-n bill --at 2020-06-21 import bill.csv").1.contains(NOTE));
        site.printed("namespace clear bill");
        assert!(is_quiet("other.csv"));
    }
}

#[test]
fn a_relative_time_does_not_move_an_unfinished_import() {
    let site = Site::interrupted("-n daily --at 1d import rows.csv");
    site.server.set_time(UnixSeconds(START + DAY));
    site.assert_says(1, "-n daily --at 1d import rows.csv", "to resume it, use --at 2020-06-14T00:00:00Z");
    site.printed("-n daily --at 2020-06-14T00:00:00Z import rows.csv");
    assert_eq!(site.printed("-n daily --at 2d list"), "key\t5000\n");
    assert_eq!(site.printed("-n daily --at 1d list"), "");
}

#[test]
fn a_named_count_counts_nothing_twice_in_the_next_period() {
    let site = Site::interrupted("-n daily --at 1d count --session job rows.csv");
    site.server.set_time(UnixSeconds(START + DAY));
    site.assert_says(4, "-n daily --at 1d count --session job rows.csv", "use --at 2020-06-14T00:00:00Z");
    site.printed("-n daily --at 2020-06-14 count --session job rows.csv");
    assert_eq!([site.printed("-n daily --at 2d list"), site.printed("-n daily --at 1d list")], ["key,1\t5000\n", ""]);
}

#[test]
fn an_import_begins_again_once_its_period_has_expired() {
    let site = Site::interrupted("-n daily import rows.csv");
    site.server.set_time(UnixSeconds(START + 4 * DAY));
    site.printed("-n daily import rows.csv");
    assert_eq!(site.printed("-n daily list"), "key\t5000\n");
}

#[test]
fn keys_and_names_are_never_formulas_and_are_imported_exactly() {
    let from = Site::start();
    for key in ["=2+2", "a;=3+3;", "@x\t=1", "rtl\u{202e}", "csi\u{9b}\u{7f}"] {
        from.printed(&format!("incr {key}"));
    }
    let listed = from.printed("list");
    assert!(listed.starts_with("=2+2\t1\n"), "text on standard output is for scripts: {listed}");
    assert!((listed.clone() + &from.printed("-o json list") + &from.printed("-o json top")).is_ascii());
    for file in ["keys.tsv", "keys.csv"] {
        from.printed(&format!("export {file}"));
        let path = from.folder.path().join(file);
        let text = fs::read_to_string(&path).expect("exported");
        assert!(text.is_ascii() && !text.lines().any(|line| line.starts_with(['=', '@'])), "{text}");
        let to = Site::start();
        to.printed(&format!("import {}", path.display()));
        assert_eq!(to.printed("list"), listed);
    }
    assert!(from.printed("-o csv namespace create =1+1").starts_with("\\x3d1+1,"));
}

#[test]
fn keys_that_exceed_one_request_are_read_and_deleted() {
    let site = Site::start();
    let keys: Vec<String> = (0..1_100).map(|number| format!("{number:01000}")).collect();
    site.printed(&format!("incr {} 7", keys[1_099]));
    let expected: String =
        keys.iter().map(|key| format!("{key}\t{}\n", if *key == keys[1_099] { 7 } else { 0 })).collect();
    for command in ["get", "get --local", "delete"] {
        assert!(site.printed(&format!("{command} {}", keys.join(" "))) == expected, "{command}");
    }
    assert_eq!(site.printed("list"), "");
}

#[test]
fn export_and_import_name_their_period() {
    let site = Site::start();
    site.run_all(&["namespace create usage --every month", "namespace create daily --every 1d", "namespace create a"]);
    fs::write(site.path("fix.csv"), "acme,-40\n").expect("written");
    for (scope, start) in [
        ("usage", "2020-06-01 in UTC"),
        ("usage --at 1m", "2020-06-01 in UTC"),
        ("usage --at 2020-05", "2020-05-01 in UTC"),
        ("daily --at 13h", "2020-06-14 00:00:00 UTC"),
    ] {
        site.assert_says(0, &format!("-n {scope} import fix.csv"), &format!("importing into the period since {start}"));
        let (printed, said) = site.run(0, &format!("-n {scope} export -o csv"));
        assert!(printed == "acme,-40\n" && said.contains(&format!("exporting the period since {start}")), "{said}");
    }
    for line in ["import fix.csv", "export", "-n a import fix.csv", "-n a export"] {
        assert!(!site.run(0, line).1.contains("period"), "{line}");
    }
}

#[test]
fn an_export_says_how_many_keys_it_has_escaped() {
    let site = Site::start();
    site.run_all(&["incr a,b", "incr a;=1", "incr café", r"incr C:\temp"]);
    assert!(!site.run(0, "export a.csv").1.contains("escaped"), "quotes change no key");
    site.run_all(&["incr -- -Xy7", "incr +49"]);
    for options in ["a.csv", "-o csv --sorted", "--all folder"] {
        site.assert_says(0, &format!("export {options}"), "2 keys escaped");
    }
    site.assert_says(0, "export a.tsv", "3 keys escaped");
    site.assert_says(0, "export", "1 key escaped");
    site.assert_says(0, "export a.csv", "for a database, export with -o json\n");
    assert!(!site.run(0, "export a.json").1.contains("escaped"));
}
