//! Metered namespaces in backups, restores, exports and imports. It is June 2020.

use std::collections::BTreeSet;
use std::fs;

use dkc::backup::{Catalog, Header, Summary, Writer};
use dkc::client::{CalendarUnit, CreateCalendar, EventOptions, Linked};
use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use dkc::types::update::Bounds;
use dkc::types::user::{Right, Rights, User};
use dkc::wire::calls::backups::ReadFullCatalog;
use dkc::wire::frame::FrameKind;

use super::{DAY, START, Site};

const COUNTS: &str = "acme\t900\nacme/team:red\t900\nbeta\t150\n";
const LIMITS: &str = "acme\t700\nacme/team:red\t650\nblocked\t0\n";
const TOP_UPS: &str = "acme\t500\n";

impl Site {
    /// A site with the empty metered namespace `tokens`.
    fn metered() -> Site {
        let site = Site::of(Server::start_cluster(1, 3));
        let mut wanted = CreateCalendar::new("tokens", CalendarUnit::Month, "UTC");
        (wanted.is_metered, wanted.bounds) = (true, Bounds::from(..=100));
        site.client().create_calendar(wanted).unwrap();
        site
    }

    /// Two keys are above their limits. May has a top-up, and is closed. The backup is in `b`.
    fn with_customers() -> Site {
        let site = Site::metered();
        site.run_all(&["-n tokens:limits set acme 700", "-n tokens:limits set acme/team:red 1000"]);
        assert_eq!(site.pay_and_use(), [true; 3]);
        site.run_all(&[
            "-n tokens:limits set acme/team:red 650",
            "-n tokens:limits set blocked 0",
            "-n tokens reserve acme 5 --id held --ttl 5m --at 2020-06-15T12:10:00Z",
            "-n tokens:topups --at 2020-05 incr acme 20",
            "-n tokens --at 2020-05 incr acme 710",
            "namespace close tokens --through 2020-05",
            "backup b",
        ]);
        site
    }

    /// Delivers a top-up, a linked event and a correction in June. Returns which of them were new.
    fn pay_and_use(&self) -> [bool; 3] {
        let (mut client, options) = (self.client(), EventOptions::default());
        let [tokens, top_ups] = ["tokens", "tokens:topups"].map(|name| client.namespace(name).unwrap().at(START));
        client.select(top_ups);
        let paid = client.increment_once("acme", 500, "pay-7", options).unwrap();
        client.select(tokens);
        let used = client.increment_once(Linked::new("acme", ["acme/team:red"]), 900, "call-1", options).unwrap();
        [paid, used, client.correct("beta", 150, "ticket-81").unwrap()].map(|outcome| outcome.is_new)
    }

    /// The counts, the limits and the top-ups of the current period.
    fn family(&self) -> [String; 3] {
        ["tokens", "tokens:limits", "tokens:topups"].map(|name| self.printed(&format!("-n {name} list --sorted")))
    }

    /// Checks that it has all that [`Site::with_customers`] has made.
    #[track_caller]
    fn assert_is_copy_of(&self, original: &Site) {
        assert_eq!(self.family(), [COUNTS, LIMITS, TOP_UPS]);
        for line in ["namespace list", "-n tokens --at 2020-05 list", "-n tokens:topups --at 2020-05 list"] {
            assert_eq!(self.printed(line), original.printed(line), "{line}");
        }
        assert_eq!(self.printed("-n tokens incr acme 300"), "1200\n");
        for refused in ["tokens incr acme", "tokens incr blocked", "tokens:topups --at 2020-05 incr acme"] {
            self.run(4, &format!("-n {refused}"));
        }
    }
}

#[test]
fn a_restore_brings_back_counts_limits_top_ups_and_ids_but_no_holds() {
    let (from, to) = (Site::with_customers(), Site::of(Server::start_cluster(1, 2)));
    // The namespaces get other numbers, and so other hashes.
    to.run_all(&["namespace create other", "namespace drop other"]);
    to.server.split_after(FrameKind::Operate, 1);
    let restore = format!("restore {}", from.path("b"));
    to.printed(&restore);
    assert_eq!(to.pay_and_use(), [false; 3]);
    to.assert_says(0, &restore, "has finished before");
    to.assert_is_copy_of(&from);
}

