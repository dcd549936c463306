//! A plain restore says how many keys clients had written before it reached them.

use std::fs;
use std::process::{Child, Stdio};

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions};
use dkc::sim::host::Server;
use dkc::types::error::ErrorCode;
use dkc::wire::frame::FrameKind;

use super::Site;

const WARNING: &str = "clients had written";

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
    fn restore_until(&self, line: &str, mut has_come: impl FnMut() -> bool) -> Child {
        let mut restore = self.command(line).stderr(Stdio::piped()).spawn().unwrap();
        while !has_come() {
            assert_eq!(restore.try_wait().unwrap(), None, "{line}");
        }
        restore
    }

    /// Backs up `shop`, drops it, and restores it. The client writes after all checks, and before the first block.
    /// Returns the exit code and the messages.
    fn restore_around(&self, client: &mut Client, write: impl FnOnce(&mut Client)) -> (Option<i32>, String) {
        self.run_all(&["backup b", "namespace drop shop"]);
        self.server.hold_answers_after(FrameKind::OpenSession, 0);
        let restore = self.restore_until("restore b -n shop", || self.printed("session list").contains("dkc-restore-"));
        select_shop(client);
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

#[test]
fn events_that_are_delivered_again_during_a_restore_are_reported() {
    let (site, mut client) = Site::with_shop();
    deliver(&mut client);
    let (code, said) = site.restore_around(&mut client, deliver);
    assert!(code == Some(0) && said.contains("at least 1,000 keys") && said.contains("counted twice"), "{said}");
    assert_eq!(site.printed("-n shop get k7"), "10\n");

    // The advice of the warning.
    site.printed("namespace clear shop");
    assert!(!site.run(0, "restore b -n shop").1.contains(WARNING));
    deliver(&mut client);
    assert_eq!(site.printed("-n shop get k7"), "5\n");
}

#[test]
fn only_keys_of_the_backup_are_reported_with_and_without_deadlines() {
    // A block with a deadline is another kind of request.
    for ttl in ["", " --ttl 1h"] {
        let (site, mut client) = Site::with_shop();
        fs::write(site.path("scores.csv"), "ann,1000\nben,-3\ncem,0\ndan,1000\n").unwrap();
        site.run_all(&["-n shop import scores.csv", &format!("-n shop set eve 1000{ttl}")]);
        let (code, said) = site.restore_around(&mut client, |client| {
            client.increment_many(&[("ann", 900), ("ben", 3), ("cem", 1), ("eve", 900), ("new", 900)]).unwrap();
        });
        assert!(code == Some(0) && said.contains("at least 4 keys") && said.contains("best scores"), "{said}");
        assert_eq!(site.printed("-n shop get ann dan"), "ann\t1900\ndan\t1000\n");

        site.printed("namespace drop shop");
        assert!(!site.run(0, "restore b -n shop").1.contains(WARNING));
    }
}

#[test]
fn a_restore_that_fails_reports_its_sums() {
    let (site, mut client) = Site::with_shop();
    deliver(&mut client);
    let (code, said) = site.restore_around(&mut client, |client| {
        deliver(client);
        site.server.refuse_next(1, ErrorCode::Refused);
    });
    assert!(code != Some(0) && said.contains("is unfinished") && said.contains("at least 1,000 keys"), "{said}");
}

/// A run with --add sends the same requests as a plain run of 0.6.0: they do not ask for the new counts.
#[test]
fn a_restore_resumes_a_run_that_has_asked_for_counts_and_one_that_has_not() {
    let from = Site::start();
    let restore = format!("restore {}", from.fill_and_back_up());
    for (first, second) in [("", ""), (" --add", ""), ("", " --add")] {
        for written in [0, 1] {
            // Two of the four blocks are applied, and are not acknowledged.
            let to = Site::with_room_for_two_blocks();
            let mut killed = to.restore_until(&format!("{restore}{first}"), || to.server.increments_received() >= 10);
            killed.kill().unwrap();
            killed.wait().unwrap();
            assert!(to.run(1, "status").0.contains("a restore is unfinished"));
            to.server.fill_memory_after(None);

            to.printed(&format!("-n daily incr present {written}"));
            let (_, said) = to.run(0, &format!("{restore}{second}"));
            let warns = second.is_empty() && written > 0;
            assert_eq!([WARNING, "at least 1 key "].map(|text| said.contains(text)), [warns; 2], "{first}: {said}");
            to.printed(&format!("-n daily incr present -{written}"));
            assert_eq!(to.counts(), from.counts());
        }
    }
}
