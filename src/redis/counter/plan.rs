//! The operations for a command, a script or a transaction, and its reply.

use super::command::{KeyCommand, NO_RESULT, Returned};
use super::key::{Key, Region, Stop};
use crate::redis::reply::{Effect, Failure, KeyResult};
use crate::redis::request::Size;
use crate::redis::script::{self, HeldScripts, Invocation, STEPS_MAX};
use crate::redis::words::Refusal;
use crate::types::error::ErrorCode;
use crate::types::ids::UnixMillis;
use crate::types::limits::OPERATION_CASES_MAX;
use crate::types::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState, Operations, evaluate};
use crate::types::update::Bounds;
use crate::wire::resp::Replies;

/// Steps that one run counts for, besides what it does.
const RUN_STEPS: usize = 8;

const NAMES_A_SET: &str = "UNSUPPORTED this key is a sorted set. Sets do not expire, and are not possible in a \
                           transaction; for a set that resets, use `dkc namespace create NAME --every 1d`";

/// What becomes one operation.
#[derive(Debug)]
enum Program {
    Command(KeyCommand),
    Script(Invocation),
    /// A command in a transaction whose reply does not depend on the key.
    Constant(Returned),
}

impl Program {
    fn run(&self, key: &mut Key, name: &mut Option<Vec<u8>>) -> Result<Returned, Stop> {
        match self {
            Program::Command(command) => command.run(key),
            Program::Script(invocation) => invocation.run(key, name),
            Program::Constant(returned) => Ok(returned.clone()),
        }
    }

    fn applies_to_sets(&self) -> bool {
        matches!(self, Program::Command(command) if command.applies_to_sets())
    }
}

#[derive(Debug)]
struct Operation {
    program: Program,
    cases: Vec<Case>,
}

impl Operation {
    /// Runs the program on the state that the shard has found.
    fn returned(&self, before: Option<KeyState>, time: UnixMillis) -> Returned {
        let mut key = Key::known(before, time);
        let returned = self.program.run(&mut key, &mut None);
        debug_assert!(
            returned.is_ok() && key.after() == evaluate(self.cases.iter().copied(), before, time, Bounds::NONE).1,
            "an operation does what its program does: {self:?} on {before:?} at {time:?}"
        );
        returned.unwrap_or(Returned::Error(NO_RESULT.into()))
    }
}

/// The operations of a command or a script, which has one, or of a transaction. They are all about one key.
#[derive(Debug, Default)]
pub(in crate::redis) struct Plan {
    /// `None` if it needs no request.
    pub(in crate::redis) key: Option<Vec<u8>>,
    operations: Vec<Operation>,
    /// Whether its replies are a list.
    is_transaction: bool,
    /// Whether any path writes. If none does, it is a read, and stays out of the log.
    pub(in crate::redis) writes: bool,
    /// Number of cases of all operations.
    cases: usize,
    /// About how much memory it keeps for arguments and replies.
    pub(in crate::redis) held_bytes: usize,
    pub(in crate::redis) scripts: HeldScripts,
    /// Whether the user knows a sorted set with the name of the key.
    pub(in crate::redis) names_set: bool,
}

impl Plan {
    /// A transaction without commands.
    pub(in crate::redis) fn transaction() -> Plan {
        Plan { is_transaction: true, ..Plan::default() }
    }

    pub(in crate::redis) fn constant(returned: Returned) -> Plan {
        let held_bytes = returned.bytes();
        let operations = vec![Operation { program: Program::Constant(returned), cases: Vec::new() }];
        Plan { operations, held_bytes, ..Plan::default() }
    }

    /// Adds its work to `steps`.
    pub(in crate::redis) fn command(key: &[u8], command: KeyCommand, steps: &mut usize) -> Plan {
        Plan::explore(Program::Command(command), Some(key.to_vec()), steps)
            .expect("one command has a few paths, and each decides by one range")
    }

    /// Adds its work to `steps`, also if it is refused.
    pub(in crate::redis) fn script(invocation: Invocation, steps: &mut usize) -> Result<Plan, Refusal> {
        let (bytes, scripts) = (invocation.bytes(), invocation.script());
        let plan = Plan::explore(Program::Script(invocation), None, steps).map_err(|why| script::refusal(&why))?;
        Ok(Plan { held_bytes: plan.held_bytes + bytes, scripts, ..plan })
    }

