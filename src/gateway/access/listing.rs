//! Lists of session names show a user only the namespaces that it may read.

use crate::gateway::{ConnectionId, Gateway};
use crate::types::session::namespace_of_session;
use crate::types::user::Right;
use crate::wire::client::SessionList;

impl Gateway {
    /// Keeps at most `limit` names of a page that a connection may see. Clients continue after the last name that they
    /// have got, so they cannot go on from an empty page. In that case it returns the name after which to read on.
    pub(in crate::gateway) fn filter_sessions(
        &self,
        connection: ConnectionId,
        list: &mut SessionList,
        limit: usize,
    ) -> Option<Vec<u8>> {
        let end = list.names.last().map(|session| session.name.clone());
        list.names.retain(|session| {
            let id = namespace_of_session(&session.name);
            self.satisfies(connection, |rights| matches!(self.has_in(rights, Right::Read, id), Ok(Some(true))))
        });
        list.last &= list.names.len() <= limit;
        list.names.truncate(limit);
        end.filter(|_| list.names.is_empty() && !list.last && self.is_logged_in(connection))
    }
}
