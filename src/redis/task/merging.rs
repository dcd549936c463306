//! Commands that travel as conditional operations, so that they share a request with the writes around them.
//!
//! A shard applies the operations of a key in order, in one log entry, and reports the state before each. So an
//! increment can be an operation that adds, and a read one without cases.
//!
//! ```text
//!              INCR a   GET a   INCR a   GET a   INCR a
//! separate       0        1       2        3       4        wave: three log writes
//! merged         0        0       0        0       0        one
//! ```
//!
//! Ranks and sizes can join the writes of their set in the same way (`sorted_set::timeline`).
//!
//! A batch is *merged* only if its writes would otherwise need several waves. Merging assumes that each command is done
//! with its operation. If a set is missing, or a read is refused together with the writes, the batch *separates*: the
//! unfinished commands get new waves, and requests of their own kinds. A refused operation has changed nothing, and a
//! shard refuses all operations of a key together, so no command has overtaken another by then.

use super::{Form, Task};
use crate::node::Context;
use crate::reply::{KeyResult, Outcome};
use crate::request::{Arguments, Call};
use crate::work::{SharedWrite, Work};
use dkc_mutant::mutant;

impl Task {
    /// Lets an increment or a delete of one counter share a request with operations.
    pub(crate) fn become_operation(&mut self, arguments: &Arguments<'_>) {
        match &mut self.work {
            _ if arguments.set.is_some() || arguments.keys.len() != 1 => {}
            Work::Add(_) => self.form = Form::Operation,
            Work::Keyspace(keyspace) => keyspace.is_operation = keyspace.deletes,
            _ => {}
        }
    }

    /// The same for the writes of a sorted set. Deletes of one counter also share a wave from now on.
    pub(crate) fn merge_write(&mut self, arguments: &Arguments<'_>) {
        self.become_operation(arguments);
        let is_merged = match &self.work {
            Work::Add(_) | Work::Remove => arguments.set.is_some() && arguments.keys.len() == 1,
            Work::SetScores(_) => true,
            Work::Member(commands) => commands.writes(),
            Work::Keyspace(keyspace) => keyspace.is_operation,
            _ => false,
        };
        if is_merged {
            self.form = Form::Merged;
        }
    }

    /// Whether it reads keys of the current period, so that operations can do that.
    pub(crate) fn is_mergeable_read(&self) -> bool {
        match &self.work {
            Work::Read(_, at) => at.is_none(),
            Work::Plan(plan) => !plan.writes,
            Work::Member(commands) => !commands.writes(),
            Work::Keyspace(keyspace) => !keyspace.deletes,
            _ => false,
        }
    }

    /// The kind of write that its first request is, if other commands can share that request.
    pub(crate) fn shared_write(&self) -> Option<SharedWrite> {
        if self.is_operation() { Some(SharedWrite::Operation) } else { self.work.shared_write() }
    }

    /// Whether both can be in one wave, whatever their keys are.
    pub(crate) fn never_conflicts_with(&self, other: &Task) -> bool {
        match (&self.work, &other.work) {
            (Work::Read(_, at), Work::Read(_, other_at)) => at == other_at,
            (Work::Lookup(one), Work::Lookup(other)) => one.at.is_some() == other.at.is_some(),
            // It may go on to drop a set.
            (Work::Keyspace(_), _) | (_, Work::Keyspace(_)) => false,
            _ => self.shared_write().is_some_and(|write| other.shared_write() == Some(write)),
        }
    }

    fn is_operation(&self) -> bool {
        matches!(self.form, Form::Operation | Form::Merged)
    }

    /// The call to send instead of its own.
    pub(crate) fn merged_call(&self, own: Call) -> Call {
        match own {
            Call::Write(namespace, _) | Call::Read(namespace, None) if self.is_operation() => Call::Operate(namespace),
            own => own,
        }
    }

    /// Turns the results of its operations into those of its own call.
    pub(crate) fn complete_results(&self, results: &mut [KeyResult]) {
        if let (true, [result]) = (self.is_operation(), &mut *results) {
            *result = self.work.after_operation(*result);
        }

        // Later writes may have changed the keys that other shards have read already.
        if !mutant!("merged-reads-repeat-all-keys") {
            let read = results.iter_mut().zip(&self.read_before).filter(|(_, before)| before.was_taken());
            read.for_each(|(result, before)| *result = *before);
        }
    }

    /// Notes if it is a read that was refused with the writes of its request. Returns whether it must be sent again.
    pub(crate) fn note_refused_read(&mut self, call: &Call, outcome: Outcome<'_>) -> bool {
        if self.form != Form::Merged || !matches!(call, Call::Operate(_)) || !self.is_mergeable_read() {
            return false;
        }
        match outcome {
            Outcome::Keys(results, _) if results.iter().all(KeyResult::was_taken) => return false,
            Outcome::Keys(results, _) => self.read_before = results.into(),
            Outcome::Reply(_) | Outcome::Rows(_) | Outcome::Found(_) | Outcome::Failed(_) => {}
        }
        self.form = Form::Refused;
        true
    }

    /// Whether its next call would not be the operation that its wave was chosen for.
    pub(crate) fn must_separate(&self, arguments: &Arguments<'_>, context: &Context<'_>) -> bool {
        match self.form {
            Form::Own | Form::Operation => false,
            Form::Refused => true,
            Form::Merged => {
                let deletes_set = matches!(&self.work, Work::Keyspace(del) if del.deletes && !del.needs_counters());
                let lacks_namespace = self.namespace_name(arguments).is_some_and(|name| context.set(name).is_none());
                deletes_set || self.is_stale || (lacks_namespace && !mutant!("merged-commands-miss-a-new-set"))
            }
        }
    }

    /// From now on it sends requests of its own kind.
    pub(crate) fn separate(&mut self) {
        if self.form != Form::Operation {
            self.form = Form::Own;
        }
    }
}
