//! Metered namespaces: stored limits, top-ups, linked calls, handles, corrections and erasures.

mod prepaid;
mod rules;

use dkc::host::Server;
use dkc::types::ids::UnixSeconds;
use dkc::types::limits::TOP_KEYS_MAX;
use dkc::wire::frame::FrameKind;
use serde_json::{Value, json};

use crate::backups::Site;

/// A time in the current month, and one in the month before.
const NOW: &str = "2020-06-15T12:00";
const MAY: &str = "2020-05-31T23:00";
/// 2020-07-01T00:00:00Z.
const JULY: u64 = 1_593_561_600;

/// `acme` has a plan of 700 and a team with a cap of 650. Other customers have 100.
fn tokens_on(server: Server) -> Site {
    let site = Site::of(server);
    site.printed("namespace create tokens --metered --every month --max 100 --id-ttl 30d");
    site.expect("limits set acme 700 -> 700; limits set acme/red 650 -> 650");
    site
}

fn tokens() -> Site {
    tokens_on(Server::start())
}

impl Site {
    /// Runs steps that are separated by `;` or lines. Each is `COMMAND -> OUTPUT`, or `COMMAND !CODE MESSAGE`. The output
    /// has spaces for tabs, and `|` between lines. A command is about `tokens`, unless it begins with `limits`, `topups`
    /// or `namespace`. One with an id is at [`NOW`], unless it has a time.
    #[track_caller]
    fn expect(&self, steps: &str) {
        self.run_steps(steps, " --at NOW");
    }

    /// The same, but adds no time.
    #[track_caller]
    fn expect_as_written(&self, steps: &str) {
        self.run_steps(steps, "");
    }

    #[track_caller]
    fn run_steps(&self, steps: &str, time: &str) {
        for step in steps.split([';', '\n']).map(str::trim).filter(|step| !step.is_empty()) {
            let (command, expected) = step.split_once(" ->").or(step.split_once(" !")).expect("a step");
            let mut line = match command.split_once(' ') {
                Some((companion @ ("limits" | "topups"), rest)) => format!("-n tokens:{companion} {rest}"),
                Some(("namespace", _)) => command.to_owned(),
                _ => format!("-n tokens {command}"),
            };
            if line.contains("--id") && !line.contains("--at") && !line.contains(":limits") {
                line += time;
            }
            let line = line.replace("NOW", NOW).replace("MAY", MAY);
            if step.contains(" ->") {
                assert_eq!(self.printed(&line).trim().replace('\t', " ").replace('\n', "|"), expected.trim(), "{line}");
            } else {
                self.assert_says(expected[..1].parse().expect("an exit code"), &line, &expected[2..]);
            }
        }
    }

