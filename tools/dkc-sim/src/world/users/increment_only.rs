//! Users who may at most increment try to lower, set, expire and delete the keys of the workload, while an admin changes
//! their permissions.
//!
//! The law: each such request gets an error, whatever else it contains. The model knows nothing of these requests, so
//! it would also notice one of them in a log.

use std::collections::BTreeSet;

use crate::world::World;
use dkc_engine::gateway::ConnectionId;
use dkc_types::error::ErrorCode;
use dkc_types::keys::PackedKeys;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operation, Operations};
use dkc_types::prng::{Prng, mix};
use dkc_types::throttle::Throttle;
use dkc_types::update::{OwnBound, Update};
use dkc_types::user::Right;
use dkc_wire::client::{Encoder, OperateOptions, Reply, decode_reply};
use dkc_wire::frame::Frame;

/// The id of each request. A login has the id 0.
const REQUEST_ID: u64 = 1;

/// What these users have done. It has random numbers of its own, so it does not change other worlds.
pub(super) struct IncrementUsers {
    prng: Prng,
    /// The connections whose request has no reply yet.
    waiting: BTreeSet<ConnectionId>,
}

impl IncrementUsers {
    /// A quarter of the worlds with users have them.
    pub(super) fn new(seed: u64) -> Option<IncrementUsers> {
        let mut prng = Prng::new(mix(seed ^ 0x1c4e));
        prng.chance(1, 4).then(|| IncrementUsers { prng, waiting: BTreeSet::new() })
    }

    pub(super) fn choose_right(&mut self) -> Right {
        if self.prng.chance(2, 3) { Right::Increment } else { Right::Read }
    }

    /// A request that needs the `count` permission. Where it can, it begins with a harmless increment.
    fn choose_request(&mut self, keys: &[Vec<u8>]) -> Vec<u8> {
        let key = &keys[self.prng.below(keys.len() as u64) as usize];
        let mut twice = PackedKeys::default();
        (0..2).for_each(|_| twice.push(key));
        let (mut encoder, mut frame) = (Encoder::new(), Vec::new());

        let case = |count, deadline| [Case::new(Guard::Always, count, deadline)];
        let operate = |frame: &mut Vec<u8>, operation: Operation<'_>| {
            let mut operations = Operations::default();
            operations.push(key, &case(CountEffect::Add(1), DeadlineEffect::Keep));
            operations.push_any(key, operation);
            Encoder::new().operate(frame, REQUEST_ID, &operations, OperateOptions::default());
        };
        let out = &mut frame;
        match self.prng.below(10) {
            0 => encoder.increment(out, REQUEST_ID, &twice, &[1, -2], true, None),
            1 => {
                let mut ids = PackedKeys::default();
                (0..2).for_each(|_| ids.push(b"event"));
                encoder.events(out, REQUEST_ID, (&twice, &[0, i64::MIN]), (&ids, 1), Update::Add, None);
            }
            2 => encoder.update(out, REQUEST_ID, (&twice, &[1, 1]), Update::Saturate((..=0).into()), None),
            3 => {
                let update = Update::SaturateInheriting(OwnBound::Maximum(0));
                encoder.update(out, REQUEST_ID, (&twice, &[0, 0]), update, None);
            }
            4 => encoder.update(out, REQUEST_ID, (&twice, &[0, 0]), Update::Delete, None),
            5 => operate(out, Operation::Cases(&case(CountEffect::Add(1), DeadlineEffect::In(1)))),
            6 => operate(out, Operation::Cases(&case(CountEffect::Add(-2), DeadlineEffect::Keep))),
            7 => operate(out, Operation::Cases(&case(CountEffect::Set(0), DeadlineEffect::Keep))),
            8 => operate(out, Operation::Cases(&case(CountEffect::Delete, DeadlineEffect::Keep))),
            _ => operate(out, Operation::Throttle(Throttle::of_numbers([1; 4]).expect("a valid throttle"))),
        }
        frame
    }
}

impl World {
    pub(in crate::world) fn has_increment_users(&self) -> bool {
        self.admins.increment_users.is_some() && !self.mistakes_disks
    }

    /// The newest user sends a request that it must not be allowed.
    pub(super) fn try_to_lower(&mut self, site: usize) {
        let admins = &mut self.admins;
        let (Some(users), Some((&revision, user))) = (&mut admins.increment_users, admins.created.last_key_value())
        else {
            return;
        };
        let (token, request) = (user.token, users.choose_request(self.workload.keys()));
        let connection = self.send_frame_as(site, token, request);
        self.admins.created.entry(revision).and_modify(|user| user.logins.push((site, connection)));
        self.admins.increment_users.iter_mut().for_each(|users| _ = users.waiting.insert(connection));
    }

    /// Checks the law, if the frame is the reply to such a request.
    pub(super) fn check_lowering(&mut self, connection: ConnectionId, frame: Frame<'_>) -> Result<(), String> {
        let Some(users) = &mut self.admins.increment_users else { return Ok(()) };
        if frame.request_id != REQUEST_ID || !users.waiting.remove(&connection) {
            return Ok(());
        }
        match decode_reply(frame.kind, frame.payload) {
            Ok(Reply::Error { code: ErrorCode::Forbidden, .. }) => self.report.lowerings_forbidden += 1,
            // The user was dropped, or its login has failed.
            Ok(Reply::Error { code: ErrorCode::Unauthenticated | ErrorCode::Malformed, .. }) => {}
            reply => return Err(format!("a write of a user without the count permission is admitted: {reply:?}")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::world::World;
    use crate::{Sabotage, run};

    #[test]
    fn users_who_may_only_increment_are_refused_during_faults() {
        let is_suitable = |world: World| world.has_increment_users() && !world.is_slow();
        let seeds = (0..).filter(|seed| is_suitable(World::new(*seed, Sabotage::None, None)));
        let refusals = |seed| run(seed).unwrap_or_else(|violation| panic!("{violation}")).lowerings_forbidden;
        assert!(seeds.take(20).any(|seed| refusals(seed) > 0));
    }
}
