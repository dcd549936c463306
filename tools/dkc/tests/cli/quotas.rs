//! Tests `dkc cluster set --memory-quota`, and the quotas in `dkc status`.

use std::fs;
use std::process::{Command, Stdio};

use dkc::host::Server;
use dkc::types::limits::QUOTAS_MAX;
use serde_json::{Value, json};

use crate::backups::Site;
use crate::stalls::until_it_warns;

pub(crate) const SET: &str = "cluster set --operator-key key";

impl Site {
    /// A site with the operator's key in the file `key`.
    pub(crate) fn with_key(server: Server) -> Site {
        let site = Site::of(server);
        fs::write(site.path("key"), site.server.operator_key().to_string()).unwrap();
        site
    }

    /// Each quota as `PATTERN=SIZE`.
    pub(crate) fn quotas(&self) -> Vec<String> {
        let printed = self.printed(&format!("{SET} --min-shards 0"));
        printed.lines().filter_map(|line| line.strip_prefix("memory-quota")).map(|rest| rest.trim().into()).collect()
    }

    fn status(&self, code: i32) -> Value {
        serde_json::from_str(&self.run(code, "status -o json").0).unwrap()
    }
}

#[test]
fn quotas_are_set_and_removed_beside_the_other_settings() {
    let site = Site::with_key(Server::start());
    let [text, csv, json] =
        ["text", "csv", "json"].map(|format| site.printed(&format!("{SET} --balance off -o {format}")));
    site.printed("namespace create ads-eu");

    let (printed, said) = site.run(0, &format!("{SET} --memory-quota ads-*=4MiB --memory-quota =25%"));
    assert_eq!(printed, text + "memory-quota        =25%\nmemory-quota        'ads-*=4MiB'\n");
    assert_eq!(said, "");
    assert_eq!(site.printed(&format!("{SET} --memory-quota =none -o csv")), csv);

    let mut expected: Value = serde_json::from_str(&json).unwrap();
    expected["balance"] = true.into();
    expected["memory_quotas"] = json!([{"pattern": "ads-*", "size": "8MiB"}]);
    let printed = site.printed(&format!("{SET} --memory-quota ads-*=8m --balance on -o json"));
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
}

#[test]
fn likely_mistakes_are_pointed_out() {
    let site = Site::with_key(Server::start());
    site.assert_says(0, &format!("{SET} --memory-quota add-*=1%"), "no namespace matches \"add-*\" yet");
    site.assert_says(0, &format!("{SET} --memory-quota add-=none"), "there was no quota for \"add-\"");
    site.assert_says(0, &format!("{SET} --memory-quota =100%"), "all quotas together allow");
    assert_eq!(site.run(0, &format!("{SET} --memory-quota add-*=none")).1, "");
}

