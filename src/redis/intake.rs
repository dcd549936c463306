//! Takes the commands that have arrived: into one request if they are all plain, and otherwise into a batch.

use super::batch::Batch;
use super::command::{Command, Local};
use super::parse::partial::Partial;
use super::prepare::{Preparer, Queued, Shared, Transaction};
use super::reply::Effect;
use super::request::RequestScratch;
use super::{BATCH_STEPS_MAX, COMMAND_BYTES, Gathered, Node, REPLY_BYTES_AHEAD_MAX, Read, Running, Session};
use super::{node, parse, reply, unsupported, work};
use dkc_mutant::mutant;
use dkc_types::ids::Micros;
use dkc_types::limits::BEFORE_LOGIN_BYTES_MAX;
use dkc_types::load::RefusalReason;
use dkc_types::user::Right;
use dkc_wire::resp::{self, COMMAND_BYTES_MAX, Parsed, Replies, Words};

impl Session {
    /// Searches the new bytes of a large, incomplete command, and raises `wanted` if its end is not among them.
    #[inline(never)]
    pub(super) fn search_end(&mut self, bytes: &[u8]) {
        if bytes.len() > BEFORE_LOGIN_BYTES_MAX && !self.is_skipping() && !mutant!("partial-commands-parsed-again") {
            self.partial = Partial::search(self.partial, bytes);
            self.wanted = self.partial.map_or(1, |partial| partial.bytes_min().max(bytes.len() + 1));
        }
    }

    /// The probable upper bound on the size of the incomplete command in `bytes`.
    #[must_use]
    pub fn command_bytes_max(&mut self, bytes: &[u8]) -> usize {
        self.search_end(bytes);
        self.partial.map_or(bytes.len(), Partial::bytes_max).max(self.wanted).min(COMMAND_BYTES_MAX)
    }

    /// The fast path: if all whole commands are plain increments, or all are `GET`, gathers them for one request.
    pub(super) fn gather_plain(
        &mut self,
        bytes: &[u8],
        node: &impl Node,
        words: &mut Words,
        request: &mut RequestScratch,
    ) -> Option<Gathered> {
        // These cases need the checks of `read_batch`. For example, the first command may be an HTTP request.
        if self.commands == 0
            || self.is_skipping()
            || !self.connection.counts_in_default_namespace()
            || node.is_cut_off()
            || self.is_stopping
        {
            return None;
        }

        // Any other command, or a mix of both kinds, leaves all commands to `read_batch`.
        request.clear();
        let mut taken = 0;
        let mut common_effect = None;
        let mut sign_bits = 0;
        let wanted = loop {
            let rest = &bytes[taken..];
            let length = match resp::parse(rest, words) {
                Ok(Parsed::Command(length)) => length,
                Ok(Parsed::Incomplete(wanted)) => break Some(wanted),
                _ => break None,
            };
            let (effect, key, delta) = match parse::plain_get(words.of(rest)) {
                Some(key) => (Effect::Reads, key, 0),
                None if let Command::Add { key, delta } = parse::command(words.of(rest)) => {
                    (Effect::Counts, key, delta)
                }
                None => break None,
            };
            if *common_effect.get_or_insert(effect) != effect {
                break None;
            }
            if !request.has_room_for(key) {
                break Some(1);
            }
            request.push(key, delta);
            sign_bits |= delta;
            taken += length;
        };

        // Plain commands that would fill a batch take the fast path even if other commands follow. Otherwise each small
        // batch would parse the remaining ones again.
        let commands_max = self.batch_bytes_max.div_ceil(COMMAND_BYTES).min(self.batch_commands_max);
        let Some(wanted) = wanted.or_else(|| (request.len() >= commands_max).then_some(1)) else {
            self.steps += taken;
            return None;
        };

        // The gateway would refuse the other increments together with a forbidden decrement.
        if sign_bits < 0 && !node.may(Right::Count, None) {
            return None;
        }
        let effect = common_effect?;
        self.wanted = wanted;
        self.is_refusing = false;
        Some(Gathered { bytes: taken, effect })
    }

