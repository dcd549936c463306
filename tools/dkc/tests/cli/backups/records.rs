//! The records of restores: listing and abandoning them, their targets, and what older versions have recorded.

use std::process::Stdio;

use dkc::client::core::{Answer, Op};
use dkc::types::ids::{Sequence, UnixSeconds};
use dkc::types::session::{ClosedSession, InputProgress, SavedName};
use dkc::wire::calls::backups::RestoreNames;

use super::sums::advised;
use super::{DAY, START, Site};

const OLD_BACKUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.1.0/deadlines.dkc");
/// What dkc 0.11.0 leaves after `restore --key plain --add` and `restore -n quotas` of that backup.
const OLD_NAMES: [&str; 5] = [
    "dkc-restore-2bf43575be0327a1 in namespace 1",
    "dkc-restore-f53ecf057b330c2d",
    "dkc-restored-000000014ce3c283-of-45114a8401893215-2bf43575be0327a1-6aaca1fab73bba6-0-2d06800538d394c2-ffffffffffffffff",
    "dkc-restored-000000014ce3c283-only-1-m1FykIXSZDY",
    "dkc-restored-00000002fee5ede0-of-45114a8401893215-2bf43575be0327a1-8bfe4a8e1161e0d0-0-2d06800538d394c2-ffffffffffffffff \
     in namespace 1",
];

impl Site {
    /// Adds the names of sessions that are complete, or that can resume.
    pub(super) fn add_names(&self, names: &[&str], is_complete: bool) {
        let mut client = self.client();
        let Answer::Opened(own) = client.call(Op::OpenTracked { name: "own".into() }).unwrap() else {
            panic!("opened")
        };
        let closed =
            Some(ClosedSession { progress: Sequence(1), input: Some(InputProgress { digest: 9, is_complete }) });
        let names = names.iter().map(|name| SavedName { name: (*name).into(), session: own.session, closed }).collect();
        client.call(RestoreNames { session: own.session, names }).unwrap();
        self.printed("session forget own");
    }

    /// Leaves a restore unfinished after it has sent its counts.
    fn interrupt(&self, restore: &str) {
        self.server.refuse_next(1, dkc::types::error::ErrorCode::Refused);
        self.assert_says(5, restore, "the restore is unfinished");
    }

    fn with_two_namespaces() -> Site {
        let site = Site::start();
        site.run_all(&["namespace create a", "namespace create b --every 1d --keep 5", "-n a incr k 5 --id e"]);
        site.run_all(&["-n b --at 2020-06-14 incr k 7 --id e", "-n b --at 2020-06-15 incr k 9 --id e", "backup f"]);
        site.printed("namespace clear a b");
        site
    }
}

