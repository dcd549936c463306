//! Flow control: bulk writes queue before the log, not in it.
//!
//! A log is applied in order, and a linearizable read waits for all that is committed. So whatever a bulk load puts
//! into the log delays light clients, on every replica. A leader therefore *holds* the parts of bulk writes. Light
//! parts pass them. To everything else, a held part is a message that arrives late.
//!
//! ```text
//! bulk part ─► held, by shard ─► no voter is congested? ─► room in the window? ─► log ─► committed ─► backlog of a voter
//!                                           ▲                                                               │
//!                                           └───────────────────────── report ◄─────────────────────────────┘
//! ```
//!
//! | concern | rule |
//! |---|---|
//! | a slow voter | while its backlog is above its limit, it is *congested*, and the shards that it replicates wait |
//! | a voter that is sick, drained, absent or catching up | it paces nobody |
//! | a distant voter, a slow disk | entries commit in bursts, so the limit grows with the time of a commit |
//! | a lost report | heartbeats repeat reports, and a report expires |
//! | bursts between two reports | the `window` bounds the bulk bytes that the store has accepted and not applied |
//! | a shard without a quorum | 20 ms after its commit was due it is *stalled*: it gets no further parts, and takes no room in the window |
//! | the minimum share | bulk gets a byte for each byte of light writes, and a trickle, whatever the backlog |
//! | a part that waits too long | it is refused. It was never proposed, so that is definite |
//!
//! The model is the replication admission control of CockroachDB: two classes of work, and flow control for each store
//! that receives entries.

mod reporter;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use crate::store::budget::WorkBudget;
use crate::store::health::latencies::Latencies;
use crate::store::health::marks::Marks;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult};
use crate::store::peer::BacklogReport;
use crate::store::replica::{Replica, position_of};
use dkc_mutant::mutant;
use dkc_raft::{PeerView, Timing};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Index, Micros, ShardId};
use dkc_types::limits::{RAFT_HEARTBEAT_MICROS, SHARD_UNCOMMITTED_BYTES_MAX};
use dkc_types::location::StoreLocation;
pub(crate) use reporter::BacklogReporter;
use window::{BulkWindow, Wait};

/// The smallest window is this fraction of the bytes of a full turn: 32 KiB.
const WINDOW_MIN_DIVISOR: usize = 16;
/// A shard gets this fraction of the smallest window in a row, so that the small parts of many batches share an entry.
const QUANTUM_DIVISOR: usize = 2;
/// Each check adds this fraction of the smallest window to the minimum share: 800 KiB in a second.
const TRICKLE_DIVISOR: usize = 4;
/// Interval of the checks that depend on time, while parts are held.
const CHECK_MICROS: u64 = 10_000;
/// A report counts for this time. Each reply to a heartbeat renews it.
const REPORT_MICROS: u64 = 3 * RAFT_HEARTBEAT_MICROS;
/// A shard is stalled if its commit is late by this time.
const STALL_MICROS: u64 = 2 * CHECK_MICROS;
/// A voter is distant from this round trip on.
const DISTANT_MICROS_MIN: u64 = 5_000;
/// A core applies short keys about this fast. A distant voter may have a backlog of one round trip.
const APPLIED_BYTES_PER_MICRO: u64 = 48;
/// Further bulk parts are refused while this many bytes are held.
const HELD_BYTES_MAX: usize = SHARD_UNCOMMITTED_BYTES_MAX;

/// What flow control needs to know about its store.
pub(super) struct FlowConditions<'a> {
    pub(super) now: Micros,
    pub(super) replicas: &'a [Replica],
    pub(super) budget: &'a WorkBudget,
    pub(super) marks: &'a Marks,
    pub(super) cluster: &'a ClusterView,
    pub(super) timing: Timing,
    /// Whether committed entries wait to be applied here.
    pub(super) has_backlog: bool,
    /// Whether they were above the limit after the last applying.
    pub(super) is_congested: bool,
}

/// The bulk writes that a store holds, and what decides when they go on.
#[derive(Default)]
pub(super) struct FlowControl {
    /// The shards with bulk parts that are held or not applied yet.
    shards: BTreeMap<ShardId, ShardFlow>,
    /// Two round-robin cursors: for admissions into the window, and for the minimum share. With a shared cursor, a
    /// paced shard could starve.
    last_served: [ShardId; 2],
    held_bytes: usize,
    window: BulkWindow,
    /// The minimum share: while it is positive, parts go on without room. It is negative after a large part.
    credit_bytes: i64,
    /// The stores whose last report said that they are congested, and when that report expires.
    congested: Vec<(StoreLocation, Micros)>,
    /// The stores with a replica that is catching up. That causes a backlog which pacing would not end.
    catching_up: Vec<StoreLocation>,
    check_at: Micros,
}

