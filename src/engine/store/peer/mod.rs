//! Messages between stores of different nodes. Parts of requests use the same links, but are no messages of this kind.

pub mod handshake;
pub(super) mod leaders;
pub(super) mod outbox;
pub mod relay_paths;
pub mod starts;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::sessions::ended::SessionRange;
use crate::store::part::{PartBody, PartReply, PartRequest, PartResult, Target, Ticket};
use dkc_cluster::control::ControlMessage;
use dkc_mutant::mutant;
use dkc_raft::heartbeats::Beat;
use dkc_raft::{Envelope, Message};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Index, ReplicaId, Revision, SessionId, ShardId, Term};
use dkc_types::location::StoreLocation;

/// A message from one store to another. Each may be lost, late or repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Raft message from one replica to another.
    Raft(Envelope),
    /// Heartbeats of many groups.
    Heartbeats {
        /// In order.
        beats: Vec<Beat>,
        /// The sender's disk is full: other stores should lead.
        disk_full: bool,
        /// The sender has no memory for new keys.
        memory_full: bool,
        /// The memory quotas that the sender has reached.
        reached_quotas: Vec<Revision>,
        /// The sender's backlog.
        backlog: BacklogReport,
    },
    /// The meta shard has expired all sessions up to this id. The receiving node tells all its stores.
    SessionsExpired(SessionId),
    /// Sessions in these ranges, which are ascending, have ended. The receiving node tells all its stores. Needs format
    /// level 1.
    SessionsEnded(Arc<[SessionRange]>),
    /// A replica that has had no leader for a long time asks whether it is still a member of its group.
    MembershipQuery {
        /// The group.
        shard: ShardId,
        /// Who asks.
        replica: ReplicaId,
    },
    /// A committed configuration has removed a replica from its group.
    Removed {
        /// The group.
        shard: ShardId,
        /// Who was removed.
        replica: ReplicaId,
    },
    /// The sender has become the leader of a shard. For nodes without a replica of it. Needs format level 4.
    Leads {
        /// The shard.
        shard: ShardId,
        /// The term in which the sender leads.
        term: Term,
    },
    /// A replica has applied a check entry, and tells its leader the result. Needs format level 5.
    Checksum {
        /// The shard.
        shard: ShardId,
        /// The sender.
        replica: ReplicaId,
        /// The entry.
        index: Index,
        /// The sum over the range that the entry names.
        checksum: u64,
    },
    /// A message from or to the cluster's controller. Needs at least format level 1.
    Control(ControlMessage),
}

/// What a store has committed and not applied yet. It paces the bulk writes of its leaders (`store/flow`). An older
/// version reports zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BacklogReport {
    /// The size of the entries.
    pub bytes: u32,
    /// Above this size the store is *congested*. It is lower while the store has light clients.
    pub bytes_max: u32,
}

impl BacklogReport {
    pub(crate) fn is_congested(self) -> bool {
        self.bytes > self.bytes_max
    }
}

/// The queue in which a message travels to another store. Messages keep their order only within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Heartbeats, votes and other small messages, which must not wait behind data.
    Control,
    /// Appends and their replies, and parts of requests. An empty append must not overtake entries: they would seem
    /// lost.
    Data,
    /// Chunks of checkpoints.
    Snapshots,
}

impl PeerMessage {
    /// Its lane.
    #[must_use]
    pub fn lane(&self) -> Lane {
        let control = if mutant!("heartbeats-wait-behind-data") { Lane::Data } else { Lane::Control };
        match self {
            PeerMessage::Raft(envelope) => match envelope.message {
                Message::Chunk(_) => Lane::Snapshots,
                Message::Append { .. } | Message::Appended { .. } | Message::Rejected { .. } => Lane::Data,
                _ => control,
            },
            // A replica believes this only after the entry that takes its vote.
            PeerMessage::Removed { .. } => Lane::Data,
            // It may block its connection, so it avoids those of heartbeats and appends.
            PeerMessage::Control(ControlMessage::LargeProbe) => Lane::Snapshots,
            _ => control,
        }
    }

