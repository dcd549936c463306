//! A replay of events after or during a restore counts each of them once.

use dkc::client::{EventBatch, EventOptions};
use dkc::host::Server;
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::wire::frame::FrameKind;

use super::{DAY, START, Site};
use crate::quotas::SET;
use crate::stalls::with_short_timeout;

const DATED: &str = "-n usage --at 2020-06-15T12:00:00Z";
const EARLIER: &str = "-n usage --at 2020-05-31T12:00:00Z";

/// A site whose backup has an event without a time, two with one, and one of a deleted key.
fn backed_up() -> (Site, String) {
    let site = Site::start();
    site.run_all(&["namespace create usage --every month", "incr a 5 --id 1", "incr gone --id 1", "delete gone"]);
    site.run_all(&[&format!("{DATED} incr a 5 --id 1"), &format!("{EARLIER} incr a 5 --id 1"), "backup f"]);
    let restore = format!("restore {}", site.path("f"));
    (site, restore)
}

/// Lets a restore stop between the counts and their ids.
fn stop_before_ids(site: &Site, restore: &str) {
    site.server.refuse_next(100, ErrorCode::Refused);
    site.assert_says(5, restore, "the restore is unfinished");
    site.server.refuse_next(0, ErrorCode::Refused);
}

#[test]
fn an_old_backup_knows_its_events_for_as_long_as_it_did_when_it_was_taken() {
    let (_from, restore) = backed_up();
    for age in [DAY + 3_600, 30 * DAY] {
        // A single server would hold back the deletion of ids after this jump of its clock.
        let to = Site::of(Server::start_cluster(3, 3));
        to.server.set_time(UnixSeconds(START + age));
        let (_, said) = to.run(0, &restore);
        assert!(!said.contains("TTL has passed"), "{said}");
        to.server.pass(30);
        for scope in [String::new(), format!("{DATED} ")] {
            to.assert_says(0, &format!("{scope}incr a 5 --id 1"), "already counted");
            assert_eq!(to.printed(&format!("{scope}incr a 5 --id 2")), "10\n");
        }
        to.assert_says(0, "incr gone --id 1", "already counted");
    }
}

#[test]
fn events_wait_only_where_a_restore_is_filling_and_only_while_it_makes_progress() {
    let (_from, restore) = backed_up();
    let (to, restore) = (Site::start(), format!("{restore} {DATED}"));
    stop_before_ids(&to, &restore);
    let replay = format!("{DATED} incr a 5 --id 1");
    with_short_timeout(1, |timeout| match to.try_run(&format!("{replay} --timeout {timeout}")) {
        (Some(3), _, said) if said.contains("restore 1 is filling this namespace") => Ok(()),
        (_, _, said) => Err(said),
    });
    to.run_all(&["incr a --id 1", &format!("{EARLIER} incr a --id 1"), &format!("{DATED} incr plain")]);
    to.printed(&restore);
    assert_eq!(to.printed(&replay), "5\n");
}

#[test]
fn a_dated_event_that_is_replayed_while_its_restore_has_stopped_is_reported() {
    let (_from, restore) = backed_up();
    for option in ["", " --missing", " --add"] {
        for (id, code) in [("1", 4), ("new", 0)] {
            let (to, restore) = (Site::start(), format!("{restore} -n usage{option}"));
            stop_before_ids(&to, &restore);
            to.server.pass(if option.is_empty() { 61 } else { 0 });
            assert_eq!(to.printed(&format!("{DATED} incr a 5 --id {id}")), "10\n");
            assert_eq!(to.run(code, &restore).1.contains("have replayed 1 event"), code != 0, "{option}");
            if option != " --missing" {
                to.run(code, &restore);
            }
        }
    }
}

#[test]
fn a_settle_that_is_replayed_after_its_key_was_found_missing_and_before_its_count_is_added_is_reported() {
    for (id, code) in [("1", 4), ("new", 0)] {
        let site = Site::start();
        site.run_all(&["namespace create jobs", "-n jobs settle a 5 --id 1", "backup f", "namespace clear jobs"]);
        site.server.hold_answers_after(FrameKind::Get, 0);
        let restore = site.restore_until("-n jobs restore f --add", || site.server.has_held_answers());
        assert_eq!(site.printed(&format!("-n jobs settle a 5 --id {id}")), "5\n");
        site.server.hold_answers(false);
        let output = restore.wait_with_output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains("0 keys existed"), "{said}");
        assert_eq!((output.status.code(), said.contains("counted twice")), (Some(code), code != 0), "{said}");
        assert_eq!(site.printed("-n jobs list"), "a\t10\n");
    }
}

#[test]
fn a_correction_or_top_up_that_is_replayed_while_its_restore_has_stopped_is_reported() {
    for (namespace, write) in [("usage", "correct"), ("usage:topups", "incr")] {
        let write = |id| format!("-n {namespace} --at 2020-06-15T12:00:00Z {write} a 5 --id {id}");
        let from = Site::start();
        from.run_all(&["namespace create usage --metered --every month", &write("1"), "backup f"]);
        let restore = format!("restore {} -n {namespace} --missing", from.path("f"));
        for (id, code) in [("1", 4), ("new", 0)] {
            let to = Site::start();
            to.printed("namespace create usage --metered --every month");
            stop_before_ids(&to, &restore);
            assert_eq!(to.printed(&write(id)), "10\n");
            assert_eq!(to.run(code, &restore).1.contains("have replayed 1 event"), code != 0, "{namespace}");
        }
    }
}

#[test]
fn the_ids_that_a_deleted_key_has_kept_are_not_taken_for_a_replay() {
    for option in ["--missing", "--add"] {
        let (site, restore) = backed_up();
        let restore = format!("{restore} --key a {option}");
        site.printed("delete a");
        stop_before_ids(&site, &restore);
        site.run_all(&["incr a", &restore, "delete a", "incr a", "backup later", "delete a", "incr a 3"]);
        site.assert_says(0, "restore later --key a --add", "already knew 1 event id");
    }
}

#[test]
fn copies_of_the_ids_of_deleted_keys_must_leave_room_for_new_keys() {
    let site = Site::with_key(Server::start_cluster(1, 12));
    site.run_all(&["namespace create shop", "-n shop incr kept"]);
    let (mut client, mut events) = (site.client(), EventBatch::new(EventOptions::default()).unwrap());
    let shop = client.namespace("shop").unwrap();
    client.select(shop.scope());
    (0..3_000).for_each(|number| events.push(format!("gone{number}").as_bytes(), 1, b"e").unwrap());
    client.increment_events(events).unwrap();
    site.run_all(&["-n shop delete --prefix gone", "backup f", &format!("{SET} --memory-quota shop=2MiB")]);

    // In the same namespace, each id goes only to its shard.
    site.run_all(&["namespace clear shop", "restore f -n shop", "namespace drop shop"]);
    site.assert_says(4, "restore f -n shop", "that are left of the memory quota of \"shop\"");
    assert_eq!(site.printed("namespace list") + &site.printed("restore --list"), "");
    site.assert_says(0, "restore f -n shop --partial", "3,000 event ids of deleted keys left out");
    assert_eq!(site.printed("-n shop incr gone1 --id e"), "1\n");

    site.run_all(&["namespace drop shop", &format!("{SET} --memory-quota shop=4MiB"), "restore f -n shop --partial"]);
    site.assert_says(0, "-n shop incr gone1 --id e", "already counted");
}
