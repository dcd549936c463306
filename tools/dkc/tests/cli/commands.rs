//! Tests the command line against a server in the same process: output and exit codes.

use dkc::host::{ClosedPort, Server, start_http_server};
use dkc::types::error::ErrorCode;
use dkc::types::ids::{Sequence, ShardId, UnixSeconds};
use dkc::wire::frame::FrameKind;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};

use crate::stalls::with_short_timeout;

fn dkc_with_input<A: AsRef<OsStr>>(endpoint: &str, args: &[A], input: &[u8]) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_dkc"))
        .args(args)
        .env("DKC_ENDPOINTS", endpoint)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    // If `dkc` ends early, it closes the pipe. The caller checks its messages.
    let _ = child.stdin.take().expect("piped").write_all(input);
    child.wait_with_output().expect("the binary ends")
}

fn dkc(endpoint: &str, args: &[&str]) -> Output {
    dkc_with_input(endpoint, args, b"")
}

/// Standard output of a call that must succeed without messages.
fn printed(endpoint: &str, args: &[&str]) -> String {
    let output = dkc(endpoint, args);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{args:?}: {stderr}");
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, said: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(said), "{stderr}");
    assert!(output.stdout.is_empty());
}

/// Runs a command that ends at its timeout, against a server from `start`. It has done its work in time if it says
/// `progress`.
#[track_caller]
fn timed_out(start: impl Fn() -> Server, args: &[&str], input: &str, progress: &str) -> (Server, Output) {
    with_short_timeout(2, |timeout| {
        let server = start();
        let output = dkc_with_input(&server.endpoint(), &[&["--timeout", timeout], args].concat(), input.as_bytes());
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        if said.contains(progress) { Ok((server, output)) } else { Err(said) }
    })
}

/// A server that sends only this many replies to requests of a kind.
fn start_holding(kind: FrameKind, replies: u64) -> Server {
    let server = Server::start();
    server.hold_answers_after(kind, replies);
    server
}

#[test]
fn keys_are_incremented_and_read() {
    let server = Server::start();
    server.set_time(UnixSeconds(1_700_000_000));
    let endpoint = server.endpoint();
    assert_eq!(printed(&endpoint, &["incr", "apples"]), "1\n");
    assert_eq!(printed(&endpoint, &["incr", "apples", "-5"]), "-4\n");
    assert_eq!(printed(&endpoint, &["incr", "--escaped", "\\xff", "7", "-o", "csv"]), "\\xff,7\n");
    assert_eq!(printed(&endpoint, &["get", "apples"]), "-4\n");
    assert_eq!(printed(&endpoint, &["get", "pears"]), "0\n");
    assert_eq!(printed(&endpoint, &["get", "apples", "pears"]), "apples\t-4\npears\t0\n");
    assert_eq!(
        printed(&endpoint, &["get", "pears", "-o", "json"]),
        "{\"count\":0,\"found\":false,\"key\":\"pears\"}\n"
    );
    assert_eq!(printed(&endpoint, &["top", "-k", "1", "-o", "csv"]), "\\xff,7\n");
    let recent = dkc(&endpoint, &["top", "1", "--last", "5m", "-o", "csv"]);
    assert_eq!(String::from_utf8_lossy(&recent.stdout), "\\xff,7,0\n");
    let said = String::from_utf8_lossy(&recent.stderr).into_owned();
    assert!(said.contains("since 2023-11-14 22:08:00 UTC: no other key increased; total increase 3"), "{said}");
    assert_eq!(printed(&endpoint, &["top"]), "\\xff\t7\napples\t-4\n");
    assert!(printed(&endpoint, &["status"]).contains(concat!("version ", env!("CARGO_PKG_VERSION"))));
    let raw = [OsStr::new("get"), OsStr::from_bytes(b"\xff")];
    assert_eq!(dkc_with_input(&endpoint, &raw, b"").stdout, b"7\n");
}

