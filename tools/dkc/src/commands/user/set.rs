//! `dkc user set`: changes the permissions and the home of a user.

use super::{home, nodes, rights_of, unmatched_patterns, warn_of_home, warn_of_unmatched};
use crate::args::{SetUserArgs, UsageError};
use crate::output::keys::escape;
use crate::{EXIT_OTHER, EXIT_UNKNOWN, warn};
use dkc::client::ClientError;
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use dkc::types::user::{OPERATOR, Right, Rights, User};
use dkc::wire::calls::users::{ListUsers, SetUser};

/// How often the command starts again because another admin has changed the users meanwhile.
const RESTARTS_MAX: usize = 8;

/// Returns the exit code.
pub(super) fn run(client: &mut Client, args: &SetUserArgs) -> anyhow::Result<u8> {
    check(args)?;
    let name = &args.name;
    let mut list = client.call(ListUsers::default())?;
    let mut restarts = 0;
    let (user, has_moved, unmatched, changed) = loop {
        let Some(old) = list.named(name) else {
            warn(&format!("there is no user {name}; `dkc user list` shows all users"));
            return Ok(EXIT_OTHER);
        };
        let rights = rights(args, old)?;
        let unmatched = if names_namespaces(args) { unmatched_patterns(client, &rights)? } else { Vec::new() };
        let user = home::changed_user(old, rights, args.home.as_deref())?;
        let (has_moved, revision) = (user.home() != old.home(), list.revision);
        match client.call(SetUser { user: user.clone(), revision }) {
            Err(error @ ClientError::Refused { code: ErrorCode::Refused, .. }) if restarts < RESTARTS_MAX => {
                list = client.call(ListUsers::default())?;
                if list.revision == revision {
                    return Err(error.into());
                }
                restarts += 1;
            }
            changed => break (user, has_moved, unmatched, changed?),
        }
    };

    warn_of_unmatched(&unmatched);
    match user.home() {
        Some(home) if has_moved => warn_of_home(name, &format!("the namespace {}", escape(home.as_bytes()))),
        None if has_moved && user.rights.has_in(Right::Read, None) => warn_of_home(name, "the default namespace"),
        _ => {}
    }
    if changed.unconfirmed.is_empty() {
        return Ok(0);
    }
    warn(&format!(
        "there is no confirmation from {}, where {name} may still have its old permissions; when `dkc status` shows \
         all nodes, run this command again",
        nodes(&changed.unconfirmed)
    ));
    Ok(EXIT_UNKNOWN)
}

fn names_namespaces(args: &SetUserArgs) -> bool {
    args.default_namespace || !args.namespace.is_empty()
}

/// Finds the mistakes that do not depend on the user.
fn check(args: &SetUserArgs) -> Result<(), UsageError> {
    let text = if args.name == OPERATOR {
        "the built-in user is always an admin; create another user for fewer permissions"
    } else if args.all_namespaces && names_namespaces(args) {
        "--all-namespaces cannot be combined with --namespace or --default-namespace"
    } else if !args.may.is_empty() {
        return rights_of(&args.may, &args.namespace, args.default_namespace).map(drop);
    } else if args.all_namespaces || names_namespaces(args) || args.home.is_some() {
        return Ok(());
    } else {
        "nothing to change; give --may, --namespace, --default-namespace, --all-namespaces or --home"
    };
    Err(UsageError(text.into()))
}

/// The new permissions. A user keeps its namespaces unless the arguments name others, so `--may` never widens them.
fn rights(args: &SetUserArgs, old: &User) -> Result<Rights, UsageError> {
    let may = if args.may.is_empty() { &old.rights.may } else { &args.may };
    match &old.rights.namespaces {
        Some(kept) if !args.all_namespaces && !names_namespaces(args) => {
            rights_of(may, &kept.patterns, kept.has_default)
                .map_err(|UsageError(why)| UsageError(format!("{why}; add --all-namespaces")))
        }
        _ => rights_of(may, &args.namespace, args.default_namespace),
    }
}
