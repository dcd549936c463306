//! Restores into a live cluster, after a mistaken delete, clear or drop. Each test compares all counts.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{ClientError, EventOptions, Scope};
use dkc::types::ids::{NamespaceId, UnixSeconds};
use dkc::wire::frame::FrameKind;

use super::sums::advised;
use super::{DAY, START, Site};

#[test]
fn only_missing_keys_are_restored_as_often_as_they_are_deleted() {
    let site = Site::start();
    site.run_all(&["incr user:7 10", "incr user:70 20", "incr user:71 0", "incr other", "backup b", "delete other"]);
    for _ in 0..2 {
        site.printed("delete user:7");
        site.assert_says(4, "restore b --prefix user:7", "--missing");
        let (_, said) = site.run(0, "restore b --prefix user:7 --missing");
        assert!(said.contains("1 key and 0 session names restored") && said.contains("2 keys existed"), "{said}");
        assert_eq!(site.printed("list --sorted"), "user:7\t10\nuser:70\t20\nuser:71\t0\n");
    }
}

#[test]
fn a_key_that_has_counted_since_its_delete_is_listed_and_added_by_name() {
    let site = Site::start();
    site.run_all(&["incr user:7 10", "incr user:70 20", "backup b", "delete user:7", "incr user:7 3"]);
    site.assert_says(1, "restore b --missing --skipped b", "cannot create b");
    site.assert_says(0, "restore b --missing --skipped list", "a higher count for 1 key");
    let listed = fs::read_to_string(site.path("list")).unwrap();
    let mut lines: Vec<_> = listed.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["user:7\t10\t3", "user:70\t20\t20"]);
    site.assert_says(0, "restore b --add --key user:7", "1 key existed");
    site.assert_says(0, "restore b --add --key user:7", "nothing was added");
    site.assert_says(1, "restore b --add --key user --key x", "the backup has no key user");
    for wrong in
        ["--key a", "--add --missing", "--add --skipped x", "--add-skipped --key a", "--add --key a --prefix a"]
    {
        site.run(2, &format!("restore b {wrong}"));
    }
    assert_eq!(site.printed("list --sorted"), "user:7\t13\nuser:70\t20\n");
}

#[test]
fn a_restore_that_matches_nothing_fails_and_names_the_option_for_other_namespaces() {
    let site = Site::start();
    site.run_all(&["incr us:1", "backup plain", "namespace create shop", "-n shop incr eu:1 5", "backup b"]);
    site.printed("-n shop delete eu:1");
    let nothing = "the backup has no key with the prefix eu: in the default namespace";
    site.assert_says(1, "restore plain --prefix eu: --missing", &format!("{nothing}\n"));
    let advice = "; select one of its other namespaces with -n NAME";
    for mode in [" --missing", " --add", "", ""] {
        site.assert_says(1, &format!("restore b --prefix eu:{mode}"), &format!("{nothing}{advice}"));
    }
    site.assert_says(1, "restore b --key eu:1 --add", &format!("no key eu:1 in the default namespace{advice}"));
    site.assert_says(1, "restore b -n shop --prefix us: --missing", "with the prefix us: in namespace shop\n");

    // The second run restores no key either, but only because the key exists.
    for _ in 0..2 {
        site.printed("restore b -n shop --prefix eu: --missing");
    }
    assert_eq!(site.printed("-n shop list"), "eu:1\t5\n");
}

#[test]
fn an_interrupted_restore_of_missing_keys_is_repeated_in_all_namespaces_and_periods() {
    let site = Site::start();
    site.fill_and_back_up();
    let before = site.counts();
    site.run_all(&["delete a", "namespace clear shop", "-n daily delete past --all-periods"]);
    site.assert_says(1, "restore night.dkc --missing --skipped /dev/full", "the restore is unfinished");
    assert!(site.run(1, "status").0.contains("a restore is unfinished"));
    // The next run must also look at the keys that the first has sent.
    site.printed("delete a b");
    let skipped = site.printed("restore night.dkc --missing --skipped -");
    assert!(skipped.contains("present\t700\t700\tnamespace daily, period since"), "{skipped}");
    site.run_all(&["-n shop count --session night lines", "status"]);
    assert_eq!(site.counts(), before);
}