#[derive(Default)]
struct ShardFlow {
    /// Each part with the time at which it is refused.
    held: VecDeque<(Micros, PartRequest)>,
    /// Whether a voter is congested.
    is_paced: bool,
    is_stalled: bool,
    /// The commit index that was last seen.
    commit: Index,
    /// Since when bulk parts have waited for it to rise.
    waits_since: Micros,
}

/// The size of a part in the log.
pub(super) fn log_bytes(part: &PartRequest) -> usize {
    if let PartBody::Increment { encoded, .. } = &part.body { encoded.len() } else { 0 }
}

fn refusal(part: &PartRequest) -> PartReply {
    PartReply { ticket: part.ticket, shard: part.shard, body: PartResult::Refused { code: ErrorCode::Overloaded } }
}

impl FlowControl {
    /// Whether parts are held.
    #[inline]
    pub(super) fn has_held(&self) -> bool {
        self.held_bytes > 0
    }

    /// When [`FlowControl::release`] has to be called at the latest.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Micros> {
        self.has_held().then_some(self.check_at)
    }

    /// Holds a part of a bulk write until `until` at most. Returns its refusal if too much is held.
    pub(super) fn hold(&mut self, part: PartRequest, until: Micros) -> Option<PartReply> {
        if self.held_bytes >= HELD_BYTES_MAX {
            return Some(refusal(&part));
        }
        self.held_bytes += part.bytes();
        self.shards.entry(part.shard).or_default().held.push_back((until, part));
        None
    }

    /// A light write passes the held parts. They get as many bytes.
    #[inline]
    pub(super) fn note_light_write(&mut self, bytes: usize) {
        if self.has_held() && !mutant!("bulk-has-no-share") {
            self.credit_bytes += bytes as i64;
        }
    }

    /// Another store has reported its backlog.
    pub(super) fn note_report(
        &mut self,
        now: Micros,
        from: StoreLocation,
        report: BacklogReport,
        latencies: &Latencies,
    ) {
        self.congested.retain(|(store, until)| *store != from && now < *until);
        if !report.is_congested() || mutant!("bulk-ignores-followers") {
            return;
        }
        let round_trip = latencies.round_trips().find(|(node, _)| *node == from.node).map(|(_, micros)| micros);
        let burst_bytes =
            round_trip.filter(|micros| *micros >= DISTANT_MICROS_MIN).unwrap_or(0) * APPLIED_BYTES_PER_MICRO;
        if u64::from(report.bytes) > burst_bytes {
            self.congested.push((from, now.plus(REPORT_MICROS)));
        }
    }

    /// Returns the held parts that may go on now, and refuses those that have waited too long.
    pub(super) fn release(&mut self, store: &FlowConditions<'_>, refusals: &mut Vec<PartReply>) -> Vec<PartRequest> {
        let window_bytes_min = (store.budget.bytes_of_a_turn() / WINDOW_MIN_DIVISOR).min(HELD_BYTES_MAX);
        let mut released = Vec::new();

        // Only a check looks at the time, so nothing becomes due between two deadlines.
        let is_check_due = self.check_at <= store.now;
        if is_check_due {
            self.check_at = store.now.plus(CHECK_MICROS);
            self.congested.retain(|(_, until)| store.now < *until);
            self.catching_up = stores_that_catch_up(store.replicas);
            self.credit_bytes += (window_bytes_min / TRICKLE_DIVISOR) as i64;
        }
        let used_bytes = self.review_shards(store, is_check_due, &mut released);

        // A part that is long overdue must not go on: its client may have given up, and sent its next write.
        if is_check_due {
            self.refuse_overdue(store.now, refusals);
        }
        self.window.end_wait(store.now);
        if let Some(wait) = self.admit(store, used_bytes, window_bytes_min, &mut released) {
            self.window.begin_wait(store.now, wait);
        }

        // Credit that is saved up would let a burst into the log.
        self.held_bytes -= released.iter().map(PartRequest::bytes).sum::<usize>();
        self.credit_bytes = self.credit_bytes.min(0);
        released
    }

    /// Notes which shards are paced or stalled. Returns the bytes in the window.
    fn review_shards(
        &mut self,
        store: &FlowConditions<'_>,
        is_check_due: bool,
        released: &mut Vec<PartRequest>,
    ) -> usize {
        let mut used_bytes = 0;
        self.shards.retain(|shard, flow| {
            // A part that will be redirected needs no room.
            let replica = position_of(store.replicas, *shard).map(|position| &store.replicas[position]);
            let Some(leader) = replica.filter(|replica| replica.group.is_leader() && !replica.group.is_transferring())
            else {
                released.extend(flow.held.drain(..).map(|(_, part)| part));
                return false;
            };

            // A shard is stalled if its next commit is overdue.
            let bulk_bytes = leader.accepted_bytes().bulk;
            let commit = leader.group.commit();
            if bulk_bytes == 0 || commit != flow.commit || leader.group.unapplied_bytes() > 0 {
                flow.commit = commit;
                flow.waits_since = store.now;
                flow.is_stalled = false;
            } else if is_check_due {
                let commit_micros_max = 2 * (store.timing.round_trip_micros + store.timing.sync_micros);
                flow.is_stalled = flow.waits_since.plus(commit_micros_max + STALL_MICROS) <= store.now;
            }
            used_bytes += if flow.is_stalled { 0 } else { bulk_bytes };

            let paces = |at: StoreLocation| {
                self.congested.iter().any(|(congested, _)| *congested == at)
                    && !self.catching_up.contains(&at)
                    && store.marks.of(store.now, at.node).is_none()
                    && !store.cluster.is_drained(at.node)
            };
            flow.is_paced = store.is_congested || (!self.congested.is_empty() && voters(leader).any(paces));
            bulk_bytes > 0 || !flow.held.is_empty()
        });
        used_bytes
    }

    /// Lets the shards take turns, for as long as there is room or credit. Returns what the rest waits for.
    fn admit(
        &mut self,
        store: &FlowConditions<'_>,
        mut used_bytes: usize,
        window_bytes_min: usize,
        released: &mut Vec<PartRequest>,
    ) -> Option<Wait> {
        loop {
            let has_credit = self.credit_bytes > 0;
            let may_go = |flow: &ShardFlow| !flow.held.is_empty() && !flow.is_stalled && (has_credit || !flow.is_paced);
            let last_served = self.last_served[usize::from(has_credit)];
            let later = self.shards.range((Bound::Excluded(last_served), Bound::Unbounded));
            let next = later.chain(self.shards.range(..=last_served)).find(|(_, flow)| may_go(flow));
            let Some(shard) = next.map(|(shard, _)| *shard) else {
                return self
                    .shards
                    .values()
                    .any(|flow| flow.is_paced && !flow.held.is_empty())
                    .then_some(Wait::Backlog);
            };
            if !has_credit && used_bytes >= self.window.bytes(window_bytes_min) {
                return Some(if store.has_backlog { Wait::Applying } else { Wait::Commits });
            }

            let held = &mut self.shards.get_mut(&shard).expect("it was just found").held;
            let mut bytes = 0;
            while bytes <= window_bytes_min / QUANTUM_DIVISOR
                && let Some((_, part)) = held.pop_front()
            {
                bytes += log_bytes(&part);
                released.push(part);
            }
            self.last_served[usize::from(has_credit)] = shard;
            self.credit_bytes -= if has_credit { bytes as i64 } else { 0 };
            self.window.note_admitted(bytes, window_bytes_min);
            used_bytes += bytes;
        }
    }

    fn refuse_overdue(&mut self, now: Micros, refusals: &mut Vec<PartReply>) {
        for flow in self.shards.values_mut() {
            flow.held.retain(|(until, part)| {
                let is_overdue = *until <= now;
                if is_overdue {
                    self.held_bytes -= part.bytes();
                    refusals.push(refusal(part));
                }
                !is_overdue
            });
        }
    }
}

/// The stores of a leader's other voters that have caught up.
fn voters(leader: &Replica) -> impl Iterator<Item = StoreLocation> {
    let is_voter = |peer: &PeerView| peer.has_caught_up && leader.group.current_configuration().votes(peer.replica);
    leader.group.peers().filter(is_voter).filter_map(|peer| leader.locate(peer.replica))
}

/// The stores that have not caught up with a shard that is led here.
fn stores_that_catch_up(replicas: &[Replica]) -> Vec<StoreLocation> {
    let mut stores = Vec::new();
    for replica in replicas {
        let lagging = replica.group.peers().filter(|peer| !peer.has_caught_up && peer.matched < replica.group.last());
        stores.extend(lagging.filter_map(|peer| replica.locate(peer.replica)));
    }
    stores.sort_unstable();
    stores.dedup();
    stores
}
