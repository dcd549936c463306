//! A task: one command that needs the gateway. It makes one call after another, until it can write its reply.
//!
//! A command names a sorted set, and requests name a namespace by its number. If this node knows no namespace with that
//! name, another node may have created it a moment ago, so the namespaces are looked up first. `ZINCRBY` then creates the
//! namespace, as Redis would create the set. If a shard says that the namespace was dropped, nothing was applied, and the
//! task starts again with a lookup.

use std::ops::{ControlFlow, Range};

use super::Node;
use super::command::session_word;
use super::command_table::CommandQuery;
use super::counter::command::KeyCommand;
use super::counter::plan::Plan;
use super::facts::{ConfigQuery, InfoQuery};
use super::keyspace::Keyspace;
use super::reply::{self, Effect, Failure, ReadKind};
use super::request::Call;
use super::sorted_set::{RankRange, Ranked};
use crate::types::error::ErrorCode;
use crate::types::ids::{NamespaceId, UnixMillis};
use crate::types::keys::PackedKeys;
use crate::types::namespace::{Limit, Namespace};
use crate::types::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState, Operations};
use crate::types::session::Credentials;
use crate::types::update::Update;
use crate::types::user::Right;
use crate::wire::client::Reply;
use crate::wire::resp::Replies;

/// How often a command starts again because its set was dropped or created meanwhile.
const RESTARTS_MAX: u8 = 3;

/// What a command does with its keys, or with their table.
#[derive(Debug)]
pub(super) enum Work {
    /// Adds to a count or a score.
    Add(i64),
    /// Conditional operations on one counter.
    Plan(Box<Plan>),
    /// `INCREX` below the format level that has operations.
    Bounded {
        delta: i64,
        update: Update,
    },
    /// Adds to a count, exactly once however often it is sent.
    Numbered {
        delta: i64,
        number: u64,
        credentials: Box<Credentials>,
    },
    Read(ReadKind),
    /// `ZREM`.
    Remove,
    /// `DEL` and `EXISTS`.
    Keyspace(Keyspace),
    /// Reads the highest counts, or the trending keys of the last seconds.
    Top {
        k: u32,
        last_seconds: Option<u32>,
    },
    /// Reads the number of keys.
    Size,
    /// Reads the highest scores from one position to another.
    Range(RankRange),
    /// Opens a session for numbered increments.
    OpenSession,
    /// Finds out whether a numbered increment was applied, and cancels it if not.
    Resolve {
        number: u64,
        credentials: Box<Credentials>,
    },
    Info(Box<InfoQuery>),
    Config(ConfigQuery),
    Commands(CommandQuery),
}

/// A kind of write. Those of one kind in a wave share a request, so they are applied in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedWrite {
    Update(Update),
    Operation,
}

impl Work {
    pub(super) fn delta(&self) -> i64 {
        match self {
            Work::Add(delta) | Work::Bounded { delta, .. } | Work::Numbered { delta, .. } => *delta,
            _ => 0,
        }
    }

    /// The kind of write that its first request is, if others can share that request.
    pub(super) fn shared_write(&self) -> Option<SharedWrite> {
        match self {
            Work::Add(_) => Some(SharedWrite::Update(Update::Add)),
            Work::Bounded { update, .. } => Some(SharedWrite::Update(*update)),
            Work::Remove => Some(SharedWrite::Update(Update::Delete)),
            Work::Plan(plan) if plan.writes => Some(SharedWrite::Operation),
            Work::Keyspace(keyspace) if keyspace.is_operation => Some(SharedWrite::Operation),
            _ => None,
        }
    }

    /// Whether both can be in one wave, whatever their keys are.
    pub(super) fn never_conflicts_with(&self, other: &Work) -> bool {
        match (self, other) {
            (Work::Read(_), Work::Read(_)) => true,
            // It may go on to drop a set.
            (Work::Keyspace(_), _) | (_, Work::Keyspace(_)) => false,
            _ => self.shared_write().is_some_and(|write| other.shared_write() == Some(write)),
        }
    }

    /// Lets an increment or a delete of one counter share a request with operations.
    pub(super) fn become_operation(&mut self, key: &[u8]) {
        match self {
            Work::Add(delta) => *self = Work::Plan(Box::new(Plan::command(key, KeyCommand::Add(*delta), &mut 0))),
            Work::Keyspace(keyspace) => keyspace.is_operation = keyspace.deletes,
            _ => {}
        }
    }

