//! Sending, retries, timers, broken links, and how operations end.

use super::links::Link;
use super::operation::{Attempt, CachedRoute, Pending, Request, Stage};
use super::verdict::Verdict;
use super::{Answer, Client, Delivery, LinkId, NO_ROOM, OpId, SessionNumber};
use crate::{ClientError, TOO_LATE};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::ids::Micros;
use dkc_types::limits::{CLIENT_BACK_OFF_MICROS_MAX, CLIENT_BACK_OFF_MICROS_MIN, CLIENT_RETRY_DOUBLINGS_MAX};
use dkc_wire::client::SessionStamp;
use std::collections::VecDeque;

/// How many copies of one request may wait for an answer. When there are more, the connection of the oldest copy is
/// closed.
pub(super) const CLIENT_ATTEMPTS_MAX: usize = 4;
/// Pause before a client retries when a server's memory or disk is full. It is long because every copy is written once
/// more to the logs of the shards that have space.
const CLIENT_FULL_BACK_OFF_MICROS: u64 = 2_000_000;
/// A large request pauses at least in proportion to its size before it is retried.
const BACK_OFF_MICROS_PER_BYTE: u64 = 1;
/// Operations that have ended are removed from a queue when it has this many more than it needs.
const QUEUE_SLACK: usize = 64;

impl Client {
    /// Sends what can be sent.
    pub(super) fn pump(&mut self, now: Micros) {
        self.release_held(now);
        self.send_ready(now, |client| &mut client.ready_local);
        self.send_ready(now, |client| &mut client.ready);
        self.assign_numbers(now);
        self.close_old_sessions(now);
        self.links.close_first_link(now);

        // The queues may still list operations that have ended.
        let length_max = 2 * self.operations.len() + QUEUE_SLACK;
        for queue in [&mut self.ready_local, &mut self.ready, &mut self.unnumbered, &mut self.pacer.held] {
            if queue.len() > length_max {
                queue.retain(|id| self.operations.contains_key(id));
            }
        }

        self.busy_at = (!self.operations.is_empty()).then_some(now);
        self.dial_at = self.busy_at.and_then(|now| self.links.dial_next(now));
        self.may_have_unsent = true;
    }

    /// Sends the operations of a queue, until there is no link for the next one.
    fn send_ready(&mut self, now: Micros, queue: fn(&mut Client) -> &mut VecDeque<OpId>) {
        while let Some(&id) = queue(self).front() {
            if self.operations.get(&id).is_some_and(|pending| pending.stage == Stage::Ready) && !self.send(now, id) {
                break;
            }
            queue(self).pop_front();
        }
    }

    /// Queues an operation that is ready to be sent.
    pub(super) fn push_ready(&mut self, id: OpId) {
        let is_local = self.operations.get(&id).is_some_and(|pending| pending.is_local());
        if is_local { self.ready_local.push_back(id) } else { self.ready.push_back(id) }
    }

    /// Chooses the link for an operation.
    pub(super) fn route(&mut self, now: Micros, id: OpId) -> Option<LinkId> {
        let shard_position = self.shard_position_of(id);
        let pending = self.operations.get(&id)?;
        if pending.is_top() {
            self.links.count_for_move(now, None);
        }
        if pending.is_local() {
            return self.links.choose_any(now, shard_position, &pending.unanswered);
        }
        if self.waiting.limits_links(now, pending) {
            return self.links.choose_for_waiting(now, &pending.unanswered);
        }
        self.links.choose(now, shard_position, &pending.unanswered)
    }

    /// There is no link for an operation. If only its share of the links is full, it must not block its queue, and is
    /// postponed. Returns whether it was.
    pub(super) fn step_aside(&mut self, now: Micros, id: OpId) -> bool {
        let is_limited = self.operations.get(&id).is_some_and(|pending| self.waiting.limits_links(now, pending));
        let steps_aside = is_limited && self.links.is_any_up();
        if steps_aside {
            self.postpone(now, id);
        }
        steps_aside
    }