#[test]
fn an_unfinished_restore_is_listed_blocks_only_its_namespace_and_can_be_abandoned() {
    let site = Site::with_two_namespaces();
    site.interrupt("restore f -n b");
    site.printed("restore f -n a --missing");
    site.assert_says(4, "restore f -n b --missing", "resume it with `dkc restore f -n b`");
    let (listed, said) = site.run(0, "restore --list");
    assert_eq!(listed, "1\tunfinished\tdkc restore f -n b\n2\tfinished\tdkc restore f -n a --missing\n");
    assert!(site.run(1, "status").0.contains("dkc restore --list"));

    site.assert_says(1, "restore --abandon 2", "has finished");
    site.assert_says(1, "restore --abandon 3", "there is no restore 3");
    site.run(2, "restore f --list");
    site.run_all(&[advised(&said, "dkc restore --abandon"), "status", "-n b --at 2020-06-15 incr k --id new"]);
    assert!(site.printed("-o json restore --list").contains(r#""state":"abandoned""#));

    // Its counts stay, and are not added again.
    site.assert_says(4, "restore f -n b --add", "first run `dkc restore --forget 1`");
    site.printed("namespace drop b");
    assert_eq!(site.printed("-o csv restore --list"), "2,finished,dkc restore f -n a --missing\n");
}

#[test]
fn a_restore_resumes_in_its_period_or_is_refused() {
    let site = Site::with_two_namespaces();
    site.interrupt("restore f -n b --at 1d --add");
    site.server.set_time(UnixSeconds(START + DAY));
    let (_, said) = site.run(4, "restore f -n b --at 1d --add");
    assert_eq!(site.printed("-n b --at 2020-06-15 list"), "");
    for _ in 0..2 {
        site.printed(advised(&said, "dkc restore f"));
    }
    assert_eq!(site.printed("-n b --at 2020-06-14 incr k 7 --id e"), "7\n");
}

#[test]
fn a_restore_that_has_lost_its_session_does_not_add_again() {
    let hindrances: [fn(&Site); 2] = [
        |site| site.server.expire_sessions(),
        |site| _ = site.printed(&format!("session forget {}", &site.printed("session list")[..28])),
    ];
    for (hinder, refusal) in hindrances.into_iter().zip(["cannot resume", "would count twice"]) {
        let site = Site::with_two_namespaces();
        site.interrupt("restore f -n a --add");
        hinder(&site);
        site.assert_says(4, "restore f -n a --add", refusal);
        assert_eq!(site.printed("-n a get k"), "5\n");
    }
}

#[test]
fn restores_that_run_concurrently_add_each_count_once() {
    let site = Site::with_two_namespaces();
    for other in ["-n a --add", "-n a --add --key k", "-n a", "-n a --missing"].repeat(2) {
        let lines = ["-n a --add", other].map(|options| format!("restore f {options}"));
        let runs = lines.each_ref().map(|line| site.command(line).stderr(Stdio::null()).spawn().unwrap());
        let codes = runs.map(|mut run| run.wait().unwrap().code());
        lines.iter().for_each(|line| _ = site.try_run(line));
        assert_eq!(site.printed("-n a incr k 5 --id e"), "5\n", "{other}: {codes:?}");
        site.run_all(&["status", "namespace clear a"]);
    }
}

#[test]
fn the_counts_of_a_restored_cluster_are_not_added_to_those_of_its_origin() {
    let (first, second, third) = (Site::start(), Site::start(), Site::start());
    first.run_all(&["incr k 5", "backup f"]);
    let from_first = format!("restore {}", first.path("f"));
    second.run_all(&[&from_first, "backup f"]);
    third.assert_says(0, &format!("restore {}", second.path("f")), "1 key and 0 session names");
    third.assert_says(4, &format!("{from_first} --add"), "k: saved 5, now 5");
}

#[test]
fn what_an_older_version_has_recorded_prevents_a_second_restore() {
    let (site, restore) = (Site::start(), format!("restore {OLD_BACKUP}"));
    site.run_all(&["namespace create quotas", "set plain 3", "set lasting 1"]);
    site.printed(&format!("{restore} -n quotas --missing"));
    site.printed("restore --forget 1");
    site.add_names(&OLD_NAMES, true);
    for same in ["--key plain --add", "-n quotas", "-n quotas --add"] {
        site.assert_says(0, &format!("{restore} {same}"), "has finished before");
    }
    site.assert_says(4, &format!("{restore} --add --prefix p"), "plain: saved 3, now 3");
    let (_, said) = site.run(4, &format!("{restore} -n quotas --prefix= --add"));

    // The record has only one key, and the printed command ends it.
    site.printed(&format!("{restore} --key lasting --add"));
    assert_eq!(site.printed("get plain lasting"), "plain\t3\nlasting\t8\n");
    site.run_all(&[advised(&said, "dkc -n quotas session forget"), &format!("{restore} -n quotas --prefix= --add")]);
}

#[test]
fn an_unfinished_restore_of_an_older_version_blocks_its_namespace_and_a_similar_name_does_not() {
    let (site, restore) = (Site::start(), format!("restore {OLD_BACKUP}"));
    site.printed("namespace create quotas");
    site.add_names(&["dkc-restore-x"], false);
    site.printed("status");
    site.add_names(&OLD_NAMES[..1], false);
    site.assert_says(4, &format!("{restore} -n quotas"), "finish it with the older dkc");
    site.printed(&format!("{restore} --prefix p"));
    let (_, said) = site.run(0, "restore --list");
    site.run_all(&[advised(&said, "dkc -n quotas session forget"), &format!("{restore} -n quotas"), "status"]);
}

#[test]
fn messages_name_the_namespace_of_a_session() {
    let site = Site::start();
    std::fs::write(site.path("one"), "a\n").unwrap();
    std::fs::write(site.path("other"), "b\n").unwrap();
    site.run_all(&["namespace create shop", "-n shop count --session job one"]);
    site.assert_says(0, "-n shop count --session job one", "session job in namespace shop has counted");
    let (_, _, said) = site.try_run("-n shop count --session job other");
    assert!(said.contains("dkc -n shop session forget job\n"), "{said}");
    site.client().open(b"running in namespace 1").unwrap();
    site.assert_says(0, "backup f", "session in doubt: running in namespace shop\n");
}