    /// The lowest format level that has such a message. A program that does not know it would close the connection.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        match self {
            PeerMessage::Raft(_)
            | PeerMessage::Heartbeats { .. }
            | PeerMessage::SessionsExpired(_)
            | PeerMessage::MembershipQuery { .. }
            | PeerMessage::Removed { .. }
            | PeerMessage::SessionsEnded(_)
            | PeerMessage::Leads { .. }
            | PeerMessage::Checksum { .. }
            | PeerMessage::Control(_) => FormatLevel::OLDEST,
        }
    }
}

/// Parts that gateways here have sent to stores of other nodes and that are not answered yet. If the connection breaks,
/// they are answered here, because nobody else will.
#[derive(Debug, Default)]
pub struct RemoteParts {
    parts: BTreeMap<Ticket, (StoreLocation, ShardId, IfLost)>,
}

/// What becomes of a part whose answer will never come.
#[derive(Debug)]
enum IfLost {
    /// It is a read, which any replica can answer: it is sent again.
    Resend(Box<PartBody>),
    /// It is a scan, whose state only one replica has: it is refused.
    Refuse,
    /// It changes something, which may have been done.
    Unknown,
}

impl RemoteParts {
    /// A part leaves for another store.
    pub fn sent(&mut self, to: StoreLocation, part: &PartRequest) {
        let if_lost = match part.body.unscoped() {
            PartBody::Scan(..) => IfLost::Refuse,
            _ if part.body.is_read() => IfLost::Resend(Box::new(part.body.clone())),
            _ if mutant!("lost-parts-taken-for-refused") => IfLost::Refuse,
            _ => IfLost::Unknown,
        };
        self.parts.insert(part.ticket, (to, part.shard, if_lost));
    }

    /// Whether a part that was sent to this store has no answer yet.
    #[must_use]
    pub fn waits_for(&self, store: StoreLocation) -> bool {
        self.parts.values().any(|(to, ..)| *to == store)
    }

    /// Whether a part still waits for this store's answer.
    #[must_use]
    pub fn is_at(&self, ticket: Ticket, store: StoreLocation) -> bool {
        self.parts.get(&ticket).is_some_and(|(to, ..)| *to == store)
    }

    /// An answer has come. False if it is too late, because its part has been answered here.
    pub fn answered(&mut self, from: StoreLocation, reply: &PartReply) -> bool {
        let is_awaited =
            self.parts.get(&reply.ticket).is_some_and(|(to, shard, _)| (*to, *shard) == (from, reply.shard));
        if is_awaited {
            self.parts.remove(&reply.ticket);
        }
        is_awaited
    }

    /// Connections to some stores are broken. Returns the answers to the parts that were sent there. Those that change
    /// something may have been applied, or may yet be.
    pub fn connections_broke(&mut self, is_lost: impl Fn(StoreLocation) -> bool) -> Vec<PartReply> {
        let given_up = self.parts.extract_if(.., |_, (to, ..)| is_lost(*to));
        given_up.map(|(ticket, (_, shard, if_lost))| lost(ticket, shard, if_lost, None)).collect()
    }

    /// Parts for a shard that were sent to other stores than this one.
    #[must_use]
    pub fn sent_to_others(&self, shard: ShardId, location: StoreLocation) -> Vec<(Ticket, StoreLocation)> {
        let elsewhere = self.parts.iter().filter(|(_, (to, of, _))| *of == shard && *to != location);
        elsewhere.map(|(ticket, (to, ..))| (*ticket, *to)).collect()
    }

    /// Gives up the given parts if they still wait for the given stores, as if the connection had broken. Reads go to
    /// the new leader.
    pub fn give_up(&mut self, parts: &[(Ticket, StoreLocation)], new_leader: StoreLocation) -> Vec<PartReply> {
        let given_up = |(ticket, location): &(Ticket, StoreLocation)| {
            self.parts.get(ticket).filter(|(to, ..)| to == location)?;
            let (_, shard, if_lost) = self.parts.remove(ticket)?;
            Some(lost(*ticket, shard, if_lost, Some(new_leader)))
        };
        parts.iter().filter_map(given_up).collect()
    }

