//! A restore brings event ids only with the counts that it restores.

use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions};
use dkc::host::Server;
use dkc::types::error::ErrorCode;
use dkc::types::ids::UnixSeconds;
use dkc::wire::calls::event_ids::CALL_IDS_MAX;

use super::{DAY, START, Site};

/// The last three are in other tables.
const EVENTS: [&str; 5] = [
    "incr a:1 5 --id e",
    "incr b:1 5 --id e",
    "-n shop incr c 5 --id e",
    "-n daily --at 2020-06-14T12:00:00Z incr d 5 --id e",
    "-n daily --at 2020-06-15T12:00:00Z incr d 5 --id e",
];
const NAMESPACES: [&str; 2] = ["namespace create shop", "namespace create daily --every day --zone UTC --keep 2"];

impl Site {
    /// A site that has counted the events, and the command that restores its backup.
    fn with_events() -> (Site, String) {
        let site = Site::start();
        site.run_all(&NAMESPACES);
        site.run_all(&EVENTS);
        site.assert_says(0, "backup night.dkc", "5 event ids backed up");
        let restore = format!("restore {}", site.path("night.dkc"));
        (site, restore)
    }

    /// An empty site in which the namespaces have other numbers.
    fn for_events() -> Site {
        let site = Site::of(Server::start_cluster(1, 3));
        site.run_all(&[NAMESPACES[1], NAMESPACES[0]]);
        site
    }

    /// Delivers the events, and returns their counts.
    fn deliver(&self) -> [i64; 5] {
        EVENTS.map(|line| self.printed(line).split_whitespace().next().unwrap().parse().unwrap())
    }
}

#[test]
fn a_partial_restore_brings_back_only_the_event_ids_of_its_keys() {
    let (from, restore) = Site::with_events();
    assert!(from.printed("inspect backup night.dkc").contains("\n5 event ids\n"));
    for (options, ids) in
        [("", 5), (" --prefix a:", 1), (" --key b:1 --add", 1), (" -n shop", 1), (" -n daily --at 1d", 1)]
    {
        let to = Site::for_events();
        to.assert_says(0, &format!("{restore}{options}"), &format!("{ids} event id"));
        assert_eq!(to.deliver(), [5; 5], "{options}");
    }
}

/// The recipe of "Undo a delete" in docs/operating/backup.md.
#[test]
fn a_replay_recovers_the_events_of_a_deleted_key_only_after_a_clear() {
    const REPLAY: [&str; 2] = ["-n shop incr c 5 --id e", "-n shop incr c 2 --id later"];
    let (site, restore) = Site::with_events();
    site.run_all(&[REPLAY[1], "-n shop incr plain", "-n shop delete c"]);
    site.run_all(&[&format!("{restore} -n shop --missing"), REPLAY[0], REPLAY[1]]);
    assert_eq!(site.printed("-n shop list --sorted"), "c\t5\nplain\t1\n");
    site.run_all(&["namespace clear shop", &format!("{restore} -n shop"), REPLAY[0], REPLAY[1]]);
    assert_eq!(site.printed("-n shop list --sorted"), "c\t7\n");
}

#[test]
fn a_key_that_is_skipped_or_overflows_gets_no_ids() {
    let (_from, restore) = Site::with_events();
    for (option, code, count) in [("--missing", 0, 1), ("--add", 0, 1), ("--add", 4, i64::MAX)] {
        let to = Site::for_events();
        to.printed(&format!("incr a:1 {count}"));
        to.run(code, &format!("{restore} {option}"));
        to.printed(&format!("incr a:1 -{count}"));
        assert_eq!(to.deliver(), [5; 5], "{option} with {count}");
    }
}

#[test]
fn a_restore_that_stops_between_counts_and_ids_resumes() {
    let (_from, restore) = Site::with_events();
    for option in ["", " --add", " --missing"] {
        let (to, restore) = (Site::for_events(), format!("{restore}{option}"));
        let before = i64::from(!option.is_empty());
        if before > 0 {
            to.printed("incr a:1");
        }
        for _ in 0..2 {
            to.server.refuse_next(1, ErrorCode::Refused);
            assert!(!to.command(&restore).output().unwrap().status.success());
            assert_eq!(to.printed("get b:1"), "5\n");
        }
        let other = format!("{} --missing --prefix b:", restore.trim_end_matches(option));
        to.assert_says(4, &other, "may lack their event ids");
        to.printed(&restore);
        assert_eq!(to.deliver(), [before + 5, 5, 5, 5, 5], "{option}");
    }
}

#[test]
fn an_event_that_is_replayed_between_its_count_and_its_id_fails_the_restore() {
    let (_from, restore) = Site::with_events();
    for option in ["", " --missing"] {
        for (write, code) in [(EVENTS[1], 4), ("incr b:1 5 --id new", 0)] {
            let (to, restore) = (Site::for_events(), format!("{restore}{option}"));
            to.server.set_time(UnixSeconds(START + 600));
            to.server.refuse_next(100, ErrorCode::Refused);
            assert!(!to.command(&restore).output().unwrap().status.success());
            to.server.refuse_next(0, ErrorCode::Refused);
            to.server.pass(61);
            assert_eq!(to.printed(write), "10\n");
            assert_eq!(to.run(code, &restore).1.contains("have replayed 1 event"), code != 0, "{option}");
        }
    }
}

#[test]
fn a_restore_of_missing_keys_fails_if_it_cannot_resume() {
    let (_from, restore) = Site::with_events();
    let (to, restore) = (Site::start(), format!("{restore} --missing"));
    let hindrances: [fn(&Site); 2] = [|to| to.run_all(&["namespace clear shop"]), |to| to.server.expire_sessions()];
    for hinder in hindrances {
        to.printed("delete --prefix a:");
        to.server.refuse_next(1, ErrorCode::Refused);
        assert!(!to.command(&restore).output().unwrap().status.success());
        hinder(&to);
        to.assert_says(4, &restore, "may lack their event ids");
    }
}

