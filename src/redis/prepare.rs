//! Turns the words of commands on one counter, of scripts and of transactions into plans.
//!
//! A transaction has one operation for each command, all on one key and in one request. A shard applies them in one log
//! entry. Keys that happen to share a shard are refused too: they would stop working after a split.

use std::borrow::Cow;
use std::mem;
use std::sync::Arc;

use super::command::Command;
use super::command_table::{self, CommandEntry};
use super::counter::cache::OperationCache;
use super::counter::command::Returned;
use super::counter::plan::KeyedPlan;
use super::counter::syntax::{ONE_KEY, Rejection};
use super::node::Node;
use super::parse::{self, sorted_set::ERRORS_OF_REDIS};
use super::reply::{Effect, Failure};
use super::request::Size;
use super::script::{HeldScripts, NO_SCRIPT, STEPS_MAX, ScriptCall, Scripts};
use super::sorted_set::transaction::Member;
use super::unsupported;
use super::words::{Refusal, checked_key, readable, wrong_arity};
use super::work::{MemberCommands, Work};
use dkc_types::limits::{NAMESPACE_NAME_BYTES_MAX, REQUEST_BYTES_MAX};
use dkc_types::user::Right;
use dkc_wire::resp::WordsOf;

/// Maximum number of commands in a transaction.
pub(super) const TRANSACTION_COMMANDS_MAX: usize = 1_024;
/// How much work the scripts of a transaction may take. Their replies are computed without a pause.
const TRANSACTION_STEPS_MAX: usize = 16 * STEPS_MAX;
/// An open transaction that takes more memory than this is large.
const SMALL_TRANSACTION_BYTES_MAX: usize = 32 << 10;
/// How many large transactions the connections of a store may have open.
pub(super) const LARGE_TRANSACTIONS_MAX: usize = 32;

const ONE_COUNTER_OR_MEMBER: &str = "a transaction can only count, set and expire one counter, or use ZADD, ZINCRBY, \
                                     ZREM and ZSCORE on one member of a sorted set";
const QUEUED: Returned = Returned::Status(Cow::Borrowed("QUEUED"));
const USE_A_PIPELINE: &str = "send a pipeline without MULTI (redis-py: pipeline(transaction=False))";

/// Counts the large transactions of a store. Each holds a clone until it ends, or until its connection does.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeTransactions(Arc<()>);

impl LargeTransactions {
    fn permit(&self) -> Result<LargeTransactions, Refusal> {
        if Arc::strong_count(&self.0) > LARGE_TRANSACTIONS_MAX {
            return Err("UNAVAILABLE too many large transactions are open; try again, or send smaller ones".into());
        }
        Ok(self.clone())
    }
}

/// The commands of a transaction.
#[derive(Debug)]
pub(super) enum Queued {
    /// They are about one counter, or about no key so far.
    Counter(KeyedPlan<'static>),
    Member(Member, Box<MemberCommands>),
}

impl Queued {
    fn size(&self) -> Size {
        match self {
            Queued::Counter(plan) => plan.size(),
            Queued::Member(member, commands) => commands.size(&member.name),
        }
    }
}

/// The commands since `MULTI`.
#[derive(Debug)]
pub(super) enum Transaction {
    Open {
        queued: Queued,
        scripts: HeldScripts,
        steps: usize,
        /// Once it is large.
        permit: Option<LargeTransactions>,
    },
    /// A command was refused with this error, so `EXEC` applies nothing.
    Failed(Refusal),
}

impl Transaction {
    pub(super) fn new() -> Transaction {
        Transaction::Open {
            queued: Queued::Counter(KeyedPlan::transaction()),
            scripts: HeldScripts::default(),
            steps: 0,
            permit: None,
        }
    }

    /// Notes that a command was refused.
    pub(super) fn fail(&mut self, error: &Refusal) {
        if matches!(self, Transaction::Open { .. }) {
            *self = Transaction::Failed(error.clone());
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Transaction::Open { queued: Queued::Counter(plan), scripts, .. } => {
                plan.plan.memory_bytes() + scripts.bytes
            }
            Transaction::Open { queued: Queued::Member(_, commands), scripts, .. } => commands.bytes + scripts.bytes,
            _ => 0,
        }
    }

    /// The sorted set that its commands are about, if any.
    pub(super) fn set(&self) -> Option<&[u8]> {
        if let Transaction::Open { queued: Queued::Member(member, _), .. } = self { Some(&member.set) } else { None }
    }

    /// What `EXEC` takes of a request.
    pub(super) fn size(&self) -> Option<Size> {
        if let Transaction::Open { queued, .. } = self { Some(queued.size()) } else { None }
    }

