//! The cluster state refuses impossible changes, and applies the others as written.

use crate::codec::Encode;
use crate::state::*;
use dkc_types::cluster::SettingsChange;
use dkc_types::ids::{Index, Term};

fn description(node: u64) -> NodeDescription {
    NodeDescription {
        node: NodeId(node),
        incarnation: 100 + node,
        stores: 2,
        zone: String::new(),
        clients: format!("db{node}:7400"),
        peers: format!("db{node}:8400"),
        memory_bytes_max: 1 << 30,
    }
}

fn founded(nodes: u64, copies: u8) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&ClusterCommand::Found((1..=nodes).map(description).collect(), copies)).expect("applied");
    state
}

fn join(state: &mut ClusterState, node: u64, replaces: Option<u32>) -> Result<NodeNumber, ChangeError> {
    let (invitation, replaces) = (7_000 + node, replaces.map(NodeNumber));
    let change = ClusterChange::Join { invitation, replaces, description: description(node) };
    state.apply(&ClusterCommand::Change(change))
}

fn change(state: &mut ClusterState, change: ClusterChange) -> Result<NodeNumber, ChangeError> {
    state.apply(&ClusterCommand::Change(change))
}

fn place(state: &mut ClusterState, shard: u32, nodes: &[u64], after: Revision) -> Result<Revision, ChangeError> {
    let locations = nodes.iter().map(|&node| StoreLocation { node: NodeId(node), store: StoreId(1) }).collect();
    state.apply(&ClusterCommand::Place { shard: ShardId(shard), locations, after })?;
    Ok(state.revision())
}

#[test]
fn an_invitation_admits_one_node_however_often_it_asks() {
    let mut state = founded(3, 3);
    for _ in 0..2 {
        assert_eq!(join(&mut state, 4, None), Ok(NodeNumber(4)));
        assert_eq!((state.nodes().len(), state.revision()), (4, Revision(2)));
    }
    // The first answer was lost, and an operator has made another invitation.
    let other = ClusterChange::Join { invitation: 8_004, replaces: None, description: description(4) };
    assert_eq!((change(&mut state, other), state.nodes().len()), (Ok(NodeNumber(4)), 4));
    // The same machine with an empty disk has another identity.
    let again = ClusterChange::Join {
        invitation: 7_004,
        replaces: None,
        description: NodeDescription { node: NodeId(5), ..description(4) },
    };
    assert_eq!(change(&mut state, again), Err(ChangeError::InvitationUsed(NodeNumber(4))));
}

#[test]
fn an_address_belongs_to_one_node_unless_that_is_replaced() {
    let mut state = founded(3, 3);
    let join = |state: &mut ClusterState, replaces| {
        let description = NodeDescription { node: NodeId(9), ..description(3) };
        change(state, ClusterChange::Join { invitation: 9, replaces, description })
    };
    assert!(matches!(join(&mut state, None), Err(ChangeError::AddressInUse(NodeNumber(3), _))));
    assert_eq!(join(&mut state, Some(NodeNumber(3))), Ok(NodeNumber(4)));
    assert_eq!(state.node(NodeNumber(3)).expect("it stays").state, NodeState::Leaving);
    let cancelled = change(&mut state, ClusterChange::Recommission(NodeNumber(3)));
    assert_eq!(cancelled, Err(ChangeError::Replaced(NodeNumber(3), NodeNumber(4))));
}

/// Two operators may each decommission one of four nodes at the same time.
#[test]
fn a_change_is_checked_against_the_state_that_it_meets() {
    let mut state = founded(4, 3);
    assert_eq!(change(&mut state, ClusterChange::Decommission(NodeNumber(1))), Ok(NodeNumber(1)));
    let refused = change(&mut state, ClusterChange::Decommission(NodeNumber(2)));
    assert_eq!(refused, Err(ChangeError::TooFewNodes { copies: 3, left: 2 }));
    assert_eq!(change(&mut state, ClusterChange::Recommission(NodeNumber(1))), Ok(NodeNumber(1)));
    assert_eq!(change(&mut state, ClusterChange::Decommission(NodeNumber(2))), Ok(NodeNumber(2)));
}

