//! Users, their tokens, and their permissions.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use super::ids::Revision;
use super::limits::{NAMESPACE_NAME_BYTES_MAX, NUMBER_MAX, USER_NAME_BYTES_MAX, USER_PATTERNS_MAX};
use super::operator::OperatorKey;

/// The name of the built-in admin, whose token is derived from the cluster's secret.
pub const OPERATOR: &str = "operator";

/// What a user may do. The numbers are those of `schema/client.fbs`, and imply no order: see [`Right::includes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Right {
    /// See the status of the cluster and its metrics, but no keys.
    Monitor = 0,
    /// Read counts.
    Read = 1,
    /// Also add to counts, reserve, and use sessions. It never lowers, sets, expires or deletes a count.
    Increment = 5,
    /// Also change counts in any other way.
    Count = 2,
    /// Also close periods, correct and erase counts, and write limits and top-ups.
    Bill = 6,
    /// Also create, change, clear and drop namespaces, and reopen periods.
    Manage = 3,
    /// Everything, including users, nodes and settings.
    Admin = 4,
}

impl Right {
    /// All permissions. None includes a later one.
    pub const ALL: [Right; 7] =
        [Right::Monitor, Right::Read, Right::Increment, Right::Count, Right::Bill, Right::Manage, Right::Admin];

    /// The name in commands and messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Right::Monitor => "monitor",
            Right::Read => "read",
            Right::Increment => "increment",
            Right::Count => "count",
            Right::Bill => "bill",
            Right::Manage => "manage",
            Right::Admin => "admin",
        }
    }

    /// Whether a user with this permission also has `other`.
    #[must_use]
    pub fn includes(self, other: Right) -> bool {
        match self {
            Right::Monitor | Right::Read => other == self,
            Right::Increment => matches!(other, Right::Read | Right::Increment),
            Right::Count => matches!(other, Right::Read | Right::Increment | Right::Count),
            Right::Bill => other == self || Right::Count.includes(other),
            Right::Manage => !matches!(other, Right::Monitor | Right::Admin),
            Right::Admin => true,
        }
    }

    /// What a request needs in a companion of a metered namespace, if it needs this permission elsewhere.
    #[must_use]
    pub fn in_companion(self) -> Right {
        if matches!(self, Right::Increment | Right::Count) { Right::Bill } else { self }
    }

    /// The permission that a write needs, depending on whether it can only add to counts.
    #[doc(hidden)]
    pub fn to_write(only_adds: bool) -> Right {
        if only_adds { Right::Increment } else { Right::Count }
    }
}

/// The namespaces to which the `read`, `increment`, `count`, `bill` and `manage` permissions are limited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceFilter {
    /// Names of namespaces. A `*` at the end matches any ending.
    pub patterns: Vec<String>,
    /// Whether the default namespace is included. No pattern matches it.
    pub has_default: bool,
}

impl NamespaceFilter {
    /// Whether it includes the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn matches(&self, name: Option<&str>) -> bool {
        let Some(name) = name else { return self.has_default };
        self.patterns.iter().any(|pattern| pattern_matches(pattern, name))
    }
}

/// Whether the name of a namespace matches a pattern. A `*` at the end matches any ending.
pub(super) fn pattern_matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

/// The permissions of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// What the user may do.
    pub may: Vec<Right>,
    /// Where. `None`: in all namespaces.
    pub namespaces: Option<NamespaceFilter>,
}

impl Rights {
    /// One permission, in all namespaces.
    #[must_use]
    pub fn of(right: Right) -> Rights {
        Rights { may: vec![right], namespaces: None }
    }

    /// Whether the user has a permission in at least one namespace.
    #[must_use]
    pub fn has(&self, right: Right) -> bool {
        self.may.iter().any(|held| held.includes(right))
    }

    /// Whether the user has a permission in the namespace with this name; `None` is the default namespace.
    #[must_use]
    pub fn has_in(&self, right: Right, name: Option<&str>) -> bool {
        self.has(right) && self.namespaces.as_ref().is_none_or(|filter| filter.matches(name))
    }