    fn json_lines(&self, code: i32, line: &str) -> Vec<Value> {
        let printed = self.run(code, &format!("-o json -n tokens {line}")).0;
        printed.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
}

#[test]
fn every_kind_of_write_obeys_the_stored_limit() {
    tokens().expect(
        "incr acme 600 -> 600; incr acme 101 !4 would exceed 700; incr acme 101 --id a !4 would exceed 700
         incr acme 101 --max 900 !4 would exceed 700; incr acme 50 --max 620 !4 would exceed 620
         incr acme 1 --min 200 -> 601; set acme 701 !4 would exceed; set acme 650 -> 650
         reserve acme 51 --id b --ttl 1h !4 would exceed 700; incr acme 999 --saturate -> 700
         incr globex 101 !4 would exceed 100; settle globex/any 5000 --also globex --id c -> 5000
         lookup acme -> 700 0 700; lookup globex -> 5000 0 100; lookup globex/any -> 5000 0 none",
    );
}

#[test]
fn a_duplicate_changes_nothing() {
    tokens().expect(
        "incr acme 5 --also acme/red --id a -> 5; incr acme 5 --also acme/red --id a !0 already counted
         incr acme 6 --also acme/red --id a !4 different
         reserve acme 60 --also acme/red --id r --ttl 1h -> 5 60 held
         reserve acme 60 --also acme/red --id r --ttl 1h -> 5 60 held
         reserve acme 61 --also acme/red --id r --ttl 1h !4 different amount; lookup acme/red -> 5 60 650",
    );
}

#[test]
fn a_repeated_reserve_renews_all_its_holds() {
    let site = tokens();
    for _ in 0..3 {
        site.expect("reserve acme 60 --also acme/red --id r --ttl 100s -> 0 60 held");
        site.server.pass(60);
    }
    site.expect("lookup acme/red --id r -> 0 60 held 650");
}

#[test]
fn keys_that_know_the_id_are_skipped() {
    tokens().expect(
        "incr acme 5 --id a -> 5; reserve acme 5 --also acme/red --id a --ttl 1h !4 already counted
         lookup acme/red -> 0 0 650; settle acme 5 --also acme/red --id a -> 5; get acme acme/red -> acme 5|acme/red 5
         incr acme 700 --id b !4 would exceed 700; limits set acme/red 5000 -> 5000; limits set acme 5000 -> 5000
         incr acme 700 --also acme/red --id b !4 refused; get acme -> 5",
    );
}

#[test]
fn a_key_without_room_refuses_the_whole_call_and_is_named() {
    let site = tokens();
    site.expect(
        "reserve acme 660 --also acme/red --also acme/ann --id r --ttl 1h !4 acme/red: adding 660 to 0 would exceed 650
         incr acme 660 --also acme/red --also acme/ann --id a !4 acme/red: adding 660 to 0 would exceed 650
         usage -> acme 0 0 700|acme/red 0 0 650
         limits set acme/red 700 -> 700; incr acme 660 --also acme/red --also acme/ann --id a !4 refused",
    );
    let refused = &site.json_lines(4, &format!("incr acme/ann 701 --also acme --id b --at {NOW}"))[0];
    assert_eq!((&refused["key"], &refused["max"]), (&json!("acme"), &json!(700)));
}

#[test]
fn a_refused_call_ends_no_hold_except_its_own_which_could_never_settle() {
    tokens().expect(
        "reserve acme 600 --also acme/red --id r --ttl 1h -> 0 600 held
         reserve acme 30 --also acme/red --id s --ttl 1h -> 0 630 held
         reserve acme 21 --also acme/red --id t --ttl 1h !4 acme/red; incr acme 21 --also acme/red --id u !4 acme/red
         usage -> acme/red 0 630 650|acme 0 630 700
         incr acme 51 --also acme/red --id s !4 acme/red; settle acme 51 --also acme/red --id s !4 refused
         usage -> acme/red 0 600 650|acme 0 600 700",
    );
}

#[test]
fn keys_that_cannot_be_linked_are_refused() {
    let site = tokens();
    let nine = String::from_iter((1..=9).map(|user| format!(" --also acme/{user}")));
    site.expect(&format!(
        "incr acme 1 --also acme --id a !2 twice; incr acme 1 --also globex --id a !2 same text before
         incr acme/red 1 --also acme/ann --id a !2 %2F; incr acme 1{nine} --id a !2 at most 8
         incr acme 1 --also acme/red !2 --id; list ->"
    ));
    site.assert_says(4, "incr acme 1 --also acme/red --id a", "only a metered namespace can link keys");
}

#[test]
fn a_lowered_limit_refuses_only_new_reserves() {
    tokens().expect(
        "incr acme 300 -> 300; reserve acme 200 --also acme/red --id r --ttl 1h -> 300 200 held; limits set acme 10 -> 10
         reserve acme 200 --also acme/red --id r --ttl 2h -> 300 200 held; reserve acme 1 --id s --ttl 1h !4 exceed 10
         settle acme 250 --also acme/red --id r -> 550; lookup acme -> 550 0 10",
    );
}

#[test]
fn limits_carry_over_and_top_ups_lapse() {
    let site = tokens();
    site.expect("topups incr acme 500 --id pay -> 500; topups incr acme 500 --id pay -> 500; lookup acme -> 0 0 1200");
    site.server.set_time(UnixSeconds(JULY - 3_000));
    site.expect("reserve acme 1100 --id r --ttl 24h --at 2020-06-30T23:00 -> 0 1100 held");
    site.server.set_time(UnixSeconds(JULY + 60));
    site.expect(
        "lookup acme -> 0 0 700; settle acme 1150 --id r --at 2020-06-30T23:00 -> 1150; get acme -> 0
         lookup acme --at 2020-06 -> 1150 0 none; usage --at 2020-06 --groups -> acme 1150 0 none",
    );
}

#[test]
fn a_top_up_adds_to_the_default_and_leaves_an_unlimited_key_unlimited() {
    tokens().expect(
        "topups incr globex 50 --id a -> 50; topups incr globex/any 50 --id a -> 50; lookup globex -> 0 0 150
         lookup globex/any -> 0 0 none; topups incr globex -70 --id b -> -20; incr globex 81 !4 would exceed 80",
    );
}

#[test]
fn a_stored_limit_is_set_or_deleted() {
    tokens().expect(
        "limits set acme 0 -> 0; incr acme !4 would exceed 0; limits delete acme -> 0; lookup acme -> 0 0 100
         limits incr acme 5 !4 only be set or deleted; limits set acme 5 --ttl 1h !4 cannot have a TTL
         topups reserve acme 1 --id a --ttl 1h !4 no holds; limits get acme acme/red -> acme 0|acme/red 650",
    );
}

#[test]
fn only_corrections_and_erasures_write_in_a_closed_period() {
    let site = tokens();
    site.expect("incr acme 600 --also acme/red --id a --at MAY -> 600");
    site.printed("namespace close tokens --through 2020-05");
    site.expect(
        "settle acme 1 --id b --at MAY !4 closed; topups incr acme 5 --id c --at MAY !4 closed
         correct acme 900 --also acme/red --id t --at 2020-05 -> 1500
         correct acme 900 --also acme/red --id t --at 2020-05 !0 already counted
         correct acme 901 --also acme/red --id t --at 2020-05 !4 different
         get acme acme/red --at MAY -> acme 1500|acme/red 1500; erase acme/red -> 2; list --at MAY -> acme 1500",
    );

    site.run_all(&["namespace create plain --every month --max 9", "-n plain --at 2020-05 incr k 5"]);
    site.printed("namespace close plain --through 2020-05");
    assert_eq!(site.printed("-n plain --at 2020-05 correct k 20 --id t"), "25\n");
    assert_eq!([site.printed("-n plain erase k"), site.printed("-n plain --at 2020-05 list")], ["1\n", ""]);
}

#[test]
fn ids_of_top_ups_and_corrections_last_as_long_as_their_period() {
    let site = tokens();
    site.printed("namespace set tokens --id-ttl 1m");
    let steps = "topups incr acme 5 --id pay --id-ttl 1m -> 5; correct acme 7 --id ticket --at MAY -> 7";
    site.expect(&format!("{steps}; incr globex 1 --id a --at MAY -> 1"));
    site.server.pass(1_200);
    site.expect(&format!("{steps}; lookup globex --id a --at MAY -> 1 0 unknown none"));
}

#[test]
fn an_erasure_removes_a_customer_but_not_its_ids() {
    tokens().expect(
        "incr acme 5 --also acme/red --id a --at MAY -> 5; incr acme 6 --also acme/ann --id b -> 6; incr acme2 7 -> 7
         topups incr acme 50 --id pay -> 50; reserve acme 9 --also acme/bob --id r --ttl 1h -> 6 9 held
         erase acme -> 7; erase acme -> 0; list -> acme2 7; list --at MAY ->; limits list ->; topups list ->
         lookup acme -> 0 0 100; lookup acme/bob -> 0 0 none; incr acme 6 --id b !0 already counted
         settle acme 3 --id r -> 3",
    );
}

#[test]
fn an_erasure_that_only_one_shard_applies_is_not_reported_as_refused() {
    for shard in [1, 2].map(dkc::types::ids::ShardId) {
        crate::stalls::with_short_timeout(1, |timeout| {
            let site = Site::of(Server::start_cluster(1, 2));
            (0..12).for_each(|nth| _ = site.printed(&format!("incr acme/{nth}")));
            site.server.fill_disk_of(shard);
            match site.try_run(&format!("erase acme --timeout {timeout}")) {
                (Some(5), _, said) if said.contains("is safe to repeat") => Ok(()),
                (_, _, said) => Err(said),
            }
        });
    }
}

#[test]
fn companions_follow_their_parent() {
    let site = tokens();
    site.expect(
        "incr acme 5 -> 5; topups incr acme 50 --id pay -> 50; namespace clear tokens ->; lookup acme -> 0 0 750
         namespace clear tokens:limits !4 belongs to; namespace drop tokens:topups !4 belongs to
         namespace set tokens:topups --keep 1 !4 belongs to; namespace close tokens:topups --through 2020-05 !4 belongs to",
    );
    site.printed("namespace set tokens --keep 3 --zone UTC");
    let listed = site.printed("namespace list");
    assert!(listed.contains("tokens:topups\tbelongs to tokens\tresets every month in UTC, keeps 3 past"), "{listed}");
    site.expect("namespace drop tokens ->; namespace list ->");

    site.printed("namespace create taken:topups");
    site.expect(&format!(
        "namespace create taken --metered --every 1d !4 is taken
         namespace create {} --metered --every 1d !4 to leave room",
        "n".repeat(dkc::types::limits::NAMESPACE_NAME_BYTES_MAX)
    ));
}

#[test]
fn a_group_and_its_limits_stay_together_in_a_split() {
    let site = tokens();
    let shards = site.server.shards();
    site.expect("reserve acme 600 --also acme/red --also acme/ann --id r --ttl 1h -> 0 600 held");
    site.server.split_after(FrameKind::LinkedEvents, 1);
    site.expect(
        "reserve acme 51 --also acme/red --id s --ttl 1h !4 acme/red:
         settle acme 412 --also acme/red --also acme/ann --id r -> 412
         usage -> acme/red 412 0 650|acme 412 0 700|acme/ann 412 0 none",
    );
    assert!(site.server.shards() > shards);
}

#[test]
fn a_handle_releases_all_holds_of_one_call() {
    let site = tokens();
    site.expect(
        "reserve acme 60 --also acme/red --id r --ttl 1h -> 0 60 held
         reserve acme 7 --also acme/red --id s --ttl 1h -> 0 67 held",
    );
    let holds = site.json_lines(0, "holds acme/red");
    let larger = holds.iter().find(|hold| hold["amount"] == 60).expect("listed");
    assert!(holds.len() == 2 && larger["deadline"].as_str().unwrap().starts_with("2020-06-15T13:1"), "{holds:?}");
    let handle = larger["handle"].as_str().unwrap();
    site.expect(&format!(
        "release globex --handle {handle} -> missing; release acme/red --handle {handle} -> released
         release acme --handle {handle} -> missing; usage -> acme/red 0 7 650|acme 0 7 700
         release acme --handle 12 !2 12 hexadecimal digits; release acme !2 --id
         release acme --also acme/red --id s -> released; holds acme ->"
    ));

    site.printed("reserve k 5 --id a --ttl 1h");
    assert_eq!(site.printed(&format!("release k --handle {}", &site.printed("holds k")[..12])), "released\n");
}

#[test]
fn reports_select_customers_and_keys_near_their_limit() {
    let site = tokens();
    site.expect(
        "incr acme 500 --also acme/red --id a -> 500; reserve acme 60 --id r --ttl 1h -> 500 60 held
         incr globex 90 --also globex/x --id a -> 90; correct initech/y 999 --id t -> 999
         usage --above 80 -> globex 90 0 100|acme 500 60 700; usage --above 81% -> globex 90 0 100
         usage --prefix acme/ -o csv -> acme/red,500,0,650; usage --prefix ini -o csv -> initech/y,999,0,
         top --groups -> acme 500|globex 90; top 1 --groups -> acme 500; list --groups --sorted -> acme 500|globex 90",
    );
    let row = json!({"key": "initech/y", "count": 999, "held": 0, "limit": null});
    assert_eq!(
        [site.json_lines(0, "usage --prefix ini"), site.json_lines(0, "lookup initech/y")],
        [[row.clone()], [row]]
    );
}

#[test]
fn the_highest_groups_are_found_behind_any_number_of_sub_keys() {
    let site = tokens();
    site.expect("incr b 2 -> 2; incr a 2 -> 2; incr c 3 -> 3");
    let rows = String::from_iter((0..=TOP_KEYS_MAX).map(|user| format!("acme/{user},9\n")));
    std::fs::write(site.path("users.csv"), rows).unwrap();
    site.printed("-n tokens import --add users.csv");
    site.expect("top 2 --groups -> c 3|a 2");
}
