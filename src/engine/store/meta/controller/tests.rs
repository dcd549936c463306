//! Tests of what the controller makes of reports.

use crate::store::meta::controller::drain::DrainCheck;
use crate::store::meta::controller::progress::count_replicas;
use crate::store::meta::controller::*;
use dkc_types::cluster::{ClusterChange, ClusterStatus, MemberLoad, NodeStatus};
use dkc_types::ids::FormatLevel;
use dkc_types::warning::WarningKind;

const NOW: Micros = Micros(30_000_000);
const SECOND: u64 = 1_000_000;

fn at(node: u64) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(0) }
}

/// The leader of shard 1 reports how long its replicas on nodes 1 to 4 are unreachable, in seconds.
fn report(silent_seconds: [u64; 4]) -> LoadReport {
    let member = |(node, silent): (u64, u64)| MemberLoad {
        location: at(node),
        is_voter: true,
        silent_micros: silent * SECOND,
        ..MemberLoad::default()
    };
    let members = (1..).zip(silent_seconds).map(member).collect();
    LoadReport {
        shards: vec![ShardLoad { shard: ShardId(1), members, ..ShardLoad::default() }],
        ..LoadReport::default()
    }
}

/// Four nodes with three replicas of each shard, and a controller that has just begun to lead. Node 1 has reported.
fn begin(report: LoadReport) -> (ClusterState, Controller) {
    let node = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((1..=4).map(node).collect(), 3)).expect("the first nodes");
    let mut controller = Controller { poll_micros: CONTROLLER_POLL_MICROS, since: NOW, ..Controller::default() };
    controller.note_shards(NOW, at(1), &report);
    controller.reports.insert(at(1), (NOW, Arc::new(report)));
    (state, controller)
}

#[test]
fn a_new_controller_learns_how_long_nodes_have_been_silent() {
    let (state, mut controller) = begin(report([0, 0, 0, 500]));
    // Another leader is new, and has not waited for long.
    let mut other = report([0, 0, 0, 6]);
    other.shards[0].shard = ShardId(2);
    controller.note_shards(NOW, at(2), &other);
    let later = NOW.plus(SECOND);
    let observed = controller.observed(later, &state, &many_shards());
    let silent = [2, 4].map(|node| observed.silent_micros[&NodeId(node)]);
    assert_eq!(silent, [SECOND, 501 * SECOND]);
    let members = |shard| &observed.shards[&ShardId(shard)].1.members;
    assert_eq!((members(2)[1].silent_micros, members(2)[3].silent_micros), (0, 501 * SECOND));
    // The node itself knows best.
    controller.reports.insert(at(4), (later, Arc::default()));
    assert_eq!(controller.observed(later, &state, &many_shards()).silent_micros[&NodeId(4)], 0);
}

#[test]
fn a_node_counts_as_returned_at_its_first_report_and_after_a_long_outage_but_not_when_it_flaps() {
    let (state, mut controller) = begin(report([0; 4]));
    let mut returned_at = |seconds: u64, store| {
        let now = NOW.plus(seconds * SECOND);
        controller.note_report(now, &state, StoreLocation { store: StoreId(store), ..at(2) }, &Arc::default());
        seconds - controller.observed(now, &state, &many_shards()).returned_micros[&NodeId(2)] / SECOND
    };
    assert_eq!(returned_at(1, 0), 1, "it may have returned just before this controller was elected");
    assert_eq!([returned_at(4, 1), returned_at(200, 0), returned_at(500, 0)], [1; 3]);
    assert_eq!([returned_at(801, 0), returned_at(804, 1)], [801; 2], "more than half of ten minutes");
}

#[test]
fn a_new_controller_does_not_wait_for_a_dead_node() {
    for (silent, waits) in [(500, false), (0, true)] {
        let (state, mut controller) = begin(report([0, 0, 0, silent]));
        controller.reports.extend([2, 3].map(|node| (at(node), (NOW, Arc::default()))));
        assert_eq!(controller.may_plan(NOW, &state), !waits);
        assert!(controller.may_plan(NOW.plus(CONTROLLER_POLL_MICROS + 1), &state));
    }
}