    /// Whether the user has a permission in every namespace, whatever its name.
    #[must_use]
    pub fn has_everywhere(&self, right: Right) -> bool {
        let matches_all = |filter: &NamespaceFilter| filter.has_default && filter.patterns.iter().any(|one| one == "*");
        self.has(right) && self.namespaces.as_ref().is_none_or(matches_all)
    }

    /// The name of the namespace, if the permissions are limited to exactly one that is not the default one.
    #[must_use]
    pub fn sole_namespace(&self) -> Option<&str> {
        let NamespaceFilter { patterns, has_default } = self.namespaces.as_ref()?;
        let name = patterns.first()?;
        let is_sole = !has_default && !name.ends_with('*') && patterns.iter().all(|other| other == name);
        is_sole.then_some(name.as_str())
    }

    /// Checks that a user can have these permissions.
    ///
    /// # Errors
    /// Why not, for people.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=Right::ALL.len()).contains(&self.may.len()) {
            return Err("a user needs at least one permission, and can have each only once".into());
        }
        let Some(NamespaceFilter { patterns, has_default }) = &self.namespaces else { return Ok(()) };
        if self.has(Right::Admin) || !self.has(Right::Read) {
            return Err(
                "only the read, increment, count, bill and manage permissions can be limited to namespaces".into()
            );
        }
        if patterns.len() > USER_PATTERNS_MAX || (patterns.is_empty() && !has_default) {
            return Err(format!("a user can be limited to between 1 and {USER_PATTERNS_MAX} names of namespaces"));
        }
        if patterns.iter().any(|pattern| !(1..=NAMESPACE_NAME_BYTES_MAX).contains(&pattern.len())) {
            return Err(format!("the name of a namespace has 1 to {NAMESPACE_NAME_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

/// What a user logs in with. As text it is `dkc_REVISION_SECRET`. Its `Debug` output does not reveal it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token {
    /// The revision of the users in which the token was created. A node that is behind it may not know the token yet.
    pub revision: Revision,
    /// Random bits.
    pub secret: u128,
}

impl Token {
    /// How the text of every token begins.
    pub const PREFIX: &'static str = "dkc_";

    /// What the cluster stores. The secret is random, so it needs no salt and no slow hash function.
    #[must_use]
    pub fn hash(self) -> TokenHash {
        TokenHash(Sha256::digest(self.secret.to_be_bytes()).into())
    }

    /// The operator's key, if this is the token of the user [`OPERATOR`].
    #[must_use]
    pub fn operator_key(self) -> OperatorKey {
        OperatorKey(self.secret)
    }
}

impl From<OperatorKey> for Token {
    fn from(key: OperatorKey) -> Token {
        Token { revision: Revision(0), secret: key.0 }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}_{:032x}", Token::PREFIX, self.revision.0, self.secret)
    }
}

/// A text is not a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a token consists of `dkc_`, a number, `_` and 32 hexadecimal digits")]
pub struct TokenError;

impl FromStr for Token {
    type Err = TokenError;

    /// Also accepts the operator's key.
    fn from_str(text: &str) -> Result<Token, TokenError> {
        let (revision, secret) = match text.strip_prefix(Token::PREFIX) {
            Some(rest) => rest.split_once('_').ok_or(TokenError)?,
            None => ("0", text),
        };
        let revision = revision.parse().ok().filter(|revision| *revision < NUMBER_MAX).ok_or(TokenError)?;
        let OperatorKey(secret) = secret.parse().map_err(|_| TokenError)?;
        Ok(Token { revision: Revision(revision), secret })
    }
}

/// SHA-256 of the secret of a [`Token`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenHash(pub [u8; 32]);

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The hash of the token. All zeros in a list without hashes.
    pub hash: TokenHash,
    /// The permissions.
    pub rights: Rights,
    /// The revision of the users in which it was created.
    pub revision: Revision,
    /// The home namespace, if it is not the one that the permissions imply. See [`User::home`].
    pub chosen_home: Option<String>,
}

impl User {
    /// The namespace that holds the user's Redis counters; `None` is the default namespace.
    #[must_use]
    pub fn home(&self) -> Option<&str> {
        self.chosen_home.as_deref().or_else(|| self.rights.sole_namespace())
    }

