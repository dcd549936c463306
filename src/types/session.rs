//! Types about sessions that clients and servers share.

use crate::ids::{NamespaceId, Sequence, SessionEpoch, SessionId, SessionToken};

/// A session name that ends with these words and a number belongs to the namespace with that number. Permissions depend
/// on it.
pub const SESSION_NAMESPACE_MARK: &str = " in namespace ";

/// `dkc` adds this to the name of a session that continues the job of an older version.
pub const SESSION_SUCCESSOR_MARK: &str = "\0v2";

/// The namespace that a session name belongs to: the default one, unless it ends with [`SESSION_NAMESPACE_MARK`] and a
/// number. [`SESSION_SUCCESSOR_MARK`] may follow.
#[must_use]
pub fn namespace_of_session(name: &[u8]) -> NamespaceId {
    let name = name.strip_suffix(SESSION_SUCCESSOR_MARK.as_bytes()).unwrap_or(name);
    let (text, digits) = name.split_at(name.iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |at| at + 1));
    let number =
        str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('0')).and_then(|digits| digits.parse().ok());
    match number {
        Some(number) if text.ends_with(SESSION_NAMESPACE_MARK.as_bytes()) => NamespaceId(number),
        _ => NamespaceId::DEFAULT,
    }
}

/// A session, with the proof that its client may use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credentials {
    /// The session.
    pub session: SessionId,
    /// Which opening of the session: later ones fence it.
    pub epoch: SessionEpoch,
    /// The token that the server gave to the client that opened the session.
    pub token: SessionToken,
}

/// The reply to a client that opens a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The session.
    pub credentials: Credentials,
    /// How long the session lives at least, microseconds (a minimum, despite the name).
    pub age_micros_max: u64,
    /// The number of the last request that is over. New requests continue after it.
    pub progress: Sequence,
    /// The named session was already open. Its earlier holder may have sent requests after `progress`.
    pub resumed: bool,
    /// The input up to `progress`, if the session tracks its input. If the input is complete, no session was opened and
    /// the credentials are invalid.
    pub input: Option<InputProgress>,
}

/// How much of its input a named session has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InputProgress {
    /// Digest of all input so far; 0 before the first request.
    pub digest: u64,
    /// Whether this is the whole input.
    pub is_complete: bool,
}

/// The number of a request, for deduplication by the shards. It has no token: the gateway has already checked the
/// client's permission to use the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestSeq {
    /// The session.
    pub session: SessionId,
    /// Which opening of the session.
    pub epoch: SessionEpoch,
    /// The request's number.
    pub sequence: Sequence,
    /// Acknowledged up to: the client has the replies to all requests up to this number.
    pub acked_up_to: Sequence,
}

/// A session name, with the state of its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedSession {
    /// The name.
    pub name: Vec<u8>,
    /// Acknowledged up to: when the session was last closed, all requests up to this number were over.
    pub progress: Sequence,
    /// Its state.
    pub state: NamedState,
    /// If the session is open: how long ago it was opened, microseconds of log time.
    pub age_micros: u64,
}

/// How the name of a restore's session begins. While such a session is not complete, the cluster has a warning.
pub const RESTORE_NAME_PREFIX: &str = "dkc-restore-";

/// The input digest that the session of a restore begins with. A session that was forgotten and opened again has 0.
pub const RESTORE_FIRST_DIGEST: u64 = 1;

/// The number in the name of a restore's session, and the rest of that name. `None` for any other name.
#[must_use]
pub fn restore_of_session(name: &[u8]) -> Option<(u64, &str)> {
    let (digits, rest) = str::from_utf8(name).ok()?.strip_prefix(RESTORE_NAME_PREFIX)?.split_at_checked(16)?;
    let number = u64::from_str_radix(digits, 16).ok().filter(|number| format!("{number:016x}") == digits)?;
    let after_mode = rest.strip_prefix("-missing").unwrap_or(rest);
    (after_mode.is_empty() || after_mode.starts_with(' ')).then_some((number, rest))
}

/// A session name, as a backup has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedName {
    /// The name.
    pub name: Vec<u8>,
    /// Its last session.
    pub session: SessionId,
    /// How that session was closed. `None` if the name is *in doubt*: it is unknown which of its requests have counted.
    pub closed: Option<ClosedSession>,
}

/// What a name keeps of a session that was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSession {
    /// The number of its last request.
    pub progress: Sequence,
    /// The input up to there, if the session tracks it.
    pub input: Option<InputProgress>,
}

/// The state of a named session. The numbers are those of `schema/client.fbs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum NamedState {
    /// A client uses it, or died without closing it.
    #[default]
    Open = 0,
    /// The session is closed. Reopening it resumes where it stopped.
    Closed = 1,
    /// Its whole input was counted.
    Complete = 2,
    /// It expired while it was open. The name can only be forgotten.
    Expired = 3,
}

impl NamedState {
    /// The state with this number. A state that this version does not know is read as open.
    #[must_use]
    pub fn from_u8(number: u8) -> NamedState {
        let all = [NamedState::Open, NamedState::Closed, NamedState::Complete, NamedState::Expired];
        all.get(usize::from(number)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::session::*;

    #[test]
    fn the_end_of_a_session_name_says_its_namespace() {
        for (name, id) in [
            ("job in namespace 12", 12),
            ("job in namespace 12\0v2", 12),
            ("job in namespace 1 in namespace 2", 2),
            ("job in namespace 1 again", 0),
            ("job in namespace 02", 0),
            ("job in namespace 4294967296", 0),
            ("12", 0),
        ] {
            assert_eq!(namespace_of_session(name.as_bytes()), NamespaceId(id), "{name}");
        }
    }
}
