//! Received bytes and replies, and what each reply means for its operation.
//!
//! A link is closed if a reply does not fit its request, or answers none: the two sides do not understand each other.
//! The same happens if a server sends what no correct server would: a session id that was given out before, or a
//! sequence number close to overflow.

use super::links::ReplyKind;
use super::numbers::SequenceNumbers;
use super::operation::{Attempt, Request, Stage};
use super::verdict::Verdict;
use super::{Answer, Client, ClusterAnswer, Delivery, LinkId, Named, OpId, SessionKey, SessionNumber};
use crate::ClientError;
use crate::resolved::Resolved;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, NameVersion, Sequence};
use dkc_types::limits::{CLIENT_HEDGE_MICROS_MIN, CLIENT_SESSION_MICROS_MAX, CLIENT_SESSION_MICROS_MIN};
use dkc_types::session::InputProgress;
use dkc_wire::client::{IncrementReply, Opened, Reply};

/// Highest sequence number that is accepted from a server: more than a session can ever use, and far from overflow.
const SEQUENCE_MAX: u64 = 1 << 62;

impl Client {
    /// Handles received bytes.
    pub(super) fn receive(&mut self, now: Micros, id: LinkId, count: usize) {
        let Some(link) = self.links.get_mut(id) else { return };
        link.note_bytes(now);
        link.health.note_transfer(now);

        // Replies that came before a fault in the bytes are valid, so they are handled before the link is closed.
        let mut result = link.pipeline.note_read(count);
        let map_changed = link.pipeline.take_map_changed();
        while let Some((request_id, reply)) = self.links.get_mut(id).and_then(|link| link.pipeline.take_reply(None)) {
            if let Err(error) = self.reply(now, id, request_id, reply) {
                result = Err(error);
                break;
            }
        }

        if map_changed {
            // After the replies, because a welcome among them is out of date already.
            self.links.ask_for_map(id);
        }

        if let Err(error) = result {
            if self.links.get_mut(id).is_some_and(|link| link.pipeline.is_other_protocol()) {
                self.links.note_misdirection(id);
            }
            self.fail_link(now, id, &error);
        }
    }

