//! The users of a cluster. They are part of the cluster state, so every node checks tokens with its own copy.
//!
//! Each change is idempotent, and an attempt that arrives after a later change does nothing: a drop names the revision
//! of its user, a create that of the last drop, and a set that of the last change.

use std::sync::Arc;

use dkc_mutant::mutant;
use dkc_types::ids::Revision;
use dkc_types::limits::{NUMBER_MAX, USERS_BYTES_MAX, USERS_MAX};
use dkc_types::user::{OPERATOR, TokenHash, User};
use dkc_wire::calls::users::{CreateUser, DropUser, RestoreUsers, SetUser, UserList, UsersChanged};

/// The name that Redis clients send when they have none.
const REDIS_DEFAULT: &str = "default";

/// The users of a cluster. A clone shares their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(Arc<UserList>);

/// Why the users were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    /// The name is in use.
    #[error("user {0} already exists; `dkc user set` changes its permissions, and a new token needs a new user")]
    NameTaken(String),
    /// No user has the name.
    #[error("there is no user {0}; `dkc user list` shows all users")]
    Missing(String),
    /// The name has a special meaning.
    #[error("the name {0} is reserved; choose another one")]
    NameReserved(String),
    /// Another user has this token.
    #[error("another user has this token; draw a new one")]
    TokenTaken,
    /// The users have changed since the client listed them.
    #[error("the users were changed meanwhile; try again")]
    Outdated,
    /// There would be too many users.
    #[error("a cluster has at most {USERS_MAX} users, with {USERS_BYTES_MAX} bytes in all; drop some")]
    TooMany,
    /// A backup has a revision that no cluster reaches.
    #[error("the revision of a user is out of range; the backup is damaged")]
    BadRevision,
}

impl Users {
    pub(super) fn of(list: UserList) -> Users {
        Users(Arc::new(list))
    }

    /// The users with their revisions.
    #[must_use]
    pub fn list(&self) -> &UserList {
        &self.0
    }

    /// The users by name, without the built-in one.
    #[must_use]
    pub fn all(&self) -> &[User] {
        &self.0.users
    }

