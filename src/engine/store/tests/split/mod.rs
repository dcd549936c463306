//! Tests of splits: the agreement of the replicas here, checkpoints and starts in `files`.

mod cluster;
mod files;

use std::sync::Arc;

use crate::host::{ClusterHost, SentMessage, location};
use crate::store::input::Input;
use crate::store::output::ReplicaEvent;
use crate::store::part::PartResult;
use crate::store::peer::PeerMessage;
use cluster::{CHILDREN, PARENT};
use dkc_cluster::control::ControlMessage;
use dkc_cluster::state::{ClusterCommand, ClusterState};
use dkc_raft::{Envelope, Group, Message, Timing};
use dkc_testkit::mutant::assert_caught;
use dkc_types::cluster::{NodeDescription, Placement};
use dkc_types::ids::{FormatLevel, Micros, Revision, ShardId, Term};
use dkc_types::limits::SHARDS_MAX;

/// Longer than an election, and than the wait for the members.
const LONG_MICROS: u64 = 700_000;

fn has_parent_entries(message: &PeerMessage) -> bool {
    let PeerMessage::Raft(Envelope { shard: PARENT, message, .. }) = message else { return false };
    matches!(message, Message::Append { entries, .. } if !entries.is_empty())
}

/// Splits the parent, but one follower gets neither the split entry nor word of it. Returns the roles.
fn split_without_a_follower(cluster: &mut ClusterHost) -> [usize; 3] {
    let roles @ [_, _, late] = cluster.roles();
    cluster.assert_counts(late, &[PARENT], 1);
    let is_word = |message: &PeerMessage| matches!(message, PeerMessage::Control(ControlMessage::Splits(_)));
    cluster
        .lose(move |SentMessage { to, message, .. }| *to == late && (has_parent_entries(message) || is_word(message)));
    cluster.split(PARENT);
    assert!(!cluster.split_nodes().contains(&late));
    roles
}

#[test]
fn all_replicas_split_and_waiting_parts_go_back() {
    for replicas in [1, 3] {
        let mut cluster = ClusterHost::with_parent(replicas);
        let (leader, body) = (cluster.await_leader(PARENT), cluster.increments(PARENT));
        let returned = PartResult::Split { body: Box::new(body.clone()) };
        cluster.order(PARENT);
        cluster.ask_shard(leader, PARENT, body.clone());
        assert_eq!(cluster.next_reply(), returned);
        assert_eq!(
            CHILDREN.map(|child| cluster.await_leader(child)),
            [leader; 2],
            "they campaign where the parent led"
        );
        cluster.count(&CHILDREN);
        cluster.run_until(ClusterHost::has_freed_parents);
        for node in 0..replicas {
            cluster.restart(node);
            cluster.assert_counts(node, &CHILDREN, 2);
            cluster.ask_shard(node, PARENT, body.clone());
            assert_eq!(cluster.next_reply(), returned);
        }
        assert!(!cluster.events.iter().any(|(_, event)| matches!(event, ReplicaEvent::CaughtUpByCheckpoint { .. })));
    }
}

/// Otherwise all nodes of a shard would fail their readiness checks at the same moment.
#[test]
fn children_are_caught_up_from_the_start() {
    let mut cluster = ClusterHost::with_parent(3);
    let [_, follower, _] = cluster.roles();
    cluster.advance(LONG_MICROS);
    cluster.lose(|SentMessage { message, .. }| matches!(message, PeerMessage::Raft(Envelope { shard, .. }) if CHILDREN.contains(shard)));
    cluster.order(PARENT);
    cluster.run_until(|cluster| cluster.group(follower, CHILDREN[0]).is_some());
    assert!(cluster.group(follower, CHILDREN[0]).and_then(|child| child.caught_up_at(Micros(0))).is_some());
}

