//! Simulated applications that use the client library's own logic. They send requests with deadlines, crash, restart,
//! and take over each other's named sessions.

use std::collections::BTreeMap;

use super::World;
use super::damage::backups::BackupCall;
use crate::workload::{ClientRequest, CountersAsked, packed, refusal, reply_of};
use dkc_client::ClientError;
use dkc_client::core::{Answer, AnyOp, Client, Config, Delivery, Event, Named, Op, OpId, SessionSizes};
use dkc_client::request_id::RequestId;
use dkc_types::error::ErrorCode;
use dkc_types::prng::{Prng, mix};
use dkc_wire::client::{Reply, Resolution};

/// Operations that an application has under way, at most.
const WAITING_MAX: usize = 8;
/// Timeouts of operations.
const DEADLINES_MICROS: [u64; 4] = [100_000, 2_000_000, 8_000_000, 20_000_000];

/// What an operation was for. The `usize` is the number of the request in the model.
#[derive(Clone, Copy, Debug)]
enum OpPurpose {
    Op(usize),
    Numbered(usize),
    Open,
    Close,
    Resolve(RequestId, usize),
    Backup(BackupCall),
    /// Of [`World::call_in_order`].
    Awaited,
}

/// An application and its client.
pub(super) struct Application {
    client: Option<Client>,
    /// How often it has started. Events of an earlier client are ignored.
    life: u64,
    waiting: BTreeMap<OpId, OpPurpose>,
    /// The name of its session, if it has one. Several applications may use the same name.
    name: Option<Vec<u8>>,
    /// A restored name that it takes when it opens its next session.
    next_name: Option<Vec<u8>>,
    opening: bool,
    opened: Option<Named>,
    /// Requests whose outcome is unknown.
    unknown: Vec<(RequestId, usize)>,
    /// The answer to its awaited operation.
    answer: Option<Answer>,
    /// Replaces the usual timeout of a slow world, until it restarts.
    pub(super) timeout_micros: Option<u64>,
}

impl Application {
    pub(super) fn new(prng: &mut Prng, position: usize) -> Application {
        // Most named sessions have the same name.
        let own = prng.chance(1, 4).then(|| format!("job of {position}").into_bytes());
        let name = prng.chance(1, 2).then(|| own.unwrap_or_else(|| b"job".to_vec()));
        Application {
            client: None,
            life: 0,
            waiting: BTreeMap::new(),
            name,
            next_name: None,
            opening: false,
            opened: None,
            unknown: Vec::new(),
            answer: None,
            timeout_micros: None,
        }
    }

    /// Whether no operation is under way and no outcome is unknown.
    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.unknown.is_empty()
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_side_session(&self) -> bool {
        self.client.as_ref().is_some_and(Client::has_side_session)
    }

    /// What it waits for, for people.
    pub(super) fn waits_for(&self) -> String {
        let state = self.client.as_ref().map(Client::in_flight);
        format!("waits for {:?}, does not know {:?}, {state:?} in flight", self.waiting, self.unknown)
    }

    /// Whether no request of its named session is under way.
    fn is_settled(&self) -> bool {
        !self.waiting.values().any(|asked| matches!(asked, OpPurpose::Numbered(_) | OpPurpose::Close))
    }

    /// Its client, unless it has restarted since that life.
    pub(super) fn client(&self, life: u64) -> Option<&Client> {
        self.client.as_ref().filter(|_| self.life == life)
    }

    pub(super) fn client_mut(&mut self, life: u64) -> Option<&mut Client> {
        self.client.as_mut().filter(|_| self.life == life)
    }
}