    /// The shard that owns most of an operation's keys.
    fn shard_position_of(&mut self, id: OpId) -> Option<usize> {
        let epoch = self.links.map_epoch()?;
        let pending = self.operations.get_mut(&id)?;
        if let Some(route) = pending.route.filter(|route| route.map_epoch == epoch) {
            return Some(route.shard_position);
        }

        let shard_position = self.links.majority_shard(pending.scope.namespace, pending.keys()?)?;
        pending.route = Some(CachedRoute { map_epoch: epoch, shard_position });
        Some(shard_position)
    }

    /// Sends an operation that is ready. Returns false if it has to wait for a link in its queue.
    pub(super) fn send(&mut self, now: Micros, id: OpId) -> bool {
        let Some(link) = self.route(now, id) else { return self.step_aside(now, id) };
        if self.operations.get(&id).is_some_and(|pending| matches!(pending.request, Request::Connect)) {
            self.end(id, Ok(Answer::Connected));
            return true;
        }
        self.send_by(now, id, link);
        true
    }

    pub(super) fn send_by(&mut self, now: Micros, id: OpId, link_id: LinkId) {
        let (Some(pending), Some(link)) = (self.operations.get_mut(&id), self.links.get_mut(link_id)) else { return };
        let stamp = pending.number.and_then(|SessionNumber { key, sequence }| {
            let numbers = self.sessions.get(&key)?;
            Some(SessionStamp { credentials: numbers.credentials, sequence, acked_up_to: numbers.acknowledged() })
        });
        let counts_once = pending.delivery().is_some_and(|delivery| delivery != Delivery::AtMostOnce);
        assert!(stamp.is_some() || !counts_once, "what may be sent again has a number, and its session is kept");

        link.note_request(now);
        let request_id = pending.write(&mut link.pipeline, stamp.as_ref());
        link.operations.insert(request_id, id);
        if !self.waiting.excuses(now, pending) {
            link.health.note_request(now, request_id, pending);
        }
        pending.unanswered.push(Attempt { link: link_id, request_id, sent: now });
        pending.history.sent();
        pending.stage = Stage::InFlight;

        // The timer starts a hedged request or a retry. An increment without a session gets neither.
        let wake = if pending.delivery() == Some(Delivery::AtMostOnce) {
            pending.deadline
        } else {
            let others = pending.unanswered.len() as u32 - 1;
            let timeout = pending.answer_timeout(others);
            let hedge_delay =
                self.hedging.hedge_delay_micros().saturating_mul(1 << others.min(CLIENT_RETRY_DOUBLINGS_MAX));
            now.plus(if pending.may_be_hedged() { timeout.min(hedge_delay) } else { timeout })
        };
        pending.attempts = pending.attempts.saturating_add(1);
        self.set_timer(id, wake);
    }

    /// Sets the timer of an operation, which fires at its deadline at the latest.
    pub(super) fn set_timer(&mut self, id: OpId, at: Micros) {
        if let Some(pending) = self.operations.get_mut(&id) {
            if std::mem::replace(&mut pending.has_timer, true) {
                self.timers.remove(&(pending.wake, id));
            }
            pending.wake = at.min(pending.deadline);
            self.timers.insert((pending.wake, id));
        }
    }

    /// Handles all timers that are due, and closes links that have timed out.
    pub(super) fn handle_timers(&mut self, now: Micros) {
        self.replace_stalled_links(now);
        self.find_late_operations(now);

        while let Some(&(at, id)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            let Some(pending) = self.operations.get_mut(&id) else { continue };
            if pending.deadline <= now {
                self.give_up(id);
                continue;
            }
            let stage = pending.stage;
            if stage == Stage::BackOff && pending.skips_last_attempt(now) {
                self.set_timer(id, Micros(u64::MAX));
                continue;
            }
            if matches!(stage, Stage::BackOff | Stage::InFlight) && !self.waiting.take_retry(now, pending) {
                self.postpone(now, id);
                continue;
            }
            self.set_timer(id, Micros(u64::MAX));
            match stage {
                Stage::BackOff => self.queue_to_send(id),
                Stage::InFlight => self.handle_late_answer(now, id),
                Stage::Held | Stage::Unnumbered | Stage::Ready => {}
            }
        }

        for (link, reason) in self.links.links_to_close(now) {
            self.break_link(now, link, reason, true);
        }
    }