    /// Checks the permissions, and that they cover the home.
    ///
    /// # Errors
    /// Why no user can be like this, for people.
    pub fn check(&self) -> Result<(), String> {
        self.rights.check()?;
        match self.chosen_home.as_deref() {
            Some(home) if !(1..=NAMESPACE_NAME_BYTES_MAX).contains(&home.len()) => {
                Err(format!("the name of a namespace has 1 to {NAMESPACE_NAME_BYTES_MAX} bytes"))
            }
            Some(home) if !self.rights.has_in(Right::Read, Some(home)) => {
                Err(format!("the user's permissions do not cover its home namespace {home:?}"))
            }
            _ => Ok(()),
        }
    }
}

/// Checks that a user can have this name. It has to fit into URLs and log lines without escaping.
///
/// # Errors
/// Why not, for people.
pub fn check_user_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if !(1..=USER_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!("the name of a user has 1 to {USER_NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`"));
    }
    Ok(())
}

/// Why a node without the cluster state refuses the requests of the operator, whose token is not to blame.
#[doc(hidden)]
pub const NO_MAJORITY: &str =
    "this node has not reached a majority yet; start the other nodes and check the peer ports";

/// Why a node does not accept a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// No user has it.
    #[error("the token is wrong, or its user was dropped; `dkc user list` shows the users")]
    Wrong,
    /// The node is behind, and cannot tell.
    #[error("this node does not know the token yet, or it is from another cluster; try again, or try another node")]
    NotYetKnown,
}

#[cfg(test)]
mod tests {
    use crate::user::*;

    #[test]
    fn a_token_is_read_as_it_is_written() {
        let token = Token { revision: Revision(17), secret: 0xab };
        assert_eq!(token.to_string(), "dkc_17_000000000000000000000000000000ab");
        assert_eq!(token.to_string().parse(), Ok(token));
        assert_eq!(format!("{token:?}"), "Token");
        assert_eq!(OperatorKey(0xab).to_string().parse(), Ok(Token::from(OperatorKey(0xab))));
        let digits = "0".repeat(32);
        for bad in ["", "dkc_", "dkc_1_", "dkc_1_ab", &format!("dkc__{digits}"), &format!("dkc_{NUMBER_MAX}_{digits}")]
        {
            assert_eq!(bad.parse::<Token>(), Err(TokenError), "{bad}");
        }
    }

    // Clusters and backups store hashes. `head -c 16 /dev/zero | sha256sum` prints this one.
    #[test]
    fn the_hash_of_a_token_never_changes() {
        let hash = Token { revision: Revision(5), secret: 0 }.hash();
        assert_eq!(hash.0[..8], [0x37, 0x47, 0x08, 0xff, 0xf7, 0x71, 0x9d, 0xd5]);
    }

    #[test]
    fn a_sole_namespace_is_one_name_without_a_wildcard_and_without_the_default_one() {
        for (patterns, has_default, sole) in [
            (&["api"][..], false, Some("api")),
            (&["api", "api"], false, Some("api")),
            (&["api"], true, None),
            (&["api*"], false, None),
            (&["api", "web"], false, None),
            (&[], true, None),
        ] {
            let filter = NamespaceFilter { patterns: patterns.iter().map(|&one| one.into()).collect(), has_default };
            assert_eq!(Rights { namespaces: Some(filter), ..Rights::of(Right::Count) }.sole_namespace(), sole);
        }
        assert_eq!(Rights::of(Right::Count).sole_namespace(), None);
    }

    #[test]
    fn only_a_final_star_is_a_wildcard() {
        let filter = NamespaceFilter { patterns: vec!["views".into(), "a*b".into(), "t:*".into()], has_default: false };
        for (name, matches) in [("views", true), ("views2", false), ("a*b", true), ("ab", false), ("t:", true)] {
            assert_eq!(filter.matches(Some(name)), matches, "{name}");
        }
        let named = Some(NamespaceFilter { patterns: vec!["*".into()], has_default: false });
        let rights = Rights { namespaces: named, ..Rights::of(Right::Count) };
        assert!(rights.has_in(Right::Read, Some("any")) && !rights.has_in(Right::Read, None));
        assert!(!rights.has_everywhere(Right::Read));
    }
}
