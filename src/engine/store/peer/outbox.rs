//! Raft messages on their way to other replicas: held until the log is durable, batched, or coalesced.

use std::collections::VecDeque;

use crate::store::flow::BacklogReporter;
use crate::store::peer::PeerMessage;
use dkc_raft::commit_coalescer::CommitCoalescer;
use dkc_raft::heartbeats::{HeartbeatBatch, HeartbeatFrame};
use dkc_raft::{Envelope, LinkWindows};
use dkc_types::ids::{Lsn, Micros, Revision};
use dkc_types::location::StoreLocation;

/// What a store has no room for. Each frame of heartbeats says it.
#[derive(Clone, Copy)]
pub(crate) struct Shortages<'a> {
    pub(crate) disk_full: bool,
    pub(crate) memory_full: bool,
    pub(crate) reached_quotas: &'a [Revision],
}

/// Raft messages that have not left yet.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Messages awaiting fsync, in the order of their positions in the log.
    awaiting_fsync: VecDeque<(Lsn, Envelope)>,
    /// Heartbeats of this loop iteration.
    heartbeats: HeartbeatBatch,
    /// Commit indices that other stores have yet to be told.
    pub(crate) commit_updates: CommitCoalescer,
    /// The backlog, which travels with the heartbeats.
    pub(crate) backlog: BacklogReporter,
    /// The flow control that all groups of the store share.
    pub(crate) links: LinkWindows,
}

impl Outbox {
    /// Holds messages until the log is durable up to a position.
    pub(crate) fn hold(&mut self, until: Lsn, messages: impl Iterator<Item = Envelope>) {
        self.awaiting_fsync.extend(messages.map(|envelope| (until, envelope)));
    }

    /// The next message for which the log is durable far enough.
    pub(crate) fn next_synced(&mut self, durable: Lsn) -> Option<Envelope> {
        self.awaiting_fsync.pop_front_if(|(lsn, _)| *lsn <= durable).map(|(_, envelope)| envelope)
    }

    /// Sends a message to another store: at once, with the heartbeats of this loop iteration, or a little later if it
    /// only tells the commit index.
    pub(crate) fn send(
        &mut self,
        now: Micros,
        to: StoreLocation,
        envelope: Envelope,
        out: &mut Vec<(StoreLocation, PeerMessage)>,
    ) {
        let Err(envelope) = self.heartbeats.gather(to, envelope) else { return };
        let [waited, sent] = self.commit_updates.coalesce(now, to, envelope);
        out.extend(waited.map(|envelope| (to, PeerMessage::Raft(envelope))));
        out.extend(sent.map(|envelope| (to, PeerMessage::Raft(envelope))));
    }

    /// Sends a store a frame at the end of the loop iteration, even if there are no heartbeats for it.
    pub(crate) fn report_to(&mut self, to: StoreLocation) {
        self.heartbeats.add_receiver(to);
    }

    /// Sends what was gathered for the end of the loop iteration. Commit updates come last, because entries of the same
    /// iteration make them superfluous.
    pub(crate) fn flush(
        &mut self,
        now: Micros,
        Shortages { disk_full, memory_full, reached_quotas }: Shortages<'_>,
        out: &mut Vec<(StoreLocation, PeerMessage)>,
    ) {
        if let Some(updates) = self.commit_updates.take_due(now) {
            out.extend(updates.map(|(to, envelope)| (to, PeerMessage::Raft(envelope))));
        }

        self.backlog.take_receivers().for_each(|to| self.heartbeats.add_receiver(to));
        for HeartbeatFrame { to, beats } in self.heartbeats.take() {
            let backlog = self.backlog.report_to(to);
            let reached_quotas = reached_quotas.to_vec();
            out.push((to, PeerMessage::Heartbeats { beats, disk_full, memory_full, reached_quotas, backlog }));
        }
    }

    /// When commit updates have to leave.
    pub(crate) fn deadline(&self) -> Option<Micros> {
        self.commit_updates.deadline()
    }
}
