//! The children of a split take the tables of their parent in steps, first those that requests need.

use super::*;
use crate::host::location;
use crate::store::input::Input;
use crate::store::peer::PeerMessage;
use dkc_cluster::control::ControlMessage;
use dkc_types::limits::TURN_WORK_MAX;

const NAMESPACES: usize = 12;

#[test]
fn children_count_and_expire_in_tables_that_they_take_in_steps() {
    let test = || {
        let mut rig = Rig::new(1, 1);
        let mut scopes = Vec::new();
        for number in 0..NAMESPACES {
            let create = NamespacesRequest::Create(Namespace { name: format!("set-{number}"), ..Namespace::default() });
            let Reply::Namespaces(all) = rig.ask(|encoder, out, id| encoder.namespaces(out, id, &create)) else {
                panic!("it is created");
            };
            rig.scope = all.iter().max_by_key(|namespace| namespace.id).expect("it is listed").scope();
            assert_eq!(rig.increment("lasting"), Ok(1));
            rig.set("expiring", 1, 10_000);
            scopes.push(rig.scope);
        }

        // A turn has the budget for one table, and only waiting entries drive the division.
        rig.cluster.hosts[0].work_max = 8;
        rig.cluster.has_background_work = false;
        rig.cluster.input(0, Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(SHARD))));
        assert!((0..100).any(|_| rig.cluster.turn(0) && rig.cluster.group(0, SHARD).is_none()), "the shard splits");
        assert_eq!(rig.cluster.hosts[0].store.digests().count(), 0, "no child has all its tables yet");

        for (taken, scope) in (1..).zip(scopes.into_iter().rev()) {
            rig.scope = scope;
            assert_eq!(rig.increment("lasting"), Ok(2));
            assert!(
                taken > 1 || rig.cluster.hosts[0].store.digests().count() == 0,
                "a write waits only for its own table"
            );
        }
        // A read of a table with deadlines waits for all tables.
        assert_eq!(rig.get("expiring"), Ok(Some(1)));
        rig.cluster.has_background_work = true;
        rig.cluster.hosts[0].work_max = TURN_WORK_MAX;
        rig.pass(SECOND);
        assert_eq!(rig.stored_keys(), 2 * NAMESPACES as u64);
        rig.pass(12 * SECOND);
        assert_eq!(rig.stored_keys(), NAMESPACES as u64);
    };
    test();
    assert_caught("children-apply-before-they-have-their-tables", test);
}

#[test]
fn a_read_after_a_split_waits_only_for_its_own_table() {
    let test = || {
        let mut rig = Rig::new(1, 1);
        for number in 0..NAMESPACES {
            let create = NamespacesRequest::Create(Namespace { name: format!("set-{number}"), ..Namespace::default() });
            let Reply::Namespaces(all) = rig.ask(|encoder, out, id| encoder.namespaces(out, id, &create)) else {
                panic!("it is created");
            };
            rig.scope = all.iter().max_by_key(|namespace| namespace.id).expect("it is listed").scope();
            assert_eq!(rig.increment("key"), Ok(1));
        }

        rig.cluster.has_background_work = false;
        rig.cluster.input(0, Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(SHARD))));
        assert!((0..100).any(|_| rig.cluster.turn(0) && rig.cluster.group(0, SHARD).is_none()), "the shard splits");
        assert_eq!(rig.get("key"), Ok(Some(1)));
        assert_eq!(rig.cluster.hosts[0].store.digests().count(), 0, "no child has all its tables yet");
    };
    test();
    assert_caught("children-are-read-before-they-have-their-tables", test);
}

#[test]
fn a_split_waits_for_the_hourly_merge_of_a_namespace_while_the_shard_serves() {
    let mut rig = Rig::new(1, 1);
    let create = NamespacesRequest::Create(Namespace { name: "set".into(), ..Namespace::default() });
    let Reply::Namespaces(all) = rig.ask(|encoder, out, id| encoder.namespaces(out, id, &create)) else {
        panic!("it is created");
    };
    rig.scope = all.iter().max_by_key(|namespace| namespace.id).expect("it is listed").scope();
    let splits = |rig: &mut Rig| {
        rig.cluster.input(0, Input::Peer(location(0), PeerMessage::Control(ControlMessage::Split(SHARD))));
        rig.pass(SECOND);
        rig.cluster.group(0, SHARD).is_none()
    };

    for count in 1..=6 {
        assert_eq!(rig.increment("key"), Ok(count));
        rig.pass(600 * SECOND);
    }

    // A table's first increment after the full hour begins its merge. Table 0 finishes it, and the namespace does not.
    let namespace = std::mem::take(&mut rig.scope);
    assert_eq!(rig.increment("key"), Ok(1));
    rig.pass(SECOND);
    rig.scope = namespace;
    rig.cluster.has_background_work = false;
    assert_eq!(rig.increment("key"), Ok(7));
    assert!(!splits(&mut rig));

    rig.cluster.has_background_work = true;
    assert_eq!(rig.increment("key"), Ok(8));
    rig.pass(SECOND);
    assert!(splits(&mut rig));
    assert_eq!(rig.increment("key"), Ok(9));
}
