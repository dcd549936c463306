//! Tests keys that expire: the commands, and deadlines in exports and backups.

use std::fs;

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use serde_json::{Value, json};

use super::{DAY, START, Site};

const HOUR: u64 = 3_600;

impl Site {
    fn json(&self, code: i32, line: &str) -> Value {
        serde_json::from_str(&self.run(code, &format!("-o json {line}")).0).expect("JSON")
    }

    /// Checks that a key expires in this number of seconds, less what the test has taken.
    #[track_caller]
    fn assert_ttl(&self, key: &str, seconds: u64) {
        let left: u64 = self.printed(&format!("ttl {key}")).trim().parse().expect("a number");
        assert!((seconds - HOUR / 4..=seconds).contains(&left), "{key}: {left}");
    }

    /// Makes keys that expire in one hour, in ten hours, and never.
    fn with_deadlines() -> Site {
        let site = Site::start();
        let lines = ["set short 1 --ttl 1h", "set long 2 --ttl 10h", "set plain 3", "namespace create shop --max 9"];
        site.run_all(&lines);
        site.run_all(&["namespace create other", "-n shop incr long 50 --max 50 --ttl 10h", "-n other incr plain"]);
        site
    }

    /// An empty server whose clock is two hours later.
    fn later() -> Site {
        let site = Site::start();
        site.server.set_time(UnixSeconds(START + 2 * HOUR));
        site
    }

    /// The rows of [`Site::with_deadlines`] that have not expired, with their deadlines.
    fn lasting_rows(&self) -> [String; 3] {
        ["", "-n shop ", "-n other "].map(|scope| {
            let listed = self.printed(&format!("{scope}-o json list --sorted"));
            listed.lines().filter(|line| !line.contains("short")).collect()
        })
    }
}

#[test]
fn a_key_at_its_limit_reports_its_ttl_and_then_expires() {
    let site = Site::start();
    assert_eq!(site.printed("incr login --max 2 --ttl 1h"), "1\n");
    assert_eq!(site.printed("incr login --max 2 --ttl 9h"), "2\n");
    site.assert_ttl("login", HOUR);
    site.assert_says(4, "incr login --max 2 --ttl 1h", "adding 1 to 2 would exceed 2; it expires in 3");
    let refused = site.json(4, "incr login --max 2 --ttl 1h");
    assert!(
        refused["max"] == 2 && refused["ttl_millis"].as_u64().is_some_and(|left| left <= 1_000 * HOUR),
        "{refused}"
    );
    site.server.set_time(UnixSeconds(START + 2 * HOUR));
    assert_eq!(site.printed("ttl login"), "missing\n");
    let counted = json!({"key": "login", "count": 1, "found": true, "ttl_millis": 1_500});
    assert_eq!(site.json(0, "incr login --max 2 --ttl 1.5"), counted);

    site.run_all(&["namespace create quota --max 1", "-n quota incr a --ttl 1h", "namespace create daily --every 1d"]);
    site.assert_says(4, "-n quota incr a --ttl 1h", "would exceed 1; it expires in");
    site.assert_says(4, "-n quota set a 2 --ttl 1h", "at most 1");
    site.assert_says(4, "-n daily incr a --ttl 1h", "period");
}

#[test]
fn a_refused_increment_starts_no_window_and_says_how_to_set_a_ttl() {
    let site = Site::start();
    site.run_all(&["set login 999", "namespace create quota --max 5", "-n quota set late 5"]);
    site.assert_says(4, "incr login --max 5 --ttl 2s", "the key has no TTL, and a refused increment sets none");
    site.assert_says(4, "-n quota incr late --ttl 1h", "set one with `dkc -n quota expire KEY TIME`");
    assert_eq!(["ttl login", "-n quota ttl late"].map(|line| site.printed(line)), ["never\n"; 2]);

    // Neither a missing key nor an increment without a TTL gets that advice.
    for line in ["incr new 6 --max 5 --ttl 1h", "incr login --max 5"] {
        assert!(site.run(4, line).1.ends_with("would exceed 5\n"), "{line}");
    }
}