#[test]
fn a_node_is_removed_for_ever_and_only_when_nothing_is_left_there() {
    let mut state = founded(4, 3);
    let remove = |state: &mut ClusterState, after| state.apply(&ClusterCommand::Remove(NodeNumber(4), after));
    let revision = state.revision();
    assert_eq!(remove(&mut state, revision), Err(ChangeError::NotLeaving(NodeNumber(4))));
    let first = place(&mut state, 1, &[1, 2, 4], Revision(0)).expect("placed");
    change(&mut state, ClusterChange::Decommission(NodeNumber(4))).expect("possible");
    let revision = state.revision();
    assert_eq!(remove(&mut state, revision), Err(ChangeError::NotLeaving(NodeNumber(4))), "a shard is there");
    place(&mut state, 1, &[1, 2, 3], first).expect("placed");
    assert_eq!(remove(&mut state, revision), Err(ChangeError::Outdated));
    let revision = state.revision();
    assert_eq!(remove(&mut state, revision), Ok(NodeNumber(4)));
    for refused in [ClusterChange::Recommission(NodeNumber(4)), ClusterChange::Decommission(NodeNumber(4))] {
        assert_eq!(change(&mut state, refused), Err(ChangeError::Removed(NodeNumber(4))));
    }
    assert!(state.stores().iter().all(|at| at.node != NodeId(4)));
    assert_eq!(join(&mut state, 5, None), Ok(NodeNumber(5)), "numbers are not reused");
}

#[test]
fn placements_follow_one_another_and_name_only_nodes_that_may_have_them() {
    let mut state = founded(5, 3);
    change(&mut state, ClusterChange::Decommission(NodeNumber(5))).expect("possible");
    let first = place(&mut state, 1, &[1, 2, 5], Revision(0)).expect("it may be where the shard was created");
    assert_eq!(place(&mut state, 1, &[1, 2, 3], Revision(0)), Err(ChangeError::Outdated));
    let second = place(&mut state, 1, &[5, 2, 3], first).expect("it may stay for now");
    let third = place(&mut state, 1, &[1, 2, 3], second).expect("placed");
    for nodes in [&[1, 2, 5][..], &[1, 1, 2], &[1, 2, 9], &[]] {
        assert_eq!(place(&mut state, 1, nodes, third), Err(ChangeError::Outdated), "{nodes:?}");
    }
}

#[test]
fn impossible_settings_are_refused() {
    let mut state = founded(4, 1);
    let settings = *state.settings();
    let set = |state: &mut ClusterState, settings| change(state, ClusterChange::Configure(settings));
    assert!(set(&mut state, ClusterSettings { copies: 2, ..settings }).is_err(), "even");
    assert!(set(&mut state, ClusterSettings { copies: 5, ..settings }).is_err(), "too few nodes");
    assert!(set(&mut state, ClusterSettings { dead_after_micros: 1, ..settings }).is_err());
    assert_eq!(set(&mut state, ClusterSettings { copies: 3, balance: false, ..settings }), Ok(NodeNumber(0)));
    assert_eq!(state.settings().copies, 3);
}

