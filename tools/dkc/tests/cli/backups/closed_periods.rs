//! `dkc namespace close` and `reopen`, and closed periods in backups. It is June 2020.

use dkc::client::Scope;
use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use dkc::wire::frame::FrameKind;

use super::{DAY, START, Site};
use crate::stalls::with_short_timeout;

const MONTHS: &str = "usage\tresets every month in UTC, keeps 12 past periods";

/// April and May have counts, and are closed.
fn billed() -> Site {
    let site = Site::of(Server::start_cluster(1, 3));
    assert_eq!(site.printed("namespace create usage --every month"), format!("{MONTHS}\n"));
    site.run_all(&["-n usage --at 2020-04 incr acme 4", "-n usage --at 2020-05 incr acme 5 --id e"]);
    assert_eq!(site.printed("namespace close usage --through 2020-05"), format!("{MONTHS}\tclosed through 2020-05\n"));
    site
}

#[test]
fn no_command_changes_a_closed_month_until_it_is_reopened() {
    let site = billed();
    std::fs::write(site.path("counts.csv"), "acme,100\n").unwrap();
    site.printed("backup night");
    let commands = ["incr acme", "incr new --id f", "set acme 1", "delete acme", "delete --prefix a"];
    for command in commands.into_iter().chain(["import --add counts.csv", "count counts.csv"]) {
        site.assert_says(4, &format!("-n usage --at 2020-05 {command}"), "the period is closed");
    }
    for options in ["--add", "--at 2020-05 --missing"] {
        site.assert_says(4, &format!("-n usage restore night {options}"), "is closed; reopen it");
    }
    site.assert_says(0, "-n usage restore night --missing", "is closed: 1 key left out");
    assert_eq!(site.printed("-n usage --at 2020-05 incr acme 5 --id e"), "5\n");
    assert_eq!(site.printed("-n usage --at 2020-05 list"), "acme\t5\n");
    assert_eq!(site.printed("-n usage incr acme"), "1\n");

    assert!(
        site.printed("namespace reopen usage --at 2020-05").ends_with("closed before 2020-05, which is reopened\n")
    );
    site.printed("-n usage --at 2020-05 import --add counts.csv");
    assert_eq!(site.printed("-n usage --at 2020-05 get acme"), "105\n");
    site.assert_says(4, "-n usage --at 2020-04 incr acme", "the period is closed");
    let listed = site.printed("-o json namespace list");
    assert!(
        listed.contains(r#""closed_through":1588291200"#) && listed.contains(r#""reopened":1588291200"#),
        "{listed}"
    );
}

#[test]
fn deleting_a_key_in_all_periods_needs_them_reopened() {
    let site = billed();
    site.printed("-n usage incr acme 6");
    for command in ["delete acme --all-periods", "delete --prefix ac --all-periods"] {
        let (_, said) = site.run(4, &format!("-n usage {command}"));
        let remedy = ["the closed period 2020-04", "`dkc -n usage erase KEY`"];
        assert!(remedy.iter().all(|part| said.contains(part)) && !said.contains("run it again"), "{said}");
    }
    let (_, said) = site.run(4, "-n usage --at 2020-05 delete --prefix ac");
    assert!(said.contains("dkc correct") && !said.contains("run it again"), "{said}");

    // April comes first, and is open.
    site.printed("namespace reopen usage --at 2020-04");
    site.assert_says(4, "-n usage delete --prefix ac --all-periods", "nothing was deleted");
    assert_eq!(site.printed("-n usage --at 2020-04 get acme"), "4\n");
    assert_eq!(site.printed("-n usage get acme"), "6\n");
    site.printed("-n usage incr recent 7");
    assert!(site.printed("-n usage delete recent --all-periods").contains('7'), "no closed period has it");
    site.printed("-n usage incr recent 7");
    site.assert_says(0, "-n usage delete --prefix rec --all-periods", "1 key deleted");
    assert_eq!(site.printed("namespace reopen usage --all"), format!("{MONTHS}\n"));
    site.printed("-n usage delete acme --all-periods");
    assert_eq!(site.printed("-n usage --at 2020-04 list"), "");
}

#[test]
fn a_month_or_a_day_closes_all_its_periods() {
    let site = Site::start();
    for (every, through, closed) in [("day", "2020-05", "2020-05-31"), ("1h", "2020-06-13", "2020-06-13T23:00:00Z")] {
        site.printed(&format!("namespace create {every} --every {every} --keep 60"));
        let printed = site.printed(&format!("namespace close {every} --through {through}"));
        assert!(printed.ends_with(&format!("closed through {closed}\n")), "{printed}");
    }
}

#[test]
fn a_month_with_running_work_is_closing_until_that_has_settled_or_is_forced_to_end() {
    let site = with_short_timeout(1, |timeout| {
        let site = Site::of(Server::start_cluster(1, 3));
        site.printed("namespace create usage --every month");
        for job in ["r1", "r2"] {
            site.printed(&format!("-n usage --at 2020-05 reserve acme 600 --id {job} --ttl 5h"));
        }
        match site.try_run(&format!("--timeout {timeout} namespace close usage --through 2020-05")) {
            (Some(5), _, said) if said.contains("2 holds in the periods through 2020-05, until 2020-06-15T") => {
                Ok(site)
            }
            (_, _, said) => Err(said),
        }
    });
    assert_eq!(site.printed("namespace list"), format!("{MONTHS}\tclosing through 2020-05\n"));
    let listed = site.printed("-o json namespace list");
    assert!(listed.contains(r#""closing_through":1588291200"#) && !listed.contains("closed"), "{listed}");
    site.assert_says(0, "backup night", "saved as open");
    assert!(!site.printed("inspect backup night").contains("closed"));

    assert_eq!(site.printed("-n usage --at 2020-05 settle acme 412 --id r1"), "412\n");
    assert_eq!(
        site.printed("namespace close usage --through 2020-05 --force"),
        format!("{MONTHS}\tclosed through 2020-05\n")
    );
    site.assert_says(4, "-n usage --at 2020-05 settle acme 7 --id r2", "the period is closed");
    assert_eq!(site.printed("-n usage --at 2020-05 lookup acme --id r2"), "412\t0\tunknown\n");
}

#[test]
fn permissions_that_seem_to_have_their_own_namespaces_are_refused() {
    let site = Site::start();
    for (options, is_refused) in [
        ("--may increment -n usage --may count -n rate", true),
        ("-n usage --may increment -n rate --may count", true),
        ("--may read --default-namespace --may count -n rate", true),
        ("--may read,increment -n usage --may count", true),
        ("--may increment --may count -n usage -n rate", false),
        ("-n usage --may read,count -n rate", false),
        ("--may count -n usage --may count -n rate", false),
        ("--may count -n usage --may monitor", false),
        ("--may read --home rate --may count", false),
        ("--may read --may count", false),
    ] {
        for command in ["user create", "user set", "-o json -n usage user create"] {
            // Without credentials, the others fail later.
            let (code, _, said) = site.try_run(&format!("{command} web {options}"));
            let explains = said.contains("every permission applies to every namespace");
            assert!(explains == is_refused && (code == Some(2) || !is_refused), "{command} {options}: {said}");
        }
    }
}

#[test]
fn wrong_arguments_are_explained_and_change_nothing() {
    let site = billed();
    site.run_all(&[
        "namespace create plain",
        "namespace create weeks --every week",
        "namespace reopen usage --at 2020-04",
    ]);
    let before = site.printed("namespace list");
    for (code, line, reason) in [
        (4, "close usage --through 2020-06", "ends at 2020-07-01T00:00:00Z"),
        (4, "close plain --through 2020-05", "has no periods"),
        (4, "reopen plain --all", "has no periods"),
        (4, "close missing --through 2020-05", "namespace list"),
        (4, "reopen usage --at 2020-05", "only one period"),
        (2, "close weeks --through 2020-04", "such as --through 2020-04-27"),
        (4, "clear usage", "dkc namespace reopen NAME --all"),
        (2, "close usage --through soon", "expected a month"),
        (2, "close usage", "--through"),
        (2, "reopen usage", "either --at"),
        (2, "reopen usage --all --at 2020-05", "either --at"),
    ] {
        site.assert_says(code, &format!("namespace {line}"), reason);
    }
    assert_eq!(site.printed("namespace list"), before);
}

#[test]
fn a_restore_closes_the_periods_only_if_they_have_exactly_the_saved_counts() {
    let from = billed();
    from.run_all(&["namespace reopen usage --at 2020-04", "backup night"]);
    assert!(from.printed("inspect backup night").contains("usage is closed through 2020-05, except 2020-04"));
    let restore = format!("restore {}", from.path("night"));

    let whole = Site::start();
    whole.run_all(&[&restore, &restore]);
    assert_eq!(whole.printed("namespace list"), from.printed("namespace list"));
    whole.assert_says(4, "-n usage --at 2020-05 incr acme", "the period is closed");
    assert_eq!(whole.printed("-n usage --at 2020-05 incr acme 5 --id e"), "5\n");

    for options in ["--add", "--missing", "--prefix acme"] {
        let part = Site::start();
        part.assert_says(0, &format!("{restore} -n usage {options}"), "which is not restored");
        assert_eq!(part.printed("namespace list"), format!("{MONTHS}\n"));
    }
}

#[test]
fn the_restore_of_one_period_closes_it_unless_that_would_close_an_earlier_one_without_its_counts() {
    let (from, to) = (billed(), Site::start());
    from.printed("backup night");
    let [april, may] = ["04", "05"].map(|month| format!("restore {} -n usage --at 2020-{month}", from.path("night")));
    to.assert_says(4, &may, "that would also close earlier periods");
    to.assert_says(4, &may, "which is not restored");
    assert_eq!(to.printed("namespace list"), format!("{MONTHS}\n"));

    to.run_all(&["namespace drop usage", &april]);
    assert_eq!(to.printed("namespace list"), format!("{MONTHS}\tclosed through 2020-04\n"));
    to.run_all(&[&may, &may, &april]);
    assert_eq!(to.printed("namespace list"), from.printed("namespace list"));
}

#[test]
fn an_import_of_everything_closes_the_periods_that_have_exactly_the_exported_keys() {
    let from = billed();
    from.run_all(&["namespace reopen usage --at 2020-04", "export --all all"]);
    let import = format!("import --all {} --without-event-ids", from.path("all"));

    let whole = Site::start();
    whole.run_all(&[&import, &import]);
    assert_eq!(whole.printed("namespace list"), from.printed("namespace list"));
    assert_eq!(whole.printed("-n usage --at 2020-05 list"), "acme\t5\n");
    whole.printed("namespace reopen usage --all");
    whole.assert_says(4, &import, "periods were reopened");
    whole.run_all(&["-n usage --at 2020-05 incr acme", "namespace close usage --through 2020-05"]);
    whole.printed("namespace reopen usage --at 2020-04");
    whole.assert_says(4, &import, "a closed period has other counts");

    for (month, option, code) in [("03", "", 4), ("05", "", 4), ("06", " --add", 0)] {
        let used = Site::start();
        used.run_all(&["namespace create usage --every month", &format!("-n usage --at 2020-{month} incr other")]);
        used.assert_says(code, &format!("{import}{option}"), "which is not restored");
        assert_eq!(used.printed("namespace list"), format!("{MONTHS}\n"));
    }
}

#[test]
fn a_restore_fails_if_a_client_changes_a_period_before_it_is_closed_again() {
    // March has no saved key, and June is not closed.
    for (month, days_ago, code) in [("03", 90, 4), ("05", 30, 4), ("06", 0, 0)] {
        let site = Site::of(Server::start_cluster(1, 3));
        site.run_all(&["namespace create shop --every month", "-n shop --at 2020-05 incr acme 5"]);
        site.run_all(&["-n shop --at 2020-05 incr zero 0", "namespace close shop --through 2020-05"]);
        let mut client = site.client();
        client.increment("outside", 1).unwrap();
        let (ended_with, said) = site.restore_around(&mut client, |client| {
            client.select(Scope { at: Some(UnixSeconds(START - days_ago * DAY)), ..client.scope() });
            client.increment("late", 1).unwrap();
        });
        assert_eq!(ended_with, Some(code), "{said}");
        assert_eq!(said.contains(&format!("2020-{month}-01 in UTC, is closed again")), code == 4, "{said}");
        site.assert_says(4, "-n shop --at 2020-05 incr acme", "the period is closed");
    }
}

#[test]
fn a_partial_restore_that_is_killed_after_its_closing_still_compares_the_counts() {
    for (is_changed, code, message) in [(false, 0, "2 keys and"), (true, 4, "is closed again")] {
        let (site, restore) = (billed(), "restore night -n usage --partial");
        site.run_all(&["backup night", "namespace drop usage"]);
        let mut client = site.client();
        client.increment("outside", 1).unwrap();
        site.server.hold_answers_after(FrameKind::OpenSession, 0);
        let mut first = site.restore_until(restore, || site.printed("session list").contains("open, since"));
        let may = client.namespace("usage").unwrap().at(START - 30 * DAY);
        client.select(may);
        if is_changed {
            client.increment("late", 1).unwrap();
        }

        // The restore waits for the reply to its closing.
        site.server.hold_answers_after(FrameKind::Namespaces, 0);
        while client.delete(&["missing"]).is_ok() {
            assert_eq!(first.try_wait().unwrap(), None);
        }
        first.kill().and_then(|()| first.wait()).unwrap();
        site.server.hold_answers(false);
        let (ended_with, _, said) = site.try_run(restore);
        assert!(ended_with == Some(code) && said.contains(message) && !said.contains("left out"), "{said}");
    }
}

#[test]
fn a_partial_restore_that_resumes_leaves_out_the_periods_that_others_have_closed() {
    let before = (&["namespace close usage --through 2020-05"][..], &[][..]);
    let meanwhile = (&[][..], &["-n usage --at 2020-04 incr acme2", "namespace close usage --through 2020-04"][..]);
    // In the last case, May stays open.
    for (options, (before, meanwhile), code) in [("", before, 0), (" --prefix acme", before, 0), ("", meanwhile, 4)] {
        let (site, restore) = (billed(), &format!("restore night -n usage --partial{options}"));
        site.run_all(&[
            "-n usage incr acme 6",
            "backup night",
            "namespace reopen usage --all",
            "namespace clear usage",
        ]);
        site.run_all(before);
        site.server.hold_answers_after(FrameKind::OpenSession, 0);
        let mut first = site.restore_until(restore, || site.printed("session list").contains("open, since"));
        first.kill().and_then(|()| first.wait()).unwrap();
        site.server.hold_answers(false);
        site.run_all(meanwhile);
        site.assert_says(code, restore, "is closed: 1 key left out");
        assert_eq!(site.printed("-n usage list"), "acme\t6\n");
    }
}

#[test]
fn a_partial_restore_that_has_left_out_a_closed_period_can_be_repeated() {
    let site = billed();
    site.run_all(&[
        "backup night",
        "namespace reopen usage --all",
        "namespace clear usage",
        "namespace close usage --through 2020-04",
    ]);
    site.assert_says(0, "restore night -n usage --add --partial", "is closed: 1 key left out");
    site.assert_says(0, "restore night -n usage --add --partial", "has finished before, so nothing was added");
    assert_eq!(site.printed("-n usage --at 2020-05 list"), "acme\t5\n");
}

#[test]
fn a_repeated_creation_without_a_retention_accepts_the_present_one() {
    let site = Site::start();
    for (every, default) in [("month", 12), ("week", 1), ("1h", 1)] {
        let create = format!("namespace create {every} --every {every}");
        assert!(site.printed(&create).contains(&format!("keeps {default} past")));
        site.printed(&format!("namespace set {every} --keep 3"));
        assert!(site.printed(&create).contains("keeps 3 past"));
        site.assert_says(4, &format!("{create} --keep {default}"), "with other settings");
        site.assert_says(4, &format!("{create} --max 5"), "with other settings");
    }
    site.assert_says(4, "namespace create month --every day", "with other settings");
}