#[test]
fn missing_keys_keep_their_deadlines() {
    let site = Site::start();
    site.run_all(&["set long 2 --ttl 100h", "set plain 3"]);
    let before = site.printed("-o json list --sorted");
    site.run_all(&["set short 1 --ttl 1h", "backup b", "delete long plain"]);
    site.server.set_time(UnixSeconds(START + DAY));
    site.assert_says(0, "restore b --missing", "1 key left out: the deadline has passed");
    assert_eq!(site.printed("-o json list --sorted"), before);
}

#[test]
fn a_prefix_that_was_deleted_again_is_restored_again() {
    let site = Site::start();
    site.fill_and_back_up();
    let before = site.counts();
    for _ in 0..2 {
        site.run_all(&[
            "delete --prefix user:",
            "restore night.dkc --prefix user:",
            "restore night.dkc --prefix user:",
        ]);
        assert_eq!(site.counts(), before);
    }
}

#[test]
fn after_a_clear_or_a_drop_only_the_jobs_since_the_backup_count_again() {
    let site = Site::start();
    site.fill_and_back_up();
    let jobs =
        ["-n shop count --session night lines", "-n shop count --session later lines", "count --session later lines"];
    site.run_all(&jobs);
    let before = site.counts();
    for mistake in ["namespace clear shop", "namespace drop shop"] {
        site.run_all(&[mistake, "restore night.dkc -n shop"]);
        site.run_all(&jobs);
        assert_eq!(site.counts(), before, "{mistake}");
    }
}

#[test]
fn changed_limits_and_retention_stay_and_do_not_stop_a_restore() {
    let site = Site::start();
    site.fill_and_back_up();
    site.run_all(&["namespace set shop --max 1", "namespace set daily --keep 5"]);
    let before = (site.counts(), site.printed("namespace list"));
    site.run_all(&["-n shop delete user:7:x a", "-n daily delete present"]);
    site.assert_says(0, "restore night.dkc -n shop --prefix user:7 --add", "keeps its current settings");
    site.assert_says(0, "restore night.dkc --missing", "in the backup it has --keep=2");
    assert_eq!((site.counts(), site.printed("namespace list")), before);
}

#[test]
fn a_redirected_backup_is_private() {
    let site = Site::start();
    let file = File::create(site.path("b")).unwrap();
    file.set_permissions(Permissions::from_mode(0o644)).unwrap();
    assert!(site.command("backup -").stdout(file).output().unwrap().status.success());
    assert_eq!(fs::metadata(site.path("b")).unwrap().permissions().mode() & 0o777, 0o600);
    site.printed("inspect backup b");
}

#[test]
fn a_mistyped_key_restores_nothing() {
    let site = Site::start();
    site.fill_and_back_up();
    let before = site.counts();
    site.run_all(&["delete a", "namespace drop shop"]);
    for wrong in ["--key a --key typo", "-n shop --key a --key typo", "-n daily --at 2d --key past --key present"] {
        let (_, said) = site.run(1, &format!("restore night.dkc --add {wrong}"));
        assert!(said.contains("nothing was restored") && said.contains("the backup has no key"), "{said}");
    }
    assert!(!site.printed("namespace list").contains("shop"));
    site.run_all(&["restore night.dkc --add --key a", "restore night.dkc -n shop"]);
    assert_eq!(site.counts(), before);
}

#[test]
fn restore_missing_is_blocked_only_by_an_unfinished_additive_restore() {
    let from = Site::start();
    let restore = format!("restore {}", from.fill_and_back_up());
    let (to, _) = Site::restore_until_full(Site::with_room_for_two_blocks, &restore, 1);
    to.server.fill_memory_after(None);
    to.assert_says(4, &format!("{restore} --missing"), "`dkc restore --abandon 1`");
    to.printed(&restore);
    to.assert_says(1, &format!("{restore} --missing --skipped /dev/full"), "the restore is unfinished");
    to.run_all(&["delete a", &format!("{restore} --missing --key a")]);
    assert_eq!(to.counts(), from.counts());
}