#[test]
fn a_node_that_a_new_controller_has_not_heard_gets_no_replica() {
    let mut report = report([0, 0, 700, 0]);
    (report.shards[0].is_stable, _) = (true, report.shards[0].members.pop());
    let (state, mut controller) = begin(report);
    let placements =
        |controller: &Controller| plan(&state, &map(3), &controller.observed(NOW, &state, &many_shards())).placements;
    assert_eq!(placements(&controller), []);
    controller.reports.insert(at(4), (NOW, Arc::default()));
    assert_eq!(placements(&controller), [(ShardId(1), vec![at(1), at(2), at(4)])]);
}

#[test]
fn a_shard_has_a_leader_until_its_report_is_old() {
    let (state, mut controller) = begin(report([0; 4]));
    // Node 1 has transferred the leadership, and its successor has not reported yet.
    let silent = LoadReport::default();
    controller.note_shards(NOW, at(1), &silent);
    controller.reports.insert(at(1), (NOW, Arc::new(silent)));
    let is_led = |after| controller.observed(NOW.plus(after), &state, &many_shards()).shards.contains_key(&ShardId(1));
    assert_eq!([is_led(SECOND), is_led((REPORT_POLLS_MAX + 1) * CONTROLLER_POLL_MICROS)], [true, false]);
}

#[test]
fn a_node_that_answers_has_to_stay_while_another_one_is_lost() {
    let (state, controller) = begin(report([0, 0, 0, 500]));
    let is_needed = |node| controller.removal_blocker(NOW, &state, NodeNumber(node)).is_some();
    assert_eq!([2, 4, 9].map(is_needed), [true, false, false]);
    let (state, controller) = begin(report([0; 4]));
    assert_eq!(controller.removal_blocker(NOW, &state, NodeNumber(2)), None);
}

#[test]
fn a_new_node_is_reachable_from_its_admission_on_until_it_has_been_silent() {
    let (mut state, mut controller) = begin(report([0; 4]));
    let admitted_at = NOW.plus(25 * SECOND);
    controller.reports.extend((1..=3).map(|node| (at(node), (admitted_at, Arc::default()))));
    let (clients, peers) = ("db5:7400".to_owned(), "db5:8400".to_owned());
    let description = NodeDescription { node: NodeId(5), stores: 1, clients, peers, ..NodeDescription::default() };
    let join = ClusterChange::Join { invitation: 1, replaces: None, description };
    state.raise_level(FormatLevel::NEWEST);
    assert!(controller.refusal(admitted_at, &state, &many_shards(), &join, false).is_none());
    state.apply(&ClusterCommand::Change(join)).expect("a fifth node");

    // Node 4 is lost, so node 1 can leave only because of the new node.
    let later = admitted_at.plus(SECOND);
    controller.stores_to_poll(later, &state);
    assert_eq!(controller.silent_micros(later, NodeId(5)), SECOND);
    assert_eq!(controller.removal_blocker(later, &state, NodeNumber(1)), None);
    assert!(!controller.answers(admitted_at.plus(NODE_UNREACHABLE_MICROS_MAX + 1), NodeId(5)));
}

#[test]
fn silence_counts_only_while_the_controller_listens() {
    let mut controller = Controller::default();
    let mut silent_at = |micros, term| {
        controller.begin_run(NOW.plus(micros), Term(term), SECOND);
        controller.silent_micros(NOW.plus(micros), NodeId(2))
    };
    assert_eq!([silent_at(0, 1), silent_at(SECOND, 1)], [0, SECOND]);
    assert_eq!(silent_at(2 * SECOND, 3), 0, "it leads again");
    assert_eq!(silent_at(720 * SECOND, 3), 0, "it was paused");
}

#[test]
fn counting_silence_while_the_controller_was_not_listening_is_caught() {
    dkc_testkit::mutant::assert_caught("silence-from-before-leading", silence_counts_only_while_the_controller_listens);
    dkc_testkit::mutant::assert_caught("own-pause-taken-for-silence", silence_counts_only_while_the_controller_listens);
}

#[test]
fn nobody_is_told_to_start_silent_nodes_if_there_are_none() {
    let (mut state, controller) = begin(report([0; 4]));
    let decommission = |node| ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(node)));
    state.apply(&decommission(4)).expect("three are left");
    assert_eq!(controller.removal_blocker(NOW, &state, NodeNumber(2)), None);
    assert!(state.apply(&decommission(2)).expect_err("too few").to_string().contains("--replication-factor"));
}

