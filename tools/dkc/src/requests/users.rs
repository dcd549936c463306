//! Reads the users for a backup or a restore, which also work without them.

use crate::commands::rates::SURVEY_TIMEOUT;
use dkc::client::ClientError;
use dkc::client::blocking::{Client, Connection};
use dkc::types::error::ErrorCode;
use dkc::types::user::Right;
use dkc::wire::calls::users::{ListUsers, UserList};

/// The users. `None` unless the client has logged in as an admin.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn list_if_admin(client: &mut Client, request: ListUsers) -> Result<Option<UserList>, ClientError> {
    // A refusal would go into the audit log.
    if client.options().login().is_none() || is_known_to_lack_admin(client) {
        return Ok(None);
    }
    match client.call(request) {
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(None),
        result => result.map(Some),
    }
}

/// False if no node tells in time.
fn is_known_to_lack_admin(client: &Client) -> bool {
    let options = client.options().clone().timeout(client.timeout().min(SURVEY_TIMEOUT));
    Connection::open(&options).is_ok_and(|mut node| node.status().is_ok() && node.lacks_permission(Right::Admin))
}
