//! The `bill` permission: how a user learns that it is needed, and what it leaves in the audit log.

use crate::harness::cluster::{Cluster, Setup};
use crate::harness::redis_client::RedisClient;
use crate::harness::server::{assert_refused, await_that, stdout};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn metered() -> Cluster {
    let cluster = Cluster::with_login(Setup { nodes: 1, copies: 1, shards: 2, ..Setup::default() });
    stdout(&cluster.dkc(&words("namespace create t --metered --every month --max 100 --id-ttl 90d")));
    cluster
}

#[test]
fn a_user_who_may_not_set_a_limit_is_told_of_bill_and_a_grant_on_a_companion_is_refused() {
    let cluster = metered();
    for may in ["read", "increment", "count"] {
        cluster.save(may, &cluster.dkc(&["user", "create", may, "--may", may, "-n", "t"]));
        assert_refused(&cluster.dkc_as(may, &words("-n t:limits set acme 700")), "`bill`");
    }

    let said = |line: &str| {
        let output = cluster.dkc(&words(line));
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    for line in ["user create new --may bill -n t:limits", "user set count --may bill -n t:topups"] {
        let (code, said) = said(line);
        assert!(code == Some(2) && said.contains("use `--may bill -n t`"), "{said}");
    }
    let users = stdout(&cluster.dkc(&words("user list")));
    assert!(!users.contains("new") && !users.contains("bill"), "{users}");

    // These may name ordinary namespaces that are created later.
    for (line, warning) in [
        ("user create wild --may bill -n t:*", "no namespace matches"),
        ("user create early --may bill -n u:limits", "of their metered namespace"),
    ] {
        let (code, said) = said(line);
        assert!(code == Some(0) && said.contains(warning), "{said}");
    }
    let (code, said) = said("user set count --may bill -n t -n t:limits --home t");
    assert!(code == Some(0) && !said.contains("no namespace"), "{said}");
    stdout(&cluster.dkc_as("count", &words("-n t:limits set acme 700")));
}

#[test]
fn whatever_needs_bill_has_one_line_before_it_and_one_with_its_outcome() {
    let cluster = metered();
    let run = |line: &str| cluster.dkc(&words(line));
    let month = (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(40 * 24)).strftime("%Y-%m").to_string();
    let (at, close) = (format!("--at {month}-15T12:00:00Z"), format!("namespace close t --through {month}"));
    let (correct, pay) = (format!("-n t {at} correct acme"), format!("-n t:topups {at} incr acme 5 --id pay"));
    for line in ["-n t:limits set acme 700", "-n t:limits get acme", &pay, &pay, &format!("{correct} 7 --id c")] {
        stdout(&run(line));
    }
    stdout(&run(&format!("{correct} 7 --id c")));
    assert_eq!(run(&format!("{correct} 8 --id c")).status.code(), Some(4));
    let mut redis = RedisClient::connect(&cluster.endpoints()[0]);
    assert_eq!(redis.ask("ZADD t:limits 9 secret"), ":1");
    for line in ["-n t:limits delete acme", "-n t erase secret", &close] {
        stdout(&run(line));
    }
    for _ in 0..2 {
        assert_eq!(run(&pay.replace("pay", "late")).status.code(), Some(4));
    }
    assert_eq!(run("-n t:limits incr acme").status.code(), Some(4));

    let (limits, top_ups) = ("change namespace 't:limits'", format!("change namespace 't:topups', period {month}"));
    let correction = |amount| format!("correct namespace 't', period {month}: id 'c', amount {amount}, keys 'acme'");
    let expected = [
        (format!("{limits}: 'acme' set to 700"), "1 applied"),
        (format!("{top_ups}: 'acme' add 5 with id 'pay'"), "1 applied"),
        (format!("{top_ups}: 'acme' add 5 with id 'pay'"), "1 Duplicate"),
        (correction(7), "1 applied"),
        (correction(7), "1 Duplicate"),
        (correction(8), "1 OtherDelta"),
        (format!("{limits}: 'secret' set to 9 if missing or set to 9 conditionally"), "1 applied"),
        (format!("{limits}: 'acme' delete"), "1 applied"),
        ("erase in namespace 't:limits': 1 of its keys".into(), "1 applied"),
        (format!("close namespace 't' through {month}"), "ok"),
        (format!("{top_ups}: 'acme' add 5 with id 'late'"), "1 PeriodClosed"),
        (format!("{top_ups}: 'acme' add 5 with id 'late'"), "1 PeriodClosed"),
    ];
    let expected =
        expected.iter().flat_map(|(what, outcome)| ["requested", outcome].map(|end| format!("{what}: {end}")));

    // The stores write to the log independently, so the order of the lines is not compared.
    let log = || cluster.node(0).unwrap().log().replace("\\\"", "'");
    let changes = || {
        let log = log();
        let lines = log.lines().filter(|line| line.contains("audit: change") && !line.contains("create namespace"));
        let mut details = Vec::from_iter(
            lines.filter_map(|line| Some(line.split("detail=\"").nth(1)?.split('"').next()?.to_owned())),
        );
        details.sort();
        details
    };
    let mut expected = Vec::from_iter(expected);
    expected.sort();
    await_that("all lines are written", || changes().len() >= expected.len());
    assert_eq!(changes(), expected);
    await_that("the refusal is audited", || log().contains("count in namespace 't:limits': Refused"));
}
