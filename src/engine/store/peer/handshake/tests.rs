//! Who is admitted, and who is refused for which reason.

use std::sync::Arc;

use crate::store::peer::handshake::*;
use crate::store::peer::starts::KnownStarts;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{ClusterChange, NodeDescription};
use dkc_types::ids::{Lsn, NodeId, NodeNumber, Revision, StoreId};
use dkc_types::limits::STARTS_MAX;

const NOW: Micros = Micros(0);

fn at(node: u64) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(0) }
}

/// The hello of node 1, whose incarnation is 10, to node 2.
fn hello() -> PeerHello {
    let start = Start { number: 1, id: 5, position: Lsn(0) };
    PeerHello { to: at(2), start, ..PeerHello::new(ClusterId(1), at(1), 10, 0) }
}

/// Node 2, whose incarnation is 20, and which has met node 1.
fn second_node() -> (Handshake, KnownPeers) {
    let mut starts = StartHistory::default();
    let here = PeerHello { start: starts.begin(7, Lsn(0)), ..PeerHello::new(ClusterId(1), at(2), 20, 0) };
    (Handshake::new(here, starts), KnownPeers::new([(NodeId(1), Some(10))], KnownStarts::default()))
}

#[test]
fn a_store_of_another_cluster_or_with_a_wrong_address_is_refused_permanently() {
    let (handshake, mut known) = second_node();
    assert!(handshake.admit(NOW, &mut known, &hello()).is_ok());
    for wrong in [
        PeerHello { protocol_min: PEER_VERSION + 1, protocol_max: PEER_VERSION + 1, ..hello() },
        PeerHello { cluster: ClusterId(2), ..hello() },
        PeerHello { to: at(3), ..hello() },
        PeerHello { map_digest: 1, ..hello() },
        PeerHello { incarnation: 11, ..hello() },
    ] {
        let kind = handshake.admit(NOW, &mut known, &wrong).map_err(|refusal| refusal.kind());
        assert_eq!(kind, Err(RefusalKind::Permanent), "{wrong:?}");
    }
}