#[test]
fn a_lower_retention_drops_periods_only_with_partial_or_missing() {
    let (from, to) = (Site::start(), Site::start());
    let restore = format!("restore {}", from.fill_and_back_up());
    let create = "namespace create daily --every 1d --keep 1";
    to.printed(create);
    to.assert_says(4, &restore, "`dkc namespace set --keep=2 daily`, or leave the period out with --partial");
    to.run_all(&["namespace set --keep=2 daily", &restore]);
    assert_eq!(to.counts(), from.counts());
    for option in ["--partial", "--missing"] {
        to.run_all(&["namespace drop daily", create]);
        to.assert_says(0, &format!("{restore} -n daily {option}"), "is no longer kept: 1 key left out");
        assert_eq!(to.printed("-n daily list"), "present\t700\n");
    }
}

/// Drops `shop`, in which `a` has counted 5, and restores it. A client counts right after the restore has created it.
/// Returns the exit code and the messages of the restore.
fn restore_behind_client(
    site: &Site,
    options: &str,
    count: fn(&mut Client) -> Result<(), ClientError>,
) -> (Option<i32>, String) {
    site.run_all(&["namespace create shop", "-n shop incr a 5 --id old", "backup b"]);
    let mut client = site.client();
    let dropped = client.namespaces().unwrap()[0].id;
    site.printed("namespace drop shop");
    client.select(Scope { namespace: NamespaceId(dropped.0 + 1), at: None });

    // The restore waits for the reply to its creation.
    site.server.hold_answers_after(FrameKind::Namespaces, 0);
    let mut restore = site.command(&format!("restore b -n shop{options}")).stderr(Stdio::piped()).spawn().unwrap();
    while count(&mut client).is_err() && restore.try_wait().unwrap().is_none() {}
    site.server.hold_answers(false);
    let output = restore.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_restore_reports_a_client_that_was_faster_in_the_namespace_that_it_has_created() {
    for options in ["", " --prefix a"] {
        let site = Site::start();
        let (code, said) = restore_behind_client(&site, options, |client| client.increment("a", 2).map(drop));
        assert!(code == Some(4) && said.contains("a: saved 5, now 2"), "{said}");
        site.printed(advised(&said, "dkc restore"));
        site.assert_says(0, &format!("restore b -n shop{options}"), "has finished before");
        assert_eq!(site.printed("-n shop get a"), "7\n");

        // Without a client there is no warning, and a namespace that another run has created must be empty.
        site.printed("namespace drop shop");
        assert!(!site.run(0, "restore b -n shop").1.contains("clients"));
        site.run_all(&["namespace drop shop", "namespace create shop", "-n shop incr a"]);
        site.assert_says(4, "restore b -n shop", "namespace shop has keys");
    }
}

#[test]
fn an_event_of_a_faster_client_waits_unless_only_a_prefix_is_restored() {
    let site = Site::start();
    let deliver = |client: &mut Client| {
        let mut hasty = Client::with_options(&client.options().clone().timeout(Duration::from_millis(200)));
        hasty.select(client.scope());
        match hasty.increment_once("a", 5, "old", EventOptions::default()) {
            Err(error) if error.to_string().contains("is filling this namespace") => Ok(()),
            result => result.map(drop),
        }
    };
    let (code, said) = restore_behind_client(&site, "", deliver);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(site.printed("-n shop incr a 5 --id old"), "5\n");

    let site = Site::start();
    let deliver = |client: &mut Client| client.increment_once("a", 5, "old", EventOptions::default()).map(drop);
    let (code, said) = restore_behind_client(&site, " --prefix a", deliver);
    assert!(code == Some(4) && said.contains("a: saved 5, now 5"), "{said}");
    site.assert_says(4, advised(&said, "dkc restore"), "have replayed 1 event");
    assert_eq!(site.printed("-n shop get a"), "5\n");
}
