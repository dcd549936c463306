//! A task: one command that needs the gateway. It makes one call after another, until it can write its reply.
//!
//! A command names a sorted set, and requests name a namespace by its number. If this node knows no namespace with that
//! name, another node may have created it a moment ago, so the namespaces are looked up first. `ZINCRBY` and `ZADD`
//! then create the namespace, as Redis would create the set. If a shard says that the namespace was dropped, nothing
//! was applied, and the task starts again with a lookup. Commands on counters find a login namespace in the same way,
//! but never create it.

mod merging;
mod ranking;

use std::ops::ControlFlow;

use super::event::NO_NAMESPACE;
use super::node::{Context, may_be_companion, period_start};
use super::reply::{self, Failure, KeyResult, NO_MEMORY, Outcome, ReadKind};
use super::request::{Arguments, Call};
use super::sorted_set::around;
use super::sorted_set::query::{Found, Query};
use super::sorted_set::timeline::Moment;
use super::throttle;
use super::unsupported::is_tie_breaker;
use super::words::session_word;
use super::work::Work;
use dkc_types::error::ErrorCode;
use dkc_types::ids::NamespaceId;
use dkc_types::load::{Load, RefusalReason};
use dkc_types::metering::Metering;
use dkc_types::namespace::{Limit, Namespace};
use dkc_types::one_shard::NO_ROOM;
use dkc_types::update::Update;
use dkc_types::user::Right;
use dkc_wire::client::Reply;
use dkc_wire::resp::Replies;

/// How often a command starts again because its set was dropped or created meanwhile.
const RESTARTS_MAX: u8 = 3;

/// The error for `AT` without periods. An empty reply would look like a period without counts.
const NO_PERIODS: &str = "ERR AT needs a sorted set with periods; `dkc namespace create NAME --every day` creates one";

/// How a command is sent (`merging`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// In a request of its own kind.
    Own,
    /// As an operation. This is always correct for the increment of a counter.
    Operation,
    /// As an operation, until its batch separates.
    Merged,
    /// It is a read whose operation was refused.
    Refused,
}

/// Whether a read of a ranking may share its wave and its request with others of its set (`sorted_set::list`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    /// It may not, or it is another command.
    Alone,
    /// Its reply is short, so it is sent with its wave.
    Short,
    /// It reads rows, or follows a read that does. It is sent when the earlier commands are under way.
    Long,
}

/// Whether all keys of a call were refused, each with such a code.
fn is_refused_for(outcome: Outcome<'_>, is_meant: impl Fn(ErrorCode) -> bool) -> bool {
    match outcome {
        Outcome::Failed(Failure::Code(code)) => is_meant(*code),
        Outcome::Keys(results, _) => !results.is_empty() && results.iter().all(|result| is_meant(result.code)),
        _ => false,
    }
}

/// A command that needs the gateway.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) work: Work,
    /// Whether what the node knows of the set is out of date.
    is_stale: bool,
    pub(super) form: Form,
    /// The results of a merged read that only some shards have refused.
    read_before: Box<[KeyResult]>,
    restarts: u8,
    /// Whether its namespace lives in one shard.
    is_in_one_shard: bool,
    pub(super) listing: Listing,
    /// The point of a merged rank among the writes of its wave, once these are answered.
    pub(super) moment: Option<Box<Moment>>,
}

impl Task {
    pub(super) fn new(work: Work) -> Task {
        Task {
            work,
            is_stale: false,
            form: Form::Own,
            read_before: Box::default(),
            restarts: 0,
            is_in_one_shard: false,
            listing: Listing::Alone,
            moment: None,
        }
    }

