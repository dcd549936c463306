//! Watches a world without faults for elections that depose a leader.
//!
//! There is one exception, which docs/operating/sizing.md names. If all disks stall during the election of a leadership
//! transfer, a voter with a fast disk and a fast network does not wait for them, and starts a second election.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::RECOVERY_MICROS;
use dkc_raft::{Envelope, Message};
use dkc_types::ids::{Micros, ShardId, Term};

/// A node is fast if an fsync and a round trip take less than this together. It is the manual's figure, so that a change
/// of Raft's timing cannot widen the exception.
const FAST_ROUND_MICROS_MAX: u64 = 20_000;

/// What only the world knows about a message.
#[derive(Clone, Copy)]
pub(super) struct Circumstances {
    pub(super) now: Micros,
    /// Whether the term before had a leader. If not, an election deposes nobody: the shard is new, or its leader has
    /// handed over.
    pub(super) had_leader: bool,
    /// The duration of an fsync of the sender, plus its round trip to the receiver.
    pub(super) round_micros: u64,
}

/// The election of a leadership transfer.
struct Transfer {
    began_at: Micros,
    /// When its winner first sent entries.
    won_at: Option<Micros>,
}

/// The elections since the cluster has begun to serve.
#[derive(Default)]
pub(super) struct Elections {
    deposing: BTreeSet<(ShardId, Term)>,
    transfers: BTreeMap<(ShardId, Term), Transfer>,
    /// The latest stall of all disks.
    stall: Option<Range<Micros>>,
}

impl Elections {
    pub(super) fn note_stall(&mut self, stall: Range<Micros>) {
        self.stall = Some(stall);
    }

    pub(super) fn note(&mut self, envelope: &Envelope, circumstances: Circumstances) {
        let (now, election) = (circumstances.now, (envelope.shard, envelope.term));
        match envelope.message {
            Message::VoteRequest { transfer: true, .. } => {
                self.transfers.entry(election).or_insert(Transfer { began_at: now, won_at: None });
            }
            Message::VoteRequest { .. } if circumstances.had_leader && !self.is_excused(envelope, circumstances) => {
                self.deposing.insert(election);
            }
            Message::Append { .. } if let Some(transfer) = self.transfers.get_mut(&election) => {
                transfer.won_at.get_or_insert(now);
            }
            _ => {}
        }
    }

    /// Whether a fast voter has given up on a transfer in the term before, whose election a stall has delayed.
    fn is_excused(&self, envelope: &Envelope, Circumstances { now, round_micros, .. }: Circumstances) -> bool {
        let transfer = self.transfers.get(&(envelope.shard, Term(envelope.term.0.saturating_sub(1))));
        let Some((transfer, stall)) = transfer.zip(self.stall.as_ref()) else { return false };
        let has_met_stall = transfer.began_at < stall.end && stall.start < transfer.won_at.unwrap_or(now);
        has_met_stall && now < stall.end.plus(RECOVERY_MICROS) && round_micros < FAST_ROUND_MICROS_MAX
    }

    /// For each transfer, whether its first election has had a winner.
    #[cfg(test)]
    pub(super) fn transfers_won(&self) -> impl Iterator<Item = bool> {
        self.transfers.values().map(|transfer| transfer.won_at.is_some())
    }

    pub(super) fn complaint(&self) -> Option<String> {
        let (shard, term) = self.deposing.first()?;
        Some(format!("leaders are deposed: {} elections, as of shard {shard} in term {term}", self.deposing.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dkc_types::ids::{AppendNumber, EntryId, Index, ReplicaId};

    /// Times in milliseconds. All disks stall from 1,000 to 2,500.
    #[derive(Clone, Copy)]
    struct Story {
        is_transfer: bool,
        began_at: u64,
        won_at: u64,
        deposed_at: u64,
        round_micros: u64,
    }

    /// The winner of term 4 is deposed by an election in term 5.
    fn is_excused(Story { is_transfer, began_at, won_at, deposed_at, round_micros }: Story) -> bool {
        let mut elections = Elections::default();
        elections.note_stall(Micros(1_000_000)..Micros(2_500_000));
        let last = EntryId::default();
        let append = Message::Append { number: AppendNumber(1), previous: last, commit: Index(0), entries: Vec::new() };
        for (millis, term, message) in [
            (began_at, 4, Message::VoteRequest { last, transfer: is_transfer }),
            (won_at, 4, append),
            (deposed_at, 5, Message::VoteRequest { last, transfer: false }),
        ] {
            let (shard, from, to) = (ShardId(1), ReplicaId(1), ReplicaId(2));
            let circumstances = Circumstances { now: Micros(millis * 1_000), had_leader: term == 5, round_micros };
            elections.note(&Envelope { shard, from, to, term: Term(term), message }, circumstances);
        }
        elections.complaint().is_none()
    }

    #[test]
    fn only_a_fast_voter_may_give_up_on_a_transfer_that_a_stall_delays() {
        let story =
            Story { is_transfer: true, began_at: 1_200, won_at: 2_505, deposed_at: 2_510, round_micros: 19_999 };
        assert!(is_excused(story) && is_excused(Story { began_at: 990, ..story }));
        assert!(!is_excused(Story { round_micros: 20_000, ..story }), "a slow voter waits");
        assert!(!is_excused(Story { is_transfer: false, ..story }), "no transfer");
        assert!(!is_excused(Story { began_at: 900, won_at: 990, ..story }), "it had ended before the stall");
        assert!(!is_excused(Story { began_at: 2_500, ..story }), "it began after the stall");
        assert!(!is_excused(Story { deposed_at: 3_500, ..story }), "the new leader had led for long");
    }
}
