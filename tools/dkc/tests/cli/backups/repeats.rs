//! No sequence of restores adds a saved count twice.

use std::collections::BTreeMap;

use dkc::types::ids::UnixSeconds;
use dkc::types::prng::Prng;

use super::sums::advised;
use super::{DAY, START, Site};

const REFUSAL: &str = "--add would count twice";

#[test]
fn another_selection_or_backup_does_not_add_a_count_again() {
    let site = Site::start();
    site.run_all(&["incr u:1 10", "incr u:2 20", "backup b", "incr other", "backup later", "delete u:1 u:2"]);
    site.run_all(&["incr u:1", "restore b --key u:1 --add"]);
    for again in ["b --prefix u:", "b", "b --key u:1 --key u:2", "later --key u:1"] {
        site.assert_says(4, &format!("restore {again} --add"), "u:1: saved 10, now 11");
    }
    site.run_all(&["status", "incr u:2 2", "restore later --key u:2 --add"]);
    assert_eq!(site.printed("get u:1 u:2"), "u:1\t11\nu:2\t22\n");

    // Keys that are gone again hold no saved count.
    site.run_all(&["delete u:1 u:2", "restore b --prefix u: --add"]);
    assert_eq!(site.printed("get u:1 u:2"), "u:1\t10\nu:2\t20\n");
}

#[test]
fn only_the_keys_that_missing_has_skipped_can_be_added() {
    // The record lists the skipped keys or the restored ones, whichever are fewer.
    for deleted in ["u:1 u:2", "u:1 u:2 u:3 u:4"] {
        let site = Site::start();
        site.run_all(&["incr u:1 10", "incr u:2 10", "incr u:3", "incr u:4", "backup b", &format!("delete {deleted}")]);
        site.run_all(&["incr u:1 50", "restore b --prefix u: --missing", "restore b --missing", "incr u:2 -9"]);
        site.assert_says(4, "restore b --key u:2 --add", REFUSAL);
        site.printed("restore b --key u:1 --add");
        assert_eq!(site.printed("get u:1 u:2"), "u:1\t60\nu:2\t1\n");
    }
}

#[test]
fn a_record_concerns_neither_a_later_backup_nor_a_cleared_namespace() {
    let (from, to) = (Site::start(), Site::start());
    let restore = format!("restore {}", from.fill_and_back_up());
    to.printed(&restore);
    for part in ["--key a", "-n shop", "-n daily --at 2d"] {
        to.assert_says(4, &format!("{restore} {part} --add"), REFUSAL);
    }
    to.run_all(&["backup b", "delete a", "incr a 5", "restore b --key a --add"]);
    to.run_all(&["namespace clear shop", "-n shop incr a 5", &format!("{restore} -n shop --add")]);
    assert_eq!([to.printed("get a"), to.printed("-n shop get a")], ["7\n"; 2]);
}

#[test]
fn the_printed_command_allows_adding_to_a_key_that_was_deleted_and_incremented_again() {
    for again in ["restore b --key a --add", "restore b --prefix a --add"] {
        let site = Site::start();
        site.run_all(&[
            "namespace create s",
            "-n s incr a 10",
            "backup b",
            "-n s delete a",
            "-n s restore b --key a --add",
        ]);
        site.run_all(&["-n s delete a", "-n s incr a"]);
        let (_, _, said) = site.try_run(&format!("-n s {again}"));
        site.printed(advised(&said, "dkc restore --forget"));
        site.printed(&format!("-n s {again}"));
        assert_eq!(site.printed("-n s get a"), "11\n");
        assert_eq!(site.printed("restore --list").lines().count(), 1);
    }
}

/// Versions before 0.11.0 leave only the session.
#[test]
fn a_restore_without_a_record_may_have_covered_any_key_that_exists() {
    let site = Site::start();
    site.run_all(&["incr a 10", "incr b 10", "backup old", "restore old --missing", "delete a b", "incr a"]);
    site.printed("incr a 10");
    site.add_names(&["dkc-restore-0123456789abcdef"], true);

    let forget = "`dkc session forget dkc-restore-0123456789abcdef`";
    site.assert_says(4, "restore old --prefix a --add", "has covered 1 key:\n  a: saved 10, now 11");
    site.assert_says(4, "restore old --add", forget);
    site.run_all(&["restore old --key b --add", "backup new", "delete a", "incr a", "restore new --key a --add"]);
    assert_eq!(site.printed("get a b"), "a\t12\nb\t10\n");
}

#[test]
fn a_finished_restore_fails_only_if_its_keys_are_gone_again() {
    let (from, to) = (Site::start(), Site::start());
    from.printed("set brief 1 --ttl 1h");
    let restore = format!("restore {}", from.fill_and_back_up());
    to.printed(&restore);
    to.server.set_time(UnixSeconds(START + DAY));
    to.assert_says(0, &restore, "nothing was added");

    let add = format!("{restore} --key a --add");
    to.run_all(&["delete a", &add, &add, "delete a"]);
    for finished in [&add, &restore] {
        to.assert_says(4, finished, "the cluster lacks 1 key:\n  a: saved 2\n--missing");
    }
    to.run_all(&[&format!("{restore} --missing"), &restore, "namespace drop shop"]);
    to.assert_says(4, &restore, "namespace shop is gone");
}

#[test]
fn an_empty_namespace_is_restored_and_an_empty_period_is_not() {
    let site = Site::start();
    site.run_all(&["namespace create empty --every 1d", "backup b", "namespace drop empty", "restore b -n empty"]);
    site.assert_says(1, "restore b -n empty --at 1d", "the backup has no key in the period of --at");
}

#[test]
fn random_restores_and_deletes_never_leave_two_saved_counts_in_a_key() {
    const KEYS: [&str; 3] = ["a1", "a2", "b1"];
    const PARTS: [&str; 5] = ["", " --prefix a", " --key a1", " --key a2 --key b1", " --prefix b"];
    let mut prng = Prng::new(7);
    let site = Site::start();
    site.run_all(&["incr a1 1000", "incr a2 1000", "incr b1 1000", "backup one", "incr c", "backup two"]);
    site.printed("delete a1 a2 b1 c");
    let mut client = site.client();
    let mut codes = BTreeMap::<_, u32>::new();
    for _ in 0..80 {
        let mut pick = |choices: &[&'static str]| choices[prng.below(choices.len() as u64) as usize];
        client.delete(&[pick(&KEYS)]).unwrap();
        client.increment(pick(&KEYS), 1).unwrap();
        let line =
            ["restore ", pick(&["one", "two"]), pick(&PARTS), pick(&[" --add", " --add", " --missing"])].concat();
        *codes.entry(site.try_run(&line).0).or_default() += 1;
        assert!(client.get(&KEYS).unwrap().iter().all(|count| *count < Some(2_000)), "{line}");
    }
    assert!(codes.len() == 2 && codes[&Some(0)] > 10 && codes[&Some(4)] > 10, "{codes:?}");
}