#[test]
fn the_second_of_two_replicas_is_complete_although_it_does_not_vote() {
    let node = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((1..=2).map(node).collect(), 2)).expect("the first nodes");
    let place = ClusterCommand::Place { shard: ShardId(1), locations: (1..=2).map(at).collect(), after: Revision(0) };
    state.apply(&place).expect("a placement");
    for (silent_seconds, lacking) in [(0, 0), (700, 1)] {
        let mut report = report([0, silent_seconds, 0, 0]);
        let load = &mut report.shards[0];
        (load.revision, load.is_stable) = (state.revision(), true);
        load.members.truncate(2);
        (load.members[1].is_voter, load.members[1].is_caught_up) = (false, lacking == 0);
        let (_, mut controller) = begin(report);
        let status = controller.status(NOW, &state, &map(2));
        assert_eq!([status.shards_lacking_copies, status.nodes[1].pending_replicas], [lacking; 2]);
        assert_eq!(controller.placements_to_send(NOW, &state, &map(2)).len(), lacking as usize, "unfinished moves");
    }
}

/// A map with all shards that these tests report.
fn many_shards() -> FoundingMap {
    FoundingMap::even(1, NodeId(1), 1, 8)
}

/// One shard on the first nodes.
fn map(copies: u64) -> FoundingMap {
    let nodes: Vec<_> = (1..=copies).map(|node| (NodeId(node), 1)).collect();
    FoundingMap::formatted_at(FormatLevel(1), 1, &nodes, 1, copies as usize)
}

#[test]
fn a_node_is_not_replaced_if_a_shard_has_no_majority_without_it() {
    let why = |silent| {
        let (state, controller) = begin(report(silent));
        controller.why_irreplaceable(NOW, &state, &map(3), NodeNumber(4))
    };
    assert_eq!(why([0, 0, 0, 500]), None);
    assert!(why([0, 0, 500, 500]).expect("refused").contains("shard 1 has no majority"));
}

#[test]
fn the_only_replica_of_a_shard_is_not_forgotten_when_its_node_is_silent() {
    let mut moved = report([0; 4]);
    moved.shards[0].members.drain(..3);
    // A new controller has no report, and knows only where the shard should be.
    for (report, node) in [(moved, 4), (LoadReport::default(), 1)] {
        let ((state, controller), later) = (begin(report), NOW.plus(60 * SECOND));
        let why = |node| controller.why_irreplaceable(later, &state, &map(1), NodeNumber(node));
        assert!(why(node).expect("refused").contains("the only replica of shard 1"));
        assert_eq!(why(2), None);
        let description = state.node(NodeNumber(node)).expect("known").description.clone();
        let nodes = vec![NodeStatus { description, ..NodeStatus::default() }];
        let mut status = ClusterStatus { nodes, ..ClusterStatus::default() };
        controller.count_leaderless(
            later,
            &state,
            &map(1),
            &controller.observed(later, &state, &many_shards()),
            &mut status,
        );
        assert_eq!((status.nodes[0].replicas, status.shards_lacking_copies), (1, 1));
    }
}

/// Bytes and replicas that still have to move to or from node 4, if eight shards of 100 bytes are on three nodes from
/// `first` on, and the first one should be on nodes 2 to 4.
fn pending(first: usize, node_state: NodeState) -> (u64, u32) {
    let mut report = report([0; 4]);
    let members = report.shards[0].members[first - 1..][..3].to_vec();
    let load =
        |shard| ShardLoad { shard: ShardId(shard), members: members.clone(), bytes: 100, ..ShardLoad::default() };
    report.shards = (1..=8).map(load).collect();
    let (mut state, controller) = begin(report);
    let place = ClusterCommand::Place { shard: ShardId(1), locations: (2..=4).map(at).collect(), after: Revision(0) };
    state.apply(&place).expect("a placement");
    let description = state.node(NodeNumber(4)).expect("known").description.clone();
    let mut status = NodeStatus { description, state: node_state, ..NodeStatus::default() };
    count_replicas(&state, &controller.observed(NOW, &state, &many_shards()), std::slice::from_mut(&mut status));
    (status.pending_bytes, status.pending_replicas)
}

#[test]
fn moves_that_are_not_planned_yet_count_as_pending() {
    assert_eq!(pending(2, NodeState::Active), (0, 0));
    assert_eq!(pending(2, NodeState::Leaving), (800, 8));
    assert_eq!(pending(1, NodeState::Active), (600, 1), "a quarter of all replicas");
}

