//! Reservations. A *hold* keeps an amount free below a key's maximum, until the event with its id counts the true
//! amount, it is released, or it expires.

use std::fmt;
use std::str::FromStr;

use crate::event::EventDigest;
use crate::ids::UnixSeconds;

/// What a request does with its event ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventAction {
    /// Ends the hold with the id, if there is one, and adds the delta once.
    #[default]
    Count,
    /// Like `Count`, but ignores all bounds, because the work is done.
    Settle,
    /// Holds the delta, which is positive.
    Reserve {
        /// How long the hold lasts at least, from 1 second to 24 hours.
        ttl_seconds: u32,
    },
    /// Ends the hold with the id, and counts nothing.
    Release,
    /// Like `Release`, but the id is a [`HoldHandle`]. It ends the holds of all keys of that call.
    ReleaseHandle,
    /// Like `Count`, but ignores all bounds and closings, and keeps the id for as long as its table exists.
    Correct,
}

impl EventAction {
    /// Whether it only ends holds.
    #[must_use]
    pub fn releases(self) -> bool {
        matches!(self, EventAction::Release | EventAction::ReleaseHandle)
    }

    /// Whether it adds to counts.
    #[must_use]
    pub fn counts(self) -> bool {
        matches!(self, EventAction::Count | EventAction::Settle | EventAction::Correct)
    }

    /// Whether a bound or a limit can refuse it.
    #[must_use]
    pub fn is_bounded(self) -> bool {
        matches!(self, EventAction::Count | EventAction::Reserve { .. })
    }
}

/// Names a hold whose id is not known: the first bytes of its digest. The holds of a linked call share their handle.
/// As text it has 12 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HoldHandle(pub [u8; HoldHandle::BYTES]);

impl HoldHandle {
    /// Its size.
    pub const BYTES: usize = EventDigest::BYTES / 2;

    /// The handle of the hold with this digest.
    #[must_use]
    pub fn of(digest: EventDigest) -> HoldHandle {
        HoldHandle(std::array::from_fn(|nth| digest.0[nth]))
    }

    /// The lowest digest with this handle.
    #[must_use]
    pub fn first_digest(self) -> EventDigest {
        EventDigest(std::array::from_fn(|nth| self.0.get(nth).copied().unwrap_or(0)))
    }
}

impl fmt::Display for HoldHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A text is not a handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a handle has 12 hexadecimal digits, as in the list of a key's holds")]
pub struct HandleError;

impl FromStr for HoldHandle {
    type Err = HandleError;

    fn from_str(text: &str) -> Result<HoldHandle, HandleError> {
        let is_valid = text.len() == 2 * HoldHandle::BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let [_, _, bytes @ ..] =
            u64::from_str_radix(text, 16).ok().filter(|_| is_valid).ok_or(HandleError)?.to_be_bytes();
        Ok(HoldHandle(bytes))
    }
}

/// A live hold in the list of a key's holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedHold {
    /// Releases it.
    pub handle: HoldHandle,
    /// What it holds.
    pub amount: i64,
    /// It lasts at least until the end of this second.
    pub deadline: UnixSeconds,
}

impl ListedHold {
    #[doc(hidden)]
    pub fn new(handle: HoldHandle, amount: i64, deadline: UnixSeconds) -> ListedHold {
        ListedHold { handle, amount, deadline }
    }
}

/// What has become of an event id. The numbers are those of `schema/client.fbs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdState {
    /// It was never used, its hold has expired or was released, or it has been forgotten.
    #[default]
    Unknown = 0,
    /// It has a hold. Only this state permits the work that was reserved.
    Held = 1,
    /// Its event was counted.
    Counted = 2,
    /// Its event or its reservation was refused.
    Refused = 3,
}

impl IdState {
    /// The opposite of `as u8`.
    #[must_use]
    pub fn of_number(number: u8) -> Option<IdState> {
        [Self::Unknown, Self::Held, Self::Counted, Self::Refused].get(usize::from(number)).copied()
    }

    /// Its name in replies and in the output of tools.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            IdState::Unknown => "unknown",
            IdState::Held => "held",
            IdState::Counted => "counted",
            IdState::Refused => "refused",
        }
    }
}