#[test]
fn a_split_is_given_up_if_a_member_lacks_entries() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, _, late] = cluster.roles();
        cluster.lose(move |SentMessage { to, message, .. }| *to == late && has_parent_entries(message));
        cluster.count(&[PARENT]);
        cluster.order(PARENT);
        assert!(cluster.group(leader, PARENT).is_some_and(Group::is_splitting));
        cluster.count(&[PARENT]);
        cluster.heal();
        cluster.assert_counts(late, &[PARENT], 3);
        cluster.order(PARENT);
        assert!(!cluster.group(leader, PARENT).is_some_and(Group::is_splitting), "it pauses between attempts");
        cluster.advance(1_000_000);
        cluster.split(PARENT);
        cluster.assert_counts(late, &CHILDREN, 3);
    };
    test();
    assert_caught("split-does-not-wait-for-members", test);
}

#[test]
fn a_new_leader_commits_the_split_entry_and_counts_nothing_behind_it() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, one, other] = cluster.roles();
        cluster.advance(LONG_MICROS);
        cluster.lose(|SentMessage { message, .. }| {
            matches!(message, PeerMessage::Raft(Envelope { shard: PARENT, message: Message::Appended { .. }, .. }))
        });
        cluster.order(PARENT);
        cluster.step();
        cluster.down.insert(leader);
        let successor = |cluster: &ClusterHost| {
            [one, other].into_iter().find(|node| cluster.group(*node, PARENT).is_some_and(Group::is_leader))
        };
        cluster.run_until(|cluster| successor(cluster).is_some());
        let (successor, body) = (successor(&cluster).expect("it was waited for"), cluster.increments(PARENT));
        cluster.ask_shard(successor, PARENT, body.clone());
        cluster.step();
        cluster.heal();
        assert_eq!(cluster.next_reply(), PartResult::Split { body: Box::new(body) });
        cluster.down.clear();
        (0..3).for_each(|node| cluster.assert_counts(node, &CHILDREN, 1));
    };
    test();
    assert_caught("entries-follow-the-split", test);
}

#[test]
fn followers_with_a_backlog_apply_it_before_they_divide_and_then_vote() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, one, other] = cluster.roles();
        cluster.step_micros = 100;

        // Many entries commit at once, and each follower applies one in a turn. So the children's vote requests find the parent.
        for node in [one, other] {
            cluster.hosts[node].work_max = 24;
            cluster.hosts[node].is_log_stalled = true;
        }
        for _ in 0..30 {
            cluster.ask_shard(leader, PARENT, cluster.increments(PARENT));
            cluster.step();
        }
        [one, other].into_iter().for_each(|node| cluster.hosts[node].is_log_stalled = false);
        cluster.run_until(|cluster| cluster.replies.len() == 30);
        cluster.replies.clear();

        cluster.order(PARENT);
        cluster.run_until(|cluster| cluster.split_nodes() == [leader]);
        let micros = cluster.run_until(|cluster| CHILDREN.iter().all(|child| cluster.leader(*child).is_some()));
        assert!(micros < Timing::default().election_micros / 2, "the first election has failed");
        (0..3).for_each(|node| cluster.assert_counts(node, &CHILDREN, 31));
    };
    test();
    assert_caught("splits-before-applying", test);
}

#[test]
fn a_new_replica_of_a_child_gets_the_counts_of_the_parent() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [child, _] = cluster.split(PARENT);
        let leader = cluster.await_leader(child);
        let placement =
            Placement { revision: Revision(1), locations: [leader, (leader + 1) % 3, 3].map(location).into() };
        cluster.input(leader, Input::Relocate { shard: child, placement });
        cluster.assert_counts(3, &[child], 1);
    };
    test();
    assert_caught("children-begin-a-new-log", test);
}

#[test]
fn a_member_without_the_split_entry_is_told_and_makes_a_majority() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        cluster.has_background_work = false;
        let [leader, _, late] = split_without_a_follower(&mut cluster);
        cluster.down.insert(leader);
        cluster.heal();
        cluster.count(&CHILDREN);
        // No record before that of the split shows that the parent's last increments are committed.
        cluster.restart(late);
        cluster.assert_counts(late, &CHILDREN, 2);
    };
    test();
    assert_caught("splits-not-told", test);
    assert_caught("split-record-commits-nothing", test);
}

