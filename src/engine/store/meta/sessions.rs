//! How all shards learn which sessions have expired or ended.
//!
//! ```text
//! leader of the meta shard ─► every node ─► each of its stores ─► an entry in the log of each shard that is led there
//! ```
//!
//! The leader says up to which session all have expired, and in which ranges sessions have ended.

use std::sync::Arc;

use crate::sessions::ended::SessionRange;
use crate::store::Store;
use crate::store::meta::cluster_view::ClusterView;
use crate::store::output::{Broadcast, Output};
use crate::store::peer::PeerMessage;
use crate::store::replica::Replica;
use dkc_cluster::META_STORE;
use dkc_cluster::control::ControlMessage;
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, SessionId, ShardId};
use dkc_types::limits::{SESSION_EXPIRY_MICROS, SESSIONS_MAX};
use dkc_types::location::StoreLocation;

/// How far beyond the sessions that a store knows one message may expire or end others, at most. A shard refuses these
/// for ever, so a wrong message must not reach all that will ever be opened. The meta shard's leader repeats the rest.
const STEP_MAX: u64 = SESSIONS_MAX as u64;

/// Whether a store may have a replica of the meta shard. Only such a store knows which sessions have expired or ended.
pub(crate) fn may_know_sessions(from: StoreLocation) -> bool {
    from.store == META_STORE || mutant!("sessions-expired-by-any-store")
}

/// The last session that a message may expire or end, if this is the last one that is known.
pub(crate) fn reachable_from(known: SessionId) -> SessionId {
    let step_max = if mutant!("sessions-expired-at-any-step") { u64::MAX } else { STEP_MAX };
    SessionId(known.0.saturating_add(step_max))
}

/// What the leader of the meta shard has said about sessions, or has to say.
#[derive(Default)]
pub(crate) struct SessionExpiry {
    /// Sessions have expired up to this id.
    pub(crate) expired_up_to: SessionId,
    /// When all nodes were last told which sessions have expired or ended.
    announced_at: Micros,
    /// When the meta shard's leader has to check the age of sessions again.
    pub(crate) deadline: Option<Micros>,
}

impl SessionExpiry {
    /// As the leader of the meta shard: tells all nodes which sessions have expired or ended. Repeated again and again,
    /// because messages may be lost.
    pub(in crate::store) fn announce(
        &mut self,
        now: Micros,
        cluster: &ClusterView,
        meta: &mut Replica,
        output: &mut Output,
    ) {
        if now < self.announced_at.plus(SESSION_EXPIRY_MICROS) {
            return;
        }
        self.announced_at = now;

        let expired_up_to = meta.expired_up_to();
        let ended: Arc<[SessionRange]> = meta.next_ended().into();
        let nodes = cluster.stores().chunk_by(|a, b| a.node == b.node).map(|stores| stores[0]);
        for to in nodes.filter(|to| to.node != cluster.here.node) {
            if expired_up_to > SessionId::NONE {
                output.peers.push((to, PeerMessage::SessionsExpired(expired_up_to)));
            }
            if !ended.is_empty() {
                output.peers.push((to, PeerMessage::SessionsEnded(Arc::clone(&ended))));
            }
        }

        if expired_up_to > SessionId::NONE {
            output.broadcast(Broadcast::SessionsExpired(expired_up_to));
        }
        if !ended.is_empty() {
            output.broadcast(Broadcast::SessionsEnded(ended));
        }
    }
}

impl Store {
    /// The meta shard has expired all sessions up to this id. That goes into the log of every shard that is led here.
    pub(crate) fn expire_sessions(&mut self, expired_up_to: SessionId) {
        let known = self.replicas.iter().map(Replica::expired_up_to).fold(self.sessions.expired_up_to, SessionId::max);
        let expired_up_to = expired_up_to.min(reachable_from(known));
        if expired_up_to <= self.sessions.expired_up_to || self.wal.poisoned().is_some() {
            return;
        }
        self.sessions.expired_up_to = expired_up_to;
        for position in 0..self.replicas.len() {
            self.replicas[position].propose_expiry(expired_up_to, &mut self.effects);
            self.handle_effects(position);
        }
    }

    /// Expires sessions by age, if the meta shard is led here.
    pub(crate) fn maintain_sessions(&mut self) {
        self.sessions.deadline = None;
        // The meta shard has the lowest id, so it is the first.
        let Some(meta) = self.replicas.first_mut().filter(|replica| replica.shard == ShardId::META) else { return };
        let age = self.config.session_age_micros;
        self.sessions.deadline = meta.maintain_sessions(self.now, age, &mut self.effects);
        if !self.effects.is_empty() {
            self.handle_effects(0);
        }
    }

    /// Asks the controller to evict the largest idle sessions, if sessions use more than their budget.
    pub(super) fn report_idle_sessions(&mut self, controller: StoreLocation) {
        let counter_bytes = self.memory.used_bytes().saturating_sub(self.memory.session_bytes());
        let room_bytes = self.config.memory_bytes_max.saturating_sub(counter_bytes);
        let budget = self.config.session_limits.budget(self.memory.session_bytes(), room_bytes);

        let shards: Vec<_> = self.replicas.iter_mut().filter_map(|replica| replica.sample_windows(self.now)).collect();
        let idle = self.idle_sessions.search(&shards, budget);
        if !idle.is_empty() {
            self.send_control(controller, ControlMessage::IdleSessions(idle));
        }
    }

    /// Sessions have ended: every shard that is led here refuses them from now on.
    pub(crate) fn refuse_ended_sessions(&mut self, ranges: &[SessionRange]) {
        if self.wal.poisoned().is_some() {
            return;
        }
        for position in 0..self.replicas.len() {
            self.replicas[position].propose_ended(ranges, &mut self.effects);
            self.handle_effects(position);
        }
    }
}