#[test]
fn ids_of_top_ups_and_corrections_stay_permanent_even_without_their_keys() {
    let from = Site::with_customers();
    from.run_all(&["-n tokens delete beta", "-n tokens:topups delete acme", "backup without-keys"]);
    for file in ["b", "without-keys"] {
        let to = Site::start();
        to.server.set_time(UnixSeconds(START + DAY));
        to.run_all(&["namespace create other", &format!("restore {}", from.path(file)), "backup again"]);
        let [paid, _, corrected] = to.pay_and_use();
        assert!(!paid && !corrected, "{file}");

        let bytes = fs::read(to.path("again")).unwrap();
        let (mut reader, mut permanent) = (dkc::backup::Reader::new(&bytes[..]).unwrap(), BTreeSet::new());
        loop {
            let ids = match reader.next_item().unwrap() {
                dkc::backup::Item::Ids(ids) => ids.rows().flat_map(|(_, ids)| ids.to_vec()).collect(),
                dkc::backup::Item::KeylessIds(block) => block.ids.into_iter().map(|(_, id)| id).collect(),
                dkc::backup::Item::End(..) => break,
                _ => Vec::new(),
            };
            permanent.extend(ids.into_iter().filter(|id| id.deadline >= u32::MAX - 1));
        }
        assert_eq!(permanent.len(), 2, "{file}");
    }
}

#[test]
fn a_restore_needs_a_target_with_the_same_setting() {
    let (metered, plain) = (Site::with_customers(), Site::start());
    plain.run_all(&["namespace create tokens --every month", "backup b"]);
    plain.assert_says(4, &format!("restore {}", metered.path("b")), "another setting of --metered");
    Site::metered().assert_says(4, &format!("-n tokens restore {}", plain.path("b")), "another setting of --metered");
    let companion = format!("-n tokens:limits restore {}", metered.path("b"));
    Site::start().assert_says(4, &companion, "restore it with its parent: -n tokens");
}

#[test]
fn restoring_a_namespace_gives_its_companions_their_missing_keys() {
    let site = Site::with_customers();
    site.run_all(&["namespace drop tokens", "-n tokens restore b"]);
    assert_eq!(site.family(), [COUNTS, LIMITS, TOP_UPS]);
    site.printed("namespace drop tokens");
    assert_eq!(site.printed("restore --list"), "", "a drop also ends the records of the companions");

    for options in ["", " --add"] {
        let to = Site::metered();
        to.printed("-n tokens:limits set acme 2000");
        let (_, said) = to.run(0, &format!("-n tokens restore {}{options}", site.path("b")));
        assert!(said.contains("2 limits recreated") && said.contains("other values for 1 key"), "{said}");
        assert_eq!(to.family(), [COUNTS, &LIMITS.replace("700", "2000"), TOP_UPS]);
    }
}

#[test]
fn no_restore_adds_to_a_limit_or_a_top_up() {
    let site = Site::with_customers();
    site.printed("namespace reopen tokens --all");
    site.assert_says(2, "-n tokens:topups restore b --add", "never adds to limits or top-ups");
    // The ids of the original are still there, which only causes a warning.
    site.printed("restore b --add");
    assert_eq!(site.family(), ["acme\t1800\nacme/team:red\t1800\nbeta\t300\n", LIMITS, TOP_UPS]);
}

#[test]
fn a_limit_that_a_client_sets_during_a_restore_stays() {
    let (from, to) = (Site::with_customers(), Site::metered());
    let mut client = to.client();
    let limits = client.namespace("tokens:limits").unwrap();
    client.select(limits.scope());
    client.set("acme", 1, None).unwrap();
    client.delete(&["acme"]).unwrap();

    to.server.hold_answers_after(FrameKind::OpenSession, 0);
    let line = format!("-n tokens restore {} --add", from.path("b"));
    let restore = to.restore_until(&line, || to.printed("session list").contains("open, since"));
    client.set("acme", 2_000, None).unwrap();
    to.server.hold_answers(false);
    let output = restore.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(0) && said.contains("keep their values"), "{said}");
    assert_eq!(to.family(), [COUNTS, &LIMITS.replace("700", "2000"), TOP_UPS]);
    to.assert_says(0, &line, "has finished before");
}