#[test]
fn states_and_commands_round_trip_and_truncated_ones_are_refused() {
    let mut state = founded(3, 3);
    join(&mut state, 4, Some(2)).expect("possible");
    place(&mut state, 7, &[1, 3, 4], Revision(0)).expect("placed");
    let bytes = state.encode();
    assert_eq!(ClusterState::decode(&bytes).as_ref(), Ok(&state));
    assert!((0..bytes.len()).all(|len| ClusterState::decode(&bytes[..len]).is_err()));
    let at = StoreLocation { node: NodeId(1 << 47), store: StoreId(3) };
    for command in [
        ClusterCommand::Found(vec![description(1)], 3),
        ClusterCommand::Describe(description(2)),
        ClusterCommand::Place { shard: ShardId(5), locations: vec![at], after: Revision(u64::MAX) },
        ClusterCommand::Remove(NodeNumber(3), Revision(9)),
        ClusterCommand::EndDrain(NodeNumber(3), Revision(9)),
        ClusterCommand::Change(ClusterChange::Drain { node: NodeNumber(1), micros: 5 }),
        ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(1))),
        ClusterCommand::Change(ClusterChange::Recommission(NodeNumber(1))),
        ClusterCommand::Change(ClusterChange::Configure(ClusterSettings::default())),
        ClusterCommand::Change(ClusterChange::SetMinShards(300)),
        ClusterCommand::Change(ClusterChange::CreateSet("scores".into())),
        ClusterCommand::Change(ClusterChange::DeleteSet { id: NamespaceId(3), after: Revision(9) }),
        ClusterCommand::Change(ClusterChange::ChangeSettings(SettingsChange { copies: Some(3), ..Default::default() })),
        ClusterCommand::RaiseFactor,
        split_of_first_shard(),
        ClusterCommand::Change(ClusterChange::Join { invitation: 4, replaces: None, description: description(6) }),
    ] {
        let bytes = command.encode();
        assert_eq!(ClusterCommand::decode(&bytes).as_ref(), Ok(&command));
        assert!((0..bytes.len()).all(|len| ClusterCommand::decode(&bytes[..len]).is_err()));
    }
}

#[test]
fn a_change_of_one_setting_keeps_a_concurrent_change_of_another() {
    let mut state = founded(1, 1);
    state.raise_level(FormatLevel::CHOSEN_SETTINGS);
    let slow = SettingsChange { dead_after_micros: Some(1_800_000_000), ..SettingsChange::default() };
    for one in [slow, SettingsChange { balance: Some(false), ..SettingsChange::default() }] {
        change(&mut state, ClusterChange::ChangeSettings(one)).expect("possible");
    }
    assert_eq!(*state.settings(), ClusterSettings { copies: 1, dead_after_micros: 1_800_000_000, balance: false });
    assert!(ClusterState::decode(&state.encode()).expect("valid").is_factor_automatic());
}

#[test]
fn only_the_default_factor_of_a_cluster_below_three_nodes_is_automatic() {
    for (founders, copies, nodes, is_automatic) in
        [(1, 1, 1, true), (1, 1, 2, true), (2, 2, 2, true), (2, 1, 2, false), (1, 1, 3, false), (3, 1, 3, false)]
    {
        let mut state = founded(founders, copies);
        state.raise_level(FormatLevel(11));
        (founders..nodes).for_each(|node| _ = join(&mut state, node + 1, None).expect("possible"));
        assert!(!state.is_factor_automatic(), "the previous release could not read it");
        state.raise_level(FormatLevel::CHOSEN_SETTINGS);
        assert_eq!(state.is_factor_automatic(), is_automatic, "{founders} {copies} {nodes}");
    }
}

#[test]
fn a_late_raise_of_the_factor_yields_to_an_operator() {
    let one = SettingsChange { copies: Some(1), ..SettingsChange::default() };
    for (meanwhile, copies) in [
        (ClusterChange::ChangeSettings(one), 1),
        (ClusterChange::Decommission(NodeNumber(3)), 1),
        (ClusterChange::Configure(ClusterSettings { balance: false, ..ClusterSettings::default() }), 3),
    ] {
        let mut state = founded(1, 1);
        state.raise_level(FormatLevel::CHOSEN_SETTINGS);
        (2..=3).for_each(|node| _ = join(&mut state, node, None).expect("possible"));
        change(&mut state, meanwhile).expect("possible");
        state.apply(&ClusterCommand::RaiseFactor).expect("never refused");
        assert_eq!(state.settings().copies, copies);
    }
}

