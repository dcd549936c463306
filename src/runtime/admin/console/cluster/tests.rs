//! Tests of the view of a cluster, with generated surveys.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Viewer;
use crate::client::ClientError;
use crate::client::blocking::{NodeReport, QuotaReport, Survey};
use crate::cluster::state::{ClusterCommand, ClusterState};
use crate::types::cluster::{ClusterStatus, NodeDescription, NodeStatus};
use crate::types::ids::{FormatLevel, NodeId, NodeNumber, ShardId, StoreId};
use crate::types::latency::LatencyHistogram;
use crate::types::load::{Load, UserLoad};
use crate::types::location::StoreLocation;
use crate::types::quota::{QuotaSize, QuotaUse};
use crate::types::status::{PeerStatus, ShardStatus, StoreStatus};
use crate::types::warning::{Warning, WarningKind};
use crate::wire::calls::user_load::UserLoadList;
use crate::wire::client::Status;

/// `cargo xtask console` shows this view of a large cluster in a browser.
const LARGE_VIEW_VARIABLE: &str = "DKC_CONSOLE_LARGE_VIEW";

fn description(number: u32) -> NodeDescription {
    NodeDescription {
        node: NodeId(number.into()),
        stores: 1,
        zone: format!("europe-west-{}", number % 3 + 1),
        clients: format!("counters-{number}.prod.example.com:7400"),
        ..NodeDescription::default()
    }
}

/// A node that has been up for these seconds, and has incremented 100,000 keys in each. The nodes take turns to lead.
fn node(number: u32, nodes: u32, shards: u32, seconds: u64) -> NodeReport {
    let peer = |offset: u32| PeerStatus {
        place: StoreLocation { node: NodeId(((number - 1 + offset) % nodes + 1).into()), ..StoreLocation::default() },
        is_voter: true,
        ..PeerStatus::default()
    };
    let leader = |shard| ShardStatus {
        shard: ShardId(shard),
        role: "leader".into(),
        keys: 123_456_789,
        peers: vec![peer(1), peer(2)],
        ..ShardStatus::default()
    };
    let mut latency = LatencyHistogram::default();
    latency.record(1_000 + 50 * u64::from(number), 100 * seconds);
    let store = StoreStatus {
        shards: (number - 1..=shards).step_by(nodes as usize).map(leader).collect(),
        memory_bytes: u64::from(100 + number) << 30,
        memory_bytes_max: 256 << 30,
        disk_free_bytes: 3 << 40,
        disk_total_bytes: 4 << 40,
        keys_incremented: 100_000 * seconds,
        keys_read: 250_000 * seconds,
        increment_latency: latency.clone(),
        log_write_latency: latency,
        ..StoreStatus::default()
    };
    let NodeDescription { node, clients: address, .. } = description(number);
    let status = Status {
        server_version: "0.1.0".into(),
        node,
        uptime_micros: seconds * 1_000_000,
        level_newest: FormatLevel::NEWEST,
        stores: vec![store],
        ..Status::default()
    };
    NodeReport { number: NodeNumber(number), node, address, status: Ok(status) }
}

fn survey(nodes: u32, shards: u32, seconds: u64) -> Survey {
    let reports = (1..=nodes).map(|number| node(number, nodes, shards, seconds)).collect();
    Survey { nodes: reports, shards: (1..=shards).map(ShardId).collect(), status: None }
}

fn state(nodes: u32) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((1..=nodes).map(description).collect(), 3)).expect("the first nodes");
    state
}

#[test]
fn the_load_is_that_since_the_previous_survey() {
    let (mut viewer, state) = (Viewer::new(NodeId(1)), state(3));
    let mut view =
        |survey| serde_json::from_str::<Value>(&viewer.render(survey, &[], &BTreeMap::new(), &state)).expect("JSON");
    assert_eq!(view(survey(3, 3, 60))["load"], Value::Null);
    let second = view(survey(3, 3, 62));
    assert_eq!((&second["load"]["increments"], &second["load"]["reads"]), (&json!(300_000), &json!(750_000)));
    assert!(second["load"]["log_p99"].as_u64().is_some_and(|micros| (1_150..=1_280).contains(&micros)), "{second}");

    let mut third = survey(3, 3, 63);
    third.nodes[1] = node(2, 3, 3, 1);
    let third = view(third);
    assert_eq!(third["load"]["increments"], 200_000, "node 2 has restarted");
    assert!(third["nodes"][1]["load"].is_null() && !third["nodes"][2]["load"].is_null());
}

#[test]
fn a_short_election_is_no_problem() {
    let (mut viewer, state) = (Viewer::new(NodeId(1)), state(3));
    let mut severity = |seconds, has_leader: bool| {
        let mut survey = survey(3, 3, seconds);
        survey.nodes[1].status.as_mut().expect("it replies").stores[0].shards.retain(|_| has_leader);
        let view: Value = serde_json::from_str(&viewer.render(survey, &[], &BTreeMap::new(), &state)).expect("JSON");
        (view["findings"][0]["severity"].as_str().map(str::to_owned), view["electing"].to_string())
    };
    assert_eq!(severity(10, false), (None, "[1]".into()));
    assert_eq!(severity(12, false), (None, "[1]".into()));
    assert_eq!(severity(13, false), (Some("critical".into()), "[]".into()));
    assert_eq!(severity(14, true), (None, "[]".into()));
    assert_eq!(severity(15, false), (None, "[1]".into()));
}

