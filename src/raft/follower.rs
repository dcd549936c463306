//! Following: how a replica handles appends and heartbeats, and what it answers.

use super::{Effects, Entry, Envelope, Group, Message, Role};
use crate::configuration::{Configuration, NO_OP};
use dkc_mutant::mutant;
use dkc_types::ids::{AppendNumber, EntryId, Index, Micros, ReadNumber, ReplicaId, Round, Term};
use dkc_wal::Record;

/// The fields of [`Message::Heartbeat`] that [`Group::on_heartbeat`] needs.
#[derive(Clone, Copy)]
pub(super) struct Heartbeat {
    pub(super) round: Round,
    pub(super) commit: Index,
    pub(super) answered: ReadNumber,
}

impl Group {
    /// Notes that the leader of this term has sent something. Returns false if the sender cannot be the leader.
    pub(super) fn accept_leader(&mut self, now: Micros, from: ReplicaId, effects: &mut Effects) -> bool {
        // A term has at most one leader. Only lost state or a bug can cause a second leader.
        let other = match self.role {
            Role::Leader(_) => true,
            _ => self.leader.is_some_and(|leader| leader != from),
        };
        if other {
            self.fault("there are two leaders in the same term", effects);
            return false;
        }

        // The leader is alive, so no election is needed.
        self.end_elections();
        if self.leader.is_none() || !matches!(self.role, Role::Follower) {
            self.become_follower(now, Some(from), effects);
        } else {
            self.reset_election_timer(now);
        }
        self.last_contact = now;
        true
    }

    pub(super) fn on_append(
        &mut self,
        from: ReplicaId,
        number: AppendNumber,
        previous: EntryId,
        commit: Index,
        entries: Vec<Entry>,
        effects: &mut Effects,
    ) {
        if !are_entries(previous, &entries, self.term) {
            return;
        }

        // The logs must match at `previous` (Raft paper 5.3). The hint lets the leader skip whole terms in its search.
        let known = previous.index < self.log.before().index || self.log.holds(previous);
        if !known {
            let hint = self.log.last_with_term_up_to(previous.index, previous.term).unwrap_or(self.log.before());
            let last = self.log.last().index;
            return self.send_after(from, Message::Rejected { number, previous: previous.index, hint, last }, effects);
        }

        // Truncate only at a conflict: a late append must not remove entries that were acknowledged since.
        let end = Index(previous.index.0 + entries.len() as u64);
        if mutant!("stale-appends-truncate") && end < self.log.last().index && end >= self.commit {
            self.truncate(end.next(), effects);
        }
        for entry in entries {
            // Entries before those in memory have been applied, so the leader has the same ones.
            if entry.index <= self.log.before().index || self.log.holds(entry.id()) {
                continue;
            }
            if entry.index <= self.log.last().index {
                self.truncate(entry.index, effects);
                if self.faulty.is_some() {
                    return;
                }
            }
            self.append_entry(entry, effects);
        }

        // Committed entries are in the log of every later leader.
        self.verified = self.verified.max(end).max(self.commit);

        // Entries after `end` may be those of an older leader, so the commit index stops there.
        let seen = if mutant!("commit-beyond-what-was-verified") { self.log.last().index } else { end };
        self.commit_to(commit.min(seen));

        // The leader counts the reply as a durable copy, so it leaves only after the fsync.
        let reply = Message::Appended { matched: end.max(self.commit) };
        if mutant!("appends-acknowledged-at-once") {
            return self.send_now(from, reply, effects);
        }
        self.send_after(from, reply, effects);
    }

    /// Reduces an append to what may be written on a full disk: entries that are in the log already, and those without
    /// which the group makes no progress. These are configurations, split entries, and no-ops, without which a new
    /// leader commits nothing. If nothing new remains, the append becomes an empty one at the index up to which the
    /// logs are known to match. It is not rejected, because then the leader would send the same entries again and
    /// again.
    pub fn strip_for_full_disk(&self, envelope: &mut Envelope) {
        let follows = envelope.term == self.term && self.leader == Some(envelope.from);
        let Message::Append { previous, entries, .. } = &mut envelope.message else { return };

        // Entries must have no gaps, so only a prefix can stay.
        let before = self.log.before().index;
        let is_there = |id: EntryId| id.index < before || self.log.holds(id);
        let is_spared = |entry: &&Entry| {
            let is_marker = entry.payload[..] == NO_OP || entry.is_split();
            is_there(entry.id()) || is_marker || Configuration::decode(&entry.payload).is_some()
        };
        let spared = entries.iter().take_while(is_spared).count();

        // The append is kept only if it can bring the leader further than `verified`.
        let verified = if follows { self.verified } else { Index(0) };
        let is_news = match is_there(*previous) {
            true => spared == entries.len() || previous.index.0 + spared as u64 > verified.0,
            false => verified == Index(0),
        };
        entries.truncate(spared);
        if !is_news {
            entries.clear();
            *previous = EntryId { index: verified, term: self.log.term_at(verified).unwrap_or_default() };
        }
    }

    /// Removes the entries from the first conflict on.
    fn truncate(&mut self, from: Index, effects: &mut Effects) {
        if from <= self.commit {
            return self.fault("the leader's log conflicts with committed entries", effects);
        }

        self.save(effects);
        self.log.truncate(from);
        if !mutant!("truncation-not-logged") {
            effects.records.push(Record::Truncate { shard: self.shard, last: self.log.last() });
        }
        self.history.truncate(from);
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Micros,
        from: ReplicaId,
        Heartbeat { round, commit, answered }: Heartbeat,
        effects: &mut Effects,
    ) {
        // A heartbeat names no previous entry, so it commits only entries that are known to match the leader's log.
        let verified = if mutant!("heartbeats-commit-anything") { self.log.last().index } else { self.verified };
        self.commit_to(commit.min(verified));
        self.on_question_answered(now, answered, commit);

        // The reply promises nothing about the disk, so it leaves at once. Reads at the leader wait for it.
        self.round = self.round.max(round);
        let reply = Message::HeartbeatReply { round, verified: self.verified, question: self.question(now) };
        self.send_now(from, reply, effects);
    }
}

/// Whether a leader of this term can have sent these entries: without gaps, in the order of their terms, and with
/// readable configurations.
fn are_entries(previous: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut before = previous;
    entries.iter().all(|entry| {
        let follows =
            entry.index.0.checked_sub(1) == Some(before.index.0) && entry.term >= before.term && entry.term <= term;
        before = entry.id();
        follows && !matches!(Configuration::decode(&entry.payload), Some(Err(_)))
    })
}
