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
//!   0        1       0            0           2        3        3        wave
//! ```
//!
//! Writes of one kind to one key stay in one wave: they travel in one request, and a shard applies its keys in order.
//! All operations on counters are of one kind. In a batch that has any, increments and deletes become operations, too.
//! So do reads, if they would come between the writes of a key (`task/merging.rs`).
//!
//! Unlike in a database, reads conflict with each other: other clients go on writing, so a read that overtakes an
//! earlier one would show an older count. Two reads that cover one key share a request, or the later one waits.
//! The reads of a set's ranking share a list of queries (`sorted_set::list`), and so do scores between them. Ranks can
//! even join the writes of their set (`groups`). Stored limits and top-ups also order the commands of their parent (`limits`).

mod groups;
mod limits;
mod locks;

use std::collections::{BTreeMap, BTreeSet};

use super::request::{Arguments, NUMBERED_MAX};
use super::task::{Form, Listing, Task};
use super::work::{SharedWrite, Work};
use dkc_mutant::mutant;
use dkc_types::ids::UnixSeconds;
use groups::Groups;
use limits::LimitWaves;
use locks::{MODES, Mode, Resource};

/// A request that the holders of a lock share if they are in one wave.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SharedRequest {
    Write(SharedWrite),
    /// Reads with different times in `AT` may be about one period, but not share a request.
    Get(Option<UnixSeconds>),
    Size(Option<UnixSeconds>),
    /// `DKC.LOOKUP`. Those with `AT` share a request if they are about the same period.
    Ids {
        has_time: bool,
    },
    /// `DBSIZE`. It does not share a request with a `ZCARD` of the login namespace.
    Counters,
    /// The size of a set for `EXISTS`, which reads it in a later round than `ZCARD` does.
    SetExists,
    /// The list of queries of a round.
    List {
        is_long: bool,
    },
}

impl SharedRequest {
    /// The request with which a command uses a resource, if other commands can join it.
    fn of(task: &Task, arguments: &Arguments<'_>, lock: &(Resource<'_>, Mode)) -> Option<SharedRequest> {
        let work = &task.work;
        match (lock, work) {
            _ if task.listing != Listing::Alone => {
                (!task.is_merged_rank()).then_some(SharedRequest::List { is_long: task.has_long_reply() })
            }
            ((Resource::Key(..), Mode::Write), _) => task.shared_write().map(SharedRequest::Write),
            // A merged `DEL` gets a new wave before it looks at a set.
            ((_, Mode::Write), Work::Keyspace(_)) if task.form == Form::Merged => {
                Some(SharedRequest::Write(SharedWrite::Operation))
            }
            ((Resource::Key(..), _), Work::Lookup(lookup)) => {
                Some(SharedRequest::Ids { has_time: lookup.at.is_some() })
            }
            ((Resource::Key(..), Mode::Read), _) => Some(SharedRequest::Get(work.read_time())),
            ((_, Mode::Read), Work::Size(_)) if arguments.set.is_none() => Some(SharedRequest::Counters),
            ((_, Mode::Read), Work::Size(at)) => Some(SharedRequest::Size(*at)),
            // With several keys, the round of each set depends on the other keys.
            ((_, Mode::Read), Work::Keyspace(_)) if arguments.keys.len() == 1 => Some(SharedRequest::SetExists),
            _ => None,
        }
    }
}

/// The earlier commands that lock a resource.
#[derive(Default)]
struct Holders {
    /// For each mode, the first wave behind all that hold it.
    free_from: [u32; MODES.len()],
    /// The request of the last read or write, if other commands can join it.
    joinable: Option<SharedRequest>,
}

impl Holders {
    /// The first wave in which another command can hold the lock.
    fn first_free(&self, mode: Mode, request: Option<SharedRequest>) -> u32 {
        let joins = request.is_some() && (request == self.joinable || mutant!("pipelined-updates-of-a-key-race"));
        let free_from =
            |other: &Mode| self.free_from[*other as usize].saturating_sub(u32::from(joins && mode == *other));
        mode.conflicts().iter().map(free_from).max().unwrap_or(0)
    }
}

/// Assigns waves to the commands of a batch, in their order.
#[derive(Default)]
pub(super) struct Waves<'a> {
    /// Whether reads may become operations.
    merges_reads: bool,
    has_lists: bool,
    /// The positions in `holders` of the tables that listed reads search by score.
    searched: BTreeSet<usize>,
    /// Set if ranks may join the writes of their sets.
    groups: Option<Groups>,
    /// Set if some commands may be about limits or top-ups.
    limits: Option<LimitWaves<'a>>,
    /// The position of each resource in `holders`.
    resources: BTreeMap<Resource<'a>, usize>,
    holders: Vec<Holders>,
    /// The locks of the current command.
    locks: Vec<(Resource<'a>, Mode)>,
    /// For each of these, its position in `holders`.
    positions: Vec<usize>,
    highest: u32,
    /// The waves that need a log write.
    writing: BTreeSet<u32>,
    /// The wave of the last numbered increment.
    numbered_wave: u32,
    /// How many numbered increments that wave has.
    numbered_count: usize,
}

