//! The clients of a metered world: workers who write and retry, readers, users who change the namespace, and an operator
//! who finalizes the upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::MeteredWorld;
use super::replies::{Read, check_holds, check_lookup, check_write, lacks_memory, may_pass};
use super::requests::{Action, REQUEST_ID, User, packed};
use super::site::{PERIOD_SECONDS, Site};
use dkc_engine::gateway::ConnectionId;
use dkc_engine::gateway::audit::AuditKind;
use dkc_types::closing::ClosingChange;
use dkc_types::error::ErrorCode;
use dkc_types::ids::{FormatLevel, Sequence, UnixSeconds};
use dkc_types::metering::Metering;
use dkc_types::namespace::NamespaceChange;
use dkc_wire::calls::Payload;
use dkc_wire::calls::holds::{HoldList, ListHolds};
use dkc_wire::client::{Credentials, Encoder, NamespacesRequest, Reply, SessionStamp};

/// A request that waits for its reply.
#[derive(Debug)]
enum Attempt {
    Write(usize),
    Lookup(Read),
    ListHolds(Read),
    /// A change of a namespace, and whether its user lacks the permission.
    Change(NamespacesRequest, bool),
    Finalize,
}

pub(super) struct Clients {
    /// The session of all writes. It acknowledges nothing, so each retry must get the first reply.
    session: Credentials,
    /// Each with its node.
    attempts: BTreeMap<ConnectionId, (usize, Attempt)>,
    /// The writes without a final reply.
    pub(super) unanswered: BTreeSet<usize>,
    /// Whether the operator was told that the format level has risen.
    pub(super) has_finalized: bool,
}

impl Clients {
    pub(super) fn new(site: &mut Site) -> Result<Clients, String> {
        let reply = site.ask(|encoder, out| encoder.open_session(out, REQUEST_ID, None))?;
        let Reply::OpenSession(opened) = reply else { return Err(format!("no session is opened: {reply:?}")) };
        Ok(Clients {
            session: opened.credentials,
            attempts: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            has_finalized: false,
        })
    }

    pub(super) fn are_answered(&self) -> bool {
        self.unanswered.is_empty() && self.attempts.is_empty()
    }

    pub(super) fn lose_connections(&mut self, node: usize) {
        self.attempts.retain(|_, (at, _)| *at != node);
    }
}

impl MeteredWorld {
    pub(super) fn client_event(&mut self) {
        match self.prng.below(100) {
            0..=69 => self.write(),
            70..=79 => self.retry(),
            80..=84 if !self.logs.writes.is_empty() => {
                let number = self.prng.below(self.logs.writes.len() as u64) as usize;
                self.send_write(number);
            }
            85..=95 => self.read(),
            _ => self.change_namespace(),
        }
    }

    pub(super) fn write(&mut self) {
        let write = self.workload.next(self.site.current_period());
        self.report.linked_calls += write.calls.iter().filter(|call| call.keys.len() > 1).count() as u64;
        let number = self.logs.begin_write(write, self.site.host.now, self.site.unix_micros());
        self.clients.unanswered.insert(number);
        self.send_write(number);
    }

    /// Sends the oldest unanswered write again that has no attempt under way.
    pub(super) fn retry(&mut self) {
        let Clients { attempts, unanswered, .. } = &self.clients;
        let is_under_way =
            |number| attempts.values().any(|(_, one)| matches!(one, Attempt::Write(at) if *at == number));
        if let Some(number) = unanswered.iter().copied().find(|number| !is_under_way(*number)) {
            self.send_write(number);
        }
    }

    fn send_write(&mut self, number: usize) {
        let write = Rc::clone(&self.logs.writes[number]);
        let (credentials, sequence) = (self.clients.session, Sequence(number as u64 + 1));
        let stamp = SessionStamp { credentials, sequence, acked_up_to: Sequence(0) };
        let frame = write.frame(self.site.scope(write.role, write.period), Some(&stamp));
        self.note(|| format!("write {number} is {write:?}"));
        self.send(write.user, Attempt::Write(number), &frame);
    }

    /// Looks up the keys of a call, or lists the holds of one.
    fn read(&mut self) {
        let Some((period, call)) = self.workload.earlier_call() else { return };
        let sent_after = self.logs.last_change_of(call.keys[0].group);
        let read = Read { period, keys: call.keys, id: call.id, sent_after };
        let (scope, mut frame) = (self.site.scope(Metering::Usage, Some(period)), Vec::new());
        let attempt = if self.prng.chance(1, 2) {
            let keys = packed(read.keys.iter().map(|key| key.name()));
            let ids = packed(read.keys.iter().map(|_| read.id.name()));
            Encoder::new().within(scope).lookup(&mut frame, REQUEST_ID, &keys, &ids);
            Attempt::Lookup(read)
        } else {
            Encoder::new().control(&mut frame, REQUEST_ID, &ListHolds::new(scope, &read.keys[0].name()).into());
            Attempt::ListHolds(read)
        };
        self.send(User::Meter, attempt, &frame);
    }

