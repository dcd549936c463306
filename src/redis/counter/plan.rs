//! The operations for a command, a script or a transaction, and its reply.

use std::borrow::Cow;
use std::slice;
use std::sync::Arc;

use super::command::{KeyCommand, Returned};
use super::operation::{Operation, Paths, Program};
use crate::reply::{Effect, Failure, KeyResult, refused_count};
use crate::request::Size;
use crate::script::Invocation;
use dkc_types::bounds::{Change, Limits};
use dkc_types::error::ErrorCode;
use dkc_types::load::{Load, RefusalReason};
use dkc_types::namespace::Limit;
use dkc_types::operation::{Case, CountEffect, Operations};
use dkc_wire::resp::Replies;

const NAMES_A_SET: &str = "UNSUPPORTED this key is a sorted set. Sets do not expire, and are not possible in a \
                           transaction; for a set with periods, use `dkc namespace create NAME --every 1d` with a new \
                           name";

/// A plan and its key.
#[derive(Debug)]
pub(crate) struct KeyedPlan<'a> {
    /// `None` if it needs no request.
    pub(crate) key: Option<Cow<'a, [u8]>>,
    pub(crate) plan: Plan,
}

impl<'a> KeyedPlan<'a> {
    /// A transaction without commands.
    pub(crate) fn transaction() -> KeyedPlan<'a> {
        let body = Body::Transaction(Vec::new());
        KeyedPlan { key: None, plan: Plan { body, writes: false, cases: 0, held_bytes: 0, names_set: false } }
    }

    pub(crate) fn constant(returned: Returned) -> KeyedPlan<'a> {
        KeyedPlan { key: None, plan: Plan::single(Arc::new(Operation::constant(returned)), 0) }
    }

    /// Adds a command to a transaction. The caller has checked that the keys are the same.
    pub(crate) fn append(&mut self, KeyedPlan { key, plan: next }: KeyedPlan<'_>) {
        let (Body::Transaction(operations), Body::Single(operation)) = (&mut self.plan.body, next.body) else {
            unreachable!("only a transaction queues commands, and transactions are not nested");
        };
        operations.push(operation);
        self.key = self.key.take().or_else(|| Some(key?.into_owned().into()));
        self.plan.writes |= next.writes;
        self.plan.cases += next.cases;
        self.plan.held_bytes += next.held_bytes;
    }

    /// A plan for each command of a transaction.
    pub(crate) fn pieces(&self) -> impl ExactSizeIterator<Item = KeyedPlan<'a>> {
        let piece = |operation| KeyedPlan { key: self.key.clone(), plan: Plan::single(operation, 0) };
        self.plan.body.operations().iter().cloned().map(piece)
    }

    /// What it takes of a request.
    pub(crate) fn size(&self) -> Size {
        let keys = self.plan.operations().len();
        let key_bytes = self.key.as_deref().map_or(0, <[u8]>::len);
        Size { keys, bytes: Operations::bytes_of(keys * key_bytes, self.plan.cases) }
    }
}

#[derive(Debug)]
enum Body {
    /// A command or a script.
    Single(Arc<Operation>),
    /// Its replies are a list.
    Transaction(Vec<Arc<Operation>>),
}

impl Body {
    fn operations(&self) -> &[Arc<Operation>] {
        match self {
            Body::Single(operation) => slice::from_ref(operation),
            Body::Transaction(operations) => operations,
        }
    }
}

/// The operations of a command, a script or a transaction. They are all about one key.
#[derive(Debug)]
pub(crate) struct Plan {
    body: Body,
    /// Whether any path writes. If none does, it is a read, and stays out of the log.
    pub(crate) writes: bool,
    /// Number of cases of all operations.
    cases: usize,
    /// About how much memory it keeps for arguments and replies.
    pub(crate) held_bytes: usize,
    /// Whether the user knows a sorted set with the name of the key.
    pub(crate) names_set: bool,
}

impl Plan {
    /// `argument_bytes` is the size of the keys and arguments of a script.
    pub(super) fn single(operation: Arc<Operation>, argument_bytes: usize) -> Plan {
        let Paths { ref cases, writes, reply_bytes_max, .. } = operation.paths;
        let cases = cases.len();
        let held_bytes = reply_bytes_max + argument_bytes;
        Plan { body: Body::Single(operation), writes, cases, held_bytes, names_set: false }
    }

    /// The cases of each operation.
    pub(crate) fn operations(&self) -> impl ExactSizeIterator<Item = &[Case]> {
        self.body.operations().iter().map(|operation| operation.paths.cases.as_slice())
    }

