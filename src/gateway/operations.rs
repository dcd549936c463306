//! Requests with conditional operations. Their parts travel like those of increments (`store/command/operations.rs`).

use super::Gateway;
use super::ask::part_stamp;
use super::refusals::Refusals;
use super::reply_builder::ReplyBuilder;
use crate::store::command::{self, BoundsFrom, CaseListsWriter, Original};
use crate::store::part::{PartBody, Ticket};
use crate::types::namespace::PartScope;
use crate::types::update::Update;
use crate::wire::client::{IncrementReply, OperateRequest};

impl Gateway {
    /// Sends one part to each shard that owns keys of the request. Returns the unfinished reply and the number of parts.
    pub(super) fn split_operations(
        &mut self,
        ticket: Ticket,
        request: &OperateRequest<'_>,
        scope: PartScope,
    ) -> (ReplyBuilder, usize) {
        let OperateRequest { operations, keys, options, .. } = request;
        let bounds_from = match options.unbounded {
            _ if scope.is_default() => BoundsFrom::Gateway,
            true => BoundsFrom::Request,
            false => BoundsFrom::Namespace,
        };
        self.split.keys(self.routes.map(), scope.namespace, keys);
        let (parts, (order, ends)) = (self.split.parts.len(), self.split.order());
        let stamp = options.stamp.as_ref().map(part_stamp);
        let digest = if stamp.is_some() { request.digest() } else { 0 };
        let mut rest = &order[..];
        for part in 0..parts {
            let count = self.split.parts[part].keys;
            // There is no order if the part is the whole request.
            let positions = rest.split_off(..count as usize);
            let (mut lists, mut pairs, mut encoded) = (CaseListsWriter::default(), Vec::new(), Vec::new());
            for nth in 0..count as usize {
                let position = positions.map_or(nth, |positions| positions[nth] as usize);
                command::push_increment(&mut pairs, keys.key(position), lists.add(operations.cases(position)));
            }
            lists.lists().push_to(&mut encoded);
            command::push_bounds_from(&mut encoded, bounds_from);
            command::push_scope(&mut encoded, scope);
            let stamped = stamp.as_ref().map(|stamp| (stamp, Original { digest, want_values: true, positions }));
            command::begin_part(&mut encoded, Update::Add, count, stamped);
            encoded.append(&mut pairs);
            self.send_part(ticket, part, PartBody::Increment { count, encoded, want_values: true, stamp });
        }
        let operations = vec![None; keys.len()];
        let reply = IncrementReply { parts: self.reply_parts(), order, operations, ..IncrementReply::default() };
        let (update, deltas, refused) = (Update::Add, Vec::new(), Refusals::default());
        (ReplyBuilder::Increment { reply, ends, update, has_bounds: false, deltas, want_values: true, refused }, parts)
    }
}
