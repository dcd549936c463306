//! What a table stores for a key.

use dkc_types::ids::UnixMillis;
use dkc_types::operation::KeyState;
use dkc_types::throttle::Rate;

/// A [`KeyState`], and what only the shard needs to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryState {
    /// The count.
    pub count: i64,
    /// When the key expires; `None` if it never does.
    pub deadline: Option<UnixMillis>,
    /// For a token bucket: the rate from which its deadline was computed. Only a key with a deadline has one.
    pub rate: Option<Rate>,
}

impl EntryState {
    /// A key with a rate, if it has a deadline.
    #[inline]
    #[must_use]
    pub fn new(KeyState { count, deadline }: KeyState, rate: Option<Rate>) -> EntryState {
        EntryState { count, deadline, rate: deadline.and(rate) }
    }

    /// What clients see of it.
    #[inline]
    #[must_use]
    pub fn key_state(self) -> KeyState {
        KeyState { count: self.count, deadline: self.deadline }
    }
}

impl From<KeyState> for EntryState {
    #[inline]
    fn from(state: KeyState) -> EntryState {
        EntryState::new(state, None)
    }
}

impl From<i64> for EntryState {
    #[inline]
    fn from(count: i64) -> EntryState {
        KeyState::from(count).into()
    }
}
