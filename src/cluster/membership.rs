//! Plans how a group follows a placement: one membership change at a time, computed from its configuration alone.
//!
//! ```text
//! follow ──► remove learners without a place ──► add learners ──► change the voters (joint) ─┐
//!                    ▲                                                                       │
//!                    └───────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! - **The placement's revision is written first.** So every later leader refuses a late copy of an older placement. If
//!   the replicas are already where they should be, this entry alone confirms the placement.
//! - **Learners without a place leave before others are added.** The controller may give up one target after another,
//!   and the group must not fill up with them.
//! - **The voters that stay can go on alone.** In a group with several voters, those that stay and keep up are a
//!   majority of the new voters. So the group still works if all added voters fail during the change.
//! - **One voter becomes three at once.** With two, each failure would stop the group. For the same reason only the
//!   first of two replicas votes.

use dkc_mutant::mutant;
use dkc_raft::configuration::{Change, Configuration};
use dkc_types::cluster::Placement;
use dkc_types::ids::{NodeId, ReplicaId};
use dkc_types::location::StoreLocation;

/// The next change of a group that follows a placement. `None` if nothing can be done now, or nothing is left to do, or
/// the group follows a newer placement. `keeps_up` says whether a replica answers and has almost all of the log.
#[must_use]
pub fn next_membership_change(
    configuration: &Configuration,
    placement: &Placement,
    keeps_up: impl Fn(ReplicaId) -> bool,
) -> Option<Change> {
    let Placement { revision, locations } = placement;
    if configuration.is_joint() || locations.is_empty() || *revision < configuration.placement() {
        return None;
    }
    if *revision > configuration.placement() {
        return Some(Change::Follow(*revision));
    }

    let mut learners = configuration.members().iter().filter(|member| !member.incoming);
    if let Some(learner) = learners.find(|learner| !locations.contains(&learner.location)) {
        return Some(Change::Remove(learner.replica));
    }
    if let Some(location) = locations.iter().find(|location| configuration.member_at(**location).is_none()) {
        return Some(Change::Add(*location));
    }

    let wanted = voting_locations(placement).iter().filter_map(|location| configuration.member_at(*location));
    let wanted: Vec<ReplicaId> = wanted.map(|member| member.replica).collect();
    let voters: Vec<ReplicaId> = configuration.incoming().collect();
    let node_of = |replica| configuration.member(replica).map(|member| member.location.node);
    next_voters(&voters, &wanted, node_of, keeps_up).map(Change::Voters)
}

/// Whether a group follows this placement, and has its replicas in exactly these stores.
#[must_use]
pub fn is_at_target(configuration: &Configuration, placement: &Placement) -> bool {
    let voting = voting_locations(placement);
    let is_there = |location: &StoreLocation| {
        configuration.member_at(*location).is_some_and(|member| member.incoming == voting.contains(location))
    };
    !configuration.is_joint()
        && configuration.placement() == placement.revision
        && configuration.members().len() == placement.locations.len()
        && placement.locations.iter().all(is_there)
}

/// The stores whose replicas vote.
fn voting_locations(placement: &Placement) -> &[StoreLocation] {
    match &placement.locations[..] {
        [first, _] => std::slice::from_ref(first),
        all => all,
    }
}