/// Nodes report at this time. Node 1 leads the meta shard and shard 1, which have voters on the first `factor` nodes.
fn reports(controller: &mut Controller, now: Micros, nodes: &[u64], factor: usize, behind: u64) {
    let mut report = report([0; 4]);
    let load = &mut report.shards[0];
    load.members.truncate(factor);
    load.members.iter_mut().for_each(|member| member.is_caught_up = member.location != at(behind));
    report.shards.push(ShardLoad { shard: ShardId::META, ..report.shards[0].clone() });
    controller.note_shards(now, at(1), &report);
    controller.reports.extend(nodes.iter().map(|node| (at(*node), (now, Arc::default()))));
}

/// Asks to drain node 2 of a healthy cluster. Then only these nodes report. Returns the refusal, if there is one.
fn drain(change: Option<ClusterChange>, nodes: &[u64], factor: usize, behind: u64) -> Option<String> {
    let (mut state, mut controller) = begin(LoadReport::default());
    change.into_iter().for_each(|change| _ = state.apply(&ClusterCommand::Change(change)).expect("possible"));
    reports(&mut controller, NOW, &[1, 2, 3, 4], factor, 0);
    for seconds in 1..=5 {
        let now = NOW.plus(seconds * SECOND);
        match controller.check_drain(now, &state, &map(factor as u64), NodeNumber(2)) {
            DrainCheck::Pending => reports(&mut controller, now.plus(1), nodes, factor, behind),
            DrainCheck::Safe => return None,
            DrainCheck::Unsafe(why) => return Some(why),
        }
    }
    panic!("the check does not end");
}

#[test]
fn a_node_is_drained_only_if_every_shard_keeps_a_majority() {
    let refusal =
        |why: Option<String>, text: &str| assert!(why.as_ref().is_some_and(|why| why.contains(text)), "{why:?}");
    let drained = |node| Some(ClusterChange::Drain { node: NodeNumber(node), micros: SECOND });
    assert_eq!(drain(None, &[1, 2, 3], 3, 0), None, "node 4 has no replica");
    assert_eq!(drain(drained(4), &[1, 2, 3, 4], 3, 0), None);
    assert_eq!(drain(drained(2), &[1, 3], 3, 2), None, "it is down and drained already");
    assert_eq!(drain(None, &[1], 1, 0), None, "it has no replica");
    refusal(drain(None, &[1, 2, 4], 3, 0), "node 3 is unreachable");
    refusal(drain(None, &[1, 2, 3], 3, 3), "the replica on node 3 has not caught up");
    refusal(drain(drained(3), &[1, 2, 3], 3, 0), "`dkc node drain 3 --end`");
    refusal(drain(None, &[1, 2, 3], 2, 0), "fewer than 3 replicas");
}

#[test]
fn unsafe_drains_are_noticed() {
    for name in ["drained-by-old-reports", "drained-nodes-counted"] {
        dkc_testkit::mutant::assert_caught(name, a_node_is_drained_only_if_every_shard_keeps_a_majority);
    }
}

#[test]
fn a_drain_is_refused_if_a_move_will_need_the_node() {
    let (mut state, mut controller) = begin(LoadReport::default());
    let place = ClusterCommand::Place { shard: ShardId(1), locations: vec![at(2)], after: Revision(0) };
    state.apply(&place).expect("a placement");
    reports(&mut controller, NOW, &[1, 2, 3], 3, 0);
    assert!(matches!(controller.check_drain(NOW, &state, &map(3), NodeNumber(2)), DrainCheck::Unsafe(_)));
}

#[test]
fn a_problem_becomes_a_warning_when_it_has_lasted() {
    let (state, mut controller) = begin(LoadReport::default());
    let mut kinds = |seconds, factor| {
        let now = NOW.plus(seconds * SECOND);
        reports(&mut controller, now, &[1, 2, 3], factor, 0);
        let observed = controller.observed(now, &state, &many_shards());
        controller.problems.note(now, Vec::new(), &state, &observed);
        controller.problems.warnings(now, CONTROLLER_POLL_MICROS).map(|warning| warning.kind).collect::<Vec<_>>()
    };
    assert_eq!([kinds(0, 1), kinds(3, 3), kinds(4, 1), kinds(7, 1)].concat(), []);
    assert_eq!(kinds(8, 1), [WarningKind::UnderReplicated]);
    assert_eq!(kinds(9, 3), []);
}