#[test]
fn a_customer_comes_back_with_its_limits_and_top_ups_and_no_other_customer_does() {
    let limits_of_acme = "acme\t700\nacme/team:red\t650\n";
    for (options, limits) in [
        ("--missing", LIMITS),
        ("-n tokens --missing", LIMITS),
        ("-n tokens --at 2020-06 --missing", LIMITS),
        ("-n tokens --prefix acme --missing", limits_of_acme),
        ("-n tokens --prefix acme --add", limits_of_acme),
        ("-n tokens --key acme --key acme/team:red --add", limits_of_acme),
    ] {
        let site = Site::with_customers();
        site.run_all(&["namespace reopen tokens --all", "-n tokens erase acme", "-n tokens:limits delete blocked"]);
        let (_, said) = site.run(0, &format!("restore b {options}"));
        assert!(said.contains("recreated the limit of acme (namespace tokens:limits): 700"), "{options}: {said}");
        assert_eq!(site.family(), [COUNTS, limits, TOP_UPS], "{options}");
        assert_eq!(site.printed("-n tokens:topups --at 2020-05 list").is_empty(), options.contains("--at"));
    }
}

#[test]
fn a_companion_that_is_named_is_restored_alone() {
    let site = Site::with_customers();
    site.run_all(&["-n tokens:limits delete acme blocked", "-n tokens delete beta"]);
    site.printed("-n tokens:limits restore b --key blocked --missing");
    assert_eq!(site.family(), [&COUNTS.replace("beta\t150\n", ""), &LIMITS.replace("acme\t700\n", ""), TOP_UPS]);
}

#[test]
fn a_limit_of_an_earlier_restore_does_not_keep_counts_from_being_added() {
    let (from, to) = (Site::with_customers(), Site::metered());
    let restore = format!("-n tokens restore {} --key acme", from.path("b"));
    to.run_all(&[&format!("{restore} --missing"), "-n tokens delete acme", "-n tokens --at 2020-05 delete acme"]);
    to.printed(&format!("{restore} --add"));
    assert_eq!(to.family(), ["acme\t900\n", "acme\t700\n", TOP_UPS]);
}

#[test]
fn a_skipped_top_up_that_lacks_a_saved_payment_fails_the_restore_until_that_is_delivered() {
    let from = Site::with_customers();
    let pay = |amount, id| format!("-n tokens:topups --at 2020-06-15T12:00:00Z incr acme {amount} --id {id}");
    for options in ["", " --missing", " --add"] {
        let (to, restore) = (Site::metered(), format!("-n tokens restore {}{options}", from.path("b")));
        to.printed(&pay(1, "pay-8"));
        for _ in 0..2 {
            let (_, said) = to.run(4, &restore);
            assert!(said.contains("lacks 1 payment") && said.contains("saved 500, now 1\n"), "{options}: {said}");
        }
        to.run_all(&[&pay(500, "pay-7"), &restore]);
        assert_eq!(to.family(), [COUNTS, LIMITS, "acme\t501\n"]);
    }
}

#[test]
fn limits_are_restored_before_counts_and_an_interrupted_restore_goes_on_with_them() {
    let from = Site::with_customers();
    let restore = format!("-n tokens restore {}", from.path("b"));
    let start = || {
        let site = Site::start();
        site.server.fill_memory_after(Some(1));
        site
    };
    let (to, _) = Site::restore_until_full(start, &restore, 1);
    let has_keys = |options: &str| !to.printed(&format!("-n {options} list")).is_empty();
    assert!(has_keys("tokens:limits") || has_keys("tokens:topups --at 2020-05") || has_keys("tokens:topups"));
    assert!(!has_keys("tokens") && !has_keys("tokens --at 2020-05"));
    to.server.fill_memory_after(None);
    to.printed(&restore);
    to.assert_is_copy_of(&from);
}

#[test]
fn a_client_that_does_not_know_the_format_level_is_told_to_upgrade() {
    let call = ReadFullCatalog { level: dkc::types::ids::FormatLevel::OLDEST, ..ReadFullCatalog::default() };
    let error = Site::metered().client().control(call).unwrap_err().to_string();
    assert!(error.contains("does not know") && error.contains("upgrade dkc"), "{error}");
}

/// The kinds of the envelopes of a file that 0.11.0 does not know. It refuses such a file.
fn new_kinds(file: &[u8]) -> BTreeSet<u8> {
    Summary::read(file).unwrap();
    let (mut rest, mut kinds) = (&file[8..], BTreeSet::new());
    while !rest.is_empty() {
        kinds.extend(Some(rest[8]).filter(|kind| *kind > 16));
        rest = &rest[17 + u32::from_le_bytes(rest[9..13].try_into().unwrap()) as usize..];
    }
    kinds
}