    /// Parts that wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    /// Whether none waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

/// The answer to a part whose own answer will never come.
fn lost(ticket: Ticket, shard: ShardId, if_lost: IfLost, leader: Option<StoreLocation>) -> PartReply {
    let body = match if_lost {
        IfLost::Resend(body) => PartResult::Redirect { leader, members: Vec::new(), body },
        IfLost::Refuse => PartResult::Refused { code: ErrorCode::Unavailable },
        IfLost::Unknown => PartResult::Refused { code: ErrorCode::Unknown },
    };
    PartReply { ticket, shard, body }
}

/// The answer to a part that cannot leave, because there is no connection to its node. It was sent nowhere.
#[must_use]
pub fn unsent(part: PartRequest) -> PartReply {
    returned(part, None)
}

/// The answer to a part whose connection is about to open. It was sent nowhere, and should try the same store again:
/// the next replica might be one that hangs.
#[must_use]
pub fn deferred(part: PartRequest, to: StoreLocation) -> PartReply {
    returned(part, Some(to))
}

fn returned(part: PartRequest, leader: Option<StoreLocation>) -> PartReply {
    let PartRequest { ticket, shard, body, .. } = part;
    let body = match body {
        body if body.spec().target == Target::Store => PartResult::Refused { code: ErrorCode::Unavailable },
        body => PartResult::Redirect { leader, members: Vec::new(), body: Box::new(body) },
    };
    PartReply { ticket, shard, body }
}

/// The answer to a part that the other node's program does not know. It was sent nowhere.
#[must_use]
pub fn unknown_there(part: &PartRequest) -> PartReply {
    let PartRequest { ticket, shard, .. } = *part;
    PartReply { ticket, shard, body: PartResult::Refused { code: ErrorCode::Unsupported } }
}

#[cfg(test)]
mod tests {
    use crate::store::peer::*;
    use dkc_types::ids::{NodeId, StoreId};

    #[test]
    fn a_redirected_part_is_not_given_up() {
        let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
        let ticket = Ticket { origin: at(1), slot: 0, generation: 0, part: 0 };
        let body = PartBody::Increment { count: 0, encoded: Vec::new(), want_values: false, stamp: None };
        let part = PartRequest::new(ticket, ShardId(1), body);
        let mut remote = RemoteParts::default();
        remote.sent(at(2), &part);
        // There is a new leader. The old one redirects the part at once, and it is sent to the new one.
        let superseded = remote.sent_to_others(ShardId(1), at(3));
        let body = Box::new(part.body.clone());
        let body = PartResult::Redirect { leader: Some(at(3)), members: Vec::new(), body };
        assert!(remote.answered(at(2), &PartReply { ticket, shard: ShardId(1), body }));
        remote.sent(at(3), &part);
        assert_eq!(remote.give_up(&superseded, at(3)), []);
        let again = remote.sent_to_others(ShardId(1), at(4));
        assert_eq!(remote.give_up(&again, at(4)).len(), 1, "it is still waited for");
    }

    #[test]
    fn a_lost_read_goes_to_the_new_leader_and_a_lost_increment_is_unknown() {
        let at = |node| StoreLocation { node: NodeId(node), store: StoreId(0) };
        let read = PartBody::ListNamespaces { known: dkc_types::ids::Revision(0) };
        let increment = PartBody::Increment { count: 0, encoded: Vec::new(), want_values: false, stamp: None };
        let mut remote = RemoteParts::default();
        for (part, body) in (0..).zip([read.clone(), increment]) {
            let ticket = Ticket { origin: at(1), slot: 0, generation: 0, part };
            remote.sent(at(2), &PartRequest::new(ticket, ShardId(1), body));
        }
        let replies = remote.give_up(&remote.sent_to_others(ShardId(1), at(3)), at(3));
        let resent = PartResult::Redirect { leader: Some(at(3)), members: Vec::new(), body: Box::new(read) };
        let expected = [resent, PartResult::Refused { code: ErrorCode::Unknown }];
        assert!(replies.into_iter().map(|reply| reply.body).eq(expected));
    }
}
