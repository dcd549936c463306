//! Decides when a stopping node hands over the leadership of its shards.
//!
//! From that moment its replicas take no writes, and the process soon exits. If all nodes stop together, the commands
//! that any of them still reads from Redis clients would then fail. A node cannot see the connections of the others,
//! but it sees the work that they cause. So it keeps leading while any of its stores has work, until no node reads
//! commands any more:
//!
//! | the node's work | the handover begins |
//! |---|---|
//! | has ended `QUIET_MICROS` or more before the stop | immediately |
//! | ends by the start of the stop | `QUIET_MICROS` after the stop has begun |
//! | ends during the stop | after a pause of `QUIET_MICROS`, plus as long as the work has continued |
//! | continues, as in a rolling restart under load | `DELAY_MICROS_MAX` after the stop has begun |
//!
//! The pause grows because a client that is still sending is likely to send more, even after a stall.
//!
//! Work is a client's increment or operation, or a linearizable read that a replica serves or confirms. Until the stop,
//! every log write counts, which saves decoding the entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::raft::Message;
use crate::runtime::net::STOP_INPUT_MICROS;
use crate::store::command::has_client_writes;
use crate::store::input::Input;
use crate::store::part::PartBody;
use crate::store::peer::PeerMessage;
use crate::types::ids::{Micros, ShardId};
use crate::types::limits::{RAFT_HEARTBEAT_MICROS, SHUTDOWN_MICROS_MAX};

/// A node is busy for this long after its last work. That covers clients with a round trip of up to 240 ms.
const QUIET_MICROS: u64 = 250_000;
/// Work is published to the other stores at most this often, so that the cache line seldom moves between cores.
const PUBLISH_MICROS: u64 = 10_000;
/// The longest delay: the time for input, and for the last commands to reach their leaders.
const DELAY_MICROS_MAX: u64 = STOP_INPUT_MICROS + 250_000;
/// When a store stops waiting for new leaders at the latest, counted from the start of the stop.
const GIVE_UP_MICROS: u64 = SHUTDOWN_MICROS_MAX - 400_000;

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
    /// Whether the current turn has seen work.
    has_work: bool,
    /// For how many log writes a client may still be waiting.
    awaited_writes: u8,
    /// The group that the last frame of heartbeats began with, and when it arrived.
    last_heartbeat: Option<(ShardId, Micros)>,
    /// Set from the start of the stop until the handover begins.
    stop: Option<Stop>,
}

#[derive(Clone, Copy)]
struct Stop {
    began: Micros,
    /// When the handover is due even if the node is busy.
    latest_at: Micros,
}

impl Handover {
    /// For a store of this node.
    #[must_use]
    pub fn new(node: Arc<NodeHandover>) -> Handover {
        Handover { node, has_work: false, awaited_writes: 0, last_heartbeat: None, stop: None }
    }

    /// Notes a part for this store.
    #[inline]
    pub(super) fn note_part(&mut self, body: &PartBody) {
        match body.unscoped() {
            PartBody::Increment { .. } => self.note_client_write(),
            PartBody::Lookup { .. } | PartBody::Rank(_) | PartBody::Rankings(_) | PartBody::Prefix { .. } => {
                self.has_work = true;
            }
            PartBody::Get { .. } | PartBody::TopK { .. } | PartBody::TopRecent { .. } => {
                self.has_work |= !body.is_local();
            }
            _ => {}
        }
    }

    /// Notes a message from another node, which may replicate a write or confirm a read there.
    #[inline]
    pub(super) fn note_message(&mut self, now: Micros, message: &PeerMessage) {
        match message {
            PeerMessage::Raft(envelope) => match &envelope.message {
                Message::Append { entries, .. }
                    if self.stop.is_some() && entries.iter().any(|entry| has_client_writes(&entry.payload)) =>
                {
                    self.note_client_write();
                }
                Message::ReadRequest { .. } => self.has_work = true,
                _ => {}
            },
            // A leader confirms reads with heartbeats between the periodic ones.
            PeerMessage::Heartbeats { beats, .. } => {
                let Some(beat) = beats.first().filter(|beat| !beat.is_reply && !beat.is_idle) else { return };
                let last = self.last_heartbeat.replace((beat.shard, now));
                self.has_work |=
                    last.is_some_and(|(shard, at)| shard == beat.shard && now < at.plus(RAFT_HEARTBEAT_MICROS / 2));
            }
            _ => {}
        }
    }

