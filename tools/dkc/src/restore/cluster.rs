//! What only a full restore brings back: the settings of the cluster, its memory quotas, and its users.

use super::amount;
use crate::output::quotas::{argument, change_of};
use crate::requests::{quotas, users};
use crate::{STATUS_TIMEOUT, warn};
use anyhow::{Context, Result, bail};
use dkc::backup::Catalog;
use dkc::client::blocking::{Client, Surveyor};
use dkc::client::{ClientError, Quota};
use dkc::types::cluster::{ClusterChange::ChangeSettings, ClusterSettings, SettingsChange};
use dkc::types::error::ErrorCode;
use dkc::types::operator::OperatorKey;
use dkc::wire::calls::users::{ListUsers, RestoreUsers};

/// Refuses to begin if the users could not be restored at the end, unless `is_partial`.
pub(super) fn check_login(client: &mut Client, catalog: &Catalog, is_partial: bool) -> Result<()> {
    let has_users = catalog.users.as_ref().is_some_and(|users| !users.is_empty());
    if has_users && !is_partial && users::list_if_admin(client, ListUsers::default())?.is_none() {
        let text = "the backup has users: log in as an admin, give --operator-key, or leave them out with --partial";
        bail!(ClientError::Refused { code: ErrorCode::Forbidden, text: text.to_owned() });
    }
    Ok(())
}

/// Sets `dead-after` and `balance`, or prints the command for that. The replication factor depends on the number of
/// nodes, so it stays as it is.
pub(super) fn restore_settings(client: &mut Client, saved: ClusterSettings) -> Result<()> {
    let present = client.cluster_status()?.settings;
    let wanted =
        SettingsChange { copies: None, dead_after_micros: Some(saved.dead_after_micros), balance: Some(saved.balance) };
    let (seconds, balance) = (saved.dead_after_micros / 1_000_000, if saved.balance { "on" } else { "off" });
    let options = format!("--dead-after {seconds}s --balance {balance}");
    // An admin needs no key.
    let change = |client: &mut Client| Ok(client.change_cluster(OperatorKey(0), ChangeSettings(wanted)).map(drop)?);
    if wanted.applied_to(present) == present { Ok(()) } else { set(client, "settings", &options, change) }
}

/// Sets the quotas of the backup, or prints the command for that. Quotas of other patterns stay as they are.
pub(super) fn restore_quotas(client: &mut Client, saved: &[Quota]) -> Result<()> {
    let [wanted, present] = [saved, &quotas::list(client)?].map(|all| Vec::from_iter(all.iter().map(change_of)));
    if wanted.iter().all(|change| present.contains(change)) {
        return Ok(());
    }
    // With `=`, a pattern that begins with a dash is not read as an option.
    let options: Vec<_> = saved.iter().map(|quota| format!("--memory-quota={}", argument(quota))).collect();
    set(client, "memory quotas", &options.join(" "), |client| Ok(quotas::change(client, &wanted).map(drop)?))
}

/// Makes the change that these options of `dkc cluster set` stand for. Only an admin can; others get the command.
fn set(client: &mut Client, what: &str, options: &str, change: impl FnOnce(&mut Client) -> Result<()>) -> Result<()> {
    if users::list_if_admin(client, ListUsers::default())?.is_none() {
        warn(&format!("the backup has other {what}; to restore them, run: dkc cluster set {options}"));
    } else {
        change(client).with_context(|| format!("the {what} were not restored"))?;
        warn(&format!("{what} restored: {options}"));
    }
    Ok(())
}

/// Adds the reached quotas to an error about memory. The refusal itself names none.
pub(super) fn name_reached_quotas(client: &Client, error: anyhow::Error) -> anyhow::Error {
    let mut surveyor = Surveyor::new(client.options().clone().timeout(STATUS_TIMEOUT));
    if error.downcast_ref().and_then(ClientError::code) != Some(ErrorCode::MemoryFull) || surveyor.survey().is_err() {
        return error;
    }
    let reached = surveyor.quotas().iter().filter(|report| report.usage.is_reached());
    let patterns = Vec::from_iter(reached.map(|report| report.usage.quota.pattern.to_string())).join(" and of ");
    let text =
        format!("the memory quota of {patterns} is reached; first raise it with `dkc cluster set --memory-quota`");
    if patterns.is_empty() { error } else { error.context(text) }
}

/// Adds the users whose names are free, and prints them.
pub(super) fn restore_users(client: &mut Client, catalog: &Catalog) -> Result<()> {
    let users = match &catalog.users {
        Some(users) if users.is_empty() => return Ok(()),
        Some(users) => users.clone(),
        None => {
            warn("no users were restored: only the backup of an admin has them");
            return Ok(());
        }
    };
    let Some(existing) = users::list_if_admin(client, ListUsers::default())? else {
        warn(&format!("{} left out: they need the login of an admin", amount(users.len() as u64, "user")));
        return Ok(());
    };
    let mut skipped: Vec<String> = users.iter().map(|user| user.name.clone()).collect();
    let restored = client.call(RestoreUsers { users, last_drop: existing.last_drop })?;
    skipped.retain(|name| !restored.names.contains(name));
    if !skipped.is_empty() {
        warn(&format!("users that exist already, and stay as they are: {}", skipped.join(", ")));
    }
    if !restored.names.is_empty() {
        warn(&format!("users restored: {}", restored.names.join(", ")));
        warn("they have their old tokens and permissions, so repeat any `dkc user drop` or `set` since the backup");
        warn(
            "a new cluster has a new CA: clients need the certificate that `dkc-server ca` prints on one of its nodes",
        );
    }
    Ok(())
}