    /// Whether there is only the built-in user.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// The last change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.0.revision
    }

    /// The user with this token.
    #[must_use]
    pub fn with_hash(&self, hash: TokenHash) -> Option<&User> {
        self.all().iter().find(|user| user.hash == hash)
    }

    /// The revision of the user with this name, which may be the built-in one.
    #[must_use]
    pub fn revision_of(&self, name: &str) -> Option<Revision> {
        self.0.revision_of(name)
    }

    /// Where the user with this name is, or would be.
    fn position(&self, name: &str) -> Result<usize, usize> {
        self.all().binary_search_by(|user| user.name.as_str().cmp(name))
    }

    /// The user that an earlier attempt has added.
    fn same(&self, user: &User) -> Option<&User> {
        self.0.named(&user.name).filter(|known| known.hash == user.hash)
    }

    fn insert(&mut self, user: &User, revision: Revision) -> Result<(), UsersError> {
        if [OPERATOR, REDIS_DEFAULT].contains(&user.name.as_str()) {
            return Err(UsersError::NameReserved(user.name.clone()));
        }
        let Err(position) = self.position(&user.name) else { return Err(UsersError::NameTaken(user.name.clone())) };
        if self.with_hash(user.hash).is_some() {
            return Err(UsersError::TokenTaken);
        }
        let list = Arc::make_mut(&mut self.0);
        list.users.insert(position, User { revision, ..user.clone() });
        list.revision = revision;
        Ok(())
    }

    /// Takes the place of `self`, if it is within the limits.
    fn replace(&mut self, changed: Users) -> Result<(), UsersError> {
        if changed.all().len() > USERS_MAX || changed.all().iter().map(stored_bytes).sum::<usize>() > USERS_BYTES_MAX {
            return Err(UsersError::TooMany);
        }
        *self = changed;
        Ok(())
    }

    /// Creates a user.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub fn create(&mut self, CreateUser { user, last_drop }: &CreateUser) -> Result<UsersChanged, UsersError> {
        let names = vec![user.name.clone()];
        if let Some(known) = self.same(user) {
            return Ok(UsersChanged { revision: known.revision, names, ..UsersChanged::default() });
        }
        if *last_drop != self.0.last_drop && !mutant!("late-creates-revive-users") {
            return Err(UsersError::Outdated);
        }
        let mut changed = self.clone();
        let revision = Revision(self.revision().0 + 1);
        changed.insert(user, revision)?;
        self.replace(changed)?;
        Ok(UsersChanged { revision, names, ..UsersChanged::default() })
    }

    /// Replaces the permissions and the home of a user. The revision rises even if they stay the same, so that an
    /// earlier attempt that is still under way cannot undo the change.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub fn set(&mut self, SetUser { user, revision }: &SetUser) -> Result<UsersChanged, UsersError> {
        let position = self.position(&user.name).map_err(|_| UsersError::Missing(user.name.clone()))?;
        let known = &self.all()[position];
        if *revision == self.revision() || mutant!("late-sets-undo-permissions") {
            let user = User { hash: known.hash, revision: known.revision, ..user.clone() };
            let mut changed = self.clone();
            let list = Arc::make_mut(&mut changed.0);
            list.users[position] = user;
            list.revision.0 += 1;
            self.replace(changed)?;
        } else if !has_same_access(known, user) {
            return Err(UsersError::Outdated);
        }
        Ok(UsersChanged { revision: self.revision(), names: vec![user.name.clone()], ..UsersChanged::default() })
    }

    /// Drops a user, if it still has the revision that the call names.
    pub fn remove(&mut self, DropUser { name, revision }: &DropUser) -> UsersChanged {
        let position = self.position(name).ok();
        let current = self.revision_of(name);
        let mut names = Vec::new();
        if current.is_some_and(|current| current == *revision || mutant!("late-drops-hit-new-users")) {
            let list = Arc::make_mut(&mut self.0);
            list.revision.0 += 1;
            list.last_drop = list.revision;
            match position {
                Some(position) => drop(list.users.remove(position)),
                None => list.operator_revision = list.revision,
            }
            names.push(name.clone());
        }
        UsersChanged { revision: self.revision(), names, ..UsersChanged::default() }
    }

    /// Adds the users of a backup, except those whose name or token is taken. The revision rises above all of theirs:
    /// otherwise a node would take a token that was dropped later for one that it has not learned yet.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub fn restore(&mut self, RestoreUsers { users, last_drop }: &RestoreUsers) -> Result<UsersChanged, UsersError> {
        if *last_drop != self.0.last_drop {
            return Err(UsersError::Outdated);
        }
        let highest = users.iter().map(|user| user.revision).fold(self.revision(), Revision::max);
        if highest.0 >= NUMBER_MAX / 2 {
            return Err(UsersError::BadRevision);
        }
        let mut changed = self.clone();
        let revision = Revision(highest.0 + 1);
        let was_added = |user: &User| self.same(user).is_some_and(|known| has_same_access(known, user));
        let is_there = |user: &&User| was_added(user) || changed.insert(user, revision).is_ok();
        let names = users.iter().filter(is_there).map(|user| user.name.clone()).collect();
        self.replace(changed)?;
        Ok(UsersChanged { revision: self.revision(), names, ..UsersChanged::default() })
    }
}

fn has_same_access(one: &User, other: &User) -> bool {
    one.rights == other.rights && one.home() == other.home()
}

