//! Generates `docs/reference/metrics.md` from the exported metrics.

#![allow(clippy::disallowed_methods, reason = "a test that reads and writes a page of the manual")]

use super::query_tests::{all_samples, matchers, split_word};
use crate::runtime::reactor::metrics::KINDS;
use crate::types::load::RefusalReason;
use crate::types::warning::WarningKind;
use std::collections::BTreeSet;

const HEAD: &str = "# Metrics

<!-- Generated from the code: UPDATE_GOLDENFILES=1 cargo test --workspace reference_page -->

Each node exports these metrics at `/metrics` on its admin port; see [monitoring](../operating/monitoring.md).
[Refusals](redis.md#refusals) explains which Redis errors `dkc_redis_refusals_total` counts.
`dkc_backup_last_success_timestamp_seconds` comes from your [backup job](../operating/backup.md#alert-on-a-stale-backup), not from a node.

| metric | type | labels | meaning |
|---|---|---|---|
";

/// The names as code, sorted and without duplicates.
fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    BTreeSet::from_iter(names).iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// The table row of a metric, from its lines after `# HELP `.
fn row(metric: &str) -> String {
    let mut lines = metric.lines();
    let (name, help) = lines.next().and_then(|line| line.split_once(' ')).expect("a help text");
    let (_, kind) = lines.next().and_then(|line| line.rsplit_once(' ')).expect("a type");
    // The last sample of a histogram is its count, which has no label for the bucket.
    let sample = lines.next_back().unwrap_or_else(|| panic!("`all_samples` has no sample of {name}"));
    let labels = list(matchers(split_word(sample).1).0.into_iter().map(|(label, _)| label));
    format!("| `{name}` | {kind} | {labels} | {} |\n", help.replace('|', r"\|"))
}

fn page() -> String {
    let rows: BTreeSet<String> = all_samples().split("# HELP ").skip(1).map(row).collect();
    let mut page = HEAD.to_owned();
    page.extend(rows);
    page += "\n## Labels\n\n- `code`: `Ok`, or an [error code](../../schema/README.md#error-codes).\n";
    page += &format!("- `kind` of requests: {}.\n", list(KINDS.iter().map(|(_, name)| *name).chain(["other"])));
    page += &format!("- `kind` of `dkc_warning`: {}.\n", list(WarningKind::known().map(WarningKind::name)));
    page += &format!("- `reason`: {}.\n", list(RefusalReason::ALL.iter().map(|reason| reason.name())));
    page += "- `user`: empty for clients without a login. See [Who makes the load](../operating/monitoring.md#who-makes-the-load).\n";
    page
}

#[test]
fn the_reference_page_of_metrics_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        std::fs::write(path, page()).expect("the page is writable");
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|stored| stored == page());
    assert!(is_current, "{path} is stale; run UPDATE_GOLDENFILES=1 cargo test --workspace reference_page");
}