    /// The name of the namespace that its next call needs. `None` for the default namespace, and if it needs none.
    fn namespace_name<'a>(&self, arguments: &Arguments<'a>) -> Option<&'a [u8]> {
        let needs_counters = |name: &&[u8]| match &self.work {
            Work::Plan(_) => !arguments.keys.is_empty(),
            Work::Keyspace(keyspace) => {
                keyspace.needs_counters() && (keyspace.deletes || arguments.keys().any(|key| key != *name))
            }
            Work::OpenSession | Work::Resolve { .. } => false,
            work => !work.is_about_node(),
        };
        arguments.set.or_else(|| arguments.login_namespace.filter(needs_counters))
    }

    /// Finds the namespace with this name. Otherwise breaks with the call that comes first, or with `None` after its
    /// reply.
    fn find_namespace<'c>(
        &self,
        name: &[u8],
        arguments: &Arguments<'_>,
        context: &'c Context<'_>,
        replies: &mut Replies<'_>,
        load: &mut Load,
    ) -> ControlFlow<Option<Call>, &'c Namespace> {
        match context.set(name) {
            _ if self.is_stale => return ControlFlow::Break(Some(Call::Lookup)),
            Some(namespace) => return ControlFlow::Continue(namespace),
            None if !context.has_looked_up => return ControlFlow::Break(Some(Call::Lookup)),
            None => {}
        }

        // The namespace does not exist. A missing sorted set is empty, as in Redis.
        let name = String::from_utf8_lossy(name);
        let mut refuse = |text: &str| {
            load.refuse(RefusalReason::Namespace, self.keys(arguments));
            replies.refusal(text);
        };
        match self.work {
            _ if arguments.set.is_none() => refuse(&format!(
                "ERR the namespace of this login does not exist: '{name}'; `dkc namespace create` creates it"
            )),
            Work::Add(_) | Work::SetScores(_) | Work::Member(_) if self.work.creates() => {
                return ControlFlow::Break(Some(Call::Create(name.into_owned())));
            }
            _ if self.work.read_time().is_some() => refuse(NO_PERIODS),
            Work::Read(kind, _) => reply::read(kind, &vec![KeyResult::MISSING; arguments.keys.len()], replies),
            Work::Range(_) | Work::Scores(_) => replies.array(0),
            Work::Around(_) => replies.nil_array(),
            Work::Member(ref commands) => commands.reply(&self.work, &[KeyResult::MISSING], None, replies),
            Work::SetScores(ref scores) if scores.increments => replies.nil(),
            Work::Rank(ref rank) => rank.reply(None, replies),
            Work::Event(_) | Work::Lookup(_) => refuse(NO_NAMESPACE),
            _ => replies.integer(0),
        }
        ControlFlow::Break(None)
    }

    /// The next call. `None` if it has written its reply instead.
    pub(super) fn call(
        &mut self,
        arguments: &Arguments<'_>,
        context: &Context<'_>,
        replies: &mut Replies<'_>,
        load: &mut Load,
    ) -> Option<Call> {
        let name = self.namespace_name(arguments);

        // The gateway refuses a request as a whole, so a command that needs `count` must not join the increments of a
        // user without it. A named namespace must not even be looked up without the permission.
        let right = self.work.right();
        let is_allowed = match name {
            Some(name) => context.may(right, name),
            None => right != Right::Count || context.node.may(right, None),
        };
        if !is_allowed {
            load.refuse(RefusalReason::Right, self.keys(arguments));
            let is_companion = name.is_some_and(|name| may_be_companion(context.node, name));
            Failure::lacks(if is_companion { right.in_companion() } else { right }).write(self.work.effect(), replies);
            return None;
        }

        let set = match name.map(|name| self.find_namespace(name, arguments, context, replies, load)) {
            None => None,
            Some(ControlFlow::Continue(namespace)) => Some(namespace),
            Some(ControlFlow::Break(call)) => return call,
        };
        if set.is_some_and(|set| set.periods.is_some())
            && let Some(refusal) = self.work.refusal_with_periods()
        {
            replies.refusal(refusal);
            return None;
        }
        if let Some(set) = set.filter(|set| set.metering != Metering::Off)
            && let Some(refusal) = self.work.refusal_by_role(set.metering, arguments.keys())
        {
            replies.refusal(&format!("ERR {refusal}"));
            return None;
        }
        let namespace = set.map_or(NamespaceId::DEFAULT, |set| set.id);
        self.is_in_one_shard = set.is_some_and(|set| set.is_one_shard);

        // A call has the start of its period, so that the reads of one period share a request.
        let time = self.work.read_time();
        let period = set.zip(time).and_then(|(set, time)| period_start(context.node, set, time));
        if time.is_some() && period.is_none() {
            replies.refusal(NO_PERIODS);
            return None;
        }

        Some(match &mut self.work {
            Work::Add(_) => Call::Write(namespace, Update::Add),
            Work::Plan(plan) => {
                let Some(key) = arguments.keys().next() else {
                    plan.reply(&[KeyResult::MISSING], None, replies);
                    return None;
                };
                // No lookup: a rate limiter would then need the meta shard for each missing key.
                plan.names_set = plan.applies_to_sets() && context.set(key).is_some();
                if plan.writes { Call::Operate(namespace) } else { Call::Read(namespace, None) }
            }
            Work::Throttle(_) | Work::SetScores(_) => Call::Operate(namespace),
            Work::Remove => Call::Write(namespace, Update::Delete),
            Work::Numbered { number, credentials, .. } => Call::Numbered(namespace, **credentials, *number),
            Work::Event(event) => {
                let call = event.call(context.node, set, arguments.keys.len() > 1);
                return call.inspect_err(|text| replies.refusal(text)).ok();
            }
            Work::Lookup(lookup) => {
                return lookup.call(context.node, set).inspect_err(|text| replies.refusal(text)).ok();
            }
            Work::Read(..) if self.listing == Listing::Alone => Call::Read(namespace, period),
            Work::Read(..) => Call::Query(namespace, period, Query::Rank),
            Work::Keyspace(keyspace) => return keyspace.call(namespace, arguments, context, replies, load),
            Work::Top { k, last_seconds } => {
                Call::Top { namespace, at: None, k: *k, last_seconds: *last_seconds, keys_only: true }
            }
            Work::Size(_) if arguments.set.is_none() => Call::counters_in(namespace),
            Work::Size(_) | Work::Range(_) | Work::Rank(_) | Work::Count(_) | Work::Scores(_) | Work::Around(_) => {
                self.ranking_call(namespace, period, arguments)
            }
            Work::Trim(trim) => trim.call(namespace),
            Work::Member(commands) if commands.writes() => Call::Operate(namespace),
            Work::Member(_) => Call::Read(namespace, None),
            Work::OpenSession => Call::OpenSession,
            Work::Resolve { number, credentials } => Call::Resolve(**credentials, *number),
            Work::Info(info) => info.call(context.node),
            Work::Config(_) => Call::Status,
            Work::Commands(query) => {
                let start = replies.out.len();
                query.answer(replies);
                // Nothing has reserved memory for this reply, which can be a thousand times as long as its command.
                if !context.node.has_room_for(replies.out.len() - start) {
                    replies.out.truncate(start);
                    replies.error(NO_MEMORY);
                }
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
        if self.note_refused_read(call, outcome) || (self.listing != Listing::Alone && self.reads_again(call, outcome))
        {
            return ControlFlow::Continue(());
        }
        if matches!(call, Call::Operate(_)) && self.retries_without_room(outcome) {
            return ControlFlow::Continue(());
        }
        if self.namespace_name(arguments).is_some() && self.must_restart(call, outcome) {
            return ControlFlow::Continue(());
        }

        if self.is_in_one_shard && self.work.creates() && is_refused_for(outcome, |code| code == ErrorCode::MemoryFull)
        {
            replies.error(&format!("OOM {NO_ROOM}"));
            return ControlFlow::Break(());
        }

        let effect = self.work.effect();
        match (&mut self.work, outcome) {
            (work, Outcome::Reply(Reply::Namespaces(_))) if *call == Call::Lookup => {
                if let Work::Keyspace(keyspace) = work {
                    keyspace.note_lookup();
                }
                self.is_stale = false;
                return ControlFlow::Continue(());
            }
            (Work::Keyspace(keyspace), outcome) => return keyspace.take(call, outcome, arguments, replies),
            (_, Outcome::Reply(Reply::Namespaces(_))) => {
                Failure::Code(ErrorCode::NoNamespace).write(effect, replies);
            }
            // The command itself was not sent.
            (_, Outcome::Failed(Failure::Code(ErrorCode::Unknown)))
                if matches!(call, Call::Lookup | Call::Create(_)) =>
            {
                Failure::Late.write(effect, replies);
            }
            (Work::Info(info), outcome) => return info.take(call, outcome, replies),
            (Work::Event(event), outcome) => return event.take(call, outcome, replies),
            (Work::Trim(trim), outcome) => return trim.take(call, outcome, replies),
            (Work::Range(range), Outcome::Found(Found::Rows(rows))) => return range.take_rows(rows, replies),
            (Work::Scores(range), Outcome::Found(Found::Rows(rows))) => return range.take_rows(rows, replies),
            (Work::Rank(rank), outcome) => rank.take(outcome, replies),
            (Work::Range(range), Outcome::Reply(_) | Outcome::Rows(_)) => return range.take(call, outcome, replies),
            (_, Outcome::Failed(failure)) => failure.write(effect, replies),
            (work, outcome) => write_reply(work, outcome, arguments.set.is_some(), replies),
        }
        ControlFlow::Break(())
    }

    /// Whether a healthy client sends this command and expects that it may fail, so that its refusal is not counted.
    pub(super) fn is_probe(&self, arguments: &Arguments<'_>) -> bool {
        match &self.work {
            Work::Read(ReadKind::Get, _) => arguments.keys().any(is_tie_breaker),
            // `move_from_redis.py` sends it with and without `AT`, to find out whether a namespace has periods.
            Work::Event(event) => event.delta == 0 && event.id == b"probe",
            _ => false,
        }
    }

    /// Its keys, as the load of its user. A transaction has its key once for each command.
    fn keys(&self, arguments: &Arguments<'_>) -> usize {
        arguments.keys.len() * self.work.results_per_key()
    }

    /// Counts the refused keys in the outcome that has ended the command. Earlier outcomes were only its steps.
    #[inline]
    pub(super) fn count_refusals(&self, outcome: Outcome<'_>, arguments: &Arguments<'_>, load: &mut Load) {
        match (&self.work, outcome) {
            // Its last request has only read the time.
            (Work::Event(event), _) if event.refused_period.is_some() => load.refuse(RefusalReason::Namespace, 1),
            (Work::Throttle(throttle), Outcome::Keys([result], _)) if result.was_taken() => {
                if throttle.lacks_tokens(result.state(), result.time) {
                    load.refuse(RefusalReason::Bucket, 1);
                }
            }
            (work, Outcome::Keys(results, _)) => {
                results.iter().for_each(|result| load.note(result.code, 1));
                if let Work::Plan(plan) = work {
                    plan.count_own_bounds(results, load);
                }
            }
            (_, Outcome::Failed(failure)) => failure.count(self.keys(arguments), load),
            (_, Outcome::Reply(_) | Outcome::Rows(_) | Outcome::Found(_)) => {}
        }
    }

    /// A full shard refuses all its operations of a request if any needs room. Those that create no key are sent once
    /// more, without the others. Otherwise a pipeline could neither free memory nor let a key expire.
    fn retries_without_room(&mut self, outcome: Outcome<'_>) -> bool {
        let is_full = |code| matches!(code, ErrorCode::MemoryFull | ErrorCode::DiskFull);
        // A command that was applied in part cannot be sent again: its reply would miss the first changes.
        let retries = is_refused_for(outcome, is_full) && self.restarts == 0 && !self.work.creates();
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
        self.is_stale = is_stale;
        self.restarts += 1;
        self.restarts <= RESTARTS_MAX
    }
}

/// Writes the reply to a command on one member, from the result of its operation.
pub(super) fn write_member_reply(work: &Work, result: KeyResult, limit: Option<Limit>, replies: &mut Replies<'_>) {
    write_reply(work, Outcome::Keys(&[work.after_operation(result)], limit), true, replies);
}

/// Writes the reply to a command whose last request was answered.
fn write_reply(work: &Work, outcome: Outcome<'_>, is_score: bool, replies: &mut Replies<'_>) {
    match (work, outcome) {
        // Commands on keys have a result for each key.
        (Work::Add(delta) | Work::Numbered { delta, .. }, Outcome::Keys(&[result], limit)) => match result.code {
            ErrorCode::Ok if is_score => replies.score(result.value),
            ErrorCode::Ok => replies.integer(result.value),
            ErrorCode::OutOfBounds => replies.error(&reply::refused_count(&result, Some(*delta), limit)),
            code => Failure::Code(code).write(work.effect(), replies),
        },
        (Work::Plan(plan), Outcome::Keys(results, limit)) => plan.reply(results, limit, replies),
        (Work::Throttle(throttle), Outcome::Keys(&[result], _)) => throttle::reply(*throttle, result, replies),
        (Work::SetScores(scores), Outcome::Keys(results, limit)) => scores.reply(results, limit, replies),
        (Work::Member(commands), Outcome::Keys(results, limit)) => commands.reply(work, results, limit, replies),
        (Work::Around(_), Outcome::Keys(..)) => replies.nil_array(),
        (Work::Read(kind, _), Outcome::Keys(results, _)) => reply::read(*kind, results, replies),
        (Work::Lookup(lookup), Outcome::Keys(&[result], limit)) if result.was_taken() => {
            lookup.reply(result, limit, replies);
        }
        (Work::Remove, Outcome::Keys(results, _)) => match reply::deleted(results) {
            Ok(count) => replies.integer(count),
            Err(text) => replies.error(&text),
        },

        // The others get the gateway's whole reply.
        (Work::Top { .. }, Outcome::Reply(Reply::TopK(top))) => reply::top(top, replies),
        (Work::Size(_), Outcome::Reply(Reply::TopK(top))) => {
            replies.integer(top.totals.keys.try_into().unwrap_or(i64::MAX));
        }
        (Work::Size(_) | Work::Count(_), Outcome::Found(Found::Members(members))) => {
            replies.integer(members.cast_signed());
        }
        (Work::Read(..), Outcome::Found(Found::Standing(standing))) => match standing {
            Some(standing) => replies.score(standing.score),
            None => replies.nil(),
        },
        (Work::Around(_), Outcome::Found(Found::Rows(rows))) => around::reply(rows, replies),
        (Work::OpenSession, Outcome::Reply(Reply::OpenSession(opened))) => {
            replies.string(session_word(&opened.credentials).as_bytes());
        }
        (Work::Resolve { .. }, Outcome::Reply(Reply::Resolve(resolved))) => reply::resolution(resolved, replies),
        (Work::Config(query), Outcome::Reply(Reply::Status(status))) => query.answer(status, replies),

        // The answer does not fit the command.
        _ => Failure::Code(ErrorCode::Unknown).write(work.effect(), replies),
    }
}
