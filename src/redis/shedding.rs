//! Load shedding: refuses commands without holding anything for each of them.
//!
//! Many libraries write a whole pipeline before they read a reply. If the server has no memory for more replies and
//! stops reading, both sides wait, until the library times out and sends the pipeline again. So the session reads on,
//! but only counts the commands. Their errors are written when the client reads, behind the replies to earlier commands.

use super::command::{Command, Local};
use super::prepare::Transaction;
use super::reply::plain::REPLIES_AT_ONCE;
use super::reply::{Failure, NO_MEMORY};
use super::{Read, Scratch, Session, Shed, Skipping, unsupported};
use dkc_types::error::ErrorCode;
use dkc_types::limits::BEFORE_LOGIN_BYTES_MAX;
use dkc_wire::resp::{Replies, Skip};

impl Session {
    /// Refuses the commands in `bytes`, including a large one that is incomplete. It stops at a command that changes the
    /// user or the protocol, because later commands would otherwise run in the wrong state.
    pub fn shed(&mut self, bytes: &[u8], scratch: &mut Scratch) -> Shed {
        let mut taken = 0;
        self.partial = None;
        while self.farewell.is_none() {
            let rest = &bytes[taken..];
            let read = if self.can_read(rest) { self.read(rest, &mut scratch.words) } else { Read::Nothing };
            taken += match read {
                Read::Command(
                    Command::Local(
                        Local::Auth(_) | Local::Hello { .. } | Local::Select(_) | Local::Reset | Local::Quit,
                    ),
                    ..,
                ) => break,
                Read::Command(command, _, length) => {
                    self.refuse_unread(&command);
                    length
                }
                Read::Skipped(length) => length,
                Read::Nothing if self.farewell.is_some() => break,
                Read::Nothing => match Skip::of_incomplete(rest).filter(|_| rest.len() > BEFORE_LOGIN_BYTES_MAX) {
                    Some((length, rest)) => {
                        self.skipping = Some(Skipping { rest, name: unsupported::UNKNOWN_NAME, is_shed: true });
                        self.wanted = 1;
                        length
                    }
                    None => return Shed { taken, lacks_bytes: true },
                },
            };
        }
        Shed { taken, lacks_bytes: false }
    }

    fn refuse_unread(&mut self, command: &Command<'_>) {
        self.wanted = 1;
        // The commands after a refused `MULTI` must not run one by one.
        match (command, &mut self.connection.transaction) {
            (Command::Nothing, _) => return,
            (Command::Local(Local::Exec | Local::Discard), transaction) => *transaction = None,
            (Command::Local(Local::Multi), transaction) | (_, transaction @ Some(_)) => {
                *transaction = Some(Transaction::Failed(NO_MEMORY.into()));
            }
            _ => {}
        }
        self.commands += 1;
        self.owed_refusals += 1;
        self.load.requests += 1;
        Failure::Code(ErrorCode::Overloaded).count(1, &mut self.load);
    }

    /// Whether commands were shed whose errors are not written yet.
    #[must_use]
    pub fn owes_refusals(&self) -> bool {
        self.owed_refusals > 0
    }

    #[cold]
    pub(super) fn write_refusals(&mut self, out: &mut Vec<u8>) {
        let count = self.owed_refusals.min(REPLIES_AT_ONCE as u64);
        self.owed_refusals -= count;
        let mut replies = Replies::new(out, self.connection.version);
        (0..count).for_each(|_| replies.error(NO_MEMORY));
    }
}
