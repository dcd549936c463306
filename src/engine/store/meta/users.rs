//! The handlers of the calls about users. `cluster::users` has the rules.

use crate::store::Store;
use crate::store::calls::{CallError, Handled};
use crate::store::meta::MetaShard;
use dkc_cluster::users::{Users, UsersError};
use dkc_mutant::mutant;
use dkc_types::error::ErrorCode;
use dkc_types::user::TokenHash;
use dkc_wire::calls::users::{ConfirmUsers, CreateUser, DropUser, ListUsers, RestoreUsers, SetUser, UsersChanged};

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature of a handler")]
pub(crate) fn list(meta: &MetaShard, call: &ListUsers) -> Handled<ListUsers> {
    let mut list = meta.cluster.users().list().clone();
    if !call.with_hashes {
        list.users.iter_mut().for_each(|user| user.hash = TokenHash::default());
    }
    Ok(list)
}

pub(crate) fn create(meta: &mut MetaShard, call: &CreateUser) -> Handled<CreateUser> {
    change(meta, |users| users.create(call))
}

pub(crate) fn set(meta: &mut MetaShard, call: &SetUser) -> Handled<SetUser> {
    change(meta, |users| users.set(call))
}

pub(crate) fn remove(meta: &mut MetaShard, call: &DropUser) -> Handled<DropUser> {
    change(meta, |users| Ok(users.remove(call)))
}

pub(crate) fn restore(meta: &mut MetaShard, call: &RestoreUsers) -> Handled<RestoreUsers> {
    change(meta, |users| users.restore(call))
}

fn change(
    meta: &mut MetaShard,
    change: impl FnOnce(&mut Users) -> Result<UsersChanged, UsersError>,
) -> Result<UsersChanged, CallError> {
    // Checkpoints leave out a state without nodes. The controller writes them as soon as it leads.
    if meta.cluster.is_empty() {
        return Err(CallError::Postponed);
    }
    meta.cluster.change_users(change).map_err(|why| CallError::Refused(ErrorCode::Refused, why.to_string()))
}

/// A store passes a new state to its gateway before it reads further requests, so the gateway has what the store has.
pub(crate) fn confirm(store: &Store, ConfirmUsers(revision): &ConfirmUsers) -> Handled<ConfirmUsers> {
    let is_saved = store.cluster.saved_users >= *revision || mutant!("unsaved-users-confirmed");
    if store.cluster.state.users().revision() >= *revision && is_saved { Ok(()) } else { Err(CallError::Postponed) }
}