impl<'a> Waves<'a> {
    pub(super) fn new(merges_reads: bool, has_lists: bool, has_companions: bool) -> Waves<'a> {
        let (groups, limits) =
            ((merges_reads && has_lists).then(Groups::default), has_companions.then(LimitWaves::default));
        Waves { merges_reads, has_lists, groups, limits, ..Waves::default() }
    }

    /// How many of the waves so far need a log write.
    pub(super) fn log_writes(&self) -> usize {
        self.writing.len()
    }

    /// The wave of the next command.
    pub(super) fn assign(&mut self, task: &mut Task, arguments: &Arguments<'a>) -> u32 {
        self.list_locks(&task.work, arguments);
        self.positions.clear();
        for (resource, _) in &self.locks {
            let position = *self.resources.entry(*resource).or_insert(self.holders.len());
            self.holders.resize_with(self.resources.len(), Holders::default);
            self.positions.push(position);
        }

        // Each plan decides again whether a score is listed.
        let is_score = self.has_lists && task.is_listable_score(arguments);
        if is_score {
            task.listing = Listing::Alone;
        }
        let grouped = if self.groups.is_some() { self.join_group(task, arguments) } else { None };
        let mut wave = match grouped {
            Some(wave) => wave,
            None if task.listing != Listing::Alone || (is_score && self.follows_search()) => self.join_list(task),
            None if self.merges_reads
                && task.is_mergeable_read()
                && let Some(wave) = self.merge_read(task, arguments) =>
            {
                wave
            }
            None => self.earliest(task, arguments),
        };
        let work = &task.work;
        if task.has_long_reply() {
            // It is sent when all earlier commands have their replies.
            wave = wave.max(self.highest);
        }
        if let Some(limits) = self.limits.as_ref().filter(|_| !mutant!("pipelined-commands-pass-their-limits")) {
            wave = wave.max(limits.first_free(&self.locks));
        }
        let writes = self.locks.iter().any(|(_, mode)| *mode == Mode::Write);
        if writes && wave > 0 && grouped.is_none() {
            // It has to wait anyway, so it joins the next log write instead of causing another.
            wave = self.writing.range(wave..).next().copied().unwrap_or(wave);
        }
        if matches!(work, Work::Numbered { .. }) {
            // Each acknowledges the numbers far below its own, so it must not overtake them.
            wave = wave.max(self.numbered_wave + u32::from(self.numbered_count == NUMBERED_MAX));
            self.numbered_count = if wave == self.numbered_wave { self.numbered_count + 1 } else { 1 };
            self.numbered_wave = wave;
        }

        // Record its locks for the commands that follow.
        if let Some(limits) = &mut self.limits {
            limits.record(&self.locks, wave);
        }
        if let Some(groups) = &mut self.groups {
            let tables =
                self.locks.iter().zip(&self.positions).filter(|(lock, _)| matches!(lock.0, Resource::Table(_)));
            tables.for_each(|(_, table)| groups.record(*table, wave, task, arguments));
            if task.form == Form::Merged && arguments.set.is_some() && !task.is_mergeable_read() {
                groups.record_write(&self.positions[1..], wave);
            }
        }
        for ((resource, mode), position) in self.locks.drain(..).zip(&self.positions) {
            let holders = &mut self.holders[*position];
            holders.free_from[mode as usize] = holders.free_from[mode as usize].max(wave + 1);
            if matches!(mode, Mode::Read | Mode::Write) {
                holders.joinable = SharedRequest::of(task, arguments, &(resource, mode));
            }
        }
        self.writing.extend(writes.then_some(wave));
        self.highest = self.highest.max(wave);
        wave
    }

    /// The first wave in which the current command can hold all its locks.
    fn earliest(&self, task: &Task, arguments: &Arguments<'a>) -> u32 {
        let first_free = |(lock, position): (&(Resource<'a>, Mode), &usize)| {
            self.holders[*position].first_free(lock.1, SharedRequest::of(task, arguments, lock))
        };
        self.locks.iter().zip(&self.positions).map(first_free).max().unwrap_or(0)
    }

    /// Whether the current command can join a list that searches its table anyway. A listed score is read as a rank,
    /// which would otherwise cause a scan.
    fn follows_search(&self) -> bool {
        let holders = &self.holders[self.positions[0]];
        let list = holders.joinable.filter(|request| matches!(request, SharedRequest::List { .. }));
        self.searched.contains(&self.positions[0])
            && holders.first_free(Mode::Read, list) < holders.first_free(Mode::Read, None)
    }

    /// The wave of a listed read. In the wave of a long read of its set it is long itself, or it would be sent first.
    fn join_list(&mut self, task: &mut Task) -> u32 {
        // Even a score locks the whole table.
        self.locks.truncate(1);
        self.positions.truncate(1);
        self.locks[0].1 = Mode::Read;
        if task.searches_present() {
            self.searched.insert(self.positions[0]);
        }

        let holders = &self.holders[self.positions[0]];
        let own = holders.first_free(Mode::Read, None);
        let (joined, follows_long) = match holders.joinable {
            Some(list @ SharedRequest::List { is_long }) => (holders.first_free(Mode::Read, Some(list)), is_long),
            _ => (own, false),
        };
        let is_long = task.work.reads_rows() || (follows_long && joined < own && !mutant!("ranks-pass-a-range"));
        task.listing = if is_long { Listing::Long } else { Listing::Short };
        joined
    }

    /// The wave of a command that joins the merged commands of its set, although that has a rank.
    fn join_group(&mut self, task: &mut Task, arguments: &Arguments<'a>) -> Option<u32> {
        arguments.set?;
        let is_rank = task.is_mergeable_rank(arguments);
        let is_read = task.is_mergeable_read();
        if !(is_rank || is_read || task.form == Form::Merged) {
            return None;
        }
        let (groups, (table, keys)) = self.groups.as_ref().zip(self.positions.split_first())?;
        let wave = groups.open_wave(*table, is_rank, arguments)?;
        if is_read && !groups.are_written(keys, wave) {
            return None;
        }
        task.form = Form::Merged;
        if is_rank {
            task.listing = Listing::Short;
        } else {
            self.lock_keys(Mode::Write);
        }
        Some(wave)
    }

    /// Makes the current read an operation, and returns its earliest wave. It does so only if the read follows a write
    /// of one of its keys, and can join a log write that is needed anyway.
    fn merge_read(&mut self, task: &mut Task, arguments: &Arguments<'a>) -> Option<u32> {
        let mut keys = self.locks.iter().zip(&self.positions).filter(|(lock, _)| matches!(lock.0, Resource::Key(..)));
        keys.find(|(_, position)| self.holders[**position].free_from[Mode::Write as usize] > 0)?;

        self.lock_keys(Mode::Write);
        task.form = Form::Merged;
        let wave = self.writing.range(self.earliest(task, arguments)..).next().copied();
        if wave.is_none() {
            self.lock_keys(Mode::Read);
            task.form = Form::Own;
        }
        wave
    }

    fn lock_keys(&mut self, mode: Mode) {
        self.locks.iter_mut().filter(|lock| matches!(lock.0, Resource::Key(..))).for_each(|lock| lock.1 = mode);
    }

    /// Fills `locks` with the locks of a command.
    fn list_locks(&mut self, work: &Work, arguments: &Arguments<'a>) {
        let table = Resource::Table(arguments.namespace());
        let (intent, mode) = match work {
            // Commands on keys. Their locks are added below.
            Work::Read(..) | Work::Lookup(_) => (Mode::IntentRead, Mode::Read),
            Work::Add(_)
            | Work::Remove
            | Work::Numbered { .. }
            | Work::Event(_)
            | Work::Throttle(_)
            | Work::SetScores(_) => (Mode::IntentWrite, Mode::Write),
            Work::Plan(plan) => {
                if plan.applies_to_sets() {
                    self.locks.extend(arguments.valid_keys().map(|name| (Resource::Table(Some(name)), Mode::Name)));
                }
                if plan.writes { (Mode::IntentWrite, Mode::Write) } else { (Mode::IntentRead, Mode::Read) }
            }
            Work::Member(commands) if commands.writes() => (Mode::IntentWrite, Mode::Write),
            Work::Member(_) => (Mode::IntentRead, Mode::Read),
            Work::Keyspace(keyspace) => {
                let (intent, mode) =
                    if keyspace.deletes { (Mode::IntentWrite, Mode::Write) } else { (Mode::IntentRead, Mode::Read) };
                // Each key may be the name of a set, too.
                self.locks.extend(arguments.valid_keys().map(|name| (Resource::Table(Some(name)), mode)));
                (intent, mode)
            }

            // Commands on a whole table, or on none.
            Work::Top { .. }
            | Work::Size(_)
            | Work::Range(_)
            | Work::Rank(_)
            | Work::Count(_)
            | Work::Scores(_)
            | Work::Around(_) => {
                return self.locks.push((table, Mode::Read));
            }
            Work::Info(info) if info.lacks_keys => return self.locks.push((table, Mode::Read)),
            // It decides about an increment of any counter.
            Work::Resolve { .. } => return self.locks.push((table, Mode::Write)),
            Work::Trim(_) => return self.locks.push((table, Mode::Write)),
            Work::OpenSession | Work::Info(_) | Work::Config(_) | Work::Commands(_) => return,
        };

        self.locks.push((table, intent));
        self.locks.extend(arguments.valid_keys().map(|key| (Resource::Key(key, arguments.namespace()), mode)));
    }
}