/// An upper bound of the bytes that a user takes in a [`UserList`]. The size of the flatbuffer itself depends on the
/// version of the library, and all replicas must decide alike.
fn stored_bytes(user: &User) -> usize {
    let patterns = user.rights.namespaces.iter().flat_map(|filter| &filter.patterns);
    let home = user.chosen_home.as_ref().map_or(0, |home| 16 + home.len());
    112 + user.name.len() + home + patterns.map(|pattern| 12 + pattern.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use crate::users::*;
    use dkc_testkit::mutant::assert_caught;
    use dkc_types::limits::REQUEST_BYTES_MAX;
    use dkc_types::user::{NamespaceFilter, Right, Rights, Token};
    use dkc_wire::calls::{AnyControl, Payload as _};

    fn user(name: &str, secret: u128) -> User {
        let hash = Token { revision: Revision(0), secret }.hash();
        User { name: name.into(), hash, rights: Rights::of(Right::Read), revision: Revision(0), chosen_home: None }
    }

    fn create(users: &Users, name: &str, secret: u128) -> CreateUser {
        CreateUser { user: user(name, secret), last_drop: users.list().last_drop }
    }

    #[test]
    fn repeated_and_late_changes_do_nothing() {
        let check = || {
            let mut users = Users::default();
            let first = create(&users, "web", 1);
            let created = users.create(&first).expect("a new name");
            assert_eq!(users.create(&first), Ok(created.clone()), "a retry");
            assert_eq!(users.create(&create(&users, "web", 2)), Err(UsersError::NameTaken("web".into())));
            assert_eq!(users.create(&create(&users, "app", 1)), Err(UsersError::TokenTaken));
            let drop = DropUser { name: "web".into(), revision: created.revision };
            assert_eq!(users.remove(&drop).names, ["web"]);
            assert_eq!(users.create(&first), Err(UsersError::Outdated), "a late attempt of the create");
            users.create(&create(&users, "web", 2)).expect("the name is free");
            let before = users.clone();
            assert_eq!(users.remove(&drop).revision, before.revision());
            assert_eq!(users, before, "a late attempt of the drop");
        };
        check();
        assert_caught("late-creates-revive-users", check);
        assert_caught("late-drops-hit-new-users", check);
    }

    fn set(users: &Users, right: Right) -> SetUser {
        SetUser { user: User { rights: Rights::of(right), ..user("web", 0) }, revision: users.revision() }
    }

    #[test]
    fn a_set_keeps_the_token_and_is_not_undone_by_late_attempts() {
        let check = || {
            let mut users = Users::default();
            assert_eq!(users.set(&set(&users, Right::Count)), Err(UsersError::Missing("web".into())));
            let creation = create(&users, "web", 1);
            let created = users.create(&creation).expect("a new name");
            let granted = set(&users, Right::Count);
            let changed = users.set(&granted).expect("the user exists");
            assert_eq!(users.set(&granted), Ok(changed), "a retry");

            users.set(&set(&users, Right::Increment)).expect("the user exists");
            let stalled = set(&users, Right::Admin);
            users.set(&set(&users, Right::Increment)).expect("the same permissions");
            assert_eq!(
                [&granted, &stalled].map(|late| users.set(late).err()),
                [const { Some(UsersError::Outdated) }; 2]
            );
            assert_eq!(users.create(&creation), Ok(created.clone()));
            let restore = RestoreUsers { users: vec![creation.user], last_drop: Revision(0) };
            assert_eq!(users.restore(&restore).map(|changed| changed.names), Ok(Vec::new()));
            let rights = Rights::of(Right::Increment);
            assert_eq!(users.all(), [User { rights, revision: created.revision, ..user("web", 1) }]);
        };
        check();
        assert_caught("late-sets-undo-permissions", check);
    }

    #[test]
    fn a_restore_leaves_existing_users_alone() {
        let mut users = Users::default();
        users.create(&create(&users, "web", 1)).expect("a new name");
        let saved = [("web", 2), (OPERATOR, 3), ("twin", 1), ("app", 4)];
        let saved = saved.map(|(name, secret)| User { revision: Revision(70), ..user(name, secret) });
        let restore = RestoreUsers { users: saved.to_vec(), last_drop: Revision(0) };
        for _ in 0..2 {
            let changed = users.restore(&restore).expect("there is room");
            assert_eq!((changed.names, changed.revision), (vec!["app".to_owned()], Revision(71)));
        }
        assert_eq!(users.with_hash(user("", 1).hash).map(|user| &*user.name), Some("web"));
        users.remove(&DropUser { name: "app".into(), revision: Revision(71) });
        assert_eq!(users.restore(&restore), Err(UsersError::Outdated), "a late attempt");
    }

    #[test]
    fn the_most_users_fit_into_one_request() {
        let limited = Some(NamespaceFilter { patterns: vec!["n".repeat(125); 64], has_default: true });
        for (namespaces, home) in [(None, None), (None, Some("h".repeat(125))), (limited, None)] {
            let rights = Rights { namespaces, ..Rights::of(Right::Read) };
            let nth = |nth: usize| User {
                rights: rights.clone(),
                chosen_home: home.clone(),
                ..user(&format!("u{nth:04}"), nth as u128)
            };
            let count = USERS_MAX.min(USERS_BYTES_MAX / stored_bytes(&nth(0)));
            let mut users = Users::of(UserList::of((0..count).map(nth).collect()));
            assert_eq!(UserList::decode(&users.list().encode()).as_ref(), Ok(users.list()));
            let restore = AnyControl::from(RestoreUsers { users: users.all().to_vec(), last_drop: Revision(0) });
            assert!(restore.encode().len() <= USERS_BYTES_MAX.min(REQUEST_BYTES_MAX));
            assert_eq!(
                users.create(&CreateUser { user: nth(count), last_drop: Revision(0) }),
                Err(UsersError::TooMany)
            );
        }
    }
}