    /// The client waits for the log write in flight, and for the next one, which has its entry.
    fn note_client_write(&mut self) {
        self.has_work = true;
        self.awaited_writes = 2;
    }

    /// A log write has ended.
    #[inline]
    pub(super) fn note_log_write(&mut self) {
        self.has_work |= self.stop.is_none();
        self.awaited_writes = self.awaited_writes.saturating_sub(1);
    }

    /// Ends a turn. `is_appending` says whether a log write is in flight.
    #[inline]
    pub(super) fn end_turn(&mut self, now: Micros, is_appending: bool) {
        if !is_appending {
            self.awaited_writes = 0;
        } else if self.stop.is_none() {
            self.has_work = true;
        }

        if std::mem::take(&mut self.has_work) || self.awaited_writes > 0 {
            self.publish_work(now);
        }
    }

    #[inline]
    fn publish_work(&self, now: Micros) {
        let until = now.plus(QUIET_MICROS).0;
        if self.node.busy_until_micros.load(Relaxed) + PUBLISH_MICROS <= until {
            self.node.busy_until_micros.fetch_max(until, Relaxed);
        }
    }

    /// The stop begins. The only node of a cluster takes writes until it exits, so it needs no delay.
    pub(super) fn schedule(&mut self, now: Micros, has_other_nodes: bool) {
        // After a stall, this turn may have the only recent work, and the handover could begin before the turn ends.
        if self.has_work {
            self.publish_work(now);
        }

        let latest_at = if has_other_nodes { now.plus(DELAY_MICROS_MAX) } else { now };
        self.stop = Some(Stop { began: now, latest_at });
    }

    /// When the handover is due unless more work arrives, if it is scheduled and has not begun.
    pub(super) fn deadline(&self) -> Option<Micros> {
        let Stop { began, latest_at } = self.stop?;
        let busy_until = if self.node.has_begun.load(Relaxed) { 0 } else { self.node.busy_until_micros.load(Relaxed) };
        if busy_until <= began.0 {
            return Some(began);
        }

        let continued_micros = busy_until.saturating_sub(began.0 + QUIET_MICROS);
        Some(latest_at.min(began.plus(QUIET_MICROS + 2 * continued_micros)))
    }