    /// Handles a reply.
    ///
    /// # Errors
    /// Why the link has to be closed.
    fn reply(&mut self, now: Micros, link_id: LinkId, request_id: u64, reply: Reply) -> Result<(), ClientError> {
        if matches!(reply, Reply::Error { code: ErrorCode::Unauthenticated, .. }) {
            // With a new token this closes the link, and the request is retried.
            self.follow_credentials(now);
        }
        let violation = |reason| ClientError::Protocol { reason };
        let Some(link) = self.links.get_mut(link_id) else { return Ok(()) };

        // The replies to a greeting and to a probe belong to no operation's attempt.
        if link.greeting == Some(request_id) {
            return match reply {
                Reply::Welcome(welcome) => {
                    let is_new = link.node.is_none();
                    self.links.welcomed(now, link_id, welcome).map_err(violation)?;
                    if is_new {
                        self.retry_stalled_operation();
                    }
                    Ok(())
                }
                Reply::Error { code, text } => {
                    if code == ErrorCode::Unsupported {
                        self.links.note_misdirection(link_id);
                    }
                    Err(ClientError::from_code(code, text, 0))
                }
                _ => Err(violation("the server did not reply to Hello with Welcome".to_owned())),
            };
        }
        if let Some(probe) = self.probes.remove(&(link_id, request_id)) {
            self.probed(now, probe, &reply);
            return Ok(());
        }

        // The operation may have ended. The reply still tells about the link.
        let id = link.operations.remove(&request_id);
        let is_cut_off = is_cut_off(&reply);
        let is_refused = matches!(reply, Reply::Error { .. });
        let kind = match (is_cut_off, is_refused) {
            (true, _) => ReplyKind::CutOff,
            (false, true) => ReplyKind::Refusal,
            (false, false) => ReplyKind::Result,
        };
        self.links.note_reply(now, link_id, request_id, kind);

        let Some(id) = id else { return Ok(()) };
        if is_cut_off {
            if !self.operations.get(&id).is_some_and(|pending| self.waiting.excuses(now, pending)) {
                self.links.avoid(now, link_id);
            }
        } else {
            let is_local = self.operations.get(&id).is_some_and(|pending| pending.is_local());
            self.links.note_answer(link_id, !is_local && !is_refused);
        }

        let Some(pending) = self.operations.get_mut(&id) else {
            // The operation has ended, so nobody needs a session that this attempt has opened.
            if let Reply::OpenSession(opened) = reply {
                self.close_later(opened.credentials, Sequence(0));
            }
            return Ok(());
        };
        let index =
            pending.unanswered.iter().position(|attempt| (attempt.link, attempt.request_id) == (link_id, request_id));
        let Some(attempt) = index.map(|index| pending.unanswered.remove(index)) else { return Ok(()) };

        // If the caller was late to read the answer, this says nothing about the server's latency. Nor does a refusal:
        // it comes at once, so an overloaded cluster would get more hedged requests.
        let was_awaited = now < pending.wake.plus(CLIENT_HEDGE_MICROS_MIN);
        let micros = now.0.saturating_sub(attempt.sent.0);
        if was_awaited && !is_cut_off && !is_refused {
            self.hedging.answered(micros);
            self.hedging.earn_bytes(pending.transfer_bytes());
        }
        if !is_cut_off && !is_refused && !pending.is_local() {
            self.pacer.replied(pending.window_bytes, micros);
            if !is_refused_in_part(&reply) {
                self.waiting.note_result(now, &self.links, id, pending);
            }
        }

        // The shard map may be out of date. `ScanLost` counts too, because a split ends the scans of its shard.
        if let Reply::Error { code: ErrorCode::WrongShard | ErrorCode::ScanLost, .. } = reply {
            self.links.ask_for_map(link_id);
        }
        match reply {
            Reply::Increment(reply) => {
                self.incremented(now, link_id, id, reply);
                Ok(())
            }
            Reply::Error { code: ErrorCode::NoPeriod, text } if pending.may_be_early() => {
                self.send_probe(now, id, attempt, text);
                Ok(())
            }
            Reply::Error { code, text } => {
                self.refused(now, id, code, text);
                Ok(())
            }
            reply => {
                if matches!(reply, Reply::Namespaces(_) | Reply::Call(_)) {
                    self.links.hashers.learn(&pending.request, &reply);
                }
                self.read(now, id, attempt, reply).map_err(violation)
            }
        }
    }

    fn incremented(&mut self, now: Micros, link: LinkId, id: OpId, reply: IncrementReply) {
        if reply.outcomes.contains(&(ErrorCode::WrongShard as u8)) {
            self.links.ask_for_map(link);
        }
        let Some(pending) = self.operations.get_mut(&id) else { return };
        let is_over = reply.outcomes.iter().filter_map(|outcome| ErrorCode::from_u8(*outcome)).any(ends_session);
        let verdict = pending.history.answered(reply);
        if is_over {
            self.note_session_ended(id);
        }
        self.apply_verdict(now, id, verdict);
    }

    /// An attempt of an operator's change was refused, and this or an earlier refusal is final. Nothing more is sent.
    /// The other attempts that are under way decide whether the change is in doubt.
    fn change_refused(&mut self, id: OpId, code: ErrorCode, text: String) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        if code.is_transient() {
            pending.note_refusal(code, text.clone());
        }
        let (code, text) = pending.final_refusal.get_or_insert((code, text)).clone();
        if !pending.unanswered.is_empty() {
            return self.set_timer(id, Micros(u64::MAX));
        }

