//! Tells which operations wait for a fault to end, so that they do not hold up the others (a bulkhead).
//!
//! Operations that share their fate are in one *lane*: the same namespace, the same shard, and all reads or all writes.
//! An operation *waits*, until it ends, from the first of these events:
//!
//! - It is refused for a lost shard, a quota, full memory, a full disk, or a period that has not begun.
//! - It is late, its shard answers nothing, and a later operation has got its result.
//! - It is submitted while its lane is *stopped*: some operation there waits, and none gets a result.
//!
//! A write that [yields its slot](super::patience) waits in a lane of its own, to which nothing is submitted. A further write
//! needs no share there: it either has known keys and succeeds, or it ends with its refusal.
//!
//! `Overloaded` is no such event: overload needs backpressure. Requests of a named session never wait in this sense,
//! because they keep their order.
//!
//! Waiting operations have only a share of the client's [places](super::places) and of each link. If there are many,
//! each lane has a retry budget. The first retry that succeeds lifts it.

use super::flow::CLIENT_ATTEMPTS_MAX;
use super::links::Links;
use super::operation::{Pending, Request, Stage};
use super::places::Taken;
use super::{AnyOp, Client, Delivery, Op, OpId};
use dkc_mutant::mutant;
use dkc_types::consistency::ReadConsistency::Linearizable;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NamespaceId, ShardId};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::CLIENT_BACK_OFF_MICROS_MAX;
use dkc_types::namespace::Scope;
use dkc_wire::client::NamespacesRequest;
use std::collections::BTreeMap;

/// No operation is late sooner. This is the longest supported pause of a server.
const LATE_MICROS_MIN: u64 = 250_000;
/// A stopped lane is remembered for this long after its last operation. The next burst would else take all places.
const STOPPED_LANE_MICROS: u64 = 2_000_000;
/// A silent lane is taken for lost when it has been stopped for this long. An overloaded shard answers sooner.
const LOST_AFTER_MICROS: u64 = 500_000;
/// Up to this many waiting operations are retried without a budget.
const FEW_OPERATIONS: usize = 64;
/// The retry budget: a lane has one retry in this time.
const LANE_RETRY_MICROS: u64 = 20_000;
/// All lanes together have one retry in this time.
const CLIENT_RETRY_MICROS: u64 = 2_000;
/// In a lane that serves others, an operation has this many attempts without a budget. It may only have met a failover.
const FREE_ATTEMPTS: u32 = 3;
/// A result within this time shows that the client's way to the cluster works.
const RECENT_RESULT_MICROS: u64 = 1_000_000;

/// What the operations of a lane do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LaneKind {
    Write,
    Read,
    Resolve,
    ListNamespaces,
    /// Writes that were refused for memory or disk space, and yield their slots to other calls.
    RefusedWrite,
}

impl LaneKind {
    /// The kind of an operation, and its keys. `None` if it never counts as waiting.
    pub(super) fn of(op: &Op) -> Option<(LaneKind, Option<&PackedKeys>)> {
        Some(match op {
            Op::Increment { batch, delivery: Delivery::ExactlyOnce | Delivery::AtMostOnce, .. } => {
                (LaneKind::Write, Some(batch.keys()))
            }
            Op::Get { keys, reading: Linearizable } | Op::Series { keys, .. } => (LaneKind::Read, Some(keys)),
            Op::Lookup(batch) => (LaneKind::Read, Some(batch.keys())),
            Op::TopK { reading: Linearizable, .. } | Op::TopRecent { reading: Linearizable, .. } => {
                (LaneKind::Read, None)
            }
            Op::Resolve { keys, .. } => (LaneKind::Resolve, keys.as_ref()),
            Op::Namespaces(NamespacesRequest::List) => (LaneKind::ListNamespaces, None),
            _ => return None,
        })
    }
}

/// Identifies a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LaneId {
    kind: LaneKind,
    namespace: NamespaceId,
    /// `None` for operations without keys, or with keys of several shards.
    shard: Option<ShardId>,
}