    /// The input that begins the handover, if that is due. It is returned only once.
    pub(super) fn take_due(&mut self, now: Micros) -> Option<Input> {
        self.deadline().filter(|due_at| *due_at <= now)?;
        self.node.has_begun.store(true, Relaxed);
        self.stop.take().map(|stop| Input::Drain { until: stop.began.plus(GIVE_UP_MICROS) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::heartbeats::Beat;
    use crate::raft::{Entry, Envelope};
    use crate::store::command;
    use crate::types::consistency::ReadConsistency;
    use crate::types::ids::{AppendNumber, EntryId, Index, ReadNumber, ReplicaId, Round, ShardEpoch, Term, UnixMillis};
    use crate::types::update::Update;

    const STOP: Micros = Micros(10_000_000);

    fn two_stores() -> [Handover; 2] {
        let node = Arc::new(NodeHandover::default());
        [(); 2].map(|()| Handover::new(node.clone()))
    }

    fn append(payload: Vec<u8>) -> PeerMessage {
        let entries = vec![Entry { term: Term(1), index: Index(2), payload: payload.into() }];
        let message =
            Message::Append { number: AppendNumber(1), previous: EntryId::default(), commit: Index(1), entries };
        PeerMessage::Raft(Envelope { shard: ShardId(1), from: ReplicaId(2), to: ReplicaId(1), term: Term(1), message })
    }

    fn increment() -> Vec<u8> {
        let mut entry = Vec::new();
        command::begin_batch_at(&mut entry, ShardEpoch(1), UnixMillis(1));
        command::begin_part(&mut entry, Update::Add, 1, None);
        command::push_increment(&mut entry, b"key", 1);
        entry
    }

    /// How long a store delays its handover, if another store of its node takes these turns.
    fn delay_micros_with(has_other_nodes: bool, turn: impl Fn(&mut Handover, Micros)) -> u64 {
        let [mut busy, mut idle] = two_stores();
        for now in (STOP.0 - 1_000_000..).step_by(PUBLISH_MICROS as usize).map(Micros) {
            if now == STOP {
                busy.schedule(now, has_other_nodes);
                idle.schedule(now, has_other_nodes);
            }
            if let Some(input) = idle.take_due(now) {
                assert!(matches!(input, Input::Drain { until } if until == STOP.plus(GIVE_UP_MICROS)));
                assert!(idle.take_due(now).is_none() && idle.deadline().is_none());
                return now.0 - STOP.0;
            }
            turn(&mut busy, now);
        }
        unreachable!("time does not end")
    }

    /// The same, if the other store logs a client's increment in these turns.
    fn delay_micros(has_other_nodes: bool, has_increment: impl Fn(Micros) -> bool) -> u64 {
        delay_micros_with(has_other_nodes, |store, now| {
            if has_increment(now) {
                store.note_message(now, &append(increment()));
            }
            store.end_turn(now, has_increment(now));
        })
    }

    #[test]
    fn a_node_leads_while_any_store_has_work_but_only_until_all_input_has_ended() {
        assert_eq!(delay_micros(true, |now| now.plus(200_000) <= STOP), QUIET_MICROS);
        assert_eq!(delay_micros(true, |now| now <= STOP), QUIET_MICROS);
        assert_eq!(delay_micros(true, |now| now <= STOP.plus(300_000)), 2 * 300_000 + QUIET_MICROS);
        assert_eq!(delay_micros(true, |_| true), DELAY_MICROS_MAX);
        assert_eq!(delay_micros(true, |now| now.0.is_multiple_of(200_000)), DELAY_MICROS_MAX);
    }

    #[test]
    fn a_slow_log_write_is_work_while_a_client_waits_for_it() {
        let delay = delay_micros_with(true, |store, now| {
            if now == STOP.plus(50_000) {
                store.note_part(&PartBody::Increment { count: 1, encoded: Vec::new(), want_values: true, stamp: None });
            }
            store.end_turn(now, now < STOP || now >= STOP.plus(50_000));
        });
        assert_eq!(delay, DELAY_MICROS_MAX);
    }

    #[test]
    fn background_log_writes_do_not_extend_the_delay() {
        // Each write begins in the turn in which the previous one ends.
        let delay = delay_micros_with(true, |store, now| {
            if now.0 % 100_000 == 90_000 {
                store.note_log_write();
                store.note_message(now, &append(command::no_op()));
            }
            store.end_turn(now, true);
        });
        assert_eq!(delay, QUIET_MICROS);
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
        assert!(first.take_due(STOP).is_some());
        first.end_turn(STOP, true);
        second.schedule(STOP.plus(5_000), true);
        assert!(second.take_due(STOP.plus(5_000)).is_some());
    }

    fn is_busy_after(turn: impl FnOnce(&mut Handover)) -> bool {
        let [mut store, _] = two_stores();
        turn(&mut store);
        store.end_turn(STOP, false);
        store.schedule(STOP, true);
        store.take_due(STOP).is_none()
    }

    #[test]
    fn the_end_of_a_log_write_before_the_stop_is_work() {
        assert!(is_busy_after(Handover::note_log_write));
    }

    #[test]
    fn work_counts_in_the_turn_in_which_the_stop_begins() {
        let [mut store, _] = two_stores();
        store.note_log_write();
        store.schedule(STOP, true);
        assert_eq!(store.deadline(), Some(STOP.plus(QUIET_MICROS)));
    }

    #[test]
    fn reads_are_work_if_they_need_other_nodes() {
        for (reading, is_work) in [(ReadConsistency::Linearizable, true), (ReadConsistency::Local, false)] {
            let get = PartBody::get(Default::default(), reading);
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
