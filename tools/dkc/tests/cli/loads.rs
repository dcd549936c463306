//! Tests that imports and named counts apply each row once, in one period, even if they are killed, repeated or run
//! concurrently. It is June 2020.

use crate::backups::Site;
use crate::files;
use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};

/// 2020-07-02T00:00:00Z.
const JULY: UnixSeconds = UnixSeconds(1_593_648_000);
/// More rows than a run sends ahead of its replies.
const ROWS: usize = 70_000;

fn monthly() -> Site {
    let site = Site::start();
    site.printed("namespace create usage --every month");
    site
}

/// Starts a command, and returns when it waits for the replies to increments that were applied.
fn start_and_stall(site: &Site, line: &str) -> Child {
    site.server.hold_answers(true);
    let received = site.server.increments_received();
    let mut child = site.command(line).stderr(Stdio::null()).spawn().expect("dkc runs");
    while site.server.increments_received() == received {
        assert!(child.try_wait().expect("a child").is_none(), "{line} has ended");
    }
    child
}

fn kill(site: &Site, mut child: Child) {
    child.kill().and_then(|()| child.wait()).expect("it is killed");
    site.server.hold_answers(false);
}

#[test]
fn a_killed_load_resumes_in_its_period() {
    for command in ["import --session job", "count --field 1 --session job", "import --add", "import"] {
        let site = monthly();
        fs::write(site.path("t.csv"), "acme,1\n".repeat(ROWS)).expect("written");
        let line = format!("-n usage {command} t.csv");
        let child = start_and_stall(&site, &line);
        while site.printed("-n usage list").is_empty() {}
        kill(&site, child);
        site.server.set_time(JULY);
        site.assert_says(0, &line, "the period since 2020-06");
        if command.contains("--session") {
            site.assert_says(0, &line, "has counted all of this");
        }
        assert_eq!(site.printed("-n usage --at 2020-06 list"), format!("acme\t{ROWS}\n"), "{command}");
        assert_eq!(site.printed("-n usage list"), "", "{command}");
        assert_eq!(site.printed("session list").lines().count(), 1, "{command}");
    }
}

#[test]
fn a_session_is_refused_in_another_period() {
    for (command, count) in [("import", "-40"), ("count --field 1", "1")] {
        let site = monthly();
        fs::write(site.path("t.csv"), "acme,-40\n").expect("written");
        let line = |at: &str| format!("-n usage {command} --session t81 t.csv{at}");
        site.printed(&line(" --at 2020-04"));
        for at in [" --at 2020-05", " --at 1d", ""] {
            site.assert_says(4, &line(at), "to resume it there, use --at 2020-04-01T00:00:00Z");
        }
        site.assert_says(0, &line(" --at 2020-04-20"), "has counted all of this");
        let counts = ["04", "05", "06"].map(|month| site.printed(&format!("-n usage --at 2020-{month} list")));
        assert_eq!(counts, [&format!("acme\t{count}\n"), "", ""]);
    }
}

#[test]
fn a_finished_session_counts_nothing_after_its_period_has_expired() {
    let site = Site::start();
    site.printed("namespace create hourly --every 1h --keep 0");
    fs::write(site.path("t.csv"), "acme,1\n").expect("written");
    site.printed("-n hourly import --session job t.csv");
    site.server.set_time(JULY);
    site.assert_says(0, "-n hourly import --session job t.csv", "has counted all of this");
    assert_eq!(site.printed("-n hourly list"), "");
}

#[test]
fn a_load_that_is_refused_as_a_whole_leaves_no_session() {
    let site = Site::of(Server::start_cluster(1, 3));
    site.run_all(&["namespace create usage --every month", "namespace close usage --through 2020-05"]);
    fs::write(site.path("t.csv"), "acme,-40\nbolt,1\ncrux,2\n").expect("written");
    for command in ["import --session fix", "import --add", "import", "count --session fix"] {
        site.assert_says(4, &format!("-n usage --at 2020-05 {command} t.csv"), "the period is closed");
        assert_eq!(site.printed("session list"), "", "{command}");
    }
    site.printed("-n usage import --session fix t.csv");
    assert_eq!(site.printed("-n usage get acme"), "-40\n");
}