    /// Only users who must be refused try to drop the metered namespace.
    fn change_namespace(&mut self) {
        let node = self.random_node();
        let Some(usage) = self.site.namespace(node, Metering::Usage) else { return };
        let (id, cleared) = (usage.id, usage.cleared);
        let closing = |change| NamespacesRequest::Closing { id, change, after: usage.closing.revision };
        let past = UnixSeconds(
            (self.site.unix_micros() / 1_000_000 / PERIOD_SECONDS - 1 - self.prng.below(2)) * PERIOD_SECONDS,
        );
        let companion = self.site.id(Metering::COMPANIONS[self.prng.below(2) as usize]);

        let (needs, request) = match self.prng.below(16) {
            0..=3 => (User::Biller, closing(ClosingChange::Close(past))),
            4 => (User::Biller, closing(ClosingChange::ForceClose(past))),
            5 | 6 => (User::Operator, closing(ClosingChange::Reopen(past))),
            7 => (User::Operator, closing(ClosingChange::ReopenAll)),
            8..=10 => {
                let change = NamespaceChange { maximum: Some(self.prng.below(150) as i64), ..Default::default() };
                (User::Operator, NamespacesRequest::Set { id, change, nonce: self.prng.bits() })
            }
            11 | 12 => (User::Operator, NamespacesRequest::Clear { id, after: cleared }),
            13 => (User::Operator, NamespacesRequest::Drop(companion)),
            _ => (User::Operator, NamespacesRequest::Drop(id)),
        };
        let is_allowed = match request {
            NamespacesRequest::Drop(dropped) => dropped != id,
            NamespacesRequest::Clear { .. } => self.prng.chance(1, 4),
            _ => self.prng.chance(3, 4),
        };
        let user = if is_allowed { needs } else { User::ALL[needs as usize - 1] };
        let mut frame = Vec::new();
        Encoder::new().namespaces(&mut frame, REQUEST_ID, &request);
        self.send(user, Attempt::Change(request, !is_allowed), &frame);
    }

    /// Asks to finalize, unless that is done or under way. The nodes save the level first, as they would when asked.
    pub(super) fn finalize(&mut self) {
        let is_under_way = self.clients.attempts.values().any(|(_, one)| matches!(one, Attempt::Finalize));
        if *self.logs.levels.start() == FormatLevel::NEWEST || self.clients.has_finalized || is_under_way {
            return;
        }
        self.logs.levels = *self.logs.levels.start()..=FormatLevel::NEWEST;
        self.site.host.hosts.iter_mut().for_each(|host| host.config.adopted_level = FormatLevel::NEWEST);
        let mut frame = Vec::new();
        Encoder::new().finalize(&mut frame, REQUEST_ID);
        self.send(User::Operator, Attempt::Finalize, &frame);
    }

    /// The address of a write's client is the number of that write.
    fn send(&mut self, user: User, attempt: Attempt, frame: &[u8]) {
        let node = self.random_node();
        if !self.site.host.down.contains(&node) {
            self.note(|| format!("{user:?} sends {attempt:?} to node {node}"));
            let address = if let Attempt::Write(number) = attempt { number.to_string() } else { String::new() };
            let connection = self.site.send(node, user, address, frame);
            self.clients.attempts.insert(connection, (node, attempt));
        }
    }

    /// Notes the writes that have their line: it names the user, and of a correction also the id and the amount.
    pub(super) fn take_audit_lines(&mut self) {
        for line in self.site.host.audit.drain(..).filter(|line| line.kind == AuditKind::Change && line.user.is_some())
        {
            let Ok(number) = line.address.parse::<usize>() else { continue };
            let write = &self.logs.writes[number];
            let content = match write.action {
                Action::Correct => format!("id {:?}, amount {},", write.calls[0].id.name(), write.calls[0].amount),
                _ => "erase".to_owned(),
            };
            self.logs.audited.extend(line.detail.contains(&content).then_some(number));
        }
    }

    pub(super) fn take_replies(&mut self) -> Result<(), String> {
        while let Some(connection) = self.site.host.frames.first().map(|(frame, _)| frame.connection) {
            let Some(&(node, _)) = self.clients.attempts.get(&connection) else {
                self.site.host.frames.remove(0);
                continue;
            };
            if let Some(reply) = self.site.take_reply(node, connection)?
                && let Some((_, attempt)) = self.clients.attempts.remove(&connection)
            {
                self.note(|| format!("{attempt:?} gets {reply:?}"));
                self.check_reply(&attempt, &reply).map_err(|what| match attempt {
                    Attempt::Write(number) => format!("{:?} gets {reply:?}: {what}", self.logs.writes[number]),
                    _ => format!("{attempt:?} gets {reply:?}: {what}"),
                })?;
            }
        }
        Ok(())
    }

    fn check_reply(&mut self, attempt: &Attempt, reply: &Reply) -> Result<(), String> {
        self.report.answered += 1;
        self.report.memory_full += u64::from(lacks_memory(reply));
        match (attempt, reply) {
            (Attempt::Write(number), _) => {
                if check_write(&self.logs, *number, reply, &mut self.report)? {
                    self.clients.unanswered.remove(number);
                }
                Ok(())
            }
            (_, Reply::Error { code, .. }) if may_pass(*code) => Ok(()),
            (Attempt::Finalize, Reply::Finalize(reply)) => {
                self.clients.has_finalized = reply.is_raised;
                Ok(())
            }
            (Attempt::Lookup(read), Reply::Get(reply)) => check_lookup(&self.logs, read, reply),
            (Attempt::ListHolds(read), Reply::Call(bytes)) => {
                check_holds(&self.logs, read, &HoldList::decode(bytes).map_err(|error| error.text)?)
            }
            (Attempt::Change(request, lacks_permission), _) => {
                let is_forbidden = matches!(reply, Reply::Error { code: ErrorCode::Forbidden, .. });
                let drops = matches!((request, reply), (NamespacesRequest::Drop(_), Reply::Namespaces(_)));
                self.report.billing_forbidden += u64::from(is_forbidden);
                self.report.namespaces_changed += u64::from(matches!(reply, Reply::Namespaces(_)));
                if is_forbidden == *lacks_permission && !drops {
                    Ok(())
                } else {
                    Err("it is the wrong verdict".to_owned())
                }
            }
            _ => Err("no rule allows for that".to_owned()),
        }
    }
}
