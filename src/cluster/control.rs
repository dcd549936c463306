//! The messages between the cluster's controller and all stores.
//!
//! The leader of the meta shard is the *controller*. It asks every store for reports, decides where replicas should be,
//! and tells the leaders of the shards. All messages may be lost, late or repeated: the controller repeats them.

use std::sync::Arc;

use super::codec::{DecodeError, Encode, Reader, encode_structs};
use super::health::{HealthReport, Mark};
use super::state::ClusterState;
use dkc_types::cluster::{LoadReport, NodeDescription, Placement};
use dkc_types::held_back::{ClockRecord, Jump, Jumps};
use dkc_types::ids::{EntryId, NodeId, Revision, SessionId, ShardId, Term};
use dkc_types::location::StoreLocation;

/// The size of [`ControlMessage::LargeProbe`]: more than a jumbo frame.
pub const LARGE_PROBE_BYTES: usize = 16 << 10;

/// A message from or to the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlMessage {
    /// The controller asks a store for a report. The term is that in which it leads the meta shard.
    Poll(Term),
    /// The nodes of the cluster and the settings. A store passes them on to the others of its node.
    Cluster(Arc<ClusterState>),
    /// A store reports to the controller.
    Report(Arc<LoadReport>),
    /// A store tells the controller which list of namespaces the shards know that it leads.
    NamespacesKnown(Vec<(ShardId, Revision)>),
    /// Where the replicas of a shard should be. For its leader.
    Place(ShardId, Placement),
    /// What a node is like now, and where. Every connection to another node begins with it, because the other one may
    /// have an old address, and must be able to answer.
    Describe(NodeDescription),
    /// A store asks another one what its clocks show.
    ClockRequest(ClockProbe),
    /// The reply to `ClockRequest`. The jumps travel with the time, so no store deletes by a new time before it knows
    /// them. A store that has had no time since its start sends what its node has saved. There is no record below
    /// format level 13.
    ClockReply(ClockReading, Option<ClockRecord>),
    /// A store tells the controller that it has no disk space for replicas.
    DiskFull,
    /// The controller orders a shard's leader to split it.
    Split(ShardId),
    /// These shards were split, each by this committed entry; parents come before their children. A store tells the
    /// controller, and also the stores that may still have a replica of such a shard.
    Splits(Vec<(ShardId, EntryId)>),
    /// A new leader asks the controller to announce it.
    Announce(Announcement),
    /// The controller tells a node the new leaders of shards that have no replica there, each with its term.
    Leaders(Vec<(ShardId, (StoreLocation, Term))>),
    /// A store asks the controller to evict these sessions.
    IdleSessions(Vec<SessionId>),
    /// A store tells the controller what it has observed.
    Health(Box<HealthReport>),
    /// The controller tells a store all sick nodes.
    Marks(Vec<Mark>),
    /// Padding that tests a link with full packets. It has no reply: if it is not delivered, its connection times out.
    LargeProbe,
}

/// The new leader of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The shard.
    pub shard: ShardId,
    /// The term in which it leads.
    pub term: Term,
    /// Where it is.
    pub leader: StoreLocation,
    /// The nodes with a replica, which learn of it from Raft.
    pub nodes: Vec<NodeId>,
}

/// Identifies a request for the time. The reply repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockProbe {
    /// Differs between the processes of a node, and after a step of its clock.
    pub epoch: u64,
    /// When the request was sent, by the sender's monotonic clock.
    pub sent: u64,
}

/// What the clocks of a store showed, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The request.
    pub probe: ClockProbe,
    /// The clock of its node.
    pub own: u64,
    /// Whether it knows the cluster's time.
    pub is_synchronized: bool,
    /// The cluster's time, if it is known.
    pub cluster: u64,
    /// For how long the cluster's clock has run without a step.
    pub steady_micros: u64,
}

encode_structs! {
    Announcement { shard term leader nodes }
    ClockProbe { epoch sent }
    ClockReading { probe own is_synchronized cluster steady_micros }
    Jump { until delay_millis is_downtime }
    ClockRecord { time jumps }
}