    /// What `EXEC` runs, or its error. Many libraries show only this error, so it repeats what is not supported.
    pub(super) fn end(self) -> Result<Queued, String> {
        const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors";
        match self {
            Transaction::Open { queued, .. } => Ok(queued),
            Transaction::Failed(error) => Err(match error.strip_prefix("UNSUPPORTED ") {
                Some(why) => format!("{ABORTED}: {why}"),
                None => format!("{ABORTED}."),
            }),
        }
    }

    fn append(&mut self, next: KeyedPlan<'_>, large: &LargeTransactions) -> Result<(), Refusal> {
        let Transaction::Open { queued, scripts, steps, .. } = self else { return Ok(()) };
        *steps += next.plan.steps();
        scripts.add(next.plan.invocations());
        match (queued, &next.key) {
            (Queued::Counter(KeyedPlan { key: Some(key), .. }), Some(next)) if **key != **next => {
                return Err(format!("UNSUPPORTED {ONE_KEY}; {USE_A_PIPELINE}").into());
            }
            (Queued::Counter(plan), _) => plan.append(next),
            (Queued::Member(_, commands), None) => commands.push(Work::Plan(next.plan)),
            (Queued::Member(..), Some(_)) => return Err(more_than_one_key()),
        }
        self.check_size(large)
    }

    fn append_on_member(&mut self, member: Member, next: Work, large: &LargeTransactions) -> Result<(), Refusal> {
        let Transaction::Open { queued, .. } = self else { return Ok(()) };
        match queued {
            Queued::Member(known, commands) if *known == member => commands.push(next),
            Queued::Counter(plan) if plan.key.is_none() => {
                let mut commands = Box::<MemberCommands>::default();
                mem::replace(plan, KeyedPlan::transaction())
                    .pieces()
                    .for_each(|piece| commands.push(Work::Plan(piece.plan)));
                commands.push(next);
                *queued = Queued::Member(member, commands);
            }
            _ => return Err(more_than_one_key()),
        }
        self.check_size(large)
    }

    fn check_size(&mut self, large: &LargeTransactions) -> Result<(), Refusal> {
        let Transaction::Open { queued, scripts, steps, permit } = self else { return Ok(()) };
        let (commands, held_bytes, memory_bytes) = match &*queued {
            Queued::Counter(KeyedPlan { plan, .. }) => (plan.operations().len(), plan.held_bytes, plan.memory_bytes()),
            Queued::Member(_, commands) => (commands.len(), commands.bytes, commands.bytes),
        };
        let is_too_large =
            !queued.size().fits() || held_bytes + scripts.bytes > REQUEST_BYTES_MAX || *steps > TRANSACTION_STEPS_MAX;
        if is_too_large || commands > TRANSACTION_COMMANDS_MAX {
            return Err(format!(
                "UNSUPPORTED the transaction is too large: it has at most {TRANSACTION_COMMANDS_MAX} commands, and \
                 fewer with long keys or scripts; {USE_A_PIPELINE}"
            )
            .into());
        }

        if permit.is_none() && memory_bytes + scripts.bytes > SMALL_TRANSACTION_BYTES_MAX {
            *permit = Some(large.permit()?);
        }
        Ok(())
    }
}

fn more_than_one_key() -> Refusal {
    format!("UNSUPPORTED {ONE_COUNTER_OR_MEMBER}; {USE_A_PIPELINE}").into()
}

/// The member and the work of a command that a transaction on a member can have.
fn command_on_member(words: WordsOf<'_>) -> Result<(Member, Work), Rejection> {
    match parse::command(words) {
        Command::Task { set: Some(set), keys: Some(keys), work } if work.read_time().is_none() => {
            match keys.step_by(work.words_per_key()).collect::<Vec<_>>()[..] {
                [name] => {
                    let name = checked_key(name).map_err(Rejection::Unsupported)?;
                    Ok((
                        Member {
                            set: set[..set.len().min(NAMESPACE_NAME_BYTES_MAX + 1)].to_vec(),
                            name: name.to_vec(),
                        },
                        work,
                    ))
                }
                _ => Err(Rejection::Unsupported(more_than_one_key())),
            }
        }
        Command::Refused(error) if ERRORS_OF_REDIS.contains(&&*error) => Err(Rejection::Invalid(error)),
        Command::Refused(error) => Err(Rejection::Unsupported(error)),
        _ => Err(Rejection::Unsupported(more_than_one_key())),
    }
}

/// What the connections of a store share to prepare commands.
#[derive(Debug, Default)]
pub(super) struct Shared {
    scripts: Scripts,
    pub(super) operations: OperationCache,
    large_transactions: LargeTransactions,
}

impl Shared {
    pub(super) fn new(scripts: Scripts) -> Shared {
        Shared { scripts, ..Shared::default() }
    }
}

/// Prepares the commands of a batch.
pub(super) struct Preparer<'a> {
    pub(super) node: &'a dyn Node,
    pub(super) shared: &'a mut Shared,
    /// The work so far.
    pub(super) steps: &'a mut usize,
}