    pub(crate) fn invocations(&self) -> impl Iterator<Item = &Invocation> {
        self.body.operations().iter().filter_map(|operation| operation.invocation())
    }

    /// The work of finding its paths, also if they were cached. So no limit depends on the cache.
    pub(crate) fn steps(&self) -> usize {
        self.body.operations().iter().map(|operation| operation.paths.steps).sum()
    }

    /// About how much memory it takes besides its scripts, if it shares no operation.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.held_bytes + self.operations().len() * size_of::<Operation>() + self.cases * size_of::<Case>()
    }

    /// Whether its reply depends on [`Plan::names_set`].
    pub(crate) fn applies_to_sets(&self) -> bool {
        self.body.operations().iter().any(|operation| operation.applies_to_sets())
    }

    pub(crate) fn effect(&self) -> Effect {
        use KeyCommand::{Add, AddWithin};
        match self.body.operations() {
            _ if !self.writes => Effect::Reads,
            [only] if matches!(only.program, Program::Command(Add(_) | AddWithin { .. })) => Effect::Counts,
            _ => Effect::Writes,
        }
    }

    /// Counts each `INCREX` that its own bounds have refused or capped. A shard takes those bounds for conditions.
    pub(crate) fn count_own_bounds(&self, results: &[KeyResult], load: &mut Load) {
        for (operation, result) in self.body.operations().iter().zip(results) {
            if let Program::Command(KeyCommand::AddWithin { delta, bounds, .. }) = operation.program
                && result.was_taken()
                && (!result.value.checked_add(delta).is_some_and(|count| bounds.contains(count))
                    || limited_by_holds(operation, result).is_some())
            {
                load.refuse(RefusalReason::Bound, 1);
            }
        }
    }

    /// Writes the reply. A write has a result for each operation, and a read has one for all. `limit` is that of the
    /// namespace, if it has refused a count.
    pub(crate) fn reply(&self, results: &[KeyResult], limit: Option<Limit>, replies: &mut Replies<'_>) {
        // A shard takes or refuses all operations of a key together. Only a new count can refuse a single one.
        let was_taken =
            |code| matches!(code, ErrorCode::Ok | ErrorCode::NoKey | ErrorCode::OutOfBounds | ErrorCode::OmitsGroup);
        if let Some(failed) = results.iter().find(|result| !was_taken(result.code)) {
            return Failure::Code(failed.code).write(self.effect(), replies);
        }

        if let Body::Transaction(operations) = &self.body {
            replies.array(operations.len());
        }
        for (operation, result) in self.body.operations().iter().zip(results.iter().cycle()) {
            match result.state() {
                _ if let Some(new) = limited_by_holds(operation, result) => {
                    Returned::List(vec![Returned::number(new), Returned::number(new - result.value)]).write(replies);
                }
                _ if result.code == ErrorCode::OutOfBounds => {
                    replies.error(&(refused_count(result, None, limit) + missing_ttl(operation, result)));
                }
                _ if result.code == ErrorCode::OmitsGroup => Failure::Code(result.code).write(self.effect(), replies),
                None if self.names_set && operation.applies_to_sets() => replies.refusal(NAMES_A_SET),
                before => operation.returned(before, result.time).write(replies),
            }
        }
    }
}

/// What to add to a refusal if the operation counts in a window, but its key would stay at the limit forever.
fn missing_ttl(operation: &Operation, result: &KeyResult) -> &'static str {
    let starts_window = |case: &Case| matches!(case.count, CountEffect::Add(_)) && case.sets_deadline();
    let is_stuck = result.value != 0 && result.deadline.is_none() && operation.paths.cases.iter().any(starts_window);
    if is_stuck { "; the key has no TTL, and a refused increment sets none; set one with EXPIRE" } else { "" }
}

/// The new count of an `INCREX` that its own maximum has refused or capped because of holds.
fn limited_by_holds(operation: &Operation, result: &KeyResult) -> Option<i64> {
    let Program::Command(KeyCommand::AddWithin { delta, bounds, saturates, .. }) = operation.program else {
        return None;
    };
    let KeyResult { code, value: count, held: held @ 1.., .. } = *result else { return None };
    let wanted = count.saturating_add(delta).max(bounds.minimum).min(bounds.maximum);
    let limits = Limits { held, ..Limits::NONE }.declaring(bounds.maximum, saturates, count);
    let new = limits.decide(count, Change::Set(wanted)).unwrap_or(count);
    let was_tried = if saturates {
        result.was_taken() && wanted.checked_sub(count).is_some()
    } else {
        code == ErrorCode::OutOfBounds
    };
    (was_tried && new != wanted).then_some(new)
}
