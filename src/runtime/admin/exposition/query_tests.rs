//! Compares the alerts and the dashboard in `tools/monitoring` with the metrics. promtool checks only their syntax.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::gateway::{ConnectionId, ReplyFrame, RequestInfo};
use crate::runtime::admin::exposition::*;
use crate::runtime::reactor::metrics::KINDS;
use crate::types::error::ErrorCode;
use crate::types::quota::{QuotaPattern, QuotaSize};

const ALERTS: &str = include_str!("../../../../tools/monitoring/alerts.yml");
const ALERT_TESTS: &str = include_str!("../../../../tools/monitoring/alerts_test.yml");
const DASHBOARD: &str = include_str!("../../../../tools/monitoring/dashboard.json");
const BACKUP_PAGE: &str = include_str!("../../../../docs/operating/backup.md");

/// The script on that page writes this metric.
const BACKUP_METRIC: &str = "dkc_backup_last_success_timestamp_seconds";

/// The labels that Prometheus adds to each series.
const TARGET_LABELS: [&str; 2] = ["instance", "job"];
/// The labels of which the server has a fixed set of values.
const ENUM_LABELS: [&str; 3] = ["code", "kind", "reason"];
/// The words of PromQL that labels follow.
const GROUPINGS: [&str; 4] = ["by", "ignoring", "on", "without"];

/// The exposition of a node that has a sample of every metric, without the old names.
pub(super) fn all_samples() -> String {
    let mut report = StoreReport::default();
    report.status.shards.push(ShardStatus { peers: vec![PeerStatus::default()], ..ShardStatus::default() });
    report.namespaces.push(NamespaceSize { name: "views".into(), keys: 1, memory_bytes: 1 });
    report.quotas.push(QuotaUse::new(QuotaPattern::default(), QuotaSize::Bytes(1), report.status.store, 1, 1));
    report.metrics.round_trip_micros.insert(NodeId(2), 1);
    report.metrics.certificate_seconds_left = Some(1);
    report.metrics.chain_seconds_left = Some(1);
    report.metrics.refused_commands.insert("lpush", 1);
    for (kind, _) in KINDS {
        let reply = |refused| ReplyFrame {
            connection: ConnectionId(1),
            range: 0..0,
            unencoded: None,
            answers: true,
            asked: RequestInfo::new(kind as u8, 1, Micros(0)),
            refused,
            released: 0,
            close: false,
        };
        let replies: Vec<_> = (0..=u8::MAX).map(ErrorCode::from_u8).map(reply).collect();
        report.metrics.answered(Micros(1), &replies);
    }
    let (disk, process) =
        (Some(DiskSpace { free_bytes: 1, total_bytes: 1, lacks_inodes: false }), Some(ProcessUsage::default()));
    let node = NodeMetrics {
        node: NodeId(1),
        cluster: ClusterId(1),
        uptime: Micros(1),
        stores: 1,
        uses_uring: true,
        disk,
        process,
        users: vec![UserLoad::new("web".into(), Load::default())],
    };
    write(&node, &[report])
}

/// Each metric with its labels, and those with their values.
struct Exported(BTreeMap<String, BTreeMap<String, BTreeSet<String>>>);

impl Exported {
    fn by_a_node() -> Exported {
        let mut exported = Exported([("up".to_owned(), BTreeMap::new())].into());
        for sample in all_samples().lines().filter(|line| !line.starts_with('#')) {
            let (name, rest) = split_word(sample);
            let labels = exported.0.entry(name.into()).or_default();
            for (label, value) in matchers(rest).0 {
                labels.entry(label.into()).or_default().insert(value.into());
            }
        }
        exported
    }

    /// The names in a query that are not exported. `shown` are the labels that its legend or its annotations use.
    fn unknown_names<'a>(&self, query: &'a str, shown: &[&'a str]) -> Vec<&'a str> {
        let (mut unknown, mut used, mut known) = (Vec::new(), shown.to_vec(), BTreeSet::from(TARGET_LABELS));
        let mut rest = query;
        while let Some(start) = rest.find(|letter: char| letter.is_ascii_alphabetic() || letter == '[') {
            let (word, after) = split_word(&rest[start..]);
            rest = after;
            if word.is_empty() {
                rest = after.split_once(']').expect("a range ends").1;
            } else if GROUPINGS.contains(&word) {
                let (labels, after) = after.split_once(')').expect("a list of labels");
                used.extend(labels.split(['(', ',', ' ']).filter(|label| !label.is_empty()));
                rest = after;
            } else if let Some(labels) = self.0.get(word) {
                known.extend(labels.keys().map(String::as_str));
                let (matchers, after) = matchers(after);
                for (label, values) in matchers.into_iter().filter(|(label, _)| !TARGET_LABELS.contains(label)) {
                    match labels.get(label) {
                        None => unknown.push(label),
                        Some(all) if ENUM_LABELS.contains(&label) => {
                            unknown.extend(values.split('|').filter(|value| !all.contains(*value)));
                        }
                        Some(_) => {}
                    }
                }
                rest = after;
            } else if !is_operator_or_call(after) {
                unknown.push(word);
                rest = matchers(after).1;
            }
        }
        // Prometheus renames a label if the target has one of the same name.
        unknown.extend(used.into_iter().filter(|label| !known.contains(label.trim_start_matches("exported_"))));
        unknown
    }
}

/// Whether this text follows a function, an aggregation, or an operator such as `and`.
fn is_operator_or_call(after: &str) -> bool {
    after.trim_start().starts_with('(') || GROUPINGS.contains(&split_word(after.trim_start()).0)
}

pub(super) fn split_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len()))
}