impl LaneId {
    fn new(links: &Links, kind: LaneKind, scope: Scope, keys: Option<&PackedKeys>) -> LaneId {
        let namespace = scope.namespace;
        LaneId { kind, namespace, shard: keys.and_then(|keys| links.sole_shard(namespace, keys)) }
    }

    fn of(links: &Links, pending: &Pending) -> Option<LaneId> {
        pending.waits_in.or_else(|| Some(LaneId::new(links, pending.lane_kind?, pending.scope, pending.keys())))
    }
}

/// A lane with a fault.
#[derive(Debug, Default)]
struct Lane {
    /// Its operations that wait.
    operations: usize,
    stopped_since: Option<Micros>,
    /// When it was last seen with an operation that waits.
    last_waited: Micros,
    last_result: Option<Micros>,
    /// When the budget allows the next retry. `None` while the fault seems to be over.
    next_retry: Option<Micros>,
}

impl Lane {
    fn has_fault(&self, now: Micros) -> bool {
        self.operations > 0 || (self.stopped_since.is_some() && now < self.last_waited.plus(STOPPED_LANE_MICROS))
    }
}

/// The operations of a client that wait.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Empty while there is no fault.
    lanes: BTreeMap<LaneId, Lane>,
    taken: Taken,
    /// When each shard last answered a read, and a write, by its position in the map.
    last_answers: Vec<[Micros; 2]>,
    /// The latest operation that has a result.
    newest_served: Option<OpId>,
    last_result: Option<Micros>,
    /// When to look for late operations. `None` while the client is idle.
    pub(super) check_at: Option<Micros>,
}

impl Waiting {
    /// An operation was accepted.
    pub(super) fn note_start(&mut self, now: Micros, links: &Links, pending: &mut Pending) {
        if self.check_at.is_none() {
            self.check_at = Some(now.plus(LATE_MICROS_MIN));
            self.forget_lanes_without_fault(now);
        }
        if !self.lanes.is_empty()
            && let Some(id) = LaneId::of(links, pending)
            && self.lanes.get(&id).is_some_and(|lane| lane.stopped_since.is_some() && lane.has_fault(now))
        {
            self.add(now, id, pending);
        }
    }

    /// An operation was refused for a fault, or is late.
    pub(super) fn note_fault(&mut self, now: Micros, links: &Links, pending: &mut Pending) {
        let (Some(id), Some(kind)) = (LaneId::of(links, pending), pending.lane_kind) else { return };
        let yields_slot = pending.yields_slot() && !mutant!("refused-writes-hold-back-their-lane");
        let id = LaneId { kind: if yields_slot { LaneKind::RefusedWrite } else { kind }, ..id };
        if !self.lanes.contains_key(&id) {
            self.forget_lanes_without_fault(now);
        }
        let lane = self.add(now, id, pending);
        lane.next_retry.get_or_insert(now);
        if lane.last_result.is_none_or(|at| at.plus(LATE_MICROS_MIN) <= now) {
            lane.stopped_since.get_or_insert(now);
        }
    }

    /// Puts an operation into a lane, and takes it out of any other.
    fn add(&mut self, now: Micros, id: LaneId, pending: &mut Pending) -> &mut Lane {
        self.remove(pending);
        pending.waits_in = Some(id);
        self.taken.requests += 1;
        self.taken.bytes += pending.bytes;

        let lane = self.lanes.entry(id).or_default();
        lane.last_waited = now;
        lane.operations += 1;
        lane
    }

    /// The shard of an operation has answered: with a result, or that it is overloaded.
    pub(super) fn note_answer(&mut self, now: Micros, pending: &Pending) {
        let Some(route) = pending.route else { return };
        if self.last_answers.len() <= route.shard_position {
            self.last_answers.resize(route.shard_position + 1, [Micros(0); 2]);
        }
        self.last_answers[route.shard_position][usize::from(pending.delivery().is_some())] = now;
    }

