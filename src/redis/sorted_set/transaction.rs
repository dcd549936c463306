//! `MULTI` on one member of a sorted set. Each command is an operation on that member, and its shard applies them all in
//! one log entry.

use crate::counter::plan::Plan;
use crate::reply::{Failure, KeyResult};
use crate::request::Size;
use crate::scores::MEMBER_CASES;
use crate::task::write_member_reply;
use crate::work::{MemberCommands, Work};
use dkc_types::error::ErrorCode;
use dkc_types::namespace::Limit;
use dkc_types::operation::Operations;
use dkc_wire::resp::Replies;

/// The member of a transaction, and its set.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) set: Vec<u8>,
    pub(crate) name: Vec<u8>,
}

impl MemberCommands {
    pub(crate) fn push(&mut self, command: Work) {
        self.bytes += 2 * size_of::<Work>() + if let Work::Plan(plan) = &command { plan.memory_bytes() } else { 0 };
        self.commands.push(command);
    }

    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The commands that are about the member.
    pub(crate) fn on_member(&self) -> impl Iterator<Item = &Work> {
        self.commands.iter().filter(|command| !matches!(command, Work::Plan(_)))
    }

    /// The plans of the others.
    pub(crate) fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.commands.iter().filter_map(|command| if let Work::Plan(plan) = command { Some(plan) } else { None })
    }

    /// If not, it is a read, and stays out of the log.
    pub(crate) fn writes(&self) -> bool {
        self.on_member().any(|command| !matches!(command, Work::Read(..)))
    }

    /// Adds an operation for each command on the member.
    pub(crate) fn push_operations(&self, member: &[u8], operations: &mut Operations) {
        self.on_member().for_each(|command| command.push_operations([member].into_iter(), operations));
    }

    /// What it takes of a request.
    pub(crate) fn size(&self, member: &[u8]) -> Size {
        let keys = self.commands.len();
        Size { keys, bytes: keys * Operations::bytes_of(member.len(), MEMBER_CASES) }
    }

    /// Writes the reply. A write has a result for each command on the member, and a read has one for all.
    pub(crate) fn reply(&self, whole: &Work, results: &[KeyResult], limit: Option<Limit>, replies: &mut Replies<'_>) {
        // A shard takes or refuses all operations of a key together. Only the new score can refuse a single one.
        let has_run = |result: &&KeyResult| {
            result.was_taken()
                || matches!(result.code, ErrorCode::OutOfBounds | ErrorCode::Overflow | ErrorCode::OmitsGroup)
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
