//! The calls that list and change users. They need a login as an admin, also on an open port.
//!
//! Users have a revision of their own, which rises with each change. A change names the revision that it is based on,
//! so an attempt that arrives late does nothing.

use flatbuffers::{FlatBufferBuilder, ForwardsUOffset, Vector, WIPOffset};

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, number, root};
use dkc_types::ids::{NodeNumber, Revision};
use dkc_types::limits::{NODES_MAX, USERS_MAX};
use dkc_types::user::{NamespaceFilter, OPERATOR, Right, Rights, TokenHash, User, check_user_name};

/// Lists the users, without the built-in one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListUsers {
    /// Whether the reply has the hashes of their tokens, for a backup.
    pub with_hashes: bool,
}

/// Creates a user. The client draws the token, and sends only its hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateUser {
    /// The user. Its revision is ignored.
    pub user: User,
    /// [`UserList::last_drop`]. The call is refused if any user was dropped since.
    pub last_drop: Revision,
}

/// Replaces the permissions and the home of a user. Its token stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetUser {
    /// The user as it should be. Its hash and its revision are ignored.
    pub user: User,
    /// [`UserList::revision`]. If the users have changed since, the call does nothing, and succeeds only if the user
    /// is already as it should be.
    pub revision: Revision,
}

/// Drops a user. For the built-in user, it replaces the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropUser {
    /// The name.
    pub name: String,
    /// The user's revision. With another one nothing is dropped.
    pub revision: Revision,
}

/// Adds the users of a backup. Users whose name or token exists are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreUsers {
    /// The users, with their hashes and the revisions that they had in the other cluster.
    pub users: Vec<User>,
    /// As in [`CreateUser`].
    pub last_drop: Revision,
}

/// Succeeds if a store knows this revision of the users, and its node has saved it. Gateways send it after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmUsers(pub Revision);

/// The users of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserList {
    /// The users, by name.
    pub users: Vec<User>,
    /// The last change.
    pub revision: Revision,
    /// The last change that dropped a user.
    pub last_drop: Revision,
    /// The last change that replaced the token of the built-in user.
    pub operator_revision: Revision,
}

/// The reply to a change of the users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsersChanged {
    /// A revision that has the change. After [`CreateUser`] it is that of the new token.
    pub revision: Revision,
    /// The users that were created, changed or dropped.
    pub names: Vec<String>,
    /// The nodes that have not confirmed the change in time. They may still accept the token of a dropped user.
    pub unconfirmed: Vec<NodeNumber>,
}

impl Control for ListUsers {
    type Reply = UserList;
}

impl Control for CreateUser {
    type Reply = UsersChanged;
}

impl Control for SetUser {
    type Reply = UsersChanged;
}

impl Control for DropUser {
    type Reply = UsersChanged;
}

impl Control for RestoreUsers {
    type Reply = UsersChanged;
}

impl Control for ConfirmUsers {
    type Reply = ();
}

impl Payload for ListUsers {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::ListUsersArgs { with_hashes: self.with_hashes };
        let table = fb::ListUsers::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ListUsers, PayloadError> {
        let table: fb::ListUsers<'_> = root(bytes, 1)?;
        Ok(ListUsers { with_hashes: table.with_hashes() })
    }
}

impl Payload for CreateUser {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args =
            fb::CreateUserArgs { user: Some(create_user(&mut builder, &self.user)), last_drop: self.last_drop.0 };
        let table = fb::CreateUser::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<CreateUser, PayloadError> {
        let table: fb::CreateUser<'_> = root(bytes, 2)?;
        Ok(CreateUser { user: user(table.user())?, last_drop: Revision(table.last_drop()) })
    }
}

impl Payload for SetUser {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::SetUserArgs { user: Some(create_user(&mut builder, &self.user)), revision: self.revision.0 };
        let table = fb::SetUser::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<SetUser, PayloadError> {
        let table: fb::SetUser<'_> = root(bytes, 2)?;
        Ok(SetUser { user: user(table.user())?, revision: Revision(table.revision()) })
    }
}

impl Payload for DropUser {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::DropUserArgs { name: Some(builder.create_string(&self.name)), revision: self.revision.0 };
        let table = fb::DropUser::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<DropUser, PayloadError> {
        let table: fb::DropUser<'_> = root(bytes, 1)?;
        Ok(DropUser { name: name(table.name())?, revision: Revision(table.revision()) })
    }
}

impl Payload for RestoreUsers {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args =
            fb::RestoreUsersArgs { users: Some(create_users(&mut builder, &self.users)), last_drop: self.last_drop.0 };
        let table = fb::RestoreUsers::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<RestoreUsers, PayloadError> {
        let table: fb::RestoreUsers<'_> = root(bytes, USERS_MAX + 1)?;
        Ok(RestoreUsers { users: users(table.users())?, last_drop: Revision(table.last_drop()) })
    }
}

impl Payload for ConfirmUsers {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::ConfirmUsers::create(&mut builder, &fb::ConfirmUsersArgs { revision: self.0.0 });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<ConfirmUsers, PayloadError> {
        root::<fb::ConfirmUsers<'_>>(bytes, 1).map(|table| ConfirmUsers(Revision(table.revision())))
    }
}