    fn last_answer(&self, pending: &Pending) -> Micros {
        let answers = pending.route.and_then(|route| self.last_answers.get(route.shard_position));
        answers.map_or(Micros(0), |answers| answers[usize::from(pending.delivery().is_some())])
    }

    /// An operation that needs a leader has got its whole result.
    pub(super) fn note_result(&mut self, now: Micros, links: &Links, id: OpId, pending: &Pending) {
        self.note_answer(now, pending);
        self.newest_served = self.newest_served.max(Some(id));
        self.last_result = Some(now);
        if self.lanes.is_empty() {
            return;
        }

        // A known key counts at a reached quota. So in a lane that serves, only a retry shows the end of the fault.
        let Some(lane) = LaneId::of(links, pending).and_then(|id| self.lanes.get_mut(&id)) else { return };
        lane.last_result = Some(now);
        if lane.stopped_since.take().is_some() || (pending.waits_in.is_some() && pending.attempts > 1) {
            lane.next_retry = None;
        }
    }

    /// Takes an operation out of its lane, if it has one.
    pub(super) fn remove(&mut self, pending: &Pending) {
        if let Some(lane) = pending.waits_in.and_then(|id| self.lanes.get_mut(&id)) {
            lane.operations -= 1;
            self.taken.requests -= 1;
            self.taken.bytes -= pending.bytes;
        }
    }

    fn forget_lanes_without_fault(&mut self, now: Micros) {
        self.lanes.retain(|_, lane| {
            if lane.operations > 0 {
                lane.last_waited = now;
            }
            lane.has_fault(now)
        });
    }

    fn is_one_of_many(&self, pending: &Pending) -> bool {
        pending.waits_in.is_some() && self.taken.requests > FEW_OPERATIONS
    }

    /// Whether a retry that is due may be sent. Takes it from the budget, if it needs one.
    pub(super) fn take_retry(&mut self, now: Micros, pending: &Pending) -> bool {
        if !self.is_one_of_many(pending) || pending.attempts == 0 || mutant!("waiting-retries-unlimited") {
            return true;
        }
        let interval = LANE_RETRY_MICROS.max(self.lanes.len() as u64 * CLIENT_RETRY_MICROS);
        let Some(lane) = pending.waits_in.and_then(|id| self.lanes.get_mut(&id)) else { return true };

        let is_futile =
            lane.stopped_since.is_some() || pending.attempts >= FREE_ATTEMPTS || pending.history.is_storage_full();
        let Some(next_retry) = lane.next_retry.as_mut().filter(|_| is_futile) else { return true };
        let is_due = *next_retry <= now;
        if is_due {
            *next_retry = now.plus(interval);
        }
        is_due
    }

    /// Whether a failed attempt of an operation says nothing about its server: others have failed alike, and the
    /// operations of healthy shards show which servers work.
    pub(super) fn excuses(&self, now: Micros, pending: &Pending) -> bool {
        let has_tried_several = pending.attempts as usize >= CLIENT_ATTEMPTS_MAX
            && (pending.waits_in.is_some() || matches!(pending.request, Request::OpenSession));
        (has_tried_several || self.is_one_of_many(pending))
            && self.has_recent_result(now)
            && !mutant!("nodes-blamed-for-lost-shards")
    }

    /// Whether some operation that needs a leader has just succeeded.
    pub(super) fn has_recent_result(&self, now: Micros) -> bool {
        self.last_result.is_some_and(|at| now < at.plus(RECENT_RESULT_MICROS))
    }

    /// Whether an operation may take only the share of a link that waiting operations have.
    pub(super) fn limits_links(&self, now: Micros, pending: &Pending) -> bool {
        pending.waits_in.is_some() && (self.is_one_of_many(pending) || self.excuses(now, pending))
    }

    /// Whether the lane of an operation has served nothing for longer than overload explains.
    pub(super) fn is_lost(&self, now: Micros, pending: &Pending) -> bool {
        let stopped_since = pending.waits_in.and_then(|id| self.lanes.get(&id)?.stopped_since);
        stopped_since.is_some_and(|since| since.plus(LOST_AFTER_MICROS) <= now)
    }
}