#[test]
fn a_member_that_nobody_tells_learns_of_the_split_from_the_cluster_state() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, _, late] = split_without_a_follower(&mut cluster);
        let store = &cluster.hosts[leader].store;
        let entry = store.splits.entry(&store.cluster, PARENT).expect("it has split");
        let founder = |node| NodeDescription { node: location(node).node, stores: 1, ..NodeDescription::default() };
        let mut state = ClusterState::default();
        state.apply(&ClusterCommand::Found((0..3).map(founder).collect(), 3)).expect("it is empty");
        state.raise_level(FormatLevel::OLDEST);
        state.apply(&ClusterCommand::Split { parent: PARENT, entry, children: CHILDREN }).expect("the level allows it");
        cluster.input(late, Input::Cluster(Arc::new(state)));
        cluster.assert_counts(late, &CHILDREN, 1);
    };
    test();
    assert_caught("logged-splits-ignored", test);
}

#[test]
fn a_store_reports_its_splits_when_it_is_polled_also_after_a_start() {
    let mut cluster = ClusterHost::with_parent(3);
    let [_, follower, _] = cluster.roles();
    cluster.split(PARENT);
    cluster.run_until(ClusterHost::has_freed_parents);
    let store = &cluster.hosts[follower].store;
    let entry = store.splits.entry(&store.cluster, PARENT).expect("it has split");
    cluster.restart(follower);
    cluster.sent.clear();
    cluster.input(follower, Input::Peer(location(3), PeerMessage::Control(ControlMessage::Poll(Term(100)))));
    cluster.turn(follower);
    let report = PeerMessage::Control(ControlMessage::Splits(vec![(PARENT, entry)]));
    assert!(cluster.sent.iter().any(|sent| sent.to == 3 && sent.message == report));
}

#[test]
fn a_replica_that_was_removed_before_the_split_ends() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, staying, removed] = cluster.roles();
        cluster.down.insert(removed);
        let placement = Placement { revision: Revision(1), locations: [leader, staying, 3].map(location).into() };
        cluster.input(leader, Input::Relocate { shard: PARENT, placement });
        cluster.run_until(|cluster| {
            cluster
                .group(leader, PARENT)
                .is_some_and(|group| group.current_configuration().member_at(location(removed)).is_none())
        });
        cluster.count(&[PARENT]);
        cluster.split(PARENT);
        cluster.down.clear();
        cluster.run_until(|cluster| cluster.group(removed, PARENT).is_none());
        assert!(CHILDREN.into_iter().all(|child| cluster.group(removed, child).is_none()));
    };
    test();
    assert_caught("outdated-replicas-split", test);
}

#[test]
fn a_child_does_not_begin_beside_its_parent() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [_, _, late] = split_without_a_follower(&mut cluster);
        cluster.count(&CHILDREN);
        assert!(CHILDREN.into_iter().all(|child| cluster.group(late, child).is_none()));
        cluster.heal();
        cluster.assert_counts(late, &CHILDREN, 2);
    };
    test();
    assert_caught("children-begin-beside-their-parent", test);
}

#[test]
fn a_late_append_does_not_begin_the_parent_again() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        cluster.has_background_work = false;
        let [leader, _, late] = split_without_a_follower(&mut cluster);
        let lost = cluster.sent.iter().find(|sent| sent.is_lost && has_parent_entries(&sent.message));
        let append = lost.expect("one was lost").message.clone();
        cluster.heal();
        cluster.assert_counts(late, &CHILDREN, 1);
        cluster.input(late, Input::Peer(location(leader), append));
        assert!(cluster.group(late, PARENT).is_none());
    };
    test();
    assert_caught("split-shards-begin-again", test);
}

