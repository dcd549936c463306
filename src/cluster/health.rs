//! What stores and the controller tell each other about sick nodes: nodes that run, but should not lead.
//!
//! ```text
//! every store ── HealthReport ──► controller ── Marks ──► every store
//! ```
//!
//! A mark is only a preference, and is in no log. So it needs no commit in the meta shard, whose leader may be sick.

use super::codec::{DecodeError, Encode, Reader, encode_structs};
use dkc_types::ids::NodeId;

/// Why a node should not lead. The most harmful reason comes first. The numbers are in messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sickness {
    /// Its connections open, and then deliver no data.
    StalledLinks = 0,
    /// It is unreachable again and again.
    Flapping = 1,
    /// Its process waits for a CPU much longer than those of its peers.
    Starved = 2,
    /// Its fsyncs take much longer than those of its peers.
    SlowDisk = 3,
}

impl Sickness {
    /// What is wrong with the node, and what to do.
    #[must_use]
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Sickness::StalledLinks => ("has connections that deliver no data", "check its MTU and its firewall"),
            Sickness::Flapping => {
                ("was unreachable several times", "check its network, and whether its machine pauses")
            }
            Sickness::Starved => ("gets too little CPU time", "look for CPU limits, swapping and other programs there"),
            Sickness::SlowDisk => ("has a much slower disk than its peers", "run `dkc-server doctor` there"),
        }
    }
}

/// What a store has observed. A report without observations is not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// The nodes to which its data makes no progress.
    pub stalled: Vec<NodeId>,
    /// The nodes that were unreachable several times.
    pub flapping: Vec<NodeId>,
    /// The share of the time in which it had work and did not run.
    pub paused_percent: u64,
    /// The duration of its fastest log writes. `None` if it writes too rarely to tell.
    pub sync_micros: Option<u64>,
}

/// A node that leads only if no other node can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The node.
    pub node: NodeId,
    /// The reason.
    pub sickness: Sickness,
    /// The mark ends after this time, unless it is renewed.
    pub micros_left: u64,
}

encode_structs! {
    HealthReport { stalled flapping paused_percent sync_micros }
    Mark { node sickness micros_left }
}

impl Encode for Sickness {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u8).put(out);
    }

    fn take(rest: &mut Reader<'_>) -> Result<Sickness, DecodeError> {
        let all = [Sickness::StalledLinks, Sickness::Flapping, Sickness::Starved, Sickness::SlowDisk];
        all.get(usize::from(u8::take(rest)?)).copied().ok_or(DecodeError("unknown sickness of a node"))
    }
}
