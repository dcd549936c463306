//! A backup holds the memory quotas, and a restore sets them last.

use std::fmt::Write;
use std::fs;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::{EventBatch, EventOptions};
use dkc::host::Server;

use super::Site;
use crate::quotas::SET;

const KEYS: i64 = 60_000;
const EVENTS: i64 = 40_000;

#[test]
fn only_the_full_restore_of_an_admin_sets_quotas_and_it_does_so_after_the_keys() {
    let from = Site::with_key(Server::start());
    from.run_all(&["namespace create shop", "-n shop incr a 5 --id e"]);
    from.printed(&format!("{SET} --memory-quota sh*=1B --memory-quota =25%"));
    from.printed("backup night.dkc");
    assert!(from.printed("inspect backup night.dkc").ends_with("  memory quota: =25%\n  memory quota: 'sh*=1B'\n"));
    assert!(from.printed("-o json inspect backup night.dkc").contains(r#"{"pattern":"sh*","size":"1B"}"#));
    let restore = format!("restore {}", from.path("night.dkc"));

    let full = Site::with_key(Server::start());
    full.printed(&format!("{SET} --memory-quota sh*=1GiB --memory-quota other=2MiB"));
    full.assert_says(0, &format!("{restore} --operator-key key"), "memory quotas restored");
    assert_eq!(full.quotas(), ["=25%", "other=2MiB", "'sh*=1B'"]);
    assert!(full.printed("-n shop incr a 5 --id e").starts_with('5'));

    let part = Site::with_key(Server::start());
    part.printed(&format!("{restore} --operator-key key -n shop"));
    assert!(part.quotas().is_empty());

    let anonymous = Site::with_key(Server::start());
    anonymous.assert_says(0, &restore, "run: dkc cluster set --memory-quota==25% --memory-quota='sh*=1B'");
    assert!(anonymous.quotas().is_empty());
    anonymous.printed(&format!("{SET} --memory-quota==25% --memory-quota=sh*=1B"));
    assert_eq!(anonymous.quotas(), from.quotas());
}

/// Restores a backup into a cluster whose quota is too small for it, and again after raising the quota.
fn restore_across_a_quota(from: &Site) -> Site {
    from.printed("backup night.dkc");
    let restore = format!("restore {}", from.path("night.dkc"));
    let start = || {
        let to = Site::with_key(Server::start_cluster(1, 3));
        to.printed(&format!("{SET} --memory-quota =128KiB"));
        to
    };

    let (to, said) = Site::restore_until_full(start, &restore, 3);
    assert!(said.contains("the memory quota of the default namespace is reached; first raise it"), "{said}");
    assert_ne!(to.printed("top 1"), "", "it has stopped half way");

    to.printed(&format!("{SET} --memory-quota =1GiB"));
    let (_, said) = to.run(0, &restore);
    assert!(!said.contains("clients"), "only the restore has written: {said}");
    assert!(to.printed("list --sorted") == from.printed("list --sorted"));
    to
}

#[test]
fn a_quota_stops_the_keys_of_a_restore_which_then_resumes() {
    let from = Site::start();
    let mut rows = String::new();
    (1..=KEYS).for_each(|key| writeln!(rows, "key-{key},{key}").unwrap());
    fs::write(from.path("counts.csv"), rows).unwrap();
    from.printed("import counts.csv");
    restore_across_a_quota(&from);
}

#[test]
fn a_quota_stops_the_event_ids_of_a_restore_which_then_resumes() {
    let deliver = |site: &Site| {
        let mut client = Client::connect(site.server.endpoints(), Duration::from_secs(120)).unwrap();
        for first in (0..EVENTS).step_by(5_000) {
            let mut events = EventBatch::new(EventOptions::default()).unwrap();
            (first..first + 5_000).for_each(|id| events.push(b"customer", 1, &id.to_le_bytes()).unwrap());
            client.increment_events(events).unwrap();
        }
        assert_eq!(client.get(&["customer"]), Ok(vec![Some(EVENTS)]));
    };
    let from = Site::start();
    deliver(&from);
    deliver(&restore_across_a_quota(&from));
}
