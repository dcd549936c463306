//! A plain restore leaves alone the keys that clients had written before it reached them, and then fails.

use std::fs;
use std::process::{Child, Stdio};

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions};
use dkc::host::Server;
use dkc::types::error::ErrorCode;
use dkc::wire::frame::FrameKind;

use super::Site;

const WARNING: &str = "clients wrote before the restore";

impl Site {
    /// A server with three shards, and a client in its namespace `shop`. The client has opened its session.
    fn with_shop() -> (Site, Client) {
        let site = Site::of(Server::start_cluster(1, 3));
        site.printed("namespace create shop");
        let mut client = site.client();
        client.increment("outside", 1).unwrap();
        select_shop(&mut client);
        (site, client)
    }

    /// Starts a restore, and waits until it has come far enough.
    pub(super) fn restore_until(&self, line: &str, mut has_come: impl FnMut() -> bool) -> Child {
        let mut restore = self.command(line).stderr(Stdio::piped()).spawn().unwrap();
        while !has_come() {
            assert_eq!(restore.try_wait().unwrap(), None, "{line}");
        }
        restore
    }

    /// Backs up `shop`, drops it, and restores it. The client writes after all checks, and before the first block.
    /// Returns the exit code and the messages.
    pub(super) fn restore_around(&self, client: &mut Client, write: impl FnOnce(&mut Client)) -> (Option<i32>, String) {
        self.run_all(&["backup b", "namespace drop shop"]);
        self.server.hold_answers_after(FrameKind::OpenSession, 0);
        let restore = self.restore_until("restore b -n shop", || self.printed("session list").contains("open, since"));
        select_shop(client);
        // The restore makes no progress, so its block on events lapses.
        self.server.pass(61);
        write(client);
        self.server.hold_answers(false);
        let output = restore.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    }
}

fn select_shop(client: &mut Client) {
    let shop = client.namespace("shop").unwrap();
    client.select(shop.scope());
}

/// Delivers one event for each of 1,000 keys.
fn deliver(client: &mut Client) {
    let mut events = EventBatch::new(EventOptions::default()).unwrap();
    (0..1_000).for_each(|number| events.push(format!("k{number}").as_bytes(), 5, b"event").unwrap());
    client.increment_events(events).unwrap();
}

/// The arguments of the command in a message that begins like this.
pub(super) fn advised<'a>(said: &'a str, start: &str) -> &'a str {
    let command = said.split('`').find(|text| text.starts_with(start)).unwrap_or_else(|| panic!("{said}"));
    command.trim_start_matches("dkc ")
}

#[test]
fn events_that_are_delivered_again_during_a_restore_are_not_counted_twice() {
    let (site, mut client) = Site::with_shop();
    deliver(&mut client);
    let (code, said) = site.restore_around(&mut client, deliver);
    assert!(code == Some(4) && said.contains("the saved counts of 1,000 keys"), "{said}");
    site.assert_says(4, advised(&said, "dkc restore"), "have replayed 1,000 events");
    assert_eq!(site.printed("-n shop get k7"), "5\n");

    // The advice of the refusal.
    site.run_all(&["namespace clear shop", "restore b -n shop"]);
    deliver(&mut client);
    assert_eq!(site.printed("-n shop get k7"), "5\n");
}

#[test]
fn a_best_score_is_not_summed_and_the_printed_command_adds_only_the_skipped_keys() {
    for ttl in ["", " --ttl 1h"] {
        let (site, mut client) = Site::with_shop();
        fs::write(site.path("scores.csv"), "ann,100\nben,-3\ncem,0\ndan,1000\n").unwrap();
        site.run_all(&["-n shop import scores.csv", &format!("-n shop set eve 1000{ttl}")]);
        let (code, said) = site.restore_around(&mut client, |client| {
            client.increment_many(&[("ann", 90), ("ben", 3), ("cem", 1), ("eve", 900), ("new", 900)]).unwrap();
        });
        assert!(code == Some(4) && said.contains("of 4 keys") && said.contains("ann: saved 100, now 90"), "{said}");
        assert_eq!(site.printed("-n shop get ann dan"), "ann\t90\ndan\t1000\n");
        site.printed("status");

        // The failure lasts until the keys are dealt with.
        let (listed, _) = site.run(4, "restore b -n shop --skipped -");
        assert!(listed.lines().count() == 4 && listed.contains("ben\t-3\t3\n"), "{listed}");
        site.assert_says(4, "restore b -n shop --add", WARNING);
        let add = advised(&said, "dkc restore");
        site.run_all(&["restore b -n shop --key ben --add", add, add, "restore b -n shop"]);
        site.run(4, "restore b -n shop --key ann --add");
        assert_eq!(site.printed("-n shop list --sorted"), "ann\t190\nben\t0\ncem\t1\ndan\t1000\neve\t1900\nnew\t900\n");

        site.run_all(&["namespace drop shop", "restore b -n shop"]);
        site.assert_says(1, add, "no restore of these files has skipped a key");
    }
}

#[test]
fn a_skipped_key_gets_its_event_ids_with_its_count() {
    let (site, mut client) = Site::with_shop();
    deliver(&mut client);
    let (_, said) = site.restore_around(&mut client, |client| _ = client.increment("k7", 1).unwrap());
    site.printed(advised(&said, "dkc restore"));
    deliver(&mut client);
    assert_eq!(site.printed("-n shop get k7 k8"), "k7\t6\nk8\t5\n");
}

#[test]
fn a_run_that_resumes_reports_the_keys_that_a_failed_run_has_skipped() {
    let (site, mut client) = Site::with_shop();
    deliver(&mut client);
    let (code, said) = site.restore_around(&mut client, |client| {
        client.increment("k7", 1).unwrap();
        site.server.refuse_next(1, ErrorCode::Refused);
    });
    assert!(code != Some(0) && said.contains("is unfinished"), "{said}");
    site.assert_says(4, "restore b -n shop", "k7: saved 5, now 1");
}

#[test]
fn a_restore_resumes_a_killed_run_that_has_created_keys_and_one_that_has_added() {
    let from = Site::start();
    let restore = format!("restore {}", from.fill_and_back_up());
    for (first, second) in [("", ""), (" --add", ""), ("", " --add")] {
        for is_written in [false, true] {
            // Two of the four blocks are applied, and are not acknowledged.
            let to = Site::with_room_for_two_blocks();
            let has_shop = || to.try_run("-n shop get a").1 == "2\n";
            let mut killed = to.restore_until(&format!("{restore}{first}"), has_shop);
            killed.kill().unwrap();
            killed.wait().unwrap();
            assert!(to.run(1, "status").0.contains("a restore is unfinished"));
            to.assert_says(4, &format!("{restore} -n shop --add"), "another restore is unfinished");
            to.server.fill_memory_after(None);

            if is_written {
                to.printed("-n daily incr present 1");
            }
            let skips = is_written && second.is_empty();
            let (_, said) = to.run(if skips { 4 } else { 0 }, &format!("{restore}{second}"));
            if skips {
                to.printed(advised(&said, "dkc restore"));
            }
            to.printed(&format!("-n daily incr present -{}", u8::from(is_written)));
            assert_eq!(to.counts(), from.counts());
        }
    }
}