#[test]
fn an_empty_list_of_trending_keys_says_how_much_it_may_leave_out() {
    let server = Server::start();
    server.set_time(UnixSeconds(1_700_000_000));
    let endpoint = server.endpoint();
    let lines: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
    assert!(dkc_with_input(&endpoint, &["count"], lines.join("\n").as_bytes()).status.success());
    let note = "no key stands out, but each may have increased by up to 1; total increase 10000";
    assert_fails(&dkc(&endpoint, &["top", "--last", "1h"]), 0, note);

    for (format, expected) in [("json", r#""unlisted_max":1}"#), ("csv", note)] {
        let (output, writer) = std::io::pipe().expect("a pipe");
        let mut watch = Command::new(env!("CARGO_BIN_EXE_dkc"))
            .args(["top", "--last", "1h", "--watch", "-o", format, "--endpoints", &endpoint])
            .stdout(writer.try_clone().expect("a descriptor"))
            .stderr(writer)
            .spawn()
            .expect("the binary runs");
        let line = BufReader::new(output).lines().next().expect("a line").expect("text");
        watch.kill().and_then(|()| watch.wait()).expect("it ends");
        assert!(line.ends_with(expected), "{line}");
    }

    printed(&endpoint, &["incr", "news", "300"]);
    let local = dkc(&endpoint, &["top", "--last", "1h", "--local"]);
    assert_eq!(String::from_utf8_lossy(&local.stdout), "news\t300\t0\n");
    assert!(String::from_utf8_lossy(&local.stderr).contains(" s old"), "{local:?}");
}

#[test]
fn top_with_a_number_as_its_namespace_points_to_k() {
    let server = Server::start();
    let endpoint = server.endpoint();
    assert_fails(&dkc(&endpoint, &["top", "-n", "5"]), 4, "`dkc top -k 5`");
    assert_fails(&dkc(&endpoint, &["top", "-n", "five"]), 4, "`dkc namespace create`");
    assert_fails(&dkc(&endpoint, &["get", "a", "-n", "5"]), 4, "`dkc namespace create`");
    assert!(dkc(&endpoint, &["namespace", "create", "5"]).status.success());
    assert_eq!(printed(&endpoint, &["top", "-n", "5"]), "");
}

#[test]
fn increment_and_topk_are_aliases() {
    let server = Server::start();
    let endpoint = server.endpoint();
    assert_eq!(printed(&endpoint, &["increment", "apples", "3"]), "3\n");
    assert_eq!(printed(&endpoint, &["topk", "1"]), "apples\t3\n");
    assert_eq!(dkc_with_input(&endpoint, &["-o", "csv"], b"increment apples\ntopk\n").stdout, b"apples,4\napples,4\n");
    assert_eq!(dkc(&endpoint, &["delete", "--prefix", "a"]).stderr, b"dkc: 1 key deleted\n");
}

#[test]
fn a_command_whose_output_fails_says_what_it_has_changed() {
    let server = Server::start();
    let said = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(line.split(' ')).env("DKC_ENDPOINTS", server.endpoint());
        command.env("DKC_OPERATOR_KEY", server.operator_key().to_string());
        let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
        let output = command.stdout(full).output().expect("the binary runs");
        assert_fails(&output, 1, "cannot write to standard output: No space left on device");
        String::from_utf8(output.stderr).expect("text")
    };
    for (line, change) in [
        ("incr a", "was counted"),
        ("incr a --id 1", "was counted"),
        ("set b 5", "was set"),
        ("expire b 1h", "was changed"),
        ("delete b", "were deleted"),
        ("namespace create shop", "was created"),
        ("namespace set shop --max 9", "was changed"),
        ("cluster set --balance off", "were changed"),
        ("cluster finalize", "was finalized"),
    ] {
        let said = said(line);
        assert!(said.contains(change) && said.contains("only the output is lost"), "{line}: {said}");
    }
    assert_eq!(printed(&server.endpoint(), &["get", "a", "b"]), "a\t2\nb\t0\n");
    for line in ["get a", "namespace list"] {
        assert!(said(line).starts_with("dkc: cannot write"), "{line} changes nothing");
    }
}

#[test]
fn text_is_counted_across_batches() {
    let server = Server::start();
    let endpoint = server.endpoint();
    let text = "to be, or not\nTo be!\n".repeat(3_000);
    let output = dkc_with_input(&endpoint, &["count", "--words"], text.as_bytes());
    assert_eq!(output.status.code(), Some(0));
    let totals = String::from_utf8(output.stderr).expect("text");
    assert!(totals.starts_with("dkc: 18,000 words counted, ") && totals.lines().count() == 1, "{totals}");
    assert_eq!(printed(&endpoint, &["top", "-o", "csv"]), "be,6000\nTo,3000\nnot,3000\nor,3000\nto,3000\n");
}

#[test]
fn skipped_input_is_reported_and_the_rest_is_counted() {
    let server = Server::start();
    let endpoint = server.endpoint();
    let text = format!("a\n{}\n\nb\n", "k".repeat(1_025));
    let output = dkc_with_input(&endpoint, &["count"], text.as_bytes());
    assert_fails(&output, 1, "-, line 2: a key of over 1024 bytes is skipped");
    assert_fails(&output, 1, "2 lines counted");
    assert_eq!(printed(&endpoint, &["get", "a", "b"]), "a\t1\nb\t1\n");
}

#[test]
fn text_that_is_not_utf8_is_not_reported_as_too_long() {
    let output = dkc_with_input(&Server::start().endpoint(), &["count", "--words"], b"caf\xe9 noir\n");
    assert_fails(&output, 1, "-, line 1: not UTF-8: words are split at the invalid bytes");
    assert!(!String::from_utf8_lossy(&output.stderr).contains("too long"), "{output:?}");
}

