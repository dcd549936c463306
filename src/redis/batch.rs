//! A batch: the commands of a connection that were read together. Sends their requests, and writes their replies in
//! order.
//!
//! The commands run wave by wave (`order`). Within a wave they run in *rounds*: each unfinished command makes its next
//! call, equal calls share a request, and the next round begins when all are answered. Most commands need one round.
//!
//! **Memory.** A batch has a limited number of commands and keys. A reply is held while an earlier command has none, so
//! a command whose reply can be long runs only when it is the oldest. Reads of rankings may run together with it, up
//! to a limit of rows (`rankings`).
//!
//! **Failures.** If a request has timed out waiting for a leader or a reply, the commands that were not sent yet are
//! refused. Otherwise each wave would wait again, until the library sends the whole pipeline once more. And a later write
//! could overtake one that is still under way. A shard that is known to hang is refused without a wait. That stops other
//! commands only if it refuses a numbered increment, which the client will send again. A lookup of namespaces changes
//! nothing, and needs only the meta shard. If it fails, so do the commands that need it, and no others.
//!
//! **Time.** A command may need many rounds, so the limit is on the time between two replies, not on a request.

mod rankings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::{iter, mem};

use super::counter::plan::KeyedPlan;
use super::node::{Context, Node};
use super::order::Waves;
use super::reply::{Failure, KeyResult, Outcome};
use super::request::{Arguments, Call, Next, RequestScratch, Size};
use super::script::HeldScripts;
use super::sorted_set::list::{LIST_BYTES_MAX, QueryList};
use super::sorted_set::transaction::Member;
use super::task::{Listing, Task};
use super::unsupported::CommandName;
use super::words::is_valid_key;
use super::work::{MemberCommands, Work};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{Micros, UnixMillis};
use dkc_types::keys::PackedKeys;
use dkc_types::limits::{NAMESPACE_NAME_BYTES_MAX, REDIS_REPLY_MICROS_MAX, REQUEST_BYTES_MAX};
use dkc_types::load::Load;
use dkc_types::namespace::{Limit, Scope};
use dkc_types::operation::{KeyState, Operations};
use dkc_types::update::Bounds;
use dkc_types::user::Right;
use dkc_wire::calls::rankings::RankingList;
use dkc_wire::calls::rows::RowList;
use dkc_wire::client::{IncrementReply, Reply};
use dkc_wire::resp::{Replies, RespVersion};

/// Maximum number of commands in a batch.
const COMMANDS_MAX: usize = 4_096;
/// Maximum number of requests of a batch that wait for answers.
const REQUESTS_MAX: usize = 128;
/// A shard that is unavailable after this wait has stalled the batch.
const STALL_MICROS_MIN: u64 = 1_000_000;
/// The memory that is set aside for the reply to a command, which may be an error, and for each of its keys.
const REPLY_BYTES: usize = 128;
const KEY_REPLY_BYTES: usize = 28;
/// The first capacity for replies that wait. It fits `OK` and each `QUEUED` of a short transaction.
const HELD_REPLIES_BYTES: usize = 48;

