//! The id of a request, by which its outcome can be looked up later.

use dkc_types::ids::{Sequence, SessionEpoch, SessionId, SessionToken};
use dkc_types::session::Credentials;
use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// Identifies one request of a session. As text it is one word that can be written down and typed: five hexadecimal
/// numbers (session, epoch, sequence, increments, token) with `_` between them.
///
/// Keep it as secret as the session: it contains the session's token, which allows to resolve the request, and to send
/// others in that session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The session and its token.
    pub credentials: Credentials,
    /// The request's sequence number.
    pub sequence: Sequence,
    /// How many increments the request has. By comparing it with what the shards applied, `resolve` can tell whether
    /// all were, even if it does not know the keys.
    pub increments: u32,
}

/// The text is not a request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not the id of a request: five hexadecimal numbers with `_` between them are expected")]
pub struct RequestIdError;

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Credentials { session, epoch, token } = self.credentials;
        let sequence = self.sequence.0;
        let increments = self.increments;
        write!(f, "{:x}_{:x}_{sequence:x}_{increments:x}_{:032x}", session.0, epoch.0, token.0)
    }
}

impl FromStr for RequestId {
    type Err = RequestIdError;

    fn from_str(text: &str) -> Result<RequestId, RequestIdError> {
        let number = |word: Option<&str>, digits_max: usize| {
            let word = word.filter(|word| (1..=digits_max).contains(&word.len())).ok_or(RequestIdError)?;
            if !word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(RequestIdError);
            }
            u128::from_str_radix(word, 16).map_err(|_| RequestIdError)
        };

        let mut words = text.split('_');
        let session = SessionId(number(words.next(), 16)? as u64);
        let epoch = SessionEpoch(number(words.next(), 8)? as u32);
        let sequence = Sequence(number(words.next(), 16)? as u64);
        let increments = number(words.next(), 8)? as u32;
        let token = SessionToken(number(words.next(), 32)?);
        if words.next().is_some() || session == SessionId::NONE || sequence == Sequence(0) {
            return Err(RequestIdError);
        }
        Ok(RequestId { credentials: Credentials { session, epoch, token }, sequence, increments })
    }
}

#[cfg(test)]
mod tests {
    use crate::request_id::*;

    #[test]
    fn an_id_is_one_word_and_reads_back() {
        let credentials =
            Credentials { session: SessionId(77), epoch: SessionEpoch(1), token: SessionToken(u128::MAX / 3) };
        let id = RequestId { credentials, sequence: Sequence(4_096), increments: 16_384 };
        let text = id.to_string();
        assert_eq!(text, "4d_1_1000_4000_55555555555555555555555555555555");
        assert_eq!(text.parse(), Ok(id));
        assert_eq!(text.to_uppercase().parse(), Ok(id));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in [
            "",
            "1",
            "1_1_1_1",
            "0_1_1_1_1",
            "1_1_0_1_1",
            "1_1_1_1_1_1",
            "1_1_1_1_",
            "1_+1_1_1_1",
            "1_1_1_1_g",
            "1_123456789_1_1_1",
            "12345678123456789_1_1_1_1",
        ] {
            assert_eq!(text.parse::<RequestId>(), Err(RequestIdError), "{text}");
        }
    }
}