    /// An operation is moved off a stalled link only once. It may be slow by itself, like a TopK while shards move.
    /// Then it stalls every link, and would begin again with each replacement.
    fn replace_stalled_links(&mut self, now: Micros) {
        self.links.find_stalls(now);
        let can_move = |link: &Link| {
            let mut waiting = link.operations.values().filter_map(|id| self.operations.get(id));
            waiting.all(|pending| pending.is_cheap_to_repeat() && !pending.was_moved)
        };
        for link in self.links.replaced(now, can_move) {
            for id in self.links.get(link).into_iter().flat_map(|link| link.operations.values()) {
                if let Some(pending) = self.operations.get_mut(id) {
                    pending.was_moved = !mutant!("slow-requests-moved-again");
                }
            }
            self.break_link(now, link, TOO_LATE, true);
        }

        while !self.operations.is_empty()
            && let Some(link) = self.links.redial(now)
        {
            self.break_link(now, link, TOO_LATE, true);
        }
    }

    /// A new link is up. One operation that waits only on stalled links is retried now: its timer may be far away.
    pub(super) fn retry_stalled_operation(&mut self) {
        let is_stuck = |pending: &Pending| {
            pending.stage == Stage::InFlight
                && pending.is_cheap_to_repeat()
                && pending.unanswered.iter().all(|attempt| self.links.is_stalled(attempt.link))
        };
        let stuck = self.operations.iter().find(|(_, pending)| is_stuck(pending));
        if let Some((id, _)) = stuck {
            self.queue_to_send(id);
        }
    }

    /// The last attempt of an operation was not answered in time: sends a hedged request to another server, or retries.
    /// Closes the link of the oldest attempt if there are many.
    fn handle_late_answer(&mut self, now: Micros, id: OpId) {
        let Some(pending) = self.operations.get(&id) else { return };
        let Some(last) = pending.unanswered.last() else { return self.queue_to_send(id) };

        // The timeout is at least the usual latency. An earlier retry would only add load.
        let timeout =
            pending.answer_timeout(pending.unanswered.len() as u32 - 1).max(self.hedging.hedge_delay_micros());

        // A long transfer may wait behind others, so only the time without progress on its link counts.
        let (since, transfer_bytes) = match self.links.get(last.link) {
            Some(link) if pending.is_long_transfer() => (last.sent.max(link.last_progress), pending.transfer_bytes()),
            _ => (last.sent, 0),
        };
        let retry_at = since.plus(timeout);
        if pending.is_long_transfer() {
            let may_hedge = pending.may_be_hedged() && self.hedging.can_afford(transfer_bytes);
            let late_at = if may_hedge { since.plus(self.hedging.hedge_delay_micros()) } else { retry_at };
            if now < late_at {
                return self.set_timer(id, late_at);
            }
        }

        // The answer is late. Before the retry is due, only a hedged request may be sent, if the budget allows it.
        if !self.waiting.excuses(now, pending) {
            self.links.avoid(now, last.link);
            self.links.probe_seeds(now, &pending.unanswered);
        }
        if now < retry_at {
            // Not to the same server: it would only do the same work twice.
            let has_untried =
                pending.unanswered.len() < CLIENT_ATTEMPTS_MAX && self.links.has_untried(now, &pending.unanswered);
            if !(has_untried && self.hedging.take_hedge(transfer_bytes)) {
                return self.set_timer(id, retry_at);
            }
            return self.queue_to_send(id);
        }

        if pending.unanswered.len() >= CLIENT_ATTEMPTS_MAX {
            self.break_link(now, pending.unanswered[0].link, TOO_LATE, true);
        }
        self.queue_to_send(id);
    }

    /// Queues an operation that is to be sent.
    fn queue_to_send(&mut self, id: OpId) {
        if let Some(pending) = self.operations.get_mut(&id)
            && !matches!(pending.stage, Stage::Ready | Stage::Unnumbered)
        {
            if pending.number.is_none() && pending.delivery() == Some(Delivery::ExactlyOnce) {
                pending.stage = Stage::Unnumbered;
                return self.unnumbered.push_back(id);
            }
            pending.stage = Stage::Ready;
            self.push_ready(id);
        }
    }