#[test]
fn only_files_with_metering_have_new_envelopes() {
    let site = Site::with_customers();
    assert_eq!(new_kinds(&fs::read(site.path("b")).unwrap()), [143, 145].into());
    site.run_all(&[
        "namespace drop tokens",
        "namespace create usage --every month",
        "-n usage --at 2020-06 incr a --id 1",
        "backup b",
    ]);
    assert_eq!(new_kinds(&fs::read(site.path("b")).unwrap()), [].into());

    for (right, expected) in [(Right::Count, None), (Right::Bill, Some(146))] {
        let (mut file, rights) = (Vec::new(), Rights { may: [right].into(), ..Rights::default() });
        let catalog =
            Catalog { users: Some(vec![User { name: "a".into(), rights, ..User::default() }]), ..Catalog::default() };
        Writer::new(&mut file, &Header::default()).unwrap().finish(Some(&catalog)).unwrap();
        assert_eq!(new_kinds(&file), BTreeSet::from_iter(expected));
    }
}

#[test]
fn an_export_of_all_namespaces_keeps_the_setting_limits_and_top_ups() {
    let (from, to) = (Site::with_customers(), Site::start());
    from.printed("export --all folder");
    let import = format!("import --all --without-event-ids {}", from.path("folder"));
    let (_, said) = to.run(0, &import);
    assert!(said.rfind("namespace tokens:") < said.find("namespace tokens,"), "limits come first: {said}");
    to.run_all(&[&import, &format!("{import} --add")]);
    to.assert_is_copy_of(&from);

    let other = Site::metered();
    other.run_all(&["-n tokens:limits set acme 2000", "-n tokens:topups incr acme 1"]);
    other.assert_says(4, &import, "overwrite them with --replace, or keep the cluster's values with --add");
    assert_eq!(other.family(), ["", "acme\t2000\n", "acme\t1\n"]);
    other.assert_says(0, &format!("{import} --add"), "keep their values");
    assert_eq!(other.family(), [COUNTS, &LIMITS.replace("700", "2000"), "acme\t1\n"]);
    other.assert_says(4, &format!("{import} --replace"), "another value for 1 top-up");
    assert_eq!(other.family(), [COUNTS, LIMITS, "acme\t1\n"]);

    let plain = Site::start();
    plain.printed("namespace create tokens --every month --max 100");
    plain.assert_says(4, &import, "exists with other settings");
}

#[test]
fn an_export_of_groups_has_each_customer_once() {
    let site = Site::with_customers();
    site.assert_says(0, "-n tokens export --groups --sorted invoice.csv", "2 keys exported");
    assert_eq!(fs::read_to_string(site.path("invoice.csv")).unwrap(), "acme,900\nbeta,150\n");
    site.run(2, "export --all --groups folder");

    // A large table is scanned in pieces.
    fs::write(site.path("users.csv"), String::from_iter((0..10_000).map(|nth| format!("beta/user:{nth},1\n"))))
        .unwrap();
    site.printed("-n tokens import users.csv");
    assert_eq!(site.printed("-n tokens export --groups --sorted"), "acme\t900\nbeta\t150\n");
}

#[test]
fn an_import_ignores_limits_and_a_count_obeys_them() {
    let site = Site::metered();
    fs::write(site.path("counts.csv"), "acme,900\n").unwrap();
    fs::write(site.path("lines"), "beta\n".repeat(5)).unwrap();
    site.run_all(&["-n tokens:limits set beta 3", "-n tokens import counts.csv"]);
    site.run(4, "-n tokens count lines");
    for companion in ["tokens:limits", "tokens:topups"] {
        site.assert_says(4, &format!("-n {companion} count lines"), "cannot be counted into limits or top-ups");
    }
    assert_eq!(site.family(), ["acme\t900\nbeta\t3\n", "beta\t3\n", ""]);
}

