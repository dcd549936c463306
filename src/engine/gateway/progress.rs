//! The second half of a request's life: answers are merged, further steps begin, and it ends with a reply or a timeout.

use super::access::billing::describe_outcomes;
use super::in_flight::Pending;
use super::neighbours::GatewayMessage;
use super::requests::finalize::LOST_AFTER_MICROS;
use super::requests::{RequestState, quotas};
use super::routing::SEARCH_PARTS;
use super::timers::Timer;
use super::wait::Wait;
use super::{ConnectionId, Gateway};
use crate::store::part::{PartReply, PartRequest, PartResult, RequestClass, Ticket};
use dkc_mutant::mutant;
use dkc_types::calendar::UtcOffsets;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, ShardId};
use dkc_types::limits::REQUEST_WAIT_MICROS_MAX;
use dkc_types::one_shard::NO_ROOM;
use dkc_wire::client::StatusExtras;
use dkc_wire::frame::FrameKind;

impl Gateway {
    /// Handles a shard's answer to a part.
    pub fn on_reply(&mut self, reply: PartReply) {
        // Some answers are not merged here: they are for another gateway, a lookup of routes, a change of users, or
        // the search for a scan.
        if let Some(first) = reply.ticket.first_ticket() {
            return self.router.neighbours.pass_back(first, reply);
        }
        if reply.shard == ShardId::META && (self.router.take_lookup(self.now, &reply) || self.take_confirmation(&reply))
        {
            return;
        }
        if SEARCH_PARTS.contains(&reply.ticket.part) {
            return self.take_search_answer(reply);
        }

        // An answer shows that the store on the route is alive. An applied write also shows that this store leads.
        let routes = &mut self.router.routes;
        match reply.body {
            // Stores answer these themselves; that says nothing about a leader.
            PartResult::Status(..) | PartResult::Level(_) => {}
            // The links give these answers for a write or scan that they have lost, so the store may still be silent.
            PartResult::Refused { code: ErrorCode::Unknown | ErrorCode::Unavailable }
                if !mutant!("lost-writes-taken-for-answers") => {}
            PartResult::Counts { .. }
            | PartResult::Top { .. }
            | PartResult::Ranked(_)
            | PartResult::Rankings(_)
            | PartResult::Matches(_) => {
                routes.read_answered(reply.shard);
            }
            // A follower may have answered it.
            PartResult::Called(_) | PartResult::CallRefused { .. }
                if self.in_flight.get(reply.ticket).is_none_or(|pending| pending.context.is_read) =>
            {
                routes.read_answered(reply.shard);
            }
            PartResult::Incremented { .. } => routes.answered(reply.shard, true),
            _ => routes.answered(reply.shard, false),
        }

        if shows_leader(&reply.body) {
            self.losses.note_leader(reply.shard);
        }

        // After a redirect or a split the part is sent again. Any other answer is final.
        let PartReply { ticket, shard, body } = reply;
        match body {
            PartResult::Redirect { leader, members, body } => {
                self.follow_redirect(PartRequest::new(ticket, shard, *body), leader, members);
            }
            PartResult::Split { body } => self.follow_split(PartRequest::new(ticket, shard, *body)),
            answer => self.merge(ticket, shard, answer),
        }
    }

    /// Handles a message from another gateway of the node.
    pub fn receive(&mut self, now: Micros, message: GatewayMessage) {
        self.now = self.now.max(now);
        match message {
            GatewayMessage::Forward(to, part) => {
                if part.class == RequestClass::Light {
                    self.note_light_request(now);
                }
                let ticket = part.ticket.forwarded_by(self.router.routes.here.store);
                self.router.send_to(to, PartRequest { ticket, ..part });
            }
            GatewayMessage::Reply(reply) => self.on_reply(reply),
            GatewayMessage::Round(round) => self.join_passed_round(round),
            GatewayMessage::RoundEnded(ticket, result) => {
                if let Some(RequestState::TopK(round)) = self.in_flight.state(ticket) {
                    round.take_result(result);
                    self.finish(ticket);
                }
            }
        }
    }

