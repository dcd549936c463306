//! The driver carries out the effects of its core.

use std::sync::Arc;

use super::Driver;
use super::shard_events::{log_checkpoint_notice, log_replica_event, log_scrub_notice};
use crate::gateway::{GatewayMessage, GatewayOutput, ReplyFrame};
use crate::runtime::config::{audit, logs};
use crate::runtime::reactor::lifecycle::ServerEvent;
use crate::runtime::reactor::mailbox::MeshMessage;
use crate::store::Store;
use crate::store::output::{Broadcast, Output, ReplicaEvent};
use crate::store::part::{PartReply, PartRequest, PartResult};
use crate::turn::{Core, Host};
use crate::types::error::ErrorCode;
use crate::types::ids::{FormatLevel, Micros, StoreId};
use crate::types::location::StoreLocation;
use crate::wal::DiskOp;

impl Host for Driver {
    fn current_time(&self, _began: Micros) -> Micros {
        self.clock.now()
    }

    fn adopted_level(&self) -> FormatLevel {
        self.adopted.level()
    }

    fn adopt_level(&mut self, level: FormatLevel) {
        self.notify_main_thread(ServerEvent::RaiseLevel(level));
    }

    fn inspect_part(&mut self, part: &PartRequest) -> Option<ErrorCode> {
        self.handover.note_part(&part.body);
        None
    }

    fn inspect_reply(&mut self, reply: &mut PartReply) {
        if let PartResult::Status(status, viewer) = &mut reply.body {
            self.add_runtime_status(status, viewer);
        }
    }

    fn submit(&mut self, op: DiskOp) {
        self.disk.submit(op);
    }

    fn perform(&mut self, now: Micros, store: &Store, output: &mut Output) {
        if let Some(reason) = &output.poisoned {
            logs::fatal(self.log_format, self.id.0, reason);
        }
        output.disk.drain(..).for_each(|op| self.disk.submit(op));
        output.checkpoint.drain(..).for_each(|op| self.disk.submit_file(op));
        self.links.log_is_durable(store.durable());
        for (to, message) in &output.peers {
            self.links.send(now, *to, message);
        }
        for (to, message) in output.neighbours.drain(..) {
            self.mesh.send(to, MeshMessage::Control(message));
        }
        output.notices.iter().for_each(|notice| log_checkpoint_notice(self.id, notice));
        output.scrub.iter().for_each(|notice| log_scrub_notice(self.id, notice));
        for event in &output.events {
            self.state.metrics.note(event);
            if let ReplicaEvent::Leads { shard, .. } = *event {
                self.state.leaders.note(shard);
            }
            log_replica_event(self.id, event, |node| self.links.number_of(node));
        }
    }

    fn broadcast(&mut self, now: Micros, broadcast: &Broadcast) {
        if let Broadcast::Cluster(state) = broadcast {
            self.links.cluster_changed(state);
            self.notify_main_thread(ServerEvent::ClusterChanged(Arc::clone(state)));
        }
        self.mesh.broadcast(broadcast);
        self.note_leader(now, broadcast);
    }

    fn send_part(&mut self, now: Micros, to: StoreLocation, part: PartRequest) -> Option<PartReply> {
        if to.node != self.here.node {
            return self.links.request(now, to, part).err();
        }
        self.mesh.send(to.store, MeshMessage::Request(part));
        None
    }

    fn send_reply(&mut self, reply: PartReply) {
        if reply.ticket.origin.node == self.here.node {
            self.mesh.send(reply.ticket.origin.store, MeshMessage::Reply(reply));
        } else {
            self.links.reply(&reply);
        }
    }

    fn send_to_gateway(&mut self, to: StoreId, message: GatewayMessage) {
        self.mesh.send(to, MeshMessage::Gateway(message));
    }

    /// Each socket is written once, at the end of the turn.
    fn reply_to_clients(&mut self, now: Micros, core: &Core, output: &GatewayOutput) {
        output.audit.iter().for_each(audit::log);
        if !output.frames.is_empty() {
            self.measure_replies(now, &output.frames, core);
        }
        self.clients.queue(now, output);
    }
}

impl Driver {
    /// Counts the replies of the turn that `began`, and logs a slow one.
    fn measure_replies(&mut self, began: Micros, frames: &[ReplyFrame], core: &Core) {
        let now = self.clock.now();
        let state = &mut self.state;
        let oldest = state.metrics.answered(now, frames);
        if state.slow_log.is_slow(now.0 - oldest.0)
            && let Some(slow) = state.slow_log.line(began.min(state.wake_at), now, frames)
        {
            let leader = slow.shard().map(|shard| core.gateway.leader(shard).node);
            let (user, address) = core.gateway.client_of(slow.connection);
            slow.log(self.id, leader.and_then(|node| core.store.node_numbers().get(&node).copied()), user, address);
        }
    }
}