impl World {
    /// A random application takes its next step.
    pub(super) fn application_step(&mut self) -> Result<(), String> {
        let position = self.prng.below(self.applications.len() as u64) as usize;
        self.start_client(position);
        let application = &self.applications[position];
        if application.waiting.len() >= WAITING_MAX {
            return self.application_ticks(position);
        }
        if !application.unknown.is_empty() && (self.is_healed || self.prng.chance(1, 3)) {
            return self.resolve(position);
        }
        if self.is_healed {
            return self.application_ticks(position);
        }
        let is_reading =
            application.waiting.values().any(|asked| matches!(asked, OpPurpose::Backup(BackupCall::Range)));
        let session = application.opened.map(|named| named.session);
        if let Some((op, call)) = self.choose_backup_call(position, session, is_reading) {
            return self.submit(position, op, OpPurpose::Backup(call));
        }
        let application = &self.applications[position];
        match (&application.name, application.opened) {
            (Some(_), None) if application.opening => Ok(()),
            (Some(name), None) => {
                let name = application.next_name.clone().unwrap_or_else(|| name.clone());
                (self.applications[position].name, self.applications[position].next_name) = (Some(name.clone()), None);
                *self.openings.entry(name.clone()).or_default() += 1;
                self.applications[position].opening = true;
                self.submit(position, Op::Open { name }, OpPurpose::Open)
            }
            // A session can be closed only once all its requests are answered, also those of a former holder.
            (Some(_), Some(named))
                if application.is_settled() && self.prng.chance(1 + 2 * u64::from(named.resumed), 4) =>
            {
                self.submit(position, Op::Close, OpPurpose::Close)
            }
            (Some(_), Some(_)) if self.prng.chance(2, 3) => self.ask_numbered(position),
            _ => {
                let odds = if self.namespaces.is_empty() || self.is_about_namespaces { 3 } else { 16 };
                let asks_namespaces = self.prng.chance(1, odds);
                if asks_namespaces && let Some(op) = self.choose_calendar_call() {
                    return self.submit_call(position, op);
                }
                let (counters, ask) = match asks_namespaces {
                    true => (CountersAsked::default(), ClientRequest::Namespaces(self.choose_namespaces_request())),
                    false => (self.choose_counters(false), self.workload.next(&mut self.prng)),
                };
                let delivery = if self.prng.chance(1, 10) { Delivery::AtMostOnce } else { Delivery::ExactlyOnce };
                let op = ask.operation(delivery);
                let number = self.model.ask_within(counters, ask);
                self.submit(position, op, OpPurpose::Op(number))
            }
        }
    }

    /// Gives an application a client, unless it has one.
    fn start_client(&mut self, position: usize) {
        if self.applications[position].client.is_none() {
            let endpoints = self.network.seeds(self.sites());
            let mut client = Client::new(Config::new(&endpoints), self.prng.bits());
            if let Some(sizes) = self.small_sessions() {
                client.session_sizes = sizes;
                self.report.small_windows += 1;
            }
            let application = &mut self.applications[position];
            application.client = Some(client);
            application.life += 1;
        }
    }

    /// In some worlds with faults, the few requests of an application fill its window and use up its sessions.
    fn small_sessions(&self) -> Option<SessionSizes> {
        let prng = &mut Prng::new(mix(self.seed ^ 0x5e55));
        let is_small = prng.chance(1, 4) && !self.is_slow();
        is_small.then(|| SessionSizes { span_max: 1 + prng.below(4), sessions_max: 3 + prng.below(4) as usize })
    }

    /// An application sends this request in its session.
    pub(super) fn submit_exactly_once(&mut self, position: usize, ask: ClientRequest) -> Result<(), String> {
        self.start_client(position);
        let op = ask.operation(Delivery::ExactlyOnce);
        let number = self.model.ask(ask);
        self.submit(position, op, OpPurpose::Op(number))
    }

    /// Sends an operation that changes no count, and ignores its result.
    pub(super) fn submit_call(&mut self, position: usize, op: impl Into<AnyOp>) -> Result<(), String> {
        self.start_client(position);
        self.submit(position, op, OpPurpose::Awaited)
    }

    /// In a healed world, a new client runs operations that change no count. Returns the last answer, unless one has failed.
    pub(super) fn call_in_order(&mut self, ops: Vec<Op>) -> Result<Option<Answer>, String> {
        if self.applications.is_empty() {
            return Ok(None);
        }
        self.application_restarts(0);
        self.start_client(0);
        let mut answer = None;
        for op in ops {
            self.submit(0, op, OpPurpose::Awaited)?;
            self.settle()?;
            answer = self.applications[0].answer.take();
            if answer.is_none() {
                break;
            }
        }
        self.application_restarts(0);
        Ok(answer)
    }

    /// Sends the next request of the named session. The next holder of the session sends the same requests.
    fn ask_numbered(&mut self, position: usize) -> Result<(), String> {
        let application = &self.applications[position];
        let (Some(name), Some(client)) = (application.name.clone(), &application.client) else { return Ok(()) };
        let Some(number) = client.next_number() else { return Ok(()) };
        while self.scripts.entry(name.clone()).or_default().len() < number.0 as usize {
            let ask = loop {
                match self.workload.next(&mut self.prng) {
                    ask if ask.writes().is_some() => break ask,
                    _ => continue,
                }
            };
            let counters = self.choose_counters(true);
            let op = self.model.ask_within(counters, ask);
            self.scripts.entry(name.clone()).or_default().push(op);
        }
        let op = self.scripts[&name][number.0 as usize - 1];
        let request = self.model.requests[op].ask.operation(Delivery::Numbered(number));
        self.submit(position, request, OpPurpose::Numbered(op))
    }

