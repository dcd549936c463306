//! Splits: how a group ends its log with the split entry. Its owner then replaces it with two child groups.
//!
//! ```text
//! begin_split ──► waiting ── every member has the whole log on disk ──► split entry ──► committed: the group ends
//!                    └────── timeout ──► the leader accepts proposals again
//! ```
//!
//! After the split no replica has the parent's state, so none could send a snapshot of it. That is why the leader waits
//! for all members, including learners and itself. Each of them can then split from its own log, as soon as it learns
//! that the entry is committed ([`Group::commit_before_split`]).
//!
//! A later leader that has the entry appends only its no-op behind it, which commits it and is never applied.

use super::age::Age;
use super::configuration::SPLIT;
use super::{Effects, Group, GroupSetup, RecoveredReplica, Refusal, Role};
use dkc_mutant::mutant;
use dkc_types::ids::{EntryId, Index, Micros};

/// A split in progress at a leader, which accepts no proposals meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Split {
    /// Some member does not have the whole log yet.
    Waiting {
        /// When the leader gives up.
        until: Micros,
    },
    /// The log has the split entry.
    Proposed,
}

impl Group {
    /// Stops proposing, and appends the split entry as soon as every member has the whole log. If that takes too long,
    /// or a member stops replying, the leader gives up.
    ///
    /// # Errors
    /// Why the split was refused.
    pub fn begin_split(&mut self, now: Micros) -> Result<(), Refusal> {
        self.check_may_propose()?;
        let Role::Leader(leader) = &mut self.role else { return Err(Refusal::NotLeader { leader: self.leader }) };
        let (at, configuration) = self.history.latest();
        if !leader.has_committed(self.commit) || at > self.commit || configuration.is_joint() {
            return Err(Refusal::ChangeUnderWay);
        }
        leader.note_work(now, self.timing);
        leader.split =
            Some(Split::Waiting { until: now.plus(self.timing.election_micros + self.timing.campaign_micros()) });
        Ok(())
    }

    /// Whether this replica leads, and a split is in progress.
    #[must_use]
    pub fn is_splitting(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.split.is_some())
    }

    /// Whether the log has a split entry that is not applied yet.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn has_split_entry(&self) -> bool {
        self.inherited_split().is_some()
    }

    /// The split that a new leader finds in its log.
    pub(super) fn inherited_split(&self) -> Option<Split> {
        let mut unapplied = (self.applied.0 + 1..=self.last().0).filter_map(|index| self.log.get(Index(index)));
        let has_entry = unapplied.any(|entry| entry.is_split()) && !mutant!("entries-follow-the-split");
        has_entry.then_some(Split::Proposed)
    }

    /// As a leader that waits: appends the split entry if every member has the whole log, or gives up when it is time.
    #[cold]
    pub(super) fn advance_split(&mut self, now: Micros, effects: &mut Effects) {
        let last = self.last();
        let silence_micros_max = self.timing.election_micros + self.idle_slack_micros(now);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(Split::Waiting { until }) = leader.split else { return };

        let all_have_it = leader.durable == last && leader.peers.iter().all(|peer| peer.matched() == last);
        if all_have_it || mutant!("split-does-not-wait-for-members") {
            leader.split = Some(Split::Proposed);
            self.append_own(SPLIT.to_vec(), effects);
        } else if until <= now || leader.peers.iter().any(|peer| peer.last_contact.plus(silence_micros_max) < now) {
            leader.split = None;
        }
    }

    /// The owner has learned that this split entry is committed. If this replica was a member then, commits all entries
    /// before it and returns true. The owner has to apply them before it divides. Otherwise the replica is out of date,
    /// and its state must not be divided.
    pub fn commit_before_split(&mut self, split: EntryId) -> bool {
        // The leader that proposed the split had appended an entry of its own term before.
        let previous = EntryId { index: Index(split.index.0.saturating_sub(1)), term: split.term };
        let is_member = self.log.holds(previous) && self.history.at(previous.index).1.member(self.me).is_some();
        let is_current = is_member || mutant!("outdated-replicas-split");
        let may_split = is_current && self.applied <= previous.index && previous.index > Index(0);
        if may_split {
            self.commit_to(previous.index);
        }
        may_split
    }

    /// This replica's part in a child group. It has the same members, and its log continues after the split entry. So
    /// the indexes in pages and sessions stay valid, and a new replica cannot be filled from the child's log alone.
    #[must_use]
    pub fn child(&self, setup: &GroupSetup, split: EntryId, now: Micros) -> Group {
        let (at, configuration) = self.history.at(self.applied);
        let before = if mutant!("children-begin-a-new-log") { EntryId::default() } else { split };
        let state = RecoveredReplica {
            term: split.term,
            commit: before.index,
            applied: before.index,
            before,
            configuration: (at.min(before.index), configuration.clone()),
            ..RecoveredReplica::default()
        };
        let age = Age::inherited(self.caught_up_at(now));
        let child = Group::new(&GroupSetup { timing: self.timing, ..*setup }, state, now);
        Group { last_contact: self.last_contact(now), age, links: self.links.clone(), ..child }
    }

    /// Starts an election without a pre-vote. For the children of a parent that this replica led: they have no leader
    /// yet.
    pub fn campaign_after_split(&mut self, now: Micros, effects: &mut Effects) {
        if self.is_promotable() {
            self.campaign(now, false, effects);
            self.finish(effects);
        }
    }
}