#[test]
fn only_known_nodes_are_relayed_and_only_to_a_third_node() {
    let (handshake, known) = second_node();
    let relayed = PeerHello { to: at(3), ..hello() };
    assert_eq!(handshake.admit_to_relay(&known, &relayed), Ok(()));
    for wrong in [
        hello(),
        PeerHello { cluster: ClusterId(2), ..relayed },
        PeerHello { from: at(4), ..relayed },
        PeerHello { incarnation: 7, ..relayed },
        PeerHello { to: at(1), ..relayed },
    ] {
        assert!(handshake.admit_to_relay(&known, &wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_program_that_cannot_read_migrated_data_is_refused_before_the_level_has_risen() {
    let check = || {
        let (handshake, mut known) = second_node();
        let old = PeerHello { level: FormatLevel(FormatLevel::OLDEST.0 - 1), ..hello() };
        let refusal = Refusal::OldProgram { node: NodeId(1), level: FormatLevel::OLDEST };
        assert_eq!(handshake.admit(NOW, &mut known, &old), Err(refusal));
    };
    check();
    dkc_testkit::mutant::assert_caught("older-programs-join-the-migration", check);
}

#[test]
fn a_node_that_missed_the_upgrade_is_refused_until_it_has_the_new_program() {
    let (handshake, mut known) = second_node();
    let old = PeerHello { level: FormatLevel::OLDEST, ..hello() };
    let welcome = PeerWelcome {
        incarnation: 10,
        level: old.level,
        start: old.start,
        remembered: old.remembered,
        revision: Revision(0),
    };
    assert!(handshake.admit(NOW, &mut known, &old).is_ok());
    assert!(handshake.welcomed(NOW, &mut known, old.from, &welcome).is_ok() && known.keeps_link(NodeId(1), old.level));
    let mut cluster = ClusterState::default();
    cluster.apply(&ClusterCommand::Found(vec![NodeDescription::default()], 1)).expect("the first node");
    cluster.raise_level(FormatLevel::NEWEST);
    known.learn_cluster(&Arc::new(cluster));
    let refusal = Refusal::OldProgram { node: NodeId(1), level: FormatLevel::NEWEST };
    assert_eq!(handshake.admit(NOW, &mut known, &old), Err(refusal));
    assert_eq!(handshake.welcomed(NOW, &mut known, old.from, &welcome), Err(refusal));
    assert!(!known.keeps_link(NodeId(1), old.level) && handshake.admit(NOW, &mut known, &hello()).is_ok());
}

#[test]
fn a_node_that_was_formatted_again_is_not_called_an_old_copy() {
    let (handshake, mut known) = second_node();
    let remembered = Start { number: 3, id: 9, position: Lsn(500) };
    // The first release does not say which incarnation it remembers.
    let refusals = [19, 0, 20].map(|remembered_incarnation| {
        let hello = PeerHello { remembered, remembered_incarnation, ..hello() };
        handshake.admit(NOW, &mut known, &hello).expect_err("the start is not in the list")
    });
    assert!(refusals.iter().all(Refusal::is_fatal));
    assert!(matches!(
        refusals,
        [Refusal::SelfIsReformatted { .. }, Refusal::SelfIsOldCopy { .. }, Refusal::SelfIsOldCopy { .. }]
    ));
}

#[test]
fn a_new_start_waits_for_a_probe_and_a_copy_is_refused_while_the_original_is_seen() {
    let (mut handshake, mut known) = second_node();
    let (original, copy) = (hello().start, Start { number: 2, id: 6, position: Lsn(0) });
    assert!(!known.needs_probe(at(1), original), "no process can have run before the first start");
    known.start_confirmed(at(1), original);
    assert!(known.take_new_starts() && !known.take_new_starts() && known.needs_probe(at(1), copy));
    assert_eq!([None, Some(copy)].map(|found| handshake.probed(NOW, at(1), copy, found)), [Ok(()); 2]);
    assert_eq!(handshake.probed(NOW, at(1), copy, Some(original)), Err(Refusal::Duplicate(at(1))));
    let again = PeerHello { start: copy, ..hello() };
    assert_eq!(handshake.admit(NOW, &mut known, &again), Err(Refusal::Duplicate(at(1))));
    assert!(handshake.admit(NOW.plus(DUPLICATE_START_MICROS), &mut known, &again).is_ok());
    handshake.note_closed(at(1), original);
    assert!(handshake.admit(NOW, &mut known, &again).is_ok());
}

#[test]
fn only_the_first_incarnation_of_a_founder_is_accepted() {
    let node = NodeId(1);
    let mut known = KnownPeers::new([(node, None)], KnownStarts::default());
    assert_eq!(known.check_identity(node, 8), Err(Refusal::FirstContact { node, incarnation: 8 }));
    known.remember(node, 8);
    assert_eq!([8, 9].map(|one| known.check_identity(node, one)), [Ok(()), Err(Refusal::Reformatted(node))]);
}

#[test]
fn the_cluster_state_says_who_has_joined_and_who_was_removed() {
    // Node 1 is this node. Nodes 2 and 3 are founders, and only node 2 was met before.
    let founders = [(NodeId(1), Some(1)), (NodeId(2), Some(5)), (NodeId(3), None)];
    let mut known = KnownPeers::new(founders, KnownStarts::default());
    assert_eq!(known.check_identity(NodeId(4), 8), Err(Refusal::UnknownNode(NodeId(4))));
    let describe = |node, incarnation| NodeDescription {
        node: NodeId(node),
        incarnation,
        stores: 1,
        ..NodeDescription::default()
    };
    let mut cluster = ClusterState::default();
    let join = ClusterChange::Join { invitation: 1, replaces: None, description: describe(4, 8) };
    let founders = vec![describe(1, 1), describe(2, 0), describe(3, 7)];
    for command in [ClusterCommand::Found(founders, 1), ClusterCommand::Change(join)] {
        cluster.apply(&command).expect("possible");
    }
    let before = Arc::new(cluster.clone());
    known.learn_cluster(&before);
    let first_contact = Err(Refusal::FirstContact { node: NodeId(3), incarnation: 7 });
    for (node, incarnation, expected) in [(4, 8, Ok(())), (2, 5, Ok(())), (3, 7, first_contact)] {
        let node = NodeId(node);
        assert_eq!(known.check_identity(node, incarnation), expected);
        assert_eq!(known.check_identity(node, incarnation + 1), Err(Refusal::Reformatted(node)));
    }
    cluster.apply(&ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(4)))).expect("possible");
    cluster.apply(&ClusterCommand::Remove(NodeNumber(4), cluster.revision())).expect("it is empty");
    known.learn_cluster(&Arc::new(cluster));
    known.learn_cluster(&before);
    assert_eq!([8, 9].map(|one| known.check_identity(NodeId(4), one)), [Err(Refusal::Removed(NodeId(4))); 2]);
    assert!(!known.keeps_link(NodeId(4), FormatLevel::NEWEST));
}

#[test]
fn wrong_answers_about_removals_are_noticed() {
    for name in ["unknown-taken-for-removed", "removed-nodes-admitted", "removals-taken-back"] {
        assert_caught(name, the_cluster_state_says_who_has_joined_and_who_was_removed);
    }
}

/// A store of a node whose incarnation is its id, after this many starts.
fn store(at: StoreLocation, count: u64) -> Handshake {
    let mut starts = StartHistory::default();
    (1..=count).for_each(|id| _ = starts.begin(id, Lsn(0)));
    Handshake::new(PeerHello { start: starts.current(), ..PeerHello::new(ClusterId(1), at, at.node.0, 0) }, starts)
}

fn knows_all() -> KnownPeers {
    KnownPeers::new((1..=4).map(|node| (NodeId(node), Some(node))), KnownStarts::default())
}

/// Node 1 as a copy, whose store 0 shares shards with nodes 2 and 3.
fn copy(stores: u16) -> KnownPeers {
    let mut known = knows_all();
    known.begin_copy_check(NodeId(1), stores);
    known.note_members(StoreId(0), [1, 2, 3].map(at).into());
    known
}

/// A whole handshake with another node, and the first message.
fn greet(dialer: &Handshake, known: &mut KnownPeers, node: u64, there: &mut KnownPeers) {
    let hello = dialer.hello(known, at(node));
    let welcome = store(at(node), 1).admit(NOW, there, &hello).expect("admitted");
    dialer.welcomed(NOW, known, at(node), &welcome).expect("no old copy");
    there.start_confirmed(hello.from, hello.start);
}

#[test]
fn a_copy_waits_until_each_store_is_accepted_by_all_that_share_its_shards() {
    let (mut known, mut there) = (copy(2), knows_all());
    let [first, second] = [0, 1].map(|number| store(StoreLocation { store: StoreId(number), ..at(1) }, 2));
    let announced = first.hello(&known, at(2)).start;
    assert!(there.needs_probe(at(1), announced), "the original may still run");
    greet(&first, &mut known, 2, &mut there);
    assert_eq!(known.awaited_by(StoreId(0)), [at(3)]);
    assert_eq!(there.starts(), &KnownStarts::default(), "the original directory would be refused");
    assert!(!there.needs_probe(at(1), announced), "one probe is enough");

    greet(&first, &mut known, 3, &mut knows_all());
    assert!(known.awaits_acceptance(), "the second store has not opened");
    known.note_members(StoreId(1), [at(2)].into());
    assert_eq!(known.awaited_nodes(), Some([NodeId(2)].into()));
    greet(&second, &mut known, 2, &mut there);
    assert!(!known.awaits_acceptance());
    assert_eq!(first.hello(&known, at(2)).start, first.here.start);
}

#[test]
fn a_copy_that_is_accepted_or_remembered_too_early_is_noticed() {
    for name in ["copies-vote-at-once", "copies-accepted-by-one-peer", "waiting-copies-remembered"] {
        assert_caught(name, a_copy_waits_until_each_store_is_accepted_by_all_that_share_its_shards);
    }
}

#[test]
fn a_copy_waits_for_all_other_nodes_instead_of_a_removed_one() {
    let describe = |node| NodeDescription { node: NodeId(node), stores: 1, ..NodeDescription::default() };
    let mut cluster = ClusterState::default();
    cluster.apply(&ClusterCommand::Found((1..=4).map(describe).collect(), 1)).expect("the first nodes");
    let mut known = copy(1);
    known.learn_cluster(&Arc::new(cluster.clone()));
    assert_eq!(known.awaited_by(StoreId(0)), [2, 3].map(at));
    cluster.apply(&ClusterCommand::Change(ClusterChange::Decommission(NodeNumber(3)))).expect("possible");
    cluster.apply(&ClusterCommand::Remove(NodeNumber(3), cluster.revision())).expect("it is empty");
    known.learn_cluster(&Arc::new(cluster));
    assert_eq!(known.awaited_by(StoreId(0)), [2, 4].map(at));
}

#[test]
fn restarting_a_copy_until_it_forgets_its_past_does_not_get_it_accepted() {
    let (mut known, mut there) = (copy(1), knows_all());
    there.start_confirmed(at(1), Start { number: 2, id: 77, position: Lsn(0) });
    greet(&store(at(1), STARTS_MAX as u64 + 2), &mut known, 2, &mut there);
    assert_eq!(known.awaited_by(StoreId(0)), [2, 3].map(at));
}