    /// Adds its share of a [`Call::Operate`].
    pub(super) fn push_operations(&self, key: &[u8], operations: &mut Operations) {
        match self {
            Work::Plan(plan) => plan.operations().for_each(|cases| operations.push(key, cases)),
            _ => operations.push(key, &[Case::new(Guard::Always, CountEffect::Delete, DeadlineEffect::Keep)]),
        }
    }

    /// How many results a request has for each of its keys.
    pub(super) fn results_per_key(&self) -> usize {
        match self {
            Work::Plan(plan) if plan.writes => plan.operations().len(),
            _ => 1,
        }
    }

    /// Whether the reply can be much longer than the command.
    pub(super) fn has_long_reply(&self) -> bool {
        matches!(self, Work::Top { .. } | Work::Range(_) | Work::Info(_) | Work::Commands(_))
    }

    /// Whether it is about this node alone.
    pub(super) fn is_about_node(&self) -> bool {
        matches!(self, Work::Info(_) | Work::Config(_) | Work::Commands(_))
    }

    fn effect(&self) -> Effect {
        match self {
            Work::Add(_) | Work::Bounded { .. } => Effect::Counts,
            Work::Plan(plan) => plan.effect(),
            Work::Numbered { .. } => Effect::CountsOnce,
            Work::Remove => Effect::Deletes,
            Work::Resolve { .. } => Effect::Resolves,
            _ => Effect::Reads,
        }
    }
}

/// The set and the keys of a command. A name or key that cannot exist is empty.
pub(super) struct Arguments<'a> {
    pub(super) set: Option<&'a [u8]>,
    pub(super) words: &'a PackedKeys,
    /// Where the keys are in `words`.
    pub(super) keys: Range<u32>,
}

impl<'a> Arguments<'a> {
    pub(super) fn key(&self, position: usize) -> &'a [u8] {
        self.words.key(self.keys.start as usize + position)
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let words = self.words;
        self.keys.clone().map(move |at| words.key(at as usize))
    }

    /// The keys that requests carry.
    pub(super) fn valid_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.keys().filter(|key| !key.is_empty())
    }
}

/// What a task knows when it makes a call.
pub(super) struct Context<'a> {
    pub(super) node: &'a dyn Node,
    /// Whether the node knows all namespaces that existed when the command came.
    pub(super) has_looked_up: bool,
}

impl Context<'_> {
    /// The set with this name, if the user may read it.
    pub(super) fn set(&self, name: &[u8]) -> Option<&Namespace> {
        self.node.namespace(std::str::from_utf8(name).ok()?).filter(|_| self.may(Right::Read, name))
    }

    /// Whether the user has a right in the set with this name.
    pub(super) fn may(&self, right: Right, name: &[u8]) -> bool {
        self.node.may(right, Some(&String::from_utf8_lossy(name)))
    }
}

/// What a request has done with one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyResult {
    pub(super) code: ErrorCode,
    /// The count. For an operation, that before it.
    pub(super) value: i64,
    pub(super) deadline: Option<UnixMillis>,
    /// The time of the operation, or of a read that has found a deadline.
    pub(super) time: UnixMillis,
}

impl KeyResult {
    pub(super) const MISSING: KeyResult = KeyResult::of(ErrorCode::NoKey, 0);

    pub(super) const fn of(code: ErrorCode, value: i64) -> KeyResult {
        KeyResult { code, value, deadline: None, time: UnixMillis(0) }
    }

    /// The key as a read or an operation has found it.
    pub(super) fn state(&self) -> Option<KeyState> {
        (self.code == ErrorCode::Ok).then_some(KeyState { count: self.value, deadline: self.deadline })
    }
}