    fn resolve(&mut self, position: usize) -> Result<(), String> {
        let application = &mut self.applications[position];
        let which = self.prng.below(application.unknown.len() as u64) as usize;
        let (id, op) = application.unknown.swap_remove(which);
        let keys = match self.model.requests[op].ask.writes() {
            Some((items, _)) if self.prng.chance(1, 2) => Some(packed(items.iter().map(|(key, _)| key))),
            _ => None,
        };
        self.submit(position, Op::Resolve { id, keys }, OpPurpose::Resolve(id, op))
    }

    fn submit(&mut self, position: usize, op: impl Into<AnyOp>, asked: OpPurpose) -> Result<(), String> {
        let now = self.now;
        let timeout_micros = match self.is_slow() {
            true => self.applications[position].timeout_micros.unwrap_or(super::slow::timeout_micros(position)),
            false => DEADLINES_MICROS[self.prng.below(DEADLINES_MICROS.len() as u64) as usize],
        };
        let counters = match asked {
            OpPurpose::Op(op) | OpPurpose::Numbered(op) | OpPurpose::Resolve(_, op) => self.model.requests[op].counters,
            OpPurpose::Open | OpPurpose::Close | OpPurpose::Backup(_) | OpPurpose::Awaited => CountersAsked::default(),
        };
        let application = &mut self.applications[position];
        let Some(client) = &mut application.client else { return Ok(()) };
        client.select(counters.scope);
        match client.submit_any(now, op.into(), now.plus(timeout_micros)) {
            Ok(id) => {
                application.waiting.insert(id, asked);
            }
            Err(_) => match asked {
                // Nothing was sent.
                OpPurpose::Op(op) => self.model.answer(op, refusal(ErrorCode::Overloaded))?,
                OpPurpose::Numbered(_) | OpPurpose::Close | OpPurpose::Backup(_) | OpPurpose::Awaited => {}
                OpPurpose::Open => application.opening = false,
                OpPurpose::Resolve(id, op) => application.unknown.push((id, op)),
            },
        }
        self.perform_output(position)
    }

    /// Time has passed: every client checks its timeouts.
    pub(super) fn applications_tick(&mut self) -> Result<(), String> {
        (0..self.applications.len()).try_for_each(|position| self.application_ticks(position))
    }

    fn application_ticks(&mut self, position: usize) -> Result<(), String> {
        let life = self.applications[position].life;
        self.application_event(position, life, Event::Tick)
    }

    /// Gives an event to a client, unless its application has restarted.
    pub(super) fn application_event(&mut self, position: usize, life: u64, event: Event) -> Result<(), String> {
        let now = self.now;
        let Some(client) = self.applications[position].client_mut(life) else { return Ok(()) };
        client.step(now, event);
        self.perform_output(position)
    }

    /// Performs the output of a client.
    fn perform_output(&mut self, position: usize) -> Result<(), String> {
        let application = &mut self.applications[position];
        let (life, Some(client)) = (application.life, &mut application.client) else { return Ok(()) };
        let output = client.take_output();
        for link in output.closes {
            self.network.close(position, life, link);
        }
        for (link, address) in output.dials {
            self.network.dial(position, life, link, &address, self.sites());
        }
        for (id, result) in output.done {
            // An answer may make the application restart. Then the answers that came with it are lost.
            if self.applications[position].client.is_none() {
                break;
            }
            let asked = self.applications[position].waiting.remove(&id).ok_or("an answer without an operation")?;
            self.note(&format!("client {position}: {asked:?} ends: {result:?}"));
            self.ended(position, asked, result)?;
        }
        Ok(())
    }