    /// Removes a link that broke or is to be closed. Its requests are retried at once, without a back-off, because the
    /// link failed and not the requests.
    pub(super) fn break_link(&mut self, now: Micros, id: LinkId, reason: &str, close: bool) {
        let Some(link) = self.links.remove(now, id, reason) else { return };
        if close {
            self.links.closes.push(id);
        }

        for (request_id, &operation) in link.operations.iter() {
            let Some(pending) = self.operations.get_mut(&operation) else { continue };
            let is_last =
                pending.unanswered.last().is_some_and(|attempt| (attempt.link, attempt.request_id) == (id, request_id));
            pending.unanswered.retain(|attempt| (attempt.link, attempt.request_id) != (id, request_id));

            // No server acts on half a frame, so only an attempt that was sent completely is in doubt.
            let was_sent = link.pipeline.was_sent(request_id) && !mutant!("loss-taken-for-never-sent");
            match was_sent {
                true => pending.note_loss(&link.endpoint, reason),
                false => pending.history.never_left(),
            }

            if !pending.unanswered.is_empty() {
                // The last attempt was sent because the others were late. So if it is lost, it is replaced.
                if is_last && pending.stage == Stage::InFlight {
                    self.queue_to_send(operation);
                }
                continue;
            }

            if was_sent && pending.delivery() == Some(Delivery::AtMostOnce) {
                let reason = format!("{}: {reason}", link.endpoint);
                self.end_increment(operation, Verdict::Unknown(reason, None));
            } else if pending.stage == Stage::InFlight {
                self.queue_to_send(operation);
            }
        }
    }

    /// Retries an operation after a back-off, which doubles from one retry to the next.
    pub(super) fn back_off(&mut self, now: Micros, id: OpId) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        let wait = CLIENT_BACK_OFF_MICROS_MIN << pending.attempts.min(16);
        let wait =
            if pending.is_long_transfer() { wait.max(pending.bytes as u64 * BACK_OFF_MICROS_PER_BYTE) } else { wait };

        let is_overloaded = pending.history.hindrance() == Some(ErrorCode::Overloaded);
        if !is_overloaded {
            // One shard that is down or full must not hold up the batches of the others.
            self.pacer.release(&mut pending.window_bytes);
        }

        let has_met_fault = pending.has_met_fault();
        if has_met_fault {
            self.waiting.note_fault(now, &self.links, pending);
        } else if pending.hindrance() == Some(ErrorCode::Overloaded) {
            self.waiting.note_answer(now, pending);
        }