#[test]
fn without_a_controller_the_numbers_of_nodes_come_from_the_cluster_state() {
    let mut survey = survey(3, 3, 1);
    (1..).zip(survey.nodes.iter_mut().rev()).for_each(|(position, node)| node.number = NodeNumber(position));
    survey.nodes[2].status = Err(ClientError::Unreachable { reason: "refused".into() });
    let view: Value =
        serde_json::from_str(&Viewer::new(NodeId(1)).render(survey, &[], &BTreeMap::new(), &state(3))).expect("JSON");
    assert_eq!((&view["node"], &view["findings"][1]["text"]), (&json!(1), &json!("Node 3 is unreachable.")));
    assert_eq!(
        (&view["nodes"][2]["state"], &view["nodes"][2]["zone"]),
        (&json!("unreachable"), &json!("europe-west-1"))
    );
    assert_eq!(view["shards"][1], json!([1, 2, 123_456_789, [3, 1], [], []]));
    assert_eq!(view["shards"][2], json!([2, null, 0, [], [], []]));
}

#[test]
fn a_quota_has_its_fullest_store_and_an_escaped_pattern() {
    let mut survey = survey(3, 3, 1);
    (1..).zip(survey.nodes.iter_mut().rev()).for_each(|(position, node)| node.number = NodeNumber(position));
    let usage = QuotaUse::new("a\u{202e}*".parse().expect("a pattern"), QuotaSize::Share(2_500), StoreId(1), 9, 8);
    let json =
        Viewer::new(NodeId(1)).render(survey, &[QuotaReport::new(NodeNumber(1), usage)], &BTreeMap::new(), &state(3));

    let view: Value = serde_json::from_str(&json).expect("JSON");
    let pattern = r"a\xe2\x80\xae*";
    let quota = json!({"pattern": pattern, "size": "25%", "node": 3, "store": 1, "memory": [9, 8], "state": "reached"});
    assert_eq!(view["quotas"], json!([quota]));
    assert!(view["findings"][0]["text"].as_str().is_some_and(|text| text.contains("is exhausted on node 3")), "{view}");
}

fn user_load(
    seconds: u64,
    users: impl IntoIterator<Item = (String, [u64; Load::COUNTS])>,
    omitted: u32,
) -> UserLoadList {
    let users = users.into_iter().map(|(user, counts)| UserLoad::new(user, Load::of_counts(counts))).collect();
    UserLoadList::new(seconds * 1_000_000, users, omitted)
}

#[test]
fn the_rates_of_a_user_are_summed_over_the_nodes_that_report_a_recent_window() {
    let web = |counts| ("web".to_owned(), counts);
    let lists = [
        (
            NodeId(1),
            user_load(2, [web([4, 40, 1, 0, 0, 0, 0, 0, 0]), (String::new(), [200, 0, 0, 0, 0, 0, 0, 0, 0])], 0),
        ),
        (NodeId(2), user_load(4, [web([4, 40, 0, 0, 0, 0, 8, 0, 0])], 11)),
        (NodeId(3), user_load(3_600, [web([1 << 40; Load::COUNTS])], 0)),
    ];
    let json = Viewer::new(NodeId(1)).render(survey(4, 4, 1), &[], &lists.into(), &state(4));

    let view: Value = serde_json::from_str(&json).expect("JSON");
    let busiest = json!([
        {"name": "", "requests": 100.0, "keys": 0.0, "refusals": []},
        {"name": "web", "requests": 3.0, "keys": 30.0, "refusals": [["bound", 0.5], ["right", 2.0]]},
    ]);
    assert_eq!(view["users"], json!({"busiest": busiest, "omitted": 10, "is_measuring": true}));
}

#[test]
fn the_view_of_100_nodes_and_1000_shards_has_at_most_100_kb() {
    let (mut viewer, state) = (Viewer::new(NodeId(1)), state(100));
    viewer.render(survey(100, 1_000, 8_640_000), &[], &BTreeMap::new(), &state);
    let mut survey = survey(100, 1_000, 8_640_001);
    survey.nodes[41].status =
        Err(ClientError::Unreachable { reason: "cannot reach a server: connection refused".into() });
    for (number, status) in
        (1..).zip(&mut survey.nodes).flat_map(|(number, node)| Some(number).zip(node.status.as_mut().ok()))
    {
        let store = &mut status.stores[0];
        let text = format!("the clock is {number} s ahead of the cluster's; synchronize it, for example with chrony");
        store.warnings.push(Warning { kind: WarningKind::ClockSkew, text });
        for peer in store.shards.iter_mut().flat_map(|shard| &mut shard.peers) {
            peer.silent_micros = if peer.place.node == NodeId(42) { 90_000_000 } else { 0 };
            peer.is_voter = peer.place.node != NodeId(100);
        }
    }
    let reported = |number| NodeStatus {
        description: description(number),
        silent_micros: 90_000_000,
        pending_replicas: if number == 100 { 20 } else { 1 },
        pending_bytes: if number == 100 { 80 << 30 } else { 4 << 30 },
        ..NodeStatus::default()
    };
    survey.status =
        Some(ClusterStatus { nodes: (1..=100).map(reported).collect(), splits_pending: 24, ..Default::default() });
    let users = (0..64).map(|user| (format!("team-{user}"), [2_000, 9_000_000 >> (user / 4), 0, user, 0, 0, 0, 0, 0]));
    let lists = (1..=100).map(|node| (NodeId(node), user_load(2, users.clone(), 30))).collect();
    let json = viewer.render(survey, &[], &lists, &state);
    assert!(json.len() <= 100_000, "{} bytes", json.len());
    let view: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!([&view["nodes"], &view["shards"]].map(|list| list.as_array().map(Vec::len)), [Some(100), Some(1_001)]);
    if let Some(path) = std::env::var_os(LARGE_VIEW_VARIABLE) {
        std::fs::write(path, json).expect("the folder exists");
    }
}