    /// Reads commands until none is left or the batch is full. Returns their size in bytes.
    pub(super) fn read_batch(
        &mut self,
        now: Micros,
        bytes: &[u8],
        node: &mut impl Node,
        words: &mut Words,
        shared: &mut Shared,
        out: &mut Vec<u8>,
    ) -> usize {
        let is_cut_off = node.is_cut_off();
        let mut batch = Batch::new(now, is_cut_off);
        if self.is_stopping {
            batch.stop();
        }
        let mut taken = 0;
        let mut steps = 0;
        let reply_bytes_max = REPLY_BYTES_AHEAD_MAX.min(self.batch_bytes_max);
        let commands_max = self.batch_bytes_max.div_ceil(COMMAND_BYTES).min(self.batch_commands_max);
        let commands_end = self.commands.saturating_add(commands_max as u64);
        while self.can_read(&bytes[taken..])
            && out.len() + batch.held_bytes() < reply_bytes_max
            && self.commands < commands_end
            && steps < BATCH_STEPS_MAX
        {
            let (command, name, length) = match self.read(&bytes[taken..], words) {
                Read::Command(command, name, length) => (self.connection.admitted(command), name, length),
                Read::Skipped(length) => {
                    taken += length;
                    continue;
                }
                Read::Nothing => break,
            };

            // Scripts, queued commands and most commands on one counter become plans here. That work counts in `steps`.
            let mut preparer = Preparer { node: &*node, shared, steps: &mut steps };
            let command = match (command, &mut self.connection.transaction) {
                (Command::Unprepared(entry, rest), _) => preparer.command(entry, rest).unwrap_or_else(Command::Refused),
                (Command::Queued(words), Some(open)) => preparer.queue(open, words).unwrap_or_else(Command::Refused),
                (command, _) => command,
            };

            // A command without room is read again, for the next batch.
            if !self.reserve(&mut batch, &command, taken, node) {
                break;
            }
            taken += length;
            self.wanted = 1;
            if matches!(command, Command::Nothing) {
                continue;
            }

            self.commands += 1;
            if command.needs_cluster() {
                self.is_refusing = is_cut_off;
            }
            if command.is_refused() {
                self.refused.push(unsupported::known_name(name));
            }
            self.add(name, command, &mut batch, node, out);
            // A login counts for the user that it has proved.
            self.load.requests += 1;
        }

        self.steps = self.steps.saturating_add(steps);
        if !batch.is_empty() {
            // The user changes only while the batch is empty, so all its commands have the last login.
            batch.plan(self.connection.login_namespace.clone(), node);
            self.running = Running::Batch(Box::new(batch));
        }
        taken
    }

    /// Reserves space for a command that follows `read_bytes` of earlier commands. Returns false if the batch is full.
    fn reserve(&self, batch: &mut Batch, command: &Command<'_>, read_bytes: usize, node: &impl Node) -> bool {
        let open = self.connection.transaction.as_ref();
        let (size, set) = match command {
            Command::Local(local) if local.changes_user() => return batch.is_empty(),
            Command::Local(Local::Exec) => (open.and_then(Transaction::size), open.and_then(Transaction::set)),
            Command::Task { set, .. } | Command::Linked { set, .. } => (command.size(), *set),
            command => (command.size(), None),
        };
        let name = set.or(self.connection.login_namespace.as_deref().map(str::as_bytes));
        // The replies of the others are limited by `held_bytes`.
        size.is_none_or(|size| {
            batch.reserve(size, read_bytes, name.is_some_and(|name| node::may_be_companion(node, name)))
        })
    }

    /// Adds a command that was prepared, or its reply, to the batch.
    fn add(&mut self, name: &[u8], command: Command<'_>, batch: &mut Batch, node: &mut impl Node, out: &mut Vec<u8>) {
        let version = self.connection.version;
        match command {
            // These never arrive: the caller skips `Nothing`, and prepares the other two.
            Command::Nothing | Command::Unprepared(..) | Command::Queued(_) => {}
            Command::Add { key, delta } => batch.push(name, None, [key].into_iter(), work::Work::Add(delta), version),
            Command::Task { set, keys, work } => {
                // `keys` is an `Option`. With a sorted `set` they are members, and the step skips the scores of `ZADD`.
                let keys = keys.into_iter().flatten().step_by(work.words_per_key());
                batch.push(name, set, keys, work, version);
            }
            Command::Linked { set, keys, event } => {
                batch.push(name, set, keys.into_iter(), work::Work::Event(event), version);
            }
            Command::Plan(plan) => batch.push_plan(name, plan, version),
            Command::Reply(returned) => batch.reply(out, |out| returned.write(&mut Replies::new(out, version))),

            // The queued commands become one plan, so that a shard applies them in one log entry. They are all on one
            // key: `prepare` refuses a second one.
            Command::Local(Local::Exec) if let Some(transaction) = self.connection.transaction.take() => {
                match transaction.end() {
                    Ok(Queued::Counter(plan)) if mutant!("transactions-sent-in-pieces") => {
                        let pieces = plan.pieces();
                        batch.reply(out, |out| Replies::new(out, version).array(pieces.len()));
                        pieces.for_each(|piece| batch.push_plan(name, piece, version));
                    }
                    Ok(Queued::Member(member, commands)) => {
                        self.is_refusing = node.is_cut_off();
                        batch.push_member_commands(name, &member, commands, version);
                    }
                    Ok(Queued::Counter(plan)) => {
                        // The caller has not set this, because `needs_cluster` is false for `EXEC`.
                        self.is_refusing = node.is_cut_off();
                        batch.push_plan(name, plan, version);
                    }
                    Err(text) => batch.reply(out, |out| Replies::new(out, version).error(&text)),
                }
            }

            Command::Local(local) => batch.reply(out, |out| self.run_local(local, node, out)),
            Command::Refused(text) => {
                if text.starts_with(reply::LACKS_RIGHT) {
                    self.load.refuse(RefusalReason::Right, 1);
                }
                if let Some(transaction) = &mut self.connection.transaction {
                    transaction.fail(&text);
                }
                batch.reply(out, |out| Replies::new(out, version).error(&text));
            }
        }
    }
}
