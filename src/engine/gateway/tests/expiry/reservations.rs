//! Holds in a cluster: failovers, restarts, the pace of their sweep, quotas and format levels.

use super::*;
use dkc_types::reservation::{EventAction, IdState};
use dkc_wire::client::EventIds;

impl Rig {
    /// Sends the key `a` with these ids, and amounts of 1 up to a maximum of 5,000.
    pub(super) fn act(
        &mut self,
        action: EventAction,
        numbers: std::ops::Range<u64>,
    ) -> Result<IncrementReply, ErrorCode> {
        let (mut keys, mut ids) = (PackedKeys::default(), PackedKeys::default());
        for number in numbers {
            keys.push(b"a");
            ids.push(&number.to_le_bytes());
        }
        let is_release = action == EventAction::Release;
        let deltas = vec![i64::from(!is_release); keys.len()];
        let update = Update::adding(None, (!is_release).then_some(5_000));
        let ids = EventIds { action, ..(&ids, 600).into() };
        incremented(self.ask(|encoder, out, id| encoder.events(out, id, (&keys, &deltas), ids, update, None)))
    }

    /// The held amount of the key `a`, and the state of the id 0.
    pub(super) fn look_up(&mut self) -> Result<(i64, IdState), ErrorCode> {
        match self.ask(|encoder, out, id| encoder.lookup(out, id, &packed("a"), &packed("\0\0\0\0\0\0\0\0"))) {
            Reply::Get(reply) => Ok(reply.lookup(0).expect("a lookup")),
            Reply::Error { code, .. } => Err(code),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn holds_survive_a_restart_of_their_leader_and_expire_once_in_the_metrics() {
    let test = || {
        let mut rig = Rig::new(3, 1);
        let leader = rig.leader();
        rig.node = (leader + 1) % 3;
        rig.act(EventAction::Reserve { ttl_seconds: 15 }, 0..3).expect("held");
        rig.cluster.restart(leader);
        rig.pass(10 * SECOND);
        assert_eq!(rig.look_up(), Ok((3, IdState::Held)));
        let live: u64 = rig.cluster.stores().map(|(_, store)| store.holds().0).sum();
        assert!(live == 3 && rig.cluster.stores().all(|(_, store)| store.holds().1 > 0));

        rig.pass(7 * SECOND);
        assert_eq!(rig.look_up(), Ok((0, IdState::Unknown)));
        assert_eq!(rig.cluster.stores().map(|(_, store)| store.hold_counts().expired).sum::<u64>(), 3);
    };
    test();
    ["holds-never-swept", "lookups-ignore-holds"].into_iter().for_each(|name| assert_caught(name, test));
}

#[test]
fn many_holds_expire_promptly_in_small_entries_and_live_ones_cause_none() {
    let mut rig = Rig::new(1, 1);
    rig.act(EventAction::Reserve { ttl_seconds: 3 }, 0..5_002).expect("decided");
    assert_eq!(rig.cluster.hosts[0].store.hold_counts().refused, 2);
    let before = rig.last_index(SHARD);
    rig.pass(2 * SECOND);
    assert_eq!(rig.last_index(SHARD), before);

    (0..2_600).for_each(|_| rig.pass(MILLI));
    assert_eq!(rig.cluster.hosts[0].store.holds(), (0, 0));
    assert_eq!(rig.last_index(SHARD).0 - before.0, 5_000u64.div_ceil(64));
}