/// The labels and values in the braces at the start of a text, if there are any, and the text after them.
pub(super) fn matchers(text: &str) -> (Vec<(&str, &str)>, &str) {
    let Some((inside, rest)) = text.strip_prefix('{').and_then(|text| text.split_once('}')) else {
        return (Vec::new(), text);
    };
    let matchers =
        inside.split(',').map(|matcher| (split_word(matcher.trim()).0, matcher.split('"').nth(1).expect("a value")));
    (matchers.collect(), rest)
}

/// The words that follow a mark.
fn words_after<'a>(text: &'a str, mark: &str) -> Vec<&'a str> {
    text.split(mark).skip(1).map(|rest| split_word(rest).0).collect()
}

#[test]
fn wrong_metrics_labels_and_values_are_found() {
    let exported = Exported::by_a_node();
    let query = r#"sum by (instance, zone) (rate(dkc_requests_total{code=~"Ok|Bad",shard="1"}[5m])) / dkc_turns_total{job="a"}"#;
    assert_eq!(exported.unknown_names(query, &["kind", "peer"]), ["Bad", "shard", "dkc_turns_total", "peer", "zone"]);
}

#[test]
fn alerts_use_what_is_exported_and_have_a_command_and_a_test() {
    let mut exported = Exported::by_a_node();
    assert!(BACKUP_PAGE.contains(BACKUP_METRIC));
    // Prometheus renames the recipe's label if the target has one of the same name.
    let labels = ["cluster", "exported_cluster"].map(|label| (label.into(), Default::default()));
    exported.0.insert(BACKUP_METRIC.into(), labels.into());
    let alerts: Vec<_> = ALERTS.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > WarningKind::known().count());
    for alert in alerts {
        let name = split_word(alert).0;
        let (rule, annotations) = alert.split_once("labels:").expect("a severity");
        let query = rule.split_once("expr:").and_then(|(_, rest)| rest.split("for:").next()).expect("a query");
        assert_eq!(exported.unknown_names(query, &words_after(annotations, "$labels.")), [""; 0], "{name}");
        for metric in words_after(annotations, " dkc_") {
            assert!(exported.0.contains_key(&format!("dkc_{metric}")), "{name} mentions dkc_{metric}");
        }
        assert!(annotations.contains('`'), "{name} has no command");
        assert!(ALERT_TESTS.contains(&format!("alertname=\"{name}\"")), "{name} has no test");
    }
    for kind in WarningKind::known() {
        let has_alert = ALERTS.contains(&format!("dkc_warning{{kind=\"{}\"}}", kind.name()));
        assert_eq!(has_alert, kind != WarningKind::HeldBack, "{kind:?}: every warning has an alert, and no notice has");
    }
}

#[test]
fn the_dashboard_uses_what_is_exported() {
    let (exported, dashboard) = (Exported::by_a_node(), serde_json::from_str::<Value>(DASHBOARD).expect("JSON"));
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let targets: Vec<_> = list(&dashboard["panels"]).iter().flat_map(|panel| list(&panel["targets"])).collect();
    assert_eq!(targets.len(), DASHBOARD.matches("\"expr\"").count(), "all queries are found");
    for target in &targets {
        let (query, legend) =
            (target["expr"].as_str().expect("a query"), target["legendFormat"].as_str().unwrap_or(""));
        assert_eq!(exported.unknown_names(query, &words_after(legend, "{{")), [""; 0], "{query}");
    }
    for variable in list(&dashboard["templating"]["list"]).iter().filter(|variable| variable["type"] == "query") {
        let call = variable["query"].as_str().and_then(|query| query.strip_prefix("label_values("));
        let (query, label) = call.and_then(|call| call.rsplit_once(", ")).expect("label_values(QUERY, LABEL)");
        assert_eq!(exported.unknown_names(query, &[split_word(label).0]), [""; 0], "{query}");
    }
}

/// On Kubernetes, each target has a label `namespace` of its own.
#[test]
fn queries_group_by_both_names_of_the_namespace_label() {
    let lists = [ALERTS, DASHBOARD].into_iter().flat_map(|text| text.split("by (").skip(1));
    let lists = lists.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|list| list.contains("namespace"));
    assert_eq!(lists.collect::<BTreeSet<_>>(), ["namespace, exported_namespace"].into());
}
