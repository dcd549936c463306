//! The event ids that a cluster has before a restore.
//!
//! A deleted key keeps its ids. The events between the backup and the delete are not in the restored count, and their
//! copies are duplicates. So a redelivery cannot bring them back.

use super::part::Part;
use super::tally::Mode;
use super::target::{Target, refused};
use crate::requests::event_ids;
use crate::warn;
use anyhow::bail;
use dkc::backup::Walk;
use dkc::client::blocking::Client;

/// Refuses tables that must be empty, but have ids. Any other restore only warns: the ids may belong to other keys.
pub(super) fn check(client: &mut Client, part: &Part, target: &Target, mode: Mode) -> anyhow::Result<()> {
    const LOSS: &str = "events between the backup and the delete are not counted if they are delivered again";
    if !exist(client, part, target)? {
        return Ok(());
    }
    if mode == Mode::Empty && part.prefix.as_ref().is_none_or(Vec::is_empty) {
        bail!(refused(format!(
            "the cluster still has the event ids of deleted keys, so {LOSS}; use a new cluster, or remove all keys \
             and ids of a namespace with `dkc namespace clear`; to restore without these events, use --missing"
        )));
    }
    warn(&format!(
        "the cluster has event ids, and a deleted key keeps its ids: {LOSS}; to count them, restore into a new cluster \
         or a cleared namespace"
    ));
    Ok(())
}

/// Refuses a namespace that this run has created, if clients have counted events in it since.
pub(super) fn check_new_namespace(client: &mut Client, part: &Part, target: &Target) -> anyhow::Result<()> {
    if exist(client, part, target)? {
        bail!(refused(
            "clients have counted events with ids since this restore created the namespace; stop them, run `dkc \
             namespace clear`, restore again, and deliver their events again; or use --add, but then each event that \
             is also in the backup is counted twice"
                .to_owned()
        ));
    }
    Ok(())
}

fn exist(client: &mut Client, part: &Part, target: &Target) -> anyhow::Result<bool> {
    event_ids::exist(client, Walk::new(target.tables(part), Vec::new()), |_| true)
}