        let error = match pending.has_attempt_in_doubt() {
            true => {
                let reason = format!("one attempt has no definite result, and another one was refused: {text}");
                ClientError::InDoubt { reason, last: Some(code) }
            }
            false => ClientError::from_code(code, text, 0),
        };
        self.end(id, Err(error));
    }

    /// A request was refused as a whole.
    fn refused(&mut self, now: Micros, id: OpId, code: ErrorCode, text: String) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        match &pending.request {
            Request::Increment { .. } => {
                let verdict = pending.history.refused(code, text);
                if ends_session(code) {
                    self.note_session_ended(id);
                }
                self.apply_verdict(now, id, verdict);
            }
            Request::OpenSession => {
                self.opening_refusal = Some((code, text));
                if code.is_transient() {
                    self.back_off(now, id);
                } else {
                    self.end(id, Ok(Answer::Connected));
                    self.refuse_unnumbered();
                }
            }
            _ if pending.is_operators_change() && (!code.is_transient() || pending.final_refusal.is_some()) => {
                self.change_refused(id, code, text);
            }
            _ if code.is_transient() => {
                pending.note_refusal(code, text);
                self.back_off(now, id);
            }
            _ => self.end(id, Err(ClientError::from_code(code, text, 0))),
        }
    }

    /// No session can be opened: ends the increments that wait for one, unless the main session can still be used.
    fn refuse_unnumbered(&mut self) {
        if self.current.main.is_some() {
            return;
        }
        for id in std::mem::take(&mut self.unnumbered) {
            self.end_increment(id, Verdict::Unreachable);
        }
    }

    /// The session of an operation has ended, or another client has taken it over. A named session is kept until
    /// another one is opened: its numbers tell which requests may have been applied, and servers answer each further
    /// request with the reason.
    fn note_session_ended(&mut self, id: OpId) {
        if let Some(SessionNumber { key, .. }) = self.operations.get(&id).and_then(|pending| pending.number) {
            if let Some(numbers) = self.sessions.get_mut(&key) {
                numbers.auto_close = false;
            }
            self.retire(key);
        }
    }

    fn apply_verdict(&mut self, now: Micros, id: OpId, verdict: Verdict) {
        let ends_early = verdict == Verdict::Retry && self.ends_early(id);
        let Some(pending) = self.operations.get_mut(&id) else { return };
        match (verdict, pending.delivery()) {
            (Verdict::Retry, Some(Delivery::AtMostOnce)) => {
                let verdict = pending.history.end();
                self.end_increment(id, verdict);
            }
            (Verdict::Retry, _) if ends_early => {
                let verdict = pending.history.end();
                self.apply_verdict(now, id, verdict);
            }
            (Verdict::Retry, _) => self.back_off(now, id),
            // The answer to another attempt may still be definite.
            (Verdict::Unknown(..), delivery)
                if delivery != Some(Delivery::AtMostOnce) && !pending.unanswered.is_empty() => {}
            (Verdict::Expired, Some(Delivery::ExactlyOnce)) => self.renumber(id),
            (Verdict::Expired, _) => {
                let code = ErrorCode::SessionExpired;
                self.end_increment(id, Verdict::Refused(code, code.advice().to_owned()));
            }
            (verdict, _) => self.end_increment(id, verdict),
        }
    }

    /// A request was not applied, and its session has ended: it gets a new number in the next session.
    pub(super) fn renumber(&mut self, id: OpId) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        if let Some(SessionNumber { key, sequence }) = pending.number.take()
            && let Some(numbers) = self.sessions.get_mut(&key)
        {
            numbers.mark_answered(sequence);
            pending.attempts = 0;
            pending.history = super::verdict::AttemptHistory::default();
            pending.stage = Stage::Unnumbered;
            self.unnumbered.push_front(id);
            self.retire(key);
        }
    }

    /// Handles an answer to anything but increments. Most answers end the operation. Forgetting or opening a named
    /// session may continue with another request. Fails if the reply does not fit the request.
    fn read(&mut self, now: Micros, id: OpId, attempt: Attempt, reply: Reply) -> Result<(), String> {
        let Some(pending) = self.operations.get_mut(&id) else { return Ok(()) };
        let answer = match (reply, &pending.request) {
            (Reply::Get(reply), _) => Answer::Counts(reply),
            (Reply::TopK(reply), _) => Answer::Top(reply),
            (Reply::Scan(reply), _) => Answer::Scanned(reply),
            (Reply::Status(status), _) => Answer::Status(status),
            (Reply::Resolve(reply), Request::Resolve { id, .. }) => Answer::Resolved(Resolved::new(id, reply)),

            (Reply::CloseSession, Request::Close { credentials, .. }) => {
                let is_closed = |key: &SessionKey| {
                    self.sessions.get(key).is_some_and(|numbers| numbers.credentials == *credentials)
                };
                // Another session may have been opened since.
                if let Some(key) = self.named.take_if(|key| is_closed(key)) {
                    self.retire(key);
                }
                Answer::Closed
            }

            (Reply::ListSessions(list), _) => Answer::Sessions(list),
            (Reply::Call(reply), _) => Answer::Called(reply),
            (Reply::Namespaces(namespaces), _) => Answer::Namespaces(namespaces),
            (Reply::ClusterStatus(status), _) => Answer::Cluster(ClusterAnswer::Status(status)),
            (Reply::ChangeCluster(node), _) => Answer::Cluster(ClusterAnswer::Changed(node)),
            (Reply::PlanCluster(plan), _) => Answer::Cluster(ClusterAnswer::Planned(plan)),

            // A name is forgotten in two steps: the first request learns its version, and the second sends that back.
            (Reply::ForgetSession { version, .. }, Request::ForgetSession { name, version: NameVersion(0) })
                if version != NameVersion(0) =>
            {
                let request = Request::ForgetSession { name: name.clone(), version };
                self.continue_with(now, id, request);
                return Ok(());
            }
            // If the name is gone by now, an earlier attempt has forgotten it.
            (Reply::ForgetSession { was_known, .. }, Request::ForgetSession { version, .. }) => {
                Answer::Forgotten { was_known: was_known || *version != NameVersion(0) }
            }

            (Reply::OpenSession(opened), _) => return self.opened(now, id, attempt, opened),
            (Reply::AttachSession(reply), &Request::Attach { opened, rotate_at }) => {
                let mut named = named(&opened);
                named.settled = opened.progress.max(reply.floor);
                named.reached = named.settled.max(reply.reached);
                named.fenced = Some(reply.fenced).filter(|fenced| *fenced > named.settled).unwrap_or_default();
                if named.reached > opened.progress {
                    let digest = if reply.reached == named.reached { reply.input_digest } else { 0 };
                    named.input = named.input.map(|input| InputProgress { digest, ..input });
                }
                return self.install_named(now, id, &opened, named, rotate_at);
            }

            _ => return Err("the reply does not match the request".to_owned()),
        };

        self.end(id, Ok(answer));
        Ok(())
    }

    /// A session was opened. If the request was sent twice, the other attempt opens another session, which is closed
    /// when its answer comes.
    fn opened(&mut self, now: Micros, id: OpId, attempt: Attempt, opened: Opened) -> Result<(), String> {
        // The age counts from when the request was sent, because the session cannot be older than that.
        let time = (opened.age_micros_max / 2).clamp(CLIENT_SESSION_MICROS_MIN, CLIENT_SESSION_MICROS_MAX);
        let rotate_at = attempt.sent.plus(time);
        let Some(pending) = self.operations.get_mut(&id) else { return Ok(()) };
        let is_named = matches!(pending.request, Request::OpenNamed { .. });
        let session = opened.credentials.session;

        // A session without a name replaces a current one. It must be new, or its numbers would be used twice.
        if !is_named {
            if session <= self.newest || opened.resumed || opened.progress != Sequence(0) {
                self.retry_unless_in_flight(now, id);
                return Err(format!("the server assigned session {session} twice"));
            }

            self.newest = session;
            self.opening_refusal = None;
            let mut numbers = SequenceNumbers::new(opened.credentials, Sequence(0), rotate_at);
            numbers.stale_at = rotate_at.plus(time);
            numbers.auto_close = true;
            numbers.span_max = self.session_sizes.span_max;
            let key = self.install(numbers);
            if let Some(before) = self.current.replace(key) {
                self.retire(before);
            }
            self.end(id, Ok(Answer::Connected));
            return Ok(());
        }

        // All input under this name was counted before, so the server has opened no session.
        if opened.input.is_some_and(|input| input.is_complete) {
            if let Some(before) = self.named.take() {
                self.retire(before);
            }
            self.end(id, Ok(Answer::Opened(named(&opened))));
            return Ok(());
        }

        if !opened.resumed {
            return self.install_named(now, id, &opened, named(&opened), rotate_at);
        }
        // An earlier holder of the session may have sent more requests. `Attach` finds out how far it got.
        self.continue_with(now, id, Request::Attach { opened, rotate_at });
        Ok(())
    }

    /// The operation takes another request.
    fn continue_with(&mut self, now: Micros, id: OpId, request: Request) {
        let Some(pending) = self.operations.get_mut(&id) else { return };
        pending.continue_with(request);
        self.ignore_answers(id);
        self.retry_unless_in_flight(now, id);
    }

    fn install_named(
        &mut self,
        now: Micros,
        id: OpId,
        opened: &Opened,
        named: Named,
        rotate_at: Micros,
    ) -> Result<(), String> {
        let Named { settled, reached, .. } = named;
        if reached.0 > SEQUENCE_MAX {
            self.retry_unless_in_flight(now, id);
            return Err(format!("the server sent an impossible sequence number, {reached}"));
        }

        let before = self.named.take();
        if let Some(before) = before {
            self.retire(before);
        }
        let mut numbers = SequenceNumbers::new(opened.credentials, settled, rotate_at);
        numbers.reached = reached;
        self.named = Some(self.install(numbers));
        self.end(id, Ok(Answer::Opened(named)));
        Ok(())
    }

    fn install(&mut self, numbers: SequenceNumbers) -> SessionKey {
        self.last_session.0 += 1;
        self.sessions.insert(self.last_session, numbers);
        self.last_session
    }

    /// The answer could not be used: retries, unless another attempt is in flight.
    fn retry_unless_in_flight(&mut self, now: Micros, id: OpId) {
        if self.operations.get(&id).is_some_and(|pending| pending.unanswered.is_empty()) {
            self.back_off(now, id);
        }
    }

    /// Ignores the answers to all attempts of an operation that are in flight, because it now sends another request.
    fn ignore_answers(&mut self, id: OpId) {
        let unanswered = self.operations.get_mut(&id).map(|pending| std::mem::take(&mut pending.unanswered));
        for attempt in unanswered.into_iter().flatten() {
            if let Some(link) = self.links.get_mut(attempt.link) {
                link.operations.remove(&attempt.request_id);
            }
        }
    }
}