impl Pending {
    /// The code of its last refusal, if that was temporary.
    pub(super) fn hindrance(&self) -> Option<ErrorCode> {
        self.history.hindrance().or(self.refusal.as_ref().map(|(code, _)| *code))
    }

    /// Whether its last refusal has a cause that may last, and that need not affect other operations.
    pub(super) fn has_met_fault(&self) -> bool {
        use ErrorCode::{DiskFull, MemoryFull, NoPeriod, Unavailable};
        matches!(self.hindrance(), Some(Unavailable | MemoryFull | DiskFull | NoPeriod))
    }
}

impl Client {
    /// The operations in flight that are stalled on a lost shard, a quota or a similar fault.
    #[must_use]
    pub fn waiting(&self) -> Taken {
        self.waiting.taken
    }

    /// Whether an operation is one of those that are [waiting](Client::waiting).
    #[must_use]
    pub fn is_waiting(&self, id: OpId) -> bool {
        self.operations.get(&id).is_some_and(|pending| pending.waits_in.is_some())
    }

    /// Whether an operation would probably stall, because others of its kind are stalled on the same namespace and
    /// shard.
    #[must_use]
    pub fn would_wait(&self, now: Micros, scope: Scope, op: &AnyOp) -> bool {
        let (AnyOp::Op(op), false) = (op, self.waiting.lanes.is_empty()) else { return false };
        let id = LaneKind::of(op).map(|(kind, keys)| LaneId::new(&self.links, kind, scope, keys));
        id.and_then(|id| self.waiting.lanes.get(&id)).is_some_and(|lane| lane.has_fault(now))
    }

    /// Finds the operations that wait without a refusal. Only a tick may call this: before it, replies may wait for a
    /// caller that has paused.
    pub(super) fn find_late_operations(&mut self, now: Micros) {
        if self.waiting.check_at.is_none_or(|at| now < at) {
            return;
        }
        self.waiting.check_at = Some(now.plus(LATE_MICROS_MIN / 2));
        self.waiting.forget_lanes_without_fault(now);

        let late_micros = LATE_MICROS_MIN.max(self.hedging.hedge_delay_micros().saturating_mul(2));
        let is_long_ago = |at: Micros| now.0.saturating_sub(at.0) >= late_micros;
        let lacks_meta_shard = matches!(self.opening_refusal, Some((ErrorCode::Unavailable, _)));
        let late = self.operations.iter_mut().take_while(|(_, pending)| is_long_ago(pending.submitted));
        for (id, pending) in late.filter(|(_, pending)| pending.waits_in.is_none()) {
            // Servers let small requests overtake large ones on purpose.
            let is_slow = pending.is_long_transfer() || pending.hindrance() == Some(ErrorCode::Overloaded);
            let is_overtaken = Some(id) < self.waiting.newest_served && !is_slow;
            let waits = match pending.stage {
                Stage::Held => false,
                Stage::Unnumbered => lacks_meta_shard || is_overtaken,
                Stage::Ready | Stage::InFlight | Stage::BackOff => {
                    is_overtaken && is_long_ago(self.waiting.last_answer(pending))
                }
            };
            if waits {
                self.waiting.note_fault(now, &self.links, pending);
            }
        }
    }

    /// Looks at a waiting operation again later, because the budget or the links have no room for its attempt. The
    /// pause grows with its age. Timers are rounded, so that thousands of them need few wake-ups.
    pub(super) fn postpone(&mut self, now: Micros, id: OpId) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        if pending.stage != Stage::InFlight {
            pending.stage = Stage::BackOff;
        }
        let pause = (now.0.saturating_sub(pending.submitted.0) / 8).min(CLIENT_BACK_OFF_MICROS_MAX);
        self.set_timer(id, Micros((now.0 + pause + 1).next_multiple_of(LANE_RETRY_MICROS)));
    }
}
