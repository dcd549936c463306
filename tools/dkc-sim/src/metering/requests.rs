//! What the clients of a metered world mean by their requests, and the frames that say it.

use dkc_types::event::EventDigest;
use dkc_types::keys::PackedKeys;
use dkc_types::limits::EVENT_TTL_SECONDS_DEFAULT;
use dkc_types::metering::Metering;
use dkc_types::namespace::Scope;
use dkc_types::operation::{Case, CountEffect, DeadlineEffect, Guard, Operations};
use dkc_types::reservation::{EventAction, HoldHandle};
use dkc_types::update::{Bounds, OwnBound, Update};
use dkc_wire::client::{Encoder, EventIds, OperateOptions, SessionStamp};

/// The id of each request. A login has the id 0.
pub(super) const REQUEST_ID: u64 = 1;
/// No world lasts this long, so the ids of usage are never forgotten.
const LONG_TTL_SECONDS: u32 = EVENT_TTL_SECONDS_DEFAULT;
/// The ids of top-ups and corrections must outlast this TTL.
const SHORT_TTL_SECONDS: u32 = 1;

/// A key. Member 0 names its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) group: u8,
    pub(super) member: u8,
}

impl Key {
    /// The members that name the default limits of the even and of the odd sub-keys.
    pub(super) const DEFAULTS: [u8; 2] = [100, 101];
    /// The member whose name ends in `*`, although it names no kind of key.
    pub(super) const BAD_PATTERN: u8 = 102;

    pub(super) fn name(self) -> Vec<u8> {
        let Key { group, member } = self;
        let kind = ["team", "team:red/user"][usize::from(member % 2)];
        let name = match member {
            0 => format!("customer{group}"),
            Key::BAD_PATTERN => format!("customer{group}/*"),
            _ if Key::DEFAULTS.contains(&member) => format!("customer{group}/{kind}:*"),
            _ => format!("customer{group}/{kind}:{member}:eu"),
        };
        name.into_bytes()
    }

    /// The key of its default limit, if it is a sub-key.
    pub(super) fn default_limit(self) -> Option<Key> {
        (self.member > 0).then(|| Key { member: Key::DEFAULTS[usize::from(self.member % 2)], ..self })
    }
}

/// An event id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub(super) u32);

impl Id {
    pub(super) fn name(self) -> String {
        format!("call-{}", self.0)
    }

    pub(super) fn digest(self, role: Metering, key: Key) -> EventDigest {
        role.digest(&key.name(), self.name().as_bytes())
    }

    /// The handle of the holds with this id in a group.
    pub(super) fn handle(self, group: u8) -> HoldHandle {
        HoldHandle::of(self.digest(Metering::Usage, Key { group, member: 0 }))
    }
}

/// A user. Each may do all that the earlier ones may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum User {
    /// It has the `increment` permission.
    Meter,
    /// `count`.
    Application,
    /// `bill`.
    Biller,
    /// `admin`.
    Operator,
}

impl User {
    pub(super) const ALL: [User; 4] = [User::Meter, User::Application, User::Biller, User::Operator];
}

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Event,
    Settle,
    Correct,
    Reserve {
        ttl_seconds: u32,
    },
    Release,
    ReleaseHandle,
    Add {
        wants_values: bool,
    },
    Cap,
    /// An increment that ignores limits.
    Import,
    /// A conditional operation that adds.
    Operate,
    Set,
    /// A conditional operation that gives its key a TTL.
    Expire,
    Delete,
    Erase,
}

impl Action {
    /// What it does with ids, if it has any.
    pub(super) fn on_ids(self) -> Option<EventAction> {
        match self {
            Action::Event | Action::Settle => Some(EventAction::Count),
            Action::Correct => Some(EventAction::Correct),
            Action::Reserve { ttl_seconds } => Some(EventAction::Reserve { ttl_seconds }),
            Action::Release => Some(EventAction::Release),
            Action::ReleaseHandle => Some(EventAction::ReleaseHandle),
            _ => None,
        }
    }
}

/// Keys with one id and one amount. Only actions with ids link keys.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) keys: Vec<Key>,
    pub(super) id: Id,
    pub(super) amount: i64,
}

/// A request that writes keys.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) user: User,
    /// Which of the three namespaces it writes.
    pub(super) role: Metering,
    /// The number of its period. `None` leaves that to the gateway. Without periods, the number is 0.
    pub(super) period: Option<u64>,
    pub(super) action: Action,
    /// Its own maximum, and whether it also names a minimum, which no count reaches.
    pub(super) maximum: Option<(i64, bool)>,
    pub(super) calls: Vec<Call>,
}

