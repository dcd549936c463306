//! Generates random writes to a metered namespace. The amounts are large, so that many writes exceed their quota.

use super::requests::{Action, Call, Id, Key, User, Write};
use dkc_types::limits::LINKED_KEYS_MAX;
use dkc_types::metering::Metering;
use dkc_types::prng::Prng;

/// Most follow-ups are about one of this many latest calls.
const RECENT_CALLS: usize = 12;

pub(super) struct Workload {
    prng: Prng,
    is_prepaid: bool,
    groups: u8,
    members: u8,
    last_id: u32,
    /// The last key that was chosen alone. It often comes again, so that its limit changes soon after a write.
    last_key: Key,
    /// The events and reservations so far, with their periods.
    calls: Vec<(u64, Call)>,
    /// The top-ups and corrections so far.
    pub(super) payments: Vec<Write>,
}

impl Workload {
    pub(super) fn new(mut prng: Prng, is_prepaid: bool) -> Workload {
        let groups = 2 + prng.below(6) as u8;
        let members = if prng.chance(1, 4) { LINKED_KEYS_MAX as u8 } else { 3 + prng.below(3) as u8 };
        Workload {
            prng,
            is_prepaid,
            groups,
            members,
            last_id: 0,
            last_key: Key { group: 0, member: 0 },
            calls: Vec::new(),
            payments: Vec::new(),
        }
    }