#[test]
fn an_import_of_limits_creates_the_missing_passes_the_equal_and_replaces_only_on_request() {
    let site = Site::metered();
    fs::write(site.path("plans.csv"), "acme,700\nbeta,5\nacme,700\n").unwrap();
    let (import, plans) = ("-n tokens:limits import plans.csv", "acme\t700\nbeta\t5\n");
    site.assert_says(0, import, "2 limits created");
    site.assert_says(0, &format!("{import} --session job"), "0 limits created, 3 already had the same value");
    site.run_all(&["-n tokens:limits delete acme beta", import]);
    assert_eq!(site.family(), ["", plans, ""]);
    assert_eq!(site.printed("session list"), "");

    // A customer was blocked after an earlier run had loaded only a part.
    site.run_all(&["-n tokens:limits set acme 0", "-n tokens:limits delete beta"]);
    site.assert_says(4, import, "\"acme\" has 0, but line 1 says 700; overwrite them with --replace");
    site.assert_says(4, &format!("{import} --add"), "never adds");
    assert_eq!(site.family(), ["", "acme\t0\n", ""]);
    site.assert_says(0, &format!("{import} --replace"), "1 limit created, 1 replaced");
    assert_eq!(site.family(), ["", plans, ""]);

    for namespace in ["tokens", "tokens:topups"] {
        site.assert_says(2, &format!("-n {namespace} import plans.csv --replace"), "applies only to the limits");
    }
}

#[test]
fn an_import_does_not_overwrite_a_limit_that_is_set_after_it_has_read() {
    let site = Site::metered();
    fs::write(site.path("plans.csv"), "acme,700\n").unwrap();
    let mut client = site.client();
    let limits = client.namespace("tokens:limits").unwrap();
    client.select(limits.scope());

    // The import finds the period, checks the limits, and then reads them again to load them.
    site.server.hold_answers_after(FrameKind::Get, 2);
    let import = site.restore_until("-n tokens:limits import plans.csv", || site.server.has_held_answers());
    client.set("acme", 0, None).unwrap();
    site.server.hold_answers(false);
    let output = import.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(4) && said.contains("such keys keep their values"), "{said}");
    assert_eq!(site.family(), ["", "acme\t0\n", ""]);
}

#[test]
fn a_file_with_two_values_of_a_key_or_a_negative_limit_loads_nothing() {
    let site = Site::metered();
    for (companion, rows, why) in [
        ("limits", "acme,100\nbeta,0\nacme,700\n", "line 3: the key \"acme\" has the limit 700, but 100"),
        ("limits", "acme,100\nbeta,-1\n", "line 2: the key \"beta\" is refused: a stored limit cannot be negative"),
        ("limits", "acme,100\nacme/*,5\n", "line 2: the key \"acme/*\" is refused: a limit that ends in `*`"),
        ("topups", "acme,100\nacme,100\n", "add up its top-ups in one row"),
    ] {
        fs::write(site.path("rows.csv"), rows).unwrap();
        site.assert_says(4, &format!("-n tokens:{companion} import rows.csv"), why);
    }
    assert_eq!(site.family(), ["", "", ""]);
}

#[test]
fn top_ups_are_imported_only_into_missing_keys() {
    let site = Site::metered();
    fs::write(site.path("credit.csv"), "acme,100\nbeta,-5\n").unwrap();
    site.printed("-n tokens:topups incr acme 1");
    site.assert_says(4, "-n tokens:topups import credit.csv", "\"acme\" has 1, but line 1 says 100");
    assert_eq!(site.family(), ["", "", "acme\t1\nbeta\t-5\n"]);

    let in_may = "-n tokens:topups --at 2020-05 import credit.csv";
    site.run_all(&[in_may, "namespace close tokens --through 2020-05", in_may]);
    assert_eq!(site.printed("-n tokens:topups --at 2020-05 list --sorted"), "acme\t100\nbeta\t-5\n");
    site.assert_says(4, "-n tokens:topups --at 2020-04 import credit.csv", "closed");
}

#[test]
fn an_interrupted_import_of_many_long_limits_is_completed_by_the_next_run() {
    let site = Site::metered();
    let long = String::from_iter((0..2_000).map(|nth| format!("{}{nth},1\n", "x".repeat(1_020))));
    fs::write(site.path("long.csv"), long).unwrap();
    site.server.hold_answers_after(FrameKind::Operate, 0);
    let mut import = site.restore_until("-n tokens:limits import long.csv", || site.server.has_held_answers());
    import.kill().and_then(|()| import.wait()).unwrap();
    site.server.hold_answers(false);
    assert!((1..2_000).contains(&site.printed("-n tokens:limits list").lines().count()));
    site.printed("-n tokens:limits import long.csv");
    assert_eq!(site.printed("-n tokens:limits list").lines().count(), 2_000);
}
