//! A simulated network between stores. It loses, repeats, reorders and delays packets, and cuts links in one direction
//! or both.

use std::collections::VecDeque;

use dkc_raft::Envelope;
use dkc_raft::heartbeats::HeartbeatFrame;

/// Packets under way, at most. When there are more, the oldest are lost.
const PACKETS_MAX: usize = 512;

/// The content of a packet.
#[derive(Clone, Debug)]
pub(super) enum PacketContent {
    One(Envelope),
    Beats(HeartbeatFrame),
}

#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) content: PacketContent,
}

#[derive(Debug)]
pub(super) struct Network {
    packets: VecDeque<Packet>,
    /// By sender and receiver.
    cut: Vec<Vec<bool>>,
}

impl Network {
    pub(super) fn new(stores: usize) -> Network {
        Network { packets: VecDeque::new(), cut: vec![vec![false; stores]; stores] }
    }

    pub(super) fn send(&mut self, packet: Packet) {
        if self.packets.len() == PACKETS_MAX {
            self.packets.pop_front();
        }
        self.packets.push_back(packet);
    }

    pub(super) fn len(&self) -> usize {
        self.packets.len()
    }

    /// Removes a packet and returns it. `None` if its link is cut: then it is lost.
    pub(super) fn take(&mut self, position: usize) -> Option<Packet> {
        let packet = self.packets.remove(position)?;
        (!self.cut[packet.from][packet.to]).then_some(packet)
    }

    /// Returns a copy of a packet, which will arrive once more later.
    pub(super) fn copy(&mut self, position: usize) -> Option<Packet> {
        let packet = self.packets.get(position)?.clone();
        (!self.cut[packet.from][packet.to]).then_some(packet)
    }

    pub(super) fn lose(&mut self, position: usize) {
        self.packets.remove(position);
    }

    pub(super) fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        self.cut[from][to] = cut;
    }

    pub(super) fn heal(&mut self) {
        self.cut.iter_mut().flatten().for_each(|cut| *cut = false);
    }
}