    fn keys_of(&self, group: u8) -> impl Iterator<Item = Key> + use<> {
        (0..self.members).map(move |member| Key { group, member })
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = u8> + use<> {
        0..self.groups
    }

    /// The current period, or one of the two before it.
    fn period(&mut self, current: u64) -> u64 {
        current.saturating_sub(self.prng.below(6).saturating_sub(3))
    }

    /// An earlier call with its period, if there is one.
    pub(super) fn earlier_call(&mut self) -> Option<(u64, Call)> {
        let choices = if self.prng.chance(3, 4) { self.calls.len().min(RECENT_CALLS) } else { self.calls.len() };
        self.calls.iter().rev().nth(self.prng.below(choices.max(1) as u64) as usize).cloned()
    }

    pub(super) fn next(&mut self, current: u64) -> Write {
        let period = self.period(current);
        let mut write = match self.prng.below(100) {
            0..=24 => self.new_calls(period),
            25..=49 => self.follow_up().unwrap_or_else(|| self.new_calls(period)),
            50..=69 => self.write_without_ids(period),
            70..=84 => self.change_of_limits(),
            _ => self.payment(period),
        };
        let least = if self.prng.chance(1, 8) { User::Meter } else { write.needs() };
        let users = &User::ALL[least as usize..];
        write.user = if self.prng.chance(1, 2) { least } else { users[self.prng.below(users.len() as u64) as usize] };
        write
    }

    fn new_calls(&mut self, period: u64) -> Write {
        let action = [self.reserve(), self.reserve(), Action::Event, Action::Event, Action::Settle];
        let action = action[self.prng.below(5) as usize];
        let calls = Vec::from_iter((0..self.batch_size()).map(|_| self.new_call(true)));
        self.calls.extend(calls.iter().map(|call| (period, call.clone())));
        self.write(Metering::Usage, Some(period), action, calls)
    }

    /// Settles, renews, releases or delivers an earlier call again, sometimes with other keys or another amount.
    fn follow_up(&mut self) -> Option<Write> {
        let (period, mut call) = self.earlier_call()?;
        let actions = [Action::Settle, Action::Settle, Action::Event, self.reserve(), Action::Release];
        let action = *actions.get(self.prng.below(6) as usize).unwrap_or(&Action::ReleaseHandle);
        if action == Action::ReleaseHandle {
            call.keys = vec![call.keys[self.prng.below(call.keys.len() as u64) as usize]];
        } else if self.prng.chance(1, 3) {
            call.keys = self.linked_keys(call.keys[0].group);
        }
        if matches!(action, Action::Release | Action::ReleaseHandle) {
            call.amount = 0;
        } else if self.prng.chance(1, 5) {
            call.amount = self.between(1, 20);
        }
        Some(self.write(Metering::Usage, Some(period), action, vec![call]))
    }

    fn write_without_ids(&mut self, period: u64) -> Write {
        let action = match self.prng.below(16) {
            0 if self.is_prepaid => Action::Expire,
            0..=3 => Action::Add { wants_values: self.prng.chance(3, 4) },
            4..=7 => Action::Cap,
            8..=10 => Action::Operate,
            11 | 12 => Action::Set,
            13 => Action::Import,
            14 => Action::Delete,
            _ => Action::Erase,
        };
        let mut calls = Vec::from_iter((0..self.batch_size()).map(|_| self.new_call(false)));
        for call in &mut calls {
            call.amount = match action {
                Action::Set => self.between(0, 80),
                Action::Add { .. } | Action::Operate if self.prng.chance(1, 6) => -call.amount,
                _ => call.amount,
            };
        }
        let period = self.prng.chance(2, 3).then_some(period);
        self.write(Metering::Usage, period, action, calls)
    }

    fn change_of_limits(&mut self) -> Write {
        let actions = [Action::Delete, Action::Delete, Action::Erase, Action::Operate];
        let action = *actions.get(self.prng.below(16) as usize).unwrap_or(&Action::Set);
        let mut calls = Vec::from_iter((0..self.batch_size()).map(|_| self.new_call(false)));
        for call in &mut calls {
            call.amount = if self.prng.chance(1, 40) { -1 } else { self.between(-15, 120).max(0) };
            call.keys[0].member = match self.prng.below(40) {
                0 => Key::BAD_PATTERN,
                choice @ 1..=8 => Key::DEFAULTS[choice as usize % 2],
                _ => call.keys[0].member,
            };
        }
        self.write(Metering::Limits, None, action, calls)
    }

    /// A top-up or a correction. Many are delivered again, long after their TTL.
    fn payment(&mut self, period: u64) -> Write {
        if !self.payments.is_empty() && self.prng.chance(2, 5) {
            return self.payments[self.prng.below(self.payments.len() as u64) as usize].clone();
        }
        let (role, action) = match self.prng.below(12) {
            0..=4 => (Metering::TopUps, Action::Event),
            5 => (Metering::TopUps, Action::Add { wants_values: true }),
            6 => (Metering::TopUps, Action::Correct),
            7 => (Metering::TopUps, Action::Erase),
            _ => (Metering::Usage, Action::Correct),
        };
        let call = Call { amount: self.between(-25, 40), ..self.new_call(role == Metering::Usage) };
        let write = self.write(role, Some(period), action, vec![call]);
        self.payments.extend(action.on_ids().map(|_| write.clone()));
        write
    }

    fn write(&mut self, role: Metering, period: Option<u64>, action: Action, mut calls: Vec<Call>) -> Write {
        if matches!(action, Action::Delete | Action::Erase) {
            calls.iter_mut().for_each(|call| call.amount = 0);
        }
        let is_reserve = matches!(action, Action::Reserve { .. });
        let may_have_maximum = role == Metering::Usage
            && (is_reserve || matches!(action, Action::Event | Action::Cap | Action::Add { wants_values: true }));
        let maximum = (may_have_maximum && self.prng.chance(1, 4))
            .then(|| (self.between(10, 200), !is_reserve && self.prng.chance(1, 2)));
        Write { user: User::Operator, role, period, action, maximum, calls }
    }

    fn new_call(&mut self, may_link: bool) -> Call {
        self.last_id += 1;
        let group = self.prng.below(self.groups.into()) as u8;
        if !may_link && self.prng.chance(1, 2) {
            self.last_key = self.key_of(group);
        }
        let keys = if may_link { self.linked_keys(group) } else { vec![self.last_key] };
        Call { keys, id: Id(self.last_id), amount: self.between(1, 20) }
    }

    /// A single key, or the group's key among others, in any position.
    fn linked_keys(&mut self, group: u8) -> Vec<Key> {
        if self.prng.chance(1, 5) {
            return vec![self.key_of(group)];
        }
        let all = self.prng.chance(1, 6);
        let mut keys =
            Vec::from_iter(self.keys_of(group).filter(|key| all || key.member == 0 || self.prng.chance(1, 2)));
        let first = self.prng.below(keys.len() as u64) as usize;
        keys.rotate_left(first);
        keys
    }

    fn key_of(&mut self, group: u8) -> Key {
        Key { group, member: if self.prng.chance(1, 2) { 0 } else { self.prng.below(self.members.into()) as u8 } }
    }

    fn reserve(&mut self) -> Action {
        Action::Reserve { ttl_seconds: 1 + self.prng.below(4) as u32 }
    }

    fn batch_size(&mut self) -> u64 {
        if self.prng.chance(1, 2) { 1 } else { 2 + self.prng.below(3) }
    }

    fn between(&mut self, lowest: i64, highest: i64) -> i64 {
        lowest + self.prng.below((highest - lowest + 1) as u64) as i64
    }
}
