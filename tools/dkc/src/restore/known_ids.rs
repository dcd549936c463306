//! The event ids that a cluster has before a restore.
//!
//! A deleted key keeps its ids. The events between the backup and the delete are not in the restored count, and their copies
//! are duplicates. So a redelivery cannot bring them back.

use super::part::Part;
use super::tally::Mode;
use super::target::{Target, refused};
use crate::warn;
use anyhow::{bail, ensure};
use dkc::backup::{BadReply, Walk};
use dkc::client::blocking::Client;
use dkc::types::error::ErrorCode;
use dkc::types::event::EventDigest;
use dkc::wire::calls::backups::RangeReply;
use dkc::wire::calls::event_ids::{ReadEventIds, ReadKeys};

/// Refuses tables that must be empty, but have ids. Any other restore only warns: the ids may belong to other keys.
pub(super) fn check(client: &mut Client, part: &Part, target: &Target, mode: Mode) -> anyhow::Result<()> {
    const LOSS: &str = "events between the backup and the delete do not count if they are delivered again";
    if !exist_in(client, Walk::new(target.tables(part), Vec::new()))? {
        return Ok(());
    }
    if mode == Mode::Empty && part.prefix.as_ref().is_none_or(Vec::is_empty) {
        bail!(refused(format!(
            "the cluster still has the event ids of deleted keys, so {LOSS}; use a new cluster, or remove all keys and ids \
             of a namespace with `dkc namespace clear`; to restore without these events, use --missing"
        )));
    }
    warn(&format!(
        "the cluster has event ids, and a deleted key keeps its ids: {LOSS}; to count them, restore into a new cluster \
         or a cleared namespace"
    ));
    Ok(())
}

/// Whether any table of a walk has ids. It reads only the first keys of each table and shard.
fn exist_in(client: &mut Client, mut walk: Walk) -> anyhow::Result<bool> {
    while let Some(read) = walk.request() {
        let range = match client.control(ReadKeys(read.clone())) {
            // Such a cluster cannot have ids.
            Err(error) if error.code() == Some(ErrorCode::Unsupported) => return Ok(false),
            reply => reply?.range,
        };
        let (table, last_hash, up_to) = (read.table, range.last_hash, range.applied.index);
        let mut next = Some((read.from.hash, EventDigest::default()));
        while let Some(from) = next {
            let reply = client.control(ReadEventIds { table, from, last_hash, up_to })?;
            if !reply.ids.is_empty() {
                return Ok(true);
            }
            ensure!(reply.next.is_none_or(|next| next > from), BadReply);
            next = reply.next;
        }
        walk.advance(RangeReply { next: None, ..range })?;
    }
    Ok(false)
}