#[test]
fn a_quota_that_covers_another_is_pointed_out_when_either_is_set() {
    let site = Site::with_key(Server::start());
    site.run_all(&["namespace create b", "namespace create misc-1"]);
    let said =
        |quotas: &str| site.run(0, &format!("{SET} --memory-quota {}", quotas.replace(' ', " --memory-quota "))).1;
    assert_eq!(said("b=8MiB misc-*=20MiB =1MiB"), "");
    assert!(
        said("*=20MiB")
            .contains(r#"the quota of "*" covers that of "b" and 1 more: all its namespaces share its 20MiB"#)
    );
    assert!(said("b=100MiB").contains(r#"the quota of "*" covers that of "b": "#));
    assert_eq!(said("=2MiB"), "");
    assert_eq!(said("b=none"), "");
}

#[test]
fn a_quota_that_is_reached_at_once_is_pointed_out() {
    let site = Site::with_key(Server::start_cluster(3, 3));
    site.run_all(&["namespace create ads", "-n ads incr a", "incr a"]);
    let said = |quota: &str| site.run(0, &format!("{SET} --memory-quota {quota}")).1;
    assert_eq!(said("ads=4MiB"), "");
    for (quota, named) in [("ads=4B", r#"4B for "ads""#), ("=4B", "4B for the default namespace")] {
        let (_, said) = until_it_warns(|| site.run(0, &format!("{SET} --memory-quota {quota}")));
        assert!(said.contains("already exhausted") && said.contains(named) && said.lines().count() == 1, "{said}");
    }
    assert_eq!(said("ads=4MiB"), "");
}

#[test]
fn the_list_of_nodes_names_an_exhausted_quota_once() {
    let site = Site::with_key(Server::start_cluster(3, 3));
    site.run_all(&["namespace create ads", "-n ads incr a", &format!("{SET} --memory-quota ads=4MiB")]);
    let healthy = site.printed("node list");
    assert!(healthy.ends_with("each with 3 replicas\n"), "{healthy}");

    until_it_warns(|| site.run(0, &format!("{SET} --memory-quota ads=4B")));
    let list = site.printed("node list");
    let (_, findings) = list.split_once("each with 3 replicas\n").expect("the usual lines");
    assert!(findings.starts_with(r#"WARNING: The memory quota of "ads" is exhausted"#), "{list}");
    assert_eq!(findings.lines().count(), 1, "{list}");
}

#[test]
fn a_plan_with_moves_shows_the_fullest_quota() {
    const PLAN: &str = "cluster plan --without 4 -o csv";
    let site = Site::with_key(Server::start_cluster(4, 3));
    site.run_all(&[&format!("{SET} --balance off"), "namespace create ads", "-n ads incr a"]);
    assert_eq!(site.run(0, PLAN).1, "");

    site.printed(&format!("{SET} --memory-quota =1GiB --memory-quota ads=4MiB"));
    let (printed, said) = until_it_warns(|| site.run(0, PLAN));
    assert!(said.contains("moves change the use of memory quotas") && said.contains(r#"is 4MiB for "ads""#), "{said}");
    assert_eq!(printed.lines().count(), 1, "{printed}");
    assert_eq!(site.run(0, "cluster plan").1, "", "nothing would move");
    site.assert_says(2, "cluster plan --with 1x1.5GiB", "an integer");
}

#[test]
fn a_key_from_a_pipe_is_read_once() {
    let site = Site::with_key(Server::start());
    let key = site.server.operator_key().to_string();
    let line = "cluster set --memory-quota a=1MiB --balance off --operator-key /dev/stdin";
    assert_eq!(site.piped(line, key.as_bytes()), Some(0));

    // Each command of a batch needs the key of the variable.
    fs::write(site.path("lines"), "cluster set --memory-quota b=1MiB\ncluster set --balance on\n").unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"cat "$1" | DKC_OPERATOR_KEY=/dev/fd/3 "$0" 3<&0 <"$2""#, env!("CARGO_BIN_EXE_dkc")]);
    shell.args([site.path("key"), site.path("lines")]).env("DKC_ENDPOINTS", site.server.endpoint());
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(site.quotas(), ["a=1MiB", "b=1MiB"]);
}

#[test]
fn a_refused_quota_changes_no_setting() {
    let site = Site::with_key(Server::start());
    let most: Vec<_> = (1..=QUOTAS_MAX).map(|nth| format!("--memory-quota n{nth}=1MiB")).collect();
    let before = site.printed(&format!("{SET} {}", most.join(" ")));
    for (quota, code, said) in [
        ("*-eu=1GiB", 2, "only at its end"),
        ("n2=4", 2, "an integer with a unit"),
        ("n2=101%", 2, "from 0.01% to 100%"),
        ("n2", 2, "PATTERN=SIZE"),
        ("n1=none", 2, "names \"n1\" twice"),
        ("more=1MiB", 4, "at most 256 memory quotas"),
    ] {
        site.assert_says(code, &format!("{SET} --balance off --memory-quota n1=2MiB --memory-quota {quota}"), said);
    }
    site.assert_says(2, "cluster set --memory-quota n1=2MiB", "changes need an admin");
    assert_eq!(site.printed(&format!("{SET} --min-shards 0")), before);

    site.assert_says(
        4,
        &format!("{SET} --replication-factor 2 --memory-quota n1=none"),
        "only the memory quotas were set",
    );
    assert_eq!(site.quotas().len(), QUOTAS_MAX - 1);
}

#[test]
fn operators_who_set_quotas_at_the_same_time_all_succeed() {
    let site = Site::with_key(Server::start());
    let quotas = ["a=1MiB", "b=2MiB", "c=3MiB", "d=4MiB"];
    let start = |quota| {
        let mut command = site.command(&format!("{SET} --memory-quota {quota}"));
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    for output in quotas.map(start).map(|child| child.wait_with_output().unwrap()) {
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(site.quotas(), quotas);
}

#[test]
fn the_status_shows_each_quota_and_fails_only_when_one_is_reached() {
    let site = Site::with_key(Server::start());
    assert_eq!(site.status(0)["quotas"], json!([]));
    site.run_all(&["namespace create ads\u{202e}", "-n ads\u{202e} incr a"]);
    let set = |bytes: u64| site.printed(&format!("{SET} --memory-quota ads\u{202e}*={bytes}B"));
    assert!(!set(1 << 30).contains('\u{202e}'));

    let used = site.status(0)["quotas"][0]["used_bytes"].as_u64().unwrap();
    let text = site.printed("status");
    assert!(text.contains(r#"quota      1GiB for "ads\u{202e}*": the fullest store uses 0 %"#), "{text}");
    assert!(used > 0 && !text.contains("QUOTA"), "{text}");

    set(used + 1);
    let text = site.printed("status");
    assert!(text.contains("QUOTA ALMOST REACHED") && !text.contains("WARNING"), "{text}");

    set(1);
    let (text, _) = site.run(1, "status");
    assert!(
        text.contains("QUOTA REACHED: new keys and event ids are refused. Delete keys, clear a namespace"),
        "{text}"
    );
    assert!(!text.contains('\u{202e}'), "{text}");
    let expected = json!([{
        "pattern": "ads\u{202e}*", "size": "1B", "node_number": 1, "store": 0, "used_bytes": used, "max_bytes": 1, "reached": true,
    }]);
    assert_eq!(site.status(1)["quotas"], expected);
}
