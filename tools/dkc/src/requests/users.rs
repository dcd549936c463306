//! Reads the users for a backup or a restore, which also work without them.

use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use dkc::wire::calls::users::{ListUsers, UserList};

/// The users. `None` unless the client has logged in as an admin.
///
/// # Errors
/// Those of the cluster.
pub(crate) fn list_if_admin(client: &mut Client, request: ListUsers) -> Result<Option<UserList>, ClientError> {
    // A refusal would go into the audit log.
    if client.options().login().is_none() {
        return Ok(None);
    }
    match client.call(request) {
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(None),
        result => result.map(Some),
    }
}
