//! Idle groups: a group without work sends a tenth of its heartbeats.
//!
//! ```text
//!              no work for 2 s                     one election timeout later
//!  active ─────────────────────► heartbeats say ─────────────────────────────► heartbeats say "idle",
//!     ▲                          "idle"                                        and come every 500 ms
//!     └─────────────────────────────┴──────────── work ─────────────────────────────────┘
//! ```
//!
//! Work is an entry, a linearizable read, a leadership transfer, or a member that replies and lags. An unreachable
//! member does not count as work. Otherwise one dead node would keep all its groups active until it is replaced.
//!
//! - **Heartbeats never stop.** So a leader that is cut off is always replaced, only later, and no wake-up can be
//!   missed.
//! - **A follower uses the long timeout that the last heartbeat has announced**: for its own campaign, and to refuse
//!   those of others. A restarted follower knows only the short one, and must not depose the leader.
//! - **The first idle heartbeats come at the normal rate**, so that the loss of one starts no election.
//! - **A leader that wakes keeps the long timeout for one more short one**, because the last replies are old.
//!
//! Only availability depends on these times.

use super::leader::Leader;
use super::progress::{Flow, Progress};
use super::{Effects, Group, Role, Timing};
use dkc_mutant::mutant;
use dkc_types::ids::{Index, Micros, ReplicaId, Term};
use dkc_types::limits::RAFT_IDLE_AFTER_MICROS;

/// For a member that does not reply, one idle heartbeat interval counts as this many intervals. So a new replica that
/// has missed its first append gets another one within seconds.
const IDLE_SILENT_INTERVALS: u32 = 4;

/// Whether the group of a leader is idle.
#[derive(Debug)]
pub(super) struct Activity {
    /// When the group last had work.
    busy_at: Micros,
    /// Since when it is idle.
    idle_since: Option<Micros>,
    /// Until this time, replies may be as old as those of an idle group.
    waking_until: Micros,
}

impl Activity {
    pub(super) fn new(now: Micros) -> Activity {
        Activity { busy_at: now, idle_since: None, waking_until: Micros(0) }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Whether the last replies may be an idle interval old.
    fn has_slow_replies(&self, now: Micros) -> bool {
        self.is_idle() || (now < self.waking_until && !mutant!("woken-leader-checks-quorum-at-once"))
    }

    /// By how much the timeouts for replies are longer because the group is idle.
    pub(super) fn extension_micros(&self, now: Micros, timing: Timing) -> u64 {
        if self.has_slow_replies(now) { timing.idle_heartbeat_micros() } else { 0 }
    }

    /// The present heartbeat interval.
    pub(super) fn interval_micros(&self, now: Micros, timing: Timing) -> u64 {
        let is_slow = self.idle_since.is_some_and(|since| {
            since.plus(timing.election_micros) <= now || mutant!("heartbeats-slow-down-unannounced")
        });
        if is_slow { timing.idle_heartbeat_micros() } else { timing.heartbeat_micros }
    }
}

impl Leader {
    /// The group has work: it is active from now on.
    pub(super) fn note_work(&mut self, now: Micros, timing: Timing) {
        self.activity.busy_at = now;
        if self.activity.idle_since.take().is_some() {
            self.activity.waking_until = now.plus(timing.quorum_micros());
            self.heartbeat_at = self.heartbeat_at.min(now.next_tick(timing.heartbeat_micros));
        }
    }

    /// Whether a member replies, but lacks entries.
    pub(super) fn has_lagging_peer(&self, now: Micros, timing: Timing, last: Index) -> bool {
        let lags = |peer: &Progress| peer.matched() < last || !matches!(peer.flow, Flow::Replicate);
        let replies = |peer: &Progress| {
            now <= peer.last_contact.plus(timing.election_micros) || mutant!("silent-members-keep-groups-active")
        };
        self.peers.iter().any(|peer| lags(peer) && replies(peer)) && !mutant!("lagging-members-wake-no-group")
    }

    /// Decides before a heartbeat whether the group becomes idle.
    pub(super) fn update_activity(&mut self, now: Micros, timing: Timing, last: Index, may_idle: bool) {
        if !may_idle || self.is_transferring() || self.released() < last || self.has_lagging_peer(now, timing, last) {
            self.note_work(now, timing);
        } else if self.activity.busy_at.plus(RAFT_IDLE_AFTER_MICROS) <= now {
            self.activity.idle_since.get_or_insert(now);
        }
    }

    /// Tells each peer's progress that a heartbeat interval has passed.
    pub(super) fn count_interval(&mut self, now: Micros, timing: Timing) {
        let timeout = timing.election_micros + self.activity.extension_micros(now, timing);
        for peer in &mut self.peers {
            let is_silent = peer.last_contact.plus(timeout) < now;
            let intervals = if is_silent && self.activity.is_idle() { IDLE_SILENT_INTERVALS } else { 1 };
            (0..intervals).for_each(|_| peer.on_interval(is_silent, timing));
        }
    }
}

impl Group {
    /// Whether the group is idle, as far as this replica knows.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.activity.is_idle(),
            _ => self.is_leader_idle,
        }
    }

    /// At a leader: by how much the last reply of a healthy member may be older than in an active group.
    #[must_use]
    pub fn idle_slack_micros(&self, now: Micros) -> u64 {
        let is_slow = matches!(&self.role, Role::Leader(leader) if leader.activity.has_slow_replies(now));
        if is_slow { self.timing.idle_heartbeat_micros() - self.timing.heartbeat_micros } else { 0 }
    }

    /// Makes the group active, with the next [`Group::flush`]. A follower requests a read index for that.
    pub fn wake(&mut self, now: Micros) {
        match &mut self.role {
            Role::Leader(leader) => leader.note_work(now, self.timing),
            _ => self.pending.wants_index = true,
        }
    }

    /// As a follower: by how much the election timeout is longer because the group is idle. One heartbeat may be lost.
    pub(super) fn idle_extension_micros(&self) -> u64 {
        if self.is_leader_idle { 2 * self.timing.idle_heartbeat_micros() } else { 0 }
    }

    /// As a follower: notes whether the group is idle.
    pub(super) fn set_leader_idle(&mut self, now: Micros, is_idle: bool) {
        if std::mem::replace(&mut self.is_leader_idle, is_idle) != is_idle {
            self.reset_election_timer(now);
        }
    }

    /// Another replica of an idle group asks for a pre-vote. A leader sends it a heartbeat at once, because it may have
    /// restarted. If it is the leader itself that asks, it has stepped down, and no heartbeat will come.
    pub(super) fn on_idle_pre_vote(&mut self, now: Micros, from: ReplicaId, campaign: Term, effects: &mut Effects) {
        if self.is_leader() {
            self.send_heartbeats_to(|peer| peer == from, effects);
        } else if self.leader == Some(from) && campaign > self.term {
            self.set_leader_idle(now, false);
        }
    }
}