#[test]
fn the_state_remembers_redis_sets_until_their_drop_is_settled() {
    let mut state = founded(1, 1);
    state.raise_level(FormatLevel(11));
    let create = ClusterChange::CreateSet("scores".into());
    assert!(change(&mut state, create.clone()).is_err(), "the previous release could not read it");
    state.raise_level(FormatLevel::REDIS_SETS);
    change(&mut state, create).expect("created");

    let mut state = ClusterState::decode(&state.encode()).expect("valid");
    change(&mut state, ClusterChange::DeleteSet { id: NamespaceId(1), after: Revision(0) }).expect("dropped");
    let settle = ClusterChange::SettleNamespaces(state.revision());
    change(&mut state, settle).expect("settled");
    assert!(state.namespaces().all().is_empty() && state.redis_sets.is_empty());
}

#[test]
fn a_second_use_of_an_invitation_is_noticed() {
    dkc_testkit::mutant::assert_caught("invitations-used-again", an_invitation_admits_one_node_however_often_it_asks);
}

#[test]
fn the_refusal_of_a_second_successor_at_one_address_names_a_way_that_works() {
    let mut state = founded(3, 3);
    let mut join_at_third = |node, replaces: Option<u32>| {
        let description = NodeDescription { node: NodeId(node), ..description(3) };
        change(&mut state, ClusterChange::Join { invitation: node, replaces: replaces.map(NodeNumber), description })
    };
    assert_eq!(join_at_third(4, Some(3)), Ok(NodeNumber(4)));
    for replaces in [None, Some(3), Some(4)] {
        let text = join_at_third(5, replaces).expect_err("in use").to_string();
        assert!(text.contains("other ports") && text.contains("--replaces 4"), "{text}");
    }
    assert_eq!(join(&mut state, 5, Some(4)), Ok(NodeNumber(5)));
}

const SPLIT_ENTRY: EntryId = EntryId { index: Index(900), term: Term(3) };

fn split_of_first_shard() -> ClusterCommand {
    ClusterCommand::Split { parent: ShardId(1), entry: SPLIT_ENTRY, children: [ShardId(5), ShardId(6)] }
}

#[test]
fn children_inherit_the_placement_and_all_nodes_learn_the_split() {
    let mut state = founded(3, 3);
    state.raise_level(FormatLevel::SPLITS);
    place(&mut state, 1, &[3, 1, 2], Revision(0)).expect("placed");
    let (placement, revision) = (state.placement(ShardId(1)).cloned(), Revision(state.revision().0 + 1));
    // Both children report.
    for _ in 0..2 {
        state.apply(&split_of_first_shard()).expect("applied");
        assert_eq!((state.revision(), state.nodes_revision()), (revision, revision));
    }
    let placements = [1, 5, 6].map(|shard| state.placement(ShardId(shard)).cloned());
    assert_eq!(placements, [None, placement.clone(), placement]);
    assert_eq!(place(&mut state, 1, &[1, 2, 3], Revision(0)), Err(ChangeError::Outdated));

    change(&mut state, ClusterChange::SetMinShards(16)).expect("set");
    assert_eq!(ClusterState::decode(&state.encode()).as_ref(), Ok(&state));
    let shared = state.without_placements();
    assert_eq!((shared.splits().get(&ShardId(1)), shared.min_shards()), (Some(&SPLIT_ENTRY), 16));
}

#[test]
fn a_lost_placement_of_children_is_noticed() {
    dkc_testkit::mutant::assert_caught(
        "children-lose-the-placement",
        children_inherit_the_placement_and_all_nodes_learn_the_split,
    );
}

#[test]
fn splits_need_their_format_level() {
    let mut state = founded(3, 3);
    state.raise_level(FormatLevel::CALLS);
    let before = state.clone();
    assert!(state.apply(&split_of_first_shard()).is_err());
    assert!(change(&mut state, ClusterChange::SetMinShards(16)).is_err());
    assert_eq!(state, before);
}