/// The next voters on the way to the wanted ones. `None` if there is nothing to change, or too few replicas keep up.
fn next_voters(
    voters: &[ReplicaId],
    wanted: &[ReplicaId],
    node_of: impl Fn(ReplicaId) -> Option<NodeId>,
    keeps_up: impl Fn(ReplicaId) -> bool,
) -> Option<Vec<ReplicaId>> {
    let (staying, joining): (Vec<_>, Vec<_>) = wanted.iter().copied().partition(|one| voters.contains(one));
    if joining.is_empty() && staying.len() == voters.len() {
        return None;
    }

    // One voter becomes three at once, because with two voters each failure would stop the group.
    if voters.len() == 1 {
        let ready = staying.into_iter().chain(joining).filter(|one| keeps_up(*one));
        let next: Vec<ReplicaId> = ready.take(3).collect();
        return (next.len() == wanted.len().min(3)).then_some(next);
    }

    // A single change is enough if the voters that stay and keep up are a majority of the wanted ones.
    let all_ready = joining.iter().all(|one| keeps_up(*one));
    let can_go_on_alone = |next: &[ReplicaId]| {
        let staying = next.iter().filter(|one| voters.contains(one) && keeps_up(**one));
        2 * staying.count() > next.len()
    };
    if all_ready && (can_go_on_alone(wanted) || mutant!("voters-replaced-all-at-once")) {
        return Some(wanted.to_vec());
    }

    // Otherwise one replica joins, and one voter leaves. A voter on the node of the joining replica is chosen first,
    // because the two would fail together. The next choice is an unwanted voter, if possible one that does not keep up.
    //
    // Sometimes no voter can leave: if one of two left, the other could not go on alone, and on the way from three to
    // seven all of them stay. Then the replica joins as an additional voter.
    let step = |joins: ReplicaId| {
        let on_same_node = voters.iter().copied().find(|one| node_of(*one) == node_of(joins));
        let unwanted = voters.iter().copied().filter(|one| !wanted.contains(one));
        let leaves = on_same_node.or_else(|| unwanted.min_by_key(|one| keeps_up(*one)));
        let without = |leaves: Option<ReplicaId>| {
            voters.iter().copied().filter(|one| Some(*one) != leaves).chain([joins]).collect::<Vec<ReplicaId>>()
        };
        let more = (all_ready && on_same_node.is_none()).then(|| without(None));
        [leaves.map(|one| without(Some(one))), more].into_iter().flatten().find(|next| can_go_on_alone(next))
    };
    joining.iter().copied().filter(|one| keeps_up(*one)).find_map(step)
}

#[cfg(test)]
mod tests {
    use crate::membership::*;
    use dkc_raft::configuration::Member;
    use dkc_testkit::mutant;
    use dkc_types::ids::{Revision, StoreId};
    use dkc_types::prng::Prng;

    /// Nodes in the table of placements.
    const NODES: u64 = 10;

    fn at(nodes: &[u64]) -> Vec<StoreLocation> {
        nodes.iter().map(|&node| StoreLocation { node: NodeId(node), store: StoreId(0) }).collect()
    }

    fn placement(revision: u64, nodes: &[u64]) -> Placement {
        Placement { revision: Revision(revision), locations: at(nodes) }
    }

    /// Checks a change of the voters. `keeps_up` is true for those that are not down.
    fn check_voters(before: &[ReplicaId], next: &[ReplicaId], keeps_up: impl Fn(&ReplicaId) -> bool) {
        let (staying, joining): (Vec<_>, Vec<_>) = next.iter().partition(|one| before.contains(one));
        assert!(joining.into_iter().all(&keeps_up), "who votes has caught up");
        assert_ne!(next.len(), 2, "each failure of two voters stops the group");
        let can_go_on = 2 * staying.into_iter().filter(|one| keeps_up(one)).count() > next.len();
        let is_from_one = before.len() == 1 && [1, 3].contains(&next.len());
        assert!(can_go_on || is_from_one, "from {before:?} to {next:?}");
    }

    /// Takes all steps that a group's leader takes while these nodes are down, and checks each.
    fn follow(mut configuration: Configuration, placement: &Placement, down: &[u64]) -> Configuration {
        for _ in 0..40 {
            let is_up = |replica: ReplicaId| {
                configuration.member(replica).is_some_and(|member| !down.contains(&member.location.node.0))
            };
            let Some(change) = next_membership_change(&configuration, placement, is_up) else { return configuration };
            let follows = configuration.placement() == placement.revision;
            assert_eq!(matches!(change, Change::Follow(_)), !follows, "the revision comes first, and once");
            let is_unplaced = |member: &&Member| !member.incoming && !placement.locations.contains(&member.location);
            let unplaced = configuration.members().iter().filter(is_unplaced).count();
            assert!(unplaced == 0 || matches!(change, Change::Follow(_) | Change::Remove(_)), "{change:?}");
            if let Change::Voters(next) = &change {
                check_voters(&configuration.incoming().collect::<Vec<_>>(), next, |one| is_up(*one));
            }
            let next = configuration.changed(&change).expect("each step is possible");
            assert!(!next.is_joint() || next_membership_change(&next, placement, |_| true).is_none(), "one at a time");
            configuration = next.leave_joint();
        }
        panic!("it never ends: {configuration:?}, {placement:?}");
    }

