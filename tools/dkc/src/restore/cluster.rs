//! What only a full restore brings back: the settings of the cluster, its memory quotas, and its users.

use crate::output::quotas::{argument, change_of};
use crate::requests::{quotas, users};
use crate::{STATUS_TIMEOUT, warn};
use anyhow::{Context, bail};
use dkc::backup::Catalog;
use dkc::client::blocking::{Client, Surveyor};
use dkc::client::{ClientError, Quota};
use dkc::types::cluster::{ClusterChange, ClusterSettings, SettingsChange};
use dkc::types::error::ErrorCode;
use dkc::types::operator::OperatorKey;
use dkc::types::plural::counted;
use dkc::wire::calls::users::{ListUsers, RestoreUsers};
use indicatif::HumanCount;

/// Refuses to begin if the users could not be restored at the end, unless `is_partial`.
pub(super) fn check_login(client: &mut Client, catalog: &Catalog, is_partial: bool) -> anyhow::Result<()> {
    let has_users = catalog.users.as_ref().is_some_and(|users| !users.is_empty());
    if has_users && !is_partial && users::list_if_admin(client, ListUsers::default())?.is_none() {
        let text = "the backup has users: log in as an admin, give --operator-key, or leave them out with --partial";
        bail!(ClientError::Refused { code: ErrorCode::Forbidden, text: text.to_owned() });
    }
    Ok(())
}

/// Sets `dead-after` and `balance`, or prints the command for that. The replication factor depends on the number of
/// nodes, so it stays as it is.
pub(super) fn restore_settings(client: &mut Client, saved: ClusterSettings) -> anyhow::Result<()> {
    let present = client.cluster_status()?.settings;
    let wanted =
        SettingsChange { copies: None, dead_after_micros: Some(saved.dead_after_micros), balance: Some(saved.balance) };
    if wanted.applied_to(present) == present {
        return Ok(());
    }
    let seconds = saved.dead_after_micros / 1_000_000;
    let balance = if saved.balance { "on" } else { "off" };
    let options = format!("--dead-after {seconds}s --balance {balance}");
    if users::list_if_admin(client, ListUsers::default())?.is_none() {
        warn(&format!("the backup has other settings; to restore them, run: dkc cluster set {options}"));
        return Ok(());
    }
    // An admin needs no key.
    client
        .change_cluster(OperatorKey(0), ClusterChange::ChangeSettings(wanted))
        .context("the settings were not restored")?;
    warn(&format!("settings restored: {options}"));
    Ok(())
}

/// Sets the quotas of the backup, or prints the command for that. Quotas of other patterns stay as they are.
pub(super) fn restore_quotas(client: &mut Client, saved: &[Quota]) -> anyhow::Result<()> {
    if saved.is_empty() {
        return Ok(());
    }

    // With `=`, a pattern that begins with a dash is not read as an option.
    let options: Vec<_> = saved.iter().map(|quota| format!("--memory-quota={}", argument(quota))).collect();
    let options = options.join(" ");
    let changes: Vec<_> = saved.iter().map(change_of).collect();
    let present: Vec<_> = quotas::list(client)?.iter().map(change_of).collect();
    if changes.iter().all(|change| present.contains(change)) {
        return Ok(());
    }
    if users::list_if_admin(client, ListUsers::default())?.is_none() {
        warn(&format!("the backup has memory quotas; to restore them, run: dkc cluster set {options}"));
        return Ok(());
    }

    quotas::change(client, &changes).context("the memory quotas were not restored")?;
    warn(&format!("memory quotas restored: {options}"));
    Ok(())
}

/// Adds the reached quotas to an error about memory. The refusal itself names none.
pub(super) fn name_reached_quotas(client: &Client, error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref().and_then(ClientError::code) != Some(ErrorCode::MemoryFull) {
        return error;
    }
    let mut surveyor = Surveyor::new(client.options().clone().timeout(STATUS_TIMEOUT));
    if surveyor.survey().is_err() {
        return error;
    }

    let reached = surveyor.quotas().iter().filter(|report| report.usage.is_reached());
    let patterns: Vec<_> = reached.map(|report| report.usage.quota.pattern.to_string()).collect();
    if patterns.is_empty() {
        return error;
    }
    let patterns = patterns.join(" and of ");
    error.context(format!(
        "the memory quota of {patterns} is reached; first raise it with `dkc cluster set --memory-quota`"
    ))
}

/// Adds the users whose names are free, and prints them.
pub(super) fn restore_users(client: &mut Client, catalog: &Catalog) -> anyhow::Result<()> {
    let users = match &catalog.users {
        Some(users) if users.is_empty() => return Ok(()),
        Some(users) => users.clone(),
        None => {
            warn("no users were restored: only the backup of an admin has them");
            return Ok(());
        }
    };
    let Some(existing) = users::list_if_admin(client, ListUsers::default())? else {
        warn(&format!("{} left out: they need the login of an admin", counted(HumanCount(users.len() as u64), "user")));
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