#[test]
fn of_concurrent_imports_of_the_same_keys_only_one_counts() {
    let site = Site::start();
    for round in 0..5 {
        let rows = [format!("a{round},1"), format!("b{round},2"), String::new()];
        let other = format!("c{round},4\n");
        for (name, text) in [("lf.csv", rows.join("\n")), ("crlf.csv", rows.join("\r\n")), ("other.csv", other)] {
            fs::write(site.path(name), text).expect("written");
        }
        let start = |name| site.command(&format!("import {name}")).stderr(Stdio::piped()).spawn().expect("dkc runs");
        let outputs =
            ["lf.csv", "crlf.csv", "other.csv"].map(start).map(|run| run.wait_with_output().expect("it ends"));
        let codes = outputs.each_ref().map(|output| output.status.code().expect("a code"));
        assert!(matches!(codes, [0, 4, 0] | [4, 0, 0]), "{outputs:?}");
        let counts = site.printed(&format!("get a{round} b{round} c{round} -o csv"));
        assert_eq!(counts, format!("a{round},1\nb{round},2\nc{round},4\n"));
    }
    assert!(!site.printed("session list").contains("import-key"));
}

#[test]
fn an_import_is_refused_while_another_one_is_about_to_create_its_keys() {
    let site = Site::start();
    for (name, text) in [("a.csv", "tea,1\nmate,2\n"), ("b.csv", "mate;2\ntea;1\n"), ("c.csv", "chai,3\n")] {
        fs::write(site.path(name), text).expect("written");
    }
    let other = Site::start();
    other.run_all(&["incr tea 8", "export --all all"]);
    // Its rows are not applied yet.
    site.server.fill_memory_after(Some(0));
    let child = start_and_stall(&site, "import a.csv");
    kill(&site, child);
    site.server.fill_memory_after(None);

    let (_, said) = site.run(4, "import b.csv");
    assert!(said.contains("another import with some of these keys"), "{said}");
    site.assert_says(4, &format!("import --all {}", other.path("all")), "another import with some of these keys");
    site.printed("import c.csv");
    site.printed(said.trim_end().split_once("give it up: dkc ").expect("a command").1);
    site.printed("import b.csv");
    site.assert_says(4, "import a.csv", "already exists");
    assert_eq!(site.printed("list --sorted"), "chai\t3\nmate\t2\ntea\t1\n");
}

#[test]
fn half_a_line_of_a_pipe_is_withheld_under_a_session() {
    let site = files::Site::with_files(&[("t", b"file")]);
    let start = "page:1\n".repeat(5_000);
    for (options, end) in [("", "page:12"), (" --field 1", "page:12"), (" --words", "pa")] {
        let said = site.pipe(&format!("{start}{end}"), 1, &format!("count --session s{}{options}", options.len()));
        assert!(said.contains("line 5001 has no line end") && said.contains("--accept-last-line"), "{said}");
    }
    assert!(site.pipe("a,1", 1, "count --session one --field 1").contains("line 1 has no line end"));
    site.assert_counts("page:1,8192\npage,4096\n");
    site.pipe(&format!("{start}page:123\n"), 0, "count --session s0");

    site.pipe("accepted", 0, "count --session a --accept-last-line");
    site.pipe("imported,1", 0, "import --accept-last-line -");
    site.pipe("unnamed", 0, "count");
    site.pipe(r#"{"k":"json"}"#, 0, "count --session j --field k");
    site.pipe("", 0, "count --session f t");
    let ones = "accepted,1\nfile,1\nimported,1\njson,1\npage:123,1\nunnamed,1\n";
    site.assert_counts(&format!("page:1,9096\npage,4096\n{ones}"));
}

#[test]
fn compressed_input_needs_no_last_line_end() {
    let site = Site::start();
    let mut child = site.command("count --session s").stdin(Stdio::piped()).spawn().expect("dkc runs");
    let mut gzip = flate2::write::GzEncoder::new(child.stdin.take().expect("piped"), flate2::Compression::fast());
    gzip.write_all(b"tea").and_then(|()| gzip.finish()).map(drop).expect("dkc reads");
    assert!(child.wait().expect("it ends").success());
    assert_eq!(site.printed("list"), "tea\t1\n");
}

#[test]
fn the_fields_of_a_pipe_that_pauses_are_counted_without_a_whole_sample() {
    let site = Site::start();
    let mut child = site.command("count --field 2").stdin(Stdio::piped()).spawn().expect("dkc runs");
    child.stdin.as_mut().expect("piped").write_all(b"# log\n18:30:00,123 INFO x\n").expect("dkc reads");
    while site.printed("list") != "INFO\t1\n" {
        assert!(child.try_wait().expect("a child").is_none(), "it has ended");
    }
    assert!(child.wait().expect("it ends").success());
}