    /// From 1 to 5 replicas to each set of 1 to 5 nodes, while some nodes are down.
    #[test]
    fn every_group_gets_to_every_placement() {
        let mut prng = Prng::new(7);
        for (copies, chosen) in (1..=5).flat_map(|copies| (1_u32..1 << NODES).map(move |chosen| (copies, chosen))) {
            if chosen.count_ones() > 5 {
                continue;
            }
            let mut to: Vec<u64> = (1..=NODES).filter(|node| chosen >> (node - 1) & 1 == 1).collect();
            let first = prng.below(to.len() as u64) as usize;
            to.rotate_left(first);
            let (from, to) = ((1..=copies).collect::<Vec<u64>>(), placement(9, &to));
            let initial = Configuration::initial(&at(&from)).unwrap();
            for _ in 0..4 {
                let mut down: Vec<u64> = (1..=NODES).filter(|_| prng.chance(1, 4)).collect();
                // Without a majority nothing could be committed.
                let lost = from.iter().filter(|node| down.contains(node)).count();
                if 2 * (from.len() - lost) <= from.len() {
                    down.retain(|node| !from.contains(node));
                }
                let reached = follow(initial.clone(), &to, &down);
                let waits = to.locations.iter().any(|location| down.contains(&location.node.0));
                assert!(
                    waits || is_at_target(&reached, &to),
                    "{from:?} waits for {down:?}, and they leave: {reached:?}"
                );
                let reached = follow(reached, &to, &[]);
                assert!(is_at_target(&reached, &to), "from {from:?} to {to:?}: {reached:?}");
            }
        }
    }

    #[test]
    fn voters_are_replaced_so_that_those_that_stay_can_go_on() {
        mutant::assert_caught("voters-replaced-all-at-once", every_group_gets_to_every_placement);
    }

    #[test]
    fn a_late_copy_of_an_older_placement_changes_nothing() {
        let three = Configuration::initial(&at(&[1, 2, 3])).unwrap();
        let (older, newer) = (placement(40, &[1, 2, 4]), placement(55, &[1, 2, 3]));
        assert!(!is_at_target(&three, &newer), "it has to be confirmed");
        let confirmed = three.changed(&next_membership_change(&three, &newer, |_| false).unwrap()).unwrap();
        assert!(is_at_target(&confirmed, &newer) && !is_at_target(&confirmed, &older));
        assert_eq!(next_membership_change(&confirmed, &older, |_| true), None);
        assert_eq!(next_membership_change(&confirmed, &newer, |_| true), None);
    }

    #[test]
    fn nobody_votes_before_it_has_caught_up() {
        let to = placement(1, &[1, 2, 4]);
        let waiting = follow(Configuration::initial(&at(&[1, 2, 3])).unwrap(), &to, &[4]);
        assert!(waiting.member_at(at(&[4])[0]).is_some_and(|member| !member.incoming) && !is_at_target(&waiting, &to));
        assert!(matches!(next_membership_change(&waiting, &to, |_| true), Some(Change::Voters(_))));
    }

    /// Otherwise the failure of that node would stop the group.
    #[test]
    fn two_voters_are_never_on_one_node() {
        let at = |stores: &[u16]| -> Vec<StoreLocation> {
            stores
                .iter()
                .zip(1..)
                .map(|(&store, node)| StoreLocation { node: NodeId(node), store: StoreId(store) })
                .collect()
        };
        for stores in [&[0, 1, 1][..], &[1, 1, 1], &[1, 0, 1, 1, 1]] {
            let mut configuration = Configuration::initial(&at(&vec![0; stores.len()])).unwrap();
            let placement = Placement { revision: Revision(1), locations: at(stores) };
            while let Some(change) = next_membership_change(&configuration, &placement, |_| true) {
                let next = configuration.changed(&change).expect("each step is possible");
                let voters = next.members().iter().filter(|member| member.incoming);
                let nodes: std::collections::BTreeSet<NodeId> = voters.clone().map(|one| one.location.node).collect();
                assert_eq!(nodes.len(), voters.count(), "{change:?}");
                configuration = next.leave_joint();
            }
            assert!(is_at_target(&configuration, &placement), "{stores:?}");
        }
    }

    #[test]
    fn targets_that_were_given_up_do_not_fill_the_group() {
        let mut configuration = Configuration::initial(&at(&[1, 2, 3])).unwrap();
        for target in 4..40 {
            configuration = follow(configuration, &placement(target, &[1, 2, target]), &[3, target]);
            assert_eq!(configuration.members().len(), 4);
        }
    }
}