#[test]
fn a_ttl_is_set_kept_and_removed() {
    let site = Site::start();
    site.assert_says(4, "expire a 1h", "the key does not exist");
    assert_eq!(site.printed("set a 7 --ttl 30d"), "7\n");
    site.assert_ttl("a", 720 * HOUR);
    assert_eq!(site.printed("expire a 1h"), "3600\n");
    site.run_all(&["set a 8", "incr a"]);
    site.assert_ttl("a", HOUR);
    assert_eq!(site.printed("-o csv expire a never"), "a,never\n");
    assert_eq!(site.json(0, "ttl a"), json!({"key": "a", "count": 9, "found": true, "ttl_millis": null}));
    assert_eq!(site.json(0, "ttl b"), json!({"key": "b", "count": 0, "found": false, "ttl_millis": null}));
    for wrong in
        ["expire a 0", "expire a soon", "set a 1 --ttl 1e30", "incr a --ttl never", "incr a --ttl 1h --saturate"]
    {
        site.run(2, wrong);
    }
    assert_eq!(site.piped("-o json", b"set c 1 --ttl 1h\nexpire c 2h\nttl c\n"), Some(0));
    site.assert_ttl("c", 2 * HOUR);
}

#[test]
fn only_json_exports_have_deadlines_and_others_say_so() {
    let site = Site::with_deadlines();
    for (format, rows) in [("text", "long\t2\nplain\t3\nshort\t1\n"), ("csv", "long,2\nplain,3\nshort,1\n")] {
        let (printed, said) = site.run(0, &format!("-o {format} export --sorted"));
        assert!(printed == rows && said.contains("deadlines of 2 keys are left out"), "{printed}{said}");
    }
    assert!(!site.run(0, "export all.json").1.contains("left out"));
    let file = site.path("all.json");
    assert_eq!(site.printed("-o json import --dry-run all.json"), fs::read_to_string(&file).unwrap());

    let to = Site::later();
    to.run_all(&["set long 10", "set short 10 --ttl 5h", &format!("import --add {file}")]);
    assert_eq!(to.printed("list --sorted"), "long\t12\nplain\t3\nshort\t10\n", "an expired row adds nothing");
    assert_eq!(to.printed("ttl long"), "never\n", "a key that exists gets no deadline");
    to.assert_ttl("short", 5 * HOUR);
    to.assert_says(0, &format!("import {file}"), "nothing was counted");
}

#[test]
fn an_import_checks_its_deadlines_and_compares_them_when_it_resumes() {
    let site = Site::start();
    let import = |code, deadlines: &[&str], expected| {
        let row = |(key, deadline)| format!("{{\"key\":\"{key}\",\"count\":1,\"expires_at_millis\":{deadline}}}\n");
        fs::write(site.path("rows.json"), ('a'..).zip(deadlines).map(row).collect::<String>()).unwrap();
        site.assert_says(code, "import --session job rows.json", expected);
    };
    for wrong in ["0", "-1", "1.5", "\"soon\"", "281474976710656"] {
        import(1, &["null", wrong], "line 2: expires_at_millis must be");
    }
    import(0, &["null", "4000000000000"], "");
    import(4, &["null", "4000000000001"], "job");
    import(4, &["null", "4000000000000", "4000000000000"], "grown");
    assert_eq!(site.printed("list --sorted"), "a\t1\nb\t1\n");
}

#[test]
fn an_export_of_all_namespaces_and_a_backup_keep_deadlines() {
    let from = Site::with_deadlines();
    from.run_all(&["export --all folder", "backup night.dkc"]);
    for name in ["0.jsonl", "1.jsonl", "2.csv"] {
        assert!(fs::exists(from.path(&format!("folder/{name}"))).unwrap(), "{name}");
    }
    assert_eq!(from.json(0, "inspect backup night.dkc")["keys_with_deadline"], 3);
    assert!(from.printed("inspect backup night.dkc").contains("3 keys with a deadline"));
    for line in [format!("import --all {}", from.path("folder")), format!("restore {}", from.path("night.dkc"))] {
        let to = Site::later();
        to.printed(&line);
        assert_eq!(to.lasting_rows(), from.lasting_rows());
        assert_eq!(to.printed("list --sorted"), "long\t2\nplain\t3\n");
        to.assert_ttl("long", 8 * HOUR);
    }
}

#[test]
fn a_namespace_with_periods_refuses_deadlines_and_does_not_advise_to_resume() {
    let site = Site::start();
    site.printed("namespace create usage --every month");
    let last = "{\"key\":\"b\",\"count\":1,\"expires_at_millis\":4000000000000}\n";
    fs::write(site.path("rows.json"), "{\"key\":\"a\",\"count\":1}\n".repeat(5_000) + last).unwrap();
    site.assert_says(4, "-n usage import rows.json", "nothing was counted: refused: keys cannot have a TTL");
    assert_eq!([site.printed("-n usage list"), site.printed("session list")], ["", ""]);
    site.printed("backup --strict b");

    fs::write(site.path("rows.csv"), site.printed("import --dry-run -o csv rows.json")).unwrap();
    site.printed("-n usage import rows.csv");
    assert_eq!(site.printed("-n usage list --sorted"), "a\t5000\nb\t1\n");

    let input = fs::File::open(site.path("rows.json")).unwrap();
    let output = site.command("-n usage import --session job -").stdin(input).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(
        said.contains("nothing was counted: refused: keys cannot have a TTL") && !said.contains("run it again"),
        "{said}"
    );
}

