//! Which commands of a pipeline depend on each other.
//!
//! Two requests that are under way together may take effect in any order: one may be redirected, and the other not. So
//! the commands of a batch are sent in *waves*, and a wave begins when the one before it is answered. Each command goes
//! into the first wave behind all earlier commands that it conflicts with.
//!
//! Conflicts follow multiple granularity locking (Gray et al., 1976). A command locks its keys, and marks their table
//! with an intention lock. A command about a whole table, such as `DBSIZE`, locks the table itself.
//!
//! ```text
//! INCR a   GET a   INCR b   ZINCRBY s 1 m   DBSIZE   INCR c   GET b
//!   0        1       0            0           1        2        1        wave
//! ```
//!
//! Writes of one kind to one key stay in one wave: they travel in one request, and a shard applies its keys in order.
//! All conditional operations are of one kind. In a batch that has any, increments and deletes become operations, too.

use std::collections::BTreeMap;

use super::request::NUMBERED_MAX;
use super::task::{Arguments, SharedWrite, Work};
use crate::mutant::mutant;

/// What a command locks. A table is named by its sorted set; `None` is the table of counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource<'a> {
    Table(Option<&'a [u8]>),
    Key(&'a [u8], Option<&'a [u8]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Reads some keys of the table.
    IntentRead,
    /// Writes some keys of the table.
    IntentWrite,
    Read,
    Write,
}

impl Mode {
    fn conflicts(self) -> &'static [Mode] {
        match self {
            Mode::IntentRead => &[Mode::Write],
            Mode::IntentWrite if mutant!("pipelined-writes-pass-table-reads") => &[Mode::Write],
            Mode::IntentWrite => &[Mode::Read, Mode::Write],
            Mode::Read => &[Mode::IntentWrite, Mode::Write],
            Mode::Write => &[Mode::IntentRead, Mode::IntentWrite, Mode::Read, Mode::Write],
        }
    }
}

/// The earlier commands that lock a resource.
#[derive(Default)]
struct Holders {
    /// For each mode, the first wave behind all that hold it.
    free_from: [u32; 4],
    /// The last write, if equal ones can join its request.
    joinable: Option<SharedWrite>,
}

/// Assigns waves to the commands of a batch, in their order.
#[derive(Default)]
pub(super) struct Waves<'a> {
    holders: BTreeMap<Resource<'a>, Holders>,
    /// The locks of the current command.
    locks: Vec<(Resource<'a>, Mode)>,
    highest: u32,
    /// The wave of the last numbered increment, and how many it has.
    numbered: (u32, usize),
}

impl<'a> Waves<'a> {
    /// The wave of the next command.
    pub(super) fn assign(&mut self, work: &Work, arguments: &Arguments<'a>) -> u32 {
        self.list_locks(work, arguments);
        let update = work.shared_write();
        let mut wave = self.locks.iter().map(|lock| self.first_free(lock, update)).max().unwrap_or(0);
        if work.has_long_reply() {
            // It is sent when all earlier commands have their replies.
            wave = wave.max(self.highest);
        }
        if matches!(work, Work::Numbered { .. }) {
            // Each acknowledges the numbers far below its own, so it must not overtake them.
            let (last, count) = self.numbered;
            wave = wave.max(last + u32::from(count == NUMBERED_MAX));
            self.numbered = (wave, if wave == last { count + 1 } else { 1 });
        }
        for (resource, mode) in self.locks.drain(..) {
            let holders = self.holders.entry(resource).or_default();
            holders.free_from[mode as usize] = holders.free_from[mode as usize].max(wave + 1);
            if mode == Mode::Write && matches!(resource, Resource::Key(..)) {
                holders.joinable = update;
            }
        }
        self.highest = self.highest.max(wave);
        wave
    }

    /// The first wave in which a lock can be held.
    fn first_free(&self, (resource, mode): &(Resource<'a>, Mode), update: Option<SharedWrite>) -> u32 {
        let Some(holders) = self.holders.get(resource) else { return 0 };
        let joins = update.is_some() && (update == holders.joinable || mutant!("pipelined-updates-of-a-key-race"));
        let free_from = |other: &Mode| {
            holders.free_from[*other as usize]
                .saturating_sub(u32::from(joins && (*mode, *other) == (Mode::Write, Mode::Write)))
        };
        mode.conflicts().iter().map(free_from).max().unwrap_or(0)
    }

    fn list_locks(&mut self, work: &Work, arguments: &Arguments<'a>) {
        let table = Resource::Table(arguments.set);
        let (intent, mode) = match work {
            Work::Read(_) => (Mode::IntentRead, Mode::Read),
            Work::Add(_) | Work::Bounded { .. } | Work::Remove | Work::Numbered { .. } => {
                (Mode::IntentWrite, Mode::Write)
            }
            Work::Plan(plan) => {
                let sets = arguments.valid_keys().filter(|_| plan.applies_to_sets());
                self.locks.extend(sets.map(|name| (Resource::Table(Some(name)), Mode::Read)));
                if plan.writes { (Mode::IntentWrite, Mode::Write) } else { (Mode::IntentRead, Mode::Read) }
            }
            Work::Keyspace(keyspace) => {
                let modes =
                    if keyspace.deletes { (Mode::IntentWrite, Mode::Write) } else { (Mode::IntentRead, Mode::Read) };
                // Each key may be the name of a set, too.
                self.locks.extend(arguments.valid_keys().map(|name| (Resource::Table(Some(name)), modes.1)));
                modes
            }
            Work::Top { .. } | Work::Size | Work::Range(_) => return self.locks.push((table, Mode::Read)),
            // It decides about an increment of any counter.
            Work::Resolve { .. } => return self.locks.push((table, Mode::Write)),
            Work::OpenSession | Work::Info(_) | Work::Config(_) | Work::Commands(_) => return,
        };
        self.locks.push((table, intent));
        self.locks.extend(arguments.valid_keys().map(|key| (Resource::Key(key, arguments.set), mode)));
    }
}
