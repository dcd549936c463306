//! Decides when a stopping node hands over the leadership of its shards.
//!
//! From that moment its replicas take no writes, and the process soon exits. If all nodes stop together, the commands
//! that any of them still reads from Redis clients would then fail. A node cannot see the connections of the others,
//! but it sees the work that they cause. So it keeps leading while any of its stores has work, until no node reads
//! commands any more:
//!
//! | the node's work | the handover begins |
//! |---|---|
//! | has ended [`QUIET_MICROS`] or more before the stop | immediately |
//! | ends during the stop | [`QUIET_MICROS`] after that |
//! | continues, as in a rolling restart under load | [`DELAY_MICROS_MAX`] after the stop has begun |
//!
//! Work is a log write, or a linearizable read that a replica serves or confirms.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::raft::Message;
use crate::runtime::net::{PIPELINE_PAUSE_MICROS_MAX, STOP_INPUT_MICROS};
use crate::store::part::PartBody;
use crate::store::peer::PeerMessage;
use crate::types::ids::{Micros, ShardId};
use crate::types::limits::RAFT_HEARTBEAT_MICROS;

/// A node is busy for this long after its last work. That outlasts the pauses within a pipeline.
const QUIET_MICROS: u64 = 400_000;
/// Work is published to the other stores at most this often, so that the cache line seldom moves between cores.
const PUBLISH_MICROS: u64 = 10_000;
const _: () = assert!(PIPELINE_PAUSE_MICROS_MAX + PUBLISH_MICROS < QUIET_MICROS);
/// The longest delay: the time for input, and for the last commands to reach their leaders.
const DELAY_MICROS_MAX: u64 = STOP_INPUT_MICROS + 250_000;

/// What the stores of a node share, so that they hand over together. A pipeline may need any of them next.
#[derive(Debug, Default)]
pub struct NodeHandover {
    busy_until_micros: AtomicU64,
    /// Whether a store has begun. That causes log writes, which must not hold back the others.
    has_begun: AtomicBool,
}

/// One store's timer for the handover.
pub struct Handover {
    node: Arc<NodeHandover>,
    /// Whether the current turn has seen a read.
    has_read: bool,
    /// The group that the last frame of heartbeats began with, and when it arrived.
    last_heartbeat: Option<(ShardId, Micros)>,
    /// When the handover is due even if the node is busy. It is set from the stop until the handover begins.
    latest_at: Option<Micros>,
}

impl Handover {
    /// For a store of this node.
    #[must_use]
    pub fn new(node: Arc<NodeHandover>) -> Handover {
        Handover { node, has_read: false, last_heartbeat: None, latest_at: None }
    }

    /// Notes a part for this store. Writes are noted by their log write.
    #[inline]
    pub(super) fn note_part(&mut self, body: &PartBody) {
        let reads_counts =
            matches!(body.unscoped(), PartBody::Get { .. } | PartBody::TopK { .. } | PartBody::TopRecent { .. });
        self.has_read |= reads_counts && !body.is_local();
    }

    /// Notes a message from another node, which may confirm a read there.
    #[inline]
    pub(super) fn note_message(&mut self, now: Micros, message: &PeerMessage) {
        match message {
            PeerMessage::Raft(envelope) => self.has_read |= matches!(envelope.message, Message::ReadRequest { .. }),
            // A leader confirms reads with heartbeats between the periodic ones.
            PeerMessage::Heartbeats { beats, .. } => {
                let Some(beat) = beats.first().filter(|beat| !beat.is_reply && !beat.is_idle) else { return };
                let last = self.last_heartbeat.replace((beat.shard, now));
                self.has_read |=
                    last.is_some_and(|(shard, at)| shard == beat.shard && now < at.plus(RAFT_HEARTBEAT_MICROS / 2));
            }
            _ => {}
        }
    }

    /// Ends a turn. `is_appending` says whether a log write is in flight.
    #[inline]
    pub(super) fn end_turn(&mut self, now: Micros, is_appending: bool) {
        if std::mem::take(&mut self.has_read) || is_appending {
            let until = now.plus(QUIET_MICROS).0;
            if self.node.busy_until_micros.load(Relaxed) + PUBLISH_MICROS <= until {
                self.node.busy_until_micros.fetch_max(until, Relaxed);
            }
        }
    }

    /// The stop begins. The only node of a cluster takes writes until it exits, so it needs no delay.
    pub(super) fn schedule(&mut self, now: Micros, has_other_nodes: bool) {
        self.latest_at = Some(if has_other_nodes { now.plus(DELAY_MICROS_MAX) } else { now });
    }

    /// When the handover is due unless more work arrives, if it is scheduled and has not begun.
    pub(super) fn deadline(&self) -> Option<Micros> {
        let latest_at = self.latest_at?;
        let busy_until = if self.node.has_begun.load(Relaxed) { 0 } else { self.node.busy_until_micros.load(Relaxed) };
        Some(latest_at.min(Micros(busy_until)))
    }