/// A task's share of an answer.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// A result for each of its keys, and the namespace's limit if that refused any.
    Keys(&'a [KeyResult], Option<Limit>),
    Reply(&'a Reply),
    Failed(&'a Failure),
}

/// A command that needs the gateway.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) work: Work,
    /// Whether what the node knows of the set is out of date.
    is_stale: bool,
    restarts: u8,
}

impl Task {
    pub(super) fn new(work: Work) -> Task {
        Task { work, is_stale: false, restarts: 0 }
    }

    /// The next call. `None` if it has written its reply instead.
    pub(super) fn call(
        &mut self,
        arguments: &Arguments<'_>,
        context: &Context<'_>,
        replies: &mut Replies<'_>,
    ) -> Option<Call> {
        let right = if self.work.effect() == Effect::Reads { Right::Read } else { Right::Count };
        if arguments.set.is_some_and(|name| !context.may(right, name)) {
            replies.error(&Failure::lacks(right).text(self.work.effect()));
            return None;
        }
        let namespace = match arguments.set.map(|name| (name, context.set(name))) {
            None => NamespaceId::DEFAULT,
            Some(_) if self.is_stale => return Some(Call::Lookup),
            Some((_, Some(namespace))) => namespace.id,
            Some((_, None)) if !context.has_looked_up => return Some(Call::Lookup),
            Some((name, None)) if matches!(self.work, Work::Add(_)) => {
                return Some(Call::Create(String::from_utf8_lossy(name).into_owned()));
            }
            Some((_, None)) => {
                match self.work {
                    Work::Read(kind) => reply::read(kind, &vec![KeyResult::MISSING; arguments.keys.len()], replies),
                    Work::Range(_) => replies.array(0),
                    _ => replies.integer(0),
                }
                return None;
            }
        };
        Some(match &mut self.work {
            Work::Add(_) => Call::Write(namespace, Update::Add),
            Work::Plan(plan) => {
                let Some(key) = arguments.keys().next() else {
                    plan.reply(&[KeyResult::MISSING], replies);
                    return None;
                };
                // No lookup: a rate limiter would then need the meta shard for each missing key.
                plan.names_set = plan.applies_to_sets() && context.set(key).is_some();
                if plan.writes { Call::Operate } else { Call::Read(namespace) }
            }
            Work::Bounded { update, .. } => Call::Write(namespace, *update),
            Work::Remove => Call::Write(namespace, Update::Delete),
            Work::Numbered { number, credentials, .. } => Call::Numbered(**credentials, *number),
            Work::Read(_) => Call::Read(namespace),
            Work::Keyspace(keyspace) => return keyspace.call(arguments, context, replies),
            Work::Top { k, last_seconds } => Call::Top { namespace, k: *k, last_seconds: *last_seconds },
            Work::Size => Call::size_of(namespace),
            Work::Range(range) => Call::Top { namespace, k: range.asked, last_seconds: None },
            Work::OpenSession => Call::OpenSession,
            Work::Resolve { number, credentials } => Call::Resolve(**credentials, *number),
            Work::Info(info) => info.call(context.node),
            Work::Config(_) => Call::Status,
            Work::Commands(query) => {
                query.answer(replies);
                return None;
            }
        })
    }

    /// Takes the outcome of its call. Breaks if it has written its reply.
    pub(super) fn take(
        &mut self,
        call: &Call,
        outcome: Outcome<'_>,
        arguments: &Arguments<'_>,
        replies: &mut Replies<'_>,
    ) -> ControlFlow<()> {
        if *call == Call::Operate && self.retries_without_room(outcome) {
            return ControlFlow::Continue(());
        }
        if let Work::Keyspace(keyspace) = &mut self.work {
            return keyspace.take(call, outcome, arguments, replies);
        }
        if arguments.set.is_some() && self.must_restart(call, outcome) {
            return ControlFlow::Continue(());
        }
        let effect = self.work.effect();
        match (&mut self.work, outcome) {
            (_, Outcome::Reply(Reply::Namespaces(_))) if *call == Call::Lookup => {
                self.is_stale = false;
                return ControlFlow::Continue(());
            }
            (_, Outcome::Reply(Reply::Namespaces(_))) => {
                replies.error(&Failure::Code(ErrorCode::NoNamespace).text(effect));
            }
            // The command itself was not sent.
            (_, Outcome::Failed(Failure::Code(ErrorCode::Unknown)))
                if matches!(call, Call::Lookup | Call::Create(_)) =>
            {
                replies.error(&Failure::Late.text(effect));
            }
            (Work::Info(info), outcome) => return info.take(call, outcome, replies),
            (Work::Range(range), Outcome::Reply(Reply::TopK(top))) => match range.of(top) {
                Ranked::Wider(wider) => {
                    *range = wider;
                    return ControlFlow::Continue(());
                }
                Ranked::Refused(text) => replies.error(text),
                Ranked::Members(members) => reply::members(&members, range.with_scores, replies),
            },
            (_, Outcome::Failed(failure)) => replies.error(&failure.text(effect)),
            (work, outcome) => write_reply(work, outcome, arguments.set.is_some(), replies),
        }
        ControlFlow::Break(())
    }

    /// A full shard refuses all its operations of a request if any needs room. Those that create no key are sent once more,
    /// without the others. Otherwise a pipeline could neither free memory nor let a key expire.
    fn retries_without_room(&mut self, outcome: Outcome<'_>) -> bool {
        let code = match outcome {
            Outcome::Failed(Failure::Code(code)) | Outcome::Keys([KeyResult { code, .. }, ..], _) => *code,
            _ => return false,
        };
        let retries = matches!(code, ErrorCode::MemoryFull | ErrorCode::DiskFull)
            && self.restarts == 0
            && !matches!(&self.work, Work::Plan(plan) if plan.operations().flatten().any(Case::creates));
        self.restarts += u8::from(retries);
        retries
    }

    /// Whether the set was dropped or created, so that the command has to start again.
    fn must_restart(&mut self, call: &Call, outcome: Outcome<'_>) -> bool {
        let is_stale = match (call, outcome) {
            (Call::Create(_), Outcome::Reply(_)) => false,
            // An operator may have been faster, with other settings.
            (Call::Create(_), Outcome::Failed(Failure::Refused(_))) if self.restarts == 0 => true,
            (_, Outcome::Failed(Failure::Code(ErrorCode::NoNamespace))) => true,
            (_, Outcome::Keys(results, _)) if results.iter().all(|key| key.code == ErrorCode::NoNamespace) => true,
            _ => return false,
        };
        (self.is_stale, self.restarts) = (is_stale, self.restarts + 1);
        self.restarts <= RESTARTS_MAX
    }
}

/// Writes the reply to a command whose last request was answered.
fn write_reply(work: &Work, outcome: Outcome<'_>, is_score: bool, replies: &mut Replies<'_>) {
    match (work, outcome) {
        (Work::Add(_) | Work::Numbered { .. }, Outcome::Keys(&[KeyResult { code, value, .. }], limit)) => match code {
            ErrorCode::Ok if is_score => replies.score(value),
            ErrorCode::Ok => replies.integer(value),
            ErrorCode::OutOfBounds if let Some(limit) = limit => {
                replies.error(&format!("ERR {}: {}", code.cause(), limit.explain(value)));
            }
            code => replies.error(&Failure::Code(code).text(work.effect())),
        },
        (Work::Bounded { delta, update }, Outcome::Keys(&[result], _)) => {
            reply::bounded(*delta, *update, result, replies);
        }
        (Work::Plan(plan), Outcome::Keys(results, _)) => plan.reply(results, replies),
        (Work::Read(kind), Outcome::Keys(results, _)) => reply::read(*kind, results, replies),
        (Work::Remove, Outcome::Keys(results, _)) => match reply::deleted(results) {
            Ok(count) => replies.integer(count),
            Err(text) => replies.error(&text),
        },
        (Work::Top { .. }, Outcome::Reply(Reply::TopK(top))) => reply::top(top, replies),
        (Work::Size, Outcome::Reply(Reply::TopK(top))) => match top.totals {
            Some(totals) => replies.integer(totals.keys.try_into().unwrap_or(i64::MAX)),
            None => replies.error(reply::NO_TOTALS),
        },
        (Work::OpenSession, Outcome::Reply(Reply::OpenSession(opened))) => {
            replies.string(session_word(&opened.credentials).as_bytes());
        }
        (Work::Resolve { .. }, Outcome::Reply(Reply::Resolve(resolved))) => reply::resolution(resolved, replies),
        (Work::Config(query), Outcome::Reply(Reply::Status(status))) => query.answer(status, replies),
        _ => replies.error(&Failure::Code(ErrorCode::Unknown).text(work.effect())),
    }
}
