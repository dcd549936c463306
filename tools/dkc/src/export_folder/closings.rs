//! Closed periods in an export. A closed period promises final counts, so an export has a closing only if it held during
//! the whole export, and an import restores it only over the exported number of keys and sum of counts.

use super::manifest::Table;
use crate::backup::keep_lasting_closings;
use crate::output::keys::escape;
use crate::output::periods;
use crate::requests::periods::{Retention, restore_closing, unless_expired};
use crate::{EXIT_REFUSED, warn};
use anyhow::Context;
use dkc::client::blocking::Client;
use dkc::client::{ClientError, Closing, Namespace};
use dkc::types::error::ErrorCode;
use dkc::types::totals::Totals;
use dkc::wire::calls::closings::{ClosingList, ReadClosings};

/// The closings that are in force before an export reads its first key.
pub(super) fn read(client: &mut Client, namespaces: &[Namespace]) -> Result<ClosingList, ClientError> {
    let closed = namespaces.iter().filter(|one| one.closing != Closing::default());
    let listed = ClosingList { closings: closed.map(|one| (one.id, one.closing)).collect(), ..ClosingList::default() };
    if listed.closings.is_empty() {
        return Ok(listed);
    }
    match client.control(ReadClosings) {
        // Only a user of all namespaces may ask the shards.
        Err(error) if error.code() == Some(ErrorCode::Forbidden) => Ok(listed),
        result => result,
    }
}

/// Gives the tables of a finished export the closings that have held since `before`.
pub(super) fn keep_lasting<'a>(
    client: &mut Client,
    tables: impl Iterator<Item = &'a mut Table>,
    before: &ClosingList,
) -> Result<(), ClientError> {
    let mut after = client.namespaces()?;
    keep_lasting_closings(&mut after, before, "export");
    for exported in tables.filter_map(|table| table.namespace.as_mut()) {
        exported.closing = after.iter().find(|one| one.id == exported.id).map(|one| one.closing).unwrap_or_default();
    }
    Ok(())
}

/// Closes the periods of an imported namespace that were closed. `files` are its tables, with the totals of
/// those that were closed. Returns the exit code. With `is_added`, the counts may be sums, so it only warns.
pub(super) fn restore(client: &mut Client, files: &[(&Table, Totals)], is_added: bool) -> anyhow::Result<u8> {
    let Some((Table { namespace: Some(exported), calendar, .. }, _)) = files.first() else { return Ok(0) };
    let Some(wanted) = periods::closed(exported.closing, calendar.as_ref()) else { return Ok(0) };
    let (name, to) = (escape(exported.name.as_bytes()), client.namespace(&exported.name)?);
    let was_reopened = to.closing.opened > to.cleared;
    let obstacle = if to.closing.has_periods_of(exported.closing) {
        None
    } else if is_added {
        Some("the cluster's counts may differ from the exported ones".to_owned())
    } else if was_reopened {
        Some("periods were reopened in this cluster".to_owned())
    } else if !has_exported_totals(client, &to, exported.closing, files)? {
        Some("a period has other counts than in the export".to_owned())
    } else {
        restore_closing(client, &to, exported.closing)
            .with_context(|| format!("cannot close the periods of namespace {name}; run this command again"))?
    };
    let Some(why) = obstacle else {
        // Clients could write until the periods were closed.
        if is_added || has_exported_totals(client, &to, exported.closing, files)? {
            return Ok(0);
        }
        warn(&format!(
            "namespace {name} is {wanted}, but a closed period has other counts than in the export; to correct them, use \
             `dkc namespace reopen`"
        ));
        return Ok(EXIT_REFUSED);
    };
    warn(&format!(
        "namespace {name} was {wanted}, which is not restored: {why}; check its counts, and then use `dkc namespace \
         close`"
    ));
    Ok(if is_added { 0 } else { EXIT_REFUSED })
}

/// Whether each kept period of a closing has the totals of its file.
fn has_exported_totals(
    client: &mut Client,
    namespace: &Namespace,
    closing: Closing,
    files: &[(&Table, Totals)],
) -> anyhow::Result<bool> {
    let Some(kept) = Retention::of(client, namespace)? else { return Ok(false) };
    let mut are_equal = true;
    for start in kept.numbers().map(|number| kept.periods.start(number)).filter(|start| closing.covers(*start)) {
        let exported = files.iter().find(|(table, _)| table.period == Some(start)).map(|(_, totals)| *totals);
        unless_expired(client, namespace, start, |client| {
            are_equal &= client.top_k(1)?.totals == exported.unwrap_or_default();
            Ok(())
        })?;
    }
    Ok(are_equal)
}