impl Preparer<'_> {
    /// What a command outside a transaction does. `rest` are the words behind its name.
    pub(super) fn command<'w>(&mut self, entry: &CommandEntry, rest: WordsOf<'w>) -> Result<Command<'w>, Refusal> {
        let words: Vec<_> = rest.collect();

        if entry.name == "script" {
            let flushes = words.first().is_some_and(|word| word.eq_ignore_ascii_case(b"FLUSH"));
            if flushes {
                // All users share the cache, so a login namespace is not enough.
                self.check_right(Right::Count, None)?;
            }
            self.check_right(Right::Read, self.node.login_namespace())?;
            return Ok(Command::Reply(self.shared.scripts.command(&words)?));
        }

        match self.plan(entry, &words) {
            Ok(plan) => Ok(Command::Plan(plan)),
            // Libraries expect `NOSCRIPT`, so it is not counted and logged as a refusal.
            Err(Rejection::NoScript) => Ok(Command::Reply(NO_SCRIPT)),
            Err(Rejection::Invalid(error) | Rejection::Unsupported(error)) => Err(error),
        }
    }

    /// Adds a command to a transaction.
    pub(super) fn queue(
        &mut self,
        transaction: &mut Transaction,
        words: WordsOf<'_>,
    ) -> Result<Command<'static>, Refusal> {
        let (all, words) = (words.clone(), words.collect::<Vec<_>>());
        let Some((name, rest)) = words.split_first() else { return Ok(Command::Nothing) };
        let entry = command_table::find(name).ok_or_else(|| unsupported::refusal(name))?;
        if !entry.takes(words.len()) {
            return Err(wrong_arity(name));
        }

        let plan = match (entry.name, rest) {
            ("ping", []) => Ok(KeyedPlan::constant(Returned::Status("PONG".into()))),
            ("ping" | "echo", [text]) => Ok(KeyedPlan::constant(Returned::Text(text.to_vec()))),
            ("zadd" | "zincrby" | "zrem" | "zscore", _) => match command_on_member(all) {
                Ok((member, work)) => {
                    transaction.append_on_member(member, work, &self.shared.large_transactions)?;
                    return Ok(Command::Reply(QUEUED));
                }
                Err(rejection) => Err(rejection),
            },
            _ => self.plan(entry, rest),
        };
        // An error that Redis has too becomes this command's reply in `EXEC`. Any other fails the whole transaction.
        let plan = match plan {
            Ok(plan) => plan,
            Err(Rejection::Invalid(error)) => KeyedPlan::constant(Returned::Refused(error)),
            Err(Rejection::NoScript) => KeyedPlan::constant(NO_SCRIPT),
            Err(Rejection::Unsupported(error)) => return Err(error),
        };

        transaction.append(plan, &self.shared.large_transactions)?;
        Ok(Command::Reply(QUEUED))
    }

    fn plan<'w>(&mut self, entry: &CommandEntry, words: &[&'w [u8]]) -> Result<KeyedPlan<'w>, Rejection> {
        if entry.is_about_counters() {
            return self.shared.operations.command(entry.name, words, self.steps);
        }
        if !matches!(entry.name, "eval" | "evalsha") {
            let name = readable(entry.name.as_bytes()).to_uppercase();
            let why = ONE_COUNTER_OR_MEMBER;
            return Err(Rejection::Unsupported(format!("UNSUPPORTED {name} in MULTI: {why}; {USE_A_PIPELINE}").into()));
        }
        self.check_right(Right::Read, self.node.login_namespace()).map_err(Rejection::Unsupported)?;
        let call = ScriptCall::parse(entry.name == "evalsha", words, &self.shared.scripts)?;
        self.shared.operations.script(&call, self.steps).map_err(Rejection::Unsupported)
    }

    /// The gateway checks the rights of requests. This is for the script cache, which is changed without one.
    fn check_right(&self, right: Right, namespace: Option<&str>) -> Result<(), Refusal> {
        if self.node.may(right, namespace) { Ok(()) } else { Err(Failure::lacks(right).text(Effect::Reads)) }
    }
}
