//! The conditional operation for one command or script, without its key.

use super::command::{KeyCommand, NO_RESULT, Returned};
use super::key::{Key, Region, Stop, Variables};
use super::templates::ReplyTemplates;
use crate::script::{self, Invocation, NameUse, STEPS_MAX};
use crate::words::Refusal;
use dkc_types::bounds::Limits;
use dkc_types::ids::UnixMillis;
use dkc_types::limits::OPERATION_CASES_MAX;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, KeyState, evaluate};
use dkc_types::update::Bounds;

/// Steps that one run counts for, besides what it does.
const RUN_STEPS: usize = 8;

/// What becomes one operation.
#[derive(Debug)]
pub(super) enum Program {
    Command(KeyCommand),
    Script(Invocation),
    /// A command in a transaction whose reply does not depend on the key.
    Constant(Returned),
}

/// What all paths through a program do.
#[derive(Clone, Debug, Default)]
pub(super) struct Paths {
    pub(super) cases: Vec<Case>,
    /// Whether any path writes.
    pub(super) writes: bool,
    pub(super) reply_bytes_max: usize,
    /// The work of finding them.
    pub(super) steps: usize,
    /// The work of the longest path. A reply takes no more.
    pub(super) reply_steps_max: usize,
    /// Only a cached script has any.
    pub(super) templates: ReplyTemplates,
}

impl Paths {
    /// Runs a program on each region, depth first. So the cases for earlier times come first. Adds its work to `steps`,
    /// also if the program is refused.
    pub(super) fn explore(
        steps: &mut usize,
        mut run: impl FnMut(&mut Key) -> Result<Returned, Stop>,
    ) -> Result<Paths, Refusal> {
        let mut paths = Paths::default();
        let mut regions = vec![Region::EXISTS, Region::MISSING];
        let mut maximum = None;
        while let Some(region) = regions.pop() {
            let mut key = Key::within(region);
            let result = run(&mut key);
            *steps += RUN_STEPS + key.steps;
            paths.steps += RUN_STEPS + key.steps;

            match result {
                Ok(returned) => paths.add(&key, &returned, &mut maximum),
                Err(Stop::Split(halves)) => regions.extend([halves[1], halves[0]]),
                Err(Stop::Refused(why)) => return Err(why),
            }
            if regions.is_empty() {
                paths.cases.extend(maximum.map(Case::own_maximum));
            }

            if paths.cases.len() > OPERATION_CASES_MAX {
                let has_maximum = paths.cases.iter().any(|case| case.declaration().is_some());
                let rule = if has_maximum { "; one with an UBOUND may count as three" } else { "" };
                return Err(format!("it has more than {OPERATION_CASES_MAX} paths that write{rule}").into());
            }
            if paths.steps > STEPS_MAX {
                return Err(script::too_long().into());
            }
        }
        Ok(paths)
    }

    /// Adds the path of a complete run. `maximum` is that of the last cases, and is not declared yet.
    fn add(&mut self, key: &Key, returned: &Returned, maximum: &mut Option<i64>) {
        if let Some(case) = key.case() {
            // The guards see only the count. A declared maximum lets the shard keep the count out of what is held.
            if !self.cases.is_empty() && key.maximum != *maximum {
                self.cases.push(Case::own_maximum(maximum.unwrap_or(i64::MAX)));
            }
            *maximum = key.maximum;
            self.cases.push(case);
        }
        if key.has_read_time && !self.cases.iter().any(Case::needs_time) {
            // This case never holds. It makes the shard report the time, which the reply needs.
            let keep = Case::new(Guard::Always, CountEffect::Keep, DeadlineEffect::Keep);
            self.cases.push(Case { until: Some(UnixMillis(1)), ..keep });
        }
        self.writes |= key.is_written;
        self.reply_bytes_max = self.reply_bytes_max.max(returned.bytes());
        self.reply_steps_max = self.reply_steps_max.max(RUN_STEPS + key.steps);
    }
}

/// A program and its paths. It never changes, so calls can share it.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) program: Program,
    pub(super) paths: Paths,
}

impl Operation {
    pub(super) fn constant(returned: Returned) -> Operation {
        let paths = Paths { reply_bytes_max: returned.bytes(), ..Paths::default() };
        Operation { program: Program::Constant(returned), paths }
    }

    /// Adds its work to `steps`.
    pub(super) fn command(command: KeyCommand, steps: &mut usize) -> Operation {
        let mut paths = Paths::explore(steps, |key| command.run(key))
            .expect("one command has a few paths, and each decides by one range");
        // A script cannot be capped, because it may have used the new count.
        if let KeyCommand::AddWithin { saturates: true, bounds, .. } = command
            && bounds != Bounds::NONE
        {
            paths.cases.retain(|case| case.declaration().is_none());
            paths.cases.push(Case::own_cap(bounds.maximum));
        }
        Operation { program: Program::Command(command), paths }
    }

    pub(super) fn invocation(&self) -> Option<&Invocation> {
        if let Program::Script(invocation) = &self.program { Some(invocation) } else { None }
    }

    pub(super) fn applies_to_sets(&self) -> bool {
        matches!(&self.program, Program::Command(command) if command.applies_to_sets())
    }

    /// About how much memory it keeps, with its script.
    pub(super) fn memory_bytes(&self) -> usize {
        let cases = self.paths.cases.capacity() * size_of::<Case>();
        let script = self.invocation().map_or(0, Invocation::memory_bytes);
        size_of::<Operation>() + cases + script + self.paths.templates.memory_bytes()
    }

    /// The reply for the state that the shard has found.
    pub(super) fn returned(&self, before: Option<KeyState>, time: UnixMillis) -> Returned {
        let Some(returned) = Variables::of(before, time).and_then(|known| self.paths.templates.reply(&known)) else {
            return self.run(before, time);
        };
        debug_assert_eq!(returned, self.run(before, time), "the template of {self:?} on {before:?} at {time:?}");
        returned
    }

    fn run(&self, before: Option<KeyState>, time: UnixMillis) -> Returned {
        let mut key = Key::known(before, time);
        let returned = match &self.program {
            Program::Command(command) => command.run(&mut key),
            Program::Script(invocation) => invocation.run(&mut key, &mut NameUse::default()),
            Program::Constant(returned) => Ok(returned.clone()),
        };
        debug_assert!(
            returned.is_ok()
                && key.after() == evaluate(self.paths.cases.iter().copied(), before, time, &Limits::NONE).1,
            "an operation does what its program does: {self:?} on {before:?} at {time:?}"
        );
        returned.unwrap_or(Returned::Refused(NO_RESULT.into()))
    }
}
