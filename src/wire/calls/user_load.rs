//! The call that reads the busiest users of a node.

use flatbuffers::FlatBufferBuilder;

use super::{Control, Payload, fb, finish};
use crate::payload::{PayloadError, root};
use dkc_types::limits::{BUSIEST_USERS_MAX, USER_NAME_BYTES_MAX};
use dkc_types::load::{Load, UserLoad};

/// Asks a node what its busiest users have sent in a recent time window. Needs the `monitor` permission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadUserLoad;

/// The reply to [`ReadUserLoad`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserLoadList {
    /// The length of the window. It began where the previous one ended, so the first call after a pause gets a long
    /// one. 0 just after the node's start.
    pub window_micros: u64,
    /// Up to [`BUSIEST_USERS_MAX`], the busiest first.
    pub users: Vec<UserLoad>,
    /// How many further users had any load.
    pub omitted: u32,
}

impl UserLoadList {
    #[doc(hidden)]
    pub fn new(window_micros: u64, users: Vec<UserLoad>, omitted: u32) -> UserLoadList {
        UserLoadList { window_micros, users, omitted }
    }

    /// Maximum size of a reply.
    pub(crate) const BYTES_MAX: usize = BUSIEST_USERS_MAX * (USER_NAME_BYTES_MAX + size_of::<Load>() + 64);
}

impl Control for ReadUserLoad {
    type Reply = UserLoadList;
}

impl Payload for ReadUserLoad {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<ReadUserLoad, PayloadError> {
        Ok(ReadUserLoad)
    }
}

impl Payload for UserLoadList {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let create = |UserLoad { user, load, .. }: &UserLoad| {
            let user = Some(builder.create_string(user));
            let counts = Some(builder.create_vector(&load.counts()));
            fb::UserLoad::create(&mut builder, &fb::UserLoadArgs { user, counts })
        };
        let users: Vec<_> = self.users.iter().map(create).collect();
        let users = Some(builder.create_vector(&users));
        let args = fb::UserLoadListArgs { window_micros: self.window_micros, users, omitted: self.omitted };
        let table = fb::UserLoadList::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<UserLoadList, PayloadError> {
        let table: fb::UserLoadList<'_> = root(bytes, BUSIEST_USERS_MAX + 1)?;
        let user_load = |table: fb::UserLoad<'_>| {
            if table.user().len() > USER_NAME_BYTES_MAX {
                return Err(PayloadError::too_large("bytes of a user's name", table.user().len(), USER_NAME_BYTES_MAX));
            }
            // Another version may have other reasons for refusals, at the end.
            let mut counts = table.counts().iter();
            let load = Load::of_counts(std::array::from_fn(|_| counts.next().unwrap_or(0)));
            Ok(UserLoad::new(table.user().to_owned(), load))
        };
        let users = table.users().iter().map(user_load).collect::<Result<_, _>>()?;
        Ok(UserLoadList { window_micros: table.window_micros(), users, omitted: table.omitted() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_users_fit_into_a_reply_and_no_more_are_accepted() {
        let longest = UserLoad::new("u".repeat(USER_NAME_BYTES_MAX), Load::of_counts([u64::MAX; Load::COUNTS]));
        let mut list = UserLoadList { window_micros: 1, users: vec![longest.clone(); BUSIEST_USERS_MAX], omitted: 2 };
        assert!(list.encode().len() <= UserLoadList::BYTES_MAX);
        assert_eq!(UserLoadList::decode(&list.encode()).as_ref(), Ok(&list));
        list.users.push(longest);
        assert!(UserLoadList::decode(&list.encode()).is_err());
    }
}