#[test]
fn a_shard_with_a_diverged_replica_is_not_split_and_children_inherit_the_verdict() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(3);
        let [leader, _, forged] = cluster.roles();
        let is_quarantined = |cluster: &ClusterHost, shard: ShardId| {
            cluster.hosts[forged].store.replicas.iter().any(|one| one.shard == shard && one.checks.is_quarantined)
        };
        cluster.assert_counts(forged, &[PARENT], 1);
        cluster.hosts[forged].store.forge(PARENT, 0);
        cluster.hosts[leader].store.set_scrub_every(100_000);
        cluster.run_until(|cluster| is_quarantined(cluster, PARENT));
        cluster.hosts[leader].store.set_scrub_every(0);
        cluster.order(PARENT);
        cluster.advance(LONG_MICROS);
        assert!(cluster.split_nodes().is_empty());

        // As if the verdict had been applied while the leader waited for the members.
        let leader = cluster.await_leader(PARENT);
        let host = &mut cluster.hosts[leader];
        let position = host.store.position_of(PARENT).expect("it leads");
        host.store.replicas[position].group.begin_split(cluster.now).expect("it leads");
        cluster.run_until(|cluster| cluster.split_nodes().len() == 3 && cluster.has_freed_parents());
        assert!(CHILDREN.into_iter().all(|child| is_quarantined(&cluster, child)));
        cluster.restart(forged);
        assert!(CHILDREN.into_iter().all(|child| is_quarantined(&cluster, child)));
    };
    test();
    assert_caught("split-despite-a-mismatch", test);
}

#[test]
fn the_narrowest_shard_is_not_split_and_recovers_from_its_original_ancestor() {
    let test = || {
        let mut cluster = ClusterHost::with_parent(1);
        cluster.has_background_work = false;
        let (mut narrowest, mut shards) = (PARENT, Vec::new());
        for _ in 0..SHARDS_MAX.ilog2() {
            let [lower, upper] = cluster.split(narrowest);
            narrowest = lower;
            shards.push(upper);
        }
        cluster.order(narrowest);
        cluster.advance(LONG_MICROS);
        cluster.restart(0);
        shards.push(narrowest);
        cluster.assert_counts(0, &shards, 1);
    };
    test();
    assert_caught("splits-at-any-width", test);
}

#[test]
fn nothing_is_split_on_a_full_disk() {
    let mut cluster = ClusterHost::with_parent(3);
    let [leader, follower, _] = cluster.roles();
    let begins = |cluster: &mut ClusterHost| {
        cluster.order(PARENT);
        cluster.group(leader, PARENT).is_some_and(Group::is_splitting)
    };
    for is_full in [true, false] {
        cluster.hosts[leader].store.disk_health.note_full(location(follower), is_full);
        assert_eq!(begins(&mut cluster), !is_full);
    }
}

#[test]
fn after_a_hang_at_any_step_the_other_nodes_learn_leaders_within_a_failover() {
    for role in 0..3 {
        for steps in 0.. {
            let mut cluster = ClusterHost::with_parent(3);
            let hung = cluster.roles()[role];
            cluster.order(PARENT);
            (0..steps).for_each(|_| cluster.step());
            let is_last_step = CHILDREN.iter().all(|child| cluster.leader(*child).is_some());

            cluster.down.insert(hung);
            cluster.advance(Timing::default().failover_micros());

            // The links free the parts at the hung node by the leader that was reported last.
            let shards = if cluster.split_nodes().is_empty() { &[PARENT][..] } else { &CHILDREN };
            for (&shard, node) in shards.iter().flat_map(|shard| [1, 2].map(|offset| (shard, (hung + offset) % 3))) {
                let reported = cluster.events.iter().rev().find_map(|(at, event)| match *event {
                    ReplicaEvent::Follows { shard: of, leader } if (*at, of) == (node, shard) => Some(leader),
                    _ => None,
                });
                let leader = cluster.leader(shard).map(location);
                assert!(leader.is_some() && reported == leader, "role {role}, step {steps}, shard {shard}");
            }
            cluster.count(shards);
            cluster.down.clear();
            cluster.assert_counts(hung, shards, 2);
            if is_last_step {
                break;
            }
        }
    }
}
