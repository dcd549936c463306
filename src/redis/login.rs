//! Logins: `AUTH`, and `HELLO` with `AUTH`. The password is a user's token.
//!
//! The token alone finds the user. Libraries send `default` or an empty name when their URL has none, so these fit
//! every user. An open port still accepts any other password for `default`, like a Redis without passwords.

use std::borrow::Cow;

use super::node::Node;
use dkc_types::user::{LoginError, NO_MAJORITY, Token};

pub(super) const NO_LOGIN: &str = "NOAUTH Authentication required. Send AUTH with the token of a user";
const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";

/// What a client has sent to log in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Login<'a> {
    user: Option<&'a [u8]>,
    token: Option<Token>,
    /// Whether the password begins like a token, even if it is not a valid one.
    has_prefix: bool,
}

/// Why a login has failed.
pub(super) enum LoginFailure {
    /// The client gets this error, and the connection stays as it was.
    Refused(&'static str),
    /// The node cannot tell yet. Libraries connect again only if the connection closes after this error.
    Later(Cow<'static, str>),
}

impl<'a> Login<'a> {
    pub(super) fn new(user: Option<&'a [u8]>, password: &[u8]) -> Login<'a> {
        let token = str::from_utf8(password).ok().and_then(|text| text.parse().ok());
        Login { user, token, has_prefix: password.starts_with(Token::PREFIX.as_bytes()) }
    }

    pub(super) fn run(self, node: &mut impl Node) -> Result<(), LoginFailure> {
        let is_plain_password = !node.requires_login() && !self.has_prefix;
        let name = self.user.filter(|user| !matches!(*user, b"" | b"default"));
        // A password that is not meant as a token is no failed login. But the operator's key has no prefix.
        let is_token = !is_plain_password || self.token.is_some_and(|token| node.knows(token));
        match self.user {
            _ if is_token => node.log_in(name, self.token).map_err(|error| match error {
                LoginError::Wrong => LoginFailure::Refused(WRONG),
                LoginError::NotYetKnown if self.token.is_some_and(|token| node.knows(token)) => {
                    LoginFailure::Later(format!("LOADING {NO_MAJORITY}").into())
                }
                LoginError::NotYetKnown => LoginFailure::Later(format!("LOADING {error}").into()),
            }),
            Some(b"default") => Ok(()),
            Some(_) => Err(LoginFailure::Refused(WRONG)),
            None => Err(LoginFailure::Refused(NO_PASSWORD)),
        }
    }
}