    /// Handles the result of one of the [`Gateway::zone_reads`]. `None` if the zone is unknown.
    pub fn zone_read(&mut self, ticket: Ticket, offsets: Option<UtcOffsets>) {
        if let Some(state) = self.in_flight.state(ticket)
            && let RequestState::AwaitsZone(call) = state
        {
            *state = call.send(&mut self.router.sender(self.now, ticket), &self.view, offsets);
        }
    }

    /// Handles an answer if a change of the users waits for it as a confirmation. Returns whether it did.
    fn take_confirmation(&mut self, reply: &PartReply) -> bool {
        let Some(RequestState::Users(change)) = self.in_flight.state(reply.ticket) else { return false };
        let Some(is_complete) = change.confirm(reply) else { return false };
        if is_complete {
            self.finish(reply.ticket);
        }
        true
    }

    /// Handles an answer in the search for a scan. It comes from a follower, so it must not change the route.
    #[cold]
    fn take_search_answer(&mut self, reply: PartReply) {
        if let Some(RequestState::Scan(scan)) = self.in_flight.state(reply.ticket)
            && scan.merge_searched(self.now, reply.ticket.part, reply.body, &mut self.timers)
        {
            self.finish(reply.ticket);
        }
    }

    /// Adds the final answer of a part to its request.
    #[inline]
    pub(super) fn merge(&mut self, ticket: Ticket, shard: ShardId, answer: PartResult) {
        // An applied write proves that its shard works again, even if the request has timed out.
        if self.in_flight.has_stalled_shards() && matches!(answer, PartResult::Incremented { .. }) {
            self.in_flight.end_stall(shard);
        }

        // A late answer finds no request, and is dropped.
        let Some(pending) = self.in_flight.get(ticket) else {
            if ticket.slot == Ticket::PROBE_SLOT {
                self.hung.take_answer(shard, ticket.part, &answer);
            }
            return;
        };
        if shard == ShardId::META
            && let RequestState::Finalize(finalization) = &pending.state
            && let Some(pause_micros) = finalization.retry_micros(&answer)
        {
            return self.timers.set(self.now.plus(pause_micros), Timer::Repeat(ticket));
        }

        // Only the last answer lets the request go on.
        pending.state.merge(ticket.part as usize, shard, answer);
        pending.parts_outstanding -= 1;
        if pending.parts_outstanding == 0 {
            pending.context.info.last_shard = shard.0 as u16;
            self.continue_or_finish(ticket);
        }
    }

    /// All parts that were sent are answered. Sends the parts of the next step, or else the reply.
    pub(super) fn continue_or_finish(&mut self, ticket: Ticket) {
        let Some(pending) = self.in_flight.get(ticket) else { return };
        let sender = &mut self.router.sender(self.now, ticket);

        let continues = match &mut pending.state {
            RequestState::TopK(round) => round.next_step(sender, &self.view),
            RequestState::Finalize(finalization) => finalization.next_step(sender),
            RequestState::Namespaces(change) => change.next_step(sender, self.view.namespaces.all()),
            RequestState::Users(change) => change.next_step(sender, &self.view.state, &mut self.timers),
            RequestState::SessionList(list) => {
                list.next_step(sender, &self.access.caller(self.now, &self.view, pending.context.connection))
            }
            RequestState::Rows(rows) if rows.may_continue() => return self.finish_step(ticket),
            RequestState::Rankings(rankings) if !rankings.refused.is_any() => return self.finish_step(ticket),
            RequestState::Scan(scan) => {
                if mutant!("scans-are-not-searched") || !scan.start_search(&mut self.router, ticket) {
                    return self.finish(ticket);
                }
                // The search counts as one part. Its deadline is short, because the former leader may hang.
                pending.parts_outstanding = 1;
                return self.in_flight.add_deadline(ticket, self.now.plus(self.timing.leader_wait_micros()));
            }
            _ => false,
        };

        match continues {
            true => pending.parts_outstanding = sender.sent(),
            false => self.finish(ticket),
        }
    }