impl Encode for Jumps {
    fn put(&self, out: &mut Vec<u8>) {
        Vec::from_iter(self.iter()).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Jumps, DecodeError> {
        Vec::<Jump>::take(rest).map(Jumps::from_iter)
    }
}

const POLL: u8 = 0;
const NODES: u8 = 1;
const REPORT: u8 = 2;
const PLACE: u8 = 3;
const DESCRIBE: u8 = 4;
// Releases before 0.11.0 have used 5 and 6.
const NAMESPACES_KNOWN: u8 = 30;
const CLOCK_REQUEST: u8 = 7;
const CLOCK_REPLY: u8 = 8;
const DISK_FULL: u8 = 9;
const SPLIT: u8 = 40;
const SPLITS: u8 = 41;
const ANNOUNCE: u8 = 50;
const LEADERS: u8 = 51;
const IDLE_SESSIONS: u8 = 60;
const HEALTH: u8 = 61;
const MARKS: u8 = 62;
const LARGE_PROBE: u8 = 63;
const CLOCK_REPLY_WITH_RECORD: u8 = 130;

impl Encode for ControlMessage {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            ControlMessage::Poll(term) => {
                out.push(POLL);
                term.put(out);
            }
            ControlMessage::Cluster(state) => {
                out.push(NODES);
                state.put(out);
            }
            ControlMessage::Report(report) => {
                out.push(REPORT);
                report.put(out);
            }
            ControlMessage::Place(shard, placement) => {
                out.push(PLACE);
                shard.put(out);
                placement.put(out);
            }
            ControlMessage::NamespacesKnown(known) => {
                out.push(NAMESPACES_KNOWN);
                known.put(out);
            }
            ControlMessage::Describe(description) => {
                out.push(DESCRIBE);
                description.put(out);
            }
            ControlMessage::ClockRequest(probe) => {
                out.push(CLOCK_REQUEST);
                probe.put(out);
            }
            ControlMessage::ClockReply(reading, None) => {
                out.push(CLOCK_REPLY);
                reading.put(out);
            }
            ControlMessage::ClockReply(reading, Some(record)) => {
                // A tag above 127 takes two bytes.
                CLOCK_REPLY_WITH_RECORD.put(out);
                reading.put(out);
                record.put(out);
            }
            ControlMessage::DiskFull => out.push(DISK_FULL),
            ControlMessage::Announce(announcement) => {
                out.push(ANNOUNCE);
                announcement.put(out);
            }
            ControlMessage::Leaders(leaders) => {
                out.push(LEADERS);
                leaders.put(out);
            }
            ControlMessage::Split(shard) => {
                out.push(SPLIT);
                shard.put(out);
            }
            ControlMessage::Splits(splits) => {
                out.push(SPLITS);
                splits.put(out);
            }
            ControlMessage::IdleSessions(sessions) => {
                out.push(IDLE_SESSIONS);
                sessions.put(out);
            }
            ControlMessage::Health(report) => {
                out.push(HEALTH);
                report.put(out);
            }
            ControlMessage::Marks(marks) => {
                out.push(MARKS);
                marks.put(out);
            }
            ControlMessage::LargeProbe => {
                out.push(LARGE_PROBE);
                out.resize(out.len() + LARGE_PROBE_BYTES, 0);
            }
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<ControlMessage, DecodeError> {
        Ok(match u8::take(rest)? {
            POLL => ControlMessage::Poll(Encode::take(rest)?),
            NODES => ControlMessage::Cluster(Arc::new(Encode::take(rest)?)),
            REPORT => ControlMessage::Report(Arc::new(Encode::take(rest)?)),
            PLACE => ControlMessage::Place(Encode::take(rest)?, Encode::take(rest)?),
            NAMESPACES_KNOWN => ControlMessage::NamespacesKnown(Encode::take(rest)?),
            DESCRIBE => ControlMessage::Describe(Encode::take(rest)?),
            CLOCK_REQUEST => ControlMessage::ClockRequest(Encode::take(rest)?),
            CLOCK_REPLY => ControlMessage::ClockReply(Encode::take(rest)?, None),
            CLOCK_REPLY_WITH_RECORD => ControlMessage::ClockReply(Encode::take(rest)?, Some(Encode::take(rest)?)),
            DISK_FULL => ControlMessage::DiskFull,
            ANNOUNCE => ControlMessage::Announce(Encode::take(rest)?),
            LEADERS => ControlMessage::Leaders(Encode::take(rest)?),
            SPLIT => ControlMessage::Split(Encode::take(rest)?),
            SPLITS => ControlMessage::Splits(Encode::take(rest)?),
            IDLE_SESSIONS => ControlMessage::IdleSessions(Encode::take(rest)?),
            HEALTH => ControlMessage::Health(Box::new(Encode::take(rest)?)),
            MARKS => ControlMessage::Marks(Encode::take(rest)?),
            LARGE_PROBE if rest.take_rest().len() == LARGE_PROBE_BYTES => ControlMessage::LargeProbe,
            _ => return Err(DecodeError("unknown message of the controller")),
        })
    }
}