#[test]
fn a_disk_is_full_while_its_node_says_so() {
    let (state, mut controller) = begin(report([0; 4]));
    controller.disk_full.insert(NodeId(4), NOW);
    let is_full = |polls| {
        controller
            .observed(NOW.plus(polls * CONTROLLER_POLL_MICROS), &state, &many_shards())
            .disk_full
            .contains(&NodeId(4))
    };
    assert_eq!([is_full(1), is_full(DISK_FULL_POLLS + 1)], [true, false]);
}

const SPLIT_ENTRY: EntryId = EntryId { index: Index(70), term: Term(2) };

/// Three nodes with one settled shard of 100 bytes, which should become two.
fn before_a_split() -> (ClusterState, Controller) {
    let (mut state, mut controller) = begin(LoadReport::default());
    state.raise_level(FormatLevel::SPLITS);
    state.apply(&ClusterCommand::Change(ClusterChange::SetMinShards(2))).expect("possible");
    reports(&mut controller, NOW, &[1, 2, 3, 4], 3, 0);
    controller.shards.values_mut().for_each(|(_, _, load)| (load.is_stable, load.bytes) = (true, 100));
    (state, controller)
}

#[test]
fn a_split_is_logged_when_it_is_reported_and_not_when_it_is_ordered() {
    let ((mut state, mut controller), map) = (before_a_split(), map(3));
    assert_eq!(controller.plan(NOW, &state, &map).orders, [(at(1), ControlMessage::Split(ShardId(1)))]);
    assert_eq!(controller.splits_to_log(&state, &map), []);
    // A child's split waits for that of its parent. The other two shards cannot be split.
    controller.note_splits(&state, &map, &[1, 3, 0, u32::MAX].map(|shard| (ShardId(shard), SPLIT_ENTRY)));
    for (parent, children) in [(1, [2, 3]), (3, [6, 7])] {
        let (parent, children) = (ShardId(parent), children.map(ShardId));
        let split = ClusterCommand::Split { parent, entry: SPLIT_ENTRY, children };
        assert_eq!(controller.splits_to_log(&state, &map), std::slice::from_ref(&split));
        state.apply(&split).expect("logged");
    }
    assert_eq!(controller.splits_to_log(&state, &map), []);
}

#[test]
fn a_split_that_was_only_ordered_is_noticed() {
    let test = a_split_is_logged_when_it_is_reported_and_not_when_it_is_ordered;
    dkc_testkit::mutant::assert_caught("splits-logged-when-ordered", test);
}

#[test]
fn the_status_counts_a_parent_or_its_children_and_misses_no_leader() {
    let ((mut state, mut controller), map) = (before_a_split(), map(3));
    let counts = |controller: &Controller, state: &ClusterState| {
        let status = controller.status(NOW, state, &map);
        (status.shards, status.nodes[0].replicas, status.shards_without_leader, status.splits_pending)
    };
    controller.note_splits(&state, &map, &[(ShardId(1), SPLIT_ENTRY)]);
    assert_eq!(counts(&controller, &state), (2, 2, 0, 1));
    state.apply(&controller.splits_to_log(&state, &map)[0]).expect("logged");
    assert_eq!(counts(&controller, &state), (3, 3, 0, 0));
    // Node 4 is empty, but the children have not reported yet.
    let decisions = controller.plan(NOW, &state, &map);
    assert_eq!((decisions.commands, decisions.orders, controller.problems()), (vec![], vec![], vec![]));
    let check = controller.check_drain(NOW, &state, &map, NodeNumber(2));
    assert_eq!(check, DrainCheck::Pending);
}

#[test]
fn the_retries_of_an_admitted_successor_do_not_prolong_the_wait_for_it() {
    let (mut state, mut controller) = begin(report([0, 0, 0, 500]));
    let (clients, peers) = ("db4:7400".into(), "db4:8400".into());
    let description =
        NodeDescription { node: NodeId(5), incarnation: 5, stores: 1, clients, peers, ..Default::default() };
    let join = ClusterChange::Join { invitation: 5, replaces: Some(NodeNumber(4)), description };
    for waited in [0, 50 * SECOND] {
        let now = NOW.plus(waited);
        controller.refusal(now, &state, &map(3), &join, false);
        state.apply(&ClusterCommand::Change(join.clone())).expect("admitted");
        assert_eq!(controller.observed(now, &state, &map(3)).admitted_micros[&NodeId(5)], waited);
    }
}