    /// Each step of a read by rank has a new ticket. A read that was sent again can be answered twice, and the late
    /// answer must not be taken for one of a later step.
    pub(super) fn continue_rows(&mut self, ticket: Ticket) {
        let Some(&mut Pending { started, context, ref state, .. }) = self.in_flight.get(ticket) else { return };
        self.connections.turn_bytes_left = self.connections.turn_bytes_left.saturating_sub(state.unmerged_bytes());
        if self.connections.get(context.connection).is_none() {
            return self.time_out(ticket);
        }
        let ticket = match mutant!("rank-steps-share-a-ticket") {
            true => ticket,
            false => self.in_flight.renew(ticket, started.plus(REQUEST_WAIT_MICROS_MAX)),
        };
        let sender = &mut self.router.sender(self.now, ticket);
        if let Some(pending) = self.in_flight.get(ticket)
            && match &mut pending.state {
                RequestState::Rows(rows) => rows.next_step(sender),
                RequestState::Rankings(rankings) => rankings.next_step(sender),
                _ => false,
            }
        {
            pending.redirects.clear();
            pending.parts_outstanding = sender.sent();
        } else {
            self.finish(ticket);
        }
    }

    /// Timers are never cancelled, so their requests may have ended.
    pub(super) fn run_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Resend(part) if self.in_flight.get(part.ticket).is_some() => self.resend(part),
            Timer::Resend(_) => {}
            Timer::Repeat(ticket) => match self.in_flight.state(ticket) {
                Some(RequestState::Finalize(finalization)) => {
                    finalization.retry(&mut self.router.sender(self.now, ticket), ticket.part);
                }
                Some(RequestState::Users(_)) => self.continue_or_finish(ticket),
                Some(RequestState::Scan(scan)) => {
                    scan.search.iter().for_each(|search| search.send(&mut self.router, ticket.part));
                }
                _ => {}
            },
        }
    }

    /// Frees the slot of a request, and sends its reply.
    pub(super) fn reply(&mut self, ticket: Ticket) {
        let Some(Pending { context, state, mut audit, .. }) = self.close(ticket) else { return };
        let to = &mut self.connections.responder(self.now, self.router.routes.changes, &context);
        let has_clock = self.view.clock.is_some();

        // A request that was refused as a whole gets an error. Otherwise its own type makes the reply.
        if let Some(code) = state.refusal(context.is_framed) {
            let text = match (&state, code) {
                (RequestState::Increment(write), ErrorCode::MemoryFull) if write.is_one_shard(&self.view) => NO_ROOM,
                _ => context.info.wait.refusal_text(code, has_clock),
            };
            to.error(code, text);
        } else {
            let caller = || self.access.caller(self.now, &self.view, context.connection);
            match state {
                RequestState::Increment(increment) => {
                    // Each key has its own outcome.
                    if let Some(event) = audit.take() {
                        self.access.audit_result(self.now, &event, &describe_outcomes(increment.outcomes()));
                    }
                    increment.reply(to, &self.view);
                }
                RequestState::Get(get) => get.reply(to),
                RequestState::TopK(round) => {
                    let (round, newest) = round.end(&context);
                    self.end_round(round, newest, context);
                }
                RequestState::AwaitsRound { .. } | RequestState::AwaitsZone(_) => unreachable!("it has a refusal"),
                RequestState::Scan(scan) => scan.reply(to, &mut self.scans, &mut self.router),
                RequestState::Rows(rows) => rows.reply(to),
                RequestState::Rankings(mut rankings) => rankings.reply(to),
                RequestState::Register(register) => register.reply(to, &self.view.config),
                RequestState::SessionList(list) => list.reply(to),
                RequestState::Attach(attach) => attach.reply(to),
                RequestState::Resolve(resolve) => resolve.reply(to),
                RequestState::Call(call) => call.reply(to),
                RequestState::QuotaUse(call) => quotas::reply_with_own(&call, to, &caller().viewer()),
                RequestState::Users(change) => change.reply(to.closing(caller().is_revoked()), &self.view.state),
                RequestState::Finalize(finalization) => finalization.reply(to),
                RequestState::Cluster(request) => request.reply(to, &self.view.config),
                RequestState::Namespaces(change) => {
                    if let Some(all) = change.reply(to, &caller()) {
                        self.view.namespaces.learn(&all);
                    }
                }
                RequestState::Status(status) => {
                    let uptime_micros = self.now.0 - self.started.0;
                    let map_epoch = self.router.routes.map().epoch();
                    let extras = StatusExtras { disk_io: self.disk_io, missing_rights: caller().missing_rights() };
                    status.reply(to, &self.view.config, uptime_micros, map_epoch, extras);
                }
            }
        }

        // The audit log records the outcome that the client sees, so it comes after the reply.
        if let Some(event) = audit {
            let code = self.connections.frames().last().and_then(|frame| frame.refused);
            self.access.audit_outcome(self.now, &event, code);
        }
    }

    /// The deadline of a request has passed. A write is `Unknown`, because it may still be applied.
    pub(super) fn time_out(&mut self, ticket: Ticket) {
        // `finalize` goes on if only lost nodes are unreachable. Otherwise its reply lists the nodes.
        if let Some(RequestState::Finalize(finalization)) = self.in_flight.state(ticket) {
            if !finalization.seeks_lost_nodes() {
                return self.finish(ticket);
            }
            // A late answer of a lost node must not be taken for an answer in a later step.
            let ticket = self.in_flight.renew(ticket, self.now.plus(REQUEST_WAIT_MICROS_MAX - LOST_AFTER_MICROS));
            return self.continue_or_finish(ticket);
        }

        // A scan that a search has not found is lost. After `Unavailable`, its client would only search again.
        if matches!(self.in_flight.state(ticket), Some(RequestState::Scan(scan)) if scan.search.is_some()) {
            return self.finish(ticket);
        }

        let Some(Pending { mut context, audit, .. }) = self.close(ticket) else { return };

        // The gateway that has passed a round began to wait earlier, so it has timed out already.
        if context.connection == ConnectionId::PASSED_ROUND {
            return;
        }

        // A read has changed nothing, so it is safe to repeat.
        let (code, text) = match context.is_read {
            true => (ErrorCode::Unavailable, "a shard did not reply in time; try again"),
            false => (ErrorCode::Unknown, ErrorCode::Unknown.advice()),
        };
        context.info.wait = Wait::Timeout;
        self.reply_to(&context).error(code, text);
        if let Some(event) = audit {
            self.access.audit_outcome(self.now, &event, Some(code));
        }
    }

    /// Releases everything that a request holds.
    #[inline]
    fn close(&mut self, ticket: Ticket) -> Option<Pending> {
        let Pending { context, state, .. } = self.in_flight.get(ticket)?;

        // Sessions that are being opened, and running rounds, have limits of their own.
        if context.info.kind == FrameKind::OpenSession as u8
            && let Some(connection) = self.connections.get_mut(context.connection)
        {
            connection.opening -= 1;
        }
        if let RequestState::TopK(round) = state {
            self.top_rounds.ended(round.kind);
        }

        self.in_flight.close(self.now, self.timing, ticket)
    }
}

/// Whether an answer shows that its shard has a leader.
#[inline]
fn shows_leader(answer: &PartResult) -> bool {
    match answer {
        // Without members it comes from no replica, and only asks to try the same store again.
        PartResult::Redirect { leader, members, .. } => leader.is_some() && !members.is_empty(),
        PartResult::Counts { age_micros, .. } | PartResult::Top { age_micros, .. } => *age_micros == 0,
        PartResult::Refused { code } => matches!(code, ErrorCode::MemoryFull | ErrorCode::DiskFull),
        PartResult::Status(..) | PartResult::Level(_) => false,
        _ => true,
    }
}