#[test]
fn lines_to_skip_that_a_file_does_not_have_are_reported() {
    let server = Server::start();
    let (endpoint, folder) = (server.endpoint(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("log");
    let path = file.to_str().expect("text");
    for (text, skip, code) in [("a\nb\n", "2", 0), ("a\nb", "2", 0), ("a\nb\n", "3", 1), ("a\nb", "3", 1), ("", "1", 1)]
    {
        std::fs::write(&file, text).expect("written");
        let output = dkc(&endpoint, &["count", "--skip-lines", skip, path]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{text:?}: {said}");
        assert_eq!(said.contains(&format!("--skip-lines {skip} skips them all")), code == 1, "{said}");
    }
}

#[test]
fn a_file_that_cannot_be_counted_is_found_before_the_first_is() {
    let server = Server::start();
    let (endpoint, folder) = (server.endpoint(), tempfile::tempdir().expect("a directory"));
    let path = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    std::fs::write(path("good"), "a\n").expect("written");
    std::fs::write(path("book.xlsx"), b"PK\x03\x04\x14\0").expect("written");
    let folder = folder.path().to_str().expect("text");
    for (bad, why) in [
        (path("tpyo"), "No such file"),
        (path("book.xlsx"), "an Excel workbook"),
        (folder.to_owned(), "Is a directory"),
    ] {
        let output = dkc(&endpoint, &["count", &path("good"), &bad]);
        assert_fails(&output, 1, &format!("nothing was counted: {bad}: "));
        assert_fails(&output, 1, why);
        assert_eq!(printed(&endpoint, &["get", "a"]), "0\n");
    }
    let utf16: Vec<u8> = "\u{feff}a\ncaf\u{e9}\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(path("powershell.txt"), utf16).expect("written");
    assert!(dkc(&endpoint, &["count", &path("good"), &path("powershell.txt")]).status.success());
    assert_eq!(printed(&endpoint, &["get", "a", "caf\u{e9}"]), "a\t2\ncaf\u{e9}\t1\n");
}

#[test]
fn utf16_without_a_byte_order_mark_is_refused_by_name() {
    let server = Server::start();
    let (endpoint, folder) = (server.endpoint(), tempfile::tempdir().expect("a directory"));
    for (name, text, args) in [
        ("names", "Müller\nMeier\n", &["count"][..]),
        ("cities", "Москва\nКазань\n", &["count"]),
        ("words", "Müller\nMeier\n", &["count", "--words"]),
        ("names.csv", "Müller,12\nMeier,7\n", &["import"]),
        ("names.tsv", "Müller\t12\nMeier\t7\n", &["import"]),
        ("names.jsonl", "{\"key\":\"Müller\",\"count\":12}\n", &["import"]),
    ] {
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = folder.path().join(name);
        std::fs::write(&file, utf16).expect("written");
        let output = dkc(&endpoint, &[args, &[file.to_str().expect("text")]].concat());
        assert_fails(&output, 1, "nothing was counted");
        assert_fails(&output, 1, "this is text in UTF-16 without a byte order mark: save it as UTF-8");
    }
    assert_eq!(printed(&endpoint, &["top"]), "");
}

#[test]
fn what_is_never_answered_is_unknown() {
    let (_, output) = timed_out(|| start_holding(FrameKind::Increment, 0), &["incr", "a"], "", "dkc resolve ");
    assert_fails(&output, 5, "may have been applied");
    assert_fails(&output, 5, "to find out whether it was applied: dkc resolve 1_1_1_1_");
    // The second request is never answered, so only the first is acknowledged.
    let text = format!("{}{}", "a\n".repeat(896), "b\n".repeat(500));
    let (_, output) = timed_out(|| start_holding(FrameKind::Increment, 1), &["count"], &text, "896 lines counted");
    assert_fails(&output, 5, "896 lines counted");
    assert_fails(&output, 5, "500 lines were sent but got no reply");
}

#[test]
fn a_session_that_does_not_open_has_counted_nothing() {
    let start = || start_holding(FrameKind::OpenSession, 0);
    let (_, output) = timed_out(start, &["count", "--session", "job"], "a\n", "a server was reached");
    assert_fails(
        &output,
        3,
        "no reply arrived in time, although a server was reached; check the cluster with `dkc status`",
    );
}

#[test]
fn refusals_are_counted_and_stop_the_counting() {
    let start = || {
        let server = Server::start_cluster(1, 2);
        server.fill_disk_of(ShardId(2));
        server
    };
    let server = start();
    let client =
        dkc::client::blocking::Client::connect(server.endpoints(), std::time::Duration::from_secs(60)).expect("served");
    let key_of =
        |shard| (0..).map(|number| format!("key{number}")).find(|key| client.shard_of(key.as_bytes()) == shard);
    let (free, full) = (key_of(0).expect("found"), key_of(1).expect("found"));
    let input = format!("{free}\n{full}\n{full}\n{free}\n");
    // If an attempt has no answer yet when the time is up, the outcome is unknown.
    let (_, output) = timed_out(start, &["incr", &full], "", "refused: ");
    assert_fails(&output, 4, "the increment was not applied: refused: ");
    let (_, output) = timed_out(start, &["count"], &input, "refused and not counted");
    assert_fails(&output, 4, "2 lines counted");
    assert_fails(&output, 4, "2 lines were refused and not counted");
}

/// Container managers often pass such variables. The server ignores them, too.
#[test]
fn empty_variables_are_ignored() {
    let server = Server::start();
    // The first command needs no server.
    for (args, expected) in
        [(&["completions", "bash"][..], "_dkc()"), (&["--endpoints", &server.endpoint(), "incr", "a"], "1\n")]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.envs(["DKC_CREDENTIALS", "DKC_ENDPOINTS", "DKC_OUTPUT", "DKC_TIMEOUT"].map(|name| (name, "")));
        let output = command.args(args).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn connections_that_break_cost_no_count_and_double_none() {
    let server = Server::start_breaking(3);
    let text = "to be, or not\nTo be!\n".repeat(7_000);
    let output = dkc_with_input(&server.endpoint(), &["count", "--words"], text.as_bytes());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed(&server.endpoint(), &["top", "-o", "csv"]), "be,14000\nTo,7000\nnot,7000\nor,7000\nto,7000\n");
}

#[test]
fn a_named_session_counts_an_input_once_however_often_it_is_run() {
    let server = Server::start_breaking(4);
    let endpoint = server.endpoint();
    let count = |text: &str| dkc_with_input(&endpoint, &["count", "--session", "job"], text.as_bytes());
    let said = |output: &Output| String::from_utf8_lossy(&output.stderr).into_owned();
    let text = "a\nb\n".repeat(10_000);
    let first = count(&text);
    assert!(first.status.success(), "{}", said(&first));
    assert_eq!(printed(&endpoint, &["get", "a", "b"]), "a\t10000\nb\t10000\n");
    let again = count(&text);
    assert!(again.status.success() && said(&again).contains("dkc: 0 lines counted"), "{}", said(&again));
    assert!(said(&again).contains("20,000 lines were counted before"), "{}", said(&again));
    let shorter = count("a\n");
    assert_eq!(shorter.status.code(), Some(4), "{}", said(&shorter));
    assert!(said(&shorter).contains("another input than this one: that was longer"), "{}", said(&shorter));
    // Input after the extended last request must never be counted without the extension.
    for _ in 0..2 {
        let longer = count(&"a\nb\n".repeat(15_000));
        assert_eq!(longer.status.code(), Some(4), "{}", said(&longer));
        assert!(said(&longer).contains("the input has grown"), "{}", said(&longer));
    }
    assert_eq!(printed(&endpoint, &["get", "a", "b"]), "a\t10000\nb\t10000\n");
}

#[test]
fn other_input_under_a_name_and_an_expired_name_are_refused() {
    let server = Server::start();
    let endpoint = server.endpoint();
    let mut dead =
        dkc::client::blocking::Client::connect(std::slice::from_ref(&endpoint), std::time::Duration::from_secs(60))
            .expect("served");
    dead.open(b"job").expect("served");
    let mut batch = dkc::client::batch::Batch::new();
    batch.push(b"x", 1).expect("fits");
    let delivery = dkc::client::core::Delivery::Numbered(Sequence(1));
    dead.call(dkc::client::core::Op::Increment { batch, want_values: false, delivery }).expect("counted");
    let other = dkc_with_input(&endpoint, &["count", "--session", "job"], b"y\n");
    // The session has no digest, so this run cannot know whether it has the same input.
    assert_fails(&other, 4, "session job is unfinished");
    server.expire_sessions();
    let expired = dkc_with_input(&endpoint, &["count", "--session", "job"], b"x\n");
    assert_fails(&expired, 5, "session job expired before it was complete");
    // The count was 1. If this printed 0, the user would count everything again.
    assert!(!String::from_utf8_lossy(&expired.stderr).contains("counted, "), "{expired:?}");
    let unreadable = dkc(&endpoint, &["count", "--session", "files", "/nonexistent"]);
    assert_fails(&unreadable, 1, "/nonexistent: No such file");
}

#[test]
fn what_is_exported_can_be_imported_once() {
    let (from, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let text = "b\na,b\na,b\n\u{e9}\nsay \"hi\"\nd\ne\nb\n";
    assert!(dkc_with_input(&from.endpoint(), &["count"], text.as_bytes()).status.success());
    assert_eq!(printed(&from.endpoint(), &["incr", "low", "-5"]), "-5\n");
    let expected = printed(&from.endpoint(), &["top", "-k", "100"]);
    for (name, format) in [("counts.csv", "csv"), ("counts.jsonl", "json"), ("counts.txt", "text")] {
        let to = Server::start_breaking(2);
        let file = folder.path().join(name);
        let path = file.to_str().expect("UTF-8");
        let exported = dkc(&from.endpoint(), &["export", "-o", format, path]);
        let said = String::from_utf8_lossy(&exported.stderr).into_owned();
        assert!(exported.status.success() && said.contains("7 keys exported in") && !said.contains("shard"), "{said}");
        let printed_too = dkc(&from.endpoint(), &["export", "-o", format]).stdout;
        assert_eq!(std::fs::read(&file).expect("written"), printed_too);
        for before in [false, true] {
            let imported = dkc(&to.endpoint(), &["import", path]);
            let said = String::from_utf8_lossy(&imported.stderr).into_owned();
            assert!(imported.status.success(), "{said}");
            assert_eq!(said.contains("nothing was counted"), before, "{said}");
            assert_eq!(printed(&to.endpoint(), &["top", "-k", "100"]), expected, "{format}");
        }
        let again = dkc(&to.endpoint(), &["import", "--session", "second", path]);
        assert!(again.status.success());
        assert_eq!(printed(&to.endpoint(), &["get", "b", "low"]), "b\t4\nlow\t-10\n");
    }
    let leftovers = std::fs::read_dir(folder.path()).expect("a directory").count();
    assert_eq!(leftovers, 3);
}

#[test]
fn a_files_name_says_how_it_is_written_and_read() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let (endpoint, path) =
        (server.endpoint(), |name: &str| folder.path().join(name).to_str().expect("text").to_owned());
    assert_eq!(printed(&endpoint, &["incr", "=caf\u{e9}"]), "1\n");
    std::os::unix::fs::symlink("real.CSV", folder.path().join("link.CSV")).expect("a link");
    for (args, name, expected) in [
        (&["export"][..], "counts.CSV", "\\x3dcaf\u{e9},1\n"),
        (&["export"], "link.CSV", "\\x3dcaf\u{e9},1\n"),
        (&["export", "--bom"], "excel.csv", "\u{feff}\\x3dcaf\u{e9},1\n"),
        (&["export"], "counts.Jsonl", "{\"count\":1,\"found\":true,\"key\":\"=caf\u{e9}\"}\n"),
        (&["export"], "counts", "=caf\u{e9}\t1\n"),
        (&["export", "-o", "text"], "text.csv", "=caf\u{e9}\t1\n"),
    ] {
        let exported = dkc(&endpoint, &[args, &[path(name).as_str()]].concat());
        assert!(exported.status.success(), "{}", String::from_utf8_lossy(&exported.stderr));
        assert_eq!(std::fs::read_to_string(path(name)).expect("written"), expected);
        let to = Server::start();
        assert!(dkc(&to.endpoint(), &["import", &path(name)]).status.success());
        assert_eq!(printed(&to.endpoint(), &["top"]), "=caf\u{e9}\t1\n");
    }
    assert!(std::fs::symlink_metadata(path("link.CSV")).expect("there").is_symlink());
    // There are no leftover files.
    assert_eq!(std::fs::read_dir(folder.path()).expect("a directory").count(), 7);
    assert_fails(&dkc(&endpoint, &["export", &path("counts.csv.gz")]), 2, "| gzip >");
    assert_fails(&dkc(&endpoint, &["export", "--bom", &path("x.json")]), 2, "byte order mark");
}

#[test]
fn an_export_scans_a_shard_again_when_the_server_has_lost_the_scan() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let endpoint = server.endpoint();
    // Enough keys for several pieces of a scan.
    let keys: String = (1_000..2_000).map(|key| format!("{key}\n")).collect();
    assert!(dkc_with_input(&endpoint, &["count"], keys.as_bytes()).status.success());
    let file = folder.path().join("counts.txt");
    let path = file.to_str().expect("text");
    for (args, is_file) in [(&["export", path][..], true), (&["export", "--sorted"], false)] {
        server.refuse_next(2, ErrorCode::ScanLost);
        let output = dkc(&endpoint, args);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && said.contains("1,000 keys exported"), "{said}");
        assert_eq!(said.matches("shard 1 is scanned again").count(), 2, "{said}");
        let rows = if is_file { std::fs::read(&file).expect("written") } else { output.stdout };
        let mut rows: Vec<&str> = str::from_utf8(&rows).expect("text").split_inclusive('\n').collect();
        rows.sort_unstable();
        assert_eq!(rows.concat(), keys.replace('\n', "\t1\n"));
    }
    // What a pipe has been given cannot be taken back.
    server.refuse_next(1, ErrorCode::ScanLost);
    let output = dkc(&endpoint, &["export"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(4) && said.contains("an export to a file would start the shard again"),
        "{said}"
    );
    server.refuse_next(usize::from(u8::MAX), ErrorCode::ScanLost);
    assert_fails(&dkc(&endpoint, &["export", path]), 4, "the scan cannot continue");
}

#[test]
fn an_export_keeps_the_permissions_of_the_file_that_it_replaces() {
    let (server, folder) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("counts.csv");
    std::fs::write(&file, "old").expect("written");
    for mode in [0o600, 0o640] {
        std::fs::set_permissions(&file, Permissions::from_mode(mode)).expect("it is ours");
        assert!(dkc(&server.endpoint(), &["export", file.to_str().expect("text")]).status.success());
        let replaced = std::fs::metadata(&file).expect("written");
        assert_eq!((replaced.len(), replaced.permissions().mode() & 0o777), (0, mode));
    }
}

#[test]
fn an_export_ends_when_its_reader_has_seen_enough() {
    let server = Server::start();
    assert!(dkc_with_input(&server.endpoint(), &["count"], b"a\nb\n").status.success());
    let mut child = Command::new(env!("CARGO_BIN_EXE_dkc"))
        .args(["export", "--endpoints", &server.endpoint()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    drop(child.stdout.take());
    assert!(child.wait().expect("the binary ends").success());
}

#[test]
fn export_and_import_errors_name_their_cause() {
    let server = Server::start();
    let endpoint = server.endpoint();
    assert_fails(&dkc(&endpoint, &["export", "/nonexistent/counts.csv"]), 1, "/nonexistent/counts.csv was not written");
    assert_fails(&dkc(&endpoint, &["import", "/nonexistent/counts.csv"]), 1, "/nonexistent/counts.csv: No such file");
    let broken = dkc_with_input(&endpoint, &["import", "--session", "s", "--format", "csv", "-"], b"a,1\nb,many\n");
    assert_fails(&broken, 1, "line 2: a count is a signed 64-bit integer");
    let mended = dkc_with_input(&endpoint, &["import", "--session", "s", "--format", "csv", "-"], b"a,1\nb,2\n");
    assert!(mended.status.success(), "{}", String::from_utf8_lossy(&mended.stderr));
    assert_eq!(printed(&endpoint, &["get", "a", "b"]), "a\t1\nb\t2\n");
    // A corrected file gets another session. So nothing before the mistake may have been counted.
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("counts.csv");
    let path = file.to_str().expect("text");
    std::fs::write(&file, "a,10\nb,many\n").expect("written");
    assert_fails(&dkc(&endpoint, &["import", path]), 1, "nothing was counted");
    std::fs::write(&file, "a,10\nb,20\n").expect("written");
    assert!(dkc(&endpoint, &["import", "--add", path]).status.success());
    assert_eq!(printed(&endpoint, &["get", "a", "b"]), "a\t11\nb\t22\n");
}

#[test]
fn an_unknown_outcome_is_resolved() {
    let (server, output) = timed_out(|| Server::start_breaking(1), &["incr", "apples"], "", "dkc resolve ");
    let endpoint = server.endpoint();
    assert_fails(&output, 5, "dkc resolve ");
    let said = String::from_utf8(output.stderr).expect("text");
    let id = said.split("dkc resolve ").nth(1).expect("an id").trim();
    assert_eq!(printed(&endpoint, &["resolve", id, "apples"]), "applied\n");
    assert_eq!(printed(&endpoint, &["resolve", id]), "applied\n");
    assert_eq!(dkc_with_input(&endpoint, &["resolve", "-"], format!("{id}\n").as_bytes()).stdout, b"applied\n");
    assert_fails(&dkc_with_input(&endpoint, &["resolve", "-"], b"\n"), 2, "no request id");
    assert_fails(&dkc_with_input(&endpoint, &["resolve", "-"], b"1_2_3"), 2, "not the id of a request");
    assert!(printed(&endpoint, &["resolve", id, "-o", "csv"]).starts_with("1,applied,"));
    assert!(printed(&endpoint, &["resolve", id, "-o", "json"]).contains("\"fate\":\"applied\""));
    assert_eq!(printed(&endpoint, &["get", "apples"]), "1\n");
    // The id of a request that was never sent: it must be cancelled.
    let unsent = id.replacen("1_1_1_", "1_1_9_", 1);
    assert_eq!(printed(&endpoint, &["resolve", &unsent]), "not applied, and never will be\n");
    assert_fails(&dkc(&endpoint, &["resolve", "1_2_3"]), 2, "not the id of a request");
}

/// Every request with an unknown outcome must be listed, not only the first.
#[test]
fn every_request_whose_outcome_is_unknown_is_named_and_can_be_resolved() {
    let text = "a\n".repeat(2_400);
    let (server, output) = timed_out(|| Server::start_breaking(1), &["count"], &text, "2,400 lines were sent");
    let endpoint = server.endpoint();
    assert_fails(&output, 5, "2,400 lines were sent but got no reply");
    let said = String::from_utf8(output.stderr).expect("text");
    let (lines, _) =
        said.split("\ndkc resolve - <<END\n").nth(1).and_then(|rest| rest.split_once("\nEND\n")).expect("ids");
    assert_eq!(lines.lines().count(), 3, "{said}");
    let ids = &lines.split_whitespace().collect::<Vec<_>>().join(",");
    let count = printed(&endpoint, &["get", "a"]).trim().to_owned();
    let resolved =
        String::from_utf8(dkc_with_input(&endpoint, &["resolve", "-"], lines.as_bytes()).stdout).expect("text");
    assert!(resolved.starts_with(&format!("{count} of 2400 increments were counted")), "{count}: {resolved}");
    assert_eq!(printed(&endpoint, &["resolve", ids, "-o", "json"]).lines().count(), 3);
}

#[test]
fn wrong_usage_and_missing_servers_have_codes_of_their_own() {
    let closed = ClosedPort::new();
    let deserted = closed.endpoint();
    assert_fails(&dkc(deserted, &["--timeout", "0.2", "get", "a"]), 3, deserted);
    assert_fails(&dkc(deserted, &["--timeout", "0.2", "incr", "a"]), 3, deserted);
    assert_fails(&dkc(deserted, &["--timeout", "0.2", "count"]), 3, deserted);
    assert_fails(&dkc(deserted, &[]), 2, "no command");
    assert_fails(&dkc(deserted, &["get"]), 2, "Usage");
    assert_fails(&dkc(deserted, &["incr", "a", "much"]), 2, "DELTA");
    assert_fails(&dkc(deserted, &["get", "--escaped", "\\n"]), 2, "backslash");
    assert_fails(&dkc(deserted, &["get", ""]), 2, "at least one byte");
    assert_fails(&dkc("foo:bar", &["get", "a"]), 2, "HOST:PORT");
}

#[test]
fn mistakes_are_named_where_they_were_made() {
    let wrong_variable = dkc("foo:bar", &["get", "a"]);
    assert_fails(&wrong_variable, 2, "invalid value 'foo:bar' for 'DKC_ENDPOINTS'");
    let wrong_flag = dkc("a:1", &["--endpoints", "foo:bar", "get", "a"]);
    assert_fails(&wrong_flag, 2, "invalid value 'foo:bar' for '--endpoints");
    let no_key = dkc("a:1", &["get"]);
    assert_fails(&no_key, 2, "Usage: dkc get [OPTIONS] <KEY>...");
    assert_fails(&dkc("a:1", &["del", "a"]), 2, "dkc delete KEY");
    assert_fails(&dkc("a:1", &["put", "a", "5"]), 2, "dkc set KEY COUNT");
    assert!(printed("a:1", &["completions", "bash"]).contains("--endpoints"));
}

#[test]
fn local_reads_say_how_old_they_may_be() {
    let server = Server::start();
    let endpoint = server.endpoint();
    assert_eq!(printed(&endpoint, &["incr", "a", "3"]), "3\n");
    for (args, expected) in [(&["get", "a", "--local"], "3\n"), (&["top", "1", "--local"], "a\t3\n")] {
        let output = dkc(&endpoint, args);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
        assert_eq!(String::from_utf8_lossy(&output.stderr), "dkc: at most 0.000 s old\n");
    }
}

#[test]
fn commands_are_read_from_standard_input_up_to_the_first_that_fails() {
    let server = Server::start();
    let endpoint = server.endpoint();
    let lines = b"# words\nincr 'two words' 4\n\nincr b\ntop 1 -o csv\ncount\nb\nb\n";
    let done = dkc_with_input::<&str>(&endpoint, &[], lines);
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && said.contains("2 lines counted"), "{said}");
    assert_eq!(String::from_utf8_lossy(&done.stdout), "4\n1\ntwo words,4\n");
    assert_eq!(printed(&endpoint, &["get", "b"]), "3\n");
    let failed = dkc_with_input::<&str>(&endpoint, &[], b"incr c\nincr c much\nincr c\n");
    assert_eq!(failed.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("stopped at line 2"));
    assert_eq!(printed(&endpoint, &["get", "c"]), "1\n");
    let comments = dkc_with_input::<&str>(&endpoint, &[], b"# nothing to do today\n");
    assert!(comments.status.success() && comments.stderr.is_empty(), "{comments:?}");
}

#[test]
fn an_upgrade_is_finalized_although_an_election_is_under_way() {
    let server = Server::start();
    server.refuse_next(2, ErrorCode::Unavailable);
    assert!(printed(&server.endpoint(), &["cluster", "finalize"]).contains("format level"));
}

#[test]
fn a_port_with_another_protocol_is_reported_immediately() {
    let endpoint = start_http_server();
    // The timeout is far longer than the test, so only an early error can end the call.
    assert_fails(&dkc(&endpoint, &["--timeout", "24h", "get", "a"]), 3, "an HTTP server replied");
}

#[test]
fn a_server_that_is_not_there_is_named_while_it_is_waited_for() {
    let closed = ClosedPort::new();
    let output = dkc(closed.endpoint(), &["--timeout", "1", "get", "a"]);
    assert_fails(&output, 3, &format!("no server has replied yet: {}: Connection refused", closed.endpoint()));
    assert_fails(&output, 3, "trying for 1s");
}

#[test]
fn a_reader_that_has_seen_enough_is_no_failure() {
    let server = Server::start();
    let endpoint = server.endpoint();
    dkc_with_input(&endpoint, &["count"], b"a\nb\n");
    let mut child = Command::new(env!("CARGO_BIN_EXE_dkc"))
        .args(["top", "--endpoints", &endpoint])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the binary ends");
    assert!(output.status.success() && output.stderr.is_empty());
}

#[test]
fn what_an_import_would_add_is_shown_without_a_server() {
    let text = b"key;count\r\n=1+1;5\r\n";
    let closed = ClosedPort::new();
    let output = dkc_with_input(closed.endpoint(), &["import", "--dry-run", "--format", "csv", "-", "-o", "csv"], text);
    assert_eq!(output.stdout, b"\\x3d1+1,5\n");
    assert_eq!(output.stderr, b"dkc: 1 key; nothing was counted\n");
}

#[test]
fn spaces_at_the_end_of_lines_are_kept_or_left_out() {
    let text = b"a\na \n  a\t\r\n   \nb\n";
    let server = Server::start();
    let endpoint = server.endpoint();
    let output = dkc_with_input(&endpoint, &["count"], text);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("5 lines counted"), "{said}");
    assert_eq!(printed(&endpoint, &["get", "a", "a "]), "a\t1\na \t1\n");
    let server = Server::start();
    let endpoint = server.endpoint();
    let output = dkc_with_input(&endpoint, &["count", "--trim"], text);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("4 lines counted") && !said.contains("spaces"), "{said}");
    assert_eq!(printed(&endpoint, &["top"]), "a\t3\nb\t1\n");
}

#[test]
fn counts_stay_within_bounds_and_can_be_set_and_deleted() {
    let server = Server::start();
    let said = |args: &[&str]| String::from_utf8(dkc(&server.endpoint(), args).stdout).expect("text");
    assert_eq!(said(&["incr", "stock", "3", "--min", "0", "--max", "5"]), "3\n");
    let refused = dkc(&server.endpoint(), &["incr", "stock", "-4", "--min", "0"]);
    assert_fails(&refused, 4, "adding -4 to 3 would go below 0");
    assert_fails(&dkc(&server.endpoint(), &["incr", "stock", "9", "--max", "5"]), 4, "would exceed 5");
    assert_eq!(said(&["incr", "stock", "-4", "--min", "0", "--saturate"]), "0\n");
    assert_eq!(said(&["incr", "stock", "9", "--max", "5", "--saturate"]), "5\n");
    assert_fails(&dkc(&server.endpoint(), &["incr", "stock", "--min", "2", "--max", "1"]), 2, "--min is above --max");
    for count in [i64::MIN, 7, i64::MAX, i64::MIN, 0] {
        assert_eq!(said(&["set", "stock", &count.to_string()]), format!("{count}\n"));
        assert_eq!(said(&["get", "stock"]), format!("{count}\n"));
    }
    said(&["incr", "stock", "8"]);
    assert_eq!(said(&["delete", "stock", "nothing"]), "stock\t8\nnothing\t0\n");
    assert_eq!(said(&["-o", "json", "delete", "stock"]), "{\"count\":0,\"found\":false,\"key\":\"stock\"}\n");
}

#[test]
fn ranks_ranges_and_prefixes_reach_all_keys_of_a_large_table() {
    let server = Server::start();
    let rows: Vec<_> = (0..12_000).map(|number| (format!("player:{number:05}"), -(number / 1_000))).collect();
    let mut client =
        dkc::client::blocking::Client::connect(server.endpoints(), std::time::Duration::from_secs(60)).unwrap();
    client.increment_many(&rows).unwrap();
    let run = |line: &str| dkc(&server.endpoint(), &line.split(' ').collect::<Vec<_>>());
    let text = |line: &str| String::from_utf8(run(line).stdout).expect("text");

    assert_eq!(text("rank player:11000"), "11001\n");
    assert_eq!(text("top -k 2 --offset 10999"), "player:10999\t-10\nplayer:11000\t-11\n");
    let around = "player:10999\t-10\t11000\nplayer:11000\t-11\t11001\nplayer:11001\t-11\t11002\n";
    assert_eq!(text("rank player:11000 --around 1"), around);
    assert_eq!(text("rank player:11999 --around 1 -o csv"), "player:11998,-11,11999\nplayer:11999,-11,12000\n");
    assert!(text("rank player:11000 --around 0 -o json").contains(r#""rank":11001"#));
    assert_eq!([text("rank nobody --around 2"), text("rank nobody --around 2 -o json")], ["missing\n", "[]\n"]);
    assert_fails(&run("rank player:11000 --around 5000"), 2, "4999");
    assert_eq!(text("top --offset 11999"), "player:11999\t-11\n");
    assert_eq!(text("top --offset 12000"), "");
    assert_fails(&run("top --offset 1 --local"), 2, "--local");

    // The first prefix has too many keys for one reply.
    assert_eq!(text("list --prefix player:0").lines().count(), 10_000);
    assert_eq!(run("delete --prefix player:0").stderr, b"dkc: 10,000 keys deleted\n");
    assert_eq!(run("delete --prefix player:109").stderr, b"dkc: 100 keys deleted\n");
    assert_eq!(text("rank player:11000"), "901\n");
}

#[test]
fn keys_are_listed_and_deleted_by_their_prefix() {
    let server = Server::start();
    let run = |args: &[&str]| dkc(&server.endpoint(), args);
    for key in ["user:2", "page:1", "user:1", "user"] {
        run(&["incr", key]);
    }
    let text = |output: Output| String::from_utf8(output.stdout).expect("text");
    assert_eq!(text(run(&["list", "--sorted", "--prefix", "user:"])), "user:1\t1\nuser:2\t1\n");
    assert_eq!(text(run(&["list", "--sorted"])), "page:1\t1\nuser\t1\nuser:1\t1\nuser:2\t1\n");
    let deleted = run(&["delete", "--prefix", "user:"]);
    assert_eq!(String::from_utf8_lossy(&deleted.stderr), "dkc: 2 keys deleted\n");
    assert_eq!(text(run(&["list", "--sorted"])), "page:1\t1\nuser\t1\n");
    assert_fails(&run(&["delete"]), 2, "KEY");
}