    /// Runs the program on each region, depth first. So the cases for earlier times come first.
    fn explore(program: Program, mut name: Option<Vec<u8>>, steps: &mut usize) -> Result<Plan, Refusal> {
        let (mut plan, mut cases, steps_max) = (Plan::default(), Vec::new(), *steps + STEPS_MAX);
        let mut regions = vec![Region::EXISTS, Region::MISSING];
        while let Some(region) = regions.pop() {
            let mut key = Key::within(region);
            let result = program.run(&mut key, &mut name);
            *steps += RUN_STEPS + key.steps;
            match result {
                Ok(returned) => {
                    cases.extend(key.case());
                    if key.has_read_time && !cases.iter().any(Case::needs_time) {
                        // This case never holds. It makes the shard report the time, which the reply needs.
                        let keep = Case::new(Guard::Always, CountEffect::Keep, DeadlineEffect::Keep);
                        cases.push(Case { until: Some(UnixMillis(1)), ..keep });
                    }
                    plan.writes |= key.is_written;
                    plan.held_bytes = plan.held_bytes.max(returned.bytes());
                }
                Err(Stop::Split(halves)) => regions.extend([halves[1], halves[0]]),
                Err(Stop::Refused(why)) => return Err(why),
            }
            if cases.len() > OPERATION_CASES_MAX {
                return Err(format!("it has more than {OPERATION_CASES_MAX} paths that write").into());
            }
            if *steps > steps_max {
                return Err(script::too_long().into());
            }
        }
        Ok(Plan { key: name, cases: cases.len(), operations: vec![Operation { program, cases }], ..plan })
    }

    /// Adds a command to a transaction. The caller has checked that the keys are the same.
    pub(in crate::redis) fn append(&mut self, mut other: Plan) {
        self.key = self.key.take().or(other.key);
        self.operations.append(&mut other.operations);
        self.writes |= other.writes;
        self.cases += other.cases;
        self.held_bytes += other.held_bytes;
        self.scripts.add(&other.scripts);
    }

    /// A plan for each command of a transaction.
    pub(in crate::redis) fn into_pieces(self) -> impl ExactSizeIterator<Item = Plan> {
        self.operations.into_iter().map(move |operation| Plan {
            key: self.key.clone(),
            writes: !operation.cases.is_empty(),
            operations: vec![operation],
            ..Plan::default()
        })
    }

    /// The cases of each operation.
    pub(in crate::redis) fn operations(&self) -> impl ExactSizeIterator<Item = &[Case]> {
        self.operations.iter().map(|operation| operation.cases.as_slice())
    }

    /// What it takes of a request.
    pub(in crate::redis) fn size(&self) -> Size {
        let (keys, key_bytes) = (self.operations.len(), self.key.as_ref().map_or(0, Vec::len));
        Size { keys, bytes: Operations::bytes_of(keys * key_bytes, self.cases) }
    }

    /// About how much memory it takes.
    pub(in crate::redis) fn memory_bytes(&self) -> usize {
        self.held_bytes + self.scripts.bytes + size_of_val(self.operations.as_slice()) + self.cases * size_of::<Case>()
    }

    /// Whether its reply depends on [`Plan::names_set`].
    pub(in crate::redis) fn applies_to_sets(&self) -> bool {
        self.operations.iter().any(|operation| operation.program.applies_to_sets())
    }

    pub(in crate::redis) fn effect(&self) -> Effect {
        match self.operations[..] {
            _ if !self.writes => Effect::Reads,
            [Operation { program: Program::Command(KeyCommand::Add(_) | KeyCommand::AddWithin { .. }), .. }] => {
                Effect::Counts
            }
            _ => Effect::Writes,
        }
    }

    /// Writes the reply. A write has a result for each operation, and a read has one for all.
    pub(in crate::redis) fn reply(&self, results: &[KeyResult], replies: &mut Replies<'_>) {
        // A shard takes or refuses all operations of a key together.
        if let Some(failed) = results.iter().find(|result| !matches!(result.code, ErrorCode::Ok | ErrorCode::NoKey)) {
            return replies.error(&Failure::Code(failed.code).text(self.effect()));
        }
        if self.is_transaction {
            replies.array(self.operations.len());
        }
        for (operation, result) in self.operations.iter().zip(results.iter().cycle()) {
            match result.state() {
                None if self.names_set && operation.program.applies_to_sets() => replies.error(NAMES_A_SET),
                before => operation.returned(before, result.time).write(replies),
            }
        }
    }
}