    fn ended(&mut self, position: usize, asked: OpPurpose, result: Result<Answer, ClientError>) -> Result<(), String> {
        if let Err(ClientError::Protocol { reason }) = &result {
            return Err(format!("a client finds the server breaking the protocol: {reason}"));
        }
        match (asked, result) {
            (OpPurpose::Op(op), Err(ClientError::Unknown { id, .. })) => {
                self.report.unknown += 1;
                self.applications[position].unknown.extend(id.map(|id| (id, op)));
            }
            (OpPurpose::Op(op), result) => {
                self.report.numbered += 1;
                let reply = reply_of(result);
                self.note_namespaces(op, &reply);
                self.model.answer(op, reply)?;
            }
            // Some shards know of the next holder already. The next holder sends the same request again.
            (OpPurpose::Numbered(_), Ok(Answer::Incremented(reply)))
                if (0..reply.len()).any(|position| reply.outcome(position) == ErrorCode::SessionTaken) =>
            {
                self.application_restarts(position);
            }
            (OpPurpose::Numbered(op), Ok(Answer::Incremented(reply))) => {
                self.report.numbered += 1;
                self.model.answer_again(op, Reply::Increment(reply))?;
            }
            // The next holder of the session sends the same request again, and learns its outcome.
            (OpPurpose::Numbered(_), Ok(Answer::Settled)) => {}
            (OpPurpose::Numbered(_), Err(_)) => self.application_restarts(position),
            (OpPurpose::Open, Ok(Answer::Opened(named))) => {
                self.check_opening(self.applications[position].name.as_deref().unwrap_or_default(), &named)?;
                self.report.named += 1;
                self.report.taken_over += u64::from(named.resumed);
                let application = &mut self.applications[position];
                (application.opening, application.opened) = (false, Some(named));
            }
            (OpPurpose::Open, Err(error)) => {
                let expired = matches!(error, ClientError::Refused { code: ErrorCode::SessionExpired, .. });
                let application = &mut self.applications[position];
                application.opening = false;
                if expired {
                    // Nobody can learn any more what became of the last holder's requests. So this job ends, and
                    // another one begins.
                    application.name = Some(format!("job{}", 2 + self.prng.below(1 << 40)).into_bytes());
                }
            }
            (OpPurpose::Close, Err(ClientError::Refused { code: ErrorCode::SessionTaken, .. }))
                if self.is_sole_holder(position) =>
            {
                return Err(format!("client {position} lost its session, which nobody else has asked for"));
            }
            // Whether it was closed or not: opening it again shows that.
            (OpPurpose::Close, _) => self.applications[position].opened = None,
            (OpPurpose::Awaited, result) => self.applications[position].answer = result.ok(),
            (OpPurpose::Backup(call), result) => {
                if let Some(name) = self.backup_call_ended(position, call, result)? {
                    let application = &mut self.applications[position];
                    application.next_name = Some(name);
                    if application.is_settled() {
                        // It abandons its session, as after a crash.
                        application.opened = None;
                    }
                }
            }
            (OpPurpose::Resolve(id, _), Ok(Answer::Resolved(resolved))) => {
                let number = (id.credentials.session, id.sequence);
                let any = |resolution| resolved.parts.iter().any(|part| part.resolution == resolution);
                if any(Resolution::Forgotten) {
                    return Err(format!("{number:?} is forgotten, although its client never learned the outcome"));
                }
                if any(Resolution::Applied) {
                    self.report.resolved_applied += 1;
                } else {
                    self.report.resolved_fenced += 1;
                }
                self.model.resolved(number, resolved.parts);
            }
            (OpPurpose::Resolve(id, op), Err(error)) => match error {
                ClientError::Refused { code: ErrorCode::SessionExpired | ErrorCode::SessionTaken, .. } => {
                    self.report.resolved_otherwise += 1;
                }
                _ => self.applications[position].unknown.push((id, op)),
            },
            (asked, Ok(answer)) => return Err(format!("{asked:?} is answered by {answer:?}")),
        }
        Ok(())
    }

    /// Whether this application alone has opened its session, and only once.
    fn is_sole_holder(&self, position: usize) -> bool {
        let name = self.applications[position].name.as_ref();
        name.is_some_and(|name| self.openings.get(name) == Some(&1))
    }

    /// An application crashes. The outcomes that it waits for stay unknown, and what it has sent may still arrive.
    pub(super) fn application_crashes(&mut self) -> Result<(), String> {
        let position = self.prng.below(self.applications.len() as u64) as usize;
        self.note(&format!("client {position} dies"));
        let application = &mut self.applications[position];
        if let Some(client) = &mut application.client
            && self.prng.chance(1, 2)
        {
            // An orderly end: it closes its session, without waiting for the answer.
            client.leave(self.now);
            self.network.flush_unsent(position, application.life, client);
        }
        self.application_restarts(position);
        Ok(())
    }

    pub(super) fn application_restarts(&mut self, position: usize) {
        self.report.client_deaths += 1;
        self.network.application_crashed(position);
        let application = &mut self.applications[position];
        application.client = None;
        application.timeout_micros = None;
        application.waiting.clear();
        application.unknown.clear();
        (application.opening, application.opened) = (false, None);
    }
}