/// What the gateway has answered to a request that did not fail as a whole.
#[derive(Clone, Copy)]
pub(super) enum Answer<'a> {
    Written(&'a IncrementReply),
    Other(&'a Reply),
    /// The reply to a read of counts, and whether each key's shard was unavailable.
    PartlyRead(&'a Reply, &'a [bool]),
    Rows(&'a RowList),
    Rankings(&'a RankingList),
}

impl Answer<'_> {
    /// The result for the key at a position of the request. It is `Unknown` if the answer has none.
    fn of_key(self, call: &Call, position: usize) -> KeyResult {
        let found = |is_found| if is_found { ErrorCode::Ok } else { ErrorCode::NoKey };
        let result = match self {
            // An operation reports the state of its key before it. The command computes its reply from that.
            Answer::Written(reply) if matches!(call, Call::Operate(_) | Call::Remove(..)) => {
                match reply.outcome(position) {
                    ErrorCode::Ok => reply.operation(position).map(|outcome| {
                        let KeyState { count, deadline } = outcome.before.unwrap_or_default();
                        let result = KeyResult::of(found(outcome.before.is_some()), count);
                        KeyResult { deadline, time: outcome.time, held: reply.held(position), ..result }
                    }),
                    code => {
                        let before = reply.operation(position).and_then(|outcome| outcome.before);
                        let KeyState { count, deadline } = before.unwrap_or_default();
                        Some(KeyResult { deadline, held: reply.held(position), ..KeyResult::of(code, count) })
                    }
                }
            }

            Answer::Written(reply) => reply.values.get(position).map(|value| KeyResult {
                held: reply.held(position),
                ..KeyResult::of(reply.outcome(position), *value)
            }),

            Answer::PartlyRead(_, unavailable) if unavailable.get(position) == Some(&true) => {
                Some(KeyResult::of(ErrorCode::Unavailable, 0))
            }
            Answer::Other(Reply::Get(reply)) | Answer::PartlyRead(Reply::Get(reply), _) => {
                reply.found.get(position).zip(reply.counts.get(position)).map(|(is_found, count)| {
                    let deadline = reply.deadline(position);
                    let left = reply.time_left(position).unwrap_or(0);
                    // The time of the read follows from the deadline. Without one, only the read of a period has a
                    // time.
                    let time = UnixMillis(match deadline {
                        Some(deadline) => deadline.0.saturating_sub(left),
                        None => reply.time.unwrap_or_default().0.saturating_mul(1_000),
                    });
                    let (held, id_state) = reply.lookup(position).unwrap_or_default();
                    KeyResult { code: found(*is_found != 0), value: *count, held, id_state, deadline, time }
                })
            }
            Answer::Other(_) | Answer::PartlyRead(..) | Answer::Rows(_) | Answer::Rankings(_) => None,
        };
        result.unwrap_or(KeyResult::of(ErrorCode::Unknown, 0))
    }

    /// The limit that has refused one of the keys at these positions, or the one that a lookup has found.
    #[inline]
    fn limit_of(self, mut keys: Range<usize>) -> Option<Limit> {
        let first = keys.start;
        match self {
            Answer::Written(IncrementReply { limit, key_limits: None, .. }) => *limit,
            Answer::Written(reply) => reply.limit_at(keys.find(|key| reply.lacks_room(*key)).unwrap_or(first)),
            Answer::Other(Reply::Get(reply)) | Answer::PartlyRead(Reply::Get(reply), _) => {
                let maximum = *reply.extra.as_ref()?.limits.get(first)?;
                Some(Limit { bounds: Bounds { maximum, ..Bounds::NONE }, resets_at: None })
            }
            Answer::Other(_) | Answer::PartlyRead(..) | Answer::Rows(_) | Answer::Rankings(_) => None,
        }
    }
}

/// A command, or the replies of several.
#[derive(Debug)]
enum Entry {
    Unfinished(Unfinished),
    /// Replies that wait for those of earlier commands.
    Finished(Vec<u8>),
}

#[derive(Debug)]
struct Unfinished {
    name: CommandName,
    task: Task,
    /// Where the name of its set and its keys are in `Batch::words`.
    set: Option<u32>,
    keys: Range<u32>,
    version: RespVersion,
    wave: u32,
}

impl Unfinished {
    fn arguments<'a>(&self, words: &'a PackedKeys, login_namespace: Option<&'a str>) -> Arguments<'a> {
        let set = self.set.map(|at| words.key(at as usize));
        Arguments { set, login_namespace: login_namespace.map(str::as_bytes), words, keys: self.keys.clone() }
    }
}

/// A call, and the positions of the commands that share it.
#[derive(Debug)]
struct Request {
    call: Call,
    commands: Vec<u32>,
    attachment: Option<Box<Attachment>>,
}

impl Request {
    fn new(call: Call, position: u32) -> Request {
        Request { call, commands: vec![position], attachment: None }
    }
}

/// What a request needs besides its call.
#[derive(Debug)]
enum Attachment {
    /// The queries of its commands. Its call is that of the first.
    List(QueryList),
    /// Its operations, because it has merged ranks. The scope has their period.
    Writes(Scope, Operations),
}

/// The list of the round that is beginning.
#[derive(Default)]
struct ListState {
    /// Its position among the unsent requests.
    request: Option<usize>,
    /// Whether a read is left for a later round.
    is_closed: bool,
    /// Whether there is memory for overlapping ranges to share a query.
    may_copy: bool,
}

/// The commands of a connection that were read together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    entries: Vec<Entry>,
    /// Keys and names of sets. One that cannot exist is empty.
    words: PackedKeys,
    login_namespace: Option<Arc<str>>,
    /// What its commands take of a request.
    size: Size,
    /// Whether any command may be about stored limits or top-ups.
    has_companions: bool,
    /// Whether any command is an operation that writes a counter.
    has_operations: bool,
    /// Whether its waves depend on merged commands (`task/merging.rs`).
    is_merged: bool,
    /// How many commands read the ranking of a set.
    ranking_reads: u32,
    /// Whether they travel in lists.
    has_lists: bool,
    /// The position behind the last listed read whose long reply is held, or was.
    held_rows_until: usize,
    /// The size of the held replies of such reads.
    held_rows_bytes: usize,
    /// Size of the replies that were known when their commands were read, and of what plans keep.
    held_bytes: usize,
    scripts: HeldScripts,
    /// The oldest command whose reply is not written.
    oldest: usize,
    wave: u32,
    /// Waves and positions of the commands that have not begun, the next one last. Those with long replies are left
    /// out.
    planned: Vec<(u32, u32)>,
    /// The commands of the next round.
    continuing: Vec<u32>,
    unsent: VecDeque<Request>,
    /// By id.
    sent: BTreeMap<u64, Request>,
    /// Since when the client has had no reply.
    silent_since: Micros,
    /// Whether replies were written since the last wait for an answer. Until the client reads them, the batch may be
    /// paused.
    has_just_replied: bool,
    /// Whether the namespaces were looked up since the commands were read.
    has_looked_up: bool,
    /// Why no more lookups are sent.
    lookup_failure: Option<Failure>,
    /// Why no more requests are sent to shards.
    abandoned: Option<Failure>,
    /// The results of one command.
    results: Vec<KeyResult>,
    /// The keys of its commands, and those that were refused. The session takes them.
    pub(super) load: Load,
    /// The names of the commands that were refused. The session takes them.
    pub(super) refused: Vec<&'static str>,
}

impl Batch {
    pub(super) fn new(now: Micros, is_cut_off: bool) -> Batch {
        Batch { silent_since: now, abandoned: is_cut_off.then_some(Failure::CutOff), ..Batch::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes + self.scripts.bytes
    }

    /// The number of its commands.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// About how much memory it takes. Rounds copy the keys, and replies may have to wait.
    pub(super) fn memory_bytes(&self) -> usize {
        let commands = self.entries.capacity() * size_of::<Entry>() + 2 * self.words.size_bytes() + self.size.bytes;
        let replies = (self.entries.len() - self.oldest) * REPLY_BYTES + self.size.keys * KEY_REPLY_BYTES;
        commands + replies + self.results.capacity() * size_of::<KeyResult>() + self.held_bytes() + self.rows_bytes()
    }

    /// Reserves space for a command that follows `read_bytes` of earlier commands. Returns false if the batch is full:
    /// all its keys must fit into one request.
    pub(super) fn reserve(&mut self, size: Size, read_bytes: usize, is_for_companion: bool) -> bool {
        let size = self.size.plus(size);
        let has_room = size.fits() && self.entries.len() < COMMANDS_MAX && read_bytes < REQUEST_BYTES_MAX;
        let fits = self.is_empty() || has_room;
        if fits {
            self.size = size;
            self.has_companions |= is_for_companion;
        }
        fits
    }

    /// Adds a command, a script or a transaction on one counter.
    pub(super) fn push_plan(&mut self, name: &[u8], KeyedPlan { key, plan }: KeyedPlan<'_>, version: RespVersion) {
        self.held_bytes += plan.held_bytes;
        self.scripts.add(plan.invocations());
        self.has_operations |= plan.writes;
        self.push(name, None, key.as_deref().into_iter(), Work::Plan(plan), version);
    }

    /// Adds a transaction on one member.
    pub(super) fn push_member_commands(
        &mut self,
        name: &[u8],
        member: &Member,
        commands: Box<MemberCommands>,
        version: RespVersion,
    ) {
        self.held_bytes += commands.bytes;
        self.scripts.add(commands.plans().flat_map(|plan| plan.invocations()));
        self.push(name, Some(&member.set), iter::once(&member.name[..]), Work::Member(commands), version);
    }

    /// Adds a command.
    pub(super) fn push<'a>(
        &mut self,
        name: &[u8],
        set: Option<&[u8]>,
        keys: impl Iterator<Item = &'a [u8]>,
        work: Work,
        version: RespVersion,
    ) {
        let set = set.map(|name| {
            self.ranking_reads += u32::from(work.reads_rows() || work.reads_positions());
            self.words.push(if name.len() <= NAMESPACE_NAME_BYTES_MAX { name } else { &[] });
            self.words.len() as u32 - 1
        });
        let first = self.words.len() as u32;
        keys.for_each(|key| self.words.push(if is_valid_key(key) { key } else { &[] }));
        let keys = first..self.words.len() as u32;
        self.load.keys += (keys.len() * work.results_per_key()) as u64;
        self.has_operations |= matches!(work, Work::Throttle(_));
        if let Work::Commands(query) = &work {
            self.held_bytes += query.memory_bytes();
        }
        let name = CommandName::new(name);
        self.entries.push(Entry::Unfinished(Unfinished { name, task: Task::new(work), set, keys, version, wave: 0 }));
    }

    /// Adds a reply that needs no request. It goes to `out` if no command is before it.
    pub(super) fn reply(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        if matches!(self.entries.last(), Some(Entry::Unfinished(_))) {
            self.entries.push(Entry::Finished(Vec::with_capacity(HELD_REPLIES_BYTES)));
        }
        let Some(Entry::Finished(held)) = self.entries.last_mut() else { return write(out) };
        let before = held.len();
        write(held);
        self.held_bytes += held.len() - before;
    }

    /// Assigns the waves, once all commands are added.
    pub(super) fn plan(&mut self, login_namespace: Option<Arc<str>>, node: &impl Node) {
        self.login_namespace = login_namespace;
        if self.has_operations {
            self.change_tasks(Task::become_operation);
        }

        if self.ranking_reads > 1 {
            self.use_lists();
        }

        // The usual pipelines repeat one command, and need no locks.
        let mut tasks = self.entries.iter().filter_map(|entry| match entry {
            Entry::Unfinished(command) => Some(&command.task),
            Entry::Finished(_) => None,
        });
        if self.has_companions || !tasks.next().is_none_or(|first| tasks.all(|task| task.never_conflicts_with(first))) {
            // The gateway sees no reads in a request of operations, so it cannot check the permission for them.
            let has_counters =
                self.entries.iter().any(|entry| matches!(entry, Entry::Unfinished(one) if one.set.is_none()));
            let may_merge = !has_counters || node.may(Right::Read, self.login_namespace.as_deref());
            if self.assign_waves(|_| true, 0, if may_merge { 1 } else { usize::MAX }).is_none() {
                self.is_merged = true;
                if self.ranking_reads == 1 {
                    self.use_lists();
                }
                self.change_tasks(Task::merge_write);
                self.assign_waves(|_| true, 0, usize::MAX);
            }
        }
        self.list_planned();
    }

    fn use_lists(&mut self) {
        self.has_lists = true;
        self.change_tasks(Task::join_lists);
    }

    fn change_tasks(&mut self, change: impl Fn(&mut Task, &Arguments<'_>)) {
        for entry in &mut self.entries {
            let Entry::Unfinished(command) = entry else { continue };
            let arguments = command.arguments(&self.words, None);
            change(&mut command.task, &arguments);
        }
    }

    /// Assigns waves from `first` on to the unfinished commands at the chosen positions. Returns the wave after them, or
    /// `None` as soon as they need more than `log_writes_max` log writes.
    fn assign_waves(&mut self, is_chosen: impl Fn(u32) -> bool, first: u32, log_writes_max: usize) -> Option<u32> {
        let mut waves = Waves::new(self.is_merged, self.has_lists, self.has_companions);
        let mut end = first;
        for (_, entry) in (0..).zip(&mut self.entries).filter(|(position, _)| is_chosen(*position)) {
            let Entry::Unfinished(command) = entry else { continue };
            let arguments = command.arguments(&self.words, self.login_namespace.as_deref());
            command.wave = first + waves.assign(&mut command.task, &arguments);
            end = end.max(command.wave + 1);
            if waves.log_writes() > log_writes_max {
                return None;
            }
        }
        Some(end)
    }

    /// Fills `planned` from the waves of the unfinished commands.
    fn list_planned(&mut self) {
        self.planned.clear();
        self.planned.reserve(self.entries.len());
        for (position, entry) in (0..).zip(&self.entries) {
            if let Entry::Unfinished(command) = entry
                && !command.task.has_long_reply()
            {
                self.planned.push((command.wave, position));
            }
        }

        // Descending, because rounds take their commands from the end.
        self.planned.sort_unstable_by(|one, other| other.cmp(one));
    }

    /// The commands of the next round. If one of them cannot stay merged, all unfinished commands get new waves.
    fn checked_round(&mut self, context: &Context<'_>) -> Vec<u32> {
        let round = self.round();
        let must_separate = |position: &u32| match &self.entries[*position as usize] {
            Entry::Unfinished(command) => {
                command.task.must_separate(&command.arguments(&self.words, self.login_namespace.as_deref()), context)
            }
            Entry::Finished(_) => false,
        };
        if !self.is_merged || !round.iter().any(must_separate) {
            return round;
        }

        // The commands of this round may have begun, so none of them can share a wave with one that has not.
        self.is_merged = false;
        self.change_tasks(|task, _| task.separate());
        let is_in_round = |position: u32| round.binary_search(&position).is_ok();
        let next = self.assign_waves(is_in_round, 0, usize::MAX).unwrap_or_default();
        self.assign_waves(|position| !is_in_round(position), next, usize::MAX);
        self.list_planned();
        self.round()
    }

    /// The next request, or [`Next::Again`] after replies without one. `None` if it waits for answers, or is done.
    pub(super) fn next_request<'s>(
        &mut self,
        now: Micros,
        node: &impl Node,
        last_request: &mut u64,
        scratch: &'s mut RequestScratch,
        out: &mut Vec<u8>,
    ) -> Option<Next<'s>> {
        if !self.is_ready() {
            return None;
        }

        if self.unsent.is_empty() {
            self.begin_round(node, out);
        }
        self.note_replies(now);
        if self.silent_since.plus(REDIS_REPLY_MICROS_MAX) <= now {
            self.abandon(now);
        }

        while let Some(mut request) = self.unsent.pop_front() {
            if let Some(failure) = self.refusal_of(&request.call) {
                self.deliver(&request, &Err(failure), out);
                continue;
            }

            // Gather the keys in the order of the commands. `deliver` hands out the results in the same order.
            scratch.clear();
            let with_keys: &[u32] = if request.call.has_keys() { &request.commands } else { &[] };
            for position in with_keys {
                let Entry::Unfinished(command) = &self.entries[*position as usize] else { continue };
                let work = &command.task.work;
                let keys = command.arguments(&self.words, self.login_namespace.as_deref()).valid_keys();
                match request.call {
                    Call::Operate(_) => work.push_operations(keys, &mut scratch.operations),
                    _ => keys.for_each(|key| scratch.push(key, work.delta())),
                }
                if let Some((id, at)) = work.id() {
                    scratch.push_id(id, at);
                }
            }

            let is_special = self.has_lists || matches!(request.call, Call::Query(..) | Call::Remove(..));
            if is_special && !self.complete_request(&mut request, (now, node), scratch, out) {
                continue;
            }

            *last_request += 1;
            let next = match request.attachment.as_deref() {
                None => scratch.encode(*last_request, &request.call),
                Some(Attachment::List(list)) => scratch.encode_queries(*last_request, &list.call),
                Some(Attachment::Writes(scope, _)) => scratch.encode_operations(*last_request, *scope),
            };
            self.sent.insert(*last_request, request);
            self.note_replies(now);
            return Some(next);
        }
        self.is_ready().then_some(Next::Again)
    }

    /// Why a call is not sent.
    fn refusal_of(&self, call: &Call) -> Option<Failure> {
        match call {
            // The status of this node needs no shard.
            Call::Status => None,
            Call::Lookup => self.lookup_failure.clone().or_else(|| self.abandoned.clone()),
            _ => self.abandoned.clone(),
        }
    }

    /// Restarts the time limit if replies were written.
    fn note_replies(&mut self, now: Micros) {
        if mem::take(&mut self.has_just_replied) {
            self.silent_since = now;
        }
    }

    /// The server is about to exit: refuses the commands that were not sent.
    pub(super) fn stop(&mut self) {
        self.abandoned.get_or_insert(Failure::Code(ErrorCode::ShuttingDown));
    }

    /// The time is up: refuses the commands that were not sent.
    fn abandon(&mut self, now: Micros) {
        self.abandoned.get_or_insert(Failure::Late);
        self.silent_since = now;
    }

    /// Lets each command of the round make its call.
    fn begin_round(&mut self, node: &impl Node, out: &mut Vec<u8>) {
        let context = Context { node, has_looked_up: self.has_looked_up || node.knows_all_namespaces() };
        let mut shared: BTreeMap<Call, usize> = BTreeMap::new();
        let mut created = BTreeSet::new();
        let mut list =
            ListState { may_copy: self.has_lists && node.has_room_for(LIST_BYTES_MAX), ..ListState::default() };
        for position in self.checked_round(&context) {
            if !created.is_empty() && self.waits_for_creation(position, &created) {
                self.continuing.push(position);
                continue;
            }

            let mut has_keys = false;
            let call = self.step(position, out, |task, arguments, replies, load| {
                has_keys = arguments.valid_keys().next().is_some() || task.is_merged_rank();
                task.call(&arguments, &context, replies, load).map(|call| task.merged_call(call))
            });
            let Some(call) = call else { continue };
            if let Call::Create(name) = &call {
                created.insert(name.clone().into_bytes());
            }

            if (self.has_lists || matches!(call, Call::Query(..))) && self.enlist(position, &call, &mut list) {
                continue;
            }

            // None of its keys can exist, so they are all missing without a request.
            if call.has_keys() && !has_keys {
                let nothing = IncrementReply::default();
                self.deliver(&Request::new(call, position), &Ok(Answer::Written(&nothing)), out);
                continue;
            }

            // Equal calls share a request, if their kind allows it.
            let next = self.unsent.len();
            // The first request is not in the map, because most rounds have no other.
            let at = match self.unsent.front() {
                Some(first) if call.is_shared() && first.call == call => 0,
                Some(_) if call.is_shared() => *shared.entry(call.clone()).or_insert(next),
                _ => next,
            };
            match self.unsent.get_mut(at) {
                Some(request) => request.commands.push(position),
                None => self.unsent.push_back(Request::new(call, position)),
            }
        }
    }

    /// Whether a command fails without a set that an earlier command of its round creates. Their keys may differ, so no
    /// lock keeps them apart. For the commands of sorted sets, a missing set is an empty one.
    fn waits_for_creation(&self, position: u32, created: &BTreeSet<Vec<u8>>) -> bool {
        let Entry::Unfinished(command) = &self.entries[position as usize] else { return false };
        let arguments = command.arguments(&self.words, self.login_namespace.as_deref());
        let needs_namespace = arguments.set.is_none() || matches!(command.task.work, Work::Event(_) | Work::Lookup(_));
        needs_namespace && arguments.namespace().is_some_and(|name| created.contains(name))
    }

    /// The commands of the next round, in their order.
    fn round(&mut self) -> Vec<u32> {
        let mut round = mem::take(&mut self.continuing);
        if self.has_lists {
            round.retain(|position| self.listing(*position as usize) != Some(Listing::Long));
        }
        let long = match self.entries.get(self.oldest) {
            Some(Entry::Unfinished(oldest)) if oldest.task.has_long_reply() => Some(oldest.wave),
            _ => None,
        };

        // The next wave begins only when no command of the current wave continues.
        if round.is_empty() {
            self.wave = self.planned.last().map(|(wave, _)| *wave).into_iter().chain(long).min().unwrap_or(self.wave);
            let later = self.planned.partition_point(|(wave, _)| *wave > self.wave);
            round.extend(self.planned.drain(later..).rev().map(|(_, position)| position));
        }

        // A command with a long reply is not planned. It runs when it is the oldest.
        if long == Some(self.wave) {
            round.push(self.oldest as u32);
        }
        if self.has_lists {
            round.extend(self.long_reads());
        }
        round.sort_unstable();
        round.dedup();
        round
    }

    /// Runs a step of a command. If that returns `None`, it has written the reply, and the command is finished.
    fn step<T>(
        &mut self,
        position: u32,
        out: &mut Vec<u8>,
        step: impl FnOnce(&mut Task, Arguments<'_>, &mut Replies<'_>, &mut Load) -> Option<T>,
    ) -> Option<T> {
        let Entry::Unfinished(command) = &mut self.entries[position as usize] else { return None };

        // Replies keep the order of the commands, so only the oldest command writes to `out`.
        let mut held = Vec::new();
        let target = if position as usize == self.oldest { &mut *out } else { &mut held };
        let arguments = command.arguments(&self.words, self.login_namespace.as_deref());
        let mut replies = Replies::new(target, command.version);
        let result = step(&mut command.task, arguments, &mut replies, &mut self.load);
        if replies.has_refused && !command.task.is_probe(&command.arguments(&self.words, None)) {
            self.refused.push(command.name.known());
        }

        if result.is_none() {
            self.entries[position as usize] = Entry::Finished(held);
            while let Some(Entry::Finished(reply)) = self.entries.get_mut(self.oldest) {
                out.extend_from_slice(&mem::take(reply));
                self.oldest += 1;
                self.has_just_replied = true;
            }
        }
        result
    }

    /// Handles the answer to a request, unless it has had one.
    pub(super) fn answered(&mut self, now: Micros, id: u64, answer: &Result<Answer<'_>, Failure>, out: &mut Vec<u8>) {
        let Some(request) = self.sent.remove(&id) else { return };

        // After a stall no more requests are sent. A stalled lookup stops only further lookups.
        // Numbered increments will be sent again, so later numbers must not overtake them.
        let has_waited = self.silent_since.plus(STALL_MICROS_MIN) <= now;
        let may_stall = has_waited || matches!(request.call, Call::Lookup | Call::Numbered(..));
        let is_stalled = |code: ErrorCode| code == ErrorCode::Unknown || (code == ErrorCode::Unavailable && may_stall);
        let has_stalled = match answer {
            Err(Failure::Code(code)) => is_stalled(*code),
            Err(Failure::NoClusterTime) => true,
            Ok(Answer::Written(reply)) => (0..reply.outcomes.len()).any(|at| is_stalled(reply.outcome(at))),
            Ok(Answer::PartlyRead(..)) => has_waited,
            Err(_) | Ok(Answer::Other(_) | Answer::Rows(_) | Answer::Rankings(_)) => false,
        };
        if has_stalled && request.call == Call::Lookup {
            self.lookup_failure = answer.as_ref().err().cloned();
        } else if has_stalled {
            self.abandoned.get_or_insert(Failure::Skipped);
        }
        self.has_looked_up |= request.call == Call::Lookup && answer.is_ok();

        // Only a reply to the client restarts the time limit.
        self.has_just_replied = false;
        self.deliver(&request, answer, out);
        if self.has_just_replied {
            self.silent_since = now;
        }
    }

    /// The client has waited too long for a reply: gives up all requests. If no reply comes of that, there is no time
    /// for further ones.
    pub(super) fn time_out(&mut self, now: Micros, out: &mut Vec<u8>) {
        let oldest = self.oldest;
        while let Some((&id, _)) = self.sent.first_key_value() {
            self.answered(now, id, &Err(Failure::Code(ErrorCode::Unknown)), out);
        }
        if self.oldest == oldest {
            self.abandon(now);
        }
    }

    /// Gives each command of a request its share of the answer.
    fn deliver(&mut self, request: &Request, answer: &Result<Answer<'_>, Failure>, out: &mut Vec<u8>) {
        if let Some(attachment) = &request.attachment {
            match &**attachment {
                Attachment::List(list) => return self.deliver_list(request, list, answer, out),
                Attachment::Writes(scope, operations) => self.note_moments(request, (*scope, operations), answer),
            }
        }

        let mut results = mem::take(&mut self.results);
        let mut key_positions = 0..;
        for position in &request.commands {
            let continues = self.step(*position, out, |task, arguments, replies, load| {
                let outcome = match *answer {
                    Err(ref failure) => Outcome::Failed(failure),
                    Ok(answer) if request.call.has_keys() => {
                        // An empty key stands for one that cannot exist. It was not sent.
                        let first = key_positions.start;
                        let of_key = |key: &[u8]| {
                            let position = if key.is_empty() { None } else { key_positions.next() };
                            position.map_or(KeyResult::MISSING, |position| answer.of_key(&request.call, position))
                        };
                        results.clear();
                        let per_key = task.work.results_per_key();
                        results.extend(arguments.keys().flat_map(|key| iter::repeat_n(key, per_key)).map(of_key));
                        task.complete_results(&mut results);
                        let keys = first..key_positions.start;
                        if let (Work::Event(event), Answer::Written(reply)) = (&mut task.work, answer)
                            && (keys.len() > 1 || reply.outcome(first) == ErrorCode::OutOfBounds)
                        {
                            event.keep_decisive_result(reply, &keys, &arguments, &mut results);
                        }
                        if matches!(answer, Answer::PartlyRead(..))
                            && results.iter().any(|key| key.code == ErrorCode::Unavailable)
                        {
                            Outcome::Failed(&Failure::Code(ErrorCode::Unavailable))
                        } else {
                            Outcome::Keys(&results, answer.limit_of(keys))
                        }
                    }
                    Ok(answer @ Answer::Written(_)) if let Call::Remove(.., members) = request.call => {
                        results = (0..members).map(|position| answer.of_key(&request.call, position)).collect();
                        Outcome::Keys(&results, None)
                    }
                    Ok(Answer::Other(reply)) => Outcome::Reply(reply),
                    Ok(Answer::Rows(rows)) => Outcome::Rows(rows),
                    Ok(Answer::Written(_) | Answer::PartlyRead(..) | Answer::Rankings(_)) => {
                        Outcome::Failed(&Failure::Code(ErrorCode::Unknown))
                    }
                };
                let continues = task.take(&request.call, outcome, &arguments, replies).is_continue();
                if !continues {
                    task.count_refusals(outcome, &arguments, load);
                }
                continues.then_some(*position)
            });
            self.continuing.extend(continues);
        }
        self.results = results;
    }

    /// When to call [`Batch::time_out`], if requests are under way.
    pub(super) fn deadline(&self) -> Option<Micros> {
        (!self.sent.is_empty()).then(|| self.silent_since.plus(REDIS_REPLY_MICROS_MAX))
    }

    /// Whether it can go on without another answer.
    pub(super) fn is_ready(&self) -> bool {
        if self.unsent.is_empty() { self.sent.is_empty() && !self.is_done() } else { self.sent.len() < REQUESTS_MAX }
    }

    /// Whether all replies are written.
    pub(super) fn is_done(&self) -> bool {
        self.oldest == self.entries.len()
    }
}
