//! Turns a pipeline of only plain increments, or only `GET`, into one request, without any state for each command.

use super::command::Command;
use super::reply::Effect;
use super::request::RequestScratch;
use super::{Node, Session, parse};
use crate::types::user::Right;
use crate::wire::resp::{self, Parsed, Words};

/// The commands that the fast path has gathered.
pub(super) struct Gathered {
    /// Their size in the client's bytes.
    pub(super) bytes: usize,
    pub(super) effect: Effect,
}

impl Session {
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
                Ok(Parsed::Incomplete(wanted)) => break wanted,
                _ => return None,
            };
            let (effect, key, delta) = match parse::plain_get(words.of(rest)) {
                Some(key) => (Effect::Reads, key, 0),
                None if let Command::Add { key, delta } = parse::command(words.of(rest)) => {
                    (Effect::Counts, key, delta)
                }
                None => return None,
            };
            if *common_effect.get_or_insert(effect) != effect {
                return None;
            }
            if !request.has_room_for(key) {
                break 1;
            }
            request.push(key, delta);
            sign_bits |= delta;
            taken += length;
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
}