impl Write {
    /// Its keys with their calls, in the order of the request.
    pub(super) fn keys(&self) -> impl Iterator<Item = (Key, &Call)> {
        self.calls.iter().flat_map(|call| call.keys.iter().map(move |key| (*key, call)))
    }

    /// The least user who may send it.
    pub(super) fn needs(&self) -> User {
        match self.action {
            _ if self.role != Metering::Usage => User::Biller,
            Action::Correct | Action::Erase => User::Biller,
            Action::ReleaseHandle | Action::Cap | Action::Import | Action::Set | Action::Expire | Action::Delete => {
                User::Application
            }
            _ if self.calls.iter().any(|call| call.amount < 0) => User::Application,
            _ => User::Meter,
        }
    }

    /// Whether nobody may send it: it sets a TTL, adds to a stored limit, or stores a negative limit or a bad pattern.
    pub(super) fn is_invalid(&self) -> bool {
        match (self.role, self.action) {
            (_, Action::Expire) | (Metering::Limits, Action::Add { .. } | Action::Operate) => true,
            (Metering::Limits, Action::Set) => {
                self.keys().any(|(key, call)| call.amount < 0 || key.member == Key::BAD_PATTERN)
            }
            _ => false,
        }
    }

    pub(super) fn frame(&self, scope: Scope, stamp: Option<&SessionStamp>) -> Vec<u8> {
        let (mut encoder, mut frame) = (Encoder::new(), Vec::new());
        encoder.within(scope).ignoring_limits(self.action == Action::Import);
        let keys = packed(self.keys().map(|(key, _)| key.name()));
        let deltas = Vec::from_iter(self.keys().map(|(_, call)| call.amount));
        let (out, update) = (&mut frame, self.update());

        match self.action {
            _ if let Some(action) = self.action.on_ids() => {
                let ids = packed(self.keys().map(|(key, call)| match action {
                    EventAction::ReleaseHandle => call.id.handle(key.group).0.to_vec(),
                    _ => call.id.name().into_bytes(),
                }));
                let links = self.calls.iter().flat_map(|call| (0..call.keys.len()).map(|nth| u8::from(nth > 0)));
                let links = if keys.len() > self.calls.len() { links.collect() } else { Vec::new() };
                let is_kept = self.role == Metering::TopUps || self.action == Action::Correct;
                let ttl_seconds = if is_kept { SHORT_TTL_SECONDS } else { LONG_TTL_SECONDS };
                let ids = EventIds { action, links: &links, ..EventIds::new(&ids, Some(ttl_seconds)) };
                encoder.events(out, REQUEST_ID, (&keys, &deltas), ids, update, stamp);
            }
            Action::Operate | Action::Set | Action::Expire => {
                let effect = if self.action == Action::Operate { CountEffect::Add } else { CountEffect::Set };
                let deadline =
                    if self.action == Action::Expire { DeadlineEffect::In(1_000) } else { DeadlineEffect::Keep };
                let mut operations = Operations::default();
                for (key, amount) in keys.iter().zip(deltas) {
                    operations.push(key, &[Case::new(Guard::Always, effect(amount), deadline)]);
                }
                let options = OperateOptions { stamp: stamp.copied(), ..OperateOptions::default() };
                encoder.operate(out, REQUEST_ID, &operations, options);
            }
            _ if update == Update::Add => {
                let wants_values = self.action != Action::Add { wants_values: false };
                encoder.increment(out, REQUEST_ID, &keys, &deltas, wants_values, stamp);
            }
            _ => encoder.update(out, REQUEST_ID, (&keys, &deltas), update, stamp),
        }
        frame
    }

    pub(super) fn update(&self) -> Update {
        match (self.action, self.maximum) {
            (Action::Settle, _) => Update::AddWithin(Bounds::NONE),
            (Action::Delete, _) => Update::Delete,
            (Action::Erase, _) => Update::Erase,
            (Action::Cap, None) => Update::SaturateInheriting(OwnBound::Neither),
            (Action::Cap, Some((maximum, false))) => Update::SaturateInheriting(OwnBound::Maximum(maximum)),
            (Action::Cap, Some((maximum, true))) => Update::Saturate((..=maximum).into()),
            (_, None) => Update::Add,
            (_, Some((maximum, false))) => Update::AddInheriting(OwnBound::Maximum(maximum)),
            (_, Some((maximum, true))) => Update::AddWithin((..=maximum).into()),
        }
    }
}

pub(super) fn packed(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> PackedKeys {
    let mut packed = PackedKeys::default();
    keys.into_iter().for_each(|key| packed.push(key.as_ref()));
    packed
}