    /// Whether to begin the handover now. This is true only once.
    pub(super) fn take_due(&mut self, now: Micros) -> bool {
        let is_due = self.deadline().is_some_and(|due_at| due_at <= now);
        if is_due {
            self.latest_at = None;
            self.node.has_begun.store(true, Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Envelope;
    use crate::raft::heartbeats::Beat;
    use crate::types::consistency::ReadConsistency;
    use crate::types::ids::{Index, ReadNumber, ReplicaId, Round, Term};

    const STOP: Micros = Micros(10_000_000);

    fn two_stores() -> [Handover; 2] {
        let node = Arc::new(NodeHandover::default());
        [(); 2].map(|()| Handover::new(node.clone()))
    }

    /// How long a store delays its handover, if another store of its node writes its log in these turns.
    fn delay_micros(has_other_nodes: bool, is_appending: impl Fn(Micros) -> bool) -> u64 {
        let [mut busy, mut idle] = two_stores();
        for now in (STOP.0 - 1_000_000..).step_by(PUBLISH_MICROS as usize).map(Micros) {
            if now == STOP {
                idle.schedule(now, has_other_nodes);
            }
            if idle.take_due(now) {
                assert!(!idle.take_due(now) && idle.deadline().is_none());
                return now.0 - STOP.0;
            }
            busy.end_turn(now, is_appending(now));
        }
        unreachable!("time does not end")
    }

    #[test]
    fn a_node_leads_while_any_store_has_work_but_only_until_all_input_has_ended() {
        assert_eq!(delay_micros(true, |now| now <= STOP.plus(300_000)), 300_000 + QUIET_MICROS);
        assert_eq!(delay_micros(true, |_| true), DELAY_MICROS_MAX);
        assert_eq!(delay_micros(true, |now| now.0.is_multiple_of(PIPELINE_PAUSE_MICROS_MAX)), DELAY_MICROS_MAX);
    }

    #[test]
    fn an_idle_node_and_the_only_node_hand_over_immediately() {
        assert_eq!(delay_micros(true, |now| now.plus(QUIET_MICROS) <= STOP), 0);
        assert_eq!(delay_micros(false, |_| true), 0);
    }

    #[test]
    fn the_log_writes_of_a_handover_do_not_hold_back_the_other_stores() {
        let [mut first, mut second] = two_stores();
        first.schedule(STOP, true);
        assert!(first.take_due(STOP));
        first.end_turn(STOP, true);
        second.schedule(STOP.plus(5_000), true);
        assert!(second.take_due(STOP.plus(5_000)));
    }

    fn is_busy_after(turn: impl FnOnce(&mut Handover)) -> bool {
        let [mut store, _] = two_stores();
        turn(&mut store);
        store.end_turn(STOP, false);
        store.schedule(STOP, true);
        !store.take_due(STOP)
    }

    #[test]
    fn reads_are_work_if_they_need_other_nodes() {
        for (reading, is_work) in [(ReadConsistency::Linearizable, true), (ReadConsistency::Local, false)] {
            let get = PartBody::Get { keys: Default::default(), reading };
            assert_eq!(is_busy_after(|store| store.note_part(&get)), is_work);
        }
        assert!(!is_busy_after(|store| store.note_part(&PartBody::DescribeCluster)));

        let message = Message::ReadRequest { number: ReadNumber(1) };
        let request = Envelope { shard: ShardId(1), from: ReplicaId(2), to: ReplicaId(1), term: Term(1), message };
        assert!(is_busy_after(|store| store.note_message(STOP, &PeerMessage::Raft(request))));
    }

    #[test]
    fn only_heartbeats_between_the_periodic_ones_are_work() {
        let heartbeat = |shard| PeerMessage::Heartbeats {
            beats: vec![Beat {
                shard: ShardId(shard),
                from: ReplicaId(2),
                to: ReplicaId(1),
                term: Term(1),
                round: Round(1),
                index: Index(1),
                question: ReadNumber(0),
                is_reply: false,
                is_idle: false,
            }],
            disk_full: false,
            memory_full: false,
            reached_quotas: Vec::new(),
            backlog: Default::default(),
        };
        for (earlier_shard, micros, is_work) in [(1, 1_000, true), (1, RAFT_HEARTBEAT_MICROS, false), (2, 1_000, false)]
        {
            let both = |store: &mut Handover| {
                store.note_message(Micros(STOP.0 - micros), &heartbeat(earlier_shard));
                store.note_message(STOP, &heartbeat(1));
            };
            assert_eq!(is_busy_after(both), is_work, "shard {earlier_shard}, {micros} µs earlier");
        }
    }
}