/// The result for a session in which nothing was sent after `progress`.
fn named(opened: &Opened) -> Named {
    Named {
        session: opened.credentials.session,
        settled: opened.progress,
        reached: opened.progress,
        resumed: opened.resumed,
        input: opened.input,
        fenced: Sequence(0),
        age_micros_max: opened.age_micros_max,
    }
}

/// Whether an answer suggests that another server may do better: this one may be cut off from the shard's leader, or is
/// stopping.
fn is_cut_off(reply: &Reply) -> bool {
    let is_sign = |code| matches!(code, ErrorCode::Unavailable | ErrorCode::Unknown | ErrorCode::ShuttingDown);
    match reply {
        Reply::Error { code, .. } => is_sign(*code),
        // If any increment was applied, the server reaches some leaders.
        Reply::Increment(reply) => {
            !reply.outcomes.is_empty()
                && reply.outcomes.iter().filter_map(|code| ErrorCode::from_u8(*code)).all(is_sign)
        }
        _ => false,
    }
}

/// Whether some increments of a batch are refused for the moment.
fn is_refused_in_part(reply: &Reply) -> bool {
    let Reply::Increment(reply) = reply else { return false };
    reply.outcomes.iter().filter_map(|code| ErrorCode::from_u8(*code)).any(ErrorCode::is_transient)
}

/// Whether an error means that the client cannot use the session any more.
fn ends_session(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::SessionExpired | ErrorCode::SessionTaken | ErrorCode::BadSession)
}
