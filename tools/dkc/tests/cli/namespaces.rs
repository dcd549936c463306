//! Tests `dkc namespace` and the commands within a namespace.

mod calendars;

use std::path::Path;
use std::process::{Command, Output};

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;

/// 2026-01-01T00:00:00Z.
const NEW_YEAR: UnixSeconds = UnixSeconds(1_767_225_600);

struct Cluster {
    server: Server,
}

impl Cluster {
    fn start() -> Cluster {
        Cluster { server: Server::start() }
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dkc"));
        command.args(args).env("DKC_ENDPOINTS", self.server.endpoint()).output().expect("the binary runs")
    }

    /// Standard output of a command that succeeds.
    #[track_caller]
    fn printed(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Messages of a command that ends with this code.
    #[track_caller]
    fn said(&self, code: i32, args: &[&str]) -> String {
        let output = self.run(args);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
        said
    }
}

#[test]
fn namespaces_are_created_listed_cleared_and_dropped() {
    let cluster = Cluster::start();
    assert_eq!(cluster.printed(&["namespace", "list"]), "");
    assert_eq!(
        cluster.printed(&["namespace", "create", "views", "--every", "1d", "--keep", "30"]),
        "views\tresets every 1d, keeps 30 past periods\n"
    );
    cluster.printed(&["namespace", "create", "a,b", "--min", "0", "--max", "9"]);
    cluster.printed(&["namespace", "create", "a,b", "--min", "0", "--max", "9"]);
    assert!(cluster.said(4, &["namespace", "create", "a,b"]).contains("other settings"));
    let (low, high) = (i64::MIN, i64::MAX);
    assert_eq!(
        cluster.printed(&["-o", "csv", "namespace", "list"]),
        format!("views,86400,30,{low},{high}\n\"a,b\",0,0,0,9\n")
    );
    assert_eq!(
        cluster.printed(&["-o", "json", "namespace", "list"]),
        "{\"every_seconds\":86400,\"keep\":30,\"name\":\"views\"}\n{\"max\":9,\"min\":0,\"name\":\"a,b\"}\n"
    );
    cluster.printed(&["-n", "views", "incr", "page"]);
    assert_eq!(
        cluster.said(0, &["namespace", "clear", "views", "a,b"]),
        "dkc: cleared namespace views: deleted all its keys and event ids, in all periods\n\
         dkc: cleared namespace a,b: deleted all its keys and event ids\n"
    );
    assert_eq!(cluster.printed(&["-n", "views", "top"]), "");
    assert!(cluster.said(0, &["namespace", "drop", "views"]).starts_with("dkc: dropped namespace views: deleted all"));
    assert!(cluster.said(4, &["-n", "views", "top"]).contains("no namespace \"views\""));
    assert!(
        cluster
            .said(4, &["namespace", "drop", "views"])
            .contains("or this user has no access to it; see `dkc namespace list`")
    );
}

#[test]
fn each_namespace_and_period_has_counts_of_its_own() {
    let cluster = Cluster::start();
    cluster.printed(&["namespace", "create", "views", "--every", "1d", "--keep", "30"]);
    cluster.printed(&["namespace", "create", "plain"]);
    assert_eq!(cluster.printed(&["incr", "page", "100"]), "100\n");
    assert_eq!(cluster.printed(&["-n", "views", "incr", "page", "3"]), "3\n");
    assert_eq!(cluster.printed(&["-n", "views", "incr", "page", "5", "--at", "1d"]), "5\n");
    assert_eq!(cluster.printed(&["-n", "views", "top"]), "page\t3\n");
    assert_eq!(cluster.printed(&["-n", "views", "--at", "1d", "list"]), "page\t5\n");
    assert_eq!(cluster.printed(&["-n", "plain", "get", "page"]), "0\n");
    assert_eq!(cluster.printed(&["top"]), "page\t100\n");
    assert!(cluster.said(1, &["-n", "plain", "top", "--at", "1d"]).contains("has no periods"));
    cluster.said(2, &["top", "--at", "1d"]);
    // Commands that are not about counters need no namespace.
    assert_eq!(cluster.printed(&["-n", "gone", "session", "list"]), "");
}

#[test]
fn a_namespace_with_a_highest_count_is_a_limit() {
    let cluster = Cluster::start();
    cluster.server.set_time(NEW_YEAR);
    cluster.printed(&["namespace", "create", "limit", "--every", "1h", "--max", "2"]);
    let at = "2026-01-01T00:00Z";
    for count in ["1\n", "2\n"] {
        assert_eq!(cluster.printed(&["-n", "limit", "--at", at, "incr", "user"]), count);
    }
    assert!(cluster.said(4, &["-n", "limit", "--at", at, "incr", "user"]).contains("adding 1 to 2 would exceed 2"));
    assert!(cluster.said(4, &["-n", "limit", "--at", at, "incr", "user", "--min", "0"]).contains("exceed 2"));
    assert_eq!(cluster.printed(&["-n", "limit", "--at", at, "incr", "user", "9", "--saturate"]), "2\n");
    assert_eq!(cluster.printed(&["-n", "limit", "--at", at, "incr", "user", "9", "--max", "20"]), "11\n");
    let said = cluster.said(2, &["-n", "limit", "--at", at, "incr", "user", "0", "--min", "5", "--saturate"]);
    assert!(said.contains("--min is above the namespace's maximum of 2"), "{said}");

    cluster.printed(&["namespace", "create", "stock", "--min", "0"]);
    let said = cluster.said(2, &["-n", "stock", "incr", "nails", "0", "--max=-5", "--saturate"]);
    assert!(said.contains("--max is below the namespace's minimum of 0"), "{said}");
}

#[test]
fn times_outside_all_periods_are_refused() {
    let cluster = Cluster::start();
    cluster.printed(&["namespace", "create", "daily", "--every", "1d"]);
    cluster.printed(&["-n", "daily", "incr", "a", "3"]);
    for at in ["1960-05-05", "1970-01-01", "99999d", "9999-12-31"] {
        assert!(cluster.said(4, &["-n", "daily", "--at", at, "get", "a"]).contains("no longer kept, or has not begun"));
    }
    assert!(cluster.said(2, &["-n", "daily", "--at", "1d", "namespace", "clear", "daily"]).contains("--at"));
}

#[test]
fn lines_beyond_a_limit_are_refused_and_the_others_counted() {
    let (cluster, folder) = (Cluster::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("words").to_str().expect("UTF-8").to_owned();
    std::fs::write(&file, "a\na\na\nb\n").expect("a new file");
    cluster.printed(&["namespace", "create", "limit", "--max", "2"]);
    for (options, counted) in [(&["--session", "job"][..], "a\t2\nb\t1\n"), (&[], "a\t2\nb\t2\n")] {
        let said = cluster.said(4, &[&["-n", "limit", "count"], options, &[&file]].concat());
        assert!(said.contains("would leave its bounds"), "{said}");
        assert_eq!(cluster.printed(&["-n", "limit", "get", "a", "b"]), counted);
    }
    assert!(cluster.said(4, &["-n", "limit", "set", "a", "3"]).contains("the namespace allows counts of at most 2;"));
}

/// Otherwise an export could not be restored: single increments may have had bounds of their own.
#[test]
fn an_import_restores_counts_beyond_the_limits_of_the_namespace() {
    let (cluster, folder) = (Cluster::start(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("counts.csv").to_str().expect("UTF-8").to_owned();
    cluster.printed(&["namespace", "create", "debt", "--min", "0"]);
    cluster.printed(&["-n", "debt", "incr", "anna", "-3", "--min", "-10"]);
    cluster.printed(&["-n", "debt", "incr", "ben", "3"]);
    cluster.printed(&["-n", "debt", "export", &file]);
    for _ in 0..2 {
        cluster.printed(&["namespace", "clear", "debt"]);
        cluster.printed(&["-n", "debt", "import", &file]);
        assert_eq!(cluster.printed(&["-n", "debt", "get", "anna", "ben"]), "anna\t-3\nben\t3\n");
    }
}

#[test]
fn a_file_can_be_imported_once_into_each_namespace_and_period() {
    let (cluster, folder) = (Cluster::start(), tempfile::tempdir().expect("a directory"));
    let path = |name: &str| folder.path().join(name).to_str().expect("UTF-8").to_owned();
    let (file, words) = (path("counts.csv"), path("words"));
    cluster.printed(&["incr", "a", "7"]);
    cluster.printed(&["namespace", "create", "plain"]);
    assert!(cluster.said(0, &["export", &file]).contains("without the namespaces plain; --all"));
    cluster.printed(&["namespace", "create", "daily", "--every", "1d"]);
    for options in [&["-n", "plain"][..], &["-n", "daily"], &["-n", "daily", "--at", "1d"]] {
        for _ in 0..2 {
            cluster.printed(&[options, &["import", &file]].concat());
        }
        assert_eq!(cluster.printed(&[options, &["top"]].concat()), "a\t7\n", "{options:?}");
    }
    std::fs::write(Path::new(&words), "a\nb\n").expect("a new file");
    for namespace in ["plain", "daily"] {
        for _ in 0..2 {
            cluster.printed(&["-n", namespace, "count", "--session", "job", &words]);
        }
        assert_eq!(cluster.printed(&["-n", namespace, "get", "a", "b"]), "a\t8\nb\t1\n");
    }
}

#[test]
fn everything_is_exported_to_a_folder_and_back() {
    let (from, to, folder) = (Cluster::start(), Cluster::start(), tempfile::tempdir().expect("a directory"));
    let path = folder.path().join("backup").to_str().expect("UTF-8").to_owned();
    from.printed(&["incr", "a", "1"]);
    from.printed(&["namespace", "create", "plain", "--max", "9"]);
    from.printed(&["namespace", "create", "a/b", "--every", "1d", "--keep", "3"]);
    from.printed(&["-n", "plain", "incr", "a", "2"]);
    for (at, count) in [("0d", "3"), ("2d", "5")] {
        from.printed(&["-n", "a/b", "--at", at, "incr", "a", count]);
    }
    from.printed(&["export", "--all", &path]);
    assert!(from.said(1, &["export", "--all", &path]).contains("choose a new directory"));
    for _ in 0..2 {
        to.printed(&["import", "--all", &path]);
    }
    assert_eq!(to.printed(&["namespace", "list"]), from.printed(&["namespace", "list"]));
    for options in [
        &["get", "a"][..],
        &["-n", "plain", "get", "a"],
        &["-n", "a/b", "get", "a"],
        &["-n", "a/b", "--at", "2d", "get", "a"],
    ] {
        assert_eq!(to.printed(options), from.printed(options), "{options:?}");
    }
    assert!(to.said(1, &["import", "--all", folder.path().to_str().expect("UTF-8")]).contains("no complete export"));
}

#[test]
fn keys_are_deleted_from_all_periods_only_on_request() {
    let cluster = Cluster::start();
    cluster.printed(&["namespace", "create", "daily", "--every", "1d", "--keep", "3"]);
    let daily = |args: &[&str]| cluster.printed(&[&["-n", "daily"], args].concat());
    let days = [("0d", "1"), ("1d", "20"), ("3d", "300")];
    for (at, count) in days {
        for key in ["anna", "ben:1", "carl"] {
            daily(&["--at", at, "incr", key, count]);
        }
    }
    assert_eq!(daily(&["delete", "anna"]), "1\n");
    assert_eq!(daily(&["delete", "--all-periods", "anna", "nobody"]), "anna\t320\nnobody\t0\n");
    assert!(cluster.said(0, &["-n", "daily", "delete", "--all-periods", "--prefix", "ben:"]).contains("3 keys"));
    cluster.said(2, &["-n", "daily", "--at", "1d", "delete", "--all-periods", "carl"]);
    cluster.said(2, &["delete", "--all-periods", "carl"]);
    for (at, count) in days {
        assert_eq!(daily(&["--at", at, "list"]), format!("carl\t{count}\n"));
    }
}

#[test]
fn limits_and_retention_change_in_place() {
    let cluster = Cluster::start();
    cluster.server.set_time(NEW_YEAR);
    cluster.printed(&["namespace", "create", "a", "--every", "366d", "--min", "0", "--max", "10"]);
    cluster.printed(&["-n", "a", "incr", "k", "9"]);
    assert!(cluster.said(4, &["namespace", "create", "a", "--max", "2"]).contains("dkc namespace set"));
    assert_eq!(
        cluster.printed(&["namespace", "set", "a", "--max", "2", "--keep", "3"]),
        "a\tresets every 366d, keeps 3 past periods\tat least 0\tat most 2\n"
    );
    let refused = cluster.run(&["-n", "a", "-o", "json", "incr", "k"]);
    assert_eq!(
        (refused.status.code(), &*String::from_utf8_lossy(&refused.stdout)),
        (
            Some(4),
            "{\"count\":9,\"key\":\"k\",\"max\":2,\"refused\":\"OutOfBounds\",\"resets_at\":\"2026-02-12T00:00:00Z\"}\n"
        )
    );
    assert_eq!(cluster.run(&["-n", "a", "incr", "k"]).stdout, b"");
    assert_eq!(cluster.printed(&["-n", "a", "incr", "k", "-1", "--min", "5"]), "8\n", "a step towards the bounds");
    assert!(cluster.said(4, &["-n", "a", "incr", "k", "-1", "--max", "5"]).contains("would exceed 5"));
    assert!(cluster.said(4, &["namespace", "set", "a", "--min", "3"]).contains("is above the highest"));
    cluster.said(2, &["namespace", "set", "a"]);
    cluster.printed(&["namespace", "set", "a", "--min", "none", "--max", "none"]);
    assert_eq!(cluster.printed(&["-n", "a", "incr", "k", "100"]), "108\n");
}

#[test]
fn an_event_counts_once_and_a_duplicate_has_the_same_exit_code() {
    let cluster = Cluster::start();
    cluster.server.set_time(NEW_YEAR);
    cluster.printed(&["namespace", "create", "usage", "--every", "1d", "--max", "10"]);
    let long = format!("--id {} --at 2026-01-01", "i".repeat(257));
    for (words, code, expected) in [
        ("6 --id a --at 2026-01-01 --id-ttl 35d", 0, r#""new":true"#),
        ("6 --id a --at 2026-01-01", 0, r#""new":false"#),
        ("5 --id b --at 2026-01-01 --min 0", 4, r#""max":10"#),
        ("5 --id b --at 2026-01-01 --max 20", 4, r#""new":false"#),
        ("1 --id a --at 2026-01-01", 4, "already used with a different delta"),
        ("--id c", 4, "needs the time of the event"),
        ("--id c --at 2025-01-01", 4, "period"),
        ("--id c --at 1h", 2, "a fixed time"),
        ("--id= --at 2026-01-01", 2, "the event id is empty"),
        (&long, 2, "has 257 bytes"),
        ("--id c --id-ttl 0s", 2, "at least 1s"),
        ("--id c --min 2 --max 1", 2, "--min is above --max"),
        ("--id-ttl 1h", 2, "--id <ID>"),
        ("--id-ttl 1h --saturate", 2, "cannot be used with"),
        ("--id c --saturate", 2, "cannot be used with"),
        ("--id c --ttl 1h", 2, "cannot be used with"),
    ] {
        let output = cluster.run(&format!("-o json -n usage incr acme {words}").split(' ').collect::<Vec<_>>());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(output.status.code() == Some(code) && text.contains(expected), "{words}: {}: {text}", output.status);
    }
    let script = "echo incr acme --id c | \"$0\" --endpoints $1 -n usage --at today";
    let shell = Command::new("sh").args(["-c", script, env!("CARGO_BIN_EXE_dkc"), &cluster.server.endpoint()]).output();
    assert!(String::from_utf8_lossy(&shell.expect("sh runs").stderr).contains("a fixed time"));
    assert_eq!(cluster.printed(&["-n", "usage", "get", "acme"]), "6\n");
}