#[test]
fn ids_come_from_the_newest_file_also_if_their_key_was_deleted() {
    let ((from, restore), to) = (Site::with_events(), Site::for_events());
    from.run_all(&["delete a:1", "-n daily --at 1d delete d"]);
    from.assert_says(0, "backup later.dkc", "5 event ids backed up");
    to.assert_says(0, &format!("{restore} {}", from.path("later.dkc")), "2 event ids of deleted or expired keys");
    assert_eq!(to.deliver(), [0, 5, 5, 0, 5]);
    assert_eq!(to.printed("incr a:1 5 --id new"), "5\n");
}

#[test]
fn a_namespace_without_keys_gets_its_ids_back_in_any_cluster() {
    let (from, to) = (Site::for_events(), Site::start());
    let refused = "-n shop incr never 9 --id e --max 5";
    from.run(4, refused);
    from.run_all(&[EVENTS[2], "-n shop delete c", "backup night.dkc", "namespace clear shop"]);
    for site in [&from, &to] {
        site.printed(&format!("restore {} -n shop", from.path("night.dkc")));
        site.assert_says(0, EVENTS[2], "already counted");
        site.assert_says(4, &refused.replace("5", "99"), "already refused");
        assert_eq!(site.printed("-n shop list"), "");
    }
}

#[test]
fn a_refusal_and_the_ids_of_an_expired_key_are_restored() {
    let (from, to) = (Site::start(), Site::start());
    let [brief, refused, expiring] = ["incr a --id 1 --id-ttl 1h", "incr a 9 --id 2 --max 5", "incr b --id 3"];
    from.run_all(&[brief, expiring, "expire b 1h"]);
    let refusal = from.command(refused).output().unwrap().status.code().filter(|code| *code != 0).unwrap();
    from.printed("backup night.dkc");
    to.server.set_time(UnixSeconds(START + DAY / 2));
    to.assert_says(0, &format!("restore {} --missing", from.path("night.dkc")), "the TTL has passed for 1 event id");
    to.run_all(&["incr a -100", expiring]);
    to.run(refusal, refused);
    assert_eq!(to.printed("list --sorted"), "a\t-99\n");
}

#[test]
fn a_table_with_the_ids_of_deleted_keys_is_not_empty() {
    let (site, event) = (Site::for_events(), "-n shop incr c 2 --id later");
    site.run_all(&["-n shop incr c 5", "backup night.dkc", event, "-n shop delete c"]);
    for restore in ["restore night.dkc", "restore night.dkc -n shop"] {
        site.assert_says(4, restore, "the event ids of deleted keys");
    }
    assert_eq!(site.printed("-n shop list"), "");
    site.run_all(&["restore night.dkc -n daily", "namespace clear shop", "restore night.dkc -n shop", event]);
    assert_eq!(site.printed("-n shop get c"), "7\n");
}

#[test]
fn a_restore_of_deleted_keys_warns_only_if_their_table_has_ids() {
    let site = Site::for_events();
    site.run_all(&["incr c 5", "-n shop incr c 5", "backup night.dkc", "-n shop incr c 2 --id later"]);
    for options in ["--prefix c", "--key c --missing", "--key c --add"] {
        for (scope, has_ids) in [("", false), ("-n shop ", true)] {
            site.printed(&format!("{scope}delete c"));
            let (_, said) = site.run(0, &format!("{scope}restore night.dkc {options}"));
            assert_eq!(said.contains("a deleted key keeps its ids"), has_ids, "{scope}{options}: {said}");
        }
    }
}

#[test]
fn adding_reports_the_events_that_count_twice() {
    let (_from, restore) = Site::with_events();
    let restore = format!("{restore} --add");
    let to = Site::for_events();
    to.deliver();
    to.assert_says(4, &restore, "already knew 5 event ids");
    assert_eq!(to.deliver(), [10; 5]);

    // A deleted key, another event, and a refused copy.
    let to = Site::for_events();
    to.run_all(&[EVENTS[0], "delete a:1", "incr b:1 5 --id other", "-n shop incr c"]);
    to.run(4, "-n shop incr c 5 --id e --max 2");
    let (_, said) = to.run(0, &restore);
    assert!(!said.contains("already knew"), "{said}");
}

#[test]
fn known_ids_of_a_hot_key_are_counted_across_replies() {
    let [from, to] = [0..300, 100..CALL_IDS_MAX + 1_000].map(|ids| {
        let site = Site::start();
        let mut client = Client::connect(site.server.endpoints(), Duration::from_secs(60)).unwrap();
        for ids in Vec::from_iter(ids).chunks(1_000) {
            let mut events = EventBatch::new(EventOptions::default()).unwrap();
            ids.iter().for_each(|id| events.push(b"hot", 1, &id.to_le_bytes()).unwrap());
            client.increment_events(events).unwrap();
        }
        site
    });
    from.printed("backup night.dkc");
    to.assert_says(0, &format!("restore {} --add", from.path("night.dkc")), "already knew 200 event ids");
}

#[test]
fn an_export_of_everything_warns_only_if_it_leaves_out_ids() {
    for line in EVENTS.into_iter().chain(["incr plain"]) {
        let site = Site::for_events();
        site.printed(line);
        let (_, said) = site.run(0, "export --all all");
        assert_eq!(said.contains("ids are left out"), line.contains("--id"), "{line}: {said}");
        assert!(!said.contains("cannot"), "{said}");
    }
}