#[test]
fn the_help_of_set_says_once_what_removes_a_ttl() {
    assert_eq!(Site::start().printed("set --help").matches("libraries").count(), 1);
}

#[test]
fn a_bucket_says_how_long_to_wait_and_no_restore_refills_it() {
    let site = Site::start();
    let take = |cost: i64| format!("throttle user --rate 1/1h --burst 5 --cost {cost}");
    assert_eq!(site.printed("throttle user --rate 1/1h --burst 5"), "4\n");
    site.printed("backup early.dkc");
    assert_eq!(site.printed(&format!("-o csv {}", take(4))), "user,0\n");
    site.assert_says(4, &take(2), "the bucket has 0 of the 2 tokens needed; try again in ");
    site.assert_says(4, &take(6), "it never will");
    let refused = site.json(4, &take(6));
    assert_eq!((&refused["allowed"], &refused["retry_after_millis"]), (&json!(false), &Value::Null));
    site.printed("backup empty.dkc");

    // Only the time fills a restored bucket.
    let later = Site::later();
    later.printed(&format!("restore {}", site.folder.path().join("empty.dkc").display()));
    later.server.set_time(UnixSeconds(START + 2 * HOUR + HOUR / 2));
    assert_eq!(later.printed(&take(0)), "2\n");
    assert_eq!(later.printed(&format!("{} --force", take(9))), "0\n");
    assert_eq!(later.printed(&take(-8)), "1\n");

    // A backup from when the bucket was fuller does not replace it.
    site.printed("restore --missing early.dkc");
    assert_eq!(site.printed(&take(0)), "0\n");
}

#[test]
fn a_wrong_throttle_says_why_and_changes_nothing() {
    let site = Site::start();
    site.run_all(&["incr counter 7", "namespace create daily --every 1d"]);
    for (code, line, message) in [
        (2, "throttle a --rate 0/1s --burst 5", "the rate of a token bucket"),
        (2, "throttle a --rate 10 --burst 5", "such as 10/1s"),
        (2, "throttle a --rate 10/0s --burst 5", "from 1ms"),
        (2, "throttle a --rate 1/1s --burst 0", "the burst of a token bucket"),
        (2, "throttle a --rate 1/1s --burst 9223372036854775807", "4,000 years"),
        (4, "throttle counter --rate 1/1s --burst 5", "not a token bucket"),
        (4, "-n daily throttle a --rate 1/1s --burst 5", "use a namespace without periods"),
    ] {
        site.assert_says(code, line, message);
    }
    assert_eq!([site.printed("-o csv list"), site.printed("ttl counter")], ["counter,7\n", "never\n"]);
}

#[test]
fn a_backup_has_what_a_wrong_clock_has_made_expire() {
    for nodes in [1, 3] {
        let site = Site::of(Server::start_cluster(nodes, 2));
        site.run_all(&["namespace create daily --every 1d --keep 2", "-n daily --at 1d incr bill 500"]);
        site.run_all(&[
            "namespace close daily --through 2020-06-14",
            "incr quota 500 --ttl 1d",
            "incr event --id once",
        ]);
        site.server.set_time(UnixSeconds(START + 400 * DAY));
        assert_eq!(site.printed("list"), "event\t1\n");
        site.server.pass(1);
        assert!(site.run(1, "status").0.contains("jumped ahead by 400 days"));
        site.printed("backup night.dkc");

        let restored = Site::start();
        restored.server.set_time(UnixSeconds(START + HOUR));
        restored.printed(&format!("restore {}", site.path("night.dkc")));
        assert_eq!(["get quota", "-n daily --at 1d get bill"].map(|line| restored.printed(line)), ["500\n"; 2]);
        restored.assert_ttl("quota", DAY - HOUR + 60);
        restored.assert_says(4, "-n daily --at 1d incr bill", "closed");
        restored.printed("incr event --id once");
        assert_eq!(restored.printed("get event"), "1\n");
    }
}

#[test]
fn keys_that_are_held_back_do_not_keep_a_backup_from_being_restored() {
    let site = Site::start();
    site.run_all(&["incr old 5 --ttl 1h", "incr saved 7", "backup b", "delete saved"]);
    site.server.set_time(UnixSeconds(START + 2 * HOUR));
    site.printed("restore b");
    assert_eq!(site.printed("list"), "saved\t7\n");
}