impl UserList {
    /// A list of these users, for a file.
    #[must_use]
    pub fn of(users: Vec<User>) -> UserList {
        UserList { users, ..UserList::default() }
    }

    /// The user with this name, unless that is the built-in one.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&User> {
        self.users.binary_search_by(|user| user.name.as_str().cmp(name)).ok().map(|position| &self.users[position])
    }

    /// The revision of the user with this name, which may be the built-in one.
    #[must_use]
    pub fn revision_of(&self, name: &str) -> Option<Revision> {
        self.named(name).map(|user| user.revision).or((name == OPERATOR).then_some(self.operator_revision))
    }

    pub(super) fn create<'a>(&self, builder: &mut FlatBufferBuilder<'a>) -> WIPOffset<fb::UserList<'a>> {
        let args = fb::UserListArgs {
            users: Some(create_users(builder, &self.users)),
            revision: self.revision.0,
            last_drop: self.last_drop.0,
            operator_revision: self.operator_revision.0,
        };
        fb::UserList::create(builder, &args)
    }

    pub(super) fn of_table(table: fb::UserList<'_>) -> Result<UserList, PayloadError> {
        Ok(UserList {
            users: users(table.users())?,
            revision: Revision(number(table.revision())?),
            last_drop: Revision(table.last_drop()),
            operator_revision: Revision(table.operator_revision()),
        })
    }
}

impl Payload for UserList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = self.create(&mut builder);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<UserList, PayloadError> {
        UserList::of_table(root(bytes, USERS_MAX + 1)?)
    }
}

impl Payload for UsersChanged {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::UsersChangedArgs {
            revision: self.revision.0,
            names: Some(create_texts(&mut builder, &self.names)),
            unconfirmed: Some(builder.create_vector_from_iter(self.unconfirmed.iter().map(|node| node.0))),
        };
        let table = fb::UsersChanged::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<UsersChanged, PayloadError> {
        let table: fb::UsersChanged<'_> = root(bytes, 1)?;
        let unconfirmed = table.unconfirmed().unwrap_or_default();
        if unconfirmed.len() > NODES_MAX {
            return Err(PayloadError::too_large("nodes of a cluster", unconfirmed.len(), NODES_MAX));
        }
        Ok(UsersChanged {
            revision: Revision(table.revision()),
            names: table.names().unwrap_or_default().iter().map(name).collect::<Result<_, _>>()?,
            unconfirmed: unconfirmed.iter().map(NodeNumber).collect(),
        })
    }
}

type Tables<'a, T> = Vector<'a, ForwardsUOffset<T>>;

fn create_texts<'a>(builder: &mut FlatBufferBuilder<'a>, texts: &[String]) -> WIPOffset<Tables<'a, &'a str>> {
    let texts: Vec<_> = texts.iter().map(|text| builder.create_string(text)).collect();
    builder.create_vector(&texts)
}

fn create_users<'a>(builder: &mut FlatBufferBuilder<'a>, users: &[User]) -> WIPOffset<Tables<'a, fb::User<'a>>> {
    let users: Vec<_> = users.iter().map(|user| create_user(builder, user)).collect();
    builder.create_vector(&users)
}

fn create_user<'a>(builder: &mut FlatBufferBuilder<'a>, user: &User) -> WIPOffset<fb::User<'a>> {
    let Rights { may, namespaces } = &user.rights;
    let args = fb::UserArgs {
        name: Some(builder.create_string(&user.name)),
        hash: Some(builder.create_vector(&user.hash.0)),
        may: Some(builder.create_vector_from_iter(may.iter().map(|right| fb::Right(*right as u8)))),
        namespaces: namespaces.as_ref().map(|filter| create_texts(builder, &filter.patterns)),
        default_namespace: namespaces.as_ref().is_some_and(|filter| filter.has_default),
        revision: user.revision.0,
        home: user.chosen_home.as_ref().map(|home| builder.create_string(home)),
    };
    fb::User::create(builder, &args)
}

fn name(name: &str) -> Result<String, PayloadError> {
    check_user_name(name).map(|()| name.to_owned()).map_err(PayloadError::malformed)
}

/// The verifier has limited their number.
fn users<'a>(tables: Option<Tables<'a, fb::User<'a>>>) -> Result<Vec<User>, PayloadError> {
    tables.unwrap_or_default().iter().map(user).collect()
}

fn user(table: fb::User<'_>) -> Result<User, PayloadError> {
    let hash = table.hash().bytes().try_into().map_err(|_| PayloadError::malformed("a hash must have 32 bytes"))?;
    let right = |right: fb::Right| Right::ALL.into_iter().find(|known| *known as u8 == right.0);
    let may = table.may().iter().map(right).collect::<Option<_>>();
    let has_default = table.default_namespace();
    let namespaces = (has_default || table.namespaces().is_some()).then(|| NamespaceFilter {
        patterns: table.namespaces().unwrap_or_default().iter().map(str::to_owned).collect(),
        has_default,
    });
    let rights =
        Rights { may: may.ok_or_else(|| PayloadError::malformed("a user has an unknown permission"))?, namespaces };
    let user = User {
        name: name(table.name())?,
        hash: TokenHash(hash),
        rights,
        revision: Revision(number(table.revision())?),
        chosen_home: table.home().map(str::to_owned),
    };
    user.check().map_err(PayloadError::malformed)?;
    Ok(user)
}