        let is_full = pending.history.is_storage_full();
        let wait = if is_full { CLIENT_FULL_BACK_OFF_MICROS } else { wait.min(CLIENT_BACK_OFF_MICROS_MAX) };
        if pending.stage == Stage::InFlight {
            pending.stage = Stage::BackOff;
            let at = now.plus(wait / 2 + self.prng.below(wait / 2 + 1));
            self.set_timer(id, at);
        }
        if has_met_fault {
            self.release_number(id);
        }
    }

    /// Ends an operation at its deadline.
    pub(super) fn give_up(&mut self, id: OpId) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        if let Request::Increment { .. } = pending.request {
            let verdict = pending.history.end();
            return self.end_increment(id, verdict);
        }

        let sent = pending.attempts > 0;
        let in_doubt = pending.may_be_done();
        // What a client does with its own session changes no count, so only an operator's change is reported as in
        // doubt.
        let is_reported = in_doubt && pending.is_operators_change();
        let unanswered = |reason, last| match is_reported {
            true => ClientError::InDoubt { reason, last },
            false => ClientError::Unreachable { reason },
        };

        let result = match pending.refusal.take() {
            // A closing that waits for holds has begun in any case, so an unanswered retry adds no doubt.
            Some((code, text)) if in_doubt && code != ErrorCode::HoldsRemain => {
                Err(unanswered(format!("no definite reply in time; last error: {}", code.cause_in(&text)), Some(code)))
            }
            Some((code, text)) => Err(ClientError::from_code(code, text, 0)),
            None if sent => Err(unanswered(self.no_answer(), None)),
            None => Err(self.unreachable()),
        };
        self.end(id, result);
    }

    /// Why there was no answer. A client cannot tell why a connected server is silent: the shard may have no leader, or
    /// the disks of its replicas may be full or stalled.
    fn no_answer(&self) -> String {
        if self.links.is_any_up() {
            return format!("{TOO_LATE}, although a server was reached; check the cluster with `dkc status`");
        }
        format!("{TOO_LATE}: {}", self.links.unreachable_reason())
    }

    /// Ends an operation of increments.
    pub(super) fn end_increment(&mut self, id: OpId, verdict: Verdict) {
        let Some(pending) = self.operations.get(&id) else { return };
        let increments = pending.increments();
        let numbered = pending.delivery().and_then(Delivery::number).is_some();
        let number = pending.number;

        // In a named session, a request that was fenced in some shards is not acknowledged, like one that was fenced in
        // all: the next holder has to find the fence, because that part of its input was not counted.
        let is_answered = |code: ErrorCode| code == ErrorCode::Ok || (code.settles() && code != ErrorCode::Fenced);
        let whole = matches!(&verdict, Verdict::Done(reply) if (0..reply.outcomes.len())
            .all(|position| is_answered(reply.outcome(position))));

        // `answered` says whether the sequence number may be acknowledged. If not, the shards keep its outcome.
        let (answered, result) = match verdict {
            Verdict::Done(reply) => (whole || !numbered, Ok(Answer::Incremented(reply))),
            Verdict::Refused(code, text) => (!numbered, Err(ClientError::from_code(code, text, increments as u64))),
            Verdict::Unknown(reason, last) => {
                let id = number.and_then(|number| self.request_id(number.key, number.sequence, increments));
                (false, Err(ClientError::Unknown { increments: increments as u64, reason, last, id }))
            }
            Verdict::Unreachable if pending.stage == Stage::Held && self.links.is_any_up() => {
                (!numbered, Err(ClientError::Unreachable { reason: NO_ROOM.to_owned() }))
            }
            Verdict::Unreachable | Verdict::Retry | Verdict::Expired => {
                (!numbered, Err(self.never_sent(number.is_some())))
            }
        };

        if let Some(SessionNumber { key, sequence }) = number
            && let Some(numbers) = self.sessions.get_mut(&key)
        {
            if answered { numbers.mark_answered(sequence) } else { numbers.mark_unresolved(sequence) }
        }
        self.end(id, result);
    }

    /// The error of increments that were never sent.
    fn never_sent(&self, numbered: bool) -> ClientError {
        match &self.opening_refusal {
            Some((code, text)) if !numbered && code.is_definite() => {
                ClientError::from_code(*code, format!("no session could be opened: {text}"), 0)
            }
            _ => self.unreachable(),
        }
    }

    fn unreachable(&self) -> ClientError {
        if self.links.is_any_up() {
            return ClientError::Unreachable { reason: self.no_answer() };
        }
        ClientError::Unreachable { reason: format!("cannot reach a server: {}", self.links.unreachable_reason()) }
    }

    /// Ends an operation with its result. Answers to its attempts that are still in flight will be ignored.
    pub(super) fn end(&mut self, id: OpId, result: Result<Answer, ClientError>) {
        let Some(mut pending) = self.operations.remove(&id) else { return };
        self.pacer.release(&mut pending.window_bytes);
        self.timers.remove(&(pending.wake, id));
        self.bytes -= pending.bytes;
        self.waiting.remove(&pending);
        if self.operations.is_empty() {
            self.waiting.check_at = None;
            self.links.timeout_micros_min = u64::MAX;
        }

        // Each attempt to open a session can open one. Its answer is still needed, to close the session.
        let keeps_listening = matches!(pending.request, Request::OpenSession);
        if !keeps_listening {
            for attempt in &pending.unanswered {
                if let Some(link) = self.links.get_mut(attempt.link) {
                    link.operations.remove(&attempt.request_id);
                }
            }
        }
        if let Some(SessionNumber { key, .. }) = pending.number {
            self.drop_unused_session(key);
        }
        self.recycler.recycle(id, pending);

        // The client has started the opening of a session by itself, so no caller waits for that result.
        if self.opening == Some(id) {
            self.opening = None;
        } else {
            self.output.done.push((id, result));
        }
    }
}
