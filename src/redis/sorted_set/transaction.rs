//! `MULTI` on one member of a sorted set. Each command is an operation on that member, and its shard applies them all in
//! one log entry.

use crate::redis::counter::plan::Plan;
use crate::redis::reply::{Failure, KeyResult};
use crate::redis::request::Size;
use crate::redis::scores::MEMBER_CASES;
use crate::redis::task::write_member_reply;
use crate::redis::work::{MemberCommands, Work};
use crate::types::error::ErrorCode;
use crate::types::namespace::Limit;
use crate::types::operation::Operations;
use crate::wire::resp::Replies;

/// The member of a transaction, and its set.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::redis) struct Member {
    pub(in crate::redis) set: Vec<u8>,
    pub(in crate::redis) name: Vec<u8>,
}

impl MemberCommands {
    pub(in crate::redis) fn push(&mut self, command: Work) {
        self.bytes += 2 * size_of::<Work>() + if let Work::Plan(plan) = &command { plan.memory_bytes() } else { 0 };
        self.commands.push(command);
    }

    pub(in crate::redis) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The commands that are about the member.
    pub(in crate::redis) fn on_member(&self) -> impl Iterator<Item = &Work> {
        self.commands.iter().filter(|command| !matches!(command, Work::Plan(_)))
    }

    /// The plans of the others.
    pub(in crate::redis) fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.commands.iter().filter_map(|command| if let Work::Plan(plan) = command { Some(plan) } else { None })
    }

    /// If not, it is a read, and stays out of the log.
    pub(in crate::redis) fn writes(&self) -> bool {
        self.on_member().any(|command| !matches!(command, Work::Read(..)))
    }

    /// Adds an operation for each command on the member.
    pub(in crate::redis) fn push_operations(&self, member: &[u8], operations: &mut Operations) {
        self.on_member().for_each(|command| command.push_operations([member].into_iter(), operations));
    }

    /// What it takes of a request.
    pub(in crate::redis) fn size(&self, member: &[u8]) -> Size {
        let keys = self.commands.len();
        Size { keys, bytes: keys * Operations::bytes_of(member.len(), MEMBER_CASES) }
    }

    /// Writes the reply. A write has a result for each command on the member, and a read has one for all.
    pub(in crate::redis) fn reply(
        &self,
        whole: &Work,
        results: &[KeyResult],
        limit: Option<Limit>,
        replies: &mut Replies<'_>,
    ) {
        // A shard takes or refuses all operations of a key together. Only the new score can refuse a single one.
        let has_run = |result: &&KeyResult| {
            result.was_taken() || matches!(result.code, ErrorCode::OutOfBounds | ErrorCode::Overflow)
        };
        if let Some(failed) = results.iter().find(|result| !has_run(result)) {
            return Failure::Code(failed.code).write(whole.effect(), replies);
        }

        replies.array(self.commands.len());
        let mut results = results.iter().copied().cycle();
        for command in &self.commands {
            match command {
                Work::Plan(plan) => plan.reply(&[KeyResult::MISSING], None, replies),
                _ => write_member_reply(command, results.next().unwrap_or(KeyResult::MISSING), limit, replies),
            }
        }
    }
}
